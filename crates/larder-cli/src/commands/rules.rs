//! `larder pin`, `unpin` and `admin rules`. `control::rules` answers them, and `larder-policy` parses the
//! text of a rule.

use crate::cli::context::CliContext;
use crate::cli::output::size;
use crate::cli::target::{only_remote, remote};
use crate::control::client;
use crate::control::protocol::ControlRequest;
use crate::control::rules::RulesAnswer;
use crate::time::local;
use clap::{Args, Subcommand};
use larder_core::{Error, ErrorKind, Result};
use larder_policy::rules::RulesChange;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum size of a file with rules.
const RULES_MAX_BYTES: u64 = 64 << 10;

/// Show or change which files a device keeps, shows or hides
#[derive(Args, Debug)]
pub struct RulesArgs {
    /// Path in a mount of a server's project [default: the current directory, or the only such mount]
    #[arg(long = "in", global = true, value_name = "PATH")]
    place: Option<PathBuf>,
    /// Id of another device, as shown by `larder access list`
    #[arg(long, global = true, value_name = "ID")]
    device: Option<String>,
    #[command(subcommand)]
    command: Option<RulesCommand>,
}

/// Subcommands of `larder admin rules`.
#[derive(Subcommand, Debug)]
enum RulesCommand {
    /// List the rules
    List,
    /// Add a rule at the end; the last one that matches a path applies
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
        /// Number of the rule, or its text
        #[arg(required = true, value_name = "RULE")]
        rule: Vec<String>,
        /// Match a rule that was added with --no-subfolders
        #[arg(long)]
        no_subfolders: bool,
    },
    /// Replace all rules with those in a file, one per line
    Set {
        /// File, or - for standard input
        file: PathBuf,
    },
}

/// Always keep a file or folder on this device
#[derive(Args, Debug)]
pub struct PinArgs {
    /// File or folder in a mount of a server's project
    path: PathBuf,
}

/// Remove the `pin` rule of a file or folder
#[derive(Args, Debug)]
pub struct UnpinArgs {
    /// File or folder
    path: PathBuf,
}

impl RulesArgs {
    /// Changes the rules if a subcommand does, and prints them.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects, and for rules that do not parse;
    /// errors of the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let change = self.command.map(RulesCommand::change).transpose()?.flatten();
        let data = match (&self.place, &context.common.data) {
            (Some(path), _) => Some(remote(path)?.0),
            (None, Some(data)) => Some(data.clone()),
            (None, None) => usual()?,
        };
        answer(context, data, ControlRequest::Rules { device: self.device, change })
    }
}

impl PinArgs {
    /// Adds the rule, and prints all.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects; errors of the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (data, target) = remote(&self.path)?;
        answer(context, Some(data), ControlRequest::Pin { path: target.bytes() })
    }
}

impl UnpinArgs {
    /// Removes the rule, and prints the others.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects; errors of the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let (data, target) = remote(&self.path)?;
        answer(context, Some(data), ControlRequest::Unpin { path: target.bytes() })
    }
}

impl RulesCommand {
    /// Returns the change to make; `None` for `list`.
    fn change(self) -> Result<Option<RulesChange>> {
        Ok(match self {
            RulesCommand::List => None,
            RulesCommand::Add { rule, no_subfolders } => {
                Some(RulesChange::Add(line_of(&rule, no_subfolders)))
            }
            RulesCommand::Remove { rule, no_subfolders } => {
                Some(RulesChange::Remove(line_of(&rule, no_subfolders)))
            }
            RulesCommand::Set { file } => Some(RulesChange::Set(text_of(&file)?)),
        })
    }
}

/// Sends `request` to the drive in `data`, or to the default one, and prints the rules.
fn answer(context: &CliContext, data: Option<PathBuf>, request: ControlRequest) -> Result<ExitCode> {
    let answer = client::ask(&context.store_in(data)?, request, &|_| {})?;
    context.print(&listed(&client::decoded(&answer)?), &answer);
    Ok(ExitCode::SUCCESS)
}

/// Returns the mount of a server's project that holds the current directory, else the only such
/// mount. `None` means the default drive.
fn usual() -> Result<Option<PathBuf>> {
    if let Ok((data, _)) = remote(Path::new(".")) {
        return Ok(Some(data));
    }
    match only_remote() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) if error.kind() == ErrorKind::Invalid => Err(error.advise("name it with --in PATH")),
        found => found.map(Some),
    }
}

/// Joins shell arguments into the text of one rule, and quotes those with white space. A single
/// argument is the whole rule.
fn line_of(words: &[String], no_subfolders: bool) -> String {
    let quoted = |word: &String| {
        if word.contains(char::is_whitespace) && words.len() > 1 {
            format!("\"{}\"", word.replace('"', "\\\""))
        } else {
            word.clone()
        }
    };
    let flag = no_subfolders.then(|| "--no-subfolders".to_owned());
    words.iter().map(quoted).chain(flag).collect::<Vec<_>>().join(" ")
}

fn text_of(file: &Path) -> Result<String> {
    let mut text = Vec::new();
    let read = if file == Path::new("-") {
        std::io::stdin().take(RULES_MAX_BYTES + 1).read_to_end(&mut text)
    } else {
        std::fs::File::open(file).and_then(|file| file.take(RULES_MAX_BYTES + 1).read_to_end(&mut text))
    };
    read.map_err(|e| Error::io(file.display().to_string(), e))?;
    if text.len() as u64 > RULES_MAX_BYTES {
        return Err(Error::invalid(format!("{}: more than {RULES_MAX_BYTES} bytes", file.display())));
    }
    String::from_utf8(text).map_err(|_| Error::invalid(format!("{} is not in UTF-8", file.display())))
}

fn listed(answer: &RulesAnswer) -> String {
    let RulesAnswer { rules, by, on, changed, .. } = answer;
    let mut lines: Vec<String> =
        (1..).zip(rules).map(|(number, rule)| format!("{number:>3}  {rule}")).collect();
    if lines.is_empty() {
        lines.push("No rules: everything is shown, and fetched when it is opened".into());
    }
    if !by.is_empty() {
        let on = if on.is_empty() { String::new() } else { format!(" on {on}") };
        lines.push(format!("Set by {by}{on}, {}", changed.as_deref().map(local).unwrap_or_default()));
    }
    match answer.missing_bytes {
        None => {}
        Some(0) => lines.push("All of it is on this device already".to_owned()),
        Some(missing) => lines.push(format!("{} will be fetched", size(missing))),
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_a_shell_are_one_rule() {
        let line = |words: &[&str], flag| {
            line_of(&words.iter().map(|word| String::from(*word)).collect::<Vec<_>>(), flag)
        };
        assert_eq!(line(&["exclude Videos"], false), "exclude Videos");
        assert_eq!(line(&["pin", "My Photos"], true), "pin \"My Photos\" --no-subfolders");
    }
}
