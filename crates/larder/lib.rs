//! The `larder` program: reads arguments and configuration, assembles the crates, and runs them.
//!
//! Only this crate reads the environment and asks the system for randomness. The behaviour of a drive
//! is in larder-drive and must not be duplicated here.
//!
//! See `docs/design/program.md`.

mod actor;
mod cli;
mod clock;
mod config;
mod control;
mod copy;
mod daemon;
mod drive;
mod health;
mod metrics;
mod random;
mod remote;
mod time;

use std::process::ExitCode;

/// Runs the command given on the command line, and returns its exit status.
pub fn main() -> ExitCode {
    // A mount of this program starts the program again as its supervisor.
    if let Some(code) = larder_fuse::supervise(random::jitter) {
        return code;
    }
    // A server starts it for each picture that it decodes.
    if let Some(code) = larder_thumbnails::painter() {
        return code;
    }
    daemon::process::begin();
    cli::run()
}
