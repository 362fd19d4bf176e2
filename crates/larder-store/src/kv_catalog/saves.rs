//! Recognizes saves, and records them for share links, favorites and the history.
//!
//! Most editors save by replacing a file with a new node. A file is *saved over* if the same author
//! gives its name to another file within a minute, and the old file is deleted or left with a
//! backup name. For example, `mv a b; touch a` is not a save, but becomes one if `rm b` follows.
//!
//! | key in [`RawTable::Saves`] | value |
//! |---|---|
//! | `b` | the time at which the records begin |
//! | `n` node:8 | a [`Save`] for each name that the node has passed on, newest first |
//! | `v` parent:8 name | `Vacancy` |
//!
//! See `docs/decisions/0705-links-follow-documents.md`.

use super::keys;
use super::txn::{DeviceTime, Txn};
use crate::catalog::{Author, Catalog, CatalogChange, Op, RawTable, is_backup_name};
use larder_core::{ErrorKind, Location, NameTiming, Node, NodeId, Result, SECOND_NS, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, HashSet};

/// The longest time between the steps of one save.
const SAVE_WINDOW_NS: i64 = 60 * SECOND_NS;
/// How far the time of a step may lie before the previous step, because commits can overtake each
/// other. Beyond that, a clock was set back, so any length of time may have passed.
const REORDERING_NS: i64 = 5 * SECOND_NS;
/// The maximum number of names of one file that are followed or remembered.
const MAX_NAMES: usize = 8;
/// The maximum number of changes that a rename or an exchange reports after its first one.
const MAX_RENAME_CHANGES: usize = 3;
/// A commit with this many changes checks whole folders for vacant names first.
const MANY_CHANGES: usize = 64;
const TABLE: RawTable = RawTable::Saves;
const BEGIN_KEY: &[u8] = b"b";

/// The replacement of a file by its next version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Save {
    /// The name that the old file passed on.
    pub location: Location,
    /// The file that took the name.
    pub successor: NodeId,
    /// Another name of the old file that the save removed, such as the editor's backup.
    pub removed_backup: Option<Location>,
    /// False while the old file has an ordinary new name, so that it may just have been renamed.
    pub(super) is_complete: bool,
    began: Action,
}

/// Who changed a name, and when. On an offline device, the time is long before the commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Action {
    author: Option<Author>,
    at: Timestamp,
}

impl Action {
    fn continues(&self, earlier: &Self) -> bool {
        self.author == earlier.author && is_soon_after(earlier.at, self.at)
    }
}

/// A name that a file has lost, and that no file has taken since.
#[derive(Serialize, Deserialize)]
struct Vacancy {
    node: NodeId,
    /// `None` if the change cannot be a step of a save.
    action: Option<Action>,
    moved_to: Option<Location>,
}

/// The saves that a commit has begun or completed, with their old files, by index of the change.
pub(super) type SavesByChange = BTreeMap<usize, (NodeId, Save)>;

/// Returns the saves that have replaced `node`, newest first. A file can have several, because it
/// can have several names.
pub fn of(catalog: &dyn Catalog, node: NodeId) -> Result<Vec<Save>> {
    let record = catalog.record(TABLE, &node_key(node));
    let mut saves: Vec<Save> = decode_intact(record)?.unwrap_or_default();
    saves.retain(|save| save.is_complete);
    Ok(saves)
}

/// Returns the file that took the name `at` from `node` in a save.
pub fn successor(catalog: &dyn Catalog, node: NodeId, at: &Location) -> Result<Option<NodeId>> {
    let saves = of(catalog, node)?;
    let save = saves.iter().find(|save| save.location == *at);
    Ok(save.map(|save| save.successor))
}

/// Returns when the name `at` was lost, if the next file that takes it can still be a save.
pub fn vacated_at(catalog: &dyn Catalog, (parent, name): &Location) -> Result<Option<Timestamp>> {
    let key = [b"v", &parent.0.to_be_bytes()[..], name.as_bytes()].concat();
    let vacancy: Option<Vacancy> = decode_intact(catalog.record(TABLE, &key))?;
    Ok(vacancy.and_then(|vacancy| Some(vacancy.action?.at)))
}

/// Returns when the saves began that deleting `node` could complete.
pub fn unfinished_since(catalog: &dyn Catalog, node: NodeId) -> Result<Vec<Timestamp>> {
    let record = catalog.record(TABLE, &node_key(node));
    let saves: Vec<Save> = decode_intact(record)?.unwrap_or_default();
    let unfinished = saves.iter().filter(|save| !save.is_complete);
    Ok(unfinished.map(|save| save.began.at).collect())
}

/// Returns false if a name that was lost at `time` was lost before the drive recorded saves.
pub fn were_recorded_at(catalog: &dyn Catalog, time: Timestamp) -> Result<bool> {
    let begin: Option<Timestamp> = decode_intact(catalog.record(TABLE, BEGIN_KEY))?;
    Ok(begin.is_some_and(|begin| begin <= time))
}

/// Returns the operation that lets the records begin at `time`, instead of with the first commit
/// that removes a name.
pub fn begin_op(time: Timestamp) -> Op {
    Op::SetRecord {
        table: TABLE,
        key: BEGIN_KEY.to_vec(),
        value: Some(keys::encode(&time)),
    }
}

/// Returns true if a change at the time `next` can continue a save that began at `first`.
pub fn is_soon_after(first: Timestamp, next: Timestamp) -> bool {
    (-REORDERING_NS..=SAVE_WINDOW_NS).contains(&next.0.saturating_sub(first.0))
}

/// Returns the deleted file that would be saved over if another file took the name `at` now.
pub fn deleted_predecessor(txn: &Txn<'_>, at: &Location) -> Result<Option<NodeId>> {
    let now = Action {
        author: txn.author.clone(),
        at: txn.at,
    };
    Ok(match load_vacancy(txn, at)? {
        Some(Vacancy {
            node,
            action: Some(began),
            moved_to: None,
        }) if now.continues(&began) => Some(node),
        _ => None,
    })
}

/// Records the saves among the changes of a commit.
pub(super) fn recognize(txn: &mut Txn<'_>) -> Result<SavesByChange> {
    if only_takes_unused_names(txn) {
        return Ok(SavesByChange::new());
    }

    let changes = std::mem::take(&mut txn.committed.changes);
    let mut saves = SavesByChange::new();
    let mut has_lost_name = false;
    for (index, change) in changes.iter().enumerate() {
        let (CatalogChange::Linked { parent, name, node }
        | CatalogChange::Unlinked { parent, name, node }) = change
        else {
            continue;
        };
        let file = match decode_intact::<Node>(txn.read(&keys::node(*node)))? {
            Some(node) if node.is_file() => node,
            _ => continue,
        };

        let location = (*parent, name.clone());
        let is_linked = matches!(change, CatalogChange::Linked { .. });
        // Skip a draft for now, because publishing it reports another `Linked` change.
        if file.draft {
            if is_linked && action(txn, file.id, index).is_none() {
                txn.write(vacancy_key(&location), None);
            }
            continue;
        }

        let save = if is_linked {
            name_taken(txn, &file, location, &changes, index)?
        } else {
            has_lost_name = true;
            name_lost(txn, file.id, location, &changes, index)?
        };
        if let Some(save) = save {
            saves.insert(index, save);
        }
    }

    if has_lost_name && decode_intact::<Timestamp>(txn.record(TABLE, BEGIN_KEY))?.is_none() {
        txn.set_record(TABLE, BEGIN_KEY, Some(keys::encode(&txn.at)))?;
    }
    txn.committed.changes = changes;
    Ok(saves)
}

/// Returns true for a large commit that only adds to folders without vacant names. This spares a
/// recursive copy a lookup for each file.
fn only_takes_unused_names(txn: &Txn<'_>) -> bool {
    if txn.committed.changes.len() < MANY_CHANGES {
        return false;
    }

    let mut folders = HashSet::new();
    for change in &txn.committed.changes {
        match change {
            CatalogChange::Unlinked { .. } => return false,
            CatalogChange::Linked { parent, .. } => {
                folders.insert(*parent);
            }
            _ => {}
        }
    }

    // After an error, the lookups of single names decide whether it matters.
    folders.difference(&txn.new_folders).all(|folder| {
        let prefix = vacancies_key(*folder);
        txn.pairs_after(&prefix, &prefix, 1)
            .is_ok_and(|vacancies| vacancies.is_empty())
    })
}

/// Records that `node` lost a name in `changes[index]`. Returns the save that this completes.
fn name_lost(
    txn: &mut Txn<'_>,
    node: NodeId,
    location: Location,
    changes: &[CatalogChange],
    index: usize,
) -> Result<Option<(NodeId, Save)>> {
    let later_changes = &changes[index + 1..];
    let vacancy = Vacancy {
        node,
        action: action(txn, node, index),
        moved_to: new_name(node, later_changes),
    };
    txn.write(vacancy_key(&location), Some(keys::encode(&vacancy)));

    // If an earlier save took this name away, the file has returned since, which undid that save.
    let stored = load(txn, node)?;
    let mut saves = stored.clone();
    saves.retain(|save| {
        save.location != location && save.removed_backup.as_ref() != Some(&location)
    });

    let mut completed = None;
    if let Some((_, new_name)) = &vacancy.moved_to {
        // A backup that gets an ordinary name is a file of its own again.
        saves.retain(|save| {
            let (_, original) = &save.location;
            !is_backup_name(&location.1, original) || is_backup_name(new_name, original)
        });
    } else if let Some(action) = &vacancy.action {
        // An editor may move the old file to any name, write the new file, and delete the old file.
        for save in &mut saves {
            if action.continues(&save.began)
                && holder(txn, &save.location, later_changes)? == Some(save.successor)
            {
                save.is_complete = true;
                save.removed_backup = Some(location);
                completed = Some((node, save.clone()));
                break;
            }
        }
    }

    if saves != stored {
        store(txn, node, &saves);
    }
    Ok(completed)
}

/// Records that `file` got a name in `changes[index]`. Returns the save that this may belong to.
fn name_taken(
    txn: &mut Txn<'_>,
    file: &Node,
    location: Location,
    changes: &[CatalogChange],
    index: usize,
) -> Result<Option<(NodeId, Save)>> {
    let Some(vacancy) = load_vacancy(txn, &location)? else {
        return Ok(None);
    };
    txn.write(vacancy_key(&location), None);

    let old = vacancy.node;
    let (Some(began), Some(action)) = (vacancy.action, action(txn, file.id, index)) else {
        return Ok(None);
    };
    // A new file took the name when it was created, however long it then took to write and upload.
    let is_in_time = is_soon_after(began.at, action.at)
        || (is_soon_after(began.at, file.btime) && is_first_name(txn, file.id, changes, index)?);
    if old == file.id || !is_in_time || action.author != began.author {
        return Ok(None);
    }

    // Find out what has become of the old file. All steps of a save have the same author.
    let mut old_location = vacancy.moved_to;
    let mut removed_backup = None;
    for _ in 0..MAX_NAMES {
        let Some(aside) = &old_location else { break };
        let Some(next) = load_vacancy(txn, aside)?.filter(|next| next.node == old) else {
            break;
        };
        if next.action.is_none_or(|next| next.author != began.author) {
            return Ok(None);
        }
        if next.moved_to.is_none() {
            removed_backup = Some(aside.clone());
        }
        old_location = next.moved_to;
    }

    let save = Save {
        is_complete: old_location.is_none_or(|(_, name)| is_backup_name(&name, &location.1)),
        location,
        successor: file.id,
        removed_backup,
        began,
    };
    let mut saves = load(txn, old)?;
    saves.insert(0, save.clone());
    saves.truncate(MAX_NAMES);
    store(txn, old, &saves);
    Ok(Some((old, save)))
}

/// Returns true if `changes[index]` gives a new file the name under which it was created.
fn is_first_name(
    txn: &Txn<'_>,
    file: NodeId,
    changes: &[CatalogChange],
    index: usize,
) -> Result<bool> {
    // A device merges the rename of an unsent file into its creation, and then states the time.
    let was_renamed = matches!(device_time(txn, file, index), Some(DeviceTime::Stated(_)));
    if was_renamed || txn.node_before(file)?.is_some_and(|before| !before.draft) {
        return Ok(false);
    }
    Ok(!changes[..index]
        .iter()
        .any(|change| matches!(change, CatalogChange::Linked { node, .. } if *node == file)))
}

/// Returns the name to which `file` has moved, if it lost a name just before `later_changes`.
pub(super) fn new_name(file: NodeId, later_changes: &[CatalogChange]) -> Option<Location> {
    let mut next_changes = later_changes.iter().take(MAX_RENAME_CHANGES);
    next_changes.find_map(|change| match change {
        CatalogChange::Linked { parent, name, node } if *node == file => {
            Some((*parent, name.clone()))
        }
        _ => None,
    })
}

/// Returns the node that had the name `at` before `later_changes`.
fn holder(txn: &Txn<'_>, at: &Location, later_changes: &[CatalogChange]) -> Result<Option<NodeId>> {
    for change in later_changes {
        match change {
            CatalogChange::Unlinked { parent, name, node } if (*parent, name) == (at.0, &at.1) => {
                return Ok(Some(*node));
            }
            CatalogChange::Linked { parent, name, .. } if (*parent, name) == (at.0, &at.1) => {
                return Ok(None);
            }
            _ => {}
        }
    }
    txn.entry(at.0, &at.1)
}

/// Describes the commit's change number `index`, unless it cannot be a step of a save.
fn action(txn: &Txn<'_>, node: NodeId, index: usize) -> Option<Action> {
    if txn.is_earlier_deletion(index) {
        return None;
    }
    let at = match device_time(txn, node, index) {
        Some(DeviceTime::Stated(NameTiming::NotASave)) => return None,
        Some(DeviceTime::Stated(NameTiming::At(at)) | DeviceTime::Ctime(at)) => at,
        None => txn.at,
    };
    let author = txn.author.clone();
    Some(Action { author, at })
}

fn device_time(txn: &Txn<'_>, node: NodeId, index: usize) -> Option<DeviceTime> {
    let mut times = txn.device_times.range((node, 0)..=(node, index));
    times.next_back().map(|(_, time)| *time)
}

/// Removes the records of a deleted node that is being restored or purged.
pub(super) fn forget(txn: &mut Txn<'_>, node: &Node) -> Result<()> {
    if !load(txn, node.id)?.is_empty() {
        store(txn, node.id, &[]);
    }
    match &node.name {
        Some(name) => forget_vacancy(txn, node.id, &(node.parent, name.clone())),
        None => Ok(()),
    }
}

/// Forgets that `node` has lost the name `at`.
pub(super) fn forget_vacancy(txn: &mut Txn<'_>, node: NodeId, at: &Location) -> Result<()> {
    if load_vacancy(txn, at)?.is_some_and(|vacancy| vacancy.node == node) {
        txn.write(vacancy_key(at), None);
    }
    Ok(())
}

fn load_vacancy(txn: &Txn<'_>, at: &Location) -> Result<Option<Vacancy>> {
    decode_intact(txn.read(&vacancy_key(at)))
}

fn load(txn: &Txn<'_>, node: NodeId) -> Result<Vec<Save>> {
    Ok(decode_intact(txn.read(&saves_key(node)))?.unwrap_or_default())
}

fn store(txn: &mut Txn<'_>, node: NodeId, saves: &[Save]) {
    let value = (!saves.is_empty()).then(|| keys::encode(&saves));
    txn.write(saves_key(node), value);
}

/// Decodes a record. A damaged record counts as missing, so that it cannot block its file.
fn decode_intact<T: DeserializeOwned>(record: Result<Option<Vec<u8>>>) -> Result<Option<T>> {
    match record {
        Err(error) if error.kind() == ErrorKind::Corrupt => Ok(None),
        record => Ok(record?.and_then(|bytes| keys::decode(&bytes).ok())),
    }
}

fn node_key(node: NodeId) -> Vec<u8> {
    [&b"n"[..], &node.0.to_be_bytes()].concat()
}

/// Returns the full index key for [`node_key`].
fn saves_key(node: NodeId) -> Vec<u8> {
    keys::record_with_id(TABLE, b'n', node, b"")
}

/// Returns a full index key, because a name can be too long for [`Txn::set_record`].
fn vacancy_key((parent, name): &Location) -> Vec<u8> {
    keys::record_with_id(TABLE, b'v', *parent, name.as_bytes())
}

fn vacancies_key(folder: NodeId) -> Vec<u8> {
    keys::record_with_id(TABLE, b'v', folder, b"")
}
