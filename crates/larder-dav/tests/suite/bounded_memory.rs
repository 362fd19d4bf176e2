//! Tests that the memory used by a response or an upload does not depend on the size of names,
//! properties, locks or paths.

use crate::support::{Server, noise};
use larder_core::manifest::{self, Extent, ManifestRoot};
use larder_core::{ChunkId, Name, Node, NodeContent, NodeId, NodeKind, Role};
use larder_dav::{DavService, DavSettings, HistoryTarget};
use larder_drive::LockRequest;
use larder_store::catalog::{NewNode, Unlink, XattrMode};
use larder_store::{Commit, Durability, Op};
use std::io::{Read, Write};

/// Maximum memory growth allowed during one response, in KiB.
const MAX_GROWTH_KIB: u64 = 32 << 10;

/// Returns a field of `/proc/self/status`, in KiB.
pub fn memory_kib(key: &str) -> u64 {
    let status =
        std::fs::read_to_string("/proc/self/status").expect("/proc/self/status is readable");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(key)?.strip_prefix(':'));
    line.and_then(|value| value.trim().split(' ').next()?.parse().ok())
        .expect("the text has a number")
}

/// Runs `run` and panics if memory grows by `max_kib` or more.
fn with_memory_limit<T>(max_kib: u64, run: impl FnOnce() -> T) -> T {
    // Reset the recorded peak memory to the current size. Source: proc_pid_clear_refs(5).
    std::fs::write("/proc/self/clear_refs", "5").expect("/proc/self/clear_refs is writable");
    let before = memory_kib("VmRSS");
    let response = run();
    let grown = memory_kib("VmHWM").saturating_sub(before);
    println!("memory: {before} KiB before, {grown} KiB more at the peak");
    assert!(grown < max_kib, "memory grew by {grown} KiB");
    response
}

/// Sends a PROPFIND and discards the response while reading it. Returns its length in bytes and the
/// number of times that it contains `wanted`.
fn propfind_with_memory_limit(
    server: &Server,
    depth: &str,
    body: &str,
    wanted: &str,
) -> (u64, usize) {
    with_memory_limit(MAX_GROWTH_KIB, || {
        length_and_count(server, depth, body, wanted)
    })
}

fn length_and_count(server: &Server, depth: &str, body: &str, wanted: &str) -> (u64, usize) {
    let mut stream = server.connect();
    let request = format!(
        "PROPFIND /dav/home/ HTTP/1.0\r\nHost: {}\r\nDepth: {depth}\r\nContent-Length: {}\r\n\r\n{body}",
        server.addr,
        body.len()
    );
    stream
        .write_all(request.as_bytes())
        .expect("the data is sent");
    let mut length = 0;
    let mut count = 0;
    let mut tail = Vec::new();
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read_bytes = stream.read(&mut buffer).expect("the response continues");
        if read_bytes == 0 {
            break;
        }
        length += read_bytes as u64;
        tail.extend_from_slice(&buffer[..read_bytes]);
        count += memchr::memmem::find_iter(&tail, wanted).count();
        tail.drain(..tail.len().saturating_sub(wanted.len() - 1));
    }
    assert!(tail.ends_with(b"\n"), "the response is complete");
    println!("{length} bytes, {count} times {wanted}");
    (length, count)
}

/// Lists the whole tree with the content encoding `coding`, discards the response, and returns its
/// length in bytes.
fn compressed_length(server: &Server, coding: &str, body: &str) -> u64 {
    let mut stream = server.connect();
    let request = format!(
        "PROPFIND /dav/home/ HTTP/1.0\r\nHost: {}\r\nAccept-Encoding: {coding}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        server.addr,
        body.len()
    );
    stream
        .write_all(request.as_bytes())
        .expect("the data is sent");
    std::io::copy(&mut stream, &mut std::io::sink()).expect("the response continues")
}

fn create_op(server: &Server, parent: NodeId, name: &str, kind: NodeKind) -> (NodeId, Op) {
    let id = server.drive.catalog().new_id().expect("an id is reserved");
    let content = if kind == NodeKind::File {
        NodeContent::File(Default::default())
    } else {
        NodeContent::None
    };
    let node = NewNode {
        id,
        kind,
        mode: 0o755,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    };
    (
        id,
        Op::Create {
            parent,
            name: Name::new(name).expect("the name is valid"),
            node: Box::new(node),
        },
    )
}

fn commit(server: &Server, ops: Vec<Op>) {
    server
        .drive
        .commit(&server.actor(), Vec::new(), ops, Durability::Process)
        .expect("the change is committed");
}

/// Sets a property directly, which bypasses the size limit.
fn set_raw_property(server: &Server, node: NodeId, name: &str, value: String) {
    let name = format!("dav.{{u}}{name}").into_bytes();
    let ops = vec![Op::SetXattr {
        node,
        name,
        value: Some(value.into_bytes()),
        mode: XattrMode::Any,
    }];
    let at = server.drive.now();
    let commit = Commit {
        at,
        op_id: None,
        preconditions: Vec::new(),
        ops,
        durability: Durability::Process,
    };
    server
        .drive
        .catalog()
        .commit(commit)
        .expect("the change is committed");
}

fn create_files(server: &Server, count: usize) {
    let files =
        (0..count).map(|n| create_op(server, NodeId::ROOT, &format!("{n:06}"), NodeKind::File).1);
    commit(server, files.collect());
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn missing_properties_are_listed_in_bounded_memory() {
    let server = Server::start();
    create_files(&server, 500);
    let names: String = (0..500).map(|n| format!("<a:p{n}/>")).collect();
    let body = format!(
        "<D:propfind xmlns:D='DAV:' xmlns:a='{}'><D:prop>{names}</D:prop></D:propfind>",
        "\"".repeat(4000)
    );
    let (length, count) = propfind_with_memory_limit(&server, "1", &body, "404 Not Found");
    assert_eq!(count, 501);
    assert!(
        length < 8 << 20,
        "{length} bytes: the namespace is declared more than once"
    );
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn deep_folders_are_listed_in_bounded_memory() {
    let server = Server::start();
    let mut parent = NodeId::ROOT;
    for _ in 0..600 {
        // Each level also has a file, listed after everything in the subfolder.
        let (id, op) = create_op(&server, parent, &"n".repeat(254), NodeKind::Folder);
        let (_, other) = create_op(&server, parent, "z", NodeKind::File);
        commit(&server, vec![op, other]);
        parent = id;
    }
    let body = "<D:propfind xmlns:D='DAV:'><D:prop><D:resourcetype/></D:prop></D:propfind>";
    let (length, count) = propfind_with_memory_limit(&server, "infinity", body, "<D:response>");
    assert_eq!(count, 1201);
    assert!(length > 80 << 20, "{length} bytes");
    for coding in ["gzip", "zstd"] {
        let compressed_bytes =
            with_memory_limit(MAX_GROWTH_KIB, || compressed_length(&server, coding, body));
        println!("{coding}: {compressed_bytes} bytes");
        assert!(
            compressed_bytes > 1000 && compressed_bytes < length / 10,
            "{coding}: {length} bytes became {compressed_bytes}"
        );
    }
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn deleted_files_with_long_paths_are_listed_in_bounded_memory() {
    let server = Server::start();
    let mut parent = NodeId::ROOT;
    for _ in 0..1000 {
        let (id, op) = create_op(&server, parent, &"n".repeat(254), NodeKind::Folder);
        commit(&server, vec![op]);
        parent = id;
    }
    let names: Vec<String> = (0..300).map(|n| n.to_string()).collect();
    commit(
        &server,
        names
            .iter()
            .map(|name| create_op(&server, parent, name, NodeKind::File).1)
            .collect(),
    );
    let unlink = |name: &String| {
        let name = Name::new(name.as_str()).expect("the name is valid");
        Op::Unlink {
            parent,
            name,
            mode: Unlink::File,
        }
    };
    commit(&server, names.iter().map(unlink).collect());
    let service = DavService::new(server.drive.clone(), DavSettings::home(0, 0, noise));
    let trash = Server::with_service(
        service.for_history(HistoryTarget::Trash),
        server.drive.clone(),
        Role::Owner,
    );
    let body = "<propfind xmlns='DAV:'><prop>\
                <trashbin-original-location xmlns='http://nextcloud.org/ns'/></prop></propfind>";
    let (length, count) = propfind_with_memory_limit(&trash, "1", body, "<d:response>");
    assert_eq!(count, 301);
    assert!(length > 70 << 20, "{length} bytes: the paths are missing");
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn many_properties_are_listed_in_bounded_memory() {
    let server = Server::start();
    for n in 0..300 {
        let value = format!("<p{n} xmlns=\"u\">{}</p{n}>", "x".repeat(65_000));
        set_raw_property(&server, NodeId::ROOT, &format!("p{n}"), value);
    }
    let (length, _) = propfind_with_memory_limit(&server, "0", "", "</D:response>");
    assert!(
        length > 300 * 65_000,
        "only {length} bytes: properties are missing"
    );
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn many_locks_are_listed_in_bounded_memory() {
    let server = Server::start();
    create_files(&server, 20);
    let owner_xml = format!("<D:owner xmlns:D=\"DAV:\">{}</D:owner>", "x".repeat(8000));
    for user in 0..400 {
        let mut actor = server.actor();
        actor.user = format!("user {}", user / 40);
        let request = LockRequest {
            root: NodeId::ROOT,
            deep: true,
            shared: true,
            owner_xml: owner_xml.clone(),
            timeout_s: 600,
        };
        server
            .drive
            .locks()
            .acquire(&actor, request)
            .expect("shared lock was granted");
    }
    let (_, count) = propfind_with_memory_limit(&server, "1", "", "<D:activelock>");
    assert_eq!(count, 21 * 100, "each resource lists at most 100 locks");
}

#[test]
#[ignore = "measures the memory of the whole process; tests/run runs it"]
fn huge_files_are_read_and_changed_in_bounded_memory() {
    let server = Server::start();
    // Manifest pages can be repeated, so three stored chunks are enough to describe a file of three
    // million chunks.
    let chunks = server.drive.chunks();
    let lease = chunks.lease();
    let put = |body: &[u8]| {
        let id = ChunkId::from_body(body);
        chunks
            .put(&lease, &id, body)
            .expect("the content is stored");
        id
    };
    let mut extent = Extent {
        id: put(&[7; 8192]),
        len_bytes: 8192,
    };
    for _ in 0..2 {
        let len_bytes = extent.len_bytes * manifest::PAGE_EXTENTS as u64;
        extent = Extent {
            id: put(&manifest::encode(&[extent; manifest::PAGE_EXTENTS])),
            len_bytes,
        };
    }
    let size_bytes = extent.len_bytes * 3;
    let root = ManifestRoot {
        size_bytes,
        allocated_bytes: size_bytes,
        depth: 2,
        extents: vec![extent; 3],
    };
    let (id, mut op) = create_op(&server, NodeId::ROOT, "f", NodeKind::File);
    if let Op::Create { node, .. } = &mut op {
        node.content = NodeContent::File(root);
    }
    commit(&server, vec![op]);
    for range in [
        "bytes=0-0",
        "bytes=20000000000-20000000000",
        "bytes=-1",
        "bytes=5-5,15000000000-15000000000",
    ] {
        let response = with_memory_limit(10 << 10, || {
            server.send("GET", "/dav/home/f", &[("Range", range)], "")
        });
        assert_eq!(response.status, 206, "{range}");
        assert!(response.body.contains(&7), "{range}");
    }
    let headers = [
        ("Content-Type", "application/x-sabredav-partialupdate"),
        ("X-Update-Range", "append"),
    ];
    let response = with_memory_limit(MAX_GROWTH_KIB, || {
        server.send("PATCH", "/dav/home/f", &headers, "x")
    });
    assert_eq!(response.status, 204, "{}", response.text());
    let node = server.drive.node(id).expect("the file exists");
    assert_eq!(node.size_bytes(), size_bytes + 1);
}

#[test]
fn property_size_limit_keeps_existing_properties() {
    let server = Server::start();
    server.put("/dav/home/f", "content");
    let patch = |inner: &str| {
        let body = format!("<D:propertyupdate xmlns:D='DAV:'>{inner}</D:propertyupdate>");
        server.send("PROPPATCH", "/dav/home/f", &[], body).text()
    };
    let set = |n: usize, len: usize| {
        let text = "x".repeat(len);
        patch(&format!(
            "<D:set><D:prop><p{n} xmlns='u'>{text}</p{n}></D:prop></D:set>"
        ))
    };
    let stored = (0..20)
        .take_while(|n| set(*n, 65_000).contains("200 OK"))
        .count();
    assert_eq!(stored, 16, "1 MiB in total");
    let full = set(16, 65_000);
    assert!(
        full.contains("507 Insufficient Storage") && !full.contains("200 OK"),
        "{full}"
    );
    let node: Node = server.node("f");
    set_raw_property(
        &server,
        node.id,
        "old",
        format!("<old xmlns='u'>{}</old>", "y".repeat(60_000)),
    );
    assert!(
        server
            .propfind("/dav/home/f", "0", "")
            .text()
            .contains("yyyy"),
        "properties stored earlier are listed"
    );
    assert!(
        set(3, 64_000).contains("200 OK"),
        "a smaller value is accepted"
    );
    assert!(set(3, 64_500).contains("507"), "a larger value is rejected");
    let mixed = "<D:remove><D:prop><p4 xmlns='u'/><p5 xmlns='u'/><old xmlns='u'/></D:prop></D:remove>\
                 <D:set><D:prop><q xmlns='u'>1</q></D:prop></D:set>";
    assert!(
        !patch(mixed).contains("507"),
        "only the size after the whole request counts"
    );
}
