//! Share links.

use crate::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of access that a share link gives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShareKind {
    /// Read the file, or everything in the folder.
    #[default]
    Read,
    /// Add files to the folder, without seeing what is in it.
    Upload,
    /// Read everything in the folder, and add files to it.
    Both,
}

impl ShareKind {
    /// Returns true if people see what the link opens.
    pub fn shows(self) -> bool {
        self != ShareKind::Upload
    }

    /// Returns true if people can add files.
    pub fn takes_files(self) -> bool {
        self != ShareKind::Read
    }
}

/// A share link.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Share {
    /// 16 hexadecimal digits.
    pub id: String,
    /// The id of the project.
    pub project: String,
    /// The present path of its target; empty for the whole project, null if the target was deleted.
    pub path: Option<String>,
    /// True if its target is a folder.
    pub is_folder: bool,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::share_kind)]
    pub kind: ShareKind,
    /// The member who made it. It opens nothing while this user may not change files of the project.
    pub by: String,
    /// When it was made.
    #[schema(format = DateTime)]
    pub made: String,
    /// When it ends; null if it lasts until it is removed.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// True if it asks for a password.
    pub password: bool,
    /// How many downloads are left; null without a limit.
    pub downloads: Option<u64>,
    /// How many files people can add in all; null if they can add none.
    pub files: Option<u64>,
    /// The link: a URL, or a path if the server does not know its public URL. It contains the secret, so only
    /// its maker gets it; null for others, and for a link of an earlier release.
    pub link: Option<String>,
    /// How often it was opened.
    pub opened: u64,
    /// When it was opened last; null if it never was.
    #[schema(format = DateTime)]
    pub last_opened_at: Option<String>,
}

/// A share link to make.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewShare {
    /// The file or folder in the project; an empty text for the whole project.
    pub path: String,
    #[schema(schema_with = words::share_kind_or_null)]
    pub kind: Option<ShareKind>,
    /// When it ends.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// The password that it asks for: 8 to 1,024 bytes.
    pub password: Option<String>,
    /// How many downloads it allows.
    pub downloads: Option<u64>,
    /// How many files people can add in all; 10,000 without it.
    pub files: Option<u64>,
    /// True for a link to a file that is deleted when the link ends: after one download, or at `expires`,
    /// which is in an hour without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parcel: Option<bool>,
}

/// Changes of a share link. Absent fields stay as they are.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareUpdate {
    #[schema(schema_with = words::share_kind_or_null)]
    pub kind: Option<ShareKind>,
    /// When it ends; null if it is to last until it is removed.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub expires: Option<Option<String>>,
    /// The password that it asks for, 8 to 1,024 bytes; null for none.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub password: Option<Option<String>>,
    /// How many more downloads it allows; null for no limit.
    #[serde(default, deserialize_with = "words::given", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub downloads: Option<Option<u64>>,
    /// How many files people can add in all.
    pub files: Option<u64>,
}

/// A new share link.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedShare {
    /// The entry, as in lists.
    #[serde(flatten)]
    pub share: Share,
    /// The secret, as in the link.
    pub token: String,
}
