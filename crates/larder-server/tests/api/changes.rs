//! Tests that the change feed returns the current state of changed nodes, and that notification
//! streams announce new changes.

use crate::support;
use crate::support::{World, name};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http_body_util::BodyExt;
use larder_api_common::ApiSettings;
use larder_core::NodeId;
use larder_store::catalog::{Attrs, MAX_XATTR_BYTES, Replace, Unlink, XattrMode};
use larder_store::{Commit, Durability, Op};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Requests the changes after a cursor. Returns them in short form (`name=id`, `name=-`, `node id`,
/// `gone id`), and the whole response.
fn changes(world: &World, device: &str, after: &str, extra_query: &str) -> (Vec<String>, Value) {
    let response = world.get(device, &format!("/changes?after={after}{extra_query}"));
    assert_eq!(response.status, 200, "{}", response.text());
    let response = response.json();
    let text = |value: &Value| value.as_str().expect("the value is a string").to_owned();
    let shorten = |change: &Value| {
        if let Some(id) = change.get("gone") {
            return format!("gone {}", text(id));
        }
        if let Some(node) = change.get("node") {
            return format!("node {}", text(&node["id"]));
        }
        let named = &change["name"];
        let node = named["node"].get("id").map_or("-".to_owned(), text);
        format!("{}/{}={node}", text(&named["parent"]), text(&named["name"]))
    };
    let summary = response["changes"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(shorten)
        .collect();
    (summary, response)
}

#[test]
fn changes_contain_the_current_state() {
    let world = World::new();
    let ann = world.device("ann");
    let start = world.cursor(&ann);
    assert_eq!(changes(&world, &ann, &start, "").0, Vec::<String>::new());
    let a = world.put(NodeId::ROOT, "a", b"1").id;
    world.put(NodeId::ROOT, "a", b"2");
    let d = world.folder(NodeId::ROOT, "d").id;
    let (summary, response) = changes(&world, &ann, &start, "");
    assert_eq!(
        summary,
        [format!("1/a={a}"), format!("1/d={d}"), "node 1".into()]
    );
    assert_eq!(response["more"], false);
    let root = &response["changes"][0]["name"]["node"]["file"];
    assert_eq!(root["size"], "1");

    let next = response["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    let from = (NodeId::ROOT, name("a"));
    let to = (d, name("b"));
    world.commit(vec![Op::Rename {
        from,
        to,
        replace: Replace::Nothing,
    }]);
    let attrs = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    world.commit(vec![Op::SetAttrs { node: d, attrs }]);
    let (summary, response) = changes(&world, &ann, &next, "");
    assert_eq!(
        summary,
        [
            "1/a=-".to_owned(),
            "node 1".into(),
            format!("{d}/b={a}"),
            format!("node {d}")
        ]
    );

    let next = response["cursor"]
        .as_str()
        .expect("there is a cursor")
        .to_owned();
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("d"),
        mode: Unlink::Tree,
    }]);
    assert_eq!(
        changes(&world, &ann, &next, "").0,
        ["1/d=-".to_owned(), format!("gone {d}"), "node 1".into()]
    );
    // Reading the feed from its start leads to the same state.
    let (late, _) = changes(&world, &ann, &start, "");
    assert!(
        late.contains(&format!("gone {d}")) && late.contains(&format!("{d}/b={a}")),
        "{late:?}"
    );
}

#[test]
fn the_feed_can_be_read_in_pages() {
    let world = World::new();
    let ann = world.device("ann");
    for file in 0..20 {
        world.put(NodeId::ROOT, &format!("f{file:02}"), b"x");
    }
    let mut after = String::new();
    let mut seen = Vec::new();
    for _ in 0..100 {
        let (summary, response) = changes(&world, &ann, &after, "&limit=3");
        seen.extend(summary.into_iter().filter(|change| change.contains("/f")));
        after = response["cursor"]
            .as_str()
            .expect("there is a cursor")
            .to_owned();
        if response["more"] == false {
            break;
        }
    }
    seen.dedup();
    let expected: Vec<String> = (0..20)
        .map(|file| format!("1/f{file:02}={}", file + 2))
        .collect();
    assert_eq!(seen, expected);
    assert_eq!(after, world.cursor(&ann));
}

/// Gives `node` the given number of 64 KiB extended attributes. Such nodes can exist because
/// concurrent commits can overshoot the limit.
fn add_large_xattrs(world: &World, node: NodeId, attributes: usize) {
    for number in 0..attributes {
        let name = format!("user.{number:04}").into_bytes();
        let value = Some(vec![7; MAX_XATTR_BYTES]);
        let ops = vec![Op::SetXattr {
            node,
            name,
            value,
            mode: XattrMode::Any,
        }];
        let at = world.drive.now();
        let commit = Commit {
            at,
            op_id: None,
            preconditions: Vec::new(),
            ops,
            durability: Durability::Process,
        };
        world
            .drive
            .catalog()
            .commit(commit)
            .expect("the change is committed");
    }
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn large_responses_are_split_across_requests() {
    let world = World::new();
    let ann = world.device("ann");
    let mut expected = Vec::new();
    for file in 0..40 {
        let id = world.put(NodeId::ROOT, &format!("f{file:02}"), b"x").id;
        add_large_xattrs(&world, id, 4);
        expected.push(format!("1/f{file:02}={id}"));
    }
    let mut after = String::new();
    let mut seen = Vec::new();
    let mut responses = 0;
    loop {
        let (summary, response) = changes(&world, &ann, &after, "&limit=4096");
        assert!(
            response.to_string().len() < 6 << 20,
            "a response of {} bytes",
            response.to_string().len()
        );
        responses += 1;
        seen.extend(summary.into_iter().filter(|change| change.contains("/f")));
        after = response["cursor"]
            .as_str()
            .expect("there is a cursor")
            .to_owned();
        if response["more"] == false {
            break;
        }
    }
    assert_eq!(seen, expected);
    assert_eq!(after, world.cursor(&ann));
    assert!((3..=40).contains(&responses), "{responses} responses");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn a_node_with_many_attributes_does_not_block_the_feed() {
    let world = World::new();
    let ann = world.device("ann");
    let start = world.cursor(&ann);
    let id = world.folder(NodeId::ROOT, "f").id;
    add_large_xattrs(&world, id, 1000);
    let xattr_names = |node: &Value| {
        node["xattrs"]
            .as_object()
            .expect("there is an object")
            .keys()
            .cloned()
            .collect()
    };
    let first: Vec<String> = (0..15).map(|number| format!("user.{number:04}")).collect();
    let (_, response) = changes(&world, &ann, &start, "");
    let names: Vec<String> = xattr_names(&response["changes"][0]["name"]["node"]);
    assert_eq!(names, first, "the first attributes that fit");
    let names: Vec<String> = xattr_names(&world.get(&ann, &format!("/nodes/{id}")).json());
    assert_eq!(names, first, "a single node has the same attributes");

    let mut at = id;
    for _ in 0..5 {
        at = world.folder(at, "f").id;
        add_large_xattrs(&world, at, 15);
    }
    world
        .get(&ann, "/nodes/1/lookup?path=f/f/f/f/f/f")
        .assert_problem(400, "invalid");
    assert_eq!(
        world.get(&ann, "/nodes/1/lookup?path=f/f").json()["complete"],
        true
    );
}

#[test]
fn a_draft_appears_in_the_feed_once_it_is_published() {
    let world = World::new();
    let ann = world.device("ann");
    let start = world.cursor(&ann);
    let file = world.put(NodeId::ROOT, "f", b"x");
    world.commit(vec![Op::Unlink {
        parent: NodeId::ROOT,
        name: name("f"),
        mode: Unlink::File,
    }]);
    let draft = world.draft(NodeId::ROOT, "f");
    let other = world.draft(NodeId::ROOT, "g");
    let (summary, _) = changes(&world, &ann, &start, "");
    assert_eq!(
        summary,
        [format!("gone {}", file.id), "1/f=-".into(), "node 1".into()]
    );
    let root = file.manifest_root().expect("the node is a file").clone();
    let mtime = world.drive.now();
    world.commit(vec![Op::SetContent {
        node: draft,
        root,
        mtime,
        interim: None,
        base: None,
    }]);
    let (summary, _) = changes(&world, &ann, &start, "");
    assert!(summary.contains(&format!("1/f={draft}")), "{summary:?}");
    assert!(
        !summary
            .iter()
            .any(|change| change.contains(&other.to_string())),
        "{summary:?}"
    );
}

#[test]
fn unknown_cursors_return_a_conflict() {
    let world = World::new();
    let ann = world.device("ann");
    let current_cursor = URL_SAFE_NO_PAD
        .decode(world.cursor(&ann))
        .expect("the cursor is base64");
    let mut wrong_position = current_cursor.clone();
    let mut wrong_epoch = current_cursor;
    // Corrupt the first byte of the encrypted position in one cursor, and the first byte of the
    // epoch in the other.
    (wrong_position[8], wrong_epoch[0]) = (wrong_position[8] ^ 0x80, wrong_epoch[0] ^ 0x80);
    for cursor in [wrong_position, wrong_epoch] {
        let path = format!("/changes?after={}", URL_SAFE_NO_PAD.encode(cursor));
        assert_eq!(
            world.get(&ann, &path).assert_problem(409, "conflict")["code"],
            "server-restored"
        );
    }
}

#[test]
fn cursor_does_not_reveal_write_volume() {
    let world = World::new();
    let ann = world.device("ann");
    world.put(NodeId::ROOT, "a", b"1");
    let position = world.feed_end().0;
    let cursor = URL_SAFE_NO_PAD
        .decode(world.cursor(&ann))
        .expect("the cursor is base64");
    let (epoch, encrypted) = cursor.split_at(8);
    assert!(
        !encrypted
            .windows(position.len())
            .any(|part| part == position),
        "{cursor:?}"
    );
    // A client cannot find the end of the log by probing positions, either.
    let plain = URL_SAFE_NO_PAD.encode([epoch, &position].concat());
    world
        .get(&ann, &format!("/changes?after={plain}"))
        .assert_problem(409, "conflict");
}

#[test]
fn log_store_feed_omits_unpublished_uploads() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (world, store) = World::on_disk(folder.path(), Default::default(), |settings| settings);
    let ann = world.device("ann");
    for file in 0..20 {
        world.put(NodeId::ROOT, &format!("f{file}"), &support::random(3000));
    }
    let (summary, response) = changes(&world, &ann, "", "");
    assert!(
        summary
            .iter()
            .filter(|change| change.starts_with("1/f"))
            .count()
            == 20,
        "{summary:?}"
    );
    assert_eq!(response["cursor"], world.cursor(&ann));
    let cursor = world.cursor(&ann);
    let mut notifications = world.follow(&ann);
    world
        .drive
        .upload()
        .write(&support::random(3 << 20))
        .expect("the file is stored");
    world.device("ed");
    assert_ne!(
        cursor,
        world.cursor(&ann),
        "the device's record made the log longer"
    );
    let waiting =
        async { tokio::time::timeout(Duration::from_millis(200), notifications.frame()).await };
    assert!(
        world.runtime.block_on(waiting).is_err(),
        "unpublished uploads cause no event"
    );
    store.close().expect("the store is closed");
}

#[test]
fn notifications_are_sent_after_commits() {
    // A long interval, so that no heartbeat arrives in place of a notification.
    let heartbeat_interval = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let ann = world.device("ann");
    world.cursor(&ann);
    let changed = json!({ "changed": ["home"] });
    let mut stream = world.follow(&ann);
    let waiting = async { tokio::time::timeout(Duration::from_millis(200), stream.frame()).await };
    assert!(
        world.runtime.block_on(waiting).is_err(),
        "no event without a commit"
    );
    let started = Instant::now();
    for file in ["a", "b"] {
        world.put(NodeId::ROOT, file, b"x");
        assert_eq!(world.next_news(&mut stream), changed);
    }
    assert!(
        started.elapsed() >= Duration::from_millis(50),
        "events follow one another too quickly"
    );

    // Many commits cause one event.
    for file in 0..200 {
        world.put(NodeId::ROOT, &format!("f{file}"), b"x");
    }
    assert_eq!(world.next_news(&mut stream), changed);

    world.api.shared.streams().shut_down();
    assert_eq!(world.next_frame(&mut stream), None);
    let late = world.send_streaming("GET", "/api/v1/news", &[("Authorization", &ann)], b"");
    assert!(
        world.next_frame(&mut late.into_body()).is_none(),
        "new streams close immediately"
    );
}

#[test]
fn streams_are_limited_and_close_when_the_device_is_revoked() {
    let heartbeat_interval = Duration::from_millis(20);
    let world = World::with(|settings| ApiSettings {
        max_streams: 2,
        heartbeat_interval,
        ..settings
    });
    let ann = world.device("ann");
    let vic = world.device("vic");
    let open = |device: &str| {
        world.send_streaming("GET", "/api/v1/news", &[("Authorization", device)], b"")
    };
    let mut first = world.follow(&ann);
    let second = open(&ann);
    for _ in 0..3 {
        assert_eq!(
            world
                .next_frame(&mut first)
                .expect("the server sends a heartbeat"),
            ":\n\n"
        );
    }
    let third = world.response(open(&ann));
    third.assert_problem(429, "rate-limited");
    assert!(third.header("retry-after").is_some());
    assert_eq!(
        open(&vic).status(),
        200,
        "other users can still open streams"
    );
    drop(second);
    assert_eq!(
        open(&ann).status(),
        200,
        "the closed stream no longer counts"
    );
    let headers = [
        ("Authorization", "Basic YW5uOnNlY3JldA=="),
        ("Content-Type", "application/json"),
    ];
    let ended = world.send(
        "PATCH",
        "/api/users/ann",
        &headers,
        br#"{"revoke_tokens":true}"#,
    );
    assert_eq!(ended.status, 200, "{}", ended.text());
    while world.next_frame(&mut first).is_some() {}
    assert_eq!(
        world
            .services
            .tokens()
            .devices(None, None, 10)
            .expect("the devices are readable")
            .items
            .len(),
        1
    );
}
