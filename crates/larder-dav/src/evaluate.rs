//! Evaluates a request's preconditions: first the If header from RFC 4918, then the conditional
//! headers in the order given by RFC 9110 § 13.2.2.

use crate::Service;
use crate::call::DavCall;
use crate::conditions::{Conditions, Tags};
use crate::failure::Failure;
use crate::if_header::Test;
use crate::path::{FinalSymlink, Resolved};
use http::{Method, StatusCode, header};
use larder_core::{ErrorKind, Result};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

impl Conditions {
    /// Checks all preconditions against the resource that the request's URL names.
    ///
    /// # Errors
    /// 412, or 304 for GET and HEAD; errors of the catalog.
    pub(crate) fn check(&self, call: &DavCall, resolved: &Resolved) -> Result<(), Failure> {
        if !self.if_lists.is_empty() && !self.any_list_holds(call, resolved)? {
            return Err(precondition_failed("If"));
        }

        let node = match resolved {
            Resolved::Found(found) => Some(&found.node),
            Resolved::ProjectList | Resolved::Vacant { .. } | Resolved::MissingParent => None,
        };
        let exists = matches!(resolved, Resolved::Found(_) | Resolved::ProjectList);
        // Computed lazily, because the tag is a hash and most requests have no preconditions.
        let tag = || node.and_then(|node| call.service.etag(node));
        let is_read = matches!(call.method(), &Method::GET | &Method::HEAD);

        if let Some(wanted) = &self.if_match {
            // Only Nextcloud's dialect gives folders a tag, which covers all their descendants.
            let tag = match node {
                Some(node)
                    if node.is_folder()
                        && call.service.is_nextcloud()
                        && call.method() == Method::DELETE =>
                {
                    let may_write = true;
                    Some(call.service.folder_tag(node.id, may_write)?)
                }
                _ => tag(),
            };
            if !wanted.matches(exists, tag.as_deref()) {
                return Err(precondition_failed("If-Match"));
            }
        } else if let (Some(since), Some(node)) = (self.if_unmodified_since, node)
            && node.mtime.secs() > since.secs()
        {
            return Err(precondition_failed("If-Unmodified-Since"));
        }

        if let Some(unwanted) = &self.if_none_match {
            let tag = tag();
            if unwanted.matches(exists, tag.as_deref()) {
                return Err(if is_read {
                    not_modified(tag)
                } else {
                    precondition_failed("If-None-Match")
                });
            }
        } else if is_read
            && let (Some(since), Some(node)) = (self.if_modified_since, node)
            && node.mtime.secs() <= since.secs()
        {
            return Err(not_modified(tag()));
        }

        Ok(())
    }

    /// Checks the preconditions of a GET for generated content with the entity tag `tag`.
    ///
    /// # Errors
    /// 412 or 304.
    pub(crate) fn check_tag(&self, tag: &str) -> Result<(), Failure> {
        let exists = true;
        let matches_tag = |tags: &Tags| tags.matches(exists, Some(tag));
        if let Some(wanted) = &self.if_match
            && !matches_tag(wanted)
        {
            return Err(precondition_failed("If-Match"));
        }
        if self.if_none_match.as_ref().is_some_and(matches_tag) {
            return Err(not_modified(Some(tag.to_owned())));
        }
        Ok(())
    }

    /// Returns true if all conditions hold in at least one list of the If header. Looks up each
    /// resource only once, even if several lists name it.
    fn any_list_holds(&self, call: &DavCall, request_target: &Resolved) -> Result<bool, Failure> {
        // Group the tokens by resource URL. `None` stands for the request's own URL.
        let mut tokens: HashMap<Option<&str>, Vec<&str>> = HashMap::new();
        for list in &self.if_lists {
            let named = list
                .conditions
                .iter()
                .filter_map(|condition| condition.test.token());
            tokens
                .entry(list.resource_url.as_deref())
                .or_default()
                .extend(named);
        }

        let mut states = HashMap::new();
        for list in &self.if_lists {
            let resource_url = list.resource_url.as_deref();
            let state = match states.entry(resource_url) {
                Entry::Occupied(state) => state.into_mut(),
                Entry::Vacant(vacant) => {
                    let tokens = tokens.remove(&resource_url).unwrap_or_default();
                    let state = match resource_url {
                        None => Some(ResourceState::read(&call.service, request_target, &tokens)?),
                        Some(url) => match resolve_resource(call, url)? {
                            Some((service, found)) => {
                                Some(ResourceState::read(&service, &found, &tokens)?)
                            }
                            None => None,
                        },
                    };
                    vacant.insert(state)
                }
            };

            // A list never holds for a resource that is not on this server.
            let Some(state) = state else { continue };
            let holds = list
                .conditions
                .iter()
                .all(|condition| state.matches(&condition.test) != condition.is_negated);
            if holds {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Resolves the URL that a list in the If header is tagged with, and returns the resource together
/// with the service for its project. Returns `None` for a resource that is not on this server.
fn resolve_resource(
    call: &DavCall,
    url: &str,
) -> Result<Option<(Arc<Service>, Resolved)>, Failure> {
    let Some(parsed_url) = call.parse_own_url(url) else {
        return Ok(None);
    };
    match parsed_url.resolve(&call.service, &call.lookup_budget, FinalSymlink::Follow) {
        Ok(resolved) => Ok(Some((call.service.clone().for_url(&parsed_url), resolved))),
        // These errors say nothing about the resource, so they fail the request.
        Err(error)
            if call.lookup_budget.is_exhausted()
                || matches!(
                    error.kind(),
                    ErrorKind::Unavailable | ErrorKind::OutOfMemory
                ) =>
        {
            Err(error.into())
        }
        // Any other error means that the URL does not lead to a resource.
        Err(_) => Ok(None),
    }
}

/// The state of a resource that the If lists are matched against. See RFC 4918 § 10.4.4.
struct ResourceState {
    tag: Option<String>,
    /// The lock tokens in the If header whose locks cover this resource.
    covering_tokens: HashSet<String>,
}

impl ResourceState {
    fn read(service: &Service, resolved: &Resolved, tokens: &[&str]) -> Result<Self> {
        let drive = &service.drive;
        let covering = |node, is_deep| drive.locks().covering_tokens(tokens, node, is_deep);
        // If nothing exists at the URL, check the locks of its parent folder instead. Only deep
        // locks count there, because only they extend to the folder's children.
        let is_deep = matches!(resolved, Resolved::Vacant { .. });
        let (tag, covering_tokens) = match resolved {
            Resolved::Found(found) => {
                (service.etag(&found.node), covering(found.node.id, is_deep)?)
            }
            Resolved::Vacant { parent, .. } => (None, covering(*parent, is_deep)?),
            Resolved::ProjectList | Resolved::MissingParent => (None, Vec::new()),
        };
        Ok(Self {
            tag,
            covering_tokens: covering_tokens.into_iter().collect(),
        })
    }

    fn matches(&self, test: &Test) -> bool {
        match test {
            Test::EntityTag(wanted) => self.tag.as_ref() == Some(wanted),
            Test::Token(token) => self.covering_tokens.contains(token),
        }
    }
}

fn precondition_failed(header: &str) -> Failure {
    Failure::new(
        StatusCode::PRECONDITION_FAILED,
        format!("precondition failed: {header}"),
    )
}

fn not_modified(tag: Option<String>) -> Failure {
    let failure = Failure::new(StatusCode::NOT_MODIFIED, "not modified");
    match tag.and_then(|tag| tag.try_into().ok()) {
        Some(tag) => failure.header(header::ETAG, tag),
        None => failure,
    }
}
