//! Tests the result of a scrub that 25428e47 or aadf18b5 has recorded.

use super::{open, scratch};
use crate::drive::open_drive::OpenDrive;
use larder_core::{Result, Timestamp};
use larder_rest_api::{ProblemCode, ScrubSummary};
use larder_store::catalog::RawTable;
use larder_store::{Commit, Durability, Op};

const RECORD: &str = r#"{"ended":1700000000000000000,"checked_bytes":4096,"is_complete":false,
    "damaged_files":1,"damaged":[[0,"/a.txt"]]}"#;

fn is_reported(opened: &OpenDrive) -> bool {
    let mut problems = crate::health::problems(opened).into_iter();
    problems.any(|problem| problem.code == ProblemCode::IncompleteScrub)
}

#[test]
fn an_incomplete_scrub_stays_a_problem_until_the_next_scrub() -> Result<()> {
    let data = scratch();
    let reopen = |opened: OpenDrive| {
        opened.close()?;
        drop(opened);
        open(data.path())
    };
    let opened = open(data.path())?;
    let op = Op::SetRecord {
        table: RawTable::Settings,
        key: b"last-scrub".into(),
        value: Some(RECORD.into()),
    };
    let commit = Commit::new(opened.drive.now(), vec![op], Durability::Process);
    opened.drive.catalog().commit(commit)?;

    let opened = reopen(opened)?;
    opened.services()?;
    let opened = reopen(opened)?;
    let expected = ScrubSummary {
        ended: Timestamp(1_700_000_000_000_000_000),
        checked_bytes: 4096,
        is_complete: false,
        damaged_files: 1,
    };
    assert_eq!(opened.health_record()?.refresh().last_scrub, Some(expected));
    assert!(is_reported(&opened));

    opened.scrub(None, &|_| ())?;
    assert!(!is_reported(&reopen(opened)?));
    Ok(())
}
