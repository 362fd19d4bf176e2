//! The view of a drive that a device's rules allow. It shares everything but the catalog with the drive, so
//! locks, open files and commits are the same in both. `device_rules` hides the names.

use crate::device_rules::{FilteredCatalog, Placements, Update};
use crate::{Drive, DriveParts};
use larder_core::Result;
use larder_protocol::RulesRecord;
use larder_store::{Catalog, Commit, Durability};
use std::sync::Arc;

impl Drive {
    /// Returns this drive filtered by a device's rules: same locks, commits and content, but only the names
    /// that the rules show. Only for a drive that has all its content.
    pub fn filtered_by(&self, placements: Arc<Placements>) -> Arc<Self> {
        let catalog = FilteredCatalog::new(self.parts.catalog.clone(), placements.clone());
        self.with(catalog, placements)
    }

    /// Does the same for a single request. Each folder is matched against the rules once and assumed not to
    /// move.
    pub fn filtered_for_request(&self, placements: Arc<Placements>) -> Arc<Self> {
        let catalog = FilteredCatalog::for_request(self.parts.catalog.clone(), placements.clone());
        self.with(catalog, placements)
    }

    fn with(&self, catalog: FilteredCatalog, placements: Arc<Placements>) -> Arc<Self> {
        let parts = DriveParts { catalog: Arc::new(catalog), ..self.parts.clone() };
        Arc::new(Self {
            parts: parts.clone(),
            busy: self.busy.clone(),
            unsaved: self.unsaved.clone(),
            settings: self.settings.clone(),
            caches: self.caches.clone(),
            locks: self.locks.for_view(parts),
            privileges: self.privileges.clone(),
            own_catalog: self.own_catalog.clone(),
            copy_locks: self.copy_locks.clone(),
            hidden: self.hidden.clone(),
            subscribers: self.subscribers.clone(),
            horizon: self.horizon.clone(),
            known_time: self.known_time.clone(),
            history_ns: self.history_ns.clone(),
            quota: self.quota.clone(),
            shared_quota: self.shared_quota.clone(),
            unfinished: self.unfinished.clone(),
            file_counter: self.file_counter.clone(),
            sorted: self.sorted.clone(),
            hashes: self.hashes.clone(),
            unfinished_hashes: self.unfinished_hashes.clone(),
            names: self.names.clone(),
            recent: self.recent.clone(),
            authors: self.authors.clone(),
            server_space: self.server_space.clone(),
            fetch: self.fetch.clone(),
            is_mirror: self.is_mirror,
            placements: Some(placements),
        })
    }

    /// Returns the rules that decide which nodes are shown and pinned; `None` for a drive that shows
    /// everything.
    pub fn placements(&self) -> Option<&Arc<Placements>> {
        self.placements.as_ref()
    }

    /// Returns true if rules decide which names are shown. To create a name may then need a request to the
    /// server, which may have a hidden node of that name.
    pub fn has_rules(&self) -> bool {
        self.placements.as_ref().is_some_and(|placements| !placements.current().rules.is_empty())
    }

    /// Begins an update of this device's rules. Waits for the present one, if there is one.
    ///
    /// Request the rules from the server only after this call. Then an older answer never replaces a newer
    /// one. Versions do not show which of two answers is older if the server was restored from a backup.
    pub fn begin_rules_update(&self) -> RulesUpdate<'_> {
        RulesUpdate { drive: self, update: self.placements.as_deref().map(Placements::update) }
    }
}

/// An update of the rules of a device. No other one begins until it is dropped.
pub struct RulesUpdate<'a> {
    drive: &'a Drive,
    /// `None` for a drive that shows everything.
    update: Option<Update<'a>>,
}

impl RulesUpdate<'_> {
    /// Puts `ruled`, the server's answer, into force. When this returns, mounts have dropped the names that
    /// appeared or disappeared. `known` is the local catalog of the server's names.
    ///
    /// # Errors
    /// Returns errors of the index. If `known` fails, the rules are in force, and the next update notifies
    /// the mounts.
    pub fn adopt(mut self, ruled: &RulesRecord, known: &dyn Catalog) -> Result<()> {
        let drive = self.drive;
        let Some(update) = &mut self.update else { return Ok(()) };
        if let Some(op) = update.record(ruled) {
            let at = drive.now();
            let ops = vec![op];
            let durability = Durability::Power;
            let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability };
            drive.catalog().commit(commit)?;
            update.apply(ruled);
        }
        let has_changed = update.report(known, |changes| drive.notify(changes))?;
        // Waiting for the mounts must not delay the next update.
        drop(self);
        if has_changed {
            drive.subscribers.notify_records();
            drive.subscribers.flush();
        }
        Ok(())
    }
}
