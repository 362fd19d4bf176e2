//! The interface through which a device talks to a server, and the types that its calls return.
//!
//! All calls are blocking and have a timeout. Everything received from the server is validated
//! before use.

use crate::{
    Cancel, Departure, FileChunk, HostedFile, HostedOnlyFile, NewPlace, RemoteLock, RulesRecord,
    SendingPause, WantedSlices, WireCopies, WireMove, WireMoved, WireReportedCopies,
};
use bytes::Bytes;
use larder_core::{
    ChunkId, Cursor, DrivePath, Error, FailedStep, KeepHosted, Location, Name, Node, NodeId,
    NodeWithXattrs, OutboxEntry, Result,
};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A callback that receives the index and data of each requested chunk. The data is `None` if the
/// source does not have the chunk.
pub type ChunkCallback<'a> = &'a mut dyn FnMut(usize, Option<Bytes>) -> Result<()>;

/// Appends a chunk of a file on this device to the buffer, or nothing if the chunk no longer
/// exists. Fails if the file is paused.
pub type ReadHostedChunk<'a> = &'a mut dyn FnMut(NodeId, &ChunkId, &mut Vec<u8>) -> Result<()>;

/// A project as the server describes it.
#[derive(Clone, Debug)]
pub struct RemoteProject {
    /// The root folder.
    pub root: NodeWithXattrs,
    /// The current position in the change feed. Anything read afterward is at least this recent.
    pub cursor: Cursor,
}

/// One page of a folder listing, sorted bytewise by name.
#[derive(Clone, Debug, Default)]
pub struct FolderPage {
    /// Names and their nodes.
    pub entries: Vec<(Name, NodeWithXattrs)>,
    /// The name after which the next page starts, or `None` on the last page.
    pub next: Option<Name>,
}

/// The listings of many folders.
#[derive(Clone, Debug, Default)]
pub struct TreePage {
    /// The number of requested folders that were processed, counting from the first. At least 1.
    pub done: usize,
    /// Folders with the first page of their entries, in breadth-first order.
    pub folders: Vec<(NodeId, FolderPage)>,
    /// The folders that were left out because they are damaged, rather than missing.
    pub damaged: Vec<NodeId>,
}

/// A change on the server. It carries the resulting state, so applying it twice or late is
/// harmless.
#[derive(Clone, Debug)]
pub enum RemoteChange {
    /// The node that a name in a folder now refers to.
    Name {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The node, or `None` if the name no longer exists.
        node: Option<Box<NodeWithXattrs>>,
    },
    /// The current state of a node.
    Node(Box<NodeWithXattrs>),
    /// A node whose last name was removed.
    Gone(NodeId),
}

/// The quota usage of a project.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaSpace {
    /// Total size of the project's files, in bytes.
    pub used_bytes: u64,
    /// Bytes remaining under the quota.
    pub available_bytes: u64,
}

impl QuotaSpace {
    /// Returns the usage after the project has grown by `bytes`, which may be negative.
    #[must_use]
    pub fn after_growth(self, bytes: i64) -> Self {
        Self {
            used_bytes: self.used_bytes.saturating_add_signed(bytes),
            available_bytes: self
                .available_bytes
                .saturating_add_signed(bytes.saturating_neg()),
        }
    }
}

/// One page of the change feed.
#[derive(Clone, Debug, Default)]
pub struct FeedPage {
    /// The changes, oldest first.
    pub changes: Vec<RemoteChange>,
    /// The feed position after the last change.
    pub cursor: Cursor,
    /// Whether more changes follow this page.
    pub more: bool,
    /// Whether deleted nodes were purged in this part of the feed.
    pub has_purged: bool,
    /// The project's quota usage, or `None` if it has no quota.
    pub space: Option<QuotaSpace>,
    /// The free space of the server in whole MiB, if it is known.
    pub free_mib: Option<u64>,
    /// On the last page, the locks that block changes by this device.
    pub locks: Vec<RemoteLock>,
}

/// The current state of some names and nodes.
#[derive(Debug)]
pub struct StatePage {
    /// How many of the requested names, followed by the requested nodes, are described. At least
    /// one.
    pub done: usize,
    /// Their state.
    pub changes: Vec<RemoteChange>,
    /// The described nodes that are gone and cannot be restored.
    pub purged: Vec<NodeId>,
    /// The current position of the change feed, which shows whether the server has restarted.
    pub cursor: Cursor,
}

/// The server's response to pushed entries.
#[derive(Debug, Default)]
pub struct PushOutcome {
    /// The number of entries that were applied durably, counting from the first.
    pub applied: usize,
    /// Why the next entry was rejected. `None` if all entries were applied, or if the rest need
    /// another request.
    pub rejected: Option<PushRejection>,
    /// Further conflicts, in the order of their entries. The list may be incomplete.
    pub later_conflicts: Vec<LaterConflict>,
    /// The current state of everything touched by the applied entries and the rejected entry.
    pub changes: Vec<RemoteChange>,
    /// A change feed position after the applied entries. If none were applied, it only identifies
    /// the server process, so that a device can detect a restart.
    pub cursor: Option<Cursor>,
}

/// The reason the server rejected an entry.
#[derive(Debug)]
pub enum PushRejection {
    /// The entry refers to chunks that the server does not have. These chunks must be uploaded
    /// first.
    MissingChunks(Vec<ChunkId>),
    /// A precondition failed, or the operation is not possible. There is no step if the cause
    /// lies outside the entry, such as a lock or a quota.
    Failed(Error, Option<FailedStep>),
}

/// An entry behind the rejected one that would be rejected too, if it were sent on its own.
#[derive(Debug)]
pub struct LaterConflict {
    /// The position of the entry in the request.
    pub entry: usize,
    /// The step that expects another name or content.
    pub step: FailedStep,
    /// The current state of everything that the entry touches.
    pub changes: Vec<RemoteChange>,
}

/// A project on a server, as seen from a device.
///
/// Any call may fail with `Unavailable` if the server is unreachable or times out, with `Denied` if
/// the server no longer accepts the device, and with `Corrupt` if the response is invalid.
pub trait Origin: Send + Sync {
    /// Returns the project's root folder and current feed position.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn project(&self) -> Result<RemoteProject>;

    /// Lists up to `limit` entries of a folder, starting after the name `after`.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory` if `folder` is missing or is not a folder.
    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage>;

    /// Lists 1 to [`MAX_TREE_FOLDERS`](crate::MAX_TREE_FOLDERS) folders and then their descendants,
    /// as far as they fit in one response. A folder that is missing or damaged is left out, and
    /// [`Origin::entries`] returns the reason.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn tree(&self, folders: &[NodeId]) -> Result<TreePage>;

    /// Looks up `name` in `folder`.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory` if `folder` is missing or is not a folder.
    fn lookup(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>>;

    /// Returns the node at `path`, with one request for each name.
    ///
    /// # Errors
    /// `NotFound` or `NotADirectory` if there is none.
    fn resolve(&self, path: &DrivePath) -> Result<Node> {
        let mut node = self.project()?.root.node;
        for name in path.names() {
            let missing = || Error::not_found(format!("{path} does not exist"));
            node = self.lookup(node.id, name)?.ok_or_else(missing)?.node;
        }
        Ok(node)
    }

    /// Returns the current state of `names` and then of `nodes`, as far as they fit in one
    /// response. Takes 1 to [`MAX_QUERY_NODES`](crate::MAX_QUERY_NODES) of both together.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn states(&self, names: &[Location], nodes: &[NodeId]) -> Result<StatePage>;

    /// Describes those of `nodes` that have left the tree through a move to another project. Takes
    /// one request per [`MAX_QUERY_NODES`](crate::MAX_QUERY_NODES) nodes.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn departures(&self, _nodes: &[NodeId]) -> Result<HashMap<NodeId, Departure>> {
        Ok(HashMap::new())
    }

    /// Returns where a node is now, if it has moved to another project. See [`Origin::departures`].
    fn new_place(&self, node: NodeId) -> Result<Option<NewPlace>> {
        let departure = self.departures(&[node])?.remove(&node);
        Ok(departure.map(|departure| departure.place))
    }

    /// Returns those of `nodes` that have a working share link of their own, through which visitors
    /// can read. Such a folder has more readers than the folder next to it. Takes one request per
    /// [`MAX_QUERY_NODES`](crate::MAX_QUERY_NODES) nodes.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn linked(&self, nodes: &[NodeId]) -> Result<HashSet<NodeId>>;

    /// Moves a file or folder to another project, and returns its node there.
    ///
    /// # Errors
    /// `Unsupported` if the device has to copy the files instead; `Conflict` if a name has another
    /// node; the errors of a rename. After `Unavailable`, the outcome is unknown.
    fn move_out(&self, _request: &WireMove) -> Result<WireMoved> {
        Err(Error::unsupported(
            "the server does not move files between projects",
        ))
    }

    /// Reports the files and folders that have moved to another project as copies, so that stars
    /// and rules follow. Repeating a report does no harm.
    ///
    /// # Errors
    /// `NotFound` or `Denied` unless the user may write in both projects.
    fn report_copies(&self, _copies: &WireCopies) -> Result<WireReportedCopies> {
        Ok(WireReportedCopies::default())
    }

    /// Fetches chunks of the file `file` in a single request.
    ///
    /// Calls `on_chunk` for each chunk as it arrives, passing its index in `ids` and its data,
    /// which has not been verified yet. The data is `None` if the server does not have that chunk
    /// for this file. Chunks may arrive out of order if peers supply some of them. Another thread
    /// can use `cancel` to make the call fail with `Unavailable`.
    ///
    /// # Errors
    /// An error from `on_chunk` aborts the call and is returned.
    fn chunks(
        &self,
        file: NodeId,
        ids: &[ChunkId],
        cancel: &Cancel,
        on_chunk: ChunkCallback<'_>,
    ) -> Result<()>;

    /// Returns true if any peers are known on this network, in which case [`Origin::slices`] may be
    /// able to fetch from them. Never blocks.
    fn has_peers(&self) -> bool {
        false
    }

    /// Fetches as many of a file's missing slices (chunks) as peers can supply. Calls the callback
    /// once per slice, in any order, passing its index in the list of missing slices and its data.
    ///
    /// # Errors
    /// An error from the callback aborts the call and is returned. `Unavailable` if the call was
    /// canceled.
    fn slices(&self, _wanted: &WantedSlices<'_>, _on_chunk: ChunkCallback<'_>) -> Result<()> {
        Ok(())
    }

    /// Like [`Origin::chunks`], but fetches chunks of several files in a single request. The
    /// callback also receives `None` for any chunk that the server would have to fetch from a host
    /// device, or that a peer may have. Use [`Origin::chunks`] for those. A slice arrives with its
    /// proof, for [`ChunkSlice::verify`](crate::ChunkSlice::verify).
    ///
    /// # Errors
    /// An error from the callback aborts the call and is returned.
    fn file_chunks(
        &self,
        _wanted: &[FileChunk],
        _cancel: &Cancel,
        _on_chunk: ChunkCallback<'_>,
    ) -> Result<()> {
        Err(Error::unsupported(
            "the server only sends chunks of one file per request",
        ))
    }

    /// Returns the names of the devices that have published the file at `path`. The list is empty
    /// if the server does not respond within a few seconds.
    fn host_names(&self, _path: &DrivePath) -> Vec<String> {
        Vec::new()
    }

    /// Warms up for the next call to [`Origin::chunks`], to reduce its latency.
    fn warm_up(&self) {}

    /// Returns the round-trip time of the idle network, or zero if it is unknown. Never blocks.
    fn min_round_trip(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns a counter that increases whenever data arrives from the server. Callers use it to
    /// check that the server is responsive.
    fn received_counter(&self) -> u64;

    /// Returns up to `limit` changes that follow the cursor `after`.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage>;

    /// Returns the chunks among `ids` that the server does not have, in the same order. Takes at
    /// most [`MAX_MISSING_QUERY_IDS`](crate::MAX_MISSING_QUERY_IDS) ids.
    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>>;

    /// Checks that the quota allows another `growth_bytes`, before any chunks are uploaded.
    ///
    /// # Errors
    /// `Denied` for a viewer; `NoSpace` if a quota would be exceeded, which 0 bytes never do.
    fn check_quota(&self, _growth_bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Uploads up to [`MAX_UPLOAD_CHUNKS`](crate::MAX_UPLOAD_CHUNKS) chunks, totaling at most
    /// [`MAX_UPLOAD_BYTES`](crate::MAX_UPLOAD_BYTES), in a single request.
    ///
    /// # Errors
    /// `NoSpace` if the server does not have enough space.
    fn upload(&self, bodies: &[Bytes]) -> Result<()>;

    /// Like [`Origin::upload`], but another thread can use `cancel` to make the call fail with
    /// `Unavailable`.
    fn upload_cancelable(&self, bodies: &[Bytes], _cancel: &Cancel) -> Result<()> {
        self.upload(bodies)
    }

    /// Tells the server that this device hosts the chunks of up to
    /// [`MAX_HOSTED_FILES`](crate::MAX_HOSTED_FILES) files. The server then accepts those files
    /// without their chunks, although it still requires their manifest pages.
    ///
    /// # Errors
    /// `Denied` if the device does not have write access.
    fn register_hosted(&self, _files: &[HostedFile], _keep: KeepHosted) -> Result<()> {
        Err(Error::unsupported(
            "the server does not support device-hosted content",
        ))
    }

    /// Returns the `files` whose content depends on a host device, because the server lacks that
    /// content or only caches it. A user who could not upload the files gets an empty list.
    fn hosted_only(&self, _files: &[NodeId]) -> Result<Vec<HostedOnlyFile>> {
        Ok(Vec::new())
    }

    /// Serves the server's requests for device-hosted chunks until the connection closes.
    ///
    /// No chunks are sent while the second callback returns a pause.
    ///
    /// # Errors
    /// `Denied` if the device does not have write access.
    fn serve_hosted(
        &self,
        _find: ReadHostedChunk<'_>,
        _pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        Err(Error::unsupported(
            "the server does not request files from devices",
        ))
    }

    /// Has the server apply up to [`MAX_REQUEST_ENTRIES`](crate::MAX_REQUEST_ENTRIES) entries
    /// in order. The server stops at the first entry that it rejects.
    ///
    /// # Errors
    /// `Denied` if the device does not have write access. After one of the errors that any call can
    /// return, the number of applied entries is unknown.
    fn push(&self, entries: &[OutboxEntry]) -> Result<PushOutcome>;

    /// Like [`Origin::push`], but the entries may refer to device-hosted content whose chunks the
    /// server does not have. (With a plain push, the device relies on the server to store
    /// everything.)
    ///
    /// # Errors
    /// Same as [`Origin::push`].
    fn push_hosted(&self, entries: &[OutboxEntry]) -> Result<PushOutcome> {
        // An origin that does not implement `register_hosted` requires all chunks.
        self.push(entries)
    }

    /// Reserves 2^40 node ids for nodes created on this device, and returns the number of their
    /// range. The ids start at that number shifted left by 40 bits.
    ///
    /// # Errors
    /// `Denied` if the device does not have write access.
    fn reserve_id_range(&self) -> Result<u32>;

    /// Locks up to [`MAX_DEVICE_LOCKS`](crate::MAX_DEVICE_LOCKS) files for this device, or renews
    /// their locks, and releases its other locks. Skips files that are missing or in use.
    ///
    /// # Errors
    /// `Denied` if the device does not have write access.
    fn set_locks(&self, _files: &[Location]) -> Result<()> {
        Err(Error::unsupported(
            "the server does not lock files for devices",
        ))
    }

    /// Aborts all calls in progress and makes all later calls fail.
    fn shut_down(&self);

    /// Fetches the rules of `device`, or of this device if `device` is `None`.
    ///
    /// # Errors
    /// `NotFound` if the device does not exist or belongs to another user.
    fn rules(&self, device: Option<&str>) -> Result<RulesRecord>;

    /// Replaces the rules, provided that their current version is `expected_version`, and returns
    /// the new record.
    ///
    /// # Errors
    /// `NotFound` as for [`Origin::rules`], `Conflict` if the version has changed, and `Invalid` if
    /// `text` is not a valid list of rules.
    fn set_rules(
        &self,
        device: Option<&str>,
        expected_version: u64,
        text: &str,
    ) -> Result<RulesRecord>;
}
