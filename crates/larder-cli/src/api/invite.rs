//! `larder invite`: invites people to a project by a link, and accepts such an invitation.

use super::team_server::ServerOption;
use super::{RoleArg, expiry};
use crate::cli::context::CliContext;
use crate::cli::output::{Fields, Table, number};
use crate::time::local;
use clap::{Args, Subcommand};
use larder_core::Result;
use larder_core::percent::encoded;
use larder_messages::{CreatedInvite, Invite, Membership, NewInvite};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Invite people to a project, also without an account
#[derive(Args, Debug)]
pub struct InviteArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: InviteCommand,
}

/// Subcommands of `larder invite`.
#[derive(Subcommand, Debug)]
enum InviteCommand {
    /// Make an invitation, whose link is shown only once
    Create {
        /// Name or id of the project [default: the only one]
        project: Option<String>,
        /// What those who join may do: owners manage the project, editors read and write, viewers only read
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true,
            default_value_t = RoleArg::Editor
        )]
        role: RoleArg,
        /// When it ends, such as 12h or 2027-11-20, within a year [default: in 7 days]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        /// How many people can join with it, up to 1000
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
    },
    /// List the invitations that can still be accepted
    List {
        /// Name or id of the project [default: the only one]
        project: Option<String>,
    },
    /// End an invitation; those who have joined stay members
    Revoke {
        /// Name or id of the project
        project: String,
        /// Its id, as shown by `larder invite list`
        id: String,
    },
    /// Join a project with the account that is logged in on this machine
    Accept {
        /// The link of the invitation, or the secret at its end
        #[arg(allow_hyphen_values = true)]
        link: String,
    },
}

impl InviteArgs {
    /// Lists or changes the invitations to a project, or accepts one.
    ///
    /// # Errors
    /// `Invalid` for a time that cannot be parsed; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let Self { server, command } = self;
        let server = match &command {
            InviteCommand::Accept { link } => server.or(parts(link).0),
            _ => server,
        };
        let server = server.find(context)?;
        let invites = |project: Option<String>| -> Result<String> {
            let project = project.map_or_else(|| server.only_project(), Ok)?;
            Ok(format!("{}/invites", server.project(&project)?))
        };
        match command {
            InviteCommand::Create { project, role, expires, uses } => {
                let expires = expiry(expires.as_deref())?;
                let new = json!(NewInvite { role: Some(role.into()), expires, uses: Some(uses) });
                let mut created = server.ask("POST", &invites(project)?, Some(new))?;
                let note = server.complete_link(&mut created);
                context.show_entry(&created, |invite| created_invite(&invite, note))?;
            }
            InviteCommand::List { project } => {
                context.show_entries(&Value::Array(server.list(&invites(project)?)?), listed)?;
            }
            InviteCommand::Revoke { project, id } => {
                server.ask("DELETE", &format!("{}/{}", invites(Some(project))?, encoded(&id)), None)?;
                context.print(&format!("Removed {id}"), &json!({ "id": id }));
            }
            InviteCommand::Accept { link } => {
                let path = format!("/api/invites/{}/accept", encoded(parts(&link).1));
                let joined = server.ask("POST", &path, None)?;
                context.show_entry(&joined, |Membership { user, name, role, .. }| {
                    format!("{user} is now {} of {name}\n", role.name())
                })?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the URL of the server in a link, if it has one, and the secret of the invitation.
fn parts(link: &str) -> (Option<&str>, &str) {
    match link.trim().rsplit_once("/invite/") {
        Some((url, secret)) => (Some(url).filter(|url| !url.is_empty()), secret),
        None => (None, link.trim()),
    }
}

fn created_invite(CreatedInvite { invite, link, .. }: &CreatedInvite, note: Option<&str>) -> String {
    let server = if link.starts_with('/') { "https://HOST:PORT" } else { "" };
    let mut fields = Fields::default();
    fields.add("Link", format!("{server}{link} (shown only now)"));
    fields.add("Role", invite.role.name());
    fields.add("Uses", number(invite.uses.into()));
    fields.add("Expires", local(&invite.expires));
    fields.add("Id", &invite.id);
    fields.add_each("Note", note);
    fields.to_string()
}

fn listed(invites: &[Invite]) -> String {
    if invites.is_empty() {
        return "No invitations: `larder invite create` makes one\n".to_owned();
    }
    let mut table = Table::new(["Id", "Role", "Uses", "Expires", "Made by"]);
    for Invite { id, role, by, expires, uses, .. } in invites {
        table.add([id.clone(), role.name().into(), number((*uses).into()), local(expires), by.clone()]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::team::team_server::entry;

    #[test]
    fn a_link_names_its_server() {
        for (link, expected) in [
            ("https://host:1/invite/SECRET\n", (Some("https://host:1"), "SECRET")),
            ("/invite/SECRET", (None, "SECRET")),
            ("SECRET", (None, "SECRET")),
        ] {
            assert_eq!(parts(link), expected, "{link:?}");
        }
    }

    #[test]
    fn an_invitation_is_listed_without_its_link() {
        let created: CreatedInvite = entry(json!({
            "id": "0123",
            "role": "viewer",
            "by": "anna",
            "expires": "soon",
            "uses": 1000,
            "link": "/invite/SECRET",
        }));
        assert_eq!(
            created_invite(&created, None),
            "Link     https://HOST:PORT/invite/SECRET (shown only now)\nRole     viewer\nUses     1,000\n\
             Expires  soon\nId       0123\n"
        );
        assert_eq!(
            listed(&[created.invite]),
            "Id    Role    Uses   Expires  Made by\n0123  viewer  1,000  soon     anna\n"
        );
    }
}
