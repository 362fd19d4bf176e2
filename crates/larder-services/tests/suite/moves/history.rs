//! Tests which files take their history along when they move.

mod recognized;

use super::{Family, WORK, actor, as_mover, name};
use crate::support::{add_project, error_kind, set_role};
use larder_core::{DAY_NS, DrivePath, ErrorKind, Location, NodeId, Result, Role, SECOND_NS};
use larder_drive::{ChangeFilter, Destination, MoveRequest, RestorePoint, WriteTarget};
use larder_rest_proto::MovedHistory;
use larder_services::{Caller, CompletedMove, HOME, ProjectSplit};
use larder_store::catalog::{Attrs, Replace, Unlink};
use larder_store::{Durability, Op};
use larder_testkit::faulty::StoreCall;
use std::collections::{HashMap, HashSet};

impl Family {
    /// Returns a family with the empty folder `trip` in `project`.
    fn with_folder_in(project: &str) -> Result<Self> {
        let family = Self::without_files()?;
        let drive = family.drive(project)?;
        drive.make_folder(&actor("ann"), NodeId::ROOT, name("trip"), 0o755)?;
        family.store.clock.advance(SECOND_NS);
        Ok(family)
    }

    fn location(&self, project: &str, path: &str) -> Location {
        let (folder, file) = path.rsplit_once('/').unwrap_or(("/", path));
        let folder = self.node(project, folder).expect("the folder exists");
        (folder, name(file))
    }

    /// Writes a file in place. The tests tell contents apart by their lengths.
    fn put(&self, user: &str, project: &str, path: &str, len: usize) -> Result<()> {
        let (parent, name) = self.location(project, path);
        let mut upload = self.drive(project)?.upload();
        upload.write(&vec![b'x'; len])?;
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: None,
            mode: 0o644,
        };
        upload.finish(&actor(user), target)?;
        self.store.clock.advance(SECOND_NS);
        Ok(())
    }

    fn rename(&self, user: &str, from: &str, to: &str) -> Result<()> {
        let to = Destination {
            replace: Replace::Posix,
            ..self.location(HOME, to).into()
        };
        let drive = self.drive(HOME)?;
        drive.rename(&actor(user), self.location(HOME, from), to)?;
        self.store.clock.advance(SECOND_NS);
        Ok(())
    }

    /// Saves a file in `home` as editors do.
    fn save_as(&self, user: &str, path: &str, len: usize) -> Result<()> {
        self.put(user, HOME, "new.tmp", len)?;
        self.rename(user, "new.tmp", path)
    }

    fn remove(&self, user: &str, path: &str) -> Result<()> {
        let (parent, name) = self.location(HOME, path);
        let drive = self.drive(HOME)?;
        drive.remove(&actor(user), parent, &name, Unlink::Tree)?;
        self.store.clock.advance(SECOND_NS);
        Ok(())
    }

    /// Lets time pass, and the history of `home` expire.
    fn pass_days(&self, days: i64) -> Result<()> {
        self.store.clock.advance(days * DAY_NS);
        let home = self.drive(HOME)?;
        home.retention().accept_clock()?;
        home.retention().purge_history().map(drop)
    }

    /// Moves `path` as Ann, and checks that the preview has foretold what happens to its history.
    fn move_path(&self, path: &str, from: &str, to: &str) -> Result<CompletedMove> {
        let request = MoveRequest {
            node: self.node(from, path).expect("the source exists"),
            from: self.location(from, path),
            expect: Vec::new(),
            to: Destination {
                replace: Replace::Tree,
                ..(NodeId::ROOT, self.location(from, path).1).into()
            },
        };
        let (from, to) = (self.open(from)?, self.open(to)?);
        let moves = self.services.moves();
        let nodes = HashSet::from([request.node]);
        let ann = Caller::operator("ann");
        let effects = moves.effects(&ann, (&from, &nodes), (&to, NodeId::ROOT))?;

        let moved = as_mover("ann", |mover| {
            moves.move_entry(mover, (&from, &to), &request)
        })?;
        assert!(moved.is_undo || effects.history == moved.history);
        self.store.clock.advance(SECOND_NS);
        Ok(moved)
    }

    /// Returns the outsiders who can still read earlier versions of `path`.
    fn earlier_readers(&self, project: &str, path: &str) -> Result<Vec<String>> {
        let node = self.node(project, path).expect("the path exists");
        let number = self.open(project)?.number;
        self.services.readers().earlier(number, node)
    }

    /// Returns the lengths of the contents that a path has and had, oldest first.
    fn lengths(&self, project: &str, path: &str) -> Result<Vec<u64>> {
        let drive = self.drive(project)?;
        match drive.history().versions(&DrivePath::parse(path)?) {
            Ok(states) => Ok(states.iter().map(|state| state.node.size_bytes()).collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

#[test]
fn the_versions_of_the_movers_file_follow_it_through_saves_and_renames() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "draft", 1)?;
    family.put("ann", HOME, "draft", 2)?;
    family.save_as("ann", "draft", 3)?;
    family.rename("vic", "draft", "trip/letter")?;
    family.save_as("ann", "trip/letter", 4)?;
    let home = family.drive(HOME)?;
    let letter = family.node(HOME, "trip/letter").expect("the file exists");
    let before = home.now();
    family.store.clock.advance(SECOND_NS);

    let moved = family.move_path("trip/letter", HOME, WORK)?;
    assert_eq!(moved.history, MovedHistory::Moved);
    assert_eq!(family.lengths(WORK, "letter")?, [1, 2, 3, 4]);
    assert_eq!(family.drive(WORK)?.catalog().used_bytes()?, 4);

    for path in ["draft", "new.tmp", "trip/letter"] {
        assert_eq!(family.lengths(HOME, path)?, [0; 0], "{path}");
    }
    assert_eq!(home.catalog().counts()?.allocated_bytes, 0);
    let path = DrivePath::parse("trip/letter")?;
    assert_eq!(
        error_kind(home.at(before)?.resolve(&path)),
        ErrorKind::NotFound
    );
    let restored = home
        .history()
        .restore(&actor("vic"), &path, RestorePoint::Latest, None);
    assert_eq!(error_kind(restored), ErrorKind::NotFound);

    // This is what a device sends if it has renamed the file offline.
    let to = (NodeId::ROOT, name("revived"));
    let ops = vec![Op::Revive { node: letter, to }];
    let revived = home.commit(&actor("vic"), Vec::new(), ops, Durability::Process);
    assert_eq!(error_kind(revived), ErrorKind::NotFound);
    Ok(())
}

#[test]
fn the_swap_files_of_a_single_file_follow_it() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "letter", 1)?;
    for file in [".letter.swp", "other.tmp"] {
        family.put("ann", HOME, file, 2)?;
        family.remove("ann", file)?;
    }

    family.move_path("letter", HOME, WORK)?;
    assert_eq!(family.lengths(HOME, ".letter.swp")?, [0; 0]);
    assert_eq!(family.lengths(WORK, ".letter.swp")?, [2]);
    assert_eq!(family.lengths(HOME, "other.tmp")?, [2]);
    Ok(())
}

#[test]
fn versions_follow_through_a_backup_that_an_editor_has_kept() -> Result<()> {
    for (source, file, history) in [
        ("trip/letter", "letter", MovedHistory::Partial),
        ("trip", "trip/letter", MovedHistory::Moved),
    ] {
        let family = Family::with_folder_in(HOME)?;
        family.put("ann", HOME, "trip/letter", 1)?;
        for len in 2..=4 {
            family.rename("ann", "trip/letter", "trip/letter~")?;
            family.put("ann", HOME, "trip/letter", len)?;
        }

        assert_eq!(family.move_path(source, HOME, WORK)?.history, history);
        assert_eq!(family.lengths(WORK, file)?, [1, 2, 3, 4]);
        let left = family.lengths(HOME, "trip/letter")?;
        let backup = Vec::from_iter((history == MovedHistory::Partial).then_some(3));
        assert_eq!(left, backup);
    }
    Ok(())
}

#[test]
fn what_someone_else_has_written_stays_restorable() -> Result<()> {
    for writers in [["vic", "ann"], ["ann", "vic"], ["vic", "vic"]] {
        for is_in_place in [true, false] {
            let family = Family::with_folder_in(HOME)?;
            for (len, user) in (1..).zip(writers) {
                if is_in_place {
                    family.put(user, HOME, "plan", len)?;
                } else {
                    family.save_as(user, "plan", len)?;
                }
            }

            let moved = family.move_path("plan", HOME, WORK)?;
            let context = format!("{writers:?}, in place: {is_in_place}");
            assert_eq!(moved.history, MovedHistory::Kept, "{context}");
            assert_eq!(family.lengths(HOME, "plan")?, [1, 2], "{context}");
        }
    }
    Ok(())
}

#[test]
fn versions_gain_no_readers() -> Result<()> {
    // Vic is a member of `home` only.
    let family = Family::with_folder_in(WORK)?;
    family.put("ann", WORK, "plan", 1)?;
    family.put("ann", WORK, "plan", 2)?;
    let moved = family.move_path("plan", WORK, HOME)?;
    assert_eq!(moved.history, MovedHistory::Kept);
    assert_eq!(family.lengths(HOME, "plan")?, [2]);
    assert_eq!(family.lengths(WORK, "plan")?, [1, 2]);

    family.put("ann", HOME, "map", 1)?;
    family.put("ann", HOME, "map", 2)?;
    family.share("ann", WORK, "")?;
    family.move_path("map", HOME, WORK)?;
    assert_eq!(family.lengths(WORK, "map")?, [2]);
    assert_eq!(family.lengths(HOME, "map")?, [1, 2]);
    Ok(())
}

#[test]
fn a_folder_leaves_the_history_unless_it_has_other_work() -> Result<()> {
    for other_work in [None, Some("file"), Some("deleted")] {
        let family = Family::with_folder_in(HOME)?;
        family.put("ann", HOME, "trip/diary", 1)?;
        family.save_as("ann", "trip/diary", 2)?;
        family.put("ann", HOME, "trip/.diary.swp", 3)?;
        family.remove("ann", "trip/.diary.swp")?;
        if other_work.is_some() {
            family.put("vic", HOME, "trip/map", 4)?;
        }
        if other_work == Some("deleted") {
            family.remove("vic", "trip/map")?;
        }

        let moved = family.move_path("trip", HOME, WORK)?;
        assert_eq!(family.lengths(WORK, "trip/diary")?, [1, 2]);
        assert_eq!(family.lengths(WORK, "trip/.diary.swp")?, [3]);
        for path in ["trip/diary", "trip/.diary.swp"] {
            assert_eq!(family.lengths(HOME, path)?, [0; 0], "{path}");
        }
        if other_work.is_none() {
            assert_eq!(moved.history, MovedHistory::Moved);
            assert_eq!(family.deleted_count(HOME)?, 0);
            continue;
        }

        assert_eq!(moved.history, MovedHistory::Partial);
        assert_eq!(family.lengths(HOME, "trip/map")?, [4]);
        let path = DrivePath::parse("trip")?;
        let home = family.drive(HOME)?;
        home.history()
            .restore(&actor("vic"), &path, RestorePoint::Latest, None)?;
        assert_eq!(family.node(HOME, "trip/diary"), None);
    }
    Ok(())
}

#[test]
fn a_folder_that_takes_several_commits_keeps_every_version() -> Result<()> {
    const FILES: usize = 400;
    let family = Family::with_folder_in(HOME)?;
    for number in 0..FILES {
        family.put("ann", HOME, &format!("trip/{number}"), 1)?;
        family.put("ann", HOME, &format!("trip/{number}"), 2)?;
    }

    let moved = family.move_path("trip", HOME, WORK)?;
    assert_eq!(moved.history, MovedHistory::Moved);
    for number in 0..FILES {
        assert_eq!(family.lengths(WORK, &format!("trip/{number}"))?, [1, 2]);
    }
    assert_eq!(family.drive(HOME)?.catalog().counts()?.allocated_bytes, 0);
    Ok(())
}

#[test]
fn nothing_that_the_mover_does_to_another_users_file_makes_it_the_movers() -> Result<()> {
    for age_days in [0, 40] {
        for action in ["rename", "touch", "backdate", "restore", "overwrite"] {
            let family = Family::with_folder_in(HOME)?;
            family.put("vic", HOME, "photo", 1)?;
            family.pass_days(age_days)?;
            let home = family.drive(HOME)?;
            let node = family.node(HOME, "photo").expect("the file exists");
            let now = Some(home.now());
            let set = |attrs| {
                let ops = vec![Op::SetAttrs { node, attrs }];
                home.commit(&actor("ann"), Vec::new(), ops, Durability::Process)
            };

            match action {
                "rename" => {
                    family.rename("ann", "photo", "trip/photo")?;
                    family.rename("ann", "trip/photo", "photo")?;
                }
                "touch" | "backdate" => {
                    let btime = now.filter(|_| action == "backdate");
                    set(Attrs {
                        mtime: now,
                        btime,
                        ..Attrs::default()
                    })?;
                }
                "restore" => {
                    family.remove("ann", "photo")?;
                    let path = DrivePath::parse("photo")?;
                    home.history()
                        .restore(&actor("ann"), &path, RestorePoint::Latest, None)?;
                }
                _ => family.put("ann", HOME, "photo", 2)?,
            }
            family.store.clock.advance(SECOND_NS);

            let moved = family.move_path("photo", HOME, WORK)?;
            assert_eq!(moved.history, MovedHistory::Kept, "{action} {age_days}");
            assert_eq!(family.lengths(HOME, "photo")?[0], 1, "{action} {age_days}");
        }
    }
    Ok(())
}

#[test]
fn a_file_that_is_older_than_the_history_moves_unless_it_has_been_rewritten() -> Result<()> {
    for (is_rewritten, history) in [(false, MovedHistory::Moved), (true, MovedHistory::Kept)] {
        let family = Family::with_folder_in(HOME)?;
        family.put("ann", HOME, "photo", 1)?;
        family.pass_days(1)?;
        if is_rewritten {
            family.put("vic", HOME, "photo", 2)?;
            family.rename("ann", "photo", "trip/photo")?;
            family.rename("ann", "trip/photo", "photo")?;
        }
        family.pass_days(40)?;

        assert_eq!(family.move_path("photo", HOME, WORK)?.history, history);
    }
    Ok(())
}

#[test]
fn versions_stay_if_they_would_expire_sooner_in_the_destination() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/diary", 1)?;
    family.put("ann", HOME, "trip/diary", 2)?;
    family.put("ann", HOME, "trip/photo", 3)?;
    family.drive(WORK)?.retention().set_history_ns(0);

    let moved = family.move_path("trip", HOME, WORK)?;
    assert_eq!(moved.history, MovedHistory::Partial);
    assert_eq!(family.lengths(HOME, "trip/diary")?, [1, 2]);
    assert_eq!(family.lengths(HOME, "trip/photo")?, [0; 0]);
    Ok(())
}

#[test]
fn versions_need_no_room_in_a_quota() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "diary", 100)?;
    family.put("ann", HOME, "diary", 2)?;
    family.set_quota_of_ann(2)?;

    family.move_path("diary", HOME, WORK)?;
    assert_eq!(family.lengths(WORK, "diary")?, [100, 2]);
    Ok(())
}

#[test]
fn no_version_is_lost_or_left_if_the_disk_fills_up_at_any_commit() -> Result<()> {
    // Only the commits of `home` can fail, so it takes both parts in turn.
    for (from, to) in [(HOME, WORK), (WORK, HOME)] {
        for passes in 0.. {
            let family = Family::with_folder_in(from)?;
            let ann = Caller::operator("ann");
            set_role(&family.services, &ann, WORK, "vic", Role::Editor)?;
            for len in 1..=3 {
                family.put("ann", from, "trip/diary", len)?;
            }

            let faults = &family.store.faults;
            faults.fail(StoreCall::Commit, passes, u64::MAX, ErrorKind::NoSpace);
            let outcome = family.move_trip("ann", from, to);
            let family = family.restart()?;

            let mut lengths = [from, to].map(|end| family.lengths(end, "trip/diary").ok());
            assert!(outcome.is_err() || lengths[0] == Some(Vec::new()));
            lengths.sort();
            let expected = [Some(Vec::new()), Some(vec![1, 2, 3])];
            assert_eq!(lengths, expected, "{from} to {to}, after {passes} commits");
            if outcome.is_ok_and(|moved| moved.history == MovedHistory::Moved) {
                break;
            }
            assert!(passes < 30, "the move never succeeds");
        }
    }
    Ok(())
}

#[test]
fn an_undo_brings_back_versions_links_stars_and_what_was_replaced() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/photo", 1)?;
    let links = [
        family.share("ann", HOME, "trip/photo")?,
        family.share("vic", HOME, "trip/photo")?,
    ];
    family.save_as("ann", "trip/photo", 2)?;
    family.put("vic", HOME, "trip/map", 3)?;
    family.put("ben", WORK, "trip", 4)?;
    let home = family.drive(HOME)?;
    let photo = family.node(HOME, "trip/photo").expect("the file exists");
    let ops = home.favorites().set_ops("vic", photo, true)?;
    home.commit(&actor("vic"), Vec::new(), ops, Durability::Process)?;
    family.store.clock.advance(SECOND_NS);

    family.move_path("trip", HOME, WORK)?;
    home.retention().purge_history()?;
    assert!(family.undo("ann", WORK)?.is_undo);
    family.store.clock.advance(SECOND_NS);

    assert_eq!(family.lengths(HOME, "trip/photo")?, [1, 2]);
    for link in &links {
        assert!(family.leads_to_photo(link, HOME)?);
    }
    let photo = family.node(HOME, "trip/photo").expect("the file exists");
    assert!(home.favorites().contains("vic", photo)?);
    assert_eq!(family.lengths(WORK, "trip/photo")?, [0; 0]);
    assert_eq!(family.lengths(WORK, "trip")?.last(), Some(&4));

    // Bringing Vic's file back has not made it Ann's.
    let again = family.move_path("trip", HOME, WORK)?;
    assert_eq!(again.history, MovedHistory::Partial);
    Ok(())
}

/// A path, and the node that it had.
type Original = (&'static str, Option<NodeId>);

/// Returns a family that has moved `trip` to `work`, with Ann's and Vic's files at two levels, and
/// the nodes that the folders and Vic's files had in `home`.
fn moved_mixed_trip(own_files: usize) -> Result<(Family, [Original; 4])> {
    let family = Family::with_folder_in(HOME)?;
    for folder in ["trip/day", "trip/own"] {
        let (parent, name) = family.location(HOME, folder);
        family
            .drive(HOME)?
            .make_folder(&actor("ann"), parent, name, 0o755)?;
    }
    for len in [1, 2] {
        for path in ["trip/diary", "trip/day/diary"] {
            family.put("ann", HOME, path, len)?;
        }
        for path in ["trip/map", "trip/day/map"] {
            family.put("vic", HOME, path, len + 2)?;
        }
    }
    for number in 0..own_files {
        family.put("ann", HOME, &format!("trip/own/{number}"), 5)?;
    }

    let paths = ["trip", "trip/map", "trip/day", "trip/day/map"];
    let originals = paths.map(|path| (path, family.node(HOME, path)));
    let moved = family.move_path("trip", HOME, WORK)?;
    assert_eq!(moved.history, MovedHistory::Partial);
    Ok((family, originals))
}

#[test]
fn an_undo_restores_the_originals_of_other_peoples_files() -> Result<()> {
    // The larger folder takes several commits.
    for own_files in [1, 3400] {
        let (family, originals) = moved_mixed_trip(own_files)?;
        let link = family.share("ann", WORK, "trip/map")?;
        let undone = family.undo("ann", WORK)?;
        assert_eq!(
            (undone.is_undo, undone.history),
            (true, MovedHistory::Moved)
        );

        for (path, original) in originals {
            assert_eq!(family.node(HOME, path), original, "{path}");
        }
        let home = family.drive(HOME)?;
        for state in home.history().versions(&DrivePath::parse("trip/map")?)? {
            let author = home.history().version_author(&state)?;
            assert_eq!(author.user.as_deref(), Some("vic"));
        }
        let shares = family.services.shares();
        let target = shares.open(&shares.find_by_secret(&link)?)?;
        assert_eq!(Some(target.node.id), family.node(HOME, "trip/map"));

        for path in ["trip/diary", "trip/day/diary"] {
            assert_eq!(family.lengths(HOME, path)?, [1, 2], "{path}");
        }
        let last = format!("trip/own/{}", own_files - 1);
        assert_eq!(family.lengths(HOME, &last)?, [5]);
        for project in [HOME, WORK] {
            assert_eq!(family.deleted_count(project)?, 0, "{project}");
        }
        assert_eq!(family.drive(WORK)?.catalog().counts()?.allocated_bytes, 0);
    }
    Ok(())
}

#[test]
fn a_folder_returns_as_it_is_after_renames_in_the_destination() -> Result<()> {
    let (family, [_, _, _, (path, original)]) = moved_mixed_trip(1)?;
    let [from, to] = ["trip/map", "trip/day/route"].map(|path| family.location(WORK, path));
    family.drive(WORK)?.rename(&actor("ben"), from, to)?;
    family.store.clock.advance(SECOND_NS);

    assert!(family.move_path("trip", WORK, HOME)?.is_undo);
    assert_eq!(family.node(HOME, "trip/map"), None);
    assert_eq!(family.lengths(HOME, "trip/day/route")?, [4]);
    assert_eq!(family.node(HOME, path), original);
    Ok(())
}

#[test]
fn a_mixed_folder_is_in_one_project_after_a_crash_at_any_commit_of_its_undo() -> Result<()> {
    for passes in 0.. {
        let (family, [_, (path, original), ..]) = moved_mixed_trip(1)?;
        let faults = &family.store.faults;
        faults.fail(StoreCall::Commit, passes, u64::MAX, ErrorKind::Unavailable);
        let outcome = family.undo("ann", WORK);
        let family = family.restart()?;

        let is_back = family.node(WORK, "trip").is_none();
        let holder = if is_back { HOME } else { WORK };
        assert_eq!(
            family.node(HOME, path),
            original.filter(|_| is_back),
            "{passes}"
        );
        assert_eq!(family.lengths(holder, "trip/diary")?, [1, 2], "{passes}");
        if outcome.is_ok_and(|moved| moved.history == MovedHistory::Moved) {
            break;
        }
        assert!(passes < 30, "the undo never succeeds");
    }
    Ok(())
}

#[test]
fn the_readers_of_versions_that_have_stayed_are_named_until_those_expire() -> Result<()> {
    let (family, _) = moved_mixed_trip(1)?;
    family.put("ann", WORK, "trip/new", 1)?;
    family.save(WORK, "map", 9)?;
    family.put("ben", WORK, "trip/map", 10)?;
    for path in ["/", "trip", "trip/day", "trip/map", "trip/day/map"] {
        assert_eq!(family.earlier_readers(WORK, path)?, ["vic"], "{path}");
    }
    for path in ["trip/diary", "trip/own", "trip/own/0", "trip/new"] {
        assert_eq!(family.earlier_readers(WORK, path)?, [""; 0], "{path}");
    }

    // A second move changes nothing about what `home` has.
    add_project(&family.services, &Caller::operator("ann"), "own");
    family.move_path("trip", WORK, "own")?;
    let readers = family.earlier_readers("own", "trip/day/map")?;
    assert_eq!(readers, ["ben", "vic"]);

    family.pass_days(40)?;
    // Ben has saved a file in `work`, whose history has not been purged.
    assert_eq!(family.earlier_readers("own", "/")?, ["ben"]);
    assert_eq!(family.earlier_readers("own", "trip/day/map")?, [""; 0]);
    Ok(())
}

#[test]
fn undoing_the_changes_of_the_destination_leaves_the_moved_versions_alone() -> Result<()> {
    for (source, file) in [("trip", "trip/diary"), ("trip/diary", "diary")] {
        let family = Family::with_folder_in(HOME)?;
        for len in 1..=3 {
            family.put("ann", HOME, "trip/diary", len)?;
        }
        let work = family.drive(WORK)?;
        let filter = ChangeFilter {
            since: Some(work.now()),
            ..ChangeFilter::default()
        };
        family.store.clock.advance(SECOND_NS);
        family.move_path(source, HOME, WORK)?;
        family.put("ann", WORK, file, 4)?;

        work.history().undo(&actor("ann"), &filter)?;
        assert_eq!(family.lengths(WORK, file)?, [1, 2, 3, 4, 3]);
        assert!(family.node(WORK, file).is_some());
    }
    Ok(())
}

#[test]
fn versions_that_were_written_after_a_move_do_not_go_back() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/diary", 1)?;
    family.move_path("trip", HOME, WORK)?;
    family.put("ann", WORK, "trip/diary", 2)?;
    family.put("ann", WORK, "trip/diary", 3)?;

    assert_eq!(error_kind(family.undo("ann", WORK)), ErrorKind::Invalid);
    assert!(!family.move_path("trip", WORK, HOME)?.is_undo);
    assert_eq!(family.lengths(HOME, "trip/diary")?, [3]);
    assert_eq!(family.lengths(WORK, "trip/diary")?, [1, 2, 3]);
    Ok(())
}

#[test]
fn a_split_takes_the_versions_of_the_owners_files_along() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/diary", 1)?;
    family.put("ann", HOME, "trip/diary", 2)?;
    family.put("vic", HOME, "trip/map", 3)?;
    let (services, ann) = (&family.services, Caller::operator("ann"));
    let split = ProjectSplit {
        path: "trip".to_owned(),
        name: None,
    };

    let id = services.split_project(&ann, HOME, &split)?;
    assert_eq!(family.lengths(&id, "diary")?, [1, 2]);
    assert_eq!(family.lengths(HOME, "trip/diary")?, [0; 0]);
    assert_eq!(family.lengths(HOME, "trip/map")?, [3]);

    family.store.clock.advance(SECOND_NS);
    services.move_project_back(&ann, &id)?;
    assert_eq!(family.lengths(HOME, "trip/diary")?, [1, 2]);
    Ok(())
}

#[test]
fn the_history_follows_files_that_a_device_has_copied_and_deleted() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("ann", HOME, "trip/diary", 1)?;
    family.put("ann", HOME, "trip/diary", 2)?;
    family.put("vic", HOME, "trip/map", 3)?;
    let (home, work) = (family.open(HOME)?, family.open(WORK)?);
    work.drive
        .make_folder(&actor("ann"), NodeId::ROOT, name("trip"), 0o755)?;
    family.put("ann", WORK, "trip/diary", 2)?;
    family.put("ann", WORK, "trip/map", 3)?;
    let [source, copy] =
        [HOME, WORK].map(|project| family.node(project, "trip").expect("the folder exists"));
    let report = || {
        let (ann, copies) = (Caller::operator("ann"), HashMap::from([(source, copy)]));
        let moves = family.services.moves();
        moves.follow_copies(&ann, (&home, &work), &copies)
    };

    report()?;
    assert_eq!(
        family.lengths(WORK, "trip/diary")?,
        [2],
        "nothing has moved"
    );
    for path in ["trip/diary", "trip/map", "trip"] {
        family.remove("ann", path)?;
    }
    report()?;
    report()?;
    assert_eq!(family.lengths(WORK, "trip/diary")?, [1, 2]);
    assert_eq!(family.lengths(HOME, "trip/diary")?, [0; 0]);
    assert_eq!(family.lengths(HOME, "trip/map")?, [3]);
    assert_eq!(family.earlier_readers(WORK, "trip/diary")?, [""; 0]);
    assert_eq!(family.earlier_readers(WORK, "trip/map")?, ["vic"]);
    Ok(())
}

#[test]
fn a_version_is_credited_to_its_writer_wherever_the_file_has_gone() -> Result<()> {
    let family = Family::with_folder_in(HOME)?;
    family.put("vic", HOME, "trip/map", 1)?;
    family.rename("ann", "trip", "rome")?;
    let created_at = family.drive(HOME)?.now();
    family.put("ben", HOME, "rome/plan", 1)?;
    family.put("ben", HOME, "notes", 1)?;
    family.put("vic", HOME, "notes", 2)?;
    family.rename("ann", "notes", "rome/notes")?;

    let home = family.drive(HOME)?;
    for (path, writer) in [("map", "vic"), ("plan", "ben"), ("notes", "vic")] {
        let path = DrivePath::parse(format!("rome/{path}"))?;
        let states = home.history().versions(&path)?;
        let author = home.history().version_author(&states[0])?;
        assert_eq!(author.user.as_deref(), Some(writer), "{path}");
        assert!(writer != "ben" || states[0].since == created_at);
    }
    Ok(())
}
