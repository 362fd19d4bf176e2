//! Remembers how long files have been missing while their deletions could not be sent.
//!
//! A replacement between two scans is a save, which keeps the file's share links. But a laptop may
//! be offline when `scan.pdf` is deleted, and still be offline when another document gets that
//! name. If the device has seen the name stay absent for a minute, the new file is unrelated.

use super::identity::Presence;
use larder_core::{Error, NameTiming, NodeId, Result, SECOND_NS, Timestamp};
use larder_device_proto::{escape_bytes, unescape_bytes};
use larder_drive::{Clock, database};
use larder_policy::folder_sync::ChangeToken;
use larder_policy::folder_sync::path::name;
use larder_store::kv_catalog::saves::is_soon_after;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The file in a synced folder's data directory that holds the absences.
const ABSENCES_FILE: &str = "absences.json";
/// The maximum number of missing files that are remembered.
const MAX_ABSENCES: usize = 100_000;
/// A deletion that is sent later than this states its time. Otherwise the server's clock decides.
const MAX_UNSTATED_DELAY_NS: i64 = 5 * SECOND_NS;

/// The missing files of one folder, by node.
pub(crate) struct Absences {
    clock: Clock,
    files: BTreeMap<u64, Absence>,
    is_saved: bool,
}

#[derive(Serialize, Deserialize)]
struct Absence {
    /// Where the file is missing, escaped as by [`escape_bytes`].
    path: String,
    /// The file as it was last synced or published.
    token: ChangeToken,
    since: Since,
}

/// When a file was first found missing. The wall clock would not do, because it can be set back.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Since {
    /// So recently that a new file would still complete a save.
    Recently { boot_id: String, uptime_ns: i64 },
    /// More than a minute before the name was seen again, or before a reboot.
    LongAgo,
}

impl Absences {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            files: BTreeMap::new(),
            is_saved: true,
        }
    }

    /// Reads the absences in a synced folder's data directory. A damaged file counts as empty.
    pub(in crate::folder) fn load(clock: Clock, data_dir: &Path) -> Self {
        let json = std::fs::read(data_dir.join(ABSENCES_FILE)).unwrap_or_default();
        Self {
            files: serde_json::from_slice(&json).unwrap_or_default(),
            ..Self::new(clock)
        }
    }

    /// Stores the absences, unless they are unchanged.
    pub(in crate::folder) fn save(&mut self, data_dir: &Path) -> Result<()> {
        if self.is_saved {
            return Ok(());
        }

        if self.files.is_empty() {
            match std::fs::remove_file(data_dir.join(ABSENCES_FILE)) {
                Err(e) if e.kind() == std::io::ErrorKind::NotFound => {}
                removed => removed.map_err(|e| Error::io(ABSENCES_FILE, e))?,
            }
        } else {
            let json = serde_json::to_vec(&self.files).expect("plain values always serialize");
            Disk::new(data_dir.to_owned(), None).replace(ABSENCES_FILE, &json)?;
        }
        self.is_saved = true;
        Ok(())
    }

    /// Records that the file of `node` is missing at `path`, unless that is known already.
    pub(crate) fn record(&mut self, node: NodeId, path: &[u8], token: ChangeToken) {
        // SQLite deletes and recreates its journals, which are only sent with their database.
        let is_journal = database::of_journal(name(path)).is_some();
        let is_known = self
            .files
            .get(&node.0)
            .is_some_and(|absence| absence.token == token);
        if is_journal || is_known || self.files.len() >= MAX_ABSENCES {
            return;
        }

        let since = Since::Recently {
            boot_id: self.clock.boot_id().unwrap_or_default(),
            uptime_ns: self.clock.uptime_ns(),
        };
        let path = escape_bytes(path);
        self.files.insert(node.0, Absence { path, token, since });
        self.is_saved = false;
    }

    /// Forgets a file whose deletion the server has accepted.
    pub(in crate::folder) fn forget(&mut self, node: NodeId) {
        if self.files.remove(&node.0).is_some() {
            self.is_saved = false;
        }
    }

    /// Looks at each name again. An absence ends if the file itself is back, or if another file has
    /// taken the name in time.
    pub(crate) fn review(&mut self, presence: impl Fn(&[u8], &ChangeToken) -> Presence) {
        if self.files.is_empty() {
            return;
        }
        let current_boot = self.clock.boot_id().unwrap_or_default();
        let now = Timestamp(self.clock.uptime_ns());

        for absence in self.files.values_mut() {
            if let Since::Recently { boot_id, uptime_ns } = &absence.since
                && (*boot_id != current_boot || !is_soon_after(Timestamp(*uptime_ns), now))
            {
                absence.since = Since::LongAgo;
                self.is_saved = false;
            }
        }

        self.retain_absences(|_, absence| {
            let path = unescape_bytes(&absence.path).unwrap_or_default();
            match presence(&path, &absence.token) {
                Presence::Unchanged | Presence::Edited => false,
                Presence::Replaced => absence.since == Since::LongAgo,
                Presence::Gone | Presence::Unknown => true,
            }
        });
    }

    /// Keeps the absences for which `is_pending` accepts the node, the path and the file's token.
    pub(crate) fn retain(
        &mut self,
        mut is_pending: impl FnMut(NodeId, &[u8], &ChangeToken) -> bool,
    ) {
        self.retain_absences(|node, absence| {
            let path = unescape_bytes(&absence.path).unwrap_or_default();
            is_pending(node, &path, &absence.token)
        });
    }

    fn retain_absences(&mut self, mut keeps: impl FnMut(NodeId, &Absence) -> bool) {
        let count = self.files.len();
        self.files
            .retain(|node, absence| keeps(NodeId(*node), absence));
        self.is_saved &= self.files.len() == count;
    }

    /// Returns true if the file of `node`, last recorded with `token`, has been missing for too
    /// long for another file to be its next version.
    pub(crate) fn has_lasted(&self, node: NodeId, token: &ChangeToken) -> bool {
        let absence = self.files.get(&node.0);
        absence.is_some_and(|absence| absence.since == Since::LongAgo && absence.token == *token)
    }

    /// Returns what the server has to know about the time of a delayed deletion of `node`.
    pub(in crate::folder) fn timing(&self, node: NodeId) -> Option<NameTiming> {
        let Since::Recently { uptime_ns, .. } = &self.files.get(&node.0)?.since else {
            return Some(NameTiming::NotASave);
        };
        let delay_ns = self.clock.uptime_ns() - uptime_ns;
        let deleted_at = Timestamp(self.clock.now().0 - delay_ns);
        (delay_ns > MAX_UNSTATED_DELAY_NS).then_some(NameTiming::At(deleted_at))
    }
}
