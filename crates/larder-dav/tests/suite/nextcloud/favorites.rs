//! Marks of favourites, as clients for iOS and Android set and list them.

use super::{FILES, Server, World};
use larder_core::{Name, NodeId};
use larder_store::catalog::Unlink;
use larder_store::faulty::Faults;
use larder_store::{Durability, Op};

const LISTED: &str = "<oc:filter-files xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'><d:prop><oc:fileid/>\
    <oc:favorite/></d:prop><oc:filter-rules><oc:favorite>1</oc:favorite></oc:filter-rules></oc:filter-files>";

/// Sends a change of the property, such as `<d:set>…</d:set>`.
fn change(world: &World, path: &str, change: &str) {
    let body = "<d:propertyupdate xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns'>";
    let answer = world.send("PROPPATCH", path, &[], &format!("{body}{change}</d:propertyupdate>"));
    assert!(answer.status == 207 && answer.text().contains("200 OK"), "{path}: {}", answer.text());
}

fn mark(world: &World, path: &str) {
    change(world, path, "<d:set><d:prop><oc:favorite>1</oc:favorite></d:prop></d:set>");
}

/// Returns the paths of the favourites below a folder.
fn favourites(world: &World, path: &str) -> Vec<String> {
    let answer = world.send("REPORT", path, &[], LISTED);
    let text = answer.text();
    let responses: Vec<&str> = text.split("<d:href>").skip(1).collect();
    assert_eq!((answer.status, text.matches("<oc:favorite>1<").count()), (207, responses.len()), "{text}");
    let paths = responses.iter().filter_map(|response| response.split('<').next()?.strip_prefix(FILES));
    paths.map(str::to_owned).collect()
}

#[test]
fn favourites_of_a_user_are_listed_and_change_no_file() {
    let world = World::new();
    world.send("MKCOL", "/home/a%20b", &[], "");
    for file in ["/home/a%20b/f", "/home/g", "/home/other"] {
        world.send("PUT", file, &[], "text");
    }
    let tags = || ["/", "/home/", "/home/a%20b", "/home/g"].map(|path| world.tag(path));
    let before = tags();
    assert_eq!(favourites(&world, "/"), Vec::<String>::new());
    for path in ["/home/a%20b", "/home/a%20b/f", "/home/g"] {
        mark(&world, path);
    }
    assert_eq!(tags(), before, "clients would look for changes");
    assert_eq!(favourites(&world, "/"), ["/home/a%20b/", "/home/a%20b/f", "/home/g"]);
    assert_eq!(favourites(&world, "/home/a%20b"), ["/home/a%20b/", "/home/a%20b/f"]);

    assert_eq!(world.server.drive.favourites().list("ben").expect("the marks are readable"), []);

    let to = format!("{FILES}/home/renamed");
    world.send("MOVE", "/home/a%20b/f", &[("Destination", &to)], "");
    world.send("DELETE", "/home/a%20b", &[], "");
    assert_eq!(favourites(&world, "/"), ["/home/renamed", "/home/g"]);
    change(&world, "/home/g", "<d:remove><d:prop><oc:favorite/></d:prop></d:remove>");
    change(&world, "/home/renamed", "<d:set><d:prop><oc:favorite>0</oc:favorite></d:prop></d:set>");
    assert_eq!(favourites(&world, "/"), Vec::<String>::new());
}

#[test]
fn favourites_are_found_by_any_spelling_of_their_folder() {
    let world = World::new();
    world.send("MKCOL", "/home/%C3%BC", &[], "");
    world.send("PUT", "/home/%C3%BC/f", &[], "text");
    mark(&world, "/home/%C3%BC/f");
    // `u` with a diaeresis, as macOS writes it.
    assert_eq!(favourites(&world, "/home/u%CC%88"), ["/home/%C3%BC/f"]);
    assert_eq!(world.send("REPORT", "/home/none", &[], LISTED).status, 404);
}

#[test]
fn the_last_mark_in_a_request_counts() {
    let world = World::new();
    world.send("PUT", "/home/f", &[], "text");
    mark(&world, "/home/f");
    let set = |mark: u8| format!("<d:set><d:prop><oc:favorite>{mark}</oc:favorite></d:prop></d:set>");
    change(&world, "/home/f", &[set(0), set(1)].concat());
    assert_eq!(favourites(&world, "/"), ["/home/f"]);
    change(&world, "/home/f", &[set(1), set(0)].concat());
    assert_eq!(favourites(&world, "/"), Vec::<String>::new());
}

#[test]
fn clients_learn_that_favourites_can_be_listed() {
    let world = World::new();
    for (method, path, status) in [("OPTIONS", "/", 200), ("OPTIONS", "/home/", 200), ("POST", "/home/", 405)]
    {
        let answer = world.send(method, path, &[], "");
        let allowed = answer.header("allow").unwrap_or_default();
        assert!(answer.status == status && allowed.ends_with(", REPORT"), "{method} {path}: {allowed}");
    }
}

#[test]
fn other_reports_are_refused() {
    let world = World::new();
    let tags = LISTED.replace("<oc:favorite>1</oc:favorite>", "<oc:systemtag>1</oc:systemtag>");
    let none = LISTED.replace("<oc:favorite>1</oc:favorite>", "");
    for body in ["<d:sync-collection xmlns:d='DAV:'/>", tags.as_str(), none.as_str()] {
        assert_eq!(world.send("REPORT", "/", &[], body).status, 403, "{body}");
    }
    assert_eq!(world.send("REPORT", "/", &[], "no XML").status, 400);
}

#[test]
fn favourites_in_other_folders_cost_little() {
    const DEPTH: u64 = 100;
    let faults = Faults::default();
    let world = World::over(Server::failing(&faults).drive);
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    let make = |parent: NodeId, number: u64| {
        let name = Name::new(number.to_string()).expect("the name is valid");
        drive.make_folder(&actor, parent, name, 0o755).expect("the folder is created").id
    };
    let mut deep = NodeId::ROOT;
    for number in 0..DEPTH {
        deep = make(deep, number);
    }
    for number in 0..DEPTH {
        let ops = drive.favourites().ops("ann", make(deep, number), true).expect("there is room");
        drive.commit(&actor, Vec::new(), ops, Durability::Process).expect("the mark is stored");
    }
    world.send("MKCOL", "/home/other", &[], "");
    mark(&world, "/home/other");
    let before = faults.items_read();
    assert_eq!(favourites(&world, "/home/other"), ["/home/other/"]);
    let items = faults.items_read() - before;
    assert!(items < 10 * DEPTH, "{items} items for {DEPTH} favourites in another folder");
}

#[test]
fn favourites_that_have_lost_a_name_cost_no_search() {
    const FOLDERS: u64 = 1000;
    let faults = Faults::default();
    let world = World::over(Server::failing(&faults).drive);
    let Server { drive, .. } = &world.server;
    let actor = world.server.actor();
    let name = |text: String| Name::new(text).expect("the name is valid");
    for number in 0..FOLDERS {
        let made = drive.make_folder(&actor, NodeId::ROOT, name(format!("folder {number}")), 0o755);
        made.expect("the folder is created");
    }
    world.send("PUT", "/home/film", &[], "text");
    mark(&world, "/home/film");
    let parent = NodeId::ROOT;
    let newest = name("newest".to_owned());
    for op in [
        Op::Link { node: world.server.node("film").id, parent, name: newest.clone() },
        Op::Unlink { parent, name: newest, what: Unlink::File },
    ] {
        let committed = drive.commit(&actor, Vec::new(), vec![op], Durability::Process);
        committed.expect("the change is committed");
    }
    let before = faults.items_read();
    assert_eq!(favourites(&world, "/"), ["/home/film"]);
    let items = faults.items_read() - before;
    assert!(items < FOLDERS / 4, "{items} items for one favourite");
}
