//! Arranges the help: commands in groups, and the options that every command accepts on one page only.

use clap::{Arg, Command};
use std::fmt::Write;

/// The commands of the first page by subject, as in docs/guide/commands.md. All others are below `admin`.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Begin", &["up", "login", "mount", "umount", "status", "doctor"]),
    ("Use files", &["copy", "send", "receive", "sync", "publish", "search"]),
    ("Undo", &["versions", "deleted", "restore", "undo", "conflicts"]),
    ("Decide what is on this device", &["pin", "unpin", "free", "fetch", "pause", "resume", "limit"]),
    ("Let others in", &["user", "project", "share", "invite", "access"]),
    ("Everything else", &["admin"]),
];

/// Settings that belong in the configuration file. Only man pages and the guide show them as options.
const SETTINGS: [&str; 29] = [
    "audit_days",
    "cache_mib",
    "client_timeout",
    "copy_keep",
    "copy_lag",
    "copy_local_size",
    "direct_port",
    "drive_size",
    "indexers",
    "oidc_client_id",
    "oidc_client_secret",
    "oidc_issuer",
    "oidc_label",
    "oidc_link_by_email",
    "oidc_sign_up",
    "peers",
    "reader_deadline",
    "requests_per_user",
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

/// Hides the options that every command accepts from the pages of single commands.
pub fn without_repeats(program: Command) -> Command {
    let common = program.get_arguments().filter(|option| option.is_global_set());
    // Options are only copied to commands that do not have them, and these hidden ones go to inner commands.
    let hidden: Vec<Arg> = common.map(|option| option.clone().hide(true)).collect();
    program.mut_subcommands(|command| command.args(&hidden))
}

/// Arranges the help of the program and of its commands for `--help`.
pub fn arranged(program: Command) -> Command {
    let header = *program.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {}{header}Options of every command:{header:#}\n{{options}}\n\n\
         `larder COMMAND --help` describes a command.",
        groups(&program)
    );
    with_notes(without_repeats(program)).mut_args(shown).help_template(template)
}

/// Lists the commands by subject.
fn groups(program: &Command) -> String {
    let header = program.get_styles().get_header();
    let literal = program.get_styles().get_literal();
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut list = String::new();
    for (subject, names) in GROUPS {
        writeln!(list, "{header}{subject}:{header:#}").expect("a String takes all");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            writeln!(list, "  {literal}{name:width$}{literal:#}  {about}").expect("a String takes all");
        }
        list.push('\n');
    }
    list
}

/// Says on the page of each command where the other options are.
fn with_notes(program: Command) -> Command {
    program.mut_subcommands(|command| {
        let note = "`larder --help` lists the options of every command.";
        with_notes(command).mut_args(shown).after_help(note)
    })
}

/// Hides the present value of the environment variable of an option, and a setting as a whole.
fn shown(option: Arg) -> Arg {
    let is_setting = SETTINGS.contains(&option.get_id().as_str());
    let option = option.hide_env_values(true);
    // Some are hidden already.
    if is_setting { option.hide(true) } else { option }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Cli;
    use clap::CommandFactory;
    use std::path::{Path, PathBuf};

    /// Returns what `--help` prints on a terminal of 80 columns, first for the program, then for each
    /// command.
    fn pages() -> Vec<String> {
        let program = Cli::command();
        let mut pages = Vec::new();
        let mut lines = vec!["larder".to_owned()];
        while let Some(line) = lines.pop() {
            let names = line.split(' ').skip(1);
            let command = names.fold(&program, |command, name| command.find_subcommand(name).expect(name));
            lines.extend(command.get_subcommands().map(|inner| format!("{line} {}", inner.get_name())));
            let asked = format!("{line} --help");
            let page = arranged(Cli::command().term_width(80)).try_get_matches_from(asked.split(' '));
            pages.push(page.expect_err("the help is printed").render().to_string());
        }
        pages
    }

    #[test]
    fn help_fits_a_terminal_of_80_columns() {
        for page in pages() {
            for line in page.lines().map(str::trim_end).filter(|line| !line.starts_with("Usage: ")) {
                assert!(line.chars().count() <= 80, "{line}");
            }
        }
    }

    #[test]
    fn no_default_is_shown_twice() {
        for page in pages() {
            let words = page.split_whitespace().collect::<Vec<_>>().join(" ");
            let between = words.split("[default: ").skip(1).filter_map(|text| text.strip_suffix("] "));
            let doubled: Vec<&str> = between.filter(|value| !value.contains(']')).collect();
            assert!(doubled.is_empty(), "{doubled:?}: {page}");
        }
    }

    #[test]
    fn each_command_is_in_one_group_and_in_the_guide() {
        let guide = include_str!("../../../docs/guide/commands.md");
        let is_in_guide = |command: &str| {
            guide.lines().filter(|line| line.starts_with("| `larder ")).any(|line| {
                let words = line.split(|letter: char| !letter.is_ascii_alphabetic());
                words.filter(|word| !word.is_empty()).take(5).any(|word| word == command)
            })
        };
        let program = Cli::command();
        let grouped: Vec<&str> = GROUPS.into_iter().flat_map(|(_, names)| names.iter().copied()).collect();
        let mut names: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        assert_eq!((names.len(), grouped.len()), (30, 30));
        let admin = program.find_subcommand("admin").expect("there is `larder admin`");
        names.extend(admin.get_subcommands().map(Command::get_name));
        for command in names {
            assert!(is_in_guide(command), "{command} is not in the guide");
        }
        for (subject, _) in GROUPS {
            assert!(guide.contains(&format!("\n## {subject}\n")), "{subject}");
        }
    }

    /// Returns the README and the pages of the guide.
    fn guide() -> Vec<String> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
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
        for letter in line.chars() {
            match letter {
                '"' => is_quoted = !is_quoted,
                '#' | '|' | '>' if !is_quoted => break,
                ' ' if !is_quoted => words.push(String::new()),
                _ => words.last_mut().expect("there is a word").push(letter),
            }
        }
        words.retain(|word| !word.is_empty());
        words
    }

    #[test]
    fn examples_in_the_guide_are_valid_commands() {
        let mut tried = 0;
        for page in guide() {
            // Every second part is a block of code.
            for line in page.split("```").skip(1).step_by(2).flat_map(str::lines) {
                let line = line.trim_start_matches("$ ").trim_start_matches("sudo ");
                if line.starts_with("larder ") {
                    let refused = Cli::command().try_get_matches_from(words(line)).err();
                    assert!(refused.is_none(), "{line}: {refused:?}");
                    tried += 1;
                }
            }
        }
        assert!(tried > 0, "the guide has no examples");
    }

    #[test]
    fn options_in_the_guide_exist() {
        let options = |command: &Command| -> Vec<String> {
            command.get_arguments().filter_map(Arg::get_long).map(str::to_owned).collect()
        };
        let is_separator = |letter: char| letter != '-' && !letter.is_ascii_lowercase();
        for page in guide() {
            // These may be summaries, such as `larder search TEXT [--limit N]`.
            for code in page.split('`').filter(|code| code.starts_with("larder ")) {
                let mut command = Cli::command();
                let mut known = options(&command);
                known.push("help".to_owned());
                for word in code.split(is_separator).skip(1) {
                    if let Some(inner) = command.find_subcommand(word).cloned() {
                        known.extend(options(&inner));
                        command = inner;
                    } else if let Some(option) = word.strip_prefix("--") {
                        assert!(known.iter().any(|name| name == option), "{code}: there is no --{option}");
                    }
                }
            }
        }
    }

    #[test]
    fn policies_are_spelled_with_hyphens() {
        assert!(pages().iter().all(|page| !page.contains("keep_")));
        for command in ["sync a b --resolve", "admin schedule create a b --resolve", "mount a b --conflicts"]
        {
            let line = format!("larder {command} keep-newest");
            assert!(Cli::command().try_get_matches_from(line.split(' ')).is_ok(), "{line}");
        }
    }

    #[test]
    fn random_text_may_begin_with_a_hyphen_in_each_command() {
        // The arguments for positions in lists and for secrets. Ids are hexadecimal.
        let is_random = |argument: &&Arg| ["after", "link"].contains(&argument.get_id().as_str());
        let mut found = 0;
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            found += command.get_arguments().filter(is_random).count();
            commands.extend(command.get_subcommands().cloned());
        }
        let tried = [&["admin", "audit", "--after"][..], &["deleted", "--after"], &["invite", "accept"]];
        assert_eq!(found, tried.len(), "a new one needs `allow_hyphen_values`, and its place here");
        for words in tried {
            for text in ["-LgoC", "-help", "--goC", "-5.7.61"] {
                let line = [&["larder"][..], words, &[text, "--json"]].concat();
                let matches = arranged(Cli::command()).try_get_matches_from(&line);
                assert!(matches.is_ok_and(|matches| matches.get_flag("json")), "{line:?}");
            }
        }
    }

    #[test]
    fn only_the_first_page_lists_the_options_of_every_command() {
        let listed: Vec<bool> = pages().iter().map(|page| page.contains("--encryption-key")).collect();
        assert!(listed[0] && !listed[1..].contains(&true));
        let arguments = ["larder", "user", "list", "--json", "--data", "/data"];
        let matches = arranged(Cli::command()).try_get_matches_from(arguments).expect("they are accepted");
        assert!(matches.get_flag("json") && matches.contains_id("data"));
    }
}
