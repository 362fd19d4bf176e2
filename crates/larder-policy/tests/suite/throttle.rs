//! Tests of the throttle with a simulated clock.

use larder_policy::rate_limit::UNLIMITED_GRANT_BYTES;
use larder_policy::{LimitLevel, Rate, StreamClass, Throttle, ThrottleStep, Tick, Ticket};
use std::collections::HashMap;
use std::time::Duration;

/// The timing of a simulated run.
#[derive(Clone, Copy)]
struct Run {
    start: Tick,
    seconds: u64,
    /// How late every wake-up is.
    wake_delay_ns: u64,
}

/// Runs streams that always want more bytes, at the given levels. Returns the bytes that each
/// stream transferred.
fn run_at(throttle: &mut Throttle, run: Run, streams: &[(LimitLevel, StreamClass)]) -> Vec<u64> {
    let Run {
        start,
        seconds,
        wake_delay_ns,
    } = run;
    let end = start.after(Duration::from_secs(seconds));
    let mut now = start;
    let mut transferred = vec![0; streams.len()];
    let request = |throttle: &mut Throttle, stream: usize, now| {
        let (level, class) = streams[stream];
        throttle.request(level, class, 1 << 20, now)
    };
    let mut stream_by_ticket: HashMap<Ticket, usize> = HashMap::new();
    for stream in 0..streams.len() {
        stream_by_ticket.insert(request(throttle, stream, now), stream);
    }
    loop {
        match throttle.poll(now) {
            ThrottleStep::Grant(ticket, bytes) => {
                let stream = stream_by_ticket
                    .remove(&ticket)
                    .expect("the ticket is known");
                transferred[stream] += bytes;
                stream_by_ticket.insert(request(throttle, stream, now), stream);
            }
            ThrottleStep::Wait(at) if at.after(Duration::from_nanos(wake_delay_ns)) > end => break,
            ThrottleStep::Wait(at) => now = Tick(at.0.max(now.0) + wake_delay_ns),
            ThrottleStep::Idle => unreachable!("greedy streams always have a request"),
        }
    }
    for ticket in stream_by_ticket.keys() {
        throttle.cancel(*ticket);
    }
    transferred
}

/// Like [`run_at`], with all streams at the root level.
fn run(throttle: &mut Throttle, run: Run, streams: usize) -> Vec<u64> {
    run_at(
        throttle,
        run,
        &vec![(LimitLevel::ROOT, StreamClass::Bulk); streams],
    )
}

/// Asserts that each stream transferred the expected number of MiB, within 3%.
#[track_caller]
fn assert_mib(transferred: &[u64], expected: &[f64]) {
    for (transferred, expected) in transferred.iter().zip(expected) {
        let mib = *transferred as f64 / 1_048_576.0;
        assert!(
            (mib / expected - 1.0).abs() < 0.03,
            "{mib:.2} MiB, not {expected}: {transferred:?}"
        );
    }
}

const MIB: fn(u32) -> Option<Rate> = |mib| Some(Rate::mib_per_s(mib));

#[test]
fn every_level_above_a_stream_enforces_its_limit() {
    for wake_delay_ns in [0, 1_100_000, 7_000_000] {
        let mut throttle = Throttle::new(MIB(8), Tick(0));
        let user = throttle.add_level(LimitLevel::ROOT, MIB(3), Tick(0));
        let [laptop, phone] = [MIB(1), None].map(|limit| throttle.add_level(user, limit, Tick(0)));
        let other = throttle.add_level(LimitLevel::ROOT, None, Tick(0));
        let streams = [laptop, phone, other].map(|level| (level, StreamClass::Bulk));
        let transferred = run_at(
            &mut throttle,
            Run {
                start: Tick(0),
                seconds: 10,
                wake_delay_ns,
            },
            &streams,
        );
        assert_mib(&transferred, &[10.0, 20.0, 50.0]);
        // After a limit is removed, the limits of the parent levels still apply.
        throttle.set_limit(laptop, None, Tick(10_000_000_000));
        let transferred = run_at(
            &mut throttle,
            Run {
                start: Tick(10_000_000_000),
                seconds: 10,
                wake_delay_ns,
            },
            &streams,
        );
        assert_mib(&transferred, &[15.0, 15.0, 50.0]);
    }
}

#[test]
fn levels_share_evenly_however_many_streams_each_has() {
    let mut throttle = Throttle::new(MIB(5), Tick(0));
    let [many, one] = [(); 2].map(|()| throttle.add_level(LimitLevel::ROOT, None, Tick(0)));
    let streams: Vec<_> = [many, many, many, many, one]
        .iter()
        .map(|level| (*level, StreamClass::Bulk))
        .collect();
    let transferred = run_at(
        &mut throttle,
        Run {
            start: Tick(0),
            seconds: 10,
            wake_delay_ns: 1_100_000,
        },
        &streams,
    );
    assert_mib(&transferred, &[6.25, 6.25, 6.25, 6.25, 25.0]);
    // A stream that was idle gets no more than its share afterwards.
    run_at(
        &mut throttle,
        Run {
            start: Tick(10_000_000_000),
            seconds: 10,
            wake_delay_ns: 0,
        },
        &streams[..4],
    );
    let transferred = run_at(
        &mut throttle,
        Run {
            start: Tick(20_000_000_000),
            seconds: 10,
            wake_delay_ns: 0,
        },
        &streams,
    );
    assert_mib(&transferred[4..], &[25.0]);
}

#[test]
fn slow_transfer_does_not_delay_others_and_readers_go_first() {
    let mut throttle = Throttle::new(MIB(5), Tick(0));
    let slow = throttle.add_level(LimitLevel::ROOT, MIB(1), Tick(0));
    let file = throttle.add_level(LimitLevel::ROOT, None, Tick(0));
    let transferred = run_at(
        &mut throttle,
        Run {
            start: Tick(0),
            seconds: 10,
            wake_delay_ns: 0,
        },
        &[(slow, StreamClass::Reader), (file, StreamClass::Bulk)],
    );
    assert_mib(&transferred, &[10.0, 40.0]);
    let streams = [(slow, StreamClass::Bulk), (file, StreamClass::Reader)];
    let transferred = run_at(
        &mut throttle,
        Run {
            start: Tick(10_000_000_000),
            seconds: 10,
            wake_delay_ns: 0,
        },
        &streams,
    );
    assert!(
        transferred[1] > 15 * transferred[0] && transferred[0] > 0,
        "{transferred:?}"
    );
    throttle.remove_level(slow);
    let transferred = run_at(
        &mut throttle,
        Run {
            start: Tick(20_000_000_000),
            seconds: 10,
            wake_delay_ns: 0,
        },
        &[(file, StreamClass::Bulk)],
    );
    assert_mib(&transferred, &[50.0]);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn rates_are_accurate_to_3_percent_and_fair_to_10() {
    for wake_delay_ns in [0, 1_100_000, 7_000_000] {
        for rate_kib in [64, 200, 500, 1024, 5 << 10, 50 << 10, 500 << 10] {
            for streams in [1, 8] {
                let rate = Rate::new(rate_kib << 10);
                let mut throttle = Throttle::new(Some(rate), Tick(5));
                let transferred = run(
                    &mut throttle,
                    Run {
                        start: Tick(5),
                        seconds: 10,
                        wake_delay_ns,
                    },
                    streams,
                );
                let total = transferred.iter().sum::<u64>() as f64 / 10.0;
                let error = total / rate.bytes_per_s() as f64 - 1.0;
                assert!(
                    error.abs() < 0.03,
                    "{rate} {streams} streams {wake_delay_ns} ns late: {:+.1} %",
                    error * 100.0
                );
                let low = transferred.iter().min();
                let high = transferred.iter().max();
                let fairness = *low.expect("there is a stream") as f64
                    / *high.expect("there is a stream") as f64;
                assert!(
                    fairness > 0.9,
                    "{rate} {streams} streams: shares {fairness:.2}"
                );
            }
        }
    }
}

#[test]
fn idle_period_allows_one_grant_but_no_burst() {
    let rate = Rate::new(64 << 10);
    let mut throttle = Throttle::new(Some(rate), Tick(0));
    let transferred = run(
        &mut throttle,
        Run {
            start: Tick(3_600_000_000_000),
            seconds: 2,
            wake_delay_ns: 0,
        },
        1,
    )[0];
    assert!(
        transferred <= 2 * rate.bytes_per_s() + 2 * 4096,
        "{transferred}"
    );
}

#[test]
fn new_rate_applies_immediately() {
    let mut throttle = Throttle::new(Some(Rate::new(500 << 20)), Tick(0));
    run(
        &mut throttle,
        Run {
            start: Tick(0),
            seconds: 1,
            wake_delay_ns: 0,
        },
        4,
    );
    let now = Tick(1_000_000_000);
    throttle.set_limit(LimitLevel::ROOT, Some(Rate::new(1 << 20)), now);
    let transferred: u64 = run(
        &mut throttle,
        Run {
            start: now,
            seconds: 1,
            wake_delay_ns: 0,
        },
        4,
    )
    .iter()
    .sum();
    assert!(
        (1_000_000..1_060_000).contains(&transferred),
        "{transferred}"
    );
    throttle.set_limit(LimitLevel::ROOT, None, now);
    let ticket = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 5 << 20, now);
    assert_eq!(
        throttle.poll(now),
        ThrottleStep::Grant(ticket, UNLIMITED_GRANT_BYTES)
    );
}

#[test]
fn readers_go_first_and_bulk_does_not_starve() {
    let mut throttle = Throttle::new(None, Tick(0));
    let bulk = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1, Tick(0));
    let readers: Vec<Ticket> = (0..20)
        .map(|_| throttle.request(LimitLevel::ROOT, StreamClass::Reader, 1, Tick(0)))
        .collect();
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
fn canceled_request_gets_no_grant() {
    let mut throttle = Throttle::new(Some(Rate::new(1 << 20)), Tick(0));
    let first = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 1 << 20, Tick(0));
    let second = throttle.request(LimitLevel::ROOT, StreamClass::Bulk, 100, Tick(0));
    throttle.cancel(first);
    assert_eq!(
        throttle.poll(Tick(1_000_000)),
        ThrottleStep::Grant(second, 100)
    );
    assert_eq!(throttle.poll(Tick(1_000_000)), ThrottleStep::Idle);
}

#[test]
fn all_classes_share_one_limit_and_none_starves_beside_an_upload() {
    use StreamClass::{Bulk, Reader, Requested, Small};
    let mut throttle = Throttle::new(None, Tick(0));
    let [up, down] = [(); 2].map(|()| throttle.add_level(LimitLevel::ROOT, MIB(5), Tick(0)));
    let run = Run {
        start: Tick(0),
        seconds: 20,
        wake_delay_ns: 0,
    };
    let streams = [
        (up, Requested),
        (up, Bulk),
        (down, Reader),
        (down, Small),
        (down, Requested),
        (down, Bulk),
    ];

    let transferred = run_at(&mut throttle, run, &streams);

    let (sent, received) = transferred.split_at(2);
    assert_mib(sent, &[80.0, 20.0]);
    assert_mib(&[received.iter().sum()], &[100.0]);
    assert!(received[0] > 75 << 20, "{received:?}");
    assert!(
        received.iter().all(|bytes| *bytes > 4 << 20),
        "{received:?}"
    );
}
