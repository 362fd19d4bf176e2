//! Tests the short-lived locks that editors in the web UI take.

use super::{caller, ok, send};
use crate::callers::People;
use crate::support::World;
use larder_core::{MINUTE_NS, NodeId};
use larder_drive::{Actor, Frontend};
use serde_json::{Value, json};

#[test]
fn lock_blocks_others_until_it_expires() {
    let world = World::new();
    let People {
        project,
        editor,
        owner,
        ..
    } = People::new(&world);
    let change = |requester, op: &str| {
        let body = json!({ "deltas": [{ "op": op, "path": "a b", "content": "" }] });
        ok(
            &world,
            requester,
            &format!("POST /api/projects/{project}/changes"),
            body,
        )["results"][0]["status"]
            .clone()
    };
    let lock = |requester, method: &str, path: &str| {
        send(
            &world,
            Ok(requester),
            &format!("{method} /api/projects/{project}/locks/{path}"),
            &[],
            &Value::Null,
        )
    };
    assert_eq!(change(&owner, "add"), 201);
    assert_eq!(
        lock(&editor, "PUT", "a%20b").json()["locked_by"],
        editor.user
    );
    assert_eq!(lock(&owner, "DELETE", "a%20b").status, 204);
    lock(&owner, "PUT", "a%20b").assert_problem(423, "locked");
    assert_eq!(
        [&owner, &editor].map(|requester| change(requester, "update")),
        [423, 200]
    );

    world.clock.advance(MINUTE_NS * 3 / 2);
    assert_eq!(lock(&editor, "PUT", "a%20b").status, 200);
    world.clock.advance(MINUTE_NS * 3 / 2);
    assert_eq!(change(&owner, "update"), 423, "it was renewed");
    world.clock.advance(MINUTE_NS);
    assert_eq!(lock(&owner, "PUT", "a%20b").status, 200);
    assert_eq!(lock(&owner, "DELETE", "a%20b").status, 204);
    assert_eq!(change(&editor, "update"), 200);
    assert_eq!(
        ["none", ""].map(|path| lock(&editor, "PUT", path).status),
        [404, 400]
    );
}

#[test]
fn web_lock_does_not_affect_a_desktop_clients_lock() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let file = world.put(NodeId::ROOT, "plan", b"1").id;
    let drive = world.services.home();
    let desktop = Actor::new(Frontend::Api, 0, 0, "ann");
    drive
        .locks()
        .acquire_for_user(&desktop, file, "", 3600)
        .expect("the file is free");
    ok(
        &world,
        &ann,
        "PUT /api/projects/home/locks/plan",
        Value::Null,
    );
    ok(
        &world,
        &ann,
        "DELETE /api/projects/home/locks/plan",
        Value::Null,
    );
    world.clock.advance(10 * MINUTE_NS);
    assert_eq!(
        ok(
            &world,
            &ann,
            "GET /api/projects/home/files/plan",
            Value::Null
        )["locked_by"],
        "ann"
    );
}

#[test]
fn owner_can_break_other_users_locks() {
    let world = World::new();
    let People {
        project,
        editor,
        owner,
        ..
    } = People::new(&world);
    let call = |requester, method: &str, path: &str, body| {
        ok(
            &world,
            requester,
            &format!("{method} /api/projects/{project}/{path}"),
            body,
        )
    };
    call(
        &owner,
        "POST",
        "changes",
        json!({ "deltas": [{ "op": "add", "path": "plan", "content": "" }] }),
    );
    call(&editor, "PUT", "locks/plan", Value::Null);
    let released = &call(&owner, "DELETE", "locks?path=plan", Value::Null)["locks"][0];
    assert_eq!(
        (&released["user"], &released["path"]),
        (&json!(editor.user), &json!("plan"))
    );
    assert_eq!(
        call(&owner, "GET", "files/plan", Value::Null)["locked_by"],
        Value::Null
    );
    assert_eq!(
        call(&owner, "DELETE", "locks", Value::Null),
        json!({ "locks": [] })
    );
}
