//! Runs commands with `--json`, and collects the fields that they print.

use crate::support::eventually;
use crate::support::process::{self, ProcessOutput};
use crate::support::server::{LineProcess, TestEnv};
use crate::{Names, help};
use serde_json::Value;
use std::cell::RefCell;
use std::process::Command;

/// The time limit for one command, in seconds.
const TIMEOUT_SECS: u64 = 120;
/// The flags with which a command prints something else than it does without them.
const MODE_FLAGS: [&str; 6] = [
    "--check",
    "--dry-run",
    "--line",
    "--list",
    "--purge",
    "--why-fetched",
];

/// A server or a device, and the fields that its commands have printed.
pub struct Machine {
    pub env: TestEnv,
    pub fields: RefCell<Names>,
}

impl Machine {
    pub fn new() -> Self {
        let env = TestEnv::new().with_mount(900);
        Self {
            env: env.with_env_var("LARDER_PEERS", "false"),
            fields: RefCell::default(),
        }
    }

    /// Returns the command `larder LINE --json`, in which `~` stands for the machine's folder.
    fn command(&self, line: &str) -> Command {
        let folder = self.env.path("").display().to_string();
        let words: Vec<String> = line
            .split(' ')
            .map(|word| word.replace("~/", &folder))
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let mut command = self.env.command(&words);
        command.arg("--json").current_dir(folder);
        command
    }

    /// Runs a command that must succeed, and returns the last value that it printed.
    #[track_caller]
    pub fn run(&self, line: &str) -> Value {
        self.run_with_input(line, "")
    }

    /// Like [`Machine::run`], with `input` on standard input.
    #[track_caller]
    pub fn run_with_input(&self, line: &str, input: &str) -> Value {
        let output = self.output(line, input).ok();
        self.add(&name_of(line), &output.stdout)
    }

    /// Like [`Machine::run`], for a command whose exit status says what it has found.
    #[track_caller]
    pub fn run_unchecked(&self, line: &str) -> Value {
        self.add(&name_of(line), &self.output(line, "").stdout)
    }

    /// Repeats a command until it succeeds, because it waits for news from the server.
    #[track_caller]
    pub fn run_eventually(&self, line: &str) {
        let mut output = self.output(line, "");
        eventually(|| {
            if output.code() != 0 {
                output = self.output(line, "");
            }
            output.code() == 0
        });
        self.add(&name_of(line), &output.ok().stdout);
    }

    /// Runs a command that must fail with an error, which has the same fields for all commands.
    #[track_caller]
    pub fn provoke_error(&self, line: &str) {
        self.add("larder --json", &self.output(line, "").stderr);
    }

    /// Returns what a command prints, without collecting fields that depend on timing.
    pub fn peek(&self, line: &str) -> Value {
        serde_json::from_str(&self.output(line, "").stdout).unwrap_or_default()
    }

    fn output(&self, line: &str, input: &str) -> ProcessOutput {
        process::start(&mut self.command(line))
            .feed(input.as_bytes())
            .finish(TIMEOUT_SECS)
    }

    /// Starts a command that keeps running.
    pub fn start(&self, line: &str) -> Running<'_> {
        Running {
            machine: self,
            name: name_of(line),
            process: LineProcess::start(&mut self.command(line)),
        }
    }

    /// Collects the fields of all values in `output`, and returns the last value.
    #[track_caller]
    fn add(&self, name: &str, output: &str) -> Value {
        let mut last = None;
        for value in serde_json::Deserializer::from_str(output).into_iter::<Value>() {
            let value = value.unwrap_or_else(|error| panic!("{name}: {error}: {output}"));
            let prefix = match value["event"].as_str() {
                Some(event) => format!("{name} {event}"),
                None => format!("{name} "),
            };
            let mut fields = self.fields.borrow_mut();
            fields.insert(name.to_owned());
            add_fields(&mut fields, &prefix, &value);
            last = Some(value);
        }
        last.unwrap_or_else(|| panic!("{name} printed nothing"))
    }
}

/// A command that prints one line after another. Dropping it kills the process.
pub struct Running<'a> {
    machine: &'a Machine,
    name: String,
    pub process: LineProcess,
}

impl Running<'_> {
    /// Collects the fields of the next line, and returns its value.
    #[track_caller]
    pub fn next_line(&self) -> Value {
        let line = self.process.line(TIMEOUT_SECS);
        self.machine.add(&self.name, &line)
    }

    /// Collects the fields of the first event of each of these kinds, and skips all others.
    #[track_caller]
    pub fn first_events(&self, kinds: &[&str]) {
        let mut missing = kinds.to_vec();
        while !missing.is_empty() {
            let line = self.process.line(TIMEOUT_SECS);
            let event: Value = serde_json::from_str(&line).expect("the line is JSON");
            if let Some(index) = missing.iter().position(|kind| event["event"] == *kind) {
                missing.remove(index);
                self.machine.add(&self.name, &line);
            }
        }
    }
}

/// Returns the name of the output of a command line, such as `larder status --line --json`.
fn name_of(line: &str) -> String {
    let mut name = "larder".to_owned();
    for word in line.split(' ') {
        let longer = format!("{name} {word}");
        if help::PAGES.contains_key(&longer) || MODE_FLAGS.contains(&word) {
            name = longer;
        }
    }
    name + " --json"
}

/// Adds the path of each field in `value`, written as in jq.
fn add_fields(fields: &mut Names, path: &str, value: &Value) {
    match value {
        Value::Array(items) => {
            let dot = if path.ends_with(' ') { "." } else { "" };
            for item in items {
                add_fields(fields, &format!("{path}{dot}[]"), item);
            }
        }
        Value::Object(members) => {
            for (key, member) in members {
                // The keys of maps are data. The session gives them capitals, dots or hyphens.
                let is_field = key
                    .bytes()
                    .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_'));
                let path = format!("{path}.{}", if is_field { key } else { "*" });
                add_fields(fields, &path, member);
                fields.insert(path);
            }
        }
        _ => {}
    }
}
