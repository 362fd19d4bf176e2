//! Tests symbolic links, hard links and special files, which WebDAV cannot represent.

use crate::support::{Server, noise};
use larder_core::{ErrorKind, Name, NodeContent, NodeId, NodeKind, Role};
use larder_dav::{DavService, DavSettings};
use larder_store::catalog::NewNode;
use larder_store::{Durability, Op};
use larder_testkit::faulty::{Faults, StoreCall};

fn create_node(server: &Server, parent: NodeId, name: &str, kind: NodeKind, content: NodeContent) {
    let id = server.drive.catalog().new_id().expect("an id is reserved");
    let node = Box::new(NewNode {
        id,
        kind,
        mode: 0o777,
        uid: 0,
        gid: 0,
        content,
        mtime: None,
        draft: false,
    });
    let op = Op::Create {
        parent,
        name: Name::new(name).expect("the name is valid"),
        node,
    };
    server
        .drive
        .commit(&server.actor(), Vec::new(), vec![op], Durability::Process)
        .expect("the change is committed");
}

fn link(server: &Server, parent: &str, name: &str, target: &str) {
    let parent = server.node(parent).id;
    create_node(
        server,
        parent,
        name,
        NodeKind::Symlink,
        NodeContent::Target(target.as_bytes().to_vec()),
    );
}

fn server() -> Server {
    let server = Server::start();
    server.status("MKCOL", "/dav/home/d", &[]);
    server.put("/dav/home/d/f", "content");
    server.put("/dav/home/top", "top");
    link(&server, "", "to-file", "d/f");
    link(&server, "", "to-folder", "/d/");
    link(&server, "d", "up", "../../../top");
    link(&server, "", "nowhere", "no/such");
    link(&server, "", "free", "d/unmade");
    link(&server, "", "circle", "circle");
    create_node(
        &server,
        NodeId::ROOT,
        "pipe",
        NodeKind::Fifo,
        NodeContent::None,
    );
    create_node(
        &server,
        NodeId::ROOT,
        "disk",
        NodeKind::BlockDevice,
        NodeContent::Device(1),
    );
    server
}

#[test]
fn links_are_followed_inside_the_project() {
    let server = server();
    assert_eq!(server.get("/dav/home/to-file").text(), "content");
    assert_eq!(server.get("/dav/home/to-folder/f").text(), "content");
    assert_eq!(
        server.get("/dav/home/d/up").text(),
        "top",
        "`..` stops at the root"
    );
    for hidden in ["nowhere", "circle", "circle/x", "pipe", "disk", "pipe/x"] {
        assert_eq!(
            server.get(&format!("/dav/home/{hidden}")).status,
            404,
            "{hidden}"
        );
        assert_eq!(
            server
                .propfind(&format!("/dav/home/{hidden}"), "0", "")
                .status,
            404,
            "{hidden}"
        );
    }
}

#[test]
fn listings_show_the_targets_of_links() {
    let server = server();
    let listed = server.propfind("/dav/home/", "1", "").text();
    assert!(
        listed.contains("<D:href>/dav/home/to-file</D:href>"),
        "{listed}"
    );
    assert!(
        listed.contains("<D:href>/dav/home/to-folder/</D:href>"),
        "{listed}"
    );
    for hidden in ["nowhere", "circle", "pipe", "disk", "free"] {
        assert!(!listed.contains(hidden), "{hidden} in {listed}");
    }
    let deep = server.propfind("/dav/home/", "infinity", "").text();
    assert!(
        !deep.contains("to-folder/f"),
        "folder links are not followed: {deep}"
    );
}

#[test]
fn nextcloud_clients_do_not_see_links_to_folders() {
    let server = server();
    let service = DavService::new(server.drive.clone(), DavSettings::home(0, 0, noise));
    let service = service.for_nextcloud("/files/ann".to_owned(), "");
    let clients = Server::with_service(service, server.drive.clone(), Role::Owner);
    let listed = clients.propfind("/files/ann/home/", "1", "").text();
    assert!(
        listed.contains("/home/to-file<") && !listed.contains("to-folder"),
        "{listed}"
    );
}

#[test]
fn writes_follow_links_but_deletes_and_moves_do_not() {
    let server = server();
    assert_eq!(server.put("/dav/home/to-file", "new").status, 204);
    assert_eq!(server.get("/dav/home/d/f").text(), "new");
    assert_eq!(server.put("/dav/home/free", "made").status, 201);
    assert_eq!(server.get("/dav/home/d/unmade").text(), "made");
    assert_eq!(server.put("/dav/home/nowhere", "x").status, 409);
    assert_eq!(server.put("/dav/home/pipe", "x").status, 403);
    assert_eq!(
        server.status(
            "COPY",
            "/dav/home/to-file",
            &[("Destination", "/dav/home/copy")]
        ),
        201
    );
    assert_eq!(server.get("/dav/home/copy").text(), "new");
    assert_eq!(
        server.status(
            "MOVE",
            "/dav/home/to-folder",
            &[("Destination", "/dav/home/moved")]
        ),
        201
    );
    assert_eq!(server.get("/dav/home/moved/f").text(), "new");
    assert_eq!(server.status("DELETE", "/dav/home/moved", &[]), 204);
    assert_eq!(server.get("/dav/home/d/f").text(), "new");
    assert_eq!(server.status("DELETE", "/dav/home/circle", &[]), 204);
}

#[test]
fn moving_a_file_onto_its_hard_link_keeps_only_that_name() {
    let server = server();
    let file = server.node("d/f").id;
    let link = Op::Link {
        node: file,
        parent: NodeId::ROOT,
        name: Name::new("other").expect("the name is valid"),
    };
    server
        .drive
        .commit(&server.actor(), Vec::new(), vec![link], Durability::Process)
        .expect("the change is committed");
    let move_with = |overwrite| {
        let headers = [("Destination", "/dav/home/other"), ("Overwrite", overwrite)];
        server.status("MOVE", "/dav/home/d/f", &headers)
    };
    assert_eq!(move_with("F"), 412);
    assert_eq!(server.get("/dav/home/d/f").text(), "content");
    let token = server.lock("/dav/home/other", &[]);
    assert_eq!(move_with("T"), 423);
    let header = format!("<{token}>");
    assert_eq!(
        server.status("UNLOCK", "/dav/home/other", &[("Lock-Token", &header)]),
        204
    );
    assert_eq!(move_with("T"), 204);
    assert_eq!(
        server.get("/dav/home/d/f").status,
        404,
        "the source is gone"
    );
    assert_eq!(server.get("/dav/home/other").text(), "content");
    let moved = server.node("other");
    assert_eq!((moved.id, moved.nlink), (file, 1));
    assert_eq!(
        server
            .drive
            .path_of(file)
            .expect("the node has a path")
            .to_string(),
        "/other"
    );
}

#[test]
fn a_copy_over_a_hard_link_replaces_only_that_name() {
    let server = server();
    let name = Name::new("other").expect("the name is valid");
    let link = Op::Link {
        node: server.node("d/f").id,
        parent: NodeId::ROOT,
        name,
    };
    let linked = server
        .drive
        .commit(&server.actor(), Vec::new(), vec![link], Durability::Process);
    linked.expect("the change is committed");
    let texts = || ["/dav/home/d/f", "/dav/home/other"].map(|path| server.get(path).text());
    assert_eq!(server.put("/dav/home/other", "both").status, 204);
    assert_eq!(texts(), ["both", "both"]);
    server.put("/dav/home/new", "one");
    assert_eq!(
        server.status(
            "COPY",
            "/dav/home/new",
            &[("Destination", "/dav/home/other")]
        ),
        204
    );
    assert_eq!(texts(), ["both", "one"]);
}

#[test]
fn locked_response_uses_the_requested_hard_link() {
    let server = server();
    let name = Name::new("other").expect("the name is valid");
    let link = Op::Link {
        node: server.node("d/f").id,
        parent: NodeId::ROOT,
        name,
    };
    let linked = server
        .drive
        .commit(&server.actor(), Vec::new(), vec![link], Durability::Process);
    linked.expect("the change is committed");
    server.lock("/dav/home/d/f", &[]);
    for path in ["/dav/home/d/f", "/dav/home/other"] {
        let rejected = server.put(path, "x");
        assert_eq!(
            (rejected.status, rejected.element("D:href").as_deref()),
            (423, Some(path))
        );
    }
}

#[test]
fn long_links_are_followed_up_to_the_longest_path() {
    let server = server();
    let up = |times: usize| format!("{}top", "../".repeat(times));
    link(&server, "", "long", &up(1360));
    assert_eq!(server.get("/dav/home/long").text(), "top");
    for (name, next) in [("a", "b"), ("b", "top")] {
        link(&server, "", name, &format!("{}{next}", "../".repeat(1360)));
    }
    let read = server.get("/dav/home/a");
    let listed = server.propfind("/dav/home/", "1", "").text();
    assert_eq!(read.status, 404);
    assert!(
        read.text().contains("2048 path components"),
        "{}",
        read.text()
    );
    assert!(
        listed.contains("/dav/home/long<") && !listed.contains("/dav/home/a<"),
        "{listed}"
    );
}

#[test]
fn all_paths_of_a_request_share_one_lookup_budget() {
    let server = server();
    link(&server, "", "long", &format!("{}top", "../".repeat(1360)));
    // Each list in the If header is tagged with a different URL for the same symlink.
    let lists = |count: usize| {
        (0..count)
            .map(|n| format!("</dav/home/long?{n}> (<a>) "))
            .collect::<String>()
    };
    let put = |count: usize| {
        let condition = lists(count);
        server.send("PUT", "/dav/home/top", &[("If", condition.trim())], "")
    };
    assert_eq!(put(10).status, 412, "no condition is true");
    let rejected = put(13);
    assert_eq!(rejected.status, 400);
    assert!(
        rejected.text().contains("use fewer conditions in If"),
        "{}",
        rejected.text()
    );
}

/// A sync client deletes its copy of a file that a complete listing leaves out.
#[test]
fn a_transient_error_does_not_hide_a_link() {
    let faults = Faults::default();
    let server = Server::with_faults(&faults);
    server.put("/dav/home/file", "content");
    link(&server, "", "to-file", "file");

    for successful_reads in 0..30 {
        faults.fail(StoreCall::Read, successful_reads, 1, ErrorKind::Unavailable);
        let listing = server.send("PROPFIND", "/dav/home/", &[("Depth", "1")], "");
        faults.clear();
        assert!(
            listing.status == 503 || listing.text().contains("/to-file"),
            "after {successful_reads} reads: {}",
            listing.text()
        );
    }
}
