//! Upgrades the devices of the fixtures under difficult conditions.

use super::in_sandboxes;
use crate::support::release::device::Device;
use crate::support::release::drive::Drive;
use crate::support::release::{
    Fixture, Machine, RELEASES, TIMEOUT_S, assert_files, await_files, item, items, text,
};
use crate::support::remote::names;
use crate::support::server::{PASSWORD, binary};
use crate::support::world::snapshot_tree;
use crate::support::{eventually, process};
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings::{
    LIMIT_DOWN, LIMIT_TOTAL, LIMIT_UP, NETWORK_MODE,
};
use larder_store::log::{LogDeps, LogSettings, LogStore};
use larder_store::{Catalog, Commit, Durability, KvCatalog, Op};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

const URL: &str = "https://127.0.0.1:19150";
/// The last release that had a store for each project, and saved no device ID.
const PER_PROJECT: &str = "aadf18b5";
/// The last release that saved no account.
const WITHOUT_ACCOUNT: &str = "6d78432d";

fn archives_of(releases: &[&str]) -> Vec<PathBuf> {
    let path = |name| Path::new(RELEASES).join(format!("{name}.tar.gz"));
    releases.iter().map(path).collect()
}

/// Returns the only directory in the default location of devices.
fn data_dir(machine: &Machine) -> String {
    let parent = machine.path(".local/share/larder-devices");
    let [name] = &names(Path::new(&parent))[..] else {
        panic!("{parent} does not have exactly one device");
    };
    format!("{parent}/{name}")
}

/// Returns the problems that the running device lists about the local folder `name`.
fn problems_of(machine: &Machine, name: &str) -> Vec<Value> {
    let status = machine.run(&["status", "--json", "--data", &data_dir(machine)]);
    let status: Value = serde_json::from_str(&status.stdout).expect("it is JSON");
    let mut problems = items(&status["device_problems"]).to_vec();
    problems.retain(|problem| problem["subject"] == machine.path(name));
    problems
}

fn command(machine: &Machine, program: &str) -> Command {
    let mut command = Command::new(program);
    command
        .env("HOME", machine.path(""))
        .env("LARDER_PEERS", "false");
    command
}

fn log_in(machine: &Machine, user: &str, password: &str) {
    let fingerprint = fs::read_to_string(machine.path("../fingerprint")).expect("it is read");
    let mut login = command(machine, binary());
    login.args(["login", URL, "--user", user, "--fingerprint", &fingerprint]);
    login.args(["--device", "laptop", "--password-stdin"]);
    let running = process::start(&mut login).feed(password.as_bytes());
    running.finish(TIMEOUT_S).ok();
}

/// Starts the server, and saves the fingerprint with which [`log_in`] trusts it.
fn start_server(fixture: &Fixture) -> Drive<'_> {
    let drive = Drive::start(fixture, "plain", &["--no-mount"]);
    let status = drive.machine.run(&["status"]).stdout;
    let fingerprint = status
        .split_whitespace()
        .find(|word| word.starts_with("sha256:"));
    fs::write(
        fixture.path("fingerprint"),
        fingerprint.expect("it is shown"),
    )
    .expect("it is saved");
    drive
}

/// What a device has after its upgrade, as far as that can be seen without a server.
#[derive(Debug, PartialEq)]
struct Upgraded {
    status: String,
    limits: [Value; 4],
    files: BTreeMap<PathBuf, String>,
    synced_folders: Vec<String>,
    has_remains: bool,
}

impl Upgraded {
    fn of(machine: &Machine) -> Self {
        let status = machine.run(&["status"]).stdout;
        let data = data_dir(machine);
        let limits = machine.json(&["limit", "--data", &data]);
        // The export fails for each file that is only on the server.
        machine.run(&["export", &data, &machine.path("export")]);
        Self {
            status,
            limits: ["down", "up", "total", "link"].map(|key| limits[key].clone()),
            files: snapshot_tree(Path::new(&machine.path("export")), |_| String::new()),
            synced_folders: names(Path::new(&machine.path(".local/share/.larder-sync"))),
            has_remains: Path::new(&data).join("@earlier").exists(),
        }
    }
}

/// Upgrades the device again and again, and each time lets a later call of `syscalls` meet `fault`.
/// Checks that the next command ends up with what an undisturbed upgrade gives.
fn assert_survives(archive: &Path, syscalls: &str, fault: impl Fn(u32) -> String) {
    let expected = Upgraded::of(&Fixture::unpack(archive).machine("laptop"));
    assert!(expected.status.contains("Not sent"), "{expected:#?}");
    assert!(
        expected.files.len() > 10 && !expected.has_remains,
        "{expected:#?}"
    );

    for call in larder_testkit::sample(1..) {
        let fixture = Fixture::unpack(archive);
        let machine = fixture.machine("laptop");
        let trace = fixture.path("trace");
        let mut strace = command(&machine, "strace");
        strace.args(["-f", "-o", &trace, "-e", &format!("trace={syscalls}"), "-e"]);
        strace.arg(format!("inject={syscalls}:{}", fault(call)));
        process::run(strace.args([binary(), "status"]), TIMEOUT_S);

        let trace = fs::read_to_string(trace).expect("the trace is read");
        if !trace.contains("(INJECTED)") && !trace.contains("killed by SIGKILL") {
            assert!(call > 1, "no call of {syscalls}");
            return;
        }
        assert_eq!(
            Upgraded::of(&machine),
            expected,
            "call {call} of {syscalls}"
        );
    }
}

#[test]
fn a_device_upgrade_survives_being_killed_at_any_step() {
    let archives = || archives_of(&[PER_PROJECT, WITHOUT_ACCOUNT]);
    in_sandboxes(archives, |archive| {
        for syscalls in ["/^rename", "fdatasync"] {
            assert_survives(archive, syscalls, |call| format!("signal=KILL:when={call}"));
        }
    });
}

#[test]
fn a_device_upgrade_survives_a_disk_that_fills_up_at_any_write() {
    let archives = || archives_of(&[PER_PROJECT, WITHOUT_ACCOUNT]);
    in_sandboxes(archives, |archive| {
        assert_survives(archive, "/^pwrite", |call| {
            format!("error=ENOSPC:when={call}+")
        });
    });
}

#[test]
fn the_stores_of_a_running_earlier_release_stay_where_they_are() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let data = data_dir(&device.machine);
            let lock = File::create(format!("{data}/home/lock")).expect("the file opens");
            lock.lock().expect("the file is locked");

            let before = names(Path::new(&data));
            let point = device.machine.path("Larder");
            for command in [&["mount", "--daemon", URL, &point][..], &["logout", URL]] {
                let output = device.machine.run(command);
                let is_explained = output.stderr.contains("an earlier version of Larder has");
                assert!(output.code() != 0 && is_explained, "{output}");
            }
            assert_eq!(names(Path::new(&data)), before);

            drop(lock);
            let drive = start_server(&fixture);
            device.start_unmounted();
            device.assert_sends_changes(&drive);
        },
    );
}

#[test]
fn a_login_right_after_the_upgrade_stays_the_same_device() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT, WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let drive = start_server(&fixture);
            let device = Device::of(&fixture);

            log_in(&device.machine, "admin", PASSWORD);
            device.start_unmounted();
            device.assert_sends_changes(&drive);
            device.assert_rules(&drive);
            device.assert_folders_continue(&drive);
        },
    );
}

#[test]
fn unsent_changes_outlive_a_logout_and_go_to_no_other_user() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT, WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            let logout = machine.run(&["logout", URL]);
            assert!(
                logout.stdout.contains("Kept") && logout.code() == 1,
                "{logout}"
            );
            let data = data_dir(machine);

            let drive = start_server(&fixture);
            log_in(machine, "anna", "the password of anna");
            let status = machine.run(&["status"]);
            assert!(!status.stdout.contains("Not sent"), "{status}");
            machine.ok(&["logout", URL]);

            // The machine is a new device now, so its changes wait for the user's decision.
            log_in(machine, "admin", PASSWORD);
            assert_eq!(data_dir(machine), data);
            device.start_unmounted();
            machine.ok(&["resume", "--data", &data]);
            machine.ok(&["push", "--send-held", "--wait", "--data", &data]);
            assert_files(&device.manifest["unsent"], |path| drive.read(path));
        },
    );
}

#[test]
fn a_second_store_of_a_project_is_a_problem_until_its_changes_are_sent() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            let data = data_dir(machine);
            let [first, second] = ["home", "old name"].map(|name| format!("{data}/{name}"));
            process::ok("cp", &["-a", &first, &second], TIMEOUT_S);

            let drive = start_server(&fixture);
            device.start_unmounted();
            let kept = || {
                let status = machine.run(&["status", "--json", "--data", &data]);
                let status: Value = serde_json::from_str(&status.stdout).expect("it is JSON");
                let mut problems = items(&status["device_problems"]).to_vec();
                problems.retain(|problem| problem["code"] == "project_unavailable");
                problems
            };
            let [problem] = &kept()[..] else {
                panic!("expected one problem: {:?}", kept());
            };

            let dir = problem["subject"].as_str().expect("it names the store");
            machine.ok(&["resume", "--data", dir]);
            machine.ok(&["push", "--wait", "--data", dir]);
            assert_eq!(
                drive.read("home/unsent.txt"),
                Some(b"written offline in home\n".into())
            );
            assert_eq!(kept(), Vec::<Value>::new());
        },
    );
}

#[test]
fn a_folder_that_an_earlier_release_still_publishes_is_refused_until_that_ends() {
    in_sandboxes(
        || archives_of(&[WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            let stores = machine.path(".local/share/larder-published");
            let store = &names(Path::new(&stores))[0];
            let lock = File::create(format!("{stores}/{store}/lock")).expect("the file opens");
            lock.lock().expect("the file is locked");
            let _drive = start_server(&fixture);
            device.start_unmounted();

            let publish = ["publish", &machine.path("Footage"), "photos/footage"];
            let refusal = machine.run(&publish);
            assert!(
                refusal.code() != 0 && refusal.stderr.contains("is still publishing"),
                "{refusal}"
            );
            let problems = Value::from(problems_of(machine, "Footage")).to_string();
            assert!(problems.contains("is still publishing"), "{problems}");

            drop(lock);
            machine.ok(&publish);
            assert!(eventually(|| problems_of(machine, "Footage").is_empty()));
        },
    );
}

/// Stores limits in the stopped device in `data`, as `larder limit` did, and ends its pause.
fn store_limits<const N: usize>(data: &Path, limits: [(&str, &str); N]) -> larder_core::Result<()> {
    let deps = LogDeps {
        boot_id: String::new(),
        random: larder_system::random::fill,
        key: None,
        trace: None,
    };
    let store = LogStore::open(data, LogSettings::default(), &deps)?;
    let now = larder_drive::Clock::system().now();
    let set = |table, key: &str, value: Option<&str>| Op::SetRecord {
        table,
        key: key.into(),
        value: value.map(Vec::from),
    };
    let mut ops = Vec::from(limits.map(|(key, rate)| set(RawTable::Settings, key, Some(rate))));
    ops.push(set(RawTable::Settings, NETWORK_MODE, None));
    ops.push(set(RawTable::Fetches, "paused", None));
    let catalog = KvCatalog::open(store.kv(), now, (0, 0))?;
    catalog.commit(Commit::new(now, ops, Durability::Power))?;
    store.close()
}

#[test]
fn a_device_takes_the_lower_limits_of_its_published_folder() {
    in_sandboxes(
        || archives_of(&[WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            let stores = PathBuf::from(machine.path(".local/share/larder-published"));
            let limits = [
                (LIMIT_DOWN, "90MiB/s"),
                (LIMIT_UP, "2MiB/s"),
                (LIMIT_TOTAL, "3MiB/s"),
            ];
            store_limits(&stores.join(&names(&stores)[0]), limits).expect("they are stored");

            let _drive = start_server(&fixture);
            machine.ok(&["publish", &machine.path("Footage"), "photos/footage"]);
            assert!(eventually(|| names(&stores).is_empty()));

            machine.stop();
            let limits = machine.json(&["limit", "--data", &data_dir(machine)]);
            let rates = ["down", "up", "total"].map(|key| text(&limits[key]));
            assert_eq!(rates, ["50MiB/s", "2MiB/s", "3MiB/s"]);
        },
    );
}

#[test]
fn a_device_is_paused_if_the_pauses_of_its_projects_add_up_to_the_whole_week() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT]),
        |archive| {
            let mode_after_upgrade = |pauses: [&str; 2]| {
                let fixture = Fixture::unpack(archive);
                let machine = fixture.machine("laptop");
                let data = PathBuf::from(data_dir(&machine));
                let stores = names(&data).into_iter().map(|name| data.join(name));
                let stores: Vec<_> = stores.filter(|it| it.join("superblock").exists()).collect();
                assert!(stores.len() > 1, "{stores:?}");
                for (store, pause) in stores.iter().zip(pauses.iter().cycle()) {
                    store_limits(store, [(LIMIT_UP, *pause)]).expect("they are stored");
                }
                let limits = machine.json(&["limit", "--data", &data_dir(&machine)]);
                text(&limits["link"]).to_owned()
            };

            let weekdays = "0 mon-fri 00:00-24:00";
            let weekends = "0 sat,sun 00:00-24:00";
            assert_eq!(mode_after_upgrade([weekdays, weekends]), "paused");
            assert_ne!(mode_after_upgrade([weekdays, weekdays]), "paused");
        },
    );
}

fn damage_journals(state_root: &str) {
    for pair in names(Path::new(state_root)) {
        let journal = Path::new(state_root).join(pair).join("journal");
        if journal.exists() {
            fs::write(journal, [7; 100]).expect("the journal is overwritten");
        }
    }
}

/// Puts the sync state where it is if the folders ran with `--data`.
fn move_sync_state(machine: &Machine, data: &str) {
    fs::create_dir_all(data).expect("the folder is created");
    let state_root = machine.path(".local/share/.larder-sync");
    fs::rename(state_root, format!("{data}/.larder-sync")).expect("the state is moved");
}

#[test]
fn a_damaged_journal_in_a_chosen_directory_is_a_problem_before_its_folder_runs() {
    in_sandboxes(
        || archives_of(&[WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let machine = fixture.machine("laptop");
            let data = data_dir(&machine);
            move_sync_state(&machine, &data);
            damage_journals(&format!("{data}/.larder-sync"));

            let _drive = start_server(&fixture);
            let point = machine.path("Larder");
            machine.ok(&["mount", "--daemon", "--data", &data, URL, &point]);
            let problems = problems_of(&machine, "Notes");
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].to_string().contains("cannot be read"));
        },
    );
}

#[test]
fn a_schedule_waits_for_the_data_directory_that_has_its_journal() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT, WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            let data = machine.path("chosen");
            move_sync_state(machine, &data);
            let drive = start_server(&fixture);

            // The first command runs while the folder's disk is unplugged.
            let status = || machine.run(&["status"]).stdout;
            let [scans, unplugged] = ["Scans", "unplugged"].map(|name| machine.path(name));
            fs::rename(&scans, &unplugged).expect("the folder is moved");
            assert!(status().contains("missing or empty"), "{}", status());
            fs::rename(&unplugged, &scans).expect("the folder is moved back");

            let problem = "its sync state is in another data directory";
            assert!(status().contains(problem), "{}", status());

            machine.ok(&["folders", "start", "--data", &data]);
            assert!(!status().contains(problem), "{}", status());
            let schedules = machine.json(&["admin", "schedule", "list"]);
            let id = text(&item(&schedules, "remote_path", "home/scans")["id"]);
            machine.ok(&["admin", "schedule", "run", id]);
            await_files(&device.manifest["folders"]["scheduled"], |path| {
                drive.read(&format!("home/scans/{path}"))
            });
        },
    );
}

#[test]
fn a_scheduled_folder_with_a_damaged_journal_is_one_problem() {
    in_sandboxes(
        || archives_of(&[WITHOUT_ACCOUNT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let device = Device::of(&fixture);
            let machine = &device.machine;
            damage_journals(&machine.path(".local/share/.larder-sync"));
            let _drive = start_server(&fixture);
            device.start_unmounted();

            let schedules = machine.json(&["admin", "schedule", "list"]);
            let id = text(&item(&schedules, "remote_path", "home/scans")["id"]);
            machine.run(&["admin", "schedule", "run", id]);
            let has_run = || machine.run(&["folders"]).stdout.contains("cannot be read");
            assert!(eventually(has_run));

            let problems = problems_of(machine, "Scans");
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].to_string().contains("cannot be read"));
        },
    );
}

#[test]
fn the_dead_mounts_of_single_projects_do_not_break_the_status() {
    in_sandboxes(
        || archives_of(&[PER_PROJECT]),
        |archive| {
            let fixture = Fixture::unpack(archive);
            let machine = fixture.machine("laptop");
            let _drive = start_server(&fixture);

            // Leave what a killed mount leaves, once the upgrade has taken its store away.
            let [point, store] = ["Larder/home", "store"].map(|name| machine.path(name));
            fs::create_dir(&point).expect("the folder is created");
            let source = format!("{URL}/home");
            machine.ok(&["mount", "--daemon", "--data", &store, &source, &point]);
            let pid = fs::read_to_string(format!("{store}/lock")).expect("the lock is read");
            process::signal(pid.parse().expect("it is a number"), libc::SIGKILL);
            assert!(eventually(|| fs::read_dir(&point).is_err()));
            fs::rename(&store, machine.path("moved")).expect("the store is moved");
            fs::write(machine.path("Larder/.larder-projects"), URL).expect("it is written");

            let status = machine.run(&["status"]).ok();
            assert!(status.stdout.contains("Not sent"), "{status}");
            machine.ok(&["mount", "--daemon", URL, &machine.path("Larder")]);
            assert!(Path::new(&point).join("unsent.txt").exists());
        },
    );
}
