//! Background jobs, which let a slow change continue after its request has returned, if the client
//! prefers that. The client can then poll the job's progress, cancel it, and fetch the final
//! response. Source: RFC 7240 § 4.1.
//!
//! Jobs only exist in memory. A client that loses a job retries its request with the same
//! `Idempotency-Key`.

use crate::Rest;
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use http::header::{HeaderValue, LOCATION};
use http::{HeaderMap, Response, StatusCode, request};
use larder_api_common::{Body, Failure};
use larder_core::stop::{Progress, Stop};
use larder_core::{Error, ErrorKind, hex};
use larder_http::{Reservation, UserQueue};
use larder_services::ProjectAction;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tracing::Instrument;
use utoipa::ToSchema;

/// The header with which a client requests a job, by sending `respond-async`.
pub(crate) const PREFER: &str = "Prefer";
const RESPOND_ASYNC: &str = "respond-async";
const PREFERENCE_APPLIED: &str = "preference-applied";

/// How long a request waits for its result before it turns into a job.
const SYNC_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a job checks that its caller still has access.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a finished job's response is kept. The job holds its share of the user's memory budget
/// until then.
const RESULT_RETENTION: Duration = Duration::from_secs(60);
/// Maximum number of jobs per user, including finished ones.
const MAX_JOBS_PER_USER: usize = 16;
/// Number of random bytes in a job ID. Only the client that started a job knows its ID.
const ID_BYTES: usize = 16;

/// The progress of a background job.
#[derive(Serialize, ToSchema)]
pub(crate) struct JobState {
    /// The job's ID, for use in `/api/jobs/{id}`.
    id: String,
    /// The current phase of an undo: `reading`, `checking` or `applying`. Null for other jobs.
    phase: Option<String>,
    /// The number of items processed so far. It restarts at 0 with each phase.
    done: u64,
    /// The number of items in the current phase. Null if it is unknown.
    total: Option<u64>,
    /// True if the job was canceled, or its user has lost access. The job then stops soon.
    cancelled: bool,
    /// The HTTP status that the request would have returned. Null until the job has finished.
    status: Option<u16>,
    /// The body that the request would have returned: either the result or a problem.
    response: Option<Value>,
}

/// All users' jobs, by ID.
#[derive(Default)]
pub(crate) struct Jobs(Mutex<HashMap<String, Arc<Job>>>);

struct Job {
    id: String,
    user: String,
    stop: Stop,
    /// The status and body of the final response.
    response: OnceLock<(u16, Value)>,
    /// Signaled when the client no longer needs the response.
    dismissed: Notify,
}

/// A request that may become a job.
pub(crate) struct JobRequest {
    pub(crate) call: ApiCall,
    pub(crate) run: fn(&ApiCall) -> HandlerResult,
    pub(crate) queue: UserQueue,
    /// The memory reserved for the request body and the response.
    pub(crate) reservation: Option<Reservation>,
}

/// Returns true if the client prefers a background job to a long wait.
pub(crate) fn prefers_async(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(PREFER)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .any(|preference| preference.trim().eq_ignore_ascii_case(RESPOND_ASYNC))
}

impl JobRequest {
    /// Starts the change. Returns its response if it finishes quickly, and otherwise a 202 that
    /// describes the job.
    ///
    /// # Errors
    /// 429 if the user has too many jobs, and errors from the handler.
    ///
    /// # Cancel safety
    /// The job keeps running if the future is dropped.
    pub(crate) async fn start(self, head: &request::Parts) -> Result<Response<Body>, Failure> {
        let rest = require_http(&self.call)?.clone();
        let mut id = [0; ID_BYTES];
        (rest.state.api.settings().random)(&mut id);
        let job = rest
            .state
            .jobs
            .add(hex::encode(&id), &self.call.require_caller()?.user)?;
        let url = self.call.services.url_for(&format!("/api/jobs/{}", job.id));

        let (sender, mut result_receiver) = oneshot::channel();
        let work = self.run(job.clone(), sender, head.clone());
        let id = job.id.clone();
        let task = async move {
            work.await;
            rest.state.jobs.remove(&id);
        };
        tokio::spawn(task.in_current_span());

        let outcome = match tokio::time::timeout(SYNC_RESPONSE_TIMEOUT, &mut result_receiver).await
        {
            Ok(outcome) => outcome.ok(),
            Err(_) => {
                // Closing the channel makes `run` store its result in the job instead. The result
                // may have arrived just before that, so check once more.
                result_receiver.close();
                result_receiver.try_recv().ok()
            }
        };
        if let Some(outcome) = outcome {
            return outcome.map(Reply::into_response);
        }

        let mut response = Reply::json(StatusCode::ACCEPTED, &job.state()).into_response();
        let headers = response.headers_mut();
        headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static(RESPOND_ASYNC));
        if let Ok(url) = HeaderValue::try_from(url) {
            headers.insert(LOCATION, url);
        }
        Ok(response)
    }

    /// Runs the change. The result goes to the request if it is still waiting, and is otherwise
    /// stored in the job.
    async fn run(
        self,
        job: Arc<Job>,
        result_sender: oneshot::Sender<HandlerResult>,
        head: request::Parts,
    ) {
        let Self {
            call,
            run,
            queue,
            reservation: _reservation,
        } = self;
        let stop = job.stop.clone();
        let call = Arc::new(call);
        let shared_call = call.clone();
        let mut work = pin!(queue.call_checked(move || stop.scope(|| run(&shared_call))));

        let outcome = loop {
            match tokio::time::timeout(ACCESS_CHECK_INTERVAL, &mut work).await {
                Ok(outcome) => break outcome,
                Err(_still_running) => {
                    if !may_continue(&call, &queue) {
                        job.stop.set();
                    }
                }
            }
        };

        if let Err(outcome) = result_sender.send(outcome) {
            job.response.get_or_init(|| status_and_body(outcome, &head));
            // The job is removed when this function returns, so give the client time to read it.
            let _ = tokio::time::timeout(RESULT_RETENTION, job.dismissed.notified()).await;
        }
    }
}

impl Jobs {
    fn add(&self, id: String, user: &str) -> Result<Arc<Job>, Failure> {
        let user = user.to_owned();
        let mut jobs = self.0.lock();
        if jobs.values().filter(|job| job.user == user).count() >= MAX_JOBS_PER_USER {
            let message = format!("this user already has {MAX_JOBS_PER_USER} background jobs");
            return Err(Error::new(ErrorKind::RateLimited, message)
                .with_hint("wait until one has finished")
                .into());
        }
        let job = Job {
            id,
            user,
            stop: Stop::new(),
            response: OnceLock::new(),
            dismissed: Notify::new(),
        };
        Ok(jobs.entry(job.id.clone()).or_insert(Arc::new(job)).clone())
    }

    fn get(&self, id: &str) -> Option<Arc<Job>> {
        self.0.lock().get(id).cloned()
    }

    fn remove(&self, id: &str) {
        self.0.lock().remove(id);
    }
}

impl Job {
    fn state(&self) -> JobState {
        let (status, response) = self.response.get().cloned().unzip();
        let Progress { phase, done, total } = self.stop.progress();
        JobState {
            id: self.id.clone(),
            phase: phase.map(str::to_owned),
            done,
            total: (total > 0).then_some(total),
            cancelled: self.stop.is_set(),
            status,
            response,
        }
    }
}

/// Returns the progress of the job named in the path.
pub(crate) fn status(call: &ApiCall) -> HandlerResult {
    Ok(Reply::ok(&find_job(call)?.state()))
}

/// Cancels the job named in the path. Its final response reports what it had done by then.
pub(crate) fn cancel(call: &ApiCall) -> HandlerResult {
    find_job(call)?.stop.set();
    Ok(Reply::empty())
}

/// Removes the job named in the path, canceling it if it is still running.
pub(crate) fn remove(call: &ApiCall) -> HandlerResult {
    let job = find_job(call)?;
    job.stop.set();
    job.dismissed.notify_one();
    require_http(call)?.state.jobs.remove(&job.id);
    Ok(Reply::empty())
}

/// Returns true if the caller still has write access to the project. Only jobs need this check,
/// because other requests stop when their connection closes.
fn may_continue(call: &ApiCall, queue: &UserQueue) -> bool {
    let may_write = |caller| {
        call.services
            .access()
            .check(caller, call.param("project"), ProjectAction::Write)
            .is_ok()
    };
    queue.check_account().is_ok() && call.caller.as_ref().is_some_and(may_write)
}

fn find_job(call: &ApiCall) -> Result<Arc<Job>, Failure> {
    let user = &call.require_caller()?.user;
    let job = require_http(call)?
        .state
        .jobs
        .get(call.param("id"))
        .filter(|job| job.user == *user);
    Ok(job.ok_or_else(|| Error::not_found("this job does not exist or has expired"))?)
}

fn require_http(call: &ApiCall) -> larder_core::Result<&Rest> {
    call.api
        .as_ref()
        .ok_or_else(|| Error::unsupported("jobs are only available over HTTP"))
}

fn status_and_body(outcome: HandlerResult, head: &request::Parts) -> (u16, Value) {
    match outcome.and_then(|reply| Ok((reply.status().as_u16(), reply.value()?))) {
        Ok(response) => response,
        Err(failure) => {
            failure.log(head);
            let problem = failure.into_problem();
            (problem.status, json!(problem))
        }
    }
}
