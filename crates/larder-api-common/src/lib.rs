//! Shared infrastructure for a Larder server's two HTTP APIs.
//!
//! `larder-device-api` serves the device sync protocol, and `larder-rest-api` serves the API for
//! applications and people. Both build on this crate, and neither depends on the other.
//! `larder-server` sits above them and handles authentication, TLS, throttling and timeouts.
//!
//! Start with [`Api`], which holds the thread pool, memory budget and open streams that all
//! requests share. A handler calls [`Api::enter`] to authorize its caller for a project, and then
//! [`Api::access`] to get a [`ProjectAccess`] with the project's drive and change feed. All state
//! in this crate can be dropped and recreated.
//!
//! - [`Query`] and [`response`] parse requests and build responses. Errors become a [`Failure`],
//!   which is sent as RFC 9457 problem details.
//! - [`notifications`] wakes notification streams when a project changes, and tracks which devices
//!   are online.
//! - [`rules`] stores the selective sync rules of devices.
//! - The private modules `projects` and `epochs` keep each project's state between requests, and
//!   validate its cursors.
//!
//! This crate's tests call both APIs, because a change made through one must be visible through the
//! other.
//!
//! # Example
//!
//! A handler that validates a query parameter and responds with JSON:
//!
//! ```
//! use http::{Response, StatusCode, Uri};
//! use larder_api_common::{Body, Failure, Query, response};
//!
//! fn list(uri: &Uri) -> Result<Response<Body>, Failure> {
//!     let limit = Query::from_uri(uri)?.limit(10, 100)?;
//!     let numbers: Vec<usize> = (0..limit).collect();
//!     Ok(response::json(StatusCode::OK, &numbers))
//! }
//!
//! let respond = |uri| list(&Uri::from_static(uri)).unwrap_or_else(Failure::into_response);
//! assert_eq!(respond("/numbers?limit=5").status(), StatusCode::OK);
//! assert_eq!(respond("/numbers?limit=500").status(), StatusCode::BAD_REQUEST);
//! ```

#![warn(unreachable_pub)]

mod credentials;
mod epochs;
mod failure;
#[cfg(fuzzing)]
pub mod fuzzing;
pub mod notifications;
mod projects;
mod query;
pub mod response;
pub mod rules;

pub use credentials::{
    AcceptedCredentials, AuthError, SessionCookie, UnauthenticatedClient, redact_secrets,
};
pub use failure::{Failure, RETRY_AFTER_S, problem};
pub use query::{Query, is_flag_set, is_flag_set_or_invalid};

use bytes::Bytes;
use http_body_util::BodyExt;
use larder_core::{AccountCheck, Error, ProjectNumber, Result, Role};
use larder_drive::Drive;
use larder_http::{FairPool, MemoryBudget, UserQueue};
use larder_services::{Caller, ProjectAction, ProjectHandle, Services};
use notifications::Streams;
use projects::{ProjectState, ProjectStates};
use std::sync::Arc;
use std::time::Duration;

/// Default maximum number of concurrent drive operations. Further operations wait in a queue.
pub const DEFAULT_JOBS: usize = 64;
/// Default maximum number of open notification streams per user.
pub const DEFAULT_STREAMS: usize = 64;
/// Default heartbeat interval on an idle notification stream.
pub const DEFAULT_HEARTBEAT: Duration = Duration::from_secs(15);
/// Maximum size of a request body in bytes, unless an endpoint has its own limit. Enough for 256
/// chunk IDs or a small JSON object.
pub const MAX_BODY_BYTES: usize = 8 << 10;

/// Settings shared by both APIs.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Fills a slice with cryptographically secure random bytes.
    pub random: fn(&mut [u8]),
    /// Maximum number of concurrent drive operations.
    pub max_jobs: usize,
    /// Maximum number of open notification streams per user.
    pub max_streams: usize,
    /// Heartbeat interval on an idle notification stream.
    pub heartbeat_interval: Duration,
    /// The memory budget for request bodies, shared with the other frontends.
    pub budget: MemoryBudget,
}

impl ApiSettings {
    /// Returns settings with the default limits.
    pub fn new(random: fn(&mut [u8])) -> Self {
        Self {
            random,
            max_jobs: DEFAULT_JOBS,
            max_streams: DEFAULT_STREAMS,
            heartbeat_interval: DEFAULT_HEARTBEAT,
            budget: MemoryBudget::default(),
        }
    }
}

/// Any error from reading a request's body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// The body of a response.
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, Error>;
/// A request's body, independent of the HTTP server.
pub type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, BodyError>;

/// Converts a request body to the type that the APIs accept.
pub fn incoming<B>(body: B) -> Incoming
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// The thread pool, memory budget and streams shared by all requests. Clones refer to the same
/// state.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

struct ApiState {
    services: Arc<Services>,
    settings: ApiSettings,
    pool: FairPool,
    projects: ProjectStates,
}

/// One caller's access to a project.
pub struct ProjectAccess {
    /// The server-wide state.
    pub api: Api,
    /// The project's number.
    pub number: ProjectNumber,
    /// The project's files, not filtered by any device's rules.
    pub drive: Arc<Drive>,
    /// The caller's role with respect to the project's files.
    pub role: Role,
    /// The user's queue for blocking work. It remains valid as long as the caller is permitted to
    /// perform the action for which this access was obtained.
    pub queue: UserQueue,
    state: Arc<ProjectState>,
}

impl Api {
    /// Creates the shared state for serving the projects of `services`.
    pub fn new(services: Arc<Services>, settings: ApiSettings) -> Result<Self> {
        let pool = FairPool::new(settings.max_jobs, settings.budget.clone());
        let projects = ProjectStates::new(services.home(), settings.random)?;
        Ok(Self(Arc::new(ApiState {
            services,
            settings,
            pool,
            projects,
        })))
    }

    /// Returns the server's user and project services.
    pub fn services(&self) -> &Arc<Services> {
        &self.0.services
    }

    /// Returns the settings.
    pub fn settings(&self) -> &ApiSettings {
        &self.0.settings
    }

    /// Returns the fair thread pool and memory budget for requests.
    pub fn pool(&self) -> &FairPool {
        &self.0.pool
    }

    /// Returns the open streams of all projects.
    pub fn streams(&self) -> &Streams {
        self.0.projects.streams()
    }

    /// Returns the caller's per-user queue. It remains valid as long as the caller's token exists
    /// or, for a password login, as long as the account is unchanged.
    pub fn queue(&self, caller: &Caller) -> UserQueue {
        let services = self.0.services.clone();
        let checked_caller = caller.clone();
        let account_check =
            AccountCheck::new(move || services.callers().is_still_valid(&checked_caller));
        self.0
            .pool
            .queue(&caller.user)
            .with_account_check(account_check)
    }

    /// Returns the access of `caller` to a project for which `Api::enter` has authorized `action`.
    /// The first request for a project waits while the project's state is initialized on the user's
    /// queue.
    pub async fn access(
        &self,
        caller: &Caller,
        handle: &ProjectHandle,
        action: ProjectAction,
    ) -> Result<ProjectAccess> {
        let state = match self.0.projects.find(handle) {
            Some(state) => state,
            None => {
                let api_state = self.0.clone();
                let handle = handle.clone();
                let queue = self.0.pool.queue(&caller.user);
                Box::pin(queue.call(move || api_state.projects.find_or_init(&handle))).await?
            }
        };
        Ok(self.build_access(state, caller, handle, action))
    }

    /// A blocking version of [`Api::access`], for read access.
    pub fn read_access(&self, caller: &Caller, handle: &ProjectHandle) -> Result<ProjectAccess> {
        Ok(self.build_access(
            self.0.projects.find_or_init(handle)?,
            caller,
            handle,
            ProjectAction::Read,
        ))
    }

    fn build_access(
        &self,
        state: Arc<ProjectState>,
        caller: &Caller,
        handle: &ProjectHandle,
        action: ProjectAction,
    ) -> ProjectAccess {
        let ProjectHandle { number, role, .. } = *handle;
        let services = self.0.services.clone();
        let checked_caller = caller.clone();
        let account_check = AccountCheck::new(move || {
            services
                .access()
                .still_permits(&checked_caller, number, action)
        });
        let queue = self
            .0
            .pool
            .queue(&caller.user)
            .with_account_check(account_check);

        let is_past_view = handle.drive.past_time().is_some();
        let drive = if is_past_view {
            &handle.drive
        } else {
            &state.drive
        };
        ProjectAccess {
            api: self.clone(),
            number,
            drive: drive.clone(),
            role,
            queue,
            state,
        }
    }
}

impl ProjectAccess {
    /// Returns the server's user and project services.
    pub fn services(&self) -> &Arc<Services> {
        self.api.services()
    }

    /// Returns the project's commit counter.
    pub fn notifications(&self) -> &notifications::CommitNotifier {
        &self.state.notifications
    }

    /// Returns the epochs of the project's change feed.
    pub fn epochs(&self) -> &epochs::Epochs {
        &self.state.epochs
    }
}
