//! Opens the fixtures in `tests/releases`, which the released binaries wrote, and checks them
//! against their manifests. See `tests/releases/README.md`.

pub mod device;
pub mod drive;
mod request;

use super::process::{self, ProcessOutput};
use super::server::binary;
use super::{eventually, setting};
use jiff::Timestamp;
use larder_testkit::clock::MachineClock;
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The folder with one archive per release.
pub const RELEASES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases");
/// Where the fixtures were made. Logins, backups and folders have recorded this path.
const ROOT: &str = "/tmp/larder-fixture";
/// The file whose lock reserves [`ROOT`] and the fixtures' ports.
const LOCK_FILE: &str = "/tmp/larder-fixture.lock";
/// Timeout of a command, in seconds.
pub const TIMEOUT_S: u64 = 120;

/// Returns the archives of all releases, or only the one that `LARDER_TEST_RELEASE` names.
pub fn archives() -> Vec<PathBuf> {
    let suffix = setting("LARDER_TEST_RELEASE").unwrap_or_default() + ".tar.gz";
    let archives: Vec<_> = super::remote::names(Path::new(RELEASES))
        .iter()
        .filter(|name| name.ends_with(&suffix))
        .map(|name| Path::new(RELEASES).join(name))
        .collect();
    assert!(!archives.is_empty(), "{RELEASES} has no *{suffix}");
    archives
}

/// An unpacked fixture. Dropping it kills its processes and removes its files.
pub struct Fixture {
    /// What must be there.
    pub manifest: Value,
    clock: Option<MachineClock>,
    clock_offset_s: i64,
    _lock: File,
}

impl Fixture {
    /// Unpacks `archive`, as soon as no other test uses a fixture.
    pub fn unpack(archive: &Path) -> Fixture {
        // A file of another user in /tmp can be opened, but not with O_CREAT.
        let lock = File::open(LOCK_FILE).or_else(|_| File::create(LOCK_FILE));
        let lock = lock.expect("the lock file opens");
        lock.lock().expect("the file is locked");

        // An interrupted run may have left its fixture behind.
        clean_up();
        let created = DirBuilder::new().mode(0o700).create(ROOT);
        created.unwrap_or_else(|e| panic!("cannot create {ROOT}: {e}"));

        let mut tar = Command::new("tar");
        tar.args(["--xattrs", "--no-same-owner", "-C", ROOT, "-xpzf"]);
        process::run(tar.arg(archive), TIMEOUT_S).ok();
        let manifest = fs::read(Path::new(ROOT).join("manifest.json")).expect("the file is read");
        Fixture {
            manifest: serde_json::from_slice(&manifest).expect("the manifest is valid"),
            clock: None,
            clock_offset_s: 0,
            _lock: lock,
        }
    }

    /// Returns when the fixture was packed.
    pub fn made_at(&self) -> Timestamp {
        time(&self.manifest["made_at"])
    }

    /// Sets the clocks of all machines to this many seconds after the fixture was packed.
    pub fn at_age(mut self, age_s: i64) -> Fixture {
        let offset_s = self.made_at().as_second() + age_s - Timestamp::now().as_second();
        let clock = MachineClock::create(Path::new(ROOT));
        clock.set(offset_s);
        self.clock = Some(clock);
        self.clock_offset_s = offset_s;
        self
    }

    /// Returns the absolute path of `name` in the fixture.
    pub fn path(&self, name: &str) -> String {
        format!("{ROOT}/{name}")
    }

    /// Returns the machine whose home directory is `name`, which is created if it is missing.
    pub fn machine(&self, name: &str) -> Machine<'_> {
        let home = self.path(name);
        fs::create_dir_all(&home).expect("the home directory is created");
        Machine {
            fixture: self,
            home,
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let logs = find(Path::new(ROOT), "larder.log");
        let logs = logs.iter().flat_map(fs::read_to_string);
        let logs: String = logs.collect();
        clean_up();

        if std::thread::panicking() {
            eprintln!("The logs:\n{logs}");
        } else {
            assert!(!logs.contains("panicked at"), "{logs}");
        }
    }
}

/// A server or a device, which keeps everything in the default locations below its home directory.
pub struct Machine<'a> {
    fixture: &'a Fixture,
    home: String,
}

impl Machine<'_> {
    /// Returns the absolute path of `name` in the home directory.
    pub fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.home)
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).current_dir(ROOT).env_clear();
        command.envs([
            ("HOME", self.home.as_str()),
            ("PATH", &setting("PATH").unwrap_or_default()),
            ("TZ", "UTC"),
            ("LARDER_PEERS", "false"),
            ("AWS_ACCESS_KEY_ID", "fixture"),
            ("AWS_SECRET_ACCESS_KEY", "fixture"),
        ]);
        if let Some(clock) = &self.fixture.clock {
            command.envs(clock.env_vars());
        }
        command
    }

    /// Runs `larder …` to completion.
    pub fn run(&self, arguments: &[&str]) -> ProcessOutput {
        process::run(&mut self.command(arguments), TIMEOUT_S)
    }

    /// Runs `larder …`, and panics unless it succeeds.
    #[track_caller]
    pub fn ok(&self, arguments: &[&str]) {
        self.run(arguments).ok();
    }

    /// Runs `larder … --json`, and returns the parsed output. Panics unless the command succeeds.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run(&[arguments, &["--json"]].concat()).ok();
        serde_json::from_str(&output.stdout).unwrap_or_else(|e| panic!("{e}: {output}"))
    }

    /// Shuts down all processes of this machine.
    #[track_caller]
    pub fn stop(&self) {
        let has_stopped = end_processes(&format!("HOME={}\0", self.home), libc::SIGTERM);
        assert!(has_stopped, "a process of {} does not stop", self.home);
    }
}

/// Signals the processes with an environment variable that starts with `prefix`, and waits for
/// them to end. Returns false if one does not.
fn end_processes(prefix: &str, signal: i32) -> bool {
    let processes = fs::read_dir("/proc").expect("the processes are listed");
    let ids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let is_ours = |id: &i32| {
        let variables = fs::read(format!("/proc/{id}/environ")).unwrap_or_default();
        let mut variables = variables.split_inclusive(|byte| *byte == 0);
        variables.any(|variable| variable.starts_with(prefix.as_bytes()))
    };
    // The processes in a sandbox have the same variables, but belong to another test.
    let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/pid")).ok();
    let is_in_our_namespace = |id: &i32| namespace(&id.to_string()) == namespace("self");
    let ids: Vec<i32> = ids.filter(is_ours).filter(is_in_our_namespace).collect();
    for id in &ids {
        process::signal(*id, signal);
    }

    // Only the first thread remains of a process that has closed its files.
    let threads = |id: &i32| fs::read_dir(format!("/proc/{id}/task")).map_or(0, Iterator::count);
    eventually(|| ids.iter().all(|id| !is_ours(id) && threads(id) <= 1))
}

fn clean_up() {
    end_processes(&format!("HOME={ROOT}/"), libc::SIGKILL);
    // A folder that remains makes the next test fail with the reason.
    let _ = fs::remove_dir_all(ROOT);
}

/// Returns the files called `name` below `folder`, without entering a mount.
fn find(folder: &Path, name: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name() == name {
            found.push(entry.path());
        } else if entry.file_name() != "Larder" && entry.file_type().is_ok_and(|t| t.is_dir()) {
            found.extend(find(&entry.path(), name));
        }
    }
    found
}

/// Returns the string in a manifest or a response.
#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().expect("the value is a string")
}

#[track_caller]
fn time(value: &Value) -> Timestamp {
    text(value).parse().expect("the value is a time")
}

/// Returns the array in a manifest or a response.
#[track_caller]
pub fn items(value: &Value) -> &[Value] {
    value.as_array().expect("the value is an array")
}

/// Returns the element of the array `list` whose `field` has this value.
#[track_caller]
pub fn item<'a>(list: &'a Value, field: &str, value: &str) -> &'a Value {
    match items(list).iter().find(|item| item[field] == value) {
        Some(item) => item,
        None => panic!("no {field} is {value} in {list}"),
    }
}

/// Returns the paths in a manifest's list of files, which may be absent.
pub fn paths(files: &Value) -> impl Iterator<Item = &str> {
    let files = files.as_object().into_iter().flatten();
    files.map(|(path, _)| path.as_str())
}

/// Describes how the results of `read` differ from a manifest's list of files, which maps each path
/// to the SHA-256 of its content, or to null if it must not exist.
fn differences(files: &Value, read: impl Fn(&str) -> Option<Vec<u8>>) -> Vec<String> {
    let mut differences = Vec::new();
    for path in paths(files) {
        let content = read(path);
        let hash = content.as_ref().map(|content| {
            let digest = Sha256::digest(content);
            digest
                .iter()
                .map(|b| format!("{b:02x}"))
                .collect::<String>()
        });
        if hash.as_deref() != files[path].as_str() {
            let start =
                content.map(|content| format!("{:.200}", String::from_utf8_lossy(&content)));
            differences.push(format!("{path} is {start:?}, expected {}", files[path]));
        }
    }
    differences
}

/// Checks that `read` returns what a manifest's list of files describes.
#[track_caller]
pub fn assert_files(files: &Value, read: impl Fn(&str) -> Option<Vec<u8>>) {
    let differences = differences(files, read);
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Like [`assert_files`], for files that a background process has to deliver first.
#[track_caller]
pub fn await_files(files: &Value, read: impl Fn(&str) -> Option<Vec<u8>>) {
    let timeout = Duration::from_secs(TIMEOUT_S / 2);
    super::within(timeout, || differences(files, &read).is_empty());
    assert_files(files, read);
}

/// Returns a reader for [`assert_files`] of the paths in a local folder. An item that exists, but
/// cannot be read, has the error as its content.
pub fn in_folder(folder: &str) -> impl Fn(&str) -> Option<Vec<u8>> {
    move |path| match fs::read(Path::new(folder).join(path)) {
        Ok(content) => Some(content),
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => None,
        Err(e) => Some(e.to_string().into_bytes()),
    }
}
