//! SEARCH: finds files by name, type, time, id or mark, and lists the newest first. With it, the apps of
//! Nextcloud for phones fill their lists of media, favourites and recent files.
//!
//! Sources: RFC 5323; nextcloud/android-library, `NcSearchMethod.java`; nextcloud/NextcloudKit,
//! `NKDataFileXML.swift`.

use super::condition::{Candidate, Condition};
use crate::body::Body;
use crate::call::DavCall;
use crate::failure::Failure;
use crate::methods::propfind::{self, Entries, MultistatusBody};
use crate::methods::responses::{RequestedProps, Responses};
use crate::path::{ParsedUrl, is_shown};
use crate::xml::{self, Element};
use crate::{DavSettings, Incoming, Service, User, whole};
use http::Response;
use larder_core::{DrivePath, Error, Name, NodeId, Result, Timestamp, existing, percent, stop};
use larder_drive::FoundEntry;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// The address below which each user has files. The scope of a search begins with its last name.
const FILES: &str = "/remote.php/dav/files";
/// The most matches in an answer.
const MATCHES_MAX: usize = 5000;
/// Names that are read at once.
const NAMES_AT_ONCE: usize = 1000;
/// The most such pages of a project, which take some seconds.
const PAGES_MAX: usize = 500;

/// What a request asks for.
struct Search {
    /// The user, and then perhaps a project and a folder in it.
    scope: Vec<Name>,
    condition: Condition,
    limit: usize,
}

/// A match. The newest one is the greatest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Match {
    changed: Timestamp,
    project: usize,
    node: NodeId,
}

/// Answers SEARCH. The service has all projects of the user.
pub(crate) async fn search(call: &Arc<DavCall>, body: Incoming) -> Result<Response<Body>, Failure> {
    let (asked, search) = parse(&whole(body).await?)?;
    if search.scope.first().map(Name::as_bytes) != Some(call.user.name.as_bytes()) {
        return Err(Error::not_found("the scope of the search does not exist").into());
    }
    let looking = call.clone();
    let found = call.lane.call(move || search.matches(&looking)).await?;
    let prefix = format!("{FILES}/{}", percent::encoded(&call.user.name));
    let settings = DavSettings { prefix, ..DavSettings::clone(&call.service.settings) };
    let entries = Matches { service: call.service.clone(), user: call.user.clone(), settings, found };
    let responses = Responses::new(call, asked, true);
    propfind::respond(call, MultistatusBody { responses, entries }, false).await
}

fn parse(body: &[u8]) -> Result<(RequestedProps, Search), Failure> {
    let source =
        std::str::from_utf8(body).map_err(|_| Failure::bad_request("invalid XML: expected UTF-8"))?;
    let root = xml::parse(source)?;
    let part = |names: &[&str]| {
        let search = root.dav_child("basicsearch");
        names.iter().fold(search, |above, name| above?.dav_child(name))
    };
    let missing = |name: &str| Failure::bad_request(format!("expected a basicsearch with {name}"));
    let mut asked = RequestedProps { lists_missing: true, ..RequestedProps::default() };
    propfind::add(&mut asked, part(&["select", "prop"]).ok_or_else(|| missing("select"))?)?;
    let href = part(&["from", "scope", "href"]).ok_or_else(|| missing("a scope"))?.text();
    let scope = href.trim().strip_prefix("/files/").ok_or_else(|| missing("a scope below /files/"))?;
    // Some clients encode it.
    let scope = percent::decoded(scope.as_bytes()).unwrap_or(Cow::Borrowed(scope.as_bytes()));
    let limit = part(&["limit", "nresults"]).map(Element::text).and_then(|text| text.trim().parse().ok());
    let search = Search {
        scope: DrivePath::parse(scope)?.names().to_vec(),
        condition: Condition::parse(part(&["where"]).ok_or_else(|| missing("where"))?)?,
        limit: limit.filter(|limit| (1..MATCHES_MAX).contains(limit)).unwrap_or(MATCHES_MAX),
    };
    Ok((asked, search))
}

impl Search {
    /// Returns the newest matches of all projects in the scope.
    fn matches(&self, call: &DavCall) -> Result<BTreeSet<Match>> {
        let mut matches = BTreeSet::new();
        let folder = self.scope.get(2..).unwrap_or_default();
        for (project, shown) in call.service.settings.projects.iter().enumerate() {
            if self.scope.get(1).is_some_and(|name| *name != shown.name) {
                continue;
            }
            let service = call.service.clone().about(&ParsedUrl::root(project));
            let favourites: HashSet<NodeId> =
                service.drive.favourites().list(&call.user.name)?.into_iter().collect();
            self.scan(&service, &favourites, &mut |FoundEntry { path, node }, found_by| {
                let name = path.names().last().unwrap_or(&shown.name).to_string_lossy();
                let is_favourite = favourites.contains(&node.id);
                let id = service.file_id(node.id);
                let candidate = Candidate { node: &node, name: &name, id, is_favourite, found_by };
                if path.names().starts_with(folder) && is_shown(node.kind) && self.condition.holds(&candidate)
                {
                    matches.insert(Match { changed: node.mtime, project, node: node.id });
                }
                if matches.len() > self.limit {
                    matches.pop_first();
                }
            })?;
        }
        Ok(matches)
    }

    /// Passes what may match in a project to `compare`, with the text for which it was found.
    fn scan(
        &self,
        service: &Service,
        favourites: &HashSet<NodeId>,
        compare: &mut dyn FnMut(FoundEntry, Option<&str>),
    ) -> Result<()> {
        let drive = &service.drive;
        let needed = self.condition.needed();
        let known = needed.iter().find_map(|condition| match condition {
            Condition::Favourite => Some(favourites.iter().copied().collect()),
            Condition::Id(id) => Some(vec![service.node_of(*id)]),
            _ => None,
        });
        if let Some(known) = known {
            for id in known {
                existing(entry(service, id))?.into_iter().for_each(|found| compare(found, None));
            }
            return Ok(());
        }
        if needed.iter().all(|condition| matches!(condition, Condition::Changed(_))) {
            drive.search().recent(MATCHES_MAX)?.into_iter().for_each(|found| compare(found, None));
            return Ok(());
        }
        let name = needed.iter().find_map(|condition| match condition {
            Condition::Name(text) => Some(text.as_str()),
            _ => None,
        });
        let mut after = None;
        for _ in 0..PAGES_MAX {
            let page = drive.search().by_name(name.unwrap_or_default(), after.as_ref(), NAMES_AT_ONCE)?;
            page.entries.into_iter().for_each(|found| compare(found, name));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a node with its path.
///
/// # Errors
/// `NotFound` if it is deleted, or if the rules of the device hide it; those of [`stop::check`].
fn entry(service: &Service, id: NodeId) -> Result<FoundEntry> {
    stop::check()?;
    Ok(FoundEntry { node: service.drive.node(id)?, path: service.drive.path_of(id)? })
}

/// Lists the matches. Their paths are read only now, because all of them together can be long.
struct Matches {
    service: Arc<Service>,
    user: User,
    /// Those of the service, with the address of the user's files.
    settings: DavSettings,
    found: BTreeSet<Match>,
}

impl Entries for Matches {
    fn begin(&mut self, responses: &mut Responses) -> Result<bool> {
        let Some(Match { project, node, .. }) = self.found.pop_last() else { return Ok(false) };
        let service = self.service.clone().about(&ParsedUrl::root(project));
        let Some(FoundEntry { path, node }) = existing(entry(&service, node))? else { return Ok(true) };
        let place = ParsedUrl::In { project, path, slash: node.is_folder() };
        let href = place.href(&self.settings, node.is_folder());
        responses.turn_to(service.clone(), service.role(&self.user));
        responses.begin(&[&href], place.name(&self.settings.projects), node);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use larder_testkit::fuzz;

    #[test]
    fn no_search_body_panics() {
        let body = "<searchrequest xmlns='DAV:'><basicsearch><select><prop><getetag/></prop></select><from>\
                    <scope><href>/files/a%20b/c</href></scope></from><where><and><not><is-collection/></not>\
                    <gt><prop><getlastmodified/></prop><literal>2026-01-02T03:04:05+01:00</literal></gt>\
                    </and></where><limit><nresults>7</nresults></limit></basicsearch></searchrequest>";
        assert!(parse(body.as_bytes()).is_ok_and(|(_, search)| search.limit == 7));
        fuzz(&[body], parse);
    }
}
