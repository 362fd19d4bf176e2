//! `larder admin desktop`: installs and runs the Python code in `packaging/desktop`. See
//! `docs/design/desktop.md`.

mod installation;
mod packages;

use crate::context::CliContext;
use crate::output::{self, Fields};
use clap::{Args, Subcommand};
use installation::Installation;
use larder_core::{Error, Result};
use larder_device::credentials::RegisteredServer;
use larder_device::folders;
use larder_device::project_url::device_directory;
use larder_system::paths::is_desktop_session;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode, Stdio};

/// Set up emblems, menus and notifications for this user's desktop
#[derive(Args, Debug)]
pub struct DesktopArgs {
    #[command(subcommand)]
    command: DesktopCommand,
}

/// Subcommands of `larder admin desktop`.
#[derive(Subcommand, Debug)]
enum DesktopCommand {
    /// Install them, and name any missing package. The first `larder mount` does this too
    Install,
    /// Remove them, and keep `larder mount` from installing them again
    Remove,
    /// List the logins and their local folders as JSON
    #[command(hide = true)]
    Drives,
    /// Run a menu item, the window of transfers, or the agent that shows notifications
    Run {
        /// `agent`, `window`, or an action such as keep, free, link or resolve
        action: String,
        /// The files to act on
        arguments: Vec<OsString>,
    },
}

impl DesktopArgs {
    /// Runs the subcommand.
    ///
    /// # Errors
    /// `Invalid` if the user has no home directory; I/O errors.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let installation = Installation::find()?;
        match self.command {
            DesktopCommand::Install => {
                installation.update()?;
                if is_desktop_session() {
                    start_agent(&installation);
                }

                let missing = packages::missing();
                let report = json!({ "installed": true, "missing_packages": missing });
                context.print(&describe(&installation, &missing), &report);
            }
            DesktopCommand::Remove => {
                installation.disable()?;
                let mut line = "Removed your desktop integration, as of your next login".to_owned();
                if installation.is_packaged() {
                    line +=
                        "\nThe emblems and menus stay, because they are installed for all users";
                }
                context.print(&line, &json!({ "installed": false }));
            }
            DesktopCommand::Drives => output::print(&format!("{}\n", json!(drives()))),
            DesktopCommand::Run { action, arguments } => {
                // The binary may have been upgraded since the last login.
                if action == "agent" && !installation.is_disabled() {
                    installation.update()?;
                }
                let error = script(&installation, &action).args(arguments).exec();
                return Err(Error::io("run python3", error));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Sets up the desktop for a new mount, unless there is none or the user has opted out. Failures
/// are only printed, because the mount works regardless.
pub fn set_up_for_mount() {
    let Ok(installation) = Installation::find() else {
        return;
    };
    // Under sudo, the desktop and the home directory may belong to another user.
    if !is_desktop_session() || installation.is_disabled() || !installation.is_own_home() {
        return;
    }

    match installation.update() {
        Ok(has_changed) => {
            if has_changed {
                eprintln!("{}", describe(&installation, &packages::missing()));
            }
            start_agent(&installation);
        }
        Err(error) => eprintln!("larder: cannot set up the desktop: {error}"),
    }
}

/// Describes each login. Leaves out what cannot be read, which `larder status` reports.
fn drives() -> Vec<Value> {
    let mut drives = Vec::new();
    for url in RegisteredServer::registered_urls() {
        let Ok(login) = RegisteredServer::load(&url) else {
            continue;
        };
        let Some(data) = device_directory(&login) else {
            continue;
        };

        let stored = folders::stored(&data).unwrap_or_default();
        let paths: Vec<_> = stored
            .iter()
            .map(|folder| folder.local.to_string_lossy())
            .collect();
        drives.push(json!({ "url": url, "data": data.to_string_lossy(), "folders": paths }));
    }
    drives
}

fn describe(installation: &Installation, missing: &[&str]) -> String {
    let folder = installation.data_folder().display();
    let mut fields = Fields::default();
    fields.add(
        "Desktop",
        format!("emblems, menus and notifications are installed in {folder}"),
    );
    fields.add(
        "",
        "restart your file manager; to undo, run `larder admin desktop remove`",
    );
    if !missing.is_empty() {
        fields.add(
            "Missing",
            format!("{} (package names as on Debian)", missing.join(" ")),
        );
    }
    fields.to_string().trim_end().to_owned()
}

fn script(installation: &Installation, action: &str) -> Command {
    let mut command = packages::python();
    command.arg(installation.main_script()).arg(action);
    command
}

/// Starts the agent in the background. It exits at once if the session already has one.
fn start_agent(installation: &Installation) {
    let mut command = script(installation, "agent");
    command.current_dir("/").process_group(0);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    // Without Python this fails, which the list of missing packages explains.
    let _ = command.spawn();
}
