//! What a folder had in the past, and when something changed.

use crate::catalog::{Arrival, Deleted, FormerName, OldVersion, PastChangeVisitor};
use crate::kv::Kv;
use crate::kv_catalog::{each, keys};
use larder_core::{Name, Node, NodeId, Result, Timestamp, stop};

/// Returns the first name after `after` that a node has lost in a folder.
pub(in crate::kv_catalog) fn lost_name_after(
    kv: &dyn Kv,
    folder: NodeId,
    after: Option<&Name>,
) -> Result<Option<Name>> {
    let mut next: Option<Name> = None;
    for kind in [keys::DELETED, keys::UNLINKED, keys::FORMER_NAMES] {
        let after = after.map(|name| keys::behind_name(kind, folder, name));
        let found = kv.keys(&keys::ended_in(kind, folder), after.as_deref(), 1)?;
        if let Some(key) = found.first() {
            let (_, name) = keys::ended_place(key)?;
            next = Some(next.map_or(name.clone(), |next| next.min(name)));
        }
    }
    Ok(next)
}

/// Calls `visit` for each change since `since` that the history has.
pub(in crate::kv_catalog) fn visit_past(
    kv: &dyn Kv,
    since: Timestamp,
    visit: &mut PastChangeVisitor<'_>,
) -> Result<()> {
    let mut note = |folder, at| {
        stop::check()?;
        if at >= since { visit(folder, at).map(|()| true) } else { Ok(true) }
    };
    each(kv, keys::NODES, |_, value| {
        let Node { parent, btime, draft, .. } = keys::decode(value)?;
        if draft { Ok(true) } else { note(parent, btime) }
    })?;
    each(kv, keys::VERSIONS, |_, value| {
        let OldVersion { node, until } = keys::decode(value)?;
        note(node.parent, until)
    })?;
    for kind in [keys::DELETED, keys::UNLINKED] {
        each(kv, kind, |key, value| {
            let Deleted { parent, at, .. } = keys::decode(value)?;
            // A copy is below the file itself.
            if keys::ended_place(key)?.0 == parent { note(parent, at) } else { Ok(true) }
        })?;
    }
    each(kv, keys::FORMER_NAMES, |_, value| {
        let FormerName { parent, until, .. } = keys::decode(value)?;
        note(parent, until)
    })?;
    each(kv, keys::ARRIVALS, |key, value| {
        let Arrival { at, .. } = keys::decode(value)?;
        note(keys::ended_place(key)?.0, at)
    })
}

/// Returns the deletions below two prefixes, last names and others, in the order of their keys.
pub(in crate::kv_catalog) fn deletions(
    kv: &dyn Kv,
    [last, others]: [Vec<u8>; 2],
    after: Option<&Deleted>,
    limit: usize,
) -> Result<Vec<Deleted>> {
    let key = |kind: fn(NodeId, &Name, Timestamp, NodeId) -> Vec<u8>, gone: &Deleted, parent| {
        kind(parent, &gone.name, gone.at, gone.node)
    };
    let parent = keys::decode_id(&last[1..9])?;
    let behind_last = after.map(|gone| key(keys::deleted, gone, parent));
    let behind_others = after.map(|gone| key(keys::unlinked, gone, parent));
    let mut found = kv.scan(&last, behind_last.as_deref(), limit)?;
    found.extend(kv.scan(&others, behind_others.as_deref(), limit)?);
    found.sort_unstable_by(|(one, _), (two, _)| one[1..].cmp(&two[1..]));
    found.truncate(limit);
    let decode = |(key, value): (Vec<u8>, Vec<u8>)| {
        Ok(Deleted { had_others: key.starts_with(&others[..1]), ..keys::decode(&value)? })
    };
    let mut found = found.into_iter().map(decode).collect::<Result<Vec<_>>>()?;
    // Records below the file itself are for names that it had elsewhere.
    found.retain(|gone| gone.parent == parent);
    Ok(found)
}
