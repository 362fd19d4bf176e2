//! An in-memory index of the source devices of open transfers. Every chunk request for a published
//! file needs the sources of that file's transfers, and the project may have thousands of unrelated
//! transfers.

use super::HostDevices;
use crate::records::Transfer;
use larder_core::{NodeId, ProjectNumber, Result};
use larder_policy::transfer::{TransferSource, TransferState};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The maximum number of indexed transfers, which covers at least five projects and takes a few MB.
/// Beyond this, adding a project evicts all others, whose transfers are then reloaded on demand.
const MAX_INDEXED_TRANSFERS: usize = 10_000;

/// The IDs of the devices that a file's open transfers use or have rejected.
#[derive(Default)]
pub(super) struct SourceDevices {
    /// The devices that send the file.
    pub(super) used: HashSet<String>,
    /// The devices that sent wrong content.
    pub(super) rejected: HashSet<String>,
}

impl SourceDevices {
    /// Returns the devices of a single transfer, or `None` if the transfer is finished, paused or
    /// has no devices.
    fn from_transfer(transfer: &Transfer) -> Option<Self> {
        let file = &transfer.file;
        let is_open = matches!(
            file.state(),
            TransferState::InProgress | TransferState::Pending
        );
        let used = file
            .source()
            .and_then(TransferSource::device)
            .map(str::to_owned);
        let rejected = file
            .rejected_sources()
            .iter()
            .filter_map(TransferSource::device)
            .map(str::to_owned);
        let devices = Self {
            used: used.into_iter().collect(),
            rejected: rejected.collect(),
        };
        let has_any = !devices.used.is_empty() || !devices.rejected.is_empty();
        (is_open && has_any).then_some(devices)
    }
}

/// The sources of open transfers, by project. Each project has its own lock, held while its
/// transfers are loaded, so that disk I/O for one project does not block others.
#[derive(Default)]
pub(super) struct SourceIndex(Mutex<HashMap<ProjectNumber, Arc<Mutex<ProjectSources>>>>);

impl SourceIndex {
    /// Returns the indexed sources of a project.
    fn for_project(&self, project: ProjectNumber) -> Arc<Mutex<ProjectSources>> {
        let mut projects = self.0.lock();
        if let Some(sources) = projects.get(&project) {
            return sources.clone();
        }
        // Skip projects whose lock is held, for example while they are loading. They are counted
        // when the next project is added. Each project also counts as one entry itself.
        let sizes = projects
            .values()
            .filter_map(|sources| Some(1 + sources.try_lock()?.transfers.len()));
        if sizes.sum::<usize>() > MAX_INDEXED_TRANSFERS {
            projects.clear();
        }
        projects.entry(project).or_default().clone()
    }
}

impl HostDevices {
    /// Returns the devices that a file's open transfers use as sources, and those they have
    /// rejected. Errors are only logged, because a bad transfer record must not make the file
    /// unreadable.
    ///
    /// The first call loads all open transfers of the project. Later calls only reload transfers
    /// that have changed.
    pub(super) fn source_devices(&self, project: ProjectNumber, file: NodeId) -> SourceDevices {
        let sources = self.sources.for_project(project);
        let mut sources = sources.lock();
        if let Err(error) = self.refresh_sources(&mut sources, project) {
            tracing::debug!(%error, "cannot read transfers");
            // Force a full reload on the next call.
            *sources = ProjectSources::default();
        }
        sources.get(file)
    }

    fn refresh_sources(&self, sources: &mut ProjectSources, project: ProjectNumber) -> Result<()> {
        // Read the change counter before the transfers, so that no change is missed.
        let (change_count, changed_keys) = self
            .records
            .changed_transfers(project, sources.change_count);
        if let Some(keys) = changed_keys {
            for key in keys {
                let current = self.records.stored_transfer(&key)?;
                sources.update(&key, current.as_ref().map(|stored| &stored.record));
            }
        } else {
            *sources = ProjectSources::default();
            for open in &self.records.open_transfers(project)? {
                sources.update(&open.key, Some(open));
            }
        }
        sources.change_count = Some(change_count);
        Ok(())
    }
}

/// The sources of the open transfers in a project.
#[derive(Default)]
struct ProjectSources {
    /// The transfer change counter that this index reflects, or `None` before the first load.
    change_count: Option<u64>,
    /// The devices by file, and by the key of the transfer.
    files: HashMap<NodeId, HashMap<Vec<u8>, SourceDevices>>,
    /// The file of each indexed transfer, by transfer key.
    transfers: HashMap<Vec<u8>, NodeId>,
}

impl ProjectSources {
    /// Updates the entry for a transfer. `current` is `None` if the transfer was removed.
    fn update(&mut self, key: &[u8], current: Option<&Transfer>) {
        if let Some(file) = self.transfers.remove(key)
            && let Some(file_transfers) = self.files.get_mut(&file)
        {
            file_transfers.remove(key);
            if file_transfers.is_empty() {
                self.files.remove(&file);
            }
        }
        let Some(transfer) = current else { return };
        let Some(devices) = SourceDevices::from_transfer(transfer) else {
            return;
        };
        if self.transfers.len() < MAX_INDEXED_TRANSFERS {
            self.transfers.insert(key.to_vec(), transfer.node);
            self.files
                .entry(transfer.node)
                .or_default()
                .insert(key.to_vec(), devices);
        }
    }

    /// Returns the union of the devices of all indexed transfers of a file.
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
            host_devices: Vec::new(),
            hash: None,
            requested_hash: None,
            priority: None,
            deadline: None,
            requested_at: Timestamp(0),
            started_at: None,
            finished_at: None,
            expires_at: Timestamp(0),
            event_count: 0,
            file: FileTransfer::new(9, vec![TransferSource::Device("desk".to_owned())]),
            unknown_fields: UnknownFields::new(),
        }
    }

    fn is_indexed(sources: &Mutex<ProjectSources>) -> bool {
        sources.lock().get(NodeId(7)).used.contains("desk")
    }

    #[test]
    fn full_index_is_evicted_and_reloaded() {
        let index = SourceIndex::default();
        let home = index.for_project(ProjectNumber::HOME);
        let add = |transfer: Transfer| home.lock().update(&transfer.key, Some(&transfer));
        add(transfer(0));
        index.for_project(ProjectNumber(1));
        assert!(is_indexed(&index.for_project(ProjectNumber::HOME)));
        (1..=MAX_INDEXED_TRANSFERS as u64)
            .map(transfer)
            .for_each(add);
        assert_eq!(home.lock().transfers.len(), MAX_INDEXED_TRANSFERS);
        index.for_project(ProjectNumber(2));
        let home = index.for_project(ProjectNumber::HOME);
        assert!(!is_indexed(&home) && home.lock().change_count.is_none());
    }

    #[test]
    fn removed_transfer_leaves_no_entries() {
        let mut sources = ProjectSources::default();
        let transfer = transfer(1);
        sources.update(&transfer.key, Some(&transfer));
        sources.update(&transfer.key, None);
        assert!(sources.files.is_empty() && sources.transfers.is_empty());
    }

    #[test]
    fn loading_one_project_does_not_block_others() {
        let index = SourceIndex::default();
        let [home, _] = [0, 1].map(|number| index.for_project(ProjectNumber(number)));
        let _reading = home.lock();
        for number in [1, 2] {
            assert!(
                index
                    .for_project(ProjectNumber(number))
                    .try_lock()
                    .is_some(),
                "project {number}"
            );
        }
    }
}
