//! Runs litmus, the WebDAV compliance suite, against the built binary with authentication.

use crate::support::server::{PASSWORD, TestEnv};
use crate::support::{missing_requirement, process, skip};
use std::process::Command;

/// The five suites and their test counts in litmus 0.13.
const SUITES: [(&str, usize); 5] = [
    ("basic", 16),
    ("copymove", 13),
    ("props", 30),
    ("locks", 41),
    ("http", 4),
];

#[test]
fn every_suite_passes_without_a_warning() {
    if let Some(reason) = missing_requirement(false, &["litmus"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let url = format!("http://{}/dav/home/", server.address());
    let mut command = Command::new("litmus");
    // litmus writes its logs to the current directory. With -k it continues after a suite that
    // failed.
    command
        .args(["-k", &url, "admin", PASSWORD])
        .current_dir(env.path("home"));
    let output = process::run(&mut command, 300);
    for (suite, tests) in SUITES {
        let summary =
            format!("summary for `{suite}': of {tests} tests run: {tests} passed, 0 failed");
        assert!(
            output.stdout.contains(&summary),
            "{suite}\n{}",
            output.stdout
        );
    }
    assert!(!output.stdout.contains("WARNING"), "{}", output.stdout);
    assert_eq!(output.code(), 0, "{output}");
    server.stop();
    env.assert_no_panic();
}
