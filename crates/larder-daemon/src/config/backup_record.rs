//! The backup configuration saved in a data directory, which lets the drive be opened without any
//! flags.
//!
//! These files contain secrets. Only their owner can read them, and their contents never appear in
//! the backup or in a message.

use super::key_file::{parse_key, read_key};
use crate::migrate::directory::{self, stored_name};
use larder_backends::directory::Directory;
use larder_backends::postgres::PrimaryLease;
use larder_backends::s3::{S3, S3Credentials, S3Url};
use larder_core::{Error, Result, hex};
use larder_drive::Clock;
use larder_server::tls::acme;
use larder_store::log::Disk;
use larder_store::log::backup::{
    BackupDeps, BackupSettings, ObjectStore, UnusableStore, has_backup,
};
use larder_system::actor::host_name;
use larder_system::tls::self_signed;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Name of the key file, in the format that `--backup-key` accepts.
pub const KEY_FILE: &str = "backup-key";
/// Name of the file that stores the [`BackupRecord`].
const RECORD_FILE: &str = "backup.json";
/// Name of the file that lists the second copies of the backup.
pub(crate) const COPIES_FILE: &str = "backup-copies.json";
/// Name of the file that lists the second copies whose last update has failed.
pub(crate) const FAILED_COPIES_FILE: &str = "backup-failed-copies.json";
/// Files that are backed up along with the log, so that a restored server presents the same TLS
/// identity to its clients, and knows when a second copy has failed or is due.
const BACKED_UP_FILES: [&str; 6] = [
    COPIES_FILE,
    FAILED_COPIES_FILE,
    self_signed::CERT_FILE,
    self_signed::KEY_FILE,
    acme::CERTIFICATE_FILE,
    acme::RECORD_FILE,
];

/// Returns the directory that the backup location `url` names, or `None` if it names a bucket.
pub fn as_directory(url: &str) -> Option<&Path> {
    url.starts_with('/').then(|| Path::new(url))
}

/// The saved location and settings of a backup.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The S3 URL or absolute path of the backup.
    pub url: String,
    /// The locations that `larder backup restart` has given up. The settings may still name one.
    #[serde(default)]
    pub former_urls: Vec<String>,
    /// The credentials, for a backup in a bucket.
    pub credentials: Option<Credentials>,
    /// The name of the file that identifies the disk, for a backup in a directory.
    pub marker: Option<String>,
    /// The backup interval, retention and size limits.
    pub numbers: BackupTuning,
    /// Set if the data directory is only a point-in-time view of the drive.
    pub view: Option<PointInTimeView>,
    /// True if Larder generated the key and has not yet shown it at startup.
    #[serde(default)]
    pub has_new_key: bool,
    /// The backup's encryption key. It is stored in a separate file, [`KEY_FILE`].
    #[serde(skip)]
    pub key: [u8; 32],
}

/// The credentials for a bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The access key ID.
    pub id: String,
    /// The secret access key.
    pub secret: String,
    /// The session token, for temporary credentials.
    pub session_token: Option<String>,
}

/// Numeric backup settings chosen by the operator. Unset values use the store's defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTuning {
    /// How long changes may wait before they are backed up, in nanoseconds.
    pub lag_ns: Option<i64>,
    /// How long restore points are retained, in nanoseconds.
    pub keep_ns: Option<i64>,
    /// The drive's capacity in bytes, as reported to `df` and to devices.
    pub drive_bytes: Option<u64>,
    /// Local disk usage in bytes above which data is offloaded. `u64::MAX` removes a previously
    /// saved limit.
    pub local_bytes: Option<u64>,
}

/// The point in time that a data directory shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PointInTimeView {
    /// The `--at` argument as given, which may be a relative time.
    pub asked: String,
    /// The time of the restore point that was selected.
    pub as_of: String,
}

/// A backup configuration together with its object store, ready to be passed to the store.
#[derive(Clone)]
pub struct DriveBackup {
    /// The backup's location and settings.
    pub record: BackupRecord,
    /// The object store, key and settings in the form that the store needs.
    pub deps: BackupDeps,
    /// False if the key file is lost, so that the key in `record` and `deps` is meaningless.
    pub has_key: bool,
    /// The primary's lease, which also stores the WAL tail. Set only if this server has just become
    /// the primary of a cluster.
    pub primary_lease: Option<Arc<PrimaryLease>>,
}

impl BackupRecord {
    /// Reads the saved backup configuration. Returns `None` if `data` does not contain a drive with
    /// a backup, or if the record or key file is missing or damaged.
    ///
    /// # Errors
    /// Errors from reading the files; `Unsupported` if a newer release has written them; `Invalid`
    /// if other users can read the key.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        let Some(record) = Self::read_without_key(data)? else {
            return Ok(None);
        };
        Ok(read_saved_key(data)?.map(|key| Self { key, ..record }))
    }

    /// Like [`BackupRecord::read`], but does not read the key, which is left as zeros.
    pub fn read_without_key(data: &Path) -> Result<Option<Self>> {
        directory::check(data)?;
        if !has_backup(data) {
            return Ok(None);
        }
        // Drop the parser's error message, because it could quote a secret.
        let bytes = read_if_exists(&data.join(stored_name(data, RECORD_FILE)))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Saves the record and the key.
    pub fn save(&self, data: &Path) -> Result<()> {
        let folder = Disk::new(data.to_owned(), None);
        folder.replace(
            stored_name(data, KEY_FILE),
            format!("{}\n", hex::encode(&self.key)).as_bytes(),
        )?;
        folder.replace(
            stored_name(data, RECORD_FILE),
            &serde_json::to_vec_pretty(self).expect("the record serializes to JSON"),
        )
    }

    /// Records that the generated key has been shown to the user.
    pub fn mark_key_shown(&self, data: &Path) -> Result<()> {
        if !self.has_new_key {
            return Ok(());
        }
        let shown = Self {
            has_new_key: false,
            ..self.clone()
        };
        shown.save(data)
    }

    /// Removes the record, including the credentials. The key is kept, because the encrypted
    /// objects remain in the bucket.
    pub fn remove(data: &Path) -> Result<()> {
        match std::fs::remove_file(data.join(stored_name(data, RECORD_FILE))) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io(RECORD_FILE, e)),
            _ => Ok(()),
        }
    }

    /// Returns true if data may be offloaded. A directory is often on a single removable disk, so
    /// it is used for offloading only if the operator has set a local size limit.
    pub fn offloads(&self) -> bool {
        self.credentials.is_some() || self.local_bytes().is_some()
    }

    /// Returns the limit on local disk usage, unless it is unset or `off` (stored as `u64::MAX`).
    fn local_bytes(&self) -> Option<u64> {
        self.numbers.local_bytes.filter(|bytes| *bytes < u64::MAX)
    }

    /// Creates the client for the object store, without accessing the store.
    ///
    /// # Errors
    /// `Invalid` if the URL cannot be parsed, or if a bucket has no credentials.
    pub fn connect(self) -> Result<DriveBackup> {
        let objects: Arc<dyn ObjectStore> = match (&self.marker, self.credentials.clone()) {
            (Some(marker), _) => Arc::new(Directory::new(Path::new(&self.url), marker)),
            (None, Some(credentials)) => {
                let credentials = S3Credentials {
                    id: credentials.id,
                    secret: credentials.secret,
                    session_token: credentials.session_token,
                };
                Arc::new(S3::new(&self.url.parse::<S3Url>()?, credentials)?)
            }
            (None, None) => return Err(missing_credentials_error(&self.url)),
        };
        Ok(self.with_store(objects))
    }

    fn with_store(self, objects: Arc<dyn ObjectStore>) -> DriveBackup {
        let defaults = BackupSettings::default();
        let settings = BackupSettings {
            interval_ns: self.numbers.lag_ns.unwrap_or(defaults.interval_ns),
            retention_ns: self.numbers.keep_ns.unwrap_or(defaults.retention_ns),
            drive_bytes: self.numbers.drive_bytes,
            offloads: self.offloads(),
            local_bytes: self.local_bytes(),
            files: BACKED_UP_FILES.map(str::to_owned).to_vec(),
            ..defaults
        };

        let clock = Clock::system();
        let deps = BackupDeps {
            objects,
            key: self.key,
            host: host_name(),
            now: Arc::new(move || clock.now()),
            settings,
        };
        DriveBackup {
            record: self,
            deps,
            has_key: true,
            primary_lease: None,
        }
    }
}

/// Returns the path of the key file in `data`.
pub fn key_file(data: &Path) -> PathBuf {
    data.join(stored_name(data, KEY_FILE))
}

/// Reads the key file in `data`. Returns `None` if it is missing or holds no key.
///
/// # Errors
/// Errors from reading the file; `Invalid` if other users can read it.
pub fn read_saved_key(data: &Path) -> Result<Option<[u8; 32]>> {
    let path = key_file(data);
    let bytes = read_if_exists(&path)?.unwrap_or_default();
    if parse_key(&String::from_utf8_lossy(&bytes)).is_none() {
        return Ok(None);
    }
    read_key(&path, "the backup key").map(Some)
}

fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
        Err(e) => Err(Error::io(path.display().to_string(), e)),
    }
}

/// Returns the error for a bucket whose credentials are unknown.
pub(crate) fn missing_credentials_error(url: &str) -> Error {
    Error::invalid(format!("{url} needs credentials")).with_hint(
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY; the service reads \
         /etc/larder/environment",
    )
}

impl BackupTuning {
    /// Fills in any unset values from `fallback`.
    pub fn or(self, fallback: Self) -> Self {
        Self {
            lag_ns: self.lag_ns.or(fallback.lag_ns),
            keep_ns: self.keep_ns.or(fallback.keep_ns),
            drive_bytes: self.drive_bytes.or(fallback.drive_bytes),
            local_bytes: self.local_bytes.or(fallback.local_bytes),
        }
    }
}

impl DriveBackup {
    /// Loads the backup configuration saved in a data directory. Returns `None` if the drive has no
    /// backup. If the configuration or the key is lost, the backup fails with a message that says
    /// so, and the drive opens nevertheless.
    ///
    /// # Errors
    /// Errors from [`BackupRecord::read`] and [`BackupRecord::connect`].
    pub fn load(data: &Path) -> Result<Option<Self>> {
        if !has_backup(data) {
            return Ok(None);
        }

        let key = read_saved_key(data)?;
        let (record, store) = match (BackupRecord::read_without_key(data)?, key) {
            (Some(record), Some(key)) => return BackupRecord { key, ..record }.connect().map(Some),
            (Some(record), None) => {
                let store = UnusableStore {
                    reason: format!("the backup key in {KEY_FILE} is missing or damaged"),
                    hint: "start the server once with --backup-key FILE, or start a backup with a \
                           new key in a new place with `larder backup restart DESTINATION`"
                        .to_owned(),
                };
                (record, store)
            }
            (None, _) => {
                let store = UnusableStore {
                    reason: format!("the backup's location in {RECORD_FILE} is missing or damaged"),
                    hint: "start the server once with --backup, or run `larder backup restart \
                           DESTINATION` to start afresh"
                        .to_owned(),
                };
                (BackupRecord::default(), store)
            }
        };

        tracing::warn!(hint = store.hint, "{}", store.reason);
        let record = BackupRecord {
            key: key.unwrap_or_default(),
            has_new_key: false,
            ..record
        };
        Ok(Some(Self {
            has_key: key.is_some(),
            ..record.with_store(Arc::new(store))
        }))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}

impl fmt::Debug for DriveBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriveBackup")
            .field("url", &self.record.url)
            .finish_non_exhaustive()
    }
}
