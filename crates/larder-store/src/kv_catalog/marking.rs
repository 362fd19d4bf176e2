//! Finds the chunks that a catalog refers to, for garbage collection, eviction and scrub. It must never miss
//! one that is in use, also while commits continue.

use super::held::{ChunkRetention, HeldMarks};
use super::pages::{Pages, ReferenceFinder, node_in};
use super::{KvCatalog, is_mirror, keys, versioned_records};
use crate::catalog::OldVersion;
use crate::chunks::ChunkStore;
use crate::project_kv;
use larder_core::{ChunkId, Head, Node, NodeId, OutboxStep, ProjectNumber, Result};
use std::collections::{BTreeMap, HashSet};

/// The kinds of keys of nodes and their versions, in the order in which content moves.
const CONTENTS: [&[u8]; 3] = [keys::NODES, keys::VERSIONS, keys::INTERIMS];

impl KvCatalog {
    /// Calls `visit` for the value of every key of this kind, those of `home` first, with its project. An
    /// index of a server has the keys of all projects.
    fn each_in_all(
        &self,
        kind: &[u8],
        mut visit: impl FnMut(ProjectNumber, &[u8]) -> Result<()>,
    ) -> Result<()> {
        for prefix in [kind.to_vec(), project_kv::in_projects(kind)] {
            self.each(&prefix, |key, value| {
                visit(project_kv::project_of(key)?, value)?;
                Ok(true)
            })?;
        }
        Ok(())
    }

    /// Calls `live` for every chunk that a record, a node or an old version refers to, manifest pages
    /// included. Returns the number of pages that could not be read. The catalog of `home` does this for all
    /// projects of a server.
    ///
    /// Every chunk that a catalog refers to when this begins is reported, even if commits continue: records
    /// are read before nodes, and nodes before versions. Content moves in this direction only. The caller
    /// must not purge history meanwhile, and chunks that are referenced later must be leased. Pages that
    /// scrub set aside and that cannot be read are skipped and counted. If there are any, chunks that were
    /// not reported may still be in use.
    pub fn mark(&self, chunks: &dyn ChunkStore, mut live: impl FnMut(&ChunkId)) -> Result<u64> {
        self.mark_by_project(chunks, &mut HeldMarks::default(), |_, id, _| live(id))
    }

    /// Does the same as [`KvCatalog::mark`], and passes the project that refers to the chunk, and false if
    /// the project may not possess it. Each project reports all of its chunks, also those that it shares with
    /// others, but not those that only devices have to keep.
    pub(crate) fn mark_by_project(
        &self,
        chunks: &dyn ChunkStore,
        held: &mut HeldMarks<'_>,
        mut live: impl FnMut(ProjectNumber, &ChunkId, bool),
    ) -> Result<u64> {
        // A mirror does not have the pages that it never fetched.
        let is_partial = is_mirror(&*self.kv)?;
        let mut pages: BTreeMap<(ProjectNumber, ChunkRetention), Pages<'_>> = BTreeMap::new();
        let mut mark = |project, head: &Head, retention| {
            larder_core::stop::check()?;
            let pages = pages.entry((project, retention)).or_insert_with(|| Pages::new(chunks, is_partial));
            pages.lists_chunks = retention != ChunkRetention::Held;
            pages.mark(head, &mut |id: &ChunkId| live(project, id, retention != ChunkRetention::HeldAndKept))
        };
        self.each_in_all(keys::HEADS, |project, value| {
            let head = versioned_records::decode_head(value)?;
            mark(project, &head, held.meet_upload(project, &head)?)
        })?;
        for kind in CONTENTS {
            self.each_in_all(kind, |project, value| match node_in(kind, value)?.head() {
                Some(head) => mark(project, head, held.mark_referenced(project, head)?),
                None => Ok(()),
            })?;
        }
        // Last: content that the server's content replaced here is in the outbox by then.
        self.each_unsent(|head| {
            mark(ProjectNumber::HOME, head, held.mark_referenced(ProjectNumber::HOME, head)?)
        })?;
        Ok(pages.values().map(|pages| pages.unread).sum())
    }

    /// Returns the nodes, deleted ones included, whose current or previous content uses a chunk that `refers`
    /// accepts, each with its project. The catalog of `home` searches all projects of a server.
    ///
    /// # Errors
    /// Errors from the index. The chunks on an unreadable page are not searched, so `refers` should accept
    /// the page itself.
    pub fn referring(
        &self,
        chunks: &dyn ChunkStore,
        refers: impl FnMut(&ChunkId) -> bool,
    ) -> Result<Vec<(ProjectNumber, NodeId)>> {
        let mut found = Vec::new();
        let mut referring = ReferenceFinder::new(chunks, refers);
        for kind in CONTENTS {
            self.each_in_all(kind, |project, value| {
                let node = node_in(kind, value)?;
                if node.head().is_some_and(|head| referring.any(&head.extents, head.depth)) {
                    found.push((project, node.id));
                }
                Ok(())
            })?;
        }
        found.sort_unstable();
        found.dedup();
        Ok(found)
    }

    /// Calls `live` for every chunk that a mirror must keep: those of unsent contents, of drafts, of the
    /// local history, of records and of the nodes `in_use`, which must include all with unsent changes. Also
    /// calls it for the manifest pages of other contents that list a chunk stored here. Returns the number of
    /// unreadable pages, as [`KvCatalog::mark`] does.
    ///
    /// Chunks put under a lease before or during this call must stay leased until it returns. Then every
    /// chunk that a node refers to is leased, or reported, or available from the server.
    pub fn mark_own(
        &self,
        chunks: &dyn ChunkStore,
        in_use: &HashSet<NodeId>,
        mut live: impl FnMut(&ChunkId),
    ) -> Result<u64> {
        self.mark_local(chunks, in_use, Some(Pages::new(chunks, true)), &mut live)
    }

    /// Returns the first eight bytes of the ids of all chunks of a mirror that its server may never have had:
    /// those of unsent contents, of drafts, of the local history, and of the `changed` nodes, which must
    /// include all with unsent changes.
    pub fn unsent_chunks(&self, chunks: &dyn ChunkStore, changed: &HashSet<NodeId>) -> Result<HashSet<u64>> {
        let mut unsent = HashSet::new();
        self.mark_local(chunks, changed, None, &mut |id| _ = unsent.insert(id.prefix()))?;
        // An earlier version shares most of its chunks with the one that was sent.
        let mut edited = HashSet::new();
        for prefix in [keys::VERSIONS, keys::INTERIMS] {
            self.each(prefix, |_, value| {
                edited.insert(keys::decode::<OldVersion>(value)?.node.id);
                Ok(true)
            })?;
        }
        let mut sent = Pages::new(chunks, true);
        for node in edited.difference(changed).filter_map(|id| crate::Catalog::node(self, *id).ok()) {
            if let Some(head) = node.head().filter(|_| !node.draft && node.nlink > 0) {
                sent.mark(head, &mut |id: &ChunkId| _ = unsent.remove(&id.prefix()))?;
            }
        }
        Ok(unsent)
    }

    /// Does what [`KvCatalog::mark_own`] does. Without `servers`, it leaves out the pages of other contents.
    fn mark_local(
        &self,
        chunks: &dyn ChunkStore,
        in_use: &HashSet<NodeId>,
        mut servers: Option<Pages<'_>>,
        mut live: &mut dyn FnMut(&ChunkId),
    ) -> Result<u64> {
        let mut own = Pages::new(chunks, true);
        self.each(keys::HEADS, |_, value| {
            own.mark(&versioned_records::decode_head(value)?, &mut live)?;
            Ok(true)
        })?;
        self.each(keys::NODES, |_, value| {
            let node: Node = keys::decode(value)?;
            let Some(head) = node.head() else { return Ok(true) };
            // The server may never have had a deleted node.
            if node.draft || node.nlink == 0 || in_use.contains(&node.id) {
                own.mark(head, &mut live)?;
            } else if let Some(servers) = &mut servers {
                servers.mark_useful(head, &mut live)?;
            }
            Ok(true)
        })?;
        for prefix in [keys::VERSIONS, keys::INTERIMS] {
            self.each(prefix, |_, value| {
                if let Some(head) = keys::decode::<OldVersion>(value)?.node.head() {
                    own.mark(head, &mut live)?;
                }
                Ok(true)
            })?;
        }
        // Last, because content moves from nodes to the history and to the outbox.
        self.each_unsent(|head| own.mark(head, &mut live))?;
        Ok(own.unread)
    }

    /// Calls `visit` for each content in the outbox of a device.
    fn each_unsent(&self, mut visit: impl FnMut(&Head) -> Result<()>) -> Result<()> {
        self.each(keys::OUTBOX_PREFIX, |_, value| {
            let (_, steps): (u128, Vec<OutboxStep>) = keys::decode(value)?;
            steps.iter().filter_map(OutboxStep::head).try_for_each(&mut visit)?;
            Ok(true)
        })
    }
}
