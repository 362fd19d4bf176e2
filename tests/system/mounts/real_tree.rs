//! Tests the main use case with real data: the installed Rust toolchain is copied into the mount,
//! downloaded over WebDAV, copied again without using more space, used to build, and survives a
//! kill of the server.

use crate::support;
use crate::support::process::{ok, run};
use crate::support::server::{PASSWORD, Server, TestEnv};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// Maximum growth of the store after a change of one byte, in bytes.
const MAX_ONE_BYTE_EDIT_COST: u64 = 3 << 20;
/// Time limit of a program, in seconds.
const TIMEOUT_SECS: u64 = 500;
/// Number of concurrent downloads.
const RCLONE_PROCESSES: usize = 6;

#[test]
fn a_toolchain_survives_copies_edits_and_a_crash() {
    if let Some(reason) = support::missing_requirement(
        true,
        &["rsync", "rclone", "git", "cp", "stdbuf", "rustc", "cargo"],
    ) {
        return support::skip(&reason);
    }
    let env = TestEnv::new().with_mount(1500);
    let source = env.path("source");
    support::copy_toolchain(&source);
    println!("{} files", files_below(&source).len());
    let server = env.start();
    let mount = env.project_root();

    timed("cp -a into the mount", || {
        copy(&source, &mount.join("toolchain"))
    });
    timed("rsync -anc --delete", || {
        assert_same(&source, &mount.join("toolchain"))
    });
    timed("rclone copy over WebDAV, and compare", || {
        download(&server, &source, &env.path("download"))
    });
    timed("second copy under another name", || {
        check_second_copy_is_free(&env, &source)
    });
    timed("git clone, git fsck", || clone_repository(&mount));
    timed("cargo build in the mount", || {
        build_crate(&mount.join("crate"))
    });
    timed("one byte changed in the largest file", || {
        check_one_byte_edit_cost(&env)
    });
    timed("kill -9 in the middle of a copy, restart", || {
        check_survives_kill(&env, server, &source)
    });
    env.assert_no_panic();
}

/// Prints how long a step took.
fn timed<T>(what: &str, step: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = step();
    println!("{:6.1} s  {what}", started.elapsed().as_secs_f64());
    result
}

fn path_str(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

fn copy(source: &Path, target: &Path) {
    ok(
        "cp",
        &["-a", path_str(source), path_str(target)],
        TIMEOUT_SECS,
    );
}

/// Lists files that differ in content, mode, owner or time, or that exist on one side only. The
/// flag `-i` is what makes rsync print them.
fn differences(source: &Path, target: &Path, extra_args: &[&str]) -> Vec<String> {
    let folders = [
        format!("{}/", source.display()),
        format!("{}/", target.display()),
    ];
    let mut command = Command::new("rsync");
    let output = run(
        command.args(["-ancHi"]).args(extra_args).args(folders),
        TIMEOUT_SECS,
    )
    .ok();
    output.stdout.lines().map(str::to_string).collect()
}

#[track_caller]
fn assert_same(source: &Path, target: &Path) {
    let diffs = differences(source, target, &["--delete"]);
    assert!(
        diffs.is_empty(),
        "{} differences:\n{}",
        diffs.len(),
        diffs[..diffs.len().min(40)].join("\n")
    );
}

/// Returns an rclone command that is configured for the server.
fn rclone(server: &Server, password: &str) -> Command {
    let mut command = Command::new("rclone");
    command.args([
        "--config",
        "/dev/null",
        "--transfers",
        "4",
        "--checkers",
        "4",
        "--retries",
        "1",
    ]);
    command.env(
        "RCLONE_WEBDAV_URL",
        format!("http://{}/dav/home", server.address()),
    );
    command
        .env("RCLONE_WEBDAV_USER", "admin")
        .env("RCLONE_WEBDAV_PASS", password);
    command.env("RCLONE_WEBDAV_VENDOR", "other");
    command
}

/// Returns the character that decides which rclone process copies a file: the last one before the
/// extension.
fn partition_char(path: &Path) -> char {
    let last = path
        .file_stem()
        .and_then(|stem| stem.to_str())
        .and_then(|stem| stem.chars().last());
    last.filter(char::is_ascii_alphanumeric).unwrap_or('_')
}

/// Returns rclone filter patterns that partition the files below `source`, so that each file
/// matches exactly one pattern.
fn partition_filters(source: &Path) -> Vec<String> {
    let mut counts: BTreeMap<char, usize> = BTreeMap::new();
    files_below(source)
        .iter()
        .for_each(|(_, path)| *counts.entry(partition_char(path)).or_default() += 1);
    let mut characters: Vec<(char, usize)> = counts
        .into_iter()
        .filter(|(character, _)| *character != '_')
        .collect();
    characters.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let mut shares = vec![(0, String::new()); RCLONE_PROCESSES];
    for (character, count) in characters {
        let smallest = shares
            .iter_mut()
            .min_by_key(|share| share.0)
            .expect("there is at least one share");
        smallest.0 += count;
        smallest.1.push(character);
    }
    let pattern_for = |characters: &str| {
        format!(r"{{{{(.*/)?([^/]*[{characters}]\.[^./]*|[^./]*[{characters}])}}}}")
    };
    let mut patterns: Vec<String> = shares
        .iter()
        .map(|(_, characters)| format!("+ {}", pattern_for(characters)))
        .collect();
    // The last pattern matches all other files.
    patterns.push(format!("- {}", pattern_for("0-9A-Za-z")));
    patterns
}

/// Downloads all files with several processes. Debian's rclone waits 10 ms between two requests, so
/// one process needed nine minutes for 50,000 files.
fn download(server: &Server, source: &Path, target: &Path) {
    let password = ok("rclone", &["obscure", PASSWORD], 20)
        .stdout
        .trim()
        .to_string();
    std::thread::scope(|scope| {
        for share in partition_filters(source) {
            let mut command = rclone(server, &password);
            command
                .args(["copy", ":webdav:toolchain"])
                .arg(target)
                .args(["--filter", &share]);
            if share.starts_with('+') {
                command.args(["--filter", "- *"]);
            } else {
                command.arg("--create-empty-src-dirs");
            }
            scope.spawn(move || run(&mut command, TIMEOUT_SECS).ok());
        }
    });
    let folders = [
        format!("{}/", source.display()),
        format!("{}/", target.display()),
    ];
    let mut command = Command::new("rsync");
    // A download does not preserve modes and owners.
    let output = run(
        command.args(["-rnci", "--delete"]).args(folders),
        TIMEOUT_SECS,
    )
    .ok();
    assert_eq!(output.stdout, "", "differences after the download");
    std::fs::remove_dir_all(target).expect("the copy was removed");
}

fn stored_bytes(env: &TestEnv) -> u64 {
    let stats = env.json(&["admin", "stats"], 60);
    stats["stored_bytes"]
        .as_u64()
        .unwrap_or_else(|| panic!("no stored_bytes in {stats}"))
}

fn check_second_copy_is_free(env: &TestEnv, source: &Path) {
    let before = stored_bytes(env);
    copy(source, &env.project_root().join("again"));
    let growth_bytes = stored_bytes(env) - before;
    println!("          {before} bytes stored, {growth_bytes} more for the second copy");
    assert!(
        growth_bytes * 50 < before,
        "{growth_bytes} bytes more than {before}"
    );
}

fn clone_repository(mount: &Path) {
    let target = mount.join("repository");
    ok(
        "git",
        &[
            "clone",
            "--quiet",
            env!("CARGO_MANIFEST_DIR"),
            path_str(&target),
        ],
        TIMEOUT_SECS,
    );
    assert_repository_is_intact(mount);
}

#[track_caller]
fn assert_repository_is_intact(mount: &Path) {
    let target = mount.join("repository");
    ok(
        "git",
        &["-C", path_str(&target), "fsck", "--full", "--strict"],
        TIMEOUT_SECS,
    );
    assert_eq!(
        ok(
            "git",
            &["-C", path_str(&target), "status", "--porcelain"],
            TIMEOUT_SECS
        )
        .stdout,
        ""
    );
}

fn build_crate(folder: &Path) {
    std::fs::create_dir_all(folder.join("src")).expect("the folder is created");
    let manifest =
        "[package]\nname = \"small\"\nversion = \"0.1.0\"\nedition = \"2024\"\n[workspace]\n";
    std::fs::write(folder.join("Cargo.toml"), manifest).expect("the file is written");
    let main = "mod part;\nfn main() { println!(\"{}\", part::answer(6)) }\n";
    std::fs::write(folder.join("src/main.rs"), main).expect("the file is written");
    std::fs::write(
        folder.join("src/part.rs"),
        "pub fn answer(n: u32) -> u32 { n * 7 }\n",
    )
    .expect("the file is written");
    let build = || {
        let mut command = Command::new(env!("CARGO"));
        for variable in [
            "CARGO_TARGET_DIR",
            "CARGO_MANIFEST_DIR",
            "RUSTFLAGS",
            "CARGO_ENCODED_RUSTFLAGS",
        ] {
            command.env_remove(variable);
        }
        run(
            command.args(["build", "--offline"]).current_dir(folder),
            TIMEOUT_SECS,
        )
        .ok()
    };
    build();
    let program = folder.join("target/debug/small");
    assert_eq!(ok(path_str(&program), &[], 20).stdout, "42\n");
    // Cargo compares times, so a second build must find everything up to date.
    let again = build().stderr;
    assert!(!again.contains("Compiling"), "built twice: {again}");
}

fn check_one_byte_edit_cost(env: &TestEnv) {
    let (size, path) = files_below(&env.project_root().join("again"))
        .into_iter()
        .max()
        .expect("there is a file");
    let before = stored_bytes(env);
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .open(&path)
        .expect("the file opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, size / 2)
        .expect("the file is read");
    file.write_all_at(&[!byte[0]], size / 2)
        .expect("the file is written");
    file.sync_all().expect("the file is synced");
    let growth_bytes = stored_bytes(env) - before;
    println!("          {size} bytes long, {growth_bytes} bytes more stored");
    assert!(
        growth_bytes < MAX_ONE_BYTE_EDIT_COST,
        "{growth_bytes} bytes for one byte of {}",
        path.display()
    );
}

/// Returns length and path of every file below `folder`.
fn files_below(folder: &Path) -> Vec<(u64, PathBuf)> {
    let mut files = Vec::new();
    let mut pending = vec![folder.to_path_buf()];
    while let Some(folder) = pending.pop() {
        for entry in std::fs::read_dir(&folder)
            .expect("it is listed")
            .map(|e| e.expect("it is readable"))
        {
            match entry.metadata().expect("the file exists") {
                meta if meta.is_dir() => pending.push(entry.path()),
                meta => files.push((meta.len(), entry.path())),
            }
        }
    }
    files
}

/// Files that are open in the mount when the server is killed.
struct OpenFiles {
    _synced: File,
    _unsynced: File,
}

fn open_files(mount: &Path) -> OpenFiles {
    let mut synced = File::create(mount.join("synced")).expect("the file is created");
    synced.write_all(b"kept").expect("the data is written");
    synced.sync_all().expect("the file is synced");
    synced
        .write_all(b", and lost")
        .expect("the data is written");
    let mut unsynced = File::create(mount.join("unsynced")).expect("the file is created");
    unsynced
        .write_all(&vec![b'x'; 3 << 20])
        .expect("the data is written");
    OpenFiles {
        _synced: synced,
        _unsynced: unsynced,
    }
}

fn check_survives_kill(env: &TestEnv, server: Server, source: &Path) {
    let mount = env.project_root();
    let file_count = files_below(source).len() / 2;
    let closed = copy_until_killed(source, &mount, server, file_count);
    let started = Instant::now();
    let server = env.start();
    println!(
        "          restarted in {:.1} s",
        started.elapsed().as_secs_f64()
    );

    assert_same(source, &mount.join("toolchain"));
    assert_repository_is_intact(&mount);
    assert_eq!(
        std::fs::read(mount.join("synced")).expect("the file is read"),
        b"kept"
    );
    assert!(
        !mount.join("unsynced").exists(),
        "a file that was never closed nor fsynced is visible"
    );
    let diffs = differences(source, &mount.join("third"), &[]);
    let is_half_written =
        |line: &&String| line.as_bytes()[1] == b'f' && !line.starts_with(">f+++++++++ ");
    assert_eq!(diffs.iter().find(is_half_written), None, "half-written");
    for path in &closed {
        assert!(
            !diffs.iter().any(|line| line.ends_with(path)),
            "{path} was closed, but is missing"
        );
    }
    server.stop();
}

/// Starts a copy into the mount, and kills the server once `file_count` files have been copied.
/// Returns the files that had been closed by then, as paths relative to `source`.
fn copy_until_killed(
    source: &Path,
    mount: &Path,
    server: Server,
    file_count: usize,
) -> Vec<String> {
    // cp prints a line before it copies a file, so all files before the last line are closed.
    let mut command = Command::new("stdbuf");
    command
        .args(["-oL", "cp", "-av"])
        .args([source, &mount.join("third")]);
    let mut child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("cp starts");
    let prefix = format!("'{}/", source.display());
    let mut closed = Vec::new();
    let mut server = Some(server);
    let mut open = None;
    for line in BufReader::new(child.stdout.take().expect("the output is piped"))
        .lines()
        .map_while(Result::ok)
    {
        if closed.len() == file_count && server.is_some() {
            // Open the files only now, after cp has started. A child process closes the handles
            // that it inherits, and close(2) would commit the files.
            open = Some(open_files(mount));
            server = None;
        }
        let path = line
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once("' -> "));
        if let (Some((path, _)), true) = (path, server.is_some())
            && source.join(path).is_file()
        {
            closed.push(path.to_string());
        }
    }
    assert!(
        server.is_none(),
        "the tree has fewer than {file_count} files"
    );
    let _ = child.wait();
    drop(open);
    closed.pop();
    closed
}
