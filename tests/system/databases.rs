//! Runs real SQLite on two devices, in mounts and synced folders and in every journal mode. Each
//! committed row has to end up in the database, or in a listed conflict copy that SQLite can open.

use crate::support::disk::text;
use crate::support::process::{self, RunningProcess};
use crate::support::proxy::Proxy;
use crate::support::server::{Server, TestEnv};
use crate::support::world::{World, push};
use crate::support::{eventually, missing_requirement, skip, within};
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use Step::{Close, Insert, Kill, Open, Read, Remove, Rename};

const ALL_MODES: &[&str] = &["wal", "delete", "truncate", "persist", "memory", "off"];
const TIMEOUT_SECS: u64 = 120;
/// The exit status of a sync that has left files for later.
const TRY_AGAIN: i32 = 75;

/// What an application does with its database.
#[derive(Clone, Copy)]
enum Step {
    /// Opens the database without querying it, so that there is no journal yet.
    Open,
    Read,
    Insert,
    Close,
    Kill,
    /// The user deletes the database, but not its journals.
    Remove,
    /// The user renames the database, but not its journals.
    Rename,
}

/// A name, the number of conflict copies, and the steps of four phases:
///
/// 1. The first device works, and syncs.
/// 2. The first device works offline.
/// 3. The second device works, and both devices sync.
/// 4. The first device works, and both devices sync.
type Scenario = (&'static str, usize, [&'static [Step]; 4]);

#[rustfmt::skip]
const SCENARIOS: &[Scenario] = &[
    ("turns",         0, [&[Insert, Close], &[], &[Insert, Close], &[Insert, Close]]),
    ("killed-turns",  0, [&[Insert, Kill], &[], &[Insert, Kill], &[Insert, Close]]),
    ("only-read",     0, [&[Read], &[], &[Insert, Close], &[Close]]),
    ("idle",          1, [&[Read], &[], &[Insert, Close], &[Insert, Close]]),
    ("unqueried",     1, [&[Open], &[], &[Insert, Close], &[Insert, Close]]),
    ("stays-open",    1, [&[Insert], &[], &[Insert, Close], &[Insert, Close]]),
    ("offline",       1, [&[], &[Insert, Close], &[Insert, Close], &[]]),
    ("offline-open",  1, [&[], &[Insert], &[Insert, Close], &[Insert, Close]]),
    ("first-killed",  1, [&[], &[Insert, Kill], &[Insert, Close], &[]]),
    ("second-killed", 1, [&[], &[Insert, Close], &[Insert, Kill], &[]]),
    ("both-killed",   1, [&[Read], &[Insert], &[Insert, Kill], &[Insert, Kill]]),
];

/// The first device inserts row 1 offline, and the second device's row 2 reaches the server first.
#[rustfmt::skip]
const POLICY_SCENARIOS: &[Scenario] = &[
    ("offline",       0, [&[], &[Insert, Close], &[Insert, Close], &[]]),
    ("first-killed",  1, [&[], &[Insert, Kill], &[Insert, Close], &[]]),
    ("second-killed", 1, [&[], &[Insert, Close], &[Insert, Kill], &[]]),
];

/// The second device takes the database away from the journals of the first.
#[rustfmt::skip]
const REMOVAL_SCENARIOS: &[Scenario] = &[
    ("removed",       0, [&[Insert], &[], &[Remove], &[Insert, Close]]),
    ("removed-kill",  0, [&[Insert], &[], &[Remove], &[Insert, Kill]]),
    ("renamed",       0, [&[Insert], &[], &[Rename], &[Insert, Close]]),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Mount,
    Folder,
}

struct Device {
    mount: Option<Server>,
    env: TestEnv,
    proxy: Proxy,
    root: PathBuf,
}

impl Device {
    fn new(kind: Kind, server: SocketAddr, mut env: TestEnv) -> Self {
        let proxy = Proxy::start(server);
        let mut mount = None;
        let mut root = env.path("folder");
        if kind == Kind::Mount {
            env = env.with_mount(5 * TIMEOUT_SECS);
            env.log_in(proxy.address());
            mount = Some(env.mount_home(proxy.address()).expect("the device mounts"));
            root = env.project_root();
        } else {
            env.log_in(proxy.address());
            fs::create_dir(&root).expect("the folder is created");
        }
        Self {
            mount,
            env,
            proxy,
            root,
        }
    }

    fn send(&self) {
        if self.mount.is_none() {
            let output = self
                .env
                .run(&["sync", text(&self.root), "home"], TIMEOUT_SECS);
            assert!([0, TRY_AGAIN].contains(&output.code()), "{output}");
            return;
        }
        // `--wait` would fail because of the databases that are still open.
        let status = || {
            self.env
                .run(&["push", text(&self.root), "--json"], TIMEOUT_SECS)
        };
        let is_sent = || {
            serde_json::from_str::<serde_json::Value>(&status().stdout)
                .is_ok_and(|status| status["changes"] == 0)
        };
        assert!(within(Duration::from_secs(60), is_sent), "{}", status());
    }

    /// Copies the device's files, because reading a database in place would change it.
    fn snapshot(&self) -> PathBuf {
        let snapshot = self.env.path("snapshot");
        process::ok(
            "cp",
            &["-r", text(&self.root), text(&snapshot)],
            TIMEOUT_SECS,
        );
        snapshot
    }

    /// Waits until the device has heard of everything that the server has.
    fn receive(&self, world: &World, marker: &str) {
        world
            .server()
            .client()
            .ok("PUT", &format!("/dav/home/{marker}"), &[], b"");
        if self.mount.is_none() {
            self.send();
        }
        assert!(within(Duration::from_secs(60), || self
            .root
            .join(marker)
            .exists()));
    }
}

/// One scenario in one journal mode, with its own database.
struct Case {
    name: String,
    mode: &'static str,
    scenario: &'static Scenario,
    applications: [Option<RunningProcess>; 2],
    row_count: usize,
}

impl Case {
    fn play(&mut self, phase: usize, devices: &[Device; 2]) {
        let side = usize::from(phase == 2);
        let device = &devices[side];
        let (_, _, phases) = self.scenario;
        let file = device.root.join(&self.name);
        for step in phases[phase] {
            let mut application = || {
                self.applications[side].take().unwrap_or_else(|| {
                    process::start(Command::new("sqlite3").arg("-bail").arg(&file))
                })
            };
            let set_mode = format!("pragma journal_mode={};", self.mode);
            let sql = match step {
                Open => String::new(),
                Read => format!("{set_mode} select * from t;"),
                Insert => {
                    self.row_count += 1;
                    format!("{set_mode} insert into t values({});", self.row_count)
                }
                Close => {
                    application().finish(TIMEOUT_SECS).ok();
                    continue;
                }
                Kill => {
                    let sqlite = application();
                    sqlite.kill();
                    sqlite.finish(TIMEOUT_SECS);
                    continue;
                }
                Remove => {
                    fs::remove_file(&file).expect("the database is removed");
                    continue;
                }
                Rename => {
                    fs::rename(&file, file.with_extension("old")).expect("it is renamed");
                    continue;
                }
            };

            let mut sqlite = application();
            let done = device.env.path("done");
            sqlite.write(format!("{sql}\n.output {}\n", done.display()).as_bytes());
            if !eventually(|| done.exists()) {
                panic!("{}: {}", self.name, sqlite.finish(TIMEOUT_SECS));
            }
            fs::remove_file(done).expect("the file is removed");
            self.applications[side] = Some(sqlite);
        }
    }

    /// Checks the rows in `snapshot`, a copy of a device's files.
    fn check(&self, snapshot: &Path, conflicts: &str) {
        let copy_prefix = self.name.replace(".db", " (");
        let mut databases = vec![self.name.clone()];
        for entry in fs::read_dir(snapshot).expect("the folder is listed") {
            let name = entry
                .expect("the entry is readable")
                .file_name()
                .to_string_lossy()
                .into_owned();
            if name.starts_with(&copy_prefix) && name.ends_with(".db") {
                assert!(conflicts.contains(&name), "{name} is not in {conflicts}");
                databases.push(name);
            }
        }

        let mut rows = BTreeSet::new();
        for name in &databases {
            let file = snapshot.join(name);
            assert_eq!(query(&file, "pragma integrity_check"), "ok\n", "{name}");
            rows.extend(query(&file, "select * from t").lines().map(str::to_owned));
        }
        let (_, conflict_count, _) = self.scenario;
        assert_eq!(
            (rows.len(), databases.len()),
            (self.row_count, 1 + conflict_count),
            "{rows:?} in {databases:?}"
        );
    }
}

fn query(file: &Path, sql: &str) -> String {
    process::ok("sqlite3", &[text(file), sql], TIMEOUT_SECS).stdout
}

/// Starts a server, or skips the test if this machine cannot run it.
fn start_world() -> Option<World> {
    if let Some(reason) = missing_requirement(true, &["sqlite3"]) {
        skip(&reason);
        return None;
    }
    World::new()
}

/// Plays each scenario in each journal mode, until both devices have the result.
fn play_table(
    world: &World,
    devices: &[Device; 2],
    modes: &[&'static str],
    scenarios: &'static [Scenario],
) -> Vec<Case> {
    let [first, second] = devices;

    let mut cases = Vec::new();
    for mode in modes {
        for scenario in scenarios {
            let name = format!("{mode}-{}.db", scenario.0);
            query(
                &first.root.join(&name),
                &format!("pragma journal_mode={mode}; create table t(number);"),
            );
            cases.push(Case {
                name,
                mode,
                scenario,
                applications: [None, None],
                row_count: 0,
            });
        }
    }
    first.send();

    let mut play = |phase| cases.iter_mut().for_each(|case| case.play(phase, devices));
    play(0);
    first.send();
    second.receive(world, "marker-1");
    first.proxy.redirect(None);
    play(1);
    play(2);
    second.send();
    first.proxy.redirect(Some(world.server().address()));
    first.receive(world, "marker-2");
    play(3);
    if first.mount.is_some() {
        push(&first.env);
    }
    first.send();
    second.receive(world, "marker-3");
    cases
}

fn check_table(kinds: [Kind; 2], modes: &[&'static str]) {
    let Some(world) = start_world() else { return };
    let devices = kinds.map(|kind| Device::new(kind, world.server().address(), TestEnv::new()));
    let cases = play_table(&world, &devices, modes, SCENARIOS);

    for device in &devices {
        let snapshot = device.snapshot();
        let conflicts = device
            .env
            .json(&["conflicts", text(&device.root)], TIMEOUT_SECS);
        for case in &cases {
            case.check(&snapshot, &conflicts.to_string());
        }
        let expected: usize = cases.iter().map(|case| case.scenario.1).sum();
        assert_eq!(
            conflicts.as_array().map(Vec::len),
            Some(expected),
            "{conflicts}"
        );
        device.env.assert_no_panic();
    }
}

#[test]
fn two_synced_folders_lose_no_row() {
    check_table([Kind::Folder, Kind::Folder], ALL_MODES);
}

#[test]
fn two_mounts_lose_no_row() {
    check_table([Kind::Mount, Kind::Mount], ALL_MODES);
}

#[test]
fn a_mount_and_a_synced_folder_lose_no_row() {
    check_table([Kind::Mount, Kind::Folder], &["wal"]);
    check_table([Kind::Folder, Kind::Mount], &["wal"]);
}

#[test]
fn a_database_that_was_removed_while_in_use_comes_back_without_old_journals() {
    let Some(world) = start_world() else { return };
    let devices =
        [Kind::Mount; 2].map(|kind| Device::new(kind, world.server().address(), TestEnv::new()));
    let cases = play_table(&world, &devices, &["wal", "persist"], REMOVAL_SCENARIOS);

    for device in &devices {
        let snapshot = device.snapshot();
        let conflicts = device
            .env
            .json(&["conflicts", text(&device.root)], TIMEOUT_SECS)
            .to_string();
        for case in &cases {
            case.check(&snapshot, &conflicts);
            assert!(conflicts.contains(&case.name), "{}: {conflicts}", case.name);
        }
        device.env.assert_no_panic();
    }
}

#[test]
fn a_conflict_policy_never_mixes_two_versions() {
    for (policy, winner) in [("keep-local", "1\n"), ("keep-server", "2\n")] {
        let Some(world) = start_world() else { return };
        let with_policy = TestEnv::new().with_args(&["--conflicts", policy]);
        let devices = [with_policy, TestEnv::new()]
            .map(|env| Device::new(Kind::Mount, world.server().address(), env));
        let cases = play_table(&world, &devices, &["wal", "truncate"], POLICY_SCENARIOS);

        for device in &devices {
            let snapshot = device.snapshot();
            let conflicts = device
                .env
                .json(&["conflicts", text(&device.root)], TIMEOUT_SECS)
                .to_string();
            for case in &cases {
                let file = snapshot.join(&case.name);
                let label = format!("{policy}: {}", case.name);
                assert_eq!(query(&file, "pragma integrity_check"), "ok\n", "{label}");
                let rows = query(&file, "select * from t");

                // The history cannot keep a loser together with its log, so both versions stay.
                let has_rows_in_log = case.mode == "wal" && case.scenario.1 > 0;
                if has_rows_in_log {
                    assert_eq!(rows, "2\n", "{label}");
                    case.check(&snapshot, &conflicts);
                } else {
                    assert_eq!(rows, winner, "{label}");
                    assert!(!conflicts.contains(&case.name), "{label}: {conflicts}");
                }
            }
            device.env.assert_no_panic();
        }
    }
}
