//! Starts the server for `larder up`. `daemon` carries out the plan that is made here. `larder mount` and
//! `larder publish` use `plan`, too.

use crate::cli::context::CliContext;
use crate::cli::prompt;
use crate::config::options::{Common, ServerOptions};
use crate::config::paths::{self, SERVICE_DATA};
use crate::config::server::ServerSettings;
use crate::config::{Config, StoreSettings};
use crate::control::client;
use crate::control::status::StatusAnswer;
use crate::copy::start;
use crate::daemon::run::{DaemonPlan, MountPlan, run};
use crate::daemon::{self, http_server};
use crate::drive::seat;
use crate::remote::address::RemoteAddress;
use larder_core::{Error, Result};
use std::path::Path;
use std::process::ExitCode;

/// Serves the drive, and mounts it if `mount` is given.
///
/// # Errors
/// `Invalid` for a data directory that mirrors a server's project; errors from opening the drive, its
/// copy and the listening socket.
pub fn serve(context: &CliContext, options: &ServerOptions, mount: Option<MountPlan>) -> Result<ExitCode> {
    let http = context.config.server(options)?;
    let copy = context.config.copy(&options.copy)?;
    let store = context.store()?;
    if RemoteAddress::read(&store.data)?.is_some() {
        return Err(Error::invalid(format!(
            "{} mirrors a server's project: use `larder mount` for it, or choose a drive to serve \
             with --data DIR",
            store.data.display()
        )));
    }
    if let Ok(Some(running)) = client::status(&store) {
        return Err(runs_already(&running));
    }
    if let Some(database) = context.config.database(options, &copy)? {
        if mount.is_some_and(|mount| Some(mount.dir) != paths::home().map(|home| home.join("Larder"))) {
            return Err(seat::no_mounts());
        }
        let plan = DaemonPlan { admin_password: admin_password(), ..plan(context, store, Some(http), None) };
        return daemon::turns::run(plan, copy, database).map(|()| ExitCode::SUCCESS);
    }
    seat::check_alone(&store.data)?;
    if copy.url.is_some() {
        // A server that cannot listen must not take a copy from another one.
        drop(http_server::reserve(http.listen)?);
    }
    let at = options.copy.at.as_deref();
    if context.config.restores(&options.copy) {
        // This comes before the background, where no terminal could ask for the key.
        start::restore(&store, &copy, at, prompt::copy_key)?;
    } else if at.is_some() {
        return Err(Error::invalid("--at needs --from"));
    }
    daemon::start_work(options.daemon, || {
        let store = StoreSettings { copy: start::prepare(&store, &copy)?, ..store };
        run(DaemonPlan { admin_password: admin_password(), ..plan(context, store, Some(http), mount) })
    })
}

/// Returns the error for a drive that is served or mounted already.
fn runs_already(status: &StatusAnswer) -> Error {
    let mounts = status.mounts.iter().map(|dir| dir.display().to_string());
    let places: Vec<String> = mounts.chain(status.url.clone()).collect();
    let pid = status.pid.unwrap_or_default();
    let what = format!("Larder runs already, as process {pid}: {}", places.join(", "));
    Error::conflict(what).advise(format!("`kill {pid}` ends it"))
}

/// Returns the plan of a process that keeps running.
pub fn plan(
    context: &CliContext,
    store: StoreSettings,
    http: Option<ServerSettings>,
    mount: Option<MountPlan>,
) -> DaemonPlan {
    // The user may type the suggested commands without the options and variables of this one.
    let usual = Config::load(&Common::default()).and_then(|config| config.store(&Common::default()));
    let is_usual = usual.is_ok_and(|usual| usual.data == store.data);
    let command = match store.data.display() {
        // People run its commands as root.
        _ if store.data == Path::new(SERVICE_DATA) => "sudo larder".into(),
        _ if is_usual => "larder".into(),
        data => format!("larder --data {data}"),
    };
    DaemonPlan { store, http, mount, publish: None, admin_password: None, command, json: context.common.json }
}

#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn admin_password() -> Option<String> {
    std::env::var("LARDER_ADMIN_PASSWORD").ok().filter(|password| !password.is_empty())
}
