//! Tests range requests and conditional requests. Source: RFC 9110 § 13, § 14.

use crate::support::{Server, TestResponse};

const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyz";

fn server() -> Server {
    let server = Server::start();
    server.put("/dav/home/f", ALPHABET);
    server
}

fn ranged(server: &Server, range: &str) -> TestResponse {
    server.send("GET", "/dav/home/f", &[("Range", range)], "")
}

#[test]
fn serves_single_ranges() {
    let server = server();
    for (range, want, content_range) in [
        ("bytes=0-2", "abc", "bytes 0-2/26"),
        ("bytes=24-", "yz", "bytes 24-25/26"),
        ("bytes=-3", "xyz", "bytes 23-25/26"),
        ("bytes=-100", ALPHABET, "bytes 0-25/26"),
        ("bytes=25-99", "z", "bytes 25-25/26"),
    ] {
        let response = ranged(&server, range);
        assert_eq!(
            (response.status, response.text().as_str()),
            (206, want),
            "{range}"
        );
        assert_eq!(response.header("content-range"), Some(content_range));
        assert_eq!(
            response.header("content-length"),
            Some(want.len().to_string().as_str())
        );
        assert!(response.header("etag").is_some());
    }
    let beyond = ranged(&server, "bytes=26-");
    assert_eq!(
        (beyond.status, beyond.header("content-range")),
        (416, Some("bytes */26"))
    );
    for ignored in ["bytes=x-y", "lines=1-2", "bytes=9-2"] {
        assert_eq!(ranged(&server, ignored).status, 200, "{ignored}");
    }
    let head = server.send("HEAD", "/dav/home/f", &[("Range", "bytes=0-2")], "");
    assert_eq!(
        (head.status, head.header("content-length")),
        (200, Some("26"))
    );
    assert_eq!(head.header("accept-ranges"), Some("bytes"));
}

#[test]
fn several_ranges_are_sent_as_multipart() {
    let server = server();
    let response = ranged(&server, "bytes=0-1,-2, 10-11");
    assert_eq!(response.status, 206);
    let content_type = response.header("content-type").expect("there is a type");
    let boundary = content_type
        .strip_prefix("multipart/byteranges; boundary=")
        .expect("the type has a boundary");
    let part = |range: &str, body: &str| {
        format!(
            "\r\n--{boundary}\r\nContent-Type: application/octet-stream\r\n\
             Content-Range: bytes {range}/26\r\n\r\n{body}"
        )
    };
    let parts = [part("0-1", "ab"), part("24-25", "yz"), part("10-11", "kl")].concat();
    let want = format!("{parts}\r\n--{boundary}--\r\n");
    assert_eq!(response.text(), want);
    assert_eq!(
        response.header("content-length"),
        Some(want.len().to_string().as_str())
    );
    let again = ranged(&server, "bytes=0-1,-2");
    assert_ne!(
        again.header("content-type"),
        Some(content_type),
        "the boundary is random"
    );
}

#[test]
fn ten_thousand_ranges_in_one_header_are_rejected() {
    let server = server();
    // As many ranges as fit within the server's header size limit.
    let many = format!("bytes={}", vec!["0-0"; 10_000].join(","));
    let response = ranged(&server, &many);
    assert_eq!(response.status, 416, "{}", response.head);
    assert_eq!(ranged(&server, "bytes=0-,0-,0-").status, 200);
}

#[test]
fn an_empty_file_has_no_ranges() {
    let server = server();
    server.put("/dav/home/f", "");
    assert_eq!(ranged(&server, "bytes=0-").status, 416);
    let whole = server.get("/dav/home/f");
    assert_eq!(
        (whole.status, whole.header("content-length")),
        (200, Some("0"))
    );
}

#[test]
fn if_range_sends_the_whole_file_after_a_change() {
    let server = server();
    let tag = server
        .get("/dav/home/f")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let get = |validator: &str| {
        server
            .send(
                "GET",
                "/dav/home/f",
                &[("Range", "bytes=0-1"), ("If-Range", validator)],
                "",
            )
            .status
    };
    assert_eq!(get(&tag), 206);
    assert_eq!(get("\"other\""), 200);
    assert_eq!(get(&format!("W/{tag}")), 200);
    assert_eq!(get("Thu, 01 Jan 2026 00:00:00 GMT"), 206);
    assert_eq!(get("Wed, 31 Dec 2025 00:00:00 GMT"), 200);
}

#[test]
fn preconditions_are_checked_in_rfc_order() {
    let server = server();
    let tag = server
        .get("/dav/home/f")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let weak = format!("W/{tag}");
    let get = |headers: &[(&str, &str)]| server.status("GET", "/dav/home/f", headers);
    let same = "Thu, 01 Jan 2026 00:00:00 GMT";
    let before = "Wed, 31 Dec 2025 00:00:00 GMT";
    assert_eq!(get(&[("If-None-Match", &tag)]), 304);
    assert_eq!(get(&[("If-None-Match", &weak)]), 304);
    assert_eq!(get(&[("If-None-Match", "*")]), 304);
    assert_eq!(get(&[("If-None-Match", "\"a\", \"b\"")]), 200);
    assert_eq!(get(&[("If-Modified-Since", same)]), 304);
    assert_eq!(get(&[("If-Modified-Since", before)]), 200);
    assert_eq!(
        get(&[("If-None-Match", "\"a\""), ("If-Modified-Since", same)]),
        200
    );
    assert_eq!(get(&[("If-Match", &tag)]), 200);
    assert_eq!(get(&[("If-Match", &weak)]), 200);
    assert_eq!(get(&[("If-Match", "\"a\"")]), 412);
    assert_eq!(
        get(&[("If-Match", &tag), ("If-Unmodified-Since", before)]),
        200
    );
    assert_eq!(get(&[("If-Unmodified-Since", before)]), 412);
    assert_eq!(get(&[("If-Match", "\"a\""), ("If-None-Match", &tag)]), 412);
    assert_eq!(get(&[("If-Match", "\"unclosed")]), 400);
    let cached = server.send("GET", "/dav/home/f", &[("If-None-Match", &tag)], "");
    assert_eq!(
        (cached.header("etag"), cached.body.len()),
        (Some(tag.as_str()), 0)
    );
    assert_eq!(
        server.status("GET", "/dav/home/none", &[("If-None-Match", "*")]),
        404
    );
}

#[test]
fn conditional_writes_work_behind_a_compressing_proxy() {
    let server = server();
    let put = |name: &str, value: &str, content: &str| {
        server
            .send("PUT", "/dav/home/f", &[(name, value)], content)
            .status
    };
    for coding in ["", "-gzip", "-br"] {
        let file = server.get("/dav/home/f");
        let tag = file
            .header("etag")
            .expect("there is an ETag")
            .trim_end_matches('"');
        let seen = format!(
            "{}{tag}{coding}\"",
            if coding.is_empty() { "W/" } else { "" }
        );
        assert_eq!(
            put("If", &format!("([{seen}])"), &file.text()),
            204,
            "{seen}"
        );
        assert_eq!(
            put("If-Match", &seen, &format!("new{coding}")),
            204,
            "{seen}"
        );
        assert_eq!(put("If-Match", &seen, "newer"), 412, "{seen}");
    }
}

#[test]
fn writes_are_conditional() {
    let server = server();
    let put = |name: &str, headers: &[(&str, &str)]| {
        server
            .send("PUT", &format!("/dav/home/{name}"), headers, "x")
            .status
    };
    assert_eq!(put("f", &[("If-None-Match", "*")]), 412);
    assert_eq!(put("new", &[("If-None-Match", "*")]), 201);
    assert_eq!(put("none", &[("If-Match", "*")]), 412);
    assert_eq!(put("f", &[("If-Match", "\"stale\"")]), 412);
    let tag = server
        .get("/dav/home/f")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    assert_eq!(put("f", &[("If-Match", &tag)]), 204);
    assert_eq!(put("f", &[("If-Match", &tag)]), 412);
    assert_eq!(
        server.status("DELETE", "/dav/home/f", &[("If-Match", &tag)]),
        412
    );
    let tag = server
        .get("/dav/home/f")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    assert_eq!(
        server.status("DELETE", "/dav/home/f", &[("If-Match", &tag)]),
        204
    );
    assert_eq!(
        server.status("MKCOL", "/dav/home/d", &[("If-Match", "*")]),
        412
    );
    assert_eq!(
        server.status("MKCOL", "/dav/home/d", &[("If-None-Match", "*")]),
        201
    );
}
