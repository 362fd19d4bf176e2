//! Tests which changes count as the loss of old files, and that an undo from the start of a burst
//! takes all of it back.

use super::{Fixture, path};
use larder_core::{NodeId, Timestamp};
use larder_drive::{ChangeFilter, Losses, WriteTarget};
use larder_policy::Tick;
use larder_policy::bursts::{BURST_FILES, BurstDetector, OLD_AFTER_DAYS};
use larder_store::catalog::Unlink;
use parking_lot::Mutex;
use std::sync::Arc;

/// Returns a drive with `count` old files in `/d/e`, and the commits that are made in it from now
/// on.
fn with_old_files(count: usize) -> (Fixture, Vec<String>, Arc<Mutex<Vec<Losses>>>) {
    let mut f = Fixture::new();
    f.mkdir("/d");
    f.mkdir("/d/e");
    let files: Vec<String> = (0..count).map(|number| format!("/d/e/{number}")).collect();
    files.iter().for_each(|file| f.put(file, "good"));
    f.advance_secs(OLD_AFTER_DAYS * 86_400);
    f.as_user("ben", "laptop");
    let commits = Arc::<Mutex<Vec<Losses>>>::default();
    let observed = commits.clone();
    f.drive
        .commits()
        .observe_losses(Box::new(move |losses| observed.lock().push(losses)));
    (f, files, commits)
}

/// Writes a file with an old modification time.
fn put_backdated(f: &Fixture, file: &str) {
    f.advance_secs(1);
    let (parent, name) = f.location(file);
    let mut upload = f.drive.upload();
    upload.write(b"backdated").expect("the file is stored");
    let target = WriteTarget {
        parent,
        name,
        expect: Vec::new(),
        mtime: Some(Timestamp(0)),
        mode: 0o644,
    };
    upload
        .finish(&f.actor, target)
        .expect("the content is stored");
}

/// Checks that `attack`, applied to each of many old files, is reported once and can be undone from
/// there.
fn check_attack(attack: fn(&Fixture, &str)) {
    let (f, files, commits) = with_old_files(BURST_FILES + 40);
    f.put("/earlier", "honest work");
    f.advance_secs(3600);
    let before = f.tree();
    files.iter().for_each(|file| attack(&f, file));

    let mut detector = BurstDetector::default();
    let mut bursts = Vec::new();
    for Losses { author, at, files } in commits.lock().drain(..) {
        let since = detector.record(author.clone(), &files, at, Tick(at.0 as u64));
        bursts.extend(since.map(|since| (author, since)));
    }
    assert_eq!(bursts.len(), 1);
    let (author, since) = bursts.remove(0);
    let filter = ChangeFilter {
        user: author.user,
        device: author.device,
        since: Some(since),
        ..Default::default()
    };
    f.advance_secs(1);
    f.drive
        .history()
        .undo(&f.actor, &filter)
        .expect("the changes are undone");
    assert_eq!(f.tree(), before);
    assert!(commits.lock().is_empty(), "the undo is not another burst");
}

#[test]
fn overwriting_in_place_is_a_burst_even_if_times_are_kept() {
    check_attack(put_backdated);
}

#[test]
fn renaming_and_overwriting_is_a_burst() {
    check_attack(|f, file| {
        f.mv(file, &format!("{file}.locked"));
        f.put(&format!("{file}.locked"), "encrypted");
    });
}

#[test]
fn writing_a_copy_and_deleting_the_original_is_a_burst() {
    check_attack(|f, file| {
        f.put(&format!("{file}.locked"), "encrypted");
        f.rm(file);
    });
}

#[test]
fn renaming_a_copy_over_the_original_is_a_burst() {
    check_attack(|f, file| {
        f.put("/tmp", "encrypted");
        f.replace("/tmp", file);
    });
}

#[test]
fn deleting_one_large_folder_is_a_burst() {
    check_attack(|f, _| {
        if f.drive.resolve(&path("/d")).is_ok() {
            f.unlink("/d", Unlink::Tree);
        }
    });
}

#[test]
fn ordinary_work_loses_no_old_files() {
    let (f, files, commits) = with_old_files(2);
    f.put(&files[0], "good");
    f.mv(&files[1], "/moved");
    f.mv("/d", "/renamed");
    f.mkdir("/build");
    put_backdated(&f, "/build/extracted");
    f.put("/build/output", "first");
    f.advance_secs(3 * 86_400);
    f.put("/build/output", "second");
    f.unlink("/build", Unlink::Tree);
    let lost: Vec<NodeId> = commits
        .lock()
        .iter()
        .flat_map(|losses| losses.files.clone())
        .collect();
    assert_eq!(lost, []);
}
