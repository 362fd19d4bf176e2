//! Listing and restoring earlier versions and deleted files.

use crate::files::{FileEntry, FileType, file_type};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use utoipa::ToSchema;

/// The author of a change. The names are those in use when the change was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeAuthor {
    /// The user name, or null if unknown.
    pub user: Option<String>,
    /// The name of the device or app password. Null for a browser, and `server` for a change made on the
    /// server's machine.
    pub device: Option<String>,
}

/// Formats the user and device, for example `anna (laptop)`. Empty if both are unknown.
impl Display for ChangeAuthor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.user, &self.device) {
            (Some(user), Some(device)) => write!(f, "{user} ({device})"),
            (one, other) => f.write_str(one.as_ref().or(other.as_ref()).map_or("", String::as_str)),
        }
    }
}

/// One version in the history of a path.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileVersion {
    /// The version number, starting at 1 for the oldest. Numbers may change when old versions are deleted.
    pub number: u64,
    /// The type of the entry.
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// When the content was last modified.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// When this version became current. Pass this time to a restore to get the version back.
    #[schema(format = DateTime)]
    pub since: String,
    /// When this version stopped being current. Null for the current version.
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// True if this version stopped being current because it was deleted.
    pub deleted: bool,
    /// The current path of the file, if it has been moved.
    pub now_at: Option<String>,
    /// Who created this version.
    #[serde(default)]
    #[schema(required = true)]
    pub by: ChangeAuthor,
}

/// Selects the version to restore.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionToRestore {
    /// The path whose history contains the version.
    pub path: String,
    /// The version number.
    pub number: Option<u64>,
    /// Restores the version that was current at this time. A folder is restored with the contents it had
    /// then. If both `number` and `at` are omitted, the most recent earlier version is restored.
    #[schema(format = DateTime)]
    pub at: Option<String>,
    /// The destination path, to restore to a different location.
    pub to: Option<String>,
}

/// A deleted file or folder.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedFile {
    /// The ID to pass to a restore. It is valid for as long as the file remains in the history.
    pub id: String,
    /// The path before deletion.
    pub path: String,
    /// The last component of the path.
    pub name: String,
    /// The type of the entry.
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// The number of direct children that a folder had. Null for a file, or if there were more than 10,000.
    pub items: Option<u64>,
    /// When the content was last modified.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// When it was deleted.
    #[schema(format = DateTime)]
    pub deleted_at: String,
    /// Who deleted it.
    #[serde(default)]
    #[schema(required = true)]
    pub by: ChangeAuthor,
}

/// A file or folder that was restored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredFile {
    /// The file or folder after the restore.
    pub file: FileEntry,
    /// The number of files and folders that were restored inside it. This is 0 if an earlier request with the
    /// same `Idempotency-Key` completed the restore but was then interrupted.
    pub members: u64,
    /// The number of files and folders inside it that remain deleted.
    pub left: u64,
}

/// The result of restoring several files.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredFiles {
    /// The number of files and folders restored, not counting the contents of those folders.
    pub restored: u64,
    /// The number of files and folders restored inside those folders.
    pub members: u64,
    /// The first 1,000 restored paths.
    pub paths: Vec<String>,
    /// The first 1,000 entries that could not be restored.
    pub problems: Vec<RestoreProblem>,
}

/// A deleted file that could not be restored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreProblem {
    /// The path before deletion.
    pub path: String,
    /// The cause of the error. See `ErrorCode`.
    #[serde(default)]
    #[schema(required = true)]
    pub code: String,
    /// Why the restore failed.
    pub message: String,
}

/// The result of deleting restored files again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedAgain {
    /// The number of files and folders deleted, not counting the contents of those folders.
    pub deleted: u64,
}
