//! Describes files and folders, for lists, search, the trash and events. A list looks for the lock of its
//! folder once, with `lock_over`, and not for each entry.

use super::pins::{DevicePins, PinningDevice};
use super::time;
use larder_core::{DrivePath, Name, Node, NodeId, NodeKind, ProjectNumber, Result, Role};
use larder_drive::{Drive, HeldStates, LocalState, Lock};
use larder_team::{Caller, ListedHolder, ProjectHandle, Team};
use serde::Serialize;
use std::cell::{Cell, OnceCell};
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, Type};

/// The permissions of a caller, by role.
const READ: &[&str] = &["read"];
const READ_AND_WRITE: &[&str] = &["read", "write"];
/// The most names that are read for the folders of an answer. They take some milliseconds.
const COUNTABLE_MAX: usize = 10_000;
/// The most entries that are read for the size of a folder. They take about 0.1 s.
const SUMMED_MAX: usize = 20_000;
/// The words for [`FileType`].
const TYPES: [&str; 4] = ["file", "folder", "symlink", "special"];

/// The type of an entry in a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FileType {
    File,
    Folder,
    Symlink,
    /// A device, a pipe or a socket, which only a mount can use.
    Special,
}

impl FileType {
    pub(crate) fn from_kind(kind: NodeKind) -> Self {
        match kind {
            NodeKind::File => FileType::File,
            NodeKind::Folder => FileType::Folder,
            NodeKind::Symlink => FileType::Symlink,
            NodeKind::CharDevice | NodeKind::BlockDevice | NodeKind::Fifo | NodeKind::Socket => {
                FileType::Special
            }
        }
    }
}

/// A file or a folder.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct FileEntry {
    /// The id in the project. It stays the same when the file or folder gets another path.
    id: String,
    /// The path in the project, such as `Photos/beach.jpg`.
    path: String,
    /// The last name of the path; empty for the project itself.
    name: String,
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    kind: FileType,
    /// The size in bytes; 0 for a folder.
    size: u64,
    /// The number of entries in a folder. It is null for a file, and while the server does not know it.
    items: Option<usize>,
    /// The size of all files in and below a folder, in bytes. Only the description of one present folder with
    /// up to 20,000 files and folders has it; otherwise it is null.
    total_size: Option<u64>,
    /// The BLAKE3 hash of the content. It is null for a folder, and if the server does not know it: some
    /// seconds after a change of a file with more than some 100 KiB, or longer if it is large; and for a file
    /// with more than 1 TiB of holes. For a content that only a device has, it is the one that the device has
    /// reported.
    hash: Option<String>,
    /// The media type that the name stands for; null for a folder.
    mime_type: Option<String>,
    /// When the content changed.
    #[schema(format = DateTime)]
    modified_at: String,
    /// It grows with each change. A change can require it with `if_version`.
    version: u64,
    /// The permissions of the caller: `read`, `write`.
    permissions: Vec<String>,
    /// The user who has locked it; null if none has.
    locked_by: Option<String>,
    /// How much of the content is at the server: `available`, `partial` or `online-only`. A device has the
    /// rest.
    residency: String,
    /// The devices that have the content, if one of them published the file.
    held_by: Vec<HoldingDevice>,
    /// The devices of the caller whose rules always keep it. They may not have fetched it yet. It is missing
    /// if there are none, and in events.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    on_devices: Vec<PinningDevice>,
}

/// A device that has the content of a file.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct HoldingDevice {
    /// The id of the device.
    device_id: String,
    /// Its name; empty if it was removed.
    name: String,
    /// True if the file can be read from it now.
    online: bool,
    /// When the server last received something from it; null if that is not known.
    #[schema(format = DateTime)]
    last_seen_at: Option<String>,
}

impl From<ListedHolder> for HoldingDevice {
    fn from(holder: ListedHolder) -> Self {
        let ListedHolder { id, name, is_online, last_seen, .. } = holder;
        Self { device_id: id, name, online: is_online, last_seen_at: last_seen.map(time::rfc3339) }
    }
}

pub(crate) fn file_type() -> ObjectBuilder {
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(TYPES))
}

/// Describes files as one caller sees them.
pub(crate) struct FileDescriber<'a> {
    drive: &'a Drive,
    user: &'a str,
    permissions: &'static [&'static str],
    /// Knows which devices have contents of the project.
    team: &'a Team,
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
        let countable = Cell::new(COUNTABLE_MAX);
        Self {
            drive,
            user: "",
            permissions,
            team,
            project,
            states: HeldStates::default(),
            countable,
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
        let holders = self.team.holders().of_file(self.project, self.drive, node)?;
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
            held_by: holders.into_iter().map(HoldingDevice::from).collect(),
            on_devices: self.on_devices(path, node.kind)?,
        })
    }

    fn on_devices(&self, path: &DrivePath, kind: NodeKind) -> Result<Vec<PinningDevice>> {
        let Some(caller) = self.caller else { return Ok(Vec::new()) };
        if let Some(pins) = self.pins.get() {
            return Ok(pins.of_path(path, kind));
        }
        let pins = DevicePins::read(self.team, self.drive, caller)?;
        Ok(self.pins.get_or_init(|| pins).of_path(path, kind))
    }

    /// Returns the number of entries of a folder, if it can be counted in a short time.
    fn items(&self, node: &Node) -> Result<Option<usize>> {
        if !node.is_folder() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_are_those_that_types_become() {
        let kinds = [NodeKind::File, NodeKind::Folder, NodeKind::Symlink, NodeKind::Fifo];
        assert_eq!(json!(kinds.map(FileType::from_kind)), json!(TYPES));
    }
}
