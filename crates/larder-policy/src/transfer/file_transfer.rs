//! The state machine for one transfer. Permissions are checked in `roles`, and
//! `larder_services::transfers` persists each change.

use super::TransferState;
use larder_core::{Error, ErrorCode, Result};
use serde::{Deserialize, Serialize};

/// Maximum number of sources that a transfer tracks. The transfer also fails once this many sources
/// have been rejected.
const MAX_SOURCES: usize = 16;

/// The source of a transfer's content.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferSource {
    /// The content is stored on the server.
    Server,
    /// The content is hosted on the device with this id.
    Device(String),
}

impl TransferSource {
    /// Returns the id of the device; `None` for the server.
    pub fn device(&self) -> Option<&str> {
        match self {
            TransferSource::Server => None,
            TransferSource::Device(id) => Some(id),
        }
    }
}

/// An input that can change the state of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferInput {
    /// The receiver has verified this many bytes of the file.
    Arrived(u64),
    /// The current source cannot send the file, or sent corrupt content. Carries the reason.
    Rejected(String),
    /// The receiver gave up for a reason that is not the source's fault, such as a full disk.
    Aborted(String),
    /// A user pauses the transfer.
    Pause,
    /// A user resumes the transfer.
    Resume,
    /// A user cancels the transfer.
    Cancel,
    /// A source that has the file became reachable.
    Online(TransferSource),
    /// A source became unreachable.
    Offline(TransferSource),
    /// The transfer's deadline passed.
    Expired,
}

/// An entry in the log of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferEvent {
    /// Data started flowing, including after a pause or a change of source. Every `Completed` is
    /// preceded by `Started`, with only `Progress` events in between.
    Started,
    /// More bytes have arrived.
    Progress,
    /// A user paused the transfer.
    Paused,
    /// The receiver has the whole file.
    Completed,
    /// The transfer stopped before the whole file arrived.
    Failed,
    /// A user canceled the transfer.
    Cancelled,
}

/// A file on its way from a source to a receiver.
///
/// # Examples
/// ```rust
/// use larder_policy::transfer::{TransferEvent, TransferInput};
/// use larder_policy::{FileTransfer, TransferSource, TransferState};
///
/// let mut transfer = FileTransfer::new(100, vec![TransferSource::Server]);
/// assert_eq!(transfer.handle(TransferInput::Arrived(0))?, [TransferEvent::Started]);
/// assert_eq!(transfer.handle(TransferInput::Arrived(100))?, [TransferEvent::Completed]);
/// assert_eq!(transfer.state(), TransferState::Completed);
/// # Ok::<(), larder_core::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTransfer {
    state: TransferState,
    total_bytes: u64,
    done_bytes: u64,
    /// The reachable sources, best first. The first source is the one in use.
    sources: Vec<TransferSource>,
    /// The sources that failed to deliver the correct content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "rejected")]
    rejected_sources: Vec<TransferSource>,
    /// The failure reason, if the transfer failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The code of the failure, if it has one.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "ErrorCode::deserialize_known"
    )]
    code: Option<ErrorCode>,
}

impl FileTransfer {
    /// Creates a transfer for a file of `total_bytes`. `sources` lists the reachable sources, best
    /// first.
    pub fn new(total_bytes: u64, sources: Vec<TransferSource>) -> Self {
        let state = TransferState::Pending;
        Self {
            state,
            total_bytes,
            done_bytes: 0,
            sources,
            rejected_sources: Vec::new(),
            reason: None,
            code: None,
        }
    }

    /// Returns the state.
    pub fn state(&self) -> TransferState {
        self.state
    }

    /// Returns the size of the file.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the number of bytes that the receiver has. This never decreases.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes
    }

    /// Returns the current source, or `None` if no source is reachable.
    pub fn source(&self) -> Option<&TransferSource> {
        self.sources.first()
    }

    /// Returns the sources that failed to deliver the correct content. They are not used again.
    pub fn rejected_sources(&self) -> &[TransferSource] {
        &self.rejected_sources
    }

    /// Inherits the rejected sources of `earlier`, a transfer of the same content that this
    /// transfer replaces.
    pub fn inherit_rejected(&mut self, earlier: &FileTransfer) {
        self.rejected_sources.clone_from(&earlier.rejected_sources);
        self.sources
            .retain(|source| !self.rejected_sources.contains(source));
    }

    /// Returns the failure reason, if the transfer failed.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Returns the code of a failed or cancelled transfer, and `None` in every other state.
    pub fn error_code(&self) -> Option<ErrorCode> {
        match self.state {
            TransferState::Failed => Some(self.code.unwrap_or(ErrorCode::TransferFailed)),
            TransferState::Cancelled => Some(ErrorCode::TransferCancelled),
            _ => None,
        }
    }

    /// Raises the progress to `done_bytes` without changing the state, for example to restore
    /// progress that was not persisted along with the state.
    pub fn restore_progress(&mut self, done_bytes: u64) {
        self.done_bytes = self.done_bytes.max(done_bytes.min(self.total_bytes));
    }

    /// Applies an input, and returns the events to log, in order.
    ///
    /// # Errors
    /// `Conflict` if a user pauses or resumes a finished transfer, or cancels a transfer that has
    /// already completed or failed.
    pub fn handle(&mut self, input: TransferInput) -> Result<Vec<TransferEvent>> {
        let before = self.state;
        if before.is_finished() {
            let is_too_late = match input {
                TransferInput::Pause | TransferInput::Resume => true,
                TransferInput::Cancel => before != TransferState::Cancelled,
                // Ignore all other inputs, because reports may still have been in flight when the
                // transfer finished.
                _ => false,
            };
            if is_too_late {
                return Err(Error::conflict("the transfer has ended")
                    .with_hint("`larder admin transfers` shows its outcome"));
            }
            return Ok(Vec::new());
        }

        match input {
            TransferInput::Arrived(bytes) => return Ok(self.on_arrived(bytes)),
            TransferInput::Rejected(reason) => self.reject_source(reason),
            TransferInput::Aborted(reason) => self.fail(ErrorCode::TransferFailed, reason),
            TransferInput::Pause => self.state = TransferState::Paused,
            TransferInput::Resume if before == TransferState::Paused => {
                self.state = TransferState::Pending
            }
            TransferInput::Resume => {}
            TransferInput::Cancel => self.state = TransferState::Cancelled,
            TransferInput::Online(source) => self.add_source(source),
            TransferInput::Offline(source) => self.remove_source(&source),
            TransferInput::Expired if self.sources.is_empty() => {
                let reason = "no device that has the file could be reached in time";
                self.fail(ErrorCode::SourceUnreachable, reason.to_owned());
            }
            TransferInput::Expired => self.fail(
                ErrorCode::TransferExpired,
                "the file did not arrive in time".to_owned(),
            ),
        }

        let event = match self.state {
            state if state == before => None,
            TransferState::Paused => Some(TransferEvent::Paused),
            TransferState::Cancelled => Some(TransferEvent::Cancelled),
            TransferState::Failed => Some(TransferEvent::Failed),
            TransferState::Pending | TransferState::InProgress | TransferState::Completed => None,
        };
        Ok(event.into_iter().collect())
    }

    fn on_arrived(&mut self, bytes: u64) -> Vec<TransferEvent> {
        let before_bytes = self.done_bytes;
        self.restore_progress(bytes);
        let is_complete = self.done_bytes == self.total_bytes;
        let mut events = Vec::new();
        let may_start = self.state == TransferState::Pending && !self.sources.is_empty();
        // The last bytes may have arrived during a pause, or from an unknown source. `Started` must
        // still precede `Completed` in that case.
        if may_start || (is_complete && self.state != TransferState::InProgress) {
            self.state = TransferState::InProgress;
            events.push(TransferEvent::Started);
        }
        if is_complete {
            self.state = TransferState::Completed;
            events.push(TransferEvent::Completed);
        } else if self.done_bytes > before_bytes && self.state == TransferState::InProgress {
            events.push(TransferEvent::Progress);
        }
        events
    }

    fn add_source(&mut self, source: TransferSource) {
        let is_known = self.sources.contains(&source) || self.rejected_sources.contains(&source);
        if !is_known && self.sources.len() < MAX_SOURCES {
            self.sources.push(source);
        }
    }

    fn remove_source(&mut self, source: &TransferSource) {
        if self.source() == Some(source) {
            self.wait_for_source();
        }
        self.sources.retain(|other| other != source);
    }

    /// Switches to the next source, or fails if there is none.
    fn reject_source(&mut self, reason: String) {
        if !self.sources.is_empty() {
            self.rejected_sources.push(self.sources.remove(0));
        }
        if self.sources.is_empty() || self.rejected_sources.len() >= MAX_SOURCES {
            self.fail(ErrorCode::SourceFailed, reason);
        } else {
            self.wait_for_source();
        }
    }

    fn wait_for_source(&mut self) {
        if self.state == TransferState::InProgress {
            self.state = TransferState::Pending;
        }
    }

    fn fail(&mut self, code: ErrorCode, reason: String) {
        self.code = Some(code);
        self.state = TransferState::Failed;
        self.reason = Some(reason);
    }
}
