//! Tests wrong settings, a bucket that is away, damage on the disk, and the end of a copy.

use super::{KEY, LIMIT_S, bucket_in_memory, copy, get, place, put, state, warnings, with_credentials};
use crate::support::process::{self, on_terminal};
use crate::support::server::{LineProcess, Place};
use crate::support::world::MIB;
use crate::support::{lacking, skip, soon};
use larder_testkit::Random;
use larder_testkit::bucket::Bucket;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt};

/// The command of a server, for starts that are expected to fail.
const SERVE: [&str; 4] = ["up", "--no-mount", "--listen", "127.0.0.1:0"];

/// Starts a server with `--json`, and returns it with the line that it prints.
fn start(place: &Place, arguments: &[&str]) -> (LineProcess, Value) {
    let server = LineProcess::start(&mut place.command(&[&SERVE[..], &["--json"], arguments].concat()));
    let ready = serde_json::from_str(&server.line(LIMIT_S)).expect("the line is JSON");
    (server, ready)
}

#[test]
fn wrong_settings_of_a_copy_change_nothing() {
    let bucket = Bucket::start();
    let url = bucket.url("home");
    place(&["--copy", &url]).start().stop();
    let other_key = || with_credentials().with_variable("LARDER_COPY_KEY", KEY.replace('0', "1").leak());
    let stranger = place(&[]).with_variable("AWS_ACCESS_KEY_ID", "GK000000000000000000000000");
    let empty = bucket.url("empty");
    let no_bucket = url.replace("//larder/", "//other/");
    for (place, arguments, expected) in [
        (Place::new().with_variable("AWS_ACCESS_KEY_ID", ""), ["--copy", &empty], "needs credentials"),
        (stranger, ["--copy", &empty], "AWS_ACCESS_KEY_ID"),
        (place(&[]), ["--copy", &no_bucket], "s3://other/home"),
        (place(&[]), ["--copy", &url], "holds a drive already"),
        (other_key(), ["--copy", &url], "holds a drive already"),
        (other_key(), ["--from", &url], "key"),
        (with_credentials(), ["--from", &url], "needs the key"),
        (place(&[]), ["--from", &empty], "no copy"),
        (place(&[]), ["--at", "2h"], "needs --from"),
    ] {
        let refused = place.run(&[&SERVE[..], &arguments].concat(), LIMIT_S);
        assert!(refused.code() > 0 && refused.stderr.contains(expected), "{expected}: {refused}");
        let left = fs::read_dir(place.data()).into_iter().flatten().flatten().map(|entry| entry.file_name());
        assert_eq!(left.filter(|name| name != "lock").count(), 0, "{refused}");
    }
    let own = place(&[]);
    own.start().stop();
    let refused = own.run(&[&SERVE[..], &["--from", &url]].concat(), LIMIT_S);
    assert!(refused.code() == 1 && refused.stderr.contains("holds a drive already"), "{refused}");
}

#[test]
fn the_key_is_shown_once_and_brings_the_drive_back() {
    if let Some(why) = lacking(false, &["script"]) {
        return skip(&why);
    }
    let (bucket, _) = bucket_in_memory();
    let url = bucket.url("home");
    let home = with_credentials();
    let server = home.start();
    put(&mut server.client(), "letter", b"older than the copy");
    server.stop();
    // This start fails after it has opened the store.
    fs::write(home.data().join("tls-cert.pem"), "damaged").expect("the file is written");
    let failed = home.run(&[&SERVE[..], &["--copy", &url, "--tls-self-signed"]].concat(), LIMIT_S);
    assert!(failed.code() > 0 && home.data().join("copy-state").exists(), "{failed}");
    fs::remove_file(home.data().join("tls-cert.pem")).expect("the file is removed");
    let (server, ready) = start(&home, &["--copy", &url]);
    let key = ready["copy_key"].as_str().expect("the key is shown");
    copy(&home, "send");
    for name in ["copy-key", "copy.json"] {
        assert_eq!(fs::metadata(home.data().join(name)).expect(name).permissions().mode() & 0o777, 0o600);
    }
    for command in [&["status", "--json"][..], &["copy", "status"], &["doctor"]] {
        let shown = home.run(command, LIMIT_S).stdout;
        assert!(!shown.contains(key) && !shown.contains(Bucket::SECRET), "{shown}");
    }
    drop(server);
    let home = home.with_variable("AWS_ACCESS_KEY_ID", "");
    assert_eq!(copy(&home, "send")["unsent_bytes"], 0, "a command needs neither settings nor a server");
    let (server, again) = start(&home, &["--copy", "s3://larder/home"]);
    assert!(again["copy"] == ready["copy"] && again["copy_key"].is_null(), "{again}");
    drop(server);

    let next = with_credentials();
    let restore = next.command(&[&SERVE[..], &["--from", &url, "--daemon"]].concat());
    process::start(&mut on_terminal(&restore)).feed(format!("{key}\n").as_bytes()).finish(LIMIT_S).ok();
    let pid = next.json(&["status"], LIMIT_S)["pid"].as_i64().expect("it runs in the background");
    process::signal(pid as i32, libc::SIGKILL);
    assert!(soon(|| next.run(&["status", "--json"], LIMIT_S).stdout.contains("\"running\":false")));
    assert_eq!(get(&mut next.start().client(), "letter"), b"older than the copy");
}

#[test]
fn a_server_starts_works_and_stops_without_its_bucket() {
    let bucket = Bucket::start();
    let url = bucket.url("home");
    let home = place(&["--copy", &url, "--copy-lag", "1s"]);
    let server = home.start();
    copy(&home, "send");
    bucket.pause();
    put(&mut server.client(), "first", b"while it hangs");
    server.stop();
    assert!(home.log().contains("not in the copy yet"), "{}", home.log());

    bucket.kill();
    let server = home.start();
    put(&mut server.client(), "second", b"while it is away");
    assert!(soon(|| state(&home)["error"].is_string()), "{}", state(&home));
    assert_eq!(home.run(&["copy", "status"], LIMIT_S).code(), 1);
    assert_eq!(server.client().metric("larder_copy_failing"), 1);
    assert!(warnings(&mut server.client()).contains(&"copy_late".into()));
    server.client().ok("GET", "/healthz", &[], b"");
    bucket.restart();
    assert!(soon(|| state(&home)["unsent_bytes"] == 0), "{}", state(&home));
    server.kill();
    assert!(home.log().matches("copy not updated").count() <= 2, "one for each start: {}", home.log());

    let next = place(&["--from", &url]);
    let server = next.start();
    assert_eq!(get(&mut server.client(), "first"), b"while it hangs");
    assert_eq!(get(&mut server.client(), "second"), b"while it is away");
    server.stop();
}

/// Inverts a byte where `part` is in the log.
fn damage(place: &Place, part: &[u8]) {
    let segments = fs::read_dir(place.data().join("segments")).expect("there are segments").flatten();
    let found = segments.map(|entry| entry.path()).find_map(|path| {
        let start = fs::read(&path).ok()?.windows(part.len()).position(|bytes| bytes == part)?;
        Some((path, start as u64))
    });
    let (path, start) = found.expect("random bytes are stored as they are");
    let file = fs::File::options().write(true).open(path).expect("the segment opens");
    file.write_all_at(&[!part[0]], start).expect("the byte is written");
}

#[test]
fn damage_on_the_disk_repairs_itself_from_the_copy() {
    let (bucket, _) = bucket_in_memory();
    let home = place(&["--copy", &bucket.url("home")]);
    let mut random = Random::seeded();
    let [read, scrubbed] = [0; 2].map(|_| random.bytes(MIB));
    let server = home.start();
    put(&mut server.client(), "read", &read);
    put(&mut server.client(), "scrubbed", &scrubbed);
    server.stop();
    damage(&home, &read[1000..1032]);
    damage(&home, &scrubbed[1000..1032]);
    let server = home.start();
    assert!(get(&mut server.client(), "read") == read);
    home.run(&["admin", "scrub"], LIMIT_S).ok();
    // The server hashes files by itself, and two readers of one chunk may both repair it.
    assert!(server.client().metric("larder_copy_repaired_chunks_total") >= 2);
    bucket.kill();
    assert!(get(&mut server.client(), "scrubbed") == scrubbed);
}

#[test]
fn a_drive_that_leaves_its_copy_has_everything_again() {
    let (bucket, objects) = bucket_in_memory();
    let home =
        place(&[]).configured(&format!("copy = {:?}\ncopy-local-size = \"64MiB\"", bucket.url("home")));
    let film = Random::seeded().bytes(10 * MIB);
    let server = home.start();
    put(&mut server.client(), "film", &film);
    copy(&home, "send");
    assert!(copy(&home, "evict")["evicted_bytes"].as_u64() > Some(4 << 20), "{}", state(&home));
    assert_eq!(copy(&home, "prune")["deleted_objects"], 0);
    assert_eq!(home.run(&["copy", "stop"], LIMIT_S).code(), 2, "it has to be confirmed");
    home.json(&["copy", "stop", "--yes"], LIMIT_S);
    let names = objects.names("");
    put(&mut server.client(), "letter", b"in no copy");
    assert!(state(&home).is_null() && !home.data().join("copy.json").exists());
    server.stop();
    assert_eq!(objects.names(""), names);

    bucket.kill();
    let home = home.configured("");
    let server = home.start();
    assert!(get(&mut server.client(), "film") == film);
    home.run(&["admin", "scrub"], LIMIT_S).ok();
    server.stop();
}
