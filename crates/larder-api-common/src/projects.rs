//! Opens projects for callers, and keeps the per-project state that the APIs need between requests.
//! `larder-services` decides who has access.
//!
//! The state can be dropped at any time, so it must not contain anything that cannot be recreated.

use crate::Api;
use crate::epochs::Epochs;
use crate::notifications::{CommitNotifier, Streams};
use larder_core::{Cursor, ErrorKind, ProjectNumber, Result};
use larder_drive::Drive;
use larder_http::Reservation;
use larder_services::{Caller, ProjectAction, ProjectHandle, Services};
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of projects besides `home` whose state is cached. When the limit is reached, the
/// whole cache is cleared, and each project's state is recreated on its next request.
const MAX_CACHED_PROJECTS: usize = 10_000;
/// Maximum number of projects whose state can be initialized concurrently.
const INIT_LOCK_STRIPES: usize = 16;

impl Api {
    /// Authorizes `caller` for a project and opens it, like
    /// [`larder_services::Access::open_project_or_past`]. If the drive is not open yet, waits while
    /// it is opened on the user's queue.
    ///
    /// # Errors
    /// Errors from [`larder_services::Access::open_project_or_past`].
    pub async fn enter(
        &self,
        caller: &Caller,
        project: &str,
        action: ProjectAction,
    ) -> Result<ProjectHandle> {
        let services = &self.0.services;
        if let Some(handle) = services
            .access()
            .try_open_project(caller, project, action)?
        {
            return Ok(handle);
        }
        let queue = self.0.pool.queue(&caller.user);
        let services = services.clone();
        let caller = caller.clone();
        let project = project.to_owned();
        // Boxed, so that it does not enlarge the futures of other requests.
        Box::pin(queue.call(move || {
            services
                .access()
                .open_project_or_past(&caller, &project, action)
        }))
        .await
    }

    /// Runs a blocking call on the per-user queue of `caller`.
    ///
    /// # Errors
    /// Errors from `call`, and `Denied` if the user or token has been removed.
    ///
    /// # Cancel safety
    /// Dropping the future stops the call at its next cancellation check.
    pub async fn run<T: Send + 'static>(
        &self,
        caller: &Caller,
        call: impl FnOnce(&Services, &Caller) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let queue = self.queue(caller);
        let services = self.0.services.clone();
        let caller = caller.clone();
        queue.call_checked(move || call(&services, &caller)).await
    }

    /// Reserves `bytes` of the memory budget for a response to `caller`.
    ///
    /// # Errors
    /// `Unavailable` if the memory does not become available within 30 s.
    pub async fn reserve(&self, caller: &Caller, bytes: usize) -> Result<Reservation> {
        self.0.pool.queue(&caller.user).reserve(bytes).await
    }

    /// Opens all projects that `caller` can read, sorted by name.
    ///
    /// # Errors
    /// `Corrupt` if a project is damaged, because omitting it from the list would make it look
    /// deleted. Also other errors from [`larder_services::Access::open_project`].
    pub async fn enter_all(&self, caller: &Caller) -> Result<Vec<ProjectHandle>> {
        let queue = self.0.pool.queue(&caller.user);
        let services = self.0.services.clone();
        let caller = caller.clone();
        let enter = move || -> Result<Vec<ProjectHandle>> {
            let mut handles = Vec::new();
            for project in services.access().visible_projects(&caller)?.iter() {
                match services
                    .access()
                    .open_project(&caller, &project.id, ProjectAction::Read)
                {
                    Ok(handle) => handles.push(handle),
                    // The caller has since left the project, or these credentials do not cover it.
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(handles)
        };
        queue.call(enter).await
    }
}

/// Per-project state shared by all requests, including those for views of the past.
pub(crate) struct ProjectState {
    pub(crate) drive: Arc<Drive>,
    pub(crate) notifications: CommitNotifier,
    pub(crate) epochs: Epochs,
}

impl ProjectState {
    fn init(number: ProjectNumber, drive: &Arc<Drive>, shared: &SharedState) -> Result<Arc<Self>> {
        let notifications = CommitNotifier::new(number, drive, &shared.home, &shared.streams);
        let epochs = Epochs::begin(
            drive,
            &shared.start_position,
            &shared.known_starts,
            shared.random,
        )?;
        Ok(Arc::new(Self {
            drive: drive.clone(),
            notifications,
            epochs,
        }))
    }
}

/// The state that all projects share.
struct SharedState {
    /// The drive of the `home` project.
    home: Arc<Drive>,
    /// The end of the change feed when the server started. All projects share one log.
    start_position: Cursor,
    /// The end of the feed at each start that `home` has recorded, oldest first.
    known_starts: Vec<Cursor>,
    streams: Streams,
    /// Fills a slice with unpredictable bytes.
    random: fn(&mut [u8]),
}

/// The states of the projects that were used since the server started.
pub(crate) struct ProjectStates {
    home: Arc<ProjectState>,
    others: RwLock<HashMap<ProjectNumber, Arc<ProjectState>>>,
    /// Striped locks, indexed by project number. One is held while a project's state is created,
    /// which involves a commit, so that no project ends up with two states.
    init_locks: [Mutex<()>; INIT_LOCK_STRIPES],
    shared: SharedState,
}

impl ProjectStates {
    /// Creates the cache and initializes the state of `home`.
    ///
    /// # Errors
    /// `Corrupt` if the epoch record is damaged, and catalog errors.
    pub(crate) fn new(home: &Arc<Drive>, random: fn(&mut [u8])) -> Result<Self> {
        let streams = Streams::default();
        let start_position = home.catalog().latest_cursor()?;
        let mut shared = SharedState {
            home: home.clone(),
            start_position,
            known_starts: Vec::new(),
            streams,
            random,
        };
        let home = ProjectState::init(ProjectNumber::HOME, home, &shared)?;
        shared.known_starts = home.epochs.starts();
        Ok(Self {
            home,
            others: RwLock::default(),
            init_locks: Default::default(),
            shared,
        })
    }

    pub(crate) fn streams(&self) -> &Streams {
        &self.shared.streams
    }

    /// Returns a project's state if it is cached. Never waits for the disk.
    pub(crate) fn find(&self, handle: &ProjectHandle) -> Option<Arc<ProjectState>> {
        if handle.number == ProjectNumber::HOME {
            return Some(self.home.clone());
        }
        let cached = self.others.read().get(&handle.number).cloned();
        // A project that was deleted and restored may have a new drive.
        cached.filter(|state| Arc::ptr_eq(&state.drive, handle.drive.present()))
    }

    /// Returns a project's state, initializing it on the first request.
    ///
    /// # Errors
    /// `Corrupt` if the epoch record is damaged, and catalog errors.
    pub(crate) fn find_or_init(&self, handle: &ProjectHandle) -> Result<Arc<ProjectState>> {
        let _guard = self.init_locks[handle.number.0 as usize % INIT_LOCK_STRIPES].lock();
        if let Some(state) = self.find(handle) {
            return Ok(state);
        }
        let state = ProjectState::init(handle.number, handle.drive.present(), &self.shared)?;
        let mut others = self.others.write();
        if others.len() >= MAX_CACHED_PROJECTS {
            others.clear();
        }
        others.insert(handle.number, state.clone());
        Ok(state)
    }
}
