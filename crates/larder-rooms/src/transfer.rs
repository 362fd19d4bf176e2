//! The state machine of a single room transfer, or of an offer to everyone, including its timeouts.
//!
//! [`State`] lists the states. Transitions come from participants' requests, from their presence,
//! and from the clock. Permissions are checked in `participant`, not here.

use crate::outbox::serialize;
use crate::receipts::Receipts;
use crate::relay::Relay;
use crate::{Now, RoomTimeouts};
use larder_core::{Error, ErrorCode, Result};
use larder_policy::transfer::precise_percent_of;
use larder_policy::{Tick, TransferMeter};
use larder_rest_proto::{
    MAX_SOCKET_CHUNK_BYTES, RoomDelivery, RoomFile, RoomMessage, RoomStatus, RoomTransfer, time,
};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// A transfer is paused once its receiver has been absent for this long.
const RECEIVER_ABSENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// A transfer fails if it stays unaccepted or paused for this long.
const PERSON_TIMEOUT: Duration = Duration::from_secs(3600);
/// The error message of a transfer whose sender has left, or has been absent for too long.
pub(crate) const SENDER_LEFT: &str = "the sender has left";

/// A message about a transfer, with the fields that clients of the specification expect at
/// the top level. Source: `docs/guide/compatibility.md`.
#[derive(Serialize)]
struct Announcement<'a> {
    #[serde(flatten)]
    message: RoomMessage,
    transfer_id: &'a str,
    filename: &'a str,
    size: u64,
    chunks: u64,
    status: RoomStatus,
    progress_percent: f64,
}

/// A transfer, or an offer to everyone.
pub(crate) struct Transfer {
    /// The metadata that the sender and the receiver have agreed on. [`Transfer::snapshot`] adds
    /// the state and the progress.
    pub(crate) entry: RoomTransfer,
    /// The list of files, which is empty for a single file.
    pub(crate) files: Arc<Vec<RoomFile>>,
    /// The memory used by `files`.
    pub(crate) list_bytes: usize,
    /// The content in flight, and the downloads that are reading it.
    pub(crate) relay: Relay,
    /// A message that must be sent even if the status has not changed.
    pub(crate) notification: Option<Notification>,
    /// How content reaches the receiver, or `None` while that is undecided.
    pub(crate) delivery: Option<RoomDelivery>,
    /// The chunks that have been sent over the receiver's socket, and those that have arrived.
    pub(crate) receipts: Receipts,
    state: State,
    /// The number of plaintext bytes that the receiver has. It never decreases.
    done_bytes: u64,
    meter: TransferMeter,
    timeouts: RoomTimeouts,
    /// True once the receiver has requested content. From then on, an open socket no longer counts
    /// as presence, because the page can stay open after its download has been interrupted.
    has_read: bool,
    sender_left_at: Option<Tick>,
    receiver_left_at: Option<Tick>,
    wait: Wait,
    /// When the current timeout started: the time of the last activity, or of the last change of
    /// `wait`.
    timer_started_at: Tick,
    parts_requested_at: Tick,
    announced: Announced,
}

/// What the last message about a transfer reported.
struct Announced {
    status: RoomStatus,
    is_sender_absent: bool,
    done_bytes: u64,
}

/// The state of a transfer.
enum State {
    /// Not accepted yet. An offer to everyone stays in this state, because each receiver gets a new
    /// transfer.
    Offered,
    /// Accepted, but no bytes have arrived since the transfer was accepted, was resumed, or lost
    /// its sender.
    Waiting,
    /// Bytes are arriving.
    Running,
    /// No content is relayed until every cause of the pause is gone.
    Paused(PausedBy),
    /// The receiver has all bytes. Until the receiver has verified them, the transfer can still
    /// fail.
    Completed { verified: bool },
    /// Stopped by a timeout. The sender can restart the transfer by repeating the offer.
    TimedOut(Timeout),
    /// Stopped by an error. This state is final.
    Failed(Reason),
    /// Stopped by a participant, or because a participant or the room is gone. This state is final.
    Cancelled(Reason),
    /// Declined by the receiver, who may have given a reason. This state is final.
    Rejected(Option<String>),
}

/// Why a transfer is paused.
#[derive(Clone, Copy)]
enum PausedBy {
    /// A participant paused it, and only a participant can resume it.
    User,
    /// The receiver is absent. The transfer resumes when the receiver returns.
    Absence,
    /// A participant paused it, and the receiver is absent too.
    Both,
}

/// The timeout that stopped a transfer.
#[derive(Clone, Copy)]
enum Timeout {
    SenderLeft,
    NoActivity,
    NotAccepted,
    NotResumed,
}

/// Why a transfer did not complete.
#[derive(Clone)]
struct Reason {
    code: ErrorCode,
    message: String,
}

/// The kind of message to send about a transfer.
#[derive(Clone, Copy)]
pub(crate) enum Notification {
    Offer,
    Accept,
    Change,
}

/// What a transfer is waiting for, which determines the timeout that applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// A person has to accept or resume the transfer, or a browser is comparing hashes.
    Person,
    /// Bytes should be flowing.
    Bytes,
    /// Nothing, or something that has its own timeout.
    Other,
}

/// Which side of a transfer has an open socket. The receiver's socket counts only if the room's
/// limits allow the transfer to run.
#[derive(Clone, Copy)]
pub(crate) struct Presence {
    pub(crate) sender: bool,
    pub(crate) receiver: bool,
}

impl Timeout {
    /// Returns the status that participants see.
    fn status(self) -> RoomStatus {
        match self {
            Timeout::SenderLeft | Timeout::NoActivity => RoomStatus::Cancelled,
            Timeout::NotAccepted | Timeout::NotResumed => RoomStatus::Failed,
        }
    }

    fn reason(self) -> Reason {
        let (code, message) = match self {
            Timeout::SenderLeft => (ErrorCode::SenderLeft, SENDER_LEFT),
            Timeout::NoActivity => (ErrorCode::NoActivity, "no activity"),
            Timeout::NotAccepted => (
                ErrorCode::TransferExpired,
                "it was not accepted for an hour",
            ),
            Timeout::NotResumed => (ErrorCode::TransferExpired, "it was paused for an hour"),
        };
        Reason {
            code,
            message: message.to_owned(),
        }
    }
}

impl Transfer {
    /// Creates a transfer that has not been accepted yet.
    pub(crate) fn new(
        entry: RoomTransfer,
        files: Arc<Vec<RoomFile>>,
        timeouts: RoomTimeouts,
        now: Tick,
    ) -> Self {
        Self {
            entry,
            list_bytes: crate::offer::list_bytes(&files),
            files,
            relay: Relay::default(),
            notification: Some(Notification::Offer),
            delivery: None,
            receipts: Receipts::default(),
            state: State::Offered,
            done_bytes: 0,
            meter: TransferMeter::new(now, 0),
            timeouts,
            has_read: false,
            sender_left_at: None,
            receiver_left_at: None,
            wait: Wait::Person,
            timer_started_at: now,
            parts_requested_at: now,
            announced: Announced {
                status: RoomStatus::Pending,
                is_sender_absent: false,
                done_bytes: 0,
            },
        }
    }

    /// Returns the ID that participants see.
    ///
    /// If an offer's ID is a UUID rather than 32 plain digits, all of its transfers share that ID.
    /// The exception is a sealed offer, whose sender can encrypt parts. That sender has to tell the
    /// transfers apart, because only some receivers may be able to decrypt.
    pub(crate) fn public_id(&self) -> &str {
        let RoomTransfer {
            offer_id,
            transfer_id,
            offer_sealed,
            ..
        } = &self.entry;
        let is_uuid = offer_id.contains('-');
        if is_uuid && !offer_sealed {
            offer_id
        } else {
            transfer_id
        }
    }

    pub(crate) fn is_offer_to_everyone(&self) -> bool {
        self.entry.receiver_id.is_none()
    }

    /// Returns true if the content can travel over sockets.
    pub(crate) fn fits_socket(&self) -> bool {
        !self.entry.sealed && self.entry.chunk_size <= MAX_SOCKET_CHUNK_BYTES
    }

    /// Returns true if the receiver gets the content over its socket.
    pub(crate) fn uses_socket(&self) -> bool {
        matches!(
            self.delivery,
            Some(RoomDelivery::Json | RoomDelivery::Binary)
        )
    }

    /// Returns true if the receiver has yet to confirm chunks that were written to its socket.
    pub(crate) fn awaits_receipt(&self) -> bool {
        self.uses_socket() && self.receipts.is_waiting() && !self.is_stopped()
    }

    /// Returns true if there is content left to deliver over the receiver's socket.
    pub(crate) fn has_chunks_to_deliver(&self) -> bool {
        let is_unread_empty_file = self.entry.file_size == 0 && !self.has_ended();
        let has_more = self.receipts.next_chunk() < self.entry.total_chunks || is_unread_empty_file;
        self.uses_socket() && has_more && !self.is_stopped()
    }

    /// Returns true if the receiver has been waiting for the sender's bytes for a while.
    pub(crate) fn is_starved(&self, now: Tick) -> bool {
        self.wait == Wait::Bytes
            && self.relay.has_readers()
            && now.since(self.timer_started_at) >= self.timeouts.starvation()
    }

    /// Returns the status that participants see.
    pub(crate) fn status(&self) -> RoomStatus {
        match self.state {
            State::Offered | State::Waiting => RoomStatus::Pending,
            State::Running => RoomStatus::Active,
            State::Paused(_) => RoomStatus::Paused,
            State::Completed { .. } => RoomStatus::Completed,
            State::TimedOut(timeout) => timeout.status(),
            State::Failed(_) => RoomStatus::Failed,
            State::Cancelled(_) => RoomStatus::Cancelled,
            State::Rejected(_) => RoomStatus::Rejected,
        }
    }

    /// Returns true if the transfer has completed or has been stopped, which includes a timeout.
    pub(crate) fn has_ended(&self) -> bool {
        !matches!(
            self.state,
            State::Offered | State::Waiting | State::Running | State::Paused(_)
        )
    }

    /// Returns true if the transfer has ended without completing.
    pub(crate) fn is_stopped(&self) -> bool {
        self.has_ended() && self.status() != RoomStatus::Completed
    }

    /// Returns true if a timeout has stopped the transfer, so that [`Transfer::revive`] can restart
    /// it.
    pub(crate) fn has_timed_out(&self) -> bool {
        matches!(self.state, State::TimedOut(_))
    }

    /// Returns true if the transfer counts toward the limits. A transfer whose receiver is absent
    /// does not, because it uses no resources.
    pub(crate) fn is_running(&self) -> bool {
        self.relay.has_readers()
            || (!self.is_offer_to_everyone() && !self.has_ended() && !self.is_receiver_absent())
    }

    /// Returns true if the participant `id` may see this transfer.
    pub(crate) fn involves(&self, id: &str) -> bool {
        self.entry.sender_id == id
            || self
                .entry
                .receiver_id
                .as_ref()
                .is_none_or(|receiver| receiver == id)
    }

    /// Fails if the transfer has been stopped. A completed transfer passes, because the last bytes
    /// may have been lost in transit and the receiver may need them again.
    pub(crate) fn require_not_stopped(&self) -> Result<()> {
        if self.is_stopped() {
            Err(self.ended_error())
        } else {
            Ok(())
        }
    }

    /// Returns the error for a request that arrives after the transfer has ended.
    pub(crate) fn ended_error(&self) -> Error {
        match self.error() {
            (_, Some(message)) => Error::conflict(format!("the transfer has ended: {message}")),
            (_, None) => Error::conflict("the transfer has ended"),
        }
    }

    /// Returns the code and the message that explain why the transfer was stopped.
    fn error(&self) -> (Option<ErrorCode>, Option<String>) {
        let reason = match &self.state {
            State::TimedOut(timeout) => timeout.reason(),
            State::Failed(reason) | State::Cancelled(reason) => reason.clone(),
            State::Rejected(message) => {
                return (Some(ErrorCode::TransferRejected), message.clone());
            }
            _ => return (None, None),
        };
        (Some(reason.code), Some(reason.message))
    }

    /// Returns the transfer as participants see it.
    pub(crate) fn snapshot(&self, now: Tick) -> RoomTransfer {
        let RoomTransfer {
            file_size,
            chunk_size,
            total_chunks,
            ..
        } = self.entry;
        let status = self.status();
        let done = self.done_bytes;
        let speed = if status == RoomStatus::Active {
            self.meter.speed_bytes_per_s(now)
        } else {
            0
        };
        let is_complete = status == RoomStatus::Completed;

        let waiting_for = if self.is_sender_absent() {
            Some(self.entry.sender_id.clone())
        } else if matches!(self.state, State::Paused(PausedBy::Absence)) {
            self.entry.receiver_id.clone()
        } else {
            None
        };
        let (error_code, error) = self.error();

        RoomTransfer {
            transfer_id: self.public_id().to_owned(),
            status,
            bytes_transferred: done,
            chunks_sent: if is_complete {
                total_chunks
            } else {
                done / u64::from(chunk_size)
            },
            progress_percent: if is_complete {
                100.0
            } else {
                precise_percent_of(done, file_size).min(99.99)
            },
            speed_bytes_per_s: speed,
            eta_seconds: (speed > 0).then(|| (file_size - done).div_ceil(speed)),
            error,
            error_code,
            timed_out: self.has_timed_out(),
            waiting_for,
            verified: matches!(self.state, State::Completed { verified: true }),
            ..self.entry.clone()
        }
    }

    fn is_sender_absent(&self) -> bool {
        self.sender_left_at.is_some() && !self.has_ended()
    }

    fn is_receiver_absent(&self) -> bool {
        matches!(
            self.state,
            State::Paused(PausedBy::Absence | PausedBy::Both)
        )
    }

    /// Records activity, which restarts the current timeout.
    pub(crate) fn touch(&mut self, now: Tick) {
        self.timer_started_at = now;
    }

    /// Records that the receiver has accepted the offer.
    pub(crate) fn accept(&mut self) {
        if matches!(self.state, State::Offered) {
            self.state = State::Waiting;
            self.entry.accepted = true;
            self.notification = Some(Notification::Accept);
        }
    }

    /// Records activity by the receiver, which lifts a pause caused by the receiver's absence.
    pub(crate) fn on_receiver_activity(&mut self, now: Tick) {
        self.timer_started_at = now;
        self.receiver_left_at = None;
        match self.state {
            State::Paused(PausedBy::Absence) => self.state = State::Waiting,
            State::Paused(PausedBy::Both) => self.state = State::Paused(PausedBy::User),
            _ => {}
        }
    }

    /// Records that the receiver has requested content.
    pub(crate) fn on_read_started(&mut self, now: Tick) {
        self.has_read = true;
        self.on_receiver_activity(now);
    }

    /// Records that the receiver has `done_bytes` bytes of plaintext.
    pub(crate) fn record_progress(&mut self, done_bytes: u64, now: Now) {
        let done_bytes = done_bytes.min(self.entry.file_size);
        self.on_receiver_activity(now.tick);
        if self.entry.started_at.is_none() {
            self.entry.started_at = Some(time::rfc3339(now.time));
            // Bytes that the receiver already had must not count toward the speed.
            self.meter = TransferMeter::new(now.tick, done_bytes);
        }
        if !self.has_ended() {
            self.done_bytes = self.done_bytes.max(done_bytes);
            if self.done_bytes == self.entry.file_size {
                self.state = State::Completed { verified: false };
                // A report can overtake the last receipts, and makes them unnecessary.
                self.receipts.continue_at(self.receipts.next_chunk());
            } else if matches!(self.state, State::Waiting) && self.sender_left_at.is_none() {
                self.state = State::Running;
            }
        }
        self.meter.record_progress(now.tick, self.done_bytes);
    }

    /// Records that the receiver has stored and verified all content.
    pub(crate) fn mark_verified(&mut self, signature: Option<String>, now: Now) {
        self.record_progress(self.entry.file_size, now);
        if let State::Completed { verified } = &mut self.state {
            *verified = true;
            self.entry.verified_signature = signature;
            self.notification = Some(Notification::Change);
        }
    }

    /// Pauses or resumes an accepted transfer at a participant's request.
    pub(crate) fn set_paused(&mut self, is_paused: bool, now: Tick) -> Result<()> {
        if self.has_ended() {
            return Err(self.ended_error());
        }
        // If the transfer is already paused because its receiver is absent, the status may not
        // change. Participants must be told anyway.
        self.notification.get_or_insert(Notification::Change);
        self.on_receiver_activity(now);
        if is_paused {
            self.state = State::Paused(PausedBy::User);
        } else if matches!(self.state, State::Paused(_)) {
            self.state = State::Waiting;
        }
        Ok(())
    }

    /// Cancels the transfer unless it has ended, and disconnects its readers in either case. A
    /// transfer that has timed out keeps its status and its error, but can no longer be restarted.
    pub(crate) fn cancel(&mut self, code: ErrorCode, message: &str) {
        self.relay.clear();
        if let State::TimedOut(timeout) = self.state {
            self.state = match timeout.status() {
                RoomStatus::Failed => State::Failed(timeout.reason()),
                _ => State::Cancelled(timeout.reason()),
            };
        } else if !self.has_ended() {
            self.state = State::Cancelled(Reason {
                code,
                message: message.to_owned(),
            });
        }
    }

    /// Cancels the transfer at a participant's request. Unlike [`Transfer::cancel`], this also
    /// replaces the error of a timeout.
    pub(crate) fn cancel_on_request(&mut self, message: String) {
        self.relay.clear();
        if self.has_timed_out() {
            self.notification.get_or_insert(Notification::Change);
        } else if self.has_ended() {
            return;
        }
        self.state = State::Cancelled(Reason {
            code: ErrorCode::TransferCancelled,
            message,
        });
    }

    /// Records that the receiver has declined the transfer, unless it has ended.
    pub(crate) fn reject(&mut self, message: Option<String>) {
        if !self.has_ended() {
            self.relay.clear();
            self.state = State::Rejected(message);
            self.notification = Some(Notification::Change);
        }
    }

    /// Marks the transfer as failed. This also applies after a timeout, and to a completed transfer
    /// that has not been verified.
    pub(crate) fn fail(&mut self, code: ErrorCode, message: String) {
        self.relay.clear();
        if matches!(
            self.state,
            State::TimedOut(_) | State::Completed { verified: false }
        ) {
            self.notification.get_or_insert(Notification::Change);
        } else if self.has_ended() {
            return;
        }
        self.state = State::Failed(Reason { code, message });
    }

    /// Restarts a transfer that has timed out. A receiver who had accepted it does not have to
    /// accept again, and only needs to request the content.
    pub(crate) fn revive(&mut self, now: Tick) {
        self.entry.completed_at = None;
        self.receipts.rewind();
        self.sender_left_at = None;
        self.timer_started_at = now;
        if self.entry.accepted {
            self.state = State::Paused(PausedBy::Absence);
            self.notification = Some(Notification::Change);
        } else {
            self.state = State::Offered;
            self.notification = Some(Notification::Offer);
        }
    }

    /// Applies the presence of both sides and the timeouts. Returns the parts to request from the
    /// sender.
    pub(crate) fn update(&mut self, present: Presence, now: Now) -> Vec<u64> {
        self.track_sender(present.sender, now.tick);
        self.track_receiver(present.receiver, now.tick);
        self.apply_timeouts(now.tick);
        if self.has_ended() && self.entry.completed_at.is_none() {
            self.entry.completed_at = Some(time::rfc3339(now.time));
        }
        self.relay.update_slots(self.entry.part_layout());
        if !present.sender || self.status() == RoomStatus::Paused {
            return Vec::new();
        }

        let idle_since = self.timer_started_at.max(self.parts_requested_at);
        if now.tick.since(idle_since) >= self.timeouts.request_retry() {
            self.relay.reset_requests();
        }
        let due = self.relay.claim_requests();
        if !due.is_empty() {
            self.parts_requested_at = now.tick;
        }
        due
    }

    fn track_sender(&mut self, is_present: bool, now: Tick) {
        if is_present {
            self.sender_left_at = None;
            return;
        }
        if matches!(self.state, State::Running) {
            self.state = State::Waiting;
        }
        let left_at = *self.sender_left_at.get_or_insert(now);
        if now.since(left_at) >= self.timeouts.sender_disconnect() {
            self.time_out(Timeout::SenderLeft);
        }
    }

    fn track_receiver(&mut self, has_socket: bool, now: Tick) {
        if !matches!(
            self.state,
            State::Waiting | State::Running | State::Paused(_)
        ) {
            return;
        }
        let is_socket_enough = !self.has_read || self.awaits_receipt();
        if self.relay.has_readers() || (has_socket && is_socket_enough) {
            self.receiver_left_at = None;
            if self.is_receiver_absent() {
                self.on_receiver_activity(now);
            }
            return;
        }

        let left_at = *self.receiver_left_at.get_or_insert(now);
        if now.since(left_at) >= RECEIVER_ABSENCE_TIMEOUT {
            self.state = match self.state {
                State::Paused(PausedBy::User | PausedBy::Both) => State::Paused(PausedBy::Both),
                _ => State::Paused(PausedBy::Absence),
            };
        }
    }

    fn apply_timeouts(&mut self, now: Tick) {
        let is_finished = self.has_ended() && !self.relay.has_readers();
        // A receiver that stops reading does not stall the transfer: the server closes its
        // connection, which pauses the transfer instead. That way, a download that is paused in the
        // browser is not lost.
        let is_receivers_turn = if self.relay.has_readers() {
            self.relay.is_waiting_on_readers(self.entry.part_layout())
        } else {
            self.awaits_receipt()
        };
        // In a direct transfer, where the content goes from browser to browser without the server,
        // the receiver reports the last byte only after it has checked the hash, which can take
        // minutes.
        let awaits_check =
            self.entry.direct && !self.has_read && self.done_bytes + 1 == self.entry.file_size;

        let wait = if is_finished {
            Wait::Other
        } else if matches!(self.state, State::Offered | State::Paused(_)) || awaits_check {
            Wait::Person
        } else if self.sender_left_at.is_some()
            || self.receiver_left_at.is_some()
            || is_receivers_turn
        {
            Wait::Other
        } else {
            Wait::Bytes
        };
        if self.wait != wait {
            self.wait = wait;
            self.timer_started_at = now;
        }

        let waited = now.since(self.timer_started_at);
        match wait {
            Wait::Bytes if waited >= self.timeouts.stall => self.time_out(Timeout::NoActivity),
            Wait::Person if waited >= PERSON_TIMEOUT => self.time_out(if self.entry.accepted {
                Timeout::NotResumed
            } else {
                Timeout::NotAccepted
            }),
            _ => {}
        }
    }

    /// Stops the transfer unless it has ended, and disconnects its readers in either case.
    fn time_out(&mut self, timeout: Timeout) {
        self.relay.clear();
        if !self.has_ended() {
            self.state = State::TimedOut(timeout);
        }
    }

    /// Returns true if participants must be told about a change other than progress.
    pub(crate) fn has_changed(&self) -> bool {
        self.notification.is_some()
            || self.status() != self.announced.status
            || self.is_sender_absent() != self.announced.is_sender_absent
    }

    /// Returns the message that asks the sender for the content of a slot.
    pub(crate) fn request_message(&self, slot: u64) -> RoomMessage {
        let transfer_id = self.public_id().to_owned();
        if self.relay.is_pushed() {
            return RoomMessage::FileShareResend {
                transfer_id,
                chunk_index: slot,
            };
        }
        let chunks_per_part = self.entry.part_layout().chunks_per_part();
        let first_chunk = slot * chunks_per_part;
        let chunks = chunks_per_part.min(self.entry.total_chunks - first_chunk);
        RoomMessage::FileShareRequest {
            transfer_id,
            first_chunk,
            chunks,
        }
    }

    /// Returns the text of the message that is due, if any, and marks it as sent.
    pub(crate) fn claim_message(&mut self, now: Tick) -> Option<String> {
        if !self.has_changed() {
            if self.done_bytes == self.announced.done_bytes {
                return None;
            }
            let is_report_due = self.meter.claim_report(now);
            if !is_report_due {
                return None;
            }
        }
        self.announced = Announced {
            status: self.status(),
            is_sender_absent: self.is_sender_absent(),
            done_bytes: self.done_bytes,
        };

        let transfer = self.snapshot(now);
        let RoomTransfer {
            status,
            progress_percent,
            ..
        } = transfer;
        let message = match (self.notification.take(), status) {
            (Some(Notification::Offer), _) => RoomMessage::FileShareOffer { transfer },
            (Some(Notification::Accept), _) => RoomMessage::FileShareAccept { transfer },
            (_, RoomStatus::Completed) => RoomMessage::FileShareComplete { transfer },
            (_, RoomStatus::Rejected) => RoomMessage::FileShareReject {
                reason: transfer.error.clone(),
                transfer,
            },
            _ => RoomMessage::FileShareProgress { transfer },
        };

        Some(serialize(&Announcement {
            message,
            transfer_id: &self.entry.offer_id,
            filename: &self.entry.filename,
            size: self.entry.file_size,
            chunks: self.entry.total_chunks,
            status,
            progress_percent,
        }))
    }
}
