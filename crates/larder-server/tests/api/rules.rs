//! Tests device rules: who may change them, which updates are rejected, and that the device is
//! notified.

use crate::support::{TestResponse, World};
use larder_api_common::{ApiSettings, rules};
use larder_services::Caller;
use larder_store::catalog::RawTable;
use serde_json::json;
use std::time::Duration;

const ANN: &str = "Basic YW5uOnNlY3JldA==";
const ED: &str = "Basic ZWQ6c2VjcmV0";

fn path(id: &str) -> String {
    format!("/api/v1/projects/home/devices/{id}/rules")
}

fn read(world: &World, authorization: &str, id: &str) -> TestResponse {
    world.send("GET", &path(id), &[("Authorization", authorization)], b"")
}

fn write(world: &World, authorization: &str, id: &str, version: u64, text: &str) -> TestResponse {
    let headers = [
        ("Authorization", authorization),
        ("Content-Type", "application/json"),
    ];
    world.send(
        "PUT",
        &path(id),
        &headers,
        json!({ "version": version, "text": text })
            .to_string()
            .as_bytes(),
    )
}

/// Returns the id of the newest device.
fn newest_device_id(world: &World) -> String {
    let devices = world
        .services
        .tokens()
        .devices(None, None, 100)
        .expect("the devices are readable")
        .items;
    devices
        .into_iter()
        .max_by_key(|device| device.created_at)
        .expect("there is a device")
        .id
}

#[test]
fn rules_can_be_set_by_the_device_its_user_and_owners() {
    let world = World::new();
    let ann = world.device("ann");
    world.clock.advance(1);
    let first = world.device("ed");
    let id = newest_device_id(&world);
    world.clock.advance(1);
    let second = world.device("ed");
    let vic = world.device("vic");
    let empty_rules = json!({ "version": 0, "text": "", "by": "", "on": "", "changed": "" });
    for name in ["current", &id] {
        assert_eq!(read(&world, &first, name).json(), empty_rules);
    }
    for (version, (authorization, name)) in [
        (&*first, "current"),
        (&second, &id),
        (ED, &id),
        (&ann, &id),
        (ANN, &id),
    ]
    .into_iter()
    .enumerate()
    {
        let text = format!("exclude {version}\n");
        let response = write(&world, authorization, name, version as u64, &text);
        assert_eq!(response.status, 200, "{}", response.text());
        let current = read(&world, &first, "current").json();
        assert_eq!(
            (&current["version"], &current["text"]),
            (&json!(version + 1), &json!(text))
        );
        let user = if version < 3 { "ed" } else { "ann" };
        let device_name = if authorization.starts_with("Bearer") {
            "test"
        } else {
            ""
        };
        assert_eq!(
            (&current["by"], &current["on"]),
            (&json!(user), &json!(device_name))
        );
    }
    write(&world, &vic, &id, 5, "").assert_problem(404, "not-found");
    read(&world, &vic, &id).assert_problem(404, "not-found");
    read(&world, ED, "current").assert_problem(404, "not-found");
    assert_eq!(
        write(&world, &vic, "current", 0, "pin a\n").status,
        200,
        "viewers can set their device's rules"
    );
    read(&world, "Bearer x", "current").assert_problem(401, "denied");
}

#[test]
fn outdated_and_invalid_rules_are_rejected() {
    let world = World::new();
    let ann = world.device("ann");
    write(&world, &ann, "current", 1, "").assert_problem(412, "conflict");
    assert_eq!(write(&world, &ann, "current", 0, "pin a").status, 200);
    write(&world, &ann, "current", 0, "pin b").assert_problem(412, "conflict");
    let problem =
        write(&world, &ann, "current", 1, "pin a\nexlude b").assert_problem(400, "invalid");
    let message = problem["detail"].as_str().expect("the value is a string");
    assert!(
        message.starts_with("line 2:") && message.ends_with("\n  exlude b\n  ^^^^^^"),
        "{message}"
    );
    let long = "# x\n".repeat(20_000);
    write(&world, &ann, "current", 1, &long).assert_problem(400, "invalid");
    write(&world, &ann, "current", 1, &long.repeat(4)).assert_problem(413, "invalid");
    assert_eq!(read(&world, &ann, "current").json()["text"], "pin a");
}

#[test]
fn rules_are_removed_with_their_device() {
    let world = World::new();
    let ann = world.device("ann");
    write(&world, &ann, "current", 0, "pin a");
    let id = newest_device_id(&world);
    assert_eq!(
        rules::read(&world.drive, &id)
            .expect("the rules are readable")
            .version,
        1
    );
    world
        .services
        .tokens()
        .remove(&Caller::operator(""), &id)
        .expect("the device is removed");
    assert!(
        world
            .drive
            .catalog()
            .records_page(RawTable::Rules, None, 1)
            .expect("the index lookup succeeds")
            .is_empty()
    );
}

#[test]
fn a_device_is_notified_only_of_its_own_rules() {
    // A long interval, so that no heartbeat arrives in place of a notification.
    let heartbeat_interval = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let ann = world.device("ann");
    let ed = world.device("ed");
    let mut stream = world.follow(&ann);
    write(&world, &ed, "current", 0, "pin a");
    for (version, text) in [(1, "pin b"), (2, "pin c")] {
        write(&world, &ann, "current", version - 1, text);
        assert_eq!(
            world.next_news(&mut stream),
            json!({ "rules": { "home": version } })
        );
    }
}
