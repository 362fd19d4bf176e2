//! An index shared with a second catalog, as after a restart.

use larder_core::Result;
use larder_store::kv::{KeyValue, Kv};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

pub struct Borrowed {
    kv: Arc<dyn Kv>,
    /// The number of reads.
    pub looks: Arc<AtomicUsize>,
}

impl Borrowed {
    pub fn of(kv: &Arc<dyn Kv>) -> Self {
        Borrowed { kv: kv.clone(), looks: Arc::default() }
    }
}

impl Kv for Borrowed {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        self.kv.get(key)
    }

    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        self.kv.scan(prefix, after, limit)
    }

    larder_store::forward_kv!(this => this.kv; apply, wait_durable, changes, now);
}
