//! The faults that a test injects, and when they occur. Also counts what is read, so that a test can limit
//! it.

use larder_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The calls that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCall {
    /// [`ChunkStore::get`](crate::ChunkStore::get).
    Get,
    /// [`ChunkStore::put`](crate::ChunkStore::put).
    Put,
    /// [`ChunkStore::sync`](crate::ChunkStore::sync).
    Sync,
    /// [`Catalog::commit`](crate::Catalog::commit), before it has any effect.
    Commit,
    /// The same, after it took effect: the caller gets an error although the commit succeeded.
    CommitAnswer,
    /// Calls of a catalog that read neither nodes nor records, such as
    /// [`now`](crate::catalog::CatalogFeed::now).
    State,
    /// Every other call of a catalog that can fail.
    Read,
}

#[derive(Debug)]
struct Rule {
    call: StoreCall,
    passes: u64,
    fails: u64,
    kind: ErrorKind,
}

/// The injected faults. Clones share them, so that a test can change them while the store is in use.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    rules: Arc<Mutex<Vec<Rule>>>,
    /// The count that [`Faults::items_read`] returns.
    items: Arc<AtomicU64>,
    pub(super) after_queued: Arc<Meanwhile>,
    pub(super) before_commit: Arc<Meanwhile>,
}

/// A closure that runs once between two steps of a caller, in place of a concurrent thread.
#[derive(Default)]
pub(super) struct Meanwhile(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Meanwhile {
    pub(super) fn run(&self) {
        // Unlocked before the closure runs, which may call the catalog.
        let act = self.0.lock().take();
        if let Some(act) = act {
            act();
        }
    }
}

impl std::fmt::Debug for Meanwhile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Meanwhile").field(&self.0.lock().is_some()).finish()
    }
}

impl Faults {
    /// Lets the next `passes` calls succeed and the following `fails` calls fail with `kind`.
    pub fn fail(&self, call: StoreCall, passes: u64, fails: u64, kind: ErrorKind) {
        self.rules.lock().push(Rule { call, passes, fails, kind });
    }

    /// Runs `act` once, right after a mirror has next read its outbox. Simulates a concurrent change between
    /// that read and the caller's next step.
    pub fn after_next_queued(&self, act: Box<dyn FnOnce() + Send>) {
        *self.after_queued.0.lock() = Some(act);
    }

    /// Runs `act` once, right before the next [`Catalog::commit`](crate::Catalog::commit). Simulates a
    /// concurrent change between the caller's reads and its commit.
    pub fn before_next_commit(&self, act: Box<dyn FnOnce() + Send>) {
        *self.before_commit.0.lock() = Some(act);
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.rules.lock().clear();
    }

    /// Returns how much was read so far: each call of a catalog that reads, each entry or record of a page,
    /// and each chunk whose presence was looked up.
    pub fn items_read(&self) -> u64 {
        self.items.load(Ordering::Relaxed)
    }

    pub(super) fn count(&self, items: usize) {
        self.items.fetch_add(items as u64, Ordering::Relaxed);
    }

    pub(super) fn check(&self, call: StoreCall) -> Result<()> {
        for rule in self.rules.lock().iter_mut().filter(|rule| rule.call == call) {
            if rule.passes > 0 {
                rule.passes -= 1;
            } else if rule.fails > 0 {
                rule.fails -= 1;
                return Err(Error::new(rule.kind, format!("injected failure of {call:?}")));
            }
        }
        Ok(())
    }
}
