//! Tests taking back the changes of one user or device.

use super::{Fixture, SECOND, path};
use larder_core::stop::{Progress, Stop};
use larder_core::{ErrorKind, Timestamp};
use larder_drive::{ChangeFilter, RestorePoint, UndoAction, UndoReport};
use larder_store::catalog::{Attrs, CatalogFeed, Unlink};
use larder_store::kv_catalog::documents;
use larder_store::{Durability, Op};
use larder_testkit::scaled;
use std::time::Duration;

pub(super) fn by_ben() -> ChangeFilter {
    ChangeFilter {
        user: Some("ben".to_owned()),
        ..ChangeFilter::default()
    }
}

fn problem_paths(report: &UndoReport) -> Vec<String> {
    report
        .problems
        .listed
        .iter()
        .map(|problem| problem.path.to_string())
        .collect()
}

impl Fixture {
    pub(super) fn undo(&mut self, filter: &ChangeFilter) -> UndoReport {
        self.as_user("admin", "server");
        self.advance_secs(1);
        self.drive
            .history()
            .undo(&self.actor, filter)
            .expect("the changes are undone")
    }

    /// Returns the tree in one line, such as `/d/ /d/a=text`.
    fn listing(&self) -> String {
        let entry = |(at, content): (String, Option<String>)| match content {
            Some(content) => format!("{at}={content}"),
            None => format!("{at}/"),
        };
        self.tree()
            .into_iter()
            .map(entry)
            .collect::<Vec<_>>()
            .join(" ")
    }
}

#[test]
fn ransomware_is_undone_and_other_work_stays() {
    let mut f = Fixture::new();
    for file in ["/a", "/b", "/c", "/d", "/e"] {
        f.put(file, "good");
    }
    let renamed = f.id("/b");
    f.as_user("ben", "laptop");
    f.put("/a", "encrypted");
    f.put("/b", "encrypted");
    f.mv("/b", "/b.locked");
    f.put("/c.locked", "encrypted");
    f.rm("/c");
    f.put("/d", "encrypted");
    f.as_user("ann", "laptop");
    f.put("/d", "typed again");
    f.put("/e", "edited");
    f.put("/f", "new");
    f.as_user("ben", "laptop");
    f.put("/e", "encrypted");
    let encrypted = f.listing();

    let report = f.undo(&by_ben());
    assert_eq!(
        f.listing(),
        "/a=good /b=good /c=good /d=typed again /e=edited /f=new"
    );
    assert_eq!(f.id("/b"), renamed);
    assert_eq!(
        (
            report.restored,
            report.reverted,
            report.moved,
            report.removed
        ),
        (1, 3, 0, 1)
    );
    let change = &report.changes[1];
    assert_eq!(
        (change.action, &change.path, &change.from),
        (UndoAction::Revert, &path("/b"), &Some(path("/b.locked")))
    );
    assert_eq!(problem_paths(&report), ["/d"]);

    f.advance_secs(1);
    f.drive
        .history()
        .revert_last_undo(&f.actor)
        .expect("the undo is reverted");
    assert_eq!(f.listing(), encrypted);
    let again = f.drive.history().revert_last_undo(&f.actor);
    assert_eq!(
        again.expect_err("nothing is left to revert").kind(),
        ErrorKind::NotFound
    );
}

#[test]
fn only_the_selected_device_period_and_folder_are_undone() {
    let mut f = Fixture::new();
    f.mkdir("/in");
    f.as_user("ben", "laptop");
    f.put("/in/early", "");
    f.advance_secs(1);
    let since = Some(f.drive.now());
    f.put("/in/selected", "");
    f.put("/outside", "");
    f.as_user("ben", "phone");
    f.put("/in/phone", "");
    let until = Some(f.drive.now());
    f.as_user("ben", "laptop");
    f.put("/in/late", "");
    f.undo(&ChangeFilter {
        path: path("/in"),
        device: Some("laptop".to_owned()),
        since,
        until,
        ..by_ben()
    });
    assert_eq!(
        f.listing(),
        "/in/ /in/early= /in/late= /in/phone= /outside="
    );
}

#[test]
fn a_new_folder_stays_or_returns_if_it_has_other_work() {
    for delete in [
        |_: &Fixture| (),
        |f: &Fixture| f.rm("/new"),
        |f: &Fixture| f.unlink("/new", Unlink::Tree),
    ] {
        let mut f = Fixture::new();
        f.as_user("ben", "laptop");
        f.mkdir("/new");
        f.put("/new/ben", "text");
        f.as_user("ann", "laptop");
        f.put("/new/ann", "text");
        f.as_user("ben", "laptop");
        f.advance_secs(1);
        delete(&f);
        f.undo(&by_ben());
        assert_eq!(f.listing(), "/new/ /new/ann=text");
    }
}

#[test]
fn reverting_an_undo_keeps_newer_work() {
    let mut f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/old", "text");
    f.as_user("ben", "laptop");
    f.rm("/d");
    f.undo(&by_ben());
    f.put("/d/new", "text");
    let report = f
        .drive
        .history()
        .revert_last_undo(&f.actor)
        .expect("the undo is reverted");
    assert_eq!(
        (f.listing().as_str(), problem_paths(&report)),
        ("/d/ /d/new=text", vec!["/d".to_owned()])
    );
}

#[test]
fn a_file_that_others_replaced_or_deleted_does_not_return() {
    let mut f = Fixture::new();
    for file in ["/replaced", "/deleted"] {
        f.as_user("ann", "laptop");
        f.put(file, "first");
        f.as_user("ben", "laptop");
        f.put("/tmp", "second");
        f.replace("/tmp", file);
    }
    f.as_user("ann", "laptop");
    f.put("/tmp", "third");
    f.replace("/tmp", "/replaced");
    f.rm("/deleted");
    let mut problems = problem_paths(&f.undo(&by_ben()));
    problems.sort();
    assert_eq!(f.listing(), "/replaced=third");
    assert_eq!(problems, ["/deleted", "/replaced"]);
}

#[test]
fn a_creation_time_that_a_client_sets_does_not_decide_who_created_a_file() {
    let mut f = Fixture::new();
    f.as_user("ben", "laptop");
    f.put("/ben", "text");
    let bens_time = Some(f.drive.now());
    let set_btime = |f: &Fixture, at: &str, btime| {
        let ops = vec![Op::SetAttrs {
            node: f.id(at),
            attrs: Attrs {
                btime,
                ..Attrs::default()
            },
        }];
        f.drive
            .commit(&f.actor, Vec::new(), ops, Durability::Process)
            .expect("the time is set");
    };
    set_btime(&f, "/ben", Some(Timestamp(-1000 * 24 * 3600 * SECOND)));
    f.as_user("ann", "laptop");
    f.put("/ann", "text");
    set_btime(&f, "/ann", bens_time);
    f.undo(&by_ben());
    assert_eq!(f.listing(), "/ann=text");

    // Neither a purge nor a second change makes an old file look new.
    f.advance_secs(40 * 24 * 3600);
    f.as_user("ben", "laptop");
    f.put("/ann", "encrypted");
    for _ in 0..2 {
        f.advance_secs(1);
        set_btime(&f, "/ann", Some(f.drive.now()));
    }
    f.drive
        .retention()
        .purge_history()
        .expect("the history is purged");
    f.undo(&by_ben());
    assert_eq!(f.listing(), "/ann=text");
}

#[test]
fn a_file_whose_versions_were_purged_is_reported_and_left_alone() {
    let mut f = Fixture::new();
    f.put("/a", "good");
    f.put("/b", "good");
    f.as_user("ben", "laptop");
    f.put("/a", "bad");
    f.put("/b", "bad");
    f.purge_versions("/a");
    let report = f.undo(&by_ben());
    assert_eq!(
        (f.listing().as_str(), problem_paths(&report)),
        ("/a=bad /b=good", vec!["/a".to_owned()])
    );
}

#[test]
fn changes_before_the_history_begins_are_not_undone() {
    let mut f = Fixture::new();
    f.as_user("ben", "laptop");
    f.put("/old", "text");
    f.advance_secs(40 * 24 * 3600);
    let report = f.undo(&ChangeFilter {
        since: Some(Timestamp(0)),
        ..by_ben()
    });
    assert_eq!(f.listing(), "/old=text");
    assert!(report.since > Timestamp(10 * 24 * 3600 * SECOND));
}

#[test]
fn a_long_chain_of_renames_is_undone() {
    let files = scaled(500).min(20_000);
    let mut f = Fixture::new();
    for number in 0..files {
        f.put(&format!("/{number}"), &number.to_string());
    }
    let before = f.tree();
    f.as_user("ben", "laptop");
    for number in (0..files).rev() {
        f.mv(&format!("/{number}"), &format!("/{}", number + 1));
    }
    let cursor = f.catalog.latest_cursor().expect("the feed is readable");
    let stop = Stop::new();
    assert_eq!(stop.scope(|| f.undo(&by_ben())).moved, files);
    assert_eq!(
        stop.progress(),
        Progress {
            phase: Some("applying"),
            done: files,
            total: files
        }
    );
    assert_eq!(f.tree(), before);
    let (changes, _) = f
        .catalog
        .changes(&cursor, usize::MAX)
        .expect("the feed is readable");
    assert_eq!(
        changes.len() as u64,
        2 * files,
        "each file loses one name and gains one"
    );
}

#[test]
fn progress_only_grows_and_ends_at_the_total() {
    let changes = scaled(1000).min(100_000);
    let mut f = Fixture::new();
    for number in 0..changes {
        f.put(&format!("/{number}"), "good");
    }
    let before = f.tree();
    f.as_user("ben", "laptop");
    for number in 0..changes {
        f.put(&format!("/{number}"), "encrypted");
    }
    let end_of = |phase| Progress {
        phase: Some(phase),
        done: changes,
        total: changes,
    };
    let preview = Stop::new();
    preview
        .scope(|| f.drive.history().preview_undo(&f.actor, &by_ben()))
        .expect("the undo is planned");
    assert_eq!(preview.progress(), end_of("checking"));

    let (undo, finished) = (Stop::new(), Stop::new());
    let mut samples = Vec::new();
    let report = std::thread::scope(|scope| {
        scope.spawn(|| {
            while finished.pause(Duration::from_micros(100)) {
                samples.push(undo.progress());
            }
        });
        let report = undo.scope(|| f.drive.history().undo(&f.actor, &by_ben()));
        finished.set();
        report
    });
    assert_eq!(report.expect("the changes are undone").reverted, changes);
    assert_eq!(undo.progress(), end_of("applying"));
    assert!(f.tree() == before);
    let phases = [None, Some("reading"), Some("checking"), Some("applying")];
    let rank = |sample: &Progress| {
        (
            phases.iter().position(|phase| *phase == sample.phase),
            sample.done,
        )
    };
    for pair in samples.windows(2) {
        assert!(
            rank(&pair[0]) <= rank(&pair[1]) && pair[1].done <= pair[1].total,
            "{pair:?}"
        );
    }
}

#[test]
fn a_file_is_not_moved_back_into_a_folder_that_the_undo_deletes() {
    let mut f = Fixture::new();
    f.mkdir("/d");
    f.put("/d/a", "good");
    f.as_user("admin", "laptop");
    f.mv("/d/a", "/a");
    f.as_user("ben", "laptop");
    f.rm("/d");
    f.undo(&by_ben());

    let report = f.undo(&ChangeFilter {
        user: Some("admin".to_owned()),
        ..ChangeFilter::default()
    });
    assert_eq!(f.listing(), "/a=good");
    assert_eq!(problem_paths(&report), ["/a"]);
}

#[test]
fn a_file_that_is_restored_from_a_deleted_folder_to_its_earlier_path_has_its_link()
-> larder_core::Result<()> {
    let mut f = Fixture::new();
    let catalog = &*f.drive.shared_catalog();
    f.put("/a", "shared");
    let (document, ops) = documents::track(catalog, &catalog.node(f.id("/a"))?)?;
    f.drive
        .commit(&f.actor, Vec::new(), ops, Durability::Process)?;
    f.mkdir("/d");
    f.mv("/a", "/d/a");
    f.rm("/d");
    f.as_user("ben", "laptop");

    f.drive
        .history()
        .restore(&f.actor, &path("/a"), RestorePoint::Latest, None)?;
    assert_eq!(documents::current_node(catalog, document)?, f.id("/a"));
    Ok(())
}

#[test]
fn a_copy_stays_if_its_original_was_deleted_afterward() {
    let mut f = Fixture::new();
    f.put("/duplicate", "photo");
    f.put("/unwanted", "junk");
    f.as_user("ben", "laptop");
    f.put("/copy", "photo");
    f.as_user("ann", "laptop");
    f.rm("/duplicate");
    f.rm("/unwanted");
    f.as_user("ben", "laptop");
    f.put("/uploaded again", "junk");

    let report = f.undo(&by_ben());
    assert_eq!(f.listing(), "/copy=photo");
    assert_eq!(problem_paths(&report), ["/copy"]);
}

#[test]
fn a_database_stays_if_someone_else_has_written_to_its_log_since() {
    const LOG: &str = "\x37\x7f\x06rows";
    for (script, database) in [("put /a 2", "/a"), ("mv /a /b", "/b"), ("put /b 1", "/b")] {
        let mut f = Fixture::new();
        f.put("/a", "1");
        f.as_user("ben", "laptop");
        f.run_script(script);
        f.as_user("ann", "laptop");
        f.put(&format!("{database}-wal"), LOG);
        let before = f.listing();

        let report = f.undo(&by_ben());
        assert_eq!(problem_paths(&report), [database], "{script}");
        assert_eq!(f.listing(), before, "{script}");
    }
}

const GIT: &str = "mkdir /r; touch /r/HEAD; mkdir /r/refs; mkdir /r/objects";
const RESTIC: &str = "mkdir /r; touch /r/config; mkdir /r/snapshots; mkdir /r/data; mkdir /r/index";

/// Runs `bens` and then `anns` in a new `repository`, and undoes Ben's changes. Returns the listing
/// and the paths of the problems. `#` stands for most of a hash.
fn undo_in_repository(repository: &str, bens: &str, anns: &str) -> (String, Vec<String>) {
    let hash = "f".repeat(39);
    let mut f = Fixture::new();
    f.run_script(&repository.replace('#', &hash));
    f.as_user("ben", "laptop");
    f.run_script(&bens.replace('#', &hash));
    f.as_user("ann", "laptop");
    f.run_script(anns);

    let report = f.undo(&by_ben());
    (f.listing().replace(&hash, "#"), problem_paths(&report))
}

#[test]
fn new_objects_stay_if_someone_else_has_used_their_repository_since() {
    let commit = "mkdir /r/objects/a; touch /r/objects/a/#1; touch /r/objects/pack-#2.idx";
    let (listing, problems) = undo_in_repository(GIT, commit, "touch /r/refs/topic");
    assert_eq!(
        listing,
        "/r/ /r/HEAD= /r/objects/ /r/objects/a/ /r/objects/a/#1= /r/objects/pack-#2.idx= \
         /r/refs/ /r/refs/topic="
    );
    assert_eq!(problems, ["/r/objects", "/r/objects/a"]);

    let backup = "touch /r/data/#1; touch /r/index/#2; touch /r/snapshots/#3";
    let (listing, problems) = undo_in_repository(RESTIC, backup, "touch /r/snapshots/4");
    assert_eq!(
        listing,
        "/r/ /r/config= /r/data/ /r/data/#1= /r/index/ /r/index/#2= /r/snapshots/ /r/snapshots/4="
    );
    assert_eq!(problems, ["/r/data", "/r/index"]);
}

#[test]
fn other_changes_to_objects_are_undone() {
    let objects = "mkdir /r/objects/a; put /r/objects/a/#1 good";
    let git = &format!("{GIT}; {objects}");
    let other = &format!("mkdir /r; mkdir /r/objects; {objects}");
    let replace_file = "put /r/objects/a/new bad; mv /r/objects/a/new /r/objects/a/#1";
    let replace_folder = "rmtree /r/objects/a; mkdir /r/objects/a; put /r/objects/a/#1 bad";
    let lock = "put /r/objects/a/#1.locked bad; rm /r/objects/a/#1";

    for (repository, bens, anns) in [
        (git, "touch /r/objects/a/#2", "touch /elsewhere"),
        (git, replace_file, "touch /r/refs/topic"),
        (git, replace_folder, "touch /r/refs/topic"),
        (git, lock, "touch /r/refs/topic"),
        (other, "touch /r/objects/a/#2", "touch /r/other"),
    ] {
        let (listing, problems) = undo_in_repository(repository, bens, anns);
        let objects = listing.split(' ').filter(|entry| entry.contains('#'));
        assert_eq!(Vec::from_iter(objects), ["/r/objects/a/#1=good"], "{bens}");
        assert_eq!(problems, [""; 0], "{bens}");
    }
}
