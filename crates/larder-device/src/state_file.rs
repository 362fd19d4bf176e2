//! Reads the small JSON files in which a device keeps its state.

use larder_core::{Error, ErrorKind, Result};
use serde::de::DeserializeOwned;
use std::path::Path;

/// Returns the error for a file or directory whose migration has not been possible so far.
pub(crate) fn not_migrated_error(path: &Path) -> Error {
    let message = format!(
        "{} was written by another version of Larder, and has not been upgraded",
        path.display()
    );
    Error::unsupported(message).with_hint(
        "if that version is still running, unmount its folders, stop its commands, and mount \
         again; otherwise, make sure that the disk has room",
    )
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
