//! Nodes, folder listings and path lookups, and the permissions they require.

use crate::support;
use crate::support::{World, name};
use larder_core::{ErrorKind, NodeId, ProjectNumber};
use larder_store::Op;
use larder_store::catalog::{Unlink, XattrMode, moves};
use larder_testkit::faulty::StoreCall;
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn names(page: &Value) -> Vec<&str> {
    let entries = page["entries"].as_array().expect("there is a list").iter();
    entries
        .map(|entry| entry["name"].as_str().expect("there is a name"))
        .collect()
}

#[test]
fn a_device_can_read_its_project() {
    let world = World::new();
    for (user, role) in [("ann", "owner"), ("ed", "editor"), ("vic", "viewer")] {
        let project = world.get(&world.device(user), "").json();
        assert_eq!(
            (&project["role"], &project["root"]["id"]),
            (&json!(role), &json!("1"))
        );
        assert!(
            project["root"].get("name").is_none() && project["cursor"].is_string(),
            "{project}"
        );
    }
    let ann = world.device("ann");
    world
        .send(
            "GET",
            "/api/v1/projects/work",
            &[("Authorization", &ann)],
            b"",
        )
        .assert_problem(404, "not-found");
}

#[test]
fn listings_continue_after_the_given_name() {
    let world = World::new();
    let vic = world.device("vic");
    for file in ["b", "a", "ä", "c", "50%"] {
        world.put(NodeId::ROOT, file, b"x");
    }
    world
        .drive
        .make_folder(&support::actor(), NodeId::ROOT, name(b"\xff\n"), 0o755)
        .expect("it is created");
    let all = world.get(&vic, "/nodes/1/entries").json();
    assert_eq!(names(&all), ["50%25", "a", "b", "c", "ä", "%FF\n"]);
    assert_eq!(all["more"], false);
    let mut after = String::new();
    for (at, expected) in ["50%25", "a", "b", "c", "ä", "%FF\n"].iter().enumerate() {
        let page = world
            .get(&vic, &format!("/nodes/1/entries?limit=1{after}"))
            .json();
        assert_eq!(
            (names(&page), &page["more"]),
            (vec![*expected], &json!(at < 5)),
            "{after}"
        );
        let encoded: String = expected
            .bytes()
            .map(|byte| format!("%{byte:02x}"))
            .collect();
        after = format!("&after={encoded}");
    }
    assert_eq!(
        names(&world.get(&vic, "/nodes/1/entries?after=b").json()),
        ["c", "ä", "%FF\n"]
    );
    assert_eq!(
        names(&world.get(&vic, "/nodes/1/entries?after=bb").json()),
        ["c", "ä", "%FF\n"]
    );
    let end = world.get(&vic, "/nodes/1/entries?after=%25FF%25FF").json();
    assert_eq!(end, json!({ "entries": [], "more": false }));
}

#[test]
fn long_listings_are_compressed_on_request() {
    let world = World::new();
    let ann = world.device("ann");
    for file in 0..100 {
        world.put(NodeId::ROOT, &file.to_string(), b"x");
    }
    for path in ["nodes/1/entries", "changes?after="] {
        let path = format!("/api/v1/projects/home/{path}");
        let get = |codings: &str| {
            let headers = [
                ("Authorization", ann.as_str()),
                ("Accept-Encoding", codings),
            ];
            world.send("GET", &path, &headers, b"")
        };
        let plain = get("gzip, zstd;q=0");
        let compressed = get("gzip, zstd");
        assert_eq!(
            (plain.status, plain.header("content-encoding")),
            (200, None),
            "{path}"
        );
        assert_eq!(
            (compressed.status, compressed.header("content-encoding")),
            (200, Some("zstd")),
            "{path}"
        );
        assert!(
            compressed.body.len() * 3 < plain.body.len(),
            "{path}: {} bytes",
            compressed.body.len()
        );
        assert!(
            zstd::decode_all(&compressed.body[..]).expect("the stream is valid") == plain.body,
            "{path}"
        );
    }
}

#[test]
fn drafts_are_hidden_and_do_not_shorten_pages() {
    let world = World::new();
    let ann = world.device("ann");
    let drafts: Vec<NodeId> = ["a", "b", "c"]
        .into_iter()
        .map(|file| world.draft(NodeId::ROOT, file))
        .collect();
    world.put(NodeId::ROOT, "d", b"x");
    let page = world.get(&ann, "/nodes/1/entries?limit=2").json();
    assert_eq!((names(&page), &page["more"]), (vec!["d"], &json!(false)));
    world
        .get(&ann, &format!("/nodes/{}", drafts[0]))
        .assert_problem(404, "not-found");
    let path = world.get(&ann, "/nodes/1/lookup?path=a").json();
    assert_eq!(path, json!({ "entries": [], "complete": false }));
    let changes = world.get(&ann, "/changes?after=").json();
    assert!(!changes.to_string().contains("\"a\""), "{changes}");
}

#[test]
fn a_lookup_returns_the_existing_part_of_a_path() {
    let world = World::new();
    let ann = world.device("ann");
    let a = world.folder(NodeId::ROOT, "a");
    let b = world.folder(a.id, "b 1");
    world.put(b.id, "c", b"x");
    let lookup = |from: NodeId, path: &str| {
        world
            .get(&ann, &format!("/nodes/{from}/lookup?path={path}"))
            .json()
    };
    let full_lookup = lookup(NodeId::ROOT, "a/b%201/c");
    assert_eq!(
        (names(&full_lookup), &full_lookup["complete"]),
        (vec!["a", "b 1", "c"], &json!(true))
    );
    assert_eq!(full_lookup["entries"][2]["node"]["file"]["size"], "1");
    for (path, found) in [("a/x/c", 1), ("a/b%201/x", 2), ("a/b%201/c/d", 3), ("x", 0)] {
        let part = lookup(NodeId::ROOT, path);
        assert_eq!(
            (names(&part).len(), &part["complete"]),
            (found, &json!(false)),
            "{path}"
        );
    }
    assert_eq!(lookup(a.id, "b%201")["complete"], true);
    assert_eq!(lookup(a.id, ""), json!({ "entries": [], "complete": true }));
    world
        .get(&ann, "/nodes/4/lookup?path=x")
        .assert_problem(409, "not-a-directory");
}

#[test]
fn deleted_nodes_are_not_found() {
    let world = World::new();
    let ann = world.device("ann");
    let folder = world.folder(NodeId::ROOT, "folder");
    world.put(folder.id, "f", b"x");
    let name = name("folder");
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name,
        mode: Unlink::Tree,
    }]);
    for path in ["", "/entries", "/lookup?path=f"] {
        world
            .get(&ann, &format!("/nodes/{}{path}", folder.id))
            .assert_problem(404, "not-found");
    }
}

#[test]
fn invalid_request_errors_name_the_field() {
    let world = World::new();
    let ann = world.device("ann");
    world.put(NodeId::ROOT, "f", b"x");
    let long = format!("/nodes/1/entries?after={}", "x".repeat(256));
    let deep = format!("/nodes/1/lookup?path={}x", "x/".repeat(2048));
    for (path, field) in [
        ("/nodes/x", "node: "),
        ("/nodes/-1", "node: "),
        ("/nodes/99999999999999999999", "node: "),
        ("/nodes/1/entries?limit=0", "limit: "),
        ("/nodes/1/entries?limit=4097", "limit: "),
        ("/nodes/1/entries?limit=1&limit=2", "limit: "),
        ("/nodes/1/entries?after=..", "after: "),
        ("/nodes/1/entries?after=a%2Fb", "after: "),
        ("/nodes/1/entries?after=a%2500", "after: "),
        ("/nodes/1/entries?after=%2", "after: "),
        ("/nodes/1/entries?after=%FF", "after: "),
        (&long, "after: "),
        ("/nodes/1/lookup", "path: "),
        ("/nodes/1/lookup?path=a/../b", "path: "),
        ("/nodes/1/lookup?path=/a", "path: "),
        (&deep, "path: "),
        ("/changes", "after: "),
        ("/changes?after=!!", "after: "),
        ("/changes?after=AAAA", "after: "),
        ("/changes?after=AAAAAAAAAAAAAAAAAA==", "after: "),
    ] {
        let problem = world.get(&ann, path).assert_problem(400, "invalid");
        assert!(
            problem["detail"]
                .as_str()
                .expect("the value is a string")
                .starts_with(field),
            "{path}: {problem}"
        );
    }
    for path in [
        "/nodes/0",
        "/nodes/77",
        "/nodes/18446744073709551615",
        "/nodes",
        "/x",
        "/nodes/1/x",
    ] {
        world.get(&ann, path).assert_problem(404, "not-found");
    }
    world
        .get(&ann, "/nodes/2/entries")
        .assert_problem(409, "not-a-directory");
    for path in [
        "/api",
        "/api/",
        "/api/v2/devices",
        "/api/v1/project",
        "/api/v1/projects/home/nodes/1/../1",
    ] {
        world
            .send("GET", path, &[("Authorization", &ann)], b"")
            .assert_problem(404, "not-found");
    }
}

#[test]
fn damaged_xattr_is_reported_without_hiding_others() {
    let world = World::new();
    let ann = world.device("ann");
    let file = world.put(NodeId::ROOT, "f", b"body").id;
    let set = |name: &str| {
        let value = Some(b"1".to_vec());
        Op::SetXattr {
            node: file,
            name: name.into(),
            value,
            mode: XattrMode::Any,
        }
    };
    world.commit(vec![set("user.a"), set("user.b")]);
    let mut damaged = BTreeSet::new();
    // This request caches the device's access rights.
    assert_eq!(world.get(&ann, &format!("/nodes/{file}")).status, 200);
    // Fail each catalog read in turn, including the reads of both attribute values.
    for reads_before_failure in 0..10 {
        world
            .faults
            .fail(StoreCall::Read, reads_before_failure, 1, ErrorKind::Corrupt);
        let response = world.get(&ann, &format!("/nodes/{file}"));
        world.faults.clear();
        if response.status == 200 {
            let node = response.json();
            let reported_damaged = node["damaged_xattrs"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let intact_count = node["xattrs"].as_object().map_or(0, serde_json::Map::len);
            assert_eq!(intact_count + reported_damaged.len(), 2, "{node}");
            damaged.extend(
                reported_damaged
                    .iter()
                    .filter_map(Value::as_str)
                    .map(str::to_owned),
            );
        }
    }
    assert!(damaged.iter().eq(["user.a", "user.b"]), "{damaged:?}");
}

#[test]
fn wrong_method_response_lists_the_allowed_methods() {
    let world = World::new();
    for (method, path, allow) in [
        ("PUT", "/api/devices", "GET, POST"),
        ("PUT", "/api/devices/1", "GET, DELETE"),
        ("POST", "/api/v1/projects/home", "GET, HEAD"),
        ("GET", "/api/v1/projects/home/nodes/1/chunks", "POST"),
        ("HEAD", "/api/v1/news", "GET"),
        ("PROPFIND", "/api/v1/projects/home/nodes/1", "GET, HEAD"),
    ] {
        let response = world.send(method, path, &[], b"");
        response.assert_problem(405, "unsupported");
        assert_eq!(response.header("allow"), Some(allow), "{method} {path}");
    }
}

/// Lists subtrees. Returns the number of processed folders, and the names in each listed folder,
/// followed by `+` if it has more.
fn subtrees(world: &World, folders: &[NodeId], limit: usize) -> Value {
    let body =
        json!({ "folders": folders.iter().map(NodeId::to_string).collect::<Vec<_>>() }).to_string();
    let path = format!("/tree?limit={limit}");
    let tree = world
        .post(
            &world.device("vic"),
            &path,
            "application/json",
            body.as_bytes(),
        )
        .json();
    let pages = tree["folders"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(|folder| &folder["page"]);
    let pages =
        pages.map(|page| names(page).concat() + if page["more"] == true { "+" } else { "" });
    json!([tree["done"], pages.collect::<Vec<_>>()])
}

#[test]
fn subtrees_are_listed_breadth_first_up_to_the_limit() {
    let world = World::new();
    let [a, b] = ["a", "b"].map(|name| world.folder(NodeId::ROOT, name).id);
    let c = world.folder(a, "c").id;
    let [file, ..] =
        [(b, "d"), (b, "e"), (c, "f")].map(|(folder, name)| world.put(folder, name, b"x").id);
    world.draft(c, "draft");
    assert_eq!(
        subtrees(&world, &[NodeId::ROOT], 100),
        json!([1, ["ab", "c", "de", "f"]])
    );
    assert_eq!(
        subtrees(&world, &[NodeId::ROOT], 4),
        json!([1, ["ab", "c", "d+"]])
    );
    assert_eq!(subtrees(&world, &[b, a], 2), json!([1, ["de"]]));
    assert_eq!(
        subtrees(&world, &[file, NodeId(999), c, a, a], 100),
        json!([5, ["f", "c"]])
    );

    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("a"),
        mode: Unlink::Tree,
    }]);
    let root = larder_core::DrivePath::parse("").expect("the path is valid");
    let history = world.drive.history();
    let deleted = history
        .deleted_in(&root, None, 1)
        .expect("the folder is readable")
        .entries;
    history
        .purge_deleted(&support::actor(), &deleted[0].deletion)
        .expect("the folder is purged");
    assert_eq!(subtrees(&world, &[a, c], 100), json!([2, []]));
}

#[test]
fn subtrees_tell_damaged_folders_from_missing_ones() {
    let world = World::new();
    let ann = world.device("ann");
    // Fail each read in turn, until the fault gets past authentication.
    let response = (0..20).find_map(|passes| {
        world
            .faults
            .fail(StoreCall::Read, passes, 1, ErrorKind::Corrupt);
        let response = world.post(
            &ann,
            "/tree",
            "application/json",
            br#"{"folders":["1","999"]}"#,
        );
        (response.status == 200).then(|| response.json())
    });
    assert_eq!(
        response,
        Some(json!({ "done": 2, "folders": [], "damaged": ["1"] }))
    );
}

#[test]
fn requests_and_responses_for_subtrees_are_bounded() {
    let world = World::new();
    let ann = world.device("ann");
    let request = |folders: &[&str]| {
        world.post(
            &ann,
            "/tree",
            "application/json",
            json!({ "folders": folders }).to_string().as_bytes(),
        )
    };
    for folders in [&[][..], &["x"], &["1"; 1025]] {
        request(folders).assert_problem(400, "invalid");
    }
    let mut node = NodeId::ROOT;
    for _ in 0..100 {
        node = world.folder(node, "folder").id;
        let value = Some(vec![7; 60_000]);
        world.commit(vec![Op::SetXattr {
            node,
            name: b"user.a".to_vec(),
            value,
            mode: XattrMode::Any,
        }]);
    }
    assert_eq!(
        request(&["1"]).body.len() >> 20,
        4,
        "the whole tree has 8 MB"
    );
}

#[test]
fn one_request_finds_the_new_places_of_many_nodes() {
    let world = World::new();
    let ann = world.device("ann");
    let folder = world.folder(NodeId::ROOT, "trip").id;
    let file = world.put(folder, "photo", b"x").id;

    let mut ops = vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("trip"),
        mode: Unlink::Tree,
    }];
    let forwarding = moves::Forwarding {
        project: ProjectNumber(7),
        top: folder,
        copy: NodeId::ROOT,
    };
    ops.push(forwarding.record_op(folder));
    world.commit(ops);

    let request = |nodes: &[&str]| {
        let body = json!({ "nodes": nodes }).to_string();
        world.post(&ann, "/moved", "application/json", body.as_bytes())
    };
    let [folder, file] = [folder, file].map(|id| id.to_string());
    let hidden = json!({ "place": "hidden", "with_folder": true });
    assert_eq!(
        request(&["1", &folder, &file, "999"]).json(),
        json!({ "moved": { folder: hidden, file: hidden } })
    );

    assert_eq!(request(&["18446744073709551615"; 1024]).status, 200);
    for nodes in [&[][..], &["x"], &["1"; 1025]] {
        request(nodes).assert_problem(400, "invalid");
    }
}

#[test]
fn one_request_describes_many_names_and_nodes() {
    let world = World::new();
    let viewer = world.device("vic");
    let file = world.put(NodeId::ROOT, "photo", b"x").id.to_string();
    let request = |body: Value| {
        world.post(
            &viewer,
            "/states",
            "application/json",
            body.to_string().as_bytes(),
        )
    };

    let at = |parent: &str, name: &str| json!({ "parent": parent, "name": name });
    let names = [
        at("1", "photo"),
        at("1", "free"),
        at("999", "a"),
        at(&file, "a"),
    ];
    let page = request(json!({ "names": names, "nodes": [file, "999"] })).json();
    let changes = &page["changes"];
    assert_eq!(page["done"], 6);
    assert_eq!(changes[0]["name"]["node"]["id"], file);
    for free in 1..4 {
        assert_eq!(changes[free]["name"]["name"], names[free]["name"]);
        assert!(changes[free]["name"]["node"].is_null());
    }
    assert_eq!(changes[4]["node"]["id"], file);
    assert_eq!(changes[5], json!({ "gone": "999" }));

    let longest = at("18446744073709551615", &"\u{1}".repeat(255));
    assert_eq!(request(json!({ "names": vec![longest; 1024] })).status, 200);
    for body in [
        json!({}),
        json!({ "nodes": ["x"] }),
        json!({ "names": [at("1", "a/b")] }),
        json!({ "names": names, "nodes": vec!["1"; 1021] }),
    ] {
        request(body).assert_problem(400, "invalid");
    }
}
