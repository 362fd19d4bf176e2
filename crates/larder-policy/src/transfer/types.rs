//! Scope, state and progress types for transfers, shared by the planner, device fetches, server
//! transfers and the CLI.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The transfers that a command applies to. `T` is the selector: a path, a node or a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TransferScope<T> {
    /// One job, one file, or the files below a folder.
    #[serde(rename = "path")]
    Only(T),
    /// All transfers, including later ones.
    All,
}

/// The state of a transfer. Servers persist the variant index, so new states must be added at the
/// end.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum TransferState {
    /// Data is being transferred.
    InProgress,
    /// Waiting for a source, for a turn, or for the first bytes.
    #[default]
    Pending,
    /// Paused by a user.
    Paused,
    /// Stopped before the whole file arrived.
    Failed,
    /// Canceled by a user.
    Cancelled,
    /// The receiver has the whole file.
    Completed,
}

impl TransferState {
    /// All states, in declaration order.
    pub const ALL: [TransferState; 6] = [
        TransferState::InProgress,
        TransferState::Pending,
        TransferState::Paused,
        TransferState::Failed,
        TransferState::Cancelled,
        TransferState::Completed,
    ];

    /// Returns the name that the CLI shows for a fetch in this state. Other programs parse these
    /// names.
    pub fn as_str(self) -> &'static str {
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
    pub fn is_finished(self) -> bool {
        matches!(
            self,
            TransferState::Failed | TransferState::Cancelled | TransferState::Completed
        )
    }
}

/// A number of bytes and of chunks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number of file bytes that the chunks cover.
    pub bytes: u64,
    /// The number of distinct chunks.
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
    /// The current state.
    pub state: TransferState,
    /// The amount transferred so far.
    pub done: Amount,
    /// The total amount, including `done`. `chunks` is 0 until the chunk count is known.
    pub total: Amount,
    /// Bytes per second over the last ten seconds.
    pub speed_bytes_per_s: f64,
}

impl TransferProgress {
    /// Returns the number of bytes remaining.
    pub fn remaining_bytes(&self) -> u64 {
        self.total.bytes.saturating_sub(self.done.bytes)
    }

    /// Returns the time remaining at the current speed, or `None` if the speed is zero.
    pub fn time_remaining(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.remaining_bytes() as f64 / self.speed_bytes_per_s).ok()
    }
}
