//! Makes `copy`, `send` and `receive` part of the device, although they run in processes of their
//! own and do their own I/O.
//!
//! A command keeps one connection to the device's process. It reports its transfers there, and asks
//! for bytes while the device has a limit. The device sends its gate and the user's pauses.
//! `link` is the command's end, `service` is the device's end, and `messages` is the protocol.

mod link;
mod messages;
mod service;
#[cfg(test)]
mod tests;

pub use link::{DeviceLink, LinkDeps};
pub use service::serve;
