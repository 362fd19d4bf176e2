//! Policies for files that changed on both a device and its server. A policy only picks a side:
//! `larder_sync::conflict` applies the result to mounts, and `folder_sync` applies it to synced
//! folders.

use larder_core::Timestamp;

/// Decides which content wins when both sides changed a file. The losing content is preserved as a
/// conflict copy or as a version in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConflictPolicy {
    /// The server's content keeps the name, and the device's content becomes a conflict copy next
    /// to it.
    #[default]
    KeepBoth,
    /// The content with the later mtime wins. Ties go to the server.
    KeepNewest,
    /// The device's content wins.
    KeepLocal,
    /// The server's content wins.
    KeepServer,
}

impl ConflictPolicy {
    /// Returns the winning side given the local and remote mtimes, or `None` to keep both.
    pub fn choose(self, local: Timestamp, remote: Timestamp) -> Option<Side> {
        match self {
            ConflictPolicy::KeepBoth => None,
            ConflictPolicy::KeepLocal => Some(Side::Local),
            ConflictPolicy::KeepNewest if local > remote => Some(Side::Local),
            ConflictPolicy::KeepNewest | ConflictPolicy::KeepServer => Some(Side::Remote),
        }
    }
}

/// One of the two sides being synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// This device.
    Local,
    /// The server.
    Remote,
}

impl Side {
    /// Both sides.
    pub const BOTH: [Side; 2] = [Side::Local, Side::Remote];

    /// Returns the opposite side.
    pub fn other(self) -> Self {
        match self {
            Side::Local => Side::Remote,
            Side::Remote => Side::Local,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_policy_chooses_the_expected_side() {
        let old = Timestamp(1);
        let new = Timestamp(2);
        let all = [
            ConflictPolicy::KeepBoth,
            ConflictPolicy::KeepNewest,
            ConflictPolicy::KeepLocal,
            ConflictPolicy::KeepServer,
        ];
        let chosen = |local, remote| all.map(|policy| policy.choose(local, remote));
        let local = Some(Side::Local);
        let remote = Some(Side::Remote);
        assert_eq!(chosen(new, old), [None, local, local, remote]);
        assert_eq!(chosen(old, new), [None, remote, local, remote]);
        assert_eq!(chosen(old, old), [None, remote, local, remote]);
    }
}
