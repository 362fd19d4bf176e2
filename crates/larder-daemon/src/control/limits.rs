//! Shows and changes bandwidth limits, for `larder limit`. A running `Limiter` saves and applies a change.
//! Without one, the change is only saved, for the next start.

use super::handlers::Operator;
use crate::remote::session::RemoteSession;
use larder_core::{Error, Result};
use larder_http::bandwidth::accounts::LimitedAccount;
use larder_http::bandwidth::limit_table::{self, LimitTable, LimitTexts, LimitUpdate, RateLimits};
use larder_http::bandwidth::limiter::Limiter;
use larder_http::system::clock;
use larder_policy::{NetworkMode, Timetable};
use larder_store::Op;
use larder_team::{Caller, SERVER};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Limits: as they were set, and the rate that applies now.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsAnswer {
    /// Limit of downloads, as it was set.
    pub down: String,
    /// The rate of downloads that applies now.
    pub down_now: String,
    /// Limit of uploads, as it was set.
    pub up: String,
    /// The rate of uploads that applies now.
    pub up_now: String,
    /// Limit of both together, as it was set.
    pub total: String,
    /// The rate of both together that applies now.
    pub total_now: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, LimitsAnswer>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub devices: BTreeMap<String, LimitsAnswer>,
    /// The network mode of a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<NetworkMode>,
    /// Why a mirror could not reach its server at the last attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_trouble: Option<String>,
}

impl LimitsAnswer {
    fn from_limits(limits: &RateLimits) -> Self {
        let off = Timetable::always(None);
        let now = clock::week_minute();
        let shown = |limit: &Option<Timetable>| {
            let limit = limit.as_ref().unwrap_or(&off);
            let is_paused = limit.pause_at(now).is_some();
            let rate = if is_paused { "0".to_owned() } else { Timetable::always(limit.at(now)).to_string() };
            (limit.to_string(), rate)
        };
        let (down, down_now) = shown(&limits.down);
        let (up, up_now) = shown(&limits.up);
        let (total, total_now) = shown(&limits.total);
        Self { down, down_now, up, up_now, total, total_now, ..Self::default() }
    }

    /// Returns the limits of `who`, or all limits.
    fn in_table(table: &LimitTable, who: Option<&LimitedAccount>) -> Self {
        if let Some(who) = who {
            return table
                .of
                .get(who)
                .map_or_else(|| Self::from_limits(&RateLimits::default()), Self::from_limits);
        }
        let mut all = Self::from_limits(&table.whole);
        for (who, limits) in &table.of {
            match who {
                LimitedAccount::User(name) => drop(all.users.insert(name.clone(), Self::from_limits(limits))),
                LimitedAccount::Device(id) => drop(all.devices.insert(id.clone(), Self::from_limits(limits))),
                LimitedAccount::File(_) | LimitedAccount::Fetch(_) => {}
            }
        }
        all
    }
}

impl Operator {
    /// Returns the limiter of a server that listens, or of a mirror.
    pub fn limiter(&self) -> Option<&Arc<Limiter>> {
        let of_server = self.daemon().and_then(|daemon| daemon.limiter.as_ref());
        of_server.or_else(|| self.opened().sync().map(|sync| &sync.limiter))
    }

    /// Does the same, or else returns one that only saves changes.
    fn any_limiter(&self) -> Result<Arc<Limiter>> {
        match self.limiter() {
            Some(limiter) => Ok(limiter.clone()),
            None => LimitTable::saved(self.drive().catalog()).map(Limiter::new),
        }
    }

    /// Returns the limits of `who`, or all limits.
    pub fn limits(&self, who: Option<&LimitedAccount>) -> Result<LimitsAnswer> {
        let table = self.any_limiter()?.table();
        let sync = self.opened().sync();
        let link = sync.map(RemoteSession::network_mode);
        let server_trouble = sync.and_then(RemoteSession::trouble);
        Ok(LimitsAnswer { link, server_trouble, ..LimitsAnswer::in_table(&table, who) })
    }

    /// Changes limits, and returns those of `who`, or all.
    ///
    /// # Errors
    /// `Invalid` for a malformed limit, and for one of 0 at a server; `NotFound` if the user or device does
    /// not exist; errors of the catalog.
    pub fn limit(
        &self,
        who: Option<LimitedAccount>,
        limits: &LimitTexts,
        link: Option<NetworkMode>,
    ) -> Result<LimitsAnswer> {
        if let Some(who) = &who {
            self.check_known(who)?;
        }
        self.forget_gone_limits()?;
        let limits = RateLimits::parse(limits)?;
        if self.opened().sync().is_none() {
            limits.check_for_server()?;
        }
        let is_of_pushes = limits.up.is_some();
        let change = LimitUpdate { who: who.clone(), limits, network_mode: link };
        self.any_limiter()?.change(self.drive(), change, self.noted(who.as_ref())?)?;
        if let Some(sync) = self.opened().sync() {
            if let Some(link) = link {
                sync.set_network_mode(self.drive(), link);
            } else if is_of_pushes {
                // A pause may have ended.
                sync.pusher.retry_now();
            }
        }
        self.limits(who.as_ref())
    }

    /// Returns what records a change of the limits of `who` in the audit log. A device has no such log.
    fn noted(&self, who: Option<&LimitedAccount>) -> Result<Vec<Op>> {
        if self.opened().sync().is_some() {
            return Ok(Vec::new());
        }
        let object = match who {
            Some(LimitedAccount::User(object) | LimitedAccount::Device(object)) => object.as_str(),
            Some(LimitedAccount::File(_) | LimitedAccount::Fetch(_)) | None => SERVER,
        };
        Ok(self.opened().team()?.audit().noted(&Caller::operator(""), "limits-changed", object))
    }

    /// Rejects users and devices that do not exist: their limits would apply to a later one with the same
    /// name.
    fn check_known(&self, who: &LimitedAccount) -> Result<()> {
        if self.opened().sync().is_some() {
            let what = "the server limits users and devices: run `larder limit` there, without a mount";
            return Err(Error::invalid(what));
        }
        let team = self.opened().team()?;
        if limit_table::exists(&team, who)? {
            return Ok(());
        }
        match who {
            LimitedAccount::User(name) => Err(unknown("user", name)),
            LimitedAccount::Device(id) => Err(unknown("device", id)),
            LimitedAccount::File(_) | LimitedAccount::Fetch(_) => Ok(()),
        }
    }

    /// Removes the limits of users and devices that no longer exist. Devices can be removed through the
    /// server, too, by themselves or by their users.
    pub fn forget_gone_limits(&self) -> Result<()> {
        if self.opened().sync().is_some() {
            // A device has limits for files only.
            return Ok(());
        }
        let team = self.opened().team()?;
        self.any_limiter()?.forget_gone(&team)
    }
}

/// Returns the error for a user or a device that does not exist.
fn unknown(kind: &str, name: &str) -> Error {
    Error::not_found(format!("there is no {kind} {name}")).advise(format!("`larder {kind} list` lists them"))
}
