//! Every response has headers that keep a browser from treating stored content as a page of this
//! server.

use crate::support::{Server, TestResponse};

/// Header names and values.
type Headers<'a> = &'a [(&'a str, &'a str)];

/// Checks the headers that keep a browser from running, framing, guessing the type of, or caching a
/// response.
fn assert_security_headers(response: &TestResponse, description: &str) {
    assert_eq!(
        response.header("x-content-type-options"),
        Some("nosniff"),
        "{description}"
    );
    assert_eq!(
        response.header("referrer-policy"),
        Some("no-referrer"),
        "{description}"
    );
    assert_eq!(
        response.header("cross-origin-resource-policy"),
        Some("same-origin"),
        "{description}"
    );
    assert_eq!(
        response.header("cache-control"),
        Some("private, no-cache, no-transform"),
        "{description}"
    );
    let policy = response
        .header("content-security-policy")
        .expect(description);
    let rules: Vec<&str> = policy.split(';').map(str::trim).collect();
    assert!(
        rules
            .iter()
            .any(|rule| rule.split(' ').next() == Some("sandbox")),
        "{description}: {policy}"
    );
    for rule in [
        "default-src 'none'",
        "frame-ancestors 'none'",
        "form-action 'none'",
        "base-uri 'none'",
    ] {
        assert!(rules.contains(&rule), "{description}: {policy}");
    }
    assert!(
        !policy.contains("script") && !policy.contains("same-origin"),
        "{description}: {policy}"
    );
    assert_eq!(
        response
            .head
            .matches("\r\ncontent-security-policy:")
            .count(),
        1,
        "{description}: {}",
        response.head
    );
}

#[test]
fn no_response_can_run_scripts_in_a_browser() {
    let server = Server::start();
    server.put("/dav/home/f.html", "<script>alert(1)</script>");
    server.status("MKCOL", "/dav/home/d", &[]);
    let tag = server
        .get("/dav/home/f.html")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let requests: &[(&str, &str, Headers<'_>, u16)] = &[
        ("GET", "/dav/home/f.html", &[], 200),
        ("HEAD", "/dav/home/f.html", &[], 200),
        ("GET", "/dav/home/f.html", &[("Range", "bytes=0-3")], 206),
        (
            "GET",
            "/dav/home/f.html",
            &[("Range", "bytes=0-3,5-6")],
            206,
        ),
        ("GET", "/dav/home/f.html", &[("Range", "bytes=99-")], 416),
        ("GET", "/dav/home/f.html", &[("If-None-Match", &tag)], 304),
        ("GET", "/dav/home/none.html", &[], 404),
        ("GET", "/dav/home/", &[], 200),
        ("GET", "/dav/", &[], 200),
        ("GET", "/dav/home/%zz", &[], 400),
        ("OPTIONS", "/dav/home/f.html", &[], 200),
        ("PROPFIND", "/dav/home/", &[("Depth", "1")], 207),
        ("POST", "/dav/home/f.html", &[], 405),
        ("PUT", "/dav/home/f.html", &[], 204),
        ("MKCOL", "/dav/home/d", &[], 405),
        ("UNLOCK", "/dav/home/d", &[], 400),
        ("DELETE", "/dav/home/d", &[], 204),
        ("BREW", "/dav/home/d", &[], 501),
    ];
    for (method, path, headers, status) in requests {
        let response = server.send(method, path, headers, "");
        assert_eq!(
            response.status,
            *status,
            "{method} {path}: {}",
            response.text()
        );
        assert_security_headers(&response, &format!("{method} {path}"));
    }
}

#[test]
fn files_that_may_contain_scripts_are_only_downloaded() {
    let server = Server::start();
    for name in [
        "a.html", "a.HTM", "a.xhtml", "a.svg", "a.xml", "a.xsl", "a.mhtml", "a.js", "a.swf", "a",
        "a.doc",
    ] {
        let path = format!("/dav/home/{name}");
        server.put(
            &path,
            "<html xmlns='http://www.w3.org/1999/xhtml'><script>alert(1)</script></html>",
        );
        for headers in [
            &[][..],
            &[("Range", "bytes=0-3")],
            &[("Range", "bytes=0-1,4-5")],
        ] {
            let response = server.send("GET", &path, headers, "");
            assert_eq!(
                response.header("content-disposition"),
                Some("attachment"),
                "{name} {headers:?}"
            );
        }
    }
    for name in ["a.png", "a.jpeg", "a.mp4", "a.ogg", "a.txt", "a.pdf"] {
        let path = format!("/dav/home/{name}");
        server.put(&path, "content");
        let response = server.get(&path);
        assert_eq!(response.header("content-disposition"), None, "{name}");
        assert!(
            response.header("etag").is_some(),
            "{name}: caches can revalidate it"
        );
    }
    let folder = server.get("/dav/home/");
    assert_eq!(
        folder.header("content-type"),
        Some("text/html; charset=utf-8")
    );
    let policy = folder
        .header("content-security-policy")
        .expect("there is a policy");
    assert!(
        policy.contains("; sandbox allow-downloads"),
        "links to files must work: {policy}"
    );
}
