//! Runs `larder export` and `examples/export.py`, which was written from the format's
//! specification.

use super::process::{self, ProcessOutput};
use super::server::TestEnv;
use super::world::snapshot_tree;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const TIMEOUT_SECS: u64 = 600;

/// Returns a command that runs a Python script in `examples/`, or `None` if its libraries are not
/// installed.
pub fn example_script(name: &str) -> Option<Command> {
    let libraries = super::library("LARDER_TEST_EXPORT_LIBRARIES", "python3")?;
    let mut script = Command::new("python3");
    script
        .arg(format!("{}/examples/{name}", env!("CARGO_MANIFEST_DIR")))
        .env("PYTHONPATH", libraries);
    Some(script)
}

/// Exports the drive of `env` with `larder export`, and then with the script if its libraries are
/// installed. Returns the target and the output of each.
pub fn export_with_both(env: &TestEnv, key: Option<&Path>) -> Vec<(PathBuf, ProcessOutput)> {
    let mut exporters = vec![("by-larder", env.command(&["export"]), "--encryption-key")];
    if let Some(script) = example_script("export.py") {
        exporters.push(("by-script", script, "--key"));
    }
    let mut exports = Vec::new();
    for (name, mut command, key_option) in exporters {
        command.arg(env.data_dir()).arg(env.path(name));
        if let Some(key) = key {
            command.arg(key_option).arg(key);
        }
        exports.push((env.path(name), process::run(&mut command, TIMEOUT_SECS)));
    }
    exports
}

/// Describes everything below `root` that an export must reproduce.
pub fn exported_state(root: &Path) -> BTreeMap<PathBuf, String> {
    snapshot_tree(root, |found| {
        let links = if found.is_file() { found.nlink() } else { 0 };
        format!(
            "{:o} {}.{:09} {links}",
            found.mode(),
            found.mtime(),
            found.mtime_nsec()
        )
    })
}
