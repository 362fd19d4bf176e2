//! Serves the device protocol: the HTTP API through which devices mirror a project's drive. `PROTOCOL.md`
//! of `larder-protocol` specifies it, with examples that a test of this crate replays. `rest` serves another
//! API, through which programs and commands manage a server.
//!
//! This crate is an adapter. It translates requests into calls of [`larder_drive::Drive`] and errors into
//! problems (RFC 9457). Between requests it keeps only the number of open streams, the ranges granted
//! recently, which requests append to uploads, and lists of chunks that it can rebuild. `larder-http`
//! above it authenticates callers and handles TLS, throttling and timeouts.

#![warn(unreachable_pub)]

mod answer;
mod changes;
mod chunks;
mod commits;
mod contents;
mod credentials;
mod describe;
mod epochs;
mod failure;
mod frames;
mod holders;
mod holdings;
mod news;
mod projects;
mod query;
mod ranges;
mod received;
mod rest;
mod route;
pub mod rules;
mod shared_commit;
mod tree;
mod user_limits;
mod values;

pub use credentials::{AuthError, SessionCookie, UnknownClient, without_secrets};
pub use failure::problem;
pub use query::{has_flag, sets_flag};
pub use rest::{
    ChosenFiles, FileProgress, FormEvent, LogIn, Multipart, PROVIDER_LOG_IN, REPLACES, RestCall,
    carries_files, messages, requested_state, takes_password,
};
pub use user_limits::{UserLimiter, UserLimits};
pub use values::health::{ActivitySample, HealthReport, HealthSource, HealthWarning, ScrubSummary};

use bytes::Bytes;
use credentials::AcceptedCredentials;
use failure::Failure;
use http::{HeaderMap, Request, Response, request};
use http_body_util::BodyExt;
use larder_core::{Error, Role};
use larder_drive::SeenBy;
use larder_gate::{AccountCheck, Gate, Lane, MemoryBudget};
use larder_team::{Caller, ProjectAction, ProjectHandle, Proof, Team};
use projects::{ProjectState, ProjectStates};
use query::Query;
use route::Route;
use std::ops::Deref;
use std::pin::Pin;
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

/// Settings of the device API.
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
    /// The bandwidth limits of users; `None` if the program enforces none.
    pub user_limiter: Option<UserLimiter>,
    /// The health of the server; `None` if the program does not watch it.
    pub health: Option<HealthSource>,
}

impl ApiSettings {
    /// Returns settings with the default limits.
    pub fn new(random: fn(&mut [u8])) -> Self {
        Self {
            random,
            jobs: JOBS,
            streams: STREAMS,
            heartbeat: HEARTBEAT,
            budget: MemoryBudget::default(),
            user_limiter: None,
            health: None,
        }
    }
}

/// Any error from reading a request's body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// The body of a response.
pub type Body = http_body_util::combinators::UnsyncBoxBody<Bytes, Error>;
/// A request's body, independent of the HTTP server.
type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, BodyError>;

/// Serves the projects of a team to devices. Clones share all state.
#[derive(Clone)]
pub struct Api(Arc<Server>);

/// The state that all requests share.
struct Server {
    team: Arc<Team>,
    settings: ApiSettings,
    gate: Gate,
    projects: ProjectStates,
    /// The requests that append to uploads at the moment.
    append_locks: Arc<rest::AppendLocks>,
    /// The archives that can be downloaded.
    archives: rest::Archives,
    /// The long changes that go on after their requests.
    jobs: rest::Jobs,
}

/// The state that a request can use, with the lane of its user.
pub(crate) struct Service {
    team: Arc<Team>,
    /// The project that the request is about.
    project: Arc<ProjectState>,
    /// The role of the caller for files.
    role: Role,
    /// Which usage figures the caller sees.
    seen_by: SeenBy,
    settings: ApiSettings,
    /// The user's queue for blocking work.
    lane: Lane,
    /// True if the client accepts compressed listings.
    takes_zstd: bool,
}

/// Makes the state of the project available on the service.
impl Deref for Service {
    type Target = ProjectState;

    fn deref(&self) -> &ProjectState {
        &self.project
    }
}

impl Server {
    /// Returns the caller's lane. It stays valid while the caller may do `action` in the project, or, without
    /// one, while the caller's token exists, or, for a password, while the account is unchanged.
    fn lane(&self, caller: &Caller, project: &ProjectState, action: Option<ProjectAction>) -> Lane {
        let team = self.team.clone();
        let same = caller.clone();
        let number = project.number;
        let account_check = AccountCheck::new(move || match action {
            Some(action) => team.access().still_permits(&same, number, action),
            None => team.callers().is_current(&same),
        });
        self.gate.lane(&caller.user).with_account_check(account_check)
    }

    fn service_for(&self, call: &Call, headers: &HeaderMap) -> Service {
        Service {
            team: self.team.clone(),
            project: call.project.clone(),
            role: call.role,
            seen_by: call.seen_by,
            settings: self.settings.clone(),
            lane: self.lane(&call.caller, &call.project, Some(call.action)),
            takes_zstd: answer::takes_zstd(headers),
        }
    }
}

impl Api {
    /// Creates an API for the projects of `team`.
    ///
    /// # Errors
    /// `Corrupt` for a damaged record of epochs; errors of the catalog.
    pub fn new(team: Arc<Team>, settings: ApiSettings) -> larder_core::Result<Self> {
        let gate = Gate::new(settings.jobs, settings.budget.clone());
        let projects = ProjectStates::new(team.home(), settings.random)?;
        let append_locks = Arc::default();
        let archives = rest::Archives::default();
        let jobs = rest::Jobs::default();
        Ok(Self(Arc::new(Server { team, settings, gate, projects, append_locks, archives, jobs })))
    }

    /// Answers a request below `/api/`. `caller` is the result of its authentication. Must run on a tokio
    /// runtime.
    ///
    /// # Cancel safety
    /// Dropping the future aborts reads. A change that still waits for a thread does not start; one that has
    /// started completes.
    pub fn handle<B>(
        &self,
        request: Request<B>,
        caller: Result<Caller, AuthError>,
    ) -> impl Future<Output = Response<Body>> + Send
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let (head, body) = request.into_parts();
        self.answer(head, body.map_err(Into::into).boxed_unsync(), caller)
    }

    /// Answers a request. The future is boxed so that the compiler generates its code in this crate once, and
    /// not in each program that awaits it: that took minutes.
    fn answer(
        &self,
        head: request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        Box::pin(async move {
            let answered = if rest::has(head.uri.path()) {
                self.answer_rest(&head, body, caller).await
            } else {
                match self.authorize(&head, caller).await {
                    Ok(call) => self.dispatch(call, &head, body).await,
                    Err(failure) => Err(failure),
                }
            };
            answered.unwrap_or_else(|failure| {
                failure.log(&head);
                failure.into_response()
            })
        })
    }

    /// Returns the files of an archive that a client has requested, or `None` if it is not known any more.
    pub fn archive(&self, id: &str) -> Option<ChosenFiles> {
        self.0.archives.find(id)
    }

    /// Ends all news streams, current and future, so that their connections can close.
    pub fn end_streams(&self) {
        self.0.projects.end_streams();
    }

    /// Answers a call of the REST API, which is about the whole server.
    async fn answer_rest(
        &self,
        head: &request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        let lane = match &caller {
            Ok(caller) => self.0.lane(caller, self.0.projects.home(), None),
            Err(_) => self.0.gate.lane(""),
        };
        let team = self.0.team.clone();
        let append_locks = self.0.append_locks.clone();
        let call = rest::HttpCall { team, api: self.clone(), lane, head, body, caller, append_locks };
        // Boxed, so that it does not enlarge the futures of other requests.
        Box::pin(call.answer()).await
    }

    async fn dispatch(
        &self,
        call: Call,
        head: &request::Parts,
        body: Incoming,
    ) -> Result<Response<Body>, Failure> {
        let service = Arc::new(self.0.service_for(&call, &head.headers));
        let Call { route, caller, .. } = call;
        let bytes = route.memory_bytes(answer::length_max(&body));
        let room = if bytes > 0 { Some(service.lane.room(bytes).await?) } else { None };
        let query = Query::from_uri(&head.uri)?;
        let answered = match route {
            Route::Rules(id) => {
                let update = rules::update_in(head, body).await?;
                rules::call(service, caller, id, update).await
            }
            Route::Project => tree::project(service).await,
            Route::Node(id) => tree::node(service, id).await,
            Route::Entries(id) => tree::entries(service, id, &query).await,
            Route::Lookup(id) => tree::lookup(service, id, &query).await,
            Route::Chunks(id) => {
                let wanted = chunks::read_wanted(id, head, body).await?;
                match holders::ways(&service, caller, &wanted, &query).await? {
                    Some(ways) => Ok(ways),
                    None => chunks::many(service, wanted).await,
                }
            }
            Route::Chunk(id, chunk) => chunks::one(service, id, chunk, head).await,
            Route::FileChunks => chunks::of_files(service, head, body).await,
            Route::Changes => changes::changes(service, &query).await,
            Route::News => news::open(service, caller, &query, head).await,
            Route::Missing => received::missing(service, head, body).await,
            Route::Bodies => received::store(service, head, body, query.growth_bytes()?).await,
            Route::Commits => commits::carry_out(service, caller, head, body).await,
            Route::Held => holders::hold(service, caller, head, body).await,
            Route::Holder => holders::open(service, caller, head).await,
            Route::Ranges => ranges::grant(service, caller, head, body).await,
        };
        answered.map(|response| answer::charged(response, room))
    }
}

/// A call that its caller may make.
struct Call {
    route: Route,
    caller: Caller,
    /// The project that the call is about.
    project: Arc<ProjectState>,
    /// The operation that the call needs permission for.
    action: ProjectAction,
    /// The role of the caller for files.
    role: Role,
    /// Which usage figures the caller sees.
    seen_by: SeenBy,
}

impl Api {
    /// Parses the route and checks that the caller may use it.
    async fn authorize(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<Call, Failure> {
        let (route, project) = Route::parse(head.uri.path())?;
        let takes = match route {
            Route::Rules(_) => AcceptedCredentials::Either,
            _ => AcceptedCredentials::Token,
        };
        route.check_method(&head.method)?;
        let caller = caller.map_err(|refusal| Failure::refused(refusal, takes))?;
        let is_accepted = match &caller.proof {
            Proof::Password(_) | Proof::Session(_) => takes == AcceptedCredentials::Either,
            Proof::Token(_) | Proof::Operator => true,
        };
        if !is_accepted {
            return Err(Failure::refused(AuthError::Unknown, takes));
        }
        let action = route.action();
        if action.is_none() && !head.method.is_safe() {
            caller.must_manage_own()?;
        }
        // Members may set the rules of their devices, whatever their role.
        let action = action.unwrap_or(ProjectAction::Read);
        let entered = self.enter(&caller, &project, action).await?;
        let ProjectHandle { role, seen_by, .. } = entered;
        let project = match self.0.projects.find(&entered) {
            Some(project) => project,
            None => {
                let server = self.0.clone();
                let lane = self.0.gate.lane(&caller.user);
                Box::pin(lane.call(move || server.projects.find_or_begin(&entered))).await?
            }
        };
        Ok(Call { route, caller, project, action, role, seen_by })
    }
}
