//! Stores the rules of devices as text, and notifies a device when its rules change. The device itself, its
//! user and admins may change them.

use larder_core::{Error, Result};
use larder_drive::{Actor, Door, Drive, Placements};
use larder_policy::rules::Rules;
use larder_protocol::{RulesRecord, WireRulesUpdate};
use larder_store::catalog::{RECORD_MAX_BYTES, RawTable};
use larder_store::{Durability, Expect, Op};
use larder_team::{Caller, Token};
use std::sync::Arc;

/// The author of a change of rules.
pub struct RuleAuthor<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The name of the device on which the change was made; empty for the server.
    pub on: &'a str,
}

/// Returns the rules of a device.
///
/// # Errors
/// `Corrupt` if the record is damaged; errors from the catalog.
pub fn read(drive: &Drive, device: &str) -> Result<RulesRecord> {
    RulesRecord::decode(drive.catalog().record(RawTable::Rules, device.as_bytes())?.as_deref())
}

/// Returns the files of a project that `caller` sees: for a device with rules, those that they show, as over
/// WebDAV.
pub fn filtered(drive: &Arc<Drive>, caller: &Caller) -> Result<Arc<Drive>> {
    let Some(device) = caller.token() else { return Ok(drive.clone()) };
    let ruled = read(drive, &device.id)?;
    if ruled.version == 0 {
        return Ok(drive.clone());
    }
    Ok(drive.filtered_for_request(Arc::new(Placements::fixed(ruled))))
}

/// Replaces the rules of a device, and notifies the device.
///
/// # Errors
/// `Invalid` for rules that are malformed, too many or too expensive; `Conflict` if the version has
/// changed; errors from the catalog.
pub fn set(
    drive: &Drive,
    device: &Token,
    update: WireRulesUpdate,
    by: &RuleAuthor<'_>,
) -> Result<RulesRecord> {
    let WireRulesUpdate { text, version: was } = update;
    Rules::parse_checked(&text)?;
    let before = drive.catalog().record(RawTable::Rules, device.id.as_bytes())?;
    let there = RulesRecord::decode(before.as_deref())?.version;
    if there != was {
        return Err(Error::conflict(format!(
            "the rules of {} were changed: expected version {was}, found {there}",
            device.name
        )));
    }
    let ruled = RulesRecord {
        version: was + 1,
        text,
        by: by.user.to_owned(),
        on: by.on.to_owned(),
        changed: drive.now().0.to_string(),
    };
    let value = ruled.encode();
    if value.len() > RECORD_MAX_BYTES {
        return Err(Error::invalid(format!("rules: more than {RECORD_MAX_BYTES} bytes")));
    }
    let table = RawTable::Rules;
    let key = device.id.clone().into_bytes();
    let expect = vec![Expect::Record(table, key.clone(), before)];
    let ops = vec![Op::SetRecord { table, key, value: Some(value) }];
    drive.commit(&Actor::new(Door::Api, 0, 0, by.user), expect, ops, Durability::Power)?;
    drive.subscribers().notify_records();
    Ok(ruled)
}
