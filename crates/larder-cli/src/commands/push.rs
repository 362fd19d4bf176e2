//! `larder admin push`: shows what a device has not sent yet, and can wait for it. `control::status` answers
//! it.

use crate::cli::context::CliContext;
use crate::cli::output::{Fields, count, number, size};
use crate::cli::{escape, progress, target};
use crate::clock::tick;
use crate::config::StoreSettings;
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::control::status::{PushAnswer, UnsentChanges};
use clap::Args;
use larder_core::Result;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Send local changes of a mount now, and show which are waiting
#[derive(Args, Debug)]
pub struct PushArgs {
    /// Mount point of a server's project or of all of them, or a path in a project [default: the current
    /// directory if it is in such a mount, else all of them]
    path: Option<PathBuf>,
    /// Wait until all changes are sent
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 3600, requires = "wait")]
    timeout: u64,
}

impl PushArgs {
    /// Sends the changes, and prints what is left in all these projects together.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let drives = context.resolve_all_on_device(self.path.as_deref())?;
        let timeout = if self.wait { Duration::from_secs(self.timeout) } else { Duration::ZERO };
        let started = tick();
        let mut all = PushAnswer::default();
        let mounts = target::mounted().unwrap_or_default();
        let are_several = drives.len() > 1;
        target::for_each_drive(drives, |(store, _)| {
            if self.wait && !context.common.json {
                say_why(&store)?;
            }
            // The last one still gets the time to answer. Zero would not wait at all.
            let left = timeout.saturating_sub(tick().since(started)).as_millis().max(1);
            let wait_ms = if self.wait { u64::try_from(left).unwrap_or(u64::MAX) } else { 0 };
            let mount = mounts.iter().find(|(data, _)| are_several && *data == store.data);
            let answer = progress::ask(&store, ControlRequest::Push { wait_ms });
            let answer = answer.map_err(|error| match mount {
                Some((_, dir)) => error.about(dir.display()),
                None => error,
            });
            all = together(std::mem::take(&mut all), client::decoded(&answer?)?);
            Ok(())
        })?;
        context.show(&json!(all), |answer: PushAnswer| text(&answer, context.common.verbose))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the answers of two projects as one.
fn together(one: PushAnswer, other: PushAnswer) -> PushAnswer {
    let a = one.unsent;
    let b = other.unsent;
    let not_stored: Vec<String> = one.not_stored.into_iter().chain(other.not_stored).flatten().collect();
    PushAnswer {
        unsent: UnsentChanges {
            changes: a.changes + b.changes,
            trouble: a.trouble.or(b.trouble),
            sent_bytes: a.sent_bytes + b.sent_bytes,
            refused: a.refused + b.refused,
            conflicts: a.conflicts + b.conflicts,
            recovered: a.recovered + b.recovered,
        },
        not_stored: (!not_stored.is_empty()).then_some(not_stored),
    }
}

/// Says what the command is about to wait for.
fn say_why(store: &StoreSettings) -> Result<()> {
    let Some(answer) = client::ask_running(store, &ControlRequest::Push { wait_ms: 0 })? else {
        return Ok(());
    };
    let UnsentChanges { changes, trouble, .. } = client::decoded::<PushAnswer>(&answer)?.unsent;
    if changes > 0 {
        let why = trouble.map_or_else(String::new, |why| format!(": {why}"));
        eprintln!("larder: waiting for {}{}", count(changes, "change"), escape::line(&why));
    }
    Ok(())
}

fn text(answer: &PushAnswer, verbose: bool) -> String {
    let mut fields = Fields::default();
    add_changes(&mut fields, &answer.unsent, verbose);
    fields.add_each("Not stored", answer.not_stored.iter().flatten());
    let is_sent = answer.unsent.changes == 0 && answer.not_stored.is_none();
    format!("{}{fields}", if is_sent { "Everything is sent\n" } else { "" })
}

/// Adds what the server does not have yet, and what became of changes that it refused.
pub fn add_changes(fields: &mut Fields, unsent: &UnsentChanges, verbose: bool) {
    let UnsentChanges { changes, trouble, sent_bytes, refused, conflicts, recovered } = unsent;
    let why = trouble.as_ref().map_or_else(String::new, |why| format!(": {why}"));
    if *changes > 0 {
        fields.add("Not sent", format!("{}{why}", count(*changes, "change")));
    }
    if *conflicts > 0 {
        let conflicts = count(*conflicts, "conflict");
        let what = format!("{conflicts} since the start: `larder conflicts` lists those that are left");
        fields.add("Conflicts", what);
    }
    if *recovered > 0 {
        let what = "in a folder at the top of the drive: `larder conflicts` lists them";
        let what = format!("{} {what}", number(*recovered));
        fields.add("Recovered", what);
    }
    if verbose {
        fields.add("Sent", format!("{} since the start", size(*sent_bytes)));
    }
    if verbose && *refused > 0 {
        fields.add("Refused", format!("{} since the start, all resolved", count(*refused, "change")));
    }
}
