//! Filters a catalog by a device's rules.
//!
//! An excluded node has no name here. Creating, renaming or linking something to an excluded name fails, so
//! that nothing hidden is replaced or mixed with visible nodes. A folder that contains something hidden
//! cannot be deleted. Nodes can still be found by id: a file that a process has open stays open.

use super::match_cache::MatchCache;
use super::name_check::NameCheck;
use super::{DeviceRules, Placements};
use larder_core::{Error, Name, Node, NodeId, Result, Timestamp, stop};
use larder_policy::rules::FolderRules;
use larder_store::Op;
use larder_store::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview, CatalogRecords,
    Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, KnownSize, Location, OldVersion,
    Outbox, PAGE, PastChangeVisitor, RawRecord, RawTable, RecordCursor, RecordScan, RecordTable, Replace,
    Unlink, VersionedRecord,
};
use larder_store::locks::LockTable;
use parking_lot::Mutex;
use std::sync::Arc;

/// A catalog that shows only the nodes that the rules allow.
pub struct FilteredCatalog {
    inner: Arc<dyn Catalog>,
    placements: Arc<Placements>,
    /// Cached matches of one request; `None` if this lives longer than a request.
    match_cache: Option<Mutex<MatchCache>>,
}

impl FilteredCatalog {
    /// Filters `inner` by `placements`.
    pub fn new(inner: Arc<dyn Catalog>, placements: Arc<Placements>) -> Self {
        Self { inner, placements, match_cache: None }
    }

    /// Like [`FilteredCatalog::new`], for one request: caches how the rules match, as if folders did not move
    /// until it ends. A commit checks the rules again.
    pub(crate) fn for_request(inner: Arc<dyn Catalog>, placements: Arc<Placements>) -> Self {
        let match_cache = Some(Mutex::new(MatchCache::new(placements.current())));
        Self { inner, placements, match_cache }
    }

    /// Returns the rules as they apply in `parent`; `None` if they cannot hide anything there.
    fn hiding_rules(&self, parent: NodeId) -> Result<Option<Arc<FolderRules>>> {
        let device_rules = self.placements.current();
        if device_rules.rules.is_empty() {
            return Ok(None);
        }
        let within = match &self.match_cache {
            None => MatchCache::new(device_rules).at(&*self.inner, parent)?,
            Some(match_cache) => {
                let mut match_cache = match_cache.lock();
                if !Arc::ptr_eq(match_cache.device_rules(), &device_rules) {
                    *match_cache = MatchCache::new(device_rules);
                }
                match_cache.at(&*self.inner, parent)?
            }
        };
        Ok(within.may_hide().then_some(within))
    }

    /// Returns `node`, to which `name` in `parent` leads, unless the rules hide it.
    fn shown(&self, parent: NodeId, name: &Name, node: Node) -> Result<Node> {
        match self.hiding_rules(parent)? {
            Some(within) if !within.placement(name, node.kind).is_shown() => {
                Err(Error::not_found(format!("{name} does not exist")))
            }
            _ => Ok(node),
        }
    }

    fn name_check(&self, device_rules: Arc<DeviceRules>, is_applied: bool) -> NameCheck<'_> {
        NameCheck { catalog: &*self.inner, match_cache: MatchCache::new(device_rules), is_applied }
    }

    /// Lists the names that the present rules show.
    fn list_shown(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        let Some(rules) = self.hiding_rules(parent)? else { return self.inner.list(parent, after, limit) };
        let mut shown: Vec<DirEntry> = Vec::new();
        let mut after = after.cloned();
        // A short page would be taken for the last one.
        while shown.len() < limit {
            // Reads whole pages, because many entries in a row may be hidden.
            let page = self.inner.list(parent, after.as_ref(), limit.max(PAGE))?;
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            for entry in page {
                stop::check()?;
                let decision = rules.placement(&entry.name, entry.node.kind);
                shown.extend(decision.is_shown().then_some(entry));
            }
        }
        shown.truncate(limit);
        Ok(shown)
    }
}

impl Catalog for FilteredCatalog {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.shown(parent, name, self.inner.lookup(parent, name)?)
    }

    fn lookup_here(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.shown(parent, name, self.inner.lookup_here(parent, name)?)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        loop {
            let device_rules = self.placements.current();
            let shown = self.list_shown(parent, after, limit)?;
            // The rules may have changed while the listing waited for a server. Clients are not notified of
            // names that were unknown then, so the list must follow the present rules.
            if Arc::ptr_eq(&device_rules, &self.placements.current()) {
                return Ok(shown);
            }
        }
    }

    fn prepare(&self, ops: &[Op]) -> Result<()> {
        self.inner.prepare(ops)?;
        let device_rules = self.placements.current();
        if device_rules.rules.is_empty() {
            return Ok(());
        }
        // Folders are searched here, before the commit, so that no other commit has to wait.
        let mut check = self.name_check(device_rules, false);
        check.check_all(ops)?;
        ops.iter().try_for_each(|op| match op {
            Op::Unlink { parent, name, what: Unlink::Tree }
            | Op::Rename { to: (parent, name), replace: Replace::Tree, .. } => {
                check.check_tree(*parent, name)
            }
            _ => Ok(()),
        })
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        let device_rules = self.placements.current();
        if !device_rules.rules.is_empty() {
            self.name_check(device_rules, true).check_all(&commit.ops)?;
        }
        self.inner.commit(commit)
    }

    larder_store::forward_catalog!(this => this.inner; node, names, xattr, xattrs, new_id, locks, outbox);
}

impl CatalogRecords for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner; record, records_page, stored, stored_page);
}

impl CatalogHistory for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner;
        versions_page, deleted_page, deleted_as, all_deleted, author_at, next_lost_name, each_past_change,
        moved_away, arrivals
    );
}

impl CatalogFeed for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner; changes, now, stamps);
}

impl CatalogOverview for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner;
        first_xattrs_from, first_node_from, newest_ctime, was_given, counts, used_bytes, known_size
    );
}
