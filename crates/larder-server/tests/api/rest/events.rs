//! Tests that a project's events report what happened, in order, starting from any cursor.

use super::{caller, ok, send, send_bytes};
use crate::support::{World, name};
use larder_core::{NodeId, ProjectNumber, Role};
use larder_services::{Caller, NewMember};
use larder_store::Op;
use larder_store::catalog::{Replace, Unlink};
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;

/// Returns the events after `cursor`, and the next cursor.
fn events(world: &World, requester: &Caller, cursor: &str, limit: usize) -> (Vec<Value>, String) {
    let line = format!("GET /api/projects/home/events?since={cursor}&limit={limit}");
    let page = ok(world, requester, &line, Value::Null);
    let next = page["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    (
        page["events"].as_array().expect("there is a list").clone(),
        next,
    )
}

fn current_cursor(world: &World, requester: &Caller) -> String {
    let page = ok(
        world,
        requester,
        "GET /api/projects/home/events",
        Value::Null,
    );
    assert_eq!(page["events"], json!([]));
    page["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned()
}

#[test]
fn events_are_reported_in_order() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let start = current_cursor(&world, &ann);
    let folder = world.folder(ROOT, "folder");
    world.put(folder.id, "a", b"1");
    world.put(folder.id, "a", b"2");
    world.draft(ROOT, "unfinished");
    let from = (folder.id, name("a"));
    world.commit(vec![Op::Rename {
        from,
        to: (ROOT, name("b")),
        replace: Replace::Nothing,
    }]);
    world.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("folder"),
        mode: Unlink::Tree,
    }]);

    let expected = [
        ("file_added", "folder"),
        ("file_added", "folder/a"),
        ("file_updated", "b"),
        ("file_renamed", "b"),
        ("file_deleted", "folder"),
    ];
    for limit in [1, 2, 1000] {
        let mut seen: Vec<Value> = Vec::new();
        let mut cursor = start.clone();
        // Drafts are left out, so a page may be empty.
        for _ in 0..20 {
            let (page, next) = events(&world, &ann, &cursor, limit);
            seen.extend(page);
            cursor = next;
        }
        let found: Vec<(&str, &str)> = seen
            .iter()
            .map(|event| {
                (
                    event["type"].as_str().expect("the value is a string"),
                    event["path"].as_str().expect("there is a path"),
                )
            })
            .collect();
        assert_eq!(found, expected, "{limit}");
        assert_eq!(seen[3]["old_path"], "folder/a");
        assert_eq!(
            (&seen[0]["is_folder"], &seen[3]["is_folder"]),
            (&json!(true), &json!(false))
        );
        assert_eq!(
            seen[3]["entry"],
            ok(
                &world,
                &ann,
                "GET /api/projects/home/files/b?meta",
                Value::Null
            )
        );
    }
}

#[test]
fn membership_changes_are_reported() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let operator = Caller::operator("");
    let mut cursor = current_cursor(&world, &ann);
    let mut last_event = || {
        let (events, next) = events(&world, &ann, &cursor, 10);
        cursor = next;
        events.last().expect("there is an event").clone()
    };
    let set = |role| {
        let member = NewMember {
            user: "vic".to_owned(),
            role,
        };
        world
            .services
            .members()
            .set(&operator, "home", member)
            .and_then(|set| set.commit())
            .expect("it is set");
    };
    set(Role::Editor);
    let event = |kind: &str, role: Option<&str>| {
        let mut event = json!({
            "type": kind, "project": "home", "path": null, "old_path": null, "entry": null, "user": "vic",
        });
        if let Some(role) = role {
            event["role"] = json!(role);
        }
        event
    };
    assert_eq!(last_event(), event("role_changed", Some("editor")));
    world
        .services
        .members()
        .remove(&operator, "home", "vic")
        .expect("the member is removed");
    assert_eq!(last_event(), event("member_left", None));
    set(Role::Viewer);
    assert_eq!(last_event(), event("member_joined", Some("viewer")));
}

#[test]
fn a_finished_upload_is_reported_after_its_file() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let start = current_cursor(&world, &ann);
    let new = json!({ "file_name": "a.bin", "total_size": 3 });
    let upload = ok(&world, &ann, "POST /api/sync/upload/start", new);
    let line = format!(
        "POST /api/sync/upload/{}/chunk/0",
        upload["upload_id"].as_str().expect("there is an id")
    );
    let stored = send_bytes(
        &world,
        Ok(&ann),
        &line,
        &[("Content-Type", "application/octet-stream")],
        "abc",
    );
    assert_eq!(stored.status, 200, "{}", stored.text());
    let (found, _) = events(&world, &ann, &start, 100);
    let types: Vec<&Value> = found.iter().map(|event| &event["type"]).collect();
    assert_eq!(types, ["file_added", "upload_completed"]);
    assert_eq!(
        (&found[1]["path"], &found[1]["version"]),
        (&json!("a.bin"), &found[0]["version"])
    );
}

#[test]
fn every_upload_method_reports_completion_once() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let types = |since: &str| -> Vec<Value> {
        let (found, _) = events(&world, &ann, since, 100);
        found.iter().map(|event| event["type"].clone()).collect()
    };
    let start = current_cursor(&world, &ann);
    let new = json!({ "file_name": "a", "total_size": 3, "publish": false });
    let upload = ok(&world, &ann, "POST /api/sync/upload/start", new)["upload_id"].clone();
    let line = format!(
        "POST /api/sync/upload/{}/chunk/0",
        upload.as_str().expect("there is an id")
    );
    let bytes = [("Content-Type", "application/octet-stream")];
    assert_eq!(
        send_bytes(&world, Ok(&ann), &line, &bytes, "abc").status,
        200
    );
    let batch = json!({ "deltas": [{ "op": "add", "path": "b", "upload_id": upload }] });
    ok(&world, &ann, "POST /api/projects/home/files/update", batch);
    assert_eq!(types(&start), ["file_added", "upload_completed"]);

    let start = current_cursor(&world, &ann);
    let version = ("Tus-Resumable", "1.0.0");
    let bytes = ("Content-Type", "application/offset+octet-stream");
    let part = || {
        let headers = [
            version,
            bytes,
            ("Upload-Concat", "partial"),
            ("Upload-Length", "3"),
        ];
        let created = send_bytes(&world, Ok(&ann), "POST /api/tus", &headers, "abc");
        created
            .header("location")
            .expect("the response has a Location")
            .to_owned()
    };
    let parts = format!("final;{} {}", part(), part());
    let headers = [
        version,
        ("Upload-Concat", parts.as_str()),
        ("Upload-Metadata", "filename Yw=="),
    ];
    assert_eq!(
        send_bytes(&world, Ok(&ann), "POST /api/tus", &headers, "").status,
        201
    );
    assert_eq!(types(&start), ["file_added", "upload_completed"]);
}

#[test]
fn event_cursors_are_bound_to_user_and_project() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let cursor = current_cursor(&world, &ann);
    for (requester, project) in [(&vic, "home"), (&ann, "photos")] {
        let line = format!("GET /api/projects/{project}/events?since={cursor}");
        send(&world, Ok(requester), &line, &[], &Value::Null).assert_problem(400, "invalid");
    }
    send(
        &world,
        Ok(&ann),
        "GET /api/projects/home/ws",
        &[],
        &Value::Null,
    )
    .assert_problem(426, "unsupported");
}

#[test]
fn cursor_for_lost_events_is_rejected_with_a_hint() {
    let world = World::new();
    let ann = caller(&world, "ann");
    // A cursor that the server issued to this user before it was restored from an older backup.
    let cipher = world.services.cipher().expect("there is a key");
    let cursor = cipher.encrypt(&format!("ann\n{}\nevents", ProjectNumber::HOME), &[7; 16]);
    let line = format!("GET /api/projects/home/events?since={cursor}");
    let problem = send(&world, Ok(&ann), &line, &[], &Value::Null).assert_problem(409, "conflict");
    let hint = problem["hint"].as_str().expect("there is a hint");
    assert!(hint.contains("list the project again"), "{hint}");
}
