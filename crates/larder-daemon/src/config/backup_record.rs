//! What a data directory remembers of its copy, so that it opens without any setting. The files hold secrets:
//! only their owner can read them, and they are never part of the copy or of a message.

use super::key_file::read_key;
use crate::actor::host_name;
use larder_core::{Error, Result, hex};
use larder_drive::Clock;
use larder_engines::postgres::Ownership;
use larder_engines::s3::{S3, S3Credentials, S3Url};
use larder_http::tls::{acme, self_signed};
use larder_store::log::Disk;
use larder_store::log::copy::{CopyParts, CopySettings, has_copy};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

/// The file with the key, as `--copy-key` reads it.
pub const KEY_FILE: &str = "copy-key";
/// The file with the [`CopyRecord`].
const RECORD_FILE: &str = "copy.json";
/// The files besides the log without which a restored server would be another one for its clients.
const FILES: [&str; 4] = [self_signed::CERT, self_signed::KEY, acme::CERTIFICATE, acme::RECORD];

/// Where a copy is, and how it is kept.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    pub url: String,
    pub credentials: Credentials,
    pub numbers: CopyNumbers,
    /// Set if the data directory only shows the past.
    pub view: Option<PastView>,
    /// True until a start has shown the key that Larder has made.
    #[serde(default)]
    pub has_new_key: bool,
    /// It has a file of its own.
    #[serde(skip)]
    pub key: [u8; 32],
}

/// The credentials for a bucket.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    pub id: String,
    pub secret: String,
    pub session_token: Option<String>,
}

/// The numbers that an operator has set. Others have the defaults of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyNumbers {
    pub lag_ns: Option<i64>,
    pub keep_ns: Option<i64>,
    pub drive_bytes: Option<u64>,
    /// `u64::MAX` ends an earlier limit.
    pub local_bytes: Option<u64>,
}

/// The past that a data directory shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastView {
    /// The argument of `--at`, which may be relative.
    pub asked: String,
    /// The time of the state that was found.
    pub as_of: String,
}

/// A copy with its client, ready for the store.
#[derive(Clone)]
pub struct DriveCopy {
    pub record: CopyRecord,
    pub parts: CopyParts,
    /// Holds the end of the log, if this server has just taken the drive over.
    pub tail: Option<Arc<Ownership>>,
}

impl CopyRecord {
    /// Reads the record of a drive that has a copy. Returns `None` for any other directory, and if the file
    /// is missing.
    ///
    /// # Errors
    /// `Invalid` if the record or the key cannot be read.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        if !has_copy(data) {
            return Ok(None);
        }
        let path = data.join(RECORD_FILE);
        let bytes = match std::fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|e| Error::io(path.display().to_string(), e))?,
        };
        // The message of the parser could quote a secret.
        let record: Self = serde_json::from_slice(&bytes).map_err(|_| {
            let advice = "delete it, and start once with --copy and the credentials";
            Error::invalid(format!("{} is damaged", path.display())).advise(advice)
        })?;
        if !data.join(KEY_FILE).exists() {
            return Ok(None);
        }
        Ok(Some(Self { key: read_key(&data.join(KEY_FILE), "the key of the copy")?, ..record }))
    }

    /// Saves the record and the key.
    pub fn save(&self, data: &Path) -> Result<()> {
        let folder = Disk::new(data.to_owned(), None);
        folder.replace(KEY_FILE, format!("{}\n", hex::digits(&self.key)).as_bytes())?;
        folder.replace(RECORD_FILE, &serde_json::to_vec_pretty(self).expect("text becomes JSON"))
    }

    /// Notes that the key was shown.
    pub fn note_key_shown(&self, data: &Path) -> Result<()> {
        if self.has_new_key { Self { has_new_key: false, ..self.clone() }.save(data) } else { Ok(()) }
    }

    /// Removes the record with its credentials. The key stays, because the objects in the bucket do.
    pub fn remove(data: &Path) -> Result<()> {
        std::fs::remove_file(data.join(RECORD_FILE)).map_err(|e| Error::io(RECORD_FILE, e))
    }

    /// Makes the client of the bucket. That needs no network.
    ///
    /// # Errors
    /// `Invalid` for a URL that cannot be parsed.
    pub fn connect(self) -> Result<DriveCopy> {
        let Credentials { id, secret, session_token } = self.credentials.clone();
        let objects = S3::new(&self.url.parse::<S3Url>()?, S3Credentials { id, secret, session_token })?;
        let usual = CopySettings::default();
        let settings = CopySettings {
            lag_ns: self.numbers.lag_ns.unwrap_or(usual.lag_ns),
            keep_ns: self.numbers.keep_ns.unwrap_or(usual.keep_ns),
            drive_bytes: self.numbers.drive_bytes.unwrap_or(usual.drive_bytes),
            local_bytes: self.numbers.local_bytes.filter(|bytes| *bytes < u64::MAX),
            files: FILES.map(str::to_owned).to_vec(),
        };
        let clock = Clock::system();
        let parts = CopyParts {
            objects: Arc::new(objects),
            key: self.key,
            host: host_name(),
            now: Arc::new(move || clock.now()),
            settings,
        };
        Ok(DriveCopy { record: self, parts, tail: None })
    }
}

impl CopyNumbers {
    /// Returns these numbers, and those of `earlier` where there is none.
    pub fn or(self, earlier: Self) -> Self {
        Self {
            lag_ns: self.lag_ns.or(earlier.lag_ns),
            keep_ns: self.keep_ns.or(earlier.keep_ns),
            drive_bytes: self.drive_bytes.or(earlier.drive_bytes),
            local_bytes: self.local_bytes.or(earlier.local_bytes),
        }
    }
}

impl DriveCopy {
    /// Returns the copy that a data directory remembers, if its drive has one.
    ///
    /// # Errors
    /// `Invalid` if it has one, but does not know where.
    pub fn remembered(data: &Path) -> Result<Option<Self>> {
        match CopyRecord::read(data)? {
            None if has_copy(data) => {
                let what = format!("the drive in {} has a copy, but does not know where", data.display());
                Err(Error::invalid(what).advise("start it once with --copy, --copy-key and the credentials"))
            }
            record => record.map(CopyRecord::connect).transpose(),
        }
    }
}

impl fmt::Debug for DriveCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DriveCopy").field("url", &self.record.url).finish_non_exhaustive()
    }
}
