//! Tests `--daemon`: the command returns once the server is ready or has failed.

use crate::support::http::Client;
use crate::support::process::signal;
use crate::support::server::{PASSWORD, Place};

/// Maximum time for a server to exit, in milliseconds.
const END_WITHIN_MS: i32 = 60_000;

/// Stops the background server of `place`, and waits until its process has exited.
pub fn end(place: &Place) {
    let pid = place.json(&["status"], 60)["pid"].as_i64().expect("the server runs");
    let pid = i32::try_from(pid).expect("the process id is valid");
    // SAFETY: pidfd_open(2) takes two numbers and touches no memory.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let mut waited = libc::pollfd { fd: fd as i32, events: libc::POLLIN, revents: 0 };
    signal(pid, libc::SIGTERM);
    // SAFETY: the one pollfd lives until poll(2) returns.
    let ready = unsafe { libc::poll(&mut waited, 1, END_WITHIN_MS) };
    assert_eq!(ready, 1, "the server does not end");
    // SAFETY: the descriptor is ours and is not used any more.
    unsafe { libc::close(fd as i32) };
}

#[test]
fn server_in_the_background_is_ready_when_the_command_returns() {
    let place = Place::new();
    let started = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"], 60).ok();
    let status = place.json(&["status"], 60);
    let last = format!("Ready. `kill {}` ends it.\n", status["pid"]);
    assert!(started.stdout.ends_with(&last), "{started}");
    let url = status["url"].as_str().expect("there is a URL").to_string();
    let address = url.trim_start_matches("http://").trim_end_matches("/dav/home/");
    let mut client = Client::new(address.parse().expect("the address is valid"), "admin", PASSWORD);
    client.ok("PUT", "/dav/home/x", &[], b"x");

    let second = place.run(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"], 60);
    assert_eq!(second.code(), 1, "{second}");
    assert!(second.stderr.contains("runs already"), "{second}");
    end(&place);
    assert_eq!(place.json(&["status", "/x"], 60)["size_bytes"], 1);
}
