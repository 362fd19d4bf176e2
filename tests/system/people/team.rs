//! Tests a server with several projects, whose members use every frontend.

use crate::support::http::{Client, JSON, TestResponse, base64};
use crate::support::remote::{MIB, errno, names};
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;

/// Time limit for a command and for all mounts of a test environment, in seconds.
const TIMEOUT_S: u64 = 500;

/// Sends JSON, and returns the status.
#[track_caller]
fn send_json(client: &mut Client, method: &str, path: &str, body: &Value) -> u16 {
    let response = client.send(method, path, &[JSON], body.to_string().as_bytes());
    response
        .unwrap_or_else(|error| panic!("{method} {path}: {error}"))
        .status
}

/// Adds a project that belongs to `owner`, adds `member` to it, and returns the project's id.
#[track_caller]
pub(super) fn add_project(owner: &mut Client, name: &str, member: &Value) -> String {
    let body = json!({ "name": name }).to_string();
    let added = owner
        .ok("POST", "/api/projects", &[JSON], body.as_bytes())
        .json();
    let id = added["id"].as_str().expect("there is an id").to_owned();
    assert_eq!(
        send_json(
            owner,
            "POST",
            &format!("/api/projects/{id}/members"),
            member
        ),
        201
    );
    id
}

/// Changes the name under which `member` sees a project, which at first says who added them.
#[track_caller]
pub(crate) fn rename_project(member: &mut Client, project: &str, name: &str) {
    let path = format!("/api/projects/{}", larder_core::percent::encoded(project));
    assert_eq!(
        send_json(member, "PATCH", &path, &json!({ "name": name })),
        200
    );
}

/// Adds a user, who is an editor in `home`, and returns the password.
#[track_caller]
pub(crate) fn add_user(env: &TestEnv, name: &str) -> String {
    env.json(&["user", "add", name], TIMEOUT_S)["password"]
        .as_str()
        .expect("there is a password")
        .to_owned()
}

/// Returns the paths in a listing.
#[track_caller]
fn list_paths(client: &mut Client, path: &str) -> Vec<String> {
    let listing = client.ok("PROPFIND", path, &[("Depth", "1")], b"").text();
    let paths = listing
        .split("<D:href>")
        .skip(1)
        .filter_map(|rest| rest.split('<').next());
    paths.map(str::to_owned).collect()
}

/// Returns everything that a client can learn from a response, without the date and the request id,
/// which always differ.
pub(super) fn observable(response: TestResponse) -> (u16, Vec<(String, String)>, String) {
    let text = response.text();
    let differs = |name: &str| ["date", "x-request-id"].contains(&name);
    (
        response.status,
        response
            .headers
            .into_iter()
            .filter(|(name, _)| !differs(name))
            .collect(),
        text,
    )
}

#[test]
fn only_members_can_see_a_project() {
    let env = TestEnv::new();
    let server = env.start();
    let mut anna = Client::new(server.address(), "anna", &add_user(&env, "anna"));
    let mut eve = Client::new(server.address(), "eve", &add_user(&env, "eve"));
    let member = json!({ "user": "anna", "role": "editor" });
    let id = add_project(&mut server.client(), "Fotos für Anna", &member);
    rename_project(&mut anna, &id, "Fotos für Anna");
    assert_eq!(
        list_paths(&mut anna, "/dav/"),
        [
            "/dav/",
            "/dav/Fotos%20f%C3%BCr%20Anna/",
            "/dav/home/",
            "/dav/private/"
        ]
    );
    assert_eq!(
        list_paths(&mut eve, "/dav/"),
        ["/dav/", "/dav/home/", "/dav/private/"]
    );

    // The project can be addressed by its name in NFC (as on most systems), by its name in NFD (as
    // on a Mac), or by its id.
    let spellings = ["Fotos%20f%C3%BCr%20Anna", "Fotos%20fu%CC%88r%20Anna", &id];
    anna.ok("PUT", &format!("/dav/{id}/f"), &[], b"for members");
    for name in spellings {
        assert_eq!(
            anna.ok("GET", &format!("/dav/{name}/f"), &[], b"").text(),
            "for members"
        );
        let [folder, file] = [format!("/dav/{name}/"), format!("/dav/{name}/f")];
        assert_eq!(list_paths(&mut anna, &folder), [folder.clone(), file]);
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
        let mut request = |project: &str| {
            let to = format!("/dav/{project}/g");
            let response = eve.send(
                method,
                &path.replace("PROJECT", project),
                &[("Destination", &to)],
                b"",
            );
            observable(response.expect("the server responds"))
        };
        let missing_project = request("nothing");
        assert!(
            (400..600).contains(&missing_project.0),
            "{method} {path}: {missing_project:?}"
        );
        for name in spellings {
            assert_eq!(request(name), missing_project, "{method} {path} {name}");
        }
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn a_viewer_can_set_favorites_but_no_other_property() {
    let env = TestEnv::new();
    let server = env.start();
    let password = add_user(&env, "vic");
    add_project(
        &mut server.client(),
        "photos",
        &json!({ "user": "vic", "role": "viewer" }),
    );
    server.client().ok("PUT", "/dav/photos/f", &[], b"seen");
    let token = env.json(&["access", "add", "backup", "--scope", "read"], TIMEOUT_S);
    let reader = Client::new(
        server.address(),
        "admin",
        token["token"].as_str().expect("there is a token"),
    );

    let patch = |mut client: Client, path: &str, others: &str| {
        let props = format!("<favorite xmlns='http://owncloud.org/ns'>1</favorite>{others}");
        let body = format!(
            "<propertyupdate xmlns='DAV:'><set><prop>{props}</prop></set></propertyupdate>"
        );
        client
            .send("PROPPATCH", path, &[], body.as_bytes())
            .expect("the server responds")
            .status
    };
    let vic = || Client::new(server.address(), "vic", &password);
    rename_project(&mut vic(), "photos (admin)", "photos");
    let starred = || vic().ok("GET", "/api/stars", &[], b"").json()["items"][0]["path"].clone();
    assert_eq!(
        patch(reader, "/dav/photos/f", ""),
        403,
        "the app password is read-only"
    );
    assert_eq!(
        patch(vic(), "/dav/photos/f", "<displayname>mine</displayname>"),
        403
    );
    assert!(starred().is_null());
    assert_eq!(patch(vic(), "/remote.php/dav/files/vic/photos/f", ""), 207);
    assert_eq!(starred(), "f");
}

#[test]
fn every_frontend_rejects_writes_by_a_viewer() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let password = add_user(&env, "vic");
    add_project(
        &mut owner,
        "photos",
        &json!({ "user": "vic", "role": "viewer" }),
    );
    owner.ok("PUT", "/dav/photos/f", &[], b"seen");

    let mut vic = Client::new(server.address(), "vic", &password);
    rename_project(&mut vic, "photos (admin)", "photos");
    assert_eq!(vic.ok("GET", "/dav/photos/f", &[], b"").text(), "seen");
    vic.ok(
        "COPY",
        "/dav/photos/f",
        &[("Destination", "/dav/home/f")],
        b"",
    );
    for method in [
        "PUT",
        "DELETE",
        "MKCOL",
        "PROPPATCH",
        "LOCK",
        "MOVE",
        "COPY",
    ] {
        let rejected = vic.send(
            method,
            "/dav/photos/f",
            &[("Destination", "/dav/photos/g")],
            b"",
        );
        assert_eq!(
            rejected.expect("the server responds").status,
            403,
            "{method}"
        );
    }
    for (method, path, body) in [
        (
            "PATCH",
            "/api/projects/photos",
            json!({ "history_days": 0 }),
        ),
        (
            "POST",
            "/api/projects/photos/members",
            json!({ "user": "vic", "role": "owner" }),
        ),
    ] {
        assert_eq!(
            send_json(&mut vic, method, path, &body),
            403,
            "{method} {path}"
        );
    }

    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in_as(server.address(), ["vic", &password]);
    let mounted = mount(&device, server.address(), "photos");
    assert_eq!(
        fs::read(device.project_root().join("f")).expect("the file is readable"),
        b"seen"
    );
    let rejected =
        fs::write(device.project_root().join("f"), b"mine").expect_err("the mount is read-only");
    assert_eq!(rejected.raw_os_error(), Some(libc::EROFS));
    mounted.stop();
    assert_eq!(
        list_paths(&mut owner, "/dav/photos/"),
        ["/dav/photos/", "/dav/photos/f"]
    );
    server.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn mount_becomes_read_only_when_its_user_is_demoted() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let password = add_user(&env, "ed");
    add_project(
        &mut owner,
        "photos",
        &json!({ "user": "ed", "role": "editor" }),
    );
    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in_as(server.address(), ["ed", &password]);
    let mounted = mount(&device, server.address(), "photos (admin)");
    let created = Cell::new(0);
    let create_folder = || {
        created.set(created.get() + 1);
        errno(fs::create_dir(
            device.project_root().join(created.get().to_string()),
        ))
    };
    assert_eq!(create_folder(), None);
    let mount_point = device.project_root().display().to_string();
    device
        .run(&["push", &mount_point, "--wait"], TIMEOUT_S)
        .ok();

    let set_role = |owner: &mut Client, role: &str| {
        send_json(
            owner,
            "PATCH",
            "/api/projects/photos/members/ed",
            &json!({ "role": role }),
        )
    };
    assert_eq!(set_role(&mut owner, "viewer"), 200);
    // The device learns of its new role when the server first rejects a change.
    assert!(
        eventually(|| create_folder() == Some(libc::EROFS)),
        "{}",
        device.log()
    );
    assert_eq!(
        list_paths(&mut owner, "/dav/photos/"),
        ["/dav/photos/", "/dav/photos/1/"]
    );
    assert_eq!(set_role(&mut owner, "editor"), 200);
    assert!(eventually(|| create_folder().is_none()), "{}", device.log());
    device
        .run(&["push", &mount_point, "--wait"], TIMEOUT_S)
        .ok();
    let last = format!("/dav/photos/{}/", created.get());
    assert!(
        list_paths(&mut owner, "/dav/photos/").contains(&last),
        "{last}"
    );
    mounted.stop();
    server.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn a_device_shows_and_enforces_the_project_quota() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let photos = json!({ "name": "photos", "quota": 10 * MIB }).to_string();
    owner.ok("POST", "/api/projects", &[JSON], photos.as_bytes());
    owner.ok("PUT", "/dav/photos/f", &[], &vec![1; MIB as usize]);

    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    // Returns the total and the remaining quota, in MiB.
    let shown = || {
        let usage = rustix::fs::statvfs(device.project_root()).expect("statvfs(2) answers");
        [usage.f_blocks, usage.f_bavail].map(|blocks| blocks * usage.f_frsize / MIB)
    };
    assert!(eventually(|| shown() == [10, 9]), "{:?}", shown());
    fs::write(
        device.project_root().join("g"),
        vec![2_u8; 2 * MIB as usize],
    )
    .expect("the file is written");
    assert!(eventually(|| shown() == [10, 7]), "{:?}", shown());

    // Unsent files count too, and `mv` keeps a source that does not fit.
    device.run(&["limit", "--metered"], TIMEOUT_S).ok();
    let film = vec![3_u8; 4 * MIB as usize];
    fs::write(device.project_root().join("h"), &film).expect("the file is written");
    assert_eq!(shown(), [10, 3]);
    let source = device.path("film");
    fs::write(&source, &film).expect("the file is written");
    let move_film = || {
        let mut mv = std::process::Command::new("mv");
        mv.arg(&source)
            .arg(device.project_root())
            .env("LC_ALL", "C");
        String::from_utf8_lossy(&mv.output().expect("mv runs").stderr).into_owned()
    };
    assert!(move_film().contains("uota exceeded") && source.exists());

    let larger = json!({ "quota": 20 * MIB }).to_string();
    owner.ok("PATCH", "/api/projects/photos", &[JSON], larger.as_bytes());
    assert_eq!(move_film(), "");
    mounted.stop();
    server.stop();
    device.assert_no_panic();
}

#[test]
fn only_the_payer_sees_their_remaining_quota() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    let mut vic = Client::new(server.address(), "vic", &add_user(&env, "vic"));
    add_project(
        &mut owner,
        "photos",
        &json!({ "user": "vic", "role": "viewer" }),
    );
    assert_eq!(
        send_json(
            &mut owner,
            "PATCH",
            "/api/users/admin",
            &json!({ "quota": 1 })
        ),
        200
    );
    rename_project(&mut vic, "photos (admin)", "photos");
    let available_bytes = |client: &mut Client| {
        let response = client
            .ok("PROPFIND", "/dav/photos/", &[("Depth", "0")], b"")
            .text();
        let (_, rest) = response
            .split_once("<D:quota-available-bytes>")
            .expect("the property is there");
        rest.split('<')
            .next()
            .and_then(|bytes| bytes.parse::<u64>().ok())
            .expect("the text has a number")
    };
    assert_eq!(available_bytes(&mut owner), 1);
    assert!(
        available_bytes(&mut vic) > 1,
        "other members should see the disk's free space, not the quota"
    );
    server.stop();
    env.assert_no_panic();
}

/// Mounts a project of the server at `address` on a device.
#[track_caller]
pub(super) fn mount(device: &TestEnv, address: SocketAddr, project: &str) -> Server {
    let mounted = device.mount_project(&format!("http://{address}/{project}"));
    mounted.unwrap_or_else(|reason| panic!("{reason}\n{}", device.log()))
}

#[test]
fn mount_has_its_projects_files_and_rules() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    add_user(&env, "anna");
    add_project(
        &mut owner,
        "Our photos",
        &json!({ "user": "anna", "role": "editor" }),
    );
    for path in [
        "/dav/home/at-home",
        "/dav/Our%20photos/seen",
        "/dav/Our%20photos/hidden",
    ] {
        owner.ok("PUT", path, &[], path.as_bytes());
    }
    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "Our photos");
    let point = device.project_root();
    let mount_point = point.display().to_string();
    assert_eq!(names(&point), ["hidden", "seen"]);
    fs::write(point.join("new"), b"from the device").expect("the mount is writable");
    device
        .run(&["push", &mount_point, "--wait"], TIMEOUT_S)
        .ok();
    assert_eq!(
        owner.ok("GET", "/dav/Our%20photos/new", &[], b"").text(),
        "from the device"
    );
    assert_eq!(
        list_paths(&mut owner, "/dav/home/"),
        ["/dav/home/", "/dav/home/at-home"]
    );

    device
        .run(
            &["rules", "--in", &mount_point, "add", "exclude", "hidden"],
            TIMEOUT_S,
        )
        .ok();
    assert!(
        eventually(|| names(&point) == ["new", "seen"]),
        "{:?}",
        names(&point)
    );
    mounted.stop();
    server.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn every_frontend_rejects_over_quota_uploads_up_front() {
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    add_user(&env, "anna");
    add_project(
        &mut owner,
        "photos",
        &json!({ "user": "anna", "role": "editor" }),
    );
    assert_eq!(
        send_json(
            &mut owner,
            "PATCH",
            "/api/projects/photos",
            &json!({ "quota": 1000 })
        ),
        200
    );
    // Only the headers are sent, never the body.
    let first_line = |path: &str, bytes: u64| {
        let fields = format!("Content-Length: {bytes}\r\nExpect: 100-continue\r\n");
        server.client().open(&format!("PUT {path}"), &fields).1[..12].to_owned()
    };
    let to = [("Destination", "/remote.php/dav/files/admin/photos/new")];
    owner.ok("MKCOL", "/remote.php/dav/uploads/admin/new", &to, b"");
    let part = "/remote.php/dav/uploads/admin/new/1";
    let link = br#"{"path":"","kind":"upload"}"#;
    let link = owner
        .ok("POST", "/api/projects/photos/shares", &[JSON], link)
        .json();
    let link = format!(
        "/s/{}/new",
        link["token"].as_str().expect("there is a secret")
    );
    for path in [
        "/dav/photos/new",
        "/remote.php/dav/files/admin/photos/new",
        part,
        &link,
    ] {
        let responses = [1000, 1001].map(|bytes| first_line(path, bytes));
        assert_eq!(responses, ["HTTP/1.1 100", "HTTP/1.1 507"], "{path}");
    }
    let upload = json!({ "project": "photos", "file_name": "new", "total_size": 1001 });
    assert_eq!(
        send_json(&mut owner, "POST", "/api/sync/upload/start", &upload),
        507
    );
    let tus = [
        ("Tus-Resumable", "1.0.0"),
        ("Upload-Length", "1001"),
        ("Upload-Metadata", "filename bmV3"),
    ];
    let rejected = owner
        .send("POST", "/api/tus?project=photos", &tus, b"")
        .expect("the server responds");
    assert_eq!(rejected.status, 507, "{}", rejected.text());
    let laptop = owner
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    let mut laptop = Client::bearer(
        server.address(),
        laptop["token"].as_str().expect("there is a token"),
    );
    let binary = [("Content-Type", "application/octet-stream")];
    for (growth, status) in [(1000, 200), (1001, 507)] {
        let path = format!("/api/v1/projects/photos/chunks?growth={growth}");
        let response = laptop
            .send("POST", &path, &binary, b"")
            .expect("the server responds");
        assert_eq!(response.status, status, "{}", response.text());
    }
    // A small file is sent inline in its request.
    let added =
        json!({ "deltas": [{ "op": "add", "path": "new", "content": base64(&[7; 1001]) }] });
    let path = "/api/projects/photos/files/update";
    let results = owner
        .ok("POST", path, &[JSON], added.to_string().as_bytes())
        .json();
    assert_eq!(results["results"][0]["status"], 507, "{results}");
    assert_eq!(list_paths(&mut owner, "/dav/photos/"), ["/dav/photos/"]);
    server.stop();
    env.assert_no_panic();
}

#[test]
fn device_does_not_upload_a_large_file_over_quota() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let photos = json!({ "name": "photos" }).to_string();
    server
        .client()
        .ok("POST", "/api/projects", &[JSON], photos.as_bytes());
    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    let point = device.project_root();
    let film = Random::seeded().bytes(20 * MIB as usize);
    device.run(&["limit", "--metered"], TIMEOUT_S).ok();
    fs::write(point.join("film"), film).expect("there is no quota yet");
    let quota = json!({ "quota": 10 * MIB }).to_string();
    server
        .client()
        .ok("PATCH", "/api/projects/photos", &[JSON], quota.as_bytes());
    device.run(&["limit", "--online"], TIMEOUT_S).ok();

    let mount_point = point.display().to_string();
    let state = || device.json(&["push", &mount_point], TIMEOUT_S);
    let is_rejected = || {
        state()["error"]
            .as_str()
            .is_some_and(|reason| reason.contains("has no space"))
    };
    assert!(eventually(is_rejected), "{}", state());
    assert_eq!(state()["sent_bytes"], 0);
    fs::remove_file(point.join("film")).expect("the file is removed");
    fs::write(point.join("picture"), vec![7_u8; 9 * MIB as usize]).expect("the file is written");
    device
        .run(&["push", &mount_point, "--wait"], TIMEOUT_S)
        .ok();
    assert_eq!(
        list_paths(&mut server.client(), "/dav/photos/"),
        ["/dav/photos/", "/dav/photos/picture"]
    );
    mounted.stop();
    server.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}

#[test]
fn mount_keeps_its_project_when_the_name_is_reused() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut owner = server.client();
    add_user(&env, "anna");
    let anna = json!({ "user": "anna", "role": "editor" });
    let first = add_project(&mut owner, "photos", &anna);
    owner.ok("PUT", "/dav/photos/old", &[], b"in the first project");
    let device = TestEnv::new().with_mount(TIMEOUT_S);
    device.log_in(server.address());
    let mounted = mount(&device, server.address(), "photos");
    let point = device.project_root();
    assert_eq!(names(&point), ["old"]);

    let renamed = send_json(
        &mut owner,
        "PATCH",
        &format!("/api/projects/{first}"),
        &json!({ "name": "albums" }),
    );
    assert_eq!(renamed, 200);
    add_project(&mut owner, "photos", &anna);
    owner.ok("PUT", "/dav/photos/other", &[], b"in the second project");
    fs::write(point.join("new"), b"from the device").expect("the mount is writable");
    device
        .run(&["push", &point.display().to_string(), "--wait"], TIMEOUT_S)
        .ok();
    mounted.stop();
    let mounted = mount(&device, server.address(), "photos");
    assert_eq!(names(&point), ["new", "old"]);
    mounted.stop();
    assert_eq!(
        list_paths(&mut owner, "/dav/albums/"),
        ["/dav/albums/", "/dav/albums/new", "/dav/albums/old"]
    );
    assert_eq!(
        list_paths(&mut owner, "/dav/photos/"),
        ["/dav/photos/", "/dav/photos/other"]
    );
    server.stop();
    env.assert_no_panic();
    device.assert_no_panic();
}
