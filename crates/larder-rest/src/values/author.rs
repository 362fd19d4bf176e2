//! Describes who made a change. Events, versions and deleted files use it.

use larder_store::catalog::Author;
use serde::Serialize;
use utoipa::ToSchema;

/// Who made a change, with the names of that time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct ChangeAuthor {
    /// The name of the user; null if that is not known.
    pub(crate) user: Option<String>,
    /// The name of the device or app password; null for a browser. `server` is the machine of the server.
    pub(crate) device: Option<String>,
}

impl From<Author> for ChangeAuthor {
    fn from(Author { user, device }: Author) -> Self {
        Self { user, device }
    }
}
