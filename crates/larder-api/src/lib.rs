//! What the two HTTP APIs of a server share. `larder-device-api` serves the protocol of devices, and
//! `larder-rest` the API for programs and people. Neither knows the other.
//!
//! - `answer`, `failure` and `query` read requests and build responses. Errors become problems (RFC 9457).
//! - `projects` has the state of each project between requests, and `epochs` its cursors.
//! - `news` wakes streams when a project changes, and knows which devices are online.
//! - `rules` stores the rules of devices.
//!
//! All state here can be created again. `larder-http` authenticates callers, and handles TLS, throttling and
//! timeouts. The tests of this crate call both APIs, because what one changes must show in the other.

#![warn(unreachable_pub)]

pub mod answer;
mod credentials;
mod epochs;
mod failure;
pub mod news;
mod projects;
mod query;
pub mod rules;

pub use credentials::{AcceptedCredentials, AuthError, SessionCookie, UnknownClient, without_secrets};
pub use failure::{Failure, RETRY_AFTER_S, problem};
pub use query::{Query, has_flag, sets_flag};

use bytes::Bytes;
use http_body_util::BodyExt;
use larder_core::{Error, ProjectNumber, Result, Role};
use larder_drive::Drive;
use larder_gate::{AccountCheck, Gate, Lane, MemoryBudget};
use larder_team::{Caller, ProjectAction, ProjectHandle, Team};
use news::Streams;
use projects::{ProjectState, ProjectStates};
use std::sync::Arc;
use std::time::Duration;

/// The most concurrent calls of the drive; further calls wait in a queue.
pub const JOBS: usize = 64;
/// The most open news streams of one user.
pub const STREAMS: usize = 64;
/// The interval of heartbeats on an idle news stream.
pub const HEARTBEAT: Duration = Duration::from_secs(15);
/// The longest request body, in bytes, unless a call has its own limit: 256 chunk ids, or a small JSON
/// object.
pub const BODY_BYTES: usize = 8 << 10;

/// Settings of both APIs.
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// The most concurrent calls of the drive.
    pub jobs: usize,
    /// The most open news streams of one user.
    pub streams: usize,
    /// The interval of heartbeats on an idle news stream.
    pub heartbeat: Duration,
    /// Memory for the bodies of requests, shared with the other doors.
    pub budget: MemoryBudget,
}

impl ApiSettings {
    /// Returns settings with the default limits.
    pub fn new(random: fn(&mut [u8])) -> Self {
        Self { random, jobs: JOBS, streams: STREAMS, heartbeat: HEARTBEAT, budget: MemoryBudget::default() }
    }
}

/// Any error from reading a request's body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// The body of a response.
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, Error>;
/// A request's body, independent of the HTTP server.
pub type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, BodyError>;

/// Returns the body of a request as the APIs take it.
pub fn incoming<B>(body: B) -> Incoming
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BodyError>,
{
    body.map_err(Into::into).boxed_unsync()
}

/// The threads, memory and streams that all requests share. Clones share them, too.
#[derive(Clone)]
pub struct Api(Arc<Server>);

struct Server {
    team: Arc<Team>,
    settings: ApiSettings,
    gate: Gate,
    projects: ProjectStates,
}

/// A project, as one caller may use it.
pub struct ProjectAccess {
    /// The server.
    pub api: Api,
    /// The number of the project.
    pub number: ProjectNumber,
    /// Its files, without the rules of a device.
    pub drive: Arc<Drive>,
    /// The role of the caller for files.
    pub role: Role,
    /// The user's queue for blocking work. It stays valid while the caller keeps the permission.
    pub lane: Lane,
    state: Arc<ProjectState>,
}

impl Api {
    /// Creates the state for the projects of `team`.
    pub fn new(team: Arc<Team>, settings: ApiSettings) -> Result<Self> {
        let gate = Gate::new(settings.jobs, settings.budget.clone());
        let projects = ProjectStates::new(team.home(), settings.random)?;
        Ok(Self(Arc::new(Server { team, settings, gate, projects })))
    }

    /// Returns the people of the server.
    pub fn team(&self) -> &Arc<Team> {
        &self.0.team
    }

    /// Returns the settings.
    pub fn settings(&self) -> &ApiSettings {
        &self.0.settings
    }

    /// Returns the threads and the memory for requests.
    pub fn gate(&self) -> &Gate {
        &self.0.gate
    }

    /// Returns the open streams of all projects.
    pub fn streams(&self) -> &Streams {
        self.0.projects.streams()
    }

    /// Returns the caller's lane. It stays valid while the caller's token exists, or, for a password, while
    /// the account is unchanged.
    pub fn lane(&self, caller: &Caller) -> Lane {
        let team = self.0.team.clone();
        let same = caller.clone();
        let account_check = AccountCheck::new(move || team.callers().is_current(&same));
        self.0.gate.lane(&caller.user).with_account_check(account_check)
    }

    /// Returns the access of `caller`, who has entered a project for `action`. The first one waits on a
    /// thread of the user until the project has a state.
    pub async fn access(
        &self,
        caller: &Caller,
        entered: &ProjectHandle,
        action: ProjectAction,
    ) -> Result<ProjectAccess> {
        let state = match self.0.projects.find(entered) {
            Some(state) => state,
            None => {
                let server = self.0.clone();
                let entered = entered.clone();
                let lane = self.0.gate.lane(&caller.user);
                Box::pin(lane.call(move || server.projects.find_or_begin(&entered))).await?
            }
        };
        Ok(self.access_to(state, caller, entered, action))
    }

    /// Does the same for a caller who reads, on a thread that may block.
    pub fn read_access(&self, caller: &Caller, entered: &ProjectHandle) -> Result<ProjectAccess> {
        Ok(self.access_to(self.0.projects.find_or_begin(entered)?, caller, entered, ProjectAction::Read))
    }

    fn access_to(
        &self,
        state: Arc<ProjectState>,
        caller: &Caller,
        entered: &ProjectHandle,
        action: ProjectAction,
    ) -> ProjectAccess {
        let ProjectHandle { number, role, .. } = *entered;
        let team = self.0.team.clone();
        let same = caller.clone();
        let account_check = AccountCheck::new(move || team.access().still_permits(&same, number, action));
        let lane = self.0.gate.lane(&caller.user).with_account_check(account_check);
        ProjectAccess { api: self.clone(), number, drive: state.drive.clone(), role, lane, state }
    }
}

impl ProjectAccess {
    /// Returns the people of the server.
    pub fn team(&self) -> &Arc<Team> {
        self.api.team()
    }

    /// Returns the counter of the project's commits.
    pub fn news(&self) -> &news::News {
        &self.state.news
    }

    /// Returns the epochs of the project's feed.
    pub fn epochs(&self) -> &epochs::Epochs {
        &self.state.epochs
    }
}
