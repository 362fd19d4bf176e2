//! Tests files that are written below folders which the server deletes at the same time, with and without a
//! history.

use crate::support::within;
use crate::support::world::{Device, World};
use serde_json::json;
use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

/// Maximum time to receive a change. After a while, an offline device retries every 15 s.
const SYNC_LIMIT: Duration = Duration::from_secs(60);

/// State of the device while it is offline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Away {
    Mounted,
    Dead,
}

/// Writes below folders that the server deletes while the device is offline, and then connects the device
/// again.
fn written_while_they_go(mut world: World, forgets: bool, away: Away) {
    let mut client = world.server().client();
    for folder in ["D1", "D1/s1", "D1/s1/t"] {
        client.ok("MKCOL", &format!("/dav/home/{folder}"), &[], b"");
    }
    client.ok("PUT", "/dav/home/D1/s1/old", &[], b"first");
    let mut device = world.device();
    assert_eq!(device.read("D1/s1/old"), b"first");
    fs::read_dir(device.path("D1/s1/t")).expect("the folder is listed").for_each(drop);
    world.cut();
    let mut file = File::create(device.path("D1/s1/f2")).expect("file was created");
    file.write_all(b"x").expect("the data is written");
    file.sync_all().expect("the file is safe on this device");
    drop(file);
    device.write("D1/s1/old", b"changed");
    fs::create_dir_all(device.path("D1/s1/t/new/deep")).expect("folder was created");
    device.write("D1/s1/t/new/deep/file", b"deep");
    if away == Away::Dead {
        device.dies();
    }
    world.server().client().ok("DELETE", "/dav/home/D1", &[], b"");
    if forgets {
        world.home.run(&["admin", "gc"], 60).ok();
    }
    world.server_dies();
    if away == Away::Dead {
        device.mount(&world);
    }
    device.push();
    for (path, body) in
        [("D1/s1/f2", &b"x"[..]), ("D1/s1/old", b"changed"), ("D1/s1/t/new/deep/file", b"deep")]
    {
        assert_eq!(world.get(path), body, "{path}");
        let is_read = |device: &Device| fs::read(device.path(path)).is_ok_and(|read| read == body);
        assert!(within(SYNC_LIMIT, || is_read(&device)), "{path}\n{}", device.place.log());
    }
    assert_eq!((device.waiting(), &device.not_sent()["recovered"]), (0, &json!(0)));
    let mount = device.place.mount().display().to_string();
    assert_eq!(device.place.json(&["conflicts", &mount], 30), json!([]));
    world.end(vec![device]);
}

#[test]
fn writes_below_deleted_folders_restore_them() {
    let Some(world) = World::new() else { return };
    written_while_they_go(world, false, Away::Mounted);
}

#[test]
fn writes_below_purged_folders_are_sent() {
    let Some(world) = World::configured("history-days = 0\n") else { return };
    written_while_they_go(world, true, Away::Mounted);
}

#[test]
fn a_device_away_longer_than_the_history_sends_everything() {
    let Some(world) = World::configured("history-days = 0\n") else { return };
    written_while_they_go(world, true, Away::Dead);
}
