//! Tests the REST calls that commands run directly on a drive without a server, as the drive's
//! owner or as a mount user.

use crate::rest::{caller, ok};
use crate::support::{World, actor};
use larder_core::{DrivePath, ErrorKind, Node, NodeId};
use larder_rest_api::{MountUser, RestCall};
use serde_json::{Value, json};

/// Runs a call. If `writable_path` is given, the caller is a mount user who may write to that path
/// but may not read 7-byte files.
fn call(
    world: &World,
    writable_path: Option<&str>,
    line: &str,
    body: Option<Value>,
) -> Result<Value, ErrorKind> {
    let drive = world.services.home();
    let (method, path) = line.split_once(' ').expect("there is a method");
    let call = RestCall {
        method: method.to_owned(),
        path: format!("/api/projects/home/{path}"),
        body,
    };
    let may_read = |node: &Node| node.size_bytes() != 7;
    let user = writable_path.map(|writable_path| {
        let found =
            DrivePath::parse(writable_path).and_then(|writable_path| drive.resolve(&writable_path));
        MountUser {
            node: found.expect("the path exists").id,
            may_read: &may_read,
        }
    });
    call.run_on_drive(drive, actor(), user, &|_| Ok(false))
        .map_err(|error| error.kind())
}

#[test]
fn mount_user_sees_only_readable_files() {
    let world = World::new();
    let deltas =
        json!({ "deltas": [{ "op": "mkdir", "path": "d" }, { "op": "mkdir", "path": "other" }] });
    ok(
        &world,
        &caller(&world, "ann"),
        "POST /api/projects/home/changes",
        deltas,
    );
    for content in ["private", "one", "last"] {
        world.clock.advance(1_000_000_000);
        world.put(NodeId::ROOT, "a", content.as_bytes());
    }
    let count = |writable_path| {
        call(&world, writable_path, "GET versions?path=a", None)
            .map(|page| page["items"].as_array().map(Vec::len))
    };
    assert_eq!([None, Some("a")].map(count), [Ok(Some(3)), Ok(Some(2))]);
    let restore = "POST versions/restore";
    for (writable_path, line, body) in [
        ("other", "GET versions?path=a", None),
        ("", "GET versions?path=a", None),
        ("other", "GET trash?path=d", None),
        ("other", restore, Some(json!({ "path": "a" }))),
        ("a", restore, Some(json!({ "path": "a", "number": 1 }))),
        ("a", restore, Some(json!({ "path": "a", "to": "b" }))),
        ("d", restore, Some(json!({ "path": "d" }))),
        ("a", "DELETE locks?path=a", None),
    ] {
        assert_eq!(
            call(&world, Some(writable_path), line, body.clone()),
            Err(ErrorKind::Denied),
            "{writable_path}: {line} {body:?}"
        );
    }
    assert_eq!(
        call(&world, Some(""), "GET members", None),
        Err(ErrorKind::Unsupported)
    );
    let restored = call(&world, Some("a"), restore, Some(json!({ "path": "a" })));
    assert_eq!(restored.expect("the user may read it")["file"]["size"], 3);

    world.put(NodeId::ROOT, "a-wal", b"private");
    let with_log = call(&world, Some("a"), restore, Some(json!({ "path": "a" })));
    assert_eq!(with_log, Err(ErrorKind::Denied));
}

#[test]
fn pages_of_versions_fit_through_a_mount() {
    let world = World::new();
    for number in 0..300 {
        world.clock.advance(1_000_000_000);
        world.put(NodeId::ROOT, "a", number.to_string().as_bytes());
    }
    let mut cursor = String::new();
    let mut numbers = Vec::new();
    loop {
        let line = format!("GET versions?path=a&limit=1000&cursor={cursor}");
        let page = call(&world, Some("a"), &line, None).expect("the user may list them");
        assert!(page.to_string().len() < 32 << 10);
        let items = page["items"].as_array().expect("there is a list");
        numbers.extend(
            items
                .iter()
                .filter_map(|version| version["number"].as_u64()),
        );
        let Some(next) = page["next_cursor"].as_str() else {
            break;
        };
        cursor = next.to_owned();
    }
    assert_eq!(numbers, (1..=300).rev().collect::<Vec<u64>>());
}
