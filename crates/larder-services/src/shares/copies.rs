//! Ties shared copies of photos to their originals.
//!
//! A link covers one folder, so the web app shares a selection of photos by copying them into a new
//! folder below [`SELECTIONS_FOLDER`]. Guests see such a copy only while its original is in its
//! project, has the copied content, and is readable for the link's creator. Otherwise the copy is
//! *withdrawn*.
//!
//! Each request works this out anew, and nothing is deleted. It therefore does not matter how the
//! original went away, and restoring the original shares the photo again.

use crate::SharedDeps;
use crate::access::{Access, ProjectAction};
use crate::drives::Drives;
use crate::records::{
    BY_KEY, Original, Precondition, REMOVAL_BATCH_SIZE, RecordChanges, Records, ShareLink,
    SharedCopy, Stored, UnknownFields, Versioned,
};
use crate::retry;
use larder_core::{DrivePath, Node, NodeId, ProjectNumber, Result, existing, stop};
use larder_drive::{Drive, HiddenFiles, desktop_trash, is_in_tree, is_within};
use larder_store::kv_catalog::documents;
use larder_store::{Catalog, Commit, Durability};
use parking_lot::Mutex;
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
    /// selection. The caller must make the change durable.
    ///
    /// # Errors
    /// Store errors.
    pub fn record(
        &self,
        source: ProjectFile<'_>,
        (project, copy): ProjectFile<'_>,
        path: &DrivePath,
    ) -> Result<()> {
        let is_in_selection =
            matches!(path.names(), [top, _, _] if top.as_bytes() == SELECTIONS_FOLDER.as_bytes());
        if !is_in_selection
            || !copy.is_file()
            || !self.records.project(project)?.record.is_private()
        {
            return Ok(());
        }

        let is_new_selection = !self.has_copies_in(project, copy.parent)?;
        if is_new_selection {
            self.forget_purged(project)?;
        }

        // A photo that is shared from an earlier selection still has the same original.
        let original = match self.find(source)? {
            Some(earlier) => earlier.original,
            None => self.original_from(source)?,
        };
        self.tie((project, copy), original)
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
            folder: copy.parent,
            document: self.track(project, copy.id)?,
            original,
            unknown_fields: UnknownFields::new(),
        };
        let mut changes = RecordChanges::default();
        changes.put(&record, Precondition::Any);
        self.records.commit_with(changes, Durability::Process)
    }

    fn original_from(&self, (project, file): ProjectFile<'_>) -> Result<Option<Original>> {
        let Some(content) = file.manifest_root() else {
            return Ok(None);
        };
        Ok(Some(Original {
            project,
            document: self.track(project, file.id)?,
            etag: content.etag(),
        }))
    }

    /// Returns the document ID of a file, which follows the file through saves from now on.
    fn track(&self, project: ProjectNumber, file: NodeId) -> Result<NodeId> {
        let drive = self.drives.open(project)?;
        let catalog = drive.catalog();
        retry(|| {
            let (document, ops) = documents::track(catalog, &catalog.node(file)?)?;
            if !ops.is_empty() {
                catalog.commit(Commit::new(drive.now(), ops, Durability::Process))?;
            }
            Ok(document)
        })
    }

    /// Returns the record of a file, if the file is a shared copy.
    fn find(&self, (project, file): ProjectFile<'_>) -> Result<Option<SharedCopy>> {
        self.find_in_folder(project, file.parent, file.id)
    }

    fn find_in_folder(
        &self,
        project: ProjectNumber,
        folder: NodeId,
        file: NodeId,
    ) -> Result<Option<SharedCopy>> {
        // An editor's backup of a copy has passed on its document, but is still a copy.
        let drive = self.drives.open(project)?;
        let document = documents::document_id(drive.catalog(), file)?.unwrap_or(file);
        let key = SharedCopy::key_for(project, folder, document);
        let found: Option<Versioned<SharedCopy>> = self.records.find(&key)?;
        Ok(found.map(|stored| stored.record))
    }

    fn has_copies_in(&self, project: ProjectNumber, folder: NodeId) -> Result<bool> {
        let range = SharedCopy::folder_range(project, folder);
        let first = self.records.first_page::<SharedCopy>(BY_KEY, range, 1)?;
        Ok(!first.is_empty())
    }

    /// Returns the current node of a copy's original, or `None` if the copy is withdrawn from the
    /// links of `creator`.
    fn shown_original(&self, copy: &SharedCopy, creator: &str) -> Result<Option<NodeId>> {
        let Some(original) = &copy.original else {
            return Ok(None);
        };
        if !self
            .access
            .permits_user(creator, original.project, ProjectAction::Read)?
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

    /// Returns the drive of a link's project as the link's guests see it, for a single request.
    pub(super) fn without_withdrawn(
        &self,
        link: &ShareLink,
        drive: &Arc<Drive>,
    ) -> Result<Arc<Drive>> {
        let range = SharedCopy::project_range(link.project);
        let first = self.records.first_page::<SharedCopy>(BY_KEY, range, 1)?;
        if first.is_empty() {
            return Ok(drive.clone());
        }
        Ok(drive.hiding(Arc::new(WithdrawnCopies {
            copies: self.clone(),
            project: link.project,
            creator: link.creator.clone(),
            has_copies: Mutex::default(),
        })))
    }

    /// Returns how many files in `folder` are withdrawn from `link`.
    pub(super) fn count_withdrawn(&self, link: &ShareLink, folder: NodeId) -> Result<u64> {
        let drive = self.drives.open(link.project)?;
        let range = SharedCopy::folder_range(link.project, folder);
        let mut count = 0;
        for Versioned { record: copy, .. } in self.records.all::<SharedCopy>(BY_KEY, &range)? {
            stop::check()?;
            if node_in_folder(drive.catalog(), &copy)?.is_some()
                && self.shown_original(&copy, &link.creator)?.is_none()
            {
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
        let mut selections: BTreeMap<ProjectNumber, BTreeMap<NodeId, Vec<SharedCopy>>> =
            BTreeMap::new();
        for Versioned { record: copy, .. } in self
            .records
            .all::<SharedCopy>(Some(SharedCopy::BY_ORIGINAL), &range)?
        {
            let folders = selections.entry(copy.project).or_default();
            folders.entry(copy.folder).or_default().push(copy);
        }

        let mut found = Vec::new();
        for (project_of_copies, folders) in &selections {
            for link in links_in(*project_of_copies)? {
                let originals = self.originals_behind(&link, folders)?;
                if !originals.is_empty() {
                    found.push((link, originals));
                }
            }
        }
        Ok(found)
    }

    /// Returns the originals of those copies in `folders` that `link` shows.
    fn originals_behind(
        &self,
        link: &ShareLink,
        folders: &BTreeMap<NodeId, Vec<SharedCopy>>,
    ) -> Result<Vec<NodeId>> {
        let drive = self.drives.open(link.project)?;
        let catalog = drive.catalog();
        let target = link.current_node(catalog)?;
        if !link.kind.allows_read() || !is_in_tree(catalog, target)? {
            return Ok(Vec::new());
        }
        let target = catalog.node(target)?;

        let mut originals = Vec::new();
        for (&folder, copies) in folders {
            let may_show = if target.is_folder() {
                is_in_tree(catalog, folder)? && is_within(catalog, folder, target.id)?
            } else {
                folder == target.parent
            };
            if !may_show {
                continue;
            }

            for copy in copies {
                stop::check()?;
                if let Some(node) = node_in_folder(catalog, copy)?
                    && (target.is_folder() || node.id == target.id)
                {
                    originals.extend(self.shown_original(copy, &link.creator)?);
                }
            }
        }
        originals.sort_unstable();
        originals.dedup();
        Ok(originals)
    }

    /// Keeps copies tied when their folder moves to the project `to`, where `find_copy` finds the
    /// counterpart of a node. The records in `from` stay, because the move can be undone.
    pub(super) fn follow_move(
        &self,
        from: ProjectNumber,
        to: ProjectNumber,
        find_copy: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        let drive = self.drives.open(from)?;
        let range = SharedCopy::project_range(from);
        for Versioned { record: copy, .. } in self.records.all::<SharedCopy>(BY_KEY, &range)? {
            let node = documents::current_node(drive.catalog(), copy.document)?;
            if let Some(folder) = find_copy(copy.folder)?
                && let Some(moved) = find_copy(node)?
                && moved.parent == folder.id
            {
                self.tie((to, &moved), copy.original)?;
            }
        }
        Ok(())
    }

    /// Removes the records of all copies in a project.
    pub(super) fn remove_for_project(&self, project: ProjectNumber) -> Result<()> {
        self.remove_where(project, |_| Ok(true))
    }

    /// Removes the records of the selections whose folders can no longer be restored.
    fn forget_purged(&self, project: ProjectNumber) -> Result<()> {
        let drive = self.drives.open(project)?;
        self.remove_where(project, |copy| {
            Ok(existing(drive.catalog().node(copy.folder))?.is_none())
        })
    }

    fn remove_where(
        &self,
        project: ProjectNumber,
        is_obsolete: impl Fn(&SharedCopy) -> Result<bool>,
    ) -> Result<()> {
        let range = SharedCopy::project_range(project);
        let mut keys = Vec::new();
        for Versioned { record: copy, .. } in self.records.all::<SharedCopy>(BY_KEY, &range)? {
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

/// Returns the current node of a copy, unless it has left its folder.
fn node_in_folder(catalog: &dyn Catalog, copy: &SharedCopy) -> Result<Option<Node>> {
    let node = existing(catalog.node(documents::current_node(catalog, copy.document)?))?;
    Ok(node.filter(|node| node.nlink > 0 && node.parent == copy.folder))
}

/// The copies that are withdrawn from one link, for a single request.
struct WithdrawnCopies {
    copies: SharedCopies,
    project: ProjectNumber,
    creator: String,
    /// Whether each folder that the request has read holds any copies.
    has_copies: Mutex<HashMap<NodeId, bool>>,
}

impl HiddenFiles for WithdrawnCopies {
    fn may_hide_in(&self, folder: NodeId) -> Result<bool> {
        let mut known = self.has_copies.lock();
        if let Some(&has_copies) = known.get(&folder) {
            return Ok(has_copies);
        }
        let has_copies = self.copies.has_copies_in(self.project, folder)?;
        known.insert(folder, has_copies);
        Ok(has_copies)
    }

    fn hides(&self, folder: NodeId, file: &Node) -> Result<bool> {
        match self.copies.find_in_folder(self.project, folder, file.id)? {
            Some(copy) => Ok(self.copies.shown_original(&copy, &self.creator)?.is_none()),
            None => Ok(false),
        }
    }
}
