//! Tests that listings are compressed for clients that accept compression. Source: RFC 9110
//! § 12.5.3.

use crate::support::{Server, TestResponse, gunzip};

fn list(server: &Server, depth: &str, accepted: &str, body: &str) -> TestResponse {
    let headers = [("Depth", depth), ("Accept-Encoding", accepted)];
    let response = server.send("PROPFIND", "/dav/home/d", &headers, body);
    assert_eq!(response.status, 207);
    assert_eq!(response.header("vary"), Some("accept-encoding"));
    response
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn long_listings_are_compressed_on_request() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    for number in 0..1500 {
        server.put(&format!("/dav/home/d/{number}"), "x");
    }
    let plain = list(&server, "1", "identity", "");
    assert_eq!(plain.header("content-encoding"), None);
    assert!(
        plain.body.len() > 512 << 10,
        "the listing has several batches"
    );
    for (accepted, name) in [("gzip, deflate", "gzip"), ("gzip;q=0.5, zstd", "zstd")] {
        let response = list(&server, "1", accepted, "");
        assert_eq!(response.header("content-encoding"), Some(name));
        assert!(
            response.body.len() * 10 < plain.body.len(),
            "{name}: {} bytes",
            response.body.len()
        );
        let body = match name {
            "gzip" => gunzip(response.body),
            _ => zstd::decode_all(&response.body[..]).expect("the stream is valid"),
        };
        assert!(body == plain.body, "{name}");
    }
}

#[test]
fn short_responses_are_not_compressed() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    let body = "<propfind xmlns='DAV:'><prop><resourcetype/></prop></propfind>";
    for depth in ["0", "1"] {
        let response = list(&server, depth, "gzip", body);
        assert_eq!(response.header("content-encoding"), None);
        assert!(
            response.text().contains("/dav/home/d/"),
            "{}",
            response.text()
        );
    }
    server.put("/dav/home/d/f.txt", "text ".repeat(1000));
    let file = server.send(
        "GET",
        "/dav/home/d/f.txt",
        &[("Accept-Encoding", "gzip")],
        "",
    );
    assert_eq!(
        (file.header("content-encoding"), file.body.len()),
        (None, 5000)
    );
}
