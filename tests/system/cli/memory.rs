//! Tests that memory is returned to the system after a burst of requests.

use crate::support::http::{self, Client};
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::within;
use std::io::Write;
use std::time::Duration;

/// Freed memory is returned within seconds. A busy machine gets a minute.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(60);
/// Number of wrong passwords. Each needs 19 MiB for a moment.
const WRONG_PASSWORDS: usize = 216;
/// Number of simultaneous uploads, and how many bytes of each arrive before its client disconnects.
const UPLOADS: usize = 300;
const UPLOADED_BYTES: usize = 1 << 20;
/// Number of listings of a folder with 1000 files.
const LISTINGS: usize = 200;

fn rss_kib(server: &Server) -> u64 {
    server.status_kib("VmRSS:")
}

fn from(n: usize) -> String {
    format!("203.0.{}.{}", n / 200, n % 200)
}

/// Makes `count` requests, eight at a time.
fn at_once(count: usize, ask: impl Fn(usize) + Sync) {
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let ask = &ask;
            scope.spawn(move || (thread..count).step_by(8).for_each(ask));
        }
    });
}

#[test]
fn memory_is_released_after_a_burst() {
    let place = Place::new().with(&["--trusted-proxy", "127.0.0.1", "--cache-mib", "8"]);
    let server = place.start();
    let address = server.address();
    let mut admin = server.client();
    admin.ok("MKCOL", "/dav/home/many", &[], b"");
    for n in 0..1000 {
        admin.ok("PUT", &format!("/dav/home/many/{n}"), &[], b"");
    }
    let idle_kib = rss_kib(&server);
    let settled = |what: &str, peak_kib: u64| {
        let is_back = within(GIVEN_BACK_WITHIN, || rss_kib(&server) < 2 * idle_kib);
        println!("{what}: {idle_kib} KiB before, {peak_kib} KiB at its end, {} KiB then", rss_kib(&server));
        assert!(is_back, "{what}: {} KiB, but {idle_kib} KiB before", rss_kib(&server));
    };
    at_once(WRONG_PASSWORDS, |n| {
        let mut client = Client::new(address, &format!("user{n}"), "wrong");
        let answer = client.send("GET", "/dav/home/", &[("X-Forwarded-For", &from(n))], b"");
        assert_eq!(answer.expect("the server answers").status, 401);
    });
    settled("wrong passwords", rss_kib(&server));
    at_once(LISTINGS, |_| {
        let mut client = Client::new(address, "admin", PASSWORD);
        client.ok("PROPFIND", "/dav/home/many/", &[("Depth", "1")], b"");
    });
    settled("listings", rss_kib(&server));
    let body = vec![b'x'; UPLOADED_BYTES];
    let uploads: Vec<_> = (0..UPLOADS)
        .map(|n| {
            let mut stream = http::connect(address).expect("the client connects");
            let head = format!(
                "PUT /dav/home/up{n} HTTP/1.1\r\nHost: {address}\r\nAuthorization: {}\r\n",
                admin.authorization()
            );
            let length = format!("Content-Length: {}\r\n\r\n", 4 * UPLOADED_BYTES);
            stream.get_mut().write_all((head + &length).as_bytes()).expect("the data is sent");
            // The server accepts as much as it has room for.
            stream.get_mut().set_nonblocking(true).expect("socket mode was changed");
            let _ = stream.get_mut().write(&body);
            stream
        })
        .collect();
    let peak_kib = rss_kib(&server);
    drop(uploads);
    settled("uploads", peak_kib);
    assert!(server.stop().success());
    place.assert_no_panic();
}
