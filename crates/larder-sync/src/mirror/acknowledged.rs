//! Notices that a server has lost changes that it had acknowledged, because it was restored from a backup.
//!
//! The cursor of the feed does not always show that: after a start of the server, changes can be sent before
//! the feed is read again, and the cursor is then older than the backup. So the position behind the newest
//! acknowledged changes is recorded, too, until the feed was read up to there.
//!
//! See `docs/decisions/0403-a-device-remembers-what-was-acknowledged.md`.

use super::catalog::Mirror;
use crate::outbox::keys;
use larder_core::{Cursor, ErrorKind, Result};
use larder_store::Op;
use larder_store::catalog::RawTable;

/// The length of the part of a cursor that identifies the start of the server, in bytes. Source:
/// crates/larder-protocol/PROTOCOL.md § Conventions.
const START_BYTES: usize = 8;

/// Returns the operation that records the position behind the newest acknowledged changes, or `None` once the
/// feed was read up to there.
pub(super) fn acknowledged_record(cursor: Option<&Cursor>) -> Op {
    let value = cursor.map(|cursor| cursor.0.clone());
    Op::SetRecord { table: RawTable::Pushing, key: keys::ACKNOWLEDGED.to_vec(), value }
}

impl Mirror {
    /// Returns the position behind the newest acknowledged changes, unless the feed was read up to there.
    pub(super) fn acknowledged(&self) -> Result<Option<Cursor>> {
        Ok(self.local().record(RawTable::Pushing, keys::ACKNOWLEDGED)?.map(Cursor))
    }

    /// Checks that the server still has the changes before `last`. `now` is a cursor that it has just issued:
    /// since the same start, it has lost nothing, and need not be asked.
    ///
    /// # Errors
    /// `Conflict` if it has lost some; errors from the server.
    pub(super) fn check_acknowledged(&self, last: &Cursor, now: &Cursor) -> Result<()> {
        if last.0.get(..START_BYTES) != now.0.get(..START_BYTES) {
            self.origin.changes(last, 1)?;
        }
        Ok(())
    }

    /// Returns the operation that records `cursor`, the position behind changes that the server has just
    /// acknowledged. Returns `None` if the server refuses the position behind earlier ones. That one then
    /// stays, and the next call of [`Mirror::follow`] handles the cause.
    ///
    /// # Errors
    /// `Unavailable` if the server does not respond; errors from the index.
    pub(super) fn acknowledge(&self, cursor: &Cursor) -> Result<Option<Op>> {
        if let Some(last) = self.acknowledged()? {
            match self.check_acknowledged(&last, cursor) {
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                // The changes were applied. With an error, the device would send them again and again.
                Err(_) => return Ok(None),
                Ok(()) => {}
            }
        }
        Ok(Some(acknowledged_record(Some(cursor))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Timestamp;
    use larder_store::catalog::Outbox;
    use larder_store::memory::MemoryKv;
    use larder_store::{Durability, KvCatalog};
    use larder_testkit::Server;
    use std::sync::Arc;

    /// Returns a new mirror that has recorded `last` as the position behind acknowledged changes.
    fn mirror_with(last: Cursor) -> Mirror {
        let kept = KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("the catalog opens");
        let mirror = Mirror::open(Arc::new(kept), Server::new(), || Timestamp(1), 1);
        let mirror = mirror.expect("the server responds");
        let recorded = mirror
            .store
            .edit(Timestamp(1), Durability::Process, |txn| txn.apply(acknowledged_record(Some(&last))));
        recorded.expect("the position is recorded");
        mirror
    }

    #[test]
    fn a_refused_position_keeps_no_applied_change_in_the_outbox() {
        // A server refuses the first as malformed, and the second because it lies behind its newest change.
        for refused in [vec![1], vec![7; 8]] {
            let mirror = mirror_with(Cursor(refused.clone()));
            let recorded = mirror.acknowledge(&Cursor(vec![9; 8])).expect("the answer is accepted");
            assert!(recorded.is_none());
            assert_eq!(mirror.acknowledged().expect("the index is readable"), Some(Cursor(refused)));
        }
    }

    #[test]
    fn a_server_that_lost_acknowledged_changes_is_noticed() {
        let kind = |last: Vec<u8>| mirror_with(Cursor(last)).verify_acknowledged().err().map(|e| e.kind());
        assert_eq!(kind(vec![0; 8]), None, "the server still has them");
        assert_eq!(kind(vec![7; 8]), Some(ErrorKind::Conflict));
    }
}
