//! Lock types and their stored form.
//!
//! If the disk fails to store a lock durably, the request is rejected, but the lock's record may
//! have been written, and the failed disk can no longer delete it. A lock is therefore first
//! written as *unconfirmed*, and rewritten once it is durable. An unconfirmed record contains the
//! boot id. A restart within the same boot ignores the record, because no client was granted that
//! lock. After a power loss the record is honored, because the lock may have been granted and only
//! its confirmation lost.

use larder_core::{Error, NodeId, Result, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum lifetime of a lock without a refresh, in seconds: a week.
pub const MAX_LOCK_TIMEOUT_S: u64 = 7 * 24 * 3600;

/// A WebDAV lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// `urn:uuid:…`. Source: RFC 4918 § 6.5, RFC 9562 § 5.4.
    pub token: String,
    /// The locked node.
    pub root: NodeId,
    /// Covers everything below the node, too.
    pub deep: bool,
    /// Other users may hold shared locks at the same time.
    pub shared: bool,
    /// The client's description of the owner: the XML that it sent.
    pub owner_xml: String,
    /// The user who holds the lock.
    pub user: String,
    /// When it expires.
    pub expires: Timestamp,
    /// The granted lifetime in seconds. After a restart, the remaining lifetime is capped at this
    /// value.
    #[serde(skip)]
    pub timeout_s: u64,
    /// True if the holder may change the node without presenting the token. Such a lock is always
    /// exclusive and never deep.
    #[serde(skip)]
    pub exempts_holder: bool,
}

/// A lock with a deadline on the monotonic clock, which is unaffected by wall clock jumps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLock {
    /// The lock, with the expiry that clients saw when it was taken or refreshed.
    pub lock: Lock,
    /// The time at which it expires, counted since the machine booted.
    pub deadline: Duration,
    /// The id of the boot that the deadline is relative to. `None` if the system has no boot ids.
    pub boot_id: Option<String>,
    /// The id of the boot in which the lock was acquired. `None` once the lock is known to be
    /// durable.
    pub unconfirmed_boot_id: Option<String>,
}

impl HeldLock {
    /// Returns the lock with its expiry as clients see it. `now` is the present time, and `uptime`
    /// the time since the machine booted.
    pub fn with_wall_expiry(&self, now: Timestamp, uptime: Duration) -> Lock {
        let remaining_ns = self.deadline.saturating_sub(uptime).as_nanos() as i64;
        Lock {
            expires: Timestamp(now.0.saturating_add(remaining_ns)),
            ..self.lock.clone()
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        // An empty string encodes `None`.
        let unconfirmed_boot_id = self.unconfirmed_boot_id.as_deref().unwrap_or_default();
        let boot_id = self.boot_id.as_deref().unwrap_or_default();
        let Lock {
            timeout_s,
            exempts_holder,
            ..
        } = self.lock;
        let record = (
            &self.lock,
            timeout_s,
            unconfirmed_boot_id,
            exempts_holder,
            boot_id,
            self.deadline,
        );
        postcard::to_vec(&record).expect("the record encodes")
    }

    /// Decodes a record of [`RawTable::Locks`](crate::catalog::RawTable::Locks). The deadline is
    /// valid only within the recorded boot.
    ///
    /// # Errors
    /// `Corrupt`.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let invalid = |error| Error::corrupt("invalid lock record").with_source(error);
        let (lock, rest): (Lock, _) = postcard::take_from_bytes(bytes).map_err(invalid)?;

        // The first release stored only the lock, which then ends at its wall-clock expiry.
        let (timeout_s, unconfirmed_boot_id, exempts_holder, boot_id, deadline) = match rest {
            [] => (
                MAX_LOCK_TIMEOUT_S,
                String::new(),
                false,
                String::new(),
                Duration::ZERO,
            ),
            _ => postcard::from_bytes::<(u64, String, bool, String, Duration)>(rest)
                .map_err(invalid)?,
        };

        let lock = Lock {
            timeout_s: timeout_s.min(MAX_LOCK_TIMEOUT_S),
            exempts_holder,
            ..lock
        };
        let non_empty = |id: String| if id.is_empty() { None } else { Some(id) };
        Ok(Self {
            lock,
            deadline,
            boot_id: non_empty(boot_id),
            unconfirmed_boot_id: non_empty(unconfirmed_boot_id),
        })
    }
}

/// An operation on a lock.
#[derive(Clone, Debug)]
pub enum LockOp {
    /// Acquires a lock on a node that existed before the commit. Errors: `NotFound`; `Locked` if it
    /// overlaps another lock, unless both are shared; `NoSpace` beyond 10,000 locks in total or
    /// 1,000 per user.
    Acquire {
        /// The lock.
        lock: Box<HeldLock>,
        /// The time since the machine booted. Locks that have expired by then do not count.
        uptime: Duration,
    },
    /// Sets a new deadline for a lock. Errors: `NotFound` if the lock has expired or been released.
    Renew(Box<HeldLock>),
    /// Releases the lock with this token, if it is held.
    Release(String),
}

/// The user making a change, and the lock tokens they present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    /// The name of the user.
    pub user: String,
    /// The tokens that the request presents. They count only for locks of the same user.
    pub tokens: Vec<String>,
    /// The time since the machine booted. Locks that have expired by then do not count.
    pub uptime: Duration,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_a_round_trip() {
        let lock = Lock {
            token: "urn:uuid:1".into(),
            root: NodeId(7),
            deep: true,
            shared: false,
            owner_xml: "<a/>".into(),
            user: "ann".into(),
            expires: Timestamp(5),
            timeout_s: 0,
            exempts_holder: false,
        };
        let decode = |bytes: &[u8]| HeldLock::decode(bytes).expect("the record is readable");
        let held = |timeout_s, exempts_holder, boot: Option<&str>| HeldLock {
            lock: Lock {
                timeout_s,
                exempts_holder,
                ..lock.clone()
            },
            deadline: Duration::ZERO,
            boot_id: None,
            unconfirmed_boot_id: boot.map(str::to_owned),
        };
        for (exempts_holder, boot) in [(false, None), (true, None), (true, Some("boot"))] {
            let deadline = Duration::from_millis(90_001);
            let held = HeldLock {
                deadline,
                boot_id: Some("now".into()),
                ..held(60, exempts_holder, boot)
            };
            assert_eq!(decode(&held.encode()), held);
        }
    }

    #[test]
    fn lock_encoding_is_stable() {
        let bare = b"\x01t\x07\x01\x00\x04<a/>\x03ann\x0a";
        let full = [&bare[..], b"\x3c\x01u\x01\x01b\x09\x02"].concat();

        let old = HeldLock::decode(bare).expect("the record is readable");
        assert_eq!((old.lock.root, old.lock.expires), (NodeId(7), Timestamp(5)));
        assert_eq!(old.lock.timeout_s, MAX_LOCK_TIMEOUT_S);
        assert_eq!((&old.boot_id, &old.unconfirmed_boot_id), (&None, &None));

        let held = HeldLock {
            lock: Lock {
                timeout_s: 60,
                exempts_holder: true,
                ..old.lock
            },
            deadline: Duration::new(9, 2),
            boot_id: Some("b".into()),
            unconfirmed_boot_id: Some("u".into()),
        };
        assert_eq!(held.encode(), full);
    }
}
