//! Tests server behavior other than serving files: startup, status, shutdown, and rejecting
//! requests with an ambiguous length.

use crate::support::server::{LineProcess, TestEnv, binary};
use crate::support::{http, missing_requirement, process, skip, within};
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_testkit::Random;
use std::fs::Permissions;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

#[test]
fn status_reports_the_running_server() {
    let env = TestEnv::new();
    let without_server = env.run(&["status"], 60);
    assert_eq!(without_server.code(), 1, "{without_server}");
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/a.bin", &[], &[7; 5000]);
    let status = env.json(&["status"], 60);
    assert_eq!(
        (status["running"].as_bool(), status["used_bytes"].as_u64()),
        (Some(true), Some(5000))
    );
    server.client().ok("PUT", "/dav/home/b.bin", &[], &[8; 100]);
    server.client().ok("DELETE", "/dav/home/b.bin", &[], b"");
    let status = env.json(&["status"], 60);
    assert_eq!(
        (status["used_bytes"].as_u64(), &status["with_deleted"]),
        (Some(5100), &true.into())
    );
    let file = env.json(&["status", "/a.bin"], 60);
    assert_eq!(
        (file["kind"].as_str(), file["size_bytes"].as_u64()),
        (Some("file"), Some(5000))
    );
    assert_eq!(env.run(&["status", "/nothing"], 60).code(), 1);
    let stats = env.json(&["admin", "stats"], 60);
    assert!(
        stats["stored_bytes"]
            .as_u64()
            .is_some_and(|bytes| bytes > 0),
        "{stats}"
    );
    assert!(server.stop().success());
    assert!(!Path::new(&env.data_dir()).join("control.sock").exists());
    assert_eq!(env.json(&["status"], 60)["running"], false);
}

#[test]
fn second_server_on_a_data_directory_is_rejected() {
    let env = TestEnv::new();
    let server = env.start();
    let second = env.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(second.code(), 1, "{second}");
    assert!(
        second.stderr.contains(&format!("process {}", server.id())),
        "{second}"
    );
    assert!(server.is_alive());
    assert!(server.stop().success());
}

#[test]
fn port_in_use_is_reported_before_a_drive_is_created() {
    let env = TestEnv::new();
    let server = env.start();
    let other = TestEnv::new();
    let address = server.address().to_string();
    let point = other.path("point");
    for command in [
        &["up", "--no-mount"][..],
        &["up", &point.display().to_string()],
    ] {
        let taken = other.run(&[command, &["--listen", &address]].concat(), 60);
        assert_eq!(taken.code(), 1, "{taken}");
        let words = [
            address.as_str(),
            "another process is using this port",
            "--listen",
        ];
        assert!(
            words.iter().all(|word| taken.stderr.contains(word)),
            "{taken}"
        );
        assert!(!other.data_dir().exists() && !point.exists(), "{taken}");
    }
}

#[test]
fn path_outside_all_mounts_is_explained() {
    let env = TestEnv::new();
    let server = env.start();
    let letter = env.path("letter").display().to_string();
    std::fs::write(&letter, "dear").expect("the file is written");
    let missing = env.run(&["status", &letter], 60);
    let words = ["letter does not exist", "is not in a Larder mount"];
    assert!(
        missing.code() == 1 && words.iter().all(|word| missing.stderr.contains(word)),
        "{missing}"
    );
    for command in [&["push", "."][..], &["conflicts", "."], &["status", "."]] {
        let mut command = env.command(command);
        let rejected = process::run(command.current_dir(env.path("")), 60);
        assert!(
            rejected.code() == 2 && rejected.stderr.contains("is not in a Larder mount"),
            "{rejected}"
        );
    }
    let events = env.run(&["admin", "events", "/nothing"], 60);
    assert!(
        events.code() == 1 && events.stderr.contains("/nothing does not exist"),
        "{events}"
    );
    // On a device, which has no drive of its own.
    let mut command = std::process::Command::new(binary());
    command
        .args(["status", "nofile"])
        .env("HOME", env.path("nobody"))
        .env_remove("XDG_DATA_HOME");
    let mistyped = process::run(&mut command, 60);
    assert!(
        mistyped.stderr.contains("nofile is not in a Larder mount"),
        "{mistyped}"
    );
    let mut command = std::process::Command::new(binary());
    let rejected = process::run(
        command.args([
            "up",
            "--no-mount",
            "--listen",
            "127.0.0.1:0",
            "--data",
            &letter,
        ]),
        60,
    );
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("letter is not a folder"),
        "{rejected}"
    );
    assert!(server.stop().success());
}

#[test]
fn errors_are_json_for_scripts() {
    let env = TestEnv::new();
    assert!(env.start().stop().success());
    for (arguments, code, kind, expected_text) in [
        (
            &["status", "/nothing"][..],
            1,
            "not-found",
            "/nothing does not exist",
        ),
        (
            &["status", "--watch"],
            75,
            "unavailable",
            "no server or mount is running",
        ),
        (
            &["admin", "stats", "--cache-mib", "1"],
            2,
            "invalid",
            "--cache-mib",
        ),
        (
            &["admin", "stats", "--sideways"],
            2,
            "invalid",
            "unexpected argument '--sideways'",
        ),
        (&["fetch"], 2, "invalid", "<PATH>"),
    ] {
        let failed = env.run(&[arguments, &["--json"]].concat(), 60);
        assert!(
            failed.code() == code && failed.stdout.is_empty(),
            "{failed}"
        );
        let error: serde_json::Value =
            serde_json::from_str(&failed.stderr).expect("the text is valid JSON");
        assert_eq!(error["kind"], kind, "{error}");
        assert!(
            error["message"]
                .as_str()
                .is_some_and(|text| text.contains(expected_text)),
            "{error}"
        );
    }
}

#[test]
fn json_output_is_one_line() {
    let env = TestEnv::new();
    assert!(env.start().stop().success());
    for arguments in [
        &["status"][..],
        &["admin", "stats"],
        &["user", "list"],
        &["limit"],
        &["admin", "scrub"],
        &["deleted"],
    ] {
        let output = env.run(&[arguments, &["--json"]].concat(), 60).ok();
        assert_eq!(output.stdout.lines().count(), 1, "{output}");
    }
}

#[test]
fn startup_message_suggests_a_command_for_the_right_drive() {
    let env = TestEnv::new();
    let config = env.path("own.toml");
    let data = env.data_dir().display().to_string();
    std::fs::write(&config, format!("data = {data:?}\n")).expect("the file is written");
    let mut command = std::process::Command::new(binary());
    command
        .arg("--config")
        .arg(&config)
        .args(["up", "--no-mount", "--listen", "127.0.0.1:0"]);
    let server = LineProcess::start(
        command
            .env("HOME", env.path("home"))
            .env_remove("XDG_DATA_HOME"),
    );
    let mut lines = vec![server.line(60)];
    while !lines[lines.len() - 1].starts_with("Ready") {
        lines.push(server.line(60));
    }
    let command = format!("`larder --data {data} user add NAME`");
    assert!(
        lines.iter().any(|line| line.contains(&command)),
        "{lines:?}"
    );
    // Without a terminal, the message does not mention Ctrl-C.
    assert_eq!(lines.last().map(String::as_str), Some("Ready."));
}

#[test]
fn maintenance_runs_with_and_without_a_server() {
    let env = TestEnv::new();
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/a.bin", &[], &[7; 300_000]);
    for command in ["gc", "scrub", "rebuild", "stats"] {
        env.json(&["admin", command], 120);
    }
    assert_eq!(
        server.client().ok("GET", "/dav/home/a.bin", &[], b"").body,
        vec![7; 300_000]
    );
    assert!(server.stop().success());
    for command in ["gc", "scrub", "rebuild", "stats"] {
        env.json(&["admin", command], 120);
    }
    let server = env.start();
    assert_eq!(
        server.client().ok("GET", "/dav/home/a.bin", &[], b"").body,
        vec![7; 300_000]
    );
    assert!(server.stop().success());
}

#[test]
fn ambiguous_lengths_get_one_400_and_a_closed_connection() {
    let env = TestEnv::new();
    let server = env.start();
    let authorization = server.client().authorization().to_string();
    for (fields, body) in [
        (
            "Content-Length: 5\r\nTransfer-Encoding: chunked",
            "0\r\n\r\nGET /dav/home/ HTTP/1.1\r\n\r\n",
        ),
        (
            "Transfer-Encoding: chunked\r\nContent-Length: 5",
            "0\r\n\r\n",
        ),
        ("Content-Length: 5\r\nContent-Length: 6", "hello!"),
        ("Content-Length: 5, 6", "hello!"),
        ("Transfer-Encoding: gzip, chunked", "0\r\n\r\n"),
    ] {
        for tail_bytes in [0, 20] {
            let mut stream = http::connect(server.address()).expect("the client connects");
            let head = format!(
                "PUT /dav/home/x HTTP/1.1\r\nHost: x\r\nAuthorization: {authorization}\r\n{fields}\r\n\r\n"
            );
            // Also send the headers in two writes, because the ambiguity may appear after hyper has
            // read the first part.
            let (first, second) = head.split_at(head.len() - tail_bytes);
            stream
                .get_mut()
                .write_all(first.as_bytes())
                .expect("the data is sent");
            // The server may have closed the connection already. Its response is checked below.
            let _ = stream
                .get_mut()
                .write_all(format!("{second}{body}").as_bytes());
            let mut response = String::new();
            let _ = stream.read_to_string(&mut response);
            assert!(
                response.starts_with("HTTP/1.1 400 "),
                "{fields}: {response}"
            );
            assert_eq!(
                response.matches("HTTP/1.1").count(),
                1,
                "{fields}: {response}"
            );
        }
    }
    assert_eq!(
        server
            .client()
            .send("GET", "/dav/home/x", &[], b"")
            .expect("the server responds")
            .status,
        404
    );
    assert!(server.stop().success());
    env.assert_no_panic();
}

#[test]
fn completions_are_written_for_every_shell() {
    let env = TestEnv::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = env.run(&["admin", "completions", shell], 60).ok().stdout;
        assert!(script.contains("restore"), "{shell}");
    }
}

#[test]
fn closed_pipe_is_not_an_error() {
    let env = TestEnv::new();
    assert!(env.start().stop().success());
    env.run(&["admin", "dismiss", "no_backup"], 60).ok();
    for arguments in [
        &["admin", "completions", "bash"][..],
        &["admin", "stats"],
        &["admin", "stats", "--json"],
        &["doctor"],
    ] {
        let (reader, writer) = std::io::pipe().expect("the pipe is made");
        drop(reader);
        let output = env
            .command(arguments)
            .stdout(writer)
            .output()
            .expect("the process starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && stderr.is_empty(),
            "{arguments:?}: {} {stderr}",
            output.status
        );
    }
}

#[test]
fn doctor_finds_an_unusable_directory() {
    let env = TestEnv::new();
    let healthy = env.run(&["doctor", "--json"], 60);
    let findings: serde_json::Value =
        serde_json::from_str(&healthy.stdout).expect("the text is valid JSON");
    let finding = |name: &str| {
        findings
            .as_array()
            .expect("there is a list")
            .iter()
            .find(|f| f["check"] == name)
            .cloned()
    };
    assert_eq!(finding("data").expect("the finding is listed")["ok"], true);
    assert_eq!(
        finding("server").expect("the finding is listed")["message"],
        "not running"
    );

    let file = env.path("file");
    std::fs::write(&file, "in the way").expect("the file is written");
    let unusable = file.join("data").display().to_string();
    let mut command = std::process::Command::new(binary());
    let wrong = process::run(command.args(["doctor", "--data", &unusable]), 60);
    assert_eq!(wrong.code(), 1, "{wrong}");
    let line = wrong
        .stdout
        .lines()
        .find(|line| line.starts_with("FAIL  data"))
        .expect("the data directory is reported");
    assert!(line.contains("choose another --data"), "{line}");
}

#[test]
fn doctor_finds_a_drive_without_its_segments() {
    let env = TestEnv::new();
    assert!(env.start().stop().success());
    // Simulates a file system that is not mounted.
    std::fs::rename(env.data_dir().join("segments"), env.path("aside"))
        .expect("the folder is moved");
    let output = env.run(&["doctor"], 60);
    let line = output
        .stdout
        .lines()
        .find(|line| line.starts_with("FAIL  drive"));
    let has_hint = line.is_some_and(|line| line.contains("put the missing segments back"));
    assert!(output.code() == 1 && has_hint, "{output}");
}

#[test]
fn doctor_and_scrub_name_a_missing_segment() {
    let env = TestEnv::new();
    let deps = LogDeps {
        boot_id: "test".into(),
        random: |bytes| bytes.fill(7),
        key: None,
        trace: None,
    };
    // Use segments so small that each holds one chunk.
    let settings = LogSettings {
        segment_bytes: 1 << 20,
        ..LogSettings::default()
    };
    let store = LogStore::open(&env.data_dir(), settings, &deps).expect("the store opens");
    for seed in 0..4 {
        let body = Random::new(seed).bytes(1 << 20);
        store
            .put(&store.lease(), &ChunkId::from_body(&body), &body)
            .expect("the chunk is stored");
    }
    store.close().expect("the store is closed");
    drop(store);
    std::fs::remove_file(env.data_dir().join("segments/00000002")).expect("the segment is deleted");
    let is_named = |text: &str| text.contains("segments/00000002 is missing");
    let doctor = |finding: &str| {
        let output = env.run(&["doctor"], 60);
        assert!(
            output
                .stdout
                .lines()
                .any(|line| line.starts_with(finding) && is_named(line)),
            "{output}"
        );
    };
    doctor("FAIL  missing_segments");
    let scrubbed = env.run(&["admin", "scrub"], 60);
    assert!(
        scrubbed.code() == 1 && is_named(&scrubbed.stderr),
        "{scrubbed}"
    );
    std::fs::remove_dir_all(env.data_dir().join("index")).expect("the index is deleted");
    doctor("FAIL  drive");
}

#[test]
fn watch_repeats_the_status() {
    let env = TestEnv::new();
    let server = env.start();
    let watching = LineProcess::start(&mut env.command(&["status", "--watch", "--json"]));
    for _ in 0..2 {
        let status: serde_json::Value =
            serde_json::from_str(&watching.line(60)).expect("the JSON is valid");
        assert_eq!(status["pid"], server.id());
    }
    drop(watching);
    assert!(server.stop().success());
    let without_server = env.run(&["status", "--watch"], 60);
    assert_eq!(without_server.code(), 75, "{without_server}");
}

#[test]
fn log_respects_its_filter() {
    let env = TestEnv::new().with_args(&["--log", "larder_store=info"]);
    assert!(env.start().stop().success());
    assert!(
        env.log()
            .lines()
            .any(|line| line.contains("INFO") && line.contains("log replayed"))
    );
    let quiet = TestEnv::new();
    assert!(quiet.start().stop().success());
    assert_eq!(quiet.log(), "");
}

#[test]
fn startup_is_reported_in_json() {
    let env = TestEnv::new();
    let server = LineProcess::start(&mut env.command(&[
        "up",
        "--no-mount",
        "--listen",
        "127.0.0.1:0",
        "--json",
    ]));
    let ready: serde_json::Value =
        serde_json::from_str(&server.line(60)).expect("the text is valid JSON");
    assert_eq!(
        (&ready["ready"], ready["data"].as_str()),
        (&true.into(), env.data_dir().to_str())
    );
    assert!(
        ready["url"]
            .as_str()
            .is_some_and(|url| url.starts_with("http://127.0.0.1:")),
        "{ready}"
    );
    let other = TestEnv::new();
    let started = other
        .run(
            &[
                "up",
                "--no-mount",
                "--listen",
                "127.0.0.1:0",
                "--json",
                "--daemon",
            ],
            60,
        )
        .ok();
    assert!(started.stdout.contains("\"ready\":true"), "{started}");
    super::background::stop_daemon(&other);
}

#[test]
fn long_jobs_show_a_progress_bar_on_a_terminal() {
    if let Some(why) = missing_requirement(false, &["script"]) {
        return skip(&why);
    }
    let env = TestEnv::new();
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/f", &[], &vec![7; 40 << 20]);
    let scrub = env.command(&["admin", "scrub", "--rate", "30MiB/s"]);
    let output = process::run(&mut process::on_terminal(&scrub), 120).ok();
    assert!(output.stdout.contains("Scrubbing"), "{output}");
    let piped = env.run(&["admin", "scrub"], 120).ok();
    assert!(!piped.stderr.contains("Scrubbing"), "{piped}");
    assert!(server.stop().success());
}

#[test]
fn only_the_first_start_on_a_desktop_opens_the_browser() {
    if let Some(why) = missing_requirement(false, &["script"]) {
        return skip(&why);
    }
    let [first, piped, remote] = [TestEnv::new(), TestEnv::new(), TestEnv::new()];
    let browser = first.path("xdg-open");
    let opened = first.path("opened");
    let text = format!("#!/bin/sh\necho \"$1\" >> '{}'\n", opened.display());
    std::fs::write(&browser, text).expect("the script is written");
    std::fs::set_permissions(&browser, Permissions::from_mode(0o755)).expect("the mode is set");
    // Starts a server, and returns the browser URL that it prints.
    let start = |env: &TestEnv, has_terminal: bool, ssh: &str| {
        let mut up = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0"]);
        up.env_remove("LARDER_ADMIN_PASSWORD")
            .env("LARDER_ADMIN_NAME", "anna")
            .env_remove("SUDO_USER")
            .env("SSH_CONNECTION", ssh);
        up.env("DISPLAY", ":99").env(
            "PATH",
            format!("{}:/usr/bin:/bin", first.path("").display()),
        );
        let mut up = if has_terminal {
            process::on_terminal(&up)
        } else {
            up
        };
        let server = LineProcess::start(&mut up);
        let lines: Vec<String> = std::iter::repeat_with(|| server.line(60))
            .take_while(|line| !line.starts_with("Ready"))
            .collect();
        super::background::stop_daemon(env);
        server.exit_status();
        lines
            .iter()
            .find_map(|line| line.strip_prefix("Browser"))
            .expect("it is printed")
            .trim()
            .to_owned()
    };
    start(&piped, false, "");
    start(&piped, true, "");
    start(&remote, true, "192.0.2.1 50000 192.0.2.2 22");
    let address = start(&first, true, "");
    let read = || std::fs::read_to_string(&opened).unwrap_or_default();
    assert!(
        within(Duration::from_secs(60), || read().contains(&address)),
        "{address} is not opened"
    );
    assert_eq!(read(), format!("{address}\n"));
}

#[test]
fn failed_connection_is_reported_without_library_internals() {
    // Nothing listens on port 1.
    let login = [
        "login",
        "http://127.0.0.1:1",
        "--user",
        "admin",
        "--password-stdin",
    ];
    let env = TestEnv::new();
    let failed = process::start(&mut env.command(&login))
        .feed(b"password\n")
        .finish(60);
    assert!(
        failed.code() > 0 && failed.stderr.contains("Connection refused"),
        "{failed}"
    );
    assert!(
        !failed.stderr.contains("client error") && !failed.stderr.contains("tcp connect"),
        "{failed}"
    );
}
