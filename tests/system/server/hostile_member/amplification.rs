//! Amplification attacks: names, paths, properties and files for which a small request produces a
//! huge response.

use super::target::Target;
use crate::support::http::{Client, JSON, base64};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Number of nested folders.
const DEPTH: u64 = 1500;
/// Maximum size of a file.
const MAX_FILE_BYTES: u64 = i64::MAX as u64;

/// Returns the JSON of an outbox entry that creates a node in the folder `parent`. `extra_fields`
/// holds further JSON fields of the node.
pub fn entry(id: u64, parent: u64, name: &str, extra_fields: &str) -> String {
    format!(
        r#"{{"op":"{id:032x}","steps":[{{"create":{{"at":{{"parent":"{parent}","name":"{name}"}},"node":{{
        "id":"{id}","mode":493,"uid":0,"gid":0,"nlink":1,"version":"1","atime":"0","mtime":"0","ctime":"0",
        "btime":"0","parent":"{parent}",{extra_fields}}}}}}}]}}"#
    )
}

/// Creates nodes as one of the editor's devices. `entries` receives the first free node id and
/// returns the outbox entries, which may refer to device-hosted content. Returns the number of
/// entries applied.
pub fn push_entries(target: &Target, entries: impl FnOnce(u64) -> Vec<String>) -> usize {
    let mut device = target.device(&mut target.editor()).0;
    let mut post = |path: &str, body: &str| {
        device
            .ok(
                "POST",
                &format!("/api/v1/projects/home/{path}"),
                &[JSON],
                body.as_bytes(),
            )
            .json()
    };
    let first = post("ranges", "{}")["range"]
        .as_u64()
        .expect("the value is a number")
        << 40;
    let mut applied = 0;
    for batch in entries(first).chunks(256) {
        let response = post(
            "commits",
            &format!(r#"{{"held":true,"entries":[{}]}}"#, batch.join(",")),
        );
        applied += response["done"].as_u64().expect("the value is a number") as usize;
        if let Some(rejected) = response.get("rejected") {
            println!("rejected: {rejected}");
            break;
        }
    }
    applied
}

/// The manifest of a file.
pub struct Manifest {
    /// Size of the file.
    pub size: u64,
    /// Size of the file excluding holes.
    pub allocated: u64,
    /// The number of page levels below `extents`.
    pub depth: u8,
    /// Chunks or pages.
    pub extents: Vec<u8>,
}

impl Manifest {
    /// Serializes the manifest in the JSON format that devices send.
    pub fn json(&self) -> String {
        let Manifest {
            size,
            allocated,
            depth,
            extents,
        } = self;
        let extents = base64(extents);
        format!(
            r#"{{"size":"{size}","allocated":"{allocated}","depth":{depth},"extents":"{extents}"}}"#
        )
    }
}

/// Creates a file. Returns true if the server accepted it.
pub fn create_file(target: &Target, name: &str, manifest: &Manifest) -> bool {
    let content = format!(r#""kind":"file","file":{}"#, manifest.json());
    push_entries(target, |id| vec![entry(id, 1, name, &content)]) == 1
}

/// Encodes a manifest extent.
pub fn extent(id: &[u8], len_bytes: u64) -> Vec<u8> {
    [id, &len_bytes.to_le_bytes()].concat()
}

/// Uploads a chunk. Returns its id.
pub fn put_chunk(device: &mut Client, body: &[u8]) -> Vec<u8> {
    let frame = [
        &u32::try_from(body.len())
            .expect("the body is short")
            .to_le_bytes()[..],
        body,
    ]
    .concat();
    let kind = [("Content-Type", "application/octet-stream")];
    device
        .ok("POST", "/api/v1/projects/home/chunks", &kind, &frame)
        .body
}

#[test]
fn long_names_in_a_request_do_not_inflate_the_response() {
    let target = Target::new();
    let mut owner = target.owner();
    for n in 0..1000 {
        owner.ok("PUT", &format!("/dav/home/{n}"), &[], b"");
    }
    let names: String = (0..500).map(|n| format!("<a:p{n}/>")).collect();
    let quotes = "\"".repeat(4000);
    let body = format!(
        "<D:propfind xmlns:D='DAV:' xmlns:a='{quotes}'><D:prop>{names}</D:prop></D:propfind>"
    );
    let viewer = target.viewer();
    let listing = "PROPFIND /dav/home/\nDepth: 1";
    assert_eq!(
        target.attack(|target| target.send_and_abandon(&viewer, listing, &body)),
        207
    );
}

#[test]
fn listing_deep_folders_does_not_buffer_their_paths() {
    let target = Target::new();
    let name = "n".repeat(254);
    let folders = |first: u64| {
        let parents = std::iter::once(1).chain(first..);
        let folder = |(id, parent)| entry(id, parent, &name, r#""kind":"folder""#);
        (first..first + DEPTH).zip(parents).map(folder).collect()
    };
    assert_eq!(push_entries(&target, folders), DEPTH as usize);
    let viewer = target.viewer();
    let recursive_listing = "PROPFIND /dav/home/\nDepth: infinity";
    assert_eq!(
        target.attack(|target| target.send_and_abandon(&viewer, recursive_listing, "")),
        207
    );
}

#[test]
fn properties_per_node_are_limited() {
    let target = Target::new();
    let mut editor = target.editor();
    let text = "x".repeat(60_000);
    let stored = target.attack(|_| {
        let set = |n: usize, editor: &mut Client| {
            let body = format!(
                "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><p{n} xmlns='u'>{text}</p{n}></D:prop>\
                 </D:set></D:propertyupdate>"
            );
            let response =
                editor.send("PROPPATCH", "/dav/home/", &[], body.as_bytes()).expect("the server responds");
            response.text().contains("200 OK")
        };
        (0..300).take_while(|n| set(*n, &mut editor)).count()
    });
    assert!((1..100).contains(&stored), "{stored} properties of 60 KB");
    let viewer = target.viewer();
    let single_listing = "PROPFIND /dav/home/\nDepth: 0";
    assert_eq!(
        target.attack(|target| target.send_and_abandon(&viewer, single_listing, "")),
        207
    );
}

#[test]
fn xattrs_from_a_device_are_limited() {
    let target = Target::new();
    let value = base64(&[7; 60_000]);
    let set = |number: u64| {
        let step =
            format!(r#"{{"xattr":{{"node":"1","name":"user.{number}","value":"{value}"}}}}"#);
        format!(r#"{{"op":"{number:032x}","steps":[{step}]}}"#)
    };
    let stored = target
        .attack(|target| push_entries(target, |first| (first..first + 20).map(set).collect()));
    assert_eq!(stored, 17, "attributes of 60 KB, 1 MiB in all");
}

#[test]
fn an_editor_cannot_forge_entries_or_break_listings() {
    let target = Target::new();
    let mut editor = target.editor();
    editor.ok("PUT", "/dav/home/f", &[], b"x");
    for property_value in [
        "]]>",
        "&#1;",
        "<?xml version='1.0'?>",
        "<y a='1'b='2'/>",
        "</D:prop>",
        "<y a='1' a='2'/>",
        "\u{ffff}",
    ] {
        let body = format!(
            "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x xmlns='u'>{property_value}</x></D:prop></D:set>\
             </D:propertyupdate>"
        );
        let response = editor
            .send("PROPPATCH", "/dav/home/f", &[], body.as_bytes())
            .expect("the server responds");
        assert_eq!(response.status, 400, "{property_value}");
    }
    let listed = target
        .owner()
        .ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
        .text();
    assert_eq!(listed.matches("<D:response>").count(), 2, "{listed}");
}

#[test]
fn one_byte_of_a_huge_file_costs_a_few_manifest_pages() {
    let target = Target::new();
    let mut device = target.device(&mut target.editor()).0;
    // The same page can be referenced many times.
    let mut len_bytes = 8192;
    let mut top_extent = extent(&put_chunk(&mut device, &[7; 8192]), len_bytes);
    for _ in 0..2 {
        len_bytes *= 1024;
        top_extent = extent(&put_chunk(&mut device, &top_extent.repeat(1024)), len_bytes);
    }
    let size = len_bytes * 16;
    let is_accepted = create_file(
        &target,
        "bomb",
        &Manifest {
            size,
            allocated: size,
            depth: 2,
            extents: top_extent.repeat(16),
        },
    );
    let mut viewer = target.viewer();
    let owner_reads = target.attack(|target| {
        let read = |range: &str, client: &mut Client| {
            client
                .send("GET", "/dav/home/bomb", &[("Range", range)], b"")
                .expect("the server responds")
                .status
        };
        let mut last = 0;
        for at in [0, size / 3, size / 2, size - 1] {
            last = read(&format!("bytes={at}-{at}"), &mut viewer);
        }
        assert_eq!(read("bytes=0-0", &mut target.owner()), last);
        last
    });
    assert_eq!(owner_reads, if is_accepted { 206 } else { 404 });
}

#[test]
fn huge_hole_does_not_burn_cpu() {
    let target = Target::new();
    let size = 1 << 40;
    let hole = Manifest {
        size,
        allocated: 0,
        depth: 0,
        extents: extent(&[0; 32], size),
    };
    assert!(create_file(&target, "hole", &hole), "the file is accepted");
    target.attack(|_| {
        // The server scans for unhashed content every two seconds.
        let (_sender, never) = mpsc::channel::<()>();
        let _ = never.recv_timeout(Duration::from_secs(3));
    });
}

#[test]
fn appending_after_a_huge_hole_copies_nothing() {
    let target = Target::new();
    let hole = |size: u64| extent(&[0; 32], size);
    let sparse = |size| Manifest {
        size,
        allocated: 0,
        depth: 0,
        extents: hole(size),
    };
    assert!(
        create_file(&target, "full", &sparse(MAX_FILE_BYTES)),
        "a file of the maximum size is accepted"
    );
    assert!(
        create_file(&target, "long", &sparse(1 << 62)),
        "a huge file is accepted"
    );
    let update = [
        ("Content-Type", "application/x-sabredav-partialupdate"),
        ("X-Update-Range", "append"),
    ];
    let mut editor = target.editor();
    let started = Instant::now();
    let statuses = target.attack(|_| {
        let mut append = |path: &str| {
            editor
                .send("PATCH", path, &update, b"x")
                .expect("the server responds")
                .status
        };
        [
            append("/dav/home/full"),
            append("/dav/home/long"),
            append("/dav/home/long"),
        ]
    });
    assert_eq!(statuses, [413, 204, 204]);
    println!("three appends in {:?}", started.elapsed());
    let tail = target
        .owner()
        .ok("GET", "/dav/home/long", &[("Range", "bytes=-3")], b"");
    assert_eq!(tail.body, b"\0xx");
}
