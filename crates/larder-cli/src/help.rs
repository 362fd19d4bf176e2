//! Lays out `--help`: groups the commands by topic, and lists the global options only on the
//! top-level page.

use crate::examples;
use clap::{Arg, Command};
use std::fmt::Write;

/// Top-level commands by topic. All other commands are under `admin`.
pub const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Get started",
        &["up", "mount", "status", "user", "share", "restore"],
    ),
    (
        "Connect and disconnect",
        &["login", "logout", "umount", "stop", "doctor"],
    ),
    (
        "Work with files",
        &[
            "copy", "send", "receive", "sync", "publish", "folders", "search",
        ],
    ),
    (
        "Recover files",
        &["versions", "deleted", "undo", "conflicts"],
    ),
    (
        "Manage this device",
        &[
            "pin",
            "unpin",
            "exclude",
            "include",
            "rules",
            "free",
            "fetch",
            "push",
            "transfers",
            "pause",
            "resume",
            "limit",
            "block",
        ],
    ),
    ("Manage projects and access", &["project", "access"]),
    ("Back up", &["backup", "export"]),
    ("Advanced", &["admin"]),
];

/// Settings that belong in the configuration file. Only man pages and the guide show them as
/// options.
const HIDDEN_SETTINGS: [&str; 30] = [
    "admin_only_schedules",
    "audit_days",
    "backup_interval",
    "backup_local_size",
    "backup_retention",
    "cache_mib",
    "client_timeout",
    "direct_port",
    "drive_size",
    "oidc_client_id",
    "oidc_client_secret",
    "oidc_issuer",
    "oidc_label",
    "oidc_link_by_email",
    "oidc_sign_up",
    "peers",
    "reader_deadline",
    "requests_per_user",
    "require_second_factor",
    "room_bandwidth",
    "room_file_max",
    "room_transfers",
    "room_types",
    "room_user_transfers",
    "tls_acme_ca",
    "tls_acme_directory",
    "tls_acme_email",
    "upload_chunk_size",
    "upload_days",
    "uploads_per_user",
];

/// Hides the global options from the help pages of subcommands.
pub fn hide_global_options(cli: Command) -> Command {
    let global_options = cli.get_arguments().filter(|option| option.is_global_set());
    // clap only propagates a global option to commands that lack it, so these hidden copies take
    // precedence and propagate to nested commands.
    let hidden: Vec<Arg> = global_options
        .map(|option| option.clone().hide(true))
        .collect();
    cli.mut_subcommands(|command| command.args(&hidden))
}

/// Applies the `--help` layout to the program and all its commands.
pub fn apply_layout(cli: Command) -> Command {
    let header = *cli.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {}{header}Global options:{header:#}\n{{options}}\n\n\
         Run `larder COMMAND --help` for more information about a command.\n\n{}",
        groups(&cli),
        examples::section("larder", &header)
    );
    with_footers(hide_global_options(cli), "larder")
        .mut_args(hide_details)
        .help_template(template)
}

/// Lists the commands by topic.
fn groups(cli: &Command) -> String {
    let header = cli.get_styles().get_header();
    let literal = cli.get_styles().get_literal();
    let width = cli
        .get_subcommands()
        .map(|command| command.get_name().len())
        .max()
        .unwrap_or(0);
    let mut list = String::new();
    for (topic, names) in GROUPS {
        writeln!(list, "{header}{topic}:{header:#}").expect("writing to a String succeeds");
        for command in names.iter().filter_map(|name| cli.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            writeln!(list, "  {literal}{name:width$}{literal:#}  {about}")
                .expect("writing to a String succeeds");
        }
        list.push('\n');
    }
    list
}

/// Appends a pointer to the global options, and examples, to the help page of each command under
/// `path`.
fn with_footers(cli: Command, path: &str) -> Command {
    cli.mut_subcommands(|command| {
        let path = format!("{path} {}", command.get_name());
        let examples = examples::section(&path, command.get_styles().get_header());
        let note = format!("Run `larder --help` to see the global options.\n\n{examples}");
        with_footers(command, &path)
            .mut_args(hide_details)
            .after_help(note)
    })
}

/// Hides the current value of an option's environment variable. Options in `HIDDEN_SETTINGS` are
/// hidden entirely.
fn hide_details(option: Arg) -> Arg {
    let is_setting = HIDDEN_SETTINGS.contains(&option.get_id().as_str());
    let option = option.hide_env_values(true);
    // Do not call `hide(false)`, because some options are already hidden.
    if is_setting {
        option.hide(true)
    } else {
        option
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cli;
    use clap::CommandFactory;
    use std::path::{Path, PathBuf};
    use std::sync::LazyLock;

    /// Returns all commands, such as `larder user add`, each before its subcommands.
    fn commands() -> Vec<String> {
        fn add(command: &Command, path: String, all: &mut Vec<String>) {
            all.push(path.clone());
            for subcommand in command.get_subcommands() {
                add(subcommand, format!("{path} {}", subcommand.get_name()), all);
            }
        }
        let mut all = Vec::new();
        add(&Cli::command(), "larder".to_owned(), &mut all);
        all
    }

    /// Returns the `--help` output of `command` on an 80-column terminal.
    fn page(command: &str) -> String {
        let arguments = command.split(' ').chain(["--help"]);
        let page = apply_layout(Cli::command().term_width(80)).try_get_matches_from(arguments);
        page.expect_err("the help is printed").render().to_string()
    }

    /// Returns the page of each of the [`commands`]. Rendering is slow, so tests share the pages.
    fn pages() -> &'static [String] {
        static PAGES: LazyLock<Vec<String>> =
            LazyLock::new(|| commands().iter().map(|command| page(command)).collect());
        &PAGES
    }

    /// After changing help text, run this test with `UPDATE_EXPECT=1`, and review the diff.
    #[test]
    fn help_matches_its_snapshot() {
        let mut all = Vec::new();
        for (command, page) in commands().into_iter().zip(pages()) {
            let lines: Vec<&str> = page.lines().map(str::trim_end).collect();
            all.push(format!("$ {command} --help\n{}\n", lines.join("\n")));
        }
        expect_test::expect_file!["../snapshots/help.txt"].assert_eq(&all.join("\n"));
    }

    #[test]
    fn each_page_ends_with_valid_examples() {
        for (command, page) in commands().into_iter().zip(pages()) {
            let (_, examples) = page.split_once("\nExamples:").expect(&command);
            let mut lines: Vec<&str> = examples.lines().map(str::trim).collect();
            lines.retain(|line| !line.is_empty() && !line.starts_with('#'));
            assert!(!lines.is_empty(), "{command} has no example");
            for line in lines {
                assert!(line.starts_with(&command), "{command}: {line}");
                if let Err(error) = Cli::command().try_get_matches_from(words(line)) {
                    panic!("{line}: {error}");
                }
            }
        }
    }

    #[test]
    fn help_fits_in_80_columns() {
        for page in pages() {
            for line in page
                .lines()
                .map(str::trim_end)
                .filter(|line| !line.starts_with("Usage: "))
            {
                assert!(line.chars().count() <= 80, "{line}");
            }
        }
    }

    #[test]
    fn no_default_is_shown_twice() {
        for page in pages() {
            let words = page.split_whitespace().collect::<Vec<_>>().join(" ");
            let between = words
                .split("[default: ")
                .skip(1)
                .filter_map(|text| text.strip_suffix("] "));
            let doubled: Vec<&str> = between.filter(|value| !value.contains(']')).collect();
            assert!(doubled.is_empty(), "{doubled:?}: {page}");
        }
    }

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let cli = Cli::command();
        let mut grouped: Vec<&str> = GROUPS
            .into_iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        let mut names: Vec<&str> = cli.get_subcommands().map(Command::get_name).collect();
        names.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(names, grouped);
    }

    /// Returns the README and the pages of the guide.
    fn guide() -> Vec<String> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let pages = std::fs::read_dir(root.join("docs/guide")).expect("the guide exists");
        let pages = pages.map(|page| page.expect("the folder is readable").path());
        let pages = pages.filter(|page| page.is_file());
        let read = |page: PathBuf| std::fs::read_to_string(page).expect("the page is readable");
        pages.chain([root.join("README.md")]).map(read).collect()
    }

    /// Splits a line as a shell does, up to a comment, a pipe or a redirection.
    fn words(line: &str) -> Vec<String> {
        let mut words = vec![String::new()];
        let mut is_quoted = false;
        for character in line.chars() {
            match character {
                '"' => is_quoted = !is_quoted,
                '#' | '|' | '>' if !is_quoted => break,
                ' ' if !is_quoted => words.push(String::new()),
                _ => words.last_mut().expect("there is a word").push(character),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn examples_in_the_guide_are_valid_commands() {
        let mut tried = 0;
        for page in guide() {
            // After splitting at the fences, every second part is a code block.
            for line in page.split("```").skip(1).step_by(2).flat_map(str::lines) {
                let line = line.trim_start_matches("$ ").trim_start_matches("sudo ");
                if line.starts_with("larder ") {
                    let rejected = Cli::command().try_get_matches_from(words(line)).err();
                    assert!(rejected.is_none(), "{line}: {rejected:?}");
                    tried += 1;
                }
            }
        }
        assert!(tried > 0, "the guide has no examples");
    }

    #[test]
    fn options_in_the_guide_exist() {
        let options = |command: &Command| -> Vec<String> {
            command
                .get_arguments()
                .filter_map(Arg::get_long)
                .map(str::to_owned)
                .collect()
        };
        let is_separator = |character: char| character != '-' && !character.is_ascii_lowercase();
        for page in guide() {
            // These may be summaries, such as `larder search TEXT [--limit N]`.
            for code in page.split('`').filter(|code| code.starts_with("larder ")) {
                let mut command = Cli::command();
                let mut valid_options = options(&command);
                valid_options.push("help".to_owned());
                for word in code.split(is_separator).skip(1) {
                    if let Some(subcommand) = command.find_subcommand(word).cloned() {
                        valid_options.extend(options(&subcommand));
                        command = subcommand;
                    } else if let Some(option) = word.strip_prefix("--") {
                        assert!(
                            valid_options.iter().any(|name| name == option),
                            "{code}: there is no --{option}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn policies_are_spelled_with_hyphens() {
        assert!(pages().iter().all(|page| !page.contains("keep_")));
        for command in [
            "sync a b --resolve",
            "admin schedule add a b --resolve",
            "mount a b --conflicts",
        ] {
            let line = format!("larder {command} keep-newest");
            assert!(
                Cli::command().try_get_matches_from(line.split(' ')).is_ok(),
                "{line}"
            );
        }
    }

    #[test]
    fn cursors_and_secrets_may_start_with_a_hyphen() {
        // Cursors and secrets are random text. IDs are hexadecimal, so they never start with a
        // hyphen.
        let is_random = |argument: &&Arg| ["after", "link"].contains(&argument.get_id().as_str());
        let mut found = 0;
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            found += command.get_arguments().filter(is_random).count();
            commands.extend(command.get_subcommands().cloned());
        }
        let tried = [
            &["admin", "audit", "--after"][..],
            &["deleted", "--after"],
            &["project", "invite", "accept"],
        ];
        assert_eq!(
            found,
            tried.len(),
            "a new cursor or secret argument needs `allow_hyphen_values` and an entry here"
        );
        for words in tried {
            for text in ["-LgoC", "-help", "--goC", "-5.7.61"] {
                let line = [&["larder"][..], words, &[text, "--json"]].concat();
                let matches = apply_layout(Cli::command()).try_get_matches_from(&line);
                assert!(
                    matches.is_ok_and(|matches| matches.get_flag("json")),
                    "{line:?}"
                );
            }
        }
    }

    #[test]
    fn only_the_top_level_page_lists_global_options() {
        let listed: Vec<bool> = pages()
            .iter()
            .map(|page| page.contains("--encryption-key"))
            .collect();
        assert!(listed[0] && !listed[1..].contains(&true));
        let arguments = ["larder", "user", "list", "--json", "--data", "/data"];
        let matches = apply_layout(Cli::command())
            .try_get_matches_from(arguments)
            .expect("they are accepted");
        assert!(matches.get_flag("json") && matches.contains_id("data"));
    }
}
