//! Which contents and names the members of a project may read.
//!
//! Writing a file into a project, or moving it there, chooses that project's members as its
//! audience. This lasts through saves and deletions, because the history is part of the project.
//! It ends only if the file's sole author moves it to a place that has no additional readers.

use super::Links;
use crate::operation::{Client, Edit, SaveStyle, User};
use crate::tree::{Content, Fact, Facts, Tree, project};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Members {
    /// The projects in which Anna is alone. Ben is a member of all others.
    own_projects: BTreeSet<String>,
    /// What users have put into each project.
    chosen: BTreeMap<String, Facts>,
    /// What moves have taken back, with the project that it has left.
    taken_back: BTreeSet<(String, Content)>,
    authors: BTreeMap<Content, User>,
    /// The content that each content was saved over.
    previous: BTreeMap<Content, Content>,
    /// Contents that may be in the history of more than one file, such as a deleted copy or the
    /// loser of a conflict. Moving one of these files does not take back the others.
    scattered: BTreeSet<Content>,
}

impl Members {
    pub fn has(&self, project: &str, user: User) -> bool {
        user == User::Anna || !self.own_projects.contains(project)
    }

    /// Returns true if there is a project that `user` is not a member of.
    pub fn excludes(&self, user: User) -> bool {
        self.own_projects.iter().any(|own| !self.has(own, user))
    }

    /// Returns true if every member of `target` is a member of `source`.
    pub fn are_within(&self, target: &str, source: &str) -> bool {
        !self.has(target, User::Ben) || self.has(source, User::Ben)
    }

    /// Returns what users have chosen to let `user` read.
    pub fn chosen_for(&self, user: User) -> Facts {
        let mut facts = Facts::new();
        for (project, chosen) in &self.chosen {
            if self.has(project, user) {
                facts.extend(chosen.iter().cloned());
            }
        }
        facts
    }

    /// Returns true if `user` has written `content`, or may have copied or restored it.
    pub fn may_count_as_author(&self, user: User, content: Content) -> bool {
        self.authors.get(&content).is_none_or(|own| *own == user)
            || self.scattered.contains(&content)
    }

    pub fn created_own_project(&mut self, name: &str) {
        self.own_projects.insert(name.to_owned());
    }

    fn chosen_in(&mut self, path: &str) -> &mut Facts {
        self.chosen.entry(project(path).to_owned()).or_default()
    }

    /// Records that a user has put `content` at `path`.
    fn put(&mut self, path: &str, content: Content) {
        let chosen = self.chosen_in(path);
        chosen.extend(Fact::names(path));
        chosen.extend(Fact::content(content));
    }

    pub fn wrote(&mut self, user: User, path: &str, content: Content) {
        self.authors.insert(content, user);
        self.put(path, content);
    }

    /// Records that a device may upload its own copy of `content` as a new file at `path`.
    pub fn may_upload(&mut self, path: &str, content: Content) {
        self.put(path, content);
        self.scattered.insert(content);
    }

    pub fn scatter(&mut self, contents: impl IntoIterator<Item = Content>) {
        self.scattered.extend(contents);
    }

    /// Records an edit by a client that showed `view` before. A device can still show a file that
    /// has been taken back, and puts it into the project again only if it `can_read` the content.
    pub fn edited(
        &mut self,
        client: Client,
        view: &Tree,
        edit: &Edit,
        new: Content,
        can_read: impl Fn(Content) -> bool,
    ) {
        let target = edit.target();
        self.chosen_in(target).extend(Fact::names(target));
        let is_device = !matches!(client, Client::Phone(_));

        match edit {
            Edit::Save(_, style) => {
                self.wrote(client.user(), target, new);
                let Some(&old) = view.files.get(target) else {
                    return;
                };
                if self.previous.values().any(|own| *own == old) {
                    self.scattered.insert(old);
                }
                self.previous.insert(new, old);
                if *style == SaveStyle::Backup && is_device && can_read(old) {
                    self.put(target, old);
                }
            }
            Edit::Move(from, _) | Edit::Copy(from, _) => {
                self.scatter(view.files.get(target).copied());
                // A device's move becomes a copy if it meets a conflict.
                if is_device || matches!(edit, Edit::Copy(..)) {
                    for (_, content) in view.files_in(from) {
                        self.scattered.insert(content);
                        if can_read(content) {
                            self.put(target, content);
                        }
                    }
                }
            }
            Edit::Delete(_) => self.scatter(view.files_in(target).map(|(_, content)| content)),
        }
    }

    /// Records that a user has moved or copied `from` in `view` to `to` in another project.
    pub fn transferred(&mut self, from: &str, to: &str, view: &Tree) {
        let chosen = self.chosen_in(to);
        chosen.extend(Fact::names(to));
        chosen.extend(view.facts_in(from));
    }

    /// Records that the server has moved `from` to `to`, and found its files as in `before`.
    pub fn moved(&mut self, from: &str, to: &str, before: &Tree, links: &Links) {
        self.transferred(from, to, before);

        // Earlier versions never gain a reader, but moving a file back undoes its move.
        let (source, target) = (project(from), project(to));
        for (_, content) in before.files_in(from) {
            for version in links.versions(content) {
                let is_in_source = self.chosen_in(source).contains(&Fact::Content(version));
                let is_returning = self.taken_back.contains(&(target.to_owned(), version));
                if is_returning || (is_in_source && self.are_within(target, source)) {
                    self.put(target, version);
                }
            }
        }
    }

    /// Records that `mover` has moved the files in `from` to a place without additional readers.
    pub fn took_back(&mut self, mover: User, from: &str, before: &Tree, links: &Links) {
        for (_, content) in before.files_in(from) {
            // A newer version is a late change, which arrives in the source.
            let is_newest = self.previous.values().all(|old| *old != content);
            let is_own = links.versions(content).into_iter().all(|version| {
                self.authors.get(&version) == Some(&mover) && !self.scattered.contains(&version)
            });
            let versions: Vec<Content> =
                std::iter::successors(Some(content), |own| self.previous.get(own).copied())
                    .collect();
            let files: usize = versions.iter().map(|own| before.count(*own)).sum();
            if !is_newest || !is_own || files > 1 {
                self.scattered.insert(content);
                continue;
            }

            for version in versions {
                if self.chosen_in(from).remove(&Fact::Content(version)) {
                    self.taken_back.insert((project(from).to_owned(), version));
                }
            }
        }
    }

    /// Records that the server has returned to a backup, and that devices may upload what it lacks.
    pub fn server_restored(&mut self) {
        for (project, content) in self.taken_back.clone() {
            self.put(&project, content);
        }
        self.scattered.extend(self.authors.keys());
    }
}
