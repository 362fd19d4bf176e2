//! Tests names that a file system treats as equal, and names that it rejects.

use super::caseless_disk::CaselessDisk;
use super::{DAV, Device};
use crate::support::mount::can_mount;
use crate::support::server::TestEnv;
use serde_json::json;
use std::fs;

#[test]
fn names_that_differ_only_in_case_are_both_kept() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.env.path("disk"), &device.path(""));
    device.sync(&[]);
    for folder in ["NOTES", "notes"] {
        client.ok("MKCOL", &format!("{DAV}/{folder}"), &[], b"");
    }
    let remote_paths = ["A.txt", "a.txt", "NOTES/b", "notes/b"];
    let local_paths = [
        "A.txt",
        "a (name conflict).txt",
        "NOTES/b",
        "notes (name conflict)/b",
    ];
    remote_paths
        .iter()
        .for_each(|path| drop(client.ok("PUT", &format!("{DAV}/{path}"), &[], path.as_bytes())));
    let names = device.sync(&[])["aliases"].clone();
    assert_eq!(
        names,
        json!({ "a.txt": "a (name conflict).txt", "notes": "notes (name conflict)" })
    );
    assert_eq!(local_paths.map(|path| device.read(path)), remote_paths);
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");

    // Local changes reach the remote files under their original names.
    local_paths
        .iter()
        .for_each(|path| device.write(path, "changed"));
    fs::rename(device.path("notes (name conflict)"), device.path("other"))
        .expect("the file is renamed");
    let report = device.sync(&[]);
    assert_eq!(
        [&report["renamed"], &report["sent"], &report["deleted"]],
        [1, 4, 0]
    );
    for path in ["A.txt", "a.txt", "NOTES/b", "other/b"] {
        assert_eq!(
            client.ok("GET", &format!("{DAV}/{path}"), &[], b"").text(),
            "changed",
            "{path}"
        );
    }
}

#[test]
fn name_altered_by_the_disk_maps_to_the_same_file() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.env.path("disk"), &device.path(""));
    device.sync(&[]);
    let path = format!("{DAV}/etc...");
    client.ok("PUT", &path, &[], b"there");
    // The disk strips the trailing dots, so the file gets an alias.
    assert_eq!(device.sync(&[])["aliases"], json!({ "etc...": "etc" }));
    assert_eq!(device.read("etc"), "there");
    assert_eq!(device.run(&[]).ok().stdout, "Nothing to do\n");
    device.write("etc", "here");
    device.sync(&[]);
    assert_eq!(client.ok("GET", &path, &[], b"").text(), "here");
}

#[test]
fn names_that_a_disk_rejects_are_reported_and_lose_nothing() {
    if !can_mount() {
        return;
    }
    let env = TestEnv::new();
    let server = env.start();
    let device = Device::new(server.address());
    let _disk = CaselessDisk::mount(&device.env.path("disk"), &device.path(""));
    let options = ["--max-delete", "100"];
    device.write("renamed", "renamed");
    device.sync(&options);
    let rename = |from: &str, to: &str| {
        let [from, to] = [from, to].map(|name| format!("{DAV}/{name}"));
        server
            .client()
            .ok("MOVE", &from, &[("Destination", &to)], b"");
    };
    rename("renamed", "re:named");
    let mut client = server.client();
    client.ok("MKCOL", &format!("{DAV}/c:d"), &[], b"");
    for path in ["a:b", "c:d/e", "z"] {
        client.ok("PUT", &format!("{DAV}/{path}"), &[], path.as_bytes());
    }
    // The second run must not mistake these items for local deletions.
    for _ in 0..2 {
        let report = device.run(&options);
        assert_eq!(report.code(), 1, "{report}");
        for name in ["a:b", "c:d", "re:named"] {
            let reported = format!("Not synced: {name}: Invalid argument");
            assert!(report.stdout.contains(&reported), "{name}: {report}");
        }
        assert_eq!(device.read("z"), "z");
    }
    for (from, to) in [("a:b", "ab"), ("c:d", "cd"), ("re:named", "again")] {
        rename(from, to);
    }
    device.sync(&options);
    assert_eq!(
        ["ab", "cd/e", "again"].map(|path| device.read(path)),
        ["a:b", "c:d/e", "renamed"]
    );
}
