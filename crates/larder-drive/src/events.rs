//! Notifies subscribers of commits, so that a mount can invalidate what its kernel has cached.
//!
//! The committing thread runs the callbacks, so these only note what has changed. `settle` waits until that
//! has taken effect.

use crate::Door;
use larder_core::{Cursor, ErrorKind, NodeId, Result};
use larder_store::catalog::Attrs;
use larder_store::{Catalog, CatalogChange, Op};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// A notification of one commit.
#[derive(Clone, Copy, Debug)]
pub struct CommitEvent<'a> {
    /// The door through which the commit came.
    pub door: Door,
    /// The number of the mount; 0 for another door, and for a mount without a number.
    pub mount: u64,
    /// The changes in order. Empty if only server records changed, such as rules, that a device may wait for.
    pub changes: &'a [CatalogChange],
}

type Callback = Box<dyn Fn(&CommitEvent<'_>) + Send + Sync>;
type Settle = Arc<dyn Fn() + Send + Sync>;
/// Notifies a mount of attributes that another door is about to set.
type ExpectAttrs = Box<dyn Fn(NodeId, &Attrs) + Send + Sync>;

struct Subscriber {
    number: u64,
    callback: Callback,
    /// Returns once earlier notifications have taken effect.
    settle: Option<Settle>,
    /// `None` for a subscriber that is not a mount.
    expect_attrs: Option<ExpectAttrs>,
}

/// All subscribers, and the number of commits whose notification is still to come.
#[derive(Clone, Default)]
pub struct Subscribers(Arc<RwLock<SubscriberList>>, Arc<AtomicUsize>);

/// A commit that may already be visible while its notification is still to come.
pub(crate) struct PendingNotification<'a>(&'a AtomicUsize);

#[derive(Default)]
struct SubscriberList {
    next: u64,
    subscribers: Vec<Subscriber>,
}

/// A registered subscriber. Dropping it ends the notifications.
pub struct Subscription {
    pub(crate) number: u64,
    subscribers: Weak<RwLock<SubscriberList>>,
}

impl Subscribers {
    /// Calls `callback` after each commit, on the committing thread; it must neither block nor call the
    /// drive. `settle` must return, in bounded time, once earlier notifications have taken effect. Commits
    /// through other doors than a mount wait for it.
    pub fn subscribe(&self, callback: Callback, settle: Option<Settle>) -> Subscription {
        self.add(callback, settle, None)
    }

    pub(crate) fn add(
        &self,
        callback: Callback,
        settle: Option<Settle>,
        expect_attrs: Option<ExpectAttrs>,
    ) -> Subscription {
        let mut inner = self.0.write();
        inner.next += 1;
        let number = inner.next;
        inner.subscribers.push(Subscriber { number, callback, settle, expect_attrs });
        Subscription { number, subscribers: Arc::downgrade(&self.0) }
    }

    /// Notifies the mounts other than `mount` of attributes that `ops` are about to set. Otherwise the commit
    /// of earlier writes there would undo them.
    pub(crate) fn expect_attrs(&self, mount: u64, ops: &[Op]) {
        let inner = self.0.read();
        let others = inner.subscribers.iter().filter(|subscriber| subscriber.number != mount);
        for expect in others.filter_map(|subscriber| subscriber.expect_attrs.as_ref()) {
            for op in ops {
                if let Op::SetAttrs { node, attrs } = op {
                    expect(*node, attrs);
                }
            }
        }
    }

    /// Counts a commit as visible but not notified until the result is dropped.
    pub(crate) fn pending_notification(&self) -> PendingNotification<'_> {
        self.1.fetch_add(1, Ordering::SeqCst);
        PendingNotification(&self.1)
    }

    /// Returns true while a commit that did not come through a mount may be visible, but its notification was
    /// not sent yet.
    pub fn has_pending_notification(&self) -> bool {
        self.1.load(Ordering::SeqCst) > 0
    }

    /// Notifies all subscribers of a commit, unless it changed nothing in the tree.
    pub(crate) fn notify_commit(&self, event: CommitEvent<'_>) {
        if !event.changes.is_empty() {
            self.call(event);
        }
    }

    /// Notifies all subscribers of changes learnt from a server, without waiting for them.
    pub fn notify(&self, changes: &[CatalogChange]) {
        self.notify_commit(CommitEvent { door: Door::Api, mount: 0, changes });
    }

    /// Notifies all subscribers that records changed that a device may wait for.
    pub fn notify_records(&self) {
        self.call(CommitEvent { door: Door::Api, mount: 0, changes: &[] });
    }

    fn call(&self, event: CommitEvent<'_>) {
        self.0.read().subscribers.iter().for_each(|subscriber| (subscriber.callback)(&event));
    }

    /// Returns once all earlier notifications have taken effect.
    pub(crate) fn flush(&self) {
        let settle: Vec<Settle> =
            self.0.read().subscribers.iter().filter_map(|subscriber| subscriber.settle.clone()).collect();
        settle.iter().for_each(|settle| settle());
    }
}

/// Returns up to `limit` changes after `followed`, and their end. Returns `None` if the feed does not reach
/// back that far, or is damaged: its follower then has to read everything again.
pub(crate) fn changes_after(
    catalog: &dyn Catalog,
    followed: &Cursor,
    limit: usize,
) -> Result<Option<(Vec<CatalogChange>, Cursor)>> {
    match catalog.changes(followed, limit) {
        Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => Ok(None),
        found => found.map(Some),
    }
}

impl Drop for PendingNotification<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(subscribers) = self.subscribers.upgrade() {
            subscribers.write().subscribers.retain(|subscriber| subscriber.number != self.number);
        }
    }
}
