//! Controls which faults a test injects, and when. Also counts reads, so that a test can assert a
//! bound on them.

use larder_core::{Error, ErrorKind, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The calls that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreCall {
    /// [`ChunkStore::get`](larder_store::ChunkStore::get).
    Get,
    /// [`ChunkStore::put`](larder_store::ChunkStore::put).
    Put,
    /// [`ChunkStore::sync`](larder_store::ChunkStore::sync).
    Sync,
    /// [`Catalog::commit`](larder_store::Catalog::commit), before it has any effect.
    Commit,
    /// A commit, after it has taken effect. The caller gets an error even though the commit
    /// succeeded.
    CommitResponse,
    /// Catalog calls that read neither nodes nor records, such as
    /// [`latest_cursor`](larder_store::catalog::CatalogFeed::latest_cursor).
    State,
    /// Every other catalog call that can fail.
    Read,
}

#[derive(Debug)]
struct Rule {
    call: StoreCall,
    passes: u64,
    fails: u64,
    kind: ErrorKind,
}

/// The injected faults. Clones share them, so that a test can change them while the store is in
/// use.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    rules: Arc<Mutex<Vec<Rule>>>,
    /// The count that [`Faults::items_read`] returns.
    items_read: Arc<AtomicU64>,
    /// While true, the store reports every chunk as offloaded.
    pub is_offloaded: Arc<AtomicBool>,
    pub(super) after_outbox_read: Arc<OneShotHook>,
    pub(super) before_removal_read: Arc<OneShotHook>,
    pub(super) before_commit: Arc<OneShotHook>,
}

/// A closure that runs once between two steps of a caller, to simulate a concurrent thread.
#[derive(Default)]
pub(super) struct OneShotHook(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl OneShotHook {
    pub(super) fn run(&self) {
        // Release the lock before running the closure, because the closure may call the catalog.
        let hook = self.0.lock().take();
        if let Some(hook) = hook {
            hook();
        }
    }
}

impl std::fmt::Debug for OneShotHook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("OneShotHook")
            .field(&self.0.lock().is_some())
            .finish()
    }
}

impl Faults {
    /// Lets the next `passes` calls succeed and the following `fails` calls fail with `kind`.
    pub fn fail(&self, call: StoreCall, passes: u64, fails: u64, kind: ErrorKind) {
        self.rules.lock().push(Rule {
            call,
            passes,
            fails,
            kind,
        });
    }

    /// Runs `hook` once, right after a mirror has next read its outbox. Simulates a concurrent
    /// change between that read and the caller's next step.
    pub fn after_next_outbox_read(&self, hook: Box<dyn FnOnce() + Send>) {
        *self.after_outbox_read.0.lock() = Some(hook);
    }

    /// Runs `hook` once, right before a mirror next reads which side has removed a node.
    pub fn before_next_removal_read(&self, hook: Box<dyn FnOnce() + Send>) {
        *self.before_removal_read.0.lock() = Some(hook);
    }

    /// Runs `hook` once, right before the next [`Catalog::commit`](larder_store::Catalog::commit).
    /// Simulates a concurrent change between the caller's reads and its commit.
    pub fn before_next_commit(&self, hook: Box<dyn FnOnce() + Send>) {
        *self.before_commit.0.lock() = Some(hook);
    }

    /// Removes all faults.
    pub fn clear(&self) {
        self.rules.lock().clear();
    }

    /// Returns the number of items read so far. Each catalog read, each entry or record in a page,
    /// and each chunk existence check counts as one.
    pub fn items_read(&self) -> u64 {
        self.items_read.load(Ordering::Relaxed)
    }

    pub(super) fn add_items_read(&self, items_read: usize) {
        self.items_read
            .fetch_add(items_read as u64, Ordering::Relaxed);
    }

    pub(super) fn check(&self, call: StoreCall) -> Result<()> {
        for rule in self
            .rules
            .lock()
            .iter_mut()
            .filter(|rule| rule.call == call)
        {
            if rule.passes > 0 {
                rule.passes -= 1;
            } else if rule.fails > 0 {
                rule.fails -= 1;
                return Err(Error::new(
                    rule.kind,
                    format!("injected failure of {call:?}"),
                ));
            }
        }
        Ok(())
    }
}
