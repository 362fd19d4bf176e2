//! Runs a long-running process, which serves, mounts or does both, from start to clean shutdown. The order of
//! the end matters: requests finish, mounts are saved and unmounted, commands finish, and the store closes
//! last.

use super::http_server::{self, HttpServer};
use super::ready::Ready;
use super::signals::{Signals, Wake};
use super::{sd_notify, upkeep};
use crate::config::StoreSettings;
use crate::config::recorded::recorded;
use crate::config::server::ServerSettings;
use crate::control::handlers::{DaemonParts, Operator};
use crate::control::{client, rest, server};
use crate::drive::mounts::{Mounts, make_mount_point, mount_again, warn_of_abandoned};
use crate::drive::open_drive::OpenDrive;
use crate::metrics::Metrics;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::{Stoppable, Worker};
use larder_http::listener::HttpListener;
use larder_http::tls::{CertificateSource, Tls};
use larder_sync::{PublishSettings, UnsentFiles};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Threads for blocking work. Uploads, password hashes and commands each occupy one. The gates of the API, of
/// WebDAV and of share links run 224 jobs at a time, and as many may pause. Threads start when needed.
const BLOCKING_THREADS: usize = 512;
/// Interval at which a process that only mounts checks whether its mount still exists.
const MOUNT_CHECK: Duration = Duration::from_millis(200);
/// Time at shutdown in which files that are open in a mount of a server's project can fetch missing data.
/// Without that data their changes are still saved, in a file beside the original. Together with the wait for
/// users of a mount, this takes less than 5 s.
const SAVE_WAIT: Duration = Duration::from_secs(2);
/// Maximum time at shutdown for running commands to finish.
const COMMANDS_WAIT: Duration = Duration::from_secs(10);
/// Minimum time at shutdown for a finished command to send its answer.
const ANSWER_WAIT: Duration = Duration::from_secs(2);
/// Maximum time at shutdown for remaining tasks of the runtime.
const LAST_WAIT: Duration = Duration::from_secs(2);

/// The tasks of the process.
pub struct DaemonPlan {
    pub store: StoreSettings,
    /// Settings of the server, if it listens.
    pub http: Option<ServerSettings>,
    /// The mount to make, if any.
    pub mount: Option<MountPlan>,
    /// The local folder to publish, if any.
    pub publish: Option<PublishSettings>,
    /// Password of the first user; `None` generates one.
    pub admin_password: Option<String>,
    /// The start of commands for this drive, such as `larder --data DIR`.
    pub command: String,
    /// Report the start in JSON.
    pub json: bool,
}

impl DaemonPlan {
    /// Checks the files of a certificate that the operator has named.
    pub(super) fn check_certificate(&self) -> Result<()> {
        match self.http.as_ref().and_then(|http| http.certificate.as_ref()) {
            Some(CertificateSource::Files(files)) => Tls::load(files.clone()).map(drop),
            _ => Ok(()),
        }
    }
}

/// A mount to make.
#[derive(Clone)]
pub struct MountPlan {
    /// Source to show in /proc/mounts.
    pub source: PathBuf,
    pub dir: PathBuf,
    pub options: Vec<String>,
    /// Create the mount point if there is none. If the mount fails, report that and continue without it.
    pub optional: bool,
}

/// Runs `plan` until a signal arrives, or until its mount is gone.
pub fn run(plan: DaemonPlan) -> Result<()> {
    let runtime = runtime()?;
    let outcome = runtime.block_on(serve(plan));
    runtime.shutdown_timeout(LAST_WAIT);
    outcome
}

pub(super) fn runtime() -> Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS)
        .build()
        .map_err(|e| Error::io("starting threads", e))
}

async fn serve(plan: DaemonPlan) -> Result<()> {
    // From here on, a signal ends the process cleanly, even during the start.
    let mut signals = Signals::listen()?;
    let daemon = start(plan).await?;
    daemon.wait_for_stop(&mut signals).await;
    daemon.end().await
}

/// Opens the drive, starts all tasks, and reports that.
pub(super) async fn start(plan: DaemonPlan) -> Result<Daemon> {
    let data = plan.store.data.clone();
    // A wrong setting, and an address in use, are reported before any file is created.
    plan.check_certificate()?;
    let source = plan.http.as_ref().and_then(|http| http.certificate.as_ref());
    let socket = plan.http.as_ref().map(|http| http_server::reserve(http.listen)).transpose()?;
    let opened = Arc::new(open(plan.store.clone()).await?);
    let mut ready = Ready { data: data.clone(), command: plan.command, ..Ready::default() };
    let tls = plan.http.as_ref().map(|http| http_server::certificate(http, &data)).transpose()?.flatten();
    if matches!(source, Some(CertificateSource::SelfSigned)) {
        ready.fingerprint = tls.as_ref().map(Tls::fingerprint);
    }
    share_certificate(&opened).await?;
    let tls = tls.map(Arc::new);
    let mounts = Mounts::new(rest::answer_in);
    let requests = mounts.requests().clone();
    let metrics = Metrics { opened: opened.clone(), mounts: requests, http: None, tls: tls.clone() };
    let (http_server, metrics) = match plan.http.as_ref().zip(socket) {
        Some((http, socket)) => {
            let mut http_server = HttpServer::open(http, socket, metrics, plan.admin_password)?;
            opened.team()?.audit().note_settings(&recorded(&plan.store, http));
            ready.password = http_server.password.take();
            ready.url = Some(http_server.url.clone());
            ready.is_local_only = http.listen.ip().is_loopback();
            ready.public_url = http.public_url.as_ref().map(ToString::to_string);
            let metrics = http_server.metrics.clone();
            (Some(http_server), metrics)
        }
        None => {
            opened.fetch_held()?;
            (None, Arc::new(metrics))
        }
    };
    let publishes = plan.publish.is_some();
    ready.published = plan.publish.as_ref().map(|settings| settings.dir.clone());
    plan.publish.map_or(Ok(()), |settings| opened.publish(settings))?;
    opened.meet_peers()?;
    if let Some(mount) = &plan.mount {
        make_mount(mount, &opened, &mounts, &mut ready)?;
    }
    // After the certificate and the first user were made, so that the first state of a copy has them.
    opened.start_sending()?;
    ready.copy = opened.copy().map(|(_, copy)| copy.clone());
    let serves = http_server.is_some();
    let socket = server::listen(&data)?;
    let parts = DaemonParts {
        url: ready.url.clone(),
        public_url: ready.public_url.clone(),
        tls: tls.clone(),
        limiter: http_server.as_ref().map(|http_server| http_server.limiter.clone()),
        mounts,
        only_mounts: !serves && !publishes,
        metrics,
    };
    let operator = Arc::new(Operator::of_daemon(opened, parts));
    let earlier = operator.clone();
    let again = move || match earlier.mounts().filter(|_| earlier.opened().ownership().is_none()) {
        Some(mounts) if serves => mount_again(mounts, &earlier.opened().drive, &data),
        _ => warn_of_abandoned(&data),
    };
    let _ = tokio::task::spawn_blocking(again).await;
    let tasks = Tasks::start(http_server, socket, operator.clone());
    ready.announce(plan.json)?;
    Ok(Daemon { operator, tasks, tls })
}

/// Sends the certificate to the copy before a client sees it, if another server may have to show it next.
async fn share_certificate(opened: &OpenDrive) -> Result<()> {
    let Some(store) = opened.ownership().map(|_| opened.store.clone()) else { return Ok(()) };
    let sent = tokio::task::spawn_blocking(move || store.copy().map_or(Ok(()), |copy| copy.flush())).await;
    sent.unwrap_or_else(|_| Err(Error::internal("sending the certificate failed")))
}

/// Opens the drive on another thread. A mirror may have to ask its server, which blocks.
async fn open(store: StoreSettings) -> Result<OpenDrive> {
    let opened = tokio::task::spawn_blocking(move || client::open(&store)).await;
    opened.unwrap_or_else(|_| Err(Error::internal("opening the drive failed")))
}

/// Makes the mount of the plan, and reports it in `ready`. A mount that is optional may fail.
fn make_mount(mount: &MountPlan, opened: &OpenDrive, mounts: &Mounts, ready: &mut Ready) -> Result<()> {
    let options = opened.mount_options(&mount.options);
    let made = if mount.optional { make_mount_point(&mount.dir) } else { Ok(()) };
    match made.and_then(|()| mounts.add(&opened.drive, &mount.source, &mount.dir, &options)) {
        Ok(()) => {
            ready.mount = Some(mount.dir.clone());
            ready.is_read_only = options.iter().any(|option| option == "ro");
            ready.is_remote = opened.sync().is_some();
        }
        Err(error) if mount.optional => {
            // By fusermount3 or by the kernel.
            let is_denied = matches!(error.kind(), ErrorKind::Denied | ErrorKind::ReadOnly);
            let advice = if is_denied { "; choose a DIR that you own, and see `larder doctor`" } else { "" };
            ready.no_mount = Some(format!("{error}{advice}"));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// All tasks of the process.
struct Tasks {
    stop: watch::Sender<bool>,
    listening: Option<JoinHandle<()>>,
    commands: JoinHandle<()>,
    others: Vec<JoinHandle<()>>,
}

impl Tasks {
    fn start(http_server: Option<HttpServer>, socket: UnixListener, operator: Arc<Operator>) -> Self {
        let (stop, stopped) = watch::channel(false);
        let commands = tokio::spawn(server::run(socket, operator.clone(), stopped.clone()));
        let counts = http_server.as_ref().map(|http_server| &http_server.counts);
        let mut others = upkeep::start(&operator, counts);
        if let Some(period) = sd_notify::watchdog_period() {
            others.push(tokio::spawn(watchdog(period, operator)));
        }
        let listening = http_server.map(|http_server| {
            let HttpServer { listener, tls, renewal, web, client_timeout, limiter, counts, health, .. } =
                http_server;
            let accounts = limiter.accounts().clone();
            others.push(tokio::spawn(limiter.run()));
            others.push(tokio::spawn(health.run()));
            others.extend(renewal.map(|renewal| tokio::spawn(renewal.run())));
            HttpListener { listener, tls, web, client_timeout, accounts, counts }.spawn(stopped)
        });
        Self { stop, listening, commands, others }
    }

    /// Lets running requests and commands finish, unmounts, and then stops everything else.
    async fn end(self, operator: Arc<Operator>) -> Result<()> {
        let Self { stop, listening, mut commands, others } = self;
        let commands_end = Instant::now() + COMMANDS_WAIT;
        // Fails only if no task listens any more.
        let _ = stop.send(true);
        if let Some(listening) = listening {
            let _ = listening.await;
        }
        let mounts_end = move || {
            // Saving uncommitted changes may need data that only the server has.
            let (saved, is_saved) = mpsc::channel();
            let save = move |operator: &Operator| {
                let _ = saved.send(operator.mounts().map_or(Ok(()), Mounts::save));
            };
            // Without the thread, the end of each mount saves its files.
            let saving = Worker::spawn("larder-save", &operator, save);
            if let Ok(Err(error)) = is_saved.recv_timeout(SAVE_WAIT) {
                tracing::error!(%error, "cannot save open files");
            }
            // Others would get it only when this device mounts the project again.
            match operator.finish() {
                Ok(UnsentFiles { changes: 0, .. }) => {}
                Ok(UnsentFiles { changes, files, bytes }) => {
                    tracing::warn!(changes, files, bytes, "not sent yet; mount the project again to send it");
                }
                Err(error) => tracing::error!(%error, "cannot send changes"),
            }
            operator.stop();
            drop(saving);
            operator.mounts().map_or(Ok(()), Mounts::end)
        };
        let unmounted = tokio::task::spawn_blocking(mounts_end).await;
        // This comes after the mounts, because a command may be waiting for a mount to end.
        let commands_end = commands_end.max(Instant::now() + ANSWER_WAIT);
        if tokio::time::timeout_at(commands_end, &mut commands).await.is_err() {
            tracing::warn!("commands aborted at shutdown");
            commands.abort();
        }
        for task in others {
            task.abort();
            let _ = task.await;
        }
        unmounted.unwrap_or_else(|_| Err(Error::internal("unmounting failed")))
    }
}

async fn watchdog(period: Duration, operator: Arc<Operator>) {
    let mut ticks = tokio::time::interval(period);
    loop {
        ticks.tick().await;
        let operator = operator.clone();
        // If the store hangs, no notification is sent, and systemd restarts the service.
        if let Ok(Ok(())) = tokio::task::spawn_blocking(move || operator.opened().drive.quota().probe()).await
        {
            sd_notify::notify("WATCHDOG=1");
        }
    }
}

fn reload(tls: Option<&Tls>) {
    match tls.map(Tls::reload) {
        None => {}
        Some(Ok(())) => tracing::info!("certificate reloaded"),
        Some(Err(error)) => tracing::error!(%error, "certificate not reloaded"),
    }
}

/// A process that has started.
pub(super) struct Daemon {
    pub operator: Arc<Operator>,
    tasks: Tasks,
    tls: Option<Arc<Tls>>,
}

impl Daemon {
    /// Returns when the process should exit. SIGHUP reloads the certificate.
    pub(super) async fn wait_for_stop(&self, signals: &mut Signals) {
        let only_mounts = self.operator.daemon().is_some_and(|daemon| daemon.only_mounts);
        let mut checks = tokio::time::interval(MOUNT_CHECK);
        loop {
            tokio::select! {
                wake = signals.receive() => {
                    if wake == Wake::Stop {
                        return;
                    }
                    reload(self.tls.as_deref());
                }
                _ = checks.tick(), if only_mounts => {
                    if self.operator.is_over() {
                        return;
                    }
                }
            }
        }
    }

    /// Ends all tasks, and closes the store.
    pub(super) async fn end(self) -> Result<()> {
        let Self { operator, tasks, .. } = self;
        sd_notify::notify("STOPPING=1");
        operator.opened().maintenance.lock.hurry();
        let unmounted = tasks.end(operator.clone()).await;
        if let Err(error) = &unmounted {
            tracing::error!(%error, "unmount failed");
        }
        let closing = tokio::task::spawn_blocking(move || operator.opened().close());
        let closed = closing.await.unwrap_or_else(|_| Err(Error::internal("closing the store failed")));
        unmounted.and(closed)
    }
}
