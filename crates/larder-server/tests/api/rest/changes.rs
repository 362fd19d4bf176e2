//! Tests batches of file changes over the REST API.

mod jobs;

use super::files::{UPDATE, content, names, read, statuses, update};
use super::{KEY, caller, ok, send};
use crate::support::{World, actor, name};
use larder_core::NodeId;
use larder_drive::{Actor, LockRequest};
use larder_services::{IdempotentRequest, MultiStepRequest, RequestIdentity};
use larder_store::catalog::{Attrs, Unlink};
use larder_store::{Durability, Op};
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;

#[test]
fn batch_changes_succeed_or_fail_independently() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let deltas = json!([
        { "op": "mkdir", "path": "a" },
        { "op": "add", "path": "a/x", "content": content("one") },
        { "op": "add", "path": "a/x", "content": content("two") },
        { "op": "update", "path": "a/x", "content": content("two"), "if_version": 99 },
        { "op": "update", "path": "a/x", "content": content("three"), "if_version": 1 },
        { "op": "rename", "path": "a/x", "to": "y" },
        { "op": "rename", "path": "y", "to": "a" },
        { "op": "delete", "path": "missing" },
        { "op": "add", "path": "nowhere/x", "content": "" },
        { "op": "add", "path": "b", "content": "!" },
        { "op": "add", "path": "../b", "content": "" },
        { "op": "delete", "path": "a" },
    ]);
    let response = update(&world, &ann, &[], &deltas);
    assert_eq!(
        statuses(&response),
        [201, 201, 409, 412, 200, 200, 409, 404, 404, 400, 400, 204]
    );
    let results = &response.json()["results"];
    assert_eq!(
        (&results[1]["version"], &results[2]["problem"]["kind"]),
        (&json!(1), &json!("exists"))
    );
    let remaining = read(&world, &ann, "files-paginated");
    assert_eq!(
        (names(&remaining), &remaining["items"][0]["size"]),
        (vec!["y"], &json!(5))
    );
    assert_eq!(remaining["items"][0]["version"], results[5]["version"]);

    let many = vec![json!({ "op": "delete", "path": "x" }); 1001];
    for wrong in [
        json!([]),
        json!(many),
        json!([{ "op": "destroy", "path": "x" }]),
    ] {
        update(&world, &ann, &[], &wrong).assert_problem(400, "invalid");
    }
}

#[test]
fn change_can_set_the_modification_time() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let at = "2001-09-09T01:46:40.25Z";
    let deltas = json!([
        { "op": "add", "path": "x", "content": "", "modified_at": at },
        { "op": "add", "path": "y", "content": "", "modified_at": "yesterday" },
        { "op": "mkdir", "path": "z", "modified_at": at },
    ]);
    assert_eq!(
        statuses(&update(&world, &ann, &[], &deltas)),
        [201, 400, 400]
    );
    let remaining = read(&world, &ann, "entries");
    assert_eq!(
        (names(&remaining), &remaining["items"][0]["modified_at"]),
        (vec!["x"], &json!(at))
    );
}

#[test]
fn on_conflict_fails_replaces_or_keeps_both() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(ROOT, "plan.txt", b"1");
    world.folder(ROOT, "folder");
    let deltas = json!([
        { "op": "copy", "path": "plan.txt", "to": "plan.txt" },
        { "op": "copy", "path": "plan.txt", "to": "plan.txt", "on_conflict": "keep_both" },
        { "op": "add", "path": "plan.txt", "content": "", "on_conflict": "keep_both" },
        { "op": "add", "path": "plan.txt", "content": content("22"), "on_conflict": "replace" },
        { "op": "rename", "path": "plan.txt", "to": "plan.txt", "on_conflict": "keep_both" },
        { "op": "rename", "path": "plan (2).txt", "to": "a/b/plan.txt", "parents": true },
        { "op": "rename", "path": "plan (3).txt", "to": "folder", "on_conflict": "replace" },
        { "op": "mkdir", "path": "a/b", "on_conflict": "replace" },
        { "op": "mkdir", "path": "a/b", "on_conflict": "keep_both" },
        { "op": "mkdir", "path": "a/b/plan.txt", "on_conflict": "replace" },
        { "op": "copy", "path": "a", "to": "a/b/inside" },
        { "op": "rename", "path": "a/b/plan.txt", "to": "a", "on_conflict": "replace" },
    ]);
    let response = update(&world, &ann, &[], &deltas);
    assert_eq!(
        statuses(&response),
        [409, 201, 201, 200, 200, 200, 200, 200, 201, 409, 400, 400]
    );
    let response = response.json();
    let paths: Vec<&Value> = response["results"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|one| &one["path"])
        .collect();
    let expected = json!([
        null,
        "plan (2).txt",
        "plan (3).txt",
        "plan.txt",
        "plan.txt",
        "a/b/plan.txt",
        "folder",
        "a/b",
        "a/b (2)",
        null,
        null,
        null,
    ]);
    assert_eq!(json!(paths), expected);
    let listing = read(&world, &ann, "entries");
    assert_eq!(
        (names(&listing), &listing["items"][2]["size"]),
        (vec!["a", "folder", "plan.txt"], &json!(2))
    );
    assert_eq!(
        (&listing["items"][1]["type"], &listing["items"][0]["items"]),
        (&json!("file"), &json!(2))
    );
    assert_eq!(listing["items"][2]["id"], response["results"][3]["id"]);
}

#[test]
fn files_can_be_copied_and_moved_to_other_projects() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let folder = world.folder(ROOT, "trip");
    world.put(folder.id, "a", b"123");
    let to =
        |op: &str, to: &str| json!({ "op": op, "path": "trip", "to": to, "to_project": "photos" });
    let deltas = json!([
        to("copy", "copy"),
        to("rename", "copy"),
        to("rename", "moved")
    ]);
    assert_eq!(
        statuses(&update(&world, &ed, &[], &deltas)),
        [404, 404, 404],
        "only members see a project"
    );
    let first = update(&world, &ann, &[KEY], &deltas);
    assert_eq!(statuses(&first), [201, 409, 200]);
    assert_eq!(update(&world, &ann, &[KEY], &deltas).body, first.body);
    assert!(names(&read(&world, &ann, "entries")).is_empty());
    let get_in_photos = |path: &str| {
        ok(
            &world,
            &ann,
            &format!("GET /api/projects/photos/{path}"),
            Value::Null,
        )
    };
    assert_eq!(names(&get_in_photos("entries")), ["copy", "moved"]);
    assert_eq!(get_in_photos("files/moved/a?meta")["size"], 3);
}

#[test]
fn deletion_returns_an_id_for_restoring() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for text in ["old", "newer"] {
        world.put(ROOT, "file", text.as_bytes());
        let response = update(
            &world,
            &ann,
            &[],
            &json!([{ "op": "delete", "path": "file" }]),
        )
        .json();
        let id = response["results"][0]["deleted_id"]
            .as_str()
            .expect("there is an id")
            .to_owned();
        let line = format!("POST /api/projects/home/trash/{id}/restore?to={text}");
        assert_eq!(
            ok(&world, &ann, &line, Value::Null)["file"]["size"],
            text.len()
        );
    }
}

#[test]
fn batch_respects_locks() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let file = world.put(ROOT, "file", b"1");
    let request = LockRequest {
        root: file.id,
        deep: false,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    world
        .drive
        .locks()
        .acquire(&actor(), request)
        .expect("the file is locked");
    let deltas = json!([
        { "op": "update", "path": "file", "content": "" },
        { "op": "delete", "path": "file" },
        { "op": "add", "path": "other", "content": "" },
    ]);
    assert_eq!(
        statuses(&update(&world, &ed, &[], &deltas)),
        [423, 423, 201]
    );
    // Another client of the same user does not have the lock token either.
    assert_eq!(
        statuses(&update(&world, &ann, &[], &deltas)),
        [423, 423, 409]
    );
}

#[test]
fn retried_batch_gets_the_first_response() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(ROOT, "x", b"1");
    let deltas =
        json!([{ "op": "delete", "path": "x" }, { "op": "add", "path": "y", "content": "" }]);
    let first = update(&world, &ann, &[KEY], &deltas);
    assert_eq!(statuses(&first), [204, 201]);
    world.put(ROOT, "x", b"of another user");
    assert_eq!(update(&world, &ann, &[KEY], &deltas).body, first.body);
    assert_eq!(
        names(&read(&world, &ann, "files-paginated")),
        ["x", "y"],
        "nothing was done twice"
    );
    let other = json!([{ "op": "delete", "path": "y" }]);
    update(&world, &ann, &[KEY], &other).assert_problem(422, "invalid");
}

#[test]
fn interrupted_batch_resumes_where_it_stopped() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(ROOT, "taken", b"1");
    world.put(ROOT, "x", b"1");
    let deltas = json!([
        { "op": "add", "path": "taken", "content": "" },
        { "op": "delete", "path": "x" },
        { "op": "add", "path": "y", "content": "" },
    ]);
    // Simulates a server that was killed after it rejected the first change and applied the second.
    let body = json!({ "deltas": deltas }).to_string();
    let request = RequestIdentity {
        user: "ann",
        method: "POST",
        path: UPDATE,
        key: KEY.1,
    };
    let request = IdempotentRequest::new(request, body.as_bytes());
    let begun = world
        .services
        .idempotency()
        .begin_steps(&request)
        .expect("the request begins");
    let MultiStepRequest::InProgress(ids) = begun else {
        panic!("this is the first attempt")
    };
    let killed = Actor {
        op_id: Some(ids.id(1)),
        ..actor()
    };
    let ops = vec![Op::Unlink {
        parent: ROOT,
        name: name("x"),
        mode: Unlink::File,
    }];
    world
        .drive
        .commit(&killed, Vec::new(), ops, Durability::Power)
        .expect("the file is deleted");

    // In the meantime, other users have recreated `x` and freed the name `taken`, so both changes
    // would succeed if they were applied again.
    world.put(ROOT, "x", b"of another user");
    let ops = vec![Op::Unlink {
        parent: ROOT,
        name: name("taken"),
        mode: Unlink::File,
    }];
    world.commit(ops);
    assert_eq!(
        statuses(&update(&world, &ann, &[KEY], &deltas)),
        [412, 204, 201]
    );
    assert_eq!(names(&read(&world, &ann, "files-paginated")), ["x", "y"]);
}

#[test]
fn atomic_batch_is_all_or_nothing() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let folder = world.folder(ROOT, "folder");
    let mut deltas = vec![json!({ "op": "delete", "path": "old" })];
    world.put(ROOT, "old", b"old");
    for number in 1..1000 {
        world.put(ROOT, &format!("f{number}"), b"");
        deltas
            .push(json!({ "op": "rename", "path": format!("f{number}"), "to": format!("folder/f{number}") }));
    }
    let send_atomic = |deltas: &[Value]| {
        let body = json!({ "atomic": true, "deltas": deltas });
        let key = deltas.last().map(Value::to_string).unwrap_or_default();
        send(
            &world,
            Ok(&ann),
            &format!("POST {UPDATE}"),
            &[(KEY.0, &key)],
            &body,
        )
    };
    for (last, status, kind) in [
        (
            json!({ "op": "delete", "path": "missing" }),
            404,
            "not-found",
        ),
        (
            json!({ "op": "delete", "path": "f999", "if_version": 99 }),
            412,
            "conflict",
        ),
        (json!({ "op": "delete", "path": "folder" }), 400, "invalid"),
        (
            json!({ "op": "rename", "path": "f999", "to": "folder/f1" }),
            400,
            "invalid",
        ),
        (json!({ "op": "mkdir", "path": "new" }), 400, "invalid"),
    ] {
        send_atomic(&[&deltas[..999], &[last]].concat()).assert_problem(status, kind);
    }
    let moved_count = || {
        world
            .drive
            .tree()
            .list(folder.id, None, 2000)
            .expect("the folder is listed")
            .len()
    };
    assert_eq!(moved_count(), 0);

    let response = send_atomic(&deltas);
    assert_eq!(
        (&statuses(&response)[..2], moved_count()),
        (&[204, 200][..], 999)
    );
    assert!(response.json()["results"][0]["deleted_id"].is_string());
    assert_eq!(
        statuses(&send_atomic(&deltas)),
        statuses(&response),
        "a repeated request"
    );
}

#[test]
fn folder_size_includes_all_descendants() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let folder = world.folder(ROOT, "a");
    world.put(ROOT, "outside", b"1");
    world.put(folder.id, "one", b"22");
    world.put(world.folder(folder.id, "b").id, "two", b"4444");
    let size = |path: &str| read(&world, &ann, &format!("files/{path}?meta"))["total_size"].clone();
    assert_eq!(
        json!(["", "a", "a/b", "a/one"].map(size)),
        json!([7, 6, 4, null])
    );
    assert_eq!(
        world
            .drive
            .tree()
            .total_bytes(folder.id, 2)
            .expect("the folder is read"),
        None
    );
}

#[test]
fn change_token_protects_everything_below_a_folder() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let apply = |change: Value| update(&world, &ann, &[], &json!([change]));
    let delete = |token: &Value| {
        statuses(&apply(
            json!({ "op": "delete", "path": "a", "if_change_token": token }),
        ))
    };
    let listed_token = || read(&world, &ann, "entries")["items"][0]["change_token"].clone();

    let created = apply(json!({ "op": "mkdir", "path": "a" })).json();
    assert_eq!(created["results"][0]["change_token"], listed_token());
    apply(json!({ "op": "mkdir", "path": "a/b" }));
    let seen = listed_token();
    apply(json!({ "op": "add", "path": "a/b/new", "content": "" }));
    assert_eq!(delete(&seen), [412]);
    assert_eq!(delete(&listed_token()), [204]);
}

#[test]
fn change_token_of_a_search_result_notices_edits_and_replacements() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let apply = |change: Value| statuses(&update(&world, &ann, &[], &json!([change])));
    let delete =
        |token: Value| apply(json!({ "op": "delete", "path": "plan", "if_change_token": token }));
    let token = || read(&world, &ann, "search?q=plan")["items"][0]["change_token"].clone();

    for op in ["add", "mkdir"] {
        for path in ["plan", "new"] {
            apply(json!({ "op": op, "path": path, "content": "" }));
        }
        let seen = token();
        apply(json!({ "op": "rename", "path": "new", "to": "plan", "on_conflict": "replace" }));
        assert_eq!(delete(seen), [412], "{op}");

        let seen = token();
        let path = if op == "add" { "plan" } else { "plan/x" };
        apply(json!({ "op": "add", "path": path, "content": "eA==", "on_conflict": "replace" }));
        assert_eq!(delete(seen), [412], "{op}");
        assert_eq!(delete(token()), [204], "{op}");
    }
}

#[test]
fn no_change_replaces_a_file_without_write_bits() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let apply = |change: Value| statuses(&update(&world, &ann, &[], &json!([change])));
    for path in ["original", "new"] {
        apply(json!({ "op": "add", "path": path, "content": "" }));
    }
    let node = world
        .drive
        .lookup(ROOT, &name("original"))
        .expect("it exists")
        .id;
    let attrs = Attrs {
        mode: Some(0o444),
        ..Attrs::default()
    };
    world.commit(vec![Op::SetAttrs { node, attrs }]);

    for op in ["copy", "rename"] {
        let change = json!({ "op": op, "path": "new", "to": "original", "on_conflict": "replace" });
        assert_eq!(apply(change), [403], "{op}");
    }
    assert_eq!(
        apply(json!({ "op": "update", "path": "original", "content": "" })),
        [403]
    );
}
