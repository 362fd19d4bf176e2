//! The threads of a mount: `request_readers` take requests from the kernel, and must not wait for a server.
//! `blocking_pool` has those that may.
//!
//! See `docs/decisions/0142-opens-for-reading-keep-their-thread.md`,
//! `docs/decisions/0165-requests-are-read-from-the-device.md` and
//! `docs/decisions/0168-what-a-copy-of-small-files-costs.md`.

pub(crate) mod blocking_pool;
pub(crate) mod request_readers;
