//! Tests the trash and file versions within one project.

use super::World;
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use larder_core::{Name, NodeId, Role};
use larder_dav::{HistoryTarget, User};
use larder_drive::WriteTarget;
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};

const TRASH: &str = "/remote.php/dav/trashbin/ann/trash";
const VERSIONS: &str = "/remote.php/dav/versions/ann/versions";
/// The properties that Android clients request for deleted files.
const PROPFIND_BODY: &str = "<propfind xmlns='DAV:' xmlns:oc='http://owncloud.org/ns' \
    xmlns:nc='http://nextcloud.org/ns'><prop><resourcetype/><getcontenttype/><getcontentlength/>\
    <getlastmodified/><getetag/><oc:size/><oc:id/><oc:fileid/><oc:permissions/><nc:trashbin-filename/>\
    <nc:trashbin-original-location/><nc:trashbin-deletion-time/></prop></propfind>";

/// Sends a request for `target` as a user with the given role. Returns the status and the body.
fn history_request(
    world: &World,
    role: Role,
    method: &str,
    target: HistoryTarget,
) -> (u16, String) {
    let url = match target {
        HistoryTarget::Trash => TRASH.to_owned(),
        HistoryTarget::Deleted(id) => format!("{TRASH}/{id}"),
        HistoryTarget::Versions(id) => format!("{VERSIONS}/{id}"),
        HistoryTarget::Version(id, mtime_secs) => format!("{VERSIONS}/{id}/{mtime_secs}"),
        HistoryTarget::Current(id) => format!("/remote.php/dav/previews/{id}"),
    };
    let request = Request::builder()
        .method(method)
        .uri(url)
        .header("Depth", "1");
    let request = request.header("Destination", "/remote.php/dav/trashbin/ann/restore/x");
    let request = request
        .body(Full::new(Bytes::from_static(PROPFIND_BODY.as_bytes())))
        .expect("the request is valid");
    let user = User {
        name: "ann".to_owned(),
        role,
        may_star: true,
        device: None,
    };
    let service = world.service.for_history(target);
    let runtime = tokio::runtime::Runtime::new().expect("the runtime starts");
    runtime.block_on(async {
        let response = service.handle(request, user).await;
        let status = response.status().as_u16();
        let body = response
            .into_body()
            .collect()
            .await
            .expect("the whole body arrives")
            .to_bytes();
        (status, String::from_utf8_lossy(&body).into_owned())
    })
}

/// Returns the id of an existing file or folder.
fn id(world: &World, path: &str) -> u64 {
    world.server.node(path).id.0
}

#[test]
fn trash_listing_spans_several_pages() {
    let world = World::new();
    let drive = &world.server.drive;
    let actor = world.server.actor();
    for folder in ["a", "b"] {
        world.send("MKCOL", &format!("/home/{folder}"), &[], "");
        let parent = NodeId(id(&world, folder));
        for number in 0..300 {
            let name = Name::new(number.to_string()).expect("the name is valid");
            let target = WriteTarget {
                parent,
                name: name.clone(),
                expect: Vec::new(),
                mtime: None,
                mode: 0o644,
            };
            drive
                .upload()
                .finish(&actor, target)
                .expect("the file is stored");
            drive
                .remove(&actor, parent, &name, Unlink::File)
                .expect("the file is deleted");
        }
    }
    let (status, listed) = history_request(&world, Role::Viewer, "PROPFIND", HistoryTarget::Trash);
    assert_eq!((status, listed.matches("<d:response>").count()), (207, 601));
    for target in ["home/a/0", "home/b/299"] {
        let location =
            format!("<nc:trashbin-original-location>{target}</nc:trashbin-original-location>");
        assert!(listed.contains(&location), "{target} is missing");
    }
    assert_eq!(
        history_request(&world, Role::Editor, "DELETE", HistoryTarget::Trash).0,
        403
    );
    assert_eq!(
        history_request(&world, Role::Owner, "DELETE", HistoryTarget::Trash).0,
        204
    );
    let (_, listed) = history_request(&world, Role::Viewer, "PROPFIND", HistoryTarget::Trash);
    assert_eq!(listed.matches("<d:response>").count(), 1, "{listed}");
}

#[test]
fn history_collections_have_no_file_identity() {
    let world = World::new();
    world.send("PUT", "/home/f", &[], "old");
    world.send("PUT", "/home/f", &[], "new");
    let versions = HistoryTarget::Versions(id(&world, "f"));
    world.send("PUT", "/home/deleted", &[], "x");
    world.send("DELETE", "/home/deleted", &[], "");
    for target in [HistoryTarget::Trash, versions] {
        let (_, listed) = history_request(&world, Role::Owner, "PROPFIND", target);
        let responses: Vec<&str> = listed.split("<d:response>").skip(1).collect();
        let [list, item] = responses[..] else {
            panic!("expected the list and one item: {listed}")
        };
        // Otherwise, clients that delete all old entries would start with the collection itself.
        for identity in ["<d:getetag>", "<oc:id>", "<oc:fileid>"] {
            assert!(
                item.contains(identity) && !list.contains(identity),
                "{identity}: {listed}"
            );
        }
    }
}

#[test]
fn deleted_folder_is_restored_with_its_contents() {
    let world = World::new();
    world.send("MKCOL", "/home/folder", &[], "");
    world.send("PUT", "/home/folder/inside.txt", &[], "kept");
    let [folder, inside] =
        ["folder", "folder/inside.txt"].map(|path| HistoryTarget::Deleted(id(&world, path)));
    let owner = |method, target| history_request(&world, Role::Owner, method, target);
    assert_eq!(owner("GET", inside).0, 404, "it is not deleted");
    world.send("DELETE", "/home/folder", &[], "");
    let (_, listed) = owner("PROPFIND", HistoryTarget::Trash);
    assert_eq!(listed.matches("<d:response>").count(), 2, "{listed}");
    let (_, listed) = owner("PROPFIND", folder);
    assert!(
        listed.contains("<nc:trashbin-filename>inside.txt<"),
        "{listed}"
    );
    // Android clients parse this as a number.
    let number = folder.file_id().expect("there is an id");
    assert!(
        listed.contains(&format!("<oc:id>{number}</oc:id>")),
        "{listed}"
    );
    assert_eq!(owner("GET", inside), (200, "kept".to_owned()));
    assert_eq!(
        (owner("MOVE", inside).0, owner("DELETE", inside).0),
        (409, 409)
    );
    assert_eq!(history_request(&world, Role::Viewer, "MOVE", folder).0, 403);
    assert_eq!(history_request(&world, Role::Editor, "MOVE", folder).0, 201);
    assert_eq!(
        world
            .server
            .get(&format!("{}/home/folder/inside.txt", super::FILES))
            .text(),
        "kept"
    );
    assert_eq!(owner("MOVE", folder).0, 404, "it is no longer deleted");
}

#[test]
fn trash_omits_files_that_still_have_a_hard_link() {
    let world = World::new();
    let drive = &world.server.drive;
    let actor = world.server.actor();
    let name = |text: &str| Name::new(text).expect("the name is valid");
    world.send("MKCOL", "/home/folder", &[], "");
    let folder = NodeId(id(&world, "folder"));
    for file in ["gone", "linked", "unlinked"] {
        world.send("PUT", &format!("/home/folder/{file}"), &[], file);
    }
    for file in ["linked", "unlinked"] {
        let node = NodeId(id(&world, &format!("folder/{file}")));
        let link = Op::Link {
            node,
            parent: NodeId::ROOT,
            name: name(file),
        };
        let linked = drive.commit(&actor, Vec::new(), vec![link], Durability::Process);
        linked.expect("the file gets another name");
    }
    drive
        .remove(&actor, folder, &name("unlinked"), Unlink::File)
        .expect("the name is deleted");
    world.send("DELETE", "/home/folder", &[], "");
    let (_, listed) = history_request(
        &world,
        Role::Viewer,
        "PROPFIND",
        HistoryTarget::Deleted(folder.0),
    );
    let names = listed
        .split("<nc:trashbin-filename>")
        .skip(1)
        .filter_map(|rest| rest.split('<').next());
    assert_eq!(names.collect::<Vec<_>>(), ["folder", "gone"]);
}

#[test]
fn restore_never_overwrites_a_file() {
    let world = World::new();
    let file = |path: &str| {
        world
            .server
            .get(&format!("{}/home/{path}", super::FILES))
            .text()
    };
    world.send("PUT", "/home/a.txt", &[], "old");
    let old = HistoryTarget::Deleted(id(&world, "a.txt"));
    world.send("DELETE", "/home/a.txt", &[], "");
    world.send("PUT", "/home/a.txt", &[], "new");
    world.server.clock.advance(1_000_000_000);
    assert_eq!(history_request(&world, Role::Editor, "MOVE", old).0, 201);
    assert_eq!(
        (file("a.txt"), file("a%20(2).txt")),
        ("new".to_owned(), "old".to_owned())
    );
    world.send("DELETE", "/home/a%20(2).txt", &[], "");
    assert_eq!(history_request(&world, Role::Editor, "DELETE", old).0, 403);
    assert_eq!(history_request(&world, Role::Owner, "DELETE", old).0, 204);
    assert_eq!(history_request(&world, Role::Owner, "GET", old).0, 404);
}

#[test]
fn versions_are_identified_by_mtime() {
    let world = World::new();
    for (mtime_secs, text) in [
        ("1700000000", "first"),
        ("1700000100", "second"),
        ("1700000200", "third"),
    ] {
        world.server.clock.advance(1_000_000_000);
        world.send("PUT", "/home/f.txt", &[("X-OC-Mtime", mtime_secs)], text);
    }
    let file = id(&world, "f.txt");
    let (status, listed) = history_request(
        &world,
        Role::Viewer,
        "PROPFIND",
        HistoryTarget::Versions(file),
    );
    assert_eq!(status, 207);
    let hrefs = listed
        .split("<d:href>")
        .skip(2)
        .filter_map(|rest| rest.split('<').next());
    let hrefs: Vec<&str> = hrefs.collect();
    assert_eq!(
        hrefs,
        [1_700_000_100, 1_700_000_000].map(|mtime_secs| format!("{VERSIONS}/{file}/{mtime_secs}"))
    );
    assert!(listed.contains("<d:getcontenttype>text/plain<"), "{listed}");
    let first = HistoryTarget::Version(file, 1_700_000_000);
    assert_eq!(
        history_request(&world, Role::Viewer, "GET", first),
        (200, "first".to_owned())
    );
    assert_eq!(history_request(&world, Role::Viewer, "MOVE", first).0, 403);
    assert_eq!(history_request(&world, Role::Editor, "MOVE", first).0, 201);
    assert_eq!(
        world
            .server
            .get(&format!("{}/home/f.txt", super::FILES))
            .text(),
        "first"
    );
    assert_eq!(
        history_request(
            &world,
            Role::Viewer,
            "GET",
            HistoryTarget::Version(file, 1_700_000_200)
        )
        .1,
        "third"
    );
}
