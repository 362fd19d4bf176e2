//! Attacks with copies: one short request creates as many nodes as a folder has.

use super::answers::{entry, make};
use super::target::Target;
use std::time::{Duration, Instant};

/// Number of nodes in the copied folder, more than one commit copies.
const NODES: usize = 5000;
/// Number of copies that are requested at the same time.
const COPIES: usize = 16;
/// Maximum duration of the attack: much less than all copies take. On a fast machine, it is that of one copy.
const STAY_MAX: Duration = Duration::from_millis(100);
/// Number of attacks. If the machine pauses during one of them, all its copies may be finished.
const ATTACKS: usize = 5;

/// Requests copies, and disconnects after `stay`. Returns how many copies were finished. Nothing may be left
/// of the others.
fn finished(target: &Target, attack: usize, stay: Duration) -> usize {
    let editor = target.editor();
    let path = |number: usize| format!("/dav/home/copy{attack}-{number}");
    target.attack(|target| {
        let copy = |number| format!("COPY /dav/home/big/\nDestination: {}", path(number));
        let asked: Vec<_> = (0..COPIES).map(|number| target.ask(&editor, &copy(number), "")).collect();
        // This is the duration of the attack; it waits for no event.
        let (_sender, never) = std::sync::mpsc::channel::<()>();
        let _ = never.recv_timeout(stay);
        drop(asked);
    });
    let mut owner = target.owner();
    let is_there = |number: &usize| {
        let path = format!("{}/", path(*number));
        let listed = owner.send("PROPFIND", &path, &[("Depth", "1")], b"").expect("the server answers");
        let is_there = listed.status != 404;
        assert!(
            !is_there || listed.text().matches("<D:response>").count() == NODES + 1,
            "{path} is not whole"
        );
        is_there
    };
    (0..COPIES).filter(is_there).count()
}

#[test]
fn abandoned_copies_delay_no_user_and_leave_nothing() {
    let target = Target::new();
    let nodes = |first: u64| {
        let folder = |id, parent, name: &str| entry(id, parent, name, r#""kind":"folder""#);
        let inside = (first + 1..=first + NODES as u64).map(|id| folder(id, first, &id.to_string()));
        std::iter::once(folder(first, 1, "big")).chain(inside).collect()
    };
    assert_eq!(make(&target, nodes), NODES + 1);
    let started = Instant::now();
    target.owner().ok("COPY", "/dav/home/big/", &[("Destination", "/dav/home/first")], b"");
    let stay = started.elapsed().min(STAY_MAX);
    let is_abandoned = |attack| finished(&target, attack, stay) < COPIES;
    assert!((0..ATTACKS).any(is_abandoned), "no copy was abandoned");
    let deleted = target.place.json(&["deleted"], 60);
    assert_eq!(deleted["deleted"].as_array().map(Vec::len), Some(0), "{deleted}");
}
