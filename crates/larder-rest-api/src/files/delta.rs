//! A change to a file or folder, in the form that clients send.

use larder_rest_proto::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The kind of change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    /// Creates a file.
    Add,
    /// Replaces the content of a file.
    Update,
    /// Deletes a file, or a folder with its contents.
    Delete,
    /// Renames or moves a file or folder.
    Rename,
    /// Creates a folder.
    Mkdir,
    /// Copies a file, or a folder with its contents.
    Copy,
    /// Takes back the move that has brought a file or folder here from another project.
    UndoMove,
}

/// The wire names of the [`Operation`] variants.
const OPERATIONS: [&str; 7] = [
    "add",
    "update",
    "delete",
    "rename",
    "mkdir",
    "copy",
    "undo_move",
];

/// What to do if a file or folder already exists at the new path.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OnConflict {
    /// The change is rejected.
    #[default]
    Fail,
    /// The existing one becomes an earlier version, or moves to the deleted files.
    Replace,
    /// The new one gets a different name.
    KeepBoth,
}

/// The wire names of the [`OnConflict`] variants.
const ON_CONFLICT: [&str; 3] = ["fail", "replace", "keep_both"];

/// A change to a file or folder.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileChange {
    #[schema(schema_with = operation)]
    pub(super) op: Operation,
    /// The path in the project.
    pub(super) path: String,
    /// Only for `add` and `mkdir`: the ID of the folder, in which case `path` is only a name. The
    /// change is rejected if the folder was deleted or has left the project.
    pub(super) parent_id: Option<String>,
    /// The new path, for `rename` and `copy`.
    pub(super) to: Option<String>,
    /// The ID or name of the destination project, if the new path is in another project.
    pub(super) to_project: Option<String>,
    /// What to do if the new path is taken: reject the change (`fail`, the default), replace the
    /// existing file (`replace`), or give the new file a name such as `plan (2).txt` (`keep_both`).
    /// `mkdir` never replaces a folder: with `replace`, it keeps the existing one.
    #[schema(schema_with = on_conflict)]
    pub(super) on_conflict: Option<OnConflict>,
    /// Whether to create any missing parent folders of the new path.
    pub(super) parents: Option<bool>,
    /// Reject the change unless the file or folder has this version. Not allowed for `add` and
    /// `mkdir`.
    pub(super) if_version: Option<u64>,
    /// Only for `delete`: reject the change unless the file or folder has this `change_token`.
    pub(super) if_change_token: Option<u64>,
    /// The entire content in base64, for `add` and `update`.
    pub(super) content: Option<String>,
    /// A fully received upload to use instead of `content`. It must have been started with
    /// `publish` set to false, and this change completes it.
    pub(super) upload_id: Option<String>,
    /// The modification time, for `add` and `update`. Defaults to the time of the change.
    pub(super) modified_at: Option<String>,
}

fn operation() -> ObjectBuilder {
    words::one_of(&OPERATIONS)
}

fn on_conflict() -> ObjectBuilder {
    words::one_of_or_null(&ON_CONFLICT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn wire_names_match_the_serialized_values() {
        use Operation::{Add, Copy, Delete, Mkdir, Rename, UndoMove, Update};
        assert_eq!(
            json!([Add, Update, Delete, Rename, Mkdir, Copy, UndoMove]),
            json!(OPERATIONS)
        );
        assert_eq!(
            json!([OnConflict::Fail, OnConflict::Replace, OnConflict::KeepBoth]),
            json!(ON_CONFLICT)
        );
    }
}
