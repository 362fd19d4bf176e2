//! Random histories in which users change both folders and a simple executor applies the plans. The
//! executor can be interrupted after any step, steps can fail, and users can write files while they
//! are being copied.
//!
//! In the end both folders must be equal, including the mtimes of subfolders, and must contain
//! everything that no user removed. This also holds on disks where names collide and some items
//! need local aliases.

mod copies;
mod faults;
mod times;

use super::disk::{Disk, LocalDisk, Tree, contents};
use super::events::{Event, Fault, history};
use super::{change_token_of, file_content, item, options};
use larder_core::Timestamp;
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_policy::folder_sync::path::{is_below, join, parent, remove_subtree, rename};
use larder_policy::folder_sync::{
    CommonState, FolderTimes, Item, ItemContent, Row, Rows, SideState, SyncAction, TreePath,
    detect_renames, plan,
};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of rounds until both folders are equal.
const MAX_ROUNDS: u32 = 50;

/// Two folders and their last common state.
#[derive(Debug, Default)]
struct World {
    local: LocalDisk,
    /// The items on each side. The device's tree is keyed by on-disk paths.
    trees: [Tree; 2],
    base: BTreeMap<TreePath, CommonState>,
    /// The mtime of each folder, by item number. An unmodified folder uses its number as its mtime.
    times: BTreeMap<u64, Timestamp>,
    /// The folder mtimes that sync runs have recorded, by the item number of the server's folder.
    recorded_times: BTreeMap<u64, FolderTimes>,
    /// The last number assigned to an item or content.
    last_number: u64,
    /// The contents that users have written and not removed.
    live_contents: BTreeSet<u64>,
    /// The contents in the device's trash.
    trash: BTreeSet<u64>,
    /// The number of steps performed so far, and the number left until the next interruption.
    steps_done: u32,
    steps_left: u32,
    /// The upcoming faults, popped from the end.
    faults: Vec<Option<Fault>>,
    /// The paths that the current run skips because a step for them was rejected.
    rejected: BTreeSet<TreePath>,
    /// The trees that the current round compared, and how they differ from the common state.
    compared: [Tree; 2],
    rows: Rows,
}

impl World {
    fn apply_event(&mut self, event: Event) {
        match event {
            Event::Create {
                on,
                folder,
                name,
                is_folder,
            } => {
                let path = self.pick_path(on, folder, name);
                let path = self.resolve(on, &path).unwrap_or(path);
                let old = self.trees[on as usize].get(&path).cloned();
                if is_folder && old.as_ref().is_some_and(|old| old.content.is_folder()) {
                    return;
                }
                self.remove(on, &path);
                let number = self.next_number();
                let content = if is_folder {
                    ItemContent::Folder
                } else {
                    file_content(number)
                };
                if !is_folder {
                    self.live_contents.insert(number);
                }
                // Overwriting a file keeps its identity.
                let kept = old.filter(|old| !is_folder && !old.content.is_folder());
                let mut new = kept.unwrap_or_else(|| item(number, file_content(0)));
                new.content = content;
                if !is_folder {
                    new.attributes.mtime = Timestamp(number as i64);
                }
                self.touch(on, &path);
                self.trees[on as usize].insert(path, new);
            }
            Event::Rename {
                on,
                item,
                folder,
                name,
            } => {
                let to = self.pick_path(on, folder, name);
                let Some(from) = self.trees[on as usize].keys().nth(item).cloned() else {
                    return;
                };
                let old = self.resolve(on, &to).unwrap_or_else(|| to.clone());
                if from != to && !is_below(&to, &from) && !is_below(&from, &old) {
                    if old != from {
                        self.remove(on, &old);
                    }
                    rename(&mut self.trees[on as usize], &from, &to);
                    self.touch(on, &from);
                    self.touch(on, &to);
                }
            }
            Event::Delete { on, item } => {
                if let Some(path) = self.trees[on as usize].keys().nth(item).cloned() {
                    self.remove(on, &path);
                    self.touch(on, &path);
                }
            }
            Event::SetTime { on, item, time } => {
                if let Some(item) = self.trees[on as usize].values().nth(item) {
                    self.times.insert(item.id.number, Timestamp(time));
                }
            }
            Event::SetAttribute {
                on,
                item,
                attribute,
                value,
            } => {
                if let Some(item) = self.trees[on as usize].values_mut().nth(item) {
                    attribute.set(item, value);
                }
            }
            Event::Run { steps, faults } => {
                self.steps_left = steps;
                self.faults = faults;
                self.run();
            }
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn disk_kind(&self, on: Side) -> Disk {
        if on == Side::Local {
            self.local.kind
        } else {
            Disk::Exact
        }
    }

    /// Returns the path of the item that `path` resolves to for a user.
    fn resolve(&self, on: Side, path: &[u8]) -> Option<TreePath> {
        self.disk_kind(on).resolve(&self.trees[on as usize], path)
    }

    /// Returns the actual path on side `on` of the item that both sides know as `path`.
    fn actual_path(&mut self, on: Side, path: &[u8]) -> Option<TreePath> {
        match on {
            Side::Local => self.local.disk_paths(&self.trees[0]).remove(path),
            Side::Remote => self.trees[1].contains_key(path).then(|| path.to_vec()),
        }
    }

    fn item(&mut self, on: Side, path: &[u8]) -> Option<Item> {
        let actual_path = self.actual_path(on, path)?;
        self.trees[on as usize].get(&actual_path).cloned()
    }

    /// Returns the path of the name at index `name` in the folder at index `folder`.
    fn pick_path(&self, on: Side, folder: usize, name: usize) -> TreePath {
        let folders = self.trees[on as usize]
            .iter()
            .filter(|(_, item)| item.content.is_folder());
        let folder = folders
            .map(|(path, _)| &path[..])
            .nth(folder)
            .unwrap_or_default();
        self.disk_kind(on)
            .listed_path(&join(folder, self.local.kind.names()[name].as_bytes()))
    }

    /// Removes an item on behalf of a user.
    fn remove(&mut self, on: Side, path: &[u8]) {
        for (_, item) in remove_subtree(&mut self.trees[on as usize], path) {
            self.live_contents.remove(&item.content.size_bytes());
        }
    }

    /// Returns true if `path` is unused and its parent is a folder.
    fn is_free(&mut self, on: Side, path: &[u8]) -> bool {
        let folder = parent(path);
        let has_folder = folder.is_empty()
            || self
                .item(on, folder)
                .is_some_and(|item| item.content.is_folder());
        has_folder && self.actual_path(on, path).is_none()
    }

    /// Returns the actual path for an item that takes the free `path`. `from` is its current actual
    /// path, or empty if the item is new.
    fn allocate_path(&mut self, on: Side, path: &[u8], from: &[u8]) -> TreePath {
        if on == Side::Remote {
            return path.to_vec();
        }
        let folder = self.actual_path(on, parent(path)).unwrap_or_default();
        self.local
            .allocate_path(&self.trees[0], path, [&folder, from])
    }

    /// Returns the device's items, keyed by the paths that both sides use.
    fn local(&mut self) -> Tree {
        let disk_paths = self.local.disk_paths(&self.trees[0]);
        disk_paths
            .into_iter()
            .map(|(path, disk_path)| (path, self.trees[0][&disk_path].clone()))
            .collect()
    }

    /// Returns all paths that differ from the common state.
    fn rows(&mut self) -> Rows {
        let local = self.local();
        let remote = &self.trees[1];
        let all: BTreeSet<&TreePath> = local
            .keys()
            .chain(remote.keys())
            .chain(self.base.keys())
            .collect();
        let row = |path: &TreePath| {
            let base = self.base.get(path);
            let side_state = |current_item: Option<&Item>, is_same: bool| match current_item {
                _ if is_same => SideState::Same,
                Some(item) => SideState::Present(item.clone()),
                None if base.is_some() => SideState::Gone,
                None => SideState::Same,
            };
            let [here, there] = [local.get(path), remote.get(path)];
            let is_same = |item: &Item, base: &CommonState| {
                base.matches_local(&change_token_of(item))
                    && item.content.is_folder() == base.remote.content.is_folder()
            };
            Row {
                base: base.cloned(),
                local: side_state(
                    here,
                    here.zip(base)
                        .is_some_and(|(item, base)| is_same(item, base)),
                ),
                remote: side_state(
                    there,
                    there
                        .zip(base)
                        .is_some_and(|(item, base)| base.matches_remote(item)),
                ),
                change_token: here.map(change_token_of).unwrap_or_default(),
            }
        };
        let rows = all.into_iter().map(|path| (path.clone(), row(path)));
        let mut rows: Rows = rows
            .filter(|(_, row)| row.local != SideState::Same || row.remote != SideState::Same)
            .collect();
        let rejected = rows
            .iter_mut()
            .filter(|(path, _)| self.rejected.contains(*path));
        rejected.for_each(|(_, row)| row.skip());
        rows
    }

    /// Simulates a sync run. Returns `None` if it is interrupted.
    fn run(&mut self) -> Option<()> {
        self.rejected.clear();
        for _ in 0..MAX_ROUNDS {
            let before = self.steps_done;
            let rows = self.rows();
            self.record_times();
            self.compared = [self.local(), self.trees[1].clone()];
            self.rows.clone_from(&rows);
            for action in detect_renames(&rows, &|_, _| true) {
                self.execute(action)?;
            }
            if self.steps_done > before {
                continue;
            }
            let mut actions = plan(&rows, &options(ConflictPolicy::KeepBoth, true)).actions;
            actions.sort_by_key(|action| !matches!(action, SyncAction::SetAside { .. }));
            for action in actions {
                self.execute(action)?;
            }
            if self.steps_done == before {
                return self.sync_times();
            }
        }
        panic!("the run does not converge: {self:?}");
    }

    /// Completes a step. The run may be interrupted here.
    fn step(&mut self) -> Option<()> {
        self.steps_done += 1;
        self.steps_left = self.steps_left.checked_sub(1)?;
        Some(())
    }

    /// Performs an action, unless it is no longer possible. The last step records it in the common
    /// state.
    fn execute(&mut self, action: SyncAction) -> Option<()> {
        if self.inject_fault(&action) {
            return Some(());
        }
        match action {
            // These actions are recorded together, with no interruption between them.
            SyncAction::Adopt(path) => {
                self.adopt(&path);
                self.steps_done += 1;
                return Some(());
            }
            SyncAction::Forget(path) => {
                remove_subtree(&mut self.base, &path);
                self.steps_done += 1;
                return Some(());
            }
            SyncAction::MakeFolder(on, path) | SyncAction::Copy(on, path) => {
                return self.copy(on, &path);
            }
            SyncAction::Delete(on, path) => {
                if let Some(base) = self.base.get_mut(&path) {
                    *base = base.clone().mark_gone(on.other());
                }
                self.step()?;
                if let Some(actual_path) = self.actual_path(on, &path) {
                    if self.trees[on as usize]
                        .keys()
                        .any(|other| is_below(other, &actual_path))
                    {
                        return Some(());
                    }
                    self.trees[on as usize].remove(&actual_path);
                }
                self.step()?;
                remove_subtree(&mut self.base, &path);
            }
            SyncAction::SetAside { path, mut to } => {
                while self.base.contains_key(&to)
                    || Side::BOTH
                        .iter()
                        .any(|side| self.item(*side, &to).is_some())
                {
                    to.push(b'2');
                }

                let remote = self.item(Side::Remote, &path);
                match self.base.get_mut(&path) {
                    Some(base)
                        if remote
                            .as_ref()
                            .is_some_and(|item| base.matches_remote(item)) =>
                    {
                        *base = base.clone().mark_gone(Side::Local);
                    }
                    _ => drop(remove_subtree(&mut self.base, &path)),
                }
                self.step()?;
                let Some(actual_path) = self.actual_path(Side::Local, &path) else {
                    return Some(());
                };
                if self.is_free(Side::Local, &to) {
                    let copy = self.allocate_path(Side::Local, &to, &actual_path);
                    rename(&mut self.trees[0], &actual_path, &copy);
                    self.touch(Side::Local, &copy);
                } else {
                    let discarded = remove_subtree(&mut self.trees[0], &actual_path);
                    self.trash
                        .extend(discarded.iter().map(|(_, item)| item.content.size_bytes()));
                }
            }
            SyncAction::Rename {
                on,
                base_path,
                from,
                to,
            } => {
                if from != to {
                    let Some(actual_path) = self.actual_path(on, &from) else {
                        return Some(());
                    };
                    if !self.is_free(on, &to) {
                        return Some(());
                    }
                    self.rename(on, actual_path, &to)?;
                }
                rename(&mut self.base, &base_path, &to);
                self.local.aliases.rename(&base_path, &to);
            }
        }
        self.step()
    }

    /// Moves the item at the actual path `from` to the free `path`.
    fn rename(&mut self, on: Side, mut from: TreePath, path: &[u8]) -> Option<()> {
        let to = self.allocate_path(on, path, &from);
        let temporary = [&to[..], b" (renamed)"].concat();
        // If the disk treats both names as the same, rename through a temporary name.
        if self.resolve(on, &to).is_some() && self.resolve(on, &temporary).is_none() {
            rename(&mut self.trees[on as usize], &from, &temporary);
            self.step()?;
            from = temporary;
        }
        rename(&mut self.trees[on as usize], &from, &to);
        self.step()
    }
}

/// Checks the invariants after a history followed by a final run without faults.
fn check(disk: Disk, history: Vec<Event>) -> Result<(), TestCaseError> {
    let local = LocalDisk {
        kind: disk,
        ..LocalDisk::default()
    };
    let mut world = World {
        local,
        ..World::default()
    };
    history
        .into_iter()
        .for_each(|event| world.apply_event(event));
    world.steps_left = u32::MAX;
    world.faults.clear();
    prop_assert!(world.run().is_some());
    let local = world.local();
    prop_assert_eq!(contents(&local), contents(&world.trees[1]), "{:?}", world);
    prop_assert!(world.has_equal_times(), "{:?}", world);
    let contents = world
        .trees
        .iter()
        .flat_map(BTreeMap::values)
        .map(|item| item.content.size_bytes());
    let kept: BTreeSet<u64> = contents.chain(world.trash.iter().copied()).collect();
    prop_assert!(
        world.live_contents.is_subset(&kept),
        "{:?} lacks some of {:?}",
        kept,
        world.live_contents
    );
    Ok(())
}

proptest! {
    #![proptest_config(property_config(300))]

    #[test]
    fn folders_converge_without_data_loss(history in history()) {
        check(Disk::Exact, history)?;
    }

    #[test]
    fn name_collisions_on_disk_lose_no_items(
        disk in prop_oneof![Just(Disk::CaseInsensitive), Just(Disk::Normalizing)],
        history in history(),
    ) {
        check(disk, history)?;
    }
}
