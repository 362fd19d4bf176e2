//! Selects the projects of an open drive: the one that a command is about, and those that a mount
//! shows. On a device, these are its mirrors. On a server, they are the projects of its owner.

use super::mover::ServerMover;
use super::open_drive::OpenDrive;
use larder_core::{Error, ErrorKind, Name, ProjectNumber, Result, Role};
use larder_device::desktop_thumbnails::{DesktopThumbnails, record_mount_point};
use larder_device::device::Device;
use larder_device::moves::DeviceMover;
use larder_device::session::RemoteSession;
use larder_drive::Drive;
use larder_fuse::{FuseOptions, MountContent, ProjectFolder};
use larder_services::{Caller, HOME, ProjectAction};
use larder_system::actor;
use larder_system::source::Scope;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a mount waits for the server's list of projects if the device has an earlier one.
const LIST_DEADLINE: Duration = Duration::from_secs(2);

/// One project of an open drive.
pub struct OpenProject<'a> {
    /// The server or device that has the project.
    pub opened: &'a OpenDrive,
    /// The project's number in the store.
    pub number: ProjectNumber,
    /// The project's folder in a mount of all projects.
    pub name: String,
    /// The project's files.
    pub drive: Arc<Drive>,
    /// `None` on a server.
    pub session: Option<Arc<RemoteSession>>,
}

impl<'a> OpenProject<'a> {
    /// Returns the project that `session` mirrors on the device `opened`.
    pub fn mirror(opened: &'a OpenDrive, session: Arc<RemoteSession>) -> Self {
        let known = opened.device().map(Device::known).unwrap_or_default();
        let name = known.find(&session.id).map(|known| known.name.clone());
        Self {
            opened,
            number: session.number,
            name: name.unwrap_or_default(),
            drive: session.drive.clone(),
            session: Some(session),
        }
    }

    /// Returns the session that keeps the project in sync, or `None` on a server.
    pub fn remote_session(&self) -> Option<&RemoteSession> {
        self.session.as_deref()
    }

    /// Returns true if `node` has a share link of its own. A device asks its server.
    ///
    /// # Errors
    /// Errors from the server or the store.
    pub fn has_link(&self, node: larder_core::NodeId) -> Result<bool> {
        let linked = if let Some(session) = &self.session {
            session.origin().linked(&[node])?
        } else {
            let services = self.opened.services()?;
            services.readers().linked(self.number, &[node])?
        };
        Ok(linked.contains(&node))
    }
}

impl OpenDrive {
    /// Returns the project with this ID or name. `None` stands for `home` on a server, and for the
    /// only project of a device.
    ///
    /// # Errors
    /// `NotFound` for an unknown project, and errors from [`Device::session`].
    pub fn project(&self, project: Option<&str>) -> Result<OpenProject<'_>> {
        if let Some(device) = self.device() {
            return Ok(OpenProject::mirror(self, device.session(project)?));
        }

        let owner = match project {
            Some(_) => self.services()?.accounts().owner()?,
            None => None,
        };
        let (number, name, drive) = match (project, owner) {
            (Some(project), Some(owner)) => {
                let owner = Caller::operator(owner);
                let services = self.services()?;
                let handle =
                    services
                        .access()
                        .open_project(&owner, project, ProjectAction::Read)?;
                (handle.number, handle.name.to_string(), handle.drive)
            }
            (None | Some(HOME), _) => (ProjectNumber::HOME, HOME.to_owned(), self.drive.clone()),
            (Some(project), None) => {
                return Err(Error::not_found(format!(
                    "this machine has no project {project}"
                )));
            }
        };
        Ok(OpenProject {
            opened: self,
            number,
            name,
            drive,
            session: None,
        })
    }

    /// Returns the projects that have a folder in a mount of all projects.
    pub(crate) fn shown_projects(&self) -> Result<Vec<OpenProject<'_>>> {
        let Some(device) = self.device() else {
            let open = |folder: ProjectFolder| OpenProject {
                opened: self,
                number: folder.number,
                name: folder.name.to_string(),
                drive: folder.drive,
                session: None,
            };
            return Ok(self.owner_folders()?.into_iter().map(open).collect());
        };

        let shown = device
            .projects()
            .into_iter()
            .filter(|project| project.known.is_shown());
        let sessions = shown.filter_map(|project| project.session.ok());
        Ok(sessions
            .map(|session| OpenProject::mirror(self, session))
            .collect())
    }

    /// Makes a device mirror the projects in `scope`. Returns true if the user may not change them.
    ///
    /// # Errors
    /// Errors from opening a single project, and from listing the projects for the first time.
    pub fn prepare_mount(&self, scope: &Scope) -> Result<bool> {
        let Some(device) = self.device() else {
            return Ok(false);
        };
        let session = match scope {
            Scope::AllProjects => return list_projects(device).map(|()| false),
            Scope::Project(id) => device.add(id)?,
            // So far, the project may have only the mirror of a published folder.
            Scope::Default => device.add(&device.session(None)?.id)?,
        };
        Ok(!session.is_writable())
    }

    /// Returns the files that a mount of `scope` at `dir` shows, and adds their thumbnails to
    /// `options`. Must be called within a Tokio runtime.
    pub(super) fn mount_content(
        &self,
        scope: &Scope,
        dir: &Path,
        options: &mut FuseOptions,
    ) -> Result<MountContent> {
        // A full disk must not prevent the mount.
        if let Some(device) = self.device()
            && let Err(error) = record_mount_point(device.data(), dir)
        {
            tracing::warn!(%error, "failed to record the mount point");
        }

        let project = match scope {
            Scope::AllProjects => {
                return Ok(MountContent::Projects {
                    settings: self.drive.clone(),
                    folders: self.project_folders(dir)?,
                    mover: match self.shared_device() {
                        Some(device) => Arc::new(DeviceMover::new(device)),
                        None => Arc::new(ServerMover(self.services()?)),
                    },
                });
            }
            Scope::Project(project) => self.project(Some(project))?,
            Scope::Default => self.project(None)?,
        };

        let session = project.remote_session();
        options.thumbnails = session.map(|session| DesktopThumbnails::provider(session, dir));
        Ok(MountContent::Drive(project.drive))
    }

    /// Returns the folders of a mount of all projects at `dir`. Must be called within a Tokio
    /// runtime.
    pub(super) fn project_folders(&self, dir: &Path) -> Result<Vec<ProjectFolder>> {
        let Some(device) = self.device() else {
            return self.owner_folders();
        };

        let mut folders = Vec::new();
        for project in device.projects() {
            // A project that cannot be opened gets no folder, because programs would take an empty
            // one for the truth.
            let (Ok(session), true) = (&project.session, project.known.is_shown()) else {
                continue;
            };
            let name = &project.known.name;
            folders.push(ProjectFolder {
                number: session.number,
                name: Name::new(name.as_str())?,
                drive: session.drive.clone(),
                is_read_only: project.is_read_only(),
                thumbnails: Some(DesktopThumbnails::provider(session, &dir.join(name))),
            });
        }
        Ok(folders)
    }

    /// Returns the folders of the projects of a server's owner.
    fn owner_folders(&self) -> Result<Vec<ProjectFolder>> {
        let services = self.services()?;
        let Some(owner) = services.accounts().owner()? else {
            // The drive was never served, or its first user has been removed.
            return Ok(vec![ProjectFolder {
                number: ProjectNumber::HOME,
                name: Name::new(HOME)?,
                drive: self.drive.clone(),
                is_read_only: false,
                thumbnails: None,
            }]);
        };

        let owner = Caller::operator(owner);
        let access = services.access();
        let mut folders = Vec::new();
        for project in access.visible_projects(&owner)?.iter() {
            match access.open_project(&owner, &project.id, ProjectAction::Read) {
                Ok(handle) => folders.push(ProjectFolder {
                    number: project.number,
                    name: project.name.clone(),
                    drive: handle.drive,
                    is_read_only: project.role == Role::Viewer || project.is_in_place,
                    thumbnails: None,
                }),
                Err(error) => {
                    tracing::warn!(%error, project = %project.name, "cannot open a project")
                }
            }
        }
        folders.sort_by_key(|folder| folder.number);
        Ok(folders)
    }

    /// Attributes the changes that this process's user makes in a server's mounts to the owner's
    /// account. Does nothing on a device.
    pub fn identify_owner(&self) -> Result<()> {
        if self.is_device() {
            return Ok(());
        }
        let (uid, _) = actor::ids();
        self.owner.set(uid, self.services()?.accounts().owner()?);
        Ok(())
    }
}

/// Updates a device's list of projects. If that fails, an earlier list has to do.
fn list_projects(device: &Device) -> Result<()> {
    let has_list = device.known().projects.iter().any(|known| known.is_shown());
    match device.refresh_list(has_list.then_some(LIST_DEADLINE)) {
        Err(error) if has_list => {
            tracing::debug!(%error, "failed to list projects");
            Ok(())
        }
        Err(error) if error.kind() == ErrorKind::Unavailable => Err(error.with_hint(
            "the server must be reachable the first time you mount it; later mounts also work \
             offline",
        )),
        listed => listed,
    }
}
