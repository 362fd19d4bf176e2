//! Tests what becomes of open files after a crash.

use super::device::Device;
use super::faults::FaultyChunks;
use super::world::{RDWR, ROOT, World, name, noise};
use larder_core::{Result, Timestamp};
use larder_drive::backpressure::{
    Backpressure, DeviceDisk, SpaceNeed, SpaceRequest, UploadOutlook,
};
use larder_drive::{Clock, Drive, DriveDeps, DriveSettings, Handle, OpenFlags};
use larder_store::KvCatalog;
use larder_store::catalog::{Attrs, versions};
use larder_store::log::{Headroom, SpaceReservation};
use larder_store::memory::MemoryKv;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const HALF_A_MINUTE: i64 = 30_000_000_000;
const MIB: usize = 1 << 20;

/// The stores of a server, which survive a crash.
#[derive(Default)]
struct Disk {
    kv: Arc<MemoryKv>,
    chunks: Arc<FaultyChunks>,
}

impl Disk {
    fn open(&self) -> Result<DriveDeps> {
        let clock = Clock::manual(Timestamp(1));
        Ok(DriveDeps {
            chunks: self.chunks.clone(),
            catalog: Arc::new(KvCatalog::open(self.kv.clone(), clock.now(), (0, 0))?),
            clock,
            random: |bytes| bytes.fill(7),
        })
    }

    fn start(&self) -> Result<World> {
        Ok(World::from_deps(self.open()?, DriveSettings::default()))
    }

    fn crash(&self, world: World) -> Result<World> {
        drop(world);
        self.collect_garbage()?;
        self.start()
    }

    /// Returns the number of bytes that remain.
    fn collect_garbage(&self) -> Result<usize> {
        let mut live = HashSet::new();
        KvCatalog::open_for_salvage(self.kv.clone()).mark(&*self.chunks, |id| {
            live.insert(*id);
        })?;
        self.chunks.memory.sweep(|id| live.contains(id));
        Ok(self.chunks.size().1 as usize)
    }
}

fn append_and_wait(world: &World, handle: Handle, bytes: &[u8]) -> Result<()> {
    world.mount.append(handle, bytes)?;
    wait(world)
}

fn wait(world: &World) -> Result<()> {
    world.clock.advance(HALF_A_MINUTE);
    world.mount.autosave()
}

fn names(world: &World) -> Result<Vec<String>> {
    let entries = world.mount.list(ROOT, None, 9)?;
    Ok(entries.iter().map(|entry| entry.name.to_string()).collect())
}

#[test]
fn a_new_file_stays_private_and_survives_a_crash() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let (id, handle) = world.create("film");
    let private = Attrs {
        mode: Some(0o600),
        ..Attrs::default()
    };
    world.mount.set_attrs(&world.actor, id, private)?;
    // Long enough for a manifest with pages.
    let film = noise(1, 30 * MIB);
    for part in film.chunks(11 * MIB) {
        append_and_wait(&world, handle, part)?;
    }
    let mtime = world.mount.node(id)?.mtime;
    world.create("too recent");
    world.mount.autosave()?;
    assert!(world.committed("film").is_err());

    let world = disk.crash(world)?;
    assert!(world.committed("film")? == film);
    let node = world.drive.node(id)?;
    assert_eq!((node.mode, node.mtime), (0o600, mtime));
    assert_eq!(names(&disk.crash(world)?)?, ["film"]);
    Ok(())
}

#[test]
fn appended_data_becomes_a_new_version() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let id = world.put("log", b"one")?;
    let handle = world.open(id, RDWR);
    world.mount.write(handle, 0, b"O")?;
    world.mount.flush(handle)?;
    append_and_wait(&world, handle, b" two")?;
    assert_eq!(world.committed("log")?, b"One");

    let world = disk.crash(world)?;
    assert_eq!(world.committed("log")?, b"One two");
    assert_eq!(versions(world.drive.catalog(), id).count(), 2);

    // The notice survives a restart, and ends after a week.
    let world = disk.crash(world)?;
    assert_eq!(world.drive.interrupted_files()?[0].0, id);
    world.clock.advance(8 * 24 * 120 * HALF_A_MINUTE);
    assert_eq!(world.drive.interrupted_files()?, []);
    Ok(())
}

#[test]
fn the_shared_memory_of_sqlite_is_not_unsaved_work() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let [log, index, other] = ["db-wal", "db-shm", "other-shm"].map(|name| world.create(name));
    for (_, handle) in [log, index, other] {
        append_and_wait(&world, handle, b"data")?;
    }

    let listed = HashSet::from_iter(world.drive.unpublished_files()?);
    assert_eq!(HashSet::from([log.0, other.0]), listed);
    assert_eq!(names(&disk.crash(world)?)?, ["db-wal", "other-shm"]);
    Ok(())
}

#[test]
fn a_reused_log_of_sqlite_is_recovered_in_place_unless_its_header_changed() -> Result<()> {
    let log = [&b"\x37\x7f\x06\x82"[..], &[1; 100]].concat();
    for (offset, is_in_place) in [(32, true), (31, false)] {
        let disk = Disk::default();
        let world = disk.start()?;
        let handle = world.open(world.put("db-wal", &log)?, RDWR);
        world.mount.write(handle, offset, b"row")?;
        wait(&world)?;

        let world = disk.crash(world)?;
        let recovered = world.committed("db-wal")?;
        assert_eq!(
            recovered[offset as usize..].starts_with(b"row"),
            is_in_place
        );
        assert_eq!(names(&world)?.len(), if is_in_place { 1 } else { 2 });
    }
    Ok(())
}

#[test]
fn an_unfinished_rewrite_does_not_replace_the_complete_version() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let flags = OpenFlags {
        truncate: true,
        ..RDWR
    };
    world.open(world.put("emptied", b"complete")?, flags);
    let handle = world.open(world.put("file", b"complete")?, RDWR);
    world.mount.write(handle, 0, b"C")?;
    wait(&world)?;
    append_and_wait(&world, handle, b"d")?;

    let world = disk.crash(disk.crash(world)?)?;
    assert_eq!(names(&world)?, ["emptied", "file", "file (kept 1)"]);
    assert_eq!(world.committed("emptied")?, b"complete");
    assert_eq!(world.committed("file")?, b"complete");
    assert_eq!(world.committed("file (kept 1)")?, b"Completed");
    Ok(())
}

#[test]
fn a_failed_recovery_is_repeated_and_keeps_a_newer_version() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let id = world.put("log", b"one")?;
    append_and_wait(&world, world.open(id, RDWR), b" two")?;
    drop(world);

    let mut world = Disk::default().start()?;
    world.drive = Drive::open(disk.open()?, DriveSettings::default())?;
    world.drive.quota().set_limit(3);
    world.drive.recover_open_files();
    assert!(world.drive.unsaved().contains(id));
    world.put("log", b"new")?;

    world.drive.quota().set_limit(100);
    world.drive.recover_open_files();
    assert!(world.drive.unsaved().is_empty());
    assert_eq!(world.committed("log")?, b"new");
    assert_eq!(world.committed("log (kept 1)")?, b"one two");
    Ok(())
}

#[test]
fn published_and_deleted_files_leave_nothing_to_recover() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let [synced, closed, open] = ["synced", "closed", "open"].map(|text| world.create(text).1);
    let old = world.open(world.put("old", b"")?, RDWR);
    for (handle, bytes) in [(synced, b"a"), (closed, b"b"), (open, b"c"), (old, b"d")] {
        append_and_wait(&world, handle, bytes)?;
    }

    world.mount.write(synced, 0, b"A")?;
    world.mount.fsync(synced)?;
    for text in ["closed", "open", "old"] {
        world.mount.unlink(&world.actor, ROOT, &name(text))?;
    }
    world.mount.release(closed)?;
    assert_eq!(disk.collect_garbage()?, 3, "open files keep their content");

    let world = disk.crash(world)?;
    assert_eq!(names(&world)?, ["synced"]);
    assert_eq!(world.committed("synced")?, b"A");
    assert_eq!(disk.collect_garbage()?, 1);
    Ok(())
}

#[test]
fn autosaves_keep_no_overwritten_data_and_skip_idle_files() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let (_, handle) = world.create("image");
    for seed in 1..=3 {
        world.mount.write(handle, 0, &noise(seed, MIB))?;
        wait(&world)?;
        assert_eq!(disk.collect_garbage()?, MIB);
    }

    wait(&world)?;
    assert_eq!(disk.chunks.syncs.load(Ordering::Acquire), 3);
    Ok(())
}

#[test]
fn writes_during_an_autosave_stay_protected() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let (_, handle) = world.create("film");
    let film = noise(1, 9 * MIB);
    world.mount.append(handle, &film[..MIB])?;

    disk.chunks.block_thread("autosave");
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("autosave".into());
        let saving = thread.spawn_scoped(scope, || wait(&world));
        disk.chunks.wait_until_blocked("autosave");
        world.mount.append(handle, &film[MIB..])?;
        disk.chunks.release_thread("autosave");
        saving.expect("the thread starts").join().expect("no panic")
    })?;
    disk.collect_garbage()?;

    // A failed autosave is repeated.
    disk.chunks.full.store(true, Ordering::Release);
    wait(&world).expect_err("the disk is full");
    disk.chunks.full.store(false, Ordering::Release);
    wait(&world)?;
    assert!(disk.crash(world)?.committed("film")? == film);
    Ok(())
}

#[test]
fn a_device_sends_recovered_files_even_if_the_server_removed_them() -> Result<()> {
    let device = Device::new();
    let (_, old) = device.create("old", b"one");
    let location = (ROOT, name("new"));
    let (_, new) = device.mount.create(&device.actor, location, 0o644, RDWR)?;
    device.push();
    device.mount.append(old, b" two")?;
    device.write(new, b"three");
    device.clock.advance(HALF_A_MINUTE);
    device.mount.autosave()?;
    assert_eq!(device.mirror.queue_state()?.len, 0);
    device.server.remove(ROOT, "old");
    device.pull();

    let device = device.restart();
    device.settle(&[]);
    assert_eq!(device.uploaded("old"), b"one two");
    assert_eq!(device.uploaded("new"), b"three");
    Ok(())
}

/// A device's disk on which writers wait forever.
struct FullDisk;

impl DeviceDisk for FullDisk {
    fn headroom(&self) -> Result<Headroom> {
        Ok(Headroom {
            free_bytes: 0,
            floor_bytes: 0,
        })
    }

    fn reservation(&self) -> SpaceReservation {
        SpaceReservation::default()
    }

    fn could_fit(&self, _: u64) -> bool {
        true
    }

    fn request_eviction(&self, _: u64, _: Duration) -> u64 {
        0
    }

    fn has_evicted(&self, _: u64) -> bool {
        true
    }

    fn expedite_uploads(&self) -> UploadOutlook {
        UploadOutlook::Progressing
    }
}

#[test]
fn a_new_file_that_waits_for_space_leaves_no_fragment() -> Result<()> {
    let disk = Disk::default();
    let world = disk.start()?;
    let backpressure = Backpressure::new(Arc::new(FullDisk));
    world.drive.quota().set_backpressure(backpressure);
    let (_, handle) = world.create(".photo.jpg.a1B2c3");
    world.mount.append(handle, b"half")?;

    let request = SpaceRequest {
        need: SpaceNeed::Write(4),
        pid: 1,
        program: "rsync".into(),
        is_interrupted: |_| false,
    };
    world
        .mount
        .wait_for_space(request, Some(handle.at(4)), drop);
    wait(&world)?;

    assert!(names(&disk.crash(world)?)?.is_empty());
    Ok(())
}
