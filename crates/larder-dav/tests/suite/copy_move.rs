//! Tests that COPY, MOVE and DELETE are atomic and never lose data. Source: RFC 4918 § 9.6, § 9.8,
//! § 9.9.

use crate::support::{Server, noise};
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use larder_core::{AccountCheck, Name, NodeId, Role};
use larder_dav::{DavService, DavSettings, User};
use larder_drive::{OpenFlags, RenameFlags};
use larder_testkit::reduced;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::channel;

fn server_with_tree() -> Server {
    let server = Server::start();
    for folder in ["d", "d/b", "e"] {
        assert_eq!(
            server.status("MKCOL", &format!("/dav/home/{folder}"), &[]),
            201
        );
    }
    server.put("/dav/home/d/b/f", "deep");
    server.put("/dav/home/d/f", "shallow");
    server.put("/dav/home/one", "1");
    server.put("/dav/home/two", "2");
    server
}

fn copy_or_move(
    server: &Server,
    method: &str,
    from: &str,
    to: &str,
    extra_headers: &[(&str, &str)],
) -> u16 {
    let to = format!("http://{}/dav/home/{to}", server.addr);
    let mut headers = vec![("Destination", to.as_str())];
    headers.extend_from_slice(extra_headers);
    server.status(method, &format!("/dav/home/{from}"), &headers)
}

#[test]
fn moving_onto_an_ancestor_or_below_itself_changes_nothing() {
    let server = server_with_tree();
    for method in ["MOVE", "COPY"] {
        for (from, to) in [
            ("d/b", "d"),
            ("d/b/f", "d"),
            ("d", "d/b"),
            ("d", "d/new"),
            ("d", "d/b/new"),
            ("d", "d"),
            ("one", "one"),
            ("d/", ""),
        ] {
            assert_eq!(
                copy_or_move(&server, method, from, to, &[]),
                403,
                "{method} {from} {to}"
            );
        }
    }
    assert_eq!(server.get("/dav/home/d/b/f").text(), "deep");
    assert_eq!(server.get("/dav/home/d/f").text(), "shallow");
}

#[test]
fn copies_and_moves_survive_concurrent_uploads() {
    let server = server_with_tree();
    std::thread::scope(|scope| {
        let puts = scope.spawn(|| {
            (0..reduced(500))
                .for_each(|_| assert!(matches!(server.put("/dav/home/two", "x").status, 200..=299)))
        });
        let mut number = 0;
        while !puts.is_finished() {
            // The request has no precondition, so it must not fail with 412. The destination exists
            // regardless of which request wins the race.
            assert_eq!(copy_or_move(&server, "COPY", "one", "two", &[]), 204);
            number += 1;
            let free = format!("new{number}");
            assert_eq!(
                copy_or_move(&server, "COPY", "two", &free, &[("Overwrite", "F")]),
                201
            );
            assert_eq!(copy_or_move(&server, "MOVE", &free, "two", &[]), 204);
        }
    });
}

/// Deletes the file `one`, calling `during_pause` between the server's lookup and its commit.
/// Returns the status and the result of `during_pause`.
fn delete_with_pause<T>(server: &Server, during_pause: impl FnOnce() -> T) -> (u16, T) {
    let id = server.node("one").id;
    let (reached, is_reached) = channel();
    let (resume, resumed) = channel::<()>();
    let channels = Mutex::new((reached, resumed));
    // Pause the server at the point where it checks whether a mount is using the file.
    server.drive.files_in_use().add_probe(move |node| {
        let channels = channels.lock();
        if node == id && channels.0.send(()).is_ok() {
            let _ = channels.1.recv();
        }
        false
    });
    std::thread::scope(|scope| {
        let deleting = scope.spawn(|| server.status("DELETE", "/dav/home/one", &[]));
        is_reached.recv().expect("the server reaches the pause");
        let done = during_pause();
        drop((resume, is_reached));
        (deleting.join().expect("no panic"), done)
    })
}

#[test]
fn delete_spares_a_file_created_concurrently_by_a_mount() {
    let server = server_with_tree();
    let mount = server.drive.mount();
    let actor = server.actor();
    let at = |text: &str| (NodeId::ROOT, Name::new(text).expect("the name is valid"));
    let (status, ()) = delete_with_pause(&server, || {
        mount
            .rename(&actor, at("two"), at("one"), RenameFlags::Replace)
            .expect("the file is renamed");
    });
    assert_eq!(status, 204, "the request had no precondition");
    assert_eq!(server.get("/dav/home/one").status, 404);

    server.put("/dav/home/one", "old");
    let (status, handle) = delete_with_pause(&server, || {
        let (parent, name) = at("one");
        mount
            .unlink(&actor, parent, &name)
            .expect("the name is removed");
        let flags = OpenFlags {
            write: true,
            ..OpenFlags::default()
        };
        mount
            .create(&actor, (parent, name), 0o644, flags)
            .expect("the file is created")
            .1
    });
    assert_eq!(status, 404, "other frontends do not see the new file yet");
    mount.write(handle, 0, b"new").expect("the file is written");
    mount.release(handle).expect("the file is published");
    assert_eq!(server.get("/dav/home/one").text(), "new");
}

#[test]
fn the_status_shows_whether_something_was_replaced() {
    let server = server_with_tree();
    assert_eq!(
        copy_or_move(&server, "COPY", "one", "two", &[("Overwrite", "F")]),
        412
    );
    assert_eq!(server.get("/dav/home/two").text(), "2");
    assert_eq!(
        copy_or_move(&server, "COPY", "one", "two", &[("Overwrite", "T")]),
        204
    );
    assert_eq!(server.get("/dav/home/two").text(), "1");
    assert_eq!(
        copy_or_move(&server, "COPY", "one", "three", &[("Overwrite", "F")]),
        201
    );
    assert_eq!(
        copy_or_move(&server, "MOVE", "one", "three", &[("Overwrite", "F")]),
        412
    );
    assert_eq!(copy_or_move(&server, "MOVE", "one", "three", &[]), 204);
    assert_eq!(server.get("/dav/home/one").status, 404);
    assert_eq!(copy_or_move(&server, "MOVE", "three", "one", &[]), 201);
    assert_eq!(copy_or_move(&server, "MOVE", "three", "one", &[]), 404);
    assert_eq!(
        copy_or_move(&server, "MOVE", "one", "four", &[("Overwrite", "maybe")]),
        400
    );
}

#[test]
fn copies_and_moves_replace_the_whole_destination() {
    let server = server_with_tree();
    server.put("/dav/home/e/old", "x");
    assert_eq!(copy_or_move(&server, "COPY", "d", "e", &[]), 204);
    assert_eq!(server.get("/dav/home/e/b/f").text(), "deep");
    assert_eq!(server.get("/dav/home/e/old").status, 404);
    assert_eq!(copy_or_move(&server, "MOVE", "d", "one", &[]), 204);
    assert_eq!(server.get("/dav/home/one/b/f").text(), "deep");
    assert_eq!(server.get("/dav/home/d/f").status, 404);
    assert_eq!(copy_or_move(&server, "MOVE", "two", "one", &[]), 204);
    assert_eq!(server.get("/dav/home/one").text(), "2");
}

#[test]
fn depth_zero_copies_the_folder_without_its_content() {
    let server = server_with_tree();
    assert_eq!(
        copy_or_move(&server, "COPY", "d", "alone", &[("Depth", "0")]),
        201
    );
    assert_eq!(server.get("/dav/home/alone/").status, 200);
    assert_eq!(server.get("/dav/home/alone/f").status, 404);
    assert_eq!(
        copy_or_move(&server, "COPY", "d", "x", &[("Depth", "1")]),
        400
    );
    assert_eq!(
        copy_or_move(&server, "MOVE", "d", "x", &[("Depth", "0")]),
        400
    );
    assert_eq!(
        copy_or_move(&server, "MOVE", "d", "x", &[("Depth", "infinity")]),
        201
    );
}

#[test]
fn foreign_and_invalid_destinations_are_rejected() {
    let server = server_with_tree();
    let send = |to: &str| server.status("COPY", "/dav/home/one", &[("Destination", to)]);
    assert_eq!(send("http://other.example/dav/home/x"), 502);
    assert_eq!(send(&format!("http://{}/elsewhere/x", server.addr)), 502);
    assert_eq!(send("http://127.0.0.1:1/dav/home/x"), 502);
    assert_eq!(send("/dav/home/relative"), 201);
    assert_eq!(send("/dav/home/no/such/folder"), 409);
    assert_eq!(send("/dav/home/one/below"), 409);
    assert_eq!(send("/dav/home/../x"), 400);
    assert_eq!(send("not a url"), 400);
    for above in ["/", "/dav/"] {
        assert_eq!(send(above), 403, "{above}");
    }
    assert_eq!(send("/dav/home/"), 403);
    assert_eq!(server.status("COPY", "/dav/home/one", &[]), 400);
    let proxied = [
        ("Destination", "https://drive.example/dav/home/p"),
        ("X-Forwarded-Host", "drive.example"),
    ];
    assert_eq!(server.status("COPY", "/dav/home/one", &proxied), 201);
}

#[test]
fn copies_have_the_same_content_and_properties() {
    let server = server_with_tree();
    let patch = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><x xmlns='urn:x'>v</x></D:prop></D:set>\
                 </D:propertyupdate>";
    assert_eq!(
        server.send("PROPPATCH", "/dav/home/d/f", &[], patch).status,
        207
    );
    assert_eq!(copy_or_move(&server, "COPY", "d", "copy", &[]), 201);
    let find = "<D:propfind xmlns:D='DAV:'><D:prop><x xmlns='urn:x'/></D:prop></D:propfind>";
    assert!(
        server
            .propfind("/dav/home/copy/f", "0", find)
            .text()
            .contains(">v</x>")
    );
    let tag = |path: &str| {
        server
            .get(path)
            .header("etag")
            .expect("there is an ETag")
            .to_owned()
    };
    assert_eq!(tag("/dav/home/d/f"), tag("/dav/home/copy/f"));
    server.put("/dav/home/copy/f", "changed");
    assert_eq!(server.get("/dav/home/d/f").text(), "shallow");
}

#[test]
fn locks_protect_source_and_destination() {
    let server = server_with_tree();
    let token = server.lock("/dav/home/d/f", &[]);
    let if_header = format!("<http://{}/dav/home/d/f> (<{token}>)", server.addr);
    assert_eq!(copy_or_move(&server, "MOVE", "d", "moved", &[]), 423);
    assert_eq!(copy_or_move(&server, "MOVE", "d/f", "moved", &[]), 423);
    assert_eq!(copy_or_move(&server, "COPY", "one", "d/f", &[]), 423);
    assert_eq!(copy_or_move(&server, "COPY", "d/f", "copied", &[]), 201);
    assert_eq!(server.status("DELETE", "/dav/home/d", &[]), 423);
    assert_eq!(
        copy_or_move(&server, "MOVE", "d/f", "moved", &[("If", &if_header)]),
        201
    );
    // A lock does not move with its resource. Source: RFC 4918 § 7.6.
    assert_eq!(server.put("/dav/home/moved", "free").status, 204);
}

#[test]
fn locked_response_names_the_file_in_use_by_a_mount() {
    let server = server_with_tree();
    let _writing = server
        .drive
        .files_in_use()
        .mark_writing(server.node("two").id);
    let to = format!("http://{}/dav/home/two", server.addr);
    for method in ["COPY", "MOVE"] {
        let rejected = server.send(method, "/dav/home/one", &[("Destination", &to)], "");
        let named = rejected.element("D:href");
        assert_eq!(
            (rejected.status, named.as_deref()),
            (423, Some("/dav/home/two")),
            "{method}"
        );
    }
}

#[test]
fn copy_is_not_published_if_the_user_loses_access() {
    let server = server_with_tree();
    let service = DavService::new(server.drive.clone(), DavSettings::home(0, 0, noise));
    // The user is removed after the copy has started.
    let checks = AtomicUsize::new(0);
    let account_check = AccountCheck::new(move || checks.fetch_add(1, Ordering::Relaxed) == 0);
    let request = Request::builder()
        .method("COPY")
        .uri("/dav/home/d")
        .header("Destination", "/dav/home/new");
    let request = request
        .body(Full::<Bytes>::default())
        .expect("the request is valid");
    let user = User {
        name: "ann".to_owned(),
        role: Role::Owner,
        may_star: true,
        device: None,
    };
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let response = runtime.block_on(service.handle_with_check(request, user, account_check));
    assert_eq!(
        (
            response.status().as_u16(),
            server.get("/dav/home/new").status
        ),
        (403, 404)
    );
}
