//! Selective sync for WebDAV: a client with a device token sees only the files that the device's
//! rules include.

use larder_api_common::rules;
use larder_core::{ProjectNumber, Result};
use larder_device_proto::RulesRecord;
use larder_drive::{Drive, Placements};
use larder_services::{ProjectHandle, Token};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of cached rule sets, one for each device in each project. A full cache is
/// cleared.
const MAX_CACHED_RULES: usize = 256;

/// A project and the ID of a device.
type Key = (ProjectNumber, String);

/// Cache of parsed rules: one version for each device in each project.
#[derive(Default)]
pub(crate) struct SelectiveSyncCache(Mutex<HashMap<Key, (u64, Arc<Placements>)>>);

impl SelectiveSyncCache {
    /// Returns the drive of `project` for one request, filtered by the current rules of `device`.
    /// If the device has no rules, the drive is returned unfiltered.
    pub(crate) fn filtered_drive(
        &self,
        project: &ProjectHandle,
        device: &Token,
    ) -> Result<Arc<Drive>> {
        let record = rules::read(&project.drive, &device.id)?;
        let has_rules = record.version > 0;
        if !has_rules {
            return Ok(project.drive.clone());
        }
        let placements = self.placements((project.number, device.id.clone()), record);
        Ok(project.drive.filtered_for_request(placements))
    }

    fn placements(&self, key: Key, record: RulesRecord) -> Arc<Placements> {
        let mut cache = self.0.lock();
        if let Some((version, placements)) = cache.get(&key)
            && *version == record.version
        {
            return placements.clone();
        }
        let version = record.version;
        let placements = Arc::new(Placements::fixed(record));
        if cache.len() >= MAX_CACHED_RULES {
            cache.clear();
        }
        cache.insert(key, (version, placements.clone()));
        placements
    }
}
