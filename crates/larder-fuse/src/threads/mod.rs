//! The threads of a mount. The threads in `request_readers` read requests from the kernel and must
//! not wait for a server. Requests that may block run in a `blocking_pool`.
//!
//! See `docs/decisions/0142-handle-read-only-opens-inline.md`,
//! `docs/decisions/0165-no-fuse-over-io-uring.md` and
//! `docs/decisions/0168-small-file-copy-cost.md`.

pub(crate) mod blocking_pool;
pub(crate) mod poller;
pub(crate) mod request_readers;
