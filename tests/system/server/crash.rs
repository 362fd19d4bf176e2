//! Kills the finished server with SIGKILL at random points under a mixed load. Acknowledged changes must
//! survive, and half-written files must never appear.
//!
//! Each worker owns a folder and knows its possible states: the state after the last acknowledged operation,
//! and the states that the running operation may have produced.

use crate::support;
use crate::support::process;
use crate::support::server::{Place, Server};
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
const LOAD_MS: u64 = 250;
/// Maximum time before a kill during the start of a server, in milliseconds.
const START_MS: u64 = 40;

#[test]
fn acknowledged_writes_survive_kill_and_files_are_never_half() {
    if let Some(why) = support::lacking(true, &["umount"]) {
        return support::skip(&why);
    }
    let mut random = Random::seeded();
    let rounds = support::scaled(ROUNDS);
    let place = Place::new().mounted(300 + rounds * 10);
    let mut workers: Vec<Box<dyn Worker>> = Vec::new();
    for number in 0..2 {
        workers.push(Box::new(DavWorker::new(&format!("dav{number}"), random.next())));
        workers.push(Box::new(MountWorker::new(&format!("mount{number}"), random.next(), &place.mount())));
    }
    let mut operations = 0;
    let mut restart_worst = Duration::ZERO;
    for round in 0..rounds {
        if random.below(5) == 0 {
            place.start_and_kill(Duration::from_millis(random.below(START_MS)));
        }
        let started = Instant::now();
        let server = place.start();
        restart_worst = restart_worst.max(started.elapsed());
        for worker in &mut workers {
            if let Err(what) = worker.verify(&server, &place, round) {
                panic!("round {round}: {what}\n{}", place.log());
            }
        }
        operations += load_until_death(&place, server, &mut workers, &mut random);
    }
    println!("{operations} operations in {rounds} rounds; slowest start {restart_worst:?}");
    let server = place.start();
    for worker in &mut workers {
        worker.verify(&server, &place, rounds).unwrap_or_else(|what| panic!("at the end: {what}"));
    }
    place.run(&["admin", "scrub"], 120).ok();
    server.stop();
    place.assert_no_panic();
}

/// Runs all workers until the server is killed. Returns how many operations were acknowledged.
fn load_until_death(
    place: &Place,
    server: Server,
    workers: &mut [Box<dyn Worker>],
    random: &mut Random,
) -> usize {
    let address = server.address();
    let life = Duration::from_millis(5 + random.below(LOAD_MS));
    let collection = (random.below(3) == 0).then(|| process::start(&mut place.command(&["admin", "gc"])));
    let operations = std::thread::scope(|scope| {
        let (ended, any_ended) = mpsc::channel();
        let running: Vec<_> = workers
            .iter_mut()
            .map(|worker| {
                let ended = ended.clone();
                scope.spawn(move || {
                    let done = worker.work(address);
                    // Fails if the receiver has been dropped, after the server was killed.
                    let _ = ended.send(());
                    done
                })
            })
            .collect();
        // Workers end when the server is gone. One that ends earlier has found a fault, and panics.
        let early = any_ended.recv_timeout(life);
        server.kill();
        assert!(early.is_err(), "a worker stopped while the server lived:\n{}", place.log());
        running.into_iter().map(|worker| worker.join().expect("the worker did not panic")).sum()
    });
    if let Some(collection) = collection {
        collection.finish(30);
    }
    operations
}

#[test]
fn second_server_on_a_data_directory_is_refused() {
    let place = Place::new();
    let server = place.start();
    let mut second = Command::new(support::server::binary());
    second.args(["up", "--no-mount", "--listen", "127.0.0.1:0", "--data"]).arg(place.data());
    let refused = process::run(second.env("HOME", place.path("home")), 60);
    assert_eq!(refused.code(), 1, "{refused}");
    let line = refused.stderr.lines().next().unwrap_or_default();
    assert!(line.contains(&format!("runs already, as process {}: http://", server.id())), "{refused}");
    assert!(server.client().ok("GET", "/healthz", &[], b"").is_success());
    server.stop();
}
