//! COPY attacks: one small request creates as many nodes as the source folder contains.

use super::amplification::{entry, push_entries};
use super::target::Target;
use std::time::{Duration, Instant};

/// Number of nodes in the source folder, which is more than a single commit copies.
const NODES: usize = 5000;
/// Number of copies that are requested at the same time.
const COPIES: usize = 16;
/// Maximum duration of the attack, much shorter than all copies take together. On a fast machine,
/// the attack lasts only as long as one copy.
const MAX_ATTACK_DURATION: Duration = Duration::from_millis(100);
/// Maximum number of attempts. If the machine stalls during an attack, all of its copies may
/// complete.
const MAX_ATTEMPTS: usize = 5;

/// Requests copies and disconnects after `duration`. Returns how many copies completed. The others
/// must leave nothing behind.
fn count_completed_copies(target: &Target, attack: usize, duration: Duration) -> usize {
    let editor = target.editor();
    let path = |number: usize| format!("/dav/home/copy{attack}-{number}");
    target.attack(|target| {
        let copy = |number| format!("COPY /dav/home/big/\nDestination: {}", path(number));
        let connections: Vec<_> = (0..COPIES)
            .map(|number| target.send_unread(&editor, &copy(number), ""))
            .collect();
        // Sleep for the duration of the attack. There is no event to wait for.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(duration);
        drop(connections);
    });
    let mut owner = target.owner();
    let exists = |number: &usize| {
        let path = format!("{}/", path(*number));
        let listed = owner
            .send("PROPFIND", &path, &[("Depth", "1")], b"")
            .expect("the server responds");
        let exists = listed.status != 404;
        assert!(
            !exists || listed.text().matches("<D:response>").count() == NODES + 1,
            "{path} is incomplete"
        );
        exists
    };
    (0..COPIES).filter(exists).count()
}

#[test]
fn abandoned_copies_delay_nobody_and_leave_nothing_behind() {
    let target = Target::new();
    let nodes = |first: u64| {
        let folder = |id, parent, name: &str| entry(id, parent, name, r#""kind":"folder""#);
        let inside =
            (first + 1..=first + NODES as u64).map(|id| folder(id, first, &id.to_string()));
        std::iter::once(folder(first, 1, "big"))
            .chain(inside)
            .collect()
    };
    assert_eq!(push_entries(&target, nodes), NODES + 1);
    let started = Instant::now();
    target.owner().ok(
        "COPY",
        "/dav/home/big/",
        &[("Destination", "/dav/home/first")],
        b"",
    );
    let duration = started.elapsed().min(MAX_ATTACK_DURATION);
    let is_abandoned = |attack| count_completed_copies(&target, attack, duration) < COPIES;
    assert!((0..MAX_ATTEMPTS).any(is_abandoned), "no copy was abandoned");
    let deleted = target.env.json(&["deleted"], 60);
    assert_eq!(
        deleted["deleted"].as_array().map(Vec::len),
        Some(0),
        "{deleted}"
    );
}
