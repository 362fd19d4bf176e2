//! Executes REST API calls for commands, using the same handlers that serve HTTP requests.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use super::handlers::RequestHandler;
use super::protocol::{ControlReply, ControlRequest, parse_request};
use crate::actor;
use larder_core::stop::{Progress, Stop};
use larder_core::{Error, Node, NodeId, Result};
use larder_drive::Drive;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::{MountUser, RestCall};
use larder_services::Caller;
use serde_json::Value;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// How often a slow call reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

impl RequestHandler {
    /// Executes a REST call on behalf of `user`, and returns its JSON response. A slow call that has phases
    /// reports them to `progress`.
    pub fn call(&self, call: &RestCall, user: String, progress: &dyn Fn(TaskProgress)) -> Result<Value> {
        let services = self.opened().services()?;
        let response = report_phases(progress, || call.run(&services, Caller::operator(user)))?;
        if call.method != "GET" {
            // The call may have removed a user or a device.
            self.remove_orphaned_limits()?;
        }
        Ok(response)
    }
}

/// Runs `work` on another thread, so that this thread can pass its progress to `report`.
fn report_phases<T: Send>(
    report: &dyn Fn(TaskProgress),
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let (stop, span) = (Stop::new(), tracing::Span::current());
    let (running, finished) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let worker = std::thread::Builder::new().name("command".to_owned()).spawn_scoped(scope, || {
            // Dropping the sender ends the loop below, even if `work` panics.
            let _running = running;
            span.in_scope(|| stop.scope(work))
        });
        let worker = worker.map_err(|error| Error::io("starting a thread", error))?;
        while finished.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if let Progress { phase: Some(phase), done, total } = stop.progress() {
                report(TaskProgress { step: phase.to_owned(), done, total, bytes: false });
            }
        }
        worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Handles a request that arrived through a mount, from a user with write permission on `node`. See
/// [`MountUser`] for what that user may do.
pub fn handle_mount_request(
    drive: &Drive,
    node: NodeId,
    request: &[u8],
    may_read: &dyn Fn(&Node) -> bool,
) -> Vec<u8> {
    let response = parse_request(request).and_then(|request| match request {
        ControlRequest::RestOnDrive { call } => {
            call.run_on_drive(drive, actor::server(), Some(MountUser { node, may_read }))
        }
        _ => Err(Error::denied("only the drive's owner can do that").with_hint("run this with `sudo`")),
    });
    serde_json::to_vec(&ControlReply::from_result(response)).expect("strings and numbers serialize to JSON")
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_core::stop;

    #[test]
    fn reports_the_phase_of_running_work() {
        let (sender, reports) = mpsc::channel();
        let reported = report_phases(&|progress| drop(sender.send(progress)), move || {
            stop::start_phase("applying", 3);
            stop::step()?;
            let next = || reports.recv_timeout(Duration::from_secs(60)).ok();
            Ok(std::iter::from_fn(next).find(|progress| progress.done > 0))
        });
        let progress = reported.expect("the work succeeds").expect("the step is reported");
        assert_eq!((progress.step.as_str(), progress.done, progress.total), ("applying", 1, 3));
    }
}
