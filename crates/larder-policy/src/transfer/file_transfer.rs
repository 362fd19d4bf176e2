//! The state of one transfer, and how it changes. It checks no permission: `parties` does.
//! `larder_team::transfers` stores each change.

use super::TransferState;
use larder_core::{Error, Result};
use serde::{Deserialize, Serialize};

/// The most sources that a transfer knows, and the most that may send wrong content before it fails.
const SOURCES_MAX: usize = 16;

/// The source of a transfer's content.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferSource {
    /// The server stores it.
    Server,
    /// The device with this id has it.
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
    /// The present source cannot send the file, or sent wrong content, for this reason.
    Rejected(String),
    /// The receiver gives up, for this reason, such as a full disk. That is not the fault of a source.
    GivenUp(String),
    /// A user pauses it.
    Pause,
    /// A user lets it go on.
    Resume,
    /// A user ends it.
    Cancel,
    /// A source that has the file can be reached.
    Online(TransferSource),
    /// A source can no longer be reached.
    Offline(TransferSource),
    /// Its time is over.
    Expired,
}

/// An entry in the log of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TransferEvent {
    /// Bytes begin to move, also after a pause or from another source. Each `Completed` follows such a start,
    /// with nothing but progress in between.
    Started,
    /// More bytes have arrived.
    Progress,
    /// A user has paused it.
    Paused,
    /// The receiver has the whole file.
    Completed,
    /// It ended without the whole file.
    Failed,
    /// A user has ended it.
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
    /// The sources that can be reached, best first. The first one sends the file.
    sources: Vec<TransferSource>,
    /// The sources that could not send the right content.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rejected: Vec<TransferSource>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

impl FileTransfer {
    /// Creates the transfer of a file of `total_bytes`. `sources` are those that can be reached, best first.
    pub fn new(total_bytes: u64, sources: Vec<TransferSource>) -> Self {
        let state = TransferState::Pending;
        Self { state, total_bytes, done_bytes: 0, sources, rejected: Vec::new(), reason: None }
    }

    /// Returns the state.
    pub fn state(&self) -> TransferState {
        self.state
    }

    /// Returns the size of the file.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns how much of the file the receiver has. It never shrinks.
    pub fn done_bytes(&self) -> u64 {
        self.done_bytes
    }

    /// Returns the source that sends the file, or `None` while none can be reached.
    pub fn source(&self) -> Option<&TransferSource> {
        self.sources.first()
    }

    /// Returns the sources that could not send the right content. They are not used again.
    pub fn rejected(&self) -> &[TransferSource] {
        &self.rejected
    }

    /// Leaves out the sources that `earlier` has rejected: a transfer of the same content, which this one
    /// replaces.
    pub fn adopt_rejected(&mut self, earlier: &FileTransfer) {
        self.rejected.clone_from(&earlier.rejected);
        self.sources.retain(|source| !self.rejected.contains(source));
    }

    /// Returns why it failed.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// Restores progress that was not stored with the rest.
    pub fn restore_progress(&mut self, done_bytes: u64) {
        self.done_bytes = self.done_bytes.max(done_bytes.min(self.total_bytes));
    }

    /// Applies an input. Returns the events for the log, in order.
    ///
    /// # Errors
    /// `Conflict` for an order of a user about a transfer that has ended in another way.
    pub fn handle(&mut self, input: TransferInput) -> Result<Vec<TransferEvent>> {
        let before = self.state;
        if before.has_ended() {
            let is_late = match input {
                TransferInput::Pause | TransferInput::Resume => true,
                TransferInput::Cancel => before != TransferState::Cancelled,
                // Reports may have been on their way.
                _ => false,
            };
            if is_late {
                return Err(
                    Error::conflict("the transfer has ended").advise("`larder admin transfers` says how")
                );
            }
            return Ok(Vec::new());
        }
        match input {
            TransferInput::Arrived(bytes) => return Ok(self.arrived(bytes)),
            TransferInput::Rejected(reason) => self.reject(reason),
            TransferInput::GivenUp(reason) => self.fail(reason),
            TransferInput::Pause => self.state = TransferState::Paused,
            TransferInput::Resume if before == TransferState::Paused => self.state = TransferState::Pending,
            TransferInput::Resume => {}
            TransferInput::Cancel => self.state = TransferState::Cancelled,
            TransferInput::Online(source) => self.add(source),
            TransferInput::Offline(source) => self.remove(&source),
            TransferInput::Expired if self.sources.is_empty() => {
                self.fail("no device that has the file could be reached in time".to_owned());
            }
            TransferInput::Expired => self.fail("the file did not arrive in time".to_owned()),
        }
        let event = match self.state {
            now if now == before => None,
            TransferState::Paused => Some(TransferEvent::Paused),
            TransferState::Cancelled => Some(TransferEvent::Cancelled),
            TransferState::Failed => Some(TransferEvent::Failed),
            TransferState::Pending | TransferState::InProgress | TransferState::Completed => None,
        };
        Ok(event.into_iter().collect())
    }

    fn arrived(&mut self, bytes: u64) -> Vec<TransferEvent> {
        let before_bytes = self.done_bytes;
        self.restore_progress(bytes);
        let is_whole = self.done_bytes == self.total_bytes;
        let mut events = Vec::new();
        let may_start = self.state == TransferState::Pending && !self.sources.is_empty();
        // The rest may have come during a pause, or from an unknown source.
        if may_start || (is_whole && self.state != TransferState::InProgress) {
            self.state = TransferState::InProgress;
            events.push(TransferEvent::Started);
        }
        if is_whole {
            self.state = TransferState::Completed;
            events.push(TransferEvent::Completed);
        } else if self.done_bytes > before_bytes && self.state == TransferState::InProgress {
            events.push(TransferEvent::Progress);
        }
        events
    }

    fn add(&mut self, source: TransferSource) {
        let is_known = self.sources.contains(&source) || self.rejected.contains(&source);
        if !is_known && self.sources.len() < SOURCES_MAX {
            self.sources.push(source);
        }
    }

    fn remove(&mut self, source: &TransferSource) {
        if self.source() == Some(source) {
            self.wait_for_source();
        }
        self.sources.retain(|other| other != source);
    }

    /// Goes on with another source, or fails if there is none.
    fn reject(&mut self, reason: String) {
        if !self.sources.is_empty() {
            self.rejected.push(self.sources.remove(0));
        }
        if self.sources.is_empty() || self.rejected.len() >= SOURCES_MAX {
            self.fail(reason);
        } else {
            self.wait_for_source();
        }
    }

    fn wait_for_source(&mut self) {
        if self.state == TransferState::InProgress {
            self.state = TransferState::Pending;
        }
    }

    fn fail(&mut self, reason: String) {
        self.state = TransferState::Failed;
        self.reason = Some(reason);
    }
}
