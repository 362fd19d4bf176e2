//! Runs random operations on two devices, at the server and over WebDAV, and commits in git, while processes
//! are killed, hang, are cut off or are slow. In the end all must show the same files, all changes must be
//! sent, and every acknowledged content must be in the tree or in the history.
//!
//! The first round has the seed `LARDER_TEST_SEED`, and each further round the next number. The same seed
//! leads to the same choices, but not to the same timing.

#![cfg(target_os = "linux")]

pub mod author;
pub mod dav;
pub mod git;
pub mod mounted;
pub mod record;
pub mod views;
pub mod world;

use crate::support;
use crate::support::{lacking, mount, skip, within};
use author::Author;
use dav::DavClient;
use git::Repository;
use larder_testkit::Random;
use mounted::Program;
use record::{Id, content};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use views::{Held, Shown, differing, is_copy, shown_by};
use world::{Device, World};

/// Default number of rounds, and their length in seconds.
const ROUNDS: u64 = 1;
const SECONDS: u64 = 10;
/// Time limit of the checks after a round, in seconds.
const CALM_S: u64 = 600;
/// Maximum time until all views agree and nothing is left to send, once the devices have sent their changes.
const AGREED: Duration = Duration::from_secs(120);
/// In one of this many rounds, only one device makes changes.
const ALONE: u64 = 3;

/// The faults that a round has found.
type Findings = Vec<String>;

/// Runs all writers while faults are injected.
fn storm(
    world: &mut World,
    repository: &mut Repository,
    seed: u64,
    seconds: u64,
    is_alone: bool,
) -> Vec<Author> {
    let mut random = Random::new(seed ^ 0x7041);
    let tops = [world.devices[0].top(), world.devices[1].top(), world.home.mount()];
    let mut programs: Vec<Program> = ['A', 'B', 'S']
        .into_iter()
        .zip(&tops)
        .take(if is_alone { 1 } else { 3 })
        .map(|(letter, top)| Program::new(letter, random.next(), top))
        .collect();
    let mut client = (!is_alone).then(|| DavClient::new('W', random.next(), world.client()));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for program in &mut programs {
            scope.spawn(|| program.work(&stop));
        }
        scope.spawn(|| repository.work(&stop));
        if let Some(client) = &mut client {
            scope.spawn(|| client.work(&stop));
        }
        let wrong = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            world.inject_faults(Duration::from_secs(seconds));
        }));
        stop.store(true, Ordering::Relaxed);
        if let Err(panic) = wrong {
            std::panic::resume_unwind(panic);
        }
    });
    let authors = programs.into_iter().map(|program| program.author);
    authors.chain(client.map(|client| client.author)).collect()
}

/// Sends all changes, and waits until both devices show the same files and have nothing more to send.
fn agree(world: &World, findings: &mut Findings) -> BTreeMap<PathBuf, Shown> {
    for (device, letter) in world.devices.iter().zip(["A", "B"]) {
        if let Err(why) = device.push() {
            findings.push(format!("device {letter}: {why}"));
        }
    }
    let both = || world.devices.each_ref().map(|device| shown_by(&device.top()));
    let agree = || matches!(both(), [Ok(one), Ok(two)] if one == two);
    // What a device receives may lead to another change, such as a copy of a conflict.
    let waiting = || world.devices.each_ref().map(Device::waiting);
    if !within(AGREED, || agree() && waiting() == [0, 0]) {
        let [one, two] = both().map(|shown| {
            shown.unwrap_or_else(|error| {
                findings.push(format!("a device cannot be read: {error}"));
                BTreeMap::new()
            })
        });
        let differing = differing(&one, &two);
        findings.push(format!(
            "{} paths differ between the devices, which have {:?} changes to send: {:#?}",
            differing.len(),
            waiting(),
            first(&differing)
        ));
    }
    shown_by(&world.devices[0].top()).unwrap_or_default()
}

fn first<T>(all: &[T]) -> &[T] {
    &all[..all.len().min(12)]
}

/// Checks that a push changes no times, while nothing else changes.
fn quiet_push(world: &World, findings: &mut Findings) {
    let [one, two] = &world.devices;
    let quiet = one.top().join("quiet");
    let change = || -> std::io::Result<BTreeMap<PathBuf, Shown>> {
        fs::create_dir_all(quiet.join("folder"))?;
        for (number, name) in [(1, "a"), (2, "folder/b")] {
            fs::write(quiet.join(name), content(Id { author: 'Q', number }, 1))?;
        }
        fs::rename(quiet.join("folder/b"), quiet.join("c"))?;
        shown_by(&quiet)
    };
    match change() {
        Err(error) => findings.push(format!("cannot write in peace: {error}")),
        Ok(before) => {
            if let Err(why) = one.push() {
                findings.push(format!("in peace: {why}"));
            }
            for (top, whose) in
                [(quiet.clone(), "its own device"), (two.top().join("quiet"), "the other device")]
            {
                let shown = || shown_by(&top).unwrap_or_default();
                if !within(AGREED, || shown() == before) {
                    let differing = differing(&before, &shown());
                    findings
                        .push(format!("after a push, {whose} shows other files: {:#?}", first(&differing)));
                }
            }
            // A program that looks at the wrong moment would see times that change only briefly.
            let differing = differing(&before, &shown_by(&quiet).unwrap_or_default());
            if !differing.is_empty() {
                findings.push(format!("after a push, its own device changes: {:#?}", first(&differing)));
            }
        }
    }
    if let Err(error) = fs::remove_dir_all(&quiet) {
        findings.push(format!("cannot remove in peace: {error}"));
    }
}

/// Checks that all acknowledged contents still exist.
fn look_for(held: &Held, authors: &[Author], findings: &mut Findings) {
    if authors.iter().all(|author| author.required.is_empty()) {
        findings.push("no acknowledged content has to exist: the round shows nothing".to_owned());
    }
    for author in authors {
        let lost: Vec<String> = author
            .required
            .iter()
            .filter(|(id, written)| held.records.get(id).is_none_or(|records| *records < written.records))
            .map(|(id, written)| {
                let found = held.records.get(id).copied().unwrap_or_default();
                format!("{id}, {}: {found} of {} records", written.note, written.records)
            })
            .collect();
        if !lost.is_empty() {
            findings.push(format!("{} contents are lost: {:#?}", lost.len(), first(&lost)));
        }
        if !author.wrong.is_empty() {
            findings.push(format!("{} wrong reads: {:#?}", author.wrong.len(), first(&author.wrong)));
        }
    }
    if !held.wrong.is_empty() {
        findings.push(format!("{} contents are wrong: {:#?}", held.wrong.len(), first(&held.wrong)));
    }
}

fn report(world: &World, authors: &[Author], held: &Held) {
    let sum = |of: fn(&Author) -> u64| authors.iter().map(of).sum::<u64>();
    println!(
        "clock {:+} s, {} operations, {} contents acknowledged, {} required, {} faults, {} paths, \
         {} contents there",
        world.offset_s,
        sum(Author::operations),
        sum(|author| author.acknowledged),
        sum(|author| author.required.len() as u64),
        world.faults.values().sum::<u64>(),
        held.tree.len(),
        held.records.len()
    );
    println!("  faults: {:?}", world.faults);
    authors.iter().for_each(|author| println!("  outcomes: {:?}", author.outcomes));
}

/// Copies all directories of a round to the folder that `LARDER_TORTURE_KEEP` names, for an analysis.
fn keep(world: &World, seed: u64) {
    let Some(to) = support::setting("LARDER_TORTURE_KEEP") else { return };
    let folder = Path::new(&to).join(seed.to_string());
    fs::create_dir_all(&folder).expect("the folder is created");
    let places = [(&world.home, "server"), (&world.devices[0].place, "A"), (&world.devices[1].place, "B")];
    for (place, name) in places {
        let [from, to] = [place.data(), folder.join(name)].map(|path| path.display().to_string());
        support::process::ok("cp", &["-a", &from, &to], CALM_S);
        fs::write(folder.join(format!("{name}.log")), place.log()).expect("the file is written");
    }
    println!("  kept in {}", folder.display());
}

fn round(seed: u64, seconds: u64) -> Findings {
    let is_alone = seed.is_multiple_of(ALONE);
    println!("round with seed {seed}, {seconds} s{}", if is_alone { " (alone)" } else { "" });
    let mut world = World::new(seed, seconds + CALM_S);
    world.restores = !is_alone;
    let mut repository = Repository::new(&world.devices[0].top());
    let authors = storm(&mut world, &mut repository, seed, seconds, is_alone);
    let mut findings = Findings::new();
    let mut shown = agree(&world, &mut findings);
    if findings.is_empty() {
        quiet_push(&world, &mut findings);
        shown = agree(&world, &mut findings);
    }
    for device in &world.devices {
        findings.extend(repository.wrong_in(&device.top()));
    }
    world.end();
    for place in [&world.home, &world.devices[0].place, &world.devices[1].place] {
        let scrubbed = place.run(&["admin", "scrub"], CALM_S);
        if scrubbed.code() != 0 {
            findings.push(format!("{scrubbed}"));
        }
    }
    let held = Held::by(&mount::drive_in(&world.home.data()));
    let differing = differing(&shown, &held.tree);
    if !differing.is_empty() {
        findings.push(format!(
            "{} paths differ from the server's: {:#?}",
            differing.len(),
            first(&differing)
        ));
    }
    look_for(&held, &authors, &mut findings);
    let copies: Vec<_> = shown.keys().filter(|path| is_copy(path)).collect();
    if is_alone && !copies.is_empty() {
        findings.push(format!("conflicts of one device with itself: {:#?}", first(&copies)));
    }
    report(&world, &authors, &held);
    println!("  {} copies of conflicts, {} commits in git", copies.len(), repository.commits());
    if !findings.is_empty() {
        keep(&world, seed);
    }
    findings
}

#[test]
fn no_acknowledged_write_is_lost_under_faults() {
    if let Some(why) = lacking(true, &["cc", "git"]) {
        return skip(&why);
    }
    let rounds = support::scaled(ROUNDS);
    let seconds = support::scaled(SECONDS).min(90);
    let seed = larder_testkit::seed();
    for seed in seed..seed + rounds {
        let findings = round(seed, seconds);
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}
