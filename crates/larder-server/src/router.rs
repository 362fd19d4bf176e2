//! Checks each request, authenticates it as its `Route` requires, and passes it to WebDAV, the REST
//! or device API, share links, or the other pages.

use super::auth::basic::Auth;
use super::auth::rate_limit::RateLimiter;
use super::auth::rejection::{Rejection, rejection_response};
use super::auth::{body, cookie, device_token, rooms, sender, session};
use super::connection_account::ConnectionAccount;
use super::connection_pool::PauseKind;
use super::counters::HttpCounters;
use super::dav_projects::{DavHandler, DavProjects};
use super::file_content;
use super::lease_gate::LeaseGate;
use super::nextcloud::direct::{DirectCaller, DirectUrls};
use super::nextcloud::uploads::ChunkedUploads;
use super::nextcloud::urls::{FilesRoot, UploadUrl};
use super::nextcloud::{auto_upload, misplaced, tus};
use super::proxy::Client;
use super::proxy::request_client::{REQUEST_ID, describe_client, new_request_id};
use super::request_body::RequestBody;
use super::request_guard::{self, RequestGuard};
use super::route::Route;
use super::shares::Shares;
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use larder_api_common::{
    AcceptedCredentials, Api, AuthError, BodyError, Failure, SessionCookie, UnauthenticatedClient,
    redact_secrets,
};
use larder_core::{Error, ErrorKind};
use larder_device_api::DeviceApi;
use larder_rest_api::{Rest, RoomToken, carries_files, takes_password};
use larder_rooms::Participant;
use larder_services::{Caller, ProjectNaming, ShareLink};
use larder_system::base_path::{BasePath, is_under};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tower_service::Service;
use tracing::{Instrument, Level, Span};

/// The challenge sent to web pages, which handle login themselves. It uses a scheme that browsers
/// do not know, because a known scheme would make them show their own password prompt.
const PAGE_CHALLENGE: HeaderValue = HeaderValue::from_static("Session realm=\"Larder\"");
/// The HSTS policy: 180 days, as Nextcloud's hardening guide recommends. It leaves out subdomains,
/// which may belong to other servers. Browsers ignore it until the certificate is trusted. Source:
/// RFC 6797 § 8.1.
const HSTS_POLICY: HeaderValue = HeaderValue::from_static("max-age=15552000");

/// Returns true if the client may pause this response for a long time. Only files and archives
/// qualify, which are the responses with Accept-Ranges. A large archive holds too much memory.
fn is_pausable_download(response: &Response) -> bool {
    let is_download = response.headers().contains_key(header::ACCEPT_RANGES);
    let extensions = response.extensions();
    is_download && extensions.get::<larder_dav::LargeArchive>().is_none()
}

/// All services of the HTTP server.
pub struct HttpService {
    /// Authenticates requests.
    pub auth: Arc<Auth>,
    /// Enforces request rate limits.
    pub rate_limiter: RateLimiter,
    /// WebDAV.
    pub dav: DavProjects,
    /// The threads and streams that all requests share.
    pub api: Api,
    /// The device API.
    pub devices: DeviceApi,
    /// The REST API.
    pub rest: Rest,
    /// The pages of share links.
    pub shares: Shares,
    /// The URLs from which the media players of Nextcloud apps stream files.
    pub direct_urls: Arc<DirectUrls>,
    /// All other pages.
    pub pages: Router,
    /// Checks that apply to every request.
    pub guard: Arc<RequestGuard>,
    /// Counts the requests.
    pub counters: Arc<HttpCounters>,
    /// The lease check that every response must pass, if this server is part of a cluster.
    pub gate: Option<Arc<LeaseGate>>,
}

impl HttpService {
    /// Handles a request from `peer`. Its traffic is charged to the user who sent it.
    pub(crate) async fn handle(
        &self,
        mut request: Request<RequestBody>,
        peer: IpAddr,
        connection: &Arc<ConnectionAccount>,
    ) -> Response {
        let started = Instant::now();
        let client = self.guard.prepare_request(&mut request, peer);
        connection.set_tunneled(self.guard.is_tunneled(&request, peer, client));
        let id = new_request_id();
        request.headers_mut().insert(REQUEST_ID, id.clone());
        rooms::add_api_prefix(&mut request);

        // These describe the URL that the client used, which classification may rewrite.
        let path = request.uri().path();
        let is_file_request = is_under(path, "/dav") || is_under(path, "/remote.php");
        let is_api = is_under(path, "/api");
        // Browsers omit the request mode over plain HTTP, so there the session cookie is the only
        // sign that a page is loading an image or opening a WebSocket.
        let is_from_page = request_guard::is_from_page(request.headers())
            || (is_api && cookie::has_plain_session(request.headers()));

        let method = request.method().clone();
        let span = tracing::debug_span!(
            "request",
            ?id,
            %method,
            path = &*redact_secrets(path),
            // The user is recorded after authentication.
            user = tracing::field::Empty,
        );

        let guard_result = request_guard::check(&request, client.proxy_count, &self.guard.hosts)
            .and_then(|()| self.guard.check_open(request.uri().path()));
        let mut response = match guard_result {
            Ok(()) => {
                // Pinned in place, because the future is about 3 KB and `instrument` and `await`
                // would each copy it.
                let pending = pin!(self.dispatch(request, client, connection));
                let pending = pending.instrument(span.clone());
                match &self.gate {
                    None => pending.await,
                    Some(gate) => Box::pin(gate.guard_response(pending, is_api)).await,
                }
            }
            Err((status, reason)) => {
                span.in_scope(|| tracing::debug!(reason, %peer, "request rejected"));
                request_guard::rejection_response((status, reason), is_api)
            }
        };

        let status = response.status();
        let headers = response.headers_mut();
        let is_rejection = status.is_client_error() || status.is_server_error();
        if is_file_request && is_rejection {
            // Needed if this layer rejected the request. Otherwise the WebDAV service has already
            // set these headers.
            larder_http::pages::harden_file(headers);
        }
        // Successful file responses keep their own security headers, which allow a browser to
        // display the file.
        if !is_file_request || is_rejection {
            larder_http::pages::harden(headers);
        }
        if is_from_page && status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, PAGE_CHALLENGE);
        }
        if self.guard.sends_hsts {
            headers.insert(header::STRICT_TRANSPORT_SECURITY, HSTS_POLICY);
        }
        headers.insert(REQUEST_ID, id);

        self.counters
            .record_response(method.as_str(), status.as_u16(), started.elapsed());
        span.in_scope(|| tracing::debug!(status = status.as_u16(), "answered"));
        response
    }

    /// Passes a request that the guard has accepted to the handler for its route.
    async fn dispatch(
        &self,
        mut request: Request<RequestBody>,
        client: Client,
        connection: &Arc<ConnectionAccount>,
    ) -> Response {
        connection.access.begin_request(client.address);
        connection.allow_pause(None);

        let route = Route::classify(
            &mut request,
            |id| self.rest.archive(id),
            |request| {
                self.direct_urls
                    .rewrite_request(request, client.address, self.auth.services())
            },
        );

        // The less common handlers are boxed, so that they do not enlarge every request's future.
        match route {
            Route::Dav => self.dav(request, client, connection, None).await,
            Route::RestDownload => {
                let response = self.dav(request, client, connection, None).await;
                file_content::adapt_response(response)
            }
            Route::Login => Box::pin(self.log_in(request, None, client, connection)).await,
            Route::Room(room) => Box::pin(self.room(request, &room, client, connection)).await,
            Route::GuestApi => {
                let base = BasePath::from_request(request.extensions()).to_owned();
                let response = Box::pin(self.guest_api(request, client, connection)).await;
                tus::with_location_prefix(response, &base)
            }
            Route::Api => {
                let base = BasePath::from_request(request.extensions()).to_owned();
                let response = self.api(request, client, connection).await;
                tus::with_location_prefix(response, &base)
            }
            Route::Share => Box::pin(self.share(request, client, connection)).await,
            Route::NextcloudDav(files) => {
                files.normalize_destination(request.headers_mut());
                Box::pin(self.dav(request, client, connection, Some(files))).await
            }
            Route::ChunkedUpload(target) => {
                Box::pin(self.chunked_upload(request, target, client, connection)).await
            }
            Route::TusCreation(rest_url) => {
                let server_url = self.guard.server_url(&request, client);
                *request.uri_mut() = rest_url;
                request.extensions_mut().insert(ProjectNaming::Nextcloud);
                let response = Box::pin(self.api(request, client, connection)).await;
                tus::with_location_prefix(response, &server_url)
            }
            Route::InvalidDirectUrl => match self.rate_limiter.count_anonymous(client) {
                Ok(()) => StatusCode::NOT_FOUND.into_response(),
                Err(rejection) => self.reject(&rejection, client.address),
            },
            Route::Page => self.page(request, client, connection).await,
        }
    }

    /// Passes a request to the pages, which authenticate their users themselves if they need to.
    async fn page(
        &self,
        mut request: Request<RequestBody>,
        client: Client,
        connection: &Arc<ConnectionAccount>,
    ) -> Response {
        if let Err(rejection) = self.rate_limiter.count_anonymous(client) {
            return self.reject(&rejection, client.address);
        }

        request.extensions_mut().insert(client);
        request.extensions_mut().insert(connection.clone());
        let Ok(response) = self.pages.clone().call(request).await;
        response
    }

    /// Handles a step of a Nextcloud client's chunked upload.
    async fn chunked_upload(
        &self,
        request: Request<RequestBody>,
        target: UploadUrl,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let caller = sender::caller(&self.auth, request.headers(), client.address).await;
        let caller = match self
            .admit_to_files(caller, request.headers(), client, connection)
            .await
        {
            Ok(caller) => Caller {
                client: Some(describe_client(client.address, request.headers())),
                ..caller.for_nextcloud()
            },
            Err(rejection) => return self.reject(&rejection, client.address),
        };

        connection.access.depend_on_caller(&caller);
        let base = BasePath::from_request(request.extensions()).to_owned();
        let uploads = ChunkedUploads {
            api: &self.api,
            dav: &self.dav,
            services: self.auth.services(),
            caller,
            access: &connection.access,
            base_path: &base,
        };
        uploads.response(target, request).await
    }

    /// Handles a WebDAV request. For a Nextcloud client, `files` is the URL prefix that it uses.
    async fn dav(
        &self,
        mut request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
        files: Option<FilesRoot>,
    ) -> Response {
        let address = client.address;
        // Sessions are accepted only for reads. Pages link to files, but make changes through the
        // API.
        let is_read = request_guard::is_read_only(request.method());
        let session = if is_read {
            self.session(&request, client)
        } else {
            None
        };
        let caller = match (request.extensions().get::<DirectCaller>(), session) {
            (Some(DirectCaller(caller)), _) => Ok(caller.clone()),
            (None, Some(caller)) => caller.and_then(|caller| self.auth.require_enrolled(caller)),
            (None, None) => sender::caller(&self.auth, request.headers(), address).await,
        };
        let caller = match self
            .admit_to_files(caller, request.headers(), client, connection)
            .await
        {
            Ok(caller) if files.is_some() => caller.for_nextcloud(),
            Ok(caller) => caller,
            Err(rejection) => return self.reject(&rejection, address),
        };

        if let Some(files) = &files {
            if !files.belongs_to(&caller.user) {
                return StatusCode::NOT_FOUND.into_response();
            }
            if auto_upload::is_from_phone(request.headers()) {
                let rewritten = Box::pin(auto_upload::rewrite_url(
                    &self.dav,
                    &caller,
                    files,
                    &mut request,
                ))
                .await;
                if let Err(error) = rewritten {
                    return larder_dav::error_response(error, request.method(), request.uri())
                        .map(Body::new);
                }
            }
            if let Some(path) = misplaced::written_path(files, &request)
                && let Some(rejection) =
                    Box::pin(misplaced::rejection(&self.dav, &caller, &path)).await
            {
                return rejection;
            }
        }

        let requested = match &files {
            Some(files) => self.dav.nextcloud_projects(&request, &files.prefix),
            None => self.dav.requested_projects(&request),
        };
        let handler = match files.as_ref().and_then(|files| files.history) {
            // Boxed to keep the future small for requests that never get here.
            Some(target) => {
                Box::pin(
                    self.dav
                        .history_handler(caller, target, requested.is_change),
                )
                .await
            }
            None => self.dav.handler(caller, requested).await,
        };
        let DavHandler {
            mut service,
            user,
            account_check,
        } = match handler {
            Ok(handler) => handler,
            Err(error) => return self.project_error_response(&error, address),
        };
        connection.access.depend_on(account_check.clone());

        // An upload of unknown length may come from a pipe, which can be silent for a long time.
        let is_streamed_put = request.method() == Method::PUT
            && request.headers().contains_key(header::TRANSFER_ENCODING);
        if is_streamed_put {
            connection.allow_pause(Some(PauseKind::User));
        }

        if let Some(files) = files {
            service = self.dav.for_nextcloud(&service, &files.prefix);
        }
        let service = service.with_base_path(BasePath::from_request(request.extensions()));
        let response = service
            .handle_with_check(request, user, account_check)
            .await
            .map(Body::new);

        if is_pausable_download(&response) {
            connection.allow_pause(Some(PauseKind::User));
        }
        response
    }

    /// Authenticates a request that has a session cookie and no other credentials.
    fn session<B>(
        &self,
        request: &Request<B>,
        client: Client,
    ) -> Option<Result<Caller, Rejection>> {
        session::caller(self.auth.services(), &self.guard, request, client)
    }

    /// Authenticates an API call by its session cookie or its Authorization header, and runs it.
    async fn api(
        &self,
        request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let caller = match self.session(&request, client) {
            Some(Ok(caller)) if takes_password(request.method().as_str(), request.uri().path()) => {
                return Box::pin(self.log_in(request, Some(caller), client, connection)).await;
            }
            Some(caller) => caller,
            None => sender::api_caller(&self.auth, request.headers(), client.address).await,
        };
        self.call_api(request, caller, client, connection).await
    }

    /// Handles a request for a room. Wrong codes are rate limited by address.
    async fn room(
        &self,
        mut request: Request<RequestBody>,
        room: &str,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        if room.contains('%') {
            // The ID is used here without decoding, so it must have only one spelling.
            return Failure::invalid("room_id", "must not be percent-encoded")
                .into_response()
                .map(Body::new);
        }

        let is_secure = self.guard.is_secure(client, request.headers());
        let token = rooms::token(&request, room, is_secure);
        let participant = token
            .as_ref()
            .and_then(|token| self.rest.rooms().find_by_token(room, &token.secret));
        if let Some(token) = token {
            request.extensions_mut().insert(token);
        }

        let attempt = if rooms::is_join(&request) {
            match self.auth.begin_room_attempt(client.address) {
                Ok(attempt) => Some(attempt),
                Err(rejection) => return self.reject_call(&rejection, client.address),
            }
        } else {
            None
        };

        let is_logged_in = request.headers().contains_key(header::AUTHORIZATION)
            || matches!(self.session(&request, client), Some(Ok(_)));
        let mut response = match participant {
            Some(participant) if !is_logged_in => {
                self.call_in_room(request, &participant, client, connection)
                    .await
            }
            _ => self.api(request, client, connection).await,
        };

        if let Some(attempt) = attempt {
            // A 404 counts as a wrong code. Any other attempt is refunded by reporting it as
            // `Busy`, because a success would mark the address as one that a user logged in from.
            let outcome = match response.status() {
                StatusCode::NOT_FOUND => Rejection::BadCredentials,
                _ => Rejection::Busy,
            };
            self.auth.finish_attempt::<()>(attempt, &Err(outcome));
        }
        if let Some(RoomToken { secret, .. }) = response.extensions_mut().remove() {
            response.headers_mut().append(
                header::SET_COOKIE,
                cookie::set_room(room, &secret, is_secure),
            );
        }
        response
    }

    /// Forwards a request whose only credential is a participant's token. It is rate limited like a
    /// user rather than an anonymous client.
    async fn call_in_room(
        &self,
        mut request: Request<RequestBody>,
        participant: &Participant,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let (account, check) = participant.account();
        let charged = match participant.user() {
            Some(user) => connection.charge_to(user, None),
            None => connection.charge_to_guest(account, client.address),
        };
        let rate_check = match charged {
            Ok(()) => self.limit_call_rate(account, request.uri().path()).await,
            Err(rejection) => Err(rejection),
        };
        if let Err(rejection) = rate_check {
            return self.reject_call(&rejection, client.address);
        }

        connection.access.depend_on(check.clone());
        let client_info = UnauthenticatedClient(describe_client(client.address, request.headers()));
        request.extensions_mut().insert(client_info);
        self.rest
            .handle(
                request.map(larder_api_common::incoming),
                Err(AuthError::Unknown),
            )
            .await
            .map(Body::new)
    }

    /// Applies the user's rate limit to an API call. A call that carries files waits if it is over
    /// the limit, and any other call is rejected.
    async fn limit_call_rate(&self, user: &str, path: &str) -> Result<(), Rejection> {
        if carries_files(path) {
            self.rate_limiter.throttle_user_files(user).await
        } else {
            self.rate_limiter.count_user(user)
        }
    }

    /// Returns the problem document for a call that is rejected before it reaches the API.
    fn reject_call(&self, rejection: &Rejection, address: IpAddr) -> Response {
        self.record_rejection(rejection, address);
        let failure = Failure::from_auth_error(
            device_token::rejection(rejection),
            AcceptedCredentials::Either,
        );
        failure.into_response().map(Body::new)
    }

    /// Handles a request with credentials in its body: either a login, or a change that requires
    /// reauthentication within a `session`.
    async fn log_in(
        &self,
        request: Request<RequestBody>,
        session: Option<Caller>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let (request, caller) = body::caller(&self.auth, request, session, client.address).await;
        self.call_api(request, caller, client, connection).await
    }

    /// Passes a request of `caller` to the API.
    async fn call_api<B>(
        &self,
        mut request: Request<B>,
        caller: Result<Caller, Rejection>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let headers = request.headers();
        let is_secure = self.guard.is_secure(client, headers);

        // The REST API checks enrollment for each endpoint.
        let is_rest = larder_rest_api::is_rest_path(request.uri().path());
        let caller = match caller {
            Ok(caller) if !is_rest => self.auth.require_enrolled(caller),
            caller => caller,
        };

        let auth_result = match caller {
            Ok(caller) => {
                let caller = Caller {
                    client: Some(describe_client(client.address, headers)),
                    naming: request.extensions().get().copied().unwrap_or_default(),
                    ..caller
                };
                let rate_check = match self.admit(&caller, headers, client.address, connection) {
                    Ok(()) => {
                        self.limit_call_rate(&caller.user, request.uri().path())
                            .await
                    }
                    Err(rejection) => Err(rejection),
                };
                rate_check.map(|()| caller)
            }
            Err(rejection) => match self.rate_limiter.count_anonymous(client) {
                Ok(()) => Err(rejection),
                Err(rate_limited) => Err(rate_limited),
            },
        };

        let secret = cookie::secret(headers, is_secure).map(str::to_owned);
        // A rejected caller still reaches the API, because some endpoints are public.
        let auth_result = match auth_result {
            Ok(caller) => {
                connection.access.depend_on_caller(&caller);
                Ok(caller)
            }
            Err(rejection) => {
                self.record_rejection(&rejection, client.address);
                let client_info = UnauthenticatedClient(describe_client(client.address, headers));
                request.extensions_mut().insert(client_info);
                Err(device_token::rejection(&rejection))
            }
        };
        if let Some(secret) = secret {
            request.extensions_mut().insert(SessionCookie(Some(secret)));
        }

        let request = request.map(larder_api_common::incoming);
        let response = if is_rest {
            self.rest.handle(request, auth_result)
        } else {
            self.devices.handle(request, auth_result)
        };
        let mut response = response.await.map(Body::new);

        if let Some(SessionCookie(secret)) = response.extensions_mut().remove() {
            let cookie = cookie::set(secret.as_deref(), is_secure);
            response.headers_mut().insert(header::SET_COOKIE, cookie);
        }
        response
    }

    /// Handles a request for a share link.
    async fn share(
        &self,
        request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let link = self.shares.link(request.uri().path());
        if let Err(rejection) = self.count_guest_request(link.as_ref().ok(), client) {
            return self.reject(&rejection, client.address);
        }

        let response = self
            .shares
            .response(request, link, client, connection)
            .await;
        if is_pausable_download(&response) {
            connection.allow_pause(Some(PauseKind::Guest));
        }
        response
    }

    /// Handles a REST call from a guest of a share link.
    async fn guest_api(
        &self,
        request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let link = self.shares.link(request.uri().path());
        if let Err(rejection) = self.count_guest_request(link.as_ref().ok(), client) {
            return self.reject_call(&rejection, client.address);
        }

        self.shares
            .call_api(&self.rest, request, link, client, connection)
            .await
    }

    /// Counts a request against the rate limit for the guests of `link`. Without a valid link, the
    /// request counts as anonymous.
    fn count_guest_request(
        &self,
        link: Option<&ShareLink>,
        client: Client,
    ) -> Result<(), Rejection> {
        match link {
            Some(link) => self.rate_limiter.count_visitor(&link.id, client),
            None => self.rate_limiter.count_anonymous(client),
        }
    }

    /// Applies [`Self::admit`] and the rate limit for files to the result of authentication, and
    /// waits if the sender is over that limit. Does not set `Caller::client`.
    async fn admit_to_files(
        &self,
        caller: Result<Caller, Rejection>,
        headers: &HeaderMap,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Result<Caller, Rejection> {
        let caller = match caller {
            Ok(caller) => caller,
            Err(rejection) => {
                connection
                    .idle_during(self.rate_limiter.throttle_anonymous_files(client))
                    .await?;
                return Err(rejection);
            }
        };
        self.admit(&caller, headers, client.address, connection)?;
        self.rate_limiter.throttle_user_files(&caller.user).await?;
        Ok(caller)
    }

    /// Charges the connection's traffic to the caller, and records the use of the caller's
    /// credentials.
    fn admit(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        address: IpAddr,
        connection: &ConnectionAccount,
    ) -> Result<(), Rejection> {
        if tracing::enabled!(Level::DEBUG) {
            Span::current().record("user", caller.user.as_str());
        }
        connection.charge_to(&caller.user, caller.token().map(|token| token.id.as_str()))?;

        // Only credentials in a header are recorded here, because a login through the request body
        // records its own event.
        let has_credentials = headers.contains_key(header::AUTHORIZATION);
        // Built lazily, because most requests do not record an event.
        let with_client = || Caller {
            client: Some(describe_client(address, headers)),
            ..caller.clone()
        };
        if has_credentials && connection.is_password_event_due(Some(address)) {
            self.auth.events().record_use(&with_client());
        }
        // From time to time, update when the token or session was last used.
        if self.auth.services().callers().is_use_due(caller) {
            let services = self.auth.services().clone();
            let caller = with_client();
            tokio::task::spawn_blocking(move || services.callers().record_use(&caller));
        }
        Ok(())
    }

    /// Returns the response for a caller who cannot open the project.
    fn project_error_response(&self, error: &Error, address: IpAddr) -> Response {
        if error.kind() == ErrorKind::NotFound {
            return (StatusCode::NOT_FOUND, format!("{}\n", error.message())).into_response();
        }
        // The request names a time that cannot be shown, such as `home@1999-01-01`.
        if error.kind() == ErrorKind::Invalid {
            let reason = axum::Extension(larder_dav::Reason(error.message().to_owned()));
            return (
                StatusCode::BAD_REQUEST,
                reason,
                format!("{}\n", error.message()),
            )
                .into_response();
        }
        tracing::error!(%address, %error, "permission check failed");
        self.reject(&Rejection::Busy, address)
    }

    /// Records a rejection that could be the result of password guessing.
    fn record_rejection(&self, rejection: &Rejection, address: IpAddr) {
        if matches!(rejection, Rejection::RateLimited(_)) {
            return;
        }
        self.counters
            .unauthorized_requests
            .fetch_add(1, Ordering::Relaxed);
        if let Rejection::TooManyAttempts(wait_s) = rejection {
            self.auth.events().log_rate_limited(address, *wait_s);
        }
    }

    fn reject(&self, rejection: &Rejection, address: IpAddr) -> Response {
        self.record_rejection(rejection, address);
        rejection_response(rejection)
    }
}
