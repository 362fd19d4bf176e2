//! Parses the command line of the bench. A new part also needs a line in `main.rs`. A work scales its numbers
//! of files with `Options::count`, so that a run with a small `--size` is short.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::machine::{MIB, drop_caches, prepare};

/// The size that the table's rows name.
const FULL_BYTES: u64 = 1024 * MIB;
/// Memory for everything except the bulk data.
const READY_BYTES: u64 = 512 * MIB;
/// The least value of a scaled count, however small `--size` is.
const LEAST_COUNT: usize = 64;
/// Files in the folder that is listed in pages, and in the one that is published.
const NAMES: usize = 1_000_000;

/// The parts of the bench, in the order of `all`.
const PARTS: [&str; 13] = [
    "webdav", "upload", "rest", "mount", "remote", "tree", "sync", "send", "memory", "start", "throttle",
    "growth", "large",
];
/// The works of the growth part. It has no choice of contenders, so `--only` selects them, too.
const GROWTH_WORKS: [&str; 6] = ["writes", "cold", "mounted", "restore", "tail", "takeover"];
/// The size of the drive of the large part, as a multiple of its disk.
const LARGE_TIMES: u64 = 20;

/// The help text.
pub const USAGE: &str = "\
larder-bench [all|webdav|upload|rest|mount|remote|tree|sync|send|memory|start|throttle|growth|large]…
  --rounds N      rounds of the interleaved parts (default 3)
  --size SIZE     size to use in place of 1 GiB, e.g. 64MiB; counts shrink with it (default 1GiB)
  --only NAME     only this contender, in webdav, mount, tree, sync and send; may be repeated
  --work NAME     only this work: put, get, small, locks, propfind, copy, sequential, files, random,
                  crowd, read, held, line, git, push, fetch, publish, auth, watchers, schedules,
                  pages, changed, unchanged, watched; in growth, where --only does the same: writes,
                  cold, mounted, restore, tail, takeover; may be repeated
  --names N       files in the folders of pages and publish (default 1000000), and of restore (300000)
  --disk SIZE     the disk of large (default --size)
  --drive SIZE    the files of large (default 20 times its disk)
  --stored SIZE   how much of them is not zeros, and so takes room in the bucket (default all)
  --json          print JSON lines instead of the table
  --scratch DIR   folder for all data until the end (default below the system's temporary folder)
  --larder FILE   use this larder program instead of building one
  --tools DIR     look for the peers' programs here first";

/// The parsed command line.
pub struct Options {
    /// Parts to run, in order.
    pub parts: Vec<String>,
    /// Rounds of the interleaved parts.
    pub rounds: usize,
    /// The size that replaces 1 GiB, in bytes.
    pub size_bytes: u64,
    /// Print JSON lines instead of the table.
    pub json: bool,
    /// The scratch folder, removed at the end.
    pub scratch: PathBuf,
    /// The `larder` program.
    pub larder: PathBuf,
    /// The folder to search first for the peers' programs.
    pub tools: PathBuf,
    only: Vec<String>,
    work: Vec<String>,
    names: Option<usize>,
    disk_bytes: Option<u64>,
    drive_bytes: Option<u64>,
    stored_bytes: Option<u64>,
}

impl Options {
    /// Parses the command line, and builds `larder` if necessary.
    ///
    /// # Errors
    /// `InvalidInput` for an unknown argument or a missing or malformed value; errors from the build.
    pub fn parse(mut words: impl Iterator<Item = String>) -> io::Result<Options> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut options = Options {
            parts: Vec::new(),
            rounds: 3,
            size_bytes: FULL_BYTES,
            json: false,
            scratch: std::env::temp_dir().join(format!("larder-bench-{}", std::process::id())),
            larder: PathBuf::new(),
            tools: PathBuf::new(),
            only: Vec::new(),
            work: Vec::new(),
            names: None,
            disk_bytes: None,
            drive_bytes: None,
            stored_bytes: None,
        };
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| invalid(&format!("{word} needs a value")));
            match word.as_str() {
                "all" => options.parts.extend(PARTS.map(String::from)),
                part if PARTS.contains(&part) => options.parts.push(word),
                "--rounds" => {
                    options.rounds = value()?.parse().map_err(|_| invalid("--rounds needs a number"))?
                }
                "--size" => options.size_bytes = parse_size(&value()?)?,
                "--names" => {
                    options.names = Some(value()?.parse().map_err(|_| invalid("--names needs a number"))?)
                }
                "--disk" => options.disk_bytes = Some(parse_size(&value()?)?),
                "--drive" => options.drive_bytes = Some(parse_size(&value()?)?),
                "--stored" => options.stored_bytes = Some(parse_size(&value()?)?),
                "--only" => match value()? {
                    work if GROWTH_WORKS.contains(&work.as_str()) => options.work.push(work),
                    contender => options.only.push(contender),
                },
                "--work" => options.work.push(value()?),
                "--json" => options.json = true,
                "--scratch" => {
                    options.scratch = PathBuf::from(value()?).join(format!("bench-{}", std::process::id()))
                }
                "--larder" => options.larder = PathBuf::from(value()?),
                "--tools" => options.tools = PathBuf::from(value()?),
                _ => return Err(invalid(&format!("unknown argument {word}\n{USAGE}"))),
            }
        }
        if options.parts.is_empty() {
            return Err(invalid(USAGE));
        }
        if options.larder.as_os_str().is_empty() && options.takes("larder") {
            options.larder = build(&root)?;
        }
        Ok(options)
    }

    /// Returns true if the contender `name` takes part.
    pub fn takes(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }

    /// Returns true if the work `name` is selected.
    pub fn wants(&self, name: &str) -> bool {
        self.work.is_empty() || self.work.iter().any(|work| work == name)
    }

    /// Prepares the machine for a timed step: syncs the disk and makes memory for twice `--size` available.
    pub fn prepare_machine(&self) -> io::Result<()> {
        prepare(&self.scratch, 2 * self.size_bytes + READY_BYTES)
    }

    /// Empties the kernel's caches, then prepares the machine for a timed step.
    ///
    /// # Errors
    /// Errors from the kernel, which allows this to root only. The caller then omits the cold rows.
    pub fn empty_caches(&self) -> io::Result<()> {
        drop_caches(&self.scratch)?;
        self.prepare_machine()
    }

    /// Returns the number of files in the folder that is listed in pages, and in the one that is published.
    pub fn names(&self) -> usize {
        self.names_of(NAMES)
    }

    /// Returns `--names`, or else `full`, scaled to `--size`.
    pub fn names_of(&self, full: usize) -> usize {
        self.names.unwrap_or_else(|| self.count(full))
    }

    /// Returns the bytes of the large part: of its disk, of its files, and of what is not zeros in them.
    pub fn large_sizes(&self) -> [u64; 3] {
        let disk = self.disk_bytes.unwrap_or(self.size_bytes);
        let drive = self.drive_bytes.unwrap_or(disk * LARGE_TIMES);
        [disk, drive, self.stored_bytes.unwrap_or(drive).min(drive)]
    }

    /// Scales a count from the table to `--size`.
    pub fn count(&self, full: usize) -> usize {
        let scaled = full as u64 * self.size_bytes.min(FULL_BYTES) / FULL_BYTES;
        (scaled as usize).max(LEAST_COUNT)
    }
}

fn build(root: &Path) -> io::Result<PathBuf> {
    let built =
        Command::new("cargo").current_dir(root).args(["build", "--release", "--bin", "larder"]).status()?;
    if !built.success() {
        return Err(io::Error::other("cargo build --release --bin larder failed"));
    }
    // Cargo places both programs in one folder.
    std::env::current_exe()?.with_file_name("larder").canonicalize()
}

fn parse_size(text: &str) -> io::Result<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let unit = match unit {
        "MiB" | "M" => MIB,
        "GiB" | "G" => 1024 * MIB,
        _ => return Err(invalid("a size is a number with MiB or GiB")),
    };
    Ok(digits.parse::<u64>().map_err(|_| invalid("a size is a number with MiB or GiB"))? * unit)
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}
