//! Implements `status` and `push`. Any new response field needs a default, because the command and
//! the responding process may be different releases.

use super::fetches::{self, Fetches};
use super::handlers::RequestHandler;
use super::limits::LimitsResponse;
use super::store::project_name;
use crate::backup::status::BackupResponse;
use crate::drive::mounts::Mounts;
use crate::drive::projects::OpenProject;
use crate::health;
use larder_client::{PeerStatus, PeersStatus};
use larder_core::{
    DrivePath, Error, ErrorKind, Node, NodeId, NodeKind, ProjectNumber, Result, Timestamp,
};
use larder_device::device::DeviceProject;
use larder_device::problems::{self, DeviceProblem, MissingMount};
use larder_device::session::RemoteSession;
use larder_device::transfers::{node_target, unsent_local_files};
use larder_drive::{Audience, Drive, LocalState, is_in_tree};
use larder_policy::Tick;
use larder_policy::transfer::percent_of;
use larder_rest_api::{ServerProblem, describe_space};
use larder_rest_proto::{DeviceFolder, FolderState, SpaceUsage, TransferList};
use larder_services::HOME;
use larder_sync::evictor::DiskUsage;
use larder_sync::folder::UnsentAt;
use larder_sync::{HeldChanges, PublishStatus, UploadState};
use larder_system::clock::tick;
use larder_system::json_path;
use larder_system::shell::shell_quote;
use larder_system::time::rfc3339;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// How long `larder push` waits to find out whether changes can be sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `larder push` keeps sending the changes of a mount whose process has died. The command
/// holds the data directory's lock during that time, so the project cannot be mounted again.
const STANDALONE_PUSH_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of paths in [`UnsentChanges::being_written`].
const MAX_OPEN_FILES_LISTED: usize = 20;
/// The status label for a file that could not be stored.
const NOT_STORED: &str = "Not stored";

/// The status of a drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusResponse {
    /// True if a long-running process has the drive open.
    pub running: bool,
    /// The PID of that process.
    pub pid: Option<u32>,
    /// The WebDAV URL of the project `home`, if the process is listening.
    pub url: Option<String>,
    /// The URL at which commands on this machine reach the server, if the process is listening.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_url: Option<String>,
    /// The server's public URL, if one is configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_url: Option<String>,
    /// True if the public URL leads through a tunnel.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tunnel: bool,
    /// The fingerprint of the server's certificate, if it uses TLS.
    pub fingerprint: Option<String>,
    /// When the certificate expires. `None` if that is later than 2262, the limit of a
    /// [`Timestamp`].
    pub certificate_expires: Option<String>,
    /// The mount points that the process serves.
    #[serde(serialize_with = "json_path::all_shown")]
    pub mounts: Vec<PathBuf>,
    /// For each mount, the number of entries that it hides in the underlying folder. `None` if no
    /// mount hides any.
    pub hidden: Option<BTreeMap<String, usize>>,
    /// The mount that the server was started with, if it is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_mount: Option<MissingMount>,
    /// The data directory.
    #[serde(serialize_with = "json_path::shown")]
    pub data: PathBuf,
    /// Allocated bytes of all files.
    pub used_bytes: u64,
    /// True if `used_bytes` includes deleted files that are still in the history. This is always
    /// the case without a quota.
    pub with_deleted: bool,
    /// Bytes that can still be stored.
    pub available_bytes: u64,
    /// Number of files, folders and other nodes, including deleted ones that are still in the
    /// history.
    pub nodes: u64,
    /// Where a server's disk space went, if that was requested and has been measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space: Option<SpaceUsage>,
    /// The disk space that all projects of a device take, if that was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskUsage>,
    /// The server, if the drive is a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerResponse>,
    /// The changes that a mirror has not sent to its server yet.
    pub unsent: Option<UnsentChanges>,
    /// Why a mirror is temporarily rejecting changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_error: Option<String>,
    /// The totals of a device's published folders.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published: Option<PublishStatus>,
    /// A device's ordinary local folders.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<DeviceFolder>,
    /// The folders that a server shows in place, by path.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub shown: BTreeMap<PathBuf, PublishStatus>,
    /// A mirror's peers, and where its chunks came from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<PeersStatus>,
    /// Files that could not be stored, with reasons; `None` if there are none.
    pub not_stored: Option<Vec<String>>,
    /// The programs whose writes wait for uploads to make room on a device's disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waiting_for_space: Vec<String>,
    /// The files that were open during a crash, and were recovered in the last week.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub interrupted: Vec<String>,
    /// A message that lists the log segments that are missing, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_segments: Option<String>,
    /// The status of the drive's backup, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupResponse>,
    /// The state of notifications, if the server has a `notify` setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notify: Option<NotifyStatus>,
    /// The server's problems, most urgent first. `None` if the drive is a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<ServerProblem>>,
    /// A mirror's problems, most urgent first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_problems: Vec<DeviceProblem>,
    /// The bandwidth limits.
    pub limits: LimitsResponse,
    /// The status of a mirror's fetches.
    #[serde(flatten)]
    pub fetches: Option<Fetches>,
    /// A device's transfers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfers: Option<TransferList>,
}

/// The state of a server's notifications. It contains no secrets.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NotifyStatus {
    /// Where messages go, as shown to users.
    pub target: String,
    /// The error from the last attempt to deliver a message, if it failed.
    pub error: Option<String>,
}

/// The server that a mirror syncs with. If it is unreachable, the reason is in the `limits` field
/// of the status.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerResponse {
    /// The server's URL.
    pub url: String,
    /// When the mirror was last fully caught up with the server, or `None` if it has not been since
    /// the process started.
    pub synced: Option<String>,
}

/// The changes that a mirror has not yet sent to its server, and statistics about those it has
/// sent.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsentChanges {
    /// Number of unsent changes.
    pub changes: u64,
    /// The first few files with data that cannot be sent until an application closes them. They do
    /// not count as `changes`.
    pub being_written: Vec<String>,
    /// Why the changes cannot currently be sent, if there is a problem.
    pub error: Option<String>,
    /// Bytes sent since the process started.
    pub sent_bytes: u64,
    /// Number of changes that the server rejected and that were then resolved, since the process
    /// started.
    pub rejected: u64,
    /// How many of the rejected changes were recorded as conflicts.
    pub conflicts: u64,
    /// Number of files and folders that were moved to a recovery folder.
    pub recovered: u64,
    /// True if the server no longer has the project, or no longer shows it to this user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub project_gone: bool,
    /// The local folders that are not known to be in sync.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<DeviceFolder>,
}

impl UnsentChanges {
    /// Returns true if the server has all changes, apart from those that wait for a schedule.
    pub fn is_all_sent(&self) -> bool {
        self.changes == 0
            && self.being_written.is_empty()
            && !self.project_gone
            && self.folders.iter().all(|folder| folder.state.is_settled())
    }

    fn add(&mut self, other: Self) {
        self.changes += other.changes;
        self.being_written.extend(other.being_written);
        self.error = self.error.take().or(other.error);
        self.sent_bytes += other.sent_bytes;
        self.rejected += other.rejected;
        self.conflicts += other.conflicts;
        self.recovered += other.recovered;
        self.folders.extend(other.folders);
        self.project_gone |= other.project_gone;
    }
}

/// The response to `larder push`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PushResponse {
    /// The changes that wait for the user's decision, because of a new login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held: Option<HeldChanges>,
    /// The changes that have not been sent yet.
    #[serde(flatten)]
    pub unsent: UnsentChanges,
    /// Files that could not be stored, as in [`StatusResponse`].
    pub not_stored: Option<Vec<String>>,
    /// The problems of the mirror, as in [`StatusResponse`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub device_problems: Vec<DeviceProblem>,
    /// The transfers, while there are unsent changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transfers: Option<TransferList>,
}

impl PushResponse {
    /// Adds the response for another project or device.
    pub fn add(&mut self, other: Self) {
        if let Some(other) = other.held {
            let held = self.held.get_or_insert_default();
            held.overwritten += other.overwritten;
            held.deleted += other.deleted;
            held.moved += other.moved;
            held.created += other.created;
            held.paths.extend(other.paths);
        }
        if let Some(not_stored) = other.not_stored {
            self.not_stored.get_or_insert_default().extend(not_stored);
        }
        self.unsent.add(other.unsent);
        self.device_problems.extend(other.device_problems);
        if let Some(other) = other.transfers {
            self.transfers.get_or_insert_default().add(other);
        }
    }
}

/// The status of a path.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PathStatus {
    /// The path exists in the drive.
    Stored(Box<StoredPath>),
    /// A new file that could not be stored, and therefore only exists in its mount.
    Unsaved {
        /// The file's path in the drive.
        path: String,
        /// The file's state, as shown to users.
        state: String,
        /// Why the file could not be stored.
        reason: String,
    },
}

/// The status of an existing path.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredPath {
    /// The node's attributes.
    #[serde(flatten)]
    pub node: NodeResponse,
    /// The path in the drive.
    pub path: String,
    /// The path's availability, as shown to users.
    pub state: String,
    /// How much of the file is on this device. `None` if the node is not a file.
    #[serde(flatten)]
    pub here: Option<LocalAvailability>,
    /// The names of the devices that host the content.
    #[serde(default)]
    pub held_by: Vec<String>,
    /// Number of versions, including the current one. `None` on a device, whose own history lacks
    /// the versions that others have saved.
    pub versions: Option<u64>,
    /// The locks that cover the path.
    pub locks: Vec<LockResponse>,
    /// The fetches at or under the path.
    #[serde(flatten)]
    pub fetches: Option<Fetches>,
    /// The transfers at or under the path, on a device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transfers: Option<TransferList>,
}

/// The part of a file that is on this device.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalAvailability {
    /// Bytes on this device.
    pub local_bytes: u64,
    /// Percentage of the file that is on this device. Only reaches 100 when the file is complete.
    pub local_percent: u64,
    /// Number of contiguous ranges.
    pub local_ranges: u64,
}

/// A lock on a path.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockResponse {
    /// The user who holds the lock.
    pub user: String,
    /// True for a shared lock, which others can hold at the same time.
    pub shared: bool,
    /// When the lock expires.
    pub expires: String,
}

/// The attributes of a file or folder.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeResponse {
    /// The node ID.
    pub id: u64,
    /// The node type, as shown to users.
    pub kind: String,
    /// The node's size in bytes.
    pub size_bytes: u64,
    /// The permission bits, in octal.
    pub mode: String,
    /// When the content last changed (mtime).
    pub modified: String,
    /// When the content or metadata last changed (ctime).
    pub changed: String,
}

impl NodeResponse {
    fn from_node(node: &Node) -> Self {
        Self {
            id: node.id.0,
            kind: kind(node.kind).to_owned(),
            size_bytes: node.size_bytes(),
            mode: format!("{:04o}", node.mode),
            modified: rfc3339(node.mtime),
            changed: rfc3339(node.ctime),
        }
    }
}

fn kind(kind: NodeKind) -> &'static str {
    match kind {
        NodeKind::File => "file",
        NodeKind::Folder => "folder",
        NodeKind::Symlink => "symlink",
        NodeKind::CharDevice => "character device",
        NodeKind::BlockDevice => "block device",
        NodeKind::Fifo => "fifo",
        NodeKind::Socket => "socket",
    }
}

impl StatusResponse {
    /// Returns the URL of the web app without a trailing slash, if the process is listening.
    pub fn app_url(&self) -> Option<&str> {
        self.url.as_ref()?.strip_suffix("/dav/home/")
    }

    /// Adds the usage, unsent changes and transfers of a project.
    fn add_project(&mut self, covered: &CoveredProject<'_>) -> Result<()> {
        let drive = &covered.project.drive;
        if covered.is_shown {
            let usage = drive.quota().usage_for(Audience::Payer)?;
            self.used_bytes += usage.used_bytes;
            self.available_bytes = self.available_bytes.max(usage.available_bytes);
            // All projects together count as one root.
            self.nodes = self.nodes.max(1) + usage.nodes.saturating_sub(1);
            self.with_deleted |= drive.quota().counts_deleted();
        }

        let not_stored = covered.not_stored();
        if !not_stored.is_empty() {
            self.not_stored.get_or_insert_default().extend(not_stored);
        }
        self.interrupted.extend(covered.interrupted());
        if let Some(fetches) = fetches::status(drive, NodeId::ROOT) {
            let total = self.fetches.get_or_insert_default();
            total.add(fetches, &covered.prefix);
        }

        let Some(session) = covered.project.remote_session() else {
            return Ok(());
        };
        self.unsent
            .get_or_insert_default()
            .add(covered.unsent(session)?);
        if covered.is_shown && self.write_error.is_none() {
            self.write_error = session.id_grant_error();
        }
        if let Some(published) = session.published() {
            match &mut self.published {
                Some(total) => total.add(published),
                None => self.published = Some(published),
            }
        }
        if let Some(peers) = session.peers() {
            add_peers(self.peers.get_or_insert_default(), peers);
        }
        Ok(())
    }
}

impl RequestHandler {
    /// Returns the status of the drive, or of the selected project. `with_space` adds where the
    /// space went.
    pub fn status(&self, selected: Option<&str>, with_space: bool) -> Result<StatusResponse> {
        let daemon = self.daemon();
        let tls = daemon.and_then(|daemon| daemon.tls.as_ref());
        let certificate_expires = tls
            .and_then(|tls| tls.validity())
            .map(|validity| validity.end);

        let mounts = self.mounts().map(Mounts::list).unwrap_or_default();

        let mut status = StatusResponse {
            running: daemon.is_some(),
            pid: daemon.is_some().then(std::process::id),
            url: daemon.and_then(|daemon| Some(daemon.address?.dav_url())),
            local_url: daemon.and_then(|daemon| Some(daemon.address?.local_url())),
            public_url: daemon.and_then(|daemon| daemon.public_url.clone()),
            has_tunnel: daemon.is_some_and(|daemon| daemon.has_tunnel),
            fingerprint: tls.map(|tls| tls.fingerprint()),
            certificate_expires: certificate_expires
                .filter(|end| *end < Timestamp(i64::MAX))
                .map(rfc3339),
            mounts: mounts.into_iter().map(|(_, dir)| dir).collect(),
            hidden: daemon.and_then(|daemon| daemon.mounts.hidden()),
            missing_mount: self.opened().startup_mount.missing(),
            data: self.opened().data().to_owned(),
            space: if with_space { self.space() } else { None },
            shown: self.opened().shown_folders.status(),
            missing_segments: self.opened().store.missing_segments(),
            backup: BackupResponse::read(self.opened()),
            notify: self.notify_status(),
            problems: self.problems(),
            device_problems: self.device_problems(selected),
            limits: self.limits(None)?,
            ..StatusResponse::default()
        };

        let covered = self.covered(selected)?;
        for project in &covered {
            status.add_project(project)?;
        }
        if let Some(device) = self.opened().device() {
            // The device is only as current as its most outdated project.
            let shown = covered.iter().filter(|covered| covered.is_shown);
            let synced_at = shown.map(|covered| covered.project.remote_session()?.synced_at());
            status.server = Some(ServerResponse {
                url: device.address(),
                synced: synced_at.min().flatten().map(rfc3339),
            });
            status.transfers = Some(self.transfers(selected, None)?);
            status.waiting_for_space = device.backpressure().waiting_programs();
            if with_space {
                // A damaged cache must not hide the rest of the status.
                match device.recent_disk_usage() {
                    Ok(usage) => status.disk = Some(usage),
                    Err(error) => tracing::debug!(%error, "cannot measure the cache"),
                }
            }

            let unsent = status.unsent.get_or_insert_default();
            if selected.is_none() {
                unsent.changes += unsent_local_files(device);
                status.folders = device.folders().list();
                unsent.folders.clone_from(&status.folders);
                unsent
                    .folders
                    .retain(|folder| folder.state != FolderState::UpToDate);
            }
        }
        Ok(status)
    }

    fn problems(&self) -> Option<Vec<ServerProblem>> {
        if self.opened().is_device() {
            return None;
        }
        match self.daemon().and_then(|daemon| daemon.health.as_ref()) {
            Some(monitor) => Some(monitor.problems()),
            None => Some(health::problems(self.opened())),
        }
    }

    pub(super) fn notify_status(&self) -> Option<NotifyStatus> {
        let notifier = self.notifier()?;
        Some(NotifyStatus {
            target: notifier.target().to_string(),
            error: notifier.last_error(),
        })
    }

    fn space(&self) -> Option<SpaceUsage> {
        let name = |project| match project {
            ProjectNumber::HOME => Some(HOME.to_owned()),
            _ => Some(project_name(self.opened(), project)),
        };
        Some(describe_space(self.opened().space()?, name))
    }

    /// Returns the projects that a request covers. By default, those are all projects of a device,
    /// or of a server's owner.
    fn covered(&self, selected: Option<&str>) -> Result<Vec<CoveredProject<'_>>> {
        let opened = self.opened();
        if selected.is_some() {
            return Ok(vec![self.cover(opened.project(selected)?, false)]);
        }
        let Some(device) = opened.device() else {
            let projects = self.owner_projects()?;
            let has_several = projects.len() > 1;
            let cover = |project| self.cover(project, has_several);
            return Ok(projects.into_iter().map(cover).collect());
        };

        let has_several = device.known().only().is_none();
        let mut covered = Vec::new();
        for DeviceProject { known, session } in device.projects() {
            let Ok(session) = session else { continue };
            covered.push(CoveredProject {
                is_shown: known.is_shown(),
                ..self.cover(OpenProject::mirror(opened, session), has_several)
            });
        }
        Ok(covered)
    }

    /// Returns the projects of a server's owner, or only `home` if they cannot be listed.
    fn owner_projects(&self) -> Result<Vec<OpenProject<'_>>> {
        let opened = self.opened();
        // A server that is starting has yet to open the services with its own settings.
        if self.daemon().is_none() || opened.open_services().is_some() {
            // Damaged accounts must not hide the rest of the status.
            match opened.shown_projects() {
                Ok(projects) if !projects.is_empty() => return Ok(projects),
                Ok(_) => {}
                Err(error) => tracing::warn!(%error, "cannot list the projects"),
            }
        }
        Ok(vec![opened.project(None)?])
    }

    fn cover<'a>(&self, project: OpenProject<'a>, has_several: bool) -> CoveredProject<'a> {
        CoveredProject {
            prefix: if has_several {
                format!("/{}", project.name)
            } else {
                String::new()
            },
            mount_point: self.mount_point(&project),
            is_shown: true,
            project,
        }
    }

    fn device_problems(&self, selected: Option<&str>) -> Vec<DeviceProblem> {
        let Some(device) = self.opened().device() else {
            return Vec::new();
        };
        let only = selected.and_then(|project| Some(device.known().find(project)?.number));
        problems::list(device, only)
    }

    /// Restores the files whose move to another project has not been uploaded yet.
    pub fn put_back(&self, selected: Option<&str>) -> Result<PushResponse> {
        for session in self.sessions(selected)? {
            session.put_back()?;
        }
        self.push(selected, Duration::ZERO)
    }

    /// Sends or discards a device's held changes, and then pushes without waiting.
    pub fn end_hold(&self, selected: Option<&str>, discard: bool) -> Result<PushResponse> {
        for session in self.sessions(selected)? {
            session.pusher.end_hold(discard)?;
        }
        self.push(selected, Duration::ZERO)
    }

    /// Pushes a device's changes now, and waits up to `wait` for all of them to be sent.
    ///
    /// If `wait` is zero and no mount is running, nothing would send the changes after this command
    /// exits. In that case the call keeps pushing for as long as changes can be sent, up to 10
    /// minutes.
    ///
    /// # Errors
    /// `Invalid` on a server, `NoSpace` if files could not be stored on this device, `Denied` if the
    /// device has been revoked, and `Unavailable` if changes remain when the time is up.
    pub fn push(&self, selected: Option<&str>, wait: Duration) -> Result<PushResponse> {
        let Some(device) = self.opened().device() else {
            return Err(Error::invalid("this is not a mount of a server's project"));
        };
        device.reload_addresses();

        // A project that waits for another one sends nothing, and would not notice a revocation.
        let mut projects = self.covered(selected)?;
        projects.sort_by_cached_key(|covered| {
            let session = covered.project.remote_session();
            session.is_some_and(|session| session.pusher.status().is_ok_and(|s| s.awaits_copies))
        });

        let started = tick();
        let mut response = PushResponse::default();
        let mut failures: Vec<Error> = Vec::new();
        for covered in projects {
            let Some(session) = covered.project.remote_session() else {
                continue;
            };
            let mut held = session.held_changes()?;
            // The user expects the server to be back. Commands such as `larder restore` push first,
            // and the mount has to show what they then change on the server.
            session.reconnect_now();

            // One project that is stuck must not keep the others from being sent.
            let pushed = if wait.is_zero() {
                self.flush(session, started)
            } else if failures.iter().any(|e| e.kind() == ErrorKind::Denied) {
                covered.wait_until_sent(session, Duration::ZERO)
            } else {
                covered.wait_until_sent(session, wait.saturating_sub(tick().since(started)))
            };
            failures.extend(pushed.err());

            if let Some(held) = &mut held {
                for path in &mut held.paths {
                    path.insert_str(0, &covered.root());
                }
            }
            let not_stored = covered.not_stored();
            response.add(PushResponse {
                held,
                unsent: covered.unsent(session)?,
                not_stored: (!not_stored.is_empty()).then_some(not_stored),
                ..PushResponse::default()
            });
        }

        if selected.is_none() {
            if wait.is_zero() {
                response.unsent.folders = device.folders().flush(FLUSH_TIMEOUT);
            } else {
                let remaining = wait.saturating_sub(tick().since(started));
                for folder in device.folders().flush(remaining) {
                    if folder.state.is_settled() {
                        response.unsent.folders.push(folder);
                    } else {
                        failures.push(folder_error(folder));
                    }
                }
            }
            response.unsent.changes += unsent_local_files(device);
        }
        if response.unsent.changes > 0 {
            response.transfers = Some(self.transfers(selected, None)?);
        }
        response.device_problems = self.device_problems(selected);
        combine_failures(failures, &response.unsent.being_written)?;
        Ok(response)
    }

    /// Returns true if the server has all of this device's changes to `path`.
    pub fn is_sent(&self, project: &OpenProject<'_>, path: &DrivePath) -> Result<bool> {
        let Some(session) = project.remote_session() else {
            return Ok(true);
        };
        Ok(project.drive.unsaved().is_empty() && !session.pusher.uploads().has_changes_at(path)?)
    }

    /// Returns what this device has yet to send at or below `path`. A server has nothing to send.
    pub fn find_unsent(&self, project: &str, path: &DrivePath) -> Result<UnsentAt> {
        match self.opened().device() {
            Some(device) => larder_device::unsent::find(device, project, path),
            None => Ok(UnsentAt::Nothing),
        }
    }

    /// Sends changes now, even changes that would normally be delayed. This is what distinguishes
    /// `larder push` from `larder status`, which only reports them.
    fn flush(&self, session: &RemoteSession, started: Tick) -> Result<()> {
        let continues_in_background = self.daemon().is_some();
        loop {
            let is_still_sending = session.pusher.flush(FLUSH_TIMEOUT)?;
            if !is_still_sending || continues_in_background {
                return Ok(());
            }
            if tick().since(started) >= STANDALONE_PUSH_TIMEOUT {
                let message = format!(
                    "{} not sent yet",
                    changes_are(session.pusher.status()?.entries)
                );
                let hint = "mount the project again, or run `larder push --wait`";
                return Err(Error::unavailable(message).with_hint(hint));
            }
        }
    }
}

/// A project whose state is part of a response.
struct CoveredProject<'a> {
    project: OpenProject<'a>,
    /// What goes in front of the project's paths: `/NAME` if the response covers several projects.
    prefix: String,
    /// The local path of the project's root, if the project is mounted.
    mount_point: Option<PathBuf>,
    /// False for a project that is gone and has lost its folder, and for a view of the past.
    is_shown: bool,
}

impl CoveredProject<'_> {
    /// Returns what goes in front of a path that the user may want to open.
    fn root(&self) -> String {
        match &self.mount_point {
            Some(dir) => dir.display().to_string(),
            None => self.prefix.clone(),
        }
    }

    fn path_of(&self, id: NodeId) -> Option<String> {
        let path = self.project.drive.path_of(id).ok()?;
        Some(format!("{}{path}", self.root()))
    }

    /// Returns the files that could not be stored, with reasons.
    fn not_stored(&self) -> Vec<String> {
        let line = |(id, reason): (NodeId, String)| match self.path_of(id) {
            Some(path) => format!("{}: {reason}", shell_quote(&path)),
            None => reason,
        };
        let unsaved = self.project.drive.unsaved().list();
        unsaved.into_iter().map(line).collect()
    }

    /// Returns the paths of the recovered files that still exist.
    fn interrupted(&self) -> Vec<String> {
        let drive = &self.project.drive;
        let mut paths = Vec::new();
        for (id, _) in drive.interrupted_files().unwrap_or_default() {
            if is_in_tree(drive.catalog(), id).unwrap_or(false) {
                paths.extend(self.path_of(id));
            }
        }
        paths
    }

    /// Returns the paths of the open files with unpublished changes.
    fn being_written(&self) -> Result<Vec<String>> {
        let drive = &self.project.drive;
        let mut files = drive.unpublished_files()?;
        files.retain(|id| !drive.unsaved().contains(*id));
        files.sort_unstable();
        files.truncate(MAX_OPEN_FILES_LISTED);

        let path = |id| self.path_of(id).unwrap_or_else(|| format!("file {id}"));
        Ok(files.into_iter().map(path).collect())
    }

    fn unsent(&self, session: &RemoteSession) -> Result<UnsentChanges> {
        // Read the open files first, because closing a file moves its changes to the outbox.
        let being_written = self.being_written()?;
        let status = session.pusher.status()?;
        Ok(UnsentChanges {
            changes: status.entries,
            being_written,
            error: status.stall_reason,
            sent_bytes: status.sent_bytes,
            rejected: status.resolved,
            conflicts: status.conflicts,
            recovered: status.recovered,
            project_gone: session.is_project_gone() && self.is_shown,
            folders: Vec::new(),
        })
    }

    fn wait_until_sent(&self, session: &RemoteSession, timeout: Duration) -> Result<()> {
        if session.pusher.wait(timeout)? {
            return Ok(());
        }

        let mut failures = Vec::new();
        let not_stored = self.not_stored();
        if !not_stored.is_empty() {
            let message = format!(
                "not stored on this device, and not sent: {}",
                not_stored.join("; ")
            );
            failures.push(Error::new(ErrorKind::NoSpace, message));
        }

        let status = session.pusher.status()?;
        if status.entries > 0 || failures.is_empty() {
            let reason = status.stall_reason.unwrap_or_else(|| "timed out".into());
            let message = format!("{} not sent: {reason}", changes_are(status.entries));
            let mut error = if status.needs_login && !status.is_held {
                Error::denied(message)
            } else {
                Error::unavailable(message)
            };
            if session.pusher.uploads().pause_reason()?.is_some() {
                error = error.with_hint("`larder transfers` lists the files that wait");
            }
            failures.push(if self.prefix.is_empty() {
                error
            } else {
                error.context(&self.project.name)
            });
        }
        combine_failures(failures, &[])
    }
}

/// Returns the error of a push that has not brought `folder` in sync.
fn folder_error(folder: DeviceFolder) -> Error {
    let message = format!("{} is {}", folder.local_path, folder.state_text());
    match folder.next_step {
        Some(next_step) => Error::conflict(message).with_hint(next_step),
        None => Error::unavailable(message),
    }
}

/// Combines the failures of a push into one error, with the kind, code and hint of the first. The
/// error also names `open_files`, because it replaces the response that would list them.
fn combine_failures(failures: Vec<Error>, open_files: &[String]) -> Result<()> {
    let mut reasons: Vec<String> = failures.iter().map(ToString::to_string).collect();
    reasons.dedup();
    reasons.extend(open_files.iter().map(|path| format!("still open: {path}")));

    let Some(first) = failures.into_iter().next() else {
        return Ok(());
    };
    if reasons.len() == 1 {
        return Err(first);
    }
    let error = Error::new(first.kind(), reasons.join("; ")).with_code(first.code());
    Err(match first.hint() {
        Some(hint) => error.with_hint(hint.to_owned()),
        None => error,
    })
}

/// Adds the peer traffic of another project.
fn add_peers(total: &mut PeersStatus, other: PeersStatus) {
    if total.listens.is_empty() {
        total.listens = other.listens;
    }
    total.server_bytes += other.server_bytes;

    let earlier_count = total.devices.len();
    for peer in other.devices {
        let is_same =
            |known: &&mut PeerStatus| (&known.name, known.address) == (&peer.name, peer.address);
        match total.devices[..earlier_count].iter_mut().find(is_same) {
            Some(known) => {
                known.received_bytes += peer.received_bytes;
                known.sent_bytes += peer.sent_bytes;
                known.requests += peer.requests;
                known.rounds += peer.rounds;
                known.error = known.error.take().or(peer.error);
            }
            None => total.devices.push(peer),
        }
    }
}

impl RequestHandler {
    /// Returns the status of a path.
    ///
    /// # Errors
    /// `NotFound` if the path does not exist, and index errors.
    pub fn path_status(&self, project: &OpenProject<'_>, path: &DrivePath) -> Result<PathStatus> {
        let drive = &*project.drive;
        let node = match drive.resolve(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Self::unsaved_path_status(drive, path, error);
            }
            node => node?,
        };
        let locks = drive.locks().covering(node.id)?.into_iter();
        let locks = locks.map(|lock| LockResponse {
            user: lock.user,
            shared: lock.shared,
            expires: rfc3339(lock.expires),
        });

        let residency = drive.contents().residency(&node)?;
        let (local_state, _) = drive.local_state(&node)?;
        let uploads = match project.remote_session() {
            Some(session) => session.pusher.uploads().list(node.id)?,
            None => Vec::new(),
        };
        let state = match (local_state, uploads.first().map(|upload| upload.state)) {
            (LocalState::NotStored, _) => NOT_STORED,
            (_, Some(_)) if node.is_folder() => "Has files that are not on the server yet",
            (_, Some(UploadState::Paused)) => "Not on the server yet: paused",
            (_, Some(UploadState::BehindPaused)) => {
                "Not on the server yet: waits for a paused file"
            }
            (_, Some(_)) => "Not on the server yet",
            (LocalState::OnlineOnly, None) => "Online-only",
            (LocalState::Partial, None) => "Partly on this device",
            (LocalState::Pending, None) => "Has changes that are not on the server yet",
            (LocalState::BeingWritten | LocalState::Available, None) => "Available on this device",
        };
        let availability = LocalAvailability {
            local_bytes: residency.bytes,
            local_percent: percent_of(residency.bytes, node.size_bytes()),
            local_ranges: residency.ranges,
        };

        let held_by = drive.host_names(&node)?;
        let versions = if project.remote_session().is_some() {
            None
        } else if path.is_root() {
            Some(1)
        } else {
            let versions = drive.history().versions(path)?;
            Some(versions.last().map_or(0, |last| last.number))
        };

        let transfers = match project.remote_session() {
            Some(session) => Some(self.transfers_at(Some(&node_target(session, node.id)))?),
            None => None,
        };

        Ok(PathStatus::Stored(Box::new(StoredPath {
            path: path.to_string(),
            state: state.to_owned(),
            here: node.is_file().then_some(availability),
            held_by,
            versions,
            locks: locks.collect(),
            fetches: fetches::status(drive, node.id),
            transfers,
            node: NodeResponse::from_node(&node),
        })))
    }

    /// Returns the status of a new file that could not be stored, or the error `not_found` if
    /// `path` is not such a file.
    fn unsaved_path_status(
        drive: &Drive,
        path: &DrivePath,
        not_found: Error,
    ) -> Result<PathStatus> {
        let unsaved = drive.unsaved().list();
        let found = unsaved.into_iter().find(|(id, _)| {
            drive
                .path_of(*id)
                .is_ok_and(|unsaved_path| unsaved_path == *path)
        });
        let Some((_, reason)) = found else {
            return Err(not_found);
        };
        Ok(PathStatus::Unsaved {
            path: path.to_string(),
            state: NOT_STORED.to_owned(),
            reason,
        })
    }
}

/// Formats a count as the start of a sentence, such as "3 changes are".
fn changes_are(count: u64) -> String {
    if count == 1 {
        "1 change is".to_owned()
    } else {
        format!("{count} changes are")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_push_gives_every_reason() {
        let open_files = ["/home/log".to_owned()];
        combine_failures(Vec::new(), &open_files).expect("the response lists the open files");

        let failures = vec![
            Error::new(ErrorKind::NoSpace, "home: full"),
            Error::unavailable("team: timed out"),
        ];
        let error = combine_failures(failures, &open_files).expect_err("the push has failed");
        assert_eq!(error.kind(), ErrorKind::NoSpace);
        assert_eq!(
            error.message(),
            "home: full; team: timed out; still open: /home/log"
        );
    }
}
