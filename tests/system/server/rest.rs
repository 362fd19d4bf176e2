//! Tests the REST API of a running server, as used by applications and by local and remote CLI
//! commands.

mod spec_clients;
mod specs;

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::server::{PASSWORD, TestEnv, binary};
use serde_json::{Value, json};
use std::process::Command;

/// The guide page that lists the audit log events.
const GUIDE: &str = include_str!("../../../docs/guide/access.md");

/// Runs a command that may prompt for the `admin` password, and parses its JSON output.
#[track_caller]
fn run_json(command: &mut Command) -> Value {
    let output = process::start(command)
        .feed(PASSWORD.as_bytes())
        .finish(60)
        .ok();
    serde_json::from_str(&output.stdout).unwrap_or_else(|e| panic!("invalid JSON ({e}): {output}"))
}

#[test]
fn a_command_does_the_same_locally_and_remotely() {
    let env = TestEnv::new();
    let server = env.start();
    env.log_in(server.address());
    let url = format!("http://{}", server.address());
    let run_local = |arguments: &[&str]| env.json(arguments, 60);
    let remote =
        |arguments: &[&str]| env.command(&[arguments, &["--json", "--server", &url]].concat());
    let run_remote = |arguments: &[&str]| run_json(&mut remote(arguments));

    run_local(&["user", "add", "ann"]);
    let added = [
        run_local(&["project", "add", "photos"]),
        run_remote(&["project", "add", "films"]),
    ];
    for field in ["role", "payer", "quota", "members"] {
        assert_eq!(added[0][field], added[1][field], "{field}");
    }
    run_local(&[
        "project", "member", "add", "photos", "ann", "--role", "viewer",
    ]);
    run_remote(&[
        "project", "member", "add", "films", "ann", "--role", "viewer",
    ]);
    run_remote(&[
        "project", "member", "change", "films", "ann", "--role", "editor",
    ]);
    run_local(&[
        "project", "change", "photos", "--quota", "10GiB", "--name", "pictures",
    ]);
    run_remote(&["project", "remove", "films"]);
    run_local(&["project", "restore", "films"]);
    run_remote(&["user", "change", "ann", "--quota", "20GiB"]);

    let pictures = run_local(&["project", "member", "list", "pictures"]);
    assert_eq!(
        (&pictures[1]["user"], &pictures[1]["role"]),
        (&json!("ann"), &json!("viewer"))
    );
    let mut client = Client::new(server.address(), "admin", PASSWORD);
    client.ok("PUT", "/dav/home/%C3%9Cbung.txt", &[], b"1");
    assert_eq!(
        run_local(&["search", "UBU"])["files"][0]["path"],
        "\u{dc}bung.txt"
    );
    for arguments in [
        &["user", "list"][..],
        &["project", "list"],
        &["project", "member", "list", "pictures"],
        &["project", "member", "list", "films"],
        &["search", "ubu", "home"],
        &["admin", "audit"],
    ] {
        assert_eq!(run_local(arguments), run_remote(arguments), "{arguments:?}");
    }
    let log = run_local(&["admin", "audit"]);
    let events = log["events"].as_array().expect("there is a list");
    for event in events {
        let name = event["event"].as_str().expect("there is a name");
        assert!(
            GUIDE.contains(&format!("\n| `{name}` |")),
            "{name} is not in the guide"
        );
    }
    let added: Vec<_> = events
        .iter()
        .filter(|event| event["event"] == "project-added")
        .collect();
    let names = added
        .iter()
        .map(|event| event["project_name"].as_str().expect("there is a name"));
    assert_eq!(
        names.collect::<Vec<_>>(),
        ["films", "pictures"],
        "current names, newest first"
    );

    // Errors are identical too, apart from the server's name.
    let rejected = ["project", "remove", "home", "--json"];
    let run_remote = process::start(&mut remote(&rejected[..3]))
        .feed(PASSWORD.as_bytes())
        .finish(60);
    for output in [env.run(&rejected, 60), run_remote] {
        assert_eq!(output.code(), 1, "{output}");
        let error: Value = serde_json::from_str(&output.stderr).expect("the text is valid JSON");
        assert_eq!(error["kind"], "denied", "{output}");
        assert!(
            error["message"]
                .as_str()
                .is_some_and(|text| text.ends_with("`home` cannot be deleted")),
            "{output}"
        );
    }

    let listed_without_drive = run_json(&mut without_drive(&env, &["project", "list", "--json"]));
    assert_eq!(listed_without_drive, run_local(&["project", "list"]));
    server.stop();
    env.assert_no_panic();
}

#[test]
fn admin_addresses_projects_by_name_like_members() {
    let env = TestEnv::new();
    let server = env.start();
    env.log_in(server.address());
    let url = format!("http://{}", server.address());
    let run_local = |arguments: &[&str]| env.json(arguments, 60);
    let run_remote = |arguments: &[&str]| {
        run_json(&mut env.command(&[arguments, &["--json", "--server", &url]].concat()))
    };
    run_local(&["user", "add", "ann"]);
    run_local(&[
        "project",
        "add",
        "letters",
        "--owner",
        "ann",
        "--keep-days",
        "5",
    ]);
    let changed = run_remote(&["project", "change", "letters", "--keep-days", "default"]);
    assert_eq!(changed["history_days"], Value::Null);
    let audit_args = ["admin", "audit", "--project", "letters"];
    assert_eq!(run_local(&audit_args), run_remote(&audit_args));
    let events = run_local(&audit_args)["events"].clone();
    assert_eq!(
        run_remote(&["project", "add", "team", "--quota", "5KiB"])["quota"],
        5120
    );
    assert_eq!(
        [&events[0]["event"], &events[1]["event"]],
        ["project-changed", "project-added"]
    );
    server.stop();
    env.assert_no_panic();
}

/// Builds a `larder` command for a machine that has the logins of `env` but not its drive.
fn without_drive(env: &TestEnv, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments).env("HOME", env.path("home"));
    for variable in ["LARDER_DATA", "XDG_DATA_HOME", "XDG_CONFIG_HOME"] {
        command.env_remove(variable);
    }
    command
}

#[test]
fn machine_without_a_drive_uses_its_latest_login() {
    let envs = [TestEnv::new(), TestEnv::new()];
    let servers = envs.each_ref().map(TestEnv::start);
    for (env, project) in envs.iter().zip(["one", "two"]) {
        env.json(&["project", "add", project], 60);
    }
    let device = TestEnv::new();
    // The most recent login wins, regardless of how the addresses sort.
    for last in [0, 1, 0] {
        device.log_in(servers[last].address());
        let listed = run_json(&mut without_drive(&device, &["project", "list", "--json"]));
        assert_eq!(listed, envs[last].json(&["project", "list"], 60));
    }
    let listed = process::run(&mut without_drive(&device, &["project", "list"]), 60).ok();
    assert!(
        listed
            .stderr
            .contains(&format!("http://{}", servers[0].address())),
        "{listed}"
    );
    for (env, server) in envs.iter().zip(servers) {
        server.stop();
        env.assert_no_panic();
    }
}

#[test]
fn app_passwords_work_with_the_api() {
    let env = TestEnv::new();
    let server = env.start();
    let created = env.json(&["access", "add", "script"], 60);
    let token = created["token"].as_str().expect("there is a token");
    let clients = [
        Client::new(server.address(), "admin", token),
        Client::bearer(server.address(), token),
    ];
    for mut client in clients {
        let me = client.ok("GET", "/api/me", &[], b"").json();
        assert_eq!(
            (&me["user"], &me["scopes"]),
            (&json!("admin"), &json!("read"))
        );
        let rejected = client
            .send("POST", "/api/projects", &[JSON], b"{\"name\":\"x\"}")
            .expect("the server responds");
        assert_eq!(rejected.status, 403);
        let docs = client.ok("GET", "/api/docs", &[], b"");
        assert!(
            docs.header("content-security-policy")
                .is_some_and(|policy| policy.contains("'none'"))
        );
    }
    server.stop();
    env.assert_no_panic();
}

/// Blanks the fields that differ between two runs of the same command: ids, secrets, timestamps,
/// and the user that a local command acts as. Null fields stay null.
fn comparable(mut created: Value) -> Value {
    for field in [
        "id",
        "token",
        "link",
        "generated_password",
        "by",
        "created_at",
        "expires",
    ] {
        if let Some(value) = created.get_mut(field) {
            // For a link, keep the second-to-last path segment, which identifies the kind of link.
            let part = value
                .as_str()
                .map(|text| text.rsplit('/').nth(1).unwrap_or_default().to_owned());
            *value = json!(part);
        }
    }
    created
}

/// Removes `last_used` from each entry, because running a remote command updates it.
fn without_last_used(mut list: Value) -> Value {
    for entry in list.as_array_mut().expect("there is a list") {
        entry
            .as_object_mut()
            .expect("there is an object")
            .remove("last_used");
    }
    list
}

#[test]
fn granting_and_revoking_access_works_locally_and_remotely() {
    let env = TestEnv::new();
    let server = env.start();
    env.log_in(server.address());
    let mut owner = server.client();
    owner.ok("PUT", "/dav/home/letter", &[], b"dear");
    let devices = [(); 2].map(|()| {
        owner
            .ok("POST", "/api/devices", &[JSON], br#"{"name":"old"}"#)
            .json()
    });
    let url = format!("http://{}", server.address());
    let run_local = |arguments: &[&str]| env.json(arguments, 60);
    let run_remote = |arguments: &[&str]| {
        run_json(&mut env.command(&[arguments, &["--json", "--server", &url]].concat()))
    };
    let assert_same_list = |list: &[&str]| {
        let [mut local, remote] = [run_local(list), run_remote(list)].map(without_last_used);
        // A device lists share links without the password, so it must not get their secrets.
        if list[0] == "share" {
            for share in local.as_array_mut().expect("there is a list") {
                let secret = share["link"].take();
                assert!(secret.is_string(), "{share}");
            }
        }

        assert_eq!(local, remote, "{list:?}");
        local.to_string()
    };
    // The remote command removes what the local command created, and vice versa.
    let remove = |ids: [&str; 2], command: &[&str], list: &[&str]| {
        let listed = assert_same_list(list);
        assert!(ids.iter().all(|id| listed.contains(id)), "{listed}");
        let removed = [
            run_remote(&[command, &ids[..1]].concat()),
            run_local(&[command, &ids[1..]].concat()),
        ];
        assert_eq!(removed, ids.map(|id| json!({ "id": id })), "{command:?}");
        let listed = assert_same_list(list);
        assert!(!ids.iter().any(|id| listed.contains(id)), "{listed}");
    };
    let id = |created: &Value| created["id"].as_str().expect("there is an id").to_owned();

    for (create, revoke, list) in [
        (
            &[
                "access",
                "add",
                "x",
                "--scope",
                "write",
                "--project",
                "home",
                "--expires",
                "90d",
            ][..],
            &["access", "remove"][..],
            &["access", "list"][..],
        ),
        (
            &[
                "project", "invite", "add", "home", "--role", "viewer", "--uses", "3",
            ],
            &["project", "invite", "remove", "home"],
            &["project", "invite", "list", "home"],
        ),
        (
            &[
                "share",
                "add",
                "home/letter",
                "--password",
                "--downloads",
                "2",
            ],
            &["share", "remove", "home"],
            &["share", "list", "home"],
        ),
    ] {
        let created = [run_local(create), run_remote(create)];
        let ids = created.each_ref().map(id);
        remove(ids.each_ref().map(String::as_str), revoke, list);
        let [first, second] = created.map(comparable);
        assert_eq!(first, second, "{create:?}");
    }

    let ids = devices.each_ref().map(id);
    let [first, second] = ids.each_ref().map(String::as_str);
    let renamed = [
        run_local(&["access", "rename", first, "laptop"]),
        run_remote(&["access", "rename", second, "laptop"]),
    ];
    let renamed = renamed.map(comparable);
    assert_eq!(renamed[0], renamed[1]);
    assert_eq!(renamed[0]["name"], "laptop");
    remove([first, second], &["access", "remove"], &["access", "list"]);
    server.stop();
    env.assert_no_panic();
}
