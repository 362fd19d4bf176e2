//! Writes that wait for disk space, and the files that stay incomplete because they got none.

use super::working_file::{BlockedWrite, WorkingFile};
use super::{FileOffset, Mount};
use crate::backpressure::{Admission, SpaceRequest};
use crate::{Drive, is_in_tree};
use larder_core::{DrivePath, Node, NodeId, Result, Timestamp, existing};
use larder_store::Op;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::INCOMPLETE_FILES;
use larder_store::kv_catalog::{decode, encode};
use serde::{Deserialize, Serialize};

/// Maximum number of files that are listed as incomplete.
const MAX_INCOMPLETE_FILES: usize = 1000;
/// A waiting file is chunked early if its staged writes need at least this much space.
const MIN_CONSOLIDATED_BYTES: u64 = 4 << 20;

/// A file as a failed write has left it.
#[derive(Serialize, Deserialize)]
struct IncompleteFile {
    id: NodeId,
    digest: Option<[u8; 16]>,
    mtime: Timestamp,
}

impl From<&Node> for IncompleteFile {
    fn from(node: &Node) -> Self {
        Self {
            id: node.id,
            digest: node.manifest_root().map(|root| root.digest()),
            mtime: node.mtime,
        }
    }
}

impl IncompleteFile {
    /// Returns false once the file has new content or has been touched. An earlier time does not
    /// count, because `rsync --partial` sets one on the fragment that it keeps.
    fn describes(&self, node: &Node) -> bool {
        Self::from(node).digest == self.digest && node.mtime <= self.mtime
    }
}

impl Mount {
    /// Waits for space for a request that was not admitted, and then calls `on_end`, which must not
    /// block. `target` is where the request writes, unless it opens a file.
    ///
    /// This returns before the wait is over, but may first store the file's earlier writes.
    pub fn wait_for_space(
        &self,
        request: SpaceRequest,
        target: Option<FileOffset>,
        on_end: impl FnOnce(Admission) + Send + 'static,
    ) {
        let Some(backpressure) = self.drive.quota().backpressure() else {
            return on_end(Admission::Granted);
        };
        let open = target.and_then(|target| self.table.writer(target.handle).ok());
        let (Some(open), Some(FileOffset { offset, .. })) = (open, target) else {
            return backpressure.wait(request, on_end);
        };

        // Staged bytes count twice until they are stored as chunks.
        let file = open.file.clone();
        let staged_cost = file.data.lock().staged_cost;
        if staged_cost >= MIN_CONSOLIDATED_BYTES
            && let Err(error) = file.consolidate()
        {
            tracing::debug!(%error, node = file.id.0, "cannot store the staged writes");
        }

        file.blocked_write
            .lock()
            .get_or_insert(BlockedWrite::Waiting);
        backpressure.wait(request, move |admission| {
            let mut blocked = file.blocked_write.lock();
            if admission != Admission::Granted {
                *blocked = Some(BlockedWrite::Failed { offset });
            } else if *blocked == Some(BlockedWrite::Waiting) {
                *blocked = None;
            }
            drop(blocked);
            on_end(admission);
        });
    }
}

impl Drive {
    /// Returns the files that lack a write because the device's disk was full, newest first. A file
    /// is listed until it is changed, touched or deleted.
    pub fn incomplete_files(&self) -> Result<Vec<DrivePath>> {
        let files = read_list(self)?;
        let paths = files.iter().filter_map(|file| self.path_of(file.id).ok());
        Ok(paths.collect())
    }
}

/// Reads the stored list, without the files that have changed since.
fn read_list(drive: &Drive) -> Result<Vec<IncompleteFile>> {
    let catalog = drive.catalog();
    let Some(record) = catalog.record(RawTable::Settings, INCOMPLETE_FILES)? else {
        return Ok(Vec::new());
    };

    let mut files = Vec::new();
    for file in decode::<Vec<IncompleteFile>>(&record)? {
        if let Some(node) = existing(catalog.node(file.id))?
            && file.describes(&node)
            && is_in_tree(catalog, file.id)?
        {
            files.push(file);
        }
    }
    Ok(files)
}

impl WorkingFile {
    /// Lists the version that was just published as incomplete, if one of its writes has failed.
    pub(super) fn list_if_incomplete(&self) -> Result<()> {
        if !matches!(
            *self.blocked_write.lock(),
            Some(BlockedWrite::Failed { .. })
        ) {
            return Ok(());
        }
        let drive = &self.shared.drive;
        let id = self.commit_target().unwrap_or(self.id);
        let Some(node) = existing(drive.catalog().node(id))? else {
            return Ok(());
        };

        let _one_at_a_time = self.shared.incomplete_lock.lock();
        let mut files = read_list(drive)?;
        files.retain(|file| file.id != id);
        files.insert(0, IncompleteFile::from(&node));
        files.truncate(MAX_INCOMPLETE_FILES);
        self.commit_record(Op::SetRecord {
            table: RawTable::Settings,
            key: INCOMPLETE_FILES.to_vec(),
            value: Some(encode(&files)),
        })
    }
}
