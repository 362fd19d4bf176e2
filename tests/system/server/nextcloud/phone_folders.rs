//! Tests that the folders to which phones upload by default are private, whatever the user's
//! projects are called.

use super::{TIMEOUT_SECS, app_password, sync_command, with_debian_13_client};
use crate::support::http::{Client, JSON};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{missing_requirement, process, skip};
use serde_json::json;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::MetadataExt;

const FILES: &str = "/remote.php/dav/files/admin";
const SHARES: &str = "/ocs/v2.php/apps/files_sharing/api/v1/shares";
const IOS: (&str, &str) = ("User-Agent", "Mozilla/5.0 (iOS) Nextcloud-iOS/35.0.0");
const MAKE_FOLDERS: (&str, &str) = ("X-NC-WebDAV-Auto-Mkcol", "1");
const OCS: (&str, &str) = ("OCS-APIRequest", "true");
const FORM: (&str, &str) = ("Content-Type", "application/x-www-form-urlencoded");

/// Starts a server on which the admin shares the project `name` with Ben.
fn start_with_shared(env: &TestEnv, name: &str) -> Server {
    let server = env.start();
    env.json(&["user", "add", "ben"], TIMEOUT_SECS);
    let project = json!({ "name": name }).to_string();
    server
        .client()
        .ok("POST", "/api/projects", &[JSON], project.as_bytes());
    add_ben(&server, name);
    server
}

fn add_ben(server: &Server, project: &str) {
    let members = format!("/api/projects/{project}/members");
    server.client().ok(
        "POST",
        &members,
        &[JSON],
        br#"{"user":"ben","role":"editor"}"#,
    );
}

fn status(client: &mut Client, method: &str, path: &str) -> u16 {
    let response = client.send(method, path, &[("Depth", "0")], b"");
    response.expect("the server responds").status
}

#[test]
fn every_request_of_a_phone_finds_its_default_folder_in_the_private_project() {
    let env = TestEnv::new();
    let server = start_with_shared(&env, "Photos");
    let mut admin = server.client();
    admin.ok("PUT", "/dav/Photos/b.jpg", &[], b"family");
    let mut phone = Client::new(server.address(), "admin", &app_password(&mut admin));
    let [a, b, c] = ["a", "b", "c"].map(|name| format!("{FILES}/Photos/{name}.jpg"));

    phone.ok("PUT", &a, &[IOS, MAKE_FOLDERS], b"selfie");
    phone.ok("COPY", &a, &[IOS, ("Destination", &b)], b"");
    phone.ok("MOVE", &a, &[IOS, ("Destination", &c)], b"");
    phone.ok("DELETE", &b, &[IOS], b"");
    assert_eq!(phone.ok("GET", &c, &[IOS], b"").text(), "selfie");
    for (project, expected) in [
        ("private/Photos", [404, 404, 200]),
        ("Photos", [404, 200, 404]),
    ] {
        let statuses = ["a", "b", "c"]
            .map(|name| status(&mut admin, "GET", &format!("/dav/{project}/{name}.jpg")));
        assert_eq!(statuses, expected, "{project}");
    }

    // The app shares the photo by the path to which it was uploaded.
    let url = format!("{SHARES}?format=json");
    let created = phone.ok(
        "POST",
        &url,
        &[IOS, OCS, FORM],
        b"path=/Photos/c.jpg&shareType=3",
    );
    let created = &created.json()["ocs"]["data"];
    for query in ["path=/Photos/c.jpg", "path=/Photos&subfiles=true"] {
        let listed = phone
            .ok("GET", &format!("{url}&{query}"), &[IOS, OCS], b"")
            .json();
        let link = &listed["ocs"]["data"][0];
        assert_eq!(
            [&link["id"], &link["path"]],
            [&created["id"], &json!("/Photos/c.jpg")]
        );
    }
    let shares = admin
        .ok("GET", "/api/projects/private/shares", &[], b"")
        .text();
    assert!(shares.contains("Photos/c.jpg"), "{shares}");
}

#[test]
fn a_project_named_like_a_phone_folder_has_another_name_in_every_request() {
    let env = TestEnv::new();
    let server = start_with_shared(&env, "Photos");
    let mut admin = server.client();
    let renamed = format!("{FILES}/Photos%20%28project%29");

    let destination = format!("{renamed}/beach.jpg");
    for (method, part, body) in [
        ("MKCOL", "", ""),
        ("PUT", "/1", "sand"),
        ("MOVE", "/.file", ""),
    ] {
        let url = format!("/remote.php/dav/uploads/admin/7{part}");
        admin.ok(
            method,
            &url,
            &[IOS, ("Destination", &destination)],
            body.as_bytes(),
        );
    }
    assert_eq!(
        admin.ok("GET", "/dav/Photos/beach.jpg", &[], b"").text(),
        "sand"
    );
    assert_eq!(
        status(&mut admin, "PROPFIND", &format!("{FILES}/Photos")),
        404
    );

    let tus = [
        ("Tus-Resumable", "1.0.0"),
        ("Upload-Length", "1"),
        ("Upload-Metadata", "filename YQ=="),
    ];
    for (folder, expected) in [(renamed.clone(), 201), (format!("{FILES}/Photos"), 404)] {
        let response = admin
            .send("POST", &folder, &tus, b"")
            .expect("the server responds");
        assert_eq!(response.status, expected, "{folder}");
    }

    let search = "/ocs/v2.php/search/providers/files/search?format=json&term=beach";
    let found = admin.ok("GET", search, &[OCS], b"").json();
    let found = &found["ocs"]["data"]["entries"][0];
    assert_eq!(found["attributes"]["path"], "/Photos (project)/beach.jpg");
    let page = found["resourceUrl"].as_str().expect("there is a URL");
    assert!(page.ends_with("/p/Photos?open=beach.jpg"), "{page}");

    let url = format!("{SHARES}?format=json");
    admin.ok(
        "POST",
        &url,
        &[OCS, FORM],
        b"path=/Photos%20(project)/beach.jpg&shareType=3",
    );
    let listed = admin.ok("GET", &url, &[OCS], b"").json();
    assert_eq!(
        listed["ocs"]["data"][0]["path"],
        "/Photos (project)/beach.jpg"
    );
}

#[test]
fn uploads_continue_in_a_new_private_project_once_the_old_one_is_shared() {
    let env = TestEnv::new();
    let server = start_with_shared(&env, "family");
    let mut admin = server.client();
    let mut phone = Client::new(server.address(), "admin", &app_password(&mut admin));
    let mut upload = |name: &str| {
        phone.ok(
            "PUT",
            &format!("{FILES}/Photos/{name}"),
            &[IOS, MAKE_FOLDERS],
            b"selfie",
        );
    };

    upload("before");
    add_ben(&server, "private");
    upload("after");
    upload("later");

    for (project, expected) in [
        ("private", [200, 404, 404]),
        ("private%202", [404, 200, 200]),
    ] {
        let statuses = ["before", "after", "later"]
            .map(|name| status(&mut admin, "GET", &format!("/dav/{project}/Photos/{name}")));
        assert_eq!(statuses, expected, "{project}");
    }
    let created = admin
        .ok("GET", "/api/projects/private%202", &[], b"")
        .json();
    assert_eq!(created["private"], true);
}

/// Starts a proxy that shows the server's project `Family` as `Photos`, which is what clients saw
/// in earlier releases. The two names have the same length.
fn start_old_server(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it has an address");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // An error only means that the client has closed the connection.
            std::thread::spawn(move || relay_as_photos(&stream, server));
        }
    });
    address
}

/// Forwards one request, all of whose content is text.
fn relay_as_photos(mut stream: &TcpStream, server: SocketAddr) -> std::io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    let mut body_bytes = 0;
    for line in reader.by_ref().lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        let lowercase = line.to_lowercase();
        if let Some(length) = lowercase.strip_prefix("content-length: ") {
            body_bytes = length.parse().expect("the length is a number");
        }
        if !lowercase.starts_with("accept-encoding:") && !lowercase.starts_with("connection:") {
            request += &format!("{line}\r\n");
        }
    }
    if request.is_empty() {
        return Ok(());
    }
    request += "Connection: close\r\n\r\n";
    reader.take(body_bytes).read_to_string(&mut request)?;

    let mut upstream = TcpStream::connect(server)?;
    upstream.write_all(request.replace("Photos", "Family").as_bytes())?;
    let mut response = String::new();
    upstream.read_to_string(&mut response)?;
    stream.write_all(response.replace("Family", "Photos").as_bytes())
}

/// Syncs the shared project as `Photos`, and then as `Photos (project)`. A second client syncs only
/// that project.
fn check_client_sees_a_rename(program: &str) {
    if let Some(reason) = missing_requirement(false, &[program]) {
        return skip(&reason);
    }
    let [env, single] = [TestEnv::new(), TestEnv::new()];
    let server = start_with_shared(&env, "Family");
    let mut admin = server.client();
    admin.ok("MKCOL", "/dav/Family/trip", &[], b"");
    for name in ["kept", "edited"] {
        admin.ok("PUT", &format!("/dav/Family/trip/{name}"), &[], b"stored");
    }

    let proxy = Proxy::start(start_old_server(server.address()));
    let sync = |env: &TestEnv, remote: &str| {
        fs::create_dir_all(env.path("synced")).expect("the folder is created");
        let plain = sync_command(program, env, proxy.address(), ["admin", PASSWORD]);
        let mut command = std::process::Command::new(program);
        command.args(["--path", remote]).args(plain.get_args());
        command.envs(
            plain
                .get_envs()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        process::run(&mut command, TIMEOUT_SECS)
    };
    sync(&env, "/").ok();
    sync(&single, "/Photos").ok();
    let [old, new] =
        ["Photos", "Photos (project)"].map(|name| env.path("synced").join(name).join("trip"));
    let inode = fs::metadata(old.join("kept")).expect("it was synced").ino();
    fs::write(old.join("edited"), "unsent edit").expect("the file is written");
    fs::write(old.join("added"), "unsent file").expect("the file is written");

    admin.ok(
        "PATCH",
        "/api/projects/Family",
        &[JSON],
        br#"{"name":"Photos"}"#,
    );
    admin.ok(
        "PUT",
        &format!("{FILES}/Photos/selfie"),
        &[IOS, MAKE_FOLDERS],
        b"private",
    );
    proxy.redirect(Some(server.address()));
    for _ in 0..2 {
        sync(&env, "/").ok();
    }

    assert!(!env.path("synced/Photos").exists());
    let kept = fs::metadata(new.join("kept")).expect("it was renamed");
    assert_eq!(kept.ino(), inode, "the file was downloaded again");
    for (name, content) in [
        ("kept", "stored"),
        ("edited", "unsent edit"),
        ("added", "unsent file"),
    ] {
        assert_eq!(fs::read_to_string(new.join(name)).expect(name), content);
        let stored = admin.ok("GET", &format!("/dav/Photos/trip/{name}"), &[], b"");
        assert_eq!(stored.text(), content);
    }

    // The other client must not take the phone's folder for the project.
    assert_ne!(sync(&single, "/Photos").code(), 0);
    assert!(single.path("synced/trip/kept").exists() && !single.path("synced/selfie").exists());
    assert_eq!(env.json(&["deleted"], TIMEOUT_SECS)["deleted"], json!([]));
}

#[test]
fn nextcloudcmd_sees_a_rename_and_deletes_nothing() {
    check_client_sees_a_rename("nextcloudcmd");
}

#[test]
fn nextcloudcmd_of_debian_13_sees_a_rename_and_deletes_nothing() {
    with_debian_13_client(check_client_sees_a_rename);
}
