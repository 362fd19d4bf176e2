//! Finds the projects for a WebDAV request: those that it names, or the one with the file that it names. Only
//! projects that the caller can see are found.

use super::auth::views::Views;
use larder_api::Api;
use larder_core::{Error, ErrorKind, Name, ProjectNumber, Result, Role};
use larder_dav::{
    DavService, HistoryPlace, NamedPlace, NamedProjects, ProjectView, User, node_of, spellings,
};
use larder_drive::Drive;
use larder_gate::AccountCheck;
use larder_team::{Caller, HOME, ProjectAction, ProjectHandle, Team};
use std::sync::Arc;

/// WebDAV for all projects.
pub struct DavProjects {
    team: Arc<Team>,
    /// Opens projects.
    api: Api,
    /// The service for requests about `home`, which most are.
    home: DavService,
    /// The service for requests that need no project.
    nothing: DavService,
    views: Views,
    /// Changes after a restore from a backup: see [`larder_dav::Dialect`].
    fingerprint: String,
}

/// The service for a request, with its caller.
pub(crate) struct DavAnswerer {
    /// The service, with the projects that the request names.
    pub service: DavService,
    pub user: User,
    /// Holds while the caller has the permissions that the request needs.
    pub account_check: AccountCheck,
}

impl DavProjects {
    /// Serves the projects that `api` opens. `home` serves the first one.
    pub fn new(team: Arc<Team>, api: Api, home: DavService, fingerprint: String) -> Self {
        let nothing = home.with(Vec::new());
        Self { team, api, home, nothing, views: Views::default(), fingerprint }
    }

    /// Returns `service` for a client of Nextcloud, which uses addresses below `prefix`.
    pub(crate) fn for_nextcloud(&self, service: &DavService, prefix: &str) -> DavService {
        service.for_nextcloud(prefix.to_owned(), &self.fingerprint)
    }

    /// Returns the projects that a request of such a client names.
    pub(crate) fn named_below<'a, B>(
        &self,
        request: &'a http::Request<B>,
        prefix: &str,
    ) -> NamedProjects<'a> {
        self.for_nextcloud(&self.home, prefix).named(request)
    }

    /// Returns the projects that `request` names.
    pub(crate) fn named<'a, B>(&self, request: &'a http::Request<B>) -> NamedProjects<'a> {
        self.home.named(request)
    }

    /// Returns the service for a request of `caller` that names `named`.
    ///
    /// # Errors
    /// `NotFound` for a project that the caller cannot see, whether it exists or not; errors of the store.
    pub(crate) async fn answerer(&self, caller: Caller, named: NamedProjects<'_>) -> Result<DavAnswerer> {
        let NamedProjects { place, target, is_change, changes_source } = named;
        let name = match place {
            NamedPlace::Project(name) => name,
            NamedPlace::List => return self.list(caller).await,
            NamedPlace::Nothing => return Ok(self.outside_of_projects(caller, self.nothing.clone())),
        };
        let own = self.enter(&caller, &name).await?;
        let target = match target.filter(|target| *target != name) {
            // Boxed, so that the futures of other requests have no room for it.
            Some(target) => Box::pin(self.target(&caller, target)).await?,
            None => None,
        };
        let drive = self.view(&caller, &own)?;
        let is_whole_home = own.number == ProjectNumber::HOME && Arc::ptr_eq(&drive, &own.drive);
        let is_elsewhere = target.as_ref().is_some_and(|(_, target)| target.number != own.number);
        // A copy to another project only reads its source.
        let own_action = action(own.role, changes_source || (is_change && !is_elsewhere));
        let own_number = own.number;
        let mut target_action = None;
        let mut user = user_of(&caller, own.role);
        let service = if target.is_none() && is_whole_home && name == HOME {
            self.home.clone()
        } else {
            // Each project has its role.
            user.role = Role::Owner;
            let name = Name::new(&*name)?;
            let ProjectHandle { role, seen_by, .. } = own;
            let mut shown = vec![ProjectView { name, drive, role, first_id: first_id(&own), seen_by }];
            if let Some((name, target)) = target {
                let drive = if is_elsewhere { self.view(&caller, &target)? } else { shown[0].drive.clone() };
                target_action = Some((target.number, action(target.role, is_change)));
                let first_id = first_id(&target);
                let ProjectHandle { role, seen_by, .. } = target;
                shown.push(ProjectView { name, drive, role, first_id, seen_by });
            }
            self.home.with(shown)
        };
        let team = self.team.clone();
        let account_check = AccountCheck::new(move || {
            team.access().still_permits(&caller, own_number, own_action)
                && target_action
                    .is_none_or(|(number, action)| team.access().still_permits(&caller, number, action))
        });
        Ok(DavAnswerer { service, user, account_check })
    }

    /// Returns the service for a request of `caller` about deleted files or earlier versions.
    ///
    /// # Errors
    /// `NotFound` if no project that the caller can see has the file; errors of the store.
    pub(crate) async fn history(
        &self,
        caller: Caller,
        place: HistoryPlace,
        is_change: bool,
    ) -> Result<DavAnswerer> {
        let mut projects = self.api.enter_all(&caller).await?;
        let concerned = move |team: &Team, caller: &Caller| {
            if let Some(id) = place.file_id() {
                let found = projects
                    .iter()
                    .position(|project| project.drive.node(node_of(id, first_id(project))).is_ok());
                let found = found.ok_or_else(|| Error::not_found("there is no such file"))?;
                projects = vec![projects.swap_remove(found)];
            }
            for project in &mut projects {
                // Owners may delete for good, but not with each token.
                if project.role == Role::Owner
                    && team.access().check(caller, &project.id, ProjectAction::Manage).is_err()
                {
                    project.role = Role::Editor;
                }
            }
            Ok(projects)
        };
        let projects = self.api.run(&caller, concerned).await?;
        let actions: Vec<(ProjectNumber, ProjectAction)> =
            projects.iter().map(|project| (project.number, action(project.role, is_change))).collect();
        let shown =
            projects.into_iter().map(|entered| self.shown(&caller, entered)).collect::<Result<_>>()?;
        let service = self.home.with(shown).for_history(place);
        let user = user_of(&caller, Role::Owner);
        let team = self.team.clone();
        let account_check = AccountCheck::new(move || {
            let is_permitted = |(number, action)| team.access().still_permits(&caller, number, action);
            team.callers().is_current(&caller) && actions.iter().copied().all(is_permitted)
        });
        Ok(DavAnswerer { service, user, account_check })
    }

    /// Answers with the list of the caller's projects.
    async fn list(&self, caller: Caller) -> Result<DavAnswerer> {
        let all = self.api.enter_all(&caller).await?;
        let shown = all.into_iter().map(|entered| self.shown(&caller, entered)).collect::<Result<_>>()?;
        let service = self.home.with(shown);
        Ok(self.outside_of_projects(caller, service))
    }

    /// Returns a project as the caller sees it in a list.
    fn shown(&self, caller: &Caller, entered: ProjectHandle) -> Result<ProjectView> {
        let first_id = first_id(&entered);
        let drive = self.view(caller, &entered)?;
        let ProjectHandle { name, role, seen_by, .. } = entered;
        Ok(ProjectView { name, drive, role, first_id, seen_by })
    }

    fn outside_of_projects(&self, caller: Caller, service: DavService) -> DavAnswerer {
        let user = user_of(&caller, Role::Owner);
        let team = self.team.clone();
        DavAnswerer {
            service,
            user,
            account_check: AccountCheck::new(move || team.callers().is_current(&caller)),
        }
    }

    /// Enters the project to which a COPY or MOVE goes. Returns `None` if the caller sees none with this
    /// name. The service then answers as for another server.
    async fn target(&self, caller: &Caller, name: String) -> Result<Option<(Name, ProjectHandle)>> {
        match self.enter(caller, &name).await {
            Ok(entered) => Ok(Some((Name::new(name)?, entered))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Enters the project that the caller sees under `name`, or under another spelling of it.
    async fn enter(&self, caller: &Caller, name: &str) -> Result<ProjectHandle> {
        let refusal = match self.api.enter(caller, name, ProjectAction::Read).await {
            Err(error) if error.kind() == ErrorKind::NotFound && !name.is_ascii() => error,
            entered => return entered,
        };
        let others: Vec<Name> = Name::new(name).iter().flat_map(spellings).collect();
        for other in others {
            match self.api.enter(caller, &other.to_string_lossy(), ProjectAction::Read).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                entered => return entered,
            }
        }
        Err(refusal)
    }

    /// Returns the drive of a project, or the part of it that the rules of the caller's device show.
    fn view(&self, caller: &Caller, project: &ProjectHandle) -> Result<Arc<Drive>> {
        caller.token().map_or_else(|| Ok(project.drive.clone()), |device| self.views.get(project, device))
    }
}

fn user_of(caller: &Caller, role: Role) -> User {
    User { name: caller.user.clone(), role, device: caller.device() }
}

/// Returns the number that is added to the ids of a project's nodes to get ids that are unique on this
/// server. It does not reveal how many projects there are.
pub(crate) fn first_id(project: &ProjectHandle) -> u64 {
    if project.number == ProjectNumber::HOME {
        return 0;
    }
    let hash = blake3::hash(project.id.as_bytes());
    u64::from_be_bytes(hash.as_bytes()[..8].try_into().expect("the range has 8 bytes"))
}

/// Returns the action of a request in a project. The service refuses changes by viewers itself.
fn action(role: Role, is_change: bool) -> ProjectAction {
    if is_change && role != Role::Viewer { ProjectAction::Write } else { ProjectAction::Read }
}
