//! The promises of the schedule of a push: when changes are sent, when they wait, and why.

use larder_core::{Error, ErrorKind, Head, Name, NodeId, OpId, OutboxStep, QueuedEntry, Removal, Timestamp};
use larder_policy::push::{PushAction, PushEvent};
use larder_policy::{PushSchedule, Tick};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LETTERS: NodeId = NodeId(2);
const DATABASE: NodeId = NodeId(3);
const FILE: NodeId = NodeId(7);

/// A schedule whose first cut is sent, and its clock.
struct Device {
    schedule: PushSchedule,
    now: Tick,
    next: u64,
}

impl Device {
    fn new() -> Self {
        let mut device = Self { schedule: PushSchedule::default(), now: Tick(0), next: 0 };
        assert!(device.sends(), "what is there at the start is due");
        device
    }

    fn report(&mut self, event: PushEvent<'_>) {
        self.schedule.handle(self.now, event);
    }

    fn pass_ms(&mut self, ms: u64) {
        self.now = self.now.after(Duration::from_millis(ms));
    }

    fn change(&mut self, folder: NodeId, step: OutboxStep) {
        self.next += 1;
        self.report(PushEvent::Queued(&with(self.next, step), &[folder]));
    }

    /// Sends a cut if one is due.
    fn sends(&mut self) -> bool {
        let sends = self.schedule.next(self.now) == PushAction::Send;
        self.report(PushEvent::CutEnded);
        sends
    }

    /// Makes a change each second. Returns the seconds in which a cut was sent.
    fn work(&mut self, step: &OutboxStep, seconds: u64) -> Vec<u64> {
        let mut cuts = Vec::new();
        for second in 0..seconds {
            self.pass_ms(1000);
            self.change(DATABASE, step.clone());
            cuts.extend(self.sends().then_some(second));
        }
        cuts
    }

    /// Advances to the end of the wait. Returns its length.
    fn wait_ms(&mut self) -> u128 {
        let at = self.schedule.wake_at().expect("something waits");
        at.since(std::mem::replace(&mut self.now, at)).as_millis()
    }

    fn defer(&mut self, number: u64) {
        self.report(PushEvent::Deferred(&entry(number), Error::unavailable("locked")));
    }

    fn no_room(&mut self, entry: &QueuedEntry, wasted_bytes: u64) {
        self.report(PushEvent::NoRoom(entry, Error::new(ErrorKind::NoSpace, "full"), wasted_bytes));
    }

    /// Returns the entries below `end` that are deferred after the due ones were released.
    fn deferred(&mut self, end: u64) -> Vec<u64> {
        self.sends();
        (0..end).filter(|number| self.schedule.is_deferred(&entry(*number))).collect()
    }
}

fn entry(number: u64) -> QueuedEntry {
    QueuedEntry { number, op_id: OpId(number.into()), steps: Vec::new() }
}

fn with(number: u64, step: OutboxStep) -> QueuedEntry {
    QueuedEntry { steps: vec![step], ..entry(number) }
}

fn write(before_bytes: u64, bytes: u64) -> OutboxStep {
    let head = |bytes| Head { size_bytes: bytes, allocated_bytes: bytes, ..Head::default() };
    OutboxStep::Content { node: FILE, was: Some(head(before_bytes)), head: head(bytes), mtime: Timestamp(1) }
}

fn attrs() -> OutboxStep {
    OutboxStep::Attrs { node: FILE, attrs: Default::default() }
}

fn removal(was: Option<Head>) -> OutboxStep {
    let at = (NodeId::ROOT, Name::new("old").expect("a name"));
    OutboxStep::Unlink { at, node: FILE, was, what: Removal::File }
}

#[test]
fn a_document_that_is_saved_now_and_then_is_sent_at_once() {
    let mut device = Device::new();
    for _ in 0..5 {
        device.change(LETTERS, write(0, 1 << 30));
        assert!(device.sends() && device.schedule.cut().behind.is_empty());
        assert_eq!(device.schedule.wake_at(), None);
        device.pass_ms(3001);
    }
}

#[test]
fn a_folder_rests_as_long_as_it_changed_up_to_ten_seconds() {
    for (seconds, rest_ms) in [(3, 2000), (60, 10_000)] {
        let mut device = Device::new();
        assert_eq!(device.work(&write(0, 1 << 20), seconds), [0]);
        assert_eq!(device.wait_ms(), rest_ms);
        assert!(device.sends());
    }
}

#[test]
fn a_busy_folder_waits_longer_each_time() {
    assert_eq!(Device::new().work(&write(0, 1), 120), [0, 6, 14, 30, 61, 92]);
}

#[test]
fn a_busy_file_waits_by_its_size_up_to_five_minutes() {
    assert_eq!(Device::new().work(&write(0, 200 << 10), 250), [0, 101, 202]);
    assert_eq!(Device::new().work(&write(0, 1 << 30), 700), [0, 301, 602]);
}

#[test]
fn folders_without_replaced_files_rest_together() {
    let mut device = Device::new();
    device.work(&attrs(), 3);
    device.change(LETTERS, attrs());
    assert!(!device.sends());
    assert_eq!(device.wait_ms(), 2000);
}

#[test]
fn a_busy_folder_stays_behind_unless_it_may_be_referred_to() {
    let mut device = Device::new();
    device.work(&write(0, 1 << 20), 5);
    device.change(LETTERS, write(0, 1));
    assert!(device.sends() && device.schedule.cut().behind.is_empty(), "all its changes are older");
    device.change(NodeId(4), write(0, 1));
    device.change(DATABASE, write(0, 1 << 20));
    assert_eq!(device.schedule.next(device.now), PushAction::Send);
    assert_eq!(device.schedule.cut().behind, BTreeSet::from([DATABASE]));
    device.report(PushEvent::Claimed(9));
    device.report(PushEvent::Referenced(&BTreeSet::from([DATABASE])));
    let cut = device.schedule.cut();
    assert!(cut.behind.is_empty() && cut.end.is_none(), "its entries have to be claimed, too");
}

#[test]
fn a_rush_sends_everything_also_what_came_after_the_cut() {
    let mut device = Device::new();
    device.work(&write(0, 1 << 20), 5);
    let rush = |device: &mut Device| {
        device.report(PushEvent::Rushed);
        assert_eq!(device.schedule.next(device.now), PushAction::Send);
        assert!(device.schedule.cut().behind.is_empty());
        device.schedule.cut().end
    };
    assert_eq!(rush(&mut device), None);
    device.report(PushEvent::Claimed(6));
    assert_eq!(rush(&mut device), Some(6));
    device.change(DATABASE, write(0, 1 << 20));
    assert_eq!(rush(&mut device), None);
}

#[test]
fn the_back_off_grows_only_without_progress() {
    let mut device = Device::new();
    let mut fail = |has_progressed| {
        if has_progressed {
            device.report(PushEvent::Progressed);
        }
        device.report(PushEvent::Failed(u32::MAX));
        device.wait_ms()
    };
    let pauses = [false, false, false, true, false, true, false].map(&mut fail);
    assert_eq!(pauses, [250, 500, 1000, 250, 500, 250, 500]);
    assert_eq!((0..20).map(|_| fail(false)).max(), Some(15_000));
}

#[test]
fn only_a_hurry_ends_the_back_off_early() {
    let mut device = Device::new();
    device.report(PushEvent::Failed(u32::MAX));
    device.change(LETTERS, write(0, 1));
    device.report(PushEvent::Rushed);
    assert_eq!(device.schedule.next(device.now), PushAction::BackOff);
    device.report(PushEvent::Hurried);
    assert!(device.sends());
}

#[test]
fn deferred_entries_are_retried_in_turn() {
    let mut device = Device::new();
    let count = 3 * 64;
    (0..count).for_each(|number| device.defer(number));
    assert_eq!(device.schedule.why_deferred().map(Error::what), Some("locked"));
    let mut retried = BTreeMap::new();
    for _ in 0..3 {
        assert_eq!(device.deferred(count).len() as u64, count, "not before its time");
        device.report(PushEvent::Hurried);
        let waiting = device.deferred(count);
        assert_eq!(waiting.len(), 2 * 64);
        for number in (0..count).filter(|number| !waiting.contains(number)) {
            *retried.entry(number).or_insert(0) += 1;
            device.defer(number);
        }
    }
    assert!((0..count).all(|number| retried.get(&number) == Some(&1)), "{retried:?}");
}

#[test]
fn pauses_are_short_again_once_a_retry_succeeded() {
    let mut device = Device::new();
    let pause = |device: &mut Device, number| {
        device.defer(number);
        let pause = device.wait_ms();
        assert!(device.sends());
        pause
    };
    assert_eq!([1, 1, 1].map(|number| pause(&mut device, number)), [250, 500, 1000]);
    device.report(PushEvent::Acknowledged(&[entry(1)]));
    assert_eq!([2, 2].map(|number| pause(&mut device, number)), [250, 500]);
}

#[test]
fn the_pause_grows_with_the_wasted_bytes() {
    let mut device = Device::new();
    device.no_room(&entry(0), 200 << 20);
    device.no_room(&entry(1), 1 << 20);
    for (second, waiting) in [(10, &[0, 1][..]), (17, &[0]), (1000, &[0]), (1801, &[])] {
        device.now = Tick(0).after(Duration::from_secs(second));
        assert_eq!(device.deferred(2), waiting);
    }
    // A hurry ends even long pauses.
    (0..16).for_each(|number| device.no_room(&entry(number), 200 << 20));
    device.report(PushEvent::Hurried);
    assert!(device.deferred(16).is_empty() && !device.schedule.lacks_room_for(&with(100, attrs())));
}

#[test]
fn a_full_server_is_offered_only_what_needs_less() {
    let mut device = Device::new();
    let waiting = |device: &Device| {
        let others = [write(0, 5000), write(0, 700), write(900, 900), attrs()];
        others.map(|step| device.schedule.lacks_room_for(&with(100, step)))
    };
    (1..16).for_each(|number| device.no_room(&with(number, write(0, 1000)), 0));
    assert_eq!(waiting(&device), [false; 4]);
    // A single refusal may have another reason.
    device.no_room(&with(16, attrs()), 0);
    assert_eq!(waiting(&device), [true, false, false, false]);
    // Not only a quota is used up, but the disk is full.
    (16..32).for_each(|number| device.no_room(&with(number, attrs()), 0));
    assert_eq!(waiting(&device), [true; 4]);
    assert!(!device.schedule.lacks_room_for(&with(100, removal(None))));
}

#[test]
fn a_removed_file_makes_room_at_once() {
    let mut device = Device::new();
    device.no_room(&entry(0), 0);
    assert_eq!(device.deferred(1), [0], "not before its time");
    device.report(PushEvent::Acknowledged(&[with(1, removal(Some(Head::default())))]));
    assert!(device.deferred(1).is_empty());
}

#[test]
fn entries_that_left_the_outbox_are_no_longer_deferred() {
    let mut device = Device::new();
    [2, 4, 6, 8].into_iter().for_each(|number| device.defer(number));
    device.report(PushEvent::Listed { from: 3, page: &[entry(4), entry(7)], is_end: false });
    assert_eq!(device.deferred(10), [2, 4, 8]);
    // A write has moved entry 8.
    device.report(PushEvent::Listed {
        from: 5,
        page: &[QueuedEntry { number: 9, ..entry(8) }],
        is_end: true,
    });
    assert_eq!(device.deferred(10), [2, 4, 9]);
    device.report(PushEvent::Listed { from: 5, page: &[], is_end: true });
    assert_eq!(device.deferred(10), [2, 4]);
}
