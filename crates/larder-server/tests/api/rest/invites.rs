//! Invitations over REST: with an account, without one, and by guessing.

use super::{KEY, caller, ok, send};
use crate::support::{Answer, World};
use larder_api::{AuthError, SessionCookie};
use larder_core::ErrorKind;
use larder_store::faulty::StoreCall;
use larder_team::Caller;
use serde_json::{Value, json};

const STRANGER: Result<&Caller, AuthError> = Err(AuthError::Unknown);

/// Adds a project of `ed`, invites people to it, and returns the path of the project with the answer.
fn invited(world: &World, new: Value) -> (String, Value) {
    let ed = caller(world, "ed");
    let made = ok(world, &ed, "POST /api/projects", json!({ "name": "photos" }));
    let project = format!("/api/projects/{}", made["id"].as_str().expect("there is an id"));
    let invite = ok(world, &ed, &format!("POST {project}/invites"), new);
    (project, invite)
}

/// Returns the path of the calls for those who have an invitation.
fn path(invite: &Value) -> String {
    format!("/api/invites/{}", invite["token"].as_str().expect("there is a secret"))
}

#[test]
fn strangers_see_what_an_invitation_is_for_and_sign_up() {
    let world = World::new();
    let (project, invite) = invited(&world, json!({ "role": "viewer", "expires": "2026-02-01T00:00:00Z" }));
    let path = path(&invite);
    assert_eq!(invite["link"], path.replace("/api/invites/", "/invite/"));
    assert_eq!((&invite["by"], &invite["uses"]), (&json!("ed"), &json!(1)));
    let seen = send(&world, STRANGER, &format!("GET {path}"), &[], &Value::Null);
    let end = "2026-02-01T00:00:00Z";
    assert_eq!(seen.json(), json!({ "project": "photos", "role": "viewer", "by": "ed", "expires": end }));
    let ed = caller(&world, "ed");
    let listed = ok(&world, &ed, &format!("GET {project}/invites"), Value::Null);
    assert!(!listed.to_string().contains(invite["token"].as_str().expect("there is a secret")), "{listed}");

    let accept = format!("POST {path}/accept");
    let sign_up = |key, body: &Value| send(&world, STRANGER, &accept, &[key], body);
    let account = json!({ "name": "fay", "password": "long enough" });
    sign_up(("X-Other", "1"), &json!({ "name": "vic", "password": "long enough" })).is_problem(409, "exists");
    sign_up(("X-Other", "1"), &json!({ "name": "fay", "password": "short" })).is_problem(400, "invalid");
    sign_up(("X-Other", "1"), &Value::Null).is_problem(401, "denied");
    sign_up(("X-Other", "1"), &json!({ "name": "fay" })).is_problem(400, "invalid");
    // The first answer is lost.
    world.faults.fail(StoreCall::CommitAnswer, 0, 1, ErrorKind::Unavailable);
    sign_up(KEY, &account).is_problem(503, "unavailable");
    let joined = sign_up(KEY, &account);
    assert_eq!((joined.status, &joined.json()["role"]), (201, &json!("viewer")), "{}", joined.text());
    sign_up(("X-Other", "1"), &account).is_problem(404, "not-found");
    let fay = world
        .team
        .accounts()
        .verify("fay", "long enough")
        .expect("the index answers")
        .expect("she can log in");
    let own = ok(&world, &fay, "GET /api/projects", Value::Null);
    let names: Vec<&Value> =
        own["items"].as_array().expect("there is a list").iter().map(|project| &project["name"]).collect();
    assert_eq!(names, ["photos"]);
    assert_eq!(ok(&world, &fay, "GET /api/me", Value::Null)["quota"], 0);
}

#[test]
fn users_join_once_with_their_account() {
    let world = World::new();
    let (project, invite) = invited(&world, json!({ "uses": 2 }));
    let accept = format!("POST {}/accept", path(&invite));
    let vic = caller(&world, "vic");
    let joined = ok(&world, &vic, &accept, Value::Null);
    let id = project.rsplit('/').next().expect("the address is not empty");
    assert_eq!(joined, json!({ "user": "vic", "project": id, "name": "photos", "role": "editor" }));
    assert_eq!(ok(&world, &vic, &accept, json!({})), joined, "no name and no password mean the same");
    let ed = caller(&world, "ed");
    let listed = || ok(&world, &ed, &format!("GET {project}/invites"), Value::Null);
    assert_eq!(listed()["items"][0]["uses"], 1);
    let account = json!({ "name": "fay", "password": "long enough" });
    send(&world, Ok(&vic), &accept, &[], &account).is_problem(400, "invalid");
    // A user who mistypes the password gets no second account.
    let wrong = [("Authorization", "Basic dmljOndyb25n")];
    send(&world, STRANGER, &accept, &wrong, &account).is_problem(401, "denied");
    // Nor does one whose session has ended.
    let request = http::Request::post(format!("{}/accept", path(&invite)));
    let request = request.extension(SessionCookie(Some("ended".to_owned())));
    let request = request.header("Content-Type", "application/json");
    let request = request.body(http_body_util::Full::<bytes::Bytes>::from(account.to_string()));
    let request = request.expect("the request is valid");
    let answer = world.runtime.block_on(world.api.handle(request, STRANGER.cloned()));
    world.answer(answer).is_problem(401, "denied");

    let line = format!("DELETE {project}/invites/{}", invite["id"].as_str().expect("there is an id"));
    ok(&world, &ed, &line, Value::Null);
    send(&world, Ok(&ed), &line, &[], &Value::Null).is_problem(404, "not-found");
    assert_eq!(listed()["items"], json!([]));
    send(&world, STRANGER, &accept, &[], &account).is_problem(404, "not-found");
}

#[test]
fn without_a_valid_secret_no_name_is_revealed() {
    let world = World::new();
    let ask = |line: &str, name: &str| -> Answer {
        let account = json!({ "name": name, "password": "long enough" });
        send(&world, STRANGER, line, &[], &account)
    };
    for token in ["x".to_owned(), "A".repeat(43), "%00".to_owned()] {
        let line = format!("POST /api/invites/{token}/accept");
        let [known, unknown] = ["ann", "fay"].map(|name| ask(&line, name));
        known.is_problem(404, "not-found");
        assert_eq!(known.body, unknown.body, "{token}");
        assert_eq!(ask(&format!("GET /api/invites/{token}"), "ann").body, known.body, "{token}");
    }
}
