//! Publishes a folder through a mirror of its own. See `docs/design/published-folders.md`.

use super::list::{Failure, Folder, PublishOptions};
use super::runner::{FolderEnv, Interrupt, Outcome, Runner, stopped_error};
use crate::session::RemoteSession;
use larder_core::{ChunkId, DrivePath, Error, Result};
use larder_policy::folder_sync::MaxDelete;
use larder_policy::retry::MAX_SYNC_DELAY;
use larder_policy::{Direction, Retry};
use larder_sync::folder::{IGNORE_MEMORY_DIR, ScanSchedule, Wakeup};
use larder_sync::{PublishScanner, PublishSettings, PublishStatus};
use larder_system::random;
use std::sync::Arc;
use std::time::Duration;

/// How often to check whether the changes that a scan has found have been sent.
const SENDING_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The same, while those changes are stalled.
const STALLED_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The mirror of a published folder, which is closed on drop.
struct OpenMirror<'a> {
    env: &'a FolderEnv,
    session: Arc<RemoteSession>,
}

impl Drop for OpenMirror<'_> {
    fn drop(&mut self) {
        if let Some(mirrors) = self.env.mirrors.upgrade() {
            mirrors.close(&self.session);
        }
    }
}

/// Publishes the folder of `runner` until the runner is stopped. Calls `on_scanned` after each scan
/// that has used up `options.max_delete`.
pub(super) fn run(
    env: &FolderEnv,
    runner: &Arc<Runner>,
    options: &PublishOptions,
    on_scanned: &dyn Fn(&Folder) -> Result<()>,
) -> Result<()> {
    let folder = &runner.folder;
    env.check_location(&folder.local)?;

    let mirrors = env.mirrors.upgrade().ok_or_else(stopped_error)?;
    let mirror = OpenMirror {
        env,
        session: mirrors.open(folder)?,
    };
    let session = &mirror.session;
    let origin = session.http().clone();
    let interrupt: Arc<Interrupt> = Arc::new(move || origin.client().shut_down());
    runner.on_stop(&interrupt);

    // The root of an ext4 disk has this folder, which only root can read.
    let lost_and_found = folder.local.join("lost+found");
    let memory_name = format!("{}.json", session.number.0);
    let settings = PublishSettings {
        dir: folder.local.clone(),
        own_files: env.own_files(folder).with([lost_and_found]),
        with_owner_only: options.with_owner_only,
        ignore_memory: env.data.join(IGNORE_MEMORY_DIR).join(memory_name),
        folder: DrivePath::parse(folder.remote.as_str())?,
        keep: options.keep,
        login_hash: login_hash(env)?,
        max_delete: MaxDelete {
            percent: options.max_delete,
        },
    };
    let first_login = settings.login_hash;

    let handle = runner.clone();
    let on_progress = move || handle.record_progress();
    let (publication, scanner) = session.publish(settings, env.transfers.clone(), on_progress)?;
    runner.follow(scanner.changes());
    mirrors.announce(session);
    drop(mirrors);

    let mut schedule = scanner.schedule();
    let mut retry = Retry::new(MAX_SYNC_DELAY);
    while !runner.is_stopped() {
        // The user may have removed the cause of a skip in the project, which no watcher reports.
        let is_requested = runner.begin_run();
        if is_requested && publication.status().skip_reason.is_some() {
            schedule.request_full_scan();
        }
        env.check_location(&folder.local)?;
        if login_hash(env)? != first_login {
            // Starting again registers the files under the new login.
            return Err(Error::unavailable("this machine has logged in again"));
        }

        let scanned = schedule.scan(|changed| {
            check_writable(session).inspect_err(|_| scanner.request_full_scan())?;
            scanner.scan(&changed)
        });
        if options.max_delete.is_some() && !scanned.as_ref().is_err_and(Error::is_transient) {
            on_scanned(folder)?;
        }

        match scanned {
            Ok(()) => {
                retry.succeeded();
                let when_sent = || outcome_of_scan(publication.status(), &scanner);
                wait_for_changes(env, runner, session, &mut schedule, &when_sent)?;
            }
            Err(error) => {
                runner.end_run(Outcome::from(&error));
                schedule.wait(retry.next_delay(random::jitter()));
            }
        }
    }
    Ok(())
}

/// Returns the state of the folder once the changes that the scan has found have been sent.
fn outcome_of_scan(status: PublishStatus, scanner: &PublishScanner) -> Outcome {
    match scanner.find_unpurged() {
        Ok(None) => {}
        Ok(Some(path)) => return unpurged_outcome(&String::from_utf8_lossy(&path)),
        Err(error) => return Outcome::from(&error),
    }
    if let Some(reason) = status.warning {
        return Outcome::Failed(Failure { reason, hint: None });
    }
    let Some(reason) = status.skip_reason else {
        return Outcome::UpToDate;
    };
    let hint = "if the project has a file in the way, rename that file; to remove the item from \
                the project instead, add the item to .larderignore";
    Outcome::Failed(Failure {
        reason,
        hint: Some(hint.to_owned()),
    })
}

fn unpurged_outcome(path: &str) -> Outcome {
    let hint = "remove the file for good with `larder deleted --purge` and its path in the \
                project, or ask an owner of the project to do so; first save any version that you \
                need, because the server may have its only copy";
    Outcome::Failed(Failure {
        reason: format!(
            "{path} is ignored, but members can still find it in the project's history"
        ),
        hint: Some(hint.to_owned()),
    })
}

/// Waits until the next scan is due, and meanwhile reports whether the changes have been sent.
fn wait_for_changes(
    env: &FolderEnv,
    runner: &Runner,
    session: &RemoteSession,
    schedule: &mut ScanSchedule<'_>,
    when_sent: &dyn Fn() -> Outcome,
) -> Result<()> {
    while !runner.is_stopped() {
        let status = session.pusher.status()?;
        let (outcome, timeout) = if status.entries == 0 {
            match when_sent() {
                outcome @ Outcome::Waiting(_) => (outcome, STALLED_CHECK_INTERVAL),
                outcome => (outcome, Duration::MAX),
            }
        } else if let Some(hold) = env.limiter.gate().hold(Direction::Up, false) {
            (Outcome::from(&hold.error()), Duration::MAX)
        } else if status.is_held {
            let reason = "`larder push` lists the changes from before the last login";
            (Outcome::Paused(reason.to_owned()), STALLED_CHECK_INTERVAL)
        } else if let Some(reason) = status.stall_reason {
            let outcome = if status.needs_login {
                Outcome::Failed(Failure { reason, hint: None })
            } else {
                Outcome::Waiting(reason)
            };
            (outcome, STALLED_CHECK_INTERVAL)
        } else {
            (Outcome::Transferring, SENDING_CHECK_INTERVAL)
        };
        runner.end_run(outcome);

        if schedule.wait(timeout) != Wakeup::Timeout {
            break;
        }
    }
    Ok(())
}

fn login_hash(env: &FolderEnv) -> Result<ChunkId> {
    Ok(ChunkId::from_body(env.login.reload()?.token.as_bytes()))
}

fn check_writable(session: &RemoteSession) -> Result<()> {
    session.regain_write_access();
    if session.is_writable() {
        Ok(())
    } else {
        Err(read_only_error())
    }
}

/// Returns the error for a user who may not publish in a project.
pub fn read_only_error() -> Error {
    Error::denied("this user has read-only access")
        .with_hint("ask an owner of the project for write access")
}
