//! Folder mtimes on both sides. User changes update a folder's mtime, but changes made by sync runs
//! do not.

use super::World;
use larder_core::Timestamp;
use larder_policy::conflict::Side;
use larder_policy::folder_sync::FolderTimes;
use larder_policy::folder_sync::path::parent;

impl World {
    /// Updates the mtime of the parent of `path`, because a user changed something in that folder.
    pub(super) fn touch(&mut self, on: Side, path: &[u8]) {
        let time = Timestamp(self.next_number() as i64);
        if let Some(folder) = self.trees[on as usize].get(parent(path)) {
            self.times.insert(folder.id.number, time);
        }
    }

    fn time(&self, folder: u64) -> Timestamp {
        self.times
            .get(&folder)
            .copied()
            .unwrap_or(Timestamp(folder as i64))
    }

    /// Gives the folder `to`, which a run is creating on side `on`, the mtime of the source folder
    /// `from`.
    pub(super) fn copy_time(&mut self, on: Side, from: u64, to: u64) {
        let time = self.time(from);
        self.times.insert(to, time);
        let remote_number = if on == Side::Remote { to } else { from };
        self.recorded_times
            .insert(remote_number, FolderTimes::equal(time));
    }

    /// Returns the local and remote item numbers of each folder that exists on both sides.
    fn folders(&mut self) -> Vec<[u64; 2]> {
        let local = self.local();
        let remote = &self.trees[1];
        let pairs = local
            .iter()
            .filter_map(|(path, here)| Some([here, remote.get(path)?]));
        let folders = pairs.filter(|pair| pair.iter().all(|item| item.content.is_folder()));
        folders
            .map(|pair| pair.map(|item| item.id.number))
            .collect()
    }

    /// Records the current mtimes, as a run does before changing anything.
    pub(super) fn record_times(&mut self) {
        for pair in self.folders() {
            let mtimes = pair.map(|folder| Some(self.time(folder)));
            self.recorded_times
                .entry(pair[1])
                .or_default()
                .observe(mtimes);
        }
    }

    /// Brings each folder's mtime in line with the other side. Returns `None` if the run is
    /// interrupted.
    pub(super) fn sync_times(&mut self) -> Option<()> {
        for pair in self.folders() {
            for side in Side::BOTH {
                let mut recorded = self.recorded_times[&pair[1]];
                if recorded.needs_update(side) {
                    self.times.insert(pair[side as usize], recorded.wanted());
                    self.step()?;
                    recorded.record_applied(side, recorded.wanted());
                    self.recorded_times.insert(pair[1], recorded);
                }
            }
        }
        Some(())
    }

    /// Returns true if every folder has the same mtime on both sides.
    pub(super) fn has_equal_times(&mut self) -> bool {
        self.folders()
            .into_iter()
            .all(|[here, there]| self.time(here) == self.time(there))
    }
}
