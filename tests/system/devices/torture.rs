//! Runs random operations on two devices, on the server and over WebDAV, along with git commits,
//! while processes are killed, frozen, disconnected or throttled. In the end all machines must show
//! the same files, all changes must be sent, and every acknowledged write must be in the tree or in
//! the history. Both exporters must reproduce the tree from the server's data directory.
//!
//! The first round uses the seed `LARDER_TEST_SEED`, and each further round increments it. The same
//! seed gives the same choices, but not the same timing.

#![cfg(target_os = "linux")]

pub mod author;
pub mod dav;
pub mod git;
pub mod mounted;
pub mod record;
pub mod views;
pub mod world;

use crate::support;
use crate::support::export::export_with_both;
use crate::support::{missing_requirement, mount, skip, within};
use author::Author;
use dav::DavClient;
use git::Repository;
use larder_testkit::Random;
use mounted::MountWriter;
use record::{Id, content};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use views::{EntryState, StoredState, differences, is_conflict_copy, snapshot};
use world::{Device, World};

/// Default number of rounds, and their length in seconds.
const ROUNDS: u64 = 1;
const SECONDS: u64 = 10;
/// Time limit of the checks after a round, in seconds.
const CHECK_TIMEOUT_S: u64 = 600;
/// Maximum time until all views agree and nothing is left to send, once the devices have sent their
/// changes.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// In one out of this many rounds, only one device makes changes.
const SINGLE_WRITER_EVERY: u64 = 3;

/// The problems found in a round.
type Findings = Vec<String>;

/// Runs all writers while faults are injected.
fn run_writers_under_faults(
    world: &mut World,
    repository: &mut Repository,
    seed: u64,
    seconds: u64,
    is_single_writer: bool,
) -> Vec<Author> {
    let mut random = Random::new(seed ^ 0x7041);
    let roots = [
        world.devices[0].project_root(),
        world.devices[1].project_root(),
        world.server_env.project_root(),
    ];
    let mut programs: Vec<MountWriter> = ['A', 'B', 'S']
        .into_iter()
        .zip(&roots)
        .take(if is_single_writer { 1 } else { 3 })
        .map(|(label, root)| MountWriter::new(label, random.next(), root))
        .collect();
    let mut client =
        (!is_single_writer).then(|| DavClient::new('W', random.next(), world.client()));
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for program in &mut programs {
            scope.spawn(|| program.run(&stop));
        }
        scope.spawn(|| repository.run(&stop));
        if let Some(client) = &mut client {
            scope.spawn(|| client.run(&stop));
        }
        let injected = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            world.inject_faults(Duration::from_secs(seconds));
        }));
        stop.store(true, Ordering::Relaxed);
        if let Err(panic) = injected {
            std::panic::resume_unwind(panic);
        }
    });
    let authors = programs.into_iter().map(|program| program.author);
    authors.chain(client.map(|client| client.author)).collect()
}

/// Sends all changes, and waits until both devices show the same files and have nothing more to
/// send.
fn converged(world: &World, findings: &mut Findings) -> BTreeMap<PathBuf, EntryState> {
    for (device, label) in world.devices.iter().zip(["A", "B"]) {
        device.accept_incomplete_files();
        if let Err(why) = device.push() {
            findings.push(format!("device {label}: {why}"));
        }
    }
    let snapshots = || {
        world
            .devices
            .each_ref()
            .map(|device| snapshot(&device.project_root()))
    };
    let converged = || matches!(snapshots(), [Ok(one), Ok(two)] if one == two);
    // Changes that a device receives may cause further changes, such as a conflict copy.
    let waiting = || world.devices.each_ref().map(Device::unsent_changes);
    if !within(CONVERGENCE_TIMEOUT, || converged() && waiting() == [0, 0]) {
        let [one, two] = snapshots().map(|shown| {
            shown.unwrap_or_else(|error| {
                findings.push(format!("a device cannot be read: {error}"));
                BTreeMap::new()
            })
        });
        let differing = differences(&one, &two);
        findings.push(format!(
            "{} paths differ between the devices, which have {:?} changes to send: {:#?}",
            differing.len(),
            waiting(),
            first_few(&differing)
        ));
    }
    snapshot(&world.devices[0].project_root()).unwrap_or_default()
}

fn first_few<T>(all: &[T]) -> &[T] {
    &all[..all.len().min(12)]
}

/// Checks that a push does not change any timestamps while the drive is otherwise idle.
fn check_idle_push(world: &World, findings: &mut Findings) {
    let [one, two] = &world.devices;
    let quiet = one.project_root().join("quiet");
    let change = || -> std::io::Result<BTreeMap<PathBuf, EntryState>> {
        fs::create_dir_all(quiet.join("folder"))?;
        for (number, name) in [(1, "a"), (2, "folder/b")] {
            fs::write(
                quiet.join(name),
                content(
                    Id {
                        author: 'Q',
                        number,
                    },
                    1,
                ),
            )?;
        }
        fs::rename(quiet.join("folder/b"), quiet.join("c"))?;
        snapshot(&quiet)
    };
    match change() {
        Err(error) => findings.push(format!("cannot write while idle: {error}")),
        Ok(before) => {
            if let Err(why) = one.push() {
                findings.push(format!("while idle: {why}"));
            }
            for (root, viewer) in [
                (quiet.clone(), "its own device"),
                (two.project_root().join("quiet"), "the other device"),
            ] {
                let shown = || snapshot(&root).unwrap_or_default();
                if !within(CONVERGENCE_TIMEOUT, || shown() == before) {
                    let differing = differences(&before, &shown());
                    findings.push(format!(
                        "after a push, {viewer} shows different files: {:#?}",
                        first_few(&differing)
                    ));
                }
            }
            // Check again, because a timestamp that changes only briefly would still be visible to
            // applications.
            let differing = differences(&before, &snapshot(&quiet).unwrap_or_default());
            if !differing.is_empty() {
                findings.push(format!(
                    "after a push, its own device changes: {:#?}",
                    first_few(&differing)
                ));
            }
        }
    }
    if let Err(error) = fs::remove_dir_all(&quiet) {
        findings.push(format!("cannot remove while idle: {error}"));
    }
}

/// Checks that all acknowledged contents still exist.
fn check_nothing_lost(stored: &StoredState, authors: &[Author], findings: &mut Findings) {
    if authors.iter().all(|author| author.required.is_empty()) {
        findings.push(
            "no acknowledged content is required to exist, so the round proves nothing".to_owned(),
        );
    }
    for author in authors {
        let lost: Vec<String> = author
            .required
            .iter()
            .filter(|(id, written)| {
                stored
                    .records
                    .get(id)
                    .is_none_or(|records| *records < written.records)
            })
            .map(|(id, written)| {
                let found = stored.records.get(id).copied().unwrap_or_default();
                format!(
                    "{id}, {}: {found} of {} records",
                    written.note, written.records
                )
            })
            .collect();
        if !lost.is_empty() {
            findings.push(format!(
                "{} contents are lost: {:#?}",
                lost.len(),
                first_few(&lost)
            ));
        }
        if !author.corrupt_reads.is_empty() {
            findings.push(format!(
                "{} corrupt reads: {:#?}",
                author.corrupt_reads.len(),
                first_few(&author.corrupt_reads)
            ));
        }
    }
    if !stored.corrupt.is_empty() {
        findings.push(format!(
            "{} contents are corrupt: {:#?}",
            stored.corrupt.len(),
            first_few(&stored.corrupt)
        ));
    }
}

/// Checks that both exporters reproduce the `mounted` tree, except for ctimes, which cannot be set.
fn check_exports(world: &World, mounted: &BTreeMap<PathBuf, EntryState>, findings: &mut Findings) {
    let without_ctimes = |mut tree: BTreeMap<PathBuf, EntryState>| {
        tree.values_mut().for_each(|state| state.times[1] = 0);
        tree
    };
    for (target, output) in export_with_both(&world.server_env, None) {
        let exported = snapshot(&target.join("home")).unwrap_or_default();
        let differing = differences(&without_ctimes(mounted.clone()), &without_ctimes(exported));
        if output.code() != 0 || !differing.is_empty() {
            findings.push(format!(
                "the export differs from the mount: {:#?}\n{output}",
                first_few(&differing)
            ));
        }
    }
}

fn report(world: &World, authors: &[Author], stored: &StoredState) {
    let sum = |field: fn(&Author) -> u64| authors.iter().map(field).sum::<u64>();
    println!(
        "clock {:+} s, {} operations, {} contents acknowledged, {} required, {} faults, {} paths, \
         {} contents there",
        world.offset_s,
        sum(Author::operations),
        sum(|author| author.acknowledged),
        sum(|author| author.required.len() as u64),
        world.faults.values().sum::<u64>(),
        stored.tree.len(),
        stored.records.len()
    );
    println!("  faults: {:?}", world.faults);
    authors
        .iter()
        .for_each(|author| println!("  outcomes: {:?}", author.outcomes));
}

/// Keeps all data directories and logs of a failed round, because its seed rarely fails again.
fn save_artifacts(world: &World, authors: &[Author], seed: u64) {
    let name = format!("torture-{seed}-{}", std::process::id());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&folder).expect("the folder is created");
    for author in authors {
        let file = folder.join(format!("writer-{}.log", author.label));
        fs::write(file, &author.log).expect("the file is written");
    }

    let envs = [
        (&world.server_env, "server"),
        (&world.devices[0].env, "A"),
        (&world.devices[1].env, "B"),
    ];
    for (env, name) in envs {
        let [from, to] = [env.data_dir(), folder.join(name)].map(|path| path.display().to_string());
        support::process::ok("cp", &["-a", &from, &to], CHECK_TIMEOUT_S);
        fs::write(folder.join(format!("{name}.log")), env.log()).expect("the file is written");
    }
    println!("  kept in {}", folder.display());
}

/// Gives each device a video that takes longer to upload than a default round lasts.
fn start_large_uploads(world: &mut World) {
    world.set_upload_limit("1MiB/s");
    for (number, device) in (1..).zip(&world.devices) {
        let path = device.project_root().join(format!("video-{number}.mp4"));
        let video = content(
            Id {
                author: 'V',
                number,
            },
            16_000,
        );
        fs::write(path, video).expect("the video is written");
    }
}

fn round(seed: u64, seconds: u64, has_large_uploads: bool) -> Findings {
    let is_single_writer = seed.is_multiple_of(SINGLE_WRITER_EVERY);
    println!(
        "round with seed {seed}, {seconds} s{}",
        if is_single_writer { " (alone)" } else { "" }
    );
    let mut world = World::new(seed, seconds + CHECK_TIMEOUT_S);
    world.allow_restores = !is_single_writer;
    let mut repository = Repository::new(&world.devices[0].project_root());
    if has_large_uploads {
        start_large_uploads(&mut world);
    }
    let authors =
        run_writers_under_faults(&mut world, &mut repository, seed, seconds, is_single_writer);
    world.set_upload_limit("auto");
    let mut findings = Findings::new();
    let mut snapshot = converged(&world, &mut findings);
    if findings.is_empty() {
        check_idle_push(&world, &mut findings);
        snapshot = converged(&world, &mut findings);
    }
    for device in &world.devices {
        findings.extend(repository.problems_in(&device.project_root()));
    }
    world.shut_down();
    check_exports(&world, &snapshot, &mut findings);
    for env in [
        &world.server_env,
        &world.devices[0].env,
        &world.devices[1].env,
    ] {
        let scrubbed = env.run(&["admin", "scrub"], CHECK_TIMEOUT_S);
        if scrubbed.code() != 0 {
            findings.push(format!("{scrubbed}"));
        }
    }
    let stored = StoredState::read(&mount::drive_in(&world.server_env.data_dir()));
    let differing = differences(&snapshot, &stored.tree);
    if !differing.is_empty() {
        findings.push(format!(
            "{} paths differ from the server's: {:#?}",
            differing.len(),
            first_few(&differing)
        ));
    }
    check_nothing_lost(&stored, &authors, &mut findings);
    let copies: Vec<_> = snapshot
        .keys()
        .filter(|path| is_conflict_copy(path))
        .collect();
    if is_single_writer && !copies.is_empty() {
        findings.push(format!(
            "a device conflicts with itself: {:#?}",
            first_few(&copies)
        ));
    }
    report(&world, &authors, &stored);
    println!(
        "  {} conflict copies, {} git commits",
        copies.len(),
        repository.commits()
    );
    if !findings.is_empty() {
        save_artifacts(&world, &authors, seed);
    }
    findings
}

#[test]
fn no_acknowledged_write_is_lost_under_faults() {
    let has_large_uploads = false;
    run_rounds(has_large_uploads);
}

#[test]
fn no_acknowledged_write_is_lost_while_changes_overtake_large_uploads() {
    let has_large_uploads = true;
    run_rounds(has_large_uploads);
}

fn run_rounds(has_large_uploads: bool) {
    if let Some(why) = missing_requirement(true, &["cc", "git"]) {
        return skip(&why);
    }
    let rounds = support::scaled(ROUNDS);
    let seconds = support::scaled(SECONDS).min(90);
    let seed = larder_testkit::seed();
    for seed in seed..seed + rounds {
        let findings = round(seed, seconds, has_large_uploads);
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}
