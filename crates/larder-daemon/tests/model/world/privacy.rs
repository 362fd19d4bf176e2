//! Lets guests and members read everything that they can, and compares that with what users chose.

use super::World;
use crate::folder::is_secret;
use crate::operation::{Client, Edit, User};
use crate::oracle::{Checked, Comeback, Reader};
use crate::tree::{Content, Fact, Facts, Tree, project};

/// An excluded file that its owner has done nothing to publish.
pub(super) struct Secret {
    pub(super) owner: User,
    pub(super) name: String,
}

impl World {
    /// Returns a project of which Ben is not a member.
    pub fn own_project(&self) -> Option<&String> {
        let mut projects = self.server.projects.keys();
        projects.find(|name| !self.members.has(name, User::Ben))
    }

    pub fn check_privacy(&mut self, comeback: Comeback<'_>) -> Checked {
        for secret in self.links.secrets() {
            let mut served = self.server.visit(&secret)?;
            served.files.retain(|path, _| !is_secret(path));
            let root = served.folders.keys().chain(served.files.keys()).next();
            let readable = root.map(|root| served.facts_in(root)).unwrap_or_default();
            Reader::Guest(self.links.path(&secret))
                .check(&readable, &self.links.chosen_for(&secret, comeback))?;
            self.links.visited(&secret, &served, &self.tree);
        }

        // Reading whole histories is slow, and finds nothing while all files are meant for Ben.
        if self.members.excludes(User::Ben) || !self.secrets.is_empty() {
            let mut chosen = self.members.chosen_for(User::Ben);
            for secret in self.secrets.values() {
                for name in Fact::names(&secret.name) {
                    chosen.remove(&name);
                }
            }
            Reader::Member(User::Ben).check(&self.server.readable_by(User::Ben)?, &chosen)?;
        }

        if !self.secrets.is_empty() {
            let secrets = self.secrets.keys().copied();
            let received = secrets.filter(|content| self.server.has_received(*content));
            Reader::Admin.check(&received.map(Fact::Content).collect(), &Facts::new())?;
        }
        Ok(())
    }

    /// Records the audience that `client`, which showed `before`, has chosen with an edit.
    pub(super) fn note_audience(
        &mut self,
        client: Client,
        before: &Tree,
        edit: &Edit,
        new: Content,
    ) {
        // Anna is a member of every project, so only Ben can lose access to a file.
        let laptop = self.laptops.get(&User::Ben);
        let can_read = |content| {
            client != Client::Laptop(User::Ben)
                || laptop.is_some_and(|laptop| laptop.device.is_cached(content))
        };
        self.members.edited(client, before, edit, new, can_read);
    }

    /// Records which contents may leave their project's history when `mover` moves `from` to `to`.
    pub(super) fn note_departure(&mut self, mover: User, from: &str, to: &str, view: &Tree) {
        if !self.members.are_within(project(to), project(from)) {
            return;
        }
        for (_, content) in view.files_in(from) {
            for version in self.links.versions(content) {
                if self.members.may_count_as_author(mover, version) {
                    self.work.took_along(project(from), project(to), version);
                }
            }
        }
    }

    /// Records what `mover` has taken back with a move that found the server's files as in
    /// `before`.
    pub(super) fn note_taking_back(&mut self, mover: User, from: &str, to: &str, before: &Tree) {
        self.note_departure(mover, from, to, before);
        if !self.members.are_within(project(to), project(from)) {
            return;
        }

        if self.links.may_show(before.folders_above(to)) {
            self.members
                .scatter(before.files_in(from).map(|(_, content)| content));
        } else {
            self.members.took_back(mover, from, before, &self.links);
        }
    }
}
