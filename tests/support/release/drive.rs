//! Checks a drive of a fixture through its running server, without a mount.

use super::request::{ADDRESS, Endpoint, Login};
use super::{Fixture, Machine, TIMEOUT_S, assert_files, item, items, paths, text, time};
use crate::support::server::LineProcess;
use jiff::Timestamp;
use serde_json::Value;
use std::path::Path;
use totp_rs::{Builder, Secret};

const ADMIN: Login = Login::User("admin");
const ANNA: Login = Login::User("anna");
const GUEST: Login = Login::User("guest");
/// A file that every member of `home` can read.
const HOME_FILE: &str = "/dav/home/versions.txt";

/// A running server, and the description of its drive.
pub struct Drive<'a> {
    /// The server's machine.
    pub machine: Machine<'a>,
    /// The drive's part of the manifest.
    pub manifest: &'a Value,
    endpoint: Endpoint,
    _process: Option<LineProcess>,
}

impl<'a> Drive<'a> {
    /// Starts the server of the drive `name` with its own configuration and further `arguments`.
    #[track_caller]
    pub fn start(fixture: &'a Fixture, name: &str, arguments: &[&str]) -> Drive<'a> {
        let machine = fixture.machine(name);
        // The certificate is read first, because it must be the one that the release used.
        let certificates = [
            machine.path(".local/share/larder/tls-cert.pem"),
            fixture.path("keys/certificate.pem"),
        ];
        let endpoint = match certificates.iter().find(|file| Path::new(file).exists()) {
            Some(certificate) if name == "plain" => Endpoint::trusting(certificate),
            _ => Endpoint::plain(),
        };

        machine.ok(&[&["up", "--daemon"], arguments].concat());
        Drive {
            machine,
            manifest: &fixture.manifest["drives"][name],
            endpoint,
            _process: None,
        }
    }

    /// Starts a server that gets the drive `name` from a backup or a cluster, as `arguments` say.
    /// The server of a cluster cannot run as a daemon.
    #[track_caller]
    pub fn start_on(machine: Machine<'a>, name: &str, arguments: &[&str]) -> Drive<'a> {
        let mut command = machine.command(&["up", "--listen", ADDRESS, "--history-days", "36500"]);
        let process = LineProcess::start(command.args(arguments));
        while !process.line(TIMEOUT_S).starts_with("Ready") {}
        Drive {
            manifest: &machine.fixture.manifest["drives"][name],
            machine,
            endpoint: Endpoint::plain(),
            _process: Some(process),
        }
    }

    /// Returns the content of `PROJECT/PATH`, or `None` if it does not exist. An item that cannot
    /// be read has the error as its content.
    pub fn read(&self, path: &str) -> Option<Vec<u8>> {
        let response = self
            .endpoint
            .send(ADMIN, "GET", &format!("/dav/{path}"), "");
        (response.status != 404).then_some(response.body)
    }

    /// Creates the file `PROJECT/PATH`.
    #[track_caller]
    pub fn create(&self, path: &str, content: &str) {
        let path = format!("/dav/{path}");
        assert_eq!(self.endpoint.send(ADMIN, "PUT", &path, content).status, 201);
    }

    /// Returns the names in the folder `PROJECT/PATH`, sorted and percent-encoded.
    #[track_caller]
    pub fn names(&self, folder: &str) -> Vec<String> {
        let folder = format!("/dav/{folder}/");
        let listing = self.endpoint.send(ADMIN, "PROPFIND", &folder, "");
        assert_eq!(listing.status, 207, "{folder}: {}", listing.text());

        let listing = listing.text();
        let mut names = Vec::new();
        for rest in listing.split(&format!("href>{folder}")).skip(1) {
            let name = rest.split(['<', '/']).next().unwrap_or_default();
            if !name.is_empty() {
                names.push(name.to_owned());
            }
        }
        names.sort();
        names.dedup();
        names
    }

    /// Returns the response of the REST API to the admin's GET request.
    #[track_caller]
    pub fn api(&self, path: &str) -> Value {
        self.endpoint.get(ADMIN, &format!("/api/{path}")).json()
    }

    /// Checks the files that the drive had when it was packed.
    #[track_caller]
    pub fn assert_files(&self) {
        assert_files(&self.manifest["files"], |path| self.read(path));
    }

    /// Checks everything but the invitation. This uses up codes and restores files, so it works once.
    pub fn assert_whole(&self) {
        self.assert_files();
        self.assert_accounts();
        self.assert_second_factors();
        self.assert_history();

        let projects = &self.manifest["projects"];
        if !projects.is_null() {
            self.assert_projects(projects);
            self.assert_app_passwords(projects);
            self.assert_links(projects);
            self.assert_administration();
        }
        self.machine.ok(&["admin", "scrub"]);
    }

    /// Checks that every password and device token gives the access that it gave.
    pub fn assert_accounts(&self) {
        let tablet = Login::Secret("anna", text(&self.manifest["device_token"]));
        for (login, may_write) in [(ADMIN, true), (ANNA, true), (tablet, true), (GUEST, false)] {
            assert_eq!(self.endpoint.get(login, HOME_FILE).text(), "three\n");

            let created = self.endpoint.status(login, "PUT", "/dav/home/new.txt");
            assert_eq!(created, if may_write { 201 } else { 403 }, "{login:?}");
            let deleted = self.endpoint.status(ADMIN, "DELETE", "/dav/home/new.txt");
            assert_eq!(deleted, if may_write { 204 } else { 404 }, "{login:?}");
        }
        let wrong = Login::Secret("anna", "not her password");
        assert_eq!(self.endpoint.status(wrong, "GET", HOME_FILE), 401);
        let devices = self.api("devices");
        assert_eq!(item(&devices["items"], "name", "tablet")["user"], "anna");

        let limits = self.machine.json(&["limit", "--data", &self.data_dir()]);
        assert_eq!(limits["down"], "70MiB/s", "{limits}");
        assert_eq!(limits["up"], "60MiB/s", "{limits}");
        assert_eq!(limits["users"]["anna"]["down"], "30MiB/s", "{limits}");
    }

    fn data_dir(&self) -> String {
        self.machine.path(".local/share/larder")
    }

    fn assert_second_factors(&self) {
        let factor = &self.manifest["second_factor"];
        if factor.is_null() {
            return;
        }

        let refusal = self.endpoint.send(Login::User("ben"), "GET", "/api/me", "");
        assert_eq!(refusal.json()["code"], "second-factor-required");

        let secret = Secret::try_from_base32(text(&factor["secret"])).expect("the secret is valid");
        let totp = Builder::new().with_secret(secret).build();
        // The next code, because a new fixture may have used the current one.
        let time = Timestamp::now().as_second() + self.machine.fixture.clock_offset_s + 30;
        let code = totp.expect("the secret is usable").generate(time as u64);
        for code in [&code.to_string(), text(&factor["recovery_code"])] {
            self.endpoint.get(Login::WithCode("ben", code), "/api/me");
        }

        if let Some(name) = self.manifest["passkey"].as_str() {
            let passkeys = self.endpoint.get(ANNA, "/api/auth/passkeys").json();
            item(&passkeys["items"], "name", name);
        }
    }

    fn assert_history(&self) {
        // Without `--data`, a command would prefer the `home` that another test has mounted.
        let data = self.data_dir();
        let restore = |arguments: &[&str]| {
            self.machine
                .ok(&[&["restore", "--data", &data], arguments].concat());
        };

        let properties = self.endpoint.send(ADMIN, "PROPFIND", HOME_FILE, "").text();
        assert!(properties.contains(">blue<"), "{properties}");
        assert_files(&self.manifest["first_versions"], |path| {
            let copy = format!("{path}.first");
            restore(&[path, "--version", "1", "--to", &copy]);
            self.read(&copy)
        });

        // What is in a desktop's trash is a deleted file like any other, and leaves no folder.
        let names = self.names("home");
        assert!(
            names.iter().all(|name| !name.starts_with(".Trash")),
            "{names:?}"
        );
        let made_at = self.machine.fixture.made_at();
        let deleted = self.machine.json(&["deleted", "home", "--data", &data]);
        for path in paths(&self.manifest["deleted"]) {
            let name = path.split('/').nth(1).expect("the path is in a project");
            let entry = item(&deleted["deleted"], "path", name);
            assert!(time(&entry["deleted_at"]) <= made_at, "{entry}");
            if let Some(author) = self.manifest["deleted_by"][name].as_str() {
                assert_eq!(entry["by"]["user"], author, "{entry}");
            }
            restore(&[&format!("home/{name}")]);
        }
        assert_files(&self.manifest["deleted"], |path| self.read(path));
    }

    fn assert_projects(&self, manifest: &Value) {
        let projects = self.machine.json(&["project", "list"]);
        let photos = item(&projects, "name", "photos");
        assert_eq!(photos["quota"], 1 << 30, "{photos}");
        assert_eq!(photos["history_days"], 36_000, "{photos}");
        let members = self.machine.json(&["project", "member", "list", "photos"]);
        assert_eq!(items(&members).len(), 2, "{members}");
        assert_eq!(item(&members, "user", "anna")["role"], "editor");

        let name = text(&manifest["member_name"]).replace(' ', "%20");
        let photo = format!("/dav/{name}/beach.txt");
        assert_eq!(self.endpoint.get(ANNA, &photo).text(), "sand\n");
        assert_eq!(self.endpoint.status(GUEST, "GET", &photo), 404);

        self.machine.ok(&["project", "restore", "retired"]);
        let file = self.endpoint.get(ADMIN, "/dav/retired/file.txt");
        assert_eq!(file.text(), "in a deleted project\n");

        if let Some(name) = manifest["private_file"].as_str() {
            let file = format!("/dav/private/{name}");
            assert_eq!(self.endpoint.get(ANNA, &file).text(), "only for anna\n");
            assert_eq!(self.endpoint.status(ADMIN, "GET", &file), 404);
        }
        if let Some(name) = manifest["star"].as_str() {
            item(&self.api("stars")["items"], "name", name);
        }
    }

    fn assert_app_passwords(&self, manifest: &Value) {
        let reader = Login::Secret("anna", text(&manifest["read_token"]));
        assert_eq!(self.endpoint.get(reader, HOME_FILE).text(), "three\n");
        assert_eq!(self.endpoint.status(reader, "MKCOL", "/dav/home/new"), 403);

        let writer = Login::Secret("admin", text(&manifest["write_token"]));
        assert_eq!(
            self.endpoint.status(writer, "MKCOL", "/dav/photos/new"),
            201
        );
        assert_eq!(self.endpoint.status(writer, "GET", HOME_FILE), 404);
    }

    fn assert_links(&self, manifest: &Value) {
        let link = |key: &str, name: &str| format!("/s/{}/{name}", text(&manifest[key]));
        let photo = link("file_link", "beach.txt");
        assert_eq!(self.endpoint.get(Login::Nobody, &photo).text(), "sand\n");

        let ticket = link("folder_link", "ticket.txt");
        let with_password = self.endpoint.get(Login::User("link"), &ticket);
        assert_eq!(with_password.text(), "Gate B12, seat 23A\n");
        assert_eq!(self.endpoint.status(Login::Nobody, "GET", &ticket), 403);

        let scan = link("upload_link", "scan.txt");
        assert!(
            self.endpoint
                .send(Login::Nobody, "PUT", &scan, "scan")
                .is_success()
        );
        assert_eq!(self.read("home/inbox/scan.txt"), Some(b"scan".into()));
    }

    /// Checks that a shared selection shows a photo only while its original exists unchanged.
    pub fn assert_selection(&self) {
        let shares = &self.machine.fixture.manifest["shares"];
        let read_as_guest = |name: &str| {
            let path = format!("/s/{}/{name}", text(&shares["selection_link"]));
            let response = self.endpoint.send(Login::Nobody, "GET", &path, "");
            (response.status != 404).then_some(response.body)
        };
        assert_files(&shares["selection"], read_as_guest);
        assert_eq!(self.names("private/Shared%20photos/Party").len(), 5);

        for (original, copy) in [
            ("home/other.jpg", "renamed.jpg"),
            ("private/own.jpg", "own.jpg"),
        ] {
            let original = format!("/dav/{original}");
            assert_eq!(self.endpoint.status(ADMIN, "DELETE", &original), 204);
            assert_eq!(read_as_guest(copy), None, "{copy}");
        }
        assert_eq!(read_as_guest("kept.jpg"), Some(b"kept\n".into()));
    }

    /// Checks that a new link needs a confirmation to show a guest's upload, but not an older file.
    pub fn assert_hidden_upload(&self) {
        let share = ["share", "add", "home/inbox", "--json"];
        let refusal = self.machine.run(&share);
        let is_explained = refusal.to_string().contains("uploads-would-be-readable");
        assert!(refusal.code() != 0 && is_explained, "{refusal}");

        let upload = "/dav/home/inbox/scan.txt";
        assert_eq!(self.endpoint.status(ADMIN, "DELETE", upload), 204);
        self.machine.ok(&share);
    }

    /// Checks that a browser is still logged in, and that an unfinished upload continues.
    pub fn assert_session_and_upload(&self) {
        let shares = &self.machine.fixture.manifest["shares"];
        let cookie = format!("Cookie: {}\r\n", text(&shares["cookie"]));
        let me = self
            .endpoint
            .send_with(Login::Nobody, "GET", "/api/me", &cookie, "");
        assert_eq!(me.status, 200, "{}", me.text());

        let upload = format!("/api/tus/{}", text(&shares["upload"]));
        let headers = "Tus-Resumable: 1.0.0\r\nUpload-Offset: 11\r\n\
                       Content-Type: application/offset+octet-stream\r\n";
        let sent = self
            .endpoint
            .send_with(ADMIN, "PATCH", &upload, headers, "second half");
        assert_eq!(sent.status, 204, "{}", sent.text());
        assert_eq!(
            self.read("home/resumed.txt"),
            Some(b"first half second half".into())
        );
    }

    /// Checks the invitation, which lasts a year at most, and ends when a backup is restored.
    pub fn assert_invitation(&self) {
        if let Some(secret) = self.manifest["projects"]["invitation"].as_str() {
            let invitation = self
                .endpoint
                .get(Login::Nobody, &format!("/api/invites/{secret}"))
                .json();
            assert_eq!(invitation["role"], "viewer", "{invitation}");
        }
    }

    fn assert_administration(&self) {
        let users = self.machine.json(&["user", "list"]);
        assert_eq!(item(&users, "name", "admin")["server_role"], "admin");
        assert_eq!(item(&users, "name", "anna")["server_role"], "user");
        assert_eq!(item(&users, "name", "anna")["quota"], 2_u64 << 30);
        assert_eq!(item(&users, "name", "former")["state"], "disabled");
        assert_eq!(
            self.endpoint
                .status(Login::User("former"), "GET", HOME_FILE),
            401
        );

        let tasks = self
            .machine
            .json(&["admin", "schedule", "list", "--of-server"]);
        assert_eq!(item(&tasks, "task", "audit_report")["time_of_day"], "04:00");

        let audit = self.machine.json(&["admin", "audit", "--limit", "1000"]);
        let is_addition =
            |event: &Value| event["event"] == "user-added" && event["object"] == "anna";
        assert!(items(&audit["events"]).iter().any(is_addition), "{audit}");
        // No fixture has ever had a proxy.
        assert!(!audit.to_string().contains("trusted-proxy"), "{audit}");
    }
}
