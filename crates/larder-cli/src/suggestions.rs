//! Suggests what the user may have meant by an unknown command or option.
//!
//! clap's own suggestions only compare letters, and loosely, so they offer `search` for `start`.

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Larder's commands and options, each with the words that other programs use for it.
const SYNONYMS: &[(&str, &[&str])] = &[
    ("up", &["start", "serve", "server", "run", "init"]),
    ("stop", &["quit", "shutdown", "down", "kill"]),
    ("status", &["info"]),
    ("copy", &["cp", "upload", "download", "get", "put"]),
    ("search", &["find"]),
    ("versions", &["history", "log"]),
    ("deleted", &["trash"]),
    ("restore", &["undelete", "recover"]),
    ("share", &["link"]),
    ("block", &["unblock"]),
    ("user", &["password", "passwd"]),
    ("project", &["invite"]),
    ("add", &["create", "new"]),
    ("list", &["ls", "show"]),
    ("change", &["edit", "update", "set", "rename"]),
    ("remove", &["delete", "del", "rm", "revoke"]),
    ("run", &["now", "start"]),
    ("--version", &["version"]),
    (
        "--listen",
        &["--port", "--bind", "--host", "--address", "--addr"],
    ),
    ("--daemon", &["--background", "--detach", "-d"]),
    ("--yes", &["--force", "-y"]),
];
/// If more names than this match, none of them is a likely guess.
const MAX_SUGGESTIONS: usize = 3;
/// A name may differ from the user's word by one edit for every this many characters.
const CHARACTERS_PER_TYPO: usize = 3;
/// The most edits by which a name may differ from the user's word.
const MAX_TYPOS: usize = 2;

/// Replaces the tips in an error from parsing `arguments`, which exclude the program's name.
pub fn with_tip(mut error: clap::Error, mut cli: Command, arguments: &[String]) -> clap::Error {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(word) = unknown.map(ToString::to_string) else {
        return error;
    };

    // This copies the global options to all commands.
    cli.build();
    let mut command = &cli;
    let mut path = cli.get_name().to_owned();
    for argument in arguments.iter().take_while(|argument| **argument != word) {
        if let Some(subcommand) = command.find_subcommand(argument) {
            command = subcommand;
            path = format!("{path} {argument}");
        }
    }

    error.remove(ContextKind::SuggestedSubcommand);
    if error.remove(ContextKind::SuggestedArg).is_some() {
        // The usage line includes clap's guess.
        error.remove(ContextKind::Usage);
    }
    if let Some(tip) = tip(command, &path, &word) {
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

/// Returns advice for an unknown `word` that follows the command at `path`.
fn tip(command: &Command, path: &str, word: &str) -> Option<String> {
    // `backup restart` has the same name, but erases the backup.
    if path == "larder" && word == "restart" {
        return Some("run `larder stop`, and then `larder up`".to_owned());
    }

    let names = candidates(command, &word.to_lowercase());
    if (1..=MAX_SUGGESTIONS).contains(&names.len()) {
        let lines: Vec<_> = names
            .iter()
            .map(|name| format!("`{path} {name}`"))
            .collect();
        return Some(format!("did you mean {}?", lines.join(" or ")));
    }

    match path {
        "larder share" if !word.starts_with('-') => Some(format!(
            "to create a share link, run `larder share add {word}`"
        )),
        "larder backup" if word.contains('/') => Some(format!(
            "to start a backup, run `larder up --backup {word}`"
        )),
        _ => None,
    }
}

/// Returns the subcommands and options of `command` that `word` most likely stands for.
fn candidates(command: &Command, word: &str) -> Vec<String> {
    let options = command
        .get_arguments()
        .filter_map(|option| option.get_long());
    let mut names: Vec<String> = options.map(|long| format!("--{long}")).collect();
    names.extend(
        command
            .get_subcommands()
            .map(|child| child.get_name().to_owned()),
    );

    if let Some(name) = names.iter().find(|name| spellings(name).contains(&word)) {
        return vec![name.clone()];
    }
    let nested = nested_commands(command, word);
    if !nested.is_empty() {
        return nested;
    }

    names.retain(|name| name.starts_with('-') == word.starts_with('-'));
    let length = word.trim_start_matches('-').len();
    let max_typos = MAX_TYPOS.min(length / CHARACTERS_PER_TYPO);
    let typos = |name: &String| strsim::damerau_levenshtein(name, word);
    match names.iter().map(typos).min() {
        Some(fewest) if fewest <= max_typos => names.retain(|name| typos(name) == fewest),
        _ => names.retain(|name| name.starts_with(word) || word.starts_with(&format!("{name}-"))),
    }
    names
}

/// Finds commands one level further down, such as `admin scrub` for `scrub`, or `user add` for
/// `adduser`.
fn nested_commands(command: &Command, word: &str) -> Vec<String> {
    let mut found = Vec::new();
    for group in command.get_subcommands() {
        let noun = group.get_name();
        let rest = word.strip_prefix(noun).or(word.strip_suffix(noun));
        let verb = rest.unwrap_or_default().trim_matches(['-', '_']);

        for name in group.get_subcommands().map(Command::get_name) {
            if name == word || spellings(name).contains(&verb) {
                found.push(format!("{noun} {name}"));
            }
        }
    }
    found
}

/// Returns a name and its synonyms.
fn spellings(name: &str) -> Vec<&str> {
    let mut all = vec![name];
    if let Some((_, synonyms)) = SYNONYMS.iter().find(|(own, _)| *own == name) {
        all.extend(*synonyms);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::CommandFactory;

    fn error_for(line: &str) -> String {
        let words: Vec<String> = format!("larder {line}")
            .split(' ')
            .map(str::to_owned)
            .collect();
        let error = Cli::command().try_get_matches_from(&words).expect_err(line);
        with_tip(error, Cli::command(), &words[1..]).to_string()
    }

    #[test]
    fn typos_and_the_words_of_other_programs_get_one_suggestion() {
        for (line, meant) in [
            ("start", "up"),
            ("stauts", "status"),
            ("unmount", "umount"),
            ("adduser", "user add"),
            ("userdel", "user remove"),
            ("scrub", "admin scrub"),
            ("version", "--version"),
            ("--json user create anna", "user add"),
            ("share delete", "share remove"),
            ("up --port=8080", "up --listen"),
            ("up --lisen 8080", "up --listen"),
            ("up --data-dir x", "up --data"),
        ] {
            let error = error_for(line);
            assert!(
                error.contains(&format!("did you mean `larder {meant}`?")),
                "{error}"
            );
            assert_eq!(error.matches("tip:").count(), 1, "{error}");
        }
    }

    #[test]
    fn unrelated_words_get_no_suggestion() {
        for line in ["frobnicate", "user anna", "mount --readonly"] {
            let error = error_for(line);
            assert!(!error.contains("tip:"), "{error}");
        }
    }

    #[test]
    fn guessed_ways_to_do_a_task_get_the_real_command() {
        for (line, meant) in [
            ("share photos/2026", "share add photos/2026"),
            ("backup /mnt/usb", "up --backup /mnt/usb"),
            ("restart", "stop"),
        ] {
            let error = error_for(line);
            assert!(error.contains(&format!("run `larder {meant}`")), "{error}");
        }
    }
}
