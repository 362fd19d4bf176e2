//! Records of the items that a device has published from a local folder: by folder and name for the next
//! scan, and by node for requests of the server.
//!
//! | key in [`RawTable::Published`] | value |
//! |---|---|
//! | `i` folder:8 hash of the name:16 | [`PublishedItem`] |
//! | `n` node:8 | the folder, and the hash of the name |
//! | `r` node:8 | a file that was there already, and has to be reported |
//! | `l` | [`PublishSettings::login`](super::PublishSettings::login) when all files were last reported |
//! | `f` | the [`FolderId`] of the local folder |

use crate::folder::tree::FolderId;
use larder_core::{ChunkId, Error, Head, Name, Node, NodeId, Result};
use larder_policy::folder_sync::Stamp;
use larder_store::catalog::{PAGE, RawRecord, RawTable, paged, records};
use larder_store::{Catalog, Op};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// Bytes of the hash of a name. A name itself may be too long for a key.
const HASH_BYTES: usize = 16;
/// The key of the last log-in.
const LOGIN_KEY: &[u8] = b"l";
/// The key of the local folder.
const FOLDER_KEY: &[u8] = b"f";
/// The beginning of the keys of files to report.
const UNREPORTED: &[u8] = b"r";

/// An item of a local folder as it was published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PublishedItem {
    pub(super) name: Name,
    /// The node that it became.
    pub(super) node: NodeId,
    pub(super) is_folder: bool,
    /// The state of the local item.
    pub(super) stamp: Stamp,
    /// The content of a file. Others may have given the node another one since.
    pub(super) head: Head,
}

impl PublishedItem {
    /// Returns true if `there` is the node of this item, and others have not changed its content.
    pub(super) fn is(&self, there: &Node) -> bool {
        there.id == self.node && there.head().is_none_or(|head| *head == self.head)
    }

    /// Returns the operations that record this item of `folder`.
    pub(super) fn store(&self, folder: NodeId) -> [Op; 2] {
        let key = item_key(folder, &self.name);
        let place = key[1..].to_vec();
        [set(key, Some(encoded(self))), set(node_key(self.node), Some(place))]
    }

    /// Returns the operations that forget this item of `folder`.
    pub(super) fn forget(&self, folder: NodeId) -> [Op; 2] {
        [set(item_key(folder, &self.name), None), set(node_key(self.node), None)]
    }
}

/// Returns the published item of a name in a folder.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn item(catalog: &dyn Catalog, folder: NodeId, name: &Name) -> Result<Option<PublishedItem>> {
    catalog.record(RawTable::Published, &item_key(folder, name))?.as_deref().map(decoded).transpose()
}

/// Returns the published items of a folder, by name.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn items(catalog: &dyn Catalog, folder: NodeId) -> Result<HashMap<Name, PublishedItem>> {
    let prefix = [b"i", &folder.0.to_be_bytes()[..]].concat();
    let records = paged(|last: Option<&RawRecord>| {
        let after = last.map_or(&prefix, |(key, _)| key);
        catalog.records_page(RawTable::Published, Some(after), PAGE)
    });
    let mut found = HashMap::new();
    for record in records {
        let (key, value) = record?;
        if !key.starts_with(&prefix) {
            break;
        }
        let item: PublishedItem = decoded(&value)?;
        found.insert(item.name.clone(), item);
    }
    Ok(found)
}

/// Returns the published files that are not empty, in no useful order.
pub(super) fn files(catalog: &dyn Catalog) -> impl Iterator<Item = Result<PublishedItem>> {
    let items = records(catalog, RawTable::Published).filter_map(|record| match record {
        Ok((key, value)) => key.starts_with(b"i").then(|| decoded::<PublishedItem>(&value)),
        Err(error) => Some(Err(error)),
    });
    items.filter(|item| item.as_ref().map_or(true, |item| item.head.size_bytes > 0))
}

/// Returns the hash that [`set_last_login`] has stored last.
pub(super) fn last_login(catalog: &dyn Catalog) -> Result<Option<Vec<u8>>> {
    catalog.record(RawTable::Published, LOGIN_KEY)
}

/// Returns up to `limit` files that have to be reported.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn unreported(catalog: &dyn Catalog, limit: usize) -> Result<Vec<NodeId>> {
    let records = catalog.records_page(RawTable::Published, Some(UNREPORTED), limit)?;
    let keys = records.iter().map_while(|(key, _)| key.strip_prefix(UNREPORTED));
    let invalid = || Error::corrupt("invalid record of a file to report");
    let node = |key: &[u8]| key.first_chunk::<8>().map(|id| NodeId(u64::from_be_bytes(*id)));
    keys.map(|key| node(key).ok_or_else(invalid)).collect()
}

/// Returns the operation that records whether a file has to be reported.
pub(super) fn set_unreported(node: NodeId, is_unreported: bool) -> Op {
    set([UNREPORTED, &node.0.to_be_bytes()[..]].concat(), is_unreported.then(|| vec![1]))
}

/// Returns the operation that records the log-in after which all files were reported.
pub(super) fn set_last_login(login: &ChunkId) -> Op {
    set(LOGIN_KEY.to_vec(), Some(login.0.to_vec()))
}

/// Returns the id that [`set_last_folder`] has stored last.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn last_folder(catalog: &dyn Catalog) -> Result<Option<FolderId>> {
    catalog.record(RawTable::Published, FOLDER_KEY)?.as_deref().map(decoded).transpose()
}

/// Returns the operation that records which local folder is published.
pub(super) fn set_last_folder(folder: &FolderId) -> Op {
    set(FOLDER_KEY.to_vec(), Some(encoded(folder)))
}

/// Returns the folder of a published node, and its item there; `None` if it is not published any more.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn item_of(catalog: &dyn Catalog, node: NodeId) -> Result<Option<(NodeId, PublishedItem)>> {
    let Some(place) = catalog.record(RawTable::Published, &node_key(node))? else { return Ok(None) };
    let folder = place.first_chunk::<8>().filter(|_| place.len() == 8 + HASH_BYTES);
    let folder = folder.ok_or_else(|| Error::corrupt("invalid record of a published file"))?;
    let item = catalog.record(RawTable::Published, &[b"i", &place[..]].concat())?;
    let item = item.as_deref().map(decoded::<PublishedItem>).transpose()?;
    let folder = NodeId(u64::from_be_bytes(*folder));
    // The name may lead to another node by now.
    Ok(item.filter(|item| item.node == node).map(|item| (folder, item)))
}

fn item_key(folder: NodeId, name: &Name) -> Vec<u8> {
    [b"i", &folder.0.to_be_bytes()[..], &ChunkId::from_body(name.as_bytes()).0[..HASH_BYTES]].concat()
}

fn node_key(node: NodeId) -> Vec<u8> {
    [b"n", &node.0.to_be_bytes()[..]].concat()
}

fn set(key: Vec<u8>, value: Option<Vec<u8>>) -> Op {
    Op::SetRecord { table: RawTable::Published, key, value }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("plain records always encode")
}

fn decoded<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let invalid = || Error::corrupt("invalid record of a published file");
    postcard::from_bytes(bytes).map_err(|error| invalid().with_source(error))
}
