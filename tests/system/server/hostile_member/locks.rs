//! Attacks with locks: an editor takes as many as the server grants, on everything.

use super::target::Target;
use crate::support::http::{Answer, Client};
use std::time::Duration;

/// Body of a request for an exclusive lock.
pub const EXCLUSIVE: &str = "<D:lockinfo xmlns:D='DAV:'><D:lockscope><D:exclusive/></D:lockscope>\
    <D:locktype><D:write/></D:locktype><D:owner>mine</D:owner></D:lockinfo>";
/// Depth of the locked folder. Each check of a lock walks up from there.
const DEPTH: usize = 1000;
/// How often MKCOL and DELETE are sent for a measurement.
const TIMES: usize = 15;

/// Requests a lock.
pub fn lock(client: &mut Client, path: &str, body: &str, depth: &str) -> Answer {
    let headers = [("Depth", depth), ("Timeout", "Infinite"), ("Content-Type", "text/xml")];
    client.send("LOCK", path, &headers, body.as_bytes()).expect("the server answers")
}

/// Creates and deletes an empty folder repeatedly. Returns the CPU time of the server, because other programs
/// can delay the disk for seconds.
fn change(target: &Target) -> Duration {
    let mut owner = target.owner();
    let before = target.cpu();
    for _ in 0..TIMES {
        owner.ok("MKCOL", "/dav/home/empty/", &[], b"");
        owner.ok("DELETE", "/dav/home/empty/", &[], b"");
    }
    target.cpu() - before
}

#[test]
fn an_owner_can_remove_a_lock_on_the_whole_drive() {
    let target = Target::new();
    let mut owner = target.owner();
    owner.ok("MKCOL", "/dav/home/d/", &[], b"");
    owner.ok("PUT", "/dav/home/d/kept", &[], b"as it was");
    let put =
        |owner: &mut Client| owner.send("PUT", "/dav/home/d/kept", &[], b"new").expect("it answers").status;
    let taken = lock(&mut target.editor(), "/dav/home/", EXCLUSIVE, "infinity");
    assert_eq!((taken.status, put(&mut owner)), (200, 423));
    let token = taken.header("lock-token").expect("there is a token").to_owned();
    let mut viewer = target.viewer();
    assert_eq!(
        viewer.send("UNLOCK", "/dav/home/", &[("Lock-Token", &token)], b"").expect("it answers").status,
        403
    );
    owner.ok("UNLOCK", "/dav/home/d/", &[("Lock-Token", &token)], b"");
    assert_eq!(put(&mut owner), 204);

    let _ = lock(&mut target.editor(), "/dav/home/d/", EXCLUSIVE, "infinity");
    assert_eq!(put(&mut owner), 423);
    let ended = target.place.json(&["admin", "unlock", "/d/kept"], 60);
    assert_eq!((&ended[0]["user"], &ended[0]["path"]), (&"ed".into(), &"d".into()));
    assert_eq!(put(&mut owner), 204);
    let none = target.place.run(&["admin", "unlock", "/d/kept"], 60).ok();
    assert_eq!(none.stdout, "No locks\n");

    let _ = lock(&mut target.editor(), "/dav/home/d/", EXCLUSIVE, "infinity");
    target.place.run(&["user", "remove", "ed"], 60).ok();
    assert_eq!(put(&mut owner), 204, "locks go with their user");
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
    let without = change(&target);
    let taken = target.attack(|_| {
        (0..).map(|_| lock(&mut editor, &deep, &shared, "infinity").status).take_while(|s| *s == 200).count()
    });
    assert!((100..=1000).contains(&taken), "{taken} locks of one user");
    let with = change(&target);
    // A new client, because the attack may take longer than an idle connection stays open.
    let mut owner = target.owner();
    assert_eq!(lock(&mut target.device(&mut owner).0, "/dav/home/of-the-owner", EXCLUSIVE, "0").status, 200);
    println!("{TIMES} times MKCOL and DELETE: {without:?} without locks, {with:?} with {taken}");
    // Without an index of locks, 10,000 of them made one time take 12 s instead of 1 ms.
    assert!(with < without * 5 + Duration::from_secs(1), "{without:?} without locks, {with:?} with them");
}
