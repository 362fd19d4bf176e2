//! Carries out calls of the REST API for commands: the same handlers answer requests over HTTP.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use super::handlers::Operator;
use super::protocol::{ControlReply, ControlRequest, request_in};
use crate::actor;
use larder_core::{Error, Node, NodeId, Result};
use larder_drive::Drive;
use larder_rest::{MountUser, RestCall};
use larder_team::Caller;
use serde_json::Value;

impl Operator {
    /// Carries out a call on behalf of `user`, and returns the JSON of its answer.
    pub fn call(&self, call: &RestCall, user: String) -> Result<Value> {
        let answer = call.run(&self.opened().team()?, Caller::operator(user))?;
        if call.method != "GET" {
            // A user or a device may be gone.
            self.forget_gone_limits()?;
        }
        Ok(answer)
    }
}

/// Answers a request that came through a mount, from a user who may write to `node`, as [`MountUser`] says.
pub fn answer_in(drive: &Drive, node: NodeId, request: &[u8], may_read: &dyn Fn(&Node) -> bool) -> Vec<u8> {
    let answer = request_in(request).and_then(|request| match request {
        ControlRequest::RestOnDrive { call } => {
            call.run_on(drive, actor::server(), Some(MountUser { node, may_read }))
        }
        _ => Err(Error::denied("only the owner of the drive may do that").advise("run this with `sudo`")),
    });
    serde_json::to_vec(&ControlReply::from_outcome(answer)).expect("strings and numbers serialize to JSON")
}
