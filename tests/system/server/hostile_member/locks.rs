//! Lock attacks: an editor locks the whole drive, or takes as many locks as the server grants.

use super::target::Target;
use crate::support::http::{Client, TestResponse};
use std::time::Duration;

/// Body of a request for an exclusive lock.
pub const EXCLUSIVE: &str = "<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope>\
    <D:locktype><D:write/></D:locktype><D:owner>mine</D:owner></D:lockinfo>";
/// Depth of the locked folder. Each lock check walks up from there.
const DEPTH: usize = 1000;
/// Number of MKCOL and DELETE pairs per measurement.
const ITERATIONS: usize = 15;

/// Requests a lock.
pub fn lock(client: &mut Client, path: &str, body: &str, depth: &str) -> TestResponse {
    let headers = [
        ("Depth", depth),
        ("Timeout", "Infinite"),
        ("Content-Type", "text/xml"),
    ];
    client
        .send("LOCK", path, &headers, body.as_bytes())
        .expect("the server responds")
}

/// Repeatedly creates and deletes an empty folder. Returns the server's CPU time rather than wall
/// time, because other processes can stall the disk for seconds.
fn measure_write_cpu(target: &Target) -> Duration {
    let mut owner = target.owner();
    let before = target.cpu_time();
    for _ in 0..ITERATIONS {
        owner.ok("MKCOL", "/dav/home/empty/", &[], b"");
        owner.ok("DELETE", "/dav/home/empty/", &[], b"");
    }
    target.cpu_time() - before
}

#[test]
fn an_owner_can_remove_a_lock_on_the_whole_drive() {
    let target = Target::new();
    let mut owner = target.owner();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    owner.ok("PUT", "/dav/home/d/kept", &[], b"as it was");
    let put = |owner: &mut Client| {
        owner
            .send("PUT", "/dav/home/d/kept", &[], b"new")
            .expect("the server responds")
            .status
    };
    let response = lock(&mut target.editor(), "/dav/home/", EXCLUSIVE, "infinity");
    assert_eq!((response.status, put(&mut owner)), (200, 423));
    let token = response
        .header("lock-token")
        .expect("there is a token")
        .to_owned();
    let mut viewer = target.viewer();
    assert_eq!(
        viewer
            .send("UNLOCK", "/dav/home/", &[("Lock-Token", &token)], b"")
            .expect("the server responds")
            .status,
        403
    );
    owner.ok("UNLOCK", "/dav/home/d/", &[("Lock-Token", &token)], b"");
    assert_eq!(put(&mut owner), 204);

    let _ = lock(&mut target.editor(), "/dav/home/d/", EXCLUSIVE, "infinity");
    assert_eq!(put(&mut owner), 423);
    let removed = target.env.json(&["admin", "unlock", "/d/kept"], 60);
    assert_eq!(
        (&removed[0]["user"], &removed[0]["path"]),
        (&"ed".into(), &"d".into())
    );
    assert_eq!(put(&mut owner), 204);
    let none = target.env.run(&["admin", "unlock", "/d/kept"], 60).ok();
    assert_eq!(none.stdout, "No locks\n");

    let _ = lock(&mut target.editor(), "/dav/home/d/", EXCLUSIVE, "infinity");
    target.env.run(&["user", "remove", "ed"], 60).ok();
    assert_eq!(put(&mut owner), 204, "removing a user removes their locks");
}

#[test]
fn the_locks_of_one_user_do_not_slow_others_down() {
    let target = Target::new();
    let mut owner = target.owner();
    let mut editor = target.editor();
    let mut deep = "/dav/home/".to_owned();
    for _ in 0..DEPTH {
        deep += "d/";
        owner.ok("MKCOL", &deep, &[], b"");
    }
    let shared = EXCLUSIVE.replace("exclusive", "shared");
    let cpu_without_locks = measure_write_cpu(&target);
    let lock_count = target.attack(|_| {
        (0..)
            .map(|_| lock(&mut editor, &deep, &shared, "infinity").status)
            .take_while(|s| *s == 200)
            .count()
    });
    assert!(
        (100..=1000).contains(&lock_count),
        "one user got {lock_count} locks"
    );
    let cpu_with_locks = measure_write_cpu(&target);
    // Use a new client, because the attack may take longer than an idle connection stays open.
    let mut owner = target.owner();
    assert_eq!(
        lock(
            &mut target.device(&mut owner).0,
            "/dav/home/of-the-owner",
            EXCLUSIVE,
            "0"
        )
        .status,
        200
    );
    println!(
        "{ITERATIONS} times MKCOL and DELETE: {cpu_without_locks:?} without locks, {cpu_with_locks:?} \
         with {lock_count}"
    );
    // Before locks were indexed, 10,000 of them made one iteration take 12 s instead of 1 ms.
    assert!(
        cpu_with_locks < cpu_without_locks * 5 + Duration::from_secs(1),
        "{cpu_without_locks:?} without locks, {cpu_with_locks:?} with them"
    );
}
