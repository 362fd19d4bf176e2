//! `larder limit`: shows or changes bandwidth limits and the network mode. Handled by
//! `control::limits`, even if no server is running.

use crate::context::CliContext;
use crate::output::{self, Fields};
use crate::{device_process, escape, progress, target};
use clap::{Args, ValueEnum};
use larder_bandwidth::accounts::LimitTarget;
use larder_bandwidth::limit_table::{LimitTexts, ModeChoice};
use larder_core::{Result, existing};
use larder_daemon::control::limits::LimitsResponse;
use larder_daemon::control::protocol::ControlRequest;
use larder_policy::NetworkMode;
use larder_system::data_directory::is_device;
use larder_system::paths::is_set_up;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show or change the bandwidth limits of a server or a mount
#[derive(Args, Debug)]
pub struct LimitArgs {
    /// Mount point of a server. Its limits cover all its projects [default: the drive in --data,
    /// or else every mounted server]
    mount: Option<PathBuf>,
    /// Download limit (server to devices), such as 2MiB/s or off. It can include a schedule:
    /// `2MiB/s mon-fri 08:00-18:00` or `08:00,2M 18:00,off`. A server's default is auto: what it
    /// sends to the internet slows down when that delays other traffic
    #[arg(long, value_name = "RATE", help_heading = "Limits")]
    down: Option<String>,
    /// Upload limit (devices to server), in the same format. With 0, a device uploads nothing
    /// during --window. A device's default is auto: its uploads slow down when they delay other
    /// traffic, as they do under any limit except off
    #[arg(long, value_name = "RATE", help_heading = "Limits")]
    up: Option<String>,
    /// Combined limit for both directions, in the same format
    #[arg(long, value_name = "RATE", conflicts_with_all = ["user", "device"])]
    #[arg(help_heading = "Limits")]
    total: Option<String>,
    /// Apply the limits only during these local times, such as "mon-fri 08:00-18:00" [default:
    /// always]
    #[arg(long, value_name = "TIMES", help_heading = "Limits")]
    window: Option<String>,
    /// Whether the limits of the whole server also apply within its local network
    #[arg(long, value_name = "MODE", conflicts_with_all = ["mount", "user", "device"])]
    #[arg(help_heading = "Scope (on a server)")]
    lan: Option<LanMode>,
    /// Set the limit for this user, across all their devices
    #[arg(long, value_name = "NAME", conflicts_with_all = ["mount", "device"])]
    #[arg(help_heading = "Scope (on a server)")]
    user: Option<String>,
    /// Set the limit for this device, as shown by `larder access list`
    #[arg(long, value_name = "ID", conflicts_with = "mount")]
    #[arg(help_heading = "Scope (on a server)")]
    device: Option<String>,
    /// Download only what applications read. Background fetches stop, and changes are queued
    #[arg(long, conflicts_with_all = ["online", "user", "device"])]
    #[arg(help_heading = "Network mode")]
    metered: bool,
    /// Transfer everything, even if the desktop says that the network is metered
    #[arg(long, conflicts_with_all = ["user", "device"], help_heading = "Network mode")]
    online: bool,
    /// Return to the default: metered if the desktop says that the network is, and otherwise online
    #[arg(long, conflicts_with_all = ["metered", "online", "user", "device"])]
    #[arg(help_heading = "Network mode")]
    auto: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LanMode {
    Limited,
    Exempt,
}

impl LimitArgs {
    /// Shows or changes the limits of a drive, one mount, or all remote mounts.
    ///
    /// # Errors
    /// `Invalid` if the path is not in a remote mount; errors from the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let network_mode = self.network_mode();

        let own_data = context.store()?.data;
        let mut sources = match &self.mount {
            Some(mount) => match context.drive_at(mount)? {
                Some(data) if is_device(&data) => vec![data],
                _ => vec![target::device_at(mount)?],
            },
            None if network_mode.is_none() && is_set_up(&own_data) => vec![own_data],
            None => {
                let devices = device_process::selected(context)?;
                devices.into_iter().map(|(data, _)| data).collect()
            }
        };

        let has_no_arguments = self.has_no_arguments();
        let account = self
            .user
            .map(LimitTarget::User)
            .or(self.device.map(LimitTarget::Device));
        let limits = LimitTexts {
            down: self.down,
            up: self.up,
            total: self.total,
            window: self.window,
            is_own: false,
        };

        let request = ControlRequest::Limit {
            who: account,
            limits,
            exempts_lan: self.lan.map(|lan| lan == LanMode::Exempt),
            link: network_mode,
        };

        let mounts = existing(target::devices())?.unwrap_or_default();
        // Without arguments, also show the limits of all mounted projects. Skip this with `--json`,
        // because scripts expect the limits of a single drive.
        if has_no_arguments && context.options.data.is_none() && !context.options.json {
            let others = mounts
                .iter()
                .map(|(data, _)| data)
                .filter(|data| !sources.contains(data));
            let others: Vec<PathBuf> = others.cloned().collect();
            sources.extend(others);
        }

        let has_several = sources.len() > 1;
        let mut separator = "";
        // Continue after a failure, so that a change such as `--metered` reaches the other mounts.
        target::for_each_drive(sources, |source| {
            let mount = mounts
                .iter()
                .find(|(data, _)| *data == source)
                .map(|(_, dir)| dir);
            let location = mount.unwrap_or(&source).display().to_string();
            let store = context.store_in(Some(source.clone()))?;
            let mut response = match progress::send_request(&store, request.clone()) {
                Err(error) if has_several => return Err(error.context(&location)),
                response => response?,
            };

            if has_several && !context.options.json {
                output::print(&format!("{separator}{}\n", escape::line(&location)));
                separator = "\n";
            }
            if let (Some(fields), Some(dir)) = (response.as_object_mut(), mount) {
                fields.insert("mount".to_owned(), dir.display().to_string().into());
            }
            context.show(&response, |limits: LimitsResponse| format_limits(&limits))
        })?;
        Ok(ExitCode::SUCCESS)
    }

    fn network_mode(&self) -> Option<ModeChoice> {
        if self.metered {
            Some(ModeChoice::Metered)
        } else if self.online {
            Some(ModeChoice::Online)
        } else if self.auto {
            Some(ModeChoice::Auto)
        } else {
            None
        }
    }

    /// Returns true if the command has no arguments, and so shows all limits.
    fn has_no_arguments(&self) -> bool {
        let texts = [
            &self.down,
            &self.up,
            &self.total,
            &self.window,
            &self.user,
            &self.device,
        ];
        let has_mode = self.network_mode().is_some() || self.lan.is_some();
        self.mount.is_none() && !has_mode && texts.into_iter().all(Option::is_none)
    }
}

fn format_limits(limits: &LimitsResponse) -> String {
    let mut fields = Fields::default();
    for (label, limit, now) in directions(limits) {
        fields.add(label, with_rate(limit, now));
    }
    if limits.exempts_lan {
        fields.add("LAN", "exempt from these limits");
    }
    add_server_limits(&mut fields, limits);
    let users = limits
        .users
        .iter()
        .map(|(name, limits)| (format!("User {name}"), limits));
    let devices = limits
        .devices
        .iter()
        .map(|(id, limits)| (format!("Device {id}"), limits));
    for (label, limits) in users.chain(devices) {
        fields.add(&label, summary(limits).unwrap_or_else(|| "off".to_owned()));
    }
    if let Some(link) = limits.link {
        fields.add("Network", mode(link));
    }
    fields.add_each("Server", &limits.server_error);
    fields.to_string()
}

/// Adds the limits that apply to a device beside its own, and that the device cannot lift.
pub fn add_server_limits(fields: &mut Fields, limits: &LimitsResponse) {
    for (record, source) in [
        (&limits.admin, "set by an admin"),
        (&limits.account, "for all your devices together"),
    ] {
        let Some(record) = record else { continue };
        let mut rates = Vec::new();
        for (direction, limit) in [("down", &record.down), ("up", &record.up)] {
            if let Some(limit) = limit
                && limit != "off"
            {
                let zone = if limit.contains(':') {
                    " server time"
                } else {
                    ""
                };
                rates.push(format!("{direction} {limit}{zone}"));
            }
        }
        fields.add("At most", format!("{} ({source})", rates.join(", ")));
    }
}

/// Returns the label, the configured limit and the current rate for each direction.
fn directions(limits: &LimitsResponse) -> [(&'static str, &str, &str); 3] {
    [
        ("Down", &limits.down, &limits.down_now),
        ("Up", &limits.up, &limits.up_now),
        ("Total", &limits.total, &limits.total_now),
    ]
}

/// Formats a limit as configured, adding the current rate if the limit has a schedule.
fn with_rate(limit: &str, current: &str) -> String {
    let has_schedule = limit.contains([' ', ',']);
    if !has_schedule {
        return limit.to_owned();
    }
    match current {
        // Avoid "currently off", which would suggest that transfers are stopped.
        "off" => format!("{limit} (currently unlimited)"),
        "0" => format!("{limit} (currently paused)"),
        _ => format!("{limit} (currently {current})"),
    }
}

/// Summarizes the configured limits in one line, or returns `None` if there are none.
pub fn summary(limits: &LimitsResponse) -> Option<String> {
    let mut configured = Vec::new();
    for (label, limit, now) in directions(limits) {
        if !matches!(limit, "" | "off" | "auto") {
            configured.push(format!(
                "{} {}",
                label.to_lowercase(),
                with_rate(limit, now)
            ));
        }
    }
    if configured.is_empty() {
        None
    } else if limits.exempts_lan {
        Some(configured.join(", ") + ", except on the LAN")
    } else {
        Some(configured.join(", "))
    }
}

/// Describes a network mode.
pub fn mode(link: NetworkMode) -> &'static str {
    match link {
        NetworkMode::Online => "online",
        NetworkMode::Metered => {
            "metered, downloading only what applications read; change with `larder limit \
             --online` or `--auto`"
        }
        NetworkMode::Paused => "paused, only cached files can be read; undo with `larder resume`",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn limits_and_names_are_shown_as_typed() {
        let typed = |down: &str, now: &str| LimitsResponse {
            down: down.into(),
            down_now: now.into(),
            up: "off".into(),
            total: "off".into(),
            ..LimitsResponse::default()
        };
        let limits = LimitsResponse {
            users: BTreeMap::from([("anna_b".to_owned(), typed("1M", "1MiB/s"))]),
            link: Some(NetworkMode::Online),
            server_error: Some("https://h cannot be reached".to_owned()),
            ..typed("2M mon-fri 08:00-18:00", "off")
        };
        assert_eq!(
            format_limits(&limits),
            "Down         2M mon-fri 08:00-18:00 (currently unlimited)\n\
             Up           off\n\
             Total        off\n\
             User anna_b  down 1M\n\
             Network      online\n\
             Server       https://h cannot be reached\n"
        );
        assert_eq!(summary(&typed("off", "off")), None);
        let paused = "down 0 mon-fri 08:00-18:00 (currently paused)";
        assert_eq!(
            summary(&typed("0 mon-fri 08:00-18:00", "0")).as_deref(),
            Some(paused)
        );
    }
}
