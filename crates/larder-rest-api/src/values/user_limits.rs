//! The bandwidth limits of users and their devices. `larder limit` edits the same records.

use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitUpdate, OwnLimits, RateLimits};
use larder_bandwidth::limiter::Limiter;
use larder_core::{Result, existing};
use larder_policy::{Direction, Timetable, timetable};
use larder_rest_proto::{LimitSync, SyncedLimits};
use larder_services::{Caller, Services};
use std::fmt;
use std::sync::Arc;

/// The limits of one device, or of one user across all devices, connections and frontends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserLimits {
    /// The upload limit.
    pub up: Timetable,
    /// The download limit.
    pub down: Timetable,
}

impl From<RateLimits> for UserLimits {
    fn from(limits: RateLimits) -> Self {
        let unlimited = || Timetable::always(None);
        Self {
            up: limits.up.unwrap_or_else(unlimited),
            down: limits.down.unwrap_or_else(unlimited),
        }
    }
}

/// A handle for reading and changing the limits of users and devices. Its methods block.
#[derive(Clone)]
pub struct UserLimitsHandle {
    limiter: Arc<Limiter>,
    services: Arc<Services>,
}

impl UserLimitsHandle {
    /// Creates a handle to the limiter of a running server.
    pub fn new(limiter: Arc<Limiter>, services: Arc<Services>) -> Self {
        Self { limiter, services }
    }

    /// Returns the limits of the calling user, or an admin's limits for the device with the ID
    /// `device`. If new limits are given, stores them first.
    ///
    /// # Errors
    /// `Denied` if an admin has set the limits, `Invalid` for a pause, and errors from saving.
    pub(crate) fn limits(
        &self,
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
            self.prune_deleted()?;

            // Limits that an admin sets are treated like the operator's, so users who are not
            // admins cannot change them.
            let limits = RateLimits {
                up: Some(up),
                down: Some(down),
                total: None,
                is_self_imposed: !caller.is_admin(),
            };
            limits.check_for_account()?;
            let change = LimitUpdate {
                account: Some(account.clone()),
                limits,
                ..LimitUpdate::default()
            };
            self.limiter
                .change(self.services.home(), change, Vec::new())?;
        }

        let limits = self.limiter.table().per_account.remove(&account);
        Ok(limits.unwrap_or_default().into())
    }

    /// Returns a device's own limits. If new limits are given, stores them first.
    pub(crate) fn own_limits(
        &self,
        device: &str,
        new_limits: Option<UserLimits>,
    ) -> Result<UserLimits> {
        let Some(UserLimits { up, down }) = new_limits else {
            return Ok(self
                .limiter
                .with_table(|table| table.own_limits(device))
                .into());
        };

        self.prune_deleted()?;
        self.limiter.edit(self.services.home(), |table| {
            // An unchanged direction keeps its text, which also distinguishes `auto` from `off`.
            let mut limits = table.own_limits(device);
            let old = UserLimits::from(limits.clone());
            if !down.is_equivalent(&old.down) {
                limits.down = Some(down);
            }
            if !up.is_equivalent(&old.up) {
                let auto = Timetable::parse(timetable::AUTO, Direction::Up)?;
                limits.up = Some(if up.is_off() { auto } else { up });
            }

            table.set_own_limits(
                device,
                OwnLimits {
                    limits: limits.clone(),
                    is_delivered: false,
                },
            )?;
            Ok(limits.into())
        })
    }

    /// Returns all limits of a device of `user`.
    pub(crate) fn of_device(&self, user: &str, device: &str) -> SyncedLimits {
        self.limiter
            .with_table(|table| table.of_device(user, device))
    }

    /// Merges the changes that were made on a device, and returns all its limits.
    pub(crate) fn sync(&self, user: &str, device: &str, sync: &LimitSync) -> Result<SyncedLimits> {
        let (known, is_delivered) = self
            .limiter
            .with_table(|table| (table.of_device(user, device), table.is_delivered(device)));
        if sync.current != known.own {
            self.prune_deleted()?;
        } else if is_delivered {
            return Ok(known);
        }

        self.limiter.edit(self.services.home(), |table| {
            let stored = table.own_limits(device).to_record();
            let limits = RateLimits::from_record(sync.current.merge(&sync.base, &stored))?;
            table.set_own_limits(
                device,
                OwnLimits {
                    limits,
                    is_delivered: true,
                },
            )?;
            Ok(table.of_device(user, device))
        })
    }

    /// See [`prune_deleted_limits`].
    pub(crate) fn prune_deleted(&self) -> Result<()> {
        prune_deleted_limits(&self.limiter, &self.services)
    }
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

/// Removes the limits of users and devices that no longer exist, because a future user could have
/// the same name.
pub fn prune_deleted_limits(limiter: &Limiter, services: &Services) -> Result<()> {
    limiter.prune_deleted(services.home(), |account| account_exists(services, account))
}

impl fmt::Debug for UserLimitsHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UserLimitsHandle").finish_non_exhaustive()
    }
}
