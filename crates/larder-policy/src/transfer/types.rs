//! The scope, the state and the progress of transfers. The planner, the fetches of a device, the transfers of
//! a server and the commands all use these.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The transfers that an order applies to. `T` selects some of them: a path, a node or a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransferScope<T> {
    /// One job, one file, or the files below a folder.
    #[serde(rename = "path")]
    Only(T),
    /// All transfers, including later ones.
    All,
    /// All fetches, including later ones.
    Down,
    /// All pushes, including later ones.
    Up,
}

impl<T> TransferScope<T> {
    /// Returns the same scope, selected in another way: by the node of its path, for example.
    pub fn try_map<U, E>(self, find: impl FnOnce(T) -> Result<U, E>) -> Result<TransferScope<U>, E> {
        Ok(match self {
            Self::Only(selected) => TransferScope::Only(find(selected)?),
            Self::All => TransferScope::All,
            Self::Down => TransferScope::Down,
            Self::Up => TransferScope::Up,
        })
    }
}

/// The state of a transfer. A server stores the position in this list, so add states at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferState {
    /// Bytes are moving.
    InProgress,
    /// It waits for a source, for its turn or for its first bytes.
    #[default]
    Pending,
    /// A user has paused it.
    Paused,
    /// It ended, and a part of the file is missing.
    Failed,
    /// A user has ended it.
    Cancelled,
    /// The receiver has the whole file.
    Completed,
}

impl TransferState {
    /// All states, in their order.
    pub const ALL: [TransferState; 6] = [
        TransferState::InProgress,
        TransferState::Pending,
        TransferState::Paused,
        TransferState::Failed,
        TransferState::Cancelled,
        TransferState::Completed,
    ];

    /// Returns the word that commands show for a fetch in this state. Other programs read these words.
    pub fn word(self) -> &'static str {
        match self {
            TransferState::InProgress => "active",
            TransferState::Pending => "queued",
            TransferState::Paused => "paused",
            TransferState::Failed => "failed",
            TransferState::Cancelled => "cancelled",
            TransferState::Completed => "done",
        }
    }

    /// Returns true for a final state.
    pub fn has_ended(self) -> bool {
        matches!(self, TransferState::Failed | TransferState::Cancelled | TransferState::Completed)
    }
}

/// A number of bytes and of chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Bytes of the file that they cover.
    pub bytes: u64,
    /// Chunks, each counted once.
    pub chunks: u64,
}

impl Amount {
    /// Returns the sum of both amounts.
    pub fn plus(self, more: Amount) -> Amount {
        Amount {
            bytes: self.bytes.saturating_add(more.bytes),
            chunks: self.chunks.saturating_add(more.chunks),
        }
    }
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct TransferProgress {
    /// Its state.
    pub state: TransferState,
    /// The part that is there.
    pub done: Amount,
    /// The whole, including `done`; `chunks` is 0 until their number is known.
    pub total: Amount,
    /// Bytes per second over the last ten seconds.
    pub speed_bytes_per_s: f64,
}

impl TransferProgress {
    /// Returns the bytes that are not there yet.
    pub fn left_bytes(&self) -> u64 {
        self.total.bytes.saturating_sub(self.done.bytes)
    }

    /// Returns the time left at the present speed; `None` while nothing moves.
    pub fn left(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.left_bytes() as f64 / self.speed_bytes_per_s).ok()
    }
}
