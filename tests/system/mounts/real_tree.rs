//! Tests the main use case with real data: the installed Rust toolchain is copied into the mount, downloaded
//! over WebDAV, copied again without using more space, used to build, and survives a kill of the server.

use crate::support;
use crate::support::process::{ok, run};
use crate::support::server::{PASSWORD, Place, Server};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// Maximum growth of the store after a change of one byte, in bytes.
const ONE_BYTE_COST_MAX: u64 = 3 << 20;
/// Time limit of a program, in seconds.
const LIMIT_S: u64 = 500;
/// Number of concurrent downloads.
const RCLONES: usize = 6;

#[test]
fn a_toolchain_survives_copies_edits_and_a_crash() {
    if let Some(why) = support::lacking(true, &["rsync", "rclone", "git", "cp", "stdbuf", "rustc", "cargo"]) {
        return support::skip(&why);
    }
    let place = Place::new().mounted(1500);
    let source = place.path("source");
    support::copy_toolchain(&source);
    println!("{} files", files_below(&source).len());
    let server = place.start();
    let mount = place.mount();

    timed("cp -a into the mount", || copy(&source, &mount.join("toolchain")));
    timed("rsync -anc --delete", || assert_same(&source, &mount.join("toolchain")));
    timed("rclone copy over WebDAV, and compare", || download(&server, &source, &place.path("download")));
    timed("the same under another name", || second_copy_is_free(&place, &source));
    timed("git clone, git fsck", || clone_repository(&mount));
    timed("cargo build in the mount", || build_crate(&mount.join("crate")));
    timed("one byte changed in the largest file", || one_byte_costs_little(&place));
    timed("kill -9 in the middle of a copy, start again", || survives_death(&place, server, &source));
    place.assert_no_panic();
}

/// Prints how long a step took.
fn timed<T>(what: &str, step: impl FnOnce() -> T) -> T {
    let started = Instant::now();
    let result = step();
    println!("{:6.1} s  {what}", started.elapsed().as_secs_f64());
    result
}

fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are UTF-8")
}

fn copy(source: &Path, target: &Path) {
    ok("cp", &["-a", text(source), text(target)], LIMIT_S);
}

/// Lists files that differ in content, mode, owner or time, or that exist on one side only. rsync prints them
/// only with `-i`.
fn differences(source: &Path, target: &Path, more: &[&str]) -> Vec<String> {
    let folders = [format!("{}/", source.display()), format!("{}/", target.display())];
    let mut command = Command::new("rsync");
    let done = run(command.args(["-ancHi"]).args(more).args(folders), LIMIT_S).ok();
    done.stdout.lines().map(str::to_string).collect()
}

#[track_caller]
fn assert_same(source: &Path, target: &Path) {
    let found = differences(source, target, &["--delete"]);
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found[..found.len().min(40)].join("\n"));
}

/// Returns an rclone command that is configured for the server.
fn rclone(server: &Server, password: &str) -> Command {
    let mut command = Command::new("rclone");
    command.args(["--config", "/dev/null", "--transfers", "4", "--checkers", "4", "--retries", "1"]);
    command.env("RCLONE_WEBDAV_URL", format!("http://{}/dav/home", server.address()));
    command.env("RCLONE_WEBDAV_USER", "admin").env("RCLONE_WEBDAV_PASS", password);
    command.env("RCLONE_WEBDAV_VENDOR", "other");
    command
}

/// Returns the character that decides which rclone copies a file: the last one before the extension.
fn letter(path: &Path) -> char {
    let last = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.chars().last());
    last.filter(char::is_ascii_alphanumeric).unwrap_or('_')
}

/// Returns filter patterns for rclone that divide the files below `source`, so that each matches exactly one.
fn shares(source: &Path) -> Vec<String> {
    let mut counts: BTreeMap<char, usize> = BTreeMap::new();
    files_below(source).iter().for_each(|(_, path)| *counts.entry(letter(path)).or_default() += 1);
    let mut letters: Vec<(char, usize)> = counts.into_iter().filter(|(letter, _)| *letter != '_').collect();
    letters.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    let mut shares = vec![(0, String::new()); RCLONES];
    for (letter, count) in letters {
        let least = shares.iter_mut().min_by_key(|share| share.0).expect("there is at least one share");
        least.0 += count;
        least.1.push(letter);
    }
    let named = |letters: &str| format!(r"{{{{(.*/)?([^/]*[{letters}]\.[^./]*|[^./]*[{letters}])}}}}");
    let mut patterns: Vec<String> =
        shares.iter().map(|(_, letters)| format!("+ {}", named(letters))).collect();
    // The last pattern matches all other files.
    patterns.push(format!("- {}", named("0-9A-Za-z")));
    patterns
}

/// Downloads all files with several processes. Debian's rclone waits 10 ms between two requests, so one
/// process needed nine minutes for 50,000 files.
fn download(server: &Server, source: &Path, target: &Path) {
    let password = ok("rclone", &["obscure", PASSWORD], 20).stdout.trim().to_string();
    std::thread::scope(|scope| {
        for share in shares(source) {
            let mut command = rclone(server, &password);
            command.args(["copy", ":webdav:toolchain"]).arg(target).args(["--filter", &share]);
            if share.starts_with('+') {
                command.args(["--filter", "- *"]);
            } else {
                command.arg("--create-empty-src-dirs");
            }
            scope.spawn(move || run(&mut command, LIMIT_S).ok());
        }
    });
    let folders = [format!("{}/", source.display()), format!("{}/", target.display())];
    let mut command = Command::new("rsync");
    // A download does not preserve modes and owners.
    let done = run(command.args(["-rnci", "--delete"]).args(folders), LIMIT_S).ok();
    assert_eq!(done.stdout, "", "differences after the download");
    std::fs::remove_dir_all(target).expect("the copy was removed");
}

fn stored_bytes(place: &Place) -> u64 {
    let stats = place.json(&["admin", "stats"], 60);
    stats["stored_bytes"].as_u64().unwrap_or_else(|| panic!("no stored_bytes in {stats}"))
}

fn second_copy_is_free(place: &Place, source: &Path) {
    let before = stored_bytes(place);
    copy(source, &place.mount().join("again"));
    let grown = stored_bytes(place) - before;
    println!("          {before} bytes stored, {grown} more for the second copy");
    assert!(grown * 50 < before, "{grown} bytes more than {before}");
}

fn clone_repository(mount: &Path) {
    let target = mount.join("repository");
    ok("git", &["clone", "--quiet", env!("CARGO_MANIFEST_DIR"), text(&target)], LIMIT_S);
    assert_repository_is_sound(mount);
}

#[track_caller]
fn assert_repository_is_sound(mount: &Path) {
    let target = mount.join("repository");
    ok("git", &["-C", text(&target), "fsck", "--full", "--strict"], LIMIT_S);
    assert_eq!(ok("git", &["-C", text(&target), "status", "--porcelain"], LIMIT_S).stdout, "");
}

fn build_crate(folder: &Path) {
    std::fs::create_dir_all(folder.join("src")).expect("the folder is created");
    let manifest = "[package]\nname = \"small\"\nversion = \"0.1.0\"\nedition = \"2024\"\n[workspace]\n";
    std::fs::write(folder.join("Cargo.toml"), manifest).expect("the file is written");
    let main = "mod part;\nfn main() { println!(\"{}\", part::answer(6)) }\n";
    std::fs::write(folder.join("src/main.rs"), main).expect("the file is written");
    std::fs::write(folder.join("src/part.rs"), "pub fn answer(n: u32) -> u32 { n * 7 }\n")
        .expect("the file is written");
    let build = || {
        let mut command = Command::new(env!("CARGO"));
        for variable in ["CARGO_TARGET_DIR", "CARGO_MANIFEST_DIR", "RUSTFLAGS", "CARGO_ENCODED_RUSTFLAGS"] {
            command.env_remove(variable);
        }
        run(command.args(["build", "--offline"]).current_dir(folder), LIMIT_S).ok()
    };
    build();
    let program = folder.join("target/debug/small");
    assert_eq!(ok(text(&program), &[], 20).stdout, "42\n");
    // Cargo compares times, so a second build must find everything up to date.
    let again = build().stderr;
    assert!(!again.contains("Compiling"), "built twice: {again}");
}

fn one_byte_costs_little(place: &Place) {
    let (size, path) = files_below(&place.mount().join("again")).into_iter().max().expect("there is a file");
    let before = stored_bytes(place);
    let file = OpenOptions::new().read(true).write(true).open(&path).expect("the file opens");
    let mut byte = [0];
    file.read_exact_at(&mut byte, size / 2).expect("the file is read");
    file.write_all_at(&[!byte[0]], size / 2).expect("the file is written");
    file.sync_all().expect("the file is synced");
    let grown = stored_bytes(place) - before;
    println!("          {size} bytes long, {grown} bytes more stored");
    assert!(grown < ONE_BYTE_COST_MAX, "{grown} bytes for one byte of {}", path.display());
}

/// Returns length and path of every file below `folder`.
fn files_below(folder: &Path) -> Vec<(u64, PathBuf)> {
    let mut found = Vec::new();
    let mut pending = vec![folder.to_path_buf()];
    while let Some(folder) = pending.pop() {
        for entry in std::fs::read_dir(&folder).expect("it is listed").map(|e| e.expect("it is readable")) {
            match entry.metadata().expect("the file exists") {
                meta if meta.is_dir() => pending.push(entry.path()),
                meta => found.push((meta.len(), entry.path())),
            }
        }
    }
    found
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
    synced.write_all(b", and lost").expect("the data is written");
    let mut unsynced = File::create(mount.join("unsynced")).expect("the file is created");
    unsynced.write_all(&vec![b'x'; 3 << 20]).expect("the data is written");
    OpenFiles { _synced: synced, _unsynced: unsynced }
}

fn survives_death(place: &Place, server: Server, source: &Path) {
    let mount = place.mount();
    let files = files_below(source).len() / 2;
    let closed = copy_until_death(source, &mount, server, files);
    let started = Instant::now();
    let server = place.start();
    println!("          started again in {:.1} s", started.elapsed().as_secs_f64());

    assert_same(source, &mount.join("toolchain"));
    assert_repository_is_sound(&mount);
    assert_eq!(std::fs::read(mount.join("synced")).expect("the file is read"), b"kept");
    assert!(!mount.join("unsynced").exists(), "a file that was never closed nor fsynced is visible");
    let found = differences(source, &mount.join("third"), &[]);
    let wrong = |line: &&String| line.as_bytes()[1] == b'f' && !line.starts_with(">f+++++++++ ");
    assert_eq!(found.iter().find(wrong), None, "half-written");
    for path in &closed {
        assert!(!found.iter().any(|line| line.ends_with(path)), "{path} was closed, but is missing");
    }
    server.stop();
}

/// Kills the server once `files` files of a copy exist. Returns the files that had been closed, by path in
/// the source.
fn copy_until_death(source: &Path, mount: &Path, server: Server, files: usize) -> Vec<String> {
    // cp prints a line before it copies a file, so all files before the last line are closed.
    let mut command = Command::new("stdbuf");
    command.args(["-oL", "cp", "-av"]).args([source, &mount.join("third")]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("cp starts");
    let prefix = format!("'{}/", source.display());
    let mut closed = Vec::new();
    let mut server = Some(server);
    let mut open = None;
    for line in
        BufReader::new(child.stdout.take().expect("the output is piped")).lines().map_while(Result::ok)
    {
        if closed.len() == files && server.is_some() {
            // Open the files only now: a child process closes the handles that it inherits, and close(2)
            // publishes a file.
            open = Some(open_files(mount));
            server = None;
        }
        let path = line.strip_prefix(&prefix).and_then(|rest| rest.split_once("' -> "));
        if let (Some((path, _)), true) = (path, server.is_some())
            && source.join(path).is_file()
        {
            closed.push(path.to_string());
        }
    }
    assert!(server.is_none(), "the tree has fewer than {files} files");
    let _ = child.wait();
    drop(open);
    closed.pop();
    closed
}
