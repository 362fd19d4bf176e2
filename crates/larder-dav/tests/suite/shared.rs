//! Tests what share links serve: a subtree of a drive, files as attachments, and folders as zip
//! archives.

use crate::support::{Server, TestResponse, noise};
use larder_core::{
    AccountCheck, ChunkId, DrivePath, Extent, ManifestRoot, Name, Node, NodeContent, NodeId,
    NodeKind, Role,
};
use larder_dav::{DavService, DavSettings, RequestedArchive, ShareService, SharedNode, User};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};
use larder_testkit::sample;
use std::ops::Range;

const SECRET: &str = "secret";

/// Serves `node` from the drive of `server` through a new share service with no cached state.
pub(crate) fn share(server: &Server, node: &Node) -> Server {
    share_with(server, node, false)
}

fn share_with(server: &Server, node: &Node, has_download_limit: bool) -> Server {
    let settings = DavSettings {
        prefix: "/s".to_owned(),
        ..DavSettings::home(0, 0, noise)
    };
    let service = ShareService::new(settings);
    let drive = server.drive.clone();
    let id = node.id;
    Server::with_handler(drive.clone(), move |request| {
        let service = service.clone();
        let node = drive.node(id).expect("the node exists");
        let shared = SharedNode {
            id: "0123".to_owned(),
            secret: Name::new(SECRET).expect("the name is valid"),
            drive: drive.clone(),
            id_offset: 0,
            name: node.name.clone().expect("the node has a name"),
            node,
            base_path: String::new(),
            account_check: AccountCheck::default(),
            description: "<ann>".to_owned(),
            upload_bytes_left: 0,
            has_download_limit,
        };
        async move { service.show(request.into_parts().0, shared).await }
    })
}

fn create_node(server: &Server, parent: &str, name: &str, content: NodeContent) {
    let kind = if matches!(content, NodeContent::File(_)) {
        NodeKind::File
    } else {
        NodeKind::Symlink
    };
    let id = server.drive.catalog().new_id().expect("an id is reserved");
    let node = Box::new(NewNode {
        id,
        kind,
        mode: 0o644,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    });
    let parent = if parent.is_empty() {
        NodeId::ROOT
    } else {
        server.node(parent).id
    };
    let op = Op::Create {
        parent,
        name: Name::new(name).expect("the name is valid"),
        node,
    };
    let committed = server
        .drive
        .commit(&server.actor(), Vec::new(), vec![op], Durability::Process);
    committed.expect("the change is committed");
}

fn link(server: &Server, name: &str, target: &str) {
    create_node(
        server,
        "d",
        name,
        NodeContent::Target(target.as_bytes().to_vec()),
    );
}

/// Starts a server with several files in the folder `d` and one file outside it.
fn server() -> Server {
    let server = Server::start();
    for folder in ["d", "d/sub", "d/sub/empty"] {
        assert_eq!(
            server.status("MKCOL", &format!("/dav/home/{folder}/"), &[]),
            201
        );
    }
    server.put("/dav/home/outside", "hidden");
    server.put("/dav/home/d/%3Cb%3E.html", "<script>alert(1)</script>");
    server.put("/dav/home/d/%C3%BC", "");
    let large: Vec<u8> = (0..700_000_u32).flat_map(u32::to_le_bytes).collect();
    server.put("/dav/home/d/sub/large", large);
    server.put("/dav/home/d/sub/small", "x");
    server
}

/// Verifies all checksums and offsets in a zip archive, and returns its paths and contents.
fn unpack(archive: &[u8]) -> Vec<(String, Vec<u8>)> {
    let number = |at: usize, len: usize| {
        archive[at..at + len]
            .iter()
            .rev()
            .fold(0, |number, byte| (number << 8) | usize::from(*byte))
    };
    let end = archive.len() - 22;
    assert_eq!(&archive[end..end + 4], b"PK\x05\x06");
    let mut at = number(end + 16, 4);
    let mut entries = Vec::new();
    for _ in 0..number(end + 10, 2) {
        assert_eq!(&archive[at..at + 4], b"PK\x01\x02");
        let [crc, size, start] = [16, 24, 42].map(|offset| number(at + offset, 4));
        let [name_len, extra_len] = [28, 30].map(|offset| number(at + offset, 2));
        let name = &archive[at + 46..at + 46 + name_len];
        at += 46 + name_len + extra_len;
        assert_eq!(&archive[start..start + 4], b"PK\x03\x04");
        let content = start + 30 + number(start + 26, 2) + number(start + 28, 2);
        let mut bytes = Vec::new();
        let mut block = content;
        while bytes.len() < size {
            let length = number(block + 1, 2);
            bytes.extend_from_slice(&archive[block + 5..block + 5 + length]);
            assert_eq!(
                [number(block, 1), number(block + 3, 2)],
                [usize::from(bytes.len() == size), length ^ 0xffff]
            );
            block += 5 + length;
        }
        assert_eq!(block - content, number(start + 18, 4));
        assert_eq!(crc32fast::hash(&bytes) as usize, crc);
        assert!(
            size == 0 || number(block + 4, 4) == crc,
            "the checksum follows the content"
        );
        entries.push((String::from_utf8_lossy(name).into_owned(), bytes));
    }
    assert_eq!(
        at, end,
        "the central directory is followed by the end record"
    );
    entries
}

fn get_range(share_server: &Server, range: Range<usize>, tag: &str) -> TestResponse {
    let range = format!("bytes={}-{}", range.start, range.end - 1);
    share_server.send(
        "GET",
        "/s/secret/?zip",
        &[("Range", &range), ("If-Range", tag)],
        "",
    )
}

#[test]
fn nothing_outside_a_shared_folder_is_reachable() {
    let server = server();
    link(&server, "up", "../outside");
    link(&server, "root", "/outside");
    link(&server, "own", "/sub/small");
    let share_server = share(&server, &server.node("d"));
    for path in ["/s/secret", "/s/secret/", "/s/secret/sub"] {
        let page = share_server.get(path);
        assert_eq!(
            (page.status, page.header("content-disposition")),
            (200, None),
            "{path}"
        );
        let text = page.text();
        assert!(
            text.contains("href=\"?zip\"") && !text.contains("outside"),
            "{text}"
        );
        assert_eq!(
            text.contains("Parent folder"),
            path.ends_with("sub"),
            "{path}: {text}"
        );
        assert!(
            text.contains("&lt;ann&gt;") && !text.contains("<ann>"),
            "{text}"
        );
        let policy = page
            .header("content-security-policy")
            .expect("there is a policy");
        assert!(
            policy.starts_with("default-src 'none';") && !policy.contains("script"),
            "{policy}"
        );
    }
    let page = share_server.get("/s/secret").text();
    assert!(
        page.contains("&lt;b&gt;.html") && !page.contains("<b>"),
        "{page}"
    );
    assert_eq!(share_server.get("/s/secret/own").text(), "x");
    for path in [
        "/s/secret/up",
        "/s/secret/root",
        "/s/secret/outside",
        "/s/other",
        "/s/secret/sub/none",
    ] {
        assert_eq!(share_server.get(path).status, 404, "{path}");
    }
    for path in [
        "/s/secret/../outside",
        "/s/secret/%2e%2e/outside",
        "/s/secret/sub%2f..%2f..%2foutside",
    ] {
        assert_eq!(share_server.get(path).status, 400, "{path}");
    }
    for method in ["PUT", "DELETE", "POST", "PROPFIND", "LOCK", "MOVE"] {
        assert_eq!(
            share_server.status(method, "/s/secret/sub/small", &[]),
            405,
            "{method}"
        );
    }
}

#[test]
fn shared_files_are_attachments_and_can_be_resumed() {
    let server = server();
    let share_server = share(&server, &server.node("d"));
    let html = share_server.get("/s/secret/%3Cb%3E.html");
    assert_eq!(
        (html.status, html.header("content-disposition")),
        (200, Some("attachment"))
    );
    assert!(
        html.header("content-security-policy")
            .is_some_and(|policy| policy.starts_with("sandbox"))
    );
    let tag = html.header("etag").expect("there is an ETag");
    assert_eq!(
        share_server.status("GET", "/s/secret/%3Cb%3E.html", &[("If-None-Match", tag)]),
        304
    );
    let rest = share_server.send(
        "GET",
        "/s/secret/%3Cb%3E.html",
        &[("Range", "bytes=16-"), ("If-Range", tag)],
        "",
    );
    assert_eq!((rest.status, rest.text().as_str()), (206, "</script>"));

    let file = share(&server, &server.node("d/sub/small"));
    let page = file.get("/s/secret");
    assert!(
        page.text().contains("href=\"/s/secret/small\""),
        "{}",
        page.text()
    );
    assert_eq!(file.get("/s/secret/small").text(), "x");
    for path in [
        "/s/secret/large",
        "/s/secret/small/",
        "/s/secret/small/small",
    ] {
        let expected = if path.ends_with("small/") { 200 } else { 404 };
        assert_eq!(file.get(path).status, expected, "{path}");
    }
}

#[test]
fn an_archive_has_all_files_and_its_announced_length() {
    let server = server();
    link(&server, "to-file", "sub/small");
    let share_server = share(&server, &server.node("d"));
    let archive = share_server.get("/s/secret?zip");
    assert_eq!(
        archive.header("content-length"),
        Some(archive.body.len().to_string().as_str())
    );
    assert_eq!(archive.header("content-type"), Some("application/zip"));
    let name = archive
        .header("content-disposition")
        .expect("there is a name");
    assert_eq!(
        name,
        "attachment; filename=\"d.zip\"; filename*=UTF-8''d.zip"
    );
    let entries = unpack(&archive.body);
    let sizes: Vec<(&str, usize)> = entries
        .iter()
        .map(|(path, bytes)| (&path[..], bytes.len()))
        .collect();
    let expected = [
        ("<b>.html", 25),
        ("sub/", 0),
        ("sub/empty/", 0),
        ("sub/large", 2_800_000),
        ("sub/small", 1),
        ("to-file", 1),
        ("ü", 0),
    ];
    assert_eq!(sizes, expected);
    assert_eq!(entries[3].1, server.get("/dav/home/d/sub/large").body);
    assert!(unpack(&share_server.get("/s/secret/sub/empty/?zip").body).is_empty());
    let head = share_server.send("HEAD", "/s/secret?zip", &[], "");
    assert_eq!(
        (head.header("content-length"), head.body.len()),
        (archive.header("content-length"), 0)
    );
}

#[test]
fn members_can_download_folders_and_selections_as_archives() {
    let server = server();
    let service = DavService::new(server.drive.clone(), DavSettings::home(0, 0, noise));
    let server_for_selection = |only: Option<&[&str]>| {
        let parsed = |path: &&str| DrivePath::parse(path).expect("the path is valid");
        let only = only.map(|only| only.iter().map(parsed).collect());
        let service = service.clone();
        Server::with_handler(server.drive.clone(), move |mut request| {
            let service = service.clone();
            request.extensions_mut().insert(RequestedArchive {
                selection: only.clone(),
            });
            let user = User {
                name: "vic".to_owned(),
                role: Role::Viewer,
                may_star: true,
                device: None,
            };
            async move { service.handle(request, user).await }
        })
    };
    let without_selection = server_for_selection(None);
    let archive = without_selection.get("/dav/home/d");
    assert_eq!(
        archive.body,
        share(&server, &server.node("d")).get("/s/secret?zip").body
    );
    assert_eq!(
        without_selection.get("/dav/home").header("content-type"),
        Some("application/zip")
    );
    assert_eq!(
        (
            without_selection.get("/dav/home/outside").status,
            without_selection.get("/dav/home/none").status
        ),
        (404, 404)
    );

    let chosen = unpack(
        &server_for_selection(Some(&["d/sub/empty", "d/sub/small", "outside"]))
            .get("/dav/home/")
            .body,
    );
    let paths: Vec<&str> = chosen.iter().map(|(path, _)| &path[..]).collect();
    assert_eq!(paths, ["d/sub/empty/", "d/sub/small", "outside"]);
    let folder = unpack(
        &server_for_selection(Some(&["sub"]))
            .get("/dav/home/d/")
            .body,
    );
    let paths: Vec<&str> = folder.iter().map(|(path, _)| &path[..]).collect();
    assert_eq!(paths, ["sub/", "sub/empty/", "sub/large", "sub/small"]);
    assert_eq!(
        server_for_selection(Some(&["sub", "gone"]))
            .get("/dav/home/d/")
            .status,
        404
    );
}

#[test]
fn archive_paths_never_collide() {
    let server = Server::start();
    assert_eq!(server.status("MKCOL", "/dav/home/d", &[]), 201);
    // Two Latin-1 names, and one with a backslash that Windows would treat as a path separator.
    let names = ["a%5Cb", "a_b", "%E4", "%F6"];
    for name in names {
        assert_eq!(
            server.put(&format!("/dav/home/d/{name}"), name).status,
            201,
            "{name}"
        );
    }
    let archive = share(&server, &server.node("d")).get("/s/secret?zip");
    let expected = names.map(|name| (name.to_owned(), name.as_bytes().to_vec()));
    assert_eq!(unpack(&archive.body), expected);
}

#[test]
fn an_archive_can_be_resumed_at_any_byte() {
    let server = server();
    let share_server = share(&server, &server.node("d"));
    let full_archive = share_server.get("/s/secret/?zip");
    let tag = full_archive
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let len = full_archive.body.len();
    // Offsets around each record boundary, and in the middle of the large file.
    let mut starts: Vec<usize> = (1..len.min(400)).step_by(37).collect();
    starts.extend([1_000_000, 2_799_999, 2_800_200]);
    starts.extend((len - 900..len).step_by(41));
    for start in sample(starts) {
        // Test with and without the checksums cached by an earlier request.
        for share_server in [&share_server, &share(&server, &server.node("d"))] {
            let rest = get_range(share_server, start..len, &tag);
            assert_eq!(rest.status, 206, "{start}");
            assert!(
                rest.body == full_archive.body[start..],
                "{start}: the bytes differ"
            );
        }
        let end = (start + 100).min(len);
        assert!(
            get_range(&share_server, start..end, &tag).body == full_archive.body[start..end],
            "{start}"
        );
    }
    assert_eq!(
        share_server.status("GET", "/s/secret/?zip", &[("If-None-Match", &tag)]),
        304
    );
    assert_eq!(
        share_server.status("GET", "/s/secret/?zip", &[("If-Match", "\"other\"")]),
        412
    );
    let beyond = format!("bytes={len}-");
    assert_eq!(
        share_server.status("GET", "/s/secret/?zip", &[("Range", &beyond)]),
        416
    );

    server.put("/dav/home/d/sub/small", "y");
    let changed = get_range(&share_server, 100..len, &tag);
    assert_eq!(
        (changed.status, changed.body.len()),
        (200, len),
        "the whole new archive"
    );
    assert_ne!(changed.header("etag"), Some(tag.as_str()));
}

#[test]
fn archives_over_4_gib_use_zip64() {
    let server = server();
    let size_bytes = (1 << 32) + 5;
    let extents = vec![Extent {
        id: ChunkId::HOLE,
        len_bytes: size_bytes,
    }];
    let hole = ManifestRoot {
        size_bytes,
        allocated_bytes: 0,
        depth: 0,
        extents,
    };
    create_node(&server, "d/sub/empty", "hole", NodeContent::File(hole));
    server.put("/dav/home/d/sub/empty/z", "last");
    let share_server = share(&server, &server.node("d/sub/empty"));
    let head = share_server.send("HEAD", "/s/secret/?zip", &[], "");
    let len: u64 = head
        .header("content-length")
        .expect("there is a length")
        .parse()
        .expect("the text is a number");
    let start = share_server.send("GET", "/s/secret/?zip", &[("Range", "bytes=0-62")], "");
    let encoded_bytes = size_bytes + 5 * 65_538;
    let field = [
        &b"\x01\0\x10\0"[..],
        &size_bytes.to_le_bytes(),
        &encoded_bytes.to_le_bytes(),
    ]
    .concat();
    assert!(start.body.ends_with(&field), "{:?}", start.body);
    assert_eq!(len - encoded_bytes, 397, "the records, and the small file");
}

#[test]
fn archive_ranges_can_start_and_end_in_a_block_header() {
    let server = server();
    let share_server = share(&server, &server.node("d"));
    let archive = share_server.get("/s/secret?zip");
    let tag = archive.header("etag").expect("there is an ETag");
    let first = archive
        .body
        .windows(5)
        .position(|bytes| bytes == [0, 0xff, 0xff, 0, 0]);
    let second = first.expect("there is a full block") + 65_540;
    for start in second - 4..second + 7 {
        for range in [start..start + 3, start..start + 70_000] {
            assert!(
                get_range(&share_server, range.clone(), tag).body == archive.body[range],
                "from {start}"
            );
        }
    }
}

#[test]
fn page_lists_entries_in_the_order_of_the_web_app() {
    let server = server();
    for name in ["a10", "a9", "._a9", "b.jpg"] {
        server.put(&format!("/dav/home/d/{name}"), "x");
    }
    let page = share(&server, &server.node("d")).get("/s/secret/").text();
    let links = page
        .split("<a href=\"/s/secret/")
        .skip(1)
        .filter_map(|rest| rest.split('"').next());
    assert_eq!(
        Vec::from_iter(links),
        ["sub/", "%3Cb%3E.html", "a9", "a10", "b.jpg", "%C3%BC"]
    );
}

#[test]
fn archive_of_a_selection_stays_inside_the_folder() {
    let server = server();
    link(&server, "up", "../outside");
    let share_server = share(&server, &server.node("d"));
    let archive = share_server.get("/s/secret/sub?zip=small/sm%61ll");
    assert_eq!(unpack(&archive.body), [("small".to_owned(), b"x".to_vec())]);
    for (names, status) in [
        ("..", 400),
        ("..%2Foutside", 400),
        ("", 400),
        ("%", 400),
        ("up", 404),
    ] {
        assert_eq!(
            share_server.get(&format!("/s/secret?zip={names}")).status,
            status,
            "{names}"
        );
    }
}

#[test]
fn link_with_a_download_limit_rejects_selections() {
    let server = server();
    let share_server = share_with(&server, &server.node("d"), true);
    assert_eq!(
        share_server.get("/s/secret/sub?zip=small/large").status,
        403
    );
    assert_eq!(share_server.get("/s/secret/sub?zip").status, 200);
}
