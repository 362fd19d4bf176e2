//! Copies: new nodes that refer to the same chunks, without copying content.

use super::copied_from::TakenChunks;
use super::hashes::store_hash;
use super::steps::DraftFolder;
use crate::{Actor, Destination, Drive, KeyedLock, acl, is_within};
use larder_core::{Error, Location, Node, NodeId, Result, Timestamp, existing, stop};
use larder_store::catalog::{NewNode, Replace, Unlink, XattrMode};
use larder_store::{Catalog, DirEntry, Expect, Op};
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
    drive: &'a Drive,
    /// The drive that has the source: the same one, or that of another project.
    from: &'a Drive,
    actor: &'a Actor,
    /// Copies get the access control lists of their sources, not those of their new folder.
    keeps_acls: bool,
    /// Copies belong to the owners of their sources, not to the actor.
    keeps_owners: bool,
    /// The time as of which folders are copied; `None` for the present.
    time: Option<Timestamp>,
    /// Decides before each commit whether the copy may go on; `None` if it always may.
    permission: Option<&'a dyn Fn() -> Result<()>>,
    /// A large copy without a name.
    unfinished: Option<Copy<'a>>,
}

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
        Copier {
            drive: self,
            from,
            actor,
            keeps_acls: false,
            keeps_owners: false,
            time: None,
            permission: None,
            unfinished: None,
        }
    }

    /// Restores a node that still exists elsewhere: makes a copy, with the same access control lists. On a
    /// server, it has the same owner, too: another one might read what is private. A device cannot decide
    /// that. With a `time`, the copy of a folder has what the folder had then.
    ///
    /// # Errors
    /// Same as [`Copier::copy`].
    pub(crate) fn restore_copy(
        &self,
        actor: &Actor,
        source: NodeId,
        to: Location,
        time: Option<Timestamp>,
    ) -> Result<Node> {
        let keeps_owners = self.catalog().outbox().is_none();
        let mut copier = Copier { keeps_acls: true, keeps_owners, time, ..self.copier(actor) };
        copier.copy(source, CopyDepth::Infinity, to)
    }

    /// Does the same as [`Copier::copy`], in one attempt.
    ///
    /// # Errors
    /// Same as [`Copier::copy`].
    pub fn copy(
        &self,
        actor: &Actor,
        source: NodeId,
        depth: CopyDepth,
        to: impl Into<Destination>,
    ) -> Result<Node> {
        self.copier(actor).copy(source, depth, to)
    }

    /// Refuses a copy into the source itself, and one that replaces a folder that holds the source.
    fn check_apart(&self, source: &Node, parent: NodeId, old: Option<&Node>) -> Result<()> {
        let overwrites_source = match old {
            Some(old) => is_within(self.catalog(), source.id, old.id)?,
            None => false,
        };
        if overwrites_source || (source.is_folder() && is_within(self.catalog(), parent, source.id)?) {
            return Err(Error::invalid(
                "cannot copy onto or into the source, or over a folder that contains it",
            ));
        }
        Ok(())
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
        let drive = self.drive;
        let _hold = self.from.hold();
        let source = self.from.node(source)?;
        let old = drive.catalog().lookup(to.0, &to.1).ok();
        if drive.is_same_project(self.from) {
            drive.check_apart(&source, to.0, old.as_ref())?;
        }
        if old.is_none() {
            drive.check_room(source.head().map_or(0, |head| head.allocated_bytes))?;
        }
        let mut ops = Vec::new();
        if let Some(old) = &old {
            ops.push(removal(old, &to, replace)?);
            // The last commit checks this again, when a large copy has been made.
            drive.locks.check_ahead(self.actor, &ops)?;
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
        drive.node(copy.steps.top())
    }

    fn make(&self, source: &Node, of: Request) -> Result<Copy<'a>> {
        let top = self.drive.catalog().new_id()?;
        let to = of.1.clone();
        let depth = of.2;
        let default_acl = acl::default_of(self.drive.catalog(), to.0)?;
        let steps = DraftFolder::new(self.drive, self.actor, top);
        let is_elsewhere = !self.drive.is_same_project(self.from);
        let taken = is_elsewhere.then(|| TakenChunks::new(self.from, self.drive));
        let mut copy = Copy { of, steps, default_acl, bare: 0..0, taken, lock: None };
        self.add(&mut copy, source, top, to)?;
        let is_deep = depth == CopyDepth::Infinity && source.is_folder();
        let mut folders = Vec::from_iter(is_deep.then_some((source.id, top)));
        while let Some((from, to)) = folders.pop() {
            for entry in self.entries(from) {
                let entry = entry?;
                if copy.steps.is_full() {
                    if copy.lock.is_none() {
                        copy.lock = Some(self.drive.copy_locks.lock(&self.actor.user)?);
                    }
                    self.check_permission()?;
                    copy.store()?;
                }
                let id = self.drive.catalog().new_id()?;
                self.add(&mut copy, &entry.node, id, (to, entry.name))?;
                folders.extend(entry.node.is_folder().then_some((entry.node.id, id)));
            }
        }
        copy.record_chunks()?;
        Ok(copy)
    }

    /// Returns the entries of a folder to copy.
    fn entries(&self, folder: NodeId) -> Box<dyn Iterator<Item = Result<DirEntry>> + 'a> {
        match self.time {
            None => Box::new(self.from.entries(folder)),
            Some(time) => Box::new(self.from.entries_at(folder, time)),
        }
    }

    /// Adds the operations that copy one node, without its members, as node `id`.
    fn add(&self, copy: &mut Copy<'_>, source: &Node, id: NodeId, to: Location) -> Result<()> {
        stop::step()?;
        if let Some(taken) = &mut copy.taken {
            taken.add(source)?;
        }
        let catalog = self.from.catalog();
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
        if copy.taken.is_some()
            && let Some(head) = source.head()
            && let Some(hash) = self.from.verified_hash(head)?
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
