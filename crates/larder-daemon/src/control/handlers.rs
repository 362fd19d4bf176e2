//! Executes requests on an open drive, in a server or in a command that opened the drive itself. `execute`
//! passes each request to the module of its subject. A command has no `DaemonParts`, so it cannot answer
//! requests about mounts and metrics.

use super::fetches::FetchOptions;
use super::protocol::{ControlRequest, MountPoint, StoreRequest, Unmounted, encoded};
use super::rules::{RulesAnswer, RulesEditor};
use super::store::{self, GcAnswer, RebuildAnswer, ScrubAnswer};
use super::{conflicts, copy, fetches, residency};
use crate::actor;
use crate::config::options::MountPolicy;
use crate::drive::mounts::Mounts;
use crate::drive::open_drive::OpenDrive;
use crate::health;
use crate::metrics::Metrics;
use larder_core::{DrivePath, Error, Result};
use larder_drive::maintenance::TaskProgress;
use larder_drive::{Drive, SeenBy, Stoppable};
use larder_http::bandwidth::limiter::Limiter;
use larder_http::tls::Tls;
use larder_policy::rules::{Rule, RulesChange};
use larder_sync::UnsentFiles;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time at the end of a process in which a reachable server gets the last changes.
const SEND_WAIT: Duration = Duration::from_secs(5);

/// The parts of a long-running process besides the drive.
pub struct DaemonParts {
    /// URL of the server, if it listens.
    pub url: Option<String>,
    /// The URL under which others reach it.
    pub public_url: Option<String>,
    /// Its certificate, if it uses TLS.
    pub tls: Option<Arc<Tls>>,
    /// Bandwidth limits, if it listens.
    pub limiter: Option<Arc<Limiter>>,
    pub mounts: Mounts,
    /// The process ends with its last mount, because it does nothing else.
    pub only_mounts: bool,
    pub metrics: Arc<Metrics>,
}

/// Executes requests.
pub struct Operator {
    opened: Arc<OpenDrive>,
    daemon: Option<DaemonParts>,
}

impl Stoppable for Operator {
    /// Stops waiting for a server, so that open files can be saved without it.
    fn stop(&self) {
        self.opened.stop_waiting();
    }
}

impl Operator {
    /// Creates the operator of a command that opened the drive itself.
    pub fn alone(opened: OpenDrive) -> Self {
        Self { opened: Arc::new(opened), daemon: None }
    }

    /// Creates the operator of a long-running process.
    pub fn of_daemon(opened: Arc<OpenDrive>, daemon: DaemonParts) -> Self {
        Self { opened, daemon: Some(daemon) }
    }

    /// Returns the mounts of a long-running process.
    pub fn mounts(&self) -> Option<&Mounts> {
        self.daemon.as_ref().map(|daemon| &daemon.mounts)
    }

    /// Returns the parts of a long-running process.
    pub fn daemon(&self) -> Option<&DaemonParts> {
        self.daemon.as_ref()
    }

    /// Returns the open drive with its store.
    pub fn opened(&self) -> &OpenDrive {
        &self.opened
    }

    pub fn drive(&self) -> &Drive {
        &self.opened.drive
    }

    /// Executes `request`. Blocks.
    pub fn execute(&self, request: ControlRequest, progress: &dyn Fn(TaskProgress)) -> Result<Value> {
        let drive = self.drive();
        let opened = &self.opened;
        match request {
            ControlRequest::Status { path: None } => encoded(self.status()),
            ControlRequest::Status { path: Some(path) } => encoded(self.status_of(&DrivePath::parse(path)?)),
            ControlRequest::Manifest { path, after, reads } => {
                let after = after.map(DrivePath::parse).transpose()?;
                encoded(self.manifest(&DrivePath::parse(path)?, after.as_ref(), reads))
            }
            ControlRequest::Push { wait_ms } => encoded(self.push(Duration::from_millis(wait_ms))),
            ControlRequest::Fetch { path, priority, ttl_ms, limit_bytes_per_s } => {
                let path = DrivePath::parse(path)?;
                let ttl = ttl_ms.map(Duration::from_millis);
                let asked = fetches::fetch(drive, &path, FetchOptions { priority, ttl, limit_bytes_per_s })?;
                if let Some(limiter) = self.limiter() {
                    limiter.accounts().apply();
                }
                encoded(Ok(asked))
            }
            ControlRequest::Order { order, scope } => {
                let done = fetches::order(drive, order, scope);
                // The resumed transfers may include some to the server.
                opened.sync().into_iter().for_each(|sync| sync.pusher.retry_now());
                encoded(done)
            }
            ControlRequest::Conflicts { path, keep: None } => {
                encoded(conflicts::list(opened, &DrivePath::parse(path)?))
            }
            ControlRequest::Conflicts { path, keep: Some(keep) } => {
                encoded(conflicts::resolve(opened, &DrivePath::parse(path)?, keep))
            }
            ControlRequest::Events { .. } => Err(needs_server("there are no events")),
            ControlRequest::Rules { device, change } => encoded(self.rules(device.as_deref(), change)),
            ControlRequest::Pin { path } => encoded(self.pin(path)),
            ControlRequest::Unpin { path } => encoded(self.change_pin(path, RulesChange::Remove)),
            ControlRequest::WhyFetched { path } => encoded(fetches::causes(drive, &DrivePath::parse(path)?)),
            ControlRequest::Why { path } => encoded(residency::why(opened, &DrivePath::parse(path)?)),
            ControlRequest::Free { path } => encoded(residency::free(opened, &DrivePath::parse(path)?)),
            ControlRequest::Metrics => encoded(self.metrics()),
            ControlRequest::Limit { who, limits, link } => encoded(self.limit(who, &limits, link)),
            ControlRequest::Mount { source, dir, options, ways: policy } => {
                encoded(self.mount(source, dir, &options, policy))
            }
            ControlRequest::Remount { dir, options } => encoded(self.remount(dir, &options)),
            ControlRequest::Umount { dir } => encoded(self.unmount(dir)),
            ControlRequest::Copy { request } => copy::execute(opened, request, progress),
            ControlRequest::Store(request) => self.maintain(request, progress),
            ControlRequest::Rest { call, user } => self.call(&call, user),
            ControlRequest::RestOnDrive { call } => call.run_on(drive, actor::server(), None),
        }
    }

    fn maintain(&self, request: StoreRequest, progress: &dyn Fn(TaskProgress)) -> Result<Value> {
        let jobs = &self.opened.maintenance;
        match request {
            StoreRequest::Purge { path } => {
                encoded(store::purge(&self.opened, path.map(DrivePath::parse).transpose()?.as_ref()))
            }
            StoreRequest::Gc { accept_clock } => {
                encoded(self.opened.collect(accept_clock, progress).map(GcAnswer::from))
            }
            StoreRequest::Scrub { rate } => {
                let rate = store::scrub_rate(rate.as_deref())?;
                let found = self.opened.scrub(rate, progress)?;
                // The answer is needed most if the disk is too full or too damaged for a commit.
                if self.opened.sync().is_none()
                    && let Err(error) = health::record_scrub(self.drive(), &found)
                {
                    tracing::warn!(%error, "result of the scrub not recorded");
                }
                encoded(Ok(ScrubAnswer::new(&self.opened, found)))
            }
            StoreRequest::Rebuild { accept_loss } => {
                encoded(jobs.rebuild(accept_loss, progress).map(RebuildAnswer::from))
            }
            StoreRequest::Stats => encoded(store::stats(jobs)),
        }
    }

    fn metrics(&self) -> Result<String> {
        let metrics = &self.daemon.as_ref().ok_or_else(|| needs_server("there are no metrics"))?.metrics;
        Ok(metrics.text(self.drive().quota().usage_seen_by(SeenBy::Payer).ok()))
    }

    fn rules(&self, device: Option<&str>, change: Option<RulesChange>) -> Result<RulesAnswer> {
        let editor = RulesEditor::open(&self.opened, device)?;
        change.map_or_else(|| editor.shown(), |change| editor.change(&change))
    }

    /// Pins a file or folder, and says how much of it will be fetched.
    fn pin(&self, path: Vec<u8>) -> Result<RulesAnswer> {
        let rules = self.change_pin(path.clone(), RulesChange::Add)?;
        let node = self.drive().resolve(&DrivePath::parse(path)?)?.id;
        // The rule holds, even if there are too many files to count.
        let lacking = self.drive().fetching().and_then(|fetch| fetch.lacking(node).ok());
        Ok(RulesAnswer { missing_bytes: lacking.map(|lacking| lacking.missing_bytes), ..rules })
    }

    fn change_pin(&self, path: Vec<u8>, change: fn(String) -> RulesChange) -> Result<RulesAnswer> {
        let path = DrivePath::parse(path)?;
        self.drive().resolve(&path)?;
        let editor = RulesEditor::open(&self.opened, None)?;
        editor.change(&change(Rule::pin(&path)?.to_string()))
    }

    fn mount(
        &self,
        source: PathBuf,
        dir: PathBuf,
        options: &[String],
        policy: MountPolicy,
    ) -> Result<MountPoint> {
        let mounts =
            self.mounts().ok_or_else(|| Error::unsupported("a mount needs a process that keeps running"))?;
        self.opened.set_mount_policy(policy);
        mounts.add(&self.opened.drive, &source, &dir, &self.opened.mount_options(options))?;
        Ok(MountPoint { dir })
    }

    fn remount(&self, dir: PathBuf, options: &[String]) -> Result<MountPoint> {
        self.opened.checked_options(self.opened.data(), options)?;
        let is_there = self.mounts().is_some_and(|mounts| mounts.is_at(&dir));
        if is_there { Ok(MountPoint { dir }) } else { Err(no_mount(&dir)) }
    }

    fn unmount(&self, dir: PathBuf) -> Result<Unmounted> {
        let is_gone = self.mounts().map_or(Ok(false), |mounts| mounts.remove(&dir))?;
        if !is_gone {
            return Err(no_mount(&dir));
        }
        if !self.is_over() {
            return Ok(Unmounted { dir, ending: None, unsent: UnsentFiles::default() });
        }
        Ok(Unmounted { dir, ending: Some(std::process::id()), unsent: self.finish()? })
    }

    /// Sends what a server does not have yet, before this process ends. Returns what is left after
    /// [`SEND_WAIT`], or sooner if the server cannot be reached.
    pub fn finish(&self) -> Result<UnsentFiles> {
        self.opened.sync().map_or(Ok(UnsentFiles::default()), |sync| sync.pusher.finish(SEND_WAIT))
    }

    /// Returns true if this process ends because it has no more mounts. From then on, none can be added.
    pub fn is_over(&self) -> bool {
        self.daemon.as_ref().is_some_and(|daemon| daemon.only_mounts && daemon.mounts.end_if_none())
    }
}

/// Returns the error for a request that only a server or a mount can answer.
fn needs_server(what: &str) -> Error {
    let what = format!("{what}: no server or mount is running");
    Error::unavailable(what).advise("start it, or name a path in a running mount")
}

fn no_mount(dir: &Path) -> Error {
    Error::not_found(format!("{} is not a mount of this process", dir.display()))
}
