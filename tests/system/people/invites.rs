//! Tests invitations, from the command line to the sign-up page.

use crate::support::http::{Client, TestResponse};
use crate::support::server::TestEnv;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// The time limit of a command, in seconds.
const TIMEOUT_SECS: u64 = 60;
const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// Sends a request as a browser would, with no credentials other than those in `headers`.
fn browse(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: &str) -> TestResponse {
    let (method, path) = line
        .split_once(' ')
        .expect("the line has a method and a path");
    Client::anonymous(address)
        .send(method, path, headers, body.as_bytes())
        .expect("the server responds")
}

/// Invites people to the new project `photos`, and returns the link.
#[track_caller]
fn create_invite(env: &TestEnv, options: &[&str]) -> String {
    env.json(&["project", "add", "photos"], TIMEOUT_SECS);
    let created = env.json(
        &[&["project", "invite", "add", "photos"], options].concat(),
        TIMEOUT_SECS,
    );
    created["link"]
        .as_str()
        .expect("there is a link")
        .to_owned()
}

/// Returns what `GET /dav/` shows to a user.
fn list_dav_root(address: SocketAddr, user: &str, password: &str) -> String {
    Client::new(address, user, password)
        .ok("GET", "/dav/", &[], b"")
        .text()
}

#[test]
fn new_users_sign_up_on_the_invitation_page() {
    let env = TestEnv::new().with_args(&["--log", "debug"]);
    let server = env.start();
    let address = server.address();
    let origin = format!("http://{address}");
    let link = create_invite(&env, &["--role", "viewer", "--uses", "2"]);
    let page = link
        .strip_prefix(&origin)
        .expect("the link points to this server");
    let [get, post] = ["GET", "POST"].map(|method| format!("{method} {page}"));
    let response = browse(address, &get, &[], "");
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(
        response.text().contains("photos") && response.text().contains("<form"),
        "{}",
        response.text()
    );
    for (name, value) in [
        ("content-security-policy", "default-src 'none'"),
        ("content-security-policy", "form-action 'self'"),
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        assert!(
            response
                .header(name)
                .is_some_and(|found| found.contains(value)),
            "{name}: {value}"
        );
    }

    let account = "name=fay&password=long+enough%21";
    let foreign = ("Origin", "http://evil.example");
    assert_eq!(
        browse(address, &post, &[FORM, foreign], account).status,
        403
    );
    let taken = browse(
        address,
        &post,
        &[FORM, ("Origin", &origin)],
        "name=admin&password=long+enough",
    );
    assert_eq!(taken.status, 409);
    assert!(
        taken.text().contains("is taken") && taken.text().contains("<form"),
        "{}",
        taken.text()
    );
    let joined = browse(address, &post, &[FORM, ("Origin", &origin)], account);
    assert_eq!(
        (joined.status, joined.header("location")),
        (303, Some("../p/photos%20%28admin%29?welcome"))
    );
    let session = joined
        .header("set-cookie")
        .and_then(|cookie| cookie.split(';').next());
    let session = ("Cookie", session.expect("the new user is logged in"));
    assert!(
        browse(address, "GET /api/me", &[session], "")
            .text()
            .contains("\"fay\"")
    );
    let listing = list_dav_root(address, "fay", "long enough!");
    assert!(
        listing.contains("photos") && !listing.contains("home/"),
        "{listing}"
    );

    let added = env.json(&["user", "add", "ben"], TIMEOUT_SECS);
    let password = added["password"].as_str().expect("there is a password");
    let wrong = browse(
        address,
        &post,
        &[FORM, ("Origin", &origin)],
        "user=ben&password=wrong",
    );
    assert!(
        wrong.status == 403 && wrong.text().contains("is wrong"),
        "{}",
        wrong.text()
    );
    let credentials = format!("user=ben&password={password}");
    assert_eq!(
        browse(address, &post, &[FORM, ("Origin", &origin)], &credentials).status,
        303
    );
    assert!(list_dav_root(address, "ben", password).contains("photos"));

    assert_eq!(browse(address, &get, &[], "").status, 404, "it is used up");
    server.stop();
    env.assert_no_panic();
    let secret = page.rsplit('/').next().expect("the URL is not empty");
    assert!(!env.log().contains(secret), "the log contains a secret");
}

#[test]
fn device_joins_through_an_invitation_link() {
    let env = TestEnv::new();
    let server = env.start();
    let link = create_invite(&env, &[]);
    let added = env.json(&["user", "add", "anna"], TIMEOUT_SECS);
    let password = added["password"].as_str().expect("there is a password");
    let device = TestEnv::new();
    let rejected = device.run(&["project", "invite", "accept", &link], TIMEOUT_SECS);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("larder login"),
        "{rejected}"
    );
    device.log_in_as(server.address(), ["anna", password]);
    let joined = device.json(&["project", "invite", "accept", &link], TIMEOUT_SECS);
    assert_eq!(
        (&joined["user"], &joined["role"]),
        (&json!("anna"), &json!("editor"))
    );
    assert_eq!(
        device.json(&["project", "invite", "accept", &link], TIMEOUT_SECS),
        joined,
        "accepting again changes nothing"
    );

    // The invitation was for one user, so it is used up. Create another one and revoke it.
    let pending_invites = || env.json(&["project", "invite", "list", "photos"], TIMEOUT_SECS);
    assert_eq!(pending_invites(), json!([]));
    let created = env.json(
        &["project", "invite", "add", "photos", "--expires", "2h"],
        TIMEOUT_SECS,
    );
    let id = created["id"].as_str().expect("there is an id");
    assert_eq!(
        (&pending_invites()[0]["id"], &pending_invites()[0]["link"]),
        (&created["id"], &Value::Null)
    );
    env.json(&["project", "invite", "remove", "photos", id], TIMEOUT_SECS);
    assert_eq!(pending_invites(), json!([]));
    let link = created["link"].as_str().expect("there is a link");
    let rejected = device.run(&["project", "invite", "accept", link], TIMEOUT_SECS);
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("no longer valid"),
        "{rejected}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn commands_show_an_open_invitation_until_a_removal_withdraws_it() {
    let env = TestEnv::new();
    let server = env.start();
    let output = |line: &str| {
        let arguments: Vec<&str> = line.split(' ').collect();
        env.run(&arguments, TIMEOUT_SECS).ok().stdout
    };
    create_invite(&env, &[]);
    output("user add ben");
    output("project member add photos ben --role viewer");

    let members = output("project member list photos");
    assert!(members.contains("Open invitations"), "{members}");
    let readers = output("share readers photos");
    assert!(
        readers.contains("ben (viewer)") && readers.contains("for 1 editor"),
        "{readers}"
    );
    assert!(!readers.contains("Only members"), "{readers}");

    let removed = output("project member remove photos ben");
    assert!(removed.contains("Withdrew 1 open invitation"), "{removed}");
    assert_eq!(
        output("share readers photos"),
        "Members  admin (owner)\nOnly members can read this.\n"
    );

    output("share add photos --yes");
    let readers = output("share readers photos");
    assert!(readers.contains("shows photos, by admin"), "{readers}");
    assert!(!readers.contains("Only members"), "{readers}");
    server.stop();
}
