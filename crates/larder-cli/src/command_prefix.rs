//! How a suggested command has to begin, so that it reaches the right drive.

use larder_daemon::config::options::GlobalOptions;
use larder_daemon::config::{Config, StoreSettings};
use larder_system::paths::SERVICE_DATA;
use larder_system::shell::shell_quote;
use std::path::Path;

/// Returns the prefix for suggested commands about this drive, such as `larder --data DIR`.
pub fn command_prefix(store: &StoreSettings) -> String {
    // Compare with the drive that a plain `larder` command would use, because the user may run a
    // suggested command without the current options and environment variables.
    let default_store = Config::load(&GlobalOptions::default())
        .and_then(|config| config.store(&GlobalOptions::default()));
    let is_default = default_store.is_ok_and(|default_store| default_store.data == store.data);
    if store.data == Path::new(SERVICE_DATA) {
        // The system service is managed as root.
        "sudo larder".into()
    } else if is_default {
        "larder".into()
    } else {
        let data = store.data.display().to_string();
        format!("larder --data {}", shell_quote(&data))
    }
}
