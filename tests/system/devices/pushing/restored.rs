//! Tests a server or a device that is restored from a backup. State that the other side acquired
//! after the backup was taken must not get mixed up with changes made after the restore.

use crate::support::process::ok;
use crate::support::server::TestEnv;
use crate::support::within;
use crate::support::world::{Device, World};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum time to receive a change. It allows for a device that has been offline for a while,
/// which retries only every 15 s.
const SYNC_TIMEOUT: Duration = Duration::from_secs(60);
/// The URL suffix of a mount's change feed requests. See `CHANGES` in larder-sync/src/follower.rs.
const FEED_URL_SUFFIX: &str = "&limit=1000";

/// Copies the data directory of `env`. No process may have the directory open.
fn back_up(env: &TestEnv) -> PathBuf {
    let backup = env.path("backup");
    ok(
        "cp",
        &[
            "-a",
            &path_string(env.data_dir()),
            &path_string(backup.clone()),
        ],
        60,
    );
    backup
}

fn restore(env: &TestEnv, backup: &Path) {
    ok("rm", &["-rf", &path_string(env.data_dir())], 60);
    ok(
        "cp",
        &[
            "-a",
            &path_string(backup.to_path_buf()),
            &path_string(env.data_dir()),
        ],
        60,
    );
}

fn path_string(path: PathBuf) -> String {
    path.to_str().expect("test paths are UTF-8").to_owned()
}

/// Stops the server and `device`, backs up the server, and starts the server again.
fn stop_device_and_back_up_server(world: &mut World, device: &mut Device) -> PathBuf {
    device.process.take().expect("the device is running").stop();
    world.disconnect();
    world.server.take().expect("the server is running").stop();
    let backup = back_up(&world.server_env);
    world.server = Some(world.server_env.start());
    world.reconnect();
    backup
}

/// Waits until the device shows a recovery folder and the names `others`. Returns the folder's
/// name.
fn wait_for_recovery(device: &Device, others: &[&str]) -> String {
    let is_done = || match device.names().split_first() {
        Some((first, rest)) => first.starts_with("Recovered from ") && rest == others,
        None => false,
    };
    assert!(
        within(SYNC_TIMEOUT, is_done),
        "{:?}\n{}",
        device.names(),
        device.env.log()
    );
    device.names().remove(0)
}

#[test]
fn device_follows_a_restored_server() {
    let Some(mut world) = World::new() else {
        return;
    };
    let put = |world: &World, name: &str, body: &[u8]| {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], body);
    };
    put(&world, "changes", b"first");
    put(&world, "goes", b"comes back");
    let mut device = world.device();
    assert_eq!(device.read("changes"), b"first");
    let backup = stop_device_and_back_up_server(&mut world, &mut device);
    // The restore will also make the server forget everything that it assigns to the device from
    // here on.
    device.mount(&world);
    // The restore will lose all of these changes.
    for round in 0..20 {
        put(&world, "changes", format!("lost {round}").as_bytes());
    }
    put(&world, "lost", b"lost");
    world
        .server()
        .client()
        .ok("DELETE", "/dav/home/goes", &[], b"");
    assert!(within(SYNC_TIMEOUT, || device.names()
        == ["changes", "lost"]
        && device.read("changes") == b"lost 19"));
    world.disconnect();
    world.server.take().expect("the server is running").stop();
    restore(&world.server_env, &backup);
    world.server = Some(world.server_env.start_restored());
    // Advance the change feed past the device's last known position.
    for round in 0..40 {
        put(&world, "new", format!("new {round}").as_bytes());
    }
    world.reconnect();
    let recovered = wait_for_recovery(&device, &["changes", "goes", "new"]);
    assert!(within(SYNC_TIMEOUT, || device.read("changes") == b"first"
        && device.read("new") == b"new 39"));
    assert_eq!(device.read("goes"), b"comes back");
    device.write("changes", b"on the device");
    device.write("made", b"on the device");
    device.push();
    assert_eq!(
        (world.get("changes"), world.get("made")),
        (b"on the device".to_vec(), b"on the device".to_vec())
    );
    assert_eq!(
        device.names(),
        [&recovered, "changes", "goes", "made", "new"]
    );
    assert_eq!(
        world.get(&format!("{recovered}/changes").replace(' ', "%20")),
        b"lost 19"
    );
    let listed = device
        .env
        .json(&["conflicts", &path_string(device.env.mount_point())], 30);
    assert_eq!(
        (&listed[0]["path"], &listed[0]["over"]),
        (&"/changes".into(), &"recovered".into())
    );
    world.shut_down(vec![device]);
}

#[test]
fn device_keeps_pushed_files_that_a_restored_server_lost() {
    let Some(mut world) = World::new() else {
        return;
    };
    let device = world.device();
    device.write("before", b"before");
    device.push();
    world.disconnect();
    world.server.take().expect("the server is running").stop();
    let backup = back_up(&world.server_env);
    world.server = Some(world.server_env.start());
    // Only the feed can move the cursor of a project that has changed.
    let mut client = world.server().client();
    client.ok("PUT", "/dav/home/other", &[], b"");
    client.ok("DELETE", "/dav/home/other", &[], b"");
    // Drop the device's change feed requests, so that its position in the feed stays older than the
    // backup.
    world.proxy.drop_requests_to(Some(FEED_URL_SUFFIX));
    world.reconnect();
    device.write("new", b"only here");
    device.push();
    assert_eq!(world.get("new"), b"only here");

    world.disconnect();
    world.server.take().expect("the server is running").stop();
    restore(&world.server_env, &backup);
    world.server = Some(world.server_env.start_restored());
    let assert_free_is_rejected = || {
        let rejected = device
            .env
            .run(&["free", &path_string(device.path("new"))], 60);
        assert!(
            rejected.code() != 0 && rejected.stderr.contains("nothing was freed"),
            "{rejected}"
        );
    };
    assert_free_is_rejected();
    world.reconnect();
    // The device has not read the feed yet.
    assert_free_is_rejected();
    world.proxy.drop_requests_to(None);
    let recovered = wait_for_recovery(&device, &["before"]);
    let is_reported = || device.env.log().contains("that the server no longer has");
    assert!(within(SYNC_TIMEOUT, is_reported), "{}", device.env.log());
    device.push();
    assert_eq!(
        world.get(&format!("{recovered}/new").replace(' ', "%20")),
        b"only here"
    );
    device
        .env
        .run(&["restore", &path_string(device.path("new"))], 60)
        .ok();
    device.push();
    assert_eq!(world.get("new"), b"only here");
    world.shut_down(vec![device]);
}

#[test]
fn a_restored_device_sends_its_new_changes() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    device.write("before", b"before");
    device.push();
    device.process.take().expect("the device is running").stop();
    let backup = back_up(&device.env);
    device.mount(&world);
    for name in ["a", "b", "c"] {
        device.write(name, b"since the backup");
    }
    device.push();
    device.process.take().expect("the device is running").stop();
    restore(&device.env, &backup);
    world.disconnect();
    device.mount(&world);
    device.write("offline", b"without the server");
    world.reconnect();
    device.push();
    device.write("new", b"with it");
    device.push();
    assert_eq!(
        (world.get("offline"), world.get("new")),
        (b"without the server".to_vec(), b"with it".to_vec())
    );
    assert!(
        within(SYNC_TIMEOUT, || device.names()
            == ["a", "b", "before", "c", "new", "offline"]),
        "{:?}",
        device.names()
    );
    world.shut_down(vec![device]);
}

#[test]
fn restored_device_can_edit_and_delete_already_pushed_files() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    world.disconnect();
    for name in ["changed", "deleted"] {
        device.write(name, b"before the backup");
    }
    device.kill();
    let backup = back_up(&device.env);
    device.mount(&world);
    world.reconnect();
    device.push();
    assert_eq!(world.get("changed"), b"before the backup");
    device.process.take().expect("the device is running").stop();
    restore(&device.env, &backup);
    // The backup contains both files as unsent.
    world.disconnect();
    device.mount(&world);
    device.write("changed", b"after it");
    fs::remove_file(device.path("deleted")).expect("the file is removed");
    world.reconnect();
    device.push();
    assert_eq!(world.get("changed"), b"after it");
    let deleted = world
        .server()
        .client()
        .send("GET", "/dav/home/deleted", &[], b"");
    assert_eq!(deleted.expect("the server responds").status, 404);
    assert_eq!(device.names(), ["changed"]);
    world.shut_down(vec![device]);
}

#[test]
fn rules_of_a_restored_server_apply_despite_a_known_version() {
    let Some(mut world) = World::new() else {
        return;
    };
    for name in ["a", "b"] {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], b"x");
    }
    let mut device = world.device();
    let id = world.server_env.json(&["access", "list"], 30)[0]["id"]
        .as_str()
        .expect("there is an id")
        .to_owned();
    let exclude = |world: &World, name: &str| {
        let data = path_string(world.server_env.data_dir());
        let add = [
            "rules", "--data", &data, "--device", &id, "add", "exclude", name,
        ];
        assert_eq!(world.server_env.json(&add, 30)["version"], 1);
    };
    let backup = stop_device_and_back_up_server(&mut world, &mut device);
    device.mount(&world);
    exclude(&world, "a");
    assert!(
        within(SYNC_TIMEOUT, || device.names() == ["b"]),
        "{:?}",
        device.names()
    );
    world.disconnect();
    world.server.take().expect("the server is running").stop();
    restore(&world.server_env, &backup);
    world.server = Some(world.server_env.start_restored());
    exclude(&world, "b");
    world.reconnect();
    assert!(
        within(SYNC_TIMEOUT, || device.names() == ["a"]),
        "{:?}\n{}",
        device.names(),
        device.env.log()
    );
    world.shut_down(vec![device]);
}
