//! Stores the last text of each ignore file, so that its patterns outlive the file and a restart.

use super::renames::NamedFolders;
use larder_core::{Error, Result, Timestamp};
use larder_policy::folder_sync::ItemId;
use larder_store::log::Disk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The [`Memory`] of a synced folder, in the pair's data directory.
pub(super) const IGNORE_MEMORY_FILE: &str = "ignore-files.json";
/// The folder in a data directory with a JSON file for each published or shown folder, which
/// remembers its ignore files.
pub const IGNORE_MEMORY_DIR: &str = "ignore-files";

/// The ignore files that apply to one synced, published or shown folder, or to a user's copies.
#[derive(Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Memory {
    /// The files by the path of their folder, in which bytes that are not UTF-8 are written as
    /// `%XX`. The path is absolute for a folder above the top folder, and relative otherwise.
    pub(super) files: BTreeMap<String, RememberedFile>,
    /// When this record was started, if the folder had published items by then.
    pub(super) adopted_at: Option<Timestamp>,
}

/// An ignore file as it was last read.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RememberedFile {
    pub(super) text: String,
    pub(super) folder_id: ItemId,
    #[serde(default)]
    pub(super) folders: NamedFolders,
}

/// Reads the JSON file at `path`, if it exists.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let json = match std::fs::read(path) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|e| Error::io(path.display().to_string(), e))?,
    };
    serde_json::from_slice(&json).map(Some).map_err(|_| {
        Error::corrupt(format!(
            "{} is damaged: check that no .larderignore is missing, and move that file elsewhere",
            path.display()
        ))
    })
}

/// Replaces the file at `path`, and creates its folder if necessary.
pub(super) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(Error::invalid(format!("{} is not a file", path.display())));
    };
    let disk = Disk::new(dir.to_owned(), None);
    disk.create_root()?;
    let json = serde_json::to_vec(value).expect("plain values always serialize");
    disk.replace(&name.to_string_lossy(), &json)
}
