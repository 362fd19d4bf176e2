//! Tests that a link serves only what was shared, with one table for all ways of writing.

use crate::support::eventually;
use crate::support::http::Client;
use crate::support::server::{Server, TestEnv};
use crate::support::world::{World, publish};
use serde_json::json;
use std::fs;
use std::path::Path;

const TIMEOUT_S: u64 = 120;
/// The steps that create the files of each scenario.
const SETUP: &str = "put a.txt A; put b.txt B; put c.txt C; mkdir out; put out/x.txt X; \
                     mkdir other; put other/x.txt Y";
/// The shared path, the changes, and what the link may serve afterward. An empty text stands for a
/// dead link. The link to a folder is asked for `x.txt`.
const SCENARIOS: &[(&str, &str, &[&str])] = &[
    // Saves.
    ("a.txt", "put a.txt new", &["new"]),
    ("a.txt", "put tmp new; mv tmp a.txt", &["new"]),
    ("a.txt", "mv a.txt a.txt~; put a.txt new", &["new"]),
    ("a.txt", "mv a.txt aside; put a.txt new; rm aside", &["new"]),
    ("a.txt", "rm a.txt; put a.txt new", &["new"]),
    // Reused names of files.
    ("a.txt", "mv a.txt d.txt; put a.txt private", &["A"]),
    ("a.txt", "mv a.txt out/a.txt; put a.txt private", &["A"]),
    (
        "a.txt",
        "mkdir new; mv a.txt new/a.txt; put a.txt private",
        &["A"],
    ),
    (
        "a.txt",
        "mv a.txt d.txt; put d.txt new; put a.txt private",
        &["new"],
    ),
    ("a.txt", "mv a.txt b.txt; put a.txt private", &["A", ""]),
    ("a.txt", "mv a.txt t; mv b.txt a.txt; mv t b.txt", &["A"]),
    (
        "b.txt",
        "mv a.txt d.txt; mv b.txt a.txt; mv c.txt b.txt",
        &["B"],
    ),
    // The new file may get the inode number of the old one.
    ("a.txt", "rm a.txt; put d.txt private", &[""]),
    // Reused names of folders.
    (
        "out",
        "mv out sent; mkdir out; put out/x.txt private",
        &["X"],
    ),
    ("out", "mv out t; mv other out; mv t other", &["X"]),
    (
        "out",
        "mv out t; mkdir out; mv t out/old; mv a.txt out/x.txt",
        &["X"],
    ),
    ("out", "rm out; mkdir out; put out/x.txt private", &[""]),
    ("out", "rm out; mv other out", &[""]),
    (
        "out/x.txt",
        "mv out sent; mkdir out; put out/x.txt private",
        &["X"],
    ),
    (
        "out/x.txt",
        "rm out; mkdir out; put out/x.txt private",
        &[""],
    ),
    (
        "out/x.txt",
        "mv out sent; mv sent/x.txt d.txt; put sent/x.txt private",
        &["X"],
    ),
];

enum Step {
    Put(String, &'static str),
    MakeFolder(String),
    Move(String, String),
    Remove(String),
}

fn parse(folder: usize, script: &'static str) -> impl Iterator<Item = Step> {
    let path = move |name: &str| format!("{folder}/{name}");
    script
        .split("; ")
        .map(move |step| match step.split(' ').collect::<Vec<_>>()[..] {
            ["put", name, text] => Step::Put(path(name), text),
            ["mkdir", name] => Step::MakeFolder(path(name)),
            ["mv", from, to] => Step::Move(path(from), path(to)),
            ["rm", name] => Step::Remove(path(name)),
            _ => panic!("unknown step {step}"),
        })
}

fn apply(dir: &Path, steps: &[Step]) {
    for step in steps {
        let outcome = match step {
            Step::Put(path, text) => fs::write(dir.join(path), text),
            Step::MakeFolder(path) => fs::create_dir_all(dir.join(path)),
            Step::Move(from, to) => fs::rename(dir.join(from), dir.join(to)),
            Step::Remove(path) if dir.join(path).is_dir() => fs::remove_dir_all(dir.join(path)),
            Step::Remove(path) => fs::remove_file(dir.join(path)),
        };
        outcome.expect("the step succeeds");
    }
}

/// Applies the steps while a scanner's process is stopped, so that one scan sees all of them.
fn apply_unobserved(process: i32, dir: &Path, steps: &[Step]) {
    let signal =
        |name| crate::support::process::ok("kill", &[name, &process.to_string()], TIMEOUT_S);
    signal("-STOP");
    apply(dir, steps);
    signal("-CONT");
}

/// Returns true if the server has the same tree at `url` as this machine has at `path`.
fn has_arrived(client: &mut Client, path: &Path, url: &str) -> bool {
    if let Ok(content) = fs::read(path) {
        return client
            .send("GET", url, &[], b"")
            .is_ok_and(|response| response.body == content);
    }
    let entries: Vec<_> = fs::read_dir(path)
        .expect("the folder is listed")
        .flatten()
        .collect();
    let listing = client.send("PROPFIND", url, &[("Depth", "1")], b"");
    listing.is_ok_and(|listing| {
        listing.text().matches(":response>").count() == 2 * (entries.len() + 1)
    }) && entries.iter().all(|entry| {
        has_arrived(
            client,
            &entry.path(),
            &format!("{url}/{}", entry.file_name().display()),
        )
    })
}

/// Runs all scenarios in the folder `shared` of `project`, which `write` changes.
fn check(server: &Server, project: &str, write: impl Fn(&[Step])) {
    let expected = tempfile::tempdir().expect("the temporary folder is created");
    let write_and_wait = |steps: &[Step]| {
        write(steps);
        apply(expected.path(), steps);
        for (number, (_, script, _)) in SCENARIOS.iter().enumerate() {
            let path = expected.path().join(number.to_string());
            let url = format!("/dav/{project}/shared/{number}");
            assert!(
                eventually(|| has_arrived(&mut server.client(), &path, &url)),
                "{script}"
            );
        }
    };

    let mut setup = Vec::new();
    let mut changes = Vec::new();
    for (number, (_, script, _)) in SCENARIOS.iter().enumerate() {
        setup.push(Step::MakeFolder(number.to_string()));
        setup.extend(parse(number, SETUP));
        changes.extend(parse(number, script));
    }
    write_and_wait(&setup);

    let mut links = Vec::new();
    for (number, (shared, ..)) in SCENARIOS.iter().enumerate() {
        let body = json!({ "path": format!("shared/{number}/{shared}") }).to_string();
        let url = format!("/api/projects/{project}/shares");
        let link = server
            .client()
            .ok(
                "POST",
                &url,
                &[("Content-Type", "application/json")],
                body.as_bytes(),
            )
            .json();
        links.push(format!(
            "/s/{}",
            link["token"].as_str().expect("there is a secret")
        ));
    }
    write_and_wait(&changes);

    let mut faults = Vec::new();
    for (link, (shared, script, allowed)) in links.iter().zip(SCENARIOS) {
        // A link to a file may need the file's current name.
        let names = if *shared == "out" {
            &["x"][..]
        } else {
            &["a", "b", "d", "x"]
        };
        let mut served = String::new();
        for name in names {
            let response = Client::anonymous(server.address())
                .send("GET", &format!("{link}/{name}.txt"), &[], b"")
                .expect("the server responds");
            if response.status != 404 {
                served = String::from_utf8_lossy(&response.body).into_owned();
            }
        }
        if !allowed.contains(&served.as_str()) {
            faults.push(format!("{shared} after `{script}`: {served:?}"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn links_serve_only_what_was_shared_in_a_mount() {
    let Some(world) = World::new() else { return };
    let device = world.device();
    check(world.server(), "home", |steps| {
        apply(&device.path("shared"), steps);
        device.push();
    });
}

#[test]
fn links_serve_only_what_was_shared_over_webdav() {
    let env = TestEnv::new();
    let server = env.start();
    let url = |path: &str| format!("/dav/home/shared/{path}");
    server.client().ok("MKCOL", &url(""), &[], b"");
    check(&server, "home", |steps| {
        let mut client = server.client();
        for step in steps {
            match step {
                Step::Put(path, text) => client.ok("PUT", &url(path), &[], text.as_bytes()),
                Step::MakeFolder(path) => client.ok("MKCOL", &url(path), &[], b""),
                Step::Move(from, to) => {
                    client.ok("MOVE", &url(from), &[("Destination", &url(to))], b"")
                }
                Step::Remove(path) => client.ok("DELETE", &url(path), &[], b""),
            };
        }
    });
}

#[test]
fn links_serve_only_what_was_shared_in_a_synced_folder() {
    let [env, device] = [TestEnv::new(), TestEnv::new()];
    let server = env.start();
    device.log_in(server.address());
    let dir = device.path("folder");
    check(&server, "home", |steps| {
        apply(&dir, steps);
        device
            .run(
                &["sync", &dir.display().to_string(), "home/shared"],
                TIMEOUT_S,
            )
            .ok();
    });
}

#[test]
fn links_serve_only_what_was_shared_in_a_published_folder() {
    let [env, device] = [TestEnv::new(), TestEnv::new()];
    let server = env.start();
    device.log_in(server.address());
    let dir = device.path("folder");
    fs::create_dir(&dir).expect("the folder is created");
    let publisher = publish(&device, &dir);
    check(&server, "home", |steps| {
        apply_unobserved(publisher.id(), &dir, steps)
    });
}

#[test]
fn links_serve_only_what_was_shared_in_a_shown_folder() {
    let env = TestEnv::new();
    let dir = env.path("photos/shared");
    fs::create_dir_all(&dir).expect("the folder is created");
    let setting = format!("show = {}", json!([env.path("photos")]));
    let env = env.with_config(&setting);
    let server = env.start();
    check(&server, "photos", |steps| {
        apply_unobserved(server.id(), &dir, steps)
    });
}
