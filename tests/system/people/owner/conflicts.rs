//! Tests conflicts in a published folder whose owner has no mount.

use super::Sharing;
use crate::support::disk::text;
use crate::support::eventually;
use serde_json::json;
use std::fs;

const NOTE: &str = "/dav/home/shared/note";

#[test]
fn owner_without_a_mount_lists_and_resolves_a_conflict() {
    let sharing = Sharing::with_video(1000);
    let owner = &sharing.owner;
    let folder = sharing.folder.canonicalize().expect("the folder exists");
    fs::write(folder.join("note"), "old").expect("the file is written");
    let publisher = sharing.publish();
    let status = || owner.json(&["status"], 60);
    assert!(eventually(|| {
        let status = status();
        status["published"]["complete"] == true
            && status["unsent"]["changes"] == 0
            && sharing.has_file(NOTE)
    }));

    // The edit has to be queued first, because a scan skips a file that others have changed.
    owner.run(&["pause"], 60).ok();
    let read_bytes = || status()["published"]["read_bytes"].clone();
    let before_bytes = read_bytes();
    fs::write(folder.join("note"), "by the owner").expect("the file is written");
    assert!(eventually(
        || read_bytes() != before_bytes && status()["unsent"]["changes"] != 0
    ));
    sharing.server.client().ok("PUT", NOTE, &[], b"by a member");
    owner.run(&["resume"], 60).ok();

    let list = || owner.json(&["conflicts"], 60);
    let is_listed = || list()[0]["copy_by"]["user"] == "admin";
    assert!(eventually(is_listed), "{}", list());
    let conflicts = list();
    assert_eq!(conflicts.as_array().map(Vec::len), Some(1), "{conflicts}");
    assert_eq!(conflicts[0]["mount"], text(&folder));
    assert_eq!(conflicts[0]["path"], "/note");
    assert_eq!(owner.json(&["conflicts", text(&folder)], 60), conflicts);
    assert_eq!(
        owner.json(&["conflicts", text(&folder.join("2026"))], 60),
        json!([])
    );

    // The listed path of the copy is accepted, although the copy is only in the project.
    let copy = conflicts[0]["copy"].as_str().expect("there is a copy");
    let copy = format!("{}{copy}", folder.display());
    owner.run(&["conflicts", &copy, "--keep", "copy"], 60).ok();
    assert!(eventually(|| sharing.read(NOTE) == b"by the owner"));
    assert_eq!(list(), json!([]));

    drop(publisher);
    let output = owner.run(&["conflicts"], 60);
    assert_eq!(
        (output.code(), output.stdout.as_str()),
        (75, ""),
        "{output}"
    );
    assert!(output.stderr.contains(text(&folder)), "{output}");
}
