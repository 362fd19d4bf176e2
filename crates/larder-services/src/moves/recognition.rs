//! Recognizes the moves between projects that no client reports.
//!
//! For example, Anna syncs `~/Home` with `home` and `~/Private` with `private`, and moves a letter
//! from one folder to the other. The server sees a deletion and an upload, in either order. Each of
//! these *halves* waits in memory for the other, and then the letter takes its history along.
//!
//! A commit only queues the IDs of its nodes. Everything else happens in the background.

use super::Moves;
use crate::access::ProjectAction;
use larder_core::{
    DAY_NS, HOUR_NS, Node, NodeId, ProjectNumber, Result, SECOND_NS, Stop, Timestamp, existing,
    stop,
};
use larder_drive::{
    Actor, Drive, FileChanges, Frontend, HistoryMove, MoveEnd, MovedFiles, RecognizedFile,
    Stoppable, Worker,
};
use larder_store::catalog::{Author, entries};
use larder_store::workers::{Pool, Task};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A commit is examined after this many nanoseconds. By then, a deletion that is part of a save has
/// been followed by the new file, and a new file has got its final name and modification time.
const SETTLE_NS: i64 = 5 * SECOND_NS;
/// How often the queue is checked while it has commits.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a deletion waits for its upload, which may be large or interrupted.
const DELETION_WAIT_NS: i64 = DAY_NS;
/// How long an upload waits for its deletion. An older file is a copy in its own right.
const UPLOAD_WAIT_NS: i64 = HOUR_NS;
/// The maximum number of queued nodes, of waiting deletions and of waiting uploads. Each takes about
/// 100 bytes.
const MAX_NODES: usize = 100_000;
/// The maximum number of halves that one file is compared with.
const MAX_CANDIDATES: usize = 256;

static POOL: Pool = Pool::new("larder-moves", 1, 1);

/// Lets the history follow files that a user has deleted in one project and uploaded to another.
pub struct MoveRecognizer {
    moves: Arc<Moves>,
    queue: Mutex<Queue>,
    halves: Mutex<Halves>,
    task: Task,
    stop: Stop,
}

/// The commits that have not been examined yet, oldest first.
#[derive(Default)]
struct Queue {
    commits: VecDeque<(Timestamp, ProjectNumber, FileChanges)>,
    node_count: usize,
}

/// The files that wait for the other half of their move.
#[derive(Default)]
struct Halves {
    hasher: RandomState,
    /// The value is the ctime before the deletion.
    deletions: Waiting<Timestamp>,
    uploads: Waiting<()>,
}

/// A waiting file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Half {
    /// A hash of what both halves have in common: the user, the size and the modification time.
    fingerprint: u64,
    project: ProjectNumber,
    node: NodeId,
}

/// The halves of one kind.
struct Waiting<T> {
    halves: BTreeMap<Half, T>,
    /// When the halves were added, oldest first.
    order: VecDeque<(Timestamp, Half)>,
}

/// The recognized files, by their mover, source and destination.
type Recognized = HashMap<(Author, ProjectNumber, ProjectNumber), Vec<RecognizedFile>>;

impl MoveRecognizer {
    /// Observes the commits of all projects from now on. Only a server's first recognizer does.
    pub(crate) fn new(moves: &Arc<Moves>) -> Arc<Self> {
        let recognizer = Arc::new(Self {
            moves: moves.clone(),
            queue: Mutex::default(),
            halves: Mutex::default(),
            task: Task::new(&POOL),
            stop: Stop::new(),
        });
        let weak = Arc::downgrade(&recognizer);
        moves
            .drives
            .observe_files(Arc::new(move |project, changes| {
                if let Some(recognizer) = weak.upgrade() {
                    recognizer.enqueue(project, changes);
                }
            }));
        recognizer
    }

    /// Calls [`MoveRecognizer::examine_settled`] in the background whenever commits are waiting.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(self: &Arc<Self>) -> Result<Worker<Self>> {
        let worker = Worker::attach(self.task, self, |this| {
            this.stop.scope(|| this.examine_settled());
            let has_more = !this.queue.lock().commits.is_empty();
            has_more.then(|| Instant::now() + CHECK_INTERVAL)
        })?;
        self.task.wake();
        Ok(worker)
    }

    fn enqueue(&self, project: ProjectNumber, changes: FileChanges) {
        let now = self.moves.home.now();
        let mut queue = self.queue.lock();
        if queue.node_count >= MAX_NODES {
            return;
        }
        queue.node_count += changes.node_count();
        queue.commits.push_back((now, project, changes));
        if queue.commits.len() == 1 {
            self.task.wake_at(Instant::now() + CHECK_INTERVAL);
        }
    }

    /// Examines the commits that are a few seconds old, and completes the moves among them. After
    /// an error, the files stay in the history of their source.
    pub fn examine_settled(&self) {
        let mut halves = self.halves.lock();
        let mut recognized = Recognized::new();
        let now = self.moves.home.now();
        while let Some((at, project, changes)) = self.pop_settled(now)
            && stop::check().is_ok()
        {
            halves.deletions.expire(at, DELETION_WAIT_NS);
            halves.uploads.expire(at, UPLOAD_WAIT_NS);
            let mut search = Search {
                moves: &self.moves,
                halves: &mut halves,
                recognized: &mut recognized,
                author: &changes.author,
                project,
                at,
            };
            if let Err(error) = search.examine(&changes) {
                tracing::warn!(%error, %project, "cannot look for moves between projects");
            }
        }

        for ((mover, from, to), files) in recognized {
            if let Err(error) = self.follow(mover, (from, to), &files) {
                tracing::warn!(%error, %from, %to, "versions have not followed a move");
            }
        }
    }

    fn pop_settled(&self, now: Timestamp) -> Option<(Timestamp, ProjectNumber, FileChanges)> {
        let mut queue = self.queue.lock();
        // A commit from far in the future means that the clock was set back.
        let is_settled = |at: Timestamp| now.0.abs_diff(at.0) >= SETTLE_NS.unsigned_abs();
        let commit = queue.commits.pop_front_if(|(at, ..)| is_settled(*at))?;
        queue.node_count -= commit.2.node_count();
        Some(commit)
    }

    /// Lets stars, rules and history follow `files`.
    fn follow(
        &self,
        mover: Author,
        (from, to): (ProjectNumber, ProjectNumber),
        files: &[RecognizedFile],
    ) -> Result<()> {
        let drives = (self.moves.drives.open(from)?, self.moves.drives.open(to)?);
        let end = |project, drive| MoveEnd { project, drive };
        let (from, to) = (end(from, &*drives.0), end(to, &*drives.1));
        let actor = Actor {
            device: mover.device,
            ..Actor::new(Frontend::Api, 0, 0, mover.user.unwrap_or_default())
        };

        // A mount may still report this move, but by then the originals would be gone.
        let mut copies = HashMap::new();
        for file in files {
            let top = file.folders((from.drive, to.drive))?.pop();
            let (source, copy) = top.unwrap_or((file.source, file.copy));
            copies.insert(source, copy);
        }
        self.moves
            .carry_to_copies(&actor.user, (from, to), &copies)?;
        for (source, copy) in &copies {
            self.moves
                .inherit_left_histories((from, *source), (to, *copy))?;
        }

        let history_move = HistoryMove {
            from,
            to,
            actor: &actor,
            files: MovedFiles::Recognized,
        };
        history_move.run_recognized(files)?;
        for (source, copy) in copies {
            self.moves.record_left_history((from, source), (to, copy))?;
        }
        to.drive.commits().wait_durable()
    }
}

impl Stoppable for MoveRecognizer {
    fn stop(&self) {
        self.stop.set();
    }
}

/// The search for the other halves of one commit's files.
struct Search<'a> {
    moves: &'a Moves,
    halves: &'a mut Halves,
    recognized: &'a mut Recognized,
    author: &'a Author,
    project: ProjectNumber,
    at: Timestamp,
}

impl Search<'_> {
    fn examine(&mut self, changes: &FileChanges) -> Result<()> {
        let Some(drive) = existing(self.moves.drives.open(self.project))? else {
            return Ok(());
        };
        for id in &changes.stored {
            if let Some(node) = existing(drive.catalog().node(*id))? {
                self.add_upload(&node)?;
            }
        }
        for (id, former_ctime) in &changes.deleted {
            match existing(drive.catalog().node(*id))? {
                Some(node) if node.nlink > 0 => {}
                Some(node) if node.is_folder() => self.add_deleted_folder(&drive, node.id)?,
                Some(node) => self.add_deletion(&node, *former_ctime)?,
                None => {}
            }
        }
        Ok(())
    }

    fn add_deleted_folder(&mut self, drive: &Drive, top: NodeId) -> Result<()> {
        let mut folders = vec![top];
        let mut budget = MAX_NODES;
        while let Some(folder) = folders.pop() {
            for entry in entries(drive.catalog(), folder).take(budget) {
                stop::check()?;
                budget -= 1;
                let node = entry?.node;
                if node.is_folder() {
                    folders.push(node.id);
                } else {
                    self.add_deletion(&node, node.ctime)?;
                }
            }
        }
        Ok(())
    }

    fn add_deletion(&mut self, node: &Node, former_ctime: Timestamp) -> Result<()> {
        let Some(deletion) = self.half(node) else {
            return Ok(());
        };
        for (upload, ()) in self.halves.uploads.candidates(deletion) {
            if self.try_pair((deletion, former_ctime), upload)? {
                return Ok(());
            }
        }
        self.halves.deletions.add(deletion, former_ctime, self.at);
        Ok(())
    }

    fn add_upload(&mut self, node: &Node) -> Result<()> {
        let Some(upload) = self.half(node) else {
            return Ok(());
        };
        for deletion in self.halves.deletions.candidates(upload) {
            if self.try_pair(deletion, upload)? {
                return Ok(());
            }
        }
        self.halves.uploads.add(upload, (), self.at);
        Ok(())
    }

    /// Returns `None` for a node that has no content to be recognized by.
    fn half(&self, node: &Node) -> Option<Half> {
        let user = self.author.user.as_ref()?;
        let size_bytes = node.manifest_root()?.size_bytes;
        let common = (user, size_bytes, node.mtime.secs());
        (size_bytes > 0).then(|| Half {
            fingerprint: self.halves.hasher.hash_one(common),
            project: self.project,
            node: node.id,
        })
    }

    /// Records two halves as a move, if they are the same file and its versions gain no readers.
    fn try_pair(
        &mut self,
        (deletion, former_ctime): (Half, Timestamp),
        upload: Half,
    ) -> Result<bool> {
        let (from, to) = (deletion.project, upload.project);
        let Moves { access, drives, .. } = self.moves;
        let user = self.author.user.as_deref().unwrap_or_default();
        for project in [from, to] {
            if !access.permits_user(user, project, ProjectAction::Write)? {
                return Ok(false);
            }
        }

        let file = RecognizedFile {
            source: deletion.node,
            former_ctime,
            copy: upload.node,
        };
        let Some((source, copy)) = file.confirm((&*drives.open(from)?, &*drives.open(to)?))? else {
            return Ok(false);
        };
        if self
            .moves
            .adds_readers((from, source.parent), (to, copy.parent))?
        {
            return Ok(false);
        }

        self.halves.deletions.halves.remove(&deletion);
        self.halves.uploads.halves.remove(&upload);
        let key = (self.author.clone(), from, to);
        self.recognized.entry(key).or_default().push(file);
        Ok(true)
    }
}

impl<T> Default for Waiting<T> {
    fn default() -> Self {
        Self {
            halves: BTreeMap::new(),
            order: VecDeque::new(),
        }
    }
}

impl<T: Copy> Waiting<T> {
    /// Adds a half, in place of the oldest one if there are too many.
    fn add(&mut self, half: Half, value: T, at: Timestamp) {
        if self.order.len() == MAX_NODES
            && let Some((_, oldest)) = self.order.pop_front()
        {
            self.halves.remove(&oldest);
        }
        self.halves.insert(half, value);
        self.order.push_back((at, half));
    }

    /// Forgets the halves that have waited for more than `wait_ns`.
    fn expire(&mut self, now: Timestamp, wait_ns: i64) {
        let is_old = |at: Timestamp| now.0.abs_diff(at.0) > wait_ns.unsigned_abs();
        while let Some((_, half)) = self.order.pop_front_if(|(at, _)| is_old(*at)) {
            self.halves.remove(&half);
        }
        if self.order.is_empty() {
            self.order = VecDeque::new();
        }
    }

    /// Returns the halves in other projects that have the fingerprint of `other`.
    fn candidates(&self, other: Half) -> Vec<(Half, T)> {
        let start = |project| Half {
            project: ProjectNumber(project),
            node: NodeId(0),
            ..other
        };
        let before = self.halves.range(start(0)..start(other.project.0));
        let after = self.halves.range(start(other.project.0 + 1)..);
        before
            .chain(after.take_while(|(half, _)| half.fingerprint == other.fingerprint))
            .take(MAX_CANDIDATES)
            .map(|(half, value)| (*half, *value))
            .collect()
    }
}
