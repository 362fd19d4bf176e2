//! The interface through which a mount moves files between its projects.

use larder_core::{NodeId, ProjectNumber, Result};
use larder_drive::{Actor, MoveRequest};

/// Moves files between the projects of a mount.
pub trait ProjectMover: Send + Sync {
    /// Moves a file or folder, and returns its node in the destination. Both drives must show the
    /// result on return. Returns `None` if nothing has changed, and the program has to copy the
    /// files.
    ///
    /// # Errors
    /// The errors of a rename. After `Unavailable`, the outcome is unknown.
    fn move_entry(&self, moved: &MountMove) -> Result<Option<NodeId>>;
}

/// A rename between two projects of a mount.
pub struct MountMove {
    /// The user who renames.
    pub actor: Actor,
    /// The source.
    pub from: ProjectNumber,
    /// The destination.
    pub to: ProjectNumber,
    /// What to move, and where.
    pub request: MoveRequest,
    /// The node that has the new name now.
    pub replaced: Option<NodeId>,
    /// True if the source is a file with another hard link, and so has to be copied.
    pub has_other_names: bool,
}
