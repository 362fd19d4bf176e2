//! Serves the device protocol: the HTTP API through which devices mirror a project's drive. `PROTOCOL.md`
//! of `larder-protocol` specifies it, with examples that a test of `larder-api` replays.
//!
//! This crate is an adapter. It translates requests into calls of [`larder_drive::Drive`]. Between requests
//! it keeps only the number of ranges granted recently, and lists of chunks that it can rebuild.

#![warn(unreachable_pub)]

mod changes;
mod chunks;
mod commits;
mod contents;
mod describe;
mod frames;
mod holders;
mod holdings;
mod news;
mod ranges;
mod received;
mod route;
mod rules;
mod shared_commit;
mod tree;

use futures_util::future::BoxFuture;
use holdings::Holdings;
use http::{Request, Response, request};
use larder_api::{
    AcceptedCredentials, Api, AuthError, Body, Failure, Incoming, ProjectAccess, Query, answer,
};
use larder_drive::SeenBy;
use larder_team::{Caller, ProjectAction, Proof};
use ranges::RangeQuotas;
use route::Route;
use std::ops::Deref;
use std::sync::Arc;

/// Serves the projects of a team to devices. Clones share all state.
#[derive(Clone)]
pub struct DeviceApi {
    api: Api,
    /// The same content has the same chunks in each project.
    holdings: Arc<Holdings>,
    range_quotas: Arc<RangeQuotas>,
}

/// The state that a request can use.
pub(crate) struct Service {
    /// The project that the request is about.
    project: Arc<ProjectAccess>,
    holdings: Arc<Holdings>,
    /// Which usage figures the caller sees.
    seen_by: SeenBy,
    /// True if the client accepts compressed listings.
    takes_zstd: bool,
}

impl Deref for Service {
    type Target = ProjectAccess;

    fn deref(&self) -> &ProjectAccess {
        &self.project
    }
}

impl DeviceApi {
    /// Creates the API.
    pub fn new(api: Api) -> Self {
        Self { api, holdings: Arc::default(), range_quotas: Arc::default() }
    }

    /// Answers a request. `caller` is the result of its authentication. Must run on a tokio runtime. The
    /// future is boxed so that the compiler generates its code once, and not in each crate that awaits it.
    ///
    /// # Cancel safety
    /// Dropping the future aborts reads. A change that still waits for a thread does not start; one that has
    /// started completes.
    pub fn handle(
        &self,
        request: Request<Incoming>,
        caller: Result<Caller, AuthError>,
    ) -> BoxFuture<'_, Response<Body>> {
        let (head, body) = request.into_parts();
        Box::pin(async move {
            self.dispatch(&head, body, caller).await.unwrap_or_else(|failure| failure.into_logged(&head))
        })
    }

    async fn dispatch(
        &self,
        head: &request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        let (route, caller, service) = self.authorize(head, caller).await?;
        let service = Arc::new(service);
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
            Route::Chunks(id) => chunks::many(service, chunks::read_wanted(id, head, body).await?).await,
            Route::Chunk(id, chunk) => chunks::one(service, id, chunk, head).await,
            Route::FileChunks => chunks::of_files(service, head, body).await,
            Route::Changes => changes::changes(service, &query).await,
            Route::News => news::open(service, caller, &query, head).await,
            Route::Missing => received::missing(service, head, body).await,
            Route::Bodies => received::store(service, head, body, query.growth_bytes()?).await,
            Route::Commits => commits::carry_out(service, caller, head, body).await,
            Route::Held => holders::hold(service, caller, head, body).await,
            Route::Holder | Route::Peers => holders::open(service, caller, head, route == Route::Peers).await,
            Route::Ranges => {
                ranges::read_request(head, body).await?;
                ranges::grant(service, self.range_quotas.clone(), caller).await
            }
        };
        answered.map(|response| answer::charged(response, room))
    }

    /// Parses the route and checks that the caller may use it.
    async fn authorize(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<(Route, Caller, Service), Failure> {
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
        let entered = self.api.enter(&caller, &project, action).await?;
        let service = Service {
            project: Arc::new(self.api.access(&caller, &entered, action).await?),
            holdings: self.holdings.clone(),
            seen_by: entered.seen_by,
            takes_zstd: answer::takes_zstd(&head.headers),
        };
        Ok((route, caller, service))
    }
}
