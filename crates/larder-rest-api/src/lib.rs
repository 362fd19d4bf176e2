//! Serves Larder's REST API, which applications and commands use to manage a server's users,
//! projects and files.
//!
//! There are two entry points, which share the same handlers. [`Rest`] serves requests over HTTP
//! once `larder-server` has authenticated them. [`RestCall`] executes a call in-process, for
//! commands that run on the server's machine. Either way, the endpoint is looked up in a table, and
//! its access rule is checked before its handler runs.
//!
//! Start reading at the `table` module, which lists every endpoint. The other modules are:
//!
//! - `endpoint` defines what an endpoint is, `access` who may call it, and `lookup` matches a
//!   request to one.
//! - `people`, `projects`, `files`, `sync`, `transfers` and `uploads` contain the handlers. Most
//!   handlers are blocking functions that know nothing about HTTP or sockets: they take an
//!   `ApiCall` from `call`, and return a `Reply` from `reply`. Handlers that stream a large body
//!   take a `StreamedCall` from `streamed`, and `append_locks` serializes their appends to an
//!   upload.
//! - `create`, `conditional_update` and `page` provide idempotent creation, conditional updates and
//!   pagination.
//! - `guests` describes and lists what a share link opens.
//! - `rooms` contains the endpoints, WebSocket and content relay for rooms.
//! - `events` reads and formats project events, and `values` has types that many responses share.
//! - `jobs` lets slow changes continue in the background.
//! - `server` provides public information about the server, and its health for admins.
//! - `openapi` and `docs_page` document the endpoints and their `parameters`, and `known_query`
//!   rejects unknown parameters.
//!
//! Types that devices and commands also use are in `larder-rest-proto`. Devices sync through a
//! separate protocol, which `larder-device-api` serves. See also `docs/design/api.md`.
//!
//! # Example
//!
//! List a user's projects in-process, without HTTP:
//!
//! ```
//! use larder_rest_api::RestCall;
//! use larder_services::{Caller, Services};
//! use std::sync::Arc;
//!
//! fn print_projects(services: &Arc<Services>, caller: Caller) -> larder_core::Result<()> {
//!     let call = RestCall { method: "GET".into(), path: "/api/projects".into(), body: None };
//!     let page = call.run(services, caller)?;
//!     println!("{}", page["items"]);
//!     Ok(())
//! }
//! ```

#![warn(unreachable_pub)]

mod access;
mod append_locks;
mod call;
mod conditional_update;
mod create;
mod docs_page;
mod endpoint;
mod events;
mod files;
#[cfg(fuzzing)]
pub mod fuzzing;
mod guests;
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

pub use call::RoomToken;
pub use files::archives::ArchiveSelection;
pub use files::drive_call::MountUser;
pub use files::past::requested_state;
pub use lookup::{carries_files, is_rest_path, takes_password};
pub use people::identities::PROVIDER_LOGIN_PATH;
pub use people::sessions::Login;
pub use uploads::{FormEvent, IncomingPart, Multipart, receive_part};
pub use values::health::{
    ActivitySample, HealthReport, HealthSource, ScrubSummary, describe_space,
};
pub use values::problems::{ProblemCode, ServerProblem};
pub use values::user_limits::{UserLimitsHandle, account_exists, prune_deleted_limits};

use access::AccessRule;
use bytes::Bytes;
use call::{ApiCall, EarlierSecrets};
use endpoint::{Endpoint, Handler, ResponseKind};
use files::drive_call::{self, DriveCall};
use futures_util::future::BoxFuture;
use http::header::{ACCEPT_ENCODING, AUTHORIZATION, HeaderValue};
use http::{Method, Request, Response, Uri, request};
use http_body::Body as _;
use larder_api_common::{
    Api, AuthError, Body, Failure, Incoming, Query, SessionCookie, UnauthenticatedClient, response,
};
use larder_core::Error;
use larder_drive::{Actor, Drive};
use larder_http::{Coding, UserQueue};
use larder_rooms::{RoomLimits, Rooms};
use larder_services::{Caller, ProjectAction, Services};
use lookup::EndpointMatch;
use reply::{HandlerResult, Reply};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::sync::{Arc, LazyLock};
use streamed::StreamedCall;
use table::ENDPOINTS;

/// The header that overrides the request method, for clients behind a proxy that only passes GET
/// and POST. Source: tus 1.0, X-HTTP-Method-Override.
const METHOD_OVERRIDE: &str = "x-http-method-override";

/// Checks that the endpoint at this path supports every parameter in `query`.
///
/// # Errors
/// Errors from [`lookup::find`], and 400 for an unknown parameter.
fn check_query(method: &str, path: &str, query: &Query<'_>) -> Result<(), Failure> {
    known_query::check(lookup::find(method, path)?.endpoint, query)
}

/// Validates a call's query parameters, and authorizes its caller.
///
/// # Errors
/// 400 for an unknown parameter, and errors from [`Endpoint::authorize`].
fn validate_and_authorize(endpoint: &Endpoint, call: &ApiCall) -> Result<(), Failure> {
    known_query::check(endpoint, &call.query()?)?;
    endpoint.authorize(call)
}

/// A callback that returns the URL at which other machines currently reach the server, if they can.
#[derive(Clone)]
pub struct NetworkUrlSource(pub Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl std::fmt::Debug for NetworkUrlSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("NetworkUrlSource")
    }
}

/// The dependencies and settings that the daemon supplies to the REST API.
#[derive(Clone, Debug, Default)]
pub struct RestDeps {
    /// Access to per-user bandwidth limits. `None` if the process does not enforce any.
    pub user_limiter: Option<UserLimitsHandle>,
    /// The source of health reports. `None` if the process does not monitor its health.
    pub health: Option<HealthSource>,
    /// The source of the URL for other machines. `None` if the process is not listening.
    pub network_url: Option<NetworkUrlSource>,
    /// Limits for rooms.
    pub rooms: RoomLimits,
}

/// Serves the REST API over HTTP. Clones share all state.
#[derive(Clone)]
pub struct Rest {
    state: Arc<RestState>,
}

struct RestState {
    api: Api,
    deps: RestDeps,
    /// The requests that are currently appending to uploads.
    append_locks: Arc<append_locks::AppendLocks>,
    /// The archives that can be downloaded.
    archives: files::archives::Archives,
    /// Background jobs.
    jobs: jobs::Jobs,
    /// The cache of event pages that members share.
    pages: events::PageCache,
    rooms: rooms::RoomService,
}

impl Rest {
    /// Creates the REST API on top of `api`, the state that it shares with the device API.
    pub fn new(api: Api, deps: RestDeps) -> Self {
        let state = Arc::new(RestState {
            rooms: rooms::RoomService::new(&api, deps.rooms.clone()),
            api,
            deps,
            append_locks: Arc::default(),
            archives: Default::default(),
            jobs: Default::default(),
            pages: Default::default(),
        });
        Self { state }
    }

    /// Returns the server's rooms.
    pub fn rooms(&self) -> &Arc<Rooms> {
        &self.state.rooms.registry
    }

    /// Returns the files selected for an archive, or `None` if the ID is unknown or has expired.
    pub fn archive(&self, id: &str) -> Option<ArchiveSelection> {
        self.state.archives.find(id)
    }

    /// Handles a request. `caller` is the result of authenticating it. Must be polled on a tokio
    /// runtime.
    ///
    /// The future is boxed so that the compiler generates its code once, rather than in every crate
    /// that awaits it.
    ///
    /// # Cancel safety
    /// Dropping the future aborts reads. A write that is still waiting for a thread never starts,
    /// and one that has started runs to completion.
    pub fn handle(
        &self,
        request: Request<Incoming>,
        caller: Result<Caller, AuthError>,
    ) -> BoxFuture<'_, Response<Body>> {
        let (head, body) = request.into_parts();
        Box::pin(async move {
            let is_guest = caller.as_ref().is_ok_and(|caller| caller.link().is_some());
            // Only reads count, because a wrong password is an unknown caller too.
            let has_session_ended = matches!(caller, Err(AuthError::Unknown))
                && head.method == Method::GET
                && has_only_cookie(&head);

            let mut response = match self.respond(&head, body, caller).await {
                Ok(response) => response,
                Err(failure) if is_guest => failure.for_guests().into_logged_response(&head),
                Err(failure) => failure.into_logged_response(&head),
            };
            if has_session_ended {
                reply::clear_browser_cache(response.headers_mut());
            }
            response
        })
    }

    /// Matches a request to its endpoint and builds the call, which is not yet authorized and has
    /// no body.
    fn build_call(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<(&'static Endpoint, ApiCall), Failure> {
        let EndpointMatch { endpoint, params } =
            lookup::find(effective_method(head), head.uri.path())?;

        let callers = self.state.api.services().callers();
        let caller = match caller {
            Ok(caller)
                if !endpoint.is_open_before_enrollment && callers.must_enroll(&caller)? =>
            {
                Err(AuthError::NeedsEnrollment)
            }
            caller => caller,
        };

        // A client whose credentials were rejected does not count as anonymous. Otherwise, a user
        // with a wrong password or an expired session could sign up for a second account when
        // accepting an invitation.
        let is_anonymous = !head.headers.contains_key(AUTHORIZATION)
            && head.extensions.get::<SessionCookie>().is_none();
        let is_room_endpoint = matches!(
            endpoint.access,
            AccessRule::Participant | AccessRule::RoomCreator
        );
        let caller = match caller {
            Ok(caller) => Some(caller),
            // Even endpoints that allow anonymous clients reject cross-site requests and
            // rate-limited clients.
            Err(rejection @ (AuthError::NeedsCsrfToken | AuthError::RateLimited(_))) => {
                return Err(Failure::from_auth_error(
                    rejection,
                    endpoint.access.credentials(),
                ));
            }
            Err(_) if endpoint.access == AccessRule::Public => None,
            // A room token can take the place of a login. `authorize` checks the token.
            Err(_) if is_room_endpoint && !head.headers.contains_key(AUTHORIZATION) => None,
            Err(_) if endpoint.access == AccessRule::Invitee && is_anonymous => None,
            Err(rejection) => {
                return Err(Failure::from_auth_error(
                    rejection,
                    endpoint.access.credentials(),
                ));
            }
        };

        let uri = head.uri.clone();
        let client = head
            .extensions
            .get::<UnauthenticatedClient>()
            .map(|client| client.0.clone());
        let call = ApiCall {
            services: self.state.api.services().clone(),
            api: Some(self.clone()),
            caller,
            client,
            earlier_secrets: EarlierSecrets::from_request(head),
            room_token: head.extensions.get().cloned(),
            uri,
            params,
            body: Vec::new(),
            idempotent: None,
        };
        Ok((endpoint, call))
    }

    /// Authorizes the call, reads its body, and runs its handler.
    async fn respond(
        &self,
        head: &request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        let (endpoint, call) = self.build_call(head, caller)?;
        let queue = match &call.caller {
            // The server attaches a separate queue to the requests of share link guests, so that
            // users never wait behind guests.
            Some(caller) => match head.extensions.get::<UserQueue>() {
                Some(queue) => queue.clone(),
                None => self.state.api.queue(caller),
            },
            None => {
                // Anonymous clients share one unnamed queue, unless they have joined a room.
                let name = access::participant(&call).map(|participant| participant.queue_name());
                self.state.api.pool().queue(&name.unwrap_or_default())
            }
        };

        // Authorize first, so that an unauthorized client cannot make the server read a body.
        let authorize = move || validate_and_authorize(endpoint, &call).map(|()| call);
        let mut call = queue.call(authorize).await?;

        if matches!(endpoint.returns, ResponseKind::Socket) {
            if endpoint.access == AccessRule::Participant {
                return rooms::socket::open(call, queue, head);
            }
            return files::follow(call, &queue, head).await;
        }

        let memory_bytes = match endpoint.handler {
            Handler::Buffered(_) => endpoint.memory_bytes,
            Handler::Streamed(_) => endpoint.memory_bytes.min(response::max_length(&body)),
        };
        let reservation = if memory_bytes > 0 {
            Some(queue.reserve(memory_bytes).await?)
        } else {
            None
        };

        let run = match endpoint.handler {
            Handler::Buffered(run) => run,
            Handler::Streamed(run) => {
                if endpoint.accepts_idempotency_key() {
                    let content = streamed::idempotency_content(head);
                    call.idempotent =
                        call.idempotent_request(endpoint.method, &head.headers, &content)?;
                }
                let streamed = StreamedCall {
                    call: Arc::new(call),
                    method: head.method.clone(),
                    headers: head.headers.clone(),
                    body,
                    queue,
                    append_locks: self.state.append_locks.clone(),
                    _reservation: reservation,
                };
                return run(streamed).await;
            }
        };

        if endpoint.takes.is_some() && !body.is_end_stream() {
            call.body =
                response::read_body(&head.headers, body, response::JSON, endpoint.max_body_bytes)
                    .await?;
        }
        // A retry with the same idempotency key must repeat the query as well as the body, because
        // the query can affect the result. For example, it holds the destination of a restore.
        let with_query = head
            .uri
            .query()
            .map(|query| [query.as_bytes(), b"\n", &call.body[..]].concat());
        let content = with_query.as_deref().unwrap_or(&call.body);
        call.idempotent = call.idempotent_request(endpoint.method, &head.headers, content)?;

        if endpoint.can_run_as_job && jobs::prefers_async(&head.headers) {
            let job = jobs::JobRequest {
                call,
                run,
                queue,
                reservation,
            };
            return job.start(head).await;
        }

        let codings = head
            .headers
            .get_all(ACCEPT_ENCODING)
            .iter()
            .map(HeaderValue::as_bytes);
        let coding = Coding::negotiate(codings);
        let run = move || Ok::<Reply, Failure>(run(&call)?.compressed(coding)?);
        let reply = if head.method.is_safe() {
            queue.call(run).await?
        } else {
            queue.call_checked(run).await?
        };
        Ok(response::with_reservation(
            reply.into_response(),
            reservation,
        ))
    }
}

/// Returns a request's method, taking `X-HTTP-Method-Override` into account.
fn effective_method(head: &request::Parts) -> &str {
    if head.method == Method::POST
        && let Some(header) = head.headers.get(METHOD_OVERRIDE)
        && let Ok(method) = header.to_str()
    {
        return method;
    }
    head.method.as_str()
}

/// A REST API call made by a command, either over HTTP or in-process on the server's machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestCall {
    /// The HTTP method, such as `POST`.
    pub method: String,
    /// The URL's path, including the query.
    pub path: String,
    /// The JSON body, if any.
    pub body: Option<Value>,
}

impl RestCall {
    /// Executes the call in-process on behalf of `caller`, and returns the JSON response, or `null`
    /// if it has no body. This blocks the calling thread.
    ///
    /// # Errors
    /// The error kind that corresponds to the status that the same request would get over HTTP.
    /// `Unsupported` if the endpoint streams its body.
    pub fn run(&self, services: &Arc<Services>, caller: Caller) -> larder_core::Result<Value> {
        let (uri, body) = self.encode()?;
        let EndpointMatch { endpoint, params } = lookup::find(&self.method, uri.path())?;
        let services = services.clone();
        let call = ApiCall {
            services,
            api: None,
            caller: Some(caller),
            client: None,
            earlier_secrets: EarlierSecrets::default(),
            room_token: None,
            uri,
            params,
            body,
            idempotent: None,
        };
        validate_and_authorize(endpoint, &call)?;
        match endpoint.handler {
            Handler::Buffered(run) => run(&call)?.value(),
            Handler::Streamed(_) => Err(Error::unsupported("this call needs an HTTP connection")),
        }
    }

    /// Executes the call directly on `drive`, regardless of which project the call names. `actor`
    /// must be the drive's owner. If `mount_user` is given, the call is limited to what that user
    /// may do.
    ///
    /// # Errors
    /// `Unsupported` if the call needs more than a drive.
    pub fn run_on_drive(
        &self,
        drive: &Drive,
        actor: Actor,
        mount_user: Option<MountUser<'_>>,
        has_link: &larder_drive::HasLink<'_>,
    ) -> larder_core::Result<Value> {
        let (uri, body) = self.encode()?;
        let endpoint = lookup::find(&self.method, uri.path())?.endpoint;
        let run = endpoint
            .on_drive
            .ok_or_else(|| Error::unsupported("this call needs a server"))?;

        let is_read_or_write = matches!(
            endpoint.access,
            AccessRule::Project(ProjectAction::Read | ProjectAction::Write)
        );
        if mount_user.is_some() && !is_read_or_write {
            return Err(drive_call::requires_root_error(
                "only the owner of the drive may do that",
            ));
        }

        run(&DriveCall {
            uri: &uri,
            body: &body,
            drive,
            actor,
            member: None,
            mount_user,
            has_link: Box::new(has_link),
        })?
        .value()
    }

    /// Returns the URL and the body, as they would arrive over HTTP.
    fn encode(&self) -> larder_core::Result<(Uri, Vec<u8>)> {
        let uri = self
            .path
            .parse::<Uri>()
            .map_err(|error| Error::invalid("invalid path").with_source(error))?;
        let body = match &self.body {
            Some(json) => json.to_string().into_bytes(),
            None => Vec::new(),
        };
        Ok((uri, body))
    }

    /// Returns true if a device token may not be sufficient for this call, so that the server may
    /// require the user's password.
    pub fn needs_password(&self) -> bool {
        let path = self.path.split('?').next().unwrap_or_default();
        lookup::find(&self.method, path).is_ok_and(|found| found.endpoint.access.needs_password())
    }
}

/// Returns the OpenAPI document. It is generated only once, because anonymous clients can request
/// it.
fn document(_: &ApiCall) -> HandlerResult {
    static TEXT: LazyLock<Bytes> =
        LazyLock::new(|| openapi::document(ENDPOINTS).to_string().into());
    Ok(Reply::document(TEXT.clone()))
}

/// Returns the API documentation as an HTML page.
fn docs(_: &ApiCall) -> HandlerResult {
    static TEXT: LazyLock<Bytes> =
        LazyLock::new(|| docs_page::render(&openapi::document(ENDPOINTS)).into());
    Ok(Reply::page(TEXT.clone()))
}

/// Returns true if a session cookie is the request's only credential.
fn has_only_cookie(head: &request::Parts) -> bool {
    head.extensions.get::<SessionCookie>().is_some() && !head.headers.contains_key(AUTHORIZATION)
}
