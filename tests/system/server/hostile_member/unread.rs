//! Attacks with answers that the client does not read, and with requests that never end. They must not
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
const STAY: Duration = Duration::from_secs(2);
/// Number of files in the listed folder.
const FILES: usize = 3000;
/// Number of pieces of the listed upload.
const PIECES: usize = 1000;

/// Sends `head` on `count` connections, and reads no answer.
fn ask(target: &Target, head: &str, count: usize) -> Vec<BufReader<TcpStream>> {
    ask_from(ATTACKER, target, head, count)
}

fn ask_from(source: IpAddr, target: &Target, head: &str, count: usize) -> Vec<BufReader<TcpStream>> {
    let address = target.server.address();
    let ask = |_| {
        let mut stream = http::connect_from(source, address).ok()?;
        stream.get_mut().write_all(head.as_bytes()).ok()?;
        Some(stream)
    };
    (0..count).filter_map(ask).collect()
}

fn head(line: &str, client: &Client) -> String {
    format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: {}\r\n", client.authorization())
}

/// Keeps `open` for a while. A new client must still get a connection and an answer.
fn stay(target: &Target, open: Vec<BufReader<TcpStream>>) {
    target.owner().ok("PUT", "/dav/home/new", &[], b"new");
    // This is the duration of the attack; it waits for no event.
    let (_sender, never) = std::sync::mpsc::channel::<()>();
    let _ = never.recv_timeout(STAY);
    target.owner().ok("PUT", "/dav/home/new", &[], b"newer");
    drop(open);
}

fn fill_folder(target: &Target) {
    let mut owner = target.owner();
    for n in 0..FILES {
        owner.ok("PUT", &format!("/dav/home/a-file-with-a-name-of-some-length-number-{n}"), &[], b"");
    }
}

#[test]
fn half_sent_requests_do_not_block_others() {
    let target = Target::new();
    target.attack(|target| stay(target, ask(target, "GET / HT", REQUESTS)));
}

#[test]
fn refused_uploads_that_never_end_do_not_block_others() {
    let target = Target::new();
    // With 64 connections without a login from each address, no slot is free.
    let sources = (1..=16).map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 6, n)));
    let head = "PUT /dav/home/x HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 100\r\n\r\nhalf";
    target.attack(|target| {
        let open = sources.flat_map(|source| ask_from(source, target, head, 64)).collect();
        stay(target, open);
    });
}

#[test]
fn unread_downloads_do_not_block_others() {
    let target = Target::new();
    target.owner().ok("PUT", "/dav/home/long", &[], &vec![7; 64 << 20]);
    let request = format!("{}\r\n", head("GET /dav/home/long", &target.viewer()));
    target.attack(|target| stay(target, ask(target, &request, REQUESTS)));
}

#[test]
fn unread_listings_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let request = format!("{}Depth: 1\r\n\r\n", head("PROPFIND /dav/home/", &target.viewer()));
    target.attack(|target| stay(target, ask(target, &request, REQUESTS / 2)));
}

#[test]
fn unread_pages_of_the_device_api_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let (device, _) = target.device(&mut target.viewer());
    let line = "GET /api/v1/projects/home/nodes/1/entries?limit=4096";
    let request = format!("{}\r\n", head(line, &device));
    target.attack(|target| stay(target, ask(target, &request, REQUESTS / 2)));
}

#[test]
fn unread_lists_of_the_rest_api_take_no_memory() {
    let target = Target::new();
    fill_folder(&target);
    let mut editor = target.editor();
    let (mut device, _) = target.device(&mut editor);
    let asked = [
        (&mut editor, "/api/projects/home/files-paginated?limit=1000"),
        (&mut device, "/api/projects/home/search?q=name&limit=1000"),
    ];
    let requests = asked.map(|(client, path)| {
        client.ok("GET", path, &[], b"");
        format!("{}\r\n", head(&format!("GET {path}"), client))
    });
    target.attack(|target| {
        let open = requests.iter().flat_map(|request| ask(target, request, REQUESTS / 4)).collect();
        stay(target, open);
    });
}

#[test]
fn unread_lists_of_upload_pieces_take_no_memory() {
    let target = Target::new();
    let mut editor = target.editor();
    // Each piece is listed with the address that the client has written.
    let address = |slashes: usize| format!("/remote.php/dav/uploads/ed{}17", "/".repeat(slashes));
    let upload = address(1);
    editor.ok("MKCOL", &upload, &[("OC-Total-Length", &PIECES.to_string())], b"");
    for n in 0..PIECES {
        editor.ok("PUT", &format!("{upload}/{n}"), &[], b"x");
    }
    let refused = editor.send("PROPFIND", &address(5000), &[], b"").expect("the server answers");
    assert_eq!(refused.status, 400);
    let request = format!("{}\r\n", head(&format!("PROPFIND {}", address(900)), &editor));
    target.attack(|target| stay(target, ask(target, &request, REQUESTS / 2)));
}
