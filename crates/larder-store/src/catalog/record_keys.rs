//! Keys for tables that hold several kinds of record, and values shared between modules. They are
//! defined in one place to prevent collisions between features. [`RawTable`](super::RawTable)
//! documents the keys of other tables.

/// The hidden extended attribute whose value changes whenever a deleted folder comes back without
/// its contents, unless they have moved to another project. A device also sets the attribute while
/// it empties a folder for removal. Restoring the folder removes the attribute.
pub const REVIVED_XATTR: &[u8] = b"larder.revived";

/// The hidden extended attribute of a folder that a device has deleted, but that stays on the
/// server because it holds items which the device excludes. Each such deletion sets a new value,
/// which ends the folder's earlier share links.
///
/// The value is the time of the deletion in nanoseconds, as 8 big-endian bytes. The time of the
/// previous deletion may follow, so that an Undo can put it back. An empty value means none.
pub const REMOVED_XATTR: &[u8] = b"larder.removed";

/// Keys in [`RawTable::Settings`](super::RawTable::Settings).
pub mod settings {
    /// The known time, as two timestamps: the newest clock reading that was accepted, and the
    /// newest known time at which a commit was made while the clock was behind. Each is in
    /// nanoseconds, as 8 big-endian bytes. The smallest possible number means never.
    pub const KNOWN_TIME: &[u8] = b"known-time";
    /// The accepted time in [`KNOWN_TIME`] that this record belongs to, the uptime at that time,
    /// and how much of the allowance for clock jumps has been used during this boot, followed by
    /// the boot id. The numbers are 8 bytes each, encoded as in `KNOWN_TIME`.
    pub const KNOWN_UPTIME: &[u8] = b"known-uptime";
    /// The latest cutoff of a purge that removed history, in nanoseconds, as 8 big-endian bytes.
    pub const PURGED_BEFORE: &[u8] = b"purged-before";
    /// When a split finished filling this project, in nanoseconds, as 8 big-endian bytes. Only
    /// older builds wrote this, in place of a provenance for each node.
    pub const FILLED_AT: &[u8] = b"filled-at";
    /// The epochs of the change feed, in JSON.
    pub const EPOCHS: &[u8] = b"epochs";
    /// The number of the last node id range that was granted to a device in ascending order, in
    /// decimal.
    pub const LAST_RANGE: &[u8] = b"ranges";
    /// The run of previously skipped id ranges from which ranges are now being granted: the next
    /// range and the end of the run, in decimal.
    pub const SKIPPED_RANGES: &[u8] = b"ranges-skipped";

    /// The blocks of node ids that a mount remaps to other inode numbers, in inode number order. 8
    /// bytes each, big endian.
    pub const INODE_BLOCKS: &[u8] = b"inode-blocks";

    /// Like [`INODE_BLOCKS`], for the mount that shows all projects. Each entry is a project number
    /// (4 bytes) and a block (8 bytes), big endian.
    pub const GROUP_INODE_BLOCKS: &[u8] = b"group-inode-blocks";

    /// The files that were recovered after a crash, as a list of node ids with the time of the
    /// recovery, in the catalog's encoding.
    pub const INTERRUPTED_FILES: &[u8] = b"interrupted-files";

    /// The files that lack a write because a device's disk was full, in the catalog's encoding.
    pub const INCOMPLETE_FILES: &[u8] = b"incomplete-files";

    /// The 32-byte key with which a server encrypts cursors.
    pub const CURSOR_KEY: &[u8] = b"seal-key";

    /// Digests of the settings the server was last started with, keyed by setting name, in JSON.
    pub const STARTUP_SETTINGS: &[u8] = b"started-with";

    /// Which of a server's migrations have finished, and what they could not carry over, in JSON.
    /// On a device, the record is empty, and says that its projects have adopted their chunks.
    pub const MIGRATIONS: &[u8] = b"migrations";

    /// Returns the key under which the last id range granted to `device` is stored. The value is in
    /// decimal.
    pub fn device_range(device: &str) -> Vec<u8> {
        format!("range-of-{device}").into_bytes()
    }

    /// Returns the key for the period of a user's last undo or bulk restore, which lets the user
    /// revert it.
    pub fn last_undo(user: &str) -> Vec<u8> {
        format!("last-undo-{user}").into_bytes()
    }

    /// Returns the key for the time at which a deleted folder last came back without its contents,
    /// or a purged node was created again. The value is in nanoseconds, as 8 big-endian bytes.
    pub fn revived_at(node: larder_core::NodeId) -> Vec<u8> {
        format!("revived-at-{node}").into_bytes()
    }

    /// The download rate limit of the server or mount, as entered by the user.
    pub const LIMIT_DOWN: &str = "limit-down";
    /// The upload rate limit, in the same format.
    pub const LIMIT_UP: &str = "limit-up";
    /// The combined rate limit for both directions, in the same format.
    pub const LIMIT_TOTAL: &str = "limit-total";
    /// Present if a server's own rate limits do not apply to its local network. The value is empty.
    pub const LIMIT_EXEMPTS_LAN: &str = "limit-exempts-lan";
    /// The network mode of a device, in JSON.
    pub const NETWORK_MODE: &str = "limit-link";
    /// The network mode that a paused device resumes with, in JSON.
    pub const RESUMED_MODE: &str = "limit-resumed-link";
    /// The key prefix for a user's rate limits, followed by the user name. The value is JSON.
    pub const USER_LIMITS_PREFIX: &str = "limit-user/";
    /// The key prefix for a device's rate limits, followed by the device id. The value is JSON.
    pub const DEVICE_LIMITS_PREFIX: &str = "limit-device/";
    /// The key prefix for the server's copy of the limits that a device enforces itself, followed
    /// by the device id. The value is JSON.
    pub const OWN_LIMITS_PREFIX: &str = "limit-own/";
    /// On a device, the limits that its server last confirmed. The value is JSON.
    pub const SYNCED_LIMITS: &str = "limit-synced";
}

/// Keys in [`RawTable::Mirror`](super::RawTable::Mirror). The keys of folders are 8 bytes long.
pub mod mirror {
    /// The position in the server's change feed. Only a mirror has this record.
    pub const CURSOR: &[u8] = b"cursor";
}

/// Keys in [`RawTable::Rules`](super::RawTable::Rules).
pub mod rules {
    /// The key under which a device stores its own rules. On a server, the keys are device ids
    /// instead.
    pub const LOCAL: &[u8] = b"own";
}
