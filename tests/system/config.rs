//! Tests the configuration: a mistake is reported in one line that names the key and the file, with
//! exit code 2.

use crate::support;
use crate::support::process::ProcessOutput;
use crate::support::server::TestEnv;
use serde_json::{Value, json};

/// Runs `larder up --no-mount` with this configuration file.
fn serve(env: &TestEnv, text: &str) -> ProcessOutput {
    let file = env.path("larder.toml");
    std::fs::write(&file, text).expect("the configuration is written");
    env.run(
        &[
            "up",
            "--no-mount",
            "--listen",
            "127.0.0.1:0",
            "--config",
            &file.display().to_string(),
        ],
        60,
    )
}

#[track_caller]
fn assert_rejected(output: &ProcessOutput, words: &[&str]) {
    assert_eq!(output.code(), 2, "{output}");
    let lines: Vec<&str> = output.stderr.lines().collect();
    assert_eq!(lines.len(), 1, "{output}");
    for word in words {
        assert!(lines[0].contains(word), "{word} is not in: {}", lines[0]);
    }
}

#[test]
fn config_file_errors_name_the_key_and_the_file() {
    let env = TestEnv::new();
    for (text, words) in [
        ("listn = \"127.0.0.1:1\"", ["larder.toml:1", "`listn`"]),
        (
            "log = \"info\"\n\nlimit-down = 5",
            ["larder.toml:3", "string"],
        ),
        (
            "limit-down = \"fast\"",
            ["larder.toml: key `limit-down`", "\"fast\""],
        ),
        (
            "limit-up = \"3 apples/s\"",
            ["larder.toml: key `limit-up`", "2MiB/s"],
        ),
        (
            "tls-cert = \"/no/such.pem\"\ntls-key = \"/no/such.pem\"",
            ["larder.toml: key `tls-cert`", "/no/such.pem"],
        ),
        (
            "tls-cert = \"/etc/passwd\"",
            ["larder.toml: key `tls-cert`", "tls-key"],
        ),
        (
            "tls-cert = \"/etc/passwd\"\ntls-key = \"/etc/passwd\"",
            ["larder.toml: key `tls-cert`", "/etc/passwd"],
        ),
        (
            "history-days = 4000000",
            ["larder.toml: key `history-days`", "36500"],
        ),
        (
            "audit-days = 0",
            ["larder.toml: key `audit-days`", "1 to 36500"],
        ),
        (
            "cache-size = \"much\"",
            ["larder.toml: key `cache-size`", "500MiB"],
        ),
        (
            "uploads-per-user = 0",
            ["larder.toml: key `uploads-per-user`", "1 to 10000"],
        ),
        (
            "room-transfers = 0",
            ["larder.toml: key `room-transfers`", "1 to 50"],
        ),
        (
            "room-bandwidth = \"fast\"",
            ["larder.toml: key `room-bandwidth`", "fast"],
        ),
        (
            "room-types = \"image\"",
            ["larder.toml: key `room-types`", "image/*"],
        ),
        (
            "public-url = \"drive.example\"",
            ["larder.toml: key `public-url`", "https://drive.example"],
        ),
        (
            "public-url = \"https://h/dav\"",
            ["larder.toml: key `public-url`", "/dav"],
        ),
        ("= 3", ["larder.toml:1", ""]),
    ] {
        assert_rejected(&serve(&env, text), &words);
    }
    assert!(
        !env.data_dir().exists(),
        "a rejected start left files behind"
    );
}

#[test]
fn flag_errors_name_the_flag() {
    let env = TestEnv::new();
    for (arguments, word) in [
        (
            &["up", "--no-mount", "--limit-down", "fast"][..],
            "--limit-down",
        ),
        (
            &[
                "up",
                "--no-mount",
                "--tls-cert",
                "/no/such",
                "--tls-key",
                "/no/such",
            ],
            "--tls-cert",
        ),
        (
            &["up", "--no-mount", "--config", "/no/such.toml"],
            "/no/such.toml",
        ),
        (&["up", "--no-mount", "--log", "larder=loud"], "loud"),
        (
            &["up", "--no-mount", "--encryption-key", "/no/such.key"],
            "--encryption-key",
        ),
        (
            &["admin", "stats", "--history-days", "4000000"],
            "--history-days",
        ),
        (&["admin", "stats", "--audit-days", "0"], "--audit-days"),
        (
            &["up", "--no-mount", "--requests-per-user", "10"],
            "--requests-per-user",
        ),
        (
            &["up", "--no-mount", "--client-timeout", "0"],
            "--client-timeout",
        ),
        (&["admin", "stats", "--cache-mib", "1"], "--cache-mib"),
        (&["admin", "stats", "--cache-size", "63MiB"], "--cache-size"),
    ] {
        assert_rejected(&env.run(arguments, 60), &[word]);
    }
}

#[test]
fn env_var_errors_name_the_flag() {
    let env = TestEnv::new();
    for (variable, value, flag) in [
        ("LARDER_LIMIT_UP", "fast", "--limit-up"),
        ("SYNC_CHUNK_SIZE", "100", "--upload-chunk-size"),
        ("SYNC_MAX_CONCURRENT_UPLOADS", "0", "--uploads-per-user"),
        ("SYNC_CHUNK_CLEANUP_DAYS", "0", "--upload-days"),
    ] {
        let mut command = env.command(&["up", "--no-mount"]);
        command.env(variable, value);
        assert_rejected(&support::process::run(&mut command, 60), &[flag]);
    }
}

#[test]
fn env_vars_accept_numbers_for_booleans() {
    // Environment variables override the file.
    let env =
        TestEnv::new().with_config("tls-self-signed = true\ntls-acme = [\"drive.example\"]\n");
    for (value, rejected) in [
        ("1", "tls-self-signed"),
        ("true", "tls-self-signed"),
        ("0", "--limit-down"),
        ("no", "--limit-down"),
    ] {
        // If `tls-self-signed` is off, it no longer conflicts with `tls-acme`, so the next mistake
        // is reported instead.
        let mut command = env.command(&["up", "--no-mount", "--limit-down", "fast"]);
        command.env("LARDER_TLS_SELF_SIGNED", value);
        assert_rejected(&support::process::run(&mut command, 60), &[rejected]);
    }
}

#[test]
fn file_in_the_home_directory_is_read() {
    let env = TestEnv::new();
    let folder = env.path("home/.config/larder");
    std::fs::create_dir_all(&folder).expect("the folder is created");
    std::fs::write(folder.join("larder.toml"), "limit-down = \"5MiB/s\"\n").expect("it is written");
    let server = env.start();
    assert_eq!(env.json(&["limit"], 60)["down"], "5MiB/s");
    assert!(server.stop().success());
    std::fs::write(folder.join("larder.toml"), "listn = 1\n")
        .expect("the configuration is written");
    assert_rejected(
        &env.run(&["admin", "stats"], 60),
        &[".config/larder/larder.toml:1", "`listn`"],
    );
}

#[test]
fn flags_override_the_config_file() {
    let env = TestEnv::new();
    let file = env.path("larder.toml");
    std::fs::write(&file, "limit-down = \"3MiB/s\"\nlimit-up = \"4MiB/s\"\n")
        .expect("it is written");
    let config = file.display().to_string();
    let env = env.with_args(&["--config", &config, "--limit-up", "off"]);
    let server = env.start();
    let limits = env.json(&["limit"], 60);
    assert_eq!(
        (limits["down"].as_str(), limits["up"].as_str()),
        (Some("3MiB/s"), Some("off"))
    );
    assert!(server.stop().success());
}

#[test]
fn the_audit_log_names_changed_settings() {
    let env = TestEnv::new();
    assert!(env.start().stop().success());
    let env = env.with_args(&["--requests-per-user", "5000", "--audit-days", "30"]);
    // Start twice. The second start has the same settings, so it must not add another event.
    for _ in 0..2 {
        let server = env.start();
        let log = env.json(&["admin", "audit"], 60);
        let events = log["events"].as_array().expect("there is a list");
        let changed = events
            .iter()
            .filter(|event| event["event"] == "settings-changed");
        let changed: Vec<&Value> = changed.map(|event| &event["settings"]).collect();
        assert_eq!(changed, [&json!(["audit-days", "requests-per-user"])]);
        assert!(server.stop().success());
    }
}
