//! The thread on which the peer sockets of all projects of a device run. They read chunks from the
//! disk, so they must stay off the thread that drives the connections.

use futures_util::future::LocalBoxFuture;
use larder_core::{ErrorKind, Result};
use larder_device_proto::Cancel;
use larder_drive::{Stoppable, Worker};
use larder_store::workers;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::LocalSet;

/// The number of channels that are requested at a time, so that the server's queue for this user
/// stays short after a reconnect.
const MAX_OPENING_CHANNELS: usize = 8;

/// What the peer sockets of a device share.
pub(crate) struct PeerGroup {
    thread: Mutex<Weak<PeerThread>>,
    /// Held by the socket that reconnects on behalf of all.
    pub(crate) connecting: tokio::sync::Mutex<()>,
    /// Why the last attempt to connect failed, or `None` after a success.
    pub(crate) failure: watch::Sender<Option<ErrorKind>>,
    /// See [`MAX_OPENING_CHANNELS`].
    pub(crate) opening: Semaphore,
    /// Held while a project lists its chunks.
    pub(crate) listing: tokio::sync::Mutex<()>,
}

impl Default for PeerGroup {
    fn default() -> Self {
        Self {
            thread: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            failure: watch::Sender::default(),
            opening: Semaphore::new(MAX_OPENING_CHANNELS),
            listing: tokio::sync::Mutex::default(),
        }
    }
}

impl PeerGroup {
    /// Returns the group's thread, and starts it if necessary.
    pub(crate) fn thread(&self, runtime: &Handle) -> Result<Arc<PeerThread>> {
        let mut current = self.thread.lock();
        if let Some(thread) = current.upgrade() {
            return Ok(thread);
        }

        let thread = Arc::new(PeerThread::start(runtime.clone())?);
        *current = Arc::downgrade(&thread);
        Ok(thread)
    }
}

/// Creates a future on the thread, so that the future need not be `Send`.
type Job = Box<dyn FnOnce() -> LocalBoxFuture<'static, ()> + Send>;

/// Runs futures concurrently until it is dropped.
pub(crate) struct PeerThread {
    /// Needs no bound, because each project sends one job.
    jobs: mpsc::UnboundedSender<Job>,
    _worker: Worker<StopSignal>,
}

struct StopSignal(Cancel);

impl Stoppable for StopSignal {
    fn stop(&self) {
        self.0.cancel();
    }
}

impl PeerThread {
    /// Starts a thread that uses the timers of `runtime`.
    fn start(runtime: Handle) -> Result<Self> {
        let (jobs, mut queued) = mpsc::unbounded_channel::<Job>();
        let run = move |stop: &StopSignal| {
            let _span = tracing::debug_span!("serve").entered();
            let tasks = LocalSet::new();
            tasks.spawn_local(async move {
                while let Some(job) = queued.recv().await {
                    tokio::task::spawn_local(job());
                }
            });
            workers::idle(|| runtime.block_on(tasks.run_until(stop.0.cancelled())));
        };

        let _worker = Worker::spawn("larder-peers", &Arc::new(StopSignal(Cancel::new())), run)?;
        Ok(Self { jobs, _worker })
    }

    /// Runs the future that `job` creates.
    pub(crate) fn spawn(&self, job: Job) {
        // This cannot fail, because the thread runs until `self` is dropped.
        let _ = self.jobs.send(job);
    }
}
