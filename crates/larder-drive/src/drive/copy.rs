//! Copies: new nodes that refer to the same chunks, without copying content.

use super::copied_from::TakenChunks;
use super::hashes::store_hash;
use super::steps::DraftFolder;
use crate::{Actor, Commits, Destination, Drive, KeyedLock, Tree, acl, is_within};
use larder_core::{Error, Location, Node, NodeId, Result, existing, stop};
use larder_store::catalog::{NewNode, Replace, Unlink, XattrMode};
use larder_store::{Catalog, ChunkStore, DirEntry, Expect, Op};
use std::ops::Range;

/// The depth of a copy. Source: RFC 4918 § 9.8.3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDepth {
    /// Only the folder itself, without its members.
    Zero,
    /// The folder and everything below it.
    Infinity,
}

/// Makes one copy, and tries again if other commits interfere. A large folder is copied only once: the next
/// attempt only gives the copy its name. Dropping the copier removes a copy without a name.
pub struct Copier<'a> {
    tree: &'a Tree,
    commits: &'a Commits,
    /// The tree that has the source.
    from: &'a Tree,
    /// For a source in another project: its drive, and the chunks of this one.
    elsewhere: Option<(&'a Drive, &'a dyn ChunkStore)>,
    actor: &'a Actor,
    /// Copies get the access control lists of their sources, not those of their new folder.
    keeps_acls: bool,
    /// Copies belong to the owners of their sources, not to the actor.
    keeps_owners: bool,
    /// Lists folders as of the time that is copied; `None` for the present.
    past: Option<PastEntries<'a>>,
    /// Decides before each commit whether the copy may go on; `None` if it always may.
    permission: Option<&'a dyn Fn() -> Result<()>>,
    /// A large copy without a name.
    unfinished: Option<Copy<'a>>,
}

/// The entries of a folder.
type Entries<'a> = Box<dyn Iterator<Item = Result<DirEntry>> + 'a>;
/// Lists a folder as it was.
pub(crate) type PastEntries<'a> = Box<dyn Fn(NodeId) -> Entries<'a> + 'a>;

/// The source, the place and the depth of a copy.
type Request = (NodeId, Location, CopyDepth);

/// A copy in progress.
struct Copy<'a> {
    of: Request,
    steps: DraftFolder<'a>,
    /// The default access control list of the folder that gets the copy.
    default_acl: Option<Vec<u8>>,
    /// Ids of sources without extended attributes. Looked up again for each commit.
    bare: Range<u64>,
    /// The chunks that another project has; `None` for a copy within a project.
    taken: Option<TakenChunks<'a>>,
    /// Held from the first commit on, until the copy is complete or removed.
    lock: Option<KeyedLock<'a>>,
}

impl Drive {
    /// Starts a copy that may need several attempts.
    pub fn copier<'a>(&'a self, actor: &'a Actor) -> Copier<'a> {
        self.copier_from(self, actor)
    }

    /// Does the same for a source in `from`, which may be the drive of another project of the same server.
    /// The actor must be allowed to read there.
    pub fn copier_from<'a>(&'a self, from: &'a Drive, actor: &'a Actor) -> Copier<'a> {
        let elsewhere = (!self.is_same_project(from)).then(|| (from, self.chunks()));
        Copier { from: from.tree(), elsewhere, ..Copier::new(self.tree(), self.commits(), actor) }
    }

    /// Does the same as [`Copier::copy`], in one attempt.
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

impl Copy<'_> {
    /// Commits the operations so far.
    fn store(&mut self) -> Result<()> {
        self.bare = 0..0;
        self.record_chunks()?;
        self.steps.store()?;
        if let Some(taken) = &mut self.taken {
            taken.release();
        }
        Ok(())
    }

    /// Returns the names of a source's extended attributes. Most sources have none, so those with higher ids
    /// are looked up with it.
    fn xattrs_of(&mut self, source: NodeId, catalog: &dyn Catalog) -> Result<Vec<Vec<u8>>> {
        if self.bare.contains(&source.0) {
            return Ok(Vec::new());
        }
        let next = catalog.first_xattrs_from(source)?;
        if next == Some(source) {
            return catalog.xattrs(source);
        }
        self.bare = source.0..next.map_or(u64::MAX, |next| next.0);
        Ok(Vec::new())
    }

    /// Lets the next commit refer to chunks of another project.
    fn record_chunks(&mut self) -> Result<()> {
        self.taken.as_mut().map_or(Ok(()), TakenChunks::record)
    }
}

impl<'a> Copier<'a> {
    /// Starts a copy within a tree.
    pub(crate) fn new(tree: &'a Tree, commits: &'a Commits, actor: &'a Actor) -> Self {
        Self {
            tree,
            commits,
            from: tree,
            elsewhere: None,
            actor,
            keeps_acls: false,
            keeps_owners: false,
            past: None,
            permission: None,
            unfinished: None,
        }
    }

    /// Makes the copy one that restores its source: it has the same access control lists. On a server, it has
    /// the same owner, too: another one might read what is private. A device cannot decide that. With
    /// `past`, the copy of a folder has what the folder had then.
    pub(crate) fn restoring(self, past: Option<PastEntries<'a>>) -> Self {
        Self { keeps_acls: true, keeps_owners: !self.commits.are_queued(), past, ..self }
    }

    /// Calls `permission` before each commit. An error of it ends the copy, which then leaves nothing.
    pub fn permitted_by(self, permission: &'a dyn Fn() -> Result<()>) -> Self {
        Self { permission: Some(permission), ..self }
    }

    fn check_permission(&self) -> Result<()> {
        self.permission.map_or(Ok(()), |permission| permission())
    }

    /// Copies `source` to `to` if its preconditions hold at the last commit. That one shows the copy as a
    /// whole, and moves a replaced node to the history. The copy keeps modification times, permissions and
    /// extended attributes, but no privileges, see [`crate::privileges`]. The actor becomes the owner. Access
    /// control lists come from the default one of the new folder, as with cp(1).
    ///
    /// # Errors
    /// `Exists` as [`Destination::replace`] demands; `Invalid` for a copy into itself, or over a folder that
    /// holds the source; `NotFound` for a missing parent; `Conflict` if a precondition no longer holds, and
    /// another attempt may succeed; `Locked`; `QuotaExceeded`; errors of [`Copier::permitted_by`].
    pub fn copy(&mut self, source: NodeId, depth: CopyDepth, to: impl Into<Destination>) -> Result<Node> {
        let Destination { to, replace, mut expect } = to.into();
        let _hold = self.elsewhere.map_or(self.commits, |(from, _)| from.commits()).hold();
        let source = self.from.node(source)?;
        let old = self.tree.catalog().lookup(to.0, &to.1).ok();
        if self.elsewhere.is_none() {
            self.check_apart(&source, to.0, old.as_ref())?;
        }
        if old.is_none() {
            self.commits.quota().check_room(source.head().map_or(0, |head| head.allocated_bytes))?;
        }
        let mut ops = Vec::new();
        if let Some(old) = &old {
            ops.push(removal(old, &to, replace)?);
            // The last commit checks this again, when a large copy has been made.
            self.commits.locks().check_ahead(self.actor, &ops)?;
        }
        expect.push(Expect::Name(to.0, to.1.clone(), old.map(|node| node.id)));
        let of = (source.id, to.clone(), depth);
        // An unfinished copy for another request is dropped first: the new one may wait for its lock.
        let unfinished = self.unfinished.take().filter(|copy| copy.of == of);
        let mut copy = unfinished.map_or_else(|| self.make(&source, of), Ok)?;
        self.check_permission()?;
        if let Err(error) = copy.steps.publish(to, ops, expect) {
            self.unfinished = Some(copy).filter(|copy| copy.steps.is_hidden());
            return Err(error);
        }
        self.tree.node(copy.steps.top())
    }

    /// Refuses a copy into the source itself, and one that replaces a folder that holds the source.
    fn check_apart(&self, source: &Node, parent: NodeId, old: Option<&Node>) -> Result<()> {
        let catalog = &**self.tree.catalog();
        let overwrites_source = match old {
            Some(old) => is_within(catalog, source.id, old.id)?,
            None => false,
        };
        if overwrites_source || (source.is_folder() && is_within(catalog, parent, source.id)?) {
            return Err(Error::invalid(
                "cannot copy onto or into the source, or over a folder that contains it",
            ));
        }
        Ok(())
    }

    fn make(&self, source: &Node, of: Request) -> Result<Copy<'a>> {
        let top = self.tree.catalog().new_id()?;
        let to = of.1.clone();
        let depth = of.2;
        let default_acl = acl::default_of(&**self.tree.catalog(), to.0)?;
        let steps = DraftFolder::new(self.commits, self.actor, top);
        let taken = self.elsewhere.map(|(from, chunks)| TakenChunks::new(from, chunks));
        let mut copy = Copy { of, steps, default_acl, bare: 0..0, taken, lock: None };
        self.add(&mut copy, source, top, to)?;
        let is_deep = depth == CopyDepth::Infinity && source.is_folder();
        let mut folders = Vec::from_iter(is_deep.then_some((source.id, top)));
        while let Some((from, to)) = folders.pop() {
            for entry in self.entries(from) {
                let entry = entry?;
                if copy.steps.is_full() {
                    if copy.lock.is_none() {
                        copy.lock = Some(self.commits.lock_copies(self.actor)?);
                    }
                    self.check_permission()?;
                    copy.store()?;
                }
                let id = self.tree.catalog().new_id()?;
                self.add(&mut copy, &entry.node, id, (to, entry.name))?;
                folders.extend(entry.node.is_folder().then_some((entry.node.id, id)));
            }
        }
        copy.record_chunks()?;
        Ok(copy)
    }

    /// Returns the entries of a folder to copy.
    fn entries(&self, folder: NodeId) -> Entries<'a> {
        match &self.past {
            None => Box::new(self.from.entries(folder)),
            Some(past) => past(folder),
        }
    }

    /// Adds the operations that copy one node, without its members, as node `id`.
    fn add(&self, copy: &mut Copy<'_>, source: &Node, id: NodeId, to: Location) -> Result<()> {
        stop::step()?;
        if let Some(taken) = &mut copy.taken {
            taken.add(source)?;
        }
        let catalog = &**self.from.catalog();
        let mut xattrs = Vec::new();
        for name in copy.xattrs_of(source.id, catalog)? {
            // It may have been removed since it was listed.
            xattrs.extend(existing(catalog.xattr(source.id, &name))?.map(|value| (name, value)));
        }
        let actor = (self.actor.uid, self.actor.gid);
        let (uid, gid) = if self.keeps_owners { (source.uid, source.gid) } else { actor };
        let node = NewNode {
            id,
            kind: source.kind,
            mode: source.mode,
            uid,
            gid,
            content: source.content.clone(),
            mtime: Some(source.mtime),
            draft: false,
        };
        let creation = if self.keeps_acls {
            let (parent, name) = to;
            vec![Op::Create { parent, name, node: Box::new(node) }]
        } else {
            // Nodes that are copied into a new folder inherit the same list.
            acl::creation_of_copy(copy.default_acl.as_deref(), to, node, &mut xattrs)?
        };
        creation.into_iter().for_each(|op| copy.steps.push(op));
        for (name, value) in xattrs {
            copy.steps.push(Op::SetXattr { node: id, name, value: Some(value), mode: XattrMode::Any });
        }
        // Within a project, copies share the hash of their content.
        if let Some((from, _)) = self.elsewhere
            && let Some(head) = source.head()
            && let Some(hash) = from.hashes().verified(head)?
        {
            store_hash(head, hash).into_iter().for_each(|op| copy.steps.push(op));
        }
        Ok(())
    }
}

/// Returns the operation that removes `old`, which the copy replaces.
fn removal(old: &Node, (parent, name): &Location, replace: Replace) -> Result<Op> {
    let what = match replace {
        Replace::Nothing => return Err(Error::exists(format!("{name} already exists"))),
        Replace::Tree => Unlink::Tree,
        Replace::Posix if old.is_folder() => Unlink::EmptyFolder,
        Replace::Posix => Unlink::File,
    };
    Ok(Op::Unlink { parent: *parent, name: name.clone(), what })
}
