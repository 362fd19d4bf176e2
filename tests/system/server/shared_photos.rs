//! Tests that a shared selection of photos stays tied to the originals. The requests are those of
//! the web app.

use crate::support::http::{Client, JSON};
use crate::support::server::{PASSWORD, Server, TestEnv};
use serde_json::{Value, json};

const SELECTION: &str = "Shared photos/Party";

/// Anna's link to the photos `a.jpg` of her private project, and `b.jpg` and `c.jpg` of `home`.
struct Fixture {
    server: Server,
    anna: Client,
    secret: String,
    _env: TestEnv,
}

impl Fixture {
    fn new() -> Self {
        let env = TestEnv::new();
        let server = env.start();
        let user = json!({ "name": "anna", "password": PASSWORD, "role": "editor" });
        post(&mut server.client(), "/api/users", &user);

        let mut anna = Client::new(server.address(), "anna", PASSWORD);
        anna.ok("MKCOL", "/dav/home/trip/", &[], b"");
        let folder = json!({ "op": "mkdir", "path": SELECTION, "parents": true });
        change(&mut anna, "private", &folder);
        for (project, path, name) in [
            ("private", "a.jpg", "a.jpg"),
            ("home", "trip/b.jpg", "b.jpg"),
            ("home", "c.jpg", "c.jpg"),
        ] {
            let content = format!("content of {name}");
            anna.ok(
                "PUT",
                &format!("/dav/{project}/{path}"),
                &[],
                content.as_bytes(),
            );
            let to = format!("{SELECTION}/{name}");
            let copy = json!({ "op": "copy", "path": path, "to": to, "to_project": "private" });
            change(&mut anna, project, &copy);
        }

        let request = json!({ "path": SELECTION, "kind": "both" });
        let link = post(&mut anna, "/api/projects/private/shares", &request);
        Self {
            server,
            anna,
            secret: link["token"].as_str().expect("it has a secret").to_owned(),
            _env: env,
        }
    }

    /// Checks that guests get exactly the `expected` photos, in whichever way they ask.
    #[track_caller]
    fn assert_shows(&mut self, expected: &[&str]) {
        let mut guest = Client::anonymous(self.server.address());
        let secret = &self.secret;
        let listing = guest.ok("GET", &format!("/api/guest/{secret}/entries"), &[], b"");
        assert_eq!(listing.json()["total"], expected.len());

        let page = guest.ok("GET", &format!("/s/{secret}/"), &[], b"");
        let archive = guest.ok("GET", &format!("/s/{secret}/?zip"), &[], b"");
        for name in ["a.jpg", "b.jpg", "c.jpg"] {
            let file = guest.send("GET", &format!("/s/{secret}/{name}"), &[], b"");
            let is_served = file.expect("the server responds").is_success();
            let is_listed = [&listing, &page, &archive]
                .map(|response| String::from_utf8_lossy(&response.body).contains(name));
            assert_eq!(is_served, expected.contains(&name), "{name}");
            assert_eq!(is_listed, [is_served; 3], "{name}");
        }

        let links = self.anna.ok("GET", "/api/shares", &[], b"").json();
        assert_eq!(links["items"][0]["withdrawn"], 3 - expected.len());
    }
}

fn post(client: &mut Client, path: &str, body: &Value) -> Value {
    let body = body.to_string();
    client.ok("POST", path, &[JSON], body.as_bytes()).json()
}

#[track_caller]
fn change(client: &mut Client, project: &str, delta: &Value) -> Value {
    let path = format!("/api/projects/{project}/changes");
    let result = post(client, &path, &json!({ "deltas": [delta] }))["results"][0].clone();
    assert!(result["problem"].is_null(), "{result}");
    result
}

#[test]
fn an_original_is_reported_as_shared_to_all_members() {
    let mut fixture = Fixture::new();
    let links_to = |client: &mut Client, path: &str| {
        let url = format!("/api/projects/home/shares?path={path}");
        client.ok("GET", &url, &[], b"").json()["items"].clone()
    };
    let rename = json!({ "op": "rename", "path": "c.jpg", "to": "trip/d.jpg" });
    change(&mut fixture.anna, "home", &rename);
    fixture.assert_shows(&["a.jpg", "b.jpg", "c.jpg"]);

    let own = links_to(&mut fixture.anna, "trip/d.jpg");
    assert_eq!(own[0]["path"], SELECTION);
    let others = links_to(&mut fixture.server.client(), "trip/d.jpg");
    assert_eq!(others[0]["id"], own[0]["id"]);
    assert!(!others.to_string().contains("Party"), "{others}");

    let delete = json!({ "op": "delete", "path": format!("{SELECTION}/c.jpg") });
    change(&mut fixture.anna, "private", &delete);
    assert_eq!(links_to(&mut fixture.anna, "trip/d.jpg"), json!([]));
    fixture.server.stop();
}

#[test]
fn a_photo_is_withdrawn_while_its_original_is_deleted_edited_or_moved_out() {
    let mut fixture = Fixture::new();
    let mut admin = fixture.server.client();

    let deleted = change(
        &mut admin,
        "home",
        &json!({ "op": "delete", "path": "trip" }),
    );
    fixture.assert_shows(&["a.jpg", "c.jpg"]);
    let id = deleted["deleted_id"].as_str().expect("it has an ID");
    let restore = format!("/api/projects/home/trash/{id}/restore");
    post(&mut admin, &restore, &json!({}));
    fixture.assert_shows(&["a.jpg", "b.jpg", "c.jpg"]);

    let move_out =
        json!({ "op": "rename", "path": "c.jpg", "to": "c.jpg", "to_project": "private" });
    change(&mut admin, "home", &move_out);
    fixture.assert_shows(&["a.jpg", "b.jpg"]);

    fixture
        .anna
        .ok("PUT", "/dav/private/a.jpg", &[], b"cropped");
    fixture.assert_shows(&["b.jpg"]);

    admin.ok("DELETE", "/api/projects/home/members/anna", &[], b"");
    fixture.assert_shows(&[]);

    // The copies still belong to Anna, and a guest's upload does not replace them.
    let upload = format!("/s/{}/a.jpg", fixture.secret);
    Client::anonymous(fixture.server.address()).ok("PUT", &upload, &[], b"from a guest");
    let copy = "/dav/private/Shared%20photos/Party/a.jpg";
    assert_eq!(
        fixture.anna.ok("GET", copy, &[], b"").body,
        b"content of a.jpg"
    );
    fixture.server.stop();
}

#[test]
fn photos_stay_tied_when_their_selection_moves_to_another_project() {
    let mut fixture = Fixture::new();
    fixture.anna.ok("DELETE", "/dav/private/a.jpg", &[], b"");

    let request = json!({ "op": "rename", "path": SELECTION, "to": "Party", "to_project": "home" });
    change(&mut fixture.anna, "private", &request);
    fixture.assert_shows(&["b.jpg", "c.jpg"]);

    fixture.anna.ok("DELETE", "/dav/home/c.jpg", &[], b"");
    fixture.assert_shows(&["b.jpg"]);
    fixture.server.stop();
}
