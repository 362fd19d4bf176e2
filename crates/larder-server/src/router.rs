//! Routes a request: authenticates its sender, and passes it to WebDAV, the device API, the share links or
//! the pages.

use super::archives;
use super::auth::basic::Auth;
use super::auth::rates::RequestRates;
use super::auth::refusal::{Refusal, refused};
use super::auth::{body, cookie, device_token, rooms, sender, session};
use super::browser::{self, RequestGuard};
use super::connection_account::ConnectionAccount;
use super::counts::HttpCounts;
use super::dav_projects::{DavAnswerer, DavProjects};
use super::file_content;
use super::lease_gate::LeaseGate;
use super::nextcloud::address::{AddressTarget, FilesBelow};
use super::nextcloud::uploads::Uploads;
use super::nextcloud::{previews, tus};
use super::proxy::Client;
use super::proxy::base_path::{BasePath, is_below};
use super::proxy::request_client::{REQUEST_ID, described, new_request_id};
use super::request_body::RequestBody;
use super::shares::{self, Shares};
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use larder_api::{
    AcceptedCredentials, Api, AuthError, BodyError, Failure, SessionCookie, UnknownClient, without_secrets,
};
use larder_core::{Error, ErrorKind};
use larder_device_api::DeviceApi;
use larder_rest::{Rest, RoomToken, carries_files, takes_password};
use larder_rooms::Participant;
use larder_team::Caller;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tower_service::Service;
use tracing::{Instrument, Level, Span};

/// Challenge for pages, which log in themselves. The scheme is unknown to browsers: for a known
/// one, they would ask the user for a password.
const PAGE_CHALLENGE: HeaderValue = HeaderValue::from_static("Session realm=\"Larder\"");
/// The call whose body has the credentials.
const LOG_IN: &str = "/api/auth/login";

/// All services of the HTTP server.
pub struct Web {
    /// Finds the senders of requests.
    pub auth: Arc<Auth>,
    /// Limits the requests of each user.
    pub rates: RequestRates,
    /// WebDAV.
    pub dav: DavProjects,
    /// The threads and streams that all requests share.
    pub api: Api,
    /// The protocol of devices.
    pub devices: DeviceApi,
    /// The REST API.
    pub rest: Rest,
    /// The pages of share links.
    pub shares: Shares,
    /// All other pages.
    pub pages: Router,
    /// Checks that apply to every request.
    pub guard: Arc<RequestGuard>,
    /// Counts the requests.
    pub counts: Arc<HttpCounts>,
    /// What all answers pass, if several servers can own the drive.
    pub gate: Option<Arc<LeaseGate>>,
}

impl Web {
    /// Answers a request that came from `peer`. Its bytes are charged to the user who sent it.
    pub(crate) async fn answer(
        &self,
        mut request: Request<RequestBody>,
        peer: IpAddr,
        connection: &ConnectionAccount,
    ) -> Response {
        let started = Instant::now();
        let client = self.guard.receive(&mut request, peer);
        let id = new_request_id();
        request.headers_mut().insert(REQUEST_ID, id.clone());
        rooms::turn(&mut request);
        let method = request.method().clone();
        let path = request.uri().path();
        let is_file = is_below(path, "/dav") || is_below(path, "/remote.php");
        let is_of_api = is_below(path, "/api");
        // Over plain HTTP, only the cookie shows that a page loads a picture or opens a socket.
        let is_of_page = browser::is_of_page(request.headers())
            || (is_of_api && cookie::secret(request.headers(), false).is_some());
        let span = {
            let path = || without_secrets(path);
            // The user is known later.
            tracing::debug_span!("request", ?id, %method, path = &*path(), user = tracing::field::Empty)
        };
        let mut response = match browser::check(&request, client.proxies, &self.guard.hosts) {
            Ok(()) => {
                // Pinned, because the future has some 3 KB, and `instrument` and `await` would each copy it.
                let answer = pin!(self.dispatch(request, client, connection));
                let answer = answer.instrument(span.clone());
                match &self.gate {
                    None => answer.await,
                    Some(gate) => Box::pin(gate.answer(answer, is_of_api)).await,
                }
            }
            Err((status, why)) => {
                span.in_scope(|| tracing::debug!(why, %peer, "request refused"));
                browser::refusal((status, why), is_of_api)
            }
        };
        let is_refusal = response.status().is_client_error() || response.status().is_server_error();
        if is_file && is_refusal {
            // This layer may have refused it. The WebDAV service has set these headers already.
            larder_pages::guard(response.headers_mut());
        }
        // Files have their own headers, which let a browser show them.
        if !is_file || is_refusal {
            larder_pages::harden(response.headers_mut());
        }
        if is_of_page && response.status() == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, PAGE_CHALLENGE);
        }
        response.headers_mut().insert(REQUEST_ID, id);
        self.counts.answered(method.as_str(), response.status().as_u16(), started.elapsed());
        span.in_scope(|| tracing::debug!(status = response.status().as_u16(), "answered"));
        response
    }

    async fn dispatch(
        &self,
        mut request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        connection.access.begin(client.address);
        if archives::turn(&mut request, &self.rest) || file_content::turn(&mut request) {
            return file_content::adapted(self.dav(request, client, connection, None).await);
        }
        if let Some(place) = previews::place(&mut request) {
            // Boxed, so that it does not enlarge the futures of other requests.
            return Box::pin(self.nextcloud(request, place, client, connection)).await;
        }
        let path = request.uri().path();
        if path == LOG_IN && request.method() == Method::POST {
            Box::pin(self.log_in(request, None, client, connection)).await
        } else if let Some(room) = rooms::room_of(path).map(str::to_owned) {
            Box::pin(self.room(request, &room, client, connection)).await
        } else if is_below(path, "/api") {
            let base = BasePath::from_request(request.extensions()).to_owned();
            tus::with_address_below(self.api(request, client, connection).await, &base)
        } else if is_below(path, "/dav") || request.method().as_str() == "PROPFIND" {
            // Explorer and Finder list the folders above a drive, too.
            self.dav(request, client, connection, None).await
        } else if is_below(path, shares::PREFIX) {
            Box::pin(self.share(request, client, connection)).await
        } else if let Err(refusal) = self.rates.count_stranger(client) {
            self.refuse(&refusal, client.address)
        } else {
            request.extensions_mut().insert(client);
            let Ok(response) = self.pages.clone().call(request).await;
            response
        }
    }

    /// Answers a client of Nextcloud.
    async fn nextcloud(
        &self,
        mut request: Request<RequestBody>,
        place: AddressTarget,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let place = match place {
            AddressTarget::Upload(place) => place,
            AddressTarget::Files(files) => {
                let Some(creation) = tus::creation(&request, &files) else {
                    files.align_destination(request.headers_mut());
                    return self.dav(request, client, connection, Some(files)).await;
                };
                let server = self.guard.url(&request, client);
                *request.uri_mut() = creation;
                return tus::with_address_below(self.api(request, client, connection).await, &server);
            }
        };
        let caller = sender::caller(&self.auth, request.headers(), client.address).await;
        let caller = match self.admit_to_files(caller, request.headers(), client, connection).await {
            Ok(caller) => Caller { client: Some(described(client.address, request.headers())), ..caller },
            Err(refusal) => return self.refuse(&refusal, client.address),
        };
        let team = self.auth.team();
        let base = BasePath::from_request(request.extensions()).to_owned();
        let access = &connection.access;
        access.depend_on_caller(&caller);
        let uploads = Uploads { api: &self.api, dav: &self.dav, team, caller, access, base: &base };
        uploads.answer(place, request).await
    }

    /// Answers a request for files. `files` says where they are for a client of Nextcloud.
    async fn dav(
        &self,
        request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
        files: Option<FilesBelow>,
    ) -> Response {
        let address = client.address;
        // Pages link to files, but make changes with the API.
        let is_read = browser::is_reading(request.method());
        let session = if is_read { self.session(&request, client) } else { None };
        let caller = match session {
            Some(caller) => caller,
            None => sender::caller(&self.auth, request.headers(), address).await,
        };
        let caller = match self.admit_to_files(caller, request.headers(), client, connection).await {
            Ok(caller) => caller,
            Err(refusal) => return self.refuse(&refusal, address),
        };
        if files.as_ref().is_some_and(|files| !files.belong_to(&caller.user)) {
            return StatusCode::NOT_FOUND.into_response();
        }
        let named = match &files {
            Some(files) => self.dav.named_below(&request, &files.prefix),
            None => self.dav.named(&request),
        };
        let answerer = match files.as_ref().and_then(|files| files.history) {
            // Boxed, so that the futures of other requests have no room for it.
            Some(place) => Box::pin(self.dav.history(caller, place, named.is_change)).await,
            None => self.dav.answerer(caller, named).await,
        };
        match answerer {
            Ok(DavAnswerer { mut service, user, account_check }) => {
                connection.access.depend_on(account_check.clone());
                if let Some(files) = files {
                    service = self.dav.for_nextcloud(&service, &files.prefix);
                }
                let service = service.behind(BasePath::from_request(request.extensions()));
                service.handle_while(request, user, account_check).await.map(Body::new)
            }
            Err(error) => self.not_entered(&error, address),
        }
    }

    /// Returns the caller of a request with the cookie of a session, and without other credentials.
    fn session<B>(&self, request: &Request<B>, client: Client) -> Option<Result<Caller, Refusal>> {
        session::caller(self.auth.team(), &self.guard, request, client)
    }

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
            None => sender::caller(&self.auth, request.headers(), client.address).await,
        };
        self.call_api(request, caller, client, connection).await
    }

    /// Answers a request about a room. A wrong code counts like a wrong password.
    async fn room(
        &self,
        mut request: Request<RequestBody>,
        room: &str,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        if room.contains('%') {
            // Another spelling would get other attempts.
            return Failure::invalid("room_id", "expected no escapes").into_response().map(Body::new);
        }
        let is_secure = self.guard.is_secure(client, request.headers());
        let token = rooms::token(&request, room, is_secure);
        let participant = token.as_ref().and_then(|token| self.rest.rooms().with_token(room, &token.secret));
        if let Some(token) = token {
            request.extensions_mut().insert(token);
        }
        // After a restart of the server, receivers try a right code until the room is open again.
        let is_guess = rooms::is_join(&request) && self.rest.rooms().creator(room).is_some();
        let attempt = match is_guess.then(|| self.auth.begin(&format!("room {room}"), client.address)) {
            Some(Err(refusal)) => return self.refuse_call(&refusal, client.address),
            attempt => attempt.and_then(Result::ok),
        };
        let is_logged_in = request.headers().contains_key(header::AUTHORIZATION)
            || matches!(self.session(&request, client), Some(Ok(_)));
        let mut response = match participant.filter(|_| !is_logged_in) {
            Some(participant) => self.call_in_room(request, &participant, client, connection).await,
            None => self.api(request, client, connection).await,
        };
        if let Some(attempt) = attempt {
            // Only a log-in makes an address a known one.
            let is_wrong = response.status() == StatusCode::NOT_FOUND;
            self.auth.end::<()>(attempt, &Err(if is_wrong { Refusal::Unknown } else { Refusal::Busy }));
        }
        if let Some(RoomToken { secret, .. }) = response.extensions_mut().remove() {
            response.headers_mut().append(header::SET_COOKIE, cookie::set_room(room, &secret, is_secure));
        }
        response
    }

    /// Passes on a request whose only credential is the token of a participant. The limits are those of a
    /// user, not those of strangers.
    async fn call_in_room(
        &self,
        mut request: Request<RequestBody>,
        participant: &Participant,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let (account, check) = participant.account();
        let counted = match connection.charge_to(account, None) {
            Ok(()) if carries_files(request.uri().path()) => self.rates.delay_file_user(account).await,
            charged => charged.and_then(|()| self.rates.count_user(account)),
        };
        if let Err(refusal) = counted {
            return self.refuse_call(&refusal, client.address);
        }
        connection.access.depend_on(check.clone());
        let unknown = UnknownClient(described(client.address, request.headers()));
        request.extensions_mut().insert(unknown);
        self.rest.handle(request.map(larder_api::incoming), Err(AuthError::Unknown)).await.map(Body::new)
    }

    /// Returns the problem for a call that does not reach the API.
    fn refuse_call(&self, refusal: &Refusal, address: IpAddr) -> Response {
        self.note(refusal, address);
        let failure = Failure::refused(device_token::refusal(refusal), AcceptedCredentials::Either);
        failure.into_response().map(Body::new)
    }

    /// Answers a request whose body has the credentials: a log-in, or a change in a `session`.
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
        caller: Result<Caller, Refusal>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let headers = request.headers();
        let is_secure = self.guard.is_secure(client, headers);
        let who = match caller {
            Ok(caller) => {
                let caller = Caller { client: Some(described(client.address, headers)), ..caller };
                let counted = match self.admit(&caller, headers, client.address, connection) {
                    Ok(()) if carries_files(request.uri().path()) => {
                        self.rates.delay_file_user(&caller.user).await
                    }
                    admitted => admitted.and_then(|()| self.rates.count_user(&caller.user)),
                };
                counted.map(|()| caller)
            }
            Err(refusal) => Err(self.rates.count_stranger(client).err().unwrap_or(refusal)),
        };
        if let Ok(caller) = &who {
            connection.access.depend_on_caller(caller);
        }
        let who = who.map_err(|refusal| {
            self.note(&refusal, client.address);
            device_token::refusal(&refusal)
        });
        let secret = cookie::secret(headers, is_secure).map(str::to_owned);
        if who.is_err() {
            let client = UnknownClient(described(client.address, headers));
            request.extensions_mut().insert(client);
        }
        if let Some(secret) = secret {
            request.extensions_mut().insert(SessionCookie(Some(secret)));
        }
        let request = request.map(larder_api::incoming);
        let response = if larder_rest::has(request.uri().path()) {
            self.rest.handle(request, who)
        } else {
            self.devices.handle(request, who)
        };
        let mut response = response.await.map(Body::new);
        if let Some(SessionCookie(secret)) = response.extensions_mut().remove() {
            let cookie = cookie::set(secret.as_deref(), is_secure);
            response.headers_mut().insert(header::SET_COOKIE, cookie);
        }
        response
    }

    /// Answers a request about a share link.
    async fn share(
        &self,
        request: Request<RequestBody>,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Response {
        let link = self.shares.link(request.uri().path());
        let counted = match &link {
            Ok(link) => self.rates.count_visitor(&link.id, client),
            Err(_) => self.rates.count_stranger(client),
        };
        if let Err(refusal) = counted {
            return self.refuse(&refusal, client.address);
        }
        self.shares.answer(request, link, client, connection).await
    }

    /// Returns the caller of a request for files if it may be processed, without a description of the client.
    /// Over the limit of requests, this waits.
    async fn admit_to_files(
        &self,
        caller: Result<Caller, Refusal>,
        headers: &HeaderMap,
        client: Client,
        connection: &ConnectionAccount,
    ) -> Result<Caller, Refusal> {
        let caller = match caller {
            Ok(caller) => caller,
            Err(refusal) => {
                let delayed = connection.idle_during(self.rates.delay_file_stranger(client)).await;
                return Err(delayed.err().unwrap_or(refusal));
            }
        };
        self.admit(&caller, headers, client.address, connection)?;
        self.rates.delay_file_user(&caller.user).await.map(|()| caller)
    }

    /// Charges the connection to the caller, and notes that the caller's token is used.
    fn admit(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        address: IpAddr,
        connection: &ConnectionAccount,
    ) -> Result<(), Refusal> {
        if tracing::enabled!(Level::DEBUG) {
            Span::current().record("user", caller.user.as_str());
        }
        connection.charge_to(&caller.user, caller.token().map(|token| token.id.as_str()))?;
        // A log-in by the body of a request has an event of its own.
        let has_credentials = headers.contains_key(header::AUTHORIZATION);
        // Most requests cause no event that describes the client.
        let with_client = || Caller { client: Some(described(address, headers)), ..caller.clone() };
        if has_credentials && connection.is_password_event_due(Some(address)) {
            self.auth.events().used(&with_client());
        }
        if self.auth.team().callers().is_use_due(caller) {
            let team = self.auth.team().clone();
            let caller = with_client();
            tokio::task::spawn_blocking(move || team.callers().note_use(&caller));
        }
        Ok(())
    }

    /// Returns the response to a caller who cannot enter the project.
    fn not_entered(&self, error: &Error, address: IpAddr) -> Response {
        if error.kind() == ErrorKind::NotFound {
            return (StatusCode::NOT_FOUND, format!("{}\n", error.what())).into_response();
        }
        tracing::error!(%address, %error, "permission check failed");
        self.refuse(&Refusal::Busy, address)
    }

    /// Counts a refusal that may come from guessing a password.
    fn note(&self, refusal: &Refusal, address: IpAddr) {
        if matches!(refusal, Refusal::TooFast(_)) {
            return;
        }
        self.counts.unauthorized.fetch_add(1, Ordering::Relaxed);
        if let Refusal::TooMany(wait_s) = refusal {
            self.auth.events().exhausted(address, *wait_s);
        }
    }

    fn refuse(&self, refusal: &Refusal, address: IpAddr) -> Response {
        self.note(refusal, address);
        refused(refusal)
    }
}
