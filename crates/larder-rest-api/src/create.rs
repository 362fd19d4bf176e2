//! Idempotent creation.
//!
//! The new object and the response to its request are stored in one commit. A client that lost the
//! response retries with the same `Idempotency-Key`, and gets the same response. Changes to files
//! are committed to their project's catalog, which cannot hold the response, so those commits carry
//! idempotency keys and the response is stored afterward.

use crate::call::ApiCall;
use crate::conditional_update::denied_as_conflict;
use crate::reply::{HandlerResult, Reply};
use http::{StatusCode, header};
use larder_api_common::{Failure, RETRY_AFTER_S};
use larder_core::{ErrorKind, Result};
use larder_services::{MultiStepRequest, Prepared, PriorResponse, StepIds, retry};

/// Maximum size of a stored response to a multi-step change, in bytes.
const MAX_STORED_RESPONSE_BYTES: usize = 32 << 10;

/// The result of an attempt.
enum Attempt {
    Replied(Reply),
    /// The idempotency key was already used for a different request.
    KeyReused,
}

/// Commits the object prepared by `prepare`, and returns the response that `reply` builds from it.
/// A retried request gets the original response.
///
/// # Errors
/// 422 if the client has used the key for a different request. Errors from `prepare` and from the
/// commit are mapped by [`denied_as_conflict`].
pub(crate) fn create<T>(
    call: &ApiCall,
    prepare: impl Fn() -> Result<Prepared<T>>,
    reply: impl Fn(&T) -> Reply,
) -> HandlerResult {
    create_then(call, prepare, reply, |_| {})
}

/// Like [`create`], but also passes the new object to `on_created` once it is committed.
/// `on_created` is not called for a retried request.
///
/// # Errors
/// The same as [`create`].
pub(crate) fn create_then<T>(
    call: &ApiCall,
    prepare: impl Fn() -> Result<Prepared<T>>,
    reply: impl Fn(&T) -> Reply,
    on_created: impl Fn(&T),
) -> HandlerResult {
    let attempt = || -> Result<Attempt> {
        if let Some(earlier) = find_attempt(call)? {
            return Ok(earlier);
        }
        let mut prepared = match prepare() {
            Ok(prepared) => prepared,
            // A concurrent retry of this request may have created the object.
            Err(error) => return find_attempt(call)?.ok_or(error),
        };

        let reply = reply(&prepared.value);
        if let Some(request) = &call.idempotent {
            call.services.idempotency().remember_response(
                &mut prepared.changes,
                request,
                &reply.to_bytes(),
            )?;
        }
        let created = prepared.commit()?;
        on_created(&created);
        Ok(Attempt::Replied(reply))
    };

    retry(attempt).map_err(denied_as_conflict)?.into_outcome()
}

/// Returns the original response if the request is a retry, and `None` if it is new.
///
/// [`create`] already does this check. This function is for handlers that first read state that may
/// have changed since the original request.
///
/// # Errors
/// 422 if the client has used the key for a different request, and catalog errors.
pub(crate) fn original_reply(call: &ApiCall) -> Result<Option<Reply>, Failure> {
    find_attempt(call)?.map(Attempt::into_outcome).transpose()
}

/// Idempotently makes changes in a project's catalog, whose commits cannot store the response.
///
/// A retried request gets the original response and changes nothing. If the server crashed before
/// storing that response, `change` runs again with the same commit IDs, so that no commit is
/// applied twice. `change` gets no IDs if the request has no idempotency key.
///
/// # Errors
/// - 409 while the same request is still in progress.
/// - 422 if the client has used the key for a different request.
/// - Errors from `change`. These are not stored, so a retry runs `change` again.
///
/// Source: draft-ietf-httpapi-idempotency-key-header § 2.6, 2.7.
pub(crate) fn run_idempotent(
    call: &ApiCall,
    change: impl FnOnce(Option<StepIds>) -> HandlerResult,
) -> HandlerResult {
    let Some(request) = &call.idempotent else {
        return change(None);
    };
    let _lock = call
        .services
        .idempotency()
        .lock_request(request)
        .ok_or_else(still_running)?;
    let ids = match call.services.idempotency().begin_steps(request)? {
        MultiStepRequest::InProgress(ids) => ids,
        MultiStepRequest::Completed(PriorResponse::Replay(response)) => {
            return Ok(Reply::from_bytes(&response)?);
        }
        MultiStepRequest::Completed(_) => return Err(key_reused()),
    };

    let reply = change(Some(ids))?;
    let response = reply.to_bytes();
    // A larger response is not stored. A retry rebuilds it from the commits that it finds.
    if response.len() > MAX_STORED_RESPONSE_BYTES {
        return Ok(reply);
    }
    if let Err(error) = call.services.idempotency().finish_steps(request, &response) {
        // The changes have been made, so do not report a failure.
        tracing::debug!(%error, "cannot store the response");
    }
    Ok(reply)
}

impl Attempt {
    fn into_outcome(self) -> HandlerResult {
        match self {
            Attempt::Replied(reply) => Ok(reply),
            Attempt::KeyReused => Err(key_reused()),
        }
    }
}

/// Returns the 422 for an idempotency key that was already used for a different request.
fn key_reused() -> Failure {
    let message = "Idempotency-Key: already used for a different request";
    Failure::new(
        StatusCode::UNPROCESSABLE_ENTITY,
        ErrorKind::Invalid,
        message,
    )
    .hint("use a new key for each new request")
}

/// Returns the 409 for a retry that arrives while the original request is still running.
fn still_running() -> Failure {
    let message = "Idempotency-Key: the original request is still in progress";
    Failure::new(StatusCode::CONFLICT, ErrorKind::Unavailable, message)
        .hint("retry later with the same key")
        .header(header::RETRY_AFTER, RETRY_AFTER_S.into())
}

/// Returns the result of the first request with the same key, if there was one.
fn find_attempt(call: &ApiCall) -> Result<Option<Attempt>> {
    let Some(request) = &call.idempotent else {
        return Ok(None);
    };
    Ok(match call.services.idempotency().prior_response(request)? {
        PriorResponse::New => None,
        PriorResponse::Replay(response) => Some(Attempt::Replied(Reply::from_bytes(&response)?)),
        PriorResponse::BodyMismatch => Some(Attempt::KeyReused),
    })
}
