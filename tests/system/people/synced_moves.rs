//! Tests taking files back without a mount: by `mv` into and out of synced folders, which the server
//! sees as an upload and a deletion, and over WebDAV.

use super::team::add_user;
use crate::support::disk::text;
use crate::support::http::Client;
use crate::support::server::{Server, TestEnv};
use crate::support::{eventually, missing_requirement, process, skip};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const TIMEOUT_SECS: u64 = 300;

/// Writes two versions of each of `files` in `folder`, and calls `send` after each version.
fn write_versions(folder: &Path, files: &[&str], send: impl Fn()) {
    for version in ["draft", "final text"] {
        for file in files {
            let path = folder.join(file);
            fs::create_dir_all(path.parent().expect("it has a parent")).expect("it is created");
            fs::write(path, format!("{version} of {file}")).expect("the file is written");
        }
        send();
    }
}

fn mv(from: &Path, to: &Path) {
    process::ok("mv", &[text(from), text(to)], TIMEOUT_SECS);
}

#[test]
fn files_that_move_to_or_from_a_synced_folder_take_their_versions_along() {
    if let Some(reason) = missing_requirement(true, &["fusermount3"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let ben_password = add_user(&env, "ben");
    let laptop = TestEnv::new().with_mount(TIMEOUT_SECS);
    laptop.log_in(server.address());
    let mount = laptop.mount_project(&format!("http://{}/", server.address()));
    let mount = mount.unwrap_or_else(|reason| panic!("{reason}\n{}", laptop.log()));
    let mounted = |path: &str| laptop.mount_point().join(path);

    // Ben ends up with nothing to restore in `home`, and the first versions are in `private`.
    let assert_taken_back = |files: &[&str]| {
        let mut ben = Client::new(server.address(), "ben", &ben_password);
        let mut deleted = || ben.ok("GET", "/api/projects/home/trash", &[], b"").json();
        assert!(
            eventually(|| deleted()["items"] == json!([])),
            "{}",
            deleted()
        );
        for file in files {
            let url = |project| format!("/api/projects/{project}/files/{file}?version=1");
            let left = ben.send("GET", &url("home"), &[], b"");
            assert_eq!(left.expect("the server responds").status, 404, "{file}");
            let first = server.client().ok("GET", &url("private"), &[], b"");
            assert_eq!(first.text(), format!("draft of {file}"));
        }
    };
    let sync = |project: &str| {
        let folder = laptop.path(project);
        laptop
            .run(&["sync", text(&folder), project], TIMEOUT_SECS)
            .ok();
    };
    let push = || {
        laptop.run(&["push", "--wait"], TIMEOUT_SECS).ok();
    };
    let [home, private] = ["home", "private"].map(|project| laptop.path(project));
    for (folder, project) in [(&home, "home"), (&private, "private")] {
        write_versions(folder, &["stays"], || sync(project));
    }

    for (order, [letter, folder, inner]) in [
        (
            ["home", "private"],
            ["letter", "taxes", "taxes/2026/return"],
        ),
        (["private", "home"], ["poem", "doctor", "doctor/may/bill"]),
    ] {
        write_versions(&home, &[letter, inner], || sync("home"));
        mv(&home.join(letter), &private);
        mv(&home.join(folder), &private);
        order.into_iter().for_each(sync);
        assert_taken_back(&[letter, inner]);
    }

    // The file gets a new modification time on its way.
    write_versions(&home, &["will"], || sync("home"));
    mv(&home.join("will"), &private);
    process::ok("touch", &[text(&private.join("will"))], TIMEOUT_SECS);
    ["home", "private"].into_iter().for_each(sync);
    assert_taken_back(&["will"]);

    write_versions(&home, &["diary"], || sync("home"));
    mv(&home.join("diary"), &mounted("private"));
    sync("home");
    push();
    assert_taken_back(&["diary"]);

    write_versions(&mounted("home"), &["notes"], push);
    mv(&mounted("home/notes"), &private);
    push();
    sync("private");
    assert_taken_back(&["notes"]);

    // This is what a Nextcloud client with two folders sends.
    let mut admin = server.client();
    let mut put = |path: &str, content: &str| {
        let url = format!("/remote.php/webdav/{path}");
        admin.ok(
            "PUT",
            &url,
            &[("X-OC-MTime", "1700000000")],
            content.as_bytes(),
        );
    };
    put("home/card", "draft of card");
    put("home/card", "card");
    put("private/card", "card");
    admin.ok("DELETE", "/remote.php/webdav/home/card", &[], b"");
    assert_taken_back(&["card"]);

    // The folder has not synced since the versions arrived, and they are no conflicting change.
    fs::write(private.join("notes"), "edited").expect("the file is written");
    sync("private");
    assert_eq!(
        admin.ok("GET", "/dav/private/notes", &[], b"").text(),
        "edited"
    );
    mount.stop();
    server.stop();
    env.assert_no_panic();
}

/// Returns the users outside `private` who can read earlier versions of `path`.
fn earlier_readers(client: &mut Client, path: &str) -> Value {
    let url = format!("/api/projects/private/readers?path={path}");
    client.ok("GET", &url, &[], b"").json()["earlier_readers"].clone()
}

/// Syncs an empty folder with `private`, which creates that project.
fn create_private_project(server: &Server) {
    let laptop = TestEnv::new();
    laptop.log_in(server.address());
    let folder = laptop.path("private");
    fs::create_dir(&folder).expect("the folder is created");
    laptop
        .run(&["sync", text(&folder), "private"], TIMEOUT_SECS)
        .ok();
}

#[test]
fn a_restart_between_the_deletion_and_the_upload_does_not_hide_the_move() {
    let env = TestEnv::new();
    let server = env.start();
    add_user(&env, "ben");
    create_private_project(&server);
    let mut admin = server.client();
    admin.ok("PUT", "/dav/home/letter", &[], b"draft");
    admin.ok("PUT", "/dav/home/letter", &[], b"final text");
    admin.ok("DELETE", "/dav/home/letter", &[], b"");
    server.stop();

    let server = env.start();
    let mut admin = server.client();
    admin.ok("PUT", "/dav/private/letter", &[], b"final text");
    assert!(eventually(
        || earlier_readers(&mut admin, "letter") == json!([])
    ));

    // Once nobody else is named, the versions must have left.
    let deleted = admin.ok("GET", "/api/projects/home/trash", &[], b"").json();
    assert_eq!(deleted["items"], json!([]));
    let url = "/api/projects/private/files/letter?version=1";
    assert_eq!(admin.ok("GET", url, &[], b"").text(), "draft");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn a_webdav_move_says_who_can_still_read_earlier_versions() {
    let env = TestEnv::new();
    let server = env.start();
    let ben_password = add_user(&env, "ben");
    create_private_project(&server);
    let mut admin = server.client();
    let mut ben = Client::new(server.address(), "ben", &ben_password);
    admin.ok("PUT", "/dav/home/mine", &[], b"text");
    for path in ["/dav/home/bens", "/dav/home/replacement"] {
        ben.ok("PUT", path, &[], b"text");
    }

    let notice = "Moved, but ben can still read earlier versions in the old project's history.\n";
    for (from, to, status, readers, body) in [
        ("mine", "mine", 201, None, ""),
        ("bens", "bens", 201, Some("ben"), notice),
        ("replacement", "mine", 204, Some("ben"), ""),
    ] {
        let (from, to) = (format!("/dav/home/{from}"), format!("/dav/private/{to}"));
        let response = admin.ok("MOVE", &from, &[("Destination", &to)], b"");
        assert_eq!(response.status, status, "{from}");
        assert_eq!(response.header("larder-earlier-readers"), readers, "{from}");
        assert_eq!(response.text(), body, "{from}");
    }
    server.stop();
    env.assert_no_panic();
}

#[test]
fn the_readers_of_a_moved_file_are_not_listed_while_its_deletion_is_unsent() {
    let env = TestEnv::new();
    let server = env.start();
    add_user(&env, "ben");
    let laptop = TestEnv::new();
    laptop.log_in(server.address());
    let [home, private] = ["home", "private"].map(|name| laptop.path(&format!("synced-{name}")));
    let run = |arguments: &[&str]| laptop.run(arguments, TIMEOUT_SECS);
    write_versions(&home, &["trip/letter", "other"], || {
        run(&["sync", text(&home), "home"]).ok();
    });
    fs::create_dir(&private).expect("the folder is created");
    mv(&home.join("trip"), &private);
    run(&["sync", "--keep", text(&private), "private"]).ok();
    run(&["push", "--wait"]).ok();

    let letter = private.join("trip/letter");
    for path in [&letter, &private] {
        let refusal = run(&["share", "readers", text(path)]);
        let is_refused = refusal.stderr.contains("can still read what was moved");
        assert!(refusal.code() != 0 && is_refused, "{refusal}");
    }

    run(&["sync", text(&home), "home"]).ok();
    assert!(eventually(|| {
        let readers = run(&["share", "readers", text(&letter)]).ok();
        readers.stdout.contains("Only members")
    }));
    server.stop();
}

#[test]
fn a_move_into_a_published_folder_names_the_readers_of_the_versions_that_stay() {
    let env = TestEnv::new();
    let server = env.start();
    add_user(&env, "ben");
    create_private_project(&server);
    let laptop = TestEnv::new();
    laptop.log_in(server.address());
    let [home, disk] = ["synced", "disk"].map(|name| laptop.path(name));
    let run = |arguments: &[&str]| laptop.run(arguments, TIMEOUT_SECS).ok();
    let sync = || drop(run(&["sync", text(&home), "home"]));
    write_versions(&home, &["letter", "other"], sync);
    fs::create_dir(&disk).expect("the folder is created");
    mv(&home.join("letter"), &disk);
    sync();
    run(&["publish", text(&disk), "private/disk"]);
    run(&["push", "--wait"]);

    let mut admin = server.client();
    assert_eq!(earlier_readers(&mut admin, "disk/letter"), json!(["ben"]));
    let deleted = admin.ok("GET", "/api/projects/home/trash", &[], b"").json();
    assert_eq!(deleted["items"][0]["name"], "letter");
    server.stop();
}

#[test]
fn the_readers_of_a_moved_file_are_not_listed_while_its_published_folder_holds_the_deletion() {
    let env = TestEnv::new();
    let server = env.start();
    add_user(&env, "ben");
    create_private_project(&server);
    let laptop = TestEnv::new();
    laptop.log_in(server.address());
    let [disk, private] = ["disk", "synced"].map(|name| laptop.path(name));
    let run = |arguments: &[&str]| laptop.run(arguments, TIMEOUT_SECS);
    write_versions(&disk, &["letter"], || {});
    run(&["publish", text(&disk), "home/disk"]).ok();
    run(&["push", "--wait"]).ok();

    // A folder that has lost all its files waits for the user.
    fs::create_dir(&private).expect("the folder is created");
    mv(&disk.join("letter"), &private);
    run(&["sync", text(&private), "private"]).ok();
    let refusal = run(&["share", "readers", text(&private.join("letter"))]);
    let is_refused = refusal.stderr.contains("can still read what was moved");
    assert!(refusal.code() != 0 && is_refused, "{refusal}");
    server.stop();
}
