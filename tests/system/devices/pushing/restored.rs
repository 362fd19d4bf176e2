//! Tests a server or a device that is restored from a backup: what the other side knows about the time since
//! the backup must not be mixed with later changes.

use crate::support::process::ok;
use crate::support::server::Place;
use crate::support::within;
use crate::support::world::{Device, World};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum time to receive a change. After a while, an offline device retries every 15 s.
const SYNC_LIMIT: Duration = Duration::from_secs(60);
/// The end of each request of a mount for the change feed: `CHANGES` in larder-sync/src/follower.rs.
const FEED: &str = "&limit=1000";

/// Copies the data directory of a place, which no process may have open.
fn back_up(place: &Place) -> PathBuf {
    let backup = place.path("backup");
    ok("cp", &["-a", &text(place.data()), &text(backup.clone())], 60);
    backup
}

fn bring_back(place: &Place, backup: &Path) {
    ok("rm", &["-rf", &text(place.data())], 60);
    ok("cp", &["-a", &text(backup.to_path_buf()), &text(place.data())], 60);
}

fn text(path: PathBuf) -> String {
    path.to_str().expect("test paths are UTF-8").to_owned()
}

/// Backs up the server while neither it nor `device` runs, and starts the server again.
fn backed_up_without(world: &mut World, device: &mut Device) -> PathBuf {
    device.running.take().expect("the device runs").stop();
    world.cut();
    world.server.take().expect("the server runs").stop();
    let backup = back_up(&world.home);
    world.server = Some(world.home.start());
    world.mend();
    backup
}

#[test]
fn a_device_mirrors_a_restored_server_as_it_is() {
    let Some(mut world) = World::new() else { return };
    let put = |world: &World, name: &str, body: &[u8]| {
        world.server().client().ok("PUT", &format!("/dav/home/{name}"), &[], body);
    };
    put(&world, "changes", b"first");
    put(&world, "goes", b"comes back");
    let mut device = world.device();
    assert_eq!(device.read("changes"), b"first");
    let backup = backed_up_without(&mut world, &mut device);
    // The server also loses what it assigns to the device from here on.
    device.mount(&world);
    // All of these changes are lost.
    for round in 0..20 {
        put(&world, "changes", format!("lost {round}").as_bytes());
    }
    put(&world, "lost", b"lost");
    world.server().client().ok("DELETE", "/dav/home/goes", &[], b"");
    assert!(
        within(SYNC_LIMIT, || device.names() == ["changes", "lost"] && device.read("changes") == b"lost 19")
    );
    world.cut();
    world.server.take().expect("the server runs").stop();
    bring_back(&world.home, &backup);
    world.server = Some(world.home.start());
    // The change feed moves past the position that the device has seen last.
    for round in 0..40 {
        put(&world, "new", format!("new {round}").as_bytes());
    }
    world.mend();
    assert!(
        within(SYNC_LIMIT, || device.names() == ["changes", "goes", "new"]),
        "{:?}\n{}",
        device.names(),
        device.place.log()
    );
    assert!(within(SYNC_LIMIT, || device.read("changes") == b"first" && device.read("new") == b"new 39"));
    assert_eq!(device.read("goes"), b"comes back");
    device.write("changes", b"on the device");
    device.write("made", b"on the device");
    device.push();
    assert_eq!(
        (world.get("changes"), world.get("made")),
        (b"on the device".to_vec(), b"on the device".to_vec())
    );
    assert_eq!(device.names(), ["changes", "goes", "made", "new"]);
    world.end(vec![device]);
}

#[test]
fn a_device_misses_what_it_sent_before_it_read_the_feed_again() {
    let Some(mut world) = World::new() else { return };
    let device = world.device();
    device.write("before", b"before");
    device.push();
    world.cut();
    world.server.take().expect("the server runs").stop();
    let backup = back_up(&world.home);
    world.server = Some(world.home.start());
    // The device's position in the feed stays older than the backup.
    world.proxy.cut_requests_to(Some(FEED));
    world.mend();
    device.write("new", b"only here");
    device.push();
    assert_eq!(world.get("new"), b"only here");

    world.cut();
    world.server.take().expect("the server runs").stop();
    bring_back(&world.home, &backup);
    world.server = Some(world.home.start());
    let keeps_its_copy = || {
        let refused = device.place.run(&["free", &text(device.path("new"))], 60);
        assert!(refused.code() != 0 && refused.stderr.contains("nothing was freed"), "{refused}");
    };
    keeps_its_copy();
    world.mend();
    // The device has not read the feed yet.
    keeps_its_copy();
    world.proxy.cut_requests_to(None);
    assert!(within(SYNC_LIMIT, || device.names() == ["before"]), "{:?}", device.names());
    let is_reported = || device.place.log().contains("`larder deleted` lists them");
    assert!(within(SYNC_LIMIT, is_reported), "{}", device.place.log());
    device.place.run(&["restore", &text(device.path("new"))], 60).ok();
    device.push();
    assert_eq!(world.get("new"), b"only here");
    world.end(vec![device]);
}

#[test]
fn a_restored_device_sends_its_new_changes() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    device.write("before", b"before");
    device.push();
    device.running.take().expect("the device runs").stop();
    let backup = back_up(&device.place);
    device.mount(&world);
    for name in ["a", "b", "c"] {
        device.write(name, b"since the backup");
    }
    device.push();
    device.running.take().expect("the device runs").stop();
    bring_back(&device.place, &backup);
    world.cut();
    device.mount(&world);
    device.write("offline", b"without the server");
    world.mend();
    device.push();
    device.write("new", b"with it");
    device.push();
    assert_eq!(
        (world.get("offline"), world.get("new")),
        (b"without the server".to_vec(), b"with it".to_vec())
    );
    assert!(
        within(SYNC_LIMIT, || device.names() == ["a", "b", "before", "c", "new", "offline"]),
        "{:?}",
        device.names()
    );
    world.end(vec![device]);
}

#[test]
fn a_restored_device_changes_and_deletes_what_it_had_sent() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    world.cut();
    for name in ["changed", "deleted"] {
        device.write(name, b"before the backup");
    }
    device.dies();
    let backup = back_up(&device.place);
    device.mount(&world);
    world.mend();
    device.push();
    assert_eq!(world.get("changed"), b"before the backup");
    device.running.take().expect("the device runs").stop();
    bring_back(&device.place, &backup);
    // The backup contains both files as unsent.
    world.cut();
    device.mount(&world);
    device.write("changed", b"after it");
    fs::remove_file(device.path("deleted")).expect("the file is removed");
    world.mend();
    device.push();
    assert_eq!(world.get("changed"), b"after it");
    let deleted = world.server().client().send("GET", "/dav/home/deleted", &[], b"");
    assert_eq!(deleted.expect("the server answers").status, 404);
    assert_eq!(device.names(), ["changed"]);
    world.end(vec![device]);
}

#[test]
fn rules_of_a_restored_server_apply_despite_a_known_version() {
    let Some(mut world) = World::new() else { return };
    for name in ["a", "b"] {
        world.server().client().ok("PUT", &format!("/dav/home/{name}"), &[], b"x");
    }
    let mut device = world.device();
    let id = world.home.json(&["access", "list"], 30)[0]["id"].as_str().expect("there is an id").to_owned();
    let exclude = |world: &World, name: &str| {
        let data = text(world.home.data());
        let add = ["admin", "rules", "--data", &data, "--device", &id, "add", "exclude", name];
        assert_eq!(world.home.json(&add, 30)["version"], 1);
    };
    let backup = backed_up_without(&mut world, &mut device);
    device.mount(&world);
    exclude(&world, "a");
    assert!(within(SYNC_LIMIT, || device.names() == ["b"]), "{:?}", device.names());
    world.cut();
    world.server.take().expect("the server runs").stop();
    bring_back(&world.home, &backup);
    world.server = Some(world.home.start());
    exclude(&world, "b");
    world.mend();
    assert!(within(SYNC_LIMIT, || device.names() == ["a"]), "{:?}\n{}", device.names(), device.place.log());
    world.end(vec![device]);
}
