//! A change of a file or folder, as clients send it.

use larder_messages::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa::openapi::schema::ObjectBuilder;

/// The operation of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Operation {
    /// Creates a file.
    Add,
    /// Replaces the content of a file.
    Update,
    /// Deletes a file, or a folder with its contents.
    Delete,
    /// Gives a file or folder another path.
    Rename,
    /// Creates a folder.
    Mkdir,
    /// Copies a file, or a folder with its contents.
    Copy,
}

/// The words for [`Operation`].
const OPERATIONS: [&str; 6] = ["add", "update", "delete", "rename", "mkdir", "copy"];

/// What happens to a file or folder that already has the path of a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OnConflict {
    /// The change is refused.
    #[default]
    Fail,
    /// It becomes an earlier version, or goes to the deleted files.
    Replace,
    /// The new one gets another name.
    KeepBoth,
}

/// The words for [`OnConflict`].
const ON_CONFLICT: [&str; 3] = ["fail", "replace", "keep_both"];

/// A change of a file or folder.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct FileChange {
    #[schema(schema_with = operation)]
    pub(super) op: Operation,
    /// The path in the project.
    pub(super) path: String,
    /// The new path, for `rename` and `copy`.
    pub(super) to: Option<String>,
    /// The id or the name of another project, in which the new path is.
    pub(super) to_project: Option<String>,
    /// What happens if the new path is taken: the change is refused (`fail`, also without this field), the
    /// new file replaces the other one (`replace`), or it gets a name such as `plan (2).txt` (`keep_both`). A
    /// new folder of `mkdir` replaces none: `replace` keeps the one that is there.
    #[schema(schema_with = on_conflict)]
    pub(super) on_conflict: Option<OnConflict>,
    /// True to create the folders above the new path that do not exist.
    pub(super) parents: Option<bool>,
    /// Refuse the change if the file or folder has another version. Not for `add` and `mkdir`.
    pub(super) if_version: Option<u64>,
    /// The whole content in base64, for `add` and `update`.
    pub(super) content: Option<String>,
    /// In place of `content`, an upload whose bytes have all arrived. It was started with `publish` set to
    /// false, and ends with this change.
    pub(super) upload_id: Option<String>,
    /// The time of modification, for `add` and `update`. Without it, the time of the change.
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
    fn words_are_those_that_values_become() {
        use Operation::{Add, Copy, Delete, Mkdir, Rename, Update};
        assert_eq!(json!([Add, Update, Delete, Rename, Mkdir, Copy]), json!(OPERATIONS));
        assert_eq!(json!([OnConflict::Fail, OnConflict::Replace, OnConflict::KeepBoth]), json!(ON_CONFLICT));
    }
}
