//! Watches a server's health warnings and commits, and queues a message whenever the operator
//! should know.

use super::message::{BurstProject, Message};
use super::{MAX_QUEUED, Notifier};
use crate::clock::tick;
use larder_core::{Error, ProjectNumber, Result, Timestamp};
use larder_drive::{Clock, Losses};
use larder_policy::Tick;
use larder_policy::bursts::BurstDetector;
use larder_policy::debounce::{Debouncer, Transition};
use larder_rest_api::HealthWarning;
use larder_services::{ADMIN, Caller, ProjectAction, Services};
use larder_store::catalog::Author;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// How often the warnings are checked. The first check waits too, so that a server that keeps
/// crashing at startup does not repeat its warnings each time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a warning that often clears by itself has to last before it is announced.
const TRANSIENT_DELAY: Duration = Duration::from_secs(60);

/// A function that returns the current health warnings. It may block.
pub(crate) type WarningSource = Arc<dyn Fn() -> Result<Vec<HealthWarning>> + Send + Sync>;

/// A burst of replaced or deleted files: its project, its author and its start.
type Burst = (ProjectNumber, Author, Timestamp);

/// Spawns the tasks that produce and deliver messages. `command_prefix` starts the suggested
/// commands.
pub(crate) fn start(
    notifier: &Arc<Notifier>,
    services: Arc<Services>,
    warnings: WarningSource,
    command_prefix: &str,
) -> Vec<JoinHandle<()>> {
    let (sender, bursts) = mpsc::channel(MAX_QUEUED);
    let detector = Mutex::new(BurstDetector::default());
    services
        .drives()
        .observe_losses(Arc::new(move |project, Losses { author, at, files }| {
            let since = detector
                .lock()
                .record((project, author.clone()), &files, at, tick());
            let Some(since) = since else { return };
            if sender.try_send((project, author, since)).is_err() {
                tracing::error!("notification dropped because too many are waiting");
            }
        }));

    vec![
        tokio::spawn(announce_bursts(
            notifier.clone(),
            services,
            bursts,
            command_prefix.to_owned(),
        )),
        tokio::spawn(announce_warnings(
            notifier.clone(),
            warnings,
            command_prefix.to_owned(),
        )),
        tokio::spawn(notifier.clone().deliver()),
    ]
}

async fn announce_bursts(
    notifier: Arc<Notifier>,
    services: Arc<Services>,
    mut bursts: mpsc::Receiver<Burst>,
    command_prefix: String,
) {
    while let Some((number, author, since)) = bursts.recv().await {
        let services = services.clone();
        let project = tokio::task::spawn_blocking(move || find_project(&services, number)).await;
        match project.unwrap_or_else(|_| Err(Error::internal("reading the project failed"))) {
            Ok(project) => {
                notifier.enqueue(Message::burst(&project, &author, since, &command_prefix))
            }
            Err(error) => tracing::error!(%error, ?author, "cannot report the loss of many files"),
        }
    }
}

fn find_project(services: &Services, number: ProjectNumber) -> Result<BurstProject> {
    let project = services.records().project(number)?.record;
    let access =
        services
            .access()
            .check(&Caller::operator(ADMIN), &project.id, ProjectAction::Write);
    Ok(BurstProject {
        id: project.id,
        name: project.name,
        is_writable: access.is_ok(),
    })
}

async fn announce_warnings(notifier: Arc<Notifier>, source: WarningSource, command_prefix: String) {
    let mut states = WarningStates::default();
    let mut is_failing = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let source = source.clone();
        let Ok(warnings) = tokio::task::spawn_blocking(move || source()).await else {
            continue;
        };

        let was_failing = is_failing;
        is_failing = warnings.is_err();
        match warnings {
            Ok(warnings) => {
                for (warning, change) in states.update(&warnings, tick()) {
                    notifier.enqueue(Message::warning(
                        warning,
                        change,
                        Clock::system().now(),
                        &command_prefix,
                    ));
                }
            }
            Err(error) if !was_failing => {
                tracing::error!(%error, "cannot check the server's health")
            }
            Err(_) => {}
        }
    }
}

/// The state of each warning that has applied since the server started.
#[derive(Default)]
struct WarningStates(Vec<(HealthWarning, Debouncer)>);

impl WarningStates {
    /// Records the current warnings, and returns the changes to announce.
    fn update(&mut self, current: &[HealthWarning], now: Tick) -> Vec<(HealthWarning, Transition)> {
        for warning in current {
            let begin_delay = match warning {
                // Never announced, because the message could only arrive after delivery recovers.
                HealthWarning::NotifyFailing => continue,
                HealthWarning::BackupLate
                | HealthWarning::LowSpace
                | HealthWarning::NotStored
                | HealthWarning::FolderMissing => TRANSIENT_DELAY,
                _ => Duration::ZERO,
            };
            if !self.0.iter().any(|(known, _)| known == warning) {
                self.0.push((*warning, Debouncer::new(begin_delay)));
            }
        }
        let mut changes = Vec::new();
        for (warning, debouncer) in &mut self.0 {
            if let Some(change) = debouncer.observe(current.contains(warning), now) {
                changes.push((*warning, change));
            }
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use HealthWarning::{BackupLate, DamagedFiles, NotifyFailing};

    #[test]
    fn each_warning_is_announced_when_it_begins_and_ends() {
        let minute = |minute: u64| Tick(0).after(Duration::from_secs(60 * minute));
        let mut states = WarningStates::default();
        let all = [DamagedFiles, BackupLate, NotifyFailing];
        assert_eq!(
            states.update(&all, minute(0)),
            [(DamagedFiles, Transition::Began)]
        );
        assert_eq!(
            states.update(&all, minute(1)),
            [(BackupLate, Transition::Began)]
        );
        assert_eq!(states.update(&[DamagedFiles], minute(2)), []);
        assert_eq!(
            states.update(&[DamagedFiles], minute(7)),
            [(BackupLate, Transition::Ended)]
        );

        let ended = Message::warning(BackupLate, Transition::Ended, Timestamp(0), "larder");
        assert!(
            ended.title.contains(": resolved: ") && ended.body.contains("\nWarning: backup_late\n")
        );
    }
}
