//! Stores the rules of all devices on a server, and keeps their paths current.

use super::anchors::{Dependencies, carry_over, follow};
use super::moved_rules::MovedPath;
use crate::{Clock, DriveDeps, Subscribers};
use larder_core::{Error, ErrorKind, Result};
use larder_device_proto::RulesRecord;
use larder_store::catalog::record_keys::rules::LOCAL;
use larder_store::catalog::{MAX_RECORD_BYTES, RawTable, records};
use larder_store::{Catalog, CatalogChange, Commit, Durability, Expect, Op};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The rules that a server stores for the devices of one project.
pub struct StoredRules {
    catalog: Arc<dyn Catalog>,
    clock: Clock,
    subscribers: Subscribers,
    /// What each device's rules depend on, or `None` if their last update has failed. The lock is
    /// held during an update, so that a concurrent commit is checked against the result.
    devices: Mutex<HashMap<Vec<u8>, Option<Dependencies>>>,
}

impl StoredRules {
    pub(crate) fn new(deps: &DriveDeps, subscribers: Subscribers) -> Self {
        Self {
            catalog: deps.catalog.clone(),
            clock: deps.clock.clone(),
            subscribers,
            devices: Mutex::default(),
        }
    }

    /// Starts following all rules. A crash may have come between a move and their update.
    pub(crate) fn load(&self) -> Result<()> {
        // The catalog of a device is sometimes opened without its mirror.
        if self.catalog.record(RawTable::Rules, LOCAL)?.is_some() {
            return Ok(());
        }
        for record in records(&*self.catalog, RawTable::Rules) {
            self.watch(&record?.0);
        }
        Ok(())
    }

    /// Returns `edited`, which replaces `previous`, with anchors for its paths. Call
    /// [`StoredRules::watch`] after storing the result.
    ///
    /// # Errors
    /// `Invalid` if the rules do not fit into a record; catalog errors.
    pub fn anchor(&self, previous: &RulesRecord, mut edited: RulesRecord) -> Result<RulesRecord> {
        edited.anchors = carry_over(previous, &edited.text);
        let mut record = follow(&*self.catalog, &edited, Some(self.clock.now()))?.record;
        if !record.shrink_to(MAX_RECORD_BYTES) {
            let message = format!("rules: more than {MAX_RECORD_BYTES} bytes");
            return Err(Error::invalid(message));
        }
        Ok(record)
    }

    /// Returns the IDs of the devices that have rules.
    pub fn devices(&self) -> Vec<Vec<u8>> {
        self.devices.lock().keys().cloned().collect()
    }

    /// Lets the rules of `device` follow a file or folder that `user` has moved into this project
    /// from the project of `source`. The changes survive a process crash.
    ///
    /// # Errors
    /// `Conflict` if the rules are edited meanwhile; catalog errors.
    pub fn adopt(&self, source: &Self, device: &[u8], user: &str, moved: &MovedPath) -> Result<()> {
        let source_stored = source.catalog.record(RawTable::Rules, device)?;
        let source_rules = RulesRecord::decode(source_stored.as_deref())?;
        let stored = self.catalog.record(RawTable::Rules, device)?;

        let own_rules = RulesRecord::decode(stored.as_deref())?;
        if let Some(extended) = moved.extend(&source_rules, &own_rules)? {
            self.replace(device, stored, extended, user)?;
        }
        if let Some(reduced) = moved.reduce(&source_rules) {
            source.replace(device, source_stored, reduced, user)?;
        }
        Ok(())
    }

    /// Stores `record` in place of `stored` as an edit by `user`, unless it is too large.
    fn replace(
        &self,
        device: &[u8],
        stored: Option<Vec<u8>>,
        mut record: RulesRecord,
        user: &str,
    ) -> Result<()> {
        let now = self.clock.now();
        record.version += 1;
        record.by = user.to_owned();
        record.on = String::new();
        record.changed = now.0.to_string();
        let mut record = follow(&*self.catalog, &record, Some(now))?.record;
        if record.shrink_to(MAX_RECORD_BYTES) {
            self.store(device, stored, &record)?;
            self.watch(device);
        }
        Ok(())
    }

    /// Starts following the rules that are stored under the ID `device`.
    pub fn watch(&self, device: &[u8]) {
        let mut devices = self.devices.lock();
        devices.insert(device.to_vec(), self.update_or_warn(device));
    }

    /// Updates the rules whose items `changes` have moved or replaced.
    pub(crate) fn follow(&self, changes: &[CatalogChange]) {
        for (device, dependencies) in &mut *self.devices.lock() {
            let known = dependencies.as_ref();
            if known.is_none_or(|known| known.are_affected_by(changes)) {
                *dependencies = self.update_or_warn(device);
            }
        }
    }

    /// Returns `None` if the update should be retried.
    fn update_or_warn(&self, device: &[u8]) -> Option<Dependencies> {
        match self.update(device) {
            Ok(dependencies) => Some(dependencies),
            // The rules were edited meanwhile.
            Err(error) if error.kind() == ErrorKind::Conflict => None,
            Err(error) => {
                let device = String::from_utf8_lossy(device);
                tracing::warn!(%error, %device, "cannot update the paths in a device's rules");
                let is_permanent = error.kind() == ErrorKind::Corrupt;
                is_permanent.then(Dependencies::default)
            }
        }
    }

    fn update(&self, device: &[u8]) -> Result<Dependencies> {
        let stored = self.catalog.record(RawTable::Rules, device)?;
        let mut unchanged = RulesRecord::decode(stored.as_deref())?;
        unchanged.version += 1;

        let now = self.clock.now();
        let followed = follow(&*self.catalog, &unchanged, Some(now))?;
        let mut record = followed.record;
        let fits = record.shrink_to(MAX_RECORD_BYTES);
        if !fits || record == unchanged {
            return Ok(followed.dependencies);
        }

        self.store(device, stored, &record)?;
        Ok(followed.dependencies)
    }

    /// Replaces the `stored` rules of a device, and notifies the device.
    fn store(&self, device: &[u8], stored: Option<Vec<u8>>, record: &RulesRecord) -> Result<()> {
        let table = RawTable::Rules;
        let key = device.to_vec();
        let preconditions = vec![Expect::Record(table, key.clone(), stored)];
        let value = Some(record.encode());
        let ops = vec![Op::SetRecord { table, key, value }];
        self.catalog.commit(Commit {
            preconditions,
            ..Commit::new(self.clock.now(), ops, Durability::Process)
        })?;
        self.subscribers.notify_records();
        Ok(())
    }
}
