//! Kills a device with SIGKILL at random points, while programs use its mount, its changes are
//! sent, and other users change files on the server. Acknowledged changes must survive, no read may
//! return wrong bytes, and the server must receive everything in the end.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::remote::{RemoteWorld, names};
use crate::support::server::Server;
use crate::support::world::push;
use crate::workers::folder::Worker;
use crate::workers::mount::MountWorker;
use crate::workers::other_users::OtherUsers;
use larder_testkit::Random;
use std::sync::mpsc;
use std::time::Duration;

/// Default number of kills.
const KILLS: u64 = 12;
/// Maximum time under load before a kill, in milliseconds.
const MAX_UPTIME_MS: u64 = 900;
/// Maximum time before a kill during the start of a device, in milliseconds.
const MAX_STARTUP_MS: u64 = 150;
/// Arguments for a cache that is small enough for fetched data to be evicted again.
const SMALL_CACHE_ARGS: [&str; 4] = ["--cache-size", "64MiB", "--cache-mib", "8"];
/// Values for [`verify`]: compare the folders as seen in the mount, or on the server.
const IN_MOUNT: u64 = 0;
const ON_SERVER: u64 = 1;

/// Runs all workers until the device is killed. Returns the number of acknowledged operations and
/// the number of correct reads.
fn run_load_until_killed(
    world: &RemoteWorld,
    device: Server,
    workers: &mut [MountWorker],
    others: &OtherUsers,
    random: &mut Random,
) -> (usize, usize) {
    let uptime = Duration::from_millis(5 + random.below(MAX_UPTIME_MS));
    let address = world.proxy.address();
    let seed = random.next();
    let mount = world.device.mount_point();
    let mut client = world.server().client();
    std::thread::scope(|scope| {
        let (stopped_tx, stopped_rx) = mpsc::channel();
        let mut writing = Vec::new();
        for worker in workers {
            let stopped_tx = stopped_tx.clone();
            writing.push(scope.spawn(move || {
                let done = worker.work(address);
                // Fails if the receiver has been dropped, after the device was killed.
                let _ = stopped_tx.send("a writer");
                done
            }));
        }
        let reading = scope.spawn(move || {
            let read = others.read_until_killed(&mount, Random::new(seed));
            let _ = stopped_tx.send("the reader");
            read
        });
        let (stop, stopped) = mpsc::channel::<()>();
        let changing =
            scope.spawn(move || others.change(&mut client, Random::new(!seed), &stopped));
        // Workers stop when the device is killed. A worker that stops earlier has found a bug.
        let early_stop = stopped_rx.recv_timeout(uptime);
        device.kill();
        drop(stop);
        assert!(
            early_stop.is_err(),
            "{} stopped while the device was running:\n{}",
            early_stop.expect("a worker stopped"),
            world.device.log()
        );
        changing.join().expect("the other workers do not panic");
        let written = writing
            .into_iter()
            .map(|worker| worker.join().expect("the worker did not panic"))
            .sum();
        (written, reading.join().expect("the reader did not panic"))
    })
}

/// Compares the folders of all workers with their possible states.
#[track_caller]
fn verify(world: &RemoteWorld, workers: &mut [MountWorker], side: u64, when: &str) {
    for worker in workers {
        if let Err(problem) = worker.verify(world.server(), &world.device, side) {
            panic!("{when}: {problem}\n{}", world.device.log());
        }
    }
}

#[test]
fn killed_device_loses_no_writes_and_serves_no_corrupt_data() {
    let kills = support::scaled(KILLS);
    let Some(world) = RemoteWorld::with_mount_args(&SMALL_CACHE_ARGS) else {
        return;
    };
    let mut random = Random::seeded();
    let mut workers: Vec<MountWorker> = (0..2)
        .map(|n| {
            MountWorker::new(
                &format!("mount{n}"),
                random.next(),
                &world.device.mount_point(),
            )
        })
        .collect();
    let others = OtherUsers::new(&world);
    let mut written = 0;
    let mut read = 0;
    for kill in 0..kills {
        if random.below(4) == 0 {
            let uptime = Duration::from_millis(random.below(MAX_STARTUP_MS));
            world.device.mount_and_kill(world.proxy.address(), uptime);
        }
        let device = world.mount();
        // List the folder now: while offline, entries can be created only in a folder that was
        // listed before.
        assert!(
            names(&world.device.mount_point()).contains(&"others".to_owned()),
            "after kill {kill}"
        );
        verify(
            &world,
            &mut workers,
            IN_MOUNT,
            &format!("after kill {kill}"),
        );
        if kill % 4 == 3 {
            push(&world.device);
            verify(
                &world,
                &mut workers,
                ON_SERVER,
                &format!("on the server after kill {kill}"),
            );
        }
        // Some devices are killed while offline. Their reads then use local data, and their changes
        // wait.
        let is_offline = kill > 0 && random.below(4) == 0;
        if is_offline {
            world.proxy.redirect(None);
        }
        others.set_offline(is_offline);
        let done = run_load_until_killed(&world, device, &mut workers, &others, &mut random);
        (written, read) = (written + done.0, read + done.1);
        world.proxy.redirect(Some(world.server().address()));
    }
    println!("{written} changes and {read} reads over {kills} kills");
    assert!(written > 0 && read > 0, "no change or no read succeeded");
    let device = world.mount();
    verify(&world, &mut workers, IN_MOUNT, "at the end");
    push(&world.device);
    verify(&world, &mut workers, ON_SERVER, "at the end at the server");
    others.verify(&world.device.mount_point());
    device.stop();
    world.device.run(&["admin", "scrub"], 120).ok();
    let device = world.mount();
    verify(&world, &mut workers, IN_MOUNT, "after a scrub");
    world.shut_down(device);
}
