//! Lets the history of files follow them, after they have moved to another project.
//!
//! One commit in the destination gives each copy the earlier contents of its original. The next one
//! withdraws the original from the source. A crash between the two leaves the versions in both
//! projects, and a repetition goes on from there.

mod recognized;

pub use recognized::{ConfirmedMove, MoveEvidence, RecognizedFile};

use super::MoveEnd;
use crate::drive::cross_project::SharedChunks;
use crate::drive::tree::is_concurrent_change;
use crate::history::{FileHistory, moved_versions_id};
use crate::{Actor, Drive, SnapshotPin, is_in_tree, is_purged, retry_on_conflict};
use larder_core::{ManifestRoot, Name, Node, NodeId, Result, existing, stop};
use larder_store::catalog::moves::{MoveRole, Provenance};
use larder_store::catalog::{Deleted, NewNode, PAGE_SIZE, Unlink, entries, paginate, versions};
use larder_store::{Catalog, Durability, Expect, Op};
use std::collections::HashSet;

/// A commit is made once it has this many operations. Bounds how long other commits are blocked.
const BATCH_OPS: usize = 500;
/// A folder stays in the history if more names than this have been moved out of it.
const MAX_FORMER_NAMES: usize = 5000;
/// What Vim, Emacs, Kate and other editors put before and after a file's name for a temporary file.
const TEMPORARY_NAMES: [(&[u8], &[u8]); 6] = [
    (b".", b".swp"),
    (b".", b".swo"),
    (b".", b".kate-swp"),
    (b"#", b"#"),
    (b"", b"~"),
    (b"", b".tmp"),
];

/// Selects the files whose history follows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovedFiles {
    /// The files that the actor alone has written, and that the server has moved.
    Own,
    /// The files that the actor alone has written, and has moved by copying and deleting them.
    OwnCopied,
    /// Like [`MovedFiles::OwnCopied`], for files whose copies the server has compared with them.
    Recognized,
    /// All files that the server has moved. The caller has checked that nobody loses anything.
    All,
    /// Like [`MovedFiles::All`], for files that go back to where they have come from.
    Returned,
}

/// Counts the files of a move by what happens to their history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryCounts {
    /// The files that have taken their history along.
    pub taken: u64,
    /// The files and folders that can still be restored in the source.
    pub left: u64,
}

impl HistoryCounts {
    /// Predicts the counts for moving `nodes` of `drive` with [`MovedFiles::Own`], as `user`. Stops
    /// counting once neither is 0.
    ///
    /// # Errors
    /// `Unavailable` if the work of this thread is canceled; catalog errors.
    pub fn predict((drive, to): (&Drive, &Drive), nodes: &[NodeId], user: &str) -> Result<Self> {
        let mut counts = Self::default();
        let mut pending = nodes.to_vec();
        while (counts.taken == 0 || counts.left == 0)
            && let Some(id) = pending.pop()
        {
            stop::check()?;
            let node = drive.node(id)?;
            if node.is_folder() {
                for entry in entries(drive.catalog(), id) {
                    pending.push(entry?.node.id);
                }
                let deleted = drive.history().deleted_in_folder(id, None, 1)?;
                counts.left += deleted.entries.len() as u64;
            } else if let Some(history) = movable_history(drive, &node, Some(user))?
                && keeps_long_enough((drive, to), &history)
            {
                // The backup of a single file does not come along.
                counts.left += u64::from(history.has_backups && nodes.contains(&id));
                counts.taken += 1;
            } else {
                counts.left += 1;
            }
        }
        Ok(counts)
    }
}

/// Moves the history of files that have moved. Everyone who can read the copies must have been able
/// to read the originals.
#[derive(Clone, Copy)]
pub struct HistoryMove<'a> {
    /// The source.
    pub from: MoveEnd<'a>,
    /// The destination.
    pub to: MoveEnd<'a>,
    /// The mover.
    pub actor: &'a Actor,
    /// The files whose history moves.
    pub files: MovedFiles,
}

/// A folder in the source, and its copy.
struct Folder {
    source: NodeId,
    copy: NodeId,
    /// The index of the parent folder, unless this is the top.
    parent: Option<usize>,
    /// True if a file at any depth has taken its history along.
    has_lost_files: bool,
}

/// The preconditions and operations of a commit that has not been made yet.
#[derive(Default)]
struct Batch {
    expect: Vec<Expect>,
    ops: Vec<Op>,
}

/// One attempt at a [`HistoryMove`].
struct Attempt<'a> {
    plan: HistoryMove<'a>,
    counts: &'a mut HistoryCounts,
    chunks: SharedChunks<'a>,
    arrival: Batch,
    withdrawal: Batch,
    /// The nodes in `withdrawal`.
    withdrawn: HashSet<NodeId>,
    /// The number of files in `withdrawal`.
    batch_files: u64,
    _pin: SnapshotPin,
}

impl HistoryMove<'_> {
    /// Moves the history of the node `source`, and of everything below it, to `copy`. The commits
    /// survive a process crash.
    ///
    /// # Errors
    /// `Conflict` if the files keep changing; store errors. The call can be repeated.
    pub fn run(self, source: NodeId, copy: NodeId) -> Result<HistoryCounts> {
        self.attempt(|attempt| attempt.move_tree(source, copy))
    }

    /// Runs `work`, and repeats it if the files change meanwhile.
    fn attempt(
        self,
        mut work: impl FnMut(&mut Attempt<'_>) -> Result<()>,
    ) -> Result<HistoryCounts> {
        let actor = Actor {
            suppresses_loss_alerts: true,
            ..self.actor.clone()
        };
        let mut counts = HistoryCounts::default();
        retry_on_conflict(is_concurrent_change, || {
            counts.left = 0;
            let mut attempt = Attempt {
                plan: HistoryMove {
                    actor: &actor,
                    ..self
                },
                counts: &mut counts,
                chunks: SharedChunks::new(self.from.drive, self.to.drive.chunks()),
                arrival: Batch::default(),
                withdrawal: Batch::default(),
                withdrawn: HashSet::new(),
                batch_files: 0,
                _pin: self.from.drive.commits().pin_snapshot(),
            };
            work(&mut attempt)
        })?;
        Ok(counts)
    }
}

impl<'a> Attempt<'a> {
    fn originals(&self) -> &'a dyn Catalog {
        self.plan.from.drive.catalog()
    }

    fn copies(&self) -> &'a dyn Catalog {
        self.plan.to.drive.catalog()
    }

    fn move_tree(&mut self, source: NodeId, copy: NodeId) -> Result<()> {
        let Some(top) = retained(self.originals(), source)? else {
            return Ok(());
        };
        if !top.is_folder() {
            let copy = existing(self.copies().node(copy))?;
            if is_in_tree(self.originals(), source)? {
                self.counts.left += 1;
            } else if let Some(history) = self.move_file(&top, copy.clone())?
                && let Some(copy) = copy
            {
                self.counts.left += u64::from(history.has_backups);
                self.move_temporary_files_of(&top, &copy)?;
            }
            return self.commit();
        }

        // Parents come before their subfolders.
        let mut folders = vec![Folder {
            source,
            copy,
            parent: None,
            has_lost_files: false,
        }];
        let mut index = 0;
        while index < folders.len() {
            self.move_entries(&mut folders, index)?;
            index += 1;
        }
        self.commit()?;
        self.withdraw_emptied(folders)
    }

    /// Moves the history of the files in `folders[index]`, and appends its subfolders.
    fn move_entries(&mut self, folders: &mut Vec<Folder>, index: usize) -> Result<()> {
        let drive = self.plan.from.drive;
        let source = folders[index].source;

        // A folder stays in the tree if the device that has copied it excludes some of its files.
        let has_left = !is_in_tree(self.originals(), source)?;
        for entry in entries(self.originals(), source) {
            let entry = entry?;
            if has_left || entry.node.is_folder() {
                self.move_entry(folders, index, (&entry.name, &entry.node))?;
            }
        }

        let mut after = None;
        loop {
            let page = drive
                .history()
                .deleted_in_folder(source, after.as_ref(), PAGE_SIZE)?;
            for entry in &page.entries {
                if self.may_have_moved(&entry.deletion)? {
                    self.move_entry(folders, index, (&entry.deletion.name, &entry.node))?;
                } else {
                    self.counts.left += 1;
                }
            }
            after = page.next;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns true if `deletion` has removed the last node with its name.
    fn may_have_moved(&self, deletion: &Deleted) -> Result<bool> {
        let catalog = self.originals();
        let location = (deletion.parent, deletion.name.clone());
        Ok(!deletion.had_other_links
            && catalog
                .deletions_at(&location, Some(deletion), 1)?
                .is_empty()
            && (self.plan.files != MovedFiles::OwnCopied
                || existing(catalog.lookup(location.0, &location.1))?.is_none()))
    }

    fn move_entry(
        &mut self,
        folders: &mut Vec<Folder>,
        index: usize,
        (name, source): (&Name, &Node),
    ) -> Result<()> {
        stop::check()?;
        let copy = existing(self.copies().lookup(folders[index].copy, name))?;
        if !source.is_folder() {
            let is_taken = self.move_file(source, copy)?.is_some();
            folders[index].has_lost_files |= is_taken;
            return Ok(());
        }

        match copy {
            Some(copy) if self.is_copy(&copy, source)? => folders.push(Folder {
                source: source.id,
                copy: copy.id,
                parent: Some(index),
                has_lost_files: false,
            }),
            _ => self.counts.left += 1,
        }
        Ok(())
    }

    fn is_copy(&self, copy: &Node, source: &Node) -> Result<bool> {
        let HistoryMove {
            from, to, actor, ..
        } = self.plan;
        if copy.kind != source.kind || copy.draft || copy.nlink == 0 {
            return Ok(false);
        }
        if self.plan.files == MovedFiles::Recognized {
            return Ok(true);
        }
        if self.plan.files != MovedFiles::OwnCopied {
            return are_counterparts((from, source.id), (to, copy.id));
        }

        // The server cannot tell that a copy is the same file. If the device is wrong, the mover's
        // own versions end up with another of the mover's files.
        let user = Some(actor.user.as_str());
        Ok(copy.is_folder()
            || (to.drive.history().content_author(copy)?.user.as_deref() == user
                && from.drive.history().last_author(source)?.user.as_deref() == user))
    }

    /// Adds a file that has left the source's tree to the batch. Returns its history, unless that
    /// stays.
    fn move_file(&mut self, source: &Node, copy: Option<Node>) -> Result<Option<FileHistory>> {
        let writer = match self.plan.files {
            MovedFiles::Own | MovedFiles::OwnCopied | MovedFiles::Recognized => {
                Some(self.plan.actor.user.as_str())
            }
            MovedFiles::All | MovedFiles::Returned => None,
        };
        if let Some(copy) = copy
            && self.is_copy(&copy, source)?
            && is_in_tree(self.copies(), copy.id)?
            && let Some(history) = movable_history(self.plan.from.drive, source, writer)?
            && (writer.is_none()
                || keeps_long_enough((self.plan.from.drive, self.plan.to.drive), &history))
        {
            self.add_versions(&copy, &history.contents)?;
            if matches!(
                self.plan.files,
                MovedFiles::OwnCopied | MovedFiles::Recognized
            ) {
                // An undo in the destination must not delete what is now the only copy.
                let provenance = Provenance {
                    project: self.plan.from.project,
                    node: source.id,
                    role: MoveRole::Inside,
                };
                self.arrival.ops.push(provenance.record_op(copy.id));
            }
            self.batch_files += 1;
            self.withdraw(&history.nodes)?;
            return Ok(Some(history));
        }
        self.counts.left += 1;
        Ok(None)
    }

    /// Adds the operations that make `contents` the earlier versions of `copy`, unless it has them.
    fn add_versions(&mut self, copy: &Node, contents: &[Node]) -> Result<()> {
        let Some(current) = copy.manifest_root() else {
            return Ok(());
        };
        let mut present = HashSet::from([current.digest()]);
        for old in versions(self.copies(), copy.id) {
            present.extend(old?.node.manifest_root().map(ManifestRoot::digest));
        }
        let mut roots = contents.iter().filter_map(Node::manifest_root);
        if roots.all(|root| present.contains(&root.digest())) {
            return Ok(());
        }

        let mut states: Vec<&Node> = contents.iter().chain([copy]).collect();
        states.reverse();
        states.dedup_by(|earlier, later| earlier.content == later.content);
        states.reverse();

        // The present content comes last again, so it is no version of its own.
        let mut interim = Some(current.clone());
        for state in &states {
            let Some(root) = state.manifest_root() else {
                continue;
            };
            if root != current {
                self.chunks.add(state)?;
            }
            let set_content = Op::SetContent {
                node: copy.id,
                root: root.clone(),
                mtime: state.mtime,
                interim: interim.take(),
                base: None,
            };
            self.arrival.ops.extend([Op::AdvanceTime, set_content]);
        }

        let last_version = copy.version + states.len() as u64 - 1;
        let marker = Op::MarkApplied(moved_versions_id(copy.id, last_version));
        self.arrival.ops.push(marker);
        self.arrival
            .expect
            .push(Expect::Version(copy.id, copy.version));
        Ok(())
    }

    /// Adds the withdrawal of `nodes` to the batch, and commits it if it is full.
    fn withdraw(&mut self, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            // A file and its backup share their earlier nodes.
            if !self.withdrawn.insert(node.id) {
                continue;
            }
            let unchanged = Expect::Version(node.id, node.version);
            self.withdrawal.expect.push(unchanged);
            self.withdrawal.ops.push(Op::Withdraw { node: node.id });
        }
        if self.arrival.ops.len() + self.withdrawal.ops.len() >= BATCH_OPS {
            self.commit()?;
        }
        Ok(())
    }

    /// Commits the batch. No file in the tree ends up changed, so locks do not matter. All projects
    /// share one log, so the versions are durable in the destination before they leave the source.
    fn commit(&mut self) -> Result<()> {
        self.chunks.record_possession()?;
        let HistoryMove {
            from, to, actor, ..
        } = self.plan;
        for (drive, batch) in [
            (to.drive, std::mem::take(&mut self.arrival)),
            (from.drive, std::mem::take(&mut self.withdrawal)),
        ] {
            if !batch.ops.is_empty() {
                let commits = drive.commits();
                commits.commit_unchecked(actor, batch.expect, batch.ops, Durability::Process)?;
            }
        }
        self.chunks.release();
        self.withdrawn.clear();
        self.counts.taken += std::mem::take(&mut self.batch_files);
        Ok(())
    }

    /// Withdraws the folders in which nothing is left to restore, so that their names are gone too.
    fn withdraw_emptied(&mut self, mut folders: Vec<Folder>) -> Result<()> {
        for index in (0..folders.len()).rev() {
            if folders[index].has_lost_files {
                self.move_temporary_files(folders[index].source, folders[index].copy)?;
                if let Some(parent) = folders[index].parent {
                    folders[parent].has_lost_files = true;
                }
            }
        }
        self.commit()?;

        let mut empty = HashSet::new();
        for folder in folders.iter().rev() {
            if self.has_only(folder.source, |node| Ok(empty.contains(&node.id)))? {
                empty.insert(folder.source);
            }
        }
        for folder in &folders {
            let goes_with_parent = folder
                .parent
                .is_some_and(|parent| empty.contains(&folders[parent].source));
            if folder.has_lost_files && empty.contains(&folder.source) && !goes_with_parent {
                self.withdraw(&[self.originals().node(folder.source)?])?;
            }
        }
        self.commit()
    }

    /// Moves the mover's deleted swap files and the like from the history of `folder` to that of its
    /// `copy`. They hold the text of other files.
    fn move_temporary_files(&mut self, folder: NodeId, copy: NodeId) -> Result<()> {
        let catalog = self.originals();
        for deletion in paginate(|last| catalog.deleted_page(folder, last, PAGE_SIZE)) {
            self.move_if_temporary(deletion?, copy)?;
        }
        Ok(())
    }

    /// Like [`Attempt::move_temporary_files`], for those that editors have made for one `file`.
    fn move_temporary_files_of(&mut self, file: &Node, copy: &Node) -> Result<()> {
        let catalog = self.originals();
        let Some(name) = &file.name else {
            return Ok(());
        };
        for (prefix, suffix) in TEMPORARY_NAMES {
            let Ok(name) = Name::new([prefix, name.as_bytes(), suffix].concat()) else {
                continue;
            };
            let location = (file.parent, name);
            for deletion in paginate(|last| catalog.deletions_at(&location, last, PAGE_SIZE)) {
                self.move_if_temporary(deletion?, copy.parent)?;
            }
        }
        Ok(())
    }

    /// Moves a deleted node to the history of the folder `parent` in the destination, if it is a
    /// temporary file of the mover.
    fn move_if_temporary(&mut self, deletion: Deleted, parent: NodeId) -> Result<()> {
        let HistoryMove { from, actor, .. } = self.plan;
        let name = deletion.name;
        // In a return, the file may hold text that the first project has never had.
        if self.plan.files == MovedFiles::Returned || self.withdrawn.contains(&deletion.node) {
            return Ok(());
        }
        let Some(node) = retained(self.originals(), deletion.node)? else {
            return Ok(());
        };
        if node.nlink > 0
            || !from.drive.history().is_temporary(&node)?
            || existing(self.copies().lookup(parent, &name))?.is_some()
        {
            return Ok(());
        }
        let Some(history) = movable_history(from.drive, &node, Some(&actor.user))? else {
            return Ok(());
        };

        for state in &history.contents {
            self.chunks.add(state)?;
            let id = self.copies().new_id()?;
            let node = Box::new(NewNode {
                id,
                kind: state.kind,
                mode: state.mode & 0o777,
                uid: state.uid,
                gid: state.gid,
                content: state.content.clone(),
                mtime: Some(state.mtime),
                draft: false,
            });
            let (name, mode) = (name.clone(), Unlink::File);
            self.arrival.ops.extend([
                Op::not_a_save(id),
                Op::Create {
                    parent,
                    name: name.clone(),
                    node,
                },
                Op::AdvanceTime,
                Op::Unlink { parent, name, mode },
            ]);
        }
        self.withdraw(&history.nodes)
    }

    /// Returns true if a folder has left the tree, and has never had anything that is still in the
    /// project or its history, apart from the nodes for which `may_go` is true.
    fn has_only(
        &self,
        folder: NodeId,
        mut may_go: impl FnMut(&Node) -> Result<bool>,
    ) -> Result<bool> {
        let catalog = self.originals();
        if is_in_tree(catalog, folder)? {
            return Ok(false);
        }
        let former = catalog.former_names_in(folder, MAX_FORMER_NAMES)?;
        if former.len() == MAX_FORMER_NAMES {
            return Ok(false);
        }

        let present = entries(catalog, folder).map(|entry| entry.map(|entry| entry.node.id));
        let deleted = paginate(|last| catalog.deleted_page(folder, last, PAGE_SIZE))
            .map(|deletion| deletion.map(|deletion| deletion.node));
        let moved = former.iter().map(|name| Ok(name.node));
        for node in present.chain(deleted).chain(moved) {
            if let Some(node) = retained(catalog, node?)?
                && !may_go(&node)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Returns the history of `file` if it can move, and if `writer`, if any, has written all of it.
fn movable_history(
    drive: &Drive,
    file: &Node,
    writer: Option<&str>,
) -> Result<Option<FileHistory>> {
    let Some(history) = drive.history().file_history(file)? else {
        return Ok(None);
    };
    if writer.is_some() && history.sole_writer.as_deref() != writer {
        return Ok(None);
    }

    // The mover has only brought such a file back, and it may be someone else's.
    for node in history.nodes.iter().filter(|_| writer.is_some()) {
        let provenance = Provenance::read(drive.catalog(), node.id)?;
        if provenance.is_some_and(|provenance| provenance.role == MoveRole::ReturnedInside) {
            return Ok(None);
        }
    }

    // The device that has published a file keeps no earlier versions.
    for state in &history.contents {
        if drive.hosted().is_hosted_only(state)? {
            return Ok(None);
        }
    }
    Ok(Some(history))
}

/// Returns false if a file has earlier versions that would expire sooner after a move.
fn keeps_long_enough((from, to): (&Drive, &Drive), history: &FileHistory) -> bool {
    let file = history.nodes.last().map(|file| &file.content);
    let has_versions = history
        .contents
        .iter()
        .any(|state| Some(&state.content) != file);
    !has_versions || to.retention().history_ns() >= from.retention().history_ns()
}

/// Returns true if a move has made one of these two nodes from the other.
///
/// # Errors
/// Catalog errors.
pub fn are_counterparts(one: (MoveEnd<'_>, NodeId), other: (MoveEnd<'_>, NodeId)) -> Result<bool> {
    for ((to, copy), (from, source)) in [(other, one), (one, other)] {
        let provenance = Provenance::read(to.drive.catalog(), copy)?;
        if provenance.is_some_and(|own| (own.project, own.node) == (from.project, source)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a node, unless it has been purged.
pub(super) fn retained(catalog: &dyn Catalog, id: NodeId) -> Result<Option<Node>> {
    match existing(catalog.node(id))? {
        Some(node) if !is_purged(catalog, &node)? => Ok(Some(node)),
        _ => Ok(None),
    }
}
