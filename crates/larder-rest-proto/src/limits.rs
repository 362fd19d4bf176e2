//! The bandwidth limits of a device, which the device and the web app both edit.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Limits in the syntax of `larder limit`. A limit that has never been set is null.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
pub struct LimitRecord {
    pub down: Option<String>,
    pub up: Option<String>,
    pub total: Option<String>,
}

impl LimitRecord {
    /// Keeps the limits that have changed since `base`, and takes the others from `theirs`.
    pub fn merge(&self, base: &Self, theirs: &Self) -> Self {
        let pick = |ours: &Option<String>, base: &Option<String>, theirs: &Option<String>| {
            // After a new login, the server has no limits for the device yet.
            if ours != base || theirs.is_none() {
                ours.clone()
            } else {
                theirs.clone()
            }
        };
        Self {
            down: pick(&self.down, &base.down, &theirs.down),
            up: pick(&self.up, &base.up, &theirs.up),
            total: pick(&self.total, &base.total, &theirs.total),
        }
    }
}

/// A device's copy of its limits.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct LimitSync {
    /// The limits that are set on the device.
    pub current: LimitRecord,
    /// The `own` limits in the previous response.
    pub base: LimitRecord,
}

/// All limits of a device. The lowest one applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
pub struct SyncedLimits {
    /// The device's own limits, in its time zone.
    pub own: LimitRecord,
    /// The limits that an admin has set for the device, in the server's time zone.
    pub admin: Option<LimitRecord>,
    /// The limits of all the user's devices together, in the server's time zone.
    pub account: Option<LimitRecord>,
}
