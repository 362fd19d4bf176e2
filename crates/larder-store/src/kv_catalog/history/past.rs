//! What a folder had in the past, and when something changed.

use crate::catalog::{Arrival, Deleted, FormerName, OldVersion, PastChangeVisitor, paged};
use crate::kv::KeyValue;
use crate::kv_catalog::{KvCatalog, PAGE, keys};
use larder_core::{Name, Node, NodeId, Result, Timestamp, stop};

impl KvCatalog {
    /// Calls `visit` for every pair with `prefix` until it returns false.
    pub(in crate::kv_catalog) fn each(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<bool>,
    ) -> Result<()> {
        for pair in
            paged(|last: Option<&KeyValue>| self.kv.scan(prefix, last.map(|(key, _)| key.as_slice()), PAGE))
        {
            let (key, value) = pair?;
            if !visit(&key, &value)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the first name after `after` that a node has lost in a folder.
    pub(in crate::kv_catalog) fn lost_name_after(
        &self,
        folder: NodeId,
        after: Option<&Name>,
    ) -> Result<Option<Name>> {
        let mut next: Option<Name> = None;
        for kind in [keys::DELETED, keys::UNLINKED, keys::FORMER_NAMES] {
            let after = after.map(|name| keys::behind_name(kind, folder, name));
            let found = self.kv.keys(&keys::ended_in(kind, folder), after.as_deref(), 1)?;
            if let Some(key) = found.first() {
                let (_, name) = keys::ended_place(key)?;
                next = Some(next.map_or(name.clone(), |next| next.min(name)));
            }
        }
        Ok(next)
    }

    /// Calls `visit` for each change since `since` that the history has.
    pub(in crate::kv_catalog) fn visit_past(
        &self,
        since: Timestamp,
        visit: &mut PastChangeVisitor<'_>,
    ) -> Result<()> {
        let mut note = |folder, at| {
            stop::check()?;
            if at >= since { visit(folder, at).map(|()| true) } else { Ok(true) }
        };
        self.each(keys::NODES, |_, value| {
            let Node { parent, btime, draft, .. } = keys::decode(value)?;
            if draft { Ok(true) } else { note(parent, btime) }
        })?;
        self.each(keys::VERSIONS, |_, value| {
            let OldVersion { node, until } = keys::decode(value)?;
            note(node.parent, until)
        })?;
        for kind in [keys::DELETED, keys::UNLINKED] {
            self.each(kind, |key, value| {
                let Deleted { parent, at, .. } = keys::decode(value)?;
                // A copy is below the file itself.
                if keys::ended_place(key)?.0 == parent { note(parent, at) } else { Ok(true) }
            })?;
        }
        self.each(keys::FORMER_NAMES, |_, value| {
            let FormerName { parent, until, .. } = keys::decode(value)?;
            note(parent, until)
        })?;
        self.each(keys::ARRIVALS, |key, value| {
            let Arrival { at, .. } = keys::decode(value)?;
            note(keys::ended_place(key)?.0, at)
        })
    }
}
