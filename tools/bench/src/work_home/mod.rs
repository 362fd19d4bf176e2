//! Benchmarks a cold device on an emulated home connection, beside `rclone mount` and sshfs.
//!
//! Every data set gets its own server, and every measurement gets a new client and its own link.
//! A row shows the round with the median time.

mod data;
mod report;
mod sshfs;
mod workloads;

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::contender::{Server, ServerKind, output};
use crate::device::{LoggedInDevice, command, rclone};
use crate::machine::{MIB, fresh_seed, fuse_control, prepare, wait_until};
use crate::mounting::Mounted;
use crate::options::Options;
use crate::slow_link::SlowLink;
use crate::table::Table;
use crate::work_upload::field;
use report::{Bounds, Outcome};
use workloads::{FUNCTIONS, Generator, Kind, Target, Workload};

/// The connection: a round trip of 50 ms, 50 Mbit/s down and 10 Mbit/s up.
const RTT: Duration = Duration::from_millis(50);
const DOWN_BYTES_PER_S: f64 = 50e6 / 8.0;
const UP_BYTES_PER_S: f64 = 10e6 / 8.0;
/// No contender is cut off before this multiple of the limit, which is the most that any target
/// allows.
const MIN_CUTOFF_LIMITS: f64 = 3.0;
/// A client's background work counts as finished once its link has been idle for this long.
const QUIET_TIME: Duration = Duration::from_millis(500);
/// Timeout for every step that is not subject to the cutoff.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Memory that is made available before each measurement.
const MEMORY_BYTES: u64 = 256 * MIB;

/// Runs the `home` benchmarks.
pub fn run(options: &Options, table: &mut Table) -> io::Result<()> {
    // The peers mount concurrently, and must not both set this up.
    fuse_control(&options.scratch)?;
    for (generate, workloads) in workloads::ALL {
        let selected: Vec<_> = workloads
            .iter()
            .filter(|work| options.includes_workload(work.name))
            .collect();
        let Some(first) = selected.first() else {
            continue;
        };
        let result = DataSet::upload(options, generate).and_then(|data| {
            selected
                .iter()
                .try_for_each(|work| compare(&data, work, table))
        });
        if let Err(error) = result {
            table.fail(format!(
                "home: the data set of {} stopped early: {error}",
                first.name
            ));
        }
    }
    Ok(())
}

/// A local folder, and a server that has a copy of it.
struct DataSet<'a> {
    options: &'a Options,
    source: PathBuf,
    server: Server,
    /// The server's folder.
    dir: PathBuf,
}

impl<'a> DataSet<'a> {
    fn upload(options: &'a Options, generate: Generator) -> io::Result<Self> {
        let dir = options.scratch.join(format!("server-{}", fresh_seed()));
        let source = dir.join("files/data");
        fs::create_dir_all(&source)?;
        generate(options, &source)?;
        let server = Server::start(ServerKind::Larder, &options.larder, &dir, &[])?;
        let device =
            LoggedInDevice::start(options, &format!("uploader-{}", fresh_seed()), server.port)?;
        let data = DataSet {
            options,
            source,
            server,
            dir,
        };
        output(
            device
                .command(options)
                .arg("sync")
                .arg(data.copy_to(&device.dir)?)
                .arg("home/data"),
        )?;
        Ok(data)
    }

    /// Returns a new copy of the folder for an upload, because `larder sync` adds its own files.
    fn copy_to(&self, dir: &Path) -> io::Result<PathBuf> {
        output(
            command("cp".as_ref(), dir)
                .arg("-al")
                .arg(&self.source)
                .arg(dir),
        )?;
        Ok(dir.join("data"))
    }

    /// Returns a figure from `larder admin stats` for the server or device whose folder is `dir`.
    fn statistic(&self, dir: &Path, name: &str) -> io::Result<u64> {
        let mut stats = command(&self.options.larder, dir);
        stats
            .args(["admin", "stats", "--json", "--data"])
            .arg(dir.join("data"));
        field(&output(&mut stats)?, name)?
            .parse()
            .map_err(io::Error::other)
    }

    /// Returns the uncompressed content that a device has received. Its cache would not show unread
    /// prefetched files.
    fn fetched_bytes(&self, dir: &Path) -> io::Result<u64> {
        let mut stats = command(&self.options.larder, dir);
        let metrics = output(
            stats
                .args(["admin", "stats", "--metrics", "--data"])
                .arg(dir.join("data")),
        )?;
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("larder_fetched_bytes_total "));
        value.unwrap_or_default().parse().map_err(io::Error::other)
    }

    /// Runs a script in `folder` as the client whose folder is `dir`. [`printed_lines`] returns its
    /// output.
    ///
    /// # Errors
    /// `TimedOut` if the script was killed after `timeout`; another kind if it failed.
    fn run(&self, script: &str, folder: &Path, dir: &Path, timeout: Duration) -> io::Result<()> {
        fs::create_dir_all(dir.join("out"))?;
        let mut bash = command("timeout".as_ref(), dir);
        bash.args([
            "-s",
            "KILL",
            &timeout.as_secs_f64().to_string(),
            "bash",
            "-eo",
            "pipefail",
            "-c",
        ]);
        bash.arg(format!("{FUNCTIONS} cd \"$FOLDER\"\n{script}"))
            .env("LC_ALL", "C");
        bash.env("FOLDER", folder)
            .env("SOURCE", &self.source)
            .env("OUT", dir.join("out"));
        bash.env("LARDER", &self.options.larder)
            .env("TOOLS", &self.options.tools);
        bash.stdout(File::create(dir.join("stdout"))?)
            .stderr(File::create(dir.join("stderr"))?);
        let start = Instant::now();
        if bash.stdin(Stdio::null()).status()?.success() {
            return Ok(());
        }
        if start.elapsed() >= timeout {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let text =
            fs::read_to_string(dir.join("stdout"))? + &fs::read_to_string(dir.join("stderr"))?;
        Err(io::Error::other(
            text.lines().last().unwrap_or("no error message").to_owned(),
        ))
    }

    /// Runs a script in the original folder, and returns its sorted output.
    fn run_locally(&self, script: &str) -> io::Result<Vec<String>> {
        let dir = self.options.scratch.join(format!("local-{}", fresh_seed()));
        self.run(script, &self.source, &dir, TIMEOUT)?;
        printed_lines(&dir)
    }
}

/// Returns the output of a client's last script. It is sorted, because file systems list in
/// different orders.
fn printed_lines(dir: &Path) -> io::Result<Vec<String>> {
    let mut lines: Vec<String> = fs::read_to_string(dir.join("stdout"))?
        .lines()
        .map(String::from)
        .collect();
    lines.sort();
    Ok(lines)
}

/// Runs a workload with all contenders.
fn compare(data: &DataSet, work: &Workload, table: &mut Table) -> io::Result<()> {
    let options = data.options;
    let needed_bytes = data
        .run_locally(work.needs)?
        .concat()
        .parse::<NonZeroU64>()
        .map_err(io::Error::other)?
        .get();
    let rate = if work.kind == Kind::Upload {
        UP_BYTES_PER_S
    } else {
        DOWN_BYTES_PER_S
    };
    let limit_seconds = RTT.as_secs_f64() + needed_bytes as f64 / rate;
    let cutoff = match work.target {
        Target::Rclone(_) => TIMEOUT,
        _ => Duration::from_secs_f64(
            (MIN_CUTOFF_LIMITS * limit_seconds).max(options.cutoff_seconds.into()),
        ),
    };
    let has_peers = matches!(work.kind, Kind::Read | Kind::FirstListing);
    let expected = has_peers
        .then(|| data.run_locally(work.script))
        .transpose()?;
    let trial = &Trial {
        data,
        work,
        expected,
        cutoff,
    };
    let mut outcomes = Vec::new();
    // The peers mostly wait for their links, so they run at the same time.
    let groups: [&[&str]; 2] = [
        &["larder"],
        if has_peers {
            &["rclone mount", "sshfs"]
        } else {
            &[]
        },
    ];
    for group in groups {
        std::thread::scope(|scope| {
            let names = group
                .iter()
                .copied()
                .filter(|name| options.includes_contender(name));
            let threads: Vec<_> = names
                .map(|name| (name, scope.spawn(move || trial.median(name))))
                .collect();
            for (name, thread) in threads {
                match thread
                    .join()
                    .unwrap_or_else(|_| Err(io::Error::other("a workload panicked")))
                {
                    Ok(outcome) => outcomes.push((name, outcome)),
                    Err(error) => {
                        table.fail(format!("home: {}: {name} failed: {error}", work.name))
                    }
                }
            }
        });
    }
    let stored_bytes = data.statistic(&data.dir, "stored_bytes")?;
    report::add(
        table,
        work,
        &Bounds {
            needed_bytes,
            limit_seconds,
            stored_bytes,
        },
        &outcomes,
    );
    Ok(())
}

/// A workload that is ready to be measured.
struct Trial<'a> {
    data: &'a DataSet<'a>,
    work: &'a Workload,
    /// The lines that the script prints in the original folder, if it can run there.
    expected: Option<Vec<String>>,
    cutoff: Duration,
}

impl Trial<'_> {
    /// Measures all rounds, and returns the median. A contender that is cut off gets no more rounds.
    fn median(&self, contender: &str) -> io::Result<Outcome> {
        let mut outcomes = Vec::new();
        for _ in 0..self.data.options.rounds.max(1) {
            let outcome = self.measure(contender)?;
            if outcome.cut_off_at.is_some() {
                return Ok(outcome);
            }
            outcomes.push(outcome);
        }

        outcomes.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        Ok(outcomes.swap_remove(outcomes.len() / 2))
    }

    /// Runs the workload on a new client, and verifies the result.
    fn measure(&self, contender: &str) -> io::Result<Outcome> {
        let Trial { data, work, .. } = *self;
        let options = data.options;
        let name = format!("client-{}", fresh_seed());
        let dir = options.scratch.join(&name);
        let empty_server;
        let port = if work.kind == Kind::Upload {
            empty_server = Server::start(
                ServerKind::Larder,
                &options.larder,
                &dir.join("server"),
                &[],
            )?;
            empty_server.port
        } else if contender == "sshfs" {
            sshfs::serve(options, &data.dir.join("files"))?
        } else {
            data.server.port
        };
        let link = SlowLink::start(port, RTT, Some([DOWN_BYTES_PER_S, UP_BYTES_PER_S]))?;
        link.set_bypassed(true);
        if contender == "larder" {
            LoggedInDevice::start(options, &name, link.port)?;
        }
        let mut mounted = None;
        let mut folder = match contender {
            "larder" => dir.join("mount/home/data"),
            _ => dir.join("mount/data"),
        };
        match work.kind {
            Kind::Read | Kind::Fetch => mounted = Some(self.mount(contender, &name, &link)?),
            Kind::Upload => folder = data.copy_to(&dir)?,
            Kind::Download => folder = dir.clone(),
            Kind::FirstListing => {}
        }
        let awaited = if work.kind == Kind::Fetch {
            data.run_locally("find . -type f")?
        } else {
            Vec::new()
        };
        prepare(&options.scratch, MEMORY_BYTES)?;
        link.set_bypassed(false);
        link.take_traffic();

        let start = Instant::now();
        if work.kind == Kind::FirstListing {
            mounted = Some(self.mount(contender, &name, &link)?);
        }
        let is_finished = match data.run(work.script, &folder, &dir, self.cutoff) {
            Ok(()) => awaited.iter().all(|file| {
                wait_until(self.cutoff.saturating_sub(start.elapsed()), || {
                    is_cached(&folder.join(file))
                })
            }),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => false,
            Err(error) => return Err(error),
        };
        let seconds = start.elapsed().as_secs_f64();

        let printed = printed_lines(&dir)?;
        if !is_finished {
            // Larder also lists in the background, so it is further along than the output shows.
            let is_steady = contender != "larder" || work.kind != Kind::FirstListing;
            let share = match &self.expected {
                Some(all) if is_steady => printed.len() as f64 / all.len().max(1) as f64,
                _ => 0.0,
            };
            return Ok(Outcome {
                seconds,
                cut_off_at: Some(share),
                traffic: link.take_traffic(),
                fetched_bytes: None,
            });
        }
        wait_until(self.cutoff, || link.idle_time() >= QUIET_TIME);
        let traffic = link.take_traffic();
        let has_cache = contender == "larder" && mounted.is_some();
        let fetched_bytes = has_cache.then(|| data.fetched_bytes(&dir)).transpose()?;
        if self
            .expected
            .as_ref()
            .is_some_and(|expected| *expected != printed)
        {
            return Err(io::Error::other(
                "the output differs from the output in the original folder",
            ));
        }
        link.set_bypassed(true);
        data.run(work.check, &folder, &dir, TIMEOUT)?;
        Ok(Outcome {
            seconds,
            cut_off_at: None,
            traffic,
            fetched_bytes,
        })
    }

    /// Mounts the server on the client `name`. Unless the listing is being measured, waits until
    /// Larder has listed the project in the background. Walking the mount instead would warm the
    /// kernel's caches.
    fn mount(&self, contender: &str, name: &str, link: &SlowLink) -> io::Result<Mounted> {
        let Trial { data, work, .. } = *self;
        let dir = data.options.scratch.join(name);
        let mounted = match contender {
            "larder" => Some(
                LoggedInDevice { dir: dir.clone() }
                    .mount(data.options, link.port)?
                    .mounted,
            ),
            "sshfs" => sshfs::mount(data.options, &dir, link.port)?,
            _ => rclone(data.options, name, link.port)?,
        };
        let mounted = mounted.ok_or(io::Error::other("not installed"))?;
        mounted.arm_watchdog(self.cutoff + 2 * TIMEOUT);

        // Only root can raise the kernel's read-ahead, and laptops mount as ordinary users.
        let device = fs::metadata(&mounted.mount_point)?.dev();
        let _ = fs::write(
            format!("/sys/class/bdi/0:{}/read_ahead_kb", libc::minor(device)),
            "128",
        );

        if contender == "larder" && work.kind != Kind::FirstListing {
            let nodes = data.statistic(&data.dir, "nodes")?;
            let knows_all = || {
                data.statistic(&dir, "nodes")
                    .is_ok_and(|known| known >= nodes)
            };
            if !wait_until(TIMEOUT, || link.idle_time() >= QUIET_TIME && knows_all()) {
                return Err(io::Error::other("the project was not listed in time"));
            }
        }
        Ok(mounted)
    }
}

/// Returns true if all of a file in a Larder mount is on the device.
fn is_cached(file: &Path) -> bool {
    let Ok(path) = CString::new(file.as_os_str().as_bytes()) else {
        return false;
    };
    let mut state = [0_u8; 32];
    // SAFETY: both strings are NUL-terminated, and the call writes at most `state.len()` bytes.
    unsafe {
        libc::getxattr(
            path.as_ptr(),
            c"user.larder.state".as_ptr(),
            state.as_mut_ptr().cast(),
            state.len(),
        )
    };
    state.starts_with(b"available")
}
