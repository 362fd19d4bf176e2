//! Tests the answer to "who can read this?", and that open pages learn when it changes.

use super::slow_reader::SocketReader;
use super::{caller, ok, send};
use crate::support::World;
use larder_core::DAY_NS;
use larder_services::Caller;
use serde_json::{Value, json};

const PROJECT: &str = "/api/projects/home";

/// Creates the folders `trip/day/raw` and `inbox/new` in `home`.
fn world_with_folders() -> World {
    let world = World::new();
    let deltas = ["trip", "trip/day", "trip/day/raw", "inbox", "inbox/new"]
        .map(|path| json!({ "op": "mkdir", "path": path }));
    post(&world, "ann", "changes", json!({ "deltas": deltas }));
    world
}

/// Returns a caller who may manage `home`.
fn owner() -> Caller {
    Caller::operator("ann")
}

#[track_caller]
fn post(world: &World, user: &str, path: &str, body: Value) -> Value {
    let line = format!("POST {PROJECT}/{path}");
    ok(world, &caller(world, user), &line, body)
}

#[track_caller]
fn readers(world: &World, user: &str, path: &str) -> Value {
    let line = format!("GET {PROJECT}/readers?path={path}");
    ok(world, &caller(world, user), &line, Value::Null)
}

/// Returns the reach and the path of each link, and whether only members can read.
#[track_caller]
fn links(world: &World, path: &str) -> Value {
    let readers = readers(world, "vic", path);
    let links = readers["links"].as_array().expect("there is a list");
    let links: Vec<Value> = links
        .iter()
        .map(|link| json!([link["reach"], link["path"]]))
        .collect();
    json!([links, readers["members_only"]])
}

#[test]
fn links_on_above_and_inside_an_item_reach_it() {
    let world = world_with_folders();
    assert_eq!(links(&world, "trip/day"), json!([[], true]));

    for path in ["trip/day/raw", "trip", "trip/day"] {
        post(&world, "ann", "shares", json!({ "path": path }));
    }
    let inbox = json!({ "path": "inbox", "kind": "upload" });
    post(&world, "ann", "shares", inbox);

    let all = json!([
        ["item", "trip/day"],
        ["above", "trip"],
        ["inside", "trip/day/raw"]
    ]);
    assert_eq!(links(&world, "trip/day"), json!([all, false]));
    // An upload link shows no files.
    assert_eq!(links(&world, "inbox"), json!([[["item", "inbox"]], true]));
    assert_eq!(links(&world, "inbox/new"), json!([[], true]));

    let line = format!("GET {PROJECT}/readers?path=missing");
    send(&world, Ok(&caller(&world, "vic")), &line, &[], &Value::Null)
        .assert_problem(404, "not-found");
}

#[test]
fn links_that_do_not_work_reach_nothing() {
    let world = world_with_folders();
    let brief = json!({ "path": "inbox", "expires": "1d" });
    post(&world, "ann", "shares", brief);
    post(&world, "ann", "shares", json!({ "path": "trip/day/raw" }));

    world.clock.advance(DAY_NS + 1);
    let remaining = json!([["inside", "trip/day/raw"]]);
    assert_eq!(links(&world, ""), json!([remaining, false]));

    let deltas = json!([{ "op": "delete", "path": "trip/day/raw" }]);
    post(&world, "ann", "changes", json!({ "deltas": deltas }));
    assert_eq!(links(&world, ""), json!([[], true]));
}

#[test]
fn a_viewer_learns_of_every_reader_but_of_no_secret() {
    let world = world_with_folders();
    let line = format!("POST {PROJECT}/invites");
    let invite = ok(&world, &owner(), &line, json!({ "role": "editor" }));
    assert_eq!(links(&world, "trip"), json!([[], false]));
    let link = post(&world, "ann", "shares", json!({ "path": "trip" }));

    let line = format!("GET {PROJECT}/members");
    let members = ok(&world, &owner(), &line, Value::Null);
    let seen = readers(&world, "vic", "trip");
    assert_eq!(seen["members"], members["items"]);
    assert_eq!(seen["invites"][0]["id"], invite["id"]);
    assert_eq!(seen["links"][0]["id"], link["id"]);
    for secret in [&invite["token"], &link["token"]] {
        let secret = secret.as_str().expect("there is a secret");
        assert!(!seen.to_string().contains(secret), "{seen}");
    }

    let own = readers(&world, "ann", "trip");
    assert_eq!(own["links"][0]["link"], link["link"]);
}

#[test]
fn a_shared_copy_reaches_its_original_and_hides_the_project_that_it_is_in() {
    let world = world_with_folders();
    let photo = json!({ "op": "add", "path": "trip/a.jpg", "content": "cGhvdG8=" });
    post(&world, "ann", "changes", json!({ "deltas": [photo] }));

    let ed = caller(&world, "ed");
    let selection = "Shared photos/Party";
    let deltas = ["Shared photos", selection].map(|path| json!({ "op": "mkdir", "path": path }));
    let line = "POST /api/projects/private/changes";
    ok(&world, &ed, line, json!({ "deltas": deltas }));
    let copy = json!({
        "op": "copy",
        "path": "trip/a.jpg",
        "to": format!("{selection}/a.jpg"),
        "to_project": "private",
    });
    post(&world, "ed", "changes", json!({ "deltas": [copy] }));

    let mut page = SocketReader::open_at(&world, &caller(&world, "vic"), "/api/events");
    let line = "POST /api/projects/private/shares";
    let link = ok(&world, &ed, line, json!({ "path": selection }));

    assert_eq!(page.message()["events"][0]["type"], "readers_changed");
    for path in ["trip/a.jpg", "trip"] {
        let expected = json!([[["copy", "trip/a.jpg"]], false]);
        assert_eq!(links(&world, path), expected, "{path}");
    }
    assert_eq!(links(&world, "inbox"), json!([[], true]));

    let seen = readers(&world, "vic", "trip");
    assert_eq!(seen["links"][0]["project"], "home");
    let own = &readers(&world, "ed", "trip")["links"][0];
    assert_eq!(
        [&own["project"], &own["path"], &own["originals"]],
        [&link["project"], &link["path"], &json!(["trip/a.jpg"])]
    );
}

#[test]
fn a_move_preview_counts_the_links_and_invitations_that_are_new_to_the_files() {
    let world = world_with_folders();
    post(&world, "ann", "shares", json!({ "path": "trip" }));
    let line = format!("POST {PROJECT}/invites");
    ok(&world, &owner(), &line, json!({}));
    let ann = caller(&world, "ann");
    let deltas = json!({ "deltas": [{ "op": "mkdir", "path": "letters" }] });
    ok(&world, &ann, "POST /api/projects/private/changes", deltas);

    for (project, paths, expected) in [
        ("home", json!(["trip/day/raw"]), [0, 0]),
        ("home", json!(["inbox"]), [1, 0]),
        ("home", json!(["trip/day/raw", "inbox"]), [1, 0]),
        ("private", json!(["letters"]), [1, 1]),
    ] {
        let line = format!("POST /api/projects/{project}/move-preview");
        let planned = json!({ "paths": paths, "to_project": "home", "to_folder": "trip" });
        let effects = ok(&world, &ann, &line, planned);
        assert_eq!(
            json!([effects["exposing_links"], effects["invites"]]),
            json!(expected),
            "{paths}"
        );
    }
}

#[test]
fn an_open_page_hears_of_each_change_of_readers() {
    let world = world_with_folders();
    let mut page = SocketReader::open_at(&world, &caller(&world, "vic"), "/api/events");
    let mut change = |line: String, body: Value| {
        let response = ok(&world, &owner(), &line, body);
        // A change of members also has an event of its own.
        let event = loop {
            let event = page.message()["events"][0].take();
            if event["type"] == "readers_changed" {
                break event;
            }
        };
        assert_eq!(event["project"], "home", "{line}");
        response["id"].as_str().unwrap_or_default().to_owned()
    };

    let link = change(format!("POST {PROJECT}/shares"), json!({ "path": "trip" }));
    let link = format!("{PROJECT}/shares/{link}");
    change(format!("PATCH {link}"), json!({ "expires": "1d" }));
    change(format!("DELETE {link}"), Value::Null);

    let invite = change(format!("POST {PROJECT}/invites"), json!({}));
    change(format!("DELETE {PROJECT}/invites/{invite}"), Value::Null);

    let user = json!({ "name": "ben", "role": "editor" });
    change("POST /api/users".to_owned(), user);
    let member = format!("{PROJECT}/members/ben");
    change(format!("PATCH {member}"), json!({ "role": "viewer" }));
    let disable = json!({ "disabled": true });
    change("PATCH /api/users/ben".to_owned(), disable);
    change(format!("DELETE {member}"), Value::Null);
}
