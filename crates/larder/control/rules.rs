//! Shows and changes the rules of a device, for `rules`, `pin` and `unpin`. The server stores the rules; a
//! device sends its changes there.

use crate::drive::open_drive::OpenDrive;
use crate::remote::session::RemoteSession;
use larder_api::rules::{self, RuleAuthor};
use larder_core::{Error, ErrorKind, Result, Timestamp};
use larder_drive::Drive;
use larder_policy::rules::RulesChange;
use larder_protocol::{RulesRecord, WireRulesUpdate};
use larder_team::{Caller, Team, Token};
use serde::{Deserialize, Serialize};

/// Maximum number of attempts to change rules while others change them, too.
const TRIES: usize = 8;
/// Name under which changes that are made at the server itself are recorded.
const OPERATOR: &str = "the server's operator";

/// The rules of a device.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RulesAnswer {
    /// Grows with each change; 0 if there never were any rules.
    pub version: u64,
    /// The rules, without comments.
    pub rules: Vec<String>,
    /// The text, as it was written.
    pub text: String,
    /// The user who wrote it; empty if there never were any rules.
    pub by: String,
    /// The device on which it was written; empty for the server.
    pub on: String,
    /// When it was written.
    pub changed: Option<String>,
    /// The bytes that a file or folder that was just pinned still lacks on this device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
}

/// The rules of one device, and where they are stored.
pub struct RulesEditor<'a> {
    drive: &'a Drive,
    place: RulesPlace<'a>,
}

/// Where the rules of a device are stored.
enum RulesPlace<'a> {
    /// In this drive.
    Here(Box<Token>),
    /// At the server of this mirror. The id is that of another device than this one.
    There(&'a RemoteSession, Option<&'a str>),
}

impl<'a> RulesEditor<'a> {
    /// Opens the rules of `device`, given by id, or at the server itself also by name. `None` is this device.
    ///
    /// # Errors
    /// `NotFound` if there is no such device; `Invalid` if none is given on a drive that mirrors no server.
    pub fn open(opened: &'a OpenDrive, device: Option<&'a str>) -> Result<Self> {
        let place = match (opened.sync(), device) {
            (Some(sync), device) => RulesPlace::There(sync, device),
            (None, Some(device)) => RulesPlace::Here(Box::new(find_device(&*opened.team()?, device)?)),
            (None, None) => {
                return Err(Error::invalid(
                    "no device given: choose one with --device ID; `larder access list` lists them",
                ));
            }
        };
        Ok(Self { drive: &opened.drive, place })
    }

    fn read(&self) -> Result<RulesRecord> {
        match &self.place {
            RulesPlace::Here(device) => rules::read(self.drive, &device.id),
            RulesPlace::There(sync, id) => sync.origin().rules(*id),
        }
    }

    fn write(&self, was: u64, text: String) -> Result<RulesRecord> {
        match &self.place {
            RulesPlace::Here(device) => {
                let update = WireRulesUpdate { text, version: was };
                rules::set(self.drive, device, update, &RuleAuthor { user: OPERATOR, on: "" })
            }
            RulesPlace::There(sync, None) => sync.set_rules(self.drive, was, &text),
            RulesPlace::There(sync, id) => sync.origin().set_rules(*id, was, &text),
        }
    }

    /// Returns the rules. Those of this device are available offline, too.
    pub fn shown(&self) -> Result<RulesAnswer> {
        let own = self.drive.placements().filter(|_| matches!(self.place, RulesPlace::There(_, None)));
        Ok(shown(&own.map_or_else(|| self.read(), |own| Ok(own.current().ruled.clone()))?))
    }

    /// Changes the rules at the server.
    ///
    /// # Errors
    /// `Invalid` for text that is not a rule, with the mistake marked; `NotFound` for a rule that does not
    /// exist; `Unavailable` if the server cannot be reached: it stores the rules, and others may change them
    /// meanwhile.
    pub fn change(&self, change: &RulesChange) -> Result<RulesAnswer> {
        for _ in 1..TRIES {
            match self.attempt(change) {
                Err(error) if error.kind() == ErrorKind::Conflict => {}
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    let what = "the server keeps the rules and cannot be reached: nothing was changed";
                    return Err(Error::unavailable(what).with_source(error));
                }
                done => return done,
            }
        }
        self.attempt(change)
    }

    fn attempt(&self, change: &RulesChange) -> Result<RulesAnswer> {
        let ruled = self.read()?;
        let text = change.apply(&ruled.text)?;
        if text == ruled.text { Ok(shown(&ruled)) } else { Ok(shown(&self.write(ruled.version, text)?)) }
    }
}

fn find_device(team: &Team, device: &str) -> Result<Token> {
    match team.tokens().find(&Caller::operator(""), device) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut same = team.tokens().devices_named(device)?;
            if same.len() > 1 {
                return Err(Error::invalid(format!("{} devices are named {device}: give an id", same.len())));
            }
            same.pop().ok_or(error)
        }
        found => found.map(|kept| kept.record),
    }
}

fn shown(ruled: &RulesRecord) -> RulesAnswer {
    let is_rule = |line: &&str| !line.is_empty() && !line.starts_with('#');
    RulesAnswer {
        version: ruled.version,
        rules: ruled.text.lines().map(str::trim).filter(is_rule).map(str::to_owned).collect(),
        text: ruled.text.clone(),
        by: ruled.by.clone(),
        on: ruled.on.clone(),
        changed: ruled.changed.parse().ok().map(|ns| crate::time::rfc3339(Timestamp(ns))),
        missing_bytes: None,
    }
}
