//! Runs one table of two-sided scenarios against a mount and a synced folder. Both must end with
//! the same files, and every device must list the same conflicts, with the same names and authors.

use crate::support::disk::text;
use crate::support::eventually;
use crate::support::process;
use crate::support::server::{PASSWORD, TestEnv};
use crate::support::world::{World, push};
use serde_json::Value;
use std::fs;
use std::path::Path;

const TIMEOUT_SECS: u64 = 60;

/// The files with which each scenario starts.
const SETUP: &str = "mkdir -p d/s e; for f in a.txt d/x d/s/y e/z; do echo $WHO $f >$f; done";

const EDIT: &str = "echo $WHO >a.txt";
const SAVE: &str = "echo $WHO >new; mv new a.txt";
const VIM: &str = "mv a.txt a.txt~; echo $WHO >a.txt; rm a.txt~";
const EMACS: &str = "mv a.txt a.txt~; echo $WHO >a.txt";
const RENAME: &str = "mv a.txt b.txt";
const DELETE: &str = "rm a.txt";

const TWO_VERSIONS: &[&str] = &["content a.txt by admin, a (LABEL).txt by ben"];
const KEPT_EDIT: &[&str] = &["deleted a.txt by ben"];
const KEPT_RENAME: &[&str] = &["deleted b.txt by ben"];

/// The change that reaches the server first, Ben's change, and the conflicts that are listed.
const SCENARIOS: &[(&str, &str, &[&str])] = &[
    (EDIT, EDIT, TWO_VERSIONS),
    (EDIT, SAVE, TWO_VERSIONS),
    (EDIT, VIM, TWO_VERSIONS),
    (EDIT, EMACS, TWO_VERSIONS),
    (EDIT, RENAME, &[]),
    (EDIT, DELETE, &[]),
    (SAVE, EDIT, TWO_VERSIONS),
    (SAVE, SAVE, TWO_VERSIONS),
    (SAVE, VIM, TWO_VERSIONS),
    (SAVE, RENAME, KEPT_RENAME),
    (SAVE, DELETE, &[]),
    (VIM, EDIT, TWO_VERSIONS),
    (VIM, VIM, TWO_VERSIONS),
    (RENAME, EDIT, &[]),
    (RENAME, SAVE, KEPT_EDIT),
    (RENAME, VIM, KEPT_EDIT),
    (RENAME, RENAME, &[]),
    (RENAME, "mv a.txt c.txt", &[]),
    (RENAME, DELETE, &[]),
    (DELETE, EDIT, KEPT_EDIT),
    (DELETE, SAVE, KEPT_EDIT),
    (DELETE, VIM, KEPT_EDIT),
    (DELETE, RENAME, KEPT_RENAME),
    (DELETE, DELETE, &[]),
    (EDIT, "chmod 600 a.txt", &[]),
    ("echo same >a.txt", "echo same >a.txt", &[]),
    (
        "echo 1 >n",
        "echo 2 >n",
        &["content n by admin, n (LABEL) by ben"],
    ),
    ("mkdir n", "echo 2 >n", &["content n, n (LABEL) by ben"]),
    ("echo 1 >n", "mkdir n", &["content n by admin, n (LABEL)"]),
    ("mkdir n; echo 1 >n/1", "mkdir n; echo 2 >n/2", &[]),
    (
        "rm -r d",
        "echo 2 >d/x",
        &["deleted d", "deleted d/x by ben"],
    ),
    ("rm -r d", "echo 2 >d/s/n", &["deleted d/s"]),
    ("rm -r d", "mv a.txt d", &["deleted d"]),
    ("rm -r d", "mv d/x x", &["deleted x by ben"]),
    ("rm -r d", "mv d m", &["deleted m"]),
    ("mv d m", "rm -r d", &["deleted m"]),
    ("echo 1 >d/x", "rm -r d", &[]),
    ("mv d m", "echo 2 >d/x; echo 2 >d/n", &[]),
    ("mv d m", "mv d n", &[]),
    ("mv d e", "mv e d", &[]),
    (EMACS, EDIT, TWO_VERSIONS),
];

fn shell(dir: &Path, who: &str, script: &str) -> String {
    fs::create_dir_all(dir).expect("the folder is created");
    let script = format!("cd '{}'; WHO={who}; {script}", dir.display());
    process::ok("sh", &["-ec", &script], TIMEOUT_SECS).stdout
}

/// Replaces the labels of the conflict copies that Ben has made on `device` with `LABEL`.
fn without_labels(text: &str, device: &str) -> String {
    let prefix = format!("conflict from ben on {device}, ");
    let mut text = text.to_owned();
    while let Some(start) = text.find(&prefix) {
        text.replace_range(start..start + prefix.len() + "2027-01-02".len(), "LABEL");
    }
    text
}

/// Describes the conflicts of the scenario that Ben has played on `device`.
fn describe(conflicts: &Value, device: &str, number: usize) -> Vec<String> {
    let version = |path: &Value, by: &Value| {
        let path = path
            .as_str()?
            .strip_prefix(&format!("/{device}/{number}/"))?;
        Some(match by["user"].as_str() {
            Some("ben") if by["device"] != device => format!("{path} by {by}"),
            Some(user) => format!("{path} by {user}"),
            None => path.to_owned(),
        })
    };

    let mut lines = Vec::new();
    for conflict in conflicts.as_array().expect("there is a list") {
        let Some(file) = version(&conflict["path"], &conflict["by"]) else {
            continue;
        };
        let mut line = format!("{} {file}", conflict["over"].as_str().unwrap_or_default());
        if let Some(copy) = version(&conflict["copy"], &conflict["copy_by"]) {
            line += &format!(", {}", without_labels(&copy, device));
        }
        lines.push(line);
    }
    lines
}

fn run_with_password(env: &TestEnv, arguments: &[&str]) {
    process::start(env.command(arguments).arg("--password-stdin"))
        .feed(PASSWORD.as_bytes())
        .finish(TIMEOUT_SECS)
        .ok();
}

#[test]
fn a_mount_and_a_synced_folder_list_the_same_conflicts() {
    let Some(world) = World::new() else { return };
    let first = world.device();
    for number in 0..SCENARIOS.len() {
        for device in ["mount", "folder"] {
            shell(
                &first.path(&format!("{device}/{number}")),
                &number.to_string(),
                SETUP,
            );
        }
    }
    first.push();

    run_with_password(
        &world.server_env,
        &["user", "add", "ben", "--role", "editor"],
    );
    let url = format!("http://{}", world.proxy.address());
    let [mount, folder] = [TestEnv::new().with_mount(5 * TIMEOUT_SECS), TestEnv::new()];
    for (env, device) in [(&mount, "mount"), (&folder, "folder")] {
        run_with_password(env, &["login", &url, "--user", "ben", "--device", device]);
    }
    let process = mount
        .mount_home(world.proxy.address())
        .expect("the device mounts");
    let roots = [mount.mount_point(), folder.path("synced")];
    let sync = || {
        let arguments = ["sync", text(&roots[1]), "home", "--max-delete", "100"];
        folder.run(&arguments, TIMEOUT_SECS).ok();
    };
    fs::create_dir(&roots[1]).expect("the folder is created");
    sync();
    shell(&roots[0], "ben", "find mount -type f | xargs cat");

    // A metered device holds its changes back.
    mount.run(&["limit", "--metered"], TIMEOUT_SECS).ok();
    for (number, (first_change, second_change, _)) in SCENARIOS.iter().enumerate() {
        for (root, device) in roots.iter().zip(["mount", "folder"]) {
            let dir = format!("{device}/{number}");
            shell(&root.join(&dir), "ben", second_change);
            shell(&first.path(&dir), "admin", first_change);
        }
    }
    first.push();
    mount.run(&["limit", "--online"], TIMEOUT_SECS).ok();
    push(&mount);
    sync();

    let differences = |env: &TestEnv, root: &Path| {
        let conflicts = env.json(&["conflicts", text(root)], TIMEOUT_SECS);
        let mut differences = Vec::new();
        for (number, (first, second, expected)) in SCENARIOS.iter().enumerate() {
            let listed = ["mount", "folder"].map(|device| describe(&conflicts, device, number));
            // In a mount, the backup is the old file itself, which has received the other edit.
            let list_files = if [*first, *second].contains(&EMACS) {
                "(find . -type d; grep -r --exclude a.txt~ .) | sort"
            } else {
                "(find . -type d; grep -r .) | sort"
            };
            let files = ["mount", "folder"].map(|device| {
                let dir = root.join(format!("{device}/{number}"));
                without_labels(&shell(&dir, "", list_files), device)
            });
            if listed != [*expected; 2] || files[0] != files[1] {
                differences.push(format!("`{first}`, then `{second}`: {listed:?} {files:?}"));
            }
        }
        differences.join("\n")
    };
    let devices = [
        (&folder, &roots[1]),
        (&mount, &roots[0]),
        (&first.env, &first.path("")),
    ];
    let assert_no_differences = || {
        for (env, root) in devices {
            assert!(
                eventually(|| differences(env, root).is_empty()),
                "{root:?}\n{}",
                differences(env, root)
            );
        }
    };
    assert_no_differences();

    // `sed -i` replaces the conflict copy, which does not resolve its conflict.
    shell(&roots[0], "", "sed -i s/ben/merged/ mount/0/a?\\(*");
    shell(&roots[1], "", "sed -i s/ben/merged/ folder/0/a?\\(*");
    push(&mount);
    sync();
    for (_, root) in devices {
        let merged = || shell(root, "", "cat */0/* | grep -c merged || true");
        assert!(eventually(|| merged() == "2\n"), "{root:?}");
    }
    assert_no_differences();

    process.stop();
    world.shut_down(vec![first]);
}
