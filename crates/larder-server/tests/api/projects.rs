//! The protocol with several projects: each has its own tree, feed and rules, and only its members find it.

use crate::support::{Answer, World, actor, name};
use larder_core::NodeId;
use larder_team::{Caller, NewToken, ProjectAction, TokenKind};
use serde_json::{Value, json};

/// The name and the password of `ann`.
const ANN: &str = "Basic YW5uOnNlY3JldA==";

/// Adds the project `work`, which belongs to `ann`, and returns its id.
fn add_work(world: &World) -> String {
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send("POST", "/api/projects", &headers, br#"{"name":"work"}"#);
    assert_eq!(added.status, 201, "{}", added.text());
    added.json()["id"].as_str().expect("there is an id").to_owned()
}

/// Sends a request about a project as a device.
fn ask(world: &World, device: &str, method: &str, path: &str, body: &str) -> Answer {
    let headers = [("Authorization", device), ("Content-Type", "application/json")];
    world.send(method, &format!("/api/v1/projects/{path}"), &headers, body.as_bytes())
}

#[test]
fn a_device_follows_only_its_project() {
    let world = World::new();
    let id = add_work(&world);
    let device = world.device("ann");
    let get = |path: &str| ask(&world, &device, "GET", path, "");
    let project = get("work").json();
    assert_eq!([&project["role"], &project["root"]["id"]], [&json!("owner"), &json!("1")]);
    let work = project["cursor"].as_str().expect("there is a cursor");
    let home = world.cursor(&device);

    let entered = world
        .team
        .access()
        .enter(&Caller::operator("ann"), &id, ProjectAction::Read)
        .expect("ann is a member");
    entered.drive.make_folder(&actor(), NodeId::ROOT, name("plans"), 0o755).expect("the folder is created");
    let changed = |path: &str| -> Vec<Value> {
        let changes = get(path).json()["changes"].as_array().expect("there is a list").clone();
        changes.into_iter().map(|change| change["name"]["name"].clone()).filter(Value::is_string).collect()
    };
    assert_eq!(changed(&format!("work/changes?after={work}")), ["plans"]);
    assert_eq!(changed(&format!("{id}/changes?after={work}")), ["plans"]);
    assert_eq!(changed(&format!("home/changes?after={home}")), Vec::<Value>::new());
    get(&format!("work/changes?after={home}")).is_problem(409, "conflict");
    assert_eq!(get("work/nodes/1/lookup?path=plans").json()["complete"], true);
    assert_eq!(get("home/nodes/1/lookup?path=plans").json()["complete"], false);
}

/// Returns what a device learns about the space of a project.
fn space(world: &World, device: &str, project: &str) -> Value {
    let found = ask(world, device, "GET", project, "").json();
    let cursor = found["cursor"].as_str().expect("there is a cursor");
    ask(world, device, "GET", &format!("{project}/changes?after={cursor}"), "").json()["space"].clone()
}

#[test]
fn a_device_learns_how_much_space_a_quota_leaves() {
    let world = World::new();
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send("POST", "/api/projects", &headers, br#"{"name":"small","quota":5000}"#);
    assert_eq!(added.status, 201, "{}", added.text());
    let device = world.device("ann");
    assert_eq!(space(&world, &device, "small"), json!({ "used": "0", "available": "5000" }));
    let home = space(&world, &device, "home");
    assert_eq!(home, Value::Null, "without a quota, the device shows its own disk");
}

#[test]
fn only_devices_of_the_payer_learn_of_the_payers_quota() {
    let world = World::new();
    let id = add_work(&world);
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let limited = world.send("PATCH", "/api/users/ann", &headers, br#"{"quota":5000}"#);
    let members = format!("/api/projects/{id}/members");
    let added = world.send("POST", &members, &headers, br#"{"user":"vic","role":"viewer"}"#);
    assert_eq!((limited.status, added.status), (200, 201));
    assert_eq!(space(&world, &world.device("ann"), &id), json!({ "used": "0", "available": "5000" }));
    assert_eq!(space(&world, &world.device("vic"), &id), Value::Null);
}

#[test]
fn strangers_cannot_find_a_project() {
    let world = World::new();
    let id = add_work(&world);
    let stranger = world.device("vic");
    for (method, path) in [
        ("GET", ""),
        ("GET", "/nodes/1"),
        ("GET", "/news?after="),
        ("POST", "/ranges"),
        ("POST", "/commits"),
        ("PUT", "/devices/current/rules"),
    ] {
        let nothing = ask(&world, &stranger, method, &format!("nothing{path}"), "{}");
        nothing.is_problem(404, "not-found");
        for project in ["work", &id] {
            let found = ask(&world, &stranger, method, &format!("{project}{path}"), "{}");
            assert_eq!(found.status, nothing.status, "{method} {project}{path}");
            assert_eq!(found.headers, nothing.headers, "{method} {project}{path}");
            assert_eq!(found.body, nothing.body, "{method} {project}{path}");
        }
    }
}

#[test]
fn ranges_follow_the_clock_whatever_the_history_is() {
    let world = World::new();
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    let added = world.send("POST", "/api/projects", &headers, br#"{"name":"short","history_days":1}"#);
    assert_eq!(added.status, 201, "{}", added.text());
    // The machine was off, and the server restored from a backup.
    let seconds = 10 * 24 * 3600;
    world.clock.jump(seconds * 1_000_000_000);
    let granted = ask(&world, &world.device("ann"), "POST", "short/ranges", "{}").json();
    let range = granted["range"].as_i64().expect("there is a range");
    assert!(range >= seconds / 64, "{range} may have been granted since the backup");
}

#[test]
fn a_token_for_one_project_sees_and_changes_nothing_elsewhere() {
    let world = World::new();
    add_work(&world);
    world.device("ann");
    let ann = Caller::operator("ann");
    let only =
        world.team.projects().listed(&ann, "work").expect("she sees the project").project.record.number;
    let new = NewToken { kind: TokenKind::App, only: Some(only), ..NewToken::device("scanner") };
    let (_, token) =
        world.team.tokens().make(&ann, new).and_then(|made| made.commit()).expect("the token is made");
    let token = format!("Bearer {token}");
    let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
    assert_eq!(world.send("PATCH", "/api/users/ann", &headers, br#"{"quota":5000}"#).status, 200);
    let devices = world.team.tokens().devices(Some("ann"), None, 10).expect("the devices are readable").items;
    let [other] = &devices[..] else { panic!("expected one device: {devices:?}") };
    let send = |method: &str, path: &str, body: &str| {
        let headers = [("Authorization", token.as_str()), ("Content-Type", "application/json")];
        world.send(method, &format!("/api/{path}"), &headers, body.as_bytes())
    };
    let rules = json!({ "version": 0, "text": "exclude plans\n" }).to_string();
    send("DELETE", &format!("devices/{}", other.id), "").is_problem(403, "denied");
    let rules_path = format!("v1/projects/home/devices/{}/rules", other.id);
    send("PUT", &rules_path, &rules).is_problem(403, "denied");
    send("GET", &rules_path, "").is_problem(404, "not-found");
    assert_eq!(send("GET", "v1/projects/work", "").status, 200);
    let me = world.send("GET", "/api/me", &[("Authorization", &token)], b"").json();
    let space = [&me["used"], &me["quota"]];
    assert_eq!(space, [&Value::Null; 2], "they would say how large the other projects are");
    for path in ["/api/tokens", "/api/devices", "/api/sync/schedule/list"] {
        // They name other projects, and where else their user has logged in.
        world.send("GET", path, &[("Authorization", &token)], b"").is_problem(403, "denied");
    }
    assert_eq!(world.team.tokens().count("ann").expect("the record is readable"), 2);
}

#[test]
fn each_project_has_its_own_roles_and_rules() {
    let world = World::new();
    add_work(&world);
    let manage = |method: &str, path: &str, body: &[u8]| {
        let headers = [("Authorization", ANN), ("Content-Type", "application/json")];
        world.send(method, &format!("/api/projects/work/{path}"), &headers, body).status
    };
    assert_eq!(manage("POST", "members", br#"{"user":"vic","role":"editor"}"#), 201);
    let device = world.device("vic");
    let send = |method: &str, path: &str, body: &str| ask(&world, &device, method, path, body);
    assert_eq!(send("POST", "work/ranges", "{}").status, 200);
    assert_eq!(send("POST", "home/ranges", "{}").status, 403);

    let rules = json!({ "version": 0, "text": "exclude plans\n" }).to_string();
    assert_eq!(send("PUT", "work/devices/current/rules", &rules).json()["version"], 1);
    assert_eq!(send("GET", "work/devices/current/rules", "").json()["version"], 1);
    assert_eq!(send("GET", "home/devices/current/rules", "").json()["version"], 0);

    assert_eq!(manage("DELETE", "members/vic", b""), 204);
    send("GET", "work", "").is_problem(404, "not-found");
    assert_eq!(send("GET", "home", "").status, 200);
}
