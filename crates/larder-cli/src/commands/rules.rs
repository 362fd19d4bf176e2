//! `larder rules`, `larder unpin`, `larder exclude` and `larder include`, handled by
//! `control::rules`. `larder-policy` parses the rules.

use crate::context::CliContext;
use crate::escape;
use crate::named_path::pasteable;
use crate::output::size;
use crate::target::{follow_symlinks, for_each_drive, mounted, only, remote, split_by_project};
use clap::{Args, Subcommand};
use larder_core::{Error, Result, existing};
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::rules::RulesResponse;
use larder_policy::selective_sync::{Placement, Rule, RulesChange};
use larder_system::shell::shell_quote;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum size of a file with rules.
const MAX_RULES_BYTES: u64 = 64 << 10;

/// Manage the rules for which files a device keeps or hides
#[derive(Args, Debug)]
pub struct RulesArgs {
    /// Path in the mounted project [default: all projects for a list; for a change, the current
    /// directory or the only mounted project]
    #[arg(long = "in", global = true, value_name = "PATH")]
    place: Option<PathBuf>,
    /// Manage the rules of another device, as shown by `larder access list`
    #[arg(long, global = true, value_name = "ID")]
    device: Option<String>,
    #[command(subcommand)]
    command: Option<RulesCommand>,
}

/// Subcommands of `larder rules`.
#[derive(Subcommand, Debug)]
enum RulesCommand {
    /// List the rules
    List,
    /// Append a rule; when several rules match a path, the last one wins
    Add {
        /// pin, on-demand or exclude, followed by a folder or a pattern, such as exclude Videos,
        /// pin "My Photos" or on-demand "*.iso"
        #[arg(required = true, value_name = "RULE")]
        rule: Vec<String>,
        /// Apply the rule only to the folder and the files directly in it
        #[arg(long)]
        no_subfolders: bool,
    },
    /// Remove a rule
    Remove {
        /// Rule number, or the text of the rule
        #[arg(required = true, value_name = "RULE")]
        rule: Vec<String>,
        /// Match a rule that was added with --no-subfolders
        #[arg(long)]
        no_subfolders: bool,
    },
    /// Replace all rules with the rules in a file, one per line
    Set {
        /// File to read, or - for standard input
        file: PathBuf,
    },
}

/// Stop keeping a pinned file or folder on this device
#[derive(Args, Debug)]
pub struct UnpinArgs {
    /// Pinned file or folder. Pins below it are removed too
    path: PathBuf,
}

/// Hide a file or folder on this device; it stays on the server
#[derive(Args, Debug)]
pub struct ExcludeArgs {
    /// File or folder in a mount
    path: PathBuf,
}

/// Show an excluded file or folder on this device again
#[derive(Args, Debug)]
pub struct IncludeArgs {
    /// Excluded file or folder. Exclusions below it are removed too
    path: PathBuf,
}

impl RulesArgs {
    /// Applies the subcommand's change, if any, and prints the rules.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount or a rule is malformed; errors from applying
    /// the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let change = match self.command {
            Some(command) => command.change()?,
            None => None,
        };
        if let Some(RulesChange::Add(line)) = &change
            && self.place.is_none()
            && self.device.is_none()
        {
            reject_local_path(line)?;
        }

        let request = |_| ControlRequest::Rules {
            device: self.device.clone(),
            change: change.clone(),
        };
        let folders = match (&self.place, &context.options.data) {
            // Each project numbers its own rules, so a change applies to only one.
            (Some(path), _) if change.is_some() => vec![path.clone()],
            (Some(path), _) => split_by_project(path)?,
            (None, Some(_)) => Vec::new(),
            (None, None) => default_folders(change.is_some())?,
        };
        if folders.is_empty() {
            let response = client::execute(&context.store()?, request(Vec::new()), &|_| {})?;
            print_rules(context, None, response)?;
            return Ok(ExitCode::SUCCESS);
        }
        send_and_print(context, folders, request)
    }
}

impl UnpinArgs {
    /// Removes the pin rules and prints the remaining rules.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from applying the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let folders = split_by_project(&follow_symlinks(&self.path)?)?;
        send_and_print(context, folders, |path| ControlRequest::Unpin { path })
    }
}

impl ExcludeArgs {
    /// Adds an exclude rule and prints all rules.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from applying the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let folders = split_by_project(&self.path)?;
        send_and_print(context, folders, |path| ControlRequest::Exclude { path })
    }
}

impl IncludeArgs {
    /// Changes the rules so that the path is shown, and prints them.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from applying the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let folders = split_by_project(&self.path)?;
        send_and_print(context, folders, |path| ControlRequest::Include { path })
    }
}

impl RulesCommand {
    /// Returns the change to make; `None` for `list`.
    fn change(self) -> Result<Option<RulesChange>> {
        Ok(match self {
            RulesCommand::List => None,
            RulesCommand::Add {
                rule,
                no_subfolders,
            } => Some(RulesChange::Add(join_rule(&rule, no_subfolders))),
            RulesCommand::Remove {
                rule,
                no_subfolders,
            } => Some(RulesChange::Remove(join_rule(&rule, no_subfolders))),
            RulesCommand::Set { file } => Some(RulesChange::Set(read_rules_file(&file)?)),
        })
    }
}

/// Sends a request for each of `paths`, which are in different projects, and prints the rules.
/// `request` gets the path within the project.
pub(super) fn send_and_print(
    context: &CliContext,
    paths: Vec<PathBuf>,
    request: impl Fn(Vec<u8>) -> ControlRequest,
) -> Result<ExitCode> {
    let has_several = paths.len() > 1;
    for_each_drive(paths, |path| {
        let (source, target) = remote(&path)?;
        let store = context.store_in(Some(source))?;
        match client::execute(&store, request(target.bytes()), &|_| {}) {
            Ok(response) if has_several => print_rules(context, Some(&path), response),
            Err(error) if has_several => Err(error.context(path.display())),
            response => print_rules(context, None, response?),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the rules in `response`, below the name of their project's `folder` if one is given.
fn print_rules(context: &CliContext, folder: Option<&Path>, mut response: Value) -> Result<()> {
    let rules: RulesResponse = client::decode(&response)?;
    let mut text = format_rules(&rules);
    if let Some(folder) = folder {
        text = format!("{}:\n{text}\n", pasteable(folder));
        response["folder"] = json!(folder.to_string_lossy());
    }
    context.print(&text, &response);

    for rule in &rules.unmatched {
        eprintln!(
            "larder: the rule `{}` matches nothing; its path starts at the top of the project",
            escape::line(rule)
        );
    }
    Ok(())
}

/// Rejects a rule whose path names a file on this machine, but means another one in the project.
/// An example is `exclude Old` in a subfolder that contains `Old`.
fn reject_local_path(line: &str) -> Result<()> {
    // A malformed rule is reported when it is applied.
    let Ok(rule) = line.parse::<Rule>() else {
        return Ok(());
    };
    let Some(rule_path) = rule.path().filter(|path| !path.is_root()) else {
        return Ok(());
    };

    let local_path = Path::new(".").join(rule.pattern.as_str());
    let Ok((_, target)) = remote(&local_path) else {
        return Ok(());
    };
    if target.path == rule_path || local_path.symlink_metadata().is_err() {
        return Ok(());
    }

    let command = match rule.placement {
        Placement::Pinned => "pin",
        Placement::OnDemand => "include",
        Placement::Excluded => "exclude",
    };
    let message = format!(
        "a rule's path starts at the top of the project, where this path is {}",
        target.path
    );
    let hint = format!(
        "run `larder {command} {}`",
        shell_quote(rule.pattern.as_str())
    );
    Err(Error::invalid(message).with_hint(hint))
}

/// Returns the folders of all mounted projects. For a change, returns the current directory if it is
/// in one of them. The list is empty if there is no remote mount.
///
/// # Errors
/// `Invalid` if a change could apply to several projects.
fn default_folders(is_change: bool) -> Result<Vec<PathBuf>> {
    let current_dir = PathBuf::from(".");
    if is_change && remote(&current_dir).is_ok() {
        return Ok(vec![current_dir]);
    }

    let projects = existing(mounted())?.unwrap_or_default();
    if is_change && !projects.is_empty() {
        only(&projects).map_err(|error| error.with_hint("choose one with --in PATH"))?;
    }
    Ok(projects.into_iter().map(|(_, dir)| dir).collect())
}

/// Joins shell arguments into one rule, quoting arguments that contain whitespace. A single
/// argument is taken as the whole rule.
fn join_rule(words: &[String], no_subfolders: bool) -> String {
    let quoted = |word: &String| {
        if word.contains(char::is_whitespace) && words.len() > 1 {
            format!("\"{}\"", word.replace('"', "\\\""))
        } else {
            word.clone()
        }
    };
    let mut parts: Vec<String> = words.iter().map(quoted).collect();
    if no_subfolders {
        parts.push("--no-subfolders".to_owned());
    }
    parts.join(" ")
}

fn read_rules_file(file: &Path) -> Result<String> {
    let mut text = Vec::new();
    // Read one byte past the limit to detect a file that is too large.
    let read = if file == Path::new("-") {
        std::io::stdin()
            .take(MAX_RULES_BYTES + 1)
            .read_to_end(&mut text)
    } else {
        std::fs::File::open(file)
            .and_then(|file| file.take(MAX_RULES_BYTES + 1).read_to_end(&mut text))
    };
    read.map_err(|e| Error::io(file.display().to_string(), e))?;
    if text.len() as u64 > MAX_RULES_BYTES {
        return Err(Error::invalid(format!(
            "{} is larger than {MAX_RULES_BYTES} bytes",
            file.display()
        )));
    }
    String::from_utf8(text)
        .map_err(|_| Error::invalid(format!("{} is not valid UTF-8", file.display())))
}

fn format_rules(response: &RulesResponse) -> String {
    let RulesResponse {
        rules,
        by,
        on,
        changed,
        ..
    } = response;

    let mut lines: Vec<String> = (1..)
        .zip(rules)
        .map(|(number, rule)| format!("{number:>3}  {rule}"))
        .collect();
    if lines.is_empty() {
        lines.push("No rules: all files are shown, and fetched on demand".into());
    }
    for rule in &response.original_rules {
        lines.push(format!(
            "Moved, but synced and published folders still obey the original: {rule}"
        ));
    }

    if !by.is_empty() {
        let on = if on.is_empty() {
            String::new()
        } else {
            format!(" on {on}")
        };
        lines.push(format!(
            "Set by {by}{on}, {}",
            changed.as_deref().map(to_local).unwrap_or_default()
        ));
    }

    match response.missing_bytes {
        None => {}
        Some(0) => lines.push("Everything is already on this device".to_owned()),
        Some(missing) => lines.push(format!("{} will be fetched", size(missing))),
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shell_arguments_are_joined_into_one_rule() {
        let line = |words: &[&str], flag| {
            join_rule(
                &words
                    .iter()
                    .map(|word| String::from(*word))
                    .collect::<Vec<_>>(),
                flag,
            )
        };
        assert_eq!(line(&["exclude Videos"], false), "exclude Videos");
        assert_eq!(
            line(&["pin", "My Photos"], true),
            "pin \"My Photos\" --no-subfolders"
        );
    }
}
