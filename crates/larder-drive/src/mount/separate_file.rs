//! Publishes writes to replaced content as a separate file next to the original. That is a
//! conflict copy on a device, and `NAME (kept N)` on a server.
//!
//! If another device replaces a file that is open for writing in this mount, the writers continue
//! with the old content. Their changes are never lost, and never overwrite the new content.
//!
//! Committing to the original would make its path show the old content until the server responded,
//! and every fsync would leave another conflict copy.

use super::table::OpenFileTable;
use super::working_file::WorkingFile;
use crate::conflict::{Conflict, ConflictKind, copy_name};
use crate::{acl, git};
use larder_core::name::MAX_NAME_BYTES;
use larder_core::{
    Error, ErrorKind, ManifestRoot, Name, Node, NodeContent, NodeId, NodeKind, Result, Timestamp,
    existing,
};
use larder_store::catalog::{NewNode, RawTable, records};
use larder_store::{CatalogChange, Committed, Durability, Expect, Op};
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// Maximum number of numbered names to try.
pub(super) const MAX_NUMBERED_NAMES: u32 = 1000;
/// The label in the name of an intact separate file.
const KEPT_LABEL: &str = "kept";
/// The permission bits of a mode.
const PERMISSIONS: u16 = 0o777;
/// Maximum number of attempts at a commit if the separate file keeps changing.
const MAX_ATTEMPTS: u32 = 100;

/// Changes made to content that has been replaced.
pub(super) struct ReplacedEdit<'a> {
    /// The committed version that the changes are based on.
    pub base: &'a ManifestRoot,
    pub root: &'a ManifestRoot,
    pub mtime: Timestamp,
}

/// A separate file that was created for some content.
pub(super) struct SeparateFile {
    pub id: NodeId,
    pub name: Name,
    committed: Committed,
}

/// Lets open files continue in the conflict copies that have taken their names in `changes`.
///
/// For example, a program has a file open that this device has restored, while someone else has
/// restored it into a public folder. The node moves there, but the program's writes must not.
pub(super) fn follow_copies(table: &OpenFileTable, changes: &[CatalogChange]) {
    let mut vacated = HashMap::new();
    for change in changes {
        match change {
            CatalogChange::Unlinked { parent, name, node } => {
                if let Some(file) = table.find(*node) {
                    vacated.insert((parent, name), file);
                }
            }
            CatalogChange::Linked { parent, name, node } => {
                if let Some(file) = vacated.remove(&(parent, name))
                    && file.has_unsent_copy(*node).unwrap_or(false)
                {
                    *file.separate_file.lock() = Some(*node);
                    file.replaced.store(true, Ordering::Release);
                }
            }
            _ => {}
        }
    }
}

impl WorkingFile {
    /// Returns true if `copy` is a conflict copy of this file that the server does not have yet.
    fn has_unsent_copy(&self, copy: NodeId) -> Result<bool> {
        let drive = &self.shared.drive;
        let key = copy.0.to_be_bytes();
        let Some(record) = drive.catalog().record(RawTable::Conflicts, &key)? else {
            return Ok(false);
        };
        Ok(Conflict::decode(&record)?.theirs() == Some(self.id) && drive.is_unsent(copy)?)
    }

    /// Returns the node that changes are committed to, or `None` if the next commit has to create a
    /// separate file.
    pub(super) fn commit_target(&self) -> Option<NodeId> {
        if self.replaced.load(Ordering::Acquire) {
            *self.separate_file.lock()
        } else {
            Some(self.id)
        }
    }

    /// Returns true if changes must go to a separate file, because another frontend replaced the
    /// open content or the file was purged. A device may purge a file that was opened after the
    /// server removed its folder.
    pub(super) fn is_separate(&self) -> Result<bool> {
        if !self.replaced.load(Ordering::Acquire) && self.was_purged() {
            let is_gone = existing(self.shared.drive.catalog().node(self.id))?.is_none();
            if is_gone {
                self.replaced.store(true, Ordering::Release);
            }
        }
        Ok(self.replaced.load(Ordering::Acquire))
    }

    /// Assuming that the file is missing from the catalog, returns true if a purge is the reason. A
    /// missing draft always counts as unlinked: that deletes it outright, and can happen before its
    /// creator has opened it, in which case `unlinked_locally` is not set.
    pub(super) fn was_purged(&self) -> bool {
        !self.unlinked_locally.load(Ordering::Acquire) && !self.live.lock().was_draft()
    }

    /// Returns the node whose id must be used to request this file's chunks from the server.
    pub(super) fn source_node(&self) -> NodeId {
        let copy = *self.separate_file.lock();
        // Until the server has the separate file, missing content is in the history of the original
        // one.
        let is_uploaded = |copy: &NodeId| {
            self.shared
                .drive
                .is_unsent(*copy)
                .is_ok_and(|is_unsent| !is_unsent)
        };
        copy.filter(is_uploaded).unwrap_or(self.id)
    }

    /// Calls `read` with the node from which the server can serve this file's content. On failure,
    /// tries the other candidate (the original or the separate file).
    pub(super) fn with_source_node<T>(&self, read: impl Fn(NodeId) -> Result<T>) -> Result<T> {
        let first = self.source_node();
        let other = if first == self.id {
            *self.separate_file.lock()
        } else {
            Some(self.id)
        };
        match (read(first), other) {
            // The server may have an older version of the separate file, because it is written
            // repeatedly.
            (Err(error), Some(other)) if !affects_both(error.kind()) => read(other),
            (result, _) => result,
        }
    }

    /// Publishes changes to replaced content in a separate file. Later changes go into the same
    /// file, unless someone else has changed it.
    ///
    /// # Errors
    /// Store errors; `Exists` if no name is free.
    pub(super) fn publish_separately(
        &self,
        edit: &ReplacedEdit<'_>,
        durability: Durability,
    ) -> Result<()> {
        let actor = self.commit_actor();
        for _ in 0..MAX_ATTEMPTS {
            let Some(copy) = self.find_separate_file(edit.base)? else {
                let label = self.shared.drive.conflict_label();
                let name_copy = |name: &Name, number| match &label {
                    Some(label) => copy_name(name, label, number),
                    None => numbered_name(name, number),
                };
                let created =
                    self.create_separate_file(&name_copy, edit.root, edit.mtime, durability)?;
                self.set_separate_file(created.id, &created.committed);
                return Ok(());
            };

            let interim = self.data.lock().interim(self.shared.drive.now());
            let op = Op::SetContent {
                node: copy.id,
                root: edit.root.clone(),
                mtime: edit.mtime,
                interim,
                base: None,
            };
            let expect = vec![Expect::Version(copy.id, copy.version)];

            let commits = self.shared.drive.commits();
            match commits.commit_unchecked(&actor, expect, vec![op], durability) {
                Ok(committed) => {
                    self.set_separate_file(copy.id, &committed);
                    return Ok(());
                }
                Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotFound) => {
                    // The copy changed after it was found.
                }
                Err(error) => return Err(error),
            }
        }

        Err(Error::unavailable(format!(
            "node {}: the separate copy of its changes keeps changing",
            self.id
        )))
    }

    /// Registers the separate file that now has the changes.
    fn set_separate_file(&self, copy: NodeId, committed: &Committed) {
        *self.separate_file.lock() = Some(copy);
        // Like any file that is open for writing, it must not be modified by other frontends.
        let writing = self.shared.drive.files_in_use().mark_writing(copy);
        *self.separate_file_guard.lock() = Some(writing);
        // Notify this mount too. The kernel knows the separate file as a different inode, and does
        // not expect it to change.
        self.shared.drive.subscribers().notify(&committed.changes);
    }

    /// Returns the separate file whose content is `base`, if there is one. If an earlier commit of
    /// this file caused a conflict, the conflict copy serves as the separate file.
    fn find_separate_file(&self, base: &ManifestRoot) -> Result<Option<Node>> {
        let catalog = self.shared.drive.catalog();
        let separate_file = *self.separate_file.lock();
        let copies = match separate_file {
            Some(copy) => vec![copy],
            None => {
                let mut copies = Vec::new();
                for record in records(catalog, RawTable::Conflicts) {
                    let (_, value) = record?;
                    if let Ok(conflict) = Conflict::decode(&value)
                        && conflict.theirs() == Some(self.id)
                    {
                        copies.push(conflict.ours);
                    }
                }
                copies
            }
        };
        Ok(copies
            .into_iter()
            .filter_map(|copy| catalog.node(copy).ok())
            .find(|copy| copy.nlink > 0 && copy.manifest_root() == Some(base)))
    }

    /// Creates a sibling file with the same owner and permissions, for content that cannot be
    /// published in this file. `name_copy` returns the candidates for its name, by number.
    ///
    /// # Errors
    /// Store errors; `Exists` if no name is free.
    pub(super) fn create_separate_file(
        &self,
        name_copy: &dyn Fn(&Name, u32) -> Result<Name>,
        root: &ManifestRoot,
        mtime: Timestamp,
        durability: Durability,
    ) -> Result<SeparateFile> {
        let catalog = self.shared.drive.catalog();
        let mut node = catalog
            .node(self.id)
            .unwrap_or_else(|_| self.live.lock().unlinked_node());
        // The catalog does not yet have a new file's deferred owner and mode.
        self.live.lock().overlay(&mut node);

        let name = match &node.name {
            Some(name) => name.clone(),
            None => Name::new(node.id.to_string())?,
        };
        let parent_exists = catalog
            .node(node.parent)
            .is_ok_and(|folder| folder.nlink > 0);
        let parent = if parent_exists {
            node.parent
        } else {
            NodeId::ROOT
        };
        let (parent, name) = git::copy_location(catalog, &(parent, name));
        let actor = self.commit_actor();
        let id = catalog.new_id()?;

        for number in 1..=MAX_NUMBERED_NAMES {
            let name = name_copy(&name, number)?;
            let new_node = NewNode {
                id,
                kind: NodeKind::File,
                mode: node.mode & PERMISSIONS,
                uid: node.uid,
                gid: node.gid,
                content: NodeContent::File(root.clone()),
                mtime: Some(mtime),
                draft: false,
            };
            let mut ops = vec![Op::Create {
                parent,
                name: name.clone(),
                node: Box::new(new_node),
            }];
            ops.extend(acl::copy_op(catalog, self.id, id)?);
            if self.replaced.load(Ordering::Acquire) && self.shared.is_mirror {
                let conflict = Conflict {
                    ours: id,
                    kind: ConflictKind::BothKept { theirs: self.id },
                    at: self.shared.drive.now(),
                };
                ops.push(conflict.record_op());
            }

            let commits = self.shared.drive.commits();
            match commits.commit_unchecked(&actor, Vec::new(), ops, durability) {
                Ok(committed) => {
                    return Ok(SeparateFile {
                        id,
                        name,
                        committed,
                    });
                }
                Err(error) if error.kind() == ErrorKind::Exists => {}
                Err(error) => return Err(error),
            }
        }

        Err(Error::exists(format!(
            "cannot save a copy of {name}: {MAX_NUMBERED_NAMES} copies already exist"
        )))
    }
}

/// Returns `name (kept N)`, truncating a long name to fit.
pub(super) fn numbered_name(name: &Name, number: u32) -> Result<Name> {
    labeled_name(name, KEPT_LABEL, number)
}

/// Returns `name (label N)`, truncating a long name to fit.
pub(super) fn labeled_name(name: &Name, label: &str, number: u32) -> Result<Name> {
    let suffix = format!(" ({label} {number})");
    let bytes = name.as_bytes();
    let max_len = bytes.len().min(MAX_NAME_BYTES - suffix.len());
    // Cutting a character in half would make the name invalid UTF-8, which some clients do not
    // show.
    let len = std::str::from_utf8(bytes).map_or(max_len, |text| text.floor_char_boundary(max_len));
    Name::new([&bytes[..len], suffix.as_bytes()].concat())
}

/// Returns true if reading the other file would fail as well.
fn affects_both(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::Unavailable | ErrorKind::OutOfMemory | ErrorKind::Denied | ErrorKind::ReadOnly
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_names_fit_and_stay_valid_utf8() {
        let numbered_name =
            |text: &str| numbered_name(&Name::new(text).expect("the name is valid"), 1);
        for text in ["a".repeat(255), format!("a{}", "ü".repeat(127))] {
            let kept = numbered_name(&text).expect("the name fits");
            let kept = std::str::from_utf8(kept.as_bytes()).expect("no character is cut in half");
            let start = kept
                .strip_suffix(" (kept 1)")
                .expect("the name has a number");
            assert!(text.starts_with(start) && start.len() > 240, "{kept}");
        }
        assert_eq!(
            numbered_name("ä").expect("the name fits").as_bytes(),
            "ä (kept 1)".as_bytes()
        );
    }
}
