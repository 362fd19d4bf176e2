//! Simulates losing the machine after any request, and losing power after any write or sync.

use super::fixture::*;
use crate::log::image::{DiskImage, Survives};
use larder_core::{Error, ErrorKind};
use larder_store::ChunkStore;
use larder_store::log::backup::{RestoreMode, restore};
use larder_store::log::{IoEvent, IoTrace};
use larder_testkit::objects::{MemoryObjects, Method};
use larder_testkit::{Random, reduced, rounds, sample, scaled};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A snapshot of the object store before each mutating request, with the number of local I/O events
/// up to that point.
type Snapshots = Arc<Mutex<Vec<(usize, MemoryObjects)>>>;

/// Starts recording the file operations and object store snapshots of `machine`.
fn start_recording(machine: &mut Machine) -> (Arc<IoTrace>, Snapshots) {
    let trace = Arc::new(IoTrace::recording());
    let snapshots = Snapshots::default();
    machine.deps.trace = Some(trace.clone());
    let objects = machine.objects.other_client();
    let events = trace.clone();
    let list = snapshots.clone();
    machine.objects.set_hook(move |method, _| {
        if method != Method::Get {
            let mut list = list.lock();
            list.push((events.events().len(), objects.snapshot()));
        }
        Ok(())
    });
    (trace, snapshots)
}

#[test]
fn restore_after_any_request_yields_a_past_state() {
    let mut random = Random::seeded();
    let mut machine = Machine::without_retention();
    let (_, snapshots) = start_recording(&mut machine);
    machine.deps.trace = None;
    let mut store = machine.open();
    let mut drive = Files::new();
    // The digest of the last state known to be backed up.
    let mut backed_up = None;
    for round in 0..scaled(6) {
        let earlier_segments = machine.segments();
        let mut states = vec![drive.clone()];
        for _ in 0..=random.below(3) {
            write_random_files(&store, &mut drive, 1, &mut random);
            states.push(drive.clone());
        }
        match round % 6 {
            1 => store.checkpoint().expect("the index is written"),
            2 | 5 => drop(collect(&store)),
            4 => {
                drop(store);
                store = machine.open();
            }
            _ => {}
        }

        // A backup that is two whole segments behind stores a manifest after each segment.
        let mut new_segments = machine.segments();
        new_segments.retain(|path| !earlier_segments.contains(path));
        let is_far_behind = new_segments.len() >= 2;

        let digest = store.digest().ok();
        offload(&store);
        if round % 3 == 2 {
            machine.expire(&store).expect("expired objects are deleted");
        }
        for (_, objects) in sample(std::mem::take(&mut *snapshots.lock())) {
            match machine
                .other_machine_with(objects)
                .try_restore(RestoreMode::TakeOver)
            {
                Ok(restored) => {
                    assert!(
                        is_far_behind || [backed_up, digest].contains(&restored.digest().ok()),
                        "round {round}"
                    );
                    assert!(states.contains(&files(&restored)), "round {round}");
                }
                Err(error) => {
                    assert!(
                        backed_up.is_none() && error.kind() == ErrorKind::NotFound,
                        "{error:?}"
                    )
                }
            }
        }
        backed_up = digest;
    }
    assert_eq!(machine.backed_up_files(), drive);
}

/// Records a machine while it writes, uploads, offloads, reads back, collects garbage and deletes.
/// Then simulates power failures at random points, and opens each resulting disk image with the
/// object store as it was at that point.
fn check_power_cuts(mut machine: Machine, is_restored: bool, random: &mut Random) {
    let (trace, snapshots) = start_recording(&mut machine);
    let store = if is_restored {
        machine.restore()
    } else {
        machine.open()
    };
    let mut drive = list_files(&store).expect("the files are listed");
    let mut history = vec![drive.clone()];
    trace.mark(0);
    for round in 0..5 {
        for _ in 0..3 {
            write_random_files(&store, &mut drive, 1, random);
            history.push(drive.clone());
            if random.one_in(2) {
                store.sync().expect("the log is durable");
                trace.mark(history.len() as u64 - 1);
            }
        }
        offload(&store);
        if round % 2 == 1 {
            collect(&store);
            machine.expire(&store).expect("expired objects are deleted");
        }
        files(&store);
    }
    let events = trace.events();
    snapshots
        .lock()
        .push((events.len(), machine.objects.snapshot()));
    let mut image = DiskImage::default();
    let mut acknowledged = None;
    for (i, event) in events.iter().enumerate() {
        image.apply_event(event);
        if let IoEvent::Mark(version) = event {
            acknowledged = Some(*version as usize);
        }
        let Some(acknowledged) = acknowledged else {
            continue;
        };
        if *event != IoEvent::Mark(0) && !random.one_in(events.len() as u64 / reduced(20)) {
            continue;
        }
        let objects = snapshots
            .lock()
            .iter()
            .find(|(at, _)| *at > i)
            .expect("a later snapshot exists")
            .1
            .snapshot();
        let mut next = machine.other_machine_with(objects);
        next.reboot();
        let kinds = [
            Survives::Nothing,
            Survives::RandomSubset,
            Survives::Prefix,
            Survives::Everything,
        ];
        let survives = *random.choose(&kinds);
        println!("event {i} of {}: {survives:?} survives", events.len());
        image.write_after_power_cut(&next.folder, survives, random);
        let store = next.open();
        let mut found = list_files(&store).expect("the files are listed");
        assert!(
            history[acknowledged..].contains(&found),
            "an acknowledged file is lost"
        );
        assert_intact(&store, &found);
        write_random_files(&store, &mut found, 1, random);
        next.expire(&store)
            .expect("the machine is still the primary");
        assert_eq!(next.backed_up_files(), found);
    }
}

#[test]
fn power_cut_while_offloading_loses_no_acknowledged_write() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| check_power_cuts(Machine::without_retention(), false, &mut random));
}

#[test]
fn power_cut_after_a_restore_loses_no_acknowledged_write() {
    let mut random = Random::seeded();
    for _ in 0..rounds(1) {
        let first = Machine::without_retention();
        let store = first.open();
        let mut drive = Files::new();
        write_random_files(&store, &mut drive, 8, &mut random);
        store.checkpoint().expect("the index is written");
        flush(&store);
        write_random_files(&store, &mut drive, 3, &mut random);
        flush(&store);
        check_power_cuts(first.other_machine(), true, &mut random);
    }
}

#[test]
fn interrupted_restore_resumes() {
    let first = Machine::new();
    let store = first.open();
    let mut drive = fill(&store, 0..6);
    store.checkpoint().expect("the index is written");
    flush(&store);
    drive.extend(fill(&store, 6..8));
    flush(&store);
    for allowed_requests in sample(0..) {
        let machine = first.other_machine_with(first.objects.snapshot());
        let requests = AtomicU64::new(0);
        machine.objects.set_hook(move |_, _| {
            let is_allowed = requests.fetch_add(1, Ordering::Relaxed) < allowed_requests;
            is_allowed
                .then_some(())
                .ok_or_else(|| Error::unavailable("the cable is pulled"))
        });
        let outcome = restore(
            &machine.folder,
            &machine.deps,
            &machine.backup_deps(),
            RestoreMode::TakeOver,
        );
        machine.objects.clear_hook();
        let Err(error) = outcome else { break };
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let store = machine.restore();
        flush(&store);
        assert_intact(&store, &drive);
    }
}

#[test]
fn partial_restore_never_opens_as_a_drive() {
    let mut random = Random::seeded();
    let first = Machine::new();
    let store = first.open();
    let drive = fill(&store, 7..11);
    flush(&store);
    let mut machine = first.other_machine();
    let (trace, snapshots) = start_recording(&mut machine);
    restore(
        &machine.folder,
        &machine.deps,
        &machine.backup_deps(),
        RestoreMode::TakeOver,
    )
    .expect("the restore succeeds");
    let events = trace.events();
    snapshots
        .lock()
        .push((events.len(), machine.objects.snapshot()));
    let mut image = DiskImage::default();
    for (i, event) in events.iter().enumerate() {
        image.apply_event(event);
        let objects = snapshots
            .lock()
            .iter()
            .find(|(at, _)| *at > i)
            .expect("a later snapshot exists")
            .1
            .snapshot();
        let mut next = machine.other_machine_with(objects);
        next.reboot();
        image.write_after_power_cut(&next.folder, Survives::RandomSubset, &mut random);
        println!("event {i} of {}", events.len());
        let has_started = !next.segments().is_empty();
        let opened = has_started.then(|| next.try_open().ok()).flatten();
        assert_intact(&opened.unwrap_or_else(|| next.restore()), &drive);
    }
}
