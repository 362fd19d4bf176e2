//! Keeps `larder mount` running under systemd when another process serves the mount, so that the
//! service lives as long as the mount.
//!
//! This process serves nothing itself. When stopped, it asks the other process to unmount.

use larder_core::{Error, ErrorKind, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, Unmounted};
use larder_daemon::drive::mount_table;
use larder_daemon::sd_notify;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Interval at which the process checks whether the mount still exists.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to wait for a server that is shutting down to unmount.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until the mount at `dir` is gone. SIGTERM and SIGINT unmount it.
pub fn wait_until_unmounted(settings: &StoreSettings, dir: &Path) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime
        .map_err(|e| Error::io("starting a thread", e))?
        .block_on(watch(settings, dir))
}

async fn watch(settings: &StoreSettings, dir: &Path) -> Result<()> {
    let listen = |kind| signal(kind).map_err(|e| Error::io("signal handler", e));
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    sd_notify::ready(&format!(
        "mounted at {} by the server that has the drive open",
        dir.display()
    ));

    // The mount table contains paths without symlinks.
    let mount_point = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let mut watchdog = tokio::time::interval(sd_notify::watchdog_period().unwrap_or(POLL_INTERVAL));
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
        result = wait_for_unmount(&mount_point) => return result,
        () = stopped => {}
    }

    sd_notify::notify("STOPPING=1");
    let request = ControlRequest::Umount {
        dir: mount_point.clone(),
    };
    match client::send_to_running(settings, &request) {
        // No process accepts commands. If the server is shutting down, it removes its own mounts,
        // so wait for that.
        Ok(None) => tokio::time::timeout(UNMOUNT_TIMEOUT, wait_for_unmount(&mount_point))
            .await
            .unwrap_or_else(|_| {
                Err(Error::unavailable(format!(
                    "{} is still mounted",
                    dir.display()
                )))
            }),
        // The server answers `NotFound` if the mount is already gone, or if the drive has other
        // mount points too. In the second case, unmount directly.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            if is_mounted(&mount_point)? {
                larder_fuse::unmount(&mount_point)
            } else {
                Ok(())
            }
        }
        Ok(Some(response)) => {
            let unmounted: Unmounted = client::decode(&response)?;
            client::wait_for_exit(settings, unmounted.exiting_pid)
        }
        Err(error) => Err(error),
    }
}

/// Returns once no Larder drive is mounted at `mount_point`.
async fn wait_for_unmount(mount_point: &Path) -> Result<()> {
    let mut checks = tokio::time::interval(POLL_INTERVAL);
    loop {
        checks.tick().await;
        if !is_mounted(mount_point)? {
            return Ok(());
        }
    }
}

fn is_mounted(mount_point: &Path) -> Result<bool> {
    Ok(mount_table::all()?
        .iter()
        .any(|mount| mount.dir == mount_point))
}
