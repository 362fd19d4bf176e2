//! Kills a device with SIGKILL at random points, while programs use its mount, its changes are sent, and
//! other users change files at the server. Acknowledged changes must survive, no read may return wrong bytes,
//! and the server must receive everything in the end.

#![cfg(target_os = "linux")]

use crate::support;
use crate::support::remote::{World, names};
use crate::support::server::Server;
use crate::support::world::push;
use crate::workers::folder::Worker;
use crate::workers::mount::MountWorker;
use crate::workers::others::OtherUsers;
use larder_testkit::Random;
use std::sync::mpsc;
use std::time::Duration;

/// Default number of kills.
const DEATHS: u64 = 12;
/// Maximum time under load before a kill, in milliseconds.
const LIFE_MS: u64 = 900;
/// Maximum time before a kill during the start of a device, in milliseconds.
const START_MS: u64 = 150;
/// Small enough that fetched data is evicted again.
const CACHE: [&str; 4] = ["--cache-size", "64MiB", "--cache-mib", "8"];
/// Values for [`verify`]: compare the folders as seen in the mount, or at the server.
const MOUNT: u64 = 0;
const SERVER: u64 = 1;

/// Runs all workers until the device is killed. Returns how many operations were acknowledged, and how many
/// reads were right.
fn load_until_death(
    world: &World,
    device: Server,
    workers: &mut [MountWorker],
    others: &OtherUsers,
    random: &mut Random,
) -> (usize, usize) {
    let life = Duration::from_millis(5 + random.below(LIFE_MS));
    let address = world.proxy.address();
    let seed = random.next();
    let mount = world.device.mount();
    let mut client = world.server().client();
    std::thread::scope(|scope| {
        let (ended, any_ended) = mpsc::channel();
        let mut writing = Vec::new();
        for worker in workers {
            let ended = ended.clone();
            writing.push(scope.spawn(move || {
                let done = worker.work(address);
                // Fails if the receiver has been dropped, after the device was killed.
                let _ = ended.send("a writer");
                done
            }));
        }
        let reading = scope.spawn(move || {
            let read = others.read_until_death(&mount, Random::new(seed));
            let _ = ended.send("the reader");
            read
        });
        let (stop, stopped) = mpsc::channel::<()>();
        let changing = scope.spawn(move || others.change(&mut client, Random::new(!seed), &stopped));
        // All workers end when the device is gone. One that ends earlier has found a fault.
        let early = any_ended.recv_timeout(life);
        device.kill();
        drop(stop);
        assert!(
            early.is_err(),
            "{} stopped while the device lived:\n{}",
            early.expect("a worker stopped"),
            world.device.log()
        );
        changing.join().expect("the other workers do not panic");
        let written =
            writing.into_iter().map(|worker| worker.join().expect("the worker did not panic")).sum();
        (written, reading.join().expect("the reader did not panic"))
    })
}

/// Compares the folders of all workers with their possible states.
#[track_caller]
fn verify(world: &World, workers: &mut [MountWorker], place: u64, when: &str) {
    for worker in workers {
        if let Err(what) = worker.verify(world.server(), &world.device, place) {
            panic!("{when}: {what}\n{}", world.device.log());
        }
    }
}

#[test]
fn a_killed_device_loses_no_write_and_reads_no_wrong_byte() {
    let deaths = support::scaled(DEATHS);
    let Some(world) = World::with(&CACHE) else { return };
    let mut random = Random::seeded();
    let mut workers: Vec<MountWorker> = (0..2)
        .map(|n| MountWorker::new(&format!("mount{n}"), random.next(), &world.device.mount()))
        .collect();
    let others = OtherUsers::new(&world);
    let mut written = 0;
    let mut read = 0;
    for death in 0..deaths {
        if random.below(4) == 0 {
            let life = Duration::from_millis(random.below(START_MS));
            world.device.attach_and_kill(world.proxy.address(), life);
        }
        let device = world.mount();
        // Without the server, names can be made only in a folder that was listed before.
        assert!(names(&world.device.mount()).contains(&"others".to_owned()), "after death {death}");
        verify(&world, &mut workers, MOUNT, &format!("after death {death}"));
        if death % 4 == 3 {
            push(&world.device);
            verify(&world, &mut workers, SERVER, &format!("at the server after death {death}"));
        }
        // Some devices are killed while offline. Their reads then use local data, and their changes wait.
        let is_cut = death > 0 && random.below(4) == 0;
        if is_cut {
            world.proxy.redirect(None);
        }
        others.set_offline(is_cut);
        let done = load_until_death(&world, device, &mut workers, &others, &mut random);
        (written, read) = (written + done.0, read + done.1);
        world.proxy.redirect(Some(world.server().address()));
    }
    println!("{written} changes and {read} reads over {deaths} deaths");
    assert!(written > 0 && read > 0, "no change or no read succeeded");
    let device = world.mount();
    verify(&world, &mut workers, MOUNT, "at the end");
    push(&world.device);
    verify(&world, &mut workers, SERVER, "at the end at the server");
    others.verify(&world.device.mount());
    device.stop();
    world.device.run(&["admin", "scrub"], 120).ok();
    let device = world.mount();
    verify(&world, &mut workers, MOUNT, "after a scrub");
    world.end(device);
}
