//! SEARCH, which finds files by name, media type, modification time, ID or favorite flag, and lists
//! them newest first. Nextcloud's mobile apps use it for their lists of media, favorites and recent
//! files.
//!
//! Sources: RFC 5323; nextcloud/android-library, `NcSearchMethod.java`; nextcloud/NextcloudKit,
//! `NKDataFileXML.swift`.

use super::condition::{Candidate, Condition};
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::propfind::{self, Entries, FirstBatch, MultistatusBody};
use crate::methods::responses::{RequestedProps, ResponseWriter};
use crate::path::{ParsedUrl, is_visible};
use crate::xml::{self, Element};
use crate::{DavSettings, Incoming, Service, User, read_xml_body};
use http::Response;
use larder_core::{DrivePath, Error, Name, NodeId, Result, Timestamp, existing, percent, stop};
use larder_drive::SearchHit;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The URL path under which each user's files are served. The scope of a search is given relative
/// to its parent, as `/files/USER/...`.
const FILES_PREFIX: &str = "/remote.php/dav/files";
/// The maximum number of matches in a response.
const MAX_MATCHES: usize = 5000;
/// The number of names read per page.
const NAMES_PER_PAGE: usize = 1000;
/// The maximum number of pages read per project. Reading that many takes a few seconds.
const MAX_PAGES: usize = 500;

/// A parsed SEARCH request.
struct Search {
    /// The user name, optionally followed by a project and a folder path.
    scope: Vec<Name>,
    condition: Condition,
    limit: usize,
}

/// A search result, ordered so that the newest is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Match {
    mtime: Timestamp,
    project: usize,
    node: NodeId,
}

/// Handles SEARCH. The service must include all of the user's projects.
pub(crate) async fn search(call: &Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let (requested, search) = parse(&read_xml_body(body).await?)?;
    if search.scope.first().map(Name::as_bytes) != Some(call.user.name.as_bytes()) {
        return Err(Error::not_found("the search scope does not exist").into());
    }

    let call_clone = call.clone();
    let found = call.queue.call(move || search.matches(&call_clone)).await?;

    let prefix = format!("{FILES_PREFIX}/{}", percent::encoded(&call.user.name));
    let settings = DavSettings {
        prefix,
        ..DavSettings::clone(&call.service.settings)
    };
    let entries = Matches {
        service: call.service.clone(),
        user: call.user.clone(),
        settings,
        found,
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

fn parse(body: &[u8]) -> Result<(RequestedProps, Search), Failure> {
    let source = std::str::from_utf8(body)
        .map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;
    let element_at = |names: &[&str]| {
        let mut element = root.dav_child("basicsearch")?;
        for name in names {
            element = element.dav_child(name)?;
        }
        Some(element)
    };
    let missing = |name: &str| Failure::bad_request(format!("expected a basicsearch with {name}"));

    let mut requested = RequestedProps {
        lists_missing: true,
        ..RequestedProps::default()
    };
    propfind::add_requested(
        &mut requested,
        element_at(&["select", "prop"]).ok_or_else(|| missing("select"))?,
    )?;

    let href = element_at(&["from", "scope", "href"])
        .ok_or_else(|| missing("a scope"))?
        .text();
    let scope = href
        .trim()
        .strip_prefix("/files/")
        .ok_or_else(|| missing("a scope below /files/"))?;
    // Some clients percent-encode the scope, and others do not.
    let scope = percent::decoded(scope.as_bytes()).unwrap_or(Cow::Borrowed(scope.as_bytes()));

    let limit = element_at(&["limit", "nresults"])
        .map(Element::text)
        .and_then(|text| text.trim().parse().ok());
    let search = Search {
        scope: DrivePath::parse(scope)?.names().to_vec(),
        condition: Condition::parse(element_at(&["where"]).ok_or_else(|| missing("where"))?)?,
        limit: limit
            .filter(|limit| (1..MAX_MATCHES).contains(limit))
            .unwrap_or(MAX_MATCHES),
    };
    Ok((requested, search))
}

impl Search {
    /// Returns the newest matches of all projects in the scope.
    fn matches(&self, call: &DavCall) -> Result<BTreeSet<Match>> {
        let mut matches = BTreeSet::new();
        // The scope is a path of the form `user/project/folder`.
        let only_project = self.scope.get(1);
        let folder = self.scope.get(2..).unwrap_or_default();

        for (project, project_settings) in call.service.settings.projects.iter().enumerate() {
            if only_project.is_some_and(|name| *name != project_settings.name) {
                continue;
            }

            let service = call.service.clone().for_url(&ParsedUrl::root(project));
            let favorites: HashSet<NodeId> = service
                .drive
                .favorites()
                .list(&call.user.name)?
                .into_iter()
                .collect();
            self.scan(&service, &favorites, &mut |hit, search_query| {
                let SearchHit { path, node } = hit;
                let name = path
                    .names()
                    .last()
                    .unwrap_or(&project_settings.name)
                    .to_string_lossy();
                let is_favorite = favorites.contains(&node.id);
                let id = service.file_id(node.id);
                let candidate = Candidate {
                    node: &node,
                    name: &name,
                    id,
                    is_favorite,
                    search_query,
                };

                if path.names().starts_with(folder)
                    && is_visible(node.kind)
                    && self.condition.matches(&candidate)
                {
                    matches.insert(Match {
                        mtime: node.mtime,
                        project,
                        node: node.id,
                    });
                }
                if matches.len() > self.limit {
                    // The first match is the oldest.
                    matches.pop_first();
                }
            })?;
        }
        Ok(matches)
    }

    /// Calls `visit` for each candidate in a project, together with the name query that found it,
    /// if any.
    fn scan(
        &self,
        service: &Service,
        favorites: &HashSet<NodeId>,
        visit: &mut dyn FnMut(SearchHit, Option<&str>),
    ) -> Result<()> {
        let drive = &service.drive;
        let required = self.condition.required();

        // Use the narrowest source of candidates that the condition allows: known IDs, else the
        // recent files, else a search by name.
        let candidate_ids = required.iter().find_map(|condition| match condition {
            Condition::Favorite => Some(favorites.iter().copied().collect()),
            Condition::Id(id) => Some(vec![service.node_from_file_id(*id)]),
            _ => None,
        });
        if let Some(candidate_ids) = candidate_ids {
            for id in candidate_ids {
                if let Some(hit) = existing(look_up_hit(service, id))? {
                    visit(hit, None);
                }
            }
            return Ok(());
        }

        let is_by_time_only = required
            .iter()
            .all(|condition| matches!(condition, Condition::Modified(_)));
        if is_by_time_only {
            for hit in drive.search().recent(MAX_MATCHES)? {
                visit(hit, None);
            }
            return Ok(());
        }

        let name = required.iter().find_map(|condition| match condition {
            Condition::Name(text) => Some(text.as_str()),
            _ => None,
        });
        let mut after = None;
        for _ in 0..MAX_PAGES {
            let page =
                drive
                    .search()
                    .by_name(name.unwrap_or_default(), after.as_ref(), NAMES_PER_PAGE)?;
            for hit in page.entries {
                visit(hit, name);
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a node and its path.
///
/// # Errors
/// `NotFound` if the node is deleted or hidden by the device's rules; errors from [`stop::check`].
fn look_up_hit(service: &Service, id: NodeId) -> Result<SearchHit> {
    stop::check()?;
    Ok(SearchHit {
        node: service.drive.node(id)?,
        path: service.drive.path_of(id)?,
    })
}

/// Iterates over the matches. Paths are looked up one at a time, because holding them all could
/// take a lot of memory.
struct Matches {
    service: Arc<Service>,
    user: User,
    /// The service's settings, with the prefix set to the URL path of the user's files.
    settings: DavSettings,
    found: BTreeSet<Match>,
}

impl Entries for Matches {
    fn begin_next(&mut self, responses: &mut ResponseWriter) -> Result<bool> {
        let Some(Match { project, node, .. }) = self.found.pop_last() else {
            return Ok(false);
        };
        let service = self.service.clone().for_url(&ParsedUrl::root(project));
        let Some(SearchHit { path, node }) = existing(look_up_hit(&service, node))? else {
            return Ok(true);
        };

        let url = ParsedUrl::InProject {
            project,
            path,
            has_trailing_slash: node.is_folder(),
        };
        let href = url.href(&self.settings, node.is_folder());
        responses.switch_project(service.clone(), service.role(&self.user));
        responses.begin(&[&href], url.name(&self.settings.projects), node);
        Ok(true)
    }
}

/// Checks that parsing a SEARCH body never panics.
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
        assert!(parse(&seeds("webdav/search")[0]).is_ok_and(|(_, search)| search.limit == 7));
        fuzz(&seeds("webdav/search"), fuzz_check);
    }
}
