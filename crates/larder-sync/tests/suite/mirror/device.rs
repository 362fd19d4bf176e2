//! A device in the test process: its mirror, and the actions of its user.

use super::{follow, mirror_over, name, tree};
use larder_core::{ChunkId, Extent, Head, NodeContent, NodeId, NodeKind, QueuedEntry, Result, Timestamp};
use larder_policy::push::DeferredEntries;
use larder_protocol::Refused;
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_sync::{ConflictPolicy, Mirror, ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The most pushes after which the outbox must be empty.
const ROUNDS_MAX: usize = 2000;

/// A device.
pub struct Device {
    /// The catalog that its user sees.
    pub mirror: Mirror,
    store: Arc<KvCatalog>,
    /// How it resolves conflicts.
    pub policy: ConflictPolicy,
    /// The next time of its clock; the server's begins at 1.
    pub clock: AtomicI64,
}

impl Device {
    /// Returns a new device of `server`.
    pub fn new(server: &Arc<Server>) -> Self {
        Self::over(MemoryKv::default(), server)
    }

    /// Returns a copy of the device's index.
    pub fn backup(&self) -> MemoryKv {
        let edits = self.store.kv().scan(b"", None, usize::MAX).expect("the index is readable");
        let edits = edits.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let copy = MemoryKv::default();
        copy.apply(WriteBatch { edits, changes: Vec::new() }).expect("the change is committed");
        copy
    }

    /// Returns a device with the index `kv`.
    pub fn over(kv: impl Kv + 'static, server: &Arc<Server>) -> Self {
        let (mirror, store) = mirror_over(kv, server);
        let clock = AtomicI64::new(1_000_000);
        Self { mirror, store, policy: ConflictPolicy::KeepBoth, clock }
    }

    /// Commits an operation.
    pub fn run(&self, op: Op) -> Result<()> {
        let at = Timestamp(self.clock.fetch_add(1, Ordering::Relaxed));
        let commit =
            Commit { at, op_id: None, expect: vec![], ops: vec![op], durability: Durability::Process };
        self.mirror.prepare(&commit.ops)?;
        self.mirror.commit(commit).map(drop)
    }

    /// Creates a file, or a folder if there is no content.
    pub fn make(&self, parent: NodeId, text: &str, content: Option<u8>) -> Result<NodeId> {
        let id = self.mirror.new_id().expect("an id is reserved");
        let (kind, content) = match content {
            Some(content) => (NodeKind::File, NodeContent::File(head(content))),
            None => (NodeKind::Folder, NodeContent::None),
        };
        let node =
            Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: false });
        self.run(Op::Create { parent, name: name(text), node }).map(|()| id)
    }

    /// Creates an empty draft, as a program that has just created a file in a mount.
    pub fn draft(&self, parent: NodeId, text: &str) -> Result<()> {
        let id = self.mirror.new_id().expect("an id is reserved");
        let content = NodeContent::File(Head::default());
        let kind = NodeKind::File;
        let node =
            Box::new(NewNode { id, kind, mode: 0o644, uid: 1, gid: 2, content, mtime: None, draft: true });
        self.run(Op::Create { parent, name: name(text), node })
    }

    /// Sets the content of a file.
    pub fn write(&self, node: NodeId, content: u8) -> Result<()> {
        self.write_at(node, content, 1)
    }

    /// Sets the content and mtime of a file.
    pub fn write_at(&self, node: NodeId, content: u8, mtime: i64) -> Result<()> {
        let mtime = Timestamp(mtime);
        self.run(Op::SetContent { node, head: head(content), mtime, interim: None, base: None })
    }

    /// Renames a node.
    pub fn rename(&self, from: (NodeId, &str), to: (NodeId, &str)) -> Result<()> {
        let from = (from.0, name(from.1));
        let to = (to.0, name(to.1));
        self.run(Op::Rename { from, to, replace: Replace::Posix })
    }

    /// Removes a file.
    pub fn remove(&self, parent: NodeId, text: &str) -> Result<()> {
        self.run(Op::Unlink { parent, name: name(text), what: Unlink::File })
    }

    /// Returns the node that a name leads to.
    pub fn look(&self, parent: NodeId, text: &str) -> NodeId {
        self.mirror.lookup(parent, &name(text)).expect("node exists").id
    }

    /// Pushes up to `limit` entries to the server; returns true if there were any.
    pub fn push(&self, limit: usize) -> bool {
        self.push_past(limit, None)
    }

    /// Does the same while the entry at position `held` is deferred.
    pub fn push_past(&self, limit: usize, held: Option<usize>) -> bool {
        let mut waiting = DeferredEntries::default();
        let entries = self.mirror.take(0, limit).expect("outbox is readable").into_iter().enumerate();
        let entries = entries.filter(|(place, entry)| {
            let waits = held == Some(*place) || waiting.blocks(entry);
            if waits {
                waiting.add(entry);
            }
            !waits
        });
        let entries: Vec<QueuedEntry> = entries.map(|(_, entry)| entry).collect();
        let answer = self.mirror.push(&entries).expect("push succeeded");
        if let Some((refused, news)) = answer.refused {
            let Refused::Failed(why) = refused else { panic!("this server has every chunk") };
            let entry = &entries[answer.done];
            let policy = self.policy;
            let label = "conflict";
            let recovered = "Recovered";
            let how = |stage| ResolveOptions { label, recovered, policy, stage, at: Timestamp(1) };
            let resolve =
                |last| self.mirror.resolve(entry, &why, &news, &how(last)).expect("the refusal is resolved");
            let restated = resolve(RetryStage::Some).or_else(|| resolve(RetryStage::None));
            let restated = restated.unwrap_or_else(|| panic!("{entry:?} cannot be resolved: {why:?}"));
            self.mirror.rewrite(restated, news).expect("the entry is rewritten");
        }
        self.compare_some(1);
        !entries.is_empty()
    }

    /// Continues the comparison with the server by up to `pages` pages; returns true if nothing is left for
    /// now.
    pub fn compare_some(&self, pages: usize) -> bool {
        self.mirror.compare_some(pages).expect("the pages are compared")
    }

    /// Pushes the whole outbox.
    pub fn push_all(&self) {
        let rounds = (0..ROUNDS_MAX).take_while(|_| self.push(3)).count();
        assert!(rounds < ROUNDS_MAX, "the queue does not end: {:?}", self.mirror.take(0, 9));
    }

    /// Pushes the whole outbox, completes the comparison and applies the change feed.
    pub fn settle(&self) {
        self.push_all();
        while !self.compare_some(2) {}
        assert!(
            !self.mirror.queue_len().expect("outbox is readable").in_doubt,
            "everything is sent and reconciled"
        );
        follow(&self.mirror);
    }

    /// Returns the contents of all files, by their sizes.
    pub fn contents(&self) -> BTreeSet<u64> {
        tree(&self.mirror)
            .into_values()
            .filter_map(|described| described.node.head().map(|h| h.size_bytes))
            .collect()
    }
}

/// Returns a content that is distinguished from others by its size.
pub fn head(content: u8) -> Head {
    let size = u64::from(content) + 1;
    let extents = vec![Extent { id: ChunkId([content; 32]), len_bytes: size }];
    Head { size_bytes: size, allocated_bytes: size, depth: 0, extents }
}
