//! Request body attacks: a member starts many large requests concurrently and completes none of
//! them.

use super::target::Target;
use crate::support::http::{self, Client};
use std::io::Write;
use std::net::SocketAddr;

/// Number of requests that are started.
const REQUESTS: usize = 300;
/// Bytes sent per request, if the server accepts that many.
const SENT_BYTES: usize = 2 << 20;

/// Starts `count` requests whose Content-Length is twice the number of bytes sent.
fn start_requests(address: SocketAddr, client: &Client, line: &str, count: usize) {
    let body = vec![b' '; SENT_BYTES];
    let streams: Vec<_> = (0..count)
        .map(|n| {
            let mut stream = http::connect(address).expect("the client connects");
            let head = format!(
                "{} HTTP/1.1\r\nHost: {address}\r\nAuthorization: {}\r\nContent-Type: application/json\r\n\
                 Content-Length: {}\r\n\r\n",
                line.replace("{n}", &n.to_string()),
                client.authorization(),
                2 * SENT_BYTES
            );
            stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
            // Do not block, because the server accepts only as much as it has room for.
            stream.get_mut().set_nonblocking(true).expect("socket mode was changed");
            stream
        })
        .collect();
    let mut remaining: Vec<_> = streams
        .into_iter()
        .map(|stream| (stream, SENT_BYTES))
        .collect();
    // Write in rounds, so that all requests are in progress together.
    for _ in 0..20 {
        for (stream, remaining) in &mut remaining {
            *remaining -= stream.get_mut().write(&body[..*remaining]).unwrap_or(0);
        }
    }
}

#[test]
fn unfinished_uploads_do_not_exhaust_memory() {
    let target = Target::new();
    let editor = target.editor();
    target.attack(|target| {
        start_requests(
            target.server.address(),
            &editor,
            "PUT /dav/home/up{n}",
            REQUESTS,
        )
    });
}

#[test]
fn unfinished_commits_do_not_exhaust_memory() {
    let target = Target::new();
    let (device, _) = target.device(&mut target.editor());
    let line = "POST /api/v1/projects/home/commits";
    target.attack(|target| start_requests(target.server.address(), &device, line, REQUESTS));
}

#[test]
fn unfinished_xml_bodies_do_not_exhaust_memory() {
    let target = Target::new();
    let viewer = target.viewer();
    target.attack(|target| {
        start_requests(
            target.server.address(),
            &viewer,
            "PROPFIND /dav/home/",
            REQUESTS,
        )
    });
}
