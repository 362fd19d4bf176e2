//! Receives the changes to all projects of a device over one stream. See
//! `crates/larder-device-proto/PROTOCOL.md` § Following many projects.

use crate::channels::Channels;
use crate::connection::ApiClient;
use crate::notification_stream::NotificationStream;
use crate::origin::SharedConnections;
use http::Method;
use larder_core::Result;
use larder_device_proto::{
    WireCheckRequest, WireCheckResponse, WireDeviceNews, WirePosition, WireUnchanged,
};
use std::sync::Arc;
use tokio::sync::watch;

/// The notification stream of a device, which is opened on demand.
pub struct DeviceNews {
    channels: Arc<Channels>,
    report_requests: watch::Sender<Option<u64>>,
    stream: Option<NotificationStream>,
    /// True to use server-sent events, because nothing arrived over a WebSocket.
    use_sse: bool,
}

impl DeviceNews {
    /// Creates a stream that uses `shared`, and forwards the server's report requests there.
    pub fn new(shared: &SharedConnections) -> Self {
        Self {
            channels: shared.channels.clone(),
            report_requests: shared.report_requests.clone(),
            stream: None,
            use_sse: false,
        }
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// The errors common to all calls. The next call then opens a new stream.
    pub fn wait(&mut self, client: &ApiClient) -> Result<WireDeviceNews> {
        client.block_on(self.receive(client))
    }

    async fn receive(&mut self, client: &ApiClient) -> Result<WireDeviceNews> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => NotificationStream::open(client, &self.channels, "news", self.use_sse).await?,
        };

        loop {
            let notification = stream.next_notification(client).await;
            // A proxy may be blocking this transport, so try the other one next.
            if stream.is_silent() {
                self.use_sse = !self.use_sse;
            }

            let notification = notification?;
            if notification.report.is_some() {
                self.report_requests.send_replace(notification.report);
            }
            if let Some(news) = notification.device {
                self.stream = Some(stream);
                return Ok(news);
            }
        }
    }
}

impl ApiClient {
    /// Asks which of these projects are unchanged. Returns the results for at least the first.
    ///
    /// # Errors
    /// The errors common to all calls.
    pub fn check_projects(
        &self,
        projects: Vec<WirePosition>,
    ) -> Result<Vec<Option<WireUnchanged>>> {
        let request = WireCheckRequest { projects };
        let body = serde_json::to_vec(&request).expect("plain values always serialize");
        let response: WireCheckResponse = self.json(Method::POST, "check", body)?;
        if !(1..=request.projects.len()).contains(&response.unchanged.len()) {
            return Err(self.server.invalid_response("a wrong number of projects"));
        }
        Ok(response.unchanged)
    }
}
