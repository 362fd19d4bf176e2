//! A read-only catalog that shows a project as it was at one time.
//!
//! Nodes keep their ids, so inode numbers are stable and hard links stay linked. Attributes have no
//! history of their own: a file has the mode, owner and mtime that it had last with the content of
//! that time, and folders and extended attributes are as they are now.

use crate::drive::holds::HistoryHold;
use crate::removed_names::RemovedNames;
use crate::{Drive, History, is_in_tree};
use larder_core::{Error, ErrorKind, Location, Name, Node, NodeId, Result, Timestamp, stop};
use larder_store::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview,
    CatalogRecords, Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, OldVersion,
    PAGE_SIZE, RawRecord, RawTable, RecordCursor, RecordScan, RecordTable, SizeEstimate,
    VersionedRecord,
};
use larder_store::locks::LockTable;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The links of a file that has or had more names than this are counted only once. Otherwise,
/// listing them would take quadratic time.
const MAX_UNCACHED_NAMES: usize = 4;
/// Maximum number of files whose link count is cached. A full cache is cleared.
const MAX_CACHED_FILES: usize = 4096;

/// The catalog of a project as of a past time.
pub(super) struct PastCatalog {
    present: Arc<Drive>,
    hold: Arc<HistoryHold>,
    removed_names: Arc<RemovedNames>,
    /// The first name and the link count of files with many names.
    link_counts: Mutex<HashMap<NodeId, (Location, u32)>>,
    /// Always empty, because locks apply to the present.
    locks: LockTable,
}

impl PastCatalog {
    pub(super) fn new(
        present: Arc<Drive>,
        hold: Arc<HistoryHold>,
        removed_names: Arc<RemovedNames>,
    ) -> Self {
        Self {
            present,
            hold,
            removed_names,
            link_counts: Mutex::default(),
            locks: LockTable::default(),
        }
    }

    fn history(&self) -> History<'_> {
        History {
            complete_since: Some(self.hold.time),
            ..self.present.history()
        }
    }

    /// Returns `result`, unless a purge may have removed part of the history while it was being
    /// read.
    fn if_complete<T>(&self, result: Result<T>) -> Result<T> {
        let holds = self.present.retention().holds();
        holds.check_complete(self.hold.time)?;
        result
    }

    /// Returns the state of node `id`, if it had the name `at`.
    fn state_at(&self, id: NodeId, at: &Location) -> Result<Option<Node>> {
        let state = self.history().state_at(at.0, &at.1, self.hold.time)?;
        Ok(state.map(|state| state.node).filter(|node| node.id == id))
    }

    /// Returns all names that a node may have had: its present names, and those that it has lost.
    fn candidate_names(&self, id: NodeId) -> Result<BTreeSet<Location>> {
        // Read the present names first. A name that is removed meanwhile is then in both lists, not
        // in none.
        let mut names = BTreeSet::from_iter(self.present.catalog().names(id)?);
        names.extend(self.removed_names.of(id)?);
        Ok(names)
    }

    /// Returns the `candidates` that were names of node `id`.
    fn actual_names(&self, id: NodeId, candidates: BTreeSet<Location>) -> Result<Vec<Location>> {
        let has_several = candidates.len() > 1;
        let mut names = Vec::new();
        for at in candidates {
            stop::check()?;
            let Some(node) = self.state_at(id, &at)? else {
                continue;
            };
            // A file keeps its hard links in deleted folders, but they do not count.
            if node.is_folder() || !has_several || is_in_tree(self, at.0)? {
                names.push(at);
            }
        }
        Ok(names)
    }

    /// Returns the first name of a node and its link count, or `None` if it had no name. `known` is
    /// a name that the node is known to have had.
    fn links(&self, id: NodeId, known: Option<&Location>) -> Result<Option<(Location, u32)>> {
        if let Some(links) = self.link_counts.lock().get(&id) {
            return Ok(Some(links.clone()));
        }

        let mut candidates = self.candidate_names(id)?;
        if let Some(known) = known {
            candidates.insert(known.clone());
            if candidates.len() == 1 {
                return Ok(Some((known.clone(), 1)));
            }
        }

        let should_cache = candidates.len() > MAX_UNCACHED_NAMES;
        let names = self.actual_names(id, candidates)?;
        let Some(first) = names.first().or(known) else {
            return Ok(None);
        };
        let links = (first.clone(), names.len().max(1) as u32);

        if should_cache {
            let mut link_counts = self.link_counts.lock();
            if link_counts.len() >= MAX_CACHED_FILES {
                link_counts.clear();
            }
            link_counts.insert(id, links.clone());
        }
        Ok(Some(links))
    }

    /// Sets the name and link count of a state that was found under the name `at`. The recorded
    /// values are those from when the state ended, by which time the node may have had no name.
    fn with_links(&self, node: Node, at: Location) -> Result<Node> {
        let links = if node.is_folder() {
            None
        } else {
            self.links(node.id, Some(&at))?
        };
        let ((parent, name), nlink) = links.unwrap_or((at, 1));
        Ok(self.with_past_times(Node {
            parent,
            name: Some(name),
            nlink,
            ..node
        }))
    }

    /// Caps the ctime, and a folder's mtime, at the time of the view, to hide later changes.
    fn with_past_times(&self, node: Node) -> Node {
        let mtime = if node.is_folder() {
            node.mtime.min(self.hold.time)
        } else {
            node.mtime
        };
        Node {
            mtime,
            ctime: node.ctime.min(self.hold.time),
            ..node
        }
    }

    fn find_node(&self, id: NodeId) -> Result<Node> {
        if id == NodeId::ROOT {
            // All folders have a link count of 1, which tools such as find(1) understand as "not
            // counted".
            return Ok(self.with_past_times(Node {
                nlink: 1,
                ..self.present.node(id)?
            }));
        }
        let not_found = || Error::not_found(format!("node {id} did not exist at that time"));
        let (at, nlink) = self.links(id, None)?.ok_or_else(not_found)?;
        let node = self.state_at(id, &at)?.ok_or_else(not_found)?;
        Ok(self.with_past_times(Node {
            parent: at.0,
            name: Some(at.1),
            nlink,
            ..node
        }))
    }

    fn find_entry(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.check_folder(parent)?;
        let state = self.history().state_at(parent, name, self.hold.time)?;
        let state =
            state.ok_or_else(|| Error::not_found(format!("{name} did not exist at that time")))?;
        self.with_links(state.node, (parent, name.clone()))
    }

    fn find_entries(
        &self,
        parent: NodeId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Vec<DirEntry>> {
        self.check_folder(parent)?;

        let mut entries = Vec::new();
        let mut after = after.cloned();
        // Fill the page, because callers treat a short page as the last one.
        while entries.len() < limit {
            let page = self.history().list_at(
                parent,
                self.hold.time,
                after.as_ref(),
                limit.min(PAGE_SIZE),
            )?;
            for DirEntry { name, node } in page.entries.into_iter().take(limit - entries.len()) {
                entries.push(DirEntry {
                    node: self.with_links(node, (parent, name.clone()))?,
                    name,
                });
            }

            if page.next.is_none() {
                break;
            }
            after = page.next;
        }
        Ok(entries)
    }

    fn check_folder(&self, id: NodeId) -> Result<()> {
        if self.present.catalog().node(id)?.is_folder() {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::NotADirectory,
            format!("node {id} is not a folder"),
        ))
    }
}

impl Catalog for PastCatalog {
    fn node(&self, id: NodeId) -> Result<Node> {
        self.if_complete(self.find_node(id))
    }

    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        self.if_complete(self.find_entry(parent, name))
    }

    fn names(&self, id: NodeId) -> Result<Vec<Location>> {
        self.if_complete(
            self.candidate_names(id)
                .and_then(|names| self.actual_names(id, names)),
        )
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        self.if_complete(self.find_entries(parent, after, limit))
    }

    fn new_id(&self) -> Result<NodeId> {
        Err(read_only_error())
    }

    fn prepare(&self, _: &[larder_store::Op]) -> Result<()> {
        Err(read_only_error())
    }

    fn commit(&self, _: Commit) -> Result<Committed> {
        Err(read_only_error())
    }

    fn locks(&self) -> &LockTable {
        &self.locks
    }

    larder_store::forward_catalog!(this => this.present.catalog(); xattr, xattrs);
}

/// Records, such as the rules of devices, are those of the present.
impl CatalogRecords for PastCatalog {
    larder_store::forward_catalog!(this => this.present.catalog();
        record, records_page, versioned_record, versioned_records_page
    );
}

impl CatalogHistory for PastCatalog {
    fn versions_page(
        &self,
        _: NodeId,
        _: Option<&OldVersion>,
        _: usize,
    ) -> Result<Vec<OldVersion>> {
        Ok(Vec::new())
    }

    fn deleted_page(&self, _: NodeId, _: Option<&Deleted>, _: usize) -> Result<Vec<Deleted>> {
        Err(present_only_error())
    }

    fn deletions_at(&self, _: &Location, _: Option<&Deleted>, _: usize) -> Result<Vec<Deleted>> {
        Err(present_only_error())
    }

    fn all_deleted(&self, _: Option<&Deleted>, _: usize) -> Result<Vec<Deleted>> {
        Err(present_only_error())
    }

    fn next_removed_name(&self, _: NodeId, _: Option<&Name>) -> Result<Option<Name>> {
        Err(present_only_error())
    }

    fn former_names_in(&self, _: NodeId, _: usize) -> Result<Vec<FormerName>> {
        Ok(Vec::new())
    }

    fn former_names(
        &self,
        _: &Location,
        _: Option<&FormerName>,
        _: usize,
    ) -> Result<Vec<FormerName>> {
        Err(present_only_error())
    }

    fn arrivals(&self, _: &Location, _: Option<&Arrival>, _: usize) -> Result<Vec<Arrival>> {
        Err(present_only_error())
    }

    larder_store::forward_catalog!(this => this.present.catalog(); author_at);
}

/// The feed is always empty. It uses the project's cursors, so that devices notice a restore from a
/// backup.
impl CatalogFeed for PastCatalog {
    fn changes(&self, _: &Cursor, _: usize) -> Result<(Vec<CatalogChange>, Cursor)> {
        Ok((Vec::new(), self.latest_cursor()?))
    }

    fn change_tokens(&self, folders: &[NodeId], _: Timestamp) -> Result<Vec<u64>> {
        Ok(vec![self.hold.time.0.cast_unsigned(); folders.len()])
    }

    larder_store::forward_catalog!(this => this.present.catalog(); latest_cursor);
}

impl CatalogOverview for PastCatalog {
    fn all_names(&self, _: Option<&Location>, _: usize) -> Result<Vec<Location>> {
        Err(present_only_error())
    }

    fn first_node_from(&self, _: NodeId) -> Result<Option<NodeId>> {
        Err(present_only_error())
    }

    larder_store::forward_catalog!(this => this.present.catalog();
        first_xattrs_from, newest_ctime, counts, used_bytes, estimate_size
    );
}

fn read_only_error() -> Error {
    Error::new(ErrorKind::ReadOnly, "the past is read-only")
}

fn present_only_error() -> Error {
    Error::unsupported("this is not available in a view of the past")
        .with_hint("use the project's name without a time")
}
