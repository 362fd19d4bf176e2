//! The calls of the REST API that a device makes by itself, with the types of their requests and answers.
//! Commands make others with [`ApiClient::call`].

use crate::connection::{ApiClient, ApiRequest, JSON, Purpose};
use crate::peer::Session;
use http::{HeaderName, Method, header};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::{
    ListPage, NewDownload, NewRunReport, NewUpload, NextRun, Project, RequestedDownload, ResumedUpload,
    StartedUpload, TransferChange, TransferEntry,
};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

/// Projects in one answer.
const PAGE: usize = 1000;
/// The header of a log-in whose session ends after 10 minutes, because its cookie is kept on the disk.
const BRIEF: HeaderName = HeaderName::from_static("larder-brief");

impl ApiClient {
    /// Sends `request` as JSON, and decodes the answer as [`ApiClient::json`] does.
    pub fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        self.json(method, path, serde_json::to_vec(request).expect("plain values become JSON"))
    }

    /// Returns a page of the projects that the user can see.
    pub fn projects(&self, cursor: Option<&str>) -> Result<ListPage<Project>> {
        let cursor = cursor.map(|cursor| format!("&cursor={cursor}")).unwrap_or_default();
        self.json(Method::GET, &format!("/api/projects?limit={PAGE}{cursor}"), Vec::new())
    }

    pub(crate) fn start_upload(&self, new: &NewUpload) -> Result<StartedUpload> {
        self.call(Method::POST, "/api/sync/upload/start", new)
    }

    pub(crate) fn resume_upload(&self, id: &str) -> Result<ResumedUpload> {
        self.call(Method::POST, &format!("/api/sync/upload/{id}/resume"), &json!({}))
    }

    pub(crate) fn cancel_upload(&self, id: &str) -> Result<IgnoredAny> {
        self.json(Method::DELETE, &format!("/api/sync/upload/{id}"), Vec::new())
    }

    /// Requests a file. The server returns the transfer of an earlier command if this device was interrupted.
    pub(crate) fn request_file(&self, project: &str, new: &NewDownload) -> Result<RequestedDownload> {
        self.call(Method::POST, &format!("/api/projects/{}/files/download", encoded(project)), new)
    }

    pub(crate) fn change_transfer(
        &self,
        project: &str,
        id: &str,
        change: &TransferChange,
    ) -> Result<TransferEntry> {
        let path = format!("/api/projects/{}/transfers/{}", encoded(project), encoded(id));
        self.call(Method::PATCH, &path, change)
    }

    pub(crate) fn claim_run(&self) -> Result<NextRun> {
        self.json(Method::POST, "/api/devices/current/runs", Vec::new())
    }

    pub(crate) fn report_run(&self, schedule: &str, report: &NewRunReport) -> Result<IgnoredAny> {
        self.call(Method::POST, &format!("/api/schedules/{schedule}/reports"), report)
    }

    /// Begins a session of the user whose credentials are in `log_in`, as JSON. So the user types the
    /// password once for several commands.
    ///
    /// # Errors
    /// `Denied` for wrong credentials, and without the code that they need; errors from reaching the server.
    pub fn log_in(&self, log_in: Vec<u8>) -> Result<Session> {
        let fields = [(header::CONTENT_TYPE, JSON), (BRIEF, "true")];
        let purpose = Purpose::default();
        let path = "/api/auth/login";
        self.block_on(async {
            let request = ApiRequest { method: Method::POST, path, fields: &fields, body: log_in, purpose };
            let head = self.ask(request).await?;
            let set = head.answer.headers().get(header::SET_COOKIE).and_then(|set| set.to_str().ok());
            let cookie = set.and_then(|set| set.split(';').next()).map(str::to_owned);
            let answer = self.expect_type(head, JSON, purpose).await?;
            let answer: Value = serde_json::from_slice(&self.collect(answer).await?).unwrap_or_default();
            let session = cookie.zip(answer["csrf_token"].as_str());
            let session = session.map(|(cookie, token)| Session { cookie, csrf_token: token.to_owned() });
            session.ok_or_else(|| self.peer.invalid_response("no session"))
        })
    }
}
