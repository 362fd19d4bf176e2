//! `larder admin password`: changes the password of this device's user at a server.

use super::tokens;
use crate::cli::context::CliContext;
use crate::cli::{prompt, target};
use clap::Args;
use larder_core::Result;
use larder_team::NewPassword;
use serde_json::json;
use std::process::ExitCode;

/// Change your own password at a server, from a device of yours
#[derive(Args, Debug)]
pub struct PasswordArgs {
    /// URL of a server at which this machine is logged in [default: the only one]
    url: Option<String>,
    /// Code of your authenticator app, or a recovery code, if you need one to log in
    #[arg(long)]
    code: Option<String>,
    /// Remove all of your devices and app passwords, too: also this device must log in again
    #[arg(long)]
    end_devices: bool,
}

impl PasswordArgs {
    /// Asks for the current and the new password, and changes it. Both may also be two lines of standard
    /// input.
    ///
    /// # Errors
    /// `Denied` if this machine is not a device of the server; errors from [`prompt::password_change`] and
    /// [`change_password`](crate::remote::credentials::RegisteredServer::change_password).
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = target::server(self.url.as_deref())?;
        let (current, password) = prompt::password_change()?;
        let new = NewPassword { password, end_devices: self.end_devices };
        let devices = server.change_password(&current, self.code.as_deref(), &new)?;
        let mut line = format!("Changed the password of {} at {}", server.user, server.url);
        if devices > 0 {
            let tokens = tokens(devices);
            line +=
                &format!("\n{tokens} can still log in, without this password: --end-devices removes them");
        }
        context.print(&line, &json!({ "name": server.user, "devices": devices }));
        Ok(ExitCode::SUCCESS)
    }
}
