//! `larder admin dismiss`: takes a problem off the server's list.

use crate::context::CliContext;
use clap::Args;
use larder_core::Result;
use larder_daemon::control::protocol::ControlRequest;
use larder_rest_api::ProblemCode;
use serde_json::Value;
use std::process::ExitCode;

/// Take a problem that you have dealt with off the server's list
#[derive(Args, Debug)]
pub struct DismissArgs {
    /// `disk_errors`, which returns with the next error, `copy_late`, `no_backup`, `not_migrated`,
    /// or `restored`, which opens a restored server to its clients
    code: String,
}

impl DismissArgs {
    /// Dismisses the problem, whether or not a server is running.
    ///
    /// # Errors
    /// `NotFound` for an unknown code; `Invalid` for a problem that cannot be dismissed.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let code = ProblemCode::parse(&self.code).map_err(|error| {
            error.with_hint(
                "use `disk_errors`, `copy_late`, `no_backup`, `not_migrated` or `restored`",
            )
        })?;
        let request = ControlRequest::Dismiss { code };
        context.request_and_show(&context.store()?, request, |_: Value| {
            format!("Dismissed {}\n", code.name())
        })
    }
}
