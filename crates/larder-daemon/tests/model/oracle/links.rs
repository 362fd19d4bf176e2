//! Which contents and names a link may serve.
//!
//! A link to a file may serve the versions of its *document*: the contents that users have saved
//! over each other. A link to a folder may serve the documents that a user has seen in that folder
//! before the link served them, including those that a laptop has put there but not sent yet.
//! An undo or a restore may add only what users have seen in that folder earlier. Having the name
//! of a shared folder does not make another folder shared.

use super::{Checked, Excuse, Invariant};
use crate::clock;
use crate::operation::{Client, Edit};
use crate::tree::{Content, Fact, Facts, FolderId, Tree, file_name, is_within, moved, parent};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest time between the steps of one save.
const SAVE_WINDOW: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Link {
    /// The path at which the link was created.
    path: String,
    /// What users have seen in the shared file or folder.
    chosen: Facts,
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
    path: String,
    /// The folder that had the name, unless it is new.
    folder: Option<FolderId>,
    content: Content,
    /// `None` until a synced folder is scanned, because a scan cannot tell when a change was made.
    at: Option<Duration>,
    /// The file's path, as the client's own moves have changed it.
    aside: Option<String>,
    is_removed: bool,
    /// The files that the client has given the name since.
    successors: Vec<Content>,
}

impl Vacated {
    /// Returns true if `path` in `view` is the same name in the same folder.
    fn is_at(&self, path: &str, view: &Tree) -> bool {
        let is_same_folder = self.folder.is_some() && view.folders[parent(path)] == self.folder;
        path == self.path || (is_same_folder && file_name(path) == file_name(&self.path))
    }
}

#[derive(Default)]
pub struct Links {
    /// The links by secret.
    links: BTreeMap<String, Link>,
    /// Leads from a content to another version of the same document, and finally to a
    /// representative.
    documents: BTreeMap<Content, Content>,
    vacated: Vec<Vacated>,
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

    /// Returns the path at which a link was created.
    pub fn path(&self, secret: &str) -> &str {
        &self.links[secret].path
    }

    /// Returns true if a link may show what is put into one of `folders`.
    pub fn may_show<'a>(&self, mut folders: impl Iterator<Item = &'a FolderId>) -> bool {
        folders.any(|id| self.links.values().any(|link| link.folders.contains(id)))
    }

    pub fn created(&mut self, secret: String, path: &str, server: &Tree) {
        let mut link = Link {
            path: path.to_owned(),
            chosen: server.facts_in(path),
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
                link.chosen.extend(Fact::content(*content));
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

    /// Returns all versions of the document that `content` belongs to.
    pub fn versions(&self, content: Content) -> Vec<Content> {
        let document = self.document(content);
        let others = self.documents.keys().copied();
        others
            .filter(|own| self.document(*own) == document)
            .chain([document])
            .collect()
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
                    path: path.clone(),
                    folder: before.folders[parent(path)].clone(),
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
                if old.is_at(path, after) && before.files.get(path) != Some(content) {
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

        if let Edit::Copy(from, _) = edit {
            self.copied.insert(before.files[from]);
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

    /// Records a sync of `client` that took the server from `before` to `after`.
    pub fn synced(&mut self, client: Client, before: &Tree, after: &Tree) {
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
            // One sync can bring a folder back for a late change, and then delete it again.
            let revived = link.root.take_if(|(_, id)| {
                let mut unsent = self.unsent.iter();
                let has_late_change = unsent.any(|(owner, own, _)| *owner == client && own == id);
                !before.has_folder(id) && (after.has_folder(id) || has_late_change)
            });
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
        self.scanned(client);
    }

    /// Records that `client` has seen which of its files are missing.
    pub fn scanned(&mut self, client: Client) {
        for old in self.vacated.iter_mut().filter(|old| old.client == client) {
            old.at.get_or_insert(clock::elapsed());
        }
    }

    /// Shares what a client shows inside shared folders.
    pub fn observe(&mut self, view: &Tree) {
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
                if id.as_ref().is_none_or(|id| !link.folders.contains(id)) {
                    continue;
                }

                link.chosen.extend(view.facts_in(path));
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

    /// Returns the items that `comeback` may put into the folder of `link`.
    fn returning(&self, link: &Link, comeback: Comeback<'_>) -> BTreeSet<Item> {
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
        let mut items = BTreeSet::new();
        while let Some(item) = pending.pop() {
            let is_new = items.insert(item.clone());
            if is_new && let Item::Folder(id) = item {
                let inside = self
                    .seen
                    .iter()
                    .filter(|(own, ..)| own.as_ref() == Some(id));
                pending.extend(inside.map(|(_, _, item)| item));
            }
        }
        items
    }

    /// Returns what users have chosen to let the guests of a link read.
    pub fn chosen_for(&self, secret: &str, comeback: Comeback<'_>) -> Facts {
        let link = &self.links[secret];
        let mut items = self.returning(link, comeback);
        items.extend(link.folders.iter().cloned().map(Item::Folder));
        for fact in &link.chosen {
            if let Fact::Content(content) = fact {
                items.insert(Item::File(*content));
            }
        }

        let mut chosen = link.chosen.clone();
        for item in items.clone() {
            if let Item::File(content) = item {
                for version in self.versions(content) {
                    items.insert(Item::File(version));
                    chosen.extend(Fact::content(version));
                }
            }
        }

        // After a conflict, an item can have the name that any of its users gave it.
        for (_, path, item) in &self.seen {
            if items.contains(item) {
                chosen.extend(Fact::names(file_name(path)));
            }
        }
        chosen
    }

    /// Records what a guest has got from a link, once that has been checked.
    pub fn visited(&mut self, secret: &str, served: &Tree, server: &Tree) {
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
