//! Tests WebDAV locking. Source: RFC 4918 § 6, § 7, § 9.10 and § 10.4.

use crate::support::{LOCKINFO, Server};
use larder_core::{Name, NodeId};
use larder_drive::{Actor, CommitEvent, Frontend};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};
use std::sync::atomic::{AtomicBool, Ordering};

const SECOND: i64 = 1_000_000_000;

fn tagged_if_header(server: &Server, path: &str, token: &str) -> String {
    format!("<http://{}{path}> (<{token}>)", server.addr)
}

#[test]
fn a_lock_rejects_requests_without_its_token() {
    let server = Server::start();
    server.put("/dav/home/f", "old");
    let token = server.lock("/dav/home/f", &[]);
    let rejected = server.put("/dav/home/f", "x");
    assert_eq!(rejected.status, 423);
    assert!(
        rejected.text().contains("<D:lock-token-submitted"),
        "{}",
        rejected.text()
    );
    for method in ["DELETE", "PROPPATCH", "LOCK"] {
        let body = match method {
            "PROPPATCH" => {
                "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x/></D:prop></D:set></D:propertyupdate>"
            }
            "LOCK" => LOCKINFO,
            _ => "",
        };
        assert_eq!(
            server.send(method, "/dav/home/f", &[], body).status,
            423,
            "{method}"
        );
    }
    let if_header = format!("(<{token}>)");
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("If", &if_header)], "new")
            .status,
        204
    );
    assert_eq!(server.get("/dav/home/f").text(), "new");
    let header = format!("<{token}>");
    assert_eq!(server.status("UNLOCK", "/dav/home/f", &[]), 400);
    assert_eq!(
        server.status(
            "UNLOCK",
            "/dav/home/f",
            &[("Lock-Token", "<urn:uuid:none>")]
        ),
        409
    );
    assert_eq!(
        server.status("UNLOCK", "/dav/home/other", &[("Lock-Token", &header)]),
        409
    );
    assert_eq!(
        server.status("UNLOCK", "/dav/home/f", &[("Lock-Token", &header)]),
        204
    );
    assert_eq!(
        server.status("UNLOCK", "/dav/home/f", &[("Lock-Token", &header)]),
        409
    );
    assert_eq!(server.put("/dav/home/f", "free").status, 204);
}

#[test]
fn locked_response_names_the_locked_resource() {
    let server = Server::start();
    for folder in ["d", "d/e", "other"] {
        server.status("MKCOL", &format!("/dav/home/{folder}"), &[]);
    }
    server.put("/dav/home/d/e/f", "x");
    server.put("/dav/home/g", "x");
    let file = server.lock("/dav/home/d/e/f", &[]);
    server.lock("/dav/home/other", &[("Depth", "0")]);
    let if_value = format!("(<{file}>)");
    let body = |method: &str| if method == "LOCK" { LOCKINFO } else { "" };
    for (method, path, headers, locked) in [
        ("PUT", "/dav/home/d/e/f", &[][..], "d/e/f"),
        ("DELETE", "/dav/home/d", &[], "d/e/f"),
        ("LOCK", "/dav/home/d", &[], "d/e/f"),
        ("PUT", "/dav/home/other/new", &[], "other/"),
        ("LOCK", "/dav/home/other/new", &[], "other/"),
        (
            "COPY",
            "/dav/home/g",
            &[("Destination", "/dav/home/d/e/f")],
            "d/e/f",
        ),
        (
            "MOVE",
            "/dav/home/d/e/f",
            &[("Destination", "/dav/home/other/f"), ("If", &if_value)],
            "other/",
        ),
    ] {
        let rejected = server.send(method, path, headers, body(method));
        assert_eq!(rejected.status, 423, "{method} {path}");
        let named = format!("<D:href>/dav/home/{locked}</D:href></D:");
        assert!(
            rejected.text().contains(&named),
            "{method} {path}: {}",
            rejected.text()
        );
    }
}

#[test]
fn responses_omit_overlong_lock_roots() {
    const LEVELS: usize = 70;
    let server = Server::start();
    let name = "a".repeat(255);
    let top = format!("/dav/home/{name}");
    let path = |levels: usize| format!("{top}{}", format!("/{name}").repeat(levels - 1));
    for levels in 1..=LEVELS {
        assert_eq!(server.status("MKCOL", &path(levels), &[]), 201);
    }
    let locked = server.send("LOCK", &path(LEVELS), &[], LOCKINFO);
    assert_eq!(
        (locked.status, locked.text().matches(&name).count()),
        (200, 0)
    );
    let find = "<propfind xmlns='DAV:'><prop><lockdiscovery/></prop></propfind>";
    let found = server.propfind(&path(LEVELS), "0", find).text();
    assert!(found.contains("<D:activelock>"), "{found}");
    assert_eq!(found.matches(&name).count(), LEVELS);
    let rejected = server.send("DELETE", &top, &[], "");
    assert_eq!(
        (rejected.status, rejected.text().matches(&name).count()),
        (423, 1)
    );
}

#[test]
fn reading_does_not_depend_on_submitted_tokens() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let token = server.lock("/dav/home/f", &[]);
    // webdavclient3 sends the file's lock token when it queries the parent folder.
    let if_value = format!("(<{token}>)");
    let headers = [("If", if_value.as_str()), ("Depth", "0")];
    for (method, status) in [
        ("HEAD", 200),
        ("GET", 200),
        ("PROPFIND", 207),
        ("OPTIONS", 200),
    ] {
        assert_eq!(
            server.status(method, "/dav/home/", &headers),
            status,
            "{method}"
        );
    }
    assert_eq!(
        server.status("MKCOL", "/dav/home/new", &headers),
        412,
        "a change needs the right token"
    );
}

#[test]
fn the_response_describes_the_lock() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let response = server.send(
        "LOCK",
        "/dav/home/f",
        &[("Timeout", "Second-100, Infinite")],
        LOCKINFO,
    );
    assert_eq!(response.status, 200);
    let token = response
        .header("lock-token")
        .expect("there is a token")
        .trim_matches(['<', '>'])
        .to_owned();
    assert!(token.starts_with("urn:uuid:"));
    let text = response.text();
    for part in [
        "Second-100",
        &token,
        "/dav/home/f",
        "mailto:ann",
        "exclusive",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    let discovered = server.propfind("/dav/home/f", "0", "");
    for part in [
        "Second-100",
        &token,
        "<D:lockroot><D:href>/dav/home/f</D:href>",
        "mailto:ann",
        "<D:exclusive/>",
    ] {
        assert!(
            discovered.text().contains(part),
            "{part} in {}",
            discovered.text()
        );
    }
}

#[test]
fn locks_expire_after_their_timeout() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    server.lock("/dav/home/f", &[("Timeout", "Second-1")]);
    assert_eq!(server.put("/dav/home/f", "y").status, 423);
    server.clock.advance(2 * SECOND);
    assert_eq!(server.put("/dav/home/f", "y").status, 204);
    for (requested, granted) in [
        ("Infinite", 604_800),
        ("Second-4100000000", 604_800),
        ("Second-99999999999999999999", 604_800),
        ("Extend, Second-7", 7),
    ] {
        let response = server.send("LOCK", "/dav/home/f", &[("Timeout", requested)], LOCKINFO);
        assert!(
            response.text().contains(&format!("Second-{granted}")),
            "{requested}: {}",
            response.text()
        );
        let token = response.header("lock-token").expect("there is a token");
        assert_eq!(
            server.status("UNLOCK", "/dav/home/f", &[("Lock-Token", token)]),
            204
        );
    }
}

#[test]
fn a_refresh_extends_the_lock() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let token = server.lock("/dav/home/f", &[("Timeout", "Second-10")]);
    server.clock.advance(9 * SECOND);
    let if_header = format!("(<{token}>)");
    let response = server.send(
        "LOCK",
        "/dav/home/f",
        &[("If", &if_header), ("Timeout", "Second-10")],
        "",
    );
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(
        response.text().contains("Second-10") && response.text().contains("mailto:ann"),
        "{}",
        response.text()
    );
    server.clock.advance(9 * SECOND);
    assert_eq!(server.put("/dav/home/f", "y").status, 423);
    server.clock.advance(2 * SECOND);
    assert_eq!(
        server
            .send("LOCK", "/dav/home/f", &[("If", &if_header)], "")
            .status,
        412
    );
    assert_eq!(server.send("LOCK", "/dav/home/f", &[], "").status, 412);
}

#[test]
fn locking_a_free_name_creates_an_empty_file() {
    let server = Server::start();
    let response = server.send("LOCK", "/dav/home/new", &[], LOCKINFO);
    assert_eq!(response.status, 201);
    let token = response
        .header("lock-token")
        .expect("there is a token")
        .trim_matches(['<', '>'])
        .to_owned();
    assert_eq!(
        server.get("/dav/home/new").header("content-length"),
        Some("0")
    );
    assert_eq!(server.put("/dav/home/new", "x").status, 423);
    let if_header = tagged_if_header(&server, "/dav/home/new", &token);
    assert_eq!(
        server
            .send("PUT", "/dav/home/new", &[("If", &if_header)], "x")
            .status,
        204
    );
    assert_eq!(
        server
            .send("LOCK", "/dav/home/no/such", &[], LOCKINFO)
            .status,
        409
    );
    assert_eq!(
        server
            .send("LOCK", "/dav/home/fresh", &[("If-Match", "*")], LOCKINFO)
            .status,
        412
    );
    assert_eq!(server.get("/dav/home/fresh").status, 404);
}

#[test]
fn a_rejected_lock_leaves_no_file() {
    let server = Server::start();
    let long_owner = LOCKINFO.replace("mailto:ann", &"a".repeat(10_000));
    let no_scope = LOCKINFO.replace("exclusive", "sideways");
    for (headers, body) in [
        (&[("Depth", "1")][..], LOCKINFO),
        (&[("Depth", "2")], LOCKINFO),
        (&[], &long_owner),
        (&[], &no_scope),
        (&[("Lock-Token", "<x>")], "<D:lockinfo xmlns:D='DAV:'/>"),
    ] {
        let response = server.send("LOCK", "/dav/home/none", headers, body);
        assert!(
            (400..500).contains(&response.status),
            "{headers:?}: {} {}",
            response.status,
            response.text()
        );
        assert_eq!(server.get("/dav/home/none").status, 404, "{headers:?}");
    }
}

#[test]
fn a_conflicting_lock_leaves_no_file() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    let shared = LOCKINFO.replace("exclusive", "shared");
    let taken = server.send("LOCK", "/dav/home/d", &[], &shared);
    // The token permits creating the file, but the new exclusive lock conflicts with the shared
    // lock.
    let if_value = tagged_if_header(
        &server,
        "/dav/home/d/",
        taken
            .header("lock-token")
            .expect("there is a token")
            .trim_matches(['<', '>']),
    );
    let rejected = server.send("LOCK", "/dav/home/d/new", &[("If", &if_value)], LOCKINFO);
    assert_eq!(rejected.status, 423);
    assert!(
        rejected.text().contains("<D:no-conflicting-lock>"),
        "{}",
        rejected.text()
    );
    assert_eq!(server.get("/dav/home/d/new").status, 404);
    assert_eq!(
        server
            .send("LOCK", "/dav/home/d/new", &[("If", &if_value)], &shared)
            .status,
        201
    );
}

#[test]
fn a_lock_holds_even_if_its_new_file_was_deleted() {
    let server = Server::start();
    let drive = server.drive.clone();
    let actor = server.actor();
    let first = AtomicBool::new(true);
    // Another client deletes the file after LOCK has created it but before the lock is taken.
    let delete = move |_: &CommitEvent<'_>| {
        if first.swap(false, Ordering::SeqCst) {
            let drive = drive.clone();
            let actor = actor.clone();
            let name = Name::new("new").expect("the name is valid");
            let delete = move || drive.remove(&actor, NodeId::ROOT, &name, Unlink::File);
            std::thread::spawn(delete)
                .join()
                .expect("no panic")
                .expect("the file is removed");
        }
    };
    let subscription = server.drive.subscribers().subscribe(Box::new(delete), None);
    let locked = server.send("LOCK", "/dav/home/new", &[], LOCKINFO);
    drop(subscription);
    assert_eq!(
        (locked.status, server.get("/dav/home/new").status),
        (201, 200),
        "{}",
        locked.text()
    );
    assert_eq!(server.put("/dav/home/new", "x").status, 423);
}

#[test]
fn depth_zero_folder_lock_protects_its_entries() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.put("/dav/home/d/f", "x");
    let token = server.lock("/dav/home/d", &[("Depth", "0")]);
    assert_eq!(server.put("/dav/home/d/new", "x").status, 423);
    assert_eq!(server.status("DELETE", "/dav/home/d/f", &[]), 423);
    assert_eq!(server.status("MKCOL", "/dav/home/d/e", &[]), 423);
    assert_eq!(
        server
            .send("LOCK", "/dav/home/d/null", &[], LOCKINFO)
            .status,
        423
    );
    assert_eq!(server.get("/dav/home/d/null").status, 404);
    assert_eq!(server.put("/dav/home/d/f", "content is free").status, 204);
    let if_header = tagged_if_header(&server, "/dav/home/d/", &token);
    assert_eq!(
        server
            .send("PUT", "/dav/home/d/new", &[("If", &if_header)], "x")
            .status,
        201
    );
}

#[test]
fn a_deep_lock_covers_everything_below() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.status("MKCOL", "/dav/home/d/e", &[]);
    server.put("/dav/home/d/e/f", "x");
    let token = server.lock("/dav/home/d", &[("Depth", "infinity")]);
    assert_eq!(server.put("/dav/home/d/e/f", "y").status, 423);
    assert_eq!(server.put("/dav/home/d/e/new", "y").status, 423);
    let conflict = server.send("LOCK", "/dav/home/d/e/f", &[], LOCKINFO);
    assert_eq!(conflict.status, 423);
    assert!(
        conflict.text().contains("<D:no-conflicting-lock"),
        "{}",
        conflict.text()
    );
    let if_header = format!("(<{token}>)");
    assert_eq!(
        server
            .send("PUT", "/dav/home/d/e/new", &[("If", &if_header)], "y")
            .status,
        201
    );
    // A client can unlock a folder through any member. Source: RFC 4918 § 9.11.
    assert_eq!(
        server.status(
            "UNLOCK",
            "/dav/home/d/e/f",
            &[("Lock-Token", &format!("<{token}>"))]
        ),
        204
    );
    let inner = server.lock("/dav/home/d/e/f", &[]);
    assert_eq!(
        server.send("LOCK", "/dav/home/d", &[], LOCKINFO).status,
        423
    );
    assert_eq!(
        server
            .send("LOCK", "/dav/home/d", &[("Depth", "1")], LOCKINFO)
            .status,
        400
    );
    drop(inner);
}

#[test]
fn a_listing_shows_the_root_of_each_lock() {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d%20", &[]);
    server.status("MKCOL", "/dav/home/d%20/e", &[]);
    for file in ["d%20/f", "d%20/e/g"] {
        server.put(&format!("/dav/home/{file}"), "x");
    }
    let root = |path: &str| format!("<D:lockroot><D:href>/dav/home/{path}</D:href></D:lockroot>");
    let shared = LOCKINFO.replace("exclusive", "shared");
    let mut actor = Actor::new(Frontend::Dav, 0, 0, "ann");
    for (path, depth) in [
        ("d%20/", "infinity"),
        ("d%20/e/", "infinity"),
        ("d%20/f", "0"),
    ] {
        let taken = server.send(
            "LOCK",
            &format!("/dav/home/{path}"),
            &[("Depth", depth)],
            &shared,
        );
        assert!(taken.text().contains(&root(path)), "{}", taken.text());
        let token = taken.header("lock-token").expect("there is a token");
        actor
            .lock_tokens
            .push(token.trim_matches(['<', '>']).to_owned());
    }
    let listed = server.propfind("/dav/home/", "infinity", "").text();
    let count_root = |path: &str| listed.matches(&root(path)).count();
    // The outer lock appears four times: on the folder, on its two entries, and on the file in the
    // subfolder.
    assert_eq!(
        (
            count_root("d%20/"),
            count_root("d%20/e/"),
            count_root("d%20/f")
        ),
        (4, 2, 1),
        "{listed}"
    );
    // Add a hard link and remove it again. The listing must show the lock under the original name.
    let file = server.node("d /f").id;
    let name = Name::new("z").expect("the name is valid");
    let ops = vec![
        Op::Link {
            node: file,
            parent: NodeId::ROOT,
            name: name.clone(),
        },
        Op::Unlink {
            parent: NodeId::ROOT,
            name,
            mode: Unlink::File,
        },
    ];
    for op in ops {
        server
            .drive
            .commit(&actor, Vec::new(), vec![op], Durability::Process)
            .expect("the change is committed");
    }
    let listed = server.propfind("/dav/home/d%20/f", "0", "").text();
    assert!(listed.contains(&root("d%20/f")), "{listed}");
}

#[test]
fn several_clients_can_hold_shared_locks() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let shared = LOCKINFO.replace("exclusive", "shared");
    let first = server.send("LOCK", "/dav/home/f", &[], &shared);
    let second = server.send("LOCK", "/dav/home/f", &[], &shared);
    assert_eq!((first.status, second.status), (200, 200));
    assert_eq!(
        server.send("LOCK", "/dav/home/f", &[], LOCKINFO).status,
        423
    );
    assert_eq!(server.put("/dav/home/f", "y").status, 423);
    let if_header = format!(
        "({})",
        second.header("lock-token").expect("there is a token")
    );
    assert_eq!(
        server
            .send("PUT", "/dav/home/f", &[("If", &if_header)], "y")
            .status,
        204
    );
}

#[test]
fn the_if_header_is_evaluated_and_never_panics() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    server.put("/dav/home/g", "x");
    let token = server.lock("/dav/home/f", &[]);
    let tag = server
        .get("/dav/home/f")
        .header("etag")
        .expect("there is an ETag")
        .to_owned();
    let put = |path: &str, value: &str| server.send("PUT", path, &[("If", value)], "x").status;
    for garbage in [
        "(<<[",
        "()",
        "(",
        "x",
        "(<a>",
        "<x>",
        "([\"x\"]",
        "(Not)",
        "<a> <b> (<c>)",
    ] {
        assert_eq!(put("/dav/home/f", garbage), 400, "{garbage}");
    }
    assert_eq!(put("/dav/home/f", &format!("(<{token}> [{tag}])")), 204);
    assert_eq!(put("/dav/home/f", &format!("(<{token}> [\"other\"])")), 412);
    assert_eq!(
        put("/dav/home/f", &format!("(<{token}> Not [\"other\"])")),
        204
    );
    assert_eq!(
        put(
            "/dav/home/f",
            &format!("(<{token}> [\"other\"]) (Not <DAV:no-lock> <{token}>)")
        ),
        204
    );
    assert_eq!(put("/dav/home/f", "(<urn:uuid:other>)"), 412);
    assert_eq!(put("/dav/home/f", "(<DAV:no-lock>)"), 412);
    assert_eq!(put("/dav/home/f", "(Not <DAV:no-lock>)"), 423);
    // Tagged lists may refer to another resource.
    assert_eq!(
        put(
            "/dav/home/g",
            &format!("<http://{}/dav/home/f> (<{token}>)", server.addr)
        ),
        204
    );
    assert_eq!(
        put("/dav/home/g", &format!("</dav/home/f> (<{token}>)")),
        204
    );
    assert_eq!(put("/dav/home/g", &format!("(<{token}>)")), 412);
    assert_eq!(
        put(
            "/dav/home/g",
            &format!("<http://other.example/dav/home/f> (<{token}>)")
        ),
        412
    );
    assert_eq!(
        put("/dav/home/g", "<http://other.example/x> (Not <urn:x>)"),
        412
    );
    let twice = server.send(
        "PUT",
        "/dav/home/g",
        &[("If", "(Not <urn:x>)"), ("If", "(Not <urn:y>)")],
        "x",
    );
    assert_eq!(twice.status, 400);
}

#[test]
fn locks_survive_a_restart_and_are_deleted_with_their_file() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let token = server.lock("/dav/home/f", &[]);
    let if_header = format!("(<{token}>)");
    let restarted = server.restart();
    assert_eq!(restarted.put("/dav/home/f", "y").status, 423);
    assert_eq!(
        restarted
            .send("DELETE", "/dav/home/f", &[("If", &if_header)], "")
            .status,
        204
    );
    assert_eq!(restarted.put("/dav/home/f", "new").status, 201);
    assert_eq!(restarted.put("/dav/home/f", "newer").status, 204);
}

#[test]
fn lock_bodies_are_validated_and_unknown_elements_ignored() {
    let server = Server::start();
    server.put("/dav/home/f", "x");
    let lock = |body: &str| server.send("LOCK", "/dav/home/f", &[], body).status;
    for bad in [
        "garbage",
        "<D:lockinfo xmlns:D='DAV:'/>",
        "<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/><D:shared/></D:lockscope><D:locktype>\
         <D:write/></D:locktype></D:lockinfo>",
        "<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:read/>\
         </D:locktype></D:lockinfo>",
        "<!DOCTYPE x [<!ENTITY a 'b'>]><D:lockinfo xmlns:D='DAV:'/>",
    ] {
        assert_eq!(lock(bad), 400, "{bad}");
    }
    let unknown = LOCKINFO.replace(
        "</D:lockinfo>",
        "<x:new xmlns:x='urn:x'><x:y/></x:new></D:lockinfo>",
    );
    assert_eq!(lock(&unknown), 200);
}
