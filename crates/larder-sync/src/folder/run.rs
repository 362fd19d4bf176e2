//! Runs of a folder sync: rounds of comparing and of making equal, until nothing differs any more.

use super::conflicts::FOLDER as CONFLICTS;
use super::content::{ComparedFile, known_chunks};
use super::filter::{Filter, begin_with_patterns};
use super::journal::{Journal, JournalRecord, Pair, Position};
use super::pair::{FolderParts, FolderSettings};
use super::remote::{RemoteState, RemoteTree};
use super::root::Root;
use super::round::Round;
use super::scan::{Scan, Scanner};
use super::summary::{Summary, Tally, shown};
use super::times::TimesDelay;
use super::trash::Trash;
use super::writer::Writer;
use crate::parallel::in_parallel;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Cursor, Name, Node, Result, Timestamp};
use larder_drive::maintenance::TaskProgress;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{
    ItemContent, Options, Row, Rows, SideState, SyncAction, SyncPlan, TreePath, plan, renames, unread,
};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum number of rounds. Later changes are left to the next run.
const ROUNDS_MAX: u32 = 20;

/// An ordinary folder of this device, and a folder of a server.
pub struct FolderSync {
    pub(super) parts: FolderParts,
    pub(super) settings: FolderSettings,
    pub(super) journal: Mutex<Journal>,
    starts_over: AtomicBool,
    /// Free ids for new nodes at the server.
    ids: Mutex<Range<u64>>,
    /// Set once the local folder is watched.
    watcher: OnceLock<FolderWatcher>,
    /// The local folders that have to be compared next. Without a watcher, these are all.
    changed: Mutex<ChangedFolders>,
    trash: Mutex<Trash>,
    times_delay: TimesDelay,
    /// What the last run did that has failed.
    interrupted: Mutex<Summary>,
}

/// Everything that differs.
pub(super) struct View {
    pub(super) rows: Rows,
    remote: RemoteState,
    /// The times of local folders.
    times: Vec<(TreePath, Timestamp)>,
}

impl FolderSync {
    /// Opens the state of a pair, which is empty at first.
    ///
    /// # Errors
    /// `Conflict` if another process synchronises the same pair; errors of the disk.
    pub fn open(parts: FolderParts, settings: FolderSettings) -> Result<Self> {
        let journal = Mutex::new(Journal::open(&parts.data)?);
        let starts_over = AtomicBool::new(settings.starts_over);
        let ids = Mutex::new(0..0);
        let changed = Mutex::new(ChangedFolders::All);
        let watcher = OnceLock::new();
        let times_delay = TimesDelay::new(parts.clock.clone());
        Ok(Self {
            parts,
            settings,
            journal,
            starts_over,
            ids,
            watcher,
            changed,
            trash: Mutex::default(),
            times_delay,
            interrupted: Mutex::default(),
        })
    }

    /// Returns the watcher of the local folder. It reports changes in the folders that later runs have read.
    pub fn watcher(&self) -> &FolderWatcher {
        self.watcher.get_or_init(|| FolderWatcher::start(&Arc::default()))
    }

    /// Returns how far the server's changes were read; `None` before the first run has ended.
    pub fn cursor(&self) -> Option<Cursor> {
        self.journal.lock().position().cursor.clone()
    }

    /// Returns what a run did before it failed.
    pub fn take_interrupted(&self) -> Summary {
        std::mem::take(&mut self.interrupted.lock())
    }

    /// Returns true if times of watched folders wait for other changes to be sent. After
    /// [`TIMES_DELAY`](super::TIMES_DELAY), a run sends them alone.
    pub fn has_late_times(&self) -> bool {
        self.times_delay.is_running()
    }

    /// Makes both folders equal. `changed` are the local folders with changes since the last run, as
    /// [`FolderSync::watcher`] reports them; without it, all are compared. `report` gets the progress.
    ///
    /// # Errors
    /// `Conflict` if a folder is not that of the last run, or if all files were changed: then nothing was
    /// done; `Unavailable` if the server cannot be reached, after which the next run goes on; errors of the
    /// disk.
    pub fn run(&self, changed: ChangedFolders, report: &(dyn Fn(&TaskProgress) + Sync)) -> Result<Summary> {
        self.changed.lock().extend(changed);
        let _span = tracing::debug_span!("sync", folder = %self.parts.local.display()).entered();
        let root = self.root((self.parts.dated)(self.now()))?;
        let starts_over = self.starts_over.load(Ordering::Relaxed);
        let is_first = starts_over || self.cursor().is_none();
        if starts_over {
            // A restored server may not have granted the range of ids that is in use.
            self.parts.ids.forget()?;
        } else if is_first {
            // Otherwise, a refused run would leave a new folder at the server.
            self.parts.check_local(&self.journal.lock(), &root)?;
        }
        let filter = Filter::read(&self.parts.local, &self.settings.excluded)?;
        let make = |parent: &Node, name: &Name| {
            if is_first { self.writer(parent).make_folder(name).map(Some) } else { Ok(None) }
        };
        let folder = self.parts.remote_folder(make)?.ok_or_else(|| self.parts.lost_remote())?;
        let pair = self.parts.pair(&folder, filter.hash, self.settings.with_xattrs);
        let begins = starts_over || self.parts.check(&self.journal.lock(), &root, &pair)?;
        if begins {
            self.parts.begin(&mut self.journal.lock(), &root, pair)?;
            self.starts_over.store(false, Ordering::Relaxed);
            *self.changed.lock() = ChangedFolders::All;
        }
        let tally = Tally::new(report);
        let options = Options { is_first: is_first || begins, ..self.settings.options.clone() };
        let round = Round {
            root: &root,
            origin: &*self.parts.origin,
            journal: &self.journal,
            writer: &self.writer(&folder),
            tally: &tally,
            rows: &Rows::new(),
            options: &options,
            conflicts: &self.parts.data.join(CONFLICTS),
            with_xattrs: self.settings.with_xattrs,
            boot: &self.parts.clock.boot().unwrap_or_default(),
            now: &|| self.now(),
        };
        let outcome = self.repeat(round);
        let summary = tally.into_summary();
        if let Err(error) = outcome {
            *self.interrupted.lock() = summary;
            return Err(error);
        }
        if summary.received + summary.deleted > 0 {
            self.trash.lock().clean(&root, &self.parts.data, &self.parts.clock);
        }
        Ok(summary)
    }

    /// Repeats rounds until one changes nothing.
    fn repeat(&self, round: Round<'_>) -> Result<()> {
        let folder = Some(round.writer.folder);
        // The last round has only received patterns.
        let mut are_received = false;
        'rounds: for _ in 0..ROUNDS_MAX {
            round.settle_begun()?;
            // The last round may have received other patterns.
            let filter = &Filter::read(&self.parts.local, &self.settings.excluded)?;
            let left_out = filter.forget_left_out(&mut self.journal.lock())?;
            if are_received && left_out > 0 {
                let what = format!("new patterns from the server leave out {left_out} items from now on");
                round.tally.count(|summary| summary.warnings.push(what));
            }
            let mut view = self.compare(round.root, filter, folder, round.tally)?;
            let before = loop {
                let times = std::mem::take(&mut view.times);
                let folders = std::mem::take(&mut view.remote.folders);
                // First, because the run changes these times.
                Round { rows: &view.rows, ..round }.note_times(times, folders)?;
                let is_known = view.remote.moved.is_empty();
                if is_known {
                    // From now on, the feed reports all changes.
                    self.save(&view.remote, filter)?;
                }
                let before = self.journal.lock().commits();
                let actions = renames(&view.rows);
                // Other steps have to wait: a folder that is made counts as compared from then on.
                if is_known || actions.iter().all(|action| matches!(action, SyncAction::Rename { .. })) {
                    Round { rows: &view.rows, ..round }
                        .carry_out(SyncPlan { actions, ..SyncPlan::default() })?;
                    if self.journal.lock().commits() > before {
                        continue 'rounds;
                    }
                }
                if is_known {
                    break before;
                }
                // The moved folders cannot be renamed here, so their contents are compared.
                let journal = self.journal.lock();
                self.tree(&journal, filter, round.writer.folder).list_moved(&mut view.remote)?;
                self.add_remote(&journal, &mut view, round.tally);
                drop(journal);
                self.read_files(round.root, &mut view.rows, round.tally)?;
            };
            let mut plan = plan(&view.rows, round.options);
            let mut held_back = Vec::new();
            if !view.rows.is_empty() {
                let known = self.journal.lock().known();
                held_back = self.settings.max_delete.hold_back(&view.rows, &mut plan, &known)?;
            }
            are_received = begin_with_patterns(&mut plan, &view.rows, round.tally);
            let kept = plan.kept_files;
            Round { rows: &view.rows, ..round }.carry_out(plan)?;
            let has_changed = are_received || self.journal.lock().commits() > before;
            if !has_changed && !round.tally.take_missed() {
                round.tally.count(|summary| {
                    summary.kept = kept;
                    summary.warnings.extend(held_back);
                });
                return round.settle_times(self.watcher.get().map(|_| &self.times_delay));
            }
        }
        let why = || "files keep changing".to_owned();
        round.tally.count(|summary| drop(summary.waiting.insert(".".to_owned(), why())));
        Ok(())
    }

    /// Compares both folders with the common state.
    pub(super) fn compare(
        &self,
        root: &Root,
        filter: &Filter,
        folder: Option<&Node>,
        tally: &Tally<'_>,
    ) -> Result<View> {
        let mut journal = self.journal.lock();
        // Other patterns may show items that the feed has reported long ago.
        let is_whole = journal.pair().patterns != filter.hash;
        let known: &Journal = &journal;
        let local = Mutex::new(Scan::default());
        let remote = Mutex::new(RemoteState::default());
        // The server answers while the local folder is read.
        in_parallel(Side::BOTH.to_vec(), |side| {
            match (side, folder) {
                (Side::Local, _) => *local.lock() = self.scan(root, known, filter, tally)?,
                (Side::Remote, Some(folder)) => {
                    *remote.lock() = self.tree(known, filter, folder).compare_safely(is_whole)?;
                }
                (Side::Remote, None) => {}
            }
            Ok(())
        })?;
        let scan = local.into_inner();
        scan.await_tick(self.now());
        journal.commit(scan.freed.into_iter().map(|path| JournalRecord::SecondName(path, None)).collect())?;
        tally.set_busy(scan.busy_files);
        for (path, error) in scan.unreadable {
            tally.failed(&path, error)?;
        }
        let mut view = View { rows: Rows::new(), remote: remote.into_inner(), times: scan.times };
        for (path, local, stamp) in scan.changes {
            let base = journal.synced(&path).cloned();
            view.rows.insert(path, Row { base, local, stamp, ..Row::default() });
        }
        self.add_remote(&journal, &mut view, tally);
        drop(journal);
        self.read_files(root, &mut view.rows, tally)?;
        Ok(view)
    }

    /// Compares the parts of the local folder that may have changed with the common state.
    fn scan(&self, root: &Root, journal: &Journal, filter: &Filter, tally: &Tally<'_>) -> Result<Scan> {
        let now = self.now();
        let quiet = self.settings.quiet;
        let with_xattrs = self.settings.with_xattrs;
        let watcher = self.watcher.get();
        let sync_deletions = self.settings.options.sync_deletions;
        let scanner = Scanner { root, journal, filter, with_xattrs, now, quiet, watcher, sync_deletions };
        let mut changed = self.changed.lock().clone();
        // Other patterns may show files that have not changed.
        if journal.pair().patterns != filter.hash {
            changed = ChangedFolders::All;
        }
        // Items that have failed may have changed since the last report.
        let tried = tally.tried().iter().map(|path| root.absolute(parent(path))).collect();
        changed.extend(ChangedFolders::Some(tried));
        let mut scan = scanner.run(&changed)?;
        if changed == ChangedFolders::All {
            tally.count(|summary| {
                summary.excluded = scan.excluded;
                summary.mounted = scan.mounted.iter().map(|path| shown(path)).collect();
            });
        }
        if watcher.is_some() {
            *self.changed.lock() = ChangedFolders::Some(std::mem::take(&mut scan.unsettled));
        }
        Ok(scan)
    }

    /// Adds what differs at the server to the rows of a view.
    fn add_remote(&self, journal: &Journal, view: &mut View, tally: &Tally<'_>) {
        view.rows.values_mut().for_each(|row| row.remote = SideState::Same);
        for (path, now) in &view.remote.changes {
            let row = view
                .rows
                .entry(path.clone())
                .or_insert_with(|| Row { base: journal.synced(path).cloned(), ..Row::default() });
            row.remote = now.clone();
        }
        view.rows.retain(|_, row| row.local != SideState::Same || row.remote != SideState::Same);
        for (path, row) in view.rows.iter_mut().filter(|(path, _)| tally.leaves_alone(path)) {
            tracing::debug!(path = %String::from_utf8_lossy(path), "item left alone");
            row.leave_alone();
        }
    }

    /// Reads the local files of which the content decides.
    fn read_files(&self, root: &Root, rows: &mut Rows, tally: &Tally<'_>) -> Result<()> {
        let read = |path: TreePath| {
            let row = &rows[&path];
            let file = ComparedFile { root, path: &path, stamp: row.stamp };
            let known = known_chunks(&*self.parts.origin, row.remote_item());
            let head = known.and_then(|known| file.read(&known, |_, _| Ok(())));
            Ok((path, head))
        };
        for (path, head) in in_parallel(unread(rows), read)? {
            let Some(row) = rows.get_mut(&path) else { continue };
            match (head, &mut row.local) {
                (Ok(head), SideState::Is(item)) => item.content = ItemContent::File(head),
                (Ok(_), _) => {}
                (Err(error), local) => {
                    *local = SideState::Unknown;
                    tally.failed(&path, error)?;
                }
            }
        }
        Ok(())
    }

    /// Records how far the server's changes were read, and what still has to be done for them.
    fn save(&self, remote: &RemoteState, filter: &Filter) -> Result<()> {
        let mut journal = self.journal.lock();
        let mut records = Vec::new();
        if journal.pair().patterns != filter.hash {
            records.push(JournalRecord::Pair(Pair { patterns: filter.hash, ..journal.pair().clone() }));
        }
        let position = Position { cursor: Some(remote.cursor.clone()), left: remote.changes.clone() };
        if position != *journal.position() {
            records.push(JournalRecord::Position(position));
        }
        journal.commit(records)
    }

    fn writer<'a>(&'a self, folder: &'a Node) -> Writer<'a> {
        let mut run = [0; 8];
        (self.parts.random)(&mut run);
        Writer {
            origin: &*self.parts.origin,
            journal: &self.journal,
            folder,
            now: self.now(),
            run: u64::from_be_bytes(run),
            entries: AtomicU64::new(0),
            has_sent: AtomicBool::new(false),
            shared_ids: &self.parts.ids,
            ids: &self.ids,
            refusal: OnceLock::new(),
        }
    }

    /// Opens the local folder. `run` names the folder in the trash for items that this run removes.
    pub(super) fn root(&self, run: String) -> Result<Root> {
        Root::open(&self.parts.local, run, self.journal.lock().second_names().clone())
    }

    fn tree<'a>(&'a self, journal: &'a Journal, filter: &'a Filter, folder: &Node) -> RemoteTree<'a> {
        let origin = &*self.parts.origin;
        RemoteTree { origin, journal, filter, folder: folder.id, with_xattrs: self.settings.with_xattrs }
    }

    fn now(&self) -> Timestamp {
        self.parts.clock.now()
    }
}
