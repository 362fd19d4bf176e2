//! Marks names and nodes that outbox entries touch. While one is marked, the server's state of it is ignored.

use super::{keys, known_entries};
use larder_core::{Location, Name, Node, NodeId, OutboxStep, Result};
use larder_store::kv_catalog::{Txn, encode};
use serde::{Deserialize, Serialize};

/// The outbox steps that touch a name or a node.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct PendingMark {
    /// Their number. A draft counts as one step of its name.
    pub(super) count: u32,
    /// The number of the last entry among them.
    pub(super) last: u64,
    /// The server sent a state that was ignored because of this mark.
    missed_remote: bool,
}

pub(super) fn mark_all(txn: &mut Txn<'_>, steps: &[OutboxStep], number: u64) -> Result<()> {
    for step in steps {
        let touched = step.touches();
        for spot in &touched.names {
            add_step(txn, keys::mark_name(spot.0, &spot.1), number)?;
        }
        for id in touched.nodes {
            add_step(txn, keys::mark_node(id), number)?;
        }
    }
    Ok(())
}

pub(super) fn unmark_all(txn: &mut Txn<'_>, steps: &[OutboxStep]) -> Result<()> {
    for step in steps {
        let touched = step.touches();
        for spot in &touched.names {
            unmark(txn, keys::mark_name(spot.0, &spot.1))?;
        }
        for id in touched.nodes {
            unmark_node(txn, id)?;
        }
    }
    Ok(())
}

pub(super) fn of_node(txn: &Txn<'_>, id: NodeId) -> Result<Option<PendingMark>> {
    mark_of(txn, &keys::mark_node(id))
}

pub(super) fn of_name(txn: &Txn<'_>, at: &Location) -> Result<Option<PendingMark>> {
    mark_of(txn, &keys::mark_name(at.0, &at.1))
}

fn mark_of(txn: &Txn<'_>, key: &[u8]) -> Result<Option<PendingMark>> {
    keys::decoded(txn.read(key)?)
}

/// Marks a name without an entry, as that of a draft.
pub(super) fn mark_draft(txn: &mut Txn<'_>, at: &Location) -> Result<()> {
    add_step(txn, keys::mark_name(at.0, &at.1), 0)
}

fn add_step(txn: &mut Txn<'_>, key: Vec<u8>, last: u64) -> Result<()> {
    let mut mark = mark_of(txn, &key)?.unwrap_or_default();
    mark.count += 1;
    mark.last = mark.last.max(last);
    txn.write(key, Some(encode(&mark)));
    Ok(())
}

/// Records that entry `last` is the last one that touches a node: the later ones were coalesced into it.
pub(super) fn set_last_entry(txn: &mut Txn<'_>, id: NodeId, last: u64) -> Result<()> {
    let key = keys::mark_node(id);
    if let Some(mark) = mark_of(txn, &key)?.filter(|mark| mark.last != last) {
        txn.write(key, Some(encode(&PendingMark { last, ..mark })));
    }
    Ok(())
}

/// Returns true if the name has pending changes, and then notes that a remote state was ignored.
pub(super) fn is_name_marked(txn: &mut Txn<'_>, parent: NodeId, name: &Name) -> Result<bool> {
    is_marked(txn, keys::mark_name(parent, name))
}

/// Does the same as [`is_name_marked`] for a node.
pub(super) fn is_node_marked(txn: &mut Txn<'_>, id: NodeId) -> Result<bool> {
    is_marked(txn, keys::mark_node(id))
}

fn is_marked(txn: &mut Txn<'_>, key: Vec<u8>) -> Result<bool> {
    let Some(mut mark) = mark_of(txn, &key)? else { return Ok(false) };
    if !mark.missed_remote {
        mark.missed_remote = true;
        txn.write(key, Some(encode(&mark)));
    }
    Ok(true)
}

/// Unmarks the name of a deleted draft, or of a file that was removed before it was sent. If a state from
/// the server was ignored meanwhile, the folder will be listed again.
pub(super) fn unmark_name(txn: &mut Txn<'_>, spot: &Location) -> Result<()> {
    if unmark(txn, keys::mark_name(spot.0, &spot.1))? {
        known_entries::outdate_names(txn, spot.0)
    } else {
        Ok(())
    }
}

/// Does the same for a name of an entry that the server will not get, and leaves the mark: the marks of
/// an entry are removed together.
pub(super) fn release_name(txn: &mut Txn<'_>, spot: &Location) -> Result<()> {
    unmark_name(txn, spot)?;
    mark_draft(txn, spot)
}

/// Resets the stored version of a node, so that any state from the server counts as newer.
pub(crate) fn mark_stale(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    if let Some(node) = txn.node_if(id)?
        && !is_node_marked(txn, id)?
    {
        txn.save(&Node { version: 0, ..node });
    }
    Ok(())
}

fn unmark_node(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    unmark(txn, keys::mark_node(id))?;
    if of_node(txn, id)?.is_none()
        && let Some(node) = txn.node_if(id)?
    {
        // The version was raised locally; the server's next state must count as newer.
        txn.save(&Node { version: 0, ..node });
    }
    Ok(())
}

/// Removes one step from a mark. Returns true if it was the last and a remote state was ignored.
pub(super) fn unmark(txn: &mut Txn<'_>, key: Vec<u8>) -> Result<bool> {
    let Some(mut mark) = mark_of(txn, &key)? else { return Ok(false) };
    mark.count = mark.count.saturating_sub(1);
    if mark.count > 0 {
        txn.write(key, Some(encode(&mark)));
        return Ok(false);
    }
    txn.write(key, None);
    Ok(mark.missed_remote)
}
