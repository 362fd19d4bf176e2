//! Attacks by clients without credentials.

use super::target::Target;
use crate::support::http::{self, Client};
use crate::support::within;
use std::io::Write;
use std::time::Duration;

/// Number of connections from one address. Each requests a page and then stays open.
const CONNECTIONS: usize = 1100;
/// Number of forms that one address begins to send.
const FORMS: usize = 100;
/// Number of wrong passwords, each for another user.
const WRONG_PASSWORDS: usize = 100;

#[test]
fn connections_of_one_address_do_not_block_others() {
    let target = Target::new();
    let address = target.server.address();
    target.attack(|target| {
        let mut open = Vec::new();
        for _ in 0..CONNECTIONS {
            let Ok(mut stream) = http::connect(address) else { continue };
            let head = format!("GET / HTTP/1.1\r\nHost: {address}\r\n\r\n");
            if stream.get_mut().write_all(head.as_bytes()).is_ok() {
                let _ = http::read_answer(&mut stream, false);
                open.push(stream);
            }
        }
        assert!(is_soon_served(target), "another client is not served");
        let connections = target.owner().metric("larder_connections");
        assert!(connections < 150, "{connections} connections are kept");
        drop(open);
    });
}

/// Returns true if a client can write that connects only after the attacker. It has the same address, from
/// which the server accepts no connection while it still closes many others.
fn is_soon_served(target: &Target) -> bool {
    within(Duration::from_secs(20), || {
        let answer = target.editor().send("PUT", "/dav/home/new", &[], b"new");
        answer.is_ok_and(|answer| answer.is_success())
    })
}

#[test]
fn forms_that_never_end_keep_no_one_out() {
    let target = Target::new();
    let address = target.server.address();
    target.attack(|target| {
        let head = "POST /index.php/login/v2 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\nuser";
        let mut open = Vec::new();
        for _ in 0..FORMS {
            let Ok(mut stream) = http::connect(address) else { continue };
            if stream.get_mut().write_all(head.as_bytes()).is_ok() {
                open.push(stream);
            }
        }
        assert!(is_soon_served(target), "the forms take all places of their address");
        drop(open);
    });
}

#[test]
fn wrong_passwords_take_no_memory_and_block_no_user() {
    let target = Target::new();
    let address = target.server.address();
    target.viewer().ok("PROPFIND", "/dav/home/", &[("Depth", "0")], b"");
    target.attack(|target| {
        std::thread::scope(|scope| {
            for thread in 0..8 {
                scope.spawn(move || {
                    for n in (thread..WRONG_PASSWORDS).step_by(8) {
                        let mut client = Client::new(address, &format!("user{n}"), "wrong");
                        let answer = client.send("GET", "/dav/home/", &[], b"").expect("the server answers");
                        assert!(matches!(answer.status, 401 | 429 | 503), "{}", answer.status);
                    }
                });
            }
        });
        // A change of users clears the cache of verified passwords, so they are checked again.
        target.place.run(&["user", "add", "new"], 60).ok();
        assert_eq!(target.viewer().ok("PROPFIND", "/dav/home/", &[("Depth", "0")], b"").status, 207);
    });
}
