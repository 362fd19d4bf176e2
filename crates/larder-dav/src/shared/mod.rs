//! Share links: shows a part of a drive to people without an account.
//!
//! URLs begin at the shared file or folder, and no symbolic link leads out of it. Files are sent by the code
//! that answers GET for WebDAV, always as attachments. `received` stores files
//! in a folder whose content stays hidden.
//!
//! The secret of a link is a part of its URLs. The log contains the id of the link in its place.

mod received;

pub use received::{DropFolder, FilePublisher};

use crate::archive;
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::listing::{self, Audience};
use crate::methods::{get, options};
use crate::path::{DavProject, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use crate::request_line::RequestLine;
use crate::xml_writer::escape;
use crate::{ANSWER_BYTES, DavSettings, Service, User};
use http::header::{self, HeaderValue};
use http::{Method, Response, StatusCode, Uri, request};
use larder_core::{Error, Name, Node, Role};
use larder_drive::{Drive, HeldStates, SeenBy};
use larder_gate::{AccountCheck, Gate, Lane};
use larder_pages::PageKind;
use std::pin::Pin;
use std::sync::Arc;

/// The message for people if a file cannot be sent now. It does not contain the reason.
const AWAY: &str = "this cannot be read now: try again later\n";
/// The query that asks for a folder as an archive.
const ARCHIVE: &str = "zip";
/// The form with which people add files to a folder that they see.
const FORM: &str = "<form class=\"add\" method=\"post\" enctype=\"multipart/form-data\"><label>Add files \
    <input name=\"file\" type=\"file\" multiple required></label><button>Send</button></form>";

/// The file or folder that a share link opens.
pub struct SharedNode {
    /// The id of the link, which is in the log.
    pub id: String,
    /// The secret of the link, with which its URLs begin.
    pub secret: Name,
    /// The drive of the project.
    pub drive: Arc<Drive>,
    /// The file or folder.
    pub node: Node,
    /// The name that people see.
    pub name: Name,
    /// The prefix that people see before the URL paths of this server: see [`DavSettings::base`].
    pub base: String,
    /// Holds while the link opens it.
    pub account_check: AccountCheck,
    /// Who shares it and until when, for people.
    pub about: String,
    /// True if people can add files to the folder, with a form.
    pub takes_files: bool,
    /// True if the page of a folder shows thumbnails.
    pub shows_pictures: bool,
}

/// What the page of a link says beside the files.
struct PageTexts {
    name: Name,
    about: String,
    /// HTML of a form, or nothing.
    form: &'static str,
    audience: Audience,
}

/// Serves what share links open. Clones share all state.
#[derive(Clone)]
pub struct ShareService {
    settings: DavSettings,
    gate: Gate,
}

impl ShareService {
    /// Creates a service below the prefix of `settings`. It has threads of its own, so that links do not take
    /// those of users.
    pub fn new(settings: DavSettings) -> Self {
        let gate = Gate::new(settings.jobs, settings.budget.clone());
        Self { settings, gate }
    }

    /// Returns the queue of a link for blocking work. It gets as many threads, and as much memory, as a user.
    pub fn lane(&self, id: &str) -> Lane {
        self.gate.lane(&user_of(id))
    }

    /// Answers GET and HEAD below a link: with a page, a file, or a folder as a zip archive. Only files and
    /// archives are attachments. Must run on a tokio runtime.
    ///
    /// # Cancel safety
    /// Dropping the future changes nothing.
    pub fn show(
        &self,
        head: request::Parts,
        shared: SharedNode,
    ) -> Pin<Box<dyn Future<Output = Response<Body>> + Send + '_>> {
        let line = RequestLine::new(head.method.clone(), logged(&head.uri, &shared));
        Box::pin(async move {
            let answer = self.read(head, shared).await;
            let mut response = answer.unwrap_or_else(|failure| failure.into_response(&line));
            if response.status() == StatusCode::SERVICE_UNAVAILABLE {
                // The reason may name the machine that has the file, and say when it was used.
                *response.body_mut() = Body::whole(AWAY.into());
            }
            larder_pages::guard_shared(response.headers_mut());
            response
        })
    }

    async fn read(&self, head: request::Parts, shared: SharedNode) -> Result<Response<Body>, Failure> {
        let is_archive = head.uri.query() == Some(ARCHIVE);
        let node = shared.node.clone();
        let form = if shared.takes_files { FORM } else { "" };
        let audience = if shared.shows_pictures { Audience::Gallery } else { Audience::Strangers };
        let texts = PageTexts { name: shared.name.clone(), about: shared.about.clone(), form, audience };
        let call = self.call(head, shared)?;
        if !matches!(call.method(), &Method::GET | &Method::HEAD) {
            let allowed = HeaderValue::from_static("GET, HEAD");
            return Err(options::not_allowed(&call).header(header::ALLOW, allowed));
        }
        let mut response = if node.is_file() {
            single_file(&call, &texts, node).await?
        } else {
            self.below_folder(&call, &texts, is_archive).await?
        };
        if response.body().is_long() && !response.body().holds_room() {
            let room = call.lane.room(ANSWER_BYTES).await?;
            response.body_mut().hold(room);
        }
        Ok(response)
    }

    /// Answers requests about the shared folder and its contents.
    async fn below_folder(
        &self,
        call: &Arc<DavCall>,
        texts: &PageTexts,
        is_archive: bool,
    ) -> Result<Response<Body>, Failure> {
        let found = match call.read(|call| Ok(call.resolve(FinalSymlink::Follow)?)).await? {
            Resolved::Known(found) if found.node.is_file() => return content(call, found).await,
            Resolved::Known(found) if found.node.is_folder() => found,
            _ => return Err(missing(call)),
        };
        let names = names_of(call);
        let name = names.last().unwrap_or(&texts.name);
        if is_archive {
            return archive::answer(call, &found.node, name, None).await;
        }
        // Files are added to the shared folder itself.
        let (above, form) =
            if names.is_empty() { (String::new(), texts.form) } else { (listing::link_above(call), "") };
        let about = format!("<small>{}</small>", escape(&texts.about));
        let commands = format!("<a class=\"cta\" href=\"?{ARCHIVE}\">Download all</a>{form}");
        let page = || {
            let head = listing::head(&name.to_string_lossy(), &above, &about, &commands);
            listing::entries(call, &found.node, head, texts.audience)
        };
        Ok(listing::answer(call, PageKind::SharedFolder, page))
    }

    /// Returns the call of a request about `shared`.
    ///
    /// # Errors
    /// 400 or 404 for the URL; 400 for preconditions.
    fn call(&self, head: request::Parts, shared: SharedNode) -> Result<Arc<DavCall>, Failure> {
        let uri = logged(&head.uri, &shared);
        let SharedNode { id, secret, drive, node, base, account_check, .. } = shared;
        let projects =
            vec![DavProject { name: secret, role: Role::Viewer, first_id: 0, seen_by: SeenBy::Member }];
        let settings = Arc::new(DavSettings { projects, base, ..self.settings.clone() });
        let drives = [drive.clone()].into();
        let gate = self.gate.clone();
        let service = Service { drive, project: 0, drives, root: node.id, settings, gate };
        let user = User { name: user_of(&id), role: Role::Viewer, device: None };
        let mut call = DavCall::new(Arc::new(service), user, head)?.with_account_check(account_check);
        call.head.uri = uri;
        Ok(Arc::new(call))
    }
}

/// Returns the name under which a link uses threads, memory and locks. No user can have it.
fn user_of(id: &str) -> String {
    format!("link {id}")
}

/// Returns the path of a URL with the id of the link in place of its secret.
fn logged(uri: &Uri, shared: &SharedNode) -> Uri {
    uri.path().replacen(&*shared.secret.to_string_lossy(), &shared.id, 1).parse().unwrap_or_default()
}

/// Returns the names in the URL below the link.
fn names_of(call: &DavCall) -> &[Name] {
    match &call.place {
        ParsedUrl::In { path, .. } => path.names(),
        ParsedUrl::Site | ParsedUrl::Top => &[],
    }
}

fn missing(call: &DavCall) -> Failure {
    Error::not_found(call.head.uri.path()).into()
}

/// Answers about a shared file: with its page, and below that, under its name, with its content.
async fn single_file(call: &Arc<DavCall>, texts: &PageTexts, node: Node) -> Result<Response<Body>, Failure> {
    match names_of(call) {
        [] => {
            let drive = call.service.drive.clone();
            let file = node.clone();
            let states = HeldStates::default();
            let place = move || listing::place_of(&drive, &states, &file, Audience::Strangers);
            let place = call.lane.call(place).await?;
            let about = [place.as_str(), &texts.about].into_iter().filter(|text| !text.is_empty());
            let about = about.collect::<Vec<_>>().join(", ");
            Ok(listing::answer(call, PageKind::SharedFile, || {
                listing::single(call, &texts.name, &node, &about)
            }))
        }
        [only] if *only == texts.name => content(call, FoundNode { node, entry: None }).await,
        _ => Err(missing(call)),
    }
}

/// Returns a file, or ranges of it, which no browser shows.
async fn content(call: &Arc<DavCall>, found: FoundNode) -> Result<Response<Body>, Failure> {
    call.conditions.check(call, &Resolved::Known(found.clone()))?;
    let name = call.place.name(&call.service.settings.projects);
    let mut response = get::file(call, &found.node, name).await?;
    response.headers_mut().insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment"));
    Ok(response)
}
