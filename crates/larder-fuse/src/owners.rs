//! Determines the owners that a mount shows, and the owners of new files. A uid from one machine
//! must never be stored on another unless they share accounts, because on the server it may belong
//! to someone else.
//!
//! See `docs/decisions/0430-roles-control-mount-access.md`.

use crate::FuseOptions;
use fuser::FileAttr;
use larder_core::Node;
use larder_drive::{Actor, NewMode};

/// The group read permission bit.
const GROUP_READ: u16 = 0o040;
/// The group write permission bit.
const GROUP_WRITE: u16 = 0o020;
/// The group search permission bit of a folder.
const GROUP_SEARCH: u16 = 0o010;
/// The write permission bits of the owner, the group and others.
const ANY_WRITE: u16 = 0o222;

/// The owners that a mount shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owners {
    /// The stored owners. The kernel checks permissions.
    Stored,
    /// Like `Stored`, but files owned by the server's user are writable by that user's group,
    /// unless they have no write bit. These are the files that came through other frontends.
    Shared { uid: u32, gid: u32 },
    /// Everything appears to belong to the mounting user and group, and the kernel checks no
    /// permissions.
    Mounter { uid: u32, gid: u32 },
}

impl Owners {
    /// Returns the owners for a mount that this process makes.
    pub(crate) fn from_options(options: &FuseOptions) -> Self {
        let (uid, gid) = own_ids();
        if options.default_permissions {
            Self::Stored
        } else {
            Self::Mounter { uid, gid }
        }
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
    pub(crate) fn apply(self, stat: FileAttr) -> FileAttr {
        match self {
            Self::Shared { uid, gid } if (stat.uid, stat.gid) == (uid, gid) => {
                let added = if stat.kind == fuser::FileType::Directory {
                    // Writing in a folder also requires search permission.
                    GROUP_READ | GROUP_WRITE | GROUP_SEARCH
                } else if stat.perm & ANY_WRITE == 0 {
                    GROUP_READ
                } else {
                    GROUP_READ | GROUP_WRITE
                };
                FileAttr {
                    perm: stat.perm | added,
                    ..stat
                }
            }
            Self::Stored | Self::Shared { .. } => stat,
            Self::Mounter { uid, gid } => FileAttr { uid, gid, ..stat },
        }
    }

    /// Returns the actor and mode for a new node in `folder`. `root` is the drive's root folder.
    pub(crate) fn for_new_node(
        self,
        actor: &Actor,
        mode: NewMode,
        folder: &Node,
        root: &Node,
    ) -> (Actor, NewMode) {
        match self {
            // The shared group may write in `folder`. Give the new node that group and make it
            // group-writable too, so that the members can change each other's files.
            Self::Shared { uid, gid }
                if folder.gid == gid && (folder.uid == uid || folder.mode & GROUP_WRITE != 0) =>
            {
                let actor = Actor {
                    gid,
                    ..actor.clone()
                };
                // For example, the umask 022 becomes 002, but 077 still keeps files private.
                let mut umask = mode.umask;
                let lets_group_read = umask & GROUP_READ == 0;
                if lets_group_read {
                    umask &= !GROUP_WRITE;
                }
                (actor, NewMode { umask, ..mode })
            }
            Self::Stored | Self::Shared { .. } => (actor.clone(), mode),
            // The node gets the owner of the root folder, like files that arrive over the REST API.
            Self::Mounter { .. } => {
                let actor = Actor {
                    uid: root.uid,
                    gid: root.gid,
                    ..actor.clone()
                };
                (actor, mode)
            }
        }
    }
}

fn own_ids() -> (u32, u32) {
    (
        rustix::process::getuid().as_raw(),
        rustix::process::getgid().as_raw(),
    )
}
