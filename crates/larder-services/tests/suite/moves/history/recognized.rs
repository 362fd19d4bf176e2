//! Tests the moves that reach the server as an upload and a deletion.

use crate::moves::{Family, WORK, actor, name};
use crate::support::{add_project, set_role};
use larder_core::{
    DAY_NS, HOUR_NS, MINUTE_NS, ManifestRoot, NodeId, Result, Role, SECOND_NS, Timestamp,
};
use larder_drive::{Actor, CopyDepth, Stoppable, WriteTarget};
use larder_services::{Caller, HOME, MoveRecognizer};
use larder_store::catalog::{RawTable, Unlink, records};
use larder_store::{Durability, Op};

const NONE: [u64; 0] = [];
const NOBODY: [&str; 0] = [];
/// A project that only Ann can read.
const OWN: &str = "own";

impl Family {
    fn mtime(&self, project: &str, path: &str) -> Result<Timestamp> {
        let node = self.node(project, path).expect("the file exists");
        Ok(self.drive(project)?.node(node)?.mtime)
    }

    /// Uploads a file to `work`, as a sync client does.
    fn upload(&self, user: &str, path: &str, content: &[u8], mtime: Timestamp) -> Result<()> {
        self.upload_to(&actor(user), (WORK, path), content, mtime)
    }

    fn upload_to(
        &self,
        actor: &Actor,
        (project, path): (&str, &str),
        content: &[u8],
        mtime: Timestamp,
    ) -> Result<()> {
        let mut upload = self.drive(project)?.upload();
        upload.write(content)?;
        let (parent, name) = self.location(project, path);
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: Some(mtime),
            mode: 0o644,
        };
        upload.finish(actor, target).map(drop)
    }

    fn remove_from(&self, project: &str, path: &str) -> Result<()> {
        let (parent, name) = self.location(project, path);
        let drive = self.drive(project)?;
        drive.remove(&actor("ann"), parent, &name, Unlink::Tree)?;
        Ok(())
    }

    fn now(&self) -> Timestamp {
        self.drive(HOME).expect("the project opens").now()
    }

    fn make_folder(&self, project: &str, path: &str) -> Result<()> {
        let (parent, name) = self.location(project, path);
        let drive = self.drive(project)?;
        drive.make_folder(&actor("ann"), parent, name, 0o755)?;
        Ok(())
    }

    fn wait(&self, recognizer: &MoveRecognizer, ns: i64) {
        self.store.clock.advance(ns);
        recognizer.examine_settled();
    }
}

/// Returns a family in which Ann has saved `trip/letter` twice, and the file's modification time.
fn with_letter() -> Result<(Family, Timestamp)> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/letter", 1)?;
    family.save_as("ann", "trip/letter", 2)?;
    let mtime = family.mtime(HOME, "trip/letter")?;
    Ok((family, mtime))
}

#[test]
fn versions_follow_in_either_order_unless_the_halves_are_far_apart() -> Result<()> {
    for (is_upload_first, pause_ns, is_move) in [
        (true, 0, true),
        (true, 50 * MINUTE_NS, true),
        (true, 2 * HOUR_NS, false),
        (false, 0, true),
        (false, 20 * HOUR_NS, true),
        (false, 2 * DAY_NS, false),
    ] {
        let (family, mtime) = with_letter()?;
        let recognizer = family.services.recognize_moves();
        for is_upload in [is_upload_first, !is_upload_first] {
            if is_upload {
                family.upload("ann", "renamed", b"xx", mtime)?;
            } else {
                family.remove("ann", "trip/letter")?;
            }
            family.wait(&recognizer, pause_ns);
        }
        family.wait(&recognizer, MINUTE_NS);

        let found = [
            family.lengths(HOME, "trip/letter")?,
            family.lengths(WORK, "renamed")?,
        ];
        let expected = if is_move {
            [vec![], vec![1, 2]]
        } else {
            [vec![1, 2], vec![2]]
        };
        assert_eq!(found, expected, "{is_upload_first} {pause_ns}");
        assert_eq!(family.mtime(WORK, "renamed")?, mtime);
    }
    Ok(())
}

#[test]
fn anything_but_a_move_of_the_users_own_file_leaves_the_history_alone() -> Result<()> {
    for case in [
        "other content",
        "other uploader",
        "other deleter",
        "other writer",
        "more readers",
        "saved",
        "copied by the server",
        "old copy renamed",
        "old copy restored",
    ] {
        let (family, mut mtime) = with_letter()?;
        let work = family.drive(WORK)?;
        match case {
            "other writer" => {
                family.put("vic", HOME, "trip/letter", 2)?;
                family.put("vic", HOME, "trip/letter", 1)?;
                family.put("ann", HOME, "trip/letter", 2)?;
                mtime = family.mtime(HOME, "trip/letter")?;
            }
            "more readers" => drop(family.share("ann", WORK, "")?),
            "old copy renamed" | "old copy restored" => {
                family.upload("ann", "old", b"xx", mtime)?
            }
            _ => {}
        }
        let before = family.lengths(HOME, "trip/letter")?;

        let recognizer = family.services.recognize_moves();
        let target = family.location(WORK, "letter");
        match case {
            "other content" => family.upload("ann", "letter", b"yy", mtime)?,
            "other uploader" => family.upload("ben", "letter", b"xx", mtime)?,
            "old copy renamed" => {
                work.rename(&actor("ann"), family.location(WORK, "old"), target)?;
            }
            "old copy restored" => {
                let node = family.node(WORK, "old").expect("the file exists");
                let (parent, name) = family.location(WORK, "old");
                let mode = Unlink::File;
                let to = target;
                for op in [Op::Unlink { parent, name, mode }, Op::Revive { node, to }] {
                    work.commit(&actor("ann"), Vec::new(), vec![op], Durability::Process)?;
                }
            }
            "copied by the server" => {
                let (home, ann) = (family.drive(HOME)?, actor("ann"));
                let source = family.node(HOME, "trip/letter").expect("the file exists");
                let mut copier = work.copier_from(&home, &ann);
                copier.copy(source, CopyDepth::Infinity, target)?;
            }
            _ => family.upload("ann", "letter", b"xx", mtime)?,
        }
        let deleter = if case == "other deleter" {
            "ben"
        } else {
            "ann"
        };
        family.remove(deleter, "trip/letter")?;
        if case == "saved" {
            family.wait(&recognizer, SECOND_NS);
            family.put("ann", HOME, "trip/letter", 3)?;
        }
        family.wait(&recognizer, MINUTE_NS);

        let after = family.lengths(HOME, "trip/letter")?;
        assert!(after.starts_with(&before), "{case}: {after:?}");
        assert_eq!(family.lengths(WORK, "letter")?, [2], "{case}");
    }
    Ok(())
}

#[test]
fn a_client_that_sends_whole_seconds_must_keep_the_name() -> Result<()> {
    for (copy, left) in [("letter", vec![]), ("other", vec![2])] {
        let family = Family::with_folder_in(HOME)?;
        family.store.clock.advance(SECOND_NS / 3);
        family.put("ann", HOME, "letter", 2)?;
        let mtime = family.mtime(HOME, "letter")?;
        assert_ne!(mtime.nanos(), 0);

        let recognizer = family.services.recognize_moves();
        family.remove("ann", "letter")?;
        family.upload("ann", copy, b"xx", Timestamp::new(mtime.secs(), 0))?;
        family.wait(&recognizer, MINUTE_NS);
        assert_eq!(family.lengths(HOME, "letter")?, left);
    }
    Ok(())
}

#[test]
fn a_file_is_recognized_although_its_chunks_differ() -> Result<()> {
    let (family, mtime) = with_letter()?;
    let recognizer = family.services.recognize_moves();
    family.upload("ann", "letter", b"x", mtime)?;
    let work = family.drive(WORK)?;
    let copy = work.lookup(NodeId::ROOT, &name("letter"))?;
    let half = copy.manifest_root().expect("it is a file");
    let root = ManifestRoot {
        size_bytes: 2,
        allocated_bytes: 2,
        depth: 0,
        extents: half.extents.repeat(2),
    };
    let ops = vec![Op::SetContent {
        node: copy.id,
        root,
        mtime,
        interim: None,
        base: None,
    }];
    work.commit(&actor("ann"), Vec::new(), ops, Durability::Process)?;

    family.remove("ann", "trip/letter")?;
    family.wait(&recognizer, MINUTE_NS);
    assert_eq!(family.lengths(HOME, "trip/letter")?, NONE);
    Ok(())
}

#[test]
fn a_file_that_is_older_than_the_history_follows_only_its_writer() -> Result<()> {
    for (writer, left) in [("ann", vec![]), ("vic", vec![2])] {
        let family = Family::with_folder_in(HOME)?;
        family.put(writer, HOME, "letter", 2)?;
        let mtime = family.mtime(HOME, "letter")?;
        family.pass_days(40)?;

        let recognizer = family.services.recognize_moves();
        family.remove("ann", "letter")?;
        family.upload("ann", "letter", b"xx", mtime)?;
        family.wait(&recognizer, MINUTE_NS);
        assert_eq!(family.lengths(HOME, "letter")?, left, "{writer}");
    }
    Ok(())
}

#[test]
fn a_folder_follows_file_by_file_and_leaves_only_other_peoples_work() -> Result<()> {
    for (has_other_work, is_one_deletion) in [(false, true), (false, false), (true, true)] {
        let (family, _) = with_letter()?;
        family.make_folder(HOME, "trip/empty")?;
        family.make_folder(HOME, "trip/rome")?;
        family.put("ann", HOME, "trip/rome/diary", 3)?;
        family.put("ann", HOME, "trip/.~lock.letter#", 5)?;
        family.remove("ann", "trip/.~lock.letter#")?;
        let mut files = vec![("trip/letter", 2), ("trip/rome/diary", 3)];
        if has_other_work {
            family.put("vic", HOME, "trip/map", 4)?;
            files.insert(0, ("trip/map", 4));
        }
        let (home, work) = (family.drive(HOME)?, family.drive(WORK)?);
        let letter = family.node(HOME, "trip/letter").expect("the file exists");
        let star = home.favorites().set_ops("ann", letter, true)?;
        home.commit(&actor("ann"), Vec::new(), star, Durability::Process)?;

        let recognizer = family.services.recognize_moves();
        let mut mtimes = Vec::new();
        for (path, _) in &files {
            mtimes.push(family.mtime(HOME, path)?);
            if !is_one_deletion {
                family.remove("ann", path)?;
            }
        }
        family.remove("ann", "trip")?;
        for folder in ["trip", "trip/empty", "trip/rome"] {
            family.make_folder(WORK, folder)?;
        }
        for ((path, len), mtime) in files.into_iter().zip(mtimes) {
            family.upload("ann", path, &vec![b'x'; len], mtime)?;
            family.wait(&recognizer, MINUTE_NS);
        }

        assert_eq!(family.lengths(WORK, "trip/letter")?, [1, 2]);
        for path in ["trip/letter", "trip/rome/diary"] {
            assert_eq!(family.lengths(HOME, path)?, NONE, "{path}");
        }
        let starred = Vec::from_iter(family.node(WORK, "trip/letter"));
        assert_eq!(work.favorites().list("ann")?, starred);
        if has_other_work {
            assert_eq!(family.lengths(HOME, "trip/map")?, [4]);
        } else {
            assert_eq!(family.deleted_count(HOME)?, 0, "{is_one_deletion}");
            assert_eq!(home.catalog().counts()?.allocated_bytes, 0);
        }
    }
    Ok(())
}

#[test]
fn a_touched_file_takes_its_versions_and_an_edited_one_names_their_readers() -> Result<()> {
    for (content, left, versions, readers) in [
        ("xx", vec![], vec![1, 2], vec![]),
        ("yy", vec![1, 2], vec![2], vec!["vic"]),
        ("edit", vec![1, 2], vec![4], vec!["vic"]),
    ] {
        for (is_upload_first, pause_ns) in [(true, 50 * MINUTE_NS), (false, 20 * HOUR_NS)] {
            for (moved, path) in [("trip/letter", "letter"), ("trip", "trip/letter")] {
                let (family, _) = with_letter()?;
                family.make_folder(WORK, "trip")?;
                let mtime = family.now();
                let recognizer = family.services.recognize_moves();
                for is_upload in [is_upload_first, !is_upload_first] {
                    if is_upload {
                        family.upload("ann", path, content.as_bytes(), mtime)?;
                    } else {
                        family.remove("ann", moved)?;
                    }
                    family.wait(&recognizer, pause_ns);
                }

                let context = format!("{content} {is_upload_first} {moved}");
                assert_eq!(family.lengths(HOME, "trip/letter")?, left, "{context}");
                assert_eq!(family.lengths(WORK, path)?, versions, "{context}");
                assert_eq!(family.mtime(WORK, path)?, mtime, "{context}");
                assert_eq!(family.earlier_readers(WORK, path)?, readers, "{context}");
            }
        }
    }
    Ok(())
}

#[test]
fn a_file_that_is_restored_during_its_move_keeps_its_versions_and_names_their_readers() -> Result<()>
{
    for pause_ns in [0, MINUTE_NS] {
        for moved in ["trip/letter", "trip"] {
            let (family, mtime) = with_letter()?;
            let recognizer = family.services.recognize_moves();
            let node = family.node(HOME, moved).expect("the item exists");
            family.remove("ann", moved)?;
            family.wait(&recognizer, pause_ns);
            let to = family.location(HOME, moved);
            let restore = vec![Op::Revive { node, to }];
            let home = family.drive(HOME)?;
            home.commit(&actor("vic"), Vec::new(), restore, Durability::Process)?;
            family.upload("ann", "letter", b"xx", mtime)?;

            for _ in ["queued", "recorded"] {
                let readers = family.earlier_readers(WORK, "letter")?;
                assert_eq!(readers, ["vic"], "{pause_ns} {moved}");
                family.wait(&recognizer, MINUTE_NS);
            }
            assert_eq!(family.lengths(HOME, "trip/letter")?, [1, 2]);
        }
    }
    Ok(())
}

#[test]
fn a_name_alone_does_not_make_a_move() -> Result<()> {
    for case in [
        "other name",
        "other device",
        "older file",
        "written later",
        "old file edited",
        "other folder",
        "same members",
    ] {
        let (family, old_mtime) = with_letter()?;
        if case == "old file edited" {
            family.put("ann", WORK, "letter", 3)?;
            family.store.clock.advance(2 * HOUR_NS);
        } else if case == "same members" {
            let ann = Caller::operator("ann");
            set_role(&family.services, &ann, WORK, "vic", Role::Viewer)?;
        }

        let recognizer = family.services.recognize_moves();
        let is_folder_deleted = case == "other folder";
        family.remove(
            "ann",
            if is_folder_deleted {
                "trip"
            } else {
                "trip/letter"
            },
        )?;
        let (mut ann, mut path, mut mtime) = (actor("ann"), "letter", family.now());
        let mut content = "edit";
        match case {
            "other name" => (path, content) = ("note", "xx"),
            "other device" => ann.device = Some("phone".to_owned()),
            "older file" => mtime = Timestamp(old_mtime.0 - SECOND_NS),
            "written later" => {
                family.wait(&recognizer, 2 * MINUTE_NS);
                mtime = family.now();
            }
            _ => {}
        }
        family.upload_to(&ann, (WORK, path), content.as_bytes(), mtime)?;
        let before = family.lengths(WORK, path)?;
        assert_eq!(family.earlier_readers(WORK, path)?, NOBODY, "{case}");
        family.wait(&recognizer, MINUTE_NS);

        assert_eq!(family.lengths(HOME, "trip/letter")?, [1, 2], "{case}");
        assert_eq!(family.lengths(WORK, path)?, before, "{case}");
        assert_eq!(family.earlier_readers(WORK, path)?, NOBODY, "{case}");
    }
    Ok(())
}

#[test]
fn the_old_readers_are_named_from_the_second_half_until_the_versions_have_left() -> Result<()> {
    for case in ["taken", "edited", "other writer", "more readers"] {
        for is_upload_first in [true, false] {
            let (family, mut mtime) = with_letter()?;
            family.put("ann", WORK, "unrelated", 1)?;
            let mut content = "xx";
            match case {
                "edited" => (content, mtime) = ("edit", family.now()),
                "other writer" => {
                    family.put("vic", HOME, "trip/letter", 1)?;
                    family.put("ann", HOME, "trip/letter", 2)?;
                    mtime = family.mtime(HOME, "trip/letter")?;
                }
                "more readers" => drop(family.share("ann", WORK, "")?),
                _ => {}
            }

            // One order has both halves in the queue, and the other has one waiting.
            let recognizer = family.services.recognize_moves();
            if is_upload_first {
                family.upload("ann", "letter", content.as_bytes(), mtime)?;
                family.wait(&recognizer, MINUTE_NS);
                family.remove("ann", "trip/letter")?;
            } else {
                family.remove("ann", "trip/letter")?;
                family.upload("ann", "letter", content.as_bytes(), mtime)?;
            }
            let assert_readers = |expected: &[&str]| -> Result<()> {
                for path in ["letter", "/"] {
                    let readers = family.earlier_readers(WORK, path)?;
                    assert_eq!(readers, expected, "{case} {is_upload_first} {path}");
                }
                assert_eq!(family.earlier_readers(WORK, "unrelated")?, NOBODY);
                Ok(())
            };
            assert_readers(&["vic"])?;

            family.wait(&recognizer, MINUTE_NS);
            let stays = case != "taken";
            assert_eq!(family.lengths(HOME, "trip/letter")?.is_empty(), !stays);
            assert_readers(&["vic"][..usize::from(stays)])?;
        }
    }
    Ok(())
}

/// Returns a family with the project `own`, in which `writer` has written `letter` in `work` twice,
/// and the file's modification time.
fn with_letter_at_work(writer: &str) -> Result<(Family, Timestamp)> {
    let family = Family::without_files()?;
    add_project(&family.services, &Caller::operator("ann"), OWN);
    family.put(writer, WORK, "letter", 1)?;
    family.put(writer, WORK, "letter", 2)?;
    let mtime = family.mtime(WORK, "letter")?;
    Ok((family, mtime))
}

#[test]
fn a_move_is_recognized_across_a_restart() -> Result<()> {
    for ending in ["stop", "crash while queued", "crash while waiting"] {
        for is_upload_first in [true, false] {
            for restarts_after in [1, 2] {
                let (mut family, mtime) = with_letter_at_work("ann")?;
                let mut recognizer = family.services.recognize_moves();
                for (count, is_upload) in [(1, is_upload_first), (2, !is_upload_first)] {
                    if is_upload {
                        family.upload_to(&actor("ann"), (OWN, "letter"), b"xx", mtime)?;
                    } else {
                        family.remove_from(WORK, "letter")?;
                    }
                    if count == restarts_after {
                        match ending {
                            "stop" => recognizer.stop(),
                            "crash while queued" => family.wait(&recognizer, SECOND_NS),
                            _ => family.wait(&recognizer, MINUTE_NS),
                        }
                        drop(recognizer);
                        family = family.restart()?;
                        recognizer = family.services.recognize_moves();
                    }
                }
                family.wait(&recognizer, MINUTE_NS);

                let context = format!("{ending} {is_upload_first} {restarts_after}");
                assert_eq!(family.lengths(WORK, "letter")?, NONE, "{context}");
                assert_eq!(family.lengths(OWN, "letter")?, [1, 2], "{context}");
            }
        }
    }
    Ok(())
}

#[test]
fn a_restart_does_not_repeat_a_move() -> Result<()> {
    let (family, mtime) = with_letter_at_work("ben")?;
    let set_star = |family: &Family, project: &str, is_set: bool| -> Result<()> {
        let letter = family.node(project, "letter").expect("the file exists");
        let drive = family.drive(project)?;
        let ops = drive.favorites().set_ops("ann", letter, is_set)?;
        drive.commit(&actor("ann"), Vec::new(), ops, Durability::Process)?;
        Ok(())
    };
    set_star(&family, WORK, true)?;
    let recognizer = family.services.recognize_moves();
    family.remove_from(WORK, "letter")?;
    family.upload_to(&actor("ann"), (OWN, "letter"), b"xx", mtime)?;
    family.wait(&recognizer, MINUTE_NS);
    assert_eq!(family.drive(OWN)?.favorites().list("ann")?.len(), 1);
    set_star(&family, OWN, false)?;

    drop(recognizer);
    let family = family.restart()?;
    family.wait(&family.services.recognize_moves(), MINUTE_NS);
    assert_eq!(family.drive(OWN)?.favorites().list("ann")?.len(), 0);
    assert_eq!(family.earlier_readers(OWN, "letter")?, ["ben"]);
    Ok(())
}

#[test]
fn the_journal_splits_large_batches_and_drops_old_ones() -> Result<()> {
    let (family, mtime) = with_letter_at_work("ann")?;
    let home = family.drive(HOME)?;
    let record_count = || records(home.catalog(), RawTable::PendingMoves).count();
    let recognizer = family.services.recognize_moves();
    let ann = Actor {
        device: Some("d".repeat(1000)),
        ..actor("ann")
    };
    for number in 0..100 {
        family.upload_to(&ann, (WORK, &number.to_string()), b"x", mtime)?;
    }
    for _ in 0..2 {
        family.wait(&recognizer, MINUTE_NS);
        assert_eq!(record_count(), 2);
    }

    family.wait(&recognizer, 2 * DAY_NS);
    family.upload("ann", "later", b"x", mtime)?;
    family.wait(&recognizer, MINUTE_NS);
    assert_eq!(record_count(), 1);
    Ok(())
}
