//! The change feed returns the current state of what changed, and news streams announce new changes.

use crate::support;
use crate::support::{World, name};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http_body_util::BodyExt;
use larder_api::ApiSettings;
use larder_core::NodeId;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Attrs, RawTable, Replace, Unlink, XATTR_MAX_BYTES, XattrMode};
use larder_store::{Commit, Durability, Op};
use larder_team::Caller;
use larder_testkit::is_scaled_up;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Requests the changes after a cursor. Returns them in short form (`name=id`, `name=-`, `node id`, `gone
/// id`), and the whole response.
fn changes(world: &World, device: &str, after: &str, more: &str) -> (Vec<String>, Value) {
    let answer = world.get(device, &format!("/changes?after={after}{more}"));
    assert_eq!(answer.status, 200, "{}", answer.text());
    let answer = answer.json();
    let text = |value: &Value| value.as_str().expect("there is a text").to_owned();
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
    let short = answer["changes"].as_array().expect("there is a list").iter().map(shorten).collect();
    (short, answer)
}

/// The number of an epoch in which an earlier version ran, which did not seal its cursors.
const PLAIN_EPOCH: [u8; 8] = [1; 8];

/// Returns the cursor that an earlier version issued in [`PLAIN_EPOCH`] for a position.
fn plain_cursor(position: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode([&PLAIN_EPOCH[..], position].concat())
}

/// Starts the service again, as if [`PLAIN_EPOCH`] had been the last epoch.
fn upgrade(world: &mut World) {
    let value = Some(json!([{ "number": PLAIN_EPOCH, "began": [] }]).to_string().into_bytes());
    let key = settings::EPOCHS.to_vec();
    world.commit(vec![Op::SetRecord { table: RawTable::Settings, key, value }]);
    world.api = support::Apis::new(&world.team, ApiSettings::new(support::noise));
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
    let (short, answer) = changes(&world, &ann, &start, "");
    assert_eq!(short, [format!("1/a={a}"), format!("1/d={d}"), "node 1".into()]);
    assert_eq!(answer["more"], false);
    let head = &answer["changes"][0]["name"]["node"]["file"];
    assert_eq!(head["size"], "1");

    let next = answer["cursor"].as_str().expect("there is a cursor").to_owned();
    let from = (NodeId::ROOT, name("a"));
    let to = (d, name("b"));
    world.commit(vec![Op::Rename { from, to, replace: Replace::Nothing }]);
    let attrs = Attrs { mode: Some(0o600), ..Attrs::default() };
    world.commit(vec![Op::SetAttrs { node: d, attrs }]);
    let (short, answer) = changes(&world, &ann, &next, "");
    assert_eq!(short, ["1/a=-".to_owned(), "node 1".into(), format!("{d}/b={a}"), format!("node {d}")]);

    let next = answer["cursor"].as_str().expect("there is a cursor").to_owned();
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("d"), what: Unlink::Tree }]);
    assert_eq!(
        changes(&world, &ann, &next, "").0,
        ["1/d=-".to_owned(), format!("gone {d}"), "node 1".into()]
    );
    // Reading the feed from its start leads to the same state.
    let (late, _) = changes(&world, &ann, &start, "");
    assert!(late.contains(&format!("gone {d}")) && late.contains(&format!("{d}/b={a}")), "{late:?}");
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
        let (short, answer) = changes(&world, &ann, &after, "&limit=3");
        seen.extend(short.into_iter().filter(|change| change.contains("/f")));
        after = answer["cursor"].as_str().expect("there is a cursor").to_owned();
        if answer["more"] == false {
            break;
        }
    }
    seen.dedup();
    let expected: Vec<String> = (0..20).map(|file| format!("1/f{file:02}={}", file + 2)).collect();
    assert_eq!(seen, expected);
    assert_eq!(after, world.cursor(&ann));
}

/// Gives `node` `attributes` attributes of 64 KiB each. An earlier release had no limit on their number.
fn burden(world: &World, node: NodeId, attributes: usize) {
    for number in 0..attributes {
        let name = format!("user.{number:04}").into_bytes();
        let value = Some(vec![7; XATTR_MAX_BYTES]);
        let ops = vec![Op::SetXattr { node, name, value, mode: XattrMode::Any }];
        let at = world.drive.now();
        let commit = Commit { at, op_id: None, expect: Vec::new(), ops, durability: Durability::Process };
        world.drive.catalog().commit(commit).expect("the change is committed");
    }
}

#[test]
fn a_long_response_ends_early_and_the_next_continues() {
    let world = World::new();
    let ann = world.device("ann");
    let mut expected = Vec::new();
    for file in 0..40 {
        let id = world.put(NodeId::ROOT, &format!("f{file:02}"), b"x").id;
        burden(&world, id, 4);
        expected.push(format!("1/f{file:02}={id}"));
    }
    let mut after = String::new();
    let mut seen = Vec::new();
    let mut answers = 0;
    loop {
        let (short, answer) = changes(&world, &ann, &after, "&limit=4096");
        assert!(answer.to_string().len() < 6 << 20, "a response of {} bytes", answer.to_string().len());
        answers += 1;
        seen.extend(short.into_iter().filter(|change| change.contains("/f")));
        after = answer["cursor"].as_str().expect("there is a cursor").to_owned();
        if answer["more"] == false {
            break;
        }
    }
    assert_eq!(seen, expected);
    assert_eq!(after, world.cursor(&ann));
    assert!((3..=40).contains(&answers), "{answers} responses");
}

#[test]
fn a_node_with_many_attributes_does_not_block_the_feed() {
    let world = World::new();
    let ann = world.device("ann");
    let start = world.cursor(&ann);
    let id = world.folder(NodeId::ROOT, "f").id;
    burden(&world, id, 1000);
    let xattr_names =
        |node: &Value| node["xattrs"].as_object().expect("there is an object").keys().cloned().collect();
    let first: Vec<String> = (0..15).map(|number| format!("user.{number:04}")).collect();
    let (_, answer) = changes(&world, &ann, &start, "");
    let names: Vec<String> = xattr_names(&answer["changes"][0]["name"]["node"]);
    assert_eq!(names, first, "the first attributes that fit");
    let names: Vec<String> = xattr_names(&world.get(&ann, &format!("/nodes/{id}")).json());
    assert_eq!(names, first, "a single node has the same attributes");

    let mut at = id;
    for _ in 0..5 {
        at = world.folder(at, "f").id;
        burden(&world, at, 15);
    }
    world.get(&ann, "/nodes/1/lookup?path=f/f/f/f/f/f").is_problem(400, "invalid");
    assert_eq!(world.get(&ann, "/nodes/1/lookup?path=f/f").json()["complete"], true);
}

#[test]
fn a_draft_appears_in_the_feed_once_it_is_published() {
    let world = World::new();
    let ann = world.device("ann");
    let start = world.cursor(&ann);
    let file = world.put(NodeId::ROOT, "f", b"x");
    world.commit(vec![Op::Unlink { parent: NodeId::ROOT, name: name("f"), what: Unlink::File }]);
    let draft = world.draft(NodeId::ROOT, "f");
    let other = world.draft(NodeId::ROOT, "g");
    let (short, _) = changes(&world, &ann, &start, "");
    assert_eq!(short, [format!("gone {}", file.id), "1/f=-".into(), "node 1".into()]);
    let head = file.head().expect("the node is a file").clone();
    let mtime = world.drive.now();
    world.commit(vec![Op::SetContent { node: draft, head, mtime, interim: None, base: None }]);
    let (short, _) = changes(&world, &ann, &start, "");
    assert!(short.contains(&format!("1/f={draft}")), "{short:?}");
    assert!(!short.iter().any(|change| change.contains(&other.to_string())), "{short:?}");
}

#[test]
fn unknown_cursors_are_answered_with_a_conflict() {
    let world = World::new();
    let ann = world.device("ann");
    let now = URL_SAFE_NO_PAD.decode(world.cursor(&ann)).expect("the cursor is base64");
    let mut beyond = now.clone();
    let mut of_another = now;
    // Corrupt the first byte of the sealed position, and the first byte of the epoch.
    (beyond[8], of_another[0]) = (beyond[8] ^ 0x80, of_another[0] ^ 0x80);
    for cursor in [beyond, of_another] {
        let path = format!("/changes?after={}", URL_SAFE_NO_PAD.encode(cursor));
        world.get(&ann, &path).is_problem(409, "conflict");
    }
}

#[test]
fn a_cursor_does_not_show_how_much_others_write() {
    let world = World::new();
    let ann = world.device("ann");
    world.put(NodeId::ROOT, "a", b"1");
    let position = world.feed_end().0;
    let cursor = URL_SAFE_NO_PAD.decode(world.cursor(&ann)).expect("the cursor is base64");
    let (epoch, sealed) = cursor.split_at(8);
    assert!(!sealed.windows(position.len()).any(|part| part == position), "{cursor:?}");
    // Nor can a client find the end of the log by trying positions.
    let plain = URL_SAFE_NO_PAD.encode([epoch, &position].concat());
    world.get(&ann, &format!("/changes?after={plain}")).is_problem(409, "conflict");
}

#[test]
fn cursors_of_earlier_versions_stay_valid() {
    let mut world = World::new();
    let ann = world.device("ann");
    let start = world.feed_end().0;
    upgrade(&mut world);
    let a = world.put(NodeId::ROOT, "a", b"1").id;
    let (short, answer) = changes(&world, &ann, &plain_cursor(&start), "");
    assert_eq!(short, [format!("1/a={a}"), "node 1".into()]);
    assert_eq!(answer["cursor"], world.cursor(&ann));
    // That version has issued no cursor of a later position.
    let later = plain_cursor(&world.feed_end().0);
    world.get(&ann, &format!("/changes?after={later}")).is_problem(409, "conflict");
}

#[test]
fn forged_cursors_of_the_log_store_are_harmless() {
    let folder = tempfile::tempdir().expect("the temporary folder is created");
    let (mut world, store) = World::on_disk(folder.path(), Default::default(), |settings| settings);
    let ann = world.device("ann");
    for file in 0..20 {
        world.put(NodeId::ROOT, &format!("f{file}"), &support::random(3000));
    }
    let (short, answer) = changes(&world, &ann, "", "");
    assert!(short.iter().filter(|change| change.starts_with("1/f")).count() == 20, "{short:?}");
    assert_eq!(answer["cursor"], world.cursor(&ann));
    // Only cursors that are not sealed can be forged.
    upgrade(&mut world);
    let cursor =
        |position: u64, skip: u32| plain_cursor(&[&position.to_be_bytes()[..], &skip.to_be_bytes()].concat());
    let now = world.cursor(&ann);
    world.drive.upload().write(&support::random(3 << 20)).expect("the file is stored");
    world.device("ed");
    assert_ne!(now, world.cursor(&ann), "the device's record made the log longer");
    let path = format!("/api/v1/projects/home/news?after={now}");
    let mut news = world.open("GET", &path, &[("Authorization", &ann)], b"").into_body();
    let waiting = async { tokio::time::timeout(Duration::from_millis(200), news.frame()).await };
    assert!(world.runtime.block_on(waiting).is_err(), "unpublished uploads cause no event");
    for at in (0..70_000u64).step_by(if is_scaled_up() { 1 } else { 211 }) {
        let after = cursor((1 << 32) + at, at as u32 % 3);
        let status = world.get(&ann, &format!("/changes?after={after}")).status;
        assert!(matches!(status, 200 | 409), "{at}: {status}");
    }
    for position in [0, 1, u64::MAX, u64::from(u32::MAX), 2 << 32, 9 << 32] {
        for skip in [0, 1, u32::MAX] {
            let status = world.get(&ann, &format!("/changes?after={}", cursor(position, skip))).status;
            assert!(matches!(status, 200 | 409), "{position} {skip}: {status}");
        }
    }
    store.close().expect("the store is closed");
}

#[test]
fn news_are_sent_at_once_and_after_commits() {
    // No heartbeat arrives in place of news.
    let heartbeat = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings { heartbeat, ..settings });
    let ann = world.device("ann");
    let now = world.cursor(&ann);
    let open = |after: &str| {
        let path = format!("/api/v1/projects/home/news?after={after}");
        let answer = world.open("GET", &path, &[("Authorization", &ann)], b"");
        assert_eq!(answer.headers()["content-type"], "text/event-stream");
        answer.into_body()
    };
    let event_text = |cursor: &str| format!("event: news\ndata: {cursor}\n\n");
    let mut stream = open(&now);
    let waiting = async { tokio::time::timeout(Duration::from_millis(200), stream.frame()).await };
    assert!(world.runtime.block_on(waiting).is_err(), "no event without a commit");
    let started = Instant::now();
    for file in ["a", "b"] {
        world.put(NodeId::ROOT, file, b"x");
        assert_eq!(world.next(&mut stream).expect("there is news"), event_text(&world.cursor(&ann)));
    }
    assert!(started.elapsed() >= Duration::from_millis(50), "events follow one another too quickly");
    assert_eq!(world.next(&mut open(&now)).expect("the server sends news"), event_text(&world.cursor(&ann)));

    // Many commits cause few events, and the last event has the newest cursor.
    for file in 0..200 {
        world.put(NodeId::ROOT, &format!("f{file}"), b"x");
    }
    let last = event_text(&world.cursor(&ann));
    let mut events = 0;
    while world.next(&mut stream).expect("there is news") != last {
        events += 1;
        assert!(events < 100, "too many events for 200 commits");
    }
    world.api.shared.streams().end();
    assert_eq!(world.next(&mut stream), None);
    assert!(world.next(&mut open(&world.cursor(&ann))).is_none(), "new streams end at once");
}

#[test]
fn streams_are_counted_and_end_with_their_device() {
    let heartbeat = Duration::from_millis(20);
    let world = World::with(|settings| ApiSettings { streams: 2, heartbeat, ..settings });
    let ann = world.device("ann");
    let vic = world.device("vic");
    let open = |device: &str| {
        let path = format!("/api/v1/projects/home/news?after={}", world.cursor(device));
        world.open("GET", &path, &[("Authorization", device)], b"")
    };
    let mut first = open(&ann).into_body();
    let second = open(&ann);
    for _ in 0..3 {
        assert_eq!(world.next(&mut first).expect("the server sends a heartbeat"), ":\n\n");
    }
    let third = world.answer(open(&ann));
    third.is_problem(429, "rate-limited");
    assert!(third.header("retry-after").is_some());
    assert_eq!(open(&vic).status(), 200, "other users can still open streams");
    drop(second);
    assert_eq!(open(&ann).status(), 200, "the closed stream no longer counts");
    let headers = [("Authorization", "Basic YW5uOnNlY3JldA=="), ("Content-Type", "application/json")];
    let ended = world.send("PATCH", "/api/users/ann", &headers, br#"{"end_tokens":true}"#);
    assert_eq!(ended.status, 200, "{}", ended.text());
    while world.next(&mut first).is_some() {}
    assert_eq!(world.team.tokens().devices(None, None, 10).expect("the devices are readable").items.len(), 1);
}

#[test]
fn a_stream_ends_when_its_user_leaves_the_project() {
    let heartbeat = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings { heartbeat, ..settings });
    let vic = world.device("vic");
    let path = format!("/api/v1/projects/home/news?after={}", world.cursor(&vic));
    let mut news = world.open("GET", &path, &[("Authorization", &vic)], b"").into_body();
    let removed = world.team.members().remove(&Caller::operator(""), "home", "vic");
    removed.expect("the member is removed");
    assert_eq!(world.next(&mut news), None);
}
