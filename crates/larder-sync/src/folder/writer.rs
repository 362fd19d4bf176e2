//! Modifies the server's folder. Every change has preconditions, so it only replaces the state that
//! was compared.

use super::displaced::is_parked_name;
use super::journal::{FolderTimeRecord, Journal};
use crate::shared_ids::SharedIds;
use larder_core::{
    Attrs, Cursor, Error, ErrorKind, Location, Name, NameChange, NameTiming, Node, NodeContent,
    NodeId, NodeKind, NodeTimes, NodeWithXattrs, OpId, OutboxEntry, OutboxStep, Removal, Result,
    Timestamp,
};
use larder_device_proto::{MAX_PUSH_ENTRIES, Origin, PushOutcome, PushRejection, RemoteChange};
use larder_policy::folder_sync::{Attributes, Item, ItemContent, ItemId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The permission bits of the server's folder if the first run has to create it.
pub(super) const FOLDER_MODE: u16 = 0o755;

/// Commits entries on the server.
pub(super) struct ServerWriter<'a> {
    pub(super) origin: &'a dyn Origin,
    /// The source of folder mtimes. Without it, the server sets them.
    pub(super) journal: Option<&'a Mutex<Journal>>,
    /// The server's folder. New items inherit its owner.
    pub(super) folder: &'a Node,
    /// The timestamp used for new items and for all changes.
    pub(super) now: Timestamp,
    /// A unique id for this run.
    pub(super) run_id: u64,
    pub(super) entry_counter: AtomicU64,
    /// Set once the server has applied an entry.
    pub(super) has_sent: AtomicBool,
    /// The feed position after the last applied entry, until the journal records that position.
    pub(super) acknowledged: Mutex<Option<Cursor>>,
    /// The source of ids for new nodes.
    pub(super) shared_ids: &'a SharedIds,
    /// Unused ids that this process has reserved.
    pub(super) ids: &'a Mutex<Range<u64>>,
    /// The server's reason for denying this device new ids, if it has done so.
    pub(super) id_denial: OnceLock<String>,
}

impl<'a> ServerWriter<'a> {
    /// Creates a writer without a journal. `random` fills a slice with random bytes.
    pub(super) fn new(
        origin: &'a dyn Origin,
        folder: &'a Node,
        now: Timestamp,
        random: fn(&mut [u8]),
        shared_ids: &'a SharedIds,
        ids: &'a Mutex<Range<u64>>,
    ) -> Self {
        let mut run_id_bytes = [0; 8];
        random(&mut run_id_bytes);
        Self {
            origin,
            journal: None,
            folder,
            now,
            run_id: u64::from_be_bytes(run_id_bytes),
            entry_counter: AtomicU64::new(0),
            has_sent: AtomicBool::new(false),
            acknowledged: Mutex::default(),
            shared_ids,
            ids,
            id_denial: OnceLock::new(),
        }
    }

    /// Makes sure that an id is available for a new node. Call this before reading the node's
    /// content.
    ///
    /// # Errors
    /// `Denied` if this device does not have write access, or any error from the server or local
    /// I/O.
    pub(super) fn reserve_id(&self) -> Result<()> {
        self.with_ids(|_| ())
    }

    /// Returns an id for a new node.
    ///
    /// # Errors
    /// Same as [`ServerWriter::reserve_id`].
    fn new_id(&self) -> Result<NodeId> {
        self.with_ids(|ids| {
            let id = NodeId(ids.start);
            ids.start += 1;
            id
        })
    }

    /// Calls `take` with the unused ids, after reserving more if there are none.
    fn with_ids<T>(&self, take: impl FnOnce(&mut Range<u64>) -> T) -> Result<T> {
        let mut ids = self.ids.lock();
        if ids.is_empty() {
            *ids = self.shared_ids.reserve(self.run_id, || self.new_range())?;
        }
        Ok(take(&mut ids))
    }

    /// Requests a range of ids. A denial is cached, so that other items do not repeat the request.
    fn new_range(&self) -> Result<u32> {
        if let Some(reason) = self.id_denial.get() {
            return Err(Error::denied(reason.clone()));
        }
        let range = self.origin.reserve_id_range();
        if let Err(error) = &range
            && matches!(error.kind(), ErrorKind::Denied | ErrorKind::ReadOnly)
        {
            self.id_denial.get_or_init(|| error.to_string());
        }
        range
    }

    /// Discards the current range of ids, because they are already in use.
    fn drop_ids(&self) -> Result<()> {
        *self.ids.lock() = 0..0;
        self.shared_ids.discard_range()
    }

    /// Builds an entry from `steps`. The entry also sets the target mtimes of the folders that it
    /// modifies, unless another client has changed them since the comparison.
    pub(super) fn entry(&self, steps: Vec<OutboxStep>) -> OutboxEntry {
        let number = self.entry_counter.fetch_add(1, Ordering::Relaxed);
        let op_id = OpId((u128::from(self.run_id) << 64) | u128::from(number));
        let nodes: BTreeSet<NodeId> = steps.iter().flat_map(changed_nodes).collect();
        let journal = self.journal.map(Mutex::lock);
        let times = |node: NodeId| {
            let FolderTimeRecord { times, ctime } = journal.as_ref()?.times(node)?;
            Some(NodeTimes {
                node,
                base_ctime: Some(ctime),
                mtime: Some(times.wanted()),
                ctime: self.now,
            })
        };
        let times = nodes.into_iter().filter_map(times).collect();

        let name_changes = steps
            .iter()
            .filter_map(parked_node)
            .map(not_a_save)
            .collect();
        OutboxEntry {
            op_id,
            steps,
            times,
            name_changes,
        }
    }

    /// Returns the id of a new node for `item`, and the step that creates it. For a folder, `item`
    /// must include the mtime, which the comparison leaves out.
    ///
    /// # Errors
    /// Errors from [`ServerWriter::reserve_id`].
    pub(super) fn create(&self, at: Location, item: &Item) -> Result<(NodeId, OutboxStep)> {
        let id = self.new_id()?;
        let (kind, content) = match &item.content {
            ItemContent::File(manifest_root) => {
                (NodeKind::File, NodeContent::File(manifest_root.clone()))
            }
            ItemContent::Symlink(target) => {
                (NodeKind::Symlink, NodeContent::Target(target.clone()))
            }
            ItemContent::Folder | ItemContent::Unread(_) => (NodeKind::Folder, NodeContent::None),
        };

        let Attributes {
            mode,
            mtime,
            xattrs,
        } = item.attributes.clone();
        let node = Node {
            id,
            kind,
            mode,
            uid: self.folder.uid,
            gid: self.folder.gid,
            nlink: 1,
            version: 1,
            atime: self.now,
            mtime,
            ctime: self.now,
            btime: self.now,
            parent: at.0,
            name: Some(at.1.clone()),
            draft: false,
            content,
        };
        let node = Box::new(NodeWithXattrs::new(node, xattrs));
        Ok((id, OutboxStep::Create { at, node }))
    }

    /// Returns the resulting node id and the steps that replace the server's item with the local
    /// one. If `needs_new_node` is set, a new node is created.
    pub(super) fn replace(
        &self,
        at: Location,
        remote: Option<&Item>,
        local: &Item,
        needs_new_node: bool,
    ) -> Result<(NodeId, Vec<OutboxStep>)> {
        let Some(remote) = remote else {
            let (node, create) = self.create(at, local)?;
            return Ok((node, vec![create]));
        };
        if remote.content == local.content && remote.attributes == local.attributes {
            return Ok((NodeId(remote.id.number), Vec::new()));
        }

        let node = NodeId(remote.id.number);
        let mut steps = self.attribute_steps(node, &remote.attributes, &local.attributes);
        let mtime = local.attributes.mtime;
        match (&remote.content, &local.content) {
            (ItemContent::File(expected_content), ItemContent::File(manifest_root))
                if !needs_new_node =>
            {
                // Include the content step even if only the attributes differ. Its precondition
                // ensures that the attributes are applied only to the content that they belong to.
                let content = OutboxStep::Content {
                    node,
                    was: Some(expected_content.clone()),
                    head: manifest_root.clone(),
                    mtime,
                };
                steps.insert(0, content);
            }
            (ItemContent::Folder, ItemContent::Folder) => {}
            (old_content, new_content) if old_content == new_content && !needs_new_node => {
                let attrs = Attrs {
                    mtime: Some(mtime),
                    ..Attrs::default()
                };
                steps.push(OutboxStep::Attrs { node, attrs });
            }
            _ => {
                // Replace the node. A symlink cannot change its type or target, and other hard
                // links must keep the old file.
                let unlink = unlink_file_step(at.clone(), remote);
                let (node, create) = self.create(at, local)?;
                return Ok((node, vec![unlink, create]));
            }
        }
        Ok((node, steps))
    }

    /// Creates a subfolder of this writer's folder, during a first run.
    ///
    /// # Errors
    /// Any error from [`ServerWriter::commit`], or `NotFound` if the new folder was immediately
    /// deleted.
    pub(super) fn make_folder(&self, name: &Name) -> Result<Node> {
        let attributes = Attributes {
            mode: FOLDER_MODE,
            mtime: self.now,
            ..Attributes::default()
        };
        let item = Item {
            id: ItemId::default(),
            content: ItemContent::Folder,
            attributes,
            has_hard_links: false,
        };
        let (_, step) = self.create((self.folder.id, name.clone()), &item)?;
        for outcome in self.commit(&[self.entry(vec![step])])? {
            outcome?;
        }

        let created = self.origin.lookup(self.folder.id, name)?;
        created
            .map(|created| created.node)
            .ok_or_else(|| Error::not_found("the new folder was deleted immediately"))
    }

    /// Returns the steps that change the attributes of a node from `before` to `after`, except its
    /// mtime.
    pub(super) fn attribute_steps(
        &self,
        node: NodeId,
        before: &Attributes,
        after: &Attributes,
    ) -> Vec<OutboxStep> {
        let mut steps = Vec::new();
        if before.mode != after.mode {
            steps.push(OutboxStep::Attrs {
                node,
                attrs: Attrs {
                    mode: Some(after.mode),
                    ..Attrs::default()
                },
            });
        }

        for (name, _) in &before.xattrs {
            if !after.xattrs.iter().any(|(kept, _)| kept == name) {
                steps.push(OutboxStep::Xattr {
                    node,
                    name: name.clone(),
                    value: None,
                });
            }
        }
        for xattr in &after.xattrs {
            if !before.xattrs.contains(xattr) {
                let (name, value) = xattr.clone();
                steps.push(OutboxStep::Xattr {
                    node,
                    name,
                    value: Some(value),
                });
            }
        }
        steps
    }

    /// Commits entries in order, and returns one result per entry. A rejected entry does not block
    /// the others.
    ///
    /// # Errors
    /// Any error from the server, after which it is unknown which entries took effect.
    pub(super) fn commit(&self, entries: &[OutboxEntry]) -> Result<Vec<Result<()>>> {
        self.commit_and_observe(entries, drop)
    }

    /// Like [`ServerWriter::commit`], and passes the resulting state of each name and node to
    /// `observe`.
    pub(super) fn commit_and_observe(
        &self,
        entries: &[OutboxEntry],
        mut observe: impl FnMut(RemoteChange),
    ) -> Result<Vec<Result<()>>> {
        let mut outcomes = Vec::new();
        while outcomes.len() < entries.len() {
            let rest = &entries[outcomes.len()..];
            let batch = &rest[..rest.len().min(MAX_PUSH_ENTRIES)];
            let PushOutcome {
                applied,
                rejected,
                changes,
                cursor,
                ..
            } = self.origin.push(batch)?;
            changes.into_iter().for_each(&mut observe);
            if applied > 0 {
                self.has_sent.store(true, Ordering::Relaxed);
                *self.acknowledged.lock() = cursor;
            }
            outcomes.extend((0..applied).map(|_| Ok(())));

            match rejected {
                Some(PushRejection::Failed(error, _)) => match error.kind() {
                    // The response reached its size limit. Send the rest in another request.
                    ErrorKind::Unavailable if applied > 0 => {}
                    // The server is responding, so it is not unavailable as a whole. Something
                    // that this entry touches is locked, which affects only this entry.
                    ErrorKind::Unavailable => {
                        outcomes.push(Err(Error::new(ErrorKind::Locked, error.to_string())));
                    }
                    // The id of a new node may already be in use, so a retry needs fresh ids.
                    ErrorKind::Invalid => {
                        self.drop_ids()?;
                        outcomes.push(Err(error));
                    }
                    _ => outcomes.push(Err(error)),
                },
                Some(PushRejection::MissingChunks(_)) => {
                    let error = Error::conflict("the server is missing some of its chunks again");
                    outcomes.push(Err(error));
                }
                None => {}
            }
        }
        Ok(outcomes)
    }
}

/// Returns the step that removes the server's file or symlink `remote`, unless it has changed.
pub(super) fn unlink_file_step(at: Location, remote: &Item) -> OutboxStep {
    let was = match &remote.content {
        ItemContent::File(manifest_root) => Some(manifest_root.clone()),
        _ => None,
    };
    OutboxStep::Unlink {
        at,
        node: NodeId(remote.id.number),
        was,
        what: Removal::File,
    }
}

/// Tells the server that the next file with the name of `node` must not inherit the node's links.
pub(super) fn not_a_save(node: NodeId) -> NameChange {
    NameChange {
        node,
        timing: NameTiming::NotASave,
    }
}

/// Returns the node that a step parks, if any.
pub(super) fn parked_node(step: &OutboxStep) -> Option<NodeId> {
    let OutboxStep::Rename { node, from, to, .. } = step else {
        return None;
    };
    is_parked_name(&to.1, &from.1, *node).then_some(*node)
}

/// Returns the nodes that a step changes, except for one that it removes.
fn changed_nodes(step: &OutboxStep) -> Vec<NodeId> {
    let mut nodes = step.touched().nodes;
    if let OutboxStep::Unlink { node: removed, .. } = step {
        nodes.retain(|node| node != removed);
    }
    nodes
}

/// Converts the last component of a path to a node name.
///
/// # Errors
/// `NameTooLong` or `Invalid` if it is not a valid name.
pub(super) fn node_name(path: &[u8]) -> Result<Name> {
    Name::new(larder_policy::folder_sync::path::name(path))
}

/// Returns a step that commits `item` again, without changing the server's `node`.
pub(super) fn confirmation_step(node: NodeId, item: &Item) -> OutboxStep {
    let mtime = item.attributes.mtime;
    match &item.content {
        ItemContent::File(content) => OutboxStep::Content {
            node,
            was: Some(content.clone()),
            head: content.clone(),
            mtime,
        },
        _ => OutboxStep::Attrs {
            node,
            attrs: Attrs {
                mtime: Some(mtime),
                ..Attrs::default()
            },
        },
    }
}
