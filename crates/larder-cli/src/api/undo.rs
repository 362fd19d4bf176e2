//! `larder undo`: restores all deletions in a time range, optionally filtered by user or device.

use super::api_server::{ApiServer, ServerOption};
use crate::context::CliContext;
use crate::output::count;
use crate::project_path::ProjectPath;
use crate::{escape, prompt};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, Result};
use larder_daemon::time;
use larder_drive::Clock;
use larder_rest_proto::{ChangeAuthor, DeletedAgain, DeletedFile, RestoreProblem, RestoredFiles};
use serde_json::{Value, json};
use std::fmt::Write;
use std::process::ExitCode;

/// Maximum number of deletions fetched for the preview.
const MAX_PREVIEWED: usize = 10_000;
/// Maximum number of paths that the preview shows per author.
const MAX_PATHS_PER_AUTHOR: usize = 3;

/// Undo all deletions since a given time
///
/// Restores everything that was deleted in that period, optionally only by one user or device. To bring back
/// a single file or an earlier version, use `larder restore`.
#[derive(Args, Debug)]
pub struct UndoArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Restore only deletions in this project, folder or file
    #[arg(default_value = "home")]
    path: String,
    /// Restore only deletions by this user
    #[arg(long, value_name = "USER")]
    by: Option<String>,
    /// Restore only deletions made on this device
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Start of the period, such as 14:00, or 2h for two hours ago
    #[arg(long, value_name = "TIME", required_unless_present = "back")]
    since: Option<String>,
    /// End of the period
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Revert the project's last `undo`, deleting the restored files again
    #[arg(long, conflicts_with_all = ["by", "device", "since", "until"])]
    back: bool,
}

impl UndoArgs {
    /// Previews the deletions, asks for confirmation, and restores them.
    ///
    /// # Errors
    /// `Invalid` for a malformed time, or if there is no terminal and `--yes` is not given; errors from the
    /// requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let project_path = ProjectPath::parse(&self.path)?;
        let server = self.server.find_for(context, &project_path)?;
        let trash_path = format!("{}/trash", server.project_api_path(&project_path.project)?);
        if self.back {
            let deleted = server.request("DELETE", &format!("{trash_path}/restore"), None)?;
            context.show(&deleted, |DeletedAgain { deleted }| {
                format!("Deleted {} again\n", count(deleted, "item"))
            })?;
            return Ok(ExitCode::SUCCESS);
        }
        let now = Clock::system().now();
        let parse_time = |text: &Option<String>| -> Result<Option<String>> {
            text.as_ref().map(|text| time::parse(text, now).map(time::rfc3339)).transpose()
        };
        let selection = [
            ("path", Some(project_path.path).filter(|path| !path.is_empty())),
            ("by", self.by.clone()),
            ("device", self.device.clone()),
            ("since", parse_time(&self.since)?),
            ("until", parse_time(&self.until)?),
        ];
        if !self.yes && !confirm_restore(&server, &trash_path, &selection)? {
            return Ok(ExitCode::FAILURE);
        }
        let body: Value =
            selection.into_iter().map(|(name, value)| (name.to_owned(), json!(value))).collect();
        let undone = server.request("POST", &format!("{trash_path}/restore"), Some(body))?;
        context.show(&undone, |undone: RestoredFiles| format_restored(&undone))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Previews the selected deletions and asks whether to restore them.
fn confirm_restore(
    server: &ApiServer,
    trash_path: &str,
    selection: &[(&str, Option<String>)],
) -> Result<bool> {
    let mut query = format!("{trash_path}?recursive=true");
    for (name, value) in selection {
        if let Some(value) = value {
            write!(query, "&{name}={}", encoded(value)).expect("writing to a String succeeds");
        }
    }
    let deletions: Vec<DeletedFile> = server.list_up_to(&query, MAX_PREVIEWED)?;
    if deletions.is_empty() {
        return Err(Error::not_found("no deletions match these options"));
    }
    let question = format!("{}Restore these? [y/N] ", summary(&deletions));
    if prompt::is_interactive() {
        return prompt::confirm(&question);
    }
    Err(Error::invalid(summary(&deletions).trim_end()).with_hint("pass `--yes` to restore them"))
}

/// Summarizes who deleted what, newest first.
fn summary(deletions: &[DeletedFile]) -> String {
    let mut authors: Vec<(&ChangeAuthor, Vec<&DeletedFile>)> = Vec::new();
    for deletion in deletions {
        match authors.iter_mut().find(|(author, _)| **author == deletion.by) {
            Some((_, files)) => files.push(deletion),
            None => authors.push((&deletion.by, vec![deletion])),
        }
    }
    let mut text = String::new();
    for (author, files) in authors {
        let who = if *author == ChangeAuthor::default() { "Someone".to_owned() } else { author.to_string() };
        let at_least = if files.len() >= MAX_PREVIEWED { "at least " } else { "" };
        let names: Vec<_> =
            files.iter().take(MAX_PATHS_PER_AUTHOR).map(|file| escape::line(&file.path)).collect();
        let ellipsis = if files.len() > MAX_PATHS_PER_AUTHOR { ", ..." } else { "" };
        let [last, first] =
            [files.first(), files.last()].map(|file| file.map_or("", |file| file.deleted_at.as_str()));
        let items = count(files.len() as u64, "item");
        let who = escape::line(&who);
        let time = format!("from {} to {}", time::to_local(first), time::to_local(last));
        writeln!(text, "{who} deleted {at_least}{items} {time}: {}{ellipsis}", names.join(", "))
            .expect("writing to a String succeeds");
    }
    text
}

fn format_restored(undone: &RestoredFiles) -> String {
    let contents = match undone.members {
        0 => String::new(),
        members => format!(", and {} inside them", count(members, "item")),
    };
    let mut text = format!("Restored {}{contents}\n", count(undone.restored, "item"));
    for RestoreProblem { path, message, .. } in &undone.problems {
        writeln!(text, "Could not restore {}: {}", escape::line(path), escape::line(message))
            .expect("writing to a String succeeds");
    }
    if undone.restored > 0 {
        text.push_str("To revert this, run `larder undo --back`\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_groups_deletions_by_author() {
        let by = |user: &str| ChangeAuthor { user: Some(user.to_owned()), device: Some("laptop".to_owned()) };
        let deleted_file = |path: &str, at: &str, by: ChangeAuthor| DeletedFile {
            path: path.to_owned(),
            deleted_at: at.to_owned(),
            by,
            ..DeletedFile::default()
        };
        let deletions = [
            deleted_file("a\u{1b}", "15:00", by("anna")),
            deleted_file("x", "14:30", ChangeAuthor::default()),
            deleted_file("b", "14:00", by("anna")),
        ];
        assert_eq!(
            summary(&deletions),
            "anna (laptop) deleted 2 items from 14:00 to 15:00: a\\x1b, b\n\
             Someone deleted 1 item from 14:30 to 14:30: x\n"
        );
    }
}
