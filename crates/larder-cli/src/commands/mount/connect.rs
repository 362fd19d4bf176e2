//! Finds the server for `larder mount`, and logs in if necessary.

use crate::commands::login::{TerminalPrompts, announce_changes};
use crate::prompt;
use clap::Args;
use larder_core::{Error, Result};
use larder_device::credentials::RegisteredServer;
use larder_device::discovery::{expand_known_url, url_on_server};
use larder_device::login::Login;
use std::path::Path;

/// Options for the first mount of a server.
#[derive(Args, Debug)]
pub struct FirstLogin {
    /// User name, if this machine is not logged in to the server yet
    #[arg(long)]
    user: Option<String>,
    /// Fingerprint of the server's certificate, if this machine is not logged in yet
    #[arg(long, value_name = "HASH")]
    fingerprint: Option<String>,
}

/// Returns `source` if it looks like a server address. `is_only_argument` means that no mount point
/// was given, which rules out a data directory.
pub fn address(source: &Path, is_only_argument: bool) -> Option<String> {
    let text = source.to_str()?;
    if text.contains("://") {
        return Some(text.to_owned());
    }
    let host = text.split('/').next().unwrap_or_default();
    if host.is_empty() {
        return None;
    }
    // Matches drive.lan or server:4918. A new data directory is unlikely to have such a name.
    let is_host = is_only_argument || host.contains(':') || host.trim_matches('.').contains('.');
    if is_host && !source.exists() {
        Some(text.to_owned())
    } else {
        None
    }
}

impl FirstLogin {
    /// Returns the URL of the server or project at `address`, logging in first if necessary.
    ///
    /// # Errors
    /// `Denied` if a login is needed but there is neither a terminal nor `--user`; errors from
    /// [`Login::run`].
    pub fn connect(&self, address: &str) -> Result<String> {
        if let Some(url) = expand_known_url(address) {
            return Ok(url);
        }
        if self.user.is_none() && !prompt::is_interactive() {
            let message = format!("not logged in to {address}: run `larder login {address}`");
            return Err(Error::denied(message));
        }
        let login = Login {
            address: address.to_owned(),
            user: self.user.clone(),
            fingerprint: self.fingerprint.clone(),
            ..Login::default()
        };
        let prompts = TerminalPrompts {
            password_stdin: false,
        };
        let keep_other = |other: &RegisteredServer| {
            Err(Error::conflict(format!(
                "{} has just logged in to {address}",
                other.user
            )))
        };
        let outcome = login.run(&prompts, keep_other)?;
        announce_changes(&outcome);
        Ok(url_on_server(outcome.server.address(), address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_hosts_from_data_directories() {
        for (source, is_only_argument, is_address) in [
            ("https://drive/home", false, true),
            ("drive.lan", false, true),
            ("drive:4918/home", false, true),
            ("drive", true, true),
            ("drive", false, false),
            ("/srv/data", true, false),
            ("./data", false, false),
            ("../new.data", false, false),
            ("Cargo.toml", true, false),
        ] {
            assert_eq!(
                address(Path::new(source), is_only_argument).is_some(),
                is_address,
                "{source}"
            );
        }
    }
}
