//! WebDAV for devices: a client with a device token sees only the files that the rules of the device show.

use larder_api::rules;
use larder_core::{ProjectNumber, Result};
use larder_drive::{Drive, Placements};
use larder_protocol::RulesRecord;
use larder_team::{ProjectHandle, Token};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of devices and projects whose rules are cached. Beyond it the cache is cleared.
const KEPT_MAX: usize = 256;

/// A device in a project.
type Key = (ProjectNumber, String);

/// Cache of parsed rules: one version for each device in each project.
#[derive(Default)]
pub(crate) struct Views(Mutex<HashMap<Key, (u64, Arc<Placements>)>>);

impl Views {
    /// Returns the drive of `project` for one request, as filtered by the present rules of `device`. Without
    /// rules, that is the drive itself.
    pub(crate) fn get(&self, project: &ProjectHandle, device: &Token) -> Result<Arc<Drive>> {
        let ruled = rules::read(&project.drive, &device.id)?;
        if ruled.version == 0 {
            return Ok(project.drive.clone());
        }
        let placements = self.placements((project.number, device.id.clone()), ruled);
        Ok(project.drive.filtered_for_request(placements))
    }

    fn placements(&self, key: Key, ruled: RulesRecord) -> Arc<Placements> {
        let mut kept = self.0.lock();
        if let Some((version, placements)) = kept.get(&key)
            && *version == ruled.version
        {
            return placements.clone();
        }
        let version = ruled.version;
        let placements = Arc::new(Placements::fixed(ruled));
        if kept.len() >= KEPT_MAX {
            kept.clear();
        }
        kept.insert(key, (version, placements.clone()));
        placements
    }
}
