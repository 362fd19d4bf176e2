//! The calling user's bandwidth limits, which `larder limit --user` also shows and sets. They apply
//! to all frontends combined.

use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use crate::values::user_limits::{UserLimits, UserLimitsHandle};
use larder_api_common::Failure;
use larder_core::{Error, Result};
use larder_policy::{Direction, MIN_RATE_BYTES_PER_S, Rate, Timetable};
use larder_rest_proto::words;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Hours in a day.
const HOURS_PER_DAY: u8 = 24;

/// New bandwidth limits. They replace all previous limits, unless the request only contains
/// `throttle_enabled`.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewBandwidthLimits {
    /// The upload limit for the user's devices, in bytes per second. Must be at least 1,024. Use 0
    /// or null for no limit.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    upload_speed_limit: Option<Option<u64>>,
    /// The download limit for the user's devices, in bytes per second. Must be at least 1,024. Use
    /// 0 or null for no limit.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    download_speed_limit: Option<Option<u64>>,
    /// Set to false to suspend the limits, and to true to apply them again.
    throttle_enabled: Option<bool>,
    /// When the limits apply, such as `mon-fri 08:00-18:00`, in the server's time zone. Without any
    /// windows, they always apply.
    windows: Option<Vec<String>>,
    /// The start hour of an additional daily window. Requires `throttle_end_hour`.
    throttle_start_hour: Option<u8>,
    /// The end hour of that window.
    throttle_end_hour: Option<u8>,
}

/// A user's bandwidth limits.
#[derive(Serialize, ToSchema)]
pub(crate) struct BandwidthLimits {
    /// The upload limit for the user's devices, in bytes per second. Null if there is no limit. If
    /// the limit varies over time, this is its lowest value.
    upload_speed_limit: Option<u64>,
    /// The download limit for the user's devices, in the same form as `upload_speed_limit`.
    download_speed_limit: Option<u64>,
    /// True if a limit is set and enabled.
    throttle_enabled: bool,
    /// When the limits apply. Empty if they always apply, or if their schedule cannot be expressed
    /// as such a list.
    windows: Vec<String>,
    /// The start hour of the window. Null unless there is exactly one window.
    throttle_start_hour: Option<u8>,
    /// The end hour of that window.
    throttle_end_hour: Option<u8>,
    /// The upload limit, as `larder limit` shows it.
    upload_limit: String,
    /// The download limit, as `larder limit` shows it.
    download_limit: String,
}

/// Returns the calling user's limits.
pub(crate) fn show(call: &ApiCall) -> HandlerResult {
    get_or_set_limits(call, None)
}

/// Replaces the calling user's limits.
pub(crate) fn set(call: &ApiCall) -> HandlerResult {
    let request: NewBandwidthLimits = call.json()?;
    if request.has_limits() {
        return get_or_set_limits(call, Some(request.limits()?));
    }
    let Some(is_enabled) = request.throttle_enabled else {
        return show(call);
    };
    // The request only switches the stored limits on or off, and keeps their rates.
    let UserLimits { up, down } = limiter(call)?.limits(call.require_caller()?, None, None)?;
    let enabled = UserLimits {
        up: up.enabled(Direction::Up),
        down: down.enabled(Direction::Down),
    };
    get_or_set_limits(call, Some(disable_unless(enabled, is_enabled)))
}

/// Removes the limits of a user who was just removed.
pub(crate) fn prune_removed_users(call: &ApiCall) {
    // There is no limiter for a command on the server's machine. Such a command removes the limits
    // itself.
    let Ok(limiter) = limiter(call) else { return };
    if let Err(error) = limiter.prune_deleted() {
        tracing::warn!(%error, "cannot remove the limits of a removed user");
    }
}

fn get_or_set_limits(call: &ApiCall, new_limits: Option<UserLimits>) -> HandlerResult {
    let limits = limiter(call)?.limits(call.require_caller()?, None, new_limits)?;
    Ok(Reply::ok(&BandwidthLimits::from_limits(&limits)))
}

/// Returns the limiter that enforces per-user limits.
pub(super) fn limiter(call: &ApiCall) -> Result<&UserLimitsHandle> {
    let found = call
        .api
        .as_ref()
        .and_then(|api| api.state.deps.user_limiter.as_ref());
    found.ok_or_else(|| Error::unsupported("user limits are only available from a running server"))
}

/// Disables the limits unless `is_enabled` is true.
fn disable_unless(limits: UserLimits, is_enabled: bool) -> UserLimits {
    let UserLimits { up, down } = limits;
    if is_enabled {
        UserLimits { up, down }
    } else {
        UserLimits {
            up: up.disabled(),
            down: down.disabled(),
        }
    }
}

/// Parses the start and end hours of a window such as `08:00-18:00`.
fn parse_hours(window: &str) -> Option<(u8, u8)> {
    let (from, to) = window.split_once('-')?;
    let hour = |time: &str| time.strip_suffix(":00")?.parse().ok();
    Some((hour(from)?, hour(to)?))
}

impl NewBandwidthLimits {
    /// Returns true if the request sets anything besides `throttle_enabled`.
    fn has_limits(&self) -> bool {
        let has_speeds = self.upload_speed_limit.is_some() || self.download_speed_limit.is_some();
        let has_hours = self.throttle_start_hour.is_some() || self.throttle_end_hour.is_some();
        has_speeds || has_hours || self.windows.is_some()
    }

    fn limits(self) -> Result<UserLimits, Failure> {
        let mut windows = self.windows.unwrap_or_default();
        match (self.throttle_start_hour, self.throttle_end_hour) {
            (None, None) => {}
            (Some(from), Some(to)) if from < HOURS_PER_DAY && to <= HOURS_PER_DAY => {
                // Equal hours mean the whole day.
                if from != to {
                    windows.push(format!("{from:02}:00-{to:02}:00"));
                }
            }
            _ => {
                return Err(Failure::invalid(
                    "throttle_start_hour",
                    "expected two hours from 0 to 24",
                ));
            }
        }
        let windows = windows.join(" ");
        if !windows.is_empty() {
            // Reject invalid windows even if no rate is given.
            Timetable::with_windows("off", &windows)?;
        }

        let limit = |field: &str, bytes_per_s: Option<Option<u64>>| -> Result<Timetable, Failure> {
            Ok(match bytes_per_s.flatten() {
                None | Some(0) => Timetable::always(None),
                Some(1..MIN_RATE_BYTES_PER_S) => {
                    let reason =
                        format!("expected 0, or at least {MIN_RATE_BYTES_PER_S} bytes per second");
                    return Err(Failure::invalid(field, reason));
                }
                Some(bytes) if windows.is_empty() => Timetable::always(Some(Rate::new(bytes))),
                Some(bytes) => Timetable::with_windows(&Rate::new(bytes).to_string(), &windows)?,
            })
        };

        let up = limit("upload_speed_limit", self.upload_speed_limit)?;
        let down = limit("download_speed_limit", self.download_speed_limit)?;
        let is_enabled = self.throttle_enabled.unwrap_or(true);
        Ok(disable_unless(UserLimits { up, down }, is_enabled))
    }
}

impl BandwidthLimits {
    fn from_limits(limits: &UserLimits) -> Self {
        let UserLimits { up, down } = limits;
        let enabled_up = up.enabled(Direction::Up);
        let enabled_down = down.enabled(Direction::Down);
        let speed = |limit: &Timetable| limit.lowest_rate().map(Rate::bytes_per_s);

        // The response has one list of windows for both directions. If both are limited but their
        // windows differ, the list is empty.
        let mut window_lists = [&enabled_up, &enabled_down]
            .into_iter()
            .filter(|limit| !limit.is_off())
            .map(Timetable::windows);
        let windows = window_lists.next().unwrap_or_default();
        let are_same = window_lists.all(|others| others == windows);
        let windows = if are_same { windows } else { Vec::new() };
        let hours = if let [window] = &windows[..] {
            parse_hours(window)
        } else {
            None
        };

        Self {
            throttle_start_hour: hours.map(|(from, _)| from),
            throttle_end_hour: hours.map(|(_, to)| to),
            upload_speed_limit: speed(&enabled_up),
            download_speed_limit: speed(&enabled_down),
            throttle_enabled: !(up.is_off() && down.is_off()),
            windows,
            upload_limit: up.to_string(),
            download_limit: down.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the two limits as text, or the status of the rejection.
    fn limits(request: Value) -> Result<[String; 2], u16> {
        let new: NewBandwidthLimits =
            serde_json::from_value(request).expect("the fields are known");
        let limits = new
            .limits()
            .map_err(|failure| failure.into_response().status().as_u16())?;
        Ok([limits.up.to_string(), limits.down.to_string()])
    }

    #[test]
    fn requests_of_old_and_new_clients_become_limits() {
        let both = |up: &str, down: &str| Ok([up.to_owned(), down.to_owned()]);
        let speeds = json!({ "upload_speed_limit": 1 << 20, "download_speed_limit": 0 });
        let with = |more: Value| {
            let mut request = speeds.clone();
            request
                .as_object_mut()
                .expect("there is an object")
                .extend(more.as_object().expect("there is an object").clone());
            limits(request)
        };
        assert_eq!(with(json!({})), both("1MiB/s", "off"));
        assert_eq!(
            with(json!({ "throttle_enabled": false })),
            both("disabled 1MiB/s", "off")
        );
        assert_eq!(with(json!({ "download_speed_limit": 5 })), Err(400));
        let windows = json!({ "windows": ["mon-fri 08:00-18:00", "sat 10:00-12:00"] });
        let text = "mon-fri 08:00-18:00 sat 10:00-12:00";
        assert_eq!(with(windows), both(&format!("1MiB/s {text}"), "off"));
        let hours =
            |from: u8, to: u8| json!({ "throttle_start_hour": from, "throttle_end_hour": to });
        assert_eq!(with(hours(22, 6)), both("1MiB/s 22:00-06:00", "off"));
        assert_eq!(with(hours(8, 8)), both("1MiB/s", "off"));
        for rejected in [
            hours(24, 24),
            hours(8, 25),
            json!({ "throttle_end_hour": 8 }),
        ] {
            assert_eq!(with(rejected), Err(400));
        }
        assert_eq!(with(json!({ "windows": ["at night"] })), Err(400));
    }
}
