//! Attacks with answers and bodies: names, paths, properties and files that are short to request and long to
//! describe.

use super::target::Target;
use crate::support::http::{Client, JSON, base64};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Number of nested folders.
const DEPTH: u64 = 1500;
/// Maximum size of a file.
const SIZE_MAX: u64 = i64::MAX as u64;

/// Returns an entry that creates a node in the folder `parent`.
pub fn entry(id: u64, parent: u64, name: &str, rest: &str) -> String {
    format!(
        r#"{{"op":"{id:032x}","steps":[{{"create":{{"at":{{"parent":"{parent}","name":"{name}"}},"node":{{
        "id":"{id}","mode":493,"uid":0,"gid":0,"nlink":1,"version":"1","atime":"0","mtime":"0","ctime":"0",
        "btime":"0","parent":"{parent}",{rest}}}}}}}]}}"#
    )
}

/// Creates nodes with ids from `first` on, as a device of the editor. `entries` returns their entries, which
/// may refer to contents that a device holds. Returns how many were created.
pub fn make(target: &Target, entries: impl FnOnce(u64) -> Vec<String>) -> usize {
    let mut device = target.device(&mut target.editor()).0;
    let mut post = |path: &str, body: &str| {
        device.ok("POST", &format!("/api/v1/projects/home/{path}"), &[JSON], body.as_bytes()).json()
    };
    let first = post("ranges", "{}")["range"].as_u64().expect("there is a number") << 40;
    let mut made = 0;
    for some in entries(first).chunks(256) {
        let done = post("commits", &format!(r#"{{"held":true,"entries":[{}]}}"#, some.join(",")));
        made += done["done"].as_u64().expect("there is a number") as usize;
        if let Some(refused) = done.get("refused") {
            println!("refused: {refused}");
            break;
        }
    }
    made
}

/// The manifest of a file.
pub struct Manifest {
    /// Size of the file.
    pub size: u64,
    /// Its size without holes.
    pub allocated: u64,
    /// Levels below `extents`.
    pub depth: u8,
    /// Chunks or pages.
    pub extents: Vec<u8>,
}

impl Manifest {
    /// Returns the manifest as devices send it.
    pub fn json(&self) -> String {
        let Manifest { size, allocated, depth, extents } = self;
        let extents = base64(extents);
        format!(r#"{{"size":"{size}","allocated":"{allocated}","depth":{depth},"extents":"{extents}"}}"#)
    }
}

/// Creates a file. Returns true if the server accepted it.
pub fn make_file(target: &Target, name: &str, manifest: &Manifest) -> bool {
    let content = format!(r#""kind":"file","file":{}"#, manifest.json());
    make(target, |id| vec![entry(id, 1, name, &content)]) == 1
}

/// Returns an entry of a manifest.
pub fn extent(id: &[u8], len_bytes: u64) -> Vec<u8> {
    [id, &len_bytes.to_le_bytes()].concat()
}

/// Uploads a chunk. Returns its id.
pub fn put_chunk(device: &mut Client, body: &[u8]) -> Vec<u8> {
    let frame = [&u32::try_from(body.len()).expect("the body is short").to_le_bytes()[..], body].concat();
    let kind = [("Content-Type", "application/octet-stream")];
    device.ok("POST", "/api/v1/projects/home/chunks", &kind, &frame).body
}

#[test]
fn long_names_in_a_request_do_not_inflate_the_answer() {
    let target = Target::new();
    let mut owner = target.owner();
    for n in 0..1000 {
        owner.ok("PUT", &format!("/dav/home/{n}"), &[], b"");
    }
    let names: String = (0..500).map(|n| format!("<a:p{n}/>")).collect();
    let quotes = "\"".repeat(4000);
    let body = format!("<D:propfind xmlns:D='DAV:' xmlns:a='{quotes}'><D:prop>{names}</D:prop></D:propfind>");
    let viewer = target.viewer();
    let listing = "PROPFIND /dav/home/\nDepth: 1";
    assert_eq!(target.attack(|target| target.ask_and_leave(&viewer, listing, &body)), 207);
}

#[test]
fn listing_deep_folders_does_not_keep_their_paths() {
    let target = Target::new();
    let name = "n".repeat(254);
    let folders = |first: u64| {
        let parents = std::iter::once(1).chain(first..);
        let folder = |(id, parent)| entry(id, parent, &name, r#""kind":"folder""#);
        (first..first + DEPTH).zip(parents).map(folder).collect()
    };
    assert_eq!(make(&target, folders), DEPTH as usize);
    let viewer = target.viewer();
    let all = "PROPFIND /dav/home/\nDepth: infinity";
    assert_eq!(target.attack(|target| target.ask_and_leave(&viewer, all, "")), 207);
}

#[test]
fn properties_of_one_node_have_a_limit() {
    let target = Target::new();
    let mut editor = target.editor();
    let text = "x".repeat(60_000);
    let stored = target.attack(|_| {
        let set = |n: usize, editor: &mut Client| {
            let body = format!(
                "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><p{n} xmlns='u'>{text}</p{n}></D:prop>\
                 </D:set></D:propertyupdate>"
            );
            let answer =
                editor.send("PROPPATCH", "/dav/home/", &[], body.as_bytes()).expect("the server answers");
            answer.text().contains("200 OK")
        };
        (0..300).take_while(|n| set(*n, &mut editor)).count()
    });
    assert!((1..100).contains(&stored), "{stored} properties of 60 KB");
    let viewer = target.viewer();
    let one = "PROPFIND /dav/home/\nDepth: 0";
    assert_eq!(target.attack(|target| target.ask_and_leave(&viewer, one, "")), 207);
}

#[test]
fn attributes_from_a_device_have_a_limit() {
    let target = Target::new();
    let value = base64(&[7; 60_000]);
    let set = |number: u64| {
        let step = format!(r#"{{"xattr":{{"node":"1","name":"user.{number}","value":"{value}"}}}}"#);
        format!(r#"{{"op":"{number:032x}","steps":[{step}]}}"#)
    };
    let stored = target.attack(|target| make(target, |first| (first..first + 20).map(set).collect()));
    assert_eq!(stored, 17, "attributes of 60 KB, 1 MiB in all");
}

#[test]
fn an_editor_cannot_forge_entries_or_break_listings() {
    let target = Target::new();
    let mut editor = target.editor();
    editor.ok("PUT", "/dav/home/f", &[], b"x");
    for inner in [
        "]]>",
        "&#1;",
        "<?xml version='1.0'?>",
        "<y a='1'b='2'/>",
        "</D:prop>",
        "<y a='1' a='2'/>",
        "\u{ffff}",
    ] {
        let body = format!(
            "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x xmlns='u'>{inner}</x></D:prop></D:set>\
             </D:propertyupdate>"
        );
        let answer =
            editor.send("PROPPATCH", "/dav/home/f", &[], body.as_bytes()).expect("the server answers");
        assert_eq!(answer.status, 400, "{inner}");
    }
    let listed = target.owner().ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").text();
    assert_eq!(listed.matches("<D:response>").count(), 2, "{listed}");
}

#[test]
fn one_byte_of_a_huge_file_costs_a_few_manifest_pages() {
    let target = Target::new();
    let mut device = target.device(&mut target.editor()).0;
    // A page may repeat another one.
    let mut len_bytes = 8192;
    let mut one = extent(&put_chunk(&mut device, &[7; 8192]), len_bytes);
    for _ in 0..2 {
        len_bytes *= 1024;
        one = extent(&put_chunk(&mut device, &one.repeat(1024)), len_bytes);
    }
    let size = len_bytes * 16;
    let is_taken =
        make_file(&target, "bomb", &Manifest { size, allocated: size, depth: 2, extents: one.repeat(16) });
    let mut viewer = target.viewer();
    let owner_reads = target.attack(|target| {
        let read = |range: &str, client: &mut Client| {
            client.send("GET", "/dav/home/bomb", &[("Range", range)], b"").expect("the server answers").status
        };
        let mut last = 0;
        for at in [0, size / 3, size / 2, size - 1] {
            last = read(&format!("bytes={at}-{at}"), &mut viewer);
        }
        assert_eq!(read("bytes=0-0", &mut target.owner()), last);
        last
    });
    assert_eq!(owner_reads, if is_taken { 206 } else { 404 });
}

#[test]
fn a_huge_hole_keeps_no_processor_busy() {
    let target = Target::new();
    let size = 1 << 40;
    let hole = Manifest { size, allocated: 0, depth: 0, extents: extent(&[0; 32], size) };
    assert!(make_file(&target, "hole", &hole), "a file");
    target.attack(|_| {
        // Every two seconds, the server looks for contents without a hash.
        let (_sender, never) = mpsc::channel::<()>();
        let _ = never.recv_timeout(Duration::from_secs(3));
    });
}

#[test]
fn appending_after_a_huge_hole_copies_nothing() {
    let target = Target::new();
    let hole = |size: u64| extent(&[0; 32], size);
    let sparse = |size| Manifest { size, allocated: 0, depth: 0, extents: hole(size) };
    assert!(make_file(&target, "full", &sparse(SIZE_MAX)), "the longest file");
    assert!(make_file(&target, "long", &sparse(1 << 62)), "a long file");
    let update = [("Content-Type", "application/x-sabredav-partialupdate"), ("X-Update-Range", "append")];
    let mut editor = target.editor();
    let begun = Instant::now();
    let statuses = target.attack(|_| {
        let mut append =
            |path: &str| editor.send("PATCH", path, &update, b"x").expect("the server answers").status;
        [append("/dav/home/full"), append("/dav/home/long"), append("/dav/home/long")]
    });
    assert_eq!(statuses, [413, 204, 204]);
    println!("three appends in {:?}", begun.elapsed());
    let tail = target.owner().ok("GET", "/dav/home/long", &[("Range", "bytes=-3")], b"");
    assert_eq!(tail.body, b"\0xx");
}
