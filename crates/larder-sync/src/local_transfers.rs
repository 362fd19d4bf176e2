//! Tracks the transfers of ordinary files, which are outside the mounts: those of synced and
//! published folders, and of `copy`, `send` and `receive`.
//!
//! The code that moves a file holds a [`LocalTransfer`], reports its progress there, and asks it
//! whether to continue. The device lists and controls all of them through [`LocalTransfers`].

use crate::served_files::{ServedFile, ServedFiles};
use larder_core::{Error, Result};
use larder_device_proto::{Cancel, escape_bytes};
use larder_policy::{Speed, Tick};
use larder_rest_proto::{
    DeviceTransfer, TransferActivity, TransferCause, TransferDirection, TransferTarget,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak, mpsc};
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
    served: ServedFiles,
    paused: BTreeSet<PathBuf>,
    listeners: Vec<Weak<ControlListener>>,
    queue_listener: Option<Box<dyn Fn() + Send>>,
}

struct Entry {
    direction: TransferDirection,
    cause: TransferCause,
    path: PathBuf,
    done_bytes: u64,
    /// How far earlier attempts have come.
    earlier_bytes: u64,
    total_bytes: u64,
    queued_at: Instant,
    speed: Speed,
    /// The speed in bytes per second, if another process measures it.
    copied_speed: Option<f64>,
    phase: Phase,
    /// Aborts the requests in flight.
    requests: Option<Cancel>,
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

/// The source of the error with which a paused or canceled transfer stops.
#[derive(Debug)]
struct Interrupted;

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("stopped by the user")
    }
}

impl std::error::Error for Interrupted {}

/// Returns the error for a transfer that was paused or canceled.
pub(crate) fn interrupted_error() -> Error {
    Error::conflict("the transfer is incomplete").with_source(Interrupted)
}

/// Returns true if `error` only says that a transfer was paused or canceled.
pub fn is_interrupted(error: &Error) -> bool {
    std::error::Error::source(error).is_some_and(|source| source.is::<Interrupted>())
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
            earlier_bytes: 0,
            total_bytes,
            queued_at: Instant::now(),
            speed: Speed::default(),
            copied_speed: None,
            phase: Phase::Queued,
            requests: None,
        };

        let mut state = self.0.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.entries.insert(id, entry);
        if let Some(listener) = &state.queue_listener {
            listener();
        }
        LocalTransfer {
            transfers: self.clone(),
            id,
        }
    }

    /// Returns the transfers in the order in which they were queued, and then the files that others
    /// are reading from this device.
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
                    entry
                        .copied_speed
                        .unwrap_or_else(|| entry.speed.bytes_per_s(entry.now())),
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
                done_bytes: entry
                    .done_bytes
                    .max(entry.earlier_bytes)
                    .min(entry.total_bytes),
                total_bytes: entry.total_bytes,
                speed_bytes_per_s: speed as u64,
                state: activity,
            });
        }

        for mut served in state.served.list(Instant::now()) {
            if state.is_paused(Path::new(&served.path)) {
                served.state = TransferActivity::Paused;
            }
            transfers.push(served);
        }
        transfers
    }

    /// Records a request for a chunk of `file`, which this device has answered with `bytes`.
    pub(crate) fn record_served(&self, file: ServedFile, bytes: usize) {
        let mut state = self.0.lock();
        state.served.record(file, bytes as u64, Instant::now());
        if let Some(listener) = &state.queue_listener {
            listener();
        }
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
        self.cancel_if(|path| path.starts_with(root))
    }

    /// Like [`LocalTransfers::cancel`], for the paths that `matches` accepts.
    pub fn cancel_if(&self, matches: impl Fn(&Path) -> bool) -> usize {
        let mut count = 0;
        for entry in self.0.lock().entries.values_mut() {
            let is_folder = matches!(entry.cause, TransferCause::Sync | TransferCause::Publish);
            if !is_folder && entry.phase != Phase::Canceled && matches(&entry.path) {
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

    /// Blocks until `is_paused` returns false, which is called after each command of the user.
    pub fn wait_while(&self, is_paused: impl Fn() -> bool) {
        let (sender, commands) = mpsc::sync_channel(1);
        let listener: Arc<ControlListener> = Arc::new(move || {
            // If the channel is full, a wakeup is already pending.
            let _ = sender.try_send(());
        });
        self.subscribe(&listener);

        while is_paused() {
            commands.recv().expect("the listener owns the sender");
        }
    }

    /// Calls `listener` for each new transfer. It must not block, or use the transfers.
    pub fn set_queue_listener(&self, listener: impl Fn() + Send + 'static) {
        self.0.lock().queue_listener = Some(Box::new(listener));
    }

    fn notify(&self) {
        let state = self.0.lock();
        for entry in state.entries.values() {
            if let Some(requests) = &entry.requests
                && state.control(entry) != TransferControl::Run
            {
                requests.cancel();
            }
        }
        let listeners = state.listeners.clone();
        drop(state);

        for listener in listeners.iter().filter_map(Weak::upgrade) {
            listener();
        }
    }
}

impl State {
    fn is_paused(&self, path: &Path) -> bool {
        !self.paused.is_empty() && path.ancestors().any(|path| self.paused.contains(path))
    }

    fn control(&self, entry: &Entry) -> TransferControl {
        if entry.phase == Phase::Canceled {
            TransferControl::Cancel
        } else if self.is_paused(&entry.path) {
            TransferControl::Pause
        } else {
            TransferControl::Run
        }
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
        state.control(&state.entries[&self.id])
    }

    /// Starts another attempt, for which the receiver is known to have `bytes`. The listed progress
    /// does not go back while the attempt rediscovers the work of earlier ones.
    pub fn set_done(&self, bytes: u64) {
        self.record_progress(bytes, 0);
    }

    /// Like [`LocalTransfer::set_done`], and counts `transferred_bytes` toward the speed.
    pub(crate) fn record_progress(&self, done_bytes: u64, transferred_bytes: u64) {
        let mut state = self.transfers.0.lock();
        let entry = state.entry(self.id);
        entry.earlier_bytes = entry.earlier_bytes.max(entry.done_bytes);
        entry.done_bytes = done_bytes;
        entry.speed.record(entry.now(), transferred_bytes);
    }

    /// Takes over the progress that a command reports for this transfer.
    pub fn copy_progress(&self, reported: &DeviceTransfer) {
        let mut state = self.transfers.0.lock();
        let entry = state.entry(self.id);
        entry.done_bytes = reported.done_bytes;
        entry.copied_speed = Some(reported.speed_bytes_per_s as f64);
        entry.phase = match (entry.phase, reported.state) {
            (Phase::Canceled, _) => Phase::Canceled,
            (_, TransferActivity::Active) => Phase::Active,
            _ => Phase::Queued,
        };
    }

    /// Records that no content is moving at the moment.
    pub fn set_queued(&self) {
        let mut state = self.transfers.0.lock();
        let entry = state.entry(self.id);
        if entry.phase == Phase::Active {
            entry.phase = Phase::Queued;
        }
    }

    /// Blocks for as long as the transfer is paused.
    pub fn wait_while_paused(&self) {
        self.transfers
            .wait_while(|| self.control() == TransferControl::Pause);
    }

    /// Fails if the transfer is paused or canceled.
    pub(crate) fn check(&self) -> Result<()> {
        match self.control() {
            TransferControl::Run => Ok(()),
            TransferControl::Pause | TransferControl::Cancel => Err(interrupted_error()),
        }
    }

    /// Marks the transfer as active, and returns the handle for its next request. Pausing or
    /// canceling the transfer aborts the request.
    ///
    /// # Errors
    /// `Conflict` if the transfer is paused or canceled.
    pub fn admit(&self) -> Result<Cancel> {
        self.admit_with(None)
    }

    /// Like [`LocalTransfer::admit`], for a request that several small files share. `request` is
    /// the result for the previous file.
    pub(crate) fn admit_with(&self, request: Option<&Cancel>) -> Result<Cancel> {
        let mut state = self.transfers.0.lock();
        if state.control(&state.entries[&self.id]) != TransferControl::Run {
            return Err(interrupted_error());
        }

        let entry = state.entry(self.id);
        let own = entry.requests.take().filter(|own| !own.is_cancelled());
        let request = request.cloned().or(own).unwrap_or_default();
        entry.requests = Some(request.clone());
        entry.phase = Phase::Active;
        Ok(request)
    }

    /// Takes the transfer off the list and aborts its requests, even if other threads still use it.
    pub(crate) fn end(&self) {
        let mut state = self.transfers.0.lock();
        let entry = state.entry(self.id);
        entry.phase = Phase::Canceled;
        if let Some(requests) = entry.requests.take() {
            requests.cancel();
        }
    }
}

impl Drop for LocalTransfer {
    fn drop(&mut self) {
        self.transfers.0.lock().entries.remove(&self.id);
    }
}
