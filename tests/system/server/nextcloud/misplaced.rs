//! Tests that desktop clients keep the files that the server cannot accept, and learn where those
//! files belong.

use super::{TIMEOUT_SECS, sync_command, with_debian_13_client};
use crate::support::http::{Client, JSON};
use crate::support::server::{Server, TestEnv};
use crate::support::{missing_requirement, process, skip};
use std::fs;
use std::process::Command;

const FILES: &str = "/remote.php/dav/files/eve";
/// The folders that the server has at the start, each with the file `stored`.
const FOLDERS: [&str; 7] = [
    "home/sub",
    "home/gone",
    "work/up",
    "work/over",
    "renamed",
    "renamed/sub",
    "left",
];

/// Adds the user `eve`, who can only read `home` and owns `work`. Returns her password.
fn add_viewer(env: &TestEnv, server: &Server) -> String {
    let added = env.json(&["user", "add", "eve", "--role", "viewer"], TIMEOUT_SECS);
    let password = added["password"].as_str().expect("there is a password");
    let mut eve = Client::new(server.address(), "eve", password);
    eve.ok("POST", "/api/projects", &[JSON], br#"{"name":"work"}"#);
    password.to_owned()
}

#[test]
fn a_rejected_write_says_where_the_file_belongs() {
    let env = TestEnv::new();
    let server = env.start();
    let mut eve = Client::new(server.address(), "eve", &add_viewer(&env, &server));
    let source = format!("{FILES}/work/f");
    eve.ok("PUT", &source, &[], b"text");

    for (path, reason) in [("new", "top level"), ("home/new", "read-only")] {
        let target = format!("{FILES}/{path}");
        for (method, url) in [
            ("PUT", target.as_str()),
            ("MKCOL", &target),
            ("MOVE", &source),
            ("COPY", &source),
            ("MKCOL", "/remote.php/dav/uploads/eve/1"),
            ("MOVE", "/remote.php/dav/uploads/eve/1/.file"),
        ] {
            let response = eve
                .send(method, url, &[("Destination", &target)], b"")
                .expect("the server responds");
            assert_eq!(response.status, 403, "{method} {url}");
            for text in [
                response.header("oc-errorstring").unwrap_or_default(),
                &response.text(),
            ] {
                let (cause, advice) = text.split_once("Move this into").expect(text);
                assert!(
                    cause.contains(reason) && advice.contains("work") && !advice.contains("home"),
                    "{text}"
                );
            }
        }
    }

    let created = env.json(
        &["access", "add", "--user", "eve", "--scope", "read"],
        TIMEOUT_SECS,
    );
    let token = created["token"].as_str().expect("there is a token");
    let mut reader = Client::new(server.address(), "eve", token);
    let response = reader
        .send("PUT", &source, &[], b"")
        .expect("the server responds");
    assert!(response.text().contains("out of the synced folder"));
}

/// Saves and moves files wherever the server rejects them, and checks that neither side loses one.
fn check_nothing_is_lost(program: &str) {
    if let Some(reason) = missing_requirement(false, &[program]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let password = add_viewer(&env, &server);
    let mut admin = server.client();
    let mut eve = Client::new(server.address(), "eve", &password);
    for folder in FOLDERS {
        let client = if folder.starts_with("home") {
            &mut admin
        } else {
            &mut eve
        };
        if folder.contains('/') {
            client.ok("MKCOL", &format!("/dav/{folder}"), &[], b"");
        } else {
            let body = format!(r#"{{"name":"{folder}"}}"#);
            client.ok("POST", "/api/projects", &[JSON], body.as_bytes());
        }
        client.ok("PUT", &format!("/dav/{folder}/stored"), &[], b"stored");
    }

    let synced = env.path("synced");
    // The client exits with a nonzero status when it reports a rejected file.
    let sync = || {
        let login = ["eve", password.as_str()];
        process::run(
            &mut sync_command(program, &env, server.address(), login),
            TIMEOUT_SECS,
        );
    };
    let mut saved = Vec::new();
    let mut save = |path: &str| {
        let file = synced.join(path);
        let content = format!("work in {path}");
        fs::create_dir_all(file.parent().expect("it has a parent")).expect("it is created");
        // Clients make the files of a read-only project read-only, but editors replace them.
        let _ = fs::remove_file(&file);
        fs::write(file, &content).expect("the file is written");
        saved.push(content);
    };
    let rename = |from: &str, to: &str| fs::rename(synced.join(from), synced.join(to)).expect(from);

    save("Documents/thesis");
    sync();
    for path in [
        "note",
        "home/new",
        "home/folder/new",
        "home/sub/stored",
        "home/gone/new",
        "work/new",
        "work/up/new",
        "work/over/new",
        "renamed/new",
        "left/new",
    ] {
        save(path);
    }
    rename("work/up", "up");
    rename("work/over", "home/over");
    rename("renamed", "other name");
    admin.ok("DELETE", "/dav/home/gone", &[], b"");
    eve.ok("DELETE", "/api/projects/left", &[], b"");
    // A conflict copy, for example, is new only in the run after the one that creates it.
    for _ in 0..3 {
        sync();
    }

    for content in saved {
        let mut grep = Command::new("grep");
        grep.args(["-rqxF", &content]).arg(&synced);
        assert_eq!(
            process::run(&mut grep, TIMEOUT_SECS).code(),
            0,
            "{content} is lost"
        );
    }
    for folder in ["work/up", "work/over", "renamed", "renamed/sub"] {
        eve.ok("GET", &format!("/dav/{folder}/stored"), &[], b"");
    }
    eve.ok("GET", "/dav/work/new", &[], b"");

    // Follow the advice.
    rename("Documents", "work/Documents");
    sync();
    eve.ok("GET", "/dav/work/Documents/thesis", &[], b"");
}

#[test]
fn nextcloudcmd_keeps_rejected_files() {
    check_nothing_is_lost("nextcloudcmd");
}

#[test]
fn nextcloudcmd_of_debian_13_keeps_rejected_files() {
    with_debian_13_client(check_nothing_is_lost);
}

#[test]
fn owncloudcmd_keeps_rejected_files() {
    check_nothing_is_lost("owncloudcmd");
}
