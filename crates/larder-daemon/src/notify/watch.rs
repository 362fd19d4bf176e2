//! Watches a server's problems and commits, and queues a message whenever the operator should
//! know.

use super::message::{BurstProject, Message};
use super::{MAX_QUEUED, Notifier};
use larder_backends::postgres::Predecessor;
use larder_core::{Error, ProjectNumber, Result, Timestamp};
use larder_drive::Losses;
use larder_policy::Tick;
use larder_policy::bursts::BurstDetector;
use larder_policy::debounce::Debouncer;
use larder_rest_api::{ProblemCode, ServerProblem};
use larder_services::{Caller, ProjectAction, Services};
use larder_store::catalog::Author;
use larder_system::clock::tick;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// How often the problems are checked. The first check waits too, so that a server that keeps
/// crashing at startup does not repeat its messages each time.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a problem that often clears by itself has to last before it is announced.
const TRANSIENT_DELAY: Duration = Duration::from_secs(60);

/// A function that returns the current problems. It may block.
pub(crate) type ProblemSource = Arc<dyn Fn() -> Vec<ServerProblem> + Send + Sync>;

/// A burst of replaced or deleted files: its project, its author and its start.
type Burst = (ProjectNumber, Author, Timestamp);

/// Spawns the tasks that produce and deliver messages. `command_prefix` starts the suggested
/// commands. `predecessor` is the primary that this server has just replaced, if any.
pub(crate) fn start(
    notifier: &Arc<Notifier>,
    services: Arc<Services>,
    problems: ProblemSource,
    command_prefix: &str,
    predecessor: Option<&Predecessor>,
) -> Vec<JoinHandle<()>> {
    if let Some(predecessor) = predecessor {
        notifier.enqueue(Message::failover(predecessor));
    }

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
        tokio::spawn(announce_problems(notifier.clone(), problems)),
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
    let user = services.accounts().default_user()?;
    let access =
        services
            .access()
            .check(&Caller::operator(&user), &project.id, ProjectAction::Write);
    Ok(BurstProject {
        id: project.id,
        name: project.name,
        missing_member: access.is_err().then_some(user),
    })
}

async fn announce_problems(notifier: Arc<Notifier>, source: ProblemSource) {
    let mut states = ProblemStates::default();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let source = source.clone();
        let Ok(problems) = tokio::task::spawn_blocking(move || source()).await else {
            continue;
        };

        for message in states.update(&problems, tick()) {
            notifier.enqueue(message);
        }
    }
}

/// Each problem that has applied since the server started, as it was last seen.
#[derive(Default)]
struct ProblemStates(BTreeMap<ProblemCode, (ServerProblem, Debouncer)>);

impl ProblemStates {
    /// Records the current problems, and returns the messages to send.
    fn update(&mut self, current: &[ServerProblem], now: Tick) -> Vec<Message> {
        for problem in current {
            let begin_delay = match problem.code {
                // Never announced, because the message could only arrive after delivery recovers.
                ProblemCode::NotifyFailing => continue,
                // Give the operator of a new server time to add a backup.
                ProblemCode::NoBackup => TRANSIENT_DELAY,
                code if code.is_often_brief() => TRANSIENT_DELAY,
                _ => Duration::ZERO,
            };
            let (latest, _) = self
                .0
                .entry(problem.code)
                .or_insert_with(|| (problem.clone(), Debouncer::new(begin_delay)));
            latest.clone_from(problem);
        }

        let mut messages = Vec::new();
        for (code, (latest, debouncer)) in &mut self.0 {
            let applies = current.iter().any(|problem| problem.code == *code);
            if let Some(change) = debouncer.observe(applies, now) {
                messages.push(Message::problem(latest, change));
            }
        }
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProblemCode::{BackupLate, DamagedFiles, NotifyFailing};
    use larder_policy::debounce::Transition;

    fn problem(code: ProblemCode) -> ServerProblem {
        ServerProblem {
            code,
            since: "then".to_owned(),
            summary: code.name().to_owned(),
            detail: Some("a\n.\nb".to_owned()),
            next_step: "Act.".to_owned(),
            can_dismiss: false,
        }
    }

    #[test]
    fn each_problem_is_announced_when_it_begins_and_ends() {
        let mut states = ProblemStates::default();
        let mut subjects = |current: &[ServerProblem], minute: u64| -> Vec<String> {
            let messages = states.update(current, Tick(0).after(Duration::from_secs(60 * minute)));
            let subject = |message: Message| Some(message.title.split_once(": ")?.1.to_owned());
            messages.into_iter().filter_map(subject).collect()
        };

        let all = [DamagedFiles, BackupLate, NotifyFailing].map(problem);
        assert_eq!(subjects(&all, 0), ["damaged_files"]);
        assert_eq!(subjects(&all, 1), ["backup_late"]);
        assert!(subjects(&all[..1], 2).is_empty());
        assert_eq!(subjects(&all[..1], 7), ["resolved: backup_late"]);
    }

    #[test]
    fn a_message_has_the_detail_on_one_line_and_the_next_step() {
        let body = Message::problem(&problem(BackupLate), Transition::Began).body;
        let (_, rest) = body.split_once('\n').expect("there are several lines");
        assert_eq!(rest, "\nAct.\n\nProblem: backup_late\nSince: then\n");
    }
}
