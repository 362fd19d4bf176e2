//! Kills sync runs on two devices of one server: half of them at random moments, and half in the
//! middle of a request.

use super::times::attributes;
use super::{Device, TIMEOUT_SECS, assert_same};
use crate::support::proxy::Proxy;
use crate::support::server::TestEnv;
use crate::support::{process, scaled, within};
use larder_testkit::Random;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Options of each run.
const OPTIONS: [&str; 2] = ["--max-delete", "100"];
/// The names of the folders. `FILES` is the number of files in each.
const FOLDERS: [&str; 4] = ["a", "b", "c", "a/d"];
const FILES: u64 = 6;
/// Maximum number of runs per planned kill. About half of all runs finish before they can be
/// killed, and most do on a fast machine.
const MAX_RUNS_PER_KILL: u64 = 100;
/// Maximum time until a run is killed at a random moment, in milliseconds.
const MAX_LIFETIME_MS: u64 = 200;
/// Maximum number of bytes that a run sends before it is killed in the middle of a request.
const MAX_SENT_BYTES: u64 = 5000;

/// A set of contents, each identified by its first line, which holds a unique name and the length.
type Contents = BTreeSet<String>;

/// Returns the first line of a file, or `None` if the file does not exist. Panics if the file is
/// incomplete.
fn read_id(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (name, rest) = text.split_once('\n').expect("there is a first line");
    assert!(
        name.ends_with(&format!(" {}", rest.len())),
        "{} is incomplete",
        path.display()
    );
    Some(name.to_owned())
}

/// Makes a random change to a device's folder, as a user would. `expected` holds the contents that
/// no user has removed.
fn change(device: &Device, random: &mut Random, expected: &mut Contents) {
    let folder =
        |random: &mut Random| device.path(FOLDERS[random.below(FOLDERS.len() as u64) as usize]);
    let file = |random: &mut Random| folder(random).join(random.below(FILES).to_string());
    let path = file(random);
    match random.below(10) {
        0 => {
            // Most of these renames fail, which is fine.
            let _ = fs::rename(folder(random), folder(random));
        }
        1 => {
            if let Some(old) = read_id(&path) {
                expected.remove(&old);
                fs::remove_file(path).expect("the file is removed");
            }
        }
        2 => {
            let to = file(random);
            let old = read_id(&to).filter(|_| path != to);
            if path.is_file()
                && fs::rename(path, to).is_ok()
                && let Some(old) = old
            {
                expected.remove(&old);
            }
        }
        3 => {
            let item = if random.one_in(4) {
                folder(random)
            } else {
                path
            };
            let mode = *random.choose(&[0o700, 0o750, 0o755]);
            let _ = fs::set_permissions(item, Permissions::from_mode(mode));
        }
        4 => {
            let time = UNIX_EPOCH + Duration::from_secs(random.below(1_000_000));
            let _ = File::open(path).and_then(|file| file.set_modified(time));
        }
        _ => {
            if let Some(old) = read_id(&path) {
                expected.remove(&old);
            }
            fs::create_dir_all(path.parent().expect("there is a parent"))
                .expect("the folders are created");
            let length = random.below(2) * random.below(1 << 20);
            let name = format!("{} {length}", random.next());
            fs::write(path, format!("{name}\n{}", "x".repeat(length as usize)))
                .expect("the file is written");
            expected.insert(name);
        }
    }
}

/// Returns all contents on a device, including those in its trash.
fn contents(device: &Device) -> Contents {
    let mut contents = Contents::new();
    let mut folders = vec![device.path("")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder is listed") {
            let entry = entry.expect("the entry is readable");
            let path = entry.path();
            // Files that were being received may be incomplete.
            let is_partial = path.ends_with(".larder-trash/incoming");
            let is_own =
                path.ends_with(".larder-sync") || path.ends_with(".larder-trash/.gitignore");
            if is_partial || is_own {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                contents.extend(read_id(&path));
            }
        }
    }
    contents
}

/// Starts a run and kills the device's process, either in the middle of a request or at a random
/// moment. Returns false if the run finished first.
fn kill_run(device: &Device, proxy: &Proxy, random: &mut Random, in_request: bool) -> bool {
    if in_request {
        proxy.pause_sending_at(Some(proxy.bytes_to_server() + random.below(MAX_SENT_BYTES)));
    }
    let run = process::start(&mut device.command(&OPTIONS));
    let is_running = if in_request {
        let has_stopped = || proxy.is_paused() || run.exits_within(Duration::ZERO);
        assert!(
            within(Duration::from_secs(TIMEOUT_SECS), has_stopped),
            "the run neither sends nor exits"
        );
        proxy.is_paused()
    } else {
        !run.exits_within(Duration::from_millis(random.below(MAX_LIFETIME_MS)))
    };
    if is_running {
        device.env.background.kill();
    }
    proxy.pause_sending_at(None);

    // The run may have ended in the meantime, or not have begun yet.
    is_running && run.finish(TIMEOUT_SECS).stderr.contains("interrupted")
}

#[test]
fn killed_runs_lose_nothing_and_later_runs_finish_the_work() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let devices = [(); 2].map(|()| Device::new(proxy.address()));
    let mut random = Random::seeded();
    let mut expected = Contents::new();
    let planned = scaled(40);
    let mut killed = 0;
    let mut runs = 0;
    while killed < planned {
        runs += 1;
        assert!(
            runs <= planned * MAX_RUNS_PER_KILL,
            "only {killed} of {runs} runs were killed midway"
        );
        let device = &devices[random.below(2) as usize];
        for _ in 0..random.below(20) {
            change(device, &mut random, &mut expected);
        }
        killed += u64::from(kill_run(device, &proxy, &mut random, killed % 2 == 1));
    }
    println!("{killed} of {runs} runs were killed");
    // Restart the server. Otherwise it might still carry out the last request of a killed run
    // between the runs that follow.
    proxy.redirect(None);
    server.stop();
    let server = env.start();
    proxy.redirect(Some(server.address()));
    let [one, other] = &devices;
    for device in [one, other, one, other] {
        device.sync(&OPTIONS);
    }
    assert_same(one, other);
    assert_eq!(attributes(one), attributes(other));
    let kept: Contents = devices.iter().flat_map(contents).collect();
    let lost: Vec<&String> = expected.difference(&kept).collect();
    assert!(lost.is_empty(), "{lost:?}");
    server.stop();
    env.assert_no_panic();
}

#[test]
fn interrupted_run_reports_its_progress() {
    let env = TestEnv::new();
    let server = env.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    fs::create_dir(device.path("films")).expect("the folder is created");
    fs::write(device.path("films/film"), Random::seeded().bytes(20 << 20))
        .expect("the file is written");
    // By this point, the folder has been created on the server.
    proxy.pause_sending_at(Some(proxy.bytes_to_server() + (5 << 20)));
    let run = process::start(&mut device.command(&[]));
    assert!(
        within(Duration::from_secs(TIMEOUT_SECS), || proxy.is_paused()),
        "the run sends nothing"
    );
    run.signal(libc::SIGINT);
    let output = run.finish(TIMEOUT_SECS);
    assert!(
        output.code() == 75 && output.stdout.starts_with("Sent 1 "),
        "{output}"
    );
    proxy.pause_sending_at(None);
    assert_eq!(device.sync(&[])["sent"], 1);
}
