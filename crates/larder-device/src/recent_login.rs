//! Caches a password login for a few minutes, so that a series of commands only prompts once. The
//! server decides what a session may do.
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/servers/SCHEME-HOST_3APORT.session` | [`SavedSession`], readable only by its owner |

use crate::credentials::RegisteredServer;
use http::Method;
use larder_client::save_json;
use larder_client::{Credentials, Session};
use larder_core::Result;
use larder_drive::Clock;
use larder_rest_proto::RECENT_LOGIN_WINDOW;
use larder_store::log::Disk;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// Commands prompt for the password again this long before the server stops treating the login as
/// recent, because one command may make several calls.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);

/// The most recent session started by a command.
#[derive(Serialize, Deserialize)]
struct SavedSession {
    user: String,
    cookie: String,
    csrf_token: String,
    /// When commands start prompting for the password again, in Unix seconds.
    until_s: i64,
}

impl RegisteredServer {
    /// Calls the REST API, authenticating with `session` if given and as this device otherwise.
    pub fn call(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        session: Option<&Session>,
    ) -> Result<Value> {
        let credentials = session.map_or(Credentials::Token(&self.token), Credentials::Session);
        let connection = self.connection_with(&credentials)?;
        connection.json(method, path, body)
    }

    /// Returns the session saved by an earlier command, unless it is too old or no longer valid.
    pub fn recent_session(&self) -> Option<Session> {
        let saved = self.saved_session()?;
        let is_recent = saved.user == self.user && Clock::system().now().secs() < saved.until_s;
        if !is_recent {
            return None;
        }

        let session = saved.session();
        let is_valid = self
            .call(Method::GET, "/api/me", Vec::new(), Some(&session))
            .is_ok();
        is_valid.then_some(session)
    }

    /// Starts a session for this device's user, and saves it for later commands.
    ///
    /// # Errors
    /// `Denied` if the password is wrong or a required two-factor code is missing. Also network and
    /// I/O errors.
    pub fn start_session(&self, password: &str, code: Option<&str>) -> Result<Session> {
        self.end_session();

        let user = &self.user;
        let connection = self.connection_with(&Credentials::Password(user, password))?;
        let body = json!({ "user": user, "password": password, "code": code }).to_string();
        // A device that was revoked cannot ask for its ID, but the password still works.
        let device = self.id_on_server().unwrap_or_default();
        let session = connection.login(body.into_bytes(), &device)?;

        let Session { cookie, csrf_token } = session.clone();
        let until_s =
            Clock::system().now().secs() + (RECENT_LOGIN_WINDOW - EXPIRY_MARGIN).as_secs() as i64;
        let saved = SavedSession {
            user: user.clone(),
            cookie,
            csrf_token,
            until_s,
        };

        let path = self.session_path()?;
        let folder = path
            .parent()
            .expect("a joined path has a parent")
            .to_owned();
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .expect("the file name is UTF-8");
        save_json(&Disk::new(folder, None), name, &saved)?;
        Ok(session)
    }

    /// Logs out of the saved session on the server, and deletes it locally.
    pub fn end_session(&self) {
        let Some(saved) = self.saved_session() else {
            return;
        };
        // If this fails, the session expires on its own.
        let _ = self.call(
            Method::POST,
            "/api/auth/logout",
            Vec::new(),
            Some(&saved.session()),
        );
        if let Ok(path) = self.session_path() {
            let _ = std::fs::remove_file(path);
        }
    }

    fn saved_session(&self) -> Option<SavedSession> {
        serde_json::from_slice(&std::fs::read(self.session_path().ok()?).ok()?).ok()
    }

    fn session_path(&self) -> Result<PathBuf> {
        Ok(Self::path(&self.url)?.with_extension("session"))
    }
}

impl SavedSession {
    fn session(&self) -> Session {
        Session {
            cookie: self.cookie.clone(),
            csrf_token: self.csrf_token.clone(),
        }
    }
}
