//! Executes REST API calls for commands, using the same handlers that serve HTTP requests.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use super::handlers::RequestHandler;
use super::phases::report_phases;
use super::protocol::{ControlReply, ControlRequest, parse_request};
use larder_core::{Error, Node, NodeId, Result};
use larder_drive::Drive;
use larder_drive::maintenance::TaskProgress;
use larder_rest_api::{MountUser, RestCall};
use larder_services::Caller;
use larder_system::actor;
use serde_json::Value;

impl RequestHandler {
    /// Executes a REST call on behalf of `user`, and returns its JSON response. A slow call that
    /// has phases reports them to `progress`.
    pub fn call(
        &self,
        call: &RestCall,
        user: Option<String>,
        progress: &dyn Fn(TaskProgress),
    ) -> Result<Value> {
        let services = self.opened().services()?;
        let user = match user {
            Some(user) => user,
            None => services.accounts().default_user()?,
        };
        let response = report_phases(progress, || call.run(&services, Caller::operator(user)))?;
        if call.method != "GET" {
            // The call may have removed a user or a device.
            self.remove_orphaned_limits()?;
        }
        Ok(response)
    }
}

/// Handles a request that arrived through a mount, from a user with write permission on `node`. See
/// [`MountUser`] for what that user may do.
pub fn handle_mount_request(
    drive: &Drive,
    node: NodeId,
    request: &[u8],
    may_read: &dyn Fn(&Node) -> bool,
) -> Vec<u8> {
    let response =
        parse_request(request).and_then(|request| match request {
            ControlRequest::RestOnDrive { call } => {
                // Such a user may not restore into an existing folder, whatever links it has.
                let user = MountUser { node, may_read };
                call.run_on_drive(drive, actor::server(), Some(user), &|_| Ok(true))
            }
            _ => Err(Error::denied("only the drive's owner can do that")
                .with_hint("run this with `sudo`")),
        });
    serde_json::to_vec(&ControlReply::from_result(response))
        .expect("strings and numbers serialize to JSON")
}
