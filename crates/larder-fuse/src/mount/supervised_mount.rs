//! The mount that a standby process supervises, at all of its mount points.

use crate::mount::mountinfo::DeviceNumber;
use crate::mount::{attach, mountinfo};
use larder_policy::Retry;
use rustix::event::{Timespec, poll};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The longest pause between two attempts to mount again.
const AGAIN_PAUSE_MAX: Duration = Duration::from_secs(10);

/// A supervised mount.
pub(crate) struct SupervisedMount {
    /// The minor device number.
    pub(crate) minor: u32,
    /// The source in the table of mounts.
    pub(crate) source: PathBuf,
    /// The first mount point.
    pub(crate) mountpoint: PathBuf,
    /// The arguments with which this program mounts again once the server is back. The mount point follows
    /// them. Empty if the server mounts by itself.
    pub(crate) again: Vec<OsString>,
}

impl SupervisedMount {
    /// Returns true if the server runs as another user, who may neither mount nor unmount.
    pub(crate) fn is_of_another(&self) -> bool {
        !self.again.is_empty()
    }

    /// Returns the mount points that no other mount covers.
    pub(crate) fn places(&self) -> Vec<PathBuf> {
        mountinfo::places(DeviceNumber::of_fuse(self.minor), &self.source).unwrap_or_default()
    }

    /// Unmounts at the server's request. The server keeps running until the last user of the mount has
    /// finished.
    pub(crate) fn take_away(&self) {
        for place in self.places() {
            let _ = crate::unmount(&place);
        }
    }

    /// Ends the mount after the server has finished with it. `lives` is true if the connection still works.
    pub(crate) fn clean_up(&self, lives: bool) {
        let mut places = self.places();
        if lives {
            self.cut();
        } else {
            // After an unmount, the next mount of the same drive may have this number.
            places.retain(|place| crate::is_abandoned(place).unwrap_or(false));
        }
        for place in places {
            let _ = attach::unmount(&place, true);
        }
    }

    /// Aborts the connection. The mount stays in place, unless only an unmount can end it.
    pub(crate) fn cut(&self) {
        match attach::Switch::open(self.minor) {
            Some(switch) => switch.cut(),
            None => self.take_away(),
        }
    }

    /// Runs the command that replaces a dead mount until it has succeeded at each mount point. Those that
    /// another mount covers, and that a user unmounted, are left out. The command fails while no server is
    /// running. Calls `jitter` for each pause.
    pub(crate) fn mount_again(&self, jitter: fn() -> u32) {
        let mut retry = Retry::new(AGAIN_PAUSE_MAX);
        loop {
            for place in self.places() {
                let mut command = Command::new("/proc/self/exe");
                command.args(&self.again).arg(place).env_remove("NOTIFY_SOCKET");
                command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
                let _ = command.status();
            }
            if self.places().is_empty() {
                return;
            }
            let pause = Timespec::try_from(retry.next_delay(jitter())).expect("the pause is short");
            let _ = poll(&mut [], Some(&pause));
        }
    }
}
