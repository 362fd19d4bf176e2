//! The key with which a server seals cursors, and other values that clients only send back.

use crate::records::Records;
use crate::{TeamParts, retry};
use larder_core::{Error, Result, Sealer};
use larder_drive::Clock;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::{Commit, Durability, Expect, Op};
use std::sync::{Arc, OnceLock};

const KEY_BYTES: usize = 32;

/// The key with which a server seals values. It is read or generated when it is first needed.
pub(crate) struct SealKey {
    records: Records,
    clock: Clock,
    random: fn(&mut [u8]),
    sealer: OnceLock<Sealer>,
}

impl SealKey {
    pub(crate) fn new(parts: &TeamParts, records: &Records) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            clock: parts.clock.clone(),
            random: parts.random,
            sealer: OnceLock::default(),
        })
    }

    /// Returns the sealer: see [`crate::Team::sealer`].
    pub(crate) fn sealer(&self) -> Result<&Sealer> {
        if let Some(sealer) = self.sealer.get() {
            return Ok(sealer);
        }
        let key = retry(|| self.seal_key())?;
        Ok(self.sealer.get_or_init(|| Sealer::new(&key)))
    }

    fn seal_key(&self) -> Result<[u8; KEY_BYTES]> {
        let catalog = self.records.catalog();
        let table = RawTable::Settings;
        if let Some(stored) = catalog.record(table, settings::SEAL_KEY)? {
            return stored.try_into().map_err(|_| Error::corrupt("damaged key for cursors"));
        }
        let mut key = [0; KEY_BYTES];
        (self.random)(&mut key);
        let name = settings::SEAL_KEY.to_vec();
        let commit = Commit {
            at: self.clock.now(),
            op_id: None,
            expect: vec![Expect::Record(table, name.clone(), None)],
            ops: vec![Op::SetRecord { table, key: name, value: Some(key.to_vec()) }],
            durability: Durability::Power,
        };
        match catalog.commit(commit) {
            // Lists must work on a full disk, too.
            Err(error) if !error.kind().is_full() => Err(error),
            _ => Ok(key),
        }
    }
}
