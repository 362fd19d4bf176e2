//! Restores many deletions at once, and takes that back.
//!
//! All of them come back in one commit, or in as few as possible. The last restore is recorded, so that it
//! can be undone: its nodes are then deleted again, which can be undone like any deletion.

use super::restore::restorer;
use super::selection::{DeletionFilter, DeletionSearch};
use super::tree::TreeRestore;
use crate::{Actor, History, is_in_tree};
use larder_core::{DrivePath, Error, ErrorKind, Location, NodeId, Result, existing};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Deleted, RawTable, Unlink};
use larder_store::{Durability, Expect, Op};
use std::collections::{HashMap, HashSet};

/// The most deletions that are restored in one go. Bounds memory, and how long other commits wait.
const STEP: usize = 10_000;
/// The most nodes in a record of a restore. Each takes 8 bytes.
const RECORDED_MAX: usize = 8_000;
/// The most problems that are reported.
const PROBLEMS_MAX: usize = 1_000;

/// The result of restoring many deletions.
#[derive(Debug, Default)]
pub struct RestoredMany {
    /// The paths of the files and folders that were restored.
    pub paths: Vec<DrivePath>,
    /// How many others came back in these folders.
    pub members: u64,
    /// The first thousand paths that could not be restored, each with the reason.
    pub problems: Vec<(DrivePath, Error)>,
    nodes: Vec<NodeId>,
}

/// A deletion to restore, with its path.
type Selected = (Deleted, DrivePath);

impl History<'_> {
    /// Restores all deletions that `filter` selects: of each path the last one. Files that were deleted from
    /// a folder before the folder itself come back, too, if they are selected.
    ///
    /// # Errors
    /// `Unsupported` on a device; errors from the catalog, and of a commit for which there is no space.
    pub fn undelete_selected(&self, actor: &Actor, filter: &DeletionFilter) -> Result<RestoredMany> {
        let mut all = RestoredMany::default();
        loop {
            // What was deleted from a folder can be selected only once that folder is back.
            let before = all.paths.len();
            let mut step: Vec<Selected> = Vec::new();
            let mut problems = Vec::new();
            let mut search = DeletionSearch::new(*self, filter);
            search.each(|found| {
                step.pop_if(|(_, path)| *path == found.path);
                if step.len() >= STEP {
                    self.undelete_step(actor, std::mem::take(&mut step), &mut all, &mut problems)?;
                }
                step.push((found.entry.gone, found.path));
                Ok(())
            })?;
            self.undelete_step(actor, step, &mut all, &mut problems)?;
            if all.paths.len() == before {
                // Another file has the path by now, or a later deletion of the same path came back.
                problems.retain(|(_, error): &(_, Error)| error.kind() != ErrorKind::Exists);
                all.problems = problems;
                return self.note_restored(actor, all);
            }
        }
    }

    /// Restores these deletions.
    ///
    /// # Errors
    /// Same as [`History::undelete_selected`].
    pub fn undelete_many(&self, actor: &Actor, deletions: Vec<Deleted>) -> Result<RestoredMany> {
        let mut all = RestoredMany::default();
        let mut problems = Vec::new();
        let mut places: HashMap<DrivePath, Deleted> = HashMap::new();
        for gone in deletions {
            let Some(folder) = existing(self.tree.path_of(gone.parent))? else {
                let what = format!("the folder of {} is deleted, too: restore it first", gone.name);
                problems.push((DrivePath::from(vec![gone.name]), Error::not_found(what)));
                continue;
            };
            let path = folder.join(gone.name.clone());
            if places.insert(path.clone(), gone).is_some() {
                let what = format!("{path} was deleted more than once: choose one of them");
                problems.push((path, Error::exists(what)));
            }
        }
        let mut step: Vec<Selected> = places.into_iter().map(|(path, gone)| (gone, path)).collect();
        step.sort_unstable_by(|(_, one), (_, two)| one.cmp(two));
        self.undelete_step(actor, step, &mut all, &mut problems)?;
        all.problems = problems;
        self.note_restored(actor, all)
    }

    /// Restores some deletions together. If that is refused, halves them to find those that are to blame.
    fn undelete_step(
        &self,
        actor: &Actor,
        step: Vec<Selected>,
        all: &mut RestoredMany,
        problems: &mut Vec<(DrivePath, Error)>,
    ) -> Result<()> {
        self.commits.discard_failed();
        let _hold = self.commits.hold();
        let actor = &restorer(actor);
        let mut parts = vec![step];
        while let Some(mut part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            match self.undelete_together(actor, &part) {
                Ok(restored) => {
                    all.members += restored.members;
                    all.paths.extend(restored.paths);
                    all.nodes.extend(restored.nodes);
                    problems.extend(restored.problems);
                }
                Err(error) if !is_refusal(error.kind()) => return Err(error),
                Err(error) if part.len() == 1 => problems.extend(part.pop().map(|(_, path)| (path, error))),
                Err(_) => {
                    let rest = part.split_off(part.len() / 2);
                    parts.extend([rest, part]);
                }
            }
            problems.truncate(PROBLEMS_MAX);
        }
        Ok(())
    }

    fn undelete_together(&self, actor: &Actor, part: &[Selected]) -> Result<RestoredMany> {
        let mut restored = RestoredMany::default();
        let mut tree = TreeRestore::new(*self, actor);
        for (gone, path) in part {
            match tree.top(gone) {
                Ok(()) => {
                    restored.paths.push(path.clone());
                    restored.nodes.push(gone.node);
                }
                Err(error) if is_refusal(error.kind()) => restored.problems.push((path.clone(), error)),
                Err(error) => return Err(error),
            }
        }
        let (members, _) = tree.finish(None)?;
        restored.members = members.saturating_sub(restored.paths.len() as u64);
        Ok(restored)
    }

    /// Records what was restored, for [`History::delete_restored`].
    fn note_restored(&self, actor: &Actor, all: RestoredMany) -> Result<RestoredMany> {
        if !all.nodes.is_empty() {
            let records = all.nodes.chunks(RECORDED_MAX);
            self.record_restored(actor, &records.map(encoded).collect::<Vec<_>>())?;
        }
        Ok(all)
    }

    /// Replaces the records of the last restore.
    fn record_restored(&self, actor: &Actor, records: &[Vec<u8>]) -> Result<()> {
        let mut ops = Vec::new();
        for number in 0.. {
            let key = settings::restored(number);
            let value = records.get(number as usize).cloned();
            if value.is_none() && self.catalog().record(RawTable::Settings, &key)?.is_none() {
                break;
            }
            ops.push(Op::SetRecord { table: RawTable::Settings, key, value });
        }
        self.commits.commit(actor, Vec::new(), ops, Durability::Power).map(drop)
    }

    /// Deletes again what the last restore of many deletions brought back. Returns how many files and folders
    /// that were.
    ///
    /// # Errors
    /// `NotFound` if nothing was restored since; `Conflict` if it is changed meanwhile; `Locked`.
    pub fn delete_restored(&self, actor: &Actor) -> Result<u64> {
        let mut restored = HashSet::new();
        for number in 0.. {
            let record = self.catalog().record(RawTable::Settings, &settings::restored(number))?;
            let Some(record) = record else { break };
            let ids = record.as_chunks::<8>().0.iter();
            restored.extend(ids.map(|id| NodeId(u64::from_be_bytes(*id))));
        }
        let mut expect = Vec::new();
        let mut ops = Vec::new();
        for id in &restored {
            if let Some((parent, name)) = self.place_outside(*id, &restored)? {
                expect.push(Expect::Name(parent, name.clone(), Some(*id)));
                ops.push(Op::Unlink { parent, name, what: Unlink::Tree });
            }
        }
        if ops.is_empty() {
            return Err(Error::not_found("nothing was restored that could be deleted again"));
        }
        let count = ops.len() as u64;
        self.commits.commit(actor, expect, ops, Durability::Power)?;
        self.record_restored(actor, &[])?;
        Ok(count)
    }

    /// Returns the folder and the name of a node, or `None` if it is deleted or in one of `folders`.
    fn place_outside(&self, id: NodeId, folders: &HashSet<NodeId>) -> Result<Option<Location>> {
        let Some(node) = self.known_node(id)?.filter(|node| node.nlink > 0) else { return Ok(None) };
        if !is_in_tree(self.catalog(), id)? {
            return Ok(None);
        }
        let mut above = node.parent;
        while above != NodeId::ROOT {
            if folders.contains(&above) {
                return Ok(None);
            }
            above = self.tree.node(above)?.parent;
        }
        Ok(node.name.map(|name| (node.parent, name)))
    }
}

/// Returns true if an error is about one path, so that others can be restored.
fn is_refusal(kind: ErrorKind) -> bool {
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

fn encoded(nodes: &[NodeId]) -> Vec<u8> {
    nodes.iter().flat_map(|node| node.0.to_be_bytes()).collect()
}
