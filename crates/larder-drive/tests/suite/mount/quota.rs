//! Tests that a device rejects writes that are known to exceed the project's quota.

use super::device::Device;
use super::world::noise;
use larder_core::{ErrorKind, Result};
use larder_device_proto::QuotaSpace;
use larder_drive::Allocate;
use std::sync::Arc;

fn set_available(device: &Device, available_bytes: u64) {
    *device.server.space.lock() = Some(QuotaSpace {
        used_bytes: 0,
        available_bytes,
    });
}

fn device_with_100_bytes() -> Arc<Device> {
    let device = Device::new();
    set_available(&device, 100);
    device.pull();
    device
}

fn is_over_quota<T>(outcome: Result<T>) -> bool {
    outcome.is_err_and(|error| error.kind() == ErrorKind::QuotaExceeded)
}

#[test]
fn a_change_is_counted_once_on_its_way_to_the_server() -> Result<()> {
    let device = device_with_100_bytes();
    let available = || device.mount.stats().map(|usage| usage.available_bytes);
    let (_, handle) = device.create("file", &noise(1, 10));
    device.mount.append(handle, &noise(2, 20))?;
    assert_eq!(available()?, 70, "in the open file");
    device.mount.release(handle)?;
    device.rename("file", "renamed");
    assert_eq!(available()?, 70, "in the outbox");
    device.push();
    assert_eq!(available()?, 70, "on the server");

    device.unlink("renamed")?;
    let (_, handle) = device.create("canceled", &noise(3, 90));
    device.mount.append(handle, &noise(4, 10))?;
    device.unlink("canceled")?;
    device.mount.release(handle)?;
    assert_eq!(available()?, 100);
    Ok(())
}

#[test]
fn only_growth_beyond_the_quota_is_rejected() -> Result<()> {
    let device = device_with_100_bytes();
    let mount = &device.mount;
    let (id, first) = device.create("first", &noise(1, 60));
    let (_, second) = device.create("second", b"");
    assert!(is_over_quota(mount.append(second, &noise(2, 41))));
    assert!(is_over_quota(mount.allocate(
        second,
        0,
        41,
        Allocate::Extend
    )));
    assert!(is_over_quota(mount.copy_range(
        first.at(0),
        second.at(0),
        60
    )));

    // Holes are free, and so is replacing content.
    mount.write(second, 1 << 30, &noise(2, 40))?;
    assert!(is_over_quota(mount.write(second, 0, b"x")));
    device.write(first, &noise(3, 60));
    mount.set_size(&device.actor, id, 0, Some(first))?;
    device.write(first, &noise(4, 60));
    assert!(is_over_quota(mount.append(first, b"x")));

    // A larger quota applies at once.
    set_available(&device, 101);
    mount.append(first, b"x")?;
    Ok(())
}

#[test]
fn a_copy_by_reference_counts_against_the_quota() -> Result<()> {
    let device = device_with_100_bytes();
    let (id, writer) = device.create("source", &noise(1, 60));
    device.mount.release(writer)?;
    let source = device.mount.open(&device.actor, id, Default::default())?;
    let (_, copy) = device.create("copy", b"");
    assert!(is_over_quota(device.mount.copy_range(
        source.at(0),
        copy.at(0),
        60
    )));
    Ok(())
}

#[test]
fn the_quota_is_known_after_a_restart() -> Result<()> {
    let device = device_with_100_bytes();
    device
        .mount
        .release(device.create("sent", &noise(1, 10)).1)?;
    device.push();
    device
        .mount
        .release(device.create("unsent", &noise(2, 20)).1)?;

    let device = device.restart();
    assert_eq!(device.mount.stats()?.available_bytes, 70);
    let (_, handle) = device.create("large", b"");
    assert!(is_over_quota(device.mount.append(handle, &noise(3, 90))));
    Ok(())
}
