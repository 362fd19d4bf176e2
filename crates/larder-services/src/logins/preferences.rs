//! User preferences, such as the language. The web UI stores them on the server so that they are
//! the same in all browsers. The server does not interpret them.

use super::Logins;
use crate::callers::Caller;
use crate::records::{Precondition, RecordChanges, Stored, Versioned};
use crate::retry;
use larder_core::{Error, ErrorKind, Result};
use larder_store::catalog::{MAX_RECORD_BYTES, RecordTable};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The maximum total size of a user's preferences as JSON: 64 KiB.
pub const MAX_PREFERENCES_BYTES: usize = MAX_RECORD_BYTES;

/// The record of a user's preferences.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Preferences {
    /// The user name, which is the key of the record.
    #[serde(skip)]
    user: Vec<u8>,
    values: Map<String, Value>,
}

impl Stored for Preferences {
    const TABLE: RecordTable = RecordTable::Preferences;

    fn key(&self) -> Vec<u8> {
        self.user.clone()
    }

    fn with_key(self, user: Vec<u8>) -> Self {
        Self { user, ..self }
    }
}

impl Logins {
    /// Returns the preferences of the caller's user, as a map from name to value.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; catalog errors.
    pub fn preferences(&self, caller: &Caller) -> Result<Map<String, Value>> {
        let found: Option<Versioned<Preferences>> = self.records.find(caller.user.as_bytes())?;
        Ok(found.map(|stored| stored.record.values).unwrap_or_default())
    }

    /// Merges `patch` into the user's preferences, where `null` removes a preference. Returns all
    /// preferences.
    ///
    /// # Errors
    /// `TooLarge` if the result exceeds [`MAX_PREFERENCES_BYTES`]; `NotFound` for an unknown user;
    /// catalog errors.
    pub fn update_preferences(
        &self,
        caller: &Caller,
        patch: &Map<String, Value>,
    ) -> Result<Map<String, Value>> {
        retry(|| {
            let mut changes = RecordChanges::default();
            // A later user with the same name must not inherit these preferences.
            changes.require_unchanged(&self.records.user(&caller.user)?);

            let found: Option<Versioned<Preferences>> =
                self.records.find(caller.user.as_bytes())?;
            let (precondition, mut values) = match found {
                Some(stored) => (Precondition::Version(stored.version), stored.record.values),
                None => (Precondition::Absent, Map::new()),
            };
            values.extend(patch.clone());
            values.retain(|_, value| !value.is_null());

            let record = Preferences {
                user: caller.user.clone().into_bytes(),
                values,
            };
            if !serde_json::to_vec(&record).is_ok_and(|text| text.len() <= MAX_PREFERENCES_BYTES) {
                let message =
                    format!("settings may not exceed {MAX_PREFERENCES_BYTES} bytes in total");
                return Err(Error::new(ErrorKind::TooLarge, message));
            }

            changes.put(&record, precondition);
            self.records.commit(changes)?;
            Ok(record.values)
        })
    }
}

/// Adds the removal of the user's preferences to `changes`.
pub(crate) fn remove_preferences(changes: &mut RecordChanges, user: &str) {
    changes.remove_unchecked(Preferences::TABLE, user.as_bytes().to_vec());
}
