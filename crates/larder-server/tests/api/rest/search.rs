//! Tests search by name: what it matches, and that it returns only what the caller may see.

use super::{caller, ok, send};
use crate::support::{World, name};
use larder_api_common::rules::{self, RuleAuthor};
use larder_core::NodeId;
use larder_device_proto::WireRulesUpdate;
use larder_services::Caller;
use larder_store::Op;
use larder_store::catalog::Unlink;
use serde_json::{Value, json};

const ROOT: NodeId = NodeId::ROOT;

/// Returns the paths from all pages of a search.
fn search(world: &World, requester: &Caller, query: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut cursor = String::new();
    loop {
        let line = format!("GET /api/projects/home/search?{query}{cursor}");
        let page = ok(world, requester, &line, Value::Null);
        let items = page["items"].as_array().expect("there is a list").iter();
        paths.extend(items.map(|item| item["path"].as_str().expect("there is a path").to_owned()));
        let Some(next) = page["next_cursor"].as_str() else {
            return paths;
        };
        cursor = format!("&cursor={next}");
    }
}

/// Creates files whose names contain some form of `été`, and some other files. Returns the folder
/// that holds most of the matches.
fn make_files(world: &World) -> NodeId {
    let folder = world.folder(ROOT, "Photos").id;
    world.put(ROOT, "\u{e9}t\u{e9}.txt", b"1");
    world.put(ROOT, "letter", b"1");
    world.draft(ROOT, "ete.part");
    for file in ["ETE 2.JPG", "E\u{301}te.jpg", "et"] {
        world.put(folder, file, b"1");
    }
    folder
}

static MATCHES: [&str; 3] = [
    "\u{e9}t\u{e9}.txt",
    "Photos/ETE 2.JPG",
    "Photos/E\u{301}te.jpg",
];

#[test]
fn search_ignores_case_and_accents() {
    let world = World::new();
    let vic = caller(&world, "vic");
    let folder = make_files(&world);
    for query in [
        "q=ete",
        "q=%C3%89T%C3%89",
        "q=Ete%CC%81&limit=1",
        "q=ete&limit=2",
    ] {
        assert_eq!(search(&world, &vic, query), MATCHES, "{query}");
    }
    assert_eq!(search(&world, &vic, "q=photo"), ["Photos"]);
    assert_eq!(search(&world, &vic, "q=ete%00"), [""; 0]);
    let one = ok(
        &world,
        &vic,
        "GET /api/projects/home/search?q=2.j",
        Value::Null,
    )["items"][0]
        .clone();
    let file = ok(
        &world,
        &vic,
        "GET /api/projects/home/files/Photos/ETE%202.JPG",
        Value::Null,
    );
    assert_eq!(one, file);

    world.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("Photos"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(search(&world, &vic, "q=ete"), MATCHES[..1]);
    world.commit(vec![Op::Undelete {
        node: folder,
        to: (ROOT, name("Old")),
    }]);
    assert_eq!(
        search(&world, &vic, "q=ete&limit=1")[1..],
        ["Old/ETE 2.JPG", "Old/E\u{301}te.jpg"]
    );

    let line = "GET /api/projects/home/search";
    send(&world, Ok(&vic), line, &[], &Value::Null).assert_problem(400, "invalid");
    let cursor =
        ok(&world, &vic, &format!("{line}?q=ete&limit=1"), Value::Null)["next_cursor"].clone();
    let other = format!(
        "{line}?q=et&cursor={}",
        cursor.as_str().expect("there is a cursor")
    );
    send(&world, Ok(&vic), &other, &[], &Value::Null).assert_problem(400, "invalid");
}

#[test]
fn search_respects_selective_sync_rules() {
    let world = World::new();
    make_files(&world);
    let secret = world.device("ed");
    let device = world
        .services
        .callers()
        .token_caller(secret.trim_start_matches("Bearer "));
    let device = device
        .expect("the record is readable")
        .expect("the token is known");
    assert_eq!(search(&world, &device, "q=ete"), MATCHES);
    let token = device.token().expect("the caller is a device").clone();
    for (version, (text, expected)) in [
        ("exclude Photos\n", &MATCHES[..1]),
        ("exclude *.txt\n", &MATCHES[1..]),
    ]
    .into_iter()
    .enumerate()
    {
        let update = WireRulesUpdate {
            text: text.to_owned(),
            version: version as u64,
        };
        let author = RuleAuthor {
            user: "ed",
            device: "",
        };
        rules::set(&world.drive, &token, update, &author).expect("the rules are set");
        assert_eq!(search(&world, &device, "q=ete"), expected, "{text}");
    }
    let ed = caller(&world, "ed");
    assert_eq!(
        search(&world, &ed, "q=ete"),
        MATCHES,
        "the rules are for the device only"
    );
}

#[test]
fn global_search_ranks_the_best_matches_first() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    world.put(ROOT, "Old plan.pdf", b"1");
    world.put(ROOT, "Planets.jpg", b"1");
    world.clock.advance(60_000_000_000);
    world.put(ROOT, "New plan.md", b"1");
    let new = ok(
        &world,
        &ann,
        "GET /api/projects/home/files/New%20plan.md?meta",
        Value::Null,
    );
    let since = new["modified_at"].as_str().expect("there is a time");
    ok(&world, &ed, "POST /api/projects", json!({ "name": "club" }));
    let folder = json!({ "deltas": [{ "op": "mkdir", "path": "PLANS" }] });
    ok(&world, &ed, "POST /api/projects/club/files/update", folder);
    let names = |requester: &Caller, query: &str| {
        let results = ok(
            &world,
            requester,
            &format!("GET /api/search?q=plan{query}"),
            Value::Null,
        );
        let items = results["items"].as_array().expect("there is a list").iter();
        let names: Vec<String> = items
            .map(|item| item["name"].as_str().unwrap_or_default().into())
            .collect();
        (names.join(", "), results["total"].as_u64())
    };
    assert_eq!(
        names(&ed, ""),
        (
            "PLANS, Planets.jpg, New plan.md, Old plan.pdf".into(),
            Some(4)
        )
    );
    assert_eq!(
        names(&ann, "&limit=1"),
        ("Planets.jpg".into(), Some(3)),
        "other users' projects are not searched"
    );
    assert_eq!(
        names(&ed, "&kind=document"),
        ("New plan.md, Old plan.pdf".into(), Some(2))
    );
    assert_eq!(names(&ed, "&project=club"), ("PLANS".into(), Some(1)));
    assert_eq!(
        names(&ed, &format!("&changed_since={since}&kind=document")),
        ("New plan.md".into(), Some(1))
    );
    send(
        &world,
        Ok(&ed),
        "GET /api/search?q=a&kind=music",
        &[],
        &Value::Null,
    )
    .assert_problem(400, "invalid");
}

#[test]
fn stars_belong_to_a_user_and_follow_the_file() {
    let world = World::new();
    let [ann, ed] = ["ann", "ed"].map(|user| caller(&world, user));
    let file = world.put(ROOT, "letter", b"1");
    let star = format!("/api/projects/home/stars/{}", file.id);
    ok(&world, &ed, &format!("PUT {star}"), Value::Null);
    let rename = json!({ "deltas": [{ "op": "rename", "path": "letter", "to": "Letter 1" }] });
    ok(&world, &ed, "POST /api/projects/home/files/update", rename);
    let starred = |requester: &Caller| {
        ok(&world, requester, "GET /api/stars?limit=1", Value::Null)["items"].clone()
    };
    assert_eq!(
        (starred(&ed)[0]["path"].clone(), starred(&ann)),
        (json!("Letter 1"), json!([]))
    );
    ok(&world, &ed, &format!("DELETE {star}"), Value::Null);
    assert_eq!(starred(&ed), json!([]));
    send(
        &world,
        Ok(&ed),
        "PUT /api/projects/home/stars/x",
        &[],
        &Value::Null,
    )
    .assert_problem(404, "not-found");
}

#[test]
fn recent_files_are_listed_newest_first() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let advance_one_second = || world.clock.advance(1_000_000_000);
    let folder = world.folder(ROOT, "Old");
    world.put(folder.id, "a", b"1");
    advance_one_second();
    world.put(ROOT, "b", b"1");
    let paths = |query: &str| {
        let results = ok(&world, &ed, &format!("GET /api/recent{query}"), Value::Null);
        let items = results["items"].as_array().expect("there is a list").iter();
        items
            .map(|item| item["path"].as_str().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        paths(""),
        ["b", "Old/a"],
        "includes files from before the first query"
    );
    advance_one_second();
    world.put(folder.id, "a", b"2");
    advance_one_second();
    ok(&world, &ed, "POST /api/projects", json!({ "name": "club" }));
    let file = json!({ "deltas": [{ "op": "add", "path": "c", "content": "" }] });
    ok(&world, &ed, "POST /api/projects/club/files/update", file);
    assert_eq!(paths(""), ["c", "Old/a", "b"]);
    assert_eq!(paths("?limit=1"), ["c"]);
    world.commit(vec![Op::Unlink {
        parent: ROOT,
        name: name("Old"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(paths(""), ["c", "b"]);
}
