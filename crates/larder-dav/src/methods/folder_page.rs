//! Renders a folder as an HTML page for browsers. The page has no scripts, escapes all names, and
//! is streamed, so folders can be of any size.

use crate::body::{BatchSource, Body};
use crate::call::DavCall;
use crate::path::ParsedUrl;
use crate::walk::{BATCH_BYTES, MAX_ENTRIES_PER_BATCH, Walk, WalkStep};
use crate::xml_writer::escape;
use bytes::Bytes;
use http::{Method, Response};
use larder_core::{ByteSize, Name, Node, Result, Timestamp, name_text, percent};
use larder_drive::{AvailabilityEstimator, Drive, LocalState, SortBy, SortOrder};
use larder_http::pages::{PageKind, page_start};
use std::collections::VecDeque;
use std::sync::Arc;

const EMPTY_ROW: &str = "<tr><td>This folder is empty.</td></tr>\n";
const PAGE_END: &str = "</tbody></table></main></body></html>\n";
/// The default order of the web app's list.
const BY_NAME: SortOrder = SortOrder {
    by: SortBy::Name,
    is_descending: false,
};

/// Who is viewing a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageAudience {
    /// Members of the project.
    Members,
    /// Visitors without an account.
    Visitors,
}

/// Returns the page of `folder`, or of the list of projects for `None`.
pub(crate) fn page(call: &DavCall, folder: Option<&Node>) -> Response<Body> {
    let name = call.url.name(&call.service.settings.projects);
    let title = name.map_or("Projects".into(), |name| {
        name.to_string_lossy().into_owned()
    });
    response(call, PageKind::Folder, || {
        let head = head(Heading {
            title: &title,
            above: &parent_link(call),
            ..Heading::default()
        });
        match folder {
            Some(folder) => entries(call, folder, head, PageAudience::Members),
            None => projects(call, head),
        }
    })
}

/// Returns a page of the given kind. `body` is not called for HEAD requests.
pub(crate) fn response(
    call: &DavCall,
    kind: PageKind,
    body: impl FnOnce() -> Body,
) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    response.headers_mut().extend(kind.headers());
    if call.method() != Method::HEAD {
        *response.body_mut() = body();
    }
    response
}

/// The title of a page, and the HTML fragments that are placed above, below and beside it.
#[derive(Default)]
pub(crate) struct Heading<'a> {
    pub title: &'a str,
    pub above: &'a str,
    pub below: &'a str,
    pub actions: &'a str,
}

/// Returns the HTML that precedes the first entry.
pub(crate) fn head(heading: Heading<'_>) -> Vec<u8> {
    let Heading {
        title,
        above,
        below,
        actions,
    } = heading;
    let start = page_start(title, "");
    let title = escape(&name_text::sanitize_for_display(title));
    format!(
        "{start}<div class=\"bar\"><div>{above}<h1>{title}</h1>{below}</div>{actions}</div>\n\
         <table><thead><tr><th>Name</th><th>Size</th><th>Changed (UTC)</th></tr></thead><tbody>\n"
    )
    .into_bytes()
}

/// Returns an HTML link to the parent folder, or to the project list for a project's root.
pub(crate) fn parent_link(call: &DavCall) -> String {
    let ParsedUrl::InProject { project, path, .. } = &call.url else {
        return String::new();
    };
    let parent = match path.split() {
        Some((path, _)) => ParsedUrl::InProject {
            project: *project,
            path,
            has_trailing_slash: true,
        },
        None => ParsedUrl::ProjectList,
    };
    format!(
        "<a href=\"{}\">Parent folder</a>",
        String::from_utf8_lossy(&href(call, &parent))
    )
}

/// Returns the body of a folder's page: `head`, followed by the entries.
pub(crate) fn entries(
    call: &DavCall,
    folder: &Node,
    head: Vec<u8>,
    audience: PageAudience,
) -> Body {
    let drive = call.service.drive.clone();
    let is_recursive = false;
    let mut walk = Walk::new(
        drive.clone(),
        folder.id,
        href(call, &call.url),
        is_recursive,
    )
    .confined_to(call.service.root);
    if audience == PageAudience::Visitors {
        walk = walk.sorted(BY_NAME);
    }

    let page = Page {
        head: Some(head),
        is_empty: true,
        walk,
        drive,
        estimator: AvailabilityEstimator::default(),
        audience,
    };
    Body::stream(call.request_line(), call.queue.clone(), page, None)
}

/// Returns the page of a single file. `description` is text below its name.
pub(crate) fn single_file_page(
    call: &DavCall,
    name: &Name,
    file: &Node,
    description: &str,
) -> Body {
    let title = name.to_string_lossy();
    let mut href = href(call, &call.url);
    percent::encode(name.as_bytes(), &mut href);
    let download = format!(
        "<a class=\"cta\" href=\"{}\">Download</a>",
        String::from_utf8_lossy(&href)
    );

    let mut page = head(Heading {
        title: &title,
        actions: &download,
        ..Heading::default()
    });
    let size = ByteSize(file.size_bytes()).to_string();
    write_row(
        &mut page,
        &href,
        &title,
        [description, &size, &time_element(file.mtime)],
    );
    page.extend_from_slice(PAGE_END.as_bytes());
    Body::whole(page.into())
}

/// Describes where a file's content is stored if it is device-hosted, and returns an empty string
/// otherwise. Device names are shown only to members. `estimator` is shared by all files on a page.
pub(crate) fn residency_text(
    drive: &Drive,
    estimator: &AvailabilityEstimator,
    file: &Node,
    audience: PageAudience,
) -> Result<String> {
    // Content that is hosted "in place" is in a folder on the server's own disk.
    let is_on_devices = drive.hosted().record(file)?.is_some() && !drive.hosted().is_in_place();
    if !is_on_devices {
        return Ok(String::new());
    }
    let Some(root) = file.manifest_root() else {
        return Ok(String::new());
    };

    let residency = match estimator.estimate(drive.chunks(), root)? {
        LocalState::OnlineOnly => "Online-only",
        LocalState::Partial => "Partly on the server",
        _ if audience == PageAudience::Visitors => "",
        _ => "On the server",
    };

    let devices = if audience == PageAudience::Members {
        drive.host_names(file)?
    } else {
        Vec::new()
    };
    if devices.is_empty() {
        return Ok(residency.to_owned());
    }
    Ok(format!("{residency}, hosted by {}", devices.join(", ")))
}

/// Returns the body of the project list: `head`, followed by the projects.
fn projects(call: &DavCall, mut head: Vec<u8>) -> Body {
    let projects = &call.service.settings.projects;
    for (index, project) in projects.iter().enumerate() {
        let url = ParsedUrl::root(index);
        write_row(
            &mut head,
            &href(call, &url),
            &project.name.to_string_lossy(),
            ["", "", ""],
        );
    }
    if projects.is_empty() {
        head.extend_from_slice(EMPTY_ROW.as_bytes());
    }
    head.extend_from_slice(PAGE_END.as_bytes());
    Body::whole(head.into())
}

/// Returns the percent-encoded URL path of a folder.
fn href(call: &DavCall, url: &ParsedUrl) -> Vec<u8> {
    url.folder_href(&call.service.settings)
}

/// Writes a table row that links to the percent-encoded `href`. `details` holds three texts: the
/// content's location (shown below the name), the size, and the modification time.
fn write_row(out: &mut Vec<u8>, href: &[u8], name: &str, details: [&str; 3]) {
    let icon = if href.ends_with(b"/") {
        "<svg class=\"i d\" viewBox=\"0 0 24 24\" aria-hidden=\"true\"><use href=\"#d\"/></svg>"
    } else {
        "<svg class=\"i\" viewBox=\"0 0 24 24\" aria-hidden=\"true\"><use href=\"#f\"/></svg>"
    };
    out.extend_from_slice(b"<tr><td>");
    out.extend_from_slice(icon.as_bytes());
    out.extend_from_slice(b"<a href=\"");
    out.extend_from_slice(href);

    let [location, size, changed] = details;
    let name = escape(&name_text::sanitize_for_display(name));
    let location = if location.is_empty() {
        String::new()
    } else {
        format!("<br><small>{}</small>", escape(location))
    };
    let cells = format!("\">{name}</a>{location}</td><td>{size}</td><td>{changed}</td></tr>\n");
    out.extend_from_slice(cells.as_bytes());
}

/// Formats a time as an HTML `time` element, displayed to the minute.
fn time_element(time: Timestamp) -> String {
    let mut text = Vec::with_capacity(20);
    crate::date::write_rfc3339(&mut text, time);
    let text = String::from_utf8_lossy(&text).into_owned();
    // The text has the form `1994-11-06T08:49:37Z`.
    let date = &text[..10];
    let hour_and_minute = &text[11..16];
    format!("<time datetime=\"{text}\">{date} {hour_and_minute}</time>")
}

struct Page {
    head: Option<Vec<u8>>,
    is_empty: bool,
    walk: Walk,
    drive: Arc<Drive>,
    estimator: AvailabilityEstimator,
    audience: PageAudience,
}

impl Page {
    /// Writes the row of the entry that the walk has just returned.
    fn write_entry(&self, out: &mut Vec<u8>, name: &Name, node: &Node) -> Result<()> {
        let (slash, size) = if node.is_folder() {
            ("/", String::new())
        } else {
            ("", ByteSize(node.size_bytes()).to_string())
        };

        let mut href = self.walk.href().to_vec();
        percent::encode(name.as_bytes(), &mut href);
        href.extend_from_slice(slash.as_bytes());

        let name = format!("{}{slash}", name.to_string_lossy());
        let residency = residency_text(&self.drive, &self.estimator, node, self.audience)?;
        let changed = time_element(node.mtime);
        write_row(out, &href, &name, [&residency, &size, &changed]);
        Ok(())
    }
}

impl BatchSource for Page {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        let mut out = self.head.take().unwrap_or_default();
        let mut has_more = true;
        for _ in 0..MAX_ENTRIES_PER_BATCH {
            if out.len() >= BATCH_BYTES || !has_more {
                break;
            }
            match self.walk.step()? {
                WalkStep::Entry(name, _) if larder_drive::is_clutter(name.as_bytes()) => {}
                WalkStep::Entry(name, node) => {
                    self.write_entry(&mut out, &name, &node)?;
                    self.is_empty = false;
                }
                WalkStep::Hidden => {}
                WalkStep::End => has_more = false,
            }
        }

        if !has_more {
            if self.is_empty {
                out.extend_from_slice(EMPTY_ROW.as_bytes());
            }
            out.extend_from_slice(PAGE_END.as_bytes());
        }
        if !out.is_empty() {
            into.push_back(out.into());
        }
        Ok(has_more)
    }
}
