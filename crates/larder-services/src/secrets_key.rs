//! The key with which the server encrypts cursors and other values that are opaque to clients.

use crate::records::Records;
use crate::{ServicesDeps, retry};
use larder_core::{DeterministicCipher, Error, Result};
use larder_drive::Clock;
use larder_store::catalog::RawTable;
use larder_store::catalog::record_keys::settings;
use larder_store::{Commit, Durability, Expect, Op};
use std::sync::{Arc, OnceLock};

const KEY_BYTES: usize = 32;

/// The server's encryption key, which is loaded or generated on first use.
pub(crate) struct SecretsKey {
    records: Records,
    clock: Clock,
    random: fn(&mut [u8]),
    cipher: OnceLock<DeterministicCipher>,
}

impl SecretsKey {
    pub(crate) fn new(deps: &ServicesDeps, records: &Records) -> Arc<Self> {
        Arc::new(Self {
            records: records.clone(),
            clock: deps.clock.clone(),
            random: deps.random,
            cipher: OnceLock::default(),
        })
    }

    /// Returns the cipher; see [`crate::Services::cipher`].
    pub(crate) fn cipher(&self) -> Result<&DeterministicCipher> {
        if let Some(cipher) = self.cipher.get() {
            return Ok(cipher);
        }
        let key = retry(|| self.load_or_create())?;
        Ok(self.cipher.get_or_init(|| DeterministicCipher::new(&key)))
    }

    fn load_or_create(&self) -> Result<[u8; KEY_BYTES]> {
        let catalog = self.records.catalog();
        let table = RawTable::Settings;
        if let Some(stored) = catalog.record(table, settings::CURSOR_KEY)? {
            return stored
                .try_into()
                .map_err(|_| Error::corrupt("the cursor encryption key is damaged"));
        }

        let mut key = [0; KEY_BYTES];
        (self.random)(&mut key);
        let name = settings::CURSOR_KEY.to_vec();
        let commit = Commit {
            at: self.clock.now(),
            op_id: None,
            preconditions: vec![Expect::Record(table, name.clone(), None)],
            ops: vec![Op::SetRecord {
                table,
                key: name,
                value: Some(key.to_vec()),
            }],
            durability: Durability::Power,
        };

        match catalog.commit(commit) {
            Ok(_) => Ok(key),
            // If the disk is full, use the key without storing it, because listings need it for
            // their cursors and must keep working.
            Err(error) if error.kind().is_full() => Ok(key),
            Err(error) => Err(error),
        }
    }
}
