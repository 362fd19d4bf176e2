//! Tracks files whose writes could not be stored because the disk is full or failing.
//!
//! The written data remains readable through the mount until it is unmounted. Other frontends
//! cannot see it, and tools report the file as not stored.

use larder_core::{Error, NodeId};
use larder_store::workers::Task;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Tries again to store a mount's closed files. Returns false once the mount is gone.
type RetryFn = Box<dyn Fn() -> bool + Send + Sync>;

/// Maximum number of tracked files.
const MAX_FILES: usize = 10_000;

/// The files that mounts failed to store, whether still open, awaiting a retry, or abandoned.
#[derive(Default)]
pub struct UnsavedFiles {
    /// The error message for each file, keyed by node and by open file. A node can have several
    /// open files after its content was replaced.
    files: Mutex<BTreeMap<(NodeId, usize), String>>,
    retries: Mutex<Vec<RetryFn>>,
    retry_task: Mutex<Option<Task>>,
}

impl UnsavedFiles {
    /// Returns true if no file is left unsaved.
    pub fn is_empty(&self) -> bool {
        self.files.lock().is_empty()
    }

    /// Returns true if this file has bytes that are not stored.
    pub fn contains(&self, id: NodeId) -> bool {
        self.files
            .lock()
            .range((id, 0)..=(id, usize::MAX))
            .next()
            .is_some()
    }

    /// Returns the files, each with the error that kept it from being stored.
    pub fn list(&self) -> Vec<(NodeId, String)> {
        let mut files: Vec<_> = self
            .files
            .lock()
            .iter()
            .map(|((id, _), error)| (*id, error.clone()))
            .collect();
        files.dedup_by_key(|(id, _)| *id);
        files
    }

    /// Tries again to store the files that no process has open.
    pub fn retry(&self) {
        if !self.is_empty() {
            // Run each mount's retry, and forget the mounts that are gone.
            self.retries.lock().retain(|retry| retry());
        }
    }

    /// Wakes `task` whenever the list stops being empty, so that it can schedule retries.
    pub fn set_retry_task(&self, task: Task) {
        *self.retry_task.lock() = Some(task);
    }

    /// Registers the function that [`UnsavedFiles::retry`] calls for a mount.
    pub(crate) fn add_retry(&self, retry: RetryFn) {
        self.retries.lock().push(retry);
    }

    /// Removes all entries for a node, because its last name was removed locally.
    pub(crate) fn remove(&self, id: NodeId) {
        self.files.lock().retain(|(unsaved, _), _| *unsaved != id);
    }

    /// Records the outcome of a commit, where `None` means success. `open_file_id` is a
    /// caller-chosen id for the open file.
    pub(crate) fn record(&self, id: NodeId, open_file_id: usize, failure: Option<&Error>) {
        match failure {
            Some(error) => {
                let mut files = self.files.lock();
                if files.is_empty()
                    && let Some(task) = *self.retry_task.lock()
                {
                    task.wake();
                }
                if files.len() < MAX_FILES {
                    files.insert((id, open_file_id), error.to_string());
                }
            }
            None => {
                self.files.lock().remove(&(id, open_file_id));
            }
        }
    }
}
