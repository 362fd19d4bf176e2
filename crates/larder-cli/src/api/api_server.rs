//! Sends the calls of commands about people and projects: over HTTP to a server at which this machine is
//! logged in, or to the drive on this machine. The same handlers answer both.

use crate::cli::context::CliContext;
use crate::cli::project_path::{ProjectPath, ProjectSource};
use crate::cli::{progress, prompt, target};
use crate::config::StoreSettings;
use crate::config::data_directory::holds_drive;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::control::status::StatusAnswer;
use crate::remote::credentials::RegisteredServer;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use larder_http::proxy::public_url::{is_this_machine, note_on_name};
use larder_messages::{ListPage, Project};
use larder_remote::Session;
use larder_rest::{LogIn, RestCall};
use larder_team::ADMIN;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use std::cell::{Cell, OnceCell};

/// Entries that one call lists.
const PAGE: usize = 1000;

/// The server that a command is about.
#[derive(Args, Clone, Debug, Default)]
pub struct ServerOption {
    /// Use this server, at which this machine is logged in [default: the drive on this machine, else the
    /// server of the last log-in]
    #[arg(long, global = true, value_name = "URL")]
    server: Option<String>,
    /// Code of your authenticator app, or a recovery code, if you need one where the server asks for your
    /// password
    #[arg(long, global = true, value_name = "CODE")]
    code: Option<String>,
}

/// A server whose people and projects a command manages.
pub struct TeamServer {
    location: ServerLocation,
    /// The user on whose behalf calls on this machine are made.
    user: String,
    /// The password of the user, if it was read before a call needed it.
    password: OnceCell<String>,
    /// The code that the user needs beside it. Servers accept each one once.
    code: Cell<Option<String>>,
    /// The session of the user, once a call needed one.
    session: OnceCell<Session>,
    /// Each call needs it.
    always_with_password: bool,
}

/// The server that runs for the drive on this machine.
pub struct RunningServer {
    pub url: String,
    /// The URL under which others reach it, if its operator has said that.
    pub public_url: Option<String>,
    /// The fingerprint of its certificate, if it uses TLS.
    pub fingerprint: Option<String>,
}

/// An object of the REST API, as a server has described it. Fields that an earlier server lacks have their
/// defaults.
#[derive(Serialize)]
#[serde(transparent)]
pub struct Described<T> {
    /// What this program acts on.
    #[serde(skip)]
    pub entry: T,
    /// All fields, which `--json` prints. A later release may have more of them, and commands add some.
    pub fields: Map<String, Value>,
}

impl<'de, T: Default + Serialize + DeserializeOwned> Deserialize<'de> for Described<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let fields: Map<String, Value> = Map::deserialize(from)?;
        let mut filled = Map::deserialize(json!(T::default())).map_err(D::Error::custom)?;
        filled.extend(fields.clone());
        Ok(Self { entry: T::deserialize(&filled).map_err(D::Error::custom)?, fields })
    }
}

impl<T> Described<T> {
    /// Returns a text that the command has added.
    pub fn added(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.as_str()
    }
}

/// Where the server of a command is.
enum ServerLocation {
    /// The drive in a data directory.
    Here(Box<StoreSettings>),
    /// The same without its accounts, for calls about the history of a path in it. It may be a mirror.
    History(Box<StoreSettings>, Vec<u8>),
    /// A server, by HTTP.
    There(Box<RegisteredServer>),
}

/// Returns a note about a `link` that people elsewhere may not be able to open.
pub(super) fn note_on(link: &str) -> Option<&'static str> {
    let note = "the link opens on this machine only: for others, start `larder up --listen 0.0.0.0`";
    let address: http::Uri = link.parse().ok()?;
    if is_this_machine(address.host()?) { Some(note) } else { note_on_name(link) }
}

impl CliContext {
    /// Prints an object of the REST API: as JSON, or as the text that `text` makes of it.
    pub fn show_entry<T>(&self, answer: &Value, text: impl FnOnce(T) -> String) -> Result<()>
    where
        T: Default + Serialize + DeserializeOwned,
    {
        self.show(answer, |one: Described<T>| text(one.entry))
    }

    /// Does the same for a list.
    pub fn show_entries<T>(&self, answer: &Value, text: fn(&[T]) -> String) -> Result<()>
    where
        T: Default + Serialize + DeserializeOwned,
    {
        self.show(answer, |all: Vec<Described<T>>| {
            text(&Vec::from_iter(all.into_iter().map(|one| one.entry)))
        })
    }
}

impl ServerOption {
    /// Names the server at `url`, unless the user has named one.
    pub fn or(self, url: Option<&str>) -> Self {
        Self { server: self.server.or_else(|| url.map(str::to_owned)), ..self }
    }

    /// Sets the code that a user needs beside the password.
    pub fn with_code(self, code: Option<String>) -> Self {
        Self { code, ..self }
    }

    /// Finds the server. The drive on this machine comes first, unless the user has named a server.
    ///
    /// # Errors
    /// Errors from [`target::last_server`] and [`CliContext::store`].
    pub fn find(&self, context: &CliContext) -> Result<TeamServer> {
        let drive = if self.server.is_none() { own_drive(context)? } else { None };
        Ok(match drive {
            Some(store) => {
                note_unused(context, &store);
                self.at(ServerLocation::Here(Box::new(store)))
            }
            None => {
                let server = target::last_server(self.server.as_deref(), context.common.json)?;
                self.at(ServerLocation::There(Box::new(server)))
            }
        })
    }

    /// Finds the server of a path. A mount knows its own.
    ///
    /// # Errors
    /// Same as [`ServerOption::find`].
    pub fn find_for(&self, context: &CliContext, path: &ProjectPath) -> Result<TeamServer> {
        match &path.source {
            Some(ProjectSource::Server(url)) => self.clone().or(Some(url)).find(context),
            Some(ProjectSource::Drive(data)) if self.server.is_none() => {
                let store = context.store_in(Some(data.clone()))?;
                Ok(self.at(ServerLocation::Here(Box::new(store))))
            }
            _ => self.find(context),
        }
    }

    fn at(&self, location: ServerLocation) -> TeamServer {
        TeamServer {
            location,
            user: ADMIN.to_owned(),
            password: OnceCell::new(),
            code: Cell::new(self.code.clone()),
            session: OnceCell::new(),
            always_with_password: false,
        }
    }
}

/// Says which drive a command uses if another one may be meant: no server runs for this one, but the machine
/// is logged in at another server.
fn note_unused(context: &CliContext, store: &StoreSettings) {
    let is_chosen = context.common.data.is_some() || context.common.json;
    if let Some(last) = RegisteredServer::known().first().filter(|_| !is_chosen)
        && client::is_served(store).is_ok_and(|is_served| !is_served)
    {
        let data = store.data.display();
        eprintln!(
            "larder: using the drive in {data}, which is not served; `--server {last}` means that server"
        );
    }
}

/// Returns the drive on this machine, or `None` if there is only a log-in at a server.
fn own_drive(context: &CliContext) -> Result<Option<StoreSettings>> {
    let store = context.store()?;
    let is_here = context.common.data.is_some() || holds_drive(&store.data);
    // With neither, the error of the drive says how to make one.
    Ok((is_here || RegisteredServer::known().is_empty()).then_some(store))
}

impl TeamServer {
    /// Returns the drive in `store` as a server that answers calls about the history of `path`.
    pub fn for_history(store: StoreSettings, path: Vec<u8>) -> Self {
        ServerOption::default().at(ServerLocation::History(Box::new(store), path))
    }

    /// Makes calls on behalf of `user`. Over HTTP, this can only be the user who is logged in.
    ///
    /// # Errors
    /// `Invalid` for another user.
    pub fn on_behalf_of(self, user: Option<String>) -> Result<Self> {
        let Some(user) = user else { return Ok(self) };
        if let ServerLocation::There(server) = &self.location
            && server.user != user
        {
            let RegisteredServer { url, user: own, .. } = &**server;
            return Err(Error::invalid(format!("{url}: this machine is logged in as {own}, not as {user}")));
        }
        Ok(Self { user, ..self })
    }

    /// Makes all calls with the password of the user: what admins may do, their devices may not.
    pub fn with_password(self) -> Self {
        Self { always_with_password: true, ..self }
    }

    /// Returns the server that runs for the drive on this machine, if there is one.
    pub fn running(&self) -> Option<RunningServer> {
        let ServerLocation::Here(store) = &self.location else { return None };
        let StatusAnswer { url, public_url, fingerprint, .. } = client::status(store).ok()??;
        let url = url?.strip_suffix("/dav/home/")?.to_owned();
        Some(RunningServer { url, public_url, fingerprint })
    }

    /// Puts the URL of the server before the `link` in `created`, if it has none: a server without a public
    /// URL does not know under which one others reach it. Returns a note if people elsewhere may not be able
    /// to open the link.
    pub fn complete_link(&self, created: &mut Value) -> Option<&'static str> {
        let link = created["link"].as_str().filter(|link| link.starts_with('/'))?;
        let url = self.login().map(|server| server.url.clone()).or_else(|| Some(self.running()?.url))?;
        let link = url + link;
        let note = note_on(&link);
        created["link"] = Value::String(link);
        note
    }

    /// Returns the login of this machine at the server, or `None` for the drive on this machine.
    pub fn login(&self) -> Option<&RegisteredServer> {
        match &self.location {
            ServerLocation::Here(_) | ServerLocation::History(..) => None,
            ServerLocation::There(server) => Some(server),
        }
    }

    /// Reads a password for another user from standard input. Over HTTP, that of the caller comes before it.
    ///
    /// # Errors
    /// Errors from [`prompt::password_from_stdin`] and [`prompt::password_change`].
    pub fn new_password(&self) -> Result<String> {
        if matches!(self.location, ServerLocation::Here(_)) {
            return prompt::password_from_stdin();
        }
        let (own, new) = prompt::password_change()?;
        // No call asks for it again.
        let _ = self.password.set(own);
        Ok(new)
    }

    /// Makes a call, and returns the JSON of the answer, or `null` if there is none.
    ///
    /// # Errors
    /// `Denied` for a wrong password; `Unavailable` if the server cannot be reached; errors of the call.
    pub fn ask(&self, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
        let call = RestCall { method: method.to_owned(), path: path.to_owned(), body };
        let server = match &self.location {
            ServerLocation::Here(store) => {
                let user = self.user.clone();
                return progress::ask(store, ControlRequest::Rest { call, user });
            }
            ServerLocation::History(store, path) => return client::ask_history(store, path, call),
            ServerLocation::There(server) => server,
        };
        if !self.always_with_password && !call.needs_password() {
            return server.call(&call, None);
        }
        let session = match self.session.get() {
            Some(session) => session.clone(),
            None => self.log_in(server)?,
        };
        let _ = self.session.set(session.clone());
        server.call(&call, Some(&session))
    }

    /// Returns a session of the user: that of a command some minutes ago, or a new one for the password.
    fn log_in(&self, server: &RegisteredServer) -> Result<Session> {
        let password = match self.password.get() {
            Some(password) => password.clone(),
            None => match server.recent_session() {
                Some(session) => return Ok(session),
                None => prompt::password(&server.user, false)?,
            },
        };
        server.begin_session(&LogIn { user: server.user.clone(), password, code: self.code.take() })
    }

    /// Returns all entries of a list. `path` may have a query.
    ///
    /// # Errors
    /// Errors from [`TeamServer::ask`].
    pub fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        self.list_up_to(path, usize::MAX)
    }

    /// Does the same for the first `max` entries.
    ///
    /// # Errors
    /// Errors from [`TeamServer::ask`].
    pub fn list_up_to<T: DeserializeOwned>(&self, path: &str, max: usize) -> Result<Vec<T>> {
        Ok(self.page(path, None, max)?.items)
    }

    /// Does the same from a cursor on, and returns the cursor of the rest, too.
    pub fn page<T: DeserializeOwned>(
        &self,
        path: &str,
        after: Option<String>,
        max: usize,
    ) -> Result<ListPage<T>> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut all = ListPage { items: Vec::new(), next_cursor: after };
        loop {
            let limit = PAGE.min(max - all.items.len());
            let cursor =
                all.next_cursor.map(|cursor| format!("&cursor={}", encoded(&cursor))).unwrap_or_default();
            let page = self.ask("GET", &format!("{path}{separator}limit={limit}{cursor}"), None)?;
            let ListPage::<T> { items, next_cursor } = client::decoded(&page)?;
            all.items.extend(items.into_iter().take(limit));
            all.next_cursor = next_cursor;
            if all.next_cursor.is_none() || all.items.len() == max {
                return Ok(all);
            }
        }
    }

    /// Returns the id of the only project.
    ///
    /// # Errors
    /// `Invalid` if there are several; errors from [`TeamServer::list`].
    pub fn only_project(&self) -> Result<String> {
        match &self.list::<Project>("/api/projects")?[..] {
            [only] => Ok(only.id.clone()),
            several => {
                let names: Vec<&str> = several.iter().map(|project| project.name.as_str()).collect();
                Err(Error::invalid("which project?").advise(format!("choose one of {}", names.join(", "))))
            }
        }
    }

    /// Returns the path of the calls about a project.
    ///
    /// # Errors
    /// Same as [`TeamServer::known_project`].
    pub fn project(&self, project: &str) -> Result<String> {
        Ok(format!("/api/projects/{}", encoded(&self.known_project(project)?)))
    }

    /// Returns the name or the id by which the server finds a project. An admin may name one that others see
    /// under this name.
    ///
    /// # Errors
    /// `Invalid` if there are several, and for an empty name; errors from [`TeamServer::ask`].
    pub fn known_project(&self, project: &str) -> Result<String> {
        if project.is_empty() {
            let what = "expected a project, or a path that begins with one, such as photos/2026";
            return Err(Error::invalid(what).advise("`larder project list` lists the projects"));
        }
        match self.ask("GET", &format!("/api/projects/{}", encoded(project)), None) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let mut named: Vec<Project> = self.list("/api/projects")?;
                named.extend(self.list::<Project>("/api/projects?deleted=true")?);
                named.retain(|other| other.name == project);
                match &named[..] {
                    [] => {
                        let what = format!("the project {project} does not exist");
                        Err(Error::not_found(what).advise("`larder project list` lists yours"))
                    }
                    [one] => Ok(one.id.clone()),
                    several => {
                        let what = format!("{} projects are named {project}", several.len());
                        Err(Error::invalid(what).advise("give the id, as shown by `larder project list`"))
                    }
                }
            }
            found => found.map(|_| project.to_owned()),
        }
    }
}

/// Reads an object as commands do.
#[cfg(test)]
pub fn entry<T: Default + Serialize + DeserializeOwned>(answer: Value) -> T {
    client::decoded::<Described<T>>(&answer).expect("the answer is valid").entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_that_few_can_open_get_a_note() {
        for (link, start) in [
            ("http://[::1]:4918/s/SECRET", Some("the link opens on this machine only")),
            ("https://box:4918/s/SECRET", Some("phones and other networks may not know")),
            ("https://drive.example/s/SECRET", None),
        ] {
            let note = note_on(link);
            assert_eq!(note.is_some(), start.is_some(), "{link}");
            assert!(note.unwrap_or_default().starts_with(start.unwrap_or_default()), "{link}");
        }
    }
}
