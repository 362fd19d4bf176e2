//! Small files in which this machine keeps what it knows of its servers.

use larder_core::Result;
use larder_store::log::Disk;
use serde::Serialize;

/// Saves `value` as JSON in the file `name`, which only this user can read. After a power cut, the file has
/// the old or the new content.
///
/// # Errors
/// Errors of the disk. After an error the old file remains.
pub fn save_json(folder: &Disk, name: &str, value: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec_pretty(value).expect("strings become JSON");
    folder.replace(name, &bytes).map_err(|error| error.about(folder.root().display()))
}
