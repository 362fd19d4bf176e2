//! Tests the methods defined by RFC 4918 and RFC 9110, one request at a time.

use crate::support;
use crate::support::{START_S, Server, noise};
use larder_core::Role;
use larder_dav::{DavService, DavSettings};
use larder_drive::acl::DEFAULT;
use larder_store::catalog::XattrMode;
use larder_store::{Durability, Op};

#[test]
fn files_are_created_read_replaced_and_deleted() {
    let server = Server::start();
    let created = server.put("/dav/home/a.txt", "hello");
    assert_eq!((created.status, created.text().as_str()), (201, ""));
    let tag = created.header("etag").expect("there is an ETag").to_owned();
    let got = server.get("/dav/home/a.txt");
    assert_eq!((got.status, got.text().as_str()), (200, "hello"));
    assert_eq!(got.header("etag"), Some(tag.as_str()));
    assert_eq!(got.header("content-type"), Some("text/plain"));
    assert_eq!(got.header("content-length"), Some("5"));
    assert_eq!(
        got.header("last-modified"),
        Some("Thu, 01 Jan 2026 00:00:00 GMT")
    );
    let head = server.send("HEAD", "/dav/home/a.txt", &[], "");
    assert_eq!(
        (head.status, head.header("content-length"), head.body.len()),
        (200, Some("5"), 0)
    );
    assert_eq!(server.put("/dav/home/a.txt", "other").status, 204);
    assert_eq!(
        server
            .send("DELETE", "/dav/home/a.txt", &[], "a body")
            .status,
        204
    );
    assert_eq!(server.get("/dav/home/a.txt").status, 404);
    assert_eq!(server.status("DELETE", "/dav/home/a.txt", &[]), 404);
}

#[test]
fn folders_are_created_and_deleted() {
    let server = Server::start();
    assert_eq!(server.status("MKCOL", "/dav/home/d/", &[]), 201);
    assert_eq!(server.status("MKCOL", "/dav/home/d", &[]), 405);
    assert_eq!(server.status("MKCOL", "/dav/home/x/y", &[]), 409);
    assert_eq!(server.send("MKCOL", "/dav/home/e", &[], "<x/>").status, 415);
    assert_eq!(server.put("/dav/home/d", "x").status, 405);
    assert_eq!(server.put("/dav/home/x/y", "x").status, 409);
    assert_eq!(server.put("/dav/home/new/", "x").status, 405);
    assert_eq!(server.put("/dav/home/d/f", "x").status, 201);
    assert_eq!(server.put("/dav/home/d/f/g", "x").status, 409);
    assert_eq!(server.status("GET", "/dav/home/d/f/g", &[]), 404);
    assert_eq!(
        server.status("DELETE", "/dav/home/d", &[("Depth", "0")]),
        400
    );
    assert_eq!(server.status("DELETE", "/dav/home/d", &[]), 204);
    assert_eq!(server.get("/dav/home/d/f").status, 404);
    for top in ["/dav/", "/dav/home/", "/dav/home"] {
        assert_eq!(server.status("DELETE", top, &[]), 403, "{top}");
    }
}

#[test]
fn new_files_and_folders_get_the_default_acl() {
    let server = Server::start();
    assert_eq!(server.status("MKCOL", "/dav/home/d", &[]), 201);
    let entry = |tag: u8, rights: u8| [tag, 0, rights, 0, 0xff, 0xff, 0xff, 0xff];
    // This is the ACL `user::rwx,group::rwx,other::---`.
    let value = [&[2, 0, 0, 0][..], &entry(1, 7), &entry(4, 7), &entry(32, 0)].concat();
    let op = Op::SetXattr {
        node: server.node("d").id,
        name: DEFAULT.to_vec(),
        value: Some(value.clone()),
        mode: XattrMode::Any,
    };
    server
        .drive
        .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
        .expect("the change is committed");
    assert_eq!(server.status("MKCOL", "/dav/home/d/e", &[]), 201);
    assert_eq!(server.put("/dav/home/d/e/f", "x").status, 201);
    let folder = server.node("d/e");
    assert_eq!((folder.mode, server.node("d/e/f").mode), (0o770, 0o660));
    assert_eq!(
        server
            .drive
            .catalog()
            .xattr(folder.id, DEFAULT)
            .expect("the default ACL is inherited"),
        value
    );
}

#[test]
fn top_level_lists_the_projects() {
    let server = Server::start();
    let response = server.propfind("/dav/", "1", "");
    assert_eq!(response.status, 207);
    assert!(
        response.text().contains("<D:href>/dav/</D:href>"),
        "{}",
        response.text()
    );
    assert!(
        response.text().contains("<D:href>/dav/home/</D:href>"),
        "{}",
        response.text()
    );
    assert!(server.get("/dav/").text().contains("href=\"/dav/home/\""));
    assert_eq!(server.propfind("/dav", "0", "").status, 207);
    assert_eq!(server.get("/dav/other/").status, 404);
    assert_eq!(server.status("MKCOL", "/dav/other", &[]), 404);
}

#[test]
fn clients_can_walk_down_from_the_root() {
    let server = Server::start();
    let root = server.propfind("/", "1", "").text();
    let hrefs: Vec<&str> = root
        .split("<D:href>")
        .skip(1)
        .filter_map(|rest| rest.split('<').next())
        .collect();
    assert_eq!(hrefs, ["/", "/dav/"], "{root}");
    assert_eq!(root.matches("<D:collection/>").count(), 2, "{root}");
    assert!(
        root.contains("<D:displayname>dav</D:displayname>"),
        "{root}"
    );
    assert_eq!(
        server
            .propfind("/", "0", "")
            .text()
            .matches("<D:response>")
            .count(),
        1
    );
    assert_eq!(server.propfind("/other", "0", "").status, 404);
    for method in ["PROPPATCH", "LOCK", "DELETE", "PUT", "MKCOL"] {
        assert_eq!(server.status(method, "/", &[]), 403, "{method}");
    }
}

#[test]
fn names_in_a_folder_page_are_escaped() {
    let server = Server::start();
    server.put("/dav/home/%3Cb%3E%26%22.txt", "x");
    let page = server.get("/dav/home/");
    assert_eq!(
        page.header("content-type"),
        Some("text/html; charset=utf-8")
    );
    assert!(
        page.text()
            .contains("<a href=\"/dav/home/%3Cb%3E%26%22.txt\">&lt;b&gt;&amp;&quot;.txt</a>")
    );
}

#[test]
fn a_folder_page_shows_sizes_and_dates() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.send(
        "PUT",
        "/dav/home/d/f",
        &[("X-OC-Mtime", "784111777")],
        [7u8; 1536],
    );
    let page = server.get("/dav/home/d/").text();
    let time = "<time datetime=\"1994-11-06T08:49:37Z\">1994-11-06 08:49</time>";
    assert!(
        page.contains(&format!(
            "/dav/home/d/f\">f</a></td><td>1.5 KiB</td><td>{time}</td>"
        )),
        "{page}"
    );
    assert!(
        page.contains("<a href=\"/dav/home/\">Parent folder</a>"),
        "{page}"
    );
    assert!(
        page.contains("<meta name=\"viewport\"") && !page.contains("<script"),
        "{page}"
    );
    let top = server.get("/dav/home/").text();
    assert!(top.contains("/dav/home/d/\">d/</a></td><td></td>"), "{top}");
    assert!(top.contains("<a href=\"/dav/\">Parent folder</a>"), "{top}");
    assert!(!server.get("/dav/").text().contains("Parent folder"));
    server.status("DELETE", "/dav/home/d/f", &[]);
    assert!(
        server
            .get("/dav/home/d")
            .text()
            .contains("This folder is empty")
    );
}

#[test]
fn options_lists_the_allowed_methods() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let file = server.send("OPTIONS", "/dav/home/f", &[], "");
    assert_eq!(file.status, 200);
    let classes = file.header("dav").expect("there is a DAV header");
    assert!(
        classes.starts_with("1, 2, 3") && classes.contains("<http://apache.org/dav/propset/fs/1>")
    );
    assert_eq!(
        file.head.to_lowercase().matches("\r\ndav:").count(),
        1,
        "{}",
        file.head
    );
    assert_eq!(file.header("ms-author-via"), Some("DAV"));
    assert!(
        file.header("allow")
            .expect("there is an Allow header")
            .contains("PUT")
    );
    assert!(
        !server
            .send("OPTIONS", "/dav/home/", &[], "")
            .header("allow")
            .expect("there is an Allow header")
            .contains("PUT")
    );
    assert!(
        server
            .send("OPTIONS", "/dav/home/new", &[], "")
            .header("allow")
            .expect("there is an Allow header")
            .contains("MKCOL")
    );
    assert_eq!(server.status("FROB", "/dav/home/f", &[]), 501);
}

#[test]
fn every_405_lists_the_allowed_methods() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.put("/dav/home/f", "x");
    for (method, path, allowed) in [
        ("POST", "/dav/home/f", "PUT"),
        ("MKCOL", "/dav/home/f", "PUT"),
        ("MKCOL", "/dav/home/d", "MOVE"),
        ("PUT", "/dav/home/d", "MOVE"),
        ("PUT", "/dav/home/d/", "MOVE"),
        ("PUT", "/dav/home/new/", "MKCOL"),
    ] {
        let rejected = server.send(method, path, &[], "");
        assert_eq!(rejected.status, 405, "{method} {path}");
        let methods: Vec<&str> = rejected.header("allow").expect(path).split(", ").collect();
        assert!(
            methods.contains(&allowed) && !methods.contains(&method),
            "{method} {path}: {methods:?}"
        );
    }
}

#[test]
fn viewers_cannot_change_anything() {
    let server = Server::with_role(larder_core::Role::Viewer);
    for method in [
        "PUT",
        "MKCOL",
        "DELETE",
        "PROPPATCH",
        "LOCK",
        "PATCH",
        "COPY",
        "MOVE",
    ] {
        assert_eq!(
            server.status(method, "/dav/home/x", &[("Destination", "/dav/home/y")]),
            403,
            "{method}"
        );
    }
    let folder = server.propfind("/dav/home/", "0", "");
    assert_eq!(
        (folder.status, folder.element("D:supportedlock").as_deref()),
        (207, Some(""))
    );
    for (path, allowed) in [
        ("/dav/home/", "OPTIONS, GET, HEAD, PROPFIND"),
        ("/dav/home/x", "OPTIONS"),
    ] {
        assert_eq!(
            server.send("OPTIONS", path, &[], "").header("allow"),
            Some(allowed),
            "{path}"
        );
    }
}

#[test]
fn hostile_paths_are_rejected() {
    let server = Server::start();
    for path in [
        "/dav/home/../etc",
        "/dav/home/%2e%2e/x",
        "/dav/home/a%2Fb",
        "/dav/home/a%00",
        "/dav/home/%",
        "/dav/home/.",
    ] {
        for method in ["GET", "PUT", "PROPFIND", "MKCOL", "DELETE", "LOCK"] {
            assert_eq!(server.status(method, path, &[]), 400, "{method} {path}");
        }
    }
    let long = format!("/dav/home/{}", "x".repeat(256));
    assert_eq!(server.put(&long, "x").status, 400);
    assert_eq!(server.put(&long[..long.len() - 1], "x").status, 201);
}

#[test]
fn names_may_contain_arbitrary_bytes() {
    let server = Server::start();
    let path = "/dav/home/%ff%01%20%25%C3%A4%26%3C.bin";
    assert_eq!(server.put(path, "x").status, 201);
    assert_eq!(server.get(path).text(), "x");
    let listed = server.propfind("/dav/home/", "1", "");
    assert!(
        listed
            .text()
            .contains("<D:href>/dav/home/%FF%01%20%25%C3%A4%26%3C.bin</D:href>"),
        "{}",
        listed.text()
    );
}

#[test]
fn large_files_are_returned_completely() {
    let server = Server::start();
    let mut body = vec![0; 7 << 20];
    support::noise(&mut body);
    assert_eq!(server.put("/dav/home/big", &body).status, 201);
    let got = server.get("/dav/home/big");
    assert_eq!(
        got.header("content-length"),
        Some(body.len().to_string().as_str())
    );
    assert!(got.body == body);
}

#[test]
fn upload_times_are_kept() {
    let server = Server::start();
    let response = server.send(
        "PUT",
        "/dav/home/f",
        &[("X-OC-Mtime", "1500000000.25")],
        "x",
    );
    assert_eq!(response.header("x-oc-mtime"), Some("accepted"));
    assert_eq!(server.node("f").mtime.secs(), 1_500_000_000);
    server.put("/dav/home/f", "y");
    assert_eq!(server.node("f").mtime.secs(), START_S);
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("X-OC-Mtime", "yesterday")], "x")
            .status,
        400
    );
    let folder = server.send("MKCOL", "/dav/home/d", &[("X-OC-Mtime", "1500000000")], "");
    assert_eq!(
        (folder.status, folder.header("x-oc-mtime")),
        (201, Some("accepted"))
    );
    assert_eq!(server.node("d").mtime.secs(), 1_500_000_000);
    // This time is in the year 2300, which the drive cannot store.
    let late = server.send("PUT", "/dav/home/f", &[("X-OC-Mtime", "10413792000")], "x");
    assert_eq!((late.status, late.header("x-oc-mtime")), (204, None));
}

#[test]
fn checksum_mismatch_publishes_nothing() {
    let server = Server::start();
    let sha1 = "SHA1:aaf4c61ddcc5e8a2dabede0f3b482cd9aea9434d";
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("OC-Checksum", sha1)], "hello")
            .status,
        201
    );
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("OC-Checksum", sha1)], "world")
            .status,
        400
    );
    assert_eq!(server.get("/dav/home/f").text(), "hello");
    // A verified checksum can be read back until the content changes. The server also stores the
    // MD5, which rclone requests.
    let propfind_body = "<D:propfind xmlns:D='DAV:'><D:prop><checksums xmlns='http://owncloud.org/ns'/></D:prop>\
               </D:propfind>";
    let stored_checksums = || {
        server
            .propfind("/dav/home/f", "0", propfind_body)
            .element("O:checksum")
    };
    assert_eq!(
        stored_checksums(),
        Some(format!("{sha1} MD5:5d41402abc4b2a76b9719d911017c592"))
    );
    server.put("/dav/home/f", "other");
    assert_eq!(stored_checksums(), None);
}

#[test]
fn hrefs_include_the_proxy_base_path() {
    let drive = Server::start().drive;
    let service =
        DavService::new(drive.clone(), DavSettings::home(0, 0, noise)).with_base_path("/drive");
    let server = Server::with_service(service, drive, Role::Owner);
    server.put("/dav/home/a%20b", "x");
    for (folder, listed) in [
        ("/", ["/drive/", "/drive/dav/"]),
        ("/dav/", ["/drive/dav/", "/drive/dav/home/"]),
        ("/dav/home/", ["/drive/dav/home/", "/drive/dav/home/a%20b"]),
    ] {
        let text = server.propfind(folder, "1", "").text();
        let hrefs = text
            .split("<D:href>")
            .skip(1)
            .filter_map(|rest| rest.split("</D:href>").next());
        assert_eq!(hrefs.collect::<Vec<_>>(), listed, "{text}");
    }
    let page = server.get("/dav/home/").text();
    assert!(page.contains("href=\"/drive/dav/home/a%20b\""), "{page}");
    let copied = server.send(
        "COPY",
        "/dav/home/a%20b",
        &[("Destination", "/dav/home/c")],
        "",
    );
    assert_eq!(
        (copied.status, copied.header("location")),
        (201, Some("/drive/dav/home/c"))
    );
    server.lock("/dav/home/a%20b", &[]);
    let rejected = server.put("/dav/home/a%20b", "y");
    assert_eq!(
        (rejected.status, rejected.element("D:href").as_deref()),
        (423, Some("/drive/dav/home/a%20b"))
    );
}
