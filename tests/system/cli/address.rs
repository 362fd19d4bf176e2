//! Tests that a server which listens on all interfaces hands out URLs that work on another machine,
//! and that such a machine can change its address.

use crate::support::namespace::Namespace;
use crate::support::process::{self, on_terminal};
use crate::support::server::{LineProcess, PASSWORD, TestEnv};
use crate::support::{missing_requirement, skip};
use serde_json::Value;
use std::process::Command;

const URL: &str = "https://10.9.0.1:4918";
const LOOPBACK_URL: &str = "https://127.0.0.1:4918";

fn field(json: &str, name: &str) -> String {
    let value: Value = serde_json::from_str(json).expect(json);
    value[name].as_str().expect(json).to_owned()
}

#[test]
fn links_work_on_another_machine() {
    if let Some(reason) = missing_requirement(false, &["ip", "nsenter", "curl", "script"]) {
        return skip(&reason);
    }
    // This network has neither DNS nor a router.
    let Some(machines) = Namespace::bridged("10.9.0.", 2) else {
        return skip("namespaces require root");
    };
    let env = TestEnv::new();
    let larder = |arguments: &[&str]| machines[0].enter(&env.command(arguments));
    let run = |arguments: &[&str]| process::run(&mut larder(arguments), 60).ok().stdout;
    let fetch = |url: &str| {
        let mut curl = Command::new("curl");
        curl.args(["-fsSL", "--noproxy", "*", url, "--cacert"])
            .arg(env.data_dir().join("tls-cert.pem"));
        process::run(&mut machines[1].enter(&curl), 60).ok().stdout
    };
    let up = ["up", "--no-mount", "--listen", "0.0.0.0"];
    let server = LineProcess::start(&mut larder(&[&up[..], &["--json"]].concat()));
    let ready = server.line(60);
    assert_eq!(field(&ready, "app"), URL);
    assert!(
        !fetch("http://10.9.0.1:4918/api/server").contains(URL),
        "anonymous clients are not told"
    );

    let fingerprint = field(&ready, "fingerprint");
    let login = [
        "login",
        LOOPBACK_URL,
        "--user",
        "admin",
        "--password-stdin",
        "--fingerprint",
        &fingerprint,
    ];
    process::start(&mut larder(&login))
        .feed(PASSWORD.as_bytes())
        .finish(60)
        .ok();
    let letter = env.path("letter").display().to_string();
    std::fs::write(&letter, "x").expect("the file is written");
    for options in [&["--json"][..], &["--json", "--server", LOOPBACK_URL]] {
        for command in [
            &["share", "add", "--yes"][..],
            &["project", "invite", "add"],
        ] {
            let create = process::start(&mut larder(&[command, &["home"], options].concat()));
            fetch(&field(
                &create.feed(PASSWORD.as_bytes()).finish(60).ok().stdout,
                "link",
            ));
        }
        let sender = LineProcess::start(&mut larder(
            &[&["send", letter.as_str()][..], options].concat(),
        ));
        let link = field(&sender.line(60), "link");
        assert!(
            link.starts_with(URL) && link.contains("?certificate="),
            "{link}"
        );
    }
    run(&["stop"]);

    let in_background = larder(&[&up[..], &["--daemon"]].concat());
    let shown = process::run(&mut on_terminal(&in_background), 60)
        .ok()
        .stdout;
    run(&["stop"]);
    assert!(
        shown.contains(&format!("Scan to open {URL}/")) && shown.contains('█'),
        "{shown}"
    );
}

#[test]
fn a_device_replaces_its_connections_after_its_address_changes() {
    if let Some(reason) = missing_requirement(true, &["ip", "nsenter"]) {
        return skip(&reason);
    }
    let Some(mut machines) = Namespace::bridged("10.9.0.", 2) else {
        return skip("namespaces require root");
    };
    let host = TestEnv::new();
    let up = host.command(&["up", "--no-mount", "--listen", "0.0.0.0", "--json"]);
    let server = LineProcess::start(&mut machines[0].enter(&up));
    let fingerprint = field(&server.line(60), "fingerprint");

    let laptop = TestEnv::new().with_mount(300);
    let mut login = laptop.command(&["login", URL, "--user", "admin", "--password-stdin"]);
    login.args(["--fingerprint", &fingerprint]);
    process::start(&mut machines[1].enter(&login))
        .feed(PASSWORD.as_bytes())
        .finish(60)
        .ok();
    let laptop = laptop.in_namespace(machines.remove(1));
    let mount = laptop.mount_project(&format!("{URL}/home"));
    let mount = mount.expect("the project is mounted");
    let file = laptop.mount_point().join("note").display().to_string();
    let save = |text: &str| {
        std::fs::write(&file, text).expect("the file is written");
        laptop.run(&["push", &file, "--wait"], 120).ok();
    };
    save("at home");

    let mut roam = Command::new("sh");
    roam.args([
        "-ec",
        "ip addr flush dev lan; ip addr add 10.9.0.77/24 dev lan",
    ]);
    process::run(&mut laptop.wrap_in_namespace(roam), 60).ok();
    save("in the garden");
    let log = laptop.log();
    assert!(log.contains("closing a dead connection"), "{log}");
    assert!(!log.contains("is not responding"), "{log}");
    mount.stop();
}
