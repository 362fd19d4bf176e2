//! Tests that memory is returned to the system after a burst of requests.

use crate::support::http::{self, Client};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::within;
use std::io::Write;
use std::time::Duration;

/// How long to wait for memory to be released. It normally takes seconds, but a busy machine may
/// need longer.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of wrong passwords to send. Checking each one briefly takes 19 MiB.
const WRONG_PASSWORDS: usize = 48;
/// Number of simultaneous uploads, and how many bytes of each arrive before its client disconnects.
const UPLOADS: usize = 300;
const UPLOADED_BYTES: usize = 1 << 20;
/// Number of listings of a folder with 1000 files.
const LISTINGS: usize = 80;

fn rss_kib(server: &Server) -> u64 {
    server.status_kib("VmRSS:")
}

fn client_ip(n: usize) -> String {
    format!("203.0.{}.{}", n / 200, n % 200)
}

/// Makes `count` requests, eight at a time.
fn run_concurrently(count: usize, request: impl Fn(usize) + Sync) {
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let request = &request;
            scope.spawn(move || (thread..count).step_by(8).for_each(request));
        }
    });
}

#[test]
fn memory_is_released_after_a_burst() {
    let env = TestEnv::new().with_args(&["--trusted-proxy", "127.0.0.1", "--cache-mib", "8"]);
    let server = env.start();
    let address = server.address();
    let mut admin = server.client();
    admin.ok("MKCOL", "/dav/home/many", &[], b"");
    for n in 0..1000 {
        admin.ok("PUT", &format!("/dav/home/many/{n}"), &[], b"");
    }
    let idle_kib = rss_kib(&server);
    let assert_released = |scenario: &str, peak_kib: u64| {
        let is_released = within(RELEASE_TIMEOUT, || rss_kib(&server) < 2 * idle_kib);
        println!(
            "{scenario}: {idle_kib} KiB before, {peak_kib} KiB at the peak, {} KiB after",
            rss_kib(&server)
        );
        assert!(
            is_released,
            "{scenario}: {} KiB, but {idle_kib} KiB before",
            rss_kib(&server)
        );
    };
    run_concurrently(WRONG_PASSWORDS, |n| {
        let mut client = Client::new(address, &format!("user{n}"), "wrong");
        let response = client.send(
            "GET",
            "/dav/home/",
            &[("X-Forwarded-For", &client_ip(n))],
            b"",
        );
        assert_eq!(response.expect("the server responds").status, 401);
    });
    assert_released("wrong passwords", rss_kib(&server));
    run_concurrently(LISTINGS, |_| {
        let mut client = Client::new(address, "admin", PASSWORD);
        client.ok("PROPFIND", "/dav/home/many/", &[("Depth", "1")], b"");
    });
    assert_released("listings", rss_kib(&server));
    let body = vec![b'x'; UPLOADED_BYTES];
    let uploads: Vec<_> = (0..UPLOADS)
        .map(|n| {
            let mut stream = http::connect(address).expect("the client connects");
            let head = format!(
                "PUT /dav/home/up{n} HTTP/1.1\r\nHost: {address}\r\nAuthorization: {}\r\n",
                admin.authorization()
            );
            let length = format!("Content-Length: {}\r\n\r\n", 4 * UPLOADED_BYTES);
            stream
                .get_mut()
                .write_all((head + &length).as_bytes())
                .expect("the data is sent");
            // The write may be partial, because the server only accepts as much as it has room for.
            stream
                .get_mut()
                .set_nonblocking(true)
                .expect("socket mode was changed");
            let _ = stream.get_mut().write(&body);
            stream
        })
        .collect();
    let peak_kib = rss_kib(&server);
    drop(uploads);
    assert_released("uploads", peak_kib);
    assert!(server.stop().success());
    env.assert_no_panic();
}
