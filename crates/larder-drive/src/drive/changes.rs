//! Changes of names in the committed tree: new folders, removals and renames.

use super::tree::is_concurrent_change;
use crate::{Actor, Drive, WriteTarget, acl, retry_on_conflict};
use larder_core::{
    DrivePath, ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing,
};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::{Durability, Expect, Op};

/// Where a copied or renamed node goes, and the conditions for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Its new folder and name.
    pub to: Location,
    /// What it may replace there.
    pub replace: Replace,
    /// Further preconditions of the commit.
    pub expect: Vec<Expect>,
}

/// Replaces nothing, and has no further preconditions.
impl From<Location> for Destination {
    fn from(to: Location) -> Self {
        Self { to, replace: Replace::Nothing, expect: Vec::new() }
    }
}

impl Drive {
    /// Returns a stamp for each folder, with which a client that has listed it before knows that something
    /// below it has changed since. Take the stamp before the listing: in the other order, a change is missed.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors of the catalog.
    pub fn stamps(&self, folders: &[NodeId]) -> Result<Vec<u64>> {
        self.catalog().stamps(folders, self.now())
    }

    /// Creates a folder.
    ///
    /// # Errors
    /// Same as [`Drive::make_folder_at`].
    pub fn make_folder(&self, actor: &Actor, parent: NodeId, name: Name, mode: u16) -> Result<Node> {
        let target = WriteTarget { parent, name, expect: Vec::new(), mtime: None, mode };
        self.node(self.make_folder_at(actor, target)?)
    }

    /// Creates a folder if the preconditions of `target` hold, and returns its id. If the folder above has a
    /// default ACL, that decides the permissions.
    ///
    /// # Errors
    /// `Exists`; `NotFound` or `NotADirectory` for the parent; `Conflict` for a precondition; `Locked`.
    pub fn make_folder_at(&self, actor: &Actor, target: WriteTarget) -> Result<NodeId> {
        let id = self.catalog().new_id()?;
        let node = NewNode {
            id,
            kind: NodeKind::Folder,
            mode: target.mode,
            uid: actor.uid,
            gid: actor.gid,
            content: NodeContent::None,
            mtime: target.mtime,
            draft: false,
        };
        let ops = acl::creation_without_mode(self.catalog(), (target.parent, target.name), node)?;
        self.commit(actor, target.expect, ops, Durability::Power)?;
        Ok(id)
    }

    /// Creates those folders of a path that do not exist.
    ///
    /// # Errors
    /// `NotADirectory`; `Locked`; errors of the catalog.
    pub fn make_folders(&self, actor: &Actor, path: &DrivePath, mode: u16) -> Result<()> {
        let mut parent = NodeId::ROOT;
        for name in path.names() {
            if let Some(node) = existing(self.lookup(parent, name))? {
                parent = node.id;
                continue;
            }
            let target = WriteTarget { parent, name: name.clone(), expect: Vec::new(), mtime: None, mode };
            parent = match self.make_folder_at(actor, target) {
                // Another request was faster.
                Err(error) if error.kind() == ErrorKind::Exists => self.lookup(parent, name)?.id,
                made => made?,
            };
        }
        Ok(())
    }

    /// Removes a name. [`Unlink::Tree`] removes a folder with its content in one commit, regardless of its
    /// size. Starts again if a concurrent change makes the name lead to another node.
    ///
    /// # Errors
    /// Same as [`Op::Unlink`]; `Locked`.
    pub fn remove(&self, actor: &Actor, parent: NodeId, name: &Name, what: Unlink) -> Result<()> {
        retry_on_conflict(is_concurrent_change, || {
            let node = self.catalog().lookup(parent, name)?;
            let expect = vec![Expect::Name(parent, name.clone(), Some(node.id))];
            let op = Op::Unlink { parent, name: name.clone(), what };
            self.commit(actor, expect, vec![op], Durability::Power).map(drop)
        })
    }

    /// Renames a node and replaces an existing target in the same commit, if the preconditions of `to` hold.
    ///
    /// # Errors
    /// Same as [`Op::Rename`]; `Conflict` if a precondition no longer holds, or if one of the names leads to
    /// another node by then; `Locked`.
    pub fn rename(&self, actor: &Actor, from: Location, to: impl Into<Destination>) -> Result<()> {
        let node = self.lookup(from.0, &from.1)?.id;
        self.rename_node(actor, node, from, to.into())
    }

    /// Does the same for the node that `from` is known to lead to.
    ///
    /// # Errors
    /// Same as [`Drive::rename`].
    pub fn rename_node(&self, actor: &Actor, node: NodeId, from: Location, to: Destination) -> Result<()> {
        let Destination { to, replace, mut expect } = to;
        let replaced = self.catalog().lookup(to.0, &to.1).ok();
        // A rename that removes nothing is checked faster, and beside other commits.
        let replace = if replaced.is_some() { replace } else { Replace::Nothing };
        // A draft that is created from now on must not be replaced: that would delete it for good.
        expect.push(Expect::Name(from.0, from.1.clone(), Some(node)));
        expect.push(Expect::Name(to.0, to.1.clone(), replaced.map(|node| node.id)));
        self.commit(actor, expect, vec![Op::Rename { from, to, replace }], Durability::Power).map(drop)
    }

    /// Moves one name of `file` onto another name of the same file, if the preconditions of `to` hold.
    /// [`Destination::replace`] does not matter. rename(2) keeps both names in this case; here `from` is
    /// removed. Source: RFC 4918 § 9.9.
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory`; `Conflict` if a precondition no longer holds, or if one of the names leads
    /// to another file by then; `Locked`.
    pub fn join(&self, actor: &Actor, file: NodeId, from: Location, to: Destination) -> Result<()> {
        let Destination { to, mut expect, .. } = to;
        expect.push(Expect::Name(from.0, from.1.clone(), Some(file)));
        expect.push(Expect::Name(to.0, to.1.clone(), Some(file)));
        let ops = vec![
            Op::Unlink { parent: to.0, name: to.1.clone(), what: Unlink::File },
            Op::Rename { from, to, replace: Replace::Nothing },
        ];
        self.commit(actor, expect, ops, Durability::Power).map(drop)
    }
}
