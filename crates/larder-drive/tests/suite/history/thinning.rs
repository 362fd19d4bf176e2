//! Tests which versions a thinned history keeps, and that it says where the others were.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Timestamp};
use larder_drive::{ChangeFilter, RestorePoint, Thinning};
use larder_store::{Durability, Op};

const HOUR_S: i64 = 3600;

/// The ways in which applications replace a file.
#[derive(Clone, Copy, Debug)]
enum Save {
    InPlace,
    ByRename,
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
        f.thin();
        let filter = ChangeFilter {
            user: Some("ann".to_owned()),
            since: Some(at_minute(90)),
            ..ChangeFilter::default()
        };

        let report = f.undo(&filter);

        let problems = format!("{:?}", report.problems.listed);
        assert!(problems.contains("thinned out"), "{save:?}: {problems}");
        assert_eq!(f.tree()["/db"].as_deref(), Some("00155"), "{save:?}");
    }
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
    for save in SAVES {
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

        assert_eq!(f.kept_minutes(), [1, 4, 8, 14, 19, 20], "{save:?}");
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
