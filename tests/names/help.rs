//! Asks the binary for its commands, flags and settings.

use crate::Names;
use crate::support::process;
use crate::support::server::{TestEnv, binary};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The help page of each command, by its full name.
pub static PAGES: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let mut pages = BTreeMap::new();
    let mut commands = vec!["larder".to_owned()];
    while let Some(command) = commands.pop() {
        let arguments: Vec<&str> = command.split(' ').skip(1).chain(["--help"]).collect();
        let page = process::ok(binary(), &arguments, 60).stdout;
        commands.extend(subcommands(&page).map(|name| format!("{command} {name}")));
        pages.insert(command, page);
    }
    pages
});

/// Returns the part of a help page between its usage and its examples.
fn reference(page: &str) -> &str {
    let (_, rest) = page.split_once("\nUsage:").expect("the page has a usage");
    rest.split("\nExamples:").next().unwrap_or(rest)
}

/// Returns the subcommands that a help page lists.
pub fn subcommands(page: &str) -> impl Iterator<Item = &str> {
    reference(page)
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| name.starts_with(|first: char| first.is_ascii_lowercase()))
        .filter(|name| *name != "help")
}

/// Returns the start of `line` if it defines a flag, such as `-v, --verbose` or `--keep <a|b>`.
fn definition(line: &str) -> Option<&str> {
    let text = line.trim_start();
    let is_flag = matches!(line.len() - text.len(), 2 | 6) && text.starts_with('-');
    text.split("  ").next().filter(|_| is_flag)
}

/// Returns every command, every flag, and the values of the flags that offer a choice.
pub fn commands_and_flags() -> Names {
    let mut names = Names::new();
    for (command, page) in PAGES.iter() {
        names.insert(command.clone());

        // Each item is a definition, followed by its description.
        let mut flags: Vec<(&str, String)> = Vec::new();
        for line in reference(page).lines() {
            if let Some(definition) = definition(line) {
                flags.push((definition, String::new()));
            }
            if let Some((_, description)) = flags.last_mut() {
                description.extend([line.trim(), " "]);
            }
        }

        for (definition, description) in flags {
            let words = definition.split([' ', ',', '[']);
            for flag in words.filter(|word| word.starts_with('-')) {
                if !["-h", "--help"].contains(&flag) {
                    names.insert(format!("{command} {flag}"));
                }
                let values = choices(definition, &description);
                names.extend(values.map(|value| format!("{command} {flag} {value}")));
            }
        }
    }
    names
}

/// Returns the values that the help offers for a flag, in any of the three forms that it uses.
fn choices<'a>(definition: &'a str, description: &'a str) -> impl Iterator<Item = &'a str> {
    let in_name = between(definition, "<", '>').filter(|name| name.contains('|'));
    let in_brackets = between(description, "[possible values: ", ']');
    let inline = in_name.into_iter().chain(in_brackets);

    let (_, list) = description
        .split_once("Possible values:")
        .unwrap_or_default();
    let items = list.split(" - ").skip(1);
    inline
        .flat_map(|values| values.split(['|', ',']))
        .chain(items.filter_map(|item| item.split([':', ' ']).next()))
        .map(str::trim)
        // Capitals stand for any value, as in `<DIR|URL>`.
        .filter(|value| !value.starts_with(char::is_uppercase))
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

/// Returns the keys of the configuration file, and the environment variables.
pub fn settings() -> Names {
    // The error for an unknown key lists the known ones.
    let env = TestEnv::new().with_config("no-such-setting = 1");
    let error = env.run(&["status"], 60).stderr;
    let (_, keys) = error
        .split_once("expected one of")
        .unwrap_or_else(|| panic!("the error lists no settings: {error}"));
    let keys = keys.lines().next().unwrap_or(keys);
    let mut names: Names = keys
        .split('`')
        .skip(1)
        .step_by(2)
        .map(str::to_owned)
        .collect();

    for page in PAGES.values() {
        let words = page.split(|character: char| !character.is_alphanumeric() && character != '_');
        let variables = words.filter(|word| word.starts_with("LARDER_"));
        names.extend(variables.map(str::to_owned));
    }
    names
}
