//! The answers to `status` and `push`. A new field needs a default, because the command and the process that
//! answers may be of different releases.

use super::fetches::{self, Transfers};
use super::handlers::Operator;
use super::json_path;
use super::limits::LimitsAnswer;
use crate::clock::tick;
use crate::copy::status::CopyAnswer;
use crate::remote::session::RemoteSession;
use crate::time::rfc3339;
use larder_core::{DrivePath, Error, ErrorKind, Node, NodeId, NodeKind, Result, Timestamp};
use larder_drive::{LocalState, SeenBy};
use larder_policy::transfer::percent_of;
use larder_remote::PeersStatus;
use larder_sync::PublishStatus;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum time in which `larder admin push` learns whether changes can be sent.
const RUSH_WAIT: Duration = Duration::from_secs(2);
/// Maximum time in which `larder admin push` sends the changes of a mount whose process died. Meanwhile, it
/// has the data directory locked, so the project cannot be mounted again.
const ALONE_WAIT: Duration = Duration::from_secs(600);
/// State of a file that could not be stored.
const NOT_STORED: &str = "Not stored";

/// The state of a drive.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusAnswer {
    /// A long-running process has the drive open.
    pub running: bool,
    /// Its id.
    pub pid: Option<u32>,
    /// Its URL, if it listens.
    pub url: Option<String>,
    /// The URL under which others reach it, if its operator has said that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_url: Option<String>,
    /// The fingerprint of its certificate, if it uses TLS.
    pub fingerprint: Option<String>,
    /// When that certificate ends; `None` if that is later than a [`Timestamp`] can be, in 2262.
    pub certificate_end: Option<String>,
    #[serde(serialize_with = "json_path::all_shown")]
    pub mounts: Vec<PathBuf>,
    /// The number of entries that each mount hides in the folder below it; `None` if no mount hides any.
    pub hidden: Option<BTreeMap<String, usize>>,
    #[serde(serialize_with = "json_path::shown")]
    pub data: PathBuf,
    /// Allocated bytes of all files.
    pub used_bytes: u64,
    /// Deleted files that the history still has are among these bytes, as always without a quota.
    pub with_deleted: bool,
    /// Bytes that can still be stored.
    pub available_bytes: u64,
    /// Files, folders and others, also deleted ones that the history still has.
    pub nodes: u64,
    /// The server of a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServerAnswer>,
    /// The changes that a mirror has not sent to its server yet.
    pub not_sent: Option<UnsentChanges>,
    /// Why a mirror refuses changes for now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refuses_changes: Option<String>,
    /// The local folder that a mirror publishes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published: Option<PublishStatus>,
    /// The peers of a mirror, and from where its chunks have come.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<PeersStatus>,
    /// Files that could not be stored, with reasons; `None` if there are none.
    pub not_stored: Option<Vec<String>>,
    /// Says which segments of the log are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_segments: Option<String>,
    /// The copy of the drive in a bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyAnswer>,
    pub limits: LimitsAnswer,
    /// The fetches of a mirror.
    #[serde(flatten)]
    pub transfers: Option<Transfers>,
}

/// The server of a mirror. `limits` says why it cannot be reached.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerAnswer {
    pub url: String,
    /// When the mirror last had all of its changes, if that was since the start.
    pub synced: Option<String>,
}

/// Changes that a mirror has not sent to its server yet, and what became of others.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnsentChanges {
    pub changes: u64,
    /// Why they wait.
    pub trouble: Option<String>,
    /// Bytes sent since the start.
    pub sent_bytes: u64,
    /// Changes that the server refused since the start, and that were resolved.
    pub refused: u64,
    /// The conflicts among them that were recorded.
    pub conflicts: u64,
    /// Files and folders that went into a recovery folder.
    pub recovered: u64,
}

/// The answer to `larder admin push`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PushAnswer {
    /// The changes that are not sent yet.
    #[serde(flatten)]
    pub unsent: UnsentChanges,
    /// As in [`StatusAnswer`].
    pub not_stored: Option<Vec<String>>,
}

/// The state of a path.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum PathStatus {
    /// It exists.
    Stored(Box<StoredPath>),
    /// A new file that could not be stored, and so exists in its mount only.
    Unsaved {
        path: String,
        state: String,
        /// Why it could not be stored.
        why: String,
    },
}

/// The state of a path that exists.
#[derive(Debug, Serialize, Deserialize)]
pub struct StoredPath {
    #[serde(flatten)]
    pub node: NodeAnswer,
    pub path: String,
    /// Its state, in the words that users read.
    pub state: String,
    /// The local part of a file.
    #[serde(flatten)]
    pub here: Option<LocalPart>,
    /// The names of the devices that have published it.
    #[serde(default)]
    pub held_by: Vec<String>,
    /// Number of its versions, the present one included.
    pub versions: u64,
    /// The locks that bind it.
    pub locks: Vec<LockAnswer>,
    /// Fetches at and below it.
    #[serde(flatten)]
    pub transfers: Option<Transfers>,
}

/// The part of a file that is on this device.
#[derive(Debug, Serialize, Deserialize)]
pub struct LocalPart {
    /// Its bytes.
    pub here_bytes: u64,
    /// Its share of the file; 100 only if all of it is here.
    pub here_percent: u64,
    /// Number of contiguous ranges.
    pub here_ranges: u64,
}

/// A lock on a path.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockAnswer {
    /// The user who holds the lock.
    pub user: String,
    /// Others may hold one, too.
    pub shared: bool,
    /// When it expires.
    pub until: String,
}

/// The attributes of a file or folder.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeAnswer {
    pub id: u64,
    /// The type of the node, in the words that users read.
    pub kind: String,
    pub size_bytes: u64,
    /// Its mode in octal digits.
    pub mode: String,
    /// When its content changed.
    pub modified: String,
    /// When anything of it changed.
    pub changed: String,
}

impl NodeAnswer {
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

impl Operator {
    /// Returns the state of the drive.
    pub fn status(&self) -> Result<StatusAnswer> {
        let usage = self.drive().quota().usage_seen_by(SeenBy::Payer)?;
        let daemon = self.daemon();
        let tls = daemon.and_then(|daemon| daemon.tls.as_ref());
        let certificate_end = tls.and_then(|tls| tls.validity()).map(|validity| validity.end);
        Ok(StatusAnswer {
            running: daemon.is_some(),
            pid: daemon.map(|_| std::process::id()),
            url: daemon.and_then(|daemon| daemon.url.clone()),
            public_url: daemon.and_then(|daemon| daemon.public_url.clone()),
            fingerprint: tls.map(|tls| tls.fingerprint()),
            certificate_end: certificate_end.filter(|end| *end < Timestamp(i64::MAX)).map(rfc3339),
            mounts: daemon.map(|daemon| daemon.mounts.list()).unwrap_or_default(),
            hidden: daemon.and_then(|daemon| daemon.mounts.hidden()),
            data: self.opened().data().to_owned(),
            used_bytes: usage.used_bytes,
            with_deleted: self.drive().quota().counts_deleted(),
            available_bytes: usage.available_bytes,
            nodes: usage.nodes,
            server: self.opened().sync().map(|sync| ServerAnswer {
                url: sync.server().to_owned(),
                synced: sync.synced_at().map(rfc3339),
            }),
            not_sent: self.not_sent()?,
            refuses_changes: self.opened().sync().and_then(RemoteSession::id_trouble),
            published: self.opened().sync().and_then(RemoteSession::published),
            peers: self.opened().sync().and_then(RemoteSession::peers),
            not_stored: self.not_stored(),
            missing_segments: self.opened().store.missing_segments(),
            copy: CopyAnswer::read(self.opened()),
            limits: self.limits(None)?,
            transfers: fetches::transfers(self.drive(), NodeId::ROOT),
        })
    }

    /// Returns the files that could not be stored, with reasons, or `None` if there are none.
    fn not_stored(&self) -> Option<Vec<String>> {
        let line = |(id, why): (NodeId, String)| match self.drive().path_of(id) {
            Ok(path) => format!("{path}: {why}"),
            Err(_) => why,
        };
        let lines: Vec<String> = self.drive().unsaved().list().into_iter().map(line).collect();
        (!lines.is_empty()).then_some(lines)
    }

    fn not_sent(&self) -> Result<Option<UnsentChanges>> {
        let Some(sync) = self.opened().sync() else { return Ok(None) };
        let status = sync.pusher.status()?;
        Ok(Some(UnsentChanges {
            changes: status.entries,
            trouble: status.trouble,
            sent_bytes: status.sent_bytes,
            refused: status.resolved,
            conflicts: status.conflicts,
            recovered: status.recovered,
        }))
    }

    /// Sends the changes of a mirror now, and waits until all are sent, at most for `wait`. Without a mount,
    /// nothing is sent after this command, so it goes on as long as changes can be sent, at most for 10
    /// minutes.
    ///
    /// # Errors
    /// `Invalid` if the drive mirrors no server; `NoSpace` if files could not be stored on this device;
    /// `Unavailable` if changes are left after that time.
    pub fn push(&self, wait: Duration) -> Result<PushAnswer> {
        let sync = self
            .opened()
            .sync()
            .ok_or_else(|| Error::invalid("this is not a mount of a server's project"))?;
        if wait.is_zero() {
            // Sends now what would otherwise wait. `status` only reports.
            let started = tick();
            while sync.pusher.rush(RUSH_WAIT)? && self.daemon().is_none() {
                if tick().since(started) >= ALONE_WAIT {
                    let what = format!("{} not sent yet", changes(sync.pusher.status()?.entries));
                    let advice = "mount the project again, or run `larder admin push --wait`";
                    return Err(Error::unavailable(what).advise(advice));
                }
            }
        } else if !sync.pusher.wait(wait)? {
            let status = sync.pusher.status()?;
            if let Some(files) = self.not_stored() {
                let what = format!("not stored on this device, and not sent: {}", files.join("; "));
                return Err(Error::new(ErrorKind::NoSpace, what));
            }
            let why = status.trouble.unwrap_or_else(|| "timed out".into());
            return Err(Error::unavailable(format!("{} not sent: {why}", changes(status.entries))));
        }
        Ok(PushAnswer { unsent: self.not_sent()?.unwrap_or_default(), not_stored: self.not_stored() })
    }

    /// Returns the state of a path.
    ///
    /// # Errors
    /// `NotFound`; errors of the index.
    pub fn status_of(&self, path: &DrivePath) -> Result<PathStatus> {
        let drive = self.drive();
        let node = match drive.resolve(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return self.status_of_unsaved(path, error),
            node => node?,
        };
        let locks = drive.locks().covering(node.id)?.into_iter();
        let locks = locks.map(|lock| LockAnswer {
            user: lock.user,
            shared: lock.shared,
            until: rfc3339(lock.expires),
        });
        let here = drive.contents().residency(&node)?;
        let state = match drive.local_state(&node)?.0 {
            LocalState::NotStored => NOT_STORED,
            LocalState::OnlineOnly => "Online-only",
            LocalState::Partial => "Partly on this device",
            LocalState::BeingWritten | LocalState::Pending | LocalState::Available => {
                "Available on this device"
            }
        };
        let part = LocalPart {
            here_bytes: here.bytes,
            here_percent: percent_of(here.bytes, node.size_bytes()),
            here_ranges: here.ranges,
        };
        Ok(PathStatus::Stored(Box::new(StoredPath {
            path: path.to_string(),
            state: state.to_owned(),
            here: node.is_file().then_some(part),
            held_by: drive.held_by(&node)?,
            versions: if path.is_root() {
                1
            } else {
                drive.history().versions(path)?.last().map_or(0, |last| last.number)
            },
            locks: locks.collect(),
            transfers: fetches::transfers(drive, node.id),
            node: NodeAnswer::from_node(&node),
        })))
    }

    /// Returns the status of a new file that could not be stored; otherwise the error `missing`.
    fn status_of_unsaved(&self, path: &DrivePath, missing: Error) -> Result<PathStatus> {
        let unsaved = self.drive().unsaved().list().into_iter();
        let mut found = unsaved.filter(|(id, _)| self.drive().path_of(*id).is_ok_and(|at| at == *path));
        let Some((_, why)) = found.next() else { return Err(missing) };
        Ok(PathStatus::Unsaved { path: path.to_string(), state: NOT_STORED.to_owned(), why })
    }
}

/// Returns the beginning of a message about changes.
fn changes(count: u64) -> String {
    if count == 1 { "1 change is".to_owned() } else { format!("{count} changes are") }
}
