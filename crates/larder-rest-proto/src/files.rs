//! Files and folders of a project, and their locks.

use larder_core::NodeKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, Type};

/// The JSON values of [`FileType`], in the order of its variants.
const FILE_TYPE_NAMES: [&str; 4] = ["file", "folder", "symlink", "special"];

/// The type of an entry in a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileType {
    /// A regular file.
    #[default]
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Symlink,
    /// A device file, pipe or socket. These can only be used through a mount.
    #[serde(other)]
    Special,
}

impl FileType {
    /// Returns the string that represents this type in JSON.
    pub fn as_str(self) -> &'static str {
        FILE_TYPE_NAMES[self as usize]
    }

    /// Returns the file type for a node of the given kind.
    pub fn from_kind(kind: NodeKind) -> Self {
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

pub(crate) fn file_type() -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::String)
        .enum_values(Some(FILE_TYPE_NAMES))
}

/// A file or a folder.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct FileEntry {
    /// The ID within the project. It does not change when the file or folder is moved or renamed.
    pub id: String,
    /// The path in the project, such as `Photos/beach.jpg`.
    pub path: String,
    /// The last component of the path. Empty for the project root.
    pub name: String,
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// The number of entries in a folder. Null for a file, or if the server does not know the count
    /// yet.
    pub items: Option<usize>,
    /// The total size of all files in a folder and its subfolders, in bytes. Only set when you
    /// request the metadata of a single folder in its current state, and the folder holds at most
    /// 20,000 files and folders. Null otherwise.
    pub total_size: Option<u64>,
    /// The BLAKE3 hash of the content. Null for a folder, or if the server does not know the hash.
    /// For files above roughly 100 KiB, the hash becomes available a few seconds after a change, or
    /// later for large files. Files with more than 1 TiB of holes have no hash. For device-hosted
    /// content, this is the hash that the device reported.
    pub hash: Option<String>,
    /// The media type, derived from the file name. Null for a folder.
    pub mime_type: Option<String>,
    /// When the content was last modified.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// Increases with every change. Pass it as `if_version` to make a change conditional.
    pub version: u64,
    /// Changes when the entry is replaced, and with a file's content or anything below a folder.
    /// Pass it as `if_change_token` to make a deletion conditional. Only set if the caller may
    /// write, and not for the folders in events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub change_token: Option<u64>,
    /// The caller's permissions: `read`, `write`.
    pub permissions: Vec<String>,
    /// The user who holds a lock on this entry, or null if it is not locked.
    pub locked_by: Option<String>,
    /// How much of the content is stored on the server: `available`, `partial` or `online-only`.
    /// The rest is hosted on a device.
    pub residency: String,
    /// The devices that host the content, if the file was published from a device.
    pub held_by: Vec<HoldingDevice>,
    /// The caller's devices whose sync rules pin this entry. They may not have downloaded it yet.
    /// Omitted if there are none, and in events.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub on_devices: Vec<PinningDevice>,
    /// The metadata of a photo or video. It becomes available a few seconds after a change, or
    /// immediately when you sort by `taken_at` or request the metadata of a single file. Omitted
    /// otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub media: Option<MediaDetails>,
}

/// The metadata of a photo or video. A field is null if the file does not contain it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MediaDetails {
    /// When it was taken, such as `2019-07-11T12:00:00Z`. If the camera recorded no time zone, this
    /// is the camera's local time, without the `Z`.
    pub taken_at: Option<String>,
    /// The width in pixels, when shown upright.
    pub width: Option<u32>,
    /// The height in pixels, when shown upright.
    pub height: Option<u32>,
    /// The camera's make and model.
    pub camera: Option<String>,
}

/// A device that hosts the content of a file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HoldingDevice {
    /// The device ID.
    pub device_id: String,
    /// The device name. Empty if the device was removed.
    pub name: String,
    /// True if the file can currently be read from this device.
    pub online: bool,
    /// When the server last heard from the device, or null if unknown.
    #[schema(format = DateTime)]
    pub last_seen_at: Option<String>,
}

/// A device whose sync rules pin a file, so that the device always keeps it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PinningDevice {
    /// The device ID.
    pub id: String,
    pub name: String,
}

/// The locks that were released.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleasedLocks {
    /// The released locks, limited to about the first 2,000, or fewer if their paths are long.
    pub locks: Vec<ReleasedLock>,
}

/// A lock that was released.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ReleasedLock {
    /// The user who held the lock.
    pub user: String,
    /// When the lock would have expired.
    #[schema(format = DateTime)]
    pub expires: String,
    /// The path of the file or folder that was locked.
    pub path: String,
}
