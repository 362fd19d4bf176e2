//! `larder project member`: manages the members of a project and their roles.

use super::RoleArg;
use super::api_server::{ApiObject, ApiServer};
use super::invite::format_invites;
use crate::context::CliContext;
use crate::output::{self, Table, count};
use clap::Subcommand;
use larder_core::percent::encoded;
use larder_core::{Error, Result, Role};
use larder_rest_proto::{Invite, Member, MemberChange, NewMember};
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Subcommands of `larder project member`.
#[derive(Subcommand, Debug)]
pub enum MemberCommand {
    /// Add a user to a project
    Add {
        /// Project name or ID
        project: String,
        /// User name
        user: String,
        /// Role of the user: owners manage the project, editors read and write, and viewers only
        /// read
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true,
            default_value_t = RoleArg::Editor
        )]
        role: RoleArg,
    },
    /// List the members of a project, and its open invitations
    List {
        /// Project name or ID
        project: String,
    },
    /// Change the role of a member
    ///
    /// Lowering a role also withdraws the open invitations that grant a higher one.
    Change {
        /// Project name or ID
        project: String,
        /// User name
        user: String,
        /// New role of the member
        #[arg(
            long,
            value_enum,
            value_name = "owner|editor|viewer",
            hide_possible_values = true
        )]
        role: RoleArg,
    },
    /// Remove a member from a project
    ///
    /// This also withdraws all open invitations, because the member may hold one.
    Remove {
        /// Project name or ID
        project: String,
        /// User name
        user: String,
    },
}

impl MemberCommand {
    /// Lists or changes the members of a project of `server`.
    pub fn run(self, context: &CliContext, server: &ApiServer) -> Result<ExitCode> {
        let members_path = |project: &str| -> Result<String> {
            Ok(format!("{}/members", server.project_api_path(project)?))
        };
        let invites = |project: &str| -> Result<Vec<Invite>> {
            let path = format!("{}/invites", server.project_api_path(project)?);
            let listed: Vec<ApiObject<Invite>> = server.list(&path)?;
            Ok(listed.into_iter().map(|invite| invite.entry).collect())
        };

        match self {
            MemberCommand::Add {
                project,
                user,
                role,
            } => {
                let body = json!(NewMember {
                    user: user.clone(),
                    role: role.into()
                });
                let added = server.request("POST", &members_path(&project)?, Some(body))?;
                context.show(&added, |_: Value| format!("Added {user} to {project}\n"))?;
            }
            MemberCommand::List { project } => {
                let members = server.list(&members_path(&project)?)?;
                context.show_entries(&Value::Array(members), format_members)?;

                if !context.options.json {
                    let invites = invites(&project)?;
                    if !invites.is_empty() {
                        output::print(&format!(
                            "\nOpen invitations:\n{}",
                            format_invites(&invites)
                        ));
                    }
                }
            }
            MemberCommand::Change {
                project,
                user,
                role,
            } => {
                let path = format!("{}/{}", members_path(&project)?, encoded(&user));
                let role = Role::from(role);
                let invites_before = invites(&project)?.len();
                let changed = server.request("PATCH", &path, Some(json!(MemberChange { role })))?;

                let note = withdrawal_note(invites_before.saturating_sub(invites(&project)?.len()));
                context.show(&changed, |_: Value| {
                    format!("{user} is now {} of {project}{note}\n", role.name())
                })?;
            }
            MemberCommand::Remove { project, user } => {
                let members_path = members_path(&project)?;
                // The DELETE request is idempotent and succeeds for non-members too, so check
                // first.
                let members: Vec<Member> = server.list(&members_path)?;
                let is_member = members
                    .iter()
                    .any(|member| member.user.to_lowercase() == user.to_lowercase());
                if !is_member {
                    return Err(Error::not_found(format!(
                        "{user} is not a member of {project}"
                    )));
                }

                let path = format!("{members_path}/{}", encoded(&user));
                let note = withdrawal_note(invites(&project)?.len());
                server.request("DELETE", &path, None)?;
                context.print(
                    &format!("Removed {user} from {project}{note}"),
                    &json!({ "user": user }),
                );
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns a further line that reports the withdrawn invitations, or nothing if there were none.
fn withdrawal_note(withdrawn: usize) -> String {
    if withdrawn == 0 {
        return String::new();
    }
    format!(
        "\nWithdrew {}; anyone who has yet to join needs a new one",
        count(withdrawn as u64, "open invitation")
    )
}

fn format_members(members: &[Member]) -> String {
    let mut table = Table::new(["User", "Role", "Joined"]);
    for member in members {
        let joined = to_local(&member.joined);
        table.add([member.user.clone(), format_role(member), joined]);
    }
    table.to_string()
}

/// Returns a member's role, and says so if the account is disabled.
pub(super) fn format_role(member: &Member) -> String {
    let state = if member.disabled { ", disabled" } else { "" };
    format!("{}{state}", member.role.name())
}
