//! Applies a commit's operations to names and nodes. `apply` is the entry point. Changes are
//! buffered in the [`Txn`] until all operations have succeeded, so errors need no cleanup.

use super::history::RetireAs;
use super::keys;
use super::txn::Txn;
use super::{expect, times, versioned_records};
use crate::catalog::{
    Attrs, CatalogChange, Deleted, MAX_RECORD_BYTES, MAX_RECORD_KEY_BYTES, MAX_XATTR_BYTES,
    MAX_XATTR_NAME_BYTES, NewNode, OldVersion, Op, RawTable, Replace, Unlink, XattrMode,
};
use larder_core::{
    Error, ErrorKind, GENERATION_XATTR, Location, MAX_FILE_BYTES, ManifestRoot, Name, Node,
    NodeContent, NodeId, NodeKind, RANGE_BITS, Result, Timestamp,
};

/// The maximum number of hard links per node. Source: LINK_MAX of ext4, as reported by pathconf(3).
const MAX_LINKS: u32 = 65_000;

impl Txn<'_> {
    /// Applies an operation, as a commit does.
    pub fn apply(&mut self, op: Op) -> Result<()> {
        // Other operations may move or delete folders, which invalidates the cached depths.
        if !matches!(op, Op::Create { .. } | Op::SetXattr { .. }) {
            self.depths.clear();
        }

        match op {
            Op::Expect(expect) => expect::check(self, &expect),
            Op::Create { parent, name, node } => self.create(parent, name, *node),
            Op::Link { node, parent, name } => self.link(node, parent, name),
            Op::Unlink { parent, name, mode } => self.unlink(parent, name, mode),
            Op::Conceal { node } => self.conceal(node),
            Op::Discard { node } => self.discard(node),
            Op::Expire { node } => self.expire(node),
            Op::Withdraw { node } => self.withdraw(node),
            Op::ExpireVersion { node, version } => self.expire_version(node, version),
            Op::ThinVersion { node, version } => self.thin_version(node, version),
            Op::Rename { from, to, replace } => {
                self.check_reachable(to.0)?;
                self.rename(from, to, replace)
            }
            Op::Exchange { a, b } => self.exchange(a, b),
            Op::SetContent {
                node,
                root,
                mtime,
                interim,
                ..
            } => {
                self.check_file_reachable(node)?;
                self.set_content(node, root, mtime, interim)
            }
            Op::SetAttrs { node, attrs } => self.set_attrs(node, attrs),
            Op::SetXattr {
                node,
                name,
                value,
                mode,
            } => self.set_xattr(node, &name, value, mode),
            Op::SetRecord { table, key, value } => self.set_record(table, &key, value),
            Op::Lock(op) => {
                self.lock_ops.push(op);
                Ok(())
            }
            Op::Put(record) => versioned_records::put_record(self, *record),
            Op::Remove { table, key } => versioned_records::remove_record(self, table, key),
            Op::Undelete { node, to } => self.restore(node, to),
            Op::Revive { node, to } => self.revive(node, to),
            Op::ReviveEmpty { node, to } => self.revive_empty(node, to),
            Op::EndLinks { node } => self.end_links(node),
            Op::SetTimes(times) => times::accept(self, times),
            Op::DescribeNames(changes) => {
                times::describe_names(self, changes);
                Ok(())
            }
            Op::SetAuthor(author) => {
                self.author = Some(*author);
                Ok(())
            }
            Op::MarkApplied(id) => self.mark_applied(id),
            Op::AdvanceTime => {
                self.at.0 = self.at.0.saturating_add(1);
                Ok(())
            }
            Op::PurgeHistory { before, limit, .. } => self.purge(before, limit),
        }
    }

    /// Sets a raw record; `None` removes it.
    pub fn set_record(
        &mut self,
        table: RawTable,
        key: &[u8],
        value: Option<Vec<u8>>,
    ) -> Result<()> {
        let is_too_large = value.as_ref().is_some_and(|v| v.len() > MAX_RECORD_BYTES);
        if is_too_large || key.len() > MAX_RECORD_KEY_BYTES {
            return Err(Error::invalid("record is too large"));
        }
        self.write(keys::record(table, key), value);
        Ok(())
    }

    /// Checks that `name` in `parent` is unused and that `parent` is reachable.
    pub(super) fn check_name_free(&mut self, parent: NodeId, name: &Name) -> Result<()> {
        self.check_reachable(parent)?;
        if self.is_taken(parent, name)? {
            return Err(Error::exists(format!("{name} already exists")));
        }
        Ok(())
    }

    fn create(&mut self, parent: NodeId, name: Name, new_node: NewNode) -> Result<()> {
        // A draft folder gets its name only when it is published.
        let is_draft_folder = new_node.draft && new_node.kind == NodeKind::Folder;
        if is_draft_folder {
            self.check_reachable(parent)?
        } else {
            self.check_name_free(parent, &name)?
        }
        if new_node.kind == NodeKind::Folder {
            self.check_depth(parent, &name, new_node.id)?;
        }

        // Node ids are divided into ranges, most of which belong to devices. This catalog assigns
        // range 0 itself, so an id in that range needs no lookup if it is at or above `next_id`.
        let is_local_range = new_node.id.0 >> RANGE_BITS == 0;
        let may_exist = !is_local_range || new_node.id.0 < self.totals.next_id;
        if may_exist && self.exists(new_node.id)? {
            let old = self.node(new_node.id)?;
            if !self.is_purged(&old)? {
                let message = format!("node id {} is already in use", old.id);
                return Err(Error::invalid(message));
            }
            self.free_purged_id(&old)?;
        }

        if is_local_range && new_node.kind == NodeKind::Folder {
            self.record_new_folder(new_node.id);
        }
        let node = new_node.into_node(parent, name.clone(), self.at);
        if let Some(root) = node.manifest_root() {
            check_size(root)?;
        }

        if node.draft {
            self.write(keys::draft(node.id), Some(Vec::new()));
        }
        self.totals.add(&node);
        self.save(&node);
        if !is_draft_folder {
            self.link_entry(parent, name, &node)?;
        }
        Ok(())
    }

    fn link(&mut self, id: NodeId, parent: NodeId, name: Name) -> Result<()> {
        let mut node = self.node(id)?;
        self.check_name_free(parent, &name)?;
        if node.is_folder() {
            return self.publish_folder(node, (parent, name));
        }
        if node.nlink == 0 {
            return Err(Error::not_found(format!("node {id} is deleted")));
        }
        if node.nlink >= MAX_LINKS {
            let message = format!("{name}: the file already has {MAX_LINKS} hard links");
            return Err(Error::new(ErrorKind::TooManyLinks, message));
        }

        node.nlink += 1;
        if let Some(previous_name) = &node.name {
            self.write(keys::link(id, node.parent, previous_name), Some(Vec::new()));
        }
        node.parent = parent;
        node.name = Some(name.clone());
        self.save_changed(node.clone())?;

        if self.is_local {
            self.retire_deletions(parent, &name, &node, RetireAs::FormerName)?;
        }
        self.retire_removed_links(parent, &name, &node)?;
        self.record_arrival(parent, &name, &node)?;
        self.link_entry(parent, name, &node)
    }

    fn unlink(&mut self, parent: NodeId, name: Name, mode: Unlink) -> Result<()> {
        let node = self.lookup(parent, &name)?;
        match mode {
            Unlink::File if node.is_folder() => {
                return Err(Error::new(
                    ErrorKind::IsADirectory,
                    format!("{name} is a folder"),
                ));
            }
            Unlink::EmptyFolder if !node.is_folder() => {
                return Err(Error::new(
                    ErrorKind::NotADirectory,
                    format!("{name} is not a folder"),
                ));
            }
            Unlink::EmptyFolder => self.check_empty(&node, &name)?,
            Unlink::File | Unlink::Tree => {}
        }
        self.detach(parent, name, node)
    }

    fn check_empty(&self, folder: &Node, name: &Name) -> Result<()> {
        if self
            .keys_with_prefix(&keys::entries(folder.id), 1)?
            .is_empty()
        {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::NotEmpty,
            format!("{name} is not empty"),
        ))
    }

    /// Removes a name. A node that loses its last name moves to the history, except that a draft is
    /// deleted permanently.
    pub(super) fn detach(&mut self, parent: NodeId, name: Name, mut node: Node) -> Result<()> {
        let change = self.committed.changes.len();
        self.unlink_entry(parent, name.clone(), &node)?;
        if !node.is_folder() && node.nlink > 1 {
            self.hard_link_changes.insert(change);
            self.record_removed_link(parent, &name, &node, self.at);
            node.nlink -= 1;
            if node.parent == parent && node.name.as_ref() == Some(&name) {
                // The name stored in the node was just removed. Leave it unset, because finding
                // one of the other names would take a walk of the tree.
                node.name = None;
            }
            return self.save_changed(node);
        }
        if node.draft {
            if let Some(hooks) = self.hooks {
                hooks.draft_removed(self, &(parent, name))?;
            }
            return self.delete_permanently(&node);
        }
        self.mark_deleted(parent, name, node, self.at)
    }

    /// Moves a node without names to the history, as deleted at `at`.
    pub(super) fn mark_deleted(
        &mut self,
        parent: NodeId,
        name: Name,
        mut node: Node,
        at: Timestamp,
    ) -> Result<()> {
        node.nlink = 0;
        node.parent = parent;
        node.name = Some(name.clone());
        let deletion = Deleted {
            parent,
            name,
            node: node.id,
            at,
            had_other_links: false,
        };
        self.write(
            keys::deleted(parent, &deletion.name, at, node.id),
            Some(keys::encode(&deletion)),
        );
        self.save_changed(node)
    }

    /// Like [`Op::Rename`], but allows a destination that has a deleted ancestor.
    pub fn rename(&mut self, from: Location, to: Location, replace: Replace) -> Result<()> {
        let (from_parent, from_name) = from;
        let (to_parent, to_name) = to;
        let changes_folder = from_parent != to_parent;

        // Check that both parents are folders.
        self.folder(from_parent)?;
        if changes_folder {
            self.folder(to_parent)?;
        }
        let node = self.lookup(from_parent, &from_name)?;
        let target = match self.entry(to_parent, &to_name)? {
            Some(id) => Some(self.node(id)?),
            None => None,
        };

        // A rename within one folder can neither create a cycle nor increase the depth.
        if changes_folder && node.is_folder() {
            self.check_not_inside(to_parent, node.id)?;
            self.check_move_depth(&node, Some(from_parent), to_parent, &to_name)?;
        }
        if let Some(target) = &target {
            // rename(2): if both names refer to the same node, nothing changes.
            if target.id == node.id {
                return if replace == Replace::Nothing {
                    Err(Error::exists(format!("{to_name} already exists")))
                } else {
                    Ok(())
                };
            }
            self.check_replace(&node, target, &to_name, replace)?;
        }

        self.record_former_name(from_parent, &from_name, &node, self.at);
        self.unlink_entry(from_parent, from_name, &node)?;
        if let Some(target) = target {
            self.detach(to_parent, to_name.clone(), target)?;
        }

        // Read again: removing the target may have changed the node if it was inside the target.
        let mut node = self.node(node.id)?;
        node.parent = to_parent;
        node.name = Some(to_name.clone());
        self.save_changed(node.clone())?;
        self.record_arrival(to_parent, &to_name, &node)?;
        self.link_entry(to_parent, to_name, &node)
    }

    fn check_replace(
        &self,
        node: &Node,
        target: &Node,
        name: &Name,
        replace: Replace,
    ) -> Result<()> {
        match replace {
            Replace::Nothing => Err(Error::exists(format!("{name} already exists"))),
            Replace::Tree => Ok(()),
            Replace::Posix if node.is_folder() && !target.is_folder() => Err(Error::new(
                ErrorKind::NotADirectory,
                format!("{name} is not a folder"),
            )),
            Replace::Posix if !node.is_folder() && target.is_folder() => Err(Error::new(
                ErrorKind::IsADirectory,
                format!("{name} is a folder"),
            )),
            Replace::Posix if target.is_folder() => self.check_empty(target, name),
            Replace::Posix => Ok(()),
        }
    }

    /// Returns `Invalid` if `folder` is `top` or lies below it, or if `top` is the root.
    pub(super) fn check_not_inside(&self, folder: NodeId, top: NodeId) -> Result<()> {
        self.walk_to_root(folder, |ancestor| {
            if ancestor == top {
                Err(Error::invalid("a folder cannot be moved into itself"))
            } else {
                Ok(())
            }
        })?;
        if top == NodeId::ROOT {
            Err(Error::invalid("the root cannot be moved"))
        } else {
            Ok(())
        }
    }

    fn exchange(
        &mut self,
        (a_parent, a_name): Location,
        (b_parent, b_name): Location,
    ) -> Result<()> {
        let first = self.lookup(a_parent, &a_name)?;
        let second = self.lookup(b_parent, &b_name)?;
        if first.id == second.id {
            return Ok(());
        }

        self.check_reachable(a_parent)?;
        self.check_reachable(b_parent)?;
        if first.is_folder() {
            self.check_not_inside(b_parent, first.id)?;
            self.check_move_depth(&first, Some(a_parent), b_parent, &b_name)?;
        }
        if second.is_folder() {
            self.check_not_inside(a_parent, second.id)?;
            self.check_move_depth(&second, Some(b_parent), a_parent, &a_name)?;
        }

        self.record_former_name(a_parent, &a_name, &first, self.at);
        self.record_former_name(b_parent, &b_name, &second, self.at);
        self.unlink_entry(a_parent, a_name.clone(), &first)?;
        self.unlink_entry(b_parent, b_name.clone(), &second)?;

        // Read both nodes again, because one may be the parent of the other, in which case
        // unlinking has changed it.
        let mut first = self.node(first.id)?;
        let mut second = self.node(second.id)?;
        for (node, parent, name) in [
            (&mut first, b_parent, b_name),
            (&mut second, a_parent, a_name),
        ] {
            node.parent = parent;
            node.name = Some(name.clone());
            self.save_changed(node.clone())?;
            self.record_arrival(parent, &name, node)?;
            self.link_entry(parent, name, node)?;
        }
        Ok(())
    }

    /// Like [`Op::SetContent`], but also works on a deleted file.
    pub fn set_content(
        &mut self,
        id: NodeId,
        root: ManifestRoot,
        mtime: Timestamp,
        interim: Option<ManifestRoot>,
    ) -> Result<()> {
        let mut node = self.node(id)?;
        let NodeContent::File(old) = &node.content else {
            return Err(Error::invalid(format!("node {id} is not a file")));
        };
        check_size(&root)?;

        if !node.draft && *old != root {
            let is_interim = interim.is_some_and(|interim| interim == *old);
            let key = if is_interim {
                keys::interim(id, node.version)
            } else {
                keys::version(id, node.version)
            };
            // On a device, version numbers can repeat, so `key` may already hold a version. Never
            // overwrite that version with an empty one, because it may exist nowhere else.
            if old.size_bytes > 0 || self.read(&key)?.is_none() {
                let version = OldVersion::new(node.clone(), self.at);
                self.write(key, Some(keys::encode(&version)));
            }
        }

        if node.draft {
            node.draft = false;
            self.write(keys::draft(id), None);
            self.record_publication(&node);
            if let Some(name) = &node.name {
                self.report(CatalogChange::Linked {
                    parent: node.parent,
                    name: name.clone(),
                    node: id,
                });
            }
        }

        self.totals.replace(Some(old), Some(&root));
        node.content = NodeContent::File(root);
        node.mtime = mtime;
        self.save_changed(node)?;
        self.report(CatalogChange::Content(id));
        Ok(())
    }

    fn set_attrs(&mut self, id: NodeId, attrs: Attrs) -> Result<()> {
        let mut node = self.node(id)?;
        self.record_original_btime(&node, attrs.btime);
        attrs.apply_to(&mut node);
        self.save_changed(node)?;
        self.report(CatalogChange::Attrs(id));
        Ok(())
    }

    fn set_xattr(
        &mut self,
        id: NodeId,
        name: &[u8],
        value: Option<Vec<u8>>,
        mode: XattrMode,
    ) -> Result<()> {
        let node = self.node(id)?;
        let key = keys::xattr(id, name);
        let exists = match self.read(&key) {
            // A corrupt value still exists, and can be replaced or removed.
            Err(error) if error.kind() == ErrorKind::Corrupt => true,
            value => value?.is_some(),
        };

        let display_name = String::from_utf8_lossy(name);
        if value.as_ref().is_some_and(|v| v.len() > MAX_XATTR_BYTES) || name.is_empty() {
            return Err(Error::invalid(format!(
                "attribute {display_name}: empty name, or value over {MAX_XATTR_BYTES} bytes"
            )));
        }
        if name.len() > MAX_XATTR_NAME_BYTES {
            return Err(Error::invalid(format!(
                "attribute {display_name}: name over {MAX_XATTR_NAME_BYTES} bytes"
            )));
        }

        if exists && mode == XattrMode::Create && value.is_some() {
            return Err(Error::exists(format!(
                "attribute {display_name} already exists"
            )));
        }
        if !exists && (mode == XattrMode::Replace || value.is_none()) {
            return Err(Error::not_found(format!(
                "attribute {display_name} not found"
            )));
        }

        // A purged node that is created again is a separate copy, like one that is undeleted.
        let id_key = id.0.to_be_bytes();
        if name == GENERATION_XATTR && self.record(RawTable::Forwardings, &id_key)?.is_some() {
            self.set_record(RawTable::Forwardings, &id_key, None)?;
        }

        self.write(key, value);
        self.save_changed(node)?;
        self.report(CatalogChange::Attrs(id));
        Ok(())
    }
}

/// Rejects a file that would be too large to read, because file offsets have 63 bits.
fn check_size(root: &ManifestRoot) -> Result<()> {
    if root.size_bytes <= MAX_FILE_BYTES {
        Ok(())
    } else {
        Err(Error::invalid(format!(
            "file is larger than {MAX_FILE_BYTES} bytes"
        )))
    }
}
