//! Registers this machine through a page that the user opens in a browser. This supports every
//! login method of the web UI, including OpenID providers and passwordless logins. Follows
//! Nextcloud's "Login flow v2".

use crate::ApiClient;
use crate::transfer::pause;
use http::header;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use serde::Deserialize;
use std::time::{Duration, Instant};

const BEGIN_PATH: &str = "/index.php/login/v2";
const POLL_PATH: &str = "/index.php/login/v2/poll";
/// The interval between polls for the result.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long the user has to log in. The server discards the login flow after this time.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20 * 60);

/// A login flow in progress.
#[derive(Deserialize)]
struct LoginFlow {
    /// The URL of the login page.
    login: String,
    poll: Poll,
}

#[derive(Deserialize)]
struct Poll {
    /// The secret with which this machine polls for the result.
    token: String,
}

/// The credentials that this machine receives once the user has approved it.
#[derive(Deserialize)]
pub struct NewCredentials {
    /// The name of the user.
    #[serde(rename = "loginName")]
    pub user: String,
    /// The token of the device.
    #[serde(rename = "appPassword")]
    pub token: String,
}

/// Registers a device named `device`. If `current_token` is given, that token is replaced with a
/// new one instead. Calls `show_url` with the URL of the login page, then waits for the user to
/// approve the device there.
///
/// # Errors
/// `Unavailable` if the user does not approve in time; connection errors.
pub fn register_in_browser(
    connection: &ApiClient,
    device: &str,
    current_token: Option<&str>,
    show_url: impl FnOnce(&str),
) -> Result<NewCredentials> {
    let headers = [(header::CONTENT_TYPE, "application/x-www-form-urlencoded")];
    let form = format!(
        "device={}&replaces={}",
        encoded(device),
        encoded(current_token.unwrap_or_default())
    );
    let flow: LoginFlow = connection.post(BEGIN_PATH, &headers, form.into_bytes())?;
    show_url(&flow.login);

    let deadline = Instant::now() + LOGIN_TIMEOUT;
    while Instant::now() < deadline {
        let form = format!("token={}", encoded(&flow.poll.token));
        match connection.post(POLL_PATH, &headers, form.into_bytes()) {
            // Until the user approves, the response is not a regular API response, which shows up
            // as one of these errors.
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Invalid) => {
                pause(POLL_INTERVAL)
            }
            result => return result,
        }
    }

    Err(
        Error::unavailable("timed out waiting for the browser login")
            .with_hint("run the command again"),
    )
}
