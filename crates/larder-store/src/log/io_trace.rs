//! Records a store's file operations and injects faults, for tests.
//!
//! A recording contains every write, sync, rename and deletion in order. From it, a test can
//! construct the states in which a power loss might leave the disk: everything that was synced,
//! plus any subset of the rest in any order.

use parking_lot::Mutex;
use std::io;

/// One file operation. Names are relative to the data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IoEvent {
    /// The file was created.
    Create(String),
    /// Bytes were written at an offset.
    Write(String, u64, Vec<u8>),
    /// The file was truncated or extended to a length.
    Truncate(String, u64),
    /// fdatasync(2) of the file returned.
    Sync(String),
    /// The folder's entries were synced.
    SyncFolder(String),
    /// The first name was renamed to the second.
    Rename(String, String),
    /// The file was deleted.
    Remove(String),
    /// The test added a mark.
    Mark(u64),
}

/// The operations that [`IoTrace::fail`] can make fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoOperation {
    /// Writing to a file.
    Write,
    /// fdatasync(2) and fsync(2).
    Sync,
    /// Creating a file.
    Create,
    /// pread(2).
    Read,
}

/// A recording of file operations, and the faults to inject.
#[derive(Debug, Default)]
pub struct IoTrace(Mutex<TraceState>);

#[derive(Debug, Default)]
struct TraceState {
    recording: bool,
    events: Vec<IoEvent>,
    faults: Vec<Fault>,
}

#[derive(Debug)]
struct Fault {
    operation: IoOperation,
    remaining_successes: u64,
    remaining_failures: u64,
    errno: i32,
}

impl IoTrace {
    /// Creates a trace that records every operation.
    pub fn recording() -> Self {
        Self(Mutex::new(TraceState {
            recording: true,
            ..TraceState::default()
        }))
    }

    /// Lets the next `successes` operations of this type succeed, and makes the following
    /// `failures` operations fail with `errno`.
    pub fn fail(&self, operation: IoOperation, successes: u64, failures: u64, errno: i32) {
        self.0.lock().faults.push(Fault {
            operation,
            remaining_successes: successes,
            remaining_failures: failures,
            errno,
        });
    }

    /// Removes all faults.
    pub fn clear_faults(&self) {
        self.0.lock().faults.clear();
    }

    /// Adds a mark to the recording, such as "commit 7 was acknowledged".
    pub fn mark(&self, number: u64) {
        self.record(|| IoEvent::Mark(number));
    }

    /// Returns the recorded operations in order.
    pub fn events(&self) -> Vec<IoEvent> {
        self.0.lock().events.clone()
    }

    pub(super) fn record(&self, event: impl FnOnce() -> IoEvent) {
        let mut state = self.0.lock();
        if state.recording {
            state.events.push(event());
        }
    }

    pub(super) fn check(&self, operation: IoOperation) -> io::Result<()> {
        let mut state = self.0.lock();
        for fault in state
            .faults
            .iter_mut()
            .filter(|fault| fault.operation == operation)
        {
            if fault.remaining_successes > 0 {
                fault.remaining_successes -= 1;
            } else if fault.remaining_failures > 0 {
                fault.remaining_failures -= 1;
                return Err(io::Error::from_raw_os_error(fault.errno));
            }
        }
        Ok(())
    }
}
