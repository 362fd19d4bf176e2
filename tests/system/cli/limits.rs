//! Tests `--limit-down`, `--limit-up` and `larder limit`: rate limits are enforced, are shared
//! fairly, and take effect immediately.

use crate::support::http::{Client, JSON};
use crate::support::process;
use crate::support::rates::{MIB, Transfer, assert_rate_limited};
use crate::support::server::{PASSWORD, TestEnv};
use std::io::Read;
use std::net::SocketAddr;

fn set_limit(env: &TestEnv, direction: &str, rate: &str) {
    env.run(&["limit", direction, rate], 60).ok();
}

/// Downloads `path` over `streams` connections at the same time.
fn downloads(server: SocketAddr, path: &str, streams: usize) -> Vec<Transfer> {
    downloads_as(server, path, &vec!["admin"; streams])
}

/// Downloads `path` at the same time, once for each of these users.
fn downloads_as(server: SocketAddr, path: &str, users: &[&str]) -> Vec<Transfer> {
    std::thread::scope(|scope| {
        let download_one = move |user: &str| {
            let mut client = Client::new(server, user, PASSWORD);
            Transfer::measure(|| client.drain(path) as usize)
        };
        let threads: Vec<_> = users
            .iter()
            .map(|user| scope.spawn(move || download_one(user)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("the thread did not panic"))
            .collect()
    })
}

#[test]
fn downloads_respect_and_share_the_limit() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    for (rate, bytes_per_sec, streams, seconds) in [
        ("64KiB/s", MIB / 16.0, 1, 4.0),
        ("128KiB/s", MIB / 8.0, 8, 4.0),
        ("2MiB/s", 2.0 * MIB, 1, 3.0),
        ("20MiB/s", 20.0 * MIB, 8, 3.0),
        ("50MiB/s", 50.0 * MIB, 1, 2.0),
    ] {
        set_limit(&env, "--down", "off");
        let size = (bytes_per_sec * seconds / streams as f64) as usize;
        client.ok("PUT", "/dav/home/file", &[], &vec![0x5a; size]);
        // Warm up the cache and the logins, so that the limit is measured and not the disk.
        downloads(server.address(), "/dav/home/file", streams);
        set_limit(&env, "--down", rate);
        assert_rate_limited(bytes_per_sec, || {
            downloads(server.address(), "/dav/home/file", streams)
        });
    }
    assert!(server.stop().success());
}

#[test]
fn uploads_respect_the_limit() {
    let env = TestEnv::new();
    let server = env.start();
    let mut client = server.client();
    client.ok("PUT", "/dav/home/warm", &[], b"x");
    set_limit(&env, "--up", "5MiB/s");
    let body = vec![0x5a; 15 << 20];
    assert_rate_limited(5.0 * MIB, || {
        vec![Transfer::measure(|| {
            client.ok("PUT", "/dav/home/file", &[], &body);
            body.len()
        })]
    });
    assert!(server.stop().success());
}

#[test]
fn new_limits_apply_immediately_and_survive_a_restart() {
    let env = TestEnv::new().with_args(&["--limit-up", "off"]);
    let server = env.start();
    let mut client = server.client();
    let size = 8 << 20;
    client.ok("PUT", "/dav/home/file", &[], &vec![0x5a; size]);
    // Lift the limit during the download, which would otherwise take more than half an hour.
    set_limit(&env, "--down", "4KiB/s");
    let (download, head) = client.open("GET /dav/home/file", "");
    assert!(head.starts_with("HTTP/1.1 200"), "{head}");
    set_limit(&env, "--down", "off");
    let received = std::io::copy(&mut download.take(size as u64), &mut std::io::sink());
    assert_eq!(received.expect("the download completes"), size as u64);
    set_limit(&env, "--down", "3MiB/s");
    assert!(server.stop().success());
    let server = env.start();
    assert_eq!(env.json(&["limit"], 60)["down"], "3MiB/s");
    assert!(server.stop().success());
    assert_eq!(env.run(&["limit", "--down", "fast"], 60).code(), 2);
}

#[test]
fn limits_follow_the_time_zone_of_the_server() {
    // UTC+9, without daylight saving time.
    let env = TestEnv::new().with_env_var("TZ", "XYZ-9");
    let server = env.start();
    let current_limits = |arguments: &[&str]| env.json(&[&["limit"], arguments].concat(), 60);
    let local_hour = std::time::UNIX_EPOCH
        .elapsed()
        .expect("the time is after 1970")
        .as_secs()
        / 3600
        + 9;
    let [past, future] =
        [local_hour + 18, local_hour + 6].map(|hour| format!("{:02}:00", hour % 24));
    let inside = format!("{past}-{future}");
    let outside = format!("{future}-{past}");
    let effective_rates = |arguments: &[&str]| {
        let limits = current_limits(arguments);
        ["down_now", "up_now"].map(|key| {
            limits[key]
                .as_str()
                .expect("the value is a string")
                .to_string()
        })
    };
    assert_eq!(
        effective_rates(&["--down", "2MiB/s", "--window", &inside]),
        ["2MiB/s", "off"]
    );
    assert_eq!(
        current_limits(&[])["down"],
        format!("2MiB/s {inside}"),
        "the limit should be shown as it was typed"
    );
    assert_eq!(
        effective_rates(&["--down", "2MiB/s", "--up", "1MiB/s", "--window", &outside]),
        ["off", "off"]
    );
    assert_eq!(effective_rates(&["--up", "1MiB/s"]), ["off", "1MiB/s"]);
    // In rclone's syntax, the upload rate comes before the download rate.
    let both = format!("{past},3M:2M {future},off");
    assert_eq!(
        effective_rates(&["--down", &both, "--up", &both]),
        ["2MiB/s", "3MiB/s"]
    );
    let last_valid_limits = current_limits(&[]);
    for (arguments, expected_error) in [
        (
            &["--down", "00:00,1M 25:00,off"][..],
            "\"25:00,off\" at character 10",
        ),
        (
            &["--up", "1MiB/s", "--window", "mon-fry 08:00-18:00"],
            "\"mon-fry\" at character 1",
        ),
        (&["--window", "08:00-18:00"], "--down, --up or --total"),
        (&["--up", "0"], "needs a time window in which to pause"),
        (
            &["--up", "0", "--window", "08:00-18:00"],
            "a server cannot have a limit of 0",
        ),
        (
            &["--down", "0", "--window", "08:00-18:00"],
            "only --up can be 0",
        ),
    ] {
        let rejected = env.run(&[&["limit"], arguments].concat(), 60);
        assert_eq!(rejected.code(), 2, "{rejected}");
        assert!(rejected.stderr.contains(expected_error), "{rejected}");
    }
    assert_eq!(
        current_limits(&[]),
        last_valid_limits,
        "an invalid limit changed the settings"
    );
    server.stop();
    let server = env.start();
    assert_eq!(
        current_limits(&[]),
        last_valid_limits,
        "the limit was lost on restart"
    );
    server.stop();
}

#[test]
fn user_limits_apply_within_the_server_limit() {
    let env = TestEnv::new();
    let server = env.start();
    for user in ["ann", "ben"] {
        let add_user =
            &mut env.command(&["user", "add", user, "--role", "viewer", "--password-stdin"]);
        process::start(add_user)
            .feed(PASSWORD.as_bytes())
            .finish(60)
            .ok();
    }
    server
        .client()
        .ok("PUT", "/dav/home/file", &[], &vec![0x5a; 4 << 20]);
    let address = server.address();
    let measure = |users: &[&str]| downloads_as(address, "/dav/home/file", users);
    measure(&["ann", "ben"]);
    env.run(&["limit", "--user", "ann", "--down", "2MiB/s"], 60)
        .ok();
    // The limit applies to all connections of the user together. Other users are not affected.
    assert_rate_limited(2.0 * MIB, || {
        measure(&["ann", "ann", "ben"])
            .into_iter()
            .take(2)
            .collect()
    });
    let is_unaffected = |_| {
        let both = measure(&["ann", "ben"]);
        both[1].rate() > 2.0 * both[0].rate()
    };
    assert!(
        (0..10).any(is_unaffected),
        "one user's limit applies to another"
    );
    set_limit(&env, "--down", "4MiB/s");
    assert_rate_limited(4.0 * MIB, || measure(&["ann", "ben"]));
    // Both directions share this limit: uploads leave less for downloads.
    set_limit(&env, "--down", "off");
    set_limit(&env, "--total", "4MiB/s");
    assert_rate_limited(4.0 * MIB, || {
        std::thread::scope(|scope| {
            let down = scope.spawn(|| measure(&["ben"]));
            let mut client = Client::new(address, "admin", PASSWORD);
            let body = vec![0x5a; 4 << 20];
            let up = Transfer::measure(|| {
                client.ok("PUT", "/dav/home/other", &[], &body);
                body.len()
            });
            down.join()
                .expect("the thread did not panic")
                .into_iter()
                .chain([up])
                .collect()
        })
    });
    let current_limits = env.json(&["limit"], 60);
    assert_eq!(
        (
            &current_limits["total"],
            &current_limits["users"]["ann"]["down"]
        ),
        (&"4MiB/s".into(), &"2MiB/s".into())
    );
    server.stop();
    let server = env.start();
    assert_eq!(
        env.json(&["limit"], 60),
        current_limits,
        "the limits were lost on restart"
    );
    assert_eq!(
        env.json(&["limit", "--user", "ann"], 60)["down_now"],
        "2MiB/s"
    );
    // Removing a user removes their limit, so that a later user with the same name does not inherit
    // it.
    env.run(&["user", "remove", "ann"], 60).ok();
    assert!(env.json(&["limit"], 60)["users"].is_null());
    for unknown in [["--user", "ann"], ["--device", "0123456789abcdef"]] {
        let rejected = env.run(&[&["limit", "--up", "1MiB/s"][..], &unknown].concat(), 60);
        assert_eq!(rejected.code(), 1, "{rejected}");
    }
    server.stop();
}

#[test]
fn user_limit_covers_all_frontends_combined() {
    let env = TestEnv::new();
    let server = env.start();
    let add_user =
        &mut env.command(&["user", "add", "ann", "--role", "viewer", "--password-stdin"]);
    process::start(add_user)
        .feed(PASSWORD.as_bytes())
        .finish(60)
        .ok();
    server
        .client()
        .ok("PUT", "/dav/home/file", &[], &vec![0x5a; 4 << 20]);
    let address = server.address();
    downloads_as(address, "/dav/home/file", &["ann"]);
    let mut ann = Client::new(address, "ann", PASSWORD);
    let mut set = |limits: &str| {
        let response = ann.send(
            "POST",
            "/api/sync/bandwidth/limit",
            &[JSON],
            limits.as_bytes(),
        );
        response.expect("the server responds").status
    };
    let current_limits = || env.json(&["limit", "--user", "ann"], 60)["down"].clone();

    assert_eq!(set(r#"{"download_speed_limit":2097152}"#), 200);
    assert_eq!(current_limits(), "2MiB/s");
    assert_rate_limited(2.0 * MIB, || {
        std::thread::scope(|scope| {
            let paths = [
                "/dav/home/file",
                "/api/projects/home/files/file",
                "/remote.php/dav/files/ann/home/file",
            ];
            let threads =
                paths.map(|path| scope.spawn(move || downloads_as(address, path, &["ann"])));
            threads
                .into_iter()
                .flat_map(|thread| thread.join().expect("the thread did not panic"))
                .collect()
        })
    });
    // A user cannot lift a limit that the operator set.
    env.run(&["limit", "--user", "ann", "--down", "1MiB/s"], 60)
        .ok();
    assert_eq!(
        (set(r#"{"throttle_enabled":false}"#), current_limits()),
        (403, "1MiB/s".into())
    );
    env.run(&["limit", "--user", "ann", "--down", "off"], 60)
        .ok();
    assert_eq!(set(r#"{"upload_speed_limit":5000}"#), 200);
    // The audit log records the operator's changes, but not limits that users set for themselves.
    let audit = env.json(&["admin", "audit", "--limit", "1"], 60);
    let newest = &audit["events"][0];
    assert_eq!(
        (&newest["event"], &newest["object"]),
        (&"limits-changed".into(), &"ann".into())
    );
    // A new user with the same name has no limit, even if the old user was removed through the API.
    server.client().ok("DELETE", "/api/users/ann", &[], b"");
    server
        .client()
        .ok("POST", "/api/users", &[JSON], br#"{"name":"ann"}"#);
    assert_eq!(env.json(&["limit", "--user", "ann"], 60)["up"], "off");
    server.stop();
}
