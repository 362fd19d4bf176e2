//! The reachability and mounts of this machine's servers, for `larder status` and `larder doctor`.

use crate::commands::mount::autostart;
use crate::context::CliContext;
use crate::output::{Fields, count, prefixed};
use crate::{target, vanished};
use larder_core::Error;
use larder_daemon::remote::credentials::RegisteredServer;
use larder_daemon::remote::project_url::{ProjectUrl, devices_folder};
use serde::Serialize;
use std::path::PathBuf;

/// The status of a server that this machine is logged in to.
#[derive(Serialize)]
pub struct ServerState {
    pub url: String,
    pub user: Option<String>,
    /// Why the server is unreachable or rejects this machine.
    pub error: Option<String>,
    /// The mount points of its projects.
    pub mounts: Vec<PathBuf>,
    /// Autostart mounts that have failed, with the reasons.
    pub failed: Vec<String>,
    /// Unmounted projects that have unsent changes, with the number of changes.
    pub unsent: Vec<(String, u64)>,
}

/// Returns the status of every server that this machine is logged in to.
pub fn all(context: &CliContext) -> Vec<ServerState> {
    let mounted = target::mounted().unwrap_or_default();
    let autostart = autostart::all();

    let mut states = Vec::new();
    for url in RegisteredServer::registered_urls() {
        let server = RegisteredServer::load(&url);
        let error = match &server {
            Ok(server) => server.check().err().map(|error| format_with_hint(&error)),
            Err(error) => Some(format_with_hint(error)),
        };

        let mounts = mounted
            .iter()
            .filter(|(data, _)| target::mirrors(data, &url))
            .map(|(_, dir)| dir.clone())
            .collect();
        let mut failed = Vec::new();
        for mount in &autostart {
            if mount.url.starts_with(&url)
                && let Some(reason) = &mount.failure
            {
                failed.push(format!("{}: {reason}", mount.dir.display()));
            }
        }

        let mut unsent = Vec::new();
        if let Some(folder) = devices_folder(&url)
            && let Ok(entries) = std::fs::read_dir(folder)
        {
            for data in entries.flatten().map(|entry| entry.path()) {
                let is_mounted = mounted.iter().any(|(other, _)| *other == data);
                if target::mirrors(&data, &url)
                    && !is_mounted
                    && let Some(changes) = unsent_changes(context, data)
                {
                    unsent.push(changes);
                }
            }
        }

        let user = server.ok().map(|server| server.user);
        states.push(ServerState {
            url,
            user,
            error,
            mounts,
            failed,
            unsent,
        });
    }
    states
}

/// Formats an error together with its hint.
fn format_with_hint(error: &Error) -> String {
    let message = error.to_string();
    match error.hint() {
        Some(hint) if !message.contains(hint) => format!("{message}: {hint}"),
        _ => message,
    }
}

/// Returns the name of an unmounted project and its number of unsent changes, if it has any.
fn unsent_changes(context: &CliContext, data: PathBuf) -> Option<(String, u64)> {
    let project = ProjectUrl::read(&data).ok()??.project;
    let changes = vanished::unsent_changes(context, data)?;
    (changes > 0).then_some((project, changes))
}

impl ServerState {
    /// Formats the status, with a suggested next step.
    pub fn text(&self) -> String {
        let mut fields = Fields::default();
        let user = prefixed(", logged in as ", self.user.as_ref());
        let state = self
            .error
            .clone()
            .unwrap_or_else(|| format!("{}, reachable{user}", self.url));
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
            fields.add(
                "Next",
                format!(
                    "run `larder mount {}` to see your files in ~/Shared",
                    self.url
                ),
            );
        }
        fields.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shows_the_server_and_next_step_when_nothing_is_mounted() {
        let state = ServerState {
            url: "https://drive:4918".into(),
            user: Some("anna".into()),
            error: None,
            mounts: Vec::new(),
            failed: vec!["/home/anna/Shared: it is not empty".into()],
            unsent: vec![("home".into(), 2)],
        };
        let text = state.text();
        for expected in [
            "reachable, logged in as anna",
            "not empty",
            "2 changes in home",
            "`larder mount https://",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
