//! Remembers for some minutes that a user has sent the password to a server, so that several commands ask for
//! it once. The server decides what a session may do: see [`larder_team::Callers::check_presence`].
//!
//! | file | content |
//! |---|---|
//! | `~/.config/larder/servers/SCHEME-HOST_3APORT.session` | [`SavedSession`], readable by its owner only |

use super::credentials::RegisteredServer;
use larder_core::Result;
use larder_drive::Clock;
use larder_remote::save_json;
use larder_remote::{Credentials, Session};
use larder_rest::{LogIn, RestCall};
use larder_store::log::Disk;
use larder_team::PRESENCE;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

/// The time before the end of a session at which commands ask again: a command may make several calls.
const MARGIN: Duration = Duration::from_secs(60);

/// The last session that a command has begun.
#[derive(Serialize, Deserialize)]
struct SavedSession {
    user: String,
    cookie: String,
    csrf_token: String,
    /// When commands ask for the password again, in seconds since 1970.
    until_s: i64,
}

impl RegisteredServer {
    /// Makes a call of the REST API: as this device, or in a session of its user.
    pub fn call(&self, call: &RestCall, session: Option<&Session>) -> Result<Value> {
        let credentials = session.map_or(Credentials::Token(&self.token), Credentials::Session);
        let connection = self.connection_with(&credentials)?;
        let method = http::Method::from_bytes(call.method.as_bytes()).expect("commands name real methods");
        let body = call.body.as_ref().map_or_else(Vec::new, |body| body.to_string().into_bytes());
        connection.json(method, &call.path, body)
    }

    /// Returns the session that an earlier command has begun, unless it is too old or has ended.
    pub fn recent_session(&self) -> Option<Session> {
        let saved = self.saved_session()?;
        let is_recent = saved.user == self.user && Clock::system().now().secs() < saved.until_s;
        let session = is_recent.then(|| saved.session())?;
        self.call(&call("GET", "/api/me"), Some(&session)).is_ok().then_some(session)
    }

    /// Begins a session of this device's user, and keeps it for later commands.
    ///
    /// # Errors
    /// `Denied` for a wrong password, or without the code that it needs; errors from reaching the server, and
    /// of the disk.
    pub fn begin_session(&self, log_in: &LogIn) -> Result<Session> {
        self.end_session();
        let LogIn { user, password, code } = log_in;
        let connection = self.connection_with(&Credentials::Password(user, password))?;
        let body = json!({ "user": user, "password": password, "code": code }).to_string();
        let session = connection.log_in(body.into_bytes())?;
        let Session { cookie, csrf_token } = session.clone();
        let until_s = Clock::system().now().secs() + (PRESENCE - MARGIN).as_secs() as i64;
        let saved = SavedSession { user: user.clone(), cookie, csrf_token, until_s };
        let path = self.session_path()?;
        let folder = path.parent().expect("a joined path has a parent").to_owned();
        let name = path.file_name().and_then(|name| name.to_str()).expect("the name of the file is text");
        save_json(&Disk::new(folder, None), name, &saved)?;
        Ok(session)
    }

    /// Ends the session that was kept, here and at the server.
    pub fn end_session(&self) {
        let Some(saved) = self.saved_session() else { return };
        // Otherwise it ends by itself.
        let _ = self.call(&call("POST", "/api/auth/logout"), Some(&saved.session()));
        let _ = self.session_path().map(std::fs::remove_file);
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
        Session { cookie: self.cookie.clone(), csrf_token: self.csrf_token.clone() }
    }
}

fn call(method: &str, path: &str) -> RestCall {
    RestCall { method: method.to_owned(), path: path.to_owned(), body: None }
}
