//! Runs Anna's commands on the server.

use super::{ADMIN, Backup, World};
use crate::operation::{Client, Command, User};
use crate::oracle::{Checked, Invariant};
use crate::server::{Server, actor, listen};
use crate::tree::{Content, FILE_BYTES, Tree, in_project, is_within, project};
use larder_core::{ErrorCode, ErrorKind, Timestamp};
use larder_drive::{ChangeFilter, RestorePoint};
use std::collections::BTreeSet;

impl World {
    pub(super) fn command(&mut self, command: &Command, number: u32) -> Checked<bool> {
        let before = self.tree.clone();
        let had_effect = match command {
            Command::Share(path) if before.has_path(path) => {
                self.links.created(self.server.share(path)?, path, &before);
                // A laptop's rules may hide a file that its user has already put into the folder.
                for (user, laptop) in self.laptops.iter().filter(|(_, laptop)| laptop.has_rules) {
                    let mut view = Tree::default();
                    view.add_project(laptop.replicas["home"].deps.mirror.local(), "home")?;
                    self.links.observe(Client::Laptop(*user), &view, &before);
                }
                true
            }
            Command::Split(path) if before.has_path(path) => {
                let name = format!("project{number}");
                self.server.split(path, &name)?;
                self.look_at(ADMIN)?;
                let moved = self.versions_in(&before, path);
                self.split_folders
                    .insert(before.folders[path].clone(), moved);
                self.links.split(path, &name, &before, &self.tree);
                true
            }
            Command::Undo(project, user, since) if before.has_path(project) => {
                self.undo(project, *user, *since)?;
                self.work.check_undo(*user, &before, &self.tree)?;
                self.check_reverted(&before)?
            }
            Command::RestoreAt(path, step) if before.has_path(project(path)) => {
                self.restore_at(path, *step)?;
                self.check_reverted(&before)?
            }
            Command::Undelete(path) if before.has_path(project(path)) && !before.has_path(path) => {
                self.restore(path, RestorePoint::Latest)?;
                self.check_reverted(&before)?
            }
            Command::Purge(project) if before.has_path(project) => {
                self.work.purged(&before);
                self.has_purged = true;
                let had_deleted_files = self.server.purge(project)?;
                self.look_at(ADMIN)?;
                had_deleted_files || before.trash != self.tree.trash
            }
            Command::Limit(project, files) if before.has_path(project) => {
                self.has_had_quota = true;
                let used: usize = before
                    .files_in(project)
                    .map(|(_, content)| content.bytes().len())
                    .sum();
                self.server
                    .set_quota(project, Some(used as u64 + files * FILE_BYTES + 1))?
            }
            Command::Unlimit(project) if before.has_path(project) => {
                self.server.set_quota(project, None)?
            }
            Command::BackUp => {
                let data = self.directory.path().join(format!("backup{number}"));
                self.server.back_up(&data)?;
                self.backup = Some(Backup {
                    data,
                    step: number,
                    links: self.links.secrets(),
                });
                true
            }
            Command::RestoreServer if self.has_backup() => {
                self.restore_server()?;
                before != self.tree
            }
            Command::ChangeAddress => {
                self.change_address()?;
                true
            }
            _ => false,
        };

        self.observe_shared_folders();
        self.check_leaks()?;
        Ok(had_effect)
    }

    /// Returns the contents that the files in `folder` have had since their paths were last vacant.
    fn versions_in(&self, tree: &Tree, folder: &str) -> BTreeSet<Content> {
        let mut versions = BTreeSet::new();
        for (path, content) in tree.files_in(folder) {
            versions.insert(content);

            // A single sync may have trashed one file and given its path to another.
            let earlier = self
                .past
                .values()
                .rev()
                .map_while(|(_, past)| past.files.get(path))
                .take_while(|old| !tree.trash.values().any(|trashed| trashed == *old));
            versions.extend(earlier);
        }
        versions
    }

    /// Returns the time and the server's files before `step`, or before the next step that exists.
    fn before_step(&self, step: u32) -> (Timestamp, Tree) {
        let (_, past) = self
            .past
            .range(step..)
            .next()
            .expect("the current step is recorded");
        past.clone()
    }

    fn undo(&mut self, project: &str, user: User, since: u32) -> Checked {
        let filter = ChangeFilter {
            user: Some(user.name().to_owned()),
            since: Some(self.before_step(since).0),
            ..ChangeFilter::default()
        };
        let undone = self
            .server
            .drive(project)
            .history()
            .undo(&actor(User::Anna), &filter);
        match undone {
            Err(error) if !self.is_expected(ADMIN, &error) => Err(error.into()),
            _ => Ok(self.look_at(ADMIN)?),
        }
    }

    /// Restores a path, and returns true if the server reports complete success.
    fn restore(&mut self, path: &str, point: RestorePoint) -> Checked<bool> {
        let history = self.server.drive(path).history();
        let restored = history.restore(&actor(User::Anna), &in_project(path), point, None);
        self.look_at(ADMIN)?;

        match restored {
            Ok(restored) => Ok(restored.problems.count == 0),
            // The path was purged, or was not deleted but moved.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Exists) => {
                Ok(false)
            }
            Err(error) if error.code() == ErrorCode::MovedToProject => Ok(false),
            Err(error) if self.is_expected(ADMIN, &error) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    fn restore_at(&mut self, path: &str, step: u32) -> Checked {
        let (time, past) = self.before_step(step);
        if !past.has_path(path) {
            return Ok(());
        }
        let before = self.tree.clone();
        let is_complete = self.restore(path, RestorePoint::At(time))?;

        for (file, content) in past.files_in(path) {
            let found = self.tree.files.get(file);
            if is_complete && found != Some(&content) && !self.has_purged {
                return Invariant::RestoreReturnsThePast
                    .violated(format!("{file} had {content:?}, but has {found:?} now"));
            }
        }
        for (file, old) in &before.files {
            match self.tree.files.get(file) {
                Some(new) if new == old => {}
                Some(new) if is_within(file, path) && past.files.get(file) == Some(new) => {
                    self.links.replaced(*old, *new)
                }
                found => {
                    return Invariant::RestoreReturnsThePast.violated(format!(
                        "the restore replaced {old:?} at {file} with {found:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks the links after an undo or a restore, and records what Anna has replaced with it.
    /// Returns true if the server has changed.
    fn check_reverted(&mut self, before: &Tree) -> Checked<bool> {
        for (path, id) in &self.tree.folders {
            let Some(moved) = self.split_folders.get(id) else {
                continue;
            };
            let has_moved_file = self
                .tree
                .files_in(path)
                .any(|(_, content)| moved.contains(&content));

            // The path to a late change is an ordinary folder, without the project's files.
            if has_moved_file || !self.revived_folders.contains(id) {
                let files: Vec<_> = self.tree.files_in(path).collect();
                return Invariant::SplitsAreFinal
                    .violated(format!("{path} is back with {files:?}"));
            }
            self.split_folders.remove(id);
        }

        self.inform_phones();
        for (path, content) in &before.files {
            if self.tree.files.get(path) != Some(content) {
                self.work.reverted(*content);
            }
            if self.tree.count(*content) < before.count(*content) {
                self.work.removed(ADMIN, *content, path);
            }
        }
        for (path, content) in &self.tree.files {
            if !before.has_path(path) {
                self.work.returned(path, *content);
            }
        }

        for secret in self.links.secrets() {
            if self.server.visit(&secret)? == Tree::default() {
                self.links.check_dead(&secret, before, &self.tree)?;
            }
        }
        Ok(*before != self.tree)
    }

    fn change_address(&mut self) -> Checked {
        self.socket = listen();
        self.server.move_to(&self.socket)?;

        for laptop in self.laptops.values_mut() {
            laptop.is_stranded = true;
        }
        for (user, folder) in &mut self.folders {
            folder.reconnect(&self.server, &self.tokens[&Client::Folder(*user)])?;
        }
        Ok(())
    }

    fn restore_server(&mut self) -> Checked {
        let backup = self.backup.take().expect("there is a backup");
        self.was_restored = true;
        self.split_folders.clear();
        self.revived_folders.clear();
        self.server.stop()?;
        self.server = Server::start(backup.data, &self.socket)?;
        self.look_at(ADMIN)?;
        self.links.server_restored(&backup.links);
        for (_, (_, tree)) in self.past.range_mut(backup.step..) {
            tree.clone_from(&self.tree);
        }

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
                    folder.reconnect_after_restore(&self.server, &token)?;
                }
            }
        }

        let mut cached = Vec::new();
        for (client, view) in &self.views {
            for (path, content) in &view.files {
                let is_cached = match client {
                    Client::Laptop(user) => {
                        self.laptops[user].replicas[project(path)].is_cached(*content)
                    }
                    _ => true,
                };
                if is_cached {
                    cached.push((*client, *content));
                }
            }
            self.work.may_send_anything(*client);
        }
        self.work.server_restored(&self.tree, &cached);
        Ok(())
    }
}
