//! Finds the user or device that sent a request. What this sender may do is decided by `larder-team`.
//!
//! - `basic` checks the passwords that `basic_header` reads, which `attempts` limits. `larder-team` stores
//!   the accounts. `refusal` says why a request is refused. `password_events` records some uses of passwords
//!   in the audit log.
//! - `device_token` checks tokens, and `sender` takes tokens and passwords. `views` shows each device the
//!   files that its rules include.
//! - `session` finds the sender by the cookie of a browser's session, and `cookie` has its form. `form` is
//!   that of pages for log-ins, and `pending_log_ins` keeps log-ins that people have begun there.
//! - `body` finds the sender by the password in the body of a request.
//! - `rooms` finds the token of a participant of a room.
//! - `rates` limits requests, with the `buckets` that `attempts` uses, too.

pub(crate) mod attempts;
pub mod basic;
pub(crate) mod basic_header;
pub(crate) mod body;
pub(crate) mod buckets;
pub(crate) mod cookie;
pub(crate) mod device_token;
pub(crate) mod form;
pub(crate) mod password_events;
pub(crate) mod pending_log_ins;
pub mod rates;
pub(crate) mod refusal;
pub(crate) mod rooms;
pub(crate) mod sender;
pub(crate) mod session;
pub(crate) mod views;
