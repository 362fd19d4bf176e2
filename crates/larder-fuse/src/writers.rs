//! Decides whose close(2) publishes a file.
//!
//! The kernel sends a flush for every descriptor that is closed, including those that a child
//! inherits and closes in execve(2). For example, a file manager starts thumbnailers while it
//! copies a file. Such a flush must not publish what the parent has written so far.

use crate::procfs::is_in_other_process;
use larder_drive::Handle;
use parking_lot::Mutex;
use std::collections::HashMap;

/// Maximum number of threads to remember per handle. Once there are this many, every close
/// publishes.
const MAX_THREADS: usize = 256;

/// The threads that have written through each handle since its last flush.
#[derive(Default)]
pub(crate) struct Writers(Mutex<HashMap<u64, Vec<u32>>>);

impl Writers {
    pub(crate) fn on_write(&self, handle: Handle, thread: u32) {
        let mut handles = self.0.lock();
        let threads = handles.entry(handle.0).or_default();
        if threads.len() < MAX_THREADS && !threads.contains(&thread) {
            threads.push(thread);
        }
    }

    /// Returns true if all unflushed writes came from running processes other than that of
    /// `thread`. Those processes have yet to close the file, which will publish it.
    pub(crate) fn is_written_by_others(&self, handle: u64, thread: u32) -> bool {
        let Some(writers) = self.0.lock().get(&handle).cloned() else {
            return false;
        };
        writers.len() < MAX_THREADS
            && writers
                .iter()
                .all(|writer| is_in_other_process(*writer, thread))
    }

    /// Forgets the writers of a handle that is being flushed or released.
    pub(crate) fn forget(&self, handle: u64) {
        self.0.lock().remove(&handle);
    }
}
