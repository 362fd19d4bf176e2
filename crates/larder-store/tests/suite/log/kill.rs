//! Repeatedly kills a process with an open store at random times. Everything that the process
//! acknowledged must survive.

use super::fixture::*;
use super::full_disk::SPAWN_LOCK;
use larder_core::ChunkId;
use larder_store::ChunkStore;
use larder_store::kv::{Kv, WriteBatch};
use larder_store::log::LogStore;
use larder_testkit::{Random, rounds};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

const CHILD_ENV_VAR: &str = "LARDER_TEST_CHILD";
const ROUNDS: u64 = 20;
/// The number of most recent commits to check in full. Earlier rounds have checked the older ones.
const CHECKED_COMMITS: u64 = 300;

fn body(i: u64) -> Vec<u8> {
    noise(i, 200 + (i as usize * 7919) % 30_000)
}

fn is_live(i: u64, newest: u64) -> bool {
    i.is_multiple_of(3) || i + 50 > newest
}

/// Makes commits numbered from `next` until the process is killed, and prints each acknowledged
/// commit. A second thread runs garbage collection and checkpoints.
fn child(folder: &Path, next: u64) -> ! {
    let store = open(folder);
    let background = store.clone();
    std::thread::spawn(move || {
        loop {
            let newest = newest(&background).unwrap_or(0);
            let mark = |mark: larder_store::log::MarkFn<'_>| {
                (0..=newest)
                    .filter(|i| is_live(*i, newest))
                    .for_each(|i| mark(&ChunkId::from_body(&body(i))));
                Ok(0)
            };
            background
                .collect(mark, &mut |_| ())
                .expect("the garbage is collected");
            background.checkpoint().expect("the index is written");
        }
    });
    let lease = store.lease();
    let mut out = std::io::stdout();
    for i in next..u64::MAX {
        store
            .put(&lease, &ChunkId::from_body(&body(i)), &body(i))
            .expect("the content is stored");
        let key = |prefix: &str| format!("n{prefix}{:04}", i % 2000).into_bytes();
        let edits = vec![
            (key("a"), Some(i.to_le_bytes().to_vec())),
            (key("b"), Some(noise(i, 300))),
            (b"nnewest".to_vec(), Some(i.to_le_bytes().to_vec())),
        ];
        let position = store
            .kv()
            .apply(WriteBatch {
                edits,
                changes: Vec::new(),
            })
            .expect("the change is committed");
        if i % 8 == 0 {
            store
                .kv()
                .wait_durable(position)
                .expect("the log is durable");
        }
        out.write_all(format!("acknowledged {i}\n").as_bytes())
            .expect("the parent reads");
    }
    unreachable!("the loop does not end")
}

fn newest(store: &Arc<LogStore>) -> Option<u64> {
    value(store, "nnewest")
        .map(|bytes| u64::from_le_bytes(bytes.try_into().expect("the slice has 8 bytes")))
}

/// Starts a child, kills it after about `commits` commits, and returns the last one that it
/// acknowledged.
fn run_and_kill(folder: &Path, next: u64, commits: u64) -> Option<u64> {
    let exe = std::env::current_exe().expect("the test binary has a path");
    let spawn_guard = SPAWN_LOCK.lock();
    let mut child = Command::new(exe)
        .args([
            "--exact",
            "log::kill::killed_process_loses_nothing_acknowledged",
            "--nocapture",
        ])
        .env(CHILD_ENV_VAR, format!("{next} {}", folder.display()))
        .stdout(Stdio::piped())
        .spawn()
        .expect("the child starts");
    drop(spawn_guard);

    let mut lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
    let mut last = None;
    let mut acknowledged = 0;
    while acknowledged < commits {
        let line = lines
            .next()
            .expect("the child runs until it is killed")
            .expect("the line is readable");
        if let Some(number) = line.strip_prefix("acknowledged ") {
            last = Some(number.parse().expect("the text is a number"));
            acknowledged += 1;
        }
    }
    child.kill().expect("the process is killed");
    // The pipe still contains what the child printed before it was killed.
    for line in lines.map_while(Result::ok) {
        last = line
            .strip_prefix("acknowledged ")
            .and_then(|n| n.parse().ok())
            .or(last);
    }
    child.wait().expect("the process has exited");
    last
}

#[expect(
    clippy::disallowed_methods,
    reason = "the environment marks the child process"
)]
fn child_arguments() -> Option<String> {
    std::env::var(CHILD_ENV_VAR).ok()
}

#[test]
fn killed_process_loses_nothing_acknowledged() {
    if let Some(arguments) = child_arguments() {
        let (next, folder) = arguments.split_once(' ').expect("there are two arguments");
        child(
            Path::new(folder),
            next.parse().expect("the text is a number"),
        );
    }
    let folder = scratch();
    let mut random = Random::seeded();
    let mut next = 0;
    for round in 0..rounds(ROUNDS) {
        let acknowledged = run_and_kill(folder.path(), next, 1 + random.below(120));
        let store = open(folder.path());
        assert!(
            !store.was_rebuilt() || round == 0,
            "round {round}: kill -9 needs no rebuild"
        );
        let newest = newest(&store);
        assert!(
            newest >= acknowledged,
            "round {round}: newest commit {newest:?}, acknowledged {acknowledged:?}"
        );
        let newest = newest.unwrap_or(0);
        for i in newest.saturating_sub(CHECKED_COMMITS)..=newest {
            let found = value(&store, &format!("na{:04}", i % 2000));
            assert_eq!(
                found,
                Some(i.to_le_bytes().to_vec()),
                "round {round}: commit {i}"
            );
            assert_eq!(
                value(&store, &format!("nb{:04}", i % 2000)),
                Some(noise(i, 300)),
                "round {round}"
            );
            if is_live(i, newest) {
                let found = store.get(&ChunkId::from_body(&body(i)));
                assert_eq!(
                    found.expect("stored before the commit"),
                    body(i),
                    "round {round}: chunk {i}"
                );
            }
        }
        if round % 20 == 0 {
            let scrubbed = store.scrub(&mut |_| ()).expect("the store can be scrubbed");
            assert_eq!(
                (scrubbed.damaged.len(), scrubbed.damaged_records),
                (0, 0),
                "round {round}"
            );
        }
        next = newest + 1;
        // Every second round starts from the state after the kill, without a proper close.
        if round % 2 == 0 {
            store.close().expect("the store is closed");
        }
    }
}
