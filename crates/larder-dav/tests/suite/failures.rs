//! Tests failure handling. A store failure maps to the right status and changes nothing, and the
//! request succeeds once the fault is cleared. A client disconnect never leaves a change half
//! applied.

use crate::support::{Server, noise};
use larder_core::ErrorKind;
use larder_testkit::faulty::{Faults, StoreCall};
use std::collections::HashSet;
use std::io::Write;

/// A request: method, path, headers.
type Request = (
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str)],
);

/// Store errors and their statuses. Sources: RFC 4918 § 11, RFC 9110 § 15.
const STATUSES: [(ErrorKind, u16); 3] = [
    (ErrorKind::NoSpace, 507),
    (ErrorKind::Unavailable, 503),
    (ErrorKind::Corrupt, 500),
];
/// A PROPFIND body that requests all properties.
const ALLPROP: &str = "<D:propfind xmlns:D='DAV:'><D:allprop/></D:propfind>";
const TO_NEW: &[(&str, &str)] = &[("Destination", "/dav/home/new")];
/// Requests that change something.
const CHANGES: [Request; 6] = [
    ("PUT", "/dav/home/f", &[]),
    ("DELETE", "/dav/home/f", &[]),
    ("MOVE", "/dav/home/f", TO_NEW),
    ("COPY", "/dav/home/f", TO_NEW),
    ("MKCOL", "/dav/home/new", &[]),
    ("PUT", "/dav/home/new", &[]),
];

#[test]
fn store_errors_map_to_statuses_and_change_nothing() {
    let faults = Faults::default();
    let server = Server::with_faults(&faults);
    server.put("/dav/home/f", "content");
    for (kind, status) in STATUSES {
        for (method, path, headers) in CHANGES {
            faults.fail(StoreCall::Commit, 0, u64::MAX, kind);
            let response = server.send(method, path, headers, "");
            faults.clear();
            assert_eq!(
                response.status,
                status,
                "{method} {path}: {}",
                response.text()
            );
            // A 503 response says when to retry. Source: RFC 9110 § 10.2.3.
            assert_eq!(
                response.header("retry-after").is_some(),
                status == 503,
                "{method}: {}",
                response.head
            );
            assert_eq!(
                server.get("/dav/home/f").text(),
                "content",
                "{method} {path}, {kind:?}"
            );
            assert_eq!(
                server.get("/dav/home/new").status,
                404,
                "{method} {path}, {kind:?}"
            );
        }
        let others = [
            ("PROPFIND", StoreCall::Read, ""),
            ("GET", StoreCall::Read, ""),
            ("PUT", StoreCall::Put, "fresh"),
        ];
        for (method, call, body) in others {
            faults.fail(call, 0, u64::MAX, kind);
            let response = server.send(method, "/dav/home/f", &[], body);
            faults.clear();
            assert_eq!(
                response.status,
                status,
                "{method}, {kind:?}: {}",
                response.text()
            );
        }
        assert_eq!(server.get("/dav/home/f").text(), "content", "{kind:?}");
    }
    assert_eq!(server.status("MOVE", "/dav/home/f", TO_NEW), 201);
}

#[test]
fn a_damaged_file_fails_before_the_response_begins() {
    let faults = Faults::default();
    let server = Server::with_faults(&faults);
    let mut content = vec![0; 3 << 20];
    noise(&mut content);
    server.put("/dav/home/f", &content);
    let ranges: [&[(&str, &str)]; 4] = [
        &[],
        &[("Range", "bytes=0-0")],
        &[("Range", "bytes=2000000-2999999")],
        &[("Range", "bytes=5-6,9-10")],
    ];
    for headers in ranges {
        // A missing chunk also counts as corruption, not as a missing file.
        for kind in [ErrorKind::Corrupt, ErrorKind::NotFound] {
            faults.fail(StoreCall::Get, 0, u64::MAX, kind);
            let response = server.send("GET", "/dav/home/f", headers, "");
            faults.clear();
            assert_eq!(response.status, 500, "{headers:?}, {kind:?}");
            assert!(
                response.text().contains("larder admin scrub"),
                "{headers:?}, {kind:?}: {}",
                response.text()
            );
            assert_eq!(response.header("etag"), None, "{headers:?}, {kind:?}");
        }
    }
    assert_eq!(server.get("/dav/home/f").body, content);
}

#[test]
fn damaged_property_does_not_hide_others() {
    let faults = Faults::default();
    let server = Server::with_faults(&faults);
    server.put("/dav/home/f", "content");
    let props = "<a xmlns='urn:x'>first</a><b xmlns='urn:x'>second</b>";
    let patch = format!(
        "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop>{props}</D:prop></D:set></D:propertyupdate>"
    );
    assert_eq!(
        server.send("PROPPATCH", "/dav/home/f", &[], patch).status,
        207
    );
    let mut shown = HashSet::new();
    // Fail each catalog read in turn, including the reads of the two property values.
    for reads_before_failure in 0..50 {
        faults.fail(StoreCall::Read, reads_before_failure, 1, ErrorKind::Corrupt);
        let response = server.propfind("/dav/home/f", "0", ALLPROP);
        faults.clear();
        let text = response.text();
        if response.status == 207 && text.trim_end().ends_with("</D:multistatus>") {
            shown.insert(["first", "second"].map(|value| text.contains(value)));
        }
    }
    assert!(
        shown.contains(&[false, true]) && shown.contains(&[true, false]),
        "{shown:?}"
    );
}

#[test]
fn a_disconnect_does_not_interrupt_a_change() {
    let server = Server::start();
    for round in 0..100 {
        server.put("/dav/home/from", format!("new {round}"));
        server.put("/dav/home/to", format!("old {round}"));
        let mut stream = server.connect();
        let request = format!(
            "MOVE /dav/home/from HTTP/1.1\r\nHost: {}\r\nDestination: /dav/home/to\r\nOverwrite: T\r\n\r\n",
            server.addr
        );
        stream
            .write_all(request.as_bytes())
            .expect("the data is sent");
        drop(stream);
        // The move has either completed or not started.
        let to = server.get("/dav/home/to");
        let from = server.get("/dav/home/from");
        let moved = to.text() == format!("new {round}");
        assert!(
            moved || to.text() == format!("old {round}"),
            "{}: {}",
            to.status,
            to.text()
        );
        assert!(
            from.status == 404 || !moved,
            "round {round}: {} {}",
            from.status,
            from.text()
        );
    }
}
