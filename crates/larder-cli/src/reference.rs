//! Generates the manual's reference of commands and settings from the definitions that clap parses.
//!
//! Each page starts with a handwritten introduction, and everything after [`MARKER`] is generated.
//! The tests fail if a page is out of date. To update the pages, run
//! `UPDATE_EXPECT=1 cargo test -p larder-cli`.

use crate::help::GROUPS;
use crate::{Cli, examples};
use clap::{Arg, Command, CommandFactory};
use std::fmt::{self, Write};
use std::path::Path;

/// Separates the handwritten part of a page from the generated part.
const MARKER: &str =
    "<!-- The rest of this page is generated. See crates/larder-cli/src/reference.rs. -->\n";

/// Returns all command definitions, with the details that clap only fills in before parsing.
fn definitions() -> Command {
    let mut larder = Cli::command();
    larder.build();
    larder
}

/// Returns true if `option` can also be set in the configuration file.
fn is_setting(option: &Arg) -> bool {
    option.get_env().is_some() && option.get_id() != "config"
}

/// Returns the options of `larder up` that are settings, including the global ones.
fn settings(larder: &Command) -> Vec<&Arg> {
    let up = larder.find_subcommand("up").expect("`larder up` exists");
    up.get_arguments()
        .filter(|option| is_setting(option))
        .collect()
}

fn write_commands(page: &mut String) -> fmt::Result {
    let larder = definitions();
    writeln!(page, "\n## Global options\n")?;
    for option in larder.get_arguments() {
        if option.is_global_set() && !is_setting(option) {
            write_argument(page, option)?;
        }
    }
    for (topic, names) in GROUPS {
        writeln!(page, "\n## {topic}")?;
        for name in names {
            let command = larder
                .find_subcommand(name)
                .expect("each group lists existing commands");
            write_command(page, command, &format!("larder {name}"))?;
        }
    }
    Ok(())
}

/// Describes `command` and its subcommands. `path` is the full name, such as `larder user add`.
fn write_command(page: &mut String, command: &Command, path: &str) -> fmt::Result {
    let about = command
        .get_long_about()
        .or(command.get_about())
        .expect("each command has a description");
    writeln!(
        page,
        "\n### {path}\n\n{}",
        paragraphs(&about.to_string()).join("\n\n")
    )?;

    if !command.is_subcommand_required_set() {
        let usage = command.clone().bin_name(path).render_usage().to_string();
        writeln!(page, "\n```text\n{usage}\n```")?;
        let mut arguments = String::new();
        for argument in command.get_arguments() {
            let is_listed_elsewhere = argument.is_global_set()
                || argument.get_id() == "help"
                || (path == "larder up" && is_setting(argument));
            if !is_listed_elsewhere && !argument.is_hide_set() {
                write_argument(&mut arguments, argument)?;
            }
        }
        if !arguments.is_empty() {
            write!(page, "\n{arguments}")?;
        }
    }

    let mut subcommands = command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help")
        .peekable();
    if subcommands.peek().is_none() {
        writeln!(page, "\n```sh")?;
        for (purpose, line) in examples::for_command(path) {
            writeln!(page, "# {purpose}\n{line}")?;
        }
        writeln!(page, "```")?;
    }
    for inner in subcommands {
        write_command(page, inner, &format!("{path} {}", inner.get_name()))?;
    }
    Ok(())
}

fn write_argument(page: &mut String, argument: &Arg) -> fmt::Result {
    let short = argument
        .get_short()
        .map(|letter| format!("`-{letter}`, "))
        .unwrap_or_default();
    write!(page, "- {short}`{argument}`: {}", description(argument))?;
    if let Some(variable) = argument.get_env() {
        write!(page, " Environment variable: `{}`.", variable.display())?;
    }
    writeln!(page)
}

fn write_settings(page: &mut String) -> fmt::Result {
    let larder = definitions();
    let mut sections: Vec<(&str, Vec<&Arg>)> = vec![("General", Vec::new())];
    for setting in settings(&larder) {
        let heading = match setting.get_help_heading() {
            Some(heading) if !setting.is_global_set() => heading,
            _ => "General",
        };
        match sections
            .iter_mut()
            .find(|(existing, _)| *existing == heading)
        {
            Some((_, section)) => section.push(setting),
            None => sections.push((heading, vec![setting])),
        }
    }

    for (heading, section) in sections {
        writeln!(
            page,
            "\n## {heading}\n\n| Setting | Description |\n|---|---|"
        )?;
        for setting in section {
            let key = setting.get_long().expect("each setting has a flag");
            let variable = setting
                .get_env()
                .expect("each setting has a variable")
                .display();
            writeln!(
                page,
                "| `{key}`<br>`{variable}` | {} |",
                description(setting).replace('|', "\\|")
            )?;
        }
    }
    Ok(())
}

/// Returns the help text of `argument` as one line of Markdown, followed by its default.
fn description(argument: &Arg) -> String {
    let help = argument
        .get_long_help()
        .or(argument.get_help())
        .expect("each argument has help text");
    // Defaults that clap does not apply itself are part of the help text.
    let mut help = help.to_string();
    if let Some((before, default)) = help.split_once(" [default: ") {
        help = format!("{before}\n\nDefault: {}", default.replacen(']', "", 1));
    }

    let mut text = paragraphs(&help).join(" ");
    if let [default] = argument.get_default_values()
        && argument.get_action().takes_values()
    {
        text += &format!(" Default: {}.", default.display());
    }
    text
}

/// Converts plain help text to Markdown paragraphs that each end with a period.
fn paragraphs(text: &str) -> Vec<String> {
    let mut paragraphs = Vec::new();
    for paragraph in text.split("\n\n") {
        // After splitting at backquotes, every second span is already code, so only the others need
        // quoting.
        let mut spans: Vec<String> = paragraph
            .trim_end_matches('.')
            .split('`')
            .map(str::to_owned)
            .collect();
        for span in spans.iter_mut().step_by(2) {
            *span = span
                .split(' ')
                .map(quote_code)
                .collect::<Vec<_>>()
                .join(" ");
        }
        paragraphs.push(spans.join("`") + ".");
    }
    paragraphs
}

/// Puts `word` in backquotes if it is a flag, a path or a pattern, which Markdown would otherwise
/// alter.
fn quote_code(word: &str) -> String {
    let code = word
        .trim_start_matches('(')
        .trim_end_matches(['.', ',', ';', ':', ')']);
    if code.starts_with("--") || code.contains(['/', '*', '_', '<', '~', '$']) {
        word.replacen(code, &format!("`{code}`"), 1)
    } else {
        word.to_owned()
    }
}

/// Checks that the guide page `name` ends with what `generate` writes, and returns its handwritten
/// part.
fn check_page(name: &str, generate: fn(&mut String) -> fmt::Result) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../docs/guide")
        .join(name);
    let current = std::fs::read_to_string(&path).expect("the page exists");
    let (introduction, _) = current
        .split_once(MARKER)
        .expect("the page contains the marker");
    let mut page = format!("{introduction}{MARKER}");
    generate(&mut page).expect("writing to a String cannot fail");
    expect_test::expect_file![path].assert_eq(&page);
    introduction.to_owned()
}

#[test]
fn command_reference_is_up_to_date() {
    check_page("commands.md", write_commands);
}

#[test]
fn settings_reference_is_up_to_date() {
    let introduction = check_page("settings.md", write_settings);
    // `larder-daemon` parses this example, so every documented setting is a valid key.
    for setting in settings(&definitions()) {
        let key = setting.get_long().expect("each setting has a flag");
        assert!(
            introduction.contains(&format!("\n{key} = ")),
            "the example file does not set {key}"
        );
    }
}
