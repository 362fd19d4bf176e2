//! Ties shared copies of photos to their originals.
//!
//! A link covers one folder, so the web app shares a selection of photos by copying them into a new
//! folder below [`SELECTIONS_FOLDER`]. Guests see such a copy only while its original is in its
//! project and has the copied content, and the link's creator may share that project's files.
//! Otherwise the copy is *withdrawn*. A copy stays tied wherever it is moved.
//!
//! Each request works this out anew, and nothing is deleted. It therefore does not matter how the
//! original went away, and restoring the original shares the photo again.

use super::copy_places::{CopyPlaces, PlacedCopies, with_folders_above};
use super::track;
use crate::SharedDeps;
use crate::access::{Access, ProjectAction};
use crate::drives::Drives;
use crate::records::{
    BY_KEY, Original, REMOVAL_BATCH_SIZE, RecordChanges, Records, ShareLink, SharedCopy, Stored,
    UnknownFields, Versioned,
};
use larder_core::{DrivePath, Error, Node, NodeId, ProjectNumber, Result, existing, stop};
use larder_drive::{HiddenFiles, desktop_trash, is_in_tree};
use larder_store::catalog::{PAGE_SIZE, RecordRange, entries};
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Durability};
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The folder in a private project that has a subfolder for each shared selection.
pub const SELECTIONS_FOLDER: &str = "Shared photos";

/// A file, and the project that it is in.
pub type ProjectFile<'a> = (ProjectNumber, &'a Node);

/// Manages the shared copies of all projects. Clones share their state.
#[derive(Clone)]
pub struct SharedCopies {
    records: Records,
    drives: Arc<Drives>,
    access: Arc<Access>,
}

impl SharedCopies {
    pub(super) fn new(deps: &SharedDeps) -> Self {
        Self {
            records: deps.records.clone(),
            drives: deps.drives.clone(),
            access: deps.access.clone(),
        }
    }

    /// Ties `copy`, which has just been created at `path`, to its `source`, if it belongs to a
    /// selection. For a folder, this ties each file in it. The caller must make the change durable.
    ///
    /// # Errors
    /// Store errors.
    pub fn record(
        &self,
        (from, source): ProjectFile<'_>,
        (project, copy): ProjectFile<'_>,
        path: &DrivePath,
    ) -> Result<()> {
        let is_selected = match path.names() {
            [top, ..] if top.as_bytes() != SELECTIONS_FOLDER.as_bytes() => false,
            [] | [_] => false,
            [_, _] => copy.is_folder(),
            _ => true,
        };
        if !is_selected || !self.records.project(project)?.record.is_private() {
            return Ok(());
        }

        let (source_drive, drive) = (self.drives.open(from)?, self.drives.open(project)?);
        let is_new_selection = drive.tree().list(copy.parent, None, 2)?.len() == 1;
        if is_new_selection {
            self.forget_purged(project)?;
        }

        let mut pending = vec![(Some(source.clone()), copy.clone())];
        while let Some((source, copy)) = pending.pop() {
            stop::check()?;
            if copy.is_file() {
                let original = match &source {
                    Some(source) => self.first_original((from, source))?,
                    None => None,
                };
                self.tie((project, &copy), original)?;
            } else if copy.is_folder() {
                for entry in entries(drive.catalog(), copy.id) {
                    let entry = entry?;
                    // The source may have changed since it was copied.
                    let source = match source.as_ref().filter(|source| source.is_folder()) {
                        Some(folder) => {
                            existing(source_drive.catalog().lookup(folder.id, &entry.name))?
                        }
                        None => None,
                    };
                    pending.push((source, entry.node));
                }
            }
        }
        Ok(())
    }

    /// Returns the original for a copy of `source`. A photo that is shared from an earlier selection
    /// still has the same original.
    fn first_original(&self, source: ProjectFile<'_>) -> Result<Option<Original>> {
        match self.find(source)? {
            Some(earlier) => Ok(earlier.original),
            None => self.original_from(source),
        }
    }

    /// Ties an existing `copy` to its `original`, or withdraws it if it has none. Does nothing if the
    /// copy is tied already. The caller must make the change durable.
    ///
    /// # Errors
    /// Store errors.
    pub fn adopt(&self, copy: ProjectFile<'_>, original: Option<ProjectFile<'_>>) -> Result<()> {
        if self.find(copy)?.is_some() {
            return Ok(());
        }
        let original = match original {
            Some(original) => self.original_from(original)?,
            None => None,
        };
        self.tie(copy, original)
    }

    fn tie(&self, (project, copy): ProjectFile<'_>, original: Option<Original>) -> Result<()> {
        let record = SharedCopy {
            project,
            document: track(&*self.drives.open(project)?, copy.id)?,
            original,
            unknown_fields: UnknownFields::new(),
        };
        self.records.put_shared_copy(&record)
    }

    fn original_from(&self, (project, file): ProjectFile<'_>) -> Result<Option<Original>> {
        let Some(content) = file.manifest_root() else {
            return Ok(None);
        };
        Ok(Some(Original {
            project,
            document: track(&*self.drives.open(project)?, file.id)?,
            etag: content.etag(),
        }))
    }

    /// Returns the record of a file, if the file is a shared copy.
    fn find(&self, (project, file): ProjectFile<'_>) -> Result<Option<SharedCopy>> {
        let drive = self.drives.open(project)?;
        self.records.shared_copy(project, drive.catalog(), file)
    }

    fn all_in(&self, project: ProjectNumber) -> Result<Vec<SharedCopy>> {
        let range = SharedCopy::project_range(project);
        let stored = self.records.all::<SharedCopy>(BY_KEY, &range)?;
        Ok(stored.into_iter().map(|stored| stored.record).collect())
    }

    /// Checks that a new link of `creator` to `target` would not be dead from the start, and would
    /// not try to publish files that `creator` may only read.
    ///
    /// # Errors
    /// `Denied`; store errors.
    pub(super) fn check_shareable(
        &self,
        project: ProjectNumber,
        target: &Node,
        creator: &str,
    ) -> Result<()> {
        let drive = self.drives.open(project)?;
        let (copies, target_copy) = if target.is_folder() {
            let source = (project, drive.catalog());
            let below = CopyPlaces::default().below(&self.records, source, target.id)?;
            (below, None)
        } else {
            let copy = self.find((project, target))?;
            (
                Vec::from_iter(copy.clone().map(|copy| (target.id, copy))),
                copy,
            )
        };

        let permits = |project, action| self.access.permits_user(creator, project, action);
        for (file, copy) in &copies {
            stop::check()?;
            let Some(original) = &copy.original else {
                continue;
            };
            if permits(original.project, ProjectAction::Share)?
                || !permits(original.project, ProjectAction::Read)?
            {
                continue;
            }

            if let Some(path) = existing(desktop_trash::hide_in(&drive).path_of(*file))? {
                let name = self.records.project(original.project)?.record.name;
                let message =
                    format!("{path} is a copy of a file in {name}, which a viewer cannot share");
                return Err(Error::denied(message).with_hint(
                    "leave that file out, or ask an editor of that project to share it",
                ));
            }
        }

        if let Some(copy) = target_copy
            && self.shown_original(&copy, creator)?.is_none()
        {
            let message = format!(
                "{} is a withdrawn copy: its original was deleted, edited or moved to another \
                 project, or you have left its project",
                drive.path_of(target.id)?
            );
            return Err(Error::denied(message).with_hint(format!(
                "share or restore the original, or copy this file to a folder outside \
                 {SELECTIONS_FOLDER} and share the new copy"
            )));
        }
        Ok(())
    }

    /// Returns the current node of a copy's original, or `None` if the copy is withdrawn from the
    /// links of `creator`.
    fn shown_original(&self, copy: &SharedCopy, creator: &str) -> Result<Option<NodeId>> {
        let Some(original) = &copy.original else {
            return Ok(None);
        };
        if !self
            .access
            .permits_user(creator, original.project, ProjectAction::Share)?
        {
            return Ok(None);
        }

        let drive = self.drives.open(original.project)?;
        let id = documents::current_node(drive.catalog(), original.document)?;
        if !is_in_tree(drive.catalog(), id)?
            || existing(desktop_trash::hide_in(&drive).path_of(id))?.is_none()
        {
            return Ok(None);
        }

        // An edit may have removed something that the copy still shows.
        let is_unedited = drive
            .node(id)?
            .manifest_root()
            .is_some_and(|content| content.etag() == original.etag);
        Ok(is_unedited.then_some(id))
    }

    /// Returns the copies that are withdrawn from a link, or `None` if its project has no copies.
    pub(super) fn withdrawn_from(&self, link: &ShareLink) -> Result<Option<WithdrawnCopies>> {
        let range = SharedCopy::project_range(link.project);
        let first = self.records.first_page::<SharedCopy>(BY_KEY, range, 1)?;
        if first.is_empty() {
            return Ok(None);
        }
        Ok(Some(WithdrawnCopies {
            copies: self.clone(),
            project: link.project,
            creator: link.creator.clone(),
        }))
    }

    /// Returns how many files below `folder` are withdrawn from `link`.
    pub(super) fn count_withdrawn(
        &self,
        link: &ShareLink,
        folder: NodeId,
        places: &mut CopyPlaces,
    ) -> Result<u64> {
        let drive = self.drives.open(link.project)?;
        let mut count = 0;
        for (_, copy) in places.below(&self.records, (link.project, drive.catalog()), folder)? {
            stop::check()?;
            if self.shown_original(&copy, &link.creator)?.is_none() {
                count += 1;
            }
        }
        Ok(count)
    }

    /// Returns the links that show copies of the files in `project`, each with the originals of
    /// those copies. `links_in` returns the working links of a project.
    pub(super) fn links_to_copies(
        &self,
        project: ProjectNumber,
        links_in: impl Fn(ProjectNumber) -> Result<Vec<ShareLink>>,
    ) -> Result<Vec<(ShareLink, Vec<NodeId>)>> {
        let range = SharedCopy::project_range(project);
        let mut by_project: BTreeMap<ProjectNumber, Vec<SharedCopy>> = BTreeMap::new();
        for Versioned { record: copy, .. } in self
            .records
            .all::<SharedCopy>(Some(SharedCopy::BY_ORIGINAL), &range)?
        {
            by_project.entry(copy.project).or_default().push(copy);
        }

        let mut found = Vec::new();
        for (project_of_copies, copies) in by_project {
            let mut links = links_in(project_of_copies)?;
            links.retain(|link| link.kind.allows_read());
            if links.is_empty() {
                continue;
            }

            let drive = self.drives.open(project_of_copies)?;
            let placed = PlacedCopies::new(drive.catalog(), copies)?;
            for link in links {
                let mut originals = Vec::new();
                for (_, copy) in placed.at_or_below(link.current_node(drive.catalog())?) {
                    stop::check()?;
                    originals.extend(self.shown_original(copy, &link.creator)?);
                }
                originals.sort_unstable();
                originals.dedup();
                if !originals.is_empty() {
                    found.push((link, originals));
                }
            }
        }
        Ok(found)
    }

    /// Returns true if a link shows a copy of `file`. Reads only the copies of that file. `links_in`
    /// returns the working links of a project.
    pub(super) fn has_shown_copy(
        &self,
        (project, file): ProjectFile<'_>,
        known: &mut CopyLinks,
        links_in: impl Fn(ProjectNumber) -> Result<Vec<ShareLink>>,
    ) -> Result<bool> {
        // An original is always tracked.
        let Some(document) = documents::tracked_id(self.drives.open(project)?.catalog(), file.id)?
        else {
            return Ok(false);
        };

        let index = Some(SharedCopy::BY_ORIGINAL);
        let range = RecordRange::Exact(SharedCopy::key_for(project, document));
        for Versioned { record: copy, .. } in &self.records.all::<SharedCopy>(index, &range)? {
            stop::check()?;
            let drive = self.drives.open(copy.project)?;
            let catalog = drive.catalog();
            let creators = match known.creators.entry(copy.project) {
                Entry::Occupied(read) => read.into_mut(),
                Entry::Vacant(unread) => {
                    unread.insert(creators_by_target(catalog, links_in(copy.project)?)?)
                }
            };
            let node = documents::current_node(catalog, copy.document)?;
            if !is_in_tree(catalog, node)? {
                continue;
            }

            for target in with_folders_above(catalog, node)? {
                for creator in creators.get(&target).into_iter().flatten() {
                    if self.shown_original(copy, creator)?.is_some() {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Keeps copies tied when they move to the project `to`, where `find_copy` finds the counterpart
    /// of a node. The records in `from` stay, because the move can be undone.
    pub(super) fn follow_move(
        &self,
        from: ProjectNumber,
        to: ProjectNumber,
        find_copy: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        let drive = self.drives.open(from)?;
        for copy in self.all_in(from)? {
            let node = documents::current_node(drive.catalog(), copy.document)?;
            if let Some(moved) = find_copy(node)? {
                self.tie((to, &moved), copy.original)?;
            }
        }
        Ok(())
    }

    /// Keeps `source` tied, if it is a copy, now that a client has moved it by uploading `moved`
    /// and deleting it.
    pub(super) fn follow_reupload(
        &self,
        source: ProjectFile<'_>,
        moved: ProjectFile<'_>,
    ) -> Result<()> {
        let (Some(copy), None) = (self.find(source)?, self.find(moved)?) else {
            return Ok(());
        };

        // The upload of the original and the deletion of its copy also look like a move.
        let (project, file) = moved;
        let document = documents::tracked_id(self.drives.open(project)?.catalog(), file.id)?;
        let is_moved = |it: &Original| (it.project, Some(it.document)) == (project, document);
        if copy.original.as_ref().is_some_and(is_moved) {
            return Ok(());
        }
        self.tie(moved, copy.original)
    }

    /// Removes the records of all copies in a project.
    pub(super) fn remove_for_project(&self, project: ProjectNumber) -> Result<()> {
        self.remove_where(project, |_| Ok(true))
    }

    /// Removes the records of the copies that can no longer be restored.
    fn forget_purged(&self, project: ProjectNumber) -> Result<()> {
        let drive = self.drives.open(project)?;
        self.remove_where(project, |copy| {
            let file = documents::current_node(drive.catalog(), copy.document)?;
            Ok(existing(drive.catalog().node(file))?.is_none())
        })
    }

    fn remove_where(
        &self,
        project: ProjectNumber,
        is_obsolete: impl Fn(&SharedCopy) -> Result<bool>,
    ) -> Result<()> {
        let mut keys = Vec::new();
        for copy in self.all_in(project)? {
            if is_obsolete(&copy)? {
                keys.push(copy.key());
            }
        }

        for batch in keys.chunks(REMOVAL_BATCH_SIZE) {
            let mut changes = RecordChanges::default();
            for key in batch {
                changes.remove_unchecked(SharedCopy::TABLE, key.clone());
            }
            self.records.commit_with(changes, Durability::Process)?;
        }
        Ok(())
    }
}

/// What [`SharedCopies::has_shown_copy`] has read, for one listing of one project.
#[derive(Default)]
pub(crate) struct CopyLinks {
    /// The result of [`creators_by_target`] for each project that has copies.
    creators: HashMap<ProjectNumber, HashMap<NodeId, Vec<String>>>,
}

/// Returns the creators of those `links` that allow reading, by the target of the link.
fn creators_by_target(
    catalog: &dyn Catalog,
    links: Vec<ShareLink>,
) -> Result<HashMap<NodeId, Vec<String>>> {
    let mut creators: HashMap<NodeId, Vec<String>> = HashMap::new();
    for link in links {
        if link.kind.allows_read() {
            let target = link.current_node(catalog)?;
            creators.entry(target).or_default().push(link.creator);
        }
    }
    Ok(creators)
}

/// The copies that are withdrawn from one link, for a single request.
pub(super) struct WithdrawnCopies {
    copies: SharedCopies,
    project: ProjectNumber,
    creator: String,
}

impl HiddenFiles for WithdrawnCopies {
    fn may_hide_in(&self, folder: NodeId) -> Result<bool> {
        let drive = self.copies.drives.open(self.project)?;
        let catalog = drive.catalog();
        let range = SharedCopy::project_range(self.project);
        let mut unread_entries = entries(catalog, folder);
        for copy in self
            .copies
            .records
            .scan::<SharedCopy>(BY_KEY, range, PAGE_SIZE)
        {
            stop::check()?;
            // Reading a folder in full is cheaper than reading more copies than it has entries.
            if unread_entries.next().is_none() {
                return Ok(true);
            }

            let copy = copy?.record;
            // The first node of a document may remain as an editor's backup.
            let current = documents::current_node(catalog, copy.document)?;
            let backup = (current != copy.document).then_some(copy.document);
            for file in [current].into_iter().chain(backup) {
                let names = existing(catalog.names(file))?.unwrap_or_default();
                if names.iter().any(|(parent, _)| *parent == folder) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn hides(&self, file: &Node) -> Result<bool> {
        match self.copies.find((self.project, file))? {
            Some(copy) => Ok(self.copies.shown_original(&copy, &self.creator)?.is_none()),
            None => Ok(false),
        }
    }
}
