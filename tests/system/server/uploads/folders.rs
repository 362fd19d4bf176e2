//! Tests `larder copy` with folders of many files.

use super::TIMEOUT_S;
use crate::support::proxy::Proxy;
use crate::support::server::TestEnv;
use crate::support::world::snapshot_tree;
use crate::support::{eventually, process};
use larder_testkit::Random;
use std::ffi::OsStr;
use std::fs::{self, Metadata, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

fn attributes(found: &Metadata) -> String {
    if found.is_dir() {
        return String::new();
    }
    format!(
        "{:o} {}.{}",
        found.mode() & 0o111,
        found.mtime(),
        found.mtime_nsec()
    )
}

/// Creates the folder `tree` with `count` files of 4 KB in ten subfolders.
fn write_tree(env: &TestEnv, count: usize) {
    for (number, content) in Random::seeded()
        .bytes(count * 4000)
        .chunks(4000)
        .enumerate()
    {
        let folder = env.path(&format!("tree/{}", number % 10));
        fs::create_dir_all(&folder).expect("the folder is created");
        fs::write(folder.join(number.to_string()), content).expect("the file is written");
    }
}

#[test]
fn copying_many_files_takes_few_requests_and_flushes() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    env.log_in(proxy.address());
    let url = format!("http://{}", proxy.address());
    let path = |name: &str| env.path(name).display().to_string();
    write_tree(&env, 1000);
    fs::create_dir(env.path("tree/empty")).expect("the folder is created");
    fs::write(env.path("tree").join(OsStr::from_bytes(b"caf\xe9")), "")
        .expect("the file is written");
    fs::set_permissions(env.path("tree/7/7"), Permissions::from_mode(0o755))
        .expect("the mode is set");
    fs::create_dir(env.path("back")).expect("the folder is created");
    let counters = || {
        let flushes = server.client().metric("larder_store_syncs_total");
        [
            proxy.requests(),
            flushes,
            proxy.bytes_to_server() + proxy.bytes_to_devices(),
        ]
    };
    let copy = |from: &str, to: &str| {
        let before = counters();
        let output = env
            .run(&["copy", from, to, "--server", &url, "--json"], TIMEOUT_S)
            .ok();
        assert_eq!(output.stdout.lines().count(), 1001);
        let after = counters();
        let [requests, flushes, bytes] = [0, 1, 2].map(|index| after[index] - before[index]);
        assert!(
            requests <= 30 && flushes <= 30,
            "{from}: {requests} requests, {flushes} flushes"
        );
        bytes
    };
    for (from, to) in [
        (path("tree"), "home".to_owned()),
        ("home/tree".to_owned(), path("back")),
    ] {
        copy(&from, &to);
        // The content has 4 MB. Each uploaded file is committed again, which takes about 1 KB of
        // JSON.
        let max_bytes = if to == "home" { 1_500_000 } else { 400_000 };
        assert!(
            copy(&from, &to) < max_bytes,
            "{from}: finished files are not transferred again"
        );
    }
    assert!(
        snapshot_tree(&env.path("tree"), attributes)
            == snapshot_tree(&env.path("back/tree"), attributes)
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn folder_download_survives_a_restart_and_names_what_it_skips() {
    let env = TestEnv::new();
    let server = env.start();
    let path = |name: &str| env.path(name).display().to_string();
    write_tree(&env, 100);
    fs::write(env.path("tree/film"), Random::seeded().bytes(5 << 20)).expect("the file is written");
    env.run(&["copy", &path("tree"), "home"], TIMEOUT_S).ok();
    fs::create_dir_all(env.path("back/tree/1/11")).expect("the folder is created");
    fs::write(env.path("back/tree/2"), "in the way").expect("the file is written");

    let proxy = Proxy::start(server.address());
    env.log_in(proxy.address());
    let url = format!("http://{}", proxy.address());
    proxy.pause_at(Some(proxy.bytes_to_devices() + 150_000));
    let running =
        process::start(&mut env.command(&["copy", "home/tree", &path("back"), "--server", &url]));
    assert!(
        eventually(|| proxy.is_paused()),
        "the download does not start"
    );
    proxy.redirect(None);
    server.kill();
    let server = env.start();
    proxy.redirect(Some(server.address()));
    proxy.pause_at(None);
    let output = running.finish(TIMEOUT_S);
    let is_named = ["skipped tree/1/11:", "skipped tree/2:"]
        .iter()
        .all(|line| output.stderr.contains(line));
    assert!(
        output.code() == 1 && is_named && output.stdout.lines().count() == 90,
        "{output}"
    );
    for name in ["tree/9/99", "tree/film"] {
        let read = |name: &str| fs::read(env.path(name)).expect("the file is read");
        assert!(read(name) == read(&format!("back/{name}")), "{name}");
    }
    let transfers = env.json(&["admin", "transfers"], TIMEOUT_S);
    assert_eq!(
        transfers.as_array().map(Vec::len),
        Some(1),
        "only the large file is tracked: {transfers}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn large_files_with_names_that_are_not_utf8_are_downloaded() {
    let env = TestEnv::new();
    let server = env.start();
    let path = |name: &str| env.path(name).display().to_string();
    let content = Random::seeded().bytes(5 << 20);
    write_tree(&env, 1);
    for name in [
        &b"caf\xe9"[..],
        "caf\u{fffd}".as_bytes(),
        "caf\u{fffd}E9".as_bytes(),
    ] {
        fs::write(env.path("tree").join(OsStr::from_bytes(name)), &content)
            .expect("the file is written");
    }
    env.run(&["copy", &path("tree"), "home"], TIMEOUT_S).ok();
    env.run(&["copy", "home/tree", &path("back")], TIMEOUT_S)
        .ok();
    assert!(
        snapshot_tree(&env.path("tree"), attributes)
            == snapshot_tree(&env.path("back"), attributes)
    );

    let request = br#"{"file_path": "tree/caf\ufffdE9"}"#;
    let headers = [("Content-Type", "application/json")];
    let requested = server
        .client()
        .ok(
            "POST",
            "/api/projects/home/files/download",
            &headers,
            request,
        )
        .json();
    let url = requested["transfer_info"]["url"]
        .as_str()
        .expect("there is a URL");
    assert!(
        url.ends_with("/caf%E9") && server.client().ok("GET", url, &[], b"").body == content,
        "{url}"
    );
    server.stop();
}
