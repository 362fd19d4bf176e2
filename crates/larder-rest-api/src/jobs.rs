//! Lets a long change go on after its request, for a client that prefers that. The client then asks how far
//! the job is, can cancel it, and gets the answer at the end. Source: RFC 7240 § 4.1.
//!
//! Jobs are in memory only. A client that loses one repeats its request with the same Idempotency-Key.

use crate::Rest;
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use http::header::{HeaderValue, LOCATION};
use http::{HeaderMap, Response, StatusCode, request};
use larder_api::{Body, Failure};
use larder_core::stop::Stop;
use larder_core::{Error, ErrorKind, hex};
use larder_gate::{Lane, Reservation};
use larder_team::ProjectAction;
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

/// The header in which a client asks for a job, and its value.
pub(crate) const PREFER: &str = "Prefer";
const RESPOND_ASYNC: &str = "respond-async";
const PREFERENCE_APPLIED: &str = "preference-applied";

/// The time for which a request waits for its answer before it becomes a job.
const WAIT: Duration = Duration::from_secs(1);
/// The interval at which a job checks that its caller still has access.
const CHECK: Duration = Duration::from_millis(500);
/// The time for which the answer of a job is kept. It holds the user's memory for requests until then.
const KEPT: Duration = Duration::from_secs(60);
/// The most jobs of a user, with those that have ended.
const JOBS_MAX: usize = 16;
/// Random bytes of an id. Only the client that has begun a job knows it.
const ID_BYTES: usize = 16;

/// How far a long change is.
#[derive(Serialize, ToSchema)]
pub(crate) struct JobState {
    /// Names the job in `/api/jobs/{id}`.
    id: String,
    /// The number of files and folders that it has reached.
    done: u64,
    /// True if it was cancelled, or its user has lost access. It then ends soon.
    cancelled: bool,
    /// The status that the request would have had; null until the job has ended.
    status: Option<u16>,
    /// The body that the request would have had: the result, or a problem.
    answer: Option<Value>,
}

/// The jobs of all users, by their ids.
#[derive(Default)]
pub(crate) struct Jobs(Mutex<HashMap<String, Arc<Job>>>);

struct Job {
    id: String,
    user: String,
    stop: Stop,
    /// The status and the body of the answer.
    answer: OnceLock<(u16, Value)>,
    /// Signalled when the client needs the answer no longer.
    dismissed: Notify,
}

/// A request that may become a job.
pub(crate) struct JobRequest {
    pub(crate) call: ApiCall,
    pub(crate) run: fn(&ApiCall) -> Outcome,
    pub(crate) lane: Lane,
    /// The memory for its body and its answer.
    pub(crate) room: Option<Reservation>,
}

/// Returns true if a client prefers a job to a long wait.
pub(crate) fn is_preferred(headers: &HeaderMap) -> bool {
    let values = headers.get_all(PREFER).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|word| word.trim().eq_ignore_ascii_case(RESPOND_ASYNC))
}

impl JobRequest {
    /// Begins the change. Returns its answer if that comes soon, and otherwise 202 with the job.
    ///
    /// # Errors
    /// 429 if the user has too many jobs; errors of the handler.
    ///
    /// # Cancel safety
    /// The job goes on if the future is dropped.
    pub(crate) async fn answer(self, head: &request::Parts) -> Result<Response<Body>, Failure> {
        let api = api_of(&self.call)?.clone();
        let mut id = [0; ID_BYTES];
        (api.0.api.settings().random)(&mut id);
        let job = api.0.jobs.add(hex::digits(&id), &self.call.by()?.user)?;
        let address = self.call.team.link(&format!("/api/jobs/{}", job.id));
        let (sender, mut early) = oneshot::channel();
        let work = self.run(job.clone(), sender, head.clone());
        let id = job.id.clone();
        let work_and_forget = async move {
            work.await;
            api.0.jobs.forget(&id);
        };
        tokio::spawn(work_and_forget.in_current_span());
        let outcome = match tokio::time::timeout(WAIT, &mut early).await {
            Ok(outcome) => outcome.ok(),
            Err(_) => {
                early.close();
                early.try_recv().ok()
            }
        };
        if let Some(outcome) = outcome {
            return outcome.map(Reply::into_response);
        }
        let mut response = Reply::json(StatusCode::ACCEPTED, &job.state()).into_response();
        let headers = response.headers_mut();
        headers.insert(PREFERENCE_APPLIED, HeaderValue::from_static(RESPOND_ASYNC));
        headers.extend(HeaderValue::try_from(address).map(|address| (LOCATION, address)));
        Ok(response)
    }

    /// Makes the change. Its outcome goes to the request if that still waits, and otherwise to the job.
    async fn run(self, job: Arc<Job>, request: oneshot::Sender<Outcome>, head: request::Parts) {
        let Self { call, run, lane, room: _room } = self;
        let stop = job.stop.clone();
        let call = Arc::new(call);
        let same = call.clone();
        let mut work = pin!(lane.change(move || stop.during(|| run(&same))));
        let outcome = loop {
            match tokio::time::timeout(CHECK, &mut work).await {
                Ok(outcome) => break outcome,
                Err(_) if may_go_on(&call, &lane) => {}
                Err(_) => job.stop.set(),
            }
        };
        if let Err(outcome) = request.send(outcome) {
            job.answer.get_or_init(|| status_and_body(outcome, &head));
            let _ = tokio::time::timeout(KEPT, job.dismissed.notified()).await;
        }
    }
}

impl Jobs {
    fn add(&self, id: String, user: &str) -> Result<Arc<Job>, Failure> {
        let user = user.to_owned();
        let mut jobs = self.0.lock();
        if jobs.values().filter(|job| job.user == user).count() >= JOBS_MAX {
            let what = format!("{JOBS_MAX} long changes of this user are under way");
            return Err(Error::new(ErrorKind::RateLimited, what).advise("wait until one has ended").into());
        }
        let job = Job { id, user, stop: Stop::new(), answer: OnceLock::new(), dismissed: Notify::new() };
        Ok(jobs.entry(job.id.clone()).or_insert(Arc::new(job)).clone())
    }

    fn forget(&self, id: &str) {
        self.0.lock().remove(id);
    }
}

impl Job {
    fn state(&self) -> JobState {
        let (status, answer) = self.answer.get().cloned().unzip();
        JobState {
            id: self.id.clone(),
            done: self.stop.steps(),
            cancelled: self.stop.is_set(),
            status,
            answer,
        }
    }
}

/// Returns how far the job in the path is.
pub(crate) fn one(call: &ApiCall) -> Outcome {
    Ok(Reply::ok(&named(call)?.state()))
}

/// Cancels the job in the path. Its answer says what it has done.
pub(crate) fn cancel(call: &ApiCall) -> Outcome {
    named(call)?.stop.set();
    Ok(Reply::empty())
}

/// Forgets the job in the path, and cancels it unless it has ended.
pub(crate) fn remove(call: &ApiCall) -> Outcome {
    let job = named(call)?;
    job.stop.set();
    job.dismissed.notify_one();
    api_of(call)?.0.jobs.forget(&job.id);
    Ok(Reply::empty())
}

/// Returns true if the caller may still change the project. Other requests end with their connection.
fn may_go_on(call: &ApiCall, lane: &Lane) -> bool {
    let may_write = |by| call.team.access().check(by, call.param("project"), ProjectAction::Write).is_ok();
    lane.check_account().is_ok() && call.caller.as_ref().is_some_and(may_write)
}

fn named(call: &ApiCall) -> Result<Arc<Job>, Failure> {
    let user = &call.by()?.user;
    let job = api_of(call)?.0.jobs.0.lock().get(call.param("id")).filter(|job| job.user == *user).cloned();
    Ok(job.ok_or_else(|| Error::not_found("this job is not known any more"))?)
}

fn api_of(call: &ApiCall) -> larder_core::Result<&Rest> {
    call.api.as_ref().ok_or_else(|| Error::unsupported("jobs are available over HTTP only"))
}

fn status_and_body(outcome: Outcome, head: &request::Parts) -> (u16, Value) {
    match outcome.and_then(|reply| Ok((reply.status().as_u16(), reply.value()?))) {
        Ok(answer) => answer,
        Err(failure) => {
            failure.log(head);
            let problem = failure.into_problem();
            (problem.status, json!(problem))
        }
    }
}
