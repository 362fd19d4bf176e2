//! Tests Nextcloud and ownCloud clients against a running server. Clients that are installed run
//! for real, and others are covered by replaying their requests.

mod desktop_app;
mod history;
mod misplaced;
mod phone_folders;
mod phones;
mod push;
mod restored;

use crate::support::http::{Client, JSON, TestResponse};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Server, TestEnv};
use crate::support::{eventually, missing_requirement, process, scaled, setting, skip};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Recorded client requests, described in `traces/README.md`.
const TRACES: [(&str, &str); 7] = [
    ("first sync", include_str!("traces/first-sync.jsonl")),
    ("a large file", include_str!("traces/chunk.jsonl")),
    (
        "a large file is replaced",
        include_str!("traces/chunkow.jsonl"),
    ),
    (
        "a large file after a kill",
        include_str!("traces/chunkres.jsonl"),
    ),
    ("a newer desktop", include_str!("traces/desktop-v2.jsonl")),
    ("Android", include_str!("traces/android.jsonl")),
    ("iOS", include_str!("traces/ios.jsonl")),
];
/// The URL path of the project `home` for Nextcloud clients.
const HOME: &str = "/remote.php/dav/files/admin/home";
/// Placeholder for the large file's ETag in recorded `If-Match` headers.
const ETAG_PLACEHOLDER: &str = "\"1\"";
/// Timeout for a client in seconds, generous enough for all of them.
const TIMEOUT_SECS: u64 = 600;
/// Number of files that a client uploads in one run and downloads in the next.
const FILES: u64 = 200;
/// Part size for large uploads. Without a limit, clients keep increasing the size.
const PART_BYTES: u64 = 1_000_000;
/// Environment variables that set the part size.
const PART_SIZE_VARIABLES: [&str; 3] = [
    "OWNCLOUD_CHUNK_SIZE",
    "OWNCLOUD_MIN_CHUNK_SIZE",
    "OWNCLOUD_MAX_CHUNK_SIZE",
];
/// Number of times that a client is killed during a large upload.
const KILLS: u64 = 3;

/// Creates an app password like the one that an app gets when it logs in.
fn app_password(client: &mut Client) -> String {
    let path = "/ocs/v2.php/core/getapppassword?format=json";
    let response = client
        .ok("GET", path, &[("OCS-APIRequest", "true")], b"")
        .json();
    response["ocs"]["data"]["apppassword"]
        .as_str()
        .expect("there is a password")
        .to_owned()
}

/// Rewrites the paths in recorded text for this server.
fn rewrite_paths(text: &str) -> String {
    text.replace("/files/anna", "/files/admin/home")
        .replace("/uploads/anna", "/uploads/admin")
}

/// Returns the recorded body, or filler bytes if only its length was recorded.
fn recorded_body(recorded: &str) -> Vec<u8> {
    let length = recorded
        .strip_prefix('<')
        .and_then(|rest| rest.strip_suffix(" bytes>"));
    match length.and_then(|length| length.parse().ok()) {
        Some(length) => vec![b'x'; length],
        None => recorded.as_bytes().to_vec(),
    }
}

/// Sends a recorded request. `etag` is the entity tag of the large file.
fn replay(client: &mut Client, request: &Value, etag: &str) -> TestResponse {
    let text = |field: &str| {
        request[field]
            .as_str()
            .expect("the value is a string")
            .to_owned()
    };
    let headers = request["h"].as_object().expect("there is an object").iter();
    let headers: Vec<(&str, String)> = headers
        // The replayed content differs, so the recorded checksum would not match.
        .filter(|(name, _)| *name != "OC-Checksum")
        .map(|(name, value)| {
            let value = rewrite_paths(value.as_str().expect("the value is a string"));
            let value = match name.as_str() {
                "If" => format!("<{HOME}/big.bin> ([{etag}])"),
                "If-Match" => value.replace(ETAG_PLACEHOLDER, etag),
                _ => value,
            };
            (name.as_str(), value)
        })
        .collect();
    let headers: Vec<(&str, &str)> = headers
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect();
    let response = client.send(
        &text("m"),
        &rewrite_paths(&text("p")),
        &headers,
        &recorded_body(&text("b")),
    );
    response.expect("the server responds")
}

#[test]
fn recorded_client_requests_get_the_expected_responses() {
    for (name, trace) in TRACES {
        let env = TestEnv::new();
        let server = env.start();
        let mut client = server.client();
        client.ok("MKCOL", "/dav/home/rdir", &[], b"");
        for file in ["r.txt", "rdir/s.txt"] {
            client.ok("PUT", &format!("/dav/home/{file}"), &[], b"remote");
        }
        let mut etag = String::new();
        for line in trace.lines() {
            let request: Value = serde_json::from_str(line).expect("the text is valid JSON");
            let response = replay(&mut client, &request, &etag);
            let context = format!(
                "{name}: {} {}: {}",
                request["m"],
                request["p"],
                response.text()
            );
            assert_eq!(request["st"], response.status, "{context}");
            for expected in request["rh"].as_array().expect("there is a list") {
                let expected = expected
                    .as_str()
                    .and_then(|header| header.split(':').next());
                let expected = expected
                    .expect("the recorded header has a name")
                    .to_lowercase();
                // Clients need neither the ETag of a new folder nor the WebDAV compliance classes.
                let is_needed = request["m"] != "MKCOL" && expected != "dav";
                assert!(
                    !is_needed || response.header(&expected).is_some(),
                    "no {expected}: {context}"
                );
            }
            if request["m"] == "MOVE" && response.is_success() {
                etag = response
                    .header("etag")
                    .expect("there is an ETag")
                    .to_owned();
            }
        }
    }
}

#[test]
fn chunked_upload_emits_an_upload_event() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    let events = "/api/projects/photos/events";
    let start = client.ok("GET", events, &[], b"").json();
    // The requests that upload the parts do not name a project. Only the final MOVE does.
    let upload = "/remote.php/dav/uploads/admin/17";
    client.ok("MKCOL", upload, &[], b"");
    client.ok("PUT", &format!("{upload}/1"), &[], b"picture");
    let to = [(
        "Destination",
        "/remote.php/dav/files/admin/photos/%C3%A4.jpg",
    )];
    client.ok("MOVE", &format!("{upload}/.file"), &to, b"");
    let since = start["cursor"].as_str().expect("there is a cursor");
    let response = client
        .ok("GET", &format!("{events}?since={since}"), &[], b"")
        .json();
    let events = response["events"]
        .as_array()
        .expect("there is a list")
        .iter();
    let completed: Vec<_> = events
        .filter(|event| event["type"] == "upload_completed")
        .collect();
    assert_eq!(completed.len(), 1, "{response}");
    assert_eq!(completed[0]["path"], "\u{e4}.jpg");
}

#[test]
fn login_flow_grants_an_app_password() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = Client::anonymous(server.address());
    let flow = client
        .ok(
            "POST",
            "/index.php/login/v2",
            &[("User-Agent", "<test>")],
            b"",
        )
        .json();
    let path = |url: &Value| {
        let url = url.as_str().expect("there is a URL").to_owned();
        url.strip_prefix(&format!("http://{}", server.address()))
            .expect("the URL points to this server")
            .to_owned()
    };
    let page = path(&flow["login"]);
    let endpoint = path(&flow["poll"]["endpoint"]);
    let token = format!(
        "token={}",
        flow["poll"]["token"].as_str().expect("there is a token")
    );
    let poll = |client: &mut Client| {
        client
            .send("POST", &endpoint, &[], token.as_bytes())
            .expect("the server responds")
    };
    assert_eq!(poll(&mut client).status, 404);
    assert!(
        client
            .ok("GET", &page, &[], b"")
            .text()
            .contains("<code>&lt;test&gt;</code>")
    );
    let form = |password: &str| format!("user=admin&password={}&code=", password.replace(' ', "+"));
    let wrong = client
        .send("POST", &page, &[], form("wrong password").as_bytes())
        .expect("the server responds");
    assert_eq!((wrong.status, poll(&mut client).status), (403, 404));
    client.ok("POST", &page, &[], form(PASSWORD).as_bytes());
    let granted = poll(&mut client).json();
    assert_eq!(granted["loginName"], "admin");
    assert_eq!(
        poll(&mut client).status,
        404,
        "the password is returned only once"
    );
    let password = granted["appPassword"]
        .as_str()
        .expect("there is a password");
    let mut app = Client::new(server.address(), "admin", password);
    app.ok("PROPFIND", HOME, &[("Depth", "0")], b"");
    // Use a separate connection, because revoking the password closes the other connections that
    // use it.
    let mut logout_client = Client::new(server.address(), "admin", password);
    logout_client.ok("DELETE", "/ocs/v2.php/core/apppassword", &[], b"");
    assert_eq!(
        app.send("GET", HOME, &[], b"")
            .expect("the server responds")
            .status,
        401
    );
}

#[test]
fn user_info_includes_quota_and_email() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let mut user = || {
        let user = client
            .ok("GET", "/ocs/v2.php/cloud/user?format=json", &[], b"")
            .json();
        ["quota", "email"].map(|field| user["ocs"]["data"][field].clone())
    };
    assert_eq!(
        user(),
        [json!({ "quota": -3, "used": 0 }), Value::Null],
        "there is no quota or email address yet"
    );
    let change = [
        "user",
        "change",
        "admin",
        "--quota",
        "8KiB",
        "--email",
        "ann@example.com",
    ];
    env.json(&change, TIMEOUT_SECS);
    let mut owner = server.client();
    owner.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    owner.ok("PUT", "/dav/photos/a", &[], &[1; 1024]);
    let expected =
        json!({ "quota": 8192, "total": 8192, "used": 1024, "free": 7168, "relative": 12.5 });
    assert_eq!(user(), [expected, json!("ann@example.com")]);
    let own = client
        .ok("GET", "/ocs/v1.php/cloud/users/admin?format=json", &[], b"")
        .json();
    // Python clients fail without these fields.
    assert!(
        own["ocs"]["data"]["backend"].is_string() && own["ocs"]["data"]["lastLogin"].is_number(),
        "{own}"
    );
    let other = client
        .send("GET", "/ocs/v2.php/cloud/users/another", &[], b"")
        .expect("the server responds");
    assert_eq!(other.status, 404);
}

#[test]
fn favorites_from_all_projects_are_listed_together() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    let files = "/remote.php/dav/files/admin";
    let marked = ["home/f", "photos/g"].map(|path| format!("{files}/{path}"));
    let favorite = "<favorite xmlns='http://owncloud.org/ns'>1</favorite>";
    let mark =
        format!("<propertyupdate xmlns='DAV:'><set><prop>{favorite}</prop></set></propertyupdate>");
    for file in &marked {
        client.ok("PUT", file, &[], b"text");
        client.ok("PROPPATCH", file, &[], mark.as_bytes());
    }
    let query = format!(
        "<filter-files xmlns='http://owncloud.org/ns'><filter-rules>{favorite}</filter-rules></filter-files>"
    );
    let listed = client.ok("REPORT", files, &[], query.as_bytes()).text();
    for file in marked {
        assert!(
            listed.contains(&format!("<d:href>{file}</d:href>")),
            "{file}: {listed}"
        );
    }
}

/// Builds the command that syncs the `synced` folder of the given test environment with all of a
/// user's projects on the server at `address`. `login` is the user name and password.
pub fn sync_command(
    program: &str,
    env: &TestEnv,
    address: SocketAddr,
    login: [&str; 2],
) -> Command {
    let excluded = env.path("excluded");
    fs::write(&excluded, "").expect("the file is written");
    let mut command = Command::new(program);
    command
        .env("QT_QPA_PLATFORM", "offscreen")
        .env("HOME", env.path("home"));
    // Without `-h`, hidden files are skipped.
    command.args([
        "--silent",
        "--non-interactive",
        "-h",
        "-u",
        login[0],
        "-p",
        login[1],
        "--exclude",
    ]);
    command
        .arg(excluded)
        .arg(env.path("synced"))
        .arg(format!("http://{address}"));
    command
}

/// Calls `check` with the path of Debian 13's `nextcloudcmd`, which `tests/setup` unpacks.
fn with_debian_13_client(check: fn(&str)) {
    match setting("LARDER_TEST_NEXTCLOUDCMD") {
        Some(program) => check(&program),
        None => skip("LARDER_TEST_NEXTCLOUDCMD names no program: run tests/run"),
    }
}

/// A client that syncs a folder with all projects.
struct SyncClient<'a> {
    program: &'a str,
    env: &'a TestEnv,
    server: &'a Server,
    /// The proxy between the client and the server.
    proxy: &'a Proxy,
}

impl SyncClient<'_> {
    /// Returns the folder of the project `home`.
    fn home(&self) -> PathBuf {
        self.env.path("synced").join("home")
    }

    fn command(&self) -> Command {
        let login = ["admin", PASSWORD];
        let mut command = sync_command(self.program, self.env, self.proxy.address(), login);
        command.envs(PART_SIZE_VARIABLES.map(|name| (name, PART_BYTES.to_string())));
        command
    }

    fn run(&self) {
        process::run(&mut self.command(), TIMEOUT_SECS).ok();
    }

    /// Returns the server's content for a file.
    fn remote(&self, path: &str) -> Vec<u8> {
        self.server
            .client()
            .ok("GET", &format!("/dav/home/{path}"), &[], b"")
            .body
    }
}

/// Tests a client with new files on both sides, renames, a conflict, and kills during a large
/// upload.
fn check_client(program: &str) {
    if let Some(reason) = missing_requirement(false, &[program]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let sync = SyncClient {
        program,
        env: &env,
        server: &server,
        proxy: &proxy,
    };
    fs::create_dir(env.path("synced")).expect("the folder is created");
    let mut client = server.client();
    client.ok("PUT", "/dav/home/remote.txt", &[], b"remote");
    sync.run();
    let home = sync.home();
    assert_eq!(
        fs::read(home.join("remote.txt")).expect("the file has arrived"),
        b"remote"
    );

    let files = scaled(FILES).min(10_000);
    for number in 0..files {
        let folder = home.join(format!("sent/{}", number % 40));
        fs::create_dir_all(&folder).expect("the folder is created");
        fs::write(
            folder.join(format!("{number}.txt")),
            format!("file {number}"),
        )
        .expect("it is written");
    }
    sync.run();
    for number in [0, 1, files / 2, files - 1] {
        let stored = sync.remote(&format!("sent/{}/{number}.txt", number % 40));
        assert_eq!(String::from_utf8_lossy(&stored), format!("file {number}"));
    }
    client.ok(
        "COPY",
        "/dav/home/sent",
        &[("Destination", "/dav/home/received")],
        b"",
    );
    sync.run();
    for number in 0..files {
        let received =
            fs::read_to_string(home.join(format!("received/{}/{number}.txt", number % 40)));
        assert_eq!(
            received.expect("the file has arrived"),
            format!("file {number}")
        );
    }

    check_renames(&sync, &mut client);
    check_conflict(&sync, &mut client);
    check_large_file(&sync);
    server.stop();
}

/// Checks that a rename on either side is propagated as a rename.
fn check_renames(sync: &SyncClient<'_>, client: &mut Client) {
    let home = sync.home();
    let node = |client: &mut Client, path: &str| {
        let query =
            b"<d:propfind xmlns:d='DAV:'><d:prop><fileid xmlns='http://owncloud.org/ns'/></d:prop>\
                    </d:propfind>";
        client
            .ok(
                "PROPFIND",
                &format!("{HOME}/{path}"),
                &[("Depth", "0")],
                query,
            )
            .text()
    };
    let id = |text: String| {
        text.split("fileid>")
            .nth(1)
            .map(str::to_owned)
            .expect("there is an id")
    };
    let before = id(node(client, "sent/1/1.txt"));
    fs::rename(home.join("sent/1"), home.join("sent/renamed here")).expect("the folder is renamed");
    let inode = fs::metadata(home.join("remote.txt"))
        .expect("the file exists")
        .ino();
    let to = format!("{HOME}/renamed%20there.txt");
    client.ok(
        "MOVE",
        &format!("{HOME}/remote.txt"),
        &[("Destination", &to)],
        b"",
    );
    sync.run();
    assert_eq!(id(node(client, "sent/renamed%20here/1.txt")), before);
    let renamed = fs::metadata(home.join("renamed there.txt")).expect("the file has its new name");
    assert_eq!(renamed.ino(), inode, "the file was downloaded again");
}

/// Checks that both versions are kept when a file was changed on both sides.
fn check_conflict(sync: &SyncClient<'_>, client: &mut Client) {
    let folder = sync.home().join("sent/0");
    fs::write(folder.join("0.txt"), "changed on this machine").expect("the file is written");
    client.ok(
        "PUT",
        "/dav/home/sent/0/0.txt",
        &[],
        b"changed at the server",
    );
    // The client exits with a nonzero status when it reports the conflict.
    process::run(&mut sync.command(), TIMEOUT_SECS);
    let files = fs::read_dir(&folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    let contents: Vec<Vec<u8>> = files
        .map(|file| fs::read(file).expect("the file is read"))
        .collect();
    for expected in ["changed on this machine", "changed at the server"] {
        assert!(
            contents
                .iter()
                .any(|content| content == expected.as_bytes()),
            "{expected} is lost"
        );
    }
    process::run(&mut sync.command(), TIMEOUT_SECS);
    let listed = client
        .ok("PROPFIND", "/dav/home/sent/0/", &[("Depth", "1")], b"")
        .text();
    assert!(
        listed.contains("conflicted"),
        "the conflict copy was not uploaded: {listed}"
    );
}

/// Checks that a client killed during a large upload resumes where it left off.
fn check_large_file(sync: &SyncClient<'_>) {
    let content = Random::seeded().bytes(scaled(16).min(1024) as usize * (1 << 20));
    fs::write(sync.home().join("big"), &content).expect("the file is written");
    let length = content.len() as u64;
    let before = sync.proxy.bytes_to_server();
    for kill in 1..=KILLS {
        sync.proxy
            .pause_sending_at(Some(before + length * kill / (KILLS + 1)));
        let running = process::start(&mut sync.command());
        assert!(
            eventually(|| sync.proxy.is_paused()),
            "the client sent only {} bytes",
            sync.proxy.bytes_to_server() - before
        );
        running.kill();
        running.finish(TIMEOUT_SECS);
    }
    sync.proxy.pause_sending_at(None);
    process::run(&mut sync.command(), TIMEOUT_SECS);
    assert!(
        sync.remote("big") == content,
        "the file has the wrong content"
    );
    // Each kill wastes the part in flight. All other requests together are smaller than one part.
    let resent = (sync.proxy.bytes_to_server() - before).saturating_sub(length);
    assert!(
        resent < (KILLS + 1) * PART_BYTES,
        "{resent} bytes were sent again"
    );
}

#[test]
fn nextcloudcmd_syncs_both_ways() {
    check_client("nextcloudcmd");
}

#[test]
fn nextcloudcmd_of_debian_13_syncs_both_ways() {
    with_debian_13_client(check_client);
}

#[test]
fn owncloudcmd_syncs_both_ways() {
    check_client("owncloudcmd");
}

#[test]
fn rclone_uploads_large_files_as_each_vendor() {
    let rclone = setting("LARDER_TEST_RCLONE").filter(|program| Path::new(program).is_file());
    let Some(rclone) = rclone else {
        return skip("LARDER_TEST_RCLONE names no program: run tests/run");
    };
    let env = TestEnv::new();
    let server = env.start();
    let content = Random::seeded().bytes(scaled(16).min(1024) as usize * (1 << 20));
    let file = env.path("big");
    fs::write(&file, &content).expect("the file is written");
    let password = process::ok(&rclone, &["obscure", PASSWORD], 60).stdout;
    for vendor in ["nextcloud", "owncloud", "infinitescale"] {
        let mut command = Command::new(&rclone);
        command
            .env("HOME", env.path("home"))
            .env("RCLONE_WEBDAV_VENDOR", vendor);
        command.env(
            "RCLONE_WEBDAV_URL",
            format!("http://{}/remote.php/dav/files/admin", server.address()),
        );
        command
            .env("RCLONE_WEBDAV_USER", "admin")
            .env("RCLONE_WEBDAV_PASS", password.trim());
        command
            .arg("copyto")
            .arg(&file)
            .arg(format!(":webdav:home/{vendor}"));
        process::run(&mut command, TIMEOUT_SECS).ok();
        let stored = server
            .client()
            .ok("GET", &format!("/dav/home/{vendor}"), &[], b"")
            .body;
        assert!(
            stored == content,
            "{vendor}: the file has the wrong content"
        );
    }
}

#[test]
fn files_with_the_properties_that_clients_set_can_move_to_another_project() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("MKCOL", "/dav/home/trip", &[], b"");
    let checksum = (
        "OC-Checksum",
        "SHA1:aaf4c61ddcc5e8a2dabede0f3b482cd9aea9434d",
    );
    let upload = "/remote.php/dav/files/admin/home/trip/photo";
    client.ok("PUT", upload, &[checksum], b"hello");
    let update = r#"<propertyupdate xmlns="DAV:"><set><prop>
        <displayname>At the beach</displayname>
        <Win32FileAttributes xmlns="urn:schemas-microsoft-com:">00000022</Win32FileAttributes>
        <color xmlns="urn:example">red</color>
        </prop></set></propertyupdate>"#;
    client.ok("PROPPATCH", "/dav/home/trip/photo", &[], update.as_bytes());

    let split = br#"{"path": "/trip"}"#;
    client.ok("POST", "/api/projects/home/split", &[JSON], split);
    let destination = ("Destination", "/dav/home/photo");
    client.ok("MOVE", "/dav/trip/photo", &[destination], b"");

    let query = r#"<propfind xmlns="DAV:"><prop><displayname/>
        <Win32FileAttributes xmlns="urn:schemas-microsoft-com:"/>
        <checksums xmlns="http://owncloud.org/ns"/>
        <color xmlns="urn:example"/>
        </prop></propfind>"#;
    let found = client.ok(
        "PROPFIND",
        "/dav/home/photo",
        &[("Depth", "0")],
        query.as_bytes(),
    );
    let found = String::from_utf8_lossy(&found.body);
    for value in ["At the beach", "00000022", checksum.1, ">red<"] {
        assert!(found.contains(value), "{value} is missing from {found}");
    }
    server.stop();
}
