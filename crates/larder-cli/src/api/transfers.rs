//! `larder admin transfers`: lists, pauses, resumes or cancels downloads from a server.

use super::api_server::{ApiObject, ApiServer, ServerOption};
use crate::context::CliContext;
use crate::output::{Table, duration, prefixed, size};
use crate::{escape, screen};
use clap::Args;
use larder_core::percent::encoded;
use larder_core::{Error, ErrorKind, Result};
use larder_daemon::control::client::decode;
use larder_rest_proto::words::json_name;
use larder_rest_proto::{Project, TransferAction, TransferChange, TransferEntry};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::process::ExitCode;

/// Maximum number of transfers listed per project.
const MAX_LISTED: usize = 100;

/// List, pause or cancel downloads from a server
#[derive(Args, Debug)]
pub struct TransfersArgs {
    #[command(flatten)]
    server: ServerOption,
    /// Project name or ID [default: all your projects]
    project: Option<String>,
    /// Refresh every second
    #[arg(long)]
    watch: bool,
    /// Pause a transfer
    #[arg(long, value_name = "ID", conflicts_with = "watch")]
    pause: Option<String>,
    /// Resume a paused transfer
    #[arg(long, value_name = "ID", conflicts_with_all = ["watch", "pause"])]
    resume: Option<String>,
    /// Cancel a transfer, keeping the data that was already downloaded
    #[arg(long, value_name = "ID", conflicts_with_all = ["watch", "pause", "resume"])]
    cancel: Option<String>,
}

impl TransfersArgs {
    /// Lists the transfers, once or every second, or changes one transfer.
    ///
    /// # Errors
    /// `NotFound` for an unknown transfer; errors from the requests.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let server = self.server.find(context)?;
        let actions = [
            (TransferAction::Pause, &self.pause),
            (TransferAction::Resume, &self.resume),
            (TransferAction::Cancel, &self.cancel),
        ];
        for (action, id) in actions {
            if let Some(id) = id {
                let changed = self.change(&server, id, action)?;
                let status = json_name(decode::<ApiObject<TransferEntry>>(&changed)?.entry.status);
                context.print(&format!("{id} is {status}"), &changed);
                return Ok(ExitCode::SUCCESS);
            }
        }

        if self.watch {
            let list = || self.list(&server);
            screen::follow(context.options.json, list, |transfers, _| {
                let transfers: Vec<ApiObject<TransferEntry>> = decode(transfers)?;
                Ok(escape::lines(&format_transfers(&transfers)).into_owned())
            })?;
            return Ok(ExitCode::SUCCESS);
        }

        context.show(
            &self.list(&server)?,
            |transfers: Vec<ApiObject<TransferEntry>>| format_transfers(&transfers),
        )?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the names of the projects that the command applies to.
    fn projects(&self, server: &ApiServer) -> Result<Vec<String>> {
        if let Some(project) = &self.project {
            return Ok(vec![project.clone()]);
        }
        let projects: Vec<Project> = server.list("/api/projects")?;
        // Admins can list all projects, but can only access the files of projects that they are a
        // member of.
        let member_of = projects
            .into_iter()
            .filter(|project| project.role.is_some());
        Ok(member_of.map(|project| project.name).collect())
    }

    /// Returns the transfers, newest first, each with its project.
    fn list(&self, server: &ApiServer) -> Result<Value> {
        let mut transfers = Vec::new();
        for project in self.projects(server)? {
            let path = format!("/api/projects/{}/transfers", encoded(&project));
            for mut transfer in server.list_up_to::<ApiObject<TransferEntry>>(&path, MAX_LISTED)? {
                transfer.fields.insert("project".to_owned(), json!(project));
                transfers.push(transfer);
            }
        }
        // Compare only the first 19 characters, which end at the seconds, because such timestamps
        // sort correctly as text. Ties keep the server's order.
        transfers.sort_by_cached_key(|transfer| {
            Reverse(transfer.entry.requested_at.get(..19).map(str::to_owned))
        });
        Ok(json!(transfers))
    }

    /// Applies `action` to the transfer `id`, trying each project in turn.
    fn change(&self, server: &ApiServer, id: &str, action: TransferAction) -> Result<Value> {
        let change = json!(TransferChange::new(action));
        for project in self.projects(server)? {
            let path = format!(
                "/api/projects/{}/transfers/{}",
                encoded(&project),
                encoded(id)
            );
            match server.request("PATCH", &path, Some(change.clone())) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                changed => return changed,
            }
        }
        Err(Error::not_found(format!("there is no transfer {id}"))
            .with_hint("list transfers with `larder admin transfers`"))
    }
}

fn format_transfers(transfers: &[ApiObject<TransferEntry>]) -> String {
    if transfers.is_empty() {
        return "No transfers\n".to_owned();
    }

    let mut table = Table::new(["ID", "State", "Done", "Size", "Speed", "Left", "File"]);
    for transfer in transfers {
        let project = transfer.added_field("project").unwrap_or_default();
        let TransferEntry {
            id,
            path,
            status,
            percent_complete,
            total_bytes,
            error_message,
            progress,
            ..
        } = &transfer.entry;
        let speed = match progress.speed_bytes_per_sec {
            0 => String::new(),
            speed => format!("{}/s", size(speed)),
        };
        let reason = prefixed(": ", error_message.as_ref());

        table.add([
            id.clone(),
            json_name(status).replace('_', " "),
            format!("{percent_complete} %"),
            size(*total_bytes),
            speed,
            progress.eta_seconds.map_or_else(String::new, duration),
            format!("{project}/{path}{reason}"),
        ]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::api_server::object;

    #[test]
    fn transfers_are_listed_with_time_remaining() {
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
        let transfers: [ApiObject<TransferEntry>; 2] = [film, failed].map(object);
        assert_eq!(
            format_transfers(&transfers),
            "ID  State        Done  Size     Speed      Left  File\n\
             7f  in progress  50 %  4.0 MiB  1.0 MiB/s  2 s   home/film\n\
             80  failed       0 %   0 B                       /: no device\n"
        );
        assert_eq!(format_transfers(&[]), "No transfers\n");
    }
}
