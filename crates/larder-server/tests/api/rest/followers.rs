//! Tests several members who follow a project's events at the same time.

use super::slow_reader::SocketReader;
use super::{caller, ok, send};
use crate::support::World;
use larder_api_common::ApiSettings;
use larder_api_common::rules::{self, RuleAuthor};
use larder_core::{ErrorKind, NodeId};
use larder_device_proto::WireRulesUpdate;
use larder_testkit::faulty::StoreCall;
use serde_json::{Value, json};
use std::sync::mpsc;
use std::time::Duration;

const ROOT: NodeId = NodeId::ROOT;
/// The number of WebSockets per user.
const SOCKETS_PER_USER: usize = 20;

/// Returns the paths of the events up to and including `last`, and the cursor after them.
fn paths_until(reader: &mut SocketReader<'_>, last: &str) -> (Vec<String>, String) {
    let mut paths = Vec::new();
    loop {
        let message = reader.message();
        let events = message["events"]
            .as_array()
            .expect("there is a list")
            .iter();
        paths.extend(
            events.map(|event| event["path"].as_str().expect("there is a path").to_owned()),
        );
        if paths.last().is_some_and(|path| path == last) {
            return (
                paths,
                message["cursor"]
                    .as_str()
                    .expect("there is a cursor")
                    .to_owned(),
            );
        }
    }
}

#[test]
fn an_event_is_read_once_for_all_members() {
    // Use a long heartbeat interval, because heartbeats also read the store.
    let heartbeat_interval = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let users = ["ann", "ed", "vic"].map(|user| caller(&world, user));
    let sockets = users
        .iter()
        .flat_map(|user| std::iter::repeat_n(user, SOCKETS_PER_USER));
    let mut readers: Vec<SocketReader<'_>> = sockets
        .map(|user| SocketReader::open(&world, user))
        .collect();
    world.folder(ROOT, "first");
    for reader in &mut readers {
        assert_eq!(paths_until(reader, "first").0, ["first"]);
    }
    // Allow one store read per socket. If each socket read the event separately, it would need
    // several reads, and creating the folder needs some too.
    let max_reads = readers.len() as u64;
    world
        .faults
        .fail(StoreCall::Read, max_reads, u64::MAX, ErrorKind::Unavailable);
    world.folder(ROOT, "second");
    for reader in &mut readers {
        assert_eq!(paths_until(reader, "second").0, ["second"]);
    }
}

#[test]
fn a_busy_member_delays_no_events() {
    // With four threads, each user gets one. The heartbeat interval is long so that no heartbeat
    // needs that thread.
    let heartbeat_interval = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings {
        max_jobs: 4,
        heartbeat_interval,
        ..settings
    });
    let ann = caller(&world, "ann");
    let mut reader = SocketReader::open(&world, &ann);
    world.folder(ROOT, "first");
    assert_eq!(paths_until(&mut reader, "first").0, ["first"]);

    let (begin, begun) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let api = world.api.clone();
    world.runtime.spawn(async move {
        let busy = api.shared.run(&ann, move |_, _| {
            begin.send(()).expect("the test waits");
            Ok(released.recv().is_ok())
        });
        busy.await
    });
    begun.recv().expect("the user's thread is busy");
    world.folder(ROOT, "second");
    assert_eq!(paths_until(&mut reader, "second").0, ["second"]);
    drop(release);
}

#[test]
fn members_share_events_but_not_cursors_or_rules() {
    let world = World::new();
    let secret = world.device("ed");
    let device = world
        .services
        .callers()
        .token_caller(secret.trim_start_matches("Bearer "));
    let device = device
        .expect("the record is readable")
        .expect("the token is known");
    let token = device.token().expect("the caller is a device").clone();
    let update = WireRulesUpdate {
        text: "exclude Photos\n".to_owned(),
        version: 0,
    };
    rules::set(
        &world.drive,
        &token,
        update,
        &RuleAuthor {
            user: "ed",
            device: "",
        },
    )
    .expect("the rules are set");

    let by = [caller(&world, "ann"), caller(&world, "vic"), device];
    let mut readers = [&by[0], &by[1], &by[2]].map(|by| SocketReader::open(&world, by));
    world.folder(ROOT, "Photos");
    world.folder(ROOT, "Music");
    let [ann, vic, device] = readers
        .each_mut()
        .map(|reader| paths_until(reader, "Music"));
    assert_eq!(ann.0, ["Photos", "Music"]);
    assert_eq!(vic.0, ann.0);
    assert_eq!(device.0, ["Music"]);

    let line = |cursor: &str| format!("GET /api/projects/home/events?since={cursor}");
    for (by, (_, cursor)) in by.iter().zip([&ann, &vic, &device]) {
        assert_eq!(
            ok(&world, by, &line(cursor), Value::Null)["events"],
            json!([]),
            "nothing is repeated"
        );
    }
    send(&world, Ok(&by[0]), &line(&vic.1), &[], &Value::Null).assert_problem(400, "invalid");
}

/// Returns the project, path and permissions of the next event.
fn next_event(reader: &mut SocketReader<'_>) -> (Value, Value, Value) {
    loop {
        let message = reader.message();
        if let Some(event) = message["events"]
            .as_array()
            .and_then(|events| events.first())
        {
            let entry = &event["entry"];
            return (
                event["project"].clone(),
                entry["path"].clone(),
                entry["permissions"].clone(),
            );
        }
        assert_eq!(message["resync"], true, "{message}");
    }
}

#[test]
fn one_socket_follows_all_projects_of_its_user() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    let photos = ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "photos" }),
    )["id"]
        .clone();
    let mut readers =
        [&ann, &vic].map(|requester| SocketReader::open_at(&world, requester, "/api/events"));
    world.folder(ROOT, "first");
    let [anns_event, vics_event] = readers.each_mut().map(next_event);
    assert_eq!(
        anns_event,
        (json!("home"), json!("first"), json!(["read", "write"]))
    );
    assert_eq!(vics_event, (json!("home"), json!("first"), json!(["read"])));

    let add = |path: &str| {
        let deltas = json!({ "deltas": [{ "op": "mkdir", "path": path }] });
        ok(&world, &ann, "POST /api/projects/photos/changes", deltas);
    };
    add("unseen");
    assert_eq!(next_event(&mut readers[0]).1, "unseen");
    let member = json!({ "user": "vic", "role": "editor" });
    ok(&world, &ann, "POST /api/projects/photos/members", member);
    // The client is told to list the projects again, and then receives the new project's events.
    assert_eq!(
        readers[1].message(),
        json!({ "events": [], "resync": true })
    );
    add("seen");
    assert_eq!(
        next_event(&mut readers[1]),
        (photos, json!("seen"), json!(["read", "write"]))
    );
}
