//! Tests that commands treat a mount of all projects as one drive: a path means everything below
//! it, no path means all projects, and printed paths can be pasted.

use super::{TIMEOUT_SECS, Team, read};
use crate::support::eventually;
use crate::support::http::{Client, JSON};
use crate::support::process::{self, ProcessOutput};
use crate::support::server::{TestEnv, binary};
use crate::support::{missing_requirement, skip};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

impl Team {
    fn anna(&self) -> Client {
        Client::new(self.server.address(), "anna", &self.anna_password)
    }

    /// Returns the path of a file in the mount, as an argument for commands.
    fn argument(&self, name: &str) -> String {
        self.file(name).display().to_string()
    }

    /// Like a user, this command does not pass `--data`.
    fn user_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments);
        command.env("HOME", self.device.path("home"));
        command.env_remove("XDG_DATA_HOME");
        command.env_remove("XDG_CONFIG_HOME");
        command
    }

    /// Runs a command in a folder of the mount.
    fn run_in(&self, folder: &str, arguments: &[&str]) -> ProcessOutput {
        let mut command = self.user_command(arguments);
        process::run(command.current_dir(self.file(folder)), TIMEOUT_SECS)
    }

    /// Runs a command in a local folder of the device, and gives it anna's password.
    fn run_as_anna(&self, folder: &str, arguments: &[&str]) -> ProcessOutput {
        let mut command = self.user_command(arguments);
        process::start(command.current_dir(self.device.path(folder)))
            .feed(self.anna_password.as_bytes())
            .finish(TIMEOUT_SECS)
    }

    /// Returns the rules of each project, in the order of the output.
    fn rules(&self) -> Vec<Value> {
        let output = self.run(&["rules", "--in", &self.dir(), "--json"]).ok();
        let parse = |line| serde_json::from_str::<Value>(line).expect("the JSON is valid");
        let lines = output.stdout.lines();
        lines.map(|line| parse(line)["rules"].clone()).collect()
    }

    /// Edits `photos/My Notes` both on the paused device and on the server, and then sends the edit.
    fn cause_conflict(&self) {
        let file = self.file("photos/My Notes");
        assert_eq!(read(&file).as_deref(), Some("first"));
        self.run(&["pause", &self.dir()]).ok();
        fs::write(&file, "mine").expect("the file is written");
        self.owner().ok("PUT", NOTES_URL, &[], b"theirs");
        self.run(&["resume", &self.dir()]).ok();
        self.run(&["push", &self.dir(), "--wait"]);
    }
}

const NOTES_URL: &str = "/dav/photos/My%20Notes";

#[test]
fn printed_paths_can_be_pasted() {
    let Some(team) = Team::start() else { return };
    let mut anna = team.anna();
    anna.ok("PUT", "/dav/photos/old", &[], b"first");
    anna.ok(
        "MOVE",
        "/dav/photos/old",
        &[("Destination", NOTES_URL)],
        b"",
    );
    anna.ok("MKCOL", "/dav/photos/My%20Trips", &[], b"");
    let link = json!({ "path": "My Notes" }).to_string();
    anna.ok(
        "POST",
        "/api/projects/photos/shares",
        &[JSON],
        link.as_bytes(),
    );
    let mounted = team.mount();
    team.cause_conflict();

    let (dir, notes) = (team.dir(), team.argument("photos/My Notes"));
    for arguments in [
        &["status", &*notes][..],
        &["status", "--why-fetched", &notes],
        &["admin", "why", &notes],
        &["conflicts", &dir],
        &["versions", &team.argument("photos/old")],
        &["share", "list", &dir],
        &["undo", &dir, "--since", "1h", "--dry-run"],
        &["restore", &notes, "--version", "1"],
    ] {
        let output = team.run_in("home", arguments).ok();
        assert!(output.stdout.contains(&format!("'{notes}'")), "{output}");
    }

    // A pause names its path only if nothing is being transferred there.
    let trips = team.argument("photos/My Trips");
    let paused = team.run_in("home", &["pause", &trips]).ok();
    assert!(paused.stdout.contains(&format!("'{trips}'")), "{paused}");
    mounted.stop();
    team.shut_down();
}

#[test]
fn rules_change_everything_below_a_path() {
    let Some(team) = Team::start() else { return };
    for folder in ["home/a", "photos/b", "photos/b/c", "photos/b/d"] {
        team.owner()
            .ok("MKCOL", &format!("/dav/{folder}"), &[], b"");
    }
    let mounted = team.mount();
    let run = |command: &str, name: &str| team.run(&[command, &team.argument(name)]);
    let all_rules = || {
        let mut rules = team.rules();
        rules.retain(|rules| *rules != json!([]));
        json!(rules)
    };

    run("pin", "home/a").ok();
    run("pin", "photos/b/c").ok();
    run("exclude", "photos/b/d").ok();
    run("unpin", "photos/b").ok();
    assert_eq!(all_rules(), json!([["pin /a"], ["exclude /b/d"]]));
    run("include", "").ok();
    assert_eq!(all_rules(), json!([["pin /a"]]));

    // A file that stays pinned must not look unpinned.
    run("pin", "").ok();
    run("pin", "photos/b").ok();
    let before = all_rules();
    let refused = run("unpin", "photos/b");
    assert!(
        refused.code() == 1 && refused.stderr.contains("`pin /`"),
        "{refused}"
    );
    assert!(
        team.rules()
            .iter()
            .all(|rules| rules.to_string().contains("\"pin /\""))
    );
    assert_eq!(all_rules(), before);
    run("unpin", "").ok();
    assert_eq!(all_rules(), json!([]));
    mounted.stop();
    team.shut_down();
}

#[test]
fn lists_without_a_path_cover_all_mounts_from_inside_one_project() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", NOTES_URL, &[], b"first");
    let mounted = team.mount();
    team.cause_conflict();
    team.run(&["pin", &team.argument("photos/My Notes")]).ok();

    for command in ["conflicts", "rules"] {
        let output = team.run_in("home", &[command]).ok();
        assert!(output.stdout.contains("My Notes"), "{output}");
    }
    mounted.stop();
    team.shut_down();
}

#[test]
fn an_undo_covers_all_projects_that_the_user_can_edit() {
    let Some(team) = Team::start() else { return };
    team.add_project("archive", "viewer");
    let mut owner = team.owner();
    let urls = ["/dav/home/f", "/dav/photos/f", "/dav/archive/f"];
    for url in urls {
        owner.ok("PUT", url, &[], b"mess");
    }
    let mut statuses = || {
        urls.map(|url| {
            owner
                .send("GET", url, &[], b"")
                .expect("it responds")
                .status
        })
    };
    let mounted = team.mount();

    let undo = ["undo", "--by", "admin", "--since", "1h"];
    let refused = team.run_in("private", &undo);
    assert_eq!(
        refused.stderr.matches("This undoes 1 change").count(),
        2,
        "{refused}"
    );
    assert_eq!(statuses(), [200; 3]);

    let undone = team
        .run_in("private", &[&undo[..], &["--yes"]].concat())
        .ok();
    assert_eq!(statuses(), [404, 404, 200]);

    // Each project has its own last undo, so taking one back needs a path.
    let photos = team.argument("photos");
    assert!(
        undone
            .stdout
            .contains(&format!("`larder undo {photos} --back`")),
        "{undone}"
    );
    assert_eq!(team.run_in("private", &["undo", "--back"]).code(), 2);
    assert_eq!(team.run_in("home", &["undo", "photos", "--back"]).code(), 2);
    team.run_in("private", &["undo", &photos, "--back"]).ok();
    assert_eq!(statuses(), [404, 200, 200]);
    mounted.stop();
    team.shut_down();
}

#[test]
fn the_whole_drive_can_be_fetched_and_restored() {
    let Some(team) = Team::start() else { return };
    let mut anna = team.anna();
    let mut put_all = |content: &[u8]| {
        for project in ["home", "photos", "private"] {
            anna.ok("PUT", &format!("/dav/{project}/f"), &[], content);
        }
    };
    put_all(b"good");
    let time = jiff::Timestamp::now().to_string();
    put_all(b"broken");
    let mounted = team.mount();

    let fetched = team.device.json(&["fetch", &team.dir()], TIMEOUT_SECS);
    let files =
        ["files", "local_files"].map(|field| fetched[field].as_u64().expect("it is a count"));
    assert_eq!(files[0] + files[1], 3, "{fetched}");

    team.run(&["restore", &team.dir(), "--at", &time]).ok();
    for name in ["home/f", "photos/f", "private/f"] {
        assert!(
            eventually(|| read(&team.file(name)).as_deref() == Some("good")),
            "{name}"
        );
    }
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_path_in_the_mount_names_the_servers_side_of_a_copy_or_sync() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let local = team.device.path("local");
    fs::create_dir_all(local.join("back")).expect("the folders are created");
    fs::write(local.join("f"), "content").expect("the file is written");
    let run = |arguments: &[&str]| {
        let mut command = team.device.command(arguments);
        process::run(command.current_dir(&local), TIMEOUT_SECS)
    };

    let copy = team.argument("photos/copied/f");
    let uploaded = run(&["copy", "f", &team.argument("photos/copied")]).ok();
    assert_eq!(uploaded.stdout, format!("Uploaded f to {copy}\n"));
    run(&["copy", &copy, "back"]).ok();
    assert_eq!(read(&local.join("back/f")).as_deref(), Some("content"));

    // A local folder that is named like a project leaves the direction open.
    fs::create_dir(local.join("home")).expect("the folder is created");
    for paths in [["home", &team.argument("photos")], [&copy, "home"]] {
        let refused = run(&["copy", paths[0], paths[1]]);
        assert!(
            refused.code() == 2 && refused.stderr.contains("./home"),
            "{refused}"
        );
    }

    run(&["sync", "back", &team.argument("photos/synced")]).ok();
    let synced = team.owner().ok("GET", "/dav/photos/synced/f", &[], b"");
    assert_eq!(synced.text(), "content");
    mounted.stop();
    team.shut_down();
}

/// Checks that every command with a PATH refuses `photos` in `folder`, and offers `choices`.
#[track_caller]
fn assert_two_meanings(env: &TestEnv, folder: &Path, choices: &[&str]) {
    let local = env.path("local");
    fs::create_dir_all(&local).expect("the folder is created");
    fs::write(local.join("diary"), "secret").expect("the file is written");
    let local = local.display().to_string();

    for arguments in [
        &["sync", &local, "photos"][..],
        &["publish", &local, "photos"],
        &["admin", "schedule", "add", &local, "photos"],
        &["copy", &local, "photos"],
        &["copy", "photos", &local],
        &["share", "add", "photos"],
        &["share", "list", "photos"],
        &["share", "readers", "photos"],
        &["share", "show", "photos"],
        &["search", "text", "photos"],
        &["undo", "photos", "--since", "1h"],
        &["versions", "photos"],
        &["versions", "photos", "--purge"],
        &["deleted", "photos"],
        &["deleted", "photos", "--purge"],
        &["restore", "photos"],
        &["restore", "./a", "--to", "photos"],
        &["status", "photos"],
        &["pin", "photos"],
        &["unpin", "photos"],
        &["exclude", "photos"],
        &["include", "photos"],
        &["rules", "--in", "photos"],
        &["fetch", "photos"],
        &["free", "photos"],
        &["admin", "why", "photos"],
        &["push", "photos"],
        &["limit", "photos"],
        &["transfers", "photos"],
        &["pause", "photos"],
        &["resume", "photos"],
        &["admin", "cancel", "photos"],
        &["conflicts", "photos"],
        &["admin", "events", "photos"],
        &["admin", "forget", "photos"],
        &["admin", "manifest", "photos"],
        &["admin", "stats", "photos"],
        &["admin", "unlock", "photos"],
        &["admin", "url", "photos"],
    ] {
        let refused = process::run(env.command(arguments).current_dir(folder), TIMEOUT_SECS);
        assert!(
            refused.code() == 2 && choices.iter().all(|path| refused.stderr.contains(path)),
            "{arguments:?}: {refused}"
        );
    }
}

#[test]
fn a_path_that_also_starts_with_a_project_is_refused() {
    let Some(team) = Team::start() else { return };
    let mounted = team.mount();
    let choices = ["./photos", &team.argument("photos")];
    assert_two_meanings(&team.device, &team.file("private"), &choices);

    // A path has one meaning if no project has its first name, or in the top folder.
    for (folder, path, url) in [
        ("private", "./photos", "/dav/private/photos/diary"),
        ("private", "notes", "/dav/private/notes/diary"),
        ("", "private/top", "/dav/private/top/diary"),
    ] {
        let source = tempfile::tempdir().expect("the temporary folder is created");
        fs::write(source.path().join("diary"), "secret").expect("the file is written");
        let source = source.path().to_string_lossy();
        let mut sync = team.device.command(&["sync", &source, path]);
        process::run(sync.current_dir(team.file(folder)), TIMEOUT_SECS).ok();
        assert_eq!(team.anna().ok("GET", url, &[], b"").text(), "secret");
    }
    let leaked = team.owner().send("GET", "/dav/photos/diary", &[], b"");
    assert_eq!(leaked.expect("the server responds").status, 404);

    let unknown = team.run(&["share", "add", &team.argument("typo/a")]);
    assert!(
        unknown.stderr.contains("project typo does not exist"),
        "{unknown}"
    );

    // A mount of one project does not list the others, so the server is asked for their names.
    let single = TestEnv::new().with_mount(TIMEOUT_SECS);
    single.log_in(team.server.address());
    let dir = single.mount_point().display().to_string();
    let url = format!("http://{}/home", team.server.address());
    single
        .run(&["mount", &url, &dir, "--daemon"], TIMEOUT_SECS)
        .ok();
    assert_two_meanings(&single, &single.mount_point(), &["./photos"]);

    // Without the server, a relative path still works.
    fs::write(single.mount_point().join("note"), "text").expect("the file is written");
    mounted.stop();
    team.shut_down();
    let mut status = single.command(&["status", "note"]);
    process::run(status.current_dir(&dir), TIMEOUT_SECS).ok();
    single.run(&["umount", &dir], TIMEOUT_SECS).ok();
}

#[test]
fn a_servers_mount_of_one_project_knows_the_other_projects() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let server = env.start();
    env.run(&["project", "add", "photos"], TIMEOUT_SECS).ok();
    server.client().ok("PUT", "/dav/home/note", &[], b"text");
    let dir = env.path("single");
    fs::create_dir(&dir).expect("the folder is created");
    let [source, point] = [env.data_dir(), dir.clone()].map(|path| path.display().to_string());
    env.run(&["mount", &source, &point, "--daemon"], TIMEOUT_SECS)
        .ok();

    let run = |path| process::run(env.command(&["versions", path]).current_dir(&dir), 60);
    let (refused, listed) = (run("photos/a"), run("note"));
    env.run(&["umount", &point], TIMEOUT_SECS).ok();
    assert!(refused.stderr.contains("./photos/a"), "{refused}");
    listed.ok();
}

#[test]
fn a_device_without_a_mount_uses_the_servers_history() {
    let Some(team) = Team::start() else { return };
    let mut anna = team.anna();
    for folder in ["trip", "trip/day"] {
        anna.ok("MKCOL", &format!("/dav/private/{folder}"), &[], b"");
    }
    for name in ["trip/a", "trip/day/b", "trip/day/c", "trip2", "doc", "doc"] {
        anna.ok("PUT", &format!("/dav/private/{name}"), &[], name.as_bytes());
    }
    for name in ["trip/a", "trip/day/b", "trip/day", "trip2"] {
        anna.ok("DELETE", &format!("/dav/private/{name}"), &[], b"");
    }

    team.run_as_anna("", &["deleted", "--purge", "private/trip"])
        .ok();
    let listed = team.run_as_anna("", &["deleted", "private", "--json"]).ok();
    let listed: Value = serde_json::from_str(&listed.stdout).expect("the JSON is valid");
    assert_eq!(listed["deleted"].as_array().map(Vec::len), Some(1));
    for arguments in [
        &["restore", "private/trip2"][..],
        &["versions", "private/doc"],
        &["versions", "private/doc", "--purge"],
        &["undo", "private", "--since", "1h", "--dry-run"],
    ] {
        team.run_as_anna("", arguments).ok();
    }

    team.owner().ok("PUT", "/dav/photos/a", &[], b"");
    team.owner().ok("DELETE", "/dav/photos/a", &[], b"");
    for (arguments, reason) in [
        (&["deleted", "--purge"][..], "only the server"),
        (&["deleted", "--purge", "private/trip"], "nothing was"),
        (&["deleted", "--purge", "photos"], "owner"),
    ] {
        let refused = team.run_as_anna("", arguments);
        assert!(
            refused.code() != 0 && refused.stderr.contains(reason),
            "{refused}"
        );
    }
    team.shut_down();
}

#[test]
fn a_path_in_a_synced_folder_can_be_shared() {
    let Some(team) = Team::start() else { return };
    let folder = team.device.path("Documents");
    fs::create_dir_all(folder.join("photos")).expect("the folder is created");
    fs::write(folder.join("a.pdf"), "text").expect("the file is written");
    let run = |arguments: &[&str]| team.run_as_anna("Documents", arguments);
    run(&["sync", ".", "private/docs"]).ok();
    run(&["share", "readers", "./a.pdf"]).ok();
    run(&["sync", "--keep", ".", "private/docs"]).ok();
    run(&["push", "--wait"]).ok();

    let file = folder.join("a.pdf").display().to_string();
    let outputs = [
        ["share", "add", &file],
        ["share", "show", "./a.pdf"],
        ["share", "readers", "a.pdf"],
        ["share", "list", &file],
    ]
    .map(|arguments| run(&arguments));
    let refused = run(&["share", "add", "photos", "--yes"]);
    run(&["stop"]).ok();

    for output in outputs {
        assert!(output.stdout.contains(" private/docs/a.pdf"), "{output}");
    }
    assert!(refused.stderr.contains("./photos"), "{refused}");
    team.shut_down();
}

#[test]
fn commands_follow_symlinks_that_lead_into_a_mount() {
    let Some(team) = Team::start() else { return };
    let mut anna = team.anna();
    anna.ok("MKCOL", "/dav/photos/trip", &[], b"");
    for content in ["one", "two"] {
        anna.ok("PUT", "/dav/photos/trip/a", &[], content.as_bytes());
    }
    let mounted = team.mount();
    // The first link stands for a `/home` that is a symlink, and the second leads into a project.
    let [top, trip] = [("linked", ""), ("trip", "photos/trip")].map(|(name, target)| {
        let link = team.device.path(name);
        std::os::unix::fs::symlink(team.file(target), &link).expect("the link is created");
        link.display().to_string()
    });
    let note = team.device.path("note");
    fs::write(&note, "note").expect("the file is written");
    let file = format!("{trip}/a");

    for arguments in [
        &["status", &top][..],
        &["limit", &top, "--down", "9MiB/s"],
        &["pin", &file],
        &["versions", &file],
        &["restore", &file, "--version", "1"],
        &["deleted", &trip],
        &["conflicts", &top],
        &["share", "list", &file],
        &["undo", &trip, "--since", "1h", "--dry-run"],
        &["copy", &note.display().to_string(), &trip],
        &["include", &format!("{top}/home")],
        &["push", &top, "--wait"],
    ] {
        team.run(arguments).ok();
    }
    for (name, content) in [("a", "one"), ("note", "note")] {
        let stored = anna.ok("GET", &format!("/dav/photos/trip/{name}"), &[], b"");
        assert_eq!(stored.text(), content);
    }
    mounted.stop();
    team.shut_down();
}

#[test]
fn the_status_of_a_server_covers_all_projects_of_its_mount() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let server = env.start();
    let mut owner = server.client();
    owner.ok("PUT", "/dav/home/a", &[], b"1");
    owner.ok("PUT", "/dav/private/b", &[], b"23");
    let status = || env.json(&["status"], TIMEOUT_SECS);
    // One of the nodes is the root.
    assert_eq!([&status()["nodes"], &status()["used_bytes"]], [3, 3]);

    let letter = env.mount_point().join("private/letter");
    owner.ok(
        "PATCH",
        "/api/projects/private",
        &[JSON],
        br#"{"quota":1000}"#,
    );
    // `fs::write` ignores the error from close(2).
    fs::write(&letter, [7; 1001]).expect("the mount accepts the write");
    let listed = status()["not_stored"].to_string();
    assert!(listed.contains(&letter.display().to_string()), "{listed}");
    assert!(eventually(|| status()["problems"]
        .to_string()
        .contains("not_stored")));

    owner.ok(
        "PATCH",
        "/api/projects/private",
        &[JSON],
        br#"{"quota":null}"#,
    );
    assert!(eventually(|| status()["not_stored"].is_null()));
    server.stop();
    env.assert_no_panic();
}

#[test]
fn a_drive_without_users_has_nothing_to_list_or_undo() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    let [data, dir] = [env.data_dir(), env.mount_point()].map(|path| path.display().to_string());
    fs::create_dir_all(&data).expect("the folder is created");
    env.run(&["mount", &data, &dir, "--daemon"], TIMEOUT_SECS)
        .ok();

    assert_eq!(env.json(&["user", "list"], TIMEOUT_SECS), json!([]));
    let undo = env.run(&["undo", "--since", "1h", "--dry-run"], TIMEOUT_SECS);
    assert!(undo.stderr.contains("cannot edit any project"), "{undo}");
    env.run(&["umount", &dir], TIMEOUT_SECS).ok();
}

#[test]
fn a_device_does_not_count_versions_that_it_does_not_know() {
    let Some(team) = Team::start() else { return };
    for content in [b"one", b"two"] {
        team.owner().ok("PUT", "/dav/home/f", &[], content);
    }
    let mounted = team.mount();

    assert_eq!(
        team.env.json(&["status", "/f"], TIMEOUT_SECS)["versions"],
        2
    );
    let status = team.run(&["status", &team.argument("home/f")]).ok();
    assert!(!status.stdout.contains("Versions"), "{status}");
    mounted.stop();
    team.shut_down();
}

#[test]
fn a_command_without_a_terminal_says_whose_password_it_needs() {
    let Some(team) = Team::start() else { return };
    team.owner().ok("PUT", "/dav/home/f", &[], b"");
    let mounted = team.mount();

    let refused = team.run(&["share", "add", &team.argument("home/f")]);
    assert!(
        refused.stderr.contains("needs the password of anna"),
        "{refused}"
    );
    assert!(
        refused.stderr.contains("hint: run it in a terminal"),
        "{refused}"
    );
    mounted.stop();
    team.shut_down();
}
