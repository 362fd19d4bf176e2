//! Devices, and the settings of clients that synchronise files.
//!
//! - `devices` shows the state of devices, and passes orders to them.
//! - `placements` sets what they keep, and `limits` how fast they are. `selective` and `bandwidth` do the
//!   same in the forms of earlier clients.
//! - `schedules` sets when they synchronise folders, and `runs` is for devices that carry that out.

pub(super) mod bandwidth;
pub(super) mod devices;
pub(super) mod limits;
pub(super) mod placements;
pub(super) mod runs;
pub(super) mod schedules;
pub(super) mod selective;
