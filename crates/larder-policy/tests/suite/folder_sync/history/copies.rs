//! Simulates how a run copies an item to the other side and records it in the common state.

use super::World;
use crate::folder_sync::{change_token_of, item, synced};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::{CommonState, Item, TreePath};

impl World {
    /// Copies the item at `path` from the other side to side `on`.
    pub(super) fn copy(&mut self, on: Side, path: &TreePath) -> Option<()> {
        let is_folder = |item: &Item| item.content.is_folder();
        let Some(source) = self.item(on.other(), path) else {
            return Some(());
        };
        let old = self.item(on, path);
        let is_new = old.is_none();
        let is_possible = match &old {
            Some(old) => is_folder(old) == is_folder(&source),
            None => self.is_free(on, path),
        };
        let is_unchanged =
            |on: Side| self.item(on, path).as_ref() == self.compared[on as usize].get(path);
        if !is_possible || !Side::BOTH.into_iter().all(is_unchanged) {
            return Some(());
        }
        if let Some(base) = self.base.get_mut(path) {
            *base = base.clone().mark_gone(on.other());
        }
        self.step()?;
        let actual_path = self
            .actual_path(on, path)
            .unwrap_or_else(|| self.allocate_path(on, path, b""));
        // A local file is replaced by a new file, whereas a node on the server is updated in place.
        let kept = old.filter(|old| on == Side::Remote || is_folder(old));
        let number = kept.map_or_else(|| self.next_number(), |old| old.id.number);
        if is_new && is_folder(&source) {
            self.copy_time(on, source.id.number, number);
        }
        let attributes = self.rows[path].wanted_attributes(on);
        self.trees[on as usize].insert(
            actual_path,
            Item {
                attributes,
                ..item(number, source.content)
            },
        );
        self.step()?;
        if let [Some(local), Some(remote)] = Side::BOTH.map(|side| self.item(side, path)) {
            let synced = self.rows[path].synced_after_copy(on, change_token_of(&local), remote);
            self.base.insert(path.clone(), synced);
        }
        self.step()
    }

    /// Records the items that both sides have at `path` as the common state.
    pub(super) fn adopt(&mut self, path: &TreePath) {
        let [Some(local), Some(remote)] = Side::BOTH.map(|on| self.item(on, path)) else {
            return;
        };
        let common = CommonState {
            local: change_token_of(&local),
            ..synced(&remote)
        };
        self.base.insert(path.clone(), common);
    }
}
