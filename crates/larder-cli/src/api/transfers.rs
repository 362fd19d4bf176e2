//! `larder admin transfers`: lists files on their way from a server, and pauses, resumes or cancels one.

use super::team_server::{Described, ServerOption, TeamServer};
use crate::cli::context::CliContext;
use crate::cli::output::{Table, duration, size};
use crate::cli::{escape, screen};
use crate::control::client::decoded;
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use larder_messages::words::word;
use larder_messages::{Project, TransferAction, TransferChange, TransferEntry};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::process::ExitCode;

/// The most transfers of a project that are listed.
const LISTED_MAX: usize = 100;

/// List transfers of files from a server, newest first
#[derive(Args, Debug)]
pub struct TransfersArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Name or id of a project [default: all of yours]
    project: Option<String>,
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    /// Pause a transfer
    #[arg(long, value_name = "ID", conflicts_with = "watch")]
    pause: Option<String>,
    /// Let a paused transfer go on
    #[arg(long, value_name = "ID", conflicts_with_all = ["watch", "pause"])]
    resume: Option<String>,
    /// End a transfer; what has arrived stays
    #[arg(long, value_name = "ID", conflicts_with_all = ["watch", "pause", "resume"])]
    cancel: Option<String>,
}

impl TransfersArgs {
    /// Lists the transfers, once or every second, or changes one.
    ///
    /// # Errors
    /// `NotFound` for an unknown transfer; errors of the calls.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        let orders = [
            (TransferAction::Pause, &self.pause),
            (TransferAction::Resume, &self.resume),
            (TransferAction::Cancel, &self.cancel),
        ];
        for (action, id) in orders {
            if let Some(id) = id {
                let changed = self.change(&server, id, action)?;
                let status = word(decoded::<Described<TransferEntry>>(&changed)?.entry.status);
                context.print(&format!("{id} is {status}"), &changed);
                return Ok(ExitCode::SUCCESS);
            }
        }
        if self.watch {
            let list = || self.list(&server);
            screen::follow(context.common.json, list, |transfers, _| {
                let transfers: Vec<Described<TransferEntry>> = decoded(transfers)?;
                Ok(escape::lines(&listed(&transfers)).into_owned())
            })?;
            return Ok(ExitCode::SUCCESS);
        }
        context.show(&self.list(&server)?, |transfers: Vec<Described<TransferEntry>>| listed(&transfers))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the names of the projects that the command is about.
    fn projects(&self, server: &TeamServer) -> Result<Vec<String>> {
        if let Some(project) = &self.project {
            return Ok(vec![project.clone()]);
        }
        let projects: Vec<Project> = server.list("/api/projects")?;
        // Admins see all projects, but not their files.
        let own = projects.into_iter().filter(|project| project.role.is_some());
        Ok(own.map(|project| project.name).collect())
    }

    /// Returns the transfers, newest first, each with its project.
    fn list(&self, server: &TeamServer) -> Result<Value> {
        let mut all = Vec::new();
        for project in self.projects(server)? {
            let path = format!("/api/projects/{}/transfers", encoded(&project));
            for mut transfer in server.list_up_to::<Described<TransferEntry>>(&path, LISTED_MAX)? {
                transfer.fields.insert("project".to_owned(), json!(project));
                all.push(transfer);
            }
        }
        // Whole seconds sort as text. Those of one second stay in the order of the server.
        all.sort_by_cached_key(|one| Reverse(one.entry.requested_at.get(..19).map(str::to_owned)));
        Ok(json!(all))
    }

    /// Changes the transfer with this id, in whichever project it is.
    fn change(&self, server: &TeamServer, id: &str, action: TransferAction) -> Result<Value> {
        let change = json!(TransferChange::new(action));
        for project in self.projects(server)? {
            let path = format!("/api/projects/{}/transfers/{}", encoded(&project), encoded(id));
            match server.ask("PATCH", &path, Some(change.clone())) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                changed => return changed,
            }
        }
        Err(Error::not_found(format!("there is no transfer {id}"))
            .advise("`larder admin transfers` lists them"))
    }
}

fn listed(transfers: &[Described<TransferEntry>]) -> String {
    if transfers.is_empty() {
        return "No transfers\n".to_owned();
    }
    let mut table = Table::new(["Id", "State", "Done", "Size", "Speed", "Left", "File"]);
    for transfer in transfers {
        let project = transfer.added("project").unwrap_or_default();
        let TransferEntry {
            id, path, status, percent_complete, total_bytes, error_message, progress, ..
        } = &transfer.entry;
        let speed = match progress.speed_bytes_per_sec {
            0 => String::new(),
            speed => format!("{}/s", size(speed)),
        };
        let why = error_message.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        table.add([
            id.clone(),
            word(status).replace('_', " "),
            format!("{percent_complete} %"),
            size(*total_bytes),
            speed,
            progress.eta_seconds.map_or_else(String::new, duration),
            format!("{project}/{path}{why}"),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_are_listed_with_what_is_left() {
        let film = json!({
            "id": "7f",
            "project": "home",
            "path": "film",
            "status": "in_progress",
            "percent_complete": 50,
            "total_bytes": 4 << 20,
            "speed_bytes_per_sec": 1 << 20,
            "eta_seconds": 2,
        });
        let failed = json!({ "id": "80", "status": "failed", "error_message": "no device" });
        let decoded = |one| serde_json::from_value(one).expect("the transfer is valid");
        let transfers: [Described<TransferEntry>; 2] = [film, failed].map(decoded);
        assert_eq!(
            listed(&transfers),
            "Id  State        Done  Size     Speed      Left  File\n\
             7f  in progress  50 %  4.0 MiB  1.0 MiB/s  2 s   home/film\n\
             80  failed       0 %   0 B                       /: no device\n"
        );
        assert_eq!(listed(&[]), "No transfers\n");
    }
}
