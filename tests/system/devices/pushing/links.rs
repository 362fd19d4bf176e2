//! Tests that a link that is made in a mount shows nothing that the user has removed there.

use crate::support::process::{self, ProcessOutput};
use crate::support::server::PASSWORD;
use crate::support::world::{Device, World};
use std::fs;

const TIMEOUT_SECS: u64 = 120;

fn share(device: &Device, name: &str) -> ProcessOutput {
    let path = device.path(name).display().to_string();
    process::start(&mut device.env.command(&["share", "add", &path]))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
}

#[test]
fn a_link_waits_for_deletions_renames_and_edits_but_not_for_new_files() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    let outdated = ["deleted", "edited", "renamed"];
    for folder in outdated.iter().chain(&["growing"]) {
        fs::create_dir(device.path(folder)).expect("the folder is created");
        device.write(&format!("{folder}/photo"), b"private");
    }
    device.push();

    device.env.run(&["pause"], TIMEOUT_SECS).ok();
    fs::remove_file(device.path("deleted/photo")).expect("the file is deleted");
    device.write("edited/photo", b"redacted");
    fs::rename(device.path("renamed"), device.path("all")).expect("the folder is renamed");
    fs::create_dir(device.path("renamed")).expect("the folder is created");
    device.write("growing/new.part", b"new");
    fs::rename(device.path("growing/new.part"), device.path("growing/new"))
        .expect("the file is renamed");

    share(&device, "growing").ok();
    for folder in outdated {
        let refused = share(&device, folder);
        assert!(
            refused.code() != 0 && refused.stderr.contains("has unsent changes"),
            "{refused}"
        );
    }

    device.env.run(&["resume"], TIMEOUT_SECS).ok();
    device.push();
    for folder in outdated {
        share(&device, folder).ok();
    }
    world.shut_down(vec![device]);
}
