//! Tests devices as their users see them: status, commands, selective sync rules and bandwidth
//! limits.

use super::{caller, ok, send, send_bytes};
use crate::support::World;
use larder_api_common::{ApiSettings, Body};
use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::LimitTable;
use larder_core::NodeId;
use larder_rest_proto::TransferList;
use larder_services::Caller;
use serde_json::{Value, json};
use std::time::Duration;

const REPORT: &str = "PUT /api/devices/current/report";

/// A device of `ed`.
struct Laptop {
    authorization: String,
    caller: Caller,
    /// The device's path in the API.
    path: String,
}

impl Laptop {
    fn new(world: &World) -> Self {
        let authorization = world.device("ed");
        let caller = world
            .services
            .callers()
            .token_caller(authorization.trim_start_matches("Bearer "));
        let caller = caller
            .expect("the record is readable")
            .expect("the token is known");
        let path = format!(
            "/api/devices/{}",
            caller.token().expect("the caller is a device").id
        );
        Self {
            authorization,
            caller,
            path,
        }
    }

    fn go_online(&self, world: &World) -> Body {
        world.follow(&self.authorization)
    }
}

/// Returns a world with heartbeats effectively disabled, so that the next frame is always an event.
fn quiet_world() -> World {
    World::with(|settings| ApiSettings {
        heartbeat_interval: Duration::from_secs(3600),
        ..settings
    })
}

/// Waits until the server requests a status report on the stream, and returns a report to send in
/// response.
fn requested_report(world: &World, stream: &mut Body) -> Value {
    let event = world.next_frame(stream).expect("the stream is open");
    let event = String::from_utf8_lossy(&event);
    let number = event
        .strip_prefix("event: report\ndata: ")
        .expect("the server asks for a report");
    json!({
        "number": number.trim().parse::<u64>().expect("the value is a number"),
        "system": "Debian", "kept_bytes": 5, "free_bytes": 7, "problems": [], "conflicts": 1,
        "conflict_files": [{
            "project": "p", "id": "9", "over": "content", "path": "a", "copy": "a (conflict)",
            "by": { "user": "ann", "device": null },
            "copy_by": { "user": "ed", "device": "laptop" },
        }],
        "transfers": TransferList { unsent_changes: 2, ..TransferList::default() },
    })
}

#[test]
fn a_device_from_before_0_1_0_is_told_to_upgrade_and_cannot_push_until_then() {
    let world = quiet_world();
    let ed = caller(&world, "ed");
    let other = world.device("ed");
    let push = |device: &str| {
        let body = br#"{"entries":[]}"#;
        world.post(device, "/commits", "application/json", body)
    };

    for line in [
        "GET /api/v1/projects/home/news?after=AAAA&rules=0",
        "POST /api/v1/projects/home/splits",
        "GET /api/v1/devices/current/rules",
        "PUT /api/v1/password",
    ] {
        let laptop = Laptop::new(&world);
        let device = laptop.authorization.as_str();
        let (method, path) = line.split_once(' ').expect("the line has a method");
        let call_as_old_device = || world.send(method, path, &[("Authorization", device)], b"");
        let listed = || {
            let id = laptop.path.trim_start_matches("/api/devices/");
            ["GET /api/devices", "GET /api/tokens"].map(|list| {
                let page = ok(&world, &ed, list, Value::Null);
                let mut items = page["items"].as_array().expect("it is a list").iter();
                let item = items.find(|item| item["id"] == id).expect("it is listed");
                item["needs_upgrade"] == true
            })
        };
        assert_eq!(listed(), [false, false], "{line}");

        let upload = |device| world.post(device, "/chunks", "application/octet-stream", b"");
        for response in [call_as_old_device(), push(device), upload(device)] {
            let problem = response.assert_problem(503, "unavailable");
            assert_eq!(problem["code"], "device-too-old", "{line}");
            assert_eq!(problem["what"], problem["detail"], "{line}");
        }
        assert_eq!(listed(), [true, true], "{line}");
        assert_eq!(world.get(device, "/nodes/1").status, 200, "it can read");
        assert_eq!(push(&other).status, 200, "other devices are not affected");
        let command = format!("POST {}/commands", laptop.path);
        let refused = send(
            &world,
            Ok(&ed),
            &command,
            &[],
            &json!({ "action": "pause" }),
        );
        assert_eq!(
            refused.assert_problem(409, "conflict")["code"],
            "device-too-old"
        );

        // A single command of the upgraded device opens no stream.
        let headers = [("Authorization", device), ("Larder-Version", "0.2.0")];
        world.send("GET", "/api/v1/projects/home/nodes/1", &headers, b"");
        assert_eq!(listed(), [false, false], "{line}");
        call_as_old_device().assert_problem(503, "unavailable");
        assert_eq!(listed(), [true, true], "{line}");

        // The upgraded device is not held up by an old process that is still running.
        let _stream = laptop.go_online(&world);
        call_as_old_device().assert_problem(503, "unavailable");
        assert_eq!(listed(), [false, false], "{line}");
        assert_eq!(push(device).status, 200, "{line}");
    }
}

#[test]
fn a_device_reports_to_its_user_while_it_is_online() {
    let world = quiet_world();
    let laptop = Laptop::new(&world);
    let [ed, vic, admin] = ["ed", "vic", "ann"].map(|user| caller(&world, user));
    let line = format!("GET {}", laptop.path);
    let state = |requester: &Caller| {
        let device = ok(&world, requester, &line, Value::Null);
        (device["online"] == true, device["state"].clone())
    };
    assert_eq!(state(&ed), (false, Value::Null));
    let mut streams = [(); 2].map(|()| laptop.go_online(&world));
    assert_eq!(state(&ed), (true, Value::Null));
    let reports = streams
        .each_mut()
        .map(|stream| requested_report(&world, stream));
    for report in &reports {
        assert_eq!(
            ok(&world, &laptop.caller, REPORT, report.clone()),
            json!({ "commands": [] })
        );
    }
    let (_, combined_state) = state(&ed);
    assert_eq!(
        ["kept_bytes", "free_bytes", "conflicts"].map(|name| &combined_state[name]),
        [10, 7, 2],
        "each stream is a data directory with its own cache"
    );
    assert_eq!(combined_state["transfers"]["unsent_changes"], 4);
    assert_eq!(
        combined_state["conflict_files"][0],
        reports[0]["conflict_files"][0]
    );
    assert_eq!(
        ok(&world, &ed, "GET /api/devices", Value::Null)["items"][0]["state"],
        combined_state
    );

    assert_eq!(
        state(&admin),
        (true, Value::Null),
        "admins might not be in the device's projects"
    );
    send(&world, Ok(&vic), &line, &[], &Value::Null).assert_problem(404, "not-found");
    send(
        &world,
        Ok(&vic),
        "GET /api/devices?user=ed",
        &[],
        &Value::Null,
    )
    .assert_problem(403, "denied");
    let other = Laptop::new(&world);
    send(&world, Ok(&other.caller), REPORT, &[], &reports[0]).assert_problem(404, "not-found");
    let mut long = reports[0].clone();
    long["system"] = json!("x".repeat(513));
    send(&world, Ok(&laptop.caller), REPORT, &[], &long).assert_problem(400, "invalid");
    drop(streams);
    assert_eq!(state(&ed), (false, Value::Null));
}

#[test]
fn commands_reach_a_device_exactly_once() {
    let world = quiet_world();
    let laptop = Laptop::new(&world);
    let [ed, admin] = ["ed", "ann"].map(|user| caller(&world, user));
    let line = format!("POST {}/commands", laptop.path);
    let send_command =
        |requester: &Caller, body: Value| send(&world, Ok(requester), &line, &[], &body);
    let pause = || json!({ "action": "pause" });
    send_command(&ed, pause()).assert_problem(409, "conflict");
    let mut stream = laptop.go_online(&world);
    send_command(&admin, pause()).assert_problem(403, "denied");
    send_command(&ed, json!({ "action": "keep_local" })).assert_problem(400, "invalid");
    send_command(&ed, json!({ "action": "cancel", "file": "9" })).assert_problem(400, "invalid");
    let long = json!({ "kind": "local", "path": "/".repeat(513) });
    send_command(&ed, json!({ "action": "pause", "target": long })).assert_problem(400, "invalid");

    let target = json!({ "kind": "node", "project": "home", "node": "9" });
    ok(&world, &ed, &line, pause());
    ok(
        &world,
        &ed,
        &line,
        json!({ "action": "cancel", "target": target }),
    );
    let report = requested_report(&world, &mut stream);
    let commands = || ok(&world, &laptop.caller, REPORT, report.clone())["commands"].clone();
    assert_eq!(
        commands(),
        json!([{ "action": "pause", "target": null }, { "action": "cancel", "target": target }])
    );
    assert_eq!(commands(), json!([]));
    let accepted = (0..20)
        .filter(|_| send_command(&ed, pause()).status == 204)
        .count();
    assert_eq!(
        accepted, 16,
        "the command queue of an unresponsive device is bounded"
    );
}

#[test]
fn selective_sync_rules_show_in_folders_and_entries() {
    let world = World::new();
    let laptop = Laptop::new(&world);
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let photos = world.folder(NodeId::ROOT, "Photos").id;
    let raw = world.folder(photos, "raw").id;
    world.put(photos, "a.jpg", b"123");
    world.put(raw, "a.raw", b"12345");
    world.folder(NodeId::ROOT, "Music");
    let set_placement = |path: &str, placement: &str| {
        let change = json!({ "path": path, "placement": placement });
        ok(&world, &ed, &format!("PATCH {}/rules", laptop.path), change)
    };
    set_placement("Photos/raw", "excluded");
    let set = set_placement("Photos", "pinned");
    let rules = json!([
        { "text": "pin /Photos", "path": "Photos", "placement": "pinned" },
        { "text": "exclude /Photos/raw", "path": "Photos/raw", "placement": "excluded" },
    ]);
    assert_eq!(
        (&set["placement"], &set["rules"]),
        (&json!("on-demand"), &rules)
    );
    assert_eq!(
        ok(
            &world,
            &ed,
            &format!("GET {}/rules", laptop.path),
            Value::Null
        ),
        set
    );

    let column = |requester: &Caller, line: &str, field: &str| -> Value {
        let page = ok(&world, requester, line, Value::Null);
        page["items"]
            .as_array()
            .expect("there is a list")
            .iter()
            .map(|item| item[field].clone())
            .collect()
    };
    let folders = format!("GET {}/folders", laptop.path);
    assert_eq!(
        column(&ed, &folders, "placement"),
        json!(["on-demand", "pinned"])
    );
    assert_eq!(column(&ed, &folders, "total_size"), json!([0, 8]));
    assert_eq!(
        column(&ed, &folders, "total_size_known"),
        json!([true, true])
    );
    assert_eq!(
        column(&ed, &format!("{folders}?path=Photos"), "placement"),
        json!(["excluded"])
    );
    assert_eq!(
        column(&laptop.caller, &folders, "total_size"),
        json!([0, 3]),
        "the device does not see excluded files"
    );

    let entries = "GET /api/projects/home/entries?path=Photos";
    assert_eq!(
        column(&ed, entries, "on_devices"),
        json!([null, [{ "id": set["id"], "name": "test" }]])
    );
    assert_eq!(
        column(&vic, entries, "on_devices"),
        json!([null, null]),
        "only the caller's devices count"
    );
}

#[test]
fn users_and_devices_have_weekly_bandwidth_schedules() {
    let mut world = World::new();
    world.api.add_limiter();
    let path = format!("{}/limits", Laptop::new(&world).path);
    let [ed, vic] = ["ed", "vic"].map(|user| caller(&world, user));
    let week = json!({ "windows": [
        { "window": "mon,tue 08:00-18:00", "up": 2048, "down": null },
        { "window": "sat 10:00-12:00", "up": 5000, "down": 2_000_000 },
    ] });
    let put = format!("PUT {path}");
    assert_eq!(
        ok(&world, &ed, &put, week.clone())["windows"],
        week["windows"]
    );
    assert_eq!(
        ok(&world, &ed, &format!("GET {path}"), Value::Null)["windows"],
        week["windows"]
    );
    assert_eq!(
        ok(&world, &ed, "GET /api/me/limits", Value::Null),
        json!({ "id": "ed", "windows": [] })
    );
    send(&world, Ok(&vic), &put, &[], &week).assert_problem(404, "not-found");
    let always = json!({ "window": "00:00-24:00", "up": 2048 });
    for wrong in [
        json!([{ "window": "at night", "up": 2048 }]),
        json!([{ "window": "00:00-24:00", "up": 0 }]),
        json!(vec![always; 169]),
    ] {
        send(&world, Ok(&ed), &put, &[], &json!({ "windows": wrong }))
            .assert_problem(400, "invalid");
    }
}

#[test]
fn a_device_and_the_web_app_edit_one_limit_beside_the_admins() {
    let mut world = World::new();
    let limiter = world.api.add_limiter();
    let laptop = Laptop::new(&world);
    let account = LimitTarget::Device(laptop.caller.token().expect("it has a token").id.clone());
    let enforced = limiter.accounts().limits(account.clone(), limiter.root());
    let enforced = || enforced.down.limit().map(|rate| rate.bytes_per_s());
    let page = |method: &str, body| {
        ok(
            &world,
            &caller(&world, "ed"),
            &format!("{method} {}/limits", laptop.path),
            body,
        )
    };
    let sync = |current: &Value, base: &Value| {
        let body = json!({ "current": current, "base": base });
        ok(
            &world,
            &laptop.caller,
            "POST /api/devices/current/limit-sync",
            body,
        )
    };
    world.impose_limit(&limiter, account);

    // A device that has logged in again keeps its limits.
    let base = json!({ "down": null, "up": "0 mon 08:00-18:00", "total": "9M" });
    assert_eq!(sync(&base, &base)["own"], base);
    let mut shown = page("GET", Value::Null);
    assert_eq!(
        shown["windows"],
        json!([{ "window": "mon 08:00-18:00", "up": 0, "down": null }])
    );
    assert_eq!(shown["all"]["admin"]["down"], "1MiB/s");

    // Each side changes another limit while the device is offline.
    shown["windows"][0]["down"] = json!(2048);
    page(
        "PUT",
        json!({ "windows": [{ "window": "00:00-24:00", "down": 2048 }, shown["windows"][0]] }),
    );
    assert_eq!(enforced(), Some(2048));
    let merged = sync(&json!({ "up": base["up"], "total": "off" }), &base);
    assert_eq!(
        merged["own"],
        json!({ "down": "2KiB/s", "up": base["up"], "total": "off" })
    );
    assert_eq!(enforced(), Some(1 << 20));

    assert_eq!(
        page("PUT", json!({ "windows": [] }))["all"]["own"]["up"],
        "auto"
    );
    assert_eq!(enforced(), Some(1 << 20));
    assert_eq!(
        LimitTable::load(world.services.home().catalog()).ok(),
        Some(limiter.table())
    );
}

#[test]
fn uploads_and_schedules_are_addressed_by_id() {
    let world = World::new();
    let laptop = Laptop::new(&world).caller;
    let create = |list: &str, new: Value| {
        let created = ok(&world, &laptop, &format!("POST {list}"), new);
        assert_eq!(
            ok(&world, &laptop, &format!("GET {list}"), Value::Null)["items"][0]["id"],
            created["id"]
        );
        format!("{list}/{}", created["id"].as_str().expect("there is an id"))
    };
    let upload = create(
        "/api/uploads",
        json!({ "file_name": "new", "total_size": 3 }),
    );
    assert_eq!(
        ok(&world, &laptop, &format!("PATCH {upload}"), Value::Null)["resume_from_chunk"],
        0
    );
    let bytes = [("Content-Type", "application/octet-stream")];
    send_bytes(
        &world,
        Ok(&laptop),
        &format!("POST {upload}/chunks/0"),
        &bytes,
        "abc",
    );
    let done = ok(&world, &laptop, &format!("GET {upload}"), Value::Null);
    assert!(upload.ends_with(done["id"].as_str().expect("there is an id")));
    assert_eq!(done["file"]["path"], "new");

    let schedule = create(
        "/api/schedules",
        json!({ "device_id": "current", "schedule_type": "on_change" }),
    );
    for enabled in [false, true] {
        let changed = ok(
            &world,
            &laptop,
            &format!("PATCH {schedule}"),
            json!({ "enabled": enabled }),
        );
        assert_eq!(changed["enabled"], enabled);
    }
}
