//! Tests `larder user`.

use crate::support::http::{self, Client, JSON};
use crate::support::process::{self, on_terminal};
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{eventually, missing_requirement, skip};
use std::fs;
use std::io::{BufRead, Read, Write};

fn status(server: &Server, user: &str, password: &str, method: &str) -> u16 {
    let mut client = Client::new(server.address(), user, password);
    client
        .send(method, "/dav/home/x", &[], b"x")
        .expect("the server responds")
        .status
}

#[test]
fn users_can_be_managed_while_the_server_runs() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let password = added["password"]
        .as_str()
        .expect("there is a password")
        .to_string();
    assert_eq!(status(&server, "ann", &password, "PUT"), 201);

    let viewer = process::start(&mut env.command(&[
        "user",
        "add",
        "vic",
        "--role",
        "viewer",
        "--password-stdin",
    ]));
    viewer.feed(b"only looking\n").finish(60).ok();
    assert_eq!(status(&server, "vic", "only looking", "GET"), 200);
    assert_eq!(status(&server, "vic", "only looking", "PUT"), 403);
    assert_eq!(status(&server, "vic", "only looking", "DELETE"), 403);

    let list = env.json(&["user", "list"], 60);
    let names: Vec<&str> = list
        .as_array()
        .expect("there is a list")
        .iter()
        .filter_map(|u| u["name"].as_str())
        .collect();
    assert_eq!(names, ["admin", "ann", "vic"]);

    let changed = env.json(&["user", "password", "ann"], 60);
    assert_eq!(
        status(&server, "ann", &password, "GET"),
        401,
        "the old password still works"
    );
    assert_eq!(
        status(
            &server,
            "ann",
            changed["password"].as_str().expect("there is a password"),
            "GET"
        ),
        200
    );

    let removed = env
        .run(&["user", "remove", "ann", "--to", "admin"], 60)
        .ok();
    assert!(removed.stdout.contains("share links to admin"), "{removed}");
    assert_eq!(
        status(
            &server,
            "ann",
            changed["password"].as_str().expect("there is a password"),
            "GET"
        ),
        401
    );
    assert_eq!(env.run(&["user", "remove", "ann"], 60).code(), 1);
    assert_eq!(
        env.run(&["user", "remove", "admin"], 60).code(),
        1,
        "the last owner was removed"
    );
    assert_eq!(env.run(&["user", "add", "a/b"], 60).code(), 2);
    assert_eq!(env.run(&["user", "add", "vic"], 60).code(), 1);
    assert!(server.stop().success());

    // Passwords are stored only as argon2 hashes.
    let mut stored = Vec::new();
    for entry in std::fs::read_dir(env.path("data/segments")).expect("the folder is listed") {
        stored.extend(
            std::fs::read(entry.expect("the entry is read").path()).expect("the segment is read"),
        );
    }
    let has = |text: &[u8]| stored.windows(text.len()).any(|window| window == text);
    assert!(!has(b"only looking") && !has(password.as_bytes()));
}

/// Registers a device of `user`, and returns a client with its token.
fn device(server: &Server, user: &str, password: &str) -> Client {
    let mut client = Client::new(server.address(), user, password);
    let registered = client
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    Client::bearer(
        server.address(),
        registered["token"].as_str().expect("there is a token"),
    )
}

#[test]
fn password_reset_revokes_devices_unless_told_to_keep_them() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let mut device = device(
        &server,
        "ann",
        added["password"].as_str().expect("there is a password"),
    );
    let mut device_status = || {
        device
            .send("GET", "/api/v1/projects/home", &[], b"")
            .expect("the server responds")
            .status
    };
    let changed = env
        .run(&["user", "password", "ann", "--keep-devices"], 60)
        .ok();
    assert!(
        changed
            .stdout
            .contains("1 device or app password belonging to ann can still log in"),
        "{changed}"
    );
    assert!(
        changed.stdout.contains("`larder user password ann`"),
        "{changed}"
    );
    assert_eq!(device_status(), 200);
    let changed = env.json(&["user", "password", "ann"], 60);
    assert_eq!((&changed["devices"], device_status()), (&0.into(), 401));
    assert!(server.stop().success());
}

#[test]
fn users_can_change_their_own_passwords() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let first = added["password"].as_str().expect("there is a password");
    let mut device = device(&server, "vic", first);
    let mut device_status = || {
        device
            .send("GET", "/api/v1/projects/home", &[], b"")
            .expect("the server responds")
            .status
    };
    let set = |password: &str, body: &str| {
        let mut client = Client::new(server.address(), "vic", password);
        client
            .send("PUT", "/api/me/password", &[JSON], body.as_bytes())
            .expect("the server responds")
    };
    assert_eq!(set(first, r#"{"password":"short"}"#).status, 400);
    let changed = set(first, r#"{"password":"my own password"}"#);
    assert_eq!(
        (changed.status, &changed.json()["devices"]),
        (200, &1.into())
    );
    assert_eq!(
        set(first, r#"{"password":"another password"}"#).status,
        401,
        "the old password still works"
    );
    assert_eq!(
        status(&server, "vic", "my own password", "PUT"),
        403,
        "a viewer can write"
    );
    assert_eq!(device_status(), 200);
    assert_eq!(
        set(
            "my own password",
            r#"{"password":"the last one","revoke_devices":true}"#
        )
        .status,
        200
    );
    assert_eq!(device_status(), 401);
    let is_limited =
        |n: u32| set(&format!("guess {n}"), r#"{"password":"a thief's choice"}"#).status == 429;
    assert!((0..20).any(is_limited), "passwords can be guessed");
    assert!(server.stop().success());
}

#[test]
fn device_can_change_its_users_password() {
    let env = TestEnv::new();
    let server = env.start();
    env.log_in(server.address());
    let url = format!("http://{}", server.address());
    let change = |passwords: &str| {
        let running = process::start(&mut env.command(&["user", "password", "--server", &url]));
        running.feed(passwords.as_bytes()).finish(60)
    };
    let rejected = change("wrong\nmy own password\n");
    assert!(
        rejected.code() == 1 && rejected.stderr.contains("rejected user admin"),
        "{rejected}"
    );
    assert_eq!(change("one line\n").code(), 2);
    let changed = change(&format!("{PASSWORD}\nmy own password\n")).ok();
    assert!(
        changed.stdout.contains("can still log in") && changed.stdout.contains("\ndevice "),
        "{changed}"
    );
    assert_eq!(status(&server, "admin", "my own password", "PUT"), 201);
    assert_eq!(status(&server, "admin", PASSWORD, "GET"), 401);
    assert!(server.stop().success());
}

#[test]
fn upload_of_a_removed_user_is_not_published() {
    let env = TestEnv::new();
    let server = env.start();
    let added = env.json(&["user", "add", "ann"], 60);
    let ann = Client::new(
        server.address(),
        "ann",
        added["password"].as_str().expect("there is a password"),
    );
    let mut stream = http::connect(server.address()).expect("the client connects");
    let head = format!(
        "PUT /dav/home/late HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\nContent-Length: 8\r\n\
         Expect: 100-continue\r\n\r\n",
        server.address(),
        ann.authorization()
    );
    stream
        .get_mut()
        .write_all(head.as_bytes())
        .expect("the data is sent");
    // The server requests the body once it has authenticated the sender.
    let mut interim_response = String::new();
    while !interim_response.ends_with("\r\n\r\n") {
        assert_ne!(
            stream
                .read_line(&mut interim_response)
                .expect("the server responds"),
            0
        );
    }
    stream
        .get_mut()
        .write_all(b"half")
        .expect("the data is sent");
    env.run(&["user", "remove", "ann"], 60).ok();
    // The server rejects the rest, or has already closed the connection.
    let _ = stream.get_mut().write_all(b"rest");
    if let Ok(response) = http::read_response(&mut stream, false) {
        assert_eq!(response.status, 403);
    }
    assert_eq!(status(&server, "admin", PASSWORD, "GET"), 404);
    assert_eq!(
        server
            .client()
            .send("GET", "/dav/home/late", &[], b"")
            .expect("the server responds")
            .status,
        404
    );
    assert!(server.stop().success());
}

#[test]
fn pending_requests_of_a_removed_user_change_nothing() {
    let env = TestEnv::new();
    let server = env.start();
    let add = || {
        env.json(&["user", "add", "ann"], 60)["password"]
            .as_str()
            .expect("there is a password")
            .to_owned()
    };
    let ann = Client::new(server.address(), "ann", &add());
    let lock = "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
    let update =
        "<propertyupdate xmlns='DAV:'><set><prop><p xmlns='u'>x</p></prop></set></propertyupdate>";
    let requests = [
        ("LOCK /dav/home/", "application/xml", lock),
        ("PROPPATCH /dav/home/", "application/xml", update),
        ("MKCOL /dav/home/late", "application/xml", ""),
        (
            "POST /api/devices",
            "application/json",
            r#"{"name":"laptop"}"#,
        ),
    ];
    let started = requests.map(|(line, media_type, body)| {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {}\r\nContent-Type: {media_type}\r\n\
             Content-Length: {}\r\nExpect: 100-continue\r\n\r\n",
            ann.authorization(),
            body.len() + 1
        );
        stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
        // The server requests the body once it has authenticated the sender.
        let mut interim_response = String::new();
        while !interim_response.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut interim_response).expect("the server responds"), 0, "{line}");
        }
        (line, stream, body)
    });
    env.run(&["user", "remove", "ann"], 60).ok();
    // A new user with the same name does not inherit the old user's in-flight requests.
    add();
    for (line, mut stream, body) in started {
        // The server rejects the request, or has already closed the connection.
        let _ = stream.get_mut().write_all(format!("{body}\n").as_bytes());
        if let Ok(response) = http::read_response(&mut stream, false) {
            assert!(
                matches!(response.status, 400 | 403 | 415),
                "{line}: {}",
                response.status
            );
        }
    }
    server
        .client()
        .ok("PUT", "/dav/home/free", &[], b"no lock is in the way");
    assert_eq!(env.json(&["access", "list"], 60), serde_json::json!([]));
    let listed = server
        .client()
        .ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
        .text();
    assert!(
        !listed.contains("late") && !listed.contains("<p"),
        "{listed}"
    );
    assert!(server.stop().success());
}

#[test]
fn download_of_a_removed_device_is_aborted() {
    const BYTES: usize = 64 << 20;
    let env = TestEnv::new();
    let server = env.start();
    server
        .client()
        .ok("PUT", "/dav/home/long", &[], &vec![7; BYTES]);
    let added = env.json(&["user", "add", "ann"], 60);
    let device = device(
        &server,
        "ann",
        added["password"].as_str().expect("there is a password"),
    );
    let mut stream = http::connect(server.address()).expect("the client connects");
    let head = format!(
        "GET /dav/home/long HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\n\r\n",
        server.address(),
        device.authorization()
    );
    stream
        .get_mut()
        .write_all(head.as_bytes())
        .expect("the data is sent");
    let mut started = vec![0; 1 << 20];
    stream
        .read_exact(&mut started)
        .expect("the download started");
    env.run(&["user", "remove", "ann"], 60).ok();
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest);
    assert!(
        started.len() + rest.len() < BYTES,
        "the download was not aborted"
    );
    assert!(server.stop().success());
}

#[test]
fn share_list_covers_all_projects_that_the_user_can_edit() {
    let env = TestEnv::new();
    let server = env.start();
    // The admin sees Ann's private project, but may not list its links.
    env.run(&["user", "add", "ann"], 60).ok();
    env.run(&["project", "add", "trip"], 60).ok();
    for project in ["home", "trip"] {
        let unconfirmed = env.run(&["share", "add", &format!("{project}/")], 60);
        assert!(
            unconfirmed.code() != 0 && unconfirmed.stderr.contains("whole project"),
            "{unconfirmed}"
        );
        env.run(&["share", "add", project, "--yes"], 60).ok();
    }
    let listed = env.run(&["share", "list"], 60).ok();
    assert!(
        listed.stdout.contains(" home ") && listed.stdout.contains(" trip "),
        "{listed}"
    );
    server.stop();
    env.assert_no_panic();
}

#[test]
fn the_first_user_chooses_a_login_name_and_stays_the_owner() {
    let env = TestEnv::new().with_args(&["--admin-name", "zoe"]);
    let server = env.start();
    let mut zoe = Client::new(server.address(), "zoe", PASSWORD);
    zoe.ok("PUT", "/dav/private/diary", &[], b"mine");

    // Commands still act as the first user, although another admin sorts before her.
    env.run(&["user", "add", "admin", "--admin"], 60).ok();
    let found = env.run(&["search", "diary"], 60).ok();
    assert!(found.stdout.contains("private/diary"), "{found}");
    server.stop();
}

#[test]
fn a_first_start_on_a_terminal_asks_for_the_login_name() {
    let env = TestEnv::new();
    let start = |answers: &str| {
        let mut up = env.command(&["up", "--no-mount", "--listen", "127.0.0.1:0", "--daemon"]);
        up.env_remove("LARDER_ADMIN_PASSWORD");
        let output = process::start(&mut on_terminal(&up))
            .feed(answers.as_bytes())
            .finish(60);
        env.run(&["stop"], 60).ok();
        output.ok().stdout
    };

    let first = start("Zoe Smith\nzoe\n");
    assert!(first.contains("invalid user name"), "{first}");
    assert!(first.contains("User     zoe, password"), "{first}");
    assert!(!start("").contains("login name"));
}

#[test]
fn lists_of_readers_say_whose_account_is_disabled() {
    let env = TestEnv::new();
    let _server = env.start();
    env.run(&["user", "add", "ben", "--role", "editor"], 60)
        .ok();

    for (disabled, role) in [("true", "editor, disabled"), ("false", "editor")] {
        env.run(&["user", "change", "ben", "--disabled", disabled], 60)
            .ok();
        let readers = env.run(&["share", "readers", "home"], 60).ok().stdout;
        assert!(readers.contains(&format!("ben ({role})")), "{readers}");
    }
}

#[test]
fn the_servers_mount_never_becomes_that_of_another_admin() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let env = TestEnv::new()
        .with_args(&["--admin-name", "zoe"])
        .with_mount(120);
    let server = env.start();
    let top = env.mount_point();
    fs::write(top.join("private/diary"), "zoe").expect("the file is written");
    let added = env.json(&["user", "add", "admin", "--admin"], 60);
    let password = added["password"].as_str().expect("there is a password");
    Client::new(server.address(), "admin", password).ok("PUT", "/dav/private/diary", &[], b"other");

    for change in [["--admin", "false"], ["--disabled", "true"]] {
        env.run(&[&["user", "change", "zoe"][..], &change].concat(), 60)
            .ok();
        env.wait_until_idle();
        let diary = fs::read_to_string(top.join("private/diary"));
        assert_eq!(diary.expect("the file is still there"), "zoe");
    }

    env.run(&["user", "remove", "zoe", "--to", "admin"], 60)
        .ok();
    assert!(eventually(|| !top.join("private").exists()));
    assert!(
        !env.run(&["search", "diary"], 60)
            .ok()
            .stdout
            .contains("diary")
    );
    fs::write(top.join("home/note"), "x").expect("home is still writable");
    assert!(
        env.run(&["deleted", &top.join("home").to_string_lossy()], 60)
            .ok()
            .stdout
            .contains("No deleted")
    );
    server.stop();
}
