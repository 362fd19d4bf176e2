//! Ties the selections of photos that 0.1.0 shared to their originals. It recorded nothing about
//! them, so this looks for files with the same content in the projects of their owner.

use larder_core::{MINUTE_NS, Name, Node, NodeId, ProjectNumber, Result, existing, stop};
use larder_drive::Drive;
use larder_services::{Caller, ProjectRecord, SELECTIONS_FOLDER, Services};
use larder_store::Catalog;
use larder_store::catalog::entries;
use std::collections::{HashMap, HashSet};

/// The web app filled a selection's folder right after creating it. Files that arrived later than
/// this, in nanoseconds, were added by the user.
const MAX_COPY_DELAY_NS: i64 = 10 * MINUTE_NS;

/// A project's [`SELECTIONS_FOLDER`].
struct SelectionsFolder {
    node: NodeId,
    /// False if the user already had a folder of that name.
    is_made_by_app: bool,
    /// The projects that may have the originals.
    sources: HashSet<ProjectNumber>,
}

/// A file in a selection, and the best candidate for its original so far.
struct SelectedFile {
    project: ProjectNumber,
    copy: Node,
    original: Option<(ProjectNumber, Node)>,
}

/// The selections of all projects, so that a project with many members is searched only once.
#[derive(Default)]
struct Selections {
    folders: HashMap<ProjectNumber, SelectionsFolder>,
    /// The selected files by the digest of their content.
    files: HashMap<[u8; 16], Vec<SelectedFile>>,
}

/// Ties the selections in all projects. Copies that are tied already stay as they are.
///
/// # Errors
/// Store errors. A project that cannot be read only holds up the selections of its own members.
pub(super) fn tie_selections(services: &Services) -> Result<()> {
    let mut selections = Selections::default();
    let mut result = Ok(());
    services.drives().for_each_project(|project, drive| {
        if let Err(error) = selections.add(services, project, drive.catalog()) {
            result = Err(error.context(&project.name));
        }
        Ok(())
    })?;
    if selections.folders.is_empty() {
        return result;
    }

    services.drives().for_each_project(|project, drive| {
        if let Err(error) = selections.find_originals(project.number, &drive) {
            // A copy whose original has been missed would be withdrawn for good.
            let folders = &mut selections.folders;
            folders.retain(|_, folder| !folder.sources.contains(&project.number));
            result = Err(error.context(&project.name));
        }
        Ok(())
    })?;

    let copies = services.shares().copies();
    for file in selections.files.values().flatten() {
        let Some(folder) = selections.folders.get(&file.project) else {
            continue;
        };
        // In the user's own folder, a file without an original need not be a copy.
        let original = file.original.as_ref().map(|(project, it)| (*project, it));
        if original.is_some() || folder.is_made_by_app {
            copies.adopt((file.project, &file.copy), original)?;
        }
    }
    result
}

impl Selections {
    /// Adds the selections in a project, if it has any.
    fn add(
        &mut self,
        services: &Services,
        project: &ProjectRecord,
        catalog: &dyn Catalog,
    ) -> Result<()> {
        let parent = existing(catalog.lookup(NodeId::ROOT, &Name::new(SELECTIONS_FOLDER)?))?;
        let (Some(parent), Some(owner)) = (parent.filter(Node::is_folder), &project.payer) else {
            return Ok(());
        };
        // The web app added this file unless the user already had a folder of that name.
        let marker = existing(catalog.lookup(parent.id, &Name::new(".nomedia")?))?;
        let is_made_by_app = marker.is_some();
        if !is_made_by_app && !project.is_private() {
            return Ok(());
        }
        let copies = selected_files(catalog, parent.id)?;
        if copies.is_empty() {
            return Ok(());
        }

        // This lists memberships in projects that are not deleted, whatever the state of the
        // account.
        let visible = services
            .access()
            .visible_projects(&Caller::operator(owner))?;
        let sources = visible.iter().map(|other| other.number);
        let folder = SelectionsFolder {
            node: parent.id,
            is_made_by_app,
            sources: sources.chain([project.number]).collect(),
        };
        self.folders.insert(project.number, folder);
        for (digest, copy) in copies {
            self.files.entry(digest).or_default().push(SelectedFile {
                project: project.number,
                copy,
                original: None,
            });
        }
        Ok(())
    }

    /// Searches a project, apart from its selections, for better originals. Does nothing if no
    /// original can be there.
    fn find_originals(&mut self, project: ProjectNumber, drive: &Drive) -> Result<()> {
        let mut concerned = HashSet::new();
        for (number, folder) in &self.folders {
            if folder.sources.contains(&project) {
                concerned.insert(*number);
            }
        }
        if concerned.is_empty() {
            return Ok(());
        }

        let skipped = self.folders.get(&project).map(|folder| folder.node);
        let mut pending = vec![NodeId::ROOT];
        while let Some(folder) = pending.pop() {
            stop::check()?;
            for entry in entries(drive.catalog(), folder) {
                let node = entry?.node;
                if node.is_folder() && Some(node.id) != skipped {
                    pending.push(node.id);
                }

                let digest = node.manifest_root().map(|content| content.digest());
                let Some(files) = digest.and_then(|digest| self.files.get_mut(&digest)) else {
                    continue;
                };
                for file in files {
                    if concerned.contains(&file.project) {
                        file.consider(project, &node);
                    }
                }
            }
        }
        Ok(())
    }
}

impl SelectedFile {
    /// Makes `candidate` the original, unless an earlier candidate is at least as likely.
    fn consider(&mut self, project: ProjectNumber, candidate: &Node) {
        // A copy keeps the modification time and, unless that was taken, the name.
        let likeness = |project: ProjectNumber, file: &Node| {
            (
                file.mtime == self.copy.mtime,
                file.name == self.copy.name,
                project == self.project,
            )
        };
        let best = self.original.as_ref();
        if best.is_none_or(|(other, best)| likeness(project, candidate) > likeness(*other, best)) {
            self.original = Some((project, candidate.clone()));
        }
    }
}

/// Returns the files that were created together with the folders in `parent`, each with the digest
/// of its content.
fn selected_files(catalog: &dyn Catalog, parent: NodeId) -> Result<Vec<([u8; 16], Node)>> {
    let mut selected = Vec::new();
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
                selected.push((content.digest(), copy));
            }
        }
    }
    Ok(selected)
}
