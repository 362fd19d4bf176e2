//! Runs the moves between projects that the server makes, for a phone or for a connected laptop.

use super::errors::Attempt;
use super::{ADMIN, World};
use crate::operation::{Client, Command, DesktopAction, Operation, User};
use crate::oracle::{Checked, Comeback, Excuse, check_files};
use crate::tree::{Content, FolderId, Tree, in_project, moved, parent, project};
use larder_core::Result;
use std::collections::BTreeSet;

/// A folder that has moved to another project.
pub(super) struct MovedFolder {
    /// The folder that has its files, after any further moves.
    pub(super) destination: FolderId,
    /// The versions of the files that moved with it.
    pub(super) versions: BTreeSet<Content>,
}

impl World {
    /// Returns true if a laptop has nothing to send, and means the same nodes as the server.
    pub(super) fn can_ask_server(&self, user: User, from: &str, to: &str) -> Result<bool> {
        let laptop = &self.laptops[&user];
        let is_current = |path: &str| {
            let local = laptop.replicas[project(path)].node(path);
            let remote = self.server.drive(path).resolve(&in_project(path));
            matches!((local, remote), (Ok(local), Ok(remote)) if local.id == remote.id)
        };
        Ok(laptop.is_online()
            && laptop.unsent_projects()?.is_empty()
            && !self.restored.contains(&Client::Laptop(user))
            && !laptop.hides_anything()
            && is_current(from)
            && is_current(parent(to))
            && !self.tree.has_path(to))
    }

    /// Returns what each project retains, if `operation` may take versions to another project and
    /// has no other reason to remove any.
    pub(super) fn histories_before(
        &self,
        operation: &Operation,
    ) -> Result<Option<BTreeSet<(String, Content)>>> {
        let may_move_versions = match operation {
            Operation::Server(Command::Purge(_) | Command::Thin(_) | Command::RestoreServer) => {
                false
            }
            Operation::Server(Command::Move(..) | Command::Split(_))
            | Operation::Desktop(_, DesktopAction::Transfer(..)) => true,
            // The versions of a file that a laptop has copied follow with a later push.
            _ => self.work.has_taken_along(),
        };
        if !may_move_versions {
            return Ok(None);
        }
        self.server.retained().map(Some)
    }

    /// Has the server move `from` to a free path in another project.
    pub(super) fn move_on_server(&mut self, client: Client, from: &str, to: &str) -> Checked<bool> {
        let before = self.tree.clone();
        let secrets = before.secrets.values().copied();
        let attempt = Attempt {
            source: from,
            target: to,
            contents: before
                .files_in(from)
                .map(|(_, own)| own)
                .chain(secrets)
                .collect(),
        };
        let is_moved = match client {
            Client::Laptop(user) => {
                let outcome = self.laptops[&user].move_on_server(from, to);
                self.check_change(client, &attempt, outcome)?
            }
            _ => self.change_files(client, &attempt, |files| files.rename(from, to))?,
        };
        if !is_moved {
            self.look_at(ADMIN)?;
            check_files(&self.tree, &before.files)?;
            return Ok(false);
        }

        self.check_move(from, to, &before)?;
        self.note_taking_back(client.user(), from, to, &before);
        for (path, content) in before.files_in(from) {
            self.work.moved_in(client, &moved(path, from, to), content);
        }
        self.work.contacted_server(client);
        self.inform_phones();
        self.uncontested.clear();
        self.observe_shared_folders();
        self.check_privacy(Comeback::Nothing)?;
        Ok(true)
    }

    /// Checks and records a move or a split, which found the server's files as in `before`.
    pub(super) fn check_move(&mut self, from: &str, to: &str, before: &Tree) -> Checked {
        self.look_at(ADMIN)?;
        check_files(&self.tree, &before.files_after_move(from, to))?;

        let folder_at = |path: &str| self.tree.folders[path].clone().expect("it has an id");
        for earlier in self.split_folders.values_mut() {
            if let Some(path) = before.path_of(&earlier.destination) {
                earlier.destination = folder_at(&moved(path, from, to));
            }
        }
        if let Some(id) = before.folders.get(from) {
            let folder = MovedFolder {
                destination: folder_at(to),
                versions: self.versions_in(before, from),
            };
            self.split_folders.insert(id.clone(), folder);
        }
        for id in self.tree.folders.values() {
            self.split_folders.remove(id);
        }
        self.links.moved_out(from, to, before, &self.tree);
        self.members.moved(from, to, before, &self.links);

        // Moving files back purges them from the project that they had been moved to.
        let (&step, _) = self.past.last_key_value().expect("the step is recorded");
        let is_return = |(source, target): &(String, String)| {
            target.contains('/') && [project(target), project(source)] == [from, to].map(project)
        };
        if self.moves.values().any(is_return) {
            self.work.erased(project(from), &self.tree, Excuse::Purged);
            self.purges.insert(step, project(from).to_owned());
        }
        self.moves.insert(step, (from.to_owned(), to.to_owned()));
        Ok(())
    }

    /// Returns the contents that the files in `folder` have had since their paths were last vacant.
    fn versions_in(&self, tree: &Tree, folder: &str) -> BTreeSet<Content> {
        let mut versions = BTreeSet::new();
        for (path, content) in tree.files_in(folder) {
            versions.insert(content);

            let earlier = self
                .past
                .values()
                .rev()
                .map_while(|(_, past)| past.files.get(path));
            versions.extend(earlier);
        }
        versions
    }
}
