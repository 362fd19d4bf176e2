//! Lets tests wait for the background workers of a process, or hold one back. No command sends
//! these requests.

use super::protocol::WorkersRequest;
use larder_core::Result;
use larder_store::workers;
use std::time::{Duration, Instant};

/// How long a request waits for busy workers.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Executes `request`.
///
/// # Errors
/// `NotFound` for an unknown name; `Unavailable` if a worker is still busy after [`TIMEOUT`].
pub(super) fn execute(request: &WorkersRequest) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    match request {
        WorkersRequest::WaitUntilIdle => workers::wait_until_idle(deadline),
        WorkersRequest::Hold(name) => workers::hold(name, deadline),
        WorkersRequest::Release(name) => workers::release(name),
    }
}
