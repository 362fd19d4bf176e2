//! Serves the device protocol, the HTTP API through which devices mirror a project.
//!
//! The protocol is specified in `PROTOCOL.md` in `larder-device-proto`, and a test in
//! `larder-server` replays the examples from that document.
//!
//! This crate is an adapter that translates requests into calls on a [`larder_drive::Drive`]. Its
//! entry point is [`DeviceApi`], which wraps the [`larder_api_common::Api`] that it shares with the
//! REST API. `larder-server` authenticates each request and then passes it to
//! [`DeviceApi::handle`]. The only state kept between requests is a count of recently granted ID
//! ranges, and a cache of chunk lists that can be rebuilt.
//!
//! Start reading at the `route` module, which lists the endpoints. Devices pull through `tree`,
//! `changes`, `chunks` and `notifications`, and push through `upload` and `commits`.
//!
//! # Example
//!
//! Handle a request whose caller has already been authenticated:
//!
//! ```
//! use http::{Request, Response};
//! use larder_api_common::{Api, Body, Incoming};
//! use larder_device_api::DeviceApi;
//! use larder_services::Caller;
//!
//! async fn serve(api: Api, request: Request<Incoming>, caller: Caller) -> Response<Body> {
//!     // A real server creates this once, and clones it for each connection.
//!     let devices = DeviceApi::new(api);
//!     devices.handle(request, Ok(caller)).await
//! }
//! ```

#![warn(unreachable_pub)]

mod changes;
mod channels;
mod check;
mod chunk_lists;
mod chunks;
mod commits;
mod conflict_authors;
mod content_check;
mod describe;
mod frames;
#[cfg(fuzzing)]
pub mod fuzzing;
mod hosts;
mod ignored;
mod locks;
mod moves;
mod notifications;
mod ranges;
mod route;
mod rules;
mod shared_commit;
mod states;
mod too_old;
mod tree;
mod upload;

use chunk_lists::ChunkListCache;
use futures_util::future::BoxFuture;
use hosts::ServedFrom;
use http::{Request, Response, StatusCode, request};
use larder_api_common::{
    AcceptedCredentials, Api, AuthError, Body, Failure, Incoming, ProjectAccess, Query, response,
};
use larder_device_proto::{WireDrive, WireLimits};
use larder_drive::Audience;
use larder_services::{Caller, Credentials, ProjectAction};
use notifications::all_projects;
use ranges::RangeQuotas;
use route::Route;
use std::ops::Deref;
use std::sync::Arc;
use tokio::sync::watch;

/// The path of the endpoint that describes the drive.
const DRIVE_PATH: &str = "/api/v1/drive";
/// Keeps the identifiers of accounts apart from everything else that the drive's key encrypts.
const ACCOUNT_CONTEXT: &str = "account of a device";

/// Serves a server's projects to devices. Clones share all state.
#[derive(Clone)]
pub struct DeviceApi {
    api: Api,
    /// Shared across projects, because identical content has the same chunks everywhere.
    chunk_lists: Arc<ChunkListCache>,
    range_quotas: Arc<RangeQuotas>,
    limits: Option<Arc<dyn DeviceLimits>>,
    addresses: AddressSource,
}

/// Returns where and how devices may currently reach the server. The account is left empty.
pub type AddressSource = Arc<dyn Fn() -> WireDrive + Send + Sync>;

/// The bandwidth limits of devices, which the server passes on so that they also apply between
/// peers.
pub trait DeviceLimits: Send + Sync {
    /// Returns the limits that currently apply to a device of `user`. Must not block.
    fn current(&self, user: &str, device: &str) -> WireLimits;

    /// Returns a receiver that is notified whenever any limit may have changed.
    fn changes(&self) -> watch::Receiver<()>;
}

/// Waits until the bandwidth limits may have changed.
async fn limits_changed(changes: Option<&mut watch::Receiver<()>>) {
    match changes {
        // Cannot fail, because the stream keeps the sender alive.
        Some(changes) => {
            let _ = changes.changed().await;
        }
        None => std::future::pending().await,
    }
}

/// The context of one request.
pub(crate) struct Service {
    /// The project that the request is about.
    project: Arc<ProjectAccess>,
    project_id: String,
    chunk_lists: Arc<ChunkListCache>,
    limits: Option<Arc<dyn DeviceLimits>>,
    /// Which usage figures the caller sees.
    usage_scope: Audience,
    /// True if the client accepts compressed listings.
    accepts_zstd: bool,
}

impl Deref for Service {
    type Target = ProjectAccess;

    fn deref(&self) -> &ProjectAccess {
        &self.project
    }
}

/// Returns the ID of the caller's device, which is empty for the operator.
fn device_id(caller: &Caller) -> &str {
    caller.token().map_or("", |token| &token.id)
}

impl DeviceApi {
    /// Creates the device API on top of the state that both APIs share.
    pub fn new(api: Api) -> Self {
        Self {
            api,
            chunk_lists: Arc::default(),
            range_quotas: Arc::default(),
            limits: None,
            addresses: Arc::new(WireDrive::default),
        }
    }

    /// Sets the addresses that devices are told about. By default, there are none.
    pub fn with_addresses(self, addresses: AddressSource) -> Self {
        Self { addresses, ..self }
    }

    /// Sets the limits that devices are told to apply. By default, there are none.
    pub fn with_limits(self, limits: Arc<dyn DeviceLimits>) -> Self {
        Self {
            limits: Some(limits),
            ..self
        }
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
            self.dispatch(&head, body, caller)
                .await
                .unwrap_or_else(|failure| failure.into_logged_response(&head))
        })
    }

    async fn dispatch(
        &self,
        head: &request::Parts,
        body: Incoming,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        match head.uri.path() {
            channels::PATH => return self.open_channels(head, caller),
            DRIVE_PATH => return self.describe_drive(head, caller).await,
            all_projects::PATH => {
                route::check_method("GET", &head.method)?;
                let caller = check_credentials(caller, AcceptedCredentials::Token)?;
                return all_projects::open(&self.api, self.limits.clone(), caller, head).await;
            }
            check::PATH => {
                Route::Tree.check_method(&head.method)?;
                let caller = check_credentials(caller, AcceptedCredentials::Token)?;
                return check::check(&self.api, caller, head, body).await;
            }
            path if too_old::is_retired_path(path) => {
                if let Ok(caller) = &caller {
                    too_old::record(&self.api, caller);
                }
                return Ok(too_old::response());
            }
            _ => {}
        }

        let (route, caller, service) = self.authorize(head, caller).await?;
        let is_push = matches!(route, Route::UploadChunks | Route::Commits);
        let outdated = self.api.services().outdated_devices();
        if head
            .headers
            .contains_key(larder_device_proto::VERSION_HEADER)
        {
            outdated.remove(device_id(&caller));
        } else if is_push && outdated.contains(device_id(&caller)) {
            return Ok(too_old::response());
        }

        let service = Arc::new(service);
        let bytes = route.memory_bytes(response::max_length(&body));
        let reservation = if bytes > 0 {
            Some(service.queue.reserve(bytes).await?)
        } else {
            None
        };

        let query = Query::from_uri(&head.uri)?;
        let result = match route {
            Route::Rules(id) => {
                let update = rules::read_update(head, body).await?;
                rules::get_or_update(service, caller, id, update).await
            }
            Route::Project => tree::project(service).await,
            Route::Node(id) => tree::node(service, id).await,
            Route::Entries(id) => tree::entries(service, id, &query).await,
            Route::Tree => tree::subtrees(service, head, body, &query).await,
            Route::Lookup(id) => tree::lookup(service, id, &query).await,
            Route::States => states::states(service, head, body).await,
            Route::Departures => moves::departures(service, caller, head, body).await,
            Route::Linked => tree::linked(service, head, body).await,
            Route::Move => moves::move_out(service, caller, head, body).await,
            Route::Copies => moves::follow_copies(service, caller, head, body).await,
            Route::Chunks(id) => {
                chunks::send_batch(service, chunks::read_wanted(id, head, body).await?).await
            }
            Route::Chunk(id, chunk) => chunks::send_chunk(service, id, chunk, head).await,
            Route::FileChunks => chunks::send_file_chunks(service, head, body).await,
            Route::Changes => changes::changes(service, caller, &query).await,
            Route::Locks => locks::replace(service, caller, head, body).await,
            Route::MissingChunks => upload::missing(service, head, body).await,
            Route::UploadChunks => upload::store(service, head, body, query.growth_bytes()?).await,
            Route::Commits => commits::push(service, caller, head, body).await,
            Route::RegisterHosted => hosts::register(service, caller, head, body).await,
            Route::HostedOnly => tree::hosted_only(service, head, body).await,
            Route::HostSocket => {
                hosts::open(service, caller, head, ServedFrom::HostedContent).await
            }
            Route::Peers => hosts::open(service, caller, head, ServedFrom::Cache).await,
            Route::Ranges => {
                ranges::read_request(head, body).await?;
                ranges::grant(service, self.range_quotas.clone(), caller).await
            }
        };

        result.map(|response| response::with_reservation(response, reservation))
    }

    /// Returns the identity and the addresses of the drive.
    async fn describe_drive(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        Route::Project.check_method(&head.method)?;
        let caller = check_credentials(caller, AcceptedCredentials::Token)?;
        // A token for one project may be in other hands.
        caller.require_all_projects()?;

        let services = self.api.services().clone();
        let addresses = self.addresses.clone();
        let queue = self.api.queue(&caller);
        let describe = move || -> larder_core::Result<WireDrive> {
            let name = services.accounts().unique_name(&caller.user)?;
            let account = services.cipher()?.encrypt(ACCOUNT_CONTEXT, name.as_bytes());
            Ok(WireDrive {
                account,
                ..addresses()
            })
        };
        Ok(response::json(StatusCode::OK, &queue.call(describe).await?))
    }

    /// Opens the connection for a device's channels, which belongs to no project.
    fn open_channels(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<Response<Body>, Failure> {
        route::check_method("GET", &head.method)?;
        let caller = check_credentials(caller, AcceptedCredentials::Token)?;

        let this = self.clone();
        let handler: channels::Handler = Box::new(move |request, caller| {
            let this = this.clone();
            Box::pin(async move { this.handle(request, Ok(caller)).await.status() })
        });
        channels::open(&self.api, caller, head, handler)
    }

    /// Parses the route and checks that the caller may use it.
    async fn authorize(
        &self,
        head: &request::Parts,
        caller: Result<Caller, AuthError>,
    ) -> Result<(Route, Caller, Service), Failure> {
        let (route, project) = Route::parse(head.uri.path())?;
        let accepted = match route {
            Route::Rules(_) => AcceptedCredentials::Either,
            _ => AcceptedCredentials::Token,
        };
        route.check_method(&head.method)?;

        let caller = check_credentials(caller, accepted)?;

        let action = route.action();
        let changes_rules = matches!(route, Route::Rules(_)) && !head.method.is_safe();
        if changes_rules {
            caller.require_self_management()?;
        }
        // Only `Route::Rules` has no action. Any member may set the rules of their devices.
        let action = action.unwrap_or(ProjectAction::Read);
        let handle = self.api.enter(&caller, &project, action).await?;

        let service = Service {
            project: Arc::new(self.api.access(&caller, &handle, action).await?),
            project_id: handle.id.clone(),
            chunk_lists: self.chunk_lists.clone(),
            limits: self.limits.clone(),
            usage_scope: handle.usage_audience,
            accepts_zstd: response::accepts_zstd(&head.headers),
        };
        Ok((route, caller, service))
    }
}

/// Returns the caller if it has authenticated with one of the `accepted` credentials.
fn check_credentials(
    caller: Result<Caller, AuthError>,
    accepted: AcceptedCredentials,
) -> Result<Caller, Failure> {
    let caller = caller.map_err(|rejection| Failure::from_auth_error(rejection, accepted))?;
    let is_accepted = match &caller.credentials {
        Credentials::Password(_) | Credentials::Session(_) => {
            accepted == AcceptedCredentials::Either
        }
        Credentials::Token(_) | Credentials::Operator => true,
        Credentials::Link(_) => false,
    };
    if !is_accepted {
        return Err(Failure::from_auth_error(AuthError::Unknown, accepted));
    }
    Ok(caller)
}
