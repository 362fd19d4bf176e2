//! Finds synced items whose local path now belongs to an unrelated item.
//!
//! Share links follow nodes, so the newcomer must not inherit the node on the server. The node is
//! *parked* under a temporary name instead. That leaves a missing item and a new item, which the
//! next round renames, deletes or creates as usual. Swaps and chains need no special handling.

use super::entry::is_known_id;
use super::filter::Filter;
use super::in_use::separates_journal;
use super::root::LocalRoot;
use super::scanner::{Absences, Arrivals, is_rename, parked_name};
use larder_core::{Name, NodeId, Result};
use larder_policy::conflict::Side;
use larder_policy::folder_sync::path::{ancestors, below, is_below, join, name, parent, rebase};
use larder_policy::folder_sync::{
    CommonState, Item, ItemContent, ItemId, Row, Rows, SideState, SyncAction, TreePath,
    detect_renames,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, HashSet};

/// The maximum number of names that are tried for a parked item.
const MAX_PARKING_NAMES: usize = 8;

/// The displaced items by their path in the common state, each with its new local path, if any.
pub(super) struct Displaced(BTreeMap<TreePath, Option<TreePath>>);

/// Returns the path at which the `node` at `path` is parked. If an earlier run has left files under
/// the usual name, the label is repeated.
pub(super) fn parking_path(
    path: &[u8],
    node: NodeId,
    is_taken: impl Fn(&[u8]) -> bool,
) -> Result<TreePath> {
    let mut parked = path.to_vec();
    for _ in 0..MAX_PARKING_NAMES {
        let labeled = parked_name(&Name::new(name(&parked))?, node)?;
        parked = join(parent(path), labeled.as_bytes());
        if !is_taken(&parked) {
            break;
        }
    }
    Ok(parked)
}

/// Returns true if `to` is one of the names that [`parking_path`] tries for `from`.
pub(super) fn is_parked_name(to: &Name, from: &Name, node: NodeId) -> bool {
    let add_label = |name: &Name| parked_name(name, node).ok();
    std::iter::successors(add_label(from), add_label)
        .take(MAX_PARKING_NAMES)
        .any(|name| name == *to)
}

impl Displaced {
    /// Finds the folders that were replaced, and the files that were renamed and replaced. If the
    /// old file is gone or has a backup name, the new file is its next version, as in a mount,
    /// unless the name was absent for too long.
    pub(super) fn find(
        rows: &Rows,
        synced: &BTreeMap<TreePath, CommonState>,
        root: &LocalRoot,
        absences: &Absences,
    ) -> Self {
        let arrivals = local_arrivals(rows);
        let copied_moves = CopiedMoves::find(rows);
        let mut displaced = BTreeMap::new();
        for (path, row) in rows {
            let (Some(base), Some(remote)) = (&row.base, row.remote_item()) else {
                continue;
            };
            if remote.id.number != base.remote.id.number
                || ancestors(path).any(|folder| displaced.contains_key(folder))
            {
                continue;
            }

            if row.has_lost_id() && copied_moves.has_left(path, rows, synced) {
                let moved_to = copied_moves.0.get(path).map(|to| to.to_vec());
                displaced.insert(path.clone(), moved_to);
                continue;
            }
            // If someone else has edited the old file, the new one becomes a conflict copy anyway.
            if absences.has_lasted(NodeId(remote.id.number), &base.local)
                && remote.content == base.remote.content
                && matches!(&row.local, SideState::Present(item) if !item.content.is_folder())
                && (!is_known_id(base.local.id) || base.local.id != row.change_token.id)
            {
                displaced.insert(path.clone(), arrivals.path_of(base.local.id).cloned());
                continue;
            }
            if !root.is_other_item(base.local.id, row.change_token.id) {
                continue;
            }

            let moved_to = arrivals.path_of(base.local.id);
            let is_displaced = match (base.remote.content.is_folder(), moved_to) {
                (true, Some(_)) => true,
                (true, None) => {
                    // On overlayfs, the first change in a folder gives it a new birth time. An
                    // untouched file proves that the folder is still the same.
                    let has_untouched_file = synced.range(below(path)).any(|(child, base)| {
                        parent(child) == &path[..]
                            && !base.remote.content.is_folder()
                            && rows
                                .get(child)
                                .is_none_or(|row| row.local == SideState::Same)
                    });
                    row.content(Side::Local).is_none_or(ItemContent::is_folder)
                        && !has_untouched_file
                }
                (false, _) => arrivals.is_renamed(base.local.id, path),
            };
            if is_displaced {
                displaced.insert(path.clone(), moved_to.cloned());
            }
        }
        Self(displaced)
    }

    /// Stands for items that have not moved, for [`Displaced::postpone`].
    pub(super) fn unmoved(paths: Vec<TreePath>) -> Self {
        Self(paths.into_iter().map(|path| (path, None)).collect())
    }

    /// Returns the renames that park the nodes.
    pub(super) fn parking_actions(
        &self,
        rows: &Rows,
        synced: &BTreeMap<TreePath, CommonState>,
    ) -> Result<Vec<SyncAction>> {
        let is_taken = |path: &[u8]| rows.contains_key(path) || synced.contains_key(path);

        let mut actions = Vec::new();
        for path in self.0.keys() {
            let Some(base) = &rows[path].base else {
                continue;
            };
            actions.push(SyncAction::Rename {
                on: Side::Remote,
                base_path: path.clone(),
                from: path.clone(),
                to: parking_path(path, NodeId(base.remote.id.number), is_taken)?,
            });
        }
        Ok(actions)
    }

    /// Skips the local changes at both ends of each move, so that a later round finds the move
    /// again. Returns the paths of the displaced items.
    pub(super) fn postpone(self, rows: &mut Rows) -> Vec<TreePath> {
        for path in self.0.keys().chain(self.0.values().flatten()) {
            if let Some(row) = rows.get_mut(path) {
                row.local = SideState::Unknown;
            }
            for (_, row) in rows.range_mut(below(path)) {
                if row.local != SideState::Same {
                    row.local = SideState::Unknown;
                }
            }
        }

        // An item that has moved to a skipped path must not count as deleted.
        let skipped = rows.values().filter(|row| row.local == SideState::Unknown);
        let skipped_ids: HashSet<ItemId> = skipped.map(|row| row.change_token.id).collect();
        for row in rows.values_mut() {
            if row.local == SideState::Gone
                && row
                    .base
                    .as_ref()
                    .is_some_and(|base| skipped_ids.contains(&base.local.id))
            {
                row.local = SideState::Unknown;
            }
        }
        self.0.into_keys().collect()
    }
}

/// The new path of each file that was moved before the whole local folder was copied.
///
/// A copy has new inodes, so only contents can show a move. For example, the user renames the
/// shared `scan.pdf`, scans another document to that name, and moves the folder to a new disk.
struct CopiedMoves<'a>(BTreeMap<&'a TreePath, &'a TreePath>);

impl<'a> CopiedMoves<'a> {
    fn find(rows: &'a Rows) -> Self {
        let mut moves = BTreeMap::new();
        if !rows.values().any(Row::has_lost_id) {
            return Self(moves);
        }

        let mut arrivals = HashMap::new();
        let mut departures = Vec::new();
        for (path, row) in rows {
            let before = row.base.as_ref().map(|base| &base.remote.content);
            let now = row.content(Side::Local);
            if before == now || row.local == SideState::Unknown {
                continue;
            }
            if let Some(ItemContent::File(content)) = now {
                arrivals.insert(content, path);
            }
            if let Some(ItemContent::File(content)) = before {
                departures.push((content, path));
            }
        }

        for (content, from) in departures {
            if let Some(to) = arrivals.get(content)
                && content.size_bytes > 0
                && is_rename(from, to)
            {
                moves.insert(from, *to);
            }
        }
        Self(moves)
    }

    /// Returns true if the synced item at `path` may have moved. A folder counts as moved if a file
    /// has the same place in a new folder now, and none of its files has stayed.
    fn has_left(
        &self,
        path: &TreePath,
        rows: &Rows,
        synced: &BTreeMap<TreePath, CommonState>,
    ) -> bool {
        if self.0.contains_key(path) {
            return true;
        }

        let mut has_file_left = false;
        for (file, base) in synced.range(below(path)) {
            let is_present = rows.get(file).is_none_or(|row| row.exists_on(Side::Local));
            match self.0.get(file) {
                Some(to) if is_below(to, path) => return false,
                Some(to) => {
                    let folder = to.strip_suffix(&file[path.len()..]);
                    let row = folder.and_then(|folder| rows.get(folder));
                    has_file_left |= row.is_some_and(|row| row.base.is_none());
                }
                None if is_present && !base.remote.content.is_folder() => return false,
                None => {}
            }
        }
        has_file_left
    }
}

/// Returns the renames of a round in which nothing is left to park. The ignore patterns follow the
/// folders that the server has moved, so that those can move with their excluded items.
pub(super) fn plan_renames(
    rows: &Rows,
    synced: &BTreeMap<TreePath, CommonState>,
    filter: &Filter,
    root: &LocalRoot,
) -> Vec<SyncAction> {
    let carried = carry_over(rows);
    if !carried.is_empty() {
        return carried;
    }

    let server_moves = RefCell::new(replacing_folder_moves(rows));
    // If another device has parked a folder, the ignored and unsent files here keep their paths.
    let mut actions = detect_renames(rows, &|from, to| {
        if original_path(rows, synced, to).is_some() {
            return false;
        }
        server_moves.borrow_mut().push((from.to_vec(), to.to_vec()));
        filter.ignore_files.follow_rename(from, to);
        filter.may_move(root, from, to)
    });
    if actions.is_empty() {
        actions = backup_renames(rows);
    }
    actions.retain(|action| !separates_journal(root, rows, action) && !is_guess(rows, action));

    let mut moving_whole = HashSet::new();
    for action in &actions {
        if let SyncAction::Rename {
            on: Side::Local,
            from,
            ..
        } = action
        {
            moving_whole.insert(&from[..]);
        }
    }
    for (from, to) in server_moves.into_inner() {
        // The next round finds the folder again, unless it has only moved along with its parent.
        if !ancestors(&from).any(|folder| moving_whole.contains(folder)) {
            let is_whole = moving_whole.contains(&from[..]);
            filter.ignore_files.follow_server_move(&from, &to, is_whole);
        }
    }
    actions
}

/// Returns the old and the new path of each folder that the server has moved to the path of another
/// synced item. No rename replays such a move.
fn replacing_folder_moves(rows: &Rows) -> Vec<(TreePath, TreePath)> {
    let mut synced_paths = HashMap::new();
    for (path, row) in rows {
        if let Some(base) = &row.base
            && base.remote.content.is_folder()
        {
            synced_paths.insert(base.remote.id, path);
        }
    }

    let mut moves = Vec::new();
    for (to, row) in rows {
        if let (Some(_), SideState::Present(item)) = (&row.base, &row.remote)
            && let Some(&from) = synced_paths.get(&item.id)
            && from != to
        {
            moves.push((from.clone(), to.clone()));
        }
    }
    moves
}

/// Returns true for the rename of a file that was parked only because of its content. The user may
/// have made a private copy and edited the original, so neither file may get the share links.
fn is_guess(rows: &Rows, action: &SyncAction) -> bool {
    let SyncAction::Rename {
        on: Side::Remote,
        base_path,
        ..
    } = action
    else {
        return false;
    };
    let base = rows.get(base_path).and_then(|row| row.base.as_ref());
    base.is_some_and(|base| {
        !is_known_id(base.local.id) && without_label(base_path, &base.remote).is_some()
    })
}

/// Returns the renames of files that made way for another synced file, as in `mv b b~; mv a b`. The
/// next round renames `a`, and the server recognizes the save. If it saw an edit and a deletion, an
/// undo could take back the edit although `a` is gone for good.
fn backup_renames(rows: &Rows) -> Vec<SyncAction> {
    let gone_ids: HashSet<ItemId> = rows
        .values()
        .filter(|row| row.local == SideState::Gone && row.remote == SideState::Same)
        .filter_map(|row| Some(row.base.as_ref()?.local.id))
        .collect();
    if gone_ids.is_empty() {
        return Vec::new();
    }

    let arrivals = local_arrivals(rows);
    let moved_to = |row: &Row| arrivals.path_of(row.base.as_ref()?.local.id);
    let mut actions = Vec::new();
    for (path, row) in rows {
        if row.replaced_file().is_none() || !gone_ids.contains(&row.change_token.id) {
            continue;
        }
        let Some(to) = moved_to(row) else { continue };

        let backup = &rows[to];
        let is_new = backup.base.is_none() && backup.remote == SideState::Same;
        let replaces_backup = backup.replaced_file().is_some() && moved_to(backup).is_none();
        if matches!(backup.local, SideState::Present(_)) && (is_new || replaces_backup) {
            actions.push(SyncAction::Rename {
                on: Side::Remote,
                base_path: path.clone(),
                from: path.clone(),
                to: to.clone(),
            });
        }
    }
    actions
}

/// Returns true if `path` is in a parked folder, and the side opposite `side` has an item at the
/// same path in the folder's replacement.
pub(super) fn has_replacement(
    rows: &Rows,
    synced: &BTreeMap<TreePath, CommonState>,
    side: Side,
    path: &[u8],
) -> bool {
    let Some(original) = original_path(rows, synced, path) else {
        return false;
    };
    match rows.get(&original) {
        Some(row) => row.exists_on(side.other()),
        None => synced.contains_key(&original),
    }
}

/// If the item at `path` or one of its folders is parked, returns the item's path before that.
pub(super) fn original_path(
    rows: &Rows,
    synced: &BTreeMap<TreePath, CommonState>,
    path: &[u8],
) -> Option<TreePath> {
    ancestors(path).chain([path]).find_map(|top| {
        let item = match rows.get(top).and_then(Row::remote_item) {
            Some(item) => item,
            None => &synced.get(top)?.remote,
        };
        Some(rebase(path, top, &without_label(top, item)?))
    })
}

/// Removes the label that parks the server's `item` from `path`, if the path has that label.
fn without_label(path: &[u8], item: &Item) -> Option<TreePath> {
    let label = format!(" (replaced {:x})", item.id.number);
    let start = path
        .windows(label.len())
        .rposition(|part| part == label.as_bytes())?;
    Some([&path[..start], &path[start + label.len()..]].concat())
}

/// Returns the actions that move the changes of others from parked folders into their replacements.
/// Programs such as git delete and recreate folders, and expect the contents at the same paths.
fn carry_over(rows: &Rows) -> Vec<SyncAction> {
    let mut parked = HashMap::new();
    for (path, row) in rows {
        if row.local == SideState::Gone
            && let Some(item) = row.remote_item()
            && let Some(original) = without_label(path, item)
        {
            parked.insert(&path[..], original);
        }
    }
    if parked.is_empty() {
        return Vec::new();
    }

    let old_id = |path: &[u8]| Some(rows.get(path)?.base.as_ref()?.local.id);
    let old_ids: HashSet<ItemId> = rows.keys().filter_map(|path| old_id(path)).collect();
    let new_ids = rows.values().map(|row| row.change_token.id);
    let moved_ids: HashSet<ItemId> = new_ids
        .filter(|id| is_known_id(*id) && old_ids.contains(id))
        .collect();
    let has_moved = |path: &[u8]| old_id(path).is_some_and(|id| moved_ids.contains(&id));

    let mut actions = Vec::new();
    let mut targets = HashSet::new();
    for (path, row) in rows {
        let Some(top) = ancestors(path).find(|folder| parked.contains_key(folder)) else {
            continue;
        };
        let is_changed =
            row.content(Side::Remote) != row.base.as_ref().map(|base| &base.remote.content);
        if row.remote_item().is_none()
            || !is_changed
            || ancestors(path).chain([&path[..]]).any(has_moved)
        {
            continue;
        }

        // Descend while the replacement has the same folders, and move the first other item.
        let mut chain = vec![&path[..]];
        chain.extend(ancestors(path).filter(|folder| folder.len() >= top.len()));
        for from in chain.into_iter().rev() {
            let to = rebase(from, top, &parked[top]);
            let target = rows.get(&to);
            let is_folder = target
                .and_then(|row| row.content(Side::Local))
                .is_some_and(ItemContent::is_folder);
            // An item that the server already has, under any name, may be shared with other people.
            let is_taken = target.is_some_and(|row| {
                row.base.is_some()
                    || row.remote != SideState::Same
                    || moved_ids.contains(&row.change_token.id)
            });
            // The journal would take the move of a replaced folder for a rename by the server.
            let is_movable = rows
                .get(from)
                .is_some_and(|row| !row.is_remote_folder_replaced());
            if is_taken || !is_movable || (from == top && !is_folder) {
                break;
            }

            if targets.insert(to.clone()) {
                actions.push(if is_folder {
                    SyncAction::MakeFolder(Side::Remote, to)
                } else {
                    SyncAction::Rename {
                        on: Side::Remote,
                        base_path: from.to_vec(),
                        from: from.to_vec(),
                        to,
                    }
                });
            }
            if !is_folder {
                break;
            }
        }
    }
    actions
}

/// Returns the local items that are new at their paths.
pub(super) fn local_arrivals(rows: &Rows) -> Arrivals<'_> {
    let mut arrivals = Arrivals::default();
    for (path, row) in rows {
        let id = row.change_token.id;
        if row.base.as_ref().is_none_or(|base| base.local.id != id) {
            arrivals.insert(id, path);
        }
    }
    arrivals
}
