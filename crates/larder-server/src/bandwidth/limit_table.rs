//! Bandwidth limits as they are set and saved in the catalog: those of the whole server or mount, those of
//! users and devices, and the network mode of a device.

use super::accounts::LimitedAccount;
use larder_core::{Error, ErrorKind, Result};
use larder_drive::{Actor, Door, Drive};
use larder_policy::{Direction, NetworkMode, Timetable};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Durability, Op};
use larder_team::{Caller, SERVER, Team};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// Maximum number of users and devices that have limits.
const LIMITED_MAX: usize = 10_000;

/// Limits to set. `None` leaves a limit unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// The limit for bytes that the server sends, or that the device receives.
    pub down: Option<Timetable>,
    /// For the other direction.
    pub up: Option<Timetable>,
    /// For both directions together.
    pub total: Option<Timetable>,
    /// True if the limited user has set them. Users cannot change limits that others have set for them.
    pub is_own: bool,
}

/// Limits as text, as the user wrote them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LimitTexts {
    /// Text of [`RateLimits::down`].
    pub down: Option<String>,
    /// Text of [`RateLimits::up`].
    pub up: Option<String>,
    /// Text of [`RateLimits::total`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<String>,
    /// Time window in which they apply; `None` means always.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// [`RateLimits::is_own`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
}

impl RateLimits {
    /// Parses limits. With a window, they apply only within it.
    ///
    /// # Errors
    /// `Invalid` for a bad rate or window, for a window without a limit, and if `down` or `total` is 0.
    pub fn parse(written: &LimitTexts) -> Result<Self> {
        let LimitTexts { down, up, total, window, is_own } = written;
        if window.is_some() && down.is_none() && up.is_none() && total.is_none() {
            return Err(Error::invalid("--window needs --down, --up or --total"));
        }
        let parse = |text: &Option<String>, direction| {
            let limit = |text: &String| match window {
                Some(window) => Timetable::within(text, window),
                None => Timetable::parse(text, direction),
            };
            text.as_ref().map(limit).transpose()
        };
        let down = parse(down, Direction::Down)?;
        let up = parse(up, Direction::Up)?;
        let total = parse(total, Direction::Down)?;
        if [&down, &total].into_iter().flatten().any(Timetable::has_pauses) {
            return Err(Error::invalid("only --up can be 0: `larder pause --down` stops fetches"));
        }
        Ok(Self { down, up, total, is_own: *is_own })
    }

    /// Returns these limits, with `others` in place of those that are `None`.
    pub fn or(self, others: Self) -> Self {
        Self {
            down: self.down.or(others.down),
            up: self.up.or(others.up),
            total: self.total.or(others.total),
            is_own: self.is_own,
        }
    }

    fn all(&self) -> [(&'static str, &'static str, &Option<Timetable>); 3] {
        [
            ("down", settings::LIMIT_DOWN, &self.down),
            ("up", settings::LIMIT_UP, &self.up),
            ("total", settings::LIMIT_TOTAL, &self.total),
        ]
    }

    /// Returns true if nothing is limited at any time.
    fn are_off(&self) -> bool {
        self.all().iter().all(|(.., limit)| limit.as_ref().is_none_or(Timetable::is_off))
    }

    /// Returns true if there is nothing to save, not even a limit that is disabled.
    fn are_empty(&self) -> bool {
        let off = Timetable::always(None);
        self.all().iter().all(|(.., limit)| limit.as_ref().is_none_or(|limit| *limit == off))
    }

    /// Returns true if a limit is 0 at some times.
    pub fn have_pauses(&self) -> bool {
        self.all().iter().any(|(.., limit)| limit.as_ref().is_some_and(Timetable::has_pauses))
    }

    /// Checks that a server can have these limits. A limit of 0 is for devices, which can wait with what they
    /// send: the clients of a server would get no answers.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0.
    pub fn check_for_server(&self) -> Result<()> {
        if self.have_pauses() {
            let what = "a server cannot have a limit of 0, only mounts and published folders on a device";
            return Err(Error::invalid(what).advise("name a mount, or a data directory with --data"));
        }
        Ok(())
    }

    /// Returns true if any limit changes with the time of day.
    pub(crate) fn follow_clock(&self) -> bool {
        self.all().iter().any(|(.., limit)| limit.as_ref().is_some_and(|limit| !limit.is_constant()))
    }

    fn written(&self) -> LimitTexts {
        let [down, up, total] =
            [&self.down, &self.up, &self.total].map(|limit| Some(limit.as_ref()?.to_string()));
        LimitTexts { down, up, total, window: None, is_own: self.is_own }
    }
}

/// All limits that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitTable {
    /// Limits of the whole server or mount.
    pub whole: RateLimits,
    /// Limits of single users and devices.
    pub of: BTreeMap<LimitedAccount, RateLimits>,
    /// How much a device may use its network.
    pub network_mode: NetworkMode,
}

/// A change to the limits.
#[derive(Clone, Debug, Default)]
pub struct LimitUpdate {
    /// The user or device that the limits apply to; `None` means the whole server or mount.
    pub who: Option<LimitedAccount>,
    /// The limits that change.
    pub limits: RateLimits,
    /// The new network mode, if it changes.
    pub network_mode: Option<NetworkMode>,
}

impl LimitTable {
    /// Loads the limits from the catalog.
    ///
    /// # Errors
    /// `Corrupt` if a record cannot be parsed; errors of the catalog.
    pub fn saved(catalog: &dyn Catalog) -> Result<Self> {
        let mut set = Self::default();
        let corrupt = |e: serde_json::Error| Error::corrupt("record of limits").with_source(e);
        let timetable = |text: &str, direction| Timetable::parse(text, direction).map(Some);
        for record in records(catalog, RawTable::Settings) {
            let (key, value) = record?;
            let key = String::from_utf8_lossy(&key);
            let text = String::from_utf8_lossy(&value);
            match &*key {
                settings::LIMIT_DOWN => set.whole.down = timetable(&text, Direction::Down)?,
                settings::LIMIT_UP => set.whole.up = timetable(&text, Direction::Up)?,
                settings::LIMIT_TOTAL => set.whole.total = timetable(&text, Direction::Down)?,
                settings::NETWORK_MODE => set.network_mode = serde_json::from_str(&text).map_err(corrupt)?,
                key => {
                    let user = key
                        .strip_prefix(settings::LIMITS_OF_USER)
                        .map(|name| LimitedAccount::User(name.to_owned()));
                    let device = key
                        .strip_prefix(settings::LIMITS_OF_DEVICE)
                        .map(|id| LimitedAccount::Device(id.to_owned()));
                    if let Some(who) = user.or(device) {
                        let written = serde_json::from_str(&text).map_err(corrupt)?;
                        set.of.insert(who, RateLimits::parse(&written)?);
                    }
                }
            }
        }
        Ok(set)
    }

    /// Returns a copy with `change` applied.
    ///
    /// # Errors
    /// `Denied` if a user would change limits that others have set; `Unavailable` if more than 10,000 users
    /// and devices would have limits.
    pub fn changed(&self, change: LimitUpdate) -> Result<Self> {
        let mut set = self.clone();
        set.network_mode = change.network_mode.unwrap_or(set.network_mode);
        match change.who {
            None => set.whole = change.limits.or(set.whole),
            Some(who) => {
                let old = set.of.remove(&who).unwrap_or_default();
                if change.limits.is_own && !old.is_own && !old.are_off() {
                    return Err(Error::denied("an admin has set this limit").advise("ask an admin"));
                }
                let new = change.limits.or(old);
                if !new.are_empty() {
                    set.of.insert(who, new);
                }
            }
        }
        if set.of.len() <= LIMITED_MAX {
            Ok(set)
        } else {
            Err(Error::unavailable(format!(
                "too many limits: at most {LIMITED_MAX} users and devices can have one"
            )))
        }
    }

    /// Returns a copy without the limits of users and devices that no longer exist in `team`, because a later
    /// user may have the same name.
    pub fn without_gone(&self, team: &Team) -> Result<Self> {
        let mut set = self.clone();
        for who in self.of.keys() {
            if !exists(team, who)? {
                set.of.remove(who);
            }
        }
        Ok(set)
    }

    /// Saves the differences from `before`, for the next start. If there are any, `noted` records the change
    /// in the audit log.
    pub fn save(&self, drive: &Drive, before: &Self, noted: Vec<Op>) -> Result<()> {
        let mut ops = Vec::new();
        let mut keep = |key: String, value: Option<String>| {
            let key = key.into_bytes();
            let value = value.map(String::into_bytes);
            ops.push(Op::SetRecord { table: RawTable::Settings, key, value });
        };
        for ((_, key, limit), (.., old)) in self.whole.all().into_iter().zip(before.whole.all()) {
            if limit != old {
                keep(key.to_owned(), limit.as_ref().map(ToString::to_string));
            }
        }
        if self.network_mode != before.network_mode {
            keep(settings::NETWORK_MODE.to_owned(), Some(json!(self.network_mode).to_string()));
        }
        for who in self.of.keys().chain(before.of.keys()) {
            let key = match who {
                LimitedAccount::User(name) => [settings::LIMITS_OF_USER, name].concat(),
                LimitedAccount::Device(id) => [settings::LIMITS_OF_DEVICE, id].concat(),
                LimitedAccount::File(_) | LimitedAccount::Fetch(_) => continue,
            };
            if self.of.get(who) != before.of.get(who) {
                keep(key, self.of.get(who).map(|limits| json!(limits.written()).to_string()));
            }
        }
        if ops.is_empty() {
            return Ok(());
        }
        ops.extend(noted);
        drive.commit(&Actor::new(Door::Api, 0, 0, SERVER), Vec::new(), ops, Durability::Power).map(drop)
    }
}

/// Returns true unless `who` is a user or a device that does not exist.
pub fn exists(team: &Team, who: &LimitedAccount) -> Result<bool> {
    let found = match who {
        LimitedAccount::User(name) => team.records().user(name).map(drop),
        LimitedAccount::Device(id) => team.tokens().find(&Caller::operator(""), id).map(drop),
        LimitedAccount::File(_) | LimitedAccount::Fetch(_) => Ok(()),
    };
    match found {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        found => found.map(|()| true),
    }
}
