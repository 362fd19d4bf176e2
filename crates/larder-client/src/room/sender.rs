//! Offers content in a room, and sends the pieces that the server asks for. It sends nothing unsealed unless
//! a holder of the code has accepted that, and believes no success that its receiver has not signed.
//!
//! See `docs/decisions/0540-a-sender-stays-until-one-receiver-has-everything.md`.

use super::code::{RoomCode, Statement, piece_context};
use super::outgoing::SentFiles;
use super::participant::{
    LEAVE_WAIT, Participant, PieceRequest, RoomEvent, RoomSettings, View, has_failed, is_taken, json,
    on_disk, run, transfer_path,
};
use crate::ApiClient;
use crate::transfer::{CONTENT_DIGEST, content_digest};
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Method, header};
use larder_core::{Error, ErrorKind, PieceCipher, Result, hex};
use larder_messages::{
    ROOM_CHUNK_BYTES, ROOM_NO_ACTIVITY, ROOM_PIECE_DAMAGED, RoomOffer, RoomPieces, RoomReport, RoomStatus,
    RoomTransfer,
};
use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The most pieces on their way. The server asks for as many for each receiver.
const PIECES_AT_ONCE: usize = 4;
/// The most numbers that are tried for a new room.
const NUMBERS_MAX: u32 = 20;
/// The digits at the start of an offer's id that stand for its content. The others are random.
pub(super) const MARK_DIGITS: usize = 16;

/// Options of a sender.
pub struct SendOptions {
    /// The room to use; `None` for a new one.
    pub code: Option<RoomCode>,
    /// True if the client has an account, with which it can open a room.
    pub may_open: bool,
    /// Stays for further receivers, until the calls of the client are ended.
    pub keeps: bool,
}

/// Offers `content`, and returns when a receiver has everything.
///
/// # Errors
/// `Conflict` if a file changes; `Denied` for a wrong code; `Unavailable` if the server cannot be reached at
/// first, or later for ten minutes, and once the calls of `client` are ended; errors of the disk, and the
/// server's reasons to refuse the offer.
pub fn send(
    client: &ApiClient,
    settings: RoomSettings<'_>,
    content: SentFiles,
    options: SendOptions,
) -> Result<()> {
    let mark = content.identity().to_hex()[..MARK_DIGITS].to_owned();
    let purpose = [mark.as_bytes(), &[settings.is_plain.into()]].concat();
    run(Box::pin(async {
        let mut room = match &options.code {
            Some(code) => Participant::new(client, settings, code.clone(), &purpose)?,
            None => client.unless_ended(new_room(client, settings, &purpose)).await?,
        };
        room.opens = options.may_open;
        let sender = Sender {
            room,
            content: Arc::new(content),
            options,
            mark,
            offers: RefCell::default(),
            begun: RefCell::default(),
            ended: RefCell::default(),
            served: RefCell::default(),
            is_announced: Cell::new(false),
            read_bytes: Cell::new(0),
        };
        let outcome = sender.room.stay(&|requests| sender.work(requests).boxed_local()).await;
        // The server ends by itself what is left.
        let _ = tokio::time::timeout(LEAVE_WAIT, sender.leave(outcome.as_ref().err())).await;
        outcome
    }))
}

async fn new_room<'a>(
    client: &'a ApiClient,
    settings: RoomSettings<'a>,
    purpose: &[u8],
) -> Result<Participant<'a>> {
    let mut tried = 0;
    loop {
        let room = Participant::new(client, settings, RoomCode::random(settings.random), purpose)?;
        match room.open().await {
            Err(error) if is_taken(&error) && tried < NUMBERS_MAX => tried += 1,
            Err(error) if error.kind() != ErrorKind::Unavailable || !settings.waits => return Err(error),
            _ => return Ok(room),
        }
    }
}

struct Sender<'a> {
    room: Participant<'a>,
    content: Arc<SentFiles>,
    options: SendOptions,
    mark: String,
    /// The ids under which the content was offered, oldest first.
    offers: RefCell<Vec<String>>,
    /// The transfers of whose start the user knows.
    begun: RefCell<HashSet<String>>,
    /// Those of whose end the user knows, and whether they have failed. Such a one may begin again.
    ended: RefCell<HashMap<String, bool>>,
    /// The participants who have everything.
    served: RefCell<HashSet<String>>,
    /// The user has the code.
    is_announced: Cell<bool>,
    /// The end of the farthest piece that was read.
    read_bytes: Cell<u64>,
}

/// A piece as it is sent, and the path of its call.
struct Piece {
    path: String,
    body: Vec<u8>,
    /// The hash of a body without a seal. A browser cannot check its download, so the server has to.
    digest: Option<String>,
}

impl Sender<'_> {
    async fn work(&self, requests: mpsc::Receiver<PieceRequest>) -> Result<()> {
        self.adopt();
        tokio::select! {
            done = self.manage() => done,
            failed = self.serve(requests) => failed,
            failed = self.publish_hash() => failed,
        }
    }

    fn statement(&self) -> Statement<'_> {
        let content = &self.content;
        Statement::Offer {
            name: &content.name,
            size_bytes: content.size_bytes(),
            chunk_bytes: ROOM_CHUNK_BYTES,
            is_sealed: !self.room.settings.is_plain,
            files: &content.files,
        }
    }

    /// Takes over what the same command has offered before it was killed. Its successes are not this one's.
    fn adopt(&self) {
        let view = self.room.view.borrow();
        let earlier = view.transfers.iter().filter(|transfer| {
            transfer.sender_id == view.own_id
                && transfer.offer_id.starts_with(&self.mark)
                && !self.is_announced.get()
                && self.room.keys.is_signed(
                    &transfer.offer_id,
                    self.statement(),
                    transfer.signature.as_deref(),
                )
        });
        for transfer in earlier {
            self.offers.borrow_mut().push(transfer.offer_id.clone());
            if has_failed(transfer) || self.is_delivered(transfer) {
                self.ended.borrow_mut().insert(transfer.transfer_id.clone(), has_failed(transfer));
            }
        }
    }

    /// Returns the offers of this content, and their transfers.
    fn own(&self, view: &View) -> Vec<RoomTransfer> {
        let offers = self.offers.borrow();
        view.transfers.iter().filter(|transfer| offers.contains(&transfer.offer_id)).cloned().collect()
    }

    /// Keeps an offer in the room, and follows its transfers. Returns when the sender may leave.
    async fn manage(&self) -> Result<()> {
        let mut changes = self.room.view.subscribe();
        // A repeated offer lets the transfers go on that the server has ended while this sender was away.
        self.offer().await?;
        loop {
            let own = self.own(&changes.borrow_and_update());
            for transfer in &own {
                self.follow(transfer).await?;
            }
            let running = own.iter().find(|transfer| self.is_running(transfer));
            if !self.served.borrow().is_empty() && !self.options.keeps && running.is_none() {
                return Ok(());
            }
            let Some(offer) = own.iter().find(|offer| offer.receiver_id.is_none() && !has_failed(offer))
            else {
                self.offer().await?;
                continue;
            };
            if !self.is_announced.replace(true) {
                (self.room.settings.notify)(RoomEvent::Offered { code: &self.room.code, offer });
            }
            match running.or_else(|| own.iter().find(|transfer| self.is_open(transfer))) {
                Some(transfer) => self.room.show_transfer(&self.room.view.borrow(), transfer),
                None => self.room.show("Waiting for a receiver".to_owned(), 0, 0),
            }
            changes.changed().await.expect("the participant has the other end");
        }
    }

    /// Makes the offer, under its last id if it can: then the download of a browser goes on, too.
    async fn offer(&self) -> Result<()> {
        let last = self.offers.borrow().last().cloned();
        if let Some(id) = last
            && self.offer_as(&id).await?
        {
            return Ok(());
        }
        let mut random = [0; MARK_DIGITS / 2];
        (self.room.settings.random)(&mut random);
        let id = format!("{}{}", self.mark, hex::digits(&random));
        self.offers.borrow_mut().push(id.clone());
        if self.offer_as(&id).await? {
            Ok(())
        } else {
            Err(Error::unavailable("the server has ended the offer"))
        }
    }

    /// Returns false if the offer with this id has ended for good.
    async fn offer_as(&self, id: &str) -> Result<bool> {
        let offer = RoomOffer {
            transfer_id: Some(id.to_owned()),
            filename: self.content.name.clone(),
            file_size: self.content.size_bytes(),
            files: self.content.files.clone(),
            sealed: !self.room.settings.is_plain,
            chunk_size: Some(ROOM_CHUNK_BYTES),
            signature: Some(self.room.keys.sign(id, self.statement())),
            ..RoomOffer::default()
        };
        match self.room.call(Method::POST, "/file-transfer/offer", json(&offer)).await {
            Ok(offer) if has_failed(&offer) => Ok(false),
            Ok(_) => self.room.announced(id).await.map(|_| true),
            Err(error) if error.kind() == ErrorKind::Exists => Ok(false),
            Err(error) if self.is_announced.get() => Err(self.room.outdated(error)),
            Err(error) => Err(error),
        }
    }

    /// Notifies the user when a transfer begins and ends. Ends one whose accept is forged.
    async fn follow(&self, transfer: &RoomTransfer) -> Result<()> {
        let id = &transfer.transfer_id;
        let Some(receiver) = &transfer.receiver_id else { return Ok(()) };
        let had_failed = self.ended.borrow_mut().remove(id);
        if had_failed.is_some_and(|had_failed| !had_failed || has_failed(transfer)) {
            self.ended.borrow_mut().insert(id.clone(), has_failed(transfer));
            return Ok(());
        }
        let other = &self.room.view.borrow().name(receiver);
        let notify = self.room.settings.notify;
        if transfer.error.as_deref() == Some(ROOM_NO_ACTIVITY) {
            self.offer_as(&transfer.offer_id).await?;
        } else if has_failed(transfer) {
            self.begun.borrow_mut().remove(id);
            notify(RoomEvent::Failed { other, why: transfer.error.as_deref().unwrap_or("it was declined") });
        } else if !transfer.accepted {
            return Ok(());
        } else if !self.may_send(transfer) {
            notify(RoomEvent::Failed {
                other,
                why: "the answer is not signed with the code, so nothing was sent",
            });
            self.ended.borrow_mut().insert(id.clone(), false);
            return self.room.delete(&transfer_path(id, "")).await.map_err(|error| self.room.outdated(error));
        } else {
            if self.begun.borrow_mut().insert(id.clone()) {
                notify(RoomEvent::Accepted { other, transfer });
            }
            if !self.is_delivered(transfer) {
                return Ok(());
            }
            self.served.borrow_mut().insert(receiver.clone());
            notify(RoomEvent::Delivered { other, is_verified: transfer.accept_sealed });
        }
        self.ended.borrow_mut().insert(id.clone(), has_failed(transfer));
        Ok(())
    }

    fn is_accept_signed(&self, transfer: &RoomTransfer) -> bool {
        let accept = Statement::Accept { is_sealed: transfer.accept_sealed };
        self.room.keys.is_signed(&transfer.offer_id, accept, transfer.accept_signature.as_deref())
    }

    /// Returns true if the receiver has the code, and the pieces are sealed if both ends have said so.
    fn may_send(&self, transfer: &RoomTransfer) -> bool {
        if self.room.settings.is_plain {
            return !transfer.sealed;
        }
        self.is_accept_signed(transfer) && transfer.sealed == transfer.accept_sealed
    }

    /// Returns true if the receiver has everything. Only browsers accept without seals, and send no receipt.
    fn is_delivered(&self, transfer: &RoomTransfer) -> bool {
        if !transfer.accept_sealed && !transfer.verifies {
            return transfer.status == RoomStatus::Completed;
        }
        let receipt = transfer.verified_signature.as_deref();
        let is_genuine = self.room.keys.is_signed(&transfer.offer_id, Statement::Receipt, receipt);
        transfer.verified && (is_genuine || !transfer.accept_sealed || !self.is_accept_signed(transfer))
    }

    /// Returns true for a transfer that has begun, and not ended.
    fn is_open(&self, transfer: &RoomTransfer) -> bool {
        transfer.accepted && !self.ended.borrow().contains_key(&transfer.transfer_id)
    }

    /// Returns true if it is also worth waiting for. A browser downloads without its page.
    fn is_running(&self, transfer: &RoomTransfer) -> bool {
        let is_there = transfer.receiver_id.as_ref().is_some_and(|id| self.room.view.borrow().is_online(id));
        self.is_open(transfer) && (is_there || transfer.status == RoomStatus::Active)
    }

    /// Reads the requested pieces in their order, and sends several at a time.
    async fn serve(&self, mut requests: mpsc::Receiver<PieceRequest>) -> Result<()> {
        let pieces =
            stream::poll_fn(|context| requests.poll_recv(context)).then(|request| self.read(request));
        pieces
            .try_for_each_concurrent(PIECES_AT_ONCE, async |piece| {
                let Some(Piece { path, body, digest }) = piece else { return Ok(()) };
                let mut fields = vec![(header::CONTENT_TYPE, "application/octet-stream")];
                fields.extend(digest.as_deref().map(|digest| (CONTENT_DIGEST, digest)));
                match self.room.answer(self.room.ask(Method::PUT, &path, &fields, body).await?).await {
                    Ok(_) => self.room.moved(),
                    // It has arrived damaged: the server asks for it again, or lets its transfer fail.
                    Err(error) if error.what().contains(ROOM_PIECE_DAMAGED) => {}
                    // The piece is not needed any more.
                    Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::NotFound) => {}
                    Err(error) => return Err(self.room.outdated(error)),
                }
                Ok(())
            })
            .await
    }

    /// Returns a piece, unless the server has no right to it.
    async fn read(&self, request: PieceRequest) -> Result<Option<Piece>> {
        let PieceRequest { transfer_id, first_chunk } = request;
        let Some(transfer) = self.room.view.borrow().transfer(&transfer_id).cloned() else { return Ok(None) };
        let sealed = transfer.sealed;
        let pieces =
            RoomPieces { file_size: self.content.size_bytes(), chunk_size: ROOM_CHUNK_BYTES, sealed };
        let range = pieces.plain_range(first_chunk / pieces.chunks());
        let is_piece = first_chunk.is_multiple_of(pieces.chunks()) && !range.is_empty();
        if !is_piece || !self.offers.borrow().contains(&transfer.offer_id) || !self.may_send(&transfer) {
            return Ok(None);
        }
        let content = self.content.clone();
        let keys = self.room.keys.clone();
        let random = self.room.settings.random;
        let read = on_disk(move || {
            let length = (range.end - range.start) as usize;
            let mut body = vec![0; length + pieces.seal_bytes() as usize];
            let (salt, rest) = body.split_at_mut(if sealed { PieceCipher::SALT_BYTES } else { 0 });
            content.read(range.start, &mut rest[..length])?;
            if sealed {
                random(salt);
                keys.cipher.seal(&piece_context(&transfer.offer_id, first_chunk), &mut body);
            }
            Ok(((!sealed).then(|| content_digest(&body)), body))
        });
        let (digest, body) = read.await?;
        self.read_bytes.set(self.read_bytes.get().max(range.end));
        // Wakes `publish_hash`.
        self.room.view.send_if_modified(|_| range.end == pieces.file_size);
        let path = self.room.path(&transfer_path(&transfer_id, &format!("/chunks/{first_chunk}")));
        Ok(Some(Piece { path, body, digest }))
    }

    /// Hashes what receivers have skipped, and gives the hash to each offer once it is known.
    async fn publish_hash(&self) -> Result<()> {
        let content = &self.content;
        let mut changes = self.room.view.subscribe();
        let mut published = HashSet::new();
        loop {
            let own = self.own(&changes.borrow_and_update());
            let is_awaited =
                own.iter().any(|transfer| transfer.status == RoomStatus::Completed && self.is_open(transfer));
            while content.hashed_bytes()
                < if is_awaited { content.size_bytes() } else { self.read_bytes.get() }
            {
                let content = content.clone();
                on_disk(move || content.hash_more()).await?;
            }
            if let Some(hash) = content.hash() {
                for RoomTransfer { offer_id, .. } in own.into_iter().filter(|transfer| !has_failed(transfer))
                {
                    if published.insert(offer_id.clone()) {
                        self.send_hash(offer_id, &hash).await?;
                    }
                }
            }
            changes.changed().await.expect("the participant has the other end");
        }
    }

    async fn send_hash(&self, offer_id: String, hash: &str) -> Result<()> {
        let offer = RoomOffer {
            hash_signature: Some(self.room.keys.sign(&offer_id, Statement::Hash(hash))),
            file_hash: Some(hash.to_owned()),
            transfer_id: Some(offer_id),
            ..RoomOffer::default()
        };
        let sent = self.room.call::<RoomTransfer>(Method::POST, "/file-transfer/offer", json(&offer)).await;
        sent.map(drop).map_err(|error| self.room.outdated(error))
    }

    /// Ends the transfers and the offer. Also ends a room that it has made, if that has no other use.
    async fn leave(&self, error: Option<&Error>) {
        let own = self.own(&self.room.view.borrow());
        let why = match error.map(Error::kind) {
            Some(ErrorKind::Conflict) => Some("a file has changed while it was sent"),
            None | Some(ErrorKind::Unavailable) => None,
            Some(_) => Some("the sender cannot go on"),
        };
        for transfer in
            own.iter().rev().filter(|transfer| !has_failed(transfer) && !self.is_delivered(transfer))
        {
            let id = &transfer.transfer_id;
            // Cancelling leaves a completed transfer as it is, and its receiver would wait for the hash.
            let lacks_hash = transfer.status == RoomStatus::Completed && transfer.file_hash.is_none();
            let why = why.or(lacks_hash.then_some("the sender has cancelled it"));
            let report = RoomReport { error: why.map(str::to_owned), ..RoomReport::default() };
            let _ = match why {
                Some(_) if transfer.accepted => self.room.report(id, report).await,
                _ => self.room.delete(&transfer_path(id, "")).await,
            };
        }
        // A user may have ten rooms, and an empty one lasts for ten minutes. A browser may still download.
        let is_used = {
            let view = self.room.view.borrow();
            let mut others = view.participants.iter().map(|other| Some(&other.participant_id));
            let done: Vec<_> =
                own.iter().filter(|done| done.verified).map(|done| done.receiver_id.as_ref()).collect();
            others.any(|id| id != Some(&view.own_id) && !done.contains(&id))
        };
        if self.options.code.is_none() && !is_used {
            let _ = self.room.delete("").await;
        }
    }
}
