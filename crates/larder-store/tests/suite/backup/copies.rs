//! A copy of the backup can be restored at any moment, and receives only what it lacks.

use super::fixture::*;
use larder_core::{Error, ErrorKind, Result};
use larder_store::log::LogStore;
use larder_store::log::backup::{AcceptedLoss, CopyReport, RestoreMode, salvage};
use larder_testkit::objects::{MemoryObjects, Method};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

fn copy(store: &LogStore, to: &MemoryObjects) -> Result<CopyReport> {
    backup(store).copy_to(Arc::new(to.clone()), &mut |_| ())
}

#[track_caller]
fn copied_files(machine: &Machine, copy: &MemoryObjects) -> Files {
    files(&machine.other_machine_with(copy.snapshot()).restore())
}

#[test]
fn copy_has_offloaded_data_and_restore_points_and_gets_only_what_it_lacks() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    let earlier = fill(&store, 0..7);
    flush(&store);
    let then = machine.now();
    machine.advance(HOUR);
    fill(&store, 7..14);
    offload(&store);

    let target = MemoryObjects::new();
    assert!(copy(&store, &target)?.sent_bytes > 500_000);
    assert_eq!(copied_files(&machine, &target), files(&store));
    let view = machine.other_machine_with(target.snapshot());
    let view = view.try_restore(RestoreMode::Inspect { at: Some(then) })?;
    assert_eq!(files(&view), earlier);

    assert!(copy(&store, &target)?.sent_bytes < 5000);
    target.remove(&target.names("log/")[1]);
    copy(&store, &target)?;
    assert_eq!(copied_files(&machine, &target), files(&store));
    Ok(())
}

#[test]
fn verifying_a_copy_repairs_damage_in_any_object() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    let earlier = fill(&store, 0..4);
    flush(&store);
    let then = machine.now();
    machine.advance(HOUR);
    fill(&store, 4..8);
    offload(&store);

    let verify = |to: &MemoryObjects| backup(&store).verify_copy(Arc::new(to.clone()), &mut |_| ());
    let intact = MemoryObjects::new();
    let missing = verify(&intact).map_err(|error| error.kind());
    assert_eq!(missing, Err(ErrorKind::NotFound));
    copy(&store, &intact)?;
    assert_eq!(verify(&intact)?.repaired, 0);

    for name in intact.names("") {
        let target = intact.snapshot();
        let len = target.body(&name).map_or(0, |body| body.len());
        target.flip_bit_in(&name, len as u64 / 2);

        let report = verify(&target).map_err(|error| error.context(&name))?;
        assert!(report.damaged.is_empty(), "{name}");
        if name.starts_with("log/") {
            assert_eq!(report.repaired, 1, "{name}");
        }
        assert_eq!(copied_files(&machine, &target), files(&store), "{name}");
        let view = machine.other_machine_with(target.snapshot());
        let view = view.try_restore(RestoreMode::Inspect { at: Some(then) })?;
        assert_eq!(files(&view), earlier, "{name}");
    }
    Ok(())
}

#[test]
fn a_copy_without_its_marker_and_its_last_entry_is_still_recognized() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..4);
    let target = MemoryObjects::new();
    copy(&store, &target)?;
    let other_drive = Machine::new().open();
    fill(&other_drive, 0..4);
    flush(&other_drive);

    for prefix in ["owner/", "state/"] {
        let last = target.names(prefix).pop().expect("the copy has one");
        target.remove(&last);
    }
    assert_copy_is_refused(&other_drive, &target);

    let report = backup(&store).verify_copy(Arc::new(target.clone()), &mut |_| ())?;
    assert_eq!((report.repaired, report.damaged), (2, Vec::new()));
    assert_eq!(copied_files(&machine, &target), files(&store));
    Ok(())
}

#[test]
fn verifying_an_old_copy_keeps_its_state_and_reports_what_cannot_be_repaired() -> Result<()> {
    let machine = Machine::without_retention();
    let store = machine.open();
    let before = fill(&store, 0..8);
    let target = MemoryObjects::new();
    copy(&store, &target)?;

    for name in 0..8 {
        try_write(&store, name, name + 100)?;
    }
    flush(&store);
    collect(&store);
    machine.advance(2 * HOUR);
    machine.expire(&store)?;
    machine.expire(&store)?;

    let verify = || backup(&store).verify_copy(Arc::new(target.clone()), &mut |_| ());
    assert!(verify()?.damaged.is_empty());
    assert_eq!(copied_files(&machine, &target), before);

    let mut names = target.names("log/").into_iter();
    let expired = names.find(|name| machine.objects.body(name).is_none());
    let expired = expired.expect("the backup has pruned an object");
    target.flip_bit_in(&expired, 100);
    assert_eq!(verify()?.damaged, [expired]);
    Ok(())
}

#[test]
fn interrupted_copy_is_restorable_and_expired_objects_are_deleted() -> Result<()> {
    let machine = Machine::without_retention();
    let store = machine.open();
    let before = fill(&store, 0..8);
    let original = MemoryObjects::new();
    copy(&store, &original)?;

    for name in 0..8 {
        try_write(&store, name, name + 100)?;
    }
    flush(&store);
    collect(&store);
    machine.advance(2 * HOUR);
    machine.expire(&store)?;
    machine.expire(&store)?;
    let after = files(&store);

    for allowed_changes in 0.. {
        let target = original.snapshot();
        let changes = AtomicU64::new(0);
        target.set_hook(move |method, _| {
            if method != Method::Get && changes.fetch_add(1, Ordering::Relaxed) >= allowed_changes {
                return Err(Error::unavailable("the disk is unplugged"));
            }
            Ok(())
        });
        let copied = copy(&store, &target);
        target.clear_hook();

        let found = copied_files(&machine, &target);
        if let Ok(report) = copied {
            assert_eq!(found, after);
            assert!(report.deleted_objects > 0);
            assert_eq!(target.names("log/"), machine.objects.names("log/"));
            break;
        }
        assert!(found == before || found == after, "{allowed_changes}");
    }
    Ok(())
}

#[test]
fn copy_is_complete_although_the_server_prunes_meanwhile() -> Result<()> {
    let machine = Machine::without_retention();
    let store = machine.open();
    fill(&store, 0..8);
    flush(&store);

    let target = MemoryObjects::new();
    let has_pruned = AtomicBool::new(false);
    let (pruning_machine, pruning_store) = (machine.clone(), store.clone());
    target.set_hook(move |method, _| {
        if method == Method::Put && !has_pruned.swap(true, Ordering::Relaxed) {
            for name in 0..8 {
                try_write(&pruning_store, name, name + 100)?;
            }
            flush(&pruning_store);
            collect(&pruning_store);
            pruning_machine.advance(2 * HOUR);
            pruning_machine.expire(&pruning_store)?;
            pruning_machine.expire(&pruning_store)?;
        }
        Ok(())
    });

    copy(&store, &target)?;
    target.clear_hook();
    assert_eq!(copied_files(&machine, &target), files(&store));
    Ok(())
}

#[test]
fn copy_never_overwrites_another_backup() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..2);
    let outdated = MemoryObjects::new();
    copy(&store, &outdated)?;

    let taken_over = outdated.snapshot();
    drop(machine.other_machine_with(taken_over.clone()).restore());
    let mut stranger = Machine::new();
    stranger.key = [9; 32];
    flush(&stranger.open());

    let mut deps = machine.backup_deps();
    deps.objects = Arc::new(MemoryObjects::new());
    backup(&store)
        .begin_restart(AcceptedLoss::Nothing, &mut |_| ())?
        .finish(&deps)?;

    for target in [outdated, taken_over, stranger.objects] {
        let puts = target.counts().puts;
        let error = copy(&store, &target).expect_err("it is another backup");
        assert_eq!(error.kind(), ErrorKind::Exists, "{error}");
        assert_eq!(target.counts().puts, puts);
    }
    Ok(())
}

#[track_caller]
fn assert_copy_is_refused(store: &LogStore, target: &MemoryObjects) {
    let names = target.names("");
    let error = copy(store, target).expect_err("the target has other data");
    assert_eq!(error.kind(), ErrorKind::Exists, "{error}");
    assert_eq!(target.names(""), names);
}

#[test]
fn a_drive_that_was_restored_from_an_old_copy_updates_only_older_copies() -> Result<()> {
    let machine = Machine::without_retention();
    let store = machine.open();
    let [oldest, restored, newest] = [0, 1, 2].map(|week| {
        fill(&store, week..week + 1);
        let target = MemoryObjects::new();
        copy(&store, &target).expect("the backup is copied");
        target
    });

    // The refusal outlasts the restore points, and a second restore.
    let second = machine.other_machine_with(restored);
    let store = second.restore();
    fill(&store, 3..4);
    flush(&store);
    second.advance(2 * HOUR);
    second.expire(&store)?;
    assert_copy_is_refused(&store, &newest);
    let store = second.other_machine().restore();
    assert_copy_is_refused(&store, &newest);
    assert_copy_is_refused(&store, &machine.objects);

    copy(&store, &oldest)?;
    assert_eq!(copied_files(&machine, &oldest), files(&store));
    Ok(())
}

#[test]
fn damage_to_one_object_does_not_hide_that_a_copy_is_newer() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    let [older, newer] = [0, 1].map(|week| {
        fill(&store, week..week + 1);
        let target = MemoryObjects::new();
        copy(&store, &target).expect("the backup is copied");
        target
    });
    let unchanged = older.snapshot();
    let second = machine.other_machine_with(older);
    let store = second.restore();
    flush(&store);

    for name in newer.names("") {
        let damaged = newer.snapshot();
        damaged.remove(&name);
        assert_copy_is_refused(&store, &damaged);
    }

    // The restore wrote the first marker that the copies lack.
    let markers = second.objects.names("owner/");
    second.objects.remove(&markers[newer.names("owner/").len()]);
    backup(&store).verify(&mut |_| ())?;
    assert_copy_is_refused(&store, &newer);
    copy(&store, &unchanged).map(drop)
}

#[test]
fn a_salvaged_drive_does_not_spread_its_damage_to_an_intact_copy() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    let intact = fill(&store, 0..2);
    let target = MemoryObjects::new();
    copy(&store, &target)?;

    let last_part = machine.objects.names("log/").pop();
    machine
        .objects
        .remove(&last_part.expect("the log is backed up"));
    let next = machine.other_machine();
    let mode = RestoreMode::TakeOver;
    let report = salvage(&next.folder, &next.deps, &next.backup_deps(), mode)?;
    assert!(!report.lost.is_empty());

    let salvaged = next.open();
    assert_copy_is_refused(&salvaged, &target);
    assert_eq!(copied_files(&machine, &target), intact);
    copy(&salvaged, &MemoryObjects::new()).map(drop)
}

#[test]
fn reclaiming_the_backup_keeps_the_other_servers_copy() -> Result<()> {
    let machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..2);
    let own = MemoryObjects::new();
    copy(&store, &own)?;

    let other_store = machine.other_machine().restore();
    fill(&other_store, 2..4);
    let others = MemoryObjects::new();
    copy(&other_store, &others)?;
    drop(other_store);

    backup(&store).reclaim()?;
    assert_copy_is_refused(&store, &others);
    copy(&store, &own).map(drop)
}

#[test]
fn copy_continues_after_the_backup_was_swapped_for_an_older_clone() -> Result<()> {
    let mut machine = Machine::new();
    let store = machine.open();
    fill(&store, 0..2);
    flush(&store);
    let clone = machine.objects.snapshot();
    fill(&store, 2..4);
    let target = MemoryObjects::new();
    copy(&store, &target)?;
    store.close()?;
    drop(store);

    machine.objects = clone;
    let store = machine.open();
    fill(&store, 4..6);
    copy(&store, &target)?;
    assert_eq!(copied_files(&machine, &target), files(&store));
    Ok(())
}
