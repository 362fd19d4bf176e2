//! Keeps excluded files at their paths when a device renames a folder over another one.
//!
//! The kernel expects the renamed folder itself under the new name, so the excluded files have to
//! change folders instead. For example, `mv -T new trip` first moves `new/.DS_Store` into a
//! *stand-in* folder, which then gets the name `new` and is [marked](super::removed_folders) as
//! removed. The renamed folder takes over `trip/.DS_Store`.

use super::carried;
use super::name_check::NameCheck;
use super::removed_folders::{mark_op, marked, removal_times_op};
use larder_core::{Error, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing};
use larder_store::catalog::{NewNode, Replace, Unlink, XattrMode};
use larder_store::{Commit, DirEntry, Expect, Op};
use std::collections::{HashMap, HashSet};

/// The attributes that hold a folder's ACLs, which must keep protecting the excluded files.
const ACL_XATTRS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];

/// The steps that replace the rename or creation of a folder.
pub(super) struct FolderMove<'a> {
    names: NameCheck<'a>,
    ops: Vec<Op>,
    /// The stand-in for each moved folder that has hidden entries at any depth.
    stand_ins: HashMap<NodeId, NodeId>,
    /// The names that `ops` have freed.
    vacated: HashSet<Location>,
    /// The folder whose hidden entries the moved folder takes over.
    replaced: (Location, NodeId),
    /// The folders that gain hidden entries. Their share links end, because the user has never seen
    /// those entries there.
    widened: Vec<NodeId>,
}

impl<'a> FolderMove<'a> {
    fn new(names: NameCheck<'a>, replaced: (Location, NodeId)) -> Self {
        Self {
            names,
            ops: Vec::new(),
            stand_ins: HashMap::new(),
            vacated: HashSet::new(),
            replaced,
            widened: Vec::new(),
        }
    }

    /// Returns the steps if hidden entries are in the way of the first of `ops`.
    ///
    /// # Errors
    /// `NotEmpty` if a visible entry would take the place of a hidden one; catalog errors.
    pub(super) fn plan(mut names: NameCheck<'a>, ops: &[Op]) -> Result<Option<Self>> {
        if let Some(Op::Create { parent, name, node }) = ops.first()
            && node.kind == NodeKind::Folder
        {
            return Self::plan_creation(names, (*parent, name.clone()), node.clone());
        }
        let Some(Op::Rename { from, to, replace }) = ops.first() else {
            return Ok(None);
        };
        if matches!(replace, Replace::Tree) {
            return Ok(None);
        }
        let source = existing(names.lookup(from.0, &from.1))?;
        let Some(source) = source.filter(|source| source.is_folder() && from != to) else {
            return Ok(None);
        };
        let Some(target) = names.replaceable_folder(to, *replace)? else {
            return Ok(None);
        };

        let mut plan = Self::new(names, (to.clone(), target));
        plan.leave_hidden_entries(&source)?;
        plan.take_over_entries(target, source.id)?;
        plan.ops.push(mark_op(to.0, &to.1, None));
        plan.rename(from.clone(), to.clone(), Replace::Posix);

        if let Some(&stand_in) = plan.stand_ins.get(&source.id) {
            let temporary = (from.0, temporary_name(stand_in)?);
            plan.rename(temporary, from.clone(), Replace::Nothing);
        }
        Ok(Some(plan))
    }

    /// Returns the steps if a removed folder has the name of the new folder `node`. Showing the
    /// removed folder again would let its share links publish the new files.
    fn plan_creation(
        mut names: NameCheck<'a>,
        at: Location,
        mut node: Box<NewNode>,
    ) -> Result<Option<Self>> {
        if marked(names.catalog, at.0, &at.1)?.is_none() {
            return Ok(None);
        }
        let Some(removed) = names.replaceable_folder(&at, Replace::Nothing)? else {
            return Ok(None);
        };
        // The group and others must not gain access to the excluded files.
        node.mode &= names.catalog.node(removed)?.mode | !0o077;

        let id = node.id;
        let temporary = (at.0, temporary_name(id)?);
        let (parent, name) = temporary.clone();
        let mut plan = Self::new(names, (at.clone(), removed));
        plan.ops.push(Op::Create { parent, name, node });
        for entry in plan.names.entries(removed) {
            plan.move_entry(removed, entry?, id)?;
        }
        plan.ops.push(mark_op(at.0, &at.1, None));
        plan.rename(temporary, at, Replace::Posix);
        Ok(Some(plan))
    }

    /// Replaces the operation at the start of `commit`.
    pub(super) fn apply_to(mut self, commit: &mut Commit) {
        for folder in self.widened {
            self.ops.push(removal_times_op(folder, &[commit.at]));
        }
        commit.ops.splice(..1, self.ops);

        // To the caller, the name of a removed folder has looked free.
        let ((folder, replaced_name), id) = self.replaced;
        for expect in &mut commit.preconditions {
            if let Expect::Name(parent, name, node) = expect
                && *parent == folder
                && *name == replaced_name
            {
                node.get_or_insert(id);
            }
        }
    }

    /// Moves the hidden entries at any depth below `source` into stand-ins.
    fn leave_hidden_entries(&mut self, source: &Node) -> Result<()> {
        let mut folders = vec![source.id];
        while let Some(folder) = folders.pop() {
            if !self.names.may_hide_in(folder)? {
                continue;
            }
            for entry in self.names.entries(folder) {
                let entry = entry?;
                if self.names.is_hidden(folder, &entry)? {
                    let stand_in = self.stand_in_for(folder, source)?;
                    self.move_entry(folder, entry, stand_in)?;
                } else if entry.node.is_folder() {
                    folders.push(entry.node.id);
                }
            }
        }
        Ok(())
    }

    /// Returns the stand-in for `folder`, and creates the missing ones from `source` down to it.
    fn stand_in_for(&mut self, mut folder: NodeId, source: &Node) -> Result<NodeId> {
        let catalog = self.names.catalog;
        let mut missing = Vec::new();
        while folder != source.parent && !self.stand_ins.contains_key(&folder) {
            let node = catalog.node(folder)?;
            let Some(name) = node.name.clone() else {
                return Err(Error::conflict("a subfolder was moved concurrently"));
            };
            folder = node.parent;
            missing.push((name, node));
        }

        let mut parent = self.stand_ins.get(&folder).copied().unwrap_or(folder);
        for (mut name, original) in missing.into_iter().rev() {
            let id = catalog.new_id()?;
            self.ops.push(mark_op(parent, &name, Some(id)));
            if original.id == source.id {
                name = temporary_name(id)?;
            }

            let node = Box::new(NewNode {
                id,
                kind: NodeKind::Folder,
                mode: original.mode,
                uid: original.uid,
                gid: original.gid,
                content: NodeContent::None,
                mtime: None,
                draft: false,
            });
            self.ops.push(Op::Create { parent, name, node });
            for name in ACL_XATTRS {
                if let Some(acl) = existing(catalog.xattr(original.id, name))? {
                    self.ops.push(Op::SetXattr {
                        node: id,
                        name: name.to_vec(),
                        value: Some(acl),
                        mode: XattrMode::Any,
                    });
                }
            }

            self.stand_ins.insert(original.id, id);
            parent = id;
        }
        Ok(parent)
    }

    /// Empties `target` into `source`. A removed subfolder is merged with its namesake.
    fn take_over_entries(&mut self, target: NodeId, source: NodeId) -> Result<()> {
        let mut pairs = vec![(target, source)];
        let mut emptied = Vec::new();
        while let Some((target, source)) = pairs.pop() {
            for entry in self.names.entries(target) {
                let entry = entry?;
                if self.widened.last() != Some(&source) {
                    self.widened.push(source);
                }

                let occupant = if self.vacated.contains(&(source, entry.name.clone())) {
                    None
                } else {
                    existing(self.names.lookup(source, &entry.name))?
                };

                match occupant {
                    None => self.move_entry(target, entry, source)?,
                    Some(occupant)
                        if occupant.is_folder()
                            && self.names.is_removed(target, &entry.name, &entry.node)? =>
                    {
                        pairs.push((entry.node.id, occupant.id));
                        emptied.push((target, entry.name));
                    }
                    Some(_) => return Err(self.names.not_empty_error(target, &entry.name)),
                }
            }
        }

        for (parent, name) in emptied.into_iter().rev() {
            self.ops.push(mark_op(parent, &name, None));
            let mode = Unlink::EmptyFolder;
            self.ops.push(Op::Unlink { parent, name, mode });
        }
        Ok(())
    }

    /// Moves a hidden entry to another folder, together with its mark.
    fn move_entry(&mut self, from: NodeId, entry: DirEntry, to: NodeId) -> Result<()> {
        let DirEntry { name, node } = entry;
        // The server cannot move a new file that a program is still writing.
        if node.draft {
            return Err(self.names.not_empty_error(from, &name));
        }

        if self.names.is_removed(from, &name, &node)? {
            self.ops.push(mark_op(from, &name, None));
            self.ops.push(mark_op(to, &name, Some(node.id)));
        }
        self.vacated.insert((from, name.clone()));
        let to = (to, name.clone());
        self.ops.push(carried::record_op(node.id, &to));
        self.rename((from, name), to, Replace::Nothing);
        Ok(())
    }

    fn rename(&mut self, from: Location, to: Location, replace: Replace) {
        self.ops.push(Op::Rename { from, to, replace });
    }
}

/// Returns the name that a new folder has until it takes the place of the original.
fn temporary_name(folder: NodeId) -> Result<Name> {
    Name::new(format!("Excluded files {folder}"))
}
