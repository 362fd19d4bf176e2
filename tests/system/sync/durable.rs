//! Tests that a received file is durable before it is renamed into place, and that the rename is
//! durable before the run finishes. Otherwise a power failure could leave an empty file, which the
//! next run would send to the server.

use super::caseless_disk::CaselessDisk;
use super::writes::{ROOT_INODE, Writes};
use super::{DAV, Device};
use crate::support::mount::can_mount;
use crate::support::server::TestEnv;

/// Number of files that arrive together. With more than 16, a run syncs the whole file system at
/// once, which a FUSE file system cannot observe.
const FILES: usize = 5;

#[test]
fn files_are_synced_to_disk_before_the_rename() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let disk = CaselessDisk::mount(&device.env.path("disk"), &device.path(""));
    device.sync(&[]);
    // First new files, then files that replace existing ones.
    for text in ["new", "changed"] {
        for number in 0..FILES {
            client.ok("PUT", &format!("{DAV}/{number}"), &[], text.as_bytes());
        }
        *disk.writes.lock() = Writes::default();
        device.sync(&[]);
        let writes = disk.writes.lock();
        assert!(
            writes.renamed >= FILES && writes.renamed_before_fsync.is_empty(),
            "{text}: {writes:?}"
        );
        assert!(
            !writes.pending.contains(&ROOT_INODE),
            "{text}: a power failure could undo the renames"
        );
        drop(writes);
        assert_eq!(device.read("0"), text);
    }
}
