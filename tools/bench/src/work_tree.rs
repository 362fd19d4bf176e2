//! Benchmarks a tree of small files with standard tools: `cp -a`, `grep -r` and `rm -rf`.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::contender::{Server, ServerKind};
use crate::device::{Device, rclone};
use crate::machine::{OffsetRng, fresh_bytes, fresh_seed};
use crate::mounting::Mounted;
use crate::no_op_fuse;
use crate::options::Options;
use crate::table::Table;
use crate::work_webdav::start;

/// Files in the tree.
pub const FILES: usize = 20_000;
/// Files per leaf folder, and subfolders per parent folder.
const FOLDER_ENTRIES: usize = 20;
/// Maximum file size, excluding the last line.
const MAX_FILE_BYTES: u64 = 16 << 10;
/// Line length, including the newline.
const LINE_BYTES: usize = 64;
/// The last line of each file, so that grep has to read a whole file to find a match.
const LAST_LINE: &str = "END OF FILE";
/// Timeout after which the watchdog aborts a command.
const WORK_TIMEOUT: Duration = Duration::from_secs(300);

/// All contenders, Larder first.
const CONTENDERS: [&str; 4] = ["larder", no_op_fuse::NAME, "ext4", "rclone mount"];
/// Row ids for copying, searching and removing the tree in local mounts.
const LOCAL_ROWS: [&str; 3] = ["tree_copy", "tree_search", "tree_remove"];
/// The corresponding row ids for remote mounts.
const REMOTE_ROWS: [&str; 3] = [
    "remote_tree_copy",
    "remote_tree_search",
    "remote_tree_remove",
];

/// Runs the `tree` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    for round in 0..options.rounds {
        eprintln!("tree: round {} of {}", round + 1, options.rounds);
        run_round(options, None, table);
        if let Some(server) = start(options, ServerKind::Larder, &[], table)? {
            run_round(options, Some(&server), table);
        }
    }
    Ok(())
}

/// Measures ext4 and all mounts. The mounts are backed by `server` if given, and otherwise by local
/// folders.
fn run_round(options: &Options, server: Option<&Server>, table: &mut Table) {
    let rows = if server.is_some() {
        REMOTE_ROWS
    } else {
        LOCAL_ROWS
    };
    for name in CONTENDERS
        .into_iter()
        .filter(|name| options.includes_contender(name))
    {
        let result = match mount(options, name, server) {
            Ok(Some(mounted)) => measure(options, &mounted, rows, table),
            Ok(None) => Err(io::Error::other("not installed")),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            table.fail(format!("tree: {name}: a round stopped early: {error}"));
        }
    }
}

/// Mounts the project on `server`, or a local folder. Returns `None` if a required binary is
/// missing.
fn mount(
    options: &Options,
    name: &'static str,
    server: Option<&Server>,
) -> io::Result<Option<Mounted>> {
    let dir = format!("tree-{}", fresh_seed());
    match (name, server) {
        ("larder", Some(server)) => Ok(Some(Device::start(options, &dir, server.port)?.mounted)),
        ("rclone mount", Some(server)) => rclone(options, &dir, server.port),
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
    let to = mounted
        .folder
        .join(format!("tree-{}", fresh_seed()))
        .display()
        .to_string();
    let commands: [&[&str]; 3] = [
        &["cp", "-a", &from, &to],
        &["grep", "-r", LAST_LINE, &to],
        &["rm", "-rf", &to],
    ];
    for (row, command) in rows.into_iter().zip(commands) {
        mounted.arm_watchdog(WORK_TIMEOUT);
        let start = Instant::now();
        let output = Command::new(command[0])
            .args(&command[1..])
            .env("LC_ALL", "C")
            .output()?;
        let seconds = start.elapsed().as_secs_f64();
        if !output.status.success() {
            let message = String::from_utf8_lossy(&output.stderr);
            let first = message.lines().next().unwrap_or("no error message");
            return Err(io::Error::other(format!("{}: {first}", command[0])));
        }
        let found = output.stdout.iter().filter(|byte| **byte == b'\n').count();
        if command[0] == "grep" && found != files {
            return Err(io::Error::other(format!(
                "grep found {found} of {files} files"
            )));
        }
        table.record(row, mounted.name, seconds);
    }
    fs::remove_dir_all(&source)
}

/// Creates `files` text files under `root`, half of them smaller than 4 KiB. Every call uses the
/// same sizes but new content.
pub fn make_tree(root: &Path, files: usize) -> io::Result<()> {
    let mut sizes = OffsetRng::new(1);
    for n in 0..files {
        let module = n / FOLDER_ENTRIES;
        let folder = root.join(format!("part-{}/module-{module}", module / FOLDER_ENTRIES));
        fs::create_dir_all(&folder)?;
        let size = sizes.below(MAX_FILE_BYTES);
        let mut text = fresh_bytes(size * size / MAX_FILE_BYTES);
        for (offset, byte) in text.iter_mut().enumerate() {
            *byte = if offset % LINE_BYTES == 0 {
                b'\n'
            } else {
                b'a' + *byte % 26
            };
        }
        writeln!(text, "{LAST_LINE}")?;
        fs::write(folder.join(format!("file-{n}.txt")), text)?;
    }
    Ok(())
}
