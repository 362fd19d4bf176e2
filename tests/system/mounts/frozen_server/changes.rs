//! Tests that changes on a device which need its stopped server hold up no other request of the mount.

use super::{start_waiting, stop};
use crate::support::process::signal;
use crate::support::remote::{MIB, World, errno, names};
use crate::support::soon;
use rustix::fs::copy_file_range;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::JoinHandle;

/// More changes of each kind than a mount has threads that take requests.
const CHANGES_OF_A_KIND: usize = 12;
/// How long changes wait for the server, in seconds. All of them begin within this time, also on a busy
/// machine.
const WAIT_S: &str = "15";

#[test]
fn changes_that_wait_for_the_server_do_not_hold_up_a_listing() {
    let Some(world) = World::with(&["--reader-deadline", WAIT_S]) else { return };
    // The manifest of a file of this length has a page of its own, which every change has to fetch.
    let len = 32 * MIB;
    world.put("source", &world.random_bytes(len));
    world.put("small", b"small");
    let own: Vec<String> = (0..3 * CHANGES_OF_A_KIND).map(|number| format!("f{number:02}")).collect();
    for name in &own {
        world.send("COPY", "source", &[("Destination", &format!("/dav/home/{name}"))]);
    }
    world.send("COPY", "source", &[("Destination", "/dav/home/replaced")]);
    let device = world.mount();
    assert!(names(&world.device.mount()).contains(&"small".to_owned()));
    let source = Arc::new(File::open(world.file("source")).expect("the file opens"));
    let open = |name: &String| File::options().write(true).open(world.file(name)).expect("the file opens");
    let files: Vec<File> = own.iter().map(open).collect();
    let all = names(&world.device.mount());
    stop(world.server().id());
    // Nothing of the old content is needed.
    fs::write(world.file("replaced"), b"new").expect("written without the server");
    let change = |(number, file): (usize, File)| {
        let source = source.clone();
        start_waiting(move || match number % 3 {
            0 => file.write_all_at(b"more", len),
            1 => file.set_len(MIB),
            _ => copy_file_range(&source, Some(&mut 0), &file, Some(&mut 0), 4096)
                .map(drop)
                .map_err(Into::into),
        })
    };
    let changes: Vec<JoinHandle<io::Result<()>>> = files.into_iter().enumerate().map(change).collect();
    assert_eq!(names(&world.device.mount()), all);
    assert!(changes.iter().all(|change| !change.is_finished()), "the listing waited for a change");
    for change in changes {
        assert_eq!(errno(change.join().expect("no panic")), Some(libc::ETIMEDOUT));
    }
    signal(world.server().id(), libc::SIGCONT);
    // The device may need the server to save what is open, and ends with an error if it cannot.
    assert!(soon(|| world.read("small").is_ok()), "the server does not answer again");
    world.end(device);
}

/// Number of folders that the device lists before those of the test. Listing a folder takes at least 1 ms.
const LISTED_BEFORE: usize = 16_384;

#[test]
fn new_files_that_rules_may_hide_do_not_hold_up_a_listing() {
    let Some(world) = World::with(&["--reader-deadline", WAIT_S]) else { return };
    let own: Vec<String> = (0..CHANGES_OF_A_KIND).map(|number| format!("a{number:02}")).collect();
    own.iter().for_each(|name| world.send("MKCOL", name, &[]));
    // The last name is listed first.
    world.send("MKCOL", "z", &[]);
    for number in 0..LISTED_BEFORE.ilog2() {
        world.send("COPY", "z", &[("Destination", &format!("/dav/home/y{number}"))]);
        world.send("MOVE", &format!("y{number}"), &[("Destination", &format!("/dav/home/z/y{number}"))]);
    }
    let device = world.mount();
    let mount = world.device.mount();
    let at = mount.display().to_string();
    world.device.run(&["admin", "rules", "--in", &at, "add", "exclude", "**/*.hidden"], 30).ok();
    let all = names(&mount);
    // The kernel remembers that these do not exist, so it does not ask again before it creates them.
    let files: Vec<_> = own.iter().map(|name| world.file(name).join("new")).collect();
    files.iter().for_each(|file| assert_eq!(errno(fs::metadata(file)), Some(libc::ENOENT)));
    stop(world.server().id());
    // Something hidden may have the name at the server.
    let waiting: Vec<JoinHandle<io::Result<File>>> =
        files.into_iter().map(|file| start_waiting(move || File::create(file))).collect();
    assert_eq!(names(&mount), all);
    assert!(waiting.iter().all(|creation| !creation.is_finished()), "the listing waited for a new file");
    for creation in waiting {
        assert_eq!(errno(creation.join().expect("no panic")), Some(libc::ETIMEDOUT));
    }
    signal(world.server().id(), libc::SIGCONT);
    world.end(device);
}
