//! The file that marks a data directory as a device's, and names its server. It must be written
//! before the store is created.

use super::credentials::RegisteredServer;
use crate::config::data_directory::ORIGIN_FILE;
use larder_client::save_json;
use larder_core::{Error, ErrorKind, Result};
use larder_store::log::Disk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The content of `origin.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginFile {
    /// The URL that identifies the login to the server.
    pub server: String,
    /// The [account](RegisteredServer::account) that the directory belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The ID of each project that was mounted by name. The name may later refer to a different
    /// project, which must not take the place of this one in fstab.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<String, String>,
    /// Only in the data directory of an earlier version, which mirrored a single project: the name
    /// under which that project was mounted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) project: Option<String>,
    /// The ID of `project`, if it differs from the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<String>,
}

impl OriginFile {
    /// Reads the file in `data`. Returns `None` if `data` is not a device's data directory.
    ///
    /// # Errors
    /// `NotADirectory` if `data` is a file, and `Corrupt` if the file cannot be parsed.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        read_json(data, ORIGIN_FILE)
    }

    pub(crate) fn save(&self, data: &Path) -> Result<()> {
        save_json(&Disk::new(data.to_owned(), None), ORIGIN_FILE, self)
    }

    /// Returns true if the directory belongs to the account of `login`.
    pub fn belongs_to(&self, login: &RegisteredServer) -> bool {
        self.login_id() == login.id()
    }

    /// Returns the login that the directory belongs to.
    ///
    /// # Errors
    /// `Denied` if its account is not logged in.
    pub(super) fn login(&self) -> Result<RegisteredServer> {
        RegisteredServer::load_by_id(self.login_id(), &self.server)
    }

    fn login_id(&self) -> &str {
        self.account.as_deref().unwrap_or(&self.server)
    }

    /// Returns the ID of the project that was mounted as `name`.
    pub fn id_of(&self, name: &str) -> Option<&str> {
        match &self.project {
            Some(project) if project == name => Some(self.id.as_deref().unwrap_or(project)),
            _ => self.names.get(name).map(String::as_str),
        }
    }
}

/// Reads the file `name` in the folder `data`. Returns `None` if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(data: &Path, name: &str) -> Result<Option<T>> {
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
