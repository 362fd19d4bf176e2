//! Tests files that editors save by replacing them: such a save is not a deletion, and a file that
//! comes back has its document, to which links and stars refer.

use super::undo::by_ben;
use super::{Fixture, path};
use larder_core::{ErrorKind, NameChange, NameTiming, NodeId, Result, SECOND_NS, Timestamp};
use larder_drive::{ChangeFilter, Destination, RestorePoint};
use larder_store::catalog::{RawTable, Replace, Unlink};
use larder_store::{Durability, Op};

/// Ways to give the file `/a.txt` the content `TEXT`.
const SAVES: [&str; 7] = [
    "put /tmp TEXT; mv /tmp /a.txt",
    "rm /a.txt; put /a.txt TEXT",
    "touch /4913; rm /4913; mv /a.txt /a.txt~; put /a.txt TEXT; rm /a.txt~",
    "put /9F.tmp TEXT; mv /a.txt /~WRL1.tmp; mv /9F.tmp /a.txt; rm /~WRL1.tmp",
    "mv /a.txt /aside; put /a.txt TEXT; rm /aside",
    "put /tmp TEXT; ln /a.txt /a.bak; mv /tmp /a.txt; rm /a.bak",
    "put /.a.txt.swp x; wait; put /b TEXT; wait; mv /b /a.txt; rm /.a.txt.swp",
];

impl Fixture {
    pub(super) fn run_script(&mut self, script: &str) {
        for step in script.split("; ") {
            self.advance_secs(1);
            match step.split(' ').collect::<Vec<_>>()[..] {
                ["touch", file] => self.put(file, ""),
                ["put", file, text] => self.put(file, text),
                ["rm", file] => self.rm(file),
                ["rmtree", folder] => self.unlink(folder, Unlink::Tree),
                ["mkdir", folder] => {
                    self.mkdir(folder);
                }
                ["mv", from, to] => {
                    let to = Destination {
                        to: self.location(to),
                        replace: Replace::Posix,
                        expect: Vec::new(),
                    };
                    self.drive
                        .rename(&self.actor, self.location(from), to)
                        .expect(step);
                }
                ["ln", from, to] => {
                    let (parent, name) = self.location(to);
                    let ops = vec![Op::Link {
                        node: self.id(from),
                        parent,
                        name,
                    }];
                    self.drive
                        .commit(&self.actor, Vec::new(), ops, Durability::Process)
                        .expect(step);
                }
                ["star", file] => {
                    let ops = self
                        .drive
                        .favorites()
                        .set_ops("ann", self.id(file), true)
                        .expect(step);
                    self.drive
                        .commit(&self.actor, Vec::new(), ops, Durability::Process)
                        .expect(step);
                }
                ["as", user] => self.as_user(user, "laptop"),
                ["wait"] => self.advance_secs(3600),
                ["set_back"] => self.clock.jump(-3600 * SECOND_NS),
                _ => panic!("unknown step {step}"),
            }
        }
    }

    /// Returns a drive in which `/a.txt` had the contents 1, 2 and 3, and the file's first node.
    fn saved_twice(save: &str) -> (Self, NodeId) {
        let mut f = Fixture::new();
        f.put("/a.txt", "1");
        let first = f.id("/a.txt");
        for text in ["2", "3"] {
            f.run_script(&format!("{}; wait", save.replace("TEXT", text)));
        }
        (f, first)
    }

    /// Returns the names that were deleted from the root, on which all lists must agree.
    fn listed_as_deleted(&self) -> String {
        let names = self.deleted("/");
        let all = self
            .drive
            .history()
            .all_deleted(None, 99)
            .expect("the history is readable");
        assert_eq!(all.entries.len(), names.len());
        assert_eq!(
            self.deleted_paths(&ChangeFilter::default()).len(),
            names.len()
        );
        names.join(" ")
    }

    fn empty_trash(&self, at: &str) {
        self.drive
            .history()
            .purge_deleted_in(&self.actor, &path(at))
            .expect("the trash is emptied");
    }

    fn starred_path(&self) -> Option<String> {
        let stars = self
            .drive
            .favorites()
            .list("ann")
            .expect("the stars are readable");
        self.drive
            .path_of(stars[0])
            .ok()
            .map(|path| path.to_string())
    }
}

#[test]
fn versions_of_a_live_file_are_neither_listed_nor_purged_as_deleted() {
    for save in SAVES {
        for (then, file) in [("wait", "/a.txt"), ("mv /a.txt /c.txt", "/c.txt")] {
            let (mut f, first) = Fixture::saved_twice(save);
            f.run_script(&format!("{then}; put /real x; rm /real"));
            assert_eq!(f.listed_as_deleted(), "real", "{save}");

            let history = f.drive.history();
            let deletion = history.find_deletion(first).expect("the node is deleted");
            let purged = history.purge_deleted(&f.actor, &deletion);
            assert_eq!(
                purged.map_err(|error| error.kind()),
                Err(ErrorKind::NotFound)
            );
            f.empty_trash("/");
            assert_eq!(f.contents("/a.txt"), ["1", "2", "3"], "{save}");
            assert!(f.contents("/real").is_empty() && f.contents("/.a.txt.swp").is_empty());

            assert_eq!(f.purge_versions(file), 2, "{save}");
            assert_eq!(f.contents("/a.txt"), ["3"], "{save}");
        }
    }
}

#[test]
fn versions_from_before_saves_were_recorded_survive_a_purge() -> Result<()> {
    for save in SAVES {
        let (mut f, _) = Fixture::saved_twice(save);
        f.run_script("put /real x; rm /real");
        let table = RawTable::Saves;
        for (key, _) in f.drive.catalog().records_page(table, None, 99)? {
            let ops = vec![Op::SetRecord {
                table,
                key,
                value: None,
            }];
            f.drive
                .commit(&f.actor, Vec::new(), ops, Durability::Process)?;
        }
        assert_eq!(f.listed_as_deleted(), "real", "{save}");

        f.run_script(&save.replace("TEXT", "4"));
        f.empty_trash("/");
        assert_eq!(f.contents("/a.txt"), ["1", "2", "3", "4"], "{save}");
        assert!(f.contents("/real").is_empty());
    }
    Ok(())
}

#[test]
fn a_clock_that_is_set_back_makes_no_save_and_breaks_none() {
    for (script, starred) in [
        ("rm /a; wait; set_back; put /a 2", None),
        ("rm /a; wait; put /b 2; set_back; mv /b /a", None),
        ("put /b 2; rm /a; wait; set_back; ln /b /a", None),
        ("mv /a /b; put /a 2; wait; set_back; rm /b", None),
        ("wait; set_back; rm /a; put /a 2", Some("/a")),
        ("wait; set_back; mv /a /b; put /a 2; rm /b", Some("/a")),
        ("wait; set_back; put /b 2; mv /b /a", Some("/a")),
    ] {
        let mut f = Fixture::new();
        f.run_script("put /a 1; star /a; wait");
        f.run_script(script);
        assert_eq!(f.starred_path().as_deref(), starred, "{script}");
    }
}

#[test]
fn a_deletion_that_ends_a_document_is_listed_however_late_it_arrives() -> Result<()> {
    for is_timed in [true, false] {
        let mut f = Fixture::new();
        f.run_script("put /a 1; star /a; wait");
        let timing = if is_timed {
            NameTiming::At(Timestamp(f.drive.now().0 - 66 * SECOND_NS))
        } else {
            NameTiming::NotASave
        };
        let (parent, name) = f.location("/a");
        let ops = vec![
            Op::DescribeNames(vec![NameChange {
                node: f.id("/a"),
                timing,
            }]),
            Op::Unlink {
                parent,
                name,
                mode: Unlink::File,
            },
        ];
        f.drive
            .commit(&f.actor, Vec::new(), ops, Durability::Process)?;

        f.run_script("put /a 2");
        assert_eq!(f.starred_path(), None);
        assert_eq!(f.listed_as_deleted(), "a");
    }
    Ok(())
}

#[test]
#[ignore = "slow; tests/run runs it"]
fn versions_survive_a_purge_in_a_folder_with_many_renames() {
    let mut f = Fixture::new();
    f.run_script("put /0 real; put /a.txt first");
    for number in 0..5001 {
        f.mv(&format!("/{number}"), &format!("/{}", number + 1));
    }
    for (number, save) in SAVES.iter().enumerate() {
        let save = save.replace("TEXT", &number.to_string());
        f.run_script(&format!("{save}; wait"));
    }
    f.rm("/5001");

    f.empty_trash("/");
    assert_eq!(f.contents("/a.txt").len(), 1 + SAVES.len());
    assert!(f.contents("/5001").is_empty());
}

#[test]
fn versions_survive_a_purge_after_many_saves_in_one_commit() {
    let mut f = Fixture::new();
    f.put("/a", "first");
    let mut ops = Vec::new();
    for number in 0..40 {
        f.run_script(&format!("put /{number} {number}; wait"));
        ops.push(Op::Rename {
            from: f.location(&format!("/{number}")),
            to: f.location("/a"),
            replace: Replace::Posix,
        });
    }
    f.drive
        .commit(&f.actor, Vec::new(), ops, Durability::Process)
        .expect("the files are renamed");

    f.empty_trash("/");
    assert_eq!(f.contents("/a").len(), 41);
}

#[test]
fn a_deleted_file_is_listed_once_and_purged_with_its_versions() {
    for save in SAVES {
        for purged_path in [None, Some("/"), Some("/a.txt")] {
            let (mut f, _) = Fixture::saved_twice(save);
            f.run_script("rm /a.txt");
            assert_eq!(f.listed_as_deleted(), "a.txt", "{save}");

            match purged_path {
                Some(at) => f.empty_trash(at),
                None => f.purge_deleted("/"),
            }
            assert_eq!(f.listed_as_deleted(), "", "{save}");
            assert!(f.contents("/a.txt").is_empty(), "{save}");
        }
    }
}

#[test]
fn deletions_that_only_resemble_saves_are_listed() {
    for (script, expected) in [
        ("rm /a; wait; put /a 2", "a"),
        ("rm /a; put /b 2; wait; mv /b /a", "a"),
        ("rm /a; as ben; put /a 2", "a"),
        ("mv /a /b; put /a 2; wait; rm /b", "b"),
        ("mv /a /b; put /a 2; mv /a /c; rm /b", "b"),
        ("mv /a /a~; rm /a~", "a~"),
        ("put /sediments 2; rm /sediments", "sediments"),
    ] {
        let mut f = Fixture::new();
        f.run_script(&format!("put /a 1; {script}"));
        assert_eq!(f.listed_as_deleted(), expected, "{script}");
    }
}

#[test]
fn a_version_that_is_restored_under_another_name_is_a_file_of_its_own() {
    let mut f = Fixture::new();
    f.run_script("put /a 1; rm /a; put /a 2");
    f.restore("/a", RestorePoint::Version(1), Some("/b"))
        .expect("the deleted file is a version of its path");
    f.run_script("rm /b");
    assert_eq!(f.listed_as_deleted(), "b");
}

#[test]
fn an_unlisted_file_with_a_temporary_name_can_be_restored() {
    for (deleted, is_undo) in [("/d/x.tmp", false), ("/d", false), ("/d/x.tmp", true)] {
        let mut f = Fixture::new();
        f.mkdir("/d");
        f.run_script(&format!("put /d/x.tmp real; as ben; rm {deleted}"));
        assert!(f.deleted("/d").is_empty());

        if is_undo {
            f.undo(&by_ben());
        } else {
            f.restore(deleted, RestorePoint::Latest, None)
                .expect("the path is restored");
        }
        assert_eq!(f.tree()["/d/x.tmp"].as_deref(), Some("real"));
    }
}

#[test]
fn undo_and_restore_bring_a_document_back() {
    let leaves_backup = "mv /a.txt /a.txt~; put /a.txt TEXT";
    for save in SAVES.into_iter().chain([leaves_backup]) {
        for (then, starred) in [
            ("wait", Some("/a.txt")),
            ("rm /a.txt", None),
            ("mv /a.txt /c", Some("/c")),
        ] {
            let script = format!("as ben; {save}; wait; {then}; wait");
            let prepare = || {
                let mut f = Fixture::new();
                f.run_script("put /a.txt 1; star /a.txt");
                let before = f.drive.now();
                f.run_script(&script);
                (f, before)
            };

            let (mut f, _) = prepare();
            f.undo(&by_ben());
            assert_eq!(f.starred_path().as_deref(), Some("/a.txt"), "{script}");
            f.advance_secs(3600);
            f.drive
                .history()
                .revert_last_undo(&f.actor)
                .expect("the undo is taken back");
            // If no newer file comes back, the document follows the rename to the backup's name.
            let backup = (save == leaves_backup).then_some("/a.txt~");
            assert_eq!(f.starred_path().as_deref(), starred.or(backup), "{script}");

            // A restore leaves a renamed file where it is, with its document.
            let (f, before) = prepare();
            f.restore("/", RestorePoint::At(before), None)
                .expect("the folder is restored");
            assert_eq!(
                f.starred_path().as_deref(),
                starred.or(Some("/a.txt")),
                "{script}"
            );
        }
    }
}

#[test]
fn a_rollback_gives_a_document_to_its_own_content() {
    for (script, starred) in [
        ("rmtree /d; mkdir /d", Some("/d/a")),
        ("put /t 2; mv /t /d/a; rmtree /d; mkdir /d", Some("/d/a")),
        (
            "put /d/a 2; mkdir /e; mv /d/a /e/a; rmtree /e",
            Some("/d/a"),
        ),
        ("rm /d/a; wait; mv /d/b /d/a; rmtree /d", Some("/d/a")),
        ("mv /d/a /d/b", Some("/d/a")),
        ("mv /d/b /d/c; mv /d/a /d/b", Some("/d/a")),
        ("mv /d/a /d/c; mv /d/b /d/a", Some("/d/c")),
    ] {
        let mut f = Fixture::new();
        f.run_script("mkdir /d; put /d/b secret; put /d/a 1; star /d/a");
        let before = f.drive.now();
        f.run_script(script);

        for to in [Some("/copy"), None] {
            f.restore("/d", RestorePoint::At(before), to)
                .expect("the folder is restored");
        }
        assert_eq!(f.starred_path().as_deref(), starred, "{script}");
        assert_eq!(f.tree()["/d/a"].as_deref(), Some("1"), "{script}");
        assert_eq!(f.tree()["/d/b"].as_deref(), Some("secret"), "{script}");
    }
}

#[test]
fn a_restored_database_does_not_keep_a_newer_log() {
    for path in ["/d", "/d/a"] {
        let mut f = Fixture::new();
        f.run_script("mkdir /d; put /d/a 1");
        let before = f.drive.now();
        f.run_script("put /d/a 2; put /d/a-wal \x37\x7f\x06rows; put /d/a-journal diary");

        f.restore(path, RestorePoint::At(before), None)
            .expect("the database is restored");
        assert_eq!(f.tree()["/d/a"].as_deref(), Some("1"));
        assert_eq!(f.deleted("/d"), ["a-wal"]);
    }
}

#[test]
fn a_restored_database_gets_the_log_of_that_time() {
    const LOG: &str = "\x37\x7f\x06rows";
    for ending in [
        "put /a 2; rm /a-wal",
        "put /a-wal \x37\x7f\x06later",
        "put /a 2; put /a-wal \x37\x7f\x06later",
        "rm /a; rm /a-wal",
    ] {
        let mut f = Fixture::new();
        f.run_script(&format!("put /a 1; put /a-wal {LOG}"));
        let before = RestorePoint::At(f.drive.now());
        f.run_script(ending);

        f.restore("/a", before, Some("/b")).expect(ending);
        f.restore("/a", before, None).expect(ending);
        for path in ["/a-wal", "/b-wal"] {
            assert_eq!(f.tree()[path].as_deref(), Some(LOG), "{ending}");
        }
    }
}

#[test]
fn a_deleted_database_comes_back_with_its_own_log() {
    for ending in ["rm /a-wal", "put /a 2; put /a-wal \x37\x7f\x06other"] {
        let mut f = Fixture::new();
        f.run_script("put /a 1; put /a-wal \x37\x7f\x06rows; rm /a");
        f.run_script(ending);

        f.restore("/a", RestorePoint::Latest, None).expect(ending);
        assert_eq!(f.tree()["/a-wal"].as_deref(), Some("\x37\x7f\x06rows"));
    }
}

#[test]
fn a_log_that_was_deleted_first_comes_back_unless_it_was_absorbed() {
    for (script, is_restored) in [
        ("rm /a-wal; rm /a", true),
        ("put /a 2; rm /a-wal; rm /a", false),
    ] {
        let mut f = Fixture::new();
        f.run_script("put /a 1; put /a-wal \x37\x7f\x06rows");
        f.run_script(script);

        f.restore("/a", RestorePoint::Latest, None).expect(script);
        assert_eq!(f.tree().contains_key("/a-wal"), is_restored, "{script}");
    }
}

#[test]
fn a_log_is_restored_only_next_to_its_own_version_of_the_database() {
    for ending in ["rm /a-wal", "put /a-wal \x37\x7f\x06later"] {
        let mut f = Fixture::new();
        f.run_script("put /a 1; put /a-wal \x37\x7f\x06rows");
        let before = RestorePoint::At(f.drive.now());
        f.run_script(&format!("{ending}; put /a 2"));

        let restored = f.restore("/a-wal", before, None);
        assert_eq!(restored.map_err(|e| e.kind()), Err(ErrorKind::Invalid));

        for path in ["/a", "/a-wal"] {
            f.restore(path, before, None).expect(path);
        }
        assert_eq!(f.tree()["/a-wal"].as_deref(), Some("\x37\x7f\x06rows"));
    }
}

#[test]
fn a_restored_folder_omits_a_log_that_its_database_has_absorbed() {
    for (script, is_restored) in [
        ("put /d/a 2; rm /d/a-wal; rm /d/a", false),
        ("put /d/a 2; rm /d/a; rm /d/a-wal", true),
        ("rm /d/a-wal; rm /d/a", true),
        ("put /d/a-wal text; put /d/a 2; rm /d/a-wal; rm /d/a", true),
    ] {
        let mut f = Fixture::new();
        f.run_script("mkdir /d; put /d/a 1; put /d/a-wal \x37\x7f\x06rows");
        f.run_script(script);
        f.run_script("rm /d");

        f.restore("/d", RestorePoint::Latest, None)
            .expect("the folder is restored");
        assert_eq!(f.tree().contains_key("/d/a-wal"), is_restored, "{script}");
    }
}

#[test]
fn a_document_follows_an_undo_and_its_reversal() {
    for (script, undone, redone) in [
        (
            "put /t 2; mv /t /a; wait; rm /a; put /a 3; star /a",
            Some("/a"),
            "/a",
        ),
        ("mv /a /a~; put /a 2; rm /a~; star /a", Some("/a"), "/a"),
        (
            "star /a; rm /a; put /a 2; mkdir /d; mv /a /d/a",
            Some("/a"),
            "/d/a",
        ),
        // The first file was never a version of these documents.
        ("rm /a; wait; put /a 2; star /a", None, "/a"),
        ("put /b 2; star /b; mv /b /a", None, "/a"),
        ("mv /a /b; put /a 2; star /a", None, "/a"),
    ] {
        let mut f = Fixture::new();
        f.run_script(&format!("put /a 1; as ben; {script}"));
        f.undo(&by_ben());
        assert_eq!(f.starred_path().as_deref(), undone, "{script}");

        for expected in [Some(redone), undone] {
            let last_undo = ChangeFilter {
                since: Some(f.drive.now()),
                ..ChangeFilter::default()
            };
            f.advance_secs(1);
            f.undo(&last_undo);
            assert_eq!(f.starred_path().as_deref(), expected, "{script}");
        }
    }
}

#[test]
fn a_document_never_returns_to_content_that_it_did_not_have() {
    let mut f = Fixture::new();
    f.run_script("put /a secret; as ben; rm /a; wait; put /a public; star /a");
    f.undo(&by_ben());
    assert_eq!(f.tree()["/a"].as_deref(), Some("secret"));
    assert_eq!(f.starred_path(), None);

    let mut f = Fixture::new();
    f.run_script("put /a 1; star /a; mv /a /a~; put /a 2; put /a~ secret; rm /a; wait; mv /a~ /a");
    assert_eq!(f.starred_path(), None);
}
