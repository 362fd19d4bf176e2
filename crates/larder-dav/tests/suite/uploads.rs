//! Tests that PUT and PATCH publish a file atomically. Sources: RFC 9110 § 9.3.4, § 14.5; sabre/dav
//! "HTTP PATCH".

use crate::support;
use crate::support::{Server, TestResponse};
use larder_drive::WriteTarget;
use std::io::{Read, Write};

const PATCH: (&str, &str) = ("Content-Type", "application/x-sabredav-partialupdate");

#[test]
fn truncated_put_keeps_the_old_file() {
    let server = Server::start();
    server.put("/dav/home/f", "old");
    for request in [
        "PUT /dav/home/f HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\nonly a part",
        "PUT /dav/home/f HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n",
        "PUT /dav/home/new HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\nonly a part",
    ] {
        let mut stream = server.connect();
        stream
            .write_all(request.as_bytes())
            .expect("the data is sent");
        stream
            .shutdown(std::net::Shutdown::Write)
            .expect("the connection is half closed");
        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response);
        assert!(
            !response.starts_with(b"HTTP/1.1 2"),
            "{}",
            String::from_utf8_lossy(&response)
        );
    }
    assert_eq!(server.get("/dav/home/f").text(), "old");
    assert_eq!(server.get("/dav/home/new").status, 404);
}

#[test]
fn concurrent_overwrite_does_not_mix_up_etag_or_checksum() {
    let server = Server::start();
    let tag_of = |path: &str, body: &str| {
        server
            .put(path, body)
            .header("etag")
            .expect("there is an ETag")
            .to_owned()
    };
    let tag = tag_of("/dav/home/tag", "mine");
    let other = tag_of("/dav/home/other", "theirs");
    // Another upload replaces the file between the first upload's commit and its response.
    let drive = server.drive.clone();
    let actor = server.actor();
    let first = std::sync::atomic::AtomicBool::new(true);
    let replace = move |_: &larder_drive::CommitEvent<'_>| {
        if first.swap(false, std::sync::atomic::Ordering::SeqCst) {
            let drive = drive.clone();
            let actor = actor.clone();
            let theirs = move || {
                let name = larder_core::Name::new("f").expect("the name is valid");
                let parent = larder_core::NodeId::ROOT;
                let target = WriteTarget {
                    parent,
                    name,
                    expect: Vec::new(),
                    mtime: None,
                    mode: 0o644,
                };
                let mut upload = drive.upload();
                upload
                    .write(b"theirs")
                    .and_then(|()| upload.finish(&actor, target))
            };
            std::thread::spawn(theirs)
                .join()
                .expect("no panic")
                .expect("the change is published");
        }
    };
    let subscription = server
        .drive
        .subscribers()
        .subscribe(Box::new(replace), None);
    let sum = (
        "OC-Checksum",
        "SHA1:8034c43d15bb7ef42e2cc24255217acfc5f4b2f4",
    );
    let response = server.send("PUT", "/dav/home/f", &[sum], "mine");
    drop(subscription);
    assert_eq!(
        (response.status, response.header("etag")),
        (201, Some(&*tag)),
        "{}",
        response.text()
    );
    assert_eq!(server.get("/dav/home/f").header("etag"), Some(&*other));
    let find = "<D:propfind xmlns:D='DAV:'><D:prop><x:checksums xmlns:x='http://owncloud.org/ns'/></D:prop>\
                </D:propfind>";
    let found = server.propfind("/dav/home/f", "0", find).text();
    assert!(!found.contains("SHA1"), "{found}");
}

#[test]
fn times_before_1970_are_kept() {
    let server = Server::start();
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("X-OC-Mtime", "-86400")], "x")
            .status,
        201
    );
    assert_eq!(server.node("/f").mtime.secs(), -86_400);
    assert_eq!(
        server.get("/dav/home/f").header("last-modified"),
        Some("Wed, 31 Dec 1969 00:00:00 GMT")
    );
    for (sent, secs) in [
        ("-1.5", -2),
        ("-0.5", -1),
        ("-1.0", -1),
        ("-1", -1),
        ("0.5", 0),
    ] {
        server.send("PUT", "/dav/home/f", &[("X-OC-Mtime", sent)], "x");
        assert_eq!(server.node("/f").mtime.secs(), secs, "{sent}");
    }
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("X-OC-Mtime", "--1")], "x")
            .status,
        400
    );
}

#[test]
fn aborted_large_put_keeps_the_old_file() {
    let server = Server::start();
    server.put("/dav/home/f", "old");
    let mut stream = server.connect();
    stream
        .write_all(b"PUT /dav/home/f HTTP/1.1\r\nHost: h\r\nContent-Length: 9000000\r\n\r\n")
        .expect("the data is sent");
    stream
        .write_all(&vec![7; 5_000_000])
        .expect("the data is sent");
    drop(stream);
    assert_eq!(server.get("/dav/home/f").text(), "old");
    assert_eq!(server.put("/dav/home/f", "new").status, 204);
    assert_eq!(server.get("/dav/home/f").text(), "new");
}

#[test]
fn a_body_must_have_its_announced_length() {
    let server = Server::start();
    let chunked = |announced: &str| {
        let head = format!(
            "PUT /dav/home/f HTTP/1.1\r\nHost: h\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\
             X-Expected-Entity-Length: {announced}\r\n\r\n5\r\nhello\r\n0\r\n\r\n"
        );
        TestResponse::parse(&server.raw(head)).status
    };
    assert_eq!(chunked("6"), 400);
    assert_eq!(server.get("/dav/home/f").status, 404);
    assert_eq!(chunked("5"), 201);
    assert_eq!(server.get("/dav/home/f").text(), "hello");
}

#[test]
fn expect_100_continue_is_answered_before_the_body() {
    let server = Server::start();
    let mut stream = server.connect();
    let head = "PUT /dav/home/f HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\
                Connection: close\r\n\r\n";
    stream.write_all(head.as_bytes()).expect("the data is sent");
    let mut interim = [0; 25];
    stream
        .read_exact(&mut interim)
        .expect("the server responds");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    stream.write_all(b"hello").expect("the data is sent");
    let mut response = Vec::new();
    stream
        .read_to_end(&mut response)
        .expect("the response is read");
    assert_eq!(TestResponse::parse(&response).status, 201);
    // The request is rejected before its body is sent.
    let rejected = head.replace("/f ", "/no/such/f ");
    let mut stream = server.connect();
    stream
        .write_all(rejected.as_bytes())
        .expect("the data is sent");
    let mut response = Vec::new();
    stream
        .read_to_end(&mut response)
        .expect("the response is read");
    assert!(
        response.starts_with(b"HTTP/1.1 409"),
        "{}",
        String::from_utf8_lossy(&response)
    );
}

/// Sends a request with the body `new`, calling `during_pause` while the server waits for the body.
/// Returns the status.
fn send_with_pause(server: &Server, head: &str, during_pause: impl FnOnce()) -> u16 {
    let mut stream = server.connect();
    let fields =
        "Host: h\r\nContent-Length: 3\r\nExpect: 100-continue\r\nConnection: close\r\n\r\n";
    stream
        .write_all(format!("{head}\r\n{fields}").as_bytes())
        .expect("the data is sent");
    let mut interim = [0; 25];
    stream
        .read_exact(&mut interim)
        .expect("the server responds");
    during_pause();
    stream.write_all(b"new").expect("the data is sent");
    let mut response = Vec::new();
    stream
        .read_to_end(&mut response)
        .expect("the response is read");
    TestResponse::parse(&response).status
}

#[test]
fn conditional_upload_ignores_property_changes() {
    let server = Server::start();
    let tag = server
        .put("/dav/home/f", "old")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let replace = format!("PUT /dav/home/f HTTP/1.1\r\nIf-Match: {tag}");
    let (name, kind) = PATCH;
    let append = format!("PATCH /dav/home/f HTTP/1.1\r\n{name}: {kind}\r\nX-Update-Range: append");
    let property = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x xmlns='urn:x'>1</x></D:prop></D:set>\
                    </D:propertyupdate>";
    for (head, content) in [(&replace, "new"), (&append, "oldnew")] {
        server.put("/dav/home/f", "old");
        let set = || {
            assert_eq!(
                server
                    .send("PROPPATCH", "/dav/home/f", &[], property)
                    .status,
                207
            )
        };
        assert_eq!(send_with_pause(&server, head, set), 204, "{head}");
        assert_eq!(server.get("/dav/home/f").text(), content);
        server.put("/dav/home/f", "old");
        let write = || assert_eq!(server.put("/dav/home/f", "other").status, 204);
        assert_eq!(send_with_pause(&server, head, write), 412, "{head}");
        server.put("/dav/home/f", "old");
        let rename = || {
            assert_eq!(
                server.status("MOVE", "/dav/home/f", &[("Destination", "/dav/home/g")]),
                201
            );
        };
        assert_eq!(send_with_pause(&server, head, rename), 412, "{head}");
        assert_eq!(server.status("DELETE", "/dav/home/g", &[]), 204);
    }
}

#[test]
fn a_full_quota_rejects_before_the_first_byte() {
    let server = Server::start();
    server.put("/dav/home/f", "0123456789");
    server.drive.quota().set_limit(15);
    let first_response = |path: &str, len: u64| {
        let head = format!(
            "PUT {path} HTTP/1.1\r\nHost: h\r\nContent-Length: {len}\r\nExpect: 100-continue\r\n\
             Connection: close\r\n\r\n"
        );
        let mut stream = server.connect();
        stream.write_all(head.as_bytes()).expect("the data is sent");
        let mut response = [0; 12];
        stream
            .read_exact(&mut response)
            .expect("the server responds");
        String::from_utf8_lossy(&response).into_owned()
    };
    assert_eq!(first_response("/dav/home/new", 6), "HTTP/1.1 507");
    assert_eq!(first_response("/dav/home/new", 5), "HTTP/1.1 100");
    assert_eq!(first_response("/dav/home/f", 16), "HTTP/1.1 507");
    assert_eq!(
        first_response("/dav/home/f", 15),
        "HTTP/1.1 100",
        "it replaces ten bytes"
    );
    let propfind_body = "<D:propfind xmlns:D='DAV:'><D:prop><D:quota-available-bytes/><D:quota-used-bytes/></D:prop>\
               </D:propfind>";
    let quota = server.propfind("/dav/home/", "0", propfind_body);
    assert_eq!(
        quota.element("D:quota-available-bytes").as_deref(),
        Some("5")
    );
    assert_eq!(quota.element("D:quota-used-bytes").as_deref(), Some("10"));
}

#[test]
fn unfinished_uploads_count_against_their_senders_quota() {
    let server = Server::start();
    server.drive.quota().set_limit(10);
    let mut unfinished = server.drive.quota().reserve_upload("ann");
    unfinished.grow_to(6).expect("it fits");
    assert_eq!(server.put("/dav/home/f", "12345").status, 507);
    assert_eq!(server.put("/dav/home/f", "1234").status, 201);
    server
        .drive
        .quota()
        .reserve_upload("another")
        .grow_to(6)
        .expect("other users' uploads do not count");
    drop(unfinished);
    assert_eq!(server.put("/dav/home/f", "123456789").status, 204);
}

#[test]
fn content_range_replaces_a_part() {
    let server = Server::start();
    server.put("/dav/home/f", "0123456789");
    let put = |range: &str, body: &str| {
        server
            .send("PUT", "/dav/home/f", &[("Content-Range", range)], body)
            .status
    };
    assert_eq!(put("bytes 2-4/10", "abc"), 204);
    assert_eq!(server.get("/dav/home/f").text(), "01abc56789");
    assert_eq!(put("bytes 8-11/*", "WXYZ"), 204);
    assert_eq!(server.get("/dav/home/f").text(), "01abc567WXYZ");
    assert_eq!(put("bytes 2-4/10", "too long"), 400);
    assert_eq!(put("bytes 4-2/10", "abc"), 400);
    assert_eq!(put("nonsense", "abc"), 400);
    assert_eq!(put("bytes 50-52/*", "abc"), 416);
    assert_eq!(server.get("/dav/home/f").text(), "01abc567WXYZ");
    let first = server.send(
        "PUT",
        "/dav/home/new",
        &[("Content-Range", "bytes 0-2/6")],
        "abc",
    );
    assert_eq!(first.status, 201);
    assert_eq!(
        server
            .send(
                "PUT",
                "/dav/home/new",
                &[("Content-Range", "bytes 3-5/6")],
                "def"
            )
            .status,
        204
    );
    assert_eq!(server.get("/dav/home/new").text(), "abcdef");
}

#[test]
fn patch_updates_ranges() {
    let server = Server::start();
    server.put("/dav/home/f", "0123456789");
    let patch = |range: &str, body: &str| {
        server
            .send(
                "PATCH",
                "/dav/home/f",
                &[PATCH, ("X-Update-Range", range)],
                body,
            )
            .status
    };
    assert_eq!(patch("bytes=2-3", "ab"), 204);
    assert_eq!(patch("append", "!"), 204);
    assert_eq!(patch("bytes=-1", "?"), 204);
    assert_eq!(patch("bytes=9-", "nine+"), 204);
    assert_eq!(server.get("/dav/home/f").text(), "01ab45678nine+");
    assert_eq!(patch("bytes=100-101", "xx"), 416);
    assert_eq!(patch("bytes=2-3", "three"), 400);
    assert_eq!(patch("sideways", "x"), 400);
    assert_eq!(
        server
            .send("PATCH", "/dav/home/f", &[("X-Update-Range", "append")], "x")
            .status,
        415
    );
    assert_eq!(
        server
            .send(
                "PATCH",
                "/dav/home/none",
                &[PATCH, ("X-Update-Range", "append")],
                "x"
            )
            .status,
        404
    );
}

#[test]
fn a_byte_in_the_middle_of_a_large_file_is_replaced() {
    let server = Server::start();
    let mut body = vec![0; 5 << 20];
    support::noise(&mut body);
    server.put("/dav/home/f", &body);
    let range = format!("bytes {0}-{0}/*", 3 << 20);
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("Content-Range", &range)], "x")
            .status,
        204
    );
    body[3 << 20] = b'x';
    assert!(server.get("/dav/home/f").body == body);
}

#[test]
fn encoded_bodies_are_rejected() {
    let server = Server::start();
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("Content-Encoding", "gzip")], "x")
            .status,
        415
    );
}

#[test]
fn rejects_legacy_owncloud_chunks() {
    let server = Server::start();
    let rejected = server.send(
        "PUT",
        "/dav/home/film-chunking-7-2-0",
        &[("OC-Chunked", "1")],
        "x",
    );
    assert!(
        rejected.status == 400 && rejected.text().contains("OC-Chunked"),
        "{}",
        rejected.text()
    );
    assert_eq!(server.get("/dav/home/film-chunking-7-2-0").status, 404);
}

#[test]
fn a_download_keeps_its_version() {
    let server = Server::start();
    let old = vec![b'a'; 8 << 20];
    server.put("/dav/home/f", &old);
    let mut stream = server.connect();
    stream
        .write_all(b"GET /dav/home/f HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        .expect("the data is sent");
    let mut response = vec![0; 1000];
    stream
        .read_exact(&mut response)
        .expect("the server responds");
    assert_eq!(server.put("/dav/home/f", "new").status, 204);
    assert_eq!(server.status("DELETE", "/dav/home/f", &[]), 204);
    stream.read_to_end(&mut response).expect("the rest is read");
    assert!(TestResponse::parse(&response).body == old);
}
