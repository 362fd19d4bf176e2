//! Lists versions and deleted entries, and restores them, for `larder versions`, `deleted` and `restore`.
//! `larder-drive` does the work. The REST API has answers of its own, in `larder-rest`.

use super::page;
use super::protocol::{ControlReply, ControlRequest, encoded};
use crate::actor;
use crate::drive::open_drive::OpenDrive;
use crate::time::rfc3339;
use larder_core::{DrivePath, Error, Name, Node, NodeId, NodeKind, Result, Timestamp, hex};
use larder_drive::{DeletedEntry, Drive, RestorePoint, VersionEntry};
use larder_store::catalog::{Author, Deleted};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::HashMap;

/// The most bytes of present paths in a list of versions. A path can take 512 KiB.
const PATHS_MAX_BYTES: usize = 64 << 20;

/// The most deleted entries in an answer through a mount, which has room for 64 KiB.
const LISTED_IN_MOUNT_MAX: usize = 100;

/// The fields that all answers about a node have in common.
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

/// A version of a path.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VersionAnswer {
    /// The node in that version.
    #[serde(flatten)]
    pub node: NodeAnswer,
    /// Its number, the oldest first.
    pub version: u64,
    /// The time at which it ended; `None` for the present one.
    pub until: Option<String>,
    /// It ended by deletion.
    pub deleted: bool,
    /// It is the present one.
    pub current: bool,
    /// The present path of the node, if it is another one.
    pub now_at: Option<String>,
    /// Who made it. On a device, only the server knows that.
    pub by: Author,
}

/// The answer to `larder restore`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreAnswer {
    #[serde(flatten)]
    pub node: NodeAnswer,
    pub path: String,
    /// The path that was to be restored.
    pub from: String,
    /// Files and folders that were restored with it.
    pub members: u64,
    /// Others in it that stay deleted.
    pub left: u64,
}

/// A page of the entries that were deleted from a folder.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletedAnswer {
    /// The folder.
    pub path: String,
    pub deleted: Vec<GoneAnswer>,
    /// The cursor of the next page.
    pub next: Option<String>,
}

/// A file or folder that was deleted.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GoneAnswer {
    #[serde(flatten)]
    pub node: NodeAnswer,
    /// The name that it had.
    pub name: String,
    /// When it was deleted.
    pub deleted: String,
    /// Who deleted it.
    pub by: Author,
}

/// Executes a request about versions or deleted files, for someone who may read the nodes for which
/// `may_read` returns true.
///
/// # Errors
/// `Denied` for any other request; errors of the request.
pub fn execute(drive: &Drive, request: ControlRequest, may_read: &dyn Fn(&Node) -> bool) -> Result<Value> {
    match request {
        ControlRequest::Versions { path } => encoded(versions(drive, &DrivePath::parse(path)?, may_read)),
        ControlRequest::Restore { path, version, at_ns, to } => {
            let to = to.map(DrivePath::parse).transpose()?;
            encoded(restore(drive, &DrivePath::parse(path)?, chosen(version, at_ns), to.as_ref()))
        }
        ControlRequest::Deleted { path, after, limit } => {
            encoded(deleted(drive, &DrivePath::parse(path)?, after.as_deref(), limit))
        }
        _ => Err(Error::denied("only the owner of the drive may do that").advise("run this with `sudo`")),
    }
}

/// Answers a request that came through a mount, from a user who may write to `node`. Such a user may undo
/// changes there, and nothing else. `may_read` says which nodes the user may read.
pub fn answer_in(drive: &Drive, node: NodeId, request: &[u8], may_read: &dyn Fn(&Node) -> bool) -> Vec<u8> {
    let answer = serde_json::from_slice(request)
        .map_err(|e| Error::invalid("unknown command").with_source(e))
        .and_then(|request| {
            let (mut request, is_there) = within(drive, node, request)?;
            check_readable(drive, &mut request, is_there, may_read)?;
            execute(drive, request, may_read)
        });
    serde_json::to_vec(&ControlReply::from_outcome(answer)).expect("strings and numbers serialize to JSON")
}

/// Returns `request` if it concerns only `node`, which must have its path. If nothing has the path, returns
/// false with it, and `node` must be the nearest folder above.
fn within(drive: &Drive, node: NodeId, mut request: ControlRequest) -> Result<(ControlRequest, bool)> {
    let refused = |what: &str| Err(Error::denied(what).advise("run this with `sudo`"));
    let (path, restores) = match &mut request {
        ControlRequest::Deleted { path, limit, .. } => {
            *limit = (*limit).min(LISTED_IN_MOUNT_MAX);
            (path, false)
        }
        ControlRequest::Versions { path } => (path, false),
        ControlRequest::Restore { path, to: None, .. } => (path, true),
        ControlRequest::Restore { .. } => return refused("only root may restore to another path"),
        // `execute` refuses them.
        _ => return Ok((request, true)),
    };
    let mut at = DrivePath::parse(path.clone())?;
    let mut is_there = true;
    let found = loop {
        match (drive.resolve(&at), at.split().map(|(above, _)| above)) {
            (Ok(found), _) => break found,
            (Err(_), Some(above)) => at = above,
            (Err(error), None) => return Err(error),
        }
        is_there = false;
    };
    if found.id != node {
        return refused("this is not the place of the command");
    }
    if restores && is_there && found.is_folder() {
        // It may contain files that only others may change.
        return refused("only root may restore in a folder that still exists, except for single files");
    }
    Ok((request, is_there))
}

/// Refuses what a user may not read. The history of a path has all nodes that ever had it, and who may write
/// in a folder can move the private files of others away from there, and back from the history as own ones.
fn check_readable(
    drive: &Drive,
    request: &mut ControlRequest,
    is_there: bool,
    may_read: &dyn Fn(&Node) -> bool,
) -> Result<()> {
    let is_allowed = match request {
        ControlRequest::Restore { path, version, at_ns, .. } => {
            let path = DrivePath::parse(path.clone())?;
            let state = drive.history().state_to_restore(&path, chosen(*version, *at_ns))?;
            let is_as_of_time = at_ns.is_some();
            // Otherwise, the user could give the path another history in the meantime.
            *version = Some(state.number);
            *at_ns = None;
            if state.node.is_folder() {
                // A deleted one comes back with its owners and modes. A copy would have new ones.
                state.node.nlink == 0 && !is_as_of_time
            } else {
                may_read(&state.node)
            }
        }
        ControlRequest::Deleted { path, .. } if !is_there => {
            let states = drive.history().versions(&DrivePath::parse(path.clone())?)?;
            states.iter().all(|state| may_read(&state.node))
        }
        _ => true,
    };
    if is_allowed {
        return Ok(());
    }
    Err(Error::denied("this may contain what only others may read").advise("run this with `sudo`"))
}

/// Lists the versions of a path that `may_read` allows.
///
/// # Errors
/// Returns the errors of `History::versions`; `Invalid` for more than 64 MiB of present paths.
pub fn versions(
    drive: &Drive,
    path: &DrivePath,
    may_read: &dyn Fn(&Node) -> bool,
) -> Result<Vec<VersionAnswer>> {
    let mut paths: HashMap<NodeId, Option<String>> = HashMap::new();
    let mut left_bytes = PATHS_MAX_BYTES;
    let mut listed = Vec::new();
    for state in drive.history().versions(path)?.into_iter().filter(|state| may_read(&state.node)) {
        let now_at = || drive.history().moved_to(&state, path).map(|now| now.to_string());
        let now_at = paths.entry(state.node.id).or_insert_with(now_at).clone();
        let rest = left_bytes.checked_sub(now_at.as_ref().map_or(0, String::len));
        left_bytes = rest.ok_or_else(|| Error::invalid("the versions have too many long paths to list"))?;
        let by = drive.history().author_at(state.since)?;
        listed.push(VersionAnswer { by, now_at, ..version(&state) });
    }
    Ok(listed)
}

/// Returns the version to restore: by number or by time; without either, the newest one that is not current.
pub fn chosen(number: Option<u64>, at_ns: Option<i64>) -> RestorePoint {
    match (number, at_ns) {
        (Some(number), _) => RestorePoint::Version(number),
        (None, Some(at_ns)) => RestorePoint::At(Timestamp(at_ns)),
        (None, None) => RestorePoint::Latest,
    }
}

/// Restores a version.
///
/// # Errors
/// Returns the errors of `History::restore`.
pub fn restore(
    drive: &Drive,
    path: &DrivePath,
    which: RestorePoint,
    to: Option<&DrivePath>,
) -> Result<RestoreAnswer> {
    let restored = drive.history().restore(&actor::server(), path, which, to)?;
    Ok(RestoreAnswer {
        node: NodeAnswer::from_node(&restored.node),
        path: restored.path.to_string(),
        from: path.to_string(),
        members: restored.members,
        left: restored.left,
    })
}

/// Lists a page of the entries that were deleted from a folder.
///
/// # Errors
/// `Invalid` for a `limit` out of bounds or a malformed cursor in `after`; errors of `History::deleted_in`.
pub fn deleted(drive: &Drive, path: &DrivePath, after: Option<&str>, limit: usize) -> Result<DeletedAnswer> {
    page::check_limit(limit)?;
    let after = after.map(read_place).transpose()?;
    let found = drive.history().deleted_in(path, after.as_ref(), limit)?;
    Ok(DeletedAnswer {
        path: path.to_string(),
        deleted: found.entries.iter().map(|entry| gone(drive, entry)).collect::<Result<_>>()?,
        next: found.next.as_ref().map(written_place),
    })
}

/// Deletes for good what was deleted at or below `path`, or in all projects without one. Returns how many
/// files and folders that were, without those in deleted folders.
///
/// # Errors
/// `NotFound` if nothing was deleted there; `Invalid` on a device; errors of the store.
pub fn purge(opened: &OpenDrive, path: Option<&DrivePath>) -> Result<usize> {
    if opened.sync().is_some() {
        let what = "this is a mount of a server's project";
        return Err(Error::invalid(what).advise("run this on the machine of the server"));
    }
    let Some(path) = path else { return opened.team()?.drives().purge_deleted(&actor::server()) };
    match opened.drive.history().purge_deleted_in(&actor::server(), path)? {
        0 => Err(Error::not_found(format!("nothing was deleted at {path}"))
            .advise("`larder deleted FOLDER` lists what was deleted there")),
        count => Ok(count),
    }
}

fn gone(drive: &Drive, entry: &DeletedEntry) -> Result<GoneAnswer> {
    let name = entry.gone.name.to_string();
    let deleted = rfc3339(entry.gone.at);
    let by = drive.history().author_at(entry.gone.at)?;
    Ok(GoneAnswer { node: NodeAnswer::from_node(&entry.node), name, deleted, by })
}

fn version(entry: &VersionEntry) -> VersionAnswer {
    VersionAnswer {
        node: NodeAnswer::from_node(&entry.node),
        version: entry.number,
        until: entry.until.map(rfc3339),
        deleted: entry.deleted,
        current: entry.until.is_none(),
        ..VersionAnswer::default()
    }
}

impl NodeAnswer {
    /// Describes a node.
    pub fn from_node(node: &Node) -> Self {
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

/// Returns the cursor of a deleted entry: time, node, and name. The name is in hexadecimal, as it may
/// not be UTF-8.
fn written_place(gone: &Deleted) -> String {
    format!("{}.{}.{}", gone.at.0, gone.node.0, hex::digits(gone.name.as_bytes()))
}

fn read_place(text: &str) -> Result<Deleted> {
    let read = || {
        let mut parts = text.splitn(3, '.');
        let at = parts.next()?;
        let node = parts.next()?;
        let name = parts.next()?;
        Some(Deleted {
            parent: NodeId::ROOT,
            name: Name::new(hex::bytes(name)?).ok()?,
            node: NodeId(node.parse().ok()?),
            at: Timestamp(at.parse().ok()?),
            had_others: false,
        })
    };
    read().ok_or_else(|| page::unknown_position(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_positions_survive_a_round_trip() {
        let name = Name::new(&b"a.\xff b"[..]).expect("the name is valid");
        let gone =
            Deleted { parent: NodeId::ROOT, name, node: NodeId(7), at: Timestamp(-5), had_others: false };
        assert_eq!(read_place(&written_place(&gone)).expect("the position is read"), gone);
        for bad in ["", "1.2", "1.2.", "1.2.zz", "1.2.616", "x.2.61", "1.2.61\u{e9}"] {
            assert!(read_place(bad).is_err(), "{bad}");
        }
    }
}
