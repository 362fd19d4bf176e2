//! Counts requests and bytes on a virtual clock. The limits are the costs quoted in the guide, at Amazon S3
//! list prices.

use super::fixture::*;
use crate::log::fixture::{noise, put, set};
use larder_store::ChunkStore;
use larder_store::log::{LogSettings, LogStore};
use larder_testkit::objects::RequestCounts;
use larder_testkit::{Random, scaled};
use std::sync::Arc;

const MINUTE: i64 = 60 * SECOND;

/// Returns the price of the requests in dollars.
fn dollars(counts: RequestCounts) -> f64 {
    counts.puts as f64 * 0.005 / 1000.0 + counts.gets as f64 * 0.0004 / 1000.0
}

/// Returns a server with default settings that has already uploaded its first backup manifest.
fn server(interval_ns: i64, segment_mib: u64) -> (Machine, Arc<LogStore>) {
    let mut machine = Machine::new();
    machine.log = LogSettings {
        segment_bytes: (segment_mib << 20) as u32,
        reserve_bytes: 1 << 20,
        ..LogSettings::default()
    };
    machine.settings.interval_ns = interval_ns;
    let store = machine.open();
    flush(&store);
    (machine, store)
}

/// Runs the server's periodic maintenance, then advances the clock by `ns`.
fn tick(machine: &Machine, store: &LogStore, ns: i64) {
    store.checkpoint_if_due(machine.now());
    backup(store).tick().expect("due uploads succeed");
    machine.advance(ns);
}

/// Each day has four sessions, each with one photo and a document that is saved five times. The files are
/// small to keep the test fast. `bulk_uploads_take_few_requests_and_chunk_reads_take_one` covers the cost of
/// bulk data.
#[test]
fn typical_household_costs_cents_per_month() {
    let mut random = Random::seeded();
    let (machine, store) = server(MINUTE, 256);
    for session in 0..30 * 4 {
        let end = machine.now().0 + 6 * HOUR;
        put(&store, &random.bytes(40_000));
        for _ in 0..5 {
            put(&store, &random.bytes(4000));
            set(&store, &format!("n{session}"), Some(&random.bytes(200)));
            (0..4).for_each(|_| tick(&machine, &store, 30 * SECOND));
        }
        while machine.now().0 < end {
            tick(&machine, &store, MINUTE);
        }
    }
    let counts = machine.objects.counts();
    let stored_bytes = machine.objects.stored_bytes();
    let log_bytes = store.log_bytes().expect("the length is known");
    println!("${:.3}, {counts:?}, {stored_bytes} bytes held for a log of {log_bytes}", dollars(counts));
    assert!(dollars(counts) < 0.03);
    assert!(counts.put_bytes < 3 * log_bytes);
}

#[test]
fn constant_small_changes_cost_one_upload_per_interval() {
    // The dollar limits include the primary's ownership checks, and account for a change being uploaded three
    // seconds before the backup interval ends.
    for (interval_ns, hours, max_dollars) in [(MINUTE, 3, 0.28), (10 * SECOND, 1, 1.9)] {
        let (machine, store) = server(interval_ns, 256);
        for second in 0..hours * 3600 {
            set(&store, &format!("n{}", second % 100), Some(&noise(second, 100)));
            tick(&machine, &store, SECOND);
        }
        let counts = machine.objects.counts();
        let month = dollars(counts) * 720.0 / hours as f64;
        let log_bytes = store.log_bytes().expect("the length is known");
        println!(
            "interval {} s: ${month:.2} a month; {hours} h: {counts:?}, log {log_bytes}",
            interval_ns / SECOND
        );
        assert!(month < max_dollars);
    }
}

#[test]
fn bulk_uploads_take_few_requests_and_chunk_reads_take_one() {
    let mib = scaled(33).min(1024);
    let (machine, store) = server(MINUTE, (mib - 1).min(256));
    let before = machine.objects.counts();
    let mut ids = Vec::new();
    // Write 10 MiB per second.
    for i in 0..mib * 4 {
        ids.push(put(&store, &noise(i, 256 << 10)));
        if i % 40 == 39 {
            tick(&machine, &store, SECOND);
        }
    }
    store.checkpoint().expect("the index is written");
    machine.advance(HOUR);
    flush(&store);
    let counts = machine.objects.counts();
    let puts = counts.puts - before.puts;
    println!("{mib} MiB: {puts} PUTs, {} for each GiB, {counts:?}", puts * 1024 / mib);
    // One PUT per 16 MiB, four more per segment, and a few for the end of the log and the index.
    assert!(puts <= mib / 16 + mib / 64 + 14);
    assert!(counts.put_bytes < (mib << 20) * 102 / 100);
    let next = machine.other_machine();
    let restored = next.restore();
    let before = next.objects.counts();
    for id in ids.iter().step_by(4).take(20) {
        restored.get(id).expect("the chunk is fetched");
    }
    let counts = next.objects.counts();
    let gets = counts.gets - before.gets;
    let got_bytes = counts.get_bytes - before.get_bytes;
    println!("restore: {before:?}; 20 chunks of 256 KiB: {gets} GETs, {got_bytes} bytes");
    assert!((20..=22).contains(&gets) && got_bytes <= 20 * (330 << 10));
}

#[test]
fn full_drive_names_the_setting_to_raise() {
    let mut machine = Machine::new();
    machine.settings.drive_bytes = Some(1 << 20);
    let error =
        larder_store::ChunkStore::check_space(&*machine.open(), 2 << 20).expect_err("it is too small");
    assert!(error.kind().is_full() && error.to_string().contains("`drive-size`"), "{error}");
}
