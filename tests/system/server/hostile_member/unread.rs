//! Attacks with responses that are never read and requests that are never completed. Neither may
//! exhaust memory or connections.

use super::target::Target;
use crate::support::http::{self, Client};
use std::io::{BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream};
use std::time::Duration;

/// Source address of the attacker's connections.
const ATTACKER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 5, 1));
/// Number of simultaneous requests. A server accepts 1,024 connections.
const REQUESTS: usize = 1100;
/// Duration of the attack.
const ATTACK_DURATION: Duration = Duration::from_secs(2);
/// Number of files in the listed folder.
const FILES: usize = 3000;
/// Number of parts in the listed upload.
const PARTS: usize = 1000;

/// Sends `head` on `count` connections without reading any response.
fn send_many(target: &Target, head: &str, count: usize) -> Vec<BufReader<TcpStream>> {
    send_many_from(ATTACKER, target, head, count)
}

fn send_many_from(
    source: IpAddr,
    target: &Target,
    head: &str,
    count: usize,
) -> Vec<BufReader<TcpStream>> {
    let address = target.server.address();
    let send_one = |_| {
        let mut stream = http::connect_from(source, address).ok()?;
        stream.get_mut().write_all(head.as_bytes()).ok()?;
        Some(stream)
    };
    (0..count).filter_map(send_one).collect()
}

fn head(line: &str, client: &Client) -> String {
    format!(
        "{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n",
        client.authorization()
    )
}

/// Holds the connections in `open` for a while. A new client must still be able to connect and get
/// a response.
fn hold_connections(target: &Target, open: Vec<BufReader<TcpStream>>) {
    target.owner().ok("PUT", "/dav/home/new", &[], b"new");
    // Sleep for the duration of the attack. There is no event to wait for.
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    let _ = never.recv_timeout(ATTACK_DURATION);
    target.owner().ok("PUT", "/dav/home/new", &[], b"newer");
    drop(open);
}

fn fill_folder(target: &Target) {
    let mut owner = target.owner();
    for n in 0..FILES {
        owner.ok(
            "PUT",
            &format!("/dav/home/a-file-with-a-name-of-some-length-number-{n}"),
            &[],
            b"",
        );
    }
}

#[test]
fn half_sent_requests_do_not_block_others() {
    let target = Target::new();
    target.attack(|target| hold_connections(target, send_many(target, "GET / HT", REQUESTS)));
}

#[test]
fn rejected_uploads_that_never_end_do_not_block_others() {
    let target = Target::new();
    // With 64 unauthenticated connections from each of these addresses, all slots are taken.
    let sources = (1..=16).map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 6, n)));
    let head = "PUT /dav/home/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100\r\n\r\nhalf";
    target.attack(|target| {
        let open = sources
            .flat_map(|source| send_many_from(source, target, head, 64))
            .collect();
        hold_connections(target, open);
    });
}

#[test]
fn unread_downloads_do_not_block_others() {
    let target = Target::new();
    target
        .owner()
        .ok("PUT", "/dav/home/long", &[], &vec![7; 64 << 20]);
    let request = format!("{}\r\n", head("GET /dav/home/long", &target.viewer()));
    target.attack(|target| hold_connections(target, send_many(target, &request, REQUESTS)));
}

#[test]
fn unread_listings_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let request = format!(
        "{}Depth: 1\r\n\r\n",
        head("PROPFIND /dav/home/", &target.viewer())
    );
    target.attack(|target| hold_connections(target, send_many(target, &request, REQUESTS / 2)));
}

#[test]
fn unread_device_api_pages_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let (device, _) = target.device(&mut target.viewer());
    let line = "GET /api/v1/projects/home/nodes/1/entries?limit=4096";
    let request = format!("{}\r\n", head(line, &device));
    target.attack(|target| hold_connections(target, send_many(target, &request, REQUESTS / 2)));
}

#[test]
fn unread_rest_api_lists_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let mut editor = target.editor();
    let (mut device, _) = target.device(&mut editor);
    let targets = [
        (&mut editor, "/api/projects/home/files-paginated?limit=1000"),
        (&mut device, "/api/projects/home/search?q=name&limit=1000"),
    ];
    let requests = targets.map(|(client, path)| {
        client.ok("GET", path, &[], b"");
        format!("{}\r\n", head(&format!("GET {path}"), client))
    });
    target.attack(|target| {
        let open = requests
            .iter()
            .flat_map(|request| send_many(target, request, REQUESTS / 4))
            .collect();
        hold_connections(target, open);
    });
}

#[test]
fn unread_upload_part_lists_take_no_memory() {
    let target = Target::new();
    let mut editor = target.editor();
    // The listing repeats the URL for each part as the client spelled it, so extra slashes inflate
    // the response.
    let url = |slashes: usize| format!("/remote.php/dav/uploads/ed{}17", "/".repeat(slashes));
    let upload = url(1);
    editor.ok(
        "MKCOL",
        &upload,
        &[("OC-Total-Length", &PARTS.to_string())],
        b"",
    );
    for n in 0..PARTS {
        editor.ok("PUT", &format!("{upload}/{n}"), &[], b"x");
    }
    let rejected = editor
        .send("PROPFIND", &url(5000), &[], b"")
        .expect("the server responds");
    assert_eq!(rejected.status, 400);
    let request = format!("{}\r\n", head(&format!("PROPFIND {}", url(900)), &editor));
    target.attack(|target| hold_connections(target, send_many(target, &request, REQUESTS / 2)));
}
