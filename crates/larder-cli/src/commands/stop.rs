//! `larder stop`: shuts down the server of a data directory, and waits until it has exited.

use crate::context::CliContext;
use crate::systemd::{SERVICE, Unit};
use crate::target;
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::StatusResponse;
use larder_daemon::control::{client, server};
use larder_daemon::drive::instance_lock;
use larder_system::data_directory::is_device;
use larder_system::paths::{SERVICE_DATA, is_set_up};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open};
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;

/// How long to wait for a server to exit. It first unmounts the drive and uploads pending changes.
const EXIT_TIMEOUT: Timespec = Timespec {
    tv_sec: 120,
    tv_nsec: 0,
};

/// Stop the server on this machine, or else its mounts and folders
///
/// The server unmounts the drive and writes all data to disk, and this command waits until it has
/// exited. If the system service runs the server, the service is stopped until the next boot. Exits
/// with status 1 if nothing is running.
#[derive(Args, Debug)]
pub struct StopArgs {}

impl StopArgs {
    /// Stops the server.
    ///
    /// # Errors
    /// `NotFound` if no server is running; `Unavailable` if it does not exit in time; errors from
    /// systemd.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let store = store_to_stop(context)?;
        let service = Unit::System(SERVICE);
        if store.data == Path::new(SERVICE_DATA) && service.is_active() {
            service.control(&["stop"])?;
        } else {
            let request = ControlRequest::Status {
                path: None,
                space: false,
            };
            // This waits for a server that is still starting.
            let Some(response) = client::request_with_retry(&store, &request)? else {
                return Err(not_running_error(context, &store.data));
            };
            terminate(&store, client::decode::<StatusResponse>(&response)?.pid)?;
        }

        let data = store.data.display().to_string();
        let line = if is_device(&store.data) {
            format!("Stopped the mounts and folders of {data}")
        } else {
            format!("Stopped the server for {data}")
        };
        context.print(&line, &json!({ "stopped": true, "data": data }));
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the local drive or, if there is none, the only running device of this user's logins.
fn store_to_stop(context: &CliContext) -> Result<StoreSettings> {
    let store = context.store()?;
    if context.options.data.is_some() || is_set_up(&store.data) {
        return Ok(store);
    }

    let mut devices = target::login_devices();
    devices.retain(|(data, _)| server::connect(data).is_ok());
    match &devices[..] {
        [] => Ok(store),
        [(data, _)] => context.store_in(Some(data.clone())),
        _ => Err(Error::invalid("several drives are running")
            .with_hint("choose one with --data; `larder status` shows their data directories")),
    }
}

/// Returns the error for a data directory with no server listening on its control socket.
fn not_running_error(context: &CliContext, data: &Path) -> Error {
    if let Some(state) = instance_lock::state(data) {
        return Error::unsupported(format!(
            "this cluster member does not accept commands: {state}"
        ))
        .with_hint("stop it with the service manager that started it");
    }
    let error = Error::not_found(format!("no server is running for {}", data.display()));
    if context.options.data.is_none() && Unit::System(SERVICE).is_active() {
        return error.with_hint(format!(
            "to stop the system service, run `sudo larder stop --data {SERVICE_DATA}`"
        ));
    }
    error
}

/// Sends SIGTERM to `server_pid`, which has the drive open, and waits until all its data is
/// durable.
///
/// # Errors
/// `Denied` if the process does not belong to the owner of the drive; `Unavailable` on a timeout.
pub(super) fn terminate(store: &StoreSettings, server_pid: Option<u32>) -> Result<()> {
    if let Some(pid) = server_pid.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
        let raw_pid = pid.as_raw_nonzero();
        // The owner of the data directory could report any process ID, so check who owns the
        // process.
        let owner = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.uid()).ok();
        let process_owner = owner(Path::new(&format!("/proc/{raw_pid}")));
        if process_owner.is_none() || process_owner != owner(&store.data) {
            let message = format!(
                "the server process reported by {} belongs to another user",
                store.data.display()
            );
            return Err(Error::denied(message));
        }

        // Open the pidfd first, because the process ID may be reused once the server exits.
        let pidfd = pidfd_open(pid, PidfdFlags::empty());
        kill_process(pid, Signal::TERM).map_err(|e| Error::io("stop the server", e.into()))?;
        // Kernels before 5.3 have no pidfd. On those, only wait for the data directory's lock.
        if let Ok(pidfd) = pidfd {
            let mut fds = [PollFd::new(&pidfd, PollFlags::IN)];
            let ready_count = retry_on_intr(|| poll(&mut fds, Some(&EXIT_TIMEOUT)))
                .map_err(|e| Error::io("wait for the server", e.into()))?;
            if ready_count == 0 {
                return Err(Error::unavailable(format!(
                    "the server (process {raw_pid}) is still shutting down"
                )));
            }
        }
    }
    client::wait_for_exit(store, server_pid)
}
