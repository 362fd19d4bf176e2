//! Who made the changes of which time.
//!
//! A record says whose changes begin at its time, so a user who works alone costs nothing. A commit whose
//! time is not the newest gets a record for this time only: another one may have overtaken it, the clock may
//! have been set back, or a device may have sent when it made its changes.
//!
//! See `docs/decisions/0470-authors-are-found-by-time.md`.

use super::keys;
use super::txn::Txn;
use crate::catalog::{Author, CatalogChange};
use crate::kv::Kv;
use larder_core::{Result, Timestamp};
use serde::{Deserialize, Serialize};

/// The newest time of a change so far, and its author.
#[derive(Serialize, Deserialize)]
struct LastChange {
    at: Timestamp,
    by: Author,
}

/// Returns the author of the changes of this time.
pub(super) fn author_of(kv: &dyn Kv, time: Timestamp) -> Result<Author> {
    let found = kv.scan(keys::AUTHORS, Some(&keys::before_author(time)), 1)?;
    found.first().map_or_else(|| Ok(Author::default()), |(_, by)| keys::decode(by))
}

/// Records who has made this commit, at its own time and at those that it gave to nodes.
pub(super) fn note_author(txn: &mut Txn<'_>, mut times: Vec<Timestamp>) -> Result<()> {
    let is_in_tree =
        |change: &CatalogChange| !matches!(change, CatalogChange::Record { .. } | CatalogChange::Lock(_));
    if !txn.committed.changes.iter().any(is_in_tree) {
        return Ok(());
    }
    let last: Option<LastChange> =
        txn.read(keys::LAST_CHANGE)?.map(|bytes| keys::decode(&bytes)).transpose()?;
    let by = txn.author.take();
    if last.is_none() && by.is_none() {
        // A mirror, whose server knows the authors.
        return Ok(());
    }
    let by = by.unwrap_or_default();
    let mut last = last.unwrap_or(LastChange { at: Timestamp(i64::MIN), by: Author::default() });
    times.push(txn.at);
    times.sort_unstable();
    times.dedup();
    for at in times {
        if at <= last.at {
            insert_author(txn, at, &by)?;
            continue;
        }
        if last.by != by {
            txn.write(keys::author(at), Some(keys::encode(&by)));
        }
        last = LastChange { at, by: by.clone() };
    }
    txn.write(keys::LAST_CHANGE.to_vec(), Some(keys::encode(&last)));
    Ok(())
}

/// Records the author of the changes of one moment, between those of others.
fn insert_author(txn: &mut Txn<'_>, at: Timestamp, by: &Author) -> Result<()> {
    let before = txn.pairs_after(keys::AUTHORS, &keys::before_author(at), 1)?;
    let before = before.first().map(|(_, by)| keys::decode::<Author>(by)).transpose()?;
    let before = before.unwrap_or_default();
    if before == *by {
        return Ok(());
    }
    let next = keys::author(Timestamp(at.0.saturating_add(1)));
    if txn.read(&next)?.is_none() {
        txn.write(next, Some(keys::encode(&before)));
    }
    txn.write(keys::author(at), Some(keys::encode(by)));
    Ok(())
}
