//! Tests a drive that is many times as large as its disk.

use super::{bucket_in_memory, copy, get, place, put, warnings};
use crate::support::disk::SmallDisk;
use crate::support::world::MIB;
use crate::support::{is_root, lacking, scaled, skip};
use larder_testkit::Random;
use serde_json::json;

/// The size of a file, in MiB.
const FILE_MIB: u64 = 4;
/// Time limit of a command that passes over the whole drive, in seconds.
const LIMIT_S: u64 = 3600;

#[test]
fn a_drive_ten_times_its_disk_is_used_and_maintained() {
    if let Some(why) = lacking(true, &["mount", "umount"]) {
        return skip(&why);
    }
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let disk_mib = scaled(48).min(1024);
    let files = disk_mib * 10 / FILE_MIB;
    let (bucket, _) = bucket_in_memory();
    let arguments = ["--copy", &bucket.url("home"), "--drive-size", "1TiB"];
    let home = place(&arguments).configured("history-days = 0\ncache-mib = 8").mounted(LIMIT_S);
    let _disk = SmallDisk::of_size(home.data(), disk_mib);
    let seed = Random::seeded().next();
    let content = |number: u64| Random::new(seed.wrapping_add(number)).bytes(FILE_MIB as usize * MIB);
    let server = home.start();
    let mut client = server.client();
    // One request is larger than the disk.
    let film = Random::new(!seed).bytes((disk_mib as usize + 8) * MIB);
    put(&mut client, "long", &film);
    let files = files - film.len() as u64 / (FILE_MIB << 20);
    (0..files).for_each(|number| put(&mut client, &format!("film-{number}"), &content(number)));

    let disk = rustix::fs::statvfs(home.mount()).expect("the mount has a size");
    assert!(disk.f_bavail * disk.f_frsize > 1 << 39, "`df` shows the drive: {}", disk.f_bavail);
    let asked = br#"<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>"#;
    let quota = client.ok("PROPFIND", "/dav/home/", &[("Depth", "0")], asked).text();
    let mut numbers = quota.split(['<', '>']).filter_map(|text| text.parse::<u64>().ok());
    assert!(numbers.any(|bytes| bytes > 1 << 39), "{quota}");
    assert!(!warnings(&mut client).contains(&json!("low_space")));
    let findings = home.run(&["doctor"], LIMIT_S).stdout;
    assert!(findings.contains("ok    space") && findings.contains("ok    copy"), "{findings}");

    assert_eq!(std::fs::read_dir(home.mount()).expect("the mount is listed").count() as u64, files + 1);
    assert!(home.run(&["search", "film-17"], LIMIT_S).ok().stdout.contains("film-17"));
    home.run(&["admin", "scrub", "--rate", "off"], LIMIT_S).ok();

    assert!(get(&mut client, "long") == film);
    let part = client.ok("GET", "/dav/home/film-1", &[("Range", "bytes=3000000-3000099")], b"").body;
    assert_eq!(part, content(1)[3_000_000..3_000_100]);
    assert!(std::fs::read(home.mount().join("film-2")).expect("the file is read") == content(2));

    for number in (0..files).filter(|number| number % 8 != 0) {
        client.ok("DELETE", &format!("/dav/home/film-{number}"), &[], b"");
    }
    let collected = home.json(&["admin", "gc"], LIMIT_S);
    assert!(collected["freed_bytes"].as_u64() > Some((files * FILE_MIB / 2) << 20), "{collected}");
    let mut client = server.client();
    for number in (0..files).step_by(8) {
        assert!(get(&mut client, &format!("film-{number}")) == content(number), "film-{number}");
    }
    copy(&home, "send");
    copy(&home, "drill");
    server.stop();
    home.assert_no_panic();
}
