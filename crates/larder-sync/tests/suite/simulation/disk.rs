//! A simulated disk. It keeps its current state and its state at the last sync, and a power cut
//! reverts it to the latter.

use larder_core::Result;
use larder_store::kv::{KeyValue, Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use parking_lot::Mutex;
use std::sync::Arc;

/// An index that tracks which of its data is durable.
#[derive(Clone, Default)]
pub struct Disk(Arc<State>);

#[derive(Default)]
struct State {
    current: MemoryKv,
    durable: Mutex<Vec<KeyValue>>,
}

impl Disk {
    fn from_pairs(pairs: Vec<KeyValue>) -> Self {
        let edits = pairs
            .iter()
            .cloned()
            .map(|(key, value)| (key, Some(value)))
            .collect();
        let disk = Self::default();
        disk.0
            .current
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect("state was copied");
        *disk.0.durable.lock() = pairs;
        disk
    }

    fn snapshot(&self) -> Vec<KeyValue> {
        self.0
            .current
            .scan(b"", None, usize::MAX)
            .expect("disk is readable")
    }

    /// Makes the whole index durable. Syncing the chunks calls this too, because the chunks and the
    /// index share one log.
    pub fn sync(&self) {
        *self.0.durable.lock() = self.snapshot();
    }

    /// Returns the disk as it is after the process was killed.
    pub fn after_crash(&self) -> Self {
        Self::from_pairs(self.snapshot())
    }

    /// Returns the disk as it is after a power cut.
    pub fn after_power_cut(&self) -> Self {
        Self::from_pairs(self.0.durable.lock().clone())
    }
}

impl Kv for Disk {
    fn wait_durable(&self, _: u64) -> Result<()> {
        self.sync();
        Ok(())
    }

    larder_store::forward_kv!(this => this.0.current; get, scan, apply, changes, latest_cursor);
}
