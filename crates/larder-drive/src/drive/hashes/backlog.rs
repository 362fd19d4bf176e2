//! Finds files that have no hash yet, and removes the hashes of content that no longer exists.
//!
//! New content is discovered through the change feed. A daily pass over all nodes also catches
//! files that were missed because the server was down or could not read them. The metadata of
//! photos and videos is handled in the same way.

use super::content_hasher::needs_record;
use super::{commit, stored_hash};
use crate::Clock;
use crate::drive::media::media_content;
use crate::events::changes_after;
use larder_core::{Cursor, ErrorKind, ManifestRoot, Node, NodeId, Result};
use larder_store::catalog::{OldVersion, RawTable};
use larder_store::{Catalog, CatalogChange, Op};
use std::collections::BTreeSet;
use std::time::Duration;

/// Number of nodes, changes, versions or hashes to read per step. A step takes a few milliseconds
/// at most.
const PAGE_SIZE: usize = 256;
/// Maximum size in bytes of a file that is hashed in the background (about 2 s of CPU time). Using
/// holes or repeated chunks, a manifest of a few hundred bytes can describe content that takes days
/// to hash.
const MAX_BACKGROUND_BYTES: u64 = 4 << 30;
/// Maximum number of queued files (about 300 KB of memory).
const MAX_QUEUED: usize = 10_000;
/// Interval between the starts of passes.
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of content digests that a pass tracks (1 MB of memory).
const MAX_SEEN_DIGESTS: usize = 65_536;
/// The tables whose records are derived from content, and keyed by its digest.
const DERIVED_TABLES: [RawTable; 2] = [RawTable::Hashes, RawTable::Media];

/// The files of a project whose contents have no hash yet.
#[derive(Default)]
pub(super) struct HashBacklog {
    /// Queued files by size and id. Small files go first, so a large file delays only larger files.
    queue: BTreeSet<(u64, NodeId)>,
    /// The photos and videos that the last step came across. The caller takes them before the next
    /// step.
    pub media_files: Vec<Node>,
    /// Current position in the change feed. `None` before the first pass.
    cursor: Option<Cursor>,
    pass: Option<Pass>,
    /// The time of the next pass, by the monotonic clock.
    next_pass: Duration,
    /// Start of the digest range that the next pass checks for stale hashes. See [`SeenDigests`].
    next_digest: u64,
}

impl HashBacklog {
    /// Reads new changes, then advances the current pass. Returns true if there is currently
    /// nothing more to read.
    ///
    /// # Errors
    /// Catalog errors. The next call resumes where this call failed.
    pub(super) fn step(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let Some(cursor) = &self.cursor else {
            // Take the cursor before reading any node, so that no change is missed.
            self.cursor = Some(catalog.latest_cursor()?);
            self.begin_pass(clock);
            return Ok(false);
        };
        let Some((changes, end)) = changes_after(catalog, cursor, PAGE_SIZE)? else {
            // The feed no longer reaches back to the cursor, so start over with a new pass.
            self.cursor = None;
            return Ok(false);
        };
        let is_caught_up = changes.len() < PAGE_SIZE;
        let changed: BTreeSet<NodeId> = changes.iter().filter_map(changed_node).collect();
        for node in changed {
            self.check_node(catalog, node)?;
        }
        self.cursor = Some(end);
        if !is_caught_up {
            return Ok(false);
        }
        if self.pass.is_none() && clock.monotonic() >= self.next_pass {
            self.begin_pass(clock);
        }
        self.advance_pass(catalog, clock)
    }

    /// Returns true if no files are queued.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Dequeues the smallest file. Its content may have changed since it was queued.
    pub(super) fn pop(&mut self) -> Option<NodeId> {
        self.queue.pop_first().map(|(_, node)| node)
    }

    /// Queues a file if its content has no hash.
    fn check_node(&mut self, catalog: &dyn Catalog, node: NodeId) -> Result<()> {
        match catalog.node(node) {
            // A purged or damaged node must not block the remaining nodes.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => {
                Ok(())
            }
            node => self.add(catalog, &node?),
        }
    }

    fn add(&mut self, catalog: &dyn Catalog, node: &Node) -> Result<()> {
        let Some(root) = content_with_records(node) else {
            return Ok(());
        };
        if let Some(pass) = &mut self.pass {
            pass.seen.add(root);
        }
        // A deleted file is checked again if it is restored.
        let is_visible = node.nlink > 0 && !node.draft;
        if is_visible && media_content(node).is_some() {
            self.media_files.push(node.clone());
        }
        if !is_visible || !should_hash(catalog, root)? {
            return Ok(());
        }
        self.queue.insert((root.size_bytes, node.id));
        if self.queue.len() > MAX_QUEUED {
            self.queue.pop_last();
            // Schedule another pass to pick up the dropped files.
            self.next_pass = Duration::ZERO;
        }
        Ok(())
    }

    fn begin_pass(&mut self, clock: &Clock) {
        self.pass = Some(Pass::new(self.next_digest));
        self.next_pass = clock.monotonic() + PASS_INTERVAL;
    }

    /// Advances the pass by one step. Returns true if there is currently no step to take.
    fn advance_pass(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let Some(pass) = &mut self.pass else {
            return Ok(true);
        };
        // Leave room in the queue for files from the change feed.
        if self.queue.len() > MAX_QUEUED / 2 {
            return Ok(true);
        }

        if pass.next_node.is_some() {
            let nodes = pass.read(catalog);
            let added =
                nodes.and_then(|nodes| nodes.iter().try_for_each(|node| self.add(catalog, node)));
            if added.is_err()
                && let Some(pass) = &mut self.pass
            {
                pass.has_read_errors = true;
            }
            added?;
        } else if pass.has_read_errors {
            // Content that could not be read would look unused, so no record is removed.
            self.pass = None;
        } else {
            let is_finished = pass.remove_stale_records(catalog, clock)?;
            if is_finished {
                // The next pass covers the following digests, and wraps around after the last.
                self.next_digest = pass.seen.last.wrapping_add(1);
                self.pass = None;
            }
        }
        Ok(false)
    }
}

/// Returns true if the content under `root` should be hashed in the background.
pub(super) fn should_hash(catalog: &dyn Catalog, root: &ManifestRoot) -> Result<bool> {
    Ok(needs_record(root)
        && root.size_bytes <= MAX_BACKGROUND_BYTES
        && stored_hash(catalog, root)?.is_none())
}

/// Returns the content of a node, if it can have a record in one of the [`DERIVED_TABLES`].
fn content_with_records(node: &Node) -> Option<&ManifestRoot> {
    media_content(node).or(node.manifest_root().filter(|root| needs_record(root)))
}

/// Returns the node whose content may be new as a result of `change`.
fn changed_node(change: &CatalogChange) -> Option<NodeId> {
    match change {
        CatalogChange::Linked { node, .. } | CatalogChange::Content(node) => Some(*node),
        CatalogChange::Unlinked { .. }
        | CatalogChange::Attrs(_)
        | CatalogChange::Record { .. }
        | CatalogChange::Lock(_)
        | CatalogChange::Purged => None,
    }
}

/// A pass first reads all nodes of a project and their earlier versions, and notes their content in
/// `seen`. It then removes the records of content that it has not seen.
struct Pass {
    /// The lowest node id still to be read. `None` once all nodes have been read.
    next_node: Option<NodeId>,
    /// The last version of the current node that has been read so far.
    last_version: Option<OldVersion>,
    /// True after any read failure, in which case the pass removes no hashes.
    has_read_errors: bool,
    seen: SeenDigests,
    /// The number of [`DERIVED_TABLES`] that were checked against `seen`.
    checked_tables: usize,
    /// Key of the last record in the next table that was checked against `seen`.
    last_checked_key: Option<Vec<u8>>,
}

impl Pass {
    fn new(first_digest: u64) -> Self {
        let seen = SeenDigests {
            first: first_digest,
            last: u64::MAX,
            digests: BTreeSet::new(),
        };
        Self {
            next_node: Some(NodeId::ROOT),
            last_version: None,
            has_read_errors: false,
            seen,
            checked_tables: 0,
            last_checked_key: None,
        }
    }

    /// Reads and returns a batch of nodes, and records the content of their earlier versions as
    /// seen.
    fn read(&mut self, catalog: &dyn Catalog) -> Result<Vec<Node>> {
        let mut nodes = Vec::new();
        let mut read = 0;
        while let Some(from) = self.next_node
            && read < PAGE_SIZE
        {
            self.next_node = catalog.first_node_from(from)?;
            let Some(id) = self.next_node else { break };
            // `last_version` belongs to node `from`, which may have been purged since.
            if id != from {
                self.last_version = None;
            }

            let resume_after = self.last_version.take();
            let history = catalog.node(id).and_then(|node| {
                let versions = earlier_versions(catalog, &node, resume_after.as_ref())?;
                Ok((node, versions))
            });
            match history {
                Ok((node, versions)) => {
                    for version in &versions {
                        if let Some(root) = content_with_records(&version.node) {
                            self.seen.add(root);
                        }
                    }
                    read += versions.len();
                    if versions.len() == PAGE_SIZE {
                        // The next call continues with the remaining versions of this node.
                        self.last_version = versions.last().cloned();
                        break;
                    }
                    nodes.push(node);
                }
                // The node was purged in the meantime.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::debug!(%error, node = %id, "failed to read the versions of a node");
                    self.has_read_errors = true;
                }
            }

            read += 1;
            self.next_node = Some(NodeId(id.0 + 1));
        }
        Ok(nodes)
    }

    /// Checks one page of derived records and removes those whose content was not seen. Returns
    /// true after the last page.
    fn remove_stale_records(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let table = DERIVED_TABLES[self.checked_tables];
        let page = catalog.records_page(table, self.last_checked_key.as_deref(), PAGE_SIZE)?;
        let stale = page.iter().filter(|(key, _)| !self.seen.may_contain(key));
        let ops: Vec<Op> = stale
            .map(|(key, _)| Op::SetRecord {
                table,
                key: key.clone(),
                value: None,
            })
            .collect();
        if !ops.is_empty() {
            // If the content reappears concurrently, the change feed reports it and it is hashed
            // again.
            commit(catalog, clock.now(), ops)?;
        }
        self.last_checked_key = page.last().map(|(key, _)| key.clone());
        if page.len() < PAGE_SIZE {
            self.checked_tables += 1;
            self.last_checked_key = None;
        }
        Ok(self.checked_tables == DERIVED_TABLES.len())
    }
}

/// Returns a page of the earlier versions of a node, after the version `after`.
fn earlier_versions(
    catalog: &dyn Catalog,
    node: &Node,
    after: Option<&OldVersion>,
) -> Result<Vec<OldVersion>> {
    // A file that never changed has no earlier versions.
    if node.is_file() && node.version > 1 {
        catalog.versions_page(node.id, after, PAGE_SIZE)
    } else {
        Ok(Vec::new())
    }
}

/// Digest prefixes of the content seen during a pass, within the range `first..=last`. If there are
/// too many, the range is cut off at its upper end, and the next pass covers the rest.
struct SeenDigests {
    first: u64,
    last: u64,
    digests: BTreeSet<u64>,
}

impl SeenDigests {
    fn add(&mut self, root: &ManifestRoot) {
        let digest = digest_prefix(&root.digest());
        if (self.first..=self.last).contains(&digest) {
            self.digests.insert(digest);
        }
        if self.digests.len() > MAX_SEEN_DIGESTS
            && let Some(dropped) = self.digests.pop_last()
        {
            self.last = dropped - 1;
        }
    }

    /// Returns false if the content with this digest was definitely not seen.
    fn may_contain(&self, digest: &[u8]) -> bool {
        let digest = digest_prefix(digest);
        let is_tracked = (self.first..=self.last).contains(&digest);
        !is_tracked || self.digests.contains(&digest)
    }
}

/// Returns the first eight bytes of a digest as a number.
fn digest_prefix(digest: &[u8]) -> u64 {
    digest
        .first_chunk()
        .map_or(0, |start| u64::from_be_bytes(*start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ChunkId, Manifest, Name, NodeContent, NodeKind, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::catalog::NewNode;
    use larder_store::memory::MemoryKv;
    use larder_testkit::faulty::{Faults, Faulty, StoreCall};

    fn content(size_bytes: u64) -> ManifestRoot {
        ManifestRoot {
            size_bytes,
            ..ManifestRoot::default()
        }
    }

    #[test]
    #[ignore = "slow; tests/run runs it"]
    fn large_projects_are_checked_over_several_passes() {
        let content_count = MAX_SEEN_DIGESTS as u64 * 5 / 2;
        let deleted_digest = content(content_count).digest();
        let mut passes = 0;
        let mut first = 0;
        let mut removals = 0;
        loop {
            let mut seen = Pass::new(first).seen;
            (0..content_count).for_each(|size| seen.add(&content(size)));
            assert!((0..content_count).all(|size| seen.may_contain(&content(size).digest())));
            assert!(seen.digests.len() <= MAX_SEEN_DIGESTS);
            removals += usize::from(!seen.may_contain(&deleted_digest));
            passes += 1;
            first = seen.last.wrapping_add(1);
            if first == 0 {
                break;
            }
        }
        assert_eq!((passes, removals), (3, 1));
    }

    #[test]
    fn scan_continues_past_a_damaged_node() {
        let clock = Clock::manual(Timestamp(0));
        let faults = Faults::default();
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog = Faulty::new(catalog, faults.clone());
        let mut backlog = HashBacklog::default();
        while !backlog
            .step(&catalog, &clock)
            .expect("the catalog is readable")
        {}
        let [_, intact] = ["damaged", "intact"].map(|name| {
            let mut hole = Manifest::default();
            hole.push(ChunkId::HOLE, 1);
            let node = NewNode {
                id: catalog.new_id().expect("an id is reserved"),
                kind: NodeKind::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content: NodeContent::File(
                    hole.to_root(|_, _| Ok(()))
                        .expect("the manifest root is built"),
                ),
                mtime: None,
                draft: false,
            };
            let id = node.id;
            let name = Name::new(name).expect("the name is valid");
            let ops = vec![Op::Create {
                parent: NodeId::ROOT,
                name,
                node: Box::new(node),
            }];
            commit(&catalog, clock.now(), ops).expect("the file is created");
            id
        });
        // The change feed is read first, and then the node with the lowest id.
        faults.fail(StoreCall::Read, 1, 1, ErrorKind::Corrupt);
        assert!(
            backlog
                .step(&catalog, &clock)
                .expect("the catalog is readable")
        );
        assert_eq!([backlog.pop(), backlog.pop()], [Some(intact), None]);
    }
}
