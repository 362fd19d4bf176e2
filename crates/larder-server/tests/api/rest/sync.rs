//! Tests the settings that sync clients change: the user's bandwidth limit and a device's selective
//! sync folders.

use super::{caller, ok, send};
use crate::support::World;
use larder_api_common::rules::{self, RuleAuthor};
use larder_bandwidth::accounts::LimitTarget;
use larder_device_proto::WireRulesUpdate;
use larder_services::Caller;
use serde_json::{Value, json};

#[test]
fn selective_sync_folders_map_to_device_rules() {
    let world = World::new();
    let secret = world.device("ed");
    let device = world
        .services
        .callers()
        .token_caller(secret.trim_start_matches("Bearer "));
    let device = device
        .expect("the record is readable")
        .expect("the token is known");
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let token = device.token().expect("the caller is a device").clone();
    let text = "pin Music\nexclude \"*.iso\"\n".to_owned();
    let by = RuleAuthor {
        user: "ed",
        device: "",
    };
    rules::set(
        &world.drive,
        &token,
        WireRulesUpdate { text, version: 0 },
        &by,
    )
    .expect("the rules are set");

    let line = "POST /api/sync/selective/configure";
    let configure = |by: &Caller, id: &str, folders: &Value| {
        ok(
            &world,
            by,
            line,
            json!({ "device_id": id, "folders": folders }),
        )
    };
    let id = token.id.as_str();
    let folders = json!([
        { "path": "/", "enabled": true, "include_subfolders": true },
        { "path": "/Videos", "enabled": false, "include_subfolders": true },
        { "path": "/Videos/family", "enabled": true, "include_subfolders": true },
    ]);
    let set = configure(&device, "current", &folders);
    assert_eq!((&set["device_id"], &set["folders"]), (&json!(id), &folders));
    assert_eq!(set["other_rules"], json!(["pin Music", "exclude *.iso"]));
    let list = format!("GET /api/sync/selective/list/{id}");
    assert_eq!(ok(&world, &ed, &list, Value::Null), set);
    let no_device = json!({ "device_id": "current", "folders": folders });
    let rejected = send(&world, Ok(&ed), line, &[], &no_device);
    assert!(
        rejected.text().contains("did not come from a device"),
        "{}",
        rejected.text()
    );
    let unknown = json!({ "device_id": "iphone-12345", "folders": [] });
    let rejected = send(&world, Ok(&device), line, &[], &unknown);
    assert!(
        rejected.text().contains("there is no device iphone-12345"),
        "{}",
        rejected.text()
    );
    configure(&ed, id, &folders);
    let record = rules::read(&world.drive, id).expect("the rules are readable");
    assert_eq!(
        (record.version, &*record.by, &*record.on),
        (2, "ed", "test"),
        "repeating the request changes nothing"
    );
    assert_eq!(
        record.text,
        "on-demand /\nexclude /Videos\non-demand /Videos/family\npin Music\nexclude \"*.iso\"\n"
    );

    let hidden = configure(&ed, id, &json!([{ "path": "Music", "enabled": false }]));
    assert_eq!(hidden["other_rules"], json!(["exclude *.iso"]));
    assert_eq!(hidden["removed_rules"], json!(["pin Music"]));
    let only = json!([{ "path": "/Work", "enabled": true, "include_subfolders": true }]);
    let stored = || {
        rules::read(&world.drive, id)
            .expect("the rules are readable")
            .text
    };
    assert_eq!(configure(&ed, id, &only)["folders"], only);
    assert_eq!(
        stored(),
        "exclude /\non-demand /Work\nexclude \"*.iso\"\n",
        "unlisted folders are hidden"
    );
    configure(&ed, id, &json!([]));
    assert_eq!(
        stored(),
        "exclude \"*.iso\"\n",
        "an empty list removes the selection"
    );
    send(&world, Ok(&vic), &list, &[], &Value::Null).assert_problem(404, "not-found");
    for wrong in [
        json!({ "device_id": id }),
        json!({ "device_id": id, "folders": [{ "path": "a/../b", "enabled": true }] }),
        json!([id, null, []]),
    ] {
        send(&world, Ok(&ed), line, &[], &wrong).assert_problem(400, "invalid");
    }
}

#[test]
fn users_set_their_own_limits_unless_an_admin_did() {
    let mut world = World::new();
    let limiter = world.api.add_limiter();
    world.impose_limit(&limiter, LimitTarget::User("vic".into()));
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let post = "POST /api/sync/bandwidth/limit";
    let new = json!({
        "upload_speed_limit": 5000,
        "download_speed_limit": 1 << 20,
        "throttle_enabled": true,
        "throttle_start_hour": 8,
        "throttle_end_hour": 18,
    });
    let set = ok(&world, &ed, post, new.clone());
    let expected = json!({
        "upload_speed_limit": 5000,
        "download_speed_limit": 1 << 20,
        "throttle_enabled": true,
        "windows": ["08:00-18:00"],
        "throttle_start_hour": 8,
        "throttle_end_hour": 18,
        "upload_limit": "5000B/s 08:00-18:00",
        "download_limit": "1MiB/s 08:00-18:00",
    });
    assert_eq!(set, expected);
    assert_eq!(
        ok(&world, &ed, "GET /api/sync/bandwidth/limit", Value::Null),
        expected
    );
    let disabled = ok(&world, &ed, post, json!({ "throttle_enabled": false }));
    assert_eq!(
        (
            &disabled["upload_speed_limit"],
            &disabled["throttle_enabled"]
        ),
        (&json!(5000), &json!(false))
    );
    assert_eq!(
        ok(&world, &ed, post, json!({ "throttle_enabled": true })),
        expected
    );
    let cleared = ok(&world, &ed, post, json!({ "upload_speed_limit": null }));
    assert_eq!(
        (&cleared["upload_speed_limit"], &cleared["throttle_enabled"]),
        (&Value::Null, &json!(false))
    );
    send(&world, Ok(&vic), post, &[], &new).assert_problem(403, "denied");
    send(
        &world,
        Ok(&ed),
        post,
        &[],
        &json!({ "upload_speed_limit": 5 }),
    )
    .assert_problem(400, "invalid");
}
