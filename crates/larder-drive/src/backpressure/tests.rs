//! Tests who waits, and for how long. The system tests in `devices::small_disk` use a real disk.

use super::UploadOutlook::{Failing, Progressing, Stopped};
use super::*;
use std::sync::mpsc::{Receiver, channel};

const MIB: u64 = 1 << 20;
const FLOOR: u64 = 32 * MIB;
const COPY: u32 = 1;
const EDITOR: u32 = 2;

struct Disk {
    free_bytes: u64,
    evictable_bytes: u64,
    is_evictor_busy: bool,
    outlook: UploadOutlook,
}

impl DeviceDisk for Mutex<Disk> {
    fn headroom(&self) -> Result<Headroom> {
        Ok(Headroom {
            free_bytes: self.lock().free_bytes,
            floor_bytes: FLOOR,
        })
    }

    fn reservation(&self) -> SpaceReservation {
        SpaceReservation::default()
    }

    fn could_fit(&self, bytes: u64) -> bool {
        bytes <= 100 * MIB
    }

    fn request_eviction(&self, _: u64, _: Duration) -> u64 {
        let disk = &mut *self.lock();
        disk.free_bytes += std::mem::take(&mut disk.evictable_bytes);
        1
    }

    fn has_evicted(&self, _: u64) -> bool {
        !self.lock().is_evictor_busy
    }

    fn expedite_uploads(&self) -> UploadOutlook {
        self.lock().outlook
    }
}

/// A disk at its floor, with a copy that waits for space.
struct World {
    disk: Arc<Mutex<Disk>>,
    backpressure: Arc<Backpressure>,
    waiter: Receiver<Admission>,
    now: Instant,
}

fn request(pid: u32, need: SpaceNeed) -> SpaceRequest {
    SpaceRequest {
        need,
        pid,
        program: format!("program {pid}"),
        is_interrupted: |_| false,
    }
}

impl World {
    fn new() -> Self {
        let disk = Arc::new(Mutex::new(Disk {
            free_bytes: FLOOR,
            evictable_bytes: 0,
            is_evictor_busy: false,
            outlook: Progressing,
        }));
        let mut world = Self {
            backpressure: Backpressure::new(disk.clone()),
            disk,
            waiter: channel().1,
            now: Instant::now(),
        };
        world.queue(COPY, SpaceNeed::Write(9 * MIB));
        world
    }

    fn admits(&self, pid: u32, need: SpaceNeed) -> bool {
        self.backpressure.try_admit_quickly(need)
            || self.backpressure.try_admit(&request(pid, need))
    }

    fn queue(&mut self, pid: u32, need: SpaceNeed) {
        assert!(!self.admits(pid, need));
        let (sender, receiver) = channel();
        self.waiter = receiver;
        self.backpressure
            .wait(request(pid, need), move |end| _ = sender.send(end));
        self.now = Instant::now();
    }

    /// Lets time pass, and returns how the last queued request has ended, if it has.
    fn after(&mut self, seconds: u32, outlook: UploadOutlook) -> Option<Admission> {
        self.disk.lock().outlook = outlook;
        for _ in 0..10 * seconds {
            self.now += CHECK_INTERVAL;
            self.backpressure.step(self.now);
        }
        self.waiter.try_recv().ok()
    }
}

#[test]
fn a_writer_waits_for_as_long_as_uploads_progress() {
    let mut world = World::new();
    for _ in 0..10 {
        assert_eq!(world.after(360, Progressing), None);
        assert_eq!(world.after(15, Failing), None);
    }
    assert_eq!(world.backpressure.waiting_programs(), ["program 1"]);

    world.disk.lock().evictable_bytes = 9 * MIB;
    assert_eq!(world.after(1, Stopped), Some(Admission::Granted));
    assert_eq!(world.backpressure.step(world.now + URGENT_PERIOD), None);
}

#[test]
fn a_write_fails_if_no_upload_makes_room() {
    for (seconds, outlook) in [(2, Stopped), (20, Failing)] {
        let mut world = World::new();
        assert_eq!(world.after(seconds, outlook), Some(Admission::NoSpace));
        assert!(world.backpressure.rejected_program().is_some());

        world.disk.lock().free_bytes += 10 * MIB;
        assert_eq!(world.backpressure.rejected_program(), None);
    }
}

#[test]
fn occasional_saves_do_not_keep_an_oversized_file_waiting() {
    let mut world = World::new();
    let end = (0..5).find_map(|_| world.after(1, Progressing).or(world.after(1, Stopped)));
    assert_eq!(end, Some(Admission::NoSpace));
}

#[test]
fn a_writer_outlasts_a_slow_eviction() {
    let mut world = World::new();
    world.disk.lock().is_evictor_busy = true;
    assert_eq!(world.after(600, Failing), None);

    world.disk.lock().is_evictor_busy = false;
    assert_eq!(world.after(60, Progressing), None);
}

#[test]
fn a_creation_never_waits_for_long() {
    let mut world = World::new();
    world.disk.lock().free_bytes = 0;
    world.queue(EDITOR, SpaceNeed::Create);
    assert_eq!(world.after(1, Failing), Some(Admission::Granted));

    // The copy is rejected meanwhile.
    world.after(20, Failing);
    world.disk.lock().is_evictor_busy = true;
    world.queue(EDITOR, SpaceNeed::Create);
    assert_eq!(world.after(5, Failing), Some(Admission::NoSpace));
}

#[test]
fn a_slow_copy_is_a_bulk_writer_but_a_database_is_not() {
    let start = Instant::now();
    let mut writers = RecentWriters::default();
    for second in 0..3600 {
        let now = start + Duration::from_secs(second);
        writers.record(COPY, 100 << 10, 8 * MIB, now);
        writers.record(EDITOR, 16 << 10, 8 * MIB, now);
    }
    assert!(writers.is_bulk(COPY) && !writers.is_bulk(EDITOR));
}

#[test]
fn small_saves_and_accepted_data_use_half_of_the_reserve() {
    let world = World::new();
    assert!(!world.admits(COPY, SpaceNeed::Write(1)));
    assert!(!world.admits(COPY, SpaceNeed::Truncate));
    assert!(world.admits(COPY, SpaceNeed::Accepted(MIB)));
    assert!(world.admits(EDITOR, SpaceNeed::Create));
    assert!(world.admits(EDITOR, SpaceNeed::Write(3 * MIB)));

    world.disk.lock().free_bytes = FLOOR / 2;
    assert!(!world.admits(EDITOR, SpaceNeed::Write(1)));
}

#[test]
fn a_failed_copy_opens_no_more_files_until_uploads_resume() {
    let mut world = World::new();
    assert_eq!(world.after(20, Failing), Some(Admission::NoSpace));

    world.queue(COPY, SpaceNeed::Create);
    assert_eq!(world.after(1, Failing), Some(Admission::NoSpace));
    world.queue(COPY, SpaceNeed::Create);
    assert_eq!(world.after(1, Progressing), Some(Admission::Granted));
}

#[test]
fn an_impossible_allocation_keeps_the_cache() {
    let mut world = World::new();
    world.disk.lock().evictable_bytes = MIB;
    world.queue(EDITOR, SpaceNeed::Write(u64::MAX));
    assert_eq!(world.after(0, Progressing), Some(Admission::NoSpace));
    assert_eq!(world.disk.lock().evictable_bytes, MIB);
}

#[test]
fn no_writer_keeps_the_machine_awake() {
    for (free_bytes, end) in [(FLOOR, Admission::Granted), (0, Admission::NoSpace)] {
        let mut world = World::new();
        world.disk.lock().free_bytes = free_bytes;
        world.backpressure.set_sleeping(true);
        assert_eq!(world.after(1, Progressing), Some(end));
    }
}
