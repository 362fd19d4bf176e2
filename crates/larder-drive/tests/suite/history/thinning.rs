//! Tests which versions a thinned history keeps, and that it says where the others were.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Timestamp};
use larder_drive::{ChangeFilter, RestorePoint, Thinning, WriteTarget};
use larder_store::{Durability, Op};
use larder_testkit::{Random, rounds};

const HOUR_S: i64 = 3600;

/// The ways in which applications replace a file.
#[derive(Clone, Copy, Debug)]
enum Save {
    InPlace,
    ByRename,
    /// The previous version stays as `db~` until the next save.
    WithBackup,
}

const SAVES: [Save; 2] = [Save::InPlace, Save::ByRename];

impl Fixture {
    /// Saves `/db` shortly after `minute`, with that number as its content.
    fn save_at(&self, save: Save, minute: i64) {
        self.clock
            .advance(minute * 60 * SECOND - self.clock.now().0);
        let content = format!("{minute:05}");
        match save {
            Save::InPlace => self.put("/db", &content),
            Save::ByRename => {
                self.put("/db.tmp", &content);
                self.replace("/db.tmp", "/db");
            }
            Save::WithBackup => {
                if self.drive.resolve(&path("/db")).is_ok() {
                    self.replace("/db", "/db~");
                }
                self.put("/db", &content);
            }
        }
    }

    fn thin_with(&self, min_freed_bytes: u64, utc_offset_s: i64) -> u64 {
        let thinning = Thinning {
            min_freed_bytes,
            utc_offset_ns: utc_offset_s * SECOND,
        };
        let thinned = self.drive.thin_histories(&self.actor, thinning);
        thinned.expect("the histories are thinned")
    }

    fn thin(&self) -> u64 {
        self.thin_with(1, 0)
    }

    fn kept_minutes(&self) -> Vec<i64> {
        let contents = self.contents("/db").into_iter();
        contents.map(|text| text.parse().expect(&text)).collect()
    }
}

fn at_minute(minute: i64) -> Timestamp {
    Timestamp(minute * 60 * SECOND)
}

/// Returns a drive in which `/db` was saved every ten minutes, from minute 5 to minute 155.
fn busy_morning(save: Save) -> Fixture {
    let f = Fixture::new();
    for minute in (5..160).step_by(10) {
        f.save_at(save, minute);
    }
    f
}

#[test]
fn thinning_keeps_the_versions_of_each_hour_and_later_of_each_local_day() {
    for save in SAVES {
        let f = busy_morning(save);

        assert_eq!((f.thin(), f.thin()), (11, 0), "{save:?}");
        assert_eq!(f.kept_minutes(), [5, 55, 115, 145, 155], "{save:?}");
        let versions = f.drive.history().versions(&path("/db"));
        let gaps = versions.expect("it has versions").into_iter();
        let gaps: Vec<u64> = gaps.map(|version| version.thinned_before).collect();
        assert_eq!(gaps, [0, 4, 5, 2, 0], "{save:?}");

        for minute in [3005, 3015, 3025] {
            f.save_at(save, minute);
        }
        // Two hours west of Greenwich, a day began at minute 120.
        f.thin_with(1, -2 * HOUR_S);
        assert_eq!(f.kept_minutes(), [5, 115, 155, 3015, 3025], "{save:?}");
        assert_eq!(f.deleted("/"), Vec::<String>::new(), "{save:?}");
    }
}

#[test]
fn thinning_keeps_the_usage_correct() {
    for save in SAVES {
        let f = busy_morning(save);
        let used_bytes = || f.drive.catalog().used_bytes().expect("it is counted");
        assert_eq!(used_bytes(), 5);

        f.thin();

        assert_eq!(used_bytes(), 5, "{save:?}");
        assert_eq!(
            f.catalog.recount().expect("it is counted"),
            None,
            "{save:?}"
        );
    }
}

#[test]
fn restoring_a_thinned_time_says_so_and_changes_nothing() {
    for save in SAVES {
        let f = busy_morning(save);
        f.thin();
        let thinned = RestorePoint::At(at_minute(90));

        let error = f.restore("/db", thinned, None).expect_err("it is thinned");
        assert!(
            error.to_string().contains("thinned out"),
            "{save:?}: {error}"
        );
        let restored = f.restore("/", thinned, None).expect("the folder exists");
        let problems = format!("{:?}", restored.problems.listed);
        assert!(problems.contains("thinned out"), "{save:?}: {problems}");
        assert_eq!(f.tree()["/db"].as_deref(), Some("00155"));

        let full_hour = RestorePoint::At(at_minute(60));
        f.restore("/db", full_hour, None).expect("it is kept");
        assert_eq!(f.tree()["/db"].as_deref(), Some("00055"));
    }
}

#[test]
fn an_undo_never_brings_back_a_thinned_file_as_an_empty_one() {
    for save in SAVES {
        let mut f = busy_morning(save);
        f.mv("/db", "/renamed");
        f.thin();
        let filter = ChangeFilter {
            user: Some("ann".to_owned()),
            since: Some(at_minute(90)),
            ..ChangeFilter::default()
        };

        let report = f.undo(&filter);

        let problems = format!("{:?}", report.problems.listed);
        assert!(problems.contains("thinned out"), "{save:?}: {problems}");
        let contents: Vec<_> = f.tree().into_values().flatten().collect();
        assert_eq!(contents, ["00155"], "{save:?}");
    }
}

#[test]
fn a_thinned_database_never_gets_a_journal_of_another_time() {
    let mut f = Fixture::new();
    for minute in (5..160).step_by(10) {
        f.save_at(Save::InPlace, minute);
        // This history is too small to be thinned.
        f.put("/db-wal", if minute < 100 { "a" } else { "b" });
    }
    assert!(f.thin_with(50, 0) > 0);
    let before = f.tree();

    let filter = ChangeFilter {
        user: Some("ann".to_owned()),
        since: Some(at_minute(90)),
        ..ChangeFilter::default()
    };
    f.undo(&filter);
    assert_eq!(f.tree(), before);

    let restored = f.restore("/", RestorePoint::At(at_minute(90)), None);
    assert_eq!(
        restored.expect("the folder exists").problems.listed.len(),
        2
    );
    assert_eq!(f.tree(), before);
}

#[test]
fn a_change_of_the_time_zone_leaves_each_day_a_version() {
    let f = Fixture::new();
    for minute in (5..5 * 24 * 60).step_by(30) {
        f.save_at(Save::InPlace, minute);
    }
    f.clock.advance(24 * HOUR_S * SECOND);
    f.thin_with(1, 2 * HOUR_S);
    let in_summer = f.kept_minutes();

    f.thin_with(1, HOUR_S);

    assert!(in_summer.len() >= 7, "{in_summer:?}");
    assert_eq!(f.kept_minutes(), in_summer);
}

#[test]
fn versions_that_arrive_together_are_kept_by_their_modification_time() {
    let f = Fixture::new();
    f.save_at(Save::InPlace, 1);
    f.clock.advance(5 * HOUR_S * SECOND);
    for minute in (5..160).step_by(10) {
        let (parent, name) = f.location("/db");
        let mut upload = f.drive.upload();
        let content = format!("{minute:05}");
        upload.write(content.as_bytes()).expect("it is stored");
        let target = WriteTarget {
            parent,
            name,
            expect: Vec::new(),
            mtime: Some(at_minute(minute)),
            mode: 0o644,
        };
        f.clock.advance(1);
        upload.finish(&f.actor, target).expect("it is committed");
    }

    f.thin();

    assert_eq!(f.kept_minutes(), [1, 55, 115, 145, 155]);
}

#[test]
fn a_thinned_file_returns_only_with_new_content() {
    let f = Fixture::new();
    let mut nodes = Vec::new();
    for minute in 1..10 {
        f.save_at(Save::ByRename, minute);
        nodes.push(f.drive.resolve(&path("/db")).expect("it exists"));
    }
    f.thin();
    let commit = |ops| {
        f.drive
            .commit(&f.actor, Vec::new(), ops, Durability::Process)
    };
    let revive = Op::Revive {
        node: nodes[3].id,
        to: f.location("/back"),
    };

    let error = commit(vec![revive.clone()]).expect_err("it has no content");
    assert_eq!(error.kind(), ErrorKind::NotFound);

    let write = Op::SetContent {
        node: nodes[3].id,
        root: nodes[8].manifest_root().expect("it is a file").clone(),
        mtime: f.clock.now(),
        interim: None,
        base: None,
    };
    commit(vec![revive, write]).expect("an offline edit brings it back");
    assert_eq!(f.tree()["/back"].as_deref(), Some("00009"));
}

#[test]
fn versions_that_others_replaced_or_that_a_view_shows_are_kept() {
    for save in [Save::InPlace, Save::ByRename, Save::WithBackup] {
        let mut f = Fixture::new();
        for minute in 1..=20 {
            match minute {
                1 => f.as_user("ann", "laptop"),
                5 => f.as_user("ann", "desktop"),
                9 => f.as_user("ben", "desktop"),
                _ => {}
            }
            f.save_at(save, minute);
        }
        let _view = f.drive.at(at_minute(15)).expect("the past opens");

        f.thin();

        let mut kept = f.kept_minutes();
        // The backup file has a previous version of its own.
        kept.retain(|minute| *minute != 18);
        assert_eq!(kept, [1, 4, 8, 14, 19, 20], "{save:?}");
    }
}

#[test]
fn histories_that_take_little_space_are_left_alone() {
    let f = busy_morning(Save::InPlace);
    assert_eq!(f.thin_with(56, 0), 0, "the surplus versions have 55 bytes");

    // These versions share their chunks.
    let f = Fixture::new();
    for text in ["one", "two", "new"].iter().cycle().take(30) {
        f.put("/db", text);
    }
    assert_eq!(f.thin(), 0);
}

#[test]
fn after_any_history_each_time_has_its_own_content_or_says_that_it_was_thinned() {
    let mut random = Random::seeded();
    let mut thinned_versions = 0;
    for _ in 0..rounds(50) {
        let mut f = Fixture::new();
        let mut past = Vec::new();
        for step in 0..80 {
            let [file, other] = *random.choose(&[["/a", "/b"], ["/a", "/a~"], ["/b", "/a"]]);
            let exists = f.drive.resolve(&path(file)).is_ok();
            match random.below(20) {
                0 => f.as_user(["ann", "ben"][random.below(2) as usize], "laptop"),
                1 => f.advance_secs(*random.choose(&[HOUR_S, 24 * HOUR_S])),
                2 if exists => f.rm(file),
                3..6 if exists => f.replace(file, other),
                6 => {
                    let before = f.tree();
                    thinned_versions += f.thin();
                    assert_eq!(f.tree(), before);
                }
                7..13 => {
                    f.put("/new.tmp", &format!("{step:02}"));
                    f.replace("/new.tmp", file);
                }
                _ => f.put(file, &format!("{step:02}")),
            }
            f.advance_secs(1);
            past.push((f.drive.now(), f.tree()));
        }
        assert_eq!(f.catalog.recount().expect("it is counted"), None);

        for (time, tree) in past {
            for (file, content) in tree {
                let history = f.drive.history();
                match history.state_to_restore(&path(&file), RestorePoint::At(time)) {
                    Ok(state) => {
                        let read = f
                            .drive
                            .reader(&state.node)
                            .and_then(|reader| reader.read(0, 9));
                        assert_eq!(read.expect("it is kept"), content.expect("it is a file"));
                    }
                    Err(error) => assert!(error.to_string().contains("thinned out"), "{error}"),
                }
            }
        }
    }
    assert!(thinned_versions > 0);
}
