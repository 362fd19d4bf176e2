//! Lists the emblems in a folder for `larder admin emblems`, which polls on behalf of a file
//! manager. A *revision* makes a poll cheap while nothing happens.

use crate::drive::open_drive::OpenDrive;
use crate::drive::projects::OpenProject;
use larder_core::{DrivePath, NodeId, Result, percent};
use larder_device::device::Device;
use larder_device::session::RemoteSession;
use larder_policy::NetworkMode;
use larder_store::DirEntry;
use larder_store::catalog::entries;
use larder_sync::Emblem;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The maximum number of entries in a response. The others get no emblem.
const MAX_ENTRIES: usize = 50_000;

/// The emblems in a folder.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FolderEmblems {
    /// Differs from the previous one whenever an emblem may have changed. It can do so just before
    /// the change shows, so a client should rely only on a revision that it has received twice.
    pub revision: u64,
    /// The network mode of the device, or `None` on a server.
    pub mode: Option<NetworkMode>,
    /// The emblem of each entry, by its percent-encoded name.
    pub emblems: BTreeMap<String, Emblem>,
}

/// Returns the emblems in the folder `path` of `project`, or without a path, those of the projects.
/// Returns `None` if the revision is still `known_revision`.
///
/// # Errors
/// `NotFound` if the folder does not exist, and errors from listing it.
pub fn list(
    opened: &OpenDrive,
    project: Option<&str>,
    path: Option<&DrivePath>,
    known_revision: Option<u64>,
) -> Result<Option<FolderEmblems>> {
    let revision = revision(opened)?;
    if known_revision == Some(revision) {
        return Ok(None);
    }

    let emblems = match path {
        Some(path) => of_entries(&opened.project(project)?, path)?,
        None => of_projects(opened)?,
    };
    Ok(Some(FolderEmblems {
        revision,
        mode: opened.device().map(Device::network_mode),
        emblems,
    }))
}

fn of_entries(project: &OpenProject<'_>, path: &DrivePath) -> Result<BTreeMap<String, Emblem>> {
    let folder = project.drive.resolve(path)?.id;
    let mut emblems = project
        .remote_session()
        .map(RemoteSession::emblems)
        .transpose()?;
    let catalog = match &emblems {
        Some(emblems) => emblems.catalog_for(folder)?,
        None => project.drive.catalog(),
    };

    let mut found = BTreeMap::new();
    for entry in entries(catalog, folder).take(MAX_ENTRIES) {
        let DirEntry { name, node } = entry?;
        let mut encoded = Vec::new();
        percent::encode(name.as_bytes(), &mut encoded);
        let emblem = match &mut emblems {
            Some(emblems) => emblems.of(&node, &path.join(name))?,
            None => Emblem::None,
        };
        found.insert(String::from_utf8_lossy(&encoded).into_owned(), emblem);
    }
    Ok(found)
}

fn of_projects(opened: &OpenDrive) -> Result<BTreeMap<String, Emblem>> {
    let of_root = |session: &RemoteSession| {
        let root = session.drive.node(NodeId::ROOT)?;
        session.emblems()?.of(&root, &DrivePath::default())
    };

    let mut found = BTreeMap::new();
    for project in opened.shown_projects()? {
        let emblem = match project.remote_session() {
            Some(session) => of_root(session).unwrap_or(Emblem::Failed),
            None => Emblem::None,
        };
        found.insert(percent::encoded(&project.name), emblem);
    }
    Ok(found)
}

/// Hashes everything that emblems depend on. The log stands for the catalogs and the cache.
fn revision(opened: &OpenDrive) -> Result<u64> {
    let mut hasher = DefaultHasher::new();
    opened.store.log_bytes()?.hash(&mut hasher);
    let Some(device) = opened.device() else {
        return Ok(hasher.finish());
    };

    device.network_mode().as_str().hash(&mut hasher);
    for known in device.known().projects {
        (known.is_shown(), known.name).hash(&mut hasher);
    }
    for session in device.sessions() {
        let drive = &session.drive;
        session.are_pins_queued().hash(&mut hasher);
        drive.unpublished_files()?.hash(&mut hasher);
        drive.unsaved().list().hash(&mut hasher);

        let Some(fetcher) = drive.fetcher() else {
            continue;
        };
        fetcher.unfinished().hash(&mut hasher);
        fetcher.failures().len().hash(&mut hasher);
        for download in fetcher.downloads(NodeId::ROOT) {
            (download.files, download.is_paused).hash(&mut hasher);
        }
    }
    Ok(hasher.finish())
}
