//! Tests files over the REST API: metadata, folder listings in every sort order, and history.

use super::{KEY, caller, ok, send};
use crate::support::{TestResponse, World, actor, name, random};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use larder_core::{ChunkId, Manifest, NodeId};
use larder_drive::{CopyDepth, LockRequest};
use larder_services::Caller;
use larder_store::Op;
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;
pub(super) const UPDATE: &str = "/api/projects/home/changes";

pub(super) fn read(world: &World, requester: &Caller, path: &str) -> Value {
    ok(
        world,
        requester,
        &format!("GET /api/projects/home/{path}"),
        Value::Null,
    )
}

pub(super) fn update(
    world: &World,
    requester: &Caller,
    headers: &[(&str, &str)],
    deltas: &Value,
) -> TestResponse {
    send(
        world,
        Ok(requester),
        &format!("POST {UPDATE}"),
        headers,
        &json!({ "deltas": deltas }),
    )
}

pub(super) fn statuses(response: &TestResponse) -> Vec<u64> {
    let response = response.json();
    let results = response["results"]
        .as_array()
        .unwrap_or_else(|| panic!("{response}"));
    results
        .iter()
        .map(|result| result["status"].as_u64().expect("there is a status"))
        .collect()
}

pub(super) fn content(text: &str) -> String {
    STANDARD.encode(text)
}

pub(super) fn names(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().expect("there is a list").iter();
    items
        .map(|item| item["name"].as_str().expect("there is a name"))
        .collect()
}

#[test]
fn file_metadata_depends_on_the_caller() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    let folder = world.folder(ROOT, "Photos 100%");
    let file = world.put(folder.id, "ä.jpg", b"picture");
    let described = read(&world, &ann, "files/Photos%20100%25/%C3%A4.jpg");
    let expected = json!({
        "id": file.id.to_string(),
        "path": "Photos 100%/ä.jpg",
        "name": "ä.jpg",
        "type": "file",
        "size": 7,
        "items": null,
        "total_size": null,
        "hash": ChunkId::from_body(b"picture").to_string(),
        "mime_type": "image/jpeg",
        "modified_at": "2026-01-01T00:00:00Z",
        "version": file.version,
        "change_token": described["change_token"].as_u64().expect("a writer gets a token"),
        "permissions": ["read", "write"],
        "locked_by": null,
        "residency": "available",
        "held_by": [],
    });
    assert_eq!(described, expected);

    let request = LockRequest {
        root: folder.id,
        deep: true,
        shared: false,
        owner_xml: String::new(),
        timeout_s: 60,
    };
    world
        .drive
        .locks()
        .acquire(&actor(), request)
        .expect("the folder is locked");
    let described = read(&world, &vic, "files/Photos%20100%25/%C3%A4.jpg");
    assert_eq!(
        (&described["permissions"], &described["locked_by"]),
        (&json!(["read"]), &json!("ann"))
    );
    assert_eq!(
        read(&world, &vic, "entries?path=Photos%20100%25")["items"][0],
        described
    );
    let project = read(&world, &ann, "files/");
    assert_eq!(
        (&project["type"], &project["items"]),
        (&json!("folder"), &json!(1))
    );
}

#[test]
fn large_files_report_the_hash_of_their_current_content() {
    let world = World::new();
    let vic = caller(&world, "vic");
    let hash_of = |file: &str| read(&world, &vic, &format!("files/{file}"))["hash"].clone();
    let compute_hashes = || while !world.drive.hashes().compute_some() {};
    let [old, new] = [5 << 20, 3 << 20].map(random);
    let [old_hash, new_hash] =
        [&old, &new].map(|bytes| json!(ChunkId::from_body(bytes).to_string()));
    let video = world.put(ROOT, "film", &old);
    let mut sparse = Manifest::default();
    sparse.push(ChunkId::HOLE, 70 << 20);
    let zeros = json!(ChunkId::from_body(&vec![0; 70 << 20]).to_string());
    let sparse = sparse
        .to_root(|_, _| Ok(()))
        .expect("the manifest root is built");
    let empty = world.put(ROOT, "sparse", b"");
    let mtime = empty.mtime;
    world.commit(vec![Op::SetContent {
        node: empty.id,
        root: sparse,
        mtime,
        interim: None,
        base: None,
    }]);
    assert_eq!(["film", "sparse"].map(hash_of), [Value::Null, Value::Null]);
    compute_hashes();
    assert_eq!(["film", "sparse"].map(hash_of), [old_hash.clone(), zeros]);
    assert_eq!(
        read(&world, &vic, "files-paginated")["items"][0]["hash"],
        old_hash
    );

    let to = (ROOT, name("copy"));
    let copy = world
        .drive
        .copy(&actor(), video.id, CopyDepth::Infinity, to);
    copy.expect("the file is copied");
    world.put(ROOT, "film", &new);
    assert_eq!(["copy", "film"].map(hash_of), [old_hash, Value::Null]);
    compute_hashes();
    assert_eq!(hash_of("film"), new_hash);
}

#[test]
fn an_id_finds_a_moved_file_but_not_a_deleted_one() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let post = |path: &str, body: Value| {
        let line = format!("POST /api/projects/home/{path}");
        send(&world, Ok(&ed), &line, &[], &body)
    };
    world.put(ROOT, "a", b"123");
    let id = post("entries/lookup", json!({"paths": ["a"]})).json()["items"][0]["id"].clone();
    let find = || post("entries/lookup", json!({"ids": [id, "999999", "x"]})).json();

    let rename = json!({"op": "rename", "path": "a", "to": "b"});
    post("changes", json!({"deltas": [rename]}));
    world.put(ROOT, "a", b"another file");
    let found = find();
    assert_eq!(found["items"][0]["path"], "b");
    assert_eq!([&found["items"][1], &found["items"][2]], [&Value::Null; 2]);

    let delete = json!({"op": "delete", "path": "b"});
    post("changes", json!({"deltas": [delete]}));
    assert_eq!(find()["items"], json!([null, null, null]));
    post("entries/lookup", json!({"ids": vec!["1"; 1001]})).assert_problem(400, "invalid");
}

#[test]
fn paths_can_be_looked_up_in_a_batch() {
    let world = World::new();
    let vic = caller(&world, "vic");
    let folder = world.folder(ROOT, "folder");
    world.put(folder.id, "a", b"123");
    let find = |paths: Value| {
        let line = "POST /api/projects/home/entries/lookup";
        send(&world, Ok(&vic), line, &[], &json!({ "paths": paths }))
    };
    let found = find(json!([
        "folder/a",
        "folder/b",
        "folder/a/b",
        "../a",
        "folder"
    ]))
    .json();
    let sizes: Vec<&Value> = found["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|one| &one["size"])
        .collect();
    assert_eq!(json!(sizes), json!([3, null, null, null, 0]));
    assert_eq!(
        find(json!(vec!["x"; 1000])).json()["items"],
        json!(vec![Value::Null; 1000])
    );
    find(json!(vec!["x"; 1001])).assert_problem(400, "invalid");
}

#[test]
fn long_lists_are_compressed_for_clients_that_accept_it() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let list = |codings: &str| {
        let line = "GET /api/projects/home/entries";
        send(
            &world,
            Ok(&ann),
            line,
            &[("Accept-Encoding", codings)],
            &Value::Null,
        )
    };
    assert_eq!(
        list("gzip").header("content-encoding"),
        None,
        "a short list is not compressed"
    );
    (0..50).for_each(|number| drop(world.put(ROOT, &format!("file {number}"), b"")));
    let plain = list("br");
    for (codings, coding, start) in [
        ("gzip, deflate, br", "gzip", &[0x1f, 0x8b][..]),
        ("gzip, zstd", "zstd", &[0x28, 0xb5]),
    ] {
        let compressed = list(codings);
        assert_eq!(
            (
                compressed.header("content-encoding"),
                compressed.header("vary")
            ),
            (Some(coding), Some("accept-encoding"))
        );
        assert!(
            compressed.body.starts_with(start) && compressed.body.len() < plain.body.len() / 5,
            "{coding}"
        );
    }
}

#[test]
fn folders_are_listed_in_every_order() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for (file, size) in [("a", 3), ("b", 1), ("c", 2), ("d", 1), ("e", 0)] {
        world.clock.advance(1_000_000_000);
        world.put(ROOT, file, &vec![0; size]);
    }
    world.draft(ROOT, "cc");
    let old = read(&world, &ann, "files-paginated?sort=size");
    let mut expected = read(&world, &ann, "entries?sort=size");
    for entry in expected["items"].as_array_mut().expect("there is a list") {
        entry["path"] = json!(format!(
            "/{}",
            entry["path"].as_str().expect("there is a path")
        ));
    }
    assert_eq!(
        old, expected,
        "the Sync/Transfer specification has a different URL, and paths with a leading slash"
    );
    for (order, expected) in [
        ("", "abcde"),
        ("order=desc", "edcba"),
        ("sort=size", "ebdca"),
        ("sort=size&order=desc", "acdbe"),
        ("sort=modified_at", "abcde"),
        ("sort=modified_at&order=desc", "edcba"),
    ] {
        let mut seen = String::new();
        let mut cursor = String::new();
        loop {
            let page = read(&world, &ann, &format!("entries?limit=2&{order}{cursor}"));
            assert_eq!(
                (&page["offset"], &page["total"]),
                (&json!(seen.len()), &json!(5))
            );
            seen.extend(names(&page));
            let Some(next) = page["next_cursor"].as_str() else {
                break;
            };
            cursor = format!("&cursor={next}");
        }
        assert_eq!(seen, expected, "{order}");
        let last = read(&world, &ann, &format!("entries?offset=3&{order}"));
        assert_eq!(
            (names(&last).concat(), &last["next_cursor"]),
            (expected[3..].to_owned(), &Value::Null)
        );
    }
    for (query, expected) in [
        ("from=bb", "cde"),
        ("from=c&order=desc", "cba"),
        ("offset=9", ""),
    ] {
        assert_eq!(
            names(&read(&world, &ann, &format!("entries?{query}"))).concat(),
            expected,
            "{query}"
        );
    }
    let wrong = [
        "sort=color",
        "order=up",
        "path=a/../b",
        "offset=-1",
        "offset=1&from=a",
        "from=a&sort=size",
    ];
    for wrong in wrong {
        let line = format!("GET /api/projects/home/entries?{wrong}");
        send(&world, Ok(&ann), &line, &[], &Value::Null).assert_problem(400, "invalid");
    }
}

#[test]
fn folders_come_first_and_names_sort_naturally_now_and_in_the_past() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for folder in ["Zoo10", "zoo9"] {
        world.folder(ROOT, folder);
    }
    for file in ["Bank10", "Bank2", "apple"] {
        world.put(ROOT, file, b"");
    }
    world.clock.advance(2_000_000_000);
    for at in ["", "&at=2026-01-01T00:00:01Z"] {
        for (query, expected) in [
            ("sort=name", "zoo9 Zoo10 apple Bank2 Bank10"),
            ("order=desc", "Zoo10 zoo9 Bank10 Bank2 apple"),
            ("sort=size&order=desc", "Zoo10 zoo9 Bank10 Bank2 apple"),
            ("type=folder", "zoo9 Zoo10"),
            ("from=bank1", "Bank10"),
            ("from=Z&limit=1", "zoo9"),
        ] {
            let page = read(&world, &ann, &format!("entries?{query}{at}"));
            assert_eq!(names(&page).join(" "), expected, "{query}{at}");
        }
    }
}

#[test]
fn finder_clutter_is_hidden_unless_it_is_requested() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let folder = world.folder(ROOT, "trip");
    for file in [".DS_Store", "._sea.jpg", "sea.jpg"] {
        world.put(folder.id, file, b"x");
    }
    let listing = read(&world, &ann, "entries?path=trip");
    assert_eq!(
        (names(&listing), &listing["total"]),
        (vec!["sea.jpg"], &json!(1))
    );
    assert_eq!(read(&world, &ann, "files/trip")["items"], 1);
    assert_eq!(
        names(&ok(&world, &ann, "GET /api/recent", Value::Null)),
        ["sea.jpg"]
    );
    assert_eq!(names(&read(&world, &ann, "search?q=s")), ["sea.jpg"]);
    assert_eq!(names(&read(&world, &ann, "search?q=._")), ["._sea.jpg"]);
    assert_eq!(read(&world, &ann, "files/trip/.DS_Store")["size"], 1);
}

#[test]
fn past_listing_counts_what_a_folder_held_then() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let folder = world.folder(ROOT, "trip");
    for file in ["a", "b", "._b"] {
        world.put(folder.id, file, b"x");
    }
    world.clock.advance(600_000_000_000);
    for path in ["trip/a", "trip/b", "trip/._b", "trip"] {
        assert_eq!(
            statuses(&update(
                &world,
                &ann,
                &[],
                &json!([{ "op": "delete", "path": path }])
            )),
            [204]
        );
    }
    let then = "2026-01-01T00:00:01Z";
    let listing = read(&world, &ann, &format!("entries?at={then}"));
    let folder = &listing["items"][0];
    assert_eq!(
        (&folder["items"], &folder["modified_at"]),
        (&json!(2), &json!(then))
    );
}

#[test]
fn deleted_files_can_be_restored_or_purged() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let folder = world.folder(ROOT, "folder");
    for file in ["a", "b", "c"] {
        world.put(folder.id, file, file.as_bytes());
        let deltas = json!([{ "op": "delete", "path": format!("folder/{file}") }]);
        assert_eq!(statuses(&update(&world, &ed, &[], &deltas)), [204]);
    }
    // The ids stay valid when the folder is renamed.
    let deltas = json!([{ "op": "rename", "path": "folder", "to": "renamed" }]);
    assert_eq!(statuses(&update(&world, &ed, &[], &deltas)), [200]);
    let trash = || read(&world, &ed, "trash?path=renamed");
    let listed = trash();
    let paths: Vec<&Value> = listed["items"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(|deleted| &deleted["path"])
        .collect();
    assert_eq!(paths, ["renamed/a", "renamed/b", "renamed/c"]);
    let line = |method: &str, index: usize, rest: &str| {
        let id = listed["items"][index]["id"]
            .as_str()
            .expect("there is an id");
        format!("{method} /api/projects/home/trash/{id}{rest}")
    };

    let restored = ok(&world, &ed, &line("POST", 0, "/restore"), Value::Null);
    assert_eq!(restored["file"]["path"], "renamed/a");
    let restored = ok(
        &world,
        &ed,
        &line("POST", 1, "/restore?to=elsewhere"),
        Value::Null,
    );
    assert_eq!(restored["file"]["path"], "elsewhere");
    send(
        &world,
        Ok(&ed),
        &line("POST", 0, "/restore"),
        &[],
        &Value::Null,
    )
    .assert_problem(404, "not-found");
    send(&world, Ok(&ed), &line("DELETE", 2, ""), &[], &Value::Null).assert_problem(403, "denied");
    ok(&world, &ann, &line("DELETE", 2, ""), Value::Null);
    assert_eq!(trash()["items"], json!([]));
    send(
        &world,
        Ok(&ed),
        &line("POST", 2, "/restore"),
        &[],
        &Value::Null,
    )
    .assert_problem(404, "not-found");
}

#[test]
fn earlier_versions_can_be_listed_and_restored() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for text in ["1", "22", "333"] {
        world.clock.advance(1_000_000_000);
        world.put(ROOT, "file", text.as_bytes());
    }
    let first = read(&world, &ann, "versions?path=file&limit=2");
    let next = first["next_cursor"].as_str().expect("there is a cursor");
    let second = read(
        &world,
        &ann,
        &format!("versions?path=file&limit=2&cursor={next}"),
    );
    let sizes: Vec<&Value> = [&first, &second]
        .into_iter()
        .flat_map(|page| page["items"].as_array().expect("there is a list"))
        .map(|version| &version["size"])
        .collect();
    assert_eq!(
        (sizes, &second["next_cursor"]),
        (vec![&json!(3), &json!(2), &json!(1)], &Value::Null)
    );

    let restore = |body: Value| {
        world.clock.advance(1_000_000_000);
        ok(
            &world,
            &ann,
            "POST /api/projects/home/versions/restore",
            body,
        )
    };
    let since = &second["items"][0]["since"];
    assert_eq!(
        restore(json!({ "path": "file", "at": since }))["file"]["size"],
        1
    );
    assert_eq!(
        restore(json!({ "path": "file", "number": 2 }))["file"]["size"],
        2
    );
}

#[test]
fn retried_restore_is_idempotent() {
    let world = World::new();
    let ann = caller(&world, "ann");
    let post = |path: &str, body: Value| {
        world.clock.advance(1_000_000_000);
        send(
            &world,
            Ok(&ann),
            &format!("POST /api/projects/home/{path}"),
            &[KEY],
            &body,
        )
    };
    for text in ["right", "wrong"] {
        world.clock.advance(1_000_000_000);
        world.put(ROOT, "file", text.as_bytes());
    }
    // The response is lost, and the client retries the request.
    let [first, again] = [(); 2].map(|()| post("versions/restore", json!({ "path": "file" })));
    assert_eq!((first.status, &first.body), (200, &again.body));
    assert_eq!(super::uploads::read(&world, "file"), b"right");

    assert_eq!(
        statuses(&update(
            &world,
            &ann,
            &[],
            &json!([{ "op": "delete", "path": "file" }])
        )),
        [204]
    );
    let deleted = read(&world, &ann, "trash")["items"][0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    let [first, again] = [(); 2].map(|()| post(&format!("trash/{deleted}/restore"), Value::Null));
    assert_eq!((first.status, &first.body), (200, &again.body));
    post(&format!("trash/{deleted}/restore?to=other"), Value::Null).assert_problem(422, "invalid");
}

/// Moves `file` from the root to a path that is 125 KB long.
fn move_deep(world: &World) {
    let long = "x".repeat(250);
    let deepest = (0..500).fold(ROOT, |folder, _| world.folder(folder, &long).id);
    let [from, to] = [ROOT, deepest].map(|folder| (folder, name("file")));
    world
        .drive
        .rename(&actor(), from, to)
        .expect("the file is moved");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn share_links_with_long_paths_are_listed_in_short_pages() {
    let world = World::new();
    let ann = caller(&world, "ann");
    world.put(ROOT, "file", b"1");
    for _ in 0..3 {
        ok(
            &world,
            &ann,
            "POST /api/projects/home/shares",
            json!({ "path": "file" }),
        );
    }
    move_deep(&world);
    let page = read(&world, &ann, "shares");
    assert_eq!(page["items"].as_array().map(Vec::len), Some(1));
    assert!(page["next_cursor"].is_string(), "the others follow");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn versions_with_long_paths_are_listed_in_short_pages() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for size in 1..=12 {
        world.put(ROOT, "file", &vec![0; size]);
        world.clock.advance(1_000_000_000);
    }
    move_deep(&world);
    let mut sizes = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = read(&world, &ann, &format!("versions?path=file{cursor}"));
        sizes.push(page["items"].as_array().expect("there is a list").len());
        let Some(next) = page["next_cursor"].as_str() else {
            break;
        };
        cursor = format!("&cursor={next}");
    }
    // Every version includes the file's current path, which is 125 KB long.
    assert_eq!(sizes, [9, 3]);
}

#[test]
fn owner_can_purge_a_single_version() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    for text in ["1", "22", "333"] {
        world.clock.advance(1_000_000_000);
        world.put(ROOT, "file", text.as_bytes());
    }
    let listed = read(&world, &ann, "versions?path=file");
    let until = |index: usize| {
        listed["items"][index]["until"]
            .as_str()
            .unwrap_or("2026-01-01T00:00:00Z")
    };
    let line = |until: &str| format!("DELETE /api/projects/home/versions?path=file&until={until}");
    send(&world, Ok(&ed), &line(until(1)), &[], &Value::Null).assert_problem(403, "denied");
    ok(&world, &ann, &line(until(1)), Value::Null);
    // Deleting the same version again fails, and so does deleting the current version, which has no
    // end time.
    for index in [1, 0] {
        send(&world, Ok(&ann), &line(until(index)), &[], &Value::Null)
            .assert_problem(404, "not-found");
    }
    let remaining = read(&world, &ann, "versions?path=file");
    let remaining = remaining["items"].as_array().expect("there is a list");
    let sizes: Vec<&Value> = remaining.iter().map(|version| &version["size"]).collect();
    assert_eq!(sizes, [&json!(3), &json!(1)]);
}

#[test]
fn purging_all_versions_is_audited_without_the_path() {
    let world = World::new();
    let ann = caller(&world, "ann");
    for text in ["1", "22", "333"] {
        world.clock.advance(1_000_000_000);
        world.put(ROOT, "diary", text.as_bytes());
    }
    let line = |path: &str| format!("DELETE /api/projects/home/versions/all?path={path}");
    assert_eq!(
        ok(&world, &ann, &line("diary"), Value::Null),
        json!({ "purged": 2, "kept": 0 })
    );
    assert_eq!(
        read(&world, &ann, "versions?path=diary")["items"]
            .as_array()
            .map(Vec::len),
        Some(1)
    );
    send(&world, Ok(&ann), &line("nothing"), &[], &Value::Null).assert_problem(404, "not-found");
    let events = ok(&world, &ann, "GET /api/audit?project=home", Value::Null);
    assert_eq!(events["items"][0]["event"], "history-purged");
    assert!(!events.to_string().contains("diary"), "{events}");
}

#[test]
fn common_rejections_have_their_own_codes() {
    let world = World::new();
    let [ann, vic] = ["ann", "vic"].map(|user| caller(&world, user));
    ok(
        &world,
        &ann,
        "POST /api/projects",
        json!({ "name": "club" }),
    );
    let add = "POST /api/projects/club/members";
    for (requester, line, body, code) in [
        (
            &vic,
            "POST /api/projects/home/changes",
            json!({ "deltas": [] }),
            "role-required",
        ),
        (
            &ann,
            add,
            json!({ "user": "nobody", "role": "viewer" }),
            "user-not-found",
        ),
        (
            &ann,
            add,
            json!({ "user": "ann", "role": "viewer" }),
            "already-member",
        ),
        (
            &ann,
            "PATCH /api/projects/club/members/ann",
            json!({ "role": "viewer" }),
            "last-owner",
        ),
    ] {
        assert_eq!(
            send(&world, Ok(requester), line, &[], &body).json()["code"],
            code,
            "{line}"
        );
    }
}
