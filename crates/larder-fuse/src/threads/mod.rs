//! The threads of a mount. The threads in `request_readers` read requests from the kernel and must
//! not wait for a server. Requests that may block run in a `blocking_pool`.
//!
//! Switching threads takes longer than most requests, so read-only opens, lookups and closes are
//! first tried with calls that never wait for the server. Checking in advance whether a request
//! might block would race with changes to the file.
//!
//! See `docs/decisions/0165-no-fuse-over-io-uring.md` and
//! `docs/decisions/0168-small-file-copy-cost.md`.

pub(crate) mod blocking_pool;
pub(crate) mod poller;
pub(crate) mod request_readers;
