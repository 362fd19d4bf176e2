//! Ties the selections of photos that 0.1.0 shared to their originals. It recorded nothing about
//! them, so this looks for files with the same content in the projects of their owner.

use larder_core::{MINUTE_NS, Name, Node, NodeId, ProjectNumber, Result, existing, stop};
use larder_drive::Drive;
use larder_services::{Caller, ProjectAction, ProjectRecord, SELECTIONS_FOLDER, Services};
use larder_store::Catalog;
use larder_store::catalog::entries;
use std::collections::HashMap;

/// The web app filled a selection's folder right after creating it. Files that arrived later than
/// this, in nanoseconds, were added by the user.
const MAX_COPY_DELAY_NS: i64 = 10 * MINUTE_NS;

/// A file in a selection, and the best candidate for its original so far.
struct SelectedFile {
    copy: Node,
    original: Option<(ProjectNumber, Node)>,
}

/// The selected files by the digest of their content.
type SelectedFiles = HashMap<[u8; 16], Vec<SelectedFile>>;

/// Ties the selections in one project. Copies that are tied already stay as they are.
pub(super) fn tie_selections(
    services: &Services,
    project: &ProjectRecord,
    drive: &Drive,
) -> Result<()> {
    let catalog = drive.catalog();
    let parent = existing(catalog.lookup(NodeId::ROOT, &Name::new(SELECTIONS_FOLDER)?))?;
    let (Some(parent), Some(owner)) = (parent.filter(Node::is_folder), &project.payer) else {
        return Ok(());
    };
    // The web app added this file unless the user already had a folder of that name.
    let is_made_by_app = existing(catalog.lookup(parent.id, &Name::new(".nomedia")?))?.is_some();
    if !is_made_by_app && !project.is_private() {
        return Ok(());
    }

    let mut selected = selected_files(catalog, parent.id)?;
    if selected.is_empty() {
        return Ok(());
    }

    find_originals(&mut selected, project.number, drive, Some(parent.id))?;

    // This lists memberships in projects that are not deleted, whatever the state of the account.
    let owner = Caller::operator(owner);
    let access = services.access();
    for other in access.visible_projects(&owner)?.iter() {
        if other.number != project.number {
            let handle = access.open_project(&owner, &other.id, ProjectAction::Read)?;
            find_originals(&mut selected, handle.number, &handle.drive, None)?;
        }
    }

    let copies = services.shares().copies();
    for SelectedFile { copy, original } in selected.values().flatten() {
        // In the user's own folder, a file without an original need not be a copy.
        if original.is_some() || is_made_by_app {
            let original = original.as_ref().map(|(project, file)| (*project, file));
            copies.adopt((project.number, copy), original)?;
        }
    }
    Ok(())
}

/// Returns the files that were created together with the folders in `parent`.
fn selected_files(catalog: &dyn Catalog, parent: NodeId) -> Result<SelectedFiles> {
    let mut selected = SelectedFiles::new();
    for folder in entries(catalog, parent) {
        let folder = folder?.node;
        if !folder.is_folder() {
            continue;
        }

        for entry in entries(catalog, folder.id) {
            let copy = entry?.node;
            let delay_ns = copy.btime.0.saturating_sub(folder.btime.0);
            if let Some(content) = copy.manifest_root()
                && (0..=MAX_COPY_DELAY_NS).contains(&delay_ns)
            {
                let files = selected.entry(content.digest()).or_default();
                files.push(SelectedFile {
                    copy,
                    original: None,
                });
            }
        }
    }
    Ok(selected)
}

/// Searches a project, apart from the folder `skipped`, for better originals.
fn find_originals(
    selected: &mut SelectedFiles,
    project: ProjectNumber,
    drive: &Drive,
    skipped: Option<NodeId>,
) -> Result<()> {
    let mut folders = vec![NodeId::ROOT];
    while let Some(folder) = folders.pop() {
        stop::check()?;
        for entry in entries(drive.catalog(), folder) {
            let node = entry?.node;
            if node.is_folder() && Some(node.id) != skipped {
                folders.push(node.id);
            }

            let digest = node.manifest_root().map(|content| content.digest());
            let Some(files) = digest.and_then(|digest| selected.get_mut(&digest)) else {
                continue;
            };
            for SelectedFile { copy, original } in files {
                // A copy keeps the modification time and, unless that was taken, the name.
                let likeness = |file: &Node| (file.mtime == copy.mtime, file.name == copy.name);
                if original
                    .as_ref()
                    .is_none_or(|(_, best)| likeness(&node) > likeness(best))
                {
                    *original = Some((project, node.clone()));
                }
            }
        }
    }
    Ok(())
}
