//! Applies sync actions to both sides in memory, so that a dry run can plan the later rounds too.

use super::path::{parent, remove_subtree, rename};
use super::row::{Attributes, ChangeToken, CommonState, Item, Row, Rows, SideState};
use super::{ItemCounts, SyncAction, TreePath};
use crate::conflict::Side;
use std::collections::{BTreeMap, BTreeSet};

/// An item, or `None` if it cannot be read, and its change token if it is local.
type Entry = (Option<Item>, ChangeToken);

/// Both sides of a synced folder, and their common state.
#[derive(Debug)]
pub struct Simulation {
    synced: BTreeMap<TreePath, CommonState>,
    /// The local and the remote side.
    sides: [BTreeMap<TreePath, Entry>; 2],
}

impl Simulation {
    /// Reconstructs both sides from the common state and the paths that differ from it.
    pub fn new(mut synced: BTreeMap<TreePath, CommonState>, rows: Rows) -> Self {
        let mut sides = [BTreeMap::new(), BTreeMap::new()];
        for (path, base) in &mut synced {
            // A side that the comparison found unchanged must stay unchanged, despite its mark.
            let row = rows.get(path);
            if row.is_none_or(|row| row.local == SideState::Same) {
                base.local_mark = None;
            }
            if row.is_none_or(|row| row.remote == SideState::Same) {
                base.is_remote_gone = false;
            }

            for side in Side::BOTH {
                sides[side as usize]
                    .insert(path.clone(), (Some(unchanged_item(base, side)), base.local));
            }
        }
        for (path, row) in rows {
            for (entries, state) in sides.iter_mut().zip([row.local, row.remote]) {
                match state {
                    SideState::Same => continue,
                    SideState::Gone => entries.remove(&path),
                    SideState::Unknown => entries.insert(path.clone(), (None, row.change_token)),
                    SideState::Present(item) => {
                        entries.insert(path.clone(), (Some(item), row.change_token))
                    }
                };
            }
        }
        Self { synced, sides }
    }

    /// Drops the items that `is_excluded` accepts, given their path and whether they are folders.
    pub fn exclude(&mut self, is_excluded: impl Fn(&[u8], bool) -> bool) {
        self.synced
            .retain(|path, base| !is_excluded(path, base.remote.content.is_folder()));
        for entries in &mut self.sides {
            entries.retain(|path, (item, _)| {
                !is_excluded(
                    path,
                    item.as_ref().is_some_and(|item| item.content.is_folder()),
                )
            });
        }
    }

    /// Returns the common state of all paths.
    pub fn common_states(&self) -> &BTreeMap<TreePath, CommonState> {
        &self.synced
    }

    /// Returns the size of the common state.
    pub fn counts(&self) -> ItemCounts {
        ItemCounts::of(&self.synced)
    }

    /// Returns the paths that differ.
    pub fn rows(&self) -> Rows {
        let paths: BTreeSet<&TreePath> = self
            .sides
            .iter()
            .flat_map(BTreeMap::keys)
            .chain(self.synced.keys())
            .collect();

        let mut rows = Rows::new();
        for path in paths {
            let [local, remote] = Side::BOTH.map(|side| self.state(side, path));
            if local == SideState::Same && remote == SideState::Same {
                continue;
            }
            let local_entry = self.sides[Side::Local as usize].get(path);
            let row = Row {
                base: self.synced.get(path).cloned(),
                local,
                remote,
                change_token: local_entry.map(|(_, token)| *token).unwrap_or_default(),
            };
            rows.insert(path.clone(), row);
        }
        rows
    }

    fn state(&self, side: Side, path: &[u8]) -> SideState {
        match (self.sides[side as usize].get(path), self.synced.get(path)) {
            (None, None) => SideState::Same,
            (None, Some(_)) => SideState::Gone,
            (Some((None, _)), _) => SideState::Unknown,
            (Some((Some(item), token)), Some(base))
                if *item == unchanged_item(base, side)
                    && !base.is_marked_gone(side)
                    && (side == Side::Remote || base.matches_local(token)) =>
            {
                SideState::Same
            }
            (Some((Some(item), _)), _) => SideState::Present(item.clone()),
        }
    }

    /// Returns false if an action has to wait for a later round, because its folder is missing.
    pub fn is_ready(&self, action: &SyncAction) -> bool {
        let (SyncAction::MakeFolder(on, path) | SyncAction::Copy(on, path)) = action else {
            return true;
        };
        match self.sides[*on as usize].get(parent(path)) {
            Some((item, _)) => item.as_ref().is_none_or(|item| item.content.is_folder()),
            None => parent(path).is_empty(),
        }
    }

    /// Performs an action.
    pub fn apply(&mut self, action: &SyncAction) {
        match action {
            SyncAction::Adopt(path) => self.agree(path, Side::Remote),
            SyncAction::MakeFolder(on, path) | SyncAction::Copy(on, path) => {
                self.agree(path, on.other())
            }
            SyncAction::Forget(path) => {
                remove_subtree(&mut self.synced, path);
            }
            SyncAction::Delete(on, path) => {
                remove_subtree(&mut self.synced, path);
                self.sides[*on as usize].remove(path);
            }
            SyncAction::SetAside { path, to } => {
                remove_subtree(&mut self.synced, path);
                rename(&mut self.sides[Side::Local as usize], path, to);
            }
            SyncAction::Rename {
                on,
                base_path,
                from,
                to,
            } => {
                rename(&mut self.synced, base_path, to);
                rename(&mut self.sides[*on as usize], from, to);
            }
        }
    }

    /// Makes the item on `source` the common state of `path`.
    fn agree(&mut self, path: &TreePath, source: Side) {
        let Some((Some(remote), _)) = self.sides[source as usize].get(path).cloned() else {
            return;
        };
        let base = CommonState::new(ChangeToken::default(), remote);
        for side in Side::BOTH {
            self.sides[side as usize].insert(
                path.clone(),
                (Some(unchanged_item(&base, side)), base.local),
            );
        }
        self.synced.insert(path.clone(), base);
    }
}

/// Returns the item that `side` has if it matches the common state.
fn unchanged_item(base: &CommonState, side: Side) -> Item {
    let remote = base.remote.clone();
    match side {
        Side::Remote => remote,
        Side::Local => Item {
            id: base.local.id,
            attributes: Attributes {
                mode: base.local.mode,
                mtime: base.local.mtime,
                ..remote.attributes
            },
            ..remote
        },
    }
}
