//! Random histories: users change both folders, and a simple program carries out the plans. It is interrupted
//! after any step, steps fail, and users write files while they are copied. In the end, both folders are
//! equal, with the times of the folders in them, and whatever no user has removed is there. So it is on a
//! disk that confuses names, where some items have second ones.

mod copies;
mod faults;
mod times;

use super::disk::{Disk, LocalDisk, Tree, contents};
use super::events::{Event, Fault, history};
use super::{item, options, stamp, text};
use larder_core::Timestamp;
use larder_policy::conflict::{ConflictPolicy, Side};
use larder_policy::folder_sync::path::{is_below, joined, parent, rename, take};
use larder_policy::folder_sync::{
    FolderTimes, Item, ItemContent, Row, Rows, SideState, SyncAction, Synced, TreePath, plan, renames,
};
use larder_testkit::property_config;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of rounds until both folders are equal.
const ROUNDS_MAX: u32 = 50;

/// Two folders and their last common state.
#[derive(Debug, Default)]
struct World {
    local: LocalDisk,
    /// What each side has. That of the device has the paths on its disk.
    trees: [Tree; 2],
    base: BTreeMap<TreePath, Synced>,
    /// When folders were changed last, by their numbers. Without a change, that is the number.
    times: BTreeMap<u64, Timestamp>,
    /// What the runs know of that, by the numbers of the server's folders.
    known_times: BTreeMap<u64, FolderTimes>,
    /// The last number that an item or a content got.
    last: u64,
    /// The contents that users have written and not removed.
    wanted: BTreeSet<u64>,
    /// The contents in the trash of this device.
    trash: BTreeSet<u64>,
    /// Steps of runs so far, and those until the next interruption.
    done: u32,
    left: u32,
    /// What goes wrong next, the last one first.
    faults: Vec<Option<Fault>>,
    /// What the present run leaves alone, because a step of it was refused.
    refused: BTreeSet<TreePath>,
    /// What the present round has compared on each side, and how that differs from the common state.
    compared: [Tree; 2],
    rows: Rows,
}

impl World {
    fn happen(&mut self, event: Event) {
        match event {
            Event::Create { on, folder, name, is_folder } => {
                let path = self.place(on, folder, name);
                let path = self.found(on, &path).unwrap_or(path);
                let old = self.trees[on as usize].get(&path).cloned();
                if is_folder && old.as_ref().is_some_and(|old| old.content.is_folder()) {
                    return;
                }
                self.remove(on, &path);
                let number = self.number();
                let content = if is_folder { ItemContent::Folder } else { text(number) };
                if !is_folder {
                    self.wanted.insert(number);
                }
                // A file that is written again stays the same one.
                let kept = old.filter(|old| !is_folder && !old.content.is_folder());
                let mut new = kept.unwrap_or_else(|| item(number, text(0)));
                new.content = content;
                if !is_folder {
                    new.attributes.mtime = Timestamp(number as i64);
                }
                self.touch(on, &path);
                self.trees[on as usize].insert(path, new);
            }
            Event::Rename { on, item, folder, name } => {
                let to = self.place(on, folder, name);
                let Some(from) = self.trees[on as usize].keys().nth(item).cloned() else { return };
                let old = self.found(on, &to).unwrap_or_else(|| to.clone());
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
            Event::SetAttribute { on, item, attribute, value } => {
                if let Some(item) = self.trees[on as usize].values_mut().nth(item) {
                    attribute.set(item, value);
                }
            }
            Event::Run { steps, faults } => {
                self.left = steps;
                self.faults = faults;
                self.run();
            }
        }
    }

    fn number(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    fn disk_of(&self, on: Side) -> Disk {
        if on == Side::Local { self.local.kind } else { Disk::Exact }
    }

    /// Returns the path of the item to which `path` leads a user.
    fn found(&self, on: Side, path: &[u8]) -> Option<TreePath> {
        self.disk_of(on).found(&self.trees[on as usize], path)
    }

    /// Returns where a side has the item that both sides know as `path`.
    fn at(&mut self, on: Side, path: &[u8]) -> Option<TreePath> {
        match on {
            Side::Local => self.local.places(&self.trees[0]).remove(path),
            Side::Remote => self.trees[1].contains_key(path).then(|| path.to_vec()),
        }
    }

    fn item(&mut self, on: Side, path: &[u8]) -> Option<Item> {
        let place = self.at(on, path)?;
        self.trees[on as usize].get(&place).cloned()
    }

    /// Returns the path that one of the names has in one of the folders.
    fn place(&self, on: Side, folder: usize, name: usize) -> TreePath {
        let folders = self.trees[on as usize].iter().filter(|(_, item)| item.content.is_folder());
        let folder = folders.map(|(path, _)| &path[..]).nth(folder).unwrap_or_default();
        self.disk_of(on).listed(&joined(folder, self.local.kind.names()[name].as_bytes()))
    }

    /// Removes an item as a user does.
    fn remove(&mut self, on: Side, path: &[u8]) {
        for (_, item) in take(&mut self.trees[on as usize], path) {
            self.wanted.remove(&item.content.size_bytes());
        }
    }

    /// Returns true if an item can get `path`.
    fn is_free(&mut self, on: Side, path: &[u8]) -> bool {
        let folder = parent(path);
        let has_folder =
            folder.is_empty() || self.item(on, folder).is_some_and(|item| item.content.is_folder());
        has_folder && self.at(on, path).is_none()
    }

    /// Returns the place of an item that gets the free `path`. `from` is its present one, unless it is new.
    fn room(&mut self, on: Side, path: &[u8], from: &[u8]) -> TreePath {
        if on == Side::Remote {
            return path.to_vec();
        }
        let folder = self.at(on, parent(path)).unwrap_or_default();
        self.local.room(&self.trees[0], path, [&folder, from])
    }

    /// Returns the items of the device by the paths that both sides use.
    fn local(&mut self) -> Tree {
        let places = self.local.places(&self.trees[0]);
        places.into_iter().map(|(path, place)| (path, self.trees[0][&place].clone())).collect()
    }

    /// Returns all paths that differ from the common state.
    fn rows(&mut self) -> Rows {
        let local = self.local();
        let remote = &self.trees[1];
        let all: BTreeSet<&TreePath> = local.keys().chain(remote.keys()).chain(self.base.keys()).collect();
        let row = |path: &TreePath| {
            let base = self.base.get(path);
            let now = |found: Option<&Item>, is_same: bool| match found {
                _ if is_same => SideState::Same,
                Some(item) => SideState::Is(item.clone()),
                None if base.is_some() => SideState::Gone,
                None => SideState::Same,
            };
            let [here, there] = [local.get(path), remote.get(path)];
            let is_same = |item: &Item, base: &Synced| {
                stamp(item) == base.local && item.content.is_folder() == base.remote.content.is_folder()
            };
            Row {
                base: base.cloned(),
                local: now(here, here.zip(base).is_some_and(|(item, base)| is_same(item, base))),
                remote: now(there, there.zip(base).is_some_and(|(item, base)| *item == base.remote)),
                stamp: here.map(stamp).unwrap_or_default(),
            }
        };
        let rows = all.into_iter().map(|path| (path.clone(), row(path)));
        let mut rows: Rows =
            rows.filter(|(_, row)| row.local != SideState::Same || row.remote != SideState::Same).collect();
        let refused = rows.iter_mut().filter(|(path, _)| self.refused.contains(*path));
        refused.for_each(|(_, row)| row.leave_alone());
        rows
    }

    /// Does what a run does. Returns `None` if it is interrupted.
    fn run(&mut self) -> Option<()> {
        self.refused.clear();
        for _ in 0..ROUNDS_MAX {
            let before = self.done;
            let rows = self.rows();
            self.note_times();
            self.compared = [self.local(), self.trees[1].clone()];
            self.rows.clone_from(&rows);
            for action in renames(&rows) {
                self.carry_out(action)?;
            }
            if self.done > before {
                continue;
            }
            let mut actions = plan(&rows, &options(ConflictPolicy::KeepBoth, true)).actions;
            actions.sort_by_key(|action| !matches!(action, SyncAction::SetAside { .. }));
            for action in actions {
                self.carry_out(action)?;
            }
            if self.done == before {
                return self.settle_times();
            }
        }
        panic!("it never ends: {self:?}");
    }

    /// Ends a step, after which the run may be interrupted.
    fn step(&mut self) -> Option<()> {
        self.done += 1;
        self.left = self.left.checked_sub(1)?;
        Some(())
    }

    /// Carries out an action, unless it is impossible by now. Its last step records it.
    fn carry_out(&mut self, action: SyncAction) -> Option<()> {
        if self.is_prevented(&action) {
            return Some(());
        }
        match action {
            // These are recorded together.
            SyncAction::Adopt(path) => {
                self.adopt(&path);
                self.done += 1;
                return Some(());
            }
            SyncAction::Forget(path) => {
                take(&mut self.base, &path);
                self.done += 1;
                return Some(());
            }
            SyncAction::MakeFolder(on, path) | SyncAction::Copy(on, path) => return self.copy(on, &path),
            SyncAction::Delete(on, path) => {
                if let Some(base) = self.base.get_mut(&path) {
                    *base = base.clone().gone_on(on.other());
                }
                self.step()?;
                if let Some(place) = self.at(on, &path) {
                    if self.trees[on as usize].keys().any(|other| is_below(other, &place)) {
                        return Some(());
                    }
                    self.trees[on as usize].remove(&place);
                }
                self.step()?;
                take(&mut self.base, &path);
            }
            SyncAction::SetAside { path, to } => {
                let remote = self.item(Side::Remote, &path);
                match self.base.get_mut(&path) {
                    Some(base) if remote.as_ref() == Some(&base.remote) => {
                        *base = base.clone().gone_on(Side::Local);
                    }
                    _ => drop(take(&mut self.base, &path)),
                }
                // An item that had the name of the copy is gone here, and may be deleted at the server next.
                take(&mut self.base, &to);
                self.step()?;
                let Some(place) = self.at(Side::Local, &path) else { return Some(()) };
                if self.is_free(Side::Local, &to) {
                    let copy = self.room(Side::Local, &to, &place);
                    rename(&mut self.trees[0], &place, &copy);
                    self.touch(Side::Local, &copy);
                } else {
                    let discarded = take(&mut self.trees[0], &place);
                    self.trash.extend(discarded.iter().map(|(_, item)| item.content.size_bytes()));
                }
            }
            SyncAction::Rename { on, was, from, to } => {
                if from != to {
                    let Some(place) = self.at(on, &from) else { return Some(()) };
                    if !self.is_free(on, &to) {
                        return Some(());
                    }
                    self.rename(on, place, &to)?;
                }
                rename(&mut self.base, &was, &to);
                self.local.second.rename(&was, &to);
            }
        }
        self.step()
    }

    /// Gives the item at the place `from` a free path.
    fn rename(&mut self, on: Side, mut from: TreePath, path: &[u8]) -> Option<()> {
        let to = self.room(on, path, &from);
        let between = [&to[..], b" (renamed)"].concat();
        // If the disk takes both names for the same one, the item gets a third one first.
        if self.found(on, &to).is_some() && self.found(on, &between).is_none() {
            rename(&mut self.trees[on as usize], &from, &between);
            self.step()?;
            from = between;
        }
        rename(&mut self.trees[on as usize], &from, &to);
        self.step()
    }
}

/// Checks what must hold after a history and a last run in which nothing goes wrong.
fn check(disk: Disk, history: Vec<Event>) -> Result<(), TestCaseError> {
    let local = LocalDisk { kind: disk, ..LocalDisk::default() };
    let mut world = World { local, ..World::default() };
    history.into_iter().for_each(|event| world.happen(event));
    world.left = u32::MAX;
    world.faults.clear();
    prop_assert!(world.run().is_some());
    let local = world.local();
    prop_assert_eq!(contents(&local), contents(&world.trees[1]), "{:?}", world);
    prop_assert!(world.has_equal_times(), "{:?}", world);
    let contents = world.trees.iter().flat_map(BTreeMap::values).map(|item| item.content.size_bytes());
    let kept: BTreeSet<u64> = contents.chain(world.trash.iter().copied()).collect();
    prop_assert!(world.wanted.is_subset(&kept), "{:?} lacks some of {:?}", kept, world.wanted);
    Ok(())
}

proptest! {
    #![proptest_config(property_config(300))]

    #[test]
    fn both_folders_become_equal_and_lose_nothing(history in history()) {
        check(Disk::Exact, history)?;
    }

    #[test]
    fn a_disk_that_confuses_names_keeps_all_items(
        disk in prop_oneof![Just(Disk::IgnoresCase), Just(Disk::Composes)],
        history in history(),
    ) {
        check(disk, history)?;
    }
}
