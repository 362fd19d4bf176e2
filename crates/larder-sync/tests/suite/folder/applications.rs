//! Randomized histories of two folders in which applications save, link, swap and move files, and
//! take snapshots of folders. No faults are injected, and nothing changes during a sync run. In the
//! end, both folders must have the same contents, permissions and timestamps.
//!
//! A failing history is shrunk to its relevant steps before it is printed.

use super::{Device, server};
use larder_testkit::{Random, rounds};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File, Permissions};
use std::io::{Result, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, UNIX_EPOCH};

/// The number of final runs, alternating between the devices. The last run must have nothing to do.
const FINAL_RUNS: usize = 8;
/// The number of histories that run in parallel. A sync run mostly waits for the disk and for the
/// kernel's clock.
const THREADS: usize = 16;
/// The leading octal digits of a directory's mode. Source: inode(7).
const FOLDER_MODE: &str = "40";
/// The paths of all files and folders, except for conflict copies.
const PATHS: [&str; 11] = [
    "a", "b", "c", "D", "D/a", "D/b", "D/F", "D/F/a", "E", "E/a", "E/b",
];

/// An operation that an application performs on a path. Some operations also use a second path,
/// `to`.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Create,
    /// Writes to the file in place, so that all of its hard links show the change.
    Write,
    /// Replaces the file with a new one, as most editors do. Other hard links keep the old file.
    Save,
    /// Replaces the file with a copy that has the same content and mtime.
    Copy,
    Link,
    /// Creates the folder `to` with hard links to all files in the source folder.
    Snapshot,
    MakeFolder,
    Rename,
    Exchange,
    Remove,
    SetMode,
    SetTime,
}

/// All operations. Those that other operations depend on are listed more than once, to make them
/// more likely.
const OPERATIONS: [Operation; 18] = [
    Operation::Create,
    Operation::Create,
    Operation::Create,
    Operation::Write,
    Operation::Save,
    Operation::Copy,
    Operation::Link,
    Operation::Link,
    Operation::Snapshot,
    Operation::MakeFolder,
    Operation::MakeFolder,
    Operation::Rename,
    Operation::Rename,
    Operation::Exchange,
    Operation::Exchange,
    Operation::Remove,
    Operation::SetMode,
    Operation::SetTime,
];

/// A change in one device's folder.
#[derive(Clone, Copy, Debug)]
struct Change {
    device: usize,
    operation: Operation,
    path: &'static str,
    to: &'static str,
    /// The number from which the content of a new file, the permissions or the time is derived. It
    /// always has six digits, so all contents have the same length.
    number: u64,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Change(Change),
    /// The device with this index syncs its folder.
    Sync(usize),
}

impl Change {
    /// Applies the change. Many random changes are impossible and return an error.
    fn apply(&self, device: &Device) -> Result<()> {
        let [path, to, new] = [self.path, self.to, "new"].map(|path| device.path(path));
        let text = self.number.to_string();
        match self.operation {
            Operation::Create => File::create_new(path)?.write_all(text.as_bytes()),
            Operation::Write => File::options()
                .write(true)
                .truncate(true)
                .open(path)?
                .write_all(text.as_bytes()),
            Operation::Save if path.is_file() => {
                fs::write(&new, text)?;
                fs::rename(new, path)
            }
            Operation::Copy if path.is_file() => {
                fs::copy(&path, &new)?;
                File::open(&new)?.set_modified(path.metadata()?.modified()?)?;
                fs::rename(new, path)
            }
            Operation::Save | Operation::Copy => Ok(()),
            Operation::Link => fs::hard_link(path, to),
            Operation::Snapshot => {
                let entries = path.read_dir()?;
                fs::create_dir(&to)?;
                for entry in entries.flatten() {
                    // Directories cannot be hard-linked, so they are skipped.
                    drop(fs::hard_link(entry.path(), to.join(entry.file_name())));
                }
                Ok(())
            }
            Operation::MakeFolder => fs::create_dir(path),
            Operation::Rename => fs::rename(path, to),
            Operation::Exchange => Ok(renameat_with(CWD, &path, CWD, &to, RenameFlags::EXCHANGE)?),
            Operation::Remove if path.is_dir() => fs::remove_dir_all(path),
            Operation::Remove => fs::remove_file(path),
            Operation::SetMode => {
                let mode = if self.number.is_multiple_of(2) {
                    0o700
                } else {
                    0o755
                };
                fs::set_permissions(path, Permissions::from_mode(mode))
            }
            Operation::SetTime => {
                File::open(path)?.set_modified(UNIX_EPOCH + Duration::from_secs(self.number))
            }
        }
    }
}

fn changes(random: &mut Random, count: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..count {
        let [path, to] = [(); 2].map(|()| *random.choose(&PATHS));
        let operation = *random.choose(&OPERATIONS);
        let number = 100_000 + random.below(900_000);
        steps.push(Step::Change(Change {
            device: random.below(2) as usize,
            operation,
            path,
            to,
            number,
        }));
    }
    steps
}

fn history(random: &mut Random) -> Vec<Step> {
    let mut steps = changes(random, 6);
    for _ in 0..=random.below(2) {
        steps.extend([0, 1, 0].map(Step::Sync));
        let count = *random.choose(&[2, 3, 5, 8, 12]);
        steps.extend(changes(random, count));
        if random.one_in(3) {
            // Sync only one device, so that the devices differ in what they know of each other's
            // changes.
            steps.push(Step::Sync(random.below(2) as usize));
            steps.extend(changes(random, 2));
        }
    }
    steps
}

/// Runs a history on two new devices. Returns a description of the failure, or `None` if both
/// folders end up identical.
fn find_failure(history: &[Step]) -> Option<String> {
    let server = server();
    let devices = ["one", "other"].map(|name| {
        let mut device = Device::new(&server);
        device.name = name;
        device
    });
    for folder in ["D", "E"] {
        fs::create_dir(devices[0].path(folder)).expect("the folder is created");
    }
    let mut is_before_first_sync = true;
    let mut both_make_folders = false;
    for step in history {
        match step {
            Step::Change(change) => {
                let is_applied = change.apply(&devices[change.device]).is_ok();
                let is_folder = matches!(
                    change.operation,
                    Operation::MakeFolder | Operation::Snapshot
                );
                both_make_folders |=
                    is_before_first_sync && is_applied && is_folder && change.device == 1;
            }
            Step::Sync(device) => {
                is_before_first_sync &= *device != 1;
                if let Err(error) = devices[*device].try_sync() {
                    return Some(format!("a run has failed: {error}"));
                }
            }
        }
    }
    let last = devices
        .iter()
        .cycle()
        .take(FINAL_RUNS)
        .map(Device::try_sync)
        .last();
    if !matches!(&last, Some(Ok(summary)) if summary.is_empty() && summary.waiting.is_empty()) {
        return Some(format!("the last run still had something to do: {last:?}"));
    }
    let [one, other] = devices.each_ref().map(|device| {
        let mut snapshot = device.snapshot();
        // A folder that both devices created before the first run keeps its own permissions on each
        // device until one side changes them.
        for folder in snapshot
            .values_mut()
            .filter(|item| both_make_folders && item.starts_with(FOLDER_MODE))
        {
            folder.replace_range(..FOLDER_MODE.len() + 3, "");
        }
        snapshot
    });
    (one != other).then(|| format!("the folders differ:\n{one:?}\n{other:?}"))
}

/// Shrinks a failing history by removing every step that is not needed for the failure.
fn shrink(mut history: Vec<Step>) -> Vec<Step> {
    for index in (0..history.len()).rev() {
        let mut shorter = history.clone();
        shorter.remove(index);
        if find_failure(&shorter).is_some() {
            history = shorter;
        }
    }
    history
}

/// Panics on the first history that fails.
fn check(histories: &[Vec<Step>]) {
    if let Some(history) = histories
        .iter()
        .find(|history| find_failure(history).is_some())
    {
        let history = shrink(history.clone());
        panic!(
            "{history:#?}\n{}",
            find_failure(&history).unwrap_or_default()
        );
    }
}

#[test]
fn folders_converge_under_random_file_operations() {
    let mut random = Random::seeded();
    let count = rounds(32);
    let histories: Vec<Vec<Step>> = (0..count).map(|_| history(&mut random)).collect();
    std::thread::scope(|scope| {
        for part in histories.chunks(histories.len().div_ceil(THREADS).max(1)) {
            scope.spawn(move || check(part));
        }
    });
}
