//! An in-memory index of the names that nodes have lost. The history is keyed by name, but a view of the past
//! must also find a node's names from its id. The index is built on first use and then updated from the
//! change feed, so it adds no cost to commits.

use crate::events::changes_after;
use larder_core::{Cursor, Error, Location, NodeId, Result, Timestamp, stop};
use larder_store::catalog::{PAGE_SIZE, PastChangeKind};
use larder_store::{Catalog, CatalogChange};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// Maximum number of names in the index of one project (about 200 MB).
const MAX_NAMES: usize = 2_000_000;
/// Maximum number of change feed pages to replay before falling back to a full scan.
const MAX_CHANGE_PAGES: usize = 256;

/// The names that the nodes of a project have lost by a move or a deletion.
#[derive(Default)]
pub(super) struct RemovedNames(Mutex<Option<NameIndex>>);

struct NameIndex {
    /// The index has all names that were removed since this time.
    since: Timestamp,
    /// The position in the change feed that the index reflects.
    cursor: Cursor,
    /// Each name with its node. The name is optional only so that `None` can start a range.
    names: BTreeSet<(NodeId, Option<Location>)>,
}

impl RemovedNames {
    /// Returns at least the names that `node` has lost since `since`.
    ///
    /// # Errors
    /// `Unsupported` if the project has lost more than [`MAX_NAMES`] names since then; catalog errors.
    pub(super) fn of(&self, catalog: &dyn Catalog, node: NodeId, since: Timestamp) -> Result<Vec<Location>> {
        let mut guard = self.0.lock();
        let is_current = match &mut *guard {
            Some(index) if index.since <= since => index.update(catalog)?,
            _ => false,
        };
        if !is_current {
            *guard = None;
            *guard = Some(NameIndex::scan(catalog, since)?);
        }
        let names = guard.iter().flat_map(|index| index.names.range((node, None)..));
        Ok(names.take_while(|(id, _)| *id == node).filter_map(|(_, name)| name.clone()).collect())
    }
}

impl NameIndex {
    fn scan(catalog: &dyn Catalog, since: Timestamp) -> Result<Self> {
        // Take the cursor first, so that no change is missed.
        let cursor = catalog.latest_cursor()?;
        let mut names = BTreeSet::new();
        catalog.for_each_past_change(since, &mut |change| {
            if let PastChangeKind::Unlinked(name) = change.kind {
                names.insert((change.node, Some((change.folder, name))));
            }
            if names.len() > MAX_NAMES {
                let message =
                    format!("more than {MAX_NAMES} files have been moved or deleted since that time");
                return Err(Error::unsupported(message).with_hint("use `larder restore --at` instead"));
            }
            Ok(())
        })?;
        Ok(Self { since, cursor, names })
    }

    /// Applies the changes since the last call. Returns false if the history has to be scanned again.
    fn update(&mut self, catalog: &dyn Catalog) -> Result<bool> {
        for _ in 0..MAX_CHANGE_PAGES {
            stop::check()?;
            let Some((changes, end)) = changes_after(catalog, &self.cursor, PAGE_SIZE)? else { break };
            let is_end = changes.len() < PAGE_SIZE;
            for change in changes {
                if let CatalogChange::Unlinked { parent, name, node } = change {
                    self.names.insert((node, Some((parent, name))));
                }
            }
            self.cursor = end;
            if is_end {
                return Ok(self.names.len() <= MAX_NAMES);
            }
        }
        Ok(false)
    }
}
