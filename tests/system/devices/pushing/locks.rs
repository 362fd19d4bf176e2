//! Tests that devices respect the locks of other clients, and lock the documents that they edit.

use crate::support::eventually;
use crate::support::remote::{RemoteWorld, errno};
use crate::support::world::{Device, World};
use std::fs;
use std::io::Write;
use std::time::Duration;

const FILE: &str = "contract.docx";
const URL: &str = "/dav/home/contract.docx";
const LOCK: &[u8] = b"<lockinfo xmlns='DAV:'><lockscope><exclusive/></lockscope>\
                      <locktype><write/></locktype></lockinfo>";

fn is_locked(device: &Device) -> bool {
    let mut user = [0; 64];
    rustix::fs::getxattr(device.path(FILE), "user.larder.locked_by", &mut user).is_ok()
}

#[test]
fn a_locked_file_is_read_only_while_the_device_is_connected() {
    let Some(world) = World::new() else { return };
    let mut client = world.server().client();
    client.ok("PUT", URL, &[], b"first");
    let device = world.device();
    let mut open = fs::File::options()
        .append(true)
        .open(device.path(FILE))
        .expect("the file opens");
    let locked = client.ok("LOCK", URL, &[("Timeout", "Second-600")], LOCK);
    assert!(eventually(|| is_locked(&device)));

    let path = device.path(FILE);
    device.write("new", b"new");
    assert_eq!(errno(fs::write(&path, "second")), Some(libc::EACCES));
    assert!(rustix::fs::access(&path, rustix::fs::Access::WRITE_OK).is_err());
    assert_eq!(
        errno(fs::rename(device.path("new"), &path)),
        Some(libc::EBUSY)
    );
    assert_eq!(errno(fs::remove_file(&path)), Some(libc::EBUSY));

    // A program that opened the file before it was locked can still save.
    open.write_all(b"!")
        .and_then(|()| open.sync_all())
        .expect("the file is saved");
    drop(open);
    assert_eq!(device.read(FILE), b"first!");

    world.disconnect();
    assert!(eventually(|| fs::write(&path, "offline").is_ok()));
    world.reconnect();
    assert!(eventually(|| is_locked(&device)));

    let token = locked.header("lock-token").expect("there is a token");
    client.ok("UNLOCK", URL, &[("Lock-Token", token)], b"");
    assert!(eventually(|| !is_locked(&device)));
    device.push();
    assert_eq!(world.get(FILE), b"offline");
    world.shut_down(vec![device]);
}

#[test]
fn a_lock_file_locks_its_document_for_everyone_else() {
    let Some(world) = World::new() else { return };
    let mut client = world.server().client();
    client.ok("PUT", URL, &[], b"first");
    let [one, two] = [world.device(), world.device()];
    assert_eq!(one.names(), [FILE]);

    for lock_file in [".~lock.contract.docx#", "~$contract.docx", "~$ntract.docx"] {
        one.write(lock_file, b"anna");
        assert!(eventually(|| is_locked(&two)), "{lock_file}");
        let put = client.send("PUT", URL, &[], b"other");
        assert_eq!(put.expect("the server responds").status, 423);

        // Both ways of saving get through, and the lock moves to the file that replaces the old
        // one.
        one.write(FILE, b"in place");
        one.push();
        one.write("new", lock_file.as_bytes());
        fs::rename(one.path("new"), one.path(FILE)).expect("the file is renamed");
        one.push();
        let has_save = || fs::read(two.path(FILE)).is_ok_and(|body| body == lock_file.as_bytes());
        assert!(eventually(|| has_save() && is_locked(&two)));

        fs::remove_file(one.path(lock_file)).expect("the file is removed");
        assert!(eventually(|| !is_locked(&two)));
    }
    world.shut_down(vec![one, two]);
}

#[test]
fn a_lock_stops_applying_when_the_network_drops_all_packets() {
    let Some(world) = RemoteWorld::with_clock(&[]) else {
        return;
    };
    let mut client = world.server().client();
    client.ok("PUT", URL, &[], b"first");
    client.ok("LOCK", URL, &[("Timeout", "Second-604800")], LOCK);
    let device = world.mount();
    let is_writable = || {
        fs::File::options()
            .write(true)
            .open(world.file(FILE))
            .is_ok()
    };
    assert!(eventually(|| !is_writable()));

    // The device gives up on the stream, and then on a new connection, after 20 seconds each.
    world.proxy.pause_at(Some(0));
    assert!(eventually(|| {
        world.clock().advance(Duration::from_secs(1));
        is_writable()
    }));
    world.proxy.pause_at(None);
    world.shut_down(device);
}
