//! Runs that are killed on two devices of one server: half of them at random moments, and half in the middle
//! of a request.

use super::times::attributes;
use super::{Device, LIMIT_S, assert_same};
use crate::support::proxy::Proxy;
use crate::support::server::Place;
use crate::support::{process, scaled, within};
use larder_testkit::Random;
use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Options of each run.
const OPTIONS: [&str; 2] = ["--max-delete", "100"];
/// Names of folders, and the number of files in each.
const FOLDERS: [&str; 4] = ["a", "b", "c", "a/d"];
const FILES: u64 = 6;
/// Maximum number of runs for each that is killed. About half of them end before, and most on a fast machine.
const RUNS_MAX: u64 = 100;
/// Maximum milliseconds until a run is killed.
const LIFE_MS: u64 = 200;
/// Maximum bytes that others have sent before.
const SENT_BYTES: u64 = 5000;

/// Contents by their first line, which names each and its length.
type Contents = BTreeSet<String>;

/// Returns the first line of a file, unless it does not exist. Panics if the file is not whole.
fn read(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let (name, rest) = text.split_once('\n').expect("there is a first line");
    assert!(name.ends_with(&format!(" {}", rest.len())), "{} is not whole", path.display());
    Some(name.to_owned())
}

/// Changes a folder as a user does. `wanted` are the contents that no user has removed.
fn change(device: &Device, random: &mut Random, wanted: &mut Contents) {
    let folder = |random: &mut Random| device.path(FOLDERS[random.below(FOLDERS.len() as u64) as usize]);
    let file = |random: &mut Random| folder(random).join(random.below(FILES).to_string());
    let path = file(random);
    match random.below(10) {
        0 => {
            // Most of these are impossible.
            let _ = fs::rename(folder(random), folder(random));
        }
        1 => {
            if let Some(old) = read(&path) {
                wanted.remove(&old);
                fs::remove_file(path).expect("the file is removed");
            }
        }
        2 => {
            let to = file(random);
            let old = read(&to).filter(|_| path != to);
            if path.is_file()
                && fs::rename(path, to).is_ok()
                && let Some(old) = old
            {
                wanted.remove(&old);
            }
        }
        3 => {
            let item = if random.once_in(4) { folder(random) } else { path };
            let mode = *random.one_of(&[0o700, 0o750, 0o755]);
            let _ = fs::set_permissions(item, Permissions::from_mode(mode));
        }
        4 => {
            let time = UNIX_EPOCH + Duration::from_secs(random.below(1_000_000));
            let _ = File::open(path).and_then(|file| file.set_modified(time));
        }
        _ => {
            if let Some(old) = read(&path) {
                wanted.remove(&old);
            }
            fs::create_dir_all(path.parent().expect("there is a parent")).expect("the folders are created");
            let length = random.below(2) * random.below(1 << 20);
            let name = format!("{} {length}", random.next());
            fs::write(path, format!("{name}\n{}", "x".repeat(length as usize))).expect("the file is written");
            wanted.insert(name);
        }
    }
}

/// Returns all contents that a device has, also in its trash.
fn contents(device: &Device) -> Contents {
    let mut contents = Contents::new();
    let mut folders = vec![device.path("")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder is listed") {
            let entry = entry.expect("the entry is readable");
            let path = entry.path();
            // Files that were being received may be incomplete.
            let is_part = path.ends_with(".larder-trash/incoming");
            if is_part || entry.file_name().to_string_lossy().starts_with(".larder-sync") {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                contents.extend(read(&path));
            }
        }
    }
    contents
}

/// Starts a run and kills it, in the middle of a request or at any moment. Returns false if it ended before.
fn kill_run(device: &Device, proxy: &Proxy, random: &mut Random, in_request: bool) -> bool {
    if in_request {
        proxy.pause_sending_at(Some(proxy.sent() + random.below(SENT_BYTES)));
    }
    let run = process::start(&mut device.command(&OPTIONS));
    let is_running = if in_request {
        let has_stopped = || proxy.is_paused() || run.ended_within(Duration::ZERO);
        assert!(within(Duration::from_secs(LIMIT_S), has_stopped), "a run neither sends nor ends");
        proxy.is_paused()
    } else {
        !run.ended_within(Duration::from_millis(random.below(LIFE_MS)))
    };
    let is_killed = is_running && {
        run.kill();
        // It may have ended by itself since.
        run.finish(LIMIT_S).status.and_then(|status| status.signal()) == Some(libc::SIGKILL)
    };
    proxy.pause_sending_at(None);
    is_killed
}

#[test]
fn killed_runs_lose_nothing_and_later_ones_complete_them() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let devices = [(); 2].map(|()| Device::new(proxy.address()));
    let mut random = Random::seeded();
    let mut wanted = Contents::new();
    let planned = scaled(40);
    let mut killed = 0;
    let mut runs = 0;
    while killed < planned {
        runs += 1;
        assert!(runs <= planned * RUNS_MAX, "only {killed} of {runs} runs were killed while they worked");
        let device = &devices[random.below(2) as usize];
        for _ in 0..random.below(20) {
            change(device, &mut random, &mut wanted);
        }
        killed += u64::from(kill_run(device, &proxy, &mut random, killed % 2 == 1));
    }
    println!("{killed} of {runs} runs were killed");
    // The server may still carry out the last request of a killed run, and must not do so between the runs
    // that follow.
    proxy.redirect(None);
    server.stop();
    let server = place.start();
    proxy.redirect(Some(server.address()));
    let [one, other] = &devices;
    for device in [one, other, one, other] {
        device.sync(&OPTIONS);
    }
    assert_same(one, other);
    assert_eq!(attributes(one), attributes(other));
    let kept: Contents = devices.iter().flat_map(contents).collect();
    let lost: Vec<&String> = wanted.difference(&kept).collect();
    assert!(lost.is_empty(), "{lost:?}");
    server.stop();
    place.assert_no_panic();
}

#[test]
fn an_interrupted_run_reports_what_it_has_done() {
    let place = Place::new();
    let server = place.start();
    let proxy = Proxy::start(server.address());
    let device = Device::new(proxy.address());
    fs::create_dir(device.path("films")).expect("the folder is created");
    fs::write(device.path("films/film"), Random::seeded().bytes(20 << 20)).expect("the file is written");
    // The folder is at the server by then.
    proxy.pause_sending_at(Some(proxy.sent() + (5 << 20)));
    let run = process::start(&mut device.command(&[]));
    assert!(within(Duration::from_secs(LIMIT_S), || proxy.is_paused()), "the run sends nothing");
    run.signal(libc::SIGINT);
    let done = run.finish(LIMIT_S);
    assert!(done.code() == 75 && done.stdout.starts_with("Sent 1 "), "{done}");
    proxy.pause_sending_at(None);
    assert_eq!(device.sync(&[])["sent"], 1);
}
