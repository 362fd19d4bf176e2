//! `larder pin`: adds a pin rule, and checks or waits until everything that is pinned is on this
//! machine. Handled by `control::rules` and `control::transfers`.

use crate::commands::push::add_device_problems;
use crate::commands::rules::send_and_print;
use crate::context::CliContext;
use crate::output::Fields;
use crate::target::{follow_symlinks, for_each_drive, remote, split_by_project};
use crate::{device_process, escape, progress, screen, transfer_text};
use clap::{ArgGroup, Args};
use larder_core::Result;
use larder_daemon::config::StoreSettings;
use larder_daemon::control::client;
use larder_daemon::control::protocol::ControlRequest;
use larder_daemon::control::transfers::PinsResponse;
use larder_device::credentials::RegisteredServer;
use larder_device::project_url::device_directory;
use larder_drive::maintenance::TaskProgress;
use larder_rest_proto::PinState;
use larder_system::clock::tick;
use larder_system::data_directory::contains_drive;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::{Child, ExitCode};
use std::time::Duration;

/// How long `--check` waits for a device that is still looking at its files.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Keep a file or folder on this device for offline use
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("action").required(true).multiple(true)))]
pub struct PinArgs {
    /// File or folder in a mount
    #[arg(group = "action")]
    path: Option<PathBuf>,
    /// Check whether the pinned files of all projects are on this device, and exit with status 1
    /// if they are not
    #[arg(long, group = "action", conflicts_with_all = ["path", "wait"])]
    check: bool,
    /// Wait until the pinned files of all projects are on this device
    #[arg(long, group = "action")]
    wait: bool,
    /// Maximum time to wait, in seconds [default: no limit]
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    timeout: Option<u64>,
}

impl PinArgs {
    /// Adds a pin rule and prints all rules. With `--check` or `--wait`, prints whether all pinned
    /// files are on this machine instead.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from applying the change.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        if let Some(path) = &self.path {
            let folders = split_by_project(&follow_symlinks(path)?)?;
            let request = |path| ControlRequest::Pin { path };
            if !self.wait {
                return send_and_print(context, folders, request);
            }
            for_each_drive(folders, |folder| {
                let (source, target) = remote(&folder)?;
                let store = context.store_in(Some(source))?;
                progress::send_request(&store, request(target.bytes())).map(drop)
            })?;
        }

        let bar = progress::Bar::default();
        let response = self.poll(context, &bar);
        bar.clear();

        let response = response?;
        context.show(&json!(response), |response: PinsResponse| {
            format_response(&response)
        })?;
        Ok(if self.is_satisfied(&response) {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    /// Returns true if all pinned files are here. `--wait` also needs the server to confirm that.
    fn is_satisfied(&self, response: &PinsResponse) -> bool {
        response.state.is_settled() && (self.check || response.server_error.is_none())
    }

    /// Asks all devices until their answer is final, or the time is up.
    fn poll(&self, context: &CliContext, bar: &progress::Bar) -> Result<PinsResponse> {
        let mut devices = Device::all(context)?;
        let timeout = if self.check {
            CHECK_TIMEOUT
        } else {
            self.timeout.map_or(Duration::MAX, Duration::from_secs)
        };

        let started = tick();
        let mut refresh = true;
        let mut announced = None;
        loop {
            let mut response = PinsResponse::default();
            for device in &mut devices {
                response.add(device.check(context, refresh)?);
            }
            refresh = false;

            let is_known = response.state != PinState::Checking || response.server_error.is_some();
            let is_final = self.is_satisfied(&response) || (self.check && is_known);
            if is_final || tick().since(started) >= timeout {
                return Ok(response);
            }

            // Explain a wait that may need the user, and again whenever its reason changes.
            let hold = response.down.state.filter(|state| !state.is_running());
            let is_stuck = response.state == PinState::Blocked || response.server_error.is_some();
            let reason = (is_stuck || hold.is_some()).then_some((response.state, hold));
            if reason.is_some() && reason != announced && !context.options.json {
                bar.clear();
                eprint!("{}", escape::lines(&format_response(&response)));
            }
            announced = reason;

            let step = transfer_text::describe(&response.down);
            bar.show(&TaskProgress {
                step: step.unwrap_or_else(|| "Checking".to_owned()),
                done: 0,
                total: 0,
                bytes: false,
            });
            screen::pause();
        }
    }
}

/// A device on this machine.
struct Device {
    store: StoreSettings,
    /// Keeps the process of a drive that is not mounted running.
    _process: Option<Child>,
}

impl Device {
    /// Returns the device in `--data`, or else all devices, whether or not they are running.
    fn all(context: &CliContext) -> Result<Vec<Self>> {
        let selected = device_process::selected(context)?.into_iter();
        let mut directories: BTreeSet<_> = selected.map(|(data, _)| data).collect();
        if context.options.data.is_none() {
            for url in RegisteredServer::registered_urls() {
                if let Some(data) = device_directory(&RegisteredServer::load(&url)?)
                    && contains_drive(&data)
                {
                    directories.insert(data.canonicalize().unwrap_or(data));
                }
            }
        }

        let mut devices = Vec::new();
        for data in directories {
            devices.push(Self {
                store: context.store_in(Some(data))?,
                _process: None,
            });
        }
        Ok(devices)
    }

    fn check(&mut self, context: &CliContext, refresh: bool) -> Result<PinsResponse> {
        let response = device_process::reach(context, &self.store, |started| {
            if started.is_some() {
                self._process = started;
            }
            client::send_to_running(&self.store, &ControlRequest::CheckPins { refresh })
        })?;
        client::decode(&response)
    }
}

fn format_response(response: &PinsResponse) -> String {
    let headline = match response.state {
        PinState::None => "Nothing is pinned",
        PinState::Complete if response.server_error.is_some() => {
            "All pinned files are on this device, but the server may have newer ones"
        }
        PinState::Complete => "All pinned files are on this device",
        PinState::Checking => "Some pinned folders have not been checked yet",
        PinState::Fetching | PinState::Blocked => "Some pinned files are not on this device yet",
    };

    let mut fields = Fields::default();
    fields.add_each("Fetching", transfer_text::describe(&response.down));
    fields.add_each("Offline", &response.server_error);
    add_device_problems(&mut fields, &response.problems);
    format!("{headline}\n{fields}")
}
