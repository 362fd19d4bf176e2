//! Runs a server with several projects, whose members use every door.

use crate::support::http::{Answer, Client, JSON, base64};
use crate::support::remote::{MIB, errno, names};
use crate::support::server::{Place, Server};
use crate::support::{lacking, skip, soon};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;

/// The time limit of a command and of all mounts of a place, in seconds.
const LIMIT_S: u64 = 500;

/// Sends JSON, and returns the status.
#[track_caller]
fn change(client: &mut Client, method: &str, path: &str, body: &Value) -> u16 {
    let answer = client.send(method, path, &[JSON], body.to_string().as_bytes());
    answer.unwrap_or_else(|error| panic!("{method} {path}: {error}")).status
}

/// Adds a project that belongs to `owner`, with `member`, and returns its id.
#[track_caller]
pub(super) fn add_project(owner: &mut Client, name: &str, member: &Value) -> String {
    let body = json!({ "name": name }).to_string();
    let added = owner.ok("POST", "/api/projects", &[JSON], body.as_bytes()).json();
    let id = added["id"].as_str().expect("there is an id").to_owned();
    assert_eq!(change(owner, "POST", &format!("/api/projects/{id}/members"), member), 201);
    id
}

/// Adds a user, who is an editor in `home`, and returns the password.
#[track_caller]
pub(crate) fn add_user(place: &Place, name: &str) -> String {
    place.json(&["user", "add", name], LIMIT_S)["password"].as_str().expect("there is a password").to_owned()
}

/// Returns the paths in a listing.
#[track_caller]
fn listed(client: &mut Client, path: &str) -> Vec<String> {
    let listing = client.ok("PROPFIND", path, &[("Depth", "1")], b"").text();
    let paths = listing.split("<D:href>").skip(1).filter_map(|rest| rest.split('<').next());
    paths.map(str::to_owned).collect()
}

/// Returns what a client can learn from an answer. The time and the id of the request always differ.
pub(super) fn visible(answer: Answer) -> (u16, Vec<(String, String)>, String) {
    let text = answer.text();
    let differs = |name: &str| ["date", "x-request-id"].contains(&name);
    (answer.status, answer.headers.into_iter().filter(|(name, _)| !differs(name)).collect(), text)
}

#[test]
fn only_members_find_a_project() {
    let place = Place::new();
    let server = place.start();
    let mut anna = Client::new(server.address(), "anna", &add_user(&place, "anna"));
    let mut eve = Client::new(server.address(), "eve", &add_user(&place, "eve"));
    let member = json!({ "user": "anna", "role": "editor" });
    let id = add_project(&mut server.client(), "Fotos für Anna", &member);
    assert_eq!(listed(&mut anna, "/dav/"), ["/dav/", "/dav/Fotos%20f%C3%BCr%20Anna/", "/dav/home/"]);
    assert_eq!(listed(&mut eve, "/dav/"), ["/dav/", "/dav/home/"]);

    // The name as most systems write it, as a Mac does, and the id.
    let spellings = ["Fotos%20f%C3%BCr%20Anna", "Fotos%20fu%CC%88r%20Anna", &id];
    anna.ok("PUT", &format!("/dav/{id}/f"), &[], b"for members");
    for name in spellings {
        assert_eq!(anna.ok("GET", &format!("/dav/{name}/f"), &[], b"").text(), "for members");
        let [folder, file] = [format!("/dav/{name}/"), format!("/dav/{name}/f")];
        assert_eq!(listed(&mut anna, &folder), [folder.clone(), file]);
    }

    eve.ok("PUT", "/dav/home/mine", &[], b"hers");
    for (method, path) in [
        ("GET", "/dav/PROJECT/f"),
        ("PUT", "/dav/PROJECT/g"),
        ("MKCOL", "/dav/PROJECT"),
        ("OPTIONS", "/dav/PROJECT/"),
        ("PROPFIND", "/dav/PROJECT/"),
        ("COPY", "/dav/home/mine"),
        ("MOVE", "/dav/home/mine"),
        ("GET", "/api/projects/PROJECT"),
        ("DELETE", "/api/projects/PROJECT"),
        ("GET", "/api/v1/projects/PROJECT"),
    ] {
        let mut ask = |project: &str| {
            let to = format!("/dav/{project}/g");
            let answer = eve.send(method, &path.replace("PROJECT", project), &[("Destination", &to)], b"");
            visible(answer.expect("the server answers"))
        };
        let nothing = ask("nothing");
        assert!((400..600).contains(&nothing.0), "{method} {path}: {nothing:?}");
        for name in spellings {
            assert_eq!(ask(name), nothing, "{method} {path} {name}");
        }
    }
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_viewer_is_refused_alike_by_every_door() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    let password = add_user(&place, "vic");
    add_project(&mut owner, "photos", &json!({ "user": "vic", "role": "viewer" }));
    owner.ok("PUT", "/dav/photos/f", &[], b"seen");

    let mut vic = Client::new(server.address(), "vic", &password);
    assert_eq!(vic.ok("GET", "/dav/photos/f", &[], b"").text(), "seen");
    vic.ok("COPY", "/dav/photos/f", &[("Destination", "/dav/home/f")], b"");
    for method in ["PUT", "DELETE", "MKCOL", "PROPPATCH", "LOCK", "MOVE", "COPY"] {
        let refused = vic.send(method, "/dav/photos/f", &[("Destination", "/dav/photos/g")], b"");
        assert_eq!(refused.expect("the server answers").status, 403, "{method}");
    }
    for (method, path, body) in [
        ("PATCH", "/api/projects/photos", json!({ "name": "mine" })),
        ("POST", "/api/projects/photos/members", json!({ "user": "vic", "role": "owner" })),
    ] {
        assert_eq!(change(&mut vic, method, path, &body), 403, "{method} {path}");
    }

    let device = Place::new().mounted(LIMIT_S);
    device.log_in_as(server.address(), ["vic", &password]);
    let mounted = mount(&device, server.address(), "photos");
    assert_eq!(fs::read(device.mount().join("f")).expect("the file is readable"), b"seen");
    let refused = fs::write(device.mount().join("f"), b"mine").expect_err("the mount is read-only");
    assert_eq!(refused.raw_os_error(), Some(libc::EROFS));
    mounted.stop();
    assert_eq!(listed(&mut owner, "/dav/photos/"), ["/dav/photos/", "/dav/photos/f"]);
    server.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn a_mount_becomes_read_only_with_its_user() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    let password = add_user(&place, "ed");
    add_project(&mut owner, "photos", &json!({ "user": "ed", "role": "editor" }));
    let device = Place::new().mounted(LIMIT_S);
    device.log_in_as(server.address(), ["ed", &password]);
    let mounted = mount(&device, server.address(), "photos");
    let made = Cell::new(0);
    let make = || {
        made.set(made.get() + 1);
        errno(fs::create_dir(device.mount().join(made.get().to_string())))
    };
    assert_eq!(make(), None);
    let mount_point = device.mount().display().to_string();
    device.run(&["admin", "push", &mount_point, "--wait"], LIMIT_S).ok();

    let set = |owner: &mut Client, role: &str| {
        change(owner, "PATCH", "/api/projects/photos/members/ed", &json!({ "role": role }))
    };
    assert_eq!(set(&mut owner, "viewer"), 200);
    // The device learns it from the first change that the server refuses.
    assert!(soon(|| make() == Some(libc::EROFS)), "{}", device.log());
    assert_eq!(listed(&mut owner, "/dav/photos/"), ["/dav/photos/", "/dav/photos/1/"]);
    assert_eq!(set(&mut owner, "editor"), 200);
    assert!(soon(|| make().is_none()), "{}", device.log());
    device.run(&["admin", "push", &mount_point, "--wait"], LIMIT_S).ok();
    let last = format!("/dav/photos/{}/", made.get());
    assert!(listed(&mut owner, "/dav/photos/").contains(&last), "{last}");
    mounted.stop();
    server.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn df_on_a_device_shows_the_quota_of_its_project() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    let photos = json!({ "name": "photos", "quota": 10 * MIB }).to_string();
    owner.ok("POST", "/api/projects", &[JSON], photos.as_bytes());
    owner.ok("PUT", "/dav/photos/f", &[], &vec![1; MIB as usize]);

    let device = Place::new().mounted(LIMIT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    // In MiB: the whole quota, and what is left of it.
    let shown = || {
        let usage = rustix::fs::statvfs(device.mount()).expect("statvfs(2) answers");
        [usage.f_blocks, usage.f_bavail].map(|blocks| blocks * usage.f_frsize / MIB)
    };
    assert!(soon(|| shown() == [10, 9]), "{:?}", shown());
    fs::write(device.mount().join("g"), vec![2_u8; 2 * MIB as usize]).expect("the file is written");
    assert!(soon(|| shown() == [10, 7]), "{:?}", shown());
    mounted.stop();
    server.stop();
    device.assert_no_panic();
}

#[test]
fn only_the_payer_sees_what_the_payers_quota_leaves() {
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    let mut vic = Client::new(server.address(), "vic", &add_user(&place, "vic"));
    add_project(&mut owner, "photos", &json!({ "user": "vic", "role": "viewer" }));
    assert_eq!(change(&mut owner, "PATCH", "/api/users/admin", &json!({ "quota": 1 })), 200);
    let available_bytes = |client: &mut Client| {
        let answer = client.ok("PROPFIND", "/dav/photos/", &[("Depth", "0")], b"").text();
        let (_, rest) = answer.split_once("<D:quota-available-bytes>").expect("the property is there");
        rest.split('<').next().and_then(|bytes| bytes.parse::<u64>().ok()).expect("the text has a number")
    };
    assert_eq!(available_bytes(&mut owner), 1);
    assert!(available_bytes(&mut vic) > 1, "it is the free space of the disk");
    server.stop();
    place.assert_no_panic();
}

/// Mounts a project of the server at `address` on a device.
#[track_caller]
pub(super) fn mount(device: &Place, address: SocketAddr, project: &str) -> Server {
    let mounted = device.mount_project(&format!("http://{address}/{project}"));
    mounted.unwrap_or_else(|why| panic!("{why}\n{}", device.log()))
}

#[test]
fn a_mount_has_the_files_and_rules_of_its_project() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    add_user(&place, "anna");
    add_project(&mut owner, "Our photos", &json!({ "user": "anna", "role": "editor" }));
    for path in ["/dav/home/at-home", "/dav/Our%20photos/seen", "/dav/Our%20photos/hidden"] {
        owner.ok("PUT", path, &[], path.as_bytes());
    }
    let device = Place::new().mounted(LIMIT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "Our photos");
    let point = device.mount();
    let mount_point = point.display().to_string();
    assert_eq!(names(&point), ["hidden", "seen"]);
    fs::write(point.join("new"), b"from the device").expect("the mount is writable");
    device.run(&["admin", "push", &mount_point, "--wait"], LIMIT_S).ok();
    assert_eq!(owner.ok("GET", "/dav/Our%20photos/new", &[], b"").text(), "from the device");
    assert_eq!(listed(&mut owner, "/dav/home/"), ["/dav/home/", "/dav/home/at-home"]);

    device.run(&["admin", "rules", "--in", &mount_point, "add", "exclude", "hidden"], LIMIT_S).ok();
    assert!(soon(|| names(&point) == ["new", "seen"]), "{:?}", names(&point));
    mounted.stop();
    server.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn each_door_refuses_at_once_what_exceeds_a_quota() {
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    add_user(&place, "anna");
    add_project(&mut owner, "photos", &json!({ "user": "anna", "role": "editor" }));
    assert_eq!(change(&mut owner, "PATCH", "/api/projects/photos", &json!({ "quota": 1000 })), 200);
    // No byte of these files is ever sent.
    let first_line = |path: &str, bytes: u64| {
        let fields = format!("Content-Length: {bytes}\r\nExpect: 100-continue\r\n");
        server.client().open(&format!("PUT {path}"), &fields).1[..12].to_owned()
    };
    let to = [("Destination", "/remote.php/dav/files/admin/photos/new")];
    owner.ok("MKCOL", "/remote.php/dav/uploads/admin/new", &to, b"");
    let piece = "/remote.php/dav/uploads/admin/new/1";
    let link = br#"{"path":"","kind":"upload"}"#;
    let link = owner.ok("POST", "/api/projects/photos/shares", &[JSON], link).json();
    let link = format!("/s/{}/new", link["token"].as_str().expect("there is a secret"));
    for path in ["/dav/photos/new", "/remote.php/dav/files/admin/photos/new", piece, &link] {
        let answers = [1000, 1001].map(|bytes| first_line(path, bytes));
        assert_eq!(answers, ["HTTP/1.1 100", "HTTP/1.1 507"], "{path}");
    }
    let upload = json!({ "project": "photos", "file_name": "new", "total_size": 1001 });
    assert_eq!(change(&mut owner, "POST", "/api/sync/upload/start", &upload), 507);
    let tus = [("Tus-Resumable", "1.0.0"), ("Upload-Length", "1001"), ("Upload-Metadata", "filename bmV3")];
    let refused = owner.send("POST", "/api/tus?project=photos", &tus, b"").expect("the server answers");
    assert_eq!(refused.status, 507, "{}", refused.text());
    let laptop = owner.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
    let mut laptop = Client::bearer(server.address(), laptop["token"].as_str().expect("there is a token"));
    let binary = [("Content-Type", "application/octet-stream")];
    for (growth, status) in [(1000, 200), (1001, 507)] {
        let path = format!("/api/v1/projects/photos/chunks?growth={growth}");
        let asked = laptop.send("POST", &path, &binary, b"").expect("the server answers");
        assert_eq!(asked.status, status, "{}", asked.text());
    }
    // A small file comes with its request.
    let added = json!({ "deltas": [{ "op": "add", "path": "new", "content": base64(&[7; 1001]) }] });
    let path = "/api/projects/photos/files/update";
    let results = owner.ok("POST", path, &[JSON], added.to_string().as_bytes()).json();
    assert_eq!(results["results"][0]["status"], 507, "{results}");
    assert_eq!(listed(&mut owner, "/dav/photos/"), ["/dav/photos/"]);
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_device_sends_no_large_file_that_exceeds_a_quota() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let photos = json!({ "name": "photos", "quota": 10 * MIB }).to_string();
    server.client().ok("POST", "/api/projects", &[JSON], photos.as_bytes());
    let device = Place::new().mounted(LIMIT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    let point = device.mount();
    let film = Random::seeded().bytes(20 * MIB as usize);
    fs::write(point.join("film"), film).expect("the device has room");

    let mount_point = point.display().to_string();
    let state = || device.json(&["admin", "push", &mount_point], LIMIT_S);
    let is_refused = || state()["trouble"].as_str().is_some_and(|why| why.contains("no room"));
    assert!(soon(is_refused), "{}", state());
    assert_eq!(state()["sent_bytes"], 0);
    fs::remove_file(point.join("film")).expect("the file is removed");
    fs::write(point.join("picture"), vec![7_u8; 9 * MIB as usize]).expect("the file is written");
    device.run(&["admin", "push", &mount_point, "--wait"], LIMIT_S).ok();
    assert_eq!(listed(&mut server.client(), "/dav/photos/"), ["/dav/photos/", "/dav/photos/picture"]);
    mounted.stop();
    server.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn a_mount_keeps_its_project_when_another_gets_the_name() {
    if let Some(why) = lacking(true, &["fusermount3"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let mut owner = server.client();
    add_user(&place, "anna");
    let anna = json!({ "user": "anna", "role": "editor" });
    let first = add_project(&mut owner, "photos", &anna);
    owner.ok("PUT", "/dav/photos/old", &[], b"in the first project");
    let device = Place::new().mounted(LIMIT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    let point = device.mount();
    assert_eq!(names(&point), ["old"]);

    let renamed =
        change(&mut owner, "PATCH", &format!("/api/projects/{first}"), &json!({ "name": "albums" }));
    assert_eq!(renamed, 200);
    add_project(&mut owner, "photos", &anna);
    owner.ok("PUT", "/dav/photos/other", &[], b"in the second project");
    fs::write(point.join("new"), b"from the device").expect("the mount is writable");
    device.run(&["admin", "push", &point.display().to_string(), "--wait"], LIMIT_S).ok();
    mounted.stop();
    let mounted = mount(&device, server.address(), "photos");
    assert_eq!(names(&point), ["new", "old"]);
    mounted.stop();
    assert_eq!(listed(&mut owner, "/dav/albums/"), ["/dav/albums/", "/dav/albums/new", "/dav/albums/old"]);
    assert_eq!(listed(&mut owner, "/dav/photos/"), ["/dav/photos/", "/dav/photos/other"]);
    server.stop();
    place.assert_no_panic();
    device.assert_no_panic();
}
