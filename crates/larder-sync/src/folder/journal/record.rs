//! The format of the journal's file.
//!
//! | bytes | what |
//! |---|---|
//! | 4 | length of a transaction, little endian |
//! | 4 | CRC-32C of the transaction, little endian |
//! | | the transaction: a list of [`JournalRecord`], in the format of postcard |
//!
//! The journal has the version of the directory that holds all sync state, which the caller checks.

use super::first_format::FirstCommonState;
use larder_core::{Cursor, NodeId, OpId, OutboxStep, Timestamp};
use larder_policy::folder_sync::{
    ChangeToken, CommonState, FolderTimes, ItemId, SideState, TreePath,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A change to the last common state. Variants are stored by index, so new ones must be added at
/// the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum JournalRecord {
    /// `Synced` in the layout of earlier releases.
    FirstSynced(TreePath, FirstCommonState),
    /// Neither side has the path.
    Forgotten(TreePath),
    /// An item was moved, along with its descendants.
    Moved { from: TreePath, to: TreePath },
    /// The identity of the two synced folders.
    Pair(Pair),
    /// The position up to which the server's changes were read.
    FeedPosition(FeedPosition),
    /// The node ids that 62f1a01b had reserved for the folder. Their range is no longer used.
    Reserved(Vec<u8>),
    /// The on-disk alias for the last component of a path, or `None` if the real name is in use
    /// again.
    Alias(TreePath, Option<Vec<u8>>),
    /// The times of a folder, keyed by the server's node id so that they survive renames.
    Times(NodeId, FolderTimeRecord),
    /// An intent record for a step that is about to start, keyed by path. If the run is
    /// interrupted, the next run determines whether the step completed.
    Begun(TreePath, PendingStep),
    /// The step is done or has failed, and the journal has its outcome.
    Ended(TreePath),
    /// A position in the server's change feed after changes that this folder has sent.
    Acknowledged(Cursor),
    /// The generation that the local folder's marker file has reached.
    Generation(u64),
    /// Both sides agree about a path.
    Synced(TreePath, CommonState),
}

impl JournalRecord {
    /// Returns true if the record changes which items the local folder is known to have, or will do
    /// so once its step completes.
    pub(crate) fn changes_items(&self) -> bool {
        matches!(
            self,
            Self::Synced(..)
                | Self::FirstSynced(..)
                | Self::Forgotten(_)
                | Self::Moved { .. }
                | Self::Begun(..)
        )
    }
}

/// A step that may have completed without being recorded if the run was interrupted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PendingStep {
    pub(crate) kind: StepKind,
    /// The records to commit if the step completed.
    pub(crate) on_completion: Vec<JournalRecord>,
}

/// The information needed to tell whether a step completed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum StepKind {
    /// A commit on the server. The server applies each entry only once, and recognizes a resent
    /// entry.
    Commit(OpId, Vec<OutboxStep>),
    /// A local item is moved to the path.
    Place {
        /// The identity of the item.
        id: ItemId,
        /// The item's previous path. `folder` identifies the parent of that path.
        from: TreePath,
        folder: ItemId,
        /// The item that it replaces.
        replaces: Option<ChangeToken>,
        /// The machine's boot id.
        boot_id: String,
    },
}

/// Identifies the local folder and the server's folder that the common state belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pair {
    /// The id in the marker file of the local folder.
    pub(crate) marker: String,
    /// The project's id.
    pub(crate) project: String,
    /// The node id and creation time of the server's folder. The time is needed because other
    /// servers use the same ids.
    pub(crate) folder: ItemId,
    /// Whether extended attributes are synced.
    pub(crate) with_xattrs: bool,
    /// A hash of the exclude patterns. If it differs, a run compares everything again.
    pub(crate) patterns_hash: u64,
}

/// A position in the server's change feed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FeedPosition {
    /// The cursor; `None` if all folders have to be listed.
    pub(crate) cursor: Option<Cursor>,
    /// The server's differences from the common state, as of this position, that have not been
    /// synced yet.
    pub(crate) unsynced_changes: BTreeMap<TreePath, SideState>,
}

/// The mtimes of a folder, and the server state that they were read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FolderTimeRecord {
    /// The mtime on both sides.
    pub(crate) times: FolderTimes,
    /// The folder's ctime on the server. A device sends this to prove that it knows the folder's
    /// current state.
    pub(crate) ctime: Timestamp,
}

/// Encodes a transaction.
pub(super) fn encode_transaction(records: &[JournalRecord]) -> Vec<u8> {
    let payload = postcard::to_vec(records).expect("plain values always serialize");
    let length = (payload.len() as u32).to_le_bytes();
    [
        &length[..],
        &crc32c::crc32c(&payload).to_le_bytes(),
        &payload,
    ]
    .concat()
}

/// Returns the payload of the first transaction and the remaining bytes, or `None` if the
/// transaction is incomplete or corrupt.
pub(super) fn split_transaction(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (checksum, rest) = rest.split_first_chunk::<4>()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    // A crash can leave zeros, which look like an empty payload with a correct checksum.
    if payload.is_empty() || crc32c::crc32c(payload) != u32::from_le_bytes(*checksum) {
        return None;
    }
    Some((payload, rest))
}

/// Decodes the payload of a transaction. Returns `None` if it is in another version's format.
pub(super) fn decode_records(payload: &[u8]) -> Option<Vec<JournalRecord>> {
    let (records, rest) = postcard::take_from_bytes(payload).ok()?;
    rest.is_empty().then_some(records)
}
