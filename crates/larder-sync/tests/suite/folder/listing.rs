//! Tests the cost of listing the server's folder.

use super::{Device, server};
use std::sync::atomic::Ordering;

/// Syncs, and returns the number of requests for anything but content.
fn count_requests(device: &Device) -> usize {
    let before = device.server.request_count();
    device.sync();
    device.server.request_count() - before
}

#[test]
fn requests_do_not_grow_with_the_number_of_folders() {
    let [few, many] = [1, 30].map(|count| {
        let server = server();
        server.tree_page_entries.store(4096, Ordering::Relaxed);
        let devices = [Device::new(&server), Device::new(&server)];
        for number in 0..count {
            devices[0].write(&format!("{}{number}/file", "deep/".repeat(number)), "text");
        }
        let requests = devices.each_ref().map(count_requests);
        assert_eq!(devices[0].snapshot(), devices[1].snapshot());
        requests
    });
    assert_eq!(few, many);
}

#[test]
fn excluded_folders_cost_no_requests() {
    let [few, many] = [1, 30].map(|count| {
        let server = server();
        let [one, mut other] = [Device::new(&server), Device::new(&server)];
        one.write("a/file", "text");
        for number in 0..count {
            one.write(&format!("build/{number}/file"), "text");
        }
        one.sync();
        other.settings.excluded = "build".to_owned();
        let requests = count_requests(&other);
        assert_eq!(other.snapshot().len(), 2);
        requests
    });
    assert_eq!(few, many);
}
