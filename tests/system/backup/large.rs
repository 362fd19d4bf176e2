//! Tests a drive that is many times as large as its disk.

use super::{backup, backup_env, bucket_in_memory, get, put, warnings};
use crate::support::disk::SmallDisk;
use crate::support::world::MIB;
use crate::support::{is_root, missing_requirement, scaled, skip};
use larder_testkit::Random;
use serde_json::json;

/// The size of a file, in MiB.
const FILE_MIB: u64 = 4;
/// Time limit for a command that scans the whole drive, in seconds.
const TIMEOUT_SECS: u64 = 3600;

#[test]
fn drive_ten_times_larger_than_its_disk_works() {
    if let Some(reason) = missing_requirement(true, &["mount", "umount"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let disk_mib = scaled(48).min(1024);
    let files = disk_mib * 10 / FILE_MIB;
    let (bucket, _) = bucket_in_memory();
    let arguments = ["--backup", &bucket.url("home"), "--drive-size", "1TiB"];
    let home = backup_env(&arguments).with_config("history-days = 0\ncache-mib = 8").with_mount(TIMEOUT_SECS);
    let _disk = SmallDisk::with_size(home.data_dir(), disk_mib);
    let seed = Random::seeded().next();
    let content = |number: u64| Random::new(seed.wrapping_add(number)).bytes(FILE_MIB as usize * MIB);
    let server = home.start();
    let mut client = server.client();
    // A single upload that is larger than the disk.
    let film = Random::new(!seed).bytes((disk_mib as usize + 8) * MIB);
    put(&mut client, "long", &film);
    let files = files - film.len() as u64 / (FILE_MIB << 20);
    (0..files).for_each(|number| put(&mut client, &format!("film-{number}"), &content(number)));

    let disk = rustix::fs::statvfs(home.mount_point()).expect("the mount has a size");
    assert!(disk.f_bavail * disk.f_frsize > 1 << 39, "`df` should show the drive's size: {}", disk.f_bavail);
    let request = br#"<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>"#;
    let quota = client.ok("PROPFIND", "/dav/home/", &[("Depth", "0")], request).text();
    let mut numbers = quota.split(['<', '>']).filter_map(|text| text.parse::<u64>().ok());
    assert!(numbers.any(|bytes| bytes > 1 << 39), "{quota}");
    assert!(!warnings(&mut client).contains(&json!("low_space")));
    let findings = home.run(&["doctor"], TIMEOUT_SECS).stdout;
    assert!(findings.contains("ok    space") && findings.contains("ok    backup"), "{findings}");

    assert_eq!(std::fs::read_dir(home.mount_point()).expect("the mount is listed").count() as u64, files + 1);
    assert!(home.run(&["search", "film-17"], TIMEOUT_SECS).ok().stdout.contains("film-17"));
    home.run(&["admin", "scrub", "--rate", "off"], TIMEOUT_SECS).ok();

    assert!(get(&mut client, "long") == film);
    let part = client.ok("GET", "/dav/home/film-1", &[("Range", "bytes=3000000-3000099")], b"").body;
    assert_eq!(part, content(1)[3_000_000..3_000_100]);
    assert!(std::fs::read(home.mount_point().join("film-2")).expect("the file is read") == content(2));

    for number in (0..files).filter(|number| number % 8 != 0) {
        client.ok("DELETE", &format!("/dav/home/film-{number}"), &[], b"");
    }
    let collected = home.json(&["admin", "gc"], TIMEOUT_SECS);
    assert!(collected["freed_bytes"].as_u64() > Some((files * FILE_MIB / 2) << 20), "{collected}");
    let mut client = server.client();
    for number in (0..files).step_by(8) {
        assert!(get(&mut client, &format!("film-{number}")) == content(number), "film-{number}");
    }
    backup(&home, "run");
    backup(&home, "drill");
    server.stop();
    home.assert_no_panic();
}

#[test]
fn drive_stops_at_four_times_its_disk_by_default() {
    if let Some(reason) = missing_requirement(true, &["mount", "umount"]) {
        return skip(&reason);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let _disk = SmallDisk::with_size(home.data_dir(), 48);
    let server = home.start();
    let request = br#"<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>"#;
    let quota = server.client().ok("PROPFIND", "/dav/home/", &[("Depth", "0")], request).text();
    let available = quota.split(['<', '>']).find_map(|text| text.parse::<usize>().ok());
    assert!(available.is_some_and(|bytes| (3 * 48 * MIB..=4 * 48 * MIB).contains(&bytes)), "{quota}");
    server.stop();
}
