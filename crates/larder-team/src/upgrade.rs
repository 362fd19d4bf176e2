//! Migrates the users and devices of the first release to accounts, tokens and members of `home`, when a
//! server opens a data directory for the first time.
//!
//! Each commit removes the old records that it has converted. So after a crash at any point, the next start
//! continues with the rest, and counts nothing twice. The server listens only after the end, so that no token
//! works without its account.

use crate::Team;
use crate::access::HOME;
use crate::accounts::new_account;
use crate::records::{
    Precondition, Project, RecordChanges, Scopes, ServerRole, Token, TokenKind, UnknownFields, Versioned,
};
use crate::tokens::{forget_settings, guard_of};
use larder_core::{ProjectNumber, Result, Role, Timestamp};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawRecord, RawTable, whole_pages};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// The guard with the format version of the records. It exists once the migration has ended.
const FORMAT: &str = "format";
/// The present format. The first one had no guard.
const PRESENT: u64 = 2;
/// Devices that one commit converts. It expects and writes a guard for each of their users.
const DEVICES_AT_ONCE: usize = 50;

/// A user, as the first release stored it under the name.
#[derive(Deserialize)]
struct OldUser {
    role: Role,
    hash: String,
}

/// A device, as the first release stored it under the hash of its token.
#[derive(Deserialize)]
struct OldDevice {
    id: String,
    name: String,
    user: String,
    made: Timestamp,
}

impl Team {
    /// Migrates the records of earlier releases, unless that has been done.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record; errors of the catalog.
    pub(crate) fn upgrade(&self) -> Result<()> {
        let format = self.records.guard(FORMAT)?;
        if format.record.count >= PRESENT {
            return Ok(());
        }
        self.add_home()?;
        self.convert(RawTable::Devices, DEVICES_AT_ONCE, |page| self.convert_devices(page))?;
        self.convert(RawTable::Users, 1, |page| page.iter().try_for_each(|user| self.convert_user(user)))?;
        let mut changes = RecordChanges::default();
        changes.forget_raw(RawTable::Settings, settings::CREATED_DEVICES.to_vec());
        changes.count(&format, PRESENT);
        self.records.commit(changes)
    }

    fn add_home(&self) -> Result<()> {
        let home = ProjectNumber::HOME;
        let there: Option<Versioned<Project>> = self.records.find(&Project::key_of(home))?;
        if there.is_some() {
            return Ok(());
        }
        let mut changes = RecordChanges::default();
        changes.put(&Project::new(home, HOME.to_owned(), HOME.to_owned()), Precondition::Absent);
        self.records.commit(changes)
    }

    /// Passes the records of an old table to `convert`, up to `limit` at a time. Damaged ones stay there.
    fn convert(
        &self,
        table: RawTable,
        limit: usize,
        convert: impl Fn(&[RawRecord]) -> Result<()>,
    ) -> Result<()> {
        let catalog = self.records.catalog();
        let read = |last: Option<&RawRecord>| {
            catalog.records_page(table, last.map(|(key, _)| key.as_slice()), limit)
        };
        whole_pages(read).try_for_each(|page| convert(&page?))
    }

    fn convert_devices(&self, page: &[RawRecord]) -> Result<()> {
        let mut changes = RecordChanges::default();
        let mut added: BTreeMap<String, u64> = BTreeMap::new();
        for (key, value) in page {
            let Some(device) = parsed::<OldDevice>(value) else { continue };
            changes.forget_raw(RawTable::Devices, key.clone());
            let OldDevice { id, name, user, made } = device;
            let of = self.records.catalog().record(RawTable::Users, user.as_bytes())?;
            if of.as_deref().and_then(parsed::<OldUser>).is_none() {
                // Its user was removed, or is damaged. A later one with the same name must not inherit it.
                forget_settings(&mut changes, &id);
                continue;
            }
            *added.entry(user.clone()).or_default() += 1;
            let token = Token {
                key: key.clone(),
                id,
                name,
                user,
                kind: TokenKind::Device,
                scopes: Scopes::Write,
                only: None,
                made,
                expires: None,
                other: UnknownFields::new(),
            };
            changes.put(&token, Precondition::Any);
        }
        for (user, count) in added {
            let guard = self.records.guard(&guard_of(&user))?;
            changes.count(&guard, guard.record.count + count);
        }
        self.records.commit(changes)
    }

    fn convert_user(&self, user: &RawRecord) -> Result<()> {
        let (key, value) = user;
        let Some((name, OldUser { role, hash })) = std::str::from_utf8(key).ok().zip(parsed(value)) else {
            return Ok(());
        };
        let server_role = if role == Role::Owner { ServerRole::Admin } else { ServerRole::User };
        let mut changes = RecordChanges::default();
        self.accounts.admit(&mut changes, &new_account(name, server_role, hash), Some(role))?;
        changes.forget_raw(RawTable::Users, key.clone());
        self.records.commit(changes)
    }
}

/// Returns the record, or `None` if it is damaged. Its user or device could not log in before, either.
fn parsed<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    let parsed = serde_json::from_slice(value);
    parsed.inspect_err(|error| tracing::warn!(%error, "damaged record of a user or device ignored")).ok()
}
