//! Tests that partial updates preserve the surrounding bytes, regardless of length.

use crate::support::{Server, TestResponse, noise};
use larder_core::{
    ChunkId, Extent, MAX_FILE_BYTES, ManifestRoot, Name, NodeContent, NodeId, NodeKind,
};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};
use larder_testkit::reduced;

const UPDATE: (&str, &str) = ("Content-Type", "application/x-sabredav-partialupdate");

fn patch(server: &Server, path: &str, range: &str, body: &[u8]) -> TestResponse {
    server.send("PATCH", path, &[UPDATE, ("X-Update-Range", range)], body)
}

/// Creates a file that consists of one hole.
fn create_sparse_file(server: &Server, name: &str, size_bytes: u64) {
    let extents = vec![Extent {
        id: ChunkId::HOLE,
        len_bytes: size_bytes,
    }];
    let root = ManifestRoot {
        size_bytes,
        allocated_bytes: 0,
        depth: 0,
        extents,
    };
    let node = NewNode {
        id: server.drive.catalog().new_id().expect("an id is reserved"),
        kind: NodeKind::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content: NodeContent::File(root),
        mtime: None,
        draft: false,
    };
    let name = Name::new(name).expect("the name is valid");
    let op = Op::Create {
        parent: NodeId::ROOT,
        name,
        node: Box::new(node),
    };
    server
        .drive
        .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
        .expect("the change is committed");
}

fn extents(server: &Server, path: &str) -> Vec<Extent> {
    server
        .node(path)
        .manifest_root()
        .expect("the node is a file")
        .extents
        .clone()
}

#[test]
fn a_hole_of_any_length_is_copied_as_one_extent() {
    let server = Server::start();
    create_sparse_file(&server, "f", 1 << 62);
    assert_eq!(patch(&server, "/dav/home/f", "append", b"tail").status, 204);
    let parts: Vec<_> = extents(&server, "f")
        .iter()
        .map(|e| (e.id.is_hole(), e.len_bytes))
        .collect();
    assert_eq!(parts, [(true, 1 << 62), (false, 4)]);
    assert_eq!(
        patch(&server, "/dav/home/f", "bytes=1048576-1048579", b"head").status,
        204
    );
    let parts: Vec<_> = extents(&server, "f")
        .iter()
        .map(|e| (e.id.is_hole(), e.len_bytes))
        .collect();
    assert_eq!(
        parts,
        [
            (true, 1 << 20),
            (false, 4),
            (true, (1 << 62) - (1 << 20) - 4),
            (false, 4)
        ]
    );
    for (range, want) in [
        ("bytes=1048575-1048580", &b"\0head\0"[..]),
        ("bytes=-5", b"\0tail"),
    ] {
        assert_eq!(
            server
                .send("GET", "/dav/home/f", &[("Range", range)], "")
                .body,
            want,
            "{range}"
        );
    }
}

#[test]
fn a_file_cannot_exceed_the_largest_offset() {
    let server = Server::start();
    create_sparse_file(&server, "f", MAX_FILE_BYTES);
    let before = extents(&server, "f");
    assert_eq!(patch(&server, "/dav/home/f", "append", b"x").status, 413);
    // The same request without a Content-Length.
    let request = format!(
        "PATCH /dav/home/f HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\
         Content-Type: application/x-sabredav-partialupdate\r\n\
         X-Update-Range: append\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n",
        server.addr
    );
    assert_eq!(TestResponse::parse(&server.raw(request)).status, 413);
    assert_eq!(extents(&server, "f"), before);
    let last = format!("bytes={0}-{0}", MAX_FILE_BYTES - 1);
    assert_eq!(patch(&server, "/dav/home/f", &last, b"x").status, 204);
    assert_eq!(server.node("f").size_bytes(), MAX_FILE_BYTES);
}

#[test]
fn a_partial_update_reuses_the_chunks_around_it() {
    let server = Server::start();
    let mut content = vec![0; 12 << 20];
    noise(&mut content);
    server.put("/dav/home/f", &content);
    let before = extents(&server, "f");
    let new_chunk_count = |server: &Server| {
        extents(server, "f")
            .iter()
            .filter(|e| !before.contains(e))
            .count()
    };
    assert_eq!(patch(&server, "/dav/home/f", "append", b"tail").status, 204);
    assert!(
        new_chunk_count(&server) <= 1,
        "{} new chunks after {}",
        new_chunk_count(&server),
        before.len()
    );
    assert_eq!(
        patch(&server, "/dav/home/f", "bytes=6000000-6000003", b"part").status,
        204
    );
    assert!(
        new_chunk_count(&server) <= 4,
        "{} new chunks of {}",
        new_chunk_count(&server),
        before.len()
    );
    content[6_000_000..6_000_004].copy_from_slice(b"part");
    content.extend_from_slice(b"tail");
    assert!(server.get("/dav/home/f").body == content);
}

#[test]
fn partial_updates_of_any_length_and_position_are_correct() {
    let server = Server::start();
    let mut random_below = {
        let mut state = 0x9e37_79b9_u64;
        move |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (state >> 33) % bound
        }
    };
    let mut content = vec![0; 3 << 20];
    create_sparse_file(&server, "f", content.len() as u64);
    for round in 0..reduced(60) {
        let len = [1, 70, 5000, 70_000, 300_000, 2_000_000][random_below(6) as usize];
        let start = random_below(content.len() as u64 + 1) as usize;
        let mut part = vec![0; len];
        // Sometimes write zeros, which can be stored as chunks or as holes.
        if random_below(4) > 0 {
            noise(&mut part);
        }
        let range = format!("bytes={start}-{}", start + len - 1);
        assert_eq!(
            patch(&server, "/dav/home/f", &range, &part).status,
            204,
            "round {round}: {range}"
        );
        content.resize(content.len().max(start + len), 0);
        content[start..start + len].copy_from_slice(&part);
        assert!(
            server.get("/dav/home/f").body == content,
            "round {round}: {range}"
        );
    }
}
