//! The configured bandwidth limits, as saved in the catalog: limits for the whole server or mount,
//! limits for users and devices, and a device's network mode.

use crate::accounts::LimitTarget;
use larder_core::{Error, Result};
use larder_drive::{Actor, Drive, Frontend};
use larder_policy::{Direction, Timetable};
use larder_rest_proto::{LimitRecord, SyncedLimits};
use larder_store::catalog::record_keys::settings;
use larder_store::catalog::{RawTable, records};
use larder_store::{Catalog, Durability, Op};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;

/// Maximum number of users and devices that have limits.
const MAX_LIMITED_ACCOUNTS: usize = 10_000;
/// Maximum length of a limit that another machine sends. The longest timetable fits.
const MAX_TEXT_BYTES: usize = 14 << 10;

/// Limits to set. `None` leaves a limit unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// The limit for bytes that the server sends, or that the device receives.
    pub down: Option<Timetable>,
    /// The limit for bytes that the server receives, or that the device sends.
    pub up: Option<Timetable>,
    /// The limit for both directions combined.
    pub total: Option<Timetable>,
    /// True if the limits were set by the user they apply to. Users cannot change limits that
    /// someone else has set for them.
    pub is_self_imposed: bool,
}

/// Limits as text, as the user wrote them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitTexts {
    /// Text of [`RateLimits::down`].
    pub down: Option<String>,
    /// Text of [`RateLimits::up`].
    pub up: Option<String>,
    /// Text of [`RateLimits::total`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total: Option<String>,
    /// The time window in which the limits apply. `None` means always.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window: Option<String>,
    /// True if the limits were set by the user they apply to.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
}

impl RateLimits {
    /// Parses the limits of a device or a user. With a window, they apply only within it.
    ///
    /// # Errors
    /// `Invalid` for a bad rate or window, for a window without a limit, and if `down` or `total`
    /// is 0 or `auto`.
    pub fn parse(texts: &LimitTexts) -> Result<Self> {
        let limits = Self::parse_any(texts)?;
        if limits.down.as_ref().is_some_and(Timetable::is_auto) {
            return Err(misplaced_auto_error());
        }
        Ok(limits)
    }

    /// Parses the limits of a whole server, for which `down` can be `auto`.
    ///
    /// # Errors
    /// As for [`RateLimits::parse`] and [`RateLimits::check_for_server`].
    pub fn parse_server_wide(texts: &LimitTexts) -> Result<Self> {
        let limits = Self::parse_any(texts)?;
        limits.check_for_server()?;
        Ok(limits)
    }

    fn parse_any(texts: &LimitTexts) -> Result<Self> {
        let LimitTexts {
            down,
            up,
            total,
            window,
            is_own: is_self_imposed,
        } = texts;
        if window.is_some() && down.is_none() && up.is_none() && total.is_none() {
            return Err(Error::invalid("--window needs --down, --up or --total"));
        }

        let window = window.as_deref();
        let down = parse_limit(down.as_deref(), window, Direction::Down)?;
        let up = parse_limit(up.as_deref(), window, Direction::Up)?;
        let total = parse_limit(total.as_deref(), window, Direction::Down)?;

        let pauses_downloads = down.iter().chain(&total).any(Timetable::has_pauses);
        if pauses_downloads {
            return Err(Error::invalid(
                "only --up can be 0: `larder limit --metered` stops fetches",
            ));
        }
        if total.as_ref().is_some_and(Timetable::is_auto) {
            return Err(misplaced_auto_error());
        }

        Ok(Self {
            down,
            up,
            total,
            is_self_imposed: *is_self_imposed,
        })
    }

    /// Parses a device's limits.
    ///
    /// # Errors
    /// As for [`RateLimits::parse`], and `Invalid` for a limit of more than 14 KiB.
    pub fn from_record(record: LimitRecord) -> Result<Self> {
        let LimitRecord { down, up, total } = record;
        if [&down, &up, &total]
            .into_iter()
            .flatten()
            .any(|text| text.len() > MAX_TEXT_BYTES)
        {
            return Err(Error::invalid("the timetable is too long"));
        }
        Self::parse(&LimitTexts {
            down,
            up,
            total,
            ..LimitTexts::default()
        })
    }

    /// Formats the limits so that [`RateLimits::from_record`] reads them back.
    pub fn to_record(&self) -> LimitRecord {
        let LimitTexts {
            down, up, total, ..
        } = self.to_texts();
        LimitRecord { down, up, total }
    }

    /// Returns these limits, falling back to `fallback` for any that are `None`.
    pub fn or(self, fallback: Self) -> Self {
        Self {
            down: self.down.or(fallback.down),
            up: self.up.or(fallback.up),
            total: self.total.or(fallback.total),
            is_self_imposed: self.is_self_imposed,
        }
    }

    /// Returns each limit together with the key under which it is saved.
    fn entries(&self) -> [(&'static str, &Option<Timetable>); 3] {
        [
            (settings::LIMIT_DOWN, &self.down),
            (settings::LIMIT_UP, &self.up),
            (settings::LIMIT_TOTAL, &self.total),
        ]
    }

    /// Returns true if nothing is limited at any time.
    fn is_off(&self) -> bool {
        self.entries()
            .iter()
            .all(|(_, limit)| limit.as_ref().is_none_or(Timetable::is_off))
    }

    /// Returns true if there is nothing to save: every limit is either unset or plain `off`,
    /// without a schedule.
    fn is_empty(&self) -> bool {
        let off = Timetable::always(None);
        self.entries()
            .iter()
            .all(|(_, limit)| limit.as_ref().is_none_or(|limit| *limit == off))
    }

    /// Returns true if a limit is 0 at some times.
    pub fn has_pauses(&self) -> bool {
        self.entries()
            .iter()
            .any(|(_, limit)| limit.as_ref().is_some_and(Timetable::has_pauses))
    }

    /// Checks that these limits are valid for a user or device on a server.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0 or `auto`.
    pub fn check_for_account(&self) -> Result<()> {
        if self.down.as_ref().is_some_and(Timetable::is_auto) {
            return Err(misplaced_auto_error());
        }
        self.check_for_server()
    }

    /// Checks that these limits are valid for a server. Only devices may have a limit of 0, because
    /// they can postpone their uploads, whereas a server's clients would get no responses.
    ///
    /// # Errors
    /// `Invalid` for a limit of 0, and if `up` is `auto`.
    pub fn check_for_server(&self) -> Result<()> {
        if self.has_pauses() {
            let message = "a server cannot have a limit of 0; only mounts and published folders on a device can";
            return Err(Error::invalid(message)
                .with_hint("specify a mount, or a data directory with --data"));
        }
        if self.up.as_ref().is_some_and(Timetable::is_auto) {
            return Err(misplaced_auto_error());
        }
        Ok(())
    }

    /// Returns true if any limit changes with the time of day.
    pub(crate) fn is_scheduled(&self) -> bool {
        self.entries()
            .iter()
            .any(|(_, limit)| limit.as_ref().is_some_and(|limit| !limit.is_constant()))
    }

    /// Formats the limits so that [`RateLimits::parse`] reads them back.
    pub fn to_texts(&self) -> LimitTexts {
        let [down, up, total] =
            [&self.down, &self.up, &self.total].map(|limit| Some(limit.as_ref()?.to_string()));
        LimitTexts {
            down,
            up,
            total,
            window: None,
            is_own: self.is_self_imposed,
        }
    }
}

/// The user's choice of a device's network mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ModeChoice {
    /// Metered if the system says that its network is, and online otherwise.
    #[default]
    #[serde(alias = "online")]
    Auto,
    /// Online, whatever the system says. Earlier versions stored "online" after every pause.
    #[serde(rename = "always-online")]
    Online,
    /// Metered, whatever the system says.
    Metered,
    /// Paused.
    #[serde(alias = "offline")]
    Paused,
}

/// The server's copy of a device's own limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnLimits {
    /// The limits.
    pub limits: RateLimits,
    /// True once the device has these limits. Until then the server enforces them, which also
    /// covers the clients that never ask.
    pub is_delivered: bool,
}

/// [`OwnLimits`] as they are saved.
#[derive(Serialize, Deserialize)]
struct SavedOwnLimits {
    limits: LimitRecord,
    is_delivered: bool,
}

/// All limits that are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitTable {
    /// Limits of the whole server or mount.
    pub global: RateLimits,
    /// On a server, true if `global` does not apply within the local network.
    pub exempts_lan: bool,
    /// Limits for individual users and devices.
    pub per_account: BTreeMap<LimitTarget, RateLimits>,
    /// On a server, each device's own limits, by device ID.
    pub own: BTreeMap<String, OwnLimits>,
    /// On a device, the limits that its server last confirmed.
    pub synced: SyncedLimits,
    /// How much a device may use its network.
    pub network_mode: ModeChoice,
    /// The mode before the latest pause, so that resuming does not flood a metered network.
    pub resumed_mode: ModeChoice,
}

/// A change to the limits.
#[derive(Clone, Debug, Default)]
pub struct LimitUpdate {
    /// The user or device that the limits apply to; `None` means the whole server or mount.
    pub account: Option<LimitTarget>,
    /// The limits that change.
    pub limits: RateLimits,
    /// The new value of [`LimitTable::exempts_lan`], if it changes.
    pub exempts_lan: Option<bool>,
    /// The new network mode, if it changes.
    pub network_mode: Option<ModeChoice>,
}

impl LimitTable {
    /// Loads the limits from the catalog.
    ///
    /// # Errors
    /// `Corrupt` if a record cannot be parsed; errors of the catalog.
    pub fn load(catalog: &dyn Catalog) -> Result<Self> {
        let mut table = Self::default();
        let corrupt = |e: serde_json::Error| Error::corrupt("record of limits").with_source(e);
        let timetable = |text: &str, direction| Timetable::parse(text, direction).map(Some);

        for record in records(catalog, RawTable::Settings) {
            let (key, value) = record?;
            let key = String::from_utf8_lossy(&key);
            let text = String::from_utf8_lossy(&value);
            match &*key {
                settings::LIMIT_DOWN => table.global.down = timetable(&text, Direction::Down)?,
                settings::LIMIT_UP => table.global.up = timetable(&text, Direction::Up)?,
                settings::LIMIT_TOTAL => table.global.total = timetable(&text, Direction::Down)?,
                settings::LIMIT_EXEMPTS_LAN => table.exempts_lan = true,
                settings::NETWORK_MODE => {
                    table.network_mode = serde_json::from_str(&text).map_err(corrupt)?
                }
                settings::RESUMED_MODE => {
                    table.resumed_mode = serde_json::from_str(&text).map_err(corrupt)?
                }
                settings::SYNCED_LIMITS => {
                    table.synced = serde_json::from_str(&text).map_err(corrupt)?
                }
                key if key.starts_with(settings::OWN_LIMITS_PREFIX) => {
                    let saved: SavedOwnLimits = serde_json::from_str(&text).map_err(corrupt)?;
                    let own = OwnLimits {
                        limits: RateLimits::from_record(saved.limits)?,
                        is_delivered: saved.is_delivered,
                    };
                    table
                        .own
                        .insert(key[settings::OWN_LIMITS_PREFIX.len()..].to_owned(), own);
                }
                key => {
                    let account = if let Some(name) = key.strip_prefix(settings::USER_LIMITS_PREFIX)
                    {
                        LimitTarget::User(name.to_owned())
                    } else if let Some(id) = key.strip_prefix(settings::DEVICE_LIMITS_PREFIX) {
                        LimitTarget::Device(id.to_owned())
                    } else {
                        continue;
                    };
                    let texts = serde_json::from_str(&text).map_err(corrupt)?;
                    let limits = RateLimits::parse(&texts)?;
                    match account {
                        // Earlier versions stored a device's own limits here.
                        LimitTarget::Device(id) if limits.is_self_imposed => {
                            table.own.entry(id).or_insert(OwnLimits {
                                limits,
                                is_delivered: false,
                            });
                        }
                        account => {
                            table.per_account.insert(account, limits);
                        }
                    }
                }
            }
        }
        Ok(table)
    }

    /// Returns a copy with `change` applied.
    ///
    /// # Errors
    /// `Denied` if a user would change limits that others have set; `Unavailable` if more than
    /// 10,000 users and devices would have limits.
    pub fn with_update(&self, change: LimitUpdate) -> Result<Self> {
        let mut table = self.clone();
        table.exempts_lan = change.exempts_lan.unwrap_or(table.exempts_lan);
        if let Some(mode) = change.network_mode {
            table.set_network_mode(mode);
        }

        match change.account {
            None => table.global = change.limits.or(table.global),
            Some(account) => {
                let old = table.per_account.remove(&account).unwrap_or_default();
                let was_set_by_admin = !old.is_self_imposed && !old.is_off();
                if change.limits.is_self_imposed && was_set_by_admin {
                    return Err(
                        Error::denied("an admin has set this limit").with_hint("ask an admin")
                    );
                }
                let new = change.limits.or(old);
                if !new.is_empty() {
                    table.per_account.insert(account, new);
                }
            }
        }

        table.check_size()?;
        Ok(table)
    }

    /// Changes the network mode. A pause remembers the mode that it interrupts.
    pub fn set_network_mode(&mut self, mode: ModeChoice) {
        if mode == ModeChoice::Paused && self.network_mode != ModeChoice::Paused {
            self.resumed_mode = self.network_mode;
        }
        self.network_mode = mode;
    }

    fn check_size(&self) -> Result<()> {
        if self.per_account.len().max(self.own.len()) > MAX_LIMITED_ACCOUNTS {
            return Err(Error::unavailable(format!(
                "too many limits: at most {MAX_LIMITED_ACCOUNTS} users and devices can have one"
            )));
        }
        Ok(())
    }

    /// Returns a device's own limits, as the server knows them.
    pub fn own_limits(&self, device: &str) -> RateLimits {
        self.own
            .get(device)
            .map(|own| own.limits.clone())
            .unwrap_or_default()
    }

    /// Returns true if a device has received the server's copy of its own limits.
    pub fn is_delivered(&self, device: &str) -> bool {
        self.own.get(device).is_none_or(|own| own.is_delivered)
    }

    /// Replaces the server's copy of a device's own limits.
    ///
    /// # Errors
    /// `Unavailable` if more than 10,000 devices would have limits.
    pub fn set_own_limits(&mut self, device: &str, own: OwnLimits) -> Result<()> {
        if own.limits == RateLimits::default() {
            self.own.remove(device);
        } else {
            self.own.insert(device.to_owned(), own);
        }
        self.check_size()
    }

    /// Returns all limits that the server has for a device of `user`.
    pub fn of_device(&self, user: &str, device: &str) -> SyncedLimits {
        let imposed = |account: LimitTarget| {
            let limits = self.per_account.get(&account);
            limits
                .filter(|limits| !limits.is_off())
                .map(RateLimits::to_record)
        };
        SyncedLimits {
            own: self.own_limits(device).to_record(),
            admin: imposed(LimitTarget::Device(device.to_owned())),
            account: imposed(LimitTarget::User(user.to_owned())),
        }
    }

    /// Returns a copy without the limits of users and devices for which `exists` returns false,
    /// so that a future user with the same name does not inherit them.
    pub fn without_deleted(&self, exists: impl Fn(&LimitTarget) -> Result<bool>) -> Result<Self> {
        let mut table = self.clone();
        for account in self.per_account.keys() {
            if !exists(account)? {
                table.per_account.remove(account);
            }
        }
        for id in self.own.keys() {
            if !exists(&LimitTarget::Device(id.clone()))? {
                table.own.remove(id);
            }
        }
        Ok(table)
    }

    /// Persists the differences from `before`. If there are any, the audit log operations in
    /// `audit_ops` are committed with them.
    pub fn save(&self, drive: &Drive, before: &Self, audit_ops: Vec<Op>) -> Result<()> {
        let mut ops = Vec::new();
        let new_and_old = std::iter::zip(self.global.entries(), before.global.entries());
        for ((key, limit), (_, old)) in new_and_old {
            if limit != old {
                ops.push(set_setting(key, limit.as_ref().map(ToString::to_string)));
            }
        }

        if self.exempts_lan != before.exempts_lan {
            let value = self.exempts_lan.then(String::new);
            ops.push(set_setting(settings::LIMIT_EXEMPTS_LAN, value));
        }

        if self.network_mode != before.network_mode {
            for (key, mode) in [
                (settings::NETWORK_MODE, self.network_mode),
                (settings::RESUMED_MODE, self.resumed_mode),
            ] {
                ops.push(set_setting(key, Some(json!(mode).to_string())));
            }
        }

        for account in self.per_account.keys().chain(before.per_account.keys()) {
            let key = match account {
                LimitTarget::User(name) => [settings::USER_LIMITS_PREFIX, name].concat(),
                LimitTarget::Device(id) => [settings::DEVICE_LIMITS_PREFIX, id].concat(),
                LimitTarget::File(_) | LimitTarget::Fetch(_) => continue,
            };
            let limits = self.per_account.get(account);
            if limits != before.per_account.get(account) {
                let value = limits.map(|limits| json!(limits.to_texts()).to_string());
                ops.push(set_setting(&key, value));
            }
        }

        for id in self.own.keys().chain(before.own.keys()) {
            let own = self.own.get(id);
            if own != before.own.get(id) {
                let saved = own.map(|own| SavedOwnLimits {
                    limits: own.limits.to_record(),
                    is_delivered: own.is_delivered,
                });
                let key = [settings::OWN_LIMITS_PREFIX, id].concat();
                ops.push(set_setting(
                    &key,
                    saved.map(|saved| json!(saved).to_string()),
                ));
            }
        }
        if self.synced != before.synced {
            ops.push(set_setting(
                settings::SYNCED_LIMITS,
                Some(json!(self.synced).to_string()),
            ));
        }

        if ops.is_empty() {
            return Ok(());
        }
        ops.extend(audit_ops);
        // The commit creates no nodes, so the UID and GID of 0 do not matter.
        let actor = Actor::new(Frontend::Api, 0, 0, "larder");
        drive.commit(&actor, Vec::new(), ops, Durability::Power)?;
        Ok(())
    }
}

fn misplaced_auto_error() -> Error {
    Error::invalid("`auto` only works for a device's --up, and for a whole server's --down")
        .with_hint("use a rate, or `off`")
}

fn parse_limit(
    text: Option<&str>,
    window: Option<&str>,
    direction: Direction,
) -> Result<Option<Timetable>> {
    match (text, window) {
        (None, _) => Ok(None),
        (Some(text), Some(window)) => Timetable::with_windows(text, window).map(Some),
        (Some(text), None) => Timetable::parse(text, direction).map(Some),
    }
}

/// Returns the operation that stores a setting, or deletes it if `value` is `None`.
fn set_setting(key: &str, value: Option<String>) -> Op {
    Op::SetRecord {
        table: RawTable::Settings,
        key: key.into(),
        value: value.map(String::into_bytes),
    }
}
