//! The owners that a mount shows, and those of new files. It must never store the number of a user on another
//! machine, unless both machines share their accounts: on the server, it may be that of someone else.
//!
//! See `docs/decisions/0430-in-a-mount-of-a-project-the-role-decides.md`.

use crate::FuseOptions;
use fuser::FileAttr;
use larder_core::Node;
use larder_drive::{Actor, NewMode};

/// The permission of the group to read.
const GROUP_READS: u16 = 0o040;
/// The permission of the group to write.
const GROUP_WRITES: u16 = 0o020;

/// The owners that a mount shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owners {
    /// Those that are stored. The kernel checks permissions.
    Stored,
    /// The same, but the group of the server's user may change what belongs to that user, whatever the mode:
    /// files that came through other doors.
    Shared { uid: u32, gid: u32 },
    /// This user and group own everything, and the kernel checks nothing.
    Mounter { uid: u32, gid: u32 },
}

impl Owners {
    /// Returns the owners for a mount that this process makes.
    pub(crate) fn from_options(options: &FuseOptions) -> Self {
        let (uid, gid) = own_ids();
        if options.default_permissions { Self::Stored } else { Self::Mounter { uid, gid } }
    }

    /// Returns the owners for a mount that root makes for this process.
    pub(crate) fn shared() -> Self {
        let (uid, gid) = own_ids();
        Self::Shared { uid, gid }
    }

    /// Returns true if the kernel checks owners, modes and ACLs.
    pub(crate) fn are_checked(self) -> bool {
        !matches!(self, Self::Mounter { .. })
    }

    /// Returns the attributes of a stored node as the mount shows them.
    pub(crate) fn shown(self, stat: FileAttr) -> FileAttr {
        match self {
            Self::Shared { uid, gid } if (stat.uid, stat.gid) == (uid, gid) => {
                // Who may write in a folder has to enter it, too.
                let enters = if stat.kind == fuser::FileType::Directory { 0o010 } else { 0 };
                FileAttr { perm: stat.perm | GROUP_READS | GROUP_WRITES | enters, ..stat }
            }
            Self::Stored | Self::Shared { .. } => stat,
            Self::Mounter { uid, gid } => FileAttr { uid, gid, ..stat },
        }
    }

    /// Returns the actor and the mode for a new node in `folder`. `root` is that of the drive.
    pub(crate) fn of_new(self, actor: &Actor, mode: NewMode, folder: &Node, root: &Node) -> (Actor, NewMode) {
        match self {
            // Otherwise, the members of the group could not change each other's files.
            Self::Shared { uid, gid }
                if folder.gid == gid && (folder.uid == uid || folder.mode & GROUP_WRITES != 0) =>
            {
                let actor = Actor { gid, ..actor.clone() };
                // A umask such as 077 keeps files private.
                let widened = if mode.umask & GROUP_READS == 0 { GROUP_WRITES } else { 0 };
                (actor, NewMode { umask: mode.umask & !widened, ..mode })
            }
            Self::Stored | Self::Shared { .. } => (actor.clone(), mode),
            // Like files that arrive over the REST API.
            Self::Mounter { .. } => (Actor { uid: root.uid, gid: root.gid, ..actor.clone() }, mode),
        }
    }
}

fn own_ids() -> (u32, u32) {
    (rustix::process::getuid().as_raw(), rustix::process::getgid().as_raw())
}
