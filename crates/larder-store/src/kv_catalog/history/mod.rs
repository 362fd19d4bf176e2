//! The history: deleted nodes and replaced versions, how they are restored and how they expire. `names` has
//! the names that nodes lost or got, `authors` who made changes, and `past` what there was.

mod authors;
mod names;
mod past;

use super::held::{ChunkRetention, HeldMarks};
use super::pages::{Pages, ReferenceFinder, node_in};
use super::txn::Txn;
use super::{KvCatalog, keys, queue, versioned_records};
use crate::catalog::{Arrival, Deleted, FormerName, OldVersion, Op, RawTable};
use crate::chunks::ChunkStore;
use crate::kv::Kv;
use crate::project_kv;
use larder_core::{ChunkId, Error, Head, Location, Node, NodeId, ProjectNumber, Result, Timestamp};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, HashSet, VecDeque};

/// The shortest time for which idempotency keys are kept, in nanoseconds: 30 days. A device that missed a
/// response sends its entry again. Without the key, it would take its own change for a conflict.
const OPERATIONS_KEPT_NS: i64 = 30 * 24 * 3600 * 1_000_000_000;

/// The most keys of versions, and of deleted nodes, that one search collects: 10 MB.
const EXPIRED_MAX: usize = 65_536;

/// The kinds of keys of nodes and their versions, in the order in which content moves.
const CONTENTS: [&[u8]; 3] = [keys::NODES, keys::VERSIONS, keys::INTERIMS];

/// Keys of expired history. They are collected before the commit takes its lock, because that reads all of
/// the history. Later commits of the same purge continue with the rest.
#[derive(Default)]
pub(super) struct PurgeList {
    /// The end of the history that was searched, and that of interim contents.
    before: Option<(Timestamp, Timestamp)>,
    /// The most nodes and versions that the present commit deletes.
    limit: usize,
    versions: Vec<Vec<u8>>,
    deleted: VecDeque<Vec<u8>>,
}

impl KvCatalog {
    /// Returns the history that `ops` purge at `at`.
    pub(super) fn expired(&self, ops: &[Op], at: Timestamp) -> Result<PurgeList> {
        for op in ops {
            let Op::PurgeHistory { before, interim_before, limit } = *op else { continue };
            let mut left = std::mem::take(&mut *self.expired.lock());
            while let Some(key) = left.deleted.front()
                && self.kv.get(key)?.is_none()
            {
                left.deleted.pop_front();
            }
            let is_over = left.versions.is_empty() && left.deleted.is_empty();
            if !is_over && left.before.is_some_and(|end| end.0 <= before && end.1 <= interim_before) {
                return Ok(PurgeList { limit, ..left });
            }
            return Ok(PurgeList { limit, ..self.find_expired(before, interim_before, at)? });
        }
        Ok(PurgeList::default())
    }

    /// Keeps the rest for the next commit, after one that deleted `purged` nodes and versions. If it deleted
    /// none, the next one searches again.
    pub(super) fn keep_expired(&self, mut expired: PurgeList, purged: usize) {
        if purged > 0 {
            expired.versions.drain(..expired.limit.min(expired.versions.len()));
            *self.expired.lock() = expired;
        }
    }

    fn find_expired(&self, before: Timestamp, interim_before: Timestamp, at: Timestamp) -> Result<PurgeList> {
        let mut versions = Vec::new();
        let mut deleted = Vec::new();
        self.collect_expired(keys::INTERIMS, &mut versions, |old: OldVersion| old.until < interim_before)?;
        self.collect_expired(keys::VERSIONS, &mut versions, |old: OldVersion| old.until < before)?;
        self.collect_expired(keys::DELETED, &mut deleted, |gone: Deleted| gone.at < before)?;
        self.collect_expired(keys::UNLINKED, &mut versions, |gone: Deleted| gone.at < before)?;
        self.collect_expired(keys::FORMER_NAMES, &mut versions, |former: FormerName| former.until < before)?;
        self.collect_expired(keys::ARRIVALS, &mut versions, |arrival: Arrival| arrival.at < before)?;
        let done_before = before.min(Timestamp(at.0.saturating_sub(OPERATIONS_KEPT_NS)));
        self.collect_expired(keys::OPERATIONS, &mut versions, |done: Timestamp| done < done_before)?;
        versions.extend(self.expired_authors(before, at)?);
        let before = Some((before, interim_before));
        Ok(PurgeList { before, limit: 0, versions, deleted: deleted.into() })
    }

    /// Adds the keys with `prefix` to `into` whose values `is_expired` accepts.
    fn collect_expired<T: DeserializeOwned>(
        &self,
        prefix: &[u8],
        into: &mut Vec<Vec<u8>>,
        is_expired: impl Fn(T) -> bool,
    ) -> Result<()> {
        self.each(prefix, |key, value| {
            if is_expired(keys::decode(value)?) {
                into.push(key.to_vec());
            }
            Ok(into.len() < EXPIRED_MAX)
        })
    }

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
        let is_partial = self.is_mirror()?;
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
        self.each(keys::QUEUE, |key, value| {
            for step in queue::decode(keys::queue_number(key)?, value)?.steps {
                if let Some(head) = step.head() {
                    mark(ProjectNumber::HOME, head, held.mark_referenced(ProjectNumber::HOME, head)?)?;
                }
            }
            Ok(true)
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
}

/// Returns true if a file has one name, and its node knows which.
pub(super) fn has_one_name(file: &Node) -> bool {
    file.nlink == 1 && file.name.is_some()
}

impl Txn<'_> {
    /// Gives a node this name if it is not in the tree.
    pub(super) fn revive(&mut self, id: NodeId, to: Location) -> Result<()> {
        let node = self.node(id)?;
        if node.nlink == 0 {
            return self.undelete(id, to);
        }
        let is_new_file = node.draft && !node.is_folder();
        if is_new_file || self.is_shown(id)? {
            return Ok(());
        }
        // A folder above it was deleted, so its present name is not visible.
        self.free_name(to.0, &to.1)?;
        if node.is_folder() {
            self.not_below(to.0, id)?;
        }
        self.must_fit(&node, None, to.0, &to.1)?;
        let newest = node.name.clone();
        if let Some(name) = &newest
            && self.entry(node.parent, name)? == Some(id)
        {
            self.unname_node(node.parent, name.clone(), &node)?;
        }
        let mut node = self.node(id)?;
        if newest.is_none() {
            // The file keeps the other names that it has in deleted folders.
            node.nlink += 1;
        }
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        self.arrive(to.0, &to.1, &node);
        self.name_node(to.0, to.1, &node)
    }

    pub(super) fn undelete(&mut self, id: NodeId, to: Location) -> Result<()> {
        let mut node = self.node(id)?;
        let was = node.name.clone().filter(|_| node.nlink == 0);
        let was = was.ok_or_else(|| Error::invalid(format!("node {id} is not deleted")))?;
        self.free_name(to.0, &to.1)?;
        if node.is_folder() {
            self.not_below(to.0, id)?;
        }
        self.must_fit(&node, None, to.0, &to.1)?;
        let is_back = self.resume_name(to.0, &to.1, id)?;
        if (node.parent, &was) != (to.0, &to.1) {
            self.move_deletion(node.parent, &was, &node, is_back)?;
        }
        let restore = keys::record(RawTable::Restores, &id.0.to_be_bytes());
        if node.is_folder() && self.read(&restore)?.is_some() {
            // It describes a deleted folder.
            self.write(restore, None);
        }
        node.nlink = if node.is_folder() { 2 + self.subfolders(id)? } else { 1 };
        node.parent = to.0;
        node.name = Some(to.1.clone());
        self.save_changed(node.clone())?;
        if !is_back {
            self.arrive(to.0, &to.1, &node);
        }
        self.name_node(to.0, to.1, &node)
    }

    fn subfolders(&self, id: NodeId) -> Result<u32> {
        let mut count = 0;
        for key in self.keys_below(&keys::entries(id), usize::MAX)? {
            count += u32::from(self.named(id, &keys::name_of(&key)?)?.is_folder());
        }
        Ok(count)
    }

    pub(super) fn purge(&mut self, expired: &PurgeList, before: Timestamp, limit: usize) -> Result<()> {
        for key in expired.versions.iter().take(limit) {
            self.write(key.clone(), None);
            self.committed.purged += 1;
        }
        let has_queue = self.queue_state()?.len > 0;
        let in_use = self.folders_with_drafts()?;
        for key in &expired.deleted {
            if self.committed.purged >= limit {
                return Ok(());
            }
            let Some(bytes) = self.read(key)? else { continue };
            let gone: Deleted = keys::decode(&bytes)?;
            match self.node_if(gone.node)? {
                Some(node) if in_use.contains(&node.id) => {}
                // It may have to be restored, with unsent content.
                Some(node)
                    if has_queue
                        && (node.is_folder() || self.mark_of(&keys::mark_node(node.id))?.is_some()) => {}
                Some(node) if node.nlink == 0 => {
                    // In a tree that was deleted for good, no file is kept because of a name that it lost
                    // before.
                    let before = if gone.parent == NodeId::NOWHERE { Timestamp(i64::MAX) } else { before };
                    if !self.purge_tree(node, before, limit)? {
                        return Ok(());
                    }
                    self.write(key.clone(), None);
                }
                // It was restored, and only the record is left.
                _ => {
                    self.write(key.clone(), None);
                    self.committed.purged += 1;
                }
            }
        }
        Ok(())
    }

    /// Deletes `top` with its contents, and with the nodes that were deleted from it before, deepest first.
    /// Returns false if `limit` ended this early; another commit then continues. A file below `top` that lost
    /// another name at `before` or later stays in the history.
    fn purge_tree(&mut self, top: Node, before: Timestamp, limit: usize) -> Result<bool> {
        // On a device, a node may have been deleted twice, and a folder may be in itself.
        let mut deleted = HashSet::from([top.id]);
        // Nodes, each with the key that leads to it, which is deleted together with the node, not before.
        let mut stack: Vec<(Node, Option<Vec<u8>>)> = vec![(top, None)];
        while let Some((node, _)) = stack.last() {
            let room = limit.saturating_sub(self.committed.purged);
            if room == 0 {
                return self.note_incomplete(&stack).map(|()| false);
            }
            let children = if node.is_folder() { self.members(node.id, room)? } else { Vec::new() };
            if children.is_empty() {
                let (node, key) = stack.pop().expect("the stack is not empty");
                self.purge_node(node, key, before)?;
                continue;
            }
            let parent = node.id;
            for key in children {
                let is_present = key.starts_with(keys::ENTRIES);
                match self.member(parent, &key)? {
                    Some(child) if is_present || deleted.insert(child.id) => stack.push((child, Some(key))),
                    // It was restored, and only the record is left.
                    _ => {
                        self.write(key, None);
                        self.committed.purged += 1;
                    }
                }
            }
        }
        Ok(true)
    }

    fn purge_node(&mut self, node: Node, key: Option<Vec<u8>>, before: Timestamp) -> Result<()> {
        if let Some(key) = &key {
            self.write(key.clone(), None);
        }
        let entry = key.filter(|key| key.starts_with(keys::ENTRIES));
        let is_inside = entry.is_some();
        self.purged_links |= is_inside && !node.is_folder() && !has_one_name(&node);
        self.committed.purged += 1;
        // Another of its names may have been purged since it was read.
        let mut node = self.node(node.id).and_then(|node| self.link_names(node))?;
        if !node.is_folder() && node.nlink > 1 {
            node.nlink -= 1;
            if node.name.as_ref().map(|name| keys::entry(node.parent, name)) == entry {
                // It has another name, but only a walk of the tree would find it.
                node.name = None;
            }
            self.save(&node);
            return Ok(());
        }
        if is_inside
            && !node.is_folder()
            && let Some(gone) = self.last_unlinked(node.id, before)?
        {
            self.delete_last(node, gone);
            return Ok(());
        }
        self.forget(&node)
    }
}
