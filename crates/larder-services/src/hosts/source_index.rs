//! The devices from which open transfers get their files, in memory. Each request for chunks of a published
//! file needs those of its transfers, and a project may have thousands of others.

use super::Holders;
use crate::records::Transfer;
use larder_core::{NodeId, ProjectNumber, Result};
use larder_policy::transfer::{TransferSource, TransferState};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The most transfers that are known: those of at least five projects, and a few MB. Beyond it, the next
/// project takes the place of all others, whose transfers are read again when they are needed.
const KNOWN_MAX: usize = 10_000;

/// The ids of devices that have a file, as the open transfers of the file see them.
#[derive(Default)]
pub(super) struct SourceDevices {
    /// The devices that send the file.
    pub(super) used: HashSet<String>,
    /// The devices that sent wrong content.
    pub(super) rejected: HashSet<String>,
}

impl SourceDevices {
    /// Returns the devices of a single transfer; `None` if it is not open, is paused, or has none.
    fn from_transfer(transfer: &Transfer) -> Option<Self> {
        let file = &transfer.file;
        let is_open = matches!(file.state(), TransferState::InProgress | TransferState::Pending);
        let used = file.source().and_then(TransferSource::device).map(str::to_owned);
        let rejected = file.rejected().iter().filter_map(TransferSource::device).map(str::to_owned);
        let devices = Self { used: used.into_iter().collect(), rejected: rejected.collect() };
        let has_any = !devices.used.is_empty() || !devices.rejected.is_empty();
        (is_open && has_any).then_some(devices)
    }
}

/// The sources of open transfers, by project. Each project has its own lock, which is held while its
/// transfers are read. So no project waits for the disk because of another one.
#[derive(Default)]
pub(super) struct KnownSources(Mutex<HashMap<ProjectNumber, Arc<Mutex<ProjectSources>>>>);

impl KnownSources {
    /// Returns the sources in a project, as far as they are known.
    fn in_project(&self, project: ProjectNumber) -> Arc<Mutex<ProjectSources>> {
        let mut projects = self.0.lock();
        if let Some(known) = projects.get(&project) {
            return known.clone();
        }
        // Projects that are being read are counted next time.
        let sizes = projects.values().filter_map(|known| Some(1 + known.try_lock()?.transfers.len()));
        if sizes.sum::<usize>() > KNOWN_MAX {
            projects.clear();
        }
        projects.entry(project).or_default().clone()
    }
}

impl Holders {
    /// Returns the devices from which the open transfers of a file get its content, and those that they have
    /// rejected. An error is only logged: readers must not lose a file because of the record of a transfer.
    ///
    /// Reads the open transfers of a project once, and later only transfers that have changed since the last
    /// call.
    pub(super) fn source_devices(&self, project: ProjectNumber, file: NodeId) -> SourceDevices {
        let known = self.sources.in_project(project);
        let mut known = known.lock();
        if let Err(error) = self.renew_sources(&mut known, project) {
            tracing::debug!(%error, "transfers not read");
            // The next call reads all of them again.
            *known = ProjectSources::default();
        }
        known.get(file)
    }

    fn renew_sources(&self, known: &mut ProjectSources, project: ProjectNumber) -> Result<()> {
        // Taken before the transfers are read, so that no change is missed.
        let (changes, changed) = self.records.changed_transfers(project, known.changes);
        if let Some(keys) = changed {
            for key in keys {
                let now = self.records.stored_transfer(&key)?;
                known.update(&key, now.as_ref().map(|kept| &kept.record));
            }
        } else {
            *known = ProjectSources::default();
            self.records.open_transfers(project)?.iter().for_each(|open| known.update(&open.key, Some(open)));
        }
        known.changes = Some(changes);
        Ok(())
    }
}

/// The sources of the open transfers in a project.
#[derive(Default)]
struct ProjectSources {
    /// The number of changes of transfers that are taken into account; `None` before the transfers were read.
    changes: Option<u64>,
    /// The devices by file, and by the key of the transfer.
    files: HashMap<NodeId, HashMap<Vec<u8>, SourceDevices>>,
    /// The file of each of these transfers.
    transfers: HashMap<Vec<u8>, NodeId>,
}

impl ProjectSources {
    /// Replaces what is known of a transfer; `now` is `None` if it was removed.
    fn update(&mut self, key: &[u8], now: Option<&Transfer>) {
        if let Some(file) = self.transfers.remove(key)
            && let Some(others) = self.files.get_mut(&file)
        {
            others.remove(key);
            if others.is_empty() {
                self.files.remove(&file);
            }
        }
        let Some(transfer) = now else { return };
        let Some(devices) = SourceDevices::from_transfer(transfer) else { return };
        if self.transfers.len() < KNOWN_MAX {
            self.transfers.insert(key.to_vec(), transfer.node);
            self.files.entry(transfer.node).or_default().insert(key.to_vec(), devices);
        }
    }

    /// Returns the devices of all known transfers of a file together.
    fn get(&self, file: NodeId) -> SourceDevices {
        let mut all = SourceDevices::default();
        for devices in self.files.get(&file).into_iter().flat_map(HashMap::values) {
            all.used.extend(devices.used.iter().cloned());
            all.rejected.extend(devices.rejected.iter().cloned());
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::UnknownFields;
    use larder_core::Timestamp;
    use larder_policy::transfer::FileTransfer;

    /// Returns a transfer of file 7 in the first project from the device `desk`.
    fn transfer(number: u64) -> Transfer {
        Transfer {
            key: number.to_be_bytes().to_vec(),
            user: "ann".to_owned(),
            project: ProjectNumber::HOME,
            node: NodeId(7),
            etag: String::new(),
            path: "film".to_owned(),
            device: None,
            holders: Vec::new(),
            hash: None,
            priority: None,
            ends: None,
            requested: Timestamp(0),
            started: None,
            ended: None,
            until: Timestamp(0),
            events: 0,
            file: FileTransfer::new(9, vec![TransferSource::Device("desk".to_owned())]),
            other: UnknownFields::new(),
        }
    }

    fn is_known(sources: &Mutex<ProjectSources>) -> bool {
        sources.lock().get(NodeId(7)).used.contains("desk")
    }

    #[test]
    fn too_many_transfers_are_forgotten_and_read_again() {
        let known = KnownSources::default();
        let home = known.in_project(ProjectNumber::HOME);
        let add = |transfer: Transfer| home.lock().update(&transfer.key, Some(&transfer));
        add(transfer(0));
        known.in_project(ProjectNumber(1));
        assert!(is_known(&known.in_project(ProjectNumber::HOME)));
        (1..=KNOWN_MAX as u64).map(transfer).for_each(add);
        assert_eq!(home.lock().transfers.len(), KNOWN_MAX);
        known.in_project(ProjectNumber(2));
        let home = known.in_project(ProjectNumber::HOME);
        assert!(!is_known(&home) && home.lock().changes.is_none());
    }

    #[test]
    fn nothing_is_left_of_a_transfer_that_was_removed() {
        let mut known = ProjectSources::default();
        let transfer = transfer(1);
        known.update(&transfer.key, Some(&transfer));
        known.update(&transfer.key, None);
        assert!(known.files.is_empty() && known.transfers.is_empty());
    }

    #[test]
    fn no_project_waits_while_another_one_is_read() {
        let known = KnownSources::default();
        let [home, _] = [0, 1].map(|number| known.in_project(ProjectNumber(number)));
        let _reading = home.lock();
        for number in [1, 2] {
            assert!(known.in_project(ProjectNumber(number)).try_lock().is_some(), "project {number}");
        }
    }
}
