//! Finds the files of a project whose hashes are not known, and removes the hashes of contents that are gone.
//!
//! The change feed shows new contents. Besides that, a pass over all nodes once a day finds those that were
//! left out: the server was not running, or could not read them.

use super::content_hasher::needs_record;
use super::{commit, stored_hash};
use crate::Clock;
use crate::events::changes_after;
use larder_core::{Cursor, ErrorKind, Head, Node, NodeId, Result};
use larder_store::catalog::{OldVersion, RawTable};
use larder_store::{Catalog, CatalogChange, Op};
use std::collections::BTreeSet;
use std::time::Duration;

/// Nodes, changes, versions or hashes that are read in one step, which takes up to some milliseconds.
const PAGE: usize = 256;
/// The longest file that is hashed without a request, in bytes: 2 s of a core. A few hundred bytes can
/// describe a content that takes days, with holes or by naming a chunk again and again.
const UNASKED_MAX_BYTES: u64 = 4 << 30;
/// The most files that wait. They take some 300 KB.
const WAITING_MAX: usize = 10_000;
/// Interval between the starts of passes.
const PASS_PERIOD: Duration = Duration::from_secs(24 * 3600);
/// The most contents that a pass remembers. They take 1 MB.
const MET_MAX: usize = 65_536;

/// The files of a project whose contents have no hash yet.
#[derive(Default)]
pub(super) struct HashBacklog {
    /// Sizes and ids. Small files come first, so that a large one delays only larger ones.
    waiting: BTreeSet<(u64, NodeId)>,
    /// The position up to which the change feed was followed; `None` before the first pass.
    followed: Option<Cursor>,
    pass: Option<Pass>,
    /// The time of the next pass, by the monotonic clock.
    next_pass: Duration,
    /// Where the digests begin that the next pass compares.
    next_digest: u64,
}

impl HashBacklog {
    /// Follows the changes, and goes on with the pass. Returns true if there is nothing left to read for now.
    ///
    /// # Errors
    /// Errors of the catalog. Another call goes on from there.
    pub(super) fn step(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let Some(followed) = &self.followed else {
            // Before the first node, so that no change is missed.
            self.followed = Some(catalog.now()?);
            self.begin_pass(clock);
            return Ok(false);
        };
        let Some((changes, end)) = changes_after(catalog, followed, PAGE)? else {
            self.followed = None;
            return Ok(false);
        };
        let is_current = changes.len() < PAGE;
        let changed: BTreeSet<NodeId> = changes.iter().filter_map(changed_node).collect();
        changed.into_iter().try_for_each(|node| self.look_at(catalog, node))?;
        self.followed = Some(end);
        if !is_current {
            return Ok(false);
        }
        if self.pass.is_none() && clock.monotonic() >= self.next_pass {
            self.begin_pass(clock);
        }
        self.go_on(catalog, clock)
    }

    /// Returns true if no file waits.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Takes the smallest file that waits. Its content may have changed since.
    pub(super) fn take(&mut self) -> Option<NodeId> {
        self.waiting.pop_first().map(|(_, node)| node)
    }

    /// Adds a file if the hash of its content is not known.
    fn look_at(&mut self, catalog: &dyn Catalog, node: NodeId) -> Result<()> {
        match catalog.node(node) {
            // It was deleted for good since, or is damaged, which must not stop the others.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Corrupt) => Ok(()),
            node => self.add(catalog, &node?),
        }
    }

    fn add(&mut self, catalog: &dyn Catalog, node: &Node) -> Result<()> {
        let Some(head) = node.head().filter(|head| needs_record(head)) else { return Ok(()) };
        if let Some(pass) = &mut self.pass {
            pass.met.add(head);
        }
        // A deleted file is looked at again if it is restored.
        let is_visible = node.nlink > 0 && !node.draft;
        if !is_visible || !is_wanted(catalog, head)? {
            return Ok(());
        }
        self.waiting.insert((head.size_bytes, node.id));
        if self.waiting.len() > WAITING_MAX {
            self.waiting.pop_last();
            // Another pass finds those that were left out.
            self.next_pass = Duration::ZERO;
        }
        Ok(())
    }

    fn begin_pass(&mut self, clock: &Clock) {
        self.pass = Some(Pass::new(self.next_digest));
        self.next_pass = clock.monotonic() + PASS_PERIOD;
    }

    /// Makes a step of the pass. Returns true if there is none for now.
    fn go_on(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let Some(pass) = &mut self.pass else { return Ok(true) };
        // Changes need room, too.
        if self.waiting.len() > WAITING_MAX / 2 {
            return Ok(true);
        }
        if pass.next.is_some() {
            let nodes = pass.read(catalog);
            let added = nodes.and_then(|nodes| nodes.iter().try_for_each(|node| self.add(catalog, node)));
            if let Some(pass) = self.pass.as_mut().filter(|_| added.is_err()) {
                pass.is_complete = false;
            }
            added?;
        } else if !pass.is_complete {
            self.pass = None;
        } else if pass.remove_hashes(catalog, clock)? {
            self.next_digest = pass.met.last.wrapping_add(1);
            self.pass = None;
        }
        Ok(false)
    }
}

/// Returns true if a content should be hashed in the background.
pub(super) fn is_wanted(catalog: &dyn Catalog, head: &Head) -> Result<bool> {
    Ok(needs_record(head) && head.size_bytes <= UNASKED_MAX_BYTES && stored_hash(catalog, head)?.is_none())
}

/// Returns the node that may have another content after a change.
fn changed_node(change: &CatalogChange) -> Option<NodeId> {
    match change {
        CatalogChange::Named { node, .. } | CatalogChange::Content(node) => Some(*node),
        CatalogChange::Unnamed { .. }
        | CatalogChange::Attrs(_)
        | CatalogChange::Record { .. }
        | CatalogChange::Lock(_) => None,
    }
}

/// A pass over all contents of a project.
struct Pass {
    /// The next node is the first one from here on; `None` once all were read.
    next: Option<NodeId>,
    /// The last version that was read of this node.
    version: Option<OldVersion>,
    /// False if something could not be read. Then no hash is removed.
    is_complete: bool,
    met: MetContents,
    /// The key of the last hash that was compared with them.
    compared: Option<Vec<u8>>,
}

impl Pass {
    fn new(first_digest: u64) -> Self {
        let met = MetContents { first: first_digest, last: u64::MAX, digests: BTreeSet::new() };
        Self { next: Some(NodeId::ROOT), version: None, is_complete: true, met, compared: None }
    }

    /// Reads some nodes with their former contents, and returns the nodes.
    fn read(&mut self, catalog: &dyn Catalog) -> Result<Vec<Node>> {
        let mut nodes = Vec::new();
        let mut read = 0;
        while let Some(from) = self.next
            && read < PAGE
        {
            self.next = catalog.first_node_from(from)?;
            let Some(id) = self.next else { break };
            if id != from {
                self.version = None;
            }
            let before = self.version.take();
            match catalog.node(id).and_then(|node| Ok((former(catalog, &node, before.as_ref())?, node))) {
                Ok((versions, node)) => {
                    let heads = versions.iter().filter_map(|old| old.node.head());
                    heads.filter(|head| needs_record(head)).for_each(|head| self.met.add(head));
                    read += versions.len();
                    if versions.len() == PAGE {
                        self.version = versions.last().cloned();
                        break;
                    }
                    nodes.push(node);
                }
                // It was deleted for good since.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::debug!(%error, node = %id, "contents of a node not found");
                    self.is_complete = false;
                }
            }
            read += 1;
            self.next = Some(NodeId(id.0 + 1));
        }
        Ok(nodes)
    }

    /// Removes some of the hashes whose contents were not met. Returns true after the last one.
    fn remove_hashes(&mut self, catalog: &dyn Catalog, clock: &Clock) -> Result<bool> {
        let page = catalog.records_page(RawTable::Hashes, self.compared.as_deref(), PAGE)?;
        let gone = page.iter().filter(|(key, _)| !self.met.may_have(key));
        let table = RawTable::Hashes;
        let ops: Vec<Op> =
            gone.map(|(key, _)| Op::SetRecord { table, key: key.clone(), value: None }).collect();
        if !ops.is_empty() {
            // If one of the contents comes back at this moment, the change feed shows it, and it is hashed
            // again.
            commit(catalog, clock.now(), ops)?;
        }
        self.compared = page.last().map(|(key, _)| key.clone());
        Ok(page.len() < PAGE)
    }
}

/// Returns a page of the earlier versions of a node, after the version `after`.
fn former(catalog: &dyn Catalog, node: &Node, after: Option<&OldVersion>) -> Result<Vec<OldVersion>> {
    // A file that never changed has no earlier versions.
    if node.is_file() && node.version > 1 {
        catalog.versions_page(node.id, after, PAGE)
    } else {
        Ok(Vec::new())
    }
}

/// The contents that a pass has met, by the first bytes of their digests. If there are too many, it remembers
/// only the lower ones, and the next pass begins with the others.
struct MetContents {
    first: u64,
    last: u64,
    digests: BTreeSet<u64>,
}

impl MetContents {
    fn add(&mut self, head: &Head) {
        let digest = start_of(&head.digest());
        if (self.first..=self.last).contains(&digest) {
            self.digests.insert(digest);
        }
        if self.digests.len() > MET_MAX
            && let Some(left_out) = self.digests.pop_last()
        {
            self.last = left_out - 1;
        }
    }

    /// Returns false if the content with this digest was certainly not met.
    fn may_have(&self, digest: &[u8]) -> bool {
        let digest = start_of(digest);
        !(self.first..=self.last).contains(&digest) || self.digests.contains(&digest)
    }
}

/// Returns the first eight bytes of a digest as a number.
fn start_of(digest: &[u8]) -> u64 {
    digest.first_chunk().map_or(0, |start| u64::from_be_bytes(*start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ChunkId, Manifest, Name, NodeContent, NodeKind, Timestamp};
    use larder_store::KvCatalog;
    use larder_store::catalog::NewNode;
    use larder_store::faulty::{Faults, Faulty, StoreCall};
    use larder_store::memory::MemoryKv;

    fn content(size_bytes: u64) -> Head {
        Head { size_bytes, ..Head::default() }
    }

    #[test]
    fn too_many_contents_are_compared_in_several_passes() {
        let all = MET_MAX as u64 * 5 / 2;
        let gone = content(all).digest();
        let mut passes = 0;
        let mut first = 0;
        let mut removals = 0;
        loop {
            let mut met = Pass::new(first).met;
            (0..all).for_each(|size| met.add(&content(size)));
            assert!((0..all).all(|size| met.may_have(&content(size).digest())));
            assert!(met.digests.len() <= MET_MAX);
            removals += usize::from(!met.may_have(&gone));
            passes += 1;
            first = met.last.wrapping_add(1);
            if first == 0 {
                break;
            }
        }
        assert_eq!((passes, removals), (3, 1));
    }

    #[test]
    fn a_damaged_node_does_not_stop_the_search_for_others() {
        let clock = Clock::manual(Timestamp(0));
        let faults = Faults::default();
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog = Faulty::new(catalog, faults.clone());
        let mut backlog = HashBacklog::default();
        while !backlog.step(&catalog, &clock).expect("the catalog is readable") {}
        let [_, intact] = ["damaged", "intact"].map(|name| {
            let mut hole = Manifest::default();
            hole.push(ChunkId::HOLE, 1);
            let node = NewNode {
                id: catalog.new_id().expect("an id is reserved"),
                kind: NodeKind::File,
                mode: 0o644,
                uid: 0,
                gid: 0,
                content: NodeContent::File(hole.to_head(|_, _| Ok(())).expect("the head is built")),
                mtime: None,
                draft: false,
            };
            let id = node.id;
            let name = Name::new(name).expect("the name is valid");
            let ops = vec![Op::Create { parent: NodeId::ROOT, name, node: Box::new(node) }];
            commit(&catalog, clock.now(), ops).expect("the file is created");
            id
        });
        // The change feed is read first, and then the node with the lowest id.
        faults.fail(StoreCall::Read, 1, 1, ErrorKind::Corrupt);
        assert!(backlog.step(&catalog, &clock).expect("the catalog is readable"));
        assert_eq!([backlog.take(), backlog.take()], [Some(intact), None]);
    }
}
