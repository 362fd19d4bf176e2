//! Keeps a link from showing what guests have added through an upload-only link, until the user has
//! confirmed that. Those guests were told that other people with the link cannot see their files.
//!
//! Each such file has a record, which outlives the upload link and follows the file through saves,
//! moves and restores. The record is removed once a user reveals the file, or the file leaves the
//! history.
//!
//! A link can also come to reach such a file without a question, for example when the file is
//! restored, or its folder is moved. Links to folders therefore leave the file out for as long as it
//! is in the folder that received it. A member who moves or copies it elsewhere has chosen to.

use super::{ShareLinks, track, with_folders_above};
use crate::records::{
    BY_KEY, HiddenUpload, Precondition, REMOVAL_BATCH_SIZE, RecordChanges, Records, ShareLink,
    Stored, Versioned, project_range,
};
use larder_core::{
    DrivePath, Error, ErrorCode, ErrorParams, Node, NodeId, ProjectNumber, Result, existing, stop,
};
use larder_drive::{Drive, HiddenFiles, desktop_trash, is_in_tree, is_within};
use larder_store::Durability;
use larder_store::catalog::{MAX_RECORDS_PER_PAGE, RecordRange, entries};
use larder_store::kv_catalog::documents;

impl ShareLinks {
    /// Checks that a link to the folder `shown` reveals no hidden upload. If the user has confirmed
    /// that it may, those uploads stop being hidden instead, so call this after all other checks.
    ///
    /// A link to a single file needs no confirmation, because the user has picked that very file.
    ///
    /// # Errors
    /// `Denied`, with the code `UploadsWouldBeReadable`; store errors.
    pub(super) fn reveal_uploads(
        &self,
        project: ProjectNumber,
        shown: &Node,
        is_confirmed: bool,
    ) -> Result<()> {
        if !shown.is_folder() {
            return Ok(());
        }
        let drive = self.drives.open(project)?;
        let catalog = drive.catalog();
        let without_trash = desktop_trash::hide_in(&drive);
        let records = self.records.with_catalog(drive.shared_catalog());

        let mut obsolete = Vec::new();
        for stored in hidden_uploads(&records) {
            stop::check()?;
            let upload = stored?.record;
            let file = documents::current_node(catalog, upload.document)?;
            if existing(catalog.node(file))?.is_none() {
                obsolete.push(upload.key());
                continue;
            }
            if !is_in_tree(catalog, file)? || existing(without_trash.path_of(file))?.is_none() {
                continue;
            }

            for (folder, _) in catalog.names(file)? {
                if is_in_tree(catalog, folder)? && is_within(catalog, folder, shown.id)? {
                    if !is_confirmed {
                        return Err(would_be_readable(&drive.path_of(folder)?));
                    }
                    obsolete.push(upload.key());
                    break;
                }
            }
        }

        for batch in obsolete.chunks(REMOVAL_BATCH_SIZE) {
            let mut changes = RecordChanges::default();
            for key in batch {
                changes.remove_unchecked(HiddenUpload::TABLE, key.clone());
            }
            records.commit_with(changes, Durability::Process)?;
        }
        Ok(())
    }

    /// Returns the uploads that links to folders leave out, or `None` if the project has none.
    pub(crate) fn withheld_uploads(&self, drive: &Drive) -> Result<Option<WithheldUploads>> {
        let uploads = WithheldUploads(self.records.with_catalog(drive.shared_catalog()));
        Ok(uploads.has_inbox(HiddenUpload::range())?.then_some(uploads))
    }

    /// Returns the [`HiddenUpload::inbox`] of a file that arrives in `folder` now. Whoever receives
    /// files in a folder that a link shows has chosen to show them.
    pub(super) fn inbox(
        &self,
        project: ProjectNumber,
        drive: &Drive,
        folder: NodeId,
    ) -> Result<Option<NodeId>> {
        let above = with_folders_above(drive.catalog(), folder)?;
        for link in self.active_in(project)? {
            if link.kind.allows_read() && above.contains(&link.current_node(drive.catalog())?) {
                return Ok(None);
            }
        }
        Ok(Some(folder))
    }

    /// Returns true if this or another link shows the files that guests add to `link`'s folder now.
    ///
    /// # Errors
    /// Store errors.
    pub fn shows_uploads(&self, link: &ShareLink) -> Result<bool> {
        if !link.kind.allows_upload() {
            return Ok(false);
        }
        let drive = self.drives.open(link.project)?;
        let folder = link.current_node(drive.catalog())?;
        Ok(self.inbox(link.project, &drive, folder)?.is_none())
    }

    /// Keeps uploads hidden when they move to the project `to`, where `find_copy` finds the
    /// counterpart of a node. The records in `from` stay, because the move can be undone.
    pub(super) fn move_hidden_uploads(
        &self,
        from: ProjectNumber,
        to: ProjectNumber,
        find_copy: impl Fn(NodeId) -> Result<Option<Node>>,
    ) -> Result<()> {
        let (from, to) = (self.drives.open(from)?, self.drives.open(to)?);
        let records = self.records.with_catalog(from.shared_catalog());
        for upload in hidden_uploads(&records) {
            let upload = upload?.record;
            let file = documents::current_node(from.catalog(), upload.document)?;
            if let Some(moved) = find_copy(file)? {
                let inbox = match upload.inbox {
                    Some(inbox) => find_copy(inbox)?,
                    None => None,
                };
                self.hide_upload(&to, moved.id, inbox.map(|inbox| inbox.id))?;
            }
        }
        Ok(())
    }

    /// Returns true if `file` is a guest's upload that no user has revealed.
    pub(crate) fn is_hidden_upload(&self, project: ProjectNumber, file: &Node) -> Result<bool> {
        Ok(self.hidden_upload(project, file)?.is_some())
    }

    fn hidden_upload(&self, project: ProjectNumber, file: &Node) -> Result<Option<HiddenUpload>> {
        let catalog = self.drives.open(project)?.shared_catalog();
        self.records.with_catalog(catalog).hidden_upload(file)
    }

    /// Keeps `source` hidden, if it is an upload, now that a client has moved it by uploading `copy`
    /// and deleting it. Does nothing if the copy is marked already.
    pub(super) fn hide_reuploaded(
        &self,
        (from, source): (ProjectNumber, &Node),
        (to, copy): (ProjectNumber, &Node),
    ) -> Result<()> {
        let (Some(upload), None) = (
            self.hidden_upload(from, source)?,
            self.hidden_upload(to, copy)?,
        ) else {
            return Ok(());
        };
        let (old_drive, new_drive) = (self.drives.open(from)?, self.drives.open(to)?);

        let mut inbox = None;
        if upload.inbox == Some(source.parent)
            && copy.parent != NodeId::ROOT
            && !self.has_own_link(to, copy.parent)?
        {
            // No client says whether it has moved the file or its whole folder. A moved folder has
            // kept its name. In another project, it may also be newer than the file, if the old
            // folder is gone. Within a project, that is rather a member's selection of the files.
            let old = old_drive.catalog().node(source.parent)?;
            let new = new_drive.catalog().node(copy.parent)?;
            let is_renamed = from != to
                && new.btime >= source.btime
                && !is_in_tree(old_drive.catalog(), old.id)?;
            if old.name == new.name || is_renamed {
                inbox = Some(new.id);
            }
        }
        self.hide_upload(&new_drive, copy.id, inbox)
    }

    /// Returns true if a member has shared the very `folder`, rather than a folder above it.
    fn has_own_link(&self, project: ProjectNumber, folder: NodeId) -> Result<bool> {
        let drive = self.drives.open(project)?;
        for link in self.active_in(project)? {
            if link.kind.allows_read() && link.current_node(drive.catalog())? == folder {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks what a project's upload-only links received before uploads had records. That includes
    /// every file in a link's folder that is newer than the link. The caller must make the change
    /// durable.
    ///
    /// # Errors
    /// Store errors.
    pub fn adopt_hidden_uploads(&self, project: ProjectNumber, drive: &Drive) -> Result<()> {
        let catalog = drive.catalog();
        let links: Vec<Versioned<ShareLink>> = self
            .records
            .all(Some(ShareLink::BY_CREATOR), &project_range(project))?;
        for Versioned { record: link, .. } in links {
            if link.kind.allows_read() || self.upload_count(&link, drive)? == 0 {
                continue;
            }
            let folder = link.current_node(catalog)?;
            if !is_in_tree(catalog, folder)? {
                continue;
            }

            let inbox = self.inbox(project, drive, folder)?;
            for entry in entries(catalog, folder) {
                stop::check()?;
                let node = entry?.node;
                if node.is_file() && node.btime >= link.created_at {
                    self.hide_upload(drive, node.id, inbox)?;
                }
            }
        }
        Ok(())
    }

    fn hide_upload(&self, drive: &Drive, file: NodeId, inbox: Option<NodeId>) -> Result<()> {
        let upload = HiddenUpload::new(track(drive, file)?, inbox);
        let mut changes = RecordChanges::default();
        changes.put(&upload, Precondition::Any);
        self.records
            .with_catalog(drive.shared_catalog())
            .commit_with(changes, Durability::Process)
    }
}

/// The hidden uploads of a project that are still in the folders that received them.
pub(crate) struct WithheldUploads(Records);

impl WithheldUploads {
    fn has_inbox(&self, range: RecordRange) -> Result<bool> {
        let index = Some(HiddenUpload::BY_INBOX);
        Ok(!self
            .0
            .first_page::<HiddenUpload>(index, range, 1)?
            .is_empty())
    }
}

impl HiddenFiles for WithheldUploads {
    fn may_hide_in(&self, folder: NodeId) -> Result<bool> {
        self.has_inbox(RecordRange::StartsWith(HiddenUpload::key_for(folder)))
    }

    fn hides(&self, file: &Node) -> Result<bool> {
        let upload = self.0.hidden_upload(file)?;
        Ok(upload.is_some_and(|upload| upload.inbox == Some(file.parent)))
    }
}

/// Iterates over the hidden uploads in the catalog of `records`.
fn hidden_uploads(records: &Records) -> impl Iterator<Item = Result<Versioned<HiddenUpload>>> {
    records.scan(BY_KEY, HiddenUpload::range(), MAX_RECORDS_PER_PAGE)
}

fn would_be_readable(folder: &DrivePath) -> Error {
    let message = format!("the link would show the files that guests have uploaded to {folder}");
    Error::denied(message)
        .with_code(ErrorCode::UploadsWouldBeReadable)
        .with_params(ErrorParams::name(folder.to_text()))
        .with_hint("move those files elsewhere first, or confirm this in the web app")
}
