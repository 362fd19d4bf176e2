//! Detects change feed cursors that were invalidated by a restore from backup.
//!
//! A restored server resumes its feed from an earlier position, and different changes follow that
//! position. A device that resumed from a newer cursor would mix lost changes with the new ones.
//!
//! To detect this, every server start begins an *epoch*: a random number that is stored together
//! with the current feed position. (This is not the epoch of a cluster's primary.) Each cursor
//! contains the number of the epoch that issued it. A cursor is valid as long as that epoch is
//! still stored and the cursor's position is not past the start of the next epoch.
//!
//! Each project has its own epochs, and only stores a new one on its first request after a server
//! start. That epoch nevertheless begins at the position that the feed had when the server started,
//! because by the time of the request the log may have grown past the positions of invalid cursors.
//! For the same reason, an epoch ends at the next server start, even if the project received no
//! request while the server ran that time. The positions of such starts come from the `home`
//! project, which stores an epoch at every start.
//!
//! | offset | bytes | cursor field |
//! |---|---|---|
//! | 0 | 8 | the epoch's number |
//! | 8 | | the store's cursor |
//!
//! The store's cursor is a position in the log, which all projects share. It must be encrypted
//! before it is given to clients. Otherwise a project's members could see how much is being written
//! in all other projects.

use crate::ProjectAccess;
use larder_core::{DeterministicCipher, Error, ErrorCode, Result, hex};
use larder_device_proto::encode_cursor;
use larder_drive::{Actor, Drive, Frontend};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{Cursor, RawTable};
use larder_store::{Durability, Op};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of stored epochs. A device with an older cursor has to reconcile once.
const MAX_EPOCHS: usize = 400;
/// Size of an epoch number in bytes.
const NUMBER_BYTES: usize = 8;

/// An epoch, and the position of the feed at its start.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Epoch {
    number: [u8; NUMBER_BYTES],
    began: Vec<u8>,
}

/// The epochs of a drive. The last one is current.
pub struct Epochs {
    list: Vec<Epoch>,
    /// False while a full disk has kept the current epoch from being stored.
    is_stored: AtomicBool,
}

impl Epochs {
    /// Begins the epoch for the current run of the server, or resumes that epoch if it has already
    /// begun. `start` is the position at which the feed ended when the server started.
    ///
    /// `known_starts` holds the positions of all server starts recorded by `home`, oldest first. It
    /// is empty for `home` itself.
    ///
    /// # Errors
    /// `Corrupt` if the record is damaged, and catalog errors other than `NoSpace`.
    pub(crate) fn begin(
        drive: &Drive,
        start: &Cursor,
        known_starts: &[Cursor],
        random: fn(&mut [u8]),
    ) -> Result<Self> {
        let catalog = drive.catalog();
        let record = catalog.record(RawTable::Settings, settings::EPOCHS)?;
        let mut epochs: Vec<Epoch> = match record {
            Some(json) => serde_json::from_slice(&json)
                .map_err(|e| Error::corrupt("damaged change feed epoch record").with_source(e))?,
            None => Vec::new(),
        };

        // Storing an epoch makes the log longer, so the epochs of earlier server starts all began
        // before `start`. An epoch that did not must belong to the current run.
        if epochs.last().is_some_and(|last| last.began >= start.0) {
            return Ok(Self::stored(epochs));
        }

        if let Some(last) = epochs.last()
            && let Some(next_start) = known_starts.iter().find(|known| known.0 > last.began)
            && next_start.0 < start.0
        {
            // The server started at least once without this project storing an epoch. It may have
            // been restored before that start, so end the last epoch there, with a placeholder
            // whose number no cursor has.
            epochs.push(Epoch {
                number: [0; NUMBER_BYTES],
                began: next_start.0.clone(),
            });
        }

        // Drop the oldest epochs to make room for the new one.
        epochs.drain(..epochs.len().saturating_sub(MAX_EPOCHS - 1));
        let mut number = [0; NUMBER_BYTES];
        random(&mut number);
        epochs.push(Epoch {
            number,
            began: start.0.clone(),
        });

        let epochs = Self {
            list: epochs,
            is_stored: AtomicBool::new(false),
        };
        match epochs.store(drive) {
            Ok(()) => {}
            // A full disk must not prevent reading and deleting. Later requests try again.
            Err(error) if error.kind().is_full() => {
                tracing::warn!(%error, "failed to store the change feed epoch");
            }
            Err(error) => return Err(error),
        }
        Ok(epochs)
    }

    fn stored(list: Vec<Epoch>) -> Self {
        Self {
            list,
            is_stored: AtomicBool::new(true),
        }
    }

    /// Stores the current epoch, unless it is stored already. Otherwise, the next server start
    /// would look like a restore to every device that has a cursor of this epoch.
    fn store(&self, drive: &Drive) -> Result<()> {
        if self.is_stored.load(Ordering::Relaxed) {
            return Ok(());
        }

        let value = Some(serde_json::to_vec(&self.list).expect("epochs always serialize"));
        let ops = vec![Op::SetRecord {
            table: RawTable::Settings,
            key: settings::EPOCHS.to_vec(),
            value,
        }];
        let actor = Actor::new(Frontend::Api, 0, 0, "");
        // The number is handed to devices in cursors, so it must survive a power failure.
        drive.commit(&actor, Vec::new(), ops, Durability::Power)?;

        self.is_stored.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns the positions at which the epochs began, oldest first.
    pub(crate) fn starts(&self) -> Vec<Cursor> {
        self.list
            .iter()
            .map(|epoch| Cursor(epoch.began.clone()))
            .collect()
    }

    /// Returns the number of the current epoch.
    fn number(&self) -> [u8; NUMBER_BYTES] {
        self.list
            .last()
            .map_or([0; NUMBER_BYTES], |epoch| epoch.number)
    }

    /// Prefixes a store cursor with the current epoch number. The caller must encrypt the result
    /// before giving it to a client.
    pub fn with_epoch(&self, cursor: &Cursor) -> Cursor {
        Cursor([&self.number()[..], &cursor.0].concat())
    }

    /// Encrypts a store cursor for a device. The epoch number stays in plaintext, because devices
    /// compare it.
    fn encrypt(&self, cipher: &DeterministicCipher, cursor: &Cursor) -> Cursor {
        let number = self.number();
        let encrypted = cipher.encrypt_bytes(&context(&number), &cursor.0);
        Cursor([&number[..], &encrypted].concat())
    }

    /// Decrypts and validates a cursor from a device, and returns the store cursor.
    ///
    /// # Errors
    /// The same as [`Epochs::validate`], and `Conflict` if the cursor was encrypted with a
    /// different key.
    fn decrypt(&self, cipher: &DeterministicCipher, client_cursor: &Cursor) -> Result<Cursor> {
        let Some((number, encrypted)) = client_cursor.0.split_first_chunk::<NUMBER_BYTES>() else {
            // The cursor is empty or malformed, so there is nothing to decrypt.
            return self.validate(client_cursor);
        };

        // A device that last synced with the first release, 42fa8bcf, has stored a cursor that is
        // not encrypted. Anyone could make up such a position to probe the log, so it counts only
        // in an epoch that has ended, and the feed resumes from the start of that epoch. Devices
        // can apply changes twice.
        let mut ended = self.list.iter().rev().skip(1);
        if let Some(epoch) = ended.find(|epoch| epoch.number == *number)
            && encrypted.len() == epoch.began.len()
        {
            self.validate(client_cursor)?;
            return Ok(Cursor(epoch.began.clone()));
        }

        // The server generates its key on first use. After a restore from a backup that is older
        // than the key, the server has a new key, and decryption fails.
        let cursor = cipher
            .decrypt_bytes(&context(number), encrypted.to_vec())
            .ok_or_else(restored_error)?;
        self.validate(&Cursor([&number[..], &cursor].concat()))
    }

    /// Validates a cursor produced by [`Epochs::with_epoch`], and returns the store cursor. An
    /// empty cursor means the beginning of the feed.
    ///
    /// # Errors
    /// `Conflict` if a restore removed the changes before the cursor, and `Invalid` if it is
    /// malformed.
    pub fn validate(&self, client_cursor: &Cursor) -> Result<Cursor> {
        if client_cursor.0.is_empty() {
            return Ok(Cursor::default());
        }
        let Some((number, cursor)) = client_cursor.0.split_first_chunk::<NUMBER_BYTES>() else {
            return Err(Error::invalid("malformed change feed cursor"));
        };
        let Some(index) = self.list.iter().position(|epoch| epoch.number == *number) else {
            // The epoch was either dropped as the oldest of a full list, or lost in a restore.
            let has_expired = self.list.len() == MAX_EPOCHS && cursor <= &self.list[0].began[..];
            return Err(if has_expired {
                expired_error()
            } else {
                restored_error()
            });
        };
        match self.list.get(index + 1) {
            Some(next) if cursor > &next.began[..] => Err(restored_error()),
            _ => Ok(Cursor(cursor.to_vec())),
        }
    }
}

impl ProjectAccess {
    /// Encodes a position in the project's feed as the cursor string that devices receive. May
    /// block like [`ProjectAccess::decode_cursor`], unless that has already been called.
    ///
    /// # Errors
    /// Errors from [`larder_services::Services::cipher`].
    pub fn encode_cursor(&self, position: &Cursor) -> Result<String> {
        Ok(encode_cursor(
            &self.epochs().encrypt(self.services().cipher()?, position),
        ))
    }

    /// Decodes a device's cursor to a position in the project's feed. Must be called on a blocking
    /// thread, because the first call generates the server's key.
    ///
    /// # Errors
    /// `Conflict` if a restore removed the changes before the cursor, `Invalid` if it is malformed,
    /// and errors from [`larder_services::Services::cipher`].
    pub fn decode_cursor(&self, client_cursor: &Cursor) -> Result<Cursor> {
        if let Err(error) = self.epochs().store(&self.drive) {
            tracing::debug!(%error, "failed to store the change feed epoch");
        }

        self.epochs()
            .decrypt(self.services().cipher()?, client_cursor)
    }
}

fn expired_error() -> Error {
    Error::conflict("the change feed no longer reaches back to this cursor")
}

fn restored_error() -> Error {
    Error::conflict("the server was restored from a backup that is older than this cursor")
        .with_code(ErrorCode::ServerRestored)
}

/// Returns the encryption context for an epoch's cursors, which prevents a cursor from being valid
/// in another epoch.
fn context(number: &[u8; NUMBER_BYTES]) -> String {
    format!("cursor of epoch {}", hex::encode(number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::{ErrorKind, Timestamp};
    use larder_drive::{Clock, DriveDeps, DriveSettings};
    use larder_store::KvCatalog;
    use larder_store::memory::{MemoryChunks, MemoryKv};
    use larder_testkit::faulty::{Faults, Faulty, StoreCall};
    use std::sync::Arc;

    fn epochs(list: &[(u8, u8)]) -> Epochs {
        let epoch = |(number, began): &(u8, u8)| Epoch {
            number: [*number; NUMBER_BYTES],
            began: vec![*began],
        };
        Epochs::stored(list.iter().map(epoch).collect())
    }

    #[test]
    fn a_cursor_is_valid_until_a_restore_removes_its_changes() {
        let before = epochs(&[(1, 0), (2, 5)]);
        let client_cursor = before.with_epoch(&Cursor(vec![9]));
        assert_eq!(
            before
                .validate(&client_cursor)
                .expect("the cursor belongs to this epoch"),
            Cursor(vec![9])
        );
        // The server started again, and was restored from a backup at position 7.
        assert_eq!(
            epochs(&[(1, 0), (2, 5), (3, 9)])
                .validate(&client_cursor)
                .expect("still there"),
            Cursor(vec![9])
        );
        for restored in [epochs(&[(1, 0), (2, 5), (4, 7)]), epochs(&[(1, 0), (4, 4)])] {
            let error = restored
                .validate(&client_cursor)
                .expect_err("the changes are lost");
            assert_eq!(
                (error.kind(), error.code()),
                (ErrorKind::Conflict, ErrorCode::ServerRestored)
            );
        }
        let expired = epochs(&[(3, 9); MAX_EPOCHS])
            .validate(&client_cursor)
            .expect_err("the epoch is gone");
        assert_eq!(expired.code(), ErrorCode::Conflict);
        assert_eq!(
            before
                .validate(&Cursor(vec![1]))
                .expect_err("too short for a cursor")
                .kind(),
            ErrorKind::Invalid
        );
    }

    #[test]
    fn an_unencrypted_cursor_resumes_from_the_start_of_its_epoch() -> Result<()> {
        let cipher = DeterministicCipher::new(&[7; 32]);
        let stored = epochs(&[(1, 0), (2, 5)]).with_epoch(&Cursor(vec![9]));

        let upgraded = epochs(&[(1, 0), (2, 5), (3, 9)]);
        assert_eq!(upgraded.decrypt(&cipher, &stored)?, Cursor(vec![5]));
        for restored in [epochs(&[(1, 0), (2, 5), (4, 7)]), epochs(&[(1, 0), (4, 4)])] {
            let error = restored.decrypt(&cipher, &stored);
            let error = error.expect_err("the changes are lost");
            assert_eq!(error.code(), ErrorCode::ServerRestored);
        }
        Ok(())
    }

    fn open_drive(faults: &Faults) -> Arc<Drive> {
        let clock = Clock::manual(Timestamp(1));
        let catalog =
            KvCatalog::open(MemoryKv::default(), clock.now(), (0, 0)).expect("the catalog opens");
        let catalog = Arc::new(Faulty::new(catalog, faults.clone()));
        let chunks = Arc::new(MemoryChunks::default());
        let deps = DriveDeps {
            chunks,
            catalog,
            clock,
            random: |bytes| bytes.fill(7),
        };
        Drive::open(deps, DriveSettings::default()).expect("the drive opens")
    }

    #[test]
    fn start_on_a_full_disk_is_not_a_restore() -> Result<()> {
        let faults = Faults::default();
        let drive = open_drive(&faults);
        faults.fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
        let full = Epochs::begin(&drive, &Cursor(vec![1]), &[], |bytes| bytes.fill(1))?;
        full.store(&drive)?;

        let restarted = Epochs::begin(&drive, &Cursor(vec![9]), &[], |bytes| bytes.fill(2))?;
        restarted.validate(&full.with_epoch(&Cursor(vec![5])))?;
        Ok(())
    }

    #[test]
    #[should_panic(expected = "the restart is not taken for a restore")]
    fn known_fault_restart_before_a_full_disk_has_room_is_not_a_restore() {
        let faults = Faults::default();
        let drive = open_drive(&faults);
        let begin = |start: u8, random: fn(&mut [u8])| {
            Epochs::begin(&drive, &Cursor(vec![start]), &[], random).expect("the server starts")
        };
        begin(1, |bytes| bytes.fill(1));

        faults.fail(StoreCall::Commit, 0, 1, ErrorKind::NoSpace);
        let cursor = begin(5, |bytes| bytes.fill(2)).with_epoch(&Cursor(vec![5]));

        begin(5, |bytes| bytes.fill(3))
            .validate(&cursor)
            .expect("the restart is not taken for a restore");
    }

    #[test]
    fn restore_is_detected_even_if_the_first_request_is_late() {
        let drive = open_drive(&Faults::default());
        let begin = |starts: &[u8], random: fn(&mut [u8])| {
            let starts: Vec<Cursor> = starts.iter().map(|start| Cursor(vec![*start])).collect();
            let now = starts.last().expect("there is a start");
            Epochs::begin(&drive, now, &starts, random).expect("the epoch is stored")
        };
        let client_cursor = begin(&[1], |bytes| bytes.fill(1)).with_epoch(&Cursor(vec![9]));
        // The server was restored to position 5. Other projects may have grown the log before this
        // request.
        let restored = begin(&[1, 5], |bytes| bytes.fill(2));
        assert_eq!(
            restored
                .validate(&client_cursor)
                .expect_err("the changes are lost")
                .kind(),
            ErrorKind::Conflict
        );

        let client_cursor = restored.with_epoch(&Cursor(vec![9]));
        let continued = begin(&[1, 5], |bytes| bytes.fill(3));
        assert_eq!(
            continued
                .validate(&client_cursor)
                .expect("the server has not restarted"),
            Cursor(vec![9])
        );

        // The server was restored to position 7, and started once more before the next request.
        let later = begin(&[1, 5, 7, 20], |bytes| bytes.fill(4));
        assert_eq!(
            later
                .validate(&client_cursor)
                .expect_err("the changes are lost")
                .kind(),
            ErrorKind::Conflict
        );
        let client_cursor = later.with_epoch(&Cursor(vec![30]));
        assert_eq!(
            later
                .validate(&client_cursor)
                .expect("the cursor belongs to this epoch"),
            Cursor(vec![30])
        );
    }
}
