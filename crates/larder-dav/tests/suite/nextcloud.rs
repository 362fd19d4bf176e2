//! What clients of Nextcloud rely on: entity tags of folders, ids, locks for a user, favourites, and the
//! headers of what they have stored.

mod favourites;
mod history;

use crate::support::{Answer, Server, noise};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use larder_core::{ErrorKind, Name, NodeId, Role};
use larder_dav::{DavService, DavSettings, User};
use larder_drive::Drive;
use larder_gate::AccountCheck;
use larder_store::faulty::{Faults, StoreCall};
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Where the client finds the files.
const FILES: &str = "/remote.php/dav/files/ann";
/// The headers with which a desktop client and rclone name themselves.
const DESKTOP: (&str, &str) = ("User-Agent", "Mozilla/5.0 (Linux) mirall/3.7.3git (nextcloudcmd)");
const RCLONE: (&str, &str) = ("User-Agent", "rclone/v1.75.2");
/// The request of nextcloudcmd 3.7.3 for a folder.
const ASKED: &str = "<?xml version=\"1.0\" ?>\n\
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
        Self::over(Server::start().drive)
    }

    fn over(drive: Arc<Drive>) -> Self {
        let service = DavService::new(drive.clone(), DavSettings::home(0, 0, noise));
        let service = service.for_nextcloud(FILES.to_owned(), "first");
        Self { server: Server::answering(service.clone(), drive, Role::Owner), service }
    }

    fn list(&self, path: &str) -> Answer {
        let headers = [("Depth", "1"), ("Content-Type", "text/xml; charset=utf-8")];
        self.server.send("PROPFIND", &format!("{FILES}{path}"), &headers, ASKED)
    }

    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        self.server.send(method, &format!("{FILES}{path}"), headers, body)
    }

    /// Returns the entity tag of a resource.
    fn tag(&self, path: &str) -> String {
        let answer = self.server.propfind(&format!("{FILES}{path}"), "0", ASKED);
        answer.element("d:getetag").unwrap_or_else(|| panic!("{path}: {}", answer.text()))
    }
}

#[test]
fn each_entry_has_what_clients_need_to_synchronise() {
    let world = World::new();
    world.send("MKCOL", "/home/sub", &[], "");
    world.send("PUT", "/home/a.txt", &[], "12345");
    let list = world.list("/");
    // Clients refuse other spellings.
    assert_eq!(list.header("content-type"), Some("application/xml; charset=utf-8"));
    assert!(list.text().contains("<oc:data-fingerprint>first</oc:data-fingerprint>"), "{}", list.text());
    for listed in [list, world.list("/home"), world.list("/home/sub")] {
        let text = listed.text();
        for response in text.split("<d:response>").skip(1) {
            assert!(response.starts_with(&format!("<d:href>{FILES}/")), "{response}");
            let (found, _) = response.split_once("HTTP/1.1 200 OK").expect("the found ones come first");
            for name in ["d:getetag", "d:getlastmodified", "d:getcontentlength", "oc:id", "oc:permissions"] {
                assert!(found.contains(&format!("<{name}>")), "{name}: {response}");
            }
        }
    }
    let text = world.list("/home").text();
    assert!(text.contains("<oc:permissions>RGDNVCK<") && text.contains("<oc:permissions>RGDNVW<"), "{text}");
}

#[test]
fn tags_of_folders_change_with_what_is_below() {
    let world = World::new();
    for folder in ["/home/a", "/home/a/b", "/home/c"] {
        world.send("MKCOL", folder, &[], "");
    }
    let tags = || ["/", "/home/", "/home/a", "/home/a/b", "/home/c"].map(|path| world.tag(path));
    let before = tags();
    assert_eq!(tags(), before);
    world.send("PUT", "/home/a/b/f", &[], "new");
    let after = tags();
    for (place, is_changed) in [true, true, true, true, false].into_iter().enumerate() {
        assert_eq!(after[place] != before[place], is_changed, "{place}: {before:?} {after:?}");
    }
}

#[test]
fn a_change_during_a_listing_gives_the_folder_a_new_tag() {
    let world = World::new();
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    // More than the server writes before the client begins to read.
    for number in 0..1000 {
        let name = Name::new(format!("folder {number}")).expect("the name is valid");
        drive.make_folder(&actor, NodeId::ROOT, name, 0o755).expect("the folder is created");
    }
    let before = world.tag("/home");
    let request = Request::builder().method("PROPFIND").uri(format!("{FILES}/home")).header("Depth", "1");
    let request =
        request.body(Full::new(Bytes::from_static(ASKED.as_bytes()))).expect("the request is valid");
    let user = User { name: "ann".to_owned(), role: Role::Owner, device: None };
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let response = runtime.block_on(world.service.handle(request, user));
    // The listing is past this name, so the client has to list the folder again.
    assert_eq!(world.send("MKCOL", "/home/a", &[], "").status, 201);
    let listed = runtime.block_on(response.into_body().collect()).expect("the whole body arrives").to_bytes();
    let listed = String::from_utf8_lossy(&listed);
    assert!(listed.contains("/home/folder%20999/<") && !listed.contains("/home/a/<"));
    assert!(listed.contains(&before) && !listed.contains(&world.tag("/home")));
}

#[test]
fn tags_of_files_change_with_the_time_but_not_with_the_name() {
    let world = World::new();
    let stored = world.send("PUT", "/home/f", &[("X-OC-Mtime", "1700000000")], "same");
    assert_eq!((stored.status, stored.header("x-oc-mtime")), (201, Some("accepted")));
    let first = world.tag("/home/f");
    assert_eq!((stored.header("etag"), stored.header("oc-etag")), (Some(&*first), Some(&*first)));
    assert!(stored.header("oc-fileid").is_some_and(|id| id.ends_with("oclarder")), "{}", stored.head);
    let to = format!("{FILES}/home/g");
    assert_eq!(world.send("MOVE", "/home/f", &[("Destination", &to)], "").status, 201);
    assert_eq!(world.tag("/home/g"), first, "clients would download the renamed file again");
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
        let listed = world.send("PROPFIND", "/home/f", &[("Depth", "0"), agent], ASKED);
        assert_eq!(listed.element("d:getlastmodified").as_deref(), Some(shown), "{sent}");
        let read = world.send("GET", "/home/f", &[agent], "");
        assert_eq!(read.header("last-modified"), Some(shown), "{sent}");
    }
}

#[test]
fn desktop_clients_see_only_names_that_they_can_send() {
    let world = World::new();
    for name in ["%FF", "%C3%BC"] {
        assert_eq!(world.send("PUT", &format!("/home/{name}"), &[], "x").status, 201, "{name}");
    }
    for (agent, shows_all) in [(DESKTOP, false), (RCLONE, true)] {
        let listed = world.send("PROPFIND", "/home", &[("Depth", "1"), agent], ASKED).text();
        assert!(listed.contains("/home/%C3%BC<"), "{listed}");
        assert_eq!(listed.contains("/home/%FF<"), shows_all, "{listed}");
    }
}

/// Publishes the text `Wikipedia` as the file `big` after it has arrived in pieces. Returns the status.
fn publish(world: &World, headers: &[(&str, &str)]) -> u16 {
    let request = Request::put(format!("{FILES}/home/big"));
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let (head, ()) = request.body(()).expect("the request is valid").into_parts();
    let user = User { name: "ann".to_owned(), role: Role::Owner, device: None };
    let content = Box::new(|drive: &Arc<Drive>| {
        let mut upload = drive.upload();
        upload.write(b"Wikipedia")?;
        upload.seal()
    });
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    let answer = world.service.publish(head, user, AccountCheck::default(), content);
    runtime.block_on(answer).status().as_u16()
}

#[test]
fn a_file_in_pieces_is_published_like_a_put() {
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
    assert_eq!(world.server.get(&format!("{FILES}/home/big")).text(), "Wikipedia");
}

#[test]
fn a_repeated_publication_does_not_read_the_file_again() {
    let faults = Faults::default();
    let world = World::over(Server::failing(&faults).drive);
    let right = ("OC-Checksum", "ADLER32:11e60398");
    assert_eq!(publish(&world, &[right]), 201);
    faults.fail(StoreCall::Get, 0, u64::MAX, ErrorKind::Corrupt);
    assert_eq!(publish(&world, &[right]), 204);
    assert_eq!(publish(&world, &[("OC-Checksum", "ADLER32:0")]), 500, "another checksum needs the content");
}

#[test]
fn a_file_whose_client_has_left_replaces_no_newer_one() {
    let world = World::new();
    for (newer, expected) in [(None, "in pieces"), (Some("newer"), "newer")] {
        world.send("DELETE", "/home/f", &[], "");
        let (begun, begins) = channel();
        let (go_on, may_go_on) = channel::<()>();
        let content = Box::new(move |drive: &Arc<Drive>| {
            let mut upload = drive.upload();
            upload.write(b"in pieces")?;
            begun.send(()).expect("the test waits for this");
            // Fails once the test goes on.
            let _ = may_go_on.recv();
            upload.seal()
        });
        let request = Request::put(format!("{FILES}/home/f")).body(()).expect("the request is valid");
        let user = User { name: "ann".to_owned(), role: Role::Owner, device: None };
        let service = world.service.clone();
        let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
        let publication = runtime.spawn(async move {
            let head = request.into_parts().0;
            service.publish(head, user, AccountCheck::default(), content).await.status()
        });
        begins.recv().expect("the publication begins");
        // The client, or a proxy, does not wait for the end.
        publication.abort();
        runtime.block_on(publication).expect_err("the request was dropped");
        if let Some(newer) = newer {
            assert_eq!(world.send("PUT", "/home/f", &[], newer).status, 201);
        }
        drop(go_on);
        // Waits for the thread that publishes.
        drop(runtime);
        assert_eq!(world.server.get(&format!("{FILES}/home/f")).text(), expected);
    }
}

#[test]
fn rclone_can_set_times_and_ask_for_checksums() {
    let world = World::new();
    world.send("PUT", "/home/f", &[("OC-Checksum", "MD5:9c677286866aad38f8e9b660f5411814")], "Wikipedia");
    let set = "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop>\
               <lastmodified xmlns='DAV:'>1700000000</lastmodified>\
               <checksums xmlns='http://owncloud.org/ns'><checksum>MD5:x</checksum></checksums>\
               </D:prop></D:set></D:propertyupdate>";
    let patched = world.send("PROPPATCH", "/home/f", &[], set);
    assert!(patched.status == 207 && !patched.text().contains("HTTP/1.1 4"), "{}", patched.text());
    assert_eq!(world.send("PATCH", "/home/f", &[("X-Recalculate-Hash", "sha1")], "").status, 204);
    assert_eq!(world.send("PATCH", "/home/no", &[("X-Recalculate-Hash", "sha1")], "").status, 404);
    assert!(world.list("/home").text().contains("MD5:9c677286866aad38f8e9b660f5411814"));
}

#[test]
fn a_lock_for_a_user_needs_no_token() {
    let world = World::new();
    world.send("PUT", "/home/f", &[], "first");
    let tag = world.tag("/home/f");
    let [lock, unlock] = ["LOCK", "UNLOCK"].map(|method| {
        let world = &world;
        move |headers: &[(&str, &str)]| {
            let headers = [&[("X-User-Lock", "1")][..], headers].concat();
            let answer = world.send(method, "/home/f", &headers, "");
            (answer.status, answer.element("nc:lock").unwrap_or_default(), answer.text())
        }
    });
    assert_eq!(lock(&[("If-Match", "\"other\"")]).0, 412);
    let (status, is_locked, text) = lock(&[("If-Match", &tag)]);
    assert_eq!((status, &*is_locked), (200, "1"), "{text}");
    for property in ["<nc:lock-owner>ann<", "<nc:lock-owner-type>0<", "<nc:lock-timeout>86400<"] {
        assert!(text.contains(property), "{property}: {text}");
    }
    assert_eq!(lock(&[]).0, 200, "it is extended");
    assert_eq!(world.send("PUT", "/home/f", &[], "second").status, 204);
    let asked = "<propfind xmlns='DAV:'><prop><lock xmlns='http://nextcloud.org/ns'/></prop></propfind>";
    let listed = || world.server.propfind(&format!("{FILES}/home/f"), "0", asked).element("nc:lock");
    assert_eq!(listed().as_deref(), Some("1"));
    assert_eq!(unlock(&[]).0, 200);
    assert_eq!(listed().as_deref(), Some(""));
    assert_eq!((unlock(&[]).0, unlock(&[]).1), (412, String::new()));
    // A lock of another kind ends only with its token.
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
        let answer = world.server.propfind(&format!("{FILES}/home/a/f"), "0", ASKED);
        answer.element("oc:permissions").expect("there are permissions")
    };
    // A client lists a folder again if its tag is new, and downloads a file again if the file's tag is.
    let tags = || {
        let above = ["/", "/home/", "/home/a"].map(|path| world.tag(path));
        (above, ["/home/a/f", "/home/b"].map(|path| world.tag(path)))
    };
    let check = |before: &([String; 3], [String; 2])| {
        let after = tags();
        assert!(before.0.iter().zip(&after.0).all(|(old, new)| old != new), "{before:?} {after:?}");
        assert_eq!(before.1, after.1);
        after
    };
    let drive = &world.server.drive;
    let other = world.server.actor();
    let file = world.server.node("a/f").id;
    let free = tags();
    assert_eq!(permissions(), "RGDNVW");
    let lock = drive.locks().acquire_for_user(&other, file, 60).expect("nothing else is locked");
    let locked = check(&free);
    assert_eq!(permissions(), "G");
    drive.locks().release(&other, &lock.token).expect("the lock is held");
    check(&locked);
    assert_eq!(permissions(), "RGDNVW");
    // The own lock takes nothing away.
    world.send("LOCK", "/home/a/f", &[("X-User-Lock", "1")], "");
    assert_eq!(permissions(), "RGDNVW");
}
