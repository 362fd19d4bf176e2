//! Runs the guide's container recipe in a clean chroot, because a container engine may not be available.

use super::TIMEOUT_SECS;
use super::clean_root::CleanRoot;
use super::deb::package;
use crate::support::http::Client;
use crate::support::namespace::Namespace;
use crate::support::process::{run, signal};
use crate::support::server::LineProcess;
use crate::support::skip;
use std::net::SocketAddr;
use std::path::Path;

/// Returns the first code block in `language`.
fn code_block<'a>(page: &'a str, language: &str) -> &'a str {
    let (_, rest) = page.split_once(&format!("\n```{language}\n")).expect("the page has the block");
    rest.split_once("\n```").expect("the block is closed").0
}

#[test]
fn the_container_recipe_starts_a_server() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let Some(package) = package(folder.path()) else { return };
    let Some(network) = Namespace::new() else { return skip("no network namespace can be created") };
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/guide/container.md");
    let page = std::fs::read_to_string(page).expect("the page is read");
    let root = CleanRoot::with_packages(&[]);
    let mut user = Vec::new();
    let mut port = 0;
    let mut command = Vec::new();
    let mut variables: Vec<(String, String)> = Vec::new();
    for line in code_block(&page, "dockerfile").lines() {
        let (instruction, rest) = line.split_once(' ').expect("the line has an instruction");
        match instruction {
            "FROM" | "VOLUME" => {}
            "COPY" => {
                let target = rest.strip_prefix("larder_*.deb ").expect("only the package is copied");
                std::fs::copy(&package, root.path(target)).expect("the file is copied");
            }
            "RUN" => drop(run(&mut root.command(&["sh", "-ec", rest]), TIMEOUT_SECS).ok()),
            "USER" => {
                let [id, group] = ["reuid", "regid"].map(|option| format!("--{option}={rest}"));
                user = ["setpriv".into(), id, group, "--clear-groups".into()].to_vec();
                // A container engine would look this up in `/etc/passwd`.
                variables.push(("HOME".into(), format!("/home/{rest}")));
            }
            "ENV" => variables
                .extend(rest.split(' ').filter_map(|assignment| assignment.split_once('=')).map(to_env_var)),
            "EXPOSE" => port = rest.parse().expect("the port is valid"),
            "ENTRYPOINT" => command = serde_json::from_str(rest).expect("the text is valid JSON"),
            _ => panic!("unknown instruction: {line}"),
        }
    }
    let settings = code_block(&page, "yaml").lines().filter_map(|line| line.trim().split_once(": "));
    variables.extend(settings.filter(|(name, _)| name.starts_with("LARDER_")).map(to_env_var));
    let arguments: Vec<&str> = user.iter().chain(&command).map(String::as_str).collect();
    let mut command = root.command(&arguments);
    command.envs(variables);
    let server = LineProcess::start(&mut network.enter(&command));
    assert!(server.line(TIMEOUT_SECS).starts_with("Browser "));
    assert!(server.line(TIMEOUT_SECS).contains("password "));
    while !server.line(TIMEOUT_SECS).starts_with("Ready") {}
    let response =
        Client::new(SocketAddr::new(network.address(), port), "", "").ok("GET", "/healthz", &[], b"");
    assert_eq!(response.text().trim(), "ok");
    signal(server.id(), libc::SIGTERM);
    assert!(server.exit_status().success());
}

fn to_env_var((name, value): (&str, &str)) -> (String, String) {
    (name.to_string(), value.trim_matches('"').to_string())
}
