//! Deleted files, earlier versions and locks: what each role may do with them, in the way that clients of
//! Nextcloud for Android and desktops ask.

use crate::support::http::{Client, JSON};
use crate::support::server::{Place, Server};
use serde_json::json;

/// Time limit of a command, in seconds.
const LIMIT_S: u64 = 60;
const TRASH: &[u8] = b"<d:propfind xmlns:d='DAV:' xmlns:oc='http://owncloud.org/ns' \
    xmlns:nc='http://nextcloud.org/ns'><d:prop><d:resourcetype/><d:getcontenttype/><d:getcontentlength/>\
    <oc:size/><oc:id/><nc:trashbin-filename/><nc:trashbin-original-location/><nc:trashbin-deletion-time/>\
    </d:prop></d:propfind>";

/// A server with the project `photos`, and users with each role in it.
struct World {
    place: Place,
    server: Server,
}

/// A user, as a client with the user's password.
struct User {
    name: &'static str,
    client: Client,
}

impl World {
    /// Returns the world with its users: the owner, an editor, a viewer, and one who is not a member.
    fn new() -> (World, [User; 4]) {
        let place = Place::new();
        let server = place.start();
        let mut admin = server.client();
        admin.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
        let others = [("ed", Some("editor")), ("vic", Some("viewer")), ("eve", None)].map(|(name, role)| {
            let added = place.json(&["user", "add", name], LIMIT_S);
            if let Some(role) = role {
                let member = json!({ "user": name, "role": role }).to_string();
                admin.ok("POST", "/api/projects/photos/members", &[JSON], member.as_bytes());
            }
            let password = added["password"].as_str().expect("there is a password");
            User { name, client: Client::new(server.address(), name, password) }
        });
        let [ed, vic, eve] = others;
        let owner = User { name: "admin", client: admin };
        (World { place, server }, [owner, ed, vic, eve])
    }

    fn end(self) {
        self.server.stop();
        self.place.assert_no_panic();
    }
}

impl User {
    /// Sends a request below the user's part of an address, and returns the status.
    fn ask(&mut self, method: &str, kind: &str, rest: &str, headers: &[(&str, &str)]) -> u16 {
        let path = format!("/remote.php/dav/{kind}/{}/{rest}", self.name);
        let to = format!("/remote.php/dav/{kind}/{}/restore/target", self.name);
        let headers = [&[("Destination", to.as_str())][..], headers].concat();
        self.client.send(method, &path, &headers, b"").expect("the server answers").status
    }

    /// Returns the address in the trash, below that of the user, of each deleted file called `name`.
    fn deleted(&mut self, name: &str) -> Vec<String> {
        let trash = format!("/remote.php/dav/trashbin/{}/", self.name);
        let listed = self.client.ok("PROPFIND", &format!("{trash}trash"), &[("Depth", "1")], TRASH).text();
        let filename = format!("<nc:trashbin-filename>{name}<");
        let found = listed.split("<d:href>").filter(|response| response.contains(&filename));
        let hrefs = found.filter_map(|response| response.split('<').next()?.strip_prefix(&*trash));
        hrefs.map(str::to_owned).collect()
    }
}

#[test]
fn each_role_may_do_with_deleted_files_what_rest_allows() {
    let (world, [mut owner, mut ed, mut vic, mut eve]) = World::new();
    owner.client.ok("PUT", "/dav/photos/a.txt", &[], b"kept");
    owner.client.ok("DELETE", "/dav/photos/a.txt", &[], b"");
    let found = owner.deleted("a.txt");
    let [file] = &found[..] else { panic!("{found:?}") };
    assert_eq!((ed.deleted("a.txt"), vic.deleted("a.txt")), (found.clone(), found.clone()));
    assert_eq!(eve.deleted("a.txt"), Vec::<String>::new());
    let of_ed = eve.client.send("PROPFIND", "/remote.php/dav/trashbin/ed/trash", &[], b"");
    assert_eq!(of_ed.expect("the server answers").status, 404);

    for (method, statuses) in [("GET", [200, 200, 404]), ("DELETE", [403, 403, 404])] {
        let answers = [&mut ed, &mut vic, &mut eve].map(|user| user.ask(method, "trashbin", file, &[]));
        assert_eq!(answers, statuses, "{method}");
    }
    // The password that a client gets by itself cannot delete for good, even for an owner.
    let path = "/ocs/v2.php/core/getapppassword?format=json";
    let made = owner.client.ok("GET", path, &[("OCS-APIREQUEST", "true")], b"").json();
    let password = made["ocs"]["data"]["apppassword"].as_str().expect("there is a password");
    let mut phone = User { name: "admin", client: Client::new(world.server.address(), "admin", password) };
    assert_eq!(phone.ask("DELETE", "trashbin", file, &[]), 403);
    assert_eq!(phone.ask("DELETE", "trashbin", "trash", &[]), 403);

    assert_eq!([&mut vic, &mut eve].map(|user| user.ask("MOVE", "trashbin", file, &[])), [403, 404]);
    assert_eq!(ed.ask("MOVE", "trashbin", file, &[]), 201);
    assert_eq!(vic.client.ok("GET", "/dav/photos/a.txt", &[], b"").text(), "kept");
    for name in ["a.txt", "b.txt"] {
        owner.client.ok("PUT", &format!("/dav/photos/{name}"), &[], b"again");
        owner.client.ok("DELETE", &format!("/dav/photos/{name}"), &[], b"");
    }
    let gone = owner.deleted("b.txt");
    assert_eq!(owner.ask("DELETE", "trashbin", &gone[0], &[]), 204);
    assert_eq!((owner.deleted("a.txt").len(), owner.deleted("b.txt").len()), (1, 0));
    assert_eq!(owner.ask("DELETE", "trashbin", "trash", &[]), 204);
    assert_eq!(vic.deleted("a.txt"), Vec::<String>::new());
    world.end();
}

#[test]
fn each_role_may_read_versions_and_editors_restore_them() {
    let (world, [mut owner, mut ed, mut vic, mut eve]) = World::new();
    let mut stored = None;
    for (second, text) in [("1700000000", "first"), ("1700000100", "second")] {
        let path = "/remote.php/dav/files/admin/photos/f.txt";
        let answer = owner.client.ok("PUT", path, &[("X-OC-Mtime", second)], text.as_bytes());
        stored = answer.header("oc-fileid").map(str::to_owned);
    }
    let id = stored
        .expect("there is an id")
        .trim_end_matches("oclarder")
        .parse::<u64>()
        .expect("the text is a number");
    let first = format!("versions/{id}/1700000000");
    let mut all = [&mut owner, &mut ed, &mut vic, &mut eve];
    let list = all.each_mut().map(|user| user.ask("PROPFIND", "versions", &format!("versions/{id}"), &[]));
    assert_eq!(list, [207, 207, 207, 404]);
    assert_eq!(all.each_mut().map(|user| user.ask("GET", "versions", &first, &[])), [200, 200, 200, 404]);
    assert_eq!([&mut vic, &mut eve].map(|user| user.ask("MOVE", "versions", &first, &[])), [403, 404]);
    assert_eq!(ed.ask("MOVE", "versions", &first, &[]), 201);
    assert_eq!(vic.client.ok("GET", "/dav/photos/f.txt", &[], b"").text(), "first");
    world.end();
}

#[test]
fn a_file_locked_by_a_desktop_is_open_to_its_user_only() {
    let (world, [mut owner, mut ed, mut vic, _]) = World::new();
    owner.client.ok("PUT", "/dav/photos/f.odt", &[], b"first");
    let lock = [("X-User-Lock", "1")];
    let ask = |user: &mut User, method: &str| user.ask(method, "files", "photos/f.odt", &lock);
    assert_eq!(ask(&mut vic, "LOCK"), 403);
    assert_eq!(ask(&mut ed, "LOCK"), 200);
    assert_eq!((ask(&mut owner, "LOCK"), ask(&mut vic, "UNLOCK")), (423, 403));
    let put = |user: &mut User| {
        let answer = user.client.send("PUT", "/dav/photos/f.odt", &[], b"second");
        answer.expect("the server answers").status
    };
    assert_eq!((put(&mut owner), put(&mut ed)), (423, 204));
    // As everywhere, owners may end the locks of others.
    assert_eq!((ask(&mut owner, "UNLOCK"), ask(&mut ed, "UNLOCK")), (200, 412));
    assert_eq!(put(&mut owner), 204);
    world.end();
}
