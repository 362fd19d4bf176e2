//! `larder password`: changes the logged-in user's password on a server.

use super::format_token_count;
use crate::context::CliContext;
use crate::{prompt, target};
use clap::Args;
use larder_core::Result;
use larder_services::NewPassword;
use serde_json::json;
use std::process::ExitCode;

/// Change your password on a server
#[derive(Args, Debug)]
pub struct PasswordArgs {
    /// URL of a server that this machine is logged in to [default: the only such server]
    url: Option<String>,
    /// Authenticator or recovery code, if your account uses two-factor authentication
    #[arg(long)]
    code: Option<String>,
    /// Also revoke all your devices and app passwords, including this device
    #[arg(long)]
    revoke_devices: bool,
}

impl PasswordArgs {
    /// Prompts for the current and new passwords, and changes the password. The two passwords can also be
    /// given as two lines on standard input.
    ///
    /// # Errors
    /// `Denied` if this machine is not a device of the server; errors from [`prompt::password_change`] and
    /// [`change_password`](larder_daemon::remote::credentials::RegisteredServer::change_password).
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = target::server(self.url.as_deref())?;
        let (current, password) = prompt::password_change()?;
        let new_password = NewPassword { password, revoke_devices: self.revoke_devices };
        let devices = server.change_password(&current, self.code.as_deref(), &new_password)?;
        let mut line = format!("Changed the password for {} on {}", server.user, server.url);
        if devices > 0 {
            let tokens = format_token_count(devices);
            line += &format!(
                "\n{tokens} can still log in without this password; use --revoke-devices to revoke them"
            );
        }
        context.print(&line, &json!({ "name": server.user, "devices": devices }));
        Ok(ExitCode::SUCCESS)
    }
}
