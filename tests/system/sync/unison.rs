//! Two devices that use `larder sync`, and two folders that Unison synchronises, make the same of the same
//! changes, if none is in conflict.

use super::{Device, LIMIT_S, assert_same};
use crate::support::server::Place;
use crate::support::{lacking, process, skip};
use larder_testkit::Random;
use std::fs;
use std::process::Command;

const FILES: u64 = 60;
const FOLDERS: u64 = 4;
/// Number of times that users change files, and both programs synchronise them.
const ROUNDS: usize = 3;

/// Changes the file at `path` as a user does. `name` occurs nowhere else. Returns the path of the file then,
/// or `None` if it was deleted.
fn change(device: &Device, path: &str, name: &str, kind: u64) -> Option<String> {
    let file = device.path(path);
    let moved = |to: String| {
        let place = device.path(&to);
        fs::create_dir_all(place.parent().expect("the path has a parent")).expect("the folders are created");
        fs::rename(&file, place).expect("the file is renamed");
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
        2 => moved(format!("renamed {name}")),
        3 => moved(format!("new {name}/folder/moved")),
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
fn unison_makes_the_same_of_the_same_changes() {
    if let Some(why) = lacking(false, &["unison"]) {
        return skip(&why);
    }
    let place = Place::new();
    let server = place.start();
    let [ours, theirs] = [(); 2].map(|()| [(); 2].map(|()| Device::new(server.address())));
    let synchronise = || {
        for device in [&ours[0], &ours[1], &ours[0]] {
            device.sync(&["--max-delete", "100"]);
        }
        let mut unison = Command::new("unison");
        unison.args(theirs.each_ref().map(|device| device.path(""))).args(["-batch", "-auto"]);
        process::run(unison.env("HOME", place.path("home")), LIMIT_S).ok();
    };
    let mut paths: Vec<String> = (0..FILES).map(|n| format!("{}/{n}", n % FOLDERS)).collect();
    for [device, _] in [&ours, &theirs] {
        (0..FOLDERS).for_each(|n| fs::create_dir(device.path(&n.to_string())).expect("a folder is made"));
        paths.iter().for_each(|path| device.write(path, &format!("the file {path}")));
    }
    synchronise();

    let mut random = Random::seeded();
    for round in 0..ROUNDS {
        let change_both = |(number, path): (usize, &String)| {
            let side = random.below(2) as usize;
            let kind = random.below(7);
            // Its length differs in each round: Unison compares sizes and times.
            let name = format!("{number}{}", " again".repeat(4 * (round + 1)));
            change(&theirs[side], path, &name, kind);
            change(&ours[side], path, &name, kind)
        };
        paths = paths.iter().enumerate().filter_map(change_both).collect();
        synchronise();
        assert_same(&ours[0], &theirs[0]);
        assert_same(&ours[1], &theirs[1]);
        assert_same(&ours[0], &ours[1]);
        let found = paths.iter().filter(|path| ours[0].path(path).is_file()).count();
        assert_eq!(found, paths.len(), "round {round}");
    }
    server.stop();
    place.assert_no_panic();
}
