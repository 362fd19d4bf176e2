//! Tests what the server's limit for outgoing data covers.

use super::{TIMEOUT_SECS, backup, backup_env, bucket_in_memory, put};
use crate::support::rates::{MIB, Transfer, assert_rate_limited};
use larder_testkit::Random;

#[test]
fn backup_respects_the_servers_download_limit() {
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let server = home.start();
    home.run(&["limit", "--down", "1MiB/s"], TIMEOUT_SECS).ok();
    let film = Random::seeded().bytes(4 << 20);

    assert_rate_limited(MIB, || {
        vec![Transfer::measure(|| {
            put(&mut server.client(), "film", &film);
            backup(&home, "run");
            film.len()
        })]
    });
}

#[test]
fn an_exempt_lan_has_no_limit_but_a_tunnel_does() {
    let (bucket, _) = bucket_in_memory();
    let home = backup_env(&["--backup", &bucket.url("home")]);
    let server = home.start();
    let film = Random::seeded().bytes(4 << 20);
    let download = |headers: &[(&str, &str)]| {
        let response = server.client().ok("GET", "/dav/home/film", headers, b"");
        response.body.len()
    };

    // At this rate, each of these transfers would take an hour.
    home.run(
        &["limit", "--down", "1KiB/s", "--lan", "exempt"],
        TIMEOUT_SECS,
    )
    .ok();
    put(&mut server.client(), "film", &film);
    backup(&home, "run");
    assert_eq!(download(&[]), film.len());

    home.run(&["limit", "--down", "1MiB/s"], TIMEOUT_SECS).ok();
    assert_rate_limited(MIB, || {
        vec![Transfer::measure(|| {
            download(&[("X-Forwarded-For", "203.0.113.9")])
        })]
    });
}
