//! Configuration. In order of precedence, a setting comes from a flag, a `LARDER_*` environment
//! variable, the configuration file, or its default.
//!
//! Each configuration error is reported in one line that names the flag, or the file and key.
//!
//! - `options` defines the flags and environment variables.
//! - `server` resolves the server settings, `certificate` the TLS settings, `provider` the OpenID
//!   login settings, `backup` the backup settings and `database` the cluster setting.
//! - `key_file` reads encryption keys, and `own_files` lists the files that stay on this machine.
//! - `backup_record` is the backup configuration saved in a data directory, and `remembered` has
//!   the other saved options.
//! - `logging` sets up logging, and `audited` lists the settings tracked by the audit log.

pub mod audited;
pub mod backup;
pub mod backup_record;
mod certificate;
mod database;
pub mod key_file;
pub mod logging;
pub mod options;
mod own_files;
mod provider;
pub mod remembered;
pub mod server;

use crate::migrate;
use backup_record::DriveBackup;
use larder_core::{DAY_NS, Error, Result};
use larder_drive::fetch;
use larder_policy::parse_size;
use larder_sync::ConflictPolicy;
use larder_system::paths;
use larder_system::source::{
    self, {MountSource, Scope},
};
use options::GlobalOptions;
use serde::{Deserialize, Deserializer};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;
use toml::de::DeTable;

/// Path of the system-wide configuration file.
pub const SYSTEM_CONFIG_FILE: &str = "/etc/larder/larder.toml";
/// Default of `--reader-deadline`, in seconds.
const DEFAULT_READER_DEADLINE_S: u32 = 30;
/// Maximum of `--reader-deadline`, in seconds.
const MAX_READER_DEADLINE_S: u32 = 3600;
/// Minimum of `--cache-size`. A much smaller cache could not hold the read-ahead.
const MIN_CACHE_SIZE_BYTES: u64 = 64 << 20;
/// Maximum of `--history-days` and `--audit-days`: a hundred years.
const MAX_DAYS: u32 = 36_500;
/// Allowed range of `--cache-mib`: 8 MiB to 1 TiB.
const CACHE_RANGE_MIB: RangeInclusive<u32> = 8..=1 << 20;

/// The contents of the configuration file. Every key is also available as a flag.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct ConfigFile {
    data: Option<PathBuf>,
    log: Option<String>,
    listen: Option<String>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    tls_self_signed: Option<bool>,
    #[serde(default, deserialize_with = "list")]
    tls_acme: Option<Vec<String>>,
    tls_acme_email: Option<String>,
    tls_acme_directory: Option<String>,
    tls_acme_ca: Option<PathBuf>,
    insecure_http: Option<bool>,
    #[serde(default, deserialize_with = "list")]
    trusted_proxy: Option<Vec<String>>,
    public_url: Option<String>,
    tunnel: Option<bool>,
    oidc_issuer: Option<String>,
    oidc_client_id: Option<String>,
    oidc_client_secret: Option<PathBuf>,
    oidc_label: Option<String>,
    oidc_link_by_email: Option<bool>,
    oidc_sign_up: Option<bool>,
    limit_down: Option<String>,
    limit_up: Option<String>,
    requests_per_user: Option<u32>,
    client_timeout: Option<u32>,
    upload_chunk_size: Option<String>,
    uploads_per_user: Option<u32>,
    upload_days: Option<u32>,
    admin_only_schedules: Option<bool>,
    require_second_factor: Option<bool>,
    room_transfers: Option<u32>,
    room_user_transfers: Option<u32>,
    room_bandwidth: Option<String>,
    room_file_max: Option<String>,
    room_types: Option<String>,
    backup: Option<String>,
    backup_key: Option<PathBuf>,
    backup_interval: Option<String>,
    backup_retention: Option<String>,
    backup_local_size: Option<String>,
    drive_size: Option<String>,
    restore_from: Option<String>,
    take_over: Option<bool>,
    cluster: Option<String>,
    notify: Option<String>,
    #[serde(default, deserialize_with = "list")]
    show: Option<Vec<String>>,
    show_owner_only: Option<bool>,
    encryption_key: Option<PathBuf>,
    history_days: Option<u32>,
    audit_days: Option<u32>,
    cache_mib: Option<u32>,
    reader_deadline: Option<u32>,
    cache_size: Option<String>,
    peers: Option<bool>,
    direct_port: Option<u16>,
}

/// Deserializes a list of strings. Also accepts a single comma-separated string, as on the command
/// line.
fn list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> std::result::Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum OneOrMany {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match OneOrMany::deserialize(deserializer)? {
        OneOrMany::One(text) => text.split(',').map(|part| part.trim().to_owned()).collect(),
        OneOrMany::Many(items) => items,
    }))
}

/// The loaded configuration file, if any. Its methods merge the file with flags to produce
/// validated settings.
#[derive(Debug, Default)]
pub struct Config {
    file: ConfigFile,
    path: Option<PathBuf>,
    /// What is wrong with the file, short of an error. It is loaded before anything can be logged.
    warnings: Vec<String>,
}

/// Resolved settings for opening a data directory and the drive in it.
#[derive(Clone, Debug)]
pub struct StoreSettings {
    /// Absolute path of the data directory.
    pub data: PathBuf,
    /// The ID or name of the project that a command is about, or `None` for the whole drive.
    pub project: Option<String>,
    /// Path of the encryption key file, which lives outside the data directory.
    pub encryption_key: Option<PathBuf>,
    /// How long history is retained, in nanoseconds.
    pub history_ns: i64,
    /// How long audit log events are retained, in nanoseconds.
    pub audit_ns: i64,
    /// Maximum size of the in-memory chunk cache.
    pub cache_bytes: usize,
    /// Settings for fetching chunks from a server.
    pub fetching: fetch::FetchSettings,
    /// How to resolve files that changed both locally and on the server.
    pub conflicts: ConflictPolicy,
    /// Maximum size of the on-disk cache of a server's files. With `None`, the limit is derived
    /// from the disk size.
    pub cache_size_bytes: Option<u64>,
    /// Whether to fetch files that are pinned by rules. A published folder does not need to,
    /// because its files are already on this device.
    pub fetch_pinned: bool,
    /// The first port to try when listening for peers, or 0 for any port. `None` disables
    /// peer-to-peer transfers.
    pub peer_port: Option<u16>,
    /// The backup to start a server with. With `None`, the drive uses the backup saved in its data
    /// directory, if any.
    pub backup: Option<DriveBackup>,
}

impl StoreSettings {
    /// Returns the [source] that selects this data directory and project.
    pub fn source(&self) -> PathBuf {
        match &self.project {
            Some(project) => source::one_project(&self.data, project),
            None => self.data.clone(),
        }
    }
}

impl Config {
    /// Loads the configuration file named in `options`. By default, tries the user's file and then
    /// the system-wide file.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be read or parsed. A missing file is only an error if `options`
    /// names it.
    pub fn load(options: &GlobalOptions) -> Result<Config> {
        let candidates = match &options.config {
            Some(path) => vec![path.clone()],
            None => paths::user_config()
                .into_iter()
                .chain([PathBuf::from(SYSTEM_CONFIG_FILE)])
                .collect(),
        };

        for path in candidates {
            match std::fs::read_to_string(&path) {
                Ok(text) => return Config::parse(&text, path),
                Err(e) if e.kind() == std::io::ErrorKind::NotFound && options.config.is_none() => {}
                Err(e) => {
                    let message = format!("configuration file {}", path.display());
                    return Err(Error::invalid(message).with_source(e));
                }
            }
        }
        Ok(Config::default())
    }

    fn parse(text: &str, path: PathBuf) -> Result<Config> {
        let invalid = |error: toml::de::Error| {
            let line = match error.span() {
                Some(span) => {
                    let before_error = &text[..span.start.min(text.len())];
                    format!(":{}", before_error.matches('\n').count() + 1)
                }
                None => String::new(),
            };
            Error::invalid(format!(
                "{}{line}: {}",
                path.display(),
                error.message().replace('\n', " ")
            ))
        };

        let mut table = DeTable::parse(text).map_err(invalid)?;
        let warnings = migrate::settings::translate(table.get_mut());
        let file = ConfigFile::deserialize(toml::Deserializer::from(table)).map_err(invalid)?;
        Ok(Config {
            file,
            path: Some(path),
            warnings,
        })
    }

    /// Describes where a setting came from, for error messages: either its flag, or its file and
    /// key.
    fn origin(&self, is_flag: bool, key: &str) -> String {
        if is_flag {
            format!("--{key}")
        } else {
            self.file_origin(key)
        }
    }

    /// Like [`Self::origin`], for a setting that was not given as a flag.
    fn file_origin(&self, key: &str) -> String {
        match &self.path {
            Some(path) => format!("{}: key `{key}`", path.display()),
            None => format!("--{key}"),
        }
    }

    /// Logs the keys of the file that have no effect.
    fn log_warnings(&self) {
        for warning in &self.warnings {
            let path = self.path.clone().unwrap_or_default();
            tracing::warn!(path = %path.display(), "{warning}");
        }
    }

    /// Returns the log filter.
    pub fn log_filter(&self, options: &GlobalOptions) -> Option<String> {
        options.log.clone().or_else(|| self.file.log.clone())
    }

    /// Returns true if this device exchanges chunks with its peers.
    pub fn peers_enabled(&self, options: &GlobalOptions) -> bool {
        options.peers.or(self.file.peers).unwrap_or(true)
    }

    /// Returns the store settings.
    ///
    /// # Errors
    /// `Invalid` if a number is out of range, or if no data directory is given and the user has no
    /// home directory.
    pub fn store(&self, options: &GlobalOptions) -> Result<StoreSettings> {
        self.log_warnings();

        let data = options
            .data
            .clone()
            .or_else(|| self.file.data.clone())
            .or_else(paths::default_data)
            .map(paths::expand_tilde)
            .ok_or_else(paths::no_home_error)?;
        let data =
            std::path::absolute(&data).map_err(|e| Error::io(data.display().to_string(), e))?;
        let MountSource { data, scope } = MountSource::parse(&data);
        let project = match scope {
            Scope::Project(project) => Some(project),
            Scope::Default | Scope::AllProjects => None,
        };

        let days = options
            .history_days
            .or(self.file.history_days)
            .unwrap_or(30);
        let origin = self.origin(options.history_days.is_some(), "history-days");
        let history_days = check_range(days, &(0..=MAX_DAYS), &origin)?;

        let days = options.audit_days.or(self.file.audit_days).unwrap_or(365);
        let origin = self.origin(options.audit_days.is_some(), "audit-days");
        let audit_days = check_range(days, &(1..=MAX_DAYS), &origin)?;

        let cache_mib = options
            .cache_mib
            .or(self.file.cache_mib)
            .unwrap_or_else(crate::memory::cache_mib);
        let origin = self.origin(options.cache_mib.is_some(), "cache-mib");
        let cache_mib = check_range(cache_mib, &CACHE_RANGE_MIB, &origin)?;

        let deadline_s = options
            .reader_deadline
            .or(self.file.reader_deadline)
            .unwrap_or(DEFAULT_READER_DEADLINE_S);
        let origin = self.origin(options.reader_deadline.is_some(), "reader-deadline");
        let deadline_s = check_range(deadline_s, &(1..=MAX_READER_DEADLINE_S), &origin)?;

        let port = options.direct_port.or(self.file.direct_port).unwrap_or(0);
        Ok(StoreSettings {
            data,
            project,
            cache_size_bytes: self.cache_size(options)?,
            fetching: fetch::FetchSettings {
                deadline: Duration::from_secs(deadline_s.into()),
            },
            conflicts: ConflictPolicy::default(),
            encryption_key: options
                .encryption_key
                .clone()
                .or_else(|| self.file.encryption_key.clone()),
            history_ns: i64::from(history_days) * DAY_NS,
            audit_ns: i64::from(audit_days) * DAY_NS,
            cache_bytes: cache_mib as usize * (1 << 20),
            fetch_pinned: true,
            backup: None,
            peer_port: self.peers_enabled(options).then_some(port),
        })
    }

    fn cache_size(&self, options: &GlobalOptions) -> Result<Option<u64>> {
        let Some(text) = options
            .cache_size
            .as_ref()
            .or(self.file.cache_size.as_ref())
        else {
            return Ok(None);
        };

        let origin = self.origin(options.cache_size.is_some(), "cache-size");
        let size =
            parse_size(text).map_err(|error| Error::invalid(format!("{origin}: {error}")))?;
        if size < MIN_CACHE_SIZE_BYTES {
            return Err(Error::invalid(format!(
                "{origin}: {text:?} is too small: expected at least 64MiB"
            )));
        }
        Ok(Some(size))
    }
}

fn check_range(number: u32, bounds: &RangeInclusive<u32>, origin: &str) -> Result<u32> {
    if bounds.contains(&number) {
        return Ok(number);
    }
    Err(Error::invalid(format!(
        "{origin}: expected {} to {}",
        bounds.start(),
        bounds.end()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config> {
        Config::parse(text, "/etc/larder/larder.toml".into())
    }

    #[test]
    fn unknown_key_error_includes_file_and_line() {
        let error = parse("data = \"/x\"\nlisen = \"y\"\n")
            .expect_err("the key is unknown")
            .to_string();
        assert!(
            error.starts_with("/etc/larder/larder.toml:2: ") && error.contains("`lisen`"),
            "{error}"
        );
    }

    #[test]
    fn keys_of_earlier_releases_keep_their_meaning() {
        let old = r#"
            copy = "s3://bucket/drive"
            copy-key = "/etc/larder/copy-key"
            copy-lag = "5s"
            copy-keep = "7d"
            copy-local-size = "1GiB"
            from = "s3://bucket/old"
            drive = "postgres://db/larder"
        "#;
        let new = r#"
            backup = "s3://bucket/drive"
            backup-key = "/etc/larder/copy-key"
            backup-interval = "5s"
            backup-retention = "7d"
            backup-local-size = "1GiB"
            restore-from = "s3://bucket/old"
            cluster = "postgres://db/larder"
        "#;
        let [old, new] = [old, new].map(|text| format!("{:?}", parse(text).expect("it is valid")));
        assert_eq!(old, new);

        let config = parse("indexers = [\"baloo\"]\ncopy = \"/a\"\nbackup = \"/b\"\n");
        let config = config.expect("keys without effect do not stop a server");
        assert_eq!(config.file.backup.as_deref(), Some("/b"));
        assert_eq!(config.warnings.len(), 2);

        let error = parse("\ncopy-lag = 5\n").expect_err("a number is not a time");
        assert!(error.to_string().contains("larder.toml:2: "), "{error}");
    }

    #[test]
    fn list_accepts_a_comma_separated_string() {
        let proxies = |value: &str| {
            let config =
                parse(&format!("trusted-proxy = {value}")).map_err(|error| error.to_string())?;
            config
                .file
                .trusted_proxy
                .ok_or_else(|| "there is no list".to_owned())
        };
        let both = Ok(vec!["127.0.0.1".to_owned(), "10.0.0.0/8".to_owned()]);
        assert_eq!(proxies("\"127.0.0.1, 10.0.0.0/8\""), both);
        assert_eq!(proxies("[\"127.0.0.1\", \"10.0.0.0/8\"]"), both);
        let error = proxies("1").expect_err("a number is not an address");
        assert!(
            error.contains("expected a string or a list of strings"),
            "{error}"
        );
    }

    #[test]
    fn example_in_the_guide_is_valid() {
        let guide = include_str!("../../../../docs/guide/settings.md");
        let example = guide
            .split("```toml\n")
            .nth(1)
            .and_then(|rest| rest.split("```").next());
        let config =
            parse(example.expect("the guide has a TOML example")).expect("every key is known");
        assert_eq!(config.file.cache_mib, Some(256));
        config
            .store(&GlobalOptions::default())
            .expect("all values are within bounds");
    }
}
