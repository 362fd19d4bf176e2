//! The ordered key-value interface below the catalog. Its two backends are memory and the log with its index.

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

/// A key and its value.
pub type KeyValue = (Vec<u8>, Vec<u8>);

/// An ordered key-value index with atomic, logged writes. Calls may be concurrent; callers serialise those of
/// [`Kv::apply`] that depend on the same keys.
pub trait Kv: Send + Sync {
    /// Returns the value of `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Returns up to `limit` pairs in key order whose keys start with `prefix` and are greater than `after`.
    fn scan(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<KeyValue>>;

    /// Does the same as [`Kv::scan`], but returns only the keys. The log has also those of damaged values.
    fn keys(&self, prefix: &[u8], after: Option<&[u8]>, limit: usize) -> Result<Vec<Vec<u8>>> {
        Ok(self.scan(prefix, after, limit)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Applies `batch` and returns its position for [`Kv::wait_durable`]. After the call the batch survives a
    /// crash of the process, but not yet a power cut.
    ///
    /// # Errors
    /// `Invalid` if a key or value is too long for the backend, `NoSpace` and other disk errors. After an
    /// error nothing has changed.
    fn apply(&self, batch: WriteBatch) -> Result<u64>;

    /// Returns the project whose feed gets the changes of [`Kv::apply`].
    fn project(&self) -> ProjectNumber {
        ProjectNumber::HOME
    }

    /// Does the same as [`Kv::apply`], but the feed of `project` gets the changes. The keys stay as they are.
    ///
    /// # Errors
    /// Those of [`Kv::apply`]; `Unsupported` if the index has only the feed of `home`.
    fn apply_for(&self, project: ProjectNumber, batch: WriteBatch) -> Result<u64> {
        must_be_home(project)?;
        self.apply(batch)
    }

    /// Waits until the batch at `position` and all batches before it survive a power cut.
    ///
    /// Callers must not hold the lock that serialises [`Kv::apply`], so that concurrent commits share one
    /// sync (group commit).
    fn wait_durable(&self, position: u64) -> Result<()>;

    /// Returns up to `limit` change feed entries after the cursor `after`, and the cursor after the last of
    /// them.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back to `after`.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<(Vec<CatalogChange>, Cursor)>;

    /// Does the same as [`Kv::changes`] for the feed of `project`.
    ///
    /// # Errors
    /// Those of [`Kv::changes`]; `Unsupported` if the index has only the feed of `home`.
    fn changes_of(
        &self,
        project: ProjectNumber,
        after: &Cursor,
        limit: usize,
    ) -> Result<(Vec<CatalogChange>, Cursor)> {
        must_be_home(project)?;
        self.changes(after, limit)
    }

    /// Returns the cursor after the newest feed entry.
    fn now(&self) -> Cursor;

    /// Checks that the index reflects every batch that was ever applied. One that is lost may have restored
    /// what now seems deleted, so nothing may be deleted for good then.
    ///
    /// # Errors
    /// `Corrupt` if a batch was lost; the message says what to do.
    fn check_complete(&self) -> Result<()> {
        Ok(())
    }
}

/// Writes those methods of [`Kv`] that only call another index. For example,
/// `forward_kv!(this => this.inner; get, now)` writes `get` and `now`, which call those of `self.inner`.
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
    (@changes_of $this:ident => $inner:expr) => {
        fn changes_of(
            &self,
            project: larder_core::ProjectNumber,
            after: &$crate::catalog::Cursor,
            limit: usize,
        ) -> larder_core::Result<(Vec<$crate::CatalogChange>, $crate::catalog::Cursor)> {
            let $this = self;
            $inner.changes_of(project, after, limit)
        }
    };
    (@now $this:ident => $inner:expr) => {
        fn now(&self) -> $crate::catalog::Cursor {
            let $this = self;
            $inner.now()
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
        get, scan, keys, apply, project, apply_for, wait_durable, changes, changes_of, now, check_complete
    );
}

fn must_be_home(project: ProjectNumber) -> Result<()> {
    if project == ProjectNumber::HOME {
        return Ok(());
    }
    Err(Error::unsupported(format!("this index has no feed of project {project}")))
}
