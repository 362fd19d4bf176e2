//! Attacks with small requests that are expensive to process: deep folders, symlink chains, many
//! rules and many locks.

use super::amplification::{entry, push_entries};
use super::locks::{EXCLUSIVE, lock};
use super::target::Target;
use crate::support::http::{Client, JSON};
use std::time::Duration;

/// Number of nested folders.
const DEPTH: usize = 1000;
/// Number of rules for a device. This is the maximum that the cost limit allows for the pattern
/// below.
const RULES: usize = 95;
/// Number of symlinks, each of which leads to the next.
const LINKS: usize = 40;
/// The maximum number of lists allowed in an If header.
const LISTS: usize = 1000;
/// Number of shared locks on one folder, and of files in it.
const LOCKS: usize = 100;
/// Maximum CPU time that the server may spend on one of these requests.
const CPU_BUDGET: Duration = Duration::from_secs(1);

/// Creates nested folders, all with the same name, as one of the editor's devices. Returns the
/// deepest path.
fn deep_folder(target: &Target, name: &str) -> String {
    let folders = |first: u64| {
        let parents = std::iter::once(1).chain(first..);
        let folder = |(id, parent)| entry(id, parent, name, r#""kind":"folder""#);
        (first..first + DEPTH as u64)
            .zip(parents)
            .map(folder)
            .collect()
    };
    assert_eq!(push_entries(target, folders), DEPTH);
    format!("/dav/home/{}", format!("{name}/").repeat(DEPTH))
}

/// Sends a request, which must stay within [`CPU_BUDGET`]. Returns its status and body.
fn cheap_request(
    target: &Target,
    client: &mut Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> (u16, String) {
    let response = target.assert_cpu_budget(CPU_BUDGET, || {
        client
            .send(method, path, headers, b"")
            .expect("the server responds")
    });
    (response.status, response.text())
}

#[test]
fn rules_are_matched_once_per_component_of_a_deep_path() {
    let target = Target::new();
    // The names nearly match the pattern, so that every rule reads each name to its end.
    let deep = deep_folder(&target, "baaaaaaaa");
    let (mut device, _) = target.device(&mut target.viewer());
    let body =
        serde_json::json!({ "text": "exclude **/*aaaaaaaab*\n".repeat(RULES), "version": 0 })
            .to_string();
    device.ok(
        "PUT",
        "/api/v1/projects/home/devices/current/rules",
        &[JSON],
        body.as_bytes(),
    );
    for (method, depth, status) in [
        ("PROPFIND", "0", 207),
        ("OPTIONS", "0", 200),
        ("PROPFIND", "1", 207),
    ] {
        assert_eq!(
            cheap_request(&target, &mut device, method, &deep, &[("Depth", depth)]).0,
            status,
            "{method}"
        );
    }
    target.attack(|target| {
        assert_eq!(
            target.send_and_abandon(&device, &format!("PROPFIND {deep}\nDepth: 0"), ""),
            207
        );
        assert_eq!(
            target.send_and_abandon(&device, "PROPFIND /dav/home/\nDepth: infinity", ""),
            207
        );
        assert_eq!(
            target.send_and_abandon(&device, &format!("GET {deep}"), ""),
            200
        );
    });
}

#[test]
fn symlinks_and_if_conditions_share_one_step_limit() {
    let target = Target::new();
    let links = |first: u64| {
        let up = "../".repeat(1360);
        let link = |n| {
            let rest = format!(r#""kind":"symlink","target":"{up}l{}""#, n + 1);
            entry(first + n as u64, 1, &format!("l{n}"), &rest)
        };
        (0..LINKS).map(link).collect()
    };
    assert_eq!(push_entries(&target, links), LINKS);
    // Each resource tag is a different URL for the same symlink.
    let lists: String = (0..LISTS)
        .map(|n| format!("</dav/home/l0?{n}> (<a>) "))
        .collect();
    let mut viewer = target.viewer();
    // Use UNLOCK, because read-only requests ignore the If header.
    let headers = [("Lock-Token", "<a>"), ("If", lists.trim())];
    let (status, text) = cheap_request(&target, &mut viewer, "UNLOCK", "/dav/home/", &headers);
    assert_eq!(status, 400, "{text}");
    assert!(text.contains("use fewer conditions in If"), "{text}");
    target.attack(|target| {
        let head = format!("UNLOCK /dav/home/\nLock-Token: <a>\nIf: {lists}");
        assert_eq!(target.send_and_abandon(&viewer, &head, ""), 400);
        assert_eq!(
            target.send_and_abandon(&viewer, "PROPFIND /dav/home/\nDepth: 1", ""),
            207
        );
    });
}

#[test]
fn ancestor_locks_are_checked_once_per_listing() {
    let target = Target::new();
    let deep = deep_folder(&target, "d");
    let mut editor = target.editor();
    for n in 0..LOCKS {
        editor.ok("PUT", &format!("{deep}{n}"), &[], b"");
    }
    let shared = EXCLUSIVE.replace("exclusive", "shared");
    let tokens: Vec<String> = (0..LOCKS)
        .map(|_| {
            let response = lock(&mut editor, &deep, &shared, "infinity");
            response
                .header("lock-token")
                .expect("there is a token")
                .to_owned()
        })
        .collect();
    let mut viewer = target.viewer();
    let (status, listed) =
        cheap_request(&target, &mut viewer, "PROPFIND", &deep, &[("Depth", "1")]);
    assert_eq!(status, 207);
    let root = format!("<D:lockroot><D:href>{deep}</D:href></D:lockroot>");
    assert_eq!(
        listed.matches(&root).count(),
        LOCKS * (LOCKS + 1),
        "every entry shows every lock"
    );
    let if_header: String = tokens.iter().map(|token| format!("({token}) ")).collect();
    assert_eq!(
        cheap_request(
            &target,
            &mut editor,
            "PROPFIND",
            &deep,
            &[("Depth", "0"), ("If", if_header.trim())]
        )
        .0,
        207
    );
    target.attack(|target| {
        assert_eq!(
            target.send_and_abandon(&viewer, &format!("PROPFIND {deep}\nDepth: 1"), ""),
            207
        );
    });
}
