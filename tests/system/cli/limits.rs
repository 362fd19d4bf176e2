//! Tests `--limit-down`, `--limit-up` and `limit`: limits are kept and shared, and apply at once.

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::rates::{MIB, Transfer, assert_keeps};
use crate::support::server::{PASSWORD, Place};
use std::io::Read;
use std::net::SocketAddr;
use std::time::Instant;

fn limit(place: &Place, direction: &str, rate: &str) {
    place.run(&["limit", direction, rate], 60).ok();
}

/// Downloads `path` over `streams` connections at the same time.
fn downloads(server: SocketAddr, path: &str, streams: usize) -> Vec<Transfer> {
    downloads_of(server, path, &vec!["admin"; streams])
}

/// Downloads `path` at the same time, once for each of these users.
fn downloads_of(server: SocketAddr, path: &str, users: &[&str]) -> Vec<Transfer> {
    std::thread::scope(|scope| {
        let one = move |user: &str| {
            let mut client = Client::new(server, user, PASSWORD);
            Transfer::measure(|| client.drain(path) as usize)
        };
        let threads: Vec<_> = users.iter().map(|user| scope.spawn(move || one(user))).collect();
        threads.into_iter().map(|thread| thread.join().expect("the thread did not panic")).collect()
    })
}

#[test]
fn downloads_keep_the_limit_and_share_it() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    for (rate, per_s, streams, seconds) in [
        ("64KiB/s", MIB / 16.0, 1, 4.0),
        ("128KiB/s", MIB / 8.0, 8, 4.0),
        ("2MiB/s", 2.0 * MIB, 1, 3.0),
        ("20MiB/s", 20.0 * MIB, 8, 3.0),
        ("50MiB/s", 50.0 * MIB, 1, 2.0),
    ] {
        limit(&place, "--down", "off");
        let size = (per_s * seconds / streams as f64) as usize;
        client.ok("PUT", "/dav/home/file", &[], &vec![0x5a; size]);
        // Warm up the cache and the logins, so that the limit is measured and not the disk.
        downloads(server.address(), "/dav/home/file", streams);
        limit(&place, "--down", rate);
        assert_keeps(per_s, || downloads(server.address(), "/dav/home/file", streams));
    }
    assert!(server.stop().success());
}

#[test]
fn uploads_keep_the_limit() {
    let place = Place::new();
    let server = place.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/warm", &[], b"x");
    limit(&place, "--up", "5MiB/s");
    let body = vec![0x5a; 15 << 20];
    assert_keeps(5.0 * MIB, || {
        vec![Transfer::measure(|| {
            client.ok("PUT", "/dav/home/file", &[], &body);
            body.len()
        })]
    });
    assert!(server.stop().success());
}

#[test]
fn new_limits_apply_at_once_and_survive_a_restart() {
    let place = Place::new().with(&["--limit-up", "off"]);
    let server = place.start();
    let mut client = server.client();
    let size = 8 << 20;
    client.ok("PUT", "/dav/home/file", &[], &vec![0x5a; size]);
    // The change arrives during the download, which would take more than two minutes without it.
    limit(&place, "--down", "64KiB/s");
    let (download, head) = client.open("GET /dav/home/file", "");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    let started = Instant::now();
    limit(&place, "--down", "off");
    let arrived = std::io::copy(&mut download.take(size as u64), &mut std::io::sink());
    assert_eq!(arrived.expect("the download arrives"), size as u64);
    let rate = size as f64 / started.elapsed().as_secs_f64();
    assert!(rate > MIB / 4.0, "{rate}: the former limit still applies");
    limit(&place, "--down", "3MiB/s");
    assert!(server.stop().success());
    let server = place.start();
    assert_eq!(place.json(&["limit"], 60)["down"], "3MiB/s");
    assert!(server.stop().success());
    assert_eq!(place.run(&["limit", "--down", "fast"], 60).code(), 2);
}

#[test]
fn limits_follow_the_time_zone_of_the_server() {
    // 9 hours east of UTC, without summer time.
    let place = Place::new().with_variable("TZ", "XYZ-9");
    let server = place.start();
    let shown = |arguments: &[&str]| place.json(&[&["limit"], arguments].concat(), 60);
    let there = std::time::UNIX_EPOCH.elapsed().expect("the time is after 1970").as_secs() / 3600 + 9;
    let [past, coming] = [there + 18, there + 6].map(|hour| format!("{:02}:00", hour % 24));
    let inside = format!("{past}-{coming}");
    let outside = format!("{coming}-{past}");
    let now = |arguments: &[&str]| {
        let limits = shown(arguments);
        ["down_now", "up_now"].map(|key| limits[key].as_str().expect("there is a text").to_string())
    };
    assert_eq!(now(&["--down", "2MiB/s", "--window", &inside]), ["2MiB/s", "off"]);
    assert_eq!(shown(&[])["down"], format!("2MiB/s {inside}"), "not as it was typed");
    assert_eq!(now(&["--down", "2MiB/s", "--up", "1MiB/s", "--window", &outside]), ["off", "off"]);
    assert_eq!(now(&["--up", "1MiB/s"]), ["off", "1MiB/s"]);
    // In rclone's syntax, the upload rate comes before the download rate.
    let both = format!("{past},3M:2M {coming},off");
    assert_eq!(now(&["--down", &both, "--up", &both]), ["2MiB/s", "3MiB/s"]);
    let last = shown(&[]);
    for (arguments, place_of_mistake) in [
        (&["--down", "00:00,1M 25:00,off"][..], "\"25:00,off\" at character 10"),
        (&["--up", "1MiB/s", "--window", "mon-fry 08:00-18:00"], "\"mon-fry\" at character 1"),
        (&["--window", "08:00-18:00"], "--down, --up or --total"),
        (&["--up", "0"], "needs the times at which nothing moves"),
        (&["--up", "0", "--window", "08:00-18:00"], "a server cannot have a limit of 0"),
        (&["--down", "0", "--window", "08:00-18:00"], "only --up can be 0"),
    ] {
        let refused = place.run(&[&["limit"], arguments].concat(), 60);
        assert_eq!(refused.code(), 2, "{refused}");
        assert!(refused.stderr.contains(place_of_mistake), "{refused}");
    }
    assert_eq!(shown(&[]), last, "an invalid limit changed the settings");
    server.stop();
    let server = place.start();
    assert_eq!(shown(&[]), last, "the limit was lost at a restart");
    server.stop();
}

#[test]
fn a_user_has_a_limit_below_that_of_the_server() {
    let place = Place::new();
    let server = place.start();
    for user in ["ann", "ben"] {
        let added = &mut place.command(&["user", "add", user, "--role", "viewer", "--password-stdin"]);
        process::start(added).feed(PASSWORD.as_bytes()).finish(60).ok();
    }
    server.client().ok("PUT", "/dav/home/file", &[], &vec![0x5a; 4 << 20]);
    let address = server.address();
    let measure = |users: &[&str]| downloads_of(address, "/dav/home/file", users);
    measure(&["ann", "ben"]);
    place.run(&["limit", "--user", "ann", "--down", "2MiB/s"], 60).ok();
    // The limit applies to all connections of the user together. Other users are not affected.
    assert_keeps(2.0 * MIB, || measure(&["ann", "ann", "ben"]).into_iter().take(2).collect());
    let is_free = |_| {
        let both = measure(&["ann", "ben"]);
        both[1].rate() > 2.0 * both[0].rate()
    };
    assert!((0..10).any(is_free), "the limit of one user applies to another");
    limit(&place, "--down", "4MiB/s");
    assert_keeps(4.0 * MIB, || measure(&["ann", "ben"]));
    // Both directions share this limit: uploads leave less for downloads.
    limit(&place, "--down", "off");
    limit(&place, "--total", "4MiB/s");
    assert_keeps(4.0 * MIB, || {
        std::thread::scope(|scope| {
            let down = scope.spawn(|| measure(&["ben"]));
            let mut client = Client::new(address, "admin", PASSWORD);
            let body = vec![0x5a; 4 << 20];
            let up = Transfer::measure(|| {
                client.ok("PUT", "/dav/home/other", &[], &body);
                body.len()
            });
            down.join().expect("the thread did not panic").into_iter().chain([up]).collect()
        })
    });
    let shown = place.json(&["limit"], 60);
    assert_eq!((&shown["total"], &shown["users"]["ann"]["down"]), (&"4MiB/s".into(), &"2MiB/s".into()));
    server.stop();
    let server = place.start();
    assert_eq!(place.json(&["limit"], 60), shown, "the limits were lost at a restart");
    assert_eq!(place.json(&["limit", "--user", "ann"], 60)["down_now"], "2MiB/s");
    // A later user with the same name has no limit.
    place.run(&["user", "remove", "ann"], 60).ok();
    assert!(place.json(&["limit"], 60)["users"].is_null());
    for unknown in [["--user", "ann"], ["--device", "0123456789abcdef"]] {
        let refused = place.run(&[&["limit", "--up", "1MiB/s"][..], &unknown].concat(), 60);
        assert_eq!(refused.code(), 1, "{refused}");
    }
    server.stop();
}

#[test]
fn a_user_sets_a_limit_for_all_doors_together() {
    let place = Place::new();
    let server = place.start();
    let added = &mut place.command(&["user", "add", "ann", "--role", "viewer", "--password-stdin"]);
    process::start(added).feed(PASSWORD.as_bytes()).finish(60).ok();
    server.client().ok("PUT", "/dav/home/file", &[], &vec![0x5a; 4 << 20]);
    let address = server.address();
    downloads_of(address, "/dav/home/file", &["ann"]);
    let mut ann = Client::new(address, "ann", PASSWORD);
    let mut set = |limits: &str| {
        let answer = ann.send("POST", "/api/sync/bandwidth/limit", &[JSON], limits.as_bytes());
        answer.expect("the server answers").status
    };
    let shown = || place.json(&["limit", "--user", "ann"], 60)["down"].clone();

    assert_eq!(set(r#"{"download_speed_limit":2097152}"#), 200);
    assert_eq!(shown(), "2MiB/s");
    assert_keeps(2.0 * MIB, || {
        std::thread::scope(|scope| {
            let paths =
                ["/dav/home/file", "/api/projects/home/files/file", "/remote.php/dav/files/ann/home/file"];
            let threads = paths.map(|path| scope.spawn(move || downloads_of(address, path, &["ann"])));
            threads.into_iter().flat_map(|thread| thread.join().expect("the thread did not panic")).collect()
        })
    });
    // What the operator sets, the user cannot end.
    place.run(&["limit", "--user", "ann", "--down", "1MiB/s"], 60).ok();
    assert_eq!((set(r#"{"throttle_enabled":false}"#), shown()), (403, "1MiB/s".into()));
    place.run(&["limit", "--user", "ann", "--down", "off"], 60).ok();
    assert_eq!(set(r#"{"upload_speed_limit":5000}"#), 200);
    // The audit log has what the operator did, not how users limit themselves.
    let audit = place.json(&["admin", "audit", "--limit", "1"], 60);
    let newest = &audit["events"][0];
    assert_eq!((&newest["event"], &newest["object"]), (&"limits-changed".into(), &"ann".into()));
    // A later user with the same name has no limit, also if no command removed the earlier one.
    server.client().ok("DELETE", "/api/users/ann", &[], b"");
    server.client().ok("POST", "/api/users", &[JSON], br#"{"name":"ann"}"#);
    assert_eq!(place.json(&["limit", "--user", "ann"], 60)["up"], "off");
    server.stop();
}
