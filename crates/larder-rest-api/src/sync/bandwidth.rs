//! The bandwidth limits of the caller's user, which `larder limit --user` also shows and sets. They apply to
//! all doors together.

use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use crate::values::user_limits::{UserLimiter, UserLimits};
use larder_api::Failure;
use larder_core::{Error, Result};
use larder_messages::words;
use larder_policy::{RATE_MIN_BYTES_PER_S, Rate, Timetable};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Hours of a day.
const HOURS: u8 = 24;

/// Limits to set. They replace all that were set before, unless there is only `throttle_enabled`.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewBandwidthLimits {
    /// The most bytes that the user's devices send in a second, at least 1,024; 0 or null without a limit.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    upload_speed_limit: Option<Option<u64>>,
    /// The same for what they receive.
    #[serde(default, deserialize_with = "words::given")]
    #[schema(value_type = Option<u64>)]
    download_speed_limit: Option<Option<u64>>,
    /// False if the limits do not apply until it is true again.
    throttle_enabled: Option<bool>,
    /// When the limits apply, such as `mon-fri 08:00-18:00`, in the time zone of the server. Without any,
    /// always.
    windows: Option<Vec<String>>,
    /// The first hour of another window, for each day. It needs `throttle_end_hour`.
    throttle_start_hour: Option<u8>,
    /// The hour at which this window ends.
    throttle_end_hour: Option<u8>,
}

/// The limits of a user.
#[derive(Serialize, ToSchema)]
pub(crate) struct BandwidthLimits {
    /// The most bytes that the user's devices send in a second; null without a limit. If it changes with the
    /// time, this is the lowest one.
    upload_speed_limit: Option<u64>,
    /// The same for what they receive.
    download_speed_limit: Option<u64>,
    /// True if there is a limit, and it applies.
    throttle_enabled: bool,
    /// When the limits apply. Empty for always, and if this list cannot say it.
    windows: Vec<String>,
    /// The hour at which the only window begins; null if there is another number of them.
    throttle_start_hour: Option<u8>,
    /// The hour at which it ends.
    throttle_end_hour: Option<u8>,
    /// The limit of what the devices send, as `larder limit` shows it.
    upload_limit: String,
    /// The limit of what they receive, as `larder limit` shows it.
    download_limit: String,
}

/// Returns the limits of the caller's user.
pub(crate) fn show(call: &ApiCall) -> Outcome {
    answer(call, None)
}

/// Replaces the limits of the caller's user.
pub(crate) fn set(call: &ApiCall) -> Outcome {
    let new: NewBandwidthLimits = call.json()?;
    if new.has_limits() {
        return answer(call, Some(new.limits()?));
    }
    let Some(is_on) = new.throttle_enabled else { return show(call) };
    let UserLimits { up, down } = limiter(call)?.limits(call.by()?, None, None)?;
    answer(call, Some(switched(UserLimits { up: up.enabled(), down: down.enabled() }, is_on)))
}

/// Removes the limits of a user who was just removed.
pub(crate) fn forget_gone(call: &ApiCall) {
    // A command on the server's machine does this itself.
    let Ok(limiter) = limiter(call) else { return };
    if let Err(error) = limiter.forget_gone() {
        tracing::warn!(%error, "limits of a removed user stay");
    }
}

fn answer(call: &ApiCall, new: Option<UserLimits>) -> Outcome {
    let limits = limiter(call)?.limits(call.by()?, None, new)?;
    Ok(Reply::ok(&BandwidthLimits::from_limits(&limits)))
}

/// Returns what enforces the limits.
pub(super) fn limiter(call: &ApiCall) -> Result<&UserLimiter> {
    let found = call.api.as_ref().and_then(|api| api.0.parts.user_limiter.as_ref());
    found.ok_or_else(|| Error::unsupported("only a running server limits its users over this API"))
}

/// Returns limits that apply or are disabled.
fn switched(limits: UserLimits, is_on: bool) -> UserLimits {
    let UserLimits { up, down } = limits;
    if is_on { UserLimits { up, down } } else { UserLimits { up: up.disabled(), down: down.disabled() } }
}

/// Returns the hours of a window such as `08:00-18:00`.
fn hours_of(window: &str) -> Option<(u8, u8)> {
    let (from, to) = window.split_once('-')?;
    let hour = |time: &str| time.strip_suffix(":00")?.parse().ok();
    Some((hour(from)?, hour(to)?))
}

impl NewBandwidthLimits {
    /// Returns true if there is anything but `throttle_enabled`.
    fn has_limits(&self) -> bool {
        let has_speeds = self.upload_speed_limit.is_some() || self.download_speed_limit.is_some();
        let has_hours = self.throttle_start_hour.is_some() || self.throttle_end_hour.is_some();
        has_speeds || has_hours || self.windows.is_some()
    }

    fn limits(self) -> Result<UserLimits, Failure> {
        let hours = match (self.throttle_start_hour, self.throttle_end_hour) {
            (None, None) => None,
            (Some(from), Some(to)) if from < HOURS && to <= HOURS => {
                // Equal hours are the whole day.
                (from != to).then(|| format!("{from:02}:00-{to:02}:00"))
            }
            _ => return Err(Failure::invalid("throttle_start_hour", "expected two hours from 0 to 24")),
        };
        let windows =
            self.windows.unwrap_or_default().into_iter().chain(hours).collect::<Vec<String>>().join(" ");
        if !windows.is_empty() {
            // A mistake is refused also without a speed.
            Timetable::within("off", &windows)?;
        }
        let limit = |field: &str, bytes_per_s: Option<Option<u64>>| -> Result<Timetable, Failure> {
            Ok(match bytes_per_s.flatten() {
                None | Some(0) => Timetable::always(None),
                Some(1..RATE_MIN_BYTES_PER_S) => {
                    let why = format!("expected 0, or at least {RATE_MIN_BYTES_PER_S} bytes a second");
                    return Err(Failure::invalid(field, why));
                }
                Some(bytes) if windows.is_empty() => Timetable::always(Some(Rate::new(bytes))),
                Some(bytes) => Timetable::within(&Rate::new(bytes).to_string(), &windows)?,
            })
        };
        let up = limit("upload_speed_limit", self.upload_speed_limit)?;
        let down = limit("download_speed_limit", self.download_speed_limit)?;
        Ok(switched(UserLimits { up, down }, self.throttle_enabled != Some(false)))
    }
}

impl BandwidthLimits {
    fn from_limits(limits: &UserLimits) -> Self {
        let UserLimits { up, down } = limits;
        let speed = |limit: &Timetable| limit.enabled().lowest().map(Rate::bytes_per_s);
        let set = [up.enabled(), down.enabled()];
        let mut all = set.iter().filter(|limit| !limit.is_off()).map(Timetable::windows);
        let windows = all.next().unwrap_or_default();
        let are_same = all.all(|others| others == windows);
        let windows = if are_same { windows } else { Vec::new() };
        let hours = if let [window] = &windows[..] { hours_of(window) } else { None };
        Self {
            throttle_start_hour: hours.map(|(from, _)| from),
            throttle_end_hour: hours.map(|(_, to)| to),
            upload_speed_limit: speed(up),
            download_speed_limit: speed(down),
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

    /// Returns the two limits as text, or the status of the refusal.
    fn limits(request: Value) -> Result<[String; 2], u16> {
        let new: NewBandwidthLimits = serde_json::from_value(request).expect("the fields are known");
        let limits = new.limits().map_err(|failure| failure.into_response().status().as_u16())?;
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
        assert_eq!(with(json!({ "throttle_enabled": false })), both("disabled 1MiB/s", "off"));
        assert_eq!(with(json!({ "download_speed_limit": 5 })), Err(400));
        let windows = json!({ "windows": ["mon-fri 08:00-18:00", "sat 10:00-12:00"] });
        let text = "mon-fri 08:00-18:00 sat 10:00-12:00";
        assert_eq!(with(windows), both(&format!("1MiB/s {text}"), "off"));
        let hours = |from: u8, to: u8| json!({ "throttle_start_hour": from, "throttle_end_hour": to });
        assert_eq!(with(hours(22, 6)), both("1MiB/s 22:00-06:00", "off"));
        assert_eq!(with(hours(8, 8)), both("1MiB/s", "off"));
        for refused in [hours(24, 24), hours(8, 25), json!({ "throttle_end_hour": 8 })] {
            assert_eq!(with(refused), Err(400));
        }
        assert_eq!(with(json!({ "windows": ["at night"] })), Err(400));
    }
}
