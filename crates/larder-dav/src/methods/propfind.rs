//! PROPFIND: parses which properties are requested, and streams a multistatus as fast as the catalog reads.
//!
//! All depths are supported, infinity included. The response is produced in batches of limited size, so
//! memory use does not depend on the number of resources.

use crate::body::{Batches, Body, StartedBody};
use crate::call::{DavCall, Depth};
use crate::encoding::Compressed;
use crate::failure::Failure;
use crate::methods::multistatus;
use crate::methods::nextcloud::ListKind;
use crate::methods::props::{self, LiveProp};
use crate::methods::responses::{PropItem, RequestedProps, Responses};
use crate::path::{self, FinalSymlink, FoundNode, ParsedUrl, Resolved};
use crate::walk::{ENTRIES_PER_BATCH_MAX, Walk, WalkStep};
use crate::xml::{self, Element};
use crate::{Incoming, Service, whole};
use bytes::Bytes;
use http::Response;
use http::header::{self, HeaderMap, HeaderValue};
use larder_core::{Error, Name, Node, NodeId, Result, Role, percent};
use larder_gate::Coding;
use std::collections::VecDeque;
use std::sync::Arc;

/// Answers PROPFIND.
pub(crate) async fn propfind(call: Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let depth = call.depth()?.unwrap_or(Depth::Infinity);
    let asked = read_request(&call, body).await?;
    let look = |call: &DavCall| {
        let resolved = call.resolve(FinalSymlink::Follow)?;
        if let Resolved::Known(found) = &resolved
            && path::is_shown(found.node.kind)
        {
            call.conditions.check(call, &resolved)?;
        }
        Ok(resolved)
    };
    let resolved = call.read(look).await?;
    let node = match resolved {
        Resolved::Top => {
            let first = call.read(move |call| listed(call, depth)).await?;
            return answer(&call, asked, first, None).await;
        }
        Resolved::Known(FoundNode { node, .. }) if path::is_shown(node.kind) => node,
        _ => return Err(Error::not_found(call.head.uri.path()).into()),
    };
    let settings = &call.service.settings;
    let href = call.place.href(settings, node.is_folder());
    let walk = (node.is_folder() && depth != Depth::Zero)
        .then(|| Walk::new(call.service.drive.clone(), node.id, href.clone(), depth == Depth::Infinity));
    let walk = if call.service.is_nextcloud() { walk.map(Walk::without_linked_folders) } else { walk };
    let name = call.place.name(&settings.projects);
    let first = First { href, name, node, kind: Kind::Inside };
    answer(&call, asked, VecDeque::from([first]), walk).await
}

/// Responds with the properties of `first` and of every resource that `walk` finds.
async fn answer(
    call: &DavCall,
    mut asked: RequestedProps,
    first: VecDeque<First>,
    walk: Option<Walk>,
) -> Result<Response<Body>, Failure> {
    if walk.is_none() && first.len() == 1 && first.iter().all(|first| first.node.is_folder()) {
        asked.add_quota();
    }
    // For the entity tag of a folder, the catalog may have to read many changes, and for the residency of a
    // file a part of its manifest.
    let is_slow = |live: LiveProp| live.is_quota() || matches!(live, LiveProp::Residency | LiveProp::HeldBy);
    let is_quick = !call.service.is_nextcloud() && !asked.live().any(is_slow);
    let is_few = walk.is_none() && call.steps.is_small() && is_quick;
    let responses = Responses::new(call, asked, walk.is_some());
    respond(call, MultistatusBody { responses, entries: Files { first, walk } }, is_few).await
}

/// Responds with what `answer` writes. `is_few` means that this takes no time.
pub(crate) async fn respond<E: Entries>(
    call: &DavCall,
    answer: MultistatusBody<E>,
    is_few: bool,
) -> Result<Response<Body>, Failure> {
    let coding = if is_few { None } else { accepted(call.headers()) };
    let mut answer = Compressed::new(answer, coding);
    let begun = if is_few {
        // For a few cheap resources, a switch to another thread would take longer than the work.
        let mut ready = VecDeque::new();
        let more = answer.next(&mut ready)?;
        StartedBody { batches: answer, ready, more, needs_jobs: true }
    } else {
        StartedBody::new(&call.lane, answer, Compressed::has_begun).await?
    };
    let coding = begun.batches.coding();
    let mut response = multistatus::answer(Body::resume(call.line(), call.lane.clone(), begun, None));
    let headers = response.headers_mut();
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if let Some(coding) = coding {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
    }
    Ok(response)
}

fn accepted(headers: &HeaderMap) -> Option<Coding> {
    Coding::accepted(headers.get_all(header::ACCEPT_ENCODING).iter().map(HeaderValue::as_bytes))
}

/// Returns the resources to list for the list of projects, or for the folder above it.
fn listed(call: &DavCall, depth: Depth) -> Result<VecDeque<First>, Failure> {
    let mut places = vec![call.place.clone()];
    if depth != Depth::Zero && call.place == ParsedUrl::Site {
        places.push(ParsedUrl::Top);
    } else if depth != Depth::Zero {
        let projects = 0..call.service.settings.projects.len();
        places.extend(projects.map(ParsedUrl::root));
    }
    places.iter().map(|place| top(call, place)).collect()
}

/// Describes the root of a project, or a folder above the projects. Those have no nodes, so they show the
/// properties of the first project's root.
fn top(call: &DavCall, place: &ParsedUrl) -> Result<First, Failure> {
    call.steps.take()?;
    let settings = &call.service.settings;
    let service = call.service.clone().about(place);
    let node = service.drive.node(NodeId::ROOT)?;
    let (name, kind) = match place {
        ParsedUrl::Site => (None, Kind::Above),
        ParsedUrl::Top => (Name::new(settings.prefix.trim_start_matches('/')).ok(), Kind::Above),
        ParsedUrl::In { .. } => {
            let role = service.role(&call.user);
            (place.name(&settings.projects), Kind::Project(service, role))
        }
    };
    Ok(First { href: place.href(settings, true), name, node, kind })
}

/// Reads from the body of a request which properties it asks for.
pub(crate) async fn read_request(call: &DavCall, body: Incoming) -> Result<RequestedProps, Failure> {
    let is_windows = call.text("user-agent").ok().flatten().is_some_and(|agent| agent.contains("Microsoft"));
    parse(&whole(body).await?, is_windows)
}

/// Parses the request body. An empty body means allprop. Source: RFC 4918 § 9.1.
fn parse(body: &[u8], is_windows: bool) -> Result<RequestedProps, Failure> {
    let live = |live: &[LiveProp]| live.iter().copied().map(PropItem::Live).collect::<Vec<_>>();
    let mut asked = RequestedProps { items: live(props::ALLPROP), ..RequestedProps::default() };
    asked.items.push(PropItem::AllDead);
    if is_windows {
        asked.items.extend(live(props::ALLPROP_WINDOWS));
    }
    if body.iter().all(u8::is_ascii_whitespace) {
        return Ok(asked);
    }
    let source =
        std::str::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;
    if !root.is_dav("propfind") {
        return Err(Failure::bad_request("invalid XML: expected propfind"));
    }
    let wanted = |name: &str| root.dav_child(name);
    match (wanted("prop"), wanted("allprop"), wanted("propname")) {
        (Some(prop), None, None) => {
            asked.items.clear();
            asked.lists_missing = true;
            add(&mut asked, prop)?;
        }
        (None, None, Some(_)) => {
            asked.items = live(LiveProp::ALL);
            asked.items.push(PropItem::AllDead);
            asked.is_names = true;
        }
        (None, Some(_), None) => {
            if let Some(include) = wanted("include") {
                add(&mut asked, include)?;
            }
        }
        _ => return Err(Failure::bad_request("invalid XML: expected one of prop, allprop and propname")),
    }
    Ok(asked)
}

/// Adds the properties that `prop` names. Live ones that are there already are not repeated.
pub(crate) fn add(asked: &mut RequestedProps, prop: &Element) -> Result<(), Failure> {
    let known: Vec<LiveProp> = asked.live().collect();
    for Element { name, .. } in prop.children() {
        let tag = asked.names.add(name)?;
        match LiveProp::find(name) {
            Some(live) if known.contains(&live) => {}
            Some(live) => asked.items.push(PropItem::Live(live)),
            None => asked.items.push(PropItem::Dead(name.clone(), tag)),
        }
    }
    Ok(())
}

/// A resource that is listed before the walk.
struct First {
    href: Vec<u8>,
    name: Option<Name>,
    node: Node,
    kind: Kind,
}

enum Kind {
    /// A folder above the projects.
    Above,
    /// The root of a project in the list of projects, with the user's role there.
    Project(Arc<Service>, Role),
    /// A resource in the project that the request is about.
    Inside,
}

/// Finds the resources of an answer, one after another.
pub(crate) trait Entries: Send + 'static {
    /// Begins the response element of the next resource, unless it is hidden from clients. Returns false at
    /// the end.
    fn begin(&mut self, responses: &mut Responses) -> Result<bool>;
}

/// The response elements of all resources.
pub(crate) struct MultistatusBody<E> {
    pub responses: Responses,
    pub entries: E,
}

/// The files and folders at a URL.
struct Files {
    first: VecDeque<First>,
    walk: Option<Walk>,
}

impl Entries for Files {
    fn begin(&mut self, responses: &mut Responses) -> Result<bool> {
        if let Some(First { href, name, node, kind }) = self.first.pop_front() {
            let is_above = matches!(kind, Kind::Above);
            if let Kind::Project(service, role) = kind {
                responses.turn_to(service, role);
            }
            responses.begin(&[&href], name, node);
            if is_above {
                responses.describe_list(ListKind::Projects);
            }
            return Ok(true);
        }
        let Some(walk) = &mut self.walk else { return Ok(false) };
        match walk.step()? {
            WalkStep::Entry(name, node) if responses.can_name(&name) => {
                let mut encoded = Vec::with_capacity(name.as_bytes().len() + 1);
                percent::encode(name.as_bytes(), &mut encoded);
                if node.is_folder() {
                    encoded.push(b'/');
                }
                responses.begin(&[walk.href(), &encoded], Some(name), node);
            }
            WalkStep::Entry(..) | WalkStep::Hidden => {}
            WalkStep::End => return Ok(false),
        }
        Ok(true)
    }
}

impl<E: Entries> Batches for MultistatusBody<E> {
    fn next(&mut self, into: &mut VecDeque<Bytes>) -> Result<bool> {
        for _ in 0..ENTRIES_PER_BATCH_MAX {
            if !self.responses.resume()? {
                break;
            }
            if !self.entries.begin(&mut self.responses)? {
                into.push_back(self.responses.finish());
                return Ok(false);
            }
        }
        into.extend(Some(self.responses.take()).filter(|bytes| !bytes.is_empty()));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_propfind_body_panics() {
        let bodies = [
            "<D:propfind xmlns:D='DAV:'><D:prop><D:getetag/><x xmlns='urn:x'/><y/></D:prop></D:propfind>",
            "<propfind xmlns='DAV:'><allprop/><include><supportedlock/></include></propfind>",
            "<propfind xmlns='DAV:'><propname/></propfind>",
        ];
        fuzz(&bodies, |body| parse(body, true));
    }
}
