//! The setting of the database through which several servers take turns with a drive.

use super::Config;
use super::copy::CopyConfig;
use super::options::ServerOptions;
use larder_core::{Error, Result};
use larder_engines::postgres::PostgresUrl;
use std::os::unix::ffi::OsStrExt;

impl Config {
    /// Returns the database of the drive, if it has one.
    ///
    /// # Errors
    /// `Invalid` for a wrong URL, and for other settings that do not go with it.
    #[expect(clippy::disallowed_methods, reason = "only the program itself reads the environment")]
    pub fn database(&self, options: &ServerOptions, copy: &CopyConfig) -> Result<Option<PostgresUrl>> {
        // A view of the past takes no turns, also on a machine whose server does.
        let in_file = self.file.drive.as_ref().filter(|_| options.copy.at.is_none());
        let Some(text) = options.drive.as_ref().or(in_file) else { return Ok(None) };
        let origin = self.origin(options.drive.is_some(), "drive");
        let url: PostgresUrl = text.parse().map_err(|error: Error| error.about(&origin))?;
        let refusal = if copy.url.is_none() || copy.key.is_none() {
            "needs --copy and --copy-key, the same on all servers; `openssl rand -hex 32 > FILE` makes a key"
        } else if self.restores(&options.copy) || options.copy.at.is_some() {
            "does not go with --from or --at: each server gets the drive from --copy"
        } else if options.daemon {
            "does not go with --daemon: let systemd or another supervisor run the server"
        } else {
            return Ok(Some(match std::env::var_os("PGPASSWORD") {
                Some(password) => url.or_password(password.as_bytes()),
                None => url,
            }));
        };
        Err(Error::invalid(format!("{origin} {refusal}")))
    }
}
