//! Describes who made a change. Events, versions and deleted files use it.

use larder_messages::ChangeAuthor;
use larder_store::catalog::Author;

/// Returns the author as answers name one.
pub(crate) fn change_author(Author { user, device }: Author) -> ChangeAuthor {
    ChangeAuthor { user, device }
}
