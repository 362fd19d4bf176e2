//! Brings what an earlier release stored on a server into today's form. See
//! `docs/design/migrations.md`.
//!
//! | file | subject | runs |
//! |---|---|---|
//! | [`settings`] | renamed keys of `larder.toml` | whenever the file is read, in memory |
//! | [`directory`] | the small files of the data directory | before the store is opened |
//! | [`scrub`] | the result of the last scrub | when the drive is opened |
//! | [`users`] | users and devices in raw tables | before the services are opened |
//! | [`documents`] | links and favorites that do not follow saves | after that, in each project |
//! | [`trash`] | trash folders | likewise, and again when a device has sent such entries |
//! | [`photos`] | shared photos that are not tied to their originals | across projects, only once |
//! | [`saves`] | history without records of saves | with a commit of `trash` |
//!
//! Every step recognizes old data by its layout, and every commit leaves a state from which the
//! step can continue. Only a primary may call the functions that write.

pub(crate) mod directory;
mod documents;
mod photos;
mod saves;
mod scrub;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
mod trash;
mod users;

use larder_core::{Error, Result};
use larder_drive::Drive;
use larder_rest_api::ScrubSummary;
use larder_services::Services;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::MIGRATIONS;
use larder_store::{Catalog, Commit, Durability, Op};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The number of the newest set of catalog migrations. Raise it to run them all once more.
const LATEST: u32 = 2;
/// The set that includes [`photos`] and marks guests' uploads. It must not run again, because it would
/// mistake the user's own files for copies or uploads.
const WITH_PHOTOS: u32 = 2;
/// The maximum number of kept items that the list of problems names.
const MAX_LISTED: usize = 20;

/// The record under [`MIGRATIONS`]. It is in the log, so that it follows the drive to a standby and
/// into a restore, and a drive from an old backup lacks it.
#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// The newest set of migrations that has finished.
    done: u32,
    /// What could not be carried over, until an admin dismisses the problem.
    kept: Vec<String>,
}

impl Progress {
    /// Reads the record. If it is damaged, the migrations run again, which does no harm.
    fn read(home: &dyn Catalog) -> Self {
        let stored = home.record(RawTable::Settings, MIGRATIONS);
        let bytes = stored.ok().flatten().unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn save(&self, home: &Drive) -> Result<()> {
        let op = Op::SetRecord {
            table: RawTable::Settings,
            key: MIGRATIONS.to_vec(),
            value: Some(serde_json::to_vec(self).expect("plain values always serialize")),
        };
        let commit = Commit::new(home.now(), vec![op], Durability::Power);
        home.catalog().commit(commit).map(drop)
    }
}

/// How far the migrations of a drive's catalogs have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// They have not finished, and have not been tried in this process.
    Pending,
    /// The last attempt ended with this error.
    Failed(String),
    /// They have finished, but left these items as they were.
    Done(Vec<String>),
}

/// Runs the migrations of a drive's catalogs.
pub(crate) struct Migrations {
    outcome: Mutex<Outcome>,
    /// Keeps two threads from converting the same item.
    running: Mutex<()>,
}

impl Migrations {
    /// Reads the state of the drive whose first project is `home`.
    pub(crate) fn of(home: &Drive) -> Self {
        let progress = Progress::read(home.catalog());
        let outcome = if progress.done >= LATEST {
            Outcome::Done(progress.kept)
        } else {
            Outcome::Pending
        };
        Self {
            outcome: Mutex::new(outcome),
            running: Mutex::default(),
        }
    }

    /// Returns the state, without touching the disk.
    pub(crate) fn outcome(&self) -> Outcome {
        self.outcome.lock().clone()
    }

    fn is_done(&self) -> bool {
        matches!(*self.outcome.lock(), Outcome::Done(_))
    }

    /// Returns the last scrub of an earlier release. Once the migrations have finished, there is none,
    /// because a drive that is restored later has another disk.
    pub(crate) fn earlier_scrub(&self, home: &Drive) -> Option<ScrubSummary> {
        if self.is_done() {
            return None;
        }
        scrub::last(home.catalog())
    }

    /// Migrates what the services cannot run without.
    ///
    /// # Errors
    /// Catalog errors. The services must then stay closed, because they would find no users, and
    /// create a new admin.
    pub(crate) fn before_services(&self, home: &Drive) -> Result<()> {
        if self.is_done() {
            return Ok(());
        }
        users::migrate(home.catalog(), home.now())
            .map_err(|error| error.context("failed to migrate the users of an earlier release"))
    }

    /// Migrates all projects, unless that has been done. A failure only becomes a problem, because
    /// a full disk or a damaged project must not stop a server. The next call continues.
    pub(crate) fn finish(&self, services: &Services) {
        let _running = self.running.lock();
        if self.is_done() {
            return;
        }

        *self.outcome.lock() = match migrate_projects(services) {
            Ok(kept) => Outcome::Done(kept),
            Err(error) => {
                tracing::warn!(%error, "failed to migrate the data of an earlier release");
                Outcome::Failed(error.to_string())
            }
        };
    }

    /// Converts the trash entries in the open projects. A device that was upgraded with unsent
    /// changes can send such entries at any time. Failures are only logged.
    pub(crate) fn convert_late_trash(&self, services: &Services) {
        let _running = self.running.lock();
        for drive in services.drives().open_drives() {
            if let Err(error) = trash::convert_late_entries(&drive, services.home()) {
                tracing::debug!(%error, "failed to convert a trash folder");
            }
        }
    }

    /// Forgets the list of kept items. The items themselves stay.
    ///
    /// # Errors
    /// `Invalid` while the migrations have not finished; catalog errors.
    pub(crate) fn dismiss(&self, home: &Drive) -> Result<()> {
        if !self.is_done() {
            let error = Error::invalid("the migration has not finished");
            return Err(error.with_hint("run `larder admin gc`, which tries again"));
        }

        let mut progress = Progress::read(home.catalog());
        progress.kept.clear();
        progress.save(home)?;
        *self.outcome.lock() = Outcome::Done(Vec::new());
        Ok(())
    }
}

/// Migrates each project, and records that all are done. Returns what was kept as it was.
fn migrate_projects(services: &Services) -> Result<Vec<String>> {
    larder_services::record_format(services.records())?;

    let home = services.home();
    let mut kept = users::unreadable(home.catalog())?;
    let links = documents::linked_nodes(services.records())?;
    let are_photos_tied = Progress::read(home.catalog()).done >= WITH_PHOTOS;

    // One project must not hold up the others.
    let mut result = if are_photos_tied {
        Ok(())
    } else {
        photos::tie_selections(services)
    };
    services.drives().for_each_project(|project, drive| {
        let linked = links.get(&project.number).map_or(&[][..], Vec::as_slice);
        let shares = services.shares();
        if !are_photos_tied && let Err(error) = shares.adopt_hidden_uploads(project.number, &drive)
        {
            result = Err(error.context(&project.name));
        }
        match documents::track(&drive, linked).and_then(|()| trash::migrate(&drive, home)) {
            Ok(trashes) => {
                let describe = |trash| format!("the files in {}/{trash}", project.name);
                kept.extend(trashes.into_iter().map(describe));
            }
            Err(error) => result = Err(error.context(&project.name)),
        }
        Ok(())
    })?;
    result?;

    if kept.len() > MAX_LISTED {
        let unlisted = kept.split_off(MAX_LISTED);
        tracing::warn!(items = unlisted.join("; "), "not migrated");
        kept.push(format!("{} more, which the log names", unlisted.len()));
    }
    let progress = Progress { done: LATEST, kept };
    progress.save(home)?;
    Ok(progress.kept)
}
