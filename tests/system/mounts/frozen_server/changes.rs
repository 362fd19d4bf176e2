//! Tests that changes which are blocked on a device's frozen server do not delay other requests to
//! the mount.

use crate::support::eventually;
use crate::support::process::{freeze, signal, spawn_blocked};
use crate::support::remote::{ENDLESS_READ_DEADLINE, MIB, RemoteWorld, errno, names};
use rustix::fs::copy_file_range;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::JoinHandle;

/// Number of changes of each kind. It exceeds the number of request threads in a mount.
const CHANGES_PER_KIND: usize = 12;

#[test]
fn blocked_changes_do_not_delay_a_listing() {
    let Some(world) = RemoteWorld::with_clock(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    // The manifest of a file of this length has a page of its own, which every change has to fetch.
    let len = 32 * MIB;
    world.put("source", &world.random_bytes(len));
    world.put("small", b"small");
    let targets: Vec<String> = (0..3 * CHANGES_PER_KIND)
        .map(|number| format!("f{number:02}"))
        .collect();
    for name in &targets {
        world.send(
            "COPY",
            "source",
            &[("Destination", &format!("/dav/home/{name}"))],
        );
    }
    world.send("COPY", "source", &[("Destination", "/dav/home/replaced")]);
    let device = world.mount();
    assert!(names(&world.device.project_root()).contains(&"small".to_owned()));
    let source = Arc::new(File::open(world.file("source")).expect("the file opens"));
    let open = |name: &String| {
        File::options()
            .write(true)
            .open(world.file(name))
            .expect("the file opens")
    };
    let files: Vec<File> = targets.iter().map(open).collect();
    let listing = names(&world.device.project_root());
    freeze(world.server().id());
    // Replacing a file's whole content does not need any of the old content.
    fs::write(world.file("replaced"), b"new").expect("the write does not need the server");
    let change = |(number, file): (usize, File)| {
        let source = source.clone();
        spawn_blocked(move || match number % 3 {
            0 => file.write_all_at(b"more", len),
            1 => file.set_len(MIB),
            _ => copy_file_range(&source, Some(&mut 0), &file, Some(&mut 0), 4096)
                .map(drop)
                .map_err(Into::into),
        })
    };
    let changes: Vec<JoinHandle<io::Result<()>>> =
        files.into_iter().enumerate().map(change).collect();
    assert_eq!(names(&world.device.project_root()), listing);
    assert!(
        changes.iter().all(|change| !change.is_finished()),
        "the listing waited for a change"
    );
    world.expire_deadlines_until(|| changes.iter().all(JoinHandle::is_finished));
    for change in changes {
        assert_eq!(
            errno(change.join().expect("no panic")),
            Some(libc::ETIMEDOUT)
        );
    }
    signal(world.server().id(), libc::SIGCONT);
    // The device may need the server to save its open files, and exits with an error if it cannot.
    assert!(
        eventually(|| world.read("small").is_ok()),
        "the server did not recover"
    );
    world.shut_down(device);
}

#[test]
fn blocked_creates_do_not_delay_a_listing() {
    let Some(world) = RemoteWorld::with_clock(&ENDLESS_READ_DEADLINE) else {
        return;
    };
    let targets: Vec<String> = (0..CHANGES_PER_KIND)
        .map(|number| format!("a{number:02}"))
        .collect();
    targets
        .iter()
        .for_each(|name| world.send("MKCOL", name, &[]));
    // Keep the crawler from listing the folders before the server is frozen.
    world.proxy.drop_requests_to(Some("/tree"));
    let device = world.mount();
    let mount = world.device.project_root();
    let mount_arg = mount.display().to_string();
    world
        .device
        .run(
            &["rules", "--in", &mount_arg, "add", "exclude", "**/*.hidden"],
            30,
        )
        .ok();
    let listing = names(&mount);
    // The kernel caches negative entries for these names, so it does not look them up again before
    // creating them.
    let files: Vec<_> = targets
        .iter()
        .map(|name| world.file(name).join("new"))
        .collect();
    files
        .iter()
        .for_each(|file| assert_eq!(errno(fs::metadata(file)), Some(libc::ENOENT)));
    freeze(world.server().id());
    // Creating a file needs the server, because an excluded file there may have the same name.
    let waiting: Vec<JoinHandle<io::Result<File>>> = files
        .into_iter()
        .map(|file| spawn_blocked(move || File::create(file)))
        .collect();
    assert_eq!(names(&mount), listing);
    assert!(
        waiting.iter().all(|creation| !creation.is_finished()),
        "the listing waited for a new file"
    );
    world.expire_deadlines_until(|| waiting.iter().all(JoinHandle::is_finished));
    for creation in waiting {
        assert_eq!(
            errno(creation.join().expect("no panic")),
            Some(libc::ETIMEDOUT)
        );
    }
    signal(world.server().id(), libc::SIGCONT);
    world.shut_down(device);
}
