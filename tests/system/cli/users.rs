//! Tests `user`.

use crate::support::http::{self, Client, JSON};
use crate::support::process;
use crate::support::server::{PASSWORD, Place, Server};
use std::io::{BufRead, Read, Write};

fn status(server: &Server, user: &str, password: &str, method: &str) -> u16 {
    let mut client = Client::new(server.address(), user, password);
    client.send(method, "/dav/home/x", &[], b"x").expect("the server answers").status
}

#[test]
fn users_can_be_managed_while_the_server_runs() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann"], 60);
    let password = added["password"].as_str().expect("there is a password").to_string();
    assert_eq!(status(&server, "ann", &password, "PUT"), 201);

    let viewer =
        process::start(&mut place.command(&["user", "add", "vic", "--role", "viewer", "--password-stdin"]));
    viewer.feed(b"only looking\n").finish(60).ok();
    assert_eq!(status(&server, "vic", "only looking", "GET"), 200);
    assert_eq!(status(&server, "vic", "only looking", "PUT"), 403);
    assert_eq!(status(&server, "vic", "only looking", "DELETE"), 403);

    let list = place.json(&["user", "list"], 60);
    let names: Vec<&str> =
        list.as_array().expect("there is a list").iter().filter_map(|u| u["name"].as_str()).collect();
    assert_eq!(names, ["admin", "ann", "vic"]);

    let changed = place.json(&["user", "password", "ann"], 60);
    assert_eq!(status(&server, "ann", &password, "GET"), 401, "the old password still works");
    assert_eq!(
        status(&server, "ann", changed["password"].as_str().expect("there is a password"), "GET"),
        200
    );

    place.run(&["user", "remove", "ann"], 60).ok();
    assert_eq!(
        status(&server, "ann", changed["password"].as_str().expect("there is a password"), "GET"),
        401
    );
    assert_eq!(place.run(&["user", "remove", "ann"], 60).code(), 1);
    assert_eq!(place.run(&["user", "remove", "admin"], 60).code(), 1, "the last owner was removed");
    assert_eq!(place.run(&["user", "add", "a/b"], 60).code(), 2);
    assert_eq!(place.run(&["user", "add", "vic"], 60).code(), 1);
    assert!(server.stop().success());

    // Passwords are stored only as argon2 hashes.
    let mut stored = Vec::new();
    for entry in std::fs::read_dir(place.path("data/segments")).expect("the folder is listed") {
        stored.extend(std::fs::read(entry.expect("the entry is read").path()).expect("the segment is read"));
    }
    let has = |text: &[u8]| stored.windows(text.len()).any(|window| window == text);
    assert!(!has(b"only looking") && !has(password.as_bytes()));
}

/// Registers a device of `user`, and returns a client with its token.
fn device(server: &Server, user: &str, password: &str) -> Client {
    let mut client = Client::new(server.address(), user, password);
    let made = client.ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#).json();
    Client::bearer(server.address(), made["token"].as_str().expect("there is a token"))
}

#[test]
fn a_password_change_reports_devices_and_can_remove_them() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann"], 60);
    let mut device = device(&server, "ann", added["password"].as_str().expect("there is a password"));
    let mut seen =
        || device.send("GET", "/api/v1/projects/home", &[], b"").expect("the server answers").status;
    let changed = place.run(&["user", "password", "ann"], 60).ok();
    assert!(changed.stdout.contains("1 device or app password of ann can still log in"), "{changed}");
    assert!(changed.stdout.contains("--end-devices"), "{changed}");
    assert_eq!(seen(), 200);
    let changed = place.json(&["user", "password", "ann", "--end-devices"], 60);
    assert_eq!((&changed["devices"], seen()), (&0.into(), 401));
    assert!(server.stop().success());
}

#[test]
fn users_can_change_their_own_passwords() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "vic", "--role", "viewer"], 60);
    let first = added["password"].as_str().expect("there is a password");
    let mut device = device(&server, "vic", first);
    let mut seen =
        || device.send("GET", "/api/v1/projects/home", &[], b"").expect("the server answers").status;
    let set = |password: &str, body: &str| {
        let mut client = Client::new(server.address(), "vic", password);
        client.send("PUT", "/api/me/password", &[JSON], body.as_bytes()).expect("the server answers")
    };
    assert_eq!(set(first, r#"{"password":"short"}"#).status, 400);
    let changed = set(first, r#"{"password":"my own password"}"#);
    assert_eq!((changed.status, &changed.text()[..]), (200, r#"{"devices":1}"#));
    assert_eq!(set(first, r#"{"password":"another password"}"#).status, 401, "the old password still works");
    assert_eq!(status(&server, "vic", "my own password", "PUT"), 403, "a viewer can write");
    assert_eq!(seen(), 200);
    assert_eq!(set("my own password", r#"{"password":"the last one","end_devices":true}"#).status, 200);
    assert_eq!(seen(), 401);
    let is_limited = |n: u32| set(&format!("guess {n}"), r#"{"password":"a thief's choice"}"#).status == 429;
    assert!((0..20).any(is_limited), "passwords can be guessed");
    assert!(server.stop().success());
}

#[test]
fn a_device_can_change_the_password_of_its_user() {
    let place = Place::new();
    let server = place.start();
    place.log_in(server.address());
    let url = format!("http://{}", server.address());
    let change = |passwords: &str| {
        let asked = process::start(&mut place.command(&["admin", "password", &url]));
        asked.feed(passwords.as_bytes()).finish(60)
    };
    let refused = change("wrong\nmy own password\n");
    assert!(refused.code() == 1 && refused.stderr.contains("rejected user admin"), "{refused}");
    assert_eq!(change("one line\n").code(), 2);
    let changed = change(&format!("{PASSWORD}\nmy own password\n")).ok();
    assert!(changed.stdout.contains("1 device or app password can still log in"), "{changed}");
    assert_eq!(status(&server, "admin", "my own password", "PUT"), 201);
    assert_eq!(status(&server, "admin", PASSWORD, "GET"), 401);
    assert!(server.stop().success());
}

#[test]
fn an_upload_of_a_removed_user_is_not_published() {
    let place = Place::new();
    let server = place.start();
    let added = place.json(&["user", "add", "ann"], 60);
    let ann = Client::new(server.address(), "ann", added["password"].as_str().expect("there is a password"));
    let mut stream = http::connect(server.address()).expect("the client connects");
    let head = format!(
        "PUT /dav/home/late HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\nContent-Length: 8\r\n\
         Expect: 100-continue\r\n\r\n",
        server.address(),
        ann.authorization()
    );
    stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
    // The server requests the body once it has authenticated the sender.
    let mut asked = String::new();
    while !asked.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut asked).expect("the server answers"), 0);
    }
    stream.get_mut().write_all(b"half").expect("the data is sent");
    place.run(&["user", "remove", "ann"], 60).ok();
    // The server refuses the rest, or has closed the connection.
    let _ = stream.get_mut().write_all(b"rest");
    if let Ok(answer) = http::read_answer(&mut stream, false) {
        assert_eq!(answer.status, 403);
    }
    assert_eq!(status(&server, "admin", PASSWORD, "GET"), 404);
    assert_eq!(server.client().send("GET", "/dav/home/late", &[], b"").expect("it answers").status, 404);
    assert!(server.stop().success());
}

#[test]
fn a_request_of_a_removed_user_changes_nothing() {
    let place = Place::new();
    let server = place.start();
    let add = || {
        place.json(&["user", "add", "ann"], 60)["password"].as_str().expect("there is a password").to_owned()
    };
    let ann = Client::new(server.address(), "ann", &add());
    let lock =
        "<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>";
    let update = "<propertyupdate xmlns='DAV:'><set><prop><p xmlns='u'>x</p></prop></set></propertyupdate>";
    let requests = [
        ("LOCK /dav/home/", "application/xml", lock),
        ("PROPPATCH /dav/home/", "application/xml", update),
        ("MKCOL /dav/home/late", "application/xml", ""),
        ("POST /api/devices", "application/json", r#"{"name":"laptop"}"#),
    ];
    let begun = requests.map(|(line, media, body)| {
        let mut stream = http::connect(server.address()).expect("the client connects");
        let head = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {}\r\nContent-Type: {media}\r\n\
             Content-Length: {}\r\nExpect: 100-continue\r\n\r\n",
            ann.authorization(),
            body.len() + 1
        );
        stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
        // The server requests the body once it has authenticated the sender.
        let mut asked = String::new();
        while !asked.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut asked).expect("the server answers"), 0, "{line}");
        }
        (line, stream, body)
    });
    place.run(&["user", "remove", "ann"], 60).ok();
    // A later user with the same name does not get what the first one began.
    add();
    for (line, mut stream, body) in begun {
        // The server refuses it, or has closed the connection.
        let _ = stream.get_mut().write_all(format!("{body}\n").as_bytes());
        if let Ok(answer) = http::read_answer(&mut stream, false) {
            assert!(matches!(answer.status, 400 | 403 | 415), "{line}: {}", answer.status);
        }
    }
    server.client().ok("PUT", "/dav/home/free", &[], b"no lock is in the way");
    assert_eq!(place.json(&["access", "list"], 60), serde_json::json!([]));
    let listed = server.client().ok("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").text();
    assert!(!listed.contains("late") && !listed.contains("<p"), "{listed}");
    assert!(server.stop().success());
}

#[test]
fn a_download_of_a_removed_device_is_aborted() {
    const BYTES: usize = 64 << 20;
    let place = Place::new();
    let server = place.start();
    server.client().ok("PUT", "/dav/home/long", &[], &vec![7; BYTES]);
    let added = place.json(&["user", "add", "ann"], 60);
    let device = device(&server, "ann", added["password"].as_str().expect("there is a password"));
    let mut stream = http::connect(server.address()).expect("the client connects");
    let head = format!(
        "GET /dav/home/long HTTP/1.1\r\nHost: {}\r\nAuthorization: {}\r\n\r\n",
        server.address(),
        device.authorization()
    );
    stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
    let mut begun = vec![0; 1 << 20];
    stream.read_exact(&mut begun).expect("the download started");
    place.run(&["user", "remove", "ann"], 60).ok();
    let mut rest = Vec::new();
    let _ = stream.read_to_end(&mut rest);
    assert!(begun.len() + rest.len() < BYTES, "the download was not aborted");
    assert!(server.stop().success());
}
