//! The reachability and mounts of this machine's servers, for `larder status` and `larder doctor`.

use crate::commands::autostart;
use crate::commands::push::add_device_problems;
use crate::context::CliContext;
use crate::output::{Fields, count, prefixed};
use crate::target;
use larder_core::Error;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::StatusResponse;
use larder_device::credentials::RegisteredServer;
use larder_device::folders;
use larder_device::problems::{self, DeviceProblem};
use larder_device::project_url::device_directory;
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
    /// The number of unsent changes, if nothing is mounted.
    pub unsent: u64,
    /// The missing automatic mounts and, if nothing is mounted, the device's other problems.
    pub problems: Vec<DeviceProblem>,
}

/// Returns the status of every server that this machine is logged in to.
pub fn all(context: &CliContext) -> Vec<ServerState> {
    let mounted = target::all_mounts().unwrap_or_default();

    let mut states = Vec::new();
    for url in RegisteredServer::registered_urls() {
        let server = RegisteredServer::load(&url);
        let answered = match &server {
            Ok(server) => server.check().map_err(|error| format_with_hint(&error)),
            Err(error) => Err(format_with_hint(error)),
        };
        let error = answered.clone().err();

        let mounts: Vec<PathBuf> = mounted
            .iter()
            .filter(|(data, _)| target::mirrors(data, &url))
            .map(|(_, dir)| dir.clone())
            .collect();

        let mut status = if mounts.is_empty() {
            unmounted_status(context, &url).unwrap_or_else(|| StatusResponse {
                device_problems: problems::of_unmounted(&url)
                    .into_iter()
                    .chain(problems::of_stopped_folders(&url))
                    .collect(),
                ..StatusResponse::default()
            })
        } else {
            StatusResponse::default()
        };
        // A running process asks the server itself.
        if let (Ok(login), None) = (&server, &error)
            && mounts.is_empty()
            && !status.running
        {
            let stored = device_directory(login).and_then(|data| folders::stored(&data).ok());
            let unapproved = folders::fetch_unapproved(login, &stored.unwrap_or_default());
            status
                .device_problems
                .extend(unapproved.iter().flatten().filter_map(problems::of_folder));
        }
        let may_have_unsent = mounts.is_empty() && problems::of_unmounted(&url).is_some();
        status
            .device_problems
            .extend(autostart::missing(&url, may_have_unsent));

        let address = match (answered, &server) {
            (Ok(address), _) => address,
            (Err(_), Ok(server)) => server.address().to_owned(),
            (Err(_), Err(_)) => url,
        };
        let user = server.ok().map(|server| server.user);
        states.push(ServerState {
            url: address,
            user,
            error,
            mounts,
            unsent: status.unsent.map_or(0, |unsent| unsent.changes),
            problems: status.device_problems,
        });
    }
    states
}

/// Returns the missing automatic mounts, and the other drives that are not mounted and may have
/// unsent changes. Opens no drive, and contacts no server. With `--data`, there are none.
pub fn mount_problems(context: &CliContext) -> Vec<DeviceProblem> {
    if context.options.data.is_some() {
        return Vec::new();
    }

    let mounted = target::devices().unwrap_or_default();
    let mut found = Vec::new();
    for url in RegisteredServer::registered_urls() {
        let is_open = mounted.iter().any(|(data, _)| target::mirrors(data, &url));
        let unsent = if is_open {
            None
        } else {
            problems::of_unmounted(&url)
        };

        if !is_open {
            found.extend(problems::of_stopped_folders(&url));
        }

        let missing = autostart::missing(&url, unsent.is_some());
        if missing.is_empty() {
            found.extend(unsent);
        } else {
            found.extend(missing);
        }
    }
    found
}

/// Formats an error together with its hint.
fn format_with_hint(error: &Error) -> String {
    let message = error.to_string();
    match error.hint() {
        Some(hint) if !message.contains(hint) => format!("{message}: {hint}"),
        _ => message,
    }
}

/// Returns the status of the device for the server at `url`, if there is one and it can be opened.
fn unmounted_status(context: &CliContext, url: &str) -> Option<StatusResponse> {
    let login = RegisteredServer::load(url).ok()?;
    let store = context.store_in(Some(device_directory(&login)?)).ok()?;
    let request = ControlRequest::Status {
        path: None,
        space: false,
    };
    let response = client::execute(&store, request, &|_| {}).ok()?;
    client::decode(&response).ok()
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
        if self.unsent > 0 {
            fields.add("Not sent", count(self.unsent, "change"));
        }
        add_device_problems(&mut fields, &self.problems);

        if self.mounts.is_empty() {
            fields.add(
                "Next",
                format!(
                    "run `larder mount {}` to see your files in ~/Larder",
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
    use larder_device::problems::MissingMount;

    #[test]
    fn shows_the_server_and_next_step_when_nothing_is_mounted() {
        let mount = MissingMount {
            dir: "/home/anna/Larder".into(),
            arguments: Vec::new(),
            failure: Some("it is not empty".into()),
        };
        let state = ServerState {
            url: "https://drive:4918".into(),
            user: Some("anna".into()),
            error: None,
            mounts: Vec::new(),
            unsent: 2,
            problems: vec![problems::of_missing_mount(mount, true, None)],
        };
        let text = state.text();
        for expected in [
            "reachable, logged in as anna",
            "not empty",
            "2 changes",
            "`larder mount https://",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
