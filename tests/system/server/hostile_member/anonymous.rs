//! Attacks by clients without credentials.

use super::target::Target;
use crate::support::http::{self, Client};
use crate::support::within;
use std::io::Write;
use std::time::Duration;

/// Number of connections from one address. Each requests a page and then stays open.
const CONNECTIONS: usize = 1100;
/// Number of incomplete form submissions from one address.
const FORMS: usize = 100;
/// Number of wrong passwords, each for a different user.
const WRONG_PASSWORDS: usize = 100;

#[test]
fn connections_from_one_address_do_not_block_others() {
    let target = Target::new();
    let address = target.server.address();
    target.attack(|target| {
        let mut open = Vec::new();
        for _ in 0..CONNECTIONS {
            let Ok(mut stream) = http::connect(address) else {
                continue;
            };
            let head = format!("GET / HTTP/1.1\r\nHost: {address}\r\n\r\n");
            if stream.get_mut().write_all(head.as_bytes()).is_ok() {
                let _ = http::read_response(&mut stream, false);
                open.push(stream);
            }
        }
        assert!(is_eventually_served(target), "another client is not served");
        let connections = target.owner().metric("larder_connections");
        assert!(connections < 150, "{connections} connections are kept");
        drop(open);
    });
}

/// Returns true if a client that connects after the attacker can write. Retries, because the client
/// shares the attacker's address, and the server rejects connections from that address while it is
/// still closing many others.
fn is_eventually_served(target: &Target) -> bool {
    within(Duration::from_secs(20), || {
        let response = target.editor().send("PUT", "/dav/home/new", &[], b"new");
        response.is_ok_and(|response| response.is_success())
    })
}

#[test]
fn unfinished_forms_do_not_block_others() {
    let target = Target::new();
    let address = target.server.address();
    target.attack(|target| {
        let head =
            "POST /index.php/login/v2 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nuser";
        let mut open = Vec::new();
        for _ in 0..FORMS {
            let Ok(mut stream) = http::connect(address) else {
                continue;
            };
            if stream.get_mut().write_all(head.as_bytes()).is_ok() {
                open.push(stream);
            }
        }
        assert!(
            is_eventually_served(target),
            "the forms use up all connection slots for their address"
        );
        drop(open);
    });
}

#[test]
fn wrong_passwords_take_no_memory_and_block_no_user() {
    let target = Target::new();
    let address = target.server.address();
    target
        .viewer()
        .ok("PROPFIND", "/dav/home/", &[("Depth", "0")], b"");
    target.attack(|target| {
        std::thread::scope(|scope| {
            for thread in 0..8 {
                scope.spawn(move || {
                    for n in (thread..WRONG_PASSWORDS).step_by(8) {
                        let mut client = Client::new(address, &format!("user{n}"), "wrong");
                        let response = client
                            .send("GET", "/dav/home/", &[], b"")
                            .expect("the server responds");
                        assert!(
                            matches!(response.status, 401 | 429 | 503),
                            "{}",
                            response.status
                        );
                    }
                });
            }
        });
        // Adding a user clears the cache of verified passwords, so the viewer's password is checked
        // again.
        target.env.run(&["user", "add", "new"], 60).ok();
        assert_eq!(
            target
                .viewer()
                .ok("PROPFIND", "/dav/home/", &[("Depth", "0")], b"")
                .status,
            207
        );
    });
}
