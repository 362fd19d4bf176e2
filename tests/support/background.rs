//! Finds the device processes that commands have started in the background.

use super::eventually;
use super::process::signal;
use std::fs;
use std::path::PathBuf;

/// The background processes of the test environment in this folder. Dropping it kills them.
pub struct DeviceProcesses(pub PathBuf);

impl DeviceProcesses {
    /// Returns the IDs of the running processes.
    pub fn ids(&self) -> Vec<i32> {
        let defaults = fs::read_dir(self.0.join("home/.local/share/larder-devices"));
        let defaults = defaults
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());

        let holder = |data: PathBuf| {
            let id: i32 = fs::read_to_string(data.join("lock")).ok()?.parse().ok()?;
            // The ID may have been reused.
            let variables = fs::read(format!("/proc/{id}/environ")).ok()?;
            let expected = format!("LARDER_DATA={}\0", data.display());
            String::from_utf8_lossy(&variables)
                .contains(&expected)
                .then_some(id)
        };
        defaults
            .chain([self.0.join("data")])
            .filter_map(holder)
            .collect()
    }

    /// Kills the processes, and waits for them to end. Returns false if there were none.
    pub fn kill(&self) -> bool {
        let ids = self.ids();
        for id in &ids {
            signal(*id, libc::SIGKILL);
            // Only the first thread remains of a process that has closed its files.
            eventually(|| fs::read_dir(format!("/proc/{id}/task")).map_or(0, Iterator::count) <= 1);
        }
        !ids.is_empty()
    }
}

impl Drop for DeviceProcesses {
    fn drop(&mut self) {
        self.kill();
    }
}
