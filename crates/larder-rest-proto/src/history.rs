//! Listing and restoring earlier versions and deleted files, and undoing changes.

use crate::files::{FileEntry, FileType, file_type};
use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use utoipa::ToSchema;

/// The author of a change. The names are those in use when the change was made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangeAuthor {
    /// The user name, or null if unknown.
    pub user: Option<String>,
    /// The name of the device or app password. Null for a browser, and `server` for a change made
    /// on the server's machine.
    pub device: Option<String>,
}

/// Formats the user and device, for example `anna (laptop)`. Empty if both are unknown.
impl Display for ChangeAuthor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.user, &self.device) {
            (Some(user), Some(device)) => write!(f, "{user} ({device})"),
            (Some(name), None) | (None, Some(name)) => f.write_str(name),
            (None, None) => Ok(()),
        }
    }
}

/// One version in the history of a path.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct FileVersion {
    /// The version number, starting at 1 for the oldest. Numbers may change when old versions are
    /// deleted.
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
    /// True if this version stopped being current because it was deleted, and not because another
    /// file replaced it.
    pub deleted: bool,
    /// The number of versions just before this one that the server has thinned out, because its
    /// disk was nearly full.
    #[serde(default)]
    #[schema(required = true)]
    pub thinned_before: u64,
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
    /// Restores the version that was current at this time. A folder is restored with the contents
    /// it had then. If both `number` and `at` are omitted, the most recent earlier version is
    /// restored.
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
    /// The number of direct children that a folder had. Null for a file, or if there were more than
    /// 10,000.
    pub items: Option<u64>,
    /// When the content was last modified.
    #[schema(format = DateTime)]
    pub modified_at: String,
    /// When it was deleted.
    #[schema(format = DateTime)]
    pub deleted_at: String,
    /// Set if the entry was not deleted, but moved to another project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub moved_out: Option<MovedOut>,
    /// Who deleted it.
    #[serde(default)]
    #[schema(required = true)]
    pub by: ChangeAuthor,
}

/// Where a file or folder has gone that was moved to another project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MovedOut {
    /// The new address, `PROJECT/PATH`. Null if the caller is not a member of that project, in
    /// which case the caller may restore the entry.
    pub to: Option<String>,
}

/// The result of restoring a file or folder. The counts are 0 if an earlier request with the same
/// `Idempotency-Key` completed the restore but was then interrupted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoredFile {
    /// The file or folder after the restore.
    pub file: FileEntry,
    /// The number of files and folders that came back, including `file` itself.
    pub restored: u64,
    /// The number of existing files that got their earlier content, including `file` itself.
    pub reverted: u64,
    /// The number of files and folders inside it that stay deleted, because they were deleted at
    /// other times.
    pub skipped: u64,
    /// The number of paths inside it that could not be restored.
    pub problem_count: u64,
    /// The first few paths that could not be restored.
    pub problems: Vec<RestoreProblem>,
    /// When the restore started. To take it back, undo the caller's changes from `started_at` to
    /// `finished_at`.
    #[schema(format = DateTime)]
    pub started_at: String,
    /// When the restore finished.
    #[schema(format = DateTime)]
    pub finished_at: String,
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

/// A path that a restore or an undo had to skip.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreProblem {
    /// The path, or the last path of a deleted file.
    pub path: String,
    /// The cause of the error. See `ErrorCode`.
    #[serde(default)]
    #[schema(required = true)]
    pub code: String,
    /// Why the path was skipped.
    pub message: String,
}

/// Selects the changes to take back.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangesToUndo {
    /// Only changes since this time.
    #[schema(format = DateTime)]
    pub since: String,
    /// Only changes until this time.
    #[schema(format = DateTime)]
    pub until: Option<String>,
    /// Only changes by the user with this name.
    pub by: Option<String>,
    /// Only changes made on the device with this name. An empty name selects changes made in a
    /// browser.
    pub device: Option<String>,
    /// Only changes at or under this path.
    pub path: Option<String>,
    /// Report what would happen, and change nothing.
    #[serde(default)]
    pub preview: bool,
}

/// What an undo has done, or what it would do. A folder that is restored, moved or removed in one
/// step counts once, whatever it contains.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UndoResult {
    /// The start of the period. It is later than requested if the history does not go back that
    /// far.
    #[schema(format = DateTime)]
    pub since: String,
    /// The number of deleted files and folders that come back.
    pub restored: u64,
    /// The number of files that get their earlier content.
    pub reverted: u64,
    /// The number of files and folders that only get their earlier path.
    pub moved: u64,
    /// The number of new files and folders that are deleted.
    pub removed: u64,
    /// Up to 1,000 of these changes.
    pub changes: Vec<UndoneChange>,
    /// The number of files and folders that are skipped, usually because they have been changed
    /// again since.
    pub problem_count: u64,
    /// Up to 1,000 of the skipped files and folders.
    pub problems: Vec<RestoreProblem>,
}

/// One file or folder that an undo changes.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UndoneChange {
    /// What happens.
    pub action: UndoAction,
    /// The path after the undo, or the path that is removed.
    pub path: String,
    /// The path before the undo, if the file or folder is moved.
    pub from: Option<String>,
}

/// What an undo does to a file or folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UndoAction {
    /// A deleted file or folder comes back.
    Restore,
    /// A file gets its earlier content, and its earlier path if it was moved too.
    Revert,
    /// A file or folder gets its earlier path.
    Move,
    /// A new file or folder is deleted.
    Remove,
}

/// The result of permanently deleting the earlier versions of a file.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct PurgedVersions {
    /// The number of versions that were deleted.
    pub purged: u64,
    /// The number of listed versions that remain, because they belong to other files that had this
    /// path and were deleted or moved.
    pub kept: u64,
}
