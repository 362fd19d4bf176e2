//! Schedules: the days, the time and the window of a recurring run, and the time of the next one.
//!
//! The caller supplies the present time, and the rules of the time zone. A run begins at the first moment at
//! which the clocks of the zone show its time or a later one. So it begins right after the gap if daylight
//! saving skips that time, and only once if the time occurs twice.
//!
//! See `docs/decisions/0300-runs-are-computed-from-dates.md`.

mod days;
mod timing;

pub use days::{Days, ShortMonth};
pub use timing::{TimeOfDay, Timing};
