//! The ordered key-value interface underneath the catalog. There are two backends: in-memory, and
//! the log with its index.

use crate::{CatalogChange, catalog::Cursor};
use larder_core::{Error, ProjectNumber, Result};
use std::sync::Arc;

/// An atomic set of changes to the key-value index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    /// Each key at most once, with its new value; `None` deletes the key.
    pub edits: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The change feed entries of the commit.
    pub changes: Vec<CatalogChange>,
}

impl WriteBatch {
    /// Creates a batch that adds nothing to the change feed.
    pub fn from_edits(edits: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> Self {
        Self {
            edits,
            changes: Vec::new(),
        }
    }
}

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// Receives a key and its value from [`Kv::visit`]. Returning an error stops the scan.
pub type PairVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<()>;

/// An ordered key-value index with atomic, logged writes. Calls may be concurrent, but callers must
/// serialize [`Kv::apply`] calls that depend on the same keys.
pub trait Kv: Send + Sync {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` pairs in key order whose keys start with `prefix` and are greater than
    /// `after`.
    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>>;

    /// Passes the pairs of a [`Kv::scan`] to `visitor`, which lets a backend avoid two allocations
    /// per pair. The visitor may run while the index is locked, so it must be quick and must not
    /// use the index.
    ///
    /// # Errors
    /// The first error that `visitor` returns; otherwise the same as a scan.
    fn visit(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        visitor: PairVisitor<'_>,
    ) -> Result<()> {
        for (key, value) in self.scan(prefix, after, limit)? {
            visitor(&key, &value)?;
        }
        Ok(())
    }

    /// Like [`Kv::scan`], but returns only the keys. The log backend also returns keys whose values
    /// are damaged.
    fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        Ok(self
            .scan(prefix, after, limit)?
            .into_iter()
            .map(|(key, _)| key)
            .collect())
    }

    /// Applies `batch` and returns its position for [`Kv::wait_durable`]. After the call the batch
    /// survives a crash of the process, but not yet a power cut.
    ///
    /// # Errors
    /// `Invalid` if a key or value is too long for the backend, `NoSpace` and other disk errors.
    /// After an error nothing has changed.
    fn apply(&self, batch: WriteBatch) -> Result<u64>;

    /// Returns the project whose feed receives the changes passed to [`Kv::apply`].
    fn project(&self) -> ProjectNumber {
        ProjectNumber::HOME
    }

    /// Like [`Kv::apply`], but appends the changes to the feed of `project`. The batch's keys are
    /// used as given, whatever the project.
    ///
    /// # Errors
    /// Same as [`Kv::apply`]; `Unsupported` if the index has a feed only for `home`.
    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        ensure_home(project)?;
        self.apply(batch)
    }

    /// Waits until the batch at `position` and all earlier batches are durable against power loss.
    ///
    /// Callers must not hold the lock that serializes [`Kv::apply`], so that concurrent commits can
    /// share one sync (group commit).
    fn wait_durable(&self, position: u64) -> Result<()>;

    /// Returns up to `limit` change feed entries after the cursor `after`, and the cursor after the
    /// last of them.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back to `after`.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>;

    /// Like [`Kv::changes`], but reads the feed of `project`.
    ///
    /// # Errors
    /// Same as [`Kv::changes`]; `Unsupported` if the index has a feed only for `home`.
    fn changes_for(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        ensure_home(project)?;
        self.changes(after, limit)
    }

    /// Returns the cursor after the newest feed entry.
    fn latest_cursor(&self) -> Cursor;

    /// Checks that the index reflects every batch ever applied. A lost batch may have restored
    /// something that now appears deleted, so nothing may be deleted permanently if this check
    /// fails.
    ///
    /// # Errors
    /// `Corrupt` if a batch was lost. The message explains how to recover.
    fn check_complete(&self) -> Result<()> {
        Ok(())
    }

    /// Returns the space for new content on the index's disk, or `None` if it is not limited.
    fn disk_room_bytes(&self) -> Result<Option<u64>> {
        Ok(None)
    }
}

/// Generates [`Kv`] methods that delegate to another index. For example,
/// `forward_kv!(this => this.inner; get, latest_cursor)` generates `get` and `latest_cursor`
/// methods that call `self.inner`.
#[macro_export]
macro_rules! forward_kv {
    ($this:ident => $inner:expr; $($method:ident),+) => {
        $($crate::forward_kv!(@$method $this => $inner);)+
    };
    (@get $this:ident => $inner:expr) => {
        fn get(&self, key: &[u8]) -> larder_core::Result<Option<Vec<u8>>> {
            let $this = self;
            $inner.get(key)
        }
    };
    (@scan $this:ident => $inner:expr) => {
        fn scan(
            &self,
            prefix: &[u8],
            after: Option<&[u8]>,
            limit: usize,
        ) -> larder_core::Result<Vec<$crate::kv::KeyValue>> {
            let $this = self;
            $inner.scan(prefix, after, limit)
        }
    };
    (@visit $this:ident => $inner:expr) => {
        fn visit(
            &self,
            prefix: &[u8],
            after: Option<&[u8]>,
            limit: usize,
            visitor: $crate::kv::PairVisitor<'_>,
        ) -> larder_core::Result<()> {
            let $this = self;
            $inner.visit(prefix, after, limit, visitor)
        }
    };
    (@keys $this:ident => $inner:expr) => {
        fn keys(
            &self,
            prefix: &[u8],
            after: Option<&[u8]>,
            limit: usize,
        ) -> larder_core::Result<Vec<Vec<u8>>> {
            let $this = self;
            $inner.keys(prefix, after, limit)
        }
    };
    (@apply $this:ident => $inner:expr) => {
        fn apply(&self, batch: $crate::kv::WriteBatch) -> larder_core::Result<u64> {
            let $this = self;
            $inner.apply(batch)
        }
    };
    (@project $this:ident => $inner:expr) => {
        fn project(&self) -> larder_core::ProjectNumber {
            let $this = self;
            $inner.project()
        }
    };
    (@apply_for $this:ident => $inner:expr) => {
        fn apply_for(
            &self,
            project: larder_core::ProjectNumber,
            batch: $crate::kv::WriteBatch,
        ) -> larder_core::Result<u64> {
            let $this = self;
            $inner.apply_for(project, batch)
        }
    };
    (@wait_durable $this:ident => $inner:expr) => {
        fn wait_durable(&self, position: u64) -> larder_core::Result<()> {
            let $this = self;
            $inner.wait_durable(position)
        }
    };
    (@changes $this:ident => $inner:expr) => {
        fn changes(
            &self,
            after: &$crate::catalog::Cursor,
            limit: usize,
        ) -> larder_core::Result<(Vec<$crate::CatalogChange>, $crate::catalog::Cursor)> {
            let $this = self;
            $inner.changes(after, limit)
        }
    };
    (@changes_for $this:ident => $inner:expr) => {
        fn changes_for(
            &self,
            project: larder_core::ProjectNumber,
            after: &$crate::catalog::Cursor,
            limit: usize,
        ) -> larder_core::Result<(Vec<$crate::CatalogChange>, $crate::catalog::Cursor)> {
            let $this = self;
            $inner.changes_for(project, after, limit)
        }
    };
    (@latest_cursor $this:ident => $inner:expr) => {
        fn latest_cursor(&self) -> $crate::catalog::Cursor {
            let $this = self;
            $inner.latest_cursor()
        }
    };
    (@disk_room_bytes $this:ident => $inner:expr) => {
        fn disk_room_bytes(&self) -> larder_core::Result<Option<u64>> {
            let $this = self;
            $inner.disk_room_bytes()
        }
    };
    (@check_complete $this:ident => $inner:expr) => {
        fn check_complete(&self) -> larder_core::Result<()> {
            let $this = self;
            $inner.check_complete()
        }
    };
}

/// An index that several catalogs share.
impl<K: Kv + ?Sized> Kv for Arc<K> {
    forward_kv!(
        this => **this;
        get, scan, visit, keys, apply, project, apply_for, wait_durable, changes, changes_for, latest_cursor,
        check_complete, disk_room_bytes
    );
}

fn ensure_home(project: ProjectNumber) -> Result<()> {
    if project == ProjectNumber::HOME {
        return Ok(());
    }
    Err(Error::unsupported(format!(
        "this index has no change feed for project {project}"
    )))
}
