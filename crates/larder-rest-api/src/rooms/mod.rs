//! The HTTP endpoints for rooms. All room logic is in `larder-rooms`. `content` relays file
//! content, `socket` relays messages and the chunks that `frames` encodes, and `archive` packs
//! several files into an archive for a browser. These endpoints take no `Idempotency-Key`. Clients
//! choose the IDs, so retries are already idempotent.

mod archive;
pub(crate) mod content;
mod frames;
pub(crate) mod socket;

#[cfg(fuzzing)]
pub(crate) use frames::fuzz_check as fuzz_frame;

use crate::Rest;
use crate::access::participant;
use crate::call::{self, ApiCall};
use crate::reply::{HandlerResult, Reply};
use crate::streamed::{PendingResponse, StreamedCall};
use http::StatusCode;
use larder_api_common::{Api, Failure, response};
use larder_core::{AccountCheck, Error, ErrorKind, Result};
use larder_policy::Tick;
use larder_rest_proto::{RoomFile, RoomJoin, RoomOffer, RoomReject, RoomTransfer, RoomTransfers};
use larder_rooms::{Now, RoomDeps, RoomLimits, RoomUser, Rooms, SWEEP_INTERVAL};
use larder_services::Caller;
use serde::Serialize;
use std::net::IpAddr;
use std::sync::{Arc, Once};
use tokio::sync::Notify;
use tokio::time::Instant;

/// Maximum size of an offer in bytes, enough for 100,000 files with 100-byte paths.
const MAX_OFFER_BYTES: usize = 16 << 20;

/// A server's rooms, and the task that enforces their timeouts.
pub(crate) struct RoomService {
    pub(crate) registry: Arc<Rooms>,
    sweeper: Once,
    room_opened: Arc<Notify>,
}

impl RoomService {
    pub(crate) fn new(api: &Api, limits: RoomLimits) -> Self {
        let home = api.services().home().clone();
        let start = Instant::now();
        let clock = Box::new(move || Now {
            tick: Tick::default().after(start.elapsed()),
            time: home.now(),
        });
        let deps = RoomDeps {
            limits,
            clock,
            random: api.settings().random,
            can_connect_directly,
        };
        Self {
            registry: Arc::new(Rooms::new(deps)),
            sweeper: Once::new(),
            room_opened: Arc::default(),
        }
    }

    /// Starts or wakes the task that enforces timeouts while any room is open.
    fn wake_sweeper(&self) {
        self.room_opened.notify_one();
        self.sweeper.call_once(|| {
            let rooms = Arc::downgrade(&self.registry);
            let room_opened = self.room_opened.clone();
            tokio::spawn(async move {
                while let Some(registry) = rooms.upgrade() {
                    let is_any_open = registry.sweep();
                    // Do not keep the rooms alive while waiting.
                    drop(registry);
                    if is_any_open {
                        tokio::time::sleep(SWEEP_INTERVAL).await
                    } else {
                        room_opened.notified().await
                    }
                }
            });
        });
    }
}

/// Returns true if two clients are on the same network, and the server is on a different one.
fn can_connect_directly(first: IpAddr, second: IpAddr) -> bool {
    larder_device_proto::is_same_network(first, second) && !larder_device_proto::is_local(first)
}

fn room_service(call: &ApiCall) -> Result<&RoomService> {
    let rest: &Rest = call
        .api
        .as_ref()
        .ok_or_else(|| Error::unsupported("rooms need an HTTP connection"))?;
    Ok(&rest.state.rooms)
}

/// Converts a caller to a room user. As soon as the caller's session, device or app password is
/// revoked, the caller is removed from rooms, and the rooms that it created are closed.
fn room_user(call: &ApiCall, caller: &Caller) -> RoomUser {
    let services = call.services.clone();
    let owned_caller = caller.clone();
    let check = AccountCheck::new(move || services.callers().is_still_valid(&owned_caller));
    RoomUser {
        name: caller.user.clone(),
        check,
    }
}

/// Converts a room error to a response.
pub(crate) fn room_failure(error: Error) -> Failure {
    let status = match error.kind() {
        ErrorKind::Conflict => StatusCode::CONFLICT,
        ErrorKind::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorKind::Unsupported => StatusCode::UNSUPPORTED_MEDIA_TYPE,
        _ => return error.into(),
    };
    let mut failure = Failure::new(status, error.kind(), error.message()).code(error.code());
    if let Some(params) = error.params() {
        failure = failure.params(params.clone());
    }
    match error.hint() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

fn transfer_reply(transfer: Result<RoomTransfer>) -> HandlerResult {
    Ok(Reply::ok(&transfer.map_err(room_failure)?))
}

pub(crate) fn open(call: &ApiCall) -> HandlerResult {
    let rooms = room_service(call)?;
    let opened = rooms
        .registry
        .open(&call.json()?, room_user(call, call.require_caller()?))?;
    rooms.wake_sweeper();
    Ok(Reply::json(StatusCode::CREATED, &opened))
}

pub(crate) fn join(call: &ApiCall) -> HandlerResult {
    let token = call.room_token.as_ref().map(|token| token.secret.as_str());
    let user = call.caller.as_ref().map(|caller| room_user(call, caller));
    let mut request: RoomJoin = call.json()?;
    if let Some(user) = &user
        && token.is_none()
        && request.name.is_empty()
    {
        request.name = call.services.accounts().display_name(&user.name)?;
    }
    let joined = room_service(call)?
        .registry
        .join(call.param("room_id"), &request, token, user)?;
    Ok(Reply::ok(&joined).with_room_cookie(joined.token))
}

pub(crate) fn get(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&participant(call)?.room()))
}

pub(crate) fn close(call: &ApiCall) -> HandlerResult {
    room_service(call)?.registry.close(call.param("room_id"));
    Ok(Reply::empty())
}

pub(crate) fn transfers(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&RoomTransfers {
        transfers: participant(call)?.room().transfers,
    }))
}

/// Receives an offer. This is a streaming handler so that the memory reserved depends on the size
/// of the body, and only an offer with a long file list reserves a lot.
pub(crate) fn offer(streamed: StreamedCall) -> PendingResponse {
    Box::pin(async move {
        let StreamedCall {
            call,
            headers,
            body,
            queue,
            _reservation,
            ..
        } = streamed;
        let body = response::read_body(&headers, body, response::JSON, MAX_OFFER_BYTES).await?;
        let transfer = queue
            .call_checked(move || make_offer(&call, call::json(&body)?))
            .await?;
        Ok(response::json(StatusCode::CREATED, &transfer))
    })
}

/// Makes an offer. Validating a long file list takes a while, so this runs on a worker thread.
fn make_offer(call: &ApiCall, offer: RoomOffer) -> Result<RoomTransfer, Failure> {
    participant(call)?.offer(offer).map_err(room_failure)
}

pub(crate) fn accept(call: &ApiCall) -> HandlerResult {
    let accept = call.json()?;
    transfer_reply(participant(call)?.accept(call.param("transfer_id"), &accept))
}

pub(crate) fn reject(call: &ApiCall) -> HandlerResult {
    let RoomReject { reason } = call.json()?;
    let reason = reason.or(call.query()?.text("reason")?);
    transfer_reply(participant(call)?.reject(call.param("transfer_id"), reason.as_deref()))
}

pub(crate) fn pause(call: &ApiCall) -> HandlerResult {
    transfer_reply(participant(call)?.set_paused(call.param("transfer_id"), true))
}

pub(crate) fn resume(call: &ApiCall) -> HandlerResult {
    transfer_reply(participant(call)?.set_paused(call.param("transfer_id"), false))
}

pub(crate) fn progress(call: &ApiCall) -> HandlerResult {
    transfer_reply(participant(call)?.transfer(call.param("transfer_id")))
}

pub(crate) fn report(call: &ApiCall) -> HandlerResult {
    transfer_reply(participant(call)?.report(call.param("transfer_id"), &call.json()?))
}

pub(crate) fn cancel(call: &ApiCall) -> HandlerResult {
    participant(call)?.cancel(call.param("transfer_id"))?;
    Ok(Reply::empty())
}

pub(crate) fn files(call: &ApiCall) -> HandlerResult {
    /// A borrowing version of `RoomFiles`, which avoids copying the list.
    #[derive(Serialize)]
    struct FilesRef<'a> {
        files: &'a [RoomFile],
    }
    Ok(Reply::ok(&FilesRef {
        files: &participant(call)?.files(call.param("transfer_id"))?,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_connection_needs_a_shared_network_without_the_server() {
        for (first, second, expected) in [
            ("198.18.0.1", "198.18.0.1", true),
            ("198.18.0.1", "198.18.0.2", false),
            ("192.168.1.2", "192.168.1.2", false),
            ("2001:db8::1", "2001:db8::2", true),
            ("2001:db8::1", "2001:db8:0:1::1", false),
            ("fd00::1", "fd00::2", false),
        ] {
            let [first_address, second_address] =
                [first, second].map(|text| text.parse().expect("the address is valid"));
            assert_eq!(
                can_connect_directly(first_address, second_address),
                expected,
                "{first} and {second}"
            );
        }
    }
}
