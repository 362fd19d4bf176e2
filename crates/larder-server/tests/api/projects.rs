//! Tests the device protocol with several projects. Each project has its own tree, change feed and
//! rules, and only its members can find it.

use crate::support::{TestResponse, World, actor, name};
use larder_api_common::{ApiSettings, Body};
use larder_core::{NodeId, Result};
use larder_services::{Caller, NewToken, ProjectAction, TokenKind};
use serde_json::{Value, json};
use std::time::Duration;

/// The Basic credentials of `ann`.
const ANN: &str = "Basic YW5uOnNlY3JldA==";

/// Adds the project `work`, which belongs to `ann`, and returns its id.
fn add_work_project(world: &World) -> String {
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send("POST", "/api/projects", &headers, br#"{"name":"work"}"#);
    assert_eq!(added.status, 201, "{}", added.text());
    added.json()["id"]
        .as_str()
        .expect("there is an id")
        .to_owned()
}

/// Sends a request for a project as a device.
fn device_request(
    world: &World,
    device: &str,
    method: &str,
    path: &str,
    body: &str,
) -> TestResponse {
    let headers = [
        ("Authorization", device),
        ("Content-Type", "application/json"),
    ];
    world.send(
        method,
        &format!("/api/v1/projects/{path}"),
        &headers,
        body.as_bytes(),
    )
}

#[test]
fn a_device_follows_only_its_project() {
    let world = World::new();
    let id = add_work_project(&world);
    let device = world.device("ann");
    let get = |path: &str| device_request(&world, &device, "GET", path, "");
    let project = get("work").json();
    assert_eq!(
        [&project["role"], &project["root"]["id"]],
        [&json!("owner"), &json!("1")]
    );
    let work = project["cursor"].as_str().expect("there is a cursor");
    let home = world.cursor(&device);

    let work_project = world
        .services
        .access()
        .open_project(&Caller::operator("ann"), &id, ProjectAction::Read)
        .expect("ann is a member");
    work_project
        .drive
        .make_folder(&actor(), NodeId::ROOT, name("plans"), 0o755)
        .expect("the folder is created");
    let changed = |path: &str| -> Vec<Value> {
        let changes = get(path).json()["changes"]
            .as_array()
            .expect("there is a list")
            .clone();
        changes
            .into_iter()
            .map(|change| change["name"]["name"].clone())
            .filter(Value::is_string)
            .collect()
    };
    assert_eq!(changed(&format!("work/changes?after={work}")), ["plans"]);
    assert_eq!(changed(&format!("{id}/changes?after={work}")), ["plans"]);
    assert_eq!(
        changed(&format!("home/changes?after={home}")),
        Vec::<Value>::new()
    );
    get(&format!("work/changes?after={home}")).assert_problem(409, "conflict");
    assert_eq!(
        get("work/nodes/1/lookup?path=plans").json()["complete"],
        true
    );
    assert_eq!(
        get("home/nodes/1/lookup?path=plans").json()["complete"],
        false
    );
}

/// Returns the space usage that the server reports to a device for a project.
fn space(world: &World, device: &str, project: &str) -> Value {
    let response = device_request(world, device, "GET", project, "").json();
    let cursor = response["cursor"].as_str().expect("there is a cursor");
    device_request(
        world,
        device,
        "GET",
        &format!("{project}/changes?after={cursor}"),
        "",
    )
    .json()["space"]
        .clone()
}

#[test]
fn device_sees_the_remaining_quota() {
    let world = World::new();
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send(
        "POST",
        "/api/projects",
        &headers,
        br#"{"name":"small","quota":5000}"#,
    );
    assert_eq!(added.status, 201, "{}", added.text());
    let device = world.device("ann");
    assert_eq!(
        space(&world, &device, "small"),
        json!({ "used": "0", "available": "5000" })
    );
    let home = space(&world, &device, "home");
    assert_eq!(
        home,
        Value::Null,
        "without a quota, the device shows its own disk"
    );
}

#[test]
fn only_the_payers_devices_see_the_payers_quota() {
    let world = World::new();
    let id = add_work_project(&world);
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let limited = world.send("PATCH", "/api/users/ann", &headers, br#"{"quota":5000}"#);
    let members = format!("/api/projects/{id}/members");
    let added = world.send(
        "POST",
        &members,
        &headers,
        br#"{"user":"vic","role":"viewer"}"#,
    );
    assert_eq!((limited.status, added.status), (200, 201));
    assert_eq!(
        space(&world, &world.device("ann"), &id),
        json!({ "used": "0", "available": "5000" })
    );
    assert_eq!(space(&world, &world.device("vic"), &id), Value::Null);
}

#[test]
fn non_members_cannot_find_a_project() {
    let world = World::new();
    let id = add_work_project(&world);
    let outsider = world.device("vic");
    for (method, path) in [
        ("GET", ""),
        ("GET", "/nodes/1"),
        ("GET", "/changes?after="),
        ("POST", "/ranges"),
        ("POST", "/commits"),
        ("PUT", "/devices/current/rules"),
    ] {
        let nothing = device_request(&world, &outsider, method, &format!("nothing{path}"), "{}");
        nothing.assert_problem(404, "not-found");
        for project in ["work", &id] {
            let response =
                device_request(&world, &outsider, method, &format!("{project}{path}"), "{}");
            assert_eq!(response.status, nothing.status, "{method} {project}{path}");
            assert_eq!(
                response.headers, nothing.headers,
                "{method} {project}{path}"
            );
            assert_eq!(response.body, nothing.body, "{method} {project}{path}");
        }
    }
}

#[test]
fn id_ranges_follow_the_clock_regardless_of_retention() {
    let world = World::new();
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send(
        "POST",
        "/api/projects",
        &headers,
        br#"{"name":"short","history_days":1}"#,
    );
    assert_eq!(added.status, 201, "{}", added.text());
    // Simulates a machine that was off, and a server that was then restored from a backup.
    let seconds = 10 * 24 * 3600;
    world.clock.jump(seconds * 1_000_000_000);
    let granted = device_request(&world, &world.device("ann"), "POST", "short/ranges", "{}").json();
    let range = granted["range"].as_i64().expect("there is a range");
    assert!(
        range >= seconds / 64,
        "{range} may have been granted since the backup"
    );
}

#[test]
fn project_token_has_no_access_to_other_projects() {
    let world = World::new();
    add_work_project(&world);
    world.device("ann");
    let ann = Caller::operator("ann");
    let project_number = world
        .services
        .projects()
        .info(&ann, "work")
        .expect("she sees the project")
        .project
        .record
        .number;
    let new = NewToken {
        kind: TokenKind::App,
        only_project: Some(project_number),
        ..NewToken::device("scanner")
    };
    let (_, token) = world
        .services
        .tokens()
        .create(&ann, new)
        .and_then(|created| created.commit())
        .expect("the token is created");
    let token = format!("Bearer {token}");
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    assert_eq!(
        world
            .send("PATCH", "/api/users/ann", &headers, br#"{"quota":5000}"#)
            .status,
        200
    );
    let devices = world
        .services
        .tokens()
        .devices(Some("ann"), None, 10)
        .expect("the devices are readable")
        .items;
    let [other] = &devices[..] else {
        panic!("expected one device: {devices:?}")
    };
    let send = |method: &str, path: &str, body: &str| {
        let headers = [
            ("Authorization", token.as_str()),
            ("Content-Type", "application/json"),
        ];
        world.send(method, &format!("/api/{path}"), &headers, body.as_bytes())
    };
    let rules = json!({ "version": 0, "text": "exclude plans\n" }).to_string();
    send("DELETE", &format!("devices/{}", other.id), "").assert_problem(403, "denied");
    let rules_path = format!("v1/projects/home/devices/{}/rules", other.id);
    send("PUT", &rules_path, &rules).assert_problem(403, "denied");
    send("GET", &rules_path, "").assert_problem(404, "not-found");
    assert_eq!(send("GET", "v1/projects/work", "").status, 200);
    let me = world
        .send("GET", "/api/me", &[("Authorization", &token)], b"")
        .json();
    let space = [&me["used"], &me["quota"]];
    assert_eq!(
        space,
        [&Value::Null; 2],
        "they would reveal the size of the other projects"
    );
    for path in ["/api/tokens", "/api/devices", "/api/sync/schedule/list"] {
        // These lists would reveal other projects, and where else the user has logged in.
        world
            .send("GET", path, &[("Authorization", &token)], b"")
            .assert_problem(403, "denied");
    }
    assert_eq!(
        world
            .services
            .tokens()
            .count("ann")
            .expect("the record is readable"),
        2
    );
}

#[test]
fn each_project_has_its_own_roles_and_rules() {
    let world = World::new();
    add_work_project(&world);
    let manage = |method: &str, path: &str, body: &[u8]| {
        let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
        world
            .send(
                method,
                &format!("/api/projects/work/{path}"),
                &headers,
                body,
            )
            .status
    };
    assert_eq!(
        manage("POST", "members", br#"{"user":"vic","role":"editor"}"#),
        201
    );
    let device = world.device("vic");
    let send =
        |method: &str, path: &str, body: &str| device_request(&world, &device, method, path, body);
    assert_eq!(send("POST", "work%20(ann)/ranges", "{}").status, 200);
    assert_eq!(send("POST", "home/ranges", "{}").status, 403);

    let rules = json!({ "version": 0, "text": "exclude plans\n" }).to_string();
    assert_eq!(
        send("PUT", "work%20(ann)/devices/current/rules", &rules).json()["version"],
        1
    );
    assert_eq!(
        send("GET", "work%20(ann)/devices/current/rules", "").json()["version"],
        1
    );
    assert_eq!(
        send("GET", "home/devices/current/rules", "").json()["version"],
        0
    );

    assert_eq!(manage("DELETE", "members/vic", b""), 204);
    send("GET", "work%20(ann)", "").assert_problem(404, "not-found");
    assert_eq!(send("GET", "home", "").status, 200);
}

fn add_folder(world: &World, project: &str) -> Result<()> {
    let ann = Caller::operator("ann");
    let handle = world
        .services
        .access()
        .open_project(&ann, project, ProjectAction::Write)?;
    handle
        .drive
        .make_folder(&actor(), NodeId::ROOT, name("plans"), 0o755)?;
    Ok(())
}

#[test]
fn one_stream_names_the_changed_projects_of_its_user_and_no_others() -> Result<()> {
    let heartbeat_interval = Duration::from_secs(3600);
    let world = World::with(|settings| ApiSettings {
        heartbeat_interval,
        ..settings
    });
    let work = add_work_project(&world);
    let [ann, vic] = ["ann", "vic"].map(|user| world.device(user));
    device_request(&world, &ann, "GET", &work, "");
    let next = |stream: &mut Body| world.next_news(stream);
    let [mut anns, mut vics] = [&ann, &vic].map(|device| world.follow(device));

    add_folder(&world, &work)?;
    assert_eq!(next(&mut anns), json!({ "changed": [work] }));
    let rules = r#"{"version":0,"text":"pin plans"}"#;
    device_request(&world, &ann, "PUT", "work/devices/current/rules", rules);
    assert_eq!(next(&mut anns), json!({ "rules": { &work: 1 } }));
    add_folder(&world, "home")?;
    assert_eq!(next(&mut vics), json!({ "changed": ["home"] }));

    world
        .services
        .members()
        .remove(&Caller::operator(""), "home", "vic")?;
    assert_eq!(
        next(&mut vics),
        json!({ "changed": ["home"], "projects": true })
    );
    world.send(
        "DELETE",
        "/api/devices/current",
        &[("Authorization", &vic)],
        b"",
    );
    assert_eq!(world.next_frame(&mut vics), None);
    Ok(())
}

#[test]
fn a_check_confirms_only_readable_projects_with_the_same_files_and_rules() -> Result<()> {
    let world = World::new();
    let work = add_work_project(&world);
    let [ann, vic] = ["ann", "vic"].map(|user| world.device(user));
    let positions = ["home", &work].map(|id| {
        let project = device_request(&world, &ann, "GET", id, "").json();
        json!({ "id": id, "after": project["cursor"], "rules": "0@" })
    });
    let check = |device: &str, positions: &[Value]| {
        let headers = [
            ("Authorization", device),
            ("Content-Type", "application/json"),
        ];
        let body = json!({ "projects": positions }).to_string();
        world.send("POST", "/api/v1/check", &headers, body.as_bytes())
    };
    let unchanged = |device: &str| {
        // A busy server answers for only the first projects.
        let mut found = Vec::new();
        while found.len() < positions.len() {
            let response = check(device, &positions[found.len()..]).json();
            let page = response["unchanged"].as_array().expect("it is a list");
            assert!(!page.is_empty());
            found.extend(page.iter().map(Value::is_object));
        }
        found
    };
    assert_eq!(unchanged(&ann), [true, true]);
    assert_eq!(unchanged(&vic), [true, false]);

    add_folder(&world, "home")?;
    assert_eq!(unchanged(&ann), [false, true]);
    let rules = r#"{"version":0,"text":"pin plans"}"#;
    device_request(&world, &ann, "PUT", "work/devices/current/rules", rules);
    assert_eq!(unchanged(&ann), [false, false]);

    check(&ann, &vec![positions[0].clone(); 257]).assert_problem(400, "invalid");
    Ok(())
}
