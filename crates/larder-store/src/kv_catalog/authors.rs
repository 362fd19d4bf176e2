//! Maps the time of a change to its author.
//!
//! A record names the author of all changes from its time onward, so no records are added while a
//! single user is working. A commit whose time is not the newest gets a record for that instant
//! only. This happens when another commit overtook it, the clock was set back, or a device supplied
//! its own timestamps.
//!
//! Storing the author in each node and version would enlarge all of their records.

use super::keys;
use super::txn::Txn;
use crate::catalog::{Author, CatalogChange};
use crate::kv::Kv;
use larder_core::{Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The time and author of the newest change so far.
#[derive(Serialize, Deserialize)]
struct LastChange {
    at: Timestamp,
    author: Author,
}

/// Returns the author of the changes made at `time`.
pub(super) fn author_at(kv: &dyn Kv, time: Timestamp) -> Result<Author> {
    // Author keys sort newest first, so this finds the last record at or before `time`.
    let found = kv.scan(keys::AUTHORS, Some(&keys::before_author(time)), 1)?;
    match found.first() {
        Some((_, value)) => keys::decode(value),
        None => Ok(Author::default()),
    }
}

/// Records the commit's author, both at the commit time and at the timestamps that the commit set
/// on nodes.
pub(super) fn record_author(txn: &mut Txn<'_>, mut times: Vec<Timestamp>) -> Result<()> {
    let changes_tree = txn.committed.changes.iter().any(|change| {
        !matches!(
            change,
            CatalogChange::Record { .. } | CatalogChange::Lock(_) | CatalogChange::Purged
        )
    });
    if !changes_tree {
        return Ok(());
    }

    let last: Option<LastChange> = match txn.read(keys::LAST_CHANGE)? {
        Some(bytes) => Some(keys::decode(&bytes)?),
        None => None,
    };
    let author = txn.author.take();
    if last.is_none() && author.is_none() {
        // No commit has ever named an author. That is the case on a mirror, whose server tracks
        // the authors.
        return Ok(());
    }
    let author = author.unwrap_or_default();
    let mut last = last.unwrap_or(LastChange {
        at: Timestamp(i64::MIN),
        author: Author::default(),
    });

    times.push(txn.at);
    times.sort_unstable();
    times.dedup();
    for at in times {
        if at <= last.at {
            insert_author(txn, at, &author)?;
            continue;
        }
        if last.author != author {
            txn.write(keys::author(at), Some(keys::encode(&author)));
            last.author = author.clone();
        }
        last.at = at;
    }

    txn.write(keys::LAST_CHANGE.to_vec(), Some(keys::encode(&last)));
    Ok(())
}

/// Records the author for a single instant, preserving the author of the surrounding period.
fn insert_author(txn: &mut Txn<'_>, at: Timestamp, author: &Author) -> Result<()> {
    let found = txn.pairs_after(keys::AUTHORS, &keys::before_author(at), 1)?;
    let previous: Author = match found.first() {
        Some((_, value)) => keys::decode(value)?,
        None => Author::default(),
    };
    if previous == *author {
        return Ok(());
    }

    // The previous author's period resumes one nanosecond later.
    let next = keys::author(Timestamp(at.0.saturating_add(1)));
    if txn.read(&next)?.is_none() {
        txn.write(next, Some(keys::encode(&previous)));
    }
    txn.write(keys::author(at), Some(keys::encode(author)));
    Ok(())
}
