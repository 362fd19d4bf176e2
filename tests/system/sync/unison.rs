//! Tests that two devices using `larder sync` and two folders synced by Unison produce the same
//! result from the same non-conflicting changes.

use super::{Device, TIMEOUT_SECS, assert_same};
use crate::support::server::TestEnv;
use crate::support::{missing_requirement, process, skip};
use larder_testkit::Random;
use std::fs;
use std::process::Command;

const FILES: u64 = 60;
const FOLDERS: u64 = 4;
/// Number of rounds in which users change files and both tools sync them.
const ROUNDS: usize = 3;

/// Changes the file at `path` as a user would. `name` must be unique. Returns the file's resulting
/// path, or `None` if it was deleted.
fn change(device: &Device, path: &str, name: &str, kind: u64) -> Option<String> {
    let file = device.path(path);
    let move_to = |to: String| {
        let target = device.path(&to);
        fs::create_dir_all(target.parent().expect("the path has a parent"))
            .expect("the folders are created");
        fs::rename(&file, target).expect("the file is renamed");
        Some(to)
    };
    match kind {
        0 => {
            fs::write(&file, name).expect("the file is written");
            Some(path.to_owned())
        }
        1 => {
            fs::remove_file(&file).expect("the file is removed");
            None
        }
        2 => move_to(format!("renamed {name}")),
        3 => move_to(format!("new {name}/folder/moved")),
        4 => {
            // A folder takes the place of the file.
            fs::remove_file(&file).expect("the file is removed");
            fs::create_dir(&file).expect("the folder is created");
            fs::write(file.join("inner"), name).expect("the file is written");
            Some(format!("{path}/inner"))
        }
        _ => Some(path.to_owned()),
    }
}

#[test]
fn results_match_unison() {
    if let Some(reason) = missing_requirement(false, &["unison"]) {
        return skip(&reason);
    }
    let env = TestEnv::new();
    let server = env.start();
    let [larder_devices, unison_folders] =
        [(); 2].map(|()| [(); 2].map(|()| Device::new(server.address())));
    let sync = || {
        for device in [&larder_devices[0], &larder_devices[1], &larder_devices[0]] {
            device.sync(&["--max-delete", "100"]);
        }
        let mut unison = Command::new("unison");
        unison
            .args(unison_folders.each_ref().map(|device| device.path("")))
            .args(["-batch", "-auto"]);
        process::run(unison.env("HOME", env.path("home")), TIMEOUT_SECS).ok();
    };
    let mut paths: Vec<String> = (0..FILES).map(|n| format!("{}/{n}", n % FOLDERS)).collect();
    for [device, _] in [&larder_devices, &unison_folders] {
        (0..FOLDERS).for_each(|n| {
            fs::create_dir(device.path(&n.to_string())).expect("a folder is created")
        });
        paths
            .iter()
            .for_each(|path| device.write(path, &format!("the file {path}")));
    }
    sync();

    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let change_both = |(number, path): (usize, &String)| {
            let side = random.below(2) as usize;
            let kind = random.below(7);
            // Use a different length in each round, because Unison compares sizes and times.
            let name = format!("{number}{}", " again".repeat(4 * (round + 1)));
            change(&unison_folders[side], path, &name, kind);
            change(&larder_devices[side], path, &name, kind)
        };
        paths = paths.iter().enumerate().filter_map(change_both).collect();
        sync();
        assert_same(&larder_devices[0], &unison_folders[0]);
        assert_same(&larder_devices[1], &unison_folders[1]);
        assert_same(&larder_devices[0], &larder_devices[1]);
        let found = paths
            .iter()
            .filter(|path| larder_devices[0].path(path).is_file())
            .count();
        assert_eq!(found, paths.len(), "round {round}");
    }
    server.stop();
    env.assert_no_panic();
}
