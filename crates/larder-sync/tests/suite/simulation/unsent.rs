//! Tests content that is in the outbox when a device starts or loses its connection, and that is
//! replaced or deleted before it is sent.

use super::content::content;
use super::device::Device;
use super::link::{Link, ServerChunks};
use super::{ROOT, SETTLE_SECS, name, server_actions};
use larder_store::Catalog;
use larder_sync::ConflictPolicy;
use larder_testkit::Server;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Returns the numbers of contents that are large enough that a device spends extra requests on
/// finding out whether they still have to be uploaded.
fn large_contents() -> impl Iterator<Item = u64> {
    (1..).filter(|number| content(*number).len() > 100_000)
}

/// A device without faults, and its server.
struct World {
    server: Arc<Server>,
    server_chunks: Arc<ServerChunks>,
    link: Arc<Link>,
    device: Device,
    /// The number of the large content that the device has written.
    first_content: u64,
    now: Duration,
}

impl World {
    /// Creates a new device whose user has written `file`.
    fn with_file(file: &str) -> Self {
        let server = Server::new();
        let server_chunks = Arc::<ServerChunks>::default();
        let link = Link::new(server.clone(), server_chunks.clone(), 1);
        let device = Device::new(link.clone(), ConflictPolicy::KeepBoth, 1);
        let first_content = large_contents().next().expect("a content is large");
        let world = Self {
            server,
            server_chunks,
            link,
            device,
            first_content,
            now: Duration::ZERO,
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

    fn step(&mut self) {
        self.device.upload(self.now);
        self.now += Duration::from_secs(1);
    }

    /// Uploads the chunks of all changes, and loses the request that would apply them.
    fn upload_and_disconnect(&mut self) {
        // The first request asks which chunks are missing, and the second one uploads them.
        let link = self.link.clone();
        self.link.during_request(move || {
            let disconnect = {
                let link = link.clone();
                move || link.is_offline.store(true, Ordering::Relaxed)
            };
            link.during_request(disconnect);
        });
        for _ in 0..SETTLE_SECS as u64 {
            self.step();
            if self.link.is_offline.load(Ordering::Relaxed) {
                return;
            }
        }
        panic!("nothing was uploaded");
    }

    /// Sends all changes. Returns the number of content bytes that were uploaded.
    fn send(&mut self) -> u64 {
        let before = self.device.sent_bytes();
        for _ in 0..SETTLE_SECS as u64 {
            self.step();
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

/// Changes two files, loses the request, and changes one of them again. Returns whether each file
/// had changed after each of the server's commits.
fn commits_after_lost_request(rewritten: &str, are_chunks_lost: bool) -> Vec<[bool; 2]> {
    const FILES: [&str; 2] = ["db", "db-log"];
    let mut world = World::with_file(FILES[0]);
    let old = world.first_content;
    world.write(FILES[1], old);
    world.send();

    let mut contents = large_contents().skip(1);
    for (file, number) in FILES.into_iter().zip(&mut contents) {
        world.write(file, number);
    }
    world.upload_and_disconnect();
    world.write(rewritten, contents.next().expect("a content is large"));
    if are_chunks_lost {
        world.server_chunks.sweep(&world.server);
    }

    let commits = Arc::new(Mutex::new(Vec::new()));
    let recorded = commits.clone();
    *world.server.on_commit.lock() = Some(Box::new(move |catalog| {
        recorded.lock().push(FILES.map(|file| {
            let node = catalog.lookup(ROOT, &name(file)).expect("the file exists");
            node.size_bytes() != content(old).len() as u64
        }));
    }));
    world.link.is_offline.store(false, Ordering::Relaxed);
    world.send();
    commits.lock().clone()
}

#[test]
fn a_rewritten_file_does_not_arrive_ahead_of_its_cut_after_a_lost_request() {
    let are_chunks_lost = false;
    let commits = commits_after_lost_request("db-log", are_chunks_lost);
    assert_eq!(commits.first(), Some(&[true, true]), "{commits:?}");
}

#[test]
fn a_cut_does_not_arrive_without_a_rewritten_file_after_a_restart_of_the_server() {
    let are_chunks_lost = true;
    let commits = commits_after_lost_request("db", are_chunks_lost);
    assert_eq!(commits.first(), Some(&[true, true]), "{commits:?}");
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
