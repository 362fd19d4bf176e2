//! Tests the history through real frontends: what a device knows about it, and that views of the
//! past, restores and undos are exact whichever frontend made the changes. `larder-drive` has a
//! more thorough model test.

#![cfg(target_os = "linux")]

use crate::support::http::{Client, JSON};
use crate::support::remote::{MIB, RemoteWorld, errno};
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::{Device, World, snapshot_tree};
use crate::support::{eventually, missing_requirement, process, scaled, skip};
use larder_testkit::Random;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const TIMEOUT_SECS: u64 = 300;

/// Every path with its content; `None` for folders.
type Snapshot = BTreeMap<String, Option<Vec<u8>>>;

fn now() -> String {
    jiff::Timestamp::now().to_string()
}

/// Reads the tree through the API, as of `time`.
fn snapshot(client: &mut Client, time: &str) -> Snapshot {
    let mut tree = Snapshot::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        let url = format!("/api/projects/home/entries?path={folder}&at={time}");
        for entry in client.ok("GET", &url, &[], b"").json()["items"]
            .as_array()
            .expect("there is a list")
        {
            let path = entry["path"].as_str().expect("there is a path").to_owned();
            if entry["type"] == "folder" {
                folders.push(path.clone());
                tree.insert(path, None);
            } else {
                let url = format!("/api/projects/home/files/{path}?at={time}");
                tree.insert(path, Some(client.ok("GET", &url, &[], b"").body));
            }
        }
    }
    tree
}

/// Reads the tree in a mount. Returns `None` if the tree changes meanwhile.
fn mounted_tree(root: &Path) -> Option<Snapshot> {
    let mut tree = Snapshot::new();
    let mut folders = vec![root.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).ok()? {
            let path = entry.ok()?.path();
            let content = if path.is_dir() {
                None
            } else {
                Some(fs::read(&path).ok()?)
            };
            tree.insert(path.strip_prefix(root).ok()?.to_str()?.to_owned(), content);
            folders.extend(path.is_dir().then_some(path));
        }
    }
    Some(tree)
}

/// Makes a random change in the mount `root`, or through WebDAV if there is none. Many changes are
/// impossible, for example because their folder does not exist, and fail without any effect.
fn change(random: &mut Random, client: &mut Client, root: Option<&Path>, content: &str) {
    let mut path = || *random.choose(&["a", "b", "c", "a/a", "a/b", "b/a", "a/a/c"]);
    let (from, to) = (path(), path());
    let kind = random.below(9);
    let Some(root) = root else {
        let (method, body) = match kind {
            0..3 => ("PUT", content),
            3..5 => ("MKCOL", ""),
            5 => ("DELETE", ""),
            _ => ("MOVE", ""),
        };
        let headers = [("Destination", &*format!("/dav/home/{to}"))];
        client
            .send(
                method,
                &format!("/dav/home/{from}"),
                &headers,
                body.as_bytes(),
            )
            .expect("a response");
        return;
    };
    let (from, to) = (root.join(from), root.join(to));
    let _ = match kind {
        0..3 => fs::write(from, content),
        3..5 => fs::create_dir(from),
        5 => fs::remove_file(&from).or_else(|_| fs::remove_dir_all(from)),
        6 => fs::hard_link(from, to),
        _ => fs::rename(from, to),
    };
}

fn post(client: &mut Client, endpoint: &str, body: Value) -> Value {
    client
        .ok(
            "POST",
            &format!("/api/projects/home/{endpoint}"),
            &[JSON],
            body.to_string().as_bytes(),
        )
        .json()
}

/// Waits until the server and `device` agree, and returns the time and the tree.
fn settle(world: &World, device: &Device) -> (String, Snapshot) {
    device.push();
    let tree = mounted_tree(&world.server_env.project_root()).expect("the tree is at rest");
    assert!(
        eventually(|| mounted_tree(&device.env.mount_point()).as_ref() == Some(&tree)),
        "{tree:?}"
    );
    (now(), tree)
}

#[test]
fn the_past_is_exact_whichever_frontend_made_the_changes() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let world = World::start_in(TestEnv::new().with_mount(TIMEOUT_SECS * scaled(1)));
    let device = world.device_with_role("editor");
    let (server_mount, device_mount) = (world.server_env.project_root(), device.env.mount_point());
    let mut client = world.server().client();
    let mut random = Random::seeded();
    let mut moments = vec![settle(&world, &device)];
    for round in 0..scaled(4) {
        for step in 0..12 {
            let root = *random.choose(&[None, Some(&*server_mount), Some(&*device_mount)]);
            change(&mut random, &mut client, root, &format!("{round}.{step}"));
            moments.push(settle(&world, &device));
        }

        // The device's user makes several changes, which reach the server together and are undone.
        let (since, before) = moments.last().expect("there is a moment").clone();
        for step in 0..8 {
            change(
                &mut random,
                &mut client,
                Some(&device_mount),
                &format!("{round}.{step} undone"),
            );
        }
        moments.push(settle(&world, &device));
        let undone = post(
            &mut client,
            "undo",
            json!({ "by": "guest", "since": since }),
        );
        moments.push(settle(&world, &device));
        assert_eq!(
            (&moments[moments.len() - 1].1, &undone["problems"]),
            (&before, &json!([]))
        );

        let (time, then) = random.choose(&moments).clone();
        let restored = post(
            &mut client,
            "versions/restore",
            json!({ "path": "", "at": time }),
        );
        let (time, tree) = settle(&world, &device);
        for (path, content) in then {
            let problems = restored["problems"].as_array().expect("there is a list");
            let is_reported = problems.iter().any(|problem| problem["path"] == path);
            assert_eq!(
                tree.get(&path) != Some(&content),
                is_reported,
                "{path}: {restored}"
            );
        }
        moments.push((time, tree));
    }
    for (time, tree) in &moments {
        assert_eq!(&snapshot(&mut client, time), tree, "at {time}");
    }
    world.shut_down(vec![device]);
}

#[test]
fn a_device_uses_the_servers_history_unless_it_is_offline() {
    let Some(world) = World::new() else { return };
    let put = |name: &str, body: &[u8]| {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], body)
    };
    put("doc", b"first");
    put("gone", b"deleted before the first mount");
    world
        .server()
        .client()
        .ok("DELETE", "/dav/home/gone", &[], b"");
    let time = now();
    put("doc", b"second");
    let device = world.device();
    device.write("doc", b"third");
    let [doc, gone] = ["doc", "gone"].map(|name| device.path(name).display().to_string());
    let count = |arguments: &[&str]| device.env.json(arguments, 60).as_array().map(Vec::len);
    assert_eq!(count(&["versions", &doc]), Some(3));

    assert_eq!(
        device
            .env
            .run(&["restore", &doc, "--at", &time], 60)
            .ok()
            .stdout,
        format!("Restored {doc}\n")
    );
    device.env.run(&["restore", &gone], 60).ok();
    assert!(eventually(
        || device.names() == ["doc", "gone"] && device.read("doc") == b"first"
    ));
    let purge = || {
        let mut command = device.env.command(&["versions", "--purge", &doc]);
        process::start(&mut command)
            .feed(PASSWORD.as_bytes())
            .finish(60)
    };
    device.env.run(&["limit", "--metered"], 60).ok();
    device.write("unsent", b"this could have been a rename");
    assert_ne!(
        purge().code(),
        0,
        "the server may know a different file by this path"
    );
    device.env.run(&["limit", "--online"], 60).ok();
    assert_eq!(
        purge().ok().stdout,
        "Permanently removed 3 earlier versions\n"
    );
    assert_eq!(count(&["versions", &doc]), Some(1));

    world.disconnect();
    assert_ne!(purge().code(), 0, "only the server can purge");
    device.write("doc", b"offline");
    let offline = device.env.run(&["restore", &doc], 60).ok();
    assert!(
        offline.stderr.contains("using this device's own history"),
        "{offline}"
    );
    assert_eq!(device.read("doc"), b"first");
    world.reconnect();
    world.shut_down(vec![device]);
}

#[test]
fn offline_version_is_restored_by_the_time_of_its_save() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    device.write("doc", b"morning");
    device.push();
    world.disconnect();
    device.write("doc", b"evening");
    let evening = now();
    // A restart keeps the next save from being merged, without waiting for the content to age.
    device.process.take().expect("the device is running").stop();
    device.mount(&world);
    device.write("doc", b"mistake");
    world.reconnect();
    device.push();

    let doc = device.path("doc").display().to_string();
    let versions = device.env.json(&["versions", &doc], 60);
    assert_ne!(versions[1]["since"], versions[1]["until"], "{versions}");
    let restored = device
        .env
        .run(&["restore", &doc, "--at", &evening], 60)
        .ok();
    assert!(restored.stderr.contains("using version 2"), "{restored}");
    assert_eq!(world.get("doc"), b"evening");

    let past = format!("/dav/home@{evening}/doc");
    let then = world.server().client().ok("GET", &past, &[], b"");
    assert_eq!(then.text(), "morning", "the past never changes");

    let root = device.path("").display().to_string();
    let restore_root = ["restore", &root, "--at", &evening];
    let restored = device.env.run(&restore_root, 60).ok();
    assert!(restored.stderr.contains("reached the server"), "{restored}");
    assert_eq!(world.get("doc"), b"morning");

    world.disconnect();
    let offline = device.env.run(&restore_root, 60);
    assert!(
        offline.stderr.contains("does not have the version"),
        "{offline}"
    );
    world.reconnect();
    world.shut_down(vec![device]);
}

#[test]
fn restored_file_appears_in_a_mount_that_has_just_been_offline() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    world.put("doc", b"text");
    world.send("DELETE", "doc", &[]);
    let device = world.mount();
    assert!(!world.file("doc").exists());

    // Let the delay between the device's attempts grow to its maximum.
    world.proxy.redirect(None);
    world.expire_deadlines_until(|| world.proxy.rejected_connections() > 20);
    world.clock().slow_motion(|| {
        // Let the attempt that is due by now fail too.
        let rejected = world.proxy.rejected_connections();
        world.clock().advance(Duration::from_secs(60));
        assert!(eventually(|| world.proxy.rejected_connections() > rejected));
        world.wait_until_idle();

        world.proxy.redirect(Some(world.server().address()));
        let doc = world.file("doc").display().to_string();
        world.device.run(&["restore", &doc], 60).ok();
        assert!(eventually(|| world.file("doc").exists()));
    });
    world.shut_down(device);
}

#[test]
fn the_past_is_a_read_only_drive_in_every_frontend() {
    if let Some(reason) = missing_requirement(true, &["cp", "diff"]) {
        return skip(&reason);
    }
    let Some(world) = RemoteWorld::in_own_network() else {
        return;
    };
    let present = world.server_env.project_root();
    let film = world.random_bytes(4 * MIB);
    world.put("film", &film);
    fs::create_dir_all(present.join("docs/old")).expect("the folders are created");
    for name in ["docs/letter", "docs/old/script"] {
        fs::write(present.join(name), name).expect("the file is written");
    }
    let mode = fs::Permissions::from_mode(0o750);
    fs::set_permissions(present.join("docs/old/script"), mode).expect("the mode is set");
    fs::hard_link(present.join("docs/letter"), present.join("docs/old/link"))
        .expect("the file is linked");
    symlink("old/script", present.join("docs/symlink")).expect("the symlink is created");
    let describe = |root: &Path| {
        snapshot_tree(&root.join("docs"), |stat| {
            let file = (!stat.is_dir()).then(|| (stat.nlink(), stat.mtime(), stat.mtime_nsec()));
            // A mount of all projects numbers its inodes in blocks of 65,536.
            format!("{} {:o} {file:?}", stat.ino() % 65_536, stat.mode())
        })
    };
    let then = describe(&present);
    let copy = world.device.path("copy");
    process::run(
        Command::new("cp")
            .arg("-a")
            .arg(present.join("docs"))
            .arg(&copy),
        60,
    )
    .ok();
    let past = format!("home@{}", now());

    fs::write(present.join("docs/letter"), "encrypted").expect("the file is written");
    fs::remove_dir_all(present.join("docs/old")).expect("the folder is deleted");
    fs::rename(present.join("docs"), present.join("moved")).expect("the folder is moved");
    world.put("film", b"gone");

    let mut client = world.server().client();
    let listing = client
        .ok("PROPFIND", &format!("/dav/{past}/"), &[("Depth", "1")], b"")
        .text();
    assert!(
        listing.contains("/docs/") && !listing.contains("moved"),
        "{listing}"
    );
    let api = format!("/api/projects/{past}");
    for url in [
        format!("/dav/{past}/docs/letter"),
        format!("{api}/files/docs/letter"),
    ] {
        assert_eq!(client.ok("GET", &url, &[], b"").text(), "docs/letter");
    }
    assert_eq!(
        client
            .ok("GET", &format!("{api}/entries?path=docs"), &[], b"")
            .json()["total"],
        3
    );
    client.ok(
        "COPY",
        &format!("/dav/{past}/docs/old"),
        &[("Destination", "/dav/home/back")],
        b"",
    );
    assert_eq!(
        client.ok("GET", "/dav/home/back/link", &[], b"").text(),
        "docs/letter"
    );
    let into_past = format!("/dav/{past}/new");
    for (method, url, status, text) in [
        ("PUT", &*into_past, 403, "the past is read-only"),
        (
            "DELETE",
            &format!("/dav/{past}/film"),
            403,
            "the past is read-only",
        ),
        ("COPY", "/dav/home/film", 403, "the past is read-only"),
        ("POST", &format!("{api}/undo"), 403, "the past is read-only"),
        ("DELETE", &api, 403, "the past is read-only"),
        (
            "GET",
            &format!("{api}/events"),
            501,
            "not available in a view of the past",
        ),
        (
            "GET",
            "/dav/home@2001-01-01/film",
            400,
            "does not reach back",
        ),
        (
            "GET",
            "/api/projects/home@2200-01-01/files/film",
            400,
            "in the future",
        ),
    ] {
        let response = client
            .send(method, url, &[("Destination", &into_past)], b"")
            .expect("a response");
        let body = response.text();
        assert!(
            response.status == status && body.contains(text),
            "{method} {url}: {} {body}",
            response.status
        );
    }

    let root = world.device.mount_point();
    let too_old = world
        .device
        .run(&["mount", "home@400d", &root.display().to_string()], 60);
    assert!(
        too_old.code() != 0 && too_old.stderr.contains("does not reach back"),
        "{too_old}"
    );
    let device = world
        .device
        .mount_project(&past)
        .unwrap_or_else(|e| panic!("{e}\n{}", world.device.log()));
    process::run(
        Command::new("diff")
            .arg("-r")
            .arg(root.join("docs"))
            .arg(&copy),
        60,
    )
    .ok();
    assert_eq!(describe(&root), then);
    assert_eq!(errno(fs::write(root.join("film"), "")), Some(libc::EROFS));
    let restore = world
        .device
        .run(&["restore", &root.join("film").display().to_string()], 60);
    assert!(
        restore.code() != 0 && restore.stderr.contains("a mount of the past"),
        "{restore}"
    );
    assert_eq!(
        fs::metadata(root.join("film"))
            .expect("the file is listed")
            .len(),
        4 * MIB
    );
    assert!(
        world.wait_until_idle() < MIB,
        "only the files that were opened are fetched"
    );
    assert!(world.read("film").expect("the file is read") == film);
    world.shut_down(device);
}
