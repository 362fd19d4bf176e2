//! `larder undo`: takes back the changes of one user or device, after a preview.

use super::api_server::{ApiServer, ServerOption};
use super::folders::{self, PathArgument};
use crate::context::CliContext;
use crate::named_path::{NamedPath, pasteable};
use crate::output::{count, number};
use crate::{escape, progress, prompt, target};
use clap::Args;
use larder_core::{Error, Result, Role, Stop};
use larder_daemon::control::client;
use larder_drive::Clock;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::RestCall;
use larder_rest_proto::{ChangesToUndo, Project, RestoreProblem, UndoAction, UndoResult};
use larder_system::time;
use serde_json::{Value, json};
use std::path::PathBuf;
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
    /// Undo only changes in this project, folder or file [default: all projects that you can edit]
    path: Option<PathBuf>,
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
    /// Take back your last `undo` in the project PATH
    #[arg(long, requires = "path", conflicts_with_all = ["by", "device", "since", "until", "dry_run"])]
    back: bool,
}

/// The part of an undo that is within one project. The server undoes one project at a time.
struct Part {
    path: PathArgument,
    server: ApiServer,
    /// The API path of the project.
    api_path: String,
}

impl UndoArgs {
    /// Previews the undo, asks for confirmation, and runs it.
    ///
    /// # Errors
    /// `Invalid` for a malformed time, or if there is no terminal and `--yes` is not given;
    /// `NotFound` if no changes match; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Some(since) = &self.since else {
            // Only `--back` can be used without `--since`.
            return self.take_back(context);
        };

        let now = Clock::system().now();
        let since = time::parse(since, now)?;
        let until = self.until.as_deref().map(|until| time::parse(until, now));
        let selection = ChangesToUndo {
            since: time::rfc3339_nanos(since),
            until: until.transpose()?.map(time::rfc3339_nanos),
            by: self.by.clone(),
            device: self.device.clone(),
            path: None,
            preview: false,
        };

        let mut parts = self.parts(context)?;
        if !self.yes {
            let preview;
            (parts, preview) = self.preview(context, parts, &selection)?;
            if self.dry_run {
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
        undo(context, parts, &selection)
    }

    /// Takes back the user's last undo in one project.
    fn take_back(self, context: &CliContext) -> Result<ExitCode> {
        let path = PathArgument::parse(self.path.expect("clap requires a path"))?;
        // Inside a mount, the name of another project would be a path in the mounted project.
        if !path.target.path.is_empty() {
            let message = format!("{} is not the top of a project", path.argument.display());
            return Err(Error::invalid(message).with_hint(
                "give the project's folder in a mount, or its name from outside any mount",
            ));
        }

        let part = Part::find(context, &self.server, path)?;
        let response = part.request(None, Some(&Stop::new()))?;
        Ok(exit_code(part.print_result(context, response, "")?))
    }

    /// Returns the projects to undo. If there are several, leaves out those that are read-only.
    fn parts(&self, context: &CliContext) -> Result<Vec<Part>> {
        let paths = folders::expand(context, &self.server, self.path.as_deref())?;
        let has_several = paths.len() > 1;

        let mut parts = Vec::new();
        for path in paths {
            let part = Part::find(context, &self.server, path)?;
            if !has_several || part.is_writable()? {
                parts.push(part);
            }
        }

        if parts.is_empty() {
            return Err(Error::denied("you cannot edit any project"));
        }
        Ok(parts)
    }

    /// Returns the parts that have matching changes, and a description of these changes. With
    /// `--dry-run`, also prints them.
    fn preview(
        &self,
        context: &CliContext,
        parts: Vec<Part>,
        selection: &ChangesToUndo,
    ) -> Result<(Vec<Part>, String)> {
        let limit = if context.options.verbose {
            usize::MAX
        } else {
            MAX_PREVIEWED
        };
        let selection = ChangesToUndo {
            preview: true,
            ..selection.clone()
        };

        let mut matching = Vec::new();
        let mut description = String::new();
        for part in parts {
            // A preview needs no cancellation, and Ctrl-C must still work at the prompt after it.
            let response = part.request(Some(&selection), None)?;
            let result: UndoResult = client::decode(&response)?;
            if is_empty(&result) {
                continue;
            }

            let text = format_preview(part.path.named(), &result, limit);
            if self.dry_run {
                part.print(context, &text, response);
            }
            description += &text;
            matching.push(part);
        }

        if matching.is_empty() {
            return Err(no_changes_error(&selection));
        }
        Ok((matching, description))
    }
}

/// Undoes `selection` in each of `parts`. A project that fails does not stop the others.
fn undo(context: &CliContext, parts: Vec<Part>, selection: &ChangesToUndo) -> Result<ExitCode> {
    let interrupted = Stop::new();
    let mut has_matches = false;
    let mut problem_count = 0;
    target::for_each_drive(parts, |part| {
        if interrupted.is_set() {
            let path = part.path.argument.display();
            return Err(Error::unavailable(format!(
                "{path}: interrupted before the undo began"
            )));
        }

        let response = part.request(Some(selection), Some(&interrupted))?;
        if !is_empty(&client::decode(&response)?) {
            let project = part.path.named().pasteable("");
            let footer = format!("To take this back, run `larder undo {project} --back`\n");
            problem_count += part.print_result(context, response, &footer)?;
            has_matches = true;
        }
        Ok(())
    })?;

    if !has_matches {
        return Err(no_changes_error(selection));
    }
    Ok(exit_code(problem_count))
}

impl Part {
    fn find(context: &CliContext, option: &ServerOption, path: PathArgument) -> Result<Self> {
        let server = option.find_for(context, &path.target)?;
        let api_path = server.project_api_path(&path.target.project)?;
        Ok(Self {
            path,
            server,
            api_path,
        })
    }

    fn is_writable(&self) -> Result<bool> {
        let project: Project =
            client::decode(&self.server.request("GET", &self.api_path, None)?)?;
        let may_edit = project.role.is_some_and(|role| role.includes(Role::Editor));
        Ok(may_edit && !project.in_place)
    }

    /// Undoes or previews `selection`, while showing the progress. Without a selection, takes back
    /// the last undo. See [`ApiServer::request_with_progress`] for `interrupted`.
    fn request(
        &self,
        selection: Option<&ChangesToUndo>,
        interrupted: Option<&Stop>,
    ) -> Result<Value> {
        let body = selection.map(|selection| {
            json!(ChangesToUndo {
                path: Some(self.path.target.path.clone()),
                ..selection.clone()
            })
        });
        let call = RestCall {
            method: if body.is_some() { "POST" } else { "DELETE" }.to_owned(),
            path: format!("{}/undo", self.api_path),
            body,
        };

        let response = progress::show_during(|report| {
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
            self.server.request_with_progress(call, interrupted, &show)
        });
        response.map_err(|error| error.context(self.path.argument.display()))
    }

    /// Prints the result, followed by `footer` if anything has changed. Returns the number of
    /// skipped items.
    fn print_result(&self, context: &CliContext, response: Value, footer: &str) -> Result<u64> {
        let result: UndoResult = client::decode(&response)?;
        let named = self.path.named();
        let mut text = format!(
            "Undid {} in {}{}\n",
            count(change_count(&result), "change"),
            pasteable(named.argument),
            format_counts(&result)
        );
        text += &format_problems("Skipped", named, &result.problems, result.problem_count);
        if change_count(&result) > 0 {
            text += footer;
        }

        self.print(context, &text, response);
        Ok(result.problem_count)
    }

    fn print(&self, context: &CliContext, text: &str, mut response: Value) {
        response["folder"] = json!(self.path.argument.to_string_lossy());
        context.print(text.trim_end(), &response);
    }
}

/// Returns the error for an undo that matches nothing. A mistyped name should not look like a
/// success.
fn no_changes_error(selection: &ChangesToUndo) -> Error {
    let since = time::to_local(&selection.since);
    Error::not_found(format!("no matching changes since {since}"))
        .with_hint("`larder versions PATH` shows who changed a file")
}

fn exit_code(problem_count: u64) -> ExitCode {
    if problem_count == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn is_empty(result: &UndoResult) -> bool {
    change_count(result) == 0 && result.problem_count == 0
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

fn format_preview(named: NamedPath<'_>, preview: &UndoResult, limit: usize) -> String {
    let total = change_count(preview);
    let since = time::to_local(&preview.since);
    let mut text = format!(
        "This undoes {} in {} since {since}{}:\n",
        count(total, "change"),
        escape::line(&pasteable(named.argument)),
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
            Some(from) => format!(
                "{} -> {}",
                named.pasteable(from),
                named.pasteable(&change.path)
            ),
            None => named.pasteable(&change.path),
        };
        text += &format!("  {verb:<8} {}\n", escape::line(&paths));
    }
    let unlisted = total - preview.changes.len().min(limit) as u64;
    if unlisted > 0 {
        text += &format!("  and {} more\n", number(unlisted));
    }

    let problems = &preview.problems[..preview.problems.len().min(limit)];
    text + &format_problems("It skips", named, problems, preview.problem_count)
}

/// Lists the paths that a restore or an undo skipped, under a title that starts with `verb`.
pub fn format_problems(
    verb: &str,
    named: NamedPath<'_>,
    problems: &[RestoreProblem],
    total: u64,
) -> String {
    if total == 0 {
        return String::new();
    }
    let mut text = format!("{verb} {}:\n", count(total, "item"));
    for RestoreProblem { path, message, .. } in problems {
        text += &format!(
            "  {}: {}\n",
            escape::line(&named.pasteable(path)),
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
            This undoes 1,202 changes in home since 14:00 (1,200 overwritten, 1 deleted, 1 new):
              revert   home/a.locked -> 'home/a\x1b'
              delete   home/README
              and 1,200 more
            It skips 1 item:
              home/b: it has been changed again since
        "#]]
        .assert_eq(&format_preview(
            NamedPath {
                argument: "home".as_ref(),
                path: "",
            },
            &client::decode(&preview).expect("the preview is valid"),
            2,
        ));
    }
}
