//! Measures a tree of small files with the usual programs: `cp -a`, `grep -r` and `rm -rf`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{Kind, Server};
use crate::device::{Device, rclone};
use crate::machine::{OffsetRng, fresh_bytes, fresh_seed};
use crate::mounting::Mounted;
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::start;

/// Files in the tree.
const FILES: usize = 20_000;
/// Files in each folder, and folders in each folder above.
const FOLDER_ENTRIES: usize = 20;
/// The size limit of a file, without its last line.
const FILE_BYTES: u64 = 16 << 10;
/// The length of a line, with its end.
const LINE_BYTES: usize = 64;
/// The last line of each file. grep finds it only in files that it has read to their end.
const LAST_LINE: &str = "END OF FILE";
/// The time after which the watchdog aborts one program's work.
const WORK_LIMIT: Duration = Duration::from_secs(300);

/// All contenders, Larder first.
const CONTENDERS: [&str; 3] = ["larder", "ext4", "rclone mount"];
/// The rows of local mounts: copying, searching and removing the tree.
const LOCAL_ROWS: [&str; 3] = ["tree_copy", "tree_search", "tree_remove"];
/// The same rows of remote mounts.
const REMOTE_ROWS: [&str; 3] = ["remote_tree_copy", "remote_tree_search", "remote_tree_remove"];

/// Runs the tree part.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    for round in 0..options.rounds {
        eprintln!("tree: round {} of {}", round + 1, options.rounds);
        one_round(options, None, table);
        if let Some(server) = start(options, Kind::Larder, &[], table)? {
            one_round(options, Some(&server), table);
        }
    }
    Ok(())
}

/// Measures ext4 and all mounts: of `server` if it is given, otherwise of local folders.
fn one_round(options: &Options, server: Option<&Server>, table: &mut Table) {
    let rows = if server.is_some() { REMOTE_ROWS } else { LOCAL_ROWS };
    for name in CONTENDERS.into_iter().filter(|name| options.takes(name)) {
        let done = match mount(options, name, server) {
            Ok(Some(mounted)) => measure(options, &mounted, rows, table),
            Ok(None) => Err(io::Error::other("not installed")),
            Err(error) => Err(error),
        };
        if let Err(error) = done {
            table.note(format!("tree: {name}: a round ended early: {error}"));
        }
    }
}

/// Mounts the project of `server`, or a local folder. Returns `None` if a program for it is missing.
fn mount(options: &Options, name: &'static str, server: Option<&Server>) -> io::Result<Option<Mounted>> {
    let place = format!("tree-{}", fresh_seed());
    match (name, server) {
        ("larder", Some(server)) => Ok(Some(Device::start(options, &place, server.port)?.mounted)),
        ("rclone mount", Some(server)) => rclone(options, &place, server.port),
        _ => Mounted::start(options, name),
    }
}

/// Copies a new tree into the mount, searches the copy and removes it.
fn measure(
    options: &Options,
    mounted: &Mounted,
    rows: [&'static str; 3],
    table: &mut Table,
) -> io::Result<()> {
    let files = options.count(FILES);
    let source = options.scratch.join(format!("source-{}", fresh_seed()));
    make_tree(&source, files)?;
    options.prepare_machine()?;
    let from = source.display().to_string();
    let to = mounted.folder.join(format!("tree-{}", fresh_seed())).display().to_string();
    let commands: [&[&str]; 3] =
        [&["cp", "-a", &from, &to], &["grep", "-r", LAST_LINE, &to], &["rm", "-rf", &to]];
    for (row, command) in rows.into_iter().zip(commands) {
        mounted.allow(WORK_LIMIT);
        let start = Instant::now();
        let output = Command::new(command[0]).args(&command[1..]).env("LC_ALL", "C").output()?;
        let seconds = start.elapsed().as_secs_f64();
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            let first = message.lines().next().unwrap_or("no error message");
            return Err(io::Error::other(format!("{}: {first}", command[0])));
        }
        let found = output.stdout.iter().filter(|byte| **byte == b'\n').count();
        if command[0] == "grep" && found != files {
            return Err(io::Error::other(format!("grep found {found} of {files} files")));
        }
        table.record(row, mounted.name, seconds);
    }
    fs::remove_dir_all(&source)
}

/// Creates `files` text files below `root`, half of them smaller than 4 KiB. The sizes are the same each
/// time, the content is new.
pub fn make_tree(root: &Path, files: usize) -> io::Result<()> {
    let mut sizes = OffsetRng::new(1);
    for n in 0..files {
        let module = n / FOLDER_ENTRIES;
        let folder = root.join(format!("part-{}/module-{module}", module / FOLDER_ENTRIES));
        fs::create_dir_all(&folder)?;
        let size = sizes.below(FILE_BYTES);
        let mut text = fresh_bytes(size * size / FILE_BYTES);
        for (at, byte) in text.iter_mut().enumerate() {
            *byte = if at % LINE_BYTES == 0 { b'\n' } else { b'a' + *byte % 26 };
        }
        writeln!(text, "{LAST_LINE}")?;
        fs::write(folder.join(format!("file-{n}.txt")), text)?;
    }
    Ok(())
}
