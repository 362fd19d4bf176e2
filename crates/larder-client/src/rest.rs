//! Typed wrappers for the REST API calls that a device makes on its own. CLI commands make other
//! calls with [`ApiClient::call`].

use crate::connection::{ApiClient, ApiRequest, CallOptions, JSON};
use crate::server::Session;
use http::{HeaderName, Method, header};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_rest_proto::{
    DeviceCommands, DeviceReport, ListPage, NewDownload, NewRunReport, NextRun, Project,
    RequestedDownload, TransferChange, TransferEntry,
};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// The page size for listing projects.
const PAGE_SIZE: usize = 1000;
/// The header that requests a session of only 10 minutes. The session is kept short because its
/// cookie will be stored on disk.
const BRIEF_SESSION: HeaderName = HeaderName::from_static("larder-brief");

impl ApiClient {
    /// Sends this device's status report, and returns the user's pending commands.
    ///
    /// # Errors
    /// `NotFound` if the stream that requested the report has closed; errors from the server.
    pub fn report(&self, report: &DeviceReport) -> Result<DeviceCommands> {
        self.call(Method::PUT, "/api/devices/current/report", report)
    }

    /// Sends `request` as JSON, and decodes the response as [`ApiClient::json`] does.
    pub fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        self.json(
            method,
            path,
            serde_json::to_vec(request).expect("plain values serialize to JSON"),
        )
    }

    /// Returns a page of the projects that the user can see.
    pub fn projects(&self, cursor: Option<&str>) -> Result<ListPage<Project>> {
        let cursor = cursor
            .map(|cursor| format!("&cursor={cursor}"))
            .unwrap_or_default();
        self.json(
            Method::GET,
            &format!("/api/projects?limit={PAGE_SIZE}{cursor}"),
            Vec::new(),
        )
    }

    /// Requests a file download. If an earlier command on this device was interrupted, the server
    /// returns that command's transfer.
    pub(crate) fn request_file(
        &self,
        project: &str,
        request: &NewDownload,
    ) -> Result<RequestedDownload> {
        self.call(
            Method::POST,
            &format!("/api/projects/{}/files/download", encoded(project)),
            request,
        )
    }

    pub(crate) fn change_transfer(
        &self,
        project: &str,
        id: &str,
        change: &TransferChange,
    ) -> Result<TransferEntry> {
        let path = format!(
            "/api/projects/{}/transfers/{}",
            encoded(project),
            encoded(id)
        );
        self.call(Method::PATCH, &path, change)
    }

    pub(crate) fn claim_run(&self) -> Result<NextRun> {
        self.json(Method::POST, "/api/devices/current/runs", Vec::new())
    }

    pub(crate) fn report_run(&self, schedule: &str, report: &NewRunReport) -> Result<IgnoredAny> {
        self.call(
            Method::POST,
            &format!("/api/schedules/{schedule}/reports"),
            report,
        )
    }

    /// Logs in with the given JSON-encoded credentials and returns the session, so that the user
    /// only types the password once for several commands.
    ///
    /// # Errors
    /// `Denied` for wrong credentials or a missing second factor code; connection errors.
    pub fn login(&self, login: Vec<u8>) -> Result<Session> {
        let headers = [(header::CONTENT_TYPE, JSON), (BRIEF_SESSION, "true")];
        let options = CallOptions::default();
        let path = "/api/auth/login";
        self.block_on(async {
            let request = ApiRequest {
                method: Method::POST,
                path,
                headers: &headers,
                body: login,
                options,
            };
            let head = self.send_raw(request).await?;

            let cookie = head
                .response
                .headers()
                .get(header::SET_COOKIE)
                .and_then(|set_cookie| set_cookie.to_str().ok())
                .and_then(|set_cookie| set_cookie.split(';').next())
                .map(str::to_owned);

            let response = self.expect_type(head, JSON, options).await?;
            let body = self.collect(response).await?;
            let response: Value = serde_json::from_slice(&body).unwrap_or_default();
            let (Some(cookie), Some(token)) = (cookie, response["csrf_token"].as_str()) else {
                return Err(self.server.invalid_response("no session"));
            };
            Ok(Session {
                cookie,
                csrf_token: token.to_owned(),
            })
        })
    }
}
