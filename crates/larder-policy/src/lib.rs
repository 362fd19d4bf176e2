//! Larder's decision logic, free of I/O: what to transfer next and how fast, when to retry, when
//! schedules run, and which files a device keeps.
//!
//! Nothing in this crate reads a clock or blocks, so it can be tested deterministically. The caller
//! passes in the time as a [`Tick`] (or a [`Timestamp`](larder_core::Timestamp) for schedules),
//! supplies random numbers, and does any waiting itself.
//!
//! The modules are largely independent. Start with the one for your topic:
//!
//! - [`plan`] schedules chunk downloads, and [`peers`] picks a source for each chunk.
//! - [`push`] decides when local changes are uploaded.
//! - [`rate_limit`] enforces rate limits, which a [`Timetable`] can vary over the week.
//! - [`folder_sync`] plans the two-way sync of an ordinary folder.
//! - [`selective_sync`] evaluates selective sync rules.
//! - [`bursts`] and [`debounce`] decide when the operator is notified.
//!
//! # Example
//! ```
//! use larder_policy::ReadAhead;
//!
//! const MIB: u64 = 1 << 20;
//! let file_size = 100 * MIB;
//! let mut read_ahead = ReadAhead::default();
//!
//! // A sequential read triggers read-ahead. The caller performs the I/O.
//! assert_eq!(read_ahead.read(&(0..MIB), file_size), Some(MIB..MIB + MIB / 2));
//! // A seek does not.
//! assert_eq!(read_ahead.read(&(50 * MIB..51 * MIB), file_size), None);
//! ```

pub mod auto_rate;
pub mod bandwidth_delay;
pub mod bucket;
pub mod bursts;
pub mod conflict;
pub mod debounce;
pub mod documents;
pub mod duration;
pub mod folder_sync;
#[cfg(fuzzing)]
pub mod fuzzing;
mod invalid_input;
pub mod known_time;
pub mod network_mode;
pub mod overtaking;
pub mod peers;
pub mod plan;
pub mod point_in_time;
pub mod push;
pub mod rate;
pub mod rate_limit;
pub mod read_ahead;
pub mod retry;
pub mod schedule;
pub mod selective_sync;
pub mod server_outage;
pub mod slicing;
mod speed;
pub mod tick;
pub mod timetable;
pub mod token_bucket;
pub mod transfer;
pub mod tree_prefetch;
mod weekly_window;
pub mod window_rates;

pub use duration::parse_duration;
pub use network_mode::{Gate, Hold, NetworkMode};
pub use push::PushSchedule;
pub use rate::{MIN_RATE_BYTES_PER_S, Rate, parse_size};
pub use rate_limit::{LimitLevel, StreamClass, Throttle, ThrottleStep, Ticket};
pub use read_ahead::ReadAhead;
pub use retry::Retry;
pub use server_outage::{ReadWait, ServerOutage};
pub use speed::Speed;
pub use tick::Tick;
pub use timetable::{Direction, Timetable, WeekMinute};
pub use transfer::{
    Amount, FileTransfer, TransferMeter, TransferProgress, TransferScope, TransferSource,
    TransferState,
};
