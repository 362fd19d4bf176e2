//! Sends local files to the server: reads each once, sends the chunks that the server lacks, and commits many
//! files in one request.

use super::content::{ChunkBatch, ComparedFile};
use super::journal::JournalRecord;
use super::round::Round;
use super::steps::Change;
use super::writer::node_name;
use crate::parallel::{grouped, in_parallel};
use larder_core::{Attrs, Error, Location, NodeId, OutboxStep, Removal, Result};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::parent;
use larder_policy::folder_sync::{Item, ItemContent, ItemId, Row, SideState, Synced, TreePath};
use larder_protocol::PUSHED_MAX;
use std::collections::{HashMap, HashSet};

impl Round<'_> {
    /// Copies the items at `paths` from this device to the server: files, symlinks, and the attributes of
    /// folders.
    pub(super) fn send(&self, mut paths: Vec<TreePath>) -> Result<()> {
        // An item whose folder is not at the server yet follows in a later round.
        paths.retain(|path| self.remote_folder(parent(path), &HashMap::new()).is_some());
        // The other names of a file follow in the next round, when they can be linked to it. Those that the
        // server has come first.
        paths.sort_by_key(|path| self.rows[path].remote_item().is_none());
        let mut linked = HashSet::new();
        paths.retain(|path| match &self.rows[path].local {
            SideState::Is(item) if item.is_linked && item.id.number != 0 => {
                self.twin_of(path).is_some() || linked.insert(item.id)
            }
            _ => true,
        });
        let size = |path: &TreePath| self.rows[path].content(Side::Local).map_or(0, ItemContent::size_bytes);
        // A name that leads to another file by now is removed at the server before its old file is changed.
        let (replaced, others): (Vec<_>, Vec<_>) =
            paths.into_iter().partition(|path| Self::is_shared(&self.rows[path]));
        for paths in [replaced, others] {
            in_parallel(grouped(paths, size, PUSHED_MAX), |group| self.send_group(group))?;
        }
        Ok(())
    }

    fn send_group(&self, paths: Vec<TreePath>) -> Result<()> {
        let advance = |bytes| self.tally.advance(bytes);
        let mut chunks = ChunkBatch::new(self.origin, &advance);
        let mut changes = Vec::new();
        let mut equal = Vec::new();
        for path in paths {
            match self.prepare(&path, &mut chunks) {
                Ok(Some((steps, synced))) => {
                    let then = JournalRecord::Synced(path.clone(), synced);
                    if steps.is_empty() {
                        equal.push(then);
                    } else {
                        changes.push(Change { path, entry: self.writer.entry(steps), then: vec![then] });
                    }
                }
                Ok(None) => {}
                Err(error) => self.tally.failed(&path, error)?,
            }
        }
        let stored = chunks.send();
        self.tally.count(|summary| summary.sent_bytes += chunks.sent_bytes);
        match stored.and_then(|()| self.commit(&changes)) {
            Ok(outcomes) => {
                changes
                    .iter()
                    .zip(outcomes)
                    .try_for_each(|(sent, outcome)| self.note_sent(&sent.path, outcome))?;
            }
            // It concerns all of them, such as a quota.
            Err(error) => changes.iter().try_for_each(|file| {
                self.tally.failed(&file.path, Error::new(error.kind(), error.to_string()))
            })?,
        }
        self.note(equal)
    }

    fn note_sent(&self, path: &TreePath, outcome: Result<()>) -> Result<()> {
        let row = &self.rows[path];
        let Err(error) = outcome else {
            self.tally.copied(Side::Remote);
            return Ok(());
        };
        if matches!(&row.local, SideState::Is(item) if item.is_linked) && row.remote_item().is_none() {
            // Other names of the file have waited for this one.
            self.tally.look_again();
        }
        self.tally.failed(path, error)
    }

    /// Reads an item and sends its content. Returns the steps that remain, which may be none, and the common
    /// state after them; `None` if its folder is not at the server yet.
    fn prepare(
        &self,
        path: &TreePath,
        chunks: &mut ChunkBatch<'_>,
    ) -> Result<Option<(Vec<OutboxStep>, Synced)>> {
        let row = &self.rows[path];
        let SideState::Is(local) = &row.local else { return Ok(None) };
        let Some(folder) = self.remote_folder(parent(path), &HashMap::new()) else { return Ok(None) };
        let at = (folder, node_name(path)?);
        let mut local = Item { attributes: row.wanted_attributes(Side::Remote), ..local.clone() };
        let stamp = row.stamp;
        let remote = row.remote_item();
        if remote.is_none() {
            // Without the permission, reading all files would be useless.
            self.writer.reserve_id()?;
        }
        let synced = |remote: Item| row.synced_after_copy(Side::Remote, stamp, remote);
        if let ItemContent::Unread(_) | ItemContent::File(_) = local.content {
            match (self.twin_of(path), remote) {
                (Some(twin), Some(remote)) if twin.id == remote.id => local.content = twin.content,
                (Some(twin), remote) => {
                    let node = NodeId(twin.id.number);
                    // A link may take the place of another file.
                    let gone = remote.map(|old| {
                        let was = if let ItemContent::File(head) = &old.content {
                            Some(head.clone())
                        } else {
                            None
                        };
                        let node = NodeId(old.id.number);
                        OutboxStep::Unlink { at: at.clone(), node, was, what: Removal::File }
                    });
                    let steps = gone.into_iter().chain([OutboxStep::Link { node, at }]).collect();
                    return Ok(Some((steps, synced(Item { is_linked: true, ..twin }))));
                }
                (None, _) => {
                    let file = ComparedFile { root: self.root, path, stamp };
                    local.content = ItemContent::File(chunks.add_file(&file, remote)?);
                }
            }
        }
        let (node, steps) = self.steps(at, remote, &local, Self::is_shared(row))?;
        let new = ItemId { number: node.0, ..ItemId::default() };
        let (id, is_linked) = match remote {
            Some(remote) if remote.id.number == node.0 => (remote.id, remote.is_linked),
            _ => (new, false),
        };
        Ok(Some((steps, synced(Item { id, is_linked, ..local }))))
    }

    /// Returns true if a change of the server's item would also change items under other names that stay the
    /// same here: a program has replaced one of several names of a file.
    fn is_shared(row: &Row) -> bool {
        let is_linked = row.remote_item().is_some_and(|remote| remote.is_linked);
        let is_same =
            |item: &Item| item.is_linked && row.base.as_ref().is_some_and(|base| base.local.id == item.id);
        is_linked && !matches!(&row.local, SideState::Is(item) if is_same(item))
    }

    /// Returns the steps that replace the server's item by the local one, and the node that has it then. With
    /// `is_shared`, that is a new one.
    fn steps(
        &self,
        at: Location,
        remote: Option<&Item>,
        local: &Item,
        is_shared: bool,
    ) -> Result<(NodeId, Vec<OutboxStep>)> {
        let Some(remote) = remote else {
            return self.writer.create(at, local).map(|(node, step)| (node, vec![step]));
        };
        if remote.content == local.content && remote.attributes == local.attributes {
            return Ok((NodeId(remote.id.number), Vec::new()));
        }
        let node = NodeId(remote.id.number);
        let mut steps = self.writer.attributes(node, &remote.attributes, &local.attributes);
        let mtime = local.attributes.mtime;
        match (&remote.content, &local.content) {
            (ItemContent::File(was), ItemContent::File(head)) if !is_shared => {
                // Also if only the attributes differ: they belong to this content.
                let was = Some(was.clone());
                steps.insert(0, OutboxStep::Content { node, was, head: head.clone(), mtime });
            }
            (ItemContent::Folder, ItemContent::Folder) => {}
            (before, now) if before == now && !is_shared => {
                let attrs = Attrs { mtime: Some(mtime), ..Attrs::default() };
                steps.push(OutboxStep::Attrs { node, attrs });
            }
            (before, _) => {
                // A symlink can neither become a file nor lead elsewhere, and other names keep their file.
                let was = if let ItemContent::File(head) = before { Some(head.clone()) } else { None };
                let gone = OutboxStep::Unlink { at: at.clone(), node, was, what: Removal::File };
                let (node, made) = self.writer.create(at, local)?;
                return Ok((node, vec![gone, made]));
            }
        }
        Ok((node, steps))
    }

    /// Returns the server's item under another name of the same local file, if that is up to date.
    fn twin_of(&self, path: &[u8]) -> Option<Item> {
        let row = &self.rows[path];
        let SideState::Is(Item { id, is_linked: true, .. }) = &row.local else { return None };
        let mut journal = self.journal.lock();
        let (_, twin) = journal.twin(*id, path, |twin| twin.local == row.stamp)?;
        Some(twin.remote.clone())
    }
}
