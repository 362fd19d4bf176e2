//! Keys in the tables that hold records of several kinds, and values that several modules know. They are in
//! one place so that no two features use the same key. [`RawTable`](super::RawTable) describes the other
//! keys.

/// Keys in [`RawTable::Settings`](super::RawTable::Settings).
pub mod settings {
    /// Known time: the newest accepted time, then the newest known time at which a commit was made while the
    /// clock was behind. 8 bytes each, nanoseconds, big endian; the smallest number means never.
    pub const KNOWN_TIME: &[u8] = b"known-time";
    /// The accepted time of [`KNOWN_TIME`] that this record belongs to, the uptime at that time, and how much
    /// of the allowance this boot has used. 8 bytes each, as there. The boot id follows.
    pub const KNOWN_UPTIME: &[u8] = b"known-uptime";
    /// The epochs of the change feed, in JSON.
    pub const EPOCHS: &[u8] = b"epochs";
    /// The last range of ids granted in the regular sequence, in decimal.
    pub const LAST_RANGE: &[u8] = b"ranges";
    /// The present stretch of skipped ranges of ids: the next one and the end, in decimal.
    pub const SKIPPED_RANGES: &[u8] = b"ranges-skipped";

    /// The blocks of node ids that have other inode numbers in a mount, in the order of these numbers. 8
    /// bytes each, big endian.
    pub const INODE_BLOCKS: &[u8] = b"inode-blocks";

    /// The key with which a server seals cursors: 32 bytes.
    pub const SEAL_KEY: &[u8] = b"seal-key";

    /// Digests of the settings with which a server was started last, by their names, in JSON.
    pub const STARTED_WITH: &[u8] = b"started-with";

    /// What the last scrub of a server found, in JSON.
    pub const LAST_SCRUB: &[u8] = b"last-scrub";

    /// Returns the key of the last range of ids that a device was granted, in decimal.
    pub fn range_of(device: &str) -> Vec<u8> {
        format!("range-of-{device}").into_bytes()
    }

    /// Returns the key of a part of the nodes that the last restore of many deletions brought back. 8 bytes
    /// each, big endian.
    pub fn restored(part: u32) -> Vec<u8> {
        format!("restored-{part}").into_bytes()
    }

    /// The limit of the server or mount for downloads, as the user writes it.
    pub const LIMIT_DOWN: &str = "limit-down";
    /// The same for uploads.
    pub const LIMIT_UP: &str = "limit-up";
    /// The same for both directions together.
    pub const LIMIT_TOTAL: &str = "limit-total";
    /// The network mode of a device, in JSON.
    pub const NETWORK_MODE: &str = "limit-link";
    /// Prefix of the limits of a user, in JSON. The name follows.
    pub const LIMITS_OF_USER: &str = "limit-user/";
    /// Prefix of the limits of a device, in JSON. The id follows.
    pub const LIMITS_OF_DEVICE: &str = "limit-device/";
}

/// Keys in [`RawTable::Mirror`](super::RawTable::Mirror). The keys of folders are 8 bytes long.
pub mod mirror {
    /// The position in the server's change feed. Only a mirror has this record.
    pub const CURSOR: &[u8] = b"cursor";
}

/// Keys in [`RawTable::Rules`](super::RawTable::Rules).
pub mod rules {
    /// On a device: its own rules. On a server, the keys are ids of devices.
    pub const OWN: &[u8] = b"own";
}
