//! Runs a slow REST request as a background job on the server, and follows its progress.

use crate::connection::{ApiClient, ApiRequest, JSON};
use http::{HeaderName, Method, Response, StatusCode, header};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_drive::maintenance::TaskProgress;
use serde::Deserialize;
use serde_json::Value;

/// The state of a job, as the server reports it.
#[derive(Deserialize)]
struct JobState {
    id: String,
    phase: Option<String>,
    done: u64,
    total: Option<u64>,
    /// The HTTP status of the response, once the job has finished.
    status: Option<u16>,
    response: Option<Value>,
}

impl ApiClient {
    /// Like [`ApiClient::json`], but lets the server continue a slow request as a job. The
    /// endpoint's own response must not have both of the fields `id` and `done`, which identify a
    /// job.
    ///
    /// Calls `wait` before each poll, with the job's phase as the step. `wait` should pause
    /// briefly, and cancels the job by returning false. A canceled job's own result is still
    /// returned, because the job may have finished before it noticed the cancellation.
    ///
    /// # Errors
    /// Same as [`ApiClient::json`].
    pub fn json_as_job(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        wait: &mut dyn FnMut(TaskProgress) -> bool,
    ) -> Result<Value> {
        let headers = [
            (header::CONTENT_TYPE, JSON),
            (HeaderName::from_static("prefer"), "respond-async"),
        ];
        let request = ApiRequest {
            method,
            path,
            headers: &headers,
            body,
            ..ApiRequest::default()
        };
        let response: Value = self.request_json(request)?;
        let Ok(mut job) = JobState::deserialize(&response) else {
            return Ok(response);
        };

        let job_path = format!("/api/jobs/{}", encoded(&job.id));
        let status = loop {
            if let Some(status) = job.status {
                break StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
            }
            let progress = TaskProgress {
                step: job.phase.unwrap_or_default(),
                done: job.done,
                total: job.total.unwrap_or(0),
                bytes: false,
            };
            let should_continue = wait(progress);
            if !should_continue {
                self.json::<Value>(Method::POST, &format!("{job_path}/cancel"), Vec::new())?;
            }
            job = self.json(Method::GET, &job_path, Vec::new())?;
        };

        // If this fails, the server discards the job after a minute.
        let _ = self.json::<Value>(Method::DELETE, &job_path, Vec::new());
        let response = job.response.unwrap_or_default();
        if status.is_success() {
            return Ok(response);
        }

        // Report the same error as if the server had responded directly.
        let (mut head, ()) = Response::new(()).into_parts();
        head.status = status;
        Err(self.server.rejection(
            &head,
            Some(response.to_string().as_bytes()),
            &self.server.authorization(),
        ))
    }
}
