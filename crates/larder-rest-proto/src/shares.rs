//! Share links.

use crate::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of access that a share link grants.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShareKind {
    /// Read the file, or everything in the folder.
    #[default]
    Read,
    /// Upload files to the folder without seeing its contents.
    Upload,
    /// Read everything in the folder, and upload files to it.
    Both,
}

impl ShareKind {
    /// Returns true if visitors can view the shared file or folder.
    pub fn allows_read(self) -> bool {
        self != ShareKind::Upload
    }

    /// Returns true if visitors can upload files.
    pub fn allows_upload(self) -> bool {
        self != ShareKind::Read
    }
}

/// A share link.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct Share {
    /// The share link ID: 16 hexadecimal digits.
    pub id: String,
    /// The project ID.
    pub project: String,
    /// The current path of the shared file or folder. Empty for the whole project, and null if the
    /// target was deleted.
    pub path: Option<String>,
    /// Where the target was last, if `path` is null. Only the link's creator gets this, and only
    /// while the history has the target.
    #[serde(default)]
    pub former_path: Option<String>,
    /// True if the target is a folder.
    pub is_folder: bool,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::share_kind)]
    pub kind: ShareKind,
    /// The member who created the link. The link only works while this user has write access to the
    /// project.
    pub by: String,
    /// When the link was created.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// When the link expires. If null, the link is valid until it is removed.
    #[schema(format = DateTime)]
    pub expires: Option<String>,
    /// True if the link requires a password.
    pub password: bool,
    /// The number of downloads remaining, or null if unlimited.
    pub downloads: Option<u64>,
    /// The total number of files that visitors can upload, or null if uploads are not allowed.
    pub files: Option<u64>,
    /// The total size of the files that visitors can upload in bytes, or null if uploads are not
    /// allowed.
    pub upload_bytes: Option<u64>,
    /// The link as a URL, or as a path if the server does not know its public URL. Because it
    /// contains the secret token, it is only returned to its creator, and only with credentials
    /// that may create links. Otherwise null.
    pub link: Option<String>,
    /// True if the link does not work at the moment, because its target is deleted, it has expired
    /// or has no downloads left, the login that made it was removed, or its creator may no longer
    /// share.
    #[serde(default)]
    pub inactive: bool,
    /// How many shared photos in the link's folder its guests no longer see, because the originals
    /// were deleted, edited or moved to another project.
    #[serde(default)]
    pub withdrawn: u64,
    /// How many times the link has been opened.
    pub opened: u64,
    /// When the link was last opened, or null if never.
    #[schema(format = DateTime)]
    pub last_opened_at: Option<String>,
}

/// A request to create a share link.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewShare {
    /// The path of the file or folder to share. An empty string shares the whole project.
    pub path: String,
    #[schema(schema_with = words::share_kind_or_null)]
    pub kind: Option<ShareKind>,
    /// When the link expires: an RFC 3339 time, or a duration such as `7d`. Defaults to 30 days.
    /// Null makes the link valid until it is removed.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>)]
    pub expires: Option<Option<String>>,
    /// The password required to open the link, 8 to 1,024 bytes.
    pub password: Option<String>,
    /// The maximum number of downloads.
    pub downloads: Option<u64>,
    /// The total number of files that visitors can upload. Defaults to 10,000.
    pub files: Option<u64>,
    /// The total size of the files that visitors can upload in bytes. Defaults to 10 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_bytes: Option<u64>,
    /// If true, creates a one-time link to a file. The file is deleted after one download or at
    /// `expires`, which is one hour from now if it is omitted or null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parcel: Option<bool>,
    /// Confirms that the link may show files that guests have added through an upload-only link.
    /// Without it, such a request fails with the code `uploads-would-be-readable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reveal_uploads: Option<bool>,
}

/// A request to update a share link. Omitted fields are left unchanged.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ShareUpdate {
    #[schema(schema_with = words::share_kind_or_null)]
    pub kind: Option<ShareKind>,
    /// When the link expires, as for a new link. Null makes the link valid until it is removed.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>)]
    pub expires: Option<Option<String>>,
    /// The password required to open the link, 8 to 1,024 bytes. Null removes the password.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<String>)]
    pub password: Option<Option<String>>,
    /// The number of downloads remaining. Null removes the limit.
    #[serde(
        default,
        deserialize_with = "words::given",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = Option<u64>)]
    pub downloads: Option<Option<u64>>,
    /// The total number of files that visitors can upload.
    pub files: Option<u64>,
    /// The total size of the files that visitors can upload in bytes.
    pub upload_bytes: Option<u64>,
    /// Confirms that the link may show files that guests have added through an upload-only link.
    /// Without it, such a request fails with the code `uploads-would-be-readable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reveal_uploads: Option<bool>,
}

/// A newly created share link.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct CreatedShare {
    /// The share link as it appears in lists.
    #[serde(flatten)]
    pub share: Share,
    /// The secret token, which is also part of the link.
    pub token: String,
}
