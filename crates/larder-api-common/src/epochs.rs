//! Detects cursors of the change feed that a restore from a backup made invalid.
//!
//! A restored server continues its feed from an earlier position, with different changes after it. A device
//! that continued from a newer cursor would combine lost changes with the new ones.
//!
//! Each start of a server therefore begins an *epoch*: a random number, stored with the feed position at that
//! time. A cursor contains the number of the epoch that issued it. It is valid while that number is stored
//! and the cursor's position is not after the start of the next epoch.
//!
//! Each project has epochs of its own, and stores a new one at its first request after a start. That epoch
//! still begins at the position of the start: the log may have grown since then, beyond the positions of
//! invalid cursors. For the same reason, the next start ends an epoch even if no request for the project
//! followed it. `home` has an epoch for each start.
//!
//! | offset | bytes | field of a cursor |
//! |---|---|---|
//! | 0 | 8 | the epoch's number |
//! | 8 | | the store's cursor |
//!
//! The store's cursor is a position in the log, which all projects share. Clients must receive it only in
//! sealed form. Otherwise, the members of a project could see how much is written in all others.

use crate::ProjectAccess;
use larder_core::{Error, ErrorKind, Result, Sealer, hex};
use larder_drive::{Actor, Door, Drive};
use larder_protocol::cursor_text;
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Cursor, RawTable};
use larder_store::{Durability, Op};
use serde::{Deserialize, Serialize};

/// The most epochs stored. A device with an older cursor reconciles once.
const EPOCHS_MAX: usize = 400;
/// Bytes of an epoch's number.
const NUMBER_BYTES: usize = 8;

/// An epoch, and the position of the feed at its start.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Epoch {
    number: [u8; NUMBER_BYTES],
    began: Vec<u8>,
    /// True if devices received sealed cursors. Earlier versions did not seal them.
    #[serde(default)]
    is_sealed: bool,
}

/// The epochs of a drive. The last one is current.
pub struct Epochs(Vec<Epoch>);

impl Epochs {
    /// Begins the epoch of this start of the server, when the feed ended at `start`. Continues it if it has
    /// begun already. `known` are the positions of all starts that `home` has recorded, oldest first. It is
    /// empty for `home` itself.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged; errors from the catalog, except `NoSpace`.
    pub(crate) fn begin(
        drive: &Drive,
        start: &Cursor,
        known: &[Cursor],
        random: fn(&mut [u8]),
    ) -> Result<Self> {
        let catalog = drive.catalog();
        let record = catalog.record(RawTable::Settings, settings::EPOCHS)?;
        let stored = record.map(|json| serde_json::from_slice::<Vec<Epoch>>(&json)).transpose();
        let mut epochs = stored
            .map_err(|e| Error::corrupt("damaged record of the change feed's epochs").with_source(e))?
            .unwrap_or_default();
        // Each stored epoch makes the log longer, so those of earlier starts began before `start`.
        if epochs.last().is_some_and(|last| last.is_sealed && last.began >= start.0) {
            return Ok(Self(epochs));
        }
        let next = epochs.last().and_then(|last| known.iter().find(|known| known.0 > last.began));
        if let Some(missed) = next.filter(|next| next.0 < start.0) {
            // The server may have been restored before that start. No cursor has this number.
            epochs.push(Epoch { number: [0; NUMBER_BYTES], began: missed.0.clone(), is_sealed: true });
        }
        epochs.drain(..epochs.len().saturating_sub(EPOCHS_MAX - 1));
        let mut number = [0; NUMBER_BYTES];
        random(&mut number);
        epochs.push(Epoch { number, began: start.0.clone(), is_sealed: true });
        let value = Some(serde_json::to_vec(&epochs).expect("numbers become JSON"));
        let ops = vec![Op::SetRecord { table: RawTable::Settings, key: settings::EPOCHS.to_vec(), value }];
        // Devices receive the number in cursors, so it must survive a power cut.
        match drive.commit(&Actor::new(Door::Api, 0, 0, ""), Vec::new(), ops, Durability::Power) {
            // A full disk must not prevent reading and deleting. Cursors of this epoch become invalid at the
            // next start, and devices that have one reconcile once.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "epoch of the change feed not stored");
            }
            outcome => drop(outcome?),
        }
        Ok(Self(epochs))
    }

    /// Returns the positions at which the epochs began, oldest first.
    pub(crate) fn starts(&self) -> Vec<Cursor> {
        self.0.iter().map(|epoch| Cursor(epoch.began.clone())).collect()
    }

    /// Returns the number of the current epoch.
    fn number(&self) -> [u8; NUMBER_BYTES] {
        self.0.last().map_or([0; NUMBER_BYTES], |epoch| epoch.number)
    }

    /// Returns a cursor of the store with the number of the current epoch. The caller has to seal it.
    pub fn with_epoch(&self, cursor: &Cursor) -> Cursor {
        Cursor([&self.number()[..], &cursor.0].concat())
    }

    /// Returns the cursor that devices receive for a cursor of the store. The number of the epoch stays
    /// readable, because devices compare it.
    fn seal(&self, sealer: &Sealer, cursor: &Cursor) -> Cursor {
        let number = self.number();
        let sealed = sealer.seal_bytes(&context(&number), &cursor.0);
        Cursor([&number[..], &sealed].concat())
    }

    /// Returns the store's cursor for a cursor from a device.
    ///
    /// # Errors
    /// Those of [`Epochs::read`]. `Conflict` also if the cursor was sealed with another key.
    fn open(&self, sealer: &Sealer, given: &Cursor) -> Result<Cursor> {
        let Some((number, sealed)) = given.0.split_first_chunk::<NUMBER_BYTES>() else {
            return self.read(given);
        };
        // Only epochs of earlier versions accept a cursor that is not sealed. In the current one, a client
        // could try positions until it finds the end of the log.
        if !self.0.iter().any(|epoch| epoch.is_sealed && epoch.number == *number) {
            return self.read(given);
        }
        let cursor = sealer.open_bytes(&context(number), sealed.to_vec()).ok_or_else(lost)?;
        self.read(&Cursor([&number[..], &cursor].concat()))
    }

    /// Returns the store's cursor for the result of [`Epochs::with_epoch`]. An empty cursor is the beginning
    /// of the feed.
    ///
    /// # Errors
    /// `Conflict` if a restore removed its changes; `Invalid` if it is malformed.
    pub fn read(&self, given: &Cursor) -> Result<Cursor> {
        if given.0.is_empty() {
            return Ok(Cursor::default());
        }
        let Some((number, cursor)) = given.0.split_first_chunk::<NUMBER_BYTES>() else {
            return Err(Error::invalid("malformed cursor of the change feed"));
        };
        let at = self.0.iter().position(|epoch| epoch.number == *number).ok_or_else(lost)?;
        match self.0.get(at + 1) {
            Some(next) if cursor > &next.began[..] => Err(lost()),
            _ => Ok(Cursor(cursor.to_vec())),
        }
    }
}

impl ProjectAccess {
    /// Returns the text of the cursor that devices receive for a position in the project's feed. Blocks like
    /// [`ProjectAccess::position_of`], unless that was called before.
    ///
    /// # Errors
    /// Those of [`larder_team::Team::sealer`].
    pub fn cursor_at(&self, position: &Cursor) -> Result<String> {
        Ok(cursor_text(&self.epochs().seal(self.team().sealer()?, position)))
    }

    /// Returns the position in the project's feed for a cursor from a device. Must run on a thread that may
    /// block: the first call generates the server's key.
    ///
    /// # Errors
    /// `Conflict` if a restore removed the changes before it; `Invalid` if it is malformed; those of
    /// [`larder_team::Team::sealer`].
    pub fn position_of(&self, given: &Cursor) -> Result<Cursor> {
        self.epochs().open(self.team().sealer()?, given)
    }
}

fn lost() -> Error {
    Error::new(ErrorKind::Conflict, "the change feed no longer reaches back to this cursor")
}

/// Returns the context in which the cursors of an epoch are sealed, so that none is valid in another epoch.
fn context(number: &[u8; NUMBER_BYTES]) -> String {
    format!("cursor of epoch {}", hex::digits(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::Timestamp;
    use larder_drive::{Clock, DriveParts, DriveSettings};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use std::sync::Arc;

    fn epochs(list: &[(u8, u8)]) -> Epochs {
        let epoch = |(number, began): &(u8, u8)| Epoch {
            number: [*number; NUMBER_BYTES],
            began: vec![*began],
            is_sealed: true,
        };
        Epochs(list.iter().map(epoch).collect())
    }

    #[test]
    fn a_cursor_is_valid_until_a_restore_removes_its_changes() {
        let before = epochs(&[(1, 0), (2, 5)]);
        let given = before.with_epoch(&Cursor(vec![9]));
        assert_eq!(before.read(&given).expect("the cursor is of this epoch"), Cursor(vec![9]));
        // The server started again, and was restored from a backup at position 7.
        assert_eq!(epochs(&[(1, 0), (2, 5), (3, 9)]).read(&given).expect("still there"), Cursor(vec![9]));
        for lost in [epochs(&[(1, 0), (2, 5), (4, 7)]), epochs(&[(1, 0), (4, 4)])] {
            assert_eq!(lost.read(&given).expect_err("the changes are lost").kind(), ErrorKind::Conflict);
        }
        assert_eq!(
            before.read(&Cursor(vec![1])).expect_err("too short for a cursor").kind(),
            ErrorKind::Invalid
        );
    }

    #[test]
    fn a_late_first_request_hides_no_restore() {
        let clock = Clock::manual(Timestamp(1));
        let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog = Arc::new(catalog);
        let chunks = Arc::new(MemoryChunks::default());
        let parts = DriveParts { chunks, catalog, clock, random: |bytes| bytes.fill(7) };
        let drive = Drive::open(parts, DriveSettings::default()).expect("the drive opens");
        let begin = |starts: &[u8], random: fn(&mut [u8])| {
            let starts: Vec<Cursor> = starts.iter().map(|start| Cursor(vec![*start])).collect();
            let now = starts.last().expect("there is a start");
            Epochs::begin(&drive, now, &starts, random).expect("the epoch is stored")
        };
        let given = begin(&[1], |bytes| bytes.fill(1)).with_epoch(&Cursor(vec![9]));
        // The server was restored to position 5. Other projects may have grown the log before this request.
        let restored = begin(&[1, 5], |bytes| bytes.fill(2));
        assert_eq!(restored.read(&given).expect_err("the changes are lost").kind(), ErrorKind::Conflict);

        let given = restored.with_epoch(&Cursor(vec![9]));
        let continued = begin(&[1, 5], |bytes| bytes.fill(3));
        assert_eq!(continued.read(&given).expect("the server still runs"), Cursor(vec![9]));

        // The server was restored to position 7, and started once more before the next request.
        let later = begin(&[1, 5, 7, 20], |bytes| bytes.fill(4));
        assert_eq!(later.read(&given).expect_err("the changes are lost").kind(), ErrorKind::Conflict);
        let given = later.with_epoch(&Cursor(vec![30]));
        assert_eq!(later.read(&given).expect("the cursor is of this epoch"), Cursor(vec![30]));
    }
}
