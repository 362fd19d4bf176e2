//! `larder undo`: takes back the changes of one user or device, after a preview.

use super::api_server::{ApiServer, ServerOption};
use crate::context::CliContext;
use crate::output::{self, count, number};
use crate::project_path::ProjectPath;
use crate::{escape, progress, prompt};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::control::client;
use larder_drive::Clock;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::RestCall;
use larder_rest_proto::{ChangesToUndo, RestoreProblem, UndoAction, UndoResult};
use larder_system::shell::shell_quote;
use larder_system::time;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Maximum number of changes that the preview lists, unless `--verbose` is given.
const MAX_PREVIEWED: usize = 10;

/// Take back everything that a user or device did since a given time
///
/// Undoes overwrites, renames, moves, new files and deletions, and keeps everyone else's work.
/// Files that have been changed again since are listed and left alone, and the exit status is
/// then 1. To bring back a single file or an earlier version, use `larder restore`.
#[derive(Args, Debug)]
pub struct UndoArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Undo only changes in this project, folder or file
    #[arg(default_value = "home")]
    path: String,
    /// Undo only changes by this user [default: everyone]
    #[arg(long, value_name = "USER")]
    by: Option<String>,
    /// Undo only changes made on this device
    #[arg(long, value_name = "NAME")]
    device: Option<String>,
    /// Start of the period, such as 14:00, or 2h for two hours ago
    #[arg(long, value_name = "TIME", required_unless_present = "back")]
    since: Option<String>,
    /// End of the period
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only show what would happen
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Take back your last `undo` in the project
    #[arg(long, conflicts_with_all = ["by", "device", "since", "until", "dry_run"])]
    back: bool,
}

impl UndoArgs {
    /// Previews the undo, asks for confirmation, and runs it.
    ///
    /// # Errors
    /// `Invalid` for a malformed time, or if there is no terminal and `--yes` is not given;
    /// `NotFound` if no changes match; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let project_path = ProjectPath::parse(&self.path)?;
        let server = self.server.find_for(context, &project_path)?;
        let api_path = format!("{}/undo", server.project_api_path(&project_path.project)?);
        let Some(since) = &self.since else {
            // Only `--back` can be used without `--since`.
            let response = request(&server, &api_path, None)?;
            return finish(context, &response, "");
        };

        let now = Clock::system().now();
        let parse_time = |text: &str| time::parse(text, now).map(time::rfc3339_nanos);
        let mut selection = ChangesToUndo {
            since: parse_time(since)?,
            until: self.until.as_deref().map(parse_time).transpose()?,
            by: self.by,
            device: self.device,
            path: Some(project_path.path),
            preview: true,
        };

        if !self.yes {
            let response = request(&server, &api_path, Some(&selection))?;
            let limit = if context.options.verbose {
                usize::MAX
            } else {
                MAX_PREVIEWED
            };
            let preview = format_preview(&require_changes(&response)?, limit);
            if self.dry_run {
                context.print(preview.trim_end(), &response);
                return Ok(ExitCode::SUCCESS);
            }

            if !prompt::is_interactive() {
                eprint!("{preview}");
                return Err(
                    Error::invalid("nothing was changed").with_hint("pass `--yes` to go ahead")
                );
            }
            if !prompt::confirm(&format!("{preview}Go ahead? [y/N] "))? {
                return Ok(ExitCode::FAILURE);
            }
        }

        selection.preview = false;
        let response = request(&server, &api_path, Some(&selection))?;
        require_changes(&response)?;

        let project = if self.path == "home" {
            String::new()
        } else {
            format!(" {}", shell_quote(&self.path))
        };
        finish(
            context,
            &response,
            &format!("To take this back, run `larder undo{project} --back`\n"),
        )
    }
}

/// Undoes or previews `selection`, while showing the progress. Without a selection, takes back the
/// last undo.
fn request(server: &ApiServer, path: &str, selection: Option<&ChangesToUndo>) -> Result<Value> {
    let method = if selection.is_some() {
        "POST"
    } else {
        "DELETE"
    };
    let body = selection.map(|selection| json!(selection));
    let call = RestCall {
        method: method.to_owned(),
        path: path.to_owned(),
        body,
    };

    // A preview needs no cancellation, and Ctrl-C must still work at the prompt that follows it.
    let is_preview = selection.is_some_and(|selection| selection.preview);
    let is_cancelable = !is_preview;
    progress::show_during(|report| {
        let show = |progress: TaskProgress| {
            let step = match progress.step.as_str() {
                "checking" => "Checking for conflicts",
                "applying" => "Undoing",
                _ => "Reading the history",
            };
            report(&TaskProgress {
                step: step.to_owned(),
                ..progress
            });
        };
        show(TaskProgress::default());
        server.request_with_progress(call, is_cancelable, &show)
    })
}

/// Decodes the response, and fails if no change matches. A mistyped name should not look like a
/// success.
fn require_changes(response: &Value) -> Result<UndoResult> {
    let result: UndoResult = client::decode(response)?;
    if change_count(&result) == 0 && result.problem_count == 0 {
        let message = format!(
            "no matching changes since {}",
            time::to_local(&result.since)
        );
        return Err(
            Error::not_found(message).with_hint("`larder versions PATH` shows who changed a file")
        );
    }
    Ok(result)
}

/// Prints the result, followed by `footer` if anything has changed.
fn finish(context: &CliContext, response: &Value, footer: &str) -> Result<ExitCode> {
    let result: UndoResult = client::decode(response)?;
    let mut text = format!(
        "Undid {}{}\n",
        count(change_count(&result), "change"),
        format_counts(&result)
    );
    text += &format_problems("Skipped", &result.problems, result.problem_count);
    if change_count(&result) > 0 {
        text += footer;
    }
    context.print(text.trim_end(), response);
    Ok(if result.problem_count == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn change_count(result: &UndoResult) -> u64 {
    result.restored + result.reverted + result.moved + result.removed
}

/// Returns the nonzero counts in parentheses, with a leading space.
fn format_counts(result: &UndoResult) -> String {
    let UndoResult {
        restored,
        reverted,
        moved,
        removed,
        ..
    } = *result;
    let mut parts = Vec::new();
    for (amount, kind) in [
        (reverted, "overwritten"),
        (restored, "deleted"),
        (moved, "moved"),
        (removed, "new"),
    ] {
        if amount > 0 {
            parts.push(format!("{} {kind}", number(amount)));
        }
    }
    if parts.is_empty() {
        String::new()
    } else {
        format!(" ({})", parts.join(", "))
    }
}

fn format_preview(preview: &UndoResult, limit: usize) -> String {
    let total = change_count(preview);
    let since = time::to_local(&preview.since);
    let mut text = format!(
        "This undoes {} since {since}{}:\n",
        count(total, "change"),
        format_counts(preview)
    );

    for change in preview.changes.iter().take(limit) {
        let verb = match change.action {
            UndoAction::Restore => "restore",
            UndoAction::Revert => "revert",
            UndoAction::Move => "move",
            UndoAction::Remove => "delete",
        };
        let paths = match &change.from {
            Some(from) => format!("{} -> {}", output::path(from), output::path(&change.path)),
            None => output::path(&change.path),
        };
        text += &format!("  {verb:<8} {}\n", escape::line(&paths));
    }
    let unlisted = total - preview.changes.len().min(limit) as u64;
    if unlisted > 0 {
        text += &format!("  and {} more\n", number(unlisted));
    }

    let problems = &preview.problems[..preview.problems.len().min(limit)];
    text + &format_problems("It skips", problems, preview.problem_count)
}

/// Lists the paths that a restore or an undo skipped, under a title that starts with `verb`.
pub fn format_problems(verb: &str, problems: &[RestoreProblem], total: u64) -> String {
    if total == 0 {
        return String::new();
    }
    let mut text = format!("{verb} {}:\n", count(total, "item"));
    for RestoreProblem { path, message, .. } in problems {
        text += &format!(
            "  {}: {}\n",
            escape::line(&output::path(path)),
            escape::line(message)
        );
    }
    let unlisted = total.saturating_sub(problems.len() as u64);
    if unlisted > 0 {
        text += &format!("  and {} more\n", number(unlisted));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn preview_lists_changes_and_skipped_files() {
        let preview = json!({
            "since": "14:00", "restored": 1, "reverted": 1200, "moved": 0, "removed": 1,
            "changes": [
                { "action": "revert", "path": "a\u{1b}", "from": "a.locked" },
                { "action": "remove", "path": "README", "from": null },
                { "action": "restore", "path": "z", "from": null },
            ],
            "problem_count": 1,
            "problems": [{ "path": "b", "code": "conflict", "message": "it has been changed again since" }],
        });
        expect![[r#"
            This undoes 1,202 changes since 14:00 (1,200 overwritten, 1 deleted, 1 new):
              revert   /a.locked -> /a\x1b
              delete   /README
              and 1,200 more
            It skips 1 item:
              /b: it has been changed again since
        "#]]
        .assert_eq(&format_preview(
            &require_changes(&preview).expect("the preview is valid"),
            2,
        ));
    }
}
