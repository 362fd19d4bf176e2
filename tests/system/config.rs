//! Tests the configuration: a mistake is reported in one line that names the key and the file, with exit code
//! 2.

use crate::support;
use crate::support::process::Finished;
use crate::support::server::Place;
use serde_json::{Value, json};

/// Runs `larder up --no-mount` with this configuration file.
fn serve(place: &Place, text: &str) -> Finished {
    let file = place.path("larder.toml");
    std::fs::write(&file, text).expect("the configuration is written");
    place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--config", &file.display().to_string()], 60)
}

#[track_caller]
fn assert_refused(done: &Finished, words: &[&str]) {
    assert_eq!(done.code(), 2, "{done}");
    let lines: Vec<&str> = done.stderr.lines().collect();
    assert_eq!(lines.len(), 1, "{done}");
    for word in words {
        assert!(lines[0].contains(word), "{word} is not in: {}", lines[0]);
    }
}

#[test]
fn mistakes_in_the_file_name_key_and_file() {
    let place = Place::new();
    for (text, words) in [
        ("listn = \"127.0.0.1:1\"", ["larder.toml:1", "`listn`"]),
        ("log = \"info\"\n\nlimit-down = 5", ["larder.toml:3", "string"]),
        ("limit-down = \"fast\"", ["larder.toml: key `limit-down`", "\"fast\""]),
        ("limit-up = \"3 apples/s\"", ["larder.toml: key `limit-up`", "2MiB/s"]),
        (
            "tls-cert = \"/no/such.pem\"\ntls-key = \"/no/such.pem\"",
            ["larder.toml: key `tls-cert`", "/no/such.pem"],
        ),
        ("tls-cert = \"/etc/passwd\"", ["larder.toml: key `tls-cert`", "tls-key"]),
        (
            "tls-cert = \"/etc/passwd\"\ntls-key = \"/etc/passwd\"",
            ["larder.toml: key `tls-cert`", "/etc/passwd"],
        ),
        ("history-days = 4000000", ["larder.toml: key `history-days`", "36500"]),
        ("audit-days = 0", ["larder.toml: key `audit-days`", "1 to 36500"]),
        ("cache-size = \"much\"", ["larder.toml: key `cache-size`", "500MiB"]),
        ("uploads-per-user = 0", ["larder.toml: key `uploads-per-user`", "1 to 10000"]),
        ("room-transfers = 0", ["larder.toml: key `room-transfers`", "1 to 50"]),
        ("room-bandwidth = \"fast\"", ["larder.toml: key `room-bandwidth`", "fast"]),
        ("room-types = \"image\"", ["larder.toml: key `room-types`", "image/*"]),
        ("public-url = \"drive.example\"", ["larder.toml: key `public-url`", "https://drive.example"]),
        ("public-url = \"https://h/dav\"", ["larder.toml: key `public-url`", "/dav"]),
        ("= 3", ["larder.toml:1", ""]),
    ] {
        assert_refused(&serve(&place, text), &words);
    }
    assert!(!place.data().exists(), "a refused start left files");
}

#[test]
fn mistakes_in_flags_name_the_flag() {
    let place = Place::new();
    for (arguments, word) in [
        (&["up", "--no-mount", "--limit-down", "fast"][..], "--limit-down"),
        (&["up", "--no-mount", "--tls-cert", "/no/such", "--tls-key", "/no/such"], "--tls-cert"),
        (&["up", "--no-mount", "--config", "/no/such.toml"], "/no/such.toml"),
        (&["up", "--no-mount", "--log", "larder=loud"], "loud"),
        (&["up", "--no-mount", "--encryption-key", "/no/such.key"], "--encryption-key"),
        (&["admin", "stats", "--history-days", "4000000"], "--history-days"),
        (&["admin", "stats", "--audit-days", "0"], "--audit-days"),
        (&["up", "--no-mount", "--requests-per-user", "10"], "--requests-per-user"),
        (&["up", "--no-mount", "--client-timeout", "0"], "--client-timeout"),
        (&["admin", "stats", "--cache-mib", "1"], "--cache-mib"),
        (&["admin", "stats", "--cache-size", "63MiB"], "--cache-size"),
    ] {
        assert_refused(&place.run(arguments, 60), &[word]);
    }
}

#[test]
fn variables_count_as_flags() {
    let place = Place::new();
    for (variable, value, flag) in [
        ("LARDER_LIMIT_UP", "fast", "--limit-up"),
        ("SYNC_CHUNK_SIZE", "100", "--upload-chunk-size"),
        ("SYNC_MAX_CONCURRENT_UPLOADS", "0", "--uploads-per-user"),
        ("SYNC_CHUNK_CLEANUP_DAYS", "0", "--upload-days"),
    ] {
        let mut command = place.command(&["up", "--no-mount"]);
        command.env(variable, value);
        assert_refused(&support::process::run(&mut command, 60), &[flag]);
    }
}

#[test]
fn variables_accept_numbers_for_switches() {
    // They win over the file.
    let place = Place::new().configured("tls-self-signed = true\ntls-acme = [\"drive.example\"]\n");
    for (value, refused) in
        [("1", "tls-self-signed"), ("true", "tls-self-signed"), ("0", "--limit-down"), ("no", "--limit-down")]
    {
        // If the switch is off, the next mistake is reported.
        let mut command = place.command(&["up", "--no-mount", "--limit-down", "fast"]);
        command.env("LARDER_TLS_SELF_SIGNED", value);
        assert_refused(&support::process::run(&mut command, 60), &[refused]);
    }
}

#[test]
fn file_in_the_home_directory_is_read() {
    let place = Place::new();
    let folder = place.path("home/.config/larder");
    std::fs::create_dir_all(&folder).expect("the folder is created");
    std::fs::write(folder.join("larder.toml"), "limit-down = \"5MiB/s\"\n").expect("it is written");
    let server = place.start();
    assert_eq!(place.json(&["limit"], 60)["down"], "5MiB/s");
    assert!(server.stop().success());
    std::fs::write(folder.join("larder.toml"), "listn = 1\n").expect("the configuration is written");
    assert_refused(&place.run(&["admin", "stats"], 60), &[".config/larder/larder.toml:1", "`listn`"]);
}

#[test]
fn the_file_applies_where_no_flag_is_given() {
    let place = Place::new();
    let file = place.path("larder.toml");
    std::fs::write(&file, "limit-down = \"3MiB/s\"\nlimit-up = \"4MiB/s\"\n").expect("it is written");
    let config = file.display().to_string();
    let place = place.with(&["--config", &config, "--limit-up", "off"]);
    let server = place.start();
    let limits = place.json(&["limit"], 60);
    assert_eq!((limits["down"].as_str(), limits["up"].as_str()), (Some("3MiB/s"), Some("off")));
    assert!(server.stop().success());
}

#[test]
fn the_audit_log_names_changed_settings() {
    let place = Place::new();
    assert!(place.start().stop().success());
    let place = place.with(&["--requests-per-user", "5000", "--audit-days", "30"]);
    // The second start with the same settings changes none.
    for _ in 0..2 {
        let server = place.start();
        let log = place.json(&["admin", "audit"], 60);
        let events = log["events"].as_array().expect("there is a list");
        let changed = events.iter().filter(|event| event["event"] == "settings-changed");
        let changed: Vec<&Value> = changed.map(|event| &event["settings"]).collect();
        assert_eq!(changed, [&json!(["audit-days", "requests-per-user"])]);
        assert!(server.stop().success());
    }
}
