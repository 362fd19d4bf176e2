//! `larder push`: shows a device's unsent changes, and optionally waits for their upload. Handled
//! by `control::status`.

use crate::context::CliContext;
use crate::output::{Fields, count, prefixed, size};
use crate::{device_process, escape, progress, prompt, screen, target, transfer_text};
use clap::Args;
use larder_core::Result;
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::status::{PushResponse, UnsentChanges};
use larder_device::problems::{DeviceProblem, DeviceProblemCode};
use larder_rest_proto::{DeviceFolder, DeviceTransfer, TransferList};
use larder_sync::HeldChanges;
use larder_system::clock::tick;
use larder_system::shell::shell_quote;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Upload pending changes now, and show what is still waiting
#[derive(Args, Debug)]
pub struct PushArgs {
    /// Mount point, or a path in a mounted project [default: the mount that contains the current
    /// directory, or else all mounts]
    path: Option<PathBuf>,
    /// Wait until all changes are uploaded
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait, in seconds
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 3600,
        requires = "wait"
    )]
    timeout: u64,
    /// Upload the changes that are held because this machine has logged in as a new device
    #[arg(long)]
    send_held: bool,
    /// Drop those changes instead, and return their files to the server's state
    #[arg(long, conflicts_with = "send_held")]
    discard_held: bool,
    /// Restore the files that were moved to another project, but have not been uploaded there yet
    #[arg(long)]
    put_back: bool,
}

impl PushArgs {
    /// Uploads pending changes, and prints what remains across all selected projects.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let drives = self.drives(context)?;
        let timeout = if self.wait {
            Duration::from_secs(self.timeout)
        } else {
            Duration::ZERO
        };

        let started = tick();
        let mut combined = PushResponse::default();
        let has_several = drives.len() > 1;
        target::for_each_drive(drives, |(store, dir)| {
            if self.send_held || self.discard_held {
                end_hold(&store, self.discard_held)?;
            }
            if self.put_back {
                progress::send_request(&store, ControlRequest::PutBack)?;
            }
            if self.wait && !context.options.json {
                announce_wait(&store)?;
            }

            while tick().since(started) < timeout && is_sending_local_files(&store)? {
                screen::pause();
            }

            // Use at least 1 ms even after the timeout, because zero means not to wait at all.
            let remaining_ms = timeout
                .saturating_sub(tick().since(started))
                .as_millis()
                .max(1);
            let wait_ms = if self.wait {
                u64::try_from(remaining_ms).unwrap_or(u64::MAX)
            } else {
                0
            };

            let response = progress::send_request(&store, ControlRequest::Push { wait_ms });
            let response = match response {
                Err(error) if has_several => return Err(error.context(dir.display())),
                response => response?,
            };
            combined.add(client::decode(&response)?);
            Ok(())
        })?;
        if self.path.is_none() {
            combined
                .device_problems
                .extend(context.unmounted_problems());
        }

        context.show(&json!(combined), |response: PushResponse| {
            format_response(&response, context.options.verbose)
        })?;

        // Waiting for open files would not help, because a database or a log stays open for days.
        let has_open_files = !combined.unsent.being_written.is_empty();
        let has_local_files = combined.transfers.iter().flat_map(local_uploads).count() > 0;
        let has_skipped_files = self.wait && (has_open_files || has_local_files);
        let has_gaps = combined.device_problems.iter().any(|problem| {
            matches!(
                problem.code,
                DeviceProblemCode::ProjectUnavailable
                    | DeviceProblemCode::NotMounted
                    | DeviceProblemCode::Incomplete
                    | DeviceProblemCode::FolderStopped
            )
        });
        let needs_user = combined.held.is_some() || combined.unsent.project_gone;
        Ok(if needs_user || has_skipped_files || has_gaps {
            ExitCode::FAILURE
        } else {
            ExitCode::SUCCESS
        })
    }

    /// Returns the devices or the project to push, each with the path that names it in messages.
    fn drives(&self, context: &CliContext) -> Result<Vec<(StoreSettings, PathBuf)>> {
        let devices = match &self.path {
            Some(path) => return Ok(vec![(context.store_at(path)?, path.clone())]),
            None if context.options.data.is_some() => {
                return Ok(vec![(context.store()?, PathBuf::new())]);
            }
            // "All changes sent" must also be true of the other projects in the mount.
            None => match target::device_at(Path::new(".")) {
                Ok(data) => vec![(data, PathBuf::new())],
                _ => device_process::selected(context)?,
            },
        };

        let devices = devices.into_iter();
        devices
            .map(|(data, dir)| Ok((context.store_in(Some(data))?, dir)))
            .collect()
    }
}

fn local_uploads(list: &TransferList) -> impl Iterator<Item = &DeviceTransfer> {
    let rows = list.transfers.iter().map(|row| &row.transfer);
    rows.filter(|row| row.is_unsent_local_file())
}

/// Returns true while a file outside the mounts is being uploaded, or waits for its turn.
fn is_sending_local_files(store: &StoreSettings) -> Result<bool> {
    let request = ControlRequest::Transfers { path: None };
    // The push itself reports errors.
    let Ok(Some(response)) = client::send_to_running(store, &request) else {
        return Ok(false);
    };
    let list = client::decode(&response)?;
    Ok(local_uploads(&list).any(|row| row.state.is_running()))
}

/// Sends or discards the held changes of a device or project, if there are any. Asks
/// for confirmation on a terminal.
fn end_hold(store: &StoreSettings, discard: bool) -> Result<()> {
    let response = progress::send_request(store, ControlRequest::Push { wait_ms: 0 })?;
    let Some(held) = client::decode::<PushResponse>(&response)?.held else {
        return Ok(());
    };

    eprint!("{}", held_fields(&held));
    let question = if discard {
        "Discard these changes? This cannot be undone. [y/N] "
    } else {
        "Send these changes? [y/N] "
    };
    if !prompt::is_interactive() || prompt::confirm(question)? {
        progress::send_request(store, ControlRequest::EndHold { discard })?;
        if discard {
            eprintln!("larder: discarded the held changes");
        }
    }
    Ok(())
}

/// Makes the running mounts of the server at `url` notice a new login, and warns about the mounts
/// that now hold changes.
pub fn announce_login(context: &CliContext, url: &str) {
    for (data, dir) in target::devices().unwrap_or_default() {
        // A mount that does not respond notices the login with its next request.
        if target::mirrors(&data, url)
            && let Ok(store) = context.store_in(Some(data))
            && let Ok(Some(response)) =
                client::send_to_running(&store, &ControlRequest::Push { wait_ms: 0 })
            && let Ok(PushResponse { held: Some(_), .. }) = client::decode(&response)
        {
            eprintln!(
                "larder: {} has changes from before this login, and uploads nothing until you \
                 review them with `larder push`",
                escape::line(&dir.to_string_lossy())
            );
        }
    }
}

fn held_fields(held: &HeldChanges) -> Fields {
    let HeldChanges {
        overwritten,
        deleted,
        moved,
        created,
        paths,
    } = held;
    let mut fields = Fields::default();
    fields.add(
        "Held",
        format!("{overwritten} overwritten, {deleted} deleted, {moved} moved, {created} new"),
    );
    fields.add_each("Such as", paths.iter().map(|path| escape::line(path)));
    fields
}

/// Prints what the command is about to wait for.
fn announce_wait(store: &StoreSettings) -> Result<()> {
    let Some(response) = client::send_to_running(store, &ControlRequest::Push { wait_ms: 0 })?
    else {
        return Ok(());
    };
    let UnsentChanges { changes, error, .. } = client::decode::<PushResponse>(&response)?.unsent;
    if changes > 0 {
        let reason = prefixed(": ", error);
        eprintln!(
            "larder: waiting for {}{}",
            count(changes, "change"),
            escape::line(&reason)
        );
    }
    Ok(())
}

/// Adds a field for each local folder. The reason of a problem is left to the list of problems.
pub fn add_folders(fields: &mut Fields, folders: &[DeviceFolder]) {
    for folder in folders {
        let DeviceFolder {
            local_path,
            remote_path,
            ..
        } = folder;
        let state = match folder.next_step {
            Some(_) => folder.state.to_string(),
            None => folder.state_text(),
        };
        fields.add("Folder", format!("{local_path} ({remote_path}): {state}"));
    }
}

fn format_response(response: &PushResponse, verbose: bool) -> String {
    let mut fields = Fields::default();
    if let Some(held) = &response.held {
        fields = held_fields(held);
        fields.add(
            "Next",
            "repeat this command with --send-held, or with --discard-held to lose these changes \
             for good",
        );
    }
    add_changes(&mut fields, &response.unsent, verbose);
    add_folders(&mut fields, &response.unsent.folders);
    fields.add_each("Not stored", response.not_stored.iter().flatten());
    add_device_problems(&mut fields, &response.device_problems);

    let mut table = String::new();
    if let Some(list) = &response.transfers {
        transfer_text::add_totals(&mut fields, list);
        table = transfer_text::table(list, transfer_text::MAX_ROWS);
    }

    if response.unsent.is_all_sent() && response.device_problems.is_empty() {
        let exception = scheduled_exception(&response.unsent);
        format!("All changes sent{exception}\n{fields}{table}")
    } else {
        format!("{fields}{table}")
    }
}

/// Returns the words that follow "all sent". Nothing watches a scheduled folder between its runs.
pub fn scheduled_exception(unsent: &UnsentChanges) -> &'static str {
    if unsent.folders.is_empty() {
        ""
    } else {
        ", except in scheduled folders"
    }
}

/// Adds a device's problems, each with its next step.
pub fn add_device_problems(fields: &mut Fields, problems: &[DeviceProblem]) {
    for problem in problems {
        fields.add("Problem", &problem.summary);
        fields.add("", &problem.next_step);
    }
}

/// Adds fields for unsent changes, and with `verbose`, for the changes since startup.
pub fn add_changes(fields: &mut Fields, unsent: &UnsentChanges, verbose: bool) {
    let UnsentChanges {
        changes,
        being_written,
        error,
        sent_bytes,
        rejected,
        ..
    } = unsent;

    if *changes > 0 {
        let reason = prefixed(": ", error.as_ref());
        fields.add("Not sent", format!("{}{reason}", count(*changes, "change")));
    }
    let open_files = being_written
        .iter()
        .map(|path| shell_quote(path) + ": its latest writes are not sent");
    fields.add_each("Still open", open_files);
    if !being_written.is_empty() {
        fields.add(
            "Next",
            "let the application finish, or run `sync FILE` to send an open file as it is now",
        );
    }

    if verbose {
        fields.add("Sent", format!("{} since startup", size(*sent_bytes)));
    }
    if verbose && *rejected > 0 {
        fields.add(
            "Rejected",
            format!("{} since startup, all resolved", count(*rejected, "change")),
        );
    }
}
