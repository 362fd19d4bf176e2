//! Damages a drive or its backup at random, and checks that what the operator is told is true:
//!
//! 1. If a scrub says "intact", every file reads correctly without the backup.
//! 2. If the backup is "up to date" after its next check, a restore matches the drive.
//! 3. Following the next step of each problem clears the problem, or names what is lost.
//! 4. If a second copy is "intact" after `backup verify`, a restore of it has every file.
//!
//! The drive, its backup directory and the commands are real. The [operator](operator) knows
//! nothing about the faults, and only runs the commands that the messages name.
//!
//! `LARDER_TEST_SEED` is the seed of the first case. A failing case is printed as a story.

mod faults;
mod operator;
mod server;

use faults::{Damage, Fault};
use larder_core::Result;
use larder_daemon::config::backup::Destination;
use larder_daemon::control::protocol::BackupRequest;
use larder_testkit::Random;
use operator::Operator;
use serde_json::json;
use server::{BackupKind, Server};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

const CASES: u64 = 25;
/// The number of failing cases whose stories are printed.
const MAX_STORIES: usize = 12;
const BACKUP_KINDS: [BackupKind; 4] = [
    BackupKind::None,
    BackupKind::Plain,
    BackupKind::Plain,
    BackupKind::Offloading,
];

/// How often each message was checked, so that a run shows what it has covered.
type Counts = BTreeMap<&'static str, u64>;

#[test]
fn messages_about_disks_and_backups_are_true() {
    let first = larder_testkit::seed();
    let mut counts = Counts::new();
    let mut failures = Vec::new();

    for seed in first..first + larder_testkit::rounds(CASES) {
        let mut random = Random::new(seed);
        let mut server = Server::new(*random.choose(&BACKUP_KINDS));
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            run_case(&mut server, &mut random, &mut counts).expect("no command fails unexpectedly");
        }));

        if outcome.is_err() {
            failures.push(seed);
            if failures.len() <= MAX_STORIES {
                println!("LARDER_TEST_SEED={seed}:\n  {}", server.story.join("\n  "));
            }
        }
    }

    println!("checked: {counts:?}");
    assert!(failures.is_empty(), "failing seeds: {failures:?}");
    for message in ["intact", "up to date", "problem", "intact copy"] {
        assert!(counts.contains_key(message), "no case said {message:?}");
    }
}

/// This seed damages the same part of the log on the disk and in the backup, so that `backup verify`
/// cannot repair it. The server then restarts.
#[test]
fn a_restart_does_not_make_a_damaged_backup_look_up_to_date() -> Result<()> {
    let mut random = Random::new(2_844_341_461);
    let mut server = Server::new(*random.choose(&BACKUP_KINDS));
    run_case(&mut server, &mut random, &mut Counts::new())
}

fn run_case(server: &mut Server, random: &mut Random, counts: &mut Counts) -> Result<()> {
    fill(server, random)?;

    if server.has_backup() && random.one_in(3) {
        check_damaged_copy(server, random, counts)?;
    }

    let is_stopped = random.one_in(2);
    if is_stopped {
        server.stop();
    }
    for _ in 0..=random.below(2) {
        Fault::random(server, random).inject(server, random);
    }

    let mut operator = Operator::default();
    if is_stopped || random.one_in(4) {
        operator.start(server)?;
    } else {
        operator.upload_new_file(server, random);
    }

    // A scrub can hide a fault of the backup, and the other way around.
    if random.one_in(2) {
        check_backup(server, counts)?;
        check_scrub(server, &mut operator, counts)?;
    } else {
        check_scrub(server, &mut operator, counts)?;
        check_backup(server, counts)?;
    }

    if operator.solve_problems(server)? {
        *counts.entry("problem").or_default() += 1;
    }

    // The list of problems is empty now, which is the best news of all.
    let is_intact = check_scrub(server, &mut operator, counts)?;
    assert!(is_intact, "there are no problems, but a scrub finds damage");
    server.assert_files_are_intact();
    let is_up_to_date = check_backup(server, counts)?;
    assert_eq!(is_up_to_date, server.has_backup());
    Ok(())
}

/// Stores files that are in an older state of the backup, in the backup, and only on the disk.
fn fill(server: &mut Server, random: &mut Random) -> Result<()> {
    server.start()?;
    for round in 0..3 {
        for _ in 0..=random.below(4) {
            server.upload_random_file(random)?;
        }
        if server.has_backup() && (round < 2 || random.one_in(2)) {
            server.backup(BackupRequest::Run)?;
        }
        if round == 0 {
            server.snapshot_backup();
        }
    }

    if server.kind == BackupKind::Offloading {
        server.backup(BackupRequest::Offload)?;
    }
    Ok(())
}

/// Makes a second copy, damages it, and checks that `backup verify` repairs it.
fn check_damaged_copy(server: &mut Server, random: &mut Random, counts: &mut Counts) -> Result<()> {
    let folder = server.path("copy");
    std::fs::create_dir(&folder).expect("the folder is created");
    let destination = || Destination::parse(&folder.display().to_string());
    server.backup(BackupRequest::Copy {
        destination: destination()?,
    })?;

    for _ in 0..=random.below(2) {
        Fault::CopyObject(Damage::random(random)).inject(server, random);
    }

    let verified = server.backup(BackupRequest::VerifyCopy {
        destination: destination()?,
    })?;
    assert_eq!(verified["damaged"], json!([]), "the backup has all objects");
    *counts.entry("intact copy").or_default() += 1;
    server.assert_copy_matches()
}

/// Scrubs, and checks the files if the scrub finds nothing wrong. Returns true in that case.
fn check_scrub(server: &mut Server, operator: &mut Operator, counts: &mut Counts) -> Result<bool> {
    let Ok(scrubbed) = server.scrub() else {
        return Ok(false);
    };
    if scrubbed.problem().is_some() {
        return Ok(false);
    }

    // Offloaded data is the business of `larder backup verify`, as the scrub says.
    if scrubbed.offloaded_bytes == 0 {
        *counts.entry("intact").or_default() += 1;
        // Restart, so that nothing is read from a cache.
        server.stop();
        server.set_backup_connected(false);
        server.start()?;
        server.assert_files_are_intact();

        server.stop();
        server.set_backup_connected(true);
        operator.start(server)?;
    }
    Ok(true)
}

/// Lets the backup run its next check, and restores it if it is up to date. Returns true in that
/// case.
fn check_backup(server: &mut Server, counts: &mut Counts) -> Result<bool> {
    if !server.has_backup() {
        return Ok(false);
    }
    server.run_next_check();
    if !server.backup_status().is_up_to_date() {
        return Ok(false);
    }

    *counts.entry("up to date").or_default() += 1;
    server.assert_restore_matches()?;
    Ok(true)
}
