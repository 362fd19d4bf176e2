//! The speeds of a user or of a device over the week. They are the limits that `larder limit` shows.

use super::bandwidth::limiter;
use crate::call::ApiCall;
use crate::reply::{Outcome, Reply};
use crate::values::user_limits::UserLimits;
use larder_api::Failure;
use larder_policy::week::{self, WindowRates};
use larder_policy::{Direction, RATE_MIN_BYTES_PER_S, Rate};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The most windows: one for each hour of the week.
const WINDOWS_MAX: usize = 7 * 24;
/// The longest text of a window, in bytes. One that names all days has 39.
const WINDOW_MAX_BYTES: usize = 64;
/// The longest body, in bytes.
pub(crate) const BODY_BYTES: usize = 32 << 10;
/// Memory for the body, and for the rates of each minute of the week, in bytes.
pub(crate) const MEMORY_BYTES: usize = 256 << 10;

/// The speeds at some times of the week.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SpeedWindow {
    /// The times, such as `mon-fri 08:00-18:00`, or `00:00-24:00` for always, in the time zone of the server.
    window: String,
    /// The most bytes that are sent to the server in a second, at least 1,024; null without a limit.
    up: Option<u64>,
    /// The same for what is received from it.
    down: Option<u64>,
}

/// Speeds to set. They replace all that were set before.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewSpeeds {
    /// Up to 168 windows. Where they overlap, the last one applies. Outside of all, there is no limit.
    windows: Vec<SpeedWindow>,
}

/// The speeds of a user or of a device over the week.
#[derive(Serialize, ToSchema)]
pub(crate) struct Speeds {
    /// The name of the user, or the id of the device.
    id: String,
    /// The times with a limit. They do not overlap, and none goes beyond midnight.
    windows: Vec<SpeedWindow>,
}

/// Returns the speeds of the device in the path, or of the caller's user.
pub(crate) fn show(call: &ApiCall) -> Outcome {
    answer(call, None)
}

/// Replaces them.
pub(crate) fn set(call: &ApiCall) -> Outcome {
    let NewSpeeds { windows } = call.json()?;
    if windows.len() > WINDOWS_MAX {
        return Err(Failure::invalid("windows", format_args!("expected at most {WINDOWS_MAX}")));
    }
    let windows = windows.into_iter().map(SpeedWindow::parsed).collect::<Result<Vec<_>, Failure>>()?;
    let up = week::timetable(&windows, Direction::Up)?;
    let down = week::timetable(&windows, Direction::Down)?;
    answer(call, Some(UserLimits { up, down }))
}

fn answer(call: &ApiCall, new: Option<UserLimits>) -> Outcome {
    let by = call.by()?;
    let device = match call.param("id") {
        "" => None,
        name => Some(call.team.tokens().named(by, name)?.id),
    };
    let UserLimits { up, down } = limiter(call)?.limits(by, device.as_deref(), new)?;
    let windows = week::windows(&up, &down).into_iter().map(SpeedWindow::from).collect();
    Ok(Reply::ok(&Speeds { id: device.unwrap_or_else(|| by.user.clone()), windows }))
}

impl SpeedWindow {
    fn parsed(self) -> Result<WindowRates, Failure> {
        let Self { window, up, down } = self;
        if window.len() > WINDOW_MAX_BYTES {
            return Err(Failure::invalid(
                "window",
                format_args!("expected at most {WINDOW_MAX_BYTES} bytes"),
            ));
        }
        let rate = |field: &str, bytes_per_s: Option<u64>| {
            if bytes_per_s.is_some_and(|bytes| bytes < RATE_MIN_BYTES_PER_S) {
                let why = format!("expected null, or at least {RATE_MIN_BYTES_PER_S} bytes a second");
                return Err(Failure::invalid(field, why));
            }
            Ok(bytes_per_s.map(Rate::new))
        };
        Ok(WindowRates { window, up: rate("up", up)?, down: rate("down", down)? })
    }
}

impl From<WindowRates> for SpeedWindow {
    fn from(rates: WindowRates) -> Self {
        let WindowRates { window, up, down } = rates;
        Self { window, up: up.map(Rate::bytes_per_s), down: down.map(Rate::bytes_per_s) }
    }
}
