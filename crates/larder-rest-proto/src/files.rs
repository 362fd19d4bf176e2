//! Files and folders of a project, and their locks.

use larder_core::NodeKind;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, Type};

/// The words for [`FileType`].
const TYPES: [&str; 4] = ["file", "folder", "symlink", "special"];

/// The type of an entry in a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileType {
    /// An ordinary file.
    #[default]
    File,
    /// A folder.
    Folder,
    /// A symbolic link.
    Symlink,
    /// A device, a pipe or a socket, which only a mount can use.
    #[serde(other)]
    Special,
}

impl FileType {
    /// Returns its word in JSON.
    pub fn word(self) -> &'static str {
        TYPES[self as usize]
    }

    /// Returns the type of a node.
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
    ObjectBuilder::new().schema_type(Type::String).enum_values(Some(TYPES))
}

/// A file or a folder.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct FileEntry {
    /// The id in the project. It stays the same when the file or folder gets another path.
    pub id: String,
    /// The path in the project, such as `Photos/beach.jpg`.
    pub path: String,
    /// The last name of the path; empty for the project itself.
    pub name: String,
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// The number of entries in a folder. It is null for a file, and while the server does not know it.
    pub items: Option<usize>,
    /// The size of all files in and below a folder, in bytes. Only the description of one present folder with
    /// up to 20,000 files and folders has it; otherwise it is null.
    pub total_size: Option<u64>,
    /// The BLAKE3 hash of the content. It is null for a folder, and if the server does not know it: some
    /// seconds after a change of a file with more than some 100 KiB, or longer if it is large; and for a file
    /// with more than 1 TiB of holes. For a content that only a device has, it is the one that the device has
    /// reported.
    pub hash: Option<String>,
    /// The media type that the name stands for; null for a folder.
    pub mime_type: Option<String>,
    /// When the content changed.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// It grows with each change. A change can require it with `if_version`.
    pub version: u64,
    /// The permissions of the caller: `read`, `write`.
    pub permissions: Vec<String>,
    /// The user who has locked it; null if none has.
    pub locked_by: Option<String>,
    /// How much of the content is at the server: `available`, `partial` or `online-only`. A device has the
    /// rest.
    pub residency: String,
    /// The devices that have the content, if one of them published the file.
    pub held_by: Vec<HoldingDevice>,
    /// The devices of the caller whose rules always keep it. They may not have fetched it yet. It is missing
    /// if there are none, and in events.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub on_devices: Vec<PinningDevice>,
}

/// A device that has the content of a file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct HoldingDevice {
    /// The id of the device.
    pub device_id: String,
    /// Its name; empty if it was removed.
    pub name: String,
    /// True if the file can be read from it now.
    pub online: bool,
    /// When the server last received something from it; null if that is not known.
    #[schema(format = DateTime)]
    pub last_seen_at: Option<String>,
}

/// A device whose rules always keep a file.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PinningDevice {
    /// The id of the device.
    pub id: String,
    pub name: String,
}

/// The locks that were ended.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EndedLocks {
    /// The first 2,000 or so, and fewer if their paths are long.
    pub locks: Vec<EndedLock>,
}

/// A lock that was ended.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct EndedLock {
    /// The user who held it.
    pub user: String,
    /// When it would have ended by itself.
    #[schema(format = DateTime)]
    pub until: String,
    /// The file or folder that it was on.
    pub path: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn words_are_those_that_types_become() {
        let kinds = [NodeKind::File, NodeKind::Folder, NodeKind::Symlink, NodeKind::Fifo];
        assert_eq!(json!(kinds.map(FileType::from_kind)), json!(TYPES));
        assert_eq!(kinds.map(|kind| FileType::from_kind(kind).word()), TYPES);
    }
}
