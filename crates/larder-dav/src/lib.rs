//! Serves the drives of projects over WebDAV: RFC 4918 classes 1, 2 and 3, and the extensions that common
//! clients expect.
//!
//! This crate is an adapter. It translates requests into calls of [`larder_drive::Drive`] and
//! errors into statuses, and keeps no state between two requests, except for checksums that it can
//! compute again. Authentication, TLS, throttling and timeouts are the job of `larder-http`
//! above it.
//!
//! | method | implemented by | property |
//! |---|---|---|
//! | GET, HEAD | [`get`] | ranges, readahead, an error if the content is too short |
//! | PUT, PATCH | [`put`] | published whole or not at all |
//! | COPY, MOVE | [`copy_move`] | one commit, whatever is replaced; COPY also to another project |
//! | DELETE | [`delete`] | one commit, whatever is in a folder |
//! | MKCOL | [`mkcol`] | |
//! | LOCK, UNLOCK | [`locking`] | the locks that also mounts respect |
//! | PROPFIND, PROPPATCH | [`propfind`], [`proppatch`] | streaming, exact properties, atomic changes |
//! | REPORT | [`report`] | favourites, for clients of Nextcloud |
//! | OPTIONS | [`options`] | Allow lists what the resource allows this user |
//!
//! [`shared`] serves share links, and [`archive`] whole folders as zip archives.
//!
//! Symlinks are followed inside a project (see [`path`]). Dangling links, device nodes, FIFOs and
//! sockets are hidden. MOVE and DELETE act on the link itself.
//!
//! See `docs/design/webdav.md` and `docs/decisions/0123-all-webdav-methods-are-our-own.md`.

mod archive;
mod body;
mod call;
mod conditions;
mod date;
mod dead;
mod dialect;
mod encoding;
mod evaluate;
mod failure;
mod history;
mod if_header;
mod methods;
mod path;
mod refusal;
mod request_line;
mod shared;
mod steps;
mod thumbnails;
mod walk;
mod xml;
mod xml_element;
mod xml_lexis;
mod xml_limits;
mod xml_writer;

pub use archive::{RequestedArchive, Sums, zip};
pub use body::Body;
pub use dialect::{Dialect, HistoryPlace, file_id_of, node_of};
pub use failure::{Reason, refused};
pub use history::earlier::EarlierState;
pub use methods::put::JoinedContent;
pub use path::{DavProject, NamedPlace, NamedProjects, ProjectView, spellings};
pub use shared::{DropFolder, FilePublisher, ShareService, SharedNode};
pub use xml_writer::XmlWriter;

use bytes::Bytes;
use call::DavCall;
use failure::Failure;
use history::earlier;
use http::{Request, Response, StatusCode, request};
use http_body::Body as _;
use http_body_util::BodyExt;
use larder_core::{Name, NodeId, Role};
use larder_drive::{Drive, SeenBy};
use larder_gate::{AccountCheck, Gate, INTAKE_BYTES, MemoryBudget};
use larder_thumbnails::Thumbnails;
use methods::nextcloud::user_lock;
use methods::{copy_move, delete, get, locking, mkcol, options, propfind, proppatch, put, report};
use path::ParsedUrl;
use request_line::RequestLine;
use std::pin::Pin;
use std::sync::Arc;

/// The default of [`DavSettings::jobs`].
const JOBS: usize = 128;
/// The longest XML body, in bytes.
const XML_BYTES: usize = 1 << 20;
/// The longest lifetime of a lock without a refresh, in seconds: a week.
const LOCK_S: u64 = 7 * 24 * 3600;
/// Memory of one response that is sent in several batches: two batches, and the bytes that the
/// socket has not accepted yet.
const ANSWER_BYTES: usize = 1 << 20;
/// Bytes of memory for each byte of an XML body: its text and its parsed elements.
const XML_COST: usize = 4;
/// The most ranges in one GET.
const RANGES: usize = 64;

/// Settings of the WebDAV service.
#[derive(Clone, Debug)]
pub struct DavSettings {
    /// The URL path of the list of projects, without a slash at its end.
    pub prefix: String,
    /// The prefix that clients see before all URL paths of this server, such as `/drive`. Requests come
    /// without it.
    pub base: String,
    /// The projects that are served.
    pub projects: Vec<DavProject>,
    /// Owner of files and folders created over WebDAV.
    pub uid: u32,
    /// Group of files and folders created over WebDAV.
    pub gid: u32,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// The most concurrent calls of the drive; further calls wait in a queue.
    pub jobs: usize,
    /// Memory for the bodies of requests, shared with the other doors.
    pub budget: MemoryBudget,
    /// The extensions of WebDAV that clients expect.
    pub dialect: Dialect,
    /// Small pictures of files, if the server makes them.
    pub thumbnails: Option<Arc<Thumbnails>>,
    /// The checksums of files in archives.
    pub sums: Arc<Sums>,
}

impl DavSettings {
    /// Returns settings that serve the drive as `/dav/home`.
    pub fn home(uid: u32, gid: u32, random: fn(&mut [u8])) -> Self {
        let name = Name::new("home").expect("`home` is a valid name");
        Self {
            prefix: "/dav".to_owned(),
            base: String::new(),
            projects: vec![DavProject { name, role: Role::Owner, first_id: 0, seen_by: SeenBy::Member }],
            uid,
            gid,
            random,
            jobs: JOBS,
            budget: MemoryBudget::default(),
            dialect: Dialect::default(),
            thumbnails: None,
            sums: Arc::default(),
        }
    }
}

/// An authenticated user.
#[derive(Clone, Debug)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's permissions, as far as the project allows them.
    pub role: Role,
    /// The name of the device or app password of the user, for the history.
    pub device: Option<String>,
}

/// Any error from reading a request's body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// A request's body, independent of the HTTP server.
type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, BodyError>;

/// Serves a drive over WebDAV. Clones share all state.
#[derive(Clone)]
pub struct DavService(Arc<Service>);

/// The state that requests use.
pub(crate) struct Service {
    /// The drive of the project that the request is about.
    drive: Arc<Drive>,
    /// The position of that project in the settings.
    project: usize,
    /// The drive of each project in the settings.
    drives: Arc<[Arc<Drive>]>,
    /// The folder of the project at which URLs begin: for a share link, the shared one.
    root: NodeId,
    settings: Arc<DavSettings>,
    gate: Gate,
}

impl Service {
    /// Returns this service for requests about `place`.
    pub(crate) fn about(self: Arc<Self>, place: &ParsedUrl) -> Arc<Self> {
        let project = match place {
            ParsedUrl::In { project, .. } if *project != self.project => *project,
            _ => return self,
        };
        Arc::new(Self {
            drive: self.drives[project].clone(),
            project,
            drives: self.drives.clone(),
            root: self.root,
            settings: self.settings.clone(),
            gate: self.gate.clone(),
        })
    }

    /// Returns what `user` may do in the project that the request is about.
    pub(crate) fn role(&self, user: &User) -> Role {
        let most = self.settings.projects.get(self.project).map_or(Role::Viewer, |project| project.role);
        match (user.role, most) {
            (Role::Viewer, _) | (_, Role::Viewer) => Role::Viewer,
            (Role::Editor, _) | (_, Role::Editor) => Role::Editor,
            (Role::Owner, Role::Owner) => Role::Owner,
        }
    }
}

impl DavService {
    /// Creates a service for `drive`, which all projects in `settings` show.
    pub fn new(drive: Arc<Drive>, settings: DavSettings) -> Self {
        let gate = Gate::new(settings.jobs, settings.budget.clone());
        let drives = settings.projects.iter().map(|_| drive.clone()).collect();
        let settings = Arc::new(settings);
        Self(Arc::new(Service { drive, project: 0, drives, root: NodeId::ROOT, settings, gate }))
    }

    /// Returns the projects that a request names, so that they can be passed to [`DavService::with`].
    pub fn named<'a, B>(&self, request: &'a Request<B>) -> NamedProjects<'a> {
        NamedProjects::from_request(request, &self.0.settings.prefix)
    }

    /// Answers a request of `user`. Must run on a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future aborts reads, and uploads whose body is incomplete. A change that still
    /// waits for a thread does not start, and a copy stops if it has not reached its commit. Any
    /// other change that has started completes.
    pub async fn handle<B>(&self, request: Request<B>, user: User) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        self.handle_while(request, user, AccountCheck::default()).await
    }

    /// Answers like [`DavService::handle`], but only as long as `account_check` holds, that is, while the
    /// user and the device exist. After that, an upload is not published and a response is cut off.
    ///
    /// # Cancel safety
    /// The same as [`DavService::handle`].
    pub fn handle_while<B>(
        &self,
        request: Request<B>,
        user: User,
        account_check: AccountCheck,
    ) -> impl Future<Output = Response<Body>> + Send
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        let (head, body) = request.into_parts();
        self.answer(head, body.map_err(Into::into).boxed_unsync(), user, account_check)
    }

    /// Answers a request. The future is boxed so that the compiler generates its code in this crate once, and
    /// not in each program that awaits it: that took minutes.
    fn answer(
        &self,
        head: request::Parts,
        body: Incoming,
        user: User,
        account_check: AccountCheck,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        let line = RequestLine::from_request(&head);
        Box::pin(async move {
            let call = DavCall::new(self.0.clone(), user, head);
            let answer = match call.map(|call| Arc::new(call.with_account_check(account_check))) {
                Ok(call) => admit(call, body).await,
                Err(failure) => Err(failure),
            };
            let mut response = answer.unwrap_or_else(|failure| failure.into_response(&line));
            larder_pages::guard(response.headers_mut());
            response
        })
    }
}

/// Waits for the memory that the request's body needs, then answers. The memory is reserved until
/// the response begins. A long response reserves memory of its own until it is sent.
async fn admit(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let length = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(usize::MAX);
    let bytes = match call.method().as_str() {
        "PUT" | "PATCH" => length.min(INTAKE_BYTES),
        "PROPFIND" | "PROPPATCH" | "MKCOL" | "LOCK" | "REPORT" | "SEARCH" => XML_COST * length.min(XML_BYTES),
        _ => 0,
    };
    let room = if bytes > 0 { Some(call.lane.room(bytes).await?) } else { None };
    let answered = dispatch(call.clone(), body).await;
    // Release before reserving again: holding one reservation while waiting for another can deadlock.
    drop(room);
    let mut response = match answered {
        Ok(response) => response,
        Err(failure) => return Err(Box::pin(refusal::explain(failure, &call)).await),
    };
    if response.body().is_long() && !response.body().holds_room() {
        let room = call.lane.room(ANSWER_BYTES).await?;
        response.body_mut().hold(room);
    }
    Ok(response)
}

/// Calls the method. All futures but that of GET are boxed. Otherwise each request would copy a future with
/// room for the largest of them, several times.
async fn dispatch(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    if let Some(place) = call.service.history() {
        return Box::pin(history::answer(call, place, body)).await;
    }
    match call.method().as_str() {
        "GET" | "HEAD" if archive::is_asked(&call) => Box::pin(archive::requested(&call)).await,
        "GET" | "HEAD" if earlier::is_asked(&call) => Box::pin(earlier::content(&call)).await,
        "GET" | "HEAD" => get::get(&call).await,
        "OPTIONS" => Box::pin(options::options(&call)).await,
        "PUT" => Box::pin(put::put(call, body)).await,
        "PATCH" => Box::pin(put::patch(call, body)).await,
        "PROPFIND" => Box::pin(propfind::propfind(call, body)).await,
        "PROPPATCH" => Box::pin(proppatch::proppatch(call, body)).await,
        "REPORT" if call.service.is_nextcloud() => Box::pin(report::report(&call, body)).await,
        "SEARCH" if call.service.is_nextcloud() && call.place == ParsedUrl::Top => {
            Box::pin(report::search(&call, body)).await
        }
        "COPY" | "MOVE" => Box::pin(copy_move::copy_move(call)).await,
        "MKCOL" => Box::pin(mkcol::mkcol(call, body)).await,
        "DELETE" => Box::pin(delete::delete(call)).await,
        "LOCK" | "UNLOCK" if user_lock::is_asked(&call) => Box::pin(user_lock::answer(call)).await,
        "LOCK" => Box::pin(locking::lock(call, body)).await,
        "UNLOCK" => Box::pin(locking::unlock(call)).await,
        "POST" | "REPORT" | "TRACE" | "CONNECT" | "SEARCH" | "ACL" | "MKCALENDAR" => {
            Err(options::not_allowed(&call))
        }
        other => Err(Failure::new(StatusCode::NOT_IMPLEMENTED, format!("unsupported method {other}"))),
    }
}

/// Reads a whole XML body into memory.
///
/// # Errors
/// 413 if it is longer than [`XML_BYTES`]; 400 if the connection breaks.
async fn whole(mut body: Incoming) -> Result<Vec<u8>, Failure> {
    let mut out = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Failure::bad_request(format!("request body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if out.len() + data.len() > XML_BYTES {
            let what = format!("request body exceeds {XML_BYTES} bytes");
            return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, what));
        }
        out.extend_from_slice(&data);
    }
    Ok(out)
}
