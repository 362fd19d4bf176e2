//! Tests what each role may do with deleted files, versions and locks, using the requests of the
//! Nextcloud Android and desktop clients.

use crate::people::team::rename_project;
use crate::support::http::{Client, JSON};
use crate::support::server::{Server, TestEnv};
use serde_json::json;

/// Timeout for a command, in seconds.
const TIMEOUT_SECS: u64 = 60;
const TRASH_PROPFIND: &[u8] = b"<d:propfind xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns' \
    xmlns:nc='http://nextcloud.org/ns'><d:prop><d:resourcetype/><d:getcontenttype/><d:getcontentlength/>\
    <oc:size/><oc:id/><nc:trashbin-filename/><nc:trashbin-original-location/><nc:trashbin-deletion-time/>\
    </d:prop></d:propfind>";

/// A server with the project `photos`, and users with each role in it.
struct World {
    env: TestEnv,
    server: Server,
}

/// A user name and a client authenticated with that user's password.
struct User {
    name: &'static str,
    client: Client,
}

impl World {
    /// Returns the world and its users: the owner, an editor, a viewer and a non-member.
    fn new() -> (World, [User; 4]) {
        let env = TestEnv::new();
        let server = env.start();
        let mut admin = server.client();
        admin.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
        let others = [
            ("ed", Some("editor")),
            ("vic", Some("viewer")),
            ("eve", None),
        ]
        .map(|(name, role)| {
            let added = env.json(&["user", "add", name], TIMEOUT_SECS);
            if let Some(role) = role {
                let member = json!({ "user": name, "role": role }).to_string();
                admin.ok(
                    "POST",
                    "/api/projects/photos/members",
                    &[JSON],
                    member.as_bytes(),
                );
            }
            let password = added["password"].as_str().expect("there is a password");
            let mut client = Client::new(server.address(), name, password);
            if role.is_some() {
                rename_project(&mut client, "photos (admin)", "photos");
            }
            User { name, client }
        });
        let [ed, vic, eve] = others;
        let owner = User {
            name: "admin",
            client: admin,
        };
        (World { env, server }, [owner, ed, vic, eve])
    }

    fn shut_down(self) {
        self.server.stop();
        self.env.assert_no_panic();
    }
}

impl User {
    /// Sends a request for `/remote.php/dav/{kind}/{user}/{rest}` and returns the status.
    fn request(&mut self, method: &str, kind: &str, rest: &str, headers: &[(&str, &str)]) -> u16 {
        let path = format!("/remote.php/dav/{kind}/{}/{rest}", self.name);
        let to = format!("/remote.php/dav/{kind}/{}/restore/target", self.name);
        let headers = [&[("Destination", to.as_str())][..], headers].concat();
        self.client
            .send(method, &path, &headers, b"")
            .expect("the server responds")
            .status
    }

    /// Returns the path of each deleted file called `name`, relative to the user's trashbin URL.
    fn find_in_trash(&mut self, name: &str) -> Vec<String> {
        let trash = format!("/remote.php/dav/trashbin/{}/", self.name);
        let listed = self
            .client
            .ok(
                "PROPFIND",
                &format!("{trash}trash"),
                &[("Depth", "1")],
                TRASH_PROPFIND,
            )
            .text();
        let filename = format!("<nc:trashbin-filename>{name}<");
        let found = listed
            .split("<d:href>")
            .filter(|response| response.contains(&filename));
        let hrefs = found.filter_map(|response| response.split('<').next()?.strip_prefix(&*trash));
        hrefs.map(str::to_owned).collect()
    }
}

#[test]
fn trashbin_permissions_match_the_rest_api() {
    let (world, [mut owner, mut ed, mut vic, mut eve]) = World::new();
    owner.client.ok("PUT", "/dav/photos/a.txt", &[], b"kept");
    owner.client.ok("DELETE", "/dav/photos/a.txt", &[], b"");
    let found = owner.find_in_trash("a.txt");
    let [file] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!(
        (ed.find_in_trash("a.txt"), vic.find_in_trash("a.txt")),
        (found.clone(), found.clone())
    );
    assert_eq!(eve.find_in_trash("a.txt"), Vec::<String>::new());
    let eds_trash = eve
        .client
        .send("PROPFIND", "/remote.php/dav/trashbin/ed/trash", &[], b"");
    assert_eq!(eds_trash.expect("the server responds").status, 404);

    for (method, statuses) in [("GET", [200, 200, 404]), ("DELETE", [403, 403, 404])] {
        let actual =
            [&mut ed, &mut vic, &mut eve].map(|user| user.request(method, "trashbin", file, &[]));
        assert_eq!(actual, statuses, "{method}");
    }
    // An app password that a client obtains on its own cannot delete permanently, even for an
    // owner.
    let path = "/ocs/v2.php/core/getapppassword?format=json";
    let response = owner
        .client
        .ok("GET", path, &[("OCS-APIREQUEST", "true")], b"")
        .json();
    let password = response["ocs"]["data"]["apppassword"]
        .as_str()
        .expect("there is a password");
    let mut phone = User {
        name: "admin",
        client: Client::new(world.server.address(), "admin", password),
    };
    assert_eq!(phone.request("DELETE", "trashbin", file, &[]), 403);
    assert_eq!(phone.request("DELETE", "trashbin", "trash", &[]), 403);

    assert_eq!(
        [&mut vic, &mut eve].map(|user| user.request("MOVE", "trashbin", file, &[])),
        [403, 404]
    );
    assert_eq!(ed.request("MOVE", "trashbin", file, &[]), 201);
    assert_eq!(
        vic.client.ok("GET", "/dav/photos/a.txt", &[], b"").text(),
        "kept"
    );
    for name in ["a.txt", "b.txt"] {
        owner
            .client
            .ok("PUT", &format!("/dav/photos/{name}"), &[], b"again");
        owner
            .client
            .ok("DELETE", &format!("/dav/photos/{name}"), &[], b"");
    }
    let trashed = owner.find_in_trash("b.txt");
    assert_eq!(owner.request("DELETE", "trashbin", &trashed[0], &[]), 204);
    assert_eq!(
        (
            owner.find_in_trash("a.txt").len(),
            owner.find_in_trash("b.txt").len()
        ),
        (1, 0)
    );
    assert_eq!(owner.request("DELETE", "trashbin", "trash", &[]), 204);
    assert_eq!(vic.find_in_trash("a.txt"), Vec::<String>::new());
    world.shut_down();
}

#[test]
fn each_role_may_read_versions_and_editors_restore_them() {
    let (world, [mut owner, mut ed, mut vic, mut eve]) = World::new();
    let mut stored = None;
    for (mtime, text) in [("1700000000", "first"), ("1700000100", "second")] {
        let path = "/remote.php/dav/files/admin/photos/f.txt";
        let response = owner
            .client
            .ok("PUT", path, &[("X-OC-Mtime", mtime)], text.as_bytes());
        stored = response.header("oc-fileid").map(str::to_owned);
    }
    let id = stored
        .expect("there is an id")
        .trim_end_matches("oclarder")
        .parse::<u64>()
        .expect("the text is a number");
    let first = format!("versions/{id}/1700000000");
    let mut all = [&mut owner, &mut ed, &mut vic, &mut eve];
    let list = all
        .each_mut()
        .map(|user| user.request("PROPFIND", "versions", &format!("versions/{id}"), &[]));
    assert_eq!(list, [207, 207, 207, 404]);
    assert_eq!(
        all.each_mut()
            .map(|user| user.request("GET", "versions", &first, &[])),
        [200, 200, 200, 404]
    );
    assert_eq!(
        [&mut vic, &mut eve].map(|user| user.request("MOVE", "versions", &first, &[])),
        [403, 404]
    );
    assert_eq!(ed.request("MOVE", "versions", &first, &[]), 201);
    assert_eq!(
        vic.client.ok("GET", "/dav/photos/f.txt", &[], b"").text(),
        "first"
    );
    world.shut_down();
}

#[test]
fn desktop_lock_admits_only_its_user() {
    let (world, [mut owner, mut ed, mut vic, _]) = World::new();
    owner.client.ok("PUT", "/dav/photos/f.odt", &[], b"first");
    let lock = [("X-User-Lock", "1")];
    let request =
        |user: &mut User, method: &str| user.request(method, "files", "photos/f.odt", &lock);
    assert_eq!(request(&mut vic, "LOCK"), 403);
    assert_eq!(request(&mut ed, "LOCK"), 200);
    assert_eq!(
        (request(&mut owner, "LOCK"), request(&mut vic, "UNLOCK")),
        (423, 403)
    );
    let put = |user: &mut User| {
        let response = user.client.send("PUT", "/dav/photos/f.odt", &[], b"second");
        response.expect("the server responds").status
    };
    assert_eq!((put(&mut owner), put(&mut ed)), (423, 204));
    // As in every frontend, owners may release other users' locks.
    assert_eq!(
        (request(&mut owner, "UNLOCK"), request(&mut ed, "UNLOCK")),
        (200, 412)
    );
    assert_eq!(put(&mut owner), 204);
    world.shut_down();
}
