//! The lifecycle of a long-running process that serves a drive, mounts it, or both.
//!
//! The shutdown order matters: first requests finish, then mounts are saved and unmounted, then
//! commands finish, and finally the store is closed.

use super::http_server::{self, HttpServer};
use super::ready::Ready;
use super::signals::{Signals, WakeReason};
use super::{background, maintenance, sd_notify};
use crate::config::StoreSettings;
use crate::config::audited::audited_settings;
use crate::config::remembered;
use crate::config::server::ServerSettings;
use crate::control::handlers::{DaemonDeps, RequestHandler};
use crate::control::{client, rest, server};
use crate::drive::mount_table;
use crate::drive::mounts::{
    Mounts, create_mount_point, protect_mount_point, remount_dead_mounts, warn_about_dead_mounts,
};
use crate::drive::open_drive::OpenDrive;
use crate::drive::shown_folders;
use crate::metrics::Metrics;
use crate::notify::{self, Notifier};
use larder_core::{Error, ErrorKind, Result};
use larder_device::folders::MachineSettings;
use larder_drive::{Stoppable, Worker};
use larder_server::listener::HttpListener;
use larder_server::tls::CertificateSource;
use larder_services::MoveRecognizer;
use larder_store::workers;
use larder_sync::UnsentFiles;
use larder_sync::folder::OwnFiles;
use larder_system::source::{MountSource, Scope};
use larder_system::tls::Tls;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Maximum number of blocking threads, which are spawned on demand. Each upload, password hash and
/// command occupies one. The fair thread pools for the API, WebDAV and share links run up to 224
/// jobs at a time, and up to 224 more jobs may be paused while still occupying a thread.
const MAX_BLOCKING_THREADS: usize = 512;
/// At shutdown, how long saving the open files in a mount of a server's project may wait for
/// missing data to be fetched. If the data does not arrive, the changes are still saved, in a file
/// next to the original. Together with the wait for applications that are using the mount, this
/// takes less than 5 s.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a shutdown waits for running requests before it tells the user.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);
/// How long a start may continue after a termination signal, so that it can be followed by a clean
/// shutdown.
const INTERRUPTED_START_TIMEOUT: Duration = Duration::from_secs(3);
/// How long running commands get to finish at shutdown.
const COMMANDS_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time that a finished command gets to send its response at shutdown.
const MIN_RESPONSE_TIME: Duration = Duration::from_secs(2);
/// How long the runtime's remaining tasks get at shutdown.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Describes what a long-running process should do.
pub struct DaemonPlan {
    /// The data directory and the settings for opening it.
    pub store: StoreSettings,
    /// The HTTP server's settings, or `None` to not listen.
    pub http: Option<ServerSettings>,
    /// The mount to create, if any.
    pub mount: Option<MountPlan>,
    /// The files that a device's folders leave out.
    pub own_files: OwnFiles,
    /// Whether the process obeys a request to vacate the drive while it only runs folders.
    pub may_vacate: bool,
    /// The user to create on the first start of a server.
    pub first_user: http_server::FirstUser,
    /// The prefix for commands that target this drive, such as `larder --data DIR`.
    pub command_prefix: String,
    /// Print the startup message as JSON.
    pub json: bool,
}

impl DaemonPlan {
    /// Validates the certificate files that the operator configured, if any.
    pub(super) fn check_certificate(&self) -> Result<()> {
        match self
            .http
            .as_ref()
            .and_then(|http| http.certificate.as_ref())
        {
            Some(CertificateSource::Files(files)) => Tls::load(files.clone()).map(drop),
            _ => Ok(()),
        }
    }
}

/// A mount to create at startup.
#[derive(Clone)]
pub struct MountPlan {
    /// Source to show in /proc/mounts.
    pub source: PathBuf,
    /// The mount point.
    pub dir: PathBuf,
    /// Mount options, as in mount(8).
    pub options: Vec<String>,
    /// If true, the mount point is created when it is missing, and a failure to mount is a problem
    /// that does not stop the process.
    pub is_optional: bool,
}

/// Runs `plan` until a termination signal arrives or, unless the process is a server, until it has
/// no mounts, folders or commands left.
pub fn run(plan: DaemonPlan) -> Result<()> {
    let runtime = runtime()?;
    let outcome = runtime.block_on(serve(plan));
    runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
    outcome
}

pub(super) fn runtime() -> Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .build()
        .map_err(|e| Error::io("starting threads", e))
}

async fn serve(plan: DaemonPlan) -> Result<()> {
    let mut signals = Signals::listen()?;
    let mut starting = std::pin::pin!(start(plan));
    let daemon = tokio::select! {
        started = &mut starting => started?,
        () = signals.wait_for_stop() => {
            return match tokio::time::timeout(INTERRUPTED_START_TIMEOUT, starting).await {
                Ok(started) => started?.shut_down().await,
                // The start is still running, perhaps rebuilding the index. That can take hours,
                // and is safe to abandon at any point.
                Err(_) => Ok(()),
            };
        }
    };
    daemon.wait_for_stop(&mut signals).await;
    daemon.shut_down().await
}

/// Opens the drive, starts all tasks, and announces readiness.
pub(super) async fn start(plan: DaemonPlan) -> Result<Daemon> {
    let data = plan.store.data.clone();

    // Report bad settings or an address in use before creating any files.
    plan.check_certificate()?;
    let mut socket = None;
    if let Some(http) = &plan.http {
        let mount_point = plan.mount.as_ref().map(|mount| mount.dir.clone());
        shown_folders::check(&http.show, &plan.store, mount_point)?;
        socket = Some(http_server::reserve(http.listen)?);
    }

    let opened = Arc::new(open(plan.store.clone()).await?);
    let mut ready = Ready {
        data: data.clone(),
        command_prefix: plan.command_prefix,
        ..Ready::default()
    };

    let mut tls = None;
    if let Some(http) = &plan.http {
        tls = http_server::certificate(http, &data)?;
        if matches!(http.certificate, Some(CertificateSource::SelfSigned)) {
            ready.fingerprint = tls.as_ref().map(Tls::fingerprint);
        }
    }
    back_up_certificate(&opened).await?;
    let tls = tls.map(Arc::new);

    let mounts = Mounts::new(rest::handle_mount_request);
    let metrics = Metrics {
        opened: opened.clone(),
        mounts: mounts.request_metrics().clone(),
        http: None,
        tls: tls.clone(),
    };

    let notifier = plan
        .http
        .as_ref()
        .and_then(|http| http.notify.clone())
        .map(Notifier::new);
    let (http_server, metrics) = match (&plan.http, socket) {
        (Some(http), Some(socket)) => {
            let mut http_server = HttpServer::open(
                http,
                socket,
                metrics,
                plan.first_user,
                notifier.clone(),
                &ready.command_prefix,
            )?;
            if http.remembers_listen
                && let Err(error) = remembered::save_listen(&data, http.listen)
            {
                tracing::warn!(%error, "cannot remember the address to listen on");
            }
            if http.remembers_notify
                && let Err(error) = remembered::save_notify(&data, http.notify.as_ref())
            {
                tracing::warn!(%error, "cannot remember where to send notifications");
            }

            let services = opened.services()?;
            let audited = audited_settings(&plan.store, http);
            let former = crate::migrate::settings::former_spellings(&audited);
            services.audit().record_settings(&audited, &former);
            ready.shown = opened
                .shown_folders
                .start(&services, &opened.settings, http);

            ready.generated_login = http_server.generated_login.take();
            ready.url = Some(http_server.address.dav_url());
            ready.is_closed = opened.restore_hold.is_closed();
            ready.is_local_only = http.listen.ip().is_loopback();
            ready.public_url = http.public_url.as_ref().map(ToString::to_string);
            let metrics = http_server.metrics.clone();
            (Some(http_server), metrics)
        }
        _ => {
            opened.enable_hosted_content()?;
            (None, Arc::new(metrics))
        }
    };

    if let (Some(device), Some(port)) = (opened.device(), plan.store.peer_port) {
        device.start_peer_exchange(port);
    }
    if http_server.is_some() {
        opened.identify_owner()?;
    }
    if let Some(mount) = &plan.mount {
        // A device may wait for its server.
        tokio::task::block_in_place(|| create_mount(mount, &opened, &mounts, &mut ready))?;
    }
    // The drive may have been mounted before a crash, even if it is not mounted now.
    opened.drive.recover_open_files();

    // Start after creating the certificate and the first user, so that the first restore point
    // includes them.
    opened.start_backup()?;
    ready.backup = opened.backup().map(|(_, backup)| (*backup).clone());

    let is_server = http_server.is_some();
    if let Some(device) = opened.shared_device() {
        device.start_folders(MachineSettings {
            own_files: plan.own_files.with([data.clone()]),
            use_peers: plan.store.peer_port.is_some(),
            mount_points: || {
                Ok(mount_table::all()?
                    .into_iter()
                    .map(|mount| mount.dir)
                    .collect())
            },
        })?;
        if background::is_child() && plan.mount.is_none() {
            background::keep_for_parent(mounts.keep_alive()?)?;
        }
    }
    let control_socket = server::listen(&data)?;
    let deps = DaemonDeps {
        address: http_server.as_ref().map(|http_server| http_server.address),
        public_url: ready.public_url.clone(),
        has_tunnel: plan.http.as_ref().is_some_and(|http| http.has_tunnel),
        tls: tls.clone(),
        limiter: http_server
            .as_ref()
            .map(|http_server| http_server.limiter.clone()),
        notifier,
        health: http_server
            .as_ref()
            .map(|http_server| http_server.health.clone()),
        mounts,
        may_vacate: plan.may_vacate,
        exits_when_unused: !is_server,
        metrics,
    };
    let handler = Arc::new(RequestHandler::for_daemon(opened, deps));

    let task_handler = handler.clone();
    let recover_mounts = move || {
        let opened = task_handler.opened();
        let is_standalone_server = is_server && opened.primary_lease().is_none();
        match task_handler.mounts() {
            Some(mounts) if is_standalone_server => remount_dead_mounts(mounts, opened),
            _ => warn_about_dead_mounts(&data),
        }
    };
    let _ = tokio::task::spawn_blocking(recover_mounts).await;

    let tasks = Tasks::start(
        http_server,
        control_socket,
        handler.clone(),
        &ready.command_prefix,
    );
    ready.announce(plan.json)?;
    Ok(Daemon {
        handler,
        tasks,
        tls,
    })
}

/// In a cluster, backs up the certificate before any client sees it, because another server may
/// have to present it after a failover.
async fn back_up_certificate(opened: &OpenDrive) -> Result<()> {
    let is_in_cluster = opened.primary_lease().is_some();
    if !is_in_cluster {
        return Ok(());
    }

    let store = opened.store.clone();
    let flush = move || match store.backup() {
        Some(backup) => backup.flush(),
        None => Ok(()),
    };
    let sent = tokio::task::spawn_blocking(flush).await;
    sent.unwrap_or_else(|_| Err(Error::internal("backing up the certificate failed")))
}

/// Opens the drive on a blocking thread, because a mirror may need to contact its server.
async fn open(store: StoreSettings) -> Result<OpenDrive> {
    let opened = tokio::task::spawn_blocking(move || client::open(&store)).await;
    opened.unwrap_or_else(|_| Err(Error::internal("opening the drive failed")))
}

/// Creates the planned mount and records the result in `ready`. Failure of an optional mount is not
/// an error.
fn create_mount(
    mount: &MountPlan,
    opened: &OpenDrive,
    mounts: &Mounts,
    ready: &mut Ready,
) -> Result<()> {
    let created = if mount.is_optional {
        protect_mount_point(&mount.dir);
        create_mount_point(&mount.dir)
    } else {
        Ok(())
    };
    let mounted =
        created.and_then(|()| mounts.add(opened, &mount.source, &mount.dir, &mount.options));
    if mount.is_optional {
        let error = mounted.as_ref().err();
        opened
            .startup_mount
            .set(&mount.source, &mount.dir, &mount.options, error);
    }

    match mounted {
        Ok(is_read_only) => {
            ready.mount = Some(mount.dir.clone());
            ready.is_read_only = is_read_only;
            if MountSource::parse(&mount.source).scope == Scope::AllProjects {
                if let Some(device) = opened.device() {
                    let known = device.known().projects;
                    ready.projects = Some(known.iter().filter(|known| known.is_shown()).count());
                } else {
                    ready.home = Some(mount.dir.join(larder_services::HOME));
                }
            }
            ready.is_remote = opened.is_device();
        }
        Err(error) if mount.is_optional => {
            // The denial can come from fusermount3 or from the kernel.
            let is_denied = matches!(error.kind(), ErrorKind::Denied | ErrorKind::ReadOnly);
            let hint = if is_denied {
                "; choose a DIR that you own, and see `larder doctor`"
            } else {
                ""
            };
            ready.mount_error = Some(format!("{error}{hint}"));
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

/// All tasks of the process.
struct Tasks {
    stop: watch::Sender<bool>,
    http: Option<JoinHandle<()>>,
    commands: JoinHandle<()>,
    background: Vec<JoinHandle<()>>,
    move_recognizer: Option<Worker<MoveRecognizer>>,
}

impl Tasks {
    fn start(
        http_server: Option<HttpServer>,
        socket: UnixListener,
        handler: Arc<RequestHandler>,
        command_prefix: &str,
    ) -> Self {
        let (stop, stopped) = watch::channel(false);
        let commands = tokio::spawn(server::run(socket, handler.clone(), stopped.clone()));

        let mut move_recognizer = None;
        if http_server.is_some() {
            let services = handler.opened().services();
            match services.and_then(|services| services.recognize_moves().start()) {
                Ok(worker) => move_recognizer = Some(worker),
                Err(error) => tracing::error!(%error, "cannot look for moves between projects"),
            }
        }

        let counters = http_server
            .as_ref()
            .map(|http_server| &http_server.counters);
        let mut background = maintenance::start(&handler, counters);
        if let Some(http_server) = &http_server
            && let Some(notifier) = handler.notifier()
            && let Ok(services) = handler.opened().services()
        {
            let health = http_server.health.clone();
            let problems = Arc::new(move || health.problems_with_prefix());
            let lease = handler.opened().primary_lease();
            background.extend(notify::watch::start(
                notifier,
                services,
                problems,
                command_prefix,
                lease.and_then(|lease| lease.predecessor()),
            ));
        }
        if let Some(period) = sd_notify::watchdog_period() {
            background.push(tokio::spawn(watchdog(period, handler)));
        }

        let mut http = None;
        if let Some(http_server) = http_server {
            let HttpServer {
                listener,
                tls,
                renewal,
                service,
                client_timeout,
                limiter,
                counters,
                health,
                ..
            } = http_server;
            background.push(tokio::spawn(limiter.clone().run()));
            background.push(tokio::spawn(health.clone().check_periodically()));
            background.push(tokio::spawn(health.sample_periodically()));
            if let Some(renewal) = renewal {
                background.push(tokio::spawn(renewal.run()));
            }

            let listener = HttpListener {
                listener,
                tls,
                http_service: service,
                client_timeout,
                limiter,
                counters,
            };
            http = Some(listener.spawn(stopped));
        }

        Self {
            stop,
            http,
            commands,
            background,
            move_recognizer,
        }
    }

    /// Lets running requests and commands finish, unmounts, and then stops everything else.
    async fn shut_down(self, handler: Arc<RequestHandler>) -> Result<()> {
        let Self {
            stop,
            http,
            mut commands,
            background,
            move_recognizer,
        } = self;
        let commands_deadline = Instant::now() + COMMANDS_TIMEOUT;
        // Only fails if no task is listening anymore.
        let _ = stop.send(true);
        if let Some(http) = http {
            finish_requests(http).await;
        }

        let unmounted = tokio::task::spawn_blocking(move || {
            drop(move_recognizer);
            Self::save_and_unmount(handler)
        })
        .await;

        // Wait for commands only after unmounting, because a command may be waiting for a mount to
        // shut down.
        let commands_deadline = commands_deadline.max(Instant::now() + MIN_RESPONSE_TIME);
        let finished = tokio::time::timeout_at(commands_deadline, &mut commands).await;
        if finished.is_err() {
            tracing::warn!("commands aborted at shutdown");
            commands.abort();
        }

        for task in background {
            task.abort();
            let _ = task.await;
        }
        unmounted.unwrap_or_else(|_| Err(Error::internal("unmounting failed")))
    }

    /// Saves open files, pushes unsent changes, and then shuts down the mounts. Blocks.
    fn save_and_unmount(handler: Arc<RequestHandler>) -> Result<()> {
        // Save on another thread, with a timeout, because saving may block on fetching data from an
        // unreachable server.
        let (saved_tx, saved_rx) = mpsc::channel();
        let save = move |handler: &RequestHandler| {
            let _ = saved_tx.send(handler.mounts().map_or(Ok(()), Mounts::save));
        };
        // If the thread cannot be spawned, each mount saves its files when it shuts down.
        let saving = Worker::spawn("larder-save", &handler, save);
        if let Ok(Err(error)) = saved_rx.recv_timeout(SAVE_TIMEOUT) {
            tracing::error!(%error, "cannot save open files");
        }

        // Push now, or others will not see these changes until this device mounts the project
        // again.
        match handler.push_before_exit() {
            Ok(UnsentFiles { changes: 0, .. }) => {}
            Ok(UnsentFiles {
                changes,
                files,
                bytes,
                ..
            }) => {
                tracing::warn!(
                    changes,
                    files,
                    bytes,
                    "some changes were not sent; mount the project again to send them"
                );
            }
            Err(error) => tracing::error!(%error, "cannot send changes"),
        }

        // Cancel any wait for the server first, because dropping the worker joins its thread.
        handler.stop();
        drop(saving);
        handler.opened().startup_mount.clear();
        handler.mounts().map_or(Ok(()), Mounts::shut_down)
    }
}

/// Waits for the HTTP server to stop. If that takes a while, lets a user at a terminal abort its
/// requests.
async fn finish_requests(mut http: JoinHandle<()>) {
    if tokio::time::timeout(WAIT_NOTICE_DELAY, &mut http)
        .await
        .is_ok()
    {
        return;
    }
    if std::io::stderr().is_terminal()
        && let Ok(mut signals) = Signals::listen()
    {
        let _ = writeln!(
            std::io::stderr(),
            "Finishing running requests. Press Ctrl-C again to stop now."
        );
        tokio::select! {
            _ = &mut http => return,
            () = signals.wait_for_stop() => tracing::warn!("requests aborted by the user"),
        }
        http.abort();
    }
    let _ = http.await;
}

async fn watchdog(period: Duration, handler: Arc<RequestHandler>) {
    let mut ticks = tokio::time::interval(period);
    loop {
        ticks.tick().await;
        let handler = handler.clone();
        // If the store hangs, no notification is sent, and systemd restarts the service.
        if let Ok(Ok(())) =
            tokio::task::spawn_blocking(move || handler.opened().drive.quota().probe()).await
        {
            sd_notify::notify("WATCHDOG=1");
        }
    }
}

fn reload_certificate(tls: Option<&Tls>) {
    let Some(tls) = tls else { return };
    match tls.reload() {
        Ok(()) => tracing::info!("certificate reloaded"),
        Err(error) => tracing::error!(%error, "failed to reload the certificate"),
    }
}

/// A running daemon.
pub(super) struct Daemon {
    pub handler: Arc<RequestHandler>,
    tasks: Tasks,
    tls: Option<Arc<Tls>>,
}

impl Daemon {
    /// Returns when the process should exit. SIGHUP reloads the certificate, or a device's list of
    /// projects.
    pub(super) async fn wait_for_stop(&self, signals: &mut Signals) {
        while !self.handler.should_exit() {
            tokio::select! {
                wake_reason = signals.receive() => {
                    if wake_reason == WakeReason::Stop {
                        return;
                    }
                    reload_certificate(self.tls.as_deref());
                    if let Some(device) = self.handler.opened().device() {
                        device.request_list();
                    }
                }
                () = self.handler.work_ended() => {}
            }
        }
    }

    /// Stops all tasks and closes the store.
    pub(super) async fn shut_down(self) -> Result<()> {
        let Self { handler, tasks, .. } = self;
        sd_notify::notify("STOPPING=1");
        // Neither workers that a test holds back nor rate-limited maintenance may delay shutdown.
        workers::release_all();
        handler.opened().maintenance.lock.stop_pacing();

        let unmounted = tasks.shut_down(handler.clone()).await;
        if let Err(error) = &unmounted {
            tracing::error!(%error, "unmount failed");
        }
        let closing = tokio::task::spawn_blocking(move || handler.opened().close());
        let closed = closing
            .await
            .unwrap_or_else(|_| Err(Error::internal("closing the store failed")));
        unmounted.and(closed)
    }
}
