//! Which writes a quota may reject.

use crate::operation::Client;
use crate::tree::{Content, Tree};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Quotas {
    /// The limits that Anna has set, in bytes by project.
    pub limits: BTreeMap<String, u64>,
    /// The least room in bytes that each project has had since a device last sent everything. The
    /// device may not know that there is more room by now.
    least_room: BTreeMap<(Client, String), u64>,
    /// The bytes that a device has written to each project since then.
    unsent: BTreeMap<(Client, String), u64>,
}

impl Quotas {
    fn room(&self, project: &str, server: &Tree) -> u64 {
        match self.limits.get(project) {
            Some(limit) => limit.saturating_sub(server.used_bytes(project)),
            None => u64::MAX,
        }
    }

    /// Records that `device` may have heard how much room the projects have.
    pub fn contacted_server(&mut self, device: Client, server: &Tree) {
        for project in self.limits.keys() {
            let room = self.room(project, server);
            let key = (device, project.clone());
            let least = self.least_room.entry(key).or_insert(room);
            *least = room.min(*least);
        }
    }

    pub fn wrote(&mut self, device: Client, project: &str, bytes: u64) {
        *self.unsent.entry((device, project.to_owned())).or_default() += bytes;
    }

    /// Records the files that `device` has queued by itself, such as recovered files.
    pub fn shows(&mut self, device: Client, view: &Tree, server: &Tree) {
        for project in self.limits.keys() {
            // A file that the server has under another name needs no room.
            let mut stored: Vec<Content> = server.files_in(project).map(|(_, own)| own).collect();
            let mut bytes = 0;
            for (_, content) in view.files_in(project) {
                match stored.iter().position(|own| *own == content) {
                    Some(index) => _ = stored.swap_remove(index),
                    None => bytes += content.size_bytes(),
                }
            }

            let unsent = self.unsent.entry((device, project.clone())).or_default();
            *unsent = bytes.max(*unsent);
        }
    }

    pub fn all_sent(&mut self, device: Client, server: &Tree) {
        self.unsent.retain(|(owner, _), _| *owner != device);
        self.least_room.retain(|(owner, _), _| *owner != device);
        self.contacted_server(device, server);
    }

    /// Returns true if `project` may have no room for `bytes` and the unsent writes of `client`.
    pub fn may_reject(&self, client: Client, project: &str, bytes: u64, server: &Tree) -> bool {
        let key = (client, project.to_owned());
        let known_room = *self.least_room.get(&key).unwrap_or(&u64::MAX);
        let needed = bytes + self.unsent.get(&key).unwrap_or(&0);
        needed > known_room.min(self.room(project, server))
    }
}
