//! Invitations from the command line to the page on which strangers sign up.

use crate::support::http::{Answer, Client};
use crate::support::server::Place;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// The time limit of a command, in seconds.
const LIMIT_S: u64 = 60;
const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// Sends a request without credentials unless `headers` has some, as a browser does.
fn browse(address: SocketAddr, line: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    let (method, path) = line.split_once(' ').expect("the line has a method and a path");
    Client::anonymous(address).send(method, path, headers, body.as_bytes()).expect("the server answers")
}

/// Invites people to the new project `photos`, and returns the link.
#[track_caller]
fn invited(place: &Place, options: &[&str]) -> String {
    place.json(&["project", "add", "photos"], LIMIT_S);
    let created = place.json(&[&["invite", "create", "photos"], options].concat(), LIMIT_S);
    created["link"].as_str().expect("there is a link").to_owned()
}

/// Returns what `GET /dav/` shows to a user.
fn files(address: SocketAddr, user: &str, password: &str) -> String {
    Client::new(address, user, password).ok("GET", "/dav/", &[], b"").text()
}

#[test]
fn strangers_sign_up_on_the_page_of_an_invitation() {
    let place = Place::new().with(&["--log", "debug"]);
    let server = place.start();
    let address = server.address();
    let own = format!("http://{address}");
    let link = invited(&place, &["--role", "viewer", "--uses", "2"]);
    let page = link.strip_prefix(&own).expect("the link is to this server");
    let [get, post] = ["GET", "POST"].map(|method| format!("{method} {page}"));
    let shown = browse(address, &get, &[], "");
    assert_eq!(shown.status, 200, "{}", shown.text());
    assert!(shown.text().contains("photos") && shown.text().contains("<form"), "{}", shown.text());
    for (name, value) in [
        ("content-security-policy", "default-src 'none'"),
        ("content-security-policy", "form-action 'self'"),
        ("referrer-policy", "same-origin"),
        ("cache-control", "no-store"),
    ] {
        assert!(shown.header(name).is_some_and(|found| found.contains(value)), "{name}: {value}");
    }

    let account = "name=fay&password=long+enough%21";
    let foreign = ("Origin", "http://evil.example");
    assert_eq!(browse(address, &post, &[FORM, foreign], account).status, 403);
    let taken = browse(address, &post, &[FORM, ("Origin", &own)], "name=admin&password=long+enough");
    assert_eq!(taken.status, 409);
    assert!(taken.text().contains("is taken") && taken.text().contains("<form"), "{}", taken.text());
    let joined = browse(address, &post, &[FORM, ("Origin", &own)], account);
    assert_eq!((joined.status, joined.header("location")), (303, Some("../p/photos?welcome")));
    let session = joined.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let session = ("Cookie", session.expect("the new user is logged in"));
    assert!(browse(address, "GET /api/me", &[session], "").text().contains("\"fay\""));
    let seen = files(address, "fay", "long enough!");
    assert!(seen.contains("photos") && !seen.contains("home/"), "{seen}");

    let added = place.json(&["user", "add", "ben"], LIMIT_S);
    let password = added["password"].as_str().expect("there is a password");
    let wrong = browse(address, &post, &[FORM, ("Origin", &own)], "user=ben&password=wrong");
    assert!(wrong.status == 403 && wrong.text().contains("is wrong"), "{}", wrong.text());
    let credentials = format!("user=ben&password={password}");
    assert_eq!(browse(address, &post, &[FORM, ("Origin", &own)], &credentials).status, 303);
    assert!(files(address, "ben", password).contains("photos"));

    assert_eq!(browse(address, &get, &[], "").status, 404, "it is used up");
    server.stop();
    place.assert_no_panic();
    let secret = page.rsplit('/').next().expect("the address is not empty");
    assert!(!place.log().contains(secret), "the log contains a secret");
}

#[test]
fn a_device_joins_by_the_link_of_an_invitation() {
    let place = Place::new();
    let server = place.start();
    let link = invited(&place, &[]);
    let added = place.json(&["user", "add", "anna"], LIMIT_S);
    let password = added["password"].as_str().expect("there is a password");
    let device = Place::new();
    let refused = device.run(&["invite", "accept", &link], LIMIT_S);
    assert!(refused.code() == 1 && refused.stderr.contains("larder login"), "{refused}");
    device.log_in_as(server.address(), ["anna", password]);
    let joined = device.json(&["invite", "accept", &link], LIMIT_S);
    assert_eq!((&joined["user"], &joined["role"]), (&json!("anna"), &json!("editor")));
    assert_eq!(device.json(&["invite", "accept", &link], LIMIT_S), joined, "a repetition changes nothing");

    // It was for one user. Another one can be taken back.
    let open = || place.json(&["invite", "list", "photos"], LIMIT_S);
    assert_eq!(open(), json!([]));
    let created = place.json(&["invite", "create", "photos", "--expires", "2h"], LIMIT_S);
    let id = created["id"].as_str().expect("there is an id");
    assert_eq!((&open()[0]["id"], &open()[0]["link"]), (&created["id"], &Value::Null));
    place.json(&["invite", "revoke", "photos", id], LIMIT_S);
    assert_eq!(open(), json!([]));
    let link = created["link"].as_str().expect("there is a link");
    let refused = device.run(&["invite", "accept", link], LIMIT_S);
    assert!(refused.code() == 1 && refused.stderr.contains("no longer valid"), "{refused}");
    server.stop();
    place.assert_no_panic();
}
