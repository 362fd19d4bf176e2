//! Benchmarks Larder against other software: `cargo run --release -p larder-bench -- all`.
//!
//! A run starts every contender, gives each the same workloads in several interleaved rounds, and
//! prints a Markdown table with medians, ratios and targets. This is a development tool, and no
//! other package depends on it.

mod compare;
mod contender;
mod device;
mod git;
mod http;
mod labels;
mod machine;
mod memory;
mod mounting;
mod no_op_fuse;
mod options;
mod report;
mod slow_link;
mod startup;
mod table;
mod throttle;
mod work_backup;
mod work_home;
mod work_latency;
mod work_mount;
mod work_projects;
mod work_remote;
mod work_rest;
mod work_send;
mod work_sync;
mod work_tree;
mod work_upload;
mod work_watchers;
mod work_webdav;

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use compare::Comparison;
use options::{Mode, Options};
use table::Table;

/// What each contender guarantees during the measurement.
const CONTENDER_TERMS: &str = "\
| contender | a response means | authentication | configuration |
|---|---|---|---|
| larder | durable (fdatasync), hashed, deduplicated; mount: durable at fsync | Basic on every request \
| defaults |
| dufs | in the page cache | none | `-A` |
| apache | in the page cache | none | event MPM, mod_dav_fs, sendfile on |
| nginx | in the page cache | none | dav + dav-ext, 2 workers, sendfile on |
| rclone | in the page cache | none | `serve webdav` of a local folder |
| plain PUT | as larder | Basic | larder's WebDAV, one connection |
| without a login | – | none | the same endpoint of larder |
| local mount | as larder's mount | – | `larder mount` of a data directory |
| server stopped | as larder's mount | – | a remote mount while its server is stopped (SIGSTOP) |
| curl | – | Basic | GET of the same file to /dev/null |
| from the server | – | – | a file that was uploaded, over the same mount |
| rclone bisync | the folder is equal | Basic | larder's WebDAV, defaults |
| nextcloudcmd | the folder is equal | Basic | larder's API for Nextcloud, defaults |
| syncthing | the file is on the second device, after fsync | device certificates (TLS) | two instances, \
no server; defaults, without discovery, relays, NAT traversal, reporting and upgrades |
| larder --plain | as `larder send`: verified, durable (fsync) | the code | without end-to-end encryption |
| croc | in the page cache | the code | local relay, `--no-compress`, `--no-local` |
| wormhole | in the page cache | the code | magic-wormhole with local servers, `--no-listen` |
| without a backup | as larder | Basic | the same program without `--backup` and `--cluster` |
| without PostgreSQL | in the bucket | Basic | `--backup` alone; the time includes `larder backup run` |
| one core | as larder's mount | – | the mount and its caller are pinned to the same core |
| S3 client | – | signed | latency: Larder's client; throughput: `rclone cat` |
| no-op FUSE | in its memory | – | one thread; no modes, times or history |
| ext4 | durable at fsync | – | a plain folder |
| rclone mount | in its cache; uploaded later | – | local folder; in rows of a remote mount, \
larder's WebDAV; in backup rows, the bucket; `--vfs-cache-mode full` |
| sshfs | – | none | defaults; connects to `sftp-server` without SSH |
| davfs2 | in its cache; uploaded at close | none | over Apache, `delay_upload 0` |
";

/// The scratch folder. Dropping it detaches all mounts in it and removes it.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        clean(&self.0);
    }
}

fn clean(scratch: &Path) {
    machine::detach_mounts(scratch);
    if let Err(error) = std::fs::remove_dir_all(scratch) {
        eprintln!("{}: failed to remove: {error}", scratch.display());
    }
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match &args[..] {
        [first, dir] if first == no_op_fuse::SERVE_ARGUMENT => {
            no_op_fuse::serve(dir.as_ref()).map(|()| ExitCode::SUCCESS)
        }
        _ => Options::parse(args.into_iter()).and_then(|options| run(&options)),
    };

    outcome.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn run(options: &Options) -> io::Result<ExitCode> {
    std::fs::create_dir_all(&options.scratch)?;
    let scratch = Scratch(options.scratch.canonicalize()?);
    clean_on_signal(&scratch.0)?;

    if let Mode::Compare(old) = &options.mode {
        let comparison = Comparison::measure(options, old, |part, options, table| {
            run_part(part, options, &scratch, table)
        })?;
        println!("Old: {}\nNew: {}", old.display(), options.larder.display());
        println!("{} rounds on {}\n", options.rounds, machine::describe());
        print!("{}", comparison.markdown());
        return comparison.exit_code();
    }

    measure(options, &scratch)?;
    Ok(ExitCode::SUCCESS)
}

fn measure(options: &Options, scratch: &Scratch) -> io::Result<()> {
    let mut table = Table::new(labels::placeholders(options));
    let before = machine::describe();
    for part in &options.parts {
        run_part(part, options, scratch, &mut table)?;
    }

    if options.json {
        print!("{}", table.json());
    } else {
        println!("Before: {before}\nAfter: {}\n", machine::describe());
        println!("{} rounds.\n\n{CONTENDER_TERMS}", options.rounds);
        println!("{}", table.markdown());
    }

    if options.mode == Mode::Report {
        let conditions = report::Conditions {
            date: contender::output(Command::new("date").arg("+%F"))?,
            machine: before,
            rounds: options.rounds,
        };
        report::write(report::FOLDER.as_ref(), &conditions, &table.lines())?;
    }
    Ok(())
}

fn run_part(part: &str, options: &Options, scratch: &Scratch, table: &mut Table) -> io::Result<()> {
    eprintln!("{part}: {}", machine::describe());
    let result = match part {
        "webdav" => work_webdav::run(options, table),
        "upload" => work_upload::run(options, table),
        "rest" => work_rest::run(options, table),
        "mount" => work_mount::run(options, table),
        "remote" => work_remote::run(options, table),
        "home" => work_home::run(options, table),
        "tree" => work_tree::run(options, table),
        "sync" => work_sync::run(options, table),
        "send" => work_send::run(options, table),
        "memory" => memory::run(options, table),
        "start" => startup::run(options, table),
        "growth" => work_backup::run(options, table),
        "large" => work_backup::large::run(options, table),
        "latency" => work_latency::run(options, table),
        "projects" => work_projects::run(options, table),
        _ => throttle::run(options, table),
    };
    if let Err(error) = result {
        table.fail(format!("{part} stopped early: {error}"));
    }

    // Free the disk space for the next part.
    clean(&scratch.0);
    std::fs::create_dir_all(&scratch.0)
}

/// On SIGINT or SIGTERM, removes the scratch folder and exits. The kernel then terminates the child
/// processes.
fn clean_on_signal(scratch: &Path) -> io::Result<()> {
    let scratch = scratch.to_owned();
    // SAFETY: sigemptyset initializes the set before it is read. Threads started later inherit the
    // mask.
    let set = unsafe {
        let mut set = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGINT);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
        set
    };
    std::thread::Builder::new()
        .name("signals".into())
        .spawn(move || {
            let mut signal = 0;
            // SAFETY: both pointers are valid for the call.
            unsafe { libc::sigwait(&raw const set, &raw mut signal) };
            clean(&scratch);
            std::process::exit(130);
        })?;
    Ok(())
}
