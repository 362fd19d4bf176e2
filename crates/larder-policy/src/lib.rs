//! Policies for transfers: what moves next and how fast, when to retry, when schedules run, and which files a
//! device keeps.
//!
//! This crate does no I/O, reads no clock and never blocks. Time comes in as a [`Tick`], or as a
//! [`Timestamp`](larder_core::Timestamp) for schedules, randomness as a number, and the caller does the
//! waiting.

pub mod ahead;
pub mod bucket;
pub mod conflict;
pub mod duration;
pub mod folder_sync;
mod invalid_input;
pub mod known_time;
pub mod network_mode;
pub mod peers;
pub mod plan;
pub mod push;
pub mod rate;
pub mod retry;
pub mod rules;
pub mod schedule;
pub mod server_outage;
mod speed;
pub mod throttle;
pub mod tick;
pub mod timetable;
pub mod transfer;
pub mod week;
mod weekly_window;

pub use ahead::ReadAhead;
pub use duration::parse_duration;
pub use network_mode::NetworkMode;
pub use push::PushSchedule;
pub use rate::{RATE_MIN_BYTES_PER_S, Rate, parse_size};
pub use retry::Retry;
pub use server_outage::{ReadWait, ServerOutage};
pub use throttle::{LimitLevel, StreamClass, Throttle, ThrottleStep, Ticket};
pub use tick::Tick;
pub use timetable::{Direction, Timetable, WeekMinute};
pub use transfer::{
    Amount, FileTransfer, TransferMeter, TransferProgress, TransferScope, TransferSource, TransferState,
};
