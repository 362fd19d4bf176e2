//! Exchanges the conflicts of a synced folder with other devices.
//!
//! The server has a conflict in the attribute [`CONFLICT_XATTR`] of its copy. Comparisons save
//! these attributes by node. At the end of a run, new conflicts and decisions are sent, and the
//! saved attributes are translated into the records that `larder conflicts` lists, which have
//! paths.

use super::conflicts::{
    FolderConflict, FolderConflictKind, Sharing, conflict_records, prune_records,
};
use super::in_use::exists;
use super::round::Round;
use super::writer::node_name;
use crate::outbox::{received_record, redacted};
use larder_core::{ErrorKind, NodeId, OutboxStep, Result};
use larder_device_proto::RemoteChange;
use larder_drive::conflict::{
    CONFLICT_XATTR, Conflict, ConflictKind, MAX_CONFLICTS, SharedConflict,
};
use larder_policy::folder_sync::SideState;
use larder_policy::folder_sync::path::{join, parent};
use larder_store::log::Disk;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

/// The file in a synced folder's data directory that holds the server's unresolved conflicts.
const SERVER_CONFLICTS_FILE: &str = "server-conflicts.json";

/// Values of [`CONFLICT_XATTR`] by node.
pub(super) type ConflictXattrs = BTreeMap<NodeId, Vec<u8>>;

/// Saves new values of the attribute in the data directory `data`, and returns the values of all
/// unresolved conflicts. Writes nothing unless they have changed.
pub(super) fn update_server_conflicts(
    data: &Path,
    changes: &ConflictXattrs,
) -> Result<ConflictXattrs> {
    let json = std::fs::read(data.join(SERVER_CONFLICTS_FILE)).unwrap_or_default();
    let saved: ConflictXattrs = serde_json::from_slice(&json).unwrap_or_default();

    let mut current = saved.clone();
    for (node, value) in changes {
        let own = current.remove(node);
        if current.len() < MAX_CONFLICTS
            && let Some(record) = received_record(*node, value, own.as_deref())
        {
            current.insert(*node, record);
        }
    }

    if current != saved {
        let json = serde_json::to_vec(&current).expect("plain values always serialize");
        Disk::new(data.to_owned(), None).replace(SERVER_CONFLICTS_FILE, &json)?;
    }
    Ok(current)
}

impl Round<'_> {
    /// Sends this folder's new conflicts and decisions, and records those of other devices. `data`
    /// is the folder's data directory.
    pub(super) fn exchange_conflicts(&self, data: &Path) -> Result<()> {
        prune_records(data, &self.root.absolute(b""));
        self.send_conflicts(data)?;

        let mut missing = self.server_conflicts(data)?;
        for record in conflict_records(data) {
            match record.sharing {
                Sharing::Local => {}
                Sharing::Shared(node) if missing.get(&node) != Some(&record) => {
                    record.delete_record(data)?;
                }
                Sharing::Shared(node) | Sharing::Resolved(node) => {
                    missing.remove(&node);
                }
            }
        }
        for record in missing.values() {
            record.save(self.conflicts_dir)?;
        }
        Ok(())
    }

    fn send_conflicts(&self, data: &Path) -> Result<()> {
        let mut unsent = Vec::new();
        let mut entries = Vec::new();
        for record in conflict_records(data) {
            let Some((node, value)) = self.unsent_xattr(&record) else {
                continue;
            };
            entries.push(self.writer.entry(vec![OutboxStep::Xattr {
                node,
                name: CONFLICT_XATTR.to_vec(),
                value: Some(redacted(&value)),
            }]));
            unsent.push((record, node, value));
        }

        // The server adds the authors.
        let mut completed = ConflictXattrs::new();
        let observe = |change| {
            if let RemoteChange::Node(found) = change
                && let Some((_, value)) =
                    found.xattrs.iter().find(|(name, _)| name == CONFLICT_XATTR)
            {
                completed.insert(found.node.id, value.clone());
            }
        };
        let outcomes = match self.writer.commit_and_observe(&entries, observe) {
            // The decisions of a viewer apply only to this folder.
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(()),
            outcomes => outcomes?,
        };
        let mut sent = ConflictXattrs::new();
        let mut finished = Vec::new();
        for ((record, node, value), outcome) in unsent.into_iter().zip(outcomes) {
            // `Conflict` means that the copy has been deleted. The next run retries other errors.
            if outcome.is_err_and(|error| error.kind() != ErrorKind::Conflict) {
                continue;
            }
            let value = match completed.get(&node) {
                Some(new) => received_record(node, new, Some(&value)).unwrap_or_default(),
                None => value,
            };
            sent.insert(node, value);
            finished.push(record);
        }

        update_server_conflicts(data, &sent)?;
        for record in finished {
            record.delete_record(data)?;
        }
        Ok(())
    }

    /// Returns the node and the attribute value that tell the server about `record`. Returns `None`
    /// if the server already knows, or does not have both files.
    fn unsent_xattr(&self, record: &FolderConflict) -> Option<(NodeId, Vec<u8>)> {
        match record.sharing {
            Sharing::Local => {}
            Sharing::Shared(_) => return None,
            Sharing::Resolved(node) => return Some((node, Vec::new())),
        }

        let [path, copy] = record.local_paths(&self.root.absolute(b""));
        let path = self.root.to_tree_path(&path)?;
        let copy = self.root.to_tree_path(&copy)?;
        let node_at =
            |path: &[u8]| Some(NodeId(self.journal.lock().synced(path)?.remote.id.number));
        let folder = self.remote_folder(parent(&path), &HashMap::new())?;

        let kind = if let FolderConflictKind::Deleted(project) = &record.kind {
            ConflictKind::Deleted {
                project: project.clone(),
            }
        } else {
            ConflictKind::BothKept {
                theirs: node_at(&path)?,
            }
        };
        let shared = SharedConflict {
            conflict: Conflict {
                ours: node_at(&copy)?,
                kind,
                at: record.found_at,
            },
            original: Some((folder, node_name(&path).ok()?)),
            authors: record.authors.clone(),
        };
        Some((shared.conflict.ours, shared.encode()))
    }

    /// Returns the records for the server's conflicts whose files are synced, by node. Forgets the
    /// conflicts whose copies have left the folder.
    fn server_conflicts(&self, data: &Path) -> Result<HashMap<NodeId, FolderConflict>> {
        let xattrs = update_server_conflicts(data, &ConflictXattrs::new())?;
        if xattrs.is_empty() {
            return Ok(HashMap::new());
        }

        let journal = self.journal.lock();
        let mut paths = HashMap::from([(self.writer.folder.id, &b""[..])]);
        for (path, synced) in journal.all() {
            paths.insert(NodeId(synced.remote.id.number), path);
        }
        let mut not_received = HashSet::new();
        for state in journal.position().unsynced_changes.values() {
            if let SideState::Present(item) = state {
                not_received.insert(NodeId(item.id.number));
            }
        }

        let mut records = HashMap::new();
        let mut gone = ConflictXattrs::new();
        for (node, value) in xattrs {
            let (
                Some(copy),
                Some(SharedConflict {
                    conflict,
                    original,
                    authors,
                }),
            ) = (paths.get(&node), SharedConflict::from_xattr(node, &value))
            else {
                if !not_received.contains(&node) {
                    gone.insert(node, Vec::new());
                }
                continue;
            };

            let path = if let Some(old_path) = conflict.old_path()
                && let path = old_path.trim_start_matches('/').as_bytes()
                && self.writer.folder.id == NodeId::ROOT
                && journal.synced(path).is_some()
            {
                // A recovered item that is back in its place needs no more attention.
                if path == *copy {
                    continue;
                }
                path.to_vec()
            } else if let Some(path) = paths.get(&conflict.theirs().unwrap_or(node)) {
                path.to_vec()
            } else if let Some((folder, name)) = original
                && let Some(folder) = paths.get(&folder)
                && let path = join(folder, name.as_bytes())
                && path != *copy
                && journal.synced(&path).is_some()
            {
                path
            } else {
                continue;
            };
            if !exists(self.root, &path) || !exists(self.root, copy) {
                continue;
            }

            let [path, copy] = [&path[..], copy].map(|path| self.root.disk_path(path));
            let mut record = FolderConflict::new(&path, &copy, conflict.at);
            record.sharing = Sharing::Shared(node);
            record.authors = authors;
            record.kind = match conflict.kind {
                ConflictKind::BothKept { .. } => FolderConflictKind::Content,
                ConflictKind::Recovered { .. } => FolderConflictKind::Recovered,
                ConflictKind::Deleted { project } => FolderConflictKind::Deleted(project),
            };
            records.insert(node, record);
        }

        update_server_conflicts(data, &gone)?;
        Ok(records)
    }
}
