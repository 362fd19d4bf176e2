//! Keeps `larder mount` running under systemd when another process serves the mount, so that the service
//! lasts as long as the mount does. It serves nothing itself: when it is stopped, it asks the other process
//! to unmount.

use crate::config::StoreSettings;
use crate::control::client;
use crate::control::protocol::{ControlRequest, Unmounted};
use crate::daemon::sd_notify;
use crate::drive::mount_table;
use larder_core::{Error, ErrorKind, Result};
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Interval at which the process checks whether the mount still exists.
const CHECK: Duration = Duration::from_millis(200);

/// Time that a server which is shutting down has to unmount.
const END_WAIT: Duration = Duration::from_secs(60);

/// Waits until the mount at `dir` is gone. SIGTERM and SIGINT unmount it.
pub fn stay(settings: &StoreSettings, dir: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| Error::io("starting a thread", e))?.block_on(last(settings, dir))
}

async fn last(settings: &StoreSettings, dir: &Path) -> Result<()> {
    let listen = |kind| signal(kind).map_err(|e| Error::io("signal handler", e));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    sd_notify::ready(&format!("mounted at {} by the server that has the drive open", dir.display()));
    // The mount table contains paths without symlinks.
    let point = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let mut watchdog = tokio::time::interval(sd_notify::watchdog_period().unwrap_or(CHECK));
    let stopped = async {
        loop {
            tokio::select! {
                _ = terminate.recv() => return,
                _ = interrupt.recv() => return,
                _ = watchdog.tick() => sd_notify::notify("WATCHDOG=1"),
            }
        }
    };
    tokio::select! {
        ended = gone(&point) => return ended,
        () = stopped => {}
    }
    sd_notify::notify("STOPPING=1");
    match client::ask_running(settings, &ControlRequest::Umount { dir: point.clone() }) {
        // A server that is shutting down removes its mounts, too.
        Ok(None) => tokio::time::timeout(END_WAIT, gone(&point))
            .await
            .unwrap_or_else(|_| Err(Error::unavailable(format!("{} is still mounted", dir.display())))),
        // Another process unmounted it first, or the drive stays mounted elsewhere.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            if is_mounted(&point)? {
                larder_fuse::unmount(&point)
            } else {
                Ok(())
            }
        }
        Ok(Some(answer)) => client::await_end(settings, client::decoded::<Unmounted>(&answer)?.ending),
        Err(error) => Err(error),
    }
}

/// Returns once no Larder drive is mounted at `point`.
async fn gone(point: &Path) -> Result<()> {
    let mut checks = tokio::time::interval(CHECK);
    loop {
        checks.tick().await;
        if !is_mounted(point)? {
            return Ok(());
        }
    }
}

fn is_mounted(point: &Path) -> Result<bool> {
    Ok(mount_table::all()?.iter().any(|mount| mount.dir == point))
}
