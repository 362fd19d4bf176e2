//! Kills the server with SIGKILL at random points under a mixed load. Acknowledged changes must
//! survive, and half-written files must never appear.
//!
//! Each worker owns a folder and tracks its possible states: the state after the last acknowledged
//! operation, and the states that the in-flight operation may have produced.

use crate::support;
use crate::support::process;
use crate::support::server::{Server, TestEnv};
use crate::workers::dav::DavWorker;
use crate::workers::folder::Worker;
use crate::workers::mount::MountWorker;
use larder_testkit::Random;
use std::process::Command;
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Number of rounds at scale 1.
const ROUNDS: u64 = 25;
/// Maximum time under load before a kill, in milliseconds.
const MAX_LOAD_MS: u64 = 250;
/// Maximum delay before killing a server that is still starting, in milliseconds.
const MAX_STARTUP_KILL_MS: u64 = 40;

#[test]
fn kill_loses_no_acknowledged_write_and_leaves_no_partial_file() {
    if let Some(reason) = support::missing_requirement(true, &["umount"]) {
        return support::skip(&reason);
    }
    let mut random = Random::seeded();
    let rounds = support::scaled(ROUNDS);
    let env = TestEnv::new().with_mount(300 + rounds * 10);
    let mut workers: Vec<Box<dyn Worker>> = Vec::new();
    for number in 0..2 {
        workers.push(Box::new(DavWorker::new(
            &format!("dav{number}"),
            random.next(),
        )));
        workers.push(Box::new(MountWorker::new(
            &format!("mount{number}"),
            random.next(),
            &env.project_root(),
        )));
    }
    let mut operations = 0;
    let mut slowest_restart = Duration::ZERO;
    for round in 0..rounds {
        if random.below(5) == 0 {
            env.start_and_kill(Duration::from_millis(random.below(MAX_STARTUP_KILL_MS)));
        }
        let started = Instant::now();
        let server = env.start();
        slowest_restart = slowest_restart.max(started.elapsed());
        for worker in &mut workers {
            if let Err(error) = worker.verify(&server, &env, round) {
                panic!("round {round}: {error}\n{}", env.log());
            }
        }
        operations += run_load_and_kill(&env, server, &mut workers, &mut random);
    }
    println!("{operations} operations in {rounds} rounds; slowest start {slowest_restart:?}");
    let server = env.start();
    for worker in &mut workers {
        worker
            .verify(&server, &env, rounds)
            .unwrap_or_else(|error| panic!("at the end: {error}"));
    }
    env.run(&["admin", "scrub"], 120).ok();
    server.stop();
    env.assert_no_panic();
}

/// Runs all workers until the server is killed. Returns how many operations were acknowledged.
fn run_load_and_kill(
    env: &TestEnv,
    server: Server,
    workers: &mut [Box<dyn Worker>],
    random: &mut Random,
) -> usize {
    let address = server.address();
    let lifetime = Duration::from_millis(5 + random.below(MAX_LOAD_MS));
    let gc = (random.below(3) == 0).then(|| process::start(&mut env.command(&["admin", "gc"])));
    let operations = std::thread::scope(|scope| {
        let (exited, any_exited) = mpsc::channel();
        let running: Vec<_> = workers
            .iter_mut()
            .map(|worker| {
                let exited = exited.clone();
                scope.spawn(move || {
                    let operation_count = worker.work(address);
                    // This fails if the receiver has already been dropped, which happens after the
                    // server is killed.
                    let _ = exited.send(());
                    operation_count
                })
            })
            .collect();
        // Workers exit when the server is gone. A worker that exits earlier has found a bug, and
        // panics.
        let early_exit = any_exited.recv_timeout(lifetime);
        server.kill();
        assert!(
            early_exit.is_err(),
            "a worker stopped while the server was running:\n{}",
            env.log()
        );
        running
            .into_iter()
            .map(|worker| worker.join().expect("the worker did not panic"))
            .sum()
    });
    if let Some(gc) = gc {
        gc.finish(30);
    }
    operations
}

#[test]
fn second_server_on_a_data_directory_is_rejected() {
    let env = TestEnv::new();
    let server = env.start();
    let mut second = Command::new(support::server::binary());
    second
        .args(["up", "--no-mount", "--listen", "127.0.0.1:0", "--data"])
        .arg(env.data_dir());
    let rejected = process::run(second.env("HOME", env.path("home")), 60);
    assert_eq!(rejected.code(), 1, "{rejected}");
    let line = rejected.stderr.lines().next().unwrap_or_default();
    assert!(
        line.contains(&format!(
            "is already running (process {}): http://",
            server.id()
        )),
        "{rejected}"
    );
    assert!(server.client().ok("GET", "/healthz", &[], b"").is_success());
    server.stop();
}

#[test]
fn a_server_whose_disk_has_failed_is_not_healthy() {
    let env = TestEnv::new();
    let server = env.start();
    let status = |method, path| {
        let response = server.client().send(method, path, &[], b"");
        response.expect("the server responds").status
    };
    assert_eq!(status("GET", "/healthz"), 200);

    // The next sync of the log fails, after which the store rejects all writes.
    std::fs::remove_dir_all(env.data_dir().join("segments")).expect("the log is removed");
    assert_eq!(status("PUT", "/dav/home/letter"), 503);
    assert!(support::eventually(|| status("GET", "/healthz") == 503));
    server.kill();
}
