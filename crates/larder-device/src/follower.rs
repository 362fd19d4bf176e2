//! Follows the server on behalf of all projects of a device.
//!
//! One thread receives the server's notifications, and wakes the [`FeedFollower`] of each project
//! that they name. After a reconnect, a *check* finds the projects that have changed meanwhile, so
//! that the others need no request. Only this thread retries while the server is unreachable.
//!
//! A synced folder has no mirror. It subscribes to its project, and reads the feed in its next run.

use crate::credentials::RegisteredServer;
use crate::meter::BandwidthMeter;
use larder_client::{ApiClient, DeviceNews, RateLimiter, SharedConnections};
use larder_core::{Error, Result, Timestamp};
use larder_device_proto::{MAX_CHECKED_PROJECTS, WireDeviceNews};
use larder_drive::{Clock, Stoppable, Worker};
use larder_store::workers::{self, Pool, Task, WaitQueue};
use larder_sync::{Backoff, FeedFailure, FeedFollower, FeedNotifier, SyncDeps};
use larder_system::random;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Instant;
use tokio::sync::{Notify, watch};

/// A check runs beside the thread that receives notifications, so that it never delays them.
static CHECK_POOL: Pool = Pool::new("larder-check", 1, 4);

/// Is called when a project may have changed. It must not block.
pub(crate) type ProjectListener = dyn Fn() + Send + Sync;

/// Keeps the mirrors of a device up to date until it is stopped.
pub(crate) struct DeviceFollower {
    shared: Arc<Shared>,
    workers: [Worker<Shared>; 2],
}

struct Shared {
    login: RegisteredServer,
    client: ApiClient,
    meter: BandwidthMeter,
    /// Wakes those who watch the device's status.
    activity: watch::Sender<()>,
    state: Mutex<State>,
    wake: WaitQueue,
    check_task: Task,
    announced_until: Mutex<Option<Timestamp>>,
    projects_changed: Notify,
}

#[derive(Default)]
struct State {
    /// The mirrors by project ID, without the `@TIME` of a view of the past.
    mirrors: BTreeMap<String, Vec<Followed>>,
    /// The listeners of synced folders, with their project IDs.
    listeners: Vec<(String, Weak<ProjectListener>)>,
    /// The failure of the notification stream, and its last error.
    failure: Option<(FeedFailure, Arc<Error>)>,
    /// True if a failure of the current attempt should be retried without a delay.
    skips_backoff: bool,
    stopped: bool,
}

#[derive(Clone)]
struct Followed {
    id: String,
    follower: Weak<FeedFollower>,
}

impl DeviceFollower {
    /// Connects to the server, even while there is no project. The server's limits go to `meter`.
    pub(crate) fn start(
        login: &RegisteredServer,
        client: &ApiClient,
        connections: &SharedConnections,
        meter: BandwidthMeter,
        activity: watch::Sender<()>,
    ) -> Result<Self> {
        let shared = Arc::new(Shared {
            login: login.clone(),
            // This client sends no changes, so it can use a new login at once.
            client: login.guarded_sibling(client, |_| true),
            meter,
            activity,
            state: Mutex::default(),
            wake: WaitQueue::new(),
            check_task: Task::new(&CHECK_POOL),
            announced_until: Mutex::default(),
            projects_changed: Notify::new(),
        });

        let mut backoff = Backoff::default();
        let check = move |shared: &Shared| shared.check_or_retry(&mut backoff);
        let news = DeviceNews::new(connections);
        let workers = [
            Worker::attach(shared.check_task, &shared, check)?,
            Worker::spawn("larder-news", &shared, move |shared| shared.run(news))?,
        ];
        Ok(Self { shared, workers })
    }

    /// Follows the project with this ID until the result is stopped or dropped.
    pub(crate) fn add(&self, id: &str, deps: SyncDeps) -> Result<Arc<FeedFollower>> {
        let follower = Arc::new(FeedFollower::start(deps, self.shared.clone())?);
        let project = id.split_once('@').map_or(id, |(project, _)| project);

        let mut state = self.shared.state.lock();
        let mirrors = state.mirrors.entry(project.to_owned()).or_default();
        mirrors.retain(|mirror| mirror.follower.strong_count() > 0);
        mirrors.push(Followed {
            id: id.to_owned(),
            follower: Arc::downgrade(&follower),
        });

        match &state.failure {
            Some((_, error)) => follower.notify_disconnected(error),
            None => follower.notify_changes(),
        }
        Ok(follower)
    }

    /// Calls `listener` whenever the project with this ID may have changed, until the result is
    /// dropped.
    pub(crate) fn subscribe(
        &self,
        id: &str,
        listener: impl Fn() + Send + Sync + 'static,
    ) -> Arc<ProjectListener> {
        let listener: Arc<ProjectListener> = Arc::new(listener);
        let listeners = &mut self.shared.state.lock().listeners;
        listeners.retain(|(_, other)| other.strong_count() > 0);
        listeners.push((id.to_owned(), Arc::downgrade(&listener)));
        listener
    }

    /// Returns why notifications are not arriving, or `None` while connected.
    pub(crate) fn failure(&self) -> Option<FeedFailure> {
        let state = self.shared.state.lock();
        state.failure.as_ref().map(|(failure, _)| failure.clone())
    }

    /// Reconnects immediately if the last attempt has failed or the current one fails.
    pub(crate) fn skip_backoff(&self) {
        self.shared.state.lock().skips_backoff = true;
        self.shared.wake.notify_all();
    }

    /// Waits until the server says that the user's projects may have changed.
    pub(crate) async fn projects_changed(&self) {
        self.shared.projects_changed.notified().await;
    }

    /// Closes the notification stream.
    pub(crate) fn stop(&self) {
        self.workers.iter().for_each(Worker::shut_down);
    }
}

impl Stoppable for Shared {
    fn stop(&self) {
        self.state.lock().stopped = true;
        self.wake.notify_all();
        self.client.shut_down();
    }
}

impl FeedNotifier for Shared {
    fn announced_until(&self) -> Option<Timestamp> {
        *self.announced_until.lock()
    }

    fn on_status_change(&self) {
        self.activity.send_replace(());
    }
}

impl Shared {
    fn run(&self, mut stream: DeviceNews) {
        let mut backoff = Backoff::default();
        let mut device_id = self.login.device_id.clone();
        loop {
            self.state.lock().skips_backoff = false;
            let error = match workers::idle(|| stream.wait(&self.client)) {
                Ok(news) => {
                    backoff = Backoff::default();
                    self.record_success(&mut device_id);
                    self.dispatch(news);
                    continue;
                }
                Err(_) if self.state.lock().stopped => return,
                Err(error) => error,
            };

            let retry_at = backoff.failed(Some(&error), random::jitter());
            self.record_failure(Arc::new(error));
            let mut state = self.state.lock();
            if !state.stopped && !state.skips_backoff {
                self.wake.wait_until(&mut state, retry_at);
            }
        }
    }

    fn dispatch(&self, news: WireDeviceNews) {
        for project in &news.changed {
            for follower in self.followers_of(project) {
                follower.notify_changes();
            }
        }
        for (project, version) in &news.rules {
            for follower in self.followers_of(project) {
                follower.notify_rules(*version);
            }
        }
        self.call_listeners(|project| news.check || news.changed.contains(project));

        if news.check {
            self.check_task.wake();
        } else {
            *self.announced_until.lock() = Some(Clock::system().now());
        }
        if news.projects {
            self.projects_changed.notify_one();
        }
        if let Some(limits) = news.limits {
            self.meter.apply_server_limits(limits);
        }
    }

    /// Ends a failure. `device_id` identifies the login of the previous connection.
    fn record_success(&self, device_id: &mut String) {
        let failure = self.state.lock().failure.take();
        if failure.is_none() {
            return;
        }
        self.on_status_change();

        // A mirror notices a new login through a request of its own. It then holds all its unsent
        // changes, which must not include those that the user makes from now on.
        if let Ok(login) = self.login.reload()
            && login.device_id != *device_id
        {
            *device_id = login.device_id;
            for follower in self.mirrors().iter().filter_map(Followed::follower) {
                follower.notify_changes();
            }
        }
    }

    fn record_failure(&self, error: Arc<Error>) {
        let earlier = self
            .state
            .lock()
            .failure
            .clone()
            .map(|(failure, _)| failure);
        let failure = FeedFailure::new(&error, earlier.as_ref());
        let needs_login = failure.needs_login;
        self.state.lock().failure = Some((failure, error.clone()));
        for follower in self.mirrors().iter().filter_map(Followed::follower) {
            follower.notify_disconnected(&error);
        }
        // A run either finds the changes that were not announced, or reports why it cannot.
        self.call_listeners(|_| true);
        self.on_status_change();

        // Warn once per disconnect, and once more if the server then rejects this device.
        if earlier
            .as_ref()
            .is_none_or(|earlier| needs_login && !earlier.needs_login)
        {
            tracing::warn!(%error, "connection to the server lost");
        }
        // Requests may work although streams do not, for example behind a proxy that buffers them.
        if earlier.is_some() && !needs_login {
            self.check_task.wake();
        }
    }

    /// Checks all projects, and returns when to try again if that fails.
    fn check_or_retry(&self, backoff: &mut Backoff) -> Option<Instant> {
        let _span = tracing::debug_span!("check").entered();
        let mirrors = self.mirrors();
        let mut batches = mirrors.chunks(MAX_CHECKED_PROJECTS);
        let Err(error) = batches.try_for_each(|batch| self.check(batch)) else {
            *backoff = Backoff::default();
            return None;
        };

        tracing::debug!(%error, "failed to check for changes");
        // A new stream starts with a check anyway.
        if self.state.lock().failure.is_some() {
            return None;
        }
        Some(backoff.failed(Some(&error), random::jitter()))
    }

    fn check(&self, mirrors: &[Followed]) -> Result<()> {
        let mut unchecked = Vec::new();
        for mirror in mirrors {
            let Some(follower) = mirror.follower() else {
                continue;
            };
            match follower.position(&mirror.id) {
                Ok(position) => unchecked.push((mirror, position)),
                // The follower then fails too, and reports why.
                Err(_) => follower.notify_changes(),
            }
        }

        while !unchecked.is_empty() {
            let positions = unchecked.iter().map(|(_, position)| position.clone());
            let results = self.client.check_projects(positions.collect())?;
            for ((mirror, position), unchanged) in unchecked.drain(..results.len()).zip(results) {
                if let Some(follower) = mirror.follower() {
                    follower.notify_checked(position, unchanged);
                }
            }
        }
        Ok(())
    }

    fn call_listeners(&self, may_have_changed: impl Fn(&str) -> bool) {
        for (project, listener) in &self.state.lock().listeners {
            if may_have_changed(project)
                && let Some(listener) = listener.upgrade()
            {
                listener();
            }
        }
    }

    fn mirrors(&self) -> Vec<Followed> {
        let state = self.state.lock();
        state.mirrors.values().flatten().cloned().collect()
    }

    fn followers_of(&self, project: &str) -> Vec<Arc<FeedFollower>> {
        let state = self.state.lock();
        let mirrors = state.mirrors.get(project).into_iter().flatten();
        mirrors.filter_map(Followed::follower).collect()
    }
}

impl Followed {
    fn follower(&self) -> Option<Arc<FeedFollower>> {
        self.follower.upgrade()
    }
}
