//! Tests that a data directory closes if it is put back from a copy, and only then.

use super::TIMEOUT_SECS;
use crate::support::disk::text;
use crate::support::process;
use crate::support::server::{Server, TestEnv};
use std::fs;

fn is_open(server: &Server) -> bool {
    let response = server.client().send("OPTIONS", "/dav/home/", &[], b"");
    response.expect("the server responds").status != 503
}

#[test]
fn a_copy_is_closed_until_the_operator_opens_it() {
    // A copy can replace the directory, or overwrite the files in it.
    for is_replaced in [true, false] {
        let env = TestEnv::new();
        let (data, copy) = (env.data_dir(), env.path("copy"));
        env.start().stop();
        process::ok("cp", &["-a", text(&data), text(&copy)], TIMEOUT_SECS);
        env.start().stop();
        if is_replaced {
            fs::remove_dir_all(&data).expect("the directory is removed");
        }
        process::ok("cp", &["-aT", text(&copy), text(&data)], TIMEOUT_SECS);

        env.start().stop();
        let server = env.start();
        assert!(!is_open(&server), "a restart does not open the server");
        let status = env.run(&["status"], TIMEOUT_SECS);
        assert!(status.stdout.contains("is a copy"), "{status}");

        env.run(&["admin", "dismiss", "restored"], TIMEOUT_SECS)
            .ok();
        assert!(is_open(&server));
        server.stop();
        assert!(is_open(&env.start()));
    }
}

#[test]
fn the_original_stays_open_after_a_crash_a_rename_and_new_permissions() {
    let [old, new] = [TestEnv::new(), TestEnv::new()];
    old.start().kill();
    let (data, copy) = (old.data_dir(), old.path("copy"));
    process::ok("cp", &["-a", text(&data), text(&copy)], TIMEOUT_SECS);
    process::ok("chmod", &["-R", "go=", text(&data)], TIMEOUT_SECS);
    fs::rename(data, new.data_dir()).expect("the directory is renamed");

    assert!(is_open(&new.start()));
}
