//! PROPFIND: parses which properties are requested, and streams the multistatus response while
//! reading the catalog.
//!
//! All depths are supported, infinity included. The response is produced in batches of limited
//! size, so memory use does not depend on the number of resources.

use crate::body::{BatchSource, Body, StartedBody};
use crate::call::{DavCall, Depth};
use crate::encoding::Compressed;
use crate::failure::Failure;
use crate::methods::multistatus;
use crate::methods::nextcloud::ListKind;
use crate::methods::props::{self, LiveProp};
use crate::methods::responses::{PropItem, RequestedProps, ResponseWriter};
use crate::path::{self, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use crate::walk::{MAX_ENTRIES_PER_BATCH, Walk, WalkStep};
use crate::xml::{self, Element};
use crate::{Incoming, Service, read_xml_body};
use bytes::Bytes;
use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use larder_core::{Error, Name, Node, NodeId, Result, Role, percent};
use larder_http::Coding;
use std::collections::VecDeque;
use std::sync::Arc;

/// Handles PROPFIND.
pub(crate) async fn propfind(
    call: Arc<DavCall>,
    body: Incoming,
) -> Result<Response<Body>, Failure> {
    let depth = call.depth()?.unwrap_or(Depth::Infinity);
    let requested = read_request(&call, body).await?;

    let lookup = |call: &DavCall| {
        let resolved = call.resolve(FinalSymlink::Follow)?;
        if let Resolved::Found(found) = &resolved
            && path::is_visible(found.node.kind)
        {
            call.conditions.check(call, &resolved)?;
        }
        Ok(resolved)
    };
    let resolved = call.run_lookup(lookup).await?;
    let node = match resolved {
        Resolved::ProjectList => {
            let leading = call
                .run_lookup(move |call| top_level_entries(call, depth))
                .await?;
            return respond_with_entries(&call, requested, leading, None).await;
        }
        Resolved::Found(FoundNode { node, .. }) if path::is_visible(node.kind) => node,
        _ => return Err(Error::not_found(call.head.uri.path()).into()),
    };

    let settings = &call.service.settings;
    let href = call.url.href(settings, node.is_folder());
    let mut walk = None;
    if node.is_folder() && depth != Depth::Zero {
        let drive = call.service.drive.clone();
        let is_recursive = depth == Depth::Infinity;
        walk = Some(Walk::new(drive, node.id, href.clone(), is_recursive));
    }
    if call.service.is_nextcloud() {
        walk = walk.map(Walk::without_linked_folders);
    }

    let name = call.url.name(&settings.projects);
    let leading = LeadingEntry {
        href,
        name,
        node,
        kind: EntryKind::InProject,
    };
    respond_with_entries(&call, requested, VecDeque::from([leading]), walk).await
}

/// Responds with the properties of `leading_entries` and of every resource that `walk` finds.
async fn respond_with_entries(
    call: &DavCall,
    mut requested: RequestedProps,
    leading_entries: VecDeque<LeadingEntry>,
    walk: Option<Walk>,
) -> Result<Response<Body>, Failure> {
    let is_single_folder =
        walk.is_none() && leading_entries.len() == 1 && leading_entries[0].node.is_folder();
    if is_single_folder {
        requested.add_quota();
    }

    // Only quick responses are produced inline. Nextcloud clients get entity tags for folders,
    // which may require reading many changes from the catalog, and a file's residency requires
    // reading part of its manifest.
    let is_slow =
        |live: LiveProp| live.is_quota() || matches!(live, LiveProp::Residency | LiveProp::HeldBy);
    let is_quick = !call.service.is_nextcloud() && !requested.live().any(is_slow);
    let lists_children = walk.is_some();
    let first_batch = if !lists_children && call.lookup_budget.is_inline() && is_quick {
        FirstBatch::Inline
    } else {
        FirstBatch::OnWorker
    };

    let responses = ResponseWriter::new(call, requested, lists_children);
    let entries = Files {
        leading_entries,
        walk,
        encoded_name: Vec::new(),
    };
    stream_multistatus(call, MultistatusBody { responses, entries }, first_batch).await
}

/// Where the first batch of a response is produced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FirstBatch {
    /// On the current task. The response is not compressed.
    Inline,
    /// On a worker thread.
    OnWorker,
}

/// Streams `body` as the response.
pub(crate) async fn stream_multistatus<E: Entries>(
    call: &DavCall,
    body: MultistatusBody<E>,
    first_batch: FirstBatch,
) -> Result<Response<Body>, Failure> {
    let is_inline = first_batch == FirstBatch::Inline;
    let coding = if is_inline {
        None
    } else {
        accepted_coding(call.headers())
    };
    let mut body = Compressed::new(body, coding);
    let started = if is_inline {
        // For a few cheap resources, a switch to another thread would take longer than the work.
        let mut ready = VecDeque::new();
        let has_more = body.next(&mut ready)?;
        StartedBody {
            batches: body,
            ready,
            has_more,
            needs_worker: true,
        }
    } else {
        StartedBody::new(&call.queue, body, Compressed::has_started).await?
    };

    let coding = started.batches.coding();
    let body = Body::resume(call.request_line(), call.queue.clone(), started, None);
    let mut response = multistatus::response(body);
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if let Some(coding) = coding {
        headers.insert(
            header::CONTENT_ENCODING,
            HeaderValue::from_static(coding.name()),
        );
    }
    Ok(response)
}

fn accepted_coding(headers: &HeaderMap) -> Option<Coding> {
    Coding::negotiate(
        headers
            .get_all(header::ACCEPT_ENCODING)
            .iter()
            .map(HeaderValue::as_bytes),
    )
}

/// Returns the entries to list for the project list or the server root.
fn top_level_entries(call: &DavCall, depth: Depth) -> Result<VecDeque<LeadingEntry>, Failure> {
    let mut urls = vec![call.url.clone()];
    if depth != Depth::Zero && call.url == ParsedUrl::ServerRoot {
        urls.push(ParsedUrl::ProjectList);
    } else if depth != Depth::Zero {
        let projects = 0..call.service.settings.projects.len();
        urls.extend(projects.map(ParsedUrl::root));
    }
    urls.iter().map(|url| top_level_entry(call, url)).collect()
}

/// Describes a project's root, or a virtual folder above the projects. Virtual folders have no
/// node, so they show the properties of the first project's root.
fn top_level_entry(call: &DavCall, url: &ParsedUrl) -> Result<LeadingEntry, Failure> {
    call.lookup_budget.spend()?;
    let settings = &call.service.settings;
    let service = call.service.clone().for_url(url);
    let node = service.drive.node(NodeId::ROOT)?;

    let (name, kind) = match url {
        ParsedUrl::ServerRoot => (None, EntryKind::Virtual),
        ParsedUrl::ProjectList => (
            Name::new(settings.prefix.trim_start_matches('/')).ok(),
            EntryKind::Virtual,
        ),
        ParsedUrl::InProject { .. } => {
            let role = service.role(&call.user);
            (
                url.name(&settings.projects),
                EntryKind::Project(service, role),
            )
        }
    };
    Ok(LeadingEntry {
        href: url.folder_href(settings),
        name,
        node,
        kind,
    })
}

/// Reads the request body and returns the requested properties.
pub(crate) async fn read_request(
    call: &DavCall,
    body: Incoming,
) -> Result<RequestedProps, Failure> {
    let is_windows = call
        .header_text("user-agent")
        .ok()
        .flatten()
        .is_some_and(|agent| agent.contains("Microsoft"));
    parse(&read_xml_body(body).await?, is_windows)
}

/// Parses the request body. An empty body means allprop. Source: RFC 4918 § 9.1.
fn parse(body: &[u8], is_windows: bool) -> Result<RequestedProps, Failure> {
    let live = |live: &[LiveProp]| live.iter().copied().map(PropItem::Live).collect::<Vec<_>>();
    let mut requested = RequestedProps {
        items: live(props::ALLPROP),
        ..RequestedProps::default()
    };
    requested.items.push(PropItem::AllDead);
    if is_windows {
        requested.items.extend(live(props::ALLPROP_WINDOWS));
    }
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(requested);
    }

    let source = std::str::from_utf8(body)
        .map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;
    if !root.is_dav("propfind") {
        return Err(Failure::bad_request("invalid XML: expected propfind"));
    }

    let child = |name: &str| root.dav_child(name);
    match (child("prop"), child("allprop"), child("propname")) {
        (Some(prop), None, None) => {
            requested.items.clear();
            requested.lists_missing = true;
            add_requested(&mut requested, prop)?;
        }
        (None, None, Some(_)) => {
            requested.items = live(LiveProp::ALL);
            requested.items.push(PropItem::AllDead);
            requested.names_only = true;
        }
        (None, Some(_), None) => {
            if let Some(include) = child("include") {
                add_requested(&mut requested, include)?;
            }
        }
        _ => {
            return Err(Failure::bad_request(
                "invalid XML: expected one of prop, allprop and propname",
            ));
        }
    }
    Ok(requested)
}

/// Adds the properties named in `prop`, skipping live properties that are already included.
pub(crate) fn add_requested(requested: &mut RequestedProps, prop: &Element) -> Result<(), Failure> {
    let already_included: Vec<LiveProp> = requested.live().collect();
    for Element { name, .. } in prop.children() {
        let tag = requested.names.add(name)?;
        match LiveProp::find(name) {
            Some(live) if already_included.contains(&live) => {}
            Some(live) => requested.items.push(PropItem::Live(live)),
            None => requested.items.push(PropItem::Dead(name.clone(), tag)),
        }
    }
    Ok(())
}

/// A resource that is listed before the entries found by walking the folder, such as the folder
/// itself.
struct LeadingEntry {
    href: Vec<u8>,
    name: Option<Name>,
    node: Node,
    kind: EntryKind,
}

enum EntryKind {
    /// A folder above the projects.
    Virtual,
    /// The root of a project in the list of projects, with the user's role there.
    Project(Arc<Service>, Role),
    /// A resource in the project that the request targets.
    InProject,
}

/// An iterator over the resources in a multistatus response.
pub(crate) trait Entries: Send + 'static {
    /// Starts the `response` element for the next resource, unless the resource is hidden from
    /// clients. Returns false when there are no more resources.
    fn begin_next(&mut self, responses: &mut ResponseWriter) -> Result<bool>;
}

/// The response elements of all resources.
pub(crate) struct MultistatusBody<E> {
    pub responses: ResponseWriter,
    pub entries: E,
}

/// The files and folders at a URL.
struct Files {
    leading_entries: VecDeque<LeadingEntry>,
    walk: Option<Walk>,
    /// A buffer that all entries reuse.
    encoded_name: Vec<u8>,
}

impl Entries for Files {
    fn begin_next(&mut self, responses: &mut ResponseWriter) -> Result<bool> {
        if let Some(entry) = self.leading_entries.pop_front() {
            let is_virtual = matches!(entry.kind, EntryKind::Virtual);
            if let EntryKind::Project(service, role) = entry.kind {
                responses.switch_project(service, role);
            }
            responses.begin(&[&entry.href], entry.name, entry.node);
            if is_virtual {
                responses.mark_as_list(ListKind::Projects);
            }
            return Ok(true);
        }

        let Some(walk) = &mut self.walk else {
            return Ok(false);
        };
        match walk.step()? {
            WalkStep::Entry(name, node) if responses.supports_name(&name) => {
                self.encoded_name.clear();
                percent::encode(name.as_bytes(), &mut self.encoded_name);
                if node.is_folder() {
                    self.encoded_name.push(b'/');
                }
                responses.begin(&[walk.href(), &self.encoded_name], Some(name), node);
            }
            WalkStep::Entry(..) | WalkStep::Hidden => {}
            WalkStep::End => return Ok(false),
        }
        Ok(true)
    }
}

impl<E: Entries> BatchSource for MultistatusBody<E> {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        for _ in 0..MAX_ENTRIES_PER_BATCH {
            // Finish the current entry, which may have been started in the previous batch.
            let has_room = self.responses.continue_entry()?;
            if !has_room {
                break;
            }
            if !self.entries.begin_next(&mut self.responses)? {
                into.push_back(self.responses.finish());
                return Ok(false);
            }
        }
        let batch = self.responses.take();
        if !batch.is_empty() {
            into.push_back(batch);
        }
        Ok(true)
    }
}

/// Checks that parsing a PROPFIND body never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(parse(input, true));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics() {
        fuzz(&seeds("webdav/propfind"), fuzz_check);
    }
}
