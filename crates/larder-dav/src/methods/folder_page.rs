//! A folder as an HTML page for browsers: escaped, without scripts, and streamed without a limit on its
//! length.

use crate::body::{Batches, Body};
use crate::call::DavCall;
use crate::path::ParsedUrl;
use crate::walk::{BATCH_BYTES, ENTRIES_PER_BATCH_MAX, Walk, WalkStep};
use crate::xml_writer::escape;
use bytes::Bytes;
use http::{Method, Response};
use larder_core::{ByteSize, Name, Node, Result, Timestamp, name_text, percent};
use larder_drive::{Drive, HeldStates, LocalState};
use larder_pages::{PageKind, page_start};
use std::collections::VecDeque;
use std::sync::Arc;

const EMPTY: &str = "<tr><td>This folder is empty.</td></tr>\n";
const TAIL: &str = "</tbody></table></main></body></html>\n";
/// The extensions of the files of which each server makes thumbnails.
const PICTURES: [&str; 5] = [".jpg", ".jpeg", ".png", ".webp", ".gif"];

/// The people who see a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Members of the project.
    Members,
    /// People without an account.
    Strangers,
    /// Such people, for whom pictures are shown as a wall of thumbnails.
    Gallery,
}

/// Returns the page of `folder`, or of the list of projects for `None`.
pub(crate) fn page(call: &DavCall, folder: Option<&Node>) -> Response<Body> {
    let name = call.place.name(&call.service.settings.projects);
    let title = name.map_or("Projects".into(), |name| name.to_string_lossy().into_owned());
    answer(call, PageKind::Folder, || {
        let head = head(&title, &link_above(call), "", "");
        match folder {
            Some(folder) => entries(call, folder, head, Audience::Members),
            None => projects(call, head),
        }
    })
}

/// Returns a page of this kind. Its body is made only for GET.
pub(crate) fn answer(call: &DavCall, kind: PageKind, body: impl FnOnce() -> Body) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    response.headers_mut().extend(kind.headers());
    if call.method() != Method::HEAD {
        *response.body_mut() = body();
    }
    response
}

/// Returns a page up to the first entry. `above`, `below` and `commands` are HTML above its title, below it
/// and beside it.
pub(crate) fn head(title: &str, above: &str, below: &str, commands: &str) -> Vec<u8> {
    let start = page_start(title, "");
    let title = escape(&name_text::visible(title));
    format!(
        "{start}<div class=\"bar\"><div>{above}<h1>{title}</h1>{below}</div>{commands}</div>\n<table>\
         <thead><tr><th>Name</th><th>Size</th><th>Changed (UTC)</th></tr></thead><tbody>\n"
    )
    .into_bytes()
}

/// Returns the link to the folder above, as HTML: for a project, to the list of projects.
pub(crate) fn link_above(call: &DavCall) -> String {
    let ParsedUrl::In { project, path, .. } = &call.place else { return String::new() };
    let above = match path.split() {
        Some((path, _)) => ParsedUrl::In { project: *project, path, slash: true },
        None => ParsedUrl::Top,
    };
    format!("<a href=\"{}\">Folder above</a>", String::from_utf8_lossy(&href(call, &above)))
}

/// Returns the page of a folder after its `head`.
pub(crate) fn entries(call: &DavCall, folder: &Node, head: Vec<u8>, audience: Audience) -> Body {
    let drive = call.service.drive.clone();
    let walk = Walk::new(drive.clone(), folder.id, href(call, &call.place), false).below(call.service.root);
    let states = HeldStates::default();
    let page = Page { head: Some(head), is_empty: true, walk, drive, states, audience };
    Body::feed(call.line(), call.lane.clone(), page, None)
}

/// Returns the page of a single file. `about` is text below its name.
pub(crate) fn single(call: &DavCall, name: &Name, file: &Node, about: &str) -> Body {
    let title = name.to_string_lossy();
    let mut page = head(&title, "", "", "");
    let mut href = href(call, &call.place);
    percent::encode(name.as_bytes(), &mut href);
    let size = ByteSize(file.size_bytes()).to_string();
    write_row(&mut page, &href, &title, [about, &size, &minute(file.mtime)]);
    page.extend_from_slice(TAIL.as_bytes());
    Body::whole(page.into())
}

/// Describes where the content of a file is, if devices have published it; otherwise returns an empty text.
/// Strangers do not learn the names of the devices. All files of a page share `states`.
pub(crate) fn place_of(
    drive: &Drive,
    states: &HeldStates,
    file: &Node,
    audience: Audience,
) -> Result<String> {
    let held = drive.held().content(file)?;
    let Some(head) = file.head().filter(|_| held.is_some()) else { return Ok(String::new()) };
    let place = match states.get(drive.chunks(), head)? {
        LocalState::OnlineOnly => "Online-only",
        LocalState::Partial => "Partly at the server",
        _ if audience != Audience::Members => "",
        _ => "At the server",
    };
    let devices = if audience == Audience::Members { drive.held_by(file)? } else { Vec::new() };
    if devices.is_empty() {
        return Ok(place.to_owned());
    }
    Ok(format!("{place}, held by {}", devices.join(", ")))
}

/// Returns the list of projects after its `head`.
fn projects(call: &DavCall, mut head: Vec<u8>) -> Body {
    let projects = &call.service.settings.projects;
    for (index, project) in projects.iter().enumerate() {
        let place = ParsedUrl::root(index);
        write_row(&mut head, &href(call, &place), &project.name.to_string_lossy(), ["", "", ""]);
    }
    let empty = if projects.is_empty() { EMPTY } else { "" };
    head.extend_from_slice(empty.as_bytes());
    head.extend_from_slice(TAIL.as_bytes());
    Body::whole(head.into())
}

/// Returns the encoded address of a folder.
fn href(call: &DavCall, place: &ParsedUrl) -> Vec<u8> {
    place.href(&call.service.settings, true)
}

/// Writes an entry with its encoded address: its name, with the place of its content below it, its size and
/// the time of its last change.
fn write_row(out: &mut Vec<u8>, href: &[u8], name: &str, about: [&str; 3]) {
    let icon = if href.ends_with(b"/") {
        "<svg class=\"i d\" viewBox=\"0 0 24 24\" aria-hidden=\"true\"><use href=\"#d\"/></svg>"
    } else {
        "<svg class=\"i\" viewBox=\"0 0 24 24\" aria-hidden=\"true\"><use href=\"#f\"/></svg>"
    };
    out.extend_from_slice(b"<tr><td>");
    out.extend_from_slice(icon.as_bytes());
    out.extend_from_slice(b"<a href=\"");
    out.extend_from_slice(href);
    let [place, size, changed] = about;
    let name = escape(&name_text::visible(name));
    let place =
        if place.is_empty() { String::new() } else { format!("<br><small>{}</small>", escape(place)) };
    let cells = format!("\">{name}</a>{place}</td><td>{size}</td><td>{changed}</td></tr>\n");
    out.extend_from_slice(cells.as_bytes());
}

/// Writes a picture with its encoded address. The style puts these rows side by side, after the others.
fn write_picture(out: &mut Vec<u8>, href: &[u8], name: &str) {
    let href = String::from_utf8_lossy(href);
    let name = escape(name);
    let picture = format!("<img src=\"{href}?thumb=256\" alt=\"\" loading=\"lazy\">");
    let row = format!("<tr class=\"p\"><td><a href=\"{href}\">{picture}{name}</a></td></tr>\n");
    out.extend_from_slice(row.as_bytes());
}

/// Returns a time to the minute.
fn minute(time: Timestamp) -> String {
    let mut text = Vec::with_capacity(20);
    crate::date::rfc3339(&mut text, time);
    let text = String::from_utf8_lossy(&text).into_owned();
    format!("<time datetime=\"{text}\">{} {}</time>", &text[..10], &text[11..16])
}

struct Page {
    head: Option<Vec<u8>>,
    is_empty: bool,
    walk: Walk,
    drive: Arc<Drive>,
    states: HeldStates,
    audience: Audience,
}

impl Batches for Page {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        let mut out = self.head.take().unwrap_or_default();
        let mut more = true;
        for _ in 0..ENTRIES_PER_BATCH_MAX {
            if out.len() >= BATCH_BYTES || !more {
                break;
            }
            match self.walk.step()? {
                WalkStep::Entry(name, node) => {
                    let (slash, size) = if node.is_folder() {
                        ("/", String::new())
                    } else {
                        ("", ByteSize(node.size_bytes()).to_string())
                    };
                    let mut href = self.walk.href().to_vec();
                    percent::encode(name.as_bytes(), &mut href);
                    href.extend_from_slice(slash.as_bytes());
                    let name = format!("{}{slash}", name.to_string_lossy());
                    let place = place_of(&self.drive, &self.states, &node, self.audience)?;
                    // A file that only devices have gets no thumbnail.
                    let is_here = self.audience == Audience::Gallery && node.is_file() && place.is_empty();
                    if is_here && PICTURES.iter().any(|end| name.to_ascii_lowercase().ends_with(end)) {
                        write_picture(&mut out, &href, &name);
                    } else {
                        write_row(&mut out, &href, &name, [&place, &size, &minute(node.mtime)]);
                    }
                    self.is_empty = false;
                }
                WalkStep::Hidden => {}
                WalkStep::End => more = false,
            }
        }
        if !more {
            let empty = if self.is_empty { EMPTY } else { "" };
            out.extend_from_slice(empty.as_bytes());
            out.extend_from_slice(TAIL.as_bytes());
        }
        if !out.is_empty() {
            into.push_back(out.into());
        }
        Ok(more)
    }
}
