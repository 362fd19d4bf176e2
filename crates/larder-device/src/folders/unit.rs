//! Names the systemd unit that runs a device's folders. See systemd/larder-device@.service.

use larder_core::ChunkId;
use std::path::{Path, PathBuf};

/// Location of the units' environment files, relative to the home directory.
const SETTINGS_DIR: &str = ".config/larder/devices";

/// Returns the unit for the data directory `data`, and its environment file below `home`.
pub fn device_unit(home: &Path, data: &Path) -> (String, PathBuf) {
    let hash = ChunkId::from_body(data.as_os_str().as_encoded_bytes()).prefix();
    let file = home.join(SETTINGS_DIR).join(format!("{hash:016x}.env"));
    (format!("larder-device@{hash:016x}"), file)
}
