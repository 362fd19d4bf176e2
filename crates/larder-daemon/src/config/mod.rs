//! Settings. Flags win over `LARDER_*` variables, those over the configuration file, and that over defaults.
//!
//! Each mistake is reported in one line that names the flag, or the file and the key.
//!
//! - `options` defines the flags and variables. `server` has the settings of a server, `certificate` those
//!   of its certificate, `provider` those of log-ins, and `copy` those of the copy. `key_file` reads keys.
//! - `copy_record` is what a data directory remembers of its copy.
//! - `database` has the setting of a drive with several servers.
//! - `paths` finds the directories of this user. `data_directory` creates and checks that of a drive.
//! - `logging` starts the log; `recorded` lists the settings for the audit log.

mod certificate;
pub mod copy;
pub mod copy_record;
pub mod data_directory;
mod database;
pub mod key_file;
pub mod logging;
pub mod options;
pub mod paths;
mod provider;
pub mod recorded;
pub mod server;

use copy_record::DriveCopy;
use larder_core::{DAY_NS, Error, Result};
use larder_drive::fetch;
use larder_policy::parse_size;
use larder_sync::ConflictPolicy;
use options::Common;
use serde::{Deserialize, Deserializer};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// Configuration file for all users of the machine.
pub const SYSTEM_FILE: &str = "/etc/larder/larder.toml";
/// Default of `--reader-deadline`, in seconds.
const READER_DEADLINE_S: u32 = 30;
/// Maximum of `--reader-deadline`, in seconds.
const READER_DEADLINE_MAX_S: u32 = 3600;
/// Minimum of `--cache-size`. A much smaller cache could not hold the readahead.
const CACHE_SIZE_MIN_BYTES: u64 = 64 << 20;
/// Maximum of `--history-days` and `--audit-days`: a hundred years.
const DAYS_MAX: u32 = 36_500;

/// The configuration file. Each key is also a flag.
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
    room_transfers: Option<u32>,
    room_user_transfers: Option<u32>,
    room_bandwidth: Option<String>,
    room_file_max: Option<String>,
    room_types: Option<String>,
    copy: Option<String>,
    copy_key: Option<PathBuf>,
    copy_lag: Option<String>,
    copy_keep: Option<String>,
    copy_local_size: Option<String>,
    drive_size: Option<String>,
    from: Option<String>,
    drive: Option<String>,
    encryption_key: Option<PathBuf>,
    history_days: Option<u32>,
    audit_days: Option<u32>,
    cache_mib: Option<u32>,
    reader_deadline: Option<u32>,
    cache_size: Option<String>,
    #[serde(default, deserialize_with = "list")]
    indexers: Option<Vec<String>>,
    peers: Option<bool>,
    direct_port: Option<u16>,
}

/// Reads a list. A single text stands for a list, too, with commas as on the command line.
fn list<'de, D: Deserializer<'de>>(from: D) -> std::result::Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a text or a list of texts")]
    enum Listed {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match Listed::deserialize(from)? {
        Listed::One(text) => text.split(',').map(|part| part.trim().to_owned()).collect(),
        Listed::Many(all) => all,
    }))
}

/// The configuration file that was read, if any.
#[derive(Debug, Default)]
pub struct Config {
    file: ConfigFile,
    path: Option<PathBuf>,
}

#[derive(Clone, Debug)]
pub struct StoreSettings {
    pub data: PathBuf,
    /// File with the encryption key, outside the data directory.
    pub encryption_key: Option<PathBuf>,
    /// The retention of history, in nanoseconds.
    pub history_ns: i64,
    /// The retention of events in the audit log, in nanoseconds.
    pub audit_ns: i64,
    /// Maximum size of the chunk cache in memory.
    pub cache_bytes: usize,
    /// Settings for fetching chunks from a server.
    pub fetching: fetch::FetchSettings,
    /// The policy for files that were changed both here and at the server.
    pub conflicts: ConflictPolicy,
    /// Maximum size of the local copy of a server's files; `None` depends on the size of the disk.
    pub cache_size_bytes: Option<u64>,
    /// Names of programs that cause no fetches; `None` for the default list.
    pub indexers: Option<Vec<String>>,
    /// True if files that rules pin are fetched. A published folder has them already.
    pub keeps_pinned: bool,
    /// The first port for peers, or 0 for any; `None` if the device has no peers.
    pub peer_port: Option<u16>,
    /// The copy with which a server starts. With `None`, a drive opens with the one that it remembers.
    pub copy: Option<DriveCopy>,
}

impl Config {
    /// Loads the file that `common` names, else the user's, else the system's.
    ///
    /// # Errors
    /// `Invalid` if the file cannot be parsed, or cannot be read although `common` names it.
    pub fn load(common: &Common) -> Result<Config> {
        let candidates = match &common.config {
            Some(path) => vec![path.clone()],
            None => paths::user_config().into_iter().chain([PathBuf::from(SYSTEM_FILE)]).collect(),
        };
        for path in candidates {
            match std::fs::read_to_string(&path) {
                Ok(text) => return Config::parse(&text, path),
                Err(e) if e.kind() == std::io::ErrorKind::NotFound && common.config.is_none() => {}
                Err(e) => {
                    let what = format!("configuration file {}", path.display());
                    return Err(Error::invalid(what).with_source(e));
                }
            }
        }
        Ok(Config::default())
    }

    fn parse(text: &str, path: PathBuf) -> Result<Config> {
        let file = toml::from_str(text).map_err(|error| {
            let line = error.span().map(|span| text[..span.start.min(text.len())].matches('\n').count() + 1);
            let line = line.map_or(String::new(), |line| format!(":{line}"));
            Error::invalid(format!("{}{line}: {}", path.display(), error.message().replace('\n', " ")))
        })?;
        Ok(Config { file, path: Some(path) })
    }

    /// Returns how messages name a setting: its flag, or its key and file.
    fn origin(&self, flag: bool, key: &str) -> String {
        match &self.path {
            Some(path) if !flag => format!("{}: key `{key}`", path.display()),
            _ => format!("--{key}"),
        }
    }

    /// Returns the log filter.
    pub fn log(&self, common: &Common) -> Option<String> {
        common.log.clone().or_else(|| self.file.log.clone())
    }

    /// Returns true if this device exchanges chunks with its peers.
    pub fn has_peers(&self, common: &Common) -> bool {
        common.peers.or(self.file.peers).unwrap_or(true)
    }

    /// Returns the settings of the store.
    ///
    /// # Errors
    /// `Invalid` if a number is out of bounds, or if no data directory is given and there is no home
    /// directory.
    pub fn store(&self, common: &Common) -> Result<StoreSettings> {
        let data = common.data.clone().or_else(|| self.file.data.clone()).or_else(paths::default_data);
        let data = data.map(paths::expanded).ok_or_else(paths::no_home)?;
        let data = std::path::absolute(&data).map_err(|e| Error::io(data.display().to_string(), e))?;
        let days = common.history_days.or(self.file.history_days).unwrap_or(30);
        let origin = self.origin(common.history_days.is_some(), "history-days");
        let history_days = within(days, &(0..=DAYS_MAX), &origin)?;
        let days = common.audit_days.or(self.file.audit_days).unwrap_or(365);
        let origin = self.origin(common.audit_days.is_some(), "audit-days");
        let audit_days = within(days, &(1..=DAYS_MAX), &origin)?;
        let cache_mib = common.cache_mib.or(self.file.cache_mib).unwrap_or(64);
        let origin = self.origin(common.cache_mib.is_some(), "cache-mib");
        let cache_mib = within(cache_mib, &(8..=1 << 20), &origin)?;
        let deadline_s = common.reader_deadline.or(self.file.reader_deadline).unwrap_or(READER_DEADLINE_S);
        let origin = self.origin(common.reader_deadline.is_some(), "reader-deadline");
        let deadline_s = within(deadline_s, &(1..=READER_DEADLINE_MAX_S), &origin)?;
        Ok(StoreSettings {
            data,
            cache_size_bytes: self.cache_size(common)?,
            indexers: common.indexers.clone().or_else(|| self.file.indexers.clone()),
            fetching: fetch::FetchSettings {
                deadline: Duration::from_secs(deadline_s.into()),
                pause_holds_readers: false,
            },
            conflicts: ConflictPolicy::default(),
            encryption_key: common.encryption_key.clone().or_else(|| self.file.encryption_key.clone()),
            history_ns: i64::from(history_days) * DAY_NS,
            audit_ns: i64::from(audit_days) * DAY_NS,
            cache_bytes: cache_mib as usize * (1 << 20),
            keeps_pinned: true,
            copy: None,
            peer_port: self
                .has_peers(common)
                .then(|| common.direct_port.or(self.file.direct_port).unwrap_or(0)),
        })
    }

    fn cache_size(&self, common: &Common) -> Result<Option<u64>> {
        let Some(text) = common.cache_size.as_ref().or(self.file.cache_size.as_ref()) else {
            return Ok(None);
        };
        let too_small = || Error::invalid(format!("{text:?} is too small: expected at least 64MiB"));
        let size = parse_size(text);
        let size =
            size.and_then(|size| if size < CACHE_SIZE_MIN_BYTES { Err(too_small()) } else { Ok(size) });
        size.map(Some).map_err(|error| {
            let origin = self.origin(common.cache_size.is_some(), "cache-size");
            Error::invalid(format!("{origin}: {error}"))
        })
    }
}

fn within(number: u32, bounds: &RangeInclusive<u32>, origin: &str) -> Result<u32> {
    if bounds.contains(&number) {
        return Ok(number);
    }
    Err(Error::invalid(format!("{origin}: expected {} to {}", bounds.start(), bounds.end())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config> {
        Config::parse(text, "/etc/larder/larder.toml".into())
    }

    #[test]
    fn unknown_key_is_named_with_file_and_line() {
        let error = parse("data = \"/x\"\nlisen = \"y\"\n").expect_err("the key is unknown").to_string();
        assert!(error.starts_with("/etc/larder/larder.toml:2: ") && error.contains("`lisen`"), "{error}");
    }

    #[test]
    fn a_single_text_stands_for_a_list() {
        let proxies = |value: &str| {
            let config = parse(&format!("trusted-proxy = {value}")).map_err(|error| error.to_string())?;
            config.file.trusted_proxy.ok_or_else(|| "there is no list".to_owned())
        };
        let both = Ok(vec!["127.0.0.1".to_owned(), "10.0.0.0/8".to_owned()]);
        assert_eq!(proxies("\"127.0.0.1, 10.0.0.0/8\""), both);
        assert_eq!(proxies("[\"127.0.0.1\", \"10.0.0.0/8\"]"), both);
        let wrong = proxies("1").expect_err("a number is not an address");
        assert!(wrong.contains("expected a text or a list of texts"), "{wrong}");
    }

    #[test]
    fn guide_shows_keys_that_exist() {
        let guide = include_str!("../../../docs/guide/commands.md");
        let example = guide.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
        let config = parse(example.expect("the guide has a TOML example")).expect("every key is known");
        assert_eq!(config.file.cache_mib, Some(256));
        config.store(&Common::default()).expect("all values are within bounds");
    }
}
