//! Attacks with rules: a viewer sets rules for a device that are as expensive to match as possible.

use super::target::Target;
use crate::support::http::JSON;
use larder_testkit::load::assert_within;
use std::io::Write;
use std::time::{Duration, Instant};

/// Number of rules of a device: the most that the cost limit admits of the pattern below.
const RULES: usize = 88;
/// Number of files in a folder, with names of 244 bytes.
const FILES: usize = 1000;
/// Time limit of a listing of them on an idle machine.
const LISTING_MAX: Duration = Duration::from_millis(200);
/// Number of simultaneous listings. The server notices only at the first write that a client has
/// disconnected, so each costs one batch.
const LISTINGS: usize = 8;

#[test]
fn rules_of_a_viewers_device_do_not_delay_others() {
    let target = Target::new();
    let mut owner = target.owner();
    owner.ok("MKCOL", "/dav/home/big/", &[], b"");
    for n in 0..FILES {
        owner.ok("PUT", &format!("/dav/home/big/{}{n:04}", "a".repeat(240)), &[], b"");
    }
    let (mut device, _) = target.device(&mut target.viewer());
    let near = format!("exclude **/*{}b\n", "a".repeat(40));
    let update = |count| serde_json::json!({ "text": near.repeat(count), "version": 0 }).to_string();
    let url = "/api/v1/projects/home/devices/current/rules";
    let refused = device.send("PUT", url, &[JSON], update(RULES + 1).as_bytes()).expect("the server answers");
    assert_eq!(refused.status, 400);
    device.ok("PUT", url, &[JSON], update(RULES).as_bytes());
    let mut listing = || {
        let started = Instant::now();
        let listed = device.ok("PROPFIND", "/dav/home/big/", &[("Depth", "1")], b"").text();
        assert_eq!(listed.matches("<D:response>").count(), FILES + 1);
        started.elapsed()
    };
    let fastest = (0..5).map(|_| listing()).min().expect("there is at least one listing");
    println!("{fastest:?} for {FILES} names and {RULES} rules");
    assert_within(fastest, LISTING_MAX, "a listing");
    let authorization = device.authorization().to_owned();
    target.attack(|target| {
        let address = target.server.address();
        let asked: Vec<_> = (0..LISTINGS)
            .map(|_| {
                let mut stream = crate::support::http::connect(address).expect("the client connects");
                let head = format!(
                    "PROPFIND /dav/home/big/ HTTP/1.1\r\nHost: {address}\r\n\
                     Authorization: {authorization}\r\nDepth: 1\r\n\r\n"
                );
                stream.get_mut().write_all(head.as_bytes()).expect("the data is sent");
                stream
            })
            .collect();
        drop(asked);
    });
}
