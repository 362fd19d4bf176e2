//! Settings for backing up a drive. This module only collects the settings that were given
//! explicitly. `backup::start` merges them with the settings saved in the data directory.

use super::Config;
use super::backup_record::{BackupTuning, Credentials};
use super::key_file::{parse_key, read_key};
use super::options::BackupOptions;
use crate::migrate::settings::backup_key_path;
use larder_backends::s3::S3Url;
use larder_core::{Error, Result, SECOND_NS};
use larder_policy::parse_size;
use larder_policy::point_in_time::duration_ns;
use larder_system::paths::expand_tilde;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::path::PathBuf;

/// Allowed range of `--backup-interval`, in seconds.
const INTERVAL_RANGE_S: RangeInclusive<i64> = 1..=86_400;
/// Allowed range of `--backup-retention`, in seconds. The minimum protects objects that a running
/// restore still needs.
const RETENTION_RANGE_S: RangeInclusive<i64> = 86_400..=36_500 * 86_400;
/// Minimum for `--backup-local-size` and `--drive-size`, which leaves room for a few segments.
const MIN_SIZE_BYTES: u64 = 16 << 20;

/// The backup settings that the operator gave explicitly.
#[derive(Clone, Default)]
pub struct BackupConfig {
    /// The backup location, from `--backup` or `--restore-from`: an S3 URL or an absolute path.
    pub url: Option<String>,
    /// The backup's encryption key, if one was given.
    pub key: Option<[u8; 32]>,
    /// The S3 credentials, from the `AWS_*` environment variables.
    pub credentials: Option<Credentials>,
    /// The backup interval, retention and size limits.
    pub tuning: BackupTuning,
    /// True if the backup is shared by the servers of a cluster, and may therefore already contain
    /// a drive.
    pub is_shared: bool,
    /// True if a restore may take the backup away from another server without asking.
    pub may_take_over: bool,
    /// Where the server is about to mount its drive, which must not contain the backup.
    pub mount_point: Option<PathBuf>,
    /// True if a restore may do without objects that the backup has lost.
    pub should_salvage: bool,
}

/// A directory or bucket that a command names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Destination {
    /// An S3 URL or an absolute path.
    pub url: String,
    /// The S3 credentials, if the command's environment has any.
    pub credentials: Option<Credentials>,
}

impl Destination {
    /// Parses a location, and completes it from the `AWS_*` environment variables.
    ///
    /// # Errors
    /// `Invalid` if `text` is neither an absolute path nor an S3 URL.
    pub fn parse(text: &str) -> Result<Self> {
        Ok(Self {
            url: parse_url(text)?,
            credentials: credentials(),
        })
    }
}

impl Config {
    /// Returns the backup settings.
    ///
    /// # Errors
    /// `Invalid`, naming the offending flag or configuration key.
    pub fn backup(&self, options: &BackupOptions) -> Result<BackupConfig> {
        let file = &self.file;
        let url = self.parse_setting("backup", [&options.backup, &file.backup], parse_url)?;
        let restore_url = self.parse_setting(
            "restore-from",
            [&options.restore_from, &file.restore_from],
            parse_url,
        )?;
        if url.is_some() && restore_url.is_some() && url != restore_url {
            let hint = "a restored drive keeps using the backup that it was restored from: remove \
                        one of them";
            return Err(
                Error::invalid("--restore-from and --backup name different URLs").with_hint(hint),
            );
        }

        let tuning = BackupTuning {
            lag_ns: self.parse_setting(
                "backup-interval",
                [&options.backup_interval, &file.backup_interval],
                parse_interval,
            )?,
            keep_ns: self.parse_setting(
                "backup-retention",
                [&options.backup_retention, &file.backup_retention],
                parse_retention,
            )?,
            drive_bytes: self.parse_setting(
                "drive-size",
                [&options.drive_size, &file.drive_size],
                parse_size_limit,
            )?,
            local_bytes: self.parse_setting(
                "backup-local-size",
                [&options.backup_local_size, &file.backup_local_size],
                parse_size_or_off,
            )?,
        };

        let key = self.backup_key(options)?;
        Ok(BackupConfig {
            url: url.or(restore_url),
            key,
            credentials: credentials(),
            tuning,
            is_shared: false,
            may_take_over: options.take_over.or(file.take_over).unwrap_or(false),
            mount_point: None,
            should_salvage: options.salvage,
        })
    }

    /// Returns true if an empty data directory should be restored from the backup.
    pub fn should_restore(&self, options: &BackupOptions) -> bool {
        options.restore_from.is_some() || self.file.restore_from.is_some()
    }

    /// Parses a setting from its flag, falling back to the configuration file.
    fn parse_setting<T>(
        &self,
        key: &str,
        [flag, in_file]: [&Option<String>; 2],
        parse: impl Fn(&str) -> Result<T>,
    ) -> Result<Option<T>> {
        let Some(text) = flag.as_ref().or(in_file.as_ref()) else {
            return Ok(None);
        };
        parse(text)
            .map(Some)
            .map_err(|error| error.context(self.origin(flag.is_some(), key)))
    }

    /// Reads the key from the file that the setting names. Only the environment variable may hold
    /// the key itself instead of a path.
    fn backup_key(&self, options: &BackupOptions) -> Result<Option<[u8; 32]>> {
        let Some(path) = options
            .backup_key
            .as_ref()
            .or(self.file.backup_key.as_ref())
        else {
            return Ok(None);
        };
        let origin = self.origin(options.backup_key.is_some(), "backup-key");
        let Some(key) = path.to_str().and_then(parse_key) else {
            return read_key(&backup_key_path(path), &origin).map(Some);
        };
        // The value is not a path but the key itself.
        let is_from_environment = env_var("LARDER_BACKUP_KEY").as_deref() == path.to_str();
        if is_from_environment {
            return Ok(Some(key));
        }
        let hint = "other users could see the key there: put it in a file, or in LARDER_BACKUP_KEY";
        Err(
            Error::invalid(format!("{origin}: expected a file, not the key itself"))
                .with_hint(hint),
        )
    }
}

/// Parses and normalizes a backup location. A bucket's endpoint and region default to the standard
/// AWS environment variables.
fn parse_url(text: &str) -> Result<String> {
    let path = expand_tilde(text.into());
    if path.is_absolute() {
        return Ok(path.components().collect::<PathBuf>().display().to_string());
    }
    if !text.contains("://") {
        return Err(Error::invalid(
            "expected an absolute path, such as /mnt/usb/larder, or s3://BUCKET/PREFIX",
        ));
    }
    let [endpoint, region] = ["AWS_ENDPOINT_URL", "AWS_REGION"].map(env_var);
    Ok(text
        .parse::<S3Url>()?
        .with_defaults(endpoint.as_deref(), region.as_deref())?
        .to_string())
}

fn credentials() -> Option<Credentials> {
    Some(Credentials {
        id: env_var("AWS_ACCESS_KEY_ID")?,
        secret: env_var("AWS_SECRET_ACCESS_KEY")?,
        session_token: env_var("AWS_SESSION_TOKEN"),
    })
}

#[expect(
    clippy::disallowed_methods,
    reason = "only the program itself reads the environment"
)]
fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn parse_interval(text: &str) -> Result<i64> {
    let in_range = duration_ns(text).filter(|ns| INTERVAL_RANGE_S.contains(&(ns / SECOND_NS)));
    in_range.ok_or_else(|| Error::invalid("expected 1s to 1d, such as 60s or 5m"))
}

fn parse_retention(text: &str) -> Result<i64> {
    let in_range = duration_ns(text).filter(|ns| RETENTION_RANGE_S.contains(&(ns / SECOND_NS)));
    in_range.ok_or_else(|| Error::invalid("expected at least 1d, such as 30d"))
}

fn parse_size_or_off(text: &str) -> Result<u64> {
    if text == "off" {
        Ok(u64::MAX)
    } else {
        parse_size_limit(text)
    }
}

fn parse_size_limit(text: &str) -> Result<u64> {
    let bytes = parse_size(text)?;
    if bytes < MIN_SIZE_BYTES {
        return Err(Error::invalid(format!(
            "{text:?} is too small: expected at least 16MiB"
        )));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(file: &str, options: &BackupOptions) -> Result<BackupConfig, String> {
        let config =
            Config::parse(file, "/etc/larder/larder.toml".into()).expect("the syntax is valid");
        config.backup(options).map_err(|error| error.to_string())
    }

    #[test]
    fn backup_settings_require_units_and_are_range_checked() {
        let file =
            "backup = \"s3://bucket/home\"\nbackup-interval = \"5m\"\nbackup-local-size = \"1GiB\"";
        let options = BackupOptions {
            backup_interval: Some("2s".into()),
            ..BackupOptions::default()
        };
        let tuning = backup(file, &options)
            .expect("the settings are valid")
            .tuning;
        let lag_ns = Some(2 * SECOND_NS);
        let local_bytes = Some(1 << 30);
        assert_eq!(
            tuning,
            BackupTuning {
                lag_ns,
                local_bytes,
                ..BackupTuning::default()
            }
        );
        for (key, value) in [
            ("backup", "bucket"),
            ("backup-interval", "60"),
            ("backup-retention", "1h"),
            ("drive-size", "1MiB"),
        ] {
            let error = backup(&format!("{key} = {value:?}"), &BackupOptions::default())
                .err()
                .expect(key);
            assert!(
                error.starts_with(&format!("/etc/larder/larder.toml: key `{key}`: ")),
                "{error}"
            );
        }
    }

    #[test]
    fn rejects_an_inline_key_without_echoing_it() {
        let key = "ab".repeat(32);
        let options = BackupOptions {
            backup_key: Some(key.clone().into()),
            ..BackupOptions::default()
        };
        let error = backup("", &options).err().expect("`ps` would show it");
        assert!(
            error.starts_with("--backup-key: ") && !error.contains(&key),
            "{error}"
        );
        let mistyped = BackupOptions {
            backup_key: Some(key.replacen("bab", "x", 9).into()),
            ..options
        };
        let error = backup("", &mistyped).err().expect("there is no such file");
        assert!(!error.contains("abab"), "{error}");
    }
}
