//! `larder up --service`: hands a drive over to the system service.
//!
//! `placement` makes the drive available at the service's data directory, `settings` saves options
//! for the service, and `system` runs the programs that both need.

mod placement;
mod settings;
mod system;

use crate::commands::stop::terminate;
use crate::context::CliContext;
use crate::systemd::{SERVICE, Unit};
use crate::target::absolute;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use larder_core::{Error, Result};
use larder_daemon::config::SYSTEM_CONFIG_FILE;
use larder_daemon::config::options::ServerOptions;
use larder_daemon::control::client;
use larder_daemon::control::status::StatusResponse;
use larder_rest_api::ProblemCode;
use larder_system::actor::home_directory;
use larder_system::paths::{SERVICE_DATA, check_service_disk, contains_drive};
use placement::Placement;
use serde_json::json;
use std::path::{Path, PathBuf};

/// The options that have an effect together with `--service`.
const SUPPORTED_OPTIONS: [&str; 12] = [
    "service", "listen", "backup", "show", "notify", "data", "no-mount", "daemon", "config", "log",
    "json", "verbose",
];

/// Rejects an `up --service` whose options the service would not get, such as `--encryption-key`.
/// `matches` is the command line that `larder` has parsed.
///
/// # Errors
/// `Invalid`, naming the first such option.
pub fn check_service_options(larder: &Command, matches: &ArgMatches) -> Result<()> {
    let (Some(up), Some(matches)) = (
        larder.find_subcommand("up"),
        matches.subcommand_matches("up"),
    ) else {
        return Ok(());
    };
    if !matches.get_flag("service") {
        return Ok(());
    }

    for option in up.get_arguments() {
        let Some(name) = option.get_long() else {
            continue;
        };
        if SUPPORTED_OPTIONS.contains(&name) {
            continue;
        }

        let source = matches.value_source(option.get_id().as_str());
        if source.is_some_and(|source| source != ValueSource::DefaultValue) {
            let mut error = Error::invalid(format!("--service cannot be used with --{name}"));
            // An option with an environment variable can also be set in the configuration file.
            if option.get_env().is_some() {
                error = error.with_hint(format!("set `{name}` in {SYSTEM_CONFIG_FILE} instead"));
            }
            return Err(error);
        }
    }
    Ok(())
}

/// Gives a drive to the service, saves `options` for it, then starts the service and enables it at
/// boot. If the service already has that drive, only the options change.
///
/// # Errors
/// `Denied` if not run as root, or if the service could not access a directory; `NotFound` if there
/// is no drive or no service; `Exists` if the service has another drive in use; `Invalid` if other
/// machines would lose access; errors from stopping, moving and starting.
pub fn hand_over(context: &CliContext, options: &ServerOptions) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Err(Error::denied(
            "this requires root: run `sudo larder up --service`",
        ));
    }
    let service = Unit::System(SERVICE);
    if !service.exists() {
        let message = format!("the systemd unit {SERVICE} is not installed");
        return Err(Error::not_found(message)
            .with_hint("install the package, or copy the unit as described in the guide"));
    }

    let is_default = context.options.data.is_none();
    let drive = match &context.options.data {
        Some(data) => absolute(data)?,
        None => default_drive()?,
    };
    let placement = Placement::plan(&drive, is_default)?;
    let is_new =
        !contains_drive(&placement.from) && !context.config.should_restore(&options.backup);

    settings::save(context, options, &placement.from)?;
    service.control(&["stop"])?;
    stop(context, &placement.from)?;
    placement.apply()?;
    service.control(&["enable", "--now"])?;

    let data = placement.to.display().to_string();
    let status = service_status(context).unwrap_or_default();
    // This URL stays the same when the network changes.
    let url = status.local_url.as_deref().unwrap_or("127.0.0.1:4918");
    let mut lines = Vec::new();
    if is_new {
        lines.push(format!("The service now runs a new drive in {data}."));
        lines.push(
            "Login    run `sudo larder user password admin` to get a password for admin".to_owned(),
        );
    } else {
        lines.push(format!(
            "The service now runs the drive from {data}, with all its files, users and passwords."
        ));
    }
    if options.backup.backup.is_some() {
        lines.push(format!(
            "Key      run `sudo cat {SERVICE_DATA}/backup-key`, and store the key somewhere safe"
        ));
        lines.push("         Without it, nobody can restore the backup.".to_owned());
    }
    for problem in status.problems.iter().flatten() {
        if problem.code == ProblemCode::Restored {
            lines.push(format!("Problem  {}", problem.sentence()));
            lines.push(format!("         {}", problem.next_step));
        }
    }
    lines.push(format!(
        "Next     run `larder mount {url}` to see your files in ~/Larder"
    ));
    lines.push(format!(
        "         check the service with `sudo larder status`; its settings are in \
         {SYSTEM_CONFIG_FILE}"
    ));

    context.print(
        &lines.join("\n"),
        &json!({ "data": data, "was": placement.from.display().to_string() }),
    );
    Ok(())
}

/// Returns the status of the running service.
fn service_status(context: &CliContext) -> Option<StatusResponse> {
    let store = context.store_in(Some(SERVICE_DATA.into())).ok()?;
    client::status(&store).ok()?
}

/// Returns the data directory of the user who runs sudo. Returns the service's directory instead if
/// only the service has a drive, or if its drive has already been put on another disk.
#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn default_drive() -> Result<PathBuf> {
    let user = std::env::var("SUDO_USER").unwrap_or_else(|_| "root".to_owned());
    let home = home_directory(&user)
        .ok_or_else(|| Error::not_found(format!("user {user} has no home directory")))?;
    let own = home.join(".local/share/larder");
    let service_data = Path::new(SERVICE_DATA);
    if contains_drive(&own) && !service_data.is_symlink() {
        return Ok(own);
    }
    check_service_disk(service_data)?;
    Ok(if contains_drive(service_data) {
        service_data.to_owned()
    } else {
        own
    })
}

/// Stops the process that has the drive open, and waits until all its data is durable.
fn stop(context: &CliContext, data: &Path) -> Result<()> {
    let store = context.store_in(Some(data.to_path_buf()))?;
    let Some(status) = client::status(&store)? else {
        return client::wait_for_exit(&store, None);
    };
    terminate(&store, status.pid)
}
