//! Checks that real stores sharing one object store uphold the invariant of the model in
//! `protocol.rs`.

use super::fixture::*;
use crate::log::fixture as log;
use larder_core::Result;
use larder_store::log::LogStore;
use larder_store::log::backup::{BackupRole, RestoreMode, current_primary};
use larder_testkit::objects::{Faults, Method};
use larder_testkit::{Random, rounds};
use parking_lot::{Condvar, Mutex};
use std::ops::Range;
use std::sync::Arc;

/// Lets a primary make a given number of requests, then pauses it.
#[derive(Default)]
struct RequestGate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    remaining_requests: u64,
    is_paused: bool,
    is_finished: bool,
}

impl RequestGate {
    fn before_request(&self) {
        let mut state = self.state.lock();
        while state.remaining_requests == 0 {
            state.is_paused = true;
            self.changed.notify_all();
            self.changed.wait(&mut state);
        }
        state.remaining_requests -= 1;
    }

    /// Waits until the primary has made `requests` more requests or has finished. Returns true if
    /// it has finished.
    fn allow(&self, requests: u64) -> bool {
        let mut state = self.state.lock();
        state.remaining_requests = requests;
        state.is_paused = false;
        self.changed.notify_all();
        self.changed
            .wait_while(&mut state, |state| !state.is_paused && !state.is_finished);
        state.is_finished
    }
}

/// Opens a gate when dropped, so that a panic on either side cannot block the other.
struct ReleaseOnDrop<'a>(&'a RequestGate);

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.state.lock() = GateState {
            remaining_requests: u64::MAX,
            is_paused: false,
            is_finished: true,
        };
        self.0.changed.notify_all();
    }
}

/// Stores a file. Returns false if the store rejects it because its backup has changes that it
/// lacks.
fn write_unless_stale(store: &Arc<LogStore>, name: u64, seed: u64) -> bool {
    let Err(error) = try_write(store, name, seed) else {
        return true;
    };
    assert!(error.message().contains("older than its backup"), "{error}");
    false
}

/// Opens the drive, restoring it first if the machine does not have it, and replaces most files
/// twice. Adds each version of the drive to `history`. Continues after errors, as a server does.
fn run_primary(
    machine: &Machine,
    history: &Mutex<Vec<Files>>,
    mut random: Random,
) -> Result<Arc<LogStore>> {
    let has_drive = machine.folder.exists();
    let store = if has_drive {
        machine.try_open()
    } else {
        machine.try_restore(RestoreMode::TakeOver)
    }?;
    let mut files = list_files(&store)?;
    for _ in 0..2 {
        for _ in 0..5 {
            let (name, seed) = random_file(&mut random);
            if write_unless_stale(&store, name, seed) {
                files.insert(name, seed);
            }
            history.lock().push(files.clone());
        }
        let outcomes = [
            try_collect(&store).map(drop),
            machine.expire(&store).map(drop),
            backup(&store).offload_all().map(drop),
        ];
        println!("{:?}: {outcomes:?}", backup(&store).status().role);
    }
    Ok(store)
}

/// Runs three of four possible primaries against each other, interleaving their requests at random.
/// The candidates are the original primary after a restart, an older snapshot of its data
/// directory, and two other machines that restore.
fn run_competing_primaries(random: &mut Random) {
    let first = Machine::without_retention();
    let store = first.open();
    let mut drive = Files::new();
    let mut machines = vec![
        first.clone(),
        first.other_machine(),
        first.other_machine(),
        first.other_machine(),
    ];
    write_random_files(&store, &mut drive, 5, random);
    offload(&store);
    log::copy_dir(&first.folder, &machines[1].folder);
    let mut history = vec![drive.clone()];
    write_random_files(&store, &mut drive, random.below(3), random);
    flush(&store);
    drop(store);
    history.push(drive);
    let history = Mutex::new(history);
    machines.remove(random.below(4) as usize);
    let gates: Vec<Arc<RequestGate>> = machines.iter().map(|_| Arc::default()).collect();
    let stores: Vec<_> = std::thread::scope(|scope| {
        let _release: Vec<_> = gates.iter().map(|gate| ReleaseOnDrop(gate)).collect();
        let mut threads = Vec::new();
        for (machine, gate) in machines.iter().zip(&gates) {
            let hook_gate = gate.clone();
            machine.objects.set_hook(move |_, _| {
                hook_gate.before_request();
                Ok(())
            });
            machine.objects.set_faults(
                random.next(),
                Faults {
                    lost_response: 40,
                    ..Faults::default()
                },
            );
            machine.advance((random.below(100) as i64 - 50) * DAY);
            let history = &history;
            let random = Random::new(random.next());
            threads.push(scope.spawn(move || {
                let _release = ReleaseOnDrop(gate);
                run_primary(machine, history, random)
            }));
        }
        let mut running = gates.clone();
        while !running.is_empty() {
            let index = random.below(running.len() as u64) as usize;
            let max_requests = *random.choose(&[3, 10, 60]);
            if running[index].allow(1 + random.below(max_requests)) {
                running.remove(index);
            }
            if running.is_empty() || random.one_in(4) {
                let backed_up = first.backed_up_files();
                assert!(
                    history.lock().contains(&backed_up),
                    "the drive never had {backed_up:?}"
                );
            }
        }
        threads
            .into_iter()
            .map(|thread| thread.join().expect("no primary panics"))
            .collect()
    });
    let mut primaries = 0;
    for (machine, store) in machines.iter().zip(&stores) {
        machine.objects.set_faults(0, Faults::default());
        let Ok(store) = store else { continue };
        let is_written = write_unless_stale(store, 100, 100);
        if backup(store).flush().is_ok() && backup(store).status().role == BackupRole::Primary {
            assert!(is_written, "the primary rejects changes");
            primaries += 1;
            assert_intact(store, &first.backed_up_files());
        }
    }
    assert!(primaries <= 1, "{primaries} primaries");
}

#[test]
fn primaries_paused_at_any_request_lose_nothing() {
    let mut random = Random::seeded();
    (0..rounds(6)).for_each(|_| run_competing_primaries(&mut random));
}

/// A second machine restores just before the first one's first write. This interleaving would
/// defeat a claim that relies only on writing a marker and reading it back, however long the writer
/// waited in between.
#[test]
fn concurrent_restores_never_share_an_epoch() {
    let first = Machine::without_retention();
    let store = first.open();
    let before = fill(&store, 0..4);
    flush(&store);
    let slow = first.other_machine();
    let quick = first.other_machine();
    let machine = quick.clone();
    let stores = Arc::new(Mutex::new(Vec::new()));
    let opened = stores.clone();
    slow.objects.set_hook(move |method, _| {
        if method == Method::Put && opened.lock().is_empty() {
            let store = machine.restore();
            fill(&store, 10..14);
            offload(&store);
            opened.lock().push(store);
        }
        Ok(())
    });
    let late = slow.try_restore(RestoreMode::TakeOver);
    let early = stores.lock()[0].clone();
    if let Ok(late) = &late {
        fill(late, 20..24);
        flush(late);
        assert_ne!(backup(late).status().epoch, backup(&early).status().epoch);
    }
    assert_eq!(files(&early).len(), before.len() + 4);
    assert_eq!(
        first.backed_up_files(),
        files(late.as_ref().unwrap_or(&early))
    );
}

#[test]
fn fenced_primary_neither_offloads_nor_deletes() {
    let mut random = Random::seeded();
    let old = Machine::without_retention();
    let replaced = old.open();
    let mut drive = Files::new();
    write_random_files(&replaced, &mut drive, 10, &mut random);
    flush(&replaced);
    let store = old.other_machine().restore();
    let names = old.objects.names("");
    let mut local_files = drive.clone();
    write_random_files(&replaced, &mut local_files, 20, &mut random);
    assert!(collect(&replaced).segments > 0);
    assert!(old.expire(&replaced).is_err());
    assert_eq!(backup(&replaced).delete_expired(true).unwrap_or(0), 0);
    assert_eq!(
        backup(&replaced).status().role,
        BackupRole::Replaced {
            host: "some-host".into()
        }
    );
    assert!(names.iter().all(|name| old.objects.body(name).is_some()));
    assert_eq!(backup(&replaced).offload_all().unwrap_or(0), 0);
    assert_intact(&store, &drive);
    drop(replaced);
    let replaced = old.open();
    assert!(
        backup(&replaced).flush().is_err(),
        "a restart does not reclaim the backup"
    );
    old.objects.set_unreachable(true);
    assert_eq!(files(&replaced), local_files);
    drive.extend(fill(&store, 100..101));
    flush(&store);
    assert_eq!(old.backed_up_files(), drive);
}

#[test]
fn restore_can_see_whom_it_would_replace() {
    let primary_seen_by = |machine: &Machine| {
        current_primary(&machine.folder, &machine.deps, &machine.backup_deps())
            .expect("the backup is read")
    };
    let first = Machine::new();
    let next = first.other_machine();
    assert_eq!(primary_seen_by(&next), None);
    flush(&first.open());
    let names = first.objects.names("");
    let primary = primary_seen_by(&next).expect("the backup has a primary");
    assert_eq!(
        (primary.last_upload, primary.is_in_cluster),
        (Some(first.now()), false)
    );
    assert_eq!(first.objects.names(""), names);

    let restore_until = |failing: Method, prefix: &'static str| {
        next.objects.set_hook(move |method, name| {
            let is_cut_off = method == failing && name.starts_with(prefix);
            if is_cut_off {
                Err(larder_core::Error::unavailable("cut off"))
            } else {
                Ok(())
            }
        });
        assert!(next.try_restore(RestoreMode::TakeOver).is_err());
    };
    restore_until(Method::Get, "file/");
    assert_eq!(
        primary_seen_by(&next),
        Some(primary),
        "a restore downloads before it claims the backup"
    );
    restore_until(Method::Put, "state/");
    assert_eq!(primary_seen_by(&next), None, "resuming replaces nobody");
}

#[test]
fn replaced_primary_reclaims_its_backup_even_if_interrupted() {
    let mut random = Random::seeded();
    for is_interrupted in [false, true] {
        let real = Machine::without_retention();
        let mut store = real.open();
        let mut drive = fill(&store, 0..6);
        assert!(offload(&store) > 0);
        let trial = real.other_machine().restore();
        let mut trial_files = drive.clone();
        write_random_files(&trial, &mut trial_files, 6, &mut random);
        offload(&trial);
        drive.extend(fill(&store, 10..13));
        assert!(backup(&store).flush().is_err());
        if is_interrupted {
            real.objects.set_hook(|method, name| match method {
                Method::Put if name.starts_with("state/") => {
                    Err(larder_core::Error::unavailable("cut off"))
                }
                _ => Ok(()),
            });
            assert!(backup(&store).reclaim().is_err());
            drop(store);
            real.objects.clear_hook();
            assert_eq!(real.backed_up_files(), trial_files);
            store = real.open();
        }
        backup(&store).reclaim().expect("the backup is reclaimed");
        fill(&trial, 20..21);
        assert!(backup(&trial).flush().is_err());
        real.expire(&store).expect("expired objects are deleted");
        assert_eq!(real.backed_up_files(), drive);
        assert_intact(&store, &drive);
        assert!(
            try_files(&trial).is_ok(),
            "the other server can still read what it has offloaded"
        );
    }
}

#[test]
fn backup_is_not_reclaimed_once_needed_objects_are_pruned() {
    let mut random = Random::seeded();
    let old = Machine::without_retention();
    let replaced = old.open();
    let mut drive = fill(&replaced, 0..6);
    flush(&replaced);
    let next = old.other_machine();
    let store = next.restore();
    write_random_files(&store, &mut drive, 20, &mut random);
    flush(&store);
    collect(&store);
    assert!(next.expire(&store).expect("expired objects are deleted") > 0);
    let error = backup(&replaced)
        .reclaim()
        .expect_err("objects are missing");
    assert!(error.to_string().contains("has deleted data"), "{error}");
    drive.extend(fill(&store, 100..101));
    flush(&store);
    assert_eq!(old.backed_up_files(), drive);
}

#[test]
fn a_snapshot_of_the_data_directory_does_not_harm_the_backup() {
    let mut random = Random::seeded();
    // With enough changes, the snapshot's log grows longer than the log in the backup.
    for (is_restarted, changes) in [(false, 0), (false, 20), (true, 20)] {
        let machine = Machine::without_retention();
        let mut store = machine.open();
        let mut drive = Files::new();
        write_random_files(&store, &mut drive, 6, &mut random);
        offload(&store);
        let snapshot = machine.other_machine();
        log::copy_dir(&machine.folder, &snapshot.folder);
        if is_restarted {
            drop(store);
            store = machine.open();
        }
        write_random_files(&store, &mut drive, 1, &mut random);
        flush(&store);
        let old = snapshot.open();
        write_random_files(&old, &mut Files::new(), changes, &mut random);
        println!("{:?}", try_collect(&old));
        assert!(
            snapshot.expire(&old).is_err(),
            "{:?}",
            backup(&old).status()
        );
        assert_eq!(machine.backed_up_files(), drive);
        write_random_files(&store, &mut drive, 1, &mut random);
        offload(&store);
        assert_intact(&store, &drive);
    }
}

/// The original drive backs up a small file after a snapshot was taken. In its place, the snapshot
/// stores a large file.
fn check_diverged_snapshot_is_not_repaired(common_seeds: Range<u64>) {
    let machine = Machine::without_retention();
    let store = machine.open();
    let mut drive = fill(&store, common_seeds);
    flush(&store);
    let snapshot = machine.other_machine();
    log::copy_dir(&machine.folder, &snapshot.folder);
    let mut diverged = drive.clone();

    drive.extend(fill(&store, 8..9));
    flush(&store);
    let old = snapshot.open();
    diverged.extend(fill(&old, 11..12));

    let error = backup(&old).flush().expect_err("the snapshot is stale");
    assert!(error.message().contains("missing from this"), "{error}");
    assert_intact(&old, &diverged);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn a_record_that_extends_past_the_end_of_the_backup_is_not_damage() {
    check_diverged_snapshot_is_not_repaired(3..4);
}

#[test]
fn a_segment_that_was_finished_before_the_end_of_the_backup_is_not_damage() {
    // Three large files leave room in the segment only for a small file.
    check_diverged_snapshot_is_not_repaired(3..6);
}

#[test]
fn another_drive_cannot_claim_an_existing_backup() {
    let machine = Machine::without_retention();
    let store = machine.open();
    let mut drive = fill(&store, 0..4);
    offload(&store);
    for key in [machine.key, [9; 32]] {
        let mut other_drive = machine.other_machine();
        other_drive.key = key;
        let other = other_drive.open();
        fill(&other, 10..20);
        assert!(other_drive.expire(&other).is_err());
        assert_eq!(backup(&other).offload_all().unwrap_or(0), 0);
    }
    drive.extend(fill(&store, 4..5));
    flush(&store);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn offloaded_drive_rejects_an_empty_bucket() {
    let mut machine = Machine::new();
    let store = machine.open();
    let mut drive = fill(&store, 0..10);
    assert!(offload(&store) > 0);
    drop(store);
    let real_objects = std::mem::take(&mut machine.objects);
    let store = machine.open();
    drive.extend(fill(&store, 10..16));
    assert!(
        backup(&store).flush().is_err(),
        "{:?}",
        backup(&store).status()
    );
    assert_eq!(backup(&store).offload_all().unwrap_or(0), 0);
    println!("{:?} {:?}", try_collect(&store), store.scrub(&mut |_| ()));
    drop(store);
    machine.objects = real_objects;
    let store = machine.open();
    offload(&store);
    assert_intact(&store, &drive);
    assert_eq!(machine.backed_up_files(), drive);
}

#[test]
fn pruning_leaves_only_needed_objects() {
    let mut random = Random::seeded();
    let mut machine = Machine::without_retention();
    let mut store = machine.open();
    let mut drive = Files::new();
    for round in 0..8 {
        write_random_files(&store, &mut drive, 10, &mut random);
        store.checkpoint().expect("the index is written");
        offload(&store);
        collect(&store);
        flush(&store);
        machine.objects.set_faults(
            random.next(),
            Faults {
                busy: 8,
                lost_response: 8,
                ..Faults::default()
            },
        );
        println!("{:?}", machine.expire(&store));
        machine.objects.set_faults(0, Faults::default());
        flush(&store);
        drop(store);
        if round % 3 == 2 {
            machine = machine.other_machine();
        }
        store = if round % 3 == 2 {
            machine.restore()
        } else {
            machine.open()
        };
    }
    for _ in 0..3 {
        drive.extend(fill(&store, 8..9));
        machine.expire(&store).expect("expired objects are deleted");
    }
    let log_bytes = store.log_bytes().expect("the length is known");
    let stored_bytes = machine.objects.stored_bytes();
    assert!(
        stored_bytes < log_bytes * 5 / 4,
        "{stored_bytes} for {log_bytes}: {:#?}",
        machine.objects.names("")
    );
    assert_eq!(machine.backed_up_files(), drive);
}
