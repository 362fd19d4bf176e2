//! What clients that synchronise files set: the speed of their user, and the folders of a device.

use super::{caller, ok, send};
use crate::support::World;
use larder_api::rules::{self, RuleAuthor};
use larder_core::Error;
use larder_policy::Timetable;
use larder_protocol::WireRulesUpdate;
use larder_rest::{UserLimiter, UserLimits};
use larder_team::Caller;
use parking_lot::Mutex;
use serde_json::{Value, json};

#[test]
fn folders_of_selective_sync_are_rules_of_the_device() {
    let world = World::new();
    let secret = world.device("ed");
    let device = world.team.callers().token_caller(secret.trim_start_matches("Bearer "));
    let device = device.expect("the record is readable").expect("the token is known");
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let token = device.token().expect("the caller is a device").clone();
    let text = "pin Music\nexclude \"*.iso\"\n".to_owned();
    let by = RuleAuthor { user: "ed", on: "" };
    rules::set(&world.drive, &token, WireRulesUpdate { text, version: 0 }, &by).expect("the rules are set");

    let line = "POST /api/sync/selective/configure";
    let configure = |by: &Caller, id: &str, folders: &Value| {
        ok(&world, by, line, json!({ "device_id": id, "folders": folders }))
    };
    let id = token.id.as_str();
    let folders = json!([
        { "path": "Videos", "enabled": false, "include_subfolders": true },
        { "path": "Videos/family", "enabled": true, "include_subfolders": true },
    ]);
    let set = configure(&device, "current", &folders);
    assert_eq!((&set["device_id"], &set["folders"]), (&json!(id), &folders));
    assert_eq!(set["other_rules"], json!(["pin Music", "exclude *.iso"]));
    let list = format!("GET /api/sync/selective/list/{id}");
    assert_eq!(ok(&world, &ed, &list, Value::Null), set);
    let no_device = json!({ "device_id": "current", "folders": folders });
    let refused = send(&world, Ok(&ed), line, &[], &no_device);
    assert!(refused.text().contains("no device has sent this"), "{}", refused.text());
    configure(&ed, id, &folders);
    let ruled = rules::read(&world.drive, id).expect("the rules are readable");
    assert_eq!((ruled.version, &*ruled.by, &*ruled.on), (2, "ed", "test"), "a repetition changes nothing");
    assert_eq!(ruled.text, "exclude /Videos\non-demand /Videos/family\npin Music\nexclude \"*.iso\"\n");

    let hidden = configure(&ed, id, &json!([{ "path": "Music", "enabled": false }]));
    assert_eq!(hidden["other_rules"], json!(["exclude *.iso"]));
    assert_eq!(hidden["removed_rules"], json!(["pin Music"]));
    send(&world, Ok(&vic), &list, &[], &Value::Null).is_problem(404, "not-found");
    for wrong in [
        json!({ "device_id": id }),
        json!({ "device_id": id, "folders": [{ "path": "a/../b", "enabled": true }] }),
        json!([id, null, []]),
    ] {
        send(&world, Ok(&ed), line, &[], &wrong).is_problem(400, "invalid");
    }
}

#[test]
fn users_limit_themselves_unless_an_admin_has() {
    let limits = Mutex::new(UserLimits { up: Timetable::always(None), down: Timetable::always(None) });
    let limit = move |by: &Caller, _: Option<&str>, new: Option<UserLimits>| {
        if new.is_some() && by.user == "vic" {
            return Err(Error::denied("an admin has limited this user"));
        }
        let mut limits = limits.lock();
        if let Some(new) = new {
            *limits = new;
        }
        Ok(limits.clone())
    };
    let limiter = UserLimiter::new(limit, || Ok(()));
    let mut world = World::new();
    world.api.limit_with(limiter);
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
    assert_eq!(ok(&world, &ed, "GET /api/sync/bandwidth/limit", Value::Null), expected);
    let disabled = ok(&world, &ed, post, json!({ "throttle_enabled": false }));
    assert_eq!(
        (&disabled["upload_speed_limit"], &disabled["throttle_enabled"]),
        (&json!(5000), &json!(false))
    );
    assert_eq!(ok(&world, &ed, post, json!({ "throttle_enabled": true })), expected);
    let ended = ok(&world, &ed, post, json!({ "upload_speed_limit": null }));
    assert_eq!((&ended["upload_speed_limit"], &ended["throttle_enabled"]), (&Value::Null, &json!(false)));
    send(&world, Ok(&vic), post, &[], &new).is_problem(403, "denied");
    send(&world, Ok(&ed), post, &[], &json!({ "upload_speed_limit": 5 })).is_problem(400, "invalid");
}
