//! Runs litmus, the WebDAV compliance suite, against the finished program with authentication.

use crate::support::server::{PASSWORD, Place};
use crate::support::{lacking, process, skip};
use std::process::Command;

/// The five suites, with the number of tests of each in litmus 0.13.
const SUITES: [(&str, usize); 5] =
    [("basic", 16), ("copymove", 13), ("props", 30), ("locks", 41), ("http", 4)];

#[test]
fn every_suite_passes_without_a_warning() {
    if let Some(why) = lacking(false, &["litmus"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let url = format!("http://{}/dav/home/", server.address());
    let mut command = Command::new("litmus");
    // litmus writes its logs to the current directory. With -k it continues after a suite that failed.
    command.args(["-k", &url, "admin", PASSWORD]).current_dir(place.path("home"));
    let done = process::run(&mut command, 300);
    for (suite, tests) in SUITES {
        let summary = format!("summary for `{suite}': of {tests} tests run: {tests} passed, 0 failed");
        assert!(done.stdout.contains(&summary), "{suite}\n{}", done.stdout);
    }
    assert!(!done.stdout.contains("WARNING"), "{}", done.stdout);
    assert_eq!(done.code(), 0, "{done}");
    server.stop();
    place.assert_no_panic();
}
