//! Dirty flags for the names and nodes that outbox entries touch. While a name or node is dirty,
//! the server's state for it cannot be applied. The flag records such an update, and the item
//! becomes [`outdated`] when the flag is cleared.

use super::keys;
use super::outdated::{self, Item};
use larder_core::{Location, Name, NodeId, OutboxStep, Result};
use larder_store::kv_catalog::{Txn, encode};
use serde::{Deserialize, Serialize};

/// The dirty flag of a name or node, which counts the outbox steps that touch it.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct DirtyFlag {
    /// The number of steps. A draft counts as one step on its name.
    pub(super) count: u32,
    /// The number of the last entry that contains one of these steps.
    #[serde(rename = "last")]
    pub(super) last_entry: u64,
    /// Whether an update from the server was ignored because of this flag.
    #[serde(rename = "missed_remote")]
    ignored_server_update: bool,
}

pub(super) fn mark_all(txn: &mut Txn<'_>, steps: &[OutboxStep], number: u64) -> Result<()> {
    for step in steps {
        let touched = step.touched();
        for (parent, name) in &touched.names {
            add_step(txn, keys::dirty_name(*parent, name), number)?;
        }
        for id in touched.nodes {
            add_step(txn, keys::dirty_node(id), number)?;
        }
    }
    Ok(())
}

pub(super) fn unmark_all(txn: &mut Txn<'_>, steps: &[OutboxStep]) -> Result<()> {
    for step in steps {
        let touched = step.touched();
        for location in &touched.names {
            unmark_name(txn, location)?;
        }
        for id in touched.nodes {
            unmark_node(txn, id)?;
        }
    }
    Ok(())
}

pub(super) fn node_flag(txn: &Txn<'_>, id: NodeId) -> Result<Option<DirtyFlag>> {
    read_flag(txn, &keys::dirty_node(id))
}

pub(super) fn name_flag(txn: &Txn<'_>, (parent, name): &Location) -> Result<Option<DirtyFlag>> {
    read_flag(txn, &keys::dirty_name(*parent, name))
}

fn read_flag(txn: &Txn<'_>, key: &[u8]) -> Result<Option<DirtyFlag>> {
    keys::decode_optional(txn.read(key)?)
}

/// Marks a name as dirty without an outbox entry, as is done for drafts.
pub(super) fn mark_draft(txn: &mut Txn<'_>, (parent, name): &Location) -> Result<()> {
    // Entry number 0 leaves the flag's `last_entry` unchanged.
    add_step(txn, keys::dirty_name(*parent, name), 0)
}

/// Moves a node out of a folder that may have been deleted locally. The node keeps its version and
/// ctime, because the server did not change it. If the folder is restored on the server, the
/// server's state of the node must not count as older.
pub(super) fn move_entry(txn: &mut Txn<'_>, from: Location, to: Location) -> Result<()> {
    if txn.lookup(from.0, &from.1)?.draft {
        // A draft has no outbox entry, so its name's dirty flag has to be moved explicitly.
        unmark_name(txn, &from)?;
        mark_draft(txn, &to)?;
    }
    txn.move_untracked(from, to)
}

fn add_step(txn: &mut Txn<'_>, key: Vec<u8>, last_entry: u64) -> Result<()> {
    let mut flag = read_flag(txn, &key)?.unwrap_or_default();
    flag.count += 1;
    flag.last_entry = flag.last_entry.max(last_entry);
    txn.write(key, Some(encode(&flag)));
    Ok(())
}

/// Records that `last_entry` is now the last entry that touches a node, because later entries were
/// coalesced into it.
pub(super) fn set_last_entry(txn: &mut Txn<'_>, id: NodeId, last_entry: u64) -> Result<()> {
    let key = keys::dirty_node(id);
    if let Some(flag) = read_flag(txn, &key)?.filter(|flag| flag.last_entry != last_entry) {
        txn.write(key, Some(encode(&DirtyFlag { last_entry, ..flag })));
    }
    Ok(())
}

/// Returns true if the name has pending changes. In that case the caller is expected to ignore the
/// server's update, so this also records in the flag that an update was ignored.
pub(super) fn is_name_dirty(txn: &mut Txn<'_>, parent: NodeId, name: &Name) -> Result<bool> {
    is_dirty(txn, keys::dirty_name(parent, name))
}

/// Like [`is_name_dirty`], but for a node.
pub(super) fn is_node_dirty(txn: &mut Txn<'_>, id: NodeId) -> Result<bool> {
    is_dirty(txn, keys::dirty_node(id))
}

fn is_dirty(txn: &mut Txn<'_>, key: Vec<u8>) -> Result<bool> {
    let Some(mut flag) = read_flag(txn, &key)? else {
        return Ok(false);
    };
    if !flag.ignored_server_update {
        flag.ignored_server_update = true;
        txn.write(key, Some(encode(&flag)));
    }
    Ok(true)
}

/// Has `item` fetched from the server as soon as it is not dirty.
pub(crate) fn request_refresh(txn: &mut Txn<'_>, item: &Item) -> Result<()> {
    let key = match item {
        Item::Name((parent, name)) => keys::dirty_name(*parent, name),
        Item::Node(id) => keys::dirty_node(*id),
        Item::Folder(id) | Item::Tree(id) => return request_refresh_after(txn, *id, item),
    };
    let is_noted_in_flag = is_dirty(txn, key)?;
    if !is_noted_in_flag {
        outdated::add(txn, item);
    }
    Ok(())
}

/// Has `item` fetched from the server as soon as the node `id` is not dirty.
pub(super) fn request_refresh_after(txn: &mut Txn<'_>, id: NodeId, item: &Item) -> Result<()> {
    if is_node_dirty(txn, id)? {
        outdated::wait_for(txn, id, item);
    } else {
        outdated::add(txn, item);
    }
    Ok(())
}

/// Takes one step, or a draft, off the flag of a name.
pub(super) fn unmark_name(txn: &mut Txn<'_>, location: &Location) -> Result<()> {
    let (parent, name) = location;
    let has_missed_update = unmark(txn, keys::dirty_name(*parent, name))?;
    if has_missed_update {
        outdated::add(txn, &Item::Name(location.clone()));
    }
    Ok(())
}

/// Records that a node's version cannot be compared with the server's, so that the server's next
/// state counts as newer. For example, ten local writes raise the version by ten, but reach the
/// server as one.
pub(crate) fn mark_stale(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    if txn.find_node(id)?.is_some() {
        txn.write(keys::unordered_version(id), Some(Vec::new()));
    }
    Ok(())
}

/// Removes the mark of [`mark_stale`], and returns true if the node had it.
pub(super) fn take_stale_mark(txn: &mut Txn<'_>, id: NodeId) -> Result<bool> {
    let key = keys::unordered_version(id);
    let is_stale = txn.read(&key)?.is_some();
    if is_stale {
        txn.write(key, None);
    }
    Ok(is_stale)
}

fn unmark_node(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let has_missed_update = unmark(txn, keys::dirty_node(id))?;
    if has_missed_update {
        outdated::add(txn, &Item::Node(id));
        outdated::release(txn, id)?;
    }
    if node_flag(txn, id)?.is_none() {
        mark_stale(txn, id)?;
    }
    Ok(())
}

/// Decrements a dirty flag. Returns true if that cleared the flag and a server update had been
/// ignored.
fn unmark(txn: &mut Txn<'_>, key: Vec<u8>) -> Result<bool> {
    let Some(mut flag) = read_flag(txn, &key)? else {
        return Ok(false);
    };
    flag.count = flag.count.saturating_sub(1);
    if flag.count > 0 {
        txn.write(key, Some(encode(&flag)));
        return Ok(false);
    }
    txn.write(key, None);
    Ok(flag.ignored_server_update)
}
