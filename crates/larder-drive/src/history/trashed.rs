//! Presents the entries of a [desktop's trash](crate::desktop_trash) as deleted files. They are
//! there because deleting them was not safe, for example on an offline device.
//!
//! The entries stay in the tree until a user restores or purges them, so changes that a device
//! sends after the move still apply. An entry's [`Deleted`] holds its current location in the
//! trash.

use super::restore::restore_actor;
use crate::desktop_trash::info_location;
use crate::names::{is_trash_name, is_uid};
use crate::{Actor, History};
use larder_core::{DrivePath, Error, Location, Name, Node, NodeId, Result, existing, percent};
use larder_store::catalog::{Deleted, Replace, Unlink};
use larder_store::{DirEntry, Durability, Expect, Op};

/// Maximum number of names to examine in the root, and in `.Trash`, when looking for trashes.
const MAX_TRASHES: usize = 100;
/// Maximum size of a `.trashinfo` file: enough for a percent-encoded path of 4 KiB.
const MAX_RECORD_BYTES: u64 = 16 << 10;

impl History<'_> {
    /// Returns the folders `.Trash-UID/files` and `.Trash/UID/files` at the root, where mounts have
    /// them.
    pub(super) fn trash_folders(&self) -> Result<Vec<NodeId>> {
        let shared_name = Name::new(".Trash")?;
        // The names `.Trash-UID` sort shortly after `.Trash`.
        let mut trashes = self
            .tree
            .list(NodeId::ROOT, Some(&shared_name), MAX_TRASHES)?;
        trashes.retain(|entry| is_trash_name(entry.name.as_bytes()));

        if let Some(shared) =
            existing(self.tree.lookup(NodeId::ROOT, &shared_name))?.filter(Node::is_folder)
        {
            let entries = self.tree.list(shared.id, None, MAX_TRASHES)?;
            trashes.extend(
                entries
                    .into_iter()
                    .filter(|entry| is_uid(entry.name.as_bytes())),
            );
        }

        let mut folders = Vec::new();
        for DirEntry { node, .. } in trashes.iter().filter(|trash| trash.node.is_folder()) {
            let files = existing(self.tree.lookup(node.id, &Name::new("files")?))?;
            if let Some(files) = files
                && files.is_folder()
            {
                folders.push(files.id);
            }
        }
        Ok(folders)
    }

    /// Returns true if `deletion` refers to a current entry of a trash.
    pub(super) fn is_trashed(&self, deletion: &Deleted) -> Result<bool> {
        let is_present = self
            .tree
            .lookup(deletion.parent, &deletion.name)
            .is_ok_and(|node| node.id == deletion.node);
        Ok(is_present && self.trash_folders()?.contains(&deletion.parent))
    }

    /// Returns the path that the desktop recorded for a trash entry. Without a usable record,
    /// returns the entry's name at the root.
    pub(super) fn original_path(&self, trashed: &Deleted) -> Result<DrivePath> {
        let text = self.trash_record(trashed)?.and_then(|(_, record)| {
            // A record is far smaller than a chunk. An unreadable record must not prevent a
            // restore.
            let root = record
                .manifest_root()
                .filter(|root| root.depth == 0 && root.size_bytes <= MAX_RECORD_BYTES)?;
            let [extent] = &root.extents[..] else {
                return None;
            };
            self.contents.chunk(record.id, &extent.id).ok()
        });
        Ok(text
            .and_then(|text| recorded_path(&text))
            .unwrap_or_else(|| vec![trashed.name.clone()].into()))
    }

    /// Moves an entry out of the trash, and returns its new path. Without `to`, the entry returns
    /// to its original folder, or to the root if that folder is gone. Never replaces anything.
    pub(super) fn restore_trashed(
        &self,
        actor: &Actor,
        trashed: &Deleted,
        to: Option<&DrivePath>,
    ) -> Result<DrivePath> {
        let mut path = match to {
            Some(to) => to.clone(),
            None => self.original_path(trashed)?,
        };
        if to.is_none()
            && let Some((folder, name)) = path.split()
            && existing(self.tree.resolve(&folder))?.is_none()
        {
            path = vec![name.clone()].into();
        }

        let to = self.target(&path, to)?;
        if self.tree.lookup(to.0, &to.1).is_ok() {
            return Err(
                Error::exists(format!("{path} already exists")).with_hint("choose another path")
            );
        }

        let rename = Op::Rename {
            from: (trashed.parent, trashed.name.clone()),
            to,
            replace: Replace::Nothing,
        };
        // This restore is a single commit, so it keeps the idempotency key.
        let actor = Actor {
            op_id: actor.op_id,
            ..restore_actor(actor)
        };
        self.remove_from_trash(&actor, trashed, rename)?;
        Ok(path)
    }

    /// Deletes a trash entry. Returns the resulting deletion, unless the file has another hard link
    /// or is not in the history.
    pub(super) fn delete_trashed(
        &self,
        actor: &Actor,
        trashed: &Deleted,
    ) -> Result<Option<Deleted>> {
        let unlink = Op::Unlink {
            parent: trashed.parent,
            name: trashed.name.clone(),
            mode: Unlink::Tree,
        };
        self.remove_from_trash(actor, trashed, unlink)?;
        existing(self.find_deletion(trashed.node))
    }

    /// Commits `removal`, and deletes the desktop's record of the entry with it.
    fn remove_from_trash(&self, actor: &Actor, trashed: &Deleted, removal: Op) -> Result<()> {
        let expect = vec![Expect::Name(
            trashed.parent,
            trashed.name.clone(),
            Some(trashed.node),
        )];
        let mut ops = vec![removal];
        if let Some(((parent, name), _)) = self.trash_record(trashed)? {
            ops.push(Op::Unlink {
                parent,
                name,
                mode: Unlink::File,
            });
        }
        self.commits
            .commit(actor, expect, ops, Durability::Power)
            .map(drop)
    }

    /// Returns the `.trashinfo` file of a trash entry.
    fn trash_record(&self, trashed: &Deleted) -> Result<Option<(Location, Node)>> {
        let Some(at) = info_location(self.catalog(), &(trashed.parent, trashed.name.clone()))?
        else {
            return Ok(None);
        };
        Ok(existing(self.tree.lookup(at.0, &at.1))?
            .filter(Node::is_file)
            .map(|record| (at, record)))
    }
}

/// Returns the `Path` of a `.trashinfo` file. An absolute path is unusable, because the mount point
/// is unknown.
fn recorded_path(text: &[u8]) -> Option<DrivePath> {
    let encoded = text
        .split(|byte| *byte == b'\n')
        .find_map(|line| line.strip_prefix(b"Path="))?;
    let path = percent::decoded(encoded)
        .ok()
        .filter(|path| !path.is_empty() && !path.starts_with(b"/"))?;
    DrivePath::parse(path).ok()
}
