//! Notifies devices that the change feed has new changes, or that their rules changed. An event contains only
//! the feed's new cursor or the rules' version. It is sent over a WebSocket, or as one of `events`.

mod events;

use crate::Service;
use http::{Response, request};
use larder_api::news::{
    End, EventSource, Listener, ResumePoint, Socket, TransferFeed, TransferNotice, Upgrade, ahead,
};
use larder_api::{Body, Failure, Query};
use larder_core::{ErrorKind, Result};
use larder_store::catalog::Cursor;
use larder_team::Caller;
use serde_json::json;
use std::sync::Arc;
use tokio_tungstenite::tungstenite::Message;

/// Opens a stream: a WebSocket if the client requests one and the connection can be upgraded, otherwise
/// server-sent events.
pub(crate) async fn open(
    service: Arc<Service>,
    caller: Caller,
    query: &Query<'_>,
    head: &request::Parts,
) -> Result<Response<Body>, Failure> {
    let upgrade = Upgrade::asked(head)?;
    let given = query.after_cursor()?;
    let rules = query.rules()?;
    let wants_transfers = query.flag("transfers")?;
    let slot = service.api.take_slot(&caller)?;
    let asked = service.clone();
    let look = move || -> Result<Option<Cursor>> {
        let sent = match asked.position_of(&given) {
            Ok(sent) => Some(sent),
            // The device receives the reason when it requests the changes.
            Err(error) if error.kind() == ErrorKind::Conflict => None,
            Err(error) => return Err(error),
        };
        ahead(&asked.drive, sent.as_ref())?;
        Ok(sent)
    };
    let sent = service.lane.call(look).await.map_err(|error| match error.kind() {
        ErrorKind::Invalid => Failure::invalid_cursor("after"),
        _ => error.into(),
    })?;
    let transfers = wants_transfers.then(|| TransferFeed::of_device(&service, &caller));
    let listener =
        Listener::new(service.project.clone(), caller, ResumePoint { cursor: sent, rules }, slot.into());
    let listener = listener.asking();
    Ok(match upgrade {
        Some(upgrade) => listener.serve(upgrade, DeviceNews, transfers),
        None => events::answer(listener),
    })
}

/// What the WebSocket of a device sends.
struct DeviceNews;

impl EventSource for DeviceNews {
    async fn send_news(&mut self, listener: &mut Listener, socket: &mut Socket) -> Result<(), End> {
        let Some(event) = listener.news().await.map_err(|error| listener.failed(&error))? else {
            return Ok(());
        };
        socket.send(Message::text(serde_json::to_string(&event).expect("plain values become JSON"))).await
    }

    fn transfer_message(&self, notice: &TransferNotice) -> Result<String, End> {
        Ok(json!({ "transfer": notice }).to_string())
    }
}
