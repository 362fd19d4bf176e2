//! Stores each device's selective sync rules as text, and notifies the device when they change. The
//! rules can be changed by the device itself, its user, and admins.

use larder_core::{Error, Result};
use larder_device_proto::{RulesRecord, WireRulesUpdate};
use larder_drive::{Actor, Drive, Frontend, Placements};
use larder_policy::selective_sync::Rules;
use larder_services::{Caller, Token};
use larder_store::catalog::RawTable;
use larder_store::{Durability, Expect, Op};
use std::sync::Arc;

/// The author of a rule change.
pub struct RuleAuthor<'a> {
    /// The user's name.
    pub user: &'a str,
    /// The name of the device on which the change was made; empty for the server.
    pub device: &'a str,
}

/// Returns the rules of a device.
///
/// # Errors
/// `Corrupt` if the record is damaged; errors from the catalog.
pub fn read(drive: &Drive, device: &str) -> Result<RulesRecord> {
    RulesRecord::decode(
        drive
            .catalog()
            .record(RawTable::Rules, device.as_bytes())?
            .as_deref(),
    )
}

/// Returns the view of a project's files that `caller` sees. For a device with rules, the view
/// omits the files that the rules exclude, just as WebDAV does for that device.
pub fn filtered_drive(drive: &Arc<Drive>, caller: &Caller) -> Result<Arc<Drive>> {
    let Some(device) = caller.token() else {
        return Ok(drive.clone());
    };
    let record = read(drive, &device.id)?;
    let has_rules = record.version > 0;
    if !has_rules {
        return Ok(drive.clone());
    }
    Ok(drive.filtered_for_request(Arc::new(Placements::fixed(record))))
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
    author: &RuleAuthor<'_>,
) -> Result<RulesRecord> {
    let WireRulesUpdate {
        text,
        version: expected_version,
    } = update;
    Rules::parse_checked(&text)?;

    let stored = drive
        .catalog()
        .record(RawTable::Rules, device.id.as_bytes())?;
    let previous = RulesRecord::decode(stored.as_deref())?;
    let current_version = previous.version;
    if current_version != expected_version {
        return Err(Error::conflict(format!(
            "the rules of {} were changed: expected version {expected_version}, found \
             {current_version}",
            device.name
        )));
    }

    let edited = RulesRecord {
        version: expected_version + 1,
        text,
        by: author.user.to_owned(),
        on: author.device.to_owned(),
        changed: drive.now().0.to_string(),
        ..RulesRecord::default()
    };
    let stored_rules = drive.commits().stored_rules();
    let record = stored_rules.anchor(&previous, edited)?;

    let table = RawTable::Rules;
    let key = device.id.clone().into_bytes();
    let expect = vec![Expect::Record(table, key.clone(), stored)];
    let ops = vec![Op::SetRecord {
        table,
        key,
        value: Some(record.encode()),
    }];
    drive.commit(
        &Actor::new(Frontend::Api, 0, 0, author.user),
        expect,
        ops,
        Durability::Power,
    )?;

    stored_rules.watch(device.id.as_bytes());
    drive.subscribers().notify_records();
    Ok(record)
}
