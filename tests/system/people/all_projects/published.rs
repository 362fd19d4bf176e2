//! Tests that a published file never gets its content from another project's part of the cache.

use super::{TIMEOUT_SECS, Team};
use crate::support::server::TestEnv;
use crate::support::world::{publish, run_folders};
use crate::support::{eventually, process};
use larder_testkit::Random;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::process::Command;

/// To Anna's device, a host that is away looks like a member who has only the hashes of her file.
#[test]
fn a_published_file_with_the_hashes_of_a_private_one_needs_its_host() {
    let Some(mut team) = Team::start() else {
        return;
    };
    team.device = team.device.with_args(&["--reader-deadline", "1"]);
    let letter = Random::seeded().bytes(1 << 20);
    let host = TestEnv::new();
    host.log_in(team.server.address());
    let folder = host.path("footage");
    fs::create_dir(&folder).expect("the folder is created");
    for name in ["claim", "moved"] {
        fs::write(folder.join(name), &letter).expect("the file is written");
    }
    let publisher = publish(&host, &folder);

    let mounted = team.mount();
    let [claim, moved] = ["home/shared/claim", "home/shared/moved"].map(|path| team.file(path));
    assert!(eventually(|| claim.exists() && moved.exists()));
    drop(publisher);
    fs::write(team.file("private/letter"), &letter).expect("the file is written");

    assert!(fs::read(&claim).is_err());
    let mut copy = Command::new("cp");
    copy.arg(&claim).arg(team.file("home/copy"));
    process::run(&mut copy, TIMEOUT_SECS);
    let append = OpenOptions::new().append(true).open(&claim);
    assert!(append.and_then(|mut file| file.write_all(b"!")).is_err());

    // A rename brings back a file that has been deleted meanwhile.
    team.run(&["pause"]).ok();
    fs::rename(&moved, team.file("home/renamed")).expect("the file is renamed");
    team.owner()
        .ok("DELETE", "/dav/home/shared/moved", &[], b"");
    team.run(&["resume"]).ok();
    team.run(&["push", "--wait", &team.dir()]);
    for name in ["copy", "renamed", "shared/claim"] {
        let response = team
            .owner()
            .send("GET", &format!("/dav/home/{name}"), &[], b"");
        let body = response.map(|response| response.body).unwrap_or_default();
        assert!(!body.starts_with(&letter[..100]), "{name}");
    }

    // A host that does have the content proves it once, and a pin then works offline.
    let publisher = run_folders(&mut host.command(&[]));
    let pinned = claim.display().to_string();
    team.run(&["pin", "--wait", &pinned]).ok();
    drop(publisher);
    team.run(&["pause"]).ok();
    assert!(fs::read(&claim).expect("the file is read") == letter);

    mounted.stop();
    team.shut_down();
}
