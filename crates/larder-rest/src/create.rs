//! Idempotent creation.
//!
//! One commit stores the new object and the answer to its request. A client that lost the answer repeats the
//! request with the same Idempotency-Key, and gets the same answer. Changes of files are in the catalog of
//! their project, whose commits store the idempotency key in place of the answer.

use crate::call::ApiCall;
use crate::change::refused;
use crate::reply::{Outcome, Reply};
use http::{StatusCode, header};
use larder_api::{Failure, RETRY_AFTER_S};
use larder_core::{ErrorKind, Result};
use larder_team::{FirstAnswer, MultiStepRequest, Prepared, StepIds, retry};

/// The longest answer to changes in several steps that is remembered, in bytes.
const ANSWER_BYTES: usize = 32 << 10;

/// The result of an attempt.
enum Attempt {
    Answered(Reply),
    /// The idempotency key was used for another request.
    KeyIsTaken,
}

/// Commits the object that `make` prepares, and returns the reply that `reply` builds from it. A repeated
/// request gets the first reply.
///
/// # Errors
/// 422 if the client has used the key for another request; errors of `make` and of the commit, as [`refused`]
/// maps them.
pub(crate) fn create<T>(
    call: &ApiCall,
    make: impl Fn() -> Result<Prepared<T>>,
    reply: impl Fn(&T) -> Reply,
) -> Outcome {
    create_and(call, make, reply, |_| {})
}

/// Does the same as [`create`], and passes the new object to `created` once it is committed. A repeated
/// request creates none.
///
/// # Errors
/// Same as [`create`].
pub(crate) fn create_and<T>(
    call: &ApiCall,
    make: impl Fn() -> Result<Prepared<T>>,
    reply: impl Fn(&T) -> Reply,
    created: impl Fn(&T),
) -> Outcome {
    let attempt = || -> Result<Attempt> {
        if let Some(known) = find_attempt(call)? {
            return Ok(known);
        }
        let mut prepared = match make() {
            Ok(prepared) => prepared,
            // The same request may have created the object meanwhile.
            Err(error) => return find_attempt(call)?.ok_or(error),
        };
        let reply = reply(&prepared.value);
        if let Some(request) = &call.request {
            call.team.repeats().remember_answer(&mut prepared.changes, request, &reply.to_bytes())?;
        }
        created(&prepared.commit()?);
        Ok(Attempt::Answered(reply))
    };
    retry(attempt).map_err(refused)?.into_outcome()
}

/// Returns the first reply to a repeated request, and `None` for a new one. [`create`] does that itself. This
/// is for handlers that first read something that may have changed since the first request.
///
/// # Errors
/// 422 if the client has used the key for another request; errors of the catalog.
pub(crate) fn first_reply(call: &ApiCall) -> Result<Option<Reply>, Failure> {
    find_attempt(call)?.map(Attempt::into_outcome).transpose()
}

/// Makes changes whose commits cannot store the answer, because they are in the catalog of a project. A
/// repeated request gets the first reply, without further changes. If the server died before that was stored,
/// `change` runs again: with the same ids for its commits, so that none is made twice. It gets no ids if the
/// request has no idempotency key.
///
/// # Errors
/// 409 while the same request is being carried out; 422 if the client has used the key for another request;
/// errors of `change`, which a repeated request tries again.
///
/// Source: draft-ietf-httpapi-idempotency-key-header § 2.6, 2.7.
pub(crate) fn once(call: &ApiCall, change: impl FnOnce(Option<StepIds>) -> Outcome) -> Outcome {
    let Some(request) = &call.request else { return change(None) };
    let _lock = call.team.repeats().lock_request(request).ok_or_else(still_running)?;
    let ids = match call.team.repeats().begin_steps(request)? {
        MultiStepRequest::Open(ids) => ids,
        MultiStepRequest::Ended(FirstAnswer::Same(answer)) => return Ok(Reply::from_bytes(&answer)?),
        MultiStepRequest::Ended(_) => return Err(key_is_taken()),
    };
    let reply = change(Some(ids))?;
    let answer = reply.to_bytes();
    // A repeated request finds the commits behind a longer one.
    if answer.len() <= ANSWER_BYTES
        && let Err(error) = call.team.repeats().end_steps(request, &answer)
    {
        // The changes are made, so this must not look like a failure.
        tracing::debug!(%error, "answer not remembered");
    }
    Ok(reply)
}

impl Attempt {
    fn into_outcome(self) -> Outcome {
        match self {
            Attempt::Answered(reply) => Ok(reply),
            Attempt::KeyIsTaken => Err(key_is_taken()),
        }
    }
}

/// Returns 422 for a request whose key the client has used for another one.
fn key_is_taken() -> Failure {
    let what = "Idempotency-Key: it was used for another request";
    Failure::new(StatusCode::UNPROCESSABLE_ENTITY, ErrorKind::Invalid, what)
        .hint("use a new key for each new request")
}

/// Returns 409 for a request that is repeated too early.
fn still_running() -> Failure {
    let what = "Idempotency-Key: the first request with it is still being carried out";
    Failure::new(StatusCode::CONFLICT, ErrorKind::Unavailable, what)
        .hint("send it again later, with the same key")
        .header(header::RETRY_AFTER, RETRY_AFTER_S.into())
}

/// Returns the result of the first request with the same key, if there was one.
fn find_attempt(call: &ApiCall) -> Result<Option<Attempt>> {
    let Some(request) = &call.request else { return Ok(None) };
    Ok(match call.team.repeats().first_answer(request)? {
        FirstAnswer::New => None,
        FirstAnswer::Same(answer) => Some(Attempt::Answered(Reply::from_bytes(&answer)?)),
        FirstAnswer::OfAnotherBody => Some(Attempt::KeyIsTaken),
    })
}
