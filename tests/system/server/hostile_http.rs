//! Sends malformed raw requests to the built binary. The client must promptly get an error and a
//! closed connection, and the server must never panic, hang or send two responses to one request.

pub mod raw;
pub mod slow;
pub mod target;

use crate::support;
use larder_testkit::{Random, mutate};
use raw::{Disconnect, send_raw, valid_headers_for};
use std::time::Duration;
use target::{CANARY_PATH, RESPONSE_TIMEOUT_SECS, Target, shorten};

#[test]
fn garbage_is_rejected_and_the_connection_closed() {
    let target = Target::new();
    let valid_headers = valid_headers_for(target.address());
    let get = format!("GET {CANARY_PATH} HTTP/1.1\r\n");
    let request_with =
        |extra_headers: &str| format!("{get}{valid_headers}{extra_headers}\r\n\r\n").into_bytes();
    let random = Random::seeded().bytes(4096);
    let cases: Vec<(&str, Vec<u8>)> = vec![
        ("random bytes", random),
        (
            "TLS on a plain port",
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03aaaaaaaaaaaaaaaaaaaa\r\n\r\n".to_vec(),
        ),
        (
            "unknown version",
            format!("GET {CANARY_PATH} HTTP/9.9\r\n{valid_headers}\r\n").into_bytes(),
        ),
        (
            "no version",
            format!("GET {CANARY_PATH}\r\n{valid_headers}\r\n").into_bytes(),
        ),
        (
            "long request line",
            format!(
                "GET /{} HTTP/1.1\r\n{valid_headers}\r\n",
                "a".repeat(200_000)
            )
            .into_bytes(),
        ),
        (
            "long field",
            request_with(&format!("X: {}", "a".repeat(1 << 20))),
        ),
        (
            "many fields",
            request_with(
                &(0..10_000)
                    .map(|n| format!("X{n}: 1"))
                    .collect::<Vec<_>>()
                    .join("\r\n"),
            ),
        ),
        ("field without a colon", request_with("nonsense")),
        ("space before the colon", request_with("X : 1")),
        ("folded field", request_with("X: 1\r\n 2")),
        ("NUL in a field", request_with("X: a\0b")),
        ("control byte in a name", request_with("X\x01: 1")),
        (
            "no Host",
            get.clone()
                .into_bytes()
                .into_iter()
                .chain(*b"\r\n")
                .collect(),
        ),
        ("two Hosts", request_with("Host: elsewhere")),
        (
            "control bytes in the path",
            format!("GET /dav/home/\x01\x7f HTTP/1.1\r\n{valid_headers}\r\n").into_bytes(),
        ),
    ];
    for (case_name, bytes) in cases {
        let reply = send_raw(
            target.address(),
            &bytes,
            Disconnect::Never,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(
            (400..500).contains(&reply.status()) && reply.closed,
            "{case_name}: {reply:?}"
        );
    }
    // Input that is truncated or is not HTTP/1 does not require a response.
    for bytes in [
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..],
        b"G",
        b"GET / HTTP/1.1\r\n",
        b"\r\n\r\n\r\n",
        b"",
    ] {
        let reply = send_raw(
            target.address(),
            bytes,
            Disconnect::Soon,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(reply.closed, "{bytes:?}: {reply:?}");
    }
    target.assert_unharmed();
}

#[test]
fn garbage_in_fields_is_rejected() {
    let target = Target::new();
    let long = "(<a:b>)".repeat(8000);
    let deep = "(".repeat(50_000);
    let if_headers = [
        "(<<[", "(<", "<", "(", "([", "(Not", "<a> <b>", "()", "(<urn:x>", "([\"a)", "x", &long,
        &deep,
    ];
    for value in if_headers {
        target.assert_rejects(
            &format!("PUT {CANARY_PATH}"),
            &format!("If: {value}\r\n"),
            b"new",
        );
        target.assert_rejects(
            &format!("DELETE {CANARY_PATH}"),
            &format!("If: {value}\r\n"),
            b"",
        );
    }
    let bad = [
        "",
        "x",
        "http://",
        "http://[::1",
        "/dav/home/%zz",
        "//",
        "/elsewhere",
        "\u{fffd}",
        "/dav/home/a?\u{1}b",
        // If these characters are not percent-encoded, they end the path, and the part before them
        // would name a different file.
        "/dav/home/other#1",
        "/dav/home/other?1",
        "/dav/home/#other",
    ];
    for value in bad {
        for method in ["MOVE", "COPY"] {
            let extra_headers = format!("Destination: {value}\r\n");
            let reply = target.request(&format!("{method} {CANARY_PATH}"), &extra_headers, b"");
            // 502 is for a destination on another server. Source: RFC 4918 § 9.9.4.
            let rejected = (400..500).contains(&reply.status()) || reply.status() == 502;
            assert!(rejected && reply.closed, "{method} to {value:?}: {reply:?}");
        }
    }
    target.assert_rejects(&format!("MOVE {CANARY_PATH}"), "", b"");
    for extra_headers in ["Depth: 2\r\n", "Depth: -1\r\n", "Depth: infinity, 0\r\n"] {
        target.assert_rejects("PROPFIND /dav/home/", extra_headers, b"");
    }
    target.assert_rejects(&format!("UNLOCK {CANARY_PATH}"), "Lock-Token: <<>\r\n", b"");
    target.assert_rejects(
        &format!("PUT {CANARY_PATH}"),
        "Content-Range: bytes 5-2/x\r\n",
        b"new",
    );
    target.assert_rejects(
        &format!("PUT {CANARY_PATH}"),
        "Content-Range: bytes 18446744073709551615-18446744073709551617/*\r\n",
        b"new",
    );
    target.assert_rejects(
        &format!("PUT {CANARY_PATH}"),
        "If-Match: \"no such\"\r\n",
        b"new",
    );
    target.assert_unharmed();
}

#[test]
fn invalid_credentials_get_401() {
    let target = Target::new();
    let long = format!("Basic {}", "QQ".repeat(20_000));
    let bad = [
        "Basic",
        "Basic !!!!",
        "Basic /////w==",
        "Basic YQ==",
        "Bearer x",
        "Digest username=\"admin\"",
        "\u{80}",
        &long,
    ];
    for value in bad {
        let host = target.address();
        let head = format!(
            "DELETE {CANARY_PATH} HTTP/1.1\r\nHost: {host}\r\nAuthorization: {value}\r\n\r\n"
        );
        let reply = send_raw(
            target.address(),
            head.as_bytes(),
            Disconnect::AfterResponse,
            RESPONSE_TIMEOUT_SECS,
        );
        assert_eq!(
            (reply.status(), reply.closed),
            (401, true),
            "{}",
            shorten(value)
        );
    }
    let head = format!(
        "DELETE {CANARY_PATH} HTTP/1.1\r\nHost: {}\r\n\r\n",
        target.address()
    );
    let reply = send_raw(
        target.address(),
        head.as_bytes(),
        Disconnect::AfterResponse,
        RESPONSE_TIMEOUT_SECS,
    );
    assert_eq!(reply.status(), 401);
    assert!(
        reply.responses[0]
            .header("www-authenticate")
            .is_some_and(|value| value.starts_with("Basic "))
    );
    target.assert_unharmed();
}

#[test]
fn ambiguous_framing_gets_one_rejection_and_no_effect() {
    let target = Target::new();
    let valid_headers = valid_headers_for(target.address());
    let smuggled = format!("DELETE {CANARY_PATH} HTTP/1.1\r\n{valid_headers}\r\n");
    let chunked = format!("0\r\n\r\n{smuggled}");
    let length = chunked.len();
    let framings = [
        format!("Content-Length: {length}\r\nTransfer-Encoding: chunked\r\n"),
        format!("Transfer-Encoding: chunked\r\nContent-Length: {length}\r\n"),
        format!("Content-Length: 5\r\nContent-Length: {length}\r\n"),
        format!("Content-Length: {length}\r\nContent-Length: {length}\r\n"),
        format!("Content-Length: {length}, {length}\r\n"),
        format!("Content-Length: +{length}\r\n"),
        "Content-Length: -1\r\n".into(),
        "Content-Length: 0x10\r\n".into(),
        "Content-Length: 99999999999999999999999\r\n".into(),
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n".into(),
        "Transfer-Encoding: gzip, chunked\r\n".into(),
        "Transfer-Encoding: chunked, identity\r\n".into(),
        "Transfer-Encoding: xchunked\r\n".into(),
        "Transfer-Encoding : chunked\r\n".into(),
        "Transfer-Encoding:\x0bchunked\r\n".into(),
        format!(" Content-Length: {length}\r\nTransfer-Encoding: chunked\r\n"),
    ];
    for framing in framings {
        let bytes =
            format!("PUT /dav/home/never HTTP/1.1\r\n{valid_headers}{framing}\r\n{chunked}");
        let reply = send_raw(
            target.address(),
            bytes.as_bytes(),
            Disconnect::Never,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(
            (400..500).contains(&reply.status()) && reply.closed,
            "{framing}: {reply:?}"
        );
    }
    for chunks in [
        "-1\r\n",
        "g\r\n",
        "ffffffffffffffffff\r\n",
        "5 5\r\nhello\r\n",
        "5\r\nhelloX",
        "5\nhello\n0\n\n\n\n",
    ] {
        let head = format!(
            "PUT /dav/home/never HTTP/1.1\r\n{valid_headers}Transfer-Encoding: chunked\r\n\r\n{chunks}"
        );
        let reply = send_raw(
            target.address(),
            head.as_bytes(),
            Disconnect::Soon,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(
            !(200..300).contains(&reply.status()) && reply.closed,
            "{chunks:?}: {reply:?}"
        );
    }
    target.assert_unharmed();
}

#[test]
fn truncated_body_changes_nothing() {
    let target = Target::new();
    let valid_headers = valid_headers_for(target.address());
    for framing in [
        "Content-Length: 100\r\n\r\nhalf",
        "Transfer-Encoding: chunked\r\n\r\n64\r\nhalf",
    ] {
        let bytes = format!("PUT {CANARY_PATH} HTTP/1.1\r\n{valid_headers}{framing}");
        let reply = send_raw(
            target.address(),
            bytes.as_bytes(),
            Disconnect::Soon,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(
            !(200..300).contains(&reply.status()) && reply.closed,
            "{reply:?}"
        );
    }
    target.assert_unharmed();
}

#[test]
fn xml_bombs_and_external_entities_are_rejected() {
    let target = Target::new();
    let mut laughs = String::from("<?xml version=\"1.0\"?><!DOCTYPE l [<!ENTITY a0 \"ha\">");
    for level in 1..12 {
        laughs += &format!(
            "<!ENTITY a{level} \"{}\">",
            format!("&a{};", level - 1).repeat(10)
        );
    }
    laughs += "]><propfind xmlns=\"DAV:\"><prop>&a11;</prop></propfind>";
    let external = "<?xml version=\"1.0\"?><!DOCTYPE x [<!ENTITY e SYSTEM \"file:///etc/passwd\">]>\
                    <propfind xmlns=\"DAV:\"><prop><x>&e;</x></prop></propfind>";
    let parameter =
        "<!DOCTYPE x [<!ENTITY % p SYSTEM \"http://127.0.0.1:1/\"> %p;]><propfind xmlns=\"DAV:\"/>";
    let deep = format!("<propfind xmlns=\"DAV:\">{}", "<a>".repeat(100_000));
    let wide = format!(
        "<propfind xmlns=\"DAV:\"><prop>{}</prop></propfind>",
        "<a/>".repeat(200_000)
    );
    let bindings: String = (0..6000).map(|n| format!(" xmlns:a{n}=\"u\"")).collect();
    let inherited_namespaces = format!(
        "<propfind xmlns=\"DAV:\"{bindings}><prop>{}</prop></propfind>",
        "<b/>".repeat(19_000)
    );
    let fields: String = (0..20_000).map(|n| format!(" a{n}=\"1\"")).collect();
    let attributes = format!("<propfind xmlns=\"DAV:\"{fields}><allprop/></propfind>");
    let huge = format!(
        "<propfind xmlns=\"DAV:\"><!--{}--><allprop/></propfind>",
        "x".repeat(30 << 20)
    );
    let unclosed = "<propfind xmlns=\"DAV:\"><prop>";
    let foreign = "<propfind><prop/></propfind>";
    let latin =
        b"<?xml version=\"1.0\" encoding=\"utf-8\"?><propfind xmlns=\"DAV:\"><prop><\xff\xfe/></prop>\
                  </propfind>";
    let bodies: [&[u8]; 11] = [
        laughs.as_bytes(),
        external.as_bytes(),
        parameter.as_bytes(),
        deep.as_bytes(),
        wide.as_bytes(),
        inherited_namespaces.as_bytes(),
        huge.as_bytes(),
        unclosed.as_bytes(),
        foreign.as_bytes(),
        latin,
        b"\xff\xfe<\0p\0",
    ];
    for body in bodies {
        for method in ["PROPFIND", "PROPPATCH", "LOCK"] {
            let reply =
                target.assert_rejects(&format!("{method} {CANARY_PATH}"), "Depth: 0\r\n", body);
            assert!(
                !reply.responses[0].text().contains("root:"),
                "a server file was leaked"
            );
            assert!(
                reply.elapsed < Duration::from_secs(30),
                "{method} took {:?}",
                reply.elapsed
            );
        }
    }
    let reply = target.request(
        &format!("PROPFIND {CANARY_PATH}"),
        "Depth: 0\r\n",
        attributes.as_bytes(),
    );
    assert!(
        reply.elapsed < Duration::from_secs(30) && reply.status() != 500,
        "{reply:?}"
    );
    target.assert_unharmed();
}

#[test]
fn ten_thousand_ranges_are_rejected() {
    let target = Target::new();
    let many = vec!["0-0"; 10_000].join(",");
    let overlapping = vec!["0-"; 10_000].join(",");
    let backwards = vec!["9-0"; 10_000].join(",");
    for ranges in [many, overlapping, backwards] {
        let reply = target.assert_rejects(
            &format!("GET {CANARY_PATH}"),
            &format!("Range: bytes={ranges}\r\n"),
            b"",
        );
        assert!(
            reply.responses[0].body.len() < 10_000,
            "a short request got a long response"
        );
    }
    for ranges in ["bytes=18446744073709551615-", "bytes=99-", "bytes=-0"] {
        target.assert_rejects(
            &format!("GET {CANARY_PATH}"),
            &format!("Range: {ranges}\r\n"),
            b"",
        );
    }
    target.assert_unharmed();
}

#[test]
fn path_traversal_is_rejected() {
    let target = Target::new();
    let long_name = "a".repeat(256);
    let long_path = "a/".repeat(20_000);
    let paths = [
        "../../etc/passwd",
        "%2e%2e/%2e%2e/etc/passwd",
        "..%2f..%2fetc%2fpasswd",
        "a%2fb",
        "a%2Fb",
        "%00",
        "kept%00",
        "%c0%ae%c0%ae/x",
        "%zz",
        "%",
        "%4",
        "..",
        "%2e%2e",
        ".",
        "kept/below",
        &long_name,
        &long_path,
        "../elsewhere",
        "x/../../../y",
    ];
    for path in paths {
        for method in ["GET", "PUT", "MKCOL", "DELETE"] {
            // `..` may be resolved within the drive, but the resulting path does not exist.
            let reply = target.assert_rejects(&format!("{method} /dav/home/{path}"), "", b"");
            assert!(!reply.responses[0].text().contains("root:"), "{path} leaks");
        }
        target.assert_rejects(
            &format!("COPY {CANARY_PATH}"),
            &format!("Destination: /dav/home/{path}\r\n"),
            b"",
        );
    }
    for line in [
        "GET *",
        "GET kept",
        "PUT http://",
        "CONNECT example.org:80",
        "GET /dav/home/kept%",
        "TRACE /",
    ] {
        target.assert_rejects(line, "", b"");
    }
    target.assert_unharmed();
}

#[test]
fn mutated_requests_never_hang_or_panic() {
    let target = Target::new();
    let mut random = Random::seeded();
    let valid_headers = valid_headers_for(target.address());
    let multi = "<propfind xmlns=\"DAV:\"><prop><getetag/></prop></propfind>";
    let seeds = [
        format!(
            "GET {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Range: bytes=0-1,3-\r\nIf-None-Match: \
             \"x\"\r\n\r\n"
        ),
        format!(
            "PROPFIND {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Depth: 0\r\nContent-Length: \
             {}\r\n\r\n{multi}",
            multi.len()
        ),
        format!(
            "OPTIONS {CANARY_PATH} HTTP/1.1\r\n{valid_headers}If: </x> (<urn:a> [\"e\"]) (Not \
             <DAV:no-lock>)\r\n\r\n"
        ),
        format!(
            "HEAD {CANARY_PATH} HTTP/1.1\r\n{valid_headers}Transfer-Encoding: \
             chunked\r\n\r\n3\r\nabc\r\n0\r\nX: y\r\n\r\n"
        ),
        format!(
            "MOVE /remote.php/dav/uploads/admin/17/.file HTTP/1.1\r\n{valid_headers}OC-Total-Length: 5\r\n\
             Destination: /remote.php/dav/files/admin/home/new%20file\r\nOC-Checksum: SHA1:00\r\n\r\n"
        ),
        format!(
            "GET /api/me HTTP/1.1\r\nHost: {}\r\nCookie: a=\"b\"; larder=AA\r\n\r\n",
            target.address()
        ),
    ];
    for round in 0..support::scaled(2000) {
        let (first, rest) = random.choose(&seeds).as_bytes().split_at(1);
        let other = random.choose(&seeds).as_bytes();
        // Keep the first byte, so that mutation cannot turn a request into one that modifies data.
        let bytes = [first, &mutate(&mut random, rest, other)].concat();
        let reply = send_raw(
            target.address(),
            &bytes,
            Disconnect::Soon,
            RESPONSE_TIMEOUT_SECS,
        );
        assert!(
            reply.closed,
            "round {round} hangs: {:?}",
            String::from_utf8_lossy(&bytes)
        );
        let failed = reply
            .responses
            .iter()
            .any(|response| response.status == 500);
        assert!(
            !failed,
            "round {round}: {:?} {reply:?}",
            String::from_utf8_lossy(&bytes)
        );
    }
    target.assert_unharmed();
}
