//! Runs a server in a high-availability cluster: it waits as a standby, serves as the primary, and
//! hands the drive over when it stops.
//!
//! A process is the primary at most once. If it loses that role for any reason other than a signal,
//! it re-executes itself, so that nothing of the former primary survives: no socket, no cache and
//! no blocked thread. To the store this looks like a crash, which is safe because every
//! acknowledged write is in the database.

use super::run::{self, DaemonPlan};
use super::signals::Signals;
use super::standby::{self, StandbyPlan};
use super::{http_server, sd_notify};
use crate::config::backup::BackupConfig;
use crate::drive::instance_lock::InstanceLock;
use crate::drive::open_drive::{OpenDrive, log_deps, prepare_directory};
use larder_backends::postgres::{PostgresUrl, PrimaryLease};
use larder_core::{Error, ErrorKind, Result, Stop};
use larder_store::log::LogStore;
use larder_store::log::backup::{LogBackup, TailStore};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Environment variable that a primary sets when it re-executes itself after losing its role.
const FORMER_PRIMARY_ENV_VAR: &str = "LARDER_FORMER_OWNER";
/// How long a failed primary lets other servers take over first, because the fault may be its own.
const YIELD_TIME: Duration = Duration::from_secs(3);
/// How often the primary checks whether it has been replaced.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often commits that nobody is waiting for are written to the database.
const TAIL_FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a primary's final backup. After a signal, clients are still served during this time.
const FINAL_BACKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time between closing the port and releasing the drive. No server responds to clients
/// during this time.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// If a signal arrives while this server is taking over the drive, how long to wait for the
/// takeover to finish, so that the drive can then be released.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why this process stopped being a standby or the primary.
enum ExitReason {
    Signal,
    /// The drive can no longer be served, for the given reason.
    LostPrimary(String),
}

/// Runs `plan` whenever this server is the primary, until a termination signal arrives.
///
/// # Errors
/// `Conflict` if the data directory or the port is in use. Also any non-transient error from
/// waiting as a standby (`standby::wait_until_primary`) or from startup.
pub fn run(plan: DaemonPlan, backup: BackupConfig, database: PostgresUrl) -> Result<()> {
    // Look this up now: after an upgrade, the kernel no longer has a path for the running binary.
    let binary = std::env::current_exe().map_err(|e| Error::io("locating the larder binary", e))?;
    prepare_directory(&plan.store.data)?;
    let boot_id = log_deps(&plan.store)?.boot_id;
    let instance_lock = Arc::new(InstanceLock::acquire(&plan.store.data, &boot_id)?);

    let mut earliest_takeover = Instant::now();
    if is_former_primary() {
        earliest_takeover += YIELD_TIME;
    }
    let backup = BackupConfig {
        is_shared: true,
        ..backup
    };
    let standby = StandbyPlan {
        store: plan.store.clone(),
        backup,
        database,
        instance_lock: instance_lock.clone(),
        earliest_takeover,
    };

    let runtime = run::runtime()?;
    let exit_reason = runtime.block_on(run_standby_then_primary(plan, standby));
    // Threads may still be blocked on the database or the bucket.
    runtime.shutdown_background();
    let ExitReason::LostPrimary(reason) = exit_reason? else {
        return Ok(());
    };

    tracing::warn!(reason, "no longer the primary");
    let mut arguments = std::env::args_os();
    let mut command = Command::new(binary);
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(FORMER_PRIMARY_ENV_VAR, "1");
    Err(Error::io("restarting", command.exec()))
}

#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn is_former_primary() -> bool {
    std::env::var_os(FORMER_PRIMARY_ENV_VAR).is_some()
}

async fn run_standby_then_primary(
    mut plan: DaemonPlan,
    standby: StandbyPlan,
) -> Result<ExitReason> {
    let mut signals = Signals::listen()?;
    let instance_lock = standby.instance_lock.clone();
    announce_standby(&plan, &standby)?;

    let stop = Stop::new();
    let task_stop = stop.clone();
    let mut promotion = spawn_blocking(move || standby::wait_until_primary(&standby, &task_stop));
    let (joined, is_stopped) = tokio::select! {
        joined = &mut promotion => (joined, false),
        () = wait_for_signal(&mut signals) => {
            stop.set();
            // If a takeover is under way, let it finish so that its lease can be released.
            match timeout(FAILOVER_TIMEOUT, promotion).await {
                Ok(joined) => (joined, true),
                Err(_) => return Ok(ExitReason::Signal),
            }
        }
    };
    plan.store.backup = joined.unwrap_or_else(|_| Err(Error::internal("the standby crashed")))?;
    let backup = plan.store.backup.as_ref();
    let Some(primary_lease) = backup.and_then(|backup| backup.primary_lease.clone()) else {
        // A signal stopped the standby before it became the primary.
        return Ok(ExitReason::Signal);
    };

    let exit_reason = if is_stopped {
        Ok(ExitReason::Signal)
    } else {
        run_as_primary(plan, &primary_lease, &instance_lock, &mut signals).await
    };
    if let Ok(Err(error)) = spawn_blocking(move || primary_lease.release()).await {
        tracing::warn!(%error, "failed to release the drive");
    }

    // Check for a pending signal, which the re-executed process would never see.
    let has_signal = timeout(Duration::ZERO, signals.wait_for_stop())
        .await
        .is_ok();
    match exit_reason {
        Ok(_) if has_signal => Ok(ExitReason::Signal),
        other => other,
    }
}

/// Announces that the standby has started, and reports configuration errors that would otherwise
/// only surface during a failover.
fn announce_standby(plan: &DaemonPlan, standby: &StandbyPlan) -> Result<()> {
    plan.check_certificate()?;
    // Test whether the address can be bound. A failure is only a warning, because a floating IP
    // address may be assigned later. A port in use is normal if the primary runs on this machine.
    if let Some(http) = &plan.http
        && let Err(error) = http_server::reserve(http.listen)
        && error.kind() != ErrorKind::Conflict
    {
        tracing::warn!(%error, "this server cannot listen yet");
    }

    standby.instance_lock.set_state("standby");
    sd_notify::ready("standby");
    let line = if plan.json {
        serde_json::json!({ "standby": true, "pid": std::process::id() }).to_string()
    } else {
        format!(
            "Standby  for {}; the port opens when this server becomes the primary",
            standby.database
        )
    };
    // The reader may close the pipe early.
    let _ = writeln!(std::io::stdout(), "{line}");
    Ok(())
}

/// Keeps the systemd watchdog satisfied until a termination signal arrives.
async fn wait_for_signal(signals: &mut Signals) {
    let period = sd_notify::watchdog_period().unwrap_or(Duration::MAX);
    while timeout(period, signals.wait_for_stop()).await.is_err() {
        sd_notify::notify("WATCHDOG=1");
    }
}

/// Serves the drive as the primary, until a signal arrives or the role is lost.
async fn run_as_primary(
    plan: DaemonPlan,
    primary_lease: &PrimaryLease,
    instance_lock: &InstanceLock,
    signals: &mut Signals,
) -> Result<ExitReason> {
    let epoch = primary_lease.epoch();
    standby::report_state(instance_lock, &format!("taking over (epoch {epoch})"));
    let mut replaced = pin!(wait_for_lease_loss(primary_lease));
    let started = tokio::select! {
        started = run::start(plan) => started,
        () = wait_for_signal(signals) => return Ok(ExitReason::Signal),
        reason = &mut replaced => return Ok(ExitReason::LostPrimary(reason)),
    };
    let daemon = match started {
        Err(error) if error.is_transient() => {
            return Ok(ExitReason::LostPrimary(error.to_string()));
        }
        started => started?,
    };

    standby::report_state(instance_lock, &format!("primary (epoch {epoch})"));
    let store = daemon.handler.opened().store.clone();
    let exit_reason = tokio::select! {
        () = daemon.wait_for_stop(signals) => ExitReason::Signal,
        reason = replaced => ExitReason::LostPrimary(reason),
        error = flush_tail_periodically(&store) => ExitReason::LostPrimary(error.to_string()),
        never = watch_backup_urgency(daemon.handler.opened()) => never,
    };
    daemon.handler.opened().set_backup_urgent(true);

    // Back up as much as possible now. Whatever is left has to be read from the database and backed
    // up by the next primary before it can serve requests, and is lost if the database has been
    // lost. Backing up is safe even if this server has lost its lease, because the upload stops
    // when it finds that a newer primary has claimed the backup.
    let is_still_primary = matches!(exit_reason, ExitReason::Signal);
    let handler = daemon.handler.clone();
    let back_up = move || {
        if is_still_primary {
            handler.opened().store_deferred_records();
        }
        store.backup().map(LogBackup::flush)
    };
    let _ = timeout(FINAL_BACKUP_TIMEOUT, spawn_blocking(back_up)).await;

    if is_still_primary {
        let closed = timeout(CLOSE_TIMEOUT, daemon.shut_down()).await;
        if let Ok(Err(error)) = closed {
            tracing::warn!(%error, "failed to close the store");
        }
    }
    Ok(exit_reason)
}

/// Waits until this server is no longer the primary, and returns the reason.
async fn wait_for_lease_loss(primary_lease: &PrimaryLease) -> String {
    loop {
        if let Some(reason) = primary_lease.end_reason() {
            return reason.to_owned();
        }
        sleep(LEASE_CHECK_INTERVAL).await;
    }
}

/// Lifts the backup's bandwidth limit while writers depend on the backup, or the WAL tail may have
/// been lost.
async fn watch_backup_urgency(opened: &OpenDrive) -> ! {
    loop {
        sleep(LEASE_CHECK_INTERVAL).await;
        let is_awaited = opened.store.backup().is_some_and(LogBackup::is_awaited);
        let is_at_risk = opened
            .primary_lease()
            .is_some_and(|lease| !lease.is_available());
        opened.set_backup_urgent(is_awaited || is_at_risk);
    }
}

/// Periodically writes all commits to the database. Returns only when a write fails, with the
/// error.
async fn flush_tail_periodically(store: &Arc<LogStore>) -> Error {
    loop {
        sleep(TAIL_FLUSH_INTERVAL).await;
        let store = store.clone();
        match spawn_blocking(move || store.wait_replicated()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error,
            Err(_) => return Error::internal("the task that stores the WAL tail crashed"),
        }
    }
}
