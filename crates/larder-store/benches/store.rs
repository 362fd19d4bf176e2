//! Benchmarks of the log backend: `cargo bench -p larder-store --bench store -- FOLDER WORK…`.
//!
//! WORK is one or more of `ingest`, `get`, `commits`, `apply`, `files`, `start` and `collect`. Each
//! prints its results. FOLDER must be empty or missing at first; it remains for inspection.

use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

const CHUNK_BYTES: usize = 256 << 10;
const SYNC_BYTES: usize = 64 << 20;
const INGEST_BYTES: usize = 4 << 30;
const FILES: u64 = 1_000_000;

fn deps() -> LogDeps {
    LogDeps {
        boot_id: "bench".into(),
        random: |bytes| bytes.fill(7),
        key: None,
        trace: None,
    }
}

fn open(folder: &Path) -> Arc<LogStore> {
    LogStore::open(folder, LogSettings::default(), &deps()).expect("the store opens")
}

/// Generates distinct, incompressible bodies cheaply, by writing a number into one block of noise.
struct Noise(Vec<u8>);

impl Noise {
    fn new() -> Self {
        let mut bytes = vec![0; CHUNK_BYTES];
        blake3::Hasher::new().finalize_xof().fill(&mut bytes);
        Noise(bytes)
    }

    fn numbered(&mut self, number: u64, len: usize) -> &[u8] {
        self.0[..8].copy_from_slice(&number.to_le_bytes());
        &self.0[..len]
    }
}

fn rss_mib() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let line = status.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok())
            .unwrap_or(0)
            >> 10
    };
    format!("RSS {} MiB, peak {} MiB", field("VmRSS"), field("VmHWM"))
}

fn report(bench: &str, summary: &str, started: Instant) {
    println!(
        "{bench:10} {:8.3} s  {summary}  ({})",
        started.elapsed().as_secs_f64(),
        rss_mib()
    );
}

fn ingest(folder: &Path) {
    let store = open(folder);
    let mut noise = Noise::new();
    let started = Instant::now();
    let mut unsynced = 0;
    let lease = store.lease();
    for i in 0..(INGEST_BYTES / CHUNK_BYTES) as u64 {
        let body = noise.numbered(i, CHUNK_BYTES);
        store
            .put(&lease, &ChunkId::from_body(body), body)
            .expect("the content is stored");
        unsynced += CHUNK_BYTES;
        if unsynced >= SYNC_BYTES {
            store.sync().expect("the log is durable");
            unsynced = 0;
        }
    }
    let speed = (INGEST_BYTES >> 20) as f64 / started.elapsed().as_secs_f64();
    report(
        "ingest",
        &format!("{speed:.0} MiB/s with hashing, one sync per 64 MiB"),
        started,
    );
    println!("{:?}", store.sync_stats());
}

fn get(folder: &Path) {
    let store = open(folder);
    let mut noise = Noise::new();
    let count = (INGEST_BYTES / CHUNK_BYTES) as u64;
    let ids: Vec<ChunkId> = (0..count)
        .map(|i| ChunkId::from_body(noise.numbered(i, CHUNK_BYTES)))
        .collect();
    let started = Instant::now();
    for id in &ids {
        assert_eq!(store.get(id).expect("chunk exists").len(), CHUNK_BYTES);
    }
    let speed = (INGEST_BYTES >> 20) as f64 / started.elapsed().as_secs_f64();
    report(
        "get",
        &format!("{speed:.0} MiB/s, one reader, verified"),
        started,
    );
}

fn small_file_batch(i: u64) -> WriteBatch {
    let key = |kind: u8, rest: &[u8]| [&[kind], rest].concat();
    let id = i.to_be_bytes();
    let name = [
        &(i / 1000).to_be_bytes()[..],
        format!("file-{i}.txt").as_bytes(),
    ]
    .concat();
    let edits = vec![
        (key(b'n', &id), Some(vec![3; 150])),
        (key(b'd', &name), Some(id.to_vec())),
        (key(b'n', &(i / 1000).to_be_bytes()), Some(vec![4; 80])),
        (b"m".to_vec(), Some(vec![5; 24])),
    ];
    WriteBatch {
        edits,
        changes: Vec::new(),
    }
}

fn commits(folder: &Path) {
    let store = open(folder);
    for threads in [1, 8] {
        let next = AtomicU64::new(threads * 1_000_000);
        let commits_per_thread = 4000 / threads;
        let started = Instant::now();
        std::thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    let mut noise = Noise::new();
                    let lease = store.lease();
                    for _ in 0..commits_per_thread {
                        let i = next.fetch_add(1, Ordering::Relaxed);
                        let body = noise.numbered(i, 4096);
                        store
                            .put(&lease, &ChunkId::from_body(body), body)
                            .expect("the content is stored");
                        let position = store
                            .kv()
                            .apply(small_file_batch(i))
                            .expect("the change is committed");
                        store
                            .kv()
                            .wait_durable(position)
                            .expect("the log is durable");
                    }
                });
            }
        });

        let speed = (commits_per_thread * threads) as f64 / started.elapsed().as_secs_f64();
        report(
            "commits",
            &format!("{speed:.0} durable 4 KiB files/s, {threads} threads"),
            started,
        );
    }
    println!("{:?}", store.sync_stats());
}

fn apply(folder: &Path) {
    let store = open(folder);
    let started = Instant::now();
    const COUNT: u64 = 200_000;
    for i in 0..COUNT {
        store
            .kv()
            .apply(small_file_batch(i))
            .expect("the change is committed");
    }
    let us_per_commit = started.elapsed().as_secs_f64() * 1e6 / COUNT as f64;
    report(
        "apply",
        &format!("{us_per_commit:.1} us per non-durable commit"),
        started,
    );
}

fn files(folder: &Path) {
    let store = open(folder);
    let mut noise = Noise::new();
    let started = Instant::now();
    let lease = store.lease();
    for i in 0..FILES {
        let body = noise.numbered(i + (1 << 40), if i % 4 == 0 { 40_000 } else { 4096 });
        store
            .put(&lease, &ChunkId::from_body(body), body)
            .expect("the content is stored");
        store
            .kv()
            .apply(small_file_batch(i))
            .expect("the change is committed");
    }
    let speed = FILES as f64 / started.elapsed().as_secs_f64();
    report(
        "files",
        &format!("{speed:.0} files/s, 1,000,000 of 4 and 40 KB"),
        started,
    );
    // Simulates a kill: no final checkpoint.
    std::process::abort();
}

fn start(folder: &Path) {
    let started = Instant::now();
    let store = open(folder);
    report(
        "start",
        &format!("rebuilt: {}", store.was_rebuilt()),
        started,
    );

    let started = Instant::now();
    for i in 0..100_000 {
        let id = (i * 7919) % FILES;
        assert!(
            store
                .kv()
                .get(&[&b"n"[..], &id.to_be_bytes()].concat())
                .expect("store is readable")
                .is_some()
        );
    }
    report("start", "100,000 random reads of the index", started);

    let started = Instant::now();
    let listed = store
        .kv()
        .scan(b"d", None, 200_000)
        .expect("store is readable")
        .len();
    report("start", &format!("{listed} pairs listed"), started);

    let started = Instant::now();
    let stats = store.stats().expect("the store is readable");
    report(
        "start",
        &format!(
            "{} chunks, {} MiB of log",
            stats.chunks,
            stats.log_bytes >> 20
        ),
        started,
    );

    let started = Instant::now();
    store.checkpoint().expect("the index is written");
    report("start", "checkpoint", started);

    let started = Instant::now();
    store.close().expect("the store is closed");
    report("start", "close", started);
}

fn collect(folder: &Path) {
    let store = open(folder);
    let mut noise = Noise::new();
    let started = Instant::now();
    let mut kept = 0;
    let collected = store.collect(
        |mark| {
            for i in (0..(INGEST_BYTES / CHUNK_BYTES) as u64).step_by(2) {
                mark(&ChunkId::from_body(noise.numbered(i, CHUNK_BYTES)));
                kept += 1;
            }
            Ok(0)
        },
        &mut |_| (),
    );
    report(
        "collect",
        &format!(
            "{kept} kept, {:?}",
            collected.expect("the garbage is collected")
        ),
        started,
    );
}

fn main() {
    let arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|argument| argument != "--bench")
        .collect();
    let Some((folder, benches)) = arguments.split_first() else {
        println!("usage: store FOLDER WORK…");
        return;
    };
    for bench in benches {
        let run = match bench.as_str() {
            "ingest" => ingest,
            "get" => get,
            "commits" => commits,
            "apply" => apply,
            "files" => files,
            "start" => start,
            "collect" => collect,
            other => panic!("unknown benchmark: {other}"),
        };
        run(Path::new(folder));
    }
}
