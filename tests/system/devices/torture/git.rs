//! A git repository on a device that receives commits until the test stops. In the end, every
//! commit that git acknowledged must be on every device, and `git fsck` must find no errors.

use crate::support::process::{ProcessOutput, run};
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
/// Time limit of a command, in seconds. After it the command is killed, as an impatient user would
/// do.
const COMMAND_TIMEOUT_S: u64 = 30;
/// Time limit of a check, in seconds.
const CHECK_TIMEOUT_S: u64 = 120;
/// Pause between two commits, so that others get a turn, too.
const PAUSE: Duration = Duration::from_millis(50);

/// A repository.
pub struct Repository {
    dir: PathBuf,
    attempts: u64,
    /// Commits that git acknowledged.
    acknowledged: Vec<String>,
}

fn git(dir: &Path, arguments: &[&str], limit_s: u64) -> ProcessOutput {
    let mut command = Command::new("git");
    let settings = [
        "user.name=t",
        "user.email=t@localhost",
        "safe.directory=*",
        "gc.auto=0",
    ];
    settings.iter().for_each(|setting| {
        command.args(["-c", setting]);
    });
    // If the repository is inaccessible, git must not look for another one in a parent directory.
    command.env(
        "GIT_CEILING_DIRECTORIES",
        dir.parent().expect("the path has a parent"),
    );
    run(command.arg("-C").arg(dir).args(arguments), limit_s)
}

/// Removes the lock files that a killed git process leaves behind, as a user would.
fn remove_lock_files(folder: &Path) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() && !path.ends_with("objects") {
            remove_lock_files(&path);
        } else if path
            .extension()
            .is_some_and(|extension| extension == "lock")
        {
            let _ = fs::remove_file(path);
        }
    }
}

impl Repository {
    /// Creates a repository in a mount.
    pub fn new(root: &Path) -> Repository {
        let dir = root.join(FOLDER);
        fs::create_dir(&dir).expect("the folder is created");
        git(&dir, &["init", "--quiet"], COMMAND_TIMEOUT_S).ok();
        Repository {
            dir,
            attempts: 0,
            acknowledged: Vec::new(),
        }
    }

    /// Returns the number of acknowledged commits.
    pub fn commits(&self) -> usize {
        self.acknowledged.len()
    }

    /// Commits until `stop`.
    pub fn run(&mut self, stop: &AtomicBool) {
        let (_sender, never) = mpsc::channel::<()>();
        while !stop.load(Ordering::Relaxed) {
            self.attempts += 1;
            if !self.commit() {
                remove_lock_files(&self.dir.join(".git"));
            }
            let _ = never.recv_timeout(PAUSE);
        }
    }

    fn commit(&mut self) -> bool {
        let file = self.dir.join(format!("file{}", self.attempts % FILES));
        let message = format!("change {}", self.attempts);
        let is_done = fs::write(file, message.repeat(50)).is_ok()
            && git(&self.dir, &["add", "--all"], COMMAND_TIMEOUT_S).code() == 0
            && git(
                &self.dir,
                &["commit", "--quiet", "-m", &message],
                COMMAND_TIMEOUT_S,
            )
            .code()
                == 0;
        if is_done {
            self.acknowledged.push(message);
        }
        is_done
    }

    /// Returns the problems found in the repository, as seen through the mount at `root`.
    pub fn problems_in(&self, root: &Path) -> Vec<String> {
        let dir = root.join(FOLDER);
        let checked = git(&dir, &["fsck", "--full", "--strict"], CHECK_TIMEOUT_S);
        if checked.code() != 0 {
            return vec![format!("{checked}")];
        }
        if self.acknowledged.is_empty() {
            return Vec::new();
        }
        let log = git(&dir, &["log", "--format=%s"], CHECK_TIMEOUT_S);
        let logged: Vec<&str> = log.stdout.lines().collect();
        let is_lost = |message: &&String| !logged.contains(&message.as_str());
        let lost: Vec<&String> = self.acknowledged.iter().filter(is_lost).collect();
        let problem = format!(
            "{} commits are lost in {}: {lost:?}; {log}",
            lost.len(),
            dir.display()
        );
        (log.code() != 0 || !lost.is_empty())
            .then_some(problem)
            .into_iter()
            .collect()
    }
}
