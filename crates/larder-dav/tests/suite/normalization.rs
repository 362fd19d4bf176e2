//! Tests that canonically equivalent Unicode names resolve to the same file. Source: Unicode
//! Standard Annex
//! #15.

use crate::support::Server;
use larder_core::{Name, NodeContent, NodeId, NodeKind};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};

/// `ü.txt` in the composed form that most systems use, and in the decomposed form that macOS uses.
const COMPOSED: &str = "/dav/home/%C3%BC.txt";
const DECOMPOSED: &str = "/dav/home/u%CC%88.txt";

fn entry_count(server: &Server) -> usize {
    server
        .propfind("/dav/home/", "1", "")
        .text()
        .matches("<D:response>")
        .count()
        - 1
}

#[test]
fn equivalent_names_resolve_to_the_same_file() {
    for (created, requested) in [(COMPOSED, DECOMPOSED), (DECOMPOSED, COMPOSED)] {
        let server = Server::start();
        assert_eq!(server.put(created, "old").status, 201);
        assert_eq!(server.get(requested).text(), "old");
        assert_eq!(server.propfind(requested, "0", "").status, 207);
        assert_eq!(
            server.put(requested, "new").status,
            204,
            "the file is replaced"
        );
        assert_eq!(
            (server.get(created).text().as_str(), entry_count(&server)),
            ("new", 1)
        );
        let token = server.lock(requested, &[]);
        assert_eq!(server.put(created, "x").status, 423);
        let header = format!("<{token}>");
        assert_eq!(
            server.status("UNLOCK", created, &[("Lock-Token", &header)]),
            204
        );
        server.put("/dav/home/a", "moved");
        assert_eq!(
            server.status("MOVE", "/dav/home/a", &[("Destination", requested)]),
            204
        );
        assert_eq!(
            (server.get(created).text().as_str(), entry_count(&server)),
            ("moved", 1)
        );
        assert_eq!(server.status("MKCOL", requested, &[]), 405);
        assert_eq!(server.status("DELETE", requested, &[]), 204);
        assert_eq!((server.get(created).status, entry_count(&server)), (404, 0));
    }
}

#[test]
fn display_name_applies_to_all_normalizations() {
    let server = Server::start();
    server.put(COMPOSED, "x");
    let set = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><D:displayname>Door</D:displayname></D:prop>\
               </D:set></D:propertyupdate>";
    assert_eq!(server.send("PROPPATCH", DECOMPOSED, &[], set).status, 207);
    for path in [COMPOSED, DECOMPOSED] {
        let shown = server.propfind(path, "0", "").element("D:displayname");
        assert_eq!(shown.as_deref(), Some("Door"), "{path}");
    }
}

#[test]
fn exact_name_takes_precedence() {
    let server = Server::start();
    // A mount can create both forms side by side.
    for (text, content) in [("\u{fc}.txt", "composed"), ("u\u{308}.txt", "decomposed")] {
        server.put("/dav/home/new", content);
        let id = server.node("new").id;
        let name = Name::new(text).expect("the name is valid");
        let from = (NodeId::ROOT, Name::new("new").expect("the name is valid"));
        let replace = larder_store::catalog::Replace::Nothing;
        let op = Op::Rename {
            from,
            to: (NodeId::ROOT, name),
            replace,
        };
        server
            .drive
            .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
            .expect("the change is committed");
        assert_eq!(server.node(text).id, id);
    }
    assert_eq!(server.get(COMPOSED).text(), "composed");
    assert_eq!(server.get(DECOMPOSED).text(), "decomposed");
    assert_eq!(server.status("DELETE", COMPOSED, &[]), 204);
    assert_eq!(server.get(DECOMPOSED).text(), "decomposed");
}

#[test]
fn symbolic_links_keep_their_bytes() {
    let server = Server::start();
    server.put(COMPOSED, "x");
    let node = NewNode {
        id: server.drive.catalog().new_id().expect("an id is reserved"),
        kind: NodeKind::Symlink,
        mode: 0o777,
        uid: 0,
        gid: 0,
        content: NodeContent::Target("u\u{308}.txt".into()),
        mtime: None,
        draft: false,
    };
    let op = Op::Create {
        parent: NodeId::ROOT,
        name: Name::new("link").expect("the name is valid"),
        node: Box::new(node),
    };
    server
        .drive
        .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
        .expect("the change is committed");
    assert_eq!(
        server.get("/dav/home/link").status,
        404,
        "a mount does not find the target either"
    );
}

#[test]
fn destination_may_be_unencoded() {
    let server = Server::start();
    server.put("/dav/home/a", "x");
    let port = server.addr.port();
    for (to, path) in [
        (
            "/dav/home/\u{fc} 1.txt".to_owned(),
            "/dav/home/%C3%BC%201.txt",
        ),
        (
            format!("http://{}/dav/home/b c", server.addr),
            "/dav/home/b%20c",
        ),
        (format!("http://localhost:{port}/dav/home/d"), "/dav/home/d"),
        ("http://127.0.0.1/dav/home/e".to_owned(), "/dav/home/e"),
    ] {
        assert_eq!(
            server.status("COPY", "/dav/home/a", &[("Destination", &to)]),
            201,
            "{to}"
        );
        assert_eq!(server.get(path).text(), "x", "{path}");
    }
}
