//! Tests restoring a server from an older copy of its data directory. Clients must notice that the
//! server's files have changed, and must not delete local files that the copy lacks.

use super::{HOME, TIMEOUT_SECS, sync_command};
use crate::support::disk::text;
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{missing_requirement, process, skip};
use std::fs;

const ETAG_PROPFIND: &[u8] = b"<propfind xmlns='DAV:'><prop><getetag/></prop></propfind>";

/// Stops the server, copies its data directory, and starts it again.
fn back_up(env: &TestEnv, server: Server) -> Server {
    server.stop();
    process::ok(
        "cp",
        &["-a", text(&env.data_dir()), text(&env.path("copy"))],
        TIMEOUT_SECS,
    );
    env.start()
}

/// Restarts the server with the data directory saved by `back_up`.
fn restore(env: &TestEnv, server: Server) -> Server {
    server.stop();
    fs::remove_dir_all(env.data_dir()).expect("the folder is removed");
    fs::rename(env.path("copy"), env.data_dir()).expect("the copy is restored");
    env.start_restored()
}

#[test]
fn restored_server_does_not_reuse_etags() {
    let env = TestEnv::new();
    let etag_after_put = |server: &Server, content: &[u8]| {
        let mut client = server.client();
        client.ok("PUT", "/dav/home/file", &[], content);
        let listed = client
            .ok("PROPFIND", HOME, &[("Depth", "0")], ETAG_PROPFIND)
            .text();
        listed.split("getetag>").nth(1).map(str::to_owned)
    };
    let server = back_up(&env, env.start());
    let lost = etag_after_put(&server, b"lost");
    let server = restore(&env, server);
    assert_ne!(etag_after_put(&server, b"other"), lost);
    server.stop();
}

#[test]
fn clients_keep_files_newer_than_a_restored_server() {
    check_newer_files_are_kept("nextcloudcmd");
}

#[test]
fn nextcloudcmd_of_debian_13_keeps_files_newer_than_a_restored_server() {
    super::with_debian_13_client(check_newer_files_are_kept);
}

fn check_newer_files_are_kept(program: &str) {
    if let Some(reason) = missing_requirement(false, &[program]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    // Clients identify a server by its URL, which the proxy keeps stable across restarts.
    let proxy = Proxy::start(server.address());
    let login = ["admin", PASSWORD];
    let sync = || {
        process::run(
            &mut sync_command(program, &env, proxy.address(), login),
            TIMEOUT_SECS,
        )
    };
    let home = env.path("synced/home");
    fs::create_dir(env.path("synced")).expect("the folder is created");
    server.client().ok("PUT", "/dav/home/changed", &[], b"old");
    sync().ok();

    let server = back_up(&env, server);
    proxy.redirect(Some(server.address()));
    let newer = ["changed", "added"].map(|name| (name, format!("{name} since the copy")));
    for (name, content) in &newer {
        fs::write(home.join(name), content).expect("the file is written");
    }
    sync().ok();
    for (name, content) in &newer {
        assert_eq!(
            server
                .client()
                .ok("GET", &format!("/dav/home/{name}"), &[], b"")
                .text(),
            *content
        );
    }

    let server = restore(&env, server);
    proxy.redirect(Some(server.address()));
    // Ignore the exit status, which is nonzero when the client reports a conflict.
    sync();
    let files = fs::read_dir(&home)
        .expect("it is listed")
        .map(|entry| entry.expect("it is readable").path());
    let contents: Vec<Vec<u8>> = files
        .map(|file| fs::read(file).expect("the file is read"))
        .collect();
    for (name, content) in &newer {
        assert!(
            contents.iter().any(|found| found == content.as_bytes()),
            "{name} was lost"
        );
    }
    server.stop();
}
