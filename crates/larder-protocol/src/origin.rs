//! A server as a device sees it: the calls of the protocol and their results.
//!
//! Calls block, and each has a timeout. Everything that a server sends is validated before it is used.

use crate::{Cancel, FileChunk, HeldFile, RulesRecord, SendingPause, WantedSlices};
use bytes::Bytes;
use larder_core::{
    ChunkId, Cursor, DrivePath, Error, KeepHeld, Name, NodeId, NodeWithXattrs, OutboxEntry, Result,
};
use std::time::Duration;

/// Receives the index of each requested chunk and its body, or `None` if the source does not have it.
pub type ChunkCallback<'a> = &'a mut dyn FnMut(usize, Option<Bytes>) -> Result<()>;

/// A project as the server describes it.
#[derive(Clone, Debug)]
pub struct RemoteProject {
    /// Its top folder.
    pub root: NodeWithXattrs,
    /// The present position in the change feed. Everything read later is at least as new.
    pub cursor: Cursor,
}

/// One page of a folder listing, in byte order of the names.
#[derive(Clone, Debug, Default)]
pub struct FolderPage {
    /// Names and their nodes.
    pub entries: Vec<(Name, NodeWithXattrs)>,
    /// The name after which the next page starts; `None` at the end of the folder.
    pub next: Option<Name>,
}

/// A change with the resulting state, so that applying it twice or late is idempotent.
#[derive(Clone, Debug)]
pub enum RemoteChange {
    /// The node that a name in a folder leads to now.
    Name {
        /// The folder.
        parent: NodeId,
        /// The name.
        name: Name,
        /// The node; `None` if the name is gone.
        node: Option<Box<NodeWithXattrs>>,
    },
    /// A node as it is now.
    Node(Box<NodeWithXattrs>),
    /// A node that lost its last name.
    Gone(NodeId),
}

/// The reason for which a call of [`Origin::wait`] ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WaitOutcome {
    /// There are new changes.
    pub changes: bool,
    /// The rules of the device changed.
    pub rules: bool,
}

/// The space of a project with a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuotaSpace {
    /// Bytes of its files.
    pub used_bytes: u64,
    /// Bytes by which they can grow.
    pub available_bytes: u64,
}

/// One page of the change feed.
#[derive(Clone, Debug, Default)]
pub struct FeedPage {
    /// The changes, oldest first.
    pub news: Vec<RemoteChange>,
    /// The position after the last of them.
    pub cursor: Cursor,
    /// There are more.
    pub more: bool,
    /// The space of the project; `None` without a quota, and from earlier servers.
    pub space: Option<QuotaSpace>,
}

/// The server's response to pushed entries.
#[derive(Debug, Default)]
pub struct Pushed {
    /// The number of entries, from the first on, that are applied and durable.
    pub done: usize,
    /// Why the next entry was not applied; `None` if all were, or if the rest needs another request.
    pub refused: Option<Refused>,
    /// The present state of everything that those entries and the refused one touch.
    pub news: Vec<RemoteChange>,
    /// A position in the change feed behind those entries; `None` if there are none, and from earlier
    /// servers.
    pub cursor: Option<Cursor>,
}

/// Why the server did not apply an entry.
#[derive(Debug)]
pub enum Refused {
    /// The server lacks these chunks of its content, which must be sent first.
    Lacks(Vec<ChunkId>),
    /// A precondition does not hold, or the operation is impossible.
    Failed(Error),
}

/// A project at a server.
///
/// Every call may fail with `Unavailable` if the server cannot be reached or does not answer in time, with
/// `Denied` if it no longer accepts the device, and with `Corrupt` if its response is invalid.
pub trait Origin: Send + Sync {
    /// Returns the project.
    ///
    /// # Errors
    /// `NotFound` if the project does not exist.
    fn project(&self) -> Result<RemoteProject>;

    /// Returns up to `limit` entries of a folder after the name `after`.
    ///
    /// # Errors
    /// `NotFound`, `NotADirectory`.
    fn entries(&self, folder: NodeId, after: Option<&Name>, limit: usize) -> Result<FolderPage>;

    /// Returns the node that `name` in `folder` leads to.
    ///
    /// # Errors
    /// `NotFound` and `NotADirectory` for the folder.
    fn find(&self, folder: NodeId, name: &Name) -> Result<Option<NodeWithXattrs>>;

    /// Fetches chunks of the content of file `of` in one request. Calls `arrived` for each chunk as it
    /// arrives, with its index in `ids` and its body, which is not verified yet, or `None` if the server does
    /// not have the chunk for this file. If peers send some, they arrive in any order. `cancel` ends the call
    /// from another thread, with `Unavailable`.
    ///
    /// # Errors
    /// Errors from `arrived`, which end the call.
    fn chunks(&self, of: NodeId, ids: &[ChunkId], cancel: &Cancel, arrived: ChunkCallback<'_>) -> Result<()>;

    /// Returns true if other devices in this network are known, so that [`Origin::slices`] may get any.
    /// Never waits.
    fn has_neighbours(&self) -> bool {
        false
    }

    /// Fetches the missing slices of a file from neighbours, as far as they have them. Calls `arrived` once
    /// for each, in any order, with its index among the missing ones and its body.
    ///
    /// # Errors
    /// Errors from `arrived`, which end the call; `Unavailable` if it was cancelled.
    fn slices(&self, _wanted: &WantedSlices<'_>, _arrived: ChunkCallback<'_>) -> Result<()> {
        Ok(())
    }

    /// Does the same as [`Origin::chunks`] for chunks of several files, in one request.
    /// `arrived` also gets `None` for a chunk that
    /// only [`Origin::chunks`] returns, because the server has to fetch it from a device.
    ///
    /// # Errors
    /// Errors from `arrived`, which end the call; `NotFound` or `Unsupported` by earlier servers.
    fn file_chunks(&self, _wanted: &[FileChunk], _arrived: ChunkCallback<'_>) -> Result<()> {
        Err(Error::unsupported("the server sends chunks of one file in a request"))
    }

    /// Returns the names of the devices that have published the file at `path`; none if the server does not
    /// answer within some seconds.
    fn held_by(&self, _path: &DrivePath) -> Vec<String> {
        Vec::new()
    }

    /// Prepares for the next call of [`Origin::chunks`], so that it is faster.
    fn prepare(&self) {}

    /// Returns a number that grows whenever anything is received from the server, so that callers can find
    /// out whether it responds.
    fn received(&self) -> u64;

    /// Returns up to `limit` changes after `after`.
    ///
    /// # Errors
    /// `Conflict` if the feed no longer reaches back that far.
    fn changes(&self, after: &Cursor, limit: usize) -> Result<FeedPage>;

    /// Returns the chunks among `ids` that the server does not have, in the same order. Takes at most
    /// [`ASKED_MAX`](crate::ASKED_MAX) ids.
    fn missing(&self, ids: &[ChunkId]) -> Result<Vec<ChunkId>>;

    /// Checks that files can grow by `growth_bytes`, before their chunks are sent. Earlier servers find out
    /// only when the changes are pushed.
    ///
    /// # Errors
    /// `NoSpace` if a quota does not allow it.
    fn check_room(&self, _growth_bytes: u64) -> Result<()> {
        Ok(())
    }

    /// Sends up to [`SENT_MAX`](crate::SENT_MAX) chunks in one request, of up to
    /// [`SENT_MAX_BYTES`](crate::SENT_MAX_BYTES) in all.
    ///
    /// # Errors
    /// `NoSpace` if the server has no room for them.
    fn send(&self, bodies: &[Bytes]) -> Result<()>;

    /// Reports to the server that this device has the chunks of up to [`HELD_MAX`](crate::HELD_MAX) contents.
    /// The server then accepts them without these chunks, but not without the pages of their manifests.
    ///
    /// # Errors
    /// `Denied` if the device may not write; `Unsupported` by earlier servers.
    fn hold(&self, _files: &[HeldFile], _keep: KeepHeld) -> Result<()> {
        Err(Error::unsupported("the server takes no files whose content stays on a device"))
    }

    /// Sends chunks of such contents to the server whenever it requests them, until the connection ends.
    /// `find` appends a chunk of a file to a message, or nothing if it is not on this device any more. No
    /// chunk is sent while `pause` returns a pause.
    ///
    /// # Errors
    /// `Denied` if the device may not write; `Unsupported` by earlier servers.
    fn serve(
        &self,
        _find: &mut dyn FnMut(NodeId, &ChunkId, &mut Vec<u8>),
        _pause: &dyn Fn() -> Option<SendingPause>,
    ) -> Result<()> {
        Err(Error::unsupported("the server requests no files from devices"))
    }

    /// Asks the server to apply up to [`PUSHED_MAX`](crate::PUSHED_MAX) entries in order. It stops at the
    /// first one that it refuses.
    ///
    /// # Errors
    /// `Denied` if the device may not write. After the errors of every call, it is unknown how many entries
    /// were applied.
    fn push(&self, entries: &[OutboxEntry]) -> Result<Pushed>;

    /// Does the same for entries that may refer to held contents, although the server lacks their chunks.
    /// Otherwise, this device relies on the server for all that it sends. New contents may also share such
    /// chunks with the files that they change, and with up to [`SOURCES_MAX`](crate::SOURCES_MAX) others.
    ///
    /// # Errors
    /// Same as [`Origin::push`].
    fn push_held(&self, entries: &[OutboxEntry], _sources: &[NodeId]) -> Result<Pushed> {
        // An earlier server requires all chunks.
        self.push(entries)
    }

    /// Reserves a range of ids for nodes that are created on this device: 2^40 of them, from `range << 40`
    /// on.
    ///
    /// # Errors
    /// `Denied` if the device may not write.
    fn range(&self) -> Result<u32>;

    /// Ends every call in progress and fails all later ones.
    fn end(&self);

    /// Waits until there are changes after `after`, or the device has other rules than those of version
    /// `rules`, but at most for `limit`. Returns which of them is the case.
    fn wait(&self, after: &Cursor, rules: u64, limit: Duration) -> Result<WaitOutcome>;

    /// Returns the rules of `device` from the server; with `None` those of this device.
    ///
    /// # Errors
    /// `NotFound` if the device does not exist or belongs to another user.
    fn rules(&self, device: Option<&str>) -> Result<RulesRecord>;

    /// Replaces rules of version `was` and returns the new ones.
    ///
    /// # Errors
    /// `NotFound` as for [`Origin::rules`]; `Conflict` if the rules have another version by now; `Invalid` if
    /// `text` is not a valid list of rules.
    fn set_rules(&self, device: Option<&str>, was: u64, text: &str) -> Result<RulesRecord>;
}
