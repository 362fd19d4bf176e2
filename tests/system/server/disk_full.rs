//! Tests a full disk: requests get 507, programs get ENOSPC, no data is lost, and everything works again once
//! there is space. The same for a quota.

use crate::support;
use crate::support::disk::{DISK_MIB, LARGER_MIB, SmallDisk, text};
use crate::support::http::{Client, JSON};
use crate::support::process::ok;
use crate::support::server::{Place, Server};
use larder_testkit::Random;
use std::collections::BTreeMap;
use std::path::Path;

/// Size of a file.
const FILE_BYTES: usize = 4 << 20;

/// Acknowledged files by name.
type Kept = BTreeMap<String, Vec<u8>>;

/// Uploads files until the server reports that the disk is full.
fn fill(client: &mut Client, random: &mut Random, prefix: &str, kept: &mut Kept) {
    for number in 0..LARGER_MIB {
        let name = format!("{prefix}{number:03}");
        let content = random.bytes(FILE_BYTES);
        let answer = client.send("PUT", &format!("/dav/home/{name}"), &[], &content);
        // A server may refuse the request before it has read the body, and close the connection.
        let Ok(answer) = answer else { return };
        if !answer.is_success() {
            assert_eq!(answer.status, 507, "{}", answer.text());
            assert!(number > 0, "the disk was full before the first file");
            return;
        }
        kept.insert(name, content);
    }
    panic!("a disk of {DISK_MIB} MiB never gets full");
}

#[track_caller]
fn assert_kept(server: &Server, mount: &Path, kept: &Kept) {
    let mut client = server.client();
    for (name, content) in kept {
        let answer = client.ok("GET", &format!("/dav/home/{name}"), &[], b"");
        assert!(answer.body == *content, "{name} over WebDAV");
        assert!(std::fs::read(mount.join(name)).expect("it is read") == *content, "{name} in the mount");
    }
    let listed = std::fs::read_dir(mount).expect("the mount is listed").count();
    assert_eq!(listed, kept.len(), "a refused file is visible");
}

/// Writes a file in the mount. The error may come from write, fsync or close.
fn write_in_mount(path: &Path, content: &[u8]) -> std::io::Result<()> {
    let mut file = std::fs::File::create(path)?;
    std::io::Write::write_all(&mut file, content)?;
    file.sync_all()
}

fn is_full(outcome: std::io::Result<()>) -> bool {
    outcome.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSPC))
}

#[test]
fn full_disk_loses_nothing_and_recovers() {
    if let Some(why) = support::lacking(true, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let place = Place::new().configured("history-days = 0\n").mounted(400);
    let disk = SmallDisk::mount(place.data());
    let mut random = Random::seeded();
    let mut kept = Kept::new();

    let server = place.start();
    let mount = place.mount();
    fill(&mut server.client(), &mut random, "a", &mut kept);
    let outcome = write_in_mount(&mount.join("refused"), &random.bytes(2 * FILE_BYTES));
    assert!(is_full(outcome), "the mount took more");
    let _ = std::fs::remove_file(mount.join("refused"));
    assert_kept(&server, &mount, &kept);
    ok("df", &[text(&mount)], 20);
    ok("ls", &["-l", text(&mount), text(place.data().parent().expect("the path has a parent"))], 20);

    // Kill the server on the full disk, and start it again.
    server.kill();
    let server = place.start();
    assert_kept(&server, &mount, &kept);

    // Deleting works on a full disk, and garbage collection then frees the space.
    let gone: Vec<String> = kept.keys().take(kept.len() / 2).cloned().collect();
    for name in &gone {
        server.client().ok("DELETE", &format!("/dav/home/{name}"), &[], b"");
        kept.remove(name);
    }
    place.run(&["admin", "gc"], 120).ok();
    let before = kept.len();
    fill(&mut server.client(), &mut random, "b", &mut kept);
    assert!(
        kept.len() >= before + gone.len() / 2,
        "{} files removed, but only {} fit",
        gone.len(),
        kept.len() - before
    );

    disk.grow();
    let content = random.bytes(FILE_BYTES);
    write_in_mount(&mount.join("fits"), &content).expect("the file fits after the deletion");
    kept.insert("fits".into(), content);
    fill(&mut server.client(), &mut random, "c", &mut kept);
    assert_kept(&server, &mount, &kept);
    place.run(&["admin", "scrub"], 120).ok();
    server.stop();
    let server = place.start();
    assert_kept(&server, &mount, &kept);
    ok("umount", &["-l", text(&mount)], 20);
    server.stop();
    place.assert_no_panic();
}

/// Returns the free space of a mount according to df(1), in bytes.
fn available(mount: &Path) -> u64 {
    let shown = ok("df", &["--output=avail", "-B1", text(mount)], 20).stdout;
    shown.lines().nth(1).and_then(|line| line.trim().parse().ok()).expect("the text is a number")
}

#[test]
fn failed_writes_free_their_space_and_df_is_right() {
    if let Some(why) = support::lacking(true, &["mount", "umount", "df"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let place = Place::new().mounted(300);
    let _disk = SmallDisk::mount(place.data());
    let server = place.start();
    let mount = place.mount();
    let mut random = Random::seeded();
    let at_first = available(&mount);
    let too_large = random.bytes((DISK_MIB << 20) as usize);

    // Both a copy in the mount and an upload fail. Garbage collection must start without a command.
    let mut copy = std::fs::File::create(mount.join("copy")).expect("the file is created");
    let copied = std::io::Write::write_all(&mut copy, &too_large).and_then(|()| copy.sync_all());
    assert!(is_full(copied), "the mount took more than the disk has");
    // While the file is open, garbage collection does not free its space.
    assert!(available(&mount) < FILE_BYTES as u64, "df promises {} bytes", available(&mount));
    drop(copy);
    std::fs::remove_file(mount.join("copy")).expect("the file is removed");
    let is_back = || available(&mount) > at_first / 4 * 3;
    assert!(support::soon(is_back), "{} of {at_first}", available(&mount));
    let refused = server.client().send("PUT", "/dav/home/upload", &[], &too_large);
    assert!(refused.is_err() || refused.is_ok_and(|answer| answer.status == 507));
    // The next write gets the space of the failed one.
    let next = random.bytes((at_first / 2) as usize);
    write_in_mount(&mount.join("next"), &next).expect("the write waits for the space");
    assert!(std::fs::read(mount.join("next")).expect("the file is stored") == next);

    // Nearly all of the free space that df reports must be usable.
    let fits = &too_large[..(available(&mount) / 10 * 9) as usize];
    server.client().ok("PUT", "/dav/home/fits", &[], fits);
    assert!(std::fs::read(mount.join("fits")).expect("the file is stored") == fits);
    ok("umount", &["-l", text(&mount)], 20);
    server.stop();
    place.assert_no_panic();
}

/// Sets a large property, which takes space in the log each time.
fn annotate(client: &mut Client, name: &str) -> support::http::Answer {
    let text = "x".repeat(30_000);
    let body = format!(
        "<D:propertyupdate xmlns:D='DAV:'><D:set><D:prop><note xmlns='u:'>{text}</note></D:prop></D:set>\
         </D:propertyupdate>"
    );
    client.send("PROPPATCH", &format!("/dav/home/{name}"), &[], body.as_bytes()).expect("the server answers")
}

#[test]
fn disk_full_to_the_last_byte_starts_serves_and_deletes() {
    if let Some(why) = support::lacking(false, &["mount", "umount"]) {
        return support::skip(&why);
    }
    if !support::is_root() {
        return support::skip("only root can mount a small disk");
    }
    let place = Place::new().configured("history-days = 0\n");
    let _disk = SmallDisk::mount(place.data());
    let mut random = Random::seeded();
    let mut kept = Kept::new();
    let server = place.start();
    let mut client = server.client();
    for number in 0..8 {
        let name = format!("file{number}");
        let content = random.bytes(1 << 20);
        client.ok("PUT", &format!("/dav/home/{name}"), &[], &content);
        kept.insert(name, content);
    }
    // Another program uses up the remaining space.
    let mut ballast = std::fs::File::create(place.data().join("ballast")).expect("file was created");
    while std::io::Write::write(&mut ballast, &[1; 4096]).is_ok_and(|written| written > 0) {}
    let refused = (0..20_000).map(|_| annotate(&mut client, "file0")).find(|answer| answer.status == 507);
    let refused = refused.expect("the disk got full").text();
    assert!(!refused.contains(text(&place.data())), "the answer shows a path of the server: {refused}");
    let delete = |server: &Server, kept: &mut Kept, name: &str| {
        server.client().ok("DELETE", &format!("/dav/home/{name}"), &[], b"");
        kept.remove(name);
    };
    delete(&server, &mut kept, "file1");
    server.kill();
    let server = place.start();
    delete(&server, &mut kept, "file2");
    assert!(server.stop().success());
    let server = place.start();
    for (name, content) in &kept {
        let found = server.client().ok("GET", &format!("/dav/home/{name}"), &[], b"").body;
        assert!(found == *content, "{name}");
    }
    let listed =
        server.client().send("PROPFIND", "/dav/home/", &[("Depth", "1")], b"").expect("the server answers");
    assert_eq!(listed.text().matches("<D:href>").count(), kept.len() + 1, "{}", listed.text());
    drop(ballast);
    std::fs::remove_file(place.data().join("ballast")).expect("the file is removed");
    place.run(&["admin", "gc"], 120).ok();
    server.client().ok("PUT", "/dav/home/again", &[], &random.bytes(1 << 20));
    server.stop();
    place.assert_no_panic();
}

#[test]
fn a_closed_file_is_stored_once_its_quota_has_room() {
    if let Some(why) = support::lacking(true, &["fusermount3"]) {
        return support::skip(&why);
    }
    let place = Place::new().mounted(400);
    let server = place.start();
    let mut client = server.client();
    let mut set_quota = |bytes: usize| {
        let change = format!("{{\"quota\":{bytes}}}");
        client.ok("PATCH", "/api/projects/home", &[JSON], change.as_bytes());
    };
    let body = [7_u8; 1001];
    set_quota(body.len() - 1);
    // This ignores the error of close(2).
    std::fs::write(place.mount().join("letter"), body).expect("the mount takes the bytes");
    let not_stored = || place.json(&["status"], 60)["not_stored"].to_string();
    let listed = not_stored();
    assert!(listed.contains("/letter") && listed.contains("quota"), "{listed}");
    set_quota(body.len());
    // No program closes a file in the meantime.
    assert!(support::soon(|| not_stored() == "null"), "{}\n{}", not_stored(), place.log());
    assert_eq!(server.client().ok("GET", "/dav/home/letter", &[], b"").body, body);
    server.stop();
    place.assert_no_panic();
}
