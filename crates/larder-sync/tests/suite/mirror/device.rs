//! An in-process test device, with its mirror and the actions that its user can take.

use super::{NOW, follow, name, open_mirror, tree};
use larder_core::{
    ChunkId, Extent, ManifestRoot, NodeContent, NodeId, NodeKind, QueuedEntry, Result, Timestamp,
};
use larder_device_proto::PushRejection;
use larder_policy::push::DeferredEntries;
use larder_store::catalog::{NewNode, Replace, Unlink};
use larder_store::kv::{Kv, WriteBatch};
use larder_store::memory::MemoryKv;
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use larder_sync::{ConflictPolicy, Mirror, ResolveOptions, RetryStage};
use larder_testkit::Server;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The maximum number of pushes that emptying the outbox may take.
const MAX_ROUNDS: usize = 2000;

/// A test device.
pub struct Device {
    /// The catalog that the device's user sees.
    pub mirror: Mirror,
    store: Arc<KvCatalog>,
    /// How the device resolves conflicts.
    pub policy: ConflictPolicy,
    /// The next timestamp of the device's clock. The server's clock starts at 1.
    pub clock: AtomicI64,
}

impl Device {
    /// Returns a new device of `server`.
    pub fn new(server: &Arc<Server>) -> Self {
        Self::with_index(MemoryKv::default(), server)
    }

    /// Returns a copy of the device's index.
    pub fn backup(&self) -> MemoryKv {
        let edits = self
            .store
            .kv()
            .scan(b"", None, usize::MAX)
            .expect("the index is readable");
        let edits = edits
            .into_iter()
            .map(|(key, value)| (key, Some(value)))
            .collect();
        let copy = MemoryKv::default();
        copy.apply(WriteBatch {
            edits,
            changes: Vec::new(),
        })
        .expect("the change is committed");
        copy
    }

    /// Returns a device that uses the index `kv`.
    pub fn with_index(kv: impl Kv + 'static, server: &Arc<Server>) -> Self {
        let (mirror, store) = open_mirror(kv, server);
        let clock = AtomicI64::new(1_000_000);
        Self {
            mirror,
            store,
            policy: ConflictPolicy::KeepBoth,
            clock,
        }
    }

    /// Applies the change feed at the time of the device's clock.
    pub fn follow(&self) {
        let now = Timestamp(self.clock.fetch_add(1, Ordering::Relaxed));
        let before = NOW.replace(now);
        follow(&self.mirror);
        NOW.set(before);
    }

    /// Commits an operation.
    pub fn run(&self, op: Op) -> Result<()> {
        let at = Timestamp(self.clock.fetch_add(1, Ordering::Relaxed));
        let commit = Commit {
            at,
            op_id: None,
            preconditions: vec![],
            ops: vec![op],
            durability: Durability::Process,
        };
        self.mirror.prepare(&commit.ops)?;
        self.mirror.commit(commit).map(drop)
    }

    /// Creates a file whose content is derived from the number `content`, or a folder if `content`
    /// is `None`.
    pub fn create_node(&self, parent: NodeId, text: &str, content: Option<u8>) -> Result<NodeId> {
        let id = self.mirror.new_id().expect("an id is reserved");
        let (kind, content) = match content {
            Some(content) => (NodeKind::File, NodeContent::File(manifest_root(content))),
            None => (NodeKind::Folder, NodeContent::None),
        };
        let node = Box::new(NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 1,
            gid: 2,
            content,
            mtime: None,
            draft: false,
        });
        self.run(Op::Create {
            parent,
            name: name(text),
            node,
        })
        .map(|()| id)
    }

    /// Creates an empty draft, as when an application has just created a file in a mount.
    pub fn create_draft(&self, parent: NodeId, text: &str) -> Result<()> {
        let id = self.mirror.new_id().expect("an id is reserved");
        let content = NodeContent::File(ManifestRoot::default());
        let kind = NodeKind::File;
        let node = Box::new(NewNode {
            id,
            kind,
            mode: 0o644,
            uid: 1,
            gid: 2,
            content,
            mtime: None,
            draft: true,
        });
        self.run(Op::Create {
            parent,
            name: name(text),
            node,
        })
    }

    /// Sets the content of a file.
    pub fn write(&self, node: NodeId, content: u8) -> Result<()> {
        self.write_at(node, content, 1)
    }

    /// Sets the content and mtime of a file.
    pub fn write_at(&self, node: NodeId, content: u8, mtime: i64) -> Result<()> {
        let mtime = Timestamp(mtime);
        self.run(Op::SetContent {
            node,
            root: manifest_root(content),
            mtime,
            interim: None,
            base: None,
        })
    }

    /// Renames a node.
    pub fn rename(&self, from: (NodeId, &str), to: (NodeId, &str)) -> Result<()> {
        let from = (from.0, name(from.1));
        let to = (to.0, name(to.1));
        self.run(Op::Rename {
            from,
            to,
            replace: Replace::Posix,
        })
    }

    /// Removes a file.
    pub fn remove(&self, parent: NodeId, text: &str) -> Result<()> {
        self.run(Op::Unlink {
            parent,
            name: name(text),
            mode: Unlink::File,
        })
    }

    /// Looks up a name and returns the id of its node.
    pub fn lookup(&self, parent: NodeId, text: &str) -> NodeId {
        self.mirror
            .lookup(parent, &name(text))
            .expect("node exists")
            .id
    }

    /// Pushes up to `limit` entries to the server. Returns true if there were any.
    pub fn push(&self, limit: usize) -> bool {
        self.push_deferring(limit, None)
    }

    /// Pushes up to `limit` entries, deferring the entry at position `deferred_index` and the
    /// entries that it blocks. Returns true if any entries were sent.
    pub fn push_deferring(&self, limit: usize, deferred_index: Option<usize>) -> bool {
        let mut deferred = DeferredEntries::default();
        let entries = self
            .mirror
            .claim_from(0, limit)
            .expect("outbox is readable")
            .into_iter()
            .enumerate();
        let entries = entries.filter(|(index, entry)| {
            let is_deferred = deferred_index == Some(*index) || deferred.blocks(entry);
            if is_deferred {
                deferred.add(entry);
            }
            !is_deferred
        });
        let entries: Vec<QueuedEntry> = entries.map(|(_, entry)| entry).collect();
        let response = self.mirror.push(&entries).expect("push succeeded");
        if let Some((rejected, changes)) = response.rejected {
            let PushRejection::Failed(error, step) = rejected else {
                panic!("this server has every chunk")
            };
            let entry = &entries[response.applied];
            let policy = self.policy;
            let label = "conflict";
            let recovery_folder = "Recovered";
            let options = |stage| ResolveOptions {
                label,
                recovery_folder,
                policy,
                stage,
                at: Timestamp(1),
            };
            let resolve = |stage| {
                self.mirror
                    .resolve(entry, step, &changes, &options(stage))
                    .expect("the rejection is resolved")
            };
            let rewritten = resolve(RetryStage::Retry).or_else(|| resolve(RetryStage::GiveUp));
            let rewritten =
                rewritten.unwrap_or_else(|| panic!("{entry:?} cannot be resolved: {error:?}"));
            self.mirror
                .rewrite(rewritten, changes)
                .expect("the entry is rewritten");
        }
        self.refresh_some();
        !entries.is_empty()
    }

    /// Refreshes one more batch of outdated items. Returns true if there is nothing more to do for
    /// now.
    pub fn refresh_some(&self) -> bool {
        self.mirror.refresh_some().expect("the batch is refreshed")
    }

    /// Pushes the whole outbox.
    pub fn push_all(&self) {
        let rounds = (0..MAX_ROUNDS).take_while(|_| self.push(3)).count();
        assert!(
            rounds < MAX_ROUNDS,
            "the outbox never drains: {:?}",
            self.mirror.claim_from(0, 9)
        );
    }

    /// Pushes the whole outbox, refreshes the outdated items and applies the change feed.
    pub fn settle(&self) {
        self.push_all();
        while !self.refresh_some() {}
        follow(&self.mirror);
    }

    /// Returns the sizes of all files, which identify their contents.
    pub fn contents(&self) -> BTreeSet<u64> {
        tree(&self.mirror)
            .into_values()
            .filter_map(|entry| entry.node.manifest_root().map(|root| root.size_bytes))
            .collect()
    }
}

/// Returns a manifest root whose size is unique to `content`.
pub fn manifest_root(content: u8) -> ManifestRoot {
    let size = u64::from(content) + 1;
    let extents = vec![Extent {
        id: ChunkId([content; 32]),
        len_bytes: size,
    }];
    ManifestRoot {
        size_bytes: size,
        allocated_bytes: size,
        depth: 0,
        extents,
    }
}
