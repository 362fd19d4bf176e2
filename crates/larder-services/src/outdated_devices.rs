//! Remembers which devices are too old for this server.
//!
//! The list is only in memory, because such a device keeps retrying, and so reveals itself again
//! after a restart.

use parking_lot::Mutex;
use std::collections::HashSet;

/// The maximum number of listed devices. At this limit the list starts over.
const MAX_DEVICES: usize = 4096;

/// The IDs of the devices that need an upgrade.
#[derive(Default)]
pub struct OutdatedDevices(Mutex<HashSet<String>>);

impl OutdatedDevices {
    /// Records that a device needs an upgrade. Returns false if that was already known.
    pub fn insert(&self, device: &str) -> bool {
        let mut devices = self.0.lock();
        if devices.len() >= MAX_DEVICES {
            devices.clear();
        }
        devices.insert(device.to_owned())
    }

    /// Records that a device runs a supported release.
    pub fn remove(&self, device: &str) {
        self.0.lock().remove(device);
    }

    /// Returns true if the device needs an upgrade.
    pub fn contains(&self, device: &str) -> bool {
        self.0.lock().contains(device)
    }
}
