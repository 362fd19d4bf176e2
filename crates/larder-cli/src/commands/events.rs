//! `larder admin events`: streams events from `control::events` until interrupted or until the
//! server stops.

use super::status::not_running_error;
use crate::context::CliContext;
use crate::escape;
use crate::output::{self, count, prefixed};
use crate::target;
use clap::Args;
use larder_core::Result;
use larder_daemon::control::client;
use larder_daemon::control::events::{DriveEvent, PushEvent};
use larder_daemon::control::fetches::TransferResponse;
use larder_daemon::control::protocol::ControlRequest;
use larder_system::data_directory::is_device;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// Stream changes, fetches and pushes as they happen
#[derive(Args, Debug)]
pub struct EventsArgs {
    /// Show only events at or below this path, in a mount or a project [default: the whole
    /// drive]
    path: Option<PathBuf>,
}

impl EventsArgs {
    /// Prints events until the output is closed or the server exits.
    ///
    /// # Errors
    /// `Unavailable` if no process has the drive open; errors from the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = match self.path {
            Some(path) => match target::all_projects_at(&path)? {
                Some(mount) => (context.store_in(Some(mount.source))?, None),
                None => context
                    .resolve(&path)
                    .map(|(store, path)| (store, Some(path)))?,
            },
            None => {
                // The root of a device covers all its projects, but that of a server is `home`.
                let store = context.store_or_mount()?;
                let root = is_device(&store.data).then(Vec::new);
                (store, root)
            }
        };
        let mut out = std::io::stdout().lock();
        let mut outcome = Ok(());
        // Returns whether to keep listening.
        let mut print = |event: &Value| {
            let text = match client::decode(event) {
                Ok(event) if !context.options.json => {
                    escape::line(&format_event(&event)).into_owned()
                }
                _ => event.to_string(),
            };
            match output::write(&mut out, &format!("{text}\n")) {
                Ok(is_output_open) => is_output_open,
                Err(error) => {
                    outcome = Err(error);
                    false
                }
            }
        };

        let subscribed = client::subscribe(&store, &ControlRequest::Events { path }, &mut print)?;
        if subscribed.is_none() {
            return Err(not_running_error(&store));
        }
        outcome.map(|()| ExitCode::SUCCESS)
    }
}

/// Formats an event as a line of text.
fn format_event(event: &DriveEvent) -> String {
    let (label, details) = match event {
        DriveEvent::Ready => ("ready", String::new()),
        DriveEvent::Missed { changes } => ("missed", count(*changes, "change")),
        DriveEvent::Named(node) => ("new name", node.path.clone()),
        DriveEvent::Unnamed(node) => ("removed", node.path.clone()),
        DriveEvent::Content(node) => ("changed", node.path.clone()),
        DriveEvent::Attributes(node) => ("attributes", node.path.clone()),
        DriveEvent::Fetch(fetch) => {
            let TransferResponse {
                path,
                state,
                percent,
                ..
            } = &**fetch;
            ("fetch", format!("{path}: {}, {percent} %", state.as_str()))
        }
        DriveEvent::Transfers(list) => {
            let [up, down] = [list.up, list.down].map(|totals| count(totals.files, "file"));
            ("transfers", format!("{up} up, {down} down"))
        }
        DriveEvent::Push(PushEvent { changes: 0, .. }) => {
            ("push", "all saved changes sent".to_owned())
        }
        DriveEvent::Push(PushEvent { changes, error, .. }) => {
            let changes = count(*changes, "change");
            let reason = prefixed(": ", error.as_ref());
            ("push", format!("{changes} not sent{reason}"))
        }
        DriveEvent::Problems { problems } if problems.is_empty() => ("problems", "none".to_owned()),
        DriveEvent::Problems { problems } => {
            let summaries: Vec<&str> = problems.iter().map(|problem| &*problem.summary).collect();
            ("problems", summaries.join("; "))
        }
        DriveEvent::Link { link } => ("network", link.as_str().to_owned()),
    };
    format!("{label:10}  {details}").trim_end().to_owned()
}
