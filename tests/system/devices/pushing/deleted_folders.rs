//! Tests files that are written below folders which the server deletes at the same time, with and
//! without a history.

use crate::support::within;
use crate::support::world::{Device, World};
use serde_json::json;
use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

/// Maximum time to receive a change. It allows for a device that has been offline for a while,
/// which retries only every 15 s.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);

/// State of the device while it is offline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OfflineState {
    Mounted,
    Killed,
}

/// Writes below folders that the server deletes while the device is offline, and then connects the
/// device again.
fn write_below_deleted_folders(mut world: World, purge: bool, state: OfflineState) {
    let mut client = world.server().client();
    for folder in ["D1", "D1/s1", "D1/s1/t"] {
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
    }
    client.ok("PUT", "/dav/home/D1/s1/old", &[], b"first");
    let mut device = world.device();
    assert_eq!(device.read("D1/s1/old"), b"first");
    fs::read_dir(device.path("D1/s1/t"))
        .expect("the folder is listed")
        .for_each(drop);
    world.disconnect();
    let mut file = File::create(device.path("D1/s1/f2")).expect("file was created");
    file.write_all(b"x").expect("the data is written");
    file.sync_all().expect("the file is synced");
    drop(file);
    device.write("D1/s1/old", b"changed");
    fs::create_dir_all(device.path("D1/s1/t/new/deep")).expect("folder was created");
    device.write("D1/s1/t/new/deep/file", b"deep");
    if state == OfflineState::Killed {
        device.kill();
    }
    world
        .server()
        .client()
        .ok("DELETE", "/dav/home/D1", &[], b"");
    if purge {
        world.server_env.run(&["deleted", "--purge"], 60).ok();
    }
    world.crash_and_restart_server();
    if state == OfflineState::Killed {
        device.mount(&world);
    }
    device.push();
    for (path, body) in [
        ("D1/s1/f2", &b"x"[..]),
        ("D1/s1/old", b"changed"),
        ("D1/s1/t/new/deep/file", b"deep"),
    ] {
        assert_eq!(world.get(path), body, "{path}");
        let is_read = |device: &Device| fs::read(device.path(path)).is_ok_and(|read| read == body);
        assert!(
            within(SYNC_TIMEOUT, || is_read(&device)),
            "{path}\n{}",
            device.env.log()
        );
    }
    assert_eq!(
        (device.pending_changes(), &device.push_status()["recovered"]),
        (0, &json!(0))
    );
    let mount = device.env.mount_point().display().to_string();
    let conflicts = device.env.json(&["conflicts", &mount], 30);
    let conflicts = conflicts.as_array().expect("the output is a list");
    let listed = conflicts.iter().map(|c| json!([c["over"], c["path"]]));
    let expected = ["/D1/s1", "/D1/s1/old", "/D1/s1/t"].map(|path| json!(["deleted", path]));
    assert_eq!(Vec::from_iter(listed), expected);
    world.shut_down(vec![device]);
}

#[test]
fn writes_below_deleted_folders_restore_them() {
    let Some(world) = World::new() else { return };
    write_below_deleted_folders(world, false, OfflineState::Mounted);
}

#[test]
fn writes_below_purged_folders_are_sent() {
    let Some(world) = World::new() else {
        return;
    };
    write_below_deleted_folders(world, true, OfflineState::Mounted);
}

#[test]
fn device_offline_longer_than_the_history_sends_everything() {
    let Some(world) = World::new() else {
        return;
    };
    write_below_deleted_folders(world, true, OfflineState::Killed);
}

#[test]
fn an_export_saves_a_paused_edit_whose_folder_someone_else_has_deleted() {
    let Some(world) = World::new() else { return };
    let mut client = world.server().client();
    client.ok("MKCOL", "/dav/home/notes", &[], b"");
    for name in ["notes/old.txt", "gone.txt"] {
        client.ok("PUT", &format!("/dav/home/{name}"), &[], b"first");
    }
    let mut device = world.device();
    assert_eq!(device.read("notes/old.txt"), device.read("gone.txt"));

    world.disconnect();
    device.write("notes/old.txt", b"changed");
    device.write("kept.txt", b"kept");
    device.write("gone.txt", b"deleted on this device");
    for name in ["notes", "kept.txt", "gone.txt"] {
        let path = device.path(name).display().to_string();
        device.env.run(&["pause", &path], 60).ok();
    }
    fs::remove_file(device.path("gone.txt")).expect("the file is deleted");

    client.ok("DELETE", "/dav/home/notes", &[], b"");
    world.reconnect();
    assert!(within(SYNC_TIMEOUT, || device.names() == ["kept.txt"]));

    let data = device.env.json(&["status"], 60)["data"].clone();
    device.process.take().expect("the device runs").stop();
    let target = device.env.path("export");
    let arguments = [data.as_str(), target.to_str()].map(|path| path.expect("it is a path"));
    let export = device.env.run(&["export", arguments[0], arguments[1]], 60);

    let mut rescued = Vec::new();
    for entry in fs::read_dir(target.join("home/lost+found")).expect("files were rescued") {
        let entry = entry.expect("the folder is listed");
        let content = fs::read_to_string(entry.path()).expect("the file is read");
        rescued.push(format!("{}: {content}", entry.file_name().display()));
    }
    rescued.sort();
    assert_eq!(rescued, ["old (unsent).txt: changed"], "{export}");
    assert!(target.join("home/kept.txt").exists(), "{export}");
    world.shut_down(Vec::new());
}
