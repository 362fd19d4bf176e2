//! Records exactly where the mirror may differ from the server, although it has read the feed.
//!
//! For example, the laptop edits `a/x` offline while the phone deletes it. The mirror cannot remove
//! the name of an unsent file, so it records the name as waiting for the file. Once the file's
//! entries have left the outbox, the name is due, and `mirror::refresh` asks the server about it.

use super::keys;
use larder_core::{Location, Name, NodeId, OutboxStep, Result};
use larder_store::kv::KeyValue;
use larder_store::kv_catalog::{Txn, decode, encode};
use serde::{Deserialize, Serialize};

/// A part of the mirror. The stored items are sorted in the order of these variants.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Item {
    /// A name, and the node that it refers to.
    Name(Location),
    Node(NodeId),
    /// All names in a folder.
    Folder(NodeId),
    /// All names in a folder and in its known descendants.
    Tree(NodeId),
}

impl Item {
    /// Returns the names and nodes that `steps` touch.
    pub(crate) fn touched_by(steps: &[OutboxStep]) -> impl Iterator<Item = Self> {
        steps.iter().map(OutboxStep::touched).flat_map(|touched| {
            let names = touched.names.into_iter().map(Self::Name);
            names.chain(touched.nodes.into_iter().map(Self::Node))
        })
    }

    fn key(&self) -> Vec<u8> {
        [keys::DUE_ITEMS, &encode(self)].concat()
    }
}

/// An item that has to be fetched from the server.
pub(crate) struct DueItem {
    pub(crate) item: Item,
    /// The last name that has been fetched, in a folder of several pages.
    pub(crate) after: Option<Name>,
}

impl DueItem {
    pub(super) fn parse((key, value): &KeyValue) -> Result<Self> {
        Ok(Self {
            item: decode(&key[keys::DUE_ITEMS.len()..])?,
            after: decode(value)?,
        })
    }
}

/// Makes `item` due.
pub(crate) fn add(txn: &mut Txn<'_>, item: &Item) {
    txn.write(item.key(), Some(encode(&None::<Name>)));
}

/// Records that the names of `item` have been fetched up to `last`.
pub(crate) fn advance(txn: &mut Txn<'_>, item: &Item, last: &Name) {
    txn.write(item.key(), Some(encode(&Some(last))));
}

/// Records that this commit brings the server's current state of `item`.
pub(crate) fn remove(txn: &mut Txn<'_>, item: &Item) -> Result<()> {
    let key = item.key();
    if txn.read(&key)?.is_some() {
        txn.write(key, None);
    }
    Ok(())
}

/// Makes `item` wait for the changes of the dirty node `id`.
pub(super) fn wait_for(txn: &mut Txn<'_>, id: NodeId, item: &Item) {
    let key = [keys::items_waiting_for(id), encode(item)].concat();
    txn.write(key, Some(Vec::new()));
}

/// Makes the items due that have waited for the node `id`.
pub(super) fn release(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    let prefix = keys::items_waiting_for(id);
    for key in txn.keys_with_prefix(&prefix, usize::MAX)? {
        add(txn, &decode(&key[prefix.len()..])?);
        txn.write(key, None);
    }
    Ok(())
}
