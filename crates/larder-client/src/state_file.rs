//! Small state files in which this machine stores what it knows about its servers.

use larder_core::Result;
use larder_store::log::Disk;
use serde::Serialize;

/// Saves `value` as JSON in the file `name`, readable only by this user. The write is atomic, even
/// across a power failure.
///
/// # Errors
/// Disk errors, after which the old file is unchanged.
pub fn save_json(folder: &Disk, name: &str, value: &impl Serialize) -> Result<()> {
    let bytes = serde_json::to_vec_pretty(value).expect("plain values serialize to JSON");
    folder
        .replace(name, &bytes)
        .map_err(|error| error.context(folder.root().display()))
}
