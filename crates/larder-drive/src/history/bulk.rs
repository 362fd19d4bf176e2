//! Bulk restore of deleted files, with undo.
//!
//! A bulk restore uses as few commits as possible, usually one. The most recent bulk restore is recorded so
//! that it can be undone. Undoing deletes the restored nodes again, and they remain restorable like any other
//! deletion.

use super::filter::{DeletionFilter, DeletionSearch};
use super::restore::restore_actor;
use super::tree::TreeRestore;
use crate::{Actor, History, is_in_tree};
use larder_core::{DrivePath, Error, ErrorKind, Location, NodeId, Result, existing};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Deleted, RawTable, Unlink};
use larder_store::{Durability, Expect, Op};
use std::collections::{HashMap, HashSet};

/// Maximum number of deletions restored per batch. Bounds memory use and how long other commits are blocked.
const BATCH_SIZE: usize = 10_000;
/// Maximum number of node ids per undo record, at 8 bytes each.
const MAX_IDS_PER_RECORD: usize = 8_000;
/// Maximum number of reported problems.
const MAX_PROBLEMS: usize = 1_000;

/// The result of restoring many deletions.
#[derive(Debug, Default)]
pub struct BulkRestore {
    /// The paths of the files and folders that were restored.
    pub paths: Vec<DrivePath>,
    /// Number of additional nodes restored inside those folders.
    pub descendants: u64,
    /// The first thousand paths that could not be restored, each with the reason.
    pub problems: Vec<(DrivePath, Error)>,
    nodes: Vec<NodeId>,
}

/// A deletion to restore, with its path.
type Selected = (Deleted, DrivePath);

impl History<'_> {
    /// Restores all deletions that match `filter`, using the most recent deletion of each path. Matching
    /// files that were deleted before their parent folder are restored as well.
    ///
    /// # Errors
    /// `Unsupported` on a device; catalog errors, including a commit that runs out of space.
    pub fn undelete_selected(&self, actor: &Actor, filter: &DeletionFilter) -> Result<BulkRestore> {
        let mut result = BulkRestore::default();
        loop {
            // Entries deleted from a folder can only match once that folder is restored, so repeat until
            // nothing changes.
            let restored_before = result.paths.len();
            let mut batch: Vec<Selected> = Vec::new();
            let mut problems = Vec::new();
            let mut search = DeletionSearch::new(*self, filter);
            search.for_each(|found| {
                batch.pop_if(|(_, path)| *path == found.path);
                if batch.len() >= BATCH_SIZE {
                    self.undelete_batch(actor, std::mem::take(&mut batch), &mut result, &mut problems)?;
                }
                batch.push((found.entry.deletion, found.path));
                Ok(())
            })?;
            self.undelete_batch(actor, batch, &mut result, &mut problems)?;
            if result.paths.len() == restored_before {
                // `Exists` means that another file now has the path, or that a later deletion of the path was
                // restored.
                problems.retain(|(_, error): &(_, Error)| error.kind() != ErrorKind::Exists);
                result.problems = problems;
                return self.save_for_undo(actor, result);
            }
        }
    }

    /// Restores these deletions.
    ///
    /// # Errors
    /// Same as [`History::undelete_selected`].
    pub fn undelete_many(&self, actor: &Actor, deletions: Vec<Deleted>) -> Result<BulkRestore> {
        let mut result = BulkRestore::default();
        let mut problems = Vec::new();
        let mut by_path: HashMap<DrivePath, Deleted> = HashMap::new();
        for deletion in deletions {
            let Some(folder) = existing(self.tree.path_of(deletion.parent))? else {
                let message = format!("the folder of {} was also deleted: restore it first", deletion.name);
                problems.push((DrivePath::from(vec![deletion.name]), Error::not_found(message)));
                continue;
            };
            let path = folder.join(deletion.name.clone());
            if by_path.insert(path.clone(), deletion).is_some() {
                let message = format!("{path} was deleted more than once: choose which deletion to restore");
                problems.push((path, Error::exists(message)));
            }
        }
        let mut batch: Vec<Selected> = by_path.into_iter().map(|(path, deletion)| (deletion, path)).collect();
        batch.sort_unstable_by(|(_, left), (_, right)| left.cmp(right));
        self.undelete_batch(actor, batch, &mut result, &mut problems)?;
        result.problems = problems;
        self.save_for_undo(actor, result)
    }

    /// Restores a batch of deletions. If the batch is rejected, bisects it to isolate the failing entries.
    fn undelete_batch(
        &self,
        actor: &Actor,
        batch: Vec<Selected>,
        result: &mut BulkRestore,
        problems: &mut Vec<(DrivePath, Error)>,
    ) -> Result<()> {
        self.commits.retry_rollbacks();
        let _pin = self.commits.pin_snapshot();
        let actor = &restore_actor(actor);
        let mut parts = vec![batch];
        while let Some(mut part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            match self.undelete_atomically(actor, &part) {
                Ok(restored) => {
                    result.descendants += restored.descendants;
                    result.paths.extend(restored.paths);
                    result.nodes.extend(restored.nodes);
                    problems.extend(restored.problems);
                }
                Err(error) if !is_rejection(error.kind()) => return Err(error),
                Err(error) if part.len() == 1 => problems.extend(part.pop().map(|(_, path)| (path, error))),
                Err(_) => {
                    let rest = part.split_off(part.len() / 2);
                    parts.extend([rest, part]);
                }
            }
            problems.truncate(MAX_PROBLEMS);
        }
        Ok(())
    }

    fn undelete_atomically(&self, actor: &Actor, part: &[Selected]) -> Result<BulkRestore> {
        let mut restored = BulkRestore::default();
        let mut tree = TreeRestore::new(*self, actor);
        for (deletion, path) in part {
            match tree.restore_deletion(deletion) {
                Ok(()) => {
                    restored.paths.push(path.clone());
                    restored.nodes.push(deletion.node);
                }
                Err(error) if is_rejection(error.kind()) => restored.problems.push((path.clone(), error)),
                Err(error) => return Err(error),
            }
        }
        let (descendants, _) = tree.finish(None)?;
        restored.descendants = descendants.saturating_sub(restored.paths.len() as u64);
        Ok(restored)
    }

    /// Records what was restored, for [`History::undo_bulk_restore`].
    fn save_for_undo(&self, actor: &Actor, result: BulkRestore) -> Result<BulkRestore> {
        if !result.nodes.is_empty() {
            let records = result.nodes.chunks(MAX_IDS_PER_RECORD);
            self.write_undo_records(actor, &records.map(encode_ids).collect::<Vec<_>>())?;
        }
        Ok(result)
    }

    /// Replaces the undo records of the previous bulk restore with `records`.
    fn write_undo_records(&self, actor: &Actor, records: &[Vec<u8>]) -> Result<()> {
        let mut ops = Vec::new();
        for number in 0.. {
            let key = settings::restored_nodes(number);
            let value = records.get(number as usize).cloned();
            if value.is_none() && self.catalog().record(RawTable::Settings, &key)?.is_none() {
                break;
            }
            ops.push(Op::SetRecord { table: RawTable::Settings, key, value });
        }
        self.commits.commit(actor, Vec::new(), ops, Durability::Power).map(drop)
    }

    /// Undoes the most recent bulk restore by deleting the restored nodes again. Returns the number of
    /// top-level files and folders deleted.
    ///
    /// # Errors
    /// `NotFound` if there is nothing to undo; `Conflict` after a concurrent change; `Locked`.
    pub fn undo_bulk_restore(&self, actor: &Actor) -> Result<u64> {
        let mut restored = HashSet::new();
        for number in 0.. {
            let record = self.catalog().record(RawTable::Settings, &settings::restored_nodes(number))?;
            let Some(record) = record else { break };
            let ids = record.as_chunks::<8>().0.iter();
            restored.extend(ids.map(|id| NodeId(u64::from_be_bytes(*id))));
        }
        let mut expect = Vec::new();
        let mut ops = Vec::new();
        for id in &restored {
            if let Some((parent, name)) = self.top_level_location(*id, &restored)? {
                expect.push(Expect::Name(parent, name.clone(), Some(*id)));
                ops.push(Op::Unlink { parent, name, mode: Unlink::Tree });
            }
        }
        if ops.is_empty() {
            return Err(Error::not_found("there is no restore to undo"));
        }
        let count = ops.len() as u64;
        self.commits.commit(actor, expect, ops, Durability::Power)?;
        self.write_undo_records(actor, &[])?;
        Ok(count)
    }

    /// Returns the parent folder and the name of a node, or `None` if the node is deleted or lies below one
    /// of `folders`.
    fn top_level_location(&self, id: NodeId, folders: &HashSet<NodeId>) -> Result<Option<Location>> {
        let Some(node) = self.find_node(id)?.filter(|node| node.nlink > 0) else { return Ok(None) };
        if !is_in_tree(self.catalog(), id)? {
            return Ok(None);
        }
        let mut ancestor = node.parent;
        while ancestor != NodeId::ROOT {
            if folders.contains(&ancestor) {
                return Ok(None);
            }
            ancestor = self.tree.node(ancestor)?.parent;
        }
        Ok(node.name.map(|name| (node.parent, name)))
    }
}

/// Returns true if the error affects only one path, so that the others can still be restored.
fn is_rejection(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::NotFound
            | ErrorKind::Exists
            | ErrorKind::Locked
            | ErrorKind::Conflict
            | ErrorKind::Denied
            | ErrorKind::Invalid
            | ErrorKind::NameTooLong
    )
}

fn encode_ids(nodes: &[NodeId]) -> Vec<u8> {
    nodes.iter().flat_map(|node| node.0.to_be_bytes()).collect()
}
