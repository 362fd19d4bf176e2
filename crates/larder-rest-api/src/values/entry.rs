//! Describes files and folders, for lists, search, the trash and events. A list looks for the lock of its
//! folder once, with `lock_over`, and not for each entry.

use super::pins::DevicePins;
use larder_core::{DrivePath, Name, Node, NodeId, NodeKind, ProjectNumber, Result, Role};
use larder_drive::{Drive, HeldStates, LocalState, Lock};
use larder_messages::{FileEntry, FileType, HoldingDevice, PinningDevice, time};
use larder_team::{Caller, ListedHolder, ProjectHandle, Team};
use std::cell::{Cell, OnceCell};

/// The permissions of a caller, by role.
const READ: &[&str] = &["read"];
const READ_AND_WRITE: &[&str] = &["read", "write"];
/// The most names that are read for the folders of an answer. They take some milliseconds.
const COUNTABLE_MAX: usize = 10_000;
/// The most entries that are read for the size of a folder. They take about 0.1 s.
const SUMMED_MAX: usize = 20_000;

/// Describes files as one caller sees them.
pub(crate) struct FileDescriber<'a> {
    drive: &'a Drive,
    user: &'a str,
    permissions: &'static [&'static str],
    /// Knows which devices have contents of the project.
    team: Option<&'a Team>,
    project: ProjectNumber,
    states: HeldStates,
    /// How many names may still be read to count the entries of folders.
    countable: Cell<usize>,
    /// The caller, unless the description is for all members.
    caller: Option<&'a Caller>,
    pins: OnceCell<DevicePins>,
}

impl<'a> FileDescriber<'a> {
    /// Describes files of the project that `caller` has entered.
    pub(crate) fn new(team: &'a Team, entered: &'a ProjectHandle, caller: &'a Caller) -> Self {
        let for_all = Self::for_all(team, &entered.drive, entered.number, entered.role);
        Self { user: &caller.user, caller: Some(caller), ..for_all }
    }

    /// Describes files of a project as all members with one role see them. `drive` has the files.
    pub(crate) fn for_all(team: &'a Team, drive: &'a Drive, project: ProjectNumber, role: Role) -> Self {
        let permissions = if role == Role::Viewer { READ } else { READ_AND_WRITE };
        Self { permissions, team: Some(team), project, ..Self::without_team(drive) }
    }

    /// Describes files with what a drive knows by itself, which may be the mirror of a device.
    pub(crate) fn without_team(drive: &'a Drive) -> Self {
        Self {
            drive,
            user: "",
            permissions: READ_AND_WRITE,
            team: None,
            project: ProjectNumber::HOME,
            states: HeldStates::default(),
            countable: Cell::new(COUNTABLE_MAX),
            caller: None,
            pins: OnceCell::new(),
        }
    }

    /// Describes the node at `path`.
    pub(crate) fn entry(&self, path: &DrivePath, node: &Node) -> Result<FileEntry> {
        let locks = self.drive.locks().covering(node.id)?;
        self.described(path, node, locks.first())
    }

    /// Does the same, with the size of all files below a folder.
    pub(crate) fn with_total_size(&self, path: &DrivePath, node: &Node) -> Result<FileEntry> {
        let total_size =
            if node.is_folder() { self.drive.tree().total_bytes(node.id, SUMMED_MAX)? } else { None };
        Ok(FileEntry { total_size, ..self.entry(path, node)? })
    }

    /// Returns a lock that covers everything in a folder, if there is one, for [`FileDescriber::member`].
    pub(crate) fn lock_over(&self, folder: NodeId) -> Result<Option<Lock>> {
        Ok(self.drive.locks().over(folder, self.user, 1)?.pop())
    }

    /// Describes an entry of a folder. `over` is a lock that covers the whole folder.
    pub(crate) fn member(&self, path: &DrivePath, node: &Node, over: Option<&Lock>) -> Result<FileEntry> {
        let own = self.drive.locks().on(node.id, self.user, 1);
        self.described(path, node, own.first().or(over))
    }

    fn described(&self, path: &DrivePath, node: &Node, lock: Option<&Lock>) -> Result<FileEntry> {
        let name = path.names().last().map(Name::to_text).unwrap_or_default().into_owned();
        let mime_type = node.is_file().then(|| media_type(&name).to_owned());
        let holders = self
            .team
            .map_or(Ok(Vec::new()), |team| team.holders().of_file(self.project, self.drive, node))?;
        let residency = match node.head().filter(|_| !holders.is_empty()) {
            Some(head) => self.states.get(self.drive.chunks(), head)?,
            None => LocalState::Available,
        };
        let hash = node.head().map(|head| self.drive.hashes().get(head)).transpose()?.flatten();
        Ok(FileEntry {
            id: node.id.to_string(),
            path: path.to_text(),
            name,
            kind: FileType::from_kind(node.kind),
            size: node.size_bytes(),
            items: self.items(node)?,
            total_size: None,
            hash: hash.map(|hash| hash.to_string()),
            mime_type,
            modified_at: time::rfc3339(node.mtime),
            version: node.version,
            permissions: self.permissions.iter().map(|&word| word.to_owned()).collect(),
            locked_by: lock.map(|lock| lock.user.clone()),
            residency: residency.word().to_owned(),
            held_by: holders.into_iter().map(holding_device).collect(),
            on_devices: self.on_devices(path, node.kind)?,
        })
    }

    fn on_devices(&self, path: &DrivePath, kind: NodeKind) -> Result<Vec<PinningDevice>> {
        let Some((team, caller)) = self.team.zip(self.caller) else { return Ok(Vec::new()) };
        if let Some(pins) = self.pins.get() {
            return Ok(pins.of_path(path, kind));
        }
        let pins = DevicePins::read(team, self.drive, caller)?;
        Ok(self.pins.get_or_init(|| pins).of_path(path, kind))
    }

    /// Returns the number of entries of a folder, if it can be counted in a short time.
    fn items(&self, node: &Node) -> Result<Option<usize>> {
        if !node.is_folder() || self.team.is_none() {
            return Ok(None);
        }
        // A large folder leaves some for those after it.
        let most = self.countable.get() / 2;
        let count = self.drive.listing().count_names(node.id, most)?;
        self.countable.set(self.countable.get() - count.unwrap_or(most).min(most));
        Ok(count)
    }
}

/// Returns the media type for the extension of `name`, as WebDAV does.
pub(crate) fn media_type(name: &str) -> &'static str {
    mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream")
}

fn holding_device(holder: ListedHolder) -> HoldingDevice {
    let ListedHolder { id, name, is_online, last_seen, .. } = holder;
    HoldingDevice { device_id: id, name, online: is_online, last_seen_at: last_seen.map(time::rfc3339) }
}
