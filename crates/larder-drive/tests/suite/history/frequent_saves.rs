//! Tests for files that applications save very often.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Stop, Timestamp};
use larder_drive::RestorePoint;

/// The number of saves, one per second. This is more than the number of versions that history loads
/// at once.
const SAVES: u64 = 7000;

#[test]
#[ignore = "slow; tests/run runs it"]
fn loads_only_versions_near_the_requested_one() {
    let f = Fixture::new();
    (1..=SAVES).for_each(|save| f.put("/log", &save.to_string()));
    let number_range = |wanted| {
        let versions = f
            .drive
            .history()
            .versions_near(&path("/log"), wanted)
            .expect("the history is readable");
        assert!(
            versions.is_sorted_by(|one, next| one.number + 1 == next.number),
            "numbers without gaps"
        );
        (versions[0].number, versions[versions.len() - 1].number)
    };
    assert_eq!(number_range(RestorePoint::Latest), (SAVES - 1999, SAVES));
    assert_eq!(number_range(RestorePoint::Version(3000)), (1001, 5000));
    assert_eq!(
        number_range(RestorePoint::At(Timestamp(10 * SECOND))),
        (1, 2009)
    );
    // Each restore adds a version.
    let at = RestorePoint::At(Timestamp(20 * SECOND));
    for (wanted, content) in [
        (RestorePoint::Version(3), "3"),
        (at, "20"),
        (RestorePoint::Latest, "3"),
    ] {
        f.restore("/log", wanted, None)
            .expect("the version is restored");
        assert_eq!(f.tree()["/log"].as_deref(), Some(content));
    }
}

#[test]
fn listing_versions_stops_when_canceled() {
    let f = Fixture::new();
    f.put("/log", "one");
    let stop = Stop::new();
    stop.set();
    let canceled = stop.scope(|| f.drive.history().versions(&path("/log")));
    assert_eq!(
        canceled.expect_err("the call is canceled").kind(),
        ErrorKind::Unavailable
    );
}
