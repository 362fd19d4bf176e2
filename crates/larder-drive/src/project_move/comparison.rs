//! Compares the nodes that a move has created with their originals. Nothing is deleted in one
//! project unless this comparison has just seen it in the other.

use crate::Drive;
use larder_core::{Location, Node, NodeId, Result, existing, stop};
use larder_store::catalog::moves::Provenance;
use larder_store::catalog::{Unlink, entries};
use larder_store::{Catalog, Op};

/// The permission bits that a move always keeps.
const PLAIN_MODE_BITS: u16 = 0o777;

/// How a moved tree differs from its original.
pub(super) struct Comparison {
    /// True if both trees have the same names, and no node has changed.
    pub(super) is_identical: bool,
    /// True if something was changed or added, which `removal` leaves in place.
    pub(super) has_changes: bool,
    /// The operations that purge the unchanged nodes.
    pub(super) removal: Vec<Op>,
}

/// What an undo does with a folder, from the most thorough to the least.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    /// The folder is purged with its contents.
    Purged,
    /// The entries are purged, but the folder is only deleted, because its history has files
    /// that were deleted or moved out of it.
    Deleted,
    /// The folder stays, because something in it has changed.
    Kept,
}

/// A folder that both trees have.
struct Folder {
    copy: NodeId,
    original: NodeId,
    /// `None` for the root of a project.
    location: Option<Location>,
    /// The index of the parent folder, unless this is the top.
    parent: Option<usize>,
    fate: Fate,
    /// The operations that remove the unchanged entries one by one.
    removal: Vec<Op>,
}

impl Comparison {
    /// Compares a node at its location in the catalog `copies` with `original` in `originals`.
    pub(super) fn new(
        (copies, top, location): (&dyn Catalog, &Node, Option<Location>),
        originals: &Drive,
        original: &Node,
    ) -> Result<Self> {
        let trees = Trees::new(copies, originals);
        if !top.is_folder() {
            let is_identical = trees.is_unchanged(top, original)?;
            let location = location.filter(|_| is_identical);
            return Ok(Self {
                is_identical,
                has_changes: !is_identical,
                removal: location.map_or_else(Vec::new, |at| purge_ops(at, top)),
            });
        }

        // Parents come before their subfolders.
        let mut folders = vec![trees.folder(top, original, location, None)?];
        let mut lacks_entries = false;
        let mut index = 0;
        while index < folders.len() {
            lacks_entries |= trees.compare_entries(&mut folders, index)?;
            index += 1;
        }

        while let Some(folder) = folders.pop() {
            let (fate, parent) = (folder.fate, folder.parent);
            let removal = folder.into_removal();
            let Some(parent) = parent else {
                let has_changes = fate == Fate::Kept;
                return Ok(Self {
                    is_identical: !has_changes && !lacks_entries,
                    has_changes,
                    removal,
                });
            };
            folders[parent].fate = fate.max(folders[parent].fate);
            folders[parent].removal.extend(removal);
        }
        unreachable!("the first folder has no parent")
    }
}

impl Folder {
    fn into_removal(mut self) -> Vec<Op> {
        let Some((parent, name)) = self.location else {
            return self.removal;
        };
        let mode = Unlink::Tree;
        let unlink = Op::Unlink { parent, name, mode };
        match self.fate {
            Fate::Purged => return vec![unlink, Op::Expire { node: self.copy }],
            Fate::Deleted => self.removal.push(unlink),
            Fate::Kept => {}
        }
        self.removal
    }
}

/// The catalogs of both projects.
pub(super) struct Trees<'a> {
    copies: &'a dyn Catalog,
    originals: &'a dyn Catalog,
    original_drive: &'a Drive,
}

impl<'a> Trees<'a> {
    pub(super) fn new(copies: &'a dyn Catalog, originals: &'a Drive) -> Self {
        Self {
            copies,
            originals: originals.catalog(),
            original_drive: originals,
        }
    }

    fn folder(
        &self,
        copy: &Node,
        original: &Node,
        location: Option<Location>,
        parent: Option<usize>,
    ) -> Result<Folder> {
        let fate = if !self.is_unchanged(copy, original)? {
            Fate::Kept
        } else if self.copies.next_removed_name(copy.id, None)?.is_none() {
            Fate::Purged
        } else {
            Fate::Deleted
        };
        Ok(Folder {
            copy: copy.id,
            original: original.id,
            location,
            parent,
            fate,
            removal: Vec::new(),
        })
    }

    /// Compares the entries of `folders[index]`, and appends its subfolders. Returns true if the
    /// original has entries that the copy lacks.
    fn compare_entries(&self, folders: &mut Vec<Folder>, index: usize) -> Result<bool> {
        let Folder { copy, original, .. } = folders[index];
        let mut common_count = 0;
        for entry in entries(self.copies, copy) {
            stop::check()?;
            let entry = entry?;
            let counterpart = existing(self.originals.lookup(original, &entry.name))?;
            common_count += usize::from(counterpart.is_some());

            let location = (copy, entry.name);
            match counterpart {
                Some(other) if other.is_folder() && self.is_copy(&entry.node, &other)? => {
                    folders.push(self.folder(&entry.node, &other, Some(location), Some(index))?);
                }
                Some(other) if self.is_unchanged(&entry.node, &other)? => {
                    let ops = purge_ops(location, &entry.node);
                    folders[index].removal.extend(ops);
                }
                _ => folders[index].fate = Fate::Kept,
            }
        }

        let mut original_count = 0;
        for entry in entries(self.originals, original) {
            entry?;
            original_count += 1;
        }
        Ok(original_count > common_count)
    }

    fn is_copy(&self, copy: &Node, original: &Node) -> Result<bool> {
        let provenance = Provenance::read(self.copies, copy.id)?;
        Ok(provenance.is_some_and(|provenance| provenance.node == original.id))
    }

    /// Returns true if `copy` was made from `original`, and has nothing that `original` lacks. For
    /// a folder, this ignores the entries.
    fn is_unchanged(&self, copy: &Node, original: &Node) -> Result<bool> {
        Ok(self.is_alike(copy, original)?
            && self.is_copy(copy, original)?
            && self.copies.versions_page(copy.id, None, 1)?.is_empty())
    }

    /// Returns true if `original` has the content and the attributes of `copy`.
    pub(super) fn is_alike(&self, copy: &Node, original: &Node) -> Result<bool> {
        let is_alike = copy.kind == original.kind
            && copy.content == original.content
            && copy.mode & PLAIN_MODE_BITS == original.mode & PLAIN_MODE_BITS
            && (copy.is_folder() || copy.mtime == original.mtime);
        if !is_alike {
            return Ok(false);
        }
        // The move has fetched such a file, so the copy may have the only stored content.
        if self.original_drive.hosted().is_hosted_only(original)? {
            return Ok(false);
        }

        for name in self.copies.xattrs(copy.id)? {
            let value = existing(self.copies.xattr(copy.id, &name))?;
            if value != existing(self.originals.xattr(original.id, &name))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the operations that remove a name of `file`, and purge the file if it has no other.
fn purge_ops((parent, name): Location, file: &Node) -> Vec<Op> {
    let mode = Unlink::File;
    let mut ops = vec![Op::not_a_save(file.id), Op::Unlink { parent, name, mode }];
    if file.nlink == 1 {
        ops.push(Op::Expire { node: file.id });
    }
    ops
}
