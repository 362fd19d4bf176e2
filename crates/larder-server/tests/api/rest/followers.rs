//! Members who follow the events of a project at the same time.

use super::slow_reader::Reader;
use super::{caller, ok, send};
use crate::support::World;
use larder_api::ApiSettings;
use larder_api::rules::{self, RuleAuthor};
use larder_core::{ErrorKind, NodeId};
use larder_protocol::WireRulesUpdate;
use larder_store::faulty::StoreCall;
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::Duration;

const ROOT: NodeId = NodeId::ROOT;
/// The WebSockets of each user.
const PER_USER: usize = 20;

/// Returns the paths of the events up to that of `last`, and the cursor after them.
fn paths_to(reader: &mut Reader<'_>, last: &str) -> (Vec<String>, String) {
    let mut paths = Vec::new();
    loop {
        let message = reader.message();
        let events = message["events"].as_array().expect("there is a list").iter();
        paths.extend(events.map(|event| event["path"].as_str().expect("there is a path").to_owned()));
        if paths.last().is_some_and(|path| path == last) {
            return (paths, message["cursor"].as_str().expect("there is a cursor").to_owned());
        }
    }
}

#[test]
fn an_event_is_read_once_for_all_members() {
    // Heartbeats are rare, because they read the store, too.
    let heartbeat = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings { heartbeat, ..settings });
    let users = ["ann", "ed", "vic"].map(|user| caller(&world, user));
    let sockets = users.iter().flat_map(|user| std::iter::repeat_n(user, PER_USER));
    let mut readers: Vec<Reader<'_>> = sockets.map(|user| Reader::open(&world, user)).collect();
    world.folder(ROOT, "first");
    for reader in &mut readers {
        assert_eq!(paths_to(reader, "first").0, ["first"]);
    }
    // Each member would need several. The new folder takes some, too.
    let reads_max = readers.len() as u64;
    world.faults.fail(StoreCall::Read, reads_max, u64::MAX, ErrorKind::Unavailable);
    world.folder(ROOT, "second");
    for reader in &mut readers {
        assert_eq!(paths_to(reader, "second").0, ["second"]);
    }
}

#[test]
fn a_busy_member_delays_no_events() {
    // With four threads, each user gets one. Heartbeats are rare, so that none of them needs it.
    let heartbeat = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings { jobs: 4, heartbeat, ..settings });
    let ann = caller(&world, "ann");
    let mut reader = Reader::open(&world, &ann);
    world.folder(ROOT, "first");
    assert_eq!(paths_to(&mut reader, "first").0, ["first"]);

    let (begin, begun) = mpsc::channel();
    let (end, ended) = mpsc::channel::<()>();
    let api = world.api.clone();
    world.runtime.spawn(async move {
        let busy = api.shared.run(&ann, move |_, _| {
            begin.send(()).expect("the test waits");
            Ok(ended.recv().is_ok())
        });
        busy.await
    });
    begun.recv().expect("the thread of the user is taken");
    world.folder(ROOT, "second");
    assert_eq!(paths_to(&mut reader, "second").0, ["second"]);
    drop(end);
}

#[test]
fn members_share_events_but_neither_cursors_nor_rules() {
    let world = World::new();
    let secret = world.device("ed");
    let device = world.team.callers().token_caller(secret.trim_start_matches("Bearer "));
    let device = device.expect("the record is readable").expect("the token is known");
    let token = device.token().expect("the caller is a device").clone();
    let update = WireRulesUpdate { text: "exclude Photos\n".to_owned(), version: 0 };
    rules::set(&world.drive, &token, update, &RuleAuthor { user: "ed", on: "" }).expect("the rules are set");

    let by = [caller(&world, "ann"), caller(&world, "vic"), device];
    let mut readers = [&by[0], &by[1], &by[2]].map(|by| Reader::open(&world, by));
    world.folder(ROOT, "Photos");
    world.folder(ROOT, "Music");
    let [ann, vic, device] = readers.each_mut().map(|reader| paths_to(reader, "Music"));
    assert_eq!(ann.0, ["Photos", "Music"]);
    assert_eq!(vic.0, ann.0);
    assert_eq!(device.0, ["Music"]);

    let line = |cursor: &str| format!("GET /api/projects/home/events?since={cursor}");
    for (by, (_, cursor)) in by.iter().zip([&ann, &vic, &device]) {
        assert_eq!(ok(&world, by, &line(cursor), Value::Null)["events"], json!([]), "nothing is repeated");
    }
    send(&world, Ok(&by[0]), &line(&vic.1), &[], &Value::Null).is_problem(400, "invalid");
}

/// Returns the project, the path and the permissions in the next event.
fn next_of_all(reader: &mut Reader<'_>) -> (Value, Value, Value) {
    loop {
        let message = reader.message();
        if let Some(event) = message["events"].as_array().and_then(|events| events.first()) {
            let entry = &event["entry"];
            return (event["project"].clone(), entry["path"].clone(), entry["permissions"].clone());
        }
        assert_eq!(message["resync"], true, "{message}");
    }
}

#[test]
fn one_socket_follows_all_projects_of_its_user() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    let photos = ok(&world, &ann, "POST /api/projects", json!({ "name": "photos" }))["id"].clone();
    let mut readers = [&ann, &vic].map(|by| Reader::open_at(&world, by, "/api/events"));
    world.folder(ROOT, "first");
    let [of_ann, of_vic] = readers.each_mut().map(next_of_all);
    assert_eq!(of_ann, (json!("home"), json!("first"), json!(["read", "write"])));
    assert_eq!(of_vic, (json!("home"), json!("first"), json!(["read"])));

    let add = |path: &str| {
        let deltas = json!({ "deltas": [{ "op": "mkdir", "path": path }] });
        ok(&world, &ann, "POST /api/projects/photos/changes", deltas);
    };
    add("unseen");
    assert_eq!(next_of_all(&mut readers[0]).1, "unseen");
    let member = json!({ "user": "vic", "role": "editor" });
    ok(&world, &ann, "POST /api/projects/photos/members", member);
    // The client learns that it has to list the projects again, and then follows the new one.
    assert_eq!(readers[1].message(), json!({ "events": [], "resync": true }));
    add("seen");
    assert_eq!(next_of_all(&mut readers[1]), (photos, json!("seen"), json!(["read", "write"])));
}
