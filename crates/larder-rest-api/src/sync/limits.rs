//! Weekly rate limit schedules for a user or device. These are the same limits that `larder limit`
//! shows.

use super::bandwidth::limiter;
use crate::call::ApiCall;
use crate::reply::{HandlerResult, Reply};
use crate::values::user_limits::UserLimits;
use larder_api_common::Failure;
use larder_policy::window_rates::{self, WindowRates};
use larder_policy::{Direction, MIN_RATE_BYTES_PER_S, Rate};
use larder_rest_proto::SyncedLimits;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Maximum number of windows: one for each hour of the week.
const MAX_WINDOWS: usize = 7 * 24;
/// Maximum length of a window's text, in bytes. A window that names every day takes 39 bytes.
const MAX_WINDOW_BYTES: usize = 64;
/// Maximum request body size in bytes.
pub(crate) const BODY_BYTES: usize = 32 << 10;
/// Maximum size of a device's copy of its limits, which has six timetables.
pub(crate) const SYNC_BODY_BYTES: usize = 96 << 10;
/// Memory needed for the body and for the rates of every minute of the week, in bytes.
pub(crate) const MEMORY_BYTES: usize = 256 << 10;

/// The rate limits for a time window in the week.
#[derive(Serialize, Deserialize, ToSchema)]
pub(crate) struct SpeedWindow {
    /// The window, such as `mon-fri 08:00-18:00`, or `00:00-24:00` for always. A device's own limits
    /// use its time zone, and all others use the server's.
    window: String,
    /// The upload limit in bytes per second, at least 1,024. Null for no limit. In a device's own
    /// limits, 0 pauses uploads.
    up: Option<u64>,
    /// The download limit in bytes per second, at least 1,024. Null for no limit.
    down: Option<u64>,
}

/// New rate limits, which replace all previous ones.
#[derive(Deserialize, ToSchema)]
pub(crate) struct NewSpeeds {
    /// Up to 168 windows. Where windows overlap, the last one applies. There is no limit outside
    /// the windows.
    windows: Vec<SpeedWindow>,
}

/// The weekly rate limit schedule of a user or device.
#[derive(Serialize, ToSchema)]
pub(crate) struct Speeds {
    /// The user's name, or the device's ID.
    id: String,
    /// The windows that have a limit. They do not overlap, and none crosses midnight.
    windows: Vec<SpeedWindow>,
    /// For one of the caller's own devices, all limits that apply to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    all: Option<SyncedLimits>,
}

/// Returns the rate limits of the device in the path, or else of the calling user.
pub(crate) fn show(call: &ApiCall) -> HandlerResult {
    get_or_set_limits(call, None)
}

/// Replaces the rate limits of the device in the path, or else of the calling user.
pub(crate) fn set(call: &ApiCall) -> HandlerResult {
    let NewSpeeds { windows } = call.json()?;
    if windows.len() > MAX_WINDOWS {
        return Err(Failure::invalid(
            "windows",
            format_args!("expected at most {MAX_WINDOWS}"),
        ));
    }
    let windows = windows
        .into_iter()
        .map(SpeedWindow::parse)
        .collect::<Result<Vec<_>, Failure>>()?;
    let up = window_rates::to_timetable(&windows, Direction::Up)?;
    let down = window_rates::to_timetable(&windows, Direction::Down)?;
    get_or_set_limits(call, Some(UserLimits { up, down }))
}

/// Merges the calling device's copy of its limits with the server's.
pub(crate) fn sync(call: &ApiCall) -> HandlerResult {
    let device = call
        .services
        .tokens()
        .matching(call.require_caller()?, "current")?;
    let request = call.json()?;
    Ok(Reply::ok(&limiter(call)?.sync(
        &device.user,
        &device.id,
        &request,
    )?))
}

fn get_or_set_limits(call: &ApiCall, new_limits: Option<UserLimits>) -> HandlerResult {
    let caller = call.require_caller()?;
    let device = match call.param("id") {
        "" => None,
        name => Some(call.services.tokens().matching(caller, name)?),
    };

    let limiter = limiter(call)?;
    let (UserLimits { up, down }, all) = match &device {
        Some(device) if device.user == caller.user => {
            let own = limiter.own_limits(&device.id, new_limits)?;
            (own, Some(limiter.of_device(&device.user, &device.id)))
        }
        Some(device) => (limiter.limits(caller, Some(&device.id), new_limits)?, None),
        None => (limiter.limits(caller, None, new_limits)?, None),
    };

    let windows = window_rates::windows(&up, &down)
        .into_iter()
        .map(SpeedWindow::from)
        .collect();
    Ok(Reply::ok(&Speeds {
        id: device.map_or_else(|| caller.user.clone(), |device| device.id),
        windows,
        all,
    }))
}

impl SpeedWindow {
    fn parse(self) -> Result<WindowRates, Failure> {
        let Self { window, up, down } = self;
        if window.len() > MAX_WINDOW_BYTES {
            return Err(Failure::invalid(
                "window",
                format_args!("expected at most {MAX_WINDOW_BYTES} bytes"),
            ));
        }
        let rate = |field: &str, bytes_per_s: Option<u64>| {
            if bytes_per_s.is_some_and(|bytes| bytes < MIN_RATE_BYTES_PER_S) {
                let reason =
                    format!("expected null, or at least {MIN_RATE_BYTES_PER_S} bytes per second");
                return Err(Failure::invalid(field, reason));
            }
            Ok(bytes_per_s.map(Rate::new))
        };
        Ok(WindowRates {
            window,
            up: rate("up", up.filter(|bytes| *bytes > 0))?,
            pauses_uploads: up == Some(0),
            down: rate("down", down)?,
        })
    }
}

impl From<WindowRates> for SpeedWindow {
    fn from(rates: WindowRates) -> Self {
        let WindowRates {
            window,
            up,
            down,
            pauses_uploads,
        } = rates;
        Self {
            window,
            up: if pauses_uploads {
                Some(0)
            } else {
                up.map(Rate::bytes_per_s)
            },
            down: down.map(Rate::bytes_per_s),
        }
    }
}
