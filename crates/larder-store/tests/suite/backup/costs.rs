//! Counts requests and bytes on a virtual clock. The limits are the costs quoted in the guide, at
//! Amazon S3 list prices.

use super::fixture::*;
use crate::log::fixture::{noise, put, set};
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::log::{LogSettings, LogStore};
use larder_testkit::objects::RequestCounts;
use larder_testkit::{Random, scaled};
use std::sync::{Arc, mpsc};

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

/// Each day has four sessions, each with one photo and a document that is saved five times. The
/// files are small to keep the test fast. `bulk_uploads_take_few_requests_and_chunk_reads_take_one`
/// covers the cost of bulk data.
#[test]
#[ignore = "slow; tests/run runs it"]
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
    println!(
        "${:.3}, {counts:?}, {stored_bytes} bytes held for a log of {log_bytes}",
        dollars(counts)
    );
    assert!(dollars(counts) < 0.03);
    assert!(counts.put_bytes < 3 * log_bytes);
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn constant_small_changes_cost_one_upload_per_interval() {
    // The dollar limits include the primary's checks for a takeover and for a rollback, and account
    // for a change being uploaded three seconds before the backup interval ends.
    for (interval_ns, hours, max_dollars) in [(MINUTE, 3, 0.30), (10 * SECOND, 1, 2.05)] {
        let (machine, store) = server(interval_ns, 256);
        for second in 0..hours * 3600 {
            set(
                &store,
                &format!("n{}", second % 100),
                Some(&noise(second, 100)),
            );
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
    println!(
        "{mib} MiB: {puts} PUTs, {} for each GiB, {counts:?}",
        puts * 1024 / mib
    );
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

/// Stores chunks with these sizes, which must fit in 4 MiB, and restores the drive without their
/// segment.
fn restored_with(sizes: &[usize]) -> (Machine, Arc<LogStore>, Vec<ChunkId>) {
    let (machine, store) = server(MINUTE, 4);
    let ids = (0..)
        .zip(sizes)
        .map(|(seed, size)| put(&store, &noise(seed, *size)))
        .collect();
    (9000..9002).for_each(|seed| _ = put(&store, &noise(seed, 1 << 20)));
    machine.advance(8 * DAY);
    flush(&store);
    let next = machine.other_machine();
    let restored = next.restore();
    (next, restored, ids)
}

fn fetch(store: &LogStore, ids: &[ChunkId]) {
    let (sender, receiver) = mpsc::channel();
    store.fetch(ids, Box::new(move |outcome| drop(sender.send(outcome))));
    receiver
        .iter()
        .for_each(|outcome| outcome.expect("the chunks are fetched"));
}

#[test]
fn small_files_are_fetched_in_batches_but_a_single_one_is_not() {
    // A mount reads directly, whereas a download fetches first.
    for fetches_first in [false, true] {
        let (machine, store, ids) = restored_with(&[100, 300, 7000, 30_000].repeat(100));
        let before = machine.objects.counts();
        for step in 0..ids.len() {
            let id = ids[(50 + step * 37) % ids.len()];
            if fetches_first {
                fetch(&store, &[id]);
            }
            store.get(&id).expect("the chunk is readable");
            assert!(step > 0 || machine.objects.counts().get_bytes - before.get_bytes < 130 << 10);
        }
        let counts = machine.objects.counts();
        assert!(
            (2..=5).contains(&(counts.gets - before.gets)),
            "{before:?} {counts:?}"
        );
        assert!(counts.get_bytes - before.get_bytes < 4300 << 10);
        assert_intact(&store, &Files::new());
        assert_eq!(backup(&store).status().repaired_chunks, 0);
    }
}

#[test]
fn chunks_requested_in_any_order_share_a_request() {
    let (machine, store, mut ids) = restored_with(&[150_000; 20]);
    ids.reverse();
    let before = machine.objects.counts().gets;
    fetch(&store, &ids);
    assert_eq!(machine.objects.counts().gets - before, 1);
}

#[test]
fn chunk_that_a_batch_covers_partly_is_not_taken_for_damaged() {
    let (_machine, store, ids) = restored_with(&[100_000, 100_000, 600_000, 600_000, 1_000_000]);
    assert_intact(&store, &Files::new());
    for index in [0, 1, 4] {
        store.get(&ids[index]).expect("the chunk is readable");
    }
    let status = backup(&store).status();
    assert_eq!((status.fetched_chunks, status.repaired_chunks), (3, 0));
}

#[test]
fn full_drive_names_the_setting_to_raise() {
    let mut machine = Machine::new();
    machine.settings.drive_bytes = Some(1 << 20);
    let error = larder_store::ChunkStore::check_space(&*machine.open(), 2 << 20)
        .expect_err("it is too small");
    assert!(
        error.kind().is_full() && error.to_string().contains("`drive-size`"),
        "{error}"
    );
}
