//! The file that marks a data directory as a device's, and names its server. It must be written
//! before the store is created.

use crate::credentials::RegisteredServer;
use larder_client::save_json;
use larder_core::{Error, ErrorKind, Result};
use larder_store::log::Disk;
use larder_system::data_directory::{ORIGIN_FILE, contains_drive};
use larder_system::shell::shell_quote;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The content of `origin.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OriginFile {
    /// The URL that identifies the login to the server.
    pub server: String,
    /// The [account](RegisteredServer::account) that the directory belongs to.
    pub account: String,
    /// The ID of each project that was mounted by name. The name may later refer to a different
    /// project, which must not take the place of this one in fstab.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
}

impl OriginFile {
    /// Reads the file in `data`. Returns `None` if `data` is not a device's data directory.
    ///
    /// # Errors
    /// `NotADirectory` if `data` is a file, `Corrupt` if the file is not JSON, and `Unsupported` if
    /// it has the fields of another version.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        let Some(fields) = read_json(data, ORIGIN_FILE)? else {
            return Ok(None);
        };
        serde_json::from_value(fields)
            .map(Some)
            .map_err(|_| unsupported_error(data))
    }

    /// Saves this record in the data directory.
    pub fn save(&self, data: &Path) -> Result<()> {
        save_json(&Disk::new(data.to_owned(), None), ORIGIN_FILE, self)
    }

    /// Returns true if the directory belongs to the account of `login`.
    pub fn belongs_to(&self, login: &RegisteredServer) -> bool {
        self.account == login.id()
    }

    /// Returns the login that the directory belongs to.
    ///
    /// # Errors
    /// `Denied` if its account is not logged in.
    pub(crate) fn login(&self) -> Result<RegisteredServer> {
        RegisteredServer::load_by_id(&self.account, &self.server)
    }

    /// Returns the ID of the project that was mounted as `name`.
    pub fn id_of(&self, name: &str) -> Option<&str> {
        self.names.get(name).map(String::as_str)
    }
}

/// Checks that `data` neither is nor contains a device directory of another version, whose unsent
/// changes a mount would overlook and a logout would delete.
///
/// # Errors
/// `Unsupported`, with advice on how to save those changes.
pub fn check_device_format(data: &Path) -> Result<()> {
    // Development builds had a store for each project, and later set some of them aside.
    if let Some(dir) = stores_in(&data.join("@earlier")).next() {
        return Err(unsupported_error(&dir));
    }
    for dir in stores_in(data).chain([data.to_owned()]) {
        if let Err(error) = OriginFile::read(&dir)
            && error.kind() == ErrorKind::Unsupported
        {
            return Err(error);
        }
    }
    Ok(())
}

fn stores_in(parent: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|dir| contains_drive(dir))
}

fn unsupported_error(data: &Path) -> Error {
    let data = data.display().to_string();
    let message =
        format!("{data} was written by another version of Larder, and may have unsent changes");
    Error::unsupported(message).with_hint(format!(
        "send them with that version, or save the files with `larder export {} FOLDER`; then move \
         the directory elsewhere",
        shell_quote(&data)
    ))
}

/// Reads the file `name` in the folder `data`. Returns `None` if it does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(data: &Path, name: &str) -> Result<Option<T>> {
    let path = data.join(name);
    match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| Error::corrupt(path.display().to_string()).with_source(e)),
        Err(e) => match e.kind() {
            std::io::ErrorKind::NotFound => Ok(None),
            std::io::ErrorKind::NotADirectory => Err(Error::new(
                ErrorKind::NotADirectory,
                format!("{} is not a folder", data.display()),
            )),
            _ => Err(Error::io(path.display().to_string(), e)),
        },
    }
}
