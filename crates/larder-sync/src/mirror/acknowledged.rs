//! Detects that a server has lost acknowledged changes because it was restored from a backup.
//!
//! The feed cursor does not always reveal this. After a server restart, the device can push changes
//! before it reads the feed again. If the server is then restored, the device's cursor may predate
//! the backup and still be valid, although the pushed changes are lost. The feed position of the
//! newest response to a push is therefore recorded too, until the feed has been read up to that
//! point.

use super::catalog::Mirror;
use super::reconcile_progress::ReconcileProgress;
use crate::outbox::keys;
use larder_core::{Cursor, Error, ErrorCode, ErrorKind, Result};
use larder_store::Op;
use larder_store::catalog::RawTable;
use std::sync::atomic::Ordering;

/// Length in bytes of the cursor prefix that changes with each server start. See
/// `crates/larder-device-proto/PROTOCOL.md` § Conventions.
const SESSION_PREFIX_BYTES: usize = 8;

/// Returns the operation that records the feed position after the newest acknowledged changes. Pass
/// `None` to clear the record once the feed has been read up to there.
pub(super) fn acknowledged_record(cursor: Option<&Cursor>) -> Op {
    let value = cursor.map(|cursor| cursor.0.clone());
    Op::SetRecord {
        table: RawTable::PushState,
        key: keys::ACKNOWLEDGED.to_vec(),
        value,
    }
}

/// Returns true if the server did not restart between issuing the two cursors.
pub(crate) fn is_same_session(a: &Cursor, b: &Cursor) -> bool {
    a.0.get(..SESSION_PREFIX_BYTES) == b.0.get(..SESSION_PREFIX_BYTES)
}

impl Mirror {
    /// Returns the feed position after the newest acknowledged changes, unless the feed has been
    /// read up to there.
    pub(super) fn acknowledged_cursor(&self) -> Result<Option<Cursor>> {
        Ok(self
            .local()
            .record(RawTable::PushState, keys::ACKNOWLEDGED)?
            .map(Cursor))
    }

    /// Checks that the server still has the changes before `acknowledged`. `current` is a freshly
    /// issued cursor. If the server has not restarted between the two, it cannot have lost anything
    /// and no request is made.
    ///
    /// # Errors
    /// `Conflict` if the server has lost changes, or any error from the server.
    pub(super) fn check_acknowledged(&self, acknowledged: &Cursor, current: &Cursor) -> Result<()> {
        if !is_same_session(acknowledged, current) {
            // The response is irrelevant. The request fails if the server rejects the cursor.
            self.origin.changes(acknowledged, 1)?;
        }
        Ok(())
    }

    /// Checks that the server's state can be stored without reverting cached files that the server
    /// has lost.
    ///
    /// # Errors
    /// `Unavailable` if the server was restored and [`crate::catch_up`] has not recovered those
    /// files yet, or the errors of [`Mirror::was_server_restored`].
    pub(super) fn check_recovered(&self) -> Result<()> {
        if self.was_server_restored()? {
            return Err(Error::unavailable(
                "the server was restored from a backup, so newer files are saved first",
            ));
        }
        Ok(())
    }

    /// Asks the server whether it has lost changes that this mirror contains, and pauses eviction
    /// if so. A restore does not count once the mirror has started to reconcile with the restored
    /// state.
    ///
    /// # Errors
    /// Any error from the index, or from the server unless it merely rejects a cursor.
    pub fn was_server_restored(&self) -> Result<bool> {
        let progress = ReconcileProgress::load(self.local())?.unwrap_or_default();
        let followed = match progress.cursor {
            Some(cursor) => Cursor(cursor),
            None => self.cursor()?,
        };
        let mut cursors = vec![followed];
        if let Some(acknowledged) = self.acknowledged_cursor()? {
            let is_being_reconciled = progress.acknowledged.as_ref() == Some(&acknowledged.0);
            if !is_being_reconciled {
                cursors.push(acknowledged);
            }
        }

        for cursor in cursors {
            match self.origin.changes(&cursor, 1) {
                Err(error) if error.code() == ErrorCode::ServerRestored => {
                    self.is_recovering.store(true, Ordering::Relaxed);
                    return Ok(true);
                }
                // The cursor was rejected for another reason than a restore, such as its age.
                Err(error) if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Invalid) => {}
                Err(error) => return Err(error),
                Ok(_) => {}
            }
        }
        Ok(false)
    }

    /// Returns the operation that records `cursor`, the position in the response to a push, unless
    /// that position is recorded already.
    ///
    /// Returns `None` if the server rejects the previously recorded position. That position is then
    /// kept, so that the next call to [`Mirror::follow`] can handle the cause.
    ///
    /// # Errors
    /// `Unavailable` if the server does not respond, or any error from the index.
    pub(super) fn acknowledge(&self, cursor: &Cursor) -> Result<Option<Op>> {
        if let Some(acknowledged) = self.acknowledged_cursor()? {
            if acknowledged == *cursor {
                return Ok(None);
            }
            match self.check_acknowledged(&acknowledged, cursor) {
                Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
                // The changes were applied, so returning an error would make the device resend them
                // forever.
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

    /// Returns a new mirror that has recorded `acknowledged` as the position after its acknowledged
    /// changes.
    fn mirror_with(acknowledged: Cursor) -> Mirror {
        let catalog =
            KvCatalog::open(MemoryKv::default(), Timestamp(1), (0, 0)).expect("the catalog opens");
        let mirror = Mirror::open(Arc::new(catalog), Server::new(), || Timestamp(1), 1);
        let mirror = mirror.expect("the mirror opens");
        let recorded = mirror.store.edit(Timestamp(1), Durability::Process, |txn| {
            txn.apply(acknowledged_record(Some(&acknowledged)))
        });
        recorded.expect("the position is recorded");
        mirror
    }

    #[test]
    fn rejected_cursor_does_not_block_acknowledgment() {
        // The server rejects the first cursor as malformed, and the second because it is past its
        // newest change.
        for rejected in [vec![1], vec![7; 8]] {
            let mirror = mirror_with(Cursor(rejected.clone()));
            let recorded = mirror
                .acknowledge(&Cursor(vec![9; 8]))
                .expect("the response is accepted");
            assert!(recorded.is_none());
            assert_eq!(
                mirror.acknowledged_cursor().expect("the index is readable"),
                Some(Cursor(rejected))
            );
        }
    }

    #[test]
    fn detects_a_server_that_lost_acknowledged_changes() {
        let error_kind = |acknowledged: Vec<u8>| {
            mirror_with(Cursor(acknowledged))
                .verify_acknowledged()
                .err()
                .map(|e| e.kind())
        };
        assert_eq!(error_kind(vec![0; 8]), None, "the server still has them");
        assert_eq!(error_kind(vec![7; 8]), Some(ErrorKind::Conflict));
    }
}
