//! Who made the changes of which time.
//!
//! A record says whose changes begin at its time, so a user who works alone costs nothing. A commit whose
//! time is not the newest gets a record for this time only: another one may have overtaken it, the clock may
//! have been set back, or a device may have sent when it made its changes.
//!
//! See `docs/decisions/0470-authors-are-found-by-time.md`.

use super::EXPIRED_MAX;
use crate::catalog::{Author, CatalogChange};
use crate::kv_catalog::txn::Txn;
use crate::kv_catalog::{KvCatalog, keys};
use larder_core::{Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The shortest time for which authors are kept, in nanoseconds: a year. People also ask who made the present
/// version of a file, which may be older than the history.
const KEPT_NS: i64 = 365 * 24 * 3600 * 1_000_000_000;

/// The newest time of a change so far, and its author.
#[derive(Serialize, Deserialize)]
struct LastChange {
    at: Timestamp,
    by: Author,
}

impl KvCatalog {
    /// Returns the author of the changes of this time.
    pub(in crate::kv_catalog) fn author_of(&self, time: Timestamp) -> Result<Author> {
        let found = self.kv.scan(keys::AUTHORS, Some(&after(time)), 1)?;
        found.first().map_or_else(|| Ok(Author::default()), |(_, by)| keys::decode(by))
    }

    /// Returns the keys of records that a purge of the history before `before` deletes, if it is `now`.
    pub(in crate::kv_catalog) fn expired_authors(
        &self,
        before: Timestamp,
        now: Timestamp,
    ) -> Result<Vec<Vec<u8>>> {
        let before = before.min(Timestamp(now.0.saturating_sub(KEPT_NS)));
        let older = self.kv.keys(keys::AUTHORS, Some(&after(before)), EXPIRED_MAX)?;
        // The first one says who made the changes of that time.
        Ok(older.into_iter().skip(1).collect())
    }
}

impl Txn<'_> {
    /// Sets who makes this commit.
    pub(in crate::kv_catalog) fn sign(&mut self, author: Author) -> Result<()> {
        self.author = Some(author);
        Ok(())
    }

    /// Records who has made this commit, at its own time and at those that it gave to nodes.
    pub(in crate::kv_catalog) fn note_author(&mut self, mut times: Vec<Timestamp>) -> Result<()> {
        let is_in_tree =
            |change: &CatalogChange| !matches!(change, CatalogChange::Record { .. } | CatalogChange::Lock(_));
        if !self.committed.changes.iter().any(is_in_tree) {
            return Ok(());
        }
        let last: Option<LastChange> =
            self.read(keys::LAST_CHANGE)?.map(|bytes| keys::decode(&bytes)).transpose()?;
        let by = self.author.take();
        if last.is_none() && by.is_none() {
            // A mirror, whose server knows the authors.
            return Ok(());
        }
        let by = by.unwrap_or_default();
        let mut last = last.unwrap_or(LastChange { at: Timestamp(i64::MIN), by: Author::default() });
        times.push(self.at);
        times.sort_unstable();
        times.dedup();
        for at in times {
            if at <= last.at {
                self.insert_author(at, &by)?;
                continue;
            }
            if last.by != by {
                self.write(keys::author(at), Some(keys::encode(&by)));
            }
            last = LastChange { at, by: by.clone() };
        }
        self.write(keys::LAST_CHANGE.to_vec(), Some(keys::encode(&last)));
        Ok(())
    }

    /// Records the author of the changes of one moment, between those of others.
    fn insert_author(&mut self, at: Timestamp, by: &Author) -> Result<()> {
        let before = self.pairs_after(keys::AUTHORS, &after(at), 1)?;
        let before = before.first().map(|(_, by)| keys::decode::<Author>(by)).transpose()?;
        let before = before.unwrap_or_default();
        if before == *by {
            return Ok(());
        }
        let next = keys::author(Timestamp(at.0.saturating_add(1)));
        if self.read(&next)?.is_none() {
            self.write(next, Some(keys::encode(&before)));
        }
        self.write(keys::author(at), Some(keys::encode(by)));
        Ok(())
    }
}

/// Returns the key after which that of `time` comes.
fn after(time: Timestamp) -> Vec<u8> {
    keys::author(Timestamp(time.0.saturating_add(1)))
}
