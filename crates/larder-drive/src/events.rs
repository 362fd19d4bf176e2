//! Notifies subscribers of commits, so that mounts can invalidate their kernel caches.
//!
//! Callbacks run on the committing thread, so they should only record what changed. A subscriber's
//! `settle` function waits until the recorded changes have been processed.

use crate::Frontend;
use larder_core::{Cursor, ErrorKind, NodeId, Result};
use larder_store::catalog::Attrs;
use larder_store::{Catalog, CatalogChange, Op};
use parking_lot::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// A notification of one commit.
#[derive(Clone, Copy, Debug)]
pub struct CommitEvent<'a> {
    /// The frontend that made the commit.
    pub frontend: Frontend,
    /// The mount's number. 0 for other frontends and for unnumbered mounts.
    pub mount: u64,
    /// The changes, in order. Empty if the only change was to server records that a device may be
    /// waiting for, such as its rules.
    pub changes: &'a [CatalogChange],
}

type Callback = Box<dyn Fn(&CommitEvent<'_>) + Send + Sync>;
type SettleFn = Arc<dyn Fn() + Send + Sync>;
/// Notifies a mount of attributes that another frontend is about to set.
type ExpectAttrsFn = Box<dyn Fn(NodeId, &Attrs) + Send + Sync>;

struct Subscriber {
    /// Identifies the subscriber. For a mount, this is also the mount's number.
    number: u64,
    callback: Callback,
    /// Returns once earlier notifications have taken effect.
    settle: Option<SettleFn>,
    /// `None` for a subscriber that is not a mount.
    expect_attrs: Option<ExpectAttrsFn>,
}

/// The registry of commit subscribers. Also counts commits whose notification is pending.
#[derive(Clone, Default)]
pub struct Subscribers {
    list: Arc<RwLock<SubscriberList>>,
    pending_count: Arc<AtomicUsize>,
}

/// Guard for a commit that may already be visible but has not been announced yet.
pub(crate) struct PendingNotification<'a>(&'a AtomicUsize);

#[derive(Default)]
struct SubscriberList {
    last_number: u64,
    subscribers: Vec<Subscriber>,
}

/// A registered subscriber. Drop it to unsubscribe.
pub struct Subscription {
    pub(crate) number: u64,
    subscribers: Weak<RwLock<SubscriberList>>,
}

impl Subscribers {
    /// Registers `callback` to run on the committing thread after each commit. It must not block or
    /// call into the drive.
    ///
    /// `settle` must wait, for a bounded time, until earlier notifications have taken effect.
    /// Commits from frontends other than mounts wait for it.
    pub fn subscribe(&self, callback: Callback, settle: Option<SettleFn>) -> Subscription {
        self.add(callback, settle, None)
    }

    pub(crate) fn add(
        &self,
        callback: Callback,
        settle: Option<SettleFn>,
        expect_attrs: Option<ExpectAttrsFn>,
    ) -> Subscription {
        let mut list = self.list.write();
        list.last_number += 1;
        let number = list.last_number;
        list.subscribers.push(Subscriber {
            number,
            callback,
            settle,
            expect_attrs,
        });
        Subscription {
            number,
            subscribers: Arc::downgrade(&self.list),
        }
    }

    /// Tells all mounts except `mount` about the attributes that `ops` are about to set. Otherwise,
    /// a mount that later commits writes it had buffered before would overwrite those attributes.
    pub(crate) fn expect_attrs(&self, mount: u64, ops: &[Op]) {
        let list = self.list.read();
        let others = list
            .subscribers
            .iter()
            .filter(|subscriber| subscriber.number != mount);
        for expect in others.filter_map(|subscriber| subscriber.expect_attrs.as_ref()) {
            for op in ops {
                if let Op::SetAttrs { node, attrs } = op {
                    expect(*node, attrs);
                }
            }
        }
    }

    /// Marks a notification as pending until the guard is dropped.
    pub(crate) fn pending_notification(&self) -> PendingNotification<'_> {
        self.pending_count.fetch_add(1, Ordering::SeqCst);
        PendingNotification(&self.pending_count)
    }

    /// Returns true while a commit from outside a mount may be visible but has not been announced
    /// yet.
    pub fn has_pending_notification(&self) -> bool {
        self.pending_count.load(Ordering::SeqCst) > 0
    }

    /// Notifies all subscribers of a commit, unless it changed nothing in the tree.
    pub(crate) fn notify_commit(&self, event: CommitEvent<'_>) {
        if !event.changes.is_empty() {
            self.broadcast(event);
        }
    }

    /// Notifies all subscribers of changes received from a server, without waiting for the
    /// notifications to take effect.
    pub fn notify(&self, changes: &[CatalogChange]) {
        self.notify_commit(CommitEvent {
            frontend: Frontend::Api,
            mount: 0,
            changes,
        });
    }

    /// Notifies all subscribers of a change to records that a device may be waiting for.
    pub fn notify_records(&self) {
        self.broadcast(CommitEvent {
            frontend: Frontend::Api,
            mount: 0,
            changes: &[],
        });
    }

    fn broadcast(&self, event: CommitEvent<'_>) {
        for subscriber in &self.list.read().subscribers {
            (subscriber.callback)(&event);
        }
    }

    /// Returns once all earlier notifications have taken effect.
    pub(crate) fn flush(&self) {
        let callbacks: Vec<SettleFn> = self
            .list
            .read()
            .subscribers
            .iter()
            .filter_map(|subscriber| subscriber.settle.clone())
            .collect();
        for settle in &callbacks {
            settle();
        }
    }
}

/// Returns up to `limit` changes after `cursor`, and the new cursor. Returns `None` if the feed is
/// damaged or no longer reaches back that far, in which case the caller must rescan.
pub(crate) fn changes_after(
    catalog: &dyn Catalog,
    cursor: &Cursor,
    limit: usize,
) -> Result<Option<(Vec<CatalogChange>, Cursor)>> {
    match catalog.changes(cursor, limit) {
        Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Corrupt) => Ok(None),
        result => result.map(Some),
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
            subscribers
                .write()
                .subscribers
                .retain(|subscriber| subscriber.number != self.number);
        }
    }
}
