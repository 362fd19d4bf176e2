//! Offers content in a room, and uploads the parts that the server requests.
//!
//! Outside plain mode, nothing is sent unencrypted unless a receiver who knows the code has agreed
//! to that, and an encrypted transfer only counts as delivered once its receiver has signed a
//! receipt, which confirms that the content was verified and stored.
//!
//! The sender keeps running when a receiver fails, because its user has often walked away. The
//! receiver can then try again with the same code.

use super::code::{RoomCode, Statement, part_context};
use super::outgoing::OutgoingFiles;
use super::participant::{
    LEAVE_TIMEOUT, PartRequest, RoomClient, RoomEvent, RoomSettings, RoomView, has_failed,
    is_room_number_taken, json, run, run_blocking, transfer_path,
};
use crate::ApiClient;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{HeaderName, Method, header};
use larder_core::{Error, ErrorCode, ErrorKind, PartCipher, Result, hex};
use larder_policy::Direction;
use larder_rest_proto::{
    ROOM_CHUNK_BYTES, RoomAttributes, RoomOffer, RoomPieces, RoomReport, RoomStatus, RoomTransfer,
};
use sha2::{Digest, Sha256};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::mpsc;

/// The maximum number of parts in flight. The server requests this many per receiver.
const MAX_PARTS_IN_FLIGHT: usize = 4;
/// The maximum number of retries with a different room number when creating a room.
const MAX_ROOM_NUMBER_RETRIES: u32 = 20;
/// The number of leading digits in an offer ID that identify its content. The rest are random.
pub(super) const ID_PREFIX_DIGITS: usize = 16;
/// The header with the hash of a body.
const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");

/// Returns the value of [`CONTENT_DIGEST`] for a body. Source: RFC 9530 § 2.
fn content_digest(body: &[u8]) -> String {
    format!("sha-256=:{}:", STANDARD.encode(Sha256::digest(body)))
}

/// Options for sending.
pub struct SendOptions {
    /// The room to use, or `None` to create a new one.
    pub code: Option<RoomCode>,
    /// True if a new room gets a code of twelve words instead of four.
    pub has_long_code: bool,
    /// True if the client has an account, and so can create rooms.
    pub can_create_room: bool,
    /// Keep serving further receivers until the client is shut down.
    pub keep_open: bool,
}

/// Offers `content`, and returns once a receiver has all of it.
///
/// # Errors
/// `Conflict` if a file changes; `Denied` for a wrong code; `Unavailable` if the server is
/// unreachable at the start, if it later stays unreachable for ten minutes, or if `client` is shut
/// down; disk errors, and any error with which the server rejects the offer.
pub fn send(
    client: &ApiClient,
    settings: RoomSettings<'_>,
    content: OutgoingFiles,
    options: SendOptions,
) -> Result<()> {
    let id_prefix = content.identity().to_hex()[..ID_PREFIX_DIGITS].to_owned();
    // A rerun with the same content and mode has the same purpose, and therefore rejoins the room
    // as the same participant.
    let purpose = [id_prefix.as_bytes(), &[settings.is_plain.into()]].concat();

    run(Box::pin(async {
        let mut room = match &options.code {
            Some(code) => RoomClient::new(client, settings, code.clone(), &purpose, Direction::Up)?,
            None => {
                let creating = new_room(client, settings, &purpose, options.has_long_code);
                client.unless_shut_down(creating).await?
            }
        };
        room.creates_room = options.can_create_room;
        room.files.set(content.local_files());

        let sender = Sender {
            room,
            content: Arc::new(content),
            options,
            id_prefix,
            offers: RefCell::default(),
            reported_started: RefCell::default(),
            reported_finished: RefCell::default(),
            completed_receivers: RefCell::default(),
            is_announced: Cell::new(false),
            read_bytes: Cell::new(0),
            upload_turn: tokio::sync::Mutex::default(),
        };

        let outcome = sender
            .room
            .run_with_retries(&|requests| sender.work(requests).boxed_local())
            .await;
        // The server eventually cleans up anything left behind.
        let _ = tokio::time::timeout(LEAVE_TIMEOUT, sender.leave(outcome.as_ref().err())).await;
        outcome
    }))
}

async fn new_room<'a>(
    client: &'a ApiClient,
    settings: RoomSettings<'a>,
    purpose: &[u8],
    has_long_code: bool,
) -> Result<RoomClient<'a>> {
    let mut retries = 0;
    loop {
        let code = RoomCode::random(settings.random, has_long_code);
        let room = RoomClient::new(client, settings, code, purpose, Direction::Up)?;
        match room.create_room().await {
            Err(error) if is_room_number_taken(&error) && retries < MAX_ROOM_NUMBER_RETRIES => {
                retries += 1
            }
            // Joining tries to create the room again, and waits for the server.
            Err(error) if error.kind() == ErrorKind::Unavailable && settings.wait_forever => {
                return Ok(room);
            }
            Err(error) => return Err(error),
            Ok(()) => return Ok(room),
        }
    }
}

struct Sender<'a> {
    room: RoomClient<'a>,
    content: Arc<OutgoingFiles>,
    options: SendOptions,
    id_prefix: String,
    /// The IDs under which the content was offered, oldest first.
    offers: RefCell<Vec<String>>,
    /// Transfers already reported to the user as started.
    reported_started: RefCell<HashSet<String>>,
    /// Transfers already reported as finished, and whether each one failed. A failed transfer may
    /// restart.
    reported_finished: RefCell<HashMap<String, bool>>,
    /// The participants who have received everything.
    completed_receivers: RefCell<HashSet<String>>,
    /// True once the code has been shown to the user.
    is_announced: Cell<bool>,
    /// The highest content offset read so far.
    read_bytes: Cell<u64>,
    /// Under a limit, parts are uploaded one at a time. The server relays only complete parts, and
    /// a pause discards the incomplete ones.
    upload_turn: tokio::sync::Mutex<()>,
}

/// A part ready to be sent, and its request path.
struct OutgoingPart {
    range: Range<u64>,
    path: String,
    body: Vec<u8>,
    /// The hash of the body, if it is unencrypted. A browser cannot verify its download, so the
    /// server verifies the part instead.
    digest: Option<String>,
}

impl Sender<'_> {
    async fn work(&self, requests: mpsc::Receiver<PartRequest>) -> Result<()> {
        self.adopt_earlier_offers();
        tokio::select! {
            result = self.manage() => result,
            result = self.serve(requests) => result,
            result = self.publish_hash() => result,
        }
    }

    fn statement(&self) -> Statement<'_> {
        let content = &self.content;
        Statement::Offer {
            name: &content.name,
            size_bytes: content.size_bytes(),
            chunk_bytes: ROOM_CHUNK_BYTES,
            is_encrypted: !self.room.settings.is_plain,
            files: &content.files,
        }
    }

    /// Returns the attributes of a single file, or `None` if the offer has a file list.
    fn signed_attributes(&self, offer_id: &str) -> Option<RoomAttributes> {
        let file = self.content.single_file.as_ref()?;
        let modified_ms = file.modified_ms?;
        let statement = Statement::Attributes {
            modified_ms,
            is_executable: file.executable,
        };
        let signature = Some(self.room.keys.sign(offer_id, statement));
        Some(RoomAttributes {
            modified_ms,
            executable: file.executable,
            signature,
        })
    }

    /// Adopts the offers made by an earlier run of the same command that was killed. Deliveries
    /// that the earlier run completed do not count as deliveries of this run.
    fn adopt_earlier_offers(&self) {
        // Once the code has been shown, this is a reconnect, and the offers are already known.
        if self.is_announced.get() {
            return;
        }

        let view = self.room.view.borrow();
        let earlier = view.transfers.iter().filter(|transfer| {
            transfer.sender_id == view.own_id
                && transfer.offer_id.starts_with(&self.id_prefix)
                && self.room.keys.verify(
                    &transfer.offer_id,
                    self.statement(),
                    transfer.signature.as_deref(),
                )
        });
        for transfer in earlier {
            self.offers.borrow_mut().push(transfer.offer_id.clone());
            if has_failed(transfer) || self.is_delivered(transfer) {
                self.mark_finished(transfer);
            }
        }
    }

    /// Returns the offers of this content, and their transfers.
    fn own_transfers(&self, view: &RoomView) -> Vec<RoomTransfer> {
        let offers = self.offers.borrow();
        view.transfers
            .iter()
            .filter(|transfer| offers.contains(&transfer.offer_id))
            .cloned()
            .collect()
    }

    /// Keeps an offer open in the room, and monitors its transfers. Returns when the sender may
    /// leave.
    async fn manage(&self) -> Result<()> {
        let mut changes = self.room.view.subscribe();
        // Repeating the offer resumes any transfers that timed out while this sender was
        // disconnected.
        self.offer().await?;
        loop {
            let own_transfers = self.own_transfers(&changes.borrow_and_update());
            for transfer in &own_transfers {
                self.handle_update(transfer).await?;
            }

            let running = own_transfers
                .iter()
                .find(|transfer| self.is_running(transfer));
            let is_delivered = !self.completed_receivers.borrow().is_empty();
            if is_delivered && !self.options.keep_open && running.is_none() {
                return Ok(());
            }

            match running {
                Some(transfer) => self.room.files.set_position(transfer.bytes_transferred),
                None if is_delivered => self.room.files.set_position(self.content.size_bytes()),
                None => {}
            }

            // The entry without a receiver is the open offer. Offer again if there is none.
            let Some(offer) = own_transfers
                .iter()
                .find(|offer| offer.receiver_id.is_none() && !has_failed(offer))
            else {
                self.offer().await?;
                continue;
            };
            if !self.is_announced.get() {
                self.is_announced.set(true);
                (self.room.settings.notify)(RoomEvent::Offered {
                    code: &self.room.code,
                    offer,
                });
            }

            match running.or_else(|| own_transfers.iter().find(|transfer| self.is_open(transfer))) {
                Some(transfer) => self.room.show_transfer(&self.room.view.borrow(), transfer),
                None => self.room.show_status("Waiting for a receiver".to_owned()),
            }
            changes
                .changed()
                .await
                .expect("the room client keeps the channel open");
        }
    }

    /// Makes the offer, reusing the last ID if possible so that a browser's download can resume
    /// too.
    async fn offer(&self) -> Result<()> {
        let last = self.offers.borrow().last().cloned();
        if let Some(id) = last {
            let is_offered = self.offer_as(&id).await?;
            if is_offered {
                return Ok(());
            }
        }

        let mut random = [0; ID_PREFIX_DIGITS / 2];
        (self.room.settings.random)(&mut random);
        let id = format!("{}{}", self.id_prefix, hex::encode(&random));
        self.offers.borrow_mut().push(id.clone());
        if self.offer_as(&id).await? {
            Ok(())
        } else {
            Err(Error::unavailable("the server has closed the offer"))
        }
    }

    /// Makes the offer under this ID. Returns false if that ID can no longer be used.
    async fn offer_as(&self, id: &str) -> Result<bool> {
        let offer = RoomOffer {
            transfer_id: Some(id.to_owned()),
            filename: self.content.name.clone(),
            file_size: self.content.size_bytes(),
            files: self.content.files.clone(),
            attributes: self.signed_attributes(id),
            sealed: !self.room.settings.is_plain,
            chunk_size: Some(ROOM_CHUNK_BYTES),
            signature: Some(self.room.keys.sign(id, self.statement())),
            ..RoomOffer::default()
        };

        match self
            .room
            .call(Method::POST, "/file-transfer/offer", json(&offer))
            .await
        {
            Ok(offer) if has_failed(&offer) => Ok(false),
            Ok(_) => self.room.wait_for_transfer(id).await.map(|_| true),
            Err(error) if error.kind() == ErrorKind::Exists => Ok(false),
            Err(error) if self.is_announced.get() => Err(self.room.stale_as_transient(error)),
            Err(error) => Err(error),
        }
    }

    /// Notifies the user when a transfer starts or finishes. Cancels a transfer whose acceptance is
    /// forged.
    async fn handle_update(&self, transfer: &RoomTransfer) -> Result<()> {
        let id = &transfer.transfer_id;
        let Some(receiver) = &transfer.receiver_id else {
            return Ok(());
        };

        // Report the end of a transfer only once, unless it has restarted after a failure.
        let reported = self.reported_finished.borrow().get(id).copied();
        if let Some(had_failed) = reported {
            let has_restarted = had_failed && !has_failed(transfer);
            if !has_restarted {
                // Only update the record of whether the transfer has failed.
                self.mark_finished(transfer);
                return Ok(());
            }
            self.reported_finished.borrow_mut().remove(id);
        }

        let other = &self.room.view.borrow().participant_name(receiver);
        let notify = self.room.settings.notify;
        let was_away = transfer.timed_out && transfer.error_code == Some(ErrorCode::SenderLeft);
        if was_away || transfer.error_code == Some(ErrorCode::NoActivity) {
            // The transfer has timed out. Instead of reporting a failure, repeat the offer, which
            // restarts the transfer. Until then, the transfer counts as finished.
            self.offer_as(&transfer.offer_id).await?;
            self.mark_finished(transfer);
            return Ok(());
        }
        if has_failed(transfer) {
            self.reported_started.borrow_mut().remove(id);
            notify(RoomEvent::Failed {
                other,
                reason: transfer.error.as_deref().unwrap_or("it was declined"),
            });
            self.mark_finished(transfer);
            return Ok(());
        }

        if !transfer.accepted {
            return Ok(());
        }
        if !self.may_send(transfer) {
            notify(RoomEvent::Failed {
                other,
                reason: "the acceptance is not signed with the code, so nothing was sent",
            });
            self.mark_finished(transfer);
            return self
                .room
                .delete(&transfer_path(id, ""))
                .await
                .map_err(|error| self.room.stale_as_transient(error));
        }

        let is_new = self.reported_started.borrow_mut().insert(id.clone());
        if is_new {
            notify(RoomEvent::Accepted { other, transfer });
        }
        if self.is_delivered(transfer) {
            self.completed_receivers
                .borrow_mut()
                .insert(receiver.clone());
            notify(RoomEvent::Delivered {
                other,
                is_verified: transfer.accept_sealed,
            });
            self.mark_finished(transfer);
        }
        Ok(())
    }

    /// Records that the end of `transfer` needs no further report.
    fn mark_finished(&self, transfer: &RoomTransfer) {
        self.reported_finished
            .borrow_mut()
            .insert(transfer.transfer_id.clone(), has_failed(transfer));
    }

    fn is_accept_signed(&self, transfer: &RoomTransfer) -> bool {
        let accept = Statement::Accept {
            is_encrypted: transfer.accept_sealed,
        };
        self.room.keys.verify(
            &transfer.offer_id,
            accept,
            transfer.accept_signature.as_deref(),
        )
    }

    /// Returns true if the receiver has proven that it knows the code, and the parts are encrypted
    /// if both sides asked for that. In plain mode, only checks that they are unencrypted.
    fn may_send(&self, transfer: &RoomTransfer) -> bool {
        if self.room.settings.is_plain {
            return !transfer.sealed;
        }
        self.is_accept_signed(transfer) && transfer.sealed == transfer.accept_sealed
    }

    /// Returns true if the receiver has everything.
    fn is_delivered(&self, transfer: &RoomTransfer) -> bool {
        // A receiver that asked for encryption or promised to verify the content sends a receipt.
        // For any other receiver, such as a browser, rely on the status from the server.
        let expects_receipt = transfer.accept_sealed || transfer.verifies;
        if !expects_receipt {
            return transfer.status == RoomStatus::Completed;
        }
        if !transfer.verified {
            return false;
        }

        // The server reports a receipt. If the receiver signed its request for encryption, the
        // receipt must be signed too.
        let receipt = transfer.verified_signature.as_deref();
        let is_genuine = self
            .room
            .keys
            .verify(&transfer.offer_id, Statement::Receipt, receipt);
        let needs_signed_receipt = transfer.accept_sealed && self.is_accept_signed(transfer);
        is_genuine || !needs_signed_receipt
    }

    /// Returns true for a transfer that has started and not finished.
    fn is_open(&self, transfer: &RoomTransfer) -> bool {
        transfer.accepted
            && !self
                .reported_finished
                .borrow()
                .contains_key(&transfer.transfer_id)
    }

    /// Returns true for an open transfer that is worth waiting for. An active transfer counts even
    /// if its receiver is offline, because a browser keeps downloading after its page is closed.
    fn is_running(&self, transfer: &RoomTransfer) -> bool {
        let is_online = transfer
            .receiver_id
            .as_ref()
            .is_some_and(|id| self.room.view.borrow().is_online(id));
        self.is_open(transfer) && (is_online || transfer.status == RoomStatus::Active)
    }

    /// Reads the requested parts in order, and uploads several concurrently.
    async fn serve(&self, mut requests: mpsc::Receiver<PartRequest>) -> Result<()> {
        let parts = stream::poll_fn(|context| requests.poll_recv(context))
            .then(|request| self.read_part(request));
        parts
            .try_for_each_concurrent(MAX_PARTS_IN_FLIGHT, async |part| match part {
                Some(part) => self.upload_part(part).await,
                None => Ok(()),
            })
            .await
    }

    async fn upload_part(&self, part: OutgoingPart) -> Result<()> {
        let OutgoingPart {
            range,
            path,
            body,
            digest,
        } = part;
        let mut headers = vec![(header::CONTENT_TYPE, "application/octet-stream")];
        if let Some(digest) = &digest {
            headers.push((CONTENT_DIGEST, digest));
        }

        let turn = if self.room.client.rate_limiter.limits_uploads() {
            Some(self.upload_turn.lock().await)
        } else {
            None
        };
        let sending = self.room.send_raw(Method::PUT, &path, &headers, body);
        let head = self.room.unless_held(range, sending).await?;
        drop(turn);

        match self.room.response_body(head).await {
            Ok(_) => self.room.record_progress(),
            // The part arrived corrupted. The server requests it again or fails the transfer.
            Err(error) if error.code() == ErrorCode::PartDamaged => {}
            // The part is no longer needed.
            Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotFound) => {}
            Err(error) => return Err(self.room.stale_as_transient(error)),
        }
        Ok(())
    }

    /// Reads a part, or returns `None` if the server is not entitled to it.
    async fn read_part(&self, request: PartRequest) -> Result<Option<OutgoingPart>> {
        let PartRequest {
            transfer_id,
            first_chunk,
        } = request;
        let Some(transfer) = self.room.view.borrow().transfer(&transfer_id).cloned() else {
            return Ok(None);
        };

        let encrypted = transfer.sealed;
        let parts = RoomPieces {
            file_size: self.content.size_bytes(),
            chunk_size: ROOM_CHUNK_BYTES,
            encrypted,
        };
        let range = parts.plaintext_range(first_chunk / parts.chunks_per_part());
        let is_valid_part =
            first_chunk.is_multiple_of(parts.chunks_per_part()) && !range.is_empty();
        if !is_valid_part
            || !self.offers.borrow().contains(&transfer.offer_id)
            || !self.may_send(&transfer)
        {
            return Ok(None);
        }

        let content = self.content.clone();
        let keys = self.room.keys.clone();
        let random = self.room.settings.random;
        let read = run_blocking(move || {
            let length = (range.end - range.start) as usize;
            let mut body = vec![0; length + parts.overhead_bytes() as usize];
            let (salt, rest) =
                body.split_at_mut(if encrypted { PartCipher::SALT_BYTES } else { 0 });
            content.read(range.start, &mut rest[..length])?;
            if !encrypted {
                return Ok((Some(content_digest(&body)), body));
            }

            random(salt);
            let context = part_context(&transfer.offer_id, first_chunk);
            keys.cipher.encrypt(&context, &mut body);
            Ok((None, body))
        });
        let (digest, body) = read.await?;

        self.read_bytes.set(self.read_bytes.get().max(range.end));
        if range.end == parts.file_size {
            // Wake `publish_hash`, which watches the view.
            self.room.view.send_modify(|_| {});
        }
        let path = self.room.path(&transfer_path(
            &transfer_id,
            &format!("/chunks/{first_chunk}"),
        ));
        Ok(Some(OutgoingPart {
            range,
            path,
            body,
            digest,
        }))
    }

    /// Hashes any content that receivers have skipped, and signs the hash for each offer once it is
    /// known.
    async fn publish_hash(&self) -> Result<()> {
        let content = &self.content;
        let mut changes = self.room.view.subscribe();
        let mut published = HashSet::new();
        loop {
            let own_transfers = self.own_transfers(&changes.borrow_and_update());
            // If a receiver has all parts and only waits for the hash, hash the whole content.
            // Otherwise, only catch up with the parts that have been read.
            let is_awaited = own_transfers
                .iter()
                .any(|transfer| transfer.status == RoomStatus::Completed && self.is_open(transfer));
            loop {
                let wanted_bytes = if is_awaited {
                    content.size_bytes()
                } else {
                    self.read_bytes.get()
                };
                if content.hashed_bytes() >= wanted_bytes {
                    break;
                }
                let content = content.clone();
                run_blocking(move || content.hash_more()).await?;
            }

            if let Some(hash) = content.hash() {
                for transfer in own_transfers {
                    if !has_failed(&transfer) && !published.contains(&transfer.offer_id) {
                        published.insert(transfer.offer_id.clone());
                        self.send_hash(transfer.offer_id, &hash).await?;
                    }
                }
            }

            changes
                .changed()
                .await
                .expect("the room client keeps the channel open");
        }
    }

    async fn send_hash(&self, offer_id: String, hash: &str) -> Result<()> {
        let offer = RoomOffer {
            hash_signature: Some(self.room.keys.sign(&offer_id, Statement::Hash(hash))),
            // Outside plain mode, send only the signature. With the hash itself, the server could
            // recognize known files and guess short ones.
            file_hash: self.room.settings.is_plain.then(|| hash.to_owned()),
            transfer_id: Some(offer_id),
            ..RoomOffer::default()
        };
        let sent = self
            .room
            .call::<RoomTransfer>(Method::POST, "/file-transfer/offer", json(&offer))
            .await;
        sent.map(drop)
            .map_err(|error| self.room.stale_as_transient(error))
    }

    /// Cancels the remaining transfers and the offer. Also deletes the room if this sender created
    /// it and nobody else is using it.
    async fn leave(&self, error: Option<&Error>) {
        let own_transfers = self.own_transfers(&self.room.view.borrow());
        let error = error.filter(|error| error.code() != ErrorCode::TransferCancelled);
        let reason = match error.map(Error::kind) {
            Some(ErrorKind::Conflict) => Some("a file changed while it was being sent"),
            None | Some(ErrorKind::Unavailable) => None,
            Some(_) => Some("the sender cannot continue"),
        };

        for transfer in own_transfers.iter().rev() {
            if has_failed(transfer) || self.is_delivered(transfer) {
                continue;
            }

            let id = &transfer.transfer_id;
            // An accepted transfer with a `reason` is reported as failed, and any other is deleted.
            // Deleting does not affect a completed transfer, so if its receiver is still waiting
            // for the hash, always give a reason.
            let lacks_hash =
                transfer.status == RoomStatus::Completed && transfer.hash_signature.is_none();
            let reason = match reason {
                None if lacks_hash => Some("the sender canceled it"),
                _ => reason,
            };
            let report = RoomReport {
                error: reason.map(str::to_owned),
                ..RoomReport::default()
            };
            let _ = match reason {
                Some(_) if transfer.accepted => self.room.report(id, report).await,
                _ => self.room.delete(&transfer_path(id, "")).await,
            };
        }

        // Delete the room, because a user may only have ten rooms, and an empty room lingers for
        // ten minutes. Keep it if another participant has not finished, because a browser may still
        // be downloading.
        let is_used = {
            let view = self.room.view.borrow();
            let finished: Vec<&String> = own_transfers
                .iter()
                .filter(|transfer| transfer.verified)
                .filter_map(|transfer| transfer.receiver_id.as_ref())
                .collect();
            view.participants
                .iter()
                .map(|other| &other.participant_id)
                .any(|id| *id != view.own_id && !finished.contains(&id))
        };
        let is_own_room = self.options.code.is_none();
        if is_own_room && !is_used {
            let _ = self.room.delete("").await;
        }
    }
}
