//! Executes control requests on an open drive, either in a daemon or in a command that opened the
//! drive itself.
//!
//! `execute` dispatches each request to the module for its subject. A command has no `DaemonDeps`,
//! so it cannot handle requests about mounts or metrics.

use super::fetches::FetchOptions;
use super::phases::report_phases;
use super::protocol::{ControlRequest, MountPoint, StoreRequest, Unmounted, encode};
use super::rules::{self, RulesEditor, RulesResponse};
use super::store::{self, GcResponse, RebuildResponse, ScrubResponse};
use super::{backup, conflicts, emblems, fetches, residency, workers};
use crate::address::ServerAddress;
use crate::config::options::MountPolicy;
use crate::drive::mounts::{Mounts, validate_options};
use crate::drive::open_drive::OpenDrive;
use crate::drive::projects::OpenProject;
use crate::health::{self, Health};
use crate::metrics::Metrics;
use crate::notify::Notifier;
use larder_bandwidth::limiter::Limiter;
use larder_core::{DrivePath, Error, Result};
use larder_device::fit::{self, Purpose};
use larder_device::session::RemoteSession;
use larder_drive::maintenance::TaskProgress;
use larder_drive::{Audience, Drive, Stoppable};
use larder_policy::selective_sync::{Placement, Rule, RulesChange};
use larder_sync::UnsentFiles;
use larder_system::actor;
use larder_system::clock::tick;
use larder_system::source::{MountSource, Scope};
use larder_system::tls::Tls;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long an exiting process keeps pushing its last changes to a reachable server.
const FINAL_PUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The components that a long-running process has in addition to the drive.
pub struct DaemonDeps {
    /// The server's address, if the process is listening.
    pub address: Option<ServerAddress>,
    /// The URL at which other machines reach the server.
    pub public_url: Option<String>,
    /// True if the public URL leads through a tunnel.
    pub has_tunnel: bool,
    /// The server's certificate, if it uses TLS.
    pub tls: Option<Arc<Tls>>,
    /// The bandwidth limiter, if the process is listening.
    pub limiter: Option<Arc<Limiter>>,
    /// The notifier, if the process is a server with a `notify` setting.
    pub notifier: Option<Arc<Notifier>>,
    /// The health monitor, if the process is listening.
    pub health: Option<Arc<Health>>,
    /// The FUSE mounts served by this process.
    pub mounts: Mounts,
    /// True if the process exits once it has no mounts, folders or commands.
    pub exits_when_unused: bool,
    /// True if the process obeys [`ControlRequest::Vacate`].
    pub may_vacate: bool,
    /// The process's Prometheus metrics.
    pub metrics: Arc<Metrics>,
}

/// Executes control requests against an open drive.
pub struct RequestHandler {
    opened: Arc<OpenDrive>,
    daemon: Option<DaemonDeps>,
}

impl Stoppable for RequestHandler {
    /// Stops waiting for the server, so that open files can be saved while it is unreachable.
    fn stop(&self) {
        self.opened.cancel_waits();
    }
}

impl Drop for RequestHandler {
    fn drop(&mut self) {
        // Only a long-running process calls `OpenDrive::close`, which does the same.
        if self.daemon.is_none()
            && let Some(device) = self.opened.device()
        {
            device.stop();
            device.mark_if_all_sent();
        }
    }
}

impl RequestHandler {
    /// Creates a handler for a command that opened the drive itself.
    pub fn standalone(opened: OpenDrive) -> Self {
        Self {
            opened: Arc::new(opened),
            daemon: None,
        }
    }

    /// Creates a handler for a long-running process.
    pub fn for_daemon(opened: Arc<OpenDrive>, daemon: DaemonDeps) -> Self {
        Self {
            opened,
            daemon: Some(daemon),
        }
    }

    /// Returns the mounts, or `None` if this is not a long-running process.
    pub fn mounts(&self) -> Option<&Mounts> {
        self.daemon.as_ref().map(|daemon| &daemon.mounts)
    }

    /// Returns the daemon's components, or `None` if this is not a long-running process.
    pub fn daemon(&self) -> Option<&DaemonDeps> {
        self.daemon.as_ref()
    }

    /// Returns the notifier, if this is a server with a `notify` setting.
    pub fn notifier(&self) -> Option<&Arc<Notifier>> {
        self.daemon.as_ref()?.notifier.as_ref()
    }

    /// Returns the open drive with its store.
    pub fn opened(&self) -> &OpenDrive {
        &self.opened
    }

    /// Returns the drive.
    pub fn drive(&self) -> &Drive {
        &self.opened.drive
    }

    /// Executes `request` and returns its JSON response. Blocks until the request completes.
    ///
    /// `selected` is the ID or name of the project that the request is about. Without it, a request
    /// that can cover all projects of a device does so.
    pub fn execute(
        &self,
        selected: Option<&str>,
        request: ControlRequest,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<Value> {
        let opened = &self.opened;
        let project = || opened.project(selected);
        match request {
            ControlRequest::Status { path: None, space } => encode(self.status(selected, space)),
            ControlRequest::Status {
                path: Some(path), ..
            } => encode(self.path_status(&project()?, &DrivePath::parse(path)?)),
            ControlRequest::Manifest { path, after, reads } => {
                let after = after.map(DrivePath::parse).transpose()?;
                encode(self.manifest(&project()?, &DrivePath::parse(path)?, after.as_ref(), reads))
            }
            ControlRequest::Push { wait_ms } => {
                encode(self.push(selected, Duration::from_millis(wait_ms)))
            }
            ControlRequest::IsSent { path } => {
                encode(self.is_sent(&project()?, &DrivePath::from_text(&path)?))
            }
            ControlRequest::FindUnsent { project, path } => {
                encode(self.find_unsent(&project, &DrivePath::from_text(&path)?))
            }
            ControlRequest::FindUnsentMove { project, path } => {
                let path = DrivePath::from_text(&path)?;
                encode(match opened.device() {
                    Some(device) => larder_device::unsent::find_move(device, &project, &path),
                    None => Ok(None),
                })
            }
            ControlRequest::FindMissingPublished => encode(match opened.device() {
                Some(device) => larder_device::unsent::find_missing_published(device),
                None => Ok(Vec::new()),
            }),
            ControlRequest::PutBack => encode(self.put_back(selected)),
            ControlRequest::EndHold { discard } => encode(self.end_hold(selected, discard)),
            ControlRequest::Fetch {
                path,
                priority,
                ttl_ms,
                limit_bytes_per_s,
            } => {
                let path = DrivePath::parse(path)?;
                let options = FetchOptions {
                    priority,
                    ttl: ttl_ms.map(Duration::from_millis),
                    limit_bytes_per_s,
                };
                let project = project()?;
                check_fit(&project, &path, Purpose::Fetch)?;
                let response = fetches::fetch(&project.drive, &path, options)?;
                // The request may have changed the rate limit of a running fetch.
                if let Some(limiter) = self.limiter() {
                    limiter.accounts().refresh_rates();
                }
                encode(Ok(response))
            }
            ControlRequest::Transfer { command, path } => {
                encode(self.control_transfers(selected, command, path.as_ref()))
            }
            ControlRequest::Transfers { path } => encode(self.transfers(selected, path.as_ref())),
            ControlRequest::Folders { request } => self.manage_folders(request),
            ControlRequest::Sync { .. } => Err(not_running_error("cannot sync")),
            ControlRequest::Vacate => {
                let is_exiting = self.exit_if_unused(|daemon| daemon.may_vacate);
                Ok(json!(is_exiting.then(std::process::id)))
            }
            ControlRequest::Forget => encode(self.forget(selected)),
            ControlRequest::ReloadBlockedPrograms => {
                encode(fetches::reload_blocked_programs(&self.sessions(None)?))
            }
            ControlRequest::Conflicts { path, keep: None } => {
                encode(conflicts::list(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::Conflicts {
                path,
                keep: Some(keep),
            } => encode(conflicts::resolve(
                &project()?,
                &DrivePath::parse(path)?,
                keep,
            )),
            ControlRequest::Attach => Err(not_running_error("cannot attach a command")),
            ControlRequest::Events { .. } => Err(not_running_error("cannot stream events")),
            ControlRequest::Emblems {
                path,
                known_revision,
            } => {
                let path = path.map(DrivePath::parse).transpose()?;
                encode(emblems::list(
                    opened,
                    selected,
                    path.as_ref(),
                    known_revision,
                ))
            }
            ControlRequest::SystemEvent { event } => {
                let device = opened
                    .device()
                    .ok_or_else(|| fetches::not_remote_error("the drive"))?;
                device.handle_system_event(event);
                Ok(Value::Null)
            }
            ControlRequest::Rules { device, change } => {
                encode(list_or_change_rules(&project()?, device.as_deref(), change))
            }
            ControlRequest::Pin { path } => encode(pin(&project()?, &DrivePath::parse(path)?)),
            ControlRequest::CheckPins { refresh } => encode(self.check_pins(refresh)),
            ControlRequest::Unpin { path } => {
                encode(rules::unpin(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::Exclude { path } => {
                encode(rules::exclude(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::Include { path } => {
                encode(rules::include(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::WhyFetched { path } => {
                encode(fetches::causes(&project()?.drive, &DrivePath::parse(path)?))
            }
            ControlRequest::Why { path } => {
                encode(residency::why(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::Free { path } => {
                encode(residency::free(&project()?, &DrivePath::parse(path)?))
            }
            ControlRequest::FreeAll => encode(residency::free_all(opened)),
            ControlRequest::Metrics => encode(self.metrics()),
            ControlRequest::Dismiss { code } => {
                encode(health::dismiss(opened, code).map(|()| json!({ "dismissed": code })))
            }
            ControlRequest::TestNotification => {
                encode(self.test_notification().map(|()| self.notify_status()))
            }
            ControlRequest::Workers { request } => encode(workers::execute(&request)),
            ControlRequest::TestThumbnails => encode(larder_thumbnails::self_test()),
            ControlRequest::Limit {
                who,
                limits,
                exempts_lan,
                link,
            } => encode(self.update_limits(who, &limits, exempts_lan, link)),
            ControlRequest::Mount {
                source,
                dir,
                options,
                policy,
            } => encode(self.mount(source, dir, &options, policy)),
            ControlRequest::Remount { dir, options } => encode(self.remount(dir, &options)),
            ControlRequest::CountWrittenFiles { dir } => encode(
                self.mounts()
                    .map_or(Ok(0), |mounts| mounts.count_written_files(&dir)),
            ),
            ControlRequest::Umount { dir } => encode(self.unmount(dir)),
            ControlRequest::Backup { request } => backup::execute(opened, request, progress),
            ControlRequest::Store(request) => self.maintain(selected, request, progress),
            ControlRequest::Rest { call, user } => self.call(&call, user, progress),
            ControlRequest::RestOnDrive { call } => {
                let project = project()?;
                let has_link = |folder| project.has_link(folder);
                call.run_on_drive(&project.drive, actor::server(), None, &has_link)
            }
        }
    }

    fn maintain(
        &self,
        project: Option<&str>,
        request: StoreRequest,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<Value> {
        let maintenance = &self.opened.maintenance;
        match request {
            StoreRequest::Purge { path } => {
                let path = path.map(DrivePath::parse).transpose()?;
                encode(store::purge(&self.opened, project, path.as_ref()))
            }
            StoreRequest::PurgeProject { id } => {
                encode(self.opened.services()?.purge_deleted_project(&id))
            }
            StoreRequest::Gc { accept_clock } => {
                let report = self.opened.collect_garbage(accept_clock, progress)?;
                encode(Ok(GcResponse::from(report)))
            }
            StoreRequest::Scrub { rate } => {
                let rate = store::parse_scrub_rate(rate.as_deref())?;
                let report = self.opened.scrub(rate, progress)?;
                encode(Ok(ScrubResponse::new(&self.opened, report)))
            }
            StoreRequest::Rebuild { accept_loss } => {
                let report = report_phases(progress, || maintenance.rebuild(accept_loss))?;
                self.opened.forget_damaged_files();
                encode(Ok(RebuildResponse::from(report)))
            }
            StoreRequest::Stats => encode(store::stats(maintenance)),
        }
    }

    fn test_notification(&self) -> Result<()> {
        let Some(notifier) = self.notifier() else {
            return Err(Error::invalid("the server has no `notify` setting")
                .with_hint("restart it with `--notify URL` or `--notify COMMAND`"));
        };
        let hint = "check the `notify` setting; the server's log has the error output of a command";
        notifier.send_test().map_err(|error| error.with_hint(hint))
    }

    fn metrics(&self) -> Result<String> {
        let metrics = &self
            .daemon
            .as_ref()
            .ok_or_else(|| not_running_error("cannot read metrics"))?
            .metrics;
        Ok(metrics.render(self.drive().quota().usage_for(Audience::Payer).ok()))
    }

    /// Returns the session of the selected project, or all sessions. The list is empty on a server.
    pub(super) fn sessions(&self, selected: Option<&str>) -> Result<Vec<Arc<RemoteSession>>> {
        match (self.opened.device(), selected) {
            (Some(device), Some(_)) => Ok(vec![device.session(selected)?]),
            (Some(device), None) => Ok(device.sessions()),
            (None, _) => Ok(Vec::new()),
        }
    }

    /// Returns the local path of a project's root, if the project is mounted.
    pub(super) fn mount_point(&self, project: &OpenProject<'_>) -> Option<PathBuf> {
        let is_this_project = |name: Option<&str>| {
            let other = self.opened.project(name);
            other.is_ok_and(|other| other.number == project.number)
        };
        let root = |(scope, dir): (Scope, PathBuf)| match scope {
            Scope::AllProjects => Some(dir.join(&project.name)),
            Scope::Project(name) => is_this_project(Some(&name)).then_some(dir),
            Scope::Default => is_this_project(None).then_some(dir),
        };
        self.mounts()?.list().into_iter().rev().find_map(root)
    }

    fn forget(&self, selected: Option<&str>) -> Result<Value> {
        let (Some(device), Some(project)) = (self.opened.device(), selected) else {
            return Err(Error::invalid("this is not a project on a device"));
        };
        let forgotten = device.forget(project)?;
        // If the server still has the project, it comes back with a new catalog.
        device.request_list();
        self.update_projects();
        Ok(json!({ "forgotten": forgotten.name }))
    }

    /// Brings the mounts up to date with the drive's projects. Failures are only logged.
    pub(crate) fn update_projects(&self) {
        let Some(mounts) = self.mounts() else { return };
        if let Err(error) = mounts.update_projects(&self.opened) {
            tracing::warn!(%error, "failed to update the list of projects");
        }
    }

    /// Applies the policies that are set in `policy`. Does nothing on a server.
    pub(super) fn set_mount_policy(&self, policy: MountPolicy) {
        if let (Some(device), Some(conflicts)) = (self.opened.device(), policy.conflicts) {
            device.set_conflict_policy(conflicts.into());
        }
    }

    fn mount(
        &self,
        source: PathBuf,
        dir: PathBuf,
        options: &[String],
        policy: MountPolicy,
    ) -> Result<MountPoint> {
        let mounts = self
            .mounts()
            .ok_or_else(|| Error::unsupported("mounting requires a long-running process"))?;
        self.set_mount_policy(policy);
        mounts.add(&self.opened, &source, &dir, options)?;
        Ok(MountPoint { dir })
    }

    /// Checks that `dir` may be remounted with `options`. This does not change the mount.
    fn remount(&self, dir: PathBuf, options: &[String]) -> Result<MountPoint> {
        let mounted = self.mounts().map(Mounts::list).unwrap_or_default();
        let Some((scope, _)) = mounted.into_iter().find(|(_, other)| *other == dir) else {
            return Err(not_mounted_error(&dir));
        };

        let data = self.opened.data().to_owned();
        validate_options(&self.opened, &MountSource { data, scope }.path(), options)?;
        Ok(MountPoint { dir })
    }

    fn unmount(&self, dir: PathBuf) -> Result<Unmounted> {
        let startup_mount = &self.opened.startup_mount;
        let was_missing = startup_mount.missing().is_some();
        let was_removed = match self.mounts() {
            Some(mounts) => mounts.remove(&dir)?,
            None => false,
        };
        if !was_removed {
            return Err(not_mounted_error(&dir));
        }
        // Unlike the eject button of a file manager, this command is not used by accident.
        if !was_missing && startup_mount.missing().is_some() {
            startup_mount.clear();
        }

        if !self.should_exit() {
            self.update_projects();
            return Ok(Unmounted {
                dir,
                exiting_pid: None,
                unsent: UnsentFiles::default(),
            });
        }
        Ok(Unmounted {
            dir,
            exiting_pid: Some(std::process::id()),
            unsent: self.push_before_exit()?,
        })
    }

    /// Pushes unsent changes to the server before this process exits, and returns the files that
    /// are still unsent. Gives up after `FINAL_PUSH_TIMEOUT`, or earlier if the server is
    /// unreachable.
    pub fn push_before_exit(&self) -> Result<UnsentFiles> {
        // The projects push at the same time, so they share the timeout.
        let started = tick();
        let mut total = UnsentFiles::default();
        for session in self.sessions(None)? {
            let remaining = FINAL_PUSH_TIMEOUT.saturating_sub(tick().since(started));
            let unsent = session.pusher.finish(remaining)?;
            total.has_paused |= unsent.has_paused;
            total.changes += unsent.changes;
            total.files += unsent.files;
            total.bytes += unsent.bytes;
        }
        Ok(total)
    }

    /// Returns true if this process is exiting because it has no mounts, folders or commands left.
    /// After that, none can be added.
    pub fn should_exit(&self) -> bool {
        let device = self.opened.device();
        self.exit_if_unused(|_| device.is_none_or(|device| device.folders().is_empty()))
    }

    fn exit_if_unused(&self, may_exit: impl FnOnce(&DaemonDeps) -> bool) -> bool {
        match &self.daemon {
            Some(daemon) if daemon.exits_when_unused => {
                daemon.mounts.shut_down_if_empty(|| may_exit(daemon))
            }
            _ => false,
        }
    }

    /// Waits until the result of [`RequestHandler::should_exit`] may have changed.
    pub(crate) async fn work_ended(&self) {
        match (self.mounts(), self.opened.device()) {
            (Some(mounts), Some(device)) => tokio::select! {
                () = mounts.released() => {}
                () = device.folders().list_changed() => {}
            },
            (Some(mounts), None) => mounts.released().await,
            (None, _) => std::future::pending().await,
        }
    }
}

fn list_or_change_rules(
    project: &OpenProject<'_>,
    device: Option<&str>,
    change: Option<RulesChange>,
) -> Result<RulesResponse> {
    let editor = RulesEditor::open(project, device)?;
    let response = match change {
        Some(change) => editor.change(&change)?,
        None => editor.current()?,
    };
    Ok(RulesResponse {
        unmatched: rules::find_unmatched(project, &response.rules),
        ..response
    })
}

/// Checks that the files at and below `path` can stay on this device.
fn check_fit(project: &OpenProject<'_>, path: &DrivePath, purpose: Purpose) -> Result<()> {
    match (project.opened.device(), project.remote_session()) {
        (Some(device), Some(session)) => fit::check(device, session, path, purpose),
        _ => Ok(()),
    }
}

/// Pins a file or folder, and reports how many bytes still need to be fetched.
fn pin(project: &OpenProject<'_>, path: &DrivePath) -> Result<RulesResponse> {
    check_fit(project, path, Purpose::Pin)?;
    let node = project.drive.resolve(path)?.id;
    let rule = Rule::for_path(path, Placement::Pinned)?;
    let rules = RulesEditor::open(project, None)?.change(&RulesChange::Add(rule.to_string()))?;

    // Ignore errors, for example if there are too many files to count. The rule has taken
    // effect regardless.
    let missing = project
        .drive
        .fetcher()
        .and_then(|fetcher| fetcher.summary(node).ok());
    Ok(RulesResponse {
        missing_bytes: missing.map(|missing| missing.missing_bytes),
        ..rules
    })
}

/// Returns the error for a request that needs a running server or mount.
fn not_running_error(what: &str) -> Error {
    let what = format!("{what}: no server or mount is running");
    Error::unavailable(what).with_hint("start the server, or give a path inside a running mount")
}

fn not_mounted_error(dir: &Path) -> Error {
    Error::not_found(format!("{} is not mounted by this process", dir.display()))
}
