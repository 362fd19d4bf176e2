//! What `larder status` and `larder doctor` say about the servers of a machine: whether it reaches them, and
//! what is mounted.

use crate::cli::commands::mount::lasting;
use crate::cli::context::CliContext;
use crate::cli::output::{Fields, count};
use crate::cli::target;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::control::status::StatusAnswer;
use crate::remote::address::{RemoteAddress, devices_folder};
use crate::remote::credentials::RegisteredServer;
use larder_core::Error;
use serde::Serialize;
use std::path::PathBuf;

/// A server at which this machine is logged in.
#[derive(Serialize)]
pub struct ServerState {
    pub url: String,
    pub user: Option<String>,
    /// Why the server cannot be reached or does not let this machine in.
    pub trouble: Option<String>,
    /// The mount points of its projects.
    pub mounts: Vec<PathBuf>,
    /// Mounts at log-ins that have failed, with the reasons.
    pub failed: Vec<String>,
    /// The names of projects that are not mounted, and how many changes in each are not sent.
    pub unsent: Vec<(String, u64)>,
}

/// Returns the state of all servers at which this machine is logged in.
pub fn all(context: &CliContext) -> Vec<ServerState> {
    let mounted = target::mounted().unwrap_or_default();
    let lasting = lasting::all();
    let state = |url: String| {
        let server = RegisteredServer::load(&url);
        let trouble = server.as_ref().map_or_else(
            |error| Some(with_advice(error)),
            |server| server.check().err().map(|error| with_advice(&error)),
        );
        let mounts = mounted
            .iter()
            .filter(|(data, _)| target::mirrors(data, &url))
            .map(|(_, dir)| dir.clone())
            .collect();
        let of_server = lasting.iter().filter(|mount| mount.url.starts_with(&url));
        let failed = of_server
            .filter_map(|mount| mount.failure.as_ref().map(|why| format!("{}: {why}", mount.dir.display())));
        let failed = failed.collect();
        let folders = devices_folder(&url).and_then(|folder| std::fs::read_dir(folder).ok());
        let folders = folders.into_iter().flatten().flatten().map(|entry| entry.path());
        let idle = folders
            .filter(|data| target::mirrors(data, &url) && mounted.iter().all(|(other, _)| other != data));
        let unsent = idle.filter_map(|data| unsent(context, data)).collect();
        let user = server.ok().map(|server| server.user);
        ServerState { url, user, trouble, mounts, failed, unsent }
    };
    RegisteredServer::known().into_iter().map(state).collect()
}

/// Returns an error with what to do about it.
fn with_advice(error: &Error) -> String {
    let what = error.to_string();
    error.hint().filter(|hint| !what.contains(hint)).map_or(what.clone(), |hint| format!("{what}: {hint}"))
}

/// Returns the name of a project that is not mounted, and how many changes the server has not got.
fn unsent(context: &CliContext, data: PathBuf) -> Option<(String, u64)> {
    let project = RemoteAddress::read(&data).ok()??.project;
    let store = context.store_in(Some(data)).ok()?;
    let answer = client::ask(&store, ControlRequest::Status { path: None }, &|_| {}).ok()?;
    let changes = client::decoded::<StatusAnswer>(&answer).ok()?.not_sent?.changes;
    (changes > 0).then_some((project, changes))
}

impl ServerState {
    /// Returns the state as text, with the next step.
    pub fn text(&self) -> String {
        let mut fields = Fields::default();
        let user = self.user.as_ref().map_or_else(String::new, |user| format!(", logged in as {user}"));
        let state = self.trouble.clone().unwrap_or_else(|| format!("{}, reachable{user}", self.url));
        fields.add("Server", state);
        match &self.mounts[..] {
            [] => fields.add("Mounted", "nothing"),
            mounts => fields.add_each("Mounted", mounts.iter().map(|dir| dir.display())),
        }
        fields.add_each("Failed", &self.failed);
        let unsent = self.unsent.iter();
        fields.add_each(
            "Not sent",
            unsent.map(|(name, changes)| format!("{} in {name}", count(*changes, "change"))),
        );
        if self.mounts.is_empty() {
            fields.add("Next", format!("`larder mount {}` shows the files in ~/Shared", self.url));
        }
        fields.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_without_mounts_shows_its_server_and_the_next_step() {
        let state = ServerState {
            url: "https://drive:4918".into(),
            user: Some("anna".into()),
            trouble: None,
            mounts: Vec::new(),
            failed: vec!["/home/anna/Shared: it is not empty".into()],
            unsent: vec![("home".into(), 2)],
        };
        let text = state.text();
        for shown in
            ["reachable, logged in as anna", "not empty", "2 changes in home", "`larder mount https://"]
        {
            assert!(text.contains(shown), "{shown}: {text}");
        }
    }
}
