//! REPORT, which lists the user's favorites in all projects or below one folder. Only Nextcloud
//! clients send it, and they read and set favorites through the `favorite` property. The `search`
//! module handles their SEARCH requests, which support the richer filters in `condition`.
//!
//! Sources: RFC 3253 § 3.6; the "Basic APIs" page of Nextcloud's WebDAV documentation;
//! nextcloud/NextcloudKit, `NKDataFileXML.swift`.

mod condition;
mod search;

#[cfg(fuzzing)]
pub(crate) use search::fuzz_check as fuzz_search;

pub(crate) use search::search;

use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::checksum::OWNCLOUD_NAMESPACE;
use crate::methods::propfind::{self, Entries, FirstBatch, MultistatusBody};
use crate::methods::responses::{RequestedProps, ResponseWriter};
use crate::path::{FinalSymlink, FoundNode, ParsedUrl, Resolved, is_visible};
use crate::xml::{self, Element};
use crate::{Incoming, Service, User, read_xml_body};
use http::{Response, StatusCode};
use larder_core::{Error, Node, NodeId, Result, existing, stop};
use larder_drive::is_within;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// Handles REPORT.
pub(crate) async fn report(call: &Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let settings = &call.service.settings;
    let requested = parse(&read_xml_body(body).await?)?;

    let resolved = call
        .run_lookup(|call| Ok(call.resolve(FinalSymlink::Follow)?))
        .await?;
    let folder = match resolved {
        Resolved::ProjectList => NodeId::ROOT,
        Resolved::Found(FoundNode { node, .. }) => node.id,
        Resolved::Vacant { .. } | Resolved::MissingParent => {
            return Err(Error::not_found(call.head.uri.path()).into());
        }
    };
    let projects = match &call.url {
        ParsedUrl::InProject { project, .. } => *project..*project + 1,
        ParsedUrl::ServerRoot | ParsedUrl::ProjectList => 0..settings.projects.len(),
    };

    let entries = Favorites {
        service: call.service.clone(),
        user: call.user.clone(),
        projects,
        folder,
        folder_href: Vec::new(),
        is_parent_inside: HashMap::new(),
        pending: Vec::new().into_iter(),
    };
    let has_many_resources = true;
    let responses = ResponseWriter::new(call, requested, has_many_resources);
    propfind::stream_multistatus(
        call,
        MultistatusBody { responses, entries },
        FirstBatch::OnWorker,
    )
    .await
}

/// Returns the properties that the body of a request asks for.
fn parse(body: &[u8]) -> Result<RequestedProps, Failure> {
    let source = std::str::from_utf8(body)
        .map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;

    let rules = root
        .children()
        .filter(|child| is_owncloud_element(child, "filter-rules"));
    let rules: Vec<&Element> = rules.flat_map(Element::children).collect();
    let is_supported =
        |rule: &&Element| is_owncloud_element(rule, "favorite") && rule.text().trim() == "1";
    let is_favorites_report = is_owncloud_element(&root, "filter-files")
        && !rules.is_empty()
        && rules.iter().all(is_supported);
    if !is_favorites_report {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            "only the favorites report is supported",
        ));
    }

    let mut requested = RequestedProps {
        lists_missing: true,
        ..RequestedProps::default()
    };
    if let Some(prop) = root.dav_child("prop") {
        propfind::add_requested(&mut requested, prop)?;
    }
    Ok(requested)
}

fn is_owncloud_element(element: &Element, local: &str) -> bool {
    element.name.ns() == OWNCLOUD_NAMESPACE && element.name.local() == local
}

/// Iterates over a user's favorites, one project at a time.
struct Favorites {
    /// The service for the project that is being read.
    service: Arc<Service>,
    user: User,
    /// The projects that remain to be read.
    projects: Range<usize>,
    /// The requested folder. For the project list, this is the root of each project.
    folder: NodeId,
    /// The requested folder's canonical URL path in the current project, with a trailing slash. The
    /// request may have spelled it differently.
    folder_href: Vec<u8>,
    /// For each parent folder seen so far, whether it is inside the requested folder.
    is_parent_inside: HashMap<NodeId, bool>,
    /// The favorites in the current project that have not been listed yet.
    pending: std::vec::IntoIter<NodeId>,
}

impl Favorites {
    /// Returns false if the node is certainly outside the requested folder. This is much cheaper
    /// than computing its path. It always returns true for a file with several hard links, because
    /// any of them may be inside.
    fn may_be_inside(&mut self, node: &Node) -> Result<bool> {
        let has_one_name = node.name.is_some() && (node.is_folder() || node.nlink <= 1);
        if self.folder == NodeId::ROOT || self.folder == node.id || !has_one_name {
            return Ok(true);
        }
        if let Some(is_inside) = self.is_parent_inside.get(&node.parent) {
            return Ok(*is_inside);
        }
        let is_inside = is_within(self.service.drive.catalog(), node.parent, self.folder)?;
        self.is_parent_inside.insert(node.parent, is_inside);
        Ok(is_inside)
    }
}

impl Entries for Favorites {
    fn begin_next(&mut self, responses: &mut ResponseWriter) -> Result<bool> {
        stop::check()?;
        let Some(id) = self.pending.next() else {
            // This project has no more favorites, so load those of the next one.
            let Some(project) = self.projects.next() else {
                return Ok(false);
            };
            self.service = self.service.clone().for_url(&ParsedUrl::root(project));
            responses.switch_project(self.service.clone(), self.service.role(&self.user));

            let Some(path) = existing(self.service.drive.path_of(self.folder))? else {
                return Ok(true);
            };
            self.folder_href = ParsedUrl::InProject {
                project,
                path,
                has_trailing_slash: true,
            }
            .folder_href(&self.service.settings);
            self.is_parent_inside.clear();
            self.pending = self
                .service
                .drive
                .favorites()
                .list(&self.user.name)?
                .into_iter();
            return Ok(true);
        };

        let Some(node) = existing(self.service.drive.node(id))? else {
            return Ok(true);
        };
        if !self.may_be_inside(&node)? {
            return Ok(true);
        }

        let Service {
            drive,
            project,
            settings,
            ..
        } = &*self.service;
        // A node without a path is deleted, or hidden by the device's rules.
        let Some(path) = existing(drive.path_of(id))? else {
            return Ok(true);
        };

        let url = ParsedUrl::InProject {
            project: *project,
            path,
            has_trailing_slash: node.is_folder(),
        };
        let href = url.href(settings, node.is_folder());
        if is_visible(node.kind) && href.starts_with(&self.folder_href) {
            responses.begin(&[&href], url.name(&settings.projects), node);
        }
        Ok(true)
    }
}

/// Checks that parsing a REPORT body never panics.
#[cfg(any(test, fuzzing))]
pub(crate) fn fuzz_check(input: &[u8]) {
    drop(parse(input));
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::{fuzz, seeds};

    #[test]
    fn parsing_never_panics() {
        assert!(parse(&seeds("webdav/report")[0]).is_ok());
        fuzz(&seeds("webdav/report"), fuzz_check);
    }
}
