//! Counts requests and bytes on a virtual clock. The limits are the costs that the guide names, at the list
//! prices of Amazon S3.

use super::fixture::*;
use crate::log::fixture::{noise, put, set};
use larder_store::ChunkStore;
use larder_store::log::{LogSettings, LogStore};
use larder_testkit::objects::Counts;
use larder_testkit::{Random, scaled};
use std::sync::Arc;

const MINUTE: i64 = 60 * SECOND;

/// Returns the price of the requests in dollars.
fn dollars(counts: Counts) -> f64 {
    counts.puts as f64 * 0.005 / 1000.0 + counts.gets as f64 * 0.0004 / 1000.0
}

/// Returns a server with the usual settings, whose first state is not counted.
fn server(lag_ns: i64, segment_mib: u64) -> (Machine, Arc<LogStore>) {
    let mut machine = Machine::new();
    machine.log = LogSettings {
        segment_bytes: (segment_mib << 20) as u32,
        reserve_bytes: 1 << 20,
        ..LogSettings::default()
    };
    machine.settings.lag_ns = lag_ns;
    let store = machine.open();
    flush(&store);
    (machine, store)
}

/// Does what a server does while time passes.
fn pass(machine: &Machine, store: &LogStore, ns: i64) {
    store.checkpoint_if_due(machine.now());
    copy(store).tend().expect("what is due is sent");
    machine.pass(ns);
}

/// Each day has four sessions, with a photo and a document that is saved five times. The files are small, so
/// that the test is quick: what their bytes add is in the test of a gigabyte.
#[test]
fn a_month_of_a_household_costs_cents() {
    let mut random = Random::seeded();
    let (machine, store) = server(MINUTE, 256);
    for session in 0..30 * 4 {
        let end = machine.now().0 + 6 * HOUR;
        put(&store, &random.bytes(40_000));
        for _ in 0..5 {
            put(&store, &random.bytes(4000));
            set(&store, &format!("n{session}"), Some(&random.bytes(200)));
            (0..4).for_each(|_| pass(&machine, &store, 30 * SECOND));
        }
        while machine.now().0 < end {
            pass(&machine, &store, MINUTE);
        }
    }
    let counts = machine.objects.counts();
    let held_bytes = machine.objects.held_bytes();
    let log_bytes = store.log_bytes().expect("the length is known");
    println!("${:.3}, {counts:?}, {held_bytes} bytes held for a log of {log_bytes}", dollars(counts));
    assert!(dollars(counts) < 0.03);
    assert!(counts.put_bytes < 3 * log_bytes);
}

#[test]
fn constant_small_changes_cost_one_request_for_each_lag() {
    // With the checks of the owner. A change is sent three seconds before the lag is over.
    for (lag_ns, hours, dollars_max) in [(MINUTE, 3, 0.28), (10 * SECOND, 1, 1.9)] {
        let (machine, store) = server(lag_ns, 256);
        for second in 0..hours * 3600 {
            set(&store, &format!("n{}", second % 100), Some(&noise(second, 100)));
            pass(&machine, &store, SECOND);
        }
        let counts = machine.objects.counts();
        let month = dollars(counts) * 720.0 / hours as f64;
        let log_bytes = store.log_bytes().expect("the length is known");
        println!("lag {} s: ${month:.2} a month; {hours} h: {counts:?}, log {log_bytes}", lag_ns / SECOND);
        assert!(month < dollars_max);
    }
}

#[test]
fn a_gigabyte_takes_few_requests_and_a_chunk_one() {
    let mib = scaled(33).min(1024);
    let (machine, store) = server(MINUTE, (mib - 1).min(256));
    let before = machine.objects.counts();
    let mut ids = Vec::new();
    // Ten MiB a second.
    for i in 0..mib * 4 {
        ids.push(put(&store, &noise(i, 256 << 10)));
        if i % 40 == 39 {
            pass(&machine, &store, SECOND);
        }
    }
    store.checkpoint().expect("the index is written");
    machine.pass(HOUR);
    flush(&store);
    let counts = machine.objects.counts();
    let puts = counts.puts - before.puts;
    println!("{mib} MiB: {puts} PUTs, {} for each GiB, {counts:?}", puts * 1024 / mib);
    // One for each 16 MiB, four more for each segment, and a few for the end and the index.
    assert!(puts <= mib / 16 + mib / 64 + 14);
    assert!(counts.put_bytes < (mib << 20) * 102 / 100);
    let next = machine.other();
    let restored = next.restore();
    let before = next.objects.counts();
    for id in ids.iter().step_by(4).take(20) {
        restored.get(id).expect("the chunk is fetched");
    }
    let counts = next.objects.counts();
    let gets = counts.gets - before.gets;
    let got_bytes = counts.got_bytes - before.got_bytes;
    println!("restore: {before:?}; 20 chunks of 256 KiB: {gets} GETs, {got_bytes} bytes");
    assert!((20..=22).contains(&gets) && got_bytes <= 20 * (330 << 10));
}
