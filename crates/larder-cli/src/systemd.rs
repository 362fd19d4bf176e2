//! Asks systemd about Larder's units. Machines without systemd have no answers.

use larder_core::{Error, Result};
use std::process::{Command, Output, Stdio};

/// The unit of the system service.
pub const SERVICE: &str = "larder.service";

/// A unit of the system, or of this user.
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
        self.systemctl(&["cat"]).output().is_ok_and(|done| done.status.success())
    }

    /// Lets systemctl do something with the unit.
    ///
    /// # Errors
    /// `Unavailable` if that fails, with the reason that the unit has logged.
    pub fn control(self, arguments: &[&str]) -> Result<()> {
        let done = self.systemctl(arguments).output().map_err(|e| Error::io("systemctl", e))?;
        if done.status.success() {
            return Ok(());
        }
        let why = self.last_error().unwrap_or_else(|| text(&done.stderr).trim().to_owned());
        Err(Error::unavailable(why))
    }

    /// Returns why the unit does not run, if it is to run. Without the right to read the log, the reason is
    /// only that.
    pub fn failure(self) -> Option<String> {
        let show = ["show", "--property=ActiveState,SubState", "--value"];
        let state = text(&self.systemctl(&show).output().ok()?.stdout);
        let fails = state.lines().any(|state| matches!(state, "failed" | "auto-restart"));
        fails.then(|| self.last_error().unwrap_or_else(|| "its service has failed".to_owned()))
    }

    /// Returns the last error that the program has logged.
    fn last_error(self) -> Option<String> {
        let (of, name) = match self {
            Unit::System(name) => ("--unit", name),
            Unit::User(name) => ("--user-unit", name),
        };
        let mut journal = Command::new("journalctl");
        journal.args(["--quiet", "--output=cat", "--lines=20", of, name]).stdin(Stdio::null());
        let Output { stdout, .. } = journal.output().ok()?;
        text(&stdout).lines().rev().find_map(|line| line.strip_prefix("larder: ")).map(str::to_owned)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
