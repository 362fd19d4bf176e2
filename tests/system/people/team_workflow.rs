//! Tests the main use case for a team: users are invited to a project and work on the same files
//! through every frontend, while the server is killed and one user's device is revoked.

use super::revoked::{InFlightRequest, REVOCATION_TIMEOUT, UPLOAD_HEADERS, device_client};
use super::team::{mount, rename_project};
use crate::server::nextcloud::sync_command;
use crate::server::shares::{curl, share};
use crate::support::http::{Client, JSON, base64};
use crate::support::process;
use crate::support::proxy::Proxy;
use crate::support::remote::errno;
use crate::support::server::{Server, TestEnv};
use crate::support::upload::{CHUNK_BYTES, Upload};
use crate::support::websocket::HANDSHAKE;
use crate::support::{
    copy_toolchain, eventually, is_scaled_up, missing_requirement, scaled, skip, within,
};
use larder_testkit::Random;
use serde_json::json;
use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const REQUIRED_TOOLS: [&str; 8] = [
    "fusermount3",
    "rustc",
    "rsync",
    "diff",
    "nextcloudcmd",
    "rclone",
    "curl",
    "unzip",
];
/// Names and passwords.
const EDITOR: [&str; 2] = ["ed", "an editor's password"];
const VIEWER: [&str; 2] = ["vic", "a viewer's password"];

/// Returns a generous timeout for any external command, in seconds. A client that sends one request
/// at a time needs many minutes for the 52,000 files of the whole toolchain.
fn timeout_secs() -> u64 {
    if is_scaled_up() { 3600 } else { 300 }
}

/// A server with the project `tools`, which the editor has mounted on a device.
struct World {
    server_env: TestEnv,
    server: Server,
    /// Sits between the server and the device, so that the server's address can change.
    proxy: Proxy,
    device: TestEnv,
    mounted: Server,
}

impl World {
    fn new() -> World {
        let server_env = TestEnv::new();
        let server = server_env.start();
        server
            .client()
            .ok("POST", "/api/projects", &[JSON], br#"{"name":"tools"}"#);
        for (role, [name, password]) in [("editor", EDITOR), ("viewer", VIEWER)] {
            let invited = server_env.json(
                &["project", "invite", "add", "tools", "--role", role],
                timeout_secs(),
            );
            let accept = format!(
                "/api/invites/{}/accept",
                invited["token"].as_str().expect("there is a secret")
            );
            let account = json!({ "name": name, "password": password }).to_string();
            Client::anonymous(server.address()).ok("POST", &accept, &[JSON], account.as_bytes());
            let mut member = Client::new(server.address(), name, password);
            rename_project(&mut member, "tools (admin)", "tools");
        }
        let proxy = Proxy::start(server.address());
        let device = TestEnv::new().with_mount(4 * timeout_secs());
        device.log_in_as(proxy.address(), EDITOR);
        let mounted = mount(&device, proxy.address(), "tools");
        World {
            server_env,
            server,
            proxy,
            device,
            mounted,
        }
    }

    fn client(&self, [name, password]: [&str; 2]) -> Client {
        Client::new(self.server.address(), name, password)
    }

    /// Returns a path in the mount of the editor.
    fn file(&self, name: &str) -> PathBuf {
        self.device.project_root().join(name)
    }

    /// Waits until the mount has a file with this content.
    #[track_caller]
    fn wait_for_file_in_mount(&self, name: &str, content: &[u8]) {
        let has_arrived = || fs::read(self.file(name)).is_ok_and(|found| found == content);
        assert!(
            eventually(has_arrived),
            "{name} is not in the mount\n{}",
            self.device.log()
        );
    }

    /// The editor copies the tree `source` into the mount, and writes a file through each frontend.
    /// Every frontend must show all files.
    fn write_through_each_frontend(&self, source: &Path) {
        run(Command::new("cp")
            .arg("-r")
            .arg(source)
            .arg(self.file("toolchain")));
        fs::write(self.file("mount"), "mount").expect("the mount is writable");
        self.device
            .run(
                &[
                    "push",
                    &self.device.project_root().display().to_string(),
                    "--wait",
                ],
                timeout_secs(),
            )
            .ok();
        let mut editor = self.client(EDITOR);
        editor.ok("PUT", "/dav/tools/webdav", &[], b"webdav");
        let added =
            json!({ "deltas": [{ "op": "add", "path": "rest", "content": base64(b"rest") }] });
        let added = editor.ok(
            "POST",
            "/api/projects/tools/files/update",
            &[JSON],
            added.to_string().as_bytes(),
        );
        let added = added.json();
        assert_eq!(added["results"][0]["status"], 201, "{added}");
        for name in ["mount", "webdav", "rest"] {
            for folder in [
                "/dav/tools",
                "/api/projects/tools/files",
                "/remote.php/dav/files/ed/tools",
            ] {
                assert_eq!(
                    editor
                        .ok("GET", &format!("{folder}/{name}"), &[], b"")
                        .text(),
                    name,
                    "{folder}"
                );
            }
            self.wait_for_file_in_mount(name, name.as_bytes());
        }
    }

    /// Checks that every frontend rejects changes by the viewer.
    fn check_viewer_cannot_write(&self) {
        let mut viewer = self.client(VIEWER);
        let change = r#"{"deltas":[{"op":"delete","path":"mount"}]}"#;
        let upload = r#"{"project":"tools","file_name":"mount","total_size":4}"#;
        // The tus metadata is the file name `mount` in Base64.
        let tus = [
            ("Tus-Resumable", "1.0.0"),
            ("Upload-Length", "4"),
            ("Upload-Metadata", "filename bW91bnQ="),
        ];
        for (line, headers, body) in [
            ("POST /api/projects/tools/files/update", &[JSON][..], change),
            ("POST /api/sync/upload/start", &[JSON], upload),
            ("PUT /dav/tools/mount", &[], "mine"),
            ("PUT /remote.php/dav/files/vic/tools/mount", &[], "mine"),
            ("POST /api/tus?project=tools", &tus, ""),
        ] {
            let (method, path) = line
                .split_once(' ')
                .expect("the line has a method and a path");
            let rejected = viewer
                .send(method, path, headers, body.as_bytes())
                .expect("the server responds");
            assert_eq!(rejected.status, 403, "{line}: {}", rejected.text());
        }
        let device = TestEnv::new().with_mount(timeout_secs());
        device.log_in_as(self.server.address(), VIEWER);
        let mounted = mount(&device, self.server.address(), "tools");
        let file = device.project_root().join("mount");
        assert_eq!(errno(fs::write(&file, "mine")), Some(libc::EROFS));
        assert_eq!(fs::read(&file).expect("the file is readable"), b"mount");
        mounted.stop();
        device.assert_no_panic();
        assert_eq!(
            viewer.ok("GET", "/dav/tools/mount", &[], b"").text(),
            "mount"
        );
    }

    /// Two clients sync the project in both directions, while an application on the device reads
    /// the largest file.
    fn sync(&self, source: &Path, large: &[u8]) {
        let mut open_file = File::open(self.file("large")).expect("the file is in the mount");
        let mut bytes_read = vec![0; large.len() / 2];
        open_file
            .read_exact(&mut bytes_read)
            .expect("the first half is read");

        let synced = self.server_env.path("synced");
        fs::create_dir(&synced).expect("the folder is created");
        let sync = || {
            run(&mut sync_command(
                "nextcloudcmd",
                &self.server_env,
                self.server.address(),
                EDITOR,
            ))
        };
        sync();
        assert_same(source, &synced.join("tools/toolchain"));
        fs::write(synced.join("tools/nextcloudcmd"), "nextcloudcmd").expect("the file is written");
        sync();
        self.wait_for_file_in_mount("nextcloudcmd", b"nextcloudcmd");

        let copy = self.server_env.path("copy");
        run(self
            .rclone()
            .arg("copy")
            .arg(":webdav:toolchain")
            .arg(&copy));
        assert_same(source, &copy);
        fs::write(copy.join("rclone"), "rclone").expect("the file is written");
        run(self
            .rclone()
            .arg("copy")
            .arg(copy.join("rclone"))
            .arg(":webdav:"));
        self.wait_for_file_in_mount("rclone", b"rclone");

        open_file
            .read_to_end(&mut bytes_read)
            .expect("the second half is read");
        assert!(bytes_read == large, "the open file has the wrong content");
    }

    fn rclone(&self) -> Command {
        let password = process::ok("rclone", &["obscure", EDITOR[1]], timeout_secs()).stdout;
        let mut command = Command::new("rclone");
        command
            .args(["--config", "/dev/null"])
            .env("RCLONE_WEBDAV_VENDOR", "other");
        command.env(
            "RCLONE_WEBDAV_URL",
            format!("http://{}/dav/tools", self.server.address()),
        );
        command
            .env("RCLONE_WEBDAV_USER", EDITOR[0])
            .env("RCLONE_WEBDAV_PASS", password.trim());
        command
    }

    /// People without an account download a folder as an archive, if they have the password.
    fn share_folder(&self) {
        let (created, link) = share(&self.server_env, &["tools/toolchain", "--password"]);
        let password = created["generated_password"]
            .as_str()
            .expect("there is a password");
        let link = format!("{link}/?zip");
        let archive = self.server_env.path("toolchain.zip").display().to_string();
        let download =
            |login: &str| curl(&self.server, &link, &["-u", login, "-o", &archive]).stdout;
        assert_eq!(download(":a wrong password"), "401");
        assert_eq!(download(&format!(":{password}")), "200");
        process::ok("unzip", &["-t", &archive], timeout_secs());
    }

    /// The editor removes the device, which loses access everywhere.
    fn revoke_device(&self) {
        let mut editor = self.client(EDITOR);
        editor.ok("PUT", "/dav/tools/unread", &[], &vec![7; CHUNK_BYTES]);
        assert!(
            eventually(|| self.file("unread").exists()),
            "{}",
            self.device.log()
        );
        let address = self.server.address();
        let mut device = device_client(&self.device, address);
        let running = [
            ("GET /api/projects/tools/ws", HANDSHAKE),
            ("PUT /dav/tools/new", UPLOAD_HEADERS),
        ]
        .map(|(line, fields)| InFlightRequest::start(&device, line, fields));

        let tokens = editor.ok("GET", "/api/tokens", &[], b"").json();
        // Look for the device's token specifically, because a client may have created an app
        // password for itself.
        let mut tokens = tokens["items"].as_array().expect("there is a list").iter();
        let token = tokens
            .find(|token| token["kind"] == "device")
            .expect("the device is listed");
        let id = token["id"].as_str().expect("there is an id");
        editor.ok("DELETE", &format!("/api/tokens/{id}"), &[], b"");
        let removed_at = Instant::now();
        let is_denied = || errno(fs::read(self.file("unread"))) == Some(libc::EACCES);
        assert!(
            within(REVOCATION_TIMEOUT, is_denied),
            "{}",
            self.device.log()
        );
        for request in running {
            request.assert_closed(removed_at);
        }
        for path in [
            "/dav/tools/mount",
            "/api/projects/tools",
            "/api/v1/projects/tools",
        ] {
            assert_eq!(
                device
                    .send("GET", path, &[], b"")
                    .expect("the server responds")
                    .status,
                401,
                "{path}"
            );
        }
    }
}

#[track_caller]
fn run(command: &mut Command) {
    process::run(command, timeout_secs()).ok();
}

/// Panics unless both folders have the same files.
#[track_caller]
fn assert_same(one: &Path, other: &Path) {
    run(Command::new("diff").arg("-r").arg(one).arg(other));
}

#[test]
fn team_shares_files_across_every_frontend() {
    if let Some(reason) = missing_requirement(true, &REQUIRED_TOOLS) {
        return skip(&reason);
    }
    let mut world = World::new();
    let source = world.server_env.path("source");
    copy_toolchain(&source);
    world.write_through_each_frontend(&source);
    world.check_viewer_cannot_write();

    let large = Random::seeded().bytes(scaled(16).min(1024) as usize * CHUNK_BYTES);
    let upload = Upload::start(&world.server, EDITOR, ["tools", "large"], &large);
    world.server = upload.finish_despite_crashes(&world.server_env, world.server);
    world.proxy.redirect(Some(world.server.address()));
    world.wait_for_file_in_mount("large", &large);

    world.sync(&source, &large);
    world.share_folder();
    world.revoke_device();
    world.mounted.stop();
    world.server.stop();
    world.device.assert_no_panic();
    world.server_env.assert_no_panic();
}
