//! Sends REST API requests for the commands that manage users and projects.
//!
//! Requests go either over HTTP to a server that this machine is logged in to, or to the local
//! drive. The same handlers serve both.

use crate::context::CliContext;
use crate::project_path::{ProjectPath, ProjectSource, unknown_project_error};
use crate::{progress, prompt, target};
use clap::Args;
use larder_client::Session;
use larder_client::is_private_url;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorCode, ErrorKind, Result, Stop};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::signals::{BlockingSignals, WakeReason};
use larder_device::credentials::RegisteredServer;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::RestCall;
use larder_rest_proto::{ListPage, Project};
use larder_system::paths::is_set_up;
use larder_system::public_url::{is_loopback_url, unqualified_name_warning};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::cell::{Cell, OnceCell};
use std::time::Duration;

/// Maximum number of entries per list request.
const PAGE_SIZE: usize = 1000;
/// How often to ask a remote server for the progress of a job.
const JOB_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The server that a command is about.
#[derive(Args, Clone, Debug, Default)]
pub struct ServerOption {
    /// Server to use, which this machine must be logged in to [default: the local drive, or else
    /// the server of the last login]
    #[arg(long, global = true, value_name = "URL")]
    pub(super) server: Option<String>,
    /// Authenticator or recovery code, if the server asks for your password and your account uses
    /// two-factor authentication
    #[arg(long, global = true, value_name = "CODE")]
    pub(super) code: Option<String>,
}

/// The server whose users and projects a command manages.
pub struct ApiServer {
    location: ServerLocation,
    /// The user on whose behalf local requests are made, or `None` for the owner of the server.
    user: Option<String>,
    /// The user's password, if it was read before a request needed it.
    password: OnceCell<String>,
    /// The user's two-factor code. Servers accept each code only once.
    code: Cell<Option<String>>,
    /// The user's session, created when a request first needs one.
    session: OnceCell<Session>,
    /// Whether every request uses the session.
    always_use_session: bool,
}

/// The running server of the local drive.
pub struct RunningServer {
    /// The URL to show to users.
    pub url: String,
    /// The URL to connect to from this machine.
    pub local_url: String,
    /// The server's public URL, if the operator has configured one.
    pub public_url: Option<String>,
    /// The fingerprint of its certificate, if it uses TLS.
    pub fingerprint: Option<String>,
}

/// A REST API object as returned by a server.
#[derive(Serialize)]
#[serde(transparent)]
pub struct ApiObject<T> {
    /// The parsed object.
    #[serde(skip)]
    pub entry: T,
    /// The raw fields, which `--json` prints. A newer server may send extra fields, and commands
    /// add their own.
    pub fields: Map<String, Value>,
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for ApiObject<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields: Map<String, Value> = Map::deserialize(deserializer)?;
        Ok(Self {
            entry: T::deserialize(&fields).map_err(D::Error::custom)?,
            fields,
        })
    }
}

impl<T> ApiObject<T> {
    /// Returns a string field that the command added.
    pub fn added_field(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.as_str()
    }
}

/// Where a command sends its requests.
enum ServerLocation {
    /// The drive in a data directory.
    Local(Box<StoreSettings>),
    /// A local drive, for requests about the history of the given path. These requests do not need
    /// user accounts, so the drive may be a mirror.
    History(Box<StoreSettings>, Vec<u8>),
    /// A remote server, reached over HTTP.
    Remote(Box<RegisteredServer>),
}

/// Returns a warning if people on other machines may be unable to open `link`.
pub(super) fn link_warning(link: &str) -> Option<&'static str> {
    let note =
        "this link only works on this machine; to share it, run `larder up --listen 0.0.0.0`";
    if is_loopback_url(link) {
        return Some(note);
    }
    if let Some(note) = unqualified_name_warning(link) {
        return Some(note);
    }
    is_private_url(link).then_some("this link only works on this network")
}

impl CliContext {
    /// Prints a REST API object, either as JSON or formatted by `format`.
    pub fn show_entry<T>(&self, response: &Value, format: impl FnOnce(T) -> String) -> Result<()>
    where
        T: DeserializeOwned,
    {
        self.show(response, |object: ApiObject<T>| format(object.entry))
    }

    /// Prints a list of REST API objects, either as JSON or formatted by `format`.
    pub fn show_entries<T>(&self, response: &Value, format: fn(&[T]) -> String) -> Result<()>
    where
        T: DeserializeOwned,
    {
        self.show(response, |objects: Vec<ApiObject<T>>| {
            format(&Vec::from_iter(
                objects.into_iter().map(|object| object.entry),
            ))
        })
    }
}

impl ServerOption {
    /// Falls back to the server at `url` if the user did not specify one.
    pub fn or(self, url: Option<&str>) -> Self {
        Self {
            server: self.server.or_else(|| url.map(str::to_owned)),
            ..self
        }
    }

    /// Sets the two-factor code to send with the password.
    pub fn with_code(self, code: Option<String>) -> Self {
        Self { code, ..self }
    }

    /// Finds the server, preferring the local drive unless the user specified a server.
    ///
    /// # Errors
    /// Errors from [`target::last_server`] and [`CliContext::store`].
    pub fn find(&self, context: &CliContext) -> Result<ApiServer> {
        let drive = if self.server.is_none() {
            local_drive(context)?
        } else {
            None
        };
        Ok(match drive {
            Some(store) => {
                warn_if_ambiguous(context, &store);
                self.api_server(ServerLocation::Local(Box::new(store)))
            }
            None => {
                let server = target::last_server(self.server.as_deref(), context.options.json)?;
                self.api_server(ServerLocation::Remote(Box::new(server)))
            }
        })
    }

    /// Finds the server for `path`. A path inside a mount defaults to that mount's server.
    ///
    /// # Errors
    /// Same as [`ServerOption::find`].
    pub fn find_for(&self, context: &CliContext, path: &ProjectPath) -> Result<ApiServer> {
        match &path.source {
            Some(ProjectSource::Server(url)) => self.clone().or(Some(url)).find(context),
            Some(ProjectSource::Drive(data)) if self.server.is_none() => {
                let store = context.store_in(Some(data.clone()))?;
                Ok(self.api_server(ServerLocation::Local(Box::new(store))))
            }
            _ => self.find(context),
        }
    }

    fn api_server(&self, location: ServerLocation) -> ApiServer {
        ApiServer {
            location,
            user: None,
            password: OnceCell::new(),
            code: Cell::new(self.code.clone()),
            session: OnceCell::new(),
            always_use_session: false,
        }
    }
}

/// Tells the user which drive is being used when the choice is ambiguous: the local drive is not
/// being served, and this machine is also logged in to a server.
fn warn_if_ambiguous(context: &CliContext, store: &StoreSettings) {
    if context.options.data.is_some() || context.options.json {
        return;
    }
    if let Some(last) = RegisteredServer::registered_urls().first()
        && client::is_running(store).is_ok_and(|is_served| !is_served)
    {
        let data = store.data.display();
        eprintln!(
            "larder: using the drive in {data}, which has no running server; to use your last \
             login instead, pass `--server {last}`"
        );
    }
}

/// Returns the local drive, or `None` if this machine only has a login to a server.
pub fn local_drive(context: &CliContext) -> Result<Option<StoreSettings>> {
    let store = context.store()?;
    let is_local = context.options.data.is_some() || is_set_up(&store.data);
    // With neither a drive nor a login, pick the drive, because its error explains how to create
    // one.
    if is_local || RegisteredServer::registered_urls().is_empty() {
        Ok(Some(store))
    } else {
        Ok(None)
    }
}

impl ApiServer {
    /// Wraps the drive in `store` as a server that handles requests about the history of `path`.
    pub fn for_history(store: StoreSettings, path: Vec<u8>) -> Self {
        ServerOption::default().api_server(ServerLocation::History(Box::new(store), path))
    }

    /// Returns a server for the same local drive that also handles the requests that need user
    /// accounts.
    pub fn with_accounts(self) -> Self {
        match self.location {
            ServerLocation::History(store, _) => Self {
                location: ServerLocation::Local(store),
                ..self
            },
            _ => self,
        }
    }

    /// Returns the local drive, or `None` for a remote server.
    pub fn store(&self) -> Option<&StoreSettings> {
        match &self.location {
            ServerLocation::Local(store) | ServerLocation::History(store, _) => Some(store),
            ServerLocation::Remote(_) => None,
        }
    }

    /// Makes requests on behalf of `user`. Over HTTP, this must be the logged-in user.
    ///
    /// # Errors
    /// `Invalid` for any other user.
    pub fn on_behalf_of(self, user: Option<String>) -> Result<Self> {
        let Some(user) = user else { return Ok(self) };
        if let ServerLocation::Remote(server) = &self.location
            && server.user != user
        {
            let RegisteredServer {
                url,
                user: logged_in_user,
                ..
            } = &**server;
            return Err(Error::invalid(format!(
                "{url}: this machine is logged in as {logged_in_user}, not as {user}"
            )));
        }
        Ok(Self {
            user: Some(user),
            ..self
        })
    }

    /// Authenticates every request with the user's password, because an admin's devices do not have
    /// admin rights.
    pub fn with_password(self) -> Self {
        Self {
            always_use_session: true,
            ..self
        }
    }

    /// Returns the running server of the local drive, if any.
    pub fn running(&self) -> Option<RunningServer> {
        let ServerLocation::Local(store) = &self.location else {
            return None;
        };
        let status = client::status(store).ok()??;
        let url = status.app_url()?.to_owned();
        Some(RunningServer {
            local_url: status.local_url.unwrap_or_else(|| url.clone()),
            url,
            public_url: status.public_url,
            fingerprint: status.fingerprint,
        })
    }

    /// Returns the URL that links for other people start with, or `None` if the local drive has no
    /// running server. This is a loopback URL only if the server has no other.
    pub fn url_for_others(&self) -> Option<String> {
        let Some(login) = self.login() else {
            return self
                .running()
                .map(|running| running.public_url.unwrap_or(running.url));
        };
        if let Some(tunnel) = login.saved_drive().tunnel {
            return Some(tunnel);
        }
        if is_loopback_url(login.address())
            && let Ok(server) = self.request("GET", "/api/server", None)
            && let Some(url) = server["public_url"]
                .as_str()
                .or(server["network_url"].as_str())
        {
            return Some(url.to_owned());
        }
        Some(login.address().to_owned())
    }

    /// Makes a relative `link` in `created` absolute by prepending the server's URL.
    ///
    /// A server without a public URL returns relative links, because it does not know how others
    /// reach it. Returns a warning if people on other machines may be unable to open the link,
    /// and then sets `link_reach` to `machine` or `network` for programs.
    pub fn make_link_absolute(&self, created: &mut Value) -> Option<&'static str> {
        let mut link = created["link"].as_str()?.to_owned();
        if link.starts_with('/') {
            link = self.url_for_others()? + &link;
        }

        if is_loopback_url(&link) {
            created["link_reach"] = json!("machine");
        } else if is_private_url(&link) {
            created["link_reach"] = json!("network");
        }

        let note = link_warning(&link);
        created["link"] = Value::String(link);
        note
    }

    /// Returns this machine's login to the server, or `None` for the local drive.
    pub fn login(&self) -> Option<&RegisteredServer> {
        match &self.location {
            ServerLocation::Local(_) | ServerLocation::History(..) => None,
            ServerLocation::Remote(server) => Some(server),
        }
    }

    /// Reads a new password for another user from standard input. Over HTTP, the caller's own
    /// password is read first.
    ///
    /// # Errors
    /// Errors from [`prompt::password_from_stdin`] and [`prompt::password_change`].
    pub fn new_password(&self) -> Result<String> {
        if matches!(self.location, ServerLocation::Local(_)) {
            return prompt::password_from_stdin();
        }
        let (own_password, new) = prompt::password_change()?;
        // Remember the password so that later requests do not prompt again.
        let _ = self.password.set(own_password);
        Ok(new)
    }

    /// Sends a request and returns the JSON response, or `null` if the response has no body.
    ///
    /// # Errors
    /// `Denied` for a wrong password; `Unavailable` if the server is unreachable; errors returned
    /// by the server.
    pub fn request(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let call = RestCall {
            method: method.to_owned(),
            path: path.to_owned(),
            body,
        };
        let server = match &self.location {
            ServerLocation::Local(store) => {
                let user = self.user.clone();
                return progress::send_request(store, ControlRequest::Rest { call, user });
            }
            ServerLocation::History(store, path) => {
                return client::request_history(store, path, call);
            }
            ServerLocation::Remote(server) => server,
        };

        let (method, body) = method_and_body(&call);
        if !self.always_use_session && !call.needs_password() {
            return server.call(method, &call.path, body, None);
        }
        let session = match self.session.get() {
            Some(session) => session,
            None => {
                let session = self.log_in(server)?;
                self.session.get_or_init(|| session)
            }
        };
        server.call(method, &call.path, body, Some(session))
    }

    /// Like [`ApiServer::request`], for a slow request that needs no password. Passes its phases to
    /// `report`.
    ///
    /// With `interrupted`, Ctrl-C cancels the request on a remote server and sets that flag. From
    /// then on, Ctrl-C no longer ends this process, so only such requests may follow.
    ///
    /// # Errors
    /// Same as [`ApiServer::request`].
    pub fn request_with_progress(
        &self,
        call: RestCall,
        interrupted: Option<&Stop>,
        report: &dyn Fn(TaskProgress),
    ) -> Result<Value> {
        let server = match &self.location {
            ServerLocation::Local(store) => {
                let user = self.user.clone();
                return client::execute(store, ControlRequest::Rest { call, user }, report);
            }
            ServerLocation::History(store, path) => {
                return client::request_history(store, path, call);
            }
            ServerLocation::Remote(server) => server,
        };

        let (method, body) = method_and_body(&call);
        let client = server.connection()?;
        let Some(interrupted) = interrupted else {
            return client.json_as_job(method, &call.path, body, &mut |progress| {
                report(progress);
                Stop::new().pause(JOB_POLL_INTERVAL)
            });
        };

        let mut signals = BlockingSignals::listen()?;
        let mut wait_for_signal = |limit| {
            if signals.wait(limit) != WakeReason::Timeout {
                interrupted.set();
            }
        };
        let response = client.json_as_job(method, &call.path, body, &mut |progress| {
            report(progress);
            wait_for_signal(JOB_POLL_INTERVAL);
            !interrupted.is_set()
        });
        // A quick request is answered without any poll.
        wait_for_signal(Duration::from_millis(1));
        response
    }

    /// Reuses the session of a recent command, or logs in with the password.
    fn log_in(&self, server: &RegisteredServer) -> Result<Session> {
        let password = match self.password.get() {
            Some(password) => password.clone(),
            None => match server.recent_session() {
                Some(session) => return Ok(session),
                None => prompt::password(&server.user)
                    .map_err(|error| error.with_code(ErrorCode::RecentLoginRequired))?,
            },
        };
        server.start_session(&password, self.code.take().as_deref())
    }

    /// Returns all entries of a list. `path` may have a query.
    ///
    /// # Errors
    /// Errors from [`ApiServer::request`].
    pub fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        self.list_up_to(path, usize::MAX)
    }

    /// Returns the first `max` entries of a list.
    ///
    /// # Errors
    /// Errors from [`ApiServer::request`].
    pub fn list_up_to<T: DeserializeOwned>(&self, path: &str, max: usize) -> Result<Vec<T>> {
        Ok(self.page(path, None, max)?.items)
    }

    /// Returns up to `max` entries following the cursor `after`, and the cursor for the remaining
    /// entries.
    pub fn page<T: DeserializeOwned>(
        &self,
        path: &str,
        after: Option<String>,
        max: usize,
    ) -> Result<ListPage<T>> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut combined = ListPage {
            items: Vec::new(),
            next_cursor: after,
        };

        loop {
            let limit = PAGE_SIZE.min(max - combined.items.len());
            let mut url = format!("{path}{separator}limit={limit}");
            if let Some(cursor) = &combined.next_cursor {
                url += &format!("&cursor={}", encoded(cursor));
            }
            let page = self.request("GET", &url, None)?;
            let ListPage::<T> { items, next_cursor } = client::decode(&page)?;

            combined.items.extend(items.into_iter().take(limit));
            combined.next_cursor = next_cursor;
            if combined.next_cursor.is_none() || combined.items.len() == max {
                return Ok(combined);
            }
        }
    }

    /// Returns the id of the only project, not counting private ones.
    ///
    /// # Errors
    /// `Invalid` if there are several or none; errors from [`ApiServer::list`].
    pub fn only_project(&self) -> Result<String> {
        let projects = self.list::<Project>("/api/projects")?;
        let shared: Vec<_> = projects.iter().filter(|project| !project.private).collect();
        if let [only] = shared[..] {
            return Ok(only.id.clone());
        }

        let names: Vec<&str> = projects
            .iter()
            .map(|project| project.name.as_str())
            .collect();
        Err(Error::invalid("no project given")
            .with_hint(format!("choose one of {}", names.join(", "))))
    }

    /// Returns the API path of a project.
    ///
    /// # Errors
    /// Same as [`ApiServer::resolve_project`].
    pub fn project_api_path(&self, project: &str) -> Result<String> {
        Ok(format!(
            "/api/projects/{}",
            encoded(&self.resolve_project(project)?)
        ))
    }

    /// Resolves `project` to a name or ID that the server recognizes. An admin can also refer to
    /// other users' projects by name.
    ///
    /// # Errors
    /// `Invalid` if the name is empty or ambiguous; errors from [`ApiServer::request`].
    pub fn resolve_project(&self, project: &str) -> Result<String> {
        if project.is_empty() {
            let message = "expected a project, or a path that starts with one, such as photos/2026";
            return Err(
                Error::invalid(message).with_hint("list projects with `larder project list`")
            );
        }

        match self.request("GET", &format!("/api/projects/{}", encoded(project)), None) {
            Ok(_) => return Ok(project.to_owned()),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        // The name may belong to another user's project, or to a deleted project.
        let mut matches: Vec<Project> = self.list("/api/projects")?;
        matches.extend(self.list::<Project>("/api/projects?deleted=true")?);
        matches.retain(|other| other.name == project);
        match &matches[..] {
            [] => Err(unknown_project_error(project)),
            [only] => Ok(only.id.clone()),
            several => {
                let message = format!("{} projects are named {project}", several.len());
                Err(Error::invalid(message).with_hint("use the ID shown by `larder project list`"))
            }
        }
    }
}

/// Parses an API object the same way commands do.
fn method_and_body(call: &RestCall) -> (http::Method, Vec<u8>) {
    let method =
        http::Method::from_bytes(call.method.as_bytes()).expect("commands use valid HTTP methods");
    let body = match &call.body {
        Some(body) => body.to_string().into_bytes(),
        None => Vec::new(),
    };
    (method, body)
}

/// Returns an object with the given fields, and with default values for all others.
#[cfg(test)]
pub fn object<T: Default + Serialize + DeserializeOwned>(fields: Value) -> ApiObject<T> {
    let fields = Map::deserialize(fields).expect("the fields are an object");
    let mut filled = Map::deserialize(json!(T::default())).expect("the type is an object");
    filled.extend(fields.clone());
    let entry = T::deserialize(filled).expect("the fields are valid");
    ApiObject { entry, fields }
}

/// Like [`object`], without the raw fields.
#[cfg(test)]
pub fn entry<T: Default + Serialize + DeserializeOwned>(fields: Value) -> T {
    object(fields).entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_about_links_that_others_may_not_reach() {
        for (link, start) in [
            (
                "http://[::1]:4918/s/SECRET",
                Some("this link only works on this machine"),
            ),
            (
                "https://box:4918/s/SECRET",
                Some("phones and other networks may not know"),
            ),
            (
                "https://192.168.1.20:4918/s/SECRET",
                Some("this link only works on this network"),
            ),
            (
                "https://100.64.0.1/s/SECRET",
                Some("this link only works on this network"),
            ),
            (
                "https://nas.local/s/SECRET",
                Some("this link only works on this network"),
            ),
            ("https://drive.example/s/SECRET", None),
        ] {
            let note = link_warning(link);
            assert_eq!(note.is_some(), start.is_some(), "{link}");
            assert!(
                note.unwrap_or_default()
                    .starts_with(start.unwrap_or_default()),
                "{link}"
            );
        }
    }
}
