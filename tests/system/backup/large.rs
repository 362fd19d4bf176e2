//! Tests a drive that is many times as large as its disk.

use super::{backup, backup_env, bucket_in_memory, get, put, warnings};
use crate::support::disk::SmallDisk;
use crate::support::http::{Client, JSON};
use crate::support::world::MIB;
use crate::support::{eventually, is_root, missing_requirement, scaled, skip};
use larder_core::ChunkId;
use larder_testkit::Random;
use serde_json::json;

/// The size of a file, in MiB.
const FILE_MIB: u64 = 4;
/// Time limit for a command that scans the whole drive, in seconds.
const TIMEOUT_SECS: u64 = 3600;

#[test]
fn offloading_leaves_space_for_fetched_files() {
    if !is_root() {
        return skip("only root can mount a small disk");
    }
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home"), "--drive-size", "1TiB"]);
    let _disk = SmallDisk::with_size(home.data_dir(), 1024);
    let server = home.start();
    let mut client = server.client();
    let mut random = Random::seeded();
    put(&mut client, "old", &random.bytes(96 * MIB));
    backup(&home, "run");

    // On this disk, writers stop when 20 MiB are free, but fetched files are only kept above
    // 128 MiB.
    let free_bytes = || {
        let disk = rustix::fs::statvfs(home.data_dir()).expect("the disk has a size");
        disk.f_bavail * disk.f_frsize
    };
    let ballast =
        std::fs::File::create(home.data_dir().join("ballast")).expect("the file is created");
    rustix::fs::fallocate(
        &ballast,
        rustix::fs::FallocateFlags::empty(),
        0,
        free_bytes() - (120 << 20),
    )
    .expect("the disk has space");
    put(&mut client, "new", &random.bytes(24 * MIB));

    assert!(
        eventually(|| free_bytes() > 128 << 20),
        "{} bytes are free",
        free_bytes()
    );
    assert!(!warnings(&mut client).contains(&json!("low_space")));
    server.stop();
}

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
    let home = backup_env(&arguments)
        .with_config("cache-mib = 8")
        .with_mount(TIMEOUT_SECS);
    let _disk = SmallDisk::with_size(home.data_dir(), disk_mib);
    let seed = Random::seeded().next();
    let content =
        |number: u64| Random::new(seed.wrapping_add(number)).bytes(FILE_MIB as usize * MIB);
    let server = home.start();
    let mut client = server.client();
    // A single upload that is larger than the disk.
    let video = Random::new(!seed).bytes((disk_mib as usize + 8) * MIB);
    put(&mut client, "long", &video);
    let files = files - video.len() as u64 / (FILE_MIB << 20);
    (0..files).for_each(|number| put(&mut client, &format!("video-{number}"), &content(number)));

    let disk = rustix::fs::statvfs(home.project_root()).expect("the mount has a size");
    assert!(
        disk.f_bavail * disk.f_frsize > 1 << 39,
        "`df` should show the drive's size: {}",
        disk.f_bavail
    );
    let request = br#"<propfind xmlns="DAV:"><prop><quota-available-bytes/></prop></propfind>"#;
    let quota = client
        .ok("PROPFIND", "/dav/home/", &[("Depth", "0")], request)
        .text();
    let mut numbers = quota
        .split(['<', '>'])
        .filter_map(|text| text.parse::<u64>().ok());
    assert!(numbers.any(|bytes| bytes > 1 << 39), "{quota}");
    // If the uploads were faster than the backup, the disk is full until the backup has caught up.
    backup(&home, "run");
    assert!(eventually(
        || !warnings(&mut client).contains(&json!("low_space"))
    ));
    let findings = home.run(&["doctor"], TIMEOUT_SECS).stdout;
    assert!(
        findings.contains("ok    space") && findings.contains("ok    backup"),
        "{findings}"
    );

    assert_eq!(
        std::fs::read_dir(home.project_root())
            .expect("the mount is listed")
            .count() as u64,
        files + 1
    );
    assert!(
        home.run(&["search", "video-17"], TIMEOUT_SECS)
            .ok()
            .stdout
            .contains("video-17")
    );
    home.run(&["admin", "scrub", "--rate", "off"], TIMEOUT_SECS)
        .ok();

    assert!(get(&mut client, "long") == video);
    let part = client
        .ok(
            "GET",
            "/dav/home/video-1",
            &[("Range", "bytes=3000000-3000099")],
            b"",
        )
        .body;
    assert_eq!(part, content(1)[3_000_000..3_000_100]);
    assert!(
        std::fs::read(home.project_root().join("video-2")).expect("the file is read") == content(2)
    );

    for number in (0..files).filter(|number| number % 8 != 0) {
        client.ok("DELETE", &format!("/dav/home/video-{number}"), &[], b"");
    }
    let collected = home.json(&["deleted", "--purge"], TIMEOUT_SECS);
    assert!(
        collected["freed_bytes"].as_u64() > Some((files * FILE_MIB / 2) << 20),
        "{collected}"
    );
    let mut client = server.client();
    for number in (0..files).step_by(8) {
        assert!(
            get(&mut client, &format!("video-{number}")) == content(number),
            "video-{number}"
        );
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
    let quota = server
        .client()
        .ok("PROPFIND", "/dav/home/", &[("Depth", "0")], request)
        .text();
    let available = quota
        .split(['<', '>'])
        .find_map(|text| text.parse::<usize>().ok());
    assert!(
        available.is_some_and(|bytes| (3 * 48 * MIB..=4 * 48 * MIB).contains(&bytes)),
        "{quota}"
    );
    server.stop();
}

#[test]
fn every_frontend_reads_offloaded_files_with_few_requests() {
    if let Some(reason) = missing_requirement(true, &[]) {
        return skip(&reason);
    }
    let (bucket, objects) = bucket_in_memory();
    let arguments = [
        "--backup",
        &bucket.url("home"),
        "--backup-local-size",
        "128MiB",
    ];
    let home = backup_env(&arguments)
        .with_config("cache-mib = 8")
        .with_mount(TIMEOUT_SECS);
    let server = home.start();
    let mut client = server.client();
    let mut random = Random::seeded();
    let notes: Vec<Vec<u8>> = (0..300).map(|_| random.bytes(20_000)).collect();
    notes
        .iter()
        .enumerate()
        .for_each(|(number, note)| put(&mut client, &format!("{number}"), note));
    let video = random.bytes(40 * MIB);
    put(&mut client, "video", &video);
    // Only finished segments are offloaded, and their small files only if little else is left.
    put(&mut client, "filler", &random.bytes(3 * MIB));
    backup(&home, "run");
    let device = client
        .ok("POST", "/api/devices", &[JSON], br#"{"name":"laptop"}"#)
        .json();
    let mut device = Client::bearer(
        server.address(),
        device["token"].as_str().expect("there is a token"),
    );
    let mut request = Vec::new();
    for number in (0..100).map(|step| 200 + step * 37 % 100) {
        let found = device.ok(
            "GET",
            &format!("/api/v1/projects/home/nodes/1/lookup?path={number}"),
            &[],
            b"",
        );
        let id = found.json()["entries"][0]["node"]["id"]
            .as_str()
            .and_then(|id| id.parse::<u64>().ok());
        request.extend(id.expect("the file has an id").to_le_bytes());
        request.extend(ChunkId::from_body(&notes[number]).0);
        let whole_chunk = 0xff;
        request.push(whole_chunk);
    }
    let check = |name: &str, max_gets: u64, read: &mut dyn FnMut()| {
        backup(&home, "offload");
        let before = objects.counts().gets;
        read();
        let gets = objects.counts().gets - before;
        println!("{name}: {gets} requests");
        assert!((1..=max_gets).contains(&gets), "{name}: {gets} requests");
    };
    let read =
        |name: &str| std::fs::read(home.project_root().join(name)).expect("the file is read");
    check("mount", 10, &mut || {
        (0..100).for_each(|n| assert!(read(&format!("{n}")) == notes[n]))
    });
    check("WebDAV", 10, &mut || {
        (100..200).for_each(|n| assert!(get(&mut client, &format!("{n}")) == notes[n]))
    });
    check("device", 20, &mut || {
        let headers = [("Content-Type", "application/octet-stream")];
        let response = device.ok(
            "POST",
            "/api/v1/projects/home/chunks/read",
            &headers,
            &request,
        );
        assert!(response.body.len() > 100 * 20_000);
    });
    check("video in the mount", 60, &mut || {
        assert!(read("video") == video)
    });
    server.stop();
}
