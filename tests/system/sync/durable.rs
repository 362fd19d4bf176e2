//! A file that arrives is durable before it gets its name, and its name before the run ends. Otherwise, a
//! power cut would leave an empty file that the next run sends to the server.

use super::caseless_disk::CaselessDisk;
use super::writes::{TOP, Writes};
use super::{DAV, Device};
use crate::support::mount::can_mount;
use crate::support::server::Place;

/// Files that arrive together. For more than 16, a run makes the whole file system durable at once, which a
/// file system in user space does not notice.
const FILES: usize = 5;

#[test]
fn files_are_durable_before_they_get_their_names() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let disk = CaselessDisk::mount(&device.place.path("disk"), &device.path(""));
    device.sync(&[]);
    // New files, and then those that replace others.
    for text in ["new", "changed"] {
        for number in 0..FILES {
            client.ok("PUT", &format!("{DAV}/{number}"), &[], text.as_bytes());
        }
        *disk.writes.lock() = Writes::default();
        device.sync(&[]);
        let writes = disk.writes.lock();
        assert!(writes.named >= FILES && writes.early.is_empty(), "{text}: {writes:?}");
        assert!(!writes.pending.contains(&TOP), "{text}: a power cut could take the names back");
        drop(writes);
        assert_eq!(device.read("0"), text);
    }
}
