//! Enters projects, and keeps the state of each that the APIs need between requests.
//! `larder-team` decides who may enter. All of that state may be dropped at any time, so it must contain
//! nothing that cannot be created again.

use crate::Api;
use crate::epochs::Epochs;
use crate::news::{News, Streams};
use larder_core::{Cursor, ErrorKind, ProjectNumber, Result};
use larder_drive::Drive;
use larder_gate::Reservation;
use larder_team::{Caller, ProjectAction, ProjectHandle, Team};
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;

/// The most projects besides `home` whose state is kept. Beyond that, the state of all is dropped, and
/// created again at the next request for each project.
const KEPT_MAX: usize = 10_000;
/// The most projects whose state begins at the same time.
const BEGINNING_MAX: usize = 16;

impl Api {
    /// Enters a project as [`larder_team::Access::enter`] does. The first caller waits on a thread of the
    /// user until the drive is open.
    ///
    /// # Errors
    /// `NotFound` and `Denied`, as for [`larder_team::Access::enter`]; errors of the store.
    pub async fn enter(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<ProjectHandle> {
        let team = &self.0.team;
        if let Some(entered) = team.access().try_enter(caller, project, action)? {
            return Ok(entered);
        }
        let lane = self.0.gate.lane(&caller.user);
        let team = team.clone();
        let caller = caller.clone();
        let project = project.to_owned();
        // Boxed, so that it does not enlarge the futures of other requests.
        Box::pin(lane.call(move || team.access().enter(&caller, &project, action))).await
    }

    /// Runs a call that blocks, on a thread of the caller's user.
    ///
    /// # Errors
    /// Errors of `call`; `Denied` if the user or the token was removed.
    ///
    /// # Cancel safety
    /// Dropping the future stops the call at its next check.
    pub async fn run<T: Send + 'static>(
        &self,
        caller: &Caller,
        call: impl FnOnce(&Team, &Caller) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let lane = self.lane(caller);
        let team = self.0.team.clone();
        let caller = caller.clone();
        lane.change(move || call(&team, &caller)).await
    }

    /// Reserves `bytes` of the memory budget for an answer to `caller`.
    ///
    /// # Errors
    /// `Unavailable` if they do not become free within 30 s.
    pub async fn room(&self, caller: &Caller, bytes: usize) -> Result<Reservation> {
        self.0.gate.lane(&caller.user).room(bytes).await
    }

    /// Enters all projects that `caller` can read, in the order of their names.
    ///
    /// # Errors
    /// `Corrupt` for a damaged project: without it, the list would look as if it had been deleted. Other
    /// errors of [`larder_team::Access::enter`].
    pub async fn enter_all(&self, caller: &Caller) -> Result<Vec<ProjectHandle>> {
        let lane = self.0.gate.lane(&caller.user);
        let team = self.0.team.clone();
        let caller = caller.clone();
        let enter = move || -> Result<Vec<ProjectHandle>> {
            let mut all = Vec::new();
            for project in team.access().visible_projects(&caller)?.iter() {
                match team.access().enter(&caller, &project.id, ProjectAction::Read) {
                    Ok(entered) => all.push(entered),
                    // The caller has left it meanwhile, or the credentials do not open it.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(all)
        };
        lane.call(enter).await
    }
}

/// The state of a project that all requests share.
pub(crate) struct ProjectState {
    pub(crate) drive: Arc<Drive>,
    pub(crate) news: News,
    pub(crate) epochs: Epochs,
}

impl ProjectState {
    fn begin(drive: &Arc<Drive>, shared: &SharedState) -> Result<Arc<Self>> {
        let news = News::new(drive, &shared.home);
        let epochs = Epochs::begin(drive, &shared.start, &shared.known_starts, shared.random)?;
        Ok(Arc::new(Self { drive: drive.clone(), news, epochs }))
    }
}

/// The state that all projects share.
struct SharedState {
    /// The drive of the first project.
    home: Arc<Drive>,
    /// The end of the change feed when the server started. All projects have one log.
    start: Cursor,
    /// The same for each start that `home` has recorded, oldest first.
    known_starts: Vec<Cursor>,
    streams: Streams,
    /// Fills a slice with unpredictable bytes.
    random: fn(&mut [u8]),
}

/// The states of the projects that were used since the server started.
pub(crate) struct ProjectStates {
    home: Arc<ProjectState>,
    others: RwLock<HashMap<ProjectNumber, Arc<ProjectState>>>,
    /// Locks, chosen by the number of a project. One is held while the state of a project is created, which
    /// takes a commit: no project may have two states.
    beginning: [Mutex<()>; BEGINNING_MAX],
    shared: SharedState,
}

impl ProjectStates {
    /// Begins with the state of `home`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record of epochs; errors of the catalog.
    pub(crate) fn new(home: &Arc<Drive>, random: fn(&mut [u8])) -> Result<Self> {
        let streams = Streams::default();
        let start = home.catalog().now()?;
        let mut shared = SharedState { home: home.clone(), start, known_starts: Vec::new(), streams, random };
        let home = ProjectState::begin(home, &shared)?;
        shared.known_starts = home.epochs.starts();
        Ok(Self { home, others: RwLock::default(), beginning: Default::default(), shared })
    }

    pub(crate) fn streams(&self) -> &Streams {
        &self.shared.streams
    }

    /// Returns the state of a project, if it has one. Never waits for the disk.
    pub(crate) fn find(&self, entered: &ProjectHandle) -> Option<Arc<ProjectState>> {
        if entered.number == ProjectNumber::HOME {
            return Some(self.home.clone());
        }
        let known = self.others.read().get(&entered.number).cloned();
        // A project that was deleted and restored may have a new drive.
        known.filter(|state| Arc::ptr_eq(&state.drive, &entered.drive))
    }

    /// Returns the state of a project, which begins with the first request.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record of epochs; errors of the catalog.
    pub(crate) fn find_or_begin(&self, entered: &ProjectHandle) -> Result<Arc<ProjectState>> {
        let _beginning = self.beginning[entered.number.0 as usize % BEGINNING_MAX].lock();
        if let Some(state) = self.find(entered) {
            return Ok(state);
        }
        let state = ProjectState::begin(&entered.drive, &self.shared)?;
        let mut others = self.others.write();
        if others.len() >= KEPT_MAX {
            others.clear();
        }
        others.insert(entered.number, state.clone());
        Ok(state)
    }
}
