//! The desktop's trash: a local view of what a user has deleted with a file manager.
//!
//! [`Mount::trash`](crate::Mount::trash) makes ordinary deletions, and stores a record of each
//! deleted node. Records are never synced, so nobody else can put anything into a trash. An *item*
//! is one such node, and an *entry* is an item that the user selected.
//!
//! See `docs/decisions/0706-desktop-trash.md`.

pub mod old_folders;

use crate::acl::{self, Acl};
use crate::{Drive, Placements, is_purged};
use larder_core::name::MAX_PATH_DEPTH;
use larder_core::{
    DrivePath, Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, existing,
};
use larder_device_proto::RulesRecord;
use larder_store::catalog::{
    MAX_RECORD_OPS, NewNode, NewRecord, RecordCursor, RecordRange, RecordScan, RecordTable,
    VersionedRecord, entries, paginate,
};
use larder_store::kv_catalog::{decode, encode};
use larder_store::{Catalog, Commit, DirEntry, Durability, Op};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, LazyLock};

/// The index of the records that hold unsent content.
const UNSENT_INDEX: u8 = 0;
/// The number of records to read at once. Pages are small, because the first item of a folder
/// usually shows that the folder is still in the trash.
const PAGE_SIZE: usize = 32;
/// Maximum number of items that [`Trash::items`] returns, which one commit can delete.
const MAX_DESCRIBED_ITEMS: usize = 100_000;

/// Identifies an item within its project.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ItemId {
    /// The number of the item's folder, or `None` for an entry.
    pub(crate) folder: Option<u32>,
    /// The local user whose trash has the item.
    pub(crate) uid: u32,
    /// When the entry was trashed. No two entries of a user have the same time.
    pub trashed_at: Timestamp,
    /// The item's number within its entry.
    pub(crate) number: u32,
}

impl ItemId {
    /// Returns the key of the record. Any leading fields encode to a prefix of the key.
    fn key(&self) -> Vec<u8> {
        encode(self)
    }

    pub(crate) fn is_stored(&self, catalog: &dyn Catalog) -> Result<bool> {
        let record = catalog.versioned_record(RecordTable::Trash, &self.key())?;
        Ok(record.is_some())
    }

    pub(crate) fn remove_op(&self) -> Op {
        Op::Remove {
            table: RecordTable::Trash,
            key: self.key(),
        }
    }
}

/// A file or folder in a trash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashItem {
    /// The item's identity.
    pub id: ItemId,
    /// The name that was deleted.
    pub location: Location,
    /// The node as it was before the deletion. Its mode grants no more than its ACL did.
    pub node: Node,
    /// True if the file or its journal had unsent changes, so the trash may have their only copy.
    pub is_unsent: bool,
}

impl TrashItem {
    /// Describes `node`, which has no unsent changes and is about to lose the name `location`.
    pub(crate) fn new(
        catalog: &dyn Catalog,
        id: ItemId,
        location: Location,
        mut node: Node,
    ) -> Result<Self> {
        if let Some(acl) = existing(catalog.xattr(node.id, acl::ACCESS))? {
            node.mode = Acl::decode(&acl)?.mode_for_copy(node.mode);
        }
        Ok(Self {
            id,
            location,
            node,
            is_unsent: false,
        })
    }

    /// Returns a new node with the item's content and attributes.
    pub fn new_node(&self, id: NodeId) -> NewNode {
        NewNode {
            id,
            kind: self.node.kind,
            mode: self.node.mode,
            uid: self.node.uid,
            gid: self.node.gid,
            content: self.node.content.clone(),
            mtime: Some(self.node.mtime),
            draft: false,
        }
    }

    /// Returns the contents of the entry's `.trashinfo` file. Source: the FreeDesktop.org Trash
    /// specification.
    pub fn trash_info(&self, encoded_path: &[u8]) -> Vec<u8> {
        let time = jiff::Timestamp::from_second(self.id.trashed_at.secs()).unwrap_or_default();
        let local_time = time
            .to_zoned_datetime(jiff::tz::TimeZone::system())
            .datetime();
        let date = format!("\nDeletionDate={local_time}\n");
        [b"[Trash Info]\nPath=", encoded_path, date.as_bytes()].concat()
    }

    /// Returns the operation that stores the record, which protects unsent content from eviction.
    pub fn put_op(&self) -> Op {
        let mut record = NewRecord {
            table: RecordTable::Trash,
            key: self.id.key(),
            value: encode(self),
            indexes: Vec::new(),
            expires: None,
            manifest_root: None,
            feed_project: None,
        };
        if self.is_unsent {
            record.indexes.push((UNSENT_INDEX, self.id.key()));
            record.manifest_root = self.node.manifest_root().cloned();
        }
        Op::Put(Box::new(record))
    }

    pub(crate) fn had_other_links(&self) -> bool {
        !self.node.is_folder() && self.node.nlink > 1
    }
}

/// The trashes that this machine has for one project. All methods can fail with catalog errors,
/// and none of them waits for a server.
pub struct Trash<'a> {
    drive: &'a Drive,
    expired_before: Option<Timestamp>,
}

impl<'a> Trash<'a> {
    /// Returns the trashes of `drive`.
    pub fn of(drive: &'a Drive) -> Self {
        let retention = drive.retention();
        Self {
            drive,
            expired_before: retention.expiry_cutoff(retention.history_ns()),
        }
    }

    /// Returns the entries of the local user `uid`.
    pub fn entries(&self, uid: u32) -> Result<Vec<TrashItem>> {
        self.present(self.stored(encode(&(None::<u32>, uid))))
    }

    /// Returns true if no user has an entry.
    pub fn is_empty(&self) -> bool {
        self.stored(Vec::new()).next().is_none()
    }

    /// Returns the items in a trashed folder.
    pub fn children(&self, folder: &TrashItem) -> Result<Vec<TrashItem>> {
        self.present(self.stored_in(folder.id))
    }

    /// Describes `node` and everything in it as a new entry of the local user `uid`, which was
    /// deleted from `location`. Each folder comes before its contents. Stores nothing.
    ///
    /// # Errors
    /// `TooLarge` for more than 100,000 items.
    pub fn items(
        &self,
        uid: u32,
        trashed_at: Timestamp,
        location: Location,
        node: Node,
    ) -> Result<Vec<TrashItem>> {
        let catalog = self.drive.catalog();
        let mut top = ItemId {
            folder: None,
            uid,
            trashed_at,
            number: 0,
        };
        while top.is_stored(catalog)? {
            top.trashed_at.0 += 1;
        }

        let mut items = vec![TrashItem::new(catalog, top, location, node)?];
        let mut next = 0;
        while let Some(item) = items.get(next) {
            next += 1;
            if !item.node.is_folder() {
                continue;
            }

            let (folder, parent) = (Some(item.id.number), item.node.id);
            for child in entries(catalog, parent) {
                if items.len() == MAX_DESCRIBED_ITEMS {
                    let message = "the folder has too many files for the trash";
                    return Err(Error::new(ErrorKind::TooLarge, message));
                }
                let DirEntry { name, node } = child?;
                let id = ItemId {
                    folder,
                    number: items.len() as u32,
                    ..top
                };
                items.push(TrashItem::new(catalog, id, (parent, name), node)?);
            }
        }
        Ok(items)
    }

    /// Drops an item and everything in it. The project's history is not affected.
    pub fn remove(&self, item: &TrashItem) -> Result<()> {
        let mut ids = vec![item.id];
        let mut folders = vec![item.id];
        while let Some(folder) = folders.pop() {
            for child in self.stored_in(folder) {
                let child = child?;
                ids.push(child.id);
                if child.node.is_folder() {
                    folders.push(child.id);
                }
            }
        }

        // Folders go after their contents, so that a crash leaves no unreachable records.
        for batch in ids.rchunks(MAX_RECORD_OPS) {
            let ops = batch.iter().map(ItemId::remove_op).collect();
            let commit = Commit::new(self.drive.now(), ops, Durability::Process);
            self.drive.catalog().commit(commit)?;
        }
        Ok(())
    }

    /// Drops the records of the entries that have expired, or were restored or purged elsewhere.
    pub fn prune(&self) -> Result<()> {
        // A folder that is being trashed is still in the tree, like one that was restored.
        let Some(_guard) = self.drive.commits().trash_lock.try_lock() else {
            return Ok(());
        };
        for entry in self.stored(encode(&None::<u32>)) {
            let entry = entry?;
            if !self.contains(&entry)? && !old_folders::is_waiting(self.drive, entry.node.id)? {
                self.remove(&entry)?;
            }
        }
        Ok(())
    }

    /// Returns the path to which a file manager should restore `entry`: in its folder, wherever
    /// that is now, or else in the project's root. The path never leads through a symlink, with
    /// which another member could direct the restore out of the mount.
    pub fn return_path(&self, entry: &TrashItem) -> Result<DrivePath> {
        let catalog = self.drive.catalog();
        let (mut id, name) = entry.location.clone();
        let in_root = DrivePath::from(vec![name.clone()]);

        let mut folders: Vec<Name> = Vec::new();
        while id != NodeId::ROOT {
            let folder = existing(catalog.node(id))?;
            match folder.map(|folder| (folder.parent, folder.name)) {
                Some((parent, Some(name))) if folders.len() < MAX_PATH_DEPTH => {
                    folders.push(name);
                    id = parent;
                }
                _ => return Ok(in_root),
            }
        }
        folders.reverse();

        // Something else may have taken the name of a deleted folder.
        for name in &folders {
            match existing(catalog.lookup_local(id, name))? {
                Some(node) if node.is_folder() => id = node.id,
                Some(_) => return Ok(in_root),
                None => break,
            }
        }
        Ok(DrivePath::from(folders).join(name))
    }

    /// Fails with `NotFound` if `item` has left the trash since it was listed.
    pub fn check_present(&self, item: &TrashItem) -> Result<()> {
        if item.id.is_stored(self.drive.catalog())? && self.contains(item)? {
            return Ok(());
        }
        let (_, name) = &item.location;
        Err(Error::not_found(format!(
            "{name} is no longer in the trash"
        )))
    }

    /// Returns true if `item`, or anything in it, can be restored.
    fn contains(&self, item: &TrashItem) -> Result<bool> {
        if self.is_restorable(item)? {
            return Ok(true);
        }

        let mut folders = vec![item.id];
        while let Some(folder) = folders.pop() {
            for child in self.stored_in(folder) {
                let child = child?;
                if self.is_restorable(&child)? {
                    return Ok(true);
                }
                if child.node.is_folder() {
                    folders.push(child.id);
                }
            }
        }
        Ok(false)
    }

    fn is_restorable(&self, item: &TrashItem) -> Result<bool> {
        let catalog = self.drive.catalog();
        let is_expired = self
            .expired_before
            .is_some_and(|cutoff| item.id.trashed_at < cutoff);
        if is_expired && !item.is_unsent {
            return Ok(false);
        }

        if let Some(outbox) = catalog.outbox()
            && outbox.was_purged_on_server(item.node.id)?
            && !item.is_unsent
        {
            return Ok(false);
        }

        // A device's own history says nothing about what its server still has.
        let Some(node) = existing(catalog.node(item.node.id))? else {
            return Ok(self.drive.commits().is_device());
        };
        if node.content != item.node.content || is_purged(catalog, &node)? {
            return Ok(item.is_unsent);
        }

        let (parent, name) = match node.name {
            _ if node.nlink == 0 => return Ok(true),
            Some(name) if !item.had_other_links() => (node.parent, name),
            _ => item.location.clone(),
        };
        let occupant = existing(catalog.lookup_local(parent, &name))?;
        Ok(occupant.is_none_or(|occupant| occupant.id != node.id))
    }

    fn present(&self, stored: impl Iterator<Item = Result<TrashItem>>) -> Result<Vec<TrashItem>> {
        let mut items = Vec::new();
        for item in stored {
            let item = item?;
            if self.contains(&item)? {
                items.push(item);
            }
        }
        Ok(items)
    }

    fn stored_in(&self, id: ItemId) -> impl Iterator<Item = Result<TrashItem>> {
        self.stored(encode(&(Some(id.number), id.uid, id.trashed_at)))
    }

    fn stored(&self, prefix: Vec<u8>) -> impl Iterator<Item = Result<TrashItem>> {
        scan(self.drive.catalog(), None, RecordRange::StartsWith(prefix))
    }
}

/// Iterates over the items of all users, including those that can no longer be restored.
pub fn all_items(catalog: &dyn Catalog) -> impl Iterator<Item = Result<TrashItem>> {
    scan(catalog, None, RecordRange::All)
}

/// Iterates over the items of all users that hold unsent content.
pub fn unsent_items(catalog: &dyn Catalog) -> impl Iterator<Item = Result<TrashItem>> {
    scan(catalog, Some(UNSENT_INDEX), RecordRange::All)
}

fn scan(
    catalog: &dyn Catalog,
    index: Option<u8>,
    range: RecordRange,
) -> impl Iterator<Item = Result<TrashItem>> {
    let scan = RecordScan {
        table: RecordTable::Trash,
        index,
        range,
    };
    paginate(move |last: Option<&(RecordCursor, VersionedRecord)>| {
        catalog.versioned_records_page(&scan, last.map(|(cursor, _)| cursor), PAGE_SIZE)
    })
    .map(|found| decode(&found?.1.value))
}

/// Returns a view of `drive` without any trash folder, for a single request. Such folders come
/// with the copy of a whole disk or of a synced folder, and hold files that their owner believes to
/// be deleted.
pub fn hide_in(drive: &Drive) -> Arc<Drive> {
    static RULES: LazyLock<Arc<Placements>> = LazyLock::new(|| {
        // The brackets make these patterns wildcards, which match at any depth.
        let text = "exclude .Tras[h]\nexclude .Trashe[s]\nexclude .Trash-[0-9]*\n\
                    exclude .larder-tras[h]\n"
            .to_owned();
        Arc::new(Placements::fixed(RulesRecord {
            text,
            ..RulesRecord::default()
        }))
    });
    drive.filtered_for_request(RULES.clone())
}
