//! `larder project`: manages the projects of a server, each with its own files and members.

use super::member::MemberCommand;
use super::team_server::{ServerOption, TeamServer};
use super::{quota, size_or_none};
use crate::cli::context::CliContext;
use crate::cli::output::{self, Table};
use crate::time::local;
use clap::{Args, Subcommand};
use larder_core::{Error, Result};
use larder_team::HOME;
use serde::Deserialize;
use serde_json::{Value, json};
use std::process::ExitCode;

/// Manage projects, each with its own files and members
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
        /// Its name: at most 100 bytes
        name: String,
        /// User who owns it and pays for its files [default: admin, or with --server the user who is logged
        /// in]
        #[arg(long, value_name = "USER")]
        owner: Option<String>,
        /// Most bytes of its files, such as 50GiB
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// How many days old versions and deleted files are kept [default: as many as in home]
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<u32>,
    },
    /// List projects
    List {
        /// List deleted projects that can be restored
        #[arg(long)]
        deleted: bool,
    },
    /// Change a project
    Change {
        /// Its name or id, as shown by `larder project list`
        project: String,
        /// A new name
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Most bytes of its files, such as 50GiB, or off
        #[arg(long, value_name = "SIZE")]
        quota: Option<String>,
        /// How many days old versions and deleted files are kept, or home for as many as there; a lower
        /// number applies after 7 days
        #[arg(long, value_name = "DAYS")]
        keep_days: Option<String>,
    },
    /// Offer a project to another user, who takes it over with the same command
    Transfer {
        /// Its name or id
        project: String,
        /// The new owner
        user: String,
    },
    /// Delete a project, which can be restored for 30 days
    Remove {
        /// Its name or id
        project: String,
    },
    /// Restore a deleted project
    Restore {
        /// Its name or id, as shown by `larder project list --deleted`
        project: String,
    },
    /// Manage who sees a project, and what they may do there
    #[command(subcommand)]
    Member(MemberCommand),
}

/// A project, as the REST API describes one.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ProjectEntry {
    id: String,
    name: String,
    role: Option<String>,
    payer: Option<String>,
    quota: Option<u64>,
    used: u64,
    members: u64,
    history_purged_at: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DeletionAnswer {
    purged_at: String,
}

impl ProjectArgs {
    /// Lists or changes the projects.
    ///
    /// # Errors
    /// `Invalid` for a size that cannot be parsed; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        let shown = match self.command {
            ProjectCommand::Add { name, owner, quota, keep_days } => {
                let quota = quota.as_deref().map(size_or_none).transpose()?.flatten();
                // Only admins set it.
                let server = if quota.is_some() { server.with_password() } else { server };
                let new = json!({ "name": name, "quota": quota, "history_days": keep_days });
                server.on_behalf_of(owner)?.ask("POST", "/api/projects", Some(new))?
            }
            ProjectCommand::List { deleted } => {
                let query = if deleted { "?deleted=true" } else { "" };
                let projects = Value::Array(server.list(&format!("/api/projects{query}"))?);
                context.show(&projects, |projects: Vec<ProjectEntry>| listed(&projects))?;
                return Ok(ExitCode::SUCCESS);
            }
            ProjectCommand::Change { project, name, quota, keep_days } => {
                let mut change = json!({});
                if let Some(name) = name {
                    change["name"] = json!(name);
                }
                if let Some(quota) = quota {
                    change["quota"] = json!(size_or_none(&quota)?);
                }
                if let Some(days) = keep_days {
                    change["history_days"] = json!(days_or_none(&days)?);
                }
                let answer = server.ask("PATCH", &server.project(&project)?, Some(change))?;
                context.show(&answer, changed)?;
                return Ok(ExitCode::SUCCESS);
            }
            ProjectCommand::Transfer { project, user } => {
                let path = format!("{}/owner", server.project(&project)?);
                let answer = server.ask("POST", &path, Some(json!({ "user": user })))?;
                context.show(&answer, |project: ProjectEntry| transferred(project, &user))?;
                return Ok(ExitCode::SUCCESS);
            }
            ProjectCommand::Remove { project } => {
                remove(context, &server, &project)?;
                return Ok(ExitCode::SUCCESS);
            }
            ProjectCommand::Restore { project } => {
                server.ask("POST", &format!("{}/restore", server.project(&project)?), None)?
            }
            ProjectCommand::Member(command) => return command.run(context, &server),
        };
        context.show(&shown, |project: ProjectEntry| listed(&[project]))?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Parses how many days the history of a project is kept: a number, or `home` for as long as there.
///
/// # Errors
/// `Invalid`.
fn days_or_none(text: &str) -> Result<Option<u32>> {
    if text == HOME {
        return Ok(None);
    }
    text.parse()
        .map(Some)
        .map_err(|_| Error::invalid(format!("invalid number of days {text:?}: expected 90, or {HOME}")))
}

fn remove(context: &CliContext, server: &TeamServer, project: &str) -> Result<()> {
    let deleted = server.ask("DELETE", &server.project(project)?, None)?;
    context.show(&deleted, |DeletionAnswer { purged_at }: DeletionAnswer| {
        format!("Deleted {project}\nUntil {}, `larder project restore` brings it back\n", local(&purged_at))
    })
}

fn changed(project: ProjectEntry) -> String {
    let until = project.history_purged_at.as_deref().map(local);
    let note =
        until.map(|until| format!("Older history is kept until {until}, so that this can be undone\n"));
    format!("{}{}", listed(&[project]), note.unwrap_or_default())
}

fn transferred(project: ProjectEntry, user: &str) -> String {
    let is_offered = project.payer.as_deref() != Some(user);
    let note = is_offered.then(|| format!("{user} can take it over with the same command\n"));
    format!("{}{}", listed(&[project]), note.unwrap_or_default())
}

fn listed(projects: &[ProjectEntry]) -> String {
    if projects.is_empty() {
        return "No projects\n".to_owned();
    }
    let mut table = Table::new(["Name", "Role", "Members", "Used", "Quota", "Paid by", "Id"]);
    for ProjectEntry { id, name, role, payer, quota: quota_bytes, used, members, .. } in projects {
        let [role, payer] = [role, payer].map(|text| text.clone().unwrap_or_else(|| "-".to_owned()));
        let members = output::number(*members);
        let quota = quota(*quota_bytes);
        table.add([name.clone(), role, members, output::size(*used), quota, payer, id.clone()]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let project: ProjectEntry = serde_json::from_value(project).expect("the project is valid");
        assert_eq!(
            listed(&[project, ProjectEntry { name: "home".into(), ..ProjectEntry::default() }]),
            "Name    Role   Members  Used     Quota  Paid by  Id\n\
             photos  owner  2        1.5 KiB  -      anna     p1\n\
             home    -      0        0 B      -      -\n"
        );
        assert_eq!(listed(&[]), "No projects\n");
    }

    #[test]
    fn history_is_kept_for_days_or_as_long_as_in_home() {
        let parsed = |text: &str| days_or_none(text).ok();
        assert_eq!(["90", "0", "home"].map(parsed), [Some(Some(90)), Some(Some(0)), Some(None)]);
        assert_eq!(["", "-1", "off", "90d"].map(parsed), [None; 4]);
    }

    #[test]
    fn an_offered_project_says_how_to_take_it_over() {
        let paid_by = |payer: &str| {
            transferred(ProjectEntry { payer: Some(payer.to_owned()), ..ProjectEntry::default() }, "anna")
        };
        assert!(paid_by("ben").ends_with("\nanna can take it over with the same command\n"));
        assert_eq!(paid_by("anna").lines().count(), 2);
    }

    #[test]
    fn a_shorter_history_says_until_when_it_can_be_undone() {
        let shorter = |at: Option<&str>| {
            changed(ProjectEntry { history_purged_at: at.map(str::to_owned), ..ProjectEntry::default() })
        };
        let note = "Older history is kept until then, so that this can be undone\n";
        assert_eq!(shorter(Some("then")), format!("{}{note}", shorter(None)));
    }
}
