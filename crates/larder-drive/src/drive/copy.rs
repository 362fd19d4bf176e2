//! Copies files and folders by creating new nodes that reference the same chunks. No content is
//! duplicated.

use super::cross_project::SharedChunks;
use super::draft_folder::DraftFolder;
use super::hashes::store_hash_op;
use crate::{Actor, Commits, Destination, Drive, KeyedLock, Tree, acl, is_within};
use larder_core::{Error, Location, Node, NodeId, Result, existing, stop};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Attrs, NewNode, RawTable, Replace, Unlink, XattrMode};
use larder_store::{Catalog, ChunkStore, Expect, Op};
use std::collections::HashMap;
use std::ops::Range;

/// The depth of a copy. Source: RFC 4918 § 9.8.3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDepth {
    /// Only the folder itself, without its members.
    Zero,
    /// The folder and everything below it.
    Infinity,
}

/// Performs one copy, which the caller can retry if concurrent commits interfere. A large folder is
/// copied only once, into a hidden draft, so a retry only has to publish that draft under its name.
/// Dropping the copier removes an unpublished copy.
pub struct Copier<'a> {
    tree: &'a Tree,
    commits: &'a Commits,
    /// The tree that contains the source.
    source_tree: &'a Tree,
    /// For a cross-project copy: the source drive and the destination's chunk store.
    cross_project: Option<(&'a Drive, &'a dyn ChunkStore)>,
    actor: &'a Actor,
    /// True if the copy is part of a move ([`Drive::fill_from`]), and therefore keeps owners, ACLs,
    /// times and hard links.
    is_move: bool,
    /// Optional permission check that runs before each commit.
    permission_check: Option<&'a dyn Fn() -> Result<()>>,
    /// A large copy that has been built but not yet published.
    unfinished: Option<(CopyRequest, CopyJob<'a>)>,
}

/// The source, destination and depth of a copy.
type CopyRequest = (NodeId, Location, CopyDepth);

/// A copy in progress.
struct CopyJob<'a> {
    draft: DraftFolder<'a>,
    /// The default ACL of the destination folder.
    default_acl: Option<Vec<u8>>,
    /// A range of source ids known to have no extended attributes. Reset on each commit.
    ids_without_xattrs: Range<u64>,
    /// Chunks taken from the source project. `None` for a copy within a project.
    shared_chunks: Option<SharedChunks<'a>>,
    /// The user's large-copy lock, held from the first commit until the copy completes or is
    /// removed.
    lock: Option<KeyedLock<'a>>,
}

impl Drive {
    /// Starts a copy that may need several attempts.
    pub fn copier<'a>(&'a self, actor: &'a Actor) -> Copier<'a> {
        self.copier_from(self, actor)
    }

    /// Like [`Drive::copier`], for a source in `from`, which may be another project on the same
    /// server. The actor must have read access to `from`.
    pub fn copier_from<'a>(&'a self, from: &'a Drive, actor: &'a Actor) -> Copier<'a> {
        let cross_project = if self.is_same_project(from) {
            None
        } else {
            Some((from, self.chunks()))
        };
        Copier {
            source_tree: from.tree(),
            cross_project,
            ..Copier::new(self.tree(), self.commits(), actor)
        }
    }

    /// Durably copies `folder` in `from` onto the root of this drive, as part of a move. Owners,
    /// modes, times, ACLs, extended attributes and hard links within the folder are kept. The copy
    /// is not atomic, so the project must be new and still hidden. The actor did not write the
    /// files, so the copies have no author, and no undo takes them back.
    ///
    /// # Errors
    /// `Unsupported` for device-hosted content, because its device serves only the original
    /// project; store errors.
    pub fn fill_from(&self, actor: &Actor, from: &Drive, folder: NodeId) -> Result<()> {
        let _pin = from.commits().pin_snapshot();
        // Content and owners stay the same, so nobody gains a privilege.
        let actor = Actor {
            keeps_privileges: true,
            user: String::new(),
            device: None,
            ..actor.clone()
        };
        let copier = Copier {
            is_move: true,
            ..self.copier_from(from, &actor)
        };
        let default_acl = None;
        let mut copy = copier.new_job(NodeId::ROOT, default_acl);

        let folder = from.node(folder)?;
        let attrs = Attrs {
            mode: Some(folder.mode),
            uid: Some(folder.uid),
            gid: Some(folder.gid),
            ..Attrs::default()
        };
        copy.draft.push(Op::SetAttrs {
            node: NodeId::ROOT,
            attrs,
        });
        for name in from.catalog().xattrs(folder.id)? {
            let value = Some(from.catalog().xattr(folder.id, &name)?);
            copy.draft.push(Op::SetXattr {
                node: NodeId::ROOT,
                name,
                value,
                mode: XattrMode::Any,
            });
        }

        copier.add_members(&mut copy, &folder, |node| {
            match from.hosted().record(node)? {
                Some(_) => Err(Error::unsupported(
                    "the folder contains files that a device has published",
                )),
                None => Ok(()),
            }
        })?;
        copy.commit_batch()?;

        copy.draft.push(Op::SetRecord {
            table: RawTable::Settings,
            key: settings::FILLED_AT.to_vec(),
            value: Some(self.now().0.to_be_bytes().to_vec()),
        });
        copy.commit_batch()?;
        self.commits().wait_durable()
    }

    /// Runs [`Copier::copy`] once, without retrying.
    pub fn copy(
        &self,
        actor: &Actor,
        source: NodeId,
        depth: CopyDepth,
        to: impl Into<Destination>,
    ) -> Result<Node> {
        self.copier(actor).copy(source, depth, to)
    }
}

impl CopyJob<'_> {
    /// Commits the pending operations.
    fn commit_batch(&mut self) -> Result<()> {
        self.ids_without_xattrs = 0..0;
        self.record_possession()?;
        self.draft.commit_batch()?;
        if let Some(shared_chunks) = &mut self.shared_chunks {
            shared_chunks.release();
        }
        Ok(())
    }

    /// Returns the names of a source's extended attributes. Most nodes have none, so the lookup
    /// also finds the next node that has any, which saves the lookups for all ids in between.
    fn xattr_names(&mut self, source: NodeId, catalog: &dyn Catalog) -> Result<Vec<Vec<u8>>> {
        if self.ids_without_xattrs.contains(&source.0) {
            return Ok(Vec::new());
        }
        let next = catalog.first_xattrs_from(source)?;
        if next == Some(source) {
            return catalog.xattrs(source);
        }
        self.ids_without_xattrs = source.0..next.map_or(u64::MAX, |next| next.0);
        Ok(Vec::new())
    }

    /// Records possession of the source project's chunks, so that the next commit may reference
    /// them.
    fn record_possession(&mut self) -> Result<()> {
        match &mut self.shared_chunks {
            Some(chunks) => chunks.record_possession(),
            None => Ok(()),
        }
    }
}

impl<'a> Copier<'a> {
    /// Starts a copy within a tree.
    fn new(tree: &'a Tree, commits: &'a Commits, actor: &'a Actor) -> Self {
        Self {
            tree,
            commits,
            source_tree: tree,
            cross_project: None,
            actor,
            is_move: false,
            permission_check: None,
            unfinished: None,
        }
    }

    /// Calls `permission_check` before each commit. An error aborts the copy and leaves nothing
    /// behind.
    pub fn with_permission_check(self, permission_check: &'a dyn Fn() -> Result<()>) -> Self {
        Self {
            permission_check: Some(permission_check),
            ..self
        }
    }

    fn check_permission(&self) -> Result<()> {
        match self.permission_check {
            Some(check) => check(),
            None => Ok(()),
        }
    }

    /// Copies `source` to `to`, provided that the preconditions of `to` hold at the final commit.
    /// That commit makes the whole copy visible atomically, and moves any replaced node to the
    /// history.
    ///
    /// The copy keeps modification times, permissions and extended attributes, but not privileges
    /// (see [`crate::privileges`]). The actor becomes the owner. ACLs are inherited from the
    /// destination folder's default ACL, as with cp(1).
    ///
    /// # Errors
    /// `Exists` if [`Destination::replace`] forbids replacing the target; `Invalid` for a copy into
    /// itself or over a folder that contains the source; `NotFound` for a missing parent;
    /// `Conflict` if a precondition fails, in which case a retry may succeed; `Locked`;
    /// `QuotaExceeded`; errors from the callback passed to [`Copier::with_permission_check`].
    pub fn copy(
        &mut self,
        source: NodeId,
        depth: CopyDepth,
        to: impl Into<Destination>,
    ) -> Result<Node> {
        let Destination {
            to,
            replace,
            mut expect,
        } = to.into();
        let source_commits = match self.cross_project {
            Some((source_drive, _)) => source_drive.commits(),
            None => self.commits,
        };
        let _pin = source_commits.pin_snapshot();
        let source = self.source_tree.node(source)?;

        let replaced = self.tree.catalog().lookup(to.0, &to.1).ok();
        if self.cross_project.is_none() {
            self.check_no_overlap(&source, to.0, replaced.as_ref())?;
        }
        if replaced.is_none() {
            let bytes = source
                .manifest_root()
                .map_or(0, |root| root.allocated_bytes);
            self.commits.quota().check_room(bytes)?;
        }

        let mut ops = Vec::new();
        if let Some(replaced) = &replaced {
            ops.push(removal_op(replaced, &to, replace)?);
            // Fail early, before making a large copy. The final commit checks again.
            self.commits.locks().check_early(self.actor, &ops)?;
        }
        let replaced_id = replaced.map(|node| node.id);
        expect.push(Expect::Name(to.0, to.1.clone(), replaced_id));

        let request = (source.id, to.clone(), depth);
        // Drop an unfinished copy from a different request first, or the new copy could block on
        // its lock.
        let unfinished = self
            .unfinished
            .take()
            .filter(|(earlier, _)| *earlier == request);
        let mut copy = match unfinished {
            Some((_, copy)) => copy,
            None => self.build(&source, to.clone(), depth)?,
        };

        self.check_permission()?;
        if let Err(error) = copy.draft.publish(to, ops, expect) {
            // Keep a large copy, so that a retry only has to publish it.
            if copy.draft.is_hidden() {
                self.unfinished = Some((request, copy));
            }
            return Err(error);
        }
        self.tree.node(copy.draft.root())
    }

    /// Rejects copying a folder into itself, or over a folder that contains the source.
    fn check_no_overlap(
        &self,
        source: &Node,
        parent: NodeId,
        replaced: Option<&Node>,
    ) -> Result<()> {
        let catalog = &**self.tree.catalog();
        let overwrites_source = match replaced {
            Some(replaced) => is_within(catalog, source.id, replaced.id)?,
            None => false,
        };
        if overwrites_source || (source.is_folder() && is_within(catalog, parent, source.id)?) {
            return Err(Error::invalid(
                "cannot copy onto or into the source, or over a folder that contains it",
            ));
        }
        Ok(())
    }

    fn build(&self, source: &Node, to: Location, depth: CopyDepth) -> Result<CopyJob<'a>> {
        let root = self.tree.catalog().new_id()?;
        let mut copy = self.new_job(root, acl::default_acl(&**self.tree.catalog(), to.0)?);
        self.add_node(&mut copy, source, root, to)?;
        if depth == CopyDepth::Infinity && source.is_folder() {
            self.add_members(&mut copy, source, |_| Ok(()))?;
        }
        copy.record_possession()?;
        Ok(copy)
    }

    fn new_job(&self, root: NodeId, default_acl: Option<Vec<u8>>) -> CopyJob<'a> {
        let draft = DraftFolder::new(self.commits, self.actor, root);
        let shared_chunks = self
            .cross_project
            .map(|(source_drive, chunks)| SharedChunks::new(source_drive, chunks));
        CopyJob {
            draft,
            default_acl,
            ids_without_xattrs: 0..0,
            shared_chunks,
            lock: None,
        }
    }

    /// Copies everything below the folder `source`, and stops if `check` rejects a node.
    fn add_members(
        &self,
        copy: &mut CopyJob<'a>,
        source: &Node,
        check: impl Fn(&Node) -> Result<()>,
    ) -> Result<()> {
        let mut folders = vec![(source.id, times_of(source), copy.draft.root())];
        // In a move, maps each hard-linked source file to its copy, which gets the other names too.
        let mut linked: HashMap<NodeId, NodeId> = HashMap::new();
        while let Some((source_folder, times, to)) = folders.pop() {
            for entry in self.source_tree.entries(source_folder) {
                let entry = entry?;
                check(&entry.node)?;
                self.commit_if_full(copy)?;

                if let Some(&node) = linked.get(&entry.node.id) {
                    copy.draft.push(Op::Link {
                        node,
                        parent: to,
                        name: entry.name,
                    });
                    continue;
                }

                let id = self.tree.catalog().new_id()?;
                self.add_node(copy, &entry.node, id, (to, entry.name))?;
                if entry.node.is_folder() {
                    folders.push((entry.node.id, times_of(&entry.node), id));
                } else if self.is_move {
                    copy.draft.push(Op::SetAttrs {
                        node: id,
                        attrs: times_of(&entry.node),
                    });
                    if entry.node.nlink > 1 {
                        linked.insert(entry.node.id, id);
                    }
                }
            }

            // A folder's times come last, because adding entries changes them.
            if self.is_move {
                self.commit_if_full(copy)?;
                copy.draft.push(Op::SetAttrs {
                    node: to,
                    attrs: times,
                });
            }
        }
        Ok(())
    }

    fn commit_if_full(&self, copy: &mut CopyJob<'a>) -> Result<()> {
        if !copy.draft.is_full() {
            return Ok(());
        }
        if copy.lock.is_none() {
            copy.lock = Some(self.commits.lock_copies(self.actor)?);
        }
        self.check_permission()?;
        copy.commit_batch()
    }

    /// Adds the operations that copy one node, without its members, as node `id`.
    fn add_node(
        &self,
        copy: &mut CopyJob<'_>,
        source: &Node,
        id: NodeId,
        to: Location,
    ) -> Result<()> {
        stop::step()?;
        if let Some(shared_chunks) = &mut copy.shared_chunks {
            shared_chunks.add(source)?;
        }

        let catalog = &**self.source_tree.catalog();
        let mut xattrs = Vec::new();
        for name in copy.xattr_names(source.id, catalog)? {
            // The attribute may have been removed since it was listed.
            if let Some(value) = existing(catalog.xattr(source.id, &name))? {
                xattrs.push((name, value));
            }
        }

        let node = NewNode {
            id,
            kind: source.kind,
            mode: source.mode,
            uid: self.actor.uid,
            gid: self.actor.gid,
            content: source.content.clone(),
            mtime: Some(source.mtime),
            draft: false,
        };
        if self.is_move {
            let node = Box::new(NewNode {
                uid: source.uid,
                gid: source.gid,
                ..node
            });
            copy.draft.push(Op::Create {
                parent: to.0,
                name: to.1,
                node,
            });
        } else {
            // Every node in the copy inherits the same default ACL.
            let creation =
                acl::create_ops_for_copy(copy.default_acl.as_deref(), to, node, &mut xattrs)?;
            for op in creation {
                copy.draft.push(op);
            }
        }

        for (name, value) in xattrs {
            copy.draft.push(Op::SetXattr {
                node: id,
                name,
                value: Some(value),
                mode: XattrMode::Any,
            });
        }

        // Within a project the stored content hash is already shared, so only cross-project copies
        // need it stored.
        if let Some((source_drive, _)) = self.cross_project
            && let Some(root) = source.manifest_root()
            && let Some(hash) = source_drive.hashes().verified(root)?
            && let Some(op) = store_hash_op(root, hash)
        {
            copy.draft.push(op);
        }
        Ok(())
    }
}

fn times_of(node: &Node) -> Attrs {
    Attrs {
        atime: Some(node.atime),
        mtime: Some(node.mtime),
        btime: Some(node.btime),
        ..Attrs::default()
    }
}

/// Returns the operation that removes `replaced`, which the copy replaces.
fn removal_op(replaced: &Node, (parent, name): &Location, replace: Replace) -> Result<Op> {
    let mode = match replace {
        Replace::Nothing => return Err(Error::exists(format!("{name} already exists"))),
        Replace::Tree => Unlink::Tree,
        Replace::Posix if replaced.is_folder() => Unlink::EmptyFolder,
        Replace::Posix => Unlink::File,
    };
    Ok(Op::Unlink {
        parent: *parent,
        name: name.clone(),
        mode,
    })
}
