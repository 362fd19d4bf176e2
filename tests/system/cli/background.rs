//! Tests `--daemon`: the command returns once the server is ready or has failed.

use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::server::{PASSWORD, TestEnv};

/// Maximum time for a server to exit, in milliseconds.
const EXIT_TIMEOUT_MS: i32 = 60_000;

/// Stops the background server of `env`, and waits until its process has exited.
pub fn stop_daemon(env: &TestEnv) {
    let pid = env.json(&["status"], 60)["pid"]
        .as_i64()
        .expect("the server is running");
    let pid = i32::try_from(pid).expect("the process id is valid");
    // SAFETY: pidfd_open(2) takes two numbers and touches no memory.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let mut poll_fd = libc::pollfd {
        fd: fd as i32,
        events: libc::POLLIN,
        revents: 0,
    };
    signal(pid, libc::SIGTERM);
    // SAFETY: the one pollfd lives until poll(2) returns.
    let ready = unsafe { libc::poll(&mut poll_fd, 1, EXIT_TIMEOUT_MS) };
    assert_eq!(ready, 1, "the server did not exit");
    // SAFETY: the descriptor is ours and is not used any more.
    unsafe { libc::close(fd as i32) };
}

#[test]
fn daemon_is_ready_when_the_command_returns() {
    let env = TestEnv::new();
    let started = env
        .run(
            &["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"],
            60,
        )
        .ok();
    let status = env.json(&["status"], 60);
    let last = started.stdout.lines().last().unwrap_or_default();
    assert!(
        last.starts_with("Ready. Stop with `larder ") && last.ends_with(" stop`."),
        "{started}"
    );
    let url = status["url"].as_str().expect("there is a URL").to_string();
    let address = url
        .trim_start_matches("http://")
        .trim_end_matches("/dav/home/");
    let mut client = Client::new(
        address.parse().expect("the address is valid"),
        "admin",
        PASSWORD,
    );
    client.ok("PUT", "/dav/home/x", &[], b"x");

    let second = env.run(
        &["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"],
        60,
    );
    assert_eq!(second.code(), 1, "{second}");
    assert!(second.stderr.contains("is already running"), "{second}");
    stop_daemon(&env);
    assert_eq!(env.json(&["status", "/x"], 60)["size_bytes"], 1);
}

#[test]
fn stop_returns_once_the_server_has_exited() {
    let env = TestEnv::new();
    let assert_not_running = || {
        let failed = env.run(&["stop"], 60);
        assert!(
            failed.code() == 1 && failed.stderr.contains("no server is running"),
            "{failed}"
        );
    };
    assert_not_running();
    env.run(
        &["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"],
        60,
    )
    .ok();
    let pid = env.json(&["status"], 60)["pid"].clone();

    let stopped = env.run(&["stop"], 180).ok();
    assert!(
        stopped.stdout.starts_with("Stopped the server"),
        "{stopped}"
    );
    // A zombie, which init has not reaped yet, has no executable.
    assert!(
        std::fs::read_link(format!("/proc/{pid}/exe")).is_err(),
        "the server is still running"
    );
    assert_not_running();
}
