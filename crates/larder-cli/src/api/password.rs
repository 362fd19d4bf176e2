//! `larder user password` without a name: changes the logged-in user's password on a server.

use super::api_server::ServerOption;
use crate::context::CliContext;
use crate::output::{Table, count};
use crate::{prompt, target};
use larder_core::Result;
use larder_rest_proto::{ChangedPassword, CredentialKind};
use larder_services::NewPassword;
use larder_system::time::to_local;
use serde_json::json;
use std::process::ExitCode;

/// Prompts for the current and new passwords, and changes the password. The two passwords can also
/// be given as two lines on standard input.
///
/// # Errors
/// `Denied` if this machine is not a device of the server; errors from [`prompt::password_change`]
/// and [`change_password`](larder_device::credentials::RegisteredServer::change_password).
pub(super) fn change_own(
    context: &CliContext,
    option: &ServerOption,
    revoke_devices: bool,
) -> Result<ExitCode> {
    let server = target::server(option.server.as_deref())?;
    let (current, password) = prompt::password_change()?;
    let new_password = NewPassword {
        password,
        revoke_devices,
    };
    let changed = server.change_password(&current, option.code.as_deref(), &new_password)?;

    let text = format!(
        "Changed the password for {} on {}\n{}",
        server.user,
        server.address(),
        format_access(&changed)
    );
    let mut value = json!(changed);
    value["name"] = json!(server.user);
    context.print(text.trim_end(), &value);
    Ok(ExitCode::SUCCESS)
}

/// Lists what still gives access to the account, because anyone who knew the old password could
/// have added it.
fn format_access(changed: &ChangedPassword) -> String {
    let mut text = String::new();
    if !changed.credentials.is_empty() {
        let mut table = Table::new(["Kind", "Name", "Added"]);
        for credential in &changed.credentials {
            let kind = match credential.kind {
                CredentialKind::Device => "device",
                CredentialKind::App => "app password",
                CredentialKind::Passkey => "passkey",
                CredentialKind::Identity => "linked identity",
            };
            table.add([
                kind.to_owned(),
                credential.name.clone(),
                to_local(&credential.created_at),
            ]);
        }
        text += &format!(
            "These can still log in without the password; use --revoke-devices to revoke them:\n\
             {table}"
        );
    }

    if changed.share_links > 0 {
        let links = count(changed.share_links as u64, "share link");
        text += &format!("You still have {links}; check with `larder share list`\n");
    }
    text
}
