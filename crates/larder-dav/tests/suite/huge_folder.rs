//! Tests that a folder with a million entries is listed completely and in bounded memory.

use crate::bounded_memory::memory_kib;
use crate::support::Server;
use larder_core::NodeId;
use larder_store::Durability;
use larder_testkit::{million, scaled};
use std::io::{BufRead, BufReader, Write};

/// Maximum memory growth allowed while listing a million entries, in KiB.
const MAX_GROWTH_KIB: u64 = 64 << 10;

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn huge_folders_are_listed_in_bounded_memory() {
    let server = Server::start();
    let entry_count = scaled(100_000).min(million::FILE_COUNT);
    for ops in million::batches(server.drive.catalog(), NodeId::ROOT)
        .take((entry_count / million::BATCH_SIZE) as usize)
    {
        server
            .drive
            .commit(&server.actor(), Vec::new(), ops, Durability::Process)
            .expect("the change is committed");
    }
    // Reset the recorded peak memory to the current size. Source: proc_pid_clear_refs(5).
    std::fs::write("/proc/self/clear_refs", "5").expect("/proc/self/clear_refs is writable");
    let before = memory_kib("VmRSS");
    // With HTTP/1.0, the body arrives without chunked encoding.
    let mut stream = server.connect();
    let request = format!(
        "PROPFIND /dav/home/ HTTP/1.0\r\nHost: {}\r\nDepth: 1\r\n\r\n",
        server.addr
    );
    stream
        .write_all(request.as_bytes())
        .expect("the data is sent");
    let mut listed = vec![0_u8; entry_count as usize];
    let mut length = 0;
    let mut last = Vec::new();
    for fragment in BufReader::new(stream).split(b'>') {
        let fragment = fragment.expect("the response continues");
        length += fragment.len() as u64 + 1;
        let name = fragment
            .strip_suffix(b"</D:href")
            .and_then(|href| href.strip_prefix(b"/dav/home/"));
        if let Some(name) = name.filter(|name| !name.is_empty()) {
            let number = std::str::from_utf8(name)
                .ok()
                .and_then(|text| text.parse::<usize>().ok());
            listed[number.expect("the text is a number")] += 1;
        }
        last = fragment;
    }
    let grown = memory_kib("VmHWM").saturating_sub(before);
    println!("{length} bytes; memory: {before} KiB before, {grown} KiB more at the peak");
    assert_eq!(last, b"\n", "the response is complete");
    assert_eq!(
        listed.iter().position(|times| *times != 1),
        None,
        "each name is listed once"
    );
    assert!(length > 100 * entry_count, "all properties are listed");
    assert!(
        grown < MAX_GROWTH_KIB * entry_count / million::FILE_COUNT,
        "memory grew by {grown} KiB for {length} bytes"
    );
}
