//! Real stores on one object store keep the promise of the model in `protocol.rs`.

use super::fixture::*;
use crate::log::fixture as log;
use larder_core::Result;
use larder_store::log::LogStore;
use larder_store::log::copy::{CopyRole, Restore};
use larder_testkit::Random;
use larder_testkit::objects::{Faults, Method};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;

/// Lets an owner make a number of requests, and then pauses it.
#[derive(Default)]
struct Leash {
    state: Mutex<LeashState>,
    changed: Condvar,
}

#[derive(Default)]
struct LeashState {
    requests: u64,
    is_paused: bool,
    has_ended: bool,
}

impl Leash {
    fn before_request(&self) {
        let mut state = self.state.lock();
        while state.requests == 0 {
            state.is_paused = true;
            self.changed.notify_all();
            self.changed.wait(&mut state);
        }
        state.requests -= 1;
    }

    /// Waits until the owner has made `requests` more, or has ended. Returns true if it has ended.
    fn allow(&self, requests: u64) -> bool {
        let mut state = self.state.lock();
        state.requests = requests;
        state.is_paused = false;
        self.changed.notify_all();
        self.changed.wait_while(&mut state, |state| !state.is_paused && !state.has_ended);
        state.has_ended
    }
}

/// Ends a leash, also after a panic on either side of it.
struct Ends<'a>(&'a Leash);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        *self.0.state.lock() = LeashState { requests: u64::MAX, is_paused: false, has_ended: true };
        self.0.changed.notify_all();
    }
}

/// Takes over the drive, unless the machine has it, and replaces most files twice. Adds each version of the
/// drive to `existed`. Goes on after errors, as a server does.
fn own(machine: &Machine, existed: &Mutex<Vec<Files>>, mut random: Random) -> Result<Arc<LogStore>> {
    let has_drive = machine.folder.exists();
    let store = if has_drive { machine.try_open() } else { machine.try_restore(Restore::Continue) }?;
    let mut files = listed(&store)?;
    for _ in 0..2 {
        for _ in 0..5 {
            change(&store, &mut files, 1, &mut random);
            existed.lock().push(files.clone());
        }
        let outcomes = [
            try_collect(&store).map(drop),
            machine.expire(&store).map(drop),
            copy(&store).evict_all().map(drop),
        ];
        println!("{:?}: {outcomes:?}", copy(&store).status().role);
    }
    Ok(store)
}

/// The first owner starts again, and so does an older snapshot of its data directory. Two others restore.
fn contend(random: &mut Random) {
    let first = Machine::forgetful();
    let store = first.open();
    let mut drive = Files::new();
    let mut machines = vec![first.clone(), first.other(), first.other(), first.other()];
    change(&store, &mut drive, 5, random);
    evict(&store);
    log::copy(&first.folder, &machines[1].folder);
    let mut existed = vec![drive.clone()];
    change(&store, &mut drive, random.below(3), random);
    flush(&store);
    drop(store);
    existed.push(drive);
    let existed = Mutex::new(existed);
    machines.remove(random.below(4) as usize);
    let leashes: Vec<Arc<Leash>> = machines.iter().map(|_| Arc::default()).collect();
    let stores: Vec<_> = std::thread::scope(|scope| {
        let _ends: Vec<_> = leashes.iter().map(|leash| Ends(leash)).collect();
        let mut threads = Vec::new();
        for (machine, leash) in machines.iter().zip(&leashes) {
            let held = leash.clone();
            machine.objects.set_hook(move |_, _| {
                held.before_request();
                Ok(())
            });
            machine.objects.set_faults(random.next(), Faults { lost_answer: 40, ..Faults::default() });
            machine.pass((random.below(100) as i64 - 50) * DAY);
            let existed = &existed;
            let random = Random::new(random.next());
            threads.push(scope.spawn(move || {
                let _ends = Ends(leash);
                own(machine, existed, random)
            }));
        }
        let mut running = leashes.clone();
        while !running.is_empty() {
            let who = random.below(running.len() as u64) as usize;
            let most = *random.one_of(&[3, 10, 60]);
            if running[who].allow(1 + random.below(most)) {
                running.remove(who);
            }
            if running.is_empty() || random.once_in(4) {
                let copied = first.copied_files();
                assert!(existed.lock().contains(&copied), "the drive never had {copied:?}");
            }
        }
        threads.into_iter().map(|thread| thread.join().expect("no owner panics")).collect()
    });
    let mut owners = 0;
    for (machine, store) in machines.iter().zip(&stores) {
        machine.objects.set_faults(0, Faults::default());
        let Ok(store) = store else { continue };
        fill(store, 100..101);
        if copy(store).flush().is_ok() && copy(store).status().role == CopyRole::Owner {
            owners += 1;
            assert_whole(store, &first.copied_files());
        }
    }
    assert!(owners <= 1, "{owners} owners");
}

#[test]
fn owners_that_pause_at_any_request_lose_nothing() {
    let mut random = Random::seeded();
    (0..rounds(6)).for_each(|_| contend(&mut random));
}

/// The order that a marker alone does not survive, however long its writer waits before it reads it back.
#[test]
fn two_restores_at_once_never_share_a_generation() {
    let first = Machine::forgetful();
    let store = first.open();
    let before = fill(&store, 0..4);
    flush(&store);
    let slow = first.other();
    let quick = first.other();
    let machine = quick.clone();
    let stores = Arc::new(Mutex::new(Vec::new()));
    let opened = stores.clone();
    slow.objects.set_hook(move |method, _| {
        if method == Method::Put && opened.lock().is_empty() {
            let store = machine.restore();
            fill(&store, 10..14);
            evict(&store);
            opened.lock().push(store);
        }
        Ok(())
    });
    let late = slow.try_restore(Restore::Continue);
    let early = stores.lock()[0].clone();
    if let Ok(late) = &late {
        fill(late, 20..24);
        flush(late);
        assert_ne!(copy(late).status().generation, copy(&early).status().generation);
    }
    assert_eq!(files(&early).len(), before.len() + 4);
    assert_eq!(first.copied_files(), files(late.as_ref().unwrap_or(&early)));
}

#[test]
fn a_replaced_owner_evicts_and_deletes_nothing() {
    let mut random = Random::seeded();
    let old = Machine::forgetful();
    let replaced = old.open();
    let mut drive = Files::new();
    change(&replaced, &mut drive, 10, &mut random);
    flush(&replaced);
    let store = old.other().restore();
    let names = old.objects.names("");
    let mut own = drive.clone();
    change(&replaced, &mut own, 20, &mut random);
    assert!(collect(&replaced).segments > 0);
    assert!(old.expire(&replaced).is_err());
    assert_eq!(copy(&replaced).delete_expired(true).unwrap_or(0), 0);
    assert_eq!(copy(&replaced).status().role, CopyRole::Replaced { host: "some-host".into() });
    assert!(names.iter().all(|name| old.objects.body(name).is_some()));
    assert_eq!(copy(&replaced).evict_all().unwrap_or(0), 0);
    assert_whole(&store, &drive);
    drop(replaced);
    let replaced = old.open();
    assert!(copy(&replaced).flush().is_err(), "a new start does not take the drive back");
    old.objects.set_away(true);
    assert_eq!(files(&replaced), own);
    drive.extend(fill(&store, 100..101));
    flush(&store);
    assert_eq!(old.copied_files(), drive);
}

#[test]
fn a_snapshot_of_the_data_directory_does_not_harm_the_copy() {
    let mut random = Random::seeded();
    // With enough changes, the log of the snapshot becomes longer than that of the copy.
    for (is_restarted, changes) in [(false, 0), (false, 20), (true, 20)] {
        let machine = Machine::forgetful();
        let mut store = machine.open();
        let mut drive = Files::new();
        change(&store, &mut drive, 6, &mut random);
        evict(&store);
        let snapshot = machine.other();
        log::copy(&machine.folder, &snapshot.folder);
        if is_restarted {
            drop(store);
            store = machine.open();
        }
        change(&store, &mut drive, 1, &mut random);
        flush(&store);
        let old = snapshot.open();
        change(&old, &mut Files::new(), changes, &mut random);
        println!("{:?}", try_collect(&old));
        assert!(snapshot.expire(&old).is_err(), "{:?}", copy(&old).status());
        assert_eq!(machine.copied_files(), drive);
        change(&store, &mut drive, 1, &mut random);
        evict(&store);
        assert_whole(&store, &drive);
    }
}

#[test]
fn another_drive_does_not_take_a_copy_that_is_in_use() {
    let machine = Machine::forgetful();
    let store = machine.open();
    let mut drive = fill(&store, 0..4);
    evict(&store);
    for key in [machine.key, [9; 32]] {
        let mut stranger = machine.other();
        stranger.key = key;
        let other = stranger.open();
        fill(&other, 10..20);
        assert!(stranger.expire(&other).is_err());
        assert_eq!(copy(&other).evict_all().unwrap_or(0), 0);
    }
    drive.extend(fill(&store, 4..5));
    flush(&store);
    assert_eq!(machine.copied_files(), drive);
}

#[test]
fn an_evicted_drive_does_not_take_an_empty_bucket_for_its_copy() {
    let mut machine = Machine::new();
    let store = machine.open();
    let mut drive = fill(&store, 0..10);
    assert!(evict(&store) > 0);
    drop(store);
    let right = std::mem::take(&mut machine.objects);
    let store = machine.open();
    drive.extend(fill(&store, 10..16));
    assert!(copy(&store).flush().is_err(), "{:?}", copy(&store).status());
    assert_eq!(copy(&store).evict_all().unwrap_or(0), 0);
    println!("{:?} {:?}", try_collect(&store), store.scrub(&mut |_| ()));
    drop(store);
    machine.objects = right;
    let store = machine.open();
    evict(&store);
    assert_whole(&store, &drive);
    assert_eq!(machine.copied_files(), drive);
}

#[test]
fn deletion_leaves_only_what_the_drive_needs() {
    let mut random = Random::seeded();
    let mut machine = Machine::forgetful();
    let mut store = machine.open();
    let mut drive = Files::new();
    for round in 0..8 {
        change(&store, &mut drive, 10, &mut random);
        store.checkpoint().expect("the index is written");
        evict(&store);
        collect(&store);
        flush(&store);
        machine.objects.set_faults(random.next(), Faults { busy: 8, lost_answer: 8, ..Faults::default() });
        println!("{:?}", machine.expire(&store));
        machine.objects.set_faults(0, Faults::default());
        flush(&store);
        drop(store);
        if round % 3 == 2 {
            machine = machine.other();
        }
        store = if round % 3 == 2 { machine.restore() } else { machine.open() };
    }
    for _ in 0..3 {
        drive.extend(fill(&store, 8..9));
        machine.expire(&store).expect("the leavers are deleted");
    }
    let log_bytes = store.log_bytes().expect("the length is known");
    let held_bytes = machine.objects.held_bytes();
    assert!(held_bytes < log_bytes * 5 / 4, "{held_bytes} for {log_bytes}: {:#?}", machine.objects.names(""));
    assert_eq!(machine.copied_files(), drive);
}
