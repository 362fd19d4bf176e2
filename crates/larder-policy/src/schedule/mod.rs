//! Recurring schedules: their days, time of day and window, and the computation of the next run.
//!
//! The caller supplies the current time and the time zone. A run starts at the first instant when
//! local time is at or past the scheduled time. If a daylight saving transition skips that time,
//! the run starts right after the gap. If the time occurs twice, the run starts only once.
//!
//! A cron library would not do, because its patterns cannot express "day 30, or the last day of a
//! shorter month".

mod days;
mod timing;

pub use days::{Days, ShortMonth};
pub use timing::{TimeOfDay, Timing};
