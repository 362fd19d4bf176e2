//! A git repository on a device, with commits until the test stops. At the end, every commit that git
//! acknowledged must be on every device, and `git fsck` must find no faults.

use crate::support::process::{Finished, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Folder of the repository, which no other writer uses.
pub const FOLDER: &str = "repository";
/// Number of files that commits change.
const FILES: u64 = 7;
/// Time limit of a command, in seconds. After it the command is killed, as an impatient user would do.
const LIMIT_S: u64 = 30;
/// Time limit of a check, in seconds.
const CHECK_S: u64 = 120;
/// Pause between two commits, so that others get a turn, too.
const PAUSE: Duration = Duration::from_millis(50);

/// A repository.
pub struct Repository {
    place: PathBuf,
    tried: u64,
    /// Commits that git acknowledged.
    acknowledged: Vec<String>,
}

fn git(place: &Path, arguments: &[&str], limit_s: u64) -> Finished {
    let mut command = Command::new("git");
    let settings = ["user.name=t", "user.email=t@localhost", "safe.directory=*", "gc.auto=0"];
    settings.iter().for_each(|setting| {
        command.args(["-c", setting]);
    });
    // If the repository does not answer, git must not look for another one above it.
    command.env("GIT_CEILING_DIRECTORIES", place.parent().expect("the path has a parent"));
    run(command.arg("-C").arg(place).args(arguments), limit_s)
}

/// Removes the lock files that a killed git leaves, as users do.
fn unlock(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() && !path.ends_with("objects") {
            unlock(&path);
        } else if path.extension().is_some_and(|extension| extension == "lock") {
            let _ = fs::remove_file(path);
        }
    }
}

impl Repository {
    /// Creates a repository in a mount.
    pub fn new(top: &Path) -> Repository {
        let place = top.join(FOLDER);
        fs::create_dir(&place).expect("the folder is created");
        git(&place, &["init", "--quiet"], LIMIT_S).ok();
        Repository { place, tried: 0, acknowledged: Vec::new() }
    }

    /// Returns the number of acknowledged commits.
    pub fn commits(&self) -> usize {
        self.acknowledged.len()
    }

    /// Commits until `stop`.
    pub fn work(&mut self, stop: &AtomicBool) {
        let (_sender, never) = mpsc::channel::<()>();
        while !stop.load(Ordering::Relaxed) {
            self.tried += 1;
            if !self.commit() {
                unlock(&self.place.join(".git"));
            }
            let _ = never.recv_timeout(PAUSE);
        }
    }

    fn commit(&mut self) -> bool {
        let file = self.place.join(format!("file{}", self.tried % FILES));
        let message = format!("change {}", self.tried);
        let is_done = fs::write(file, message.repeat(50)).is_ok()
            && git(&self.place, &["add", "--all"], LIMIT_S).code() == 0
            && git(&self.place, &["commit", "--quiet", "-m", &message], LIMIT_S).code() == 0;
        if is_done {
            self.acknowledged.push(message);
        }
        is_done
    }

    /// Returns the faults in the repository as a mount shows it.
    pub fn wrong_in(&self, top: &Path) -> Vec<String> {
        let place = top.join(FOLDER);
        let checked = git(&place, &["fsck", "--full", "--strict"], CHECK_S);
        if checked.code() != 0 {
            return vec![format!("{checked}")];
        }
        if self.acknowledged.is_empty() {
            return Vec::new();
        }
        let log = git(&place, &["log", "--format=%s"], CHECK_S);
        let there: Vec<&str> = log.stdout.lines().collect();
        let is_lost = |message: &&String| !there.contains(&message.as_str());
        let lost: Vec<&String> = self.acknowledged.iter().filter(is_lost).collect();
        let wrong = format!("{} commits are lost in {}: {lost:?}; {log}", lost.len(), place.display());
        (log.code() != 0 || !lost.is_empty()).then_some(wrong).into_iter().collect()
    }
}
