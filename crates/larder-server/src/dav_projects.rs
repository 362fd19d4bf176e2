//! Looks up the projects for a WebDAV request: either the projects that it names, or the project
//! that contains the file it names. Only projects visible to the caller are considered.

use super::auth::selective_sync::SelectiveSyncCache;
use larder_api_common::Api;
use larder_core::{AccountCheck, Error, ErrorKind, Name, ProjectNumber, Result, Role, existing};
use larder_dav::{
    DavLinks, DavMover, DavService, HistoryTarget, LinkTest, ProjectView, RequestScope,
    RequestedProjects, User, node_from_file_id, other_normalizations,
};
use larder_drive::{Actor, Drive, MoveRequest};
use larder_services::{Caller, HOME, Mover, ProjectAction, ProjectHandle, Scopes, Services};
use std::sync::Arc;

/// WebDAV for all projects.
pub struct DavProjects {
    services: Arc<Services>,
    /// Opens projects.
    api: Api,
    /// The service for requests to the project `home`, which is the most common case.
    home_service: DavService,
    /// The service for requests that need no project.
    no_project_service: DavService,
    selective_sync: SelectiveSyncCache,
    /// The data fingerprint that is reported to Nextcloud clients. It changes after a restore from
    /// a backup. See [`larder_dav::Dialect`].
    fingerprint: String,
}

/// The WebDAV service for one request, together with its caller.
pub(crate) struct DavHandler {
    /// The service, with the projects that the request names.
    pub service: DavService,
    pub user: User,
    /// Passes for as long as the caller has the permissions that the request needs.
    pub account_check: AccountCheck,
}

/// Moves files between the projects that one request names.
struct RequestMover {
    services: Arc<Services>,
    caller: Caller,
    from: ProjectHandle,
    to: ProjectHandle,
}

impl std::fmt::Debug for RequestMover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "RequestMover({} to {})", self.from.id, self.to.id)
    }
}

impl DavMover for RequestMover {
    fn move_entry(&self, actor: &Actor, request: &MoveRequest) -> Result<Vec<String>> {
        let mover = Mover {
            caller: &self.caller,
            actor,
            may_fetch: true,
            check: &|| Ok(()),
        };
        let moves = self.services.moves();
        let moved = moves.move_entry(mover, (&self.from, &self.to), request)?;
        let readers = self.services.readers();
        Ok(readers.earlier_after_move(self.to.number, moved.node))
    }
}

/// Tells WebDAV listings which items are shared.
struct ServerLinks(Arc<Services>);

impl std::fmt::Debug for ServerLinks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServerLinks")
    }
}

impl DavLinks for ServerLinks {
    fn link_test(&self, project: ProjectNumber) -> Result<LinkTest> {
        Ok(Box::new(self.0.readers().link_test(project)?))
    }
}

impl DavProjects {
    /// Serves the projects that `api` opens. `home_service` is the service for the server's first
    /// project.
    pub fn new(
        services: Arc<Services>,
        api: Api,
        home_service: DavService,
        fingerprint: String,
    ) -> Self {
        let home_service = home_service.with_links(Arc::new(ServerLinks(services.clone())));
        let no_project_service = home_service.with_projects(Vec::new());
        Self {
            services,
            api,
            home_service,
            no_project_service,
            selective_sync: SelectiveSyncCache::default(),
            fingerprint,
        }
    }

    /// Returns `service` adapted for a Nextcloud client, whose URLs are under `prefix`.
    pub(crate) fn for_nextcloud(&self, service: &DavService, prefix: &str) -> DavService {
        service.for_nextcloud(prefix.to_owned(), &self.fingerprint)
    }

    /// Returns the projects named in a Nextcloud client's request.
    pub(crate) fn nextcloud_projects<'a, B>(
        &self,
        request: &'a http::Request<B>,
        prefix: &str,
    ) -> RequestedProjects<'a> {
        self.for_nextcloud(&self.home_service, prefix)
            .requested_projects(request)
    }

    /// Returns the projects that `request` names.
    pub(crate) fn requested_projects<'a, B>(
        &self,
        request: &'a http::Request<B>,
    ) -> RequestedProjects<'a> {
        self.home_service.requested_projects(request)
    }

    /// Returns the service for a request of `caller` that names `requested_projects`.
    ///
    /// # Errors
    /// `NotFound` for a project that the caller cannot see, whether it exists or not; errors of the
    /// store.
    pub(crate) async fn handler(
        &self,
        caller: Caller,
        requested_projects: RequestedProjects<'_>,
    ) -> Result<DavHandler> {
        let RequestedProjects {
            scope,
            target: destination,
            is_change,
            changes_source,
        } = requested_projects;
        let name = match scope {
            RequestScope::Project(name) => name,
            RequestScope::List => return self.list_handler(caller).await,
            RequestScope::Nothing => {
                return Ok(self.handler_without_project(caller, self.no_project_service.clone()));
            }
        };

        let source = self.open_project(&caller, &name).await?;
        let destination = match destination {
            // Boxed to keep the future small for requests that never get here.
            Some(destination) if destination != name => {
                Box::pin(self.open_destination(&caller, destination)).await?
            }
            _ => None,
        };

        let drive = self.visible_drive(&caller, &source)?;
        let is_unfiltered_home =
            source.number == ProjectNumber::HOME && Arc::ptr_eq(&drive, &source.drive);
        // A view of a project at an earlier time counts as another project, so that files can be
        // copied from that view to the present.
        let is_cross_project = destination.as_ref().is_some_and(|(_, destination)| {
            destination.number != source.number
                || destination.drive.past_time() != source.drive.past_time()
        });

        // A copy to another project only reads its source.
        let writes_source_project = changes_source || (is_change && !is_cross_project);
        let source_action = action(source.role, writes_source_project);
        let source_number = source.number;
        let destination_action = destination
            .as_ref()
            .map(|(_, project)| (project.number, action(project.role, is_change)));

        let mut user = dav_user(&caller, source.role);
        let service = if destination.is_none() && is_unfiltered_home && name == HOME {
            self.home_service.clone()
        } else {
            // `user.role` only caps the role in each view, so `Owner` lets those roles decide.
            user.role = Role::Owner;
            let mut views = vec![view_of(&source, Name::new(&*name)?, drive)];
            let mut service = self.home_service.clone();
            if let Some((name, destination)) = destination {
                let drive = if is_cross_project {
                    self.visible_drive(&caller, &destination)?
                } else {
                    views[0].drive.clone()
                };
                views.push(view_of(&destination, name, drive.clone()));
                service = service.with_mover(Arc::new(RequestMover {
                    services: self.services.clone(),
                    caller: caller.clone(),
                    from: ProjectHandle {
                        drive: views[0].drive.clone(),
                        ..source
                    },
                    to: ProjectHandle {
                        drive,
                        ..destination
                    },
                }));
            }
            service.with_projects(views)
        };

        let services = self.services.clone();
        let account_check = AccountCheck::new(move || {
            let permits =
                |(number, action)| services.access().still_permits(&caller, number, action);
            permits((source_number, source_action)) && destination_action.is_none_or(permits)
        });
        Ok(DavHandler {
            service,
            user,
            account_check,
        })
    }

    /// Returns the service that handles `caller`'s request for deleted files or earlier versions.
    ///
    /// # Errors
    /// `NotFound` if the file is not in any project visible to the caller; errors from the store.
    pub(crate) async fn history_handler(
        &self,
        caller: Caller,
        target: HistoryTarget,
        is_change: bool,
    ) -> Result<DavHandler> {
        let mut projects = self.api.enter_all(&caller).await?;
        let select_projects = move |services: &Services, caller: &Caller| {
            if let Some(id) = target.file_id() {
                let index = projects.iter().position(|project| {
                    project
                        .drive
                        .node(node_from_file_id(id, id_offset(project)))
                        .is_ok()
                });
                let index = index.ok_or_else(|| Error::not_found("there is no such file"))?;
                projects = vec![projects.swap_remove(index)];
            }

            for project in &mut projects {
                // Owners may delete permanently, but not every token allows that.
                if project.role == Role::Owner
                    && services
                        .access()
                        .check(caller, &project.id, ProjectAction::Manage)
                        .is_err()
                {
                    project.role = Role::Editor;
                }
            }
            Ok(projects)
        };
        let projects = self.api.run(&caller, select_projects).await?;

        let actions: Vec<(ProjectNumber, ProjectAction)> = projects
            .iter()
            .map(|project| (project.number, action(project.role, is_change)))
            .collect();
        let views = projects
            .iter()
            .map(|handle| self.project_view(&caller, handle))
            .collect::<Result<_>>()?;
        let service = self.home_service.with_projects(views).for_history(target);
        let user = dav_user(&caller, Role::Owner);

        let services = self.services.clone();
        let account_check = AccountCheck::new(move || {
            let is_permitted =
                |(number, action)| services.access().still_permits(&caller, number, action);
            services.callers().is_still_valid(&caller) && actions.iter().copied().all(is_permitted)
        });
        Ok(DavHandler {
            service,
            user,
            account_check,
        })
    }

    /// Returns a service that lists the caller's projects.
    async fn list_handler(&self, caller: Caller) -> Result<DavHandler> {
        let projects = self.api.enter_all(&caller).await?;
        let views = projects
            .iter()
            .map(|handle| self.project_view(&caller, handle))
            .collect::<Result<_>>()?;
        let service = self.home_service.with_projects(views);
        Ok(self.handler_without_project(caller, service))
    }

    /// Returns a project as the caller sees it in a list.
    fn project_view(&self, caller: &Caller, handle: &ProjectHandle) -> Result<ProjectView> {
        let drive = self.visible_drive(caller, handle)?;
        Ok(view_of(handle, handle.name.clone(), drive))
    }

    fn handler_without_project(&self, caller: Caller, service: DavService) -> DavHandler {
        let user = dav_user(&caller, Role::Owner);
        let services = self.services.clone();
        DavHandler {
            service,
            user,
            account_check: AccountCheck::new(move || services.callers().is_still_valid(&caller)),
        }
    }

    /// Opens the destination project of a COPY or MOVE. Returns `None` if the caller cannot see a
    /// project with this name, in which case the service responds as if the destination were on
    /// another server.
    async fn open_destination(
        &self,
        caller: &Caller,
        name: String,
    ) -> Result<Option<(Name, ProjectHandle)>> {
        match self.open_project(caller, &name).await {
            Ok(handle) => Ok(Some((Name::new(name)?, handle))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Opens the project that the caller sees under `name`, or under another Unicode normalization
    /// of it.
    pub(crate) async fn open_project(&self, caller: &Caller, name: &str) -> Result<ProjectHandle> {
        let not_found = match self.api.enter(caller, name, ProjectAction::Read).await {
            Err(error) if error.kind() == ErrorKind::NotFound && !name.is_ascii() => error,
            handle => return handle,
        };
        let Ok(name) = Name::new(name) else {
            return Err(not_found);
        };
        let others: Vec<Name> = other_normalizations(&name).collect();
        for other in others {
            match self
                .api
                .enter(caller, &other.to_string_lossy(), ProjectAction::Read)
                .await
            {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                handle => return handle,
            }
        }
        Err(not_found)
    }

    /// Returns the names of the projects that the caller may change.
    pub(crate) async fn writable_projects(&self, caller: &Caller) -> Result<Vec<Name>> {
        let mut projects = self.api.enter_all(caller).await?;
        projects.retain(|project| project.role != Role::Viewer);
        Ok(projects.into_iter().map(|project| project.name).collect())
    }

    /// Returns the name of the caller's private project, unless the caller has a project called
    /// `name`. If `may_create` is set, a user without a private project gets one.
    pub(crate) async fn fallback_project(
        &self,
        caller: &Caller,
        name: &str,
        may_create: bool,
    ) -> Result<Option<String>> {
        if existing(self.open_project(caller, name).await)?.is_some() {
            return Ok(None);
        }
        let private = self.api.run(caller, move |services, caller| {
            let projects = services.projects();
            let private = if may_create {
                Some(projects.ensure_private_project(caller)?)
            } else {
                projects.private_project(&caller.user)?
            };
            match private {
                Some(private) => services.access().visible_name(caller, private.number),
                None => Ok(None),
            }
        });
        Ok(private
            .await?
            .map(|name| name.to_string_lossy().into_owned()))
    }

    /// Returns the drive of a project. If the caller is a device with selective sync rules, the
    /// drive shows only the files that the rules include.
    fn visible_drive(&self, caller: &Caller, project: &ProjectHandle) -> Result<Arc<Drive>> {
        match caller.token() {
            Some(device) => self.selective_sync.filtered_drive(project, device),
            None => Ok(project.drive.clone()),
        }
    }
}

/// Returns the caller as a WebDAV user. `role` caps the caller's role in each project, so `Owner`
/// leaves those roles unchanged.
fn dav_user(caller: &Caller, role: Role) -> User {
    User {
        name: caller.user.clone(),
        role,
        may_star: caller.scopes > Scopes::Read,
        device: caller.device(),
    }
}

/// Returns a view of `project` that serves `drive` under `name`.
fn view_of(project: &ProjectHandle, name: Name, drive: Arc<Drive>) -> ProjectView {
    ProjectView {
        name,
        number: project.number,
        drive,
        role: project.role,
        id_offset: id_offset(project),
        audience: project.usage_audience,
    }
}

/// Returns the offset that is added to a project's node IDs to make them unique on this server. It
/// is a hash, so it does not reveal how many projects exist.
pub(crate) fn id_offset(project: &ProjectHandle) -> u64 {
    larder_services::id_offset(project.number, &project.id)
}

/// Returns the action that must remain permitted during a request. A viewer's write counts as a
/// read here, because the WebDAV service rejects that write itself.
fn action(role: Role, is_write: bool) -> ProjectAction {
    if is_write && role != Role::Viewer {
        ProjectAction::Write
    } else {
        ProjectAction::Read
    }
}
