//! Authenticates a request by a password in its body. Web pages send the password there because a
//! proxy may need the Authorization header for its own login.

use super::basic::Auth;
use super::rejection::Rejection;
use axum::body::{Bytes, HttpBody};
use http::Request;
use http_body_util::{BodyExt, Full, Limited};
use larder_api_common::{BodyError, MAX_BODY_BYTES};
use larder_rest_api::Login;
use larder_services::Caller;
use serde::Deserialize;
use std::net::IpAddr;
use std::sync::Arc;

/// The fields with which a logged-in user reauthenticates.
#[derive(Deserialize)]
struct Reauthentication {
    current_password: String,
    current_code: Option<String>,
}

/// Reads the request body, and returns the request together with its caller. Without a `session`,
/// the body must be a login. With one, the body may contain the password of the session's user.
pub(crate) async fn caller(
    auth: &Arc<Auth>,
    request: Request<impl HttpBody<Error: Into<BodyError>>>,
    session: Option<Caller>,
    address: IpAddr,
) -> (Request<Full<Bytes>>, Result<Caller, Rejection>) {
    let (parts, body) = request.into_parts();
    // A body that is too long or incomplete is treated as having no credentials.
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();

    let login = match &session {
        None => serde_json::from_slice(&body).ok(),
        Some(caller) => serde_json::from_slice(&body)
            .ok()
            .map(|login: Reauthentication| Login {
                user: caller.user.clone(),
                password: login.current_password,
                code: login.current_code,
            }),
    };

    let caller = match login {
        Some(login) => auth.log_in(login, &parts.headers, address).await,
        None => session.ok_or(Rejection::BadCredentials),
    };
    (Request::from_parts(parts, Full::new(body)), caller)
}
