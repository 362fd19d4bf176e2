//! Records of the items that a device has published from a local folder. They are indexed by folder
//! and name for scans, and by node for requests from the server.
//!
//! To *report* a file is to register this device with the server as the file's host. This is needed
//! for files that were already in the project before the device published them, and for all files
//! after a login.
//!
//! | key in [`RawTable::Published`] | value |
//! |---|---|
//! | `i`, folder id (8 bytes), name hash (16 bytes) | [`PublishedItem`] |
//! | `h`, folder id (8 bytes), name hash (16 bytes) | a local name that the device's rules have hidden |
//! | `p`, path hash (16 bytes) | marks the local path of such a name |
//! | `n`, node id (8 bytes) | the folder id and the name hash |
//! | `r`, node id (8 bytes) | marks a file that still has to be reported |
//! | `w`, node id (8 bytes) | the local path of an ignored file that may still be in the history |
//! | `l` | [`PublishSettings::login_hash`](super::PublishSettings::login_hash) when all files were last reported |
//! | `f` | the [`FolderId`] of the local folder |
//! | `t` | the path and the node of the folder in the project |
//! | `e` | marks a local folder that has had an ignore file |
//! | `s` | the rules that the last scan applied |
//! | `x` | the [`NamedItem`]s of the last scan |

use crate::folder::scanner::FolderId;
use larder_core::{ChunkId, DrivePath, Error, ManifestRoot, Name, Node, NodeId, Result};
use larder_device_proto::RulesRecord;
use larder_policy::folder_sync::{ChangeToken, ItemId, TreePath};
use larder_store::catalog::{PAGE_SIZE, RawRecord, RawTable, paginate, records};
use larder_store::{Catalog, Op};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// Length of a name hash in bytes. Names are hashed because they may be too long for a key.
const HASH_BYTES: usize = 16;
/// The key for the hash that identifies the login for which all files were last reported.
const LOGIN_KEY: &[u8] = b"l";
/// The key for the id of the local folder.
const FOLDER_KEY: &[u8] = b"f";
/// The key for the folder in the project.
const TARGET_KEY: &[u8] = b"t";
/// The key that marks a local folder that has had an ignore file.
const IGNORE_FILE_KEY: &[u8] = b"e";
/// The key prefix for files that have to be reported.
const UNREPORTED: &[u8] = b"r";
/// The key prefix for files that were withdrawn because they are ignored.
const IGNORED_FILES: &[u8] = b"w";
/// The key for the rules that the last scan applied.
const RULES_KEY: &[u8] = b"s";
/// The key for the local items that those rules named.
const NAMED_ITEMS_KEY: &[u8] = b"x";

/// A local item that an exclusion names.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NamedItem {
    /// A hash of the local path, so that the items of all rules fit into one record.
    pub(super) path_hash: u64,
    pub(super) id: ItemId,
}

/// An item of a local folder as it was published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PublishedItem {
    pub(super) name: Name,
    /// The node that the item was published as.
    pub(super) node: NodeId,
    pub(super) is_folder: bool,
    /// The change token of the local item.
    #[serde(rename = "stamp")]
    pub(super) change_token: ChangeToken,
    /// The published content of a file. Others may have changed the node's content since.
    #[serde(rename = "head")]
    pub(super) manifest_root: ManifestRoot,
}

impl PublishedItem {
    /// Returns true if `remote` is the node of this item, and others have not changed its content.
    pub(super) fn matches(&self, remote: &Node) -> bool {
        remote.id == self.node
            && remote
                .manifest_root()
                .is_none_or(|manifest_root| *manifest_root == self.manifest_root)
    }

    /// Returns the operations that record this item of `folder`: by name, then by node.
    pub(super) fn store_ops(&self, folder: NodeId) -> [Op; 2] {
        let key = item_key(folder, &self.name);
        // The by-node record holds the item's key without its prefix byte.
        let location = key[1..].to_vec();
        [
            set(key, Some(encode(self))),
            set(node_key(self.node), Some(location)),
        ]
    }

    /// Returns the operations that delete this item's records in `folder`: by name, then by node.
    pub(super) fn delete_ops(&self, folder: NodeId) -> [Op; 2] {
        [
            set(item_key(folder, &self.name), None),
            set(node_key(self.node), None),
        ]
    }
}

/// Returns the published item called `name` in `folder`.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn item(
    catalog: &dyn Catalog,
    folder: NodeId,
    name: &Name,
) -> Result<Option<PublishedItem>> {
    catalog
        .record(RawTable::Published, &item_key(folder, name))?
        .as_deref()
        .map(decode)
        .transpose()
}

/// Returns the published items of a folder, by name.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn items(catalog: &dyn Catalog, folder: NodeId) -> Result<Vec<PublishedItem>> {
    folder_records(catalog, b"i", folder)
}

/// Returns the local names in `folder` that the device's rules have kept from being published.
pub(super) fn hidden_names(catalog: &dyn Catalog, folder: NodeId) -> Result<HashSet<Name>> {
    Ok(folder_records(catalog, b"h", folder)?.into_iter().collect())
}

/// Returns the operation that adds a name to [`hidden_names`], or removes it.
pub(super) fn set_hidden(folder: NodeId, name: &Name, is_hidden: bool) -> Op {
    let key = [b"h", &item_key(folder, name)[1..]].concat();
    set(key, is_hidden.then(|| encode(name)))
}

/// Returns true if a hidden name has been seen at the local `path`. Unlike [`hidden_names`], this
/// still holds if the folder is published anew because someone has renamed or deleted it.
pub(super) fn is_hidden_path(catalog: &dyn Catalog, path: &[u8]) -> Result<bool> {
    let record = catalog.record(RawTable::Published, &hidden_path_key(path))?;
    Ok(record.is_some())
}

/// Returns the operation that sets the result of [`is_hidden_path`].
pub(super) fn set_hidden_path(path: &[u8], is_hidden: bool) -> Op {
    set(hidden_path_key(path), is_hidden.then(|| vec![1]))
}

/// Returns the rules last stored by [`set_last_rules`].
pub(super) fn last_rules(catalog: &dyn Catalog) -> Result<RulesRecord> {
    RulesRecord::decode(catalog.record(RawTable::Published, RULES_KEY)?.as_deref())
}

/// Returns the operation that records the rules that a scan has applied.
pub(super) fn set_last_rules(rules: &RulesRecord) -> Op {
    set(RULES_KEY.to_vec(), Some(rules.encode()))
}

/// Returns the items last stored by [`set_named_items`].
pub(super) fn named_items(catalog: &dyn Catalog) -> Result<Vec<NamedItem>> {
    match catalog.record(RawTable::Published, NAMED_ITEMS_KEY)? {
        Some(record) => decode(&record),
        None => Ok(Vec::new()),
    }
}

/// Returns the operation that records the local items that exclusions name.
pub(super) fn set_named_items(items: &[NamedItem]) -> Op {
    set(NAMED_ITEMS_KEY.to_vec(), Some(encode(&items)))
}

fn folder_records<T: DeserializeOwned>(
    catalog: &dyn Catalog,
    kind: &[u8],
    folder: NodeId,
) -> Result<Vec<T>> {
    let prefix = [kind, &folder.0.to_be_bytes()[..]].concat();
    let records = paginate(|last: Option<&RawRecord>| {
        match last {
            Some((key, _)) => catalog.records_page(RawTable::Published, Some(key), PAGE_SIZE),
            // Most folders have no hidden names, so start with a single record.
            None => catalog.records_page(RawTable::Published, Some(&prefix), 1),
        }
    });
    let mut found = Vec::new();
    for record in records {
        let (key, value) = record?;
        if !key.starts_with(&prefix) {
            break;
        }
        found.push(decode(&value)?);
    }
    Ok(found)
}

/// Returns all published items, in no particular order.
pub(super) fn all_items(catalog: &dyn Catalog) -> impl Iterator<Item = Result<PublishedItem>> {
    records(catalog, RawTable::Published).filter_map(|record| match record {
        Ok((key, value)) if key.starts_with(b"i") => Some(decode::<PublishedItem>(&value)),
        Ok(_) => None,
        Err(error) => Some(Err(error)),
    })
}

/// Returns the nonempty published files, in no particular order.
pub(super) fn files(catalog: &dyn Catalog) -> impl Iterator<Item = Result<PublishedItem>> {
    all_items(catalog).filter(|item| match item {
        Ok(item) => item.manifest_root.size_bytes > 0,
        Err(_) => true,
    })
}

/// Returns the hash last stored by [`set_last_login`].
pub(super) fn last_login(catalog: &dyn Catalog) -> Result<Option<Vec<u8>>> {
    catalog.record(RawTable::Published, LOGIN_KEY)
}

/// Returns up to `limit` files that have to be reported.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn unreported(catalog: &dyn Catalog, limit: usize) -> Result<Vec<NodeId>> {
    let records = node_records(catalog, UNREPORTED, limit)?;
    Ok(records.into_iter().map(|(node, _)| node).collect())
}

/// Returns up to `limit` ignored files that may still be in the history, with their local paths.
pub(super) fn ignored_files(
    catalog: &dyn Catalog,
    limit: usize,
) -> Result<Vec<(NodeId, TreePath)>> {
    node_records(catalog, IGNORED_FILES, limit)
}

/// Returns the operation that adds a file to [`ignored_files`], or without a `path`, removes it.
pub(super) fn set_ignored_file(node: NodeId, path: Option<&[u8]>) -> Op {
    let key = [IGNORED_FILES, &node.0.to_be_bytes()].concat();
    set(key, path.map(<[u8]>::to_vec))
}

/// Returns up to `limit` records whose keys consist of `prefix` and a node id.
fn node_records(
    catalog: &dyn Catalog,
    prefix: &[u8],
    limit: usize,
) -> Result<Vec<(NodeId, Vec<u8>)>> {
    let mut found = Vec::new();
    for (key, value) in catalog.records_page(RawTable::Published, Some(prefix), limit)? {
        let Some(id) = key.strip_prefix(prefix) else {
            break;
        };
        let Some(id) = id.first_chunk::<8>() else {
            return Err(Error::corrupt("invalid record of a published file"));
        };
        found.push((NodeId(u64::from_be_bytes(*id)), value));
    }
    Ok(found)
}

/// Returns the operation that records that a file has to be reported.
pub(super) fn mark_unreported(node: NodeId) -> Op {
    // Only the presence of the record matters, not its value.
    set(unreported_key(node), Some(vec![1]))
}

/// Returns the operation that records that a file no longer has to be reported.
pub(super) fn mark_reported(node: NodeId) -> Op {
    set(unreported_key(node), None)
}

/// Returns the operation that records the login for which all files have been reported.
pub(super) fn set_last_login(login_hash: &ChunkId) -> Op {
    set(LOGIN_KEY.to_vec(), Some(login_hash.0.to_vec()))
}

/// Returns the id last stored by [`set_last_folder`].
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn last_folder(catalog: &dyn Catalog) -> Result<Option<FolderId>> {
    catalog
        .record(RawTable::Published, FOLDER_KEY)?
        .as_deref()
        .map(decode)
        .transpose()
}

/// Returns the operation that records which local folder is published.
pub(super) fn set_last_folder(folder: &FolderId) -> Op {
    set(FOLDER_KEY.to_vec(), Some(encode(folder)))
}

/// Returns the node that `path` referred to when the folder was first published there.
pub(super) fn target(catalog: &dyn Catalog, path: &DrivePath) -> Result<Option<NodeId>> {
    let Some(record) = catalog.record(RawTable::Published, TARGET_KEY)? else {
        return Ok(None);
    };
    let (recorded_path, node): (String, NodeId) = decode(&record)?;
    Ok((recorded_path == path.to_text()).then_some(node))
}

/// Returns the operation that records the result of [`target`].
pub(super) fn set_target(path: &DrivePath, node: NodeId) -> Op {
    set(TARGET_KEY.to_vec(), Some(encode(&(path.to_text(), node))))
}

/// Returns true once [`mark_ignore_file`] has been committed.
pub(super) fn had_ignore_file(catalog: &dyn Catalog) -> Result<bool> {
    Ok(catalog
        .record(RawTable::Published, IGNORE_FILE_KEY)?
        .is_some())
}

/// Returns the operation that records that the local folder has an ignore file.
pub(super) fn mark_ignore_file() -> Op {
    set(IGNORE_FILE_KEY.to_vec(), Some(vec![1]))
}

/// Returns the parent folder and the item of a published node, or `None` if the node is no longer
/// published.
///
/// # Errors
/// Errors from the index; `Corrupt` for a damaged record.
pub(super) fn item_by_node(
    catalog: &dyn Catalog,
    node: NodeId,
) -> Result<Option<(NodeId, PublishedItem)>> {
    let Some(location) = catalog.record(RawTable::Published, &node_key(node))? else {
        return Ok(None);
    };
    let folder = match location.split_first_chunk::<8>() {
        Some((folder, hash)) if hash.len() == HASH_BYTES => NodeId(u64::from_be_bytes(*folder)),
        _ => return Err(Error::corrupt("invalid record of a published file")),
    };

    let Some(record) = catalog.record(RawTable::Published, &[b"i", &location[..]].concat())? else {
        return Ok(None);
    };
    let item: PublishedItem = decode(&record)?;
    // The name may refer to a different node by now.
    if item.node != node {
        return Ok(None);
    }
    Ok(Some((folder, item)))
}

fn item_key(folder: NodeId, name: &Name) -> Vec<u8> {
    [
        b"i",
        &folder.0.to_be_bytes()[..],
        &ChunkId::from_body(name.as_bytes()).0[..HASH_BYTES],
    ]
    .concat()
}

fn hidden_path_key(path: &[u8]) -> Vec<u8> {
    [b"p", &ChunkId::from_body(path).0[..HASH_BYTES]].concat()
}

fn unreported_key(node: NodeId) -> Vec<u8> {
    [UNREPORTED, &node.0.to_be_bytes()[..]].concat()
}

fn node_key(node: NodeId) -> Vec<u8> {
    [b"n", &node.0.to_be_bytes()[..]].concat()
}

fn set(key: Vec<u8>, value: Option<Vec<u8>>) -> Op {
    Op::SetRecord {
        table: RawTable::Published,
        key,
        value,
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain records always encode")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let invalid = || Error::corrupt("invalid record of a published file");
    postcard::from_bytes(bytes).map_err(|error| invalid().with_source(error))
}
