//! Records a store's file operations and injects faults, for tests.
//!
//! A recording contains every write, sync, rename and deletion in order. From it, a test can
//! construct the states in which a power loss might leave the disk: everything that was synced,
//! plus any subset of the rest in any order.

use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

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

/// A file system whose space a test controls.
pub trait SimulatedSpace: fmt::Debug + Send + Sync {
    /// Returns the free space and the size of the file system, in bytes.
    fn free_and_size_bytes(&self) -> (u64, u64);
}

/// A recording of file operations, and the faults to inject.
#[derive(Debug, Default)]
pub struct IoTrace(Mutex<TraceState>);

#[derive(Debug, Default)]
struct TraceState {
    recording: bool,
    events: Vec<IoEvent>,
    faults: Vec<Fault>,
    /// The file name and offsets of each range that cannot be read.
    bad_blocks: Vec<(String, Range<u64>)>,
    space: Option<Arc<dyn SimulatedSpace>>,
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

    /// Makes reads of the bytes `range` of the file `name` fail with `EIO`. Like a disk that remaps
    /// a sector, this ends when one write replaces the whole range.
    pub fn add_bad_block(&self, name: &str, range: Range<u64>) {
        self.0.lock().bad_blocks.push((name.to_owned(), range));
    }

    /// Makes the store measure `space` instead of its real file system. A write that extends a file
    /// by more than the free space fails with `ENOSPC`.
    pub fn simulate_space(&self, space: Arc<dyn SimulatedSpace>) {
        self.0.lock().space = Some(space);
    }

    /// Removes all faults.
    pub fn clear_faults(&self) {
        let mut state = self.0.lock();
        state.faults.clear();
        state.bad_blocks.clear();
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

    pub(super) fn free_and_size_bytes(&self) -> Option<(u64, u64)> {
        let space = self.0.lock().space.clone()?;
        Some(space.free_and_size_bytes())
    }

    pub(super) fn has_bad_block(&self, name: &str, range: Range<u64>) -> bool {
        if range.is_empty() {
            return false;
        }
        let state = self.0.lock();
        let mut blocks = state.bad_blocks.iter();
        blocks.any(|(file, bad)| file == name && bad.start < range.end && range.start < bad.end)
    }

    pub(super) fn remap_blocks(&self, name: &str, written: Range<u64>) {
        let is_replaced = |bad: &Range<u64>| written.start <= bad.start && bad.end <= written.end;
        let mut state = self.0.lock();
        state
            .bad_blocks
            .retain(|(file, bad)| file != name || !is_replaced(bad));
    }

    pub(super) fn check_read(&self, name: &str, range: Range<u64>) -> io::Result<()> {
        if self.has_bad_block(name, range) {
            return Err(io::Error::from_raw_os_error(libc::EIO));
        }
        self.check(IoOperation::Read)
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
