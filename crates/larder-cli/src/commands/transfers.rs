//! `larder transfers`: shows a device's list of transfers, from `control::transfers`.

use super::limit::mode;
use crate::context::CliContext;
use crate::location::Location;
use crate::output::{self, Fields, count};
use crate::target;
use crate::transfer_text::{MAX_ROWS, add_totals, table};
use crate::{device_process, progress, screen};
use clap::Args;
use larder_core::{Error, Result};
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::{ControlRequest, TransferPath};
use larder_daemon::drive::mount_table;
use larder_policy::NetworkMode;
use larder_rest_proto::TransferList;
use larder_system::data_directory::is_device;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show what this device is uploading and downloading
#[derive(Args, Debug)]
pub struct DeviceTransfersArgs {
    /// File or folder, in a mount or anywhere else [default: everything]
    path: Option<PathBuf>,
    /// Keep the list up to date. With --json, print one line for each change
    #[arg(long)]
    watch: bool,
}

impl DeviceTransfersArgs {
    /// Prints the list, once or until the output is closed. In JSON, several devices form an array.
    ///
    /// # Errors
    /// `Unavailable` with `--watch` if the device is not running; errors from [`Selection::new`].
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let selection = Selection::new(context, self.path.as_deref())?;
        selection.check_contains_no_mount()?;
        let Selection { devices, path } = selection;

        let request = ControlRequest::Transfers { path };
        let send = |(store, _): &(StoreSettings, PathBuf)| {
            if self.watch {
                super::status::send_to_server(store, &request)
            } else {
                progress::send_request(store, request.clone())
            }
        };
        let poll = || match &devices[..] {
            [only] => send(only),
            several => several.iter().map(&send).collect(),
        };

        let render = |response: &Value, screen_rows: Option<usize>| -> Result<String> {
            let max_rows = match screen_rows {
                Some(rows) => {
                    let other_rows = format_all(&devices, response, 0)?.lines().count();
                    rows.saturating_sub(other_rows) / devices.len()
                }
                None if context.options.verbose => usize::MAX,
                None => MAX_ROWS,
            };
            format_all(&devices, response, max_rows)
        };

        if self.watch {
            screen::follow_changes(context.options.json, poll, render)?;
        } else if context.options.json {
            output::print(&format!("{}\n", poll()?));
        } else {
            output::print(&render(&poll()?, None)?);
        }
        Ok(ExitCode::SUCCESS)
    }
}

fn format_all(
    devices: &[(StoreSettings, PathBuf)],
    response: &Value,
    max_rows: usize,
) -> Result<String> {
    let Value::Array(lists) = response else {
        return Ok(format_list(&client::decode(response)?, None, max_rows));
    };
    let mut texts = Vec::new();
    for (list, (_, name)) in lists.iter().zip(devices) {
        texts.push(format_list(&client::decode(list)?, Some(name), max_rows));
    }
    Ok(texts.join("\n"))
}

fn format_list(list: &TransferList, drive: Option<&Path>, max_rows: usize) -> String {
    let mut fields = Fields::default();
    fields.add_each("Drive", drive.map(Path::display));
    if list.mode != NetworkMode::Online {
        fields.add("Network", mode(list.mode));
    }
    if list.up.files == 0 && list.unsent_changes > 0 {
        let changes = count(list.unsent_changes, "change");
        fields.add("Not sent", format!("{changes}; see `larder push`"));
    }
    add_totals(&mut fields, list);

    if list.transfers.is_empty() {
        return format!("{fields}No transfers\n");
    }
    format!("{fields}{}", table(list, max_rows))
}

/// The transfers that a PATH argument stands for.
pub struct Selection {
    /// The devices to ask, each with the path that names it in messages.
    pub devices: Vec<(StoreSettings, PathBuf)>,
    /// The file or folder, or `None` for everything.
    pub path: Option<TransferPath>,
}

impl Selection {
    /// Resolves `argument`. A path outside the mounts concerns every device.
    ///
    /// # Errors
    /// `Invalid` for a path in a mount of a local drive, and `NotFound` if there is no device.
    pub fn new(context: &CliContext, argument: Option<&Path>) -> Result<Self> {
        let (sources, path) = match argument {
            None => (device_process::selected(context)?, None),
            Some(argument) => match Location::parse_or_local(argument)? {
                Location::AllProjects(_) => {
                    let device = target::device_at(argument)?;
                    (vec![(device, argument.to_owned())], None)
                }
                Location::Mounted { .. } | Location::Project { .. } => {
                    let (source, found) = target::remote(argument)?;
                    let in_drive = TransferPath::Drive(found.bytes());
                    (vec![(source, argument.to_owned())], Some(in_drive))
                }
                Location::Outside(local) => (
                    device_process::selected(context)?,
                    Some(TransferPath::Local(local)),
                ),
            },
        };

        let mut devices = Vec::new();
        for (source, name) in sources {
            devices.push((context.store_in(Some(source))?, name));
        }
        Ok(Self { devices, path })
    }

    /// Fails for an ordinary folder above a device's mount, which the folder would seem to cover.
    pub fn check_contains_no_mount(&self) -> Result<()> {
        let Some(TransferPath::Local(folder)) = &self.path else {
            return Ok(());
        };
        for mount in mount_table::list()? {
            if mount.dir.starts_with(folder) && is_device(&mount.data()) {
                let (folder, dir) = (folder.display(), mount.dir.display());
                return Err(Error::invalid(format!("{folder} contains the mount {dir}"))
                    .with_hint("give a path inside or beside the mount, or none for everything"));
            }
        }
        Ok(())
    }
}
