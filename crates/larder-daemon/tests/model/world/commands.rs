//! Runs Anna's commands on the server.

use super::errors::Attempt;
use super::{ADMIN, World};
use crate::folder::IGNORE_PATTERN;
use crate::operation::{Client, Command, User};
use crate::oracle::{Checked, Comeback, Excuse, Invariant, check_files};
use crate::server::{actor, listen};
use crate::tree::{Content, FILE_BYTES, FolderId, Tree, in_project, is_within, parent, project};
use larder_core::{ErrorCode, ErrorKind, MINUTE_NS, Timestamp};
use larder_drive::{ChangeFilter, RestorePoint};
use larder_services::ShareKind;
use std::collections::BTreeSet;
use std::ops::RangeBounds;

impl World {
    pub(super) fn command(&mut self, command: &Command, number: u32) -> Checked<bool> {
        let before = self.tree.clone();
        let mut comeback = Comeback::Nothing;
        let had_effect = match command {
            Command::CreateOwnProject => {
                let name = format!("project{number}");
                self.server.create_project(&name)?;
                self.members.created_own_project(&name);
                self.look_at(ADMIN)?;
                check_files(&self.tree, &before.files)?;
                true
            }
            Command::Split(path) if before.has_path(path) => {
                let name = format!("project{number}");
                let has_ben = self.members.has(project(path), User::Ben);
                self.server.split(path, &name, has_ben)?;
                if !has_ben {
                    self.members.created_own_project(&name);
                }
                self.check_move(path, &name, &before)?;
                self.note_taking_back(User::Anna, path, &name, &before);
                if let Some(&limit) = self.quotas.limits.get(project(path)) {
                    self.quotas.limits.insert(name, limit);
                }
                true
            }
            Command::Move(from, to)
                if before.has_path(from) && before.has_path(parent(to)) && !before.has_path(to) =>
            {
                self.move_on_server(ADMIN, from, to)?
            }
            Command::Undo(project, user, since) if before.has_path(project) => {
                comeback = Comeback::Undo(project);
                self.undo(project, *user, *since)?;
                self.work.check_undo(*user, &before, &self.tree)?;
                self.check_reverted(&before)?
            }
            Command::RestoreAt(path, step) if before.has_path(project(path)) => {
                comeback = Comeback::Restore(path, &before);
                self.restore_at(path, *step)?;
                self.check_reverted(&before)?
            }
            Command::Undelete(path) if before.has_path(project(path)) && !before.has_path(path) => {
                comeback = Comeback::Restore(path, &before);
                self.undelete(path)?;
                self.check_reverted(&before)?
            }
            Command::RestoreServer if self.has_backup() => {
                self.restore_server()?;
                before != self.tree
            }
            _ => {
                let had_effect = self.administer(command, number)?;
                self.look_at(ADMIN)?;
                check_files(&self.tree, &before.files)?;
                had_effect
            }
        };

        // The check comes first, so that a command cannot make its own result look shared.
        self.check_privacy(comeback)?;
        self.observe_shared_folders();
        Ok(had_effect)
    }

    /// Runs a command that changes no files.
    fn administer(&mut self, command: &Command, number: u32) -> Checked<bool> {
        let tree = &self.tree;
        match command {
            Command::Share(path) if tree.has_path(path) => {
                let secret = self.server.share(path, ShareKind::Read)?;
                self.links.created(secret, path, tree);
                // A laptop's rules may hide a file that its user has already put into the folder.
                for laptop in self.laptops.values() {
                    if laptop.hides_anything() {
                        self.links.observe(&laptop.unfiltered_tree()?);
                    }
                }
                Ok(true)
            }
            Command::Purge(project) if tree.has_path(project) => {
                self.work.erased(project, tree, Excuse::Purged);
                self.purges.insert(number, project.clone());
                Ok(self.server.purge(project)?)
            }
            Command::Thin(project) if tree.has_path(project) => {
                let thinned = self.server.thin(project)?;
                for content in &thinned {
                    self.work.thinned(project, *content)?;
                }
                Ok(!thinned.is_empty())
            }
            Command::Compact => {
                self.server.compact()?;
                let mut has_expired = false;
                for laptop in self.laptops.values().filter(|laptop| laptop.is_online()) {
                    has_expired |= laptop.replicas["home"].is_cursor_expired()?;
                }
                Ok(has_expired)
            }
            Command::Limit(project, files) if tree.has_path(project) => {
                let limit = tree.used_bytes(project) + files * FILE_BYTES + 1;
                self.quotas.limits.insert(project.clone(), limit);

                // A tree omits the ignore file, which is smaller than any other file.
                let quota = limit + IGNORE_PATTERN.len() as u64;
                Ok(self.server.set_quota(project, Some(quota))?)
            }
            Command::Unlimit(project) if tree.has_path(project) => {
                self.quotas.limits.remove(project);
                Ok(self.server.set_quota(project, None)?)
            }
            Command::BackUp => self.back_up_server(number).map(|()| true),
            Command::ChangeAddress => self.change_address().map(|()| true),
            _ => Ok(false),
        }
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
        let before = self.tree.clone();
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
        let attempt = Attempt::at(project, &self.earlier_contents(project));
        self.check_change(ADMIN, &attempt, undone.map(drop))?;

        for (path, content) in &before.files {
            // Taking back the arrival of a file would leave it in neither project.
            let mut moves = self.moves.range(since..);
            let arrival = moves.rfind(|(_, (_, to))| is_within(path, to));
            let first_step = arrival.map_or(since, |(step, _)| step + 1);

            let mut trees = self.past.range(first_step..).map(|(_, (_, tree))| tree);
            let is_older = trees.all(|tree| tree.files.get(path) == Some(content));
            if (is_older && !self.has_appeared_in(project, *content, since))
                || !is_within(path, project)
            {
                Invariant::RequestsDoWhatTheySay.check(self.tree.count(*content) > 0, || {
                    format!("the undo removed {path}, which had not changed")
                })?;
            }
        }
        Ok(())
    }

    /// Returns true if step `since` or a later one put `content` into `project` while no project had
    /// it. An undo takes that back even if the file has been moved to another project and back.
    fn has_appeared_in(&self, project: &str, content: Content, since: u32) -> bool {
        let trees = self.past.range(since..).map(|(_, (_, tree))| tree);
        trees.clone().zip(trees.skip(1)).any(|(before, after)| {
            before.count(content) == 0 && after.files_in(project).any(|(_, own)| own == content)
        })
    }

    /// Returns the contents that an undo or a restore of `root` may need room for.
    fn earlier_contents(&self, root: &str) -> Vec<Content> {
        self.contents_during(root, ..)
    }

    /// Returns a content for each file that was in `root` during `period`. The folders of that
    /// name count under their other names too, because one sync can move a folder and then delete a
    /// file in it.
    fn contents_during(&self, root: &str, period: impl RangeBounds<Timestamp>) -> Vec<Content> {
        let states = self.past.values().filter(|(time, _)| period.contains(time));
        let trees: Vec<&Tree> = states.map(|(_, tree)| tree).collect();
        let folders: BTreeSet<&FolderId> = trees
            .iter()
            .filter_map(|tree| tree.folders.get(root)?.as_ref())
            .collect();

        let mut files = BTreeSet::new();
        for tree in trees {
            let other_names = folders.iter().filter_map(|id| tree.path_of(id));
            for name in other_names.chain([root]) {
                let inside = tree.files_in(name);
                files.extend(inside.map(|(path, content)| (&path[name.len()..], content)));
            }
        }
        files.into_iter().map(|(_, content)| content).collect()
    }

    /// Restores a path. Returns true if the server reports that everything is back.
    fn restore(&mut self, path: &str, point: RestorePoint) -> Checked<bool> {
        let history = self.server.drive(path).history();
        let restored = history.restore(&actor(User::Anna), &in_project(path), point, None);
        let claims_success = restored
            .as_ref()
            .is_ok_and(|report| report.problems.count == 0);
        let outcome = match restored {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Exists) => Ok(()),
            Err(error) if error.code() == ErrorCode::MovedToProject => Ok(()),
            restored => restored.map(drop),
        };

        let attempt = Attempt::at(path, &self.earlier_contents(path));
        self.check_change(ADMIN, &attempt, outcome)?;
        Ok(claims_success)
    }

    /// Returns why a restore of `root` need not give `path` the state that it had before `step`.
    fn restore_excuse(&self, root: &str, path: &str, step: u32) -> Option<Excuse> {
        let (_, past) = self.before_step(step);
        let (_, (_, before)) = self.past.last_key_value()?;
        if root != project(root) && !before.has_path(parent(root)) {
            return Some(Excuse::Displaced);
        }

        // Purges and moves can only take what has left its place.
        let folders: Vec<_> = past.folders_above(path).collect();
        let departure = self.past.range(step..).find(|(_, (_, tree))| {
            tree.files.get(path) != past.files.get(path)
                || tree.folders_above(path).ne(folders.iter().copied())
        });
        let (left_before, _) = departure?;
        if self
            .purges
            .range(left_before..)
            .any(|(_, own)| own == project(path))
        {
            return Some(Excuse::Purged);
        }
        let content = past.files.get(path);
        if content.is_some_and(|content| self.work.may_have_left(project(path), *content)) {
            return Some(Excuse::TakenAlong);
        }
        if content.is_some_and(|content| self.work.is_thinned(project(path), *content)) {
            return Some(Excuse::Thinned);
        }
        for (number, (split, _)) in self.moves.range(step..) {
            let (_, tree) = &self.past[number];
            let document = past.files.get(path).map(|own| self.links.document(*own));
            let has_file = tree
                .files_in(split)
                .any(|(_, own)| Some(self.links.document(own)) == document);
            let inside = tree.folders.iter().filter(|(own, _)| is_within(own, split));
            if has_file
                || inside
                    .flat_map(|(_, id)| id)
                    .any(|id| folders.contains(&id))
            {
                return Some(Excuse::Split);
            }
        }

        let bytes = past.files_in(root).map(|(_, own)| own.size_bytes()).sum();
        let is_full = self.quotas.may_reject(ADMIN, project(path), bytes, before);
        is_full.then_some(Excuse::OverQuota)
    }

    fn restore_at(&mut self, path: &str, step: u32) -> Checked {
        let (time, past) = self.before_step(step);
        if !past.has_path(path) {
            return Ok(());
        }
        let before = self.tree.clone();
        let claims_success = self.restore(path, RestorePoint::At(time))?;

        let invariant = Invariant::RestoreReturnsThePast;
        for (file, content) in past.files_in(path) {
            let found = self.tree.files.get(file);
            let is_back = found == Some(&content);
            match self.restore_excuse(path, file, step) {
                // The server must report each file that it skips, unless it has forgotten the file.
                Some(excuse) if !is_back && (excuse.leaves_no_trace() || !claims_success) => {
                    invariant.excuse(excuse, file, content)
                }
                _ => invariant.check(is_back, || {
                    format!("{file} had {content:?}, but has {found:?} now")
                })?,
            }
        }

        for (file, old) in &before.files {
            let found = self.tree.files.get(file);
            match found {
                Some(new) if is_within(file, path) && past.files.get(file) == found => {
                    self.links.replaced(*old, *new);
                }
                _ => Invariant::RequestsDoWhatTheySay.check(found == Some(old), || {
                    format!("the restore replaced {old:?} at {file} with {found:?}")
                })?,
            }
        }
        Ok(())
    }

    fn undelete(&mut self, path: &str) -> Checked {
        let last = self.past.iter().rfind(|(_, (_, tree))| tree.has_path(path));
        let Some((&step, (_, past))) = last else {
            return Ok(());
        };
        let (past, before) = (past.clone(), self.tree.clone());
        let claims_success = self.restore(path, RestorePoint::Latest)?;

        let mut rest = self.tree.clone();
        rest.files.retain(|file, _| !is_within(file, path));
        check_files(&rest, &before.files)?;

        let mut excuse = self.restore_excuse(path, path, step);
        // A folder also brings back what was deleted from it in the minute before its own deletion.
        let start = Timestamp(self.past[&step].0.0 - MINUTE_NS);
        let files = self.contents_during(path, start..=self.past[&step].0);
        let bytes = files.iter().map(|own| own.size_bytes()).sum();
        if self.quotas.may_reject(ADMIN, project(path), bytes, &before) {
            excuse = excuse.or(Some(Excuse::OverQuota));
        }

        let has_moved = matches!(past.folders.get(path), Some(Some(id)) if before.has_folder(id));
        // Another folder may have had the path for a moment, in the middle of a sync.
        let has_passed_through = self.links.folders_seen_at(path).any(|id| {
            let is_there = |tree: &Tree| tree.folders.get(path) == Some(&Some(id.clone()));
            let mut trees = self.past.values().map(|(_, tree)| tree);
            let is_unsent = self.views.values().any(is_there);
            before.has_folder(id) && !is_unsent && !trees.any(is_there)
        });
        if has_moved
            || has_passed_through
            || past.folders.get(parent(path)) != before.folders.get(parent(path))
        {
            excuse = Some(Excuse::Displaced);
        }
        let invariant = Invariant::RestoreReturnsThePast;
        let is_back = self.tree.has_path(path);
        match excuse {
            Some(excuse) if !is_back && !claims_success => {
                invariant.excuse(excuse, path, past.files.get(path).copied())
            }
            _ => invariant.check(is_back, || format!("{path} is still deleted"))?,
        }
        Ok(())
    }

    /// Checks the links after an undo or a restore, and records what Anna has replaced with it.
    /// Returns true if the server has changed.
    fn check_reverted(&mut self, before: &Tree) -> Checked<bool> {
        for (id, moved) in &self.split_folders {
            let found = self.tree.folders.iter().find(|(_, own)| *own == id);
            // The path to a late change is an ordinary folder, without the project's files.
            let is_final = found.is_none_or(|(path, _)| {
                self.revived_folders.contains(id)
                    && self
                        .tree
                        .files_in(path)
                        .all(|(_, own)| !moved.versions.contains(&own))
            });
            let is_deleted = !before.has_folder(&moved.destination)
                && moved.versions.is_disjoint(&before.contents());
            let invariant = Invariant::SplitsAreFinal;
            match found {
                Some((path, _)) if !is_final && is_deleted => {
                    invariant.excuse(Excuse::DeletedAfterMove, path, None)
                }
                _ => invariant.check(is_final, || format!("{found:?} is back"))?,
            }
        }
        for id in self.tree.folders.values() {
            self.split_folders.remove(id);
        }

        self.inform_phones();
        for (path, content) in &before.files {
            if self.tree.files.get(path) != Some(content) {
                self.work.reverted(*content);
                self.members.scatter([*content]);
            }
            if self.tree.count(*content) < before.count(*content) {
                self.work.removed(ADMIN, *content, path);
            }
        }
        for (path, content) in &self.tree.files {
            if before.files.get(path) != Some(content) {
                self.work.authored(ADMIN, *content);
                self.members.scatter([*content]);
            }
            if !before.has_path(path) {
                let mut past = self.past.values().rev();
                let last = past.find_map(|(_, tree)| tree.files.get(path)).copied();
                let last = last.filter(|last| self.tree.count(*last) == 0);
                self.work.returned(path, *content, last);
            }
        }

        for secret in self.links.secrets() {
            let is_alive = self.server.visit(&secret)? != Tree::default();
            self.links
                .check_return(&secret, is_alive, before, &self.tree)?;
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
}
