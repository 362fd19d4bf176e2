//! Tests uploads from other clients: the example scripts and tus client libraries. Each client is
//! killed partway through and then run again.

use super::{TIMEOUT_S, World, assert_stored_once};
use crate::support::upload::CHUNK_BYTES;
use crate::support::{library, missing_requirement, process, skip};
use std::path::Path;
use std::process::Command;

/// The environment variables that say where `tests/run` installed the client libraries.
const TUSPY: &str = "LARDER_TEST_TUSPY";
const TUS_JS: &str = "LARDER_TEST_TUS_JS";

/// Builds a command that runs a script from this repository with an app password.
fn command(world: &World, interpreter: &str, script: &str) -> Command {
    let created = world
        .env
        .json(&["access", "add", "program", "--scope", "write"], TIMEOUT_S);
    let mut command = Command::new(interpreter);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(script));
    command.env(
        "LARDER_TOKEN",
        created["token"].as_str().expect("there is a token"),
    );
    // A killed script leaves its temporary file behind.
    command.env("TMPDIR", world.env.path("home"));
    command
}

/// Checks that an example script uploads a file and resumes after being killed.
fn check_example(interpreter: &str, script: &str) {
    let world = World::new();
    world.check_resumption("big", || {
        let mut command = command(&world, interpreter, script);
        command.arg(world.url()).arg(&world.file).arg("home");
        command
    });
    world.finish();
}

#[test]
fn python_example_resumes_after_a_kill() {
    if let Some(reason) = missing_requirement(false, &["python3"]) {
        return skip(&reason);
    }
    check_example("python3", "examples/upload.py");
}

#[test]
fn curl_example_resumes_after_a_kill() {
    if let Some(reason) = missing_requirement(false, &["curl", "openssl"]) {
        return skip(&reason);
    }
    check_example("bash", "examples/upload.sh");
}

#[test]
fn curl_example_resumes_after_a_lost_connection() {
    if let Some(reason) = missing_requirement(false, &["curl", "openssl"]) {
        return skip(&reason);
    }
    // Above 1 MiB, curl waits for `100 Continue` before it sends the body.
    let world = World::with_chunk_size(2 * CHUNK_BYTES);
    let mut command = command(&world, "bash", "examples/upload.sh");
    command.arg(world.url()).arg(&world.file).arg("home");
    // Pause in the middle of a chunk.
    let running = world.start_and_stall(&mut command, 40);
    world.proxy.redirect(None);
    world.proxy.redirect(Some(world.server.address()));
    world.proxy.pause_sending_at(None);
    running.finish(TIMEOUT_S).ok();
    assert_stored_once(&world.env, &world.server, "big", &world.content);
    world.finish();
}

/// Builds a command that uploads to the file `name` using tus. The client remembers unfinished
/// uploads between runs.
fn tus_command(world: &World, interpreter: &str, script: &str, name: &str) -> Command {
    let mut command = command(
        world,
        interpreter,
        &format!("tests/system/server/uploads/{script}"),
    );
    command
        .arg(format!("{}/api/tus", world.url()))
        .arg(&world.file)
        .arg(name);
    command.arg(world.env.path("unfinished"));
    command
}

#[test]
fn tuspy_resumes_after_a_kill() {
    let Some(library) = library(TUSPY, "python3") else {
        return;
    };
    let world = World::new();
    world.check_resumption("by-tuspy", || {
        let mut command = tus_command(&world, "python3", "with_tuspy.py", "by-tuspy");
        command.env("PYTHONPATH", &library);
        command
    });
    world.finish();
}

#[test]
fn tus_js_client_resumes_after_a_kill() {
    let Some(library) = library(TUS_JS, "node") else {
        return;
    };
    let world = World::new();
    let client = |name: &str| {
        let mut command = tus_command(&world, "node", "with_tus_js.cjs", name);
        command.env("NODE_PATH", &library);
        command
    };
    world.check_resumption("by-tus-js", || client("by-tus-js"));
    // The client uploads parts in parallel and has the server concatenate them.
    process::run(client("in-parts").arg("4"), TIMEOUT_S).ok();
    assert_stored_once(&world.env, &world.server, "in-parts", &world.content);
    world.finish();
}
