//! `larder project`: manages the projects of a server, each with its own files and members.

use super::member::MemberCommand;
use super::team_server::ServerOption;
use super::{quota, size_or_none};
use crate::cli::context::CliContext;
use crate::cli::output::{self, Table};
use crate::time::local;
use clap::{Args, Subcommand};
use larder_core::{Error, Result};
use larder_messages::{DeletedProject, NewOwner, NewProject, Project, ProjectChange};
use larder_team::HOME;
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

impl ProjectArgs {
    /// Lists or changes the projects.
    ///
    /// # Errors
    /// `Invalid` for a size that cannot be parsed; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        match self.command {
            ProjectCommand::Add { name, owner, quota, keep_days } => {
                let quota = quota.as_deref().map(size_or_none).transpose()?.flatten();
                // Only admins set it.
                let server = if quota.is_some() { server.with_password() } else { server };
                let new = json!(NewProject { name, quota, history_days: keep_days });
                let added = server.on_behalf_of(owner)?.ask("POST", "/api/projects", Some(new))?;
                context.show_entry(&added, |project| listed(&[project]))?;
            }
            ProjectCommand::List { deleted } => {
                let path = if deleted { "/api/projects?deleted=true" } else { "/api/projects" };
                context.show_entries(&Value::Array(server.list(path)?), listed)?;
            }
            ProjectCommand::Change { project, name, quota, keep_days } => {
                let quota = quota.as_deref().map(size_or_none).transpose()?;
                let history_days = keep_days.as_deref().map(days_or_none).transpose()?;
                let change = json!(ProjectChange { name, quota, history_days, if_version: None });
                context
                    .show_entry(&server.ask("PATCH", &server.project(&project)?, Some(change))?, changed)?;
            }
            ProjectCommand::Transfer { project, user } => {
                let path = format!("{}/owner", server.project(&project)?);
                let answer = server.ask("POST", &path, Some(json!(NewOwner { user: user.clone() })))?;
                context.show_entry(&answer, |project| transferred(project, &user))?;
            }
            ProjectCommand::Remove { project } => {
                let deleted = server.ask("DELETE", &server.project(&project)?, None)?;
                context.show_entry(&deleted, |DeletedProject { purged_at }| {
                    let until = local(&purged_at);
                    format!("Deleted {project}\nUntil {until}, `larder project restore` brings it back\n")
                })?;
            }
            ProjectCommand::Restore { project } => {
                let restored = server.ask("POST", &format!("{}/restore", server.project(&project)?), None)?;
                context.show_entry(&restored, |project| listed(&[project]))?;
            }
            ProjectCommand::Member(command) => return command.run(context, &server),
        }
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

fn changed(project: Project) -> String {
    let until = project.history_purged_at.as_deref().map(local);
    let note =
        until.map(|until| format!("Older history is kept until {until}, so that this can be undone\n"));
    format!("{}{}", listed(&[project]), note.unwrap_or_default())
}

fn transferred(project: Project, user: &str) -> String {
    let is_offered = project.payer.as_deref() != Some(user);
    let note = is_offered.then(|| format!("{user} can take it over with the same command\n"));
    format!("{}{}", listed(&[project]), note.unwrap_or_default())
}

fn listed(projects: &[Project]) -> String {
    if projects.is_empty() {
        return "No projects\n".to_owned();
    }
    let mut table = Table::new(["Name", "Role", "Members", "Used", "Quota", "Paid by", "Id"]);
    for Project { id, name, role, payer, quota: quota_bytes, used, members, .. } in projects {
        let payer = payer.clone().unwrap_or_else(|| "-".to_owned());
        let [members, used] = [output::number(*members), output::size(*used)];
        table.add([name.clone(), super::role(*role), members, used, quota(*quota_bytes), payer, id.clone()]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::team::team_server::entry;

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
            listed(&[project, Project { name: "home".into(), ..Project::default() }]),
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
            transferred(Project { payer: Some(payer.to_owned()), ..Project::default() }, "anna")
        };
        assert!(paid_by("ben").ends_with("\nanna can take it over with the same command\n"));
        assert_eq!(paid_by("anna").lines().count(), 2);
    }

    #[test]
    fn a_shorter_history_says_until_when_it_can_be_undone() {
        let shorter = |at: Option<&str>| {
            changed(Project { history_purged_at: at.map(str::to_owned), ..Project::default() })
        };
        let note = "Older history is kept until then, so that this can be undone\n";
        assert_eq!(shorter(Some("then")), format!("{}{note}", shorter(None)));
    }
}
