//! Connections of commands that move the content of files: as a device, or with an app password that exists
//! only meanwhile.

use super::expiry;
use super::team_server::{RunningServer, TeamServer};
use crate::cli::progress;
use crate::clock::tick;
use crate::control::client::decoded;
use crate::random::jitter;
use crate::remote::certificates::trusted;
use crate::remote::credentials::RegisteredServer;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_messages::{CreatedAppPassword, NewAppPassword};
use larder_remote::transfer::TransferParts;
use larder_remote::{ApiClient, Credentials};
use larder_team::Scopes;
use serde_json::json;

/// The lifetime of the app password, in case the command is killed and cannot remove it.
const PASSWORD_LIFE: &str = "1d";

/// Opens connections for the content of a project.
pub(super) enum ProjectAccess<'a> {
    /// As a device of a server.
    Device(&'a RegisteredServer),
    /// With an app password for the server on this machine.
    Password(AppPassword<'a>),
}

impl<'a> ProjectAccess<'a> {
    /// Finds a way to `project`. `scopes` says what a new app password may do.
    ///
    /// # Errors
    /// `Unavailable` if no server runs for the drive on this machine; `NotFound` if there is no such project,
    /// or if the user `admin` is not a member of it.
    pub(super) fn find(server: &'a TeamServer, project: &str, scopes: Scopes) -> Result<Self> {
        server.known_project(project)?;
        match server.login() {
            Some(login) => Ok(Self::Device(login)),
            None => AppPassword::make(server, project, scopes).map(Self::Password),
        }
    }

    /// Opens a connection, which must end before this value.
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

/// Returns the server of the drive on this machine.
///
/// # Errors
/// `Unavailable` if none runs.
pub(super) fn running(server: &TeamServer) -> Result<RunningServer> {
    server.running().ok_or_else(|| {
        Error::unavailable("no server is running for the drive on this machine")
            .advise("start one with `larder up --no-mount`, or choose another with --server")
    })
}

/// Runs a transfer, and shows its progress.
pub(super) fn with_progress<T>(transfer: impl FnOnce(TransferParts<'_>) -> T) -> T {
    progress::show_during(|report| transfer(TransferParts { report, tick, jitter }))
}

/// An app password for the server on this machine, which is removed with this value.
pub(super) struct AppPassword<'a> {
    server: &'a TeamServer,
    running: RunningServer,
    id: String,
    token: String,
}

impl<'a> AppPassword<'a> {
    /// Makes one that opens only `project`.
    fn make(server: &'a TeamServer, project: &str, scopes: Scopes) -> Result<Self> {
        let running = running(server)?;
        let new = NewAppPassword {
            name: "larder command".to_owned(),
            scopes,
            project: Some(project.to_owned()),
            expires: expiry(Some(PASSWORD_LIFE))?,
        };
        let created = server.ask("POST", "/api/tokens", Some(json!(new)))?;
        let CreatedAppPassword { entry, token } = decoded(&created)?;
        Ok(Self { server, running, id: entry.id, token })
    }

    fn connection(&self) -> Result<ApiClient> {
        let RunningServer { url, fingerprint, .. } = &self.running;
        ApiClient::new(url, &Credentials::Token(&self.token), trusted(fingerprint.as_deref())?)
    }
}

impl Drop for AppPassword<'_> {
    fn drop(&mut self) {
        // Otherwise it ends by itself.
        let _ = self.server.ask("DELETE", &format!("/api/tokens/{}", encoded(&self.id)), None);
    }
}
