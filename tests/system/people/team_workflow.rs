//! The main job of a team: people are invited to a project, and use the same files over every door, while the
//! server is killed and one of them loses a device.

use super::revoked::{LOST_WITHIN, Running, UPLOAD, same_device};
use super::team::mount;
use crate::server::nextcloud::sync_command;
use crate::server::shares::{curl, share};
use crate::support::http::{Client, JSON, base64};
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::remote::errno;
use crate::support::server::{Place, Server};
use crate::support::upload::{CHUNK_BYTES, Upload};
use crate::support::websocket::HANDSHAKE;
use crate::support::{copy_toolchain, is_scaled_up, lacking, scaled, skip, soon, within};
use larder_testkit::Random;
use serde_json::json;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const PROGRAMS: [&str; 8] =
    ["fusermount3", "rustc", "rsync", "diff", "nextcloudcmd", "rclone", "curl", "unzip"];
/// Names and passwords.
const EDITOR: [&str; 2] = ["ed", "an editor's password"];
const VIEWER: [&str; 2] = ["vic", "a viewer's password"];

/// Returns the time limit of a program, in seconds; ample for all of them. A client that sends one request
/// after the other needs many minutes for the 52,000 files of the whole toolchain.
fn limit_s() -> u64 {
    if is_scaled_up() { 3600 } else { 300 }
}

/// A server with the project `tools`, which the editor has mounted on a device.
struct World {
    home: Place,
    server: Server,
    /// Between the server and the device, so that the server may get another address.
    proxy: Proxy,
    device: Place,
    mounted: Server,
}

impl World {
    fn new() -> World {
        let home = Place::new();
        let server = home.start();
        server.client().ok("POST", "/api/projects", &[JSON], br#"{"name":"tools"}"#);
        for (role, [name, password]) in [("editor", EDITOR), ("viewer", VIEWER)] {
            let invited = home.json(&["invite", "create", "tools", "--role", role], limit_s());
            let accept =
                format!("/api/invites/{}/accept", invited["token"].as_str().expect("there is a secret"));
            let account = json!({ "name": name, "password": password }).to_string();
            Client::anonymous(server.address()).ok("POST", &accept, &[JSON], account.as_bytes());
        }
        let proxy = Proxy::start(server.address());
        let device = Place::new().mounted(4 * limit_s());
        device.log_in_as(proxy.address(), EDITOR);
        let mounted = mount(&device, proxy.address(), "tools");
        World { home, server, proxy, device, mounted }
    }

    fn client(&self, [name, password]: [&str; 2]) -> Client {
        Client::new(self.server.address(), name, password)
    }

    /// Returns a path in the mount of the editor.
    fn file(&self, name: &str) -> PathBuf {
        self.device.mount().join(name)
    }

    /// Waits until the mount has a file with this content.
    #[track_caller]
    fn check_mount(&self, name: &str, content: &[u8]) {
        let is_there = || fs::read(self.file(name)).is_ok_and(|found| found == content);
        assert!(soon(is_there), "{name} is not in the mount\n{}", self.device.log());
    }

    /// The editor copies the tree `source` into the mount, and writes a file over each door. All doors have
    /// all files.
    fn write_over_each_door(&self, source: &Path) {
        run(Command::new("cp").arg("-r").arg(source).arg(self.file("toolchain")));
        fs::write(self.file("mount"), "mount").expect("the mount is writable");
        self.device
            .run(&["admin", "push", &self.device.mount().display().to_string(), "--wait"], limit_s())
            .ok();
        let mut editor = self.client(EDITOR);
        editor.ok("PUT", "/dav/tools/webdav", &[], b"webdav");
        let added = json!({ "deltas": [{ "op": "add", "path": "rest", "content": base64(b"rest") }] });
        let added =
            editor.ok("POST", "/api/projects/tools/files/update", &[JSON], added.to_string().as_bytes());
        let added = added.json();
        assert_eq!(added["results"][0]["status"], 201, "{added}");
        for name in ["mount", "webdav", "rest"] {
            for folder in ["/dav/tools", "/api/projects/tools/files", "/remote.php/dav/files/ed/tools"] {
                assert_eq!(editor.ok("GET", &format!("{folder}/{name}"), &[], b"").text(), name, "{folder}");
            }
            self.check_mount(name, name.as_bytes());
        }
    }

    /// Each door refuses changes by the viewer.
    fn refuse_viewer(&self) {
        let mut viewer = self.client(VIEWER);
        let change = r#"{"deltas":[{"op":"delete","path":"mount"}]}"#;
        let upload = r#"{"project":"tools","file_name":"mount","total_size":4}"#;
        // The last one names the file `mount`.
        let tus =
            [("Tus-Resumable", "1.0.0"), ("Upload-Length", "4"), ("Upload-Metadata", "filename bW91bnQ=")];
        for (line, headers, body) in [
            ("POST /api/projects/tools/files/update", &[JSON][..], change),
            ("POST /api/sync/upload/start", &[JSON], upload),
            ("PUT /dav/tools/mount", &[], "mine"),
            ("PUT /remote.php/dav/files/vic/tools/mount", &[], "mine"),
            ("POST /api/tus?project=tools", &tus, ""),
        ] {
            let (method, path) = line.split_once(' ').expect("the line has a method and a path");
            let refused = viewer.send(method, path, headers, body.as_bytes()).expect("the server answers");
            assert_eq!(refused.status, 403, "{line}: {}", refused.text());
        }
        let device = Place::new().mounted(limit_s());
        device.log_in_as(self.server.address(), VIEWER);
        let mounted = mount(&device, self.server.address(), "tools");
        let file = device.mount().join("mount");
        assert_eq!(errno(fs::write(&file, "mine")), Some(libc::EROFS));
        assert_eq!(fs::read(&file).expect("the file is readable"), b"mount");
        mounted.stop();
        device.assert_no_panic();
        assert_eq!(viewer.ok("GET", "/dav/tools/mount", &[], b"").text(), "mount");
    }

    /// Two clients synchronise the project both ways, while a program on the device reads its largest file.
    fn synchronise(&self, source: &Path, large: &[u8]) {
        let mut open = File::open(self.file("large")).expect("the file is in the mount");
        let mut read = vec![0; large.len() / 2];
        open.read_exact(&mut read).expect("the first half is read");

        let synced = self.home.path("synced");
        fs::create_dir(&synced).expect("the folder is created");
        let sync = || run(&mut sync_command("nextcloudcmd", &self.home, self.server.address(), EDITOR));
        sync();
        assert_same(source, &synced.join("tools/toolchain"));
        fs::write(synced.join("tools/nextcloudcmd"), "nextcloudcmd").expect("the file is written");
        sync();
        self.check_mount("nextcloudcmd", b"nextcloudcmd");

        let copy = self.home.path("copy");
        run(self.rclone().arg("copy").arg(":webdav:toolchain").arg(&copy));
        assert_same(source, &copy);
        fs::write(copy.join("rclone"), "rclone").expect("the file is written");
        run(self.rclone().arg("copy").arg(copy.join("rclone")).arg(":webdav:"));
        self.check_mount("rclone", b"rclone");

        open.read_to_end(&mut read).expect("the second half is read");
        assert!(read == large, "the open file has other content");
    }

    fn rclone(&self) -> Command {
        let password = process::ok("rclone", &["obscure", EDITOR[1]], limit_s()).stdout;
        let mut command = Command::new("rclone");
        command.args(["--config", "/dev/null"]).env("RCLONE_WEBDAV_VENDOR", "other");
        command.env("RCLONE_WEBDAV_URL", format!("http://{}/dav/tools", self.server.address()));
        command.env("RCLONE_WEBDAV_USER", EDITOR[0]).env("RCLONE_WEBDAV_PASS", password.trim());
        command
    }

    /// People without an account download a folder as an archive, if they have the password.
    fn share_folder(&self) {
        let (created, link) = share(&self.home, &["tools/toolchain", "--password"]);
        let password = created["generated_password"].as_str().expect("there is a password");
        let link = format!("{link}/?zip");
        let archive = self.home.path("toolchain.zip").display().to_string();
        let download = |login: &str| curl(&self.server, &link, &["-u", login, "-o", &archive]).stdout;
        assert_eq!(download(":a wrong password"), "401");
        assert_eq!(download(&format!(":{password}")), "200");
        process::ok("unzip", &["-t", &archive], limit_s());
    }

    /// The editor removes the device, which loses access everywhere.
    fn revoke_device(&self) {
        let mut editor = self.client(EDITOR);
        editor.ok("PUT", "/dav/tools/unread", &[], &vec![7; CHUNK_BYTES]);
        assert!(soon(|| self.file("unread").exists()), "{}", self.device.log());
        let address = self.server.address();
        let mut device = same_device(&self.device, address);
        let running = [("GET /api/projects/tools/ws", HANDSHAKE), ("PUT /dav/tools/new", UPLOAD)]
            .map(|(line, fields)| Running::start(&device, line, fields));

        let tokens = editor.ok("GET", "/api/tokens", &[], b"").json();
        // A client may have made an app password for itself.
        let mut tokens = tokens["items"].as_array().expect("there is a list").iter();
        let token = tokens.find(|token| token["kind"] == "device").expect("the device is listed");
        let id = token["id"].as_str().expect("there is an id");
        editor.ok("DELETE", &format!("/api/tokens/{id}"), &[], b"");
        let removed = Instant::now();
        let is_denied = || errno(fs::read(self.file("unread"))) == Some(libc::EACCES);
        assert!(within(LOST_WITHIN, is_denied), "{}", self.device.log());
        for request in running {
            request.ends_after(removed);
        }
        for path in ["/dav/tools/mount", "/api/projects/tools", "/api/v1/projects/tools"] {
            assert_eq!(device.send("GET", path, &[], b"").expect("the server answers").status, 401, "{path}");
        }
    }
}

#[track_caller]
fn run(command: &mut Command) {
    process::run(command, limit_s()).ok();
}

/// Panics unless both folders have the same files.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    run(Command::new("diff").arg("-r").arg(one).arg(other));
}

#[test]
fn a_team_uses_the_same_files_over_every_door() {
    if let Some(why) = lacking(true, &PROGRAMS) {
        return skip(&why);
    }
    let mut world = World::new();
    let source = world.home.path("source");
    copy_toolchain(&source);
    world.write_over_each_door(&source);
    world.refuse_viewer();

    let large = Random::seeded().bytes(scaled(16).min(1024) as usize * CHUNK_BYTES);
    let upload = Upload::start(&world.server, EDITOR, ["tools", "large"], &large);
    world.server = upload.survive(&world.home, world.server);
    world.proxy.redirect(Some(world.server.address()));
    world.check_mount("large", &large);

    world.synchronise(&source, &large);
    world.share_folder();
    world.revoke_device();
    world.mounted.stop();
    world.server.stop();
    world.device.assert_no_panic();
    world.home.assert_no_panic();
}
