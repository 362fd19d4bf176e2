//! Authentication: identifies the user or device that sent a request. Authorization is left to
//! `larder-services`, which also stores the accounts.
//!
//! - `basic` verifies the passwords that `basic_header` parses, and `login_limiter` rate limits
//!   them. `rejection` describes why a request was rejected. `password_events` records some
//!   password uses in the audit log.
//! - `device_token` verifies tokens, and `sender` accepts either a token or a password.
//!   `selective_sync` restricts each device to the files that its rules include.
//! - `session` authenticates by a browser's session cookie, whose format is in `cookie`. `form` is
//!   the login form for script-free pages, and `pending_logins` tracks logins that are in progress
//!   in a browser.
//! - `body` authenticates by a password in the request body.
//! - `rooms` extracts a room participant's token.
//! - `rate_limit` rate limits requests. It shares the token buckets in `buckets` with
//!   `login_limiter`.

pub mod basic;
pub(crate) mod basic_header;
pub(crate) mod body;
pub(crate) mod buckets;
pub(crate) mod cookie;
pub(crate) mod device_token;
pub(crate) mod form;
pub(crate) mod login_limiter;
pub(crate) mod password_events;
pub(crate) mod pending_logins;
pub mod rate_limit;
pub(crate) mod rejection;
pub(crate) mod rooms;
pub(crate) mod selective_sync;
pub(crate) mod sender;
pub(crate) mod session;
