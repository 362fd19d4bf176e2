//! Tests what a server does besides serving files: start, status, shutdown, and the refusal of messages with
//! an ambiguous length.

use crate::support::server::{LineProcess, Place, binary};
use crate::support::{http, lacking, process, skip, within};
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::log::{LogParts, LogSettings, LogStore};
use larder_testkit::Random;
use std::fs::Permissions;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

#[test]
fn status_shows_what_runs() {
    let place = Place::new();
    let without = place.run(&["status"], 60);
    assert_eq!(without.code(), 1, "{without}");
    let server = place.start();
    server.client().ok("PUT", "/dav/home/a.bin", &[], &[7; 5000]);
    let status = place.json(&["status"], 60);
    assert_eq!((status["running"].as_bool(), status["used_bytes"].as_u64()), (Some(true), Some(5000)));
    server.client().ok("PUT", "/dav/home/b.bin", &[], &[8; 100]);
    server.client().ok("DELETE", "/dav/home/b.bin", &[], b"");
    let status = place.json(&["status"], 60);
    assert_eq!((status["used_bytes"].as_u64(), &status["with_deleted"]), (Some(5100), &true.into()));
    let file = place.json(&["status", "/a.bin"], 60);
    assert_eq!((file["kind"].as_str(), file["size_bytes"].as_u64()), (Some("file"), Some(5000)));
    assert_eq!(place.run(&["status", "/nothing"], 60).code(), 1);
    let stats = place.json(&["admin", "stats"], 60);
    assert!(stats["stored_bytes"].as_u64().is_some_and(|bytes| bytes > 0), "{stats}");
    assert!(server.stop().success());
    assert!(!Path::new(&place.data()).join("control.sock").exists());
    assert_eq!(place.json(&["status"], 60)["running"], false);
}

#[test]
fn second_server_on_a_data_directory_is_refused() {
    let place = Place::new();
    let server = place.start();
    let second = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0"], 60);
    assert_eq!(second.code(), 1, "{second}");
    assert!(second.stderr.contains(&format!("process {}", server.id())), "{second}");
    assert!(server.lives());
    assert!(server.stop().success());
}

#[test]
fn a_port_in_use_is_reported_and_no_drive_is_made() {
    let place = Place::new();
    let server = place.start();
    let other = Place::new();
    let address = server.address().to_string();
    let point = other.path("point");
    for command in [&["up", "--no-mount"][..], &["up", &point.display().to_string()]] {
        let taken = other.run(&[command, &["--listen", &address]].concat(), 60);
        assert_eq!(taken.code(), 1, "{taken}");
        let words = [address.as_str(), "another program uses this port", "--listen"];
        assert!(words.iter().all(|word| taken.stderr.contains(word)), "{taken}");
        assert!(!other.data().exists() && !point.exists(), "{taken}");
    }
}

#[test]
fn a_path_outside_of_all_mounts_is_explained() {
    let place = Place::new();
    let server = place.start();
    let letter = place.path("letter").display().to_string();
    std::fs::write(&letter, "dear").expect("the file is written");
    let missing = place.run(&["status", &letter], 60);
    let words = ["letter does not exist", "is not in a Larder mount"];
    assert!(missing.code() == 1 && words.iter().all(|word| missing.stderr.contains(word)), "{missing}");
    for command in [&["admin", "push", "."][..], &["conflicts", "."], &["status", "."]] {
        let mut command = place.command(command);
        let refused = process::run(command.current_dir(place.path("")), 60);
        assert!(refused.code() == 2 && refused.stderr.contains("is not in a Larder mount"), "{refused}");
    }
    let silent = place.run(&["admin", "events", "/nothing"], 60);
    assert!(silent.code() == 1 && silent.stderr.contains("/nothing does not exist"), "{silent}");
    // On a device, which has no drive of its own.
    let mut command = std::process::Command::new(binary());
    command.args(["status", "nofile"]).env("HOME", place.path("nobody")).env_remove("XDG_DATA_HOME");
    let mistyped = process::run(&mut command, 60);
    assert!(mistyped.stderr.contains("nofile is not in a Larder mount"), "{mistyped}");
    let mut command = std::process::Command::new(binary());
    let refused =
        process::run(command.args(["up", "--no-mount", "--listen", "127.0.0.1:0", "--data", &letter]), 60);
    assert!(refused.code() == 1 && refused.stderr.contains("letter is not a folder"), "{refused}");
    assert!(server.stop().success());
}

#[test]
fn errors_are_json_for_scripts() {
    let place = Place::new();
    assert!(place.start().stop().success());
    for (arguments, code, kind, what) in [
        (&["status", "/nothing"][..], 1, "not-found", "/nothing does not exist"),
        (&["status", "--watch"], 75, "unavailable", "no server or mount is running"),
        (&["admin", "stats", "--cache-mib", "1"], 2, "invalid", "--cache-mib"),
        (&["admin", "stats", "--sideways"], 2, "invalid", "unexpected argument '--sideways'"),
        (&["fetch"], 2, "invalid", "<PATH>"),
    ] {
        let failed = place.run(&[arguments, &["--json"]].concat(), 60);
        assert!(failed.code() == code && failed.stdout.is_empty(), "{failed}");
        let error: serde_json::Value = serde_json::from_str(&failed.stderr).expect("the text is valid JSON");
        assert_eq!(error["kind"], kind, "{error}");
        assert!(error["what"].as_str().is_some_and(|text| text.contains(what)), "{error}");
    }
}

#[test]
fn each_json_answer_is_one_line() {
    let place = Place::new();
    assert!(place.start().stop().success());
    for arguments in [
        &["status"][..],
        &["admin", "stats"],
        &["user", "list"],
        &["limit"],
        &["admin", "scrub"],
        &["deleted"],
    ] {
        let done = place.run(&[arguments, &["--json"]].concat(), 60).ok();
        assert_eq!(done.stdout.lines().count(), 1, "{done}");
    }
}

#[test]
fn the_start_names_a_command_that_reaches_the_drive() {
    let place = Place::new();
    let config = place.path("own.toml");
    let data = place.data().display().to_string();
    std::fs::write(&config, format!("data = {data:?}\n")).expect("the file is written");
    let mut command = std::process::Command::new(binary());
    command.arg("--config").arg(&config).args(["up", "--no-mount", "--listen", "127.0.0.1:0"]);
    let server = LineProcess::start(command.env("HOME", place.path("home")).env_remove("XDG_DATA_HOME"));
    let mut lines = vec![server.line(60)];
    while !lines[lines.len() - 1].starts_with("Ready") {
        lines.push(server.line(60));
    }
    let command = format!("`larder --data {data} user add NAME`");
    assert!(lines.iter().any(|line| line.contains(&command)), "{lines:?}");
    // It has no terminal, and so no Ctrl-C.
    assert_eq!(lines.last().map(String::as_str), Some("Ready."));
}

#[test]
fn maintenance_runs_beside_a_server_and_without_one() {
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/a.bin", &[], &[7; 300_000]);
    for command in ["gc", "scrub", "rebuild", "stats"] {
        place.json(&["admin", command], 120);
    }
    assert_eq!(server.client().ok("GET", "/dav/home/a.bin", &[], b"").body, vec![7; 300_000]);
    assert!(server.stop().success());
    for command in ["gc", "scrub", "rebuild", "stats"] {
        place.json(&["admin", command], 120);
    }
    let server = place.start();
    assert_eq!(server.client().ok("GET", "/dav/home/a.bin", &[], b"").body, vec![7; 300_000]);
    assert!(server.stop().success());
}

#[test]
fn ambiguous_lengths_get_one_400_and_a_closed_connection() {
    let place = Place::new();
    let server = place.start();
    let authorization = server.client().authorization().to_string();
    for (fields, body) in [
        ("Content-Length: 5\r\nTransfer-Encoding: chunked", "0\r\n\r\nGET /dav/home/ HTTP/1.1\r\n\r\n"),
        ("Transfer-Encoding: chunked\r\nContent-Length: 5", "0\r\n\r\n"),
        ("Content-Length: 5\r\nContent-Length: 6", "hello!"),
        ("Content-Length: 5, 6", "hello!"),
        ("Transfer-Encoding: gzip, chunked", "0\r\n\r\n"),
    ] {
        for cut in [0, 20] {
            let mut stream = http::connect(server.address()).expect("the client connects");
            let head = format!(
                "PUT /dav/home/x HTTP/1.1\r\nHost: x\r\nAuthorization: {authorization}\r\n{fields}\r\n\r\n"
            );
            // Also send the head in two pieces: the ambiguity may appear after hyper has read a part.
            let (first, second) = head.split_at(head.len() - cut);
            stream.get_mut().write_all(first.as_bytes()).expect("the data is sent");
            // The server may have closed the connection already. Its answer is checked below.
            let _ = stream.get_mut().write_all(format!("{second}{body}").as_bytes());
            let mut all = String::new();
            let _ = stream.read_to_string(&mut all);
            assert!(all.starts_with("HTTP/1.1 400 "), "{fields}: {all}");
            assert_eq!(all.matches("HTTP/1.1").count(), 1, "{fields}: {all}");
        }
    }
    assert_eq!(server.client().send("GET", "/dav/home/x", &[], b"").expect("the server answers").status, 404);
    assert!(server.stop().success());
    place.assert_no_panic();
}

#[test]
fn completions_are_written_for_every_shell() {
    let place = Place::new();
    for shell in ["bash", "zsh", "fish"] {
        let script = place.run(&["admin", "completions", shell], 60).ok().stdout;
        assert!(script.contains("restore"), "{shell}");
    }
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    let place = Place::new();
    assert!(place.start().stop().success());
    for arguments in [
        &["admin", "completions", "bash"][..],
        &["admin", "stats"],
        &["admin", "stats", "--json"],
        &["doctor"],
    ] {
        let (reader, writer) = std::io::pipe().expect("the pipe is made");
        drop(reader);
        let done = place.command(arguments).stdout(writer).output().expect("the program starts");
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(done.status.success() && said.is_empty(), "{arguments:?}: {} {said}", done.status);
    }
}

#[test]
fn doctor_finds_a_directory_that_cannot_be_used() {
    let place = Place::new();
    let well = place.run(&["doctor", "--json"], 60);
    let findings: serde_json::Value = serde_json::from_str(&well.stdout).expect("the text is valid JSON");
    let about = |name: &str| {
        findings.as_array().expect("there is a list").iter().find(|f| f["about"] == name).cloned()
    };
    assert_eq!(about("data").expect("the finding is listed")["well"], true);
    assert_eq!(about("server").expect("the finding is listed")["what"], "does not run");

    let file = place.path("file");
    std::fs::write(&file, "in the way").expect("the file is written");
    let unusable = file.join("data").display().to_string();
    let mut command = std::process::Command::new(binary());
    let wrong = process::run(command.args(["doctor", "--data", &unusable]), 60);
    assert_eq!(wrong.code(), 1, "{wrong}");
    let line = wrong
        .stdout
        .lines()
        .find(|line| line.starts_with("WRONG data"))
        .expect("the data directory is reported");
    assert!(line.contains("choose another --data"), "{line}");
}

#[test]
fn doctor_finds_a_drive_without_its_segments() {
    let place = Place::new();
    assert!(place.start().stop().success());
    // Simulates a file system that is not mounted.
    std::fs::rename(place.data().join("segments"), place.path("aside")).expect("the folder is moved");
    let found = place.run(&["doctor"], 60);
    let line = found.stdout.lines().find(|line| line.starts_with("WRONG drive"));
    let helps = line.is_some_and(|line| line.contains("put the missing segments back"));
    assert!(found.code() == 1 && helps, "{found}");
}

#[test]
fn doctor_and_scrub_name_a_missing_segment() {
    let place = Place::new();
    let parts = LogParts { boot_id: "test".into(), random: |bytes| bytes.fill(7), key: None, trace: None };
    // One chunk in each segment.
    let settings = LogSettings { segment_bytes: 1 << 20, ..LogSettings::default() };
    let store = LogStore::open(&place.data(), settings, &parts).expect("the store opens");
    for seed in 0..4 {
        let body = Random::new(seed).bytes(1 << 20);
        store.put(&store.lease(), &ChunkId::from_body(&body), &body).expect("the chunk is stored");
    }
    store.close().expect("the store is closed");
    drop(store);
    std::fs::remove_file(place.data().join("segments/00000002")).expect("the segment is deleted");
    let is_named = |text: &str| text.contains("segments/00000002 is missing");
    let doctor = |about: &str| {
        let found = place.run(&["doctor"], 60);
        assert!(found.stdout.lines().any(|line| line.starts_with(about) && is_named(line)), "{found}");
    };
    doctor("WRONG log");
    let scrubbed = place.run(&["admin", "scrub"], 60);
    assert!(scrubbed.code() == 1 && is_named(&scrubbed.stderr), "{scrubbed}");
    std::fs::remove_dir_all(place.data().join("index")).expect("the index is deleted");
    doctor("WRONG drive");
}

#[test]
fn watch_repeats_the_status() {
    let place = Place::new();
    let server = place.start();
    let watching = LineProcess::start(&mut place.command(&["status", "--watch", "--json"]));
    for _ in 0..2 {
        let status: serde_json::Value = serde_json::from_str(&watching.line(60)).expect("the JSON is valid");
        assert_eq!(status["pid"], server.id());
    }
    drop(watching);
    assert!(server.stop().success());
    let alone = place.run(&["status", "--watch"], 60);
    assert_eq!(alone.code(), 75, "{alone}");
}

#[test]
fn the_log_follows_its_filter() {
    let place = Place::new().with(&["--log", "larder_store=info"]);
    assert!(place.start().stop().success());
    assert!(place.log().lines().any(|line| line.contains("INFO") && line.contains("log replayed")));
    let quiet = Place::new();
    assert!(quiet.start().stop().success());
    assert_eq!(quiet.log(), "");
}

#[test]
fn the_start_is_reported_in_json() {
    let place = Place::new();
    let server =
        LineProcess::start(&mut place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--json"]));
    let ready: serde_json::Value = serde_json::from_str(&server.line(60)).expect("the text is valid JSON");
    assert_eq!((&ready["ready"], ready["data"].as_str()), (&true.into(), place.data().to_str()));
    assert!(ready["url"].as_str().is_some_and(|url| url.starts_with("http://127.0.0.1:")), "{ready}");
    let other = Place::new();
    let started = other.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--json", "--daemon"], 60).ok();
    assert!(started.stdout.contains("\"ready\":true"), "{started}");
    super::background::end(&other);
}

#[test]
fn long_work_shows_a_bar_on_a_terminal() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/f", &[], &vec![7; 40 << 20]);
    let scrub = place.command(&["admin", "scrub", "--rate", "30MiB/s"]);
    let done = process::run(&mut process::on_terminal(&scrub), 120).ok();
    assert!(done.stdout.contains("Scrubbing"), "{done}");
    let piped = place.run(&["admin", "scrub"], 120).ok();
    assert!(!piped.stderr.contains("Scrubbing"), "{piped}");
    assert!(server.stop().success());
}

#[test]
fn only_the_first_start_at_a_desktop_opens_the_browser() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let [first, piped, remote] = [Place::new(), Place::new(), Place::new()];
    let browser = first.path("xdg-open");
    let opened = first.path("opened");
    let text = format!("#!/bin/sh\necho \"$1\" >> '{}'\n", opened.display());
    std::fs::write(&browser, text).expect("the script is written");
    std::fs::set_permissions(&browser, Permissions::from_mode(0o755)).expect("the mode is set");
    // Starts a server, and returns the address that it prints for browsers.
    let start = |place: &Place, has_terminal: bool, ssh: &str| {
        let mut up = place.command(&["up", "--no-mount", "--listen", "127.0.0.1:0"]);
        up.env_remove("LARDER_ADMIN_PASSWORD").env_remove("SUDO_USER").env("SSH_CONNECTION", ssh);
        up.env("DISPLAY", ":99").env("PATH", format!("{}:/usr/bin:/bin", first.path("").display()));
        let mut up = if has_terminal { process::on_terminal(&up) } else { up };
        let server = LineProcess::start(&mut up);
        let lines: Vec<String> = std::iter::repeat_with(|| server.line(60))
            .take_while(|line| !line.starts_with("Ready"))
            .collect();
        super::background::end(place);
        server.ended();
        lines.iter().find_map(|line| line.strip_prefix("Browser")).expect("it is printed").trim().to_owned()
    };
    start(&piped, false, "");
    start(&piped, true, "");
    start(&remote, true, "192.0.2.1 50000 192.0.2.2 22");
    let address = start(&first, true, "");
    let read = || std::fs::read_to_string(&opened).unwrap_or_default();
    assert!(within(Duration::from_secs(60), || read().contains(&address)), "{address} is not opened");
    assert_eq!(read(), format!("{address}\n"));
}
