//! Share links, which expose part of a drive to visitors without an account.
//!
//! URLs are rooted at the shared file or folder, and symlinks cannot escape from it. Files are
//! served by the WebDAV GET handler, always as attachments. The `uploads` module accepts uploads
//! into a folder whose contents stay hidden.
//!
//! A link's secret is part of its URLs, so logs show the link's ID in place of the secret.

mod uploads;

pub use uploads::{DropFolder, FilePublisher, UploadMeter};

use crate::archive::{self, RequestedArchive};
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::{Failure, Reason};
use crate::methods::folder_page::{self, Heading, PageAudience};
use crate::methods::{get, options};
use crate::path::{DavProject, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use crate::request_line::RequestLine;
use crate::xml_writer::escape;
use crate::{DavSettings, RESPONSE_BYTES, Service, User};
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode, Uri, request};
use larder_core::{AccountCheck, DrivePath, Error, Name, Node, ProjectNumber, Role, percent};
use larder_drive::{Audience, AvailabilityEstimator, Drive};
use larder_http::pages::PageKind;
use larder_http::{FairPool, UserQueue};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

/// The message shown to visitors when a file is temporarily unavailable. It deliberately omits the
/// reason.
const UNAVAILABLE_MESSAGE: &str = "this file is temporarily unavailable: try again later\n";
/// The query that asks for a folder as an archive. `zip=a/b` selects only its entries `a` and `b`.
const ARCHIVE_QUERY: &str = "zip";
/// The form with which visitors upload files to a folder that they can browse.
const UPLOAD_FORM: &str = "<form class=\"add\" method=\"post\" enctype=\"multipart/form-data\">\
    <label>Add files <input name=\"file\" type=\"file\" multiple required></label>\
    <button>Send</button></form>";

/// The file or folder that a share link opens.
pub struct SharedNode {
    /// The link's ID, as used in logs.
    pub id: String,
    /// The link's secret, which is the first segment of its URLs.
    pub secret: Name,
    /// The drive of the project.
    pub drive: Arc<Drive>,
    /// The project's [`DavProject::id_offset`].
    pub id_offset: u64,
    /// The file or folder.
    pub node: Node,
    /// The name shown to visitors.
    pub name: Name,
    /// The path prefix under which visitors reach this server. See [`DavSettings::base_path`].
    pub base_path: String,
    /// Passes for as long as the link grants access to the node.
    pub account_check: AccountCheck,
    /// A human-readable note on who shared the node and when the link expires.
    pub description: String,
    /// How many more bytes visitors can upload to the folder, or 0 if it accepts no uploads.
    pub upload_bytes_left: u64,
    /// True if the link allows a limited number of downloads. Such a link serves no thumbnails,
    /// because each would count as a download. It serves no archives of selected files either,
    /// because visitors could use them to fetch any file without being counted.
    pub has_download_limit: bool,
}

/// The text on a share link's page, other than the file listing.
struct PageTexts {
    name: Name,
    description: String,
    /// The HTML of the upload form, or an empty string.
    form: &'static str,
}

/// Serves the files and folders behind share links. Clones share all state.
#[derive(Clone)]
pub struct ShareService {
    settings: DavSettings,
    pool: FairPool,
}

impl ShareService {
    /// Creates a service under the prefix in `settings`. It has its own thread pool, so that share
    /// links do not take threads away from users.
    pub fn new(settings: DavSettings) -> Self {
        let pool = FairPool::new(settings.max_threads, settings.budget.clone());
        Self { settings, pool }
    }

    /// Returns the queue for a link's blocking work. Each link gets the same share of threads and
    /// memory as a user.
    pub fn queue(&self, id: &str) -> UserQueue {
        self.pool.queue(&link_user_name(id))
    }

    /// Handles GET and HEAD under a share link, responding with a page, a file, or a folder as a
    /// zip archive. Only files and archives are sent as attachments. Must run on a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future has no side effects.
    pub fn show(
        &self,
        head: request::Parts,
        shared: SharedNode,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        let request_line = RequestLine::new(head.method.clone(), redact_secret(&head.uri, &shared));
        Box::pin(async move {
            let result = self.read(head, shared).await;
            let mut response =
                result.unwrap_or_else(|failure| failure.into_response(&request_line));
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                // The real reason may reveal the name of the host device and when it was last used.
                *response.body_mut() = Body::whole(UNAVAILABLE_MESSAGE.into());
                response
                    .extensions_mut()
                    .insert(Reason(UNAVAILABLE_MESSAGE.trim_end().to_owned()));
            }
            larder_http::pages::harden_shared_file(response.headers_mut());
            response
        })
    }

    async fn read(
        &self,
        head: request::Parts,
        shared: SharedNode,
    ) -> Result<Response<Body>, Failure> {
        let archive = requested_archive(head.uri.query().unwrap_or_default())?;
        let is_selection = archive
            .as_ref()
            .is_some_and(|archive| archive.selection.is_some());
        if shared.has_download_limit && is_selection {
            return Err(Error::denied(
                "this link has a download limit: download one file or the whole folder",
            )
            .into());
        }

        let node = shared.node.clone();
        let form = if shared.upload_bytes_left > 0 {
            UPLOAD_FORM
        } else {
            ""
        };
        let texts = PageTexts {
            name: shared.name.clone(),
            description: shared.description.clone(),
            form,
        };

        let call = self.call(head, shared)?;
        if !matches!(call.method(), &Method::GET | &Method::HEAD) {
            let allowed = HeaderValue::from_static("GET, HEAD");
            return Err(options::not_allowed(&call).header(header::ALLOW, allowed));
        }

        let mut response = if node.is_file() {
            single_file(&call, &texts, node).await?
        } else {
            self.serve_folder(&call, &texts, archive).await?
        };
        if response.body().is_long() && !response.body().has_reservation() {
            let reservation = call.queue.reserve(RESPONSE_BYTES).await?;
            response.body_mut().set_reservation(reservation);
        }
        Ok(response)
    }

    /// Handles requests for the shared folder and its contents.
    async fn serve_folder(
        &self,
        call: &Arc<DavCall>,
        texts: &PageTexts,
        archive: Option<RequestedArchive>,
    ) -> Result<Response<Body>, Failure> {
        let resolved = call
            .run_lookup(|call| Ok(call.resolve(FinalSymlink::Follow)?))
            .await?;
        let found = match resolved {
            Resolved::Found(found) if found.node.is_file() => return content(call, found).await,
            Resolved::Found(found) if found.node.is_folder() => found,
            _ => return Err(not_found(call)),
        };

        let names = path_names(call);
        let name = names.last().unwrap_or(&texts.name);
        if let Some(RequestedArchive { selection }) = archive {
            return archive::response(call, &found.node, name, selection).await;
        }

        // Uploads always go into the shared folder itself, so subfolders get no form.
        let (parent_link, form) = if names.is_empty() {
            (String::new(), texts.form)
        } else {
            (folder_page::parent_link(call), "")
        };
        let description = format!("<small>{}</small>", escape(&texts.description));
        let commands = format!("<a class=\"cta\" href=\"?{ARCHIVE_QUERY}\">Download all</a>{form}");
        let page = || {
            let head = folder_page::head(Heading {
                title: &name.to_string_lossy(),
                above: &parent_link,
                below: &description,
                actions: &commands,
            });
            folder_page::entries(call, &found.node, head, PageAudience::Visitors)
        };
        Ok(folder_page::response(call, PageKind::Shared, page))
    }

    /// Builds the `DavCall` for a request to `shared`.
    ///
    /// # Errors
    /// 400 or 404 for an invalid URL; 400 for invalid preconditions.
    fn call(&self, head: request::Parts, shared: SharedNode) -> Result<Arc<DavCall>, Failure> {
        let redacted_uri = redact_secret(&head.uri, &shared);
        let SharedNode {
            id,
            secret,
            drive,
            id_offset,
            node,
            base_path,
            account_check,
            ..
        } = shared;

        // The link acts as a read-only project, whose name is the secret.
        let projects = vec![DavProject {
            name: secret,
            // Only Nextcloud's dialect uses the number.
            number: ProjectNumber::HOME,
            role: Role::Viewer,
            id_offset,
            audience: Audience::Member,
        }];
        let settings = Arc::new(DavSettings {
            projects,
            base_path,
            ..self.settings.clone()
        });
        let drives = [drive.clone()].into();
        let pool = self.pool.clone();
        let service = Service {
            drive,
            project: 0,
            drives,
            root: node.id,
            settings,
            pool,
        };

        let user = User {
            name: link_user_name(&id),
            role: Role::Viewer,
            may_star: false,
            device: None,
        };
        let mut call =
            DavCall::new(Arc::new(service), user, head)?.with_account_check(account_check);
        // The secret was needed only to parse the URL, and must not reach the log.
        call.head.uri = redacted_uri;
        Ok(Arc::new(call))
    }
}

/// Parses an [`ARCHIVE_QUERY`], and returns `None` for any other query.
///
/// # Errors
/// `Invalid` or `NameTooLong` for a bad name.
fn requested_archive(query: &str) -> Result<Option<RequestedArchive>, Error> {
    if query == ARCHIVE_QUERY {
        return Ok(Some(RequestedArchive { selection: None }));
    }
    let Some((ARCHIVE_QUERY, list)) = query.split_once('=') else {
        return Ok(None);
    };
    let mut names = BTreeSet::new();
    for name in list.split('/') {
        names.insert(Name::new(percent::decoded(name.as_bytes())?)?);
    }
    let paths = names.into_iter().map(|name| DrivePath::from(vec![name]));
    Ok(Some(RequestedArchive {
        selection: Some(paths.collect()),
    }))
}

/// Returns the user name under which a link uses threads, memory and locks. It cannot collide with
/// a real user's name.
fn link_user_name(id: &str) -> String {
    format!("link {id}")
}

/// Returns a URL with the ID of the link in place of its secret. The query is dropped unless the
/// link serves thumbnails, because handlers read it only to choose a thumbnail.
fn redact_secret(uri: &Uri, shared: &SharedNode) -> Uri {
    let mut url = uri
        .path()
        .replacen(&*shared.secret.to_string_lossy(), &shared.id, 1);
    let serves_thumbnails = !shared.has_download_limit;
    if serves_thumbnails && let Some(query) = uri.query() {
        url = format!("{url}?{query}");
    }
    url.parse().unwrap_or_default()
}

/// Returns the path segments of the URL that follow the link's secret.
fn path_names(call: &DavCall) -> &[Name] {
    match &call.url {
        ParsedUrl::InProject { path, .. } => path.names(),
        ParsedUrl::ServerRoot | ParsedUrl::ProjectList => &[],
    }
}

fn not_found(call: &DavCall) -> Failure {
    Error::not_found(call.head.uri.path()).into()
}

/// Handles requests for a shared file. The link's root serves a page, and the file's name below the
/// root serves the content.
async fn single_file(
    call: &Arc<DavCall>,
    texts: &PageTexts,
    node: Node,
) -> Result<Response<Body>, Failure> {
    match path_names(call) {
        [] => {
            let drive = call.service.drive.clone();
            let file = node.clone();
            let estimator = AvailabilityEstimator::default();
            let residency = move || {
                folder_page::residency_text(&drive, &estimator, &file, PageAudience::Visitors)
            };
            let residency = call.queue.call(residency).await?;

            let description = [residency.as_str(), &texts.description]
                .into_iter()
                .filter(|text| !text.is_empty());
            let description = description.collect::<Vec<_>>().join(", ");
            Ok(folder_page::response(call, PageKind::Shared, || {
                folder_page::single_file_page(call, &texts.name, &node, &description)
            }))
        }
        [only] if *only == texts.name => content(call, FoundNode { node, entry: None }).await,
        _ => Err(not_found(call)),
    }
}

/// Responds with a file, or ranges of it, as an attachment.
async fn content(call: &Arc<DavCall>, found: FoundNode) -> Result<Response<Body>, Failure> {
    call.conditions
        .check(call, &Resolved::Found(found.clone()))?;
    let name = call.url.name(&call.service.settings.projects);
    let mut response = get::file(call, &found.node, name).await?;
    response.headers_mut().insert(
        header::CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment"),
    );
    Ok(response)
}
