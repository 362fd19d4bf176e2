//! Recognizes the moves between projects that no client reports.
//!
//! For example, Anna syncs `~/Home` with `home` and `~/Private` with `private`, and moves a letter
//! from one folder to the other. The server sees a deletion and an upload, in either order. Each of
//! these `halves` waits in memory until `search` finds the other, and then the letter takes its
//! history along. After a restart, the `journal` brings the halves back. A guest's upload is also
//! followed between two synced folders of one project.
//!
//! A commit only queues the IDs of its nodes. Everything else happens in the background.

mod halves;
mod journal;
mod search;

pub(super) use journal::is_journal_key;

use super::Moves;
use crate::access::ProjectAction;
use halves::Halves;
use journal::{Journal, RecentCommit};
use larder_core::{NodeId, ProjectNumber, Result, SECOND_NS, Stop, existing, stop};
use larder_drive::{
    Actor, FileChanges, Frontend, HistoryMove, MoveEnd, MovedFiles, RecognizedFile, Stoppable,
    Worker, is_within,
};
use larder_store::workers::{Pool, Task};
use parking_lot::{Mutex, RwLock, RwLockUpgradableReadGuard};
use search::{Route, Search};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A commit is examined after this many nanoseconds. By then, a deletion that is part of a save has
/// been followed by the new file, and a new file has got its final name and modification time.
const SETTLE_NS: i64 = 5 * SECOND_NS;
/// How often the queue is saved and checked while it has commits.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of queued nodes.
const MAX_QUEUED_NODES: usize = 100_000;

static POOL: Pool = Pool::new("larder-moves", 1, 1);

/// Lets the history follow files that a user has deleted in one project and uploaded to another.
pub struct MoveRecognizer {
    moves: Arc<Moves>,
    /// Locked before `queue`. It is locked for writing only to replace commits with their halves,
    /// so that a list of readers never waits for a move.
    halves: RwLock<Halves>,
    /// Locked before `queue`.
    journal: Mutex<Journal>,
    queue: Mutex<Queue>,
    task: Task,
    stop: Stop,
}

/// The commits whose halves are not in memory yet, oldest first.
#[derive(Default)]
struct Queue {
    /// The commits whose moves were completed before the restart.
    replayed: Vec<RecentCommit>,
    /// The commits that have not been examined.
    commits: VecDeque<RecentCommit>,
    /// The number of nodes in `commits`.
    node_count: usize,
    /// The commits that the journal lacks.
    unsaved: Vec<RecentCommit>,
}

impl MoveRecognizer {
    /// Observes the commits of all projects from now on. Only a server's first recognizer does.
    pub(crate) fn new(moves: &Arc<Moves>) -> Arc<Self> {
        let mut journal = Journal::new(moves.home.clone());
        let (replayed, commits) = journal.load().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot look for moves that began before the restart");
            (Vec::new(), Vec::new())
        });
        let queue = Queue {
            replayed,
            node_count: commits.iter().map(RecentCommit::node_count).sum(),
            commits: commits.into(),
            unsaved: Vec::new(),
        };
        let recognizer = Arc::new(Self {
            moves: moves.clone(),
            halves: RwLock::default(),
            journal: Mutex::new(journal),
            queue: Mutex::new(queue),
            task: Task::new(&POOL),
            stop: Stop::new(),
        });

        let weak = Arc::downgrade(&recognizer);
        moves
            .drives
            .observe_files(Arc::new(move |project, changes| {
                if let Some(recognizer) = weak.upgrade() {
                    recognizer.enqueue(project, &changes);
                }
            }));

        let weak = Arc::downgrade(&recognizer);
        moves
            .readers
            .set_move_probe(Box::new(move |project, node| match weak.upgrade() {
                Some(recognizer) => recognizer.unsettled_sources(project, node),
                None => Ok(BTreeSet::new()),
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

    fn enqueue(&self, project: ProjectNumber, changes: &FileChanges) {
        let parts = RecentCommit::split(self.moves.home.now(), project, changes);
        let mut queue = self.queue.lock();
        if queue.node_count >= MAX_QUEUED_NODES {
            return;
        }
        if queue.commits.is_empty() {
            self.task.wake_at(Instant::now() + CHECK_INTERVAL);
        }
        queue.node_count += changes.node_count();
        queue.unsaved.extend_from_slice(&parts);
        queue.commits.extend(parts);
    }

    /// Saves the new commits, examines those that are a few seconds old, and completes the moves
    /// among them. After an error, the files stay in the history of their source.
    pub fn examine_settled(&self) {
        self.save_new_commits();

        let halves = self.halves.upgradable_read();
        let now = self.moves.home.now();
        // A commit from far in the future means that the clock was set back.
        let is_settled =
            |commit: &&RecentCommit| now.0.abs_diff(commit.at.0) >= SETTLE_NS.unsigned_abs();
        let (replayed, settled) = {
            let queue = self.queue.lock();
            let settled = queue.commits.iter().take_while(is_settled).cloned();
            (queue.replayed.clone(), Vec::from_iter(settled))
        };

        // Completing a move again would bring back the stars and rules that were removed since.
        let mut search = Search::new(&self.moves, &halves);
        examine_all(&mut search, &replayed);
        search.found.clear();
        examine_all(&mut search, &settled);

        let Search { found, changes, .. } = search;
        for (route, files) in &found {
            if let Err(error) = self.follow(route, files) {
                let Route { from, to, .. } = route;
                tracing::warn!(%error, %from, %to, "versions have not followed a move");
            }
            let projects = BTreeSet::from([route.to]);
            self.moves.records.signal_readers(&Ok(projects));
        }
        // The next start examines these commits again.
        if stop::check().is_err() {
            return;
        }

        let mut halves = RwLockUpgradableReadGuard::upgrade(halves);
        halves.apply(changes);
        if let Some(last) = settled.last().or(replayed.last()) {
            halves.expire(last.at);
        }
        let mut queue = self.queue.lock();
        queue.replayed = Vec::new();
        queue.commits.drain(..settled.len());
        queue.node_count -= settled.iter().map(RecentCommit::node_count).sum::<usize>();
        drop((queue, halves));

        if !found.is_empty() {
            self.save();
        }
    }

    fn save_new_commits(&self) {
        let has_new = !self.queue.lock().unsaved.is_empty();
        if has_new {
            self.save();
        }
    }

    /// Adds the new commits to the journal, and notes how many have not been examined.
    fn save(&self) {
        let mut journal = self.journal.lock();
        let (commits, unexamined) = {
            let mut queue = self.queue.lock();
            (std::mem::take(&mut queue.unsaved), queue.commits.len())
        };
        // A full disk is reported elsewhere, and the commits are still in memory.
        if let Err(error) = journal.append(commits, unexamined) {
            tracing::debug!(%error, "cannot save the commits that may belong to moves");
        }
    }

    /// Returns the projects that have versions of `node`, or of files below it, because of moves
    /// that have arrived but have not been completed.
    fn unsettled_sources(
        &self,
        project: ProjectNumber,
        node: NodeId,
    ) -> Result<BTreeSet<ProjectNumber>> {
        let Moves {
            access,
            drives,
            readers,
            ..
        } = &*self.moves;
        let halves = self.halves.read();
        let commits = {
            let queue = self.queue.lock();
            Vec::from_iter(queue.replayed.iter().chain(&queue.commits).cloned())
        };

        let mut search = Search::new(&self.moves, &halves);
        search.may_hash = false;
        for mut commit in commits {
            if commit.project == project {
                commit.deleted.clear();
            } else {
                commit.stored.clear();
            }
            if commit.node_count() > 0
                && let Some(user) = &commit.author.user
                && access.permits_user(user, project, ProjectAction::Write)?
            {
                search.examine(&commit)?;
            }
        }

        let mut sources = BTreeSet::new();
        let arrives = |route: &Route| route.to == project && route.from != project;
        for (route, files) in search.found.iter().filter(|(route, _)| arrives(route)) {
            let drive = drives.open(project)?;
            for file in files {
                if existing(is_within(drive.catalog(), file.copy, node))? == Some(true) {
                    sources.insert(route.from);
                    let earlier = readers.left_histories(route.from, file.source)?;
                    sources.extend(earlier.iter().map(|left| left.project));
                }
            }
        }
        Ok(sources)
    }

    /// Lets stars, rules and history follow `files`, and records the history that stays.
    fn follow(&self, route: &Route, files: &[RecognizedFile]) -> Result<()> {
        let moves = &self.moves;
        let drives = (moves.drives.open(route.from)?, moves.drives.open(route.to)?);
        let end = |project, drive| MoveEnd { project, drive };
        let (from, to) = (end(route.from, &*drives.0), end(route.to, &*drives.1));
        let user = route.mover.user.as_deref().unwrap_or_default();
        let actor = Actor {
            device: route.mover.device.clone(),
            ..Actor::new(Frontend::Api, 0, 0, user)
        };

        // Unlike the versions, these follow even if a link shows the destination.
        for file in files {
            moves
                .shares
                .carry_restrictions_to((route.from, file.source), (route.to, file.copy))?;
        }
        if route.from == route.to {
            return to.drive.commits().wait_durable();
        }

        let mut copies = HashMap::new();
        for file in files {
            let top = file.folders((from.drive, to.drive))?.pop();
            let (source, copy) = top.unwrap_or((file.source, file.copy));
            copies.insert(source, copy);
        }
        for (source, copy) in &copies {
            moves.inherit_left_histories((from, *source), (to, *copy))?;
        }

        let mut outcome = Ok(());
        if !route.leaves_history {
            let history_move = HistoryMove {
                from,
                to,
                actor: &actor,
                files: MovedFiles::Recognized,
            };
            // A mount may still report this move, but by then the originals would be gone.
            outcome = moves
                .carry_to_copies(user, (from, to), &copies)
                .and_then(|_| history_move.run_recognized(files).map(drop));
        }

        for (source, copy) in copies {
            moves.record_left_history((from, source), (to, copy))?;
        }
        to.drive.commits().wait_durable()?;
        outcome
    }
}

impl Stoppable for MoveRecognizer {
    fn stop(&self) {
        self.stop.set();
        self.save_new_commits();
    }
}

/// Examines `commits` until the recognizer is stopped. One failure does not affect the others.
fn examine_all(search: &mut Search<'_>, commits: &[RecentCommit]) {
    for commit in commits {
        if stop::check().is_err() {
            return;
        }
        if let Err(error) = search.examine(commit) {
            let project = commit.project;
            tracing::warn!(%error, %project, "cannot look for moves between projects");
        }
    }
}
