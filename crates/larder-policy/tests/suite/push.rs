//! Tests the guarantees of the push schedule: when changes are sent, when they are deferred, and
//! why.

use larder_core::{
    Error, ErrorKind, ManifestRoot, Name, NodeId, OpId, OutboxStep, QueuedEntry, Removal, Timestamp,
};
use larder_policy::push::{PushAction, PushEvent};
use larder_policy::{PushSchedule, Tick};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LETTERS: NodeId = NodeId(2);
const DATABASE: NodeId = NodeId(3);
const FILE: NodeId = NodeId(7);

/// A schedule that has already sent its first cut, and its clock.
struct Device {
    schedule: PushSchedule,
    now: Tick,
    last_entry_number: u64,
}

impl Device {
    fn new() -> Self {
        let mut device = Self {
            schedule: PushSchedule::default(),
            now: Tick(0),
            last_entry_number: 0,
        };
        assert!(device.send_if_due(), "entries present at startup are due");
        device
    }

    fn report(&mut self, event: PushEvent<'_>) {
        self.schedule.handle(self.now, event);
    }

    fn advance_ms(&mut self, ms: u64) {
        self.now = self.now.after(Duration::from_millis(ms));
    }

    fn change(&mut self, folder: NodeId, step: OutboxStep) {
        self.last_entry_number += 1;
        self.report(PushEvent::Queued(
            &entry_with(self.last_entry_number, step),
            &[folder],
        ));
    }

    /// Sends a cut if one is due.
    fn send_if_due(&mut self) -> bool {
        let sends = self.schedule.next(self.now) == PushAction::Send;
        self.report(PushEvent::CutFinished);
        sends
    }

    /// Makes one change per second. Returns the seconds at which a cut was sent.
    fn keep_changing(&mut self, step: &OutboxStep, seconds: u64) -> Vec<u64> {
        let mut cuts = Vec::new();
        for second in 0..seconds {
            self.advance_ms(1000);
            self.change(DATABASE, step.clone());
            cuts.extend(self.send_if_due().then_some(second));
        }
        cuts
    }

    /// Advances the clock to the next wake-up. Returns the milliseconds waited.
    fn wait_ms(&mut self) -> u128 {
        let at = self.schedule.wake_at().expect("a wake-up is scheduled");
        at.since(std::mem::replace(&mut self.now, at)).as_millis()
    }

    fn defer(&mut self, number: u64) {
        self.report(PushEvent::Deferred(
            &entry(number),
            Error::unavailable("locked"),
        ));
    }

    fn reject_for_space(&mut self, entry: &QueuedEntry, wasted_bytes: u64) {
        self.report(PushEvent::NoSpace(
            entry,
            Error::new(ErrorKind::NoSpace, "full"),
            wasted_bytes,
        ));
    }

    /// Releases the entries that are due, and returns the entries below `end` that are still
    /// deferred.
    fn deferred(&mut self, end: u64) -> Vec<u64> {
        self.send_if_due();
        (0..end)
            .filter(|number| self.schedule.is_deferred(&entry(*number)))
            .collect()
    }
}

fn entry(number: u64) -> QueuedEntry {
    QueuedEntry {
        number,
        op_id: OpId(number.into()),
        steps: Vec::new(),
    }
}

fn entry_with(number: u64, step: OutboxStep) -> QueuedEntry {
    QueuedEntry {
        steps: vec![step],
        ..entry(number)
    }
}

fn write(before_bytes: u64, bytes: u64) -> OutboxStep {
    let head = |bytes| ManifestRoot {
        size_bytes: bytes,
        allocated_bytes: bytes,
        ..ManifestRoot::default()
    };
    OutboxStep::Content {
        node: FILE,
        was: Some(head(before_bytes)),
        head: head(bytes),
        mtime: Timestamp(1),
    }
}

fn attrs() -> OutboxStep {
    OutboxStep::Attrs {
        node: FILE,
        attrs: Default::default(),
    }
}

fn removal(was: Option<ManifestRoot>) -> OutboxStep {
    let at = (NodeId::ROOT, Name::new("old").expect("a name"));
    OutboxStep::Unlink {
        at,
        node: FILE,
        was,
        what: Removal::File,
    }
}

#[test]
fn occasionally_saved_document_is_sent_immediately() {
    let mut device = Device::new();
    for _ in 0..5 {
        device.change(LETTERS, write(0, 1 << 30));
        assert!(device.send_if_due() && device.schedule.cut().held_back.is_empty());
        assert_eq!(device.schedule.wake_at(), None);
        device.advance_ms(3001);
    }
}

#[test]
fn quiet_period_matches_the_burst_up_to_ten_seconds() {
    for (seconds, quiet_period_ms) in [(3, 2000), (60, 10_000)] {
        let mut device = Device::new();
        assert_eq!(device.keep_changing(&write(0, 1 << 20), seconds), [0]);
        assert_eq!(device.wait_ms(), quiet_period_ms);
        assert!(device.send_if_due());
    }
}

#[test]
fn a_busy_folder_waits_longer_each_time() {
    assert_eq!(
        Device::new().keep_changing(&write(0, 1), 120),
        [0, 6, 14, 30, 61, 92]
    );
}

#[test]
fn busy_file_delay_grows_with_size_up_to_five_minutes() {
    assert_eq!(
        Device::new().keep_changing(&write(0, 200 << 10), 250),
        [0, 101, 202]
    );
    assert_eq!(
        Device::new().keep_changing(&write(0, 1 << 30), 700),
        [0, 301, 602]
    );
}

#[test]
fn folders_without_overwrites_share_a_quiet_period() {
    let mut device = Device::new();
    device.keep_changing(&attrs(), 3);
    device.change(LETTERS, attrs());
    assert!(!device.send_if_due());
    assert_eq!(device.wait_ms(), 2000);
}

#[test]
fn busy_folder_is_held_back_unless_referenced() {
    let mut device = Device::new();
    device.keep_changing(&write(0, 1 << 20), 5);
    device.change(LETTERS, write(0, 1));
    assert!(
        device.send_if_due() && device.schedule.cut().held_back.is_empty(),
        "all its changes are older"
    );
    device.change(NodeId(4), write(0, 1));
    device.change(DATABASE, write(0, 1 << 20));
    assert_eq!(device.schedule.next(device.now), PushAction::Send);
    assert_eq!(device.schedule.cut().held_back, BTreeSet::from([DATABASE]));
    device.report(PushEvent::Claimed(9));
    device.report(PushEvent::Referenced(&BTreeSet::from([DATABASE])));
    let cut = device.schedule.cut();
    assert!(
        cut.held_back.is_empty() && cut.end.is_none(),
        "its entries have to be claimed, too"
    );
}

#[test]
fn flush_includes_changes_made_after_the_cut() {
    let mut device = Device::new();
    device.keep_changing(&write(0, 1 << 20), 5);
    let flush = |device: &mut Device| {
        device.report(PushEvent::FlushRequested);
        assert_eq!(device.schedule.next(device.now), PushAction::Send);
        assert!(device.schedule.cut().held_back.is_empty());
        device.schedule.cut().end
    };
    assert_eq!(flush(&mut device), None);
    device.report(PushEvent::Claimed(6));
    assert_eq!(flush(&mut device), Some(6));
    device.change(DATABASE, write(0, 1 << 20));
    assert_eq!(flush(&mut device), None);
}

#[test]
fn backoff_grows_only_without_progress() {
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
fn only_retry_now_cuts_the_backoff_short() {
    let mut device = Device::new();
    device.report(PushEvent::Failed(u32::MAX));
    device.change(LETTERS, write(0, 1));
    device.report(PushEvent::FlushRequested);
    assert_eq!(device.schedule.next(device.now), PushAction::BackOff);
    device.report(PushEvent::RetryNow);
    assert!(device.send_if_due());
}

#[test]
fn deferred_entries_are_retried_round_robin() {
    let mut device = Device::new();
    let count = 3 * 64;
    (0..count).for_each(|number| device.defer(number));
    assert_eq!(
        device.schedule.deferral_reason().map(Error::message),
        Some("locked")
    );
    let mut retried = BTreeMap::new();
    for _ in 0..3 {
        assert_eq!(
            device.deferred(count).len() as u64,
            count,
            "no retry is due yet"
        );
        device.report(PushEvent::RetryNow);
        let waiting = device.deferred(count);
        assert_eq!(waiting.len(), 2 * 64);
        for number in (0..count).filter(|number| !waiting.contains(number)) {
            *retried.entry(number).or_insert(0) += 1;
            device.defer(number);
        }
    }
    assert!(
        (0..count).all(|number| retried.get(&number) == Some(&1)),
        "{retried:?}"
    );
}

#[test]
fn successful_retry_resets_the_delay() {
    let mut device = Device::new();
    let pause = |device: &mut Device, number| {
        device.defer(number);
        let pause = device.wait_ms();
        assert!(device.send_if_due());
        pause
    };
    assert_eq!(
        [1, 1, 1].map(|number| pause(&mut device, number)),
        [250, 500, 1000]
    );
    device.report(PushEvent::Acknowledged(&[entry(1)]));
    assert_eq!([2, 2].map(|number| pause(&mut device, number)), [250, 500]);
}

#[test]
fn delay_grows_with_wasted_bytes() {
    let mut device = Device::new();
    device.reject_for_space(&entry(0), 200 << 20);
    device.reject_for_space(&entry(1), 1 << 20);
    for (second, waiting) in [(10, &[0, 1][..]), (17, &[0]), (1000, &[0]), (1801, &[])] {
        device.now = Tick(0).after(Duration::from_secs(second));
        assert_eq!(device.deferred(2), waiting);
    }
    // `RetryNow` cuts even long pauses short.
    (0..16).for_each(|number| device.reject_for_space(&entry(number), 200 << 20));
    device.report(PushEvent::RetryNow);
    assert!(
        device.deferred(16).is_empty()
            && !device.schedule.lacks_space_for(&entry_with(100, attrs()))
    );
}

#[test]
fn full_server_is_offered_only_smaller_entries() {
    let mut device = Device::new();
    let waiting = |device: &Device| {
        let others = [write(0, 5000), write(0, 700), write(900, 900), attrs()];
        others.map(|step| device.schedule.lacks_space_for(&entry_with(100, step)))
    };
    (1..16).for_each(|number| device.reject_for_space(&entry_with(number, write(0, 1000)), 0));
    assert_eq!(waiting(&device), [false; 4]);
    // A single rejection may have another cause.
    device.reject_for_space(&entry_with(16, attrs()), 0);
    assert_eq!(waiting(&device), [true, false, false, false]);
    // Even attribute changes are rejected now, which means that the disk is full, not just that a
    // quota is exhausted.
    (16..32).for_each(|number| device.reject_for_space(&entry_with(number, attrs()), 0));
    assert_eq!(waiting(&device), [true; 4]);
    assert!(
        !device
            .schedule
            .lacks_space_for(&entry_with(100, removal(None)))
    );
}

#[test]
fn deletion_triggers_an_immediate_retry() {
    let mut device = Device::new();
    device.reject_for_space(&entry(0), 0);
    assert_eq!(device.deferred(1), [0], "no retry is due yet");
    device.report(PushEvent::Acknowledged(&[entry_with(
        1,
        removal(Some(ManifestRoot::default())),
    )]));
    assert!(device.deferred(1).is_empty());
}

#[test]
fn entries_that_left_the_outbox_are_no_longer_deferred() {
    let mut device = Device::new();
    [2, 4, 6, 8]
        .into_iter()
        .for_each(|number| device.defer(number));
    device.report(PushEvent::Listed {
        from: 3,
        page: &[entry(4), entry(7)],
        is_last_page: false,
    });
    assert_eq!(device.deferred(10), [2, 4, 8]);
    // A write has moved entry 8 to position 9.
    device.report(PushEvent::Listed {
        from: 5,
        page: &[QueuedEntry {
            number: 9,
            ..entry(8)
        }],
        is_last_page: true,
    });
    assert_eq!(device.deferred(10), [2, 4, 9]);
    device.report(PushEvent::Listed {
        from: 5,
        page: &[],
        is_last_page: true,
    });
    assert_eq!(device.deferred(10), [2, 4]);
}
