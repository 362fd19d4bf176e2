//! Gives a file an identity that survives saving, for share links and favorites.
//!
//! A *document* follows its node through renames, and passes to the file that replaces the node in
//! a [save](saves). Only files that were passed to [`track`] are followed. The old node gets the
//! document back if a restore or an undo returns the node to its name, and the document would
//! otherwise be deleted. Of several hard links, only one is the document's name. If that one is
//! deleted, the document stays there, because nobody has chosen the others.
//!
//! | key in [`RawTable::Documents`] | value |
//! |---|---|
//! | `a` | empty; present once any file is tracked |
//! | `n` node:8 | `Document` |
//! | `d` document:8 | id:8 of the current node; without this record, both have the same id |
//! | `f` node:8 | the [`HeldDocument`] that the node has passed on, or has been offered |
//! | `p` node:8 | id:8 of the file in a deleted folder from which the node took its document |
//!
//! See `docs/decisions/0705-links-follow-documents.md`.

use super::keys;
use super::saves::{self, Save, SavesByChange};
use super::txn::Txn;
use crate::catalog::{
    Author, Catalog, CatalogChange, Expect, FormerName, Op, PAGE_SIZE, RawTable, is_backup_name,
};
use larder_core::{ErrorKind, Location, Node, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The maximum number of former names that are remembered per document.
const MAX_VACATED_NAMES: usize = 4;
const TABLE: RawTable = RawTable::Documents;
const ANY_TRACKED: &[u8] = b"a";

#[derive(Serialize, Deserialize)]
struct Document {
    id: NodeId,
    /// The current name; `None` if it was removed, unless the node has other hard links.
    location: Option<Location>,
    /// The names that the current node has lost, newest first.
    vacated: Vec<VacatedName>,
}

impl Document {
    /// Returns true if the current name is a backup of `wanted`, or of a name that the node has
    /// lost. The next version may have been renamed since the save that made the backup.
    fn is_set_aside(&self, wanted: &Location) -> bool {
        let Some((_, name)) = &self.location else {
            return false;
        };
        let vacated = self.vacated.iter().map(|vacated| &vacated.location);
        let mut originals = vacated.chain([wanted]);
        originals.any(|(_, original)| is_backup_name(name, original))
    }
}

#[derive(Serialize, Deserialize)]
struct VacatedName {
    location: Location,
    /// Unused. Fields are stored by position, so removing this one would shift `successor`.
    reserved: (Option<Author>, Timestamp, Timestamp, bool),
    /// The file that may inherit the document, once its save is complete.
    successor: Option<NodeId>,
}

/// A document that a node holds or has held.
#[derive(Debug, Serialize, Deserialize)]
pub struct HeldDocument {
    /// The id of the document.
    pub id: NodeId,
    /// The last names under which the node held the document.
    pub locations: Vec<Location>,
    /// The [`content_hash`] of the node at that time.
    content_hash: [u8; 32],
}

impl HeldDocument {
    fn new(document: Document, node: &Node) -> Self {
        let vacated = document.vacated.into_iter().map(|vacated| vacated.location);
        Self {
            id: document.id,
            locations: vacated.chain(document.location).collect(),
            content_hash: content_hash(node),
        }
    }

    /// Returns the document that `node` holds, or else the document that it held last.
    pub fn of(catalog: &dyn Catalog, node: &Node) -> Result<Option<Self>> {
        match read_intact(catalog, &node_key(node.id))? {
            Some(document) => Ok(Some(Self::new(document, node))),
            None => read_intact(catalog, &former_key(node.id)),
        }
    }

    /// Returns true if `state` has the last content with which the node held the document. A backup
    /// that has been edited since holds content that was never shared.
    pub fn has_content_of(&self, state: &Node) -> bool {
        content_hash(state) == self.content_hash
    }
}

/// Returns true if any file has ever been passed to [`track`].
pub fn is_any_tracked(catalog: &dyn Catalog) -> Result<bool> {
    Ok(catalog.record(TABLE, ANY_TRACKED)?.is_some())
}

/// Returns the id of the document that `node` holds, if that document is tracked.
pub fn tracked_id(catalog: &dyn Catalog, node: NodeId) -> Result<Option<NodeId>> {
    Ok(read_intact::<Document>(catalog, &node_key(node))?.map(|document| document.id))
}

/// Returns the name of the document that `node` holds, if that document is tracked. The name may no
/// longer exist if the node has other hard links.
pub fn location(catalog: &dyn Catalog, node: NodeId) -> Result<Option<Location>> {
    Ok(read_intact::<Document>(catalog, &node_key(node))?.and_then(|document| document.location))
}

/// Reads a record. A damaged record counts as missing, so that it cannot prevent a restore.
fn read_intact<T: DeserializeOwned>(catalog: &dyn Catalog, key: &[u8]) -> Result<Option<T>> {
    let record = catalog.record(TABLE, key)?;
    Ok(record.and_then(|bytes| keys::decode(&bytes).ok()))
}

/// Returns the node that currently holds a document. The node may be deleted.
pub fn current_node(catalog: &dyn Catalog, document: NodeId) -> Result<NodeId> {
    match catalog.record(TABLE, &document_key(document))? {
        Some(id) => keys::decode_id(&id),
        None => Ok(document),
    }
}

/// Returns the id of the document that `node` holds, or `None` if its document has passed to
/// another node.
pub fn document_id(catalog: &dyn Catalog, node: NodeId) -> Result<Option<NodeId>> {
    match catalog.record(TABLE, &node_key(node))? {
        Some(bytes) => Ok(Some(keys::decode::<Document>(&bytes)?.id)),
        None if current_node(catalog, node)? == node => Ok(Some(node)),
        None => Ok(None),
    }
}

/// Returns the document id of `node`, and the operations that must be committed before the id is
/// stored. They fail with `Conflict` if the node has been renamed in the meantime.
pub fn track(catalog: &dyn Catalog, node: &Node) -> Result<(NodeId, Vec<Op>)> {
    let id = match document_id(catalog, node.id)? {
        Some(id) => id,
        None => catalog.new_id()?,
    };
    if !node.is_file() || catalog.record(TABLE, &node_key(node.id))?.is_some() {
        return Ok((id, Vec::new()));
    }

    let location = match &node.name {
        Some(name) if node.nlink > 0 => Some((node.parent, name.clone())),
        _ => None,
    };
    let mut ops = Vec::new();
    if let Some((parent, name)) = location.clone() {
        ops.push(Op::Expect(Expect::Name(parent, name, Some(node.id))));
    }

    let mut set = |key, value| {
        ops.push(Op::SetRecord {
            table: TABLE,
            key,
            value: Some(value),
        })
    };
    set(ANY_TRACKED.to_vec(), Vec::new());
    set(
        node_key(node.id),
        keys::encode(&Document {
            id,
            location,
            vacated: Vec::new(),
        }),
    );
    if id != node.id {
        set(document_key(id), node.id.0.to_be_bytes().to_vec());
    }
    Ok((id, ops))
}

/// Returns the operations that let the document `id` lead to `node`, a new file or folder that
/// stands in for the document's last node.
pub fn redirect_ops(id: NodeId, node: &Node) -> Vec<Op> {
    let mut records = vec![(document_key(id), node.id.0.to_be_bytes().to_vec())];
    if node.is_file() {
        let document = Document {
            id,
            location: node.name.clone().map(|name| (node.parent, name)),
            vacated: Vec::new(),
        };
        records.push((node_key(node.id), keys::encode(&document)));
        records.push((ANY_TRACKED.to_vec(), Vec::new()));
    }

    let to_op = |(key, value)| Op::SetRecord {
        table: TABLE,
        key,
        value: Some(value),
    };
    records.into_iter().map(to_op).collect()
}

/// Returns the operation that offers the document `id` to `file`. The file takes the document if it
/// gets the name `at` with the content of `state`, and the document would otherwise be deleted.
pub fn offer_op(id: NodeId, file: NodeId, state: &Node, at: &Location) -> Op {
    let offer = HeldDocument {
        id,
        locations: vec![at.clone()],
        content_hash: content_hash(state),
    };
    Op::SetRecord {
        table: TABLE,
        key: former_key(file),
        value: Some(keys::encode(&offer)),
    }
}

/// Updates the documents for the names that a commit has changed.
pub(super) fn follow_changes(txn: &mut Txn<'_>, saves: &SavesByChange) -> Result<()> {
    if txn.committed.changes.is_empty() || txn.record(TABLE, ANY_TRACKED)?.is_none() {
        return Ok(());
    }

    let changes = std::mem::take(&mut txn.committed.changes);
    for (index, change) in changes.iter().enumerate() {
        let save = saves.get(&index);
        let is_hard_link = txn.hard_link_changes.contains(&index);
        let outcome = match change {
            CatalogChange::Unlinked { parent, name, node } if txn.is_earlier_deletion(index) => {
                deleted_with_folder(txn, *node, (*parent, name.clone()), is_hard_link)
            }
            CatalogChange::Unlinked { parent, name, node } => {
                let location = (*parent, name.clone());
                let next = if is_hard_link {
                    Some(location.clone())
                } else {
                    saves::new_name(*node, &changes[index + 1..])
                };
                name_lost(txn, *node, location, save, next)
            }
            CatalogChange::Linked { node, .. } if is_hard_link && is_tracked(txn, *node)? => {
                stay_at_last_name(txn, *node)
            }
            CatalogChange::Linked { parent, name, node } => {
                name_taken(txn, *node, (*parent, name.clone()), save)
            }
            _ => Ok(()),
        };
        ignore_damage(outcome)?;
    }

    // An undo may bring the old node back before it removes the new one, so this step comes last.
    for change in &changes {
        let outcome = match change {
            CatalogChange::Linked { parent, name, node } => {
                take_back(txn, *node, (*parent, name.clone()))
            }
            CatalogChange::Unlinked { node, .. } => give_back(txn, *node),
            _ => Ok(()),
        };
        ignore_damage(outcome)?;
    }

    txn.committed.changes = changes;
    Ok(())
}

/// Ignores a damaged record, which must not keep its file from being renamed, deleted or purged.
pub(super) fn ignore_damage(outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::Corrupt => {
            tracing::warn!(%error, "share links and favorites cannot follow a file");
            Ok(())
        }
        outcome => outcome,
    }
}

/// Records that `node` lost a name when its folder was deleted, which is never a step of a save.
fn deleted_with_folder(
    txn: &mut Txn<'_>,
    node: NodeId,
    location: Location,
    has_other_names: bool,
) -> Result<()> {
    if let Some(mut document) = load(txn, node)?
        && document.location.as_ref() == Some(&location)
    {
        if !has_other_names {
            document.location = None;
        }
        // A restore needs the name to tell that the file was shared under it.
        remember_name(&mut document, location);
        store(txn, node, &document)?;
    }
    Ok(())
}

/// Keeps the document of `node`, which is restored under another hard link, at its own last name.
fn stay_at_last_name(txn: &mut Txn<'_>, node: NodeId) -> Result<()> {
    if let Some(mut document) = load(txn, node)?
        && document.location.is_none()
    {
        document.location = document.vacated.first().map(|last| last.location.clone());
        store(txn, node, &document)?;
    }
    Ok(())
}

/// Records that `node` lost a name. If that is its document's name, the document gets `next`.
fn name_lost(
    txn: &mut Txn<'_>,
    node: NodeId,
    location: Location,
    save: Option<&(NodeId, Save)>,
    next: Option<Location>,
) -> Result<()> {
    let Some(mut document) = load(txn, node)? else {
        return Ok(());
    };
    if let Some(own) = &document.location
        && *own != location
    {
        // The node lost one of its other hard links, not the document's name.
        return Ok(());
    }

    document.location = next;

    if let Some((_, save)) = save
        && document.vacated.iter().any(|vacated| {
            vacated.location == save.location && vacated.successor == Some(save.successor)
        })
        && !is_tracked(txn, save.successor)?
    {
        return hand_over(
            txn,
            document.id,
            node,
            save.successor,
            save.location.clone(),
        );
    }

    // Do not remember a backup name, because the next file with that name may be the backup of an
    // unrelated file.
    let was_backup = document
        .vacated
        .iter()
        .any(|vacated| is_backup_name(&location.1, &vacated.location.1));
    if !was_backup {
        remember_name(&mut document, location);
    }
    store(txn, node, &document)
}

/// Adds `location` to a document's lost names, and forgets the oldest if there are too many.
fn remember_name(document: &mut Document, location: Location) {
    document
        .vacated
        .retain(|vacated| vacated.location != location);
    let vacated = VacatedName {
        location,
        reserved: Default::default(),
        successor: None,
    };
    document.vacated.insert(0, vacated);
    document.vacated.truncate(MAX_VACATED_NAMES);
}

/// Records that node `id` got a name, and gives it the document that had the name if this completes
/// a save.
fn name_taken(
    txn: &mut Txn<'_>,
    id: NodeId,
    location: Location,
    save: Option<&(NodeId, Save)>,
) -> Result<()> {
    if let Some(mut own) = load(txn, id)? {
        // The node is a document itself, so it cannot inherit another one.
        own.location.get_or_insert(location);
        return store(txn, id, &own);
    }

    let Some(&(previous, ref save)) = save else {
        return Ok(());
    };
    let Some(mut document) = load(txn, previous)? else {
        return Ok(());
    };
    let Some(vacated) = document
        .vacated
        .iter_mut()
        .find(|vacated| vacated.location == location)
    else {
        return Ok(());
    };

    // A file from the history is not a new version, and may never have been shared.
    let before = txn.node_before(id)?;
    if before.as_ref().is_some_and(|before| before.nlink == 0) {
        return Ok(());
    }

    // The same goes for a restored copy of another document.
    if before.is_none()
        && let Some(offer) = txn.record(TABLE, &former_key(id))?
        && keys::decode::<HeldDocument>(&offer)?.id != document.id
    {
        return Ok(());
    }

    // A file that an undo moves back to its own earlier name is not a new version either.
    let is_new = before.is_none_or(|before| before.draft);
    if !is_new && has_had_name(txn, &txn.node(id)?, &location)? {
        return Ok(());
    }

    // The document stays with a file that still has it under an ordinary name, such as a hard link.
    let is_given_up = match &document.location {
        Some(own) => *own == location || is_backup_name(&own.1, &location.1),
        None => true,
    };
    if save.is_complete && is_given_up {
        return hand_over(txn, document.id, previous, id, location);
    }
    vacated.successor = Some(id);
    store(txn, previous, &document)
}

/// Returns true if `file` has been moved away from `location` before.
fn has_had_name(txn: &Txn<'_>, file: &Node, (parent, name): &Location) -> Result<bool> {
    let prefix = keys::former_with_name(*parent, name);
    let created = keys::former(*parent, name, file.btime, NodeId(0));
    for (_, bytes) in txn.pairs_after(&prefix, &created, PAGE_SIZE)? {
        let former: FormerName = keys::decode(&bytes)?;
        // A device's commit may hold several saves, the next of which moves this file aside.
        if former.node == file.id && former.moved_at < txn.at {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Gives node `id` its former document back if the node has returned to `location`, and the
/// document's current node is no longer in the tree, or is left with a backup name.
fn take_back(txn: &mut Txn<'_>, id: NodeId, location: Location) -> Result<()> {
    let Some(bytes) = txn.record(TABLE, &former_key(id))? else {
        return Ok(());
    };
    let former: HeldDocument = keys::decode(&bytes)?;
    let has_returned =
        former.locations.contains(&location) && txn.entry(location.0, &location.1)? == Some(id);
    if !has_returned || load(txn, id)?.is_some() {
        return Ok(());
    }

    // A restore or an undo may change the content in the same commit.
    let states = [txn.node_before(id)?, txn.find_node(id)?];
    if !states
        .iter()
        .flatten()
        .any(|state| former.has_content_of(state))
    {
        return Ok(());
    }

    let current = match txn.record(TABLE, &document_key(former.id))? {
        Some(id) => keys::decode_id(&id)?,
        None => former.id,
    };
    let is_set_aside = load(txn, current)?.is_some_and(|document| document.is_set_aside(&location));
    match txn.is_visible(current) {
        Ok(true) if !is_set_aside => Ok(()),
        Ok(_) => hand_over(txn, former.id, current, id, location),
        // The current node is in a folder that is being restored.
        Err(error) if error.kind() == ErrorKind::Unavailable => Ok(()),
        Err(error) => Err(error),
    }
}

/// Lets the file from which node `id` took its document take the document back, if this commit has
/// restored that file's folder. No change reports a file that returns with its folder.
fn give_back(txn: &mut Txn<'_>, id: NodeId) -> Result<()> {
    if let Some(previous) = txn.record(TABLE, &previous_key(id))?
        && let Some(previous) = txn.find_node(keys::decode_id(&previous)?)?
        && let Some(name) = previous.name
        && !txn.was_alive(previous.id)?
        && matches!(txn.is_visible(previous.id), Ok(true))
    {
        return take_back(txn, previous.id, (previous.parent, name));
    }
    Ok(())
}

/// Passes the document `id` from the node `from` to the node `to`, which is at `location`.
fn hand_over(
    txn: &mut Txn<'_>,
    id: NodeId,
    from: NodeId,
    to: NodeId,
    location: Location,
) -> Result<()> {
    if let Some(mut document) = load(txn, from)?
        && let Some(node) = txn.find_node(from)?
    {
        // A node that still has a name is a backup, or is in a deleted folder.
        let has_no_name = document
            .location
            .as_ref()
            .is_none_or(|own| *own == location);
        if has_no_name || document.is_set_aside(&location) {
            document.location = None;
        } else {
            let previous = from.0.to_be_bytes().to_vec();
            txn.set_record(TABLE, &previous_key(to), Some(previous))?;
        }
        let former = HeldDocument::new(document, &node);
        txn.set_record(TABLE, &former_key(from), Some(keys::encode(&former)))?;
    }

    untrack(txn, from)?;
    txn.set_record(TABLE, &document_key(id), Some(to.0.to_be_bytes().to_vec()))?;
    store(
        txn,
        to,
        &Document {
            id,
            location: Some(location),
            vacated: Vec::new(),
        },
    )
}

/// Removes the records of a node that is being purged.
pub(super) fn forget(txn: &mut Txn<'_>, node: NodeId) -> Result<()> {
    for key in [former_key(node), previous_key(node)] {
        if txn.record(TABLE, &key)?.is_some() {
            txn.set_record(TABLE, &key, None)?;
        }
    }
    untrack(txn, node)
}

/// Stops tracking a node. The `d` record that points at the node stays, because a share link would
/// otherwise fall back to the document's first node, which may still exist as a backup.
fn untrack(txn: &mut Txn<'_>, node: NodeId) -> Result<()> {
    if is_tracked(txn, node)? {
        txn.set_record(TABLE, &node_key(node), None)?;
    }
    Ok(())
}

/// Returns true if `node` holds a tracked document.
pub(super) fn is_tracked(txn: &Txn<'_>, node: NodeId) -> Result<bool> {
    Ok(txn.record(TABLE, &node_key(node))?.is_some())
}

fn content_hash(node: &Node) -> [u8; 32] {
    blake3::hash(&keys::encode(&node.content)).into()
}

fn load(txn: &Txn<'_>, node: NodeId) -> Result<Option<Document>> {
    txn.record(TABLE, &node_key(node))?
        .map(|bytes| keys::decode(&bytes))
        .transpose()
}

fn store(txn: &mut Txn<'_>, node: NodeId, document: &Document) -> Result<()> {
    txn.set_record(TABLE, &node_key(node), Some(keys::encode(document)))
}

fn node_key(node: NodeId) -> Vec<u8> {
    [&b"n"[..], &node.0.to_be_bytes()].concat()
}

fn former_key(node: NodeId) -> Vec<u8> {
    [&b"f"[..], &node.0.to_be_bytes()].concat()
}

fn previous_key(node: NodeId) -> Vec<u8> {
    [&b"p"[..], &node.0.to_be_bytes()].concat()
}

fn document_key(document: NodeId) -> Vec<u8> {
    [&b"d"[..], &document.0.to_be_bytes()].concat()
}
