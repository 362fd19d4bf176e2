//! `larder access`: manages devices and app passwords, which authenticate without the user's
//! password.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use super::{format_expiry, parse_expiry};
use crate::context::CliContext;
use crate::escape;
use crate::output::{Fields, Table, count};
use clap::{Args, Subcommand, ValueEnum};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_rest_proto::words::json_name;
use larder_rest_proto::{
    CreatedAppPassword, NewAppPassword, Scopes, TokenChange, TokenEntry, TokenUse,
};
use larder_services::TokenKind;
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Manage devices and app passwords
#[derive(Args, Debug)]
pub struct AccessArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: AccessCommand,
}

/// Subcommands of `larder access`.
#[derive(Subcommand, Debug)]
enum AccessCommand {
    /// Add an app password, which is shown only once
    Add {
        /// Name to show in lists, such as the name of the application
        #[arg(default_value = "app password")]
        name: String,
        /// User that the app password belongs to [default: the first user, or the logged-in user with
        /// --server]
        #[arg(long, value_name = "USER")]
        user: Option<String>,
        /// Permissions: read files, read and write files, or everything that the user can do
        #[arg(
            long,
            value_enum,
            value_name = "read|write|admin",
            hide_possible_values = true,
            default_value_t = ScopeArg::Read
        )]
        scope: ScopeArg,
        /// Restrict access to this project [default: all of the user's projects]
        #[arg(long, value_name = "PROJECT")]
        project: Option<String>,
        /// When the app password expires, such as 90d or 2027-11-20 [default: never]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
    },
    /// List app passwords and devices, and when each was last used
    List {
        /// Show only this user's app passwords and devices
        #[arg(long, value_name = "USER")]
        user: Option<String>,
    },
    /// Rename an app password or a device
    Rename {
        /// ID of the app password or device, as shown by `larder access list`
        id: String,
        /// New name
        name: String,
    },
    /// Revoke an app password or a device
    Remove {
        /// ID of the app password or device, as shown by `larder access list`
        id: String,
        /// Keep the share links that were made with it, which end otherwise
        #[arg(long)]
        keep_links: bool,
    },
}

/// The permissions of an app password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ScopeArg {
    /// Read files
    Read,
    /// Read and write files
    Write,
    /// Everything that the user can do
    Admin,
}

impl AccessArgs {
    /// Creates app passwords, or lists, renames or revokes devices and app passwords.
    ///
    /// # Errors
    /// `Invalid` for a malformed time; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        match self.command {
            AccessCommand::Add {
                name,
                user,
                scope,
                project,
                expires,
            } => {
                let scopes = match scope {
                    ScopeArg::Read => Scopes::Read,
                    ScopeArg::Write => Scopes::Write,
                    ScopeArg::Admin => Scopes::Admin,
                };
                let body = json!(NewAppPassword {
                    name,
                    scopes,
                    project,
                    expires: parse_expiry(expires.as_deref())?
                });

                let server = server.on_behalf_of(user)?;
                let created = server.request("POST", "/api/tokens", Some(body))?;
                context.show_entry(&created, |token| format_created(&token))?;
            }
            AccessCommand::List { user } => {
                let tokens = all_tokens(&server, user.as_deref(), None)?;
                context.show_entries(&json!(tokens), format_tokens)?;
            }
            AccessCommand::Rename { id, name } => {
                let renamed =
                    server.request("PATCH", &token_path(&id), Some(json!(TokenChange { name })))?;
                context.show(&renamed, |_: Value| format!("Renamed {id}\n"))?;
            }
            AccessCommand::Remove { id, keep_links } => remove(context, &server, &id, keep_links)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn token_path(id: &str) -> String {
    format!("/api/tokens/{}", encoded(id))
}

/// Returns the devices and app passwords of `user`, or all that the caller may see, oldest first
/// and optionally filtered by `kind`.
pub fn all_tokens(
    server: &ApiServer,
    user: Option<&str>,
    kind: Option<TokenKind>,
) -> Result<Vec<ApiObject<TokenEntry>>> {
    let query = user
        .map(|user| format!("?user={}", encoded(user)))
        .unwrap_or_default();
    let mut tokens: Vec<ApiObject<TokenEntry>> = server.list(&format!("/api/tokens{query}"))?;
    tokens.retain(|token| kind.is_none_or(|kind| kind == token.entry.kind));
    tokens.sort_by_cached_key(|token| token.entry.created_at.parse::<jiff::Timestamp>().ok());
    Ok(tokens)
}

/// Revokes a device or an app password.
fn remove(context: &CliContext, server: &ApiServer, id: &str, keep_links: bool) -> Result<()> {
    let mut path = token_path(id);
    let mut ended_links = 0;
    if keep_links {
        path += "?keep_links=true";
    } else {
        ended_links = count_links(server, id);
    }
    server.request("DELETE", &path, None)?;

    let mut text = format!("Removed {id}\n");
    if ended_links > 0 {
        text += &format!("Ended {} made with it\n", count(ended_links, "share link"));
    }
    context.show(&json!({ "id": id }), |_: Value| text)
}

/// Returns how many share links end with the token that has this ID or name. An error counts as
/// none, because it must not keep the user from revoking the token.
fn count_links(server: &ApiServer, id: &str) -> u64 {
    let mut tokens = all_tokens(server, None, None).unwrap_or_default();
    tokens.retain(|token| token.entry.id.eq_ignore_ascii_case(id) || token.entry.name == id);
    match &tokens[..] {
        [only] => only.entry.links,
        _ => 0,
    }
}

fn format_created(CreatedAppPassword { entry, token }: &CreatedAppPassword) -> String {
    let mut fields = Fields::default();
    fields.add("User", &entry.user);
    fields.add("Password", format!("{token} (shown only once)"));
    fields.add("Scope", json_name(entry.scopes));
    fields.add("Expires", format_expiry(entry.expires.as_deref()));
    fields.add("ID", &entry.id);
    fields.to_string()
}

fn format_tokens(tokens: &[TokenEntry]) -> String {
    if tokens.is_empty() {
        return "No devices or app passwords. Add an app password with `larder access add`.\n\
                Browsers that are logged in are listed under Devices in the web app.\n"
            .to_owned();
    }

    let mut table = Table::new([
        "ID",
        "Name",
        "User",
        "Kind",
        "Scope",
        "Expires",
        "Last used",
    ]);
    for token in tokens {
        let last_use = match &token.last_used {
            Some(last_used) => format_last_use(last_used),
            None => "never".to_owned(),
        };
        table.add([
            token.id.clone(),
            token.name.clone(),
            token.user.clone(),
            json_name(token.kind),
            json_name(token.scopes),
            format_expiry(token.expires.as_deref()),
            last_use,
        ]);
    }

    let mut text = table.to_string();
    for token in tokens.iter().filter(|token| token.needs_upgrade) {
        text += &format!(
            "{} of {} needs an upgrade, and cannot send its changes until then. Install the \
             server's version of Larder there.\n",
            escape::line(&token.name),
            escape::line(&token.user)
        );
    }
    text
}

fn format_last_use(last_use: &TokenUse) -> String {
    let time = to_local(&last_use.time);
    match &last_use.address {
        Some(address) => format!("{time} from {address}"),
        None => time,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::entry;

    #[test]
    fn token_list_shows_last_use_and_omits_the_secret() {
        let created: CreatedAppPassword = entry(json!({
            "id": "0123",
            "name": "back\u{1b}up",
            "user": "anna",
            "kind": "app",
            "scopes": "read",
            "last_used": null,
            "token": "SECRET",
        }));
        assert_eq!(
            format_created(&created),
            "User      anna\nPassword  SECRET (shown only once)\nScope     read\nExpires   never\n\
             ID        0123\n"
        );
        // Times that are not valid RFC 3339 are shown unchanged.
        let last_used = Some(TokenUse {
            time: "now".into(),
            address: Some([10, 0, 0, 1].into()),
            client: String::new(),
        });
        let token = TokenEntry {
            expires: Some("soon".into()),
            last_used,
            ..created.entry
        };
        assert_eq!(
            format_tokens(&[token]),
            "ID    Name        User  Kind  Scope  Expires  Last used\n\
             0123  back\\x1bup  anna  app   read   soon     now from 10.0.0.1\n"
        );
    }
}
