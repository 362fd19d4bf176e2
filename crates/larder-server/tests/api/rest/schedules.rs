//! Tests schedules over the REST API: how users configure them, and how a device runs them.

use super::{KEY, caller, ok, send};
use crate::support::World;
use larder_core::DAY_NS;
use larder_services::Caller;
use serde_json::{Value, json};

const CREATE: &str = "POST /api/schedules";
const CLAIM: &str = "POST /api/devices/current/runs";
const LIST: &str = "GET /api/schedules";

/// Registers a device for `user` and returns it as a caller.
fn device(world: &World, user: &str) -> Caller {
    let secret = world.device(user);
    let device = world
        .services
        .callers()
        .token_caller(secret.trim_start_matches("Bearer "));
    device
        .expect("the record is readable")
        .expect("the token is known")
}

#[test]
fn schedules_are_listed_with_their_next_five_runs() {
    let world = World::new();
    let [ann, ed, vic] = ["ann", "ed", "vic"].map(|user| caller(&world, user));
    let laptop = device(&world, "ed");
    let new = json!({
        "device_id": "current",
        "schedule_type": "monthly",
        "time_of_day": "02:00",
        "day_of_month": -1,
        "time_zone": "Europe/Berlin",
        "remote_path": "photos/2026",
        "resolve_conflicts": "keep_newest",
        "sync_deletions": true,
    });
    let created = ok(&world, &laptop, CREATE, new.clone());
    for field in [
        "schedule_type",
        "time_of_day",
        "day_of_month",
        "time_zone",
        "remote_path",
    ] {
        assert_eq!(created[field], new[field], "{field}");
    }
    assert_eq!(
        (&created["local_path"], &created["enabled"]),
        (&json!("~/2026"), &json!(true))
    );
    assert_eq!(
        created["device_id"],
        json!(laptop.token().expect("the caller is a device").id)
    );
    assert_eq!(
        ok(&world, &ed, LIST, Value::Null)["items"],
        json!([created])
    );
    let runs = created["next_runs"].as_array().expect("there is a list");
    assert_eq!((runs.len(), &runs[0]), (5, &created["next_run_at"]));
    assert_eq!(ok(&world, &vic, LIST, Value::Null)["items"], json!([]));

    let weekly = json!({ "schedule_type": "weekly", "day_of_week": 7, "time_of_day": "3:30", "task": "scrub" });
    let server_schedule = ok(&world, &ann, CREATE, weekly.clone());
    assert_eq!(
        (&server_schedule["day_of_week"], &server_schedule["task"]),
        (&json!("sunday"), &json!("scrub"))
    );
    let list = format!("{LIST}?server");
    assert_eq!(
        ok(&world, &ann, &list, Value::Null)["items"],
        json!([server_schedule])
    );
    send(&world, Ok(&ed), CREATE, &[], &weekly).assert_problem(403, "denied");
    send(&world, Ok(&ed), &list, &[], &Value::Null).assert_problem(403, "denied");
}

/// Creates a daily schedule for a device.
fn daily(world: &World, device: &Caller) -> Value {
    let daily = json!({ "device_id": "current", "schedule_type": "daily", "time_of_day": "02:00" });
    ok(world, device, CREATE, daily)
}

fn id_of(schedule: &Value) -> &str {
    schedule["schedule_id"].as_str().expect("there is an id")
}

/// Returns the request line for the action `action` on a schedule.
fn line(schedule: &Value, action: &str) -> String {
    let id = id_of(schedule);
    match action {
        "disable" => format!("POST /api/sync/schedule/{id}/disable"),
        _ => format!("POST /api/schedules/{id}/{action}s"),
    }
}

#[test]
fn a_device_gets_each_run_and_reports_it() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let laptop = device(&world, "ed");
    let created = daily(&world, &laptop);
    let line = |action: &str| line(&created, action);
    let waiting = ok(&world, &laptop, CLAIM, Value::Null);
    assert_eq!(
        waiting,
        json!({ "run": null, "next_at": created["next_run_at"] })
    );

    world.clock.advance(DAY_NS);
    let run = ok(&world, &laptop, CLAIM, Value::Null)["run"].clone();
    assert_eq!(run["schedule"]["schedule_id"], created["schedule_id"]);
    let report = |run: &Value, extra_fields: Value| {
        let mut report = json!({ "lease": run["lease"], "done": false });
        report.as_object_mut().expect("there is an object").extend(
            extra_fields
                .as_object()
                .expect("there is an object")
                .clone(),
        );
        send(&world, Ok(&laptop), &line("report"), &[], &report)
    };
    assert_eq!(report(&run, json!({})).status, 204);
    assert_eq!(
        ok(&world, &ed, &line("disable"), Value::Null)["enabled"],
        json!(false)
    );
    report(&run, json!({})).assert_problem(404, "not-found");
    send(&world, Ok(&ed), &line("run"), &[], &Value::Null).assert_problem(409, "denied");

    ok(
        &world,
        &ed,
        &format!("PATCH /api/schedules/{}", id_of(&created)),
        json!({ "enabled": true }),
    );
    ok(&world, &ed, &line("run"), Value::Null);
    let run = ok(&world, &laptop, CLAIM, Value::Null)["run"].clone();
    assert_eq!(
        report(&run, json!({ "done": true, "counts": { "uploaded": 3 } })).status,
        204
    );
    let listed = ok(&world, &ed, LIST, Value::Null)["items"][0].clone();
    let result = json!({ "success": true, "counts": { "uploaded": 3 }, "error": null });
    assert_eq!(
        (&listed["last_result"], &listed["running"]),
        (&result, &json!(false))
    );
    let ann = caller(&world, "ann");
    let events = ok(&world, &ann, "GET /api/audit?actor=ed", Value::Null)["items"].clone();
    let is_run = |event: &&Value| event["event"] == "schedule-run";
    let run = events
        .as_array()
        .expect("there is a list")
        .iter()
        .find(is_run)
        .expect("the run is recorded");
    assert_eq!(run["result"], result);
    ok(
        &world,
        &ed,
        &format!("DELETE /api/schedules/{}", id_of(&created)),
        Value::Null,
    );
    assert_eq!(ok(&world, &ed, LIST, Value::Null)["items"], json!([]));
}

#[test]
fn retried_run_request_runs_only_once() {
    let world = World::new();
    let ed = caller(&world, "ed");
    let laptop = device(&world, "ed");
    let created = daily(&world, &laptop);
    let line = |action: &str| line(&created, action);
    let request = |key| send(&world, Ok(&ed), &line("run"), &[key], &Value::Null);
    let next_run = || ok(&world, &laptop, CLAIM, Value::Null)["run"].clone();

    let first = request(KEY);
    let done = json!({ "lease": next_run()["lease"], "done": true });
    assert_eq!(
        send(&world, Ok(&laptop), &line("report"), &[], &done).status,
        204
    );
    // The first response was lost, and the run has finished in the meantime.
    let again = request(KEY);
    assert_eq!(
        (first.status, again.status, &first.body),
        (200, 200, &again.body)
    );
    assert_eq!(next_run(), Value::Null);
    assert_eq!(request((KEY.0, "another")).status, 200);
    assert_ne!(next_run(), Value::Null);
}

#[test]
fn invalid_schedules_are_rejected() {
    let world = World::new();
    let laptop = device(&world, "ed");
    for (field, value) in [
        ("schedule_type", json!("hourly")),
        ("schedule_type", json!("weekly")),
        ("schedule_type", json!("monthly")),
        ("time_of_day", json!("25:00")),
        ("time_of_day", Value::Null),
        ("time_zone", json!("Europe/Atlantis")),
        ("window", json!("at night")),
        ("task", json!("scrub")),
        ("device_id", Value::Null),
        ("local_path", json!("a\nb")),
    ] {
        let mut new =
            json!({ "device_id": "current", "schedule_type": "daily", "time_of_day": "02:00" });
        new[field] = value;
        let status = send(&world, Ok(&laptop), CREATE, &[], &new).status;
        assert!(matches!(status, 400 | 403), "{status}: {new}");
    }
    let unknown = json!({ "device_id": "0123456789abcdef", "schedule_type": "on_change" });
    send(&world, Ok(&laptop), CREATE, &[], &unknown).assert_problem(404, "not-found");
}
