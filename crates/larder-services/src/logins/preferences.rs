//! The preferences of a user, such as the language: values that pages store, so that they are the same in
//! all browsers. The server does not interpret them.

use super::LogIns;
use crate::callers::Caller;
use crate::records::{Precondition, RecordChanges, Stored, Versioned};
use crate::retry;
use larder_core::{Error, ErrorKind, Result};
use larder_store::catalog::{RECORD_MAX_BYTES, RecordTable};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The most bytes of all preferences of a user, as JSON: 64 KiB.
pub const PREFERENCES_MAX_BYTES: usize = RECORD_MAX_BYTES;

/// The record of a user's preferences.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Preferences {
    /// The key of the record.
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

impl LogIns {
    /// Returns the preferences of the caller's user by their names.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub fn preferences(&self, by: &Caller) -> Result<Map<String, Value>> {
        let found: Option<Versioned<Preferences>> = self.records.find(by.user.as_bytes())?;
        Ok(found.map(|kept| kept.record.values).unwrap_or_default())
    }

    /// Sets the preferences that `changed` names, removes those that are `null` there, and returns all.
    ///
    /// # Errors
    /// `TooLarge` beyond [`PREFERENCES_MAX_BYTES`]; `NotFound` for an unknown user; errors of the catalog.
    pub fn change_preferences(
        &self,
        by: &Caller,
        changed: &Map<String, Value>,
    ) -> Result<Map<String, Value>> {
        retry(|| {
            let mut changes = RecordChanges::default();
            // A later user with the same name must not inherit them.
            changes.expect(&self.records.user(&by.user)?);
            let found: Option<Versioned<Preferences>> = self.records.find(by.user.as_bytes())?;
            let over =
                found.as_ref().map_or(Precondition::Absent, |kept| Precondition::Version(kept.version));
            let mut values = found.map(|kept| kept.record.values).unwrap_or_default();
            values.extend(changed.clone());
            values.retain(|_, value| !value.is_null());
            let record = Preferences { user: by.user.clone().into_bytes(), values };
            if !serde_json::to_vec(&record).is_ok_and(|text| text.len() <= PREFERENCES_MAX_BYTES) {
                let what = format!("all settings together may have {PREFERENCES_MAX_BYTES} bytes");
                return Err(Error::new(ErrorKind::TooLarge, what));
            }
            changes.put(&record, over);
            self.records.commit(changes).map(|()| record.values)
        })
    }
}

/// Removes the preferences of `user` with `changes`.
pub(crate) fn forget_preferences(changes: &mut RecordChanges, user: &str) {
    changes.forget(Preferences::TABLE, user.as_bytes().to_vec());
}
