//! Namespace operations on the committed tree: creating folders, removing and renaming.

use super::tree::is_concurrent_change;
use crate::{Actor, Drive, WriteTarget, acl, retry_on_conflict};
use larder_core::{
    DrivePath, ErrorKind, Location, Name, Node, NodeContent, NodeId, NodeKind, Result, existing,
};
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::{Durability, Expect, Op};

/// The destination of a copy or rename, with its preconditions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// The new parent folder and name.
    pub to: Location,
    /// What may be replaced at the destination.
    pub replace: Replace,
    /// Additional preconditions for the commit.
    pub expect: Vec<Expect>,
}

/// Creates a destination that replaces nothing and has no additional preconditions.
impl From<Location> for Destination {
    fn from(to: Location) -> Self {
        Self {
            to,
            replace: Replace::Nothing,
            expect: Vec::new(),
        }
    }
}

impl Drive {
    /// Returns a change token for each folder. Clients compare tokens to detect whether anything
    /// below a folder has changed since they listed it. Get the token before listing, or a change
    /// can be missed.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors.
    pub fn change_tokens(&self, folders: &[NodeId]) -> Result<Vec<u64>> {
        self.catalog().change_tokens(folders, self.now())
    }

    /// Creates a folder.
    ///
    /// # Errors
    /// Same as [`Drive::make_folder_at`].
    pub fn make_folder(
        &self,
        actor: &Actor,
        parent: NodeId,
        name: Name,
        mode: u16,
    ) -> Result<Node> {
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode,
        };
        self.node(self.make_folder_at(actor, target)?)
    }

    /// Creates a folder if the preconditions of `target` hold, and returns its id. If the parent
    /// has a default ACL, that ACL determines the permissions.
    ///
    /// # Errors
    /// `Exists`; `NotFound` if the parent does not exist; `NotADirectory` if the parent is not a
    /// folder; `Conflict` if a precondition fails; `Locked`.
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
        let ops = acl::create_ops_without_mode(self.catalog(), (target.parent, target.name), node)?;
        self.commit(actor, target.expect, ops, Durability::Power)?;
        Ok(id)
    }

    /// Creates all missing folders in `path`, like `mkdir -p`.
    ///
    /// # Errors
    /// `NotADirectory`; `Locked`; catalog errors.
    pub fn make_folders(&self, actor: &Actor, path: &DrivePath, mode: u16) -> Result<()> {
        let mut parent = NodeId::ROOT;
        for name in path.names() {
            if let Some(node) = existing(self.lookup(parent, name))? {
                parent = node.id;
                continue;
            }
            let target = WriteTarget {
                parent,
                name: name.clone(),
                expect: Vec::new(),
                mtime: None,
                mode,
            };
            parent = match self.make_folder_at(actor, target) {
                // A concurrent request created the folder first.
                Err(error) if error.kind() == ErrorKind::Exists => self.lookup(parent, name)?.id,
                result => result?,
            };
        }
        Ok(())
    }

    /// Removes a name. [`Unlink::Tree`] removes a folder and its contents in one commit, regardless
    /// of size. Retries if the name is concurrently changed to refer to another node.
    ///
    /// # Errors
    /// Same as [`Op::Unlink`]; `Locked`.
    pub fn remove(&self, actor: &Actor, parent: NodeId, name: &Name, mode: Unlink) -> Result<()> {
        retry_on_conflict(is_concurrent_change, || {
            let node = self.catalog().lookup(parent, name)?;
            let expect = vec![Expect::Name(parent, name.clone(), Some(node.id))];
            let op = Op::Unlink {
                parent,
                name: name.clone(),
                mode,
            };
            self.commit(actor, expect, vec![op], Durability::Power)
                .map(drop)
        })
    }

    /// Renames a node, atomically replacing an existing target, if the preconditions of `to` hold.
    ///
    /// # Errors
    /// Same as [`Op::Rename`]; `Conflict` if a precondition fails or either name now refers to
    /// another node; `Locked`.
    pub fn rename(&self, actor: &Actor, from: Location, to: impl Into<Destination>) -> Result<()> {
        let node = self.lookup(from.0, &from.1)?.id;
        self.rename_node(actor, node, from, to.into())
    }

    /// Like [`Drive::rename`], for callers that have already resolved `from` to `node`.
    ///
    /// # Errors
    /// Same as [`Drive::rename`].
    pub fn rename_node(
        &self,
        actor: &Actor,
        node: NodeId,
        from: Location,
        to: Destination,
    ) -> Result<()> {
        let Destination {
            to,
            replace,
            mut expect,
        } = to;

        let replaced = self.catalog().lookup(to.0, &to.1).ok();
        // A rename that replaces nothing is cheaper to check and can run concurrently with other
        // commits.
        let replace = if replaced.is_some() {
            replace
        } else {
            Replace::Nothing
        };

        // Require both names to be unchanged. Otherwise the rename could replace a draft that is
        // created after this point, and the draft would be lost permanently.
        expect.push(Expect::Name(from.0, from.1.clone(), Some(node)));
        let replaced_id = replaced.map(|node| node.id);
        expect.push(Expect::Name(to.0, to.1.clone(), replaced_id));

        let ops = vec![Op::Rename { from, to, replace }];
        self.commit(actor, expect, ops, Durability::Power)?;
        Ok(())
    }

    /// Moves one hard link of `file` onto another hard link of the same file, if the preconditions
    /// of `to` hold. [`Destination::replace`] is ignored. Unlike rename(2), which keeps both names
    /// in this case, this removes `from` (RFC 4918 § 9.9).
    ///
    /// # Errors
    /// `NotFound`; `IsADirectory`; `Conflict` if a precondition fails or either name now refers to
    /// another file; `Locked`.
    pub fn rename_onto_hard_link(
        &self,
        actor: &Actor,
        file: NodeId,
        from: Location,
        to: Destination,
    ) -> Result<()> {
        let Destination { to, mut expect, .. } = to;
        expect.push(Expect::Name(from.0, from.1.clone(), Some(file)));
        expect.push(Expect::Name(to.0, to.1.clone(), Some(file)));
        let ops = vec![
            Op::Unlink {
                parent: to.0,
                name: to.1.clone(),
                mode: Unlink::File,
            },
            Op::Rename {
                from,
                to,
                replace: Replace::Nothing,
            },
        ];
        self.commit(actor, expect, ops, Durability::Power).map(drop)
    }
}
