//! Tests that compressible content crosses the network compressed.

use crate::support::eventually;
use crate::support::server::TestEnv;
use crate::support::world::{World, publish};
use std::fs;
use std::path::PathBuf;

/// Returns a log in which every line mentions `sensor`.
fn log(sensor: &str, lines: usize) -> Vec<u8> {
    let line = |number| {
        format!("{number} the sensor in the {sensor} reports nothing unusual\n").into_bytes()
    };
    (0..lines).flat_map(line).collect()
}

/// Returns a device without a mount, and an empty folder on it.
fn device_with_folder(world: &World) -> (TestEnv, PathBuf) {
    let env = TestEnv::new();
    env.log_in(world.proxy.address());
    let folder = env.path("folder");
    fs::create_dir(&folder).expect("the folder is created");
    (env, folder)
}

/// Asserts that `transfer` moves less than `max_bytes` between the devices and the server.
#[track_caller]
fn assert_traffic_below(world: &World, max_bytes: usize, transfer: impl FnOnce()) {
    let total = || world.proxy.bytes_to_devices() + world.proxy.bytes_to_server();
    let before = total();
    transfer();
    let bytes = total() - before;
    assert!(
        bytes < max_bytes as u64,
        "{bytes} bytes, expected less than {max_bytes}"
    );
}

#[test]
fn mounts_compress_in_both_directions() {
    let Some(world) = World::new() else { return };
    let [down, up] = ["cellar", "attic"].map(|sensor| log(sensor, 60_000));
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/down", &[], &down);
    let device = world.device();
    assert_traffic_below(&world, down.len() / 20, || {
        assert!(device.read("down") == down)
    });
    assert_traffic_below(&world, up.len() / 20, || {
        device.write("up", &up);
        device.push();
    });
    assert!(world.get("up") == up);
    world.shut_down(vec![device]);
}

#[test]
fn folder_sync_compresses_small_files_in_both_directions() {
    let world = World::start_in(TestEnv::new());
    let devices = [(); 2].map(|()| device_with_folder(&world));
    let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    for name in &names {
        fs::write(devices[0].1.join(name), log(name, 80)).expect("the file is written");
    }
    for (env, folder) in &devices {
        // The files have 380 kB. Most of the remaining traffic is their metadata.
        assert_traffic_below(&world, 190_000, || {
            env.run(&["sync", &folder.display().to_string(), "home/logs"], 60)
                .ok();
        });
    }
    for name in &names {
        assert!(fs::read(devices[1].1.join(name)).expect("the file is synced") == log(name, 80));
    }
}

#[test]
fn host_devices_compress_published_files() {
    let world = World::start_in(TestEnv::new());
    let (host, folder) = device_with_folder(&world);
    let content = log("garage", 60_000);
    fs::write(folder.join("log"), &content).expect("the file is written");
    assert_traffic_below(&world, content.len() / 20, || {
        let _process = publish(&host, &folder);
        // A new file is readable once it has stopped changing, and its host has connected.
        let get = || {
            world
                .server()
                .client()
                .send("GET", "/dav/home/shared/log", &[], b"")
        };
        assert!(eventually(
            || get().is_ok_and(|response| response.body == content)
        ));
    });
}
