//! Tests that a shared selection of photos stays tied to the originals. The requests are those of
//! the web app.

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::server::{PASSWORD, Server, TestEnv};
use serde_json::{Value, json};

const SELECTION: &str = "Shared photos/Party";

/// Anna's link to the photos `a.jpg` of her private project, and `b.jpg` and `c.jpg` of `home`.
struct Fixture {
    server: Server,
    anna: Client,
    secret: String,
    env: TestEnv,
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
            env,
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

    /// Returns true if the link with `secret` serves `path`, and checks that its listing and its
    /// archive agree.
    #[track_caller]
    fn serves(&self, secret: &str, path: &str) -> bool {
        let mut guest = Client::anonymous(self.server.address());
        let file = guest.send("GET", &format!("/s/{secret}/{path}"), &[], b"");
        let is_served = file.expect("the server responds").is_success();

        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        for (url, wanted) in [
            (format!("/api/guest/{secret}/entries?path={folder}"), name),
            (format!("/s/{secret}/?zip"), path),
        ] {
            let body = guest.ok("GET", &url, &[], b"").body;
            let is_listed = String::from_utf8_lossy(&body).contains(wanted);
            assert_eq!(is_listed, is_served, "{url}");
        }
        is_served
    }

    /// Tries to create a link to `path` in Anna's private project.
    fn share(&mut self, path: &str) -> TestResponse {
        let body = json!({ "path": path }).to_string();
        let url = "/api/projects/private/shares";
        let response = self.anna.send("POST", url, &[JSON], body.as_bytes());
        response.expect("the server responds")
    }

    fn readers(&self, path: &str) -> Value {
        let url = format!("/api/projects/home/readers?path={path}");
        self.server.client().ok("GET", &url, &[], b"").json()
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

#[test]
fn a_copy_stays_tied_wherever_it_is_moved() {
    for (folder, shared, path) in [
        ("Shared photos/Party/day1", SELECTION, "day1/c.jpg"),
        ("Shared photos/Other", "Shared photos/Other", "c.jpg"),
        ("Elsewhere", "Elsewhere", "c.jpg"),
    ] {
        let mut fixture = Fixture::new();
        let (from, to) = (format!("{SELECTION}/c.jpg"), format!("{folder}/c.jpg"));
        for delta in [
            json!({ "op": "mkdir", "path": folder }),
            json!({ "op": "rename", "path": from, "to": to }),
        ] {
            change(&mut fixture.anna, "private", &delta);
        }
        let link = fixture.share(shared).json();
        let secret = link["token"].as_str().expect("it has a secret");
        assert!(fixture.serves(secret, path), "{folder}");
        assert_eq!(fixture.readers("c.jpg")["members_only"], false, "{folder}");

        fixture.anna.ok("DELETE", "/dav/home/c.jpg", &[], b"");
        assert!(!fixture.serves(secret, path), "{folder}");
        assert_eq!(fixture.share(shared).json()["withdrawn"], 1, "{folder}");
        fixture.server.stop();
    }
}

#[test]
fn folders_and_subfolders_of_a_selection_are_tied_too() {
    let mut fixture = Fixture::new();
    for (path, to) in [("trip", "trip"), ("c.jpg", "trip/c.jpg")] {
        let to = format!("{SELECTION}/{to}");
        let copy = json!({ "op": "copy", "path": path, "to": to, "to_project": "private" });
        change(&mut fixture.anna, "home", &copy);
    }

    for (original, copy) in [("trip/b.jpg", "trip/b.jpg"), ("c.jpg", "trip/c.jpg")] {
        assert!(fixture.serves(&fixture.secret, copy), "{copy}");
        let url = format!("/dav/home/{original}");
        fixture.anna.ok("DELETE", &url, &[], b"");
        assert!(!fixture.serves(&fixture.secret, copy), "{copy}");
    }
    fixture.server.stop();
}

#[test]
fn an_owner_can_revoke_a_link_to_copies_of_the_projects_photos() {
    let mut fixture = Fixture::new();
    let link = fixture.readers("c.jpg")["links"][0].clone();
    let id = link["id"].as_str().expect("it has an ID");
    let removal = |client: &mut Client, id: &str| {
        let url = format!("/api/projects/home/shares/{id}");
        let response = client.send("DELETE", &url, &[], b"");
        response.expect("the server responds").status
    };

    // Another editor cannot revoke the link, and the owner cannot revoke Anna's unrelated links.
    let mut admin = fixture.server.client();
    let user = json!({ "name": "ben", "password": PASSWORD, "role": "editor" });
    post(&mut admin, "/api/users", &user);
    let mut ben = Client::new(fixture.server.address(), "ben", PASSWORD);
    assert!(matches!(removal(&mut ben, id), 403 | 409));
    fixture.assert_shows(&["a.jpg", "b.jpg", "c.jpg"]);
    for (path, client, status) in [
        ("a.jpg", &mut admin, 404),
        ("Shared photos/Party/b.jpg", &mut fixture.anna, 204),
    ] {
        let mut anna = Client::new(fixture.server.address(), "anna", PASSWORD);
        let request = json!({ "path": path });
        let other = post(&mut anna, "/api/projects/private/shares", &request);
        let id = other["id"].as_str().expect("it has an ID");
        assert_eq!(removal(client, id), status, "{path}");
    }

    fixture.env.run(&["share", "remove", "home", id], 60).ok();
    let url = format!("/s/{}/c.jpg", fixture.secret);
    let file = Client::anonymous(fixture.server.address()).send("GET", &url, &[], b"");
    assert_eq!(file.expect("the server responds").status, 404);
    assert_eq!(fixture.readers("c.jpg")["members_only"], true);

    let own = fixture.anna.ok("GET", "/api/shares", &[], b"").json();
    let own = own["items"].as_array().expect("there are items");
    let ended = own.iter().find(|link| link["id"] == id);
    assert_eq!(ended.expect("it is still listed")["inactive"], true);
    fixture.server.stop();
}

#[test]
fn a_viewer_cannot_share_a_projects_photos_as_a_selection() {
    let mut fixture = Fixture::new();
    let url = "/api/projects/home/members/anna";
    let mut admin = fixture.server.client();
    admin.ok("PATCH", url, &[JSON], br#"{"role":"viewer"}"#);
    fixture.assert_shows(&["a.jpg"]);
    assert_eq!(fixture.readers("c.jpg")["members_only"], true);

    for path in [SELECTION, "Shared photos/Party/c.jpg"] {
        let refused = fixture.share(path);
        assert_eq!(refused.status, 409, "{path}");
        assert!(refused.text().contains("a viewer cannot share"), "{path}");
    }
    assert_eq!(fixture.share("Shared photos/Party/a.jpg").status, 201);
    fixture.server.stop();
}

#[test]
fn a_link_to_a_withdrawn_copy_is_refused() {
    let mut fixture = Fixture::new();
    fixture.anna.ok("DELETE", "/dav/home/c.jpg", &[], b"");
    let path = format!("{SELECTION}/c.jpg");
    let refused = fixture.share(&path);
    assert_eq!(refused.status, 409);
    assert!(refused.text().contains("its original was deleted"));

    // The hint helps.
    let copy = json!({ "op": "copy", "path": path, "to": "kept.jpg" });
    change(&mut fixture.anna, "private", &copy);
    assert_eq!(fixture.share("kept.jpg").json()["inactive"], false);
    fixture.server.stop();
}

#[test]
fn nextcloud_apps_see_every_link_that_reaches_a_file() {
    let mut fixture = Fixture::new();
    let anna = &mut fixture.anna;
    anna.ok("MKCOL", "/dav/home/open/", &[], b"");
    for path in ["open/d.jpg", "trip/unshared.jpg"] {
        anna.ok("PUT", &format!("/dav/home/{path}"), &[], b"photo");
    }
    let mut admin = fixture.server.client();
    post(
        &mut admin,
        "/api/projects/home/shares",
        &json!({ "path": "open" }),
    );

    let mut shares = |query: &str| {
        let url = format!("/ocs/v2.php/apps/files_sharing/api/v1/shares?format=json&{query}");
        let response = admin
            .ok("GET", &url, &[("OCS-APIRequest", "true")], b"")
            .json();
        let links = response["ocs"]["data"].as_array().expect("it is a list");
        let summary = |link: &Value| json!([link["path"], link["url"].is_string()]);
        Value::from_iter(links.iter().map(summary))
    };
    for (query, expected) in [
        (
            "path=/home/trip/b.jpg",
            json!([["/home/trip/b.jpg", false]]),
        ),
        (
            "path=/home/trip&subfiles=true",
            json!([["/home/trip/b.jpg", false]]),
        ),
        ("path=/home/open", json!([["/home/open", true]])),
        (
            "path=/home/open/d.jpg",
            json!([["/home/open/d.jpg", false]]),
        ),
        ("path=/home/trip/unshared.jpg", json!([])),
        ("path=/home/missing", json!([])),
    ] {
        assert_eq!(shares(query), expected, "{query}");
    }

    let request = br#"<propfind xmlns="DAV:"><prop>
        <share-types xmlns="http://owncloud.org/ns"/></prop></propfind>"#;
    for (folder, expected) in [
        ("", &["home/c.jpg", "home/open/"][..]),
        ("trip", &["home/trip/b.jpg"]),
        ("open", &["home/open/", "home/open/d.jpg"]),
    ] {
        let url = format!("/remote.php/webdav/home/{folder}");
        let listing = anna.ok("PROPFIND", &url, &[("Depth", "1")], request).text();
        let marked: Vec<&str> = listing
            .split("<d:href>/remote.php/webdav/")
            .filter(|response| response.contains("<oc:share-type>3</oc:share-type>"))
            .filter_map(|response| response.split('<').next())
            .collect();
        assert_eq!(marked, expected, "{listing}");
    }
}
