//! Tests that `larder umount` sends what waits, or says what is left.

use crate::support::world::{Device, MIB, World};
use std::time::{Duration, Instant};

/// More than an unmount without a server takes.
const AT_ONCE: Duration = Duration::from_secs(20);

/// Unmounts a device and returns what the command said.
fn unmount(device: &mut Device, arguments: &[&str]) -> String {
    let mount = device.place.mount().display().to_string();
    let said = device.place.run(&[&["umount", &mount], arguments].concat(), 300).ok().stdout;
    device.running.take().expect("the device runs").ended();
    said
}

#[test]
fn unmounting_sends_what_waits_or_says_what_is_left() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    for text in ["draft", "better", "final"] {
        device.write("letter", text.as_bytes());
    }
    assert_eq!((unmount(&mut device, &[]), world.get("letter")), (String::new(), b"final".to_vec()));

    device.mount(&world);
    world.cut();
    device.write("film", &world.random_bytes(3 * MIB));
    let begun = Instant::now();
    let said = unmount(&mut device, &[]);
    assert!(said.starts_with("Not sent yet: 1 file, 3"), "{said}");
    assert!(begun.elapsed() < AT_ONCE, "{:?}", begun.elapsed());

    world.mend();
    device.mount(&world);
    let film = world.random_bytes(30 * MIB);
    device.write("film", &film);
    assert_eq!(unmount(&mut device, &["--wait"]), "");
    assert!(world.get("film") == film);
    device.mount(&world);
    world.end(vec![device]);
}

#[test]
fn a_shutdown_sends_what_waits() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    // A large file that is written again and again would wait for minutes.
    let mut content = Vec::new();
    for _ in 0..20 {
        content = world.random_bytes(MIB / 4);
        device.write("database", &content);
    }
    device.stop();
    assert!(world.get("database") == content);
    world.end(Vec::new());
}
