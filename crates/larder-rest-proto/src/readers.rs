//! Who can read a file or folder.

use crate::projects::{Invite, Member};
use crate::shares::Share;
use crate::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How a share link reaches a file or folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Reach {
    /// The link leads to the item itself.
    #[default]
    Item,
    /// The link shows a folder that contains the item.
    Above,
    /// The link shows a shared copy of the item, or of something in it.
    Copy,
    /// The link leads to something in the folder.
    Inside,
}

/// A working share link that reaches a file or folder.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct ReachingShare {
    /// The share link as it appears in lists. If it shows copies in a project that the caller
    /// cannot read, its `project` and `path` are those of an original.
    #[serde(flatten)]
    pub share: Share,
    #[serde(deserialize_with = "words::known")]
    #[schema(schema_with = words::reach)]
    pub reach: Reach,
    /// The paths of the originals whose copies the link shows, as far as they are the item or are
    /// in it. Incomplete if there are thousands.
    pub originals: Vec<String>,
}

/// Who can read a file or folder, or a part of it.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct Readers {
    /// The members of the project, sorted by name.
    pub members: Vec<Member>,
    /// The invitations to the project that are neither expired nor used up, oldest first.
    pub invites: Vec<Invite>,
    /// The working share links of all members: to the item, to folders above it, to copies, and to
    /// items inside it, in this order.
    pub links: Vec<ReachingShare>,
    /// The number of further links, which were left out because the paths are very long.
    pub omitted_links: u64,
    /// The users who are no members, but can read earlier versions in the history of a project that
    /// the item, or something in it, was moved from. Sorted by name. A file that was deleted there
    /// while one of the same name arrived here counts as moved.
    pub earlier_readers: Vec<String>,
    /// True if there is no invitation, no link that allows reading, and no earlier reader.
    pub members_only: bool,
}
