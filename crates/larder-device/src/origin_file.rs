//! The file that marks a data directory as a device's, and names its server. It must be written
//! before the store is created.

use crate::credentials::RegisteredServer;
use crate::state_file::{not_migrated_error, read_json};
use larder_client::save_json;
use larder_core::{ErrorKind, Result};
use larder_store::log::Disk;
use larder_system::data_directory::{EARLIER_FOLDER, ORIGIN_FILE, contains_drive, is_device};
use larder_system::directory_format::DEVICE;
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
    /// the directory is of a newer release, or has not been migrated yet.
    pub fn read(data: &Path) -> Result<Option<Self>> {
        let Some(fields) = read_json(data, ORIGIN_FILE)? else {
            return Ok(None);
        };
        DEVICE.check(data)?;
        serde_json::from_value(fields)
            .map(Some)
            .map_err(|_| not_migrated_error(data))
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

/// Checks that `data` neither is nor contains a device directory that this release cannot use yet,
/// whose unsent changes a mount would overlook and a logout would delete.
///
/// # Errors
/// `Unsupported` if there is such a directory.
pub fn check_device_format(data: &Path) -> Result<()> {
    // An interrupted migration may have moved the stores, but not yet written the origin file.
    let stores = stores_in(data).chain(stores_in(&data.join(EARLIER_FOLDER)));
    let unmigrated = if is_device(data) {
        vec![data.to_owned()]
    } else {
        stores.collect()
    };

    for dir in unmigrated {
        if let Err(error) = OriginFile::read(&dir)
            && error.kind() == ErrorKind::Unsupported
        {
            return Err(error);
        }
    }
    Ok(())
}

fn stores_in(parent: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|dir| contains_drive(dir))
}
