//! Tests invitations over the REST API: accepting with an account, signing up without one, and
//! guessing secrets.

use super::{KEY, caller, ok, send};
use crate::support::{TestResponse, World};
use larder_api_common::{AuthError, SessionCookie};
use larder_core::ErrorKind;
use larder_services::Caller;
use larder_testkit::faulty::StoreCall;
use serde_json::{Value, json};

const ANONYMOUS: Result<&Caller, AuthError> = Err(AuthError::Unknown);

/// Adds a project owned by `ed` and creates an invitation to it. Returns the project's path and the
/// invitation response.
fn create_invite(world: &World, new: Value) -> (String, Value) {
    let ed = caller(world, "ed");
    let created = ok(
        world,
        &ed,
        "POST /api/projects",
        json!({ "name": "photos" }),
    );
    let project = format!(
        "/api/projects/{}",
        created["id"].as_str().expect("there is an id")
    );
    let invite = ok(world, &ed, &format!("POST {project}/invites"), new);
    (project, invite)
}

/// Returns the base path of the endpoints for an invitation's recipients.
fn invite_path(invite: &Value) -> String {
    format!(
        "/api/invites/{}",
        invite["token"].as_str().expect("there is a secret")
    )
}

#[test]
fn anyone_with_an_invitation_can_view_it_and_sign_up() {
    let world = World::new();
    let (project, invite) = create_invite(
        &world,
        json!({ "role": "viewer", "expires": "2026-02-01T00:00:00Z" }),
    );
    let invite_path = invite_path(&invite);
    assert_eq!(
        invite["link"],
        invite_path.replace("/api/invites/", "/invite/")
    );
    assert_eq!((&invite["by"], &invite["uses"]), (&json!("ed"), &json!(1)));
    let seen = send(
        &world,
        ANONYMOUS,
        &format!("GET {invite_path}"),
        &[],
        &Value::Null,
    );
    let expires = "2026-02-01T00:00:00Z";
    assert_eq!(
        seen.json(),
        json!({ "project": "photos", "role": "viewer", "by": "ed", "expires": expires })
    );
    let ed = caller(&world, "ed");
    let listed = ok(&world, &ed, &format!("GET {project}/invites"), Value::Null);
    assert!(
        !listed
            .to_string()
            .contains(invite["token"].as_str().expect("there is a secret")),
        "{listed}"
    );

    let accept = format!("POST {invite_path}/accept");
    let sign_up = |key, body: &Value| send(&world, ANONYMOUS, &accept, &[key], body);
    let account = json!({ "name": "fay", "password": "long enough" });
    sign_up(
        ("X-Other", "1"),
        &json!({ "name": "vic", "password": "long enough" }),
    )
    .assert_problem(409, "exists");
    sign_up(
        ("X-Other", "1"),
        &json!({ "name": "fay", "password": "short" }),
    )
    .assert_problem(400, "invalid");
    sign_up(("X-Other", "1"), &Value::Null).assert_problem(401, "denied");
    sign_up(("X-Other", "1"), &json!({ "name": "fay" })).assert_problem(400, "invalid");
    // The first response is lost.
    world
        .faults
        .fail(StoreCall::CommitResponse, 0, 1, ErrorKind::Unavailable);
    sign_up(KEY, &account).assert_problem(503, "unavailable");
    let joined = sign_up(KEY, &account);
    assert_eq!(
        (joined.status, &joined.json()["role"]),
        (201, &json!("viewer")),
        "{}",
        joined.text()
    );
    sign_up(("X-Other", "1"), &account).assert_problem(404, "not-found");
    let fay = world
        .services
        .accounts()
        .verify("fay", "long enough")
        .expect("the index lookup succeeds")
        .expect("she can log in");
    let own = ok(&world, &fay, "GET /api/projects", Value::Null);
    let names: Vec<&Value> = own["items"]
        .as_array()
        .expect("there is a list")
        .iter()
        .map(|project| &project["name"])
        .collect();
    assert_eq!(names, ["photos (ed)", "private"]);
    assert_eq!(ok(&world, &fay, "GET /api/me", Value::Null)["quota"], 0);
}

#[test]
fn users_join_once_with_their_account() {
    let world = World::new();
    let (project, invite) = create_invite(&world, json!({ "uses": 2 }));
    let accept = format!("POST {}/accept", invite_path(&invite));
    let vic = caller(&world, "vic");
    let joined = ok(&world, &vic, &accept, Value::Null);
    let id = project.rsplit('/').next().expect("the path is not empty");
    assert_eq!(
        joined,
        json!({ "user": "vic", "project": id, "name": "photos (ed)", "role": "editor" })
    );
    assert_eq!(
        ok(&world, &vic, &accept, json!({})),
        joined,
        "an empty object is the same as no body"
    );
    let ed = caller(&world, "ed");
    let listed = || ok(&world, &ed, &format!("GET {project}/invites"), Value::Null);
    assert_eq!(listed()["items"][0]["uses"], 1);
    let account = json!({ "name": "fay", "password": "long enough" });
    send(&world, Ok(&vic), &accept, &[], &account).assert_problem(400, "invalid");
    // A user who mistypes the password does not get a second account.
    let wrong = [("Authorization", "Basic dmljOndyb25n")];
    send(&world, ANONYMOUS, &accept, &wrong, &account).assert_problem(401, "denied");
    // Neither does a user whose session has expired.
    let request = http::Request::post(format!("{}/accept", invite_path(&invite)));
    let request = request.extension(SessionCookie(Some("ended".to_owned())));
    let request = request.header("Content-Type", "application/json");
    let request = request.body(http_body_util::Full::<bytes::Bytes>::from(
        account.to_string(),
    ));
    let request = request.expect("the request is valid");
    let response = world
        .runtime
        .block_on(world.api.handle(request, ANONYMOUS.cloned()));
    world.response(response).assert_problem(401, "denied");

    let line = format!(
        "DELETE {project}/invites/{}",
        invite["id"].as_str().expect("there is an id")
    );
    ok(&world, &ed, &line, Value::Null);
    send(&world, Ok(&ed), &line, &[], &Value::Null).assert_problem(404, "not-found");
    assert_eq!(listed()["items"], json!([]));
    send(&world, ANONYMOUS, &accept, &[], &account).assert_problem(404, "not-found");
}

#[test]
fn invalid_secret_reveals_no_user_names() {
    let world = World::new();
    let request = |line: &str, name: &str| -> TestResponse {
        let account = json!({ "name": name, "password": "long enough" });
        send(&world, ANONYMOUS, line, &[], &account)
    };
    for token in ["x".to_owned(), "A".repeat(43), "%00".to_owned()] {
        let line = format!("POST /api/invites/{token}/accept");
        let [known, unknown] = ["ann", "fay"].map(|name| request(&line, name));
        known.assert_problem(404, "not-found");
        assert_eq!(known.body, unknown.body, "{token}");
        assert_eq!(
            request(&format!("GET /api/invites/{token}"), "ann").body,
            known.body,
            "{token}"
        );
    }
}
