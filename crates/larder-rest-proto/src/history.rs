//! Earlier versions and deleted files, and their restores.

use crate::files::{FileEntry, FileType, file_type};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use utoipa::ToSchema;

/// Who made a change, with the names of that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeAuthor {
    /// The name of the user; null if that is not known.
    pub user: Option<String>,
    /// The name of the device or app password; null for a browser. `server` is the machine of the server.
    pub device: Option<String>,
}

/// Names the user and the device, such as `anna (laptop)`. Empty if both are unknown.
impl Display for ChangeAuthor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.user, &self.device) {
            (Some(user), Some(device)) => write!(f, "{user} ({device})"),
            (one, other) => f.write_str(one.as_ref().or(other.as_ref()).map_or("", String::as_str)),
        }
    }
}

/// A state that a path had.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileVersion {
    /// Counts from 1, the oldest. It may change when old versions are deleted.
    pub number: u64,
    /// Its type.
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// When the content changed.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// When the path got this state. A restore with this time brings it back.
    #[schema(format = DateTime)]
    pub since: String,
    /// When the state ended; null for the present one.
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// True if it ended by deletion.
    pub deleted: bool,
    /// The present path of the file, if it was moved.
    pub now_at: Option<String>,
    /// Who made this version.
    #[serde(default)]
    #[schema(required = true)]
    pub by: ChangeAuthor,
}

/// A state to bring back.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VersionToRestore {
    /// The path that had it.
    pub path: String,
    /// Its number.
    pub number: Option<u64>,
    /// A time at which the path had it. A folder gets back what it contained then. Without a number and a
    /// time, the newest earlier state comes back.
    #[schema(format = DateTime)]
    pub at: Option<String>,
    /// The path that gets it, if that is another one.
    pub to: Option<String>,
}

/// A deleted file or folder.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct DeletedFile {
    /// For a restore. It is valid as long as the file is in the history.
    pub id: String,
    /// The path that it had.
    pub path: String,
    /// The last name of the path.
    pub name: String,
    /// Its type.
    #[serde(rename = "type")]
    #[schema(schema_with = file_type)]
    pub kind: FileType,
    /// The size in bytes; 0 for a folder.
    pub size: u64,
    /// How many files and folders were directly in a folder; null for a file, and for more than 10,000.
    pub items: Option<u64>,
    /// When the content changed.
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
    /// The file or folder as it is now.
    pub file: FileEntry,
    /// How many files and folders in it were restored with it. 0 if an earlier request with the same
    /// Idempotency-Key was interrupted, but had restored it.
    pub members: u64,
    /// How many others in it stay deleted.
    pub left: u64,
}

/// What was restored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredFiles {
    /// How many files and folders were restored, without those in these folders.
    pub restored: u64,
    /// How many others came back in these folders.
    pub members: u64,
    /// The paths of the first 1,000.
    pub paths: Vec<String>,
    /// The first 1,000 that could not be restored.
    pub problems: Vec<RestoreProblem>,
}

/// A deleted file that could not be restored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreProblem {
    /// The path that it had.
    pub path: String,
    /// The reason.
    pub what: String,
}

/// How many files were deleted again.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeletedAgain {
    /// Files and folders, without those in these folders.
    pub deleted: u64,
}
