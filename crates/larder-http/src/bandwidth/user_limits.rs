//! The limits that users set for themselves and their devices over the REST API. They are those of
//! `larder limit --user` and `--device`.

use super::accounts::LimitedAccount;
use super::limit_table::{LimitUpdate, RateLimits};
use super::limiter::Limiter;
use larder_core::Result;
use larder_policy::Timetable;
use larder_rest::{UserLimiter, UserLimits};
use larder_team::{Caller, Team};
use std::sync::Arc;

/// Returns a limiter with which the REST API shows and changes the limits of its callers.
pub fn user_limiter(limiter: Arc<Limiter>, team: Arc<Team>) -> UserLimiter {
    let forget_gone = {
        let limiter = limiter.clone();
        let team = team.clone();
        move || limiter.forget_gone(&team)
    };
    let limit = move |by: &Caller, device: Option<&str>, new: Option<UserLimits>| -> Result<UserLimits> {
        let who = match device {
            Some(id) => LimitedAccount::Device(id.to_owned()),
            None => LimitedAccount::User(by.user.clone()),
        };
        if let Some(UserLimits { up, down }) = new {
            // Those of devices that are gone would count, too.
            limiter.forget_gone(&team)?;
            // Limits that an admin sets count as limits of the operator.
            let limits = RateLimits { up: Some(up), down: Some(down), total: None, is_own: !by.is_admin() };
            let change = LimitUpdate { who: Some(who.clone()), limits, network_mode: None };
            limiter.change(team.home(), change, Vec::new())?;
        }
        let limits = limiter.table().of.remove(&who).unwrap_or_default();
        let always = || Timetable::always(None);
        Ok(UserLimits { up: limits.up.unwrap_or_else(always), down: limits.down.unwrap_or_else(always) })
    };
    UserLimiter::new(limit, forget_gone)
}
