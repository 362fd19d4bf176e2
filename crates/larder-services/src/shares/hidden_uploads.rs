//! Keeps a link from showing what guests have added through an upload-only link, until the user has
//! confirmed that. Those guests were told that other people with the link cannot see their files.

use super::ShareLinks;
use crate::records::{ShareLink, Versioned, project_range};
use larder_core::{Error, ErrorCode, ErrorParams, Node, ProjectNumber, Result};
use larder_drive::{is_in_tree, is_within};

impl ShareLinks {
    /// Checks that a link which shows `shown` reveals no folder that has received files through an
    /// upload-only link, unless that folder has been emptied since.
    ///
    /// # Errors
    /// `Denied`, with the code `UploadsWouldBeReadable`; store errors.
    pub(super) fn check_uploads_stay_hidden(
        &self,
        project: ProjectNumber,
        shown: &Node,
    ) -> Result<()> {
        if !shown.is_folder() {
            return Ok(());
        }
        let drive = self.drives.open(project)?;
        let catalog = drive.catalog();

        let links: Vec<Versioned<ShareLink>> = self
            .records
            .all(Some(ShareLink::BY_CREATOR), &project_range(project))?;
        for Versioned { record: link, .. } in links {
            if link.kind.allows_read() || self.upload_count(&link, &drive)? == 0 {
                continue;
            }
            let folder = link.current_node(catalog)?;
            if !is_in_tree(catalog, folder)?
                || !is_within(catalog, folder, shown.id)?
                || drive.tree().list(folder, None, 1)?.is_empty()
            {
                continue;
            }

            let path = drive.path_of(folder)?;
            let message =
                format!("the link would show the files that guests have uploaded to {path}");
            return Err(Error::denied(message)
                .with_code(ErrorCode::UploadsWouldBeReadable)
                .with_params(ErrorParams::name(path.to_text()))
                .with_hint("move those files elsewhere first, or confirm this in the web app"));
        }
        Ok(())
    }
}
