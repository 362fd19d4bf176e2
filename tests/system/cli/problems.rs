//! Tests that every view shows the server's one list of problems, and that next steps work.

use crate::server::maintenance::flip_bit;
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::server::TestEnv;
use crate::support::eventually;
use larder_testkit::Random;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;

const TIMEOUT_SECS: u64 = 120;

/// Returns the problem with this code in a status. The machine may cause others, such as low space.
fn find(status: &Value, code: &str) -> Option<Value> {
    let problems = status["problems"].as_array().expect("there is a list");
    problems
        .iter()
        .find(|problem| problem["code"] == code)
        .cloned()
}

fn in_status(env: &TestEnv, code: &str) -> Option<Value> {
    find(&env.json(&["status"], TIMEOUT_SECS), code)
}

fn in_api(client: &mut Client, code: &str) -> Option<Value> {
    let status = client.ok("GET", "/api/server/status", &[], b"").json();
    find(&status, code)
}

fn has_metric(client: &mut Client, code: &str, value: u8) -> bool {
    let metrics = client.ok("GET", "/metrics", &[], b"").text();
    metrics.contains(&format!("\nlarder_problem{{code=\"{code}\"}} {value}\n"))
}

#[test]
fn missing_backup_is_a_problem_everywhere_until_it_is_dismissed() {
    let env = TestEnv::new();
    let server = env.start();
    let problem = in_api(&mut server.client(), "no_backup").expect("the API lists the problem");
    assert!(has_metric(&mut server.client(), "no_backup", 1));
    let command = format!(
        "`larder --data {} admin dismiss no_backup`",
        text(&env.data_dir())
    );
    let status = env.run(&["status"], TIMEOUT_SECS).ok().stdout;
    assert!(status.contains(&command) && !status.contains("all is well"));
    let line = env.run(&["status", "--line"], TIMEOUT_SECS).ok().stdout;
    assert!(line.contains(" problem"), "{line}");
    server.stop();

    let stopped = in_status(&env, "no_backup").expect("the status lists the problem");
    assert_eq!(stopped["since"], problem["since"]);
    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(
        doctor.code() == 1 && doctor.stdout.contains(&command),
        "{doctor}"
    );

    env.run(&["admin", "dismiss", "no_backup"], TIMEOUT_SECS)
        .ok();
    let server = env.start();
    assert_eq!(in_api(&mut server.client(), "no_backup"), None);
    assert!(has_metric(&mut server.client(), "no_backup", 0));
    server.stop();

    // The dismissal does not cover the loss of a later backup.
    let media = TestEnv::new();
    let env = env.with_args(&["--backup", text(&media.path("usb"))]);
    let server = env.start();
    assert_eq!(in_status(&env, "no_backup"), None);
    env.run(&["backup", "stop", "--yes"], TIMEOUT_SECS).ok();
    assert!(in_status(&env, "no_backup").is_some());
    server.stop();
}

#[test]
fn doctor_fails_if_it_cannot_get_the_list() {
    let keys = TestEnv::new();
    let key = keys.path("key");
    fs::write(&key, "5f".repeat(32)).expect("the key is written");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).expect("the key is private");
    let env = TestEnv::new().with_args(&["--encryption-key", text(&key)]);
    env.start().stop();
    fs::remove_file(&key).expect("the key is removed");

    let doctor = env.run(&["doctor"], TIMEOUT_SECS);
    assert!(
        doctor.code() == 1 && doctor.stdout.contains("FAIL  health      not checked: "),
        "{doctor}"
    );
}

#[test]
fn repair_without_a_server_is_announced_by_the_next_server() {
    let media = TestEnv::new();
    let mailbox = media.path("mailbox");
    let env = TestEnv::new()
        .with_args(&["--backup", text(&media.path("usb"))])
        .with_config(&format!("notify = 'cat >> {}'", mailbox.display()));
    let content = Random::seeded().bytes(1 << 20);
    let server = env.start();
    server.client().ok("PUT", "/dav/home/photo", &[], &content);
    env.run(&["backup", "run"], TIMEOUT_SECS).ok();
    server.stop();

    flip_bit(&env, &content);
    env.run(&["admin", "scrub"], TIMEOUT_SECS).ok();

    let server = env.start();
    let mail = || fs::read_to_string(&mailbox).unwrap_or_default();
    assert!(eventually(|| mail().contains("\nProblem: disk_errors\n")));
    let disk = format!("({})", text(&env.data_dir()));
    assert!(mail().contains(&disk), "{}", mail());

    let mut client = server.client();
    for (code, status) in [("nothing", 404), ("low_space", 400), ("disk_errors", 204)] {
        let path = format!("/api/server/problems/{code}/dismiss");
        let response = client.send("POST", &path, &[], b"");
        assert_eq!(response.expect("the server responds").status, status);
    }
    assert_eq!(in_status(&env, "disk_errors"), None);
    server.stop();
}
