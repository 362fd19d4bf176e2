//! Registers this machine on a page that the user opens in a browser. So people can log in here as they do
//! there, also with a provider and without a password. Source: Nextcloud, "Login flow v2".

use crate::ApiClient;
use crate::transfer::pause;
use http::header;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use serde::Deserialize;
use std::time::{Duration, Instant};

const BEGIN: &str = "/index.php/login/v2";
const POLL: &str = "/index.php/login/v2/poll";
/// Time between two questions for the result.
const PERIOD: Duration = Duration::from_secs(2);
/// Time limit for the user. The server forgets the log-in after this time.
const LIMIT: Duration = Duration::from_secs(20 * 60);

/// A log-in that has begun.
#[derive(Deserialize)]
struct LogInFlow {
    /// The address of the page.
    login: String,
    poll: Poll,
}

#[derive(Deserialize)]
struct Poll {
    /// The secret with which this machine asks for the result.
    token: String,
}

/// The credentials that this machine gets once the user has agreed.
#[derive(Deserialize)]
pub struct NewCredentials {
    /// The name of the user.
    #[serde(rename = "loginName")]
    pub user: String,
    /// The token of the device.
    #[serde(rename = "appPassword")]
    pub token: String,
}

/// Registers a device with the name `device`, or gives it a new token in place of the `present` one. `show`
/// gets the address of the page, and then this waits until the user has agreed there.
///
/// # Errors
/// `Unavailable` if the user does not agree in time; errors from reaching the server.
pub fn register_in_browser(
    connection: &ApiClient,
    device: &str,
    present: Option<&str>,
    show: impl FnOnce(&str),
) -> Result<NewCredentials> {
    let fields = [(header::CONTENT_TYPE, "application/x-www-form-urlencoded")];
    let asked = format!("device={}&replaces={}", encoded(device), encoded(present.unwrap_or_default()));
    let begun: LogInFlow = connection.post(BEGIN, &fields, asked.into_bytes())?;
    show(&begun.login);
    let deadline = Instant::now() + LIMIT;
    while Instant::now() < deadline {
        match connection.post(POLL, &fields, format!("token={}", encoded(&begun.poll.token)).into_bytes()) {
            // Until the user has agreed, the answer is not one of the API.
            Err(error) if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Invalid) => {
                pause(PERIOD)
            }
            result => return result,
        }
    }
    Err(Error::unavailable("no one has logged in on the page in time").advise("run the command again"))
}
