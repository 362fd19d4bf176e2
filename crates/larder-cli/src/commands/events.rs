//! `larder admin events`: prints events until the user or the server ends it. `control::events` sends them.

use super::status::no_server;
use crate::cli::context::CliContext;
use crate::cli::escape;
use crate::cli::output::{self, count};
use crate::control::client;
use crate::control::events::{DriveEvent, PushEvent};
use crate::control::fetches::TransferAnswer;
use crate::control::protocol::ControlRequest;
use clap::Args;
use larder_core::Result;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// Print changes, fetches and pushes as they happen
#[derive(Args, Debug)]
pub struct EventsArgs {
    /// Print only events at or below this path, in a mount or in the drive; with --json, each is one line
    /// [default: the whole drive]
    path: Option<PathBuf>,
}

impl EventsArgs {
    /// Prints events until the output is closed or the server exits.
    ///
    /// # Errors
    /// `Unavailable` if no process has the drive open; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (store, path) = match self.path {
            Some(path) => context.resolve(&path)?,
            None => (context.store_or_mount()?, Vec::new()),
        };
        let mut out = std::io::stdout().lock();
        let mut outcome = Ok(());
        let mut print = |event: &Value| {
            let text = match client::decoded(event) {
                Ok(event) if !context.common.json => escape::line(&line(&event)).into_owned(),
                _ => event.to_string(),
            };
            let written = output::write(&mut out, &format!("{text}\n"));
            let goes_on = matches!(written, Ok(true));
            outcome = written.map(drop);
            goes_on
        };
        let listened = client::listen(&store, &ControlRequest::Events { path }, &mut print)?;
        listened.ok_or_else(|| no_server(&store))?;
        outcome.map(|()| ExitCode::SUCCESS)
    }
}

/// Formats an event as a line of text.
fn line(event: &DriveEvent) -> String {
    let (word, what) = match event {
        DriveEvent::Ready => ("ready", String::new()),
        DriveEvent::Missed { changes } => ("missed", count(*changes, "change")),
        DriveEvent::Named(node) => ("new name", node.path.clone()),
        DriveEvent::Unnamed(node) => ("removed", node.path.clone()),
        DriveEvent::Content(node) => ("changed", node.path.clone()),
        DriveEvent::Attributes(node) => ("attributes", node.path.clone()),
        DriveEvent::Fetch(fetch) => {
            let TransferAnswer { path, state, percent, .. } = &**fetch;
            ("fetch", format!("{path}: {}, {percent} %", state.word()))
        }
        DriveEvent::Push(PushEvent { changes: 0, .. }) => ("push", "everything is sent".to_owned()),
        DriveEvent::Push(PushEvent { changes, trouble, .. }) => {
            let why = trouble.as_ref().map_or_else(String::new, |why| format!(": {why}"));
            ("push", format!("{} not sent{why}", count(*changes, "change")))
        }
        DriveEvent::Link { link } => ("network", link.word().to_owned()),
    };
    format!("{word:10}  {what}").trim_end().to_owned()
}
