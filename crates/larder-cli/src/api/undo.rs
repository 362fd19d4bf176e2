//! `larder undo`: restores what someone deleted, on a device or in a time, with one command.

use super::team_server::{ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::output::count;
use crate::cli::project_path::ProjectPath;
use crate::cli::{escape, prompt};
use crate::time;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_drive::Clock;
use larder_messages::{ChangeAuthor, DeletedAgain, DeletedFile, RestoreProblem, RestoredFiles};
use serde_json::{Value, json};
use std::fmt::Write;
use std::process::ExitCode;

/// The most deletions that are read to say what will be restored.
const SHOWN_MAX: usize = 10_000;
/// The most names in that text.
const NAMED_MAX: usize = 3;

/// Restore everything that someone deleted
#[derive(Args, Debug)]
pub struct UndoArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Project, or file or folder in it: only what was deleted there
    #[arg(default_value = "home")]
    path: String,
    /// Only what this user deleted
    #[arg(long, value_name = "USER")]
    by: Option<String>,
    /// Only what was deleted on this device
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Only what was deleted since this time, such as 14:00, or 2h for two hours ago
    #[arg(long, value_name = "TIME", required_unless_present = "back")]
    since: Option<String>,
    /// Only what was deleted until this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Restore without a question
    #[arg(long)]
    yes: bool,
    /// Delete again what the last `undo` in the project has restored
    #[arg(long, conflicts_with_all = ["by", "device", "since", "until"])]
    back: bool,
}

impl UndoArgs {
    /// Says what will be restored, asks, and restores it.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed, and without a terminal unless `--yes` is given; errors of
    /// the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let place = ProjectPath::parse(&self.path)?;
        let server = self.server.find_for(context, &place)?;
        let trash = format!("{}/trash", server.project(&place.project)?);
        if self.back {
            let deleted = server.ask("DELETE", &format!("{trash}/restore"), None)?;
            context.show(&deleted, |DeletedAgain { deleted }| {
                format!("Deleted {} again\n", count(deleted, "item"))
            })?;
            return Ok(ExitCode::SUCCESS);
        }
        let now = Clock::system().now();
        let moment = |text: &Option<String>| -> Result<Option<String>> {
            text.as_ref().map(|text| time::parse(text, now).map(time::rfc3339)).transpose()
        };
        let selection = [
            ("path", Some(place.path).filter(|path| !path.is_empty())),
            ("by", self.by.clone()),
            ("device", self.device.clone()),
            ("since", moment(&self.since)?),
            ("until", moment(&self.until)?),
        ];
        if !self.yes && !confirmed(&server, &trash, &selection)? {
            return Ok(ExitCode::FAILURE);
        }
        let body: Value =
            selection.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
        let undone = server.ask("POST", &format!("{trash}/restore"), Some(body))?;
        context.show(&undone, |undone: RestoredFiles| shown(&undone))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Says what a selection contains, and asks if that is to be restored.
fn confirmed(server: &TeamServer, trash: &str, selection: &[(&str, Option<String>)]) -> Result<bool> {
    let mut query = format!("{trash}?recursive=true");
    for (name, value) in selection {
        if let Some(value) = value {
            write!(query, "&{name}={}", encoded(value)).expect("a String takes all");
        }
    }
    let found: Vec<DeletedFile> = server.list_up_to(&query, SHOWN_MAX)?;
    if found.is_empty() {
        return Err(Error::not_found("nothing was deleted that these options select"));
    }
    let question = format!("{}Restore that? [y/N] ", summary(&found));
    if prompt::can_ask() {
        return prompt::confirm(&question);
    }
    Err(Error::invalid(summary(&found).trim_end()).advise("`--yes` restores that"))
}

/// Says who deleted what, the newest first.
fn summary(found: &[DeletedFile]) -> String {
    let mut authors: Vec<(&ChangeAuthor, Vec<&DeletedFile>)> = Vec::new();
    for deletion in found {
        match authors.iter_mut().find(|(by, _)| **by == deletion.by) {
            Some((_, own)) => own.push(deletion),
            None => authors.push((&deletion.by, vec![deletion])),
        }
    }
    let mut text = String::new();
    for (by, own) in authors {
        let who = if *by == ChangeAuthor::default() { "Someone".to_owned() } else { by.to_string() };
        let more = if own.len() >= SHOWN_MAX { "at least " } else { "" };
        let names: Vec<_> = own.iter().take(NAMED_MAX).map(|one| escape::line(&one.path)).collect();
        let rest = if own.len() > NAMED_MAX { ", ..." } else { "" };
        let [last, first] =
            [own.first(), own.last()].map(|one| one.map_or("", |one| one.deleted_at.as_str()));
        let items = count(own.len() as u64, "item");
        let who = escape::line(&who);
        let time = format!("from {} to {}", time::local(first), time::local(last));
        writeln!(text, "{who} deleted {more}{items} {time}: {}{rest}", names.join(", "))
            .expect("a String takes all");
    }
    text
}

fn shown(undone: &RestoredFiles) -> String {
    let within = match undone.members {
        0 => String::new(),
        members => format!(", and {} in them", count(members, "item")),
    };
    let mut text = format!("Restored {}{within}\n", count(undone.restored, "item"));
    for RestoreProblem { path, what } in &undone.problems {
        writeln!(text, "{} stays deleted: {}", escape::line(path), escape::line(what))
            .expect("a String takes all");
    }
    if undone.restored > 0 {
        text.push_str("`larder undo --back` deletes that again\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_people_and_some_files() {
        let by = |user: &str| ChangeAuthor { user: Some(user.to_owned()), device: Some("laptop".to_owned()) };
        let gone = |path: &str, at: &str, by: ChangeAuthor| DeletedFile {
            path: path.to_owned(),
            deleted_at: at.to_owned(),
            by,
            ..DeletedFile::default()
        };
        let found = [
            gone("a\u{1b}", "15:00", by("anna")),
            gone("x", "14:30", ChangeAuthor::default()),
            gone("b", "14:00", by("anna")),
        ];
        assert_eq!(
            summary(&found),
            "anna (laptop) deleted 2 items from 14:00 to 15:00: a\\x1b, b\n\
             Someone deleted 1 item from 14:30 to 14:30: x\n"
        );
    }
}
