//! A folder of a million names is listed completely, in bounded memory.

use crate::bulk::memory;
use crate::support::Server;
use larder_core::NodeId;
use larder_store::Durability;
use larder_testkit::{million, scaled};
use std::io::{BufRead, BufReader, Write};

/// The most that memory may grow while a million names are listed, in KiB.
const ANSWER_MAX_KIB: u64 = 64 << 10;

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn huge_folders_are_listed_in_bounded_memory() {
    let server = Server::start();
    let names = scaled(200_000).min(million::NAMES);
    for ops in million::batches(server.drive.catalog(), NodeId::ROOT).take((names / million::BATCH) as usize)
    {
        server
            .drive
            .commit(&server.actor(), Vec::new(), ops, Durability::Process)
            .expect("the change is committed");
    }
    // Resets the peak to the current size. Source: proc_pid_clear_refs(5).
    std::fs::write("/proc/self/clear_refs", "5").expect("/proc/self/clear_refs is writable");
    let before = memory("VmRSS");
    // An HTTP/1.0 client receives the body without chunk lengths.
    let mut stream = server.connect();
    let request = format!("PROPFIND /dav/home/ HTTP/1.0\r\nHost: {}\r\nDepth: 1\r\n\r\n", server.addr);
    stream.write_all(request.as_bytes()).expect("the data is sent");
    let mut listed = vec![0_u8; names as usize];
    let mut length = 0;
    let mut last = Vec::new();
    for piece in BufReader::new(stream).split(b'>') {
        let piece = piece.expect("the response continues");
        length += piece.len() as u64 + 1;
        let name = piece.strip_suffix(b"</D:href").and_then(|href| href.strip_prefix(b"/dav/home/"));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let number = std::str::from_utf8(name).ok().and_then(|text| text.parse::<usize>().ok());
            listed[number.expect("the text is a number")] += 1;
        }
        last = piece;
    }
    let grown = memory("VmHWM").saturating_sub(before);
    println!("{length} bytes; memory: {before} KiB before, {grown} KiB more at the peak");
    assert_eq!(last, b"\n", "the response is complete");
    assert_eq!(listed.iter().position(|times| *times != 1), None, "each name is listed once");
    assert!(length > 100 * names, "all properties are listed");
    assert!(grown < ANSWER_MAX_KIB * names / million::NAMES, "memory grew by {grown} KiB for {length} bytes");
}
