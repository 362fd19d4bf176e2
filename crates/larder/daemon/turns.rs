//! Runs a server that takes turns with others: it stands by, owns the drive, and hands it over.
//!
//! A process owns the drive at most once. When that ends without a signal, it executes itself again. So
//! nothing of a former owner is left: no socket, no cache, and no thread that still waits. To the store, that
//! is a crash, and all that was acknowledged is in the database.

use super::run::{self, DaemonPlan};
use super::signals::Signals;
use super::standby::{self, StandbyPlan};
use super::{http_server, sd_notify};
use crate::config::copy::CopyConfig;
use crate::drive::open_drive::{log_parts, prepare_directory};
use crate::drive::seat::Seat;
use larder_core::{Error, ErrorKind, Result, Stop};
use larder_engines::postgres::{Ownership, PostgresUrl};
use larder_store::log::LogStore;
use larder_store::log::copy::{LogCopy, TailStore};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Environment variable that marks a process which has owned the drive and failed.
const FORMER_OWNER: &str = "LARDER_FORMER_OWNER";
/// Time in which such a process leaves the drive to others. The fault may be its own.
const YIELD_TIME: Duration = Duration::from_secs(3);
/// Interval at which an owner checks whether it has been replaced.
const OWNER_CHECK: Duration = Duration::from_millis(100);
/// Interval at which commits that nothing waits for are stored.
const STORE_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time after a signal for sending the rest to the copy. Clients are still served meanwhile.
const SEND_WAIT: Duration = Duration::from_secs(5);
/// Maximum time from the close of the port to the release of the drive. All clients wait meanwhile.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Maximum time after a signal for a take-over that has begun, which is then released.
const STANDBY_WAIT: Duration = Duration::from_secs(1);

/// How a turn has ended.
enum TurnEnd {
    Signal,
    /// The drive cannot be served any more, for this reason.
    Lost(String),
}

/// Runs `plan` whenever this server owns the drive, until a signal arrives.
///
/// # Errors
/// `Conflict` if the data directory or the port is in use; errors of [`standby::await_turn`] and of the start
/// that do not pass by themselves.
pub fn run(plan: DaemonPlan, copy: CopyConfig, database: PostgresUrl) -> Result<()> {
    // After an upgrade, the kernel has no path for the running program.
    let program = std::env::current_exe().map_err(|e| Error::io("path of the program", e))?;
    prepare_directory(&plan.store.data)?;
    let seat = Arc::new(Seat::take(&plan.store.data, &log_parts(&plan.store)?.boot_id)?);
    let earliest = Instant::now() + if is_former_owner() { YIELD_TIME } else { Duration::ZERO };
    let copy = CopyConfig { is_shared: true, ..copy };
    let standby = StandbyPlan { store: plan.store.clone(), copy, database, seat: seat.clone(), earliest };
    let runtime = run::runtime()?;
    let end = runtime.block_on(take_turn(plan, standby));
    // Threads may still wait for the database or the bucket.
    runtime.shutdown_background();
    let TurnEnd::Lost(reason) = end? else { return Ok(()) };
    tracing::warn!(reason, "no longer the owner");
    let mut arguments = std::env::args_os();
    let mut again = Command::new(program);
    again.arg0(arguments.next().unwrap_or_default()).args(arguments).env(FORMER_OWNER, "1");
    Err(Error::io("starting again", again.exec()))
}

#[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
fn is_former_owner() -> bool {
    std::env::var_os(FORMER_OWNER).is_some()
}

async fn take_turn(mut plan: DaemonPlan, standby: StandbyPlan) -> Result<TurnEnd> {
    let mut signals = Signals::listen()?;
    let seat = standby.seat.clone();
    announce(&plan, &standby)?;
    let stop = Stop::new();
    let own_stop = stop.clone();
    let mut turn = spawn_blocking(move || standby::await_turn(&standby, &own_stop));
    let mut is_stopped = false;
    let taken = tokio::select! {
        taken = &mut turn => taken,
        () = stand_by(&mut signals) => {
            is_stopped = true;
            stop.set();
            timeout(STANDBY_WAIT, turn).await.unwrap_or(Ok(Ok(None)))
        }
    };
    plan.store.copy = taken.unwrap_or_else(|_| Err(Error::internal("the standby crashed")))?;
    let Some(ownership) = plan.store.copy.as_ref().and_then(|copy| copy.tail.clone()) else {
        return Ok(TurnEnd::Signal);
    };
    let end = if is_stopped { Ok(TurnEnd::Signal) } else { own(plan, &ownership, &seat, &mut signals).await };
    if let Ok(Err(error)) = spawn_blocking(move || ownership.release()).await {
        tracing::warn!(%error, "drive not released");
    }
    // The next program would not learn of a signal that has arrived meanwhile.
    let has_signal = timeout(Duration::ZERO, signals.stop()).await.is_ok();
    end.map(|end| if has_signal { TurnEnd::Signal } else { end })
}

/// Reports that the server has started, and the mistakes that would show only at a take-over.
fn announce(plan: &DaemonPlan, standby: &StandbyPlan) -> Result<()> {
    plan.check_certificate()?;
    // A floating address may come later, and the owner may run on this machine.
    if let Some(Err(error)) = plan.http.as_ref().map(|http| http_server::reserve(http.listen))
        && error.kind() != ErrorKind::Conflict
    {
        tracing::warn!(%error, "this server cannot listen yet");
    }
    standby.seat.show("standby");
    sd_notify::ready("standby");
    let line = if plan.json {
        serde_json::json!({ "standby": true, "pid": std::process::id() }).to_string()
    } else {
        format!("Standby  for {}; the port opens when this server owns the drive", standby.database)
    };
    // The reader of the output may close it early.
    let _ = writeln!(std::io::stdout(), "{line}");
    Ok(())
}

/// Shows systemd that the process lives, until a signal ends it.
async fn stand_by(signals: &mut Signals) {
    let period = sd_notify::watchdog_period().unwrap_or(Duration::MAX);
    while timeout(period, signals.stop()).await.is_err() {
        sd_notify::notify("WATCHDOG=1");
    }
}

/// Serves the drive, until a signal arrives or the drive is lost.
async fn own(plan: DaemonPlan, ownership: &Ownership, seat: &Seat, signals: &mut Signals) -> Result<TurnEnd> {
    let generation = ownership.generation();
    standby::report(seat, &format!("taking over, as generation {generation}"));
    let mut replaced = pin!(ended(ownership));
    let started = tokio::select! {
        started = run::start(plan) => started,
        () = stand_by(signals) => return Ok(TurnEnd::Signal),
        reason = &mut replaced => return Ok(TurnEnd::Lost(reason)),
    };
    let daemon = match started {
        Err(error) if error.is_passing() => return Ok(TurnEnd::Lost(error.to_string())),
        started => started?,
    };
    standby::report(seat, &format!("owner, as generation {generation}"));
    let store = daemon.operator.opened().store.clone();
    tokio::select! {
        () = daemon.wait_for_stop(signals) => {}
        reason = replaced => return Ok(TurnEnd::Lost(reason)),
        error = store_regularly(&store) => return Ok(TurnEnd::Lost(error.to_string())),
    }
    // What is not sent here, the next owner has to read from the database and send, before it serves.
    let _ = timeout(SEND_WAIT, spawn_blocking(move || store.copy().map(LogCopy::flush))).await;
    if let Ok(Err(error)) = timeout(CLOSE_WAIT, daemon.end()).await {
        tracing::warn!(%error, "store not closed");
    }
    Ok(TurnEnd::Signal)
}

/// Returns the reason once the ownership has ended.
async fn ended(ownership: &Ownership) -> String {
    loop {
        if let Some(reason) = ownership.end_reason() {
            return reason.to_owned();
        }
        sleep(OWNER_CHECK).await;
    }
}

/// Stores all commits in the database, until the store refuses that.
async fn store_regularly(store: &Arc<LogStore>) -> Error {
    loop {
        sleep(STORE_PERIOD).await;
        let store = store.clone();
        match spawn_blocking(move || store.wait_stored()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error,
            Err(_) => return Error::internal("storing the tail crashed"),
        }
    }
}
