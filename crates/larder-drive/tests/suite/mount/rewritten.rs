//! Tests which versions of a frequently rewritten file, such as a database, are uploaded: the first
//! immediately, the last once its folder is idle, and only a few in between.

mod consistency;

use super::device::Device;
use super::name;
use super::world::{ROOT, noise};
use larder_core::{Error, ErrorKind};
use larder_drive::Handle;
use larder_store::Catalog;
use larder_store::catalog::{Attrs, Outbox};
use larder_testkit::Request;
use std::sync::atomic::Ordering;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(20);
/// The number of commits that a busy database makes.
const COMMITS: usize = 400;
/// The bytes that each commit adds to the database.
const ROW_BYTES: usize = 1000;
/// The bytes that each commit adds to a write-ahead log: one 4096-byte page. Source:
/// <https://sqlite.org/wal.html>.
const PAGE_BYTES: usize = 4096;
/// The number of commits after which the log is checkpointed into the database and restarts.
const CHECKPOINT_INTERVAL: usize = 100;

#[test]
#[ignore = "slow; tests/run runs it"]
fn few_of_two_thousand_commits_are_uploaded() {
    let device = Device::new();
    let (id, handle) = device.create("database", b"0000");
    device.push_due(TICK);
    assert_eq!(
        device.uploaded("database"),
        b"0000",
        "the first content is uploaded at once"
    );
    let version = || device.server.catalog.node(id).expect("node exists").version;
    let before = version();
    for commit in 0..2000_u32 {
        device.write(handle, format!("{commit:04}").as_bytes());
        device.mount.fsync(handle).expect("the file is synced");
        device.push_due(TICK);
    }
    // The commits span 40 s of simulated time, so uploads are expected after 5, 10 and 20 s.
    assert!(
        version() - before <= 4,
        "{} contents uploaded",
        version() - before
    );
    assert!(
        device.mirror.is_queued(id).expect("outbox is readable"),
        "the deferred change is in the outbox"
    );
    // Once the file is idle, its last version is uploaded.
    (0..600).for_each(|_| device.push_due(TICK));
    assert_eq!(device.uploaded("database"), b"1999");
    device.settle(&[handle]);
    assert_eq!(device.names(), ["database"]);
}

#[test]
fn few_of_two_hundred_journals_are_uploaded() {
    let device = Device::new();
    let before = device.server.created.lock().len();
    for _ in 0..200 {
        let (_, journal) = device.create("journal", b"pages as they were");
        device.push_due(TICK);
        device.mount.release(journal).expect("the handle is closed");
        device.unlink("journal").expect("the name is removed");
        device.push_due(TICK);
    }
    let count = device.server.created.lock().len() - before;
    assert!(count <= 2, "{count} journals uploaded");
    // A file that is not deleted is uploaded once it is idle.
    let (_, journal) = device.create("journal", b"hot");
    (0..600).for_each(|_| device.push_due(TICK));
    assert_eq!(device.uploaded("journal"), b"hot");
    device.settle(&[journal]);
    assert_eq!(device.names(), ["journal"]);
}

#[test]
fn later_changes_do_not_overtake_deferred_ones() {
    let device = Device::new();
    let (id, handle) = device.create("database", b"one");
    device.push_due(TICK);
    device.write(handle, b"two");
    device.mount.fsync(handle).expect("the file is synced");
    // This runs right after the queue was read and all of its entries were deferred. The mode
    // change prevents the two writes from being coalesced.
    let hook_device = device.clone();
    device.faults.after_next_outbox_read(Box::new(move || {
        let attrs = Attrs {
            mode: Some(0o600),
            ..Attrs::default()
        };
        hook_device
            .mount
            .set_attrs(&hook_device.actor, id, attrs)
            .expect("the attributes are set");
        hook_device.write(handle, b"six");
        hook_device.mount.fsync(handle).expect("the file is synced");
    }));
    device.push_due(TICK);
    device.settle(&[handle]);
    assert_eq!(device.names(), ["database"]);
    assert_eq!(device.uploaded("database"), b"six");
}

#[test]
fn occasional_saves_are_uploaded_at_once() {
    let device = Device::new();
    let (_, handle) = device.create("letter", b"draft 0");
    device.push_due(TICK);
    for save in 1..10 {
        device.push_due(Duration::from_secs(5));
        let text = format!("draft {save}");
        device.write(handle, text.as_bytes());
        device.mount.fsync(handle).expect("the file is saved");
        device.push_due(TICK);
        assert_eq!(device.uploaded("letter"), text.as_bytes());
    }
    device.settle(&[handle]);
}

#[test]
fn content_that_changes_during_its_upload_is_sent_once() {
    let device = Device::new();
    device.server.stores_chunks.store(true, Ordering::Relaxed);
    let content = |seed| noise(seed, 50_000);
    let (_, handle) = device.create("database", &content(1));
    device.push_due(TICK);
    for seed in [2, 3] {
        write_at(&device, handle, 0, &content(seed));
        device.push_due(TICK);
    }
    assert_eq!(device.sent_bytes(), 100_000, "the third content waits");
    // This runs right after the queue was read to upload the third content.
    let hook_device = device.clone();
    device.faults.after_next_outbox_read(Box::new(move || {
        write_at(&hook_device, handle, 0, &content(4));
    }));
    device.push_due(Duration::from_secs(2));
    device.push_due(Duration::from_secs(2));
    assert!(
        device.uploaded("database") == content(4),
        "the newest content is uploaded"
    );
    assert_eq!(
        device.sent_bytes(),
        150_000,
        "the third content is not sent"
    );
    device.settle(&[handle]);
}

#[test]
fn failed_uploads_leave_one_content_to_send() {
    let device = Device::new();
    device.server.stores_chunks.store(true, Ordering::Relaxed);
    let (_, handle) = device.create("database", b"one");
    device.push_due(TICK);
    write_at(&device, handle, 0, b"two");
    // The application keeps writing while the connection is down.
    let hook_device = device.clone();
    let mut count = 0_u8;
    *device.server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
        Request::Chunks => {
            count += 1;
            write_at(&hook_device, handle, 0, &[count; 3]);
            Err(Error::unavailable("the line was cut"))
        }
        _ => Ok(()),
    }));
    (0..3).for_each(|_| device.fail_to_push(Duration::from_secs(40)));
    *device.server.fault.lock() = None;
    write_at(&device, handle, 0, b"six");
    let queued = device
        .mirror
        .store
        .queued(0, 9)
        .expect("outbox is readable");
    assert_eq!(
        queued.len(),
        1,
        "all versions are coalesced into one entry: {queued:?}"
    );
    device.settle(&[handle]);
    assert_eq!(
        (device.uploaded("database"), device.sent_bytes()),
        (b"six".to_vec(), 6)
    );
}

#[test]
fn new_file_is_uploaded_despite_continuous_writes() {
    let device = Device::new();
    device.server.stores_chunks.store(true, Ordering::Relaxed);
    let (_, handle) = device.create("log", b"new");
    // The application writes during each request.
    let hook_device = device.clone();
    let mut count = 0_u8;
    *device.server.fault.lock() = Some(Box::new(move |request: Request<'_>| {
        if matches!(request, Request::Chunks) && count < 3 {
            count += 1;
            let exists = hook_device
                .server
                .catalog
                .lookup(ROOT, &name("log"))
                .is_ok();
            assert!(exists || count < 3, "the second attempt succeeds");
            write_at(&hook_device, handle, 0, &[count; 3]);
        }
        Ok(())
    }));
    device.push_due(TICK);
    *device.server.fault.lock() = None;
    device.settle(&[handle]);
    assert_eq!(device.uploaded("log"), [3; 3]);
}

#[test]
fn file_can_be_removed_while_the_server_is_full() {
    let device = Device::new();
    device.server.stores_chunks.store(true, Ordering::Relaxed);
    let (_, handle) = device.create("film", b"one");
    device.push_due(TICK);
    write_at(&device, handle, 0, b"two");
    device.mount.release(handle).expect("the handle is closed");
    let hook_device = device.clone();
    *device.server.fault.lock() = Some(Box::new(move |request: Request<'_>| match request {
        Request::Chunks => {
            hook_device.unlink("film").expect("the name is removed");
            Err(Error::new(ErrorKind::NoSpace, "the server's disk is full"))
        }
        _ => Ok(()),
    }));
    // The removal does not wait for the content to be uploaded.
    device.push();
    *device.server.fault.lock() = None;
    device.settle(&[]);
    assert!(device.names().is_empty());
}

/// Writes like SQLite, which syncs each file before moving on to the next.
fn write_at(device: &Device, handle: Handle, offset: usize, content: &[u8]) {
    let written = device
        .mount
        .write(handle, offset as u64, content)
        .expect("the file is written");
    assert_eq!(written, content.len());
    device.mount.fsync(handle).expect("the file is synced");
}

/// Makes commit `number` of a database with a rollback journal, which exists only during the
/// commit.
fn commit_with_journal(device: &Device, database: Handle, number: usize, duration: Duration) {
    let (_, journal) = device.create("database-journal", b"pages as they were");
    write_at(
        device,
        database,
        number * ROW_BYTES,
        &noise(number as u64, ROW_BYTES),
    );
    device.push_due(duration / 2);
    device.mount.release(journal).expect("the handle is closed");
    device
        .unlink("database-journal")
        .expect("the name is removed");
    device.push_due(duration / 2);
}

/// Makes commit `number` of a database with a write-ahead log.
fn commit_with_log(
    device: &Device,
    [database, log]: [Handle; 2],
    number: usize,
    duration: Duration,
) {
    write_at(
        device,
        log,
        number % CHECKPOINT_INTERVAL * PAGE_BYTES,
        &noise(number as u64, PAGE_BYTES),
    );
    if number % CHECKPOINT_INTERVAL == CHECKPOINT_INTERVAL - 1 {
        let rows = noise(number as u64, CHECKPOINT_INTERVAL * ROW_BYTES);
        write_at(
            device,
            database,
            (number + 1 - CHECKPOINT_INTERVAL) * ROW_BYTES,
            &rows,
        );
    }
    device.push_due(duration);
}

#[test]
fn deleting_unsent_files_frees_their_space() {
    let device = Device::new();
    let (_, note) = device.create("note", b"dear");
    let (id, video) = device.create("film", b"long");
    for handle in [note, video] {
        device.mount.release(handle).expect("the handle is closed");
    }
    device.unlink("film").expect("the name is removed");
    device.tick();
    device.purge();
    assert!(device.mirror.node(id).is_err(), "nothing is left of it");
    device.settle(&[]);
    assert_eq!(device.uploaded("note"), b"dear");
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn busy_database_uploads_at_most_three_times_its_size() {
    for duration in [20, 500].map(Duration::from_millis) {
        for has_log in [false, true] {
            let device = Device::new();
            device.server.stores_chunks.store(true, Ordering::Relaxed);
            let (_, database) = device.create("database", b"header");
            let log = has_log.then(|| device.create("database-wal", b"header").1);
            for number in 0..COMMITS {
                match log {
                    Some(log) => commit_with_log(&device, [database, log], number, duration),
                    None => commit_with_journal(&device, database, number, duration),
                }
                if number % 50 == 49 {
                    // Occasionally the disk is busy, which makes the database look idle.
                    device.push_due(Duration::from_millis(1500));
                }
            }
            if let Some(log) = log {
                device.mount.release(log).expect("the handle is closed");
                device.unlink("database-wal").expect("the name is removed");
            }
            device.settle(&[database]);
            assert_eq!(device.names(), ["database"]);
            let amplification = device.sent_bytes() as f64 / (COMMITS * ROW_BYTES) as f64;
            println!(
                "{amplification:.2} times the size sent, with {duration:?} for a commit, log: {has_log}"
            );
            assert!(
                (1.0..=3.0).contains(&amplification),
                "{amplification:.2} times the size sent"
            );
        }
    }
}
