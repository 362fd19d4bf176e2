//! Tests what a server has when a device disappears while a program writes.

use crate::support::world::World;
use std::fs::{self, File, OpenOptions};
use std::io::Write;

/// Number of times that the device disappears.
const TIMES: u64 = 8;

#[test]
fn a_server_has_the_segments_that_its_manifest_names() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    fs::create_dir(device.path("database")).expect("the folder is created");
    let write = |mut file: File, text: &str| {
        file.write_all(text.as_bytes()).expect("the data is written");
        file.sync_all().expect("the file is safe on this device");
    };
    let mut number = 0;
    for time in 0..TIMES {
        for _ in 0..20 * (1 + time) {
            number += 1;
            let [old, new] = [number - 1, number].map(|number| device.path(&format!("database/{number}")));
            write(File::create(new).expect("the segment is created"), &"x".repeat(5000));
            let manifest =
                OpenOptions::new().append(true).create(true).open(device.path("database/MANIFEST"));
            write(manifest.expect("the manifest opens"), &format!("{number}\n"));
            if number > 1 {
                fs::remove_file(old).expect("the old segment is removed");
            }
        }
        world.cut();
        let manifest = world.server().client().send("GET", "/dav/home/database/MANIFEST", &[], b"");
        let manifest = manifest.expect("the server answers");
        if manifest.status == 200 {
            let text = String::from_utf8(manifest.body).expect("the text is UTF-8");
            world.get(&format!("database/{}", text.lines().last().expect("it names a segment")));
        }
        world.mend();
    }
    device.push();
    world.end(vec![device]);
}
