//! The projects visible to the user making a request.

use super::DavProject;
use crate::{DavService, DavSettings, Service};
use larder_core::{Name, NodeId, ProjectNumber, Role};
use larder_drive::{Audience, Drive, DriveDeps};
use larder_store::KvCatalog;
use larder_store::memory::{MemoryChunks, MemoryKv};
use std::sync::Arc;

/// A project as a user sees it.
pub struct ProjectView {
    /// The name in URLs.
    pub name: Name,
    /// The project's number on the server.
    pub number: ProjectNumber,
    /// The project's files, or the subset that the user can see.
    pub drive: Arc<Drive>,
    /// The user's role in the project.
    pub role: Role,
    /// See [`DavProject::id_offset`].
    pub id_offset: u64,
    /// See [`DavProject::audience`].
    pub audience: Audience,
}

impl DavService {
    /// Returns a copy of this service that serves the projects in `views`. Pass the projects that
    /// the user can see and that the request needs. If a project appears under two names, both
    /// entries must share the same `Arc`.
    pub fn with_projects(&self, views: Vec<ProjectView>) -> Self {
        let Service {
            drive,
            settings,
            pool,
            ..
        } = &*self.0;
        let drives: Arc<[Arc<Drive>]> = views.iter().map(|project| project.drive.clone()).collect();
        let drive = drives
            .first()
            .cloned()
            .unwrap_or_else(|| empty_like(drive, settings.random));

        let projects = views
            .into_iter()
            .map(|view| DavProject {
                name: view.name,
                number: view.number,
                role: view.role,
                id_offset: view.id_offset,
                audience: view.audience,
            })
            .collect();
        let settings = Arc::new(DavSettings {
            projects,
            ..DavSettings::clone(settings)
        });

        let pool = pool.clone();
        Self(Arc::new(Service {
            drive,
            project: 0,
            drives,
            root: NodeId::ROOT,
            settings,
            pool,
        }))
    }
}

/// Returns an empty drive that uses the same clock as `drive`. For a user with no projects, the
/// project list shows the properties of this drive's root.
fn empty_like(drive: &Drive, random: fn(&mut [u8])) -> Arc<Drive> {
    let clock = drive.clock().clone();
    let root_uid_and_gid = (0, 0);
    let catalog = KvCatalog::open(MemoryKv::default(), clock.now(), root_uid_and_gid);
    let catalog = Arc::new(catalog.expect("an empty in-memory index opens"));
    let deps = DriveDeps {
        chunks: Arc::new(MemoryChunks::default()),
        catalog,
        clock,
        random,
    };
    let settings = larder_drive::DriveSettings {
        chunk_cache_bytes: 0,
        ..Default::default()
    };
    Drive::open(deps, settings).expect("an empty in-memory drive opens")
}
