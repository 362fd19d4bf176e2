//! `larder up`: a server, with a mount unless it is not wanted. `service` gives its drive to the system
//! service.

mod service;

use super::serve::serve;
use crate::cli::context::CliContext;
use crate::cli::target::absolute;
use crate::config::options::{MountOptions, ServerOptions};
use crate::config::paths;
use crate::daemon::run::MountPlan;
use crate::drive::mounts::parse_options;
use clap::Args;
use larder_core::{Error, Result};
use std::path::PathBuf;
use std::process::ExitCode;

/// Serve a drive, and mount it on this machine
#[derive(Args, Debug)]
pub struct UpArgs {
    /// Mount point [default: ~/Larder]
    dir: Option<PathBuf>,
    /// Let the system service serve the drive from now on, also after a restart. Needs sudo; the drive moves
    /// to /var/lib/larder, and --listen becomes a setting of the service
    #[arg(long, conflicts_with = "dir")]
    service: bool,
    /// Serve only
    #[arg(long, conflicts_with_all = ["dir", "options"])]
    no_mount: bool,
    #[command(flatten)]
    server: ServerOptions,
    #[command(flatten)]
    mount: MountOptions,
}

impl UpArgs {
    /// Serves the drive, and mounts it.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.service {
            if self.server.drive.is_some() {
                let advice = "write `drive` into /etc/larder/larder.toml";
                return Err(Error::invalid("--service does not take --drive").advise(advice));
            }
            if self.server.copy.copy.is_some() || self.server.copy.from.is_some() {
                let advice = "start the drive once with it: a drive keeps its copy when the service gets it";
                return Err(Error::invalid("--service takes neither --copy nor --from").advise(advice));
            }
            return service::take_over(context, self.server.listen).map(|()| ExitCode::SUCCESS);
        }
        if self.no_mount {
            return serve(context, &self.server, None);
        }
        let home = || Error::invalid("DIR is needed: this user has no home directory");
        let dir = match self.dir {
            Some(dir) => dir,
            None => paths::home().ok_or_else(home)?.join("Larder"),
        };
        let dir = absolute(&dir)?;
        let source = context.store()?.data;
        // A mistake is reported before any file is created.
        parse_options(&source, &self.mount.options)?;
        let mount = MountPlan { source, dir, options: self.mount.options, optional: true };
        serve(context, &self.server, Some(mount))
    }
}
