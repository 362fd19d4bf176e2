//! The locks that a device has to respect, and the locks that it requests.

use crate::{WireLocation, parse_number};
use larder_core::{NodeId, Result};
use serde::{Deserialize, Serialize};

/// Maximum number of locks in a page of the change feed.
pub const MAX_FEED_LOCKS: usize = 2000;
/// Maximum number of files that a device locks in one project.
pub const MAX_DEVICE_LOCKS: usize = 64;
/// How long a device's lock lasts unless the device renews it, in seconds.
pub const DEVICE_LOCK_TIMEOUT_S: u64 = 180;

/// A lock that keeps a device from changing a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteLock {
    /// The locked node.
    pub node: NodeId,
    /// True if the lock also covers everything below the node.
    pub deep: bool,
    /// The user who holds the lock.
    pub user: String,
    /// The seconds until the lock expires, unless it is renewed.
    pub remaining_s: u32,
}

/// The JSON form of [`RemoteLock`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLock {
    node: String,
    deep: bool,
    user: String,
    seconds: u32,
}

impl WireLock {
    /// Parses the lock.
    ///
    /// # Errors
    /// `Corrupt` if the node id is not a number.
    pub fn decode(&self) -> Result<RemoteLock> {
        Ok(RemoteLock {
            node: NodeId(parse_number(&self.node)?),
            deep: self.deep,
            user: self.user.clone(),
            remaining_s: self.seconds,
        })
    }
}

impl From<RemoteLock> for WireLock {
    fn from(lock: RemoteLock) -> Self {
        Self {
            node: lock.node.to_string(),
            deep: lock.deep,
            user: lock.user,
            seconds: lock.remaining_s,
        }
    }
}

/// The files that a device wants to have locked or, in the response, has locked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WireLockedFiles {
    /// At most [`MAX_DEVICE_LOCKS`] files.
    pub files: Vec<WireLocation>,
}
