//! Hides individual files from a view of a drive, for reasons that no pattern of names can express.

use larder_core::{Error, Name, Node, NodeId, Result, Timestamp, stop};
use larder_store::Op;
use larder_store::catalog::{
    Arrival, Author, Catalog, CatalogChange, CatalogFeed, CatalogHistory, CatalogOverview,
    CatalogRecords, Commit, Committed, Counts, Cursor, Deleted, DirEntry, FormerName, Location,
    OldVersion, Outbox, PastChangeVisitor, RawRecord, RawTable, RecordCursor, RecordScan,
    RecordTable, SizeEstimate, VersionedRecord,
};
use larder_store::locks::LockTable;
use std::sync::Arc;

/// Decides which files [a view](crate::Drive::hiding) leaves out.
pub trait HiddenFiles: Send + Sync {
    /// Returns false if no file in `folder` is hidden. This is asked once for each sorted page,
    /// for which other folders are read in full.
    fn may_hide_in(&self, folder: NodeId) -> Result<bool>;

    /// Returns true if `file` is hidden.
    fn hides(&self, file: &Node) -> Result<bool>;
}

/// A catalog whose lookups and listings omit hidden files. Their names stay taken.
pub(super) struct HidingCatalog {
    pub(super) inner: Arc<dyn Catalog>,
    pub(super) hidden: Arc<dyn HiddenFiles>,
}

impl HidingCatalog {
    fn hides(&self, node: &Node) -> Result<bool> {
        Ok(node.is_file() && self.hidden.hides(node)?)
    }
}

impl Catalog for HidingCatalog {
    fn lookup(&self, parent: NodeId, name: &Name) -> Result<Node> {
        let node = self.inner.lookup(parent, name)?;
        if self.hides(&node)? {
            return Err(Error::not_found(format!("{name} does not exist")));
        }
        Ok(node)
    }

    fn list(&self, parent: NodeId, after: Option<&Name>, limit: usize) -> Result<Vec<DirEntry>> {
        let mut visible = Vec::new();
        let mut after = after.cloned();
        // Fill the page, because callers treat a short page as the last one.
        while visible.len() < limit {
            stop::check()?;
            let page = self
                .inner
                .list(parent, after.as_ref(), limit - visible.len())?;
            let Some(last) = page.last() else { break };
            after = Some(last.name.clone());

            for entry in page {
                if !self.hides(&entry.node)? {
                    visible.push(entry);
                }
            }
        }
        Ok(visible)
    }

    fn prepare(&self, ops: &[Op]) -> Result<()> {
        self.inner.prepare(ops)
    }

    fn commit(&self, commit: Commit) -> Result<Committed> {
        self.inner.commit(commit)
    }

    larder_store::forward_catalog!(this => this.inner; node, names, xattr, xattrs, new_id, locks, outbox);
}

impl CatalogRecords for HidingCatalog {
    larder_store::forward_catalog!(this => this.inner; record, records_page, versioned_record, versioned_records_page);
}

impl CatalogHistory for HidingCatalog {
    larder_store::forward_catalog!(this => this.inner;
        versions_page, deleted_page, deletions_at, all_deleted, author_at, next_removed_name, for_each_past_change,
        removed_names_page, former_names, former_names_in, arrivals
    );
}

impl CatalogFeed for HidingCatalog {
    larder_store::forward_catalog!(this => this.inner; changes, latest_cursor, change_tokens);
}

impl CatalogOverview for HidingCatalog {
    larder_store::forward_catalog!(this => this.inner;
        first_xattrs_from, first_node_from, newest_ctime, was_id_assigned, counts, used_bytes, estimate_size
    );
}
