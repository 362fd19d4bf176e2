//! Typed wrappers for the REST API calls that a device makes on its own. CLI commands make other
//! calls with [`ApiClient::call`].

use crate::connection::{ApiClient, ApiRequest, CallOptions, JSON};
use crate::server::Session;
use http::{HeaderName, Method, header};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_rest_proto::{
    DeviceCommands, DeviceReport, LimitSync, ListPage, NewDownload, NewRunReport, NextRun, Project,
    RequestedDownload, ScheduleEntry, SyncedLimits, TransferChange, TransferEntry,
};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

/// The page size for listing projects.
const PAGE_SIZE: usize = 1000;
/// The header that requests a session of only 10 minutes. The session is kept short because its
/// cookie will be stored on disk.
const BRIEF_SESSION: HeaderName = HeaderName::from_static("larder-brief");
/// Names the device whose commands use that session.
const SESSION_DEVICE: HeaderName = HeaderName::from_static("larder-session-device");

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

    /// Merges this device's bandwidth limits with the server's copy.
    pub fn sync_limits(&self, limits: &LimitSync) -> Result<SyncedLimits> {
        self.call(Method::POST, "/api/devices/current/limit-sync", limits)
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

    /// Returns the schedules of the device with this ID. All of a user's schedules fit on one page.
    pub fn schedules_of(&self, device_id: &str) -> Result<Vec<ScheduleEntry>> {
        let path = format!("/api/schedules?limit={PAGE_SIZE}");
        let mut page: ListPage<ScheduleEntry> = self.json(Method::GET, &path, Vec::new())?;
        page.items
            .retain(|schedule| schedule.device_id.as_deref() == Some(device_id));
        Ok(page.items)
    }

    /// Removes a schedule.
    pub fn remove_schedule(&self, id: &str) -> Result<IgnoredAny> {
        self.json(
            Method::DELETE,
            &format!("/api/schedules/{}", encoded(id)),
            Vec::new(),
        )
    }

    /// Claims this device's next scheduled run, if one is due.
    pub fn claim_run(&self) -> Result<NextRun> {
        self.json(Method::POST, "/api/devices/current/runs", Vec::new())
    }

    /// Reports on a scheduled run. Fails with `NotFound` if the run was canceled.
    pub fn report_run(&self, schedule: &str, report: &NewRunReport) -> Result<IgnoredAny> {
        self.call(
            Method::POST,
            &format!("/api/schedules/{schedule}/reports"),
            report,
        )
    }

    /// Logs in with the given JSON-encoded credentials and returns the session, so that the user
    /// only types the password once for several commands. Share links that are created in the
    /// session belong to the device with the ID `device`.
    ///
    /// # Errors
    /// `Denied` for wrong credentials or a missing second factor code; connection errors.
    pub fn login(&self, login: Vec<u8>, device: &str) -> Result<Session> {
        let headers = [
            (header::CONTENT_TYPE, JSON),
            (BRIEF_SESSION, "true"),
            (SESSION_DEVICE, device),
        ];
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
