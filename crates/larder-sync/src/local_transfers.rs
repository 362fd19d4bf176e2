//! Tracks the transfers of ordinary files, which are outside the mounts: those of synced and
//! published folders, and of `copy`, `send` and `receive`.
//!
//! The code that moves a file holds a [`LocalTransfer`], reports its progress there, and asks it
//! whether to continue. The device lists and controls all of them through [`LocalTransfers`].

use larder_device_proto::escape_bytes;
use larder_policy::{Speed, Tick};
use larder_rest_proto::{
    DeviceTransfer, TransferActivity, TransferCause, TransferDirection, TransferTarget,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Instant;

/// Is called after transfers have been paused, resumed or canceled. It must not block.
pub type ControlListener = dyn Fn() + Send + Sync;

/// The transfers of ordinary files, and the paths that the user has paused. All paths are absolute.
/// Clones share the same state.
#[derive(Clone, Default)]
pub struct LocalTransfers(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    next_id: u64,
    entries: BTreeMap<u64, Entry>,
    paused: BTreeSet<PathBuf>,
    listeners: Vec<Weak<ControlListener>>,
}

struct Entry {
    direction: TransferDirection,
    cause: TransferCause,
    path: PathBuf,
    done_bytes: u64,
    total_bytes: u64,
    queued_at: Instant,
    speed: Speed,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Queued,
    Active,
    Canceled,
}

/// What the user wants a transfer to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferControl {
    /// Continue.
    Run,
    /// Stop, and keep the progress for later.
    Pause,
    /// Give up.
    Cancel,
}

impl LocalTransfers {
    /// Lists a transfer as queued, until the result is dropped.
    pub fn queue(
        &self,
        direction: TransferDirection,
        cause: TransferCause,
        path: PathBuf,
        total_bytes: u64,
    ) -> LocalTransfer {
        let entry = Entry {
            direction,
            cause,
            path,
            done_bytes: 0,
            total_bytes,
            queued_at: Instant::now(),
            speed: Speed::default(),
            phase: Phase::Queued,
        };

        let mut state = self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.entries.insert(id, entry);
        LocalTransfer {
            transfers: self.clone(),
            id,
        }
    }

    /// Returns the transfers in the order in which they were queued.
    pub fn list(&self) -> Vec<DeviceTransfer> {
        let state = self.0.lock();
        let mut transfers = Vec::new();
        for entry in state.entries.values() {
            let (activity, speed) = match entry.phase {
                Phase::Canceled => continue,
                _ if state.is_paused(&entry.path) => (TransferActivity::Paused, 0.0),
                Phase::Queued => (TransferActivity::Queued, 0.0),
                Phase::Active => (
                    TransferActivity::Active,
                    entry.speed.bytes_per_s(entry.now()),
                ),
            };
            transfers.push(DeviceTransfer {
                direction: entry.direction,
                cause: entry.cause,
                target: TransferTarget::Local {
                    path: escape_bytes(entry.path.as_os_str().as_bytes()),
                },
                path: entry.path.display().to_string(),
                reader: None,
                done_bytes: entry.done_bytes.min(entry.total_bytes),
                total_bytes: entry.total_bytes,
                speed_bytes_per_s: speed as u64,
                state: activity,
            });
        }
        transfers
    }

    /// Returns the files and folders that are paused.
    pub fn paused(&self) -> BTreeSet<PathBuf> {
        self.0.lock().paused.clone()
    }

    /// Replaces the files and folders that are paused. A pause also applies to later transfers.
    pub fn set_paused(&self, paths: BTreeSet<PathBuf>) {
        self.0.lock().paused = paths;
        self.notify();
    }

    /// Returns true if `path`, or a folder above it, is paused.
    pub fn is_paused(&self, path: &Path) -> bool {
        self.0.lock().is_paused(path)
    }

    /// Cancels the commands' transfers at or below `root`, and returns their number. Transfers of
    /// synced and published folders cannot be canceled, because they would start again.
    pub fn cancel(&self, root: &Path) -> usize {
        let mut count = 0;
        for entry in self.0.lock().entries.values_mut() {
            let is_folder = matches!(entry.cause, TransferCause::Sync | TransferCause::Publish);
            if !is_folder && entry.path.starts_with(root) {
                entry.phase = Phase::Canceled;
                count += 1;
            }
        }

        self.notify();
        count
    }

    /// Calls `listener` for as long as the caller keeps it.
    pub fn subscribe(&self, listener: &Arc<ControlListener>) {
        let listeners = &mut self.0.lock().listeners;
        listeners.retain(|listener| listener.strong_count() > 0);
        listeners.push(Arc::downgrade(listener));
    }

    fn notify(&self) {
        let listeners = self.0.lock().listeners.clone();
        for listener in listeners.iter().filter_map(Weak::upgrade) {
            listener();
        }
    }
}

impl State {
    fn is_paused(&self, path: &Path) -> bool {
        path.ancestors().any(|path| self.paused.contains(path))
    }

    fn entry(&mut self, id: u64) -> &mut Entry {
        self.entries
            .get_mut(&id)
            .expect("an entry lives as long as its handle")
    }
}

impl Entry {
    fn now(&self) -> Tick {
        Tick(u64::try_from(self.queued_at.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }
}

/// One file's entry in [`LocalTransfers`], which is removed when this is dropped.
pub struct LocalTransfer {
    transfers: LocalTransfers,
    id: u64,
}

impl LocalTransfer {
    /// Marks the transfer as active, and records that another `bytes` have crossed the network.
    pub fn record_transferred(&self, bytes: u64) {
        let mut state = self.transfers.0.lock();
        let entry = state.entry(self.id);
        if entry.phase == Phase::Queued {
            entry.phase = Phase::Active;
        }
        entry.done_bytes += bytes;
        entry.speed.record(entry.now(), bytes);
    }

    /// Records that the receiver already has another `bytes`, which do not count toward the speed.
    pub fn record_skipped(&self, bytes: u64) {
        self.transfers.0.lock().entry(self.id).done_bytes += bytes;
    }

    /// Returns what the user wants this transfer to do.
    pub fn control(&self) -> TransferControl {
        let state = self.transfers.0.lock();
        let entry = &state.entries[&self.id];
        if entry.phase == Phase::Canceled {
            TransferControl::Cancel
        } else if state.is_paused(&entry.path) {
            TransferControl::Pause
        } else {
            TransferControl::Run
        }
    }
}

impl Drop for LocalTransfer {
    fn drop(&mut self) {
        self.transfers.0.lock().entries.remove(&self.id);
    }
}
