//! Tests that `larder umount` sends pending changes, or reports what remains unsent.

use crate::support::world::{Device, MIB, World};

/// Unmounts a device and returns the command's output.
fn unmount(device: &mut Device, arguments: &[&str]) -> String {
    let mount = device.env.mount_point().display().to_string();
    let output = device
        .env
        .run(&[&["umount", &mount], arguments].concat(), 300)
        .ok()
        .stdout;
    device.process.take().expect("the device is running").wait();
    output
}

#[test]
fn unmount_pushes_or_reports_pending_changes() {
    let Some(world) = World::new() else { return };
    let mut device = world.device();
    for text in ["draft", "better", "final"] {
        device.write("letter", text.as_bytes());
    }
    assert_eq!(
        (unmount(&mut device, &[]), world.get("letter")),
        (String::new(), b"final".to_vec())
    );

    device.mount(&world);
    world.disconnect();
    device.write("film", &world.random_bytes(3 * MIB));
    let output = unmount(&mut device, &[]);
    assert!(output.starts_with("Not sent yet: 1 file, 3"), "{output}");

    world.reconnect();
    device.mount(&world);
    let film = world.random_bytes(30 * MIB);
    device.write("film", &film);
    assert_eq!(unmount(&mut device, &["--wait"]), "");
    assert!(world.get("film") == film);
    device.mount(&world);
    world.shut_down(vec![device]);
}

#[test]
fn shutdown_pushes_pending_changes() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    // A large file that is rewritten repeatedly is normally held back from pushes for minutes.
    let mut content = Vec::new();
    for _ in 0..20 {
        content = world.random_bytes(MIB / 4);
        device.write("database", &content);
    }
    device.stop();
    assert!(world.get("database") == content);
    world.shut_down(Vec::new());
}
