//! Benchmarks git in a remote mount. Each round uses new repositories, because the server would
//! already have the chunks of earlier ones.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::contender::{Server, find_executable};
use crate::device::Device;
use crate::machine::fresh_seed;
use crate::options::Options;
use crate::table::Table;
use crate::work_tree::make_tree;

/// Files in the repository for `git status`.
pub const STATUS_FILES: usize = 10_000;
/// Files in each repository for `git clone`.
pub const CLONE_FILES: usize = 3000;
/// Timeout after which the watchdog aborts a workload.
const WORK_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs git without the user's configuration.
struct Git<'a> {
    executable: PathBuf,
    home: &'a Path,
}

impl<'a> Git<'a> {
    /// Locates git. If it is not installed, adds a note to `table` and returns `None`.
    fn find(options: &'a Options, table: &mut Table) -> Option<Git<'a>> {
        let executable = find_executable("git", &options.tools);
        if executable.is_none() {
            table.note("git rows skipped: git is not installed".into());
        }
        Some(Git {
            executable: executable?,
            home: &options.scratch,
        })
    }

    fn run(&self, folder: &Path, arguments: &[&str]) -> io::Result<()> {
        let mut command = Command::new(&self.executable);
        command
            .current_dir(folder)
            .args(["-c", "user.name=b", "-c", "user.email=b@localhost"]);
        command
            .args(arguments)
            .env("HOME", self.home)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        if command.status()?.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!(
                "git {} failed",
                arguments.join(" ")
            )))
        }
    }

    /// Makes `folder` a repository and commits all its files.
    fn commit_all(&self, folder: &Path) -> io::Result<()> {
        self.run(folder, &["init", "-q"])?;
        // Disable automatic garbage collection, or the commit would trigger a background repack
        // that would run during the clone.
        self.run(folder, &["config", "gc.auto", "0"])?;
        self.run(folder, &["add", "."])?;
        self.run(folder, &["commit", "-qm", "all"])
    }
}

/// Measures `git status` of cached files.
pub fn status(
    options: &Options,
    server: &Server,
    table: &mut Table,
    round: usize,
) -> io::Result<()> {
    let Some(git) = Git::find(options, table) else {
        return Ok(());
    };
    let origin = options.scratch.join(format!("repository-{round}"));
    for n in 0..options.count(STATUS_FILES) {
        let folder = origin.join(format!("folder-{}", n / 100));
        fs::create_dir_all(&folder)?;
        fs::write(
            folder.join(format!("file-{n}")),
            format!("{n} {}", fresh_seed()),
        )?;
    }
    git.commit_all(&origin)?;
    let device = Device::start(options, &format!("device-git-{round}"), server.port)?;
    device.mounted.arm_watchdog(WORK_TIMEOUT);
    let plain = options.scratch.join(format!("clones-{round}"));
    fs::create_dir_all(&plain)?;
    for (name, folder) in [("ext4", &plain), ("larder", &device.mounted.folder)] {
        let clone = format!("clone-{round}");
        git.run(
            folder,
            &[
                "clone",
                "-q",
                "--no-hardlinks",
                &origin.display().to_string(),
                &clone,
            ],
        )?;
        if name == "larder" {
            device.run(&["push", &device.folder(), "--wait"])?;
        }
        let clone = folder.join(clone);
        // The first `git status` records the state of each file.
        git.run(&clone, &["status"])?;
        let start = Instant::now();
        git.run(&clone, &["status"])?;
        table.record("git_status", name, start.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(())
}

/// Measures `git clone` into a mount that uploads the files concurrently, and into a mount that
/// cannot upload because its server is suspended.
pub fn clone(
    options: &Options,
    server: &Server,
    table: &mut Table,
    round: usize,
) -> io::Result<()> {
    let Some(git) = Git::find(options, table) else {
        return Ok(());
    };
    let device = Device::start(options, &format!("device-clone-{round}"), server.port)?;
    // Load the listing now, because the device cannot request it while the server is suspended.
    fs::read_dir(&device.mounted.folder)?.for_each(drop);
    for contender in ["larder", "server stopped"] {
        let name = format!("clone-{}", fresh_seed());
        let origin = options.scratch.join(format!("origin-of-{name}"));
        make_tree(&origin, options.count(CLONE_FILES))?;
        git.commit_all(&origin)?;
        options.prepare_machine()?;
        device.mounted.arm_watchdog(WORK_TIMEOUT);
        let suspended = (contender == "server stopped")
            .then(|| server.process.suspend())
            .transpose()?;
        let start = Instant::now();
        // With a `file://` URL, git sends a single pack, as a remote server would.
        let url = format!("file://{}", origin.display());
        git.run(&device.mounted.folder, &["clone", "-q", &url, &name])?;
        table.record("git_clone", contender, start.elapsed().as_secs_f64());
        drop(suspended);
        // Make sure that the device is idle when the next clone starts.
        fs::remove_dir_all(device.mounted.folder.join(&name))?;
        device.run(&["push", &device.folder(), "--wait"])?;
    }
    Ok(())
}
