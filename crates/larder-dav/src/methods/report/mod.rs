//! REPORT: lists what the user has marked as a favourite, in all projects or below a folder. Only clients of
//! Nextcloud send it. They read and set a mark as the property `favorite`. `search` answers their SEARCH,
//! whose `condition` can ask for more.
//!
//! Sources: RFC 3253 § 3.6; Nextcloud, "Basic APIs" of WebDAV; nextcloud/NextcloudKit, `NKDataFileXML.swift`.

mod condition;
mod search;

pub(crate) use search::search;

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::checksum::OWNCLOUD;
use crate::methods::propfind::{self, Entries, MultistatusBody};
use crate::methods::responses::{RequestedProps, Responses};
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved, is_shown};
use crate::xml::{self, Element};
use crate::{Incoming, Service, User, whole};
use http::{Response, StatusCode};
use larder_core::{Error, Node, NodeId, Result, existing, stop};
use larder_drive::is_within;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// Answers REPORT.
pub(crate) async fn report(call: &Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let settings = &call.service.settings;
    let asked = parse(&whole(body).await?)?;
    let folder = match call.read(|call| Ok(call.resolve(FinalSymlink::Follow)?)).await? {
        Resolved::Top => NodeId::ROOT,
        Resolved::Known(FoundNode { node, .. }) => node.id,
        Resolved::Free { .. } | Resolved::Nowhere => {
            return Err(Error::not_found(call.head.uri.path()).into());
        }
    };
    let projects = match &call.place {
        ParsedUrl::In { project, .. } => *project..*project + 1,
        ParsedUrl::Site | ParsedUrl::Top => 0..settings.projects.len(),
    };
    let entries = Favourites {
        service: call.service.clone(),
        user: call.user.clone(),
        projects,
        folder,
        top: Vec::new(),
        parents: HashMap::new(),
        marked: Vec::new().into_iter(),
    };
    let responses = Responses::new(call, asked, true);
    propfind::respond(call, MultistatusBody { responses, entries }, false).await
}

/// Returns the properties that the body of a request asks for.
fn parse(body: &[u8]) -> Result<RequestedProps, Failure> {
    let source =
        std::str::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;
    let rules = root.children().filter(|child| is_named(child, "filter-rules"));
    let rules: Vec<&Element> = rules.flat_map(Element::children).collect();
    let is_known = |rule: &&Element| is_named(rule, "favorite") && rule.text().trim() == "1";
    if !is_named(&root, "filter-files") || rules.is_empty() || !rules.iter().all(is_known) {
        return Err(Failure::new(StatusCode::FORBIDDEN, "the only supported report is that of favourites"));
    }
    let mut asked = RequestedProps { lists_missing: true, ..RequestedProps::default() };
    if let Some(prop) = root.dav_child("prop") {
        propfind::add(&mut asked, prop)?;
    }
    Ok(asked)
}

fn is_named(element: &Element, local: &str) -> bool {
    element.name.ns() == OWNCLOUD && element.name.local() == local
}

/// Finds the favourites of a user, one project after the other.
struct Favourites {
    /// The service for the project that is being read.
    service: Arc<Service>,
    user: User,
    /// The projects that follow.
    projects: Range<usize>,
    /// The requested folder. For the list of projects, that is the root of each.
    folder: NodeId,
    /// Its address in the project that is being read, with a slash at its end. The request may spell it in
    /// another way.
    top: Vec<u8>,
    /// The folders of the marked nodes so far, and whether they are in the requested one.
    parents: HashMap<NodeId, bool>,
    /// Marked nodes of the project that were not listed yet.
    marked: std::vec::IntoIter<NodeId>,
}

impl Favourites {
    /// Returns false for a node outside of the requested folder. This costs much less than its path. A file
    /// with several names may be inside.
    fn may_be_inside(&mut self, node: &Node) -> Result<bool> {
        let has_one_name = node.name.is_some() && (node.is_folder() || node.nlink <= 1);
        if self.folder == NodeId::ROOT || self.folder == node.id || !has_one_name {
            return Ok(true);
        }
        if let Some(is_inside) = self.parents.get(&node.parent) {
            return Ok(*is_inside);
        }
        let is_inside = is_within(self.service.drive.catalog(), node.parent, self.folder)?;
        self.parents.insert(node.parent, is_inside);
        Ok(is_inside)
    }
}

impl Entries for Favourites {
    fn begin(&mut self, responses: &mut Responses) -> Result<bool> {
        stop::check()?;
        let Some(id) = self.marked.next() else {
            let Some(project) = self.projects.next() else { return Ok(false) };
            self.service = self.service.clone().about(&ParsedUrl::root(project));
            responses.turn_to(self.service.clone(), self.service.role(&self.user));
            let Some(path) = existing(self.service.drive.path_of(self.folder))? else { return Ok(true) };
            self.top = ParsedUrl::In { project, path, slash: true }.href(&self.service.settings, true);
            self.parents.clear();
            self.marked = self.service.drive.favourites().list(&self.user.name)?.into_iter();
            return Ok(true);
        };
        let Some(node) = existing(self.service.drive.node(id))? else { return Ok(true) };
        if !self.may_be_inside(&node)? {
            return Ok(true);
        }
        let Service { drive, project, settings, .. } = &*self.service;
        // Without a path, it is deleted, or the rules of the device hide it.
        let Some(path) = existing(drive.path_of(id))? else { return Ok(true) };
        let place = ParsedUrl::In { project: *project, path, slash: node.is_folder() };
        let href = place.href(settings, node.is_folder());
        if is_shown(node.kind) && href.starts_with(&self.top) {
            responses.begin(&[&href], place.name(&settings.projects), node);
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_report_body_panics() {
        let body = "<o:filter-files xmlns:d='DAV:' xmlns:o='http://owncloud.org/ns'><d:prop><d:getetag/>\
                    <o:favorite/></d:prop><o:filter-rules><o:favorite>1</o:favorite></o:filter-rules>\
                    </o:filter-files>";
        assert!(parse(body.as_bytes()).is_ok());
        fuzz(&[body], parse);
    }
}
