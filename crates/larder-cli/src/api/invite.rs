//! `larder project invite`: manages and accepts invitation links for a project.

use super::api_server::ServerOption;
use super::{RoleArg, parse_expiry};
use crate::context::CliContext;
use crate::output::{Fields, Table, number};
use clap::Subcommand;
use larder_core::Result;
use larder_core::percent::encoded;
use larder_rest_proto::{CreatedInvite, Invite, Membership, NewInvite};
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Subcommands of `larder project invite`.
#[derive(Subcommand, Debug)]
pub(super) enum InviteCommand {
    /// Add an invitation link, which is shown only once
    Add {
        /// Project name or ID [default: your only shared project]
        project: Option<String>,
        /// Role of the people who join: owners manage the project, editors read and write, and
        /// viewers only read
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true,
            default_value_t = RoleArg::Editor
        )]
        role: RoleArg,
        /// When the invitation expires, such as 12h or 2027-11-20 (at most a year) [default: 7d]
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        /// Number of people who can use the invitation (up to 1000)
        #[arg(long, value_name = "N", default_value_t = 1)]
        uses: u32,
    },
    /// List open invitations
    List {
        /// Project name or ID [default: your only shared project]
        project: Option<String>,
    },
    /// Remove an invitation; people who already joined remain members
    Remove {
        /// Project name or ID
        project: String,
        /// Invitation ID, as shown by `larder project invite list`
        id: String,
    },
    /// Accept an invitation as the user who is logged in on this machine
    Accept {
        /// Invitation link, or just the secret at its end
        #[arg(allow_hyphen_values = true)]
        link: String,
    },
}

impl InviteCommand {
    /// Lists, creates, revokes or accepts invitations.
    ///
    /// # Errors
    /// `Invalid` for a malformed time; errors from the requests.
    pub(super) fn run(self, context: &CliContext, server: ServerOption) -> Result<ExitCode> {
        let server = match &self {
            InviteCommand::Accept { link } => {
                let (url, _secret) = split_link(link);
                server.or(url)
            }
            _ => server,
        };
        let server = server.find(context)?;
        let invites_path = |project: Option<String>| -> Result<String> {
            let project = match project {
                Some(project) => project,
                None => server.only_project()?,
            };
            Ok(format!("{}/invites", server.project_api_path(&project)?))
        };

        match self {
            InviteCommand::Add {
                project,
                role,
                expires,
                uses,
            } => {
                let expires = parse_expiry(expires.as_deref())?;
                let body = json!(NewInvite {
                    role: Some(role.into()),
                    expires,
                    uses: Some(uses)
                });
                let mut created = server.request("POST", &invites_path(project)?, Some(body))?;
                let note = server.make_link_absolute(&mut created);
                context.show_entry(&created, |invite| format_created(&invite, note))?;
            }
            InviteCommand::List { project } => {
                let invites = server.list(&invites_path(project)?)?;
                context.show_entries(&Value::Array(invites), format_invites)?;
            }
            InviteCommand::Remove { project, id } => {
                let path = format!("{}/{}", invites_path(Some(project))?, encoded(&id));
                server.request("DELETE", &path, None)?;
                context.print(&format!("Removed {id}"), &json!({ "id": id }));
            }
            InviteCommand::Accept { link } => {
                let (_url, secret) = split_link(&link);
                let path = format!("/api/invites/{}/accept", encoded(secret));
                let joined = server.request("POST", &path, None)?;
                context.show_entry(&joined, |joined: Membership| {
                    let role = joined.role.name();
                    format!("{} is now {role} of {}\n", joined.user, joined.name)
                })?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Splits an invitation link into the server URL, if present, and the secret.
fn split_link(link: &str) -> (Option<&str>, &str) {
    match link.trim().rsplit_once("/invite/") {
        Some(("", secret)) => (None, secret),
        Some((url, secret)) => (Some(url), secret),
        None => (None, link.trim()),
    }
}

fn format_created(
    CreatedInvite { invite, link, .. }: &CreatedInvite,
    note: Option<&str>,
) -> String {
    let server = if link.starts_with('/') {
        "https://HOST:PORT"
    } else {
        ""
    };
    let mut fields = Fields::default();
    fields.add("Link", format!("{server}{link} (shown only once)"));
    fields.add("Role", invite.role.name());
    fields.add("Uses", number(invite.uses.into()));
    fields.add("Expires", to_local(&invite.expires));
    fields.add("ID", &invite.id);
    fields.add_each("Note", note);
    fields.to_string()
}

pub(super) fn format_invites(invites: &[Invite]) -> String {
    if invites.is_empty() {
        return "No invitations. Add one with `larder project invite add`.\n".to_owned();
    }
    let mut table = Table::new(["ID", "Role", "Uses", "Expires", "Created by"]);
    for Invite {
        id,
        role,
        by,
        expires,
        uses,
        ..
    } in invites
    {
        table.add([
            id.clone(),
            role.name().into(),
            number((*uses).into()),
            to_local(expires),
            by.clone(),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::entry;

    #[test]
    fn splits_a_link_into_server_and_secret() {
        for (link, expected) in [
            (
                "https://host:1/invite/SECRET\n",
                (Some("https://host:1"), "SECRET"),
            ),
            ("/invite/SECRET", (None, "SECRET")),
            ("SECRET", (None, "SECRET")),
        ] {
            assert_eq!(split_link(link), expected, "{link:?}");
        }
    }

    #[test]
    fn invitation_list_omits_the_link() {
        let created: CreatedInvite = entry(json!({
            "id": "0123",
            "role": "viewer",
            "by": "anna",
            "expires": "soon",
            "uses": 1000,
            "link": "/invite/SECRET",
        }));
        assert_eq!(
            format_created(&created, None),
            "Link     https://HOST:PORT/invite/SECRET (shown only once)\n\
             Role     viewer\n\
             Uses     1,000\n\
             Expires  soon\n\
             ID       0123\n"
        );
        assert_eq!(
            format_invites(&[created.invite]),
            "ID    Role    Uses   Expires  Created by\n0123  viewer  1,000  soon     anna\n"
        );
    }
}
