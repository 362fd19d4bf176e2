//! Filters a catalog by a device's selective sync rules.
//!
//! Excluded nodes do not appear in lookups or listings. Creating, renaming or linking to an
//! excluded name fails, so hidden nodes are never replaced or mixed with visible nodes. A folder
//! is never deleted together with hidden contents. Lookup by id still works, so files
//! that are already open remain usable.

use super::folder_move::FolderMove;
use super::match_cache::MatchCache;
use super::name_check::{NameCheck, Phase};
use super::removed_folders::marked;
use super::{DeviceRules, Placements};
use larder_core::{Error, Name, Node, NodeId, Result, Timestamp, stop};
use larder_policy::selective_sync::FolderRules;
use larder_store::Op;
use larder_store::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview,
    CatalogRecords, Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, Location,
    OldVersion, Outbox, PAGE_SIZE, PastChangeVisitor, RawRecord, RawTable, RecordCursor,
    RecordScan, RecordTable, Replace, SizeEstimate, Unlink, VersionedRecord,
};
use larder_store::locks::LockTable;
use parking_lot::Mutex;
use std::sync::Arc;

/// A catalog that shows only the nodes that the rules allow.
pub struct FilteredCatalog {
    inner: Arc<dyn Catalog>,
    placements: Arc<Placements>,
    /// Per-request cache of rule matches. `None` if this catalog outlives a single request.
    match_cache: Option<Mutex<MatchCache>>,
}

impl FilteredCatalog {
    /// Filters `inner` by `placements`.
    pub fn new(inner: Arc<dyn Catalog>, placements: Arc<Placements>) -> Self {
        Self {
            inner,
            placements,
            match_cache: None,
        }
    }

    /// Like [`FilteredCatalog::new`], but scoped to one request. Rule matches are cached on the
    /// assumption that folders do not move during the request. Commits recheck the rules.
    pub(crate) fn for_request(inner: Arc<dyn Catalog>, placements: Arc<Placements>) -> Self {
        let match_cache = Some(Mutex::new(MatchCache::new(placements.current())));
        Self {
            inner,
            placements,
            match_cache,
        }
    }

    /// Returns the rules as they apply in `parent`; `None` if they cannot hide anything there.
    fn hiding_rules(&self, parent: NodeId) -> Result<Option<Arc<FolderRules>>> {
        let device_rules = self.placements.current();
        if device_rules.rules.is_empty() {
            return Ok(None);
        }
        let folder_rules = match &self.match_cache {
            None => MatchCache::new(device_rules).rules_in(&*self.inner, parent)?,
            Some(match_cache) => {
                let mut match_cache = match_cache.lock();
                if !Arc::ptr_eq(match_cache.device_rules(), &device_rules) {
                    *match_cache = MatchCache::new(device_rules);
                }
                match_cache.rules_in(&*self.inner, parent)?
            }
        };
        Ok(folder_rules.may_hide().then_some(folder_rules))
    }

    /// Returns true unless this catalog serves a single request, for which no device keeps marks.
    fn supports_removed_folders(&self) -> bool {
        self.match_cache.is_none()
    }

    /// Returns true if `node` is neither excluded by the `rules` of `parent`, nor a removed folder.
    fn is_shown(
        &self,
        rules: &FolderRules,
        parent: NodeId,
        name: &Name,
        node: &Node,
    ) -> Result<bool> {
        let is_removed = node.is_folder()
            && self.supports_removed_folders()
            && marked(&*self.inner, parent, name)? == Some(node.id);
        Ok(!is_removed && rules.placement(name, node.kind).is_shown())
    }

    fn plan_folder_move(&self, ops: &[Op], phase: Phase) -> Result<Option<FolderMove<'_>>> {
        if !self.supports_removed_folders() {
            return Ok(None);
        }
        FolderMove::plan(self.name_check(self.placements.current(), phase), ops)
    }

    /// Returns `node`, the target of `name` in `parent`, unless the rules hide it.
    fn require_visible(&self, parent: NodeId, name: &Name, node: Node) -> Result<Node> {
        match self.hiding_rules(parent)? {
            Some(folder_rules) if !self.is_shown(&folder_rules, parent, name, &node)? => {
                Err(Error::not_found(format!("{name} does not exist")))
            }
            _ => Ok(node),
        }
    }

    fn name_check(&self, device_rules: Arc<DeviceRules>, phase: Phase) -> NameCheck<'_> {
        NameCheck {
            catalog: &*self.inner,
            match_cache: MatchCache::new(device_rules),
            phase,
        }
    }

    /// Lists the entries that are visible under the current rules. `list` returns a page of all
    /// entries.
    fn list_visible(
        &self,
        parent: NodeId,
        after: Option<&Name>,
        limit: usize,
        list: impl Fn(Option<&Name>, usize) -> Result<Vec<DirEntry>>,
    ) -> Result<Vec<DirEntry>> {
        let Some(rules) = self.hiding_rules(parent)? else {
            return list(after, limit);
        };

        let mut visible: Vec<DirEntry> = Vec::new();
        let mut after = after.cloned();
        // Fill the page, because callers treat a short page as the last one.
        while visible.len() < limit {
            // Read whole pages, because many entries in a row may be hidden.
            let page = list(after.as_ref(), limit.max(PAGE_SIZE))?;
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());
            for entry in page {
                stop::check()?;
                if self.is_shown(&rules, parent, &entry.name, &entry.node)? {
                    visible.push(entry);
                }
            }
        }

        visible.truncate(limit);
        Ok(visible)
    }
}

impl Catalog for FilteredCatalog {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.require_visible(parent, name, self.inner.lookup(parent, name)?)
    }

    fn lookup_local(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.require_visible(parent, name, self.inner.lookup_local(parent, name)?)
    }

    fn list_local(
        &self,
        parent: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        self.list_visible(parent, after, limit, |after, limit| {
            self.inner.list_local(parent, after, limit)
        })
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        loop {
            let device_rules = self.placements.current();
            let visible = self.list_visible(parent, after, limit, |after, limit| {
                self.inner.list(parent, after, limit)
            })?;
            // The rules may have changed while the listing was waiting for the server. A rule
            // change only notifies clients about names that the device already knew, so it may have
            // missed the names listed here. List again unless the rules are still the same.
            if Arc::ptr_eq(&device_rules, &self.placements.current()) {
                return Ok(visible);
            }
        }
    }

    fn prepare(&self, ops: &[Op]) -> Result<()> {
        self.inner.prepare(ops)?;
        let device_rules = self.placements.current();
        if device_rules.rules.is_empty() {
            return Ok(());
        }
        // Scan folders before the commit, so that the scan does not block other commits.
        let mut check = self.name_check(device_rules, Phase::Prepare);
        check.check_all(ops)?;

        // Planning loads the folders that the commit will need.
        let is_folder_move = self.plan_folder_move(ops, Phase::Prepare)?.is_some();
        let ops = if is_folder_move { &ops[1..] } else { ops };
        ops.iter().try_for_each(|op| match op {
            Op::Unlink {
                parent,
                name,
                mode: Unlink::Tree,
            }
            | Op::Rename {
                to: (parent, name),
                replace: Replace::Tree,
                ..
            } => check.check_tree(*parent, name),
            _ => Ok(()),
        })
    }

    fn commit(&self, mut commit: Commit) -> Result<Committed> {
        let device_rules = self.placements.current();
        if !device_rules.rules.is_empty() {
            self.name_check(device_rules, Phase::Apply)
                .check_all(&commit.ops)?;
            if let Some(plan) = self.plan_folder_move(&commit.ops, Phase::Apply)? {
                plan.apply_to(&mut commit);
            }
        }
        self.inner.commit(commit)
    }

    larder_store::forward_catalog!(this => this.inner; node, names, xattr, xattrs, new_id, locks, outbox);
}

impl CatalogRecords for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner; record, records_page, versioned_record, versioned_records_page);
}

impl CatalogHistory for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner;
        versions_page, deleted_page, deletions_at, all_deleted, author_at, next_removed_name, for_each_past_change,
        removed_names_page, former_names, former_names_in, arrivals
    );
}

impl CatalogFeed for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner; changes, latest_cursor, change_tokens);
}

impl CatalogOverview for FilteredCatalog {
    larder_store::forward_catalog!(this => this.inner;
        first_xattrs_from, first_node_from, newest_ctime, was_id_assigned, counts, used_bytes, estimate_size
    );
}
