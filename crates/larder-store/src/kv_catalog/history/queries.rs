//! Queries over the history: a folder's former entries, and the times of past changes.

use crate::catalog::{
    Arrival, ArrivalKind, Deleted, FormerName, OldVersion, PastChange, PastChangeKind,
    PastChangeVisitor, RemovedNamesPage,
};
use crate::kv::Kv;
use crate::kv_catalog::{for_each_pair, keys};
use larder_core::{Name, Node, NodeId, Result, Timestamp, stop};
use std::collections::HashMap;

/// Returns the first name after `after` that was ever removed from a folder.
pub(in crate::kv_catalog) fn next_removed_name(
    kv: &dyn Kv,
    folder: NodeId,
    after: Option<&Name>,
) -> Result<Option<Name>> {
    let mut next: Option<Name> = None;
    for kind in [keys::DELETED, keys::UNLINKED, keys::FORMER_NAMES] {
        let after = after.map(|name| keys::after_name(kind, folder, name));
        let found = kv.keys(&keys::history_in_folder(kind, folder), after.as_deref(), 1)?;
        if let Some(key) = found.first() {
            let (_, name) = keys::parse_history_key(key)?;
            if next.as_ref().is_none_or(|next| name < *next) {
                next = Some(name);
            }
        }
    }
    Ok(next)
}

/// Returns up to `limit` of a folder's former names and removed hard links.
pub(in crate::kv_catalog) fn former_names_in(
    kv: &dyn Kv,
    folder: NodeId,
    limit: usize,
) -> Result<Vec<FormerName>> {
    let mut names = Vec::new();
    let prefix = keys::history_in_folder(keys::FORMER_NAMES, folder);
    for (_, value) in kv.scan(&prefix, None, limit)? {
        names.push(keys::decode(&value)?);
    }
    for (_, value) in kv.scan(&keys::unlinked_in_folder(folder), None, limit - names.len())? {
        names.push(FormerName::from(keys::decode::<Deleted>(&value)?));
    }
    Ok(names)
}

/// Calls `visit` for each change in the history since `since`.
pub(in crate::kv_catalog) fn visit_past_changes(
    kv: &dyn Kv,
    since: Timestamp,
    visit: &mut PastChangeVisitor<'_>,
) -> Result<()> {
    let mut emit = |at, node, folder, kind| {
        stop::check()?;
        if at >= since {
            visit(PastChange {
                at,
                node,
                folder,
                kind,
            })?;
        }
        Ok(())
    };

    // A node's `btime` is not always its creation time, because clients can overwrite it. Each
    // overwrite saves the previous value as a `Created` arrival. If a node has several such
    // records, use the earliest time.
    let mut created_at: HashMap<NodeId, Timestamp> = HashMap::new();
    for_each_pair(kv, keys::ARRIVALS, |key, value| {
        let Arrival { node, at, kind } = keys::decode(value)?;
        if kind == ArrivalKind::Created {
            let earliest = created_at.entry(node).or_insert(at);
            *earliest = at.min(*earliest);
            return Ok(());
        }
        let (folder, name) = keys::parse_history_key(key)?;
        emit(at, node, folder, PastChangeKind::Linked(name))
    })?;

    for_each_pair(kv, keys::NODES, |_, value| {
        let node: Node = keys::decode(value)?;
        if node.draft {
            return Ok(());
        }
        let at = created_at.get(&node.id).copied().unwrap_or(node.btime);
        emit(at, node.id, node.parent, PastChangeKind::Created)
    })?;

    for_each_pair(kv, keys::VERSIONS, |_, value| {
        let OldVersion { node, ended_at, .. } = keys::decode(value)?;
        emit(ended_at, node.id, node.parent, PastChangeKind::Replaced)
    })?;

    for kind in [keys::DELETED, keys::UNLINKED] {
        for_each_pair(kv, kind, |key, value| {
            let Deleted {
                parent,
                name,
                node,
                at,
                ..
            } = keys::decode(value)?;
            // A removed hard link is recorded under both its folder and its file. Report only the
            // folder's record.
            let (keyed_by, _) = keys::parse_history_key(key)?;
            if keyed_by != parent {
                return Ok(());
            }
            emit(at, node, parent, PastChangeKind::Unlinked(name))
        })?;
    }

    for_each_pair(kv, keys::FORMER_NAMES, |_, value| {
        let FormerName {
            parent,
            name,
            node,
            moved_at,
        } = keys::decode(value)?;
        emit(moved_at, node, parent, PastChangeKind::Unlinked(name))
    })
}

/// Returns a page of the names that nodes have lost. `after` is a key, or the prefix of the next
/// kind of key.
pub(in crate::kv_catalog) fn removed_names_page(
    kv: &dyn Kv,
    after: Option<&[u8]>,
    limit: usize,
) -> Result<RemovedNamesPage> {
    // Former names come last, because a restore between two pages turns a deletion into a former
    // name.
    let after = after.unwrap_or(keys::DELETED);
    let (kind, next_kind) = if after.starts_with(keys::DELETED) {
        (keys::DELETED, Some(keys::UNLINKED))
    } else if after.starts_with(keys::UNLINKED) {
        (keys::UNLINKED, Some(keys::FORMER_NAMES))
    } else {
        (keys::FORMER_NAMES, None)
    };

    let pairs = kv.scan(kind, Some(after), limit)?;
    let mut names = Vec::with_capacity(pairs.len());
    for (_, value) in &pairs {
        if kind == keys::FORMER_NAMES {
            let FormerName {
                parent, name, node, ..
            } = keys::decode(value)?;
            names.push((node, (parent, name)));
        } else {
            let Deleted {
                parent, name, node, ..
            } = keys::decode(value)?;
            if parent != NodeId::NOWHERE {
                names.push((node, (parent, name)));
            }
        }
    }

    let next = match pairs.last() {
        Some((key, _)) if pairs.len() == limit => Some(key.clone()),
        _ => next_kind.map(<[u8]>::to_vec),
    };
    Ok(RemovedNamesPage { names, next })
}

/// Merges, in key order, the deletion records under two key prefixes. The first is for nodes that
/// lost their last name, and the second is for files that lost one of several hard links.
pub(in crate::kv_catalog) fn deletions(
    kv: &dyn Kv,
    [deleted_prefix, unlinked_prefix]: [Vec<u8>; 2],
    after: Option<&Deleted>,
    limit: usize,
) -> Result<Vec<Deleted>> {
    let parent = keys::parse_id(&deleted_prefix)?;
    let deleted_start = after.map(|last| keys::deleted(parent, &last.name, last.at, last.node));
    let unlinked_start = after.map(|last| keys::unlinked(parent, &last.name, last.at, last.node));

    let mut found = kv.scan(&deleted_prefix, deleted_start.as_deref(), limit)?;
    found.extend(kv.scan(&unlinked_prefix, unlinked_start.as_deref(), limit)?);
    // Ignore the first byte, which is the kind of key.
    found.sort_unstable_by(|(a, _), (b, _)| a[1..].cmp(&b[1..]));
    found.truncate(limit);

    let mut deletions = Vec::new();
    for (key, value) in found {
        let mut deletion: Deleted = keys::decode(&value)?;
        // A removed hard link is also recorded under the file's own id. If `parent` is a file,
        // the scan finds those records, which must be skipped.
        if deletion.parent == parent {
            deletion.had_other_links = key.starts_with(keys::UNLINKED);
            deletions.push(deletion);
        }
    }
    Ok(deletions)
}
