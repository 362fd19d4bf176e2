//! Copies files and folders by creating new nodes that reference the same chunks. No content is
//! duplicated.

use super::cross_project::SharedChunks;
use super::draft_folder::DraftFolder;
use super::hashes::store_hash_op;
use crate::conflict::CONFLICT_XATTR;
use crate::{Actor, Commits, Destination, Drive, KeyedLock, Tree, acl, is_within};
use larder_core::{Error, Location, Node, NodeId, ProjectNumber, Result, existing, stop};
use larder_store::catalog::moves::{MoveDetails, MoveRole, Provenance};
use larder_store::catalog::{Attrs, NewNode, Replace, Unlink, XattrMode};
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
    /// The source project, if the copy is part of a move. Such a copy keeps owners, ACLs, times and
    /// hard links, and records the provenance of each node.
    moved_from: Option<ProjectNumber>,
    /// Optional permission check that runs before each commit.
    permission_check: Option<&'a dyn Fn() -> Result<()>>,
    /// A large copy that has been built but not yet published.
    unfinished: Option<(CopyRequest, CopyJob<'a>)>,
}

/// The source, destination and depth of a copy.
type CopyRequest = (NodeId, Location, CopyDepth);

/// The name and the value of an extended attribute.
type Xattr = (Vec<u8>, Vec<u8>);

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

/// The complete but hidden copy of a move between projects. Dropping it removes the copy.
pub(crate) struct MoveCopy<'a> {
    job: CopyJob<'a>,
    /// `None` if the copy has filled the root of a hidden project.
    to: Option<Location>,
}

impl MoveCopy<'_> {
    /// Returns the top node of the copy.
    pub(crate) fn id(&self) -> NodeId {
        self.job.draft.root()
    }

    /// Makes the copy visible with one commit that begins with `leading_ops`. Waits neither for the
    /// disk nor for mounts.
    pub(crate) fn publish(mut self, leading_ops: Vec<Op>, expect: Vec<Expect>) -> Result<()> {
        let draft = &mut self.job.draft;
        match self.to {
            Some(to) => draft.publish_without_waiting(to, leading_ops, expect),
            None => Ok(()),
        }
    }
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
            moved_from: None,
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

    /// Copies the node `source` of the project `from` as part of a move, through `commits`. Without
    /// a location, a folder is copied onto the root, so the project must be new and still hidden.
    pub(crate) fn copy_for_move(
        mut self,
        commits: &'a Commits,
        (from, source): (ProjectNumber, &Node),
        to: Option<Location>,
        details: MoveDetails,
    ) -> Result<MoveCopy<'a>> {
        self.commits = commits;
        self.moved_from = Some(from);

        let root = match to {
            Some(_) => self.tree.catalog().new_id()?,
            None => NodeId::ROOT,
        };
        let default_acl = None;
        let mut job = self.new_job(root, default_acl);
        match to.clone() {
            Some(to) => self.add_node(&mut job, source, root, to)?,
            None => self.add_root(&mut job, source)?,
        }
        let provenance = Provenance {
            project: from,
            node: source.id,
            role: MoveRole::Top(details),
        };
        job.draft.push(provenance.record_op(root));
        if source.is_folder() {
            self.add_members(&mut job, source, root)?;
        }

        // Leave little for the final commit, during which the source project is blocked.
        if job.draft.is_hidden() || to.is_none() {
            job.commit_batch()?;
        }
        job.record_possession()?;
        self.check_permission()?;
        Ok(MoveCopy { job, to })
    }

    /// Returns the operations that copy nodes of the project `from` to locations below `folder`, as
    /// part of a move. Keep the returned chunks until the operations are committed.
    pub(crate) fn refill_for_move(
        mut self,
        from: ProjectNumber,
        folder: NodeId,
        members: Vec<(Node, Location)>,
    ) -> Result<(Vec<Op>, Option<SharedChunks<'a>>)> {
        self.moved_from = Some(from);
        let default_acl = None;
        let mut job = self.new_job(folder, default_acl);
        job.draft.defer();

        for (source, to) in members {
            let id = self.add_member(&mut job, &source, to)?;
            if source.is_folder() {
                self.add_members(&mut job, &source, id)?;
            }
        }
        job.record_possession()?;
        Ok((job.draft.take_ops(), job.shared_chunks))
    }

    /// Adds the operations that give the root the attributes of the folder `source`.
    fn add_root(&self, copy: &mut CopyJob<'_>, source: &Node) -> Result<()> {
        let attrs = Attrs {
            mode: Some(source.mode),
            uid: Some(source.uid),
            gid: Some(source.gid),
            ..Attrs::default()
        };
        let node = NodeId::ROOT;
        copy.draft.push(Op::SetAttrs { node, attrs });
        for xattr in self.read_xattrs(copy, source.id)? {
            copy.draft.push(set_xattr_op(node, xattr));
        }
        Ok(())
    }

    fn read_xattrs(&self, copy: &mut CopyJob<'_>, source: NodeId) -> Result<Vec<Xattr>> {
        let catalog = &**self.source_tree.catalog();
        let mut xattrs = Vec::new();
        for name in copy.xattr_names(source, catalog)? {
            // A conflict record refers to the nodes of its own project.
            if self.cross_project.is_some() && name == CONFLICT_XATTR {
                continue;
            }
            // The attribute may have been removed since it was listed.
            if let Some(value) = existing(catalog.xattr(source, &name))? {
                xattrs.push((name, value));
            }
        }
        Ok(xattrs)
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
            self.add_members(&mut copy, source, root)?;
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

    /// Copies everything below the folder `source` into the folder `top`.
    fn add_members(&self, copy: &mut CopyJob<'a>, source: &Node, top: NodeId) -> Result<()> {
        let mut folders = vec![(source.id, times_of(source), top)];
        // In a move, maps each hard-linked source file to its copy, which gets the other names too.
        let mut linked: HashMap<NodeId, NodeId> = HashMap::new();
        while let Some((source_folder, times, to)) = folders.pop() {
            for entry in self.source_tree.entries(source_folder) {
                let entry = entry?;
                self.commit_if_full(copy)?;

                if let Some(&node) = linked.get(&entry.node.id) {
                    copy.draft.push(Op::Link {
                        node,
                        parent: to,
                        name: entry.name,
                    });
                    continue;
                }

                let id = self.add_member(copy, &entry.node, (to, entry.name))?;
                if entry.node.is_folder() {
                    folders.push((entry.node.id, times_of(&entry.node), id));
                } else if self.moved_from.is_some() && entry.node.nlink > 1 {
                    linked.insert(entry.node.id, id);
                }
            }

            // A folder's times come last, because adding entries changes them.
            if self.moved_from.is_some() {
                self.commit_if_full(copy)?;
                copy.draft.push(Op::SetAttrs {
                    node: to,
                    attrs: times,
                });
            }
        }
        Ok(())
    }

    /// Adds the operations that copy one node inside a folder, and returns the id of its copy.
    fn add_member(&self, copy: &mut CopyJob<'_>, source: &Node, to: Location) -> Result<NodeId> {
        let id = self.tree.catalog().new_id()?;
        self.add_node(copy, source, id, to)?;
        if let Some(project) = self.moved_from {
            let provenance = Provenance {
                project,
                node: source.id,
                role: MoveRole::Inside,
            };
            copy.draft.push(provenance.record_op(id));
        }
        Ok(id)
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

        let mut xattrs = self.read_xattrs(copy, source.id)?;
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
        if self.moved_from.is_some() {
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
            if !source.is_folder() {
                let attrs = times_of(source);
                copy.draft.push(Op::SetAttrs { node: id, attrs });
            }
        } else {
            // Every node in the copy inherits the same default ACL.
            let creation =
                acl::create_ops_for_copy(copy.default_acl.as_deref(), to, node, &mut xattrs)?;
            for op in creation {
                copy.draft.push(op);
            }
        }

        for xattr in xattrs {
            copy.draft.push(set_xattr_op(id, xattr));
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

fn set_xattr_op(node: NodeId, (name, value): Xattr) -> Op {
    Op::SetXattr {
        node,
        name,
        value: Some(value),
        mode: XattrMode::Any,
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
pub(crate) fn removal_op(
    replaced: &Node,
    (parent, name): &Location,
    replace: Replace,
) -> Result<Op> {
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
