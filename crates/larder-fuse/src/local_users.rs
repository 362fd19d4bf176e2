//! Decides which users of this machine can enter a mount.
//!
//! The kernel admits either the mounting user or everyone. To admit one group, a mount is opened to
//! everyone, and reports a top folder that only this group may search. The stored folder does not
//! change, because other machines see it too.

use fuser::FileAttr;

/// The permission bits of the group.
const GROUP_BITS: u16 = 0o070;
/// The permission bits of other users.
const OTHER_BITS: u16 = 0o007;

/// The users of this machine who can enter a mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalUsers {
    /// Only the user who mounts.
    #[default]
    Mounter,
    /// Root, the owner of the top folder, and the members of the group with this ID. Requires root
    /// and [`default_permissions`](crate::FuseOptions::default_permissions).
    Group(u32),
    /// Everyone, which is the option `allow_other`. Users other than root need `user_allow_other`
    /// in /etc/fuse.conf for it.
    All,
}

impl LocalUsers {
    /// Returns the users of an existing mount, given its options in the kernel's mount table.
    ///
    /// With `allow_other`, the kernel lists `group_id` without using it, so root's mounts record
    /// their group there.
    pub fn of_mount(options: &[String]) -> Self {
        let id = |prefix: &str| {
            let mut values = options.iter();
            values.find_map(|option| option.strip_prefix(prefix)?.parse::<u32>().ok())
        };
        if !options.iter().any(|option| option == "allow_other") {
            return Self::Mounter;
        }
        match (id("user_id="), id("group_id=")) {
            (Some(0), Some(group @ 1..)) => Self::Group(group),
            _ => Self::All,
        }
    }

    /// Returns the options of mount(2) for these users. See [`LocalUsers::of_mount`].
    pub(crate) fn mount_options(self) -> String {
        let user = rustix::process::getuid().as_raw();
        let own_group = rustix::process::getgid().as_raw();
        match self {
            Self::Mounter => format!("user_id={user},group_id={own_group}"),
            Self::Group(group) => format!("user_id={user},group_id={group},allow_other"),
            Self::All if user == 0 => "user_id=0,group_id=0,allow_other".to_owned(),
            Self::All => format!("user_id={user},group_id={own_group},allow_other"),
        }
    }

    /// Returns the attributes of the mount's top folder as the kernel has to see them.
    pub(crate) fn restrict_top_folder(self, stat: FileAttr) -> FileAttr {
        let Self::Group(gid) = self else {
            return stat;
        };

        // If the folder belongs to another group, the members keep what they had as other users.
        let group_bits = if stat.gid == gid {
            stat.perm & GROUP_BITS
        } else {
            (stat.perm & OTHER_BITS) << 3
        };
        FileAttr {
            gid,
            perm: (stat.perm & !(GROUP_BITS | OTHER_BITS)) | group_bits,
            ..stat
        }
    }
}
