//! The `--cluster` setting: the PostgreSQL database that coordinates failover between a drive's
//! servers.

use super::Config;
use super::backup::BackupConfig;
use super::backup_record::as_directory;
use super::options::ServerOptions;
use larder_backends::postgres::PostgresUrl;
use larder_core::{Error, Result};
use std::os::unix::ffi::OsStrExt;

impl Config {
    /// Returns the URL of the cluster's database, or `None` if the server is not part of a cluster.
    ///
    /// # Errors
    /// `Invalid` if the URL is malformed or other settings are incompatible with it.
    #[expect(
        clippy::disallowed_methods,
        reason = "only the program itself reads the environment"
    )]
    pub fn database(
        &self,
        options: &ServerOptions,
        backup: &BackupConfig,
    ) -> Result<Option<PostgresUrl>> {
        let text = match (&options.cluster, &self.file.cluster) {
            (Some(text), _) => text,
            // A point-in-time view never joins the cluster, even if this machine's configuration
            // file names one.
            (None, Some(text)) if options.backup.at.is_none() => text,
            (None, _) => return Ok(None),
        };
        let origin = self.origin(options.cluster.is_some(), "cluster");
        let url: PostgresUrl = text
            .parse()
            .map_err(|error: Error| error.context(&origin))?;

        // `options` does not say whether a value came from the flag or from the environment.
        let is_from_environment =
            std::env::var_os("LARDER_CLUSTER").is_some_and(|value| value == text.as_str());
        let is_on_command_line = options.cluster.is_some() && !is_from_environment;
        let reject = |reason: &str| Err(Error::invalid(format!("{origin} {reason}")));
        if url.has_password() && is_on_command_line {
            return reject(
                "must not contain the password, because other users could see it there: put it in \
                 PGPASSWORD",
            );
        }
        if backup.url.is_none() || backup.key.is_none() {
            return reject(
                "requires the same --backup and --backup-key on all servers; generate a key with \
                 `openssl rand -hex 32 > FILE`",
            );
        }
        if backup.url.as_deref().and_then(as_directory).is_some() {
            return reject("requires a backup in an S3 bucket, not in a directory");
        }
        if self.should_restore(&options.backup) || options.backup.at.is_some() {
            return reject(
                "cannot be used with --restore-from or --at: each server gets the drive from \
                 --backup",
            );
        }
        if options.daemon {
            return reject(
                "cannot be used with --daemon: let systemd or another supervisor run the server",
            );
        }

        Ok(Some(match std::env::var_os("PGPASSWORD") {
            Some(password) => url.or_password(password.as_bytes()),
            None => url,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_password_on_the_command_line_without_echoing_it() {
        let backup = BackupConfig {
            url: Some("s3://b/p".into()),
            key: Some([0; 32]),
            ..Default::default()
        };
        for url in [
            "postgres://u:secret@db/larder",
            "postgres://u@db/larder?password=secret",
        ] {
            let config =
                Config::parse(&format!("cluster = {url:?}"), "larder.toml".into()).expect(url);
            config
                .database(&ServerOptions::default(), &backup)
                .expect("`ps` does not show the file");
            let options = ServerOptions {
                cluster: Some(url.into()),
                ..ServerOptions::default()
            };
            let error = config
                .database(&options, &backup)
                .expect_err(url)
                .to_string();
            assert!(
                error.contains("PGPASSWORD") && !error.contains("secret"),
                "{error}"
            );
        }
    }
}
