//! The limits that users set for themselves and their devices through the REST API. These are the
//! same limits that `larder limit --user` and `--device` set.

use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitUpdate, RateLimits};
use larder_bandwidth::limiter::Limiter;
use larder_core::{Result, existing};
use larder_device_api::DeviceLimits;
use larder_device_proto::WireLimits;
use larder_policy::Timetable;
use larder_rest_api::{UserLimits, UserLimitsHandle};
use larder_services::{Caller, Services};
use std::sync::Arc;
use tokio::sync::watch;

/// Returns the handle through which the REST API reads and changes the bandwidth limits of its
/// callers.
pub fn user_limiter(limiter: Arc<Limiter>, services: Arc<Services>) -> UserLimitsHandle {
    let prune_deleted = {
        let limiter = limiter.clone();
        let services = services.clone();
        move || self::prune_deleted(&limiter, &services)
    };
    UserLimitsHandle::new(
        move |caller, device, new_limits| {
            get_or_set(&limiter, &services, caller, device, new_limits)
        },
        prune_deleted,
    )
}

/// Returns the limits of the caller, or of `device`, after applying any `new_limits`.
fn get_or_set(
    limiter: &Limiter,
    services: &Services,
    caller: &Caller,
    device: Option<&str>,
    new_limits: Option<UserLimits>,
) -> Result<UserLimits> {
    let account = match device {
        Some(id) => LimitTarget::Device(id.to_owned()),
        None => LimitTarget::User(caller.user.clone()),
    };

    if let Some(UserLimits { up, down }) = new_limits {
        // Limits of deleted devices would otherwise count toward the maximum number of accounts
        // that can have limits.
        prune_deleted(limiter, services)?;

        // Limits that an admin sets are treated like the operator's, so users who are not
        // admins cannot change them.
        let limits = RateLimits {
            up: Some(up),
            down: Some(down),
            total: None,
            is_self_imposed: !caller.is_admin(),
        };
        let change = LimitUpdate {
            account: Some(account.clone()),
            limits,
            network_mode: None,
        };
        limiter.change(services.home(), change, Vec::new())?;
    }

    let limits = limiter
        .table()
        .per_account
        .remove(&account)
        .unwrap_or_default();
    let unlimited = || Timetable::always(None);
    Ok(UserLimits {
        up: limits.up.unwrap_or_else(unlimited),
        down: limits.down.unwrap_or_else(unlimited),
    })
}

/// Returns false if `account` is a user or device that does not exist.
pub fn account_exists(services: &Services, account: &LimitTarget) -> Result<bool> {
    let result = match account {
        LimitTarget::User(name) => services.records().user(name).map(drop),
        LimitTarget::Device(id) => services.tokens().find(&Caller::operator(""), id).map(drop),
        LimitTarget::File(_) | LimitTarget::Fetch(_) => Ok(()),
    };
    Ok(existing(result)?.is_some())
}

/// Removes the limits of users and devices that no longer exist.
pub fn prune_deleted(limiter: &Limiter, services: &Services) -> Result<()> {
    limiter.prune_deleted(services.home(), |account| account_exists(services, account))
}

/// Tells devices about the limits that this server has for them.
pub struct AnnouncedLimits(pub Arc<Limiter>);

impl DeviceLimits for AnnouncedLimits {
    fn current(&self, user: &str, device: &str) -> WireLimits {
        self.0.device_limits(user, device)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.0.changes()
    }
}
