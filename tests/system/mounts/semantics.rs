//! Runs the examples in docs/semantics.md in mounts and, where the page says so, on a local disk
//! with ext4.

#![cfg(target_os = "linux")]

use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::World;
use crate::support::{is_root, missing_requirement, process, skip};
use std::fs;
use std::path::Path;
use std::process::Command;

const PAGE: &str = include_str!("../../../docs/semantics.md");
/// Time limit of the mounts, in seconds.
const TIMEOUT_SECS: u64 = 300;

/// A command from the page, and its expected output.
struct Example {
    /// Where the example applies: the word after `console`, or "" for everywhere.
    scope: &'static str,
    command: String,
    output: String,
}

/// Returns the examples on the page. A command begins with `$ `, and its continuation lines begin
/// with `> `.
fn examples() -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut scope = None;
    for line in PAGE.lines() {
        let Some(block) = scope else {
            scope = line.strip_prefix("```console").map(str::trim);
            continue;
        };
        if line == "```" {
            scope = None;
        } else if let Some(command) = line.strip_prefix("$ ") {
            examples.push(Example {
                scope: block,
                command: command.into(),
                output: String::new(),
            });
        } else {
            let last = examples.last_mut().expect("a block begins with a command");
            let (text, added) = match line.strip_prefix("> ") {
                Some(more) => (&mut last.command, more),
                None => (&mut last.output, line),
            };
            text.push('\n');
            text.push_str(added);
        }
    }
    examples
}

/// A folder in which examples run.
struct Target<'a> {
    name: &'a str,
    scopes: &'a [&'a str],
    folder: &'a Path,
    url: String,
}

impl Target<'_> {
    /// Returns the examples whose output in this folder differs from the page.
    fn differences(&self) -> Vec<String> {
        let folder = self.folder.join(self.name);
        fs::create_dir(&folder).expect("folder was created");
        let differs = |example: &Example| {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("exec 2>&1; umask 022; {}", example.command)]);
            command
                .current_dir(&folder)
                .env("LC_ALL", "C")
                .env("URL", format!("{}/{}", self.url, self.name));
            let output = process::run(&mut command, 60).stdout;
            let is_same = output.trim() == example.output.trim();
            (!is_same).then(|| format!("{}: $ {}\n{output}", self.name, example.command))
        };
        let applies = |example: &&Example| self.scopes.contains(&example.scope);
        examples()
            .iter()
            .filter(applies)
            .filter_map(differs)
            .collect()
    }
}

#[test]
fn semantics_examples_hold_everywhere() {
    let programs = [
        "setpriv",
        "setfattr",
        "getfattr",
        "setfacl",
        "getfacl",
        "fallocate",
        "python3",
        "curl",
    ];
    if let Some(reason) = missing_requirement(true, &programs) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can change owners");
    }
    assert!(examples().len() > 10, "the page has examples");
    let world = World::start_in(
        TestEnv::new()
            .with_mount(TIMEOUT_SECS)
            .with_args(&["-o", "allow_other"]),
    );
    let device = world.device_with_args(&["-o", "allow_other,default_permissions"]);
    let disk = tempfile::tempdir().expect("the temporary folder is created");
    let password = PASSWORD.replace(' ', "%20");
    let url = format!(
        "http://admin:{password}@{}/dav/home",
        world.server().address()
    );
    let server = world.server_env.project_root();
    let remote = device.env.project_root();
    let mut targets = vec![
        Target {
            name: "server",
            scopes: &["", "mounts", "webdav"],
            folder: &server,
            url,
        },
        Target {
            name: "device",
            scopes: &["", "mounts"],
            folder: &remote,
            url: String::new(),
        },
    ];
    let kind = process::ok(
        "stat",
        &[
            "-f",
            "-c",
            "%T",
            disk.path().to_str().expect("the value is UTF-8"),
        ],
        60,
    )
    .stdout;
    if kind.trim() == "ext2/ext3" {
        targets.push(Target {
            name: "disk",
            scopes: &[""],
            folder: disk.path(),
            url: String::new(),
        });
    }
    let differences: Vec<String> = targets.iter().flat_map(Target::differences).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // The server accepts every change made on the device.
    device.push();
    world.shut_down(vec![device]);
}
