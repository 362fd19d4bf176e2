//! Applies the operations of a commit to names and nodes. Each operation begins in `apply`. Changes stay in
//! the [`Txn`] until all operations have succeeded, so an error needs no clean-up.

use super::keys;
use super::txn::Txn;
use super::{expect, times, versioned_records};
use crate::catalog::{
    Attrs, CatalogChange, Deleted, NewNode, OldVersion, Op, RECORD_MAX_BYTES, RawTable, Replace, Unlink,
    XATTR_MAX_BYTES, XATTR_NAME_MAX_BYTES, XattrMode,
};
use larder_core::{
    Error, ErrorKind, FILE_MAX_BYTES, Head, Location, Name, Node, NodeContent, NodeId, NodeKind, RANGE_BITS,
    Result, Timestamp,
};

/// The most names of one node. Source: LINK_MAX of ext4, as reported by pathconf(3).
const LINK_MAX: u32 = 65_000;

impl Txn<'_> {
    /// Applies an operation, as a commit does.
    pub fn apply(&mut self, op: Op) -> Result<()> {
        if !matches!(op, Op::Create { .. } | Op::SetXattr { .. }) {
            self.depths.clear();
        }
        match op {
            Op::Expect(expect) => expect::check(self, &expect),
            Op::Create { parent, name, node } => self.create(parent, name, *node),
            Op::Link { node, parent, name } => self.link(node, parent, name),
            Op::Unlink { parent, name, what } => self.unlink(parent, name, what),
            Op::Conceal { node } => self.conceal(node),
            Op::Discard { node } => self.discard(node),
            Op::Expire { node } => self.expire(node),
            Op::ExpireVersion { node, version } => self.expire_version(node, version),
            Op::Rename { from, to, replace } => {
                self.reachable(to.0)?;
                self.rename(from, to, replace)
            }
            Op::Exchange { a, b } => self.exchange(a, b),
            Op::SetContent { node, head, mtime, interim, .. } => {
                self.may_change(node)?;
                self.set_content(node, head, mtime, interim)
            }
            Op::SetAttrs { node, attrs } => self.set_attrs(node, attrs),
            Op::SetXattr { node, name, value, mode } => self.set_xattr(node, &name, value, mode),
            Op::SetRecord { table, key, value } => self.set_record(table, &key, value),
            Op::Lock(op) => {
                self.lock_ops.push(op);
                Ok(())
            }
            Op::Put(record) => versioned_records::put_record(self, *record),
            Op::Remove { table, key } => versioned_records::remove_record(self, table, key),
            Op::Undelete { node, to } => self.restore(node, to),
            Op::Revive { node, to } => self.revive(node, to),
            Op::SetTimes(times) => times::accept(self, times),
            Op::By(author) => {
                self.author = Some(*author);
                Ok(())
            }
            Op::MarkDone(id) => self.mark_done(id),
            Op::PurgeHistory { before, limit, .. } => self.purge(before, limit),
        }
    }

    /// Sets a raw record; `None` removes it.
    pub fn set_record(&mut self, table: RawTable, key: &[u8], value: Option<Vec<u8>>) -> Result<()> {
        if value.as_ref().is_some_and(|v| v.len() > RECORD_MAX_BYTES) || key.len() > 255 {
            return Err(Error::invalid("record is too large"));
        }
        self.write(keys::record(table, key), value);
        Ok(())
    }

    /// Checks that `name` in `parent` is free, and that a node of that name can be reached.
    pub(super) fn free_name(&mut self, parent: NodeId, name: &Name) -> Result<()> {
        self.reachable(parent)?;
        if self.is_taken(parent, name)? {
            return Err(Error::exists(format!("{name} already exists")));
        }
        Ok(())
    }

    fn create(&mut self, parent: NodeId, name: Name, new: NewNode) -> Result<()> {
        let has_name = !new.draft || new.kind != NodeKind::Folder;
        if has_name {
            self.free_name(parent, &name)?
        } else {
            self.reachable(parent)?
        }
        // This catalog assigns the ids of range 0 itself, so no node has one from `next_id` on.
        let is_own = new.id.0 >> RANGE_BITS == 0;
        let may_be_known = !is_own || new.id.0 < self.totals.next_id;
        if new.kind == NodeKind::Folder {
            self.may_lie_in(parent, &name, new.id)?;
        }
        if may_be_known && self.is_known(new.id)? {
            return Err(Error::invalid(format!("node id {} is already in use", new.id)));
        }
        if is_own && new.kind == NodeKind::Folder {
            self.note_made(new.id);
        }
        let node = new.named(parent, name.clone(), self.at);
        node.head().map_or(Ok(()), check_size)?;
        if node.draft {
            self.write(keys::draft(node.id), Some(Vec::new()));
        }
        self.totals.add(&node);
        self.save(&node);
        if has_name { self.name_node(parent, name, &node) } else { Ok(()) }
    }

    fn link(&mut self, id: NodeId, parent: NodeId, name: Name) -> Result<()> {
        let mut node = self.node(id)?;
        self.free_name(parent, &name)?;
        if node.is_folder() {
            return self.publish_folder(node, (parent, name));
        }
        if node.nlink == 0 {
            return Err(Error::not_found(format!("node {id} is deleted")));
        }
        if node.nlink >= LINK_MAX {
            let what = format!("{name}: the file already has {LINK_MAX} names");
            return Err(Error::new(ErrorKind::TooManyLinks, what));
        }
        node.nlink += 1;
        if let Some(before) = &node.name {
            self.write(keys::link(id, node.parent, before), Some(Vec::new()));
        }
        node.parent = parent;
        node.name = Some(name.clone());
        self.save_changed(node.clone())?;
        let is_back = if self.is_local {
            self.resume_name(parent, &name, id)?
        } else {
            self.resume_link(parent, &name, id)?
        };
        if !is_back {
            self.arrive(parent, &name, &node);
        }
        self.name_node(parent, name, &node)
    }

    fn unlink(&mut self, parent: NodeId, name: Name, what: Unlink) -> Result<()> {
        let node = self.named(parent, &name)?;
        match what {
            Unlink::File if node.is_folder() => {
                return Err(Error::new(ErrorKind::IsADirectory, format!("{name} is a folder")));
            }
            Unlink::EmptyFolder if !node.is_folder() => {
                return Err(Error::new(ErrorKind::NotADirectory, format!("{name} is not a folder")));
            }
            Unlink::EmptyFolder => self.must_be_empty(&node, &name)?,
            Unlink::File | Unlink::Tree => {}
        }
        self.detach(parent, name, node)
    }

    fn must_be_empty(&self, folder: &Node, name: &Name) -> Result<()> {
        if self.keys_below(&keys::entries(folder.id), 1)?.is_empty() {
            return Ok(());
        }
        Err(Error::new(ErrorKind::NotEmpty, format!("{name} is not empty")))
    }

    /// Removes a name. A node that loses its last name moves to the history; a draft is deleted for good.
    pub(super) fn detach(&mut self, parent: NodeId, name: Name, mut node: Node) -> Result<()> {
        self.unname_node(parent, name.clone(), &node)?;
        if !node.is_folder() && node.nlink > 1 {
            self.unlink_name(parent, &name, &node, self.at)?;
            node.nlink -= 1;
            if node.parent == parent && node.name.as_ref() == Some(&name) {
                // The node has another name, but only a walk of the tree would find it.
                node.name = None;
            }
            return self.save_changed(node);
        }
        if node.draft {
            if let Some(hooks) = self.hooks {
                hooks.draft_removed(self, &(parent, name))?;
            }
            return self.forget(&node);
        }
        self.bury(parent, name, node, self.at)
    }

    /// Moves a node without names to the history, as deleted at `at`.
    pub(super) fn bury(&mut self, parent: NodeId, name: Name, mut node: Node, at: Timestamp) -> Result<()> {
        node.nlink = 0;
        node.parent = parent;
        node.name = Some(name.clone());
        let gone = Deleted { parent, name, node: node.id, at, had_others: false };
        self.write(keys::deleted(parent, &gone.name, at, node.id), Some(keys::encode(&gone)));
        self.save_changed(node)
    }

    /// Does the same as [`Op::Rename`], also into a folder below a deleted one.
    pub fn rename(&mut self, from: Location, to: Location, replace: Replace) -> Result<()> {
        let is_moved = from.0 != to.0;
        self.folder(from.0)?;
        if is_moved {
            self.folder(to.0)?;
        }
        let node = self.named(from.0, &from.1)?;
        let target = self.entry(to.0, &to.1)?.map(|id| self.node(id)).transpose()?;
        // A new name in the same folder puts nothing into itself, and nothing deeper.
        if is_moved && node.is_folder() {
            self.not_below(to.0, node.id)?;
            self.must_fit(&node, Some(from.0), to.0, &to.1)?;
        }
        if let Some(target) = &target {
            // rename(2): if both names lead to the same node, nothing changes.
            if target.id == node.id {
                return if replace == Replace::Nothing {
                    Err(Error::exists(format!("{} already exists", to.1)))
                } else {
                    Ok(())
                };
            }
            self.may_replace(&node, target, &to.1, replace)?;
        }
        self.leave_name(from.0, &from.1, &node, self.at)?;
        self.unname_node(from.0, from.1, &node)?;
        if let Some(target) = target {
            self.detach(to.0, to.1.clone(), target)?;
        }
        // Read again: removing the target may have changed the node if it was inside the target.
        let mut node = self.node(node.id)?;
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        self.arrive(to.0, &to.1, &node);
        self.name_node(to.0, to.1, &node)
    }

    fn may_replace(&self, node: &Node, target: &Node, name: &Name, replace: Replace) -> Result<()> {
        match replace {
            Replace::Nothing => Err(Error::exists(format!("{name} already exists"))),
            Replace::Tree => Ok(()),
            Replace::Posix if node.is_folder() && !target.is_folder() => {
                Err(Error::new(ErrorKind::NotADirectory, format!("{name} is not a folder")))
            }
            Replace::Posix if !node.is_folder() && target.is_folder() => {
                Err(Error::new(ErrorKind::IsADirectory, format!("{name} is a folder")))
            }
            Replace::Posix if target.is_folder() => self.must_be_empty(target, name),
            Replace::Posix => Ok(()),
        }
    }

    /// Returns `Invalid` if `folder` is `top` or lies below it, or if `top` is the root.
    pub(super) fn not_below(&self, folder: NodeId, top: NodeId) -> Result<()> {
        self.each_above(folder, |at| {
            if at == top { Err(Error::invalid("a folder cannot be moved into itself")) } else { Ok(()) }
        })?;
        if top == NodeId::ROOT { Err(Error::invalid("the root cannot be moved")) } else { Ok(()) }
    }

    fn exchange(&mut self, a: Location, b: Location) -> Result<()> {
        let mut one = self.named(a.0, &a.1)?;
        let mut two = self.named(b.0, &b.1)?;
        if one.id == two.id {
            return Ok(());
        }
        [a.0, b.0].into_iter().try_for_each(|folder| self.reachable(folder))?;
        if one.is_folder() {
            self.not_below(b.0, one.id)?;
            self.must_fit(&one, Some(a.0), b.0, &b.1)?;
        }
        if two.is_folder() {
            self.not_below(a.0, two.id)?;
            self.must_fit(&two, Some(b.0), a.0, &a.1)?;
        }
        self.leave_name(a.0, &a.1, &one, self.at)?;
        self.leave_name(b.0, &b.1, &two, self.at)?;
        self.unname_node(a.0, a.1.clone(), &one)?;
        self.unname_node(b.0, b.1.clone(), &two)?;
        // Read again: one may be the folder that contains the other.
        (one, two) = (self.node(one.id)?, self.node(two.id)?);
        for (node, (parent, name)) in [(&mut one, b), (&mut two, a)] {
            node.parent = parent;
            node.name = Some(name.clone());
            self.save_changed(node.clone())?;
            self.arrive(parent, &name, node);
            self.name_node(parent, name, node)?;
        }
        Ok(())
    }

    /// Does the same as [`Op::SetContent`], also for a deleted file.
    pub fn set_content(
        &mut self,
        id: NodeId,
        head: Head,
        mtime: Timestamp,
        interim: Option<Head>,
    ) -> Result<()> {
        let mut node = self.node(id)?;
        let NodeContent::File(old) = &node.content else {
            return Err(Error::invalid(format!("node {id} is not a file")));
        };
        check_size(&head)?;
        // An empty version has nothing to restore, and most clients create a file before they fill it. It is
        // recorded only when the file leaves a name with it.
        if !node.draft && old.size_bytes > 0 && *old != head {
            let version = OldVersion { node: node.clone(), until: self.at };
            let is_interim = interim.is_some_and(|interim| interim == *old);
            let key = if is_interim { keys::interim } else { keys::version };
            self.write(key(id, node.version), Some(keys::encode(&version)));
        }
        if node.draft {
            node.draft = false;
            self.write(keys::draft(id), None);
            if let Some(name) = &node.name {
                self.report(CatalogChange::Named { parent: node.parent, name: name.clone(), node: id });
            }
        }
        self.totals.replace(Some(old), Some(&head));
        node.content = NodeContent::File(head);
        node.mtime = mtime;
        self.save_changed(node)?;
        self.report(CatalogChange::Content(id));
        Ok(())
    }

    fn set_attrs(&mut self, id: NodeId, attrs: Attrs) -> Result<()> {
        let mut node = self.node(id)?;
        self.keep_btime(&node, attrs.btime);
        attrs.set_on(&mut node);
        self.save_changed(node)?;
        self.report(CatalogChange::Attrs(id));
        Ok(())
    }

    fn set_xattr(&mut self, id: NodeId, name: &[u8], value: Option<Vec<u8>>, mode: XattrMode) -> Result<()> {
        let node = self.node(id)?;
        let key = keys::xattr(id, name);
        let there = match self.read(&key) {
            // It can be replaced or removed.
            Err(error) if error.kind() == ErrorKind::Corrupt => true,
            value => value?.is_some(),
        };
        let shown = String::from_utf8_lossy(name);
        if value.as_ref().is_some_and(|v| v.len() > XATTR_MAX_BYTES) || name.is_empty() {
            return Err(Error::invalid(format!(
                "attribute {shown}: empty name, or value over {XATTR_MAX_BYTES} bytes"
            )));
        }
        if name.len() > XATTR_NAME_MAX_BYTES {
            return Err(Error::invalid(format!("attribute {shown}: name over {XATTR_NAME_MAX_BYTES} bytes")));
        }
        if there && mode == XattrMode::Create && value.is_some() {
            return Err(Error::exists(format!("attribute {shown} already exists")));
        }
        if !there && (mode == XattrMode::Replace || value.is_none()) {
            return Err(Error::not_found(format!("attribute {shown} not found")));
        }
        self.write(key, value);
        self.save_changed(node)?;
        self.report(CatalogChange::Attrs(id));
        Ok(())
    }
}

/// Refuses a file too large to read: file offsets have 63 bits.
fn check_size(head: &Head) -> Result<()> {
    if head.size_bytes <= FILE_MAX_BYTES {
        Ok(())
    } else {
        Err(Error::invalid(format!("file is larger than {FILE_MAX_BYTES} bytes")))
    }
}
