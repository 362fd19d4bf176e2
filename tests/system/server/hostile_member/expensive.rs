//! Attacks with short requests that cause much work: deep folders, chains of symlinks, many rules and many
//! locks.

use super::answers::{entry, make};
use super::locks::{EXCLUSIVE, lock};
use super::target::Target;
use crate::support::http::{Client, JSON};
use larder_testkit::load::assert_within;
use std::time::{Duration, Instant};

/// Number of nested folders.
const DEPTH: usize = 1000;
/// Number of rules of a device: the most that the cost limit admits of the pattern below.
const RULES: usize = 95;
/// Number of symlinks, each of which leads to the next.
const LINKS: usize = 40;
/// Number of lists in an If header: the maximum.
const LISTS: usize = 1000;
/// Number of shared locks on one folder, and of files in it.
const LOCKS: usize = 100;
/// Time limit of such a request on an idle machine.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Creates nested folders, all with the same name, as a device of the editor. Returns the path of the
/// deepest.
fn deep_folder(target: &Target, name: &str) -> String {
    let folders = |first: u64| {
        let parents = std::iter::once(1).chain(first..);
        let folder = |(id, parent)| entry(id, parent, name, r#""kind":"folder""#);
        (first..first + DEPTH as u64).zip(parents).map(folder).collect()
    };
    assert_eq!(make(target, folders), DEPTH);
    format!("/dav/home/{}", format!("{name}/").repeat(DEPTH))
}

/// Sends a request, and returns status and text of the answer, which must arrive in time.
fn ask(client: &mut Client, method: &str, path: &str, headers: &[(&str, &str)]) -> (u16, String) {
    let started = Instant::now();
    let answer = client.send(method, path, headers, b"").expect("the server answers");
    println!("{method}: {} after {:?}", answer.status, started.elapsed());
    assert_within(started.elapsed(), ANSWER_MAX, method);
    (answer.status, answer.text())
}

#[test]
fn rules_are_matched_once_for_each_name_of_a_deep_path() {
    let target = Target::new();
    // The names nearly match the pattern, so that every rule reads each name to its end.
    let deep = deep_folder(&target, "baaaaaaaa");
    let (mut device, _) = target.device(&mut target.viewer());
    let body =
        serde_json::json!({ "text": "exclude **/*aaaaaaaab*\n".repeat(RULES), "version": 0 }).to_string();
    device.ok("PUT", "/api/v1/projects/home/devices/current/rules", &[JSON], body.as_bytes());
    for (method, depth, status) in [("PROPFIND", "0", 207), ("OPTIONS", "0", 200), ("PROPFIND", "1", 207)] {
        assert_eq!(ask(&mut device, method, &deep, &[("Depth", depth)]).0, status, "{method}");
    }
    target.attack(|target| {
        assert_eq!(target.ask_and_leave(&device, &format!("PROPFIND {deep}\nDepth: 0"), ""), 207);
        assert_eq!(target.ask_and_leave(&device, "PROPFIND /dav/home/\nDepth: infinity", ""), 207);
        assert_eq!(target.ask_and_leave(&device, &format!("GET {deep}"), ""), 200);
    });
}

#[test]
fn links_and_conditions_share_a_limit_of_steps() {
    let target = Target::new();
    let links = |first: u64| {
        let up = "../".repeat(1360);
        let link = |n| {
            let rest = format!(r#""kind":"symlink","target":"{up}l{}""#, n + 1);
            entry(first + n as u64, 1, &format!("l{n}"), &rest)
        };
        (0..LINKS).map(link).collect()
    };
    assert_eq!(make(&target, links), LINKS);
    // Each tag is another URL of the same symlink.
    let lists: String = (0..LISTS).map(|n| format!("</dav/home/l0?{n}> (<a>) ")).collect();
    let mut viewer = target.viewer();
    // Requests that only read ignore If.
    let headers = [("Lock-Token", "<a>"), ("If", lists.trim())];
    let (status, text) = ask(&mut viewer, "UNLOCK", "/dav/home/", &headers);
    assert_eq!(status, 400, "{text}");
    assert!(text.contains("use fewer conditions in If"), "{text}");
    target.attack(|target| {
        let head = format!("UNLOCK /dav/home/\nLock-Token: <a>\nIf: {lists}");
        assert_eq!(target.ask_and_leave(&viewer, &head, ""), 400);
        assert_eq!(target.ask_and_leave(&viewer, "PROPFIND /dav/home/\nDepth: 1", ""), 207);
    });
}

#[test]
fn locks_above_a_listing_are_checked_once() {
    let target = Target::new();
    let deep = deep_folder(&target, "d");
    let mut editor = target.editor();
    for n in 0..LOCKS {
        editor.ok("PUT", &format!("{deep}{n}"), &[], b"");
    }
    let shared = EXCLUSIVE.replace("exclusive", "shared");
    let tokens: Vec<String> = (0..LOCKS)
        .map(|_| {
            let taken = lock(&mut editor, &deep, &shared, "infinity");
            taken.header("lock-token").expect("there is a token").to_owned()
        })
        .collect();
    let mut viewer = target.viewer();
    let (status, listed) = ask(&mut viewer, "PROPFIND", &deep, &[("Depth", "1")]);
    assert_eq!(status, 207);
    let root = format!("<D:lockroot><D:href>{deep}</D:href></D:lockroot>");
    assert_eq!(listed.matches(&root).count(), LOCKS * (LOCKS + 1), "each lock at each entry");
    let carried: String = tokens.iter().map(|token| format!("({token}) ")).collect();
    assert_eq!(ask(&mut editor, "PROPFIND", &deep, &[("Depth", "0"), ("If", carried.trim())]).0, 207);
    target.attack(|target| {
        assert_eq!(target.ask_and_leave(&viewer, &format!("PROPFIND {deep}\nDepth: 1"), ""), 207);
    });
}
