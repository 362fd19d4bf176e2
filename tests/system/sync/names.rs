//! Names that a disk takes for the same one, and names that it refuses.

use super::caseless_disk::CaselessDisk;
use super::{DAV, Device};
use crate::support::mount::can_mount;
use crate::support::server::Place;
use serde_json::json;
use std::fs;

#[test]
fn names_that_differ_only_in_case_are_both_kept() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.place.path("disk"), &device.path(""));
    device.sync(&[]);
    for folder in ["NOTES", "notes"] {
        client.ok("MKCOL", &format!("{DAV}/{folder}"), &[], b"");
    }
    let there = ["A.txt", "a.txt", "NOTES/b", "notes/b"];
    let here = ["A.txt", "a (name conflict).txt", "NOTES/b", "notes (name conflict)/b"];
    there.iter().for_each(|path| drop(client.ok("PUT", &format!("{DAV}/{path}"), &[], path.as_bytes())));
    let names = device.sync(&[])["second_names"].clone();
    assert_eq!(names, json!({ "a.txt": "a (name conflict).txt", "notes": "notes (name conflict)" }));
    assert_eq!(here.map(|path| device.read(path)), there);
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");

    // What changes here arrives at the file with the other name.
    here.iter().for_each(|path| device.write(path, "changed"));
    fs::rename(device.path("notes (name conflict)"), device.path("other")).expect("the file is renamed");
    let done = device.sync(&[]);
    assert_eq!([&done["renamed"], &done["sent"], &done["deleted"]], [1, 4, 0]);
    for path in ["A.txt", "a.txt", "NOTES/b", "other/b"] {
        assert_eq!(client.ok("GET", &format!("{DAV}/{path}"), &[], b"").text(), "changed", "{path}");
    }
}

#[test]
fn a_name_that_a_disk_changes_leads_to_the_same_file() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.place.path("disk"), &device.path(""));
    device.sync(&[]);
    let path = format!("{DAV}/etc...");
    client.ok("PUT", &path, &[], b"there");
    // The disk drops the dots.
    assert_eq!(device.sync(&[])["second_names"], json!({ "etc...": "etc" }));
    assert_eq!(device.read("etc"), "there");
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");
    device.write("etc", "here");
    device.sync(&[]);
    assert_eq!(client.ok("GET", &path, &[], b"").text(), "here");
}

#[test]
fn names_that_a_disk_refuses_are_reported_and_lose_nothing() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let server = place.start();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.place.path("disk"), &device.path(""));
    let options = ["--max-delete", "100"];
    device.write("renamed", "renamed");
    device.sync(&options);
    let rename = |from: &str, to: &str| {
        let [from, to] = [from, to].map(|name| format!("{DAV}/{name}"));
        server.client().ok("MOVE", &from, &[("Destination", &to)], b"");
    };
    rename("renamed", "re:named");
    let mut client = server.client();
    client.ok("MKCOL", &format!("{DAV}/c:d"), &[], b"");
    for path in ["a:b", "c:d/e", "z"] {
        client.ok("PUT", &format!("{DAV}/{path}"), &[], path.as_bytes());
    }
    // The second run must not take them for items that were deleted here.
    for _ in 0..2 {
        let done = device.run(&options);
        assert_eq!(done.code(), 1, "{done}");
        for name in ["a:b", "c:d", "re:named"] {
            let reported = format!("Not synchronised: {name}: Invalid argument");
            assert!(done.stdout.contains(&reported), "{name}: {done}");
        }
        assert_eq!(device.read("z"), "z");
    }
    for (from, to) in [("a:b", "ab"), ("c:d", "cd"), ("re:named", "again")] {
        rename(from, to);
    }
    device.sync(&options);
    assert_eq!(["ab", "cd/e", "again"].map(|path| device.read(path)), ["a:b", "c:d/e", "renamed"]);
}
