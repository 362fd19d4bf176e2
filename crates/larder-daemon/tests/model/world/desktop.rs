//! Runs what only a mount of all projects offers: moves between projects, and the trash.
//!
//! To the oracle, trashing is deleting, and emptying the trash changes no files.

use super::World;
use super::errors::Attempt;
use crate::files::{Files, make_folders};
use crate::operation::{Client, DesktopAction, Edit, User};
use crate::oracle::{Checked, Excuse, Invariant};
use crate::tree::{Content, Tree, is_within, moved, parent, project};
use larder_core::Result;

impl World {
    pub(super) fn desktop_action(&mut self, user: User, action: &DesktopAction) -> Checked<bool> {
        let client = Client::Laptop(user);
        let Some(before) = self.view(client).cloned() else {
            return Ok(false);
        };

        let had_effect = match action {
            DesktopAction::Transfer(from, to)
                if before.has_path(from)
                    && before.has_path(project(to))
                    && !before.has_path(to) =>
            {
                self.transfer(user, from, to, &before)?
            }
            DesktopAction::Trash(path) if before.has_path(path) => {
                self.trash(user, path, &before)?
            }
            DesktopAction::PutBack(path)
                if before.has_path(project(path)) && !before.has_path(path) =>
            {
                self.put_back(user, path, &before)?
            }
            DesktopAction::EmptyTrash => {
                let had_entries = !self.laptops[&user].trashed()?.is_empty();
                self.laptop_mut(user).empty_trash()?;
                self.unsent_trash.retain(|(owner, _)| *owner != user);
                had_entries
            }
            _ => false,
        };

        self.observe_shared_folders();
        Ok(had_effect)
    }

    /// Does what `mv` does. Unless the server moves the files, it copies them and deletes the
    /// source.
    fn transfer(&mut self, user: User, from: &str, to: &str, before: &Tree) -> Checked<bool> {
        let client = Client::Laptop(user);
        let open = self.open_content(client);
        if before.files_in(from).any(|(_, own)| Some(own) == open) {
            return Ok(false);
        }

        if self.can_ask_server(user, from, to)? && !self.documents.contains_key(&client) {
            return self.move_on_server(client, from, to);
        }

        // Even a copy that fails may have written some of the files.
        let outcome = self.copy_tree(user, from, to, before);
        self.members.transferred(from, to, before);
        self.note_departure(user, from, to, before);
        self.members
            .scatter(before.files_in(from).map(|(_, own)| own));
        let attempt = Attempt {
            source: from,
            target: to,
            contents: before.files_in(from).map(|(_, own)| own).collect(),
        };
        let is_copied = self.check_change(client, &attempt, outcome)?;
        let copied = self.views[&client].clone();
        if is_copied {
            self.edit(client, &Edit::Delete(from.to_owned()), Content::Empty)?;
        }

        for (source, content) in before.files_in(from) {
            let target = moved(source, from, to);
            if is_copied || copied.files.get(&target) == Some(&content) {
                self.work.transferred(client, &target, content);
                let edit = Edit::Copy(source.to_owned(), target);
                self.links.edited(client, &edit, before, &copied);
            }
        }
        Ok(is_copied)
    }

    fn copy_tree(&mut self, user: User, from: &str, to: &str, view: &Tree) -> Result<()> {
        let laptop = self.laptop_mut(user);
        make_folders(laptop.replica(to), view, parent(to))?;
        laptop.expect_copy(from, to)?;
        for folder in view.folders.keys().filter(|path| is_within(path, from)) {
            laptop.replica(to).make_folder(&moved(folder, from, to))?;
        }

        for (file, _) in view.files_in(from) {
            let bytes = laptop.replica(from).read(file)?;
            laptop.replica(to).write(&moved(file, from, to), &bytes)?;
        }
        Ok(())
    }

    fn trash(&mut self, user: User, path: &str, before: &Tree) -> Checked<bool> {
        let client = Client::Laptop(user);
        let edit = Edit::Delete(path.to_owned());
        self.prepare_document(client, &edit)?;
        let outcome = self.laptop_mut(user).replica(path).trash(path);
        if !self.check_change(client, &Attempt::at(path, &[]), outcome)? {
            return Ok(false);
        }

        for (_, content) in before.files_in(path) {
            if self.work.is_unsent(client, content) {
                self.unsent_trash.insert((user, content));
            }
        }
        self.work.edited(client, before, &edit, Content::Empty);
        self.note_audience(client, before, &edit, Content::Empty);
        self.links
            .edited(client, &edit, before, &self.views[&client]);
        Ok(true)
    }

    /// Returns true if the server has had `content`, and then another version of that file.
    fn has_newer_version(&self, content: Content) -> bool {
        let document = self.links.document(content);
        let trees = self.past.values().map(|(_, tree)| tree);
        let mut later = trees.skip_while(|tree| tree.count(content) == 0);
        later.any(|tree| {
            let mut contents = tree.files.values();
            tree.count(content) == 0 && contents.any(|own| self.links.document(*own) == document)
        })
    }

    fn put_back(&mut self, user: User, path: &str, before: &Tree) -> Checked<bool> {
        let client = Client::Laptop(user);
        let Some(entry) = self.laptops[&user].trashed()?.remove(path) else {
            return Ok(false);
        };
        let replica = self.laptop_mut(user).replica(path);
        let files = replica.trashed_files(&entry, path)?;
        let outcome = make_folders(replica, before, parent(path))
            .and_then(|()| replica.put_back(&entry, path));
        if !self.check_change(client, &Attempt::at(path, &[]), outcome)? {
            return Ok(false);
        }

        // The file comes back with the edits that others have made since the laptop last saw it.
        if files.iter().any(|(_, own)| self.has_newer_version(*own)) {
            self.uncontested.remove(&client);
        }

        let after = &self.views[&client];
        for (target, content) in &files {
            if self.laptops[&user].hides_part_of(target) {
                Invariant::NothingVanishes.excuse(Excuse::Hidden, target, *content);
            } else {
                let is_back = after.files.get(target) == Some(content);
                Invariant::NothingVanishes.check(is_back, || {
                    format!("{target} did not come back from the trash")
                })?;
            }
            self.work.may_send(client, *content);
            if user == User::Anna || self.laptops[&user].device.is_cached(*content) {
                self.members.may_upload(target, *content);
            }
        }

        // To the oracle, the entry moves in from a path that no tree has.
        let source = format!("trash/{path}");
        self.work.put_back(client, after, &source, path);
        let edit = Edit::Move(source, path.to_owned());
        self.links.edited(client, &edit, before, after);
        Ok(true)
    }
}
