//! Notifies devices when the change feed has new entries or their rules have changed.
//!
//! An event only contains the feed's new cursor or the new rules version. It is sent over a
//! WebSocket, or as a server-sent event by the `events` module. `all_projects` is the stream with
//! which a device follows all its projects at once.

pub(crate) mod all_projects;
mod events;

use crate::Service;
use futures_util::stream;
use http::{Response, request};
use larder_api_common::notifications::{
    CloseReason, EventSource, Listener, ResumePoint, Socket, TransferFeed, TransferNotice, Upgrade,
    check_feed,
};
use larder_api_common::{Body, Failure, Query};
use larder_core::{ErrorKind, Result};
use larder_services::Caller;
use larder_store::catalog::Cursor;
use serde_json::json;
use std::sync::Arc;
use tokio_tungstenite::tungstenite::Message;

/// Opens a stream: a WebSocket if the client requests one and the connection can be upgraded,
/// otherwise server-sent events.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    query: &Query<'_>,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::from_request(head)?;
    let after = query.after_cursor()?;
    let rules_version = query.rules()?;
    let wants_transfers = query.flag("transfers")?;
    let slot = if upgrade.as_ref().is_some_and(Upgrade::is_channel) {
        service.api.acquire_channel_slot(&caller)?
    } else {
        service.api.acquire_slot(&caller)?
    };

    let shared = service.clone();
    let resolve_cursor = move || -> Result<Option<Cursor>> {
        let cursor = match shared.decode_cursor(&after) {
            Ok(cursor) => Some(cursor),
            // Open the stream anyway. The device receives the error when it requests the changes.
            Err(error) if error.kind() == ErrorKind::Conflict => None,
            Err(error) => return Err(error),
        };
        // Read the feed once, to reject a malformed cursor before the stream opens.
        check_feed(&shared.drive, cursor.as_ref())?;
        Ok(cursor)
    };
    let cursor = service
        .queue
        .call(resolve_cursor)
        .await
        .map_err(|error| match error.kind() {
            ErrorKind::Invalid => Failure::invalid_cursor("after"),
            _ => error.into(),
        })?;

    let transfers = if wants_transfers {
        Some(TransferFeed::for_device(&service, &caller))
    } else {
        None
    };
    let resume = ResumePoint {
        cursor,
        rules_version,
    };
    let listener = Listener::new(service.project.clone(), caller, resume, slot.into());

    Ok(match upgrade {
        Some(upgrade) => listener.serve(upgrade, DeviceNotifications, transfers),
        None => events::response(stream::unfold(listener, |mut listener| async {
            let event = listener.next().await.transpose()?;
            Some((event, listener))
        })),
    })
}

/// Produces the messages for a device's WebSocket.
struct DeviceNotifications;

impl EventSource for DeviceNotifications {
    async fn send_notifications(
        &mut self,
        listener: &mut Listener,
        socket: &mut Socket,
    ) -> Result<(), CloseReason> {
        let Some(event) = listener
            .notifications()
            .await
            .map_err(|error| listener.close_on_error(&error))?
        else {
            return Ok(());
        };
        socket
            .send(Message::text(
                serde_json::to_string(&event).expect("plain values serialize to JSON"),
            ))
            .await
    }

    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, CloseReason> {
        Ok(json!({ "transfer": notice }).to_string())
    }
}
