//! `larder project member`: manages who sees a project, and what they may do there.

use super::RoleArg;
use super::team_server::TeamServer;
use crate::cli::context::CliContext;
use crate::cli::output::Table;
use crate::time::local;
use clap::Subcommand;
use larder_core::percent::encoded;
use larder_core::{Error, Result, Role};
use larder_messages::{Member, MemberChange, NewMember};
use serde_json::{Value, json};
use std::process::ExitCode;

/// Subcommands of `larder project member`.
#[derive(Subcommand, Debug)]
pub enum MemberCommand {
    /// Add a user to a project
    Add {
        /// Name or id of the project
        project: String,
        /// User name
        user: String,
        /// What the user may do: owners manage the project, editors read and write, viewers only read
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
        /// Name or id of the project
        project: String,
    },
    /// Give a member another role
    Change {
        /// Name or id of the project
        project: String,
        /// User name
        user: String,
        /// What the user may do from now on
        #[arg(long, value_enum, value_name = "owner|editor|viewer", hide_possible_values = true)]
        role: RoleArg,
    },
    /// Remove a member from a project
    Remove {
        /// Name or id of the project
        project: String,
        /// User name
        user: String,
    },
}

impl MemberCommand {
    /// Lists or changes the members of a project of `server`.
    pub fn run(self, context: &CliContext, server: &TeamServer) -> Result<ExitCode> {
        let members =
            |project: &str| -> Result<String> { Ok(format!("{}/members", server.project(project)?)) };
        match self {
            MemberCommand::Add { project, user, role } => {
                let new = json!(NewMember { user: user.clone(), role: role.into() });
                let added = server.ask("POST", &members(&project)?, Some(new))?;
                context.show(&added, |_: Value| format!("Added {user} to {project}\n"))?;
            }
            MemberCommand::List { project } => {
                context.show_entries(&Value::Array(server.list(&members(&project)?)?), listed)?;
            }
            MemberCommand::Change { project, user, role } => {
                let path = format!("{}/{}", members(&project)?, encoded(&user));
                let role = Role::from(role);
                let changed = server.ask("PATCH", &path, Some(json!(MemberChange { role })))?;
                context.show(&changed, |_: Value| format!("{user} is now {} of {project}\n", role.name()))?;
            }
            MemberCommand::Remove { project, user } => {
                let members = members(&project)?;
                // The call also succeeds for others, so that programs can repeat it.
                let all: Vec<Member> = server.list(&members)?;
                if !all.iter().any(|member| member.user == user) {
                    return Err(Error::not_found(format!("{user} is not a member of {project}")));
                }
                server.ask("DELETE", &format!("{members}/{}", encoded(&user)), None)?;
                context.print(&format!("Removed {user} from {project}"), &json!({ "user": user }));
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn listed(members: &[Member]) -> String {
    let mut table = Table::new(["User", "Role", "Joined"]);
    for Member { user, role, joined } in members {
        table.add([user.clone(), role.name().into(), local(joined)]);
    }
    table.to_string()
}
