//! Tests conflicts: changes that the server does not accept as they are.

use super::tree;
use crate::support::process::ok;
use crate::support::world::{Device, MIB, World};
use crate::support::{lacking, skip, soon};
use serde_json::Value;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, symlink};

/// Time limit for copying a small tree, in seconds.
const COPIED_S: u64 = 120;

/// Lets two devices write the same file while they are offline. The second one sends its change last.
fn both_write(world: &World, one: &Device, two: &mut Device) {
    world.server().client().ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let is_first = |device: &Device| fs::read(device.path("letter.txt")).is_ok_and(|body| body == b"first");
    assert!(soon(|| is_first(one) && is_first(two)));
    world.cut();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    two.dies();
    world.mend();
    one.push();
    two.mount(world);
    two.push();
}

fn conflicts(device: &Device) -> Vec<Value> {
    let mount = device.place.mount().display().to_string();
    device.place.json(&["conflicts", &mount], 30).as_array().expect("there is a list").clone()
}

fn keep(device: &Device, name: &str, which: &str) {
    let path = device.path(name).display().to_string();
    let kept = device.place.json(&["conflicts", &path, "--keep", which], 30);
    assert_eq!(kept["kept"], which);
}

#[test]
fn conflicts_are_listed_and_resolved_as_chosen() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let mut two = world.device();
    for (which, content) in [("local", &b"of the other"[..]), ("server", b"of the one")] {
        both_write(&world, &one, &mut two);
        assert_eq!(conflicts(&one), Vec::<Value>::new());
        let listed = conflicts(&two);
        let [conflict] = &listed[..] else { panic!("one conflict: {listed:?}") };
        assert_eq!((&conflict["path"], &conflict["over"]), (&"/letter.txt".into(), &"content".into()));
        assert_eq!(conflict["mount"], two.place.mount().display().to_string());
        let copy = conflict["copy"].as_str().expect("there is a path").trim_start_matches('/').to_owned();
        assert_eq!(
            (two.read("letter.txt"), two.read(&copy)),
            (b"of the one".to_vec(), b"of the other".to_vec())
        );
        // The conflict can be given by either file.
        keep(&two, if which == "local" { &copy } else { "letter.txt" }, which);
        assert_eq!(two.names(), ["letter.txt"]);
        assert_eq!(two.read("letter.txt"), content);
        two.push();
        assert_eq!(world.get("letter.txt"), content);
        assert!(soon(|| one.names() == ["letter.txt"] && one.read("letter.txt") == content));
        assert_eq!(conflicts(&two), Vec::<Value>::new());
    }
    both_write(&world, &one, &mut two);
    keep(&two, "letter.txt", "both");
    assert_eq!((two.names().len(), conflicts(&two).len()), (2, 0));
    let path = two.path("letter.txt").display().to_string();
    let none = two.place.run(&["conflicts", &path, "--keep", "server"], 30);
    assert!(none.code() == 1 && none.stderr.contains("no conflict is recorded for /letter.txt"), "{none}");
    let mistyped = two.place.run(&["conflicts", &format!("{path}x")], 30);
    assert!(mistyped.code() == 1 && mistyped.stderr.contains("/letter.txtx does not exist"), "{mistyped}");
    world.end(vec![one, two]);
}

#[test]
fn equal_trees_of_two_devices_become_one() {
    if let Some(why) = lacking(true, &["cp", "rsync"]) {
        return skip(&why);
    }
    let Some(world) = World::new() else { return };
    let devices = [world.device(), world.device()];
    let source = devices[0].place.path("source");
    fs::create_dir_all(source.join("below")).expect("folder was created");
    for number in 0..20 {
        // The first one is empty.
        let body = world.random_bytes(5000 * number);
        fs::write(source.join(format!("below/file{number}")), body).expect("the file is written");
    }
    symlink("below/file1", source.join("link")).expect("the link is made");
    let from = format!("{}/.", source.display());
    world.cut();
    for device in &devices {
        // rsync creates each file under a temporary name.
        for program in ["cp", "rsync"] {
            let to = device.path(program);
            fs::create_dir(&to).expect("folder was created");
            ok(program, &["-a", &from, &to.display().to_string()], COPIED_S);
        }
    }
    world.mend();
    devices.iter().for_each(Device::push);
    let [one, two] = &devices;
    let is_same = || tree(&one.place.mount()) == tree(&two.place.mount());
    assert!(soon(is_same), "{:#?}\n{:#?}", tree(&one.place.mount()), tree(&two.place.mount()));
    let found = tree(&one.place.mount());
    // Each copy has two folders, the files and the link.
    assert_eq!(found.len(), 2 * (2 + 20 + 1), "{found:#?}");
    assert_eq!((conflicts(one), conflicts(two)), (Vec::new(), Vec::new()));
    let counted = devices.each_ref().map(|device| device.not_sent()["conflicts"].clone());
    assert_eq!(counted, [0, 0], "equal files count as conflicts");
    world.end(devices.into());
}

#[test]
fn a_policy_keeps_one_file_and_a_version_of_the_other() {
    let Some(world) = World::new() else { return };
    for (policy, expected) in [("keep-local", &b"of the other"[..]), ("keep-server", b"of the one")] {
        let one = world.device();
        let mut two = world.device_with(&["--conflicts", policy]);
        both_write(&world, &one, &mut two);
        assert_eq!(world.get("letter.txt"), expected);
        assert!(soon(|| one.read("letter.txt") == expected && two.read("letter.txt") == expected));
        assert_eq!((two.names(), conflicts(&two).len()), (vec!["letter.txt".to_owned()], 0));
        // The other content can still be restored at the server.
        let versions = world.home.json(&["versions", "letter.txt"], 30);
        let sizes: Vec<_> =
            versions.as_array().expect("there are versions").iter().map(|v| v["size"].clone()).collect();
        assert!(sizes.contains(&10.into()) && sizes.contains(&12.into()), "{versions}");
        [one, two].into_iter().for_each(Device::stop);
        world.server().client().ok("DELETE", "/dav/home/letter.txt", &[], b"");
    }
    world.end(vec![]);
}

#[test]
fn a_running_mount_applies_a_new_policy() {
    let Some(world) = World::new() else { return };
    let one = world.device();
    let two = world.device();
    world.server().client().ok("PUT", "/dav/home/letter.txt", &[], b"first");
    let is_first = |device: &Device| fs::read(device.path("letter.txt")).is_ok_and(|body| body == b"first");
    assert!(soon(|| is_first(&one) && is_first(&two)));
    let project = format!("http://{}/home", world.proxy.address());
    let second = two.place.path("second");
    fs::create_dir(&second).expect("the folder is created");
    let second = second.display().to_string();
    two.place.run(&["mount", &project, &second, "--conflicts", "keep-local"], 30).ok();
    two.place.run(&["umount", &second], 30).ok();
    two.place.run(&["pause", "--up"], 30).ok();
    world.cut();
    one.write("letter.txt", b"of the one");
    two.write("letter.txt", b"of the other");
    world.mend();
    one.push();
    two.place.run(&["resume", "--up"], 30).ok();
    two.push();
    assert_eq!(world.get("letter.txt"), b"of the other");
    assert_eq!(two.names(), ["letter.txt"]);
    world.end(vec![one, two]);
}

#[test]
fn a_locked_file_does_not_delay_other_files() {
    let Some(world) = World::new() else { return };
    for name in ["locked", "free"] {
        world.server().client().ok("PUT", &format!("/dav/home/{name}"), &[], b"first");
    }
    let device = world.device();
    let body = b"<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope><D:locktype><D:write/>\
                 </D:locktype></D:lockinfo>";
    let locked = world.server().client().ok("LOCK", "/dav/home/locked", &[("Timeout", "Second-600")], body);
    let token = locked.header("lock-token").expect("there is a token").to_owned();
    device.write("locked", b"while it is locked");
    device.write("free", b"changed");
    fs::rename(device.path("locked"), device.path("renamed")).expect("the file is renamed");
    device.write("new", b"new");
    assert!(soon(|| world.get("free") == b"changed"), "{}", device.not_sent());
    assert!(soon(|| device.waiting() == 2), "{}", device.not_sent());
    assert_eq!((world.get("new"), world.get("locked")), (b"new".to_vec(), b"first".to_vec()));
    assert!(soon(|| device.not_sent()["trouble"]
        .as_str()
        .is_some_and(|why| why.contains("/locked") || why.contains("/renamed"))));
    world.server().client().ok("UNLOCK", "/dav/home/locked", &[("Lock-Token", &token)], b"");
    device.push();
    assert_eq!(world.get("renamed"), b"while it is locked");
    assert_eq!(device.not_sent()["trouble"], Value::Null);
    world.end(vec![device]);
}

#[test]
fn open_files_are_saved_with_the_chunks_they_need() {
    let Some(world) = World::new() else { return };
    let big = world.random_bytes(16 * MIB);
    world.server().client().ok("PUT", "/dav/home/big", &[], &big);
    let mut device = world.device();
    let file = OpenOptions::new().write(true).open(device.path("big")).expect("the file opens");
    // Write in the middle of chunks that are not on the device. The new chunks consist of their data and of
    // this.
    file.write_all_at(b"changed", 5 * MIB as u64 + 12_345).expect("the data is written");
    file.write_all_at(b"changed", 11 * MIB as u64 + 54_321).expect("the data is written");
    device.running.take().expect("the device runs").stop();
    drop(file);
    device.mount(&world);
    device.push();
    let mut expected = big;
    for at in [5 * MIB + 12_345, 11 * MIB + 54_321] {
        expected[at..at + 7].copy_from_slice(b"changed");
    }
    assert!(world.get("big") == expected);
    world.end(vec![device]);
}
