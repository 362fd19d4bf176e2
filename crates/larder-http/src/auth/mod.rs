//! Finds the user or device that sent a request. What this sender may do is decided by `larder-team`.
//!
//! - `basic` checks passwords, which `attempts` limits. `larder-team` stores the accounts. `refusal` says why
//!   a request is refused. `password_events` records some uses of passwords in the audit log.
//! - `device_token` checks tokens, and `sender` takes tokens and passwords. `views` shows each device the
//!   files that its rules include.
//! - `session` finds the sender by the cookie of a browser's session, and `cookie` has its form. `form` is
//!   that of pages for log-ins, and `pending_log_ins` keeps log-ins that people have begun there.
//! - `body` finds the sender by the password in the body of a request.
//! - `rates` limits requests, with the `buckets` that `attempts` uses, too.

pub mod attempts;
pub mod basic;
pub mod body;
pub mod buckets;
pub mod cookie;
pub mod device_token;
pub mod form;
pub mod password_events;
pub mod pending_log_ins;
pub mod rates;
pub mod refusal;
pub mod sender;
pub mod session;
pub mod views;
