//! Serves projects over WebDAV: RFC 4918 classes 1, 2 and 3, plus the extensions that common
//! clients expect.
//!
//! This crate is an adapter. It translates requests into calls to [`larder_drive::Drive`] and
//! errors into status codes. It keeps no state between requests, apart from a cache of checksums.
//! Authentication, TLS, rate limits and timeouts are handled by `larder-server`, which calls this
//! crate.
//!
//! Start with [`DavService`], which is configured by [`DavSettings`], handles a request on behalf
//! of an authenticated [`User`], and returns a streaming [`Body`]. Each method has its own module:
//!
//! | method | module | notes |
//! |---|---|---|
//! | GET, HEAD | [`get`] | ranges and read-ahead; fails if the content is truncated |
//! | PUT, PATCH | [`put`] | published atomically |
//! | COPY, MOVE | [`copy_move`] | atomic, even when replacing a tree; both work across projects |
//! | DELETE | [`delete`] | one commit, however large the folder |
//! | MKCOL | [`mkcol`] | |
//! | LOCK, UNLOCK | [`locking`] | mounts honor the same locks |
//! | PROPFIND, PROPPATCH | [`propfind`], [`proppatch`] | streamed, exact values, atomic updates |
//! | REPORT | [`report`] | favorites, for Nextcloud clients |
//! | OPTIONS | [`options`] | Allow lists the methods this user may use on the resource |
//!
//! [`shared`] serves share links, and [`archive`] serves whole folders as zip archives.
//!
//! Symlinks are followed within a project (see [`path`]). Dangling links, device nodes, FIFOs and
//! sockets are hidden. MOVE and DELETE act on the link itself.
//!
//! See `docs/design/webdav.md` and `docs/decisions/0123-implement-webdav-ourselves.md`.
//!
//! # Example
//!
//! ```
//! use larder_core::Role;
//! use larder_dav::{Body, DavService, DavSettings, User};
//! use larder_drive::Drive;
//! use std::sync::Arc;
//!
//! async fn get_notes(drive: Arc<Drive>, random: fn(&mut [u8])) -> http::Response<Body> {
//!     // Serves the drive at `/dav/home`. New files belong to UID and GID 1000.
//!     let service = DavService::new(drive, DavSettings::home(1000, 1000, random));
//!     let user = User { name: "alice".to_owned(), role: Role::Editor, may_star: true, device: None };
//!     let body = http_body_util::Empty::<bytes::Bytes>::new();
//!     let request = http::Request::get("/dav/home/notes.txt").body(body).unwrap();
//!     service.handle(request, user).await
//! }
//! ```

mod archive;
mod body;
mod call;
mod conditions;
mod date;
mod dead_properties;
mod dialect;
mod encoding;
mod error_details;
mod evaluate;
mod failure;
#[cfg(fuzzing)]
pub mod fuzzing;
mod history;
mod if_header;
mod lookup_budget;
mod methods;
mod path;
mod request_line;
mod shared;
mod thumbnails;
mod walk;
mod xml;
mod xml_element;
mod xml_limits;
mod xml_names;
mod xml_writer;

pub use archive::{ChecksumCache, LargeArchive, RequestedArchive};
pub use body::Body;
pub use dialect::{Dialect, HistoryTarget, file_id_from_node, node_from_file_id};
pub use failure::{ERROR_STRING, Reason, error_response};
pub use history::restore_point::RequestedRestorePoint;
pub use methods::put::AssembleUpload;
pub use path::{DavProject, ProjectView, RequestScope, RequestedProjects, other_normalizations};
pub use shared::{DropFolder, FilePublisher, ShareService, SharedNode, UploadMeter};
pub use xml_writer::XmlWriter;

use bytes::Bytes;
use call::DavCall;
use failure::Failure;
use history::restore_point;
use http::{Request, Response, StatusCode, request};
use http_body::Body as _;
use http_body_util::BodyExt;
use larder_core::{AccountCheck, Name, Node, NodeId, ProjectNumber, Role};
use larder_drive::{Actor, Audience, Drive, MoveRequest};
use larder_http::{BODY_WRITER_BYTES, FairPool, MemoryBudget};
use larder_thumbnails::Thumbnails;
pub use methods::nextcloud::folder_sizes::FolderSizeCache;
use methods::nextcloud::user_lock;
use methods::{copy_move, delete, get, locking, mkcol, options, propfind, proppatch, put, report};
use path::ParsedUrl;
use request_line::RequestLine;
use std::pin::Pin;
use std::sync::Arc;

/// The default of [`DavSettings::max_threads`].
const DEFAULT_MAX_THREADS: usize = 128;
/// The maximum size of an XML request body, in bytes.
const MAX_XML_BYTES: usize = 1 << 20;
/// The maximum lock timeout in seconds (one week).
const MAX_LOCK_TIMEOUT_S: u64 = 7 * 24 * 3600;
/// The memory reserved for a response that is sent in several batches. It covers two batches plus
/// the bytes that the socket has not accepted yet.
const RESPONSE_BYTES: usize = 1 << 20;
/// The memory needed per byte of an XML body, for both the text and the parsed elements.
const MEMORY_PER_XML_BYTE: usize = 4;
/// The maximum number of ranges in one GET.
const MAX_RANGES: usize = 64;

/// Settings of the WebDAV service.
#[derive(Clone, Debug)]
pub struct DavSettings {
    /// The URL path of the project list, without a trailing slash.
    pub prefix: String,
    /// The path prefix under which clients reach this server, such as `/drive`. It has already been
    /// stripped from incoming requests.
    pub base_path: String,
    /// The projects that are served.
    pub projects: Vec<DavProject>,
    /// Owner of files and folders created over WebDAV.
    pub uid: u32,
    /// Group of files and folders created over WebDAV.
    pub gid: u32,
    /// Fills a slice with unpredictable bytes.
    pub random: fn(&mut [u8]),
    /// The maximum number of threads for blocking calls into the drive. Further calls are queued.
    pub max_threads: usize,
    /// The memory budget for request bodies, shared with the other frontends.
    pub budget: MemoryBudget,
    /// The set of WebDAV extensions that clients expect.
    pub dialect: Dialect,
    /// The thumbnail service, if the server generates thumbnails.
    pub thumbnails: Option<Arc<Thumbnails>>,
    /// The cache of file checksums for zip archives.
    pub checksums: Arc<ChecksumCache>,
    /// The cache of folder sizes for Nextcloud clients.
    pub folder_sizes: Arc<FolderSizeCache>,
    /// Moves files from the project of a request to the project of its Destination header. Without
    /// it, such a MOVE is rejected like one to another server.
    pub mover: Option<Arc<dyn DavMover>>,
    /// Tells which items Nextcloud clients should mark as shared.
    pub links: Option<Arc<dyn DavLinks>>,
}

/// Returns true if a share link reaches a node.
pub type LinkTest = Box<dyn FnMut(&Node) -> larder_core::Result<bool> + Send + Sync>;

/// Knows the share links of all projects.
pub trait DavLinks: std::fmt::Debug + Send + Sync {
    /// Reads the links that reach into a project, for one listing.
    fn link_test(&self, project: ProjectNumber) -> larder_core::Result<LinkTest>;
}

/// Moves files between the two projects of one request.
pub trait DavMover: std::fmt::Debug + Send + Sync {
    /// Durably moves a file or folder, as `actor`. Returns the users outside the destination who can
    /// still read its earlier versions.
    fn move_entry(&self, actor: &Actor, request: &MoveRequest) -> larder_core::Result<Vec<String>>;
}

impl DavSettings {
    /// Returns settings that serve the drive as `/dav/home`.
    pub fn home(uid: u32, gid: u32, random: fn(&mut [u8])) -> Self {
        let name = Name::new("home").expect("`home` is a valid name");
        Self {
            prefix: "/dav".to_owned(),
            base_path: String::new(),
            projects: vec![DavProject {
                name,
                number: ProjectNumber::HOME,
                role: Role::Owner,
                id_offset: 0,
                audience: Audience::Member,
            }],
            uid,
            gid,
            random,
            max_threads: DEFAULT_MAX_THREADS,
            budget: MemoryBudget::default(),
            dialect: Dialect::default(),
            thumbnails: None,
            checksums: Arc::default(),
            folder_sizes: Arc::default(),
            mover: None,
            links: None,
        }
    }
}

/// An authenticated user.
#[derive(Clone, Debug)]
pub struct User {
    /// The user's name.
    pub name: String,
    /// The user's role. The effective role is further limited by the role in each project.
    pub role: Role,
    /// True if the user may set favorites, which even viewers can do unless their credentials are
    /// read-only.
    pub may_star: bool,
    /// The name of the device or app password in use, which is recorded in the history.
    pub device: Option<String>,
}

/// Any error from reading a request's body.
pub type BodyError = Box<dyn std::error::Error + Send + Sync>;
/// A request's body, independent of the HTTP server.
type Incoming = http_body_util::combinators::UnsyncBoxBody<Bytes, BodyError>;

/// Serves a drive over WebDAV. Clones share all state.
#[derive(Clone)]
pub struct DavService(Arc<Service>);

/// The state of a service, as seen by a request for one project.
pub(crate) struct Service {
    /// The drive of the project that the request targets.
    drive: Arc<Drive>,
    /// The index of that project in the settings.
    project: usize,
    /// The drive of each project in the settings.
    drives: Arc<[Arc<Drive>]>,
    /// The folder that URLs are resolved against. For a share link, this is the shared folder.
    root: NodeId,
    settings: Arc<DavSettings>,
    pool: FairPool,
}

impl Service {
    /// Returns this service, switched to the project that contains `url`.
    pub(crate) fn for_url(self: Arc<Self>, url: &ParsedUrl) -> Arc<Self> {
        let project = match url {
            ParsedUrl::InProject { project, .. } if *project != self.project => *project,
            _ => return self,
        };
        Arc::new(Self {
            drive: self.drives[project].clone(),
            project,
            drives: self.drives.clone(),
            root: self.root,
            settings: self.settings.clone(),
            pool: self.pool.clone(),
        })
    }

    /// Returns the effective role of `user` in the project that the request targets.
    pub(crate) fn role(&self, user: &User) -> Role {
        let project_role = self
            .settings
            .projects
            .get(self.project)
            .map_or(Role::Viewer, |project| project.role);
        match (user.role, project_role) {
            (Role::Viewer, _) | (_, Role::Viewer) => Role::Viewer,
            (Role::Editor, _) | (_, Role::Editor) => Role::Editor,
            (Role::Owner, Role::Owner) => Role::Owner,
        }
    }
}

impl DavService {
    /// Creates a service in which every project in `settings` is backed by `drive`.
    pub fn new(drive: Arc<Drive>, settings: DavSettings) -> Self {
        let pool = FairPool::new(settings.max_threads, settings.budget.clone());
        let drives = settings.projects.iter().map(|_| drive.clone()).collect();
        let settings = Arc::new(settings);
        Self(Arc::new(Service {
            drive,
            project: 0,
            drives,
            root: NodeId::ROOT,
            settings,
            pool,
        }))
    }

    /// Returns the projects that a request names, so that they can be passed to
    /// [`DavService::with_projects`].
    pub fn requested_projects<'a, B>(&self, request: &'a Request<B>) -> RequestedProjects<'a> {
        RequestedProjects::from_request(request, &self.0.settings.prefix)
    }

    /// Handles a request on behalf of `user`. Must run on a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future aborts reads, and uploads whose body is incomplete. A change that is
    /// still waiting for a thread never starts, and a copy stops unless it has reached its commit.
    /// Any other change that has started runs to completion.
    pub async fn handle<B>(&self, request: Request<B>, user: User) -> Response<Body>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BodyError>,
    {
        self.handle_with_check(request, user, AccountCheck::default())
            .await
    }

    /// Like [`DavService::handle`], but only for as long as `account_check` passes, that is, while
    /// the user and the device exist. Once the check fails, an upload is not published and a
    /// response is cut off.
    ///
    /// # Cancel safety
    /// Same as [`DavService::handle`].
    pub fn handle_with_check<B>(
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
        self.response(
            head,
            body.map_err(Into::into).boxed_unsync(),
            user,
            account_check,
        )
    }

    /// Handles a request. The future is boxed so that its code is generated once in this crate
    /// rather than in every binary that awaits it, which used to take minutes.
    fn response(
        &self,
        head: request::Parts,
        body: Incoming,
        user: User,
        account_check: AccountCheck,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        let request_line = RequestLine::from_request(&head);
        Box::pin(async move {
            let call = DavCall::new(self.0.clone(), user, head);
            let result = match call.map(|call| Arc::new(call.with_account_check(account_check))) {
                Ok(call) => dispatch_with_reservation(call, body).await,
                Err(failure) => Err(failure),
            };
            let mut response =
                result.unwrap_or_else(|failure| failure.into_response(&request_line));
            larder_http::pages::harden_file(response.headers_mut());
            response
        })
    }
}

/// Reserves the memory that the request body needs, then handles the request. The reservation is
/// held until the response starts. A long response then makes its own reservation, which is held
/// until it has been sent.
async fn dispatch_with_reservation(
    call: Arc<DavCall>,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let length = body
        .size_hint()
        .upper()
        .and_then(|bytes| usize::try_from(bytes).ok())
        .unwrap_or(usize::MAX);
    let bytes = match call.method().as_str() {
        "PUT" | "PATCH" => length.min(BODY_WRITER_BYTES),
        "PROPFIND" | "PROPPATCH" | "MKCOL" | "LOCK" | "REPORT" | "SEARCH" => {
            MEMORY_PER_XML_BYTE * length.min(MAX_XML_BYTES)
        }
        _ => 0,
    };

    let reservation = if bytes > 0 {
        Some(call.queue.reserve(bytes).await?)
    } else {
        None
    };
    let result = dispatch(call.clone(), body).await;
    // Release the reservation before making another, because holding one while waiting for the next
    // can deadlock.
    drop(reservation);

    let mut response = match result {
        Ok(response) => response,
        Err(failure) => return Err(Box::pin(error_details::add_details(failure, &call)).await),
    };
    if response.body().is_long() && !response.body().has_reservation() {
        let reservation = call.queue.reserve(RESPONSE_BYTES).await?;
        response.body_mut().set_reservation(reservation);
    }
    Ok(response)
}

/// Calls the handler for the request's method. Every future except GET's is boxed. Otherwise this
/// function's future would be as large as the largest handler's future, and every request would
/// have to move it several times.
async fn dispatch(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    if let Some(target) = call.service.history() {
        return Box::pin(history::response(call, target, body)).await;
    }
    match call.method().as_str() {
        "GET" | "HEAD" if archive::is_requested(&call) => {
            Box::pin(archive::handle_requested(&call)).await
        }
        "GET" | "HEAD" if restore_point::is_requested(&call) => {
            Box::pin(restore_point::content(&call)).await
        }
        "GET" | "HEAD" => get::get(&call).await,
        "OPTIONS" => Box::pin(options::options(&call)).await,
        "PUT" => Box::pin(put::put(call, body)).await,
        "PATCH" => Box::pin(put::patch(call, body)).await,
        "PROPFIND" => Box::pin(propfind::propfind(call, body)).await,
        "PROPPATCH" => Box::pin(proppatch::proppatch(call, body)).await,
        "REPORT" if call.service.is_nextcloud() => Box::pin(report::report(&call, body)).await,
        "SEARCH" if call.service.is_nextcloud() && call.url == ParsedUrl::ProjectList => {
            Box::pin(report::search(&call, body)).await
        }
        "COPY" | "MOVE" => Box::pin(copy_move::copy_move(call)).await,
        "MKCOL" => Box::pin(mkcol::mkcol(call, body)).await,
        "DELETE" => Box::pin(delete::delete(call)).await,
        "LOCK" | "UNLOCK" if user_lock::is_requested(&call) => {
            Box::pin(user_lock::response(call)).await
        }
        "LOCK" => Box::pin(locking::lock(call, body)).await,
        "UNLOCK" => Box::pin(locking::unlock(call)).await,
        "POST" | "REPORT" | "TRACE" | "CONNECT" | "SEARCH" | "ACL" | "MKCALENDAR" => {
            Err(options::not_allowed(&call))
        }
        other => Err(Failure::new(
            StatusCode::NOT_IMPLEMENTED,
            format!("unsupported method {other}"),
        )),
    }
}

/// Reads a whole XML body into memory.
///
/// # Errors
/// 413 if it is longer than [`MAX_XML_BYTES`]; 400 if the connection breaks.
async fn read_xml_body(mut body: Incoming) -> Result<Vec<u8>, Failure> {
    let mut out = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Failure::bad_request(format!("request body: {error}")))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if out.len() + data.len() > MAX_XML_BYTES {
            let message = format!("request body exceeds {MAX_XML_BYTES} bytes");
            return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        out.extend_from_slice(&data);
    }
    Ok(out)
}
