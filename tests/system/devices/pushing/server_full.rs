//! Tests a server that has no space for one file: all other files still arrive, and the device
//! reports which file is pending and why.

use crate::support::disk::{DISK_MIB, SmallDisk};
use crate::support::server::TestEnv;
use crate::support::world::{MIB, World};
use crate::support::{is_root, missing_requirement, skip, within};
use std::fs;
use std::time::Duration;

/// Maximum time to send the other files. The server collects garbage in between.
const PUSH_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn oversized_file_does_not_block_other_changes() {
    if let Some(reason) = missing_requirement(true, &["mount", "umount"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let server_env = TestEnv::new();
    let _disk = SmallDisk::mount(server_env.data_dir());
    let world = World::start_in(server_env);
    let device = world.device();
    device.write("gone", b"soon");
    device.push();
    let too_big = world.random_bytes((DISK_MIB as usize + 40) * MIB);
    device.write("big.part", &too_big);
    fs::rename(device.path("big.part"), device.path("big")).expect("the file is renamed");
    // Use `larder status`, because `larder push` would ask for another attempt each time.
    let status = || device.env.json(&["status"], 30)["unsent"].clone();
    let status_mentions = |what: &str| {
        status()["error"]
            .as_str()
            .is_some_and(|reason| reason.contains(what))
    };
    assert!(
        within(PUSH_TIMEOUT, || status_mentions("has no space")),
        "{}",
        status()
    );
    device.write("small", b"passes");
    fs::create_dir(device.path("folder")).expect("folder was created");
    fs::remove_file(device.path("gone")).expect("the file is removed");
    let names = || {
        let body = world
            .server()
            .client()
            .send("PROPFIND", "/dav/home/", &[("Depth", "1")], b"");
        body.map_or_else(|_| String::new(), |response| response.text())
    };
    let others_arrived = || {
        let names = names();
        names.contains("/small") && names.contains("/folder") && !names.contains("/gone")
    };
    assert!(
        within(PUSH_TIMEOUT, others_arrived),
        "{}\n{}\n{}",
        names(),
        status(),
        device.env.log()
    );
    assert_eq!(world.get("small"), b"passes");
    // The status names the waiting file and the reason, and the file is not sent again and again.
    assert!(
        status_mentions("/big") && status_mentions("has no space"),
        "{}",
        status()
    );
    let sent_bytes = status()["sent_bytes"]
        .as_u64()
        .expect("the value is a number");
    assert!(
        sent_bytes < 2 * too_big.len() as u64,
        "{sent_bytes} bytes sent"
    );
    // Deleting the file solves the problem.
    fs::remove_file(device.path("big")).expect("the file is removed");
    assert!(
        within(PUSH_TIMEOUT, || device.pending_changes() == 0),
        "{}\n{}",
        device.push_status(),
        device.env.log()
    );
    assert!(!names().contains("/big"));
    device.push();
    world.shut_down(vec![device]);
}
