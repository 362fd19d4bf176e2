//! Attacks with bodies: an editor starts many long requests at the same time, and completes none.

use super::target::Target;
use crate::support::http::{self, Client};
use std::io::Write;
use std::net::SocketAddr;

/// Number of requests that are started.
const REQUESTS: usize = 300;
/// Bytes of each that are sent, as far as the server accepts them.
const SENT: usize = 2 << 20;

/// Starts `count` requests that announce twice as many bytes as they send.
fn begin(address: SocketAddr, client: &Client, line: &str, count: usize) {
    let body = vec![b' '; SENT];
    let begun: Vec<_> = (0..count)
        .map(|n| {
            let mut stream = http::connect(address).expect("the client connects");
            let head = format!(
                "{} HTTP/1.1\r\nHost: {address}\r\nAuthorization: {}\r\nContent-Type: application/json\r\n\
                 Content-Length: {}\r\n\r\n",
                line.replace("{n}", &n.to_string()),
                client.authorization(),
                2 * SENT
            );
            stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
            // The server accepts as much as it has room for.
            stream.get_mut().set_nonblocking(true).expect("socket mode was changed");
            stream
        })
        .collect();
    let mut left: Vec<_> = begun.into_iter().map(|stream| (stream, SENT)).collect();
    // Write in rounds, so that all requests are in progress together.
    for _ in 0..20 {
        for (stream, left) in &mut left {
            *left -= stream.get_mut().write(&body[..*left]).unwrap_or(0);
        }
    }
}

#[test]
fn endless_uploads_do_not_fill_the_memory() {
    let target = Target::new();
    let editor = target.editor();
    target.attack(|target| begin(target.server.address(), &editor, "PUT /dav/home/up{n}", REQUESTS));
}

#[test]
fn endless_commits_do_not_fill_the_memory() {
    let target = Target::new();
    let (device, _) = target.device(&mut target.editor());
    let line = "POST /api/v1/projects/home/commits";
    target.attack(|target| begin(target.server.address(), &device, line, REQUESTS));
}

#[test]
fn endless_xml_does_not_fill_the_memory() {
    let target = Target::new();
    let viewer = target.viewer();
    target.attack(|target| begin(target.server.address(), &viewer, "PROPFIND /dav/home/", REQUESTS));
}
