//! Tests of files that programs save very often.

use super::{Fixture, SECOND, path};
use larder_core::{ErrorKind, Stop, Timestamp};
use larder_drive::RestorePoint;

/// One save each second, more than are read at once.
const SAVES: u64 = 7000;

#[test]
fn memory_holds_only_versions_near_the_wanted_one() {
    let f = Fixture::new();
    (1..=SAVES).for_each(|save| f.put("/log", &save.to_string()));
    let numbers = |wanted| {
        let near = f.drive.history().versions_near(&path("/log"), wanted).expect("the history is readable");
        assert!(near.is_sorted_by(|one, next| one.number + 1 == next.number), "numbers without gaps");
        (near[0].number, near[near.len() - 1].number)
    };
    assert_eq!(numbers(RestorePoint::Latest), (SAVES - 1999, SAVES));
    assert_eq!(numbers(RestorePoint::Version(3000)), (1001, 5000));
    assert_eq!(numbers(RestorePoint::At(Timestamp(10 * SECOND))), (1, 2009));
    // Each restore adds a version.
    let at = RestorePoint::At(Timestamp(20 * SECOND));
    for (wanted, content) in [(RestorePoint::Version(3), "3"), (at, "20"), (RestorePoint::Latest, "3")] {
        f.restore("/log", wanted, None).expect("the version is restored");
        assert_eq!(f.tree()["/log"].as_deref(), Some(content));
    }
}

#[test]
fn a_list_of_versions_ends_once_its_client_has_left() {
    let f = Fixture::new();
    f.put("/log", "one");
    let stop = Stop::new();
    stop.set();
    let cancelled = stop.during(|| f.drive.history().versions(&path("/log")));
    assert_eq!(cancelled.expect_err("the call is cancelled").kind(), ErrorKind::Unavailable);
}
