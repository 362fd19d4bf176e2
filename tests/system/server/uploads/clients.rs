//! Other programs upload with the same server: the examples, and clients of the tus protocol. Each is killed
//! in the middle, and runs again.

use super::{LIMIT_S, World, check};
use crate::support::upload::CHUNK_BYTES;
use crate::support::{lacking, library, process, skip};
use std::path::Path;
use std::process::Command;

/// Where `tests/run` has installed the client libraries.
const TUSPY: &str = "LARDER_TEST_TUSPY";
const TUS_JS: &str = "LARDER_TEST_TUS_JS";

/// Returns a command that runs a program of this repository, with an app password.
fn command(world: &World, interpreter: &str, program: &str) -> Command {
    let created = world.place.json(&["access", "create", "program", "--scope", "write"], LIMIT_S);
    let mut command = Command::new(interpreter);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(program));
    command.env("LARDER_TOKEN", created["token"].as_str().expect("there is a token"));
    // A killed script leaves its temporary file.
    command.env("TMPDIR", world.place.path("home"));
    command
}

/// Checks that an example uploads, and continues after a kill.
fn check_example(interpreter: &str, program: &str) {
    let world = World::new();
    world.check_resumption("big", || {
        let mut command = command(&world, interpreter, program);
        command.arg(world.url()).arg(&world.file).arg("home");
        command
    });
    world.end();
}

#[test]
fn the_python_example_continues_after_a_kill() {
    if let Some(why) = lacking(false, &["python3"]) {
        return skip(&why);
    }
    check_example("python3", "examples/upload.py");
}

#[test]
fn the_curl_example_continues_after_a_kill() {
    if let Some(why) = lacking(false, &["curl", "openssl"]) {
        return skip(&why);
    }
    check_example("bash", "examples/upload.sh");
}

#[test]
fn the_curl_example_goes_on_after_a_lost_connection() {
    if let Some(why) = lacking(false, &["curl", "openssl"]) {
        return skip(&why);
    }
    // Above 1 MiB, curl waits for the status 100 before it sends the body.
    let world = World::with_chunks_of(2 * CHUNK_BYTES);
    let mut command = command(&world, "bash", "examples/upload.sh");
    command.arg(world.url()).arg(&world.file).arg("home");
    // In the middle of a chunk.
    let running = world.start_and_hold(&mut command, 40);
    world.proxy.redirect(None);
    world.proxy.redirect(Some(world.server.address()));
    world.proxy.pause_sending_at(None);
    running.finish(LIMIT_S).ok();
    check(&world.place, &world.server, "big", &world.content);
    world.end();
}

/// Returns a command that uploads with tus to the file `name`. It remembers unfinished uploads.
fn tus_command(world: &World, interpreter: &str, program: &str, name: &str) -> Command {
    let mut command = command(world, interpreter, &format!("tests/system/server/uploads/{program}"));
    command.arg(format!("{}/api/tus", world.url())).arg(&world.file).arg(name);
    command.arg(world.place.path("unfinished"));
    command
}

#[test]
fn tuspy_continues_after_a_kill() {
    let Some(library) = library(TUSPY, "python3") else { return };
    let world = World::new();
    world.check_resumption("by-tuspy", || {
        let mut command = tus_command(&world, "python3", "with_tuspy.py", "by-tuspy");
        command.env("PYTHONPATH", &library);
        command
    });
    world.end();
}

#[test]
fn tus_js_client_continues_after_a_kill() {
    let Some(library) = library(TUS_JS, "node") else { return };
    let world = World::new();
    let client = |name: &str| {
        let mut command = tus_command(&world, "node", "with_tus_js.cjs", name);
        command.env("NODE_PATH", &library);
        command
    };
    world.check_resumption("by-tus-js", || client("by-tus-js"));
    // It sends parts of the file at the same time, and has the server join them.
    process::run(client("in-parts").arg("4"), LIMIT_S).ok();
    check(&world.place, &world.server, "in-parts", &world.content);
    world.end();
}
