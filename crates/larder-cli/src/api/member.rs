//! `larder project member`: manages the members of a project and their roles.

use super::RoleArg;
use super::api_server::ApiServer;
use crate::context::CliContext;
use crate::output::Table;
use clap::Subcommand;
use larder_core::percent::encoded;
use larder_core::{Error, Result, Role};
use larder_rest_proto::{Member, MemberChange, NewMember};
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
    /// List the members of a project
    List {
        /// Project name or ID
        project: String,
    },
    /// Change the role of a member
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
            }
            MemberCommand::Change {
                project,
                user,
                role,
            } => {
                let path = format!("{}/{}", members_path(&project)?, encoded(&user));
                let role = Role::from(role);
                let changed = server.request("PATCH", &path, Some(json!(MemberChange { role })))?;
                context.show(&changed, |_: Value| {
                    format!("{user} is now {} of {project}\n", role.name())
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
                server.request("DELETE", &path, None)?;
                context.print(
                    &format!("Removed {user} from {project}"),
                    &json!({ "user": user }),
                );
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn format_members(members: &[Member]) -> String {
    let mut table = Table::new(["User", "Role", "Joined"]);
    for Member {
        user, role, joined, ..
    } in members
    {
        table.add([user.clone(), role.name().into(), to_local(joined)]);
    }
    table.to_string()
}
