//! Devices as their users see them: their state, orders for them, what they keep, and how fast they are.

use super::{caller, ok, send, send_bytes};
use crate::support::World;
use larder_api::{ApiSettings, Body};
use larder_core::NodeId;
use larder_policy::Timetable;
use larder_rest::{UserLimiter, UserLimits};
use larder_team::Caller;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;

const REPORT: &str = "PUT /api/devices/current/report";

/// A device of `ed`.
struct Laptop {
    authorization: String,
    caller: Caller,
    /// Its address in the API.
    path: String,
}

impl Laptop {
    fn new(world: &World) -> Self {
        let authorization = world.device("ed");
        let caller = world.team.callers().token_caller(authorization.trim_start_matches("Bearer "));
        let caller = caller.expect("the record is readable").expect("the token is known");
        let path = format!("/api/devices/{}", caller.token().expect("the caller is a device").id);
        Self { authorization, caller, path }
    }

    fn go_online(&self, world: &World) -> Body {
        let path = format!("/api/v1/projects/home/news?after={}", world.cursor(&self.authorization));
        world.open("GET", &path, &[("Authorization", &self.authorization)], b"").into_body()
    }
}

/// Returns a world in which no heartbeat arrives in place of an event.
fn quiet_world() -> World {
    World::with(|settings| ApiSettings { heartbeat: Duration::from_secs(3600), ..settings })
}

/// Waits until a stream asks for a report, and returns one.
fn requested_report(world: &World, stream: &mut Body) -> Value {
    let event = world.next(stream).expect("the stream goes on");
    let event = String::from_utf8_lossy(&event);
    let number = event.strip_prefix("event: report\ndata: ").expect("the server asks for a report");
    json!({
        "number": number.trim().parse::<u64>().expect("there is a number"),
        "system": "Debian", "kept_bytes": 5, "free_bytes": 7, "unsent": 2, "paused": false,
        "conflicts": 1, "conflict_files": [{ "id": "9", "path": "a", "copy": "a (conflict)" }],
        "fetches": 0, "fetch_files": [],
    })
}

#[test]
fn a_device_reports_to_its_user_while_it_is_online() {
    let world = quiet_world();
    let laptop = Laptop::new(&world);
    let [ed, vic, admin] = ["ed", "vic", "ann"].map(|user| caller(&world, user));
    let line = format!("GET {}", laptop.path);
    let state = |by: &Caller| {
        let device = ok(&world, by, &line, Value::Null);
        (device["online"] == true, device["state"].clone())
    };
    assert_eq!(state(&ed), (false, Value::Null));
    let mut streams = [(); 2].map(|()| laptop.go_online(&world));
    assert_eq!(state(&ed), (true, Value::Null));
    let reports = streams.each_mut().map(|stream| requested_report(&world, stream));
    for report in &reports {
        assert_eq!(ok(&world, &laptop.caller, REPORT, report.clone()), json!({ "orders": [] }));
    }
    let (_, both) = state(&ed);
    assert_eq!(["kept_bytes", "free_bytes", "unsent", "conflicts"].map(|name| &both[name]), [10, 7, 4, 2]);
    assert_eq!(both["projects"][0]["conflicts"], reports[0]["conflict_files"]);
    assert_eq!(ok(&world, &ed, "GET /api/devices", Value::Null)["items"][0]["state"], both);

    assert_eq!(state(&admin), (true, Value::Null), "an admin may not be a member of its projects");
    send(&world, Ok(&vic), &line, &[], &Value::Null).is_problem(404, "not-found");
    send(&world, Ok(&vic), "GET /api/devices?user=ed", &[], &Value::Null).is_problem(403, "denied");
    let other = Laptop::new(&world);
    send(&world, Ok(&other.caller), REPORT, &[], &reports[0]).is_problem(404, "not-found");
    let mut long = reports[0].clone();
    long["system"] = json!("x".repeat(513));
    send(&world, Ok(&laptop.caller), REPORT, &[], &long).is_problem(400, "invalid");
    drop(streams);
    assert_eq!(state(&ed), (false, Value::Null));
}

#[test]
fn orders_of_its_user_reach_a_device_once() {
    let world = quiet_world();
    let laptop = Laptop::new(&world);
    let [ed, admin] = ["ed", "ann"].map(|user| caller(&world, user));
    let line = format!("POST {}/orders", laptop.path);
    let order = |by: &Caller, body: Value| send(&world, Ok(by), &line, &[], &body);
    let pause = || json!({ "action": "pause" });
    order(&ed, pause()).is_problem(409, "conflict");
    let mut stream = laptop.go_online(&world);
    order(&admin, pause()).is_problem(403, "denied");
    order(&ed, json!({ "action": "keep_local" })).is_problem(400, "invalid");
    order(&ed, json!({ "action": "cancel", "file": "9" })).is_problem(400, "invalid");
    ok(&world, &ed, &line, pause());
    ok(&world, &ed, &line, json!({ "action": "cancel", "project": "home", "file": "9" }));
    let report = requested_report(&world, &mut stream);
    let orders = || ok(&world, &laptop.caller, REPORT, report.clone())["orders"].clone();
    assert_eq!(orders(), json!([{ "action": "pause", "file": null }, { "action": "cancel", "file": 9 }]));
    assert_eq!(orders(), json!([]));
    let taken = (0..20).filter(|_| order(&ed, pause()).status == 204).count();
    assert_eq!(taken, 16, "few orders wait for a device that does not answer");
}

#[test]
fn folders_have_placements_and_entries_name_devices() {
    let world = World::new();
    let laptop = Laptop::new(&world);
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let photos = world.folder(NodeId::ROOT, "Photos").id;
    let raw = world.folder(photos, "raw").id;
    world.put(photos, "a.jpg", b"123");
    world.put(raw, "a.raw", b"12345");
    world.folder(NodeId::ROOT, "Music");
    let place = |path: &str, placement: &str| {
        let change = json!({ "path": path, "placement": placement });
        ok(&world, &ed, &format!("PATCH {}/rules", laptop.path), change)
    };
    place("Photos/raw", "excluded");
    let set = place("Photos", "pinned");
    let rules = json!([
        { "text": "pin /Photos", "path": "Photos", "placement": "pinned" },
        { "text": "exclude /Photos/raw", "path": "Photos/raw", "placement": "excluded" },
    ]);
    assert_eq!((&set["placement"], &set["rules"]), (&json!("on-demand"), &rules));
    assert_eq!(ok(&world, &ed, &format!("GET {}/rules", laptop.path), Value::Null), set);

    let column = |by: &Caller, line: &str, field: &str| -> Value {
        let page = ok(&world, by, line, Value::Null);
        page["items"].as_array().expect("there is a list").iter().map(|item| item[field].clone()).collect()
    };
    let folders = format!("GET {}/folders", laptop.path);
    assert_eq!(column(&ed, &folders, "placement"), json!(["on-demand", "pinned"]));
    assert_eq!(column(&ed, &folders, "total_size"), json!([0, 8]));
    assert_eq!(column(&ed, &folders, "total_size_known"), json!([true, true]));
    assert_eq!(column(&ed, &format!("{folders}?path=Photos"), "placement"), json!(["excluded"]));
    assert_eq!(column(&laptop.caller, &folders, "total_size"), json!([0, 3]), "it sees no hidden file");

    let entries = "GET /api/projects/home/entries?path=Photos";
    assert_eq!(column(&ed, entries, "on_devices"), json!([[{ "id": set["id"], "name": "test" }], null]));
    assert_eq!(column(&vic, entries, "on_devices"), json!([null, null]), "only the caller's devices count");
}

#[test]
fn a_user_and_each_device_have_a_week_of_speeds() {
    let all = Mutex::new(HashMap::new());
    let limit = move |_: &Caller, device: Option<&str>, new: Option<UserLimits>| {
        let none = || UserLimits { up: Timetable::always(None), down: Timetable::always(None) };
        let mut all = all.lock();
        let limits = all.entry(device.map(str::to_owned)).or_insert_with(none);
        *limits = new.unwrap_or_else(|| limits.clone());
        Ok(limits.clone())
    };
    let limiter = UserLimiter::new(limit, || Ok(()));
    let mut world = World::new();
    world.api.limit_with(limiter);
    let path = format!("{}/limits", Laptop::new(&world).path);
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let week = json!({ "windows": [
        { "window": "mon,tue 08:00-18:00", "up": 2048, "down": null },
        { "window": "sat 10:00-12:00", "up": 5000, "down": 2_000_000 },
    ] });
    let put = format!("PUT {path}");
    assert_eq!(ok(&world, &ed, &put, week.clone())["windows"], week["windows"]);
    assert_eq!(ok(&world, &ed, &format!("GET {path}"), Value::Null)["windows"], week["windows"]);
    assert_eq!(ok(&world, &ed, "GET /api/me/limits", Value::Null), json!({ "id": "ed", "windows": [] }));
    send(&world, Ok(&vic), &put, &[], &week).is_problem(404, "not-found");
    let always = json!({ "window": "00:00-24:00", "up": 2048 });
    for wrong in [
        json!([{ "window": "at night", "up": 2048 }]),
        json!([{ "window": "00:00-24:00", "up": 0 }]),
        json!(vec![always; 169]),
    ] {
        send(&world, Ok(&ed), &put, &[], &json!({ "windows": wrong })).is_problem(400, "invalid");
    }
}

#[test]
fn uploads_and_schedules_are_at_the_address_of_their_id() {
    let world = World::new();
    let laptop = Laptop::new(&world).caller;
    let address = |list: &str, new: Value| {
        let made = ok(&world, &laptop, &format!("POST {list}"), new);
        assert_eq!(ok(&world, &laptop, &format!("GET {list}"), Value::Null)["items"][0]["id"], made["id"]);
        format!("{list}/{}", made["id"].as_str().expect("there is an id"))
    };
    let upload = address("/api/uploads", json!({ "file_name": "new", "total_size": 3 }));
    assert_eq!(ok(&world, &laptop, &format!("PATCH {upload}"), Value::Null)["resume_from_chunk"], 0);
    let bytes = [("Content-Type", "application/octet-stream")];
    send_bytes(&world, Ok(&laptop), &format!("POST {upload}/chunks/0"), &bytes, "abc");
    let done = ok(&world, &laptop, &format!("GET {upload}"), Value::Null);
    assert!(upload.ends_with(done["id"].as_str().expect("there is an id")));
    assert_eq!(done["file"]["path"], "new");

    let schedule = address("/api/schedules", json!({ "device_id": "current", "schedule_type": "on_change" }));
    for enabled in [false, true] {
        let changed = ok(&world, &laptop, &format!("PATCH {schedule}"), json!({ "enabled": enabled }));
        assert_eq!(changed["enabled"], enabled);
    }
}
