//! `larder limit`: shows or changes bandwidth limits and the network mode. `control::limits` answers it, also
//! without a running server.

use crate::cli::context::CliContext;
use crate::cli::output::{self, Fields};
use crate::cli::{escape, progress, target};
use crate::control::limits::LimitsAnswer;
use crate::control::protocol::ControlRequest;
use clap::Args;
use larder_core::{Result, existing};
use larder_http::bandwidth::accounts::LimitedAccount;
use larder_http::bandwidth::limit_table::LimitTexts;
use larder_policy::NetworkMode;
use std::path::PathBuf;
use std::process::ExitCode;

/// Show or change bandwidth limits of a server or a mount
#[derive(Args, Debug)]
pub struct LimitArgs {
    /// Mount of a server's project [default: the drive in --data, else all mounts of servers' projects]
    mount: Option<PathBuf>,
    /// Limit from the server to devices: 2MiB/s or off, also with times: "2MiB/s mon-fri 08:00-18:00"
    /// or "08:00,2M 18:00,off"
    #[arg(long, value_name = "RATE")]
    down: Option<String>,
    /// Limit from devices to the server, in the same form. With 0, a device sends nothing at the times of
    /// --window
    #[arg(long, value_name = "RATE")]
    up: Option<String>,
    /// Limit for both directions together, in the same form
    #[arg(long, value_name = "RATE", conflicts_with_all = ["user", "device"])]
    total: Option<String>,
    /// Times at which the given limits apply, such as "mon-fri 08:00-18:00" in local time [default: always]
    #[arg(long, value_name = "TIMES")]
    window: Option<String>,
    /// Limit this user of the server, on all devices together
    #[arg(long, value_name = "NAME", conflicts_with_all = ["mount", "device"])]
    user: Option<String>,
    /// Limit this device of the server, by its id as shown by `larder access list`
    #[arg(long, value_name = "ID", conflicts_with = "mount")]
    device: Option<String>,
    /// Stop all traffic with the server: only local data can be read, and changes wait
    #[arg(long, conflicts_with_all = ["metered", "online", "user", "device"])]
    offline: bool,
    /// Transfer only what programs read: no background fetches, and changes wait
    #[arg(long, conflicts_with_all = ["online", "user", "device"])]
    metered: bool,
    /// End --offline or --metered
    #[arg(long, conflicts_with_all = ["user", "device"])]
    online: bool,
}

impl LimitArgs {
    /// Shows or changes limits of a drive, of a mount, or of all mounts of servers' projects.
    ///
    /// # Errors
    /// `Invalid` for a path outside of all mounts of servers' projects; errors of the request.
    pub fn run(self, context: &CliContext) -> Result<ExitCode> {
        let modes = [
            (self.offline, NetworkMode::Offline),
            (self.metered, NetworkMode::Metered),
            (self.online, NetworkMode::Online),
        ];
        let link = modes.into_iter().find_map(|(is_given, mode)| is_given.then_some(mode));
        let mut sources = match &self.mount {
            Some(mount) => vec![target::remote(mount)?.0],
            None => context.sources(link.is_some())?,
        };
        let is_plain = self.is_plain();
        let who = self.user.map(LimitedAccount::User).or(self.device.map(LimitedAccount::Device));
        let limits = LimitTexts {
            down: self.down,
            up: self.up,
            total: self.total,
            window: self.window,
            is_own: false,
        };
        let request = ControlRequest::Limit { who, limits, link };
        let mounts = existing(target::remotes())?.unwrap_or_default();
        // Scripts expect the limits of one drive.
        if is_plain && context.common.data.is_none() && !context.common.json {
            let others = mounts.iter().map(|(data, _)| data).filter(|data| !sources.contains(data));
            let others: Vec<PathBuf> = others.cloned().collect();
            sources.extend(others);
        }
        let are_several = sources.len() > 1;
        let mut space = "";
        // A device must not stay online in part.
        target::for_each_drive(sources, |source| {
            let mount = mounts.iter().find(|(data, _)| *data == source).map(|(_, dir)| dir);
            let place = mount.unwrap_or(&source).display().to_string();
            let store = context.store_in(Some(source))?;
            let answer = progress::ask(&store, request.clone());
            let mut answer = answer.map_err(|error| if are_several { error.about(&place) } else { error })?;
            if are_several && !context.common.json {
                output::print(&format!("{space}{}\n", escape::line(&place)));
                space = "\n";
            }
            if let Some((fields, dir)) = answer.as_object_mut().zip(mount) {
                fields.insert("mount".to_owned(), dir.display().to_string().into());
            }
            context.show(&answer, |limits: LimitsAnswer| text(&limits))
        })?;
        Ok(ExitCode::SUCCESS)
    }

    /// Returns true if the command has no arguments, and so shows all limits.
    fn is_plain(&self) -> bool {
        let texts = [&self.down, &self.up, &self.total, &self.window, &self.user, &self.device];
        let has_mode = self.offline || self.metered || self.online;
        self.mount.is_none() && !has_mode && texts.into_iter().all(Option::is_none)
    }
}

fn text(limits: &LimitsAnswer) -> String {
    let mut fields = Fields::default();
    for (label, limit, now) in directions(limits) {
        fields.add(label, with_rate(limit, now));
    }
    let users = limits.users.iter().map(|(name, limits)| (format!("User {name}"), limits));
    let devices = limits.devices.iter().map(|(id, limits)| (format!("Device {id}"), limits));
    for (label, limits) in users.chain(devices) {
        fields.add(&label, summary(limits).unwrap_or_else(|| "off".to_owned()));
    }
    if let Some(link) = limits.link {
        fields.add("Network", mode(link));
    }
    fields.add_each("Server", &limits.server_trouble);
    fields.to_string()
}

fn directions(limits: &LimitsAnswer) -> [(&'static str, &str, &str); 3] {
    [
        ("Down", &limits.down, &limits.down_now),
        ("Up", &limits.up, &limits.up_now),
        ("Total", &limits.total, &limits.total_now),
    ]
}

/// Returns a limit as it was set and, if it depends on the time, the rate that applies now.
fn with_rate(limit: &str, now: &str) -> String {
    match now {
        _ if !limit.contains([' ', ',']) => limit.to_owned(),
        // `now off` would read as if nothing moved.
        "off" => format!("{limit} (no limit now)"),
        "0" => format!("{limit} (paused now)"),
        _ => format!("{limit} (now {now})"),
    }
}

/// Returns the limits that are set in one line, or `None` if there are none.
pub fn summary(limits: &LimitsAnswer) -> Option<String> {
    let set = directions(limits).into_iter().filter(|(_, limit, _)| !matches!(*limit, "" | "off"));
    let set = set.map(|(label, limit, now)| format!("{} {}", label.to_lowercase(), with_rate(limit, now)));
    let set: Vec<String> = set.collect();
    (!set.is_empty()).then(|| set.join(", "))
}

/// Says how a device may use the network.
pub fn mode(link: NetworkMode) -> &'static str {
    match link {
        NetworkMode::Online => "online",
        NetworkMode::Metered => {
            "metered, only what programs read is moved: `larder limit --online` ends this"
        }
        NetworkMode::Offline => "offline, nothing is moved: `larder limit --online` ends this",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn limits_and_names_are_shown_as_they_were_typed() {
        let typed = |down: &str, now: &str| LimitsAnswer {
            down: down.into(),
            down_now: now.into(),
            up: "off".into(),
            total: "off".into(),
            ..LimitsAnswer::default()
        };
        let limits = LimitsAnswer {
            users: BTreeMap::from([("anna_b".to_owned(), typed("1M", "1MiB/s"))]),
            link: Some(NetworkMode::Online),
            server_trouble: Some("https://h cannot be reached".to_owned()),
            ..typed("2M mon-fri 08:00-18:00", "off")
        };
        assert_eq!(
            text(&limits),
            "Down         2M mon-fri 08:00-18:00 (no limit now)\nUp           off\nTotal        off\n\
             User anna_b  down 1M\nNetwork      online\nServer       https://h cannot be reached\n"
        );
        assert_eq!(summary(&typed("off", "off")), None);
        let paused = "down 0 mon-fri 08:00-18:00 (paused now)";
        assert_eq!(summary(&typed("0 mon-fri 08:00-18:00", "0")).as_deref(), Some(paused));
    }
}
