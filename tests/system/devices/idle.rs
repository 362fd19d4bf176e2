//! Tests what an idle device costs: its threads, and how often they wake up.

use crate::support::http::JSON;
use crate::support::remote::names;
use crate::support::server::TestEnv;
use crate::support::world::{World, push};
use crate::support::{eventually, scaled, within};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// The most projects that a user can have.
const MAX_PROJECTS: u64 = 1000;
const MAX_WAKEUPS_PER_S: u64 = 2;
/// The period over which wakeups are counted. It spans two of the server's heartbeats.
const WINDOW: Duration = Duration::from_secs(30);
const TIMEOUT_SECS: u64 = 1800;

/// Returns the number of context switches of each thread, by its name and ID.
fn context_switches(process: i32) -> BTreeMap<String, u64> {
    let mut switches = BTreeMap::new();
    let threads = fs::read_dir(format!("/proc/{process}/task")).expect("the process exists");
    for thread in threads.flatten() {
        let Ok(status) = fs::read_to_string(thread.path().join("status")) else {
            continue;
        };
        let fields: BTreeMap<_, _> = status
            .lines()
            .filter_map(|line| line.split_once(":\t"))
            .collect();
        let count = |name: &str| fields[name].parse::<u64>().expect("the field is a number");
        switches.insert(
            format!("{} {}", fields["Name"], fields["Pid"]),
            count("voluntary_ctxt_switches") + count("nonvoluntary_ctxt_switches"),
        );
    }
    switches
}

/// Waits for a [`WINDOW`] with few wakeups in which no thread starts or exits, and returns the
/// threads.
#[track_caller]
fn threads_at_rest(process: i32) -> Vec<String> {
    let mut wakeups = BTreeMap::new();
    let is_quiet = eventually(|| {
        let before = context_switches(process);
        let has_woken = within(WINDOW, || {
            wakeups = context_switches(process);
            for (thread, count) in &mut wakeups {
                *count -= before.get(thread).unwrap_or(&0);
            }
            let total: u64 = wakeups.values().sum();
            total > MAX_WAKEUPS_PER_S * WINDOW.as_secs() || wakeups.keys().ne(before.keys())
        });
        !has_woken
    });
    assert!(is_quiet, "the device keeps waking up: {wakeups:#?}");
    wakeups.into_keys().collect()
}

#[test]
fn idle_projects_cost_no_threads_and_no_wakeups() {
    let Some(world) = World::new() else { return };
    let single = world.device();
    let address = world.server().address();
    let env = TestEnv::new().with_mount(TIMEOUT_SECS);
    env.log_in(address);

    // The user already has `home` and `private`.
    let projects = scaled(100).min(MAX_PROJECTS);
    let mut owner = world.server().client();
    for number in 2..projects {
        let body = json!({ "name": format!("p{number}") }).to_string();
        owner.ok("POST", "/api/projects", &[JSON], body.as_bytes());
        owner.ok("PUT", &format!("/dav/p{number}/old"), &[], b"old");
    }
    let process = single.process.as_ref().expect("the device is mounted").id();
    let with_one = threads_at_rest(process);
    single.stop();

    let mounted = env
        .mount_project(&format!("http://{address}/"))
        .expect("the projects are mounted");
    let mut folders = names(&env.mount_point());
    folders.retain(|name| !name.starts_with('.'));
    assert_eq!(folders.len() as u64, projects);

    // A project that has been used must become as cheap as one that has not.
    for number in 2..projects {
        let folder = env.mount_point().join(format!("p{number}"));
        assert_eq!(
            fs::read(folder.join("old")).expect("the file is read"),
            b"old"
        );
        fs::write(folder.join("new"), "new").expect("the file is written");
    }
    let notes = env.path("notes").display().to_string();
    fs::create_dir(&notes).expect("the folder is created");
    env.run(&["sync", "--keep", &notes, "home/notes"], 60).ok();
    push(&env);

    let with_many = threads_at_rest(mounted.id());
    assert!(
        with_many.len() <= 2 * with_one.len(),
        "{with_many:#?} against {with_one:#?}"
    );

    mounted.stop();
    env.assert_no_panic();
    world.shut_down(Vec::new());
}
