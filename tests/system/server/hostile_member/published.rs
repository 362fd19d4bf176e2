//! Attacks with published files: the server has their manifests, and only a device has some of their chunks.

use super::answers::{Manifest, extent, make_file, put_chunk};
use super::target::Target;
use crate::support::http::JSON;
use std::io::Read;

/// Number of copies that are requested at the same time.
const COPIES: usize = 8;
/// Number of entries in a full page of a manifest.
const PAGE: usize = 1024;
/// Length of each chunk.
const CHUNK_BYTES: u64 = 8192;

/// Returns the status of an answer.
fn status(mut answer: impl Read) -> String {
    let mut line = [0; "HTTP/1.1 201".len()];
    answer.read_exact(&mut line).expect("the server answers");
    String::from_utf8_lossy(&line[9..]).into_owned()
}

#[test]
fn commits_to_a_huge_published_file_take_little_memory() {
    let target = Target::new();
    let (mut device, _) = target.device(&mut target.editor());
    let here = extent(&put_chunk(&mut device, &[7; CHUNK_BYTES as usize]), CHUNK_BYTES);
    let gone = extent(&[8; 32], CHUNK_BYTES);
    // Stores a page that repeats its first entry, and ends with another one.
    let mut page = |first: &[u8], last: &[u8], len_bytes| {
        extent(&put_chunk(&mut device, &[first.repeat(PAGE - 1), last.to_vec()].concat()), len_bytes)
    };
    let leaf_bytes = PAGE as u64 * CHUNK_BYTES;
    let full = page(&here, &here, leaf_bytes);
    let lacking = page(&here, &gone, leaf_bytes);
    let top_bytes = PAGE as u64 * leaf_bytes;
    let all = page(&full, &full, top_bytes);
    let most = page(&full, &lacking, top_bytes);
    // Seven million chunks, of which only the last one is not at the server.
    let size = 7 * top_bytes;
    let extents = [all.repeat(6), most].concat();
    let manifest = Manifest { size, allocated: size, depth: 2, extents };
    let held = format!(r#"{{"keep":"cache","files":[{{"node":"7","file":{}}}]}}"#, manifest.json());
    device.ok("POST", "/api/v1/projects/home/held", &[JSON], held.as_bytes());
    assert!(make_file(&target, "film", &manifest), "a published file");

    let editor = target.editor();
    let answers = target.attack(|target| {
        let copy = |number| format!("COPY /dav/home/film\nDestination: /dav/home/copy{number}");
        let asked: Vec<_> = (0..COPIES).map(|number| target.ask(&editor, &copy(number), "")).collect();
        let copied: Vec<String> = asked.into_iter().map(status).collect();
        (copied, status(target.ask(&editor, "GET /dav/home/film", "")))
    });
    assert_eq!(answers, (vec!["201".to_owned(); COPIES], "503".to_owned()));
}
