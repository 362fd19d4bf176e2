//! Accepts the offers in a room and stores their content. Content is only moved to its final name
//! once it matches the hash that the sender signed, and content that was offered encrypted is never
//! accepted unencrypted.

use super::code::{RoomCode, Statement, digest, part_context};
use super::incoming::{Contents, Incoming};
use super::participant::{
    LEAVE_TIMEOUT, RoomClient, RoomEvent, RoomSettings, RoomView, has_failed, json, run,
    run_blocking, transfer_path,
};
use super::sender::ID_PREFIX_DIGITS;
use crate::ApiClient;
use crate::connection::{CallOptions, ResponseStream};
use crate::response_timeout::RESPONSE_TIMEOUT;
use crate::transfer::listed_path;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{Shared, maybe_done};
use http::{Method, StatusCode, header};
use larder_core::{Error, ErrorCode, ErrorKind, Result};
use larder_policy::Direction;
use larder_rest_proto::{
    MAX_ROOM_PART_BYTES, RoomAccept, RoomFile, RoomFiles, RoomReport, RoomStatus, RoomTransfer,
};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// The maximum number of attempts to receive a part, or the whole content, intact.
const MAX_ATTEMPTS: u32 = 3;
/// How long to keep trying to deliver the receipt if the connection is lost at the very end. The
/// receipt is the signed confirmation that the content has been verified and stored.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(60);

/// Which offers a receiver accepts. Anyone who has the code can add an offer to the room.
#[derive(Clone, Copy)]
pub enum Consent {
    /// Only the oldest offer.
    First,
    /// Each offer for which the function returns true. It is called on its own thread after
    /// [`RoomEvent::Proposed`], and may block.
    Ask(fn() -> bool),
    /// All offers.
    All,
}

/// The options of [`receive`].
#[derive(Clone, Copy)]
pub struct ReceiveOptions<'a> {
    /// The folder that the files are stored in.
    pub dir: &'a Path,
    /// Which offers are accepted.
    pub consent: Consent,
    /// True if the sender may mark files as executable.
    pub allows_executables: bool,
}

/// Receives the room's offers. Waits for an offer if there is none yet.
///
/// # Errors
/// - `Denied` for a wrong code or an unsigned offer, or if the sender cancels the transfer. Also if
///   the user declines all offers, or if [`Consent::First`] leaves an offer behind.
/// - `Corrupt` if the content repeatedly fails verification.
/// - `Invalid` for a malicious file list.
/// - `Unavailable` if the server is unreachable at the start, if it later stays unreachable for ten
///   minutes, or if `client` is shut down.
/// - Disk errors.
pub fn receive(
    client: &ApiClient,
    settings: RoomSettings<'_>,
    code: RoomCode,
    options: ReceiveOptions<'_>,
) -> Result<()> {
    let dir = options.dir;
    let absolute_dir =
        std::path::absolute(dir).map_err(|e| Error::io(dir.display().to_string(), e))?;
    // A rerun with the same folder has the same purpose, and therefore rejoins the room as the same
    // participant.
    let purpose = absolute_dir.as_os_str().as_bytes();
    let receiver = Receiver {
        room: RoomClient::new(client, settings, code, purpose, Direction::Down)?,
        options,
        question: RefCell::default(),
        staged: RefCell::default(),
        accepted: RefCell::default(),
        finished_offers: RefCell::default(),
        received_bytes: Cell::new(0),
        hash_mismatches: Cell::new(0),
    };

    run(Box::pin(async {
        let mut has_stored = false;
        loop {
            match receiver.receive_next().await {
                Ok(is_stored) => has_stored |= is_stored,
                Err(error) => {
                    // Return the original error, even if reporting it fails.
                    let _ = timeout(LEAVE_TIMEOUT, receiver.report_failure(&error)).await;
                    return Err(with_space_hint(error));
                }
            }

            let Some(next) = receiver.choose_offer(&receiver.room.view.borrow()) else {
                return if has_stored {
                    Ok(())
                } else {
                    Err(Error::denied("no offer was accepted"))
                };
            };
            if matches!(options.consent, Consent::First) {
                let message = format!(
                    "the room also offers {:?}, which was not received",
                    next.filename
                );
                let hint =
                    "run the command in a terminal to choose, or pass --yes to accept all offers";
                return Err(Error::denied(message).with_hint(hint));
            }
        }
    }))
}

fn with_space_hint(error: Error) -> Error {
    if error.kind().is_full() {
        return error
            .with_hint("free up space and run the command again: it resumes where it stopped");
    }
    error
}

struct Receiver<'a> {
    room: RoomClient<'a>,
    options: ReceiveOptions<'a>,
    /// The content ID of the last offer that the user was asked about, and the answer. It persists
    /// across connections, so that the user is asked only once.
    question: RefCell<Option<(String, Shared<oneshot::Receiver<bool>>)>>,
    /// The content being received. It persists across connections, transfers and offers.
    staged: RefCell<Option<StagedContent>>,
    /// The most recently accepted transfer.
    accepted: RefCell<Option<RoomTransfer>>,
    /// The ID prefixes of the offers that have been stored or declined.
    finished_offers: RefCell<HashSet<String>>,
    received_bytes: Cell<u64>,
    hash_mismatches: Cell<u32>,
}

#[derive(Clone)]
struct StagedContent {
    /// Identifies the metadata and content.
    content_id: String,
    incoming: Arc<Mutex<Incoming>>,
    /// The final path, once the content has been moved there.
    published: Arc<Mutex<Option<PathBuf>>>,
}

/// What a receiver still has to do for the current offer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Receiving,
    /// The content is stored, but the sender has not been told yet.
    SendingReceipt,
}

/// An offer whose signature was checked.
struct Offer {
    entry: RoomTransfer,
    files: Vec<RoomFile>,
    /// True if the sender signs, in which case a signed hash will follow. Applications that do not
    /// sign may send no hash at all.
    is_signed: bool,
    /// Identifies the metadata and content.
    content_id: String,
}

/// Returns the prefix of an offer's ID that stays the same when the sender repeats the offer.
fn id_prefix(offer: &RoomTransfer) -> &str {
    offer
        .offer_id
        .get(..ID_PREFIX_DIGITS)
        .unwrap_or(&offer.offer_id)
}

fn tampering_error(message: String) -> Error {
    Error::corrupt(message)
        .with_hint("the server, or something between you and the server, is modifying the data")
}

impl Receiver<'_> {
    /// Receives one offer, and sends the receipt. Returns false if the user declines the offer.
    async fn receive_next(&self) -> Result<bool> {
        self.room
            .run_with_retries(&|_| self.work(Stage::Receiving).boxed_local())
            .await?;
        // `work` leaves the stored transfer in `accepted`, or clears it if the user has declined.
        let Some(transfer) = self.accepted.borrow().clone() else {
            return Ok(false);
        };

        let path = self
            .staged
            .borrow()
            .as_ref()
            .and_then(|staged| staged.published.lock().clone());
        let received_bytes = self.received_bytes.take();
        let stored = RoomEvent::Stored {
            path: &path.expect("stored content has a final path"),
            transfer: &transfer,
            received_bytes,
        };
        (self.room.settings.notify)(stored);

        let receipt = self.send_receipt(&transfer);
        let sent = self.room.client.unless_shut_down(receipt).await;
        if sent.is_err() {
            // Rejoin and retry for a while, but ignore a failure. The files are already safe, and a
            // lost receipt only leaves the sender waiting.
            let _ = timeout(
                RECEIPT_TIMEOUT,
                self.room
                    .run_with_retries(&|_| self.work(Stage::SendingReceipt).boxed_local()),
            )
            .await;
        }

        self.finished_offers
            .borrow_mut()
            .insert(id_prefix(&transfer).to_owned());
        self.staged.take();
        self.accepted.take();
        Ok(true)
    }

    /// Returns true if the user wants the offer, and asks if necessary.
    async fn is_wanted(&self, offer: &Offer) -> Result<bool> {
        let Consent::Ask(ask) = self.options.consent else {
            return Ok(true);
        };

        let earlier = self.question.borrow().clone();
        if let Some((content_id, answer)) = earlier {
            // Wait even if the question was about another offer, so that answers cannot be mixed
            // up.
            let is_wanted = answer.await == Ok(true);
            if content_id == offer.content_id {
                return Ok(is_wanted);
            }
        }

        {
            let view = self.room.view.borrow();
            let sender_id = &offer.entry.sender_id;
            let sender = view
                .participants
                .iter()
                .find(|other| other.participant_id == *sender_id);
            let user = sender.and_then(|sender| sender.user.as_deref());
            let other = &view.participant_name(sender_id);
            (self.room.settings.notify)(RoomEvent::Proposed {
                other,
                user,
                offer: &offer.entry,
            });
        }

        let (reply, answer) = oneshot::channel();
        // The thread is detached, so that an interrupted command does not wait for the answer.
        let thread = std::thread::Builder::new().name("larder-question".to_owned());
        thread
            .spawn(move || reply.send(ask()))
            .map_err(|e| Error::io("starting a thread", e))?;
        let answer = answer.shared();
        self.question
            .replace(Some((offer.content_id.clone(), answer.clone())));
        Ok(answer.await == Ok(true))
    }

    async fn send_receipt(&self, transfer: &RoomTransfer) -> Result<()> {
        let signature = Some(self.room.keys.sign(&transfer.offer_id, Statement::Receipt));
        let receipt = RoomReport {
            verified: true,
            signature,
            ..RoomReport::default()
        };
        self.room
            .report(&transfer.transfer_id, receipt)
            .await
            .map_err(|error| self.room.stale_as_transient(error))
    }

    /// Accepts offers until one has been stored or declined, or only sends the receipt.
    async fn work(&self, stage: Stage) -> Result<()> {
        loop {
            // The sender may have canceled the transfer while we were disconnected.
            if let Some(last) = self.accepted.borrow().as_ref()
                && let Some(transfer) = self.room.view.borrow().transfer(&last.transfer_id)
            {
                check_no_permanent_failure(transfer)?;
            }

            self.room.show_status("Waiting for the sender".to_owned());
            let entry = self.room.wait_for(|view| self.choose_offer(view)).await;
            let offer = self.verify_offer(entry).await?;

            if stage == Stage::SendingReceipt {
                let is_same = self
                    .staged
                    .borrow()
                    .as_ref()
                    .is_some_and(|stored| stored.content_id == offer.content_id);
                if is_same {
                    let transfer = self.accept(&offer).await?;
                    self.send_receipt(&transfer).await?;
                }
                return Ok(());
            }

            if !self.is_wanted(&offer).await? {
                self.finished_offers
                    .borrow_mut()
                    .insert(id_prefix(&offer.entry).to_owned());
                self.accepted.take();
                return Ok(());
            }

            // Checking existing data may take minutes, so do it before accepting. If the disk is
            // full, accept before failing, because `report_failure` can only tell the sender about
            // an accepted transfer.
            let staged = match self.prepare(&offer).await {
                Ok(staged) => staged,
                Err(error) if error.kind().is_full() => {
                    self.accept(&offer).await?;
                    return Err(error);
                }
                Err(error) => return Err(error),
            };
            let transfer = self.accept(&offer).await?;

            // If the transfer is lost without failing permanently, wait for another offer.
            tokio::select! {
                biased;
                stored = self.store(&offer, &transfer, &staged) => return stored,
                lost = self.room.wait_for(|view| self.watch(view, &transfer)) => lost?,
            }
        }
    }

    /// Returns the offer to accept, preferring one that is already in progress, then the oldest.
    /// Its sender must be online.
    fn choose_offer(&self, view: &RoomView) -> Option<RoomTransfer> {
        let in_progress = self.accepted.borrow();
        let candidates = view.transfers.iter().filter(|offer| {
            let is_for_us = offer.sender_id != view.own_id
                && offer
                    .receiver_id
                    .as_ref()
                    .is_none_or(|id| *id == view.own_id);
            let is_available =
                !has_failed(offer) && !offer.verified && view.is_online(&offer.sender_id);
            let is_other_file = in_progress
                .as_ref()
                .is_some_and(|current| current.filename != offer.filename);
            let is_finished = self.finished_offers.borrow().contains(id_prefix(offer));
            is_for_us && is_available && !is_other_file && !is_finished
        });
        // `false` sorts first, so an accepted offer wins.
        candidates.min_by_key(|offer| !offer.accepted).cloned()
    }

    /// Shows the transfer's progress. Returns `Some` once the transfer can no longer continue. The
    /// value is an error if it has failed permanently, and `Ok` if the receiver should wait for
    /// another offer.
    fn watch(&self, view: &RoomView, accepted: &RoomTransfer) -> Option<Result<()>> {
        let Some(transfer) = view.transfer(&accepted.transfer_id) else {
            return Some(Ok(()));
        };
        self.room.show_transfer(view, transfer);
        // A sender that restarts with different content joins as a different participant.
        let is_replaced = self
            .choose_offer(view)
            .is_some_and(|other| other.sender_id != transfer.sender_id)
            && !view.is_online(&transfer.sender_id);
        if has_failed(transfer) {
            Some(check_no_permanent_failure(transfer))
        } else if is_replaced {
            Some(Ok(()))
        } else {
            None
        }
    }

    /// Fetches an offer's file list and verifies its signature.
    async fn verify_offer(&self, entry: RoomTransfer) -> Result<Offer> {
        let mut files = Vec::new();
        if entry.file_count > 0 {
            let path = transfer_path(&entry.transfer_id, "/files");
            let listed = self.room.call(Method::GET, &path, Vec::new()).await;
            let listed: RoomFiles = listed.map_err(|error| self.room.stale_as_transient(error))?;
            files = listed.files;
        }

        let description = Statement::Offer {
            name: &entry.filename,
            size_bytes: entry.file_size,
            chunk_bytes: entry.chunk_size,
            is_encrypted: entry.offer_sealed,
            files: &files,
        };
        let is_signed =
            self.room
                .keys
                .verify(&entry.offer_id, description, entry.signature.as_deref());
        let are_attributes_signed = entry.attributes.as_ref().is_none_or(|attributes| {
            let statement = Statement::Attributes {
                modified_ms: attributes.modified_ms,
                is_executable: attributes.executable,
            };
            self.room
                .keys
                .verify(&entry.offer_id, statement, attributes.signature.as_deref())
        });

        let is_authentic = is_signed && are_attributes_signed;
        if !is_authentic && !self.room.settings.is_plain {
            let message = format!(
                "the offer of {:?} is not signed with the code",
                entry.filename
            );
            let hint = "the server may have modified it; if the sender's application does not sign \
                        offers, add --plain";
            return Err(Error::denied(message).with_hint(hint));
        }
        if !(1..=MAX_ROOM_PART_BYTES).contains(&entry.chunk_size.into()) {
            return Err(tampering_error(
                "the offer has an invalid chunk size".to_owned(),
            ));
        }

        // Unsigned offers use the full ID, so that data from an earlier offer is never reused.
        // Without a signed hash, we could not detect that parts from two offers do not match.
        let id = if is_signed {
            id_prefix(&entry)
        } else {
            &entry.offer_id
        };
        // The key is fixed, so that a transfer can resume in a room with a different code.
        let content_id =
            digest(&[0; 32], id, description).to_hex()[..2 * ID_PREFIX_DIGITS].to_owned();
        Ok(Offer {
            entry,
            files,
            is_signed,
            content_id,
        })
    }

    /// Returns the staging area for an offer, including any data received earlier.
    async fn prepare(&self, offer: &Offer) -> Result<StagedContent> {
        if let Some(staged) = self.staged.borrow().as_ref()
            && staged.content_id == offer.content_id
        {
            return Ok(staged.clone());
        }
        // Release the staging folder of any other offer.
        self.staged.take();

        let RoomTransfer {
            filename,
            file_size,
            attributes,
            ..
        } = &offer.entry;
        let mut files = offer.files.clone();
        for file in &mut files {
            file.executable &= self.options.allows_executables;
        }
        let mut contents = Contents::new(filename, *file_size, files)
            .map_err(|error| error.context("the offer is rejected"))?;
        if let Some(attributes) = attributes {
            let is_executable = attributes.executable && self.options.allows_executables;
            contents.set_attributes(attributes.modified_ms, is_executable);
        }

        let mut incoming = Incoming::open(self.options.dir, contents, &offer.content_id)?;
        if !offer.is_signed {
            // Leftover data may be corrupt after a power failure, and there is no signed hash to
            // detect that.
            incoming.clear()?;
        }

        let parts = offer.entry.part_layout();
        let kept = incoming.reusable_parts(parts)?;
        let incoming = Arc::new(Mutex::new(incoming));
        for part in 0..kept {
            self.room.show_progress(
                "Checking existing data".to_owned(),
                part * parts.plaintext_bytes(),
                *file_size,
            );
            let incoming = incoming.clone();
            run_blocking(move || {
                incoming
                    .lock()
                    .hash_existing(parts.plaintext_bytes() as usize)
            })
            .await?;
        }
        incoming.lock().check_space()?;

        let root = listed_path(self.options.dir).join(filename);
        if offer.files.is_empty() {
            self.room.files.set([(root, *file_size)].into_iter());
        } else {
            let files = offer.files.iter();
            self.room
                .files
                .set(files.map(|file| (root.join(&file.path), file.size)));
        }

        let staged = StagedContent {
            content_id: offer.content_id.clone(),
            incoming,
            published: Arc::default(),
        };
        self.staged.replace(Some(staged.clone()));
        Ok(staged)
    }

    /// Accepts an offer. Returns its transfer, with the verified metadata.
    async fn accept(&self, offer: &Offer) -> Result<RoomTransfer> {
        let entry = &offer.entry;
        let mut transfer_id = entry.transfer_id.clone();
        if !entry.accepted {
            let statement = Statement::Accept { is_encrypted: true };
            let accept = RoomAccept {
                sealed: true,
                signature: Some(self.room.keys.sign(&entry.offer_id, statement)),
                verifies: true,
                ..RoomAccept::default()
            };
            let path = transfer_path(&transfer_id, "/accept");
            let accepted = self.room.call(Method::POST, &path, json(&accept)).await;
            let accepted: RoomTransfer =
                accepted.map_err(|error| self.room.stale_as_transient(error))?;
            transfer_id = accepted.transfer_id;
        }

        let sealed = entry.offer_sealed;
        let announced = self.room.wait_for_transfer(&transfer_id).await?;
        let transfer = RoomTransfer {
            transfer_id,
            sealed,
            ..entry.clone()
        };
        let before = self.accepted.replace(Some(transfer.clone()));
        if announced.sealed != sealed {
            return Err(tampering_error(
                "the transfer's encryption differs from the sender's offer".to_owned(),
            ));
        }

        if before.is_none() {
            let other = &self.room.view.borrow().participant_name(&entry.sender_id);
            (self.room.settings.notify)(RoomEvent::Accepted {
                other,
                transfer: &transfer,
            });
        }
        Ok(transfer)
    }

    /// Receives the remaining content, verifies all of it, and moves it to its final name.
    async fn store(
        &self,
        offer: &Offer,
        transfer: &RoomTransfer,
        staged: &StagedContent,
    ) -> Result<()> {
        loop {
            self.fetch(transfer, &staged.incoming).await?;
            let incoming = staged.incoming.clone();
            let hash = run_blocking(move || Ok(incoming.lock().hash())).await?;
            let is_intact = self
                .is_expected_hash(offer, &transfer.transfer_id, &hash)
                .await;

            let StagedContent {
                incoming,
                published,
                ..
            } = staged.clone();
            let is_stored = run_blocking(move || {
                let mut incoming = incoming.lock();
                // An attempt that lost its connection may have published the content already.
                if published.lock().is_none() {
                    if !is_intact {
                        incoming.clear()?;
                        return Ok(false);
                    }
                    *published.lock() = Some(incoming.publish()?);
                }
                Ok(true)
            });
            if is_stored.await? {
                return Ok(());
            }

            self.hash_mismatches.set(self.hash_mismatches.get() + 1);
            if self.hash_mismatches.get() >= MAX_ATTEMPTS {
                return Err(corrupt_content_error(transfer));
            }
        }
    }

    /// Returns true if `hash` is the hash of the offered content. Waits for the sender's signature,
    /// which may only arrive after the last part.
    async fn is_expected_hash(&self, offer: &Offer, id: &str, hash: &str) -> bool {
        if !offer.is_signed {
            let view = self.room.view.borrow();
            let expected = view
                .transfer(id)
                .and_then(|transfer| transfer.file_hash.as_deref());
            return expected.is_none_or(|expected| expected == hash);
        }
        let signature = self
            .room
            .wait_for(|view| view.transfer(id)?.hash_signature.clone())
            .await;
        self.room.keys.verify(
            &offer.entry.offer_id,
            Statement::Hash(hash),
            Some(&signature),
        )
    }

    /// Receives the missing parts, and requests a part again if it fails to decrypt.
    async fn fetch(&self, transfer: &RoomTransfer, incoming: &Arc<Mutex<Incoming>>) -> Result<()> {
        let mut failed_attempts = Vec::new();
        loop {
            let shared = incoming.clone();
            // Lock on a blocking thread, because a write that started before the connection was
            // lost may still hold the lock.
            let position = run_blocking(move || Ok(shared.lock().position())).await?;
            self.room.files.set_position(position);
            if position == transfer.file_size {
                return Ok(());
            }

            let started_at = Instant::now();
            let first = position / transfer.part_layout().plaintext_bytes();
            match self.fetch_from(transfer, incoming, first).await {
                Ok(None) => {}
                Ok(Some(part)) => {
                    // The part failed to decrypt. Only repeated failures of the same part count.
                    failed_attempts.retain(|earlier| *earlier == part);
                    failed_attempts.push(part);
                    if failed_attempts.len() == MAX_ATTEMPTS as usize {
                        return Err(corrupt_content_error(transfer));
                    }
                }
                Err(error) => {
                    // No data arrives while the transfer is paused or waits for a participant. If
                    // the request has timed out for that reason, repeat it.
                    let view = self.room.view.borrow();
                    let current = view.transfer(&transfer.transfer_id);
                    let is_stalled = current.is_some_and(|current| {
                        current.waiting_for.is_some() || current.status == RoomStatus::Paused
                    });
                    let timed_out = error.kind() == ErrorKind::Unavailable
                        && started_at.elapsed() >= RESPONSE_TIMEOUT;
                    let is_disk_error = error.errno().is_some();
                    let is_expected_timeout = is_stalled && timed_out && !is_disk_error;
                    if !is_expected_timeout {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Receives parts starting at `first`, downloading each while the previous one is being stored.
    /// Returns the number of the first part that fails to decrypt, if any.
    async fn fetch_from(
        &self,
        transfer: &RoomTransfer,
        incoming: &Arc<Mutex<Incoming>>,
        first: u64,
    ) -> Result<Option<u64>> {
        let parts = transfer.part_layout();
        // The size of a part on the wire, or 0 past the last part.
        let length = |number: u64| match parts.plaintext_range(number) {
            range if range.is_empty() => 0,
            range => (range.end - range.start + parts.overhead_bytes()) as usize,
        };

        let first_range = parts.plaintext_range(first);
        let opening = self.open_content(&transfer.transfer_id, first * parts.wire_bytes());
        let mut content = self.room.unless_held(first_range.clone(), opening).await?;
        let mut part = content.next(first_range, length(first)).await?;
        for number in first..parts.count() {
            let range = parts.plaintext_range(number);
            let context = part_context(&transfer.offer_id, number * parts.chunks_per_part());
            let keys = self.room.keys.clone();
            let incoming = incoming.clone();

            let storing = run_blocking(move || {
                let plain = if parts.encrypted {
                    keys.cipher.decrypt(&context, &mut part)
                } else {
                    Some(&part[..])
                };
                let Some(plain) = plain else { return Ok(false) };
                incoming.lock().write(range.start, plain)?;
                Ok(true)
            });
            self.received_bytes
                .set(self.received_bytes.get() + (range.end - range.start));

            // Download the next part while waiting for this part to be stored. If the download ends
            // first, `maybe_done` holds its result until the end of the iteration, so that an error
            // in this part takes precedence over a connection error.
            let next_range = parts.plaintext_range(number + 1);
            let mut next = pin!(maybe_done(content.next(next_range, length(number + 1))));
            let mut storing = pin!(storing);
            let is_stored = tokio::select! {
                is_stored = &mut storing => is_stored,
                () = &mut next => storing.await,
            };
            if !is_stored? {
                return Ok(Some(number));
            }

            self.room.record_progress();
            next.as_mut().await;
            part = next.take_output().expect("it was awaited")?;
        }
        Ok(None)
    }

    async fn open_content(&self, id: &str, start: u64) -> Result<ContentStream<'_>> {
        let client = self.room.client;
        let path = self.room.path(&transfer_path(id, "/content"));
        let head = self
            .room
            .send_raw(
                Method::GET,
                &path,
                &[(header::RANGE, &format!("bytes={start}-"))],
                Vec::new(),
            )
            .await?;
        if head.response.status() == StatusCode::OK && start > 0 {
            return Err(tampering_error(
                "the server sent the whole content instead of the requested range".to_owned(),
            ));
        }

        // The content can have any media type, so pass the response's own type to `expect_type`,
        // which still checks the status.
        let media_type = head
            .response
            .headers()
            .get(header::CONTENT_TYPE)
            .and_then(|media_type| media_type.to_str().ok())
            .and_then(|media_type| media_type.split(';').next())
            .unwrap_or_default()
            .trim()
            .to_owned();
        let options = CallOptions {
            is_long_lived: true,
            ..CallOptions::default()
        };
        let response = client.expect_type(head, &media_type, options).await;
        Ok(ContentStream {
            room: &self.room,
            transfer_id: id.to_owned(),
            response: response.map_err(|error| self.room.stale_as_transient(error))?,
            buffered: Bytes::new(),
        })
    }

    /// Reports why this receiver is giving up, unless rerunning the command could resume. The
    /// message never includes local paths.
    async fn report_failure(&self, error: &Error) {
        let why = match error.kind() {
            ErrorKind::Unavailable => return,
            ErrorKind::Corrupt => "the content was modified in transit",
            kind if kind.is_full() => "the receiver's disk is full",
            _ if error.code() == ErrorCode::TransferCancelled => "the receiver canceled it",
            _ => "the receiver cannot store it",
        };
        let Some(transfer) = self.accepted.take() else {
            return;
        };
        let report = RoomReport {
            error: Some(why.to_owned()),
            ..RoomReport::default()
        };
        let _ = self.room.report(&transfer.transfer_id, report).await;
    }
}

/// Checks that a transfer has not failed permanently. A timeout is not permanent, because the
/// sender repeats the offer.
///
/// # Errors
/// `Denied`, with the reason.
fn check_no_permanent_failure(transfer: &RoomTransfer) -> Result<()> {
    let why = transfer.error.as_deref();
    if !has_failed(transfer) || transfer.timed_out {
        return Ok(());
    }
    let message = format!(
        "{} has not arrived: {}",
        transfer.filename,
        why.unwrap_or("the sender canceled it")
    );
    Err(Error::denied(message)
        .with_hint("if it is sent again unchanged, this command receives only what is missing"))
}

fn corrupt_content_error(transfer: &RoomTransfer) -> Error {
    tampering_error(format!(
        "{} arrived corrupted {MAX_ATTEMPTS} times",
        transfer.filename
    ))
}

/// The response that carries the content.
struct ContentStream<'a> {
    room: &'a RoomClient<'a>,
    transfer_id: String,
    response: ResponseStream,
    /// The bytes already received for the next part.
    buffered: Bytes,
}

impl ContentStream<'_> {
    /// Receives the part with this range of the content, which has `length` bytes on the wire.
    async fn next(&mut self, range: Range<u64>, length: usize) -> Result<Vec<u8>> {
        let room = self.room;
        room.unless_held(range.clone(), self.read(range, length))
            .await
    }

    /// Returns true if the server still gets data. It stops a transfer that has no activity.
    fn is_sender_working(&self) -> bool {
        let view = self.room.view.borrow();
        view.transfer(&self.transfer_id).is_some_and(|transfer| {
            matches!(transfer.status, RoomStatus::Pending | RoomStatus::Active)
                && transfer.waiting_for.is_none()
        })
    }

    async fn read(&mut self, range: Range<u64>, length: usize) -> Result<Vec<u8>> {
        let RoomClient { client, files, .. } = self.room;
        let mut part = Vec::with_capacity(length);
        while part.len() < length {
            if self.buffered.is_empty() {
                let more = match client.next_bytes(&mut self.response).await {
                    // A sender with a low limit needs minutes for a part, which the server would
                    // discard if this request ended.
                    Err(error) if error.is_timeout() && self.is_sender_working() => continue,
                    more => more?,
                };
                self.buffered =
                    more.ok_or_else(|| client.server.unreachable("the content ended early"))?;
            }
            let available = self.buffered.len().min(length - part.len());
            let bytes = self.buffered.split_to(available);
            part.extend_from_slice(&bytes);
            files.set_position(range.end.min(range.start + part.len() as u64));
        }
        Ok(part)
    }
}
