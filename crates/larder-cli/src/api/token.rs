//! `larder access`: manages what logs in without the password of a user: devices, and app passwords, with
//! which programs log in.

use super::team_server::{Described, ServerOption, TeamServer};
use super::{end, expiry};
use crate::cli::context::CliContext;
use crate::cli::output::{Fields, Table};
use crate::time::local;
use clap::{Args, Subcommand, ValueEnum};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::words::word;
use larder_messages::{CreatedAppPassword, NewAppPassword, Scopes, TokenChange, TokenEntry, TokenUse};
use larder_team::TokenKind;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Manage what logs in without a password: devices and app passwords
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
    /// Create an app password, which is shown only once
    Create {
        /// Name in lists, such as that of the program
        #[arg(default_value = "app password")]
        name: String,
        /// User for whom it acts, and whose name the program logs in with [default: admin, or with --server
        /// the user who is logged in]
        #[arg(long, value_name = "USER")]
        user: Option<String>,
        /// What it allows: read files, write them too, or everything that its user may manage
        #[arg(
            long,
            value_enum,
            value_name = "read|write|admin",
            hide_possible_values = true,
            default_value_t = ScopeArg::Read
        )]
        scope: ScopeArg,
        /// Only project that it opens [default: all of its user's]
        #[arg(long, value_name = "PROJECT")]
        project: Option<String>,
        /// When it ends, such as 90d or 2027-11-20 [default: when it is removed]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
    },
    /// List app passwords and devices, with their last use
    List {
        /// Only those of this user
        #[arg(long, value_name = "USER")]
        user: Option<String>,
    },
    /// Rename an app password or a device
    Rename {
        /// Its id, as shown by `larder access list`
        id: String,
        /// The new name
        name: String,
    },
    /// Remove an app password or a device, which can then no longer log in
    Remove {
        /// Its id, as shown by `larder access list`
        id: String,
    },
}

/// The most that an app password allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ScopeArg {
    /// Read files
    Read,
    /// Read and write files
    Write,
    /// Everything that its user may manage
    Admin,
}

impl AccessArgs {
    /// Lists or changes what can log in without the password of a user.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        match self.command {
            AccessCommand::Create { name, user, scope, project, expires } => {
                let scopes = match scope {
                    ScopeArg::Read => Scopes::Read,
                    ScopeArg::Write => Scopes::Write,
                    ScopeArg::Admin => Scopes::Admin,
                };
                let new =
                    json!(NewAppPassword { name, scopes, project, expires: expiry(expires.as_deref())? });
                let created = server.on_behalf_of(user)?.ask("POST", "/api/tokens", Some(new))?;
                context.show_entry(&created, |token| created_token(&token))?;
            }
            AccessCommand::List { user } => {
                let tokens = all_tokens(&server, user.as_deref(), None)?;
                context.show_entries(&json!(tokens), listed)?;
            }
            AccessCommand::Rename { id, name } => {
                let renamed = server.ask("PATCH", &path(&id), Some(json!(TokenChange { name })))?;
                context.show(&renamed, |_: Value| format!("Renamed {id}\n"))?;
            }
            AccessCommand::Remove { id } => remove(context, &server, &id)?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn path(id: &str) -> String {
    format!("/api/tokens/{}", encoded(id))
}

/// Returns the devices and app passwords of `user`, or all that the caller may see, the oldest first;
/// only those of one `kind` if it is given.
pub(super) fn all_tokens(
    server: &TeamServer,
    user: Option<&str>,
    kind: Option<TokenKind>,
) -> Result<Vec<Described<TokenEntry>>> {
    let query = user.map(|user| format!("?user={}", encoded(user))).unwrap_or_default();
    let mut tokens: Vec<Described<TokenEntry>> = server.list(&format!("/api/tokens{query}"))?;
    tokens.retain(|token| kind.is_none_or(|kind| kind == token.entry.kind));
    tokens.sort_by_cached_key(|token| token.entry.made.parse::<jiff::Timestamp>().ok());
    Ok(tokens)
}

/// Removes a device or an app password.
fn remove(context: &CliContext, server: &TeamServer, id: &str) -> Result<()> {
    server.ask("DELETE", &path(id), None)?;
    context.show(&json!({ "id": id }), |_: Value| format!("Removed {id}\n"))
}

fn created_token(CreatedAppPassword { entry, token }: &CreatedAppPassword) -> String {
    let mut fields = Fields::default();
    fields.add("User", &entry.user);
    fields.add("Password", format!("{token} (shown only now)"));
    fields.add("Scope", word(entry.scopes));
    fields.add("Expires", end(entry.expires.as_deref()));
    fields.add("Id", &entry.id);
    fields.to_string()
}

fn listed(tokens: &[TokenEntry]) -> String {
    if tokens.is_empty() {
        return "No app passwords and no devices: `larder access create` makes an app password\n".to_owned();
    }
    let mut table = Table::new(["Id", "Name", "User", "Kind", "Scope", "Expires", "Last used"]);
    for TokenEntry { id, name, user, kind, scopes, expires, last_used, .. } in tokens {
        let last = last_used.as_ref().map_or_else(|| "never".to_owned(), last_use);
        table.add([
            id.clone(),
            name.clone(),
            user.clone(),
            word(kind),
            word(scopes),
            end(expires.as_deref()),
            last,
        ]);
    }
    table.to_string()
}

fn last_use(last: &TokenUse) -> String {
    let address = last.address.as_ref().map(|address| format!(" from {address}"));
    format!("{}{}", local(&last.time), address.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::team::team_server::entry;

    #[test]
    fn a_token_is_listed_with_its_last_use_and_without_its_secret() {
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
            created_token(&created),
            "User      anna\nPassword  SECRET (shown only now)\nScope     read\nExpires   never\n\
             Id        0123\n"
        );
        // Times that are not in the form of RFC 3339 are shown as they are.
        let last_used =
            Some(TokenUse { time: "now".into(), address: Some([10, 0, 0, 1].into()), client: String::new() });
        let token = TokenEntry { expires: Some("soon".into()), last_used, ..created.entry };
        assert_eq!(
            listed(&[token]),
            "Id    Name        User  Kind  Scope  Expires  Last used\n\
             0123  back\\x1bup  anna  app   read   soon     now from 10.0.0.1\n"
        );
    }
}
