//! Random histories of two folders in which programs do what they do with files: they save, link, exchange
//! and move them, and make snapshots of folders. Nothing fails, and nothing changes during a run. In the end,
//! both folders have the same contents, permissions and times.
//!
//! A history that fails is printed without its irrelevant steps.

use super::{Device, server};
use larder_testkit::{Random, scaled};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File, Permissions};
use std::io::{Result, Write};
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, UNIX_EPOCH};

/// Runs of both devices in turn, of which the last one has nothing to do.
const LAST_RUNS: usize = 8;
/// Histories that are played at the same time. A run mostly waits for the disk and for the kernel's clock.
const THREADS: usize = 16;
/// How the modes of folders begin, in octal digits. Source: inode(7).
const FOLDER_MODE: &str = "40";
/// The paths of all files and folders, except for conflict copies.
const PATHS: [&str; 11] = ["a", "b", "c", "D", "D/a", "D/b", "D/F", "D/F/a", "E", "E/a", "E/b"];

/// What a program does with a path, and some also with another one, `to`.
#[derive(Clone, Copy, Debug)]
enum Deed {
    Create,
    /// Writes into the file, so that all its names show that.
    Write,
    /// Replaces the file by a new one, as most editors do. Other names keep the old one.
    Save,
    /// Does the same with a copy, which has the same content and time.
    Copy,
    Link,
    /// Makes the folder `to` with links to all files of the folder.
    Snapshot,
    MakeFolder,
    Rename,
    Exchange,
    Remove,
    SetMode,
    SetTime,
}

/// All deeds. Those that others need are more frequent.
const DEEDS: [Deed; 18] = [
    Deed::Create,
    Deed::Create,
    Deed::Create,
    Deed::Write,
    Deed::Save,
    Deed::Copy,
    Deed::Link,
    Deed::Link,
    Deed::Snapshot,
    Deed::MakeFolder,
    Deed::MakeFolder,
    Deed::Rename,
    Deed::Rename,
    Deed::Exchange,
    Deed::Exchange,
    Deed::Remove,
    Deed::SetMode,
    Deed::SetTime,
];

/// A change in the folder of a device.
#[derive(Clone, Copy, Debug)]
struct Change {
    device: usize,
    deed: Deed,
    path: &'static str,
    to: &'static str,
    /// The content of a new file, the permissions, or the time. All contents have the same length.
    number: u64,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Change(Change),
    /// This device synchronises its folder.
    Sync(usize),
}

impl Change {
    /// Makes the change. Many are impossible.
    fn make(&self, device: &Device) -> Result<()> {
        let [path, to, new] = [self.path, self.to, "new"].map(|path| device.path(path));
        let text = self.number.to_string();
        match self.deed {
            Deed::Create => File::create_new(path)?.write_all(text.as_bytes()),
            Deed::Write => File::options().write(true).truncate(true).open(path)?.write_all(text.as_bytes()),
            Deed::Save if path.is_file() => {
                fs::write(&new, text)?;
                fs::rename(new, path)
            }
            Deed::Copy if path.is_file() => {
                fs::copy(&path, &new)?;
                File::open(&new)?.set_modified(path.metadata()?.modified()?)?;
                fs::rename(new, path)
            }
            Deed::Save | Deed::Copy => Ok(()),
            Deed::Link => fs::hard_link(path, to),
            Deed::Snapshot => {
                let entries = path.read_dir()?;
                fs::create_dir(&to)?;
                for entry in entries.flatten() {
                    // Folders cannot be linked, and are left out.
                    drop(fs::hard_link(entry.path(), to.join(entry.file_name())));
                }
                Ok(())
            }
            Deed::MakeFolder => fs::create_dir(path),
            Deed::Rename => fs::rename(path, to),
            Deed::Exchange => Ok(renameat_with(CWD, &path, CWD, &to, RenameFlags::EXCHANGE)?),
            Deed::Remove if path.is_dir() => fs::remove_dir_all(path),
            Deed::Remove => fs::remove_file(path),
            Deed::SetMode => {
                let mode = if self.number.is_multiple_of(2) { 0o700 } else { 0o755 };
                fs::set_permissions(path, Permissions::from_mode(mode))
            }
            Deed::SetTime => File::open(path)?.set_modified(UNIX_EPOCH + Duration::from_secs(self.number)),
        }
    }
}

fn changes(random: &mut Random, count: u64) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..count {
        let [path, to] = [(); 2].map(|()| *random.one_of(&PATHS));
        let deed = *random.one_of(&DEEDS);
        let number = 100_000 + random.below(900_000);
        steps.push(Step::Change(Change { device: random.below(2) as usize, deed, path, to, number }));
    }
    steps
}

fn history(random: &mut Random) -> Vec<Step> {
    let mut steps = changes(random, 6);
    for _ in 0..=random.below(2) {
        steps.extend([0, 1, 0].map(Step::Sync));
        let count = *random.one_of(&[2, 3, 5, 8, 12]);
        steps.extend(changes(random, count));
        if random.once_in(3) {
            // The devices do not know the same changes of each other.
            steps.push(Step::Sync(random.below(2) as usize));
            steps.extend(changes(random, 2));
        }
    }
    steps
}

/// Plays a history on two new devices. Returns what is wrong in the end; `None` if both folders are equal.
fn fault(history: &[Step]) -> Option<String> {
    let server = server();
    let devices = ["one", "other"].map(|name| {
        let mut device = Device::new(&server);
        device.settings.options.device = name.to_owned();
        device
    });
    for folder in ["D", "E"] {
        fs::create_dir(devices[0].path(folder)).expect("the folder is created");
    }
    let mut is_first = true;
    let mut both_make_folders = false;
    for step in history {
        match step {
            Step::Change(change) => {
                let is_made = change.make(&devices[change.device]).is_ok();
                let is_folder = matches!(change.deed, Deed::MakeFolder | Deed::Snapshot);
                both_make_folders |= is_first && is_made && is_folder && change.device == 1;
            }
            Step::Sync(device) => {
                is_first &= *device != 1;
                if let Err(error) = devices[*device].try_sync() {
                    return Some(format!("a run has failed: {error}"));
                }
            }
        }
    }
    let last = devices.iter().cycle().take(LAST_RUNS).map(Device::try_sync).last();
    if !matches!(&last, Some(Ok(summary)) if summary.is_quiet() && summary.waiting.is_empty()) {
        return Some(format!("the last run still had something to do: {last:?}"));
    }
    let [one, other] = devices.each_ref().map(|device| {
        let mut shown = device.shown();
        // Folders that both have made before the first run keep their permissions until one is changed.
        for folder in shown.values_mut().filter(|item| both_make_folders && item.starts_with(FOLDER_MODE)) {
            folder.replace_range(..FOLDER_MODE.len() + 3, "");
        }
        shown
    });
    (one != other).then(|| format!("the folders differ:\n{one:?}\n{other:?}"))
}

/// Leaves out each step without which a history still fails.
fn shortened(mut history: Vec<Step>) -> Vec<Step> {
    for at in (0..history.len()).rev() {
        let mut shorter = history.clone();
        shorter.remove(at);
        if fault(&shorter).is_some() {
            history = shorter;
        }
    }
    history
}

/// Panics at the first history that fails.
fn check(histories: &[Vec<Step>]) {
    if let Some(history) = histories.iter().find(|history| fault(history).is_some()) {
        let history = shortened(history.clone());
        panic!("{history:#?}\n{}", fault(&history).unwrap_or_default());
    }
}

#[test]
fn folders_become_equal_whatever_programs_do_with_files() {
    let mut random = Random::seeded();
    let count = scaled(32);
    let histories: Vec<Vec<Step>> = (0..count).map(|_| history(&mut random)).collect();
    std::thread::scope(|scope| {
        for part in histories.chunks(histories.len().div_ceil(THREADS).max(1)) {
            scope.spawn(move || check(part));
        }
    });
}
