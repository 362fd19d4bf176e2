//! Selective sync attacks: a viewer gives a device rules that are as expensive to match as
//! possible.

use super::target::Target;
use crate::support::http::JSON;
use std::io::Write;
use std::time::Duration;

/// Number of rules for a device. This is the maximum that the cost limit allows for the pattern
/// below.
const RULES: usize = 88;
/// Number of files in a folder, with names of 244 bytes.
const FILES: usize = 1000;
/// Maximum CPU time that the server may spend on one listing. The cost limit for rules was chosen
/// to allow 0.4 ms per name, and a matcher that is not linear takes seconds.
const CPU_BUDGET_PER_LISTING: Duration = Duration::from_millis(400);
/// Number of concurrent listings. The server detects a disconnect only when it first writes to the
/// connection, so each abandoned listing still costs one batch of entries.
const LISTINGS: usize = 8;

#[test]
fn expensive_device_rules_do_not_delay_others() {
    let target = Target::new();
    let mut owner = target.owner();
    owner.ok("MKCOL", "/dav/home/big/", &[], b"");
    for n in 0..FILES {
        owner.ok(
            "PUT",
            &format!("/dav/home/big/{}{n:04}", "a".repeat(240)),
            &[],
            b"",
        );
    }
    let (mut device, _) = target.device(&mut target.viewer());
    let near_miss_rule = format!("exclude **/*{}b\n", "a".repeat(40));
    let update = |count| {
        serde_json::json!({ "text": near_miss_rule.repeat(count), "version": 0 }).to_string()
    };
    let url = "/api/v1/projects/home/devices/current/rules";
    let rejected = device
        .send("PUT", url, &[JSON], update(RULES + 1).as_bytes())
        .expect("the server responds");
    assert_eq!(rejected.status, 400);
    device.ok("PUT", url, &[JSON], update(RULES).as_bytes());
    target.assert_cpu_budget(5 * CPU_BUDGET_PER_LISTING, || {
        for _ in 0..5 {
            let listed = device
                .ok("PROPFIND", "/dav/home/big/", &[("Depth", "1")], b"")
                .text();
            assert_eq!(listed.matches("<D:response>").count(), FILES + 1);
        }
    });
    let authorization = device.authorization().to_owned();
    target.attack(|target| {
        let address = target.server.address();
        let connections: Vec<_> = (0..LISTINGS)
            .map(|_| {
                let mut stream =
                    crate::support::http::connect(address).expect("the client connects");
                let head = format!(
                    "PROPFIND /dav/home/big/ HTTP/1.1\r\nHost: {address}\r\n\
                     Authorization: {authorization}\r\nDepth: 1\r\n\r\n"
                );
                stream
                    .get_mut()
                    .write_all(head.as_bytes())
                    .expect("the data is sent");
                stream
            })
            .collect();
        drop(connections);
    });
}
