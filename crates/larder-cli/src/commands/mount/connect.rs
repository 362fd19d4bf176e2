//! Finds the server that `larder mount` is to mount, and logs in there if this machine has not yet.

use crate::cli::commands::login::AtTerminal;
use crate::cli::prompt;
use crate::remote::found_server::{in_server, known_address};
use crate::remote::log_in::LogIn;
use clap::Args;
use larder_core::{Error, Result};
use std::path::Path;

/// Options for the first mount of a server.
#[derive(Args, Debug)]
pub struct FirstLogIn {
    /// User name for the first log-in at the server
    #[arg(long)]
    user: Option<String>,
    /// Fingerprint of the server's certificate, for the first log-in there
    #[arg(long, value_name = "HASH")]
    fingerprint: Option<String>,
}

/// Returns the address of a server if `source` is one. `alone` is true if there is no mount point, which a
/// data directory needs.
pub fn address(source: &Path, alone: bool) -> Option<String> {
    let text = source.to_str()?;
    if text.contains("://") {
        return Some(text.to_owned());
    }
    let host = text.split('/').next().unwrap_or_default();
    // Such as drive.lan or server:4918. A data directory that does not exist yet usually has another name.
    let is_host = alone || host.contains(':') || host.trim_matches('.').contains('.');
    (is_host && !host.is_empty() && !source.exists()).then(|| text.to_owned())
}

impl FirstLogIn {
    /// Returns the URL of the server or project at `address`. Logs in there if this machine has not yet and
    /// someone can answer.
    ///
    /// # Errors
    /// `Denied` if no one can answer; errors from [`LogIn::run`].
    pub fn connect(&self, address: &str) -> Result<String> {
        if let Some(known) = known_address(address) {
            return Ok(known);
        }
        if self.user.is_none() && !prompt::can_ask() {
            let what = format!("this machine is not a device of {address} yet: run `larder login {address}`");
            return Err(Error::denied(what));
        }
        let log_in = LogIn {
            address: address.to_owned(),
            user: self.user.clone(),
            fingerprint: self.fingerprint.clone(),
            ..LogIn::default()
        };
        let server = log_in.run(&AtTerminal { password_stdin: false })?;
        Ok(in_server(&server.url, address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_data_directories_differ() {
        for (source, alone, is_address) in [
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
            assert_eq!(address(Path::new(source), alone).is_some(), is_address, "{source}");
        }
    }
}
