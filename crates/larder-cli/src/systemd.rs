//! Queries and controls Larder's systemd units. Without systemd, queries return false or `None`.

use crate::progress;
use larder_core::{Error, Result, Stop};
use larder_drive::maintenance::TaskProgress;
use larder_system::paths::variable;
use std::io::IsTerminal;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// The unit of the system service.
pub const SERVICE: &str = "larder.service";
/// How often the status of a unit is read while waiting for it.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// A system unit or a user unit.
#[derive(Clone, Copy)]
pub enum Unit<'a> {
    System(&'a str),
    User(&'a str),
}

impl Unit<'_> {
    fn systemctl(self, arguments: &[&str]) -> Command {
        let mut command = Command::new("systemctl");
        let name = match self {
            Unit::System(name) => name,
            Unit::User(name) => {
                command.arg("--user");
                name
            }
        };
        command.args(arguments).arg(name).stdin(Stdio::null());
        command
    }

    /// Returns true if systemd has the unit.
    pub fn exists(self) -> bool {
        self.systemctl(&["cat"])
            .output()
            .is_ok_and(|output| output.status.success())
    }

    /// Returns true if the unit is running.
    pub fn is_active(self) -> bool {
        self.systemctl(&["is-active"])
            .output()
            .is_ok_and(|output| output.status.success())
    }

    /// Runs `systemctl` with `arguments` on the unit. If that takes long, a terminal shows the
    /// unit's status.
    ///
    /// # Errors
    /// `Unavailable` if `systemctl` fails, with the reason that the unit logged.
    pub fn control(self, arguments: &[&str]) -> Result<()> {
        if matches!(self, Unit::User(_)) && arguments.contains(&"enable") {
            warn_about_missing_proxy();
        }

        let finished = Stop::new();
        let output = std::thread::scope(|scope| {
            if std::io::stderr().is_terminal() {
                // If the thread cannot be started, carry on without showing the status.
                let _ =
                    std::thread::Builder::new().spawn_scoped(scope, || self.show_status(&finished));
            }
            let output = self.systemctl(arguments).output();
            finished.set();
            output
        });
        let output = output.map_err(|e| Error::io("systemctl", e))?;
        if output.status.success() {
            return Ok(());
        }
        Err(self
            .last_error()
            .unwrap_or_else(|| Error::unavailable(text(&output.stderr).trim())))
    }

    fn show_status(self, finished: &Stop) {
        progress::show_during(|show| {
            while finished.pause(STATUS_INTERVAL) {
                if let Ok(output) = self
                    .systemctl(&["show", "--property=StatusText", "--value"])
                    .output()
                {
                    show(&TaskProgress {
                        step: text(&output.stdout).trim().to_owned(),
                        ..TaskProgress::default()
                    });
                }
            }
        });
    }

    /// Returns the reason if the unit has failed or is being restarted after a failure. Without
    /// permission to read the journal, the reason is a generic message.
    pub fn failure(self) -> Option<String> {
        let show = ["show", "--property=ActiveState,SubState", "--value"];
        let state = text(&self.systemctl(&show).output().ok()?.stdout);
        let has_failed = state
            .lines()
            .any(|state| matches!(state, "failed" | "auto-restart"));
        if !has_failed {
            return None;
        }
        match self.last_error() {
            Some(error) => Some(error.message().to_owned()),
            None => Some("its service has failed".to_owned()),
        }
    }

    /// Returns the last error that Larder wrote to the unit's journal, with its hint.
    fn last_error(self) -> Option<Error> {
        let (unit_flag, name) = match self {
            Unit::System(name) => ("--unit", name),
            Unit::User(name) => ("--user-unit", name),
        };
        let mut journal = Command::new("journalctl");
        journal
            .args(["--quiet", "--output=cat", "--lines=20", unit_flag, name])
            .stdin(Stdio::null());
        let Output { stdout, .. } = journal.output().ok()?;
        let mut last = None;
        for line in text(&stdout).lines() {
            if let Some(message) = line.strip_prefix("larder: ") {
                last = Some(Error::unavailable(message));
            } else if let Some(hint) = line.strip_prefix("hint: ") {
                last = last.map(|error: Error| error.with_hint(hint.to_owned()));
            }
        }
        last
    }
}

/// Returns true if this user has a service manager. Without one, units can still be found and
/// enabled, but not started.
pub fn has_user_manager() -> bool {
    let output = Unit::User("default.target").systemctl(&["show"]).output();
    output.is_ok_and(|output| output.status.success())
}

/// Warns if this command has a proxy that user units lack. They do not inherit a shell's variables.
fn warn_about_missing_proxy() {
    let mut names = ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"].into_iter();
    let Some(name) = names.find(|name| variable(name).is_some()) else {
        return;
    };

    let environment = Command::new("systemctl")
        .args(["--user", "show-environment"])
        .output();
    if environment.is_ok_and(|output| !text(&output.stdout).contains(&format!("{name}="))) {
        eprintln!(
            "larder: systemd does not pass this shell's {name} to Larder; if the server needs the \
             proxy, see \"Behind a proxy\" in the manual"
        );
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
