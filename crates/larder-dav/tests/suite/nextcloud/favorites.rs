//! Tests setting and listing favorites the way the iOS and Android clients do.

use super::{FILES, Server, World};
use larder_core::{Name, NodeId};
use larder_store::catalog::Unlink;
use larder_store::{Durability, Op};
use larder_testkit::faulty::Faults;

const REPORT_BODY: &str = "<oc:filter-files xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'><d:prop><oc:fileid/>\
    <oc:favorite/></d:prop><oc:filter-rules><oc:favorite>1</oc:favorite></oc:filter-rules></oc:filter-files>";

/// Sends a PROPPATCH with the instruction `change`, such as `<d:set>…</d:set>`.
fn change(world: &World, path: &str, change: &str) {
    let body = "<d:propertyupdate xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'>";
    let response = world.send(
        "PROPPATCH",
        path,
        &[],
        &format!("{body}{change}</d:propertyupdate>"),
    );
    assert!(
        response.status == 207 && response.text().contains("200 OK"),
        "{path}: {}",
        response.text()
    );
}

fn mark_as_favorite(world: &World, path: &str) {
    change(
        world,
        path,
        "<d:set><d:prop><oc:favorite>1</oc:favorite></d:prop></d:set>",
    );
}

/// Returns the paths of the favorites under a folder.
fn favorites(world: &World, path: &str) -> Vec<String> {
    let reply = world.send("REPORT", path, &[], REPORT_BODY);
    let text = reply.text();
    let responses: Vec<&str> = text.split("<d:href>").skip(1).collect();
    assert_eq!(
        (reply.status, text.matches("<oc:favorite>1<").count()),
        (207, responses.len()),
        "{text}"
    );
    let paths = responses
        .iter()
        .filter_map(|response| response.split('<').next()?.strip_prefix(FILES));
    paths.map(str::to_owned).collect()
}

#[test]
fn favorites_are_per_user_and_do_not_change_etags() {
    let world = World::new();
    world.send("MKCOL", "/home/a%20b", &[], "");
    for file in ["/home/a%20b/f", "/home/g", "/home/other"] {
        world.send("PUT", file, &[], "text");
    }
    let tags = || ["/", "/home/", "/home/a%20b", "/home/g"].map(|path| world.tag(path));
    let before = tags();
    assert_eq!(favorites(&world, "/"), Vec::<String>::new());
    for path in ["/home/a%20b", "/home/a%20b/f", "/home/g"] {
        mark_as_favorite(&world, path);
    }
    assert_eq!(tags(), before, "clients would look for changes");
    assert_eq!(
        favorites(&world, "/"),
        ["/home/a%20b/", "/home/a%20b/f", "/home/g"]
    );
    assert_eq!(
        favorites(&world, "/home/a%20b"),
        ["/home/a%20b/", "/home/a%20b/f"]
    );

    assert_eq!(
        world
            .server
            .drive
            .favorites()
            .list("ben")
            .expect("the favorites are readable"),
        []
    );

    let to = format!("{FILES}/home/renamed");
    world.send("MOVE", "/home/a%20b/f", &[("Destination", &to)], "");
    world.send("DELETE", "/home/a%20b", &[], "");
    assert_eq!(favorites(&world, "/"), ["/home/renamed", "/home/g"]);
    change(
        &world,
        "/home/g",
        "<d:remove><d:prop><oc:favorite/></d:prop></d:remove>",
    );
    change(
        &world,
        "/home/renamed",
        "<d:set><d:prop><oc:favorite>0</oc:favorite></d:prop></d:set>",
    );
    assert_eq!(favorites(&world, "/"), Vec::<String>::new());
}

#[test]
fn favorites_are_found_by_any_spelling_of_their_folder() {
    let world = World::new();
    world.send("MKCOL", "/home/%C3%BC", &[], "");
    world.send("PUT", "/home/%C3%BC/f", &[], "text");
    mark_as_favorite(&world, "/home/%C3%BC/f");
    // `ü` in the decomposed form that macOS uses.
    assert_eq!(favorites(&world, "/home/u%CC%88"), ["/home/%C3%BC/f"]);
    assert_eq!(
        world.send("REPORT", "/home/none", &[], REPORT_BODY).status,
        404
    );
}

#[test]
fn last_favorite_change_in_a_request_wins() {
    let world = World::new();
    world.send("PUT", "/home/f", &[], "text");
    mark_as_favorite(&world, "/home/f");
    let set =
        |flag: u8| format!("<d:set><d:prop><oc:favorite>{flag}</oc:favorite></d:prop></d:set>");
    change(&world, "/home/f", &[set(0), set(1)].concat());
    assert_eq!(favorites(&world, "/"), ["/home/f"]);
    change(&world, "/home/f", &[set(1), set(0)].concat());
    assert_eq!(favorites(&world, "/"), Vec::<String>::new());
}

#[test]
fn allow_header_includes_report() {
    let world = World::new();
    for (method, path, status) in [
        ("OPTIONS", "/", 200),
        ("OPTIONS", "/home/", 200),
        ("POST", "/home/", 405),
    ] {
        let response = world.send(method, path, &[], "");
        let allowed = response.header("allow").unwrap_or_default();
        assert!(
            response.status == status && allowed.ends_with(", REPORT"),
            "{method} {path}: {allowed}"
        );
    }
}

#[test]
fn other_reports_are_rejected() {
    let world = World::new();
    let tags = REPORT_BODY.replace(
        "<oc:favorite>1</oc:favorite>",
        "<oc:systemtag>1</oc:systemtag>",
    );
    let none = REPORT_BODY.replace("<oc:favorite>1</oc:favorite>", "");
    for body in [
        "<d:sync-collection xmlns:d='DAV:'/>",
        tags.as_str(),
        none.as_str(),
    ] {
        assert_eq!(world.send("REPORT", "/", &[], body).status, 403, "{body}");
    }
    assert_eq!(world.send("REPORT", "/", &[], "no XML").status, 400);
}

#[test]
fn favorites_in_other_folders_cost_little() {
    const DEPTH: u64 = 100;
    let faults = Faults::default();
    let world = World::with_drive(Server::with_faults(&faults).drive);
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    let make = |parent: NodeId, number: u64| {
        let name = Name::new(number.to_string()).expect("the name is valid");
        drive
            .make_folder(&actor, parent, name, 0o755)
            .expect("the folder is created")
            .id
    };
    let mut deep = NodeId::ROOT;
    for number in 0..DEPTH {
        deep = make(deep, number);
    }
    for number in 0..DEPTH {
        let ops = drive
            .favorites()
            .set_ops("ann", make(deep, number), true)
            .expect("there is room");
        drive
            .commit(&actor, Vec::new(), ops, Durability::Process)
            .expect("the favorite is stored");
    }
    world.send("MKCOL", "/home/other", &[], "");
    mark_as_favorite(&world, "/home/other");
    let before = faults.items_read();
    assert_eq!(favorites(&world, "/home/other"), ["/home/other/"]);
    let items = faults.items_read() - before;
    assert!(
        items < 10 * DEPTH,
        "{items} items for {DEPTH} favorites in another folder"
    );
}

#[test]
fn listing_a_favorite_with_a_removed_hard_link_does_not_scan_the_tree() {
    const FOLDERS: u64 = 1000;
    let faults = Faults::default();
    let world = World::with_drive(Server::with_faults(&faults).drive);
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    let name = |text: String| Name::new(text).expect("the name is valid");
    for number in 0..FOLDERS {
        let created = drive.make_folder(
            &actor,
            NodeId::ROOT,
            name(format!("folder {number}")),
            0o755,
        );
        created.expect("the folder is created");
    }
    world.send("PUT", "/home/film", &[], "text");
    mark_as_favorite(&world, "/home/film");
    let parent = NodeId::ROOT;
    let newest = name("newest".to_owned());
    for op in [
        Op::Link {
            node: world.server.node("film").id,
            parent,
            name: newest.clone(),
        },
        Op::Unlink {
            parent,
            name: newest,
            mode: Unlink::File,
        },
    ] {
        let committed = drive.commit(&actor, Vec::new(), vec![op], Durability::Process);
        committed.expect("the change is committed");
    }
    let before = faults.items_read();
    assert_eq!(favorites(&world, "/"), ["/home/film"]);
    let items = faults.items_read() - before;
    assert!(items < FOLDERS / 4, "{items} items for one favorite");
}
