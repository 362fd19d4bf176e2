//! Attacks with published files, where the server has the manifest but some chunks exist only on a
//! device.

use super::amplification::{Manifest, create_file, extent, put_chunk};
use super::target::Target;
use crate::support::http::JSON;
use std::io::Read;

/// Number of copies that are requested at the same time.
const COPIES: usize = 8;
/// Number of extents in a full manifest page.
const EXTENTS_PER_PAGE: usize = 1024;
/// Length of each chunk.
const CHUNK_BYTES: u64 = 8192;

/// Reads the status code of a response.
fn status(mut response: impl Read) -> String {
    let mut line = [0; "HTTP/1.1 201".len()];
    response.read_exact(&mut line).expect("the server responds");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[test]
fn commits_to_a_huge_published_file_take_little_memory() {
    let target = Target::new();
    let (mut device, _) = target.device(&mut target.editor());
    let stored = extent(
        &put_chunk(&mut device, &[7; CHUNK_BYTES as usize]),
        CHUNK_BYTES,
    );
    let missing = extent(&[8; 32], CHUNK_BYTES);
    // Stores a page filled with copies of `first`, except for `last` in the final slot.
    let mut page = |first: &[u8], last: &[u8], len_bytes| {
        extent(
            &put_chunk(
                &mut device,
                &[first.repeat(EXTENTS_PER_PAGE - 1), last.to_vec()].concat(),
            ),
            len_bytes,
        )
    };
    let leaf_bytes = EXTENTS_PER_PAGE as u64 * CHUNK_BYTES;
    let full = page(&stored, &stored, leaf_bytes);
    let incomplete = page(&stored, &missing, leaf_bytes);
    let top_bytes = EXTENTS_PER_PAGE as u64 * leaf_bytes;
    let complete_top_page = page(&full, &full, top_bytes);
    let incomplete_top_page = page(&full, &incomplete, top_bytes);
    // Seven million chunks, of which only the last is missing from the server.
    let size = 7 * top_bytes;
    let extents = [complete_top_page.repeat(6), incomplete_top_page].concat();
    let manifest = Manifest {
        size,
        allocated: size,
        depth: 2,
        extents,
    };
    let hosted = format!(
        r#"{{"keep":"cache","files":[{{"node":"7","file":{}}}]}}"#,
        manifest.json()
    );
    device.ok(
        "POST",
        "/api/v1/projects/home/held",
        &[JSON],
        hosted.as_bytes(),
    );
    assert!(
        create_file(&target, "film", &manifest),
        "the published file is accepted"
    );

    let editor = target.editor();
    let statuses = target.attack(|target| {
        let copy = |number| format!("COPY /dav/home/film\nDestination: /dav/home/copy{number}");
        let connections: Vec<_> = (0..COPIES)
            .map(|number| target.send_unread(&editor, &copy(number), ""))
            .collect();
        let copied: Vec<String> = connections.into_iter().map(status).collect();
        (
            copied,
            status(target.send_unread(&editor, "GET /dav/home/film", "")),
        )
    });
    assert_eq!(statuses, (vec!["201".to_owned(); COPIES], "503".to_owned()));
}
