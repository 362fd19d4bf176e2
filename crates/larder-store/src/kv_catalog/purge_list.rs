//! Finds the history that has expired, for a purge.

use super::{each, keys};
use crate::catalog::{Arrival, Deleted, FormerName, OldVersion, Op};
use crate::kv::Kv;
use larder_core::{DAY_NS, Result, Timestamp};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;

/// The shortest time for which idempotency keys are kept, in nanoseconds: 30 days. A device that missed a
/// response sends its entry again. Without the key, it would take its own change for a conflict.
const OPERATIONS_KEPT_NS: i64 = 30 * DAY_NS;

/// The shortest time for which authors are kept, in nanoseconds: a year. People also ask who made the present
/// version of a file, which may be older than the history.
const AUTHORS_KEPT_NS: i64 = 365 * DAY_NS;

/// The most keys of versions, and of deleted nodes, that one search collects: 10 MB.
const EXPIRED_MAX: usize = 65_536;

/// Keys of expired history. They are collected before the commit takes its lock, because that reads all of
/// the history. Later commits of the same purge continue with the rest.
#[derive(Default)]
pub(super) struct PurgeList {
    /// The end of the history that was searched, and that of interim contents.
    before: Option<(Timestamp, Timestamp)>,
    /// The most nodes and versions that the present commit deletes.
    limit: usize,
    pub(super) versions: Vec<Vec<u8>>,
    pub(super) deleted: VecDeque<Vec<u8>>,
}

/// Expired history that a purge has found and not deleted yet.
#[derive(Default)]
pub(super) struct PurgeBacklog(Mutex<PurgeList>);

impl PurgeBacklog {
    /// Returns the history that `ops` purge at `at`.
    pub(super) fn take(&self, kv: &dyn Kv, ops: &[Op], at: Timestamp) -> Result<PurgeList> {
        for op in ops {
            let Op::PurgeHistory { before, interim_before, limit } = *op else { continue };
            let mut left = std::mem::take(&mut *self.0.lock());
            while let Some(key) = left.deleted.front()
                && kv.get(key)?.is_none()
            {
                left.deleted.pop_front();
            }
            let is_over = left.versions.is_empty() && left.deleted.is_empty();
            if !is_over && left.before.is_some_and(|end| end.0 <= before && end.1 <= interim_before) {
                return Ok(PurgeList { limit, ..left });
            }
            return Ok(PurgeList { limit, ..find_expired(kv, before, interim_before, at)? });
        }
        Ok(PurgeList::default())
    }

    /// Keeps the rest for the next commit, after one that deleted `purged` nodes and versions. If it deleted
    /// none, the next one searches again.
    pub(super) fn put_back(&self, mut expired: PurgeList, purged: usize) {
        if purged > 0 {
            expired.versions.drain(..expired.limit.min(expired.versions.len()));
            *self.0.lock() = expired;
        }
    }
}

fn find_expired(
    kv: &dyn Kv,
    before: Timestamp,
    interim_before: Timestamp,
    at: Timestamp,
) -> Result<PurgeList> {
    let mut versions = Vec::new();
    let mut deleted = Vec::new();
    collect_expired(kv, keys::INTERIMS, &mut versions, |old: OldVersion| old.until < interim_before)?;
    collect_expired(kv, keys::VERSIONS, &mut versions, |old: OldVersion| old.until < before)?;
    collect_expired(kv, keys::DELETED, &mut deleted, |gone: Deleted| gone.at < before)?;
    collect_expired(kv, keys::UNLINKED, &mut versions, |gone: Deleted| gone.at < before)?;
    collect_expired(kv, keys::FORMER_NAMES, &mut versions, |former: FormerName| former.until < before)?;
    collect_expired(kv, keys::ARRIVALS, &mut versions, |arrival: Arrival| arrival.at < before)?;
    let done_before = before.min(Timestamp(at.0.saturating_sub(OPERATIONS_KEPT_NS)));
    collect_expired(kv, keys::OPERATIONS, &mut versions, |done: Timestamp| done < done_before)?;
    versions.extend(expired_authors(kv, before, at)?);
    let before = Some((before, interim_before));
    Ok(PurgeList { before, limit: 0, versions, deleted: deleted.into() })
}

/// Adds the keys with `prefix` to `into` whose values `is_expired` accepts.
fn collect_expired<T: DeserializeOwned>(
    kv: &dyn Kv,
    prefix: &[u8],
    into: &mut Vec<Vec<u8>>,
    is_expired: impl Fn(T) -> bool,
) -> Result<()> {
    each(kv, prefix, |key, value| {
        if is_expired(keys::decode(value)?) {
            into.push(key.to_vec());
        }
        Ok(into.len() < EXPIRED_MAX)
    })
}

/// Returns the keys of authors that a purge of the history before `before` deletes, if it is `now`.
fn expired_authors(kv: &dyn Kv, before: Timestamp, now: Timestamp) -> Result<Vec<Vec<u8>>> {
    let before = before.min(Timestamp(now.0.saturating_sub(AUTHORS_KEPT_NS)));
    let older = kv.keys(keys::AUTHORS, Some(&keys::before_author(before)), EXPIRED_MAX)?;
    // The first one says who made the changes of that time.
    Ok(older.into_iter().skip(1).collect())
}
