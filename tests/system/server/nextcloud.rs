//! Clients of Nextcloud and ownCloud synchronise with a running server: the clients themselves as far as they
//! are installed, and requests of others.

mod history;
mod phones;
mod restored;

use crate::support::http::{Answer, Client, JSON};
use crate::support::proxy::Proxy;
use crate::support::server::{PASSWORD, Place, Server};
use crate::support::{lacking, process, scaled, setting, skip, soon};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Requests of clients, as `traces/README.md` describes them.
const TRACES: [(&str, &str); 7] = [
    ("first sync", include_str!("traces/first-sync.jsonl")),
    ("a large file", include_str!("traces/chunk.jsonl")),
    ("a large file is replaced", include_str!("traces/chunkow.jsonl")),
    ("a large file after a kill", include_str!("traces/chunkres.jsonl")),
    ("a newer desktop", include_str!("traces/desktop-v2.jsonl")),
    ("Android", include_str!("traces/android.jsonl")),
    ("iOS", include_str!("traces/ios.jsonl")),
];
/// Where a client finds the project `home`.
const HOME: &str = "/remote.php/dav/files/admin/home";
/// What stands for the entity tag of the large file in `If-Match`.
const FIRST_TAG: &str = "\"1\"";
/// Time limit of a client, in seconds; ample for all of them.
const LIMIT_S: u64 = 600;
/// Files that a client sends in one run, and receives in the next one.
const FILES: usize = 2000;
/// Size of the pieces of a large file. Without a limit, clients make them larger and larger.
const PIECE_BYTES: u64 = 1_000_000;
/// Variables that set this size.
const PIECE_VARIABLES: [&str; 3] =
    ["OWNCLOUD_CHUNK_SIZE", "OWNCLOUD_MIN_CHUNK_SIZE", "OWNCLOUD_MAX_CHUNK_SIZE"];
/// How often a client is killed while it sends a large file.
const KILLS: u64 = 3;

/// Returns a recorded text with the names of this server.
fn adapted(text: &str) -> String {
    text.replace("/files/anna", "/files/admin/home").replace("/uploads/anna", "/uploads/admin")
}

/// Returns the recorded body, or one of the recorded length.
fn body_of(recorded: &str) -> Vec<u8> {
    let length = recorded.strip_prefix('<').and_then(|rest| rest.strip_suffix(" bytes>"));
    match length.and_then(|length| length.parse().ok()) {
        Some(length) => vec![b'x'; length],
        None => recorded.as_bytes().to_vec(),
    }
}

/// Sends a recorded request. `tag` is the entity tag of the large file.
fn replay(client: &mut Client, request: &Value, tag: &str) -> Answer {
    let text = |field: &str| request[field].as_str().expect("there is a text").to_owned();
    let headers = request["h"].as_object().expect("there is an object").iter();
    let headers: Vec<(&str, String)> = headers
        // The content is another one.
        .filter(|(name, _)| *name != "OC-Checksum")
        .map(|(name, value)| {
            let value = adapted(value.as_str().expect("there is a text"));
            let value = match name.as_str() {
                "If" => format!("<{HOME}/big.bin> ([{tag}])"),
                "If-Match" => value.replace(FIRST_TAG, tag),
                _ => value,
            };
            (name.as_str(), value)
        })
        .collect();
    let headers: Vec<(&str, &str)> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    let answer = client.send(&text("m"), &adapted(&text("p")), &headers, &body_of(&text("b")));
    answer.expect("the server answers")
}

#[test]
fn requests_of_clients_get_the_answers_that_they_expect() {
    for (name, trace) in TRACES {
        let place = Place::new();
        let server = place.start();
        let mut client = server.client();
        client.ok("MKCOL", "/dav/home/rdir", &[], b"");
        for file in ["r.txt", "rdir/s.txt"] {
            client.ok("PUT", &format!("/dav/home/{file}"), &[], b"remote");
        }
        let mut tag = String::new();
        for line in trace.lines() {
            let request: Value = serde_json::from_str(line).expect("the text is valid JSON");
            let answer = replay(&mut client, &request, &tag);
            let what = format!("{name}: {} {}: {}", request["m"], request["p"], answer.text());
            assert_eq!(request["st"], answer.status, "{what}");
            for expected in request["rh"].as_array().expect("there is a list") {
                let expected = expected.as_str().and_then(|header| header.split(':').next());
                let expected = expected.expect("the answer has the header").to_lowercase();
                // Clients do not need the entity tag of a new folder, nor the classes of WebDAV.
                let is_needed = request["m"] != "MKCOL" && expected != "dav";
                assert!(!is_needed || answer.header(&expected).is_some(), "no {expected}: {what}");
            }
            if request["m"] == "MOVE" && answer.is_success() {
                tag = answer.header("etag").expect("there is a tag").to_owned();
            }
        }
    }
}

#[test]
fn a_file_in_pieces_is_reported_as_an_upload() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    let events = "/api/projects/photos/events";
    let start = client.ok("GET", events, &[], b"").json();
    // The pieces do not say to which project they belong.
    let upload = "/remote.php/dav/uploads/admin/17";
    client.ok("MKCOL", upload, &[], b"");
    client.ok("PUT", &format!("{upload}/1"), &[], b"picture");
    let to = [("Destination", "/remote.php/dav/files/admin/photos/%C3%A4.jpg")];
    client.ok("MOVE", &format!("{upload}/.file"), &to, b"");
    let since = start["cursor"].as_str().expect("there is a cursor");
    let found = client.ok("GET", &format!("{events}?since={since}"), &[], b"").json();
    let events = found["events"].as_array().expect("there is a list").iter();
    let ended: Vec<_> = events.filter(|event| event["type"] == "upload_completed").collect();
    assert_eq!(ended.len(), 1, "{found}");
    assert_eq!(ended[0]["path"], "\u{e4}.jpg");
}

#[test]
fn a_user_allows_access_in_a_browser() {
    let place = Place::new();
    let server = place.start();
    let mut client = Client::anonymous(server.address());
    let begun = client.ok("POST", "/index.php/login/v2", &[("User-Agent", "<test>")], b"").json();
    let path = |url: &Value| {
        let url = url.as_str().expect("there is a URL").to_owned();
        url.strip_prefix(&format!("http://{}", server.address())).expect("it is of this server").to_owned()
    };
    let page = path(&begun["login"]);
    let endpoint = path(&begun["poll"]["endpoint"]);
    let token = format!("token={}", begun["poll"]["token"].as_str().expect("there is a token"));
    let poll = |client: &mut Client| {
        client.send("POST", &endpoint, &[], token.as_bytes()).expect("the server answers")
    };
    assert_eq!(poll(&mut client).status, 404);
    assert!(client.ok("GET", &page, &[], b"").text().contains("<code>&lt;test&gt;</code>"));
    let form = |password: &str| format!("user=admin&password={}&code=", password.replace(' ', "+"));
    let wrong =
        client.send("POST", &page, &[], form("wrong password").as_bytes()).expect("the server answers");
    assert_eq!((wrong.status, poll(&mut client).status), (403, 404));
    client.ok("POST", &page, &[], form(PASSWORD).as_bytes());
    let granted = poll(&mut client).json();
    assert_eq!(granted["loginName"], "admin");
    assert_eq!(poll(&mut client).status, 404, "the password is given once");
    let password = granted["appPassword"].as_str().expect("there is a password");
    let mut program = Client::new(server.address(), "admin", password);
    program.ok("PROPFIND", HOME, &[("Depth", "0")], b"");
    // On a connection of its own: the others end with the password.
    let mut leaving = Client::new(server.address(), "admin", password);
    leaving.ok("DELETE", "/ocs/v2.php/core/apppassword", &[], b"");
    assert_eq!(program.send("GET", HOME, &[], b"").expect("the server answers").status, 401);
}

#[test]
fn clients_show_the_quota_and_the_address_of_their_user() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let mut user = || {
        let user = client.ok("GET", "/ocs/v2.php/cloud/user?format=json", &[], b"").json();
        ["quota", "email"].map(|field| user["ocs"]["data"][field].clone())
    };
    assert_eq!(user(), [json!({ "quota": -3 }), Value::Null], "there is none");
    let change = ["user", "change", "admin", "--quota", "8KiB", "--email", "ann@example.com"];
    place.json(&change, LIMIT_S);
    let mut owner = server.client();
    owner.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    owner.ok("PUT", "/dav/photos/a", &[], &[1; 1024]);
    let expected = json!({ "quota": 8192, "total": 8192, "used": 1024, "free": 7168, "relative": 12.5 });
    assert_eq!(user(), [expected, json!("ann@example.com")]);
    let own = client.ok("GET", "/ocs/v1.php/cloud/users/admin?format=json", &[], b"").json();
    // Programs in Python fail without these.
    assert!(
        own["ocs"]["data"]["backend"].is_string() && own["ocs"]["data"]["lastLogin"].is_number(),
        "{own}"
    );
    let other = client.send("GET", "/ocs/v2.php/cloud/users/another", &[], b"").expect("the server answers");
    assert_eq!(other.status, 404);
}

#[test]
fn favourites_of_all_projects_are_listed_together() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("POST", "/api/projects", &[JSON], br#"{"name":"photos"}"#);
    let files = "/remote.php/dav/files/admin";
    let marked = ["home/f", "photos/g"].map(|path| format!("{files}/{path}"));
    let favourite = "<favorite xmlns='http://owncloud.org/ns'>1</favorite>";
    let mark = format!("<propertyupdate xmlns='DAV:'><set><prop>{favourite}</prop></set></propertyupdate>");
    for file in &marked {
        client.ok("PUT", file, &[], b"text");
        client.ok("PROPPATCH", file, &[], mark.as_bytes());
    }
    let asked = format!(
        "<filter-files xmlns='http://owncloud.org/ns'><filter-rules>{favourite}</filter-rules></filter-files>"
    );
    let listed = client.ok("REPORT", files, &[], asked.as_bytes()).text();
    for file in marked {
        assert!(listed.contains(&format!("<d:href>{file}</d:href>")), "{file}: {listed}");
    }
}

/// Returns the command that synchronises the folder `synced` of a place with all projects of a user, who has
/// this name and password, on the server at `address`.
pub fn sync_command(program: &str, place: &Place, address: SocketAddr, login: [&str; 2]) -> Command {
    let excluded = place.path("excluded");
    fs::write(&excluded, "").expect("the file is written");
    let mut command = Command::new(program);
    command.env("QT_QPA_PLATFORM", "offscreen").env("HOME", place.path("home"));
    // Without `-h`, hidden files are left out.
    command.args(["--silent", "--non-interactive", "-h", "-u", login[0], "-p", login[1], "--exclude"]);
    command.arg(excluded).arg(place.path("synced")).arg(format!("http://{address}"));
    command
}

/// A client that synchronises a folder with all projects.
struct Sync<'a> {
    program: &'static str,
    place: &'a Place,
    server: &'a Server,
    /// Between the client and the server.
    proxy: &'a Proxy,
}

impl Sync<'_> {
    /// Returns the folder of the project `home`.
    fn home(&self) -> PathBuf {
        self.place.path("synced").join("home")
    }

    fn command(&self) -> Command {
        let login = ["admin", PASSWORD];
        let mut command = sync_command(self.program, self.place, self.proxy.address(), login);
        command.envs(PIECE_VARIABLES.map(|name| (name, PIECE_BYTES.to_string())));
        command
    }

    fn run(&self) {
        process::run(&mut self.command(), LIMIT_S).ok();
    }

    /// Returns a file as the server has it.
    fn remote(&self, path: &str) -> Vec<u8> {
        self.server.client().ok("GET", &format!("/dav/home/{path}"), &[], b"").body
    }
}

/// Checks a client with files on both sides, renames, a conflict, and a large file during which it is killed.
fn check_client(program: &'static str) {
    if let Some(why) = lacking(false, &[program]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let sync = Sync { program, place: &place, server: &server, proxy: &proxy };
    fs::create_dir(place.path("synced")).expect("the folder is created");
    let mut client = server.client();
    client.ok("PUT", "/dav/home/remote.txt", &[], b"remote");
    sync.run();
    let home = sync.home();
    assert_eq!(fs::read(home.join("remote.txt")).expect("the file has arrived"), b"remote");

    for number in 0..FILES {
        let folder = home.join(format!("sent/{}", number % 40));
        fs::create_dir_all(&folder).expect("the folder is created");
        fs::write(folder.join(format!("{number}.txt")), format!("file {number}")).expect("it is written");
    }
    sync.run();
    for number in [0, 1, FILES / 2, FILES - 1] {
        let stored = sync.remote(&format!("sent/{}/{number}.txt", number % 40));
        assert_eq!(String::from_utf8_lossy(&stored), format!("file {number}"));
    }
    client.ok("COPY", "/dav/home/sent", &[("Destination", "/dav/home/received")], b"");
    sync.run();
    for number in 0..FILES {
        let received = fs::read_to_string(home.join(format!("received/{}/{number}.txt", number % 40)));
        assert_eq!(received.expect("the file has arrived"), format!("file {number}"));
    }

    check_renames(&sync, &mut client);
    check_conflict(&sync, &mut client);
    check_large_file(&sync);
    server.stop();
}

/// Checks that a rename on one side is a rename on the other one.
fn check_renames(sync: &Sync<'_>, client: &mut Client) {
    let home = sync.home();
    let node = |client: &mut Client, path: &str| {
        let ask = b"<d:propfind xmlns:d='DAV:'><d:prop><fileid xmlns='http://owncloud.org/ns'/></d:prop>\
                    </d:propfind>";
        client.ok("PROPFIND", &format!("{HOME}/{path}"), &[("Depth", "0")], ask).text()
    };
    let id = |text: String| text.split("fileid>").nth(1).map(str::to_owned).expect("there is an id");
    let before = id(node(client, "sent/1/1.txt"));
    fs::rename(home.join("sent/1"), home.join("sent/renamed here")).expect("the folder is renamed");
    let inode = fs::metadata(home.join("remote.txt")).expect("the file exists").ino();
    let to = format!("{HOME}/renamed%20there.txt");
    client.ok("MOVE", &format!("{HOME}/remote.txt"), &[("Destination", &to)], b"");
    sync.run();
    assert_eq!(id(node(client, "sent/renamed%20here/1.txt")), before);
    let renamed = fs::metadata(home.join("renamed there.txt")).expect("the file has its new name");
    assert_eq!(renamed.ino(), inode, "the file was downloaded again");
}

/// Checks that both versions are kept of a file that was changed on both sides.
fn check_conflict(sync: &Sync<'_>, client: &mut Client) {
    let folder = sync.home().join("sent/0");
    fs::write(folder.join("0.txt"), "changed on this machine").expect("the file is written");
    client.ok("PUT", "/dav/home/sent/0/0.txt", &[], b"changed at the server");
    // A client that reports the conflict does not exit with 0.
    process::run(&mut sync.command(), LIMIT_S);
    let files = fs::read_dir(&folder)
        .expect("the folder is listed")
        .map(|entry| entry.expect("the entry is readable").path());
    let contents: Vec<Vec<u8>> = files.map(|file| fs::read(file).expect("the file is read")).collect();
    for expected in ["changed on this machine", "changed at the server"] {
        assert!(contents.iter().any(|content| content == expected.as_bytes()), "{expected} is lost");
    }
    process::run(&mut sync.command(), LIMIT_S);
    let listed = client.ok("PROPFIND", "/dav/home/sent/0/", &[("Depth", "1")], b"").text();
    assert!(listed.contains("conflicted"), "the copy stays on one machine: {listed}");
}

/// Checks that a client that is killed while it sends a large file goes on where it was.
fn check_large_file(sync: &Sync<'_>) {
    let content = Random::seeded().bytes(scaled(64).min(1024) as usize * (1 << 20));
    fs::write(sync.home().join("big"), &content).expect("the file is written");
    let length = content.len() as u64;
    let before = sync.proxy.sent();
    for kill in 1..=KILLS {
        sync.proxy.pause_sending_at(Some(before + length * kill / (KILLS + 1)));
        let running = process::start(&mut sync.command());
        assert!(soon(|| sync.proxy.is_paused()), "the client sent only {} bytes", sync.proxy.sent() - before);
        running.kill();
        running.finish(LIMIT_S);
    }
    sync.proxy.pause_sending_at(None);
    process::run(&mut sync.command(), LIMIT_S);
    assert!(sync.remote("big") == content, "the file has other content");
    // A kill costs the piece that is on its way. All other requests together are smaller than one.
    let more = (sync.proxy.sent() - before).saturating_sub(length);
    assert!(more < (KILLS + 1) * PIECE_BYTES, "{more} bytes were sent again");
}

#[test]
fn nextcloudcmd_synchronises_both_ways() {
    check_client("nextcloudcmd");
}

#[test]
fn owncloudcmd_synchronises_both_ways() {
    check_client("owncloudcmd");
}

#[test]
fn rclone_uploads_large_files_as_each_vendor() {
    let rclone = setting("LARDER_TEST_RCLONE").filter(|program| Path::new(program).is_file());
    let Some(rclone) = rclone else { return skip("LARDER_TEST_RCLONE names no program: run tests/run") };
    let place = Place::new();
    let server = place.start();
    let content = Random::seeded().bytes(scaled(64).min(1024) as usize * (1 << 20));
    let file = place.path("big");
    fs::write(&file, &content).expect("the file is written");
    let password = process::ok(&rclone, &["obscure", PASSWORD], 60).stdout;
    for vendor in ["nextcloud", "owncloud", "infinitescale"] {
        let mut command = Command::new(&rclone);
        command.env("HOME", place.path("home")).env("RCLONE_WEBDAV_VENDOR", vendor);
        command.env("RCLONE_WEBDAV_URL", format!("http://{}/remote.php/dav/files/admin", server.address()));
        command.env("RCLONE_WEBDAV_USER", "admin").env("RCLONE_WEBDAV_PASS", password.trim());
        command.arg("copyto").arg(&file).arg(format!(":webdav:home/{vendor}"));
        process::run(&mut command, LIMIT_S).ok();
        let stored = server.client().ok("GET", &format!("/dav/home/{vendor}"), &[], b"").body;
        assert!(stored == content, "{vendor}: the file has other content");
    }
}
