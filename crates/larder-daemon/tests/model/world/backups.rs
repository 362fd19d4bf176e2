//! Backs up and restores the server and the synced folders.

use super::{ADMIN, World};
use crate::clock;
use crate::operation::{Client, User};
use crate::oracle::{Checked, check_files};
use crate::server::Server;
use crate::tree::Content;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// A copy of the server's data directory.
pub struct Backup {
    data: PathBuf,
    step: u32,
    links: Vec<String>,
    limits: BTreeMap<String, u64>,
    thinned: Vec<(String, Content)>,
}

impl World {
    pub(super) fn back_up_server(&mut self, step: u32) -> Checked {
        let data = self.directory.path().join(format!("backup{step}"));
        self.server.back_up(&data)?;
        self.backup = Some(Backup {
            data,
            step,
            links: self.links.secrets(),
            limits: self.quotas.limits.clone(),
            thinned: self.work.thinned_versions(),
        });
        Ok(())
    }

    pub(super) fn restore_server(&mut self) -> Checked {
        let backup = self.backup.take().expect("there is a backup");
        self.server.stop()?;
        self.server = Server::start(backup.data, &self.socket)?;
        self.look_at(ADMIN)?;
        check_files(&self.tree, &self.past[&backup.step].1.files)?;

        self.split_folders.clear();
        self.revived_folders.clear();
        self.purges.retain(|step, _| *step < backup.step);
        self.moves.retain(|step, _| *step < backup.step);
        self.quotas.limits = backup.limits;
        self.links.server_restored(&backup.links);
        self.members.server_restored();
        let mut lost = BTreeSet::new();
        for (_, (_, tree)) in self.past.range_mut(backup.step..) {
            tree.files
                .retain(|path, own| self.tree.files.get(path) != Some(own));
            lost.extend(tree.files.values().copied());
            tree.clone_from(&self.tree);
        }
        self.reconnect_clients()?;

        // A laptop also recovers the cached files that its rules hide.
        for (user, laptop) in &self.laptops {
            if laptop.hides_anything() {
                let mirror = laptop.unfiltered_tree()?;
                for content in mirror.contents() {
                    self.work.may_send(Client::Laptop(*user), content);
                }
            }
        }

        let mut cached = Vec::new();
        for (client, view) in &self.views {
            self.restored.insert(*client);
            for content in view.files.values().chain(&lost) {
                self.work.may_send(*client, *content);
            }
            for (path, content) in &view.files {
                let is_cached = match client {
                    Client::Laptop(user) => self.laptops[user].device.is_cached(*content),
                    _ => true,
                };
                if is_cached {
                    cached.push((*client, path.as_str(), *content));
                }
            }
        }
        self.work.server_restored(&self.tree, &cached);
        self.work.restored_thinned(backup.thinned);
        Ok(())
    }

    fn reconnect_clients(&mut self) -> Checked {
        // A device that is newer than the backup has to log in again.
        for (client, token) in self.tokens.clone() {
            let is_known = self.server.device_id(&token)?.is_some();
            if !is_known {
                self.tokens.remove(&client);
            }
            match client {
                Client::Phone(_) => {}
                Client::Laptop(user) if !is_known => self.log_in_again(user)?,
                Client::Laptop(user) => {
                    for replica in self.laptops[&user].replicas.values() {
                        replica.reconnect();
                    }
                }
                Client::Folder(user) => {
                    let token = self.token(client)?;
                    let folder = self.folders.get_mut(&user).expect("the folder exists");
                    folder.reconnect(&self.server, &token)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn back_up_folder(&mut self, user: User) -> Checked<bool> {
        match self.folders.get_mut(&user) {
            Some(folder) if !folder.has_backup() => folder.back_up()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Restores a synced folder. Its user gives up the unsent changes, but deletes and replaces
    /// nothing on the server.
    pub(super) fn restore_folder(&mut self, user: User) -> Checked<bool> {
        match self.folders.get_mut(&user) {
            Some(folder) if folder.has_backup() => folder.restore()?,
            _ => return Ok(false),
        }
        let client = Client::Folder(user);
        let before = self.views[&client].clone();
        self.close_document(client)?;
        self.look_at(client)?;

        self.restored.insert(client);
        self.work.discarded(client, clock::elapsed());
        let contents = self.folders[&user].tree().contents();
        self.secrets
            .retain(|content, secret| secret.owner != user || contents.contains(content));
        for content in contents {
            self.work.may_send(client, content);
            self.members.may_upload("home", content);
        }
        self.observe_shared_folders();
        Ok(before != self.views[&client])
    }
}
