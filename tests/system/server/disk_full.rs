//! Tests a full disk and an exhausted quota. On a full disk, HTTP requests get 507 and writes to a
//! mount get ENOSPC. No data is lost, and everything works again once there is space.

use crate::support;
use crate::support::disk::{DISK_MIB, GROWN_DISK_MIB, SmallDisk, text};
use crate::support::http::{Client, JSON};
use crate::support::process::ok;
use crate::support::server::{Server, TestEnv};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::path::Path;

/// The size of each test file.
const FILE_BYTES: usize = 4 << 20;

/// Acknowledged files by name.
type StoredFiles = BTreeMap<String, Vec<u8>>;

/// Uploads files until the server reports that the disk is full.
fn fill(client: &mut Client, random: &mut Random, prefix: &str, stored: &mut StoredFiles) {
    for number in 0..GROWN_DISK_MIB {
        let name = format!("{prefix}{number:03}");
        let content = random.bytes(FILE_BYTES);
        let response = client.send("PUT", &format!("/dav/home/{name}"), &[], &content);
        // The server may reject the request and close the connection before reading the body.
        let Ok(response) = response else { return };
        if !response.is_success() {
            assert_eq!(response.status, 507, "{}", response.text());
            assert!(number > 0, "the disk was full before the first file");
            return;
        }
        stored.insert(name, content);
    }
    panic!("a disk of {DISK_MIB} MiB never filled up");
}

#[track_caller]
fn assert_stored(server: &Server, mount: &Path, stored: &StoredFiles) {
    let mut client = server.client();
    for (name, content) in stored {
        let response = client.ok("GET", &format!("/dav/home/{name}"), &[], b"");
        assert!(response.body == *content, "{name} over WebDAV");
        assert!(
            std::fs::read(mount.join(name)).expect("the chunk is readable") == *content,
            "{name} in the mount"
        );
    }
    let listed = std::fs::read_dir(mount)
        .expect("the mount is listed")
        .count();
    assert_eq!(listed, stored.len(), "a rejected file is visible");
}

/// Writes a file in the mount. The error may come from write, fsync or close.
fn write_in_mount(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let mut file = std::fs::File::create(path)?;
    std::io::Write::write_all(&mut file, content)?;
    file.sync_all()
}

fn is_full(result: std::io::Result<()>) -> bool {
    result.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSPC))
}

#[test]
fn an_abandoned_upload_gives_way_on_a_full_disk() {
    if let Some(reason) = support::missing_requirement(false, &["cc", "mount", "umount"]) {
        return support::skip(&reason);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let (clock, env) = TestEnv::new().with_clock();
    let _disk = SmallDisk::with_size(env.data_dir(), 96);
    let server = env.start();
    let mut random = Random::seeded();
    let mut is_stored = |path: &str| {
        let content = random.bytes(FILE_BYTES);
        let response = server.client().send("PUT", path, &[], &content);
        response.is_ok_and(|response| response.is_success())
    };

    let upload = "/remote.php/dav/uploads/admin/video";
    server.client().ok("MKCOL", upload, &[], b"");
    let stored_parts = (1..100).take_while(|part| is_stored(&format!("{upload}/{part:06}")));
    assert!((10..24).contains(&stored_parts.count()));
    assert!(!is_stored("/dav/home/report"), "an active upload is kept");

    // A server distrusts a jump of the clock, unless the machine has booted in the last two hours.
    clock.set(600);
    env.run(&["admin", "gc", "--accept-clock"], 60).ok();
    assert!(support::eventually(|| is_stored("/dav/home/report")));
    server.stop();
}

#[test]
fn full_disk_loses_nothing_and_recovers() {
    if let Some(reason) = support::missing_requirement(true, &["mount", "umount"]) {
        return support::skip(&reason);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let env = TestEnv::new().with_mount(400);
    let disk = SmallDisk::mount(env.data_dir());
    let mut random = Random::seeded();
    let mut stored = StoredFiles::new();

    let server = env.start();
    let mount = env.project_root();
    fill(&mut server.client(), &mut random, "a", &mut stored);
    let result = write_in_mount(&mount.join("refused"), &random.bytes(2 * FILE_BYTES));
    assert!(is_full(result), "the mount accepted a write on a full disk");
    let _ = std::fs::remove_file(mount.join("refused"));
    assert_stored(&server, &mount, &stored);
    ok("df", &[text(&mount)], 20);
    ok(
        "ls",
        &[
            "-l",
            text(&mount),
            text(env.data_dir().parent().expect("the path has a parent")),
        ],
        20,
    );

    // Kill the server on the full disk, and start it again.
    server.kill();
    let server = env.start();
    assert_stored(&server, &mount, &stored);

    // Deleting works on a full disk, and a purge then frees the space.
    let deleted: Vec<String> = stored.keys().take(stored.len() / 2).cloned().collect();
    for name in &deleted {
        server
            .client()
            .ok("DELETE", &format!("/dav/home/{name}"), &[], b"");
        stored.remove(name);
    }
    env.run(&["deleted", "--purge"], 120).ok();
    let before = stored.len();
    fill(&mut server.client(), &mut random, "b", &mut stored);
    assert!(
        stored.len() >= before + deleted.len() / 2,
        "{} files removed, but only {} fit",
        deleted.len(),
        stored.len() - before
    );

    disk.grow();
    let content = random.bytes(FILE_BYTES);
    write_in_mount(&mount.join("fits"), &content).expect("the file fits after the deletion");
    stored.insert("fits".into(), content);
    fill(&mut server.client(), &mut random, "c", &mut stored);
    assert_stored(&server, &mount, &stored);
    env.run(&["admin", "scrub"], 120).ok();
    server.stop();
    let server = env.start();
    assert_stored(&server, &mount, &stored);
    ok("umount", &["-l", text(&env.mount_point())], 20);
    server.stop();
    env.assert_no_panic();
}

/// Returns the free space of a mount according to df(1), in bytes.
fn available_bytes(mount: &Path) -> u64 {
    let output = ok("df", &["--output=avail", "-B1", text(mount)], 20).stdout;
    output
        .lines()
        .nth(1)
        .and_then(|line| line.trim().parse().ok())
        .expect("the text is a number")
}

#[test]
fn failed_writes_free_their_space_and_df_is_accurate() {
    if let Some(reason) = support::missing_requirement(true, &["mount", "umount", "df"]) {
        return support::skip(&reason);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let env = TestEnv::new().with_mount(300);
    let _disk = SmallDisk::mount(env.data_dir());
    let server = env.start();
    let mount = env.project_root();
    let mut random = Random::seeded();
    let initial = available_bytes(&mount);
    let too_large = random.bytes((DISK_MIB << 20) as usize);

    // Both a write to the mount and an upload fail. Garbage collection must then start
    // automatically.
    let mut copy = std::fs::File::create(mount.join("copy")).expect("the file is created");
    let copied = std::io::Write::write_all(&mut copy, &too_large).and_then(|()| copy.sync_all());
    assert!(
        is_full(copied),
        "the mount accepted more than fits on the disk"
    );
    // While the file is open, garbage collection does not free its space.
    assert!(
        available_bytes(&mount) < FILE_BYTES as u64,
        "df reports {} bytes free",
        available_bytes(&mount)
    );
    drop(copy);
    std::fs::remove_file(mount.join("copy")).expect("the file is removed");
    let is_reclaimed = || available_bytes(&mount) > initial / 4 * 3;
    assert!(
        support::eventually(is_reclaimed),
        "{} of {initial}",
        available_bytes(&mount)
    );
    let rejected = server
        .client()
        .send("PUT", "/dav/home/upload", &[], &too_large);
    assert!(rejected.is_err() || rejected.is_ok_and(|response| response.status == 507));
    // The next write can use the space taken by the failed one.
    let next = random.bytes((initial / 2) as usize);
    write_in_mount(&mount.join("next"), &next).expect("the write waits for the space");
    assert!(std::fs::read(mount.join("next")).expect("the file is read") == next);

    // Nearly all of the free space that df reports must be usable.
    let fits = &too_large[..(available_bytes(&mount) / 10 * 9) as usize];
    server.client().ok("PUT", "/dav/home/fits", &[], fits);
    assert!(std::fs::read(mount.join("fits")).expect("the file is read") == fits);
    ok("umount", &["-l", text(&env.mount_point())], 20);
    server.stop();
    env.assert_no_panic();
}

/// Sets a large property, which takes space in the log each time.
fn set_large_property(client: &mut Client, name: &str) -> support::http::TestResponse {
    let text = "x".repeat(30_000);
    let body = format!(
        "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><note xmlns='u:'>{text}</note></D:prop></D:set>\
         </D:propertyupdate>"
    );
    client
        .send(
            "PROPPATCH",
            &format!("/dav/home/{name}"),
            &[],
            body.as_bytes(),
        )
        .expect("the server responds")
}

#[test]
fn completely_full_disk_still_starts_serves_and_deletes() {
    if let Some(reason) = support::missing_requirement(false, &["mount", "umount"]) {
        return support::skip(&reason);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let env = TestEnv::new().with_config("history-days = 0\n");
    let _disk = SmallDisk::mount(env.data_dir());
    let mut random = Random::seeded();
    let mut stored = StoredFiles::new();
    let server = env.start();
    let mut client = server.client();
    for number in 0..8 {
        let name = format!("file{number}");
        let content = random.bytes(1 << 20);
        client.ok("PUT", &format!("/dav/home/{name}"), &[], &content);
        stored.insert(name, content);
    }
    // Simulate another application using up the remaining space.
    let mut ballast =
        std::fs::File::create(env.data_dir().join("ballast")).expect("file was created");
    while std::io::Write::write(&mut ballast, &[1; 4096]).is_ok_and(|written| written > 0) {}
    let rejected = (0..20_000)
        .map(|_| set_large_property(&mut client, "file0"))
        .find(|response| response.status == 507);
    let rejected = rejected.expect("the disk got full").text();
    assert!(
        !rejected.contains(text(&env.data_dir())),
        "the response leaks a server path: {rejected}"
    );
    let delete = |server: &Server, stored: &mut StoredFiles, name: &str| {
        server
            .client()
            .ok("DELETE", &format!("/dav/home/{name}"), &[], b"");
        stored.remove(name);
    };
    delete(&server, &mut stored, "file1");
    server.kill();
    let server = env.start();
    delete(&server, &mut stored, "file2");
    assert!(server.stop().success());
    let server = env.start();
    for (name, content) in &stored {
        let found = server
            .client()
            .ok("GET", &format!("/dav/home/{name}"), &[], b"")
            .body;
        assert!(found == *content, "{name}");
    }
    let listed = server
        .client()
        .send("PROPFIND", "/dav/home/", &[("Depth", "1")], b"")
        .expect("the server responds");
    assert_eq!(
        listed.text().matches("<D:href>").count(),
        stored.len() + 1,
        "{}",
        listed.text()
    );
    drop(ballast);
    std::fs::remove_file(env.data_dir().join("ballast")).expect("the file is removed");
    env.run(&["admin", "gc"], 120).ok();
    server
        .client()
        .ok("PUT", "/dav/home/again", &[], &random.bytes(1 << 20));
    server.stop();
    env.assert_no_panic();
}

#[test]
fn closed_file_is_stored_once_the_quota_is_raised() {
    if let Some(reason) = support::missing_requirement(true, &["fusermount3"]) {
        return support::skip(&reason);
    }
    let env = TestEnv::new().with_mount(400);
    let server = env.start();
    let mut client = server.client();
    let mut set_quota = |bytes: usize| {
        let change = format!("{{\"quota\":{bytes}}}");
        client.ok("PATCH", "/api/projects/home", &[JSON], change.as_bytes());
    };
    let body = [7_u8; 1001];
    set_quota(body.len() - 1);
    // `fs::write` ignores the error from close(2).
    std::fs::write(env.project_root().join("letter"), body).expect("the mount accepts the write");
    let not_stored = || env.json(&["status"], 60)["not_stored"].to_string();
    let listed = not_stored();
    assert!(
        listed.contains("/letter") && listed.contains("quota"),
        "{listed}"
    );
    set_quota(body.len());
    // The server must retry storing the file on its own, because no other file is closed in the
    // meantime to trigger a retry.
    assert!(
        support::eventually(|| not_stored() == "null"),
        "{}\n{}",
        not_stored(),
        env.log()
    );
    assert_eq!(
        server.client().ok("GET", "/dav/home/letter", &[], b"").body,
        body
    );
    server.stop();
    env.assert_no_panic();
}
