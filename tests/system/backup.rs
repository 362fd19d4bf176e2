//! Tests backups. `restore` covers losing the machine, `faults` covers bad settings and bucket or
//! disk failures, `large` covers a drive that does not fit on its disk, and `directory` covers a
//! second disk. `disasters` follows the guide's disaster table, and `export` covers getting files
//! out without a server.

mod bandwidth;
mod copied_back;
mod directory;
mod disasters;
mod export;
mod faults;
mod large;
mod restore;

use crate::support::http::Client;
use crate::support::server::TestEnv;
use larder_testkit::bucket::Bucket;
use larder_testkit::objects::MemoryObjects;
use serde_json::Value;
use std::net::Ipv4Addr;

/// Time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 180;
/// The backup encryption key used by these tests.
const KEY: &str = "00112233445566778899aabbccddeeff00112233445566778899aabbccddeeff";

/// Returns a test environment with bucket credentials.
fn env_with_credentials() -> TestEnv {
    Bucket::ENV
        .into_iter()
        .fold(TestEnv::new(), |env, (name, value)| {
            env.with_env_var(name, value)
        })
}

/// Returns a test environment with bucket credentials and the backup key, whose servers get
/// `arguments`.
pub fn backup_env(arguments: &[&str]) -> TestEnv {
    env_with_credentials()
        .with_env_var("LARDER_BACKUP_KEY", KEY)
        .with_args(arguments)
}

/// Starts an in-memory bucket whose objects the test can inspect and corrupt.
pub fn bucket_in_memory() -> (Bucket, MemoryObjects) {
    let objects = MemoryObjects::new();
    (
        Bucket::in_memory(Ipv4Addr::LOCALHOST.into(), objects.clone()),
        objects,
    )
}

/// Runs `larder backup` with `subcommand`, which must succeed, and returns its JSON output.
#[track_caller]
fn backup(env: &TestEnv, subcommand: &str) -> Value {
    env.json(&["backup", subcommand], TIMEOUT_SECS)
}

/// Returns the backup status, even if the backup is unhealthy.
#[track_caller]
fn backup_status(env: &TestEnv) -> Value {
    // `status` fails while the backup is damaged.
    let output = env.run(&["status", "--json"], TIMEOUT_SECS);
    let status: Value = serde_json::from_str(&output.stdout).expect("the status is JSON");
    status["backup"].clone()
}

#[track_caller]
fn put(client: &mut Client, name: &str, content: &[u8]) {
    client.ok("PUT", &format!("/dav/home/{name}"), &[], content);
}

#[track_caller]
fn get(client: &mut Client, name: &str) -> Vec<u8> {
    client
        .ok("GET", &format!("/dav/home/{name}"), &[], b"")
        .body
}

/// Returns the codes of the server's problems.
#[track_caller]
fn warnings(client: &mut Client) -> Vec<Value> {
    let status = client.ok("GET", "/api/server/status", &[], b"").json();
    let problems = status["problems"].as_array().expect("there is a list");
    problems
        .iter()
        .map(|problem| problem["code"].clone())
        .collect()
}
