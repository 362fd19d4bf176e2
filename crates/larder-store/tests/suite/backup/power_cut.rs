//! The machine is lost after any request, or loses its power after any write or sync.

use super::fixture::*;
use crate::log::image::{Image, Survives};
use larder_core::{Error, ErrorKind};
use larder_store::ChunkStore;
use larder_store::log::copy::{Restore, restore};
use larder_store::log::{IoEvent, IoTrace};
use larder_testkit::Random;
use larder_testkit::objects::{MemoryObjects, Method};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The objects before each request that changes them, and the number of local events until then.
type Moments = Arc<Mutex<Vec<(usize, MemoryObjects)>>>;

/// Records the file operations and the objects of `machine` from now on.
fn record(machine: &mut Machine) -> (Arc<IoTrace>, Moments) {
    let trace = Arc::new(IoTrace::recording());
    let moments = Moments::default();
    machine.parts.trace = Some(trace.clone());
    let objects = machine.objects.other_client();
    let events = trace.clone();
    let list = moments.clone();
    machine.objects.set_hook(move |method, _| {
        if method != Method::Get {
            let mut list = list.lock();
            list.push((events.events().len(), objects.snapshot()));
        }
        Ok(())
    });
    (trace, moments)
}

#[test]
fn a_restore_after_any_request_gives_a_state_that_existed() {
    let mut random = Random::seeded();
    let mut machine = Machine::forgetful();
    let (_, moments) = record(&mut machine);
    machine.parts.trace = None;
    let mut store = machine.open();
    let mut drive = Files::new();
    // The digest of the last state that is known to be in the copy.
    let mut sent = None;
    for round in 0..rounds(6) {
        change(&store, &mut drive, 1 + random.below(3), &mut random);
        match round % 6 {
            1 => store.checkpoint().expect("the index is written"),
            2 | 5 => drop(collect(&store)),
            4 => {
                drop(store);
                store = machine.open();
            }
            _ => {}
        }
        let digest = store.digest().ok();
        evict(&store);
        if round % 3 == 2 {
            machine.expire(&store).expect("the leavers are deleted");
        }
        for (_, objects) in std::mem::take(&mut *moments.lock()) {
            match machine.other_with(objects).try_restore(Restore::Continue) {
                Ok(restored) => {
                    assert!([sent, digest].contains(&restored.digest().ok()), "round {round}");
                    files(&restored);
                }
                Err(error) => assert!(sent.is_none() && error.kind() == ErrorKind::NotFound, "{error:?}"),
            }
        }
        sent = digest;
    }
    assert_eq!(machine.copied_files(), drive);
}

/// Writes, sends, evicts, reads back, collects and deletes on a machine that is recorded. Then opens what a
/// power cut may leave at random times, with the objects of that time.
fn cut_life(mut machine: Machine, is_restored: bool, random: &mut Random) {
    let (trace, moments) = record(&mut machine);
    let store = if is_restored { machine.restore() } else { machine.open() };
    let mut drive = listed(&store).expect("the files are listed");
    let mut existed = vec![drive.clone()];
    trace.mark(0);
    for round in 0..5 {
        for _ in 0..3 {
            change(&store, &mut drive, 1, random);
            existed.push(drive.clone());
            if random.once_in(2) {
                store.sync().expect("the log is durable");
                trace.mark(existed.len() as u64 - 1);
            }
        }
        evict(&store);
        if round % 2 == 1 {
            collect(&store);
            machine.expire(&store).expect("the leavers are deleted");
        }
        files(&store);
    }
    let events = trace.events();
    moments.lock().push((events.len(), machine.objects.snapshot()));
    let mut image = Image::default();
    let mut acknowledged = None;
    for (i, event) in events.iter().enumerate() {
        image.play(event);
        if let IoEvent::Mark(version) = event {
            acknowledged = Some(*version as usize);
        }
        let Some(acknowledged) = acknowledged else { continue };
        if *event != IoEvent::Mark(0) && !random.once_in(events.len() as u64 / 20) {
            continue;
        }
        let objects = moments.lock().iter().find(|(at, _)| *at > i).expect("a moment").1.snapshot();
        let mut next = machine.other_with(objects);
        next.reboot();
        let kinds = [Survives::Nothing, Survives::Anything, Survives::Beginning, Survives::Everything];
        let survives = *random.one_of(&kinds);
        println!("event {i} of {}: {survives:?} survives", events.len());
        image.cut(&next.folder, survives, random);
        let store = next.open();
        let mut found = listed(&store).expect("the files are listed");
        assert!(existed[acknowledged..].contains(&found), "an acknowledged file is lost");
        assert_whole(&store, &found);
        change(&store, &mut found, 1, random);
        next.expire(&store).expect("it is still the owner");
        assert_eq!(next.copied_files(), found);
    }
}

#[test]
fn a_power_cut_in_an_eviction_loses_nothing_acknowledged() {
    let mut random = Random::seeded();
    (0..rounds(1)).for_each(|_| cut_life(Machine::forgetful(), false, &mut random));
}

#[test]
fn a_power_cut_after_a_restore_loses_nothing_acknowledged() {
    let mut random = Random::seeded();
    for _ in 0..rounds(1) {
        let first = Machine::forgetful();
        let store = first.open();
        let mut drive = Files::new();
        change(&store, &mut drive, 8, &mut random);
        store.checkpoint().expect("the index is written");
        flush(&store);
        change(&store, &mut drive, 3, &mut random);
        flush(&store);
        cut_life(first.other(), true, &mut random);
    }
}

#[test]
fn a_restore_that_is_interrupted_anywhere_is_continued() {
    let first = Machine::new();
    let store = first.open();
    let mut drive = fill(&store, 0..6);
    store.checkpoint().expect("the index is written");
    flush(&store);
    drive.extend(fill(&store, 6..8));
    flush(&store);
    for allowed in 0.. {
        let machine = first.other_with(first.objects.snapshot());
        let requests = AtomicU64::new(0);
        machine.objects.set_hook(move |_, _| {
            let is_allowed = requests.fetch_add(1, Ordering::Relaxed) < allowed;
            is_allowed.then_some(()).ok_or_else(|| Error::unavailable("the cable is pulled"))
        });
        let outcome = restore(&machine.folder, &machine.parts, &machine.copy_parts(), Restore::Continue);
        machine.objects.clear_hook();
        let Err(error) = outcome else { break };
        assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
        let store = machine.restore();
        flush(&store);
        assert_whole(&store, &drive);
    }
}

#[test]
fn half_a_restore_does_not_open_as_a_drive() {
    let mut random = Random::seeded();
    let first = Machine::new();
    let store = first.open();
    let drive = fill(&store, 7..11);
    flush(&store);
    let mut machine = first.other();
    let (trace, moments) = record(&mut machine);
    restore(&machine.folder, &machine.parts, &machine.copy_parts(), Restore::Continue)
        .expect("it is restored");
    let events = trace.events();
    moments.lock().push((events.len(), machine.objects.snapshot()));
    let mut image = Image::default();
    for (i, event) in events.iter().enumerate() {
        image.play(event);
        let objects = moments.lock().iter().find(|(at, _)| *at > i).expect("a moment").1.snapshot();
        let mut next = machine.other_with(objects);
        next.reboot();
        image.cut(&next.folder, Survives::Anything, &mut random);
        println!("event {i} of {}", events.len());
        let is_begun = !next.segments().is_empty();
        let opened = is_begun.then(|| next.try_open().ok()).flatten();
        assert_whole(&opened.unwrap_or_else(|| next.restore()), &drive);
    }
}
