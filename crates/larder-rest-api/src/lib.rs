//! The REST API, for programs and commands that manage a server. A table lists its endpoints, and decides who
//! may call them before a handler runs.
//!
//! - `endpoint` and `table` say what an endpoint is, and list all of them. `access` says who may call one,
//!   and `lookup` finds the one that a request calls.
//! - `people`, `projects`, `files`, `sync`, `transfers` and `uploads` have the handlers. Most block, and know
//!   neither HTTP nor sockets: `call` is what they get, `reply` what they return. Those that read a long
//!   body while it arrives get what is in `streamed`. `append_locks` says which request appends to an upload.
//! - `create`, `change` and `page` do what many handlers need: create something once, change what the client
//!   has read, and return a list in pages.
//! - `rooms` has the calls, the socket and the content of rooms.
//! - `events` reads and describes what happens in projects. `values` has forms that many answers share.
//! - `jobs` lets long changes go on after their request.
//! - `server` describes the server to strangers, and its health to admins.
//! - `openapi` and `docs_page` describe the endpoints, with the forms of `parameters`. `known_query` refuses
//!   others.
//!
//! The types that devices and commands use, too, are in `larder-messages`.
//! Devices have a protocol of their own, which `larder-device-api` serves.
//!
//! See `docs/design/api.md`.

#![warn(unreachable_pub)]

mod access;
mod append_locks;
mod call;
mod change;
mod create;
mod docs_page;
mod endpoint;
mod events;
mod files;
mod jobs;
mod known_query;
mod lookup;
mod openapi;
mod page;
mod parameters;
mod people;
mod projects;
mod reply;
mod rooms;
mod server;
mod streamed;
mod sync;
mod table;
mod transfers;
mod uploads;
mod values;

pub use call::{REPLACES, RoomToken};
pub use files::archives::ChosenFiles;
pub use files::drive_call::MountUser;
pub use files::past::requested_state;
pub use lookup::{carries_files, has, takes_password};
pub use people::identities::PROVIDER_LOG_IN;
pub use people::sessions::LogIn;
pub use uploads::{ArrivingPiece, FormEvent, Multipart, receive_piece};
pub use values::health::{ActivitySample, HealthReport, HealthSource, HealthWarning, ScrubSummary};
pub use values::user_limits::{UserLimiter, UserLimits};

use access::Access;
use bytes::Bytes;
use call::{ApiCall, EarlierSecrets};
use endpoint::{Endpoint, Handler, Returns};
use files::drive_call::{self, DriveCall};
use futures_util::future::BoxFuture;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, HeaderValue};
use http::{Method, Request, Response, Uri, request};
use http_body::Body as _;
use larder_api::{Api, AuthError, Body, Failure, Incoming, Query, SessionCookie, UnknownClient, answer};
use larder_core::Error;
use larder_drive::{Actor, Drive};
use larder_gate::Coding;
use larder_rooms::{RoomLimits, Rooms};
use larder_team::{Caller, ProjectAction, Team};
use lookup::EndpointMatch;
use reply::{Outcome, Reply};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::{Arc, LazyLock};
use streamed::StreamedCall;
use table::ENDPOINTS;

/// The header that overrides the method, for clients behind a proxy that passes only GET and POST. Source:
/// tus 1.0, X-HTTP-Method-Override.
const METHOD_OVERRIDE: &str = "x-http-method-override";

/// Checks that the endpoint with this path has all parameters of a query.
///
/// # Errors
/// Those of [`lookup::find`]; 400 for an unknown parameter.
fn check_query(method: &str, path: &str, query: &Query<'_>) -> Result<(), Failure> {
    known_query::check(lookup::find(method, path)?.endpoint, query)
}

/// Checks the parameters of a call, and that its caller may make it.
///
/// # Errors
/// 400 for an unknown parameter; errors of [`Endpoint::authorize`].
fn admit(endpoint: &Endpoint, call: &ApiCall) -> Result<(), Failure> {
    known_query::check(endpoint, &call.query()?)?;
    endpoint.authorize(call)
}

/// What only the program knows.
#[derive(Clone, Debug, Default)]
pub struct RestParts {
    /// The bandwidth limits of users; `None` if the program enforces none.
    pub user_limiter: Option<UserLimiter>,
    /// The health of the server; `None` if the program does not watch it.
    pub health: Option<HealthSource>,
    /// The limits of rooms.
    pub rooms: RoomLimits,
}

/// Serves the REST API over HTTP. Clones share all state.
#[derive(Clone)]
pub struct Rest(Arc<RestState>);

struct RestState {
    api: Api,
    parts: RestParts,
    /// The requests that append to uploads at the moment.
    append_locks: Arc<append_locks::AppendLocks>,
    /// The archives that can be downloaded.
    archives: files::archives::Archives,
    /// The long changes that go on after their requests.
    jobs: jobs::Jobs,
    /// The pages of events that members share.
    pages: events::SharedPages,
    rooms: rooms::ServedRooms,
}

impl Rest {
    /// Creates the API.
    pub fn new(api: Api, parts: RestParts) -> Self {
        Self(Arc::new(RestState {
            rooms: rooms::ServedRooms::new(&api, parts.rooms.clone()),
            api,
            parts,
            append_locks: Arc::default(),
            archives: Default::default(),
            jobs: Default::default(),
            pages: Default::default(),
        }))
    }

    /// Returns the rooms.
    pub fn rooms(&self) -> &Arc<Rooms> {
        &self.0.rooms.all
    }

    /// Returns the files of an archive that a client has requested, or `None` if it is not known any more.
    pub fn archive(&self, id: &str) -> Option<ChosenFiles> {
        self.0.archives.find(id)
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
            self.answer(&head, body, caller).await.unwrap_or_else(|failure| failure.into_logged(&head))
        })
    }

    /// Returns the call of a request, before it is authorised and has a body.
    fn call(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<(&'static Endpoint, ApiCall), Failure> {
        let EndpointMatch { endpoint, params } = lookup::find(method_of(head), head.uri.path())?;
        // A user with a wrong password, or with a session that has ended, must not get a second account.
        let is_stranger =
            !head.headers.contains_key(AUTHORIZATION) && head.extensions.get::<SessionCookie>().is_none();
        let is_of_room = matches!(endpoint.access, Access::Participant | Access::RoomCreator);
        let caller = match caller {
            Ok(caller) => Some(caller),
            // Open endpoints refuse cross-site requests and clients over the rate limit, too.
            Err(refusal @ (AuthError::NeedsCsrfToken | AuthError::TooMany(_))) => {
                return Err(Failure::refused(refusal, endpoint.access.credentials()));
            }
            Err(_) if endpoint.access == Access::Open => None,
            Err(_) if is_of_room && !head.headers.contains_key(AUTHORIZATION) => None,
            Err(_) if endpoint.access == Access::Invited && is_stranger => None,
            Err(refusal) => return Err(Failure::refused(refusal, endpoint.access.credentials())),
        };
        let uri = head.uri.clone();
        let client = head.extensions.get::<UnknownClient>().map(|client| client.0.clone());
        let call = ApiCall {
            team: self.0.api.team().clone(),
            api: Some(self.clone()),
            caller,
            client,
            earlier: EarlierSecrets::from_request(head),
            room_token: head.extensions.get().cloned(),
            uri,
            params,
            body: Vec::new(),
            request: None,
        };
        Ok((endpoint, call))
    }

    /// Authorises the call, reads its body, and carries it out.
    async fn answer(
        &self,
        head: &request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        let (endpoint, call) = self.call(head, caller)?;
        let lane = match &call.caller {
            Some(caller) => self.0.api.lane(caller),
            None => self
                .0
                .api
                .gate()
                .lane(&access::participant(&call).map(|own| own.lane_name()).unwrap_or_default()),
        };
        // First of all, so that no stranger can make the server read a body.
        let authorize = move || admit(endpoint, &call).map(|()| call);
        let mut call = lane.call(authorize).await?;
        if matches!(endpoint.returns, Returns::Socket) {
            if endpoint.access == Access::Participant {
                return rooms::socket::open(call, lane, head);
            }
            return files::follow(call, &lane, head).await;
        }
        let bytes = match endpoint.run {
            Handler::Whole(_) => endpoint.memory_bytes,
            Handler::Streamed(_) => endpoint.memory_bytes.min(answer::length_max(&body)),
        };
        let room = if bytes > 0 { Some(lane.room(bytes).await?) } else { None };
        let run = match endpoint.run {
            Handler::Whole(run) => run,
            Handler::Streamed(run) => {
                if endpoint.accepts_key() {
                    let content = streamed::outline(head);
                    call.request = call.repeatable(endpoint.method, &head.headers, &content)?;
                }
                let headers = head.headers.clone();
                let call = Arc::new(call);
                let append_locks = self.0.append_locks.clone();
                let method = head.method.clone();
                return run(StreamedCall { call, method, headers, body, lane, append_locks, _room: room })
                    .await;
            }
        };
        if endpoint.takes.is_some() && !body.is_end_stream() {
            call.body = answer::whole(&head.headers, body, answer::JSON, endpoint.body_bytes).await?;
        }
        // The destination of a restore is in the query.
        let queried = head.uri.query().map(|query| [query.as_bytes(), b"\n", &call.body[..]].concat());
        let content = queried.as_deref().unwrap_or(&call.body);
        call.request = call.repeatable(endpoint.method, &head.headers, content)?;
        if endpoint.may_take_long && jobs::is_preferred(&head.headers) {
            return jobs::JobRequest { call, run, lane, room }.answer(head).await;
        }
        let codings = head.headers.get_all(ACCEPT_ENCODING).iter().map(HeaderValue::as_bytes);
        let coding = Coding::accepted(codings);
        let run = move || Ok::<Reply, Failure>(run(&call)?.compressed(coding)?);
        let reply = if head.method.is_safe() { lane.call(run).await? } else { lane.change(run).await? };
        Ok(answer::charged(reply.into_response(), room))
    }
}

/// Returns the method of a request, which a header may override.
fn method_of(head: &request::Parts) -> &str {
    let named = head.headers.get(METHOD_OVERRIDE).and_then(|method| method.to_str().ok());
    named.filter(|_| head.method == Method::POST).unwrap_or(head.method.as_str())
}

/// A call of the REST API, as a command makes it: over HTTP, or without it on the server's machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestCall {
    /// The method, such as `POST`.
    pub method: String,
    /// The path of the URL, with its query.
    pub path: String,
    /// The body.
    pub body: Option<Value>,
}

impl RestCall {
    /// Carries out the call for `by`, and returns the JSON of the answer, or `null` if there is none. Blocks.
    ///
    /// # Errors
    /// The error kinds for the statuses that the same request gets over HTTP; `Unsupported` if its body has
    /// to be read while it arrives.
    pub fn run(&self, team: &Arc<Team>, by: Caller) -> larder_core::Result<Value> {
        let (uri, body) = self.encoded()?;
        let EndpointMatch { endpoint, params } = lookup::find(&self.method, uri.path())?;
        let team = team.clone();
        let call = ApiCall {
            team,
            api: None,
            caller: Some(by),
            client: None,
            earlier: EarlierSecrets::default(),
            room_token: None,
            uri,
            params,
            body,
            request: None,
        };
        admit(endpoint, &call)?;
        match endpoint.run {
            Handler::Whole(run) => run(&call)?.value(),
            Handler::Streamed(_) => Err(Error::unsupported("this call needs an HTTP connection")),
        }
    }

    /// Does the same on `drive`, whichever project the call names. `actor` owns the drive. With `mount_user`,
    /// it does only what this user may do.
    ///
    /// # Errors
    /// `Unsupported` if the call needs more than a drive.
    pub fn run_on(
        &self,
        drive: &Drive,
        actor: Actor,
        mount_user: Option<MountUser<'_>>,
    ) -> larder_core::Result<Value> {
        let (uri, body) = self.encoded()?;
        let endpoint = lookup::find(&self.method, uri.path())?.endpoint;
        let run = endpoint.on_drive.ok_or_else(|| Error::unsupported("this call needs a server"))?;
        let is_for_editors =
            matches!(endpoint.access, Access::Project(ProjectAction::Read | ProjectAction::Write));
        if mount_user.is_some() && !is_for_editors {
            return Err(drive_call::refusal("only the owner of the drive may do that"));
        }
        run(&DriveCall { uri: &uri, body: &body, drive, actor, member: None, mount_user })?.value()
    }

    /// Returns the URL and the body, as they would arrive over HTTP.
    fn encoded(&self) -> larder_core::Result<(Uri, Vec<u8>)> {
        let uri =
            self.path.parse::<Uri>().map_err(|error| Error::invalid("invalid path").with_source(error))?;
        Ok((uri, self.body.as_ref().map_or_else(Vec::new, |body| body.to_string().into_bytes())))
    }

    /// Returns true if a server may want the password of the user: the token of a device is not enough.
    pub fn needs_password(&self) -> bool {
        let path = self.path.split('?').next().unwrap_or_default();
        lookup::find(&self.method, path).is_ok_and(|found| found.endpoint.access.needs_password())
    }
}

/// Returns the description of all endpoints. It is made once, because strangers can ask for it.
fn document(_: &ApiCall) -> Outcome {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| openapi::document(ENDPOINTS).to_string().into());
    Ok(Reply::document(TEXT.clone()))
}

/// Shows the same as a page.
fn docs(_: &ApiCall) -> Outcome {
    static TEXT: LazyLock<Bytes> = LazyLock::new(|| docs_page::render(&openapi::document(ENDPOINTS)).into());
    Ok(Reply::page(TEXT.clone()))
}
