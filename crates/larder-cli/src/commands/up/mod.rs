//! `larder up`: starts a server and, by default, mounts its drive. `service` hands the drive over
//! to the system service.

mod service;

pub use service::check_service_options;

use super::serve::{ADMIN_NAME_VARIABLE, serve};
use crate::context::CliContext;
use crate::target::absolute;
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::config::options::{MountOptions, ServerOptions};
use larder_daemon::drive::mounts::parse_options;
use larder_daemon::http_server::FirstUser;
use larder_daemon::run::MountPlan;
use larder_daemon::{background, sd_notify};
use larder_services::check_user_name;
use larder_system::{paths, source};
use std::path::PathBuf;
use std::process::ExitCode;

/// Start a server, and mount your projects on this machine
#[derive(Args, Debug)]
pub struct UpArgs {
    /// Mount point [default: ~/Larder]
    dir: Option<PathBuf>,
    /// Hand the drive over to the system service, so that it starts at boot. Requires sudo. A drive
    /// on the system disk moves to /var/lib/larder, and a drive on another disk stays there. Saves
    /// --listen, --backup, --show and --notify; other settings belong in /etc/larder/larder.toml
    #[arg(long, conflicts_with = "dir")]
    service: bool,
    /// Serve the drive without mounting it
    #[arg(long, conflicts_with_all = ["dir", "options"])]
    no_mount: bool,
    /// Login name of the first user, who becomes an admin. Only the first start of a drive uses
    /// this [default: $LARDER_ADMIN_NAME, or else your answer on a terminal, or else admin]
    #[arg(long, value_name = "NAME")]
    admin_name: Option<String>,
    #[command(flatten)]
    server: ServerOptions,
    #[command(flatten)]
    mount: MountOptions,
}

impl UpArgs {
    /// Serves the drive, and mounts it.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if self.service {
            return service::hand_over(context, &self.server).map(|()| ExitCode::SUCCESS);
        }

        let first_user = FirstUser {
            name: self.admin_name.or_else(|| variable(ADMIN_NAME_VARIABLE)),
            password: variable("LARDER_ADMIN_PASSWORD"),
        };
        if let Some(name) = &first_user.name {
            check_user_name(name)?;
        }
        if self.no_mount {
            return serve(context, &self.server, None, first_user);
        }
        let no_home = || Error::invalid("DIR is required: this user has no home directory");
        let dir = match self.dir {
            Some(dir) => dir,
            None => paths::home().ok_or_else(no_home)?.join("Larder"),
        };
        let dir = absolute(&dir)?;
        let source = source::all_projects(&context.store()?.data);
        // Validate the mount options before creating any files.
        parse_options(&source, &self.mount.options)?;

        // The desktop reports a missing mount, but knows only the user's default drive.
        if context.options.data.is_none() && !background::is_child() && !sd_notify::is_enabled() {
            super::desktop::set_up_for_mount();
        }

        let mount = MountPlan {
            source,
            dir,
            options: self.mount.options,
            is_optional: true,
        };
        serve(context, &self.server, Some(mount), first_user)
    }
}

/// Returns the value of an environment variable, unless it is empty.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
