//! Parses the benchmark's command line.
//!
//! Benchmarks are grouped into parts, and a new part also needs a match arm in `main.rs`. Workloads
//! scale their file counts with `Options::count`, so that a run with a small `--size` finishes
//! quickly.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::machine::{MIB, drop_caches, prepare};

/// The data size at which workloads use their nominal counts.
const FULL_BYTES: u64 = 1024 * MIB;
/// Memory for everything except the bulk data.
const EXTRA_MEMORY_BYTES: u64 = 512 * MIB;
/// Minimum value of a scaled count, however small `--size` is.
const MIN_COUNT: usize = 64;
/// Number of files in the folders of the pagination and publish workloads.
const DEFAULT_NAMES: usize = 1_000_000;

/// The benchmark's parts, in the order that `all` runs them.
const PARTS: [&str; 16] = [
    "webdav", "upload", "rest", "mount", "remote", "home", "tree", "sync", "send", "memory",
    "start", "throttle", "growth", "large", "latency", "projects",
];
/// The parts that `report` runs by default.
const REPORT_PARTS: [&str; 6] = ["webdav", "mount", "tree", "upload", "remote", "home"];
/// The parts and workloads that `compare` runs by default: the small operations.
const COMPARED_PARTS: [&str; 4] = ["webdav", "rest", "mount", "tree"];
const COMPARED_WORKLOADS: [&str; 4] = ["small", "locks", "auth", "files"];
/// The workloads of the `growth` part. That part has no choice of contenders, so `--only` also
/// selects these workloads.
const GROWTH_WORKLOADS: [&str; 7] = [
    "writes", "cold", "mounted", "restore", "tail", "bulk", "takeover",
];
/// Drive size for the `large` part, as a multiple of the disk size.
const LARGE_SIZE_FACTOR: u64 = 20;

/// The help text.
pub const USAGE: &str = "\
larder-bench [all|webdav|upload|rest|mount|remote|home|tree|sync|send|memory|start|throttle|growth|large|latency|projects]…
larder-bench compare OLD NEW [PART]…
    compares two larder programs at --rounds 20 --size 64MiB, in small operations unless parts are
    given; exits with 1 if NEW is worse in any row, and with 2 if a measurement failed
larder-bench report
    measures the main rows at --size 256MiB, and writes the table and the chart in tools/bench

  --rounds N      rounds of the interleaved parts (default 3)
  --size SIZE     size of a large file, e.g. 64MiB; below 1 GiB, counts shrink with it (default 1GiB)
  --only NAME     only this contender, in webdav, mount, home, tree, sync and send; may be repeated
  --work NAME     only this work: put, get, tls, small, locks, propfind, copy, sequential, files, random,
                  crowd, read, held, line, git, push, fetch, publish, auth, watchers, schedules,
                  pages, changed, unchanged, watched, flushes, devices, cores; in growth, where --only
                  does the same: writes, cold, mounted, restore, tail, bulk, takeover; in home: grep,
                  cp, tar, rsync, pin, fetch, sync-down, copy-down, sync-up, copy-up, one, sample, git,
                  numpy, photos, listing, log, compile, tags, exif, sqlite, reverse, shuffled, rg, node;
                  may be repeated or separated by commas
  --cutoff N      seconds after which home stops a contender, at least 3 times the limit (default 20)
  --names N       files in the folders of pages and publish (default 1000000), and of restore (300000)
  --disk SIZE     the disk of large (default --size)
  --drive SIZE    the files of large (default 20 times its disk)
  --stored SIZE   how much of them is not zeros, and so takes room in the bucket (default all)
  --json          print JSON lines instead of the table
  --scratch DIR   folder for all data until the end (default below the system's temporary folder)
  --larder FILE   use this larder program instead of building one
  --tools DIR     look for the peers' programs here first (default target/bench-tools)";

/// What a run does with its results.
#[derive(Clone, PartialEq, Eq)]
pub enum Mode {
    /// Prints the results.
    Print,
    /// Prints the results, and writes them to the report.
    Report,
    /// Compares [`Options::larder`] with this older binary.
    Compare(PathBuf),
}

/// The parsed command line.
#[derive(Clone)]
pub struct Options {
    /// What to do with the results.
    pub mode: Mode,
    /// Parts to run, in order.
    pub parts: Vec<String>,
    /// Rounds of the interleaved parts.
    pub rounds: usize,
    /// The size of a large file, in bytes.
    pub size_bytes: u64,
    /// Print JSON lines instead of the table.
    pub json: bool,
    /// The scratch folder, removed at the end.
    pub scratch: PathBuf,
    /// Path to the `larder` binary.
    pub larder: PathBuf,
    /// The folder to search first for the other contenders' binaries.
    pub tools: PathBuf,
    /// The time after which the `home` part stops a contender.
    pub cutoff_seconds: u32,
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
    /// `InvalidInput` for an unknown argument or a missing or malformed value; errors from the
    /// build.
    pub fn parse(args: impl Iterator<Item = String>) -> io::Result<Options> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let mut options = Options {
            mode: Mode::Print,
            parts: Vec::new(),
            rounds: 3,
            size_bytes: FULL_BYTES,
            json: false,
            scratch: std::env::temp_dir().join(format!("larder-bench-{}", std::process::id())),
            larder: PathBuf::new(),
            tools: root.join("target/bench-tools"),
            cutoff_seconds: 20,
            only: Vec::new(),
            work: Vec::new(),
            names: None,
            disk_bytes: None,
            drive_bytes: None,
            stored_bytes: None,
        };

        // A command comes first, so that flags override its defaults.
        let mut args = args.peekable();
        if args.next_if_eq("report").is_some() {
            options.mode = Mode::Report;
            options.size_bytes = 256 * MIB;
        } else if args.next_if_eq("compare").is_some() {
            options.mode = Mode::Compare(parse_binary(args.next())?);
            options.larder = parse_binary(args.next())?;
            options.only.push("larder".into());
            options.rounds = 20;
            options.size_bytes = 64 * MIB;
        }

        while let Some(word) = args.next() {
            let mut value = || {
                args.next()
                    .ok_or_else(|| invalid(&format!("{word} needs a value")))
            };
            match word.as_str() {
                "all" => options.parts.extend(PARTS.map(String::from)),
                part if PARTS.contains(&part) => options.parts.push(word),
                "--rounds" => {
                    options.rounds = value()?
                        .parse()
                        .map_err(|_| invalid("--rounds needs a number"))?
                }
                "--size" => options.size_bytes = parse_size(&value()?)?,
                "--names" => {
                    options.names = Some(
                        value()?
                            .parse()
                            .map_err(|_| invalid("--names needs a number"))?,
                    )
                }
                "--disk" => options.disk_bytes = Some(parse_size(&value()?)?),
                "--drive" => options.drive_bytes = Some(parse_size(&value()?)?),
                "--stored" => options.stored_bytes = Some(parse_size(&value()?)?),
                "--only" => match value()? {
                    work if GROWTH_WORKLOADS.contains(&work.as_str()) => options.work.push(work),
                    contender => options.only.push(contender),
                },
                "--work" => options.work.extend(value()?.split(',').map(String::from)),
                "--cutoff" => {
                    options.cutoff_seconds = value()?
                        .parse()
                        .map_err(|_| invalid("--cutoff needs a number"))?
                }
                "--json" | "--larder" if matches!(options.mode, Mode::Compare(_)) => {
                    return Err(invalid(&format!("compare does not take {word}")));
                }
                "--json" => options.json = true,
                "--scratch" => {
                    options.scratch =
                        PathBuf::from(value()?).join(format!("bench-{}", std::process::id()))
                }
                "--larder" => options.larder = std::path::absolute(value()?)?,
                "--tools" => options.tools = std::path::absolute(value()?)?,
                _ => return Err(invalid(&format!("unknown argument {word}\n{USAGE}"))),
            }
        }

        if options.parts.is_empty() {
            match options.mode {
                Mode::Print => return Err(invalid(USAGE)),
                Mode::Report => options.parts.extend(REPORT_PARTS.map(String::from)),
                Mode::Compare(_) if !options.work.is_empty() => {
                    return Err(invalid("--work needs the name of a part"));
                }
                Mode::Compare(_) => {
                    options.parts.extend(COMPARED_PARTS.map(String::from));
                    options.work.extend(COMPARED_WORKLOADS.map(String::from));
                }
            }
        }

        // In `home`, Larder is also the server for rclone.
        let needs_larder =
            options.includes_contender("larder") || options.parts.contains(&"home".into());
        if options.larder.as_os_str().is_empty() && needs_larder {
            options.larder = build(&root)?;
        }
        Ok(options)
    }

    /// Returns true if the contender `name` is selected.
    pub fn includes_contender(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }

    /// Returns true if the workload `name` is selected.
    pub fn includes_workload(&self, name: &str) -> bool {
        self.work.is_empty() || self.work.iter().any(|work| work == name)
    }

    /// Prepares the machine for a timed step: syncs the disk and makes memory for twice `--size`
    /// available.
    pub fn prepare_machine(&self) -> io::Result<()> {
        prepare(&self.scratch, 2 * self.size_bytes + EXTRA_MEMORY_BYTES)
    }

    /// Drops the kernel's caches, then prepares the machine for a timed step.
    ///
    /// # Errors
    /// Returns the kernel's error, typically because only root may drop caches. Callers then skip
    /// the cold-cache rows.
    pub fn prepare_cold(&self) -> io::Result<()> {
        drop_caches(&self.scratch)?;
        self.prepare_machine()
    }

    /// Returns the number of files for the pagination and publish workloads.
    pub fn names(&self) -> usize {
        self.names_or_scaled(DEFAULT_NAMES)
    }

    /// Returns `--names` if it was given, and otherwise `nominal` scaled to `--size`.
    pub fn names_or_scaled(&self, nominal: usize) -> usize {
        self.names.unwrap_or_else(|| self.count(nominal))
    }

    /// Returns the sizes for the `large` part in bytes: the disk, all files together, and the
    /// nonzero data in those files.
    pub fn large_sizes(&self) -> [u64; 3] {
        let disk = self.disk_bytes.unwrap_or(self.size_bytes);
        let drive = self.drive_bytes.unwrap_or(disk * LARGE_SIZE_FACTOR);
        [disk, drive, self.stored_bytes.unwrap_or(drive).min(drive)]
    }

    /// Scales a nominal count in proportion to `--size`.
    pub fn count(&self, nominal: usize) -> usize {
        let scaled = nominal as u64 * self.size_bytes.min(FULL_BYTES) / FULL_BYTES;
        (scaled as usize).max(MIN_COUNT)
    }
}

fn build(root: &Path) -> io::Result<PathBuf> {
    let built = Command::new("cargo")
        .current_dir(root)
        .args(["build", "--release", "--bin", "larder"])
        .status()?;
    if !built.success() {
        return Err(io::Error::other(
            "cargo build --release --bin larder failed",
        ));
    }
    // Cargo puts both binaries in the same directory.
    std::env::current_exe()?
        .with_file_name("larder")
        .canonicalize()
}

fn parse_binary(path: Option<String>) -> io::Result<PathBuf> {
    match path {
        Some(path) if Path::new(&path).is_file() => std::path::absolute(path),
        Some(path) => Err(invalid(&format!("{path} is not a file"))),
        None => Err(invalid("compare needs two larder programs")),
    }
}

fn parse_size(text: &str) -> io::Result<u64> {
    let (digits, unit) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len()),
    );
    let unit = match unit {
        "MiB" | "M" => MIB,
        "GiB" | "G" => 1024 * MIB,
        _ => return Err(invalid("expected a size in MiB or GiB")),
    };
    Ok(digits
        .parse::<u64>()
        .map_err(|_| invalid("expected a size in MiB or GiB"))?
        * unit)
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text)
}
