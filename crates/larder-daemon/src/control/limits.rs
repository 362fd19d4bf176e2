//! Implements `larder limit`, which shows and changes bandwidth limits. If a `Limiter` is running,
//! a change is saved and applied immediately. Otherwise it is only saved, and takes effect at the
//! next start.

use super::handlers::RequestHandler;
use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitTable, LimitTexts, LimitUpdate, ModeChoice, RateLimits};
use larder_bandwidth::limiter::Limiter;
use larder_core::{Error, Result};
use larder_device::device::Device;
use larder_policy::{NetworkMode, Timetable, timetable};
use larder_rest_api::{account_exists, prune_deleted_limits};
use larder_rest_proto::LimitRecord;
use larder_services::Caller;
use larder_services::SERVER;
use larder_store::Op;
use larder_system::clock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Bandwidth limits. Each limit is reported both as it is configured and as the rate that is
/// currently in effect.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LimitsResponse {
    /// The configured download limit.
    pub down: String,
    /// The download rate limit currently in effect.
    pub down_now: String,
    /// The configured upload limit.
    pub up: String,
    /// The upload rate limit currently in effect.
    pub up_now: String,
    /// The configured limit for both directions combined.
    pub total: String,
    /// The combined rate limit currently in effect.
    pub total_now: String,
    /// True if the limits above do not apply within a server's local network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exempts_lan: bool,
    /// Per-user limits, by user name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub users: BTreeMap<String, LimitsResponse>,
    /// Per-device limits, by device ID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub devices: BTreeMap<String, LimitsResponse>,
    /// On a device, the limits that an admin has set for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin: Option<LimitRecord>,
    /// On a device, the limits of all its user's devices together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<LimitRecord>,
    /// The network mode, if the drive is a mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<NetworkMode>,
    /// Why a mirror's last attempt to reach its server failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_error: Option<String>,
}

impl LimitsResponse {
    fn from_limits(limits: &RateLimits) -> Self {
        let off = Timetable::always(None);
        let now = clock::week_minute();
        let describe = |limit: &Option<Timetable>| {
            let limit = limit.as_ref().unwrap_or(&off);
            let is_paused = limit.pause_minutes_left(now).is_some();
            let rate = if is_paused {
                "0".to_owned()
            } else {
                Timetable::always(limit.rate_at(now)).to_string()
            };
            (limit.to_string(), rate)
        };

        let (down, down_now) = describe(&limits.down);
        let (up, up_now) = describe(&limits.up);
        let (total, total_now) = describe(&limits.total);
        Self {
            down,
            down_now,
            up,
            up_now,
            total,
            total_now,
            ..Self::default()
        }
    }

    /// Returns the limits for `account`, or all limits if `account` is `None`.
    fn from_table(table: &LimitTable, account: Option<&LimitTarget>) -> Self {
        if let Some(account) = account {
            return match table.per_account.get(account) {
                Some(limits) => Self::from_limits(limits),
                None => Self::from_limits(&RateLimits::default()),
            };
        }
        let mut response = Self::from_limits(&table.global);
        response.exempts_lan = table.exempts_lan;
        for (account, limits) in &table.per_account {
            match account {
                LimitTarget::User(name) => {
                    response
                        .users
                        .insert(name.clone(), Self::from_limits(limits));
                }
                LimitTarget::Device(id) => {
                    response
                        .devices
                        .insert(id.clone(), Self::from_limits(limits));
                }
                LimitTarget::File(_) | LimitTarget::Fetch(_) => {}
            }
        }
        response
    }
}

impl RequestHandler {
    /// Returns the running limiter, if this process is a listening server or a mirror.
    pub fn limiter(&self) -> Option<&Arc<Limiter>> {
        let server_limiter = self.daemon().and_then(|daemon| daemon.limiter.as_ref());
        server_limiter.or_else(|| self.opened().device().map(Device::limiter))
    }

    /// Returns the running limiter, or else a temporary one that only saves changes.
    fn limiter_or_temporary(&self) -> Result<Arc<Limiter>> {
        match self.limiter() {
            Some(limiter) => Ok(limiter.clone()),
            None => LimitTable::load(self.drive().catalog()).map(Limiter::new),
        }
    }

    /// Returns the limits for `account`, or all limits if `account` is `None`.
    pub fn limits(&self, account: Option<&LimitTarget>) -> Result<LimitsResponse> {
        let table = self.limiter_or_temporary()?.table();
        let device = self.opened().device();
        let link = device.map(Device::network_mode);
        let failure = device.and_then(Device::connection_failure);
        let server_error = failure.map(|failure| failure.message);

        let mut response = LimitsResponse {
            link,
            server_error,
            admin: table.synced.admin.clone(),
            account: table.synced.account.clone(),
            ..LimitsResponse::from_table(&table, account)
        };
        if device.is_some() && table.global.up.is_none() {
            response.up = timetable::AUTO.to_owned();
        }
        if !self.opened().is_device() && account.is_none() && table.global.down.is_none() {
            response.down = timetable::AUTO.to_owned();
        }
        Ok(response)
    }

    /// Updates limits, and returns the resulting limits for `account`, or all limits if `account`
    /// is `None`.
    ///
    /// # Errors
    /// `Invalid` if a limit is malformed, or is 0 on a server. `NotFound` if the user or device
    /// does not exist. Also catalog errors.
    pub fn update_limits(
        &self,
        account: Option<LimitTarget>,
        limits: &LimitTexts,
        exempts_lan: Option<bool>,
        network_mode: Option<ModeChoice>,
    ) -> Result<LimitsResponse> {
        if let Some(account) = &account {
            self.check_account_exists(account)?;
        }
        self.remove_orphaned_limits()?;
        let is_device = self.opened().is_device();
        if is_device && exempts_lan.is_some() {
            return Err(
                Error::invalid("only a server's limits can exempt the local network")
                    .with_hint("run `larder limit` on the server, without a mount"),
            );
        }
        let limits = if is_device || account.is_some() {
            RateLimits::parse(limits)?
        } else {
            RateLimits::parse_server_wide(limits)?
        };
        if account.is_some() {
            limits.check_for_account()?;
        }

        let change = LimitUpdate {
            account: account.clone(),
            limits,
            exempts_lan,
            network_mode,
        };
        self.limiter_or_temporary()?.change(
            self.drive(),
            change,
            self.audit_ops(account.as_ref())?,
        )?;

        if let Some(device) = self.opened().device()
            && network_mode.is_some()
        {
            device.apply_network_mode();
        }
        self.limits(account.as_ref())
    }

    /// Returns the operations that record a change to the limits of `account` in the audit log.
    /// Returns none on a device, which has no audit log.
    fn audit_ops(&self, account: Option<&LimitTarget>) -> Result<Vec<Op>> {
        if self.opened().is_device() {
            return Ok(Vec::new());
        }
        let object = match account {
            Some(LimitTarget::User(object) | LimitTarget::Device(object)) => object.as_str(),
            Some(LimitTarget::File(_) | LimitTarget::Fetch(_)) | None => SERVER,
        };
        Ok(self.opened().services()?.audit().event_ops(
            &Caller::operator(""),
            "limits-changed",
            object,
        ))
    }

    /// Rejects unknown users and devices. Otherwise the limit would apply to a user or device that
    /// is later created with the same name.
    fn check_account_exists(&self, account: &LimitTarget) -> Result<()> {
        if self.opened().is_device() {
            let message = "user and device limits are set on the server: run `larder limit` there, \
                           without a mount";
            return Err(Error::invalid(message));
        }
        let services = self.opened().services()?;
        if account_exists(&services, account)? {
            return Ok(());
        }
        match account {
            LimitTarget::User(name) => Err(not_found_error("user", name)),
            LimitTarget::Device(id) => Err(not_found_error("device", id)),
            LimitTarget::File(_) | LimitTarget::Fetch(_) => Ok(()),
        }
    }

    /// Removes the limits of users and devices that no longer exist. Such limits can be left behind
    /// when a device is removed through the server's API, either by the device itself or by its
    /// user.
    pub fn remove_orphaned_limits(&self) -> Result<()> {
        if self.opened().is_device() {
            // A device has no per-user or per-device limits, only per-file ones.
            return Ok(());
        }
        let services = self.opened().services()?;
        prune_deleted_limits(&*self.limiter_or_temporary()?, &services)
    }
}

/// Returns the error for a user or a device that does not exist.
fn not_found_error(kind: &str, name: &str) -> Error {
    Error::not_found(format!("there is no {kind} {name}"))
        .with_hint(format!("see `larder {kind} list`"))
}
