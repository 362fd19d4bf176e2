//! Connections for commands that transfer file content. They authenticate as a device, or with a
//! temporary app password.

use super::api_server::{ApiServer, RunningServer};
use super::parse_expiry;
use larder_client::{ApiClient, Credentials};
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_daemon::control::client::decode;
use larder_device::certificates::parse_trust_anchors;
use larder_device::credentials::RegisteredServer;
use larder_rest_proto::{CreatedAppPassword, NewAppPassword};
use larder_services::{NewToken, Scopes};
use serde_json::json;

/// Lifetime of the app password, in case the command is killed before it can revoke the password.
const PASSWORD_LIFETIME: &str = "1d";

/// The credentials with which a command opens connections to transfer a project's content.
pub(super) enum ProjectAccess<'a> {
    /// This machine's device login to a server.
    Device(&'a RegisteredServer),
    /// A temporary app password for the server on this machine.
    Password(AppPassword<'a>),
}

impl<'a> ProjectAccess<'a> {
    /// Gets access to `project`. If an app password has to be created, it is limited to `scopes`.
    ///
    /// # Errors
    /// `Unavailable` if no server is running for the local drive; `NotFound` if the project does
    /// not exist or the user `admin` is not a member.
    pub(super) fn acquire(server: &'a ApiServer, project: &str, scopes: Scopes) -> Result<Self> {
        // Fail early if the project does not exist.
        server.resolve_project(project)?;
        match server.login() {
            Some(login) => Ok(Self::Device(login)),
            None => AppPassword::create(server, project, scopes).map(Self::Password),
        }
    }

    /// Returns the ID of the login, or else the URL of the local server.
    pub(super) fn id(&self) -> &str {
        match self {
            Self::Device(login) => login.id(),
            Self::Password(password) => &password.running.local_url,
        }
    }

    /// Opens a connection, which must not outlive `self`.
    ///
    /// # Errors
    /// `Invalid` for bad certificates; errors from starting a thread.
    pub(super) fn connection(&self) -> Result<ApiClient> {
        match self {
            Self::Device(login) => login.connection(),
            Self::Password(password) => password.connection(),
        }
    }
}

/// Returns the running server of the local drive.
///
/// # Errors
/// `Unavailable` if no server is running.
pub(super) fn running(server: &ApiServer) -> Result<RunningServer> {
    server.running().ok_or_else(|| {
        Error::unavailable("no server is running for the drive on this machine")
            .with_hint("start one with `larder up --no-mount`, or choose another with --server")
    })
}

/// A temporary app password for the local server, revoked on drop.
pub(super) struct AppPassword<'a> {
    server: &'a ApiServer,
    running: RunningServer,
    id: String,
    token: String,
}

impl<'a> AppPassword<'a> {
    /// Creates an app password that is restricted to `project`.
    fn create(server: &'a ApiServer, project: &str, scopes: Scopes) -> Result<Self> {
        let running = running(server)?;
        let request = NewAppPassword {
            name: NewToken::COMMAND_NAME.to_owned(),
            scopes,
            project: Some(project.to_owned()),
            expires: parse_expiry(Some(PASSWORD_LIFETIME))?,
        };
        let created = server.request("POST", "/api/tokens", Some(json!(request)))?;
        let CreatedAppPassword { entry, token } = decode(&created)?;
        Ok(Self {
            server,
            running,
            id: entry.id,
            token,
        })
    }

    fn connection(&self) -> Result<ApiClient> {
        let RunningServer {
            local_url: url,
            fingerprint,
            ..
        } = &self.running;
        ApiClient::new(
            url,
            &Credentials::Token(&self.token),
            parse_trust_anchors(fingerprint.as_deref())?,
        )
    }
}

impl Drop for AppPassword<'_> {
    fn drop(&mut self) {
        // If this fails, the password still expires.
        let _ = self.server.request(
            "DELETE",
            &format!("/api/tokens/{}", encoded(&self.id)),
            None,
        );
    }
}
