//! Uploads local files. Each file is read once, only missing chunks are sent, and many files are
//! committed per request.

use super::content::{ChunkBatch, ComparedFile};
use super::entry::is_known_id;
use super::journal::JournalRecord;
use super::published;
use super::round::Round;
use super::steps::ServerChange;
use super::uplink::Uplink;
use super::writer::{confirmation_step, node_name, unlink_file_step};
use crate::parallel::{group_by_size, parallel_map};
use larder_core::{Error, NodeId, OutboxStep, Result};
use larder_device_proto::MAX_PUSH_ENTRIES;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{
    CommonState, Item, ItemContent, ItemId, Row, SideState, TreePath,
};
use std::collections::{HashMap, HashSet};

impl Round<'_> {
    /// Copies the items at `paths` from this device to the server: files, symlinks, and the
    /// attributes of folders.
    pub(super) fn send(&self, mut paths: Vec<TreePath>) -> Result<()> {
        // An item whose parent folder is not on the server yet is sent in a later round.
        paths.retain(|path| self.remote_folder(parent(path), &HashMap::new()).is_some());

        // If `a` and `b` are hard links to one file and neither is in sync, upload only `a`. The
        // next round finds `a` in sync and links `b` to it, without sending the content again.
        // Paths that the server already has sort first, so that they are chosen for the upload.
        paths.sort_by_key(|path| self.rows[path].remote_item().is_none());
        let mut seen_files = HashSet::new();
        let mut to_upload = Vec::new();
        for path in paths {
            if let SideState::Present(item) = &self.rows[&path].local
                && item.has_hard_links
                && is_known_id(item.id)
                && self.synced_hard_link(&path).is_none()
            {
                let is_first_link = seen_files.insert(item.id);
                if !is_first_link {
                    continue;
                }
            }
            to_upload.push(path);
        }

        let size = |path: &TreePath| {
            self.rows[path]
                .content(Side::Local)
                .map_or(0, ItemContent::size_bytes)
        };
        // Suppose that `a` and `b` were hard links, and `a` has been replaced by a new file. Send
        // `a` first, because a change to `b` would otherwise also change the server's `a`.
        let (replaced, others): (Vec<_>, Vec<_>) = to_upload
            .into_iter()
            .partition(|path| Self::would_affect_other_links(&self.rows[path]));

        let advance = |bytes| self.tracker.advance(bytes);
        let uplink = Uplink::new();
        for paths in [replaced, others] {
            let unit_size =
                |unit: &Vec<TreePath>| unit.iter().map(size).fold(0, u64::saturating_add);
            let groups = group_by_size(self.databases.units(paths), unit_size, MAX_PUSH_ENTRIES);
            parallel_map(groups, |group| {
                std::thread::scope(|scope| {
                    let chunks = ChunkBatch::new(scope, self.origin, &uplink, &advance);
                    self.send_group(group.concat(), chunks)
                })
            })?;
        }
        Ok(())
    }

    fn send_group(&self, paths: Vec<TreePath>, mut chunks: ChunkBatch<'_, '_>) -> Result<()> {
        let mut changes = Vec::new();
        let mut already_synced = Vec::new();
        for path in paths {
            match self.prepare(&path, &mut chunks) {
                Ok(Some((steps, synced))) => {
                    let on_success = JournalRecord::Synced(path.clone(), synced);
                    if steps.is_empty() {
                        already_synced.push(on_success);
                    } else {
                        changes.push(ServerChange {
                            path,
                            entry: self.writer.entry(steps),
                            on_success: vec![on_success],
                        });
                    }
                }
                Ok(None) => {}
                Err(error) => self.tracker.record_failure(&path, error)?,
            }
        }

        let stored = chunks.flush();
        self.tracker
            .update(|summary| summary.sent_bytes += chunks.sent_bytes());
        for change in std::mem::take(&mut changes) {
            match chunks.check_file(&change.path) {
                Ok(()) => changes.push(change),
                Err(error) => self.tracker.record_failure(&change.path, error)?,
            }
        }
        self.merge_database_changes(&mut changes, &already_synced)?;

        match stored.and_then(|()| self.commit(&changes)) {
            Ok(outcomes) => {
                for (change, outcome) in changes.iter().zip(outcomes) {
                    self.record_sent(change, outcome)?;
                }
            }
            Err(error) if error.is_held() => return Err(error),
            // The error applies to the whole batch, for example an exceeded quota.
            Err(error) => {
                for change in &changes {
                    let error = Error::new(error.kind(), error.to_string());
                    self.tracker.record_failure(&change.path, error)?;
                }
            }
        }
        self.record(already_synced)
    }

    fn record_sent(&self, change: &ServerChange, outcome: Result<()>) -> Result<()> {
        let Err(error) = outcome else {
            // The change of a database also covers its journals.
            for record in &change.on_success {
                if let JournalRecord::Synced(path, _) = record {
                    self.transfers.finish(path);
                    self.tracker.record_copy(Side::Remote);
                } else {
                    self.tracker.update(|summary| summary.deleted += 1);
                }
            }
            return Ok(());
        };

        let path = &change.path;
        if let Some(row) = self.rows.get(path)
            && matches!(&row.local, SideState::Present(item) if item.has_hard_links)
            && row.remote_item().is_none()
        {
            // `send` left this file's other hard links for the next round. Make sure that round
            // runs, even if this failure means that the current round changes nothing.
            self.tracker.request_another_round();
        }
        self.tracker.record_failure(path, error)
    }

    /// Reads an item and queues its content for upload. Returns the steps to commit, which may be
    /// empty, and the resulting common state. Returns `None` if the parent folder is not on the
    /// server yet.
    fn prepare(
        &self,
        path: &TreePath,
        chunks: &mut ChunkBatch<'_, '_>,
    ) -> Result<Option<(Vec<OutboxStep>, CommonState)>> {
        let row = &self.rows[path];
        let SideState::Present(local) = &row.local else {
            return Ok(None);
        };
        let Some(folder) = self.remote_folder(parent(path), &HashMap::new()) else {
            return Ok(None);
        };

        let at = (folder, node_name(path)?);
        let mut local = Item {
            attributes: row.wanted_attributes(Side::Remote),
            ..local.clone()
        };
        let change_token = row.change_token;
        let remote = row.remote_item();
        if remote.is_none() {
            // Fail early without write access, instead of reading every file for nothing.
            self.writer.reserve_id()?;
        }

        let synced = |remote: Item| row.synced_after_copy(Side::Remote, change_token, remote);
        if let ItemContent::Unread(_) | ItemContent::File(_) = local.content {
            match (self.synced_hard_link(path), remote) {
                // The paths are linked on the server too, so the content is already there.
                (Some(link), Some(remote)) if link.id == remote.id => local.content = link.content,
                // The server has the file under its other path, so only the link is missing.
                (Some(link), remote) => {
                    let node = NodeId(link.id.number);
                    // The new link may replace another file on the server, which must be unlinked
                    // first.
                    let mut steps = Vec::new();
                    if let Some(old) = remote {
                        steps.push(unlink_file_step(at.clone(), old));
                    }
                    steps.push(OutboxStep::Link { node, at });
                    let sent = Item {
                        has_hard_links: true,
                        ..link
                    };
                    return Ok(Some((steps, synced(sent))));
                }
                (None, _) => {
                    let file = ComparedFile {
                        root: self.root,
                        path,
                        change_token,
                    };
                    let uploaded = match self.background {
                        Some(transfers) => transfers.take_uploaded(&file)?,
                        None => None,
                    };
                    local.content = ItemContent::File(match uploaded {
                        Some(content) => content,
                        None => {
                            let size_bytes = change_token.size_bytes;
                            let transfer =
                                self.transfers
                                    .list(self.root, path, Side::Remote, size_bytes);
                            chunks.add_file(&file, remote, &transfer)?
                        }
                    });
                }
            }
        }

        let needs_new_node = Self::would_affect_other_links(row);
        let (node, mut steps) = self.writer.replace(at, remote, &local, needs_new_node)?;
        // Only a commit makes the server keep its copy of a published file.
        if steps.is_empty() && published::new_match(row).is_some() {
            steps.push(confirmation_step(node, &local));
        }

        // If the steps reuse the server's node, it keeps its hard links. A new node has none.
        let new_id = ItemId {
            number: node.0,
            ..ItemId::default()
        };
        let (id, has_hard_links) = match remote {
            Some(remote) if remote.id.number == node.0 => (remote.id, remote.has_hard_links),
            _ => (new_id, false),
        };
        let sent = Item {
            id,
            has_hard_links,
            ..local
        };
        Ok(Some((steps, synced(sent))))
    }

    /// Returns true if modifying the server's item would also affect hard links that are unchanged
    /// locally. This happens when an application has replaced one link of a hard-linked file.
    fn would_affect_other_links(row: &Row) -> bool {
        let is_linked_on_server = row
            .remote_item()
            .is_some_and(|remote| remote.has_hard_links);
        // `base` is the state at the last sync. A file that was replaced since has a different id.
        let is_still_linked_locally = match (&row.local, &row.base) {
            (SideState::Present(item), Some(base)) => {
                item.has_hard_links && item.id == base.local.id
            }
            _ => false,
        };
        is_linked_on_server && !is_still_linked_locally
    }

    /// Returns the server's item for another hard link to the same local file, if that link is
    /// already in sync.
    fn synced_hard_link(&self, path: &[u8]) -> Option<Item> {
        let row = &self.rows[path];
        let SideState::Present(Item {
            id,
            has_hard_links: true,
            ..
        }) = &row.local
        else {
            return None;
        };
        let mut journal = self.journal.lock();
        let (_, link) =
            journal.find_hard_link(*id, path, |link| link.matches_local(&row.change_token))?;
        Some(link.remote.clone())
    }
}
