//! Tests a server that has no space for one file: all others still arrive, and the device reports what waits
//! and why.

use crate::support::disk::{DISK_MIB, SmallDisk};
use crate::support::server::Place;
use crate::support::world::{MIB, World};
use crate::support::{is_root, lacking, skip, within};
use std::fs;
use std::time::Duration;

/// Maximum time to send the other files. The server collects garbage in between.
const SENT: Duration = Duration::from_secs(120);

#[test]
fn a_file_that_does_not_fit_on_the_server_delays_no_other() {
    if let Some(why) = lacking(true, &["mount", "umount"]) {
        return skip(&why);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let home = Place::new();
    let _disk = SmallDisk::mount(home.data());
    let world = World::at(home);
    let device = world.device();
    device.write("gone", b"soon");
    device.push();
    let too_big = world.random_bytes((DISK_MIB as usize + 40) * MIB);
    device.write("big.part", &too_big);
    fs::rename(device.path("big.part"), device.path("big")).expect("the file is renamed");
    let says = |what: &str| device.not_sent()["trouble"].as_str().is_some_and(|why| why.contains(what));
    assert!(within(SENT, || says("no room")), "{}", device.not_sent());
    device.write("small", b"passes");
    fs::create_dir(device.path("folder")).expect("folder was created");
    fs::remove_file(device.path("gone")).expect("the file is removed");
    let names = || {
        let body = world.server().client().send("PROPFIND", "/dav/home/", &[("Depth", "1")], b"");
        body.map_or_else(|_| String::new(), |answer| answer.text())
    };
    let is_passed = || {
        let names = names();
        names.contains("/small") && names.contains("/folder") && !names.contains("/gone")
    };
    assert!(within(SENT, is_passed), "{}\n{}\n{}", names(), device.not_sent(), device.place.log());
    assert_eq!(world.get("small"), b"passes");
    // The status names the waiting file and the reason, and the file is not sent again and again.
    assert!(says("/big") && says("no room"), "{}", device.not_sent());
    let sent_bytes = device.not_sent()["sent_bytes"].as_u64().expect("there is a number");
    assert!(sent_bytes < 2 * too_big.len() as u64, "{sent_bytes} bytes sent");
    // Deleting the file solves the problem.
    fs::remove_file(device.path("big")).expect("the file is removed");
    assert!(within(SENT, || device.waiting() == 0), "{}\n{}", device.not_sent(), device.place.log());
    assert!(!names().contains("/big"));
    device.push();
    world.end(vec![device]);
}
