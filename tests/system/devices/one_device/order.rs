//! Tests the server's state when a device disconnects while an application is writing.

use crate::support::world::World;
use std::fs::{self, File, OpenOptions};
use std::io::Write;

/// Number of times that the device disconnects.
const DISCONNECTS: u64 = 8;

/// Checks that the server has the last segment that its manifest names.
fn assert_last_segment_exists(world: &World) {
    let mut client = world.server().client();
    let mut get = |name: &str| {
        let response = client.send("GET", &format!("/dav/home/database/{name}"), &[], b"");
        let response = response.expect("the server responds");
        (response.status == 200).then(|| response.text())
    };
    // The server may still be applying a request that arrived before the connection was cut. A
    // missing segment is a fault only if the manifest has not changed in the meantime.
    while let Some(manifest) = get("MANIFEST") {
        let segment = manifest
            .lines()
            .last()
            .expect("the manifest names a segment");
        if get(segment).is_some() {
            return;
        }
        assert_ne!(
            get("MANIFEST").as_ref(),
            Some(&manifest),
            "segment {segment} is missing"
        );
    }
}

#[test]
fn server_never_gets_a_manifest_before_its_segments() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    fs::create_dir(device.path("database")).expect("the folder is created");
    let write = |mut file: File, text: &str| {
        file.write_all(text.as_bytes())
            .expect("the data is written");
        file.sync_all().expect("the file is synced");
    };
    let mut number = 0;
    for round in 0..DISCONNECTS {
        for _ in 0..20 * (1 + round) {
            number += 1;
            let [old, new] =
                [number - 1, number].map(|number| device.path(&format!("database/{number}")));
            write(
                File::create(new).expect("the segment is created"),
                &"x".repeat(5000),
            );
            let manifest = OpenOptions::new()
                .append(true)
                .create(true)
                .open(device.path("database/MANIFEST"));
            write(
                manifest.expect("the manifest opens"),
                &format!("{number}\n"),
            );
            if number > 1 {
                fs::remove_file(old).expect("the old segment is removed");
            }
        }
        world.disconnect();
        assert_last_segment_exists(&world);
        world.reconnect();
    }
    device.push();
    world.shut_down(vec![device]);
}
