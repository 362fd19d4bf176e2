//! One transfer of a room, or an offer for all: its state and its timeouts. [`FileTransfer`] decides the
//! state, as for all transfers. This module turns presence and time into its inputs, and checks no
//! permission.

use crate::Now;
use crate::relay::Relay;
use larder_core::{Error, Result};
use larder_messages::{ROOM_NO_ACTIVITY, RoomFile, RoomMessage, RoomStatus, RoomTransfer, time};
use larder_policy::transfer::{TransferInput, fine_percent_of};
use larder_policy::{FileTransfer, Tick, TransferMeter, TransferSource, TransferState};
use std::sync::Arc;
use std::time::Duration;

/// A transfer is paused once its receiver is gone for this time.
const RECEIVER_GONE: Duration = Duration::from_secs(5);
/// It is cancelled once its sender is gone for this time.
const SENDER_GONE: Duration = Duration::from_secs(120);
/// Missing pieces are requested again after this time without activity. A request may have got lost.
const REQUEST_AGAIN: Duration = Duration::from_secs(10);
/// It is cancelled after this time without activity, if both ends are there and neither pauses.
const NO_ACTIVITY: Duration = Duration::from_secs(30);
/// A socket has to end after this time without a sign of life. A machine that sleeps closes none, and must
/// count as gone before its transfers are cancelled for lack of activity. A pong has two thirds of this time.
pub const SILENCE_MAX: Duration = NO_ACTIVITY.saturating_sub(Duration::from_secs(6));
/// It fails if it is not accepted, or paused, for this time.
const EXPIRY: Duration = Duration::from_secs(3600);
/// The error of a transfer whose sender was away for too long.
pub(crate) const SENDER_LEFT: &str = "the sender has left";

/// A transfer, or an offer for all.
pub(crate) struct Transfer {
    /// The description. [`Transfer::shown`] adds the state.
    pub(crate) entry: RoomTransfer,
    pub(crate) files: Arc<Vec<RoomFile>>,
    /// The memory that the list takes.
    pub(crate) list_bytes: usize,
    pub(crate) relay: Relay,
    /// The message that is due, whether or not the status has changed.
    pub(crate) news: Option<News>,
    /// True if a timeout has ended it, and not a person. The same offer then begins it again.
    pub(crate) has_lapsed: bool,
    state: FileTransfer,
    meter: TransferMeter,
    is_rejected: bool,
    /// True while the receiver is gone. It is paused then, and has no place in the limits.
    is_receiver_away: bool,
    /// True while a person has paused it. The receiver's return does not end that.
    is_held: bool,
    /// True once the receiver has requested content. From then on, its socket alone does not count as
    /// presence: the page may stay open while the download has broken off.
    has_read: bool,
    sender_left_at: Option<Tick>,
    receiver_left_at: Option<Tick>,
    wait: Wait,
    /// The last activity, or the start of this wait.
    since: Tick,
    requested_at: Tick,
    /// The status, the absence of the sender, and the bytes in the last message.
    announced: (RoomStatus, bool, u64),
}

/// The kind of a message about a transfer.
#[derive(Clone, Copy)]
pub(crate) enum News {
    Offer,
    Accept,
    Change,
}

/// What a transfer waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// A person has to accept or resume it, or a page has to compare hashes.
    Person,
    /// Bytes should move.
    Bytes,
    /// Something with a timeout of its own, or nothing.
    Other,
}

/// Which ends of a transfer have a socket. That of the receiver counts only if the transfer may run.
#[derive(Clone, Copy)]
pub(crate) struct Presence {
    pub(crate) sender: bool,
    pub(crate) receiver: bool,
}

impl Transfer {
    /// Creates a transfer that is not accepted.
    pub(crate) fn new(entry: RoomTransfer, files: Arc<Vec<RoomFile>>, now: Tick) -> Self {
        Self {
            state: FileTransfer::new(entry.file_size, vec![source_of(&entry)]),
            entry,
            list_bytes: crate::offer::list_bytes(&files),
            files,
            relay: Relay::default(),
            news: Some(News::Offer),
            has_lapsed: false,
            meter: TransferMeter::new(now, 0),
            is_rejected: false,
            is_receiver_away: false,
            is_held: false,
            has_read: false,
            sender_left_at: None,
            receiver_left_at: None,
            wait: Wait::Person,
            since: now,
            requested_at: now,
            announced: (RoomStatus::Pending, false, 0),
        }
    }

    pub(crate) fn status(&self) -> RoomStatus {
        match self.state.state() {
            TransferState::Pending => RoomStatus::Pending,
            TransferState::InProgress => RoomStatus::Active,
            TransferState::Paused => RoomStatus::Paused,
            TransferState::Completed => RoomStatus::Completed,
            TransferState::Failed => RoomStatus::Failed,
            TransferState::Cancelled if self.is_rejected => RoomStatus::Rejected,
            TransferState::Cancelled => RoomStatus::Cancelled,
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.state.state().has_ended()
    }

    /// Returns true if it counts towards the limits. One whose receiver is gone holds nothing.
    pub(crate) fn is_running(&self) -> bool {
        self.relay.has_readers()
            || (self.entry.receiver_id.is_some() && !self.has_ended() && !self.is_receiver_away)
    }

    /// Returns true if a participant may know of it.
    pub(crate) fn concerns(&self, id: &str) -> bool {
        self.entry.sender_id == id || self.entry.receiver_id.as_ref().is_none_or(|receiver| receiver == id)
    }

    /// Checks that it has not ended, or is completed: the last bytes may have got lost on their way.
    pub(crate) fn must_be_alive(&self) -> Result<()> {
        if self.has_ended() && self.status() != RoomStatus::Completed { Err(self.ended()) } else { Ok(()) }
    }

    pub(crate) fn ended(&self) -> Error {
        let why = self.entry.error.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
        Error::conflict(format!("the transfer has ended{why}"))
    }

    /// Returns what participants see of it.
    pub(crate) fn shown(&self, now: Tick) -> RoomTransfer {
        let RoomTransfer { file_size, chunk_size, total_chunks, .. } = self.entry;
        let status = self.status();
        let done = self.state.done_bytes();
        let speed = if status == RoomStatus::Active { self.meter.speed_bytes_per_s(now) } else { 0 };
        let is_whole = status == RoomStatus::Completed;
        let waiting_for = if self.is_sender_away() {
            Some(self.entry.sender_id.clone())
        } else {
            self.entry
                .receiver_id
                .clone()
                .filter(|_| self.is_receiver_away && !self.is_held && !self.has_ended())
        };
        RoomTransfer {
            status,
            bytes_transferred: done,
            chunks_sent: if is_whole { total_chunks } else { done / u64::from(chunk_size) },
            progress_percent: if is_whole { 100.0 } else { fine_percent_of(done, file_size).min(99.99) },
            speed_bytes_per_s: speed,
            eta_seconds: (speed > 0).then(|| (file_size - done).div_ceil(speed)),
            lapsed: self.has_lapsed,
            waiting_for,
            ..self.entry.clone()
        }
    }

    fn is_sender_away(&self) -> bool {
        self.sender_left_at.is_some() && !self.has_ended()
    }

    /// Notes activity.
    pub(crate) fn touch(&mut self, now: Tick) {
        self.since = now;
    }

    /// Notes that the receiver is at work, which ends a pause that its absence has caused.
    pub(crate) fn receiver_acted(&mut self, now: Tick) {
        self.since = now;
        self.receiver_left_at = None;
        if std::mem::take(&mut self.is_receiver_away) && !self.is_held {
            self.apply(TransferInput::Resume);
        }
    }

    /// Notes that the receiver requests content.
    pub(crate) fn reading_began(&mut self, now: Tick) {
        self.has_read = true;
        self.receiver_acted(now);
    }

    /// Notes that the receiver has this many plain bytes.
    pub(crate) fn arrived(&mut self, done_bytes: u64, now: Now) {
        self.receiver_acted(now.tick);
        if self.entry.started_at.is_none() {
            self.entry.started_at = Some(time::rfc3339(now.time));
            // What the receiver had before says nothing about the speed.
            self.meter = TransferMeter::new(now.tick, done_bytes.min(self.entry.file_size));
        }
        self.apply(TransferInput::Arrived(done_bytes));
        self.meter.arrived(now.tick, self.state.done_bytes());
    }

    /// Pauses it for a person, or lets it go on.
    pub(crate) fn set_paused(&mut self, is_paused: bool, now: Tick) -> Result<()> {
        if self.has_ended() {
            return Err(self.ended());
        }
        self.is_held = is_paused;
        // The status stays if the receiver's absence has paused it.
        self.news.get_or_insert(News::Change);
        self.receiver_acted(now);
        self.apply(if is_paused { TransferInput::Pause } else { TransferInput::Resume });
        Ok(())
    }

    /// Cancels it, unless it has ended. Its readers end in any case.
    pub(crate) fn cancel(&mut self, why: Option<String>) {
        self.relay.clear();
        self.has_lapsed = false;
        if !self.has_ended() {
            self.apply(TransferInput::Cancel);
            self.entry.error = why;
        }
    }

    pub(crate) fn reject(&mut self, why: Option<String>) {
        self.is_rejected = true;
        self.news = Some(News::Change);
        self.cancel(why);
    }

    /// Lets it fail, also if it is completed and not verified, or if only a timeout has ended it.
    pub(crate) fn fail(&mut self, why: String) {
        self.relay.clear();
        self.reopen();
        if !self.has_ended() {
            self.apply(TransferInput::GivenUp(why.clone()));
            self.entry.error = Some(why);
        }
    }

    /// Takes back an end that is not final, so that another one can follow.
    pub(crate) fn reopen(&mut self) {
        let has_lapsed = std::mem::take(&mut self.has_lapsed);
        if has_lapsed || (self.status() == RoomStatus::Completed && !self.entry.verified) {
            self.reset_state();
            self.news.get_or_insert(News::Change);
        }
    }

    /// Begins again after a timeout. A receiver who has accepted it only has to request content.
    pub(crate) fn revive(&mut self, now: Tick) {
        self.reset_state();
        self.has_lapsed = false;
        self.entry.error = None;
        self.entry.completed_at = None;
        self.sender_left_at = None;
        self.since = now;
        self.news = Some(if self.entry.accepted { News::Change } else { News::Offer });
        self.is_held = false;
        self.is_receiver_away = self.entry.accepted;
        if self.is_receiver_away {
            self.apply(TransferInput::Pause);
        }
    }

    fn reset_state(&mut self) {
        let done_bytes = self.state.done_bytes();
        let source = source_of(&self.entry);
        self.state = FileTransfer::new(self.entry.file_size, vec![source]);
        self.state.restore_progress(done_bytes);
    }

    /// Applies an input that does nothing to a transfer that has ended.
    fn apply(&mut self, input: TransferInput) {
        let _ = self.state.handle(input);
    }

    /// Follows the presence of both ends and the time. Returns the pieces to request from the sender.
    pub(crate) fn update(&mut self, present: Presence, now: Now) -> Vec<u64> {
        self.follow_sender(present.sender, now.tick);
        self.follow_receiver(present.receiver, now.tick);
        self.follow_time(now.tick);
        if self.has_ended() && self.entry.completed_at.is_none() {
            self.entry.completed_at = Some(time::rfc3339(now.time));
        }
        self.relay.plan(self.entry.pieces());
        if !present.sender || self.status() == RoomStatus::Paused {
            return Vec::new();
        }
        if now.tick.since(self.since.max(self.requested_at)) >= REQUEST_AGAIN {
            self.relay.forget_requests();
        }
        let due = self.relay.claim_requests();
        if !due.is_empty() {
            self.requested_at = now.tick;
        }
        due
    }

    fn follow_sender(&mut self, is_there: bool, now: Tick) {
        if is_there == self.sender_left_at.is_some() {
            let source = source_of(&self.entry);
            self.apply(if is_there { TransferInput::Online(source) } else { TransferInput::Offline(source) });
        }
        if is_there {
            self.sender_left_at = None;
        } else if now.since(*self.sender_left_at.get_or_insert(now)) >= SENDER_GONE {
            self.lapse(SENDER_LEFT);
        }
    }

    fn follow_receiver(&mut self, has_socket: bool, now: Tick) {
        if !self.entry.accepted || self.has_ended() {
            return;
        }
        if self.relay.has_readers() || (has_socket && !self.has_read) {
            self.receiver_left_at = None;
            if self.is_receiver_away {
                self.receiver_acted(now);
            }
        } else if now.since(*self.receiver_left_at.get_or_insert(now)) >= RECEIVER_GONE {
            self.is_receiver_away = true;
            self.apply(TransferInput::Pause);
        }
    }

    fn follow_time(&mut self, now: Tick) {
        let is_over = self.has_ended() && !self.relay.has_readers();
        // The server closes the connection of a receiver who takes nothing, which pauses the transfer. So a
        // download that is paused in the browser is not lost.
        let is_receivers_turn = self.relay.waits_for_readers(self.entry.pieces());
        // On the direct path, the last byte counts only after the check, which may take minutes.
        let awaits_check =
            self.entry.direct && !self.has_read && self.state.done_bytes() + 1 == self.entry.file_size;
        let wait = if is_over {
            Wait::Other
        } else if !self.entry.accepted || self.status() == RoomStatus::Paused || awaits_check {
            Wait::Person
        } else if self.sender_left_at.is_some() || self.receiver_left_at.is_some() || is_receivers_turn {
            Wait::Other
        } else {
            Wait::Bytes
        };
        if std::mem::replace(&mut self.wait, wait) != wait {
            self.since = now;
        }
        if wait == Wait::Bytes && now.since(self.since) >= NO_ACTIVITY {
            self.lapse(ROOM_NO_ACTIVITY);
        } else if wait == Wait::Person && now.since(self.since) >= EXPIRY {
            let state = if self.entry.accepted { "paused" } else { "not accepted" };
            self.relay.clear();
            self.apply(TransferInput::Expired);
            self.entry.error = Some(format!("it was {state} for an hour"));
            self.has_lapsed = true;
        }
    }

    fn lapse(&mut self, why: &str) {
        let has_lapsed = self.has_lapsed || !self.has_ended();
        self.cancel(Some(why.to_owned()));
        self.has_lapsed = has_lapsed;
    }

    /// Returns true if its participants have to get a message about another thing than progress.
    pub(crate) fn has_changed(&self) -> bool {
        self.news.is_some() || (self.status(), self.is_sender_away()) != (self.announced.0, self.announced.1)
    }

    /// Returns the message that is due, if there is one.
    pub(crate) fn claim_message(&mut self, now: Tick) -> Option<RoomMessage> {
        let has_moved = self.state.done_bytes() != self.announced.2;
        if !(self.has_changed() || (has_moved && self.meter.claim_report(now))) {
            return None;
        }
        self.announced = (self.status(), self.is_sender_away(), self.state.done_bytes());
        let transfer = self.shown(now);
        Some(match (self.news.take(), transfer.status) {
            (Some(News::Offer), _) => RoomMessage::FileShareOffer { transfer },
            (Some(News::Accept), _) => RoomMessage::FileShareAccept { transfer },
            (_, RoomStatus::Completed) => RoomMessage::FileShareComplete { transfer },
            (_, RoomStatus::Rejected) => {
                RoomMessage::FileShareReject { reason: transfer.error.clone(), transfer }
            }
            _ => RoomMessage::FileShareProgress { transfer },
        })
    }
}

fn source_of(entry: &RoomTransfer) -> TransferSource {
    TransferSource::Device(entry.sender_id.clone())
}
