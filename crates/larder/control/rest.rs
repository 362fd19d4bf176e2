//! Carries out calls of the REST API for commands about people and projects: the same handlers answer
//! requests over HTTP.
//!
//! See `docs/decisions/0180-commands-call-the-rest-api.md`.

use super::handlers::Operator;
use larder_core::Result;
use larder_rest::RestCall;
use larder_team::{Caller, Team};
use serde_json::Value;
use std::sync::Arc;

impl Operator {
    /// Returns the people of the server.
    ///
    /// # Errors
    /// Errors of [`OpenDrive::team`](crate::drive::open_drive::OpenDrive::team).
    pub fn team(&self) -> Result<Arc<Team>> {
        self.opened().team()
    }

    /// Carries out a call on behalf of `user`, and returns the JSON of its answer.
    ///
    /// # Errors
    /// Errors of [`Operator::team`] and of the call.
    pub fn call(&self, call: &RestCall, user: String) -> Result<Value> {
        let answer = call.run(&self.team()?, Caller::operator(user))?;
        if call.method != "GET" {
            // A user or a device may be gone.
            self.forget_gone_limits()?;
        }
        Ok(answer)
    }
}
