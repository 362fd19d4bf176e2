//! The main loop of folder sync, which repeats rounds of comparing and syncing until nothing
//! differs.

use super::background::BackgroundTransfers;
use super::collisions::{
    KnownFolders, check_separated, linked_folders, postpone_busy_folders, separate_folders,
};
use super::conflicts::{CONFLICTS_DIR, relocate_git_copies};
use super::content::ComparedFile;
use super::displaced::{Displaced, has_replacement, plan_renames};
use super::filter::{Filter, check_remote_ignore_file};
use super::ignore_files::IgnoreFiles;
use super::in_use::{Databases, Planner, contested_files};
use super::journal::{FeedPosition, Journal, JournalRecord, Pair};
use super::location::{PairLocation, RemotePaths};
use super::marker;
use super::moved_out;
use super::pair::{FolderDeps, FolderSettings, check_marker};
use super::published;
use super::remote::{RemoteState, RemoteTree};
use super::root::LocalRoot;
use super::round::Round;
use super::scan::{Scan, SyncScanner};
use super::scanner::Absences;
use super::shared_conflicts::update_server_conflicts;
use super::summary::{RunTracker, SyncSummary, display_path};
use super::times::TimesDelay;
use super::transfers::{PlannedTransfers, file_copies};
use super::trash::Trash;
use super::writer::ServerWriter;
use crate::parallel::parallel_map;
use crate::watcher::{ChangedFolders, FolderWatcher};
use larder_core::{Cursor, DrivePath, Error, Node, NodeId, Result, Timestamp};
use larder_drive::maintenance::TaskProgress;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{
    CommonState, ItemContent, ItemId, LocalMark, Options, Row, Rows, SideState, SyncAction,
    SyncPlan, TreePath, files_to_read,
};
use parking_lot::Mutex;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum number of rounds. Later changes are left to the next run.
pub(super) const MAX_ROUNDS: u32 = 20;

/// Syncs an ordinary local folder with a folder on a server.
pub struct FolderSync {
    pub(super) deps: FolderDeps,
    pub(super) settings: FolderSettings,
    pub(super) journal: Mutex<Journal>,
    pub(super) transfers: PlannedTransfers,
    pub(super) ignore_files: Arc<IgnoreFiles>,
    pub(super) absences: Mutex<Absences>,
    /// The folders that the current run may merge although the server's folder has a link.
    known_folders: Mutex<KnownFolders>,
    start_over: AtomicBool,
    /// See [`FolderSync::remote_path`].
    remote_path: Mutex<DrivePath>,
    /// Unused ids for new nodes on the server.
    ids: Mutex<Range<u64>>,
    /// Set once the local folder is watched.
    watcher: OnceLock<FolderWatcher>,
    /// Set once runs leave large transfers running.
    background: OnceLock<BackgroundTransfers>,
    /// The local folders to compare next. Without a watcher, this is always all of them.
    changed: Mutex<ChangedFolders>,
    trash: Mutex<Trash>,
    times_delay: TimesDelay,
    /// The partial summary of the last run that failed.
    interrupted: Mutex<SyncSummary>,
}

/// The result of comparing both sides.
pub(super) struct Comparison {
    pub(super) rows: Rows,
    remote: RemoteState,
    /// The times of local folders.
    times: Vec<(TreePath, Timestamp)>,
}

impl Comparison {
    /// Returns true if a move on the server may have put different folders at the same path.
    fn may_have_collisions(&self) -> bool {
        let mut moved = self
            .remote
            .moved
            .iter()
            .filter_map(|(path, _)| self.rows.get(path));
        moved.any(|row| row.exists_on(Side::Local))
            || self.rows.values().any(Row::is_remote_folder_replaced)
    }
}

impl FolderSync {
    /// Opens the sync state of a local folder and its counterpart on the server. The state is empty
    /// before the first run.
    ///
    /// # Errors
    /// `Conflict` if another process is syncing the same pair of folders, `Invalid` for one of
    /// Larder's own folders, or any local I/O error.
    pub fn open(deps: FolderDeps, settings: FolderSettings) -> Result<Self> {
        deps.own_files.check_outside(&deps.local)?;
        let journal = Mutex::new(Journal::open(&deps.data_dir)?);
        let ignore_files = Arc::new(IgnoreFiles::open_synced(&deps.data_dir)?);
        let start_over = AtomicBool::new(settings.start_over);
        let ids = Mutex::new(0..0);
        let changed = Mutex::new(ChangedFolders::All);
        let watcher = OnceLock::new();
        let times_delay = TimesDelay::new(deps.clock.clone());
        Ok(Self {
            transfers: PlannedTransfers::new(deps.transfers.clone()),
            absences: Mutex::new(Absences::load(deps.clock.clone(), &deps.data_dir)),
            known_folders: Mutex::default(),
            remote_path: Mutex::new(deps.remote.clone()),
            deps,
            settings,
            journal,
            ignore_files,
            start_over,
            ids,
            watcher,
            background: OnceLock::new(),
            changed,
            trash: Mutex::default(),
            times_delay,
            interrupted: Mutex::default(),
        })
    }

    /// Returns the watcher for the local folder, starting it if necessary. It reports changes in
    /// the folders that subsequent runs have scanned.
    pub fn watcher(&self) -> &FolderWatcher {
        self.watcher
            .get_or_init(|| FolderWatcher::start(&Arc::default()))
    }

    /// Watches `folder` if there is a watcher, and leaves its comparison to the next scan.
    pub(super) fn watch_without_scan(&self, folder: PathBuf) {
        let Some(watcher) = self.watcher.get() else {
            return;
        };
        let is_newly_watched = watcher.watch(&folder);
        if is_newly_watched {
            let folders = ChangedFolders::Some([folder].into());
            self.changed.lock().extend(folders);
        }
    }

    /// Lets runs return while large files are still being transferred, except for the first sync of
    /// a pair. The [watcher](FolderSync::watcher) reports a change when a transfer has finished.
    ///
    /// # Errors
    /// Errors from starting a thread.
    pub fn transfer_in_background(&self) -> Result<()> {
        let changes = self.watcher().changes().clone();
        let transfers = BackgroundTransfers::start(self.deps.origin.clone(), changes)?;
        self.background.get_or_init(|| transfers);
        Ok(())
    }

    /// Returns the position reached in the server's change feed, or `None` if no run has recorded
    /// one yet.
    pub fn cursor(&self) -> Option<Cursor> {
        self.journal.lock().position().cursor.clone()
    }

    /// Returns the path at which the last run found the server's folder.
    pub fn remote_path(&self) -> DrivePath {
        self.remote_path.lock().clone()
    }

    /// Takes the summary of the work that the last failed run completed before it failed.
    pub fn take_interrupted(&self) -> SyncSummary {
        std::mem::take(&mut self.interrupted.lock())
    }

    /// Returns true if mtimes of watched folders are waiting to be sent along with other changes.
    /// After [`TIMES_DELAY`](super::TIMES_DELAY), a run sends them on their own.
    pub fn has_pending_times(&self) -> bool {
        self.times_delay.is_holding_back()
    }

    /// Brings both folders in sync, except for paused items. Call this again after a resume.
    ///
    /// `changed` lists the local folders that changed since the last run, as reported by
    /// [`FolderSync::watcher`]. Without a watcher, all folders are compared. `report` receives
    /// progress updates.
    ///
    /// # Errors
    /// `Conflict` if either folder is not the same as in the last run or was restored from a
    /// backup, or if every file has changed; nothing is synced in that case. `Unavailable` if the
    /// server is unreachable, in which case the next run resumes. Any local I/O error.
    pub fn run(
        &self,
        changed: ChangedFolders,
        report: &(dyn Fn(&TaskProgress) + Sync),
    ) -> Result<SyncSummary> {
        self.changed.lock().extend(changed.clone());
        let _span = tracing::debug_span!("sync", folder = %self.deps.local.display()).entered();
        if self.deps.transfers.is_paused(&self.deps.local) {
            self.look_for_missing(&changed);
            self.save_missing();
            self.list_transfers();
            return Ok(SyncSummary {
                paused: [".".to_owned()].into(),
                ..SyncSummary::default()
            });
        }

        let outcome = self.sync(report);
        if outcome.is_ok() {
            self.known_folders.lock().clear();
        } else {
            self.look_for_missing(&changed);
        }
        self.save_missing();

        match &outcome {
            // The run may have stopped before it had a plan.
            Err(error) if error.is_held() => self.list_transfers(),
            Err(error) if !error.is_transient() => self.transfers.clear(),
            _ => {}
        }
        outcome
    }

    fn sync(&self, report: &(dyn Fn(&TaskProgress) + Sync)) -> Result<SyncSummary> {
        let root = Arc::new(self.open_root((self.deps.trash_folder_name)(self.now()))?);

        let start_over = self.start_over.load(Ordering::Relaxed);
        let is_first = start_over || self.cursor().is_none();
        if start_over {
            // A restored server may not have granted the range of ids that is in use.
            self.deps.ids.discard_range()?;
        } else if is_first {
            // Check early, so that a rejected run does not leave a new folder on the server.
            self.deps.check_local(&self.journal.lock(), &root)?;
        }

        let (paths, mut folder) = self.deps.locate(&self.journal.lock(), start_over)?;
        let filter = Filter::load(
            &self.deps,
            &self.settings,
            &root,
            &paths,
            &self.ignore_files,
        )?;
        if folder.is_none() {
            folder = self.deps.remote_folder(&self.deps.remote, |parent, name| {
                self.writer(parent).make_folder(name).map(Some)
            })?;
        }
        let folder = folder.ok_or_else(|| self.deps.remote_missing_error(&self.journal.lock()))?;

        let pair = self
            .deps
            .pair(&folder, filter.hash, self.settings.with_xattrs);
        let folder = folder.node;
        let is_new_pair = start_over || self.deps.check_pair(&self.journal.lock(), &root, &pair)?;
        if is_new_pair {
            self.remember_folders();
            check_remote_ignore_file(&self.deps, &folder)?;
            self.deps
                .initialize(&mut self.journal.lock(), &root, pair)?;
            self.start_over.store(false, Ordering::Relaxed);
            *self.changed.lock() = ChangedFolders::All;
        }

        let marker = self.journal.lock().pair().marker.clone();
        let location = PairLocation { marker, paths };
        location.save(&self.deps.data_dir)?;
        *self.remote_path.lock() = location.paths.current();

        // The marker also works where it is, for example on a disk that is full or read-only.
        if let Err(error) = marker::move_into_folder(&root) {
            tracing::debug!(%error, "cannot move the marker file");
        }
        self.adopt_copy(&root)?;

        let tracker = RunTracker::new(report);
        let options = Options {
            is_first_sync: is_first || is_new_pair,
            ..self.options()
        };
        let round = Round {
            root: &root,
            origin: &*self.deps.origin,
            journal: &self.journal,
            absences: &self.absences,
            writer: &self.writer(&folder),
            tracker: &tracker,
            transfers: &self.transfers,
            // A first sync has its own rules, which later runs would not apply.
            background: if options.is_first_sync {
                None
            } else {
                self.background.get()
            },
            rows: &Rows::new(),
            databases: &Databases::default(),
            options: &options,
            conflicts_dir: &self.deps.data_dir.join(CONFLICTS_DIR),
            with_xattrs: self.settings.with_xattrs,
            boot_id: &self.deps.clock.boot_id().unwrap_or_default(),
            now: &|| self.now(),
        };

        let outcome = self.run_rounds(round, &location.paths);
        let summary = tracker.into_summary();
        if let Err(error) = outcome {
            *self.interrupted.lock() = summary;
            return Err(error);
        }

        let may_have_trashed = summary.received + summary.deleted > 0;
        if may_have_trashed {
            self.trash
                .lock()
                .clean(&root, &self.deps.data_dir, &self.deps.clock);
        }
        Ok(summary)
    }

    /// Remembers which folders belong together, before starting over discards the common state.
    fn remember_folders(&self) {
        let journal = self.journal.lock();
        let bases = journal.all().map(|(_, base)| base);
        let folders = bases.filter(|base| base.remote.content.is_folder());
        let pairs = folders.map(|base| (base.local.id, NodeId(base.remote.id.number)));
        self.known_folders.lock().extend(pairs);
    }

    /// If the whole local folder was replaced by a copy, for example on a new disk, returns the
    /// common state of its items without their ids. They are then matched by path and content, once.
    pub(super) fn copied_items(&self, root: &LocalRoot) -> Vec<(TreePath, CommonState)> {
        let mut items = Vec::new();
        let journal = self.journal.lock();
        // Early releases did not record the marker's birth time. A copy keeps no item's id.
        let has_kept_id = |(path, base): (&TreePath, &CommonState)| {
            let found = root.entry(path).and_then(|entry| entry.stat());
            found.is_ok_and(|found| found.change_token.id == base.local.id)
        };
        let is_original = marker::is_original(root, &self.deps.data_dir);
        if is_original.unwrap_or_else(|| journal.all().any(has_kept_id)) {
            return items;
        }

        for (path, base) in journal.all() {
            let mut base = base.clone();
            base.local.id = ItemId::default();
            items.push((path.clone(), base));
        }
        items
    }

    /// Records the result of [`FolderSync::copied_items`].
    fn adopt_copy(&self, root: &LocalRoot) -> Result<()> {
        if marker::is_original(root, &self.deps.data_dir) == Some(true) {
            return Ok(());
        }

        let items = self.copied_items(root).into_iter();
        let records = items.map(|(path, base)| JournalRecord::Synced(path, base));
        self.journal.lock().commit(records.collect())?;
        marker::record_birth(root, &self.deps.data_dir)
    }

    /// Repeats rounds until one changes nothing.
    fn run_rounds(&self, round: Round<'_>, paths: &RemotePaths) -> Result<()> {
        let folder = Some(round.writer.folder);
        for _ in 0..MAX_ROUNDS {
            round.recover_intents()?;

            // Reload, because the user may have added patterns during a long round.
            let filter = &Filter::load(
                &self.deps,
                &self.settings,
                round.root,
                paths,
                &self.ignore_files,
            )?;
            filter.save_rules(&self.deps, round.root)?;
            round
                .tracker
                .update(|summary| summary.warnings.extend(filter.warning()));
            filter.forget_excluded(&mut self.journal.lock())?;

            let compared = self.compare(round.root, filter, folder, round.tracker);
            self.ignore_files.save()?;
            if filter.is_outdated() {
                // The new patterns also apply to the common state, and to the server's folder.
                continue;
            }
            let mut comparison = compared?;
            // The folder may have been restored during the comparison.
            check_marker(&self.journal.lock(), round.root)?;

            let has_renamed = self.follow_renames(&round, filter, &mut comparison)?;
            if has_renamed {
                // The comparison is now out of date.
                continue;
            }
            let commits_before = self.journal.lock().commit_count();

            let rows = &mut comparison.rows;
            self.read_files(round.root, contested_files(rows), rows, round.tracker)?;
            let journal = self.journal.lock();
            let planner = Planner {
                root: round.root,
                filter,
                synced: journal.common_states(),
                options: round.options,
                tracker: round.tracker,
            };
            let (mut plan, databases) = planner.plan(rows)?;
            drop(journal);

            relocate_git_copies(round.root, &mut plan);
            let moved = moved_out::hold_back(round.origin, rows, &mut plan)?;
            let mut warnings = Vec::new();
            if !comparison.rows.is_empty() {
                let rows = &comparison.rows;
                let journal = self.journal.lock();
                warnings = self.settings.max_delete.hold_back(
                    rows,
                    &mut plan,
                    &journal.counts(),
                    &|side, path| has_replacement(rows, journal.common_states(), side, path),
                )?;
            }
            warnings.extend(filter.hold_back(round.root, &comparison.rows, &mut plan));

            let rows = &comparison.rows;
            let mut copies = published::plan_uploads(round.origin, &mut plan.actions, rows)?;
            copies.extend(file_copies(&plan.actions, rows));
            self.transfers.update(round.root, &copies);
            let paused = self.transfers.hold_back(round.root, &mut plan);
            round.tracker.update(|summary| summary.paused = paused);
            if let Some(background) = round.background {
                background.postpone(
                    &mut plan,
                    &comparison.rows,
                    round.root,
                    &self.transfers,
                    round.tracker,
                );
            }
            databases.drop_partial_transfers(&mut plan);
            let kept = plan.kept_files;
            let planned_round = Round {
                rows,
                databases: &databases,
                ..round
            };
            planned_round.execute(plan)?;

            let has_changed = self.journal.lock().commit_count() > commits_before;
            if has_changed {
                continue;
            }
            if !round.tracker.take_round_request() {
                round.tracker.update(|summary| {
                    summary.kept = kept;
                    summary.moved_out = moved;
                    summary.warnings.extend(warnings);
                    summary.warnings.extend(kept_folder_warning(rows));
                    summary
                        .warnings
                        .extend(self.ignore_files.warnings(round.root));
                });
                round.exchange_conflicts(&self.deps.data_dir)?;
                let is_watched = self.watcher.get().is_some();
                return round.sync_times(is_watched.then_some(&self.times_delay));
            }
        }

        round.tracker.update(|summary| {
            summary
                .waiting
                .insert(".".to_owned(), "files keep changing".to_owned());
        });
        Ok(())
    }

    /// Applies the renames in `comparison`, and returns true if that changed anything.
    ///
    /// A comparison leaves out the contents of folders that were moved on the server, because a
    /// rename usually takes care of them. If nothing can be renamed, this adds those contents to
    /// `comparison` and looks for renames once more, so the loop runs at most twice.
    fn follow_renames(
        &self,
        round: &Round<'_>,
        filter: &Filter,
        comparison: &mut Comparison,
    ) -> Result<bool> {
        if !comparison.remote.moved.is_empty() && comparison.may_have_collisions() {
            // The journal can only record a locally parked folder after a full comparison.
            let folder = round.writer.folder;
            self.compare_moved(round.root, filter, folder, comparison, round.tracker)?;
        }

        loop {
            // Record the folder mtimes before the renames below can change them.
            let times = std::mem::take(&mut comparison.times);
            let folders = std::mem::take(&mut comparison.remote.folders);
            round
                .with_rows(&comparison.rows)
                .record_times(times, folders)?;

            let is_fully_compared = comparison.remote.moved.is_empty();
            if is_fully_compared {
                // Later comparisons only read the feed after the saved position, so an incomplete
                // comparison must not be saved.
                self.save_position(&comparison.remote, filter)?;
            }

            if self.park_displaced(round, &mut comparison.rows)? {
                return Ok(true);
            }

            let mut known = self.known_folders.lock();
            let has_undeleted = round
                .with_rows(&comparison.rows)
                .undelete_returned(&mut known)?;
            if has_undeleted {
                return Ok(true);
            }
            let linked = linked_folders(round.origin, &comparison.rows, &known)?;
            drop(known);
            if is_fully_compared {
                postpone_busy_folders(&mut comparison.rows, &linked);
            }

            let journal = self.journal.lock();
            let commits_before = journal.commit_count();
            let (rows, synced) = (&comparison.rows, journal.common_states());
            let separations = separate_folders(
                rows,
                synced,
                &linked,
                filter,
                round.root,
                &round.options.label,
            )?;
            let actions = if separations.is_empty() {
                plan_renames(rows, synced, filter, round.root)
            } else {
                separations.clone()
            };
            drop(journal);
            // After a crash, the next run would not see the moves that the patterns have to follow.
            self.ignore_files.save()?;

            // The actions may also create folders to move items into. That must wait for the full
            // comparison, because the contents of a folder count as compared once it is created.
            let has_only_renames = actions
                .iter()
                .all(|action| matches!(action, SyncAction::Rename { .. }));
            if is_fully_compared || has_only_renames {
                let plan = SyncPlan {
                    actions,
                    ..SyncPlan::default()
                };
                round.with_rows(&comparison.rows).execute(plan)?;
                check_separated(&comparison.rows, &separations, round.root)?;
                if self.journal.lock().commit_count() > commits_before {
                    return Ok(true);
                }
            }
            if is_fully_compared {
                return Ok(false);
            }

            // No rename took care of the moved folders, so compare their contents.
            self.compare_moved(
                round.root,
                filter,
                round.writer.folder,
                comparison,
                round.tracker,
            )?;
        }
    }

    /// Parks the nodes of displaced items, and returns true if that changed anything. If the server
    /// rejects the renames, the items are skipped.
    fn park_displaced(&self, round: &Round<'_>, rows: &mut Rows) -> Result<bool> {
        let journal = self.journal.lock();
        let synced = journal.common_states();
        let displaced = Displaced::find(rows, synced, round.root, &self.absences.lock());
        let actions = displaced.parking_actions(rows, synced)?;
        drop(journal);
        if actions.is_empty() {
            return Ok(false);
        }

        let commits_before = self.journal.lock().commit_count();
        round.with_rows(rows).execute(SyncPlan {
            actions,
            ..SyncPlan::default()
        })?;
        if self.journal.lock().commit_count() > commits_before {
            return Ok(true);
        }

        for path in displaced.postpone(rows) {
            let error =
                Error::conflict("the item that had this name is locked or read-only on the server");
            round.tracker.record_failure(&path, error)?;
        }
        Ok(false)
    }

    /// Adds the contents of the folders that were moved on the server to `comparison`.
    pub(super) fn compare_moved(
        &self,
        root: &LocalRoot,
        filter: &Filter,
        folder: &Node,
        comparison: &mut Comparison,
        tracker: &RunTracker<'_>,
    ) -> Result<()> {
        let journal = self.journal.lock();
        self.remote_tree(&journal, filter, folder)
            .list_moved(&mut comparison.remote)?;
        self.add_remote(&journal, comparison, tracker);
        drop(journal);

        let rows = &mut comparison.rows;
        self.read_files(root, files_to_read(rows), rows, tracker)
    }

    /// Compares both folders with the common state.
    pub(super) fn compare(
        &self,
        root: &LocalRoot,
        filter: &Filter,
        folder: Option<&Node>,
        tracker: &RunTracker<'_>,
    ) -> Result<Comparison> {
        let mut journal = self.journal.lock();
        // New patterns may reveal items that the feed reported long ago.
        let force_listing = journal.pair().patterns_hash != filter.hash;

        let locked_journal: &Journal = &journal;
        let local = Mutex::new(Scan::default());
        let remote = Mutex::new(RemoteState::default());
        // Query the server while scanning the local folder.
        parallel_map(Side::BOTH.to_vec(), |side| {
            match (side, folder) {
                (Side::Local, _) => {
                    *local.lock() = self.scan(root, locked_journal, filter, tracker)?
                }
                (Side::Remote, Some(folder)) => {
                    *remote.lock() = self
                        .remote_tree(locked_journal, filter, folder)
                        .compare_with_fallback(force_listing)?;
                }
                (Side::Remote, None) => {}
            }
            Ok(())
        })?;

        let scan = local.into_inner();
        scan.await_tick(self.now());
        let freed = scan.freed_aliases.into_iter();
        journal.commit(freed.map(|path| JournalRecord::Alias(path, None)).collect())?;
        tracker.set_busy(scan.busy_files);
        for (path, error) in scan.unreadable {
            tracker.record_failure(&path, error)?;
        }

        let mut comparison = Comparison {
            rows: Rows::new(),
            remote: remote.into_inner(),
            times: scan.times,
        };
        for (path, local, change_token) in scan.changes {
            let row = Row {
                base: journal.synced(&path).cloned(),
                local,
                change_token,
                ..Row::default()
            };
            comparison.rows.insert(path, row);
        }
        self.add_remote(&journal, &mut comparison, tracker);
        drop(journal);
        let rows = &mut comparison.rows;
        self.read_files(root, files_to_read(rows), rows, tracker)?;
        Ok(comparison)
    }

    /// Compares the parts of the local folder that may have changed with the common state.
    fn scan(
        &self,
        root: &LocalRoot,
        journal: &Journal,
        filter: &Filter,
        tracker: &RunTracker<'_>,
    ) -> Result<Scan> {
        let watcher = self.watcher.get();
        let scanner = SyncScanner {
            root,
            journal,
            filter,
            with_xattrs: self.settings.with_xattrs,
            now: self.now(),
            quiet_period: self.settings.quiet_period,
            watcher,
            sync_deletions: self.settings.options.sync_deletions,
        };

        let mut changed = self.changed.lock().clone();
        // New patterns may reveal files that have not changed.
        if journal.pair().patterns_hash != filter.hash {
            changed = ChangedFolders::All;
        }
        // Also rescan the folders of the items that failed in this run, because those items may
        // have changed since the watcher last reported.
        let failed_folders = tracker
            .failed_paths()
            .iter()
            .map(|path| root.absolute(parent(path)))
            .collect();
        changed.extend(ChangedFolders::Some(failed_folders));

        let mut scan = scanner.run(&changed)?;
        self.record_missing(root, journal, &scan);
        tracker.update(|summary| {
            if changed == ChangedFolders::All {
                summary.excluded = scan.excluded_count;
            }
            summary.mounted = scan
                .mount_points
                .iter()
                .map(|path| display_path(path))
                .collect();
        });
        if watcher.is_some() {
            *self.changed.lock() = ChangedFolders::Some(std::mem::take(&mut scan.rescan));
        }
        Ok(scan)
    }

    /// Adds the server's differences to the rows of a comparison.
    fn add_remote(&self, journal: &Journal, comparison: &mut Comparison, tracker: &RunTracker<'_>) {
        let rows = &mut comparison.rows;
        for row in rows.values_mut() {
            row.remote = SideState::Same;
        }
        for (path, side_state) in &comparison.remote.changes {
            let row = rows.entry(path.clone()).or_insert_with(|| Row {
                base: journal.synced(path).cloned(),
                ..Row::default()
            });
            row.remote = side_state.clone();
        }
        rows.retain(|_, row| row.local != SideState::Same || row.remote != SideState::Same);

        for (path, row) in rows {
            if tracker.should_skip(path) {
                tracing::debug!(path = %String::from_utf8_lossy(path), "skipping item");
                row.skip();
            }
        }
    }

    /// Reads the local files at `paths`, whose content is needed for planning.
    pub(super) fn read_files(
        &self,
        root: &LocalRoot,
        paths: Vec<TreePath>,
        rows: &mut Rows,
        tracker: &RunTracker<'_>,
    ) -> Result<()> {
        let results = parallel_map(paths, |path: TreePath| {
            let row = &rows[&path];
            let file = ComparedFile {
                root,
                path: &path,
                change_token: row.change_token,
            };
            let base = row.base.as_ref().map(|base| &base.remote);
            let manifest_root = file.identify(&*self.deps.origin, row.remote_item(), base);
            Ok((path, manifest_root))
        })?;

        for (path, manifest_root) in results {
            let Some(row) = rows.get_mut(&path) else {
                continue;
            };
            match (manifest_root, &mut row.local) {
                (Ok(manifest_root), SideState::Present(item)) => {
                    item.content = ItemContent::File(manifest_root)
                }
                (Ok(_), _) => {}
                (Err(error), local) => {
                    *local = SideState::Unknown;
                    tracker.record_failure(&path, error)?;
                }
            }
        }
        Ok(())
    }

    /// Records the position reached in the change feed, along with the server changes that are not
    /// synced yet.
    fn save_position(&self, remote: &RemoteState, filter: &Filter) -> Result<()> {
        update_server_conflicts(&self.deps.data_dir, &remote.conflicts)?;

        let mut journal = self.journal.lock();
        let mut records = Vec::new();
        if journal.pair().patterns_hash != filter.hash {
            records.push(JournalRecord::Pair(Pair {
                patterns_hash: filter.hash,
                ..journal.pair().clone()
            }));
        }
        let position = FeedPosition {
            cursor: Some(remote.cursor.clone()),
            unsynced_changes: remote.changes.clone(),
        };
        if position != *journal.position() {
            records.push(JournalRecord::FeedPosition(position));
        }
        journal.commit(records)
    }

    fn writer<'a>(&'a self, folder: &'a Node) -> ServerWriter<'a> {
        let FolderDeps {
            origin,
            random,
            ids,
            ..
        } = &self.deps;
        let writer = ServerWriter::new(&**origin, folder, self.now(), *random, ids, &self.ids);
        ServerWriter {
            journal: Some(&self.journal),
            ..writer
        }
    }

    /// Opens the local folder. `trash_name` is the name of the trash subfolder for this run.
    pub(super) fn open_root(&self, trash_name: String) -> Result<LocalRoot> {
        let mut root = LocalRoot::open(
            &self.deps.local,
            trash_name,
            self.journal.lock().aliases().clone(),
        )?;
        root.cache.clone_from(&self.deps.cache);
        Ok(root)
    }

    fn remote_tree<'a>(
        &'a self,
        journal: &'a Journal,
        filter: &'a Filter,
        folder: &Node,
    ) -> RemoteTree<'a> {
        let origin = &*self.deps.origin;
        RemoteTree {
            origin,
            journal,
            filter,
            folder: folder.id,
            with_xattrs: self.settings.with_xattrs,
        }
    }

    /// Returns the options for a run that starts now.
    pub(super) fn options(&self) -> Options {
        Options {
            label: (self.deps.conflict_label)(self.now()),
            ..self.settings.options.clone()
        }
    }

    fn now(&self) -> Timestamp {
        self.deps.clock.now()
    }
}

/// Returns a warning if a folder was deleted here, but stays on the server with its excluded files.
fn kept_folder_warning(rows: &Rows) -> Option<String> {
    let (path, _) = rows.iter().find(|(_, row)| {
        let mark = row.base.as_ref().and_then(|base| base.local_mark);
        mark == Some(LocalMark::KeptOnServer)
            && row.local == SideState::Gone
            && row.remote != SideState::Gone
    })?;
    Some(format!(
        "{} was deleted here, but stays on the server, because it has files that this device \
         excludes; in the web app, delete it or move it out of the synced folder",
        display_path(path)
    ))
}
