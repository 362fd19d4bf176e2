//! Tests the behavior that Nextcloud clients rely on: folder ETags, file ids, user locks, favorites
//! and upload response headers.

mod favorites;
mod history;

use crate::support::{Server, TestResponse, noise};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use larder_core::{AccountCheck, ErrorKind, Name, NodeId, Role};
use larder_dav::{DavService, DavSettings, User};
use larder_drive::Drive;
use larder_testkit::faulty::{Faults, StoreCall};
use std::sync::Arc;
use std::sync::mpsc::channel;

/// The URL path of the user's files.
const FILES: &str = "/remote.php/dav/files/ann";
/// The User-Agent headers of the desktop client and of rclone.
const DESKTOP: (&str, &str) = (
    "User-Agent",
    "Mozilla/5.0 (Linux) mirall/3.7.3git (nextcloudcmd)",
);
const RCLONE: (&str, &str) = ("User-Agent", "rclone/v1.75.2");
/// The PROPFIND body that nextcloudcmd 3.7.3 sends for a folder.
const PROPFIND_BODY: &str = "<?xml version=\"1.0\" ?>\n\
    <d:propfind xmlns:d=\"DAV:\" xmlns:oc=\"http://owncloud.org/ns\">\n\
    <d:prop>\n<d:resourcetype />\n<d:getlastmodified />\n<d:getcontentlength />\n<d:getetag />\n<oc:size />\n\
    <oc:id />\n<oc:fileid />\n<oc:downloadURL />\n<oc:dDC />\n<oc:permissions />\n<oc:checksums />\n\
    <oc:data-fingerprint />\n<oc:share-types />\n</d:prop>\n</d:propfind>\n";

struct World {
    server: Server,
    service: DavService,
}

impl World {
    fn new() -> Self {
        Self::with_drive(Server::start().drive)
    }

    fn with_drive(drive: Arc<Drive>) -> Self {
        let service = DavService::new(drive.clone(), DavSettings::home(0, 0, noise));
        let service = service.for_nextcloud(FILES.to_owned(), "first");
        Self {
            server: Server::with_service(service.clone(), drive, Role::Owner),
            service,
        }
    }

    fn list(&self, path: &str) -> TestResponse {
        let headers = [("Depth", "1"), ("Content-Type", "text/xml; charset=utf-8")];
        self.server.send(
            "PROPFIND",
            &format!("{FILES}{path}"),
            &headers,
            PROPFIND_BODY,
        )
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> TestResponse {
        self.server
            .send(method, &format!("{FILES}{path}"), headers, body)
    }

    /// Returns the entity tag of a resource.
    fn tag(&self, path: &str) -> String {
        let response = self
            .server
            .propfind(&format!("{FILES}{path}"), "0", PROPFIND_BODY);
        response
            .element("d:getetag")
            .unwrap_or_else(|| panic!("{path}: {}", response.text()))
    }
}

#[test]
fn each_entry_has_what_clients_need_to_sync() {
    let world = World::new();
    world.send("MKCOL", "/home/sub", &[], "");
    world.send("PUT", "/home/a.txt", &[], "12345");
    let list = world.list("/");
    // Clients reject any other spelling of the content type.
    assert_eq!(
        list.header("content-type"),
        Some("application/xml; charset=utf-8")
    );
    assert!(
        list.text()
            .contains("<oc:data-fingerprint>first</oc:data-fingerprint>"),
        "{}",
        list.text()
    );
    for listed in [list, world.list("/home"), world.list("/home/sub")] {
        let text = listed.text();
        for response in text.split("<d:response>").skip(1) {
            assert!(
                response.starts_with(&format!("<d:href>{FILES}/")),
                "{response}"
            );
            let (found, _) = response
                .split_once("HTTP/1.1 200 OK")
                .expect("the 200 propstat comes first");
            for name in [
                "d:getetag",
                "d:getlastmodified",
                "d:getcontentlength",
                "oc:id",
                "oc:permissions",
            ] {
                assert!(found.contains(&format!("<{name}>")), "{name}: {response}");
            }
        }
    }
    let text = world.list("/home").text();
    assert!(
        text.contains("<oc:permissions>RGDNVCK<") && text.contains("<oc:permissions>RGDNVW<"),
        "{text}"
    );
}

#[test]
fn conditional_delete_covers_the_descendants_of_a_folder() {
    let world = World::new();
    for folder in ["/home/a", "/home/a/b"] {
        world.send("MKCOL", folder, &[], "");
    }
    let tag = || world.tag("/home/a").replace("&quot;", "\"");
    let delete = |tag: &str| {
        world
            .send("DELETE", "/home/a", &[("If-Match", tag)], "")
            .status
    };
    let seen = tag();
    world.send("PUT", "/home/a/b/f", &[], "new");
    assert_eq!(delete(&seen), 412);
    assert_eq!(delete(&tag()), 204);
}

#[test]
fn folder_etags_change_with_their_descendants() {
    let world = World::new();
    for folder in ["/home/a", "/home/a/b", "/home/c"] {
        world.send("MKCOL", folder, &[], "");
    }
    let tags = || ["/", "/home/", "/home/a", "/home/a/b", "/home/c"].map(|path| world.tag(path));
    let before = tags();
    assert_eq!(tags(), before);
    world.send("PUT", "/home/a/b/f", &[], "new");
    let after = tags();
    for (index, is_changed) in [true, true, true, true, false].into_iter().enumerate() {
        assert_eq!(
            after[index] != before[index],
            is_changed,
            "{index}: {before:?} {after:?}"
        );
    }
}

#[test]
fn change_during_a_listing_gives_the_folder_a_new_etag() {
    let world = World::new();
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    // Create more entries than the server buffers before the client starts reading.
    for number in 0..1000 {
        let name = Name::new(format!("folder {number}")).expect("the name is valid");
        drive
            .make_folder(&actor, NodeId::ROOT, name, 0o755)
            .expect("the folder is created");
    }
    let before = world.tag("/home");
    let request = Request::builder()
        .method("PROPFIND")
        .uri(format!("{FILES}/home"))
        .header("Depth", "1");
    let request = request
        .body(Full::new(Bytes::from_static(PROPFIND_BODY.as_bytes())))
        .expect("the request is valid");
    let user = User {
        name: "ann".to_owned(),
        role: Role::Owner,
        may_star: true,
        device: None,
    };
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let response = runtime.block_on(world.service.handle(request, user));
    // The listing has already passed this name, so the client will have to list the folder again.
    assert_eq!(world.send("MKCOL", "/home/a", &[], "").status, 201);
    let listed = runtime
        .block_on(response.into_body().collect())
        .expect("the whole body arrives")
        .to_bytes();
    let listed = String::from_utf8_lossy(&listed);
    assert!(listed.contains("/home/folder%20999/<") && !listed.contains("/home/a/<"));
    assert!(listed.contains(&before) && !listed.contains(&world.tag("/home")));
}

#[test]
fn file_etags_change_with_mtime_but_not_on_rename() {
    let world = World::new();
    let stored = world.send("PUT", "/home/f", &[("X-OC-Mtime", "1700000000")], "same");
    assert_eq!(
        (stored.status, stored.header("x-oc-mtime")),
        (201, Some("accepted"))
    );
    let first = world.tag("/home/f");
    assert_eq!(
        (stored.header("etag"), stored.header("oc-etag")),
        (Some(&*first), Some(&*first))
    );
    assert!(
        stored
            .header("oc-fileid")
            .is_some_and(|id| id.ends_with("oclarder")),
        "{}",
        stored.head
    );
    let to = format!("{FILES}/home/g");
    assert_eq!(
        world
            .send("MOVE", "/home/f", &[("Destination", &to)], "")
            .status,
        201
    );
    assert_eq!(
        world.tag("/home/g"),
        first,
        "clients would download the renamed file again"
    );
    let newer = [("X-OC-Mtime", "1700000001"), ("If-Match", &*first)];
    assert_eq!(world.send("PUT", "/home/g", &newer, "same").status, 204);
    assert_ne!(world.tag("/home/g"), first);
    assert_eq!(world.send("PUT", "/home/g", &newer, "other").status, 412);
}

#[test]
fn desktop_clients_see_only_times_that_they_accept() {
    let world = World::new();
    let first = "Thu, 01 Jan 1970 00:00:01 GMT";
    let last = "Sun, 07 Feb 2106 06:28:14 GMT";
    for (sent, agent, shown) in [
        ("-5", DESKTOP, first),
        ("0", DESKTOP, first),
        ("0", RCLONE, "Thu, 01 Jan 1970 00:00:00 GMT"),
        ("1700000000", DESKTOP, "Tue, 14 Nov 2023 22:13:20 GMT"),
        ("4294967295", DESKTOP, last),
    ] {
        world.send("PUT", "/home/f", &[("X-OC-Mtime", sent)], "x");
        let listed = world.send(
            "PROPFIND",
            "/home/f",
            &[("Depth", "0"), agent],
            PROPFIND_BODY,
        );
        assert_eq!(
            listed.element("d:getlastmodified").as_deref(),
            Some(shown),
            "{sent}"
        );
        let read = world.send("GET", "/home/f", &[agent], "");
        assert_eq!(read.header("last-modified"), Some(shown), "{sent}");
    }
}

#[test]
fn desktop_clients_see_only_names_that_they_can_send() {
    let world = World::new();
    for name in ["%FF", "%C3%BC"] {
        assert_eq!(
            world.send("PUT", &format!("/home/{name}"), &[], "x").status,
            201,
            "{name}"
        );
    }
    for (agent, shows_all) in [(DESKTOP, false), (RCLONE, true)] {
        let listed = world
            .send("PROPFIND", "/home", &[("Depth", "1"), agent], PROPFIND_BODY)
            .text();
        assert!(listed.contains("/home/%C3%BC<"), "{listed}");
        assert_eq!(listed.contains("/home/%FF<"), shows_all, "{listed}");
    }
}

/// Publishes the text `Wikipedia` as the file `big`, as the last step of a chunked upload. Returns
/// the status.
fn publish(world: &World, headers: &[(&str, &str)]) -> u16 {
    let request = Request::put(format!("{FILES}/home/big"));
    let request = headers.iter().fold(request, |request, (name, value)| {
        request.header(*name, *value)
    });
    let (head, ()) = request.body(()).expect("the request is valid").into_parts();
    let user = User {
        name: "ann".to_owned(),
        role: Role::Owner,
        may_star: true,
        device: None,
    };
    let content = Box::new(|drive: &Arc<Drive>| {
        let mut upload = drive.upload();
        upload.write(b"Wikipedia")?;
        upload.finalize()
    });
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let response = world
        .service
        .publish(head, user, AccountCheck::default(), content);
    runtime.block_on(response).status().as_u16()
}

#[test]
fn chunked_upload_is_published_like_a_put() {
    let world = World::new();
    let replace = |checksum: &str, tag: &str| {
        let condition = format!("<{FILES}/home/big> ([{tag}])");
        publish(&world, &[("OC-Checksum", checksum), ("If", &condition)])
    };
    world.send("PUT", "/home/big", &[], "old");
    let tag = world.tag("/home/big");
    assert_eq!(replace("SHA1:00", &tag), 400);
    assert_eq!(replace("ADLER32:11e60398", "\"other\""), 412);
    assert_eq!(world.server.get(&format!("{FILES}/home/big")).text(), "old");
    assert_eq!(replace("ADLER32:11e60398", &tag), 204);
    assert_eq!(
        world.server.get(&format!("{FILES}/home/big")).text(),
        "Wikipedia"
    );
}

#[test]
fn retried_publish_does_not_reread_the_file() {
    let faults = Faults::default();
    let world = World::with_drive(Server::with_faults(&faults).drive);
    let right = ("OC-Checksum", "ADLER32:11e60398");
    assert_eq!(publish(&world, &[right]), 201);
    faults.fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Corrupt);
    assert_eq!(publish(&world, &[right]), 204);
    assert_eq!(
        publish(&world, &[("OC-Checksum", "ADLER32:0")]),
        500,
        "a different checksum requires reading the content"
    );
}

#[test]
fn abandoned_publish_does_not_overwrite_a_newer_file() {
    let world = World::new();
    for (newer, expected) in [(None, "in pieces"), (Some("newer"), "newer")] {
        world.send("DELETE", "/home/f", &[], "");
        let (started_sender, started) = channel();
        let (resume, resumed) = channel::<()>();
        let content = Box::new(move |drive: &Arc<Drive>| {
            let mut upload = drive.upload();
            upload.write(b"in pieces")?;
            started_sender.send(()).expect("the test waits for this");
            // Blocks until the test drops the sender.
            let _ = resumed.recv();
            upload.finalize()
        });
        let request = Request::put(format!("{FILES}/home/f"))
            .body(())
            .expect("the request is valid");
        let user = User {
            name: "ann".to_owned(),
            role: Role::Owner,
            may_star: true,
            device: None,
        };
        let service = world.service.clone();
        let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
        let publication = runtime.spawn(async move {
            let head = request.into_parts().0;
            service
                .publish(head, user, AccountCheck::default(), content)
                .await
                .status()
        });
        started.recv().expect("the publication begins");
        // Simulate a client or proxy that disconnects before the response.
        publication.abort();
        runtime
            .block_on(publication)
            .expect_err("the request was dropped");
        if let Some(newer) = newer {
            assert_eq!(world.send("PUT", "/home/f", &[], newer).status, 201);
        }
        drop(resume);
        // Dropping the runtime waits for the publishing thread.
        drop(runtime);
        assert_eq!(
            world.server.get(&format!("{FILES}/home/f")).text(),
            expected
        );
    }
}

#[test]
fn rclone_can_set_times_and_ask_for_checksums() {
    let world = World::new();
    world.send(
        "PUT",
        "/home/f",
        &[("OC-Checksum", "MD5:9c677286866aad38f8e9b660f5411814")],
        "Wikipedia",
    );
    let set = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop>\
               <lastmodified xmlns='DAV:'>1700000000</lastmodified>\
               <checksums xmlns='http://owncloud.org/ns'><checksum>MD5:x</checksum></checksums>\
               </D:prop></D:set></D:propertyupdate>";
    let patched = world.send("PROPPATCH", "/home/f", &[], set);
    assert!(
        patched.status == 207 && !patched.text().contains("HTTP/1.1 4"),
        "{}",
        patched.text()
    );
    assert_eq!(
        world
            .send("PATCH", "/home/f", &[("X-Recalculate-Hash", "sha1")], "")
            .status,
        204
    );
    assert_eq!(
        world
            .send("PATCH", "/home/no", &[("X-Recalculate-Hash", "sha1")], "")
            .status,
        404
    );
    assert!(
        world
            .list("/home")
            .text()
            .contains("MD5:9c677286866aad38f8e9b660f5411814")
    );
}

#[test]
fn user_lock_needs_no_token() {
    let world = World::new();
    world.send("PUT", "/home/f", &[], "first");
    let tag = world.tag("/home/f");
    let [lock, unlock] = ["LOCK", "UNLOCK"].map(|method| {
        let world = &world;
        move |headers: &[(&str, &str)]| {
            let headers = [&[("X-User-Lock", "1")][..], headers].concat();
            let response = world.send(method, "/home/f", &headers, "");
            (
                response.status,
                response.element("nc:lock").unwrap_or_default(),
                response.text(),
            )
        }
    });
    assert_eq!(lock(&[("If-Match", "\"other\"")]).0, 412);
    let (status, is_locked, text) = lock(&[("If-Match", &tag)]);
    assert_eq!((status, &*is_locked), (200, "1"), "{text}");
    for property in [
        "<nc:lock-owner>ann<",
        "<nc:lock-owner-type>0<",
        "<nc:lock-timeout>86400<",
    ] {
        assert!(text.contains(property), "{property}: {text}");
    }
    assert_eq!(lock(&[]).0, 200, "it is extended");
    assert_eq!(world.send("PUT", "/home/f", &[], "second").status, 204);
    let propfind_body =
        "<propfind xmlns='DAV:'><prop><lock xmlns='http://nextcloud.org/ns'/></prop></propfind>";
    let listed = || {
        world
            .server
            .propfind(&format!("{FILES}/home/f"), "0", propfind_body)
            .element("nc:lock")
    };
    assert_eq!(listed().as_deref(), Some("1"));
    assert_eq!(unlock(&[]).0, 200);
    assert_eq!(listed().as_deref(), Some(""));
    assert_eq!((unlock(&[]).0, unlock(&[]).1), (412, String::new()));
    // A regular WebDAV lock can be released only with its token.
    world.server.lock(&format!("{FILES}/home/f"), &[]);
    assert_eq!((lock(&[]).0, unlock(&[]).0), (423, 423));
}

#[test]
fn others_see_a_lock_without_downloading_the_file() {
    let world = World::new();
    for folder in ["/home/a", "/home/b"] {
        world.send("MKCOL", folder, &[], "");
    }
    world.send("PUT", "/home/a/f", &[], "text");
    let permissions = || {
        let response = world
            .server
            .propfind(&format!("{FILES}/home/a/f"), "0", PROPFIND_BODY);
        response
            .element("oc:permissions")
            .expect("there are permissions")
    };
    // A client lists a folder again if its ETag changes, and downloads a file again if its ETag
    // changes.
    let tags = || {
        let ancestors = ["/", "/home/", "/home/a"].map(|path| world.tag(path));
        (
            ancestors,
            ["/home/a/f", "/home/b"].map(|path| world.tag(path)),
        )
    };
    let check = |before: &([String; 3], [String; 2])| {
        let after = tags();
        assert!(
            before.0.iter().zip(&after.0).all(|(old, new)| old != new),
            "{before:?} {after:?}"
        );
        assert_eq!(before.1, after.1);
        after
    };
    let drive = &world.server.drive;
    let other = world.server.actor();
    let file = world.server.node("a/f").id;
    let unlocked_tags = tags();
    assert_eq!(permissions(), "RGDNVW");
    let lock = drive
        .locks()
        .acquire_for_user(&other, file, "", 60)
        .expect("nothing else is locked");
    let locked = check(&unlocked_tags);
    assert_eq!(permissions(), "G");
    drive
        .locks()
        .release(&other, &lock.token)
        .expect("the lock is held");
    check(&locked);
    assert_eq!(permissions(), "RGDNVW");
    // A user's own lock does not reduce that user's permissions.
    world.send("LOCK", "/home/a/f", &[("X-User-Lock", "1")], "");
    assert_eq!(permissions(), "RGDNVW");
}

#[test]
fn desktop_clients_never_see_a_folder_that_accepts_no_files() {
    let world = World::new();
    world.send("MKCOL", "/home/sub", &[], "");
    world.send("PUT", "/home/sub/f", &[], "text");
    let viewer = Server::with_service(
        world.service.clone(),
        world.server.drive.clone(),
        Role::Viewer,
    );

    for (server, path, for_desktop) in [
        (&world.server, "/", "GCK"),
        (&viewer, "/", "GCK"),
        (&viewer, "/home", "GCK"),
        (&viewer, "/home/sub", "GCK"),
        (&viewer, "/home/sub/f", "G"),
    ] {
        for (agent, expected) in [(DESKTOP, for_desktop), (RCLONE, "G")] {
            let url = format!("{FILES}{path}");
            let listed = server.send("PROPFIND", &url, &[agent, ("Depth", "0")], PROPFIND_BODY);
            assert_eq!(
                listed.element("oc:permissions").as_deref(),
                Some(expected),
                "{path} {agent:?}"
            );
        }
    }

    let rejected = viewer.send("PUT", &format!("{FILES}/home/new"), &[DESKTOP], "text");
    assert_eq!(
        rejected.header("oc-errorstring"),
        Some("this user has read-only access")
    );
}

/// Returns one property of a resource. `name` has the prefix `d`, `oc` or `nc`.
fn property(world: &World, path: &str, name: &str) -> Option<String> {
    let body = format!(
        r#"<d:propfind xmlns:d="DAV:" xmlns:oc="http://owncloud.org/ns" xmlns:nc="http://nextcloud.org/ns">
        <d:prop><{name}/></d:prop></d:propfind>"#
    );
    let response = world.server.propfind(&format!("{FILES}{path}"), "0", &body);
    response.element(name)
}

#[test]
fn a_mac_can_save_the_document_that_it_has_locked() {
    let world = World::new();
    let path = "/home/Tax%20return.docx";
    world.send("PUT", path, &[], "one");
    let automatic = [("X-User-Lock", "1"), ("X-User-Lock-Type", "2")];
    let locked = world.send("LOCK", path, &automatic, "");
    let token = locked.element("nc:lock-token").expect("there is a token");

    // Otherwise, File Provider marks the document as read-only.
    let property = |name| property(&world, path, name).expect("the file has the property");
    assert_eq!(property("nc:lock-owner-type"), "2");
    assert_eq!(property("oc:owner-id"), property("nc:lock-owner"));

    let url = format!("https://drive.example{FILES}/home/Tax return.docx");
    let condition = format!("<{url}> (<opaquelocktoken:{token}>)");
    let save = || world.send("PUT", path, &[("If", &condition)], "two").status;
    assert_eq!(save(), 204);
    let stale = format!("<{FILES}{path}> ([\"stale\"]) <{FILES}{path}> (<opaquelocktoken:x>)");
    assert_eq!(world.send("PUT", path, &[("If", &stale)], "").status, 412);

    // The old token is no way around somebody else's lock.
    assert_eq!(world.send("UNLOCK", path, &automatic, "").status, 200);
    let (other, file) = (world.server.actor(), world.server.node("Tax return.docx"));
    let locks = world.server.drive.locks();
    locks
        .acquire_for_user(&other, file.id, "", 60)
        .expect("nothing else is locked");
    assert_eq!(save(), 423);
    assert_eq!(property("nc:lock-owner-type"), "0");
}

#[test]
fn folders_have_the_size_of_everything_below_them() {
    let world = World::new();
    for folder in ["/home/a", "/home/a/b", "/home/c"] {
        world.send("MKCOL", folder, &[], "");
    }
    world.send("PUT", "/home/a/one", &[], "1");
    world.send("PUT", "/home/a/b/two", &[], "22");
    let sizes = || {
        let paths = ["/", "/home", "/home/a", "/home/c"];
        paths.map(|path| property(&world, path, "oc:size").expect("there is a size"))
    };
    assert_eq!(sizes(), ["3", "3", "3", "0"]);

    world.send("PUT", "/home/a/b/two", &[], "4444");
    assert_eq!(sizes(), ["5", "5", "5", "0"]);
    let destination = format!("{FILES}/home/c/b");
    world.send("MOVE", "/home/a/b", &[("Destination", &destination)], "");
    assert_eq!(sizes(), ["5", "5", "1", "4"]);
    world.send("DELETE", "/home/c/b", &[], "");
    assert_eq!(sizes(), ["1", "1", "1", "0"]);
}
