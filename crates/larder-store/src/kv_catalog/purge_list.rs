//! Finds expired history for a purge to delete.

use super::{keys, pairs_with_prefix};
use crate::catalog::{Arrival, ArrivalKind, Deleted, FormerName, OldVersion, Op};
use crate::kv::Kv;
use larder_core::{DAY_NS, Node, Result, Timestamp};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;

/// The minimum retention of idempotency keys in nanoseconds (30 days). A device that missed a
/// response resends its entry, and without the key it would mistake its own change for a conflict.
const OP_ID_RETENTION_NS: i64 = 30 * DAY_NS;

/// The minimum retention of authors in nanoseconds (one year). Users also want to know who wrote a
/// file's current version, which may be older than the history.
const AUTHOR_RETENTION_NS: i64 = 365 * DAY_NS;

/// The maximum number of keys that one scan collects in each of the two lists, versions and deleted
/// nodes (10 MB).
const MAX_EXPIRED_KEYS: usize = 65_536;

/// Keys of expired history. Collecting them scans the whole history, so it happens before the
/// commit takes its lock. Later commits of the same purge continue with the remaining keys.
#[derive(Default)]
pub(super) struct PurgeList {
    /// The cutoffs used for the scan: one for the history and one for interim contents.
    cutoffs: Option<(Timestamp, Timestamp)>,
    /// The maximum number of nodes and versions that the current commit deletes.
    limit: usize,
    /// The keys of old versions, and of other records that can be deleted without further work.
    pub(super) versions: Vec<Vec<u8>>,
    /// The keys of deletion records, whose nodes must be purged too.
    pub(super) deleted: VecDeque<Vec<u8>>,
}

/// Expired history that a purge has found and not deleted yet.
#[derive(Default)]
pub(super) struct PurgeBacklog(Mutex<PurgeList>);

impl PurgeBacklog {
    /// Returns the expired history for the purge in `ops` to delete, or an empty list if `ops`
    /// contains no purge. `at` is the time of the commit. Keys left over from the previous commit
    /// are reused if possible, to avoid another scan.
    pub(super) fn take(&self, kv: &dyn Kv, ops: &[Op], at: Timestamp) -> Result<PurgeList> {
        for op in ops {
            let Op::PurgeHistory {
                before,
                interim_before,
                limit,
            } = *op
            else {
                continue;
            };

            let mut remaining = std::mem::take(&mut *self.0.lock());
            // Skip the deletions that are already gone.
            while let Some(key) = remaining.deleted.front()
                && kv.get(key)?.is_none()
            {
                remaining.deleted.pop_front();
            }

            let is_exhausted = remaining.versions.is_empty() && remaining.deleted.is_empty();
            let is_still_expired = remaining
                .cutoffs
                .is_some_and(|(history, interim)| history <= before && interim <= interim_before);
            if !is_exhausted && is_still_expired {
                return Ok(PurgeList { limit, ..remaining });
            }
            return Ok(PurgeList {
                limit,
                ..find_expired(kv, before, interim_before, at)?
            });
        }
        Ok(PurgeList::default())
    }

    /// Saves the remaining keys for the next commit, after a commit that deleted `purged` nodes and
    /// versions. If nothing was deleted, the next commit scans again.
    pub(super) fn put_back(&self, mut expired: PurgeList, purged: usize) {
        if purged > 0 {
            // The commit has deleted the first `limit` versions. `take` trims the other list.
            expired
                .versions
                .drain(..expired.limit.min(expired.versions.len()));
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

    collect_expired(kv, keys::INTERIMS, &mut versions, |old: OldVersion| {
        old.ended_at < interim_before
    })?;
    collect_expired(kv, keys::VERSIONS, &mut versions, |old: OldVersion| {
        old.ended_at < before
    })?;
    collect_expired(kv, keys::DELETED, &mut deleted, |deletion: Deleted| {
        deletion.at < before
    })?;

    collect_expired(kv, keys::UNLINKED, &mut versions, |deletion: Deleted| {
        deletion.at < before
    })?;
    collect_expired(
        kv,
        keys::FORMER_NAMES,
        &mut versions,
        |former: FormerName| former.moved_at < before,
    )?;
    collect_expired(kv, keys::ARRIVALS, &mut versions, |arrival: Arrival| {
        arrival.at < before && !corrects_recent_btime(kv, &arrival, before)
    })?;

    let op_id_cutoff = before.min(Timestamp(at.0.saturating_sub(OP_ID_RETENTION_NS)));
    collect_expired(
        kv,
        keys::OPERATIONS,
        &mut versions,
        |applied_at: Timestamp| applied_at < op_id_cutoff,
    )?;
    versions.extend(expired_authors(kv, before, at)?);

    let cutoffs = Some((before, interim_before));
    Ok(PurgeList {
        cutoffs,
        limit: 0,
        versions,
        deleted: deleted.into(),
    })
}

/// Returns true if `arrival` records the creation of a node whose `btime` a client has set to
/// `before` or later. Without the record, the node would look new.
fn corrects_recent_btime(kv: &dyn Kv, arrival: &Arrival, before: Timestamp) -> bool {
    if arrival.kind != ArrivalKind::Created {
        return false;
    }
    let Ok(Some(bytes)) = kv.get(&keys::node(arrival.node)) else {
        return false;
    };
    keys::decode::<Node>(&bytes).is_ok_and(|node| node.btime >= before)
}

/// Scans the keys that start with `prefix`, and adds a key to `expired_keys` if `is_expired`
/// accepts its value.
fn collect_expired<T: DeserializeOwned>(
    kv: &dyn Kv,
    prefix: &[u8],
    expired_keys: &mut Vec<Vec<u8>>,
    is_expired: impl Fn(T) -> bool,
) -> Result<()> {
    for pair in pairs_with_prefix(kv, prefix) {
        let (key, value) = pair?;
        if is_expired(keys::decode(&value)?) {
            expired_keys.push(key);
        }
        if expired_keys.len() >= MAX_EXPIRED_KEYS {
            break;
        }
    }
    Ok(())
}

/// Returns the keys of the author records to delete when purging history older than `before` at
/// time `now`.
fn expired_authors(kv: &dyn Kv, before: Timestamp, now: Timestamp) -> Result<Vec<Vec<u8>>> {
    let before = before.min(Timestamp(now.0.saturating_sub(AUTHOR_RETENTION_NS)));
    let older = kv.keys(
        keys::AUTHORS,
        Some(&keys::before_author(before)),
        MAX_EXPIRED_KEYS,
    )?;
    // Author keys sort newest first. Keep the first, which names the author at the cutoff.
    Ok(older.into_iter().skip(1).collect())
}
