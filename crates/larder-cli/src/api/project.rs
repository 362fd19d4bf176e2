//! `larder project`: manages the projects of a server, each with its own files and members.

use super::api_server::{ApiServer, ServerOption};
use super::invite::InviteCommand;
use super::member::MemberCommand;
use super::{format_quota, parse_quota};
use crate::context::CliContext;
use crate::output::{self, Table};
use crate::purge::{collect_garbage, explain_full_disk, format_purged};
use crate::{progress, prompt};
use clap::{Args, Subcommand};
use larder_core::{Error, Result};
use larder_daemon::control::protocol::StoreRequest;
use larder_rest_proto::{DeletedProject, NewOwner, NewProject, Project, ProjectChange};
use larder_system::time::to_local;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Tells an owner what `--member-peers` reveals.
const MEMBER_PEERS_NOTE: &str = "Members' devices download from each other. Any member on the same \
                                 network can find out which files the others have opened, and the \
                                 names and addresses of their devices.\n";

/// Manage projects and their members
#[derive(Args, Debug)]
pub struct ProjectArgs {
    #[command(flatten)]
    server: ServerOption,
    #[command(subcommand)]
    command: ProjectCommand,
}

/// Subcommands of `larder project`.
#[derive(Subcommand, Debug)]
enum ProjectCommand {
    /// Add a project
    Add {
        /// Project name (at most 100 bytes)
        name: String,
        /// Owner of the project, whose quota its files count against [default: the first user, or the
        /// logged-in user with --server]
        #[arg(long, value_name = "USER")]
        owner: Option<String>,
        /// Storage quota, such as 50GiB
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// Number of days to keep earlier versions and deleted files [default: the server's
        /// history-days]
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u32>,
    },
    /// List projects
    List {
        /// List deleted projects that can still be restored
        #[arg(long)]
        deleted: bool,
    },
    /// Change the name, quota, history retention or peers of a project
    Change {
        /// Project name or ID, as shown by `larder project list`
        project: String,
        /// New project name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Storage quota, such as 50GiB, or off
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// Number of days to keep earlier versions and deleted files, or "default" for the server's
        /// history-days. A reduction takes effect after 7 days
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<String>,
        /// Let devices of different members download from each other on a local network. Any member
        /// can then find out which files the others have opened
        #[arg(long, value_name = "BOOL")]
        member_peers: Option<bool>,
    },
    /// Transfer a project to another user, who accepts by running the same command
    Transfer {
        /// Project name or ID
        project: String,
        /// User name of the new owner
        user: String,
    },
    /// Remove a project; it can be restored for 30 days
    Remove {
        /// Project name or ID
        project: String,
    },
    /// Restore a deleted project
    Restore {
        /// Project name or ID, as shown by `larder project list --deleted`
        project: String,
    },
    /// Permanently remove a deleted project to free its space; run this on the server
    Purge {
        /// Project name or ID, as shown by `larder project list --deleted`
        project: String,
    },
    /// Manage the members of a project and their roles
    #[command(subcommand)]
    Member(MemberCommand),
    /// Invite people to a project, even if they have no account yet
    #[command(subcommand)]
    Invite(InviteCommand),
}

impl ProjectArgs {
    /// Lists or changes projects.
    ///
    /// # Errors
    /// `Invalid` for a malformed size; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        // An invitation's link can name its own server.
        if let ProjectCommand::Invite(command) = self.command {
            return command.run(context, self.server);
        }

        let server = self.server.find(context)?;
        match self.command {
            ProjectCommand::Add {
                name,
                owner,
                quota,
                keep_days,
            } => {
                let quota = match quota {
                    Some(text) => parse_quota(&text)?,
                    None => None,
                };
                // Only admins can set a quota.
                let server = if quota.is_some() {
                    server.with_password()
                } else {
                    server
                };

                let body = json!(NewProject {
                    name,
                    quota,
                    history_days: keep_days
                });
                let server = server.on_behalf_of(owner)?;
                let added = server.request("POST", "/api/projects", Some(body))?;
                context.show_entry(&added, |project| format_projects(&[project]))?;
            }
            ProjectCommand::List { deleted } => {
                let path = if deleted {
                    "/api/projects?deleted=true"
                } else {
                    "/api/projects"
                };
                context.show_entries(&Value::Array(server.list(path)?), format_projects)?;
            }
            ProjectCommand::Change {
                project,
                name,
                quota,
                keep_days,
                member_peers,
            } => {
                let quota = quota.as_deref().map(parse_quota).transpose()?;
                let history_days = keep_days.as_deref().map(parse_retention).transpose()?;
                let change = json!(ProjectChange {
                    name,
                    quota,
                    history_days,
                    member_peers,
                    if_version: None
                });

                let path = server.project_api_path(&project)?;
                let changed = server.request("PATCH", &path, Some(change))?;
                context.show_entry(&changed, format_changed)?;
            }
            ProjectCommand::Transfer { project, user } => {
                let path = format!("{}/owner", server.project_api_path(&project)?);
                let response =
                    server.request("POST", &path, Some(json!(NewOwner { user: user.clone() })))?;
                context.show_entry(&response, |project| format_transferred(project, &user))?;
            }
            ProjectCommand::Remove { project } => {
                let deleted =
                    server.request("DELETE", &server.project_api_path(&project)?, None)?;
                context.show_entry(&deleted, |DeletedProject { purged_at }| {
                    let until = to_local(&purged_at);
                    format!(
                        "Removed {project}\nYou can restore it with `larder project restore` until \
                         {until}\n"
                    )
                })?;
            }
            ProjectCommand::Restore { project } => {
                let path = format!("{}/restore", server.project_api_path(&project)?);
                let restored = server.request("POST", &path, None)?;
                context.show_entry(&restored, |project| format_projects(&[project]))?;
            }
            ProjectCommand::Purge { project } => return purge_project(context, &server, &project),
            ProjectCommand::Member(command) => return command.run(context, &server),
            ProjectCommand::Invite(_) => unreachable!("invitations are handled above"),
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Permanently removes the deleted project with this name or ID from the local drive, and frees its
/// space.
fn purge_project(context: &CliContext, server: &ApiServer, name: &str) -> Result<ExitCode> {
    let Some(store) = server.store() else {
        return Err(
            Error::invalid("only the server's operator can purge a project")
                .with_hint("run this command on the server"),
        );
    };

    let hint = "use an ID from `larder project list --deleted`";
    let mut matches: Vec<Project> = server.list("/api/projects?deleted=true")?;
    matches.retain(|project| project.id == name || project.name == name);
    let project = match &matches[..] {
        [only] => only,
        [] => {
            return Err(
                Error::not_found(format!("{name} is not a deleted project")).with_hint(hint)
            );
        }
        several => {
            let message = format!("{} deleted projects are named {name}", several.len());
            return Err(Error::invalid(message).with_hint(hint));
        }
    };

    let question = format!("Permanently remove the project {name}? This cannot be undone. [y/N] ");
    if prompt::is_interactive() && !prompt::confirm(&question)? {
        return Ok(ExitCode::FAILURE);
    }

    let request = StoreRequest::PurgeProject {
        id: project.id.clone(),
    };
    progress::send_request(store, request.into())
        .map_err(|error| explain_full_disk(error, store, "run this command again"))?;
    let freed_bytes = collect_garbage(store)?;
    context.print(
        &format_purged(name, freed_bytes),
        &json!({ "id": project.id, "freed_bytes": freed_bytes }),
    );
    Ok(ExitCode::SUCCESS)
}

/// Parses a project's history retention: a number of days, or `default` for the server's setting.
///
/// # Errors
/// `Invalid` for anything else.
fn parse_retention(text: &str) -> Result<Option<u32>> {
    if text == "default" {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| {
        Error::invalid(format!(
            "invalid number of days {text:?}: expected 90, or default"
        ))
    })
}

fn format_changed(project: Project) -> String {
    let mut text = format_projects(std::slice::from_ref(&project));
    if let Some(purged_at) = &project.history_purged_at {
        let until = to_local(purged_at);
        text += &format!("Older history is kept until {until}, in case you want to undo this\n");
    }
    if project.member_peers {
        text += MEMBER_PEERS_NOTE;
    }
    text
}

fn format_transferred(project: Project, user: &str) -> String {
    let awaits_acceptance = project.payer.as_deref() != Some(user);
    let mut text = format_projects(std::slice::from_ref(&project));
    if awaits_acceptance {
        // The other user sees the project under another name.
        let id = &project.id;
        text += &format!("{user} can accept with `larder project transfer {id} {user}`\n");
    }
    text
}

fn format_projects(projects: &[Project]) -> String {
    if projects.is_empty() {
        return "No projects\n".to_owned();
    }

    let mut table = Table::new(["Name", "Role", "Members", "Used", "Quota", "Paid by", "ID"]);
    for project in projects {
        table.add([
            project.name.clone(),
            super::role(project.role),
            output::number(project.members),
            output::size(project.used),
            format_quota(project.quota),
            project.payer.clone().unwrap_or_else(|| "-".to_owned()),
            project.id.clone(),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::entry;

    #[test]
    fn projects_are_listed_with_their_size() {
        let project = json!({
            "id": "p1",
            "name": "photos",
            "role": "owner",
            "payer": "anna",
            "quota": null,
            "used": 1536,
            "members": 2,
        });
        let project: Project = entry(project);
        assert_eq!(
            format_projects(&[
                project,
                Project {
                    name: "home".into(),
                    ..Project::default()
                }
            ]),
            "Name    Role   Members  Used     Quota  Paid by  ID\n\
             photos  owner  2        1.5 KiB  -      anna     p1\n\
             home    -      0        0 B      -      -\n"
        );
        assert_eq!(format_projects(&[]), "No projects\n");
    }

    #[test]
    fn retention_is_a_number_of_days_or_the_default() {
        let parsed = |text: &str| parse_retention(text).ok();
        assert_eq!(
            ["90", "0", "default"].map(parsed),
            [Some(Some(90)), Some(Some(0)), Some(None)]
        );
        assert_eq!(["", "-1", "off", "90d"].map(parsed), [None; 4]);
    }

    #[test]
    fn pending_transfer_explains_how_to_accept() {
        let paid_by = |payer: &str| {
            format_transferred(
                Project {
                    id: "p1".to_owned(),
                    payer: Some(payer.to_owned()),
                    ..Project::default()
                },
                "anna",
            )
        };
        assert!(
            paid_by("ben").ends_with("\nanna can accept with `larder project transfer p1 anna`\n")
        );
        assert_eq!(paid_by("anna").lines().count(), 2);
    }

    #[test]
    fn reduced_retention_shows_the_undo_deadline() {
        let output_with_deadline = |at: Option<&str>| {
            format_changed(Project {
                history_purged_at: at.map(str::to_owned),
                ..Project::default()
            })
        };
        let note = "Older history is kept until then, in case you want to undo this\n";
        assert_eq!(
            output_with_deadline(Some("then")),
            format!("{}{note}", output_with_deadline(None))
        );
    }
}
