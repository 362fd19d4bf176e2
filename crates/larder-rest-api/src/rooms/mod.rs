//! Rooms: their calls, and how a request shows its participant. `larder-rooms` decides everything about them.
//! `content` moves the bytes, and `socket` the messages. `zipped` gives several files to a browser.
//!
//! These calls take no Idempotency-Key: clients choose the ids, so a repetition does nothing twice.

pub(crate) mod content;
pub(crate) mod socket;
mod zipped;

use crate::Rest;
use crate::access::participant;
use crate::call::{self, ApiCall};
use crate::reply::{Outcome, Reply};
use crate::streamed::{PendingAnswer, StreamedCall};
use http::StatusCode;
use larder_api::{Api, Failure, answer};
use larder_core::{Error, ErrorKind, Result};
use larder_gate::AccountCheck;
use larder_messages::{RoomFile, RoomOffer, RoomReject, RoomTransfer, RoomTransfers};
use larder_policy::Tick;
use larder_rooms::{Now, RoomLimits, RoomParts, RoomUser, Rooms, SWEEP_PAUSE};
use larder_team::Caller;
use serde::Serialize;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The longest offer, in bytes: 100,000 files with paths of 100 bytes.
const OFFER_MAX_BYTES: usize = 16 << 20;

/// The rooms of a server, and the task that applies their timeouts.
pub(crate) struct ServedRooms {
    pub(crate) all: Arc<Rooms>,
    sweeper: Once,
    opened: Arc<Notify>,
}

impl ServedRooms {
    pub(crate) fn new(api: &Api, limits: RoomLimits) -> Self {
        let home = api.team().home().clone();
        let start = Instant::now();
        let clock = Box::new(move || Now { tick: Tick::default().after(start.elapsed()), time: home.now() });
        let parts = RoomParts { limits, clock, random: api.settings().random, are_near };
        Self { all: Arc::new(Rooms::new(parts)), sweeper: Once::new(), opened: Arc::default() }
    }

    /// Applies the timeouts from now on, as long as a room is open.
    fn watch(&self) {
        self.opened.notify_one();
        self.sweeper.call_once(|| {
            let rooms = Arc::downgrade(&self.all);
            let opened = self.opened.clone();
            tokio::spawn(async move {
                while let Some(is_any_open) = rooms.upgrade().map(|rooms| rooms.sweep()) {
                    if is_any_open { tokio::time::sleep(SWEEP_PAUSE).await } else { opened.notified().await }
                }
            });
        });
    }
}

/// Returns true if two clients are in one network, and the server is in another.
fn are_near(one: IpAddr, other: IpAddr) -> bool {
    larder_protocol::is_one_network(one, other) && !larder_protocol::is_local(one)
}

fn served(call: &ApiCall) -> Result<&ServedRooms> {
    let rest: &Rest = call.api.as_ref().ok_or_else(|| Error::unsupported("rooms need an HTTP connection"))?;
    Ok(&rest.0.rooms)
}

/// Returns a caller as a room knows it. The caller loses its place, and the rooms that it opened end, as soon
/// as its session, device or app password is revoked.
fn user_of(call: &ApiCall, caller: &Caller) -> RoomUser {
    let team = call.team.clone();
    let same = caller.clone();
    let check = AccountCheck::new(move || team.callers().is_current(&same));
    RoomUser { name: caller.user.clone(), check }
}

/// Maps an error of a room.
pub(crate) fn refused(error: Error) -> Failure {
    let status = match error.kind() {
        ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorKind::Unsupported => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        _ => return error.into(),
    };
    let failure = Failure::new(status, error.kind(), error.what());
    match error.hint() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

fn shown(transfer: Result<RoomTransfer>) -> Outcome {
    Ok(Reply::ok(&transfer.map_err(refused)?))
}

pub(crate) fn open(call: &ApiCall) -> Outcome {
    let rooms = served(call)?;
    let opened = rooms.all.open(&call.json()?, user_of(call, call.by()?))?;
    rooms.watch();
    Ok(Reply::json(StatusCode::CREATED, &opened))
}

pub(crate) fn join(call: &ApiCall) -> Outcome {
    let token = call.room_token.as_ref().map(|token| token.secret.as_str());
    let user = call.caller.as_ref().map(|caller| user_of(call, caller));
    let joined = served(call)?.all.join(call.param("room_id"), &call.json()?, token, user)?;
    Ok(Reply::ok(&joined).with_room_cookie(joined.token))
}

pub(crate) fn one(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&participant(call)?.room()))
}

pub(crate) fn end(call: &ApiCall) -> Outcome {
    served(call)?.all.end(call.param("room_id"));
    Ok(Reply::empty())
}

pub(crate) fn transfers(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&RoomTransfers { transfers: participant(call)?.room().transfers }))
}

/// Reads the body itself, so that only a long list of files reserves much memory.
pub(crate) fn offer(streamed: StreamedCall) -> PendingAnswer {
    Box::pin(async move {
        let StreamedCall { call, headers, body, lane, _room, .. } = streamed;
        let body = answer::whole(&headers, body, answer::JSON, OFFER_MAX_BYTES).await?;
        let transfer = lane.change(move || offered(&call, call::json(&body)?)).await?;
        Ok(answer::json(StatusCode::CREATED, &transfer))
    })
}

/// Makes an offer. Checking a long list of files takes a while, so this runs on a worker thread.
fn offered(call: &ApiCall, offer: RoomOffer) -> Result<RoomTransfer, Failure> {
    participant(call)?.offer(offer).map_err(refused)
}

pub(crate) fn accept(call: &ApiCall) -> Outcome {
    let accept = call.json()?;
    shown(participant(call)?.accept(call.param("transfer_id"), &accept))
}

pub(crate) fn reject(call: &ApiCall) -> Outcome {
    let RoomReject { reason } = call.json()?;
    shown(participant(call)?.reject(call.param("transfer_id"), reason.as_deref()))
}

pub(crate) fn pause(call: &ApiCall) -> Outcome {
    shown(participant(call)?.set_paused(call.param("transfer_id"), true))
}

pub(crate) fn resume(call: &ApiCall) -> Outcome {
    shown(participant(call)?.set_paused(call.param("transfer_id"), false))
}

pub(crate) fn progress(call: &ApiCall) -> Outcome {
    shown(participant(call)?.transfer(call.param("transfer_id")))
}

pub(crate) fn report(call: &ApiCall) -> Outcome {
    shown(participant(call)?.report(call.param("transfer_id"), &call.json()?))
}

pub(crate) fn cancel(call: &ApiCall) -> Outcome {
    participant(call)?.cancel(call.param("transfer_id"))?;
    Ok(Reply::empty())
}

pub(crate) fn files(call: &ApiCall) -> Outcome {
    /// `RoomFiles`, without a copy of the list.
    #[derive(Serialize)]
    struct Listed<'a> {
        files: &'a [RoomFile],
    }
    Ok(Reply::ok(&Listed { files: &participant(call)?.files(call.param("transfer_id"))? }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_neighbours_far_from_the_server_are_near() {
        for (one, other, expected) in [
            ("198.18.0.1", "198.18.0.1", true),
            ("198.18.0.1", "198.18.0.2", false),
            ("192.168.1.2", "192.168.1.2", false),
            ("2001:db8::1", "2001:db8::2", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
            ("fd00::1", "fd00::2", false),
        ] {
            let [own, others] = [one, other].map(|text| text.parse().expect("the address is valid"));
            assert_eq!(are_near(own, others), expected, "{one} and {other}");
        }
    }
}
