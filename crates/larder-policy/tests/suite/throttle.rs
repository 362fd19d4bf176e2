//! Tests of the throttle with a simulated clock.

use larder_policy::throttle::FREE_PIECE_BYTES;
use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Tick, Ticket};
use std::collections::HashMap;
use std::time::Duration;

/// When streams run.
#[derive(Clone, Copy)]
struct Run {
    start: Tick,
    seconds: u64,
    /// How late every wake-up is.
    late_ns: u64,
}

/// Runs greedy streams at these levels. Returns the bytes of each stream.
fn run_at(throttle: &mut Throttle, run: Run, streams: &[(LimitLevel, StreamClass)]) -> Vec<u64> {
    let Run { start, seconds, late_ns } = run;
    let end = start.after(Duration::from_secs(seconds));
    let mut now = start;
    let mut moved = vec![0; streams.len()];
    let ask = |throttle: &mut Throttle, stream: usize, now| {
        let (level, class) = streams[stream];
        throttle.request(level, class, 1 << 20, now)
    };
    let mut holder: HashMap<Ticket, usize> = HashMap::new();
    for stream in 0..streams.len() {
        holder.insert(ask(throttle, stream, now), stream);
    }
    loop {
        match throttle.poll(now) {
            ThrottleStep::Grant(ticket, bytes) => {
                let stream = holder.remove(&ticket).expect("the ticket is known");
                moved[stream] += bytes;
                holder.insert(ask(throttle, stream, now), stream);
            }
            ThrottleStep::Wait(at) if at.after(Duration::from_nanos(late_ns)) > end => break,
            ThrottleStep::Wait(at) => now = Tick(at.0.max(now.0) + late_ns),
            ThrottleStep::Idle => unreachable!("greedy streams always have a request"),
        }
    }
    for ticket in holder.keys() {
        throttle.cancel(*ticket);
    }
    moved
}

/// As [`run_at`], with all streams at the root.
fn run(throttle: &mut Throttle, run: Run, streams: usize) -> Vec<u64> {
    run_at(throttle, run, &vec![(LimitLevel::ROOT, StreamClass::Bulk); streams])
}

/// Asserts that each stream moved the expected number of MiB, within 3 %.
#[track_caller]
fn assert_mib(moved: &[u64], expected: &[f64]) {
    for (moved, expected) in moved.iter().zip(expected) {
        let mib = *moved as f64 / 1_048_576.0;
        assert!((mib / expected - 1.0).abs() < 0.03, "{mib:.2} MiB, not {expected}: {moved:?}");
    }
}

const MIB: fn(u32) -> Option<Rate> = |mib| Some(Rate::mib_per_s(mib));

#[test]
fn every_level_above_a_stream_enforces_its_limit() {
    for late_ns in [0, 1_100_000, 7_000_000] {
        let mut throttle = Throttle::new(MIB(8), Tick(0));
        let user = throttle.add(LimitLevel::ROOT, MIB(3), Tick(0));
        let [laptop, phone] = [MIB(1), None].map(|limit| throttle.add(user, limit, Tick(0)));
        let other = throttle.add(LimitLevel::ROOT, None, Tick(0));
        let streams = [laptop, phone, other].map(|level| (level, StreamClass::Bulk));
        let moved = run_at(&mut throttle, Run { start: Tick(0), seconds: 10, late_ns }, &streams);
        assert_mib(&moved, &[10.0, 20.0, 50.0]);
        // Removing a limit leaves those of the levels above.
        throttle.set_limit(laptop, None, Tick(10_000_000_000));
        let moved =
            run_at(&mut throttle, Run { start: Tick(10_000_000_000), seconds: 10, late_ns }, &streams);
        assert_mib(&moved, &[15.0, 15.0, 50.0]);
    }
}

#[test]
fn levels_share_evenly_however_many_streams_each_has() {
    let mut throttle = Throttle::new(MIB(5), Tick(0));
    let [many, one] = [(); 2].map(|()| throttle.add(LimitLevel::ROOT, None, Tick(0)));
    let streams: Vec<_> =
        [many, many, many, many, one].iter().map(|level| (*level, StreamClass::Bulk)).collect();
    let moved = run_at(&mut throttle, Run { start: Tick(0), seconds: 10, late_ns: 1_100_000 }, &streams);
    assert_mib(&moved, &[6.25, 6.25, 6.25, 6.25, 25.0]);
    // A stream that was idle gets no more than its share afterwards.
    run_at(&mut throttle, Run { start: Tick(10_000_000_000), seconds: 10, late_ns: 0 }, &streams[..4]);
    let moved = run_at(&mut throttle, Run { start: Tick(20_000_000_000), seconds: 10, late_ns: 0 }, &streams);
    assert_mib(&moved[4..], &[25.0]);
}

#[test]
fn slow_transfer_does_not_delay_others_and_readers_go_first() {
    let mut throttle = Throttle::new(MIB(5), Tick(0));
    let slow = throttle.add(LimitLevel::ROOT, MIB(1), Tick(0));
    let file = throttle.add(LimitLevel::ROOT, None, Tick(0));
    let moved = run_at(
        &mut throttle,
        Run { start: Tick(0), seconds: 10, late_ns: 0 },
        &[(slow, StreamClass::Reader), (file, StreamClass::Bulk)],
    );
    assert_mib(&moved, &[10.0, 40.0]);
    let streams = [(slow, StreamClass::Bulk), (file, StreamClass::Reader)];
    let moved = run_at(&mut throttle, Run { start: Tick(10_000_000_000), seconds: 10, late_ns: 0 }, &streams);
    assert!(moved[1] > 15 * moved[0] && moved[0] > 0, "{moved:?}");
    throttle.remove(slow);
    let moved = run_at(
        &mut throttle,
        Run { start: Tick(20_000_000_000), seconds: 10, late_ns: 0 },
        &[(file, StreamClass::Bulk)],
    );
    assert_mib(&moved, &[50.0]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn rates_are_kept_within_three_per_cent_and_shared_within_ten() {
    for late_ns in [0, 1_100_000, 7_000_000] {
        for rate_kib in [64, 200, 500, 1024, 5 << 10, 50 << 10, 500 << 10] {
            for streams in [1, 8] {
                let rate = Rate::new(rate_kib << 10);
                let mut throttle = Throttle::new(Some(rate), Tick(5));
                let moved = run(&mut throttle, Run { start: Tick(5), seconds: 10, late_ns }, streams);
                let total = moved.iter().sum::<u64>() as f64 / 10.0;
                let error = total / rate.bytes_per_s() as f64 - 1.0;
                assert!(
                    error.abs() < 0.03,
                    "{rate} {streams} streams {late_ns} ns late: {:+.1} %",
                    error * 100.0
                );
                let low = moved.iter().min();
                let high = moved.iter().max();
                let share =
                    *low.expect("there is a stream") as f64 / *high.expect("there is a stream") as f64;
                assert!(share > 0.9, "{rate} {streams} streams: shares {share:.2}");
            }
        }
    }
}

#[test]
fn pause_allows_one_piece_and_no_burst() {
    let rate = Rate::new(64 << 10);
    let mut throttle = Throttle::new(Some(rate), Tick(0));
    let moved = run(&mut throttle, Run { start: Tick(3_600_000_000_000), seconds: 2, late_ns: 0 }, 1)[0];
    assert!(moved <= 2 * rate.bytes_per_s() + 2 * 4096, "{moved}");
}

#[test]
fn new_rate_applies_at_once() {
    let mut throttle = Throttle::new(Some(Rate::new(500 << 20)), Tick(0));
    run(&mut throttle, Run { start: Tick(0), seconds: 1, late_ns: 0 }, 4);
    let now = Tick(1_000_000_000);
    throttle.set_limit(LimitLevel::ROOT, Some(Rate::new(1 << 20)), now);
    let moved: u64 = run(&mut throttle, Run { start: now, seconds: 1, late_ns: 0 }, 4).iter().sum();
    assert!((1_000_000..1_060_000).contains(&moved), "{moved}");
    throttle.set_limit(LimitLevel::ROOT, None, now);
    let ticket = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 5 << 20, now);
    assert_eq!(throttle.poll(now), ThrottleStep::Grant(ticket, FREE_PIECE_BYTES));
}

#[test]
fn readers_go_first_and_bulk_does_not_starve() {
    let mut throttle = Throttle::new(None, Tick(0));
    let bulk = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1, Tick(0));
    let readers: Vec<Ticket> =
        (0..20).map(|_| throttle.request(LimitLevel::ROOT, StreamClass::Reader, 1, Tick(0))).collect();
    let order: Vec<Ticket> = std::iter::from_fn(|| match throttle.poll(Tick(0)) {
        ThrottleStep::Grant(ticket, _) => Some(ticket),
        _ => None,
    })
    .collect();
    assert_eq!(order[0], readers[0]);
    assert_eq!(order[16], bulk);
    assert_eq!(order.len(), 21);
}

#[test]
fn cancelled_request_gets_nothing() {
    let mut throttle = Throttle::new(Some(Rate::new(1 << 20)), Tick(0));
    let first = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1 << 20, Tick(0));
    let second = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 100, Tick(0));
    throttle.cancel(first);
    assert_eq!(throttle.poll(Tick(1_000_000)), ThrottleStep::Grant(second, 100));
    assert_eq!(throttle.poll(Tick(1_000_000)), ThrottleStep::Idle);
}
