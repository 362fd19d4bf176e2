//! The author of a change, as shown in events, versions and deleted files.

use larder_rest_proto::ChangeAuthor;
use larder_store::catalog::Author;

/// Converts an author to its API representation.
pub(crate) fn change_author(Author { user, device }: Author) -> ChangeAuthor {
    ChangeAuthor { user, device }
}
