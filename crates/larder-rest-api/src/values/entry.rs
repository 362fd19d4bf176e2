//! Builds the descriptions of files and folders for listings, search results, the trash and events.
//!
//! A listing looks up its folder's lock once with `folder_lock`, rather than once per entry.

use super::pins::DevicePins;
use larder_core::{
    DrivePath, ManifestRoot, Name, Node, NodeId, NodeKind, ProjectNumber, Result, Role, Timestamp,
};
use larder_drive::{AvailabilityEstimator, Drive, LocalState, Lock, MediaInfo, is_clutter};
use larder_http::media_type;
use larder_rest_proto::{FileEntry, FileType, HoldingDevice, MediaDetails, PinningDevice, time};
use larder_services::{Caller, HostInfo, ProjectHandle, Services};
use std::cell::{Cell, OnceCell};
use std::hash::{DefaultHasher, Hash, Hasher};

/// The permissions of a caller, by role.
const READ: &[&str] = &["read"];
const READ_AND_WRITE: &[&str] = &["read", "write"];
/// Maximum number of names read per response to count the entries of folders. Reading that many
/// takes a few milliseconds.
const COUNT_BUDGET: usize = 10_000;
/// Maximum number of entries read to compute a folder's size. Reading that many takes about 0.1 s.
const MAX_SUMMED_ENTRIES: usize = 20_000;
/// Number of locks to look up. One is enough, because an entry names only one lock holder.
const LOCKS_PER_ENTRY: usize = 1;

/// Describes files as one caller sees them.
pub(crate) struct FileDescriber<'a> {
    drive: &'a Drive,
    user: &'a str,
    permissions: &'static [&'static str],
    /// Used to look up which devices host the project's content.
    services: Option<&'a Services>,
    project: ProjectNumber,
    availability: AvailabilityEstimator,
    /// The remaining budget of names to read for counting folder entries.
    count_budget: Cell<usize>,
    /// The caller, unless the description is for all members.
    caller: Option<&'a Caller>,
    pins: OnceCell<DevicePins>,
    /// True to omit the names of members and devices.
    is_for_guests: bool,
    /// The time at which to count the entries of folders. `None` means now.
    at: Option<Timestamp>,
}

impl<'a> FileDescriber<'a> {
    /// Creates a describer for `caller` in the project `handle`.
    pub(crate) fn new(
        services: &'a Services,
        handle: &'a ProjectHandle,
        caller: &'a Caller,
    ) -> Self {
        let for_all = Self::for_all(services, &handle.drive, handle.number, handle.role);
        Self {
            user: &caller.user,
            caller: Some(caller),
            ..for_all
        }
    }

    /// Creates a describer for the files in `drive` as every member with `role` sees them.
    pub(crate) fn for_all(
        services: &'a Services,
        drive: &'a Drive,
        project: ProjectNumber,
        role: Role,
    ) -> Self {
        let permissions = if role == Role::Viewer {
            READ
        } else {
            READ_AND_WRITE
        };
        Self {
            permissions,
            services: Some(services),
            project,
            ..Self::without_services(drive)
        }
    }

    /// Creates a describer for the guests of a share link.
    pub(crate) fn for_guests(
        services: &'a Services,
        drive: &'a Drive,
        project: ProjectNumber,
    ) -> Self {
        Self {
            is_for_guests: true,
            ..Self::for_all(services, drive, project, Role::Viewer)
        }
    }

    /// Creates a describer that only uses what the drive itself knows. The drive may be a device's
    /// mirror.
    pub(crate) fn without_services(drive: &'a Drive) -> Self {
        Self {
            drive,
            user: "",
            permissions: READ_AND_WRITE,
            services: None,
            project: ProjectNumber::HOME,
            availability: AvailabilityEstimator::default(),
            count_budget: Cell::new(COUNT_BUDGET),
            caller: None,
            pins: OnceCell::new(),
            is_for_guests: false,
            at: None,
        }
    }

    /// Makes the describer count the entries that folders had at a past time, if one is given.
    pub(crate) fn at(self, at: Option<Timestamp>) -> Self {
        Self { at, ..self }
    }

    /// Returns true if the caller can delete the described entries.
    pub(crate) fn may_delete(&self) -> bool {
        self.permissions == READ_AND_WRITE && !self.is_for_guests && self.at.is_none()
    }

    /// Describes the node at `path`.
    pub(crate) fn entry(&self, path: &DrivePath, node: &Node) -> Result<FileEntry> {
        let locks = self.drive.locks().covering(node.id)?;
        let mut entry = self.describe(path, node, locks.first())?;
        // Events have no caller. They omit a folder's token, because reading it can delay commits.
        if node.is_folder() && self.may_delete() && self.caller.is_some() {
            entry.change_token = current_change_token(self.drive, node);
        }
        Ok(entry)
    }

    /// Like `entry`, but also includes the total size of the files under a folder, and reads the
    /// metadata of a photo or video if it is still missing.
    pub(crate) fn with_total_size(&self, path: &DrivePath, node: &Node) -> Result<FileEntry> {
        self.drive.media().read_missing([node])?;
        let total_size = if node.is_folder() {
            self.drive.tree().total_bytes(node.id, MAX_SUMMED_ENTRIES)?
        } else {
            None
        };
        Ok(FileEntry {
            total_size,
            ..self.entry(path, node)?
        })
    }

    /// Returns a lock that covers everything in a folder, if there is one, for
    /// [`FileDescriber::child_entry`].
    pub(crate) fn folder_lock(&self, folder: NodeId) -> Result<Option<Lock>> {
        Ok(self
            .drive
            .locks()
            .inherited_from(folder, self.user, LOCKS_PER_ENTRY)?
            .pop())
    }

    /// Describes an entry of a folder. `inherited_lock` is a lock that covers the whole folder.
    pub(crate) fn child_entry(
        &self,
        path: &DrivePath,
        node: &Node,
        inherited_lock: Option<&Lock>,
    ) -> Result<FileEntry> {
        let node_locks = self
            .drive
            .locks()
            .on_node(node.id, self.user, LOCKS_PER_ENTRY);
        self.describe(path, node, node_locks.first().or(inherited_lock))
    }

    fn describe(&self, path: &DrivePath, node: &Node, lock: Option<&Lock>) -> Result<FileEntry> {
        let name = path
            .names()
            .last()
            .map(Name::to_text)
            .unwrap_or_default()
            .into_owned();
        let mime_type = node.is_file().then(|| media_type(&name).to_owned());

        let hosts = match self.services {
            Some(services) => services
                .hosts()
                .hosts_for_file(self.project, self.drive, node)?,
            None => Vec::new(),
        };
        let residency = match node.manifest_root() {
            Some(root) if !hosts.is_empty() => {
                self.availability.estimate(self.drive.chunks(), root)?
            }
            _ => LocalState::Available,
        };
        let hash = match node.manifest_root() {
            Some(root) => self.drive.hashes().get(root)?,
            None => None,
        };

        let (lock, hosts) = if self.is_for_guests {
            (None, Vec::new())
        } else {
            (lock, hosts)
        };
        Ok(FileEntry {
            id: node.id.to_string(),
            path: path.to_text(),
            name,
            kind: FileType::from_kind(node.kind),
            size: node.size_bytes(),
            items: self.count_items(node)?,
            total_size: None,
            hash: hash.map(|hash| hash.to_string()),
            mime_type,
            modified_at: time::rfc3339(node.mtime),
            version: node.version,
            change_token: if self.may_delete() {
                change_token(node, None)
            } else {
                None
            },
            permissions: self
                .permissions
                .iter()
                .map(|&name| name.to_owned())
                .collect(),
            locked_by: lock.map(|lock| lock.user.clone()),
            residency: residency.label().to_owned(),
            held_by: hosts.into_iter().map(describe_host).collect(),
            on_devices: self.on_devices(path, node.kind)?,
            media: self
                .drive
                .media()
                .get(node)?
                .filter(|info| *info != MediaInfo::default())
                .map(describe_media),
        })
    }

    fn on_devices(&self, path: &DrivePath, kind: NodeKind) -> Result<Vec<PinningDevice>> {
        let (Some(services), Some(caller)) = (self.services, self.caller) else {
            return Ok(Vec::new());
        };
        if let Some(pins) = self.pins.get() {
            return Ok(pins.devices_pinning(path, kind));
        }
        let pins = DevicePins::read(services, self.drive, caller)?;
        Ok(self.pins.get_or_init(|| pins).devices_pinning(path, kind))
    }

    /// Returns the number of entries in a folder, if they can be counted quickly.
    fn count_items(&self, node: &Node) -> Result<Option<usize>> {
        if !node.is_folder() || self.services.is_none() || self.drive.past_time().is_some() {
            return Ok(None);
        }
        // Spend at most half of the remaining budget, so that a large folder leaves some for later
        // ones.
        let limit = self.count_budget.get() / 2;
        let count = match self.at {
            None => self.drive.listing().count_names(node.id, limit)?,
            Some(time) => {
                let page = self
                    .drive
                    .history()
                    .list_at(node.id, time, None, limit.max(1))?;
                let listed = page
                    .entries
                    .iter()
                    .filter(|entry| !is_clutter(entry.name.as_bytes()));
                let has_more = page.next.is_some();
                if has_more { None } else { Some(listed.count()) }
            }
        };

        // A folder that was too large to count has used up the whole limit.
        let spent = count.unwrap_or(limit).min(limit);
        self.count_budget.set(self.count_budget.get() - spent);
        Ok(count)
    }
}

/// Returns [`FileEntry::change_token`], or `None` for a folder without its `folder_token` from
/// [`Drive::change_tokens`].
///
/// A version would not do, because a file that an editor saves by a rename is a new node, which
/// often has the same version as the old one.
pub(crate) fn change_token(node: &Node, folder_token: Option<u64>) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    node.id.hash(&mut hasher);
    if node.is_folder() {
        folder_token?.hash(&mut hasher);
    } else {
        node.manifest_root()
            .map(ManifestRoot::digest)
            .hash(&mut hasher);
    }

    // JavaScript would round a larger number.
    Some(hasher.finish() % (1 << f64::MANTISSA_DIGITS))
}

/// Like [`change_token`], but reads a folder's token, which can fail on a full disk.
pub(crate) fn current_change_token(drive: &Drive, node: &Node) -> Option<u64> {
    let mut folder_token = None;
    if node.is_folder() {
        folder_token = drive.change_tokens(&[node.id]).ok()?.pop();
    }
    change_token(node, folder_token)
}

fn describe_media(info: MediaInfo) -> MediaDetails {
    let mut taken_at = info.taken_at.map(time::rfc3339);
    if info.is_local_time {
        // The camera recorded no time zone, so do not mark the time as UTC.
        taken_at = taken_at.map(|text| text.replace('Z', ""));
    }
    let (width, height) = info.dimensions.unzip();
    MediaDetails {
        taken_at,
        width,
        height,
        camera: info.camera,
    }
}

fn describe_host(host: HostInfo) -> HoldingDevice {
    let HostInfo {
        id,
        name,
        is_online,
        last_seen,
        ..
    } = host;
    HoldingDevice {
        device_id: id,
        name,
        online: is_online,
        last_seen_at: last_seen.map(time::rfc3339),
    }
}
