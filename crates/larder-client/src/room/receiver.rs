//! Accepts the offers in a room, and stores their content. Nothing gets its name before it has the hash that
//! its sender has signed, and nothing that was offered with seals is taken without them.

use super::code::{RoomCode, Statement, digest, piece_context};
use super::incoming::{Contents, Incoming};
use super::participant::{
    LEAVE_WAIT, Participant, RoomEvent, RoomSettings, View, has_failed, json, on_disk, run, transfer_path,
};
use super::sender::MARK_DIGITS;
use crate::ApiClient;
use crate::connection::{Purpose, ResponseStream};
use crate::response_timeout::RESPONSE_TIMEOUT;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::maybe_done;
use http::{Method, StatusCode, header};
use larder_core::{Error, ErrorKind, Result};
use larder_messages::{
    ROOM_PIECE_MAX_BYTES, RoomAccept, RoomFile, RoomFiles, RoomReport, RoomStatus, RoomTransfer,
};
use parking_lot::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The most attempts to get a piece, or the whole content, with the right bytes.
const ATTEMPTS_MAX: u32 = 3;
/// Time limit for bringing the receipt to a sender, if the connection was lost at the very end.
const RECEIPT_WAIT: Duration = Duration::from_secs(60);

/// Receives what is offered in the room into the folder `dir`. Waits for an offer if there is none.
///
/// # Errors
/// `Denied` for a wrong code, an offer that is not signed, and if the sender ends the transfer; `Corrupt` if
/// the content arrives wrong again and again; `Invalid` for a hostile list of files; `Unavailable` if the
/// server cannot be reached at first, or later for ten minutes, and once the calls of `client` are ended;
/// errors of the disk.
pub fn receive(client: &ApiClient, settings: RoomSettings<'_>, code: RoomCode, dir: &Path) -> Result<()> {
    let place = std::path::absolute(dir).map_err(|e| Error::io(dir.display().to_string(), e))?;
    let receiver = Receiver {
        room: Participant::new(client, settings, code, place.as_os_str().as_bytes())?,
        dir,
        arrival: RefCell::default(),
        accepted: RefCell::default(),
        done: RefCell::default(),
        received_bytes: Cell::new(0),
        wrong_hashes: Cell::new(0),
    };
    run(Box::pin(async {
        loop {
            if let Err(error) = receiver.receive_next().await {
                // The user gets the error itself, and not that of the report.
                let _ = timeout(LEAVE_WAIT, receiver.give_up(&error)).await;
                return Err(explained(error));
            }
            if receiver.choose(&receiver.room.view.borrow()).is_none() {
                return Ok(());
            }
        }
    }))
}

fn explained(error: Error) -> Error {
    if error.kind().is_full() {
        return error.advise("free space, and run the command again: it receives only what is missing");
    }
    error
}

struct Receiver<'a> {
    room: Participant<'a>,
    dir: &'a Path,
    /// What is arriving. It outlasts connections, transfers and offers.
    arrival: RefCell<Option<Arrival>>,
    /// The transfer that was accepted last.
    accepted: RefCell<Option<RoomTransfer>>,
    /// The marks of the offers that are stored.
    done: RefCell<HashSet<String>>,
    received_bytes: Cell<u64>,
    wrong_hashes: Cell<u32>,
}

#[derive(Clone)]
struct Arrival {
    /// Stands for the description and the content.
    mark: String,
    incoming: Arc<Mutex<Incoming>>,
    /// The path, once it has its name.
    published: Arc<Mutex<Option<PathBuf>>>,
}

/// An offer whose signature was checked.
struct Offer {
    entry: RoomTransfer,
    files: Vec<RoomFile>,
    /// Its sender signs, so a signed hash will follow. Programs that sign nothing may send no hash.
    is_signed: bool,
    /// Stands for the description and the content.
    mark: String,
}

/// Returns the part of an offer's id that is the same when its sender offers it again.
fn id_mark(offer: &RoomTransfer) -> &str {
    offer.offer_id.get(..MARK_DIGITS).unwrap_or(&offer.offer_id)
}

fn changed_on_the_way(what: String) -> Error {
    Error::corrupt(what).advise("the server, or something on the way to it, changes what it passes on")
}

impl Receiver<'_> {
    /// Receives one offer, and sends the receipt.
    async fn receive_next(&self) -> Result<()> {
        self.room.stay(&|_| self.work(false).boxed_local()).await?;
        let transfer = self.accepted.borrow().clone().expect("what is stored was accepted");
        let path = self.arrival.borrow().as_ref().and_then(|arrival| arrival.published.lock().clone());
        let received_bytes = self.received_bytes.take();
        let stored =
            RoomEvent::Stored { path: &path.expect("it has its name"), transfer: &transfer, received_bytes };
        (self.room.settings.notify)(stored);
        if self.room.client.unless_ended(self.send_receipt(&transfer)).await.is_err() {
            // The files are safe. Without the receipt, only the sender waits for nothing.
            let _ = timeout(RECEIPT_WAIT, self.room.stay(&|_| self.work(true).boxed_local())).await;
        }
        self.done.borrow_mut().insert(id_mark(&transfer).to_owned());
        self.arrival.take();
        self.accepted.take();
        Ok(())
    }

    async fn send_receipt(&self, transfer: &RoomTransfer) -> Result<()> {
        let signature = Some(self.room.keys.sign(&transfer.offer_id, Statement::Receipt));
        let receipt = RoomReport { verified: true, signature, ..RoomReport::default() };
        self.room.report(&transfer.transfer_id, receipt).await.map_err(|error| self.room.outdated(error))
    }

    /// Accepts offers until the content of one is stored. If it `is_stored` already, it sends the receipt.
    async fn work(&self, is_stored: bool) -> Result<()> {
        loop {
            // The sender may have ended the transfer while this participant was away.
            if let Some(last) = self.accepted.borrow().as_ref() {
                self.room.view.borrow().transfer(&last.transfer_id).map_or(Ok(()), check_ended)?;
            }
            self.room.show("Waiting for the sender".to_owned(), 0, 0);
            let offer = self.check(self.room.until(|view| self.choose(view)).await).await?;
            if is_stored {
                let is_same = self.arrival.borrow().as_ref().is_some_and(|stored| stored.mark == offer.mark);
                return if is_same { self.send_receipt(&self.accept(&offer).await?).await } else { Ok(()) };
            }
            // Checking what is there may take minutes, so it comes first. The sender learns of a full disk.
            let arrival = match self.prepare(&offer).await {
                Err(error) if !error.kind().is_full() => return Err(error),
                prepared => prepared,
            };
            let transfer = self.accept(&offer).await?;
            let arrival = arrival?;
            tokio::select! {
                biased;
                stored = self.store(&offer, &transfer, &arrival) => return stored,
                lost = self.room.until(|view| self.watch(view, &transfer)) => lost?,
            }
        }
    }

    /// Returns the offer to accept: one that was begun, else the oldest. Its sender has to be there.
    fn choose(&self, view: &View) -> Option<RoomTransfer> {
        let begun = self.accepted.borrow();
        let possible = view.transfers.iter().filter(|offer| {
            offer.sender_id != view.own_id
                && offer.receiver_id.as_ref().is_none_or(|receiver| *receiver == view.own_id)
                && !has_failed(offer)
                && !offer.verified
                && view.is_online(&offer.sender_id)
                && begun.as_ref().is_none_or(|begun| begun.filename == offer.filename)
                && !self.done.borrow().contains(id_mark(offer))
        });
        possible.min_by_key(|offer| !offer.accepted).cloned()
    }

    /// Shows the progress. Returns something when the transfer is lost: an error if that is for good.
    fn watch(&self, view: &View, accepted: &RoomTransfer) -> Option<Result<()>> {
        let Some(transfer) = view.transfer(&accepted.transfer_id) else { return Some(Ok(())) };
        self.room.show_transfer(view, transfer);
        // A sender that is started again with other content is another participant.
        let is_replaced = self.choose(view).is_some_and(|other| other.sender_id != transfer.sender_id)
            && !view.is_online(&transfer.sender_id);
        (has_failed(transfer) || is_replaced).then(|| check_ended(transfer))
    }

    /// Gets the list of an offer, and checks its signature.
    async fn check(&self, entry: RoomTransfer) -> Result<Offer> {
        let mut files = Vec::new();
        if entry.file_count > 0 {
            let listed =
                self.room.call(Method::GET, &transfer_path(&entry.transfer_id, "/files"), Vec::new()).await;
            RoomFiles { files } = listed.map_err(|error| self.room.outdated(error))?;
        }
        let description = Statement::Offer {
            name: &entry.filename,
            size_bytes: entry.file_size,
            chunk_bytes: entry.chunk_size,
            is_sealed: entry.offer_sealed,
            files: &files,
        };
        let is_signed = self.room.keys.is_signed(&entry.offer_id, description, entry.signature.as_deref());
        if !is_signed && !self.room.settings.is_plain {
            let what = format!("the offer of {:?} is not signed with the code", entry.filename);
            let advice = "the server may have changed it; if the sender's program signs nothing, add --plain";
            return Err(Error::denied(what).advise(advice));
        }
        if !(1..=ROOM_PIECE_MAX_BYTES).contains(&entry.chunk_size.into()) {
            return Err(changed_on_the_way("the offer has chunks of an impossible size".to_owned()));
        }
        // Without a hash, nothing would show that the parts of two offers do not fit.
        let id = if is_signed { id_mark(&entry) } else { &entry.offer_id };
        let mark = digest(&[0; 32], id, description).to_hex()[..2 * MARK_DIGITS].to_owned();
        Ok(Offer { entry, files, is_signed, mark })
    }

    /// Returns the place for an offer, with what has arrived of it before.
    async fn prepare(&self, offer: &Offer) -> Result<Arrival> {
        if let Some(arrival) = self.arrival.take().filter(|arrival| arrival.mark == offer.mark) {
            self.arrival.replace(Some(arrival.clone()));
            return Ok(arrival);
        }
        let RoomTransfer { filename, file_size, .. } = &offer.entry;
        let contents = Contents::new(filename, *file_size, offer.files.clone());
        let contents = contents.map_err(|error| error.about("the offer is refused"))?;
        let mut incoming = Incoming::open(self.dir, contents, &offer.mark)?;
        if !offer.is_signed {
            // After a power failure, its bytes may be wrong.
            incoming.clear()?;
        }
        let pieces = offer.entry.pieces();
        let kept = incoming.survey(pieces)?;
        let incoming = Arc::new(Mutex::new(incoming));
        for piece in 0..kept {
            self.room.show("Checking what is here".to_owned(), piece * pieces.plain_bytes(), *file_size);
            let incoming = incoming.clone();
            on_disk(move || incoming.lock().adopt(pieces.plain_bytes() as usize)).await?;
        }
        incoming.lock().check_room()?;
        let arrival = Arrival { mark: offer.mark.clone(), incoming, published: Arc::default() };
        self.arrival.replace(Some(arrival.clone()));
        Ok(arrival)
    }

    /// Accepts an offer. Returns its transfer, with the description that was checked.
    async fn accept(&self, offer: &Offer) -> Result<RoomTransfer> {
        let entry = &offer.entry;
        let mut transfer_id = entry.transfer_id.clone();
        if !entry.accepted {
            let signature = Some(self.room.keys.sign(&entry.offer_id, Statement::Accept { is_sealed: true }));
            let accept = RoomAccept { sealed: true, signature, verifies: true };
            let accepted =
                self.room.call(Method::POST, &transfer_path(&transfer_id, "/accept"), json(&accept)).await;
            RoomTransfer { transfer_id, .. } = accepted.map_err(|error| self.room.outdated(error))?;
        }
        let sealed = entry.offer_sealed;
        let announced = self.room.announced(&transfer_id).await?;
        let transfer = RoomTransfer { transfer_id, sealed, ..entry.clone() };
        let before = self.accepted.replace(Some(transfer.clone()));
        if announced.sealed != sealed {
            return Err(changed_on_the_way(
                "the transfer is not encrypted as its sender has offered".to_owned(),
            ));
        }
        if before.is_none() {
            let other = &self.room.view.borrow().name(&entry.sender_id);
            (self.room.settings.notify)(RoomEvent::Accepted { other, transfer: &transfer });
        }
        Ok(transfer)
    }

    /// Receives the rest of the content, verifies all of it, and gives it its name.
    async fn store(&self, offer: &Offer, transfer: &RoomTransfer, arrival: &Arrival) -> Result<()> {
        loop {
            self.fetch(transfer, &arrival.incoming).await?;
            let expected = self.hash(offer, &transfer.transfer_id).await?;
            let Arrival { incoming, published, .. } = arrival.clone();
            let is_stored = on_disk(move || {
                let mut incoming = incoming.lock();
                if published.lock().is_none() {
                    if expected.is_some_and(|expected| expected != incoming.hash()) {
                        return incoming.clear().map(|()| false);
                    }
                    *published.lock() = Some(incoming.publish()?);
                }
                Ok(true)
            });
            if is_stored.await? {
                return Ok(());
            }
            self.wrong_hashes.set(self.wrong_hashes.get() + 1);
            if self.wrong_hashes.get() >= ATTEMPTS_MAX {
                return Err(wrong_content(transfer));
            }
        }
    }

    /// Returns the hash that the content must have. It may come after the last piece.
    async fn hash(&self, offer: &Offer, id: &str) -> Result<Option<String>> {
        if !offer.is_signed {
            return Ok(self.room.view.borrow().transfer(id).and_then(|transfer| transfer.file_hash.clone()));
        }
        let hashed = self.room.until(|view| view.transfer(id).filter(|now| now.file_hash.is_some()).cloned());
        let RoomTransfer { file_hash, hash_signature, .. } = hashed.await;
        let statement = Statement::Hash(file_hash.as_deref().unwrap_or_default());
        if !self.room.keys.is_signed(&offer.entry.offer_id, statement, hash_signature.as_deref()) {
            return Err(changed_on_the_way("the hash is not signed with the code".to_owned()));
        }
        Ok(file_hash)
    }

    /// Receives the missing pieces. Asks again for one whose seal is broken.
    async fn fetch(&self, transfer: &RoomTransfer, incoming: &Arc<Mutex<Incoming>>) -> Result<()> {
        let mut broken = Vec::new();
        loop {
            let place = incoming.clone();
            // A write from before the connection was lost may still have the lock.
            let position = on_disk(move || Ok(place.lock().position())).await?;
            if position == transfer.file_size {
                return Ok(());
            }
            let began = Instant::now();
            match self.fetch_from(transfer, incoming, position / transfer.pieces().plain_bytes()).await {
                Ok(None) => {}
                Ok(Some(piece)) => {
                    broken.retain(|earlier| *earlier == piece);
                    broken.push(piece);
                    if broken.len() == ATTEMPTS_MAX as usize {
                        return Err(wrong_content(transfer));
                    }
                }
                Err(error) => {
                    let view = self.room.view.borrow();
                    let now = view.transfer(&transfer.transfer_id);
                    let is_held =
                        now.is_some_and(|now| now.waiting_for.is_some() || now.status == RoomStatus::Paused);
                    let is_silence =
                        error.kind() == ErrorKind::Unavailable && began.elapsed() >= RESPONSE_TIMEOUT;
                    if !is_held || !is_silence || error.errno().is_some() {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Receives the pieces from `first`, each while the one before it is stored. Returns the number of the
    /// first one whose seal is broken.
    async fn fetch_from(
        &self,
        transfer: &RoomTransfer,
        incoming: &Arc<Mutex<Incoming>>,
        first: u64,
    ) -> Result<Option<u64>> {
        let pieces = transfer.pieces();
        let length = |number: u64| match pieces.plain_range(number) {
            range if range.is_empty() => 0,
            range => (range.end - range.start + pieces.seal_bytes()) as usize,
        };
        let mut content = self.open_content(&transfer.transfer_id, first * pieces.sent_bytes()).await?;
        let mut piece = content.next(length(first)).await?;
        for number in first..pieces.count() {
            let range = pieces.plain_range(number);
            let context = piece_context(&transfer.offer_id, number * pieces.chunks());
            let keys = self.room.keys.clone();
            let incoming = incoming.clone();
            let storing = on_disk(move || {
                let plain =
                    if pieces.sealed { keys.cipher.open(&context, &mut piece) } else { Some(&piece[..]) };
                plain.map_or(Ok(false), |plain| incoming.lock().write(range.start, plain).map(|()| true))
            });
            self.received_bytes.set(self.received_bytes.get() + (range.end - range.start));
            let mut next = pin!(maybe_done(content.next(length(number + 1))));
            let mut storing = pin!(storing);
            // What is wrong with this piece counts before what is wrong with the connection.
            let is_stored = tokio::select! {
                is_stored = &mut storing => is_stored,
                () = &mut next => storing.await,
            };
            if !is_stored? {
                return Ok(Some(number));
            }
            self.room.moved();
            next.as_mut().await;
            piece = next.take_output().expect("it was awaited")?;
        }
        Ok(None)
    }

    async fn open_content(&self, id: &str, start: u64) -> Result<Content<'_>> {
        let client = self.room.client;
        let path = self.room.path(&transfer_path(id, "/content"));
        let head = self
            .room
            .ask(Method::GET, &path, &[(header::RANGE, &format!("bytes={start}-"))], Vec::new())
            .await?;
        if head.answer.status() == StatusCode::OK && start > 0 {
            return Err(changed_on_the_way(
                "the server sends all of the content in place of the rest".to_owned(),
            ));
        }
        // It has any type.
        let kind = head.answer.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
        let kind = kind.and_then(|kind| kind.split(';').next()).unwrap_or_default().trim().to_owned();
        let answer = client.expect_type(head, &kind, Purpose { lasts: true, ..Purpose::default() }).await;
        Ok(Content { client, answer: answer.map_err(|error| self.room.outdated(error))?, rest: Bytes::new() })
    }

    /// Reports why this receiver ends, unless the same command can go on. It names no path of this machine.
    async fn give_up(&self, error: &Error) {
        let why = match error.kind() {
            ErrorKind::Unavailable => return,
            ErrorKind::Corrupt => "the content was changed on its way",
            kind if kind.is_full() => "the receiver's disk is full",
            _ => "the receiver cannot store it",
        };
        let Some(transfer) = self.accepted.take() else { return };
        let report = RoomReport { error: Some(why.to_owned()), ..RoomReport::default() };
        let _ = self.room.report(&transfer.transfer_id, report).await;
    }
}

/// Checks that a transfer has not ended for good.
///
/// # Errors
/// `Denied` with the reason.
fn check_ended(transfer: &RoomTransfer) -> Result<()> {
    let why = transfer.error.as_deref();
    if !has_failed(transfer) || transfer.lapsed {
        return Ok(());
    }
    let what =
        format!("{} has not arrived: {}", transfer.filename, why.unwrap_or("the sender has cancelled it"));
    Err(Error::denied(what)
        .advise("if it is sent again unchanged, this command receives only what is missing"))
}

fn wrong_content(transfer: &RoomTransfer) -> Error {
    changed_on_the_way(format!("{} arrived with wrong content {ATTEMPTS_MAX} times", transfer.filename))
}

/// The response with the content.
struct Content<'a> {
    client: &'a ApiClient,
    answer: ResponseStream,
    /// What has arrived of the next piece.
    rest: Bytes,
}

impl Content<'_> {
    async fn next(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut piece = Vec::with_capacity(length);
        while piece.len() < length {
            if self.rest.is_empty() {
                let more = self.client.piece(&mut self.answer).await?;
                self.rest = more.ok_or_else(|| self.client.peer.unreachable("the content ends early"))?;
            }
            piece.extend_from_slice(&self.rest.split_to(self.rest.len().min(length - piece.len())));
        }
        Ok(piece)
    }
}
