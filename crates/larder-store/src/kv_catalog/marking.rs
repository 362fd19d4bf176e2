//! Finds the chunks that a catalog references, for garbage collection, eviction and scrubbing.
//! Marking must never miss a live chunk, even while commits continue.

use super::hosted::{ChunkRetention, HostedMarks};
use super::pages::{PageMarker, ReferenceFinder, decode_node};
use super::{KvCatalog, is_mirror, keys, versioned_records};
use crate::catalog::OldVersion;
use crate::chunks::ChunkStore;
use crate::project_kv;
use larder_core::{
    ChunkId, ManifestRoot, Node, NodeId, OutboxStep, ProjectNumber, Result, Timestamp, existing,
};
use std::collections::{BTreeMap, HashSet};

/// The key prefixes of nodes and their versions, in the order in which content moves between them.
const CONTENT_PREFIXES: [&[u8]; 3] = [keys::NODES, keys::VERSIONS, keys::INTERIMS];

impl KvCatalog {
    /// Calls `visit` with the project and value of every key of this kind, starting with `home`. A
    /// server's index holds the keys of all projects.
    pub(super) fn for_each_in_all_projects(
        &self,
        kind: &[u8],
        mut visit: impl FnMut(ProjectNumber, &[u8]) -> Result<()>,
    ) -> Result<()> {
        for prefix in [kind.to_vec(), project_kv::projects_prefix(kind)] {
            self.for_each_pair(&prefix, |key, value| {
                visit(project_kv::key_project(key)?, value)?;
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns true if this catalog mirrors a server's project.
    pub(crate) fn is_mirror(&self) -> Result<bool> {
        is_mirror(&*self.kv)
    }

    /// Calls `mark_live` for every chunk referenced by a record, a node or an old version,
    /// including manifest pages. On a server, the catalog of `home` covers all projects.
    ///
    /// Every chunk that is referenced when marking starts is reported, even if commits continue.
    /// This works because records are scanned before nodes and nodes before versions, and content
    /// only moves in that direction. The caller must not purge history concurrently, and chunks
    /// that become referenced later must be leased.
    ///
    /// Unreadable pages that a scrub has set aside are skipped, and their number is returned. If it
    /// is not zero, unreported chunks may still be in use.
    pub fn mark(
        &self,
        chunks: &dyn ChunkStore,
        mut mark_live: impl FnMut(&ChunkId),
    ) -> Result<u64> {
        self.mark_by_project(chunks, &mut HostedMarks::default(), |_, id, _| {
            mark_live(id)
        })
    }

    /// Like [`KvCatalog::mark`], but also passes the referencing project and a flag that is false
    /// if the project might not possess the chunk. Each project reports all its chunks, including
    /// shared ones, except chunks that only host devices need to keep.
    pub(crate) fn mark_by_project(
        &self,
        chunks: &dyn ChunkStore,
        hosted: &mut HostedMarks<'_>,
        mut mark_live: impl FnMut(ProjectNumber, &ChunkId, bool),
    ) -> Result<u64> {
        // A mirror does not have the pages that it never fetched.
        let is_partial = self.is_mirror()?;
        let mut markers: BTreeMap<(ProjectNumber, ChunkRetention), PageMarker<'_>> =
            BTreeMap::new();
        let mut mark = |project, root: &ManifestRoot, retention| {
            larder_core::stop::check()?;
            let marker = markers
                .entry((project, retention))
                .or_insert_with(|| PageMarker::new(chunks, is_partial));
            marker.reports_chunks = retention != ChunkRetention::Hosted;
            let is_possessed = retention != ChunkRetention::HostedAndKept;
            marker.mark(root, &mut |id: &ChunkId| {
                mark_live(project, id, is_possessed)
            })
        };

        self.for_each_in_all_projects(keys::RECORD_ROOTS, |project, value| {
            let root = versioned_records::decode_root(value)?;
            let retention = hosted.mark_upload_referenced(project, &root)?;
            mark(project, &root, retention)
        })?;

        for kind in CONTENT_PREFIXES {
            self.for_each_in_all_projects(kind, |project, value| {
                if let Some(root) = decode_node(kind, value)?.manifest_root() {
                    let retention = hosted.mark_referenced(project, root)?;
                    mark(project, root, retention)?;
                }
                Ok(())
            })?;
        }

        // Scan the outbox last, because local content that was replaced by the server's has moved
        // there by now.
        self.for_each_unsent(|root| {
            let retention = hosted.mark_referenced(ProjectNumber::HOME, root)?;
            mark(ProjectNumber::HOME, root, retention)
        })?;

        Ok(markers.values().map(|marker| marker.unreadable_pages).sum())
    }

    /// Returns the nodes, deleted ones included, whose current or previous content uses a chunk
    /// that `is_target` accepts, each with its project. The catalog of `home` searches all projects
    /// of a server.
    ///
    /// # Errors
    /// Errors from the index. The chunks on an unreadable page are not searched, so `is_target`
    /// should accept the page itself.
    pub fn find_referencing_nodes(
        &self,
        chunks: &dyn ChunkStore,
        is_target: impl FnMut(&ChunkId) -> bool,
    ) -> Result<Vec<(ProjectNumber, NodeId)>> {
        let mut found = Vec::new();
        let mut finder = ReferenceFinder::new(chunks, is_target);
        for kind in CONTENT_PREFIXES {
            self.for_each_in_all_projects(kind, |project, value| {
                let node = decode_node(kind, value)?;
                if node
                    .manifest_root()
                    .is_some_and(|root| finder.references_target(&root.extents, root.depth))
                {
                    found.push((project, node.id));
                }
                Ok(())
            })?;
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Calls `mark_live` for the manifest pages that list a locally stored chunk. A mirror needs
    /// these pages to find its cached chunks while it is offline.
    pub fn mark_pages_of_cached_chunks(
        &self,
        chunks: &dyn ChunkStore,
        mut mark_live: impl FnMut(&ChunkId),
    ) -> Result<()> {
        let mut pages = PageMarker::skipping_missing(chunks);
        self.for_each_content(|root| pages.mark_pages_with_local_chunks(root, &mut mark_live))
    }

    /// Calls `visit` for the content of every node and earlier version, deleted ones included.
    pub fn for_each_content(
        &self,
        mut visit: impl FnMut(&ManifestRoot) -> Result<()>,
    ) -> Result<()> {
        for kind in CONTENT_PREFIXES {
            self.for_each_pair(kind, |_, value| {
                match decode_node(kind, value)?.manifest_root() {
                    Some(root) => visit(root),
                    None => Ok(()),
                }
            })?;
        }
        Ok(())
    }

    /// Calls `visit` for each version and intermediate state of `file` that was replaced at or
    /// after `since`.
    pub fn for_each_earlier_content(
        &self,
        file: NodeId,
        since: Timestamp,
        mut visit: impl FnMut(&ManifestRoot) -> Result<()>,
    ) -> Result<()> {
        for prefix in [keys::versions(file), keys::interims(file)] {
            self.for_each_pair(&prefix, |_, value| {
                let old: OldVersion = keys::decode(value)?;
                match old.node.manifest_root() {
                    Some(root) if old.ended_at >= since => visit(root),
                    _ => Ok(()),
                }
            })?;
        }
        Ok(())
    }

    /// Calls `visit` for each content that a mirror has yet to send: in records such as autosaves,
    /// in drafts, and in the outbox. Content moves in that direction, and from the outbox to the
    /// records of the trash. The scan follows it, so a concurrent commit cannot hide it.
    pub fn for_each_pending_content(
        &self,
        mut visit: impl FnMut(&ManifestRoot) -> Result<()>,
    ) -> Result<()> {
        self.for_each_pair(keys::RECORD_ROOTS, |_, value| {
            visit(&versioned_records::decode_root(value)?)
        })?;
        self.for_each_pair(keys::DRAFTS, |key, _| {
            let id = keys::decode_id(&key[keys::DRAFTS.len()..])?;
            let draft = existing(crate::Catalog::node(self, id))?;
            match draft.as_ref().and_then(Node::manifest_root) {
                Some(root) => visit(root),
                None => Ok(()),
            }
        })?;
        self.for_each_unsent(&mut visit)?;
        self.for_each_pair(keys::RECORD_ROOTS, |_, value| {
            visit(&versioned_records::decode_root(value)?)
        })
    }

    /// Returns the eight-byte id prefixes of all chunks in a mirror that may never have reached the
    /// server. These are the chunks of unsent contents, drafts, local history and the nodes in
    /// `changed`, which must include every node with unsent changes.
    pub fn unsent_chunks(
        &self,
        chunks: &dyn ChunkStore,
        changed: &HashSet<NodeId>,
    ) -> Result<HashSet<u64>> {
        let mut unsent = HashSet::new();
        self.mark_local_content(chunks, changed, &mut |id| {
            unsent.insert(id.prefix());
        })?;

        // An earlier version shares most of its chunks with the current version, which has been
        // sent. The server has those shared chunks, so remove them from the set.
        let mut edited = HashSet::new();
        for prefix in [keys::VERSIONS, keys::INTERIMS] {
            self.for_each_pair(prefix, |_, value| {
                edited.insert(keys::decode::<OldVersion>(value)?.node.id);
                Ok(())
            })?;
        }

        let mut sent = PageMarker::skipping_missing(chunks);
        for id in edited.difference(changed) {
            if let Ok(node) = crate::Catalog::node(self, *id)
                && !node.draft
                && node.nlink > 0
                && let Some(root) = node.manifest_root()
            {
                sent.mark(root, &mut |id: &ChunkId| {
                    unsent.remove(&id.prefix());
                })?;
            }
        }
        Ok(unsent)
    }

    /// Marks the chunks of records, drafts, local history, the outbox and the nodes in `changed`.
    fn mark_local_content(
        &self,
        chunks: &dyn ChunkStore,
        changed: &HashSet<NodeId>,
        mut mark_live: &mut dyn FnMut(&ChunkId),
    ) -> Result<()> {
        let mut local_pages = PageMarker::skipping_missing(chunks);
        self.for_each_pair(keys::RECORD_ROOTS, |_, value| {
            local_pages.mark(&versioned_records::decode_root(value)?, &mut mark_live)?;
            Ok(())
        })?;

        self.for_each_pair(keys::NODES, |_, value| {
            let node: Node = keys::decode(value)?;
            let Some(root) = node.manifest_root() else {
                return Ok(());
            };
            // The server may never have had a deleted node.
            if node.draft || node.nlink == 0 || changed.contains(&node.id) {
                local_pages.mark(root, &mut mark_live)?;
            }
            Ok(())
        })?;

        for prefix in [keys::VERSIONS, keys::INTERIMS] {
            self.for_each_pair(prefix, |_, value| {
                if let Some(root) = keys::decode::<OldVersion>(value)?.node.manifest_root() {
                    local_pages.mark(root, &mut mark_live)?;
                }
                Ok(())
            })?;
        }

        // Scan the outbox last, because content can move there from nodes during the scan, just as
        // it can move to the history.
        self.for_each_unsent(|root| local_pages.mark(root, &mut mark_live))
    }

    /// Calls `visit` for each content in the outbox of a device.
    fn for_each_unsent(&self, mut visit: impl FnMut(&ManifestRoot) -> Result<()>) -> Result<()> {
        self.for_each_pair(keys::OUTBOX_PREFIX, |_, value| {
            let (_, steps): (u128, Vec<OutboxStep>) = keys::decode(value)?;
            steps
                .iter()
                .filter_map(OutboxStep::manifest_root)
                .try_for_each(&mut visit)?;
            Ok(())
        })
    }
}
