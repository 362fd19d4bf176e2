//! Tests conflicts: changes that the server cannot apply as they are.

use super::tree;
use crate::support::process::ok;
use crate::support::world::{Device, MIB, World};
use crate::support::{eventually, missing_requirement, skip};
use serde_json::Value;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, symlink};

/// Time limit for copying a small tree, in seconds.
const COPY_TIMEOUT_SECS: u64 = 120;

/// Makes two devices write the same file while they are offline. The second device sends its change
/// last.
fn write_conflicting_changes(world: &World, one: &Device, two: &mut Device) {
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let is_first =
        |device: &Device| fs::read(device.path("letter.txt")).is_ok_and(|body| body == b"first");
    assert!(eventually(|| is_first(one) && is_first(two)));
    world.disconnect();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    two.kill();
    world.reconnect();
    one.push();
    two.mount(world);
    two.push();
}

fn conflicts(device: &Device) -> Vec<Value> {
    let mount = device.env.mount_point().display().to_string();
    device
        .env
        .json(&["conflicts", &mount], 30)
        .as_array()
        .expect("there is a list")
        .clone()
}

fn resolve_keeping(device: &Device, name: &str, side: &str) {
    let path = device.path(name).display().to_string();
    let kept = device.env.json(&["conflicts", &path, "--keep", side], 30);
    assert_eq!(kept["kept"], side);
}

#[test]
fn conflicts_are_listed_and_resolved_as_chosen() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let mut two = world.device();
    for (side, content) in [("copy", &b"of the other"[..]), ("original", b"of the one")] {
        write_conflicting_changes(&world, &one, &mut two);
        assert!(eventually(|| conflicts(&one).len() == 1));
        let listed = conflicts(&two);
        let [conflict] = &listed[..] else {
            panic!("expected one conflict: {listed:?}")
        };
        assert_eq!(
            (&conflict["path"], &conflict["over"]),
            (&"/letter.txt".into(), &"content".into())
        );
        assert_eq!(
            conflict["mount"],
            two.env.mount_point().display().to_string()
        );
        let copy = conflict["copy"]
            .as_str()
            .expect("there is a path")
            .trim_start_matches('/')
            .to_owned();
        assert_eq!(
            (two.read("letter.txt"), two.read(&copy)),
            (b"of the one".to_vec(), b"of the other".to_vec())
        );
        // Either file's path identifies the conflict.
        resolve_keeping(
            &two,
            if side == "copy" { &copy } else { "letter.txt" },
            side,
        );
        assert_eq!(two.names(), ["letter.txt"]);
        assert_eq!(two.read("letter.txt"), content);
        two.push();
        assert_eq!(world.get("letter.txt"), content);
        assert!(eventually(
            || one.names() == ["letter.txt"] && one.read("letter.txt") == content
        ));
        assert_eq!(conflicts(&two), Vec::<Value>::new());
    }
    write_conflicting_changes(&world, &one, &mut two);
    assert!(eventually(|| conflicts(&one).len() == 1));
    resolve_keeping(&one, "letter.txt", "both");
    assert!(eventually(|| conflicts(&two).is_empty()));
    assert_eq!((two.names().len(), conflicts(&two).len()), (2, 0));
    let path = two.path("letter.txt").display().to_string();
    let no_conflict = two.env.run(&["conflicts", &path, "--keep", "original"], 30);
    assert!(
        no_conflict.code() == 1
            && no_conflict
                .stderr
                .contains("no conflict is recorded for /letter.txt"),
        "{no_conflict}"
    );
    let mistyped = two.env.run(&["conflicts", &format!("{path}x")], 30);
    assert!(
        mistyped.code() == 1 && mistyped.stderr.contains("/letter.txtx does not exist"),
        "{mistyped}"
    );
    world.shut_down(vec![one, two]);
}

#[test]
fn identical_trees_from_two_devices_merge_without_conflicts() {
    if let Some(reason) = missing_requirement(true, &["cp", "rsync"]) {
        return skip(&reason);
    }
    let Some(world) = World::new() else { return };
    let devices = [world.device(), world.device()];
    let source = devices[0].env.path("source");
    fs::create_dir_all(source.join("below")).expect("folder was created");
    for number in 0..20 {
        // The first file is empty.
        let body = world.random_bytes(5000 * number);
        fs::write(source.join(format!("below/file{number}")), body).expect("the file is written");
    }
    symlink("below/file1", source.join("link")).expect("the link is created");
    let from = format!("{}/.", source.display());
    world.disconnect();
    for device in &devices {
        // rsync creates each file under a temporary name.
        for program in ["cp", "rsync"] {
            let to = device.path(program);
            fs::create_dir(&to).expect("folder was created");
            ok(
                program,
                &["-a", &from, &to.display().to_string()],
                COPY_TIMEOUT_SECS,
            );
        }
    }
    world.reconnect();
    devices.iter().for_each(Device::push);
    let [one, two] = &devices;
    let is_same = || tree(&one.env.mount_point()) == tree(&two.env.mount_point());
    assert!(
        eventually(is_same),
        "{:#?}\n{:#?}",
        tree(&one.env.mount_point()),
        tree(&two.env.mount_point())
    );
    let found = tree(&one.env.mount_point());
    // Each copy has two folders, the files and the link.
    assert_eq!(found.len(), 2 * (2 + 20 + 1), "{found:#?}");
    assert_eq!((conflicts(one), conflicts(two)), (Vec::new(), Vec::new()));
    let conflict_counts = devices
        .each_ref()
        .map(|device| device.push_status()["conflicts"].clone());
    assert_eq!(conflict_counts, [0, 0], "equal files count as conflicts");
    world.shut_down(devices.into());
}

#[test]
fn conflict_policy_keeps_the_loser_as_a_version() {
    let Some(world) = World::new() else { return };
    for (policy, expected) in [
        ("keep-local", &b"of the other"[..]),
        ("keep-server", b"of the one"),
    ] {
        let one = world.device();
        let mut two = world.device_with_args(&["--conflicts", policy]);
        write_conflicting_changes(&world, &one, &mut two);
        assert_eq!(world.get("letter.txt"), expected);
        assert!(eventually(
            || one.read("letter.txt") == expected && two.read("letter.txt") == expected
        ));
        assert_eq!(
            (two.names(), conflicts(&two).len()),
            (vec!["letter.txt".to_owned()], 0)
        );
        // The losing content can still be restored on the server.
        let versions = world.server_env.json(&["versions", "/letter.txt"], 30);
        let sizes: Vec<_> = versions
            .as_array()
            .expect("there are versions")
            .iter()
            .map(|v| v["size"].clone())
            .collect();
        assert!(
            sizes.contains(&10.into()) && sizes.contains(&12.into()),
            "{versions}"
        );
        [one, two].into_iter().for_each(Device::stop);
        world
            .server()
            .client()
            .ok("DELETE", "/dav/home/letter.txt", &[], b"");
    }
    world.shut_down(vec![]);
}

#[test]
fn a_running_mount_applies_a_new_policy() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let two = world.device();
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let is_first =
        |device: &Device| fs::read(device.path("letter.txt")).is_ok_and(|body| body == b"first");
    assert!(eventually(|| is_first(&one) && is_first(&two)));
    let project = format!("http://{}/home", world.proxy.address());
    let second = two.env.path("second");
    fs::create_dir(&second).expect("the folder is created");
    let second = second.display().to_string();
    two.env
        .run(
            &["mount", &project, &second, "--conflicts", "keep-local"],
            30,
        )
        .ok();
    two.env.run(&["umount", &second], 30).ok();
    two.env.run(&["limit", "--metered"], 30).ok();
    world.disconnect();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    world.reconnect();
    one.push();
    two.env.run(&["limit", "--online"], 30).ok();
    two.push();
    assert_eq!(world.get("letter.txt"), b"of the other");
    assert_eq!(two.names(), ["letter.txt"]);
    world.shut_down(vec![one, two]);
}

#[test]
fn a_locked_file_does_not_delay_other_files() {
    let Some(world) = World::new() else { return };
    for name in ["locked", "free"] {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{name}"), &[], b"first");
    }
    let device = world.device();
    assert_eq!(device.names(), ["free", "locked"]);
    // Only a device that does not know about a lock accepts changes to the file.
    world.disconnect();
    let body = b"<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/>\
                 </D:locktype></D:lockinfo>";
    let locked = world.server().client().ok(
        "LOCK",
        "/dav/home/locked",
        &[("Timeout", "Second-600")],
        body,
    );
    let token = locked
        .header("lock-token")
        .expect("there is a token")
        .to_owned();
    device.write("locked", b"while it is locked");
    device.write("free", b"changed");
    fs::rename(device.path("locked"), device.path("renamed")).expect("the file is renamed");
    device.write("new", b"new");
    world.reconnect();
    assert!(
        eventually(|| world.get("free") == b"changed"),
        "{}",
        device.push_status()
    );
    assert!(
        eventually(|| device.pending_changes() == 2),
        "{}",
        device.push_status()
    );
    assert_eq!(
        (world.get("new"), world.get("locked")),
        (b"new".to_vec(), b"first".to_vec())
    );
    assert!(eventually(|| device.push_status()["error"]
        .as_str()
        .is_some_and(
            |reason| reason.contains("/locked") || reason.contains("/renamed")
        )));
    world
        .server()
        .client()
        .ok("UNLOCK", "/dav/home/locked", &[("Lock-Token", &token)], b"");
    device.push();
    assert_eq!(world.get("renamed"), b"while it is locked");
    assert_eq!(device.push_status()["error"], Value::Null);
    world.shut_down(vec![device]);
}

#[test]
fn open_files_are_saved_with_the_chunks_they_need() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(16 * MIB);
    world
        .server()
        .client()
        .ok("PUT", "/dav/home/big", &[], &big);
    let mut device = world.device();
    let file = OpenOptions::new()
        .write(true)
        .open(device.path("big"))
        .expect("the file opens");
    // Write in the middle of chunks that are not on the device. The new chunks need both the old
    // data and these writes.
    file.write_all_at(b"changed", 5 * MIB as u64 + 12_345)
        .expect("the data is written");
    file.write_all_at(b"changed", 11 * MIB as u64 + 54_321)
        .expect("the data is written");
    device.process.take().expect("the device is running").stop();
    drop(file);
    device.mount(&world);
    device.push();
    let mut expected = big;
    for offset in [5 * MIB + 12_345, 11 * MIB + 54_321] {
        expected[offset..offset + 7].copy_from_slice(b"changed");
    }
    assert!(world.get("big") == expected);
    world.shut_down(vec![device]);
}

#[test]
fn a_thousand_conflicts_take_at_most_a_hundred_requests() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let write_all = |device: &Device, author: &str| {
        for number in 0..1000 {
            device.write(
                &format!("{number}.txt"),
                format!("{author} {number}").as_bytes(),
            );
        }
    };
    write_all(&one, "first");
    one.push();
    let mut two = world.device();
    assert_eq!(two.names().len(), 1000);

    world.disconnect();
    write_all(&one, "one");
    write_all(&two, "two");
    two.kill();
    world.reconnect();
    one.push();
    one.stop();

    let before = world.proxy.requests();
    two.mount(&world);
    two.push();
    two.env.wait_until_idle();
    let requests = world.proxy.requests() - before;
    println!("{requests} requests");
    assert!(requests <= 100);

    let listed = conflicts(&two);
    assert_eq!((listed.len(), two.names().len()), (1000, 2000));
    for conflict in listed.iter().step_by(50) {
        let [path, copy] =
            ["path", "copy"].map(|key| &conflict[key].as_str().expect("it is a path")[1..]);
        let number = path.trim_end_matches(".txt");
        assert_eq!(two.read(path), format!("one {number}").as_bytes());
        assert_eq!(two.read(copy), format!("two {number}").as_bytes());
    }
    world.shut_down(vec![two]);
}
