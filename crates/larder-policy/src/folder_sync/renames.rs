//! Detects items that were moved on one side, so that the other side can rename them instead of
//! transferring their content.
//!
//! Items are matched by id, and files also by content. A renamed folder takes its descendants with
//! it. Moves that cannot be replayed fall back to [`plan`](super::plan()), which copies and
//! deletes.
//!
//! A local file that was moved onto another file is renamed too. If the server saw an edit and a
//! deletion instead, an undo could take back the edit although the deleted file is gone for good.

use super::path::{ancestors, is_below};
use super::row::{Item, ItemChange, ItemContent, ItemId, Row, Rows, SideState};
use super::{SyncAction, TreePath};
use crate::conflict::Side;
use larder_core::ManifestRoot;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};

/// Maps an item's path in the common state to its current path on one side.
type Moves<'a> = BTreeMap<&'a [u8], &'a [u8]>;

/// Returns the local files that must be read before calling [`detect_renames`] and
/// [`plan`](super::plan()). These are files that also changed on the server, files that may have
/// been renamed, and files that replaced a folder and so may become conflict copies.
pub fn files_to_read(rows: &Rows) -> Vec<TreePath> {
    let mut gone_ids: HashSet<ItemId> = HashSet::new();
    let mut gone_sizes: HashSet<u64> = HashSet::new();
    let gone = rows
        .values()
        .filter(|row| row.local == SideState::Gone || row.has_lost_id())
        .filter_map(|row| row.base.as_ref());
    for base in gone.filter(|base| !base.is_marked_gone(Side::Local)) {
        gone_ids.insert(base.local.id);
        gone_sizes.insert(base.local.size_bytes);
    }

    let needs_read = |row: &Row| match &row.local {
        SideState::Present(Item {
            id,
            content: ItemContent::Unread(size_bytes),
            ..
        }) => {
            // A renamed file that is recognized by its id need not be matched by content.
            let is_moved = id.is_known() && gone_ids.contains(id);
            let was_folder = row
                .base
                .as_ref()
                .is_some_and(|base| base.remote.content.is_folder());
            let is_new = row.base.is_none() && !is_moved;
            row.remote != SideState::Same
                || was_folder
                || row.has_lost_id()
                || (is_new && gone_sizes.contains(size_bytes))
        }
        _ => false,
    };
    rows.iter()
        .filter(|(_, row)| needs_read(row))
        .map(|(path, _)| path.clone())
        .collect()
}

/// Returns the renames to replay on either side, along with any parent folders to create. If both
/// sides moved an item, the server's location wins.
///
/// `may_move` tells whether a local folder can move as a whole from one path to another. If not,
/// its synced contents move individually.
pub fn detect_renames(rows: &Rows, may_move: &dyn Fn(&[u8], &[u8]) -> bool) -> Vec<SyncAction> {
    let mut local = moves(rows, Side::Local);
    for (base_path, to) in replacing_moves(rows) {
        local.entry(base_path).or_insert(to);
    }

    let mut remote = moves(rows, Side::Remote);
    remote.retain(|base_path, to| {
        let is_folder = rows[*to]
            .content(Side::Remote)
            .is_some_and(ItemContent::is_folder);
        !is_folder || may_move(local.get(base_path).unwrap_or(base_path), to)
    });

    // The server has moved `a` into `b`, and this device `b` into `a`. As in a mount, the server's
    // move wins, so `b` goes back first.
    for (base_path, from) in &local {
        let is_cycle = ancestors(from)
            .filter_map(|folder| remote.get(folder))
            .any(|to| is_below(to, base_path));
        let has_parent = || {
            ancestors(base_path).all(|folder| {
                rows.get(folder)
                    .is_none_or(|row| row.local == SideState::Same)
            })
        };
        if is_cycle
            && rows[*base_path].remote == SideState::Same
            && has_parent()
            && may_move(from, base_path)
        {
            return vec![SyncAction::Rename {
                on: Side::Local,
                base_path: base_path.to_vec(),
                from: from.to_vec(),
                to: base_path.to_vec(),
            }];
        }
    }

    let moved_paths: BTreeSet<&[u8]> = local.keys().chain(remote.keys()).copied().collect();
    let mut planner = RenamePlanner {
        rows,
        renamed: HashSet::new(),
        created: HashSet::new(),
        actions: Vec::new(),
    };

    for base_path in moved_paths {
        match (
            local.get(base_path).copied(),
            remote.get(base_path).copied(),
        ) {
            (Some(from), Some(to)) => planner.add(Side::Local, base_path, [from, to], &remote),
            (None, Some(to)) => planner.add(Side::Local, base_path, [base_path, to], &remote),
            (Some(to), None) => planner.add(Side::Remote, base_path, [base_path, to], &local),
            (None, None) => {}
        }
    }
    planner.actions
}

/// Finds the items whose path on `side` differs from the common state.
fn moves(rows: &Rows, side: Side) -> Moves<'_> {
    let present_ids = present_ids(rows, side);

    let mut by_id: HashMap<ItemId, (&TreePath, &ItemContent)> = HashMap::new();
    // Files with the same content are paired in the order of their paths.
    let mut by_content: HashMap<&ManifestRoot, VecDeque<&TreePath>> = HashMap::new();
    for (path, row) in rows {
        if *row.state(side) != SideState::Gone {
            continue;
        }
        let Some(base) = row.base.as_ref().filter(|base| !base.is_marked_gone(side)) else {
            continue;
        };
        if base.id(side).is_known() {
            by_id.insert(base.id(side), (path, &base.remote.content));
        }

        // A file with the same content may be a copy. The copy must neither stand in for an
        // original that still exists, nor be overwritten by an edit of the original. An original
        // that is gone on the other side may have been moved and edited there.
        if let ItemContent::File(root) = &base.remote.content
            && root.size_bytes > 0
            && !present_ids.contains(&base.id(side))
            && matches!(
                row.change(side.other()),
                ItemChange::Same | ItemChange::Attributes
            )
        {
            by_content.entry(root).or_default().push_back(path);
        }
    }

    let mut moves = Moves::new();
    for (path, row) in rows.iter().filter(|(_, row)| row.base.is_none()) {
        let SideState::Present(item) = row.state(side) else {
            continue;
        };
        let id_match = by_id
            .get(&item.id)
            .filter(|(_, content)| is_same_kind(content, &item.content));
        let base_path = match (id_match, &item.content) {
            (Some((base_path, _)), _) => Some(*base_path),
            (None, ItemContent::File(root)) => {
                by_content.get_mut(root).and_then(VecDeque::pop_front)
            }
            (None, _) => None,
        };
        if let Some(base_path) = base_path {
            moves.entry(base_path).or_insert(path);
        }
    }
    moves
}

/// Finds the local files that were moved onto another synced file. The server must still have the
/// moved file at its old path, and the replaced file unchanged.
fn replacing_moves(rows: &Rows) -> Moves<'_> {
    let mut sources = HashMap::new();
    for (path, row) in rows {
        if let (Some(base), Some(remote)) = (&row.base, row.remote_item())
            && row.local == SideState::Gone
            && !base.is_marked_gone(Side::Local)
            && base.local.id.is_known()
            && remote.id == base.remote.id
            && matches!(remote.content, ItemContent::File(_))
        {
            sources.insert(base.local.id, path);
        }
    }

    // A replaced file that lives on, for example as an editor's backup, must keep its node.
    let present_ids = present_ids(rows, Side::Local);
    let mut moves = Moves::new();
    for (path, row) in rows {
        if let (Some(base), SideState::Present(item)) = (&row.base, &row.local)
            && row.replaced_file().is_some()
            && !present_ids.contains(&base.local.id)
            && let Some(source) = sources.remove(&item.id)
        {
            moves.insert(source, path);
        }
    }
    moves
}

/// Returns the ids of the items on `side` that differ from the common state of their paths.
fn present_ids(rows: &Rows, side: Side) -> HashSet<ItemId> {
    let mut ids = HashSet::new();
    for row in rows.values() {
        if let SideState::Present(item) = row.state(side)
            && item.id.is_known()
        {
            ids.insert(item.id);
        }
    }
    ids
}

fn is_same_kind(one: &ItemContent, other: &ItemContent) -> bool {
    let is_symlink = |content: &ItemContent| matches!(content, ItemContent::Symlink(_));
    one.is_folder() == other.is_folder() && is_symlink(one) == is_symlink(other)
}

/// Collects the renames to replay.
struct RenamePlanner<'a> {
    rows: &'a Rows,
    /// The paths that the renamed items had in the common state.
    renamed: HashSet<&'a [u8]>,
    /// Paths that will exist on both sides once the planned actions have run.
    created: HashSet<&'a [u8]>,
    actions: Vec<SyncAction>,
}

impl<'a> RenamePlanner<'a> {
    /// Adds a rename on side `on`, if possible. The item is at `base_path` in the common state, at
    /// `from` on side `on`, and at `to` on the other side. `moves` are the other side's moves.
    fn add(&mut self, on: Side, base_path: &'a [u8], [from, to]: [&'a [u8]; 2], moves: &Moves<'a>) {
        // Skip the item if it already moves with a renamed ancestor, or if it would move into
        // itself.
        if ancestors(base_path).any(|folder| self.renamed.contains(folder)) || is_below(to, from) {
            return;
        }

        let row = &self.rows[base_path];
        let is_same = match row.state(on) {
            SideState::Same => true,
            SideState::Present(item) => {
                row.base.as_ref().is_some_and(|base| base.id(on) == item.id)
            }
            SideState::Gone | SideState::Unknown => false,
        };
        let is_source_replaced = from == base_path && !is_same;
        if is_source_replaced {
            return;
        }
        let target = &self.rows[to];
        let replaces_file = on == Side::Remote && target.replaced_file().is_some();
        let is_target_taken = from != to && target.exists_on(on) && !replaces_file;
        if is_target_taken {
            return;
        }

        let Some(folders) = self.missing_folders(on, to, moves) else {
            return;
        };
        self.created.extend(folders.iter().copied().chain([to]));
        self.renamed.insert(base_path);

        for path in folders.into_iter().rev() {
            self.actions.push(SyncAction::MakeFolder(on, path.to_vec()));
        }
        self.actions.push(SyncAction::Rename {
            on,
            base_path: base_path.to_vec(),
            from: from.to_vec(),
            to: to.to_vec(),
        });
    }

    /// Returns the ancestors of `path` that are missing on side `on`, nearest first. Returns `None`
    /// if one of them has to be renamed first.
    fn missing_folders(
        &self,
        on: Side,
        path: &'a [u8],
        moves: &Moves<'a>,
    ) -> Option<Vec<&'a [u8]>> {
        let mut missing = Vec::new();
        for folder in ancestors(path).filter(|folder| !self.created.contains(*folder)) {
            let Some(row) = self.rows.get(folder).filter(|row| !row.exists_on(on)) else {
                continue;
            };
            let is_moved = moves.values().any(|to| *to == folder);
            if is_moved || !row.content(on.other()).is_some_and(ItemContent::is_folder) {
                return None;
            }
            missing.push(folder);
        }
        Some(missing)
    }
}
