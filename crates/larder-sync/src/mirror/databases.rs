//! Brings a [tracked database](crate::outbox::databases) up to date once it has been closed.
//!
//! An application finds its journals by name, so the names cannot change hands any earlier. All
//! files of the database are then fetched in one request, and replaced in one commit.

use super::acknowledged::is_same_session;
use super::catalog::Mirror;
use super::update::ServerUpdate;
use crate::outbox::databases::{self, NameState, TrackedDatabase};
use crate::outbox::{LocalVersion, apply_remote};
use larder_core::{Error, Location, NodeId, QueuedEntry, Result, existing};
use larder_device_proto::RemoteChange;
use larder_drive::database;
use larder_policy::conflict::ConflictPolicy;
use larder_store::Durability;
use larder_store::kv_catalog::Txn;
use std::sync::Weak;

impl Mirror {
    /// Returns the files that a mount has open for writing.
    pub(super) fn writers(&self) -> Vec<NodeId> {
        let drive = self.drive.get().and_then(Weak::upgrade);
        drive
            .map(|drive| drive.files_in_use().writers())
            .unwrap_or_default()
    }

    /// Returns the open databases that have to be tracked before `changes` are applied. A database
    /// that has not been queried yet has no journal, so only its header identifies it.
    pub(super) fn open_databases(&self, changes: &[RemoteChange]) -> Result<Vec<Location>> {
        let mut found = Vec::new();
        let Some(drive) = self.drive.get().and_then(Weak::upgrade) else {
            return Ok(found);
        };

        for id in self.writers() {
            let Some(file) = existing(self.local().node(id))?.filter(|file| file.nlink > 0) else {
                continue;
            };
            let Some(name) = file.name.clone() else {
                continue;
            };
            let state = NameState::new(&(file.parent, name), Some(&file));
            if let Some(at) = database::location_of_journal(&state.at) {
                found.push(at);
            } else if changes
                .iter()
                .any(|change| state.is_contradicted_by(change))
                && database::has_header(&file, |id| drive.chunks().get(id).ok())
            {
                found.push(state.at);
            }
        }
        Ok(found)
    }

    /// Returns the tracked database that `entry` writes to, if any.
    pub(crate) fn database_of(&self, entry: &QueuedEntry) -> Result<Option<TrackedDatabase>> {
        let mut tracked = self.store.tracked_databases()?.into_iter();
        Ok(tracked.find(|database| database.is_written_by(&entry.steps)))
    }

    /// Stops tracking the databases that are no longer in use, and applies their withheld updates.
    pub(super) fn release_databases(&self) -> Result<()> {
        if self.store.tracked_databases()?.is_empty() {
            return Ok(());
        }
        let is_in_use = |txn: &Txn<'_>, at: &Location| -> Result<bool> {
            Ok(databases::is_open(txn, at, &self.writers())?
                || databases::has_unsent_changes(txn, at)?)
        };

        let mut outdated = Vec::new();
        self.store.edit((self.now)(), Durability::Process, |txn| {
            for database in databases::tracked(txn)? {
                if is_in_use(txn, database.at())? {
                    continue;
                }
                if database.withheld.is_empty() {
                    database.release(txn)?;
                } else {
                    outdated.push(database);
                }
            }
            Ok(())
        })?;

        for database in outdated {
            self.with_server_version(&database, |txn, changes| {
                // An application may have opened the database during the request.
                if is_in_use(txn, database.at())? {
                    return Ok(());
                }
                adopt(txn, database.at(), changes)
            })?;
        }
        Ok(())
    }

    /// Resolves the rejection of `entry`, which writes to a database that another client has
    /// changed. Returns true if a conflict was recorded.
    ///
    /// # Errors
    /// `Locked` while the database is open, and any error from the server or the index.
    pub(crate) fn resolve_database(
        &self,
        database: &TrackedDatabase,
        entry: &QueuedEntry,
        label: &str,
        policy: ConflictPolicy,
    ) -> Result<bool> {
        if self.has_document(database)? {
            self.store.edit((self.now)(), Durability::Process, |txn| {
                databases::dissolve(txn, database.at())
            })?;
            return Ok(false);
        }

        let check_closed =
            |txn: &mut Txn<'_>| databases::check_closed(txn, database.at(), &self.writers());
        self.store
            .edit((self.now)(), Durability::Process, check_closed)?;

        let ids = [
            self.allocate_id()?,
            self.allocate_id()?,
            self.allocate_id()?,
        ];
        let mut is_recorded = false;
        self.with_server_version(database, |txn, changes| {
            check_closed(txn)?;
            if !has_any_journal(txn, database, &changes)? {
                return databases::dissolve(txn, database.at());
            }

            is_recorded = LocalVersion::copy_moved(txn, database, &self.writers(), ids, label)?;
            if is_recorded {
                return Ok(());
            }
            let ours = LocalVersion::take(txn, database, entry.number)?;
            adopt(txn, database.at(), changes)?;
            if let Some(ours) = ours {
                is_recorded = ours.keep(txn, ids, label, policy)?;
            }
            Ok(())
        })?;
        Ok(is_recorded)
    }

    /// Returns true if the file with the name of the rollback journal is something else. If this
    /// device has removed that file, the file that the server is expected to have decides.
    fn has_document(&self, database: &TrackedDatabase) -> Result<bool> {
        let [_, _, journal, _] = &database.expected;
        let (folder, name) = &journal.at;
        let file = match (existing(self.local().lookup(*folder, name))?, journal.id()) {
            (None, Some(id)) => existing(self.local().node(id))?,
            (file, _) => file,
        };
        let (Some(file), Some(drive)) = (file, self.drive.get().and_then(Weak::upgrade)) else {
            return Ok(false);
        };

        let start = database::first_chunk(&file, |id| drive.contents().chunk(file.id, id).ok());
        Ok(start.is_some_and(|start| database::is_document(&start)))
    }

    /// Fetches the server's state of a database's files, and passes it to `edit` in a commit.
    fn with_server_version(
        &self,
        database: &TrackedDatabase,
        edit: impl FnOnce(&mut Txn<'_>, Vec<RemoteChange>) -> Result<()>,
    ) -> Result<()> {
        let names = database.expected.each_ref().map(|name| name.at.clone());
        let nodes: Vec<NodeId> = database.expected.iter().filter_map(NameState::id).collect();

        // The feed must not be applied meanwhile: its changes would be newer than the response.
        let _request_guard = self.server_request_lock.lock();
        let page = self.origin.states(&names, &nodes)?;
        if page.done < names.len() + nodes.len() {
            return Err(Error::unavailable(
                "the server described only a part of a database",
            ));
        }
        if !is_same_session(&self.cursor()?, &page.cursor) {
            self.check_recovered()?;
        }

        // The server says nothing about the names in a folder that it has purged.
        let mut changes = page.changes;
        for (parent, name) in names {
            let is_described = changes.iter().any(
                |change| matches!(change, RemoteChange::Name { name: other, .. } if *other == name),
            );
            if !is_described {
                let node = None;
                changes.push(RemoteChange::Name { parent, name, node });
            }
        }

        let _store_guard = self.store_lock.lock();
        self.single_flight.record_feed_changes(&changes);
        let update = ServerUpdate {
            changes: Vec::new(),
            records: Vec::new(),
        };
        self.store_server_state(update, |txn| edit(txn, changes))?;
        Ok(())
    }
}

/// Returns true if a database has a journal in the server's `changes`, or in the mirror under its
/// old or new name. Without journals, the rules for ordinary files apply.
fn has_any_journal(
    txn: &Txn<'_>,
    database: &TrackedDatabase,
    changes: &[RemoteChange],
) -> Result<bool> {
    let is_journal = |change: &RemoteChange| match change {
        RemoteChange::Name { name, node, .. } => node.is_some() && *name != database.at().1,
        _ => false,
    };
    if changes.iter().any(is_journal) || databases::has_journal(txn, database.at())? {
        return Ok(true);
    }

    if let Some(id) = database.expected[0].id()
        && let Some(file) = txn.find_node(id)?
        && let Some(name) = file.name
    {
        return databases::has_journal(txn, &(file.parent, name));
    }
    Ok(false)
}

/// Stops tracking the database at `at`, and applies the server's state of its files.
fn adopt(txn: &mut Txn<'_>, at: &Location, changes: Vec<RemoteChange>) -> Result<()> {
    // Read the record again, because more updates may have been withheld since the caller did.
    for database in databases::tracked(txn)? {
        if database.at() == at {
            database.release(txn)?;
        }
    }
    changes
        .into_iter()
        .try_for_each(|change| apply_remote(txn, change))
}
