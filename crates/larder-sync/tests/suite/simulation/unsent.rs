//! Tests content that is in the outbox when a device starts, and that is replaced or deleted before
//! it is sent.

use super::content::content;
use super::device::Device;
use super::link::{Link, ServerChunks};
use super::{ROOT, SETTLE_SECS, name, server_actions};
use larder_sync::ConflictPolicy;
use larder_testkit::Server;
use std::sync::Arc;
use std::time::Duration;

/// A device without faults, and its server.
struct World {
    server: Arc<Server>,
    server_chunks: Arc<ServerChunks>,
    device: Device,
    /// The number of the content that the device has written. That content is large enough that the
    /// device spends an extra request on finding out whether it still has to be uploaded.
    first_content: u64,
}

impl World {
    /// Creates a new device whose user has written `file`.
    fn with_file(file: &str) -> Self {
        let server = Server::new();
        let server_chunks = Arc::<ServerChunks>::default();
        let link = Link::new(server.clone(), server_chunks.clone(), 1);
        let device = Device::new(link, ConflictPolicy::KeepBoth, 1);
        let first_content = (1..)
            .find(|number| content(*number).len() > 100_000)
            .expect("one content in eight is large");
        let world = Self {
            server,
            server_chunks,
            device,
            first_content,
        };
        world.write(file, first_content);
        world
    }

    fn write(&self, file: &str, number: u64) {
        self.device
            .user
            .write(ROOT, name(file), number)
            .expect("the file is written");
    }

    fn restarted(self) -> Self {
        Self {
            device: self.device.crash(false, 2),
            ..self
        }
    }

    /// Sends all changes. Returns the number of content bytes that were uploaded.
    fn send(&mut self) -> u64 {
        let before = self.device.sent_bytes();
        for second in 0..SETTLE_SECS as u64 {
            self.device.upload(Duration::from_secs(second));
            if self
                .device
                .mirror
                .queue_state()
                .expect("outbox is readable")
                .len
                == 0
            {
                return self.device.sent_bytes() - before;
            }
        }
        panic!("changes remain in the outbox");
    }
}

#[test]
fn unsent_content_is_sent_after_a_restart() {
    let mut world = World::with_file("file").restarted();
    assert_eq!(world.send(), content(world.first_content).len() as u64);
}

#[test]
fn content_deleted_after_a_restart_is_not_sent() {
    let mut world = World::with_file("file").restarted();
    world
        .device
        .user
        .remove(&name("file"))
        .expect("the file is removed");
    assert_eq!(world.send(), 0);
}

#[test]
fn content_replaced_after_a_restart_is_not_sent() {
    let mut world = World::with_file("file").restarted();
    let second = world.first_content + 1;
    world.write("file", second);
    assert_eq!(world.send(), content(second).len() as u64);
}

#[test]
fn restored_device_recognizes_files_renamed_since_its_backup() {
    let mut world = World::with_file("part");
    let backup = world.device.backup();
    // The server receives the file under its final name, and never receives its first content.
    world
        .device
        .user
        .rename(name("part"), name("whole"))
        .expect("the file is renamed");
    let contents = [world.first_content + 1, world.first_content + 2];
    world.write("whole", contents[0]);
    assert_eq!(world.send(), content(contents[0]).len() as u64);
    let mut world = World {
        device: world.device.restore(&backup, 2),
        ..world
    };
    world.write("part", contents[1]);
    world.send();
    let on_server = server_actions::readable_contents(&world.server, &world.server_chunks);
    assert!(
        contents.iter().all(|number| on_server.contains(number)),
        "{on_server:?} instead of {contents:?}"
    );
}
