//! Which contents a link may serve.
//!
//! A link to a file may serve the versions of its *document*: the contents that users have saved
//! over each other. A link to a folder may serve the documents that a user has seen in that folder
//! before the link served them, including those that a laptop has put there but not sent yet.
//! An undo or a restore may add only what users have seen in that folder earlier.

use super::{Checked, Excuse, Invariant};
use crate::clock;
use crate::operation::{Client, Edit};
use crate::tree::{Content, FolderId, Tree, file_name, is_within, moved, parent};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest time between the steps of one save.
const SAVE_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Link {
    /// The path at which the link was created.
    path: String,
    contents: BTreeSet<Content>,
    /// The shared folder and its subfolders. Empty for a link to a file.
    folders: BTreeSet<FolderId>,
    /// The files that the link has served.
    served: BTreeSet<(String, Content)>,
    /// The folder that the link served when it was last alive, with its path.
    root: Option<(String, FolderId)>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Item {
    File(Content),
    Folder(FolderId),
}

/// What the step that is being checked may have brought back.
#[derive(Clone, Copy)]
pub enum Comeback<'a> {
    Nothing,
    /// An undo returns the items of this project to their earlier folders.
    Undo(&'a str),
    /// A restore returns the earlier items of a path to that path in this tree.
    Restore(&'a str, &'a Tree),
}

/// A name that a client has recently taken away from a file.
struct Vacated {
    client: Client,
    name: String,
    content: Content,
    /// `None` until a synced folder is scanned, because a scan cannot tell when a change was made.
    at: Option<Duration>,
    /// The file's path, as the client's own moves have changed it.
    aside: Option<String>,
    is_removed: bool,
    /// The files that the client has given the name since.
    successors: Vec<Content>,
}

#[derive(Default)]
pub struct Links {
    /// The links by secret.
    links: BTreeMap<String, Link>,
    /// Leads from a content to another version of the same document, and finally to a
    /// representative.
    documents: BTreeMap<Content, Content>,
    vacated: Vec<Vacated>,
    /// The folders that each client has moved away since it last sent everything.
    moved_folders: BTreeSet<(Client, Option<FolderId>)>,
    /// The files that each laptop has put into or below a folder, and may not have sent yet. They
    /// arrive there even if the laptop no longer shows them.
    unsent: BTreeSet<(Client, FolderId, Content)>,
    /// Everything that any client has shown, with its folder and its path.
    seen: BTreeSet<(Option<FolderId>, String, Item)>,
    /// Contents that have been in two files, and so do not identify a file.
    copied: BTreeSet<Content>,
}

impl Links {
    pub fn secrets(&self) -> Vec<String> {
        self.links.keys().cloned().collect()
    }

    pub fn created(&mut self, secret: String, path: &str, server: &Tree) {
        let mut link = Link {
            path: path.to_owned(),
            contents: server.files_in(path).map(|(_, content)| content).collect(),
            folders: server
                .folders
                .iter()
                .filter(|(own, _)| is_within(own, path))
                .filter_map(|(_, id)| id.clone())
                .collect(),
            ..Link::default()
        };

        for (_, folder, content) in &self.unsent {
            if link.folders.contains(folder) {
                link.contents.insert(*content);
            }
        }
        self.links.insert(secret, link);
    }

    /// Records a restore of the server from a backup that has the links with these secrets.
    pub fn server_restored(&mut self, secrets: &[String]) {
        self.links.retain(|secret, _| secrets.contains(secret));
        for link in self.links.values_mut() {
            link.served.clear();
            link.root = None;
        }
    }

    /// Returns the same content for all versions of a document.
    pub fn document(&self, mut content: Content) -> Content {
        while let Some(next) = self.documents.get(&content) {
            content = *next;
        }
        content
    }

    /// Records that a user has put `new` in the place of `old`.
    pub fn replaced(&mut self, old: Content, new: Content) {
        let (old, new) = (self.document(old), self.document(new));
        if old != new {
            self.documents.insert(new, old);
        }
    }

    /// Records an edit that took a client's view from `before` to `after`.
    ///
    /// Removing a file and giving its name to another file is a save, in either order.
    pub fn edited(&mut self, client: Client, edit: &Edit, before: &Tree, after: &Tree) {
        let now = clock::elapsed();
        self.vacated
            .retain(|old| old.at.is_none_or(|at| now <= at + SAVE_WINDOW));
        for (path, content) in &before.files {
            if after.files.get(path) != Some(content) {
                let is_scanned = matches!(client, Client::Folder(_));
                self.vacated.push(Vacated {
                    client,
                    name: file_name(path).to_owned(),
                    content: *content,
                    at: if is_scanned { None } else { Some(now) },
                    aside: Some(path.clone()),
                    is_removed: false,
                    successors: Vec::new(),
                });
            }
        }

        let mut saves = Vec::new();
        for old in self.vacated.iter_mut().filter(|old| old.client == client) {
            for (path, content) in &after.files {
                if file_name(path) == old.name && before.files.get(path) != Some(content) {
                    old.successors.push(*content);
                }
            }

            // Someone else may have edited the file since the client moved it aside.
            let current = old.aside.as_ref().and_then(|path| before.files.get(path));
            for content in current.into_iter().chain([&old.content]) {
                old.is_removed |= after.count(*content) < before.count(*content);
            }
            if let Edit::Move(from, to) = edit {
                old.aside = old.aside.as_ref().map(|path| moved(path, from, to));
            }
            old.aside.take_if(|path| !after.has_path(path));
            if old.is_removed {
                saves.extend(old.successors.iter().map(|new| (old.content, *new)));
            }
        }
        for (old, new) in saves {
            self.replaced(old, new);
        }

        if let Client::Laptop(_) = client
            && let Edit::Save(to, _) | Edit::Move(_, to) | Edit::Copy(_, to) = edit
            && let Some(content) = after.files.get(to)
        {
            self.wrote_unsent(client, *content, after.folders_above(to));
        }

        match edit {
            Edit::Move(from, _) if before.folders.contains_key(from) => {
                self.moved_folders
                    .insert((client, before.folders[from].clone()));
            }
            Edit::Copy(from, _) => {
                self.copied.insert(before.files[from]);
            }
            _ => {}
        }
    }

    /// Records that a laptop has put `content` below `folders`, and has not sent it yet.
    pub fn wrote_unsent<'a>(
        &mut self,
        client: Client,
        content: Content,
        folders: impl IntoIterator<Item = &'a FolderId>,
    ) {
        for folder in folders {
            self.unsent.insert((client, folder.clone(), content));
        }
    }

    /// Records a sync that took the server from `before` to `after`.
    pub fn synced(&mut self, before: &Tree, after: &Tree) {
        // One commit may move a folder and delete files in it. Those files were in both paths.
        for (from, id) in &before.folders {
            let mut folders = after.folders.iter();
            let Some((to, _)) = folders.find(|(to, own)| *own == id && *to != from) else {
                continue;
            };
            for (path, content) in before.files_in(from) {
                if after.count(content) == 0 {
                    let item = Item::File(content);
                    self.seen.insert((id.clone(), moved(path, from, to), item));
                }
            }
        }

        for link in self.links.values_mut() {
            let revived = link
                .root
                .take_if(|(_, id)| !before.has_folder(id) && after.has_folder(id));
            if let Some((path, _)) = revived {
                Invariant::FolderLinksComeBack.excuse(Excuse::Revived, &path, None);
            }
        }
    }

    /// Records that a folder from a backup has uploaded its own copies of deleted files.
    pub fn uploaded_backup(&mut self, before: &Tree, after: &Tree) {
        let served = self.links.values().flat_map(|link| &link.served);
        for (_, content) in served {
            if before.count(*content) == 0 && after.count(*content) > 0 {
                self.copied.insert(*content);
            }
        }
    }

    /// Returns the folders that any client has shown at `path`.
    pub fn folders_seen_at<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a FolderId> {
        self.seen
            .iter()
            .filter_map(move |(_, own, item)| match item {
                Item::Folder(id) if own == path => Some(id),
                _ => None,
            })
    }

    /// Returns true if `client` may still send a file into or below `folder`.
    pub fn has_unsent_file(&self, client: Client, folder: &FolderId) -> bool {
        self.unsent
            .iter()
            .any(|(owner, id, _)| *owner == client && id == folder)
    }

    /// Records that `client` has sent everything but the file that it has `open`.
    pub fn all_sent(&mut self, client: Client, open: Option<Content>) {
        self.unsent
            .retain(|(owner, _, content)| *owner != client || Some(*content) == open);
        self.moved_folders.retain(|(mover, _)| *mover != client);
        for old in self.vacated.iter_mut().filter(|old| old.client == client) {
            old.at.get_or_insert(clock::elapsed());
        }
    }

    /// Shares what `client` shows inside shared folders.
    pub fn observe(&mut self, client: Client, view: &Tree, server: &Tree, starts_over: bool) {
        let files = view
            .files
            .iter()
            .map(|(path, own)| (path, Item::File(*own)));
        let folders = view.folders.iter();
        let folders = folders.filter_map(|(path, id)| Some((path, Item::Folder(id.clone()?))));
        for (path, item) in files.chain(folders) {
            let folder = view.folders_above(parent(path)).last();
            self.seen.insert((folder.cloned(), path.clone(), item));
        }

        for link in self.links.values_mut() {
            for (path, id) in &view.folders {
                let is_shared =
                    |id: &Option<FolderId>| id.as_ref().is_some_and(|id| link.folders.contains(id));

                // A new folder is merged with the server's folder of the same name, unless the
                // client has moved that folder away to make room.
                let name = file_name(path);
                let is_new = !server.folders.values().any(|known| known == id);
                let is_merged = is_new
                    && server.folders.iter().any(|(path, id)| {
                        let is_moved = self.moved_folders.contains(&(client, id.clone()));
                        file_name(path) == name && is_shared(id) && !is_moved
                    });
                // A user who starts over asks for all folders to be matched by path.
                let is_matched = starts_over && server.folders.get(path).is_some_and(is_shared);
                if !is_shared(id) && !is_merged && !is_matched {
                    continue;
                }

                link.contents
                    .extend(view.files_in(path).map(|(_, content)| content));
                let below = view
                    .folders
                    .iter()
                    .filter(|(below, _)| is_within(below, path));
                link.folders.extend(below.filter_map(|(_, id)| id.clone()));
            }
        }
    }

    /// Records a move to another project, in which the folders have new ids.
    pub fn moved_out(&mut self, from: &str, to: &str, before: &Tree, after: &Tree) {
        for link in self.links.values_mut() {
            // The link has moved too, so a file that turns up at its old path is not its file.
            link.served.retain(|(path, _)| !is_within(path, from));
            for (path, id) in &before.folders {
                if is_within(path, from) && id.as_ref().is_some_and(|id| link.folders.contains(id))
                {
                    link.folders
                        .extend(after.folders[&moved(path, from, to)].clone());
                }
            }
        }
    }

    /// Returns the contents that `comeback` may put into the folder of `link`.
    fn returning(&self, link: &Link, comeback: Comeback<'_>) -> Vec<Content> {
        let mut pending = Vec::new();
        for (folder, path, item) in &self.seen {
            let was_inside = folder.as_ref().is_some_and(|id| link.folders.contains(id));
            let may_return = match comeback {
                Comeback::Nothing => false,
                Comeback::Undo(project) => was_inside && is_within(path, project),
                Comeback::Restore(root, tree) => {
                    let is_inside = tree.folders_above(path).any(|id| link.folders.contains(id));
                    is_within(path, root) && (was_inside || is_inside)
                }
            };
            if may_return {
                pending.push(item);
            }
        }

        // A folder brings its own items along.
        let mut contents = Vec::new();
        let mut visited = BTreeSet::new();
        while let Some(item) = pending.pop() {
            match item {
                Item::File(content) => contents.push(*content),
                Item::Folder(id) if !visited.contains(id) => {
                    visited.insert(id);
                    let inside = self
                        .seen
                        .iter()
                        .filter(|(own, ..)| own.as_ref() == Some(id));
                    pending.extend(inside.map(|(_, _, item)| item));
                }
                Item::Folder(_) => {}
            }
        }
        contents
    }

    /// Checks what a visitor of a link gets.
    pub fn check_visit(
        &mut self,
        secret: &str,
        served: &Tree,
        server: &Tree,
        comeback: Comeback<'_>,
    ) -> Checked {
        let link = &self.links[secret];
        let mut shared = self.returning(link, comeback);
        shared.extend(&link.contents);
        for (path, content) in &served.files {
            let document = self.document(*content);
            let is_shared = shared.iter().any(|own| self.document(*own) == document);
            if let Content::Written(_) = content {
                Invariant::LinksServeOnlyWhatWasShared.check(is_shared, || {
                    format!("the link to {} serves {content:?} at {path}", link.path)
                })?;
            }
        }

        self.copied.extend(
            server
                .files
                .values()
                .filter(|content| server.count(**content) > 1),
        );
        let link = self.links.get_mut(secret).expect("the link exists");
        if link.folders.is_empty() && !served.files.is_empty() {
            // While the link serves another path, a file at its old path is a file of its own.
            link.served
                .retain(|(path, _)| served.has_path(path) || !server.has_path(path));
        }
        link.served.extend(served.files.clone());
        if let Some((path, Some(id))) = served.folders.first_key_value() {
            link.root = Some((path.clone(), id.clone()));
        }
        Ok(())
    }

    /// Checks a link after an undo or a restore took the server from `before` to `after`.
    pub fn check_return(
        &self,
        secret: &str,
        is_alive: bool,
        before: &Tree,
        after: &Tree,
    ) -> Checked {
        let link = &self.links[secret];
        if let Some((path, id)) = &link.root
            && !before.has_folder(id)
            && (after.has_folder(id) || (!before.has_path(path) && after.has_path(path)))
        {
            let invariant = Invariant::FolderLinksComeBack;
            let folder = Item::Folder(id.clone());
            let has_namesake = self
                .seen
                .iter()
                .any(|(_, own, item)| own == path && *item != folder);
            if !is_alive && has_namesake && !after.has_folder(id) {
                invariant.excuse(Excuse::Ambiguous, path, None);
            } else {
                invariant.check(is_alive, || format!("{path} is back, but its link is dead"))?;
            }
        }
        if !link.folders.is_empty() {
            return Ok(());
        }

        for (path, content) in &link.served {
            if before.has_path(path) || after.files.get(path) != Some(content) {
                continue;
            }

            let is_unique =
                matches!(content, Content::Written(_)) && !self.copied.contains(content);
            if !is_alive && !is_unique {
                Invariant::LinksComeBack.excuse(Excuse::Ambiguous, path, *content);
            } else {
                Invariant::LinksComeBack.check(is_alive, || {
                    format!("{path} is back with {content:?}, but its link is dead")
                })?;
            }
        }
        Ok(())
    }
}
