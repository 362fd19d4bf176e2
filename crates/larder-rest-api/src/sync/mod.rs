//! Devices and their sync settings.
//!
//! - `devices` shows the status of devices and sends them commands.
//! - `placements` configures selective sync, and `limits` configures rate limits. `selective` and
//!   `bandwidth` do the same in the formats of the Progressive Sync specification.
//! - `schedules` configures when devices sync folders, and `runs` is used by the devices that run
//!   those schedules.

pub(super) mod bandwidth;
pub(super) mod devices;
pub(super) mod limits;
pub(super) mod placements;
pub(super) mod runs;
pub(super) mod schedules;
pub(super) mod selective;
