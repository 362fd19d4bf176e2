//! Finds the sender of a request by the password in its body. Pages send it there: a proxy may need the
//! Authorization header for its own log-in.

use super::basic::Auth;
use super::refusal::Refusal;
use axum::body::{Bytes, HttpBody};
use http::Request;
use http_body_util::{BodyExt, Full, Limited};
use larder_api::{BODY_BYTES, BodyError};
use larder_rest::LogIn;
use larder_team::Caller;
use serde::Deserialize;
use std::net::IpAddr;
use std::sync::Arc;

/// The fields with which the user of a session sends the password again.
#[derive(Deserialize)]
struct SentAgain {
    current_password: String,
    current_code: Option<String>,
}

/// Reads the body of a request, and returns the request with its caller. Without a `session`, the body is a
/// log-in. With one, it may have the password of the session's user.
pub(crate) async fn caller(
    auth: &Arc<Auth>,
    request: Request<impl HttpBody<Error: Into<BodyError>>>,
    session: Option<Caller>,
    address: IpAddr,
) -> (Request<Full<Bytes>>, Result<Caller, Refusal>) {
    let (head, body) = request.into_parts();
    // A body that is too long or incomplete counts as one without credentials.
    let body = Limited::new(body, BODY_BYTES).collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let sent = match &session {
        None => serde_json::from_slice(&body).ok(),
        Some(caller) => serde_json::from_slice(&body).ok().map(|sent: SentAgain| LogIn {
            user: caller.user.clone(),
            password: sent.current_password,
            code: sent.current_code,
        }),
    };
    let caller = match sent {
        Some(sent) => auth.log_in(sent, &head.headers, address).await,
        None => session.ok_or(Refusal::Unknown),
    };
    (Request::from_parts(head, Full::new(body)), caller)
}
