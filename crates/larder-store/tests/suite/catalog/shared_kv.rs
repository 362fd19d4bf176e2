//! An index shared with a second catalog, as after a restart.

use larder_core::Result;
use larder_store::kv::{KeyValue, Kv};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub struct SharedKv {
    kv: Arc<dyn Kv>,
    /// The number of reads.
    pub reads: Arc<AtomicUsize>,
}

impl SharedKv {
    pub fn new(kv: &Arc<dyn Kv>) -> Self {
        SharedKv {
            kv: kv.clone(),
            reads: Arc::default(),
        }
    }
}

impl Kv for SharedKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.kv.get(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.kv.scan(prefix, after, limit)
    }

    larder_store::forward_kv!(this => this.kv; apply, wait_durable, changes, latest_cursor);
}
